//! No-op updates for the results of a reduction, which restart their time to live in the steps downstream.
//!
//! A reduction emits nothing for input that leaves its results as they are. The index of results is in no checkpoint: it is rebuilt from
//! the reduction's replay.

use crate::results::push_sliced;
use crate::rows::encoded_changes::EncodedChanges;
use crate::rows::multiset::{Footprint, Multiset};
use crate::rows::{Bytes, FastMap};
use arrow::datatypes::{Schema, SchemaRef};
use highwater_core::batch::changes::weights;
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, with_weight};
use highwater_core::error::Result;
use highwater_plan::operator::Output;
use highwater_plan::{ReduceStep, Reduction};

/// The current results of a reduction by their origin: the key of an aggregate, or the input row of a ranking or window function.
pub struct Renewals {
    /// The columns of a result, and the weight.
    schema: SchemaRef,
    rows: Coder,
    origin_of_input: Coder,
    origin_of_result: Coder,
    results: FastMap<Bytes, Multiset>,
    footprint: Footprint,
    /// The origins that the open epoch has touched, and whether their results have changed.
    touched: FastMap<Bytes, bool>,
}

impl Renewals {
    /// An empty index for the reduction `spec`. `input` and `output` have its columns, without weights.
    pub fn new(spec: &ReduceStep, input: &Schema, output: &SchemaRef) -> Result<Self> {
        let origin = match spec.reduction {
            Reduction::Aggregate(_) => spec.keys.clone(),
            Reduction::First { .. } | Reduction::Over { .. } => (0..input.fields().len()).collect(),
        };
        Ok(Renewals {
            schema: with_weight(output),
            rows: Coder::new(output, (0..output.fields().len()).collect())?,
            origin_of_result: Coder::new(output, (0..origin.len()).collect())?,
            origin_of_input: Coder::new(input, origin)?,
            results: FastMap::default(),
            footprint: Footprint::default(),
            touched: FastMap::default(),
        })
    }

    pub(super) fn on_input(&mut self, rows: &Batch) -> Result<()> {
        let origins = self.origin_of_input.encode(rows)?;
        for row in 0..rows.num_rows() {
            self.touched.entry(Bytes::from(origins.row(row))).or_insert(false);
        }
        Ok(())
    }

    pub(super) fn on_results(&mut self, changes: &Batch) -> Result<()> {
        let (origins, rows) = (self.origin_of_result.encode(changes)?, self.rows.encode(changes)?);
        for (row, weight) in weights(changes).iter().enumerate() {
            let origin = Bytes::from(origins.row(row));
            let results = self.results.entry(origin.clone()).or_default();
            self.footprint.add(results, rows.row(row), *weight);
            if results.is_empty() {
                self.results.remove(&origin);
            }
            self.touched.insert(origin, true);
        }
        Ok(())
    }

    /// Inserts all results of the input `rows`, whose keys were forgotten in this epoch. They are new even if they equal the old ones.
    pub(super) fn emit_anew(&mut self, rows: &Batch, out: &mut Output) -> Result<()> {
        let (origins, mut insertions) = (self.origin_of_input.encode(rows)?, EncodedChanges::default());
        for origin in (0..rows.num_rows()).map(|row| Bytes::from(origins.row(row))) {
            if let Some(results) = self.touched.remove(&origin).and(self.results.get(&origin)) {
                results.for_each(|row, weight| insertions.push(&[row], 0, weight));
            }
        }
        self.push(insertions, out)
    }

    /// Ends the epoch: retracts and inserts each result whose origin had input, unless it has changed.
    pub(super) fn emit(&mut self, out: &mut Output) -> Result<()> {
        let mut updates = EncodedChanges::default();
        let unchanged = std::mem::take(&mut self.touched).into_iter().filter(|(_, has_changed)| !has_changed);
        for results in unchanged.filter_map(|(origin, _)| self.results.get(&origin)) {
            results.for_each(|row, weight| {
                updates.push(&[row], 0, -weight);
                updates.push(&[row], 0, weight);
            });
        }
        self.push(updates, out)
    }

    fn push(&self, mut changes: EncodedChanges, out: &mut Output) -> Result<()> {
        let columns = changes.columns(&self.rows, &self.rows.places())?;
        push_sliced(changes.finish(columns, &self.schema)?, out);
        Ok(())
    }

    pub(super) fn bytes(&self) -> usize {
        self.results.capacity() * size_of::<(Bytes, Multiset)>() + self.footprint.bytes()
    }
}
