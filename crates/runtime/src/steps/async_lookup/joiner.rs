//! Joins the rows of a batch with the results of their lookups.

use super::Waiting;
use arrow::array::{ArrayRef, ListArray, StructArray, UInt32Array, new_null_array};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{concat_batches, take};
use arrow::datatypes::{DataType, SchemaRef};
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, from_arrow, with_weight};
use highwater_core::error::{Error, Result};
use highwater_plan::{JoinCondition, JoinKind, LookupStep};
use std::ops::Range;
use std::sync::Arc;

pub(super) struct Joiner {
    kind: JoinKind,
    output: [Vec<usize>; 2],
    condition: Option<JoinCondition>,
    schema: SchemaRef,
    /// The columns of results: those of the external table.
    given: SchemaRef,
    /// True if the input is a changelog.
    pub is_updating: bool,
}

impl Joiner {
    pub fn new(step: &LookupStep, schema: SchemaRef, is_updating: bool) -> Self {
        Joiner {
            kind: step.kind,
            output: step.output.clone(),
            condition: step.condition.clone(),
            schema,
            given: step.lookup.schema(),
            is_updating,
        }
    }

    /// Joins the rows of a batch with the lookup results for its keys.
    pub fn join(&self, batch: &Waiting) -> Result<Vec<Batch>> {
        let results: Vec<&Batch> =
            batch.results.iter().map(|result| result.as_deref().expect("all are there")).collect();
        let mut starts = Vec::with_capacity(results.len() + 1);
        let mut count = 0;
        for result in &results {
            starts.push(count);
            count += result.num_rows();
        }
        starts.push(count);
        let given = concat_batches(&self.given, results.iter().copied()).map_err(from_arrow)?;
        let mut out = Vec::new();
        let (mut left, mut right, mut from): (Vec<u32>, Vec<u32>, usize) = (Vec::new(), Vec::new(), 0);
        let rows = batch.keys.len();
        for row in 0..rows {
            let range = batch.keys[row].map_or(0..0, |key| starts[key as usize]..starts[key as usize + 1]);
            left.resize(left.len() + range.len(), row as u32);
            right.extend(range.map(|place| place as u32));
            if left.len() >= BATCH_ROWS || row + 1 == rows {
                let pairs = (std::mem::take(&mut left), std::mem::take(&mut right));
                out.push(self.leave(&batch.rows, &given, from..row + 1, pairs)?);
                from = row + 1;
            }
        }
        out.retain(|batch| batch.num_rows() > 0);
        Ok(out)
    }

    /// The joined rows of those `pairs` that meet the condition. A left join adds the rows in `range` that are in no such pair.
    fn leave(
        &self,
        rows: &Batch,
        given: &Batch,
        range: Range<usize>,
        (mut left, mut right): (Vec<u32>, Vec<u32>),
    ) -> Result<Batch> {
        if let Some(condition) = &self.condition {
            let picks = [UInt32Array::from(left.clone()), UInt32Array::from(right.clone())];
            let read = |&(side, column): &(usize, usize)| {
                let rows = if side == 0 { rows } else { given };
                take(rows.column(column), &picks[side], None).map_err(from_arrow)
            };
            let columns = condition.reads.iter().map(read).collect::<Result<Vec<_>>>()?;
            let holds = condition.expr.holds(&batch_of(Arc::clone(&condition.schema), columns, left.len())?)?;
            let kept = (0..left.len()).filter(|&pair| holds[pair]);
            (left, right) = kept.map(|pair| (left[pair], right[pair])).unzip();
        }
        let mut right: Vec<Option<u32>> = right.into_iter().map(Some).collect();
        if self.kind == JoinKind::Left {
            let mut unmatched = vec![true; range.len()];
            left.iter().for_each(|row| unmatched[*row as usize - range.start] = false);
            left.extend(range.clone().filter(|row| unmatched[row - range.start]).map(|row| row as u32));
            right.resize(left.len(), None);
        }
        if self.is_updating {
            return self.with_lists(rows, given, range, left.into_iter().zip(right).collect());
        }
        let left = UInt32Array::from(left);
        let own = self.output[0].iter().map(|column| take(rows.column(*column), &left, None).map_err(from_arrow));
        let columns = [own.collect::<Result<_>>()?, self.found(given, &right.into())?].concat();
        batch_of(Arc::clone(&self.schema), columns, left.len())
    }

    /// The output columns of the rows `picks` of the table.
    fn found(&self, given: &Batch, picks: &UInt32Array) -> Result<Vec<ArrayRef>> {
        let column = |column: &usize| match given.num_rows() {
            0 => Ok(new_null_array(self.given.field(*column).data_type(), picks.len())),
            _ => take(given.column(*column), picks, None).map_err(from_arrow),
        };
        self.output[1].iter().map(column).collect()
    }

    /// The `changes` in `range`, each with the list of its `pairs`.
    fn with_lists(
        &self,
        changes: &Batch,
        given: &Batch,
        range: Range<usize>,
        mut pairs: Vec<(u32, Option<u32>)>,
    ) -> Result<Batch> {
        let no_list = || Error::internal("a lookup of changes has no list of rows");
        let DataType::List(element) = self.schema.field(self.output[0].len()).data_type() else {
            return Err(no_list());
        };
        let DataType::Struct(fields) = element.data_type() else { return Err(no_list()) };
        pairs.sort_unstable();
        let mut lengths = vec![0; range.len()];
        pairs.iter().for_each(|(row, _)| lengths[*row as usize - range.start] += 1);
        let found = self.found(given, &pairs.iter().map(|(_, found)| *found).collect())?;
        let found = Arc::new(StructArray::try_new(fields.clone(), found, None).map_err(from_arrow)?);
        let lists = ListArray::try_new(Arc::clone(element), OffsetBuffer::from_lengths(lengths), found, None);
        let changes = changes.slice(range.start, range.len());
        let mut columns: Vec<ArrayRef> =
            self.output[0].iter().map(|column| Arc::clone(changes.column(*column))).collect();
        columns.push(Arc::new(lists.map_err(from_arrow)?));
        columns.extend(changes.columns().last().cloned());
        batch_of(with_weight(&self.schema), columns, range.len())
    }
}
