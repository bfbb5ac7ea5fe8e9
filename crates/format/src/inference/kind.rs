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
    /// Timestamps with an offset, with this precision.
    Instant(u8),
    /// Bytes.
    Bytes,
    /// Texts.
    Text,
    /// Values of several of the other kinds.
    Mixed,
    /// Any values of JSON, which are kept as they are.
    Variant,
    /// No value, or scalars of several types. They are kept as they are in JSON, and are texts elsewhere.
    Untyped,
    /// Times that no timestamp holds exactly: some have nanoseconds, or only some have an offset. They are read as this kind.
    InexactTime(Box<Kind>),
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
        Some(if is_rounded(text, scalars::real(text)?) { Kind::RoundedDouble } else { Kind::Double })
    }

    /// The kind of the timestamp `text`; None if it is none, or has no seconds.
    pub(super) fn of_timestamp(text: &str) -> Option<Kind> {
        let [_, _, _, _, b'-', _, _, b'-', _, _, _, _, _, b':', _, _, b':', _, _, rest @ ..] = text.as_bytes() else {
            return None;
        };
        scalars::timestamp(text, &Zone::named(None).ok()?)?;
        let has_micros = rest.iter().skip(1).take(4).filter(|byte| byte.is_ascii_digit()).count() == 4;
        let precision = if has_micros && matches!(rest[0], b'.' | b',') { 6 } else { 3 };
        let has_offset = rest.iter().any(|byte| matches!(byte, b'+' | b'-') || byte.is_ascii_alphabetic());
        Some(if has_offset { Kind::Instant(precision) } else { Kind::Timestamp(precision) })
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
                    (Instant(_), wider @ Instant(_)) => wider,
                    (Date, Instant(precision)) => Timestamp(precision),
                    (Timestamp(one), Instant(other)) => Timestamp(one.max(other)),
                    (Timestamp(_) | Instant(_), Text) => Text,
                    _ => Mixed,
                }
            }
        }
    }

    /// The number of fields at all depths.
    pub(super) fn field_count(&self) -> usize {
        match self {
            Kind::List(part) | Kind::Map(part) => part.field_count(),
            Kind::Row(fields) => fields.iter().map(|(_, kind)| 1 + kind.field_count()).sum(),
            _ => 0,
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
            Kind::InexactTime(kind) if **kind == Kind::Text => {
                "STRING, as a timestamp would lose nanoseconds or offsets of the sample, and no query computes with it"
            }
            Kind::InexactTime(_) => {
                "a timestamp, which loses nanoseconds or offsets of the sample; a declared STRING would not"
            }
            Kind::List(part) | Kind::Map(part) => return part.collect_guesses(&format!("{path}[]"), guesses),
            Kind::Row(fields) => {
                return fields.iter().for_each(|(name, kind)| kind.collect_guesses(&format!("{path}.{name}"), guesses));
            }
            _ => return,
        };
        guesses.entry(reason).or_default().push(path.to_owned());
    }
}

/// True if `number`, the DOUBLE that is nearest to `text`, does not have all of its digits.
fn is_rounded(text: &str, number: f64) -> bool {
    let significant = |text: &str| {
        let mantissa = text.split(['e', 'E']).next().unwrap_or_default();
        mantissa.trim_matches(['-', '0', '.']).replace('.', "")
    };
    let digits = significant(text);
    if !number.is_finite() || digits.is_empty() || (number.is_normal() && digits.len() <= f64::DIGITS as usize) {
        return false;
    }
    // programs print either the shortest digits that identify a DOUBLE, or a fixed number of them
    let printed = [format!("{number:e}"), format!("{number:.*e}", DOUBLE_DIGITS - 1)];
    printed.iter().all(|text| significant(text) != digits)
}

/// Adds a field to `fields`, or widens the one with its name.
fn add_field(fields: &mut Vec<(String, Kind)>, name: String, kind: Kind) {
    match fields.iter_mut().find(|(known, _)| *known == name) {
        Some((_, known)) => known.widen(kind),
        None => fields.push((name, kind)),
    }
}
