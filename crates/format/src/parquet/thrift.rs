//! Walks over a message in Thrift's compact protocol, without allocating.

/// No structure of Parquet is nested this deeply.
const DEPTH_MAX: usize = 32;

/// Type ids. A boolean field has no payload: its type id is its value.
const TRUE: u8 = 1;
const FALSE: u8 = 2;
const BYTE: u8 = 3;
const I16: u8 = 4;
const I64: u8 = 6;
const DOUBLE: u8 = 7;
const BINARY: u8 = 8;
const LIST: u8 = 9;
const SET: u8 = 10;
const MAP: u8 = 11;
const STRUCT: u8 = 12;
const UUID: u8 = 13;

/// A cursor over a message. Each method returns `None` on malformed or truncated input.
pub(super) struct Thrift<'a> {
    rest: &'a [u8],
    /// The largest declared length of a list, set or map so far.
    pub(super) max_length: u64,
}

impl<'a> Thrift<'a> {
    pub(super) fn new(message: &'a [u8]) -> Self {
        Thrift { rest: message, max_length: 0 }
    }

    /// Calls `read` with the id and the type of each field of a structure.
    pub(super) fn fields(&mut self, mut read: impl FnMut(&mut Self, i64, u8) -> Option<()>) -> Option<()> {
        let mut id = 0_i64;
        loop {
            let header = self.byte()?;
            id = match (header >> 4, header & 15) {
                (_, 0) => return Some(()),
                (0, _) => self.integer()?,
                (step, _) => id.checked_add(step.into())?,
            };
            read(self, id, header & 15)?;
        }
    }

    /// The length of a list, and the type of its elements.
    pub(super) fn list(&mut self) -> Option<(u64, u8)> {
        let header = self.byte()?;
        let length = if header >> 4 == 15 { self.varint()? } else { u64::from(header >> 4) };
        self.max_length = self.max_length.max(length);
        Some((length, header & 15))
    }

    /// Skips the payload of a field whose type id is `kind`.
    pub(super) fn skip(&mut self, kind: u8) -> Option<()> {
        self.skip_field(kind, 0)
    }

    fn skip_field(&mut self, kind: u8, depth: usize) -> Option<()> {
        if matches!(kind, TRUE | FALSE) { Some(()) } else { self.skip_value(kind, depth) }
    }

    fn skip_value(&mut self, kind: u8, depth: usize) -> Option<()> {
        let length = match kind {
            _ if depth > DEPTH_MAX => return None,
            TRUE | FALSE | BYTE => 1,
            I16..=I64 => return self.varint().map(drop),
            DOUBLE => 8,
            BINARY => usize::try_from(self.varint()?).ok()?,
            UUID => 16,
            LIST | SET => {
                let (length, element) = self.list()?;
                return (0..length).try_for_each(|_| self.skip_value(element, depth + 1));
            }
            // Parquet's metadata has no maps
            MAP => {
                self.max_length = self.max_length.max(self.varint()?);
                return None;
            }
            STRUCT => return self.fields(|bytes, _, kind| bytes.skip_field(kind, depth + 1)),
            _ => return None,
        };
        self.rest.split_off(..length).map(drop)
    }

    pub(super) fn integer(&mut self) -> Option<i64> {
        self.varint().map(|zigzag| (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
    }

    fn varint(&mut self) -> Option<u64> {
        varint(&mut self.rest)
    }

    fn byte(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }
}

/// Takes a number of 7 bits a byte from the start of `bytes`.
pub(super) fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let length = bytes.iter().position(|digit| digit & 0x80 == 0)? + 1;
    let digits = bytes.split_off(..length)?;
    Some(digits.iter().rev().fold(0, |value, digit| value << 7 | u64::from(digit & 0x7f)))
}
