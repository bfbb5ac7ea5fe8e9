//! Windows over rows that `state_ttl` retracts. In a backlog one epoch may both close a window and expire its rows, which must not empty it.
//!
//! So their input is lowered again: steps that are ordered by event time become append-only, a Top-N of append-only rows retracts
//! nothing when they expire, and other steps expire rows one epoch later.

use super::Planner;
use super::positions::Demand;
use super::stream::{Role, Stream};
use crate::names::windows::{WindowAssign, WindowKind};
use arrow::datatypes::SchemaRef;
use highwater_core::error::{Error, Result};
use highwater_plan::{Action, CollectionInputStep, Emit, Expiry, Input, Revision, Route, Step, TopStep, Ttl, upstream};
use std::sync::Arc;

impl Planner<'_> {
    pub(super) fn lower_input_of_windows(&mut self, assign: &WindowAssign, emit_final: bool) -> Result<Stream> {
        let demand = Demand::Windowed(assign.input.as_ref().clone());
        let stream =
            self.feeding_windows(self.demands.is_met(&demand), |planner| planner.lower(&assign.input, emit_final))?;
        let has_time = (0..stream.roles.len()).any(|column| stream.is_event_time(column));
        if !has_time || self.settings.revision() < Revision::Third {
            return Ok(stream);
        }
        let updating =
            upstream(&self.steps, stream.base, |step| if step.emit == Emit::Updating { &step.inputs } else { &[] });
        let expiring: Vec<&Step> =
            updating.map(|id| &self.steps[id]).filter(|step| step.retracts_expired_rows()).collect();
        if self.demands.is_met(&demand) {
            for step in expiring {
                self.warnings.push(warning_for(step, &assign.windows)?);
            }
        } else if !expiring.is_empty() {
            self.demand(demand);
        }
        Ok(stream)
    }

    /// Runs `lower` with this value of [`feeds_windows`](super::late::WindowOptions::feeds_windows).
    pub(super) fn feeding_windows<T>(&mut self, feeds_windows: bool, lower: impl FnOnce(&mut Self) -> T) -> T {
        let outer = std::mem::replace(&mut self.window_options.feeds_windows, feeds_windows);
        let lowered = lower(self);
        self.window_options.feeds_windows = outer;
        lowered
    }

    /// The time to live of `stream`, if it is append-only, feeds windows, and expires by its event time.
    pub(super) fn ttl_before_windows(&self, stream: &Stream) -> Option<Ttl> {
        let applies = self.window_options.feeds_windows && stream.emit == Emit::Append;
        Planner::ttl(stream).filter(|ttl| applies && stream.roles[ttl.time] == Role::Time)
    }

    /// Adds an [`Action::TopWithinTtl`]. Its results keep the retention of `stream`, as it does not retract them.
    pub(super) fn top_within_ttl(
        &mut self,
        stream: &Stream,
        top: TopStep,
        ttl: Ttl,
        name: String,
        rows: &SchemaRef,
    ) -> Stream {
        let route = Route::by_key(top.keys.clone());
        let (action, input) = (Action::TopWithinTtl(Arc::new(top), ttl), Input { from: stream.base, route });
        let base = self.step(name, action, vec![input], Arc::clone(rows), Emit::Updating);
        self.steps[base].expiry = Some(Expiry::Rows(ttl.keep));
        Stream { retention: stream.retention, ..Stream::of_step(base, Arc::clone(rows), Emit::Updating) }
    }
}

/// The remaining risk of `windows` over the rows that `step` expires. An error if it is shared with readers that need them to expire on time.
fn warning_for(step: &Step, windows: &WindowKind) -> Result<String> {
    let Action::CollectionInput(CollectionInputStep { ttl: Some(ttl), feeds_windows: true, .. }) = step.action else {
        return Err(Error::invalid("this window reads a shared view (one that is read more than once) whose rows expire by 'state_ttl', which is not supported")
            .help("copy its CREATE VIEW under a new name, and let only this window read the copy"));
    };
    let risk = match windows {
        WindowKind::Fixed(windows) if windows.size >= ttl.keep => {
            "they lose the rows that expire before they close. Choose a time to live that is longer than a window"
        }
        _ => {
            "each has the rows that remain at the end of the epoch that closes it, and in a backlog that epoch has much later rows, too. \
              For results that do not depend on this, rank within the windows: PARTITION BY window_start, window_end, …"
        }
    };
    Ok(format!("windows read rows that expire in step \"{}\": {risk}", step.name))
}
