//! Writes the newest row of each key. A staged record is a key with the commands that give it its value, whatever it had before.

use super::client::{Client, Request};
use super::connection::Servers;
use super::layout::{Layout, texts};
use super::{KEY, REPLICAS};
use crate::database;
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, BinaryBuilder, UInt8Array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, UInt8Type};
use highwater_connector::chunks::{deletions, last_of_each};
use highwater_connector::column_lists::{column_list_field, fills, rounds, take_lists};
use highwater_connector::idempotent::{Destination, IdempotentSink, Writer};
use highwater_connector::probe::Probe;
use highwater_connector::{Changes, Context, Delivery, ShardName, Sink, SinkInput, Stager, Table};
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_format::{Encode, encode_unless_deleted};
use redis::Cmd;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for a response from a server.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// Validates the options of `table`.
pub(super) fn new(table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
    let (options, layout) = (&table.options, Layout::read(table)?);
    if BTreeSet::from_iter(&layout.key.columns) != BTreeSet::from_iter(&table.primary_key) {
        let names: Vec<&str> =
            layout.key.columns.iter().map(|column| table.schema.field(*column).name().as_str()).collect();
        let error = options.wrong(&KEY, "its columns are not the table's PRIMARY KEY");
        return Err(error.help(format!("declare PRIMARY KEY ({}) NOT ENFORCED", names.join(", "))));
    }
    let destination = Arc::new(RedisTable {
        servers: Servers::read(options)?,
        layout,
        columns: table.schema.fields().len(),
        column_lists: input.column_lists.clone(),
        ttl_ms: database::ttl(options, Duration::from_millis(1))?,
        replicas: options.whole(&REPLICAS)?,
    });
    // fails now if the format does not support these columns
    destination.encoder()?;
    let how = "writes are repeated in order, so each key ends with its newest row";
    let records = destination.records();
    Ok(Arc::new(IdempotentSink { connector: "redis", how, changes: Changes::Keyed, records, destination }))
}

/// The definition of the table.
struct RedisTable {
    servers: Servers,
    layout: Layout,
    /// The number of the table's columns.
    columns: usize,
    /// See [`SinkInput::column_lists`].
    column_lists: Vec<String>,
    ttl_ms: Option<u64>,
    replicas: u32,
}

impl Destination for RedisTable {
    fn stager(self: Arc<Self>, context: &Context) -> Result<Box<dyn Stager>> {
        // a wrong address ends the run before there are rows
        database::at_start(context.clock.as_ref(), || Client::connect(&self.servers, RESPONSE_TIMEOUT, true))?;
        Ok(Box::new(CommandStager { encoder: self.encoder()?, table: self }))
    }

    fn writer(self: Arc<Self>, shard: Option<&ShardName>, _: &Context) -> Result<Box<dyn Writer>> {
        let mut client = Client::connect(&self.servers, RESPONSE_TIMEOUT, true)?;
        if let Some(ShardName { pipeline, incarnation, table, shard }) = shard {
            let escaped: String = form_urlencoded::byte_serialize(table.as_bytes()).collect();
            fence(&mut client, &format!("highwater:{pipeline}:{incarnation}:{escaped}:{shard}"))?;
        }
        Ok(Box::new(KeyWriter { client, replicas: self.replicas }))
    }

    /// Only a hash has a field for each column. `SET` overwrites the whole row.
    fn keeps_omitted_columns(&self) -> bool {
        self.layout.format.is_none()
    }

    fn probe(&self, probe: &mut Probe) {
        self.servers.describe_in(probe);
        let Some(mut client) = probe.require("log in", Client::connect(&self.servers, RESPONSE_TIMEOUT, true)) else {
            return;
        };
        if probe.delivery == Delivery::ExactlyOnce {
            let name = format!("highwater:check:{:016x}", rand::random::<u64>());
            probe.require("fence an earlier run", fence(&mut client, &name));
        }
        probe.needs_write("write its keys");
    }
}

/// Calls [`Client::fence`]. Some users lack its commands, and some hosted services disable them.
fn fence(client: &mut Client, name: &str) -> Result<()> {
    client.fence(name).map_err(|error| match error.kind() {
        ErrorKind::Invalid => error
            .about("an earlier run cannot be fenced, so one that is frozen could overwrite newer rows")
            .help("allow the user +client|list +client|kill +client|setname, or set 'delivery' = 'at-least-once'"),
        _ => error,
    })
}

impl RedisTable {
    /// The columns of staged records: the fields of a [`Request`], and the column list if INSERTs fill different columns.
    fn records(&self) -> SchemaRef {
        let columns = [("key", DataType::Binary), ("commands", DataType::Binary), ("count", DataType::UInt8)];
        let mut fields = columns.map(|(name, data_type)| Field::new(name, data_type, false)).to_vec();
        fields.extend((self.column_lists.len() > 1).then(column_list_field));
        Arc::new(Schema::new(fields))
    }

    /// The encoder of strings; none for hashes.
    fn encoder(&self) -> Result<Option<Box<dyn Encode>>> {
        self.layout.format.as_ref().map(|format| format.encoder(&self.layout.schema)).transpose()
    }

    /// Packs the commands for row `row` of a hash. Fields that the table does not have, or that the column `list` omits, stay as they are.
    fn set_hash(&self, key: &[u8], values: &[BinaryArray], row: usize, list: &str, out: &mut Packed) {
        let all = || self.layout.names.iter().zip(values).zip(&self.layout.columns);
        let fields = || all().filter(|(_, column)| fills(list, **column)).map(|(field, _)| field);
        let count = fields().count();
        let nulls = fields().filter(|(_, column)| column.is_null(row)).count();
        // A record needs at least one command.
        let is_transaction = nulls > 0 || count == 0 || self.ttl_ms.is_some();
        if is_transaction {
            out.push(|command| command.arg("MULTI"));
        }
        if nulls < count {
            let set =
                fields().filter(|(_, column)| column.is_valid(row)).map(|(name, column)| (name, column.value(row)));
            out.push(|command| set.fold(command.arg("HSET").arg(key), Cmd::arg));
        }
        if nulls > 0 {
            let unset = fields().filter(|(_, column)| column.is_null(row)).map(|(name, _)| name);
            out.push(|command| unset.fold(command.arg("HDEL").arg(key), Cmd::arg));
        }
        if let Some(ttl_ms) = self.ttl_ms {
            out.push(|command| command.arg("PEXPIRE").arg(key).arg(ttl_ms));
        }
        if is_transaction {
            out.push(|command| command.arg("EXEC"));
        }
    }
}

/// The commands of one record. Its buffers are used again for the next.
#[derive(Default)]
struct Packed {
    bytes: Vec<u8>,
    count: u8,
    command: Cmd,
}

impl Packed {
    fn push(&mut self, build: impl FnOnce(&mut Cmd) -> &mut Cmd) {
        self.command.clear();
        build(&mut self.command).write_packed_command(&mut self.bytes);
        self.count += 1;
    }
}

struct CommandStager {
    table: Arc<RedisTable>,
    encoder: Option<Box<dyn Encode>>,
}

impl Stager for CommandStager {
    fn stage(&mut self, mut rows: Batch) -> Result<Batch> {
        let lists = take_lists(&mut rows);
        let common_list = self.table.column_lists.first().map_or("", String::as_str);
        let list = |row| lists.as_ref().map_or(common_list, |lists| lists.as_string::<i32>().value(row));
        let (table, layout) = (&self.table, &self.table.layout);
        let keys = layout.key.distinct_keys(rows.project(&layout.key.columns).map_err(from_arrow)?.columns())?;
        let values = rows.project(&layout.columns).map_err(from_arrow)?;
        let (is_deletion, expiry) = (deletions(&rows, table.columns), table.ttl_ms.map(|ttl_ms| ("PX", ttl_ms)));
        let values = match &mut self.encoder {
            Some(encoder) => vec![encode_unless_deleted(encoder.as_mut(), &values, &is_deletion)?],
            None => texts(layout.schema.fields(), values.columns())?,
        };
        let (mut commands, mut counts, mut packed) = (BinaryBuilder::new(), Vec::new(), Packed::default());
        for (row, key) in keys.iter().enumerate() {
            let key =
                key.ok_or_else(|| Error::data("a column of 'key' is NULL").help("give it a value with coalesce"))?;
            match (is_deletion(row), &layout.format) {
                (false, None) => table.set_hash(key, &values, row, list(row), &mut packed),
                (false, Some(_)) if values[0].is_valid(row) => {
                    packed.push(|command| command.arg("SET").arg(key).arg(values[0].value(row)).arg(expiry));
                }
                _ => packed.push(|command| command.arg("DEL").arg(key)),
            }
            commands.append_value(&packed.bytes);
            counts.push(std::mem::take(&mut packed.count));
            packed.bytes.clear();
        }
        let mut columns: Vec<ArrayRef> =
            vec![Arc::new(keys), Arc::new(commands.finish()), Arc::new(UInt8Array::from(counts))];
        columns.extend(lists);
        batch_of(table.records(), columns, rows.num_rows())
    }
}

struct KeyWriter {
    client: Client,
    replicas: u32,
}

impl Writer for KeyWriter {
    fn write(&mut self, records: &Batch) -> Result<Vec<(usize, Error)>> {
        let [keys, commands] = [0, 1].map(|column| records.column(column).as_binary::<i32>());
        let counts = records.column(2).as_primitive::<UInt8Type>();
        // a request that is redirected falls behind later ones, so a key must be there once only
        let rounds = rounds(records, &[0])?.unwrap_or_else(|| vec![last_of_each(keys.len(), |row| keys.value(row))]);
        let request = |row| Request { key: keys.value(row), commands: commands.value(row), count: counts.value(row) };
        let mut refused = hashbrown::HashMap::<&[u8], Error>::new();
        for round in rounds {
            let rows = round.into_iter().map(|row| row as usize);
            let replies = self.client.run(&rows.clone().map(request).collect::<Vec<_>>())?;
            // a key of another type refuses its earlier rows as well
            refused.extend(rows.zip(replies).filter_map(|(row, reply)| Some((keys.value(row), reply.err()?))));
        }
        if self.replicas > 0 {
            self.client.wait_for(self.replicas)?;
        }
        Ok((0..keys.len()).filter_map(|row| Some((row, refused.get(keys.value(row))?.clone()))).collect())
    }
}
