//! Compound keys, packed into a few 64-bit words each.
//!
//! An integer, a date or a time takes its own bits, and one more for NULL. Any other column has a dictionary, and the key has the number of
//! its value there. So keys are built a column at a time, and hashed and compared as numbers.

use super::Groups;
use super::index::{Index, KEYS_MAX, KeyStore, Missing};
use arrow::array::{Array, ArrayData, ArrayRef, make_array};
use arrow::buffer::{BooleanBuffer, Buffer};
use arrow::datatypes::{DataType, FieldRef, Schema};
use foldhash::fast::RandomState;
use highwater_core::batch::from_arrow;
use highwater_core::error::Result;
use std::hash::{BuildHasher, Hasher};
use std::sync::Arc;

/// Each dictionary costs a lookup. With more than this many, one lookup of the encoded row is cheaper.
const DICTIONARIES_MAX: usize = 3;

/// Distinct keys, by their numbers.
pub struct PackedKeys {
    columns: Vec<Column>,
    /// The number of words in a key.
    stride: usize,
    words: Vec<u64>,
}

enum Column {
    Inline { data_type: DataType, value: BitField, null: BitField },
    Dictionary { values: Box<Groups>, number: BitField },
}

/// Some adjacent bits in one word of a key.
#[derive(Clone, Copy)]
struct BitField {
    word: usize,
    shift: u32,
    bits: u32,
}

impl BitField {
    /// Takes `bits` bits of the first word that has room. `used` has the number of bits that are taken in each word.
    fn allocate(used: &mut Vec<u32>, bits: u32) -> Self {
        let word = used.iter().position(|used| used + bits <= u64::BITS).unwrap_or_else(|| {
            used.push(0);
            used.len() - 1
        });
        let shift = used[word];
        used[word] += bits;
        BitField { word, shift, bits }
    }

    fn mask(self) -> u64 {
        u64::MAX >> (u64::BITS - self.bits)
    }

    /// Writes one of `values` into each of `keys`, in which the field is still 0.
    fn write(self, keys: &mut [u64], stride: usize, values: impl Iterator<Item = u64>) {
        for (key, value) in keys.chunks_exact_mut(stride).zip(values) {
            key[self.word] |= (value & self.mask()) << self.shift;
        }
    }
}

/// The width of a type that is stored as one integer, if it fits into a word.
fn inline_bits(data_type: &DataType) -> Option<u32> {
    let is_integer = !data_type.is_floating() && !matches!(data_type, DataType::Interval(_));
    data_type.primitive_width().filter(|bytes| is_integer && *bytes <= 8).map(|bytes| 8 * bytes as u32)
}

impl PackedKeys {
    /// True if keys with the columns of `schema` are worth packing.
    pub fn suits(schema: &Schema) -> bool {
        let dictionaries = schema.fields().iter().filter(|field| inline_bits(field.data_type()).is_none()).count();
        dictionaries == 0 || (schema.fields().len() > 1 && dictionaries <= DICTIONARIES_MAX)
    }

    /// Starts without keys. `schema` has at least one column.
    pub fn new(schema: &Schema) -> Result<Self> {
        let mut used = Vec::new();
        let column = |field: &FieldRef| {
            Ok(match inline_bits(field.data_type()) {
                Some(bits) => Column::Inline {
                    data_type: field.data_type().clone(),
                    value: BitField::allocate(&mut used, bits),
                    null: BitField::allocate(&mut used, 1),
                },
                None => Column::Dictionary {
                    values: Box::new(Groups::new(Arc::new(Schema::new([Arc::clone(field)])))?),
                    number: BitField::allocate(&mut used, KEYS_MAX.ilog2()),
                },
            })
        };
        let columns = schema.fields().iter().map(column).collect::<Result<_>>()?;
        Ok(PackedKeys { columns, stride: used.len(), words: Vec::new() })
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.words.len() / self.stride
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        let of_dictionary = |column: &Column| match column {
            Column::Inline { .. } => 0,
            Column::Dictionary { values, .. } => values.bytes(),
        };
        size_of_val(self.words.as_slice()) + self.columns.iter().map(of_dictionary).sum::<usize>()
    }

    /// Writes the number of each row of `arrays` into `numbers`. `index` is that of these keys.
    pub fn look_up(
        &mut self,
        arrays: &[ArrayRef],
        index: &mut Index,
        numbers: &mut [usize],
        missing: Missing,
    ) -> Result<()> {
        let stride = self.stride;
        let mut input = vec![0; stride * numbers.len()];
        for (column, array) in self.columns.iter_mut().zip(arrays) {
            // A grouping set has only NULLs in the columns that it does not group by.
            let is_all_null = array.len() > 1 && array.null_count() == array.len();
            match column {
                Column::Dictionary { values, number } if is_all_null => {
                    values.look_up(&[array.slice(0, 1)], &mut numbers[..1], missing)?;
                    number.write(&mut input, stride, std::iter::repeat(numbers[0] as u64));
                }
                Column::Inline { null, .. } if is_all_null => null.write(&mut input, stride, std::iter::repeat(1)),
                Column::Dictionary { values, number } => {
                    // A value that is not found sets all bits of the field, which no stored key does.
                    values.look_up(std::slice::from_ref(array), numbers, missing)?;
                    number.write(&mut input, stride, numbers.iter().map(|number| *number as u64));
                }
                Column::Inline { value, null, .. } => {
                    let data = array.to_data();
                    match value.bits {
                        8 => value.write(&mut input, stride, data.buffer::<u8>(0).iter().map(|bits| u64::from(*bits))),
                        16 => {
                            value.write(&mut input, stride, data.buffer::<u16>(0).iter().map(|bits| u64::from(*bits)))
                        }
                        32 => {
                            value.write(&mut input, stride, data.buffer::<u32>(0).iter().map(|bits| u64::from(*bits)))
                        }
                        _ => value.write(&mut input, stride, data.buffer::<u64>(0).iter().copied()),
                    }
                    let Some(nulls) = data.nulls() else { continue };
                    for row in (!nulls.inner()).set_indices() {
                        input[row * stride + value.word] &= !(value.mask() << value.shift);
                        input[row * stride + null.word] |= 1 << null.shift;
                    }
                }
            }
        }
        if stride == 1 {
            index.look_up(input.iter().copied(), &mut self.words, numbers, missing);
        } else {
            let mut store = WithInput { keys: self.len(), words: &mut self.words, input: &input, stride };
            index.look_up(0..numbers.len(), &mut store, numbers, missing);
        }
        Ok(())
    }

    /// The keys with these `numbers`, as columns.
    pub fn keys_of(&self, numbers: &[usize]) -> Result<Vec<ArrayRef>> {
        let read = |field: BitField, number: usize| {
            (self.words[number * self.stride + field.word] >> field.shift) & field.mask()
        };
        let column = |column: &Column| match column {
            Column::Dictionary { values, number } => {
                let in_dictionary: Vec<usize> = numbers.iter().map(|key| read(*number, *key) as usize).collect();
                Ok(values.keys_of(&in_dictionary)?.swap_remove(0))
            }
            Column::Inline { data_type, value, null } => {
                let values = numbers.iter().map(|key| read(*value, *key));
                let values = match value.bits {
                    8 => Buffer::from_vec(values.map(|bits| bits as u8).collect()),
                    16 => Buffer::from_vec(values.map(|bits| bits as u16).collect()),
                    32 => Buffer::from_vec(values.map(|bits| bits as u32).collect()),
                    _ => Buffer::from_vec(values.collect()),
                };
                let is_valid = BooleanBuffer::collect_bool(numbers.len(), |row| read(*null, numbers[row]) == 0);
                let data = ArrayData::builder(data_type.clone()).len(numbers.len()).nulls(Some(is_valid.into()));
                data.add_buffer(values).build().map(make_array).map_err(from_arrow)
            }
        };
        self.columns.iter().map(column).collect()
    }
}

/// The distinct keys, and the packed keys of the input rows, which are probed by their row numbers.
struct WithInput<'a> {
    keys: usize,
    words: &'a mut Vec<u64>,
    input: &'a [u64],
    stride: usize,
}

impl<'a> WithInput<'a> {
    #[inline]
    fn key(&self, row: usize) -> &'a [u64] {
        &self.input[row * self.stride..][..self.stride]
    }
}

impl KeyStore for WithInput<'_> {
    type Key = usize;

    #[inline]
    fn len(&self) -> usize {
        self.keys
    }

    #[inline(always)]
    fn hash(&self, row: usize, hasher: &RandomState) -> u64 {
        let mut hasher = hasher.build_hasher();
        self.key(row).iter().for_each(|word| hasher.write_u64(*word));
        hasher.finish()
    }

    #[inline(always)]
    fn matches(&self, number: usize, row: usize) -> bool {
        let stored = &self.words[number * self.stride..];
        self.key(row).iter().zip(stored).fold(0, |difference, (word, stored)| difference | (word ^ stored)) == 0
    }

    #[inline]
    fn push(&mut self, row: usize) {
        let key = self.key(row);
        self.words.extend_from_slice(key);
        self.keys += 1;
    }
}
