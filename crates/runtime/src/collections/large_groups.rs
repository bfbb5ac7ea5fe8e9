//! The summaries of an aggregate's large groups, with which a change need not read the other rows of its key.
//!
//! They are a cache of the arrangement. A group gets one when it changes and has more than [`SMALL_ROWS_MAX`] rows, and loses it when it has
//! shrunk, or when memory is short. Whether a result comes from a summary depends only on the present size of its group.

use super::slab::Slice;
use super::{Row, Split};
use crate::metrics::StateGauge;
use crate::process::budget::Reservation;
use crate::steps::Site;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{BATCH_ROWS, batch_of};
use highwater_core::error::Result;
use highwater_operator::aggregate::summaries::{Summarizer, Summary};
use highwater_plan::expr::IncrementalCall;
use std::collections::HashMap;
use std::sync::Arc;

/// Up to this size, reading a group again is cheap, and a summary would take a large share of its memory.
pub const SMALL_ROWS_MAX: usize = 32;

/// A larger group keeps its summary even if memory is short, as a large key keeps its rows.
const EVICTED_ROWS_MAX: i64 = 4096;

/// The summaries of one step on one worker.
pub struct LargeGroups {
    summarizer: Summarizer,
    closed: HashMap<Row, (Size, Summary)>,
    closed_bytes: usize,
    split: Split,
    input: SchemaRef,
    /// The keys, followed by the results of the calls.
    output: SchemaRef,
    coder: Coder,
    gauge: StateGauge,
    reservation: Reservation,
}

#[derive(Clone, Copy, Default)]
struct Size {
    rows: i64,
    /// The number of distinct rows with a negative weight. They are not in the summary.
    unmatched_retractions: i64,
}

impl Size {
    fn is_large(self) -> bool {
        self.rows > SMALL_ROWS_MAX as i64
    }
}

/// The groups whose summaries are being updated, and the changes that these have not seen yet. The last group is the current one.
#[derive(Default)]
pub struct OpenGroups<'a> {
    keys: Vec<Slice<'a>>,
    sizes: Vec<Size>,
    rows: Vec<Slice<'a>>,
    groups: Vec<usize>,
    weights: Vec<i64>,
}

impl OpenGroups<'_> {
    /// True if it is time to close them.
    pub fn is_full(&self) -> bool {
        self.keys.len() >= BATCH_ROWS / SMALL_ROWS_MAX
    }

    /// True if the current group gets its result from its summary.
    pub fn is_large(&self) -> bool {
        self.sizes.last().is_some_and(|size| size.is_large())
    }

    /// True if an insertion into the current group may cancel a retraction that came before it.
    pub fn has_unmatched_retractions(&self) -> bool {
        self.sizes.last().is_some_and(|size| size.unmatched_retractions > 0)
    }
}

fn entry_bytes(key: &[u8], summary: &Summary) -> usize {
    size_of::<(Row, Size, Summary)>() + key.len() + summary.bytes()
}

impl LargeGroups {
    /// Starts without summaries, for the step at `site`, which groups rows of `input` by `keys`.
    pub fn new(calls: Vec<IncrementalCall>, keys: &[usize], input: &SchemaRef, site: &Site) -> Result<Self> {
        let output = Arc::clone(&site.local.plan.steps[site.id].schema);
        Ok(LargeGroups {
            summarizer: Summarizer::new(calls)?,
            closed: HashMap::new(),
            closed_bytes: 0,
            split: Split::new(input, keys)?,
            input: Arc::clone(input),
            coder: Coder::new(&output, (0..output.fields().len()).collect())?,
            output,
            gauge: StateGauge::new(Arc::clone(&site.counters)),
            reservation: site.local.budget.state.reserve(),
        })
    }

    /// True if `key` has a summary.
    pub fn contains(&self, key: Slice) -> bool {
        self.closed.contains_key(key.0)
    }

    /// Makes `key` the current group. If it has no summary, it begins without rows.
    pub fn open<'a>(&mut self, key: Slice<'a>, open: &mut OpenGroups<'a>) {
        open.keys.push(key);
        if let Some((size, summary)) = self.closed.remove(key.0) {
            self.closed_bytes -= entry_bytes(key.0, &summary);
            self.summarizer.open(summary);
            open.sizes.push(size);
        } else {
            self.summarizer.open_empty(1);
            open.sizes.push(Size::default());
        }
    }

    /// Changes the weight of `row` in the current group from `before` to `after`.
    pub fn change<'a>(&mut self, row: Slice<'a>, before: i64, after: i64, open: &mut OpenGroups<'a>) -> Result<()> {
        let group = open.keys.len() - 1;
        let gained = after.max(0) - before.max(0);
        open.sizes[group].rows += gained;
        open.sizes[group].unmatched_retractions += i64::from(after < 0) - i64::from(before < 0);
        if gained != 0 {
            open.rows.push(row);
            open.groups.push(group);
            open.weights.push(gained);
        }
        if open.rows.len() < BATCH_ROWS { Ok(()) } else { self.apply(open) }
    }

    fn apply(&mut self, open: &mut OpenGroups) -> Result<()> {
        if open.rows.is_empty() {
            return Ok(());
        }
        let key_of_row = open.groups.iter().map(|group| *group as u32).collect();
        let rows = self.split.decode(&self.input, &open.keys, key_of_row, &open.rows)?;
        self.summarizer.update(&rows, &open.groups, &open.weights)?;
        open.rows.clear();
        open.groups.clear();
        open.weights.clear();
        Ok(())
    }

    /// Closes the `open` groups. Returns the keys of those that are still large, and the result of each.
    pub fn close<'a>(&mut self, mut open: OpenGroups<'a>) -> Result<(Vec<Slice<'a>>, Vec<Row>)> {
        let mut results = Vec::new();
        if !open.keys.is_empty() {
            self.apply(&mut open)?;
            let columns = [self.split.decode_keys(&open.keys)?, self.summarizer.results()?].concat();
            results = self.coder.encode_each(&batch_of(Arc::clone(&self.output), columns, open.keys.len())?)?;
        }
        for (key, size) in open.keys.iter().zip(&open.sizes).rev() {
            let summary = self.summarizer.close_last();
            if size.is_large() {
                self.closed_bytes += entry_bytes(key.0, &summary);
                self.closed.insert(key.0.into(), (*size, summary));
            }
        }
        self.fit_budget();
        let results = open.keys.into_iter().zip(results).zip(open.sizes);
        Ok(results.filter(|(_, size)| size.is_large()).map(|(result, _)| result).unzip())
    }

    fn fit_budget(&mut self) {
        self.reservation.resize(self.closed_bytes);
        if self.reservation.must_shrink() {
            for (key, (_, summary)) in self.closed.extract_if(|_, (size, _)| size.rows <= EVICTED_ROWS_MAX) {
                self.closed_bytes -= entry_bytes(&key, &summary);
            }
            self.closed.shrink_to_fit();
            self.reservation.resize(self.closed_bytes);
        }
        self.gauge.set(self.closed_bytes, 0);
    }
}
