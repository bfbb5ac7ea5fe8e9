//! The list of the connectors that come with Highwater, and the small ones among them, which need no crate of their own.

pub mod blackhole;
pub mod datagen;
pub mod extensions;
pub mod http;
pub mod nexmark;
pub mod print;

use highwater_connector::memory::{self, MemoryConnector};
use highwater_connector::{
    CONNECTOR, Connector, ConnectorSpec, Lookup, Sink, SinkInput, Source, Table, unknown_connector,
};
use highwater_core::error::{Error, Result};
use highwater_databases::{cassandra, mysql, postgres, redis};
use highwater_files::{delta, file, iceberg};
use highwater_plan::Connectors;
use std::sync::{Arc, LazyLock};

/// The built-in connectors, in the order in which messages list them. `memory` follows them: each [`Builtin`] has its own.
const STATELESS: [&dyn Connector; 14] = [
    &highwater_kafka::Kafka,
    &file::FileConnector,
    &delta::DeltaConnector,
    &iceberg::IcebergConnector,
    &postgres::PostgresConnector,
    &mysql::MysqlConnector,
    &http::HttpConnector,
    &redis::RedisConnector,
    &cassandra::CassandraConnector,
    &highwater_functions::python::PythonConnector,
    &datagen::DatagenConnector,
    &nexmark::NexmarkConnector,
    &print::PrintConnector,
    &blackhole::BlackholeConnector,
];

/// Descriptions of the built-in connectors.
pub static CONNECTORS: LazyLock<Vec<ConnectorSpec>> =
    LazyLock::new(|| STATELESS.iter().map(|connector| connector.spec()).chain([memory::SPEC]).collect());

/// Creates tables of the built-in connectors, by option `connector`. The caller has checked the names of options with
/// [`Connectors::specs`].
#[derive(Clone, Default)]
pub struct Builtin {
    memory: MemoryConnector,
}

impl Builtin {
    /// Registers the source that tables with `'connector' = 'memory', 'name' = name` read. Its rows need not be in memory.
    pub fn with_source(mut self, name: impl Into<String>, source: Arc<dyn Source>) -> Self {
        self.memory.sources.insert(name.into(), source);
        self
    }

    /// Registers the sink that tables with `'connector' = 'memory', 'name' = name` write.
    pub fn with_sink(mut self, name: impl Into<String>, sink: Arc<dyn Sink>) -> Self {
        self.memory.sinks.insert(name.into(), sink);
        self
    }
}

impl Connectors for Builtin {
    fn specs(&self) -> &[ConnectorSpec] {
        &CONNECTORS
    }

    fn find(&self, name: &str) -> Option<&dyn Connector> {
        let mut all = STATELESS.into_iter().chain([&self.memory as &dyn Connector]);
        all.find(|connector| connector.spec().name == name)
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        connector_for(self, table, Usage::Read)?.source(table, columns)
    }

    fn lookup(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Lookup>> {
        connector_for(self, table, Usage::LookUp)?.lookup(table, columns)
    }

    fn sink(&self, table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
        connector_for(self, table, Usage::Write)?.sink(table, input)
    }
}

/// What a pipeline does with a table.
#[derive(Clone, Copy)]
enum Usage {
    Read,
    LookUp,
    Write,
}

impl Usage {
    fn is_supported_by(self, spec: &ConnectorSpec) -> bool {
        match self {
            Usage::Read => spec.reads,
            Usage::LookUp => spec.answers,
            Usage::Write => spec.writes,
        }
    }

    fn participle(self) -> &'static str {
        match self {
            Usage::Read => "read",
            Usage::LookUp => "looked up in",
            Usage::Write => "written",
        }
    }
}

/// The connector that `table` names, if it supports `usage`.
fn connector_for<'a>(connectors: &'a dyn Connectors, table: &Table, usage: Usage) -> Result<&'a dyn Connector> {
    let name = table.options.required(&CONNECTOR)?;
    let able = || connectors.specs().iter().filter(|spec| usage.is_supported_by(spec)).map(|spec| spec.name);
    match connectors.find(name) {
        Some(connector) if usage.is_supported_by(&connector.spec()) => Ok(connector),
        Some(_) => {
            let verb = usage.participle();
            let help = format!("connectors that can be {verb} are {}", able().collect::<Vec<_>>().join(", "));
            let error = Error::invalid(format!("connector '{name}' cannot be {verb}")).help(help);
            Err(table.options.at_value(&CONNECTOR, error))
        }
        None => Err(unknown_connector(&table.options, name, &able().collect::<Vec<_>>())),
    }
}
