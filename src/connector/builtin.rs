//! The connectors that come with Highwater, by name.

use super::blackhole::Blackhole;
use super::cassandra;
use super::datagen::{self, Datagen};
use super::delta;
use super::file;
use super::http::{self, HttpLookup};
use super::kafka::{self, KafkaSink, KafkaSource};
use super::memory;
use super::mysql;
use super::nexmark::{self, Nexmark};
use super::postgres;
use super::print::{self, PrintSink};
use super::redis;
use super::{CONNECTOR, ConnectorSpec, Connectors, Lookup, Sink, SinkInput, Source, Table, unknown_connector};
use crate::error::{Error, Result, nearest};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The built-in connectors.
pub const CONNECTORS: &[ConnectorSpec] = &[
    ConnectorSpec {
        name: "kafka",
        about: "Topics of Apache Kafka, or of the development broker",
        reads: true,
        writes: true,
        answers: false,
        metadata: kafka::METADATA,
        formats: &["", "value.", "key."],
        options: kafka::OPTIONS,
    },
    ConnectorSpec {
        name: "file",
        about: "Files, read once or written",
        reads: true,
        writes: true,
        answers: false,
        metadata: file::METADATA,
        formats: &[""],
        options: file::OPTIONS,
    },
    ConnectorSpec {
        name: "delta",
        about: "Tables of Delta Lake",
        reads: true,
        writes: true,
        answers: false,
        metadata: &[],
        formats: &[],
        options: delta::OPTIONS,
    },
    ConnectorSpec {
        name: "postgres",
        about: "Tables of PostgreSQL",
        reads: true,
        writes: true,
        answers: true,
        metadata: &[],
        formats: &[],
        options: postgres::OPTIONS,
    },
    ConnectorSpec {
        reads: true,
        options: mysql::OPTIONS,
        ..ConnectorSpec::new("mysql", "Tables of MySQL, with their changes")
    },
    ConnectorSpec {
        name: "http",
        about: "Services on the web, and webhooks",
        reads: true,
        writes: true,
        answers: true,
        metadata: &[],
        formats: &[""],
        options: http::OPTIONS,
    },
    ConnectorSpec {
        name: "redis",
        about: "Keys of Redis, Redis Cluster and Valkey",
        reads: false,
        writes: true,
        answers: true,
        metadata: &[],
        formats: &["", "value."],
        options: redis::OPTIONS,
    },
    ConnectorSpec {
        name: "cassandra",
        about: "Tables of Cassandra and ScyllaDB",
        reads: false,
        writes: true,
        answers: true,
        metadata: &[],
        formats: &[],
        options: cassandra::OPTIONS,
    },
    ConnectorSpec {
        name: "datagen",
        about: "Rows from a seed: the same on each run, however many workers there are",
        reads: true,
        writes: false,
        answers: false,
        metadata: &[],
        formats: &[],
        options: datagen::OPTIONS,
    },
    ConnectorSpec {
        name: "nexmark",
        about: "The events of an auction house, as the Nexmark benchmark has them",
        reads: true,
        writes: false,
        answers: false,
        metadata: &[],
        formats: &[],
        options: nexmark::OPTIONS,
    },
    ConnectorSpec {
        name: "print",
        about: "The terminal: rows on standard output",
        reads: false,
        writes: true,
        answers: false,
        metadata: &[],
        formats: &[],
        options: print::OPTIONS,
    },
    ConnectorSpec {
        name: "blackhole",
        about: "Counts rows and keeps nothing, to measure what comes before it",
        reads: false,
        writes: true,
        answers: false,
        metadata: &[],
        formats: &[],
        options: &[],
    },
    ConnectorSpec {
        name: "memory",
        about: "Rows that a program hands in or takes out",
        reads: true,
        writes: true,
        answers: false,
        metadata: &[],
        formats: &[],
        options: memory::OPTIONS,
    },
];

/// Creates tables of the built-in connectors, by option `connector`. The caller has checked the names of options with
/// [`Connectors::specs`].
#[derive(Clone, Default)]
pub struct Builtin {
    sources: BTreeMap<String, Arc<dyn Source>>,
    sinks: BTreeMap<String, Arc<dyn Sink>>,
}

impl Builtin {
    /// Registers the source that tables with `'connector' = 'memory', 'name' = name` read. Its rows need not be in memory.
    pub fn with_source(mut self, name: impl Into<String>, source: Arc<dyn Source>) -> Self {
        self.sources.insert(name.into(), source);
        self
    }

    /// Registers the sink that tables with `'connector' = 'memory', 'name' = name` write.
    pub fn with_sink(mut self, name: impl Into<String>, sink: Arc<dyn Sink>) -> Self {
        self.sinks.insert(name.into(), sink);
        self
    }
}

impl Connectors for Builtin {
    fn specs(&self) -> &[ConnectorSpec] {
        CONNECTORS
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        Ok(match table.options.required(&CONNECTOR)? {
            "file" => file::source(table, columns)?,
            "delta" => delta::source(table, columns)?,
            "datagen" => Arc::new(Datagen::new(table, columns)?),
            "nexmark" => Arc::new(Nexmark::new(table, columns)?),
            "kafka" => Arc::new(KafkaSource::new(table, columns)?),
            "http" => Arc::new(http::source::Webhook::new(table, columns)?),
            "mysql" => mysql::source(table, columns)?,
            "postgres" => postgres::source(table, columns)?,
            "memory" => find_registered(table, &self.sources)?,
            name => return Err(unknown(table, name, "read", |spec| spec.reads)),
        })
    }

    fn lookup(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Lookup>> {
        Ok(match table.options.required(&CONNECTOR)? {
            "http" => Arc::new(HttpLookup::new(table, columns)?),
            "postgres" => postgres::lookup(table, columns)?,
            "redis" => redis::lookup(table, columns)?,
            "cassandra" => cassandra::lookup(table, columns)?,
            name => return Err(unknown(table, name, "looked up in", |spec| spec.answers)),
        })
    }

    fn sink(&self, table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
        Ok(match table.options.required(&CONNECTOR)? {
            "file" => file::sink(table, input)?,
            "delta" => delta::sink(table)?,
            "kafka" => Arc::new(KafkaSink::new(table)?),
            "postgres" => postgres::sink(table)?,
            "http" => http::sink::new(table)?,
            "redis" => redis::sink(table)?,
            "cassandra" => cassandra::sink(table)?,
            "print" => Arc::new(PrintSink::new(table, input)?),
            "blackhole" => Arc::new(Blackhole::default()),
            "memory" => find_registered(table, &self.sinks)?,
            name => return Err(unknown(table, name, "written", |spec| spec.writes)),
        })
    }
}

/// True if `table`, whose connector can do both, is a lookup table and not a source. `joined` is true if a query joins
/// it `FOR SYSTEM_TIME AS OF PROCTIME()`.
pub(crate) fn is_lookup(table: &Table, joined: bool) -> bool {
    match table.options.text(&CONNECTOR) {
        Some("postgres") => joined && table.options.text(&postgres::STARTUP_MODE).is_none(),
        Some("http") => joined || http::source::has_key(table),
        _ => false,
    }
}

/// The source or sink that the program has registered under the table's option `name`.
fn find_registered<T: ?Sized>(table: &Table, registered: &BTreeMap<String, Arc<T>>) -> Result<Arc<T>> {
    let name = table.options.text(&memory::NAME).unwrap_or(&table.name);
    registered.get(name).cloned().ok_or_else(|| {
        let error = table.options.wrong(&memory::NAME, format!("nothing in memory is called '{name}'"));
        match nearest(name, registered.keys().map(String::as_str)) {
            Some(near) => error.help(format!("did you mean '{near}'?")),
            None => error.help("connector 'memory' is for programs, which hand their rows to Builtin"),
        }
    })
}

fn unknown(table: &Table, name: &str, verb: &str, fits: fn(&ConnectorSpec) -> bool) -> Error {
    let fit: Vec<&str> = CONNECTORS.iter().filter(|spec| fits(spec)).map(|spec| spec.name).collect();
    if CONNECTORS.iter().any(|spec| spec.name == name) {
        let help = format!("connectors that can be {verb} are {}", fit.join(", "));
        let error = Error::invalid(format!("connector '{name}' cannot be {verb}")).help(help);
        return table.options.at_value(&CONNECTOR, error);
    }
    unknown_connector(&table.options, name, &fit)
}
