//! The net changes of each key in an epoch.
//!
//! Changes that cancel each other out are dropped, except behind a join that infers retractions. The other changes of a key leave
//! together, in one batch: first retractions, then additions, each sorted by all columns. So the output does not depend on the order of the
//! epoch's rows. State: none from one epoch to the next.

use crate::rows::equality::RowEquality;
use crate::rows::key_table::columns_of;
use arrow::array::{Int64Array, UInt32Array};
use arrow::compute::{concat_batches, take};
use arrow::datatypes::{Schema, SchemaRef};
use highwater_core::batch::changes::weights;
use highwater_core::batch::equal_rows::sums_of_equal_rows;
use highwater_core::batch::with_weight;
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, from_arrow};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{ChangeMode, NetChangesStep};
use std::sync::Arc;

/// The operator that computes the net changes of each key.
pub struct NetChanges {
    mode: ChangeMode,
    deletes_first: bool,
    keeps_additions: bool,
    /// The columns of a row, and the weight.
    schema: SchemaRef,
    /// The columns of a row, those of the key first.
    order: Vec<usize>,
    keys: usize,
    rows: Vec<Batch>,
}

/// The net changes of an epoch.
#[derive(Default)]
struct EpochChanges {
    /// Row and weight of each change. Changes of a key are adjacent.
    rows: Vec<(u32, i64)>,
    /// By key: the index in `rows` of its first change.
    starts: Vec<usize>,
}

impl NetChanges {
    /// Makes the operator of `spec`, over rows with the columns of `schema`, followed by the weight.
    pub fn new(spec: &NetChangesStep, schema: &Schema) -> Result<Self> {
        let others = (0..schema.fields().len()).filter(|column| !spec.key.contains(column));
        let order: Vec<usize> = spec.key.iter().copied().chain(others).collect();
        Ok(NetChanges {
            mode: spec.mode,
            deletes_first: false,
            keeps_additions: false,
            schema: with_weight(schema),
            keys: spec.key.len(),
            order,
            rows: Vec::new(),
        })
    }

    /// Sets whether an epoch's deletions are emitted before its upserts. Applies only to [`ChangeMode::Newest`].
    pub fn with_deletions_first(self, deletes_first: bool) -> Self {
        NetChanges { deletes_first: deletes_first && self.mode == ChangeMode::Newest, ..self }
    }

    /// Sets whether a row that is retracted and added is emitted as an update. All retractions must then be of earlier epochs' rows.
    pub fn with_kept_additions(self, keeps_additions: bool) -> Self {
        NetChanges { keeps_additions, ..self }
    }

    /// Computes the net changes of `rows`.
    fn net(&self, rows: &Batch) -> Result<EpochChanges> {
        let mut columns = columns_of(rows, &self.order);
        if self.keeps_additions {
            // with its sign as a further column, an addition equals no retraction
            columns.push(Arc::new(Int64Array::from_iter_values(weights(rows).iter().map(|weight| weight.signum()))));
        }
        let mut sums = sums_of_equal_rows(&columns, weights(rows))?;
        sums.retain(|(_, sum)| *sum != 0);
        let keys = RowEquality::new(&columns[..self.keys], &columns)?;
        let EpochChanges { rows: mut net, mut starts } = EpochChanges::default();
        for of_key in sums.chunk_by(|a, b| keys.are_equal(a.0, b.0)) {
            let start = net.len();
            net.extend_from_slice(of_key);
            net[start..].sort_by_key(|(_, weight)| *weight > 0);
            if self.mode == ChangeMode::Newest {
                // additions come last, so this is one if there is any
                let last = net.pop().map(|(row, weight)| (row, weight.signum()));
                net.truncate(start);
                net.extend(last);
            }
            starts.push(start);
        }
        if self.deletes_first {
            net.sort_by_key(|(_, weight)| *weight > 0);
        }
        Ok(EpochChanges { rows: net, starts })
    }
}

impl Operator for NetChanges {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        self.rows.push(batch);
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, _: Watermark, out: &mut Output) -> Result<()> {
        if self.rows.is_empty() {
            return Ok(());
        }
        let rows = concat_batches(&self.schema, &std::mem::take(&mut self.rows)).map_err(from_arrow)?;
        let EpochChanges { rows: net, starts } = self.net(&rows)?;
        let mut from = 0;
        while from < net.len() {
            // all changes of a key leave in one batch
            let end =
                starts.get(starts.partition_point(|start| *start < from + BATCH_ROWS)).copied().unwrap_or(net.len());
            let picks: UInt32Array = net[from..end].iter().map(|(row, _)| *row).collect();
            let weights: Int64Array = net[from..end].iter().map(|(_, weight)| *weight).collect();
            let columns = rows.columns()[..rows.num_columns() - 1].iter();
            let mut columns =
                columns.map(|column| take(column, &picks, None).map_err(from_arrow)).collect::<Result<Vec<_>>>()?;
            columns.push(Arc::new(weights));
            out.push(batch_of(Arc::clone(&self.schema), columns, end - from)?);
            from = end;
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        Ok(Delta::default())
    }
}
