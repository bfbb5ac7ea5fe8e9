//! Collects the result of a query, and keeps no more rows than its ORDER BY and LIMIT need.

use arrow::array::{Array, ArrayRef, BooleanArray, Scalar};
use arrow::buffer::BooleanBuffer;
use arrow::compute::kernels::cmp::{gt, lt, not_distinct};
use arrow::compute::{SortOptions, concat_batches, filter_record_batch, sort_to_indices};
use arrow::error::ArrowError;
use highwater_connector::{Changes, Context, Shard, Sink};
use highwater_core::batch::wire::compact_views;
use highwater_core::batch::{BATCH_ROWS, Batch, from_arrow, take_rows};
use highwater_core::error::Result;
use highwater_core::error::poison::lock;
use highwater_plan::compared;
use highwater_plan::views::{Interrupt, ViewQuery};
use std::sync::{Arc, Mutex};

/// The bytes that sorting takes for a row, besides a copy of its values.
const SORT_ROW_BYTES: usize = 8;

/// The sink of a query. Its clones share the rows.
#[derive(Clone, Default)]
pub struct ResultSink(Arc<Mutex<Vec<Batch>>>);

impl ResultSink {
    /// Takes the rows that were written since the last call.
    pub fn take(&self) -> Vec<Batch> {
        std::mem::take(&mut lock(&self.0))
    }
}

impl Sink for ResultSink {
    fn single(&self) -> bool {
        false
    }

    fn open(&self, _: usize, _: usize, _: &Context) -> Result<Box<dyn Shard>> {
        Ok(Box::new(self.clone()))
    }

    fn changes(&self) -> Changes {
        Changes::All
    }
}

impl Shard for ResultSink {
    fn write(&mut self, rows: Batch) -> Result<()> {
        lock(&self.0).push(rows);
        Ok(())
    }

    fn flush(&mut self) -> Result<bool> {
        Ok(true)
    }
}

/// The rows that can still be in the result.
pub struct Collector<'a> {
    query: &'a ViewQuery,
    interrupt: Interrupt<'a>,
    /// The columns by which the result is sorted.
    order: Vec<(usize, SortOptions)>,
    /// The rows that OFFSET has yet to skip.
    skip: usize,
    limit: usize,
    /// A LIMIT without ORDER BY chooses among so many rows by their columns. Of more rows, it takes the first that come.
    sorted_rows_max: usize,
    takes_first_rows: bool,
    batches: Vec<Batch>,
    rows: usize,
    bytes: usize,
    /// Of `bytes`, those in columns that are not only sorted by.
    visible_bytes: usize,
    /// For a top-N: a row that the last row of the result cannot come after.
    threshold: Option<Batch>,
}

impl<'a> Collector<'a> {
    /// `is_long_scan` says that waiting for more rows than a LIMIT needs could take long.
    pub fn new(query: &'a ViewQuery, is_long_scan: bool, interrupt: Interrupt<'a>) -> Self {
        Collector {
            query,
            interrupt,
            order: compared(&query.order, query.columns.len(), &[]),
            skip: query.skip,
            limit: query.limit.unwrap_or(usize::MAX),
            sorted_rows_max: if is_long_scan { 0 } else { BATCH_ROWS },
            takes_first_rows: false,
            batches: Vec::new(),
            rows: 0,
            bytes: 0,
            visible_bytes: 0,
            threshold: None,
        }
    }

    /// True if no further row can change the result.
    pub fn is_complete(&self) -> bool {
        self.limit == 0 || (self.takes_first_rows && self.rows == self.limit)
    }

    /// The memory that the rows take.
    pub fn bytes(&self) -> usize {
        self.bytes + self.rows * SORT_ROW_BYTES
    }

    /// The rows of the result so far, and an estimate of their bytes.
    pub fn result_size(&self) -> (usize, usize) {
        let rows = self.rows.saturating_sub(self.skip).min(self.limit);
        (rows, self.visible_bytes / self.rows.max(1) * rows)
    }

    pub fn add(&mut self, rows: Batch) -> Result<()> {
        if self.is_complete() {
            Ok(())
        } else if self.query.limit.is_none() {
            self.keep(&rows)
        } else if !self.query.order.is_empty() {
            self.add_to_top(rows)
        } else if self.takes_first_rows {
            let skipped = self.skip.min(rows.num_rows());
            self.skip -= skipped;
            self.keep(&rows.slice(skipped, (rows.num_rows() - skipped).min(self.limit - self.rows)))
        } else if self.rows + rows.num_rows() > self.sorted_rows_max {
            self.takes_first_rows = true;
            self.take_batches().into_iter().chain([rows]).try_for_each(|rows| self.add(rows))
        } else {
            self.keep(&rows)
        }
    }

    /// Keeps the rows up to the threshold, and lowers that whenever there are twice as many as the result needs.
    fn add_to_top(&mut self, mut rows: Batch) -> Result<()> {
        let needed = self.skip.saturating_add(self.limit);
        if let Some(threshold) = &self.threshold {
            rows = rows_up_to(&rows, threshold, &self.order).map_err(from_arrow)?;
        }
        // rows that come in reverse order all pass the threshold, and it is cheaper to thin them out by one column than by all
        let (first, options) = self.order[0];
        if rows.num_rows() / 16 > needed && is_comparable(rows.column(first)) {
            let best = sort_to_indices(rows.column(first), Some(options), Some(needed)).map_err(from_arrow)?;
            let last = rows.slice(best.value(needed - 1) as usize, 1);
            rows = rows_up_to(&rows, &last, &self.order[..1]).map_err(from_arrow)?;
        }
        self.keep(&rows)?;
        if self.rows / 2 >= needed {
            let all = self.take_all()?;
            let best = take_rows(&all, self.query.first_rows(&all, needed, self.interrupt)?)?;
            self.keep(&best)?;
            self.threshold = Some(self.batches[0].slice(needed - 1, 1));
        }
        Ok(())
    }

    fn keep(&mut self, rows: &Batch) -> Result<()> {
        if rows.num_rows() > 0 {
            // a slice would keep all of its buffers alive
            let copy = compact_views(&take_rows(rows, (0..rows.num_rows() as u32).collect())?)?;
            let visible = &copy.columns()[..self.query.columns.len()];
            self.rows += copy.num_rows();
            self.bytes += copy.get_array_memory_size();
            self.visible_bytes += visible.iter().map(|column| column.get_buffer_memory_size()).sum::<usize>();
            self.batches.push(copy);
        }
        Ok(())
    }

    fn take_batches(&mut self) -> Vec<Batch> {
        (self.rows, self.bytes, self.visible_bytes) = (0, 0, 0);
        std::mem::take(&mut self.batches)
    }

    fn take_all(&mut self) -> Result<Batch> {
        concat_batches(self.query.sink_schema()?, &self.take_batches()).map_err(from_arrow)
    }

    /// The sorted result.
    pub fn finish(mut self) -> Result<Batch> {
        let all = self.take_all()?;
        let mut first = self.query.first_rows(&all, self.skip.saturating_add(self.limit), self.interrupt)?;
        first.drain(..self.skip.min(first.len()));
        self.query.result_of(&all, first)
    }
}

/// True if Arrow's comparison kernels take `column`.
fn is_comparable(column: &ArrayRef) -> bool {
    !column.data_type().is_nested() && !column.data_type().is_null()
}

/// `rows` without those that are known to come after the row `last` in `order`.
fn rows_up_to(rows: &Batch, last: &Batch, order: &[(usize, SortOptions)]) -> Result<Batch, ArrowError> {
    let mut before = BooleanBuffer::new_unset(rows.num_rows());
    let mut tied = BooleanBuffer::new_set(rows.num_rows());
    for (column, options) in order {
        let values = rows.column(*column);
        if !is_comparable(values) || tied.count_set_bits() == 0 {
            break;
        }
        let bound = last.column(*column);
        before = &before | &(&tied & &comes_before(values, bound, *options)?);
        tied = &tied & not_distinct(values, &Scalar::new(bound))?.values();
    }
    filter_record_batch(rows, &BooleanArray::new(&before | &tied, None))
}

/// For each of `values`, whether it is sorted before the only value of `bound`.
fn comes_before(values: &ArrayRef, bound: &ArrayRef, options: SortOptions) -> Result<BooleanBuffer, ArrowError> {
    let valid = values.logical_nulls().map_or_else(|| BooleanBuffer::new_set(values.len()), |nulls| nulls.into_inner());
    if bound.logical_null_count() > 0 {
        return Ok(if options.nulls_first { BooleanBuffer::new_unset(values.len()) } else { valid });
    }
    let compare = if options.descending { gt } else { lt };
    let compared = compare(values, &Scalar::new(bound))?;
    Ok(if options.nulls_first { compared.values() | &!&valid } else { compared.values() & &valid })
}
