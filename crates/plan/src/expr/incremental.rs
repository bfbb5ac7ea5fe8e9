//! Aggregate calls in the form in which they follow retractions: a summary of a group's rows, and the way from there to the result.

use super::{AggregateCall, AggregateFunction, Expr, FrameCall, FrameFunction};
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::buffer::NullBuffer;
use arrow::compute::{SortOptions, cast};
use arrow::datatypes::{DataType, Field, Fields, Float32Type, Float64Type, Int64Type, Schema};
use arrow::row::{RowConverter, SortField};
use datafusion_physical_expr::expressions::Literal;
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use std::sync::Arc;

/// An aggregate call that is computed from a summary, which rows enter and leave in any order.
pub struct IncrementalCall {
    /// The summary. Calls with equal ones can share it.
    pub summary: SummarySpec,
    /// The way from the summary to the result.
    pub finish: Finish,
    /// The type of the result.
    pub result: DataType,
    /// True if the result is more precise than that of the call's ordinary accumulator.
    pub is_more_precise: bool,
    /// True if the result may differ in any bit from that of the ordinary accumulator.
    pub may_differ: bool,
}

/// Describes the summary of a group.
pub struct SummarySpec {
    /// Its contents.
    pub kind: SummaryKind,
    /// The types of the operands.
    pub schema: Schema,
    /// The sort order of each operand.
    pub order: Vec<SortOptions>,
    /// True if equal operands count once.
    pub is_distinct: bool,
    operands: Vec<Expr>,
    /// The operands in which a NULL excludes the row.
    not_null: Vec<usize>,
    filter: Option<Expr>,
    /// The number of times that a row counts.
    frequency: Option<Expr>,
    /// True if a NaN has to sort last whatever its sign.
    has_one_nan: bool,
}

/// The contents of a summary, besides the number of its rows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SummaryKind {
    /// Nothing else.
    Count,
    /// The sum of integers or decimals.
    IntegerSum,
    /// The sum of integers, and that of their squares.
    IntegerMoments,
    /// The exact sum of DOUBLE values.
    FloatSum,
    /// The exact sums of one or two DOUBLE operands, of their squares and of their products.
    FloatMoments,
    /// The operands in their order.
    Sorted,
}

/// The way from a summary to a result.
pub enum Finish {
    /// A count, a sum or a mean, as for the frame of a window function.
    Total(FrameCall),
    /// A function of [`SummaryKind::FloatMoments`].
    Statistic(Statistic),
    /// A call whose partial result is the count and the [`SummaryKind::IntegerMoments`].
    IntegerVariance(AggregateCall),
    /// A call that has the same result for a few of the sorted operands as for all. It reads the operands, and then a column that is
    /// its filter.
    Picked(Pick, AggregateCall),
    /// Interpolation between the two nearest values, for each of these fractions.
    Percentiles(Vec<f64>),
}

/// The sorted operands that decide a result.
#[derive(Clone, Copy, PartialEq)]
pub enum Pick {
    /// The first.
    First,
    /// The last.
    Last,
    /// The one or two in the middle.
    Middle,
    /// The first at which a fraction of all is reached.
    Fraction(f64),
    /// The first of those with the most copies.
    MostFrequent,
    /// One copy of each.
    Distinct,
    /// All copies of each.
    All,
}

/// A function of the first and second moments. Those of two operands take `y` first.
#[derive(Clone, Copy)]
pub enum Statistic {
    /// `var_pop` and `covar_pop`.
    PopulationCovariance,
    /// `var_samp` and `covar_samp`.
    SampleCovariance,
    /// `stddev_pop`.
    PopulationDeviation,
    /// `stddev_samp`.
    SampleDeviation,
    /// `corr`.
    Correlation,
    /// `regr_r2`.
    Determination,
    /// `regr_slope`.
    Slope,
    /// `regr_intercept`.
    Intercept,
    /// The mean of this operand.
    Mean(usize),
    /// The sum of the products of these two operands' deviations from their means.
    Products(usize, usize),
}

impl Statistic {
    fn named(name: &str) -> Option<Self> {
        Some(match name {
            "var_pop" | "covar_pop" => Statistic::PopulationCovariance,
            "var" | "covar_samp" => Statistic::SampleCovariance,
            "stddev_pop" => Statistic::PopulationDeviation,
            "stddev" => Statistic::SampleDeviation,
            "corr" => Statistic::Correlation,
            "regr_r2" => Statistic::Determination,
            "regr_slope" => Statistic::Slope,
            "regr_intercept" => Statistic::Intercept,
            "regr_avgy" => Statistic::Mean(0),
            "regr_avgx" => Statistic::Mean(1),
            "regr_syy" => Statistic::Products(0, 0),
            "regr_sxy" => Statistic::Products(0, 1),
            "regr_sxx" => Statistic::Products(1, 1),
            _ => return None,
        })
    }
}

impl IncrementalCall {
    /// True if each result takes all distinct operands of its group to compute.
    pub fn reads_all_values(&self) -> bool {
        matches!(self.finish, Finish::Picked(Pick::MostFrequent | Pick::Distinct | Pick::All, _))
    }
}

impl PartialEq for SummarySpec {
    fn eq(&self, other: &Self) -> bool {
        let are_equal = |one: &[Expr], other: &[Expr]| one.iter().map(Expr::inner).eq(other.iter().map(Expr::inner));
        self.kind == other.kind
            && self.order == other.order
            && self.is_distinct == other.is_distinct
            && self.not_null == other.not_null
            && self.has_one_nan == other.has_one_nan
            && are_equal(&self.operands, &other.operands)
            && are_equal(self.filter.as_slice(), other.filter.as_slice())
            && are_equal(self.frequency.as_slice(), other.frequency.as_slice())
    }
}

impl SummarySpec {
    /// The operands of `rows`, and the weights with which they enter the summary: 0 for a row that does not count.
    pub fn evaluate(&self, rows: &Batch, weights: &[i64]) -> Result<(Vec<ArrayRef>, Vec<i64>)> {
        let filter = self.filter.as_ref().map(|filter| filter.truth(rows)).transpose()?;
        let evaluate = |operand: &Expr| match (operand.evaluate(rows), &filter) {
            (Err(_), Some(filter)) => operand.evaluate_selected(rows, filter),
            (values, _) => values,
        };
        let mut operands = self.operands.iter().map(evaluate).collect::<Result<Vec<_>>>()?;
        if self.has_one_nan {
            operands[0] = with_one_nan(&operands[0]);
        }
        let mut weights = weights.to_vec();
        let passed =
            filter.iter().flat_map(|filter| [Some(NullBuffer::new(filter.values().clone())), filter.logical_nulls()]);
        for mask in self.not_null.iter().map(|operand| operands[*operand].logical_nulls()).chain(passed).flatten() {
            weights.iter_mut().zip(mask.iter()).for_each(|(weight, counts)| *weight *= i64::from(counts));
        }
        if let Some(frequency) = &self.frequency {
            for (weight, frequency) in weights.iter_mut().zip(evaluate(frequency)?.as_primitive::<Int64Type>()) {
                *weight = weight.wrapping_mul(frequency.unwrap_or(0).max(0));
            }
        }
        Ok((operands, weights))
    }

    /// The index of `operand`, which is added if it is new.
    fn place(&mut self, operand: &Expr, order: SortOptions) -> usize {
        self.operands.iter().position(|known| known.inner() == operand.inner()).unwrap_or_else(|| {
            self.operands.push(operand.clone());
            self.order.push(order);
            self.operands.len() - 1
        })
    }
}

fn with_one_nan(values: &ArrayRef) -> ArrayRef {
    if let Some(floats) = values.as_primitive_opt::<Float32Type>() {
        return Arc::new(floats.unary::<_, Float32Type>(|value| if value.is_nan() { f32::NAN } else { value }));
    }
    let doubles = values.as_primitive::<Float64Type>();
    Arc::new(doubles.unary::<_, Float64Type>(|value| if value.is_nan() { f64::NAN } else { value }))
}

impl AggregateCall {
    /// Lets the call be incremental over rows of `input` even if that [changes](IncrementalCall::may_differ) its result. It then has
    /// another lineage, because stored results of the one form cannot be retracted by the other.
    pub fn with_exact_result(self, input: &Schema) -> Self {
        AggregateCall { is_exact: self.incremental(input).is_some_and(|call| call.may_differ), ..self }
    }

    /// True if its incremental form has the results that its lineage stands for.
    pub(crate) fn keeps_lineage_if_incremental(&self, input: &Schema) -> bool {
        self.incremental(input).is_some_and(|call| self.is_exact || !call.may_differ)
    }

    /// The incremental form of the call over rows of `input`. None if its arguments cannot be encoded.
    pub fn incremental(&self, input: &Schema) -> Option<IncrementalCall> {
        let argument = self.arguments.first()?.data_type(input).ok()?;
        let (mut summary, finish) =
            self.as_sums(&argument).or_else(|| self.as_percentiles()).unwrap_or_else(|| self.as_picked(&argument));
        let types: Vec<DataType> =
            summary.operands.iter().map(|operand| operand.data_type(input).ok()).collect::<Option<_>>()?;
        if !RowConverter::supports_fields(&Vec::from_iter(types.iter().cloned().map(SortField::new))) {
            return None;
        }
        let name = self.builtin_name();
        // DataFusion truncates the mean of distinct decimals
        let is_more_precise = matches!(summary.kind, SummaryKind::FloatSum | SummaryKind::FloatMoments)
            || (name == "avg" && summary.is_distinct);
        let may_differ = match &finish {
            Finish::Percentiles(_) => name != "percentile",
            Finish::Picked(Pick::All, _) => !matches!(name, "array_agg" | "bit_xor" | "collect" | "string_agg"),
            Finish::Picked(Pick::Distinct, _) if name == "nth_value" => true,
            Finish::Picked(..) => summary.has_one_nan || types.iter().any(DataType::is_nested),
            _ => is_more_precise,
        };
        summary.schema = Schema::new(types.into_iter().map(|of| Field::new("operand", of, true)).collect::<Fields>());
        Some(IncrementalCall { summary, finish, result: self.field().data_type().clone(), is_more_precise, may_differ })
    }

    /// The name of the function. It is empty for a user's function, which may hide a built-in one.
    fn builtin_name(&self) -> &str {
        if self.function.fun().inner().is::<AggregateFunction>() { "" } else { self.function.fun().name() }
    }

    /// A summary of the first `count` arguments, over the rows in which none of them is NULL.
    fn summary(&self, kind: SummaryKind, count: usize) -> SummarySpec {
        SummarySpec {
            kind,
            schema: Schema::empty(),
            order: vec![SortOptions::default(); count],
            is_distinct: self.function.is_distinct(),
            operands: self.arguments[..count].to_vec(),
            not_null: (0..count).collect(),
            filter: self.filter.clone(),
            frequency: None,
            has_one_nan: false,
        }
    }

    fn as_sums(&self, argument: &DataType) -> Option<(SummarySpec, Finish)> {
        let total = |function| {
            Finish::Total(FrameCall {
                function,
                argument: Some((self.arguments[0].clone(), argument.clone())),
                result: self.field().data_type().clone(),
                text: self.to_string().into(),
                overflow_is_null: self.overflow_is_null,
                ..FrameCall::row_number()
            })
        };
        let sum_kind = match argument {
            DataType::Float64 => Some(SummaryKind::FloatSum),
            DataType::Decimal128(..) => Some(SummaryKind::IntegerSum),
            _ => argument.is_integer().then_some(SummaryKind::IntegerSum),
        };
        let (kind, finish) = match self.builtin_name() {
            "count" | "regr_count" => (SummaryKind::Count, total(FrameFunction::Count)),
            "sum" => (sum_kind?, total(FrameFunction::Sum)),
            "avg" => (sum_kind?, total(FrameFunction::Avg)),
            name => match (Statistic::named(name)?, self.field().data_type()) {
                (statistic, DataType::Float64) => (SummaryKind::FloatMoments, Finish::Statistic(statistic)),
                _ if self.function.is_distinct() || !argument.is_integer() => return None,
                _ => (SummaryKind::IntegerMoments, Finish::IntegerVariance(self.clone())),
            },
        };
        Some((self.summary(kind, self.function.expressions().len()), finish))
    }

    fn as_percentiles(&self) -> Option<(SummarySpec, Finish)> {
        let mut summary = self.summary(SummaryKind::Sorted, 1);
        let fractions = match self.builtin_name() {
            "approx_median" => vec![0.5],
            "approx_percentile_cont" | "percentile_cont" => {
                let fraction = *self.fractions()?.first()?;
                vec![if self.is_descending() { 1.0 - fraction } else { fraction }]
            }
            "percentile" => {
                summary.frequency = self.arguments[..self.function.expressions().len()].get(2).cloned();
                self.fractions()?
            }
            _ => return None,
        };
        Some((summary, Finish::Percentiles(fractions)))
    }

    /// The second argument, if it is a constant fraction or a list of them.
    fn fractions(&self) -> Option<Vec<f64>> {
        let value = self.arguments.get(1)?.constant().ok()?.to_array().ok()?;
        let values = value.as_list_opt::<i32>().map_or_else(|| Arc::clone(&value), |list| list.value(0));
        let values = cast(&values, &DataType::Float64).ok()?;
        let fractions: Vec<f64> = values.as_primitive::<Float64Type>().iter().collect::<Option<_>>()?;
        let are_valid = !fractions.is_empty() && fractions.iter().all(|fraction| (0.0..=1.0).contains(fraction));
        are_valid.then_some(fractions)
    }

    fn is_descending(&self) -> bool {
        self.function.order_bys().first().is_some_and(|sort| sort.options.descending)
    }

    fn pick(&self, argument: &DataType) -> Pick {
        // values of these types are not sorted as `min` and `max` compare them
        let is_sorted = !argument.is_nested() && !matches!(argument, DataType::Interval(_) | DataType::Float16);
        let has_one_operand = self.arguments.len() == 1;
        match self.builtin_name() {
            "min" | "bool_and" if is_sorted => Pick::First,
            "max" | "bool_or" if is_sorted => Pick::Last,
            "first_value" => Pick::First,
            "last_value" => Pick::Last,
            "median" if has_one_operand => Pick::Middle,
            "mode" if has_one_operand && !self.function.is_distinct() => Pick::MostFrequent,
            "percentile_disc" if self.function.order_bys().is_empty() => {
                self.fractions().map_or(Pick::All, |fractions| Pick::Fraction(fractions[0]))
            }
            "approx_distinct" | "bit_and" | "bit_or" | "max" | "min" => Pick::Distinct,
            _ if self.function.is_distinct() => Pick::Distinct,
            _ => Pick::All,
        }
    }

    fn as_picked(&self, argument: &DataType) -> (SummarySpec, Finish) {
        let pick = self.pick(argument);
        let name = self.builtin_name();
        let mut summary = self.summary(SummaryKind::Sorted, 0);
        let sort_keys = &self.arguments[self.function.expressions().len()..];
        for (key, sort) in sort_keys.iter().zip(self.function.order_bys()) {
            summary.place(key, sort.options);
        }
        // a third argument stands for DESC
        let descending = name == "percentile_disc" && self.function.expressions().len() > 2;
        let value = summary.place(&self.arguments[0], SortOptions { descending, ..SortOptions::default() });
        let skips_nulls = match name {
            "first_value" | "last_value" => self.function.ignore_nulls(),
            _ => !matches!(pick, Pick::Distinct | Pick::All),
        };
        summary.not_null.extend(skips_nulls.then_some(value));
        summary.is_distinct &= matches!(pick, Pick::Middle | Pick::Fraction(_));
        summary.has_one_nan =
            matches!(name, "min" | "max") && matches!(argument, DataType::Float32 | DataType::Float64);

        let mut call = self.clone().with_label(&self.to_string());
        for argument in call.arguments.iter_mut().filter(|argument| !argument.inner().is::<Literal>()) {
            *argument = Expr::column("operand", summary.place(argument, SortOptions::default()));
        }
        call.filter = Some(Expr::column("filter", summary.operands.len()));
        (summary, Finish::Picked(pick, call))
    }
}
