//! Lowers logical plans to steps.
//!
//! A query is lowered from its sources up. A part that is not yet a step is a [`Stream`]: a step, the stateless stages to put on top of
//! it, and the place of each column of the query in its rows. So choosing and renaming columns costs nothing, neighbouring stages end up
//! in one step, and windows are only assigned to rows when something other than a GROUP BY needs them.

mod aggregates;
mod analytic;
mod collect;
mod extensions;
mod joins;
mod order;
mod rows;
pub(crate) mod stream;
pub(crate) mod tables;
mod ttl;
mod windows;

use crate::names::from::custom::CustomCall;
use crate::names::from::hints::StateTtl;
use crate::names::from::keyed::KeyedCall;
use crate::names::from::match_recognize::MatchRows;
use crate::names::from::windows::WindowAssign;
use crate::names::tables::WorkTable;
use crate::queries::SINGLE_ROW;
use crate::queries::multiset::Multiset;
use crate::text::OnConflict;
use crate::text::settings::Dialect;
use arrow::datatypes::SchemaRef;
use datafusion_common::Column;
use datafusion_expr::Expr as Logical;
use datafusion_expr::logical_plan::{Distinct, EmptyRelation, LogicalPlan, Union};
use highwater_connector::{self as connector, CONNECTOR};
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use highwater_plan::Connectors;
use highwater_plan::{Action, CollectionInputStep, Emit, Input, JoinScope, Plan, Rules, Settings, Step, StepId, Zone};
use joins::lookup::LookupTable;
pub(crate) use joins::lookup::collect_lookups;
use joins::temporal;
use order::positions::Carry;
pub(crate) use order::positions::Demands;
use sqlparser::tokenizer::Location;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;
use stream::Stream;
use tables::keyed;
use windows::WindowTraits;
use windows::late::{PLACE, WindowOptions};

/// A query whose rows are written to a table.
pub(crate) struct Query {
    /// The optimised plan; its columns are those of the table, in type and order.
    pub plan: LogicalPlan,
    /// The table that takes its rows.
    pub table: Rc<connector::Table>,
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
}

impl Query {
    /// A query whose rows are printed or kept in memory once its input has ended.
    pub fn at_end(plan: LogicalPlan, table: connector::Table, at: Location) -> Self {
        Query {
            plan,
            table: Rc::new(table),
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
pub(crate) struct Target {
    pub table: Rc<connector::Table>,
    /// True if it is a materialized view.
    pub serves: bool,
    pub streams: Vec<Stream>,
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

/// Counts for each distinct part of `plan` how many other parts read it.
fn count_uses(plan: &LogicalPlan, uses: &mut HashMap<LogicalPlan, usize>) {
    let count = uses.entry(plan.clone()).or_default();
    *count += 1;
    if *count == 1 {
        for input in plan.inputs() {
            count_uses(input, uses);
        }
    }
}

/// Lowers queries to the steps of a plan.
pub(crate) struct Planner<'a> {
    settings: &'a Settings,
    connectors: &'a dyn Connectors,
    pub steps: Vec<Step>,
    /// The rules of the table, view or query that is being lowered. Parts with different rules share no steps.
    pub rules: Rules,
    /// The readers of tables and shared views, by name and by whether aggregates emit only at the end of the input.
    readers: BTreeMap<(String, bool), Reader>,
    /// Tables that can only be looked up by key, not scanned.
    lookup_tables: BTreeMap<String, LookupTable>,
    /// Number of readers of each distinct part, in all queries.
    uses: HashMap<LogicalPlan, usize>,
    /// Parts that are lowered already, by whether their aggregates emit only at the end of the input, and by their window options.
    lowered: HashMap<(LogicalPlan, bool, WindowOptions, Rules), Stream>,
    /// The steps that keep rows for collections, by input step, retention and watermark lag.
    collection_inputs: HashMap<(StepId, CollectionInputStep, Micros, Rules), StepId>,
    /// For unions whose parts have different times to live: the parts that have none.
    parts_without_ttl: HashMap<StepId, Vec<StepId>>,
    /// The unions of rows with a `state_ttl` and rows that have a watermark but never expire, each with the table of the latter.
    partly_expiring_unions: Vec<(StepId, String)>,
    /// The recursions that are being lowered, innermost last: name, and the rows of the previous round.
    rounds: Vec<(String, Stream)>,
    /// The window options of the query that is being lowered.
    window_options: WindowOptions,
    /// Late rows of that query, so far.
    late: Vec<Stream>,
    /// The number of the newest windows: each assignment of windows has its own, see [`Role::Window`].
    windows: usize,
    /// The properties of windows, by their numbers.
    window_traits: BTreeMap<usize, WindowTraits>,
    /// Flink's `table.local-time-zone`; None for UTC.
    zone: Option<Zone>,
    /// The tables and shared views whose queries are planned as [`WindowOptions::append_only`].
    append_only: BTreeSet<String>,
    /// The table of each query that writes changes with `ON CONFLICT DO NOTHING`.
    tables_of_first_rows: Vec<String>,
    /// The place in the text that the last error is about, if one closer than its statement is known.
    error_location: Option<Location>,
    /// The dialect whose rules for windows apply: see [`flink_windows`](windows::flink_windows).
    dialect: Dialect,
    /// The parts of the pipeline that need the positions of rows.
    pub demands: Demands,
    /// True if the definition sets `idle_timeout`, even to `off`.
    pub is_idle_timeout_set: bool,
    /// Risks of the steps so far, for [`Plan::warnings`].
    warnings: Vec<String>,
    /// True while a query is lowered whose results are emitted at the end of its input.
    emits_at_end: bool,
    /// True while a side of a join is lowered, unless that is a join with a table that ends.
    feeds_join: bool,
    /// True while lowering the input of an OVER that is partitioned by `window_start`, `window_end` or `window_time`.
    feeds_window_partitions: bool,
    /// Flink's time to live from a hint, while the steps that replace one aggregate are lowered.
    hinted_ttl: Option<Micros>,
}

/// A table or shared view that can be scanned.
#[derive(Clone)]
struct Reader {
    stream: Stream,
    /// For each column of the table: its index in the stream's rows, if some query needs it.
    columns: Vec<Option<usize>>,
    /// The plan of a view, which gives the needed columns.
    plan: Option<LogicalPlan>,
}

impl<'a> Planner<'a> {
    /// A planner without steps.
    pub fn new(settings: &'a Settings, connectors: &'a dyn Connectors) -> Self {
        Planner {
            settings,
            connectors,
            steps: Vec::new(),
            rules: Rules::default(),
            readers: BTreeMap::new(),
            lookup_tables: BTreeMap::new(),
            uses: HashMap::new(),
            lowered: HashMap::new(),
            collection_inputs: HashMap::new(),
            parts_without_ttl: HashMap::new(),
            partly_expiring_unions: Vec::new(),
            rounds: Vec::new(),
            window_options: WindowOptions::default(),
            late: Vec::new(),
            windows: 0,
            window_traits: BTreeMap::new(),
            zone: None,
            append_only: BTreeSet::new(),
            tables_of_first_rows: Vec::new(),
            error_location: None,
            dialect: Dialect::default(),
            demands: Demands::default(),
            is_idle_timeout_set: false,
            warnings: Vec::new(),
            emits_at_end: false,
            feeds_join: false,
            feeds_window_partitions: false,
            hinted_ttl: None,
        }
    }

    /// Plans windows as they are in `dialect`.
    pub fn set_dialect(&mut self, dialect: Dialect) {
        self.dialect = dialect;
    }

    /// Sets the zone of windows that go by local time.
    pub fn set_zone(&mut self, zone: Option<Zone>) {
        self.zone = zone;
    }

    /// Plans the queries of the tables and shared views with these `names` as append-only where they can be.
    pub fn set_append_only(&mut self, names: BTreeSet<String>) {
        self.append_only = names;
    }

    /// Counts which parts `plan` shares with other queries. Must be called for all queries before the first is lowered.
    pub fn count_readers(&mut self, plan: &LogicalPlan) {
        count_uses(plan, &mut self.uses);
    }

    /// Adds the steps of a query. Returns its rows and, if it has LATE INTO, those that come too late for its windows, each with the
    /// columns of their table. `locate` puts an error at a place in the text.
    pub fn insert(
        &mut self,
        query: &Query,
        locate: &dyn Fn(Error, Option<Location>) -> Error,
    ) -> Result<(Stream, Vec<Stream>)> {
        self.error_location = None;
        self.late.clear();
        self.emits_at_end = query.emit_final || query.sorted.is_some();
        let carry = self.demands.of_sink(&query.table.name);
        let (places, append_only) = (query.needs_places(), self.append_only.contains(&query.table.name));
        let keeps_first_rows_of = (query.on_conflict == Some(OnConflict::Nothing) && carry == Carry::All).then(|| {
            self.tables_of_first_rows.push(query.table.name.clone());
            self.tables_of_first_rows.len() - 1
        });
        self.window_options = WindowOptions {
            lateness: query.lateness,
            places,
            carry,
            append_only,
            keeps_first_rows_of,
            feeds_windows: None,
            skips_renewals: self.demands.skips_renewals(&query.table.name),
        };
        let stream = self.query(query).map_err(|error| locate(error, self.error_location))?;
        self.demand_renewals(&stream, &query.table.name);
        self.window_options = WindowOptions::default();
        self.emits_at_end = false;
        Ok((stream, std::mem::take(&mut self.late)))
    }

    fn query(&mut self, query: &Query) -> Result<Stream> {
        if matches!(query.plan, LogicalPlan::EmptyRelation(EmptyRelation { produce_one_row: false, .. })) {
            return Err(Error::invalid("the query returns no rows: its WHERE is never true")
                .help("leave it out; LIMIT 0 returns no rows either"));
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
        let positions = if self.window_options.carry == Carry::Nothing { 0 } else { stream.positions().len() };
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
        self.begin_joined_aggregates_with_results();
        self.bound_present_rows();
        let warnings = [self.steps_beyond_state_ttl(), self.steps_beyond_ttl_of_union(), self.warnings].concat();
        Plan {
            settings: self.settings.clone(),
            steps: self.steps,
            choices: Default::default(),
            notes: Vec::new(),
            warnings,
            view_planner: None,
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
            inputs.iter().map(|input| self.watermark_lag(input.from)).fold(self.window_options.lateness, Micros::max);
        self.steps.push(Step {
            name,
            action,
            inputs,
            schema,
            emit,
            lateness,
            zone: None,
            expiry: None,
            begins_with_result: false,
            rules: self.rules,
            view: None,
        });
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
        self.steps[id].lateness.saturating_add(delay).max(self.window_options.lateness)
    }

    /// Lowers `plan`. A part that several others read becomes one step, which they share.
    fn lower_once(&mut self, plan: &LogicalPlan, emit_final: bool) -> Result<Stream> {
        let known = (plan.clone(), emit_final, self.window_options, self.rules);
        if let Some(stream) = self.lowered.get(&known) {
            return Ok(stream.clone());
        }
        // appended rows do not depend on `emit_final`, and a second step would give them other random values
        if let Some(stream) = self.lowered.get(&(plan.clone(), !emit_final, self.window_options, self.rules))
            && stream.emit == Emit::Append
            && self.shares_random_values(plan)
        {
            return Ok(stream.clone());
        }
        let shared = self.uses.get(plan).is_some_and(|uses| *uses > 1);
        let mut stream = self.lower_node(plan, emit_final)?;
        if shared {
            self.materialize(&mut stream)?;
            stream.exclusive = false;
            self.lowered.insert(known, stream.clone());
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
                let mut stream = self.lower(&projection.input, emit_final)?;
                self.project(&mut stream, &projection.expr, projection.input.schema(), plan.schema())?;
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
                self.aggregate(stream, aggregate, emit_final)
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
            LogicalPlan::Subquery(_) => Err(Error::invalid("this subquery after LATERAL is not supported").help(
                "use the outer query's columns only in equalities in the subquery's WHERE, or write it as a JOIN",
            )),
            other => Err(Error::invalid(format!("not yet supported: {}", other.display()))),
        }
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
