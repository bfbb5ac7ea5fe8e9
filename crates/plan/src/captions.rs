//! Captions: each step in the words of the definition, for people who look at a dataflow.

use crate::explain::{names, sorts_text};
use crate::{
    Action, Aggregation, Grouping, JoinKind, JoinScope, JoinStep, LookupStep, Plan, Reduction, SortColumn, Stage, Step,
    StepId, TimeBounds, Transform, Variable, WindowShape, Windows,
};
use arrow::datatypes::Schema;
use highwater_core::time::Micros;
use std::time::Duration;

/// Longest clause in characters; a longer one is cut.
const CLAUSE_CHARACTERS_MAX: usize = 300;

/// Largest number of relations in a caption.
const RELATIONS_MAX: usize = 10;

/// A step in the words of the definition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Caption {
    /// The step as a part of a query, such as `GROUP BY customer`. Steps that no query spells out are described in lower case.
    pub clause: String,
    /// The view that the step is part of, then the tables and materialized views that get its rows. For a source or a sink, its own name.
    pub relations: Vec<String>,
}

impl Plan {
    /// The caption of each step.
    pub fn captions(&self) -> Vec<Caption> {
        let mut outputs: Vec<Vec<&str>> = vec![Vec::new(); self.steps.len()];
        let mut captions = vec![Caption::default(); self.steps.len()];
        for (id, step) in self.steps.iter().enumerate().rev() {
            let mut fed = std::mem::take(&mut outputs[id]);
            let mut relations = Vec::new();
            match &step.action {
                Action::Source(source) => relations.push(source.table.as_str()),
                Action::Sink(sink) => fed.push(&sink.table),
                Action::View(name) => fed.push(name),
                _ => relations.extend(step.view.as_deref()),
            }
            if !step.inputs.is_empty() {
                add_relations(&mut relations, &fed);
            }
            step.inputs.iter().for_each(|input| add_relations(&mut outputs[input.from], &fed));
            let relations = relations.into_iter().map(str::to_owned).collect();
            captions[id] = Caption { clause: cut(in_sql_terms(self.clause(id))), relations };
        }
        captions
    }

    fn clause(&self, id: StepId) -> String {
        let Step { action, schema, inputs, .. } = &self.steps[id];
        let input = |side: usize| self.steps[inputs[side].from].schema.as_ref();
        match action {
            Action::Source(source) => format!("FROM {}", source.table),
            Action::Sink(sink) => format!("INSERT INTO {}", sink.table),
            Action::View(name) => format!("MATERIALIZED VIEW {name}"),
            Action::Transform(stages) => match &self.steps[inputs[0].from].action {
                Action::Join(join) if join.kind == JoinKind::Mark => "the condition with the subquery".to_owned(),
                Action::Aggregate(_) => stages_clause(input(0), stages, "HAVING"),
                Action::Reduce(reduce) if matches!(reduce.reduction, Reduction::Aggregate(_)) => {
                    stages_clause(input(0), stages, "HAVING")
                }
                _ => stages_clause(input(0), stages, "WHERE"),
            },
            Action::PreAggregate(spec) => format!("{}, on each worker", aggregation_clause(spec)),
            Action::Aggregate(spec) => aggregation_clause(spec),
            Action::Join(_) if self.steps[id].joins_changes_with_versions() => "FOR SYSTEM_TIME AS OF".to_owned(),
            Action::Join(join) => join_clause(join, [input(0), input(1)]),
            Action::Lookup(lookup) => lookup_clause(lookup, input(0)),
            Action::Reduce(reduce) => match &reduce.reduction {
                Reduction::Aggregate(spec) => aggregation_clause(spec),
                Reduction::First { order, limit, .. } => first_clause(&reduce.keys, order, *limit, input(0)),
                Reduction::Over { order, .. } => format!("OVER ({})", window(&reduce.keys, order, input(0))),
            },
            Action::OverWithinTtl(spec) => format!("OVER ({})", window(&spec.reduce.keys, spec.reduce.order(), schema)),
            Action::Top(top) | Action::TopWithinTtl(top, _) => {
                first_clause(&top.keys, &top.order, Some(top.limit), schema)
            }
            Action::Earliest(first) => first_clause(&first.keys, &first.order, Some(first.limit), schema),
            Action::Rank(rank) => first_clause(&rank.keys, &rank.order, rank.limit, schema) + " in each window",
            Action::OverTime(over) => format!("OVER ({})", window(&over.keys, &over.order, schema)),
            Action::Match(spec) => {
                let variables: Vec<String> = spec.pattern.iter().map(quantified).collect();
                format!("MATCH_RECOGNIZE PATTERN ({})", variables.join(" "))
            }
            Action::AssignSessions(sessions) => session(schema.field(sessions.time).name(), sessions.gap),
            Action::Sort(order) => format!("ORDER BY {}", sorts_text(order, schema)),
            Action::Union => "UNION ALL".to_owned(),
            Action::Recurse { .. } => "WITH RECURSIVE".to_owned(),
            Action::DropClosed(_) => "EMIT CHANGES".to_owned(),
            Action::EmitAtEnd => "EMIT FINAL".to_owned(),
            Action::EmitOnClose(_) => "EMIT ON WINDOW CLOSE".to_owned(),
            Action::LateRows { .. } => "LATE INTO".to_owned(),
            Action::CurrentWatermark => "CURRENT_WATERMARK".to_owned(),
            Action::TemporalFilter(_) => "temporal filter".to_owned(),
            Action::ProcessingTime => "PROCTIME()".to_owned(),
            Action::Upsert { key, .. } => format!("PRIMARY KEY ({})", names(schema, key)),
            Action::NetChanges(net) => format!("net changes of each {}", names(schema, &net.key)),
            Action::Consolidate => "net changes".to_owned(),
            Action::CollectionInput(_) => "rows kept as state".to_owned(),
            Action::OfTouchedKeys => "changes of keys with new rows".to_owned(),
            Action::MatchRetractions(_) => "rows that deletions are matched with".to_owned(),
            Action::Round => "rows of the previous round".to_owned(),
            Action::DeadLetters => "bad records".to_owned(),
            Action::KeptResults(spec) if spec.keeps_versions() => "versions kept for updates".to_owned(),
            Action::KeptResults(spec) => format!("kept results of {}", spec.call),
            Action::Keyed(spec) => {
                format!("{}(PARTITION BY {})", spec.function.name, names(schema, &Vec::from_iter(0..spec.keys)))
            }
            Action::Custom(_) => self.steps[id].name.clone(),
        }
    }
}

fn add_relations<'a>(relations: &mut Vec<&'a str>, more: &[&'a str]) {
    for name in more {
        if relations.len() < RELATIONS_MAX && !relations.contains(name) {
            relations.push(name);
        }
    }
}

fn cut(clause: String) -> String {
    match clause.char_indices().nth(CLAUSE_CHARACTERS_MAX) {
        Some((end, _)) => format!("{}…", &clause[..end]),
        None => clause,
    }
}

/// Arrow's names of types in casts, and SQL's.
const TYPE_NAMES: [(&str, &str); 10] = [
    ("Int8", "TINYINT"),
    ("Int16", "SMALLINT"),
    ("Int32", "INT"),
    ("Int64", "BIGINT"),
    ("Float32", "FLOAT"),
    ("Float64", "DOUBLE"),
    ("Decimal128", "DECIMAL"),
    ("Date32", "DATE"),
    ("Utf8View", "STRING"),
    ("Utf8", "STRING"),
];

/// `clause` with SQL's names of types. Of one with columns that the planner has made up, only the keywords are left.
fn in_sql_terms(clause: String) -> String {
    if [" __", "(__", "(WHERE set = "].iter().any(|made_up| clause.contains(made_up)) {
        let keywords = clause.split(' ').take_while(|word| word.chars().all(|letter| letter.is_ascii_uppercase()));
        return keywords.chain(["…"]).collect::<Vec<_>>().join(" ");
    }
    TYPE_NAMES
        .iter()
        .fold(clause, |clause, (arrow, sql)| clause.replace(&format!(" AS {arrow}"), &format!(" AS {sql}")))
}

fn quantified(Variable { name, min, max, greedy, .. }: &Variable) -> String {
    let quantifier = match (*min, *max) {
        (1, Some(1)) => return name.clone(),
        (min, Some(max)) if min == max => return format!("{name}{{{min}}}"),
        (0, None) => "*".to_owned(),
        (1, None) => "+".to_owned(),
        (0, Some(1)) => "?".to_owned(),
        (min, max) => format!("{{{min},{}}}", list(max)),
    };
    format!("{name}{quantifier}{}", if *greedy { "" } else { "?" })
}

fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// The stages that change the number of rows; without any, the columns that the last one gives. `filter` is the keyword of conditions.
fn stages_clause(input: &Schema, stages: &[Stage], filter: &str) -> String {
    let inputs = std::iter::once(input).chain(stages.iter().map(|stage| stage.schema.as_ref()));
    let clause = |(before, stage): (&Schema, &Stage)| match &stage.transform {
        Transform::Filter(keep) => Some(format!("{filter} {keep}")),
        Transform::Unnest { column, .. } => Some(format!("UNNEST {}", stage.schema.field(*column).name())),
        Transform::AssignWindows { time, windows } => Some(window_call(before.field(*time).name(), windows)),
        Transform::Project(_) => None,
    };
    let clauses: Vec<String> = inputs.zip(stages).filter_map(clause).collect();
    if !clauses.is_empty() {
        return clauses.join(", ");
    }
    let output = stages.last().map_or(input, |stage| &stage.schema);
    format!("SELECT {}", list(output.fields().iter().map(|field| field.name())))
}

fn span(micros: Micros) -> impl std::fmt::Display {
    humantime::format_duration(Duration::from_micros(micros.unsigned_abs()))
}

fn window_call(time: &str, windows: &Windows) -> String {
    let (slide, size) = (span(windows.slide), span(windows.size));
    match windows.shape {
        WindowShape::Hop if !windows.overlap() => format!("TUMBLE({time}, {size})"),
        WindowShape::Hop => format!("HOP({time}, {slide}, {size})"),
        WindowShape::Cumulate => format!("CUMULATE({time}, {slide}, {size})"),
    }
}

fn session(time: &str, gap: Micros) -> String {
    // a gap that includes its end is a microsecond longer in the plan
    format!("SESSION({time}, {})", span(gap - Micros::from(gap % 1000 == 1)))
}

fn aggregation_clause(spec: &Aggregation) -> String {
    let name = |column: usize| spec.input.field(column).name();
    let windows = match &spec.grouping {
        Grouping::Windowed { time, windows } => Some(window_call(name(*time), windows)),
        Grouping::Session { time, gap } => Some(session(name(*time), *gap)),
        Grouping::Attached { start, end } => Some(list([name(*start), name(*end)])),
        Grouping::Final | Grouping::Updating => None,
    };
    let keys = list(spec.keys.iter().map(|(key, _)| key.to_string()).chain(windows));
    if keys.is_empty() { format!("SELECT {}", list(spec.calls.iter())) } else { format!("GROUP BY {keys}") }
}

/// `PARTITION BY … ORDER BY …`, without a part that is empty.
fn window(keys: &[usize], order: &[SortColumn], schema: &Schema) -> String {
    let partition = (!keys.is_empty()).then(|| format!("PARTITION BY {}", names(schema, keys)));
    let order = (!order.is_empty()).then(|| format!("ORDER BY {}", sorts_text(order, schema)));
    partition.into_iter().chain(order).collect::<Vec<_>>().join(" ")
}

fn first_clause(keys: &[usize], order: &[SortColumn], limit: Option<usize>, schema: &Schema) -> String {
    let window = window(keys, order, schema);
    match limit {
        Some(limit) if keys.is_empty() => format!("{window} LIMIT {limit}").trim_start().to_owned(),
        Some(limit) => format!("ROW_NUMBER() OVER ({window}) <= {limit}"),
        None => format!("ROW_NUMBER() OVER ({window})"),
    }
}

fn on(join: String, conditions: impl Iterator<Item = String>) -> String {
    let conditions = conditions.collect::<Vec<_>>().join(" AND ");
    if conditions.is_empty() { join } else { format!("{join} ON {conditions}") }
}

fn join_clause(join: &JoinStep, [left, right]: [&Schema; 2]) -> String {
    let pair = |first: usize, second: usize| match (left.field(first).name(), right.field(second).name()) {
        (first, second) if first == second => (format!("left.{first}"), format!("right.{second}")),
        (first, second) => (first.clone(), second.clone()),
    };
    let keys = join.sides[0].keys.iter().zip(&join.sides[1].keys).map(|(first, second)| pair(*first, *second));
    let keys = keys.map(|(first, second)| format!("{first} = {second}"));
    let kind = if join.kind == JoinKind::Mark { "IN or EXISTS".to_owned() } else { join.kind.name().to_uppercase() };
    let bounds = match join.scope {
        JoinScope::Interval(TimeBounds { least, most, times }) => {
            let (first, second) = pair(times[0], times[1]);
            let bound = |micros: Micros| match micros {
                0 => second.clone(),
                _ => format!("{second} {} {}", if micros < 0 { '-' } else { '+' }, span(micros)),
            };
            Some(format!("{first} BETWEEN {} AND {}", bound(least), bound(most)))
        }
        _ => None,
    };
    let kind = match join.scope {
        JoinScope::AsOf(as_of) => format!("{kind} AS OF {}", left.field(as_of.times[0]).name()),
        _ => kind,
    };
    on(kind, keys.chain(bounds).chain(join.condition.iter().map(|condition| condition.expr.to_string())))
}

fn lookup_clause(step: &LookupStep, input: &Schema) -> String {
    let table = step.lookup.schema();
    let keys = step.keys.iter().zip(step.lookup.key());
    let keys = keys.map(|(own, key)| format!("{} = {}", input.field(*own).name(), table.field(*key).name()));
    let join = format!("{} {}", step.kind.name().to_uppercase(), step.table);
    on(join, keys.chain(step.condition.iter().map(|condition| condition.expr.to_string())))
}
