//! Takes the primitives of Avro's binary encoding off the front of bytes, and skips whole values.
//!
//! Some values take no bytes: `null`, and records of nothing else. A few bytes can claim any number of them, so they have a budget.

use crate::avro::schema::{Type, TypeId, Types};

/// Limit of nesting in a value that is skipped. A recursive type has none of its own.
const DEPTH_MAX: usize = 1000;

/// The budget of elements and empty records: so many for each byte, and so many besides.
const BUDGET_PER_BYTE: usize = 8;
const BUDGET_MIN: usize = 1024;

/// Maximum number of rows that a block has beyond its number of bytes.
const EMPTY_ROWS_MAX: usize = 1 << 20;

/// The reason why bytes are no value of their type.
pub(crate) type Corrupt = &'static str;

pub(crate) const TOO_LARGE: Corrupt = "it has a number that is too large for its type";
pub(crate) const NO_BRANCH: Corrupt = "it has a branch that its union lacks";
const CUT_OFF: Corrupt = "it is cut off";

/// Bytes that are being decoded.
pub(crate) struct Input<'a> {
    bytes: &'a [u8],
    budget: usize,
}

impl<'a> Input<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Input { bytes, budget: bytes.len().saturating_mul(BUDGET_PER_BYTE).saturating_add(BUDGET_MIN) }
    }

    /// The input of a block that claims to have `rows` values.
    pub(crate) fn of_block(bytes: &'a [u8], rows: usize) -> Result<Self, Corrupt> {
        if rows > bytes.len() + EMPTY_ROWS_MAX { Err(CUT_OFF) } else { Ok(Input::new(bytes)) }
    }

    pub(crate) fn rest(&self) -> &'a [u8] {
        self.bytes
    }

    /// Reads an `int` or a `long`: zigzag, seven bits in each byte.
    #[inline]
    pub(crate) fn long(&mut self) -> Result<i64, Corrupt> {
        let mut bits = 0_u64;
        for (index, byte) in self.bytes.iter().take(10).enumerate() {
            bits |= u64::from(byte & 0x7f) << (7 * index);
            if *byte < 0x80 && (index < 9 || *byte < 2) {
                self.bytes = &self.bytes[index + 1..];
                return Ok((bits >> 1) as i64 ^ -((bits & 1) as i64));
            }
        }
        Err(if self.bytes.len() < 10 { CUT_OFF } else { TOO_LARGE })
    }

    /// Reads a length or an index.
    #[inline]
    pub(crate) fn length(&mut self) -> Result<usize, Corrupt> {
        usize::try_from(self.long()?).map_err(|_| "it has a negative length or index")
    }

    /// Reads a `fixed` of `size`, or else `bytes`.
    #[inline]
    pub(crate) fn sized(&mut self, size: Option<usize>) -> Result<&'a [u8], Corrupt> {
        let size = size.map_or_else(|| self.length(), Ok)?;
        let (value, rest) = self.bytes.split_at_checked(size).ok_or(CUT_OFF)?;
        self.bytes = rest;
        Ok(value)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Corrupt> {
        let (value, rest) = self.bytes.split_first_chunk().ok_or(CUT_OFF)?;
        self.bytes = rest;
        Ok(*value)
    }

    /// Calls `read` for each element of an array or a map. Returns their number.
    pub(crate) fn each_element(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Result<(), Corrupt>,
    ) -> Result<usize, Corrupt> {
        let mut total = 0;
        loop {
            let count = self.long()?;
            if count == 0 {
                return Ok(total);
            }
            if count < 0 {
                // the block's size in bytes
                self.length()?;
            }
            let count = usize::try_from(count.unsigned_abs()).map_err(|_| TOO_LARGE)?;
            self.spend(count)?;
            (0..count).try_for_each(|_| read(self))?;
            total += count;
        }
    }

    fn spend(&mut self, values: usize) -> Result<(), Corrupt> {
        self.budget = self.budget.checked_sub(values).ok_or("it claims far more values than it has bytes")?;
        Ok(())
    }

    /// Skips a value of type `id`, which is inside `depth` others.
    pub(crate) fn skip(&mut self, types: &Types, id: TypeId, depth: usize) -> Result<(), Corrupt> {
        if depth > DEPTH_MAX {
            return Err("its values are nested too deeply");
        }
        let size = match types.get(id) {
            Type::Null => Some(0),
            Type::Boolean => Some(1),
            Type::Float => Some(4),
            Type::Double => Some(8),
            Type::Duration => Some(12),
            Type::FixedUuid => Some(16),
            Type::String { .. } => None,
            Type::Bytes { size } | Type::Decimal { size, .. } => *size,
            Type::Integer { .. } | Type::Enum { .. } => return self.long().map(drop),
            Type::Array(items) => return self.each_element(|input| input.skip(types, *items, depth + 1)).map(drop),
            Type::Map(values) => {
                let skip_entry =
                    |input: &mut Self| input.sized(None).and_then(|_| input.skip(types, *values, depth + 1));
                return self.each_element(skip_entry).map(drop);
            }
            Type::Record(fields) => {
                let before = self.bytes.len();
                for field in fields {
                    self.skip(types, field.kind, depth + 1)?;
                }
                return self.spend(usize::from(self.bytes.len() == before));
            }
            Type::Union(branches) => {
                let branch = branches.get(self.length()?).ok_or(NO_BRANCH)?;
                return self.skip(types, *branch, depth + 1);
            }
        };
        self.sized(size).map(drop)
    }
}
