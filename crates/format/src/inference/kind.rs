//! The types that inference tells apart, and the narrowest one that holds the values of two.

use crate::scalars::{self, Zone};
use std::collections::BTreeMap;

/// The largest integer up to which a DOUBLE has all of them.
const DOUBLE_EXACT_MAX: u64 = 1 << 53;

/// Number of digits with which any DOUBLE can be printed exactly enough to be read again.
const DOUBLE_DIGITS: usize = 17;

/// The largest precision of a DECIMAL.
pub(super) const DECIMAL_DIGITS_MAX: u8 = 38;

/// The type of the values that a field had.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Only NULL was seen.
    Null,
    /// `true` and `false`.
    Boolean,
    /// Integers that both a BIGINT and a DOUBLE hold. Each of the next three kinds holds those before it.
    Integer,
    /// Integers that a BIGINT holds.
    LongInteger,
    /// Integers that a DECIMAL holds.
    WideInteger,
    /// Integers of any size.
    HugeInteger,
    /// Numbers that a DOUBLE holds.
    Double,
    /// Numbers with fractions, of which a DOUBLE rounds some.
    RoundedDouble,
    /// Decimals with this many digits before and after the point.
    Decimal(u8, u8),
    /// Decimals, each with a scale of its own.
    VariableDecimal,
    /// Dates.
    Date,
    /// Times of day, with this precision.
    Time(u8),
    /// Timestamps, with this precision.
    Timestamp(u8),
    /// Bytes.
    Bytes,
    /// Texts.
    Text,
    /// Values of several of the other kinds.
    Mixed,
    /// Arrays with elements of this kind.
    List(Box<Kind>),
    /// Maps from texts to values of this kind.
    Map(Box<Kind>),
    /// Objects with these fields.
    Row(Vec<(String, Kind)>),
}

impl Kind {
    /// The kind of the number `text`; None if it is none. A code such as `02134` or `+4930123` is none, as a number would change it.
    pub(super) fn of_number(text: &str) -> Option<Kind> {
        let unsigned = text.strip_prefix('-').unwrap_or(text);
        if unsigned.is_empty() || scalars::is_code(text) {
            return None;
        }
        if unsigned.bytes().all(|byte| byte.is_ascii_digit()) {
            return Some(match scalars::whole::<i64>(text) {
                Some(number) if number.unsigned_abs() <= DOUBLE_EXACT_MAX => Kind::Integer,
                Some(_) => Kind::LongInteger,
                None if unsigned.len() <= DECIMAL_DIGITS_MAX.into() => Kind::WideInteger,
                None => Kind::HugeInteger,
            });
        }
        scalars::real::<f64>(text)?;
        let digits = unsigned.trim_matches(['0', '.']).bytes().filter(u8::is_ascii_digit).count();
        let is_rounded = digits > DOUBLE_DIGITS && !text.contains(['e', 'E']);
        Some(if is_rounded { Kind::RoundedDouble } else { Kind::Double })
    }

    /// The kind of the timestamp `text`; None if it is none, or has no seconds.
    pub(super) fn of_timestamp(text: &str) -> Option<Kind> {
        let [_, _, _, _, b'-', _, _, b'-', _, _, _, _, _, b':', _, _, b':', _, _, rest @ ..] = text.as_bytes() else {
            return None;
        };
        scalars::timestamp(text, &Zone::named(None).ok()?)?;
        let has_micros = rest.iter().skip(1).take(4).filter(|byte| byte.is_ascii_digit()).count() == 4;
        Some(Kind::Timestamp(if has_micros && matches!(rest[0], b'.' | b',') { 6 } else { 3 }))
    }

    /// Widens this kind so that it holds the values of `other`, too.
    pub(super) fn widen(&mut self, other: Kind) {
        use Kind::*;
        match (&mut *self, other) {
            (List(own), List(other)) | (Map(own), Map(other)) => own.widen(*other),
            (Row(fields), Row(others)) => others.into_iter().for_each(|(name, kind)| add_field(fields, name, kind)),
            (_, Null) => {}
            (_, other) => {
                let own = std::mem::replace(self, Null);
                *self = match if own <= other { (own, other) } else { (other, own) } {
                    (one, wider) if one == Null || one == wider => wider,
                    (Integer | LongInteger | WideInteger, wider @ (LongInteger | WideInteger | HugeInteger)) => wider,
                    (Integer, Double) => Double,
                    (Integer | LongInteger | WideInteger | HugeInteger | Double, Double | RoundedDouble) => {
                        RoundedDouble
                    }
                    (Decimal(_, scale), Decimal(whole, other)) => {
                        let scale = scale.max(other);
                        Decimal(whole.min(DECIMAL_DIGITS_MAX - scale), scale)
                    }
                    (Integer | Decimal(..), Decimal(..) | VariableDecimal) => VariableDecimal,
                    (Time(_), wider @ Time(_)) | (Date | Timestamp(_), wider @ Timestamp(_)) => wider,
                    (Timestamp(_), Text) => Text,
                    _ => Mixed,
                }
            }
        }
    }

    /// Adds the paths of the parts whose type is a guess to `guesses`, under the reason. `path` is that of the whole.
    pub(super) fn collect_guesses(&self, path: &str, guesses: &mut BTreeMap<&'static str, Vec<String>>) {
        let reason = match self {
            Kind::Null => "STRING, as the sample has no value",
            Kind::Mixed => "STRING, as the sample has values of several types",
            Kind::HugeInteger => "STRING, as the sample has integers of more than 38 digits",
            Kind::RoundedDouble => "DOUBLE, which rounds some numbers of the sample; a declared DECIMAL would not",
            Kind::VariableDecimal => "DECIMAL(38, 18), as the values have no fixed scale",
            Kind::List(part) | Kind::Map(part) => return part.collect_guesses(&format!("{path}[]"), guesses),
            Kind::Row(fields) => {
                return fields.iter().for_each(|(name, kind)| kind.collect_guesses(&format!("{path}.{name}"), guesses));
            }
            _ => return,
        };
        guesses.entry(reason).or_default().push(path.to_owned());
    }
}

/// Adds a field to `fields`, or widens the one with its name.
pub(super) fn add_field(fields: &mut Vec<(String, Kind)>, name: String, kind: Kind) {
    match fields.iter_mut().find(|(known, _)| *known == name) {
        Some((_, known)) => known.widen(kind),
        None => fields.push((name, kind)),
    }
}
