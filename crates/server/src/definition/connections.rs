//! `highwater check --connect`: tries what the tables and the checkpoint store of a plan need, and changes nothing.

use highwater_checkpoint::store::{self, Store};
use highwater_connector::probe::{self, Outcome, Probe};
use highwater_connector::{Context, Delivery};
use highwater_core::error::poison::lock;
use highwater_plan::{Action, Plan};
use serde::{Deserialize, Serialize};
use std::sync::Mutex;
use utoipa::ToSchema;

/// The number of tables that are tried at once. One whose server does not answer takes ten seconds or more.
const THREADS_MAX: usize = 4;

/// The connectors that reach no other system.
const WITHIN_PROCESS: [&str; 6] = ["blackhole", "datagen", "memory", "nexmark", "print", "values"];

/// What a pipeline needs of other systems, and whether it is there
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Connections {
    /// The node that has tried it
    pub node: Option<String>,
    /// The tables, and then the checkpoint store
    pub targets: Vec<Connection>,
}

/// The findings about one table, or about the checkpoint store
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Connection {
    /// `source`, `lookup`, `sink` or `checkpoint store`
    pub role: String,
    /// Name of the table
    pub table: Option<String>,
    /// Name of its connector
    pub connector: Option<String>,
    /// Where it is
    pub address: Option<String>,
    /// Who connects
    pub identity: Option<String>,
    /// The permissions and features that it needs
    pub checks: Vec<ConnectionCheck>,
}

/// One permission or feature
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ConnectionCheck {
    /// What is needed
    pub need: String,
    /// `ok`, `failed`, `warning` if the pipeline runs without it, or `unknown` if only a change would tell
    #[schema(value_type = String)]
    pub outcome: Outcome,
    /// Why it is missing or unknown
    pub reason: Option<String>,
    /// The remedy
    pub fix: Option<String>,
}

impl Connections {
    /// The number of checks with `outcome`.
    pub fn count(&self, outcome: Outcome) -> usize {
        self.targets.iter().flat_map(|target| &target.checks).filter(|check| check.outcome == outcome).count()
    }
}

/// Tries the tables of `plan` and its checkpoint store. The process should be [read-only](highwater_core::access::set_read_only).
pub fn try_all(plan: &Plan, context: &Context) -> Connections {
    let settings = &plan.settings;
    let probe = |delivery| Probe::new(&settings.name, delivery, settings.checkpoint_store.is_some(), context);
    let try_step = |action: &Action| {
        let delivery = if let Action::Sink(sink) = action { sink.delivery } else { Delivery::AtLeastOnce };
        let mut probe = probe(delivery);
        match action {
            Action::Source(source) => source.source.probe(&mut probe),
            Action::Lookup(lookup) => lookup.lookup.probe(&mut probe),
            Action::Sink(sink) => sink.sink.probe(&mut probe),
            _ => {}
        }
        probe
    };

    let mut tables = Vec::new();
    for action in plan.steps.iter().map(|step| &step.action) {
        let names = match action {
            Action::Source(source) => ("source", &source.table, &source.connector),
            Action::Lookup(lookup) => ("lookup", &lookup.table, &lookup.connector),
            Action::Sink(sink) => ("sink", &sink.table, &sink.connector),
            _ => continue,
        };
        if !WITHIN_PROCESS.contains(&names.2.as_str()) && !tables.iter().any(|(known, _)| *known == names) {
            tables.push((names, action));
        }
    }
    let waiting = Mutex::new(tables.into_iter().enumerate());
    let work = || {
        let next = || lock(&waiting).next();
        let tried = std::iter::from_fn(next).map(|(index, ((role, table, connector), action))| {
            (index, report(role, Some(table.clone()), Some(connector.clone()), try_step(action)))
        });
        Vec::from_iter(tried)
    };
    let mut tried: Vec<(usize, Connection)> = std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..THREADS_MAX).map(|_| scope.spawn(work)));
        threads
            .into_iter()
            .flat_map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    });
    tried.sort_by_key(|(index, _)| *index);

    let mut targets = Vec::from_iter(tried.into_iter().map(|(_, target)| target));
    if let Some(location) = &settings.checkpoint_store {
        let mut probe = probe(Delivery::AtLeastOnce);
        try_store(location, &mut probe);
        targets.push(report("checkpoint store", None, None, probe));
    }
    Connections { node: None, targets }
}

fn try_store(location: &str, probe: &mut Probe) {
    probe.address = Some(location.to_owned());
    if let Some(directory) = store::directory_of(location) {
        probe.require("write in it", probe::check_directory(&directory));
        return;
    }
    let listed = Store::existing(location, probe.pipeline).and_then(|store| store.list("log/"));
    probe.identity = store::identity_of(location);
    if probe.require("list it", listed).is_some() {
        probe.needs_write("create objects only if they are new, and delete them");
    }
}

fn report(role: &str, table: Option<String>, connector: Option<String>, probe: Probe) -> Connection {
    let check = |probe::Check { need, outcome, reason, fix }| ConnectionCheck { need, outcome, reason, fix };
    let checks = probe.checks.into_iter().map(check).collect();
    Connection { role: role.to_owned(), table, connector, address: probe.address, identity: probe.identity, checks }
}
