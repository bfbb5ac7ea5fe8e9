//! Joins a stream with a bounded table: each row is emitted with its matches in the table.
//!
//! The table is complete in the first epoch whose watermark, which is that of the table's sources alone, is the end. Rows of the stream
//! wait until then; rows of later epochs probe the table as they come. So each row is compared with the complete table, whichever input was
//! read faster. State: the rows of the table, and those that wait for it.
//!
//! The end of an input saves work. After that of the table, rows need not wait for the end of the epoch. If the stream ends first and is
//! the smaller input, only the table's rows with its keys are kept.

use super::hash_join::HashJoin;
use super::key_index::KeyIndex;
use super::window_join::SLICES;
use crate::rows::batch_buffer::BatchBuffer;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{Batch, select_rows};
use highwater_core::error::{Error, Result};
use highwater_core::state::{self, Delta};
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::JoinStep;
use highwater_plan::operator::{MultiInputOperator, Output};
use std::sync::Arc;

/// The operator that joins a stream with a bounded table.
pub struct BoundedJoin {
    spec: Arc<JoinStep>,
    /// The input that is the table: 0 or 1.
    table: usize,
    inputs: [SchemaRef; 2],
    schema: SchemaRef,
    phase: Phase,
    /// For each input: true if it is known to have no more rows.
    has_ended: [bool; 2],
    /// The keys of the whole stream, while they filter the table.
    stream_keys: Option<KeyIndex>,
    /// Rows since the last delta, by input; None if the pipeline takes no deltas.
    unsaved: Option<[Vec<Batch>; 2]>,
}

/// Names of the tables in a delta: rows of the table, and rows that wait for it.
const TABLE: &str = "table";
#[doc(hidden)]
pub const WAITING: &str = highwater_plan::state::tables::WAITING;

/// A table with more than so many rows for each waiting row is worth filtering before it is indexed.
const LARGE_TABLE_RATIO: usize = 3;

enum Phase {
    /// The table is still being read. Has its rows so far, and the rows that wait for it.
    Reading { table: BatchBuffer, waiting: BatchBuffer },
    /// The table is complete, and rows probe it.
    Whole(Box<HashJoin>),
}

impl BoundedJoin {
    /// Makes the operator of `spec` over rows of `inputs`. Input number `table` is the bounded one. The output has the columns of `schema`.
    pub fn new(spec: Arc<JoinStep>, table: usize, inputs: [SchemaRef; 2], schema: SchemaRef) -> Self {
        let phase = Phase::Reading { table: BatchBuffer::default(), waiting: BatchBuffer::default() };
        BoundedJoin { spec, table, inputs, schema, phase, has_ended: [false; 2], stream_keys: None, unsaved: None }
    }
}

impl BoundedJoin {
    /// Makes a delta of rows of the table, and of rows that wait for it.
    fn delta_of(&self, table: &[Batch], waiting: &[Batch]) -> Result<Delta> {
        let rows = |name: &str, port: usize, batches: &[Batch]| {
            let keys = self.spec.sides[port].keys.clone();
            state::Table::of_batches(name, &self.inputs[port], batches, keys)
        };
        Ok(rows(TABLE, self.table, table)?.into_iter().chain(rows(WAITING, 1 - self.table, waiting)?).collect())
    }

    /// Keeps `batch`, of input `port`, until the table is complete.
    fn hold(&mut self, port: usize, batch: Batch) -> Result<()> {
        let Phase::Reading { table, waiting } = &mut self.phase else { return Ok(()) };
        if port != self.table {
            return waiting.push(batch);
        }
        let Some(keys) = &mut self.stream_keys else { return table.push(batch) };
        let rows = keys.find(&batch, &self.spec.sides[port].keys)?.rows;
        if rows.is_empty() { Ok(()) } else { table.push(select_rows(&batch, rows)?) }
    }

    /// Indexes or filters the table, if the inputs that have ended allow it. A large table is not indexed early, since the stream may
    /// still end within the epoch.
    fn use_ended_inputs(&mut self) -> Result<()> {
        let Phase::Reading { table, waiting } = &mut self.phase else { return Ok(()) };
        let stream = 1 - self.table;
        let is_large = table.rows() > LARGE_TABLE_RATIO * waiting.rows();
        if is_large && self.has_ended[stream] && self.stream_keys.is_none() {
            let keys = &self.spec.sides[stream].keys;
            self.stream_keys = Some(KeyIndex::new(waiting.batches()?, &self.inputs[stream], keys, None)?);
            for batch in std::mem::take(table).into_batches()? {
                self.hold(self.table, batch)?;
            }
        } else if !is_large && self.has_ended[self.table] {
            self.close()?;
        }
        Ok(())
    }

    /// Completes the table, and lets the waiting rows probe it.
    fn close(&mut self) -> Result<()> {
        let Phase::Reading { table, waiting } = &mut self.phase else { return Ok(()) };
        let (table, waiting) = (std::mem::take(table), std::mem::take(waiting));
        self.stream_keys = None;
        let mut matching = HashJoin::with(&self.spec, &self.inputs, &self.schema, self.table, table)?;
        matching.add(waiting.into_batches()?);
        self.phase = Phase::Whole(Box::new(matching));
        if let Some(unsaved) = &mut self.unsaved {
            unsaved[1 - self.table].clear();
        }
        Ok(())
    }
}

impl MultiInputOperator for BoundedJoin {
    fn on_batch(&mut self, port: usize, batch: Batch, out: &mut Output) -> Result<()> {
        if let (Some(unsaved), Phase::Reading { .. }) = (&mut self.unsaved, &self.phase) {
            unsaved[port].push(batch.clone());
        }
        match &mut self.phase {
            Phase::Reading { .. } => {
                self.hold(port, batch)?;
                self.use_ended_inputs()
            }
            Phase::Whole(_) if port == self.table => Err(Error::internal("a table has rows after its end")),
            Phase::Whole(matching) => {
                matching.add([batch]);
                // what is left after a few slices is emitted at the end of the epoch
                work(matching, out).map(drop)
            }
        }
    }

    fn on_input_end(&mut self, port: usize) -> Result<()> {
        self.has_ended[port] = true;
        self.use_ended_inputs()
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, _: &mut Output) -> Result<()> {
        if mark == Watermark::END { self.close() } else { Ok(()) }
    }

    fn emit_next(&mut self, out: &mut Output) -> Result<bool> {
        match &mut self.phase {
            Phase::Reading { .. } => Ok(false),
            Phase::Whole(matching) => work(matching, out),
        }
    }

    fn track(&mut self) {
        self.unsaved.get_or_insert_default();
    }

    fn delta(&mut self) -> Result<Delta> {
        let mut fresh = self.unsaved.as_mut().map(std::mem::take).unwrap_or_default();
        let (table, waiting) = (std::mem::take(&mut fresh[self.table]), std::mem::take(&mut fresh[1 - self.table]));
        self.delta_of(&table, &waiting)
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        let Phase::Reading { table, waiting } = &mut self.phase else { return Ok(()) };
        for saved in saved {
            match saved.name.as_str() {
                TABLE => table.push(saved.into_rows(TABLE, &self.inputs[self.table])?)?,
                _ => waiting.push(saved.into_rows(WAITING, &self.inputs[1 - self.table])?)?,
            }
        }
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        if mark != Watermark::END {
            return Ok(());
        }
        // the waiting rows were joined with the table before the checkpoint
        if let Phase::Reading { waiting, .. } = &mut self.phase {
            *waiting = BatchBuffer::default();
        }
        self.close()
    }

    fn snapshot(&mut self) -> Result<Delta> {
        match &mut self.phase {
            Phase::Reading { table, waiting } => {
                let (table, waiting) = (std::mem::take(table), std::mem::take(waiting));
                self.delta_of(&table.into_batches()?, &waiting.into_batches()?)
            }
            Phase::Whole(matching) => {
                let table = matching.take_table();
                self.delta_of(&table, &[])
            }
        }
    }

    fn state_bytes(&self) -> usize {
        match &self.phase {
            Phase::Reading { table, waiting } => {
                table.bytes() + waiting.bytes() + self.stream_keys.as_ref().map_or(0, KeyIndex::bytes)
            }
            Phase::Whole(join) => join.bytes(),
        }
    }
}

/// Emits up to [`SLICES`] slices; true if there are more.
fn work(matching: &mut HashJoin, out: &mut Output) -> Result<bool> {
    for _ in 0..SLICES {
        if !matching.work(out)? {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{Array, AsArray, Int64Array};
    use arrow::datatypes::{DataType, Field, Int64Type, Schema};
    use highwater_plan::{JoinKind, JoinScope, JoinSide};
    use std::fmt::Write;

    fn schema() -> SchemaRef {
        Arc::new(Schema::new(vec![Field::new("n", DataType::Int64, true)]))
    }

    fn rows(values: impl IntoIterator<Item = i64>) -> Batch {
        Batch::try_new(schema(), vec![Arc::new(Int64Array::from_iter_values(values))]).unwrap()
    }

    fn lookup(kind: JoinKind, table: usize) -> BoundedJoin {
        let side = |output| JoinSide { keys: vec![0], output };
        let pairs = kind.gives_pairs();
        let sides = [side(vec![0]), side(if pairs { vec![0] } else { Vec::new() })];
        let fields = ["a", "b"].map(|name| Field::new(name, DataType::Int64, true));
        let output = Arc::new(Schema::new(fields.into_iter().take(if pairs { 2 } else { 1 }).collect::<Vec<_>>()));
        let spec = JoinStep { kind, scope: JoinScope::WithTable { table }, sides, condition: None, nulls_equal: false };
        BoundedJoin::new(Arc::new(spec), table, [schema(), schema()], output)
    }

    /// The operator's output, sorted, as rows of the form `a b`.
    fn emitted(lookup: &mut BoundedJoin, out: &mut Output) -> String {
        while lookup.emit_next(out).unwrap() {}
        let mut lines = Vec::new();
        for batch in out.drain() {
            for row in 0..batch.num_rows() {
                let mut line = String::new();
                for column in batch.columns() {
                    let column = column.as_primitive::<Int64Type>();
                    let value = if column.is_null(row) { "-".into() } else { column.value(row).to_string() };
                    write!(line, " {value}").unwrap();
                }
                lines.push(line.trim().to_owned());
            }
        }
        lines.sort();
        lines.join(", ")
    }

    #[test]
    fn rows_wait_only_until_the_table_ends() {
        for (kind, table, before, after) in [
            (JoinKind::Inner, 1, "1 1, 1 1, 2 2", "1 1, 1 1"),
            (JoinKind::Left, 1, "1 1, 1 1, 2 2, 9 -", "1 1, 1 1, 8 -"),
            (JoinKind::Semi, 1, "1, 2", "1"),
            (JoinKind::Anti, 1, "9", "8"),
            (JoinKind::Right, 0, "- 9, 1 1, 1 1, 2 2", "- 8, 1 1, 1 1"),
        ] {
            let (mut lookup, mut out) = (lookup(kind, table), Output::default());
            lookup.on_batch(1 - table, rows([1, 9]), &mut out).unwrap();
            lookup.on_batch(table, rows([1, 2, 3]), &mut out).unwrap();
            lookup.on_epoch(0, Watermark::NONE, &mut out).unwrap();
            assert_eq!(emitted(&mut lookup, &mut out), "", "{kind:?}: the table may have more rows");
            lookup.on_batch(1 - table, rows([2]), &mut out).unwrap();
            lookup.on_batch(table, rows([1]), &mut out).unwrap();
            lookup.on_epoch(1, Watermark::END, &mut out).unwrap();
            assert_eq!(emitted(&mut lookup, &mut out), before, "{kind:?}");
            lookup.on_batch(1 - table, rows([8, 1]), &mut out).unwrap();
            let mut now = Output::default();
            std::mem::swap(&mut now, &mut out);
            assert_eq!(emitted(&mut lookup, &mut now), after, "{kind:?}: before the epoch has ended");
        }
    }

    #[test]
    fn many_matches_are_emitted_in_slices() {
        let (mut lookup, mut out) = (lookup(JoinKind::Inner, 1), Output::default());
        lookup.on_batch(1, rows((0..1000).map(|_| 7)), &mut out).unwrap();
        lookup.on_epoch(0, Watermark::END, &mut out).unwrap();
        lookup.on_batch(0, rows((0..1000).map(|_| 7)), &mut out).unwrap();
        let mut pairs = 0;
        loop {
            let slice: usize = out.drain().map(|batch| batch.num_rows()).sum();
            assert!(slice <= SLICES * highwater_core::batch::BATCH_ROWS, "{slice} rows at once");
            pairs += slice;
            if !lookup.emit_next(&mut out).unwrap() {
                pairs += out.drain().map(|batch| batch.num_rows()).sum::<usize>();
                break;
            }
        }
        assert_eq!(pairs, 1_000_000);
    }
}
