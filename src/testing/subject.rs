//! The pipeline under test: its own definition, planned with its own connectors, which are then replaced.
//!
//! So a definition that a connector refuses is refused here too, but nothing outside is opened. The pipeline is planned twice: once with
//! its own sinks, for their errors, and once with sinks that take every change. So a test sees retractions even where a sink's format
//! cannot express them.

use crate::project::variables::with_defaults;
use crate::replanning::UnboundedSource;
use arrow::datatypes::SchemaRef;
use highwater_connector::column_lists::COLUMN_LIST;
use highwater_connector::memory::{self, MemorySink, MemorySource};
use highwater_connector::{CONNECTOR, Changes, Context, Delivery, Lookup, Shard, Sink, SinkInput, Source, Table};
use highwater_core::batch::from_arrow;
use highwater_core::error::{Error, Excerpt, Result, nearest};
use highwater_core::text::read;
use highwater_plan::{
    Action, Connectors, Expiry, JoinScope, LookupStep, Offline, Plan, SinkStep, SourceStep, Step, StepId, Tick,
    upstream,
};
use highwater_runtime::replay::written;
use highwater_sql::scenario::{Named, Pipeline, Scenario, StatementKind};
use highwater_sql::{self as sql, Relation, RelationKind, Text, graph};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Time by which the monotonic clock moves to end an epoch.
pub const TICK: Duration = Duration::from_micros(1);

/// A pipeline and its tables.
pub struct Subject {
    /// The plan, with its own sources and sinks.
    pub plan: Plan,
    /// The tables that it reads.
    pub sources: BTreeMap<String, Read>,
    /// The tables that it looks up, by the names in the plan. An options hint gives a table another name there.
    pub lookups: BTreeMap<String, Table>,
    /// The tables that it writes, and the views that the tests read.
    pub sinks: BTreeMap<String, Written>,
    /// Name of the file and text of the definition, if it is SQL.
    pub definition: Option<(String, String)>,
}

/// A source table.
pub struct Read {
    /// The table's definition.
    pub table: Table,
    /// The table's step in the plan.
    pub step: SourceStep,
    /// Columns of the step's output.
    pub schema: SchemaRef,
}

impl Read {
    /// True if only the newest row of each PRIMARY KEY counts.
    pub fn newest(&self) -> bool {
        self.step.source.gives().newest(&self.table.primary_key)
    }
}

/// A sink table, or a view that the tests read.
pub struct Written {
    /// The table's columns.
    pub schema: SchemaRef,
    /// True if each row ends with its column list, because INSERTs fill different columns.
    pub has_column_lists: bool,
    /// True if it receives retractions.
    pub updating: bool,
    /// The columns of its PRIMARY KEY, by index.
    pub key: Vec<usize>,
    /// The table's step in the plan.
    pub step: StepId,
}

/// Replacements for the connectors of a pipeline.
pub trait Tables {
    /// The source for table `name`. None keeps the table's own source.
    fn source(&self, name: &str, step: &SourceStep) -> Result<Option<Arc<dyn Source>>>;
    /// The replacement for `own`, the lookup of table `name`.
    fn lookup(&self, name: &str, own: &dyn Lookup) -> Arc<dyn Lookup>;
    /// The sink for table `name`. If it is `single`, only one worker writes.
    fn sink(&self, name: &str, single: bool) -> Arc<dyn Sink>;
}

impl Subject {
    /// Plans the pipeline of `scenario`, the tests in `text`. Paths are relative to the folder of that file.
    ///
    /// # Errors
    /// If the definition is wrong, or a file cannot be read.
    pub fn of(scenario: &Scenario, text: Text, offline: &Offline) -> Result<Subject> {
        let bounded = Subject::with_streams(scenario, text, &BTreeSet::new(), offline);
        if let Some(error) = Error::join(offline.omissions.tables().into_values().collect())
            && offline.omissions.has_queries()
        {
            return Err(error);
        }
        let bounded = bounded?;
        let streams = bounded.tables_that_delay_joins(scenario);
        if streams.is_empty() {
            return Ok(bounded);
        }
        Ok(Subject::with_streams(scenario, text, &streams, offline).unwrap_or_else(|error| {
            let tables = Vec::from_iter(streams).join(", ");
            let reason = error.message();
            tracing::warn!(
                "{}: the joins of {tables} have no rows until END, because the pipeline needs bounded tables: {reason}",
                text.name
            );
            bounded
        }))
    }

    /// The `memory` tables of joins that would still wait for the end of their input when a test asserts their result.
    ///
    /// Only these are planned as streams, because many queries are valid only over bounded tables. `END OF` keeps its table bounded.
    fn tables_that_delay_joins(&self, scenario: &Scenario) -> BTreeSet<String> {
        let statements = scenario.cases.iter().flat_map(|case| &case.statements);
        let bounded = BTreeSet::from_iter(statements.filter_map(|statement| match &statement.kind {
            StatementKind::End(Some(table)) => Some(table.name.as_str()),
            _ => None,
        }));
        let steps_before = |id: StepId| upstream(&self.plan.steps, id, |step| &step.inputs);
        let open_tables = |id: StepId| {
            let tables = steps_before(id).filter_map(|id| match &self.plan.steps[id].action {
                Action::Source(source) if source.connector == memory::SPEC.name => {
                    Some(sql::table_of_source(&source.table))
                }
                _ => None,
            });
            Vec::from_iter(tables.filter(|table| !bounded.contains(table)).map(str::to_owned))
        };

        let before_end = scenario.cases.iter().flat_map(|case| {
            case.statements.iter().take_while(|statement| !matches!(statement.kind, StatementKind::End(None)))
        });
        let asserted = before_end.filter_map(|statement| match &statement.kind {
            StatementKind::Changelog(expected) | StatementKind::Content(expected) => {
                self.sinks.get(&expected.table.name)
            }
            _ => None,
        });
        let mut streams = BTreeSet::new();
        for id in asserted.flat_map(|sink| steps_before(sink.step)) {
            let step = &self.plan.steps[id];
            if let Action::Join(join) = &step.action
                && let JoinScope::WithTable { table } = join.scope
                && !open_tables(step.inputs[table].from).is_empty()
            {
                streams.extend(open_tables(id));
            }
        }
        streams
    }

    /// Plans the pipeline of `scenario`, with the `memory` tables among `streams` as unbounded ones.
    fn with_streams(
        scenario: &Scenario,
        text: Text,
        streams: &BTreeSet<String>,
        connectors: &dyn Connectors,
    ) -> Result<Subject> {
        let mut settings = scenario.settings.clone();
        if !streams.is_empty() {
            // The pipeline is valid over bounded tables, and a test has few rows.
            settings.push(("unbounded_state".to_owned(), "true".to_owned()));
        }
        let (name, original) = match &scenario.pipeline {
            Pipeline::Inline(definition) => (text.name.to_owned(), definition.clone()),
            Pipeline::File { path, place } => {
                let folder = Path::new(text.name).parent().unwrap_or(Path::new(""));
                let file = folder.join(path);
                (file.display().to_string(), read(&file).map_err(|error| error.at(place.clone()))?)
            }
        };
        let mut definition = with_defaults(Text { name: &name, sql: &original })?;
        let mut recording = RecordingConnectors {
            inner: connectors,
            all: false,
            streams,
            read: RefCell::default(),
            looked_up: RefCell::default(),
            written: RefCell::default(),
        };
        let graph = graph::is_graph(&name);
        let (served, views): (Vec<_>, Vec<_>) =
            if graph { Vec::new() } else { views(scenario, Text { name: &name, sql: &definition }, &recording) }
                .into_iter()
                .partition(|(_, is_served)| *is_served);
        let views: Vec<&Named> = views.into_iter().map(|(view, _)| view).collect();
        definition.truncate(definition.trim_end().len());
        let lines = definition.lines().count();
        for view in &views {
            definition.push_str(&format!("\n;{};", sql::all_rows(&view.name)));
        }
        let whole = Text { name: &name, sql: &definition };
        let plan = |connectors: &RecordingConnectors| {
            let plan = match graph {
                true => graph::plan(whole, &settings, connectors)
                    .map_err(|wrong| Error::join(wrong).unwrap_or_else(|| Error::internal("a graph was refused"))),
                false => sql::plan(whole, &settings, connectors),
            };
            plan.and_then(|plan| plan.check().map(|()| plan)).map_err(|error| of_views(error, lines, &views))
        };
        plan(&recording)?;
        recording.all = true;
        let mut plan = plan(&recording)?;
        served.iter().for_each(|(view, _)| write_instead_of_serving(&mut plan, &view.name));
        let definition = (!graph).then_some((name, definition));
        let (read, taken) = (recording.read.into_inner(), recording.written.into_inner());
        let source = |(id, step): (StepId, &SourceStep)| {
            let table = read.get(&step.table)?.clone();
            let schema = Arc::clone(&plan.steps[id].schema);
            Some((step.table.clone(), Read { table, step: step.clone(), schema }))
        };
        let sources = plan.sources().filter_map(source).collect();
        let sink = |found: highwater_runtime::replay::Written| {
            let key = taken.get(&found.table).map(|table| table.primary_key.clone()).unwrap_or_default();
            let columns = found.schema.fields().iter().filter(|field| field.name() != COLUMN_LIST);
            let schema = Arc::new(arrow::datatypes::Schema::new(Vec::from_iter(columns.cloned())));
            let has_column_lists = schema.fields().len() < found.schema.fields().len();
            let written = Written { schema, has_column_lists, updating: found.updating, key, step: found.step };
            (found.table, written)
        };
        let mut sinks: BTreeMap<String, Written> = written(&plan).into_iter().map(sink).collect();
        // a SELECT on its own is written to a table called `print`, from the second on with its number
        let printed = sinks.keys().filter(|table| *table == "print" || table.starts_with("print ")).count();
        for (number, view) in (printed - views.len()..).zip(&views) {
            let table = if number == 0 { "print".to_owned() } else { format!("print {}", number + 1) };
            sinks.remove(&table).into_iter().for_each(|written| drop(sinks.insert(view.name.clone(), written)));
        }
        Ok(Subject { plan, sources, lookups: recording.looked_up.into_inner(), sinks, definition })
    }

    /// The plan with `tables` in place of its own connectors. Only the clock ends its epochs.
    pub fn with(&self, tables: &impl Tables) -> Result<Plan> {
        let mut plan = self.plan.clone();
        for (id, step) in plan.steps.iter_mut().enumerate() {
            match &mut step.action {
                Action::Source(source) => {
                    if let Some(given) = tables.source(sql::table_of_source(&source.table), source)? {
                        source.source = given;
                        // rows with processing time get theirs only in the run
                        let follows_rows = source.by_processing_time();
                        source.time.iter_mut().for_each(|time| time.follows_rows = follows_rows);
                    }
                }
                Action::Lookup(LookupStep { table, lookup, retry, .. }) => {
                    let name = self.lookups.get(table.as_str()).map_or(table.as_str(), declared_name);
                    *lookup = tables.lookup(name, lookup.as_ref());
                    // The table does not change within an epoch, so a retry would only wait.
                    *retry = None;
                }
                Action::Sink(sink) => {
                    let (table, _) = self
                        .sinks
                        .iter()
                        .find(|(_, written)| written.step == id)
                        .ok_or_else(|| Error::internal("a table is written that is not known"))?;
                    sink.sink = tables.sink(table, sink.sink.single());
                    sink.delivery = Delivery::AtLeastOnce;
                }
                _ => {}
            }
        }
        plan.settings.tick = Tick::Every(TICK);
        // no limit, because an epoch holds all rows that the test inserts
        plan.settings.inflight_bytes = usize::MAX / 2;
        plan.settings.checkpoint_store = None;
        Ok(plan)
    }

    /// True if results depend on later rows having a later processing time, as those of OVER in the order of `PROCTIME()` do.
    pub fn orders_by_clock(&self) -> bool {
        let steps = &self.plan.steps;
        let has_source = |id: StepId, is_wanted: fn(&SourceStep) -> bool| {
            let mut before = upstream(steps, id, |step| &step.inputs);
            before.any(|id| matches!(&steps[id].action, Action::Source(source) if is_wanted(source)))
        };
        let forgets = steps.iter().any(|step| matches!(step.expiry, Some(Expiry::Forget(_))));
        (0..steps.len()).any(|id| match &steps[id].action {
            // These hold a row back until the clock has passed it.
            Action::OverTime(_) | Action::Match(_) | Action::Earliest(_) => has_source(id, reads_clock),
            Action::Join(join) => matches!(join.scope, JoinScope::AsOf(_)) && has_source(id, reads_clock),
            // Where state is forgotten by the clock, all rows carry it, whether or not a query orders by it.
            Action::Aggregate(_) | Action::Reduce(_) | Action::Top(_) | Action::Sort(_) => {
                !forgets && has_source(id, reads_clock)
            }
            _ => false,
        })
    }

    /// The lookup table that is declared as `name`.
    pub fn lookup(&self, name: &str) -> Option<&Table> {
        self.lookups.values().find(|table| declared_name(table) == name)
    }

    /// The source table called `name`.
    ///
    /// # Errors
    /// If there is no such table.
    pub fn source(&self, name: &Named) -> Result<&Read> {
        self.sources.get(&name.name).ok_or_else(|| match self.lookup(&name.name) {
            Some(_) => Error::invalid(format!("table '{}' is looked up, so it has no watermark and no end", name.name))
                .help("a test can only INSERT and DELETE its rows")
                .at(name.place.clone()),
            None => unknown(name, "read", self.sources.keys().chain(self.lookups.keys())),
        })
    }

    /// The sink table or view called `name`.
    ///
    /// # Errors
    /// If there is no such table.
    pub fn sink(&self, name: &Named) -> Result<&Written> {
        self.sinks.get(&name.name).ok_or_else(|| unknown(name, "written", self.sinks.keys()))
    }
}

/// True if the rows of `step` carry their processing time. The clock is the column after those of the source.
fn reads_clock(step: &SourceStep) -> bool {
    let mut read = Vec::new();
    step.columns.iter().for_each(|column| column.collect_columns(&mut read));
    step.by_processing_time() || read.contains(&step.source.schema().fields().len())
}

/// The name of `table` in its declaration.
pub fn declared_name(table: &Table) -> &str {
    table.options.table_name().unwrap_or(&table.name)
}

fn unknown<'a>(name: &Named, done: &str, known: impl Iterator<Item = &'a String> + Clone) -> Error {
    let error = Error::invalid(format!("the pipeline has no table '{}' that is {done}", name.name));
    let names = || known.clone().map(String::as_str);
    let error = match nearest(&name.name, names()) {
        Some(near) => error.help(format!("did you mean '{near}'?")),
        None => error.help(format!("these are {done}: {}", names().collect::<Vec<_>>().join(", "))),
    };
    error.at(name.place.clone())
}

/// Turns the step that serves `view` into a sink, so that a test sees the rows that a client would: without those that have expired.
fn write_instead_of_serving(plan: &mut Plan, view: &str) {
    let serves = |step: &Step| matches!(&step.action, Action::View(name) if name == view);
    let Some(id) = plan.steps.iter().position(serves) else { return };
    plan.steps[id].emit = plan.steps[plan.steps[id].inputs[0].from].emit;
    plan.steps[id].action = Action::Sink(SinkStep {
        target: Default::default(),
        table: view.to_owned(),
        connector: "memory".to_owned(),
        sink: Arc::new(ChangelogSink(Arc::new(MemorySink::new()), Changes::All)),
        key: Vec::new(),
        options: Default::default(),
        key_trusted: false,
        delivery: Delivery::AtLeastOnce,
        always_backfills: false,
        is_shared: false,
    });
}

/// The views of the definition that the tests read, each once, and whether it is materialized.
fn views<'a>(scenario: &'a Scenario, definition: Text, connectors: &dyn Connectors) -> Vec<(&'a Named, bool)> {
    // errors in the definition are reported when it is planned
    let Ok(relations) = sql::relations(definition, connectors) else { return Vec::new() };
    let mut views: Vec<(&Named, bool)> = Vec::new();
    for statement in scenario.cases.iter().flat_map(|case| &case.statements) {
        let (StatementKind::Changelog(written) | StatementKind::Content(written)) = &statement.kind else { continue };
        let table = &written.table;
        let view = |known: &Relation| matches!(known.kind, RelationKind::View | RelationKind::Served);
        if let Some(known) = relations.iter().find(|known| known.name == table.name && view(known))
            && !views.iter().any(|(view, _)| view.name == table.name)
        {
            views.push((table, matches!(known.kind, RelationKind::Served)));
        }
    }
    views
}

/// Moves an error about a view that cannot be read to the place in the test that reads it.
fn of_views(error: Error, lines: usize, views: &[&Named]) -> Error {
    let place = |at: &Excerpt| at.line.checked_sub(lines + 1).and_then(|number| views.get(number));
    match error.excerpt().and_then(place) {
        Some(view) => {
            let moved = Error::invalid(format!("view '{}' cannot be looked at: {}", view.name, error.message()));
            moved.help("assert what is in a table that it is written to").at(view.place.clone())
        }
        None => error,
    }
}

/// The pipeline's connectors, with a record of the tables that the planner asked for.
struct RecordingConnectors<'a> {
    inner: &'a dyn Connectors,
    /// True to give every change to sinks that take retractions.
    all: bool,
    /// The bounded tables that are planned as unbounded ones.
    streams: &'a BTreeSet<String>,
    read: RefCell<BTreeMap<String, Table>>,
    looked_up: RefCell<BTreeMap<String, Table>>,
    written: RefCell<BTreeMap<String, Table>>,
}

/// True for a table of connector `memory`, which has nothing outside the program.
pub fn is_in_memory(table: &Table) -> bool {
    table.options.text(&CONNECTOR) == Some(memory::SPEC.name)
}

/// The source that `table` is planned with, so that its definition is checked as for a run. It is not opened.
pub fn own_source(known: &dyn Connectors, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
    match known.source(table, columns) {
        Err(_) if is_in_memory(table) => {
            Ok(Arc::new(MemorySource::new(Arc::new(table.schema.project(columns).map_err(from_arrow)?), Vec::new(), 1)))
        }
        own => own,
    }
}

impl Connectors for RecordingConnectors<'_> {
    fn wrapped(&self) -> Option<&dyn Connectors> {
        Some(self.inner)
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        self.read.borrow_mut().insert(table.name.clone(), table.clone());
        let source = own_source(self.inner, table, columns)?;
        Ok(if self.streams.contains(&table.name) { Arc::new(UnboundedSource(source)) } else { source })
    }

    fn lookup(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Lookup>> {
        // The planner asks again, with a key of its choice, for a table that declares none. That key need not be unique.
        self.looked_up.borrow_mut().entry(table.name.clone()).or_insert_with(|| table.clone());
        self.inner.lookup(table, columns)
    }

    fn sink(&self, table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
        self.written.borrow_mut().insert(table.name.clone(), table.clone());
        let sink = match self.inner.sink(table, input) {
            Err(_) if is_in_memory(table) => Arc::new(MemorySink::new()),
            answer => answer?,
        };
        // a table with a key keeps the steps that leave it with the right row of each key
        let changes = match sink.changes() {
            own if !self.all || !input.updating => own,
            Changes::AppendOnly => Changes::AppendOnly,
            Changes::All => Changes::All,
            _ if table.primary_key.is_empty() => Changes::All,
            _ => Changes::Paired,
        };
        Ok(if changes == sink.changes() { sink } else { Arc::new(ChangelogSink(sink, changes)) })
    }
}

/// A sink that takes every change, in the given form.
struct ChangelogSink(Arc<dyn Sink>, Changes);

impl Sink for ChangelogSink {
    fn wrapped(&self) -> Option<&dyn Sink> {
        Some(self.0.as_ref())
    }

    fn single(&self) -> bool {
        self.0.single()
    }

    fn open(&self, shard: usize, shards: usize, context: &Context) -> Result<Box<dyn Shard>> {
        self.0.open(shard, shards, context)
    }

    fn changes(&self) -> Changes {
        self.1
    }
}
