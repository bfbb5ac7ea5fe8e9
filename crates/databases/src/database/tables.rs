//! What the sinks of one database share in a process: the descriptions of their tables, connections, threads, and the watch for locks.

use super::at_start;
use super::connection::watch::Watch;
use super::connection::{Connect, Connection, Definition, Target};
use super::widening::follow_definitions;
use highwater_connector::threads::{SharedThread, ThreadPool};
use highwater_core::error::poison::lock;
use highwater_core::error::{ErrorKind, Result};
use highwater_core::time::Clock;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Maximum age of the description by which a row is refused. A migration may have raised the limits of its columns.
const REFUSAL_AGE: Duration = Duration::from_secs(1);

/// The number of threads, and so of connections, with which the copies of a mirror are written at least once.
const COPY_THREADS: usize = 4;

/// The tables of a database that a pipeline writes. They are identified by their indexes.
pub(super) struct Tables {
    connector: &'static str,
    connect: Connect,
    definitions: Vec<Arc<Definition>>,
    descriptions: Mutex<Vec<Option<Description>>>,
    /// The connections of at-least-once shards that are not writing now, or the one that has looked at the tables before the start.
    idle: Mutex<Vec<Box<dyn Connection>>>,
    threads: ThreadPool,
    pub watch: Arc<Watch>,
}

struct Description {
    target: Result<Arc<Target>>,
    /// When the server was last asked because of a refusal.
    refreshed_at: Option<Duration>,
}

impl Description {
    fn is_recent(&self, clock: &dyn Clock) -> bool {
        self.refreshed_at.is_some_and(|at| clock.monotonic() < at + REFUSAL_AGE)
    }
}

impl Tables {
    pub fn new(connector: &'static str, connect: &Connect, definitions: Vec<Arc<Definition>>) -> Arc<Self> {
        Arc::new(Tables {
            connector,
            connect: Arc::clone(connect),
            descriptions: Mutex::new(definitions.iter().map(|_| None).collect()),
            definitions,
            idle: Mutex::default(),
            threads: ThreadPool::new(connector, COPY_THREADS),
            watch: Watch::new(connect),
        })
    }

    pub fn count(&self) -> usize {
        self.definitions.len()
    }

    pub fn definition(&self, table: usize) -> &Arc<Definition> {
        &self.definitions[table]
    }

    /// The description of `table`. The first call creates and checks all tables.
    pub fn prepare(&self, table: usize, clock: &Arc<dyn Clock>) -> Result<Arc<Target>> {
        let mut descriptions = lock(&self.descriptions);
        let is_due = |index: &usize| {
            descriptions[*index].as_ref().is_none_or(|known| known.target.is_err() && !known.is_recent(clock.as_ref()))
        };
        if is_due(&table) {
            let due = Vec::from_iter((0..descriptions.len()).filter(is_due));
            let definitions = Vec::from_iter(due.iter().map(|index| self.definitions[*index].as_ref()));
            let mut connection = self.idle_or_new()?;
            let watched = self.watch.begin(connection.as_ref(), self.definitions.clone(), clock);
            let targets = prepare_all(connection.as_mut(), &definitions);
            let targets = targets.and_then(|targets| follow_definitions(connection.as_mut(), &definitions, targets));
            let targets = watched.end(targets).map_err(|error| error.within(connection.location()))?;
            for ((index, definition), target) in due.into_iter().zip(definitions).zip(targets) {
                let target = target.map(Arc::new).map_err(|error| error.within(definition.place(connection.as_ref())));
                definition.creation().iter().filter(|_| target.is_ok()).for_each(|creation| creation.note_existing());
                let is_aside = target.as_ref().is_err_and(|error| definition.can_start_aside(error));
                descriptions[index] = Some(Description { target, refreshed_at: is_aside.then(|| clock.monotonic()) });
            }
        }
        descriptions[table].as_ref().expect("the table was prepared").target.clone()
    }

    /// Applies `check` to the present columns of `table`. The last known ones count if the server does not answer.
    pub fn check_present(&self, table: usize, check: impl Fn(&Target) -> Result<()>, clock: &dyn Clock) -> Result<()> {
        let definition = self.definitions[table].as_ref();
        let mut descriptions = lock(&self.descriptions);
        let known = descriptions[table].as_mut().expect("a stager prepares its table");
        let checked = check(known.target.clone()?.as_ref());
        if checked.is_ok() || known.is_recent(clock) {
            return checked;
        }
        if let Ok(present) = (self.connect)().and_then(|mut connection| connection.describe(&[definition])?.remove(0)) {
            known.target = Ok(Arc::new(present));
        }
        known.refreshed_at = Some(clock.monotonic());
        check(known.target.clone()?.as_ref())
    }

    /// The thread for an at-least-once shard of `table`. A shard may wait for the rows of another one, so only large mirrors share threads.
    pub fn thread_for(&self, table: usize) -> Arc<SharedThread> {
        if self.definitions.len() > COPY_THREADS && self.definitions[table].is_copy() {
            return self.threads.assign();
        }
        SharedThread::new(self.connector)
    }

    /// Runs `work` with an idle or a new connection, which `work` returns.
    pub fn with_connection(&self, work: impl FnOnce(Box<dyn Connection>) -> Result<Box<dyn Connection>>) -> Result<()> {
        // An outage has probably closed the other connections, too.
        let connection = work(self.idle_or_new()?).inspect_err(|_| lock(&self.idle).clear())?;
        lock(&self.idle).push(connection);
        Ok(())
    }

    /// As [`Tables::with_connection`], but waits for a server that is about to start. The connection is kept only for other tables.
    pub fn with_connection_at_start(
        &self,
        clock: &dyn Clock,
        work: impl FnOnce(Box<dyn Connection>) -> Result<Box<dyn Connection>>,
    ) -> Result<()> {
        let connection = work(at_start(clock, || self.idle_or_new())?)?;
        lock(&self.idle).extend((self.count() > 1).then_some(connection));
        Ok(())
    }

    fn idle_or_new(&self) -> Result<Box<dyn Connection>> {
        let idle = lock(&self.idle).pop();
        idle.map_or_else(|| (self.connect)(), Ok)
    }
}

/// As [`Connection::prepare`], which creates tables in batches. If the server refuses a batch, its error is traced to the table.
fn prepare_all(connection: &mut dyn Connection, tables: &[&Definition]) -> Result<Vec<Result<Target>>> {
    let error = match connection.prepare(tables) {
        Err(error) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Data) => error,
        targets => return targets,
    };
    if tables.len() == 1 {
        return Ok(vec![Err(error)]);
    }
    let (first, second) = tables.split_at(tables.len() / 2);
    let mut targets = prepare_all(connection, first)?;
    targets.extend(prepare_all(connection, second)?);
    Ok(targets)
}
