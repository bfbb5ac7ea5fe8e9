//! The statistics of a data file, by which readers skip it. They come from the file's Parquet footer.

use super::manifest::Details;
use super::metadata::Properties;
use super::values::{decimal_of, shortest_bytes};
use parquet::basic::LogicalType;
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData};
use parquet::file::statistics::{Statistics, ValueStatistics};
use std::collections::BTreeSet;

/// Number of columns with statistics in a table whose properties say nothing.
const COLUMNS_MAX: usize = 100;

/// The statistics that a table wants of a column.
#[derive(Clone, Copy, PartialEq)]
enum Mode {
    None,
    Counts,
    /// Also bounds, of at most this many characters or bytes.
    Bounds(usize),
}

impl Mode {
    /// The mode of the column with `path`, which is the file's column number `index` or within it.
    fn of(properties: &Properties, path: &str, index: usize) -> Mode {
        let property = |name: &str| properties.get(&format!("write.metadata.metrics.{name}"));
        let Some(text) = property(&format!("column.{path}")).or(property("default")) else {
            let most = property("max-inferred-column-defaults").and_then(|text| text.parse().ok());
            return if index < most.unwrap_or(COLUMNS_MAX) { Mode::Bounds(16) } else { Mode::None };
        };
        match text.to_lowercase().as_str() {
            "none" => Mode::None,
            "counts" => Mode::Counts,
            "full" => Mode::Bounds(usize::MAX),
            text => Mode::Bounds(
                text.strip_prefix("truncate(").and_then(|rest| rest.strip_suffix(')')?.parse().ok()).unwrap_or(16),
            ),
        }
    }
}

/// The details of the file with `footer`, whose top-level columns `with_nan` have a NaN.
pub(super) fn details(footer: &ParquetMetaData, with_nan: &BTreeSet<usize>, properties: &Properties) -> Details {
    let starts = footer.row_groups().iter().filter_map(|group| Some(group.columns().first()?.byte_range().0 as i64));
    let mut details = Details { split_offsets: Some(starts.collect()), ..Details::default() };
    let schema = footer.file_metadata().schema_descr();
    for (leaf, column) in schema.columns().iter().enumerate() {
        // the parts of a variant have no ids, and so no statistics
        if !column.self_type().get_basic_info().has_id() {
            continue;
        }
        let (id, root) = (column.self_type().get_basic_info().id(), schema.get_column_root_idx(leaf));
        let chunks: Vec<&ColumnChunkMetaData> = footer.row_groups().iter().map(|group| group.column(leaf)).collect();
        let mode = Mode::of(properties, &column.path().string(), root);
        // counts and bounds inside lists and maps say nothing about rows
        if mode == Mode::None || column.max_rep_level() > 0 {
            continue;
        }
        details.column_sizes.insert(id, chunks.iter().map(|chunk| chunk.compressed_size()).sum());
        details.value_counts.insert(id, chunks.iter().map(|chunk| chunk.num_values()).sum());
        let nulls: Option<u64> = chunks.iter().map(|chunk| chunk.statistics()?.null_count_opt()).sum();
        details.null_counts.extend(nulls.map(|nulls| (id, nulls as i64)));
        if matches!(column.physical_type(), parquet::basic::Type::FLOAT | parquet::basic::Type::DOUBLE) {
            // without a count of NaNs, bounds would let readers skip their rows
            if column.path().parts().len() > 1 || with_nan.contains(&root) {
                continue;
            }
            details.nan_counts.insert(id, 0);
        }
        let Mode::Bounds(length) = mode else { continue };
        let is_decimal = matches!(column.logical_type_ref(), Some(LogicalType::Decimal { .. }));
        let Some((lower, upper)) = file_bounds(&chunks, is_decimal) else { continue };
        let is_text = column.logical_type_ref() == Some(&LogicalType::String);
        details.lower_bounds.extend(lower.to_bytes(is_text, length, false).map(|bytes| (id, bytes)));
        details.upper_bounds.extend(upper.to_bytes(is_text, length, true).map(|bytes| (id, bytes)));
    }
    details
}

/// A bound in the order of its column.
#[derive(PartialEq, PartialOrd)]
enum Bound {
    Boolean(bool),
    Int(i32),
    Long(i64),
    Float(f32),
    Double(f64),
    Decimal(i128),
    Bytes(Vec<u8>),
}

/// The bounds of all `chunks`; none if they have only NULL, or one of them does not tell.
fn file_bounds(chunks: &[&ColumnChunkMetaData], is_decimal: bool) -> Option<(Bound, Bound)> {
    let with_values = chunks
        .iter()
        .filter(|chunk| chunk.statistics().and_then(Statistics::null_count_opt) != Some(chunk.num_values() as u64));
    let bounds: Vec<_> =
        with_values.map(|chunk| chunk_bounds(chunk.statistics()?, is_decimal)).collect::<Option<_>>()?;
    bounds.into_iter().reduce(|(lower, upper), (least, greatest)| {
        (if least < lower { least } else { lower }, if greatest > upper { greatest } else { upper })
    })
}

fn chunk_bounds(statistics: &Statistics, is_decimal: bool) -> Option<(Bound, Bound)> {
    fn both<T>(values: &ValueStatistics<T>, bound: impl Fn(&T) -> Bound) -> Option<(Bound, Bound)> {
        Some((bound(values.min_opt()?), bound(values.max_opt()?)))
    }
    match statistics {
        Statistics::Int32(values) if is_decimal => both(values, |value| Bound::Decimal((*value).into())),
        Statistics::Int64(values) if is_decimal => both(values, |value| Bound::Decimal((*value).into())),
        Statistics::FixedLenByteArray(values) if is_decimal => {
            both(values, |value| Bound::Decimal(decimal_of(value.data())))
        }
        Statistics::Boolean(values) => both(values, |value| Bound::Boolean(*value)),
        Statistics::Int32(values) => both(values, |value| Bound::Int(*value)),
        Statistics::Int64(values) => both(values, |value| Bound::Long(*value)),
        Statistics::Float(values) => both(values, |value| Bound::Float(*value)),
        Statistics::Double(values) => both(values, |value| Bound::Double(*value)),
        Statistics::ByteArray(values) => both(values, |value| Bound::Bytes(value.data().to_vec())),
        Statistics::Int96(_) | Statistics::FixedLenByteArray(_) => None,
    }
}

impl Bound {
    /// Iceberg's binary form. Text and bytes are cut to `length`; an upper bound is then raised, and is none if it cannot be.
    fn to_bytes(&self, is_text: bool, length: usize, is_upper: bool) -> Option<Vec<u8>> {
        Some(match self {
            Bound::Boolean(value) => vec![u8::from(*value)],
            Bound::Int(value) => value.to_le_bytes().to_vec(),
            Bound::Long(value) => value.to_le_bytes().to_vec(),
            Bound::Float(value) => value.to_le_bytes().to_vec(),
            Bound::Double(value) => value.to_le_bytes().to_vec(),
            Bound::Decimal(value) => shortest_bytes(*value),
            Bound::Bytes(bytes) if is_text => {
                let characters = std::str::from_utf8(bytes).ok()?.chars().collect();
                String::from_iter(cut(characters, length, is_upper, |c| (c..=char::MAX).nth(1))?).into_bytes()
            }
            Bound::Bytes(bytes) => cut(bytes.clone(), length, is_upper, |byte| byte.checked_add(1))?,
        })
    }
}

fn cut<T: Copy>(mut units: Vec<T>, length: usize, is_upper: bool, next: impl Fn(T) -> Option<T>) -> Option<Vec<T>> {
    let is_raised = is_upper && units.len() > length;
    units.truncate(length);
    if is_raised {
        let raised = std::iter::from_fn(|| units.pop()).find_map(next)?;
        units.push(raised);
    }
    Some(units)
}
