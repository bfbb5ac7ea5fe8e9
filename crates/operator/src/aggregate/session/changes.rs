//! The changelog of open sessions, for `EMIT CHANGES`.
//!
//! A session's old result is read just before its first change in an epoch, so only its bounds are kept from one epoch to the next.

use super::open::OpenSessions;
use crate::aggregate::grouped_accumulators::Drained;
use crate::aggregate::panes::Span;
use crate::aggregate::windowed::{Bounds, output_columns};
use crate::results::{RESULT_ROWS, push_sliced};
use arrow::array::{Int64Array, make_comparator};
use arrow::compute::{SortOptions, concat_batches, interleave_record_batch};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{Batch, batch_of, bytes_of, from_arrow, with_weight};
use highwater_core::error::Result;
use highwater_core::state::dirty::DirtySet;
use highwater_plan::Aggregation;
use highwater_plan::expr::Accumulators;
use highwater_plan::operator::Output;
use std::sync::Arc;

/// The sessions that have changed in the open epoch, and their old results.
pub struct SessionChanges {
    spec: Arc<Aggregation>,
    /// The output's columns and the weight.
    schema: SchemaRef,
    /// By session number: the bounds of its emitted result, if it has one.
    emitted: Vec<Option<Span>>,
    touched: DirtySet,
    /// The retractions of the touched sessions that have a result, in the same order.
    retractions: Vec<Batch>,
}

impl SessionChanges {
    /// Starts without sessions. Results have the columns of `schema`, followed by the weight.
    pub fn new(spec: Arc<Aggregation>, schema: &SchemaRef) -> Self {
        SessionChanges {
            spec,
            schema: with_weight(schema),
            emitted: Vec::new(),
            touched: DirtySet::default(),
            retractions: Vec::new(),
        }
    }

    /// Records that the accumulators of the sessions `numbers` are about to change. `survivors` has the open session that each is part of.
    pub fn touch(
        &mut self,
        numbers: &[usize],
        survivors: &[usize],
        open: &OpenSessions,
        accumulators: &mut Accumulators,
    ) -> Result<()> {
        self.emitted.resize(open.numbers(), None);
        let mut retracted = Vec::new();
        let mut with_keys = Vec::new();
        for (&number, &survivor) in numbers.iter().zip(survivors) {
            if !self.touched.contains(number) && self.emitted[number].is_some() {
                retracted.push(number);
                with_keys.push(survivor);
            }
            self.touched.insert(number);
        }
        if !retracted.is_empty() {
            self.retractions.push(self.changes_of(&retracted, &with_keys, -1, open, accumulators)?);
        }
        Ok(())
    }

    /// Emits the changes of the epoch. Absorbed sessions are retracted first, because the merged one may have one of their bounds.
    pub fn emit(&mut self, open: &OpenSessions, accumulators: &mut Accumulators, out: &mut Output) -> Result<()> {
        let old = concat_batches(&self.schema, &std::mem::take(&mut self.retractions)).map_err(from_arrow)?;
        let mut old_rows = 0..old.num_rows();
        // each pick is a row of the old results (0) or of the new ones (1)
        let mut picks = Vec::new();
        let mut present = Vec::new();
        let mut replaced = Vec::new();
        for number in self.touched.take() {
            let span = open.span_of(number as u32);
            let old_row = std::mem::replace(&mut self.emitted[number], span).and_then(|_| old_rows.next());
            if span.is_some() {
                present.push(number);
                replaced.push(old_row);
            } else {
                picks.extend(old_row.map(|row| (0, row)));
            }
        }
        if present.is_empty() {
            return Ok(());
        }
        let new = self.changes_of(&present, &present, 1, open, accumulators)?;
        let comparator = |column| {
            make_comparator(old.column(column), new.column(column), SortOptions::default()).map_err(from_arrow)
        };
        let comparators = (0..self.spec.output.len()).map(comparator).collect::<Result<Vec<_>>>()?;
        for (row, old_row) in replaced.into_iter().enumerate() {
            match old_row {
                Some(old_row) if comparators.iter().all(|compare| compare(old_row, row).is_eq()) => {}
                Some(old_row) => picks.extend([(0, old_row), (1, row)]),
                None => picks.push((1, row)),
            }
        }
        push_sliced(interleave_record_batch(&[&old, &new], &picks).map_err(from_arrow)?, out);
        Ok(())
    }

    /// Forgets the `closed` sessions, whose results stay.
    pub fn close(&mut self, closed: &[usize]) {
        closed.iter().for_each(|number| self.emitted[*number] = None);
    }

    /// Takes the results of all open sessions as emitted, by an earlier run.
    pub fn restored(&mut self, open: &OpenSessions) {
        self.emitted = (0..open.numbers()).map(|number| open.span_of(number as u32)).collect();
    }

    /// Emits the results of all open sessions once more.
    pub fn emit_results(&self, open: &OpenSessions, accumulators: &mut Accumulators, out: &mut Output) -> Result<()> {
        for numbers in open.all().chunks(RESULT_ROWS) {
            out.push(self.changes_of(numbers, numbers, 1, open, accumulators)?);
        }
        Ok(())
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        size_of_val(self.emitted.as_slice()) + self.touched.bytes() + bytes_of(&self.retractions)
    }

    /// The results of the sessions `numbers` with their emitted bounds, the keys of `survivors`, and `weight`.
    fn changes_of(
        &self,
        numbers: &[usize],
        survivors: &[usize],
        weight: i64,
        open: &OpenSessions,
        accumulators: &mut Accumulators,
    ) -> Result<Batch> {
        let rows = numbers.len();
        let spans = Vec::from_iter(numbers.iter().filter_map(|number| self.emitted[*number]));
        let results = Drained { rows, keys: open.keys_of(survivors)?, values: accumulators.results_of(numbers)? };
        let mut columns = output_columns(&self.spec, Bounds::Each(&spans), results);
        columns.push(Arc::new(Int64Array::from_value(weight, rows)));
        batch_of(Arc::clone(&self.schema), columns, rows)
    }
}
