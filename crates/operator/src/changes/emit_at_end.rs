//! Emits the rows that remain when the input has ended.
//!
//! State: the sum of all changes so far. A delta has the changes since the last delta.

use super::changelog::{ChangeBuffer, ChangelogState};
use crate::results::push_sliced;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::changes::{added, consolidated, present_rows};
use highwater_core::batch::{Batch, with_weight};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::operator::{Operator, Output};

/// The operator that emits the remaining rows at the end of the input.
pub struct EmitAtEnd {
    changelog: ChangelogState,
    sum: ChangeBuffer,
}

impl EmitAtEnd {
    /// Makes the operator for changes of rows with the columns of `schema`. `keys` are the columns by which rows are routed.
    pub fn new(schema: &SchemaRef, keys: Vec<usize>) -> Self {
        EmitAtEnd { changelog: ChangelogState::new(with_weight(schema), keys), sum: ChangeBuffer::default() }
    }
}

impl Operator for EmitAtEnd {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        let schema = self.changelog.schema();
        // append-only rows have no weights
        let batch = if batch.num_columns() < schema.fields().len() { added(&batch, schema)? } else { batch };
        self.changelog.note(&batch);
        self.sum.add(batch, self.changelog.schema())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        if mark == Watermark::END {
            let changes = std::mem::take(&mut self.sum).into_changes();
            push_sliced(present_rows(&consolidated(&changes, self.changelog.schema())?)?, out);
        }
        Ok(())
    }

    fn track(&mut self) {
        self.changelog.track();
    }

    fn delta(&mut self) -> Result<Delta> {
        self.changelog.delta()
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        let changes = self.changelog.changes_of(saved)?;
        changes.into_iter().try_for_each(|changes| self.sum.add(changes, self.changelog.schema()))
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        // the rows were emitted before the checkpoint, and the pipeline continued with other tables
        if mark == Watermark::END {
            self.sum = ChangeBuffer::default();
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        self.changelog.table(&std::mem::take(&mut self.sum).into_changes())
    }

    fn state_bytes(&self) -> usize {
        self.sum.bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{ArrayRef, Int64Array};
    use std::sync::Arc;

    #[test]
    fn restore_does_not_emit_rows_again() {
        let rows = Batch::try_from_iter([("n", Arc::new(Int64Array::from(vec![7])) as ArrayRef)]).unwrap();
        for (mark, batches) in [(Watermark::NONE, 1), (Watermark::END, 0)] {
            let [mut first, mut second] = [(); 2].map(|()| EmitAtEnd::new(&rows.schema(), vec![0]));
            let mut out = Output::default();
            first.track();
            first.on_batch(rows.clone(), &mut out).unwrap();
            first.on_epoch(0, mark, &mut Output::default()).unwrap();
            second.restore(first.delta().unwrap()).unwrap();
            second.restored(mark).unwrap();
            second.on_epoch(1, Watermark::END, &mut out).unwrap();
            assert_eq!(out.drain().count(), batches);
        }
    }
}
