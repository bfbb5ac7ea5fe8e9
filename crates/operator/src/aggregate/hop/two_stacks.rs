//! Two-stack aggregation over panes, for all keys at once.
//!
//! A boundary cuts each window in two. For each pane before it there is the aggregate from that pane to the boundary, a suffix; the panes
//! after it are added to one prefix. A window is a suffix merged with the prefix. When windows begin after the boundary, new stacks are made.
//! Keys are hashed when their pane enters; suffixes and the prefix are merged by the numbers of their groups.

use crate::aggregate::grouped_accumulators::Drained;
use crate::aggregate::panes::Span;
use arrow::array::ArrayRef;
use highwater_core::batch::column_bytes;
use highwater_core::error::Result;
use highwater_core::state::dirty::DirtySet;
use highwater_core::time::Micros;
use highwater_plan::expr::{Accumulators, Groups};
use highwater_plan::{Aggregation, Windows};

/// The aggregates of the panes around one boundary.
pub struct TwoStacks {
    boundary: Micros,
    groups: Groups,
    /// Without groups between calls.
    accumulators: Accumulators,
    /// The suffixes with the starts of their first panes, the longest last. Groups are numbered from the boundary backwards, so a suffix has
    /// the first groups, in order.
    suffixes: Vec<(Micros, States)>,
    suffix_bytes: usize,
    prefix: Accumulators,
    /// The groups that `prefix` has.
    prefix_groups: DirtySet,
}

/// Accumulator states in columns.
#[derive(Default, Clone)]
struct States {
    rows: usize,
    columns: Vec<ArrayRef>,
}

impl States {
    /// Merges row `n` into group `n` of `accumulators`, which are empty.
    fn load(&self, accumulators: &mut Accumulators) -> Result<()> {
        if self.rows == 0 {
            return Ok(());
        }
        accumulators.merge(&self.columns, &(0..self.rows).collect::<Vec<_>>(), self.rows)
    }

    fn bytes(&self) -> usize {
        self.columns.iter().map(column_bytes).sum()
    }
}

impl TwoStacks {
    /// Makes the suffixes of `panes`, which are sorted and lie before `boundary`, and an empty prefix.
    pub fn new<'a>(
        spec: &Aggregation,
        boundary: Micros,
        panes: impl DoubleEndedIterator<Item = &'a (Span, Drained)>,
    ) -> Result<Self> {
        let mut stacks = TwoStacks {
            boundary,
            groups: Groups::new(spec.key_schema())?,
            accumulators: Accumulators::new(&spec.calls)?,
            suffixes: Vec::new(),
            suffix_bytes: 0,
            prefix: Accumulators::new(&spec.calls)?,
            prefix_groups: DirtySet::default(),
        };
        let mut total = Accumulators::new(&spec.calls)?;
        for (pane, partials) in panes.rev() {
            let groups = stacks.intern(partials)?;
            let rows = stacks.groups.len();
            total.merge(&partials.values, &groups, rows)?;
            let suffix = States { rows, columns: total.states_of(&Vec::from_iter(0..rows))? };
            stacks.suffix_bytes += suffix.bytes();
            stacks.suffixes.push((pane.start, suffix));
        }
        Ok(stacks)
    }

    /// The boundary that cuts `window`, one of `windows`. Boundaries are on a grid, so that a restart does not change the order in which
    /// floating-point numbers are added.
    pub fn boundary_in(window: Span, windows: Windows) -> Micros {
        window.start.saturating_add(windows.offset.saturating_sub(window.start).rem_euclid(windows.size))
    }

    /// The time before which panes are in suffixes.
    pub fn boundary(&self) -> Micros {
        self.boundary
    }

    /// Adds partial results of a pane after the boundary.
    pub fn push(&mut self, partials: &Drained) -> Result<()> {
        let groups = self.intern(partials)?;
        self.prefix_groups.extend(&groups, self.groups.len());
        self.prefix.merge(&partials.values, &groups, self.groups.len())
    }

    /// The results over the panes from `start` on, of which there must be one. The panes before it are dropped.
    pub fn results(&mut self, start: Micros) -> Result<Drained> {
        let (rows, keys) = self.load_window(start)?;
        Ok(Drained { rows, keys, values: self.accumulators.results()? })
    }

    /// As [`TwoStacks::results`], but partial results. None if there is no such pane.
    pub fn states(&mut self, start: Micros) -> Result<Option<Drained>> {
        let (rows, keys) = self.load_window(start)?;
        (rows > 0).then(|| Ok(Drained { rows, keys, values: self.accumulators.states()? })).transpose()
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        self.groups.bytes() + self.suffix_bytes + self.prefix.bytes() + self.prefix_groups.bytes()
    }

    /// The group of each row of `partials`.
    fn intern(&mut self, partials: &Drained) -> Result<Vec<usize>> {
        let mut groups = Vec::new();
        self.groups.intern(&partials.keys, partials.rows, &mut groups)?;
        Ok(groups)
    }

    /// Merges the suffix from `start` on and the prefix into the accumulators. Returns the number of their groups, and their keys.
    fn load_window(&mut self, start: Micros) -> Result<(usize, Vec<ArrayRef>)> {
        while let Some((_, suffix)) = self.suffixes.pop_if(|(first, _)| *first < start) {
            self.suffix_bytes -= suffix.bytes();
        }
        let suffix = self.suffixes.last().map(|(_, suffix)| suffix.clone()).unwrap_or_default();
        suffix.load(&mut self.accumulators)?;
        let mut groups = Vec::from_iter(0..suffix.rows);
        let place = |&group: &usize| {
            if group < suffix.rows {
                return group;
            }
            groups.push(group);
            groups.len() - 1
        };
        let places: Vec<usize> = self.prefix_groups.numbers().iter().map(place).collect();
        let rows = groups.len();
        if !places.is_empty() {
            self.accumulators.merge(&self.prefix.states_of(self.prefix_groups.numbers())?, &places, rows)?;
        }
        Ok((rows, self.groups.keys_of(&groups)?))
    }
}
