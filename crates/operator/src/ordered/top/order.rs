//! The order of a Top-N's rows, in two stages: a fixed-size prefix decides most comparisons, and whole rows are encoded only for the rest.

use crate::rows::row_store::RowStore;
use arrow::compute::SortOptions;
use arrow::datatypes::Schema;
use highwater_core::batch::coder::{Coder, EncodedRows};
use highwater_core::batch::selected::Selected;
use highwater_core::batch::{BATCH_ROWS, is_64_bit, ordinals};
use highwater_core::error::Result;
use highwater_plan::{TopStep, compared};

/// An abbreviated sort key of 16 bytes. Unequal prefixes order their rows; equal ones need the whole keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Prefix(u64, u64);

impl Prefix {
    /// The greatest prefix.
    pub const MAX: Prefix = Prefix(u64::MAX, u64::MAX);
}

/// Encodes sort keys: the columns of ORDER BY, then the others, and those of the key last.
pub struct RowOrder {
    leading: Leading,
    whole: Coder,
}

/// The leading sort columns, from which a [`Prefix`] is computed.
enum Leading {
    /// Two 64-bit integers or timestamps, each a half of the prefix.
    Integers([(usize, SortOptions); 2]),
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
        let leading = match columns.first_chunk() {
            Some(two) if two.iter().all(|(column, _)| is_64_bit(input.field(*column).data_type())) => {
                Leading::Integers(*two)
            }
            _ => Leading::Rows(Coder::ordered(input, columns.iter().copied().take_while(in_prefix).collect())?),
        };
        columns.extend(spec.keys.iter().map(|key| (*key, SortOptions::default())));
        Ok(RowOrder { leading, whole: Coder::ordered(input, columns)? })
    }

    /// The prefix of each of `rows`.
    pub fn prefixes(&self, rows: &Selected) -> Result<Vec<Prefix>> {
        let coder = match &self.leading {
            Leading::Rows(coder) => coder,
            Leading::Integers([first, second]) => {
                let columns = rows.columns(&[first.0, second.0])?;
                let halves = ordinals(&columns[0], first.1).into_iter().zip(ordinals(&columns[1], second.1));
                // NULL shares its ordinal with a value, and the second column must not decide between these two
                let prefix = |(high, low)| Prefix(high, if high == 0 || high == u64::MAX { 0 } else { low });
                return Ok(halves.map(prefix).collect());
            }
        };
        let encoded = coder.encode_columns(&rows.columns(coder.columns())?)?;
        let prefix = |key: &[u8]| {
            let padded = || std::array::from_fn(|n| key.get(n).copied().unwrap_or(0));
            let number = u128::from_be_bytes(key.first_chunk().copied().unwrap_or_else(padded));
            Prefix((number >> 64) as u64, number as u64)
        };
        Ok((0..rows.num_rows()).map(|row| prefix(encoded.row(row))).collect())
    }

    /// The sort keys of the rows of `store` with these `numbers`.
    pub fn sort_keys(&self, store: &RowStore, numbers: &[u32]) -> Result<SortKeys> {
        store.batches(numbers).map(|rows| self.whole.encode(&rows?)).collect::<Result<_>>().map(SortKeys)
    }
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
    use arrow::array::{Int64Array, UInt64Array};
    use highwater_core::batch::Batch;
    use highwater_plan::SortColumn;
    use std::sync::Arc;

    #[test]
    fn prefixes_never_contradict_whole_sort_keys() {
        let values = [None, Some(i64::MIN), Some(-1), Some(0), Some(1), Some(i64::MAX)];
        let signed: Int64Array = values.iter().flat_map(|value| [*value; 6]).collect();
        let unsigned: UInt64Array = values.repeat(6).iter().map(|value| value.map(i64::cast_unsigned)).collect();
        let batch = Batch::try_from_iter([("a", Arc::new(signed) as _), ("b", Arc::new(unsigned) as _)]).unwrap();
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
            assert!(prefixes.len() >= 15, "{spec:?}: prefixes tell most rows apart");
        }
    }
}
