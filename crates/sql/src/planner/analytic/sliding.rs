//! Aggregates that are computed anew for each frame: those whose accumulators cannot retract rows exactly, and lists of distinct values,
//! whose accumulators lose their order. And sums that are NULL for a frame in which they are out of range.

use arrow::array::{ArrayRef, BooleanArray};
use arrow::compute::{concat, filter};
use arrow::datatypes::{DataType, SchemaRef};
use arrow::row::{RowConverter, SortField};
use datafusion_common::{DFSchema, Result, ScalarValue};
use datafusion_expr::expr::{NullTreatment, WindowFunction};
use datafusion_expr::function::AccumulatorArgs;
use datafusion_expr::{Accumulator, Expr as Logical, ExprSchemable, Volatility, WindowFunctionDefinition, create_udaf};
use datafusion_physical_expr::PhysicalExpr;
use datafusion_physical_expr::aggregate::{AggregateExprBuilder, AggregateFunctionExpr};
use highwater_plan::{Old, Rules};
use std::collections::HashSet;
use std::sync::Arc;

/// The function of `call` in a form that can follow its frame. `arguments` are over `rows`.
pub(super) fn sliding_function(
    call: &WindowFunction,
    arguments: &[Arc<dyn PhysicalExpr>],
    rows: &SchemaRef,
    rules: Rules,
) -> Result<WindowFunctionDefinition> {
    let WindowFunctionDefinition::AggregateUDF(function) = &call.fun else { return Ok(call.fun.clone()) };
    let drops_duplicates = call.params.distinct && matches!(function.name(), "string_agg" | "array_agg");
    if !drops_duplicates && call.params.window_frame.is_ever_expanding() {
        return Ok(call.fun.clone());
    }
    let aggregate = AggregateExprBuilder::new(Arc::clone(function), arguments.to_vec())
        .schema(Arc::clone(rows))
        .alias(function.name())
        .with_distinct(call.params.distinct && !drops_duplicates)
        .with_ignore_nulls(call.params.null_treatment == Some(NullTreatment::IgnoreNulls))
        .build()?;
    // retraction is inexact for floats (NaN, cancellation), and `bit_xor` returns 0 instead of NULL once all values are retracted
    let picks_a_value = matches!(function.name(), "max" | "min");
    let leaves_traces = function.name() == "bit_xor" || aggregate.field().data_type().is_floating() && !picks_a_value;
    let is_recomputed = drops_duplicates || leaves_traces && !rules.has(Old::InexactFrames);
    if !is_recomputed && aggregate.create_sliding_accumulator().is_ok() {
        return Ok(call.fun.clone());
    }
    with_accumulator(aggregate, rows, move |aggregate| {
        Ok(Box::new(Frame { aggregate: Arc::clone(aggregate), drops_duplicates, arguments: Vec::new() }))
    })
}

/// As [`sliding_function`], for a `sum` that is NULL while it is out of range.
pub(super) fn sum_or_null(
    call: &WindowFunction,
    arguments: &[Arc<dyn PhysicalExpr>],
    rows: &SchemaRef,
    rules: Rules,
) -> Result<WindowFunctionDefinition> {
    let WindowFunctionDefinition::AggregateUDF(function) = &call.fun else { return Ok(call.fun.clone()) };
    let sum = AggregateExprBuilder::new(Arc::clone(function), arguments.to_vec());
    let sum = sum.schema(Arc::clone(rows)).alias(function.name()).build()?;
    if sum.field().data_type().is_floating() {
        return sliding_function(call, arguments, rows, rules);
    }
    with_accumulator(sum, rows, |sum| {
        let null = ScalarValue::try_from(sum.field().data_type())?;
        Ok(Box::new(SumOrNull { sum: sum.create_sliding_accumulator()?, null }))
    })
}

/// True if `call`, over `schema`, is an aggregate whose `result` for a frame depends on how the frame is computed.
pub(super) fn is_inexact(call: &WindowFunction, result: &DataType, schema: &DFSchema) -> bool {
    let of_integers = matches!(call.params.args.as_slice(), [Logical::Cast(cast)]
        if cast.expr.get_type(schema).is_ok_and(|of| of.is_integer()));
    match call.fun.name() {
        "bit_xor" => true,
        "avg" | "sum" if of_integers => false,
        _ => matches!(call.fun, WindowFunctionDefinition::AggregateUDF(_)) && result.is_floating(),
    }
}

/// A function with the name and the types of `aggregate`, over `rows`, whose accumulators `make` makes.
fn with_accumulator(
    aggregate: AggregateFunctionExpr,
    rows: &SchemaRef,
    make: impl Fn(&Arc<AggregateFunctionExpr>) -> Result<Box<dyn Accumulator>> + Send + Sync + 'static,
) -> Result<WindowFunctionDefinition> {
    let types = aggregate.expressions().iter().map(|argument| argument.data_type(rows)).collect::<Result<_>>()?;
    let returns = Arc::new(aggregate.field().data_type().clone());
    let name = aggregate.fun().name().to_owned();
    let aggregate = Arc::new(aggregate);
    let make = Arc::new(move |_: AccumulatorArgs<'_>| make(&aggregate));
    let function = create_udaf(&name, types, returns, Volatility::Immutable, make, Arc::new(Vec::new()));
    Ok(WindowFunctionDefinition::AggregateUDF(Arc::new(function)))
}

/// The sum of a frame, whose accumulator fails only to give a result that is out of range.
#[derive(Debug)]
struct SumOrNull {
    sum: Box<dyn Accumulator>,
    null: ScalarValue,
}

impl Accumulator for SumOrNull {
    fn update_batch(&mut self, added: &[ArrayRef]) -> Result<()> {
        self.sum.update_batch(added)
    }

    fn retract_batch(&mut self, removed: &[ArrayRef]) -> Result<()> {
        self.sum.retract_batch(removed)
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        Ok(self.sum.evaluate().unwrap_or_else(|_| self.null.clone()))
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.sum.state()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.sum.merge_batch(states)
    }

    fn size(&self) -> usize {
        self.sum.size()
    }
}

/// The rows of a frame. They leave it in the order in which they came.
#[derive(Debug)]
struct Frame {
    aggregate: Arc<AggregateFunctionExpr>,
    /// True if only the first row with each value counts.
    drops_duplicates: bool,
    /// A column for each argument; none before the first rows.
    arguments: Vec<ArrayRef>,
}

/// The rows of `arguments` whose value of the first one is new.
fn first_of_each_value(arguments: &[ArrayRef]) -> Result<Vec<ArrayRef>> {
    let converter = RowConverter::new(vec![SortField::new(arguments[0].data_type().clone())])?;
    let (values, mut seen) = (converter.convert_columns(&arguments[..1])?, HashSet::new());
    let is_new: BooleanArray = values.iter().map(|value| Some(seen.insert(value))).collect();
    arguments.iter().map(|column| Ok(filter(column, &is_new)?)).collect()
}

impl Accumulator for Frame {
    fn update_batch(&mut self, added: &[ArrayRef]) -> Result<()> {
        if self.arguments.is_empty() {
            self.arguments = added.to_vec();
            return Ok(());
        }
        for (column, added) in self.arguments.iter_mut().zip(added) {
            *column = concat(&[column.as_ref(), added.as_ref()])?;
        }
        Ok(())
    }

    fn retract_batch(&mut self, removed: &[ArrayRef]) -> Result<()> {
        for (column, removed) in self.arguments.iter_mut().zip(removed) {
            let count = removed.len().min(column.len());
            *column = column.slice(count, column.len() - count);
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let mut accumulator = self.aggregate.create_accumulator()?;
        if self.arguments.first().is_some_and(|column| !column.is_empty()) {
            let rows =
                if self.drops_duplicates { first_of_each_value(&self.arguments)? } else { self.arguments.clone() };
            accumulator.update_batch(&rows)?;
        }
        accumulator.evaluate()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        datafusion_common::internal_err!("a frame has no partial results")
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        datafusion_common::internal_err!("a frame has no partial results")
    }

    fn size(&self) -> usize {
        self.arguments.iter().map(|column| column.get_array_memory_size()).sum()
    }
}
