//! The size of the batches that operators emit.

use highwater_core::batch::{BATCH_ROWS, Batch};
use highwater_plan::operator::Output;

/// Maximum number of rows in a batch of results.
pub const RESULT_ROWS: usize = 4 * BATCH_ROWS;

/// Emits `batch` in slices of at most [`RESULT_ROWS`].
pub(crate) fn push_sliced(batch: Batch, out: &mut Output) {
    for from in (0..batch.num_rows()).step_by(RESULT_ROWS) {
        out.push(batch.slice(from, RESULT_ROWS.min(batch.num_rows() - from)));
    }
}
