//! The connector `python`: tables that the user's code reads or writes. docs/guides/python-functions.md describes them.
//!
//! They use the worker program and the protocol of functions, in processes of their own, because their code holds connections and may hang.
//! No worker of the dataflow waits for such a process while it runs.

mod chunk;
mod options;
mod ready;
mod sink;
mod source;
mod split;
mod table_code;
mod writer;

use highwater_connector::{Connector, ConnectorSpec, Sink, SinkInput, Source, Table};
use highwater_core::error::Result;
use std::sync::Arc;

/// The connector `python`.
pub struct PythonConnector;

impl Connector for PythonConnector {
    fn spec(&self) -> ConnectorSpec {
        let about = "Your own sources and sinks, and ready ones for web feeds, MQTT, search engines and ClickHouse";
        ConnectorSpec {
            reads: true,
            writes: true,
            formats: &[""],
            options: options::OPTIONS,
            ..ConnectorSpec::new("python", about)
        }
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        Ok(Arc::new(source::PythonSource::new(table, columns)?))
    }

    fn sink(&self, table: &Table, _: &SinkInput) -> Result<Arc<dyn Sink>> {
        Ok(Arc::new(sink::PythonSink::new(table)?))
    }
}
