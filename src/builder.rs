//! A pipeline in Rust: the operators of a [graph](crate::graph), written as calls.
//!
//! ```
//! use highwater::builder::{Pipeline, Table, aggregate, flat_map};
//! use highwater::connector::extensions::Extensions;
//!
//! # fn main() -> highwater::error::Result<()> {
//! let plan = Pipeline::named("word_count")
//!     .source("lines", Table::of("file").column("line", "STRING").option("path", "*.md").option("format", "raw"))
//!     .step("words", "lines", flat_map("split_words(lower(line))", "word"))
//!     .step("by_word", "words", aggregate([("n", "count(*)")]).by(["word"]))
//!     .sink("counts", "by_word", Table::of("print").emit("final"))
//!     .plan(&Extensions::new())?;
//! assert_eq!(plan.settings.name, "word_count");
//! # Ok(())
//! # }
//! ```
//! Expressions are SQL. Errors in them are reported when the plan is made, all at once, each with the line of the program that made the
//! step.

use crate::replanning::Planner;
use crate::resume::{Purpose, plan_for};
use arrow::datatypes::{Schema, SchemaRef};
use highwater_core::error::{Error, Result};
use highwater_plan::Connectors;
use highwater_plan::Plan;
use highwater_runtime::StartFrom;
use highwater_sql::Text;
use highwater_sql::fragment::{At, Fragment};
use highwater_sql::graph::{Graph, Keep, Op, Sink, Step, Values, Windows};
use highwater_sql::relations::{self, Column, Columns, TrailingClauseText};
use std::fmt;
use std::panic::Location;

/// A pipeline under construction.
#[derive(Debug, Clone)]
pub struct Pipeline {
    graph: Graph,
    listing: Listing,
}

/// The arguments of all builder calls as text, a line each, so that an error can show an excerpt.
#[derive(Debug, Clone, Default)]
struct Listing {
    text: String,
    /// For each line, the place in the program that made the call.
    callers: Vec<String>,
}

impl Listing {
    /// Adds `text`, an argument about `what` of the call at `caller`.
    fn fragment(&mut self, caller: &Location, what: &str, text: &str) -> Fragment {
        let start = At { line: self.callers.len() as u64 + 1, column: what.chars().count() as u64 + 3 };
        self.text.push_str(&format!("{what}: {text}\n"));
        let lines = text.matches('\n').count() + 1;
        self.callers.extend(std::iter::repeat_n(caller.to_string(), lines));
        Fragment::new(text, start.places_in(text))
    }

    fn values(&mut self, caller: &Location, what: &str, values: &[(String, String)]) -> Values {
        let value = |(name, value): &(String, String)| {
            (self.fragment(caller, what, name), self.fragment(caller, &format!("{what}, {name}"), value))
        };
        values.iter().map(value).collect()
    }

    fn names(&mut self, caller: &Location, what: &str, names: &[String]) -> Vec<Fragment> {
        names.iter().map(|name| self.fragment(caller, what, name)).collect()
    }
}

/// One name or several: `"orders"`, `["orders", "returns"]`.
#[derive(Debug, Clone)]
pub struct Names(Vec<String>);

impl From<&str> for Names {
    fn from(name: &str) -> Self {
        Names(vec![name.to_owned()])
    }
}

impl<const N: usize> From<[&str; N]> for Names {
    fn from(names: [&str; N]) -> Self {
        Names(names.into_iter().map(str::to_owned).collect())
    }
}

impl From<Vec<String>> for Names {
    fn from(names: Vec<String>) -> Self {
        Names(names)
    }
}

impl Pipeline {
    /// A pipeline without steps.
    #[track_caller]
    pub fn named(name: &str) -> Self {
        Pipeline { graph: Graph::default(), listing: Listing::default() }.setting("name", name)
    }

    /// Changes a setting, as `SET` does.
    #[track_caller]
    pub fn setting(mut self, name: &str, value: &str) -> Self {
        let caller = Location::caller();
        let name = self.listing.fragment(caller, "setting", name);
        let value = self.listing.fragment(caller, &format!("setting {}", name.text()), value);
        self.graph.settings.push((name, value));
        self
    }

    /// Adds the source `name`, which reads `table`.
    #[track_caller]
    pub fn source(mut self, name: &str, table: Table) -> Self {
        let table = table.parts(&mut self.listing, Location::caller(), "source", name);
        self.graph.sources.push(table);
        self
    }

    /// Adds the step `name`, which reads the rows of `from`.
    #[track_caller]
    pub fn step(mut self, name: &str, from: impl Into<Names>, operation: Operation) -> Self {
        let caller = Location::caller();
        let what = format!("step {name}");
        let Names(from) = from.into();
        let step = Step {
            name: self.listing.fragment(caller, "step", name),
            from: self.listing.names(caller, &what, &from),
            op: operation.op(&mut self.listing, caller, &what),
        };
        self.graph.steps.push(step);
        self
    }

    /// Adds the sink `name`, which writes the rows of `from` into `table`. Columns are matched by name; a table without any has those of
    /// its input.
    #[track_caller]
    pub fn sink(mut self, name: &str, from: impl Into<Names>, table: Table) -> Self {
        let caller = Location::caller();
        let Names(from) = from.into();
        let what = format!("sink {name}");
        let mut ending =
            |words: &Option<String>| words.as_deref().map(|words| self.listing.fragment(caller, &what, words));
        let ending = TrailingClauseText {
            emit: ending(&table.emit),
            lateness: ending(&table.lateness),
            late: ending(&table.late_into),
        };
        let from = self.listing.names(caller, &what, &from);
        let table = table.parts(&mut self.listing, caller, "sink", name);
        self.graph.sinks.push(Sink { from, table, ending });
        self
    }

    /// The plan, to be run with [`runtime::start`](highwater_runtime::start).
    ///
    /// # Errors
    /// Every error in the steps, as one error with the [others](Error::each) beside it; or the error of a connector.
    pub fn plan(&self, connectors: &dyn Connectors) -> Result<Plan> {
        let text = Text { name: "pipeline", sql: &self.listing.text };
        let moved = |error: Error| match error.excerpt().and_then(|excerpt| self.listing.callers.get(excerpt.line - 1))
        {
            Some(caller) => error.moved_to(caller),
            None => error,
        };
        let joined = |wrong: Vec<Error>| {
            let wrong = wrong.iter().flat_map(Error::each).cloned().map(moved).collect();
            Error::join(wrong).unwrap_or_else(|| Error::internal("a pipeline was refused without a reason"))
        };
        let settings = self.graph.settings(text, &[], connectors)?;
        let planner = Planner::new(settings, connectors, |choices, connectors| {
            self.graph.plan(text, choices, connectors).map_err(joined)
        });
        let plan = plan_for(&planner, &StartFrom::Latest, Purpose::Inspect)?;
        plan.check()?;
        Ok(plan)
    }
}

/// A source or sink table.
#[derive(Debug, Clone)]
pub struct Table {
    connector: String,
    columns: Vec<(String, String, bool)>,
    watermark: Option<(String, String)>,
    primary_key: Vec<String>,
    options: Vec<(String, String)>,
    emit: Option<String>,
    lateness: Option<String>,
    late_into: Option<String>,
}

impl Table {
    /// A table of this connector: `'connector' = '…'` in SQL.
    pub fn of(connector: &str) -> Self {
        Table {
            connector: connector.to_owned(),
            columns: Vec::new(),
            watermark: None,
            primary_key: Vec::new(),
            options: Vec::new(),
            emit: None,
            lateness: None,
            late_into: None,
        }
    }

    /// Adds a column of a SQL type, such as `BIGINT NOT NULL`.
    pub fn column(mut self, name: &str, data_type: &str) -> Self {
        self.columns.push((name.to_owned(), data_type.to_owned(), false));
        self
    }

    /// Adds a column that is computed from the others.
    pub fn computed(mut self, name: &str, value: &str) -> Self {
        self.columns.push((name.to_owned(), value.to_owned(), true));
        self
    }

    /// Makes `column` the event time, and `value` the expression for the watermark that follows from a row.
    pub fn watermark(mut self, column: &str, value: &str) -> Self {
        self.watermark = Some((column.to_owned(), value.to_owned()));
        self
    }

    /// Sets the PRIMARY KEY. Of the rows with the same key the newest counts.
    pub fn primary_key(mut self, columns: impl Into<Names>) -> Self {
        self.primary_key = columns.into().0;
        self
    }

    /// Sets an option.
    pub fn option(mut self, name: &str, value: impl fmt::Display) -> Self {
        self.options.push((name.to_owned(), value.to_string()));
        self
    }

    /// Sets when results are written to this sink: `final`, `changes` or `on_window_close`.
    pub fn emit(mut self, when: &str) -> Self {
        self.emit = Some(when.to_owned());
        self
    }

    /// Sets the allowed lateness: how long windows stay open after the watermark has reached their end. A duration such as `10 min`.
    pub fn allowed_lateness(mut self, duration: &str) -> Self {
        self.lateness = Some(duration.to_owned());
        self
    }

    /// Sends rows that come too late for their windows to this sink, which reads no step.
    pub fn late_into(mut self, sink: &str) -> Self {
        self.late_into = Some(sink.to_owned());
        self
    }

    fn parts(self, listing: &mut Listing, caller: &Location, kind: &str, name: &str) -> relations::Table {
        let what = format!("{kind} {name}");
        let column = |listing: &mut Listing, (column, text, computed): &(String, String, bool)| {
            let value = listing.fragment(caller, &format!("{what}, {column}"), text);
            let value = if *computed { Column::Computed(value) } else { Column::Typed(value) };
            (listing.fragment(caller, &what, column), value)
        };
        let columns = match self.columns.is_empty() && kind == "sink" {
            true => Columns::Like(SchemaRef::new(Schema::empty())),
            false => Columns::Declared(self.columns.iter().map(|parts| column(listing, parts)).collect()),
        };
        let watermark = self.watermark.map(|(column, value)| {
            (listing.fragment(caller, &what, &column), listing.fragment(caller, &format!("{what}, watermark"), &value))
        });
        let connector = ("connector".to_owned(), self.connector);
        let options: Vec<(String, String)> = [connector].into_iter().chain(self.options).collect();
        relations::Table {
            name: listing.fragment(caller, kind, name),
            columns,
            watermark,
            primary_key: listing.names(caller, &what, &self.primary_key),
            options: listing.values(caller, &what, &options),
        }
    }
}

/// The operator of a step, made by the functions of this module.
#[derive(Debug, Clone)]
pub struct Operation {
    kind: Kind,
    key: Option<Vec<(String, String)>>,
    keep: Option<Vec<String>>,
}

#[derive(Debug, Clone)]
enum Kind {
    Filter(String),
    Project(Vec<(String, String)>),
    FlatMap {
        list: String,
        element: String,
    },
    KeyBy,
    Window {
        function: &'static str,
        time: String,
        lengths: Vec<String>,
    },
    Aggregate(Vec<(String, String)>),
    TopN {
        order: String,
        rows: usize,
        rank: Option<String>,
    },
    Join {
        kind: &'static str,
        on: String,
        as_of: Option<String>,
        newest: Option<String>,
        columns: Vec<(String, String)>,
    },
    Operator(String),
    Union,
    Distinct,
}

impl From<Kind> for Operation {
    fn from(kind: Kind) -> Self {
        Operation { kind, key: None, keep: None }
    }
}

fn pairs<const N: usize>(values: [(&str, &str); N]) -> Vec<(String, String)> {
    values.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Keeps the rows for which a condition is true.
pub fn filter(condition: &str) -> Operation {
    Kind::Filter(condition.to_owned()).into()
}

/// Computes new columns, `[("name", "expression")]`. Of the input's columns only those of [`Operation::keep`] stay.
pub fn project<const N: usize>(columns: [(&str, &str); N]) -> Operation {
    Kind::Project(pairs(columns)).into()
}

/// Emits a row for each element of a list, with the element in column `element`. All other columns stay, or only those of
/// [`Operation::keep`].
pub fn flat_map(list: &str, element: &str) -> Operation {
    Kind::FlatMap { list: list.to_owned(), element: element.to_owned() }.into()
}

/// Sets the key of the next aggregate.
pub fn key_by(key: impl Into<Names>) -> Operation {
    Operation::from(Kind::KeyBy).by(key)
}

fn window(function: &'static str, time: &str, lengths: &[&str]) -> Operation {
    let lengths = lengths.iter().map(|length| (*length).to_owned()).collect();
    Kind::Window { function, time: time.to_owned(), lengths }.into()
}

/// Tumbling windows of length `size` by the event-time column `time`. Lengths are durations such as `1 minute`.
pub fn tumble(time: &str, size: &str) -> Operation {
    window("TUMBLE", time, &[size])
}

/// Hopping windows of length `size`, of which one starts every `slide`.
pub fn hop(time: &str, slide: &str, size: &str) -> Operation {
    window("HOP", time, &[slide, size])
}

/// Cumulating windows, which grow by `step` up to the length `size`.
pub fn cumulate(time: &str, step: &str, size: &str) -> Operation {
    window("CUMULATE", time, &[step, size])
}

/// Session windows of each key, which end when none of its rows came for `gap`.
pub fn session(time: &str, gap: &str) -> Operation {
    window("SESSION", time, &[gap])
}

/// One row for each key ([`Operation::by`]) and window, with the values `[("name", "count(*)")]`.
pub fn aggregate<const N: usize>(values: [(&str, &str); N]) -> Operation {
    Kind::Aggregate(pairs(values)).into()
}

/// The first `rows` rows of each window and key, in the order `order`, such as `total DESC`.
pub fn top_n(rows: usize, order: &str) -> Operation {
    Kind::TopN { order: order.to_owned(), rows, rank: None }.into()
}

/// The first row of each key in each window.
pub fn dedup(order: &str) -> Operation {
    top_n(1, order)
}

/// Joins two inputs: the pairs of rows for which `on` is true, such as `orders.id = payments.order_id`. Both rows are of the same window.
/// An input without windows is a bounded table, and is read whole first.
pub fn join<const N: usize>(kind: JoinKind, on: &str, columns: [(&str, &str); N]) -> Operation {
    let kind = match kind {
        JoinKind::Inner => "inner",
        JoinKind::Left => "left",
        JoinKind::Right => "right",
        JoinKind::Full => "full",
        JoinKind::Semi => "semi",
        JoinKind::Anti => "anti",
    };
    Kind::Join { kind, on: on.to_owned(), as_of: None, newest: None, columns: pairs(columns) }.into()
}

/// As-of join: each row of the first input with the version that the second one, a table with a key, had at the event time `time`, such as
/// `orders.ordered`. If `time` is `proctime()`, the row is looked up in an external table. Kinds are [`JoinKind::Inner`] and
/// [`JoinKind::Left`].
pub fn join_as_of<const N: usize>(kind: JoinKind, time: &str, on: &str, columns: [(&str, &str); N]) -> Operation {
    let mut operation = join(kind, on, columns);
    if let Kind::Join { as_of, .. } = &mut operation.kind {
        *as_of = Some(time.to_owned());
    }
    operation
}

/// As-of join: each row of the first input with the newest row of the second one for which `times` holds, such as
/// `trades.ts >= quotes.ts`. Kinds are [`JoinKind::Inner`] and [`JoinKind::Left`].
pub fn join_newest<const N: usize>(kind: JoinKind, times: &str, on: &str, columns: [(&str, &str); N]) -> Operation {
    let mut operation = join(kind, on, columns);
    if let Kind::Join { newest, .. } = &mut operation.kind {
        *newest = Some(times.to_owned());
    }
    operation
}

/// Join type, which determines the rows that are emitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JoinKind {
    /// Pairs only.
    Inner,
    /// Pairs, and the unmatched rows of the first input.
    Left,
    /// Pairs, and the unmatched rows of the second input.
    Right,
    /// Pairs, and the unmatched rows of both inputs.
    Full,
    /// Rows of the first input that have a match, each once. Without columns they have those of that input.
    Semi,
    /// Rows of the first input that have no match. Without columns they have those of that input.
    Anti,
}

/// A custom operator of the program, by name. [`Operation::by`] sets the key by which its input is partitioned.
pub fn operator(name: &str) -> Operation {
    Kind::Operator(name.to_owned()).into()
}

/// The rows of all inputs; columns are matched by name.
pub fn union() -> Operation {
    Kind::Union.into()
}

/// Each row once.
pub fn distinct() -> Operation {
    Kind::Distinct.into()
}

impl Operation {
    /// Sets the columns of the key.
    pub fn by(mut self, key: impl Into<Names>) -> Self {
        self.key = Some(key.into().0.into_iter().map(|name| (name.clone(), name)).collect());
        self
    }

    /// Sets a computed key: `[("day", "date_trunc('day', ts)")]`.
    pub fn by_values<const N: usize>(mut self, key: [(&str, &str); N]) -> Self {
        self.key = Some(pairs(key));
        self
    }

    /// Sets the columns of the input that stay.
    pub fn keep(mut self, columns: impl Into<Names>) -> Self {
        self.keep = Some(columns.into().0);
        self
    }

    /// Adds a column with the row numbers of [`top_n`].
    pub fn rank(mut self, column: &str) -> Self {
        if let Kind::TopN { rank, .. } = &mut self.kind {
            *rank = Some(column.to_owned());
        }
        self
    }

    fn op(self, listing: &mut Listing, caller: &Location, what: &str) -> Op {
        let key = self.key.map(|key| listing.values(caller, what, &key));
        let keep = self.keep.map(|keep| Keep::Columns(listing.names(caller, what, &keep)));
        match self.kind {
            Kind::Filter(condition) => Op::Filter { keep: listing.fragment(caller, what, &condition) },
            Kind::Project(columns) => Op::Project {
                columns: listing.values(caller, what, &columns),
                keep: keep.unwrap_or(Keep::Columns(Vec::new())),
            },
            Kind::FlatMap { list, element } => Op::FlatMap {
                list: listing.fragment(caller, what, &list),
                element: listing.fragment(caller, what, &element),
                keep: keep.unwrap_or(Keep::All),
            },
            Kind::KeyBy => Op::KeyBy { key: key.unwrap_or_default() },
            Kind::Window { function, time, lengths } => Op::Window {
                time: listing.fragment(caller, what, &time),
                windows: Windows { function, lengths: listing.names(caller, what, &lengths) },
            },
            Kind::Aggregate(calls) => Op::Aggregate { key, calls: listing.values(caller, what, &calls) },
            Kind::TopN { order, rows, rank } => Op::TopN {
                key,
                order: listing.fragment(caller, what, &order),
                rows: listing.fragment(caller, what, &rows.to_string()),
                rank: rank.map(|rank| listing.fragment(caller, what, &rank)),
            },
            Kind::Join { kind, on, as_of, newest, columns } => Op::Join {
                kind,
                on: listing.fragment(caller, what, &on),
                as_of: as_of.map(|time| listing.fragment(caller, what, &time)),
                newest: newest.map(|times| listing.fragment(caller, what, &times)),
                columns: listing.values(caller, what, &columns),
            },
            Kind::Operator(name) => Op::Operator { call: listing.fragment(caller, what, &name), key },
            Kind::Union => Op::Union,
            Kind::Distinct => Op::Distinct,
        }
    }
}
