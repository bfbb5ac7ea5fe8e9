//! `count(DISTINCT x)` together with other aggregates, as aggregates over distinct rows.
//!
//! The distinct values of a key would be one state of that key, and each change would have to write all of it. Instead each distinct row
//! (key, x) is a key of its own, in a step that emits when it appears and disappears. These rows and those of the input go into one
//! aggregate without DISTINCT. Both have the same columns; those that only the other kind needs are NULL.

use super::extremes::Extreme;
use crate::names::from::hints::Retention;
use crate::names::values::compile::compile;
use crate::planner::collect::Linear;
use crate::planner::stream::Stream;
use crate::planner::{Planner, unaliased};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, Result as Planned, ScalarValue};
use datafusion_expr::expr::{AggregateFunction, AggregateFunctionParams};
use datafusion_expr::logical_plan::{Aggregate, LogicalPlan, Union};
use datafusion_expr::{Cast, Expr as Logical, LogicalPlanBuilder, lit};
use highwater_core::error::Result;
use highwater_plan::expr::from_datafusion;
use highwater_plan::expr::tree::Tree;
use highwater_plan::{Emit, Old};
use std::sync::Arc;

/// The column that numbers the set that a row belongs to: 0 for the rows of the input.
const SET: &str = "set";

impl Planner<'_> {
    /// Plans `aggregate` over `stream`, without windows, through distinct rows. None if no call is over distinct values, or if another
    /// way is better.
    pub(in crate::planner) fn over_distinct(
        &mut self,
        stream: &mut Stream,
        aggregate: &Aggregate,
    ) -> Result<Option<Stream>> {
        let calls: Vec<Call> = aggregate.aggr_expr.iter().filter_map(Call::of).collect();
        let whole = calls.len() == aggregate.aggr_expr.len();
        // a call that reads all rows of a key anyway can find the distinct ones itself
        let alone = |call: &Call<'_>| call.splits() || stream.emit != Emit::Updating || call.passes(aggregate);
        let splits = whole && calls.iter().any(Call::splits) && calls.iter().all(alone);
        // distinct rows that expire are retracted, and only sums can follow that without keeping all rows
        let is_sum = |call: &Call<'_>| call.splits() || call.is_linear(aggregate);
        let needs_rows = !self.rules.has(Old::FewerTtls) && !calls.iter().all(is_sum);
        let leave = Planner::ttl(stream).is_some() && (stream.emit == Emit::Updating || needs_rows);
        // behind the union of both kinds of rows, the positions of groups cannot be proven distinct
        let keeps_first_rows = self.query.context.keeps_first_rows_of.is_some();
        if !splits || leave || keeps_first_rows || self.steps.properties(stream.base).recovery.is_in_recursion {
            return Ok(None);
        }
        let schema = aggregate.input.schema();
        let bound = stream.bind(schema)?;
        let text =
            |expr: &Logical| compile(expr, &bound, &stream.rows).map_or_else(|_| expr.to_string(), |e| e.to_string());
        let (prepared, plan) = split(aggregate, &calls, &text).map_err(from_datafusion)?;
        let mut prepared_stream = self.lower_over(stream, &aggregate.input, &prepared)?;
        // a hint holds for both aggregates, though the results of the first have none
        let outer = self.query.hinted_ttl;
        if let Some(Retention::Forget(ttl)) = stream.retention {
            self.query.hinted_ttl = Some(ttl);
        }
        let lowered = self.lower_over(&mut prepared_stream, &prepared, &plan);
        self.query.hinted_ttl = outer;
        lowered.map(Some)
    }

    /// Lowers `plan` with the rows of `stream` wherever it reads `input`.
    pub(super) fn lower_over(
        &mut self,
        stream: &mut Stream,
        input: &LogicalPlan,
        plan: &LogicalPlan,
    ) -> Result<Stream> {
        self.materialize(stream)?;
        stream.exclusive = false;
        let known = (input.clone(), false, self.query.context, self.rules);
        let before = self.shared.lowered.insert(known.clone(), stream.clone());
        // `plan` reads `stream` as it is, so positions that it asks for would change nothing
        let lowered = self.ignoring_requirements(|planner| planner.lower(plan, false));
        match before {
            Some(before) => self.shared.lowered.insert(known, before),
            None => self.shared.lowered.remove(&known),
        };
        lowered
    }
}

/// A call of an aggregate function.
struct Call<'a>(&'a AggregateFunction);

impl<'a> Call<'a> {
    fn of(expr: &'a Logical) -> Option<Self> {
        match unaliased(expr) {
            Logical::AggregateFunction(call) => Some(Call(call)),
            _ => None,
        }
    }

    /// The argument, if the call is over its distinct values and does not depend on their order.
    fn distinct(&self) -> Option<&'a Logical> {
        let AggregateFunctionParams { args, distinct, order_by, null_treatment, .. } = &self.0.params;
        let [value] = args.as_slice() else { return None };
        let alone = *distinct && order_by.is_empty() && null_treatment.is_none();
        alone.then(|| self.cast().map_or(value, |cast| &*cast.expr))
    }

    /// The cast to DOUBLE in a mean of integers. Distinct values stay distinct under it, so it can be applied after them.
    fn cast(&self) -> Option<&'a Cast> {
        match self.0.params.args.as_slice() {
            [Logical::Cast(cast)] if self.0.func.name() == "avg" => Some(cast),
            _ => None,
        }
    }

    /// The argument of the call over `column`, which has the distinct values.
    fn argument(&self, column: Logical) -> Logical {
        match self.cast() {
            Some(cast) => Logical::Cast(Cast { expr: Box::new(column), field: Arc::clone(&cast.field) }),
            None => column,
        }
    }

    /// True if the call is better computed from distinct rows.
    fn splits(&self) -> bool {
        self.distinct().is_some() && matches!(self.0.func.name(), "count" | "sum" | "avg")
    }

    /// True if the call can follow retractions without reading all rows of a key.
    fn passes(&self, aggregate: &Aggregate) -> bool {
        let call = Logical::AggregateFunction(self.0.clone());
        Extreme::of(&call, aggregate.input.schema()).is_some() || self.is_linear(aggregate)
    }

    /// True if the call follows from the weights of changes alone.
    fn is_linear(&self, aggregate: &Aggregate) -> bool {
        let call = Logical::AggregateFunction(self.0.clone());
        Linear::of(&call, aggregate.input.schema()).is_ok_and(|linear| linear.is_some())
    }

    /// True if the call ignores rows in which all columns are NULL.
    fn passes_over_nulls(&self) -> bool {
        let known = matches!(self.0.func.name(), "count" | "sum" | "avg" | "min" | "max");
        known && matches!(self.0.params.args.as_slice(), [Logical::Column(_)])
    }
}

/// Splits `aggregate` into two plans without DISTINCT. The first computes, over the input, the columns that all branches need. The second
/// reads the first and aggregates its rows together with the distinct rows of each value.
fn split(
    aggregate: &Aggregate,
    calls: &[Call<'_>],
    text: &dyn Fn(&Logical) -> String,
) -> Planned<(LogicalPlan, LogicalPlan)> {
    let mut columns = Columns { known: Vec::new(), text };
    let keys: Vec<Column> = aggregate.group_expr.iter().map(|key| columns.place(key)).collect();
    let read = columns_read(aggregate, calls, &keys, &mut columns);
    let (sets, numbers) = sets_of(calls, &mut columns);
    let prepared = LogicalPlanBuilder::new_from_arc(Arc::clone(&aggregate.input)).project(columns.exprs())?.build()?;
    let all = with_sets(&prepared, &keys, &read, &sets)?;
    let calls = calls.iter().zip(numbers).map(|(call, number)| match number {
        Some(number) => Ok(over_set(call, &sets[number], number + 1)),
        None => over_input(call, &keys, &columns),
    });
    let calls = calls.collect::<Planned<Vec<_>>>()?;
    let plan = LogicalPlanBuilder::from(all).aggregate(keys.iter().map(column), calls)?.build()?;
    Ok((prepared, plan))
}

/// The columns, beside `keys`, that the calls without a set read.
fn columns_read(aggregate: &Aggregate, calls: &[Call<'_>], keys: &[Column], columns: &mut Columns) -> Vec<Column> {
    let mut read: Vec<Column> = Vec::new();
    for call in calls.iter().filter(|call| !call.splits()) {
        let call = Logical::AggregateFunction(call.0.clone());
        let mut names: Vec<&Column> = call.column_refs().into_iter().collect();
        // in the order of the input, as that of a hash set changes
        names.sort_by_key(|name| aggregate.input.schema().maybe_index_of_column(name));
        for name in names {
            let column = columns.place(&Logical::Column(name.clone()));
            if !read.contains(&column) && !keys.contains(&column) {
                read.push(column);
            }
        }
    }
    read
}

/// Each pair of a distinct value and its FILTER, once; and for each call the index of its set.
fn sets_of(calls: &[Call<'_>], columns: &mut Columns) -> (Vec<Set>, Vec<Option<usize>>) {
    let (mut sets, mut numbers): (Vec<Set>, _) = (Vec::new(), Vec::new());
    for call in calls {
        let Some(value) = call.distinct().filter(|_| call.splits()) else {
            numbers.push(None);
            continue;
        };
        let (of, under) = (columns.place(value), call.0.params.filter.as_ref().map(|filter| columns.place(filter)));
        let known = sets.iter().position(|set| (&set.of, &set.under) == (&of, &under));
        let number = known.unwrap_or_else(|| {
            let summed = Column::from_name(format!("{} of set {}", of.name, sets.len() + 1));
            sets.push(Set { of, under, summed, sums: false });
            sets.len() - 1
        });
        sets[number].sums |= call.0.func.name() != "count";
        numbers.push(Some(number));
    }
    (sets, numbers)
}

/// The rows of `prepared` and the distinct rows of each set, all with the same columns. [`SET`] tells them apart.
fn with_sets(prepared: &LogicalPlan, keys: &[Column], read: &[Column], sets: &[Set]) -> Planned<LogicalPlan> {
    let schema = prepared.schema();
    let null = |column: &Column| -> Planned<Logical> {
        let field = schema.field_with_unqualified_name(&column.name)?;
        Ok(Logical::Literal(ScalarValue::try_from(field.data_type())?, None))
    };
    // the columns of branch `number`: 0 has the rows of the input, the others those of a set
    let branch = |number: usize| -> Planned<Vec<Logical>> {
        let mut exprs: Vec<Logical> = keys.iter().map(column).collect();
        for name in read {
            exprs.push(if number == 0 { column(name) } else { null(name)?.alias(&name.name) });
        }
        for (n, set) in sets.iter().enumerate().filter(|(_, set)| set.sums) {
            exprs.push(if number == n + 1 { column(&set.of) } else { null(&set.of)? }.alias(&set.summed.name));
        }
        exprs.push(lit(number as i32).alias(SET));
        Ok(exprs)
    };
    let mut branches = vec![Arc::new(LogicalPlanBuilder::from(prepared.clone()).project(branch(0)?)?.build()?)];
    for (n, set) in sets.iter().enumerate() {
        let nullable = schema.field_with_unqualified_name(&set.of.name)?.is_nullable();
        let not_null = nullable.then(|| column(&set.of).is_not_null());
        let mut rows = LogicalPlanBuilder::from(prepared.clone());
        if let Some(filter) = set.under.iter().map(column).chain(not_null).reduce(Logical::and) {
            rows = rows.filter(filter)?;
        }
        // the value may itself be a key, which must not be grouped by twice
        let own = (!keys.contains(&set.of)).then_some(&set.of);
        let rows = rows.aggregate(keys.iter().chain(own).map(column), Vec::<Logical>::new())?;
        branches.push(Arc::new(rows.project(branch(n + 1)?)?.build()?));
    }
    Ok(LogicalPlan::Union(Union::try_new_with_loose_types(branches)?))
}

/// `call`, which is over distinct values, over the rows of `set`, which have this `number`.
fn over_set(call: &Call, set: &Set, number: usize) -> Logical {
    let mut of_all = call.0.clone();
    let counts = of_all.func.name() == "count";
    of_all.params.args = vec![if counts { lit(1_i64) } else { call.argument(column(&set.summed)) }];
    of_all.params.filter = counts.then(|| Box::new(is_of_set(number)));
    of_all.params.distinct = false;
    Logical::AggregateFunction(of_all)
}

/// `call` over the rows of the input, whose columns have new names.
fn over_input(call: &Call, keys: &[Column], columns: &Columns) -> Planned<Logical> {
    let moved = Logical::AggregateFunction(call.0.clone()).transform_up(|part| match &part {
        Logical::Column(_) => Ok(Transformed::yes(Logical::Column(columns.known(&part)))),
        _ => Ok(Transformed::no(part)),
    })?;
    let Logical::AggregateFunction(mut moved) = moved.data else {
        return datafusion_common::internal_err!("a call is a call");
    };
    // rows of sets have the keys, too, so a call over a key must leave them out
    let of_key = moved.params.args.iter().any(|value| keys.iter().any(|key| column(key) == *value));
    if of_key || !Call(&moved).passes_over_nulls() {
        let filter = moved.params.filter.take().map(|filter| *filter);
        moved.params.filter = Some(Box::new(filter.into_iter().fold(is_of_set(0), Logical::and)));
    }
    Ok(Logical::AggregateFunction(moved))
}

fn column(column: &Column) -> Logical {
    Logical::Column(column.clone())
}

/// True for the rows of set `number`.
fn is_of_set(number: usize) -> Logical {
    Logical::Column(Column::from_name(SET)).eq(lit(number as i32))
}

/// A set of rows: the distinct values of an expression, under a FILTER.
struct Set {
    of: Column,
    under: Option<Column>,
    /// The column that carries the values into the last aggregate, if a call sums them.
    summed: Column,
    sums: bool,
}

/// Expressions that are computed once, each as a column with a name of its own.
struct Columns<'a> {
    known: Vec<(Logical, String)>,
    /// Prints an expression for people.
    text: &'a dyn Fn(&Logical) -> String,
}

impl Columns<'_> {
    /// The column of `expr`, added if it is new.
    fn place(&mut self, expr: &Logical) -> Column {
        let expr = unaliased(expr);
        if !self.known.iter().any(|(known, _)| known == expr) {
            let text = (self.text)(expr);
            let taken = |name: &str| name == SET || self.known.iter().any(|(_, known)| known == name);
            let mut numbered = (2..).map(|n| format!("{text} #{n}"));
            let name =
                if taken(&text) { numbered.find(|name| !taken(name)).expect("numbers do not end") } else { text };
            self.known.push((expr.clone(), name));
        }
        self.known(expr)
    }

    /// The column of `expr`, which must have been added.
    fn known(&self, expr: &Logical) -> Column {
        let (_, name) = self.known.iter().find(|(known, _)| known == unaliased(expr)).expect("it has a column");
        Column::from_name(name)
    }

    fn exprs(&self) -> Vec<Logical> {
        self.known.iter().map(|(expr, name)| expr.clone().alias(name)).collect()
    }
}
