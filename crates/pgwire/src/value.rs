//! Single values, and the two formats in which the protocol carries them. A value's [`Type`] is kept beside it.

pub mod binary;
pub mod text;

use crate::error::{Result, SqlError, code};
use crate::types::Type;
use highwater_pgtext::datetime;
use std::cmp::Ordering;
use std::rc::Rc;

/// A value. Clones share its memory. In the order of values NULL equals itself and is the greatest.
#[derive(Debug, Clone)]
pub enum Value {
    Null,
    Bool(bool),
    /// An integer or an OID; a date in days and a timestamp in microseconds since 1970; a time in microseconds.
    Int(i64),
    Float(f64),
    /// Decimal digits, perhaps with a minus sign and a point.
    Numeric(Rc<str>),
    Text(Rc<str>),
    Bytes(Rc<[u8]>),
    Interval {
        months: i32,
        days: i32,
        micros: i64,
    },
    /// An OID with the name of its object: a `regclass`, for example.
    Alias(u32, Rc<str>),
    /// An array of one dimension, or the fields of a record.
    Array(Rc<[Value]>),
}

pub type Row = Vec<Value>;

/// The accessors are for values whose type was checked. They give 0 or nothing for NULL.
impl Value {
    /// `number`, if it is in the range of `data_type`.
    pub fn integer(number: Option<i64>, data_type: Type) -> Result<Value> {
        let fits = |number: &i64| match data_type {
            Type::INT2 => i16::try_from(*number).is_ok(),
            Type::INT4 => i32::try_from(*number).is_ok(),
            Type::INT8 => true,
            _ => u32::try_from(*number).is_ok(),
        };
        let overflow = || SqlError::new(code::NUMERIC_VALUE_OUT_OF_RANGE, format!("{data_type} out of range"));
        number.filter(fits).map(Value::Int).ok_or_else(overflow)
    }

    /// The interval between two timestamps that are `micros` apart.
    pub fn duration(micros: i64) -> Value {
        Value::Interval { months: 0, days: (micros / datetime::DAY) as i32, micros: micros % datetime::DAY }
    }

    pub fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    pub fn is_true(&self) -> bool {
        matches!(self, Value::Bool(true))
    }

    pub fn int(&self) -> i64 {
        match self {
            Value::Int(number) => *number,
            Value::Alias(oid, _) => i64::from(*oid),
            Value::Bool(value) => i64::from(*value),
            _ => 0,
        }
    }

    pub fn float(&self) -> f64 {
        match self {
            Value::Float(number) => *number,
            Value::Numeric(digits) => digits.parse().unwrap_or(f64::NAN),
            other => other.int() as f64,
        }
    }

    pub fn text(&self) -> &str {
        match self {
            Value::Text(text) | Value::Numeric(text) | Value::Alias(_, text) => text,
            _ => "",
        }
    }

    pub fn elements(&self) -> &[Value] {
        if let Value::Array(elements) = self { elements } else { &[] }
    }
}

/// The memory of `values` in bytes, as if they shared none.
pub fn bytes_of(values: &[Value]) -> usize {
    let on_heap = |value: &Value| match value {
        Value::Array(elements) => bytes_of(elements),
        Value::Bytes(bytes) => bytes.len(),
        other => other.text().len(),
    };
    size_of::<Row>() + size_of_val(values) + values.iter().map(on_heap).sum::<usize>()
}

impl Ord for Value {
    fn cmp(&self, other: &Self) -> Ordering {
        let span = |value: &Value| match *value {
            Value::Interval { months, days, micros } => {
                (i128::from(months) * 30 + i128::from(days)) * i128::from(datetime::DAY) + i128::from(micros)
            }
            _ => value.int().into(),
        };
        match (self, other) {
            (Value::Null, _) | (_, Value::Null) => self.is_null().cmp(&other.is_null()),
            (Value::Text(a), Value::Text(b)) => a.cmp(b),
            (Value::Bytes(a), Value::Bytes(b)) => a.cmp(b),
            (Value::Array(a), Value::Array(b)) => a.cmp(b),
            (Value::Float(_) | Value::Numeric(_), _) | (_, Value::Float(_) | Value::Numeric(_)) => {
                self.float().total_cmp(&other.float())
            }
            _ => span(self).cmp(&span(other)),
        }
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Value {}

macro_rules! value_from {
    ($($source:ty => $variant:ident),*) => {
        $(impl From<$source> for Value {
            fn from(value: $source) -> Value {
                Value::$variant(value.into())
            }
        })*
    };
}

value_from!(bool => Bool, i16 => Int, i32 => Int, u32 => Int, i64 => Int, f64 => Float, &str => Text, String => Text, Row => Array);

impl From<usize> for Value {
    fn from(count: usize) -> Value {
        Value::Int(count as i64)
    }
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Value {
        value.map_or(Value::Null, Into::into)
    }
}

impl<T: Into<Value>> FromIterator<T> for Value {
    fn from_iter<I: IntoIterator<Item = T>>(elements: I) -> Value {
        Value::Array(elements.into_iter().map(Into::into).collect())
    }
}
