//! Gives each stateful step the time to live of its rows.
//!
//! Under `state_ttl` a stream carries its [`Retention`] and a column from which that counts, hidden if no query reads it, up to the step
//! that retracts its rows. Flink's time to live needs no column, and holds for every step whose rows have no retention of their own.

use crate::names::from::hints::{Retention, StateTtl};
use crate::names::values::row_key::is_row_key;
use crate::planner::Planner;
use crate::planner::requirements::Requirement;
use crate::planner::stream::{Bound, Place, ProjectBuilder, Role, Stream};
use crate::planner::windows::assign_windows;
use crate::text::settings::Dialect;
use arrow::datatypes::{Fields, SchemaRef};
use datafusion_expr::Expr as Logical;
use datafusion_expr::logical_plan::LogicalPlan;
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use highwater_functions::volatile::has_part;
use highwater_plan::expr::Expr;
use highwater_plan::{
    Action, Aggregation, CollectionInputStep, Emit, Expiry, Grouping, Input, JoinKind, JoinScope, JoinStep, Old, Past,
    PresentEpochs, ReduceStep, Reduction, Route, Step, StepId, Ttl, stateless_inputs, upstream,
};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The names of hidden [`Stream::expiry_columns`].
pub(in crate::planner) const EXPIRY_COLUMNS: [&str; 2] = ["expiry time", "unshifted expiry time"];

impl Planner<'_> {
    /// The setting `state_ttl`, or what old rules take for it.
    pub(in crate::planner) fn state_ttl(&self) -> Option<Duration> {
        self.env.settings.state_ttl.or(self
            .env
            .settings
            .forget_after
            .filter(|_| self.rules.has(Old::FlinkTtlByEventTime)))
    }

    /// The time to live of the rows of `stream` by event time, if they have one and a column for it.
    pub(in crate::planner) fn ttl(stream: &Stream) -> Option<Ttl> {
        let Some(Retention::For(keep)) = stream.retention else { return None };
        stream.expiry_column().map(|time| Ttl { time, keep, admit: keep })
    }

    /// As [`Planner::ttl`], but refuses rows that have lost their event time. `what` names the step that keeps them.
    pub(in crate::planner) fn required_ttl(&self, stream: &Stream, what: &str) -> Result<Option<Ttl>> {
        let ttl = Planner::ttl(stream);
        let is_local =
            |ttl: Ttl| matches!(stream.roles[ttl.time], Role::Window(id, Bound::End) if self.windows[id].local);
        if ttl.is_none_or(is_local) && self.inherited_retention(stream).is_some() {
            return Err(Error::invalid(format!("a state TTL cannot bound {what}: its input has no event time any more")).help(
                "give the input event time, as MATCH_ROWTIME() and window_time do; or keep its rows for ever: SELECT /*+ STATE_TTL('alias' = 'off') */",
            ));
        }
        Ok(ttl)
    }

    /// The retention of append-only results that are made of the rows of `stream`.
    pub(in crate::planner) fn inherited_retention(&self, stream: &Stream) -> Option<Retention> {
        stream.retention.filter(|retention| matches!(retention, Retention::For(_)) && !self.rules.has(Old::FewerTtls))
    }

    /// The maximum `state_ttl` over the rows of `stream`, for a step that cannot track it per row.
    pub(in crate::planner) fn longest_ttl(&self, stream: &Stream) -> Option<Micros> {
        match self.inherited_retention(stream).and(stream.longest_retention()) {
            Some(Retention::For(keep)) => Some(keep),
            _ => None,
        }
    }

    /// Flink's time to live for state that is made of the rows of `stream`. Like a batch job there, a query that is answered at the end of
    /// its input forgets nothing.
    pub(in crate::planner) fn forgets_after(&self, stream: &Stream) -> Option<Micros> {
        if self.rules.has(Old::FlinkTtlByEventTime)
            || (self.query.emits_at_end && self.unbounded_table(stream).is_none())
        {
            return None;
        }
        match (
            stream.retention.or(self.query.hinted_ttl.map(Retention::Forget)),
            Retention::from(self.env.settings.forget_after),
        ) {
            (Some(Retention::Forget(ttl)), _) | (None, Retention::For(ttl)) => Some(ttl),
            _ => None,
        }
    }

    /// True if the results over `stream` go to a join that forgets them, and may be updates.
    pub(in crate::planner) fn renews_joined_rows(&self, stream: &Stream) -> bool {
        self.query.feeds_join
            && !self.query.context.append_only
            && !self.rules.has(Old::NoRenewals)
            && self.forgets_after(stream).is_some()
    }

    /// Records a [`Requirement::Renewals`] for each keyless changelog that feeds a step with Flink's TTL upstream of `stream`.
    pub(in crate::planner) fn require_renewals(&mut self, stream: &Stream, written: &str) {
        if self.rules.has(Old::NoRenewals) {
            return;
        }
        let forgetting = upstream(&self.steps, stream.base, |step| &step.inputs).filter(|id| self.steps[*id].forgets());
        for read in Vec::from_iter(forgetting.flat_map(|id| self.keyless_change_streams(id))) {
            self.require(Requirement::Renewals { read, written: written.to_owned() });
        }
    }

    /// Warns if `side` of a join comes from a DISTINCT that does not [renew](Planner::renews_joined_rows) its rows there.
    pub(in crate::planner) fn warn_of_forgotten_keys(&mut self, side: &Stream) {
        let mut before = upstream(&self.steps, side.base, stateless_inputs).map(|id| &self.steps[id]);
        if let Some(step) = before.find(|step| step.keeps_distinct_keys() && step.forgets()) {
            self.warnings.push(format!(
                "step \"{}\" emits a key once, so the downstream join forgets the key after its time to live, even if it keeps coming. \
                 Write IN or EXISTS over the rows without DISTINCT",
                step.name
            ));
        }
    }

    /// Refuses `exprs` if they compute the domain of a correlated subquery from rows that are forgotten. Its steps would forget a value
    /// while new outer rows still have it.
    pub(in crate::planner) fn refuse_forgotten_domain(&self, stream: &Stream, exprs: &[Logical]) -> Result<()> {
        if self.forgets_after(stream).is_none() || !exprs.iter().any(|expr| has_part(expr, is_row_key)) {
            return Ok(());
        }
        Err(Error::unsupported("this correlated subquery is not supported with 'table.exec.state.ttl', as Flink's time to live would expire state that new outer rows still need")
            .help("use the outer query's columns only in equalities in the subquery's WHERE, or SET 'state_ttl' instead"))
    }

    /// Lets step `id`, whose state is by the keys of its route, forget keys if the rows of `stream` have Flink's time to live.
    pub(in crate::planner) fn set_forgetting(&mut self, id: StepId, stream: &Stream) {
        self.steps[id].expiry = self.forgets_after(stream).map(|ttl| Expiry::Forget([Some(ttl); 2]));
    }

    /// As [`Planner::set_forgetting`], for a step that can also let rows expire by event time.
    pub(in crate::planner) fn set_expiry(&mut self, id: StepId, stream: &Stream) {
        match self.longest_ttl(stream) {
            Some(keep) => self.steps[id].expiry = Some(Expiry::Rows(keep)),
            None => self.set_forgetting(id, stream),
        }
    }

    /// As [`Planner::set_expiry`], for window functions over event time that keep the `past` rows.
    pub(in crate::planner) fn set_expiry_of_frames(&mut self, id: StepId, past: Past, stream: &Stream) {
        match past {
            Past::Rows(0) | Past::Ttl(_) => {}
            // Flink's time to live is for state that no watermark bounds
            Past::Time(_) if self.forgets_after(stream).is_some() => {}
            _ => self.set_expiry(id, stream),
        }
    }

    /// Keeps the newest rows that step `id` passes on from being forgotten: a temporal join reads them as a whole table.
    pub(in crate::planner) fn keep_whole_table(&mut self, id: StepId) {
        match self.steps[id].action {
            Action::Upsert { .. } => self.steps[id].expiry = None,
            Action::Transform(_) | Action::Union | Action::KeptResults(_) => {
                self.steps[id].inputs.clone().into_iter().for_each(|input| self.keep_whole_table(input.from));
            }
            _ => {}
        }
    }

    /// The retention that `hint` means in the pipeline's dialect.
    pub(in crate::planner) fn retention_by(&self, hint: &StateTtl) -> Retention {
        let is_flinks = self.env.dialect == Dialect::Flink && !self.rules.has(Old::FlinkTtlByEventTime);
        match hint.retention {
            Retention::For(ttl) if is_flinks => Retention::Forget(ttl),
            other => other,
        }
    }

    /// The rows of a relation with the retention that a STATE_TTL hint gives them.
    pub(in crate::planner) fn hinted(&mut self, hint: &StateTtl, emit_final: bool) -> Result<Stream> {
        let mut stream = match self.retention_by(hint) {
            retention @ Retention::Forget(_) => {
                return Ok(Stream { retention: Some(retention), ..self.lower(&hint.input, emit_final)? });
            }
            Retention::For(_) => self.lower_with_retention(&hint.input, hint.retention, emit_final)?,
            _ => {
                // rows that a hint keeps need no warning
                let unions = self.mixed_unions.partly_expiring.len();
                let stream = self.lower(&hint.input, emit_final)?;
                self.mixed_unions.partly_expiring.truncate(unions);
                stream
            }
        };
        stream.retention = Some(hint.retention);
        if matches!(hint.retention, Retention::For(_)) && stream.expiry_column().is_none() {
            return Err(Error::invalid("the hint STATE_TTL needs event time, and the input that it names has none")
                .help("declare a WATERMARK in CREATE TABLE, and have the query select its column"));
        }
        Ok(stream)
    }

    /// Lowers `plan` with a `retention` from below its filters, projections and unions, which would else drop the event time.
    fn lower_with_retention(&mut self, plan: &LogicalPlan, retention: Retention, emit_final: bool) -> Result<Stream> {
        match plan {
            LogicalPlan::SubqueryAlias(alias) => self.lower_with_retention(&alias.input, retention, emit_final),
            LogicalPlan::Projection(projection) => {
                let mut stream = self.lower_with_retention(&projection.input, retention, emit_final)?;
                self.project(&mut stream, &projection.expr, projection.input.schema(), plan.schema())?;
                Ok(stream)
            }
            LogicalPlan::Filter(filter) if passes_hint_on(plan) => {
                let mut stream = self.lower_with_retention(&filter.input, retention, emit_final)?;
                self.filter(&mut stream, &filter.predicate, filter.input.schema())?;
                Ok(stream)
            }
            LogicalPlan::Union(union) => {
                let streams = union.inputs.iter().map(|input| self.lower_with_retention(input, retention, emit_final));
                let streams = streams.collect::<Result<_>>()?;
                self.union_with_retention(streams, Arc::new(union.schema.as_arrow().clone()))
            }
            _ => Ok(Stream { retention: Some(retention), ..self.lower(plan, emit_final)?.with_single_ttl() }),
        }
    }

    /// Lets the rows of each of the windows `id` expire together. One by one they would leave the results of part of a window.
    pub(in crate::planner) fn expire_windows_together(&self, stream: &mut Stream, id: usize) {
        let expires_by_row = stream.expiry_column().is_some_and(|time| stream.roles[time] == Role::Time);
        if expires_by_row && !self.rules.has(Old::RowsExpireInWindows) {
            stream.expire_with_window(id);
        }
    }

    /// Lets the rows of `stream` expire now, if the column from which their time to live counts is not one of the query's.
    pub(in crate::planner) fn expire_before_projection(&mut self, stream: &mut Stream) -> Result<()> {
        let time = stream.expiry_column().filter(|_| self.inherited_retention(stream).is_some());
        if time.is_none_or(|time| stream.columns.contains(&Place::Row(time))) {
            return Ok(());
        }
        assign_windows(self, stream)?;
        stream.compact();
        self.materialize(stream)?;
        let all = Route::Key((0..stream.rows.fields().len()).collect());
        stream.base = self.collection_input(stream, all, "a view", None)?;
        stream.emit = Emit::Updating;
        stream.retention = None;
        stream.exclusive = false;
        Ok(())
    }

    /// As [`Planner::project_with_positions`], and keeps the column from which the time to live counts.
    pub(in crate::planner) fn project_with_expiry(
        &mut self,
        stream: &mut Stream,
        fields: &Fields,
        positions: usize,
    ) -> Result<()> {
        assign_windows(self, stream)?;
        let (mut times, width) = (stream.expiry_columns(), stream.columns.len());
        times.retain(|time| !stream.columns.contains(&Place::Row(*time)));
        let hidden =
            times.iter().zip(EXPIRY_COLUMNS).map(|(time, name)| stream.rows.field(*time).clone().with_name(name));
        let fields = fields.iter().cloned().chain(hidden.map(Arc::new)).collect();
        stream.columns.extend(times.into_iter().map(Place::Row));
        self.project_with_positions(stream, &fields, positions)?;
        stream.columns.truncate(width);
        Ok(())
    }

    /// Appends the [`Stream::expiry_columns`] that the `output` of a join lacks. Returns their indexes there.
    pub(in crate::planner) fn add_expiry_columns(&self, stream: &Stream, output: &mut Vec<usize>) -> Range<usize> {
        let (mut times, start) = (stream.expiry_columns(), output.len());
        times.retain(|time| self.inherited_retention(stream).is_some() && !output.contains(time));
        output.extend(times);
        start..output.len()
    }

    /// Propagates the state TTL of an append-only join's probe side to its output. Returns the TTL, and the indexes of the event-time columns
    /// that had to be added to the output for it. `first` is the edge from the left input, if the caller has built the edges.
    pub(in crate::planner) fn carry_retention(
        &self,
        streams: &[Stream; 2],
        join_spec: &mut JoinStep,
        first: Option<&Input>,
    ) -> (Option<Retention>, Range<usize>) {
        let passes = |input: &Input| {
            let action = &self.steps[input.from].action;
            matches!(action, Action::CollectionInput(CollectionInputStep { presence: PresentEpochs::Own, .. }))
        };
        let side = match join_spec.scope {
            // the bounds of the windows are in the output
            JoinScope::InWindows(_) => {
                return (self.inherited_retention(&streams[usize::from(join_spec.kind == JoinKind::Right)]), 0..0);
            }
            JoinScope::WithTable { table } => 1 - table,
            JoinScope::AsOf(_) => 0,
            JoinScope::Always if first.is_some_and(passes) => 0,
            JoinScope::Interval(_) | JoinScope::Always | JoinScope::Remembered => return (None, 0..0),
        };
        let before = side * join_spec.sides[0].output.len();
        let hidden = self.add_expiry_columns(&streams[side], &mut join_spec.sides[side].output);
        (self.inherited_retention(&streams[side]), before + hidden.start..before + hidden.end)
    }

    /// Adds both halves of an aggregate over `input`. Without windows it has the time to live of these rows.
    pub(in crate::planner) fn aggregate_with_retention(
        &mut self,
        name: &str,
        aggregation: &Arc<Aggregation>,
        input: &Stream,
        rows: SchemaRef,
        emit: Emit,
    ) -> Result<StepId> {
        let is_updating = aggregation.grouping == Grouping::Updating;
        let expires = is_updating && self.inherited_retention(input).is_some();
        let Some(Ttl { time, keep, .. }) = (if expires { self.required_ttl(input, "an aggregate")? } else { None })
        else {
            let id = self.two_phase_aggregate(name, aggregation, input.base, rows, emit)?;
            if is_updating {
                self.set_forgetting(id, input);
            }
            return Ok(id);
        };
        let grouping = Grouping::Windowed { time, windows: Expiry::panes(keep) };
        let in_panes = Arc::new(Aggregation { grouping, ..aggregation.as_ref().clone() });
        let id = self.two_phase_aggregate(name, &in_panes, input.base, rows, emit)?;
        self.steps[id].action = Action::Aggregate(Arc::clone(aggregation));
        self.steps[id].expiry = Some(Expiry::Rows(keep));
        Ok(id)
    }

    /// Adds a step by which the rows of `stream` enter collections. It forgets the rows of a key of `route` together, by retracting them.
    pub(in crate::planner) fn forgetting_input(&mut self, stream: &Stream, route: Route) -> StepId {
        let name = format!("keep {}", self.steps[stream.base].name);
        let action = Action::CollectionInput(CollectionInputStep::default());
        let id =
            self.step(name, action, vec![Input { from: stream.base, route }], Arc::clone(&stream.rows), Emit::Updating);
        self.set_forgetting(id, stream);
        id
    }

    /// Adds a reduction that forgets keys, and a step behind it that leaves their results alone.
    pub(in crate::planner) fn forgetting_reduce(
        &mut self,
        stream: &Stream,
        spec: ReduceStep,
        name: String,
        rows: &SchemaRef,
    ) -> Stream {
        let of_input = Route::by_key(spec.keys.clone());
        let of_results = match spec.reduction {
            Reduction::Aggregate(_) => Route::by_key((0..spec.keys.len()).collect()),
            Reduction::First { .. } | Reduction::Over { .. } => of_input.clone(),
        };
        let held = self.forgetting_input(stream, of_input.clone());
        let kept = Input { from: held, route: Route::Forward };
        let reduced =
            self.step(name.clone(), Action::Reduce(Arc::new(spec)), vec![kept], Arc::clone(rows), Emit::Updating);
        let inputs = vec![
            Input { from: reduced, route: of_results },
            Input { from: stream.base, route: of_input.clone() },
            Input { from: held, route: of_input },
        ];
        let base =
            self.step(format!("changes of {name}"), Action::OfTouchedKeys, inputs, Arc::clone(rows), Emit::Updating);
        Stream::of_step(base, Arc::clone(rows), Emit::Updating)
    }

    /// The step from which a join that forgets reads `stream`, whose own rows may expire by event time instead, or be kept.
    pub(in crate::planner) fn forgetting_join_input(
        &mut self,
        stream: &Stream,
        route: Route,
        what: &str,
    ) -> Result<StepId> {
        if self.inherited_retention(stream).is_some() {
            return self.collection_input(stream, route, what, None);
        }
        if self.forgets_after(stream).is_none() {
            self.refuse_unbounded(stream.base, what)?;
        }
        Ok(stream.base)
    }

    /// A warning for each step that keeps state for ever although `state_ttl` is set, because an unbounded table has no watermark.
    pub(in crate::planner) fn steps_beyond_state_ttl(&self) -> Vec<String> {
        let warning = |step: &Step| {
            let input = input_kept_in_state(step).filter(|_| !step.forgets())?;
            let table =
                self.sources_of(input.from).into_iter().find_map(|source| match &self.steps[source].action {
                    Action::Source(source) if source.time.is_none() && !source.source.bounded() => Some(&source.table),
                    _ => None,
                })?;
            Some(format!(
                "'state_ttl' does not bound step \"{}\": it goes by event time, and table '{table}' has no WATERMARK",
                step.name
            ))
        };
        self.steps.iter().filter(|_| self.env.settings.state_ttl.is_some()).filter_map(warning).collect()
    }
}

impl Stream {
    /// Lets the time to live count from the `window_time` of the windows `id`, if the rows have it.
    pub(in crate::planner) fn expire_with_window(&mut self, id: usize) {
        let Some(time) = self.roles.iter().position(|role| *role == Role::Window(id, Bound::Time)) else { return };
        let (mut builder, field) = (ProjectBuilder::of_all(self), Arc::clone(&self.rows.fields()[time]));
        builder.add(Expr::column(field.name(), time), field, Role::Expiry);
        builder.apply(self);
    }
}

/// The input whose rows or keys only a TTL removes from the state of `step`.
pub(super) fn input_kept_in_state(step: &Step) -> Option<&Input> {
    let is_kept = match &step.action {
        Action::Aggregate(spec) => spec.grouping == Grouping::Updating,
        Action::CollectionInput(spec) => spec.presence == PresentEpochs::Before && spec.ttl.is_none(),
        Action::OverTime(spec) => matches!(spec.past, Past::Rows(1..) | Past::All),
        Action::Match(spec) => spec.within.is_none(),
        Action::Join(_) => step.is_temporal_join(),
        action => matches!(action, Action::Top(_) | Action::Earliest(_) | Action::Keyed(_)),
    };
    step.inputs.last().filter(|_| is_kept)
}

/// True if the retention of a hint above `plan` is given to the inputs of `plan`.
pub(in crate::planner) fn passes_hint_on(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Filter(filter) => is_plain(&filter.input),
        _ => matches!(plan, LogicalPlan::SubqueryAlias(_) | LogicalPlan::Projection(_) | LogicalPlan::Union(_)),
    }
}

/// True unless a filter above `plan` may be lowered together with a ranking or a temporal join in it.
fn is_plain(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::SubqueryAlias(_) | LogicalPlan::Projection(_) => plan.inputs().into_iter().all(is_plain),
        LogicalPlan::Window(_) | LogicalPlan::Extension(_) => false,
        _ => true,
    }
}
