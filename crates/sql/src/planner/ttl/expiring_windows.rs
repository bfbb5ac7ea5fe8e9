//! Windows over rows that `state_ttl` retracts. In a backlog one epoch may both close a window and expire its rows, which must not empty it.
//!
//! So their input is lowered again, to steps whose results do not change when rows expire.

use crate::names::from::windows::WindowAssign;
use crate::planner::Planner;
use crate::planner::requirements::{Requirement, WindowInput};
use crate::planner::stream::{Role, Stream};
use arrow::datatypes::SchemaRef;
use datafusion_expr::logical_plan::LogicalPlan;
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use highwater_plan::{
    Action, Emit, Expiry, Input, Old, OverWithinTtlStep, ReduceStep, Route, Step, StepId, Ttl, upstream,
};
use std::sync::Arc;

impl Planner<'_> {
    pub(in crate::planner) fn lower_input_of_windows(
        &mut self,
        assign: &WindowAssign,
        emit_final: bool,
    ) -> Result<Stream> {
        let requirement = Requirement::Windowed(assign.input.as_ref().clone(), WindowInput::OnWatermark);
        let form = self.is_required(&requirement).then_some(WindowInput::OnWatermark);
        let stream = self.feeding_windows(form, |planner| planner.lower(&assign.input, emit_final))?.with_single_ttl();
        if !stream.has_event_time()
            || self.rules.has(Old::RowsExpireInWindows)
            || !self.retracts_expired_rows(stream.base)
        {
            return Ok(stream);
        }
        if form.is_some() {
            return Err(Error::invalid("under 'state_ttl', a window cannot share a ranking view with other queries if the view has random or external values, as from random() or a Python function")
                .help("copy its CREATE VIEW under a new name, and let only this window read the copy; the copy computes those values separately"));
        }
        self.require(requirement);
        Ok(stream)
    }

    /// The steps whose changes reach the output of step `id`.
    fn updating_steps(&self, id: StepId) -> impl Iterator<Item = &Step> {
        let before = upstream(&self.steps, id, |step| if step.emit == Emit::Updating { &step.inputs } else { &[] });
        before.map(|id| &self.steps[id])
    }

    /// True if expiry changes the output of step `id`.
    pub(in crate::planner) fn retracts_expired_rows(&self, id: StepId) -> bool {
        self.updating_steps(id).any(Step::retracts_expired_rows)
    }

    /// Runs `lower` with this value of [`feeds_windows`](crate::planner::state::Context::feeds_windows).
    pub(in crate::planner) fn feeding_windows<T>(
        &mut self,
        form: Option<WindowInput>,
        lower: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let outer = std::mem::replace(&mut self.query.context.feeds_windows, form);
        let lowered = lower(self);
        self.query.context.feeds_windows = outer;
        lowered
    }

    /// As [`Planner::reduce`], for the ranking or window functions of `node`. Before windows they see only the rows within their time to live, and
    /// their results keep the retention of `stream`.
    pub(in crate::planner) fn reduce_in_order(
        &mut self,
        node: &LogicalPlan,
        stream: &Stream,
        reduce: ReduceStep,
        name: String,
        what: &str,
        rows: &SchemaRef,
    ) -> Result<Stream> {
        if self.query.context.feeds_windows.is_none() || !stream.roles.contains(&Role::Time) {
            return self.reduce(stream, reduce, name, what, rows);
        }
        let uniform = stream.clone().with_single_ttl();
        let Some(ttl) = Planner::ttl(&uniform) else { return self.reduce(&uniform, reduce, name, what, rows) };
        if self.is_behind(stream.base, Action::sorts_by_event_time) {
            self.require(Requirement::Windowed(node.clone(), WindowInput::Eager));
        }
        let mut input = Input { from: stream.base, route: Route::by_key(reduce.keys.clone()) };
        let action = match reduce.as_top() {
            Some(top) if stream.emit == Emit::Append => Action::TopWithinTtl(Arc::new(top), ttl),
            _ => {
                // an upstream ranking updates rows up to its reach behind its input, and these updates must not count as late
                let admit = self.updating_steps(stream.base).filter_map(reach).fold(ttl.admit, Micros::saturating_add);
                let ttl = Ttl { admit, ..ttl };
                input.from = self.matched_within_ttl(stream, ttl);
                Action::OverWithinTtl(Arc::new(OverWithinTtlStep { reduce, ttl }))
            }
        };
        let base = self.step(name, action, vec![input], Arc::clone(rows), Emit::Updating);
        self.steps[base].expiry = Some(Expiry::Rows(ttl.keep));
        Ok(Stream { retention: stream.retention, ..Stream::of_step(base, Arc::clone(rows), Emit::Updating) })
    }
}

/// The distance in event time within which one row affects the result of another, if `step` is limited to one.
fn reach(step: &Step) -> Option<Micros> {
    match &step.action {
        Action::TopWithinTtl(_, ttl) => Some(ttl.keep),
        Action::OverWithinTtl(spec) => Some(spec.reach()),
        _ => None,
    }
}
