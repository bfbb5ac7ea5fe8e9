//! Follows the rows and each column of a plan from the sources through every step.

use crate::canonical::{Encoder, Mode, Scope, named_columns, node, optional, unordered};
use crate::canonical_actions::zone;
use crate::expr::{Expr, OverCall};
use crate::{
    Action, Aggregation, JoinKind, JoinScope, JoinStep, LookupStep, OutputColumn, Position, ReduceStep, Reduction,
    SourceStep, Stage, Step, Steps, Transform,
};
use arrow::datatypes::Schema;
use std::collections::BTreeSet;

/// The lineage of a step's output. Two columns have the same values if their lineages and those of their [rows](Trace::rows) are equal.
#[derive(Debug, Clone, Default)]
pub struct Trace {
    /// The lineage of each column. It depends on no other column that is selected, and on filters only where it has to.
    pub columns: Vec<String>,
    /// The lineage of the rows before `filters`.
    unfiltered: String,
    /// The conditions that the rows have passed since then.
    filters: BTreeSet<String>,
    /// A digest of the tables and the kinds of operators that the rows come from, without any expression.
    pub(crate) origin: String,
    tables: BTreeSet<String>,
    /// Directly after a self-join whose sides nothing tells apart: the `columns` as they would be with the sides swapped.
    mirrored: Vec<String>,
}

impl Trace {
    /// The lineage of the rows: a digest of all that decides which rows exist.
    pub fn rows(&self) -> String {
        node(&self.unfiltered, &self.filters)
    }

    /// A digest of the rows with these `columns`, in this order.
    pub(super) fn digest_of(&self, columns: impl IntoIterator<Item = usize>) -> String {
        node(&self.rows(), columns.into_iter().filter_map(|column| self.columns.get(column)))
    }

    /// A digest of the rows with all their columns.
    pub(super) fn digest(&self) -> String {
        node(&self.rows(), &self.columns)
    }

    /// Rows that begin at the table or state called `name`.
    pub(super) fn starting_at(name: &str, columns: Vec<String>) -> Trace {
        let origin = node("table", [name]);
        Trace { columns, unfiltered: origin.clone(), origin, tables: [name.to_owned()].into(), ..Trace::default() }
    }

    /// The trace of `step`, one of `steps`. `earlier` has those of the steps before it.
    pub(super) fn of(step: &Step, steps: &Steps, earlier: &[Trace], mode: Mode) -> Trace {
        let encoder = &mut Encoder::new(mode);
        let inputs: Vec<&Trace> = step.inputs.iter().map(|input| &earlier[input.from]).collect();
        let scope = |port: usize| inputs[port].scope(&steps[step.inputs[port].from].schema);
        let width = step.schema.fields().len();
        let trace = match &step.action {
            Action::Source(source) => Trace::of_source(source, &step.schema, encoder),
            Action::Transform(stages) => {
                let schemas = [scope(0).schema].into_iter().chain(stages.iter().map(|stage| stage.schema.as_ref()));
                let stages = stages.iter().zip(schemas);
                stages.fold(inputs[0].clone(), |trace, (stage, input)| trace.after_stage(stage, input, encoder))
            }
            // the expressions of the second half refer to the input of the first
            Action::PreAggregate(_) => return inputs[0].clone(),
            Action::Aggregate(spec) => inputs[0].grouped(spec, step, encoder),
            Action::Reduce(spec) => inputs[0].reduced(spec, step, scope(0), encoder),
            Action::OverWithinTtl(spec) => {
                let near = inputs[0].after("within", [scope(0).within(spec.ttl.time, spec.ttl.keep)]);
                near.reduced(&spec.reduce, step, scope(0), encoder)
            }
            Action::OverTime(spec) => {
                let on_time = inputs[0].after("on time", [scope(0).column(spec.time()), optional(step.row_ttl())]);
                on_time.with_window_functions(&spec.keys, &spec.calls, scope(0), encoder)
            }
            Action::Top(top) => inputs[0].after("top", [scope(0).top(top)]),
            Action::TopWithinTtl(top, ttl) => {
                inputs[0].after("top", [scope(0).top(top), scope(0).within(ttl.time, ttl.keep)])
            }
            Action::Rank(ranking) => inputs[0].after("rank", [scope(0).ranking(ranking)]),
            Action::Earliest(spec) => inputs[0].after("earliest", [scope(0).earliest(spec)]),
            Action::AssignSessions(spec) => {
                inputs[0].after("sessions", [scope(0).sessions(spec.time, spec.gap, &spec.keys)])
            }
            Action::LateRows { lateness, .. } => inputs[0].after("late", [scope(0).lateness(lateness)]),
            Action::Upsert { key, .. } => inputs[0].after("newest", [scope(0).key(key)]),
            Action::DropClosed(_) => inputs[0].after("while open", []),
            Action::TemporalFilter(spec) if spec.marks => {
                inputs[0].with_column(node("temporal mark", [&encoder.range(&spec.condition, scope(0))]))
            }
            Action::TemporalFilter(spec) => {
                inputs[0].after("temporal filter", [encoder.range(&spec.condition, scope(0))])
            }
            Action::EmitAtEnd => inputs[0].after("at end", []),
            Action::EmitOnClose(bounds) => inputs[0].after("on close", [scope(0).bounds(bounds.start, bounds.end)]),
            Action::OfTouchedKeys => inputs[0].after("of touched keys", []),
            Action::Join(spec) => {
                let roles = [0, 1].map(|side| encoder.join(spec, side, [scope(0), scope(1)]));
                Trace::of_join(spec, roles, [inputs[0], inputs[1]], only_adds_columns(spec, step, steps))
            }
            Action::Lookup(spec) => inputs[0].looked_up(spec, width, scope(0), encoder),
            Action::Match(spec) => {
                let matches = inputs[0].after("match", [encoder.pattern(spec, scope(0))]);
                let measures = encoder.navigation(&spec.measures, scope(0));
                let measures = measures.iter().map(|value| node("measure", [&matches.origin, value]));
                let columns = spec.keys.iter().map(|key| scope(0).column(*key)).chain(measures).collect();
                Trace { columns, ..matches }
            }
            Action::KeptResults(spec) => inputs[0].with_column(encoder.expr(&spec.call, scope(0))),
            Action::CurrentWatermark => inputs[0].with_column(node("watermark", [&inputs[0].origin])),
            Action::ProcessingTime => inputs[0].with_column(node("processing time", [&inputs[0].origin])),
            Action::Union => {
                let column = |n: usize| node("union", inputs.iter().filter_map(|input| input.columns.get(n)));
                let rows = node("union", inputs.iter().map(|input| input.rows()));
                Trace { columns: (0..width).map(column).collect(), ..Trace::combining("union", &inputs, rows) }
            }
            Action::Keyed(spec) => {
                let code = node("code", [spec.function.digest]);
                let arguments = node("arguments", spec.arguments.iter().map(|column| scope(0).column(*column)));
                Trace::opaque("keyed", &inputs, [code, spec.keys.to_string(), scope(0).order(&spec.order), arguments])
            }
            Action::Custom(operator) => {
                Trace::opaque("custom", &inputs, [operator.name().to_owned(), scope(0).key(step.inputs[0].route.key())])
            }
            Action::Round => Trace::opaque("round", &inputs, []),
            Action::Recurse { distinct, .. } => Trace::opaque("recurse", &inputs, [distinct.to_string()]),
            Action::DeadLetters => Trace { columns: Vec::new(), ..inputs[0].after("dead letters", []) },
            Action::CollectionInput(_)
            | Action::Consolidate
            | Action::MatchRetractions(_)
            | Action::NetChanges(_)
            | Action::Sort(_)
            | Action::Sink(_)
            | Action::View(_) => inputs[0].clone(),
        };
        let rows = trace.rows();
        trace.with_generated_columns(&rows, width)
    }

    pub(crate) fn scope<'a>(&'a self, schema: &'a Schema) -> Scope<'a> {
        Scope { columns: &self.columns, schema }
    }

    fn of_source(source: &SourceStep, schema: &Schema, encoder: &mut Encoder) -> Trace {
        let declared = |name: &str| node("column", [source.identity(), name]);
        let read = source.source.schema();
        let mut columns: Vec<String> = read.fields().iter().map(|field| declared(field.name())).collect();
        columns.push(node("clock", [source.identity()]));
        let scope = Scope { columns: &columns, schema: &read };
        let columns = schema.fields().iter().enumerate().map(|(n, field)| match source.columns.get(n) {
            Some(value) if value.is_volatile() => node(&declared(field.name()), [encoder.expr(value, scope)]),
            Some(value) if !Position::is_column(field.name()) => encoder.expr(value, scope),
            _ => declared(field.name()),
        });
        let table = Trace::starting_at(source.identity(), columns.collect());
        table.after("source", [node("values", source.source.digest()), node("format", &source.format_options)])
    }

    /// The rows after the operator `tag`, which passes all columns on.
    fn after<const N: usize>(&self, tag: &str, parameters: [String; N]) -> Trace {
        let rows = node(tag, [self.rows()].into_iter().chain(parameters));
        Trace { columns: self.columns.clone(), ..Trace::combining(tag, &[self], rows) }
    }

    /// The `rows` that the operator `tag` makes of `inputs`, without columns.
    fn combining(tag: &str, inputs: &[&Trace], rows: String) -> Trace {
        Trace {
            unfiltered: rows,
            origin: unordered(tag, inputs.iter().map(|input| input.origin.clone())),
            tables: inputs.iter().flat_map(|input| input.tables.iter().cloned()).collect(),
            ..Trace::default()
        }
    }

    /// The rows of an operator whose results may depend on every column of its inputs.
    fn opaque<const N: usize>(tag: &str, inputs: &[&Trace], parameters: [String; N]) -> Trace {
        Trace::combining(tag, inputs, node(tag, inputs.iter().map(|input| input.digest()).chain(parameters)))
    }

    fn with_column(&self, column: String) -> Trace {
        let mut trace = self.clone();
        trace.columns.push(column);
        trace
    }

    /// Adds the columns that `generator` makes by itself, such as row numbers and window bounds, until there are `width`.
    fn with_generated_columns(mut self, generator: &str, width: usize) -> Trace {
        let missing = width.saturating_sub(self.columns.len());
        self.columns.extend((0..missing).map(|n| node("generated", [generator, &n.to_string()])));
        self
    }

    fn after_stage(mut self, stage: &Stage, input: &Schema, encoder: &mut Encoder) -> Trace {
        let mirrored = std::mem::take(&mut self.mirrored);
        if let Transform::Filter(keep) = &stage.transform
            && mirrored.len() == self.columns.len()
        {
            self.tell_sides_apart(mirrored, keep, input, encoder);
        }
        let scope = self.scope(input);
        let width = stage.schema.fields().len();
        match &stage.transform {
            Transform::Filter(keep) => {
                let conditions = encoder.conjuncts(keep, scope);
                self.filters.extend(conditions);
                self
            }
            Transform::Project(values) => {
                let mut columns = Vec::with_capacity(width);
                for value in values {
                    let mut column = encoder.expr(value, scope);
                    // two calls of random() are different columns
                    while value.is_volatile() && (columns.contains(&column) || self.columns.contains(&column)) {
                        column = node("again", [column]);
                    }
                    columns.push(column);
                }
                Trace { columns, ..self }
            }
            // here and for windows, the origin tells two such stages over the same column apart
            Transform::Unnest { column, .. } => {
                let element = node("element", [&self.origin, &scope.column(*column)]);
                let mut trace = self.after("unnest", [element.clone()]).with_generated_columns(&element, width);
                trace.columns[*column] = element;
                trace
            }
            Transform::AssignWindows { time, windows } => {
                let windows = node("windows", [&self.origin, &scope.windows(*time, *windows)]);
                self.after("windows", [windows.clone()]).with_generated_columns(&windows, width)
            }
        }
    }

    /// Identifies the sides of a symmetric self-join by their roles in its filter `keep`, instead of by their order in FROM.
    fn tell_sides_apart(&mut self, mirrored: Vec<String>, keep: &Expr, schema: &Schema, encoder: &mut Encoder) {
        let [own, swapped] = [&self.columns, &mirrored].map(|columns| encoder.expr(keep, Scope { columns, schema }));
        let (condition, columns) = if swapped < own { (swapped, &mirrored) } else { (own, &self.columns) };
        // The lineages include the filter: an edited one may swap the sides, and stored columns must not match the wrong side.
        self.columns = columns.iter().map(|column| node(&condition, [column])).collect();
    }

    fn grouped(&self, spec: &Aggregation, step: &Step, encoder: &mut Encoder) -> Trace {
        let scope = self.scope(&spec.input);
        let keys: Vec<String> = spec.keys.iter().map(|(key, _)| encoder.expr(key, scope)).collect();
        let windows = node("windows", [scope.grouping(spec.grouping), zone(step)]);
        let result = if step.updates_open_windows() { "present result" } else { "result" };
        let column = |column: &OutputColumn| match column {
            OutputColumn::Key(key) => keys[*key].clone(),
            // the origin tells the count(*) of two tables apart when they are joined
            OutputColumn::Call(call) => node(result, [&self.origin, &encoder.aggregate(&spec.calls[*call], scope)]),
            OutputColumn::WindowStart => node("window start", [&self.origin, &windows]),
            OutputColumn::WindowEnd => node("window end", [&self.origin, &windows]),
            OutputColumn::WindowTime => node("window time", [&self.origin, &windows]),
        };
        let columns = spec.output.iter().map(column).collect();
        Trace { columns, ..self.after("group", [unordered("key", keys), windows]) }
    }

    fn reduced(&self, spec: &ReduceStep, step: &Step, scope: Scope, encoder: &mut Encoder) -> Trace {
        match &spec.reduction {
            Reduction::Aggregate(aggregation) => self.grouped(aggregation, step, encoder),
            Reduction::First { order, skip, limit, numbered: _ } => {
                self.after("top", [scope.first_rows(&spec.keys, order, *skip, *limit)])
            }
            Reduction::Over { calls, .. } => self.clone().with_window_functions(&spec.keys, calls, scope, encoder),
        }
    }

    /// Window functions leave the rows as they are, so their results have to tell the filters before them from those after them.
    fn with_window_functions(
        mut self,
        keys: &[usize],
        calls: &[OverCall],
        scope: Scope,
        encoder: &mut Encoder,
    ) -> Trace {
        let partitions = node("partitions", [self.rows(), scope.key(keys)]);
        self.columns.extend(calls.iter().map(|call| node(&partitions, [encoder.window_function(call, scope)])));
        self
    }

    /// `roles` has the encoding of the join as each of its inputs sees it.
    fn of_join(spec: &JoinStep, roles: [String; 2], inputs: [&Trace; 2], only_adds_columns: bool) -> Trace {
        let mut sides = [0, 1].map(|side| node(&roles[side], [inputs[side].rows()]));
        let joined = Trace::combining("join", &inputs, unordered("join", sides.clone()));
        let is_symmetric = sides[0] == sides[1];
        if is_symmetric {
            sides[1] = node("again", [&sides[1]]);
        }
        let is_self_join = spec.kind.gives_pairs() && !inputs[0].tables.is_disjoint(&inputs[1].tables);
        let mut columns = Vec::new();
        let mut mirrored = Vec::new();
        for (side, input) in inputs.into_iter().enumerate() {
            let qualifier = if only_adds_columns {
                (side == 1).then_some(&joined.unfiltered)
            } else if is_self_join {
                Some(&sides[side])
            } else {
                spec.kind.pads(1 - side).then_some(&input.origin)
            };
            columns.extend(spec.sides[side].output.iter().map(|column| {
                let column = optional(input.columns.get(*column));
                mirrored.extend(is_symmetric.then(|| node("joined", [&sides[1 - side], &column])));
                qualifier.map(|qualifier| node("joined", [qualifier, &column])).unwrap_or(column)
            }));
        }
        if only_adds_columns {
            return Trace { columns, tables: joined.tables, ..inputs[0].clone() };
        }
        Trace { columns, mirrored, ..joined }
    }

    fn looked_up(&self, spec: &LookupStep, width: usize, scope: Scope, encoder: &mut Encoder) -> Trace {
        let schema = spec.lookup.schema();
        let names = named_columns(&schema);
        let table = Scope { columns: &names, schema: &schema };
        let pairs = spec.keys.iter().zip(spec.lookup.key());
        let keys =
            unordered("keys", pairs.map(|(own, other)| node("pair", [scope.column(*own), table.column(*other)])));
        let condition = encoder.join_condition(spec.condition.as_ref(), 0, [scope, table]);
        let lookup = node("lookup", [&self.origin, &spec.table, &keys, &condition]);
        let mut columns: Vec<String> = spec.output[0].iter().map(|column| scope.column(*column)).collect();
        let found = spec.output[1].iter().map(|column| node(&lookup, [table.column(*column)]));
        if columns.len() + found.len() == width {
            columns.extend(found);
        } else {
            columns.push(node("matches", found));
        }
        Trace { columns, ..self.after("lookup", [lookup, spec.kind.pads(0).to_string()]) }
    }
}

/// True if the join `step` has exactly one result for each row of its left side.
fn only_adds_columns(spec: &JoinStep, step: &Step, steps: &Steps) -> bool {
    spec.kind == JoinKind::Left
        && spec.scope == JoinScope::Always
        && steps.properties(step.inputs[1].from).keys.is_unique(&spec.sides[1].keys)
}
