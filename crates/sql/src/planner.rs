//! Lowers logical plans to steps.
//!
//! A query is lowered from its sources up. A part that is not yet a step is a [`Stream`]: a step, the stateless stages to put on top of
//! it, and the place of each column of the query in its rows. So choosing and renaming columns costs nothing, neighbouring stages end up
//! in one step, and windows are only assigned to rows when something other than a GROUP BY needs them.
//!
//! What a node needs from the steps before it, such as the order of arrival, is decided beforehand: see [`requirements`].

mod aggregates;
mod analytic;
mod collect;
mod extensions;
mod joins;
mod legacy;
mod order;
mod requirements;
mod rows;
mod state;
pub(crate) mod stream;
pub(crate) mod tables;
mod ttl;
mod windows;

use crate::names::from::changelog::ChangelogCall;
use crate::names::from::custom::CustomCall;
use crate::names::from::hints::StateTtl;
use crate::names::from::keyed::KeyedCall;
use crate::names::from::match_rows::MatchRows;
use crate::names::from::windows::WindowAssign;
use crate::names::tables::WorkTable;
use crate::queries::SINGLE_ROW;
use crate::queries::multiset::Multiset;
use crate::text::OnConflict;
use arrow::datatypes::SchemaRef;
use datafusion_common::Column;
use datafusion_expr::Expr as Logical;
use datafusion_expr::logical_plan::{Distinct, EmptyRelation, LogicalPlan, Union};
use highwater_connector::{self as connector, CONNECTOR};
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use highwater_plan::shared_views::OwnView;
use highwater_plan::{Action, Emit, Input, JoinScope, Plan, Rules, Step, StepId, Steps};
use joins::lookup::LookupTable;
pub(crate) use joins::lookup::collect_lookups;
pub(crate) use joins::movable::{JoinNotes, JoinedRows};
use joins::temporal;
use requirements::{Carry, Findings};
pub(crate) use requirements::{Requirements, Root, RootKind};
use sqlparser::tokenizer::Location;
pub(crate) use state::Environment;
use state::{QueryState, SharedParts};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::rc::Rc;
use std::sync::Arc;
use stream::Stream;
use tables::keyed;
use tables::sources::Reader;
use ttl::MixedUnions;
use windows::NumberedWindows;
use windows::late::PLACE;

/// A query whose rows are written to a table.
#[derive(Clone)]
pub(crate) struct Query {
    /// The optimised plan; its columns are those of the table, in type and order.
    pub plan: LogicalPlan,
    /// For a restored query that waits for its windows despite EMIT CHANGES: the plan to try if that one is refused.
    pub fallback: Option<LogicalPlan>,
    /// The table that takes its rows.
    pub table: Rc<connector::Table>,
    /// The columns of `table` that the INSERT leaves out. The plan has NULL in them.
    pub omitted: Vec<usize>,
    /// True if `table` is a materialized view, which is served.
    pub serves: bool,
    /// The start of the INSERT in the text.
    pub at: Location,
    /// True for a SELECT without an INSERT: its rows are printed.
    pub printed: bool,
    /// True for EMIT FINAL: aggregates without windows emit once, at the end of the input.
    pub emit_final: bool,
    /// The place of its ORDER BY without LIMIT: all results are emitted at the end of the input, in that order.
    pub sorted: Option<Location>,
    /// True for EMIT ON WINDOW CLOSE: results are emitted when their windows close and are never retracted.
    pub emit_on_close: bool,
    /// True for EMIT CHANGES: results do not wait for windows to close.
    pub emit_changes: bool,
    /// ALLOWED LATENESS: how long windows stay open after the watermark has reached their end, in microseconds.
    pub lateness: Micros,
    /// LATE INTO: the table for rows that come too late for its windows.
    pub late: Option<Rc<connector::Table>>,
    /// ON CONFLICT: the row that is written if several have the same PRIMARY KEY.
    pub on_conflict: Option<OnConflict>,
    /// True if a hint keeps its joins in the order of the text.
    pub has_fixed_join_order: bool,
}

impl Query {
    /// A query whose rows are printed or kept in memory once its input has ended.
    pub fn at_end(plan: LogicalPlan, table: connector::Table, at: Location) -> Self {
        Query {
            plan,
            fallback: None,
            table: Rc::new(table),
            omitted: Vec::new(),
            serves: false,
            at,
            printed: true,
            emit_final: true,
            sorted: None,
            emit_on_close: false,
            emit_changes: false,
            lateness: 0,
            late: None,
            on_conflict: None,
            has_fixed_join_order: false,
        }
    }

    /// True if its table of late rows has a column for the place that each was read from.
    pub fn needs_places(&self) -> bool {
        self.late.as_ref().is_some_and(|table| table.schema.index_of(PLACE).is_ok())
    }

    /// True if the query reads table `name`.
    pub fn reads(&self, name: &str) -> bool {
        let mut needs = Needs::new();
        collect_needs(&self.plan, &mut needs);
        needs.contains_key(name)
    }
}

/// A table that is written, and all streams that go into it.
#[derive(Clone)]
pub(crate) struct Target {
    pub table: Rc<connector::Table>,
    /// True if it is a materialized view.
    pub serves: bool,
    pub streams: Vec<Stream>,
    /// What the INSERTs fill, by the indexes of their streams. Dead letters and late rows fill all columns.
    pub fillings: BTreeMap<usize, tables::column_lists::Filling>,
    /// The ON CONFLICT of each INSERT that has one.
    pub on_conflict: Vec<OnConflict>,
    /// The start of the first INSERT into it.
    pub at: Location,
}

/// The columns of each table and shared view that some query reads.
pub(crate) type Needs = BTreeMap<String, BTreeSet<usize>>;

/// Adds the columns that `plan` reads to `needs`.
pub(crate) fn collect_needs(plan: &LogicalPlan, needs: &mut Needs) {
    if let LogicalPlan::TableScan(scan) = plan
        && !scan.source.is::<WorkTable>()
    {
        let all = || (0..scan.source.schema().fields().len()).collect();
        needs
            .entry(scan.table_name.table().to_owned())
            .or_default()
            .extend(scan.projection.clone().unwrap_or_else(all));
    }
    for input in plan.inputs() {
        collect_needs(input, needs);
    }
}

/// Lowers queries to the steps of a plan.
#[derive(Clone)]
pub(crate) struct Planner<'a> {
    env: &'a Environment<'a>,
    pub steps: Steps,
    /// Risks of the steps so far, for [`Plan::warnings`].
    warnings: Vec<String>,
    /// The rules of the table, view or query that is being lowered. Parts with different rules share no steps.
    pub rules: Rules,
    query: QueryState,
    tables: Tables,
    shared: SharedParts,
    windows: NumberedWindows,
    mixed_unions: MixedUnions,
    /// The exactly-once file sinks so far, by the identities of their targets.
    file_sinks: BTreeMap<String, String>,
    requirements: Requirements,
    findings: Findings,
    pub joins: JoinNotes,
    /// The projections that give reordered joins their former columns.
    reordered: HashSet<LogicalPlan>,
    /// The materialized views so far.
    own_views: BTreeMap<String, OwnView>,
}

/// The tables and shared views that queries can read.
#[derive(Clone, Default)]
struct Tables {
    /// Those that are scanned, by name and by whether aggregates emit only at the end of the input.
    readers: BTreeMap<(String, bool), Reader>,
    /// Those that can only be looked up by key.
    lookups: BTreeMap<String, LookupTable>,
}

impl<'a> Planner<'a> {
    /// A planner without steps.
    pub fn new(env: &'a Environment<'a>) -> Self {
        Planner {
            env,
            steps: Steps::default(),
            warnings: Vec::new(),
            rules: Rules::default(),
            query: QueryState::default(),
            tables: Tables::default(),
            shared: SharedParts::default(),
            windows: NumberedWindows::default(),
            file_sinks: BTreeMap::new(),
            mixed_unions: MixedUnions::default(),
            requirements: Requirements::default(),
            findings: Findings::default(),
            joins: JoinNotes::default(),
            reordered: HashSet::new(),
            own_views: BTreeMap::new(),
        }
    }

    /// Prepares to lower the queries and shared views `roots`, in which the projections `reordered` follow reordered joins.
    /// All tables must have been added.
    pub fn prepare(&mut self, roots: &[Root], reordered: HashSet<LogicalPlan>) {
        roots.iter().for_each(|root| self.shared.add_reader(root.plan));
        self.reordered = reordered;
        self.derive_requirements(roots);
    }

    /// Begins a pass that meets `requirements`. All tables must have been added, and no view or query.
    pub fn begin_pass(&mut self, requirements: Requirements) -> Result<()> {
        self.requirements = requirements;
        (0..self.steps.len()).try_for_each(|id| self.add_positions_to_source(id))
    }

    /// Adds the steps of a query. Returns its rows and, if it has LATE INTO, those that come too late for its windows, each with the
    /// columns of their table. `locate` puts an error at a place in the text.
    pub fn insert(
        &mut self,
        query: &Query,
        locate: &dyn Fn(Error, Option<Location>) -> Error,
    ) -> Result<(Stream, Vec<Stream>)> {
        self.begin_query(query);
        let stream = self.lower_query(query);
        let QueryState { late, error_location, .. } = self.end_query();
        let stream = stream.map_err(|error| locate(error, error_location))?;
        self.require_renewals(&stream, &query.table.name);
        Ok((stream, late))
    }

    fn lower_query(&mut self, query: &Query) -> Result<Stream> {
        if matches!(query.plan, LogicalPlan::EmptyRelation(EmptyRelation { produce_one_row: false, .. })) {
            let name = &query.table.name;
            self.warnings.push(format!("the query of '{name}' returns no rows, because its WHERE is never true"));
        }
        let mut stream = match query.sorted {
            Some(at) => self.in_order(&query.plan, at)?,
            None => self.lower(&query.plan, query.emit_final)?,
        };
        if query.emit_final && query.sorted.is_none() {
            self.check_bounded(&stream)?;
            let order = self.order_of(&stream);
            self.emit_at_end(&mut stream)?;
            self.sorted(&mut stream, order);
        }
        if (query.late.is_some() || query.lateness > 0) && self.waits_for_windows(stream.base).is_none() {
            return Err(Error::invalid("LATE INTO and ALLOWED LATENESS need a query that waits for windows to close")
                .help("GROUP BY window_start, window_end, or leave LATE INTO and ALLOWED LATENESS out"));
        }
        self.check_emit(query, &stream)?;
        if query.serves {
            self.expire_before_projection(&mut stream)?;
        }
        let positions = if self.query.context.carry == Carry::Nothing { 0 } else { stream.positions().len() };
        if keyed::keeps_first_rows(query.on_conflict, &stream) {
            self.project_with_expiry(&mut stream, query.plan.schema().fields(), positions)?;
        } else {
            self.project_with_positions(&mut stream, query.plan.schema().fields(), positions)?;
        }
        Ok(stream)
    }

    /// The finished plan, not yet checked.
    pub fn finish(mut self) -> Plan {
        self.apply_expression_errors();
        self.choose_initial_results();
        self.bound_present_rows();
        let warnings = [
            self.steps_beyond_state_ttl(),
            self.steps_beyond_ttl_of_union(),
            self.steps_keeping_closed_windows(),
            self.warnings,
        ]
        .concat();
        Plan {
            settings: self.env.settings.clone(),
            steps: self.steps,
            warnings,
            own_views: self.own_views,
            ..Plan::default()
        }
    }

    pub(crate) fn step(
        &mut self,
        name: String,
        action: Action,
        inputs: Vec<Input>,
        schema: SchemaRef,
        emit: Emit,
    ) -> StepId {
        let taken = |name: &str| self.steps.iter().any(|step| step.name == name);
        let name = match taken(&name) {
            false => name,
            true => {
                let numbered = (2..).map(|number| format!("{name} #{number}")).find(|name| !taken(name));
                numbered.expect("there are fewer steps than numbers")
            }
        };
        let lateness =
            inputs.iter().map(|input| self.watermark_lag(input.from)).fold(self.query.context.lateness, Micros::max);
        let grace = Micros::from(self.emits_rows_at_watermark(&action, &inputs));
        self.steps.push(Step { lateness, grace, rules: self.rules, ..Step::new(name, action, inputs, schema, emit) });
        self.steps.len() - 1
    }

    /// Makes the steps from `first` on part of `view`, but for those of a view that it reads.
    fn assign_to_view(&mut self, first: StepId, view: &str) {
        self.steps[first..].iter_mut().for_each(|step| _ = step.view.get_or_insert_with(|| view.to_owned()));
    }

    /// Lag of event time after step `id`, compared with that of its sources: its rows may be so much older than their epoch's watermark.
    pub(crate) fn watermark_lag(&self, id: StepId) -> Micros {
        let delay = match &self.steps[id].action {
            Action::Join(join) if let JoinScope::Interval(bounds) = join.scope => bounds.delay(join.kind),
            _ => 0,
        };
        self.steps[id].lateness.saturating_add(delay).max(self.query.context.lateness)
    }

    /// Lowers `plan`. A part that several others read becomes one step, which they share.
    fn lower_once(&mut self, plan: &LogicalPlan, emit_final: bool) -> Result<Stream> {
        let known = (plan.clone(), emit_final, self.query.context, self.rules);
        if let Some(stream) = self.shared.lowered.get(&known) {
            return Ok(stream.clone());
        }
        // appended rows do not depend on `emit_final`, and a second step would give them other random values
        if let Some(stream) = self.shared.lowered.get(&(plan.clone(), !emit_final, self.query.context, self.rules))
            && stream.emit == Emit::Append
            && self.shares_random_values(plan)
        {
            return Ok(stream.clone());
        }
        let shared = self.shared.has_several_readers(plan);
        let mut stream = self.lower_node(plan, emit_final)?;
        if shared {
            self.materialize(&mut stream)?;
            stream.exclusive = false;
            self.shared.lowered.insert(known, stream.clone());
        }
        Ok(stream)
    }

    fn lower_node(&mut self, plan: &LogicalPlan, emit_final: bool) -> Result<Stream> {
        match plan {
            LogicalPlan::TableScan(scan) => self.scan(scan, emit_final),
            LogicalPlan::SubqueryAlias(alias) if alias.alias.table() == SINGLE_ROW => {
                self.single_row(&alias.input, emit_final)
            }
            LogicalPlan::SubqueryAlias(alias) => {
                let first = self.steps.len();
                let stream = self.lower(&alias.input, emit_final)?;
                // DataFusion's own names of subqueries
                if !alias.alias.table().starts_with("__") {
                    self.assign_to_view(first, alias.alias.table());
                }
                Ok(stream)
            }
            LogicalPlan::Join(join) => self.feeding_windows(None, |planner| planner.join(join, emit_final)),
            LogicalPlan::Window(window) => self.rank(window, None, emit_final),
            LogicalPlan::Filter(filter) => {
                if let Some(stream) = self.first_rows(filter, emit_final)? {
                    return Ok(stream);
                }
                if let Some(stream) = self.filtered_temporal(filter, emit_final)? {
                    return Ok(stream);
                }
                let mut stream = self.lower(&filter.input, emit_final)?;
                self.filter(&mut stream, &filter.predicate, filter.input.schema())?;
                Ok(stream)
            }
            LogicalPlan::Projection(projection) => {
                let rewritten = self.with_indexed_thresholds(projection, emit_final);
                let rewritten = rewritten.or_else(|| self.with_narrow_temporal_filter(projection));
                let input = rewritten.as_ref().unwrap_or(&projection.input);
                let mut stream = self.lower(input, emit_final)?;
                self.project(&mut stream, &projection.expr, input.schema(), plan.schema())?;
                if self.reordered.contains(plan) && !stream.row_places().is_sorted() {
                    // rankings break ties by the columns in their physical order
                    stream.compact();
                    stream.put_first(&stream.row_places());
                }
                Ok(stream)
            }
            LogicalPlan::Unnest(unnest) => {
                let stream = self.lower(&unnest.input, emit_final)?;
                self.unnest(stream, unnest)
            }
            LogicalPlan::Aggregate(aggregate) => {
                if let Some(stream) = self.aggregate_by_arrival(aggregate, emit_final)? {
                    return Ok(stream);
                }
                let stream = self.lower_input(plan, &aggregate.input, emit_final)?;
                self.aggregate_in_input_order(stream, aggregate, emit_final)
            }
            LogicalPlan::Union(Union { inputs, schema }) => {
                let streams = inputs.iter().map(|input| self.lower(input, emit_final)).collect::<Result<_>>()?;
                self.union_with_retention(streams, Arc::new(schema.as_arrow().clone()))
            }
            LogicalPlan::Extension(extension) => {
                if let Some(join) = temporal::temporal(plan) {
                    return self.temporal(join, None, emit_final);
                }
                let node = extension.node.as_any();
                match (node.downcast_ref::<WindowAssign>(), node.downcast_ref::<CustomCall>()) {
                    (Some(assign), _) => self.assign(assign, emit_final),
                    (_, Some(call)) => self.custom(call, emit_final),
                    _ if let Some(hint) = StateTtl::of(plan) => self.hinted(hint, emit_final),
                    _ if let Some(node) = node.downcast_ref::<MatchRows>() => self.matches(plan, node, emit_final),
                    _ if let Some(call) = node.downcast_ref::<KeyedCall>() => self.keyed(plan, call, emit_final),
                    _ if let Some(call) = ChangelogCall::of(plan) => self.changelog_call(plan, call, emit_final),
                    _ if let Some(node) = Multiset::of(plan) => self.multiset(node, emit_final),
                    _ => Err(Error::internal(format!("no step for {}", extension.node.name()))),
                }
            }
            LogicalPlan::RecursiveQuery(query) => self.recurse(query, emit_final),
            LogicalPlan::Limit(limit) => self.limit(limit, emit_final),
            // an ORDER BY that matters is lowered with its LIMIT; this one is left over from DISTINCT ON, whose aggregates have the order
            // themselves
            LogicalPlan::Sort(sort) => self.lower(&sort.input, emit_final),
            LogicalPlan::Distinct(Distinct::All(_)) => Err(Error::internal("DISTINCT is left by the optimiser")),
            LogicalPlan::Values(values) => self.values(Arc::new(values.schema.as_arrow().clone()), &values.values),
            LogicalPlan::EmptyRelation(EmptyRelation { produce_one_row, schema }) => {
                self.values(Arc::new(schema.as_arrow().clone()), &vec![Vec::new(); usize::from(*produce_one_row)])
            }
            LogicalPlan::Subquery(_) => Err(Error::unsupported("this subquery after LATERAL is not supported").help(
                "use the outer query's columns only in equalities in the subquery's WHERE, or write it as a JOIN",
            )),
            other => Err(Error::unsupported(format!("not yet supported: {}", other.display()))),
        }
    }
}

/// The first node at or below `plan` that is no projection and no alias.
fn below_projections(plan: &LogicalPlan) -> &LogicalPlan {
    match plan {
        LogicalPlan::Projection(projection) => below_projections(&projection.input),
        LogicalPlan::SubqueryAlias(alias) => below_projections(&alias.input),
        _ => plan,
    }
}

/// `expr` without its aliases.
pub(crate) fn unaliased(mut expr: &Logical) -> &Logical {
    while let Logical::Alias(alias) = expr {
        expr = &alias.expr;
    }
    expr
}

/// The column that `expr` is, if it is no more than that, perhaps with aliases.
pub(crate) fn bare(expr: &Logical) -> Option<&Column> {
    match expr {
        Logical::Column(column) => Some(column),
        Logical::Alias(alias) => bare(&alias.expr),
        _ => None,
    }
}

pub(crate) fn connector_name(table: &connector::Table) -> &str {
    table.options.text(&CONNECTOR).unwrap_or_default()
}
