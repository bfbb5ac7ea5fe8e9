//! Windows over rows that `state_ttl` retracts. In a backlog one epoch may both close a window and expire its rows, which must not empty it.
//!
//! So their input is lowered again: steps that are ordered by event time become append-only, and the others expire rows one epoch later.

use super::Planner;
use super::positions::Demand;
use super::stream::Stream;
use crate::names::windows::{WindowAssign, WindowKind};
use highwater_core::error::{Error, Result};
use highwater_plan::{Action, CollectionInputStep, Emit, Revision, Step, upstream};

impl Planner<'_> {
    pub(super) fn lower_input_of_windows(&mut self, assign: &WindowAssign, emit_final: bool) -> Result<Stream> {
        let demand = Demand::Windowed(assign.input.as_ref().clone());
        let outer = self.window_options.feeds_windows;
        self.window_options.feeds_windows |= self.demands.is_met(&demand);
        let stream = self.lower(&assign.input, emit_final);
        self.window_options.feeds_windows = outer;
        let stream = stream?;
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
