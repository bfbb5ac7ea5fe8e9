//! Window functions in the form in which they are computed incrementally: a function, its argument, and a frame that only moves forward.

use super::decimal::check_precision;
use super::exact::{mean, overflow_error};
use super::{Expr, from_datafusion};
use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Decimal128Array, Float64Array, Int8Array, Int64Array, Scalar, UInt32Array,
};
use arrow::compute::kernels::zip::zip;
use arrow::compute::{CastOptions, cast_with_options, is_null, nullif, take};
use arrow::datatypes::{
    DECIMAL128_MAX_PRECISION, DECIMAL256_MAX_PRECISION, DataType, Decimal256Type, Field, Float64Type, Int64Type,
};
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use std::sync::Arc;

/// A window function that is computed incrementally, as rows enter and leave its frame.
#[derive(Debug, Clone)]
pub struct FrameCall {
    /// The function.
    pub function: FrameFunction,
    /// Its frame.
    pub frame: Frame,
    /// The argument with its type. None for functions that number rows.
    pub argument: Option<(Expr, DataType)>,
    /// The condition of FILTER. Only for functions that ignore NULL.
    pub filter: Option<Expr>,
    /// For `lag` and `lead`: the result where there is no such row, as one value of the argument's type. None: NULL.
    pub default: Option<ArrayRef>,
    /// The type of the result.
    pub result: DataType,
    /// The call as messages show it.
    pub text: Arc<str>,
    /// True if a sum that is out of range is NULL, rather than an error.
    pub overflow_is_null: bool,
}

/// The function of a [`FrameCall`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrameFunction {
    /// `count`, and `row_number`, which counts the rows up to the current one.
    Count,
    /// `rank`.
    Rank,
    /// `dense_rank`.
    DenseRank,
    /// `sum` of integers, decimals or DOUBLE values.
    Sum,
    /// `avg` of these. A mean whose type is an integer is truncated.
    Avg,
    /// `min`.
    Min,
    /// `max`.
    Max,
    /// `first_value`.
    First {
        /// True for IGNORE NULLS.
        ignores_nulls: bool,
    },
    /// `last_value`.
    Last {
        /// True for IGNORE NULLS.
        ignores_nulls: bool,
    },
    /// `lag` by so many rows, which its frame has before the current one.
    Lag(usize),
    /// `lag … IGNORE NULLS` by one row: the last value in the frame before the current row enters.
    LagIgnoreNulls,
    /// `lead` by so many rows. Its frame is the current row.
    Lead(usize),
}

/// The rows of a partition over which a function is computed for the current row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// The first row.
    pub start: FrameStart,
    /// The frame ends with the last row that equals the current one in these columns, the first of ORDER BY. None: with the current row.
    pub peers: Option<Vec<usize>>,
}

/// The first row of a [`Frame`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrameStart {
    /// The first row of the partition.
    Unbounded,
    /// So many rows before the current one.
    Rows(usize),
    /// The first row whose time is at most `span` microseconds earlier, or whose integer is at most `span` less.
    Time {
        /// The column of ORDER BY: times or integers in ascending order, with NULL last.
        column: usize,
        /// The length of the frame.
        span: Micros,
    },
}

/// The accumulator state of a function, as two columns with a row for each frame.
#[derive(Debug, Clone)]
pub struct Totals {
    /// The sum, the rank, or the value that is picked.
    pub values: ArrayRef,
    /// The number of values that are counted or summed; if one is picked, the number of rows.
    pub counts: Int64Array,
    /// For [`FrameFunction::LagIgnoreNulls`]: the values before the current row entered. They are results only, and no state.
    pub earlier: Option<ArrayRef>,
}

impl Totals {
    /// Totals without earlier values.
    pub fn new(values: ArrayRef, counts: Int64Array) -> Self {
        Totals { values, counts, earlier: None }
    }

    /// Reads the two columns that [`Totals::columns`] returns.
    pub fn of_columns(columns: &[ArrayRef]) -> Self {
        Totals::new(Arc::clone(&columns[0]), columns[1].as_primitive::<Int64Type>().clone())
    }

    /// The columns of [`FrameCall::totals_fields`].
    pub fn columns(&self) -> [ArrayRef; 2] {
        [Arc::clone(&self.values), Arc::new(self.counts.clone())]
    }

    /// The totals at `indices`.
    pub fn take(&self, indices: &UInt32Array) -> Result<Totals> {
        let columns = self.columns().map(|column| take(&column, indices, None).map_err(from_arrow));
        let earlier =
            self.earlier.as_ref().map(|earlier| take(earlier, indices, None)).transpose().map_err(from_arrow)?;
        Ok(Totals { earlier, ..Totals::of_columns(&columns.into_iter().collect::<Result<Vec<_>>>()?) })
    }

    /// For each frame, whether its count meets `test`.
    fn counts_where(&self, test: impl Fn(i64) -> bool) -> BooleanArray {
        BooleanArray::from_unary(&self.counts, test)
    }
}

/// Casts `values`, and fails for one that does not fit.
fn cast(values: &dyn Array, to: &DataType) -> Result<ArrayRef> {
    cast_with_options(values, to, &CastOptions { safe: false, ..CastOptions::default() }).map_err(from_arrow)
}

impl FrameCall {
    /// `row_number()`.
    pub fn row_number() -> Self {
        FrameCall {
            function: FrameFunction::Count,
            frame: Frame { start: FrameStart::Unbounded, peers: None },
            argument: None,
            filter: None,
            default: None,
            result: DataType::UInt64,
            text: "row_number()".into(),
            overflow_is_null: false,
        }
    }

    /// Its frame up to the current row, and the number of following rows that it reads.
    pub fn extent(&self) -> (&Frame, usize) {
        (&self.frame, if let FrameFunction::Lead(rows) = self.function { rows } else { 0 })
    }

    /// The type of [`Totals::values`].
    pub fn totals_type(&self) -> DataType {
        use FrameFunction::{Avg, Count, DenseRank, Rank, Sum};
        match (self.function, &self.argument) {
            (Count | Rank | DenseRank, _) | (_, None) => DataType::Int64,
            (Sum | Avg, Some((_, DataType::Float64))) => DataType::Float64,
            (Sum | Avg, Some(_)) => DataType::Decimal256(DECIMAL256_MAX_PRECISION, self.scale()),
            (_, Some((_, of))) => of.clone(),
        }
    }

    /// The columns of its [`Totals`].
    pub fn totals_fields(&self) -> [Field; 2] {
        [Field::new("value", self.totals_type(), true), Field::new("count", DataType::Int64, false)]
    }

    /// The digits after the point that its argument has.
    fn scale(&self) -> i8 {
        if let Some((_, DataType::Decimal128(_, scale))) = self.argument { scale } else { 0 }
    }

    fn within(&self, error: Error) -> Error {
        error.within(format!("function {}", self.text))
    }

    /// The argument for each of `rows`; NULL for those that FILTER excludes. Integers that are summed become decimals.
    pub fn values(&self, rows: &Batch) -> Result<ArrayRef> {
        let Some((argument, of)) = &self.argument else {
            return Ok(Arc::new(Int8Array::from_value(0, rows.num_rows())));
        };
        let values = match &self.filter {
            None => argument.evaluate(rows),
            Some(filter) => filter.truth(rows).and_then(|chosen| {
                let values = argument.evaluate_selected(rows, &chosen)?;
                let excluded: BooleanArray = chosen.iter().map(|chosen| Some(chosen != Some(true))).collect();
                nullif(&values, &excluded).map_err(from_arrow)
            }),
        };
        let values = values.map_err(|error| self.within(error))?;
        if of.is_integer() && matches!(self.function, FrameFunction::Sum | FrameFunction::Avg) {
            return cast(&values, &DataType::Decimal128(DECIMAL128_MAX_PRECISION, 0));
        }
        Ok(values)
    }

    /// The result for each of `totals`.
    pub fn results(&self, totals: &Totals) -> Result<ArrayRef> {
        let results = match self.function {
            FrameFunction::Count | FrameFunction::DenseRank => cast(&totals.counts, &self.result),
            FrameFunction::Sum | FrameFunction::Avg => self.sums_or_means(totals),
            FrameFunction::Lag(rows) => {
                self.or_default(&totals.values, &totals.counts_where(|count| count as usize <= rows))
            }
            FrameFunction::LagIgnoreNulls if let Some(earlier) = &totals.earlier => {
                self.or_default(earlier, &is_null(earlier).map_err(from_arrow)?)
            }
            FrameFunction::Lead(_) => self.or_default(&totals.values, &totals.counts_where(|count| count == 0)),
            _ => cast(&totals.values, &self.result),
        };
        results.map_err(|error| self.within(error))
    }

    fn or_default(&self, values: &ArrayRef, missing: &BooleanArray) -> Result<ArrayRef> {
        let values = match &self.default {
            Some(default) => zip(missing, &Scalar::new(default), values),
            None => nullif(values, missing),
        };
        cast(&values.map_err(from_arrow)?, &self.result)
    }

    fn sums_or_means(&self, totals: &Totals) -> Result<ArrayRef> {
        let is_mean = self.function == FrameFunction::Avg;
        let counts = totals.counts.values();
        if let Some(sums) = totals.values.as_primitive_opt::<Float64Type>() {
            let result =
                |(sum, count): (&f64, &i64)| (*count > 0).then(|| if is_mean { sum / *count as f64 } else { *sum });
            return Ok(Arc::new(sums.values().iter().zip(counts).map(result).collect::<Float64Array>()));
        }
        if self.overflow_is_null && !is_mean {
            let sums = arrow::compute::cast(&totals.values, &self.result).map_err(from_arrow)?;
            return nullif(&sums, &totals.counts_where(|count| count == 0)).map_err(from_arrow);
        }
        let overflow = || from_datafusion(overflow_error(if is_mean { "mean" } else { "sum" }, &self.result));
        let truncates = is_mean && self.result.is_integer();
        let narrowed =
            totals.values.as_primitive::<Decimal256Type>().values().iter().zip(counts).map(|(sum, count)| {
                let sum =
                    sum.to_i128().filter(|sum| sum.unsigned_abs() < 10_u128.pow(DECIMAL128_MAX_PRECISION.into()))?;
                Some((*count > 0).then(|| if truncates { sum / i128::from(*count) } else { sum }))
            });
        let sums = narrowed.collect::<Option<Decimal128Array>>();
        let sums = sums.map(|sums| sums.with_data_type(DataType::Decimal128(DECIMAL128_MAX_PRECISION, self.scale())));
        if is_mean && !truncates {
            let sums = sums.map_or_else(|| Arc::clone(&totals.values), |sums| Arc::new(sums) as ArrayRef);
            let counts = nullif(&totals.counts, &totals.counts_where(|count| count == 0)).map_err(from_arrow)?;
            return mean(&[counts, sums], &self.result).map_err(from_datafusion);
        }
        let sums = sums.ok_or_else(overflow)?;
        match self.result {
            DataType::Decimal128(..) => {
                check_precision(Arc::new(sums.with_data_type(self.result.clone()))).map_err(|_| overflow())
            }
            _ => cast(&sums, &self.result).map_err(|_| overflow()),
        }
    }
}
