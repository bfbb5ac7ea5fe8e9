//! The statistics of a data file, by which readers skip it. They come from the file's Parquet footer.

use crate::file::upload::Part;
use crate::lake::fields::id_of;
use crate::lake::parquet_file::footer_of;
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::compute::{SortOptions, sort_limit};
use arrow::datatypes::{DataType, Fields, Schema, TimestampMicrosecondType};
use arrow::util::display::array_value_to_string;
use delta_kernel::Snapshot;
use delta_kernel::table_properties::DataSkippingNumIndexedCols;
use highwater_core::error::{Error, Result};
use highwater_format::column_mapping::find;
use highwater_format::declared::same_name;
use parquet::arrow::arrow_reader::statistics::StatisticsConverter;
use parquet::errors::ParquetError;
use parquet::file::metadata::ParquetMetaData;
use serde_json::json;
use std::collections::BTreeSet;

/// The columns that have statistics, as the table's properties choose them.
pub(super) enum StatisticsColumns {
    First(u64),
    Named(Vec<String>),
}

impl Default for StatisticsColumns {
    fn default() -> Self {
        StatisticsColumns::First(32)
    }
}

impl StatisticsColumns {
    /// `columns` are those of the table. Named ones are kept by their physical names.
    pub(super) fn of(snapshot: &Snapshot, columns: &Fields) -> Self {
        let properties = snapshot.table_properties();
        if let Some(paths) = &properties.data_skipping_stats_columns {
            let named = paths.iter().filter_map(|path| find(columns, path.first()?));
            return StatisticsColumns::Named(named.map(|column| id_of(&columns[column]).clone()).collect());
        }
        match properties.data_skipping_num_indexed_cols.unwrap_or_default() {
            DataSkippingNumIndexedCols::AllColumns => StatisticsColumns::First(u64::MAX),
            DataSkippingNumIndexedCols::NumColumns(count) => StatisticsColumns::First(count),
        }
    }

    fn contains(&self, index: usize, name: &str) -> bool {
        match self {
            StatisticsColumns::First(count) => (index as u64) < *count,
            StatisticsColumns::Named(names) => names.iter().any(|own| same_name(own, name)),
        }
    }
}

/// The `stats` of the `add` action for `part`, which has the columns `schema`.
pub(super) fn statistics(part: &mut Part, schema: &Schema, columns: &StatisticsColumns) -> Result<String> {
    let text = to_json(&footer_of(part)?, schema, columns, &part.nan_columns);
    text.map_err(|error| Error::internal(format!("the statistics of a file cannot be read: {error}")))
}

/// The JSON is put together as text, because decimals must keep all their digits.
fn to_json(
    footer: &ParquetMetaData,
    schema: &Schema,
    columns: &StatisticsColumns,
    nan_columns: &BTreeSet<usize>,
) -> Result<String, ParquetError> {
    let (mut minima, mut maxima, mut nulls) = (Vec::new(), Vec::new(), Vec::new());
    let (file, groups) = (footer.file_metadata(), footer.row_groups());
    let fields = schema.fields().iter().enumerate().filter(|(index, field)| columns.contains(*index, field.name()));
    for (index, field) in fields.filter(|(_, field)| !field.data_type().is_nested()) {
        let column = StatisticsConverter::try_new(field.name(), schema, file.schema_descr())?;
        let entry = |value: String| format!("{}:{value}", json!(field.name()));
        // Readers order NaN beyond all numbers, so with these bounds they would skip its row.
        if !nan_columns.contains(&index) {
            minima.extend(bound(&column.row_group_mins(groups)?, false).map(entry));
            maxima.extend(bound(&column.row_group_maxes(groups)?, true).map(entry));
        }
        nulls.push(entry(column.row_group_null_counts(groups)?.iter().flatten().sum::<u64>().to_string()));
    }
    let [minima, maxima, nulls] = [minima, maxima, nulls].map(|entries| entries.join(","));
    let rows = file.num_rows();
    Ok(format!(r#"{{"numRecords":{rows},"minValues":{{{minima}}},"maxValues":{{{maxima}}},"nullCount":{{{nulls}}}}}"#))
}

/// A lower or `upper` bound of `values`, as JSON; none if Delta has no form for it.
fn bound(values: &ArrayRef, upper: bool) -> Option<String> {
    let value = sort_limit(values, Some(SortOptions { descending: upper, nulls_first: false }), Some(1)).ok()?;
    if value.is_empty() || value.is_null(0) {
        return None;
    }
    let text = array_value_to_string(&value, 0).ok()?;
    // Years beyond 0 to 9999 have a sign, which readers do not parse.
    let time = |text: String| text.starts_with(|c: char| c.is_ascii_digit()).then(|| json!(text).to_string());
    match value.data_type() {
        DataType::Utf8 => Some(json!(text).to_string()),
        DataType::Date32 => time(text),
        DataType::Timestamp(_, zone) => {
            let micros = value.as_primitive_opt::<TimestampMicrosecondType>()?.value(0);
            // Delta cuts bounds to milliseconds, but not every reader allows for that in a maximum. An exact one is right for all.
            let format = if upper && micros % 1000 != 0 { "%Y-%m-%dT%H:%M:%S%.6f" } else { "%Y-%m-%dT%H:%M:%S%.3f" };
            let moment = chrono::DateTime::from_timestamp_micros(micros)?.format(format);
            time(format!("{moment}{}", if zone.is_some() { "Z" } else { "" }))
        }
        DataType::Float32 | DataType::Float64 => text.parse::<f64>().is_ok_and(f64::is_finite).then_some(text),
        kind => (kind.is_numeric() || *kind == DataType::Boolean).then_some(text),
    }
}
