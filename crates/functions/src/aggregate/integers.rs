//! `sum` and `avg` of integers with Flink's types: both are of the type of their argument, so a mean is truncated.

use super::corrected::corrected;
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Decimal128Array, Int64Array, UInt64Array};
use arrow::compute::cast;
use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType, Decimal128Type, Field, FieldRef, Int64Type, UInt64Type};
use datafusion_common::{Result, ScalarValue, exec_datafusion_err};
use datafusion_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion_expr::type_coercion::functions::fields_with_udf;
use datafusion_expr::utils::{AggregateOrderSensitivity, format_state_name};
use datafusion_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Documentation, EmitTo, GroupsAccumulator, Signature, Volatility,
};
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

/// A type wide enough for any sum of integers that can occur in practice.
const SUM: DataType = DataType::Decimal128(DECIMAL128_MAX_PRECISION, 0);

/// Functions that replace those of DataFusion.
pub(crate) fn aggregates_of_flink() -> Vec<Arc<AggregateUDF>> {
    [datafusion_functions_aggregate::sum::sum_udaf(), datafusion_functions_aggregate::average::avg_udaf()]
        .map(|inner| {
            let signature = Signature::user_defined(Volatility::Immutable);
            Arc::new(AggregateUDF::from(IntegerFunction { inner: corrected(inner), signature }))
        })
        .into()
}

/// `sum` or `avg`: computed here for integers, by `inner` for others.
#[derive(Debug, PartialEq, Eq, Hash)]
struct IntegerFunction {
    inner: Arc<AggregateUDF>,
    signature: Signature,
}

impl IntegerFunction {
    /// True if values of this type are aggregated here. DataFusion's sum of BIGINT has the right type already.
    fn own(&self, argument: &DataType) -> bool {
        argument.is_signed_integer() && (self.is_mean() || *argument != DataType::Int64)
    }

    fn is_mean(&self) -> bool {
        self.inner.name() == "avg"
    }

    fn finish(&self, call: &AccumulatorArgs) -> Finish {
        Finish { mean: self.is_mean(), given: call.return_type().clone() }
    }
}

impl AggregateUDFImpl for IntegerFunction {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn aliases(&self) -> &[String] {
        self.inner.aliases()
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, given: &[DataType]) -> Result<Vec<DataType>> {
        match given {
            [argument] if self.own(argument) => Ok(given.to_vec()),
            _ => coerced_by(&self.inner, given),
        }
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        if self.own(&arguments[0]) { Ok(arguments[0].clone()) } else { self.inner.return_type(arguments) }
    }

    fn state_fields(&self, call: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        if !self.own(call.input_fields[0].data_type()) {
            return self.inner.state_fields(call);
        }
        let field = |part, of| Arc::new(Field::new(format_state_name(call.name, part), of, true));
        Ok(match call.is_distinct {
            true => vec![field("distinct", DataType::new_list(DataType::Int64, true))],
            false => vec![field("count", DataType::UInt64), field("sum", SUM)],
        })
    }

    fn accumulator(&self, call: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if !self.own(call.expr_fields[0].data_type()) {
            return self.inner.accumulator(call);
        }
        let seen = call.is_distinct.then(HashMap::new);
        Ok(Box::new(Total { count: 0, sum: 0, seen, finish: self.finish(&call) }))
    }

    fn create_sliding_accumulator(&self, call: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        match self.own(call.expr_fields[0].data_type()) {
            true => self.accumulator(call),
            false => self.inner.create_sliding_accumulator(call),
        }
    }

    fn groups_accumulator_supported(&self, call: AccumulatorArgs) -> bool {
        match self.own(call.expr_fields[0].data_type()) {
            true => !call.is_distinct,
            false => self.inner.groups_accumulator_supported(call),
        }
    }

    fn create_groups_accumulator(&self, call: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        match self.own(call.expr_fields[0].data_type()) {
            true => Ok(Box::new(Totals { counts: Vec::new(), sums: Vec::new(), finish: self.finish(&call) })),
            false => self.inner.create_groups_accumulator(call),
        }
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.inner.documentation()
    }
}

/// The types to which `function` casts arguments of the `given` ones.
pub(super) fn coerced_by(function: &AggregateUDF, given: &[DataType]) -> Result<Vec<DataType>> {
    let fields: Vec<FieldRef> = given.iter().map(|given| Arc::new(Field::new("x", given.clone(), true))).collect();
    Ok(fields_with_udf(&fields, function)?.iter().map(|field| field.data_type().clone()).collect())
}

/// Makes results of counts and sums.
#[derive(Debug, Clone)]
struct Finish {
    mean: bool,
    given: DataType,
}

impl Finish {
    fn result(&self, count: u64, sum: i128) -> Result<Option<i64>> {
        let (least, greatest) = match self.given {
            DataType::Int8 => (i8::MIN.into(), i8::MAX.into()),
            DataType::Int16 => (i16::MIN.into(), i16::MAX.into()),
            DataType::Int32 => (i32::MIN.into(), i32::MAX.into()),
            _ => (i64::MIN, i64::MAX),
        };
        Ok(match count {
            0 => None,
            _ if self.mean => i64::try_from(sum / i128::from(count)).ok(),
            _ => {
                let sum = i64::try_from(sum).ok().filter(|sum| (least..=greatest).contains(sum));
                let narrow = || {
                    exec_datafusion_err!(
                        "the sum is out of range for its type: use the sum of CAST(… AS BIGINT), or SET 'expression_errors' to 'null'"
                    )
                };
                Some(sum.ok_or_else(narrow)?)
            }
        })
    }
}

/// The counts and sums of all groups.
struct Totals {
    counts: Vec<u64>,
    sums: Vec<i128>,
    finish: Finish,
}

impl GroupsAccumulator for Totals {
    fn update_batch(
        &mut self,
        arguments: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        self.counts.resize(count, 0);
        self.sums.resize(count, 0);
        let values = cast(&arguments[0], &DataType::Int64)?;
        let chosen = |row: usize| filter.is_none_or(|filter| filter.is_valid(row) && filter.value(row));
        for (row, (value, group)) in values.as_primitive::<Int64Type>().iter().zip(groups).enumerate() {
            if let Some(value) = value.filter(|_| chosen(row)) {
                self.counts[*group] += 1;
                self.sums[*group] += i128::from(value);
            }
        }
        Ok(())
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let (counts, sums) = (emit_to.take_needed(&mut self.counts), emit_to.take_needed(&mut self.sums));
        let results = counts.into_iter().zip(sums).map(|(count, sum)| self.finish.result(count, sum));
        Ok(cast(&results.collect::<Result<Int64Array>>()?, &self.finish.given)?)
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        let (counts, sums) = (emit_to.take_needed(&mut self.counts), emit_to.take_needed(&mut self.sums));
        let sums = Decimal128Array::from(sums).with_data_type(SUM);
        Ok(vec![Arc::new(UInt64Array::from(counts)), Arc::new(sums)])
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.counts.resize(count, 0);
        self.sums.resize(count, 0);
        let (counts, sums) = (states[0].as_primitive::<UInt64Type>(), states[1].as_primitive::<Decimal128Type>());
        for ((count, sum), group) in counts.iter().zip(sums).zip(groups) {
            self.counts[*group] += count.unwrap_or_default();
            self.sums[*group] += sum.unwrap_or_default();
        }
        Ok(())
    }

    fn convert_to_state(&self, arguments: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let rows = arguments[0].len();
        let groups: Vec<usize> = (0..rows).collect();
        let mut of_rows = Totals { counts: Vec::new(), sums: Vec::new(), finish: self.finish.clone() };
        of_rows.update_batch(arguments, &groups, filter, rows)?;
        of_rows.state(EmitTo::All)
    }

    fn size(&self) -> usize {
        self.counts.capacity() * size_of::<u64>() + self.sums.capacity() * size_of::<i128>()
    }
}

/// The count and sum of a frame of rows, or of distinct values.
#[derive(Debug)]
struct Total {
    count: u64,
    sum: i128,
    /// With DISTINCT: how many rows have each value.
    seen: Option<HashMap<i64, u64>>,
    finish: Finish,
}

impl Total {
    fn add(&mut self, value: i64) {
        if let Some(seen) = &mut self.seen {
            let rows = seen.entry(value).or_default();
            *rows += 1;
            if *rows > 1 {
                return;
            }
        }
        self.count += 1;
        self.sum += i128::from(value);
    }

    fn remove(&mut self, value: i64) {
        if let Some(Entry::Occupied(mut rows)) = self.seen.as_mut().map(|seen| seen.entry(value)) {
            *rows.get_mut() -= 1;
            if *rows.get() > 0 {
                return;
            }
            rows.remove();
        }
        self.count -= 1;
        self.sum -= i128::from(value);
    }
}

impl Accumulator for Total {
    fn update_batch(&mut self, arguments: &[ArrayRef]) -> Result<()> {
        let values = cast(&arguments[0], &DataType::Int64)?;
        values.as_primitive::<Int64Type>().iter().flatten().for_each(|value| self.add(value));
        Ok(())
    }

    fn retract_batch(&mut self, arguments: &[ArrayRef]) -> Result<()> {
        let values = cast(&arguments[0], &DataType::Int64)?;
        values.as_primitive::<Int64Type>().iter().flatten().for_each(|value| self.remove(value));
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        if self.seen.is_some() {
            return states[0].as_list::<i32>().iter().flatten().try_for_each(|values| self.update_batch(&[values]));
        }
        let (counts, sums) = (states[0].as_primitive::<UInt64Type>(), states[1].as_primitive::<Decimal128Type>());
        self.count += counts.iter().flatten().sum::<u64>();
        self.sum += sums.iter().flatten().sum::<i128>();
        Ok(())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        ScalarValue::Int64(self.finish.result(self.count, self.sum)?).cast_to(&self.finish.given)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let Some(seen) = &self.seen else {
            let sum = ScalarValue::Decimal128(Some(self.sum), DECIMAL128_MAX_PRECISION, 0);
            return Ok(vec![ScalarValue::from(self.count), sum]);
        };
        // in order, so that equal sets have equal states
        let mut values: Vec<i64> = seen.keys().copied().collect();
        values.sort_unstable();
        let values: Vec<ScalarValue> = values.into_iter().map(ScalarValue::from).collect();
        Ok(vec![ScalarValue::List(ScalarValue::new_list_nullable(&values, &DataType::Int64))])
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.seen.as_ref().map_or(0, |seen| seen.capacity() * size_of::<(i64, u64)>())
    }
}
