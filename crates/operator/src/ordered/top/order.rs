//! The order of a Top-N's rows, in two stages: a fixed-size prefix decides most comparisons, and whole rows are encoded only for the rest.

use crate::rows::partitions::prefix;
use crate::rows::row_store::RowStore;
use arrow::array::{ArrayRef, AsArray};
use arrow::compute::{SortOptions, cast};
use arrow::datatypes::{DataType, Decimal128Type, Float64Type, Int64Type, Schema};
use highwater_core::batch::coder::{Coder, EncodedRows};
use highwater_core::batch::selected::Selected;
use highwater_core::batch::{BATCH_ROWS, from_arrow, is_64_bit, ordinals};
use highwater_core::error::Result;
use highwater_plan::{TopStep, compared};
use std::sync::Arc;

/// An abbreviated sort key of 16 bytes. Unequal prefixes order their rows; equal ones need the whole keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Prefix(u64, u64);

impl Prefix {
    /// The greatest prefix.
    pub const MAX: Prefix = Prefix(u64::MAX, u64::MAX);

    fn of(number: u128) -> Prefix {
        Prefix((number >> 64) as u64, number as u64)
    }
}

/// Encodes sort keys: the columns of ORDER BY, then the others, and those of the key last.
pub struct RowOrder {
    leading: Leading,
    whole: Coder,
}

/// The leading sort columns, from which a [`Prefix`] is computed.
enum Leading {
    /// One or two [narrow](is_narrow) columns, each a half of the prefix.
    Narrow(Vec<(usize, SortOptions)>),
    /// A decimal, such as a position. In the row format it would have 17 bytes, and lose the lowest digits.
    Decimal(usize, SortOptions),
    /// Any columns, in Arrow's row format.
    Rows(Coder),
}

/// The whole sort keys of some rows. Rows are equal if their keys are.
pub struct SortKeys(Vec<EncodedRows>);

impl RowOrder {
    /// The order of `spec` over rows of `input`.
    pub fn new(spec: &TopStep, input: &Schema) -> Result<Self> {
        let mut columns = compared(&spec.order, input.fields().len(), &spec.keys);
        let mut bytes = 0;
        let in_prefix = |(column, _): &(usize, SortOptions)| {
            let start = bytes;
            // Arrow's row format has a byte for NULL before each value
            bytes += input.field(*column).data_type().primitive_width().map_or(8, |width| 1 + width);
            start < size_of::<Prefix>()
        };
        let two = &columns[..columns.len().min(2)];
        let leading = match two.first() {
            Some(_) if two.iter().all(|(column, _)| is_narrow(input.field(*column).data_type())) => {
                Leading::Narrow(two.to_vec())
            }
            Some(&(column, options)) if matches!(input.field(column).data_type(), DataType::Decimal128(..)) => {
                Leading::Decimal(column, options)
            }
            _ => Leading::Rows(Coder::ordered(input, columns.iter().copied().take_while(in_prefix).collect())?),
        };
        columns.extend(spec.keys.iter().map(|key| (*key, SortOptions::default())));
        Ok(RowOrder { leading, whole: Coder::ordered(input, columns)? })
    }

    /// The prefix of each of `rows`.
    pub fn prefixes(&self, rows: &Selected) -> Result<Vec<Prefix>> {
        match &self.leading {
            Leading::Narrow(columns) => {
                let half = |(column, options): &(usize, SortOptions)| -> Result<Vec<u64>> {
                    Ok(ordinals(&as_64_bit(&rows.columns(&[*column])?[0])?, *options))
                };
                let low = columns.get(1).map_or_else(|| Ok(vec![0; rows.num_rows()]), half)?;
                // NULL shares its ordinal with a value, and the second column must not decide between these two
                let prefix = |(high, low)| Prefix(high, if high == 0 || high == u64::MAX { 0 } else { low });
                Ok(half(&columns[0])?.into_iter().zip(low).map(prefix).collect())
            }
            Leading::Decimal(column, options) => {
                let flipped = if options.descending { i128::MAX } else { i128::MIN };
                let of_null = if options.nulls_first { 0 } else { u128::MAX };
                let prefix =
                    |value: Option<i128>| Prefix::of(value.map_or(of_null, |value| (value ^ flipped).cast_unsigned()));
                Ok(rows.columns(&[*column])?[0].as_primitive::<Decimal128Type>().iter().map(prefix).collect())
            }
            Leading::Rows(coder) => {
                let encoded = coder.encode_columns(&rows.columns(coder.columns())?)?;
                Ok((0..rows.num_rows()).map(|row| Prefix::of(prefix(encoded.row(row)))).collect())
            }
        }
    }

    /// The sort keys of the rows of `store` with these `numbers`.
    pub fn sort_keys(&self, store: &RowStore, numbers: &[u32]) -> Result<SortKeys> {
        store.batches(numbers).map(|rows| self.whole.encode(&rows?)).collect::<Result<_>>().map(SortKeys)
    }
}

/// True for the types that [`as_64_bit`] converts.
fn is_narrow(of: &DataType) -> bool {
    is_64_bit(of)
        || of.is_integer()
        || matches!(of, DataType::Date32 | DataType::Float64 | DataType::Decimal128(..=18, _))
}

/// Converts `column` to 64-bit integers with the same order.
fn as_64_bit(column: &ArrayRef) -> Result<ArrayRef> {
    Ok(match column.data_type() {
        of if is_64_bit(of) => Arc::clone(column),
        DataType::Decimal128(..) => {
            let narrow = |value: i128| value.clamp(i64::MIN.into(), i64::MAX.into()) as i64;
            Arc::new(column.as_primitive::<Decimal128Type>().unary::<_, Int64Type>(narrow))
        }
        DataType::Float64 => {
            // IEEE's total order, as in the row format
            let ordinal =
                |value: f64| value.to_bits().cast_signed() ^ if value.is_sign_negative() { i64::MAX } else { 0 };
            Arc::new(column.as_primitive::<Float64Type>().unary::<_, Int64Type>(ordinal))
        }
        _ => cast(column, &DataType::Int64).map_err(from_arrow)?,
    })
}

impl SortKeys {
    /// The key of the `n`th row.
    pub fn get(&self, n: usize) -> &[u8] {
        self.0[n / BATCH_ROWS].row(n % BATCH_ROWS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{Float64Array, Int64Array, UInt64Array};
    use highwater_core::batch::Batch;
    use highwater_plan::SortColumn;

    #[test]
    fn prefixes_never_contradict_whole_sort_keys() {
        let values = [None, Some(i64::MIN), Some(-1), Some(0), Some(1), Some(i64::MAX)];
        let signed: Int64Array = values.iter().flat_map(|value| [*value; 6]).collect();
        let unsigned: UInt64Array = values.repeat(6).iter().map(|value| value.map(i64::cast_unsigned)).collect();
        let doubles = [None, Some(f64::NEG_INFINITY), Some(-1.5), Some(-0.0), Some(0.0), Some(f64::NAN)];
        let doubles: Float64Array = doubles.iter().flat_map(|value| [*value; 6]).collect();
        let decimals = signed.unary::<_, Decimal128Type>(|value| i128::from(value) * 3);
        let small = cast(&signed.unary::<_, Int64Type>(|value| value.clamp(-9, 9)), &DataType::Int32).unwrap();
        let unsigned: ArrayRef = Arc::new(unsigned);
        check_prefixes(Arc::new(signed), &unsigned, 15);
        check_prefixes(Arc::new(doubles), &unsigned, 15);
        check_prefixes(Arc::new(decimals.clone().with_data_type(DataType::Decimal128(18, 2))), &unsigned, 15);
        check_prefixes(Arc::new(decimals), &unsigned, 6);
        check_prefixes(cast(&small, &DataType::Date32).unwrap(), &unsigned, 15);
        check_prefixes(small, &unsigned, 15);
    }

    fn check_prefixes(a: ArrayRef, b: &ArrayRef, distinct_min: usize) {
        let batch = Batch::try_from_iter([("a", a), ("b", Arc::clone(b))]).unwrap();
        for bits in 0..32_usize {
            let column = |n: usize| SortColumn {
                column: n ^ bits >> 4,
                descending: bits >> n & 1 == 1,
                nulls_first: bits >> (n + 2) & 1 == 1,
            };
            let order = vec![column(0), column(1)];
            let spec = TopStep { keys: Vec::new(), order, skip: 0, limit: 1, numbered: false };
            let order = RowOrder::new(&spec, &batch.schema()).unwrap();
            let whole = order.whole.encode(&batch).unwrap();
            let mut prefixes: Vec<_> =
                order.prefixes(&Selected::all(batch.clone())).unwrap().into_iter().zip(0..).collect();
            prefixes.sort_by_key(|(_, row)| whole.row(*row));
            assert!(prefixes.is_sorted_by_key(|(prefix, _)| prefix), "{spec:?}");
            prefixes.dedup_by_key(|(prefix, _)| *prefix);
            assert!(prefixes.len() >= distinct_min, "{spec:?}: prefixes tell most rows apart");
        }
    }
}
