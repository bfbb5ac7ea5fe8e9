//! Translation of a [`Graph`] to a plan: every step becomes a view, every sink an INSERT.
//!
//! Steps are taken in topological order. A step with an error is reported, and those that read it are left out, so that no error is
//! reported twice.

use super::read::interval;
use super::shape::duration;
use super::{Graph, Keep, Op, Sink, Step, Values};
use crate::Text;
use crate::fragment::{At, Fragment, QueryBuilder};
use crate::relations::{Columns, Relations, Table};
use crate::text::tokens::IN_GROUP_BY;
use highwater_core::error::{Error, Result, nearest};
use highwater_plan::Connectors;
use highwater_plan::{Choices, Plan};
use std::collections::{BTreeMap, BTreeSet};

/// The columns that windows add.
const WINDOW_COLUMNS: [&str; 3] = ["window_start", "window_end", "window_time"];

/// The plan of `graph`, or all errors in it, those in `wrong` included.
pub(super) fn plan(
    graph: &Graph,
    text: Text,
    overrides: &[(String, String)],
    choices: &Choices,
    connectors: &dyn Connectors,
    wrong: Vec<Error>,
) -> Result<Plan, Vec<Error>> {
    relations(graph, text, connectors, wrong)?.plan_with(overrides, choices).map_err(|error| vec![error])
}

/// The tables, views and INSERTs of `graph`, or all errors in it, those in `wrong` included.
pub(super) fn relations<'a>(
    graph: &'a Graph,
    text: Text<'a>,
    connectors: &'a dyn Connectors,
    wrong: Vec<Error>,
) -> Result<Relations<'a>, Vec<Error>> {
    let reads = graph.edges().fold(BTreeMap::new(), |mut reads: BTreeMap<String, usize>, name| {
        *reads.entry(called(text, name)).or_default() += 1;
        reads
    });
    let relations = Relations::new(text, reads, connectors);
    let mut lower = Lower { graph, text, relations, good: BTreeSet::new(), keys: BTreeMap::new(), wrong };
    lower.settings();
    lower.names();
    for source in &graph.sources {
        lower.keep(&source.name, |lower| lower.relations.table(source));
    }
    for step in lower.order() {
        lower.step(step);
    }
    // a sink may name another one for its late rows
    graph.sinks.iter().for_each(|sink| lower.sink_table(sink));
    graph.sinks.iter().for_each(|sink| lower.sink(sink));
    let Lower { relations, wrong, .. } = lower;
    if wrong.is_empty() { Ok(relations) } else { Err(wrong) }
}

/// `name` without its quotes, for messages and look-ups.
fn called(text: Text, name: &Fragment) -> String {
    name.name(text).unwrap_or_else(|_| name.text().to_owned())
}

/// Quotes a column's name, so that it may contain any character.
fn quoted(name: &str, at: At) -> Fragment {
    Fragment::at(format!("\"{}\"", name.replace('"', "\"\"")), at)
}

impl Graph {
    /// Names of the inputs of all steps and sinks, with repetitions.
    fn edges(&self) -> impl Iterator<Item = &Fragment> {
        self.steps.iter().flat_map(|step| &step.from).chain(self.sinks.iter().flat_map(|sink| &sink.from))
    }
}

/// The time condition that selects one row of a join's second input.
#[derive(Clone, Copy)]
enum Newest<'p> {
    /// `FOR SYSTEM_TIME AS OF`: the version at this time.
    AsOf(&'p Fragment),
    /// `MATCH_CONDITION`: the newest row for which this comparison of times holds.
    Match(&'p Fragment),
}

struct Lower<'a> {
    graph: &'a Graph,
    text: Text<'a>,
    relations: Relations<'a>,
    /// Names of the sources and steps that are planned, and so can be read.
    good: BTreeSet<String>,
    /// For each step, the key that the next aggregate uses if it has none.
    keys: BTreeMap<String, Vec<Fragment>>,
    wrong: Vec<Error>,
}

impl<'a> Lower<'a> {
    fn settings(&mut self) {
        for (name, value) in &self.graph.settings {
            let setting = if name.text() == "name" { "pipeline.name" } else { name.text() };
            if let Err(error) = self.relations.set(setting, name, value) {
                self.wrong.push(error);
            }
        }
    }

    fn report(&mut self, error: Error, about: &Fragment) {
        self.wrong.push(self.text.wrong(error, about));
    }

    /// Declares a relation, and records `name` as readable or the errors.
    fn keep(&mut self, name: &Fragment, declare: impl FnOnce(&mut Self) -> Result<(), Vec<Error>>) {
        match declare(self) {
            Ok(()) => drop(self.good.insert(called(self.text, name))),
            Err(wrong) => self.wrong.extend(wrong),
        }
    }

    /// Refuses names that are used twice, inputs that do not exist, and sources and steps that nothing reads.
    fn names(&mut self) {
        let graph = self.graph;
        let mut known: BTreeMap<String, &str> = BTreeMap::new();
        let sources = graph.sources.iter().map(|source| (&source.name, "source"));
        let steps = graph.steps.iter().map(|step| (&step.name, "step"));
        let sinks = graph.sinks.iter().map(|sink| (&sink.table.name, "sink"));
        for (name, what) in sources.clone().chain(steps.clone()).chain(sinks) {
            let key = called(self.text, name);
            if let Some(other) = known.insert(key.clone(), what) {
                let error = Error::invalid(match other == what {
                    true => format!("two {what}s are called '{key}'"),
                    false => format!("'{key}' is there twice: as a {other} and as a {what}"),
                });
                self.report(error.help("sources, steps and sinks each have a name of their own"), name);
            }
        }
        let broken: BTreeSet<String> = graph.broken.iter().map(|name| called(self.text, name)).collect();
        let mut read = BTreeSet::new();
        for name in graph.edges() {
            let key = called(self.text, name);
            match known.get(&key) {
                Some(&"sink") => {
                    let error = Error::invalid(format!("'{key}' is a sink, so it cannot be read"));
                    self.report(error.help("read the sink's input instead"), name);
                }
                None if !broken.contains(&key) => {
                    let error = Error::invalid(format!("there is no source or step '{key}'"));
                    let names = || known.iter().filter(|(_, what)| **what != "sink").map(|(name, _)| name.as_str());
                    let error = match nearest(&key, names()) {
                        Some(near) => error.help(format!("did you mean '{near}'?")),
                        None => error.help(format!("there are {}", names().collect::<Vec<_>>().join(", "))),
                    };
                    self.report(error, name);
                }
                _ => {}
            }
            read.insert(key);
        }
        // A part that could not be parsed may be the one that reads it.
        if !broken.is_empty() {
            return;
        }
        for (name, what) in sources.chain(steps) {
            let key = called(self.text, name);
            if !read.contains(&key) {
                let error = Error::invalid(format!("nobody reads {what} '{key}'"));
                self.report(error.help("name it in a sink's or a step's 'from', or take it out"), name);
            }
        }
    }

    /// The steps in topological order. Those in a cycle are left out and reported.
    fn order(&mut self) -> Vec<&'a Step> {
        let graph = self.graph;
        let names: Vec<String> = graph.steps.iter().map(|step| called(self.text, &step.name)).collect();
        let place = |name: &Fragment| names.iter().position(|known| *known == called(self.text, name));
        let inputs: Vec<Vec<usize>> =
            graph.steps.iter().map(|step| step.from.iter().filter_map(place).collect()).collect();
        let mut order = Vec::new();
        let mut done = vec![false; names.len()];
        loop {
            let ready = |step: &usize| !done[*step] && inputs[*step].iter().all(|input| done[*input]);
            let Some(next) = (0..names.len()).find(ready) else { break };
            done[next] = true;
            order.push(&graph.steps[next]);
        }
        // From any step that is left, a walk along inputs that are left ends in a cycle.
        while let Some(mut step) = done.iter().position(|done| !done) {
            let mut path = Vec::new();
            let cycle = loop {
                if let Some(start) = path.iter().position(|seen| *seen == step) {
                    break path.split_off(start);
                }
                path.push(step);
                match inputs[step].iter().find(|input| !done[**input]) {
                    Some(input) => step = *input,
                    None => break Vec::new(),
                }
            };
            if let Some(&first) = cycle.iter().min() {
                let turn = cycle.iter().position(|step| *step == first).unwrap_or_default();
                let walk = cycle.iter().cycle().skip(turn).take(cycle.len() + 1).map(|step| names[*step].as_str());
                let walk = walk.collect::<Vec<_>>().join(" reads ");
                let error = Error::invalid(format!("these steps form a cycle: {walk}"));
                self.report(error.help("rows flow from sources to sinks"), &graph.steps[first].name);
            }
            path.into_iter().chain(cycle).for_each(|step| done[step] = true);
        }
        order
    }

    /// True if all of `from` can be read. If not, the reason is reported already.
    fn readable(&self, from: &[Fragment]) -> bool {
        from.iter().all(|name| self.good.contains(&called(self.text, name)))
    }

    fn step(&mut self, step: &'a Step) {
        if !self.readable(&step.from) {
            return;
        }
        if matches!(step.op, Op::Join { .. }) && step.from.len() != 2 {
            let error = Error::invalid(format!("a join reads two inputs, but here are {}", step.from.len()));
            return self.report(error.help("write from: [left, right]"), &step.from[0]);
        }
        if !matches!(step.op, Op::Union | Op::Join { .. }) && step.from.len() > 1 {
            let error = Error::invalid(format!("this step reads one input, but here are {}", step.from.len()));
            return self.report(error.help("put a step with op: union before it"), &step.from[1]);
        }
        let query = match self.query(step) {
            Ok(query) => query,
            Err(error) => return self.wrong.push(error),
        };
        self.keep(&step.name, |lower| lower.relations.view(&step.name, query));
        let key = match &step.op {
            Op::KeyBy { key } => Some(key.iter().map(|(name, _)| name.clone()).collect()),
            Op::Filter { .. } | Op::Window { .. } => self.keys.get(&called(self.text, &step.from[0])).cloned(),
            _ => None,
        };
        if let Some(key) = key {
            self.keys.insert(called(self.text, &step.name), key);
        }
    }

    /// Columns of a source or step that can be read.
    fn columns(&self, name: &Fragment) -> Vec<String> {
        let schema = self.relations.columns(&called(self.text, name));
        schema.iter().flat_map(|schema| schema.fields()).map(|field| field.name().clone()).collect()
    }

    /// The SQL query of a step.
    fn query(&self, step: &Step) -> Result<QueryBuilder<'a>> {
        let from = &step.from[0];
        let at = step.name.start();
        let builder = || QueryBuilder::new(self.text, at);
        Ok(match &step.op {
            Op::Filter { keep } => builder().sql("SELECT * FROM").name(from).sql("WHERE").expression(keep),
            Op::Project { columns, keep } => {
                let kept = self.kept(from, keep, columns, at)?;
                values(builder().sql("SELECT"), &kept, columns).sql("FROM").name(from)
            }
            Op::FlatMap { list, element, keep } => {
                let new = [(element.clone(), list.clone())];
                let kept = self.kept(from, keep, &new, at)?;
                let unnest = |s: QueryBuilder<'a>, name: &Fragment| s.name(name);
                let builder = builder().sql("SELECT").list(&kept, unnest);
                let builder = if kept.is_empty() { builder } else { builder.sql(",") };
                builder.sql("unnest(").expression(list).sql(") AS").name(element).sql("FROM").name(from)
            }
            Op::KeyBy { key } => {
                // A name without an expression is an existing column, which stays where it is.
                key.iter()
                    .filter(|(name, value)| same(name, value))
                    .try_for_each(|(name, _)| self.column(from, name))?;
                let new: Values = key.iter().filter(|(name, value)| !same(name, value)).cloned().collect();
                let kept = self.kept(from, &Keep::All, &new, at)?;
                values(builder().sql("SELECT"), &kept, &new).sql("FROM").name(from)
            }
            Op::Window { time, windows } => {
                self.column(from, time)?;
                let start = builder().sql("SELECT * FROM TABLE(").sql(windows.function).sql("(TABLE").name(from);
                let start = start.sql(", DESCRIPTOR(").name(time).sql(")");
                let lengths = windows.lengths.iter().map(|length| {
                    let micros = duration(length.text()).map_err(|error| self.text.wrong(error, length))?;
                    Ok(Fragment::at(interval(micros), length.start()))
                });
                let lengths = lengths.collect::<Result<Vec<_>>>()?;
                let call = lengths.iter().fold(start, |s, length| s.sql(",").expression(length));
                if windows.function == "SESSION" { call.sql(&format!(", \"{IN_GROUP_BY}\"))")) } else { call.sql("))") }
            }
            Op::Aggregate { key, calls } => self.aggregate(step, key.as_ref(), calls)?,
            Op::TopN { key, order, rows, rank } => {
                let key = self.key(step, key.as_ref())?;
                if key.is_empty() {
                    let error = Error::invalid("top_n needs windows or a key, and these rows have neither");
                    return Err(self.text.wrong(error.help("put a step with op: window before it"), &step.name));
                }
                self.top_n(step, &key, order, rows, rank.as_ref())
            }
            Op::Join { kind, on, as_of, newest, columns } => {
                let time = match (as_of, newest) {
                    (Some(_), Some(newest)) => {
                        let error = Error::invalid("a join takes as_of or match, not both");
                        return Err(self.text.wrong(error, newest));
                    }
                    (None, None) => None,
                    (Some(time), _) => Some(Newest::AsOf(time)),
                    (_, Some(times)) => Some(Newest::Match(times)),
                };
                self.join(step, kind, on, time, columns)?
            }
            Op::Operator { call, key } => {
                let key = self.plain_key(step, key.as_ref())?;
                self.relations.operator(call)?;
                let builder = builder().sql("SELECT * FROM TABLE(").name(call).sql("(TABLE").name(from);
                let builder = match key.is_empty() {
                    true => builder,
                    false => builder.sql("PARTITION BY").list(&key, |builder, (name, _)| builder.name(name)),
                };
                builder.sql("))")
            }
            Op::Union => self.union(step)?,
            Op::Distinct => builder().sql("SELECT DISTINCT * FROM").name(from),
        })
    }

    /// Columns of `from` that stay beside the `new` ones. A new column replaces the old one of the same name.
    fn kept(&self, from: &Fragment, keep: &Keep, new: &[(Fragment, Fragment)], at: At) -> Result<Vec<Fragment>> {
        match keep {
            Keep::Columns(columns) => {
                columns.iter().try_for_each(|column| self.column(from, column))?;
                Ok(columns.clone())
            }
            Keep::All => {
                let hidden: BTreeSet<String> = new.iter().map(|(name, _)| called(self.text, name)).collect();
                let columns = self.columns(from).into_iter().filter(|column| !hidden.contains(column));
                Ok(columns.map(|column| quoted(&column, at)).collect())
            }
        }
    }

    /// Refuses a column that `from` does not have.
    fn column(&self, from: &Fragment, column: &Fragment) -> Result<()> {
        let (name, columns) = (column.name(self.text)?, self.columns(from));
        if columns.contains(&name) {
            return Ok(());
        }
        let error = Error::invalid(format!("'{}' has no column '{name}'", called(self.text, from)));
        let error = match nearest(&name, columns.iter().map(String::as_str)) {
            Some(near) => error.help(format!("did you mean '{near}'?")),
            None => error.help(format!("its columns are {}", columns.join(", "))),
        };
        Err(self.text.wrong(error, column))
    }

    /// The key of a step: its own, else that of a `key_by` step before it.
    fn plain_key(&self, step: &Step, key: Option<&Values>) -> Result<Values> {
        let from = &step.from[0];
        let key: Values = match (key, self.keys.get(&called(self.text, from))) {
            (Some(key), _) => key.clone(),
            (None, Some(names)) => names.iter().map(|name| (name.clone(), name.clone())).collect(),
            (None, None) => Vec::new(),
        };
        key.iter().filter(|(name, value)| same(name, value)).try_for_each(|(name, _)| self.column(from, name))?;
        Ok(key)
    }

    /// The key of a step as in `plain_key`, preceded by the window columns of its input if there are any.
    fn key(&self, step: &Step, key: Option<&Values>) -> Result<Values> {
        let (from, at) = (&step.from[0], step.name.start());
        let mut key = self.plain_key(step, key)?;
        let columns = self.columns(from);
        if WINDOW_COLUMNS[..2].iter().all(|bound| columns.iter().any(|column| column == bound)) {
            let named: BTreeSet<String> = key.iter().map(|(name, _)| called(self.text, name)).collect();
            let bounds = WINDOW_COLUMNS.into_iter().filter(|bound| columns.iter().any(|column| column == bound));
            let bounds = bounds.filter(|bound| !named.contains(*bound)).map(|bound| quoted(bound, at));
            let bounds: Values = bounds.map(|bound| (bound.clone(), bound)).collect();
            key.splice(0..0, bounds);
        }
        Ok(key)
    }

    fn aggregate(&self, step: &Step, key: Option<&Values>, calls: &Values) -> Result<QueryBuilder<'a>> {
        let key = self.key(step, key)?;
        let all: Values = key.iter().chain(calls).cloned().collect();
        let builder = values(QueryBuilder::new(self.text, step.name.start()).sql("SELECT"), &[], &all);
        let builder = builder.sql("FROM").name(&step.from[0]);
        if key.is_empty() {
            return Ok(builder);
        }
        Ok(builder.sql("GROUP BY").list(&key, |builder, (_, value)| builder.expression(value)))
    }

    /// Numbers the rows in a subquery; the outer query keeps the first of them.
    fn top_n(
        &self,
        step: &Step,
        key: &Values,
        order: &Fragment,
        rows: &Fragment,
        rank: Option<&Fragment>,
    ) -> QueryBuilder<'a> {
        let (from, at) = (&step.from[0], step.name.start());
        let number = rank.cloned().unwrap_or_else(|| quoted("row number", at));
        let mut columns: Vec<Fragment> = self.columns(from).iter().map(|column| quoted(column, at)).collect();
        let name = |builder: QueryBuilder<'a>, name: &Fragment| builder.name(name);
        let inner = |builder: QueryBuilder<'a>, columns: &[Fragment]| {
            let builder = builder.sql("SELECT").list(columns, name).sql(", row_number() OVER (PARTITION BY");
            let builder = builder.list(key, |builder, (_, value)| builder.expression(value));
            builder.sql("ORDER BY").order(order).sql(") AS").name(&number).sql("FROM").name(from)
        };
        let kept = columns.clone();
        columns.extend(rank.cloned());
        let builder = QueryBuilder::new(self.text, at).sql("SELECT").list(&columns, name).sql("FROM (");
        inner(builder, &kept).sql(") WHERE").name(&number).sql("<=").expression(rows)
    }

    /// The query of a join. If both inputs have windows, only rows of the same window match, without a condition for it. The window of a
    /// pair is that of the side whose rows are all preserved, or of the only side that has one.
    fn join(
        &self,
        step: &Step,
        kind: &str,
        on: &Fragment,
        newest: Option<Newest>,
        columns: &Values,
    ) -> Result<QueryBuilder<'a>> {
        if let (Some(Newest::AsOf(time) | Newest::Match(time)), false) = (newest, matches!(kind, "inner" | "left")) {
            let error = Error::invalid(format!("a join as of a time is of kind 'inner' or 'left', not '{kind}'"));
            return Err(self.text.wrong(error, time));
        }
        let at = step.name.start();
        let [left, right] = step.from.as_slice() else { return Err(Error::internal("a join reads two inputs")) };
        let has_windows = |side: &Fragment| {
            let columns = self.columns(side);
            WINDOW_COLUMNS[..2].iter().all(|bound| columns.iter().any(|column| column == bound))
        };
        let windows = [has_windows(left), has_windows(right)];
        let window_bounds = match windows {
            [true, true] if newest.is_none() => &WINDOW_COLUMNS[..2],
            _ => &[],
        };
        let same_window = |builder: QueryBuilder<'a>| {
            window_bounds.iter().fold(builder, |builder, bound| {
                builder.name(left).sql(&format!(".{bound} =")).name(right).sql(&format!(".{bound} AND"))
            })
        };
        let exists = match kind {
            "semi" => Some("WHERE EXISTS"),
            "anti" => Some("WHERE NOT EXISTS"),
            _ => None,
        };
        if columns.is_empty() && exists.is_none() {
            let error = Error::invalid("a join has no columns");
            let help = "name them: columns: { id: orders.id, … }; only kinds 'semi' and 'anti' have those of their first input";
            return Err(self.text.wrong(error.help(help), &step.name));
        }
        let whole = match (kind, windows) {
            ("right", [_, true]) | ("inner" | "left" | "full", [false, true]) => Some(right),
            (_, [true, _]) => Some(left),
            _ => None,
        };
        let named: BTreeSet<String> = columns.iter().map(|(name, _)| called(self.text, name)).collect();
        let bounds = WINDOW_COLUMNS[..2].iter().filter(|bound| !columns.is_empty() && !named.contains(**bound));
        let mut builder = QueryBuilder::new(self.text, at).sql("SELECT");
        for bound in bounds {
            builder = match (kind, whole) {
                ("full", _) if windows == [true, true] => builder
                    .sql("coalesce(")
                    .name(left)
                    .sql(&format!(".{bound},"))
                    .name(right)
                    .sql(&format!(".{bound}) AS {bound},")),
                (_, Some(whole)) => builder.name(whole).sql(&format!(".{bound},")),
                (_, None) => builder,
            };
        }
        let builder = match columns.is_empty() {
            true => builder.sql("*"),
            false => values(builder, &[], columns),
        };
        let builder = builder.sql("FROM").name(left);
        Ok(match exists {
            Some(exists) => {
                let builder = builder.sql(exists).sql("(SELECT 1 FROM").name(right).sql("WHERE");
                same_window(builder).sql("(").expression(on).sql("))")
            }
            None => {
                let builder = match newest {
                    None => builder.sql(&format!("{kind} JOIN")).name(right),
                    Some(Newest::AsOf(time)) => {
                        let builder = builder.sql(&format!("{kind} JOIN")).name(right);
                        builder.sql("FOR SYSTEM_TIME AS OF").expression(time)
                    }
                    Some(Newest::Match(times)) => {
                        let kind = if kind == "left" { "ASOF LEFT JOIN" } else { "ASOF JOIN" };
                        builder.sql(kind).name(right).sql("MATCH_CONDITION (").expression(times).sql(")")
                    }
                };
                let builder = builder.sql("ON");
                same_window(builder).sql("(").expression(on).sql(")")
            }
        })
    }

    /// Selects the columns of the first input from all inputs, which must have the same ones.
    fn union(&self, step: &Step) -> Result<QueryBuilder<'a>> {
        let at = step.name.start();
        let [first, others @ ..] = step.from.as_slice() else { return Err(Error::internal("a step reads something")) };
        if others.is_empty() {
            let error = Error::invalid("a union has two inputs or more, but here is one");
            return Err(self.text.wrong(error.help("write from: [a, b]"), first));
        }
        let columns = self.columns(first);
        for other in others {
            let other_columns = self.columns(other);
            let missing =
                columns.iter().find(|column| !other_columns.contains(column)).map(|column| (other, first, column));
            let extra =
                || other_columns.iter().find(|column| !columns.contains(column)).map(|column| (first, other, column));
            if let Some((without, with, column)) = missing.or_else(extra) {
                let (without, with) = (called(self.text, without), called(self.text, with));
                let error = Error::invalid(format!("'{with}' has a column '{column}', but '{without}' has none"));
                let help = "inputs of a union have the same columns, in any order: put a project step before it";
                return Err(self.text.wrong(error.help(help), other));
            }
        }
        let select = |builder: QueryBuilder<'a>, from: &Fragment| {
            let names = columns.iter().map(|column| quoted(column, at));
            builder.sql("SELECT").list(names, |builder, name| builder.name(&name)).sql("FROM").name(from)
        };
        let builder = select(QueryBuilder::new(self.text, at), first);
        Ok(others.iter().fold(builder, |builder, other| select(builder.sql("UNION ALL"), other)))
    }

    /// The columns of a sink: its own, or those of its input.
    fn sink_columns(&self, sink: &'a Sink) -> Columns {
        let schema = sink.from.first().and_then(|from| self.relations.columns(&called(self.text, from)));
        match (&sink.table.columns, schema) {
            (Columns::Like(_), Some(schema)) => Columns::Like(schema),
            (declared, _) => declared.clone(),
        }
    }

    fn sink_table(&mut self, sink: &'a Sink) {
        let Sink { from, table, .. } = sink;
        let key = called(self.text, &table.name);
        let into = |other: &Sink| other.ending.late.as_ref().is_some_and(|late| called(self.text, late) == key);
        if from.is_empty() && !self.graph.sinks.iter().any(into) {
            let error = Error::invalid(format!("nothing goes into sink '{key}'"));
            return self.report(
                error.help("specify its input: from: NAME, or name it in another sink's late_into"),
                &table.name,
            );
        }
        if from.is_empty() && matches!(table.columns, Columns::Like(_)) {
            let error = Error::invalid(format!("sink '{key}' takes late rows, but has no columns"));
            return self
                .report(error.help("name them: columns: { reason: STRING, watermark: TIMESTAMP, … }"), &table.name);
        }
        if self.readable(from) {
            let columns = self.sink_columns(sink);
            self.keep(&table.name, |lower| lower.relations.table(&Table { columns, ..table.clone() }));
        }
    }

    fn sink(&mut self, sink: &'a Sink) {
        let Sink { from, table, ending } = sink;
        if !self.readable(from) || !self.good.contains(&called(self.text, &table.name)) {
            return;
        }
        let names: Vec<Fragment> = match self.sink_columns(sink) {
            Columns::Declared(columns) => columns.iter().map(|(name, _)| name.clone()).collect(),
            Columns::Like(schema) => {
                schema.fields().iter().map(|field| quoted(field.name(), table.name.start())).collect()
            }
        };
        for from in from {
            let known = names.iter().try_for_each(|name| self.column(from, name));
            let written = known.map_err(|error| vec![error]).and_then(|()| {
                let query = QueryBuilder::new(self.text, from.start()).sql("SELECT");
                let query = query.list(&names, |query, name| query.name(name)).sql("FROM").name(from);
                self.relations.insert(&table.name, &[], query, ending)
            });
            self.wrong.extend(written.err().into_iter().flatten());
        }
    }
}

/// True if a new column only repeats the existing column of its name.
fn same(name: &Fragment, value: &Fragment) -> bool {
    name.text() == value.text()
}

/// Adds the columns of a SELECT, those that stay before the new ones: `a, b, value AS name`.
fn values<'a>(builder: QueryBuilder<'a>, kept: &[Fragment], new: &[(Fragment, Fragment)]) -> QueryBuilder<'a> {
    let builder = builder.list(kept, |builder, name| builder.name(name));
    let builder = if kept.is_empty() || new.is_empty() { builder } else { builder.sql(",") };
    builder.list(new, |builder, (name, value)| builder.expression(value).sql("AS").name(name))
}
