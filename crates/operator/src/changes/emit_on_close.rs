//! Emits the rows of an updating stream that remain when their window closes.
//!
//! Changes are summed up by window. A window closes in the epoch whose watermark reaches its end: the rows that remain of its changes are
//! emitted then, and are never retracted. A change is late when its window closed in an *earlier* epoch: it is dropped and counted. State:
//! the sums of open windows. A delta has the changes that came for them since the last delta.

use super::changelog::{ChangeBuffer, ChangelogState};
use crate::aggregate::panes::{Span, cut_by_span};
use crate::event_time::event_times;
use crate::results::push_sliced;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::changes::{consolidated, present_rows};
use highwater_core::batch::{Batch, with_weight};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::WindowBounds;
use highwater_plan::operator::{Operator, Output};
use std::collections::BTreeMap;

/// The operator that emits the rows of a window when it closes.
pub struct EmitOnClose {
    /// Reads and makes deltas. It records no changes itself, so that those of closed windows are in no delta.
    changelog: ChangelogState,
    windows: WindowBounds,
    open: BTreeMap<Span, ChangeBuffer>,
    /// Changes for the open windows since the last delta; None if the pipeline takes no deltas.
    unsaved: Option<BTreeMap<Span, Vec<Batch>>>,
    /// The watermark of the last complete epoch: windows that end at or before it have closed.
    mark: Watermark,
    late_rows: u64,
}

impl EmitOnClose {
    /// Makes the operator for changes of rows with the columns of `schema`, whose window bounds are in the columns `windows`. `keys` are
    /// the columns by which rows are routed.
    pub fn new(schema: &SchemaRef, windows: WindowBounds, keys: Vec<usize>) -> Self {
        EmitOnClose {
            changelog: ChangelogState::new(with_weight(schema), keys),
            windows,
            open: BTreeMap::new(),
            unsaved: None,
            mark: Watermark::NONE,
            late_rows: 0,
        }
    }

    fn cut(&self, rows: &Batch) -> Result<Vec<(Span, Batch)>> {
        let WindowBounds { start, end } = self.windows;
        cut_by_span(rows, &event_times(rows.column(start))?, &event_times(rows.column(end))?)
    }
}

impl Operator for EmitOnClose {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        for (span, changes) in self.cut(&batch)? {
            if span.end <= self.mark.micros() {
                self.late_rows += changes.num_rows() as u64;
                continue;
            }
            if let Some(unsaved) = &mut self.unsaved {
                unsaved.entry(span).or_default().push(changes.clone());
            }
            self.open.entry(span).or_default().add(changes, self.changelog.schema())?;
        }
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        self.mark = mark;
        while let Some(entry) = self.open.first_entry().filter(|entry| entry.key().end <= mark.micros()) {
            push_sliced(present_rows(&consolidated(&entry.remove().into_changes(), self.changelog.schema())?)?, out);
        }
        if let Some(unsaved) = &mut self.unsaved {
            unsaved.retain(|span, _| span.end > mark.micros());
        }
        Ok(())
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {
        self.unsaved.get_or_insert_default();
    }

    fn delta(&mut self) -> Result<Delta> {
        let unsaved = self.unsaved.as_mut().map(std::mem::take).unwrap_or_default();
        self.changelog.table(&unsaved.into_values().flatten().collect::<Vec<_>>())
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for rows in self.changelog.changes_of(saved)? {
            for (span, changes) in self.cut(&rows)? {
                self.open.entry(span).or_default().add(changes, self.changelog.schema())?;
            }
        }
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.mark = mark;
        self.open.retain(|span, _| span.end > mark.micros());
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let open = std::mem::take(&mut self.open);
        self.changelog.table(&open.into_values().flat_map(ChangeBuffer::into_changes).collect::<Vec<_>>())
    }

    fn state_bytes(&self) -> usize {
        self.open.values().map(ChangeBuffer::bytes).sum()
    }
}
