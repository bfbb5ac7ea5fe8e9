//! Predicts the next field of an object from the objects before it.
//!
//! One program writes all records of a topic, with their fields in one order. So a name need not be scanned, decoded and looked up: one
//! comparison confirms that it is the name that followed its predecessor the last time.

use foldhash::HashMap;
use wide::u8x16;

/// Number of labels that are remembered at most. Objects that serve as maps have ever new ones.
const NAMES_MAX: usize = 4096;

/// A cache of labels that predicts the next one. A label is all text before a value, from the end of the previous value or the start of
/// the object: `, "name": `. Each has the `T` that its name resolves to, such as a column, and the label that followed it last time.
pub struct FieldOrder<T> {
    fields: Vec<Field<T>>,
    places: HashMap<Box<[u8]>, usize>,
}

/// The field of an object that was read last.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct LastField(usize);

impl LastField {
    /// Nothing of the object has been read.
    pub const NONE: Self = LastField(0);
    /// A field for which the cache had no room.
    const UNKNOWN: Self = LastField(1);
}

struct Field<T> {
    label: Box<[u8]>,
    head: Head,
    resolved: T,
    successor: usize,
}

impl<T> Field<T> {
    fn new(label: &[u8], resolved: T) -> Self {
        Field { label: label.into(), head: Head::of(label), resolved, successor: 0 }
    }
}

/// The first 16 bytes of a label, which one instruction compares.
#[derive(Clone, Copy)]
pub(crate) struct Head {
    bytes: u8x16,
    /// A bit for each byte that is not padding.
    mask: u32,
}

impl Head {
    pub fn of(label: &[u8]) -> Self {
        let length = label.len().min(16);
        let mut bytes = [0; 16];
        bytes[..length].copy_from_slice(&label[..length]);
        Head { bytes: u8x16::from_array(bytes), mask: (1 << length) - 1 }
    }

    /// True if `text` has `label`, whose head this is, at position `at`.
    #[inline(always)]
    pub fn matches(self, label: &[u8], text: &[u8], at: usize) -> bool {
        match text.get(at..at + 16).and_then(<[u8]>::first_chunk) {
            Some(chunk) if label.len() <= 16 => {
                !u8x16::from_array(*chunk).simd_eq(self.bytes).to_bitmask() & self.mask == 0
            }
            _ => text.get(at..at + label.len()) == Some(label),
        }
    }
}

impl<T: Default> Default for FieldOrder<T> {
    fn default() -> Self {
        // UTF-8 has no such byte, so a field without a successor predicts nothing
        let sentinels = [LastField::NONE, LastField::UNKNOWN].map(|_| Field::new(&[0xff], T::default()));
        FieldOrder { fields: sentinels.into(), places: HashMap::default() }
    }
}

impl<T: Copy> FieldOrder<T> {
    /// The fast path: if `rest` begins with the label that is predicted after `last`, advances `last` and returns what the field resolves
    /// to and the length of its label.
    #[inline(always)]
    pub(crate) fn confirm(&self, last: &mut LastField, rest: &[u8]) -> Option<(T, usize)> {
        let next = self.fields[last.0].successor;
        let field = &self.fields[next];
        field.head.matches(&field.label, rest, 0).then(|| {
            *last = LastField(next);
            (field.resolved, field.label.len())
        })
    }

    /// The slow path: records that `label` follows `last`. Returns its field and what that resolves to.
    #[inline(never)]
    pub(crate) fn learn(&mut self, last: LastField, label: &[u8], resolve: impl FnOnce() -> T) -> (LastField, T) {
        let next = match self.places.get(label) {
            Some(place) => *place,
            None if self.places.len() == NAMES_MAX => return (LastField::UNKNOWN, resolve()),
            None => {
                self.places.insert(label.into(), self.fields.len());
                self.fields.push(Field::new(label, resolve()));
                self.fields.len() - 1
            }
        };
        self.fields[last.0].successor = next;
        (LastField(next), self.fields[next].resolved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json_scan::Scanner;
    use rand::prelude::*;

    #[test]
    fn predictions_change_no_field() {
        let names =
            ["a", "ab", "a\\\"", "", "exactly_13_by", "exactly_13_byt", "a_name_of_more_than_sixteen_bytes", "é"];
        let (mut random, mut order) = (StdRng::seed_from_u64(1), FieldOrder::default());
        for round in 0..2 * NAMES_MAX {
            let mut fields = vec![format!("\"{round}\":0"); round % 3];
            for name in names {
                let colon = [":", ":", ":", " : "].choose(&mut random).unwrap();
                fields.extend(random.random_bool(0.8).then(|| format!("\"{name}\"{colon}{round}")));
            }
            if round % 5 == 0 {
                fields.shuffle(&mut random);
            }
            let text = format!("{{{}}}", fields.join([",", ", "][round % 2]));
            let (mut predicted, mut scanned) = (Vec::new(), Vec::new());
            let hash =
                |name: &str| name.bytes().fold(0_u64, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
            Scanner::new(&text).object_in(&mut order, hash, |name, value| predicted.push((name, value))).unwrap();
            let each = |name, value| {
                scanned.push((hash(name), value));
                Ok(())
            };
            Scanner::new(&text).object(each).unwrap();
            assert_eq!(predicted, scanned, "{text}");
        }
        assert_eq!(order.places.len(), NAMES_MAX);
    }
}
