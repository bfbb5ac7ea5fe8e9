//! The panes of hopping and cumulating windows that still get rows.
//!
//! A pane is taken out when its first window closes, but counts for later windows, so its last increments are kept for the next delta.

use super::grouped_accumulators::{Drained, GroupedAccumulators};
use super::panes::Span;
use super::windowed::accumulators_of;
use highwater_core::error::Result;
use highwater_core::time::{Micros, Watermark};
use highwater_plan::{Aggregation, Windows};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Accumulators by pane or window.
pub type Partials = BTreeMap<Span, GroupedAccumulators>;

/// The accumulators of open panes, and their changes since the last delta.
#[derive(Default)]
pub struct OpenPanes {
    /// Partial results that are added here directly, as in a restore, are in no delta.
    pub partials: Partials,
    /// The increments of the panes that have been taken out since the last delta; None if the pipeline takes no deltas.
    unsaved: Option<BTreeMap<Span, Vec<Drained>>>,
}

impl OpenPanes {
    /// Starts recording changes.
    pub fn track(&mut self) {
        self.unsaved.get_or_insert_default();
    }

    /// The earliest pane.
    pub fn first(&self) -> Option<&Span> {
        self.partials.keys().next()
    }

    /// The accumulators to which new rows of `pane` are added.
    pub fn for_new_rows(&mut self, pane: Span, spec: &Arc<Aggregation>) -> Result<&mut GroupedAccumulators> {
        let accumulators = accumulators_of(&mut self.partials, pane, spec)?;
        if self.unsaved.is_some() {
            accumulators.track()?;
        }
        Ok(accumulators)
    }

    /// Takes out the earliest pane with its partial results, if it ends at or before `until`.
    pub fn pop(&mut self, until: Micros) -> Result<Option<(Span, Drained)>> {
        let Some(entry) = self.partials.first_entry().filter(|entry| entry.key().end <= until) else { return Ok(None) };
        let (pane, accumulators) = entry.remove_entry();
        let (states, delta) = accumulators.into_states_and_delta()?;
        if let Some(unsaved) = &mut self.unsaved {
            unsaved.entry(pane).or_default().extend(delta);
        }
        Ok(Some((pane, states)))
    }

    /// Drops all of each pane whose last window ends at or before `mark`.
    pub fn remove_closed(&mut self, windows: Windows, mark: Watermark) {
        remove_closed(&mut self.partials, windows, mark);
        self.unsaved.iter_mut().for_each(|unsaved| remove_closed(unsaved, windows, mark));
    }

    /// Takes the increments since the last call, each with its pane.
    pub fn take_delta(&mut self) -> Result<Vec<(Span, Drained)>> {
        let mut delta = Vec::new();
        for (pane, increments) in self.unsaved.as_mut().map(std::mem::take).unwrap_or_default() {
            delta.extend(increments.into_iter().map(|increments| (pane, increments)));
        }
        for (pane, accumulators) in &mut self.partials {
            delta.extend(accumulators.take_delta()?.map(|increments| (*pane, increments)));
        }
        Ok(delta)
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        let unsaved = self.unsaved.iter().flat_map(BTreeMap::values).flatten().map(Drained::bytes);
        self.partials.values().map(GroupedAccumulators::bytes).chain(unsaved).sum()
    }
}

fn remove_closed<T>(panes: &mut BTreeMap<Span, T>, windows: Windows, mark: Watermark) {
    let is_closed = |pane: &Span| windows.last_of(pane.start).end <= mark.micros();
    while let Some(entry) = panes.first_entry().filter(|entry| is_closed(entry.key())) {
        entry.remove();
    }
}

/// Takes the partial results of each span of `partials`.
pub fn drain(partials: &mut Partials) -> Result<Vec<(Span, Drained)>> {
    std::mem::take(partials).into_iter().map(|(span, mut states)| Ok((span, states.drain_states()?))).collect()
}
