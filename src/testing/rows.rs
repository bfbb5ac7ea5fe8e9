//! The rows of a test: in the columns of a connector, and as text to be compared and shown.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Float32Type, Float64Type, SchemaRef};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use highwater_core::batch::variant::replace_variants;
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_functions::canonical_texts;
use std::sync::Arc;

/// The cells of a row in SQL notation. Floating-point numbers have twelve digits, because the last ones of a sum depend on the order of
/// its terms.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Row(pub Vec<String>);

/// The columns of `batch` that `wanted` names, converted to its types.
pub fn with_columns(batch: &Batch, wanted: &SchemaRef) -> Result<Batch> {
    let column = |field: &FieldRef| {
        let missing = || Error::internal(format!("a table is read with a column \"{}\" that it lacks", field.name()));
        let column = batch.column_by_name(field.name()).ok_or_else(missing)?;
        if column.data_type() == field.data_type() {
            return Ok(Arc::clone(column));
        }
        cast(column, field.data_type()).map_err(from_arrow)
    };
    let columns = wanted.fields().iter().map(column).collect::<Result<Vec<_>>>()?;
    batch_of(Arc::clone(wanted), columns, batch.num_rows())
}

/// The columns `columns` of the rows of `batch`.
///
/// # Errors
/// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) for a type that has no text.
pub fn rows_of(batch: &Batch, columns: &[usize]) -> Result<Vec<Row>> {
    let mut rows = vec![Row(Vec::with_capacity(columns.len())); batch.num_rows()];
    for column in columns {
        // variants are compared by value
        let values = replace_variants(batch.column(*column), &|texts| Ok(Arc::new(canonical_texts(&texts))));
        let cells = cells(&values.map_err(from_arrow)?)?;
        rows.iter_mut().zip(cells).for_each(|(row, cell)| row.0.push(cell));
    }
    Ok(rows)
}

fn cells(column: &ArrayRef) -> Result<Vec<String>> {
    const OPTIONS: FormatOptions<'static> = FormatOptions::new()
        .with_null("NULL")
        .with_timestamp_format(Some("%Y-%m-%d %H:%M:%S%.f"))
        .with_timestamp_tz_format(Some("%Y-%m-%d %H:%M:%S%.f%:z"));
    let double = |value: Option<f64>| value.map_or_else(|| "NULL".into(), twelve_digits);
    Ok(match column.data_type() {
        DataType::Float64 => column.as_primitive::<Float64Type>().iter().map(double).collect(),
        DataType::Float32 => {
            column.as_primitive::<Float32Type>().iter().map(|value| double(value.map(f64::from))).collect()
        }
        data_type => {
            let text = matches!(data_type, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View);
            let formatter = ArrayFormatter::try_new(column.as_ref(), &OPTIONS)
                .map_err(|error| Error::invalid(format!("a column cannot be shown: {error}")))?;
            let cell = |row: usize| match text && column.is_valid(row) {
                true => format!("'{}'", formatter.value(row).to_string().replace('\'', "''")),
                false => formatter.value(row).to_string(),
            };
            (0..column.len()).map(cell).collect()
        }
    })
}

fn twelve_digits(value: f64) -> String {
    match format!("{value:.11e}").parse::<f64>() {
        // negative zero is shown as 0
        Ok(rounded) => format!("{}", if rounded == 0.0 { 0.0 } else { rounded }),
        Err(_) => format!("{value}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn float_sums_are_equal_in_any_order() {
        let one_way = [0.1, 0.2, 0.3].iter().sum::<f64>();
        let other_way = [0.3, 0.2, 0.1].iter().sum::<f64>();
        assert_ne!(one_way, other_way);
        assert_eq!(twelve_digits(one_way), twelve_digits(other_way));
        assert_eq!(twelve_digits(-0.0), "0");
        assert_ne!(twelve_digits(0.1), twelve_digits(0.100_000_001));
        assert_eq!(twelve_digits(f64::NAN), "NaN");
    }
}
