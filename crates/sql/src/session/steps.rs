//! Plans the steps of all queries: the sources first, then what is required of them, then shared views, queries and sinks.

mod own_topics;
mod reordering;

use super::Session;
use crate::names::call_places::place_of_named_call;
use crate::names::tables::{TableDef, name_by_clock, table_of_source};
use crate::names::time::{clock, processing_time, time_zone};
use crate::planner::tables::dead_letters::DeadLetters;
use crate::planner::{
    Environment, JoinNotes, Needs, Planner, Query, Requirements, Root, RootKind, Target, collect_lookups, collect_needs,
};
use crate::queries::plan_passes::optimize_plan;
use crate::queries::{columns_of, project};
use crate::text::place::Text;
use crate::text::settings::Dialect;
use datafusion_common::Column;
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::planner::ContextProvider;
use highwater_connector::bad::ON_ERROR;
use highwater_connector::{self as connector, CONNECTOR, Changes, SinkInput};
use highwater_core::error::{Error, Result};
use highwater_plan::Connectors;
use highwater_plan::expr::from_datafusion;
use highwater_plan::{Action, Choices, Fallback, Plan, Rules, Zone, generated_names};
use sqlparser::tokenizer::Location;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::rc::Rc;
use std::sync::Arc;

impl Session<'_> {
    /// Plans the steps of `queries`.
    ///
    /// # Errors
    /// The errors of all tables, views and queries. Readers of an invalid one are not planned, so that each error is reported once.
    pub fn steps(&self, queries: &[Query], connectors: &dyn Connectors) -> Result<Plan> {
        if queries.is_empty() {
            return Err(nothing_written(self.text));
        }
        let mut read = Reading::default();
        for query in queries {
            read.note(&query.plan, &BTreeSet::from([query.emit_final]));
        }
        let views = self.shared_views(&mut read)?;
        let wrong_constants = self.check_constants(queries, &views)?;
        let roots = self.roots(&views, queries);
        let env = Environment {
            settings: &self.settings,
            connectors,
            dialect: self.catalog.dialect(),
            has_postgres_values: self.catalog.has_postgres_values_by(Rules::default()),
            ties_by_value: self.choices.ties_by_value().collect(),
            reads_served_views: self.catalog.spellings.has_served_views,
            zone: time_zone::of(self.catalog.options()).map(Zone),
            is_idle_timeout_set: self.is_idle_timeout_set,
            sinks: RefCell::default(),
        };
        let mut sources = Steps::new(self, &env, &roots, queries);
        sources.read_tables(&read.columns, queries);
        let lower = |views: &[SharedView], queries: &[Query], reordered, refused: &mut BTreeSet<String>| {
            let mut sources = sources.clone();
            sources.planner.prepare(&self.roots(views, queries), reordered);
            self.lower_all(sources, &env, &read.columns, views, queries, refused)
        };
        let mut refused = BTreeSet::new();
        let written = match lower(&views, queries, HashSet::new(), &mut refused) {
            Ok(written) => written,
            Err(error) => return self.plan_fallbacks(queries, &refused, error, connectors),
        };
        let mut plan = self.order_joins(written, &views, queries, &|views, queries, reordered| {
            lower(views, queries, reordered, &mut BTreeSet::new()).ok()
        });
        plan.warnings.extend(wrong_constants);
        plan.warnings.extend(self.shared_old_relations(queries));
        plan.warnings.extend(queries.iter().filter_map(|query| self.warn_of_closed_windows(query)));
        plan.warnings.extend(plan.ignored_retractions());
        plan.warnings.extend(plan.unbounded_histories());
        self.refuse_reading_own_output(queries, &plan)?;
        plan.warnings.extend(own_topics::exclude_own_topics(&plan));
        plan.warnings.extend(self.check_repeated_calls(queries, &views)?);
        Ok(plan)
    }

    /// Lowers `views` and `queries` on top of `sources`. If that fails, `refused` has the tables that cannot be written.
    fn lower_all(
        &self,
        mut sources: Steps,
        env: &Environment,
        read: &Needs,
        views: &[SharedView],
        queries: &[Query],
        refused: &mut BTreeSet<String>,
    ) -> Result<Lowered> {
        let roots = self.roots(views, queries);
        let mut append_only = BTreeSet::new();
        let mut requirements = sources.planner.first_requirements(&roots, BTreeSet::new());
        // The first pass is the last, unless its steps reveal a requirement. A pipeline has only so many of these.
        loop {
            let (mut steps, written) = sources.lower(requirements, views, queries)?;
            if let Some(corrected) = steps.planner.corrected_requirements(&roots) {
                requirements = corrected;
                continue;
            }
            debug_assert!(
                !steps.wrong.is_empty() || steps.planner.confirms(&sources.planner),
                "a derived requirement is not needed"
            );
            let mut failed = BTreeSet::new();
            let joins = std::mem::take(&mut steps.planner.joins);
            let plan = steps.finish(read, &written, &mut failed);
            refused.clone_from(&failed);
            // Only a query that fails is planned as append-only. One that runs as it is keeps its steps, and so its state.
            failed.retain(|table| {
                !append_only.contains(table)
                    && queries.iter().any(|query| query.table.name == *table && may_need_append_only(query, env))
            });
            if failed.is_empty() {
                return plan.map(|plan| Lowered { plan, joins });
            }
            append_only.append(&mut failed);
            requirements = sources.planner.first_requirements(&roots, with_their_views(&append_only, queries, views));
        }
    }

    /// The plans of `views` and `queries`, in the order in which they are lowered.
    fn roots<'r>(&self, views: &'r [SharedView], queries: &'r [Query]) -> Vec<Root<'r>> {
        let views = views.iter().map(|view| Root {
            plan: &view.plan,
            rules: self.choices.of_relation(view.name),
            kind: RootKind::View { name: view.name, needed: &view.needed },
        });
        let queries = queries.iter().map(|query| Root {
            plan: &query.plan,
            rules: self.choices.of_query(&query.table.name),
            kind: RootKind::Query(query),
        });
        views.chain(queries).collect()
    }

    /// The views that are planned once for all their readers, in the order of their declarations. Adds what they read to `read`.
    fn shared_views(&self, read: &mut Reading) -> Result<Vec<SharedView<'_>>> {
        let mut views = Vec::new();
        // last to first, as a view reads only those declared before it
        for name in self.views.iter().rev() {
            let (view, Some(needed)) = (&self.catalog.views[name], read.columns.get(name).cloned()) else { continue };
            if !view.shared {
                continue;
            }
            // a reader of now() asks for one column beyond the view's schema: the hidden processing-time column
            let with_clock = needed.contains(&view.schema.fields().len()).then(|| clock::view_with_clock(view));
            let with_clock = with_clock.transpose().map_err(from_datafusion)?;
            let view = with_clock.as_ref().unwrap_or(view);
            let columns: Vec<Column> = columns_of(&view.plan).collect();
            let wanted = needed.iter().map(|index| Expr::Column(columns[*index].clone())).collect();
            let final_modes = read.final_modes.get(name).cloned().unwrap_or_default();
            let rules = self.choices.of_relation(name);
            let optimize = |plan| optimize_plan(plan, &self.catalog, rules, !final_modes.contains(&false));
            let plan = project(view.plan.clone(), wanted).and_then(optimize).map_err(from_datafusion)?;
            read.note(&plan, &final_modes);
            views.push(SharedView { name, plan, needed, width: columns.len(), final_modes });
        }
        views.reverse();
        Ok(views)
    }

    /// An error for each option of a table that neither reading nor writing has used. The tuning of lookups only adds to the `notes`.
    fn unused_options(
        &self,
        notes: &mut Vec<String>,
        read: &Needs,
        written: &BTreeMap<String, Location>,
        connectors: &dyn Connectors,
    ) -> Vec<Error> {
        let mut wrong = Vec::new();
        for table in self.catalog.tables.values() {
            let options = &self.definitions[&table.name].options;
            let read = [&table.name, &name_by_clock(&table.name)].into_iter().any(|name| read.contains_key(name));
            let written = written.contains_key(&table.name);
            let name = options.text(&CONNECTOR).unwrap_or_default();
            let Some(spec) = connectors.specs().iter().find(|spec| spec.name == name) else { continue };
            for (name, _) in
                options.all().filter(|(name, _)| name.starts_with("lookup.cache.") || *name == "lookup.retries")
            {
                if (read || written) && options.allow_unused(name) {
                    notes.push(format!(
                        "table \"{}\": option '{name}' is not needed: no query looks rows up in it",
                        table.name
                    ));
                }
            }
            let unused = options.unused(&spec.declared(), read, written);
            wrong.extend(unused.into_iter().map(|error| self.within_table(error, table)));
        }
        wrong
    }

    /// The errors of `plan`, each at the place of the table that its step reads or writes. Adds those that are written to `failed`.
    fn invalid_steps(
        &self,
        plan: &Plan,
        written: &BTreeMap<String, Location>,
        failed: &mut BTreeSet<String>,
    ) -> Vec<Error> {
        let mut wrong = Vec::new();
        for (id, step) in plan.steps.iter().enumerate() {
            let Err(error) = plan.check_step(id) else { continue };
            let error = generated_names::spell_out(error, &plan.steps, id);
            let place = match &step.action {
                Action::Sink(sink) => {
                    failed.insert(sink.table.clone());
                    written.get(&sink.table).copied()
                }
                Action::Source(source) => self.catalog.tables.get(&source.table).map(|table| table.at),
                _ => None,
            };
            wrong.push(match place {
                Some(at) => self.text.error_at(error, at),
                None => error.within(self.text.name),
            });
        }
        wrong
    }

    /// Refuses a query that reads a bounded table which an earlier one writes. A script expects them to run one after the other.
    fn refuse_reading_own_output(&self, queries: &[Query], plan: &Plan) -> Result<()> {
        let bounded =
            plan.sources().filter(|(_, step)| step.source.bounded()).map(|(_, step)| table_of_source(&step.table));
        let bounded = BTreeSet::from_iter(bounded);
        let mut written = BTreeSet::new();
        for query in queries {
            let read = if written.is_empty() { BTreeSet::new() } else { self.relations_read_by(&query.plan) };
            if let Some(table) = read.intersection(&written).next() {
                let error = Error::invalid(format!(
                    "an earlier statement writes table '{table}', but all statements run at the same time, so this one would miss the new rows"
                ));
                let help = "read a view with the query that fills the table, or run this statement in a later pipeline";
                return Err(self.text.error_at(error.help(help), query.at));
            }
            written.extend(bounded.contains(query.table.name.as_str()).then(|| query.table.name.clone()));
        }
        Ok(())
    }

    /// Places an error in the statement at `start`: `at` the place that the planner knows, else at the call that it is about.
    fn locate(&self, error: Error, at: Option<Location>, start: Location) -> Error {
        let at = at.or_else(|| place_of_named_call(&error, self.text, start, &self.catalog));
        self.text.error_at(error, at.unwrap_or(start))
    }

    /// Places an error about a table at its declaration, unless it has a place already.
    fn within_table(&self, error: Error, table: &TableDef) -> Error {
        match error.excerpt() {
            Some(_) => error,
            None => self.text.error_at(error.within(format!("table \"{}\"", table.name)), table.at),
        }
    }
}

/// The error for a pipeline without an INSERT.
pub(crate) fn nothing_written(text: Text) -> Error {
    let help = "add an INSERT INTO … SELECT …, or a CREATE MATERIALIZED VIEW to query";
    Error::invalid("the pipeline writes nothing").help(help).within(text.name)
}

/// True if updating results may be the reason why `query` fails. In Flink's dialect that includes those of its inner parts.
fn may_need_append_only(query: &Query, env: &Environment) -> bool {
    let input = SinkInput::new(Arc::clone(&query.table.schema), true);
    let takes_changes = || env.sink(&query.table, &input).is_ok_and(|sink| sink.changes() != Changes::AppendOnly);
    env.dialect == Dialect::Flink || query.emit_on_close || !(query.serves || takes_changes())
}

/// The names of `tables`, and of the shared views that their queries read.
fn with_their_views(tables: &BTreeSet<String>, queries: &[Query], views: &[SharedView]) -> BTreeSet<String> {
    let mut read = Needs::new();
    for query in queries.iter().filter(|query| tables.contains(&query.table.name)) {
        collect_needs(&query.plan, &mut read);
    }
    let mut names = tables.clone();
    for view in views.iter().rev() {
        if read.contains_key(view.name) {
            collect_needs(&view.plan, &mut read);
            names.insert(view.name.to_owned());
        }
    }
    names
}

/// A plan, and what lowering has found out about its joins.
struct Lowered {
    plan: Plan,
    joins: JoinNotes,
}

/// The tables and views that queries and shared views read.
#[derive(Default)]
struct Reading {
    /// The columns of each table and view.
    columns: Needs,
    /// For each table and view: see [`SharedView::final_modes`].
    final_modes: BTreeMap<String, BTreeSet<bool>>,
}

impl Reading {
    /// Adds what `plan` reads, whose own readers have these modes.
    fn note(&mut self, plan: &LogicalPlan, final_modes: &BTreeSet<bool>) {
        let mut own = Needs::new();
        collect_needs(plan, &mut own);
        for (name, columns) in own {
            self.final_modes.entry(name.clone()).or_default().extend(final_modes);
            self.columns.entry(name).or_default().extend(columns);
        }
    }
}

/// A view that is planned once for all its readers.
#[derive(Clone)]
pub(super) struct SharedView<'a> {
    pub name: &'a str,
    /// The view's optimised plan, which gives the needed columns.
    pub plan: LogicalPlan,
    /// The columns that are read, by index.
    needed: BTreeSet<usize>,
    /// Number of all its columns.
    width: usize,
    /// Whether its readers want the results of aggregates only at the end of the input (true), as they change (false), or both.
    final_modes: BTreeSet<bool>,
}

/// The steps of a pipeline while they are planned.
#[derive(Clone)]
struct Steps<'a> {
    session: &'a Session<'a>,
    connectors: &'a dyn Connectors,
    planner: Planner<'a>,
    /// The tables that are written: those of queries, of late rows, of dead letters.
    targets: Vec<Target>,
    wrong: Vec<Error>,
    /// Tables and views with an error.
    broken: BTreeSet<String>,
    /// Tables for which a query that writes them has failed.
    incomplete: BTreeSet<String>,
    /// Tables that are joined `FOR SYSTEM_TIME AS OF PROCTIME()`, each with the columns that all of its joins equate.
    looked_up: BTreeMap<String, BTreeSet<usize>>,
}

impl<'a> Steps<'a> {
    fn new(session: &'a Session<'a>, env: &'a Environment<'a>, roots: &[Root], queries: &[Query]) -> Self {
        let mut steps = Steps {
            session,
            connectors: env.connectors,
            planner: Planner::new(env),
            targets: Vec::new(),
            wrong: Vec::new(),
            broken: BTreeSet::new(),
            incomplete: BTreeSet::new(),
            looked_up: BTreeMap::new(),
        };
        for root in roots {
            collect_lookups(root.plan, &mut steps.looked_up);
        }
        for query in queries {
            steps.target(&query.table, query.at, query.serves).on_conflict.extend(query.on_conflict);
        }
        for query in queries {
            if let Some(late) = &query.late {
                steps.target(late, query.at, false);
            }
        }
        steps
    }

    /// Lowers `views`, `queries` and their sinks on top of a copy of these sources. Also returns the result of [`Steps::write`].
    fn lower(
        &self,
        requirements: Requirements,
        views: &[SharedView],
        queries: &[Query],
    ) -> Result<(Self, BTreeMap<String, Location>)> {
        let mut steps = self.clone();
        steps.planner.begin_pass(requirements)?;
        steps.read_views(views);
        steps.run(queries);
        let written = steps.write();
        Ok((steps, written))
    }

    /// The target for `table`, which is added if there is none.
    fn target(&mut self, table: &Rc<connector::Table>, at: Location, serves: bool) -> &mut Target {
        let known = self.targets.iter().position(|target| target.table.name == table.name);
        let place = known.unwrap_or_else(|| {
            self.targets.push(Target {
                table: Rc::clone(table),
                serves,
                streams: Vec::new(),
                fillings: BTreeMap::new(),
                on_conflict: Vec::new(),
                at,
            });
            self.targets.len() - 1
        });
        &mut self.targets[place]
    }

    /// Adds the sources of the tables that are read.
    fn read_tables(&mut self, read: &Needs, queries: &[Query]) {
        let session = self.session;
        for table in session.catalog.tables.values() {
            let by_clock = || processing_time::by_clock(table);
            match (read.get(&table.name), read.get(&name_by_clock(&table.name))) {
                // one source is enough, as the table has no event time of its own
                (Some(needed), Some(more)) if table.time.is_none() => {
                    self.add_source(&by_clock(), &(needed | more), queries);
                    self.planner.read_as(&table.name, &name_by_clock(&table.name));
                }
                // each reads the same columns, so that a test gives both the same rows
                (Some(needed), Some(more)) => {
                    let all: BTreeSet<usize> = table.time.iter().map(|(time, _)| *time).chain(needed | more).collect();
                    self.add_source(&TableDef { read_twice: true, ..by_clock() }, &all, queries);
                    let clock = table.columns.len();
                    let own = all.into_iter().filter(|column| *column < clock || needed.contains(&clock)).collect();
                    self.add_source(table, &own, queries);
                }
                (needed, by_its_clock) => {
                    needed.into_iter().for_each(|needed| self.add_source(table, needed, queries));
                    by_its_clock.into_iter().for_each(|needed| self.add_source(&by_clock(), needed, queries));
                }
            }
        }
    }

    fn add_source(&mut self, table: &TableDef, needed: &BTreeSet<usize>, queries: &[Query]) {
        let reads = |query: &Query| query.reads(&table.name) || query.reads(&table.scan_name());
        let places = queries.iter().any(|query| query.needs_places() && reads(query));
        if let Err(error) = self.read_table(table, needed, places) {
            self.wrong.push(self.session.within_table(error, table));
            self.broken.extend([table.name.clone(), table.scan_name()]);
        }
    }

    fn read_table(&mut self, table: &TableDef, needed: &BTreeSet<usize>, places: bool) -> Result<()> {
        let session = self.session;
        self.planner.rules = session.choices.of_relation(&table.name);
        let definition = &session.definitions[&table.name];
        let connector = definition.options.text(&CONNECTOR);
        let spec = self.connectors.specs().iter().find(|spec| Some(spec.name) == connector);
        let joined = self.looked_up.contains_key(&table.name);
        let is_lookup = |name| self.connectors.find(name).is_some_and(|found| found.is_lookup(definition, joined));
        if spec.is_some_and(|spec| spec.answers && (!spec.reads || is_lookup(spec.name))) {
            // other connectors make one key of all columns, so a further equality would find nothing
            let takes_any_key =
                spec.is_some_and(|spec| spec.declared().into_iter().any(|option| option.name == "lookup.key"));
            let equated = self.looked_up.get(&table.name).filter(|_| takes_any_key);
            return self.planner.lookup_table(table, definition, needed, equated);
        }
        let dead_letters = self.planner.read_table(table, definition, needed, places)?;
        // an error in the declaration of the table that takes them is reported already
        let Some(DeadLetters { from, into }) =
            dead_letters.filter(|dead_letters| !session.broken.contains(&dead_letters.into))
        else {
            return Ok(());
        };
        let unknown = || definition.options.value_error(&ON_ERROR, session.catalog.unknown_table(&into));
        let target_table = Rc::new(session.definitions.get(&into).ok_or_else(unknown)?.written()?);
        let dead_letters = self.planner.dead_letters(from, &target_table)?;
        self.target(&target_table, session.catalog.tables[&target_table.name].at, false).streams.push(dead_letters);
        Ok(())
    }

    /// Adds the steps of shared views.
    fn read_views(&mut self, views: &[SharedView]) {
        for SharedView { name, plan, needed, width, final_modes } in views {
            let session = self.session;
            self.planner.rules = session.choices.of_relation(name);
            let start = session.catalog.views[*name].start;
            let locate = |error, at| session.locate(session.advise_of_clock(name, error), at, start);
            if self.reads_broken(plan) {
                self.broken.insert((*name).to_owned());
            } else if let Err(error) = self.planner.read_view(name, plan, needed, *width, final_modes, &locate) {
                self.broken.insert((*name).to_owned());
                self.wrong.push(error);
            }
        }
    }

    /// Adds the steps of `queries` and gives their rows to the tables that they write.
    fn run(&mut self, queries: &[Query]) {
        for query in queries {
            self.planner.rules = self.session.choices.of_query(&query.table.name);
            let session = self.session;
            let locate = |error, at| session.locate(session.advise_of_clock(&query.table.name, error), at, query.at);
            let planned = match self.reads_broken(&query.plan) {
                true => None,
                false => self.planner.insert(query, &locate).map_err(|error| self.wrong.push(error)).ok(),
            };
            let Some((rows, late_rows)) = planned else {
                self.incomplete.insert(query.table.name.clone());
                self.incomplete.extend(query.late.as_ref().map(|table| table.name.clone()));
                continue;
            };
            self.target(&query.table, query.at, query.serves).add_insert(rows, query);
            if let Some(late) = &query.late {
                self.target(late, query.at, false).streams.extend(late_rows);
            }
        }
    }

    /// True if `plan` reads a table or a view with an error.
    fn reads_broken(&self, plan: &LogicalPlan) -> bool {
        let mut needs = Needs::new();
        collect_needs(plan, &mut needs);
        needs.keys().any(|name| self.broken.contains(name))
    }

    /// Adds the sinks. Returns the names of all tables that are written, with the places of their first INSERTs.
    fn write(&mut self) -> BTreeMap<String, Location> {
        let mut written = BTreeMap::new();
        for target in std::mem::take(&mut self.targets) {
            let (name, at) = (target.table.name.clone(), target.at);
            written.insert(name.clone(), at);
            if self.incomplete.contains(&name) {
                continue;
            }
            self.planner.rules = self.session.choices.of_query(&name);
            if let Err(error) = self.planner.write(target) {
                self.incomplete.insert(name.clone());
                self.wrong.push(match (self.session.catalog.tables.get(&name), error.excerpt()) {
                    (Some(table), None) => self.session.within_table(error, table),
                    (None, None) => self.session.text.error_at(error, at),
                    _ => error,
                });
            }
        }
        written
    }

    /// The plan, if nothing is wrong with it. Adds the tables that cannot be written to `failed`.
    fn finish(self, read: &Needs, written: &BTreeMap<String, Location>, failed: &mut BTreeSet<String>) -> Result<Plan> {
        let Steps { session, connectors, planner, mut wrong, incomplete, .. } = self;
        failed.extend(incomplete);
        let mut plan = Plan { notes: session.notes.clone(), ..planner.finish() };
        let unbounded = plan.sources().filter(|(_, step)| !step.source.bounded());
        let unbounded = unbounded.map(|(_, step)| table_of_source(&step.table).to_owned()).collect();
        plan.choices = Choices { unbounded, ..session.choices.clone() };
        plan.choices.fallbacks.get_or_insert_default().remove(&Fallback::AllLossyTypes);
        plan.warnings.extend_from_slice(&session.warnings);
        if wrong.is_empty() {
            wrong.extend(session.unused_options(&mut plan.notes, read, written, connectors));
            wrong.extend(session.invalid_steps(&plan, written, failed));
            wrong.extend(highwater_plan::copies::check(&plan).err());
            wrong.extend(plan.check_events().err());
        }
        plan.warnings = plan.warnings.iter().map(|warning| generated_names::hide(warning)).collect();
        match Error::join(wrong.into_iter().map(|error| error.with_texts(generated_names::hide)).collect()) {
            Some(error) => Err(error),
            None => Ok(plan),
        }
    }
}
