//! Append-only deduplication: the first rows of each key, which no later row displaces.

use super::over::{each_once, named_by, with_row_number};
use crate::planner::Planner;
use crate::planner::requirements::Requirement;
use crate::planner::stream::{Place, Role, Stream};
use arrow::datatypes::Schema;
use datafusion_expr::logical_plan::{Aggregate, LogicalPlan};
use highwater_core::error::Result;
use highwater_plan::{
    Action, EarliestStep, Emit, Expiry, Input, Old, Past, Position, Route, SortColumn, StepId, stateless_inputs,
    upstream,
};
use std::sync::Arc;

impl Planner<'_> {
    /// Adds the step of `spec`. The row number becomes the last column of the query.
    pub(in crate::planner) fn earliest(&mut self, stream: Stream, name: String, spec: EarliestStep) -> Stream {
        let route = Route::by_key(spec.keys.clone());
        let position = (spec.time.is_some() && self.needs_positions_by_time()).then(Position::field);
        let unnumbered = Schema::new([stream.rows.fields(), position.as_slice()].concat());
        let rows = Arc::new(Schema::new(with_row_number(&unnumbered)));
        let (input, ttl) = (Input { from: stream.base, route }, spec.ttl);
        let base = self.step(name, Action::Earliest(Arc::new(spec)), vec![input], Arc::clone(&rows), Emit::Append);
        let mut made = Stream::of_step(base, rows, Emit::Append);
        match ttl {
            Some(ttl) => {
                self.steps[base].expiry = Some(Expiry::Rows(ttl.keep));
                made.roles[ttl.time] = Role::Expiry;
            }
            None => self.set_forgetting(base, &stream),
        }
        made.keep_time(&stream);
        if position.is_some() {
            made.set_position_by_time(stream.rows.fields().len());
        }
        made.retention = stream.retention;
        made.columns = stream.columns;
        made.columns.push(Place::Row(unnumbered.fields().len()));
        made
    }

    /// As [`Planner::earliest`], with keys that expire by the `state_ttl` of `stream`.
    pub(in crate::planner) fn deduplicate(
        &mut self,
        stream: Stream,
        name: String,
        spec: EarliestStep,
    ) -> Result<Stream> {
        let stream = stream.for_deduplication();
        let ttl = self.required_ttl(&stream, "a deduplication")?;
        let unshifted_time = stream.expiry_columns().get(1).copied();
        Ok(self.earliest(stream, name, EarliestStep { ttl, unshifted_time, ..spec }))
    }

    /// The first row of each key in an `order` that begins with event time.
    pub(super) fn deduplicate_by_time(
        &mut self,
        stream: Stream,
        name: String,
        keys: Vec<usize>,
        order: Vec<SortColumn>,
    ) -> Result<Stream> {
        let stream = stream.for_deduplication();
        if !self.rules.has(Old::SortedFirstRows) && Planner::ttl(&stream).is_none() {
            let time = Some(order[0].column);
            return Ok(self.earliest(stream, name, EarliestStep { time, ..EarliestStep::new(keys, order, 1) }));
        }
        // under `state_ttl` a duplicate is emitted if its key has expired by its event time, so all rows are sorted first
        let (fields, sorting) = (stream.rows.fields().to_vec(), (keys.clone(), order.clone(), Vec::new()));
        let sorted = self.over_time(stream, "in order of time".into(), sorting, Past::Rows(0), &fields)?;
        self.deduplicate(sorted, name, EarliestStep::new(keys, order, 1))
    }

    /// Lowers a `distinct` whose rows have a `state_ttl` and whose results must not be retracted.
    pub(in crate::planner) fn distinct_within_ttl(
        &mut self,
        mut stream: Stream,
        distinct: &Aggregate,
    ) -> Result<Stream> {
        self.require(Requirement::OrderedInput(LogicalPlan::Aggregate(distinct.clone())));
        let keys = self.with_keys(&mut stream, &Vec::from_iter(&distinct.group_expr), distinct.input.schema())?;
        stream.columns = keys.into_iter().map(Place::Row).collect();
        stream.compact();
        self.materialize(&mut stream)?;
        let spec = EarliestStep::new(each_once(&stream.row_places()), stream.by_position(false), 1);
        let name = named_by("first row".to_owned(), &spec.keys, &stream);
        let mut first = self.deduplicate(stream, name, spec)?;
        first.columns.pop();
        // the time to live is not propagated: downstream it would cause retractions
        Ok(Stream { retention: None, ..first })
    }

    /// Warns if `what` keeps all rows of step `id`, and they come from a deduplication whose keys expire. It is no
    /// error, because the results are right.
    pub(in crate::planner) fn warn_of_repeated_keys(&mut self, id: StepId, what: &str) {
        let mut before = upstream(&self.steps, id, stateless_inputs).map(|id| &self.steps[id]);
        if let Some(step) = before.find(|step| matches!(&step.action, Action::Earliest(spec) if spec.ttl.is_some())) {
            self.warnings.push(format!(
                "step \"{}\" emits a key again after each 'state_ttl', and {what} keeps all of these rows. To get each key once, give \
                 its SELECT the hint /*+ STATE_TTL('alias' = 'off') */",
                step.name
            ));
        }
    }
}
