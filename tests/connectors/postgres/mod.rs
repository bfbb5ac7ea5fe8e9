//! The PostgreSQL connector against a real server: its sink driven by hand, its publishers killed and frozen, and whole pipelines.

mod absent_tables;
mod ageing;
mod backfill;
mod changes;
mod clones;
mod constraints;
mod corrections;
mod definitions;
mod edits;
mod failover;
mod keys;
#[cfg(all(feature = "delta", feature = "iceberg"))]
mod lakes;
mod leftovers;
mod logins;
mod lookup;
mod mirror;
mod mirror_names;
mod obstacles;
mod outages;
mod pipeline;
mod pools;
mod probes;
mod publish;
mod recipes;
mod round_trip;
mod sink;
mod snapshots;
mod source;
mod targets;
mod together;
mod views;
mod writers;

use crate::support::postgres::Server;
use crate::support::waiting::back_off;
use arrow::datatypes::{DataType, Field, Schema};
use highwater::connector::{Context, Options, Sink, Table};
use highwater::error::Error;
use highwater::time::SystemClock;
use highwater_connector::OptionText;
use highwater_databases::postgres;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long something that must come may take.
const PATIENCE: Duration = Duration::from_secs(60);

fn context() -> Context {
    Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 }
}

/// A definition with these columns, in which `table-name` is `name`.
fn table(url: &str, name: &str, columns: &[(&str, DataType)], primary_key: &[usize], more: &[(&str, &str)]) -> Table {
    let fields: Vec<Field> =
        columns.iter().map(|(name, data_type)| Field::new(*name, data_type.clone(), true)).collect();
    let ours = [("connector", "postgres"), ("url", url), ("table-name", name)];
    // a later option wins over an earlier one of the same name
    let options = ours.iter().chain(more).map(|(name, text)| ((*name).to_owned(), OptionText::from(*text)));
    Table {
        name: "t".into(),
        schema: Arc::new(Schema::new(fields)),
        metadata: Default::default(),
        primary_key: primary_key.to_vec(),
        key_trusted: false,
        options: Options::new(options),
    }
}

fn sink_of(table: &Table) -> Arc<dyn Sink> {
    postgres::sink(table).unwrap()
}

fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < PATIENCE, "not so after {PATIENCE:?}: {what}");
        back_off(start);
    }
}

/// What `error` says, with its advice.
fn said(error: &Error) -> String {
    format!("{error}{}", error.advice().map(|advice| format!(" / {advice}")).unwrap_or_default())
}
