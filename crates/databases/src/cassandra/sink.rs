//! Stages rows. A record has each column serialized for the server, the weight, and the write timestamp. If INSERTs fill
//! different columns, its column list follows.

use super::BATCH_SIZE;
use super::client::Cluster;
use super::encode::first_altered_key;
use super::target::Target;
use super::timestamps::Timestamps;
use super::wire::cql_name;
use super::write::{RowWriter, SinkTable};
use crate::database::{self, keys::altered_key};
use arrow::array::{ArrayRef, BooleanArray, Int64Array};
use arrow::compute::{concat_batches, nullif};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use highwater_connector::chunks::{deletions, newest};
use highwater_connector::column_lists::{column_list_field, rounds, take_lists};
use highwater_connector::idempotent::{Destination, IdempotentSink, Writer};
use highwater_connector::key_text::describe_key;
use highwater_connector::probe::Probe;
use highwater_connector::{Changes, Context, ShardName, Sink, SinkInput, Stager, Table};
use highwater_core::batch::WEIGHT;
use highwater_core::batch::{Batch, batch_of, from_arrow, take_rows};
use highwater_core::error::{Error, Result};
use std::sync::Arc;
use std::time::Duration;

/// Validates the options of `table`.
pub(super) fn new(table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
    Ok(Arc::new(IdempotentSink {
        connector: "cassandra",
        how: "a repeated write keeps its timestamp, so it changes nothing",
        changes: if table.primary_key.is_empty() { Changes::AppendOnly } else { Changes::Keyed },
        records: records(&table.schema, &input.column_lists),
        destination: Arc::new(SinkTable {
            cluster: Cluster::read(&table.options)?,
            schema: Arc::clone(&table.schema),
            key: table.primary_key.clone(),
            column_lists: input.column_lists.clone(),
            ttl_seconds: database::ttl(&table.options, Duration::from_secs(1))?,
            batch_rows: table.options.whole(&BATCH_SIZE)?,
        }),
    }))
}

fn records(schema: &Schema, column_lists: &[String]) -> SchemaRef {
    let values = schema.fields().iter().map(|field| Field::new(field.name(), DataType::Binary, true));
    let own = [WEIGHT, "[timestamp]"].map(|name| Field::new(name, DataType::Int64, false));
    let list = (column_lists.len() > 1).then(column_list_field);
    Arc::new(Schema::new(values.chain(own).chain(list).collect::<Vec<_>>()))
}

impl Destination for SinkTable {
    fn stager(self: Arc<Self>, context: &Context) -> Result<Box<dyn Stager>> {
        let stager = database::at_start(context.clock.as_ref(), || {
            let (client, target, key) = self.connect()?;
            let timestamps = Timestamps::new(&client, target.has_lists(), &context.clock)?;
            let records = records(&self.schema, &self.column_lists);
            Ok(RowStager { table: Arc::clone(&self), records, target, key, timestamps })
        });
        Ok(Box::new(stager.map_err(|error| self.cluster.locate(error))?))
    }

    fn writer(self: Arc<Self>, _: Option<&ShardName>, context: &Context) -> Result<Box<dyn Writer>> {
        Ok(Box::new(RowWriter::new(&self, context.clock.as_ref()).map_err(|error| self.cluster.locate(error))?))
    }

    fn keeps_omitted_columns(&self) -> bool {
        true
    }

    fn probe(&self, probe: &mut Probe) {
        self.cluster.describe_in(probe);
        if probe.require("log in, and find the table with its columns", self.connect()).is_some() {
            probe.needs_write("write it");
        }
    }
}

struct RowStager {
    table: Arc<SinkTable>,
    records: SchemaRef,
    target: Target,
    /// The columns of the server's primary key.
    key: Vec<usize>,
    timestamps: Timestamps,
}

impl Stager for RowStager {
    fn stage(&mut self, rows: Batch) -> Result<Batch> {
        let Some(rounds) = rounds(&rows, &self.key)? else { return self.stage_together(rows) };
        let records = rounds.into_iter().map(|round| self.stage_together(take_rows(&rows, round)?));
        let records = records.collect::<Result<Vec<_>>>()?;
        concat_batches(&self.records, &records).map_err(from_arrow)
    }
}

impl RowStager {
    /// The records of `rows`, which all get the same timestamp.
    fn stage_together(&mut self, mut rows: Batch) -> Result<Batch> {
        let count = rows.num_rows();
        let lists = take_lists(&mut rows);
        let mut columns =
            self.encode(&rows).map_err(|error| self.table.cluster.locate(self.first_error(&rows).unwrap_or(error)))?;
        let constant = |value| Arc::new(Int64Array::from_value(value, count)) as ArrayRef;
        // without deletions there is no weight
        columns.push(rows.columns().get(columns.len()).cloned().unwrap_or_else(|| constant(1)));
        columns.push(constant(self.timestamps.next()));
        columns.extend(lists);
        let records = batch_of(Arc::clone(&self.records), columns, count)?;
        // of two writes with one timestamp the server keeps the deletion or the greater value, not the later one
        take_rows(&records, newest(&records, &self.key)?)
    }

    fn encode(&self, rows: &Batch) -> Result<Vec<ArrayRef>> {
        let is_deletion = deletions(rows, self.target.columns.len());
        let deleted: BooleanArray = (0..rows.num_rows()).map(|row| Some(is_deletion(row))).collect();
        let column = |index| {
            // of a deletion only the key counts
            let values = match self.key.contains(&index) || deleted.true_count() == 0 {
                true => Arc::clone(rows.column(index)),
                false => nullif(rows.column(index), &deleted).map_err(from_arrow)?,
            };
            let encoded = self.target.encode(index, &values)?;
            let column = &self.target.columns[index];
            match self.key.contains(&index).then(|| first_altered_key(&values, &column.cql_type)).flatten() {
                Some(row) => Err(column.locate(altered_key(&values, row, &cql_name(&column.cql_type)))),
                None => Ok(Arc::new(encoded) as ArrayRef),
            }
        };
        (0..self.target.columns.len()).map(column).collect()
    }

    /// The error of the first row that cannot be serialized, with its key.
    fn first_error(&self, rows: &Batch) -> Option<Error> {
        (0..rows.num_rows()).map(|row| rows.slice(row, 1)).find_map(|row| {
            let error =
                self.encode(&row).err()?.help("change such values in the query, or leave their rows out with WHERE");
            Some(error.within(describe_key(&row.project(&self.key).ok()?)))
        })
    }
}
