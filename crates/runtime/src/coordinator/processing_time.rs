//! Processing time: the clock of worker 0, except that it never goes back. While that clock is behind, processing time stands still.
//!
//! That always holds within a run. It holds from one run to the next only if a table's watermark is made of processing time, because
//! new rows would be late otherwise. Any other pipeline starts at the clock's time, so that a restart undoes a clock that was ahead.

use crate::context::local::Local;
use crate::metrics::REPORTED_LEAD;
use highwater_core::time::{Micros, format_micros};
use highwater_plan::expr::Expr;
use highwater_plan::{Action, Expiry, Plan, SourceStep, Step, StepId, WhenAllIdle};
use highwater_start::beginning::Beginning;
use std::sync::atomic::Ordering::Relaxed;
use tracing::{info, warn};

/// The metronome's source of processing time.
pub(super) struct ProcessingTime {
    reached: Micros,
    /// True if results depend on processing time. Otherwise nobody needs to know that it stands still.
    is_used: bool,
    is_reported: bool,
}

impl ProcessingTime {
    pub(super) fn new(plan: &Plan) -> Self {
        ProcessingTime {
            reached: Micros::MIN,
            is_used: plan.steps.iter().any(uses_processing_time),
            is_reported: false,
        }
    }

    /// Continues from the checkpoint that the run has restored or taken over. `replayed` is the time of a follower's last epoch.
    pub(super) fn resume(&mut self, local: &Local, replayed: Option<Micros>) {
        if local.plan.sources().any(|(_, step)| is_timed_by_clock(step)) {
            self.reached = time_at(local.beginning(), &local.plan).max(replayed).unwrap_or(Micros::MIN);
        }
    }

    /// The time at which an epoch begins now. Logs when it begins and ceases to stand still.
    pub(super) fn advance(&mut self, local: &Local) -> Micros {
        let clock = local.context.clock.wall();
        self.reached = self.reached.max(clock);
        if !self.is_used {
            return self.reached;
        }
        local.metrics.processing_time.store(self.reached, Relaxed);

        let lead = self.reached.saturating_sub(clock);
        if lead >= REPORTED_LEAD && !self.is_reported {
            self.is_reported = true;
            warn!(
                behind_seconds = lead / 1_000_000,
                "the clock is behind the time that the pipeline has reached: processing time stands still until {}",
                format_micros(self.reached)
            );
        } else if lead == 0 && self.is_reported {
            self.is_reported = false;
            info!("the clock has caught up: processing time advances again");
        }
        self.reached
    }
}

/// The processing time that the checkpoint of `beginning` has reached, if there is one.
///
/// No single value tells it. A savepoint has no recorded epochs, its manifest has the clock's time, and a run of 0.4.0 on an earlier
/// clock has left the later time only in the watermarks.
fn time_at(beginning: &Beginning, plan: &Plan) -> Option<Micros> {
    let manifest = beginning.manifest.as_ref()?;
    let sources = plan.sources().filter(|(_, step)| step.by_processing_time());
    let splits = sources.flat_map(|(_, step)| beginning.splits_of(&step.table));
    let of_splits = splits.filter_map(|split| split.watermark.moment());

    let is_by_processing_time =
        |id: &StepId| matches!(&plan.steps[*id].action, Action::Source(step) if step.by_processing_time());
    let of_step = |(id, step): (StepId, &Step)| {
        let mark = beginning.mark_of(&step.name).moment()?;
        let sources = plan.event_time_sources(id);
        // A step's watermark is behind that of its sources by the allowed lateness.
        (!sources.is_empty() && sources.iter().all(is_by_processing_time)).then(|| mark.saturating_add(step.lateness))
    };
    let of_steps = plan.steps.iter().enumerate().filter_map(of_step);

    of_splits.chain(of_steps).chain(beginning.wall).chain([manifest.created]).max()
}

/// True if the table's time is `PROCTIME()`, or an event time that is computed from `now()`.
fn is_timed_by_clock(step: &SourceStep) -> bool {
    let time = step.time.as_ref().and_then(|time| step.columns.get(time.column));
    step.by_processing_time() || time.is_some_and(|column| reads_clock(step, column))
}

/// True if `column` of `step` is computed from the clock, which follows the columns of the source.
fn reads_clock(step: &SourceStep, column: &Expr) -> bool {
    let mut read = Vec::new();
    column.collect_columns(&mut read);
    read.contains(&step.source.schema().fields().len())
}

fn uses_processing_time(step: &Step) -> bool {
    match &step.action {
        Action::Source(source) => {
            source.when_all_idle == WhenAllIdle::FollowWallClock
                || source.columns.iter().any(|column| reads_clock(source, column))
        }
        Action::ProcessingTime | Action::TemporalFilter(_) => true,
        _ => matches!(step.expiry, Some(Expiry::Forget(_))),
    }
}
