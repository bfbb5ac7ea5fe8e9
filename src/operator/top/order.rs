//! The order of a Top-N's rows, in two stages: a fixed-size prefix decides most comparisons, and whole rows are encoded only for the rest.

use crate::batch::coder::{Coder, EncodedRows};
use crate::batch::{BATCH_ROWS, Batch};
use crate::error::Result;
use crate::operator::row_store::RowStore;
use crate::plan::{TopStep, compared};
use arrow::compute::SortOptions;
use arrow::datatypes::Schema;

/// The first 16 bytes of a row's sort key. Rows with different prefixes are in the order of these.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Prefix(u64, u64);

/// Encodes sort keys: the columns of ORDER BY, then the others, and those of the key last.
pub struct RowOrder {
    /// Encodes only the columns that reach into the prefix.
    leading: Coder,
    whole: Coder,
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
        let leading = Coder::ordered(input, columns.iter().copied().take_while(in_prefix).collect())?;
        columns.extend(spec.keys.iter().map(|key| (*key, SortOptions::default())));
        Ok(RowOrder { leading, whole: Coder::ordered(input, columns)? })
    }

    /// The prefix of each of `rows`.
    pub fn prefixes(&self, rows: &Batch) -> Result<Vec<Prefix>> {
        let encoded = self.leading.encode(rows)?;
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
