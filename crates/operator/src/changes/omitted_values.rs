//! Completes updates that omit unchanged values, as PostgreSQL's do with large ones.
//!
//! An omitted value is that of the row which the update replaces: an earlier row of the epoch, or else the one that
//! [`Upsert`](super::upsert::Upsert) has kept. Computed columns are evaluated again if all their inputs are kept, and are otherwise
//! copied if all their inputs are omitted. The result does not depend on where epochs end.

use crate::rows::FastMap;
use arrow::array::{Array, ArrayRef};
use arrow::compute::{concat_batches, interleave};
use arrow::datatypes::SchemaRef;
use arrow::row::{RowConverter, Rows, SortField};
use arrow::util::display::array_value_to_string;
use highwater_core::batch::changes::weights;
use highwater_core::batch::{Batch, batch_of, from_arrow, take_rows, with_weight};
use highwater_core::error::{Error, Result};
use highwater_plan::SourceStep;
use highwater_plan::expr::Expr;
use std::sync::Arc;

/// An update that omits values.
#[derive(Debug)]
pub struct Omission {
    /// The index of its new row in the batch.
    pub row: usize,
    /// The index of its first row, which has the old key: the retraction before `row`, or `row` itself.
    pub first: usize,
    /// The omitted columns, by index into the columns of the connector's source.
    pub columns: Vec<usize>,
}

/// Rows with weights, and the updates among them that omit values, in order.
#[derive(Debug)]
pub struct PartialRows {
    /// Omitted values are NULL here.
    pub rows: Batch,
    /// The updates that omit values.
    pub omissions: Vec<Omission>,
}

/// The result of [`Filler::fill`].
pub struct Filled {
    /// The rows of the batches from the first one with an omission on.
    pub rows: Vec<Batch>,
    /// The updates that were left out, by their number among all omissions, with the reason.
    pub refused: Vec<(usize, Error)>,
}

/// The index of a batch, and of a row in it. The batches of kept rows follow those of the epoch.
type Place = (usize, usize);

/// Fills in the omitted values of one source.
pub struct Filler {
    /// The columns of the step, weight included.
    schema: SchemaRef,
    /// The columns of the connector's source.
    read: SchemaRef,
    key: Vec<usize>,
    /// For each column of the step, the columns of `read` that it is made of.
    inputs: Vec<Vec<usize>>,
    /// The computed columns whose inputs are all columns of the step, as expressions over these.
    recomputed: Vec<(usize, Expr)>,
    /// The columns that are copies of the source's, if its omitted values are never NULL.
    never_null: Vec<usize>,
    /// True if rows count that are replaced within their epoch.
    every: bool,
}

impl Filler {
    /// A filler for the rows of `step`, which have the columns of `schema`.
    pub fn new(step: &SourceStep, schema: &SchemaRef, every: bool) -> Result<Self> {
        let copy_of = |input: usize| step.columns.iter().position(|column| column.as_column() == Some(input));
        let mut inputs = Vec::new();
        let mut recomputed = Vec::new();
        for (place, column) in step.columns.iter().enumerate() {
            let mut read = Vec::new();
            column.collect_columns(&mut read);
            if column.as_column().is_none() && read.iter().all(|input| copy_of(*input).is_some()) {
                let copied = |input, name: &str| Expr::column(name, copy_of(input).expect("each input has a copy"));
                recomputed.push((place, column.replace_columns(copied)?));
            }
            inputs.push(read);
        }
        let key = step.key.clone();
        let is_copy = |place: &usize| step.columns[*place].as_column().is_some();
        let never_null =
            (0..step.columns.len()).filter(|place| step.source.omits_no_nulls() && is_copy(place)).collect();
        Ok(Filler {
            schema: with_weight(schema),
            read: step.source.schema(),
            key,
            inputs,
            recomputed,
            never_null,
            every,
        })
    }

    /// The key columns of the rows that the omissions of `epoch` replace.
    pub fn old_keys(&self, epoch: &[PartialRows]) -> Result<Batch> {
        let of_batch = |batch: &PartialRows| {
            let firsts = batch.omissions.iter().map(|omission| omission.first as u32).collect();
            take_rows(&batch.rows.project(&self.key).map_err(from_arrow)?, firsts)
        };
        let keys = epoch.iter().map(of_batch).collect::<Result<Vec<_>>>()?;
        concat_batches(&Arc::new(self.schema.project(&self.key).map_err(from_arrow)?), &keys).map_err(from_arrow)
    }

    /// Completes the updates of `epoch`. `kept` has the rows that its [old keys](Filler::old_keys) had before it.
    pub fn fill(&self, epoch: &[PartialRows], kept: &[Batch]) -> Result<Filled> {
        let batches: Vec<&Batch> = epoch.iter().map(|batch| &batch.rows).chain(kept).collect();
        let keys = self.encode_keys(&batches)?;
        let key_of = |(batch, row): Place| keys[batch].row(row).data();
        let places_of = |batch: usize| (0..batches[batch].num_rows()).map(move |row| (batch, row));
        let mut newest: FastMap<&[u8], Place> =
            (epoch.len()..batches.len()).flat_map(places_of).map(|place| (key_of(place), place)).collect();
        // for a row and one of its omitted columns, the row that has the value
        let mut origins: FastMap<(Place, usize), Place> = FastMap::default();
        let mut accepted = vec![Vec::new(); epoch.len()];
        let mut refused = Vec::new();
        let mut number = 0;
        for (batch, PartialRows { rows, omissions }) in epoch.iter().enumerate() {
            let mut omissions = omissions.iter().peekable();
            let mut skip_until = 0;
            for (row, weight) in weights(rows).iter().enumerate() {
                let key = key_of((batch, row));
                if let Some(omission) = omissions.next_if(|omission| omission.first == row) {
                    let origin_of = |old: Place, column: usize| origins.get(&(old, column)).copied().unwrap_or(old);
                    match self.find_values(&batches, rows, omission, newest.get(key).copied(), origin_of) {
                        Ok(values) => {
                            origins.extend(
                                values.into_iter().map(|(column, origin)| (((batch, omission.row), column), origin)),
                            );
                        }
                        Err(error) => {
                            refused.push((number, error));
                            skip_until = omission.row + 1;
                        }
                    }
                    number += 1;
                }
                if row < skip_until {
                    continue;
                }
                accepted[batch].push(row);
                if *weight > 0 {
                    newest.insert(key, (batch, row));
                } else {
                    newest.remove(key);
                }
            }
        }
        let mut filled = Vec::new();
        for (batch, mut rows) in accepted.into_iter().enumerate().skip_while(|(n, _)| epoch[*n].omissions.is_empty()) {
            // many updates of one key would otherwise each get a copy of its large values
            let is_replaced = |row: usize| newest.get(key_of((batch, row))) != Some(&(batch, row));
            let omits = |row: &usize| epoch[batch].omissions.binary_search_by_key(row, |omission| omission.row).is_ok();
            rows.retain(|row| self.every || !omits(row) || !is_replaced(*row));
            filled.push(self.assemble(&batches, batch, &rows, &origins)?);
        }
        Ok(Filled { rows: filled, refused })
    }

    fn encode_keys(&self, batches: &[&Batch]) -> Result<Vec<Rows>> {
        let fields = self.key.iter().map(|column| SortField::new(self.schema.field(*column).data_type().clone()));
        let converter = RowConverter::new(fields.collect()).map_err(from_arrow)?;
        let encode = |batch: &&Batch| converter.convert_columns(batch.project(&self.key)?.columns());
        batches.iter().map(encode).collect::<Result<_, _>>().map_err(from_arrow)
    }

    /// The columns that `omission` of `rows` takes from `old`, the row of its key, each with the row in `batches` that has the value.
    fn find_values(
        &self,
        batches: &[&Batch],
        rows: &Batch,
        omission: &Omission,
        old: Option<Place>,
        origin_of: impl Fn(Place, usize) -> Place,
    ) -> Result<Vec<(usize, Place)>> {
        let refuse = |column: usize, reason: &str| {
            let value = |key: &usize| {
                let value = array_value_to_string(rows.column(*key), omission.first).unwrap_or_default();
                format!("{} = {value}", self.schema.field(*key).name())
            };
            Error::data(format!(
                "a change of the row with {} leaves out the large, unchanged value of column \"{}\", {reason}",
                self.key.iter().map(value).collect::<Vec<_>>().join(", "),
                self.read.field(column).name()
            ))
        };
        let Some(old) = old else {
            return Err(refuse(omission.columns[0], "and no earlier row of that key is kept").help(
                "begin with a snapshot, let the database log whole rows (REPLICA IDENTITY FULL), or skip such changes by 'on_error'",
            ));
        };
        let mut columns = Vec::new();
        for (column, inputs) in self.inputs.iter().enumerate() {
            let Some(omitted) = inputs.iter().find(|input| omission.columns.contains(input)) else { continue };
            if self.recomputed.iter().any(|(recomputed, _)| *recomputed == column) {
                continue;
            }
            if !inputs.iter().all(|input| omission.columns.contains(input)) {
                let reason = format!("from which \"{}\" is computed", self.schema.field(column).name());
                return Err(refuse(*omitted, &reason).help(
                    "compute that column in a view, or let the database log whole rows (REPLICA IDENTITY FULL)",
                ));
            }
            let (batch, row) = origin_of(old, column);
            if self.never_null.contains(&column) && batches[batch].column(column).is_null(row) {
                return Err(refuse(
                    *omitted,
                    "which the kept row lacks: a query has begun to read that column, or only keys are kept",
                )
                .help("take a new snapshot by raising 'scan.snapshot.version'; a table with 'scan.keep' = 'keys' needs REPLICA IDENTITY FULL first"));
            }
            columns.push((column, (batch, row)));
        }
        Ok(columns)
    }

    /// The `rows` of batch `batch`, with the values that `origins` has for them.
    fn assemble(
        &self,
        batches: &[&Batch],
        batch: usize,
        rows: &[usize],
        origins: &FastMap<(Place, usize), Place>,
    ) -> Result<Batch> {
        let gather = |column: usize| -> Result<ArrayRef> {
            let origin = |row: &usize| origins.get(&((batch, *row), column)).copied().unwrap_or((batch, *row));
            let arrays: Vec<&dyn Array> = batches.iter().map(|batch| batch.column(column).as_ref()).collect();
            interleave(&arrays, &rows.iter().map(origin).collect::<Vec<_>>()).map_err(from_arrow)
        };
        let mut columns = (0..self.schema.fields().len()).map(gather).collect::<Result<Vec<_>>>()?;
        let copied = batch_of(Arc::clone(&self.schema), columns.clone(), rows.len())?;
        for (column, value) in &self.recomputed {
            columns[*column] = value.evaluate(&copied)?;
        }
        batch_of(Arc::clone(&self.schema), columns, rows.len())
    }
}
