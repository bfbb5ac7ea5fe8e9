//! Keeps two keys of a sink from becoming one row of its target, and one key from becoming two.
//!
//! | The target would | Found |
//! |---|---|
//! | round, cut or pad a key | here, by its value. So whole seconds still fit a column without fractions. |
//! | add a row for each version of a key with NULL | here |
//! | store two keys as they are, but take them for one, as under a collation | by the statements, which compare [texts](Mapping::text_keys) byte by byte |
//!
//! In the last case an upsert fails, and a deletion leaves the row of the other key. The upsert is [blocked](super::write) for a while,
//! because the other key may have been renamed to it.

use super::convert::misfit;
use super::mapping::{Column, Mapping, Storage, too_many_digits};
use super::narrow::{advise_widening, is_number};
use super::rounding::{first_rounded, second_digits};
use arrow::array::{Array, ArrayRef, AsArray};
use highwater_core::batch::Batch;
use highwater_core::error::{Cause, Error, Result};
use std::sync::OnceLock;

const ROUNDING_ADVICE: &str =
    "round or convert the key in the query, so that rows are grouped as the target stores them";

/// The check of the keys that go into one SQL table.
pub struct KeyCheck {
    /// For each column of the key that is a `CHAR(n)`: whether shorter texts come padded with blanks, once one has come.
    are_padded: Vec<OnceLock<bool>>,
}

impl KeyCheck {
    pub fn new(key: &[usize]) -> Self {
        KeyCheck { are_padded: key.iter().map(|_| OnceLock::new()).collect() }
    }

    /// Fails if `table` would take a key of `rows` for another one. That goes for deletions, too.
    pub fn refuse_altered(&self, table: &str, mapping: &Mapping, rows: &Batch) -> Result<()> {
        for (index, is_padded) in mapping.key.iter().zip(&self.are_padded) {
            let column = &mapping.columns[*index];
            let values = rows.column(*index);
            let locate = |error: Error, row| about_row(error, mapping, rows, row, column);
            if let Some(row) = first_padded(values, column, is_padded) {
                let reason = format!("{} pads its values, so two keys could become one row", column.type_name);
                let advice = "give the column a type of varying length, or give all keys the same padding in the query";
                return Err(locate(Error::data(reason), row).help(advice));
            }

            let digits = second_digits(column).unwrap_or(mapping.dialect.second_digits);
            let altered = first_altered(values, &column.storage, digits).or_else(|| first_beyond_scale(values, column));
            if let Some(row) = altered {
                let error = locate(altered_key(values, row, &column.type_name), row).help(ROUNDING_ADVICE);
                return Err(advise_widening(error, table, mapping, *index));
            }
        }
        Ok(())
    }
}

/// Fails if one of the upserted `rows` has NULL in its key. A unique index takes any number of such rows, and none of them is replaced.
pub fn refuse_null_keys(mapping: &Mapping, rows: &Batch) -> Result<()> {
    for index in &mapping.key {
        let nulls = rows.column(*index).nulls().filter(|nulls| nulls.null_count() > 0);
        if let Some(row) = nulls.and_then(|nulls| nulls.iter().position(|is_valid| !is_valid)) {
            let error = Error::data("it is NULL, and the table would keep every version of a row with such a key");
            let error = about_row(error, mapping, rows, row, &mapping.columns[*index]);
            return Err(error.help("give the column a value with coalesce(…), or leave such rows out with WHERE"));
        }
    }
    Ok(())
}

/// The error for the first of `rows`, whose key the server has taken for the different one of another row.
pub fn collision(mapping: &Mapping, rows: &Batch) -> Error {
    let names = Vec::from_iter(mapping.text_keys().map(|column| format!("\"{}\"", mapping.columns[column].name)));
    Error::data(format!(
        "{}: column {}: the table has a different key that {} takes for the same, such as one in another case",
        mapping.describe(rows, 0),
        names.join(" or "),
        mapping.dialect.name
    )).with_cause(Cause::NamedRow)
    .help(format!(
        "to keep both rows, give the column {}; to keep one, spell the keys alike in the query and in the table, as with lower(…)",
        mapping.dialect.exact_text
    ))
}

/// The first of the `values` of a key that `storage` would change, if its times have `digits` digits of a second.
pub fn first_altered(values: &ArrayRef, storage: &Storage, digits: u32) -> Option<usize> {
    let Some(texts) = values.as_string_opt::<i32>() else { return first_rounded(values, storage, digits) };
    let first = |is_altered: &dyn Fn(&str) -> bool| texts.iter().position(|text| text.is_some_and(is_altered));
    match storage {
        // Servers drop the blanks that exceed a column's length, and refuse other characters.
        Storage::Text(Some(most)) => first(&|text| text.ends_with(' ') && text.chars().count() > *most),
        Storage::Scalar(kind) if kind.is_integer() => {
            first(&|text| !text.parse::<i128>().is_ok_and(|number| number.to_string() == text))
        }
        _ if storage.is_numeric() => {
            first(&|text| !is_number(text, storage)).or_else(|| first_rounded(values, storage, digits))
        }
        _ => first_rounded(values, storage, digits),
    }
}

/// The error for the value in `row`, which a key of the type called `type_name` would change.
pub fn altered_key(values: &ArrayRef, row: usize, type_name: &str) -> Error {
    let (_, reason) = misfit(values, row, type_name);
    Error::data(format!("{reason}, so two keys could become one row"))
}

/// The first of `values` that MySQL's `DOUBLE(p, s)` or `FLOAT(p, s)` would round.
fn first_beyond_scale(values: &ArrayRef, column: &Column) -> Option<usize> {
    let is_float = matches!(&column.storage, Storage::Scalar(kind) if kind.is_floating());
    let scale = column.type_name.split([',', ')']).nth(1).filter(|_| is_float)?.parse().ok()?;
    too_many_digits(values, scale).next()
}

/// The first of `values` that the padding of `column` may make equal to another key. The table does not show how a text was padded, so
/// all have to come without blanks, or all with the full length, as they do from such a column. `is_padded` remembers which.
fn first_padded(values: &ArrayRef, column: &Column, is_padded: &OnceLock<bool>) -> Option<usize> {
    let length = || column.type_name.split(['(', ')']).nth(1)?.parse::<usize>().ok();
    match (column.base.as_str(), &column.storage) {
        ("binary", _) => {
            let length = length()?;
            values.as_binary_opt::<i32>()?.iter().position(|bytes| bytes.is_some_and(|bytes| bytes.len() < length))
        }
        ("char" | "bpchar", Storage::Text(length)) => {
            let is_ambiguous = |text: &str| {
                let has_blanks = text.ends_with(' ');
                let is_full = Some(text.chars().count()) == *length;
                if has_blanks == is_full { *is_padded.get_or_init(|| has_blanks) != has_blanks } else { has_blanks }
            };
            values.as_string_opt::<i32>()?.iter().position(|text| text.is_some_and(is_ambiguous))
        }
        _ => None,
    }
}

fn about_row(error: Error, mapping: &Mapping, rows: &Batch, row: usize, column: &Column) -> Error {
    Error::data(format!("{}: column \"{}\": {}", mapping.describe(rows, row), column.name, error.message()))
        .with_cause(Cause::NamedRow)
}
