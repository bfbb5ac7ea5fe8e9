//! Finds the columns of a topic: those of its newest records, or those of the schema that the records refer to.

use highwater_connector::Context;
use highwater_core::error::{ErrorKind, Result, nearest};
use highwater_core::time::SystemClock;
use highwater_format::inference::{is_avro_change, registered_columns};
use highwater_format::schemas::{Language, split_schema_id};
use highwater_kafka::sample::{Found, is_reachable, newest, registered};
use highwater_sql::{json_columns, schema_columns};
use std::sync::Arc;

/// Number of records that are read from each partition.
const RECORDS: u64 = 100;

/// Result of sampling a topic.
pub enum Topic {
    /// The records have columns. `columns` are names and types, `options` those of the format.
    Columns { columns: Vec<(String, String)>, options: Vec<(&'static str, String)> },
    /// The records are plain text, or there are none yet.
    Text,
    /// The topic does not exist. The name is that of a similar topic, if there is one.
    Missing(Option<String>),
    /// The columns could not be found, for this reason.
    Unknown(String),
}

/// Finds the columns of `topic`.
///
/// # Errors
/// Only errors that neither another address nor waiting would fix: an invalid topic name, or a schema that does not exist.
pub fn inspect(brokers: &str, topic: &str, registry: Option<&str>) -> Result<Topic> {
    if !is_reachable(brokers) {
        return Ok(Topic::Unknown(format!("{brokers} does not answer")));
    }
    let context = Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 };
    let records = match newest(brokers, topic, RECORDS, &context) {
        Ok(Found::Records(records)) => records,
        Ok(Found::Missing(existing)) => {
            return Ok(Topic::Missing(nearest(topic, existing.iter().map(String::as_str)).map(str::to_owned)));
        }
        // such as a broker that requires a password: the user sets that in the definition
        Err(error) if error.kind() != ErrorKind::Invalid => return Ok(Topic::Unknown(error.to_string())),
        Err(error) => return Err(error),
    };
    if let Some((id, body)) = records.last().and_then(|record| split_schema_id(record).ok()) {
        let Some(url) = registry else {
            return Ok(Topic::Unknown(format!(
                "the records refer to schema {id}: give --schema-registry URL to read its columns"
            )));
        };
        let schema = registered(url, id)?;
        let format = match schema.language {
            Language::Avro if is_avro_change(&schema.text) => "debezium-avro",
            Language::Avro => "avro",
            Language::Protobuf => "protobuf",
            _ => return Ok(Topic::Unknown(format!("schema {id} is neither in Avro nor in Protobuf"))),
        };
        let options = vec![("format", format.to_owned()), ("schema.registry.url", url.to_owned())];
        return Ok(Topic::Columns { columns: schema_columns(&registered_columns(&schema, body)?)?, options });
    }
    Ok(match json_columns(&records) {
        Some((columns, format)) => Topic::Columns { columns, options: vec![("format", format.to_owned())] },
        None => Topic::Text,
    })
}
