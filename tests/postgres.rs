//! The PostgreSQL connector against a real server: its sink driven by hand, its publishers killed and frozen, and whole pipelines.

#[path = "postgres/ageing.rs"]
mod ageing;
#[path = "postgres/backfill.rs"]
mod backfill;
#[path = "postgres/changes.rs"]
mod changes;
#[path = "postgres/constraints.rs"]
mod constraints;
#[path = "support/contract.rs"]
mod contract;
#[path = "postgres/definitions.rs"]
mod definitions;
#[cfg(all(feature = "delta", feature = "iceberg"))]
#[path = "support/iceberg.rs"]
mod iceberg;
#[cfg(all(feature = "delta", feature = "iceberg"))]
#[path = "postgres/lakes.rs"]
mod lakes;
#[path = "postgres/leftovers.rs"]
mod leftovers;
#[path = "postgres/lookup.rs"]
mod lookup;
#[path = "postgres/mirror.rs"]
mod mirror;
#[path = "postgres/pipeline.rs"]
mod pipeline;
#[path = "postgres/publish.rs"]
mod publish;
#[path = "postgres/server.rs"]
mod server;
#[path = "postgres/sink.rs"]
mod sink;
#[path = "postgres/snapshots.rs"]
mod snapshots;
#[path = "postgres/source.rs"]
mod source;
#[path = "support/sources.rs"]
mod sources;
#[path = "postgres/together.rs"]
mod together;
#[path = "postgres/views.rs"]
mod views;
#[path = "postgres/writers.rs"]
mod writers;

use arrow::datatypes::{DataType, Field, Schema};
use highwater::connector::{Context, OptionText, Options, Sink, Table, postgres};
use highwater::error::Error;
use highwater::time::SystemClock;
use server::Server;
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
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// What `error` says, with its advice.
fn said(error: &Error) -> String {
    format!("{error}{}", error.advice().map(|advice| format!(" / {advice}")).unwrap_or_default())
}
