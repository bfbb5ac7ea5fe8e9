//! A check of the two counts in a footer for which the library allocates unchecked: the row groups, and the children of a schema's
//! element. One wrong byte would abort the process.

/// The fields of `FileMetaData` and of `SchemaElement` that have these counts.
const SCHEMA: i64 = 2;
const ROW_GROUPS: i64 = 4;
const CHILDREN: i64 = 5;

/// No structure of the format is nested this deeply.
const DEPTH_MAX: usize = 32;

/// Types in Thrift's compact protocol. A field has its boolean in its type.
const TRUE: u8 = 1;
const FALSE: u8 = 2;
const BYTE: u8 = 3;
const I16: u8 = 4;
const I64: u8 = 6;
const DOUBLE: u8 = 7;
const BINARY: u8 = 8;
const LIST: u8 = 9;
const STRUCT: u8 = 12;

/// What is impossible about `footer`. Bytes that cannot be followed are left to the library.
pub(super) fn flaw(footer: &[u8]) -> Option<String> {
    let (mut groups, mut children) = (0, 0);
    Thrift(footer).fields(|bytes, id, kind| match id {
        SCHEMA => (0..bytes.list()?.0).try_for_each(|_| {
            bytes.fields(|bytes, id, kind| match id {
                CHILDREN => bytes.integer().map(|count| children = children.max(count.unsigned_abs())),
                _ => bytes.skip_field(kind, 0),
            })
        }),
        ROW_GROUPS => {
            groups = bytes.list()?.0;
            // nothing after this count is checked
            None
        }
        _ => bytes.skip_field(kind, 0),
    });
    let size = footer.len() as u64;
    let (count, what) =
        [(groups, "row groups"), (children, "fields in a group")].into_iter().find(|(count, _)| *count > size)?;
    Some(format!("its footer of {size} bytes claims {count} {what}"))
}

/// The unread bytes of a message. Each method returns `None` if they are not what it reads.
struct Thrift<'a>(&'a [u8]);

impl Thrift<'_> {
    /// Calls `read` with the id and the type of each field of a structure.
    fn fields(&mut self, mut read: impl FnMut(&mut Self, i64, u8) -> Option<()>) -> Option<()> {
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
    fn list(&mut self) -> Option<(u64, u8)> {
        let header = self.byte()?;
        let length = if header >> 4 == 15 { self.varint()? } else { u64::from(header >> 4) };
        Some((length, header & 15))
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
            LIST => {
                let (length, element) = self.list()?;
                return (0..length).try_for_each(|_| self.skip_value(element, depth + 1));
            }
            STRUCT => return self.fields(|bytes, _, kind| bytes.skip_field(kind, depth + 1)),
            _ => return None,
        };
        self.0.split_off(..length).map(drop)
    }

    fn integer(&mut self) -> Option<i64> {
        self.varint().map(|zigzag| (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
    }

    fn varint(&mut self) -> Option<u64> {
        let length = self.0.iter().position(|digit| digit & 0x80 == 0)? + 1;
        let digits = self.0.split_off(..length)?;
        Some(digits.iter().rev().fold(0, |value, digit| value << 7 | u64::from(digit & 0x7f)))
    }

    fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }
}
