//! The connectors with which definitions are planned: the built-in ones, those of the example program, and empty tables in memory.

#[path = "../../../../examples/extensions/aggregate.rs"]
mod aggregate;
#[path = "../../../../examples/extensions/function.rs"]
mod function;
#[path = "../../../../examples/extensions/operator.rs"]
mod operator;
#[path = "../../../../examples/extensions/sink.rs"]
mod sink;
#[path = "../../../../examples/extensions/source.rs"]
mod source;

use highwater::connector::extensions::Extensions;
use highwater::connector::memory::{MemorySink, MemorySource};
use highwater::connector::{Connectors, Sink, SinkInput, Source, Table};
use highwater::error::Result;
use highwater_connector::CONNECTOR;
use std::sync::Arc;

pub struct PlanningConnectors(Extensions);

impl PlanningConnectors {
    /// The connectors for the definition in the file `path`.
    pub fn for_file(path: &str) -> Self {
        if !path.contains("examples/extensions/") {
            return Self(Extensions::new());
        }
        let extensions = Extensions::new()
            .connector(source::Countdown)
            .connector(sink::Log)
            .operator(operator::Totals)
            .function(function::initials())
            .aggregate(aggregate::spread());
        Self(extensions)
    }
}

fn is_in_memory(table: &Table) -> bool {
    table.options.text(&CONNECTOR) == Some("memory")
}

impl Connectors for PlanningConnectors {
    fn wrapped(&self) -> Option<&dyn Connectors> {
        Some(&self.0)
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        if !is_in_memory(table) {
            return Connectors::source(&self.0, table, columns);
        }
        let schema = Arc::new(table.schema.project(columns).expect("the columns are the table's"));
        Ok(Arc::new(MemorySource::new(schema, Vec::new(), 1)))
    }

    fn sink(&self, table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
        if is_in_memory(table) { Ok(Arc::new(MemorySink::new())) } else { Connectors::sink(&self.0, table, input) }
    }
}
