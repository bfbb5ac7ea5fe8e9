//! DataFusion's medians and percentiles, with states that have only the values or their sketch.
//!
//! Its own states also have the fraction, which may be a column there. And its median interpolates, which makes NaN of infinite values.

use arrow::array::{ArrayRef, ArrowNativeTypeOp, AsArray, BooleanArray, ListArray, PrimitiveArray};
use arrow::datatypes::{ArrowPrimitiveType, DataType, Decimal128Type, Decimal256Type, Float32Type, Float64Type};
use datafusion_common::{Result, ScalarValue, plan_err};
use datafusion_expr::function::AccumulatorArgs;
use datafusion_expr::{Accumulator, EmitTo, GroupsAccumulator};
use highwater_plan::expr::Expr;
use std::sync::Arc;

/// The number of stored state columns of the function `name`, if it is one of these.
pub(super) fn width(name: &str) -> Option<usize> {
    match name {
        "median" | "percentile_cont" => Some(1),
        "approx_median" | "approx_percentile_cont" | "approx_percentile_cont_with_weight" => Some(6),
        _ => None,
    }
}

/// An accumulator of DataFusion, for one group or for many.
#[derive(Debug)]
pub(super) struct Percentile<A> {
    inner: A,
    width: usize,
    is_distinct: bool,
    /// Computes the results from the state, if that is not left to `inner`.
    finish: Option<fn(&ListArray) -> ArrayRef>,
}

impl<A> Percentile<A> {
    /// Wraps `inner`, the accumulator for `call` of the function `name`.
    pub(super) fn new(inner: A, name: &str, width: usize, call: &AccumulatorArgs) -> Result<Self> {
        let fraction = call.exprs.get(if name.ends_with("weight") { 2 } else { 1 });
        if fraction.is_some_and(|fraction| Expr::new(Arc::clone(fraction)).constant().is_err()) {
            return plan_err!("the fraction that {name}() takes must be a constant");
        }
        let finish: Option<fn(&ListArray) -> ArrayRef> = match (name, call.return_type()) {
            ("median", DataType::Float32) => Some(medians::<Float32Type>),
            ("median", DataType::Float64) => Some(medians::<Float64Type>),
            ("median", DataType::Decimal128(..)) => Some(medians::<Decimal128Type>),
            ("median", DataType::Decimal256(..)) => Some(medians::<Decimal256Type>),
            _ => None,
        };
        Ok(Percentile { inner, width, is_distinct: call.is_distinct, finish })
    }

    fn stored<T>(&self, mut state: Vec<T>) -> Vec<T> {
        state.truncate(self.width);
        state
    }
}

/// The middle value of each list, or the mean of the two in the middle. That of decimals is truncated.
fn medians<T: ArrowPrimitiveType>(lists: &ListArray) -> ArrayRef {
    let mut all = lists.values().as_primitive::<T>().values().to_vec();
    let two = T::Native::ONE.add_wrapping(T::Native::ONE);
    let half = |value: T::Native| value.div_wrapping(two);
    let medians = lists.value_offsets().windows(2).map(|ends| {
        let values = &mut all[ends[0] as usize..ends[1] as usize];
        let count = values.len();
        let (below, &mut high, _) =
            (count > 0).then(|| values.select_nth_unstable_by(count / 2, |a, b| a.compare(*b)))?;
        if count % 2 == 1 {
            return Some(high);
        }
        let low = below.iter().copied().max_by(|a, b| a.compare(*b))?;
        let of_halves = |_| {
            let rests = low.mod_wrapping(two).add_wrapping(high.mod_wrapping(two));
            half(low).add_wrapping(half(high)).add_wrapping(half(rests))
        };
        Some(low.add_checked(high).map_or_else(of_halves, half))
    });
    Arc::new(medians.collect::<PrimitiveArray<T>>().with_data_type(lists.value_type()))
}

impl Accumulator for Percentile<Box<dyn Accumulator>> {
    fn update_batch(&mut self, arguments: &[ArrayRef]) -> Result<()> {
        self.inner.update_batch(arguments)
    }

    fn retract_batch(&mut self, arguments: &[ArrayRef]) -> Result<()> {
        self.inner.retract_batch(arguments)
    }

    fn supports_retract_batch(&self) -> bool {
        self.inner.supports_retract_batch()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.inner.merge_batch(states)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let Some(finish) = self.finish else { return self.inner.evaluate() };
        let values = self.inner.state()?[0].to_array()?;
        let median = finish(values.as_list());
        // A frame is evaluated again and again, and only a set of values outlasts the reading of its state.
        if !self.is_distinct {
            self.inner.merge_batch(&[values])?;
        }
        ScalarValue::try_from_array(&median, 0)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.inner.state().map(|state| self.stored(state))
    }

    fn size(&self) -> usize {
        self.inner.size()
    }
}

impl GroupsAccumulator for Percentile<Box<dyn GroupsAccumulator>> {
    fn update_batch(
        &mut self,
        arguments: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        self.inner.update_batch(&arguments[..1], groups, filter, count)
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.inner.merge_batch(states, groups, count)
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        match self.finish {
            Some(finish) => Ok(finish(self.inner.state(emit_to)?[0].as_list())),
            None => self.inner.evaluate(emit_to),
        }
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        self.inner.state(emit_to).map(|state| self.stored(state))
    }

    fn convert_to_state(&self, arguments: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        self.inner.convert_to_state(arguments, filter).map(|state| self.stored(state))
    }

    fn size(&self) -> usize {
        self.inner.size()
    }
}
