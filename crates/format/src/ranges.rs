//! Ranges of values, by which a reader skips the files and row groups that no query needs.

use arrow::array::{Array, ArrayRef, AsArray, Int64Array};
use arrow::compute::{cast, max, min};
use arrow::datatypes::{
    DataType, Date32Type, Decimal128Type, FieldRef, Int32Type, Int64Type, TimeUnit, TimestampMicrosecondType,
};
use std::ops::Range;
use std::sync::Arc;

/// Columns of a table, each with its needed values. A row with another value in one of them is not needed.
pub type ColumnRanges = Arc<[(FieldRef, ValueSet)]>;

/// A position in the order of a column's values.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bound {
    /// NULL, which is before all other values.
    Null,
    /// Before all values other than NULL.
    Least,
    /// A boolean, an integer, an unscaled decimal, or a date or timestamp in its unit.
    Number(i128),
    /// The bytes of a string.
    Text(Vec<u8>),
    /// After all values.
    Greatest,
}

impl Bound {
    /// The first value of `column`. None for other types than those above: statistics of floating-point numbers leave out NaN.
    pub fn of(column: &ArrayRef) -> Option<Bound> {
        Some(match column.data_type() {
            _ if column.is_null(0) => Bound::Null,
            DataType::Decimal128(..) => Bound::Number(column.as_primitive::<Decimal128Type>().value(0)),
            DataType::Utf8 => Bound::Text(column.as_string::<i32>().value(0).into()),
            DataType::Boolean | DataType::Int8 | DataType::Int16 => Bound::of(&cast(column, &DataType::Int64).ok()?)?,
            _ => Bound::Number(integers_of(column)?.value(0).into()),
        })
    }

    /// The position directly after this one.
    pub fn successor(&self) -> Bound {
        match self {
            Bound::Null => Bound::Least,
            Bound::Number(number) => number.checked_add(1).map_or(Bound::Greatest, Bound::Number),
            Bound::Text(text) => Bound::Text([text.as_slice(), &[0]].concat()),
            Bound::Least | Bound::Greatest => self.clone(),
        }
    }

    /// A position after all strings that begin with `prefix`. UTF-8 has no byte 0xff.
    pub fn after_prefix(prefix: &[u8]) -> Bound {
        Bound::Text([prefix, &[0xff]].concat())
    }
}

/// True if equal values of the two types have equal [`Bound`]s.
pub fn have_same_bounds(one: &DataType, other: &DataType) -> bool {
    match (one, other) {
        (DataType::Timestamp(one, _), DataType::Timestamp(other, _)) => one == other,
        (DataType::Decimal128(_, one), DataType::Decimal128(_, other)) => one == other,
        _ => one == other || (one.is_signed_integer() && other.is_signed_integer()),
    }
}

/// A set of values of one column. The default is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ValueSet(Vec<Range<Bound>>);

impl ValueSet {
    /// All values and NULL.
    pub fn all() -> Self {
        Self::between(Bound::Null, Bound::Greatest)
    }

    /// The set of one value.
    pub fn only(value: Bound) -> Self {
        Self::between(value.clone(), value)
    }

    /// The values from `min` to `max`, both included.
    pub fn between(min: Bound, max: Bound) -> Self {
        std::iter::once(min..max.successor()).collect()
    }

    /// The values that a file with these statistics may have. Bounds that contradict each other are ignored.
    pub fn of_statistics(min: Option<Bound>, max: Option<Bound>, has_nulls: bool) -> Self {
        let min = min.unwrap_or(Bound::Least);
        let max = max.unwrap_or(Bound::Greatest);
        let values = if min <= max { Self::between(min, max) } else { Self::all() };
        if has_nulls { values.union(&Self::only(Bound::Null)) } else { values }
    }

    /// Its ranges in ascending order. None is empty, and none touches another.
    pub fn ranges(&self) -> &[Range<Bound>] {
        &self.0
    }

    /// The values that are in either set.
    pub fn union(&self, other: &Self) -> Self {
        self.0.iter().chain(&other.0).cloned().collect()
    }

    /// The values that are in both sets.
    pub fn intersect(&self, other: &Self) -> Self {
        let mut common = Vec::new();
        for range in &other.0 {
            let clip = |own: &Range<Bound>| (&own.start).max(&range.start).clone()..(&own.end).min(&range.end).clone();
            common.extend(self.overlapping(range).iter().map(clip));
        }
        ValueSet(common)
    }

    /// True if the sets have no value in common.
    pub fn is_disjoint(&self, other: &Self) -> bool {
        other.0.iter().all(|range| self.overlapping(range).is_empty())
    }

    fn overlapping(&self, range: &Range<Bound>) -> &[Range<Bound>] {
        let later = &self.0[self.0.partition_point(|own| own.end <= range.start)..];
        &later[..later.partition_point(|own| own.start < range.end)]
    }
}

impl FromIterator<Range<Bound>> for ValueSet {
    fn from_iter<I: IntoIterator<Item = Range<Bound>>>(ranges: I) -> Self {
        merge(ranges.into_iter().collect())
    }
}

fn merge(mut ranges: Vec<Range<Bound>>) -> ValueSet {
    ranges.retain(|range| !range.is_empty());
    ranges.sort_by(|one, other| one.start.cmp(&other.start));
    ranges.dedup_by(|next, kept| {
        let touches = next.start <= kept.end;
        if touches && next.end > kept.end {
            kept.end = next.end.clone();
        }
        touches
    });
    ValueSet(ranges)
}

impl From<ValueRange> for ValueSet {
    fn from(range: ValueRange) -> Self {
        if range == ValueRange::ALL {
            return Self::all();
        }
        Self::between(Bound::Number(range.min.into()), Bound::Number(range.max.into()))
    }
}

/// The keys of a join from `min` to `max`, both included. It is empty if `min` is the greater one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ValueRange {
    /// The least value.
    pub min: i64,
    /// The greatest value.
    pub max: i64,
}

impl ValueRange {
    /// No restriction. This is the only range that includes NULL.
    pub const ALL: Self = ValueRange { min: i64::MIN, max: i64::MAX };
    /// The empty range.
    pub const NONE: Self = ValueRange { min: i64::MAX, max: i64::MIN };

    /// The range of the values in `column`, without NULL; [`ValueRange::ALL`] unless [`integers_of`] supports its type.
    pub fn of(column: &ArrayRef) -> Self {
        let Some(values) = integers_of(column) else { return Self::ALL };
        min(&values).zip(max(&values)).map_or(Self::NONE, |(min, max)| ValueRange { min, max })
    }

    /// True if it has no values.
    pub fn is_empty(self) -> bool {
        self.min > self.max
    }

    /// A range that includes both.
    pub fn cover(self, other: Self) -> Self {
        ValueRange { min: self.min.min(other.min), max: self.max.max(other.max) }
    }
}

/// The numbers that represent a column of INT, BIGINT, DATE or TIMESTAMP. None for other types.
pub fn integers_of(column: &ArrayRef) -> Option<Int64Array> {
    Some(match column.data_type() {
        DataType::Int64 => column.as_primitive::<Int64Type>().clone(),
        DataType::Int32 => column.as_primitive::<Int32Type>().unary(i64::from),
        DataType::Date32 => column.as_primitive::<Date32Type>().unary(i64::from),
        DataType::Timestamp(TimeUnit::Microsecond, _) => {
            column.as_primitive::<TimestampMicrosecondType>().reinterpret_cast()
        }
        _ => return None,
    })
}
