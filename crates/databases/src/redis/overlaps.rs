//! Keeps two rows from filling a key template with the same text, as `('a:b', 'c')` and `('a', 'b:c')` do with `{tenant}:{page}`.
//!
//! Values are not escaped, because other programs read the keys. Instead a text belongs to the one row that it is read as, from the left
//! and with each value as short as possible. Every other row with that text is refused, which needs no memory of earlier keys.

use arrow::datatypes::DataType;

/// The texts that the values of a column can have. It may take too many for possible, but never too few.
#[derive(Clone, Copy)]
pub(super) enum Shape {
    Any,
    Boolean,
    Number,
    Time,
}

impl Shape {
    pub(super) fn of(data_type: &DataType) -> Self {
        match data_type {
            DataType::Boolean => Shape::Boolean,
            DataType::Date32 | DataType::Time64(_) | DataType::Timestamp(..) => Shape::Time,
            number if number.is_numeric() => Shape::Number,
            _ => Shape::Any,
        }
    }

    /// True if `text` may be another value of the column that has the value `known`.
    fn admits(self, text: &[u8], known: &[u8]) -> bool {
        // The first byte may be a sign.
        let is_whole = |text: &[u8]| text.iter().skip(1).all(u8::is_ascii_digit);
        let count = |text: &[u8], mark: u8| memchr::memchr_iter(mark, text.get(1..).unwrap_or_default()).count();
        match self {
            Shape::Any => true,
            Shape::Boolean => text == b"true" || text == b"false",
            Shape::Number => {
                str::from_utf8(text).is_ok_and(|text| text.parse::<f64>().is_ok()) && is_whole(text) == is_whole(known)
            }
            Shape::Time => {
                text.iter().all(|byte| byte.is_ascii_digit() || b"+-:.TZ".contains(byte))
                    && b":-TZ".iter().all(|mark| count(text, *mark) == count(known, *mark))
            }
        }
    }
}

/// A value in a key.
pub(super) struct Piece<'a> {
    /// The text of the template before it, which only for the first value may be empty.
    pub(super) separator: &'a [u8],
    pub(super) shape: Shape,
    pub(super) value: &'a [u8],
}

/// The index of the first of `pieces` that would be read as a shorter value from `text`, which they have filled.
pub(super) fn find_overlap(pieces: &[Piece], mut text: &[u8]) -> Option<usize> {
    for (index, piece) in pieces.iter().enumerate() {
        text = &text[piece.separator.len()..];
        if can_end_before(piece.value.len(), &pieces[index..], text) {
            return Some(index);
        }
        text = &text[piece.value.len()..];
    }
    None
}

/// True if `text` can be read as the values of `pieces`, of which the first has fewer than `limit` bytes.
fn can_end_before(limit: usize, pieces: &[Piece], text: &[u8]) -> bool {
    let (first, next) = match pieces {
        [] => return false,
        [last] => return text.len() < limit && last.shape.admits(text, last.value),
        [first, next, ..] => (first, next),
    };
    memchr::memchr_iter(next.separator[0], &text[..limit.min(text.len())]).any(|end| {
        let (value, rest) = text.split_at(end);
        let rest = rest.strip_prefix(next.separator).filter(|_| first.shape.admits(value, first.value));
        rest.is_some_and(|rest| can_end_before(usize::MAX, &pieces[1..], rest))
    })
}

#[cfg(test)]
mod tests {
    use super::Shape::{Any, Number, Time};
    use super::*;
    use std::collections::BTreeSet;

    /// The text of `values`; none if they are refused.
    fn fill(separator: &str, values: &[(Shape, &str)]) -> Option<String> {
        let mut pieces = Vec::new();
        for (shape, value) in values {
            let separator = if pieces.is_empty() { "" } else { separator };
            pieces.push(Piece { separator: separator.as_bytes(), shape: *shape, value: value.as_bytes() });
        }
        let text = Vec::from_iter(values.iter().map(|(_, value)| *value)).join(separator);
        find_overlap(&pieces, text.as_bytes()).is_none().then_some(text)
    }

    #[test]
    fn values_may_have_the_separator_where_it_cannot_be_mistaken() {
        let time = (Time, "2026-01-02T03:04:05.006");
        assert!(fill(":", &[(Any, "ann"), (Any, "https://a/b")]).is_some());
        assert!(fill(":", &[(Any, "https://a:1"), (Number, "7")]).is_some());
        assert!(fill(":", &[time, (Any, "a:b")]).is_some());
        assert!(fill(":", &[(Any, "a:1"), time, time]).is_some());
        assert!(fill("-", &[(Time, "2026-01-02"), (Number, "-1"), (Any, "a-b")]).is_some());
        assert!(fill(".", &[(Number, "12.50"), (Any, "a")]).is_some());
        assert!(fill("-", &[(Any, "a"), (Number, "-1")]).is_some());
        assert_eq!(fill("-", &[(Any, "a-"), (Number, "1")]), None);
        assert_eq!(fill(":", &[(Any, "a:b"), (Any, "c")]), None);
    }

    #[test]
    fn no_two_rows_get_the_same_text() {
        let values = ["", "a", ":", "a:", ":a", "::", "a:a", "a::a"];
        for separator in [":", "::", ":a:"] {
            let mut taken = BTreeSet::new();
            for number in 0..values.len().pow(3) {
                let row = [number % 8, number / 8 % 8, number / 64].map(|index| (Any, values[index]));
                assert!(fill(separator, &row).is_none_or(|text| taken.insert(text)), "{separator} {number}");
            }
            assert!(taken.len() >= 2 * 2 * values.len());
        }
    }
}
