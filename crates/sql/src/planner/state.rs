//! The parts of the [`Planner`]'s state that several of its subjects use.

use super::requirements::{Carry, WindowInput};
use super::stream::Stream;
use super::{Planner, Query};
use crate::text::OnConflict;
use crate::text::settings::Dialect;
use datafusion_expr::logical_plan::LogicalPlan;
use highwater_connector::{Sink, SinkInput, Table};
use highwater_core::error::Result;
use highwater_core::time::Micros;
use highwater_plan::{CollectionInputStep, Connectors, Rules, Settings, StepId, Zone};
use sqlparser::tokenizer::Location;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// What is the same for all queries of a pipeline.
pub(crate) struct Environment<'a> {
    pub settings: &'a Settings,
    pub connectors: &'a dyn Connectors,
    pub dialect: Dialect,
    /// True if queries with the current rules have PostgreSQL's values.
    pub has_postgres_values: bool,
    /// The tables and views with [`Fallback::TiesByValue`](highwater_plan::Fallback::TiesByValue).
    pub ties_by_value: BTreeSet<&'a str>,
    /// True in a query of views.
    pub reads_served_views: bool,
    /// Flink's `table.local-time-zone`; None for UTC.
    pub zone: Option<Zone>,
    /// True if the definition sets `idle_timeout`, even to `off`.
    pub is_idle_timeout_set: bool,
    /// The last sink that was made for each table.
    pub sinks: RefCell<BTreeMap<String, MadeSink>>,
}

type MadeSink = (SinkInput, Arc<dyn Sink>);

impl Environment<'_> {
    /// The sink that writes `input` to `table`. Its connector is asked again only for another input.
    pub fn sink(&self, table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
        let mut sinks = self.sinks.borrow_mut();
        if let Some((known, sink)) = sinks.get(&table.name)
            && known == input
        {
            return Ok(Arc::clone(sink));
        }
        let sink = self.connectors.sink(table, input)?;
        sinks.insert(table.name.clone(), (input.clone(), Arc::clone(&sink)));
        Ok(sink)
    }
}

/// The subplans and steps that several readers share.
#[derive(Clone, Default)]
pub(super) struct SharedParts {
    /// The number of readers of each distinct subplan, in all queries.
    uses: HashMap<LogicalPlan, usize>,
    /// The subplans that are lowered already. The flag is true if their aggregates emit only at the end of the input.
    pub lowered: HashMap<(LogicalPlan, bool, Context, Rules), Stream>,
    /// The steps that keep rows for collections, by input step, retention and watermark lag.
    pub collection_inputs: HashMap<(StepId, CollectionInputStep, Micros, Rules), StepId>,
}

impl SharedParts {
    /// Counts one more reader of `plan`.
    pub fn add_reader(&mut self, plan: &LogicalPlan) {
        let count = self.uses.entry(plan.clone()).or_default();
        *count += 1;
        if *count == 1 {
            plan.inputs().into_iter().for_each(|input| self.add_reader(input));
        }
    }

    pub fn has_several_readers(&self, plan: &LogicalPlan) -> bool {
        self.uses.get(plan).is_some_and(|uses| *uses > 1)
    }
}

/// The query or shared view that is being lowered.
#[derive(Clone, Default)]
pub(super) struct QueryState {
    /// A number that no other query has.
    number: usize,
    /// The name of the view, or of the table that the query writes.
    pub name: String,
    pub context: Context,
    /// True if the values of rows break their ties, and not their positions.
    pub has_ties_by_value: bool,
    /// True if it is the query of a materialized view.
    pub serves: bool,
    /// True if its results are emitted at the end of its input.
    pub emits_at_end: bool,
    /// Its late rows, so far.
    pub late: Vec<Stream>,
    /// The tables and views that it has scanned with [`Carry::All`], so far.
    pub ordered_scans: Vec<String>,
    /// The recursions that are being lowered, innermost last: name, and the rows of the previous round.
    pub rounds: Vec<(String, Stream)>,
    /// The place in the text that the last error is about, if one closer than its statement is known.
    pub error_location: Option<Location>,
    /// True while a side of a join is lowered, unless that is a join with a bounded table.
    pub feeds_join: bool,
    /// True while lowering the input of an OVER that is partitioned by `window_start`, `window_end` or `window_time`.
    pub feeds_window_partitions: bool,
    /// Flink's time to live from a hint, while the steps that replace one aggregate are lowered.
    pub hinted_ttl: Option<Micros>,
}

/// What the query and the nodes above ask of the node that is being lowered. Readers share a step only if their contexts are equal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Context {
    /// Allowed lateness in microseconds: the time that windows stay open after the watermark has reached their end.
    pub lateness: Micros,
    /// True if rows carry the place that they were read from.
    pub places: bool,
    /// The positions that rows carry.
    pub carry: Carry,
    /// True if the query cannot run with updating results. Then OVER by event time waits for the watermark in every dialect, and one bound
    /// of a window stands for the window.
    pub append_only: bool,
    /// The number of the query, if it writes changes with `ON CONFLICT DO NOTHING`. A group then has the position of its first row, and an
    /// updated row keeps its own.
    pub keeps_first_rows_of: Option<usize>,
    /// Set in the input of windows, if `state_ttl` retracts rows there.
    pub feeds_windows: Option<WindowInput>,
    /// True if only other queries need no-op updates to refresh a TTL. False in shared views, which serve all readers.
    pub skips_renewals: bool,
}

impl Planner<'_> {
    pub(super) fn begin_query(&mut self, query: &Query) {
        let name = &query.table.name;
        let carry = self.carry_of_sink(name);
        let keeps_first_rows = query.on_conflict == Some(OnConflict::Nothing) && carry == Carry::All;
        self.query.name = name.clone();
        self.query.serves = query.serves;
        self.query.has_ties_by_value = self.env.ties_by_value.contains(name.as_str());
        self.query.emits_at_end = query.emit_final || query.sorted.is_some();
        self.query.context = Context {
            lateness: query.lateness,
            places: query.needs_places(),
            carry,
            append_only: self.requirements.is_append_only(name),
            keeps_first_rows_of: keeps_first_rows.then_some(self.query.number),
            feeds_windows: None,
            skips_renewals: self.skips_renewals(name),
        };
    }

    pub(super) fn begin_view(&mut self, name: &str) {
        self.query.name = name.to_owned();
        // Any of these queries may read a shared view.
        self.query.has_ties_by_value = !self.env.ties_by_value.is_empty();
        self.query.context.carry = self.requirements.of_relation(name);
        self.query.context.append_only = self.requirements.is_append_only(name);
    }

    /// Ends a query or a view, and returns its state.
    pub(super) fn end_query(&mut self) -> QueryState {
        let next = QueryState { number: self.query.number + 1, ..QueryState::default() };
        std::mem::replace(&mut self.query, next)
    }
}
