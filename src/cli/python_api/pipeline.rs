//! A pipeline that runs for a script or a test: its tables can be fed, and its results queried.

use super::captured::{Discard, capture};
use super::fed::{FedSource, Input};
use super::present_rows::PresentRows;
use super::wire::Answer;
use super::{Definition, start};
use crate::cli::local::definition::all;
use crate::testing::{is_in_memory, own_source};
use highwater_broker::Broker;
use highwater_builtin::extensions::Extensions;
use highwater_connector::{Changes, Delivery, Sink, SinkInput, Source, Table};
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result, nearest};
use highwater_core::time::{Micros, Watermark};
use highwater_plan::{Action, Connectors, Plan, Tick};
use highwater_runtime::Running;
use highwater_runtime::views::{Event, Subscription};
use highwater_sql::{self as sql, Text, graph};
use serde_json::json;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The length of an epoch, for which each frame waits.
const TICK: Duration = Duration::from_millis(10);

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Longest wait of a request for changes; other threads of the caller then get their turn.
const CHANGES_TIMEOUT: Duration = Duration::from_millis(50);

pub struct Pipeline {
    running: Running,
    _broker: Option<Broker>,
    fed: Vec<FedSource>,
    /// The rows of the fed change streams that have no key, by table.
    present: BTreeMap<String, PresentRows>,
    /// For each source that is not fed, whether it ends.
    others_end: Vec<bool>,
    subscriptions: BTreeMap<u64, Subscription>,
    next_subscription: u64,
}

impl Pipeline {
    /// Starts `definition`. The tables in `feed` read nothing outside, and only those in `write` write there.
    pub fn start(definition: &Definition, feed: &[String], write: &[String], known: &Extensions) -> Result<Pipeline> {
        let (mut plan, read) = planned(definition, known)?;
        let written: Vec<&str> = plan.sinks().map(|(_, sink)| sink.table.as_str()).collect();
        let write = write.iter().map(|name| find(name, &written, "written").map(str::to_owned));
        let write = write.collect::<Result<Vec<_>>>()?;
        let names: Vec<&str> = read.keys().map(String::as_str).collect();
        let feed = feed.iter().map(|name| find(name, &names, "read")).collect::<Result<Vec<_>>>()?;
        let (mut fed, mut others_end) = (Vec::new(), Vec::new());
        for id in 0..plan.steps.len() {
            match &mut plan.steps[id].action {
                Action::Source(step) => match read.get(sql::table_of_source(&step.table)) {
                    Some(table) if is_in_memory(table) || feed.contains(&table.name.as_str()) => {
                        fed.push(FedSource::replacing(step, table));
                    }
                    _ => others_end.push(step.source.bounded()),
                },
                Action::Sink(step) => {
                    step.delivery = Delivery::AtLeastOnce;
                    if !write.contains(&step.table) {
                        capture(&mut plan, id);
                    }
                }
                _ => {}
            }
        }
        if !fed.is_empty() {
            if definition.settings.iter().any(|(setting, _)| setting.eq_ignore_ascii_case("tick")) {
                return Err(
                    Error::invalid("'tick' cannot be set: each frame that is fed is an epoch").help("leave it out")
                );
            }
            plan.settings.tick = Tick::Every(TICK);
        }
        let keyless = fed.iter().filter(|source| source.deletes_by_value());
        let present = keyless.map(|FedSource { table, .. }| {
            let is_read = |column: &str| {
                fed.iter().any(|source| source.table == *table && source.schema().index_of(column).is_ok())
            };
            Ok((table.clone(), PresentRows::new(&read[table], is_read)?))
        });
        let present = present.collect::<Result<_>>()?;
        let (running, _broker) = start(plan, definition.workers)?;
        Ok(Pipeline {
            running,
            _broker,
            fed,
            present,
            others_end,
            subscriptions: BTreeMap::new(),
            next_subscription: 0,
        })
    }

    /// The names of the fed tables, and an empty table with the columns of each.
    pub fn description(&self) -> Answer {
        let tables = self.fed.iter().map(|fed| Batch::new_empty(Arc::clone(&fed.columns))).collect();
        Answer { header: json!({ "fed": self.fed.iter().map(|fed| &fed.table).collect::<Vec<_>>() }), tables }
    }

    pub fn feed(&mut self, table: &str, frame: &Batch, weight: i64) -> Result<Answer> {
        let sources: Vec<FedSource> = self.sources(Some(table))?.into_iter().cloned().collect();
        if sources.iter().any(|source| source.has_ended()) {
            return Err(Error::invalid(format!("table '{table}' has ended, and takes no more rows")));
        }
        let within = |error: Error| error.within(format!("table '{table}'"));
        let inputs_of = |frame: &Batch| {
            sources.iter().map(|source| source.rows_of(frame, weight)).collect::<Result<Vec<_>>>().map_err(within)
        };
        let mut inputs = inputs_of(frame)?;
        match sources.first().and_then(|source| self.present.get_mut(&source.table)) {
            Some(present) if weight < 0 => inputs = inputs_of(&present.remove(frame).map_err(within)?)?,
            Some(present) => present.add(frame).map_err(within)?,
            None => {}
        }
        sources.iter().zip(inputs).for_each(|(source, input)| source.give(input));
        self.complete()
    }

    /// Moves the watermark of `table`, or of all fed tables.
    pub fn advance(&self, table: Option<&str>, time: Micros) -> Result<Answer> {
        let mut sources = self.sources(table)?;
        sources.retain(|source| source.has_event_time);
        if sources.is_empty() {
            let subject = table.map_or("no fed table has".to_owned(), |table| format!("table '{table}' has no"));
            return Err(Error::invalid(format!("{subject} event time")).help("declare it: WATERMARK FOR ts AS ts"));
        }
        sources.iter().for_each(|source| source.give(Input::Watermark(Watermark::at(time))));
        self.complete()
    }

    /// Ends the input of `table`, or of all fed tables. Waits for the end of the run, if that has one now.
    pub fn end(&self, table: Option<&str>) -> Result<Answer> {
        self.sources(table)?.iter().for_each(|source| source.give(Input::End));
        self.complete()?;
        if self.fed.iter().all(FedSource::has_ended) && !self.others_end.contains(&false) {
            self.wait_until(|| false)?;
        }
        Ok(Answer::default())
    }

    pub fn query(&self, sql: &str) -> Result<Answer> {
        self.running.views().query(sql)?.whole().map(Answer::rows)
    }

    pub fn subscribe(&mut self, sql: &str) -> Result<Answer> {
        self.next_subscription += 1;
        self.subscriptions.insert(self.next_subscription, self.running.views().subscribe(sql)?);
        Ok(Answer::of(json!({ "subscription": self.next_subscription })))
    }

    /// The changes of the next epoch that has some; else whether it is worth waiting for more.
    pub fn poll(&mut self, subscription: u64) -> Result<Answer> {
        let subscription = self.subscriptions.get_mut(&subscription);
        let subscription = subscription.ok_or_else(|| Error::invalid("the subscription is closed"))?;
        let mut timeout = if self.others_end.is_empty() { Duration::ZERO } else { CHANGES_TIMEOUT };
        while let Some(event) = subscription.poll(std::mem::take(&mut timeout))? {
            if let Event::Changes { epoch, rows } = event {
                return Ok(Answer { header: json!({ "epoch": epoch }), tables: vec![rows] });
            }
        }
        Ok(Answer::of(json!({ "wait": !self.others_end.is_empty() && !subscription.ended() })))
    }

    pub fn unsubscribe(&mut self, subscription: u64) -> Answer {
        self.subscriptions.remove(&subscription);
        Answer::default()
    }

    /// Stops the run, once its sinks have written what they were given.
    pub fn stop(self) -> Result<()> {
        self.running.control().stop();
        self.running.wait().1
    }

    /// The sources of `table`, or of all fed tables.
    fn sources(&self, table: Option<&str>) -> Result<Vec<&FedSource>> {
        let names: Vec<&str> = self.fed.iter().map(|fed| fed.table.as_str()).collect();
        let table = table.map(|table| find(table, &names, "fed")).transpose()?;
        Ok(self.fed.iter().filter(|fed| table.is_none_or(|table| fed.table == table)).collect())
    }

    /// Waits until the epoch is complete in which the sources pass on their input.
    fn complete(&self) -> Result<Answer> {
        self.wait_until(|| !self.fed.iter().any(FedSource::is_pending))?;
        let begun = self.running.open_epochs().end;
        self.wait_until(|| self.running.open_epochs().start >= begun)?;
        Ok(Answer::default())
    }

    /// Waits until `is_done` or the end of the run.
    fn wait_until(&self, is_done: impl Fn() -> bool) -> Result<()> {
        let control = self.running.control();
        while !is_done() && !self.running.finished() && !control.failed() {
            std::thread::sleep(POLL_INTERVAL);
        }
        control.error().map_or(Ok(()), Err)
    }
}

/// The one of `names` that `name` means: as it is, or else in lower case as in SQL. These tables are `done`.
fn find<'a>(name: &str, names: &[&'a str], done: &str) -> Result<&'a str> {
    let found = [name, &name.to_lowercase()].into_iter().find_map(|name| names.iter().find(|known| **known == name));
    found.copied().ok_or_else(|| {
        Error::invalid(format!("the pipeline has no table '{name}' that is {done}")).help(
            match nearest(name, names.iter().copied()) {
                Some(near) => format!("did you mean '{near}'?"),
                None if names.is_empty() => format!("none is {done}"),
                None => format!("these are {done}: {}", names.join(", ")),
            },
        )
    })
}

/// The plan with its own connectors, and the tables that it reads.
fn planned(definition: &Definition, known: &Extensions) -> Result<(Plan, BTreeMap<String, Table>)> {
    let (name, text) = definition.text()?;
    let (text, recording) = (Text { name: &name, sql: &text }, Recording { known, read: RefCell::default() });
    // a definition for a server may ask for exactly-once delivery without naming a store; this one is never opened
    let mut settings = vec![("checkpoint_store".to_owned(), "checkpoints".to_owned())];
    settings.extend_from_slice(&definition.settings);
    let plan = match graph::is_graph(&name) {
        true => graph::plan(text, &settings, &recording).map_err(all)?,
        false => sql::plan(text, &settings, &recording)?,
    };
    plan.check()?;
    Ok((Plan { view_planner: Some(sql::VIEW_PLANNER), ..plan }, recording.read.into_inner()))
}

/// The program's connectors, with a record of the tables that are read.
struct Recording<'a> {
    known: &'a Extensions,
    read: RefCell<BTreeMap<String, Table>>,
}

impl Connectors for Recording<'_> {
    fn wrapped(&self) -> Option<&dyn Connectors> {
        Some(self.known)
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        self.read.borrow_mut().insert(table.name.clone(), table.clone());
        own_source(self.known, table, columns)
    }

    fn sink(&self, table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
        match self.known.sink(table, input) {
            Err(_) if is_in_memory(table) => {
                Ok(Arc::new(Discard(if table.primary_key.is_empty() { Changes::All } else { Changes::Keyed })))
            }
            own => own,
        }
    }
}
