//! Decides in which order a process reads bounded files, and which of their rows it may skip.
//!
//! A join with a bounded table buffers both inputs until one has ended, so the smaller one is read first. The range of its keys then
//! restricts the other input, as the constants of filters do. Neither changes a result.

use highwater_connector::{Gives, RowOrder};
use highwater_core::batch::BATCH_ROWS;
use highwater_format::ranges::{Bound, ColumnRanges, ValueRange, ValueSet};
use highwater_plan::ranges::KeyRanges;
use highwater_plan::{Action, JoinScope, Plan, SourceStep, StepId, Tick};
use highwater_start::tables::is_lookup_table;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The table of a join is read first unless it has more than so many times the rows of the other input.
const LARGE_TABLE_RATIO: u64 = 3;

/// A source with fewer rows never waits, because buffering them costs little.
const WAITING_ROWS_MIN: u64 = 4 * BATCH_ROWS as u64;

/// For each source, the sources that are read before it.
type Predecessors = BTreeMap<StepId, BTreeSet<StepId>>;

/// The scans of one process, which its workers share.
pub struct FileScans {
    predecessors: Predecessors,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    /// For each source, the number of workers on which it has ended.
    ended: BTreeMap<StepId, usize>,
    /// For each input of a join, the key ranges of each worker on which it has ended.
    shares: BTreeMap<(StepId, usize), Vec<Vec<ValueRange>>>,
    /// The ranges of the inputs that have ended on all workers.
    keys: KeyRanges,
    /// The needed ranges of the sources that have asked since `keys` last changed.
    needed: BTreeMap<StepId, ColumnRanges>,
}

impl FileScans {
    pub fn new(plan: &Plan) -> Self {
        FileScans { predecessors: order_sources(plan), progress: Mutex::default() }
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes that `source` has ended on one worker.
    pub fn end_source(&self, source: StepId) {
        *self.progress().ended.entry(source).or_default() += 1;
    }

    /// True while one of the process's `workers` reads a source that precedes `source`.
    pub fn must_wait(&self, source: StepId, workers: usize) -> bool {
        let mut predecessors = self.predecessors.get(&source).into_iter().flatten();
        predecessors.any(|other| self.progress().ended.get(other).is_none_or(|ended| *ended < workers))
    }

    /// Adds the `ranges` of the keys that an `input` of a join has had on one of the run's `workers`. In a run of several processes they
    /// never become complete.
    pub fn add_keys(&self, input: (StepId, usize), ranges: Vec<ValueRange>, workers: usize) {
        let mut progress = self.progress();
        let shares = progress.shares.entry(input).or_default();
        shares.push(ranges);
        if shares.len() == workers {
            let cover = |part: usize| shares.iter().map(|share| share[part]).fold(ValueRange::NONE, ValueRange::cover);
            let all = (0..shares[0].len()).map(cover).collect();
            progress.keys.insert(input, all);
            progress.needed.clear();
        }
    }

    /// The ranges outside of which source `id` may skip rows, as far as they are known by now.
    pub fn needed_ranges(&self, plan: &Plan, id: StepId) -> Option<ColumnRanges> {
        let step = as_scan(plan, id)?;
        let mut progress = self.progress();
        let Progress { keys, needed, .. } = &mut *progress;
        let ranges =
            needed.entry(id).or_insert_with(|| by_column(step, plan.needed_ranges(Some(keys)).swap_remove(id)));
        Some(Arc::clone(ranges))
    }
}

/// The ranges outside of which source `id` may skip whole files of a lake table, also in a run with checkpoints.
pub fn ranges_of_table(plan: &Plan, id: StepId, step: &SourceStep) -> Option<ColumnRanges> {
    if step.source.row_order() != RowOrder::Unordered || matches!(plan.settings.tick, Tick::Rows(_)) {
        return None;
    }
    let mut needed = plan.needed_ranges(None).swap_remove(id);
    // Rows that no query needs still move the watermark, so only those before the needed times are skipped. A bounded table has no
    // watermark until it ends.
    if let Some(time) = step.time.as_ref().filter(|_| !step.source.bounded() && !step.by_processing_time()) {
        let earliest = needed[time.column].ranges().first().map_or(Bound::Null, |range| range.start.clone());
        needed.fill(ValueSet::all());
        needed[time.column] = ValueSet::between(earliest, Bound::Greatest);
    }
    Some(by_column(step, needed))
}

/// The `needed` values of the columns of `step`, for those columns of its source that they restrict.
fn by_column(step: &SourceStep, needed: Vec<ValueSet>) -> ColumnRanges {
    let schema = step.source.schema();
    let restricted = step.columns.iter().zip(needed).filter(|(_, values)| *values != ValueSet::all());
    restricted
        .filter_map(|(column, values)| Some((Arc::clone(schema.fields().get(column.as_column()?)?), values)))
        .collect()
}

/// Step `id`, if it reads bounded files whose rows decide neither a watermark nor the end of an epoch.
fn as_scan(plan: &Plan, id: StepId) -> Option<&SourceStep> {
    let Action::Source(step) = &plan.steps[id].action else { return None };
    let is_scan = step.source.bounded()
        && step.source.has_consecutive_splits()
        && step.source.gives() == Gives::Rows
        && step.time.is_none()
        && matches!(plan.settings.tick, Tick::Every(_));
    is_scan.then_some(step)
}

fn order_sources(plan: &Plan) -> Predecessors {
    let mut estimates = BTreeMap::new();
    // other sources wait for a lookup table, so it must not wait for them
    let estimate = |id: StepId| as_scan(plan, id).filter(|_| !is_lookup_table(plan, id))?.source.estimated_rows();
    let mut sized_sources = |step: StepId| -> Vec<(u64, StepId)> {
        let sources = plan.sources_of(step).into_iter();
        sources.filter_map(|id| estimates.entry(id).or_insert_with(|| estimate(id)).map(|rows| (rows, id))).collect()
    };
    let mut pairs = BTreeSet::new();
    for step in &plan.steps {
        let Action::Join(spec) = &step.action else { continue };
        let JoinScope::WithTable { table } = spec.scope else { continue };
        let streams = sized_sources(step.inputs[1 - table].from);
        let Some(&largest) = streams.iter().max() else { continue };
        for table in sized_sources(step.inputs[table].from) {
            pairs.insert(if table.0 / LARGE_TABLE_RATIO > largest.0 { (largest, table) } else { (table, largest) });
        }
    }
    // where joins disagree, the smaller source comes first
    let mut predecessors = Predecessors::new();
    for ((_, first), (rows, second)) in pairs {
        if rows >= WAITING_ROWS_MIN && !depends_on(&predecessors, first, second) {
            predecessors.entry(second).or_default().insert(first);
        }
    }
    predecessors
}

/// True if `source` is `other`, or waits for it directly or indirectly.
fn depends_on(predecessors: &Predecessors, source: StepId, other: StepId) -> bool {
    let mut reached = BTreeSet::from([source]);
    let mut open = vec![source];
    while let Some(next) = open.pop() {
        open.extend(predecessors.get(&next).into_iter().flatten().copied().filter(|id| reached.insert(*id)));
    }
    reached.contains(&other)
}
