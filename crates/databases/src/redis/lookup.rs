//! Looks rows up by key, with one pipeline of `GET` or `HGETALL` for each server.
//!
//! A hash is turned into a JSON object of strings, which format `json` reads: it accepts the notations that programs use.

use super::client::{Client, Request, describe_key};
use super::connection::Servers;
use super::layout::Layout;
use crate::database::lookup::{Find, Found, LookupSpec};
use arrow::array::BinaryBuilder;
use arrow::datatypes::DataType;
use highwater_connector::probe::Probe;
use highwater_connector::{Lookup, Table};
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use highwater_format::{Decode, Format};
use redis::{Value, cmd};
use serde::de::IgnoredAny;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of keys that are looked up at once.
const KEYS_MAX: usize = 500;

const TYPES_HELP: &str = "docs/reference/connectors/redis.md says how values are read";

/// Validates the options of `table`. The rows that are found have `columns` and the key columns.
pub(super) fn new(table: &Table, columns: &[usize]) -> Result<Arc<dyn Lookup>> {
    let layout = Layout::read(table)?;
    let spec = LookupSpec::read(table, columns, &layout.key.columns, KEYS_MAX)?;
    let is_wanted = |column: usize| columns.contains(&column) && !layout.key.columns.contains(&column);
    let wanted = (0..layout.columns.len()).filter(|place| is_wanted(layout.columns[*place])).collect();
    let table =
        Arc::new(LookupTable { servers: Servers::read(&table.options)?, layout, wanted, timeout: spec.timeout });
    // fails now if the format does not support these columns
    table.decoder()?;
    let tried = Arc::clone(&table);
    let open = move || Ok(KeyFinder { decoder: table.decoder()?, table: Arc::clone(&table), client: None });
    let probe = move |probe: &mut Probe| {
        tried.servers.describe_in(probe);
        probe.require("log in", Client::connect(&tried.servers, tried.timeout, false));
    };
    Ok(spec.lookup(open, Box::new(probe)))
}

/// The definition of the table, shared by the threads that query it.
struct LookupTable {
    servers: Servers,
    layout: Layout,
    /// The columns that are read, by index into those of a value.
    wanted: Vec<usize>,
    timeout: Duration,
}

impl LookupTable {
    fn decoder(&self) -> Result<Box<dyn Decode>> {
        self.layout.format.clone().unwrap_or(Format::named("json")?).decoder(&self.layout.schema, &self.wanted)
    }

    /// The record to decode for a reply; none if the key does not exist.
    fn record(&self, reply: Value) -> Result<Option<Vec<u8>>> {
        let hash = match reply {
            Value::BulkString(record) => return Ok(Some(record)),
            Value::Array(hash) if !hash.is_empty() => hash,
            _ => return Ok(None),
        };
        let mut members = Vec::new();
        for pair in hash.chunks(2) {
            let [Value::BulkString(field), Value::BulkString(value)] = pair else { continue };
            let Some(&column) = self.wanted.iter().find(|column| self.layout.names[**column].as_bytes() == field)
            else {
                continue;
            };
            let name = json_string(&self.layout.names[column]);
            let value = json_value(value, self.layout.schema.field(column).data_type())
                .map_err(|reason| Error::data(format!("field {name} is not {reason}")).help(TYPES_HELP))?;
            members.push(format!("{name}:{value}"));
        }
        Ok(Some(format!("{{{}}}", members.join(",")).into_bytes()))
    }
}

fn json_string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// The value of a hash's field as JSON, or the name of the syntax that it lacks.
fn json_value(value: &[u8], data_type: &DataType) -> Result<String, &'static str> {
    if *data_type == DataType::Binary {
        return Ok(json_string(&hex::encode(value)));
    }
    let text = std::str::from_utf8(value).map_err(|_| "UTF-8")?;
    match data_type {
        DataType::Utf8 => Ok(json_string(text)),
        // Redis has no NULL, so programs write an empty string
        _ if text.is_empty() => Ok("null".to_owned()),
        nested if nested.is_nested() => {
            serde_json::from_str(text).map(|IgnoredAny| text.to_owned()).map_err(|_| "JSON")
        }
        _ => Ok(json_string(text)),
    }
}

struct KeyFinder {
    table: Arc<LookupTable>,
    decoder: Box<dyn Decode>,
    /// None before the first request and after an error.
    client: Option<Client>,
}

impl Find for KeyFinder {
    fn find(&mut self, keys: &Batch) -> Result<Found> {
        let keys = self.table.layout.key.keys(keys.columns())?;
        let (numbers, requested): (Vec<u32>, Vec<&[u8]>) =
            (0..).zip(&keys).filter_map(|(number, key)| Some((number, key?))).unzip();
        let first = || describe_key(requested.first().copied().unwrap_or_default());
        let (client, replies) = self.fetch(&requested).map_err(|error| error.within(first()))?;
        let place = |number: u32| client.place(keys.value(number as usize));
        let (mut found, mut records) = (Vec::new(), BinaryBuilder::new());
        for (number, reply) in numbers.into_iter().zip(replies) {
            if let Some(record) = self.table.record(reply?).map_err(|error| error.within(place(number)))? {
                found.push(number);
                records.append_value(record);
            }
        }
        let records = records.finish();
        self.decoder.prepare(&records)?;
        let rows = self.decoder.decode(&records);
        let rows = rows.map_err(|bad| Error::data(bad.reason).help(TYPES_HELP).within(place(found[bad.index])))?;
        self.client = Some(client);
        Ok(Found { keys: found, values: rows.columns().to_vec() })
    }
}

impl KeyFinder {
    fn fetch(&mut self, keys: &[&[u8]]) -> Result<(Client, Vec<Result<Value>>)> {
        let table = &self.table;
        let mut client =
            self.client.take().map_or_else(|| Client::connect(&table.servers, table.timeout, false), Ok)?;
        let name = if table.layout.format.is_some() { "GET" } else { "HGETALL" };
        let commands: Vec<Vec<u8>> = keys.iter().map(|key| cmd(name).arg(*key).get_packed_command()).collect();
        let requests = keys.iter().zip(&commands).map(|(key, commands)| Request { key, commands, count: 1 });
        let replies = client.run(&requests.collect::<Vec<_>>())?;
        Ok((client, replies))
    }
}
