//! Numbers for the distinct keys of aggregates, joins and rankings.

mod byte_keys;
mod index;
mod packed_keys;
mod view_keys;

use arrow::array::{Array, ArrayData, ArrayRef, AsArray, LargeBinaryArray, make_array};
use arrow::buffer::Buffer;
use arrow::datatypes::{DataType, LargeUtf8Type, SchemaRef, Utf8Type};
use byte_keys::ByteKeys;
use datafusion_common::float_semantics::normalize_floats;
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{BATCH_ROWS, bits_of, from_arrow, is_64_bit, with_types};
use highwater_core::error::{Error, Result};
use index::{Index, KEYS_MAX, Missing};
use packed_keys::PackedKeys;
use std::sync::Arc;
use view_keys::ViewKeys;

/// Numbers the distinct keys of a GROUP BY in the order in which they come, from 0.
pub struct Groups {
    schema: SchemaRef,
    index: Index,
    keys: Keys,
}

/// The keys by their numbers, in the cheapest form for their types.
enum Keys {
    /// No key columns. Holds the number of groups: 0 before the first row, then 1.
    None(usize),
    /// One 64-bit integer or timestamp. The first NULL converts the table to [`Keys::Packed`].
    Integer(Vec<u64>),
    /// Two 64-bit integers or timestamps. The first NULL converts the table to [`Keys::Packed`].
    TwoIntegers(Vec<(u64, u64)>),
    String(ByteKeys),
    LargeString(ByteKeys),
    StringView(ViewKeys),
    Packed(PackedKeys),
    /// Any columns, in Arrow's row format.
    Rows(ByteKeys, Coder),
}

impl Groups {
    /// Starts without groups. Keys have the columns of `schema`, which may have none.
    pub fn new(schema: SchemaRef) -> Result<Self> {
        let keys = match schema.fields().iter().map(|field| field.data_type()).collect::<Vec<_>>()[..] {
            [] => Keys::None(0),
            [one] if is_64_bit(one) => Keys::Integer(Vec::new()),
            [one, two] if is_64_bit(one) && is_64_bit(two) => Keys::TwoIntegers(Vec::new()),
            [DataType::Utf8] => Keys::String(ByteKeys::default()),
            [DataType::LargeUtf8] => Keys::LargeString(ByteKeys::default()),
            [DataType::Utf8View] => Keys::StringView(ViewKeys::default()),
            _ if PackedKeys::suits(&schema) => Keys::Packed(PackedKeys::new(&schema)?),
            _ => Keys::Rows(ByteKeys::default(), Coder::new(&schema, (0..schema.fields().len()).collect())?),
        };
        Ok(Groups { schema, index: Index::default(), keys })
    }

    /// Writes the group number of each of `rows` rows into `numbers`. Keys that are new get the next numbers.
    pub fn intern(&mut self, columns: &[ArrayRef], rows: usize, numbers: &mut Vec<usize>) -> Result<()> {
        if self.len() + rows >= KEYS_MAX {
            return Err(Error::invalid(format!("it holds more than {KEYS_MAX} keys on one worker"))
                .help("run it on more workers, or lower 'state_memory' so that they go to disk"));
        }
        numbers.resize(rows, 0);
        self.look_up(columns, numbers, Missing::Insert)
    }

    /// As [`Groups::intern`], but a key that is unknown is not added, and gets the number `usize::MAX`.
    pub fn find(&mut self, columns: &[ArrayRef], rows: usize, numbers: &mut Vec<usize>) -> Result<()> {
        numbers.resize(rows, 0);
        self.look_up(columns, numbers, Missing::Skip)
    }

    fn look_up(&mut self, columns: &[ArrayRef], numbers: &mut [usize], missing: Missing) -> Result<()> {
        if matches!(self.keys, Keys::Integer(_) | Keys::TwoIntegers(_))
            && columns.iter().any(|column| column.null_count() > 0)
        {
            let (count, known) = (self.len(), self.drain()?);
            self.keys = Keys::Packed(PackedKeys::new(&self.schema)?);
            self.intern(&known, count, &mut Vec::new())?;
        }
        let Groups { schema, index, keys } = self;
        match keys {
            Keys::None(0) if missing == Missing::Skip => numbers.fill(usize::MAX),
            Keys::None(groups) => {
                numbers.fill(0);
                *groups = numbers.len().min(1).max(*groups);
            }
            Keys::Integer(keys) => index.look_up(bits_of(&columns[0]).iter().copied(), keys, numbers, missing),
            Keys::TwoIntegers(keys) => {
                let (first, second) = (bits_of(&columns[0]), bits_of(&columns[1]));
                index.look_up(first.iter().copied().zip(second.iter().copied()), keys, numbers, missing);
            }
            Keys::String(keys) => keys.look_up(columns[0].as_string::<i32>(), index, numbers, missing),
            Keys::LargeString(keys) => keys.look_up(columns[0].as_string::<i64>(), index, numbers, missing),
            Keys::StringView(keys) => keys.look_up(columns[0].as_string_view(), index, numbers, missing),
            Keys::Packed(keys) => {
                for (slices, numbers) in in_batches(&with_types(columns, schema)?, numbers) {
                    keys.look_up(&slices, index, numbers, missing)?;
                }
            }
            Keys::Rows(keys, coder) => {
                // SQL groups -0.0 with 0.0. Inside a nested key they stay apart, because they may have different owners.
                let mut columns = with_types(columns, schema)?;
                for column in columns.iter_mut().filter(|column| column.data_type().is_floating()) {
                    *column = normalize_floats(column);
                }
                for (slices, numbers) in in_batches(&columns, numbers) {
                    keys.look_up(&coder.encode_to_column(&slices)?, index, numbers, missing);
                }
            }
        }
        Ok(())
    }

    /// The number of distinct keys.
    pub fn len(&self) -> usize {
        match &self.keys {
            Keys::None(groups) => *groups,
            Keys::Integer(keys) => keys.len(),
            Keys::TwoIntegers(keys) => keys.len(),
            Keys::String(keys) | Keys::LargeString(keys) | Keys::Rows(keys, _) => keys.len(),
            Keys::StringView(keys) => keys.len(),
            Keys::Packed(keys) => keys.len(),
        }
    }

    /// True if there are no keys.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        let keys = match &self.keys {
            Keys::None(_) => 0,
            Keys::Integer(keys) => size_of_val(keys.as_slice()),
            Keys::TwoIntegers(keys) => size_of_val(keys.as_slice()),
            Keys::String(keys) | Keys::LargeString(keys) | Keys::Rows(keys, _) => keys.bytes(),
            Keys::StringView(keys) => keys.bytes(),
            Keys::Packed(keys) => keys.bytes(),
        };
        keys + self.index.bytes()
    }

    /// The keys of the groups `numbers`, in that order.
    pub fn keys_of(&self, numbers: &[usize]) -> Result<Vec<ArrayRef>> {
        Ok(match &self.keys {
            Keys::None(_) => Vec::new(),
            Keys::Integer(keys) => vec![self.column_of_bits(0, numbers.iter().map(|number| keys[*number]).collect())?],
            Keys::TwoIntegers(keys) => {
                let (first, second) = numbers.iter().map(|number| keys[*number]).unzip();
                vec![self.column_of_bits(0, first)?, self.column_of_bits(1, second)?]
            }
            Keys::String(keys) => vec![Arc::new(keys.column_of::<Utf8Type>(numbers)?)],
            Keys::LargeString(keys) => vec![Arc::new(keys.column_of::<LargeUtf8Type>(numbers)?)],
            Keys::StringView(keys) => vec![Arc::new(keys.column_of(numbers))],
            Keys::Packed(keys) => keys.keys_of(numbers)?,
            Keys::Rows(keys, coder) => self.decode(&keys.column_of(numbers)?, coder)?,
        })
    }

    /// Takes all keys, in the order of their groups. There are no groups afterwards.
    pub fn drain(&mut self) -> Result<Vec<ArrayRef>> {
        let empty = Groups::new(Arc::clone(&self.schema))?;
        let keys = std::mem::replace(self, empty).keys;
        Ok(match keys {
            Keys::None(_) => Vec::new(),
            Keys::Integer(keys) => vec![self.column_of_bits(0, keys)?],
            Keys::TwoIntegers(keys) => {
                let (first, second) = keys.into_iter().unzip();
                vec![self.column_of_bits(0, first)?, self.column_of_bits(1, second)?]
            }
            Keys::String(keys) => vec![Arc::new(keys.into_column::<Utf8Type>()?)],
            Keys::LargeString(keys) => vec![Arc::new(keys.into_column::<LargeUtf8Type>()?)],
            Keys::StringView(keys) => vec![Arc::new(keys.into_column())],
            Keys::Packed(keys) => keys.keys_of(&Vec::from_iter(0..keys.len()))?,
            Keys::Rows(keys, coder) => self.decode(&keys.into_column()?, &coder)?,
        })
    }

    fn column_of_bits(&self, column: usize, bits: Vec<u64>) -> Result<ArrayRef> {
        let data = ArrayData::builder(self.schema.field(column).data_type().clone()).len(bits.len());
        data.add_buffer(Buffer::from_vec(bits)).build().map(make_array).map_err(from_arrow)
    }

    fn decode(&self, rows: &LargeBinaryArray, coder: &Coder) -> Result<Vec<ArrayRef>> {
        with_types(&coder.decode(rows.iter().flatten())?, &self.schema)
    }

    /// The key columns.
    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }
}

/// Cuts `columns` and their `numbers` into batches, whose encoded keys fit the processor's cache.
fn in_batches<'a>(
    columns: &[ArrayRef],
    numbers: &'a mut [usize],
) -> impl Iterator<Item = (Vec<ArrayRef>, &'a mut [usize])> {
    let batches = (0..).step_by(BATCH_ROWS).zip(numbers.chunks_mut(BATCH_ROWS));
    batches.map(|(from, numbers)| (columns.iter().map(|column| column.slice(from, numbers.len())).collect(), numbers))
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{
        Float64Array, Int64Array, LargeStringArray, StringArray, StringViewArray, TimestampMicrosecondArray,
    };
    use arrow::datatypes::{Field, Fields, Schema};
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use std::collections::HashMap;

    /// `keys` as columns of one of six kinds. Strings have up to 40 bytes, and some differ in trailing zeros only.
    fn columns(kind: usize, keys: &[Option<i64>]) -> Vec<ArrayRef> {
        let part = |of: fn(i64) -> i64| keys.iter().map(move |key| key.map(of));
        let text = |key: i64| {
            let digits = if key.div_euclid(36) == 0 { String::new() } else { key.div_euclid(36).to_string() };
            digits + &"\0".repeat(key.rem_euclid(36) as usize)
        };
        let texts = keys.iter().map(|key| key.map(text));
        match kind {
            0 => vec![Arc::new(TimestampMicrosecondArray::from(keys.to_vec()).with_timezone_utc())],
            1 => vec![Arc::new(StringArray::from_iter(texts))],
            2 => vec![Arc::new(LargeStringArray::from_iter(texts))],
            3 => vec![Arc::new(StringArray::from_iter(texts)), Arc::new(Int64Array::from_iter(part(|key| key % 2)))],
            4 => vec![Arc::new(StringViewArray::from_iter(texts))],
            _ => vec![
                Arc::new(Int64Array::from_iter(part(|key| key / 99))),
                Arc::new(Int64Array::from_iter(part(|key| key % 99))),
            ],
        }
    }

    #[test]
    fn keys_of_all_types_are_numbered_as_by_a_map() {
        let seed = highwater_testkit::seed();
        let mut random = StdRng::seed_from_u64(seed);
        for kind in 0..6 {
            let fields =
                columns(kind, &[]).into_iter().map(|column| Field::new("key", column.data_type().clone(), true));
            let mut groups = Groups::new(Arc::new(Schema::new(fields.collect::<Fields>()))).unwrap();
            for with_null in [false, true] {
                let (mut known, mut distinct, mut numbers) = (HashMap::new(), Vec::new(), Vec::new());
                for rows in [1, 2, 100, 90_000, 5000, 100] {
                    let mut keys: Vec<_> = (0..rows).map(|_| Some(random.random_range(-50_000..50_000))).collect();
                    keys.push(Some(0));
                    keys.extend((with_null && rows == 5000).then_some(None));
                    let sliced: Vec<_> = columns(kind, &keys).iter().map(|all| all.slice(1, keys.len() - 1)).collect();
                    groups.intern(&sliced, keys.len() - 1, &mut numbers).unwrap();
                    let number = |key: &Option<i64>| {
                        *known.entry(*key).or_insert_with(|| {
                            distinct.push(*key);
                            distinct.len() - 1
                        })
                    };
                    assert!(numbers == keys[1..].iter().map(number).collect::<Vec<_>>(), "kind {kind}, {rows} rows");
                }
                assert!(groups.drain().unwrap() == columns(kind, &distinct) && groups.is_empty(), "kind {kind}");
            }
        }
    }

    #[test]
    fn both_zeros_are_one_group() {
        let mut groups = Groups::new(Arc::new(Schema::new(vec![Field::new("key", DataType::Float64, true)]))).unwrap();
        let mut numbers = Vec::new();
        groups.intern(&[Arc::new(Float64Array::from(vec![-0.0, f64::NAN, 0.0, f64::NAN]))], 4, &mut numbers).unwrap();
        assert_eq!(numbers, [0, 1, 0, 1]);
    }
}
