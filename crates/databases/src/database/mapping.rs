//! Maps a table's declared columns to those of an SQL database, and finds the values that these cannot hold.
//!
//! The columns are fetched when a worker opens the table. So a column that is missing and a type that does not fit are found before
//! there are rows; values that are too long or too large are found before they are in a checkpoint, which cannot be changed any more.

use super::convert::{self, Misfit, misfit};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray};
use arrow::compute::nullif;
use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType, Field, Float32Type, Float64Type, SchemaRef};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use highwater_connector::column_lists::{fills, lists_of};
use highwater_core::batch::variant::{is_variant, json_texts, variants_as_json};
use highwater_core::batch::{Batch, from_arrow, type_name};
use highwater_core::error::{Error, Result, nearest};
use highwater_format::declared::{DeclaredField, same_name};
use std::mem::discriminant;

/// Maximum length of a key or a row in a message, in characters.
const DISPLAY_MAX: usize = 200;

/// The differences between databases.
pub struct Dialect {
    /// The database's name in messages.
    pub name: &'static str,
    /// The page that lists its types.
    pub docs: &'static str,
    /// False if it keeps booleans as integers.
    pub has_booleans: bool,
    /// The digits of a second in a type that names none.
    pub second_digits: u32,
    /// The first value that no column of this database can hold.
    pub first_unsupported: fn(&ArrayRef) -> Option<Misfit>,
    /// The type with which a column is created. See [`Creation::of`](super::creation::Creation::of).
    pub type_of: fn(&DataType, usize) -> String,
    /// The numeric type with the most digits on both sides of the point.
    pub widest_number: &'static str,
    /// What a column needs to tell all texts apart, for advice.
    pub exact_text: &'static str,
    /// The clause of ALTER TABLE that gives a column another type.
    pub retype_clause: fn(&Column, &str) -> String,
}

/// A column as defined on the server.
#[derive(Debug, Clone)]
pub struct Column {
    pub name: String,
    /// The type as the server shows it, with length and digits.
    pub type_name: String,
    /// The type behind domains, without length and digits.
    pub base: String,
    pub storage: Storage,
    pub is_not_null: bool,
    /// True if the server supplies a default value.
    pub has_default: bool,
    pub is_generated: bool,
}

/// The values that a column holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Storage {
    /// Those of this type, which is the nearest to the server's.
    Scalar(DataType),
    /// Numbers with any digits.
    Numeric,
    /// Texts, perhaps with a maximum length in characters.
    Text(Option<usize>),
    Json,
    Array(Box<Storage>),
    /// Those that the server parses from text.
    Other,
}

impl Storage {
    /// Numbers of `precision` digits, of which `scale` follow the point.
    pub fn decimal(precision: u8, scale: i8) -> Storage {
        if precision <= DECIMAL128_MAX_PRECISION {
            Storage::Scalar(DataType::Decimal128(precision, scale))
        } else {
            Storage::Scalar(DataType::Decimal256(precision, scale))
        }
    }

    pub fn is_numeric(&self) -> bool {
        matches!(self, Storage::Scalar(kind) if kind.is_numeric()) || *self == Storage::Numeric
    }

    /// True if values of `data_type` are of the same kind. Whether one fits is decided by its value.
    pub fn takes(&self, data_type: &DataType) -> bool {
        match (data_type, self) {
            (DataType::Utf8, _) => true,
            (variant, Storage::Text(_)) if is_variant(variant) => true,
            (DataType::List(item), Storage::Array(element)) if is_variant(item.data_type()) => {
                **element == Storage::Json
            }
            (number, Storage::Text(_)) => number.is_integer() || number.is_decimal(),
            (number, _) if number.is_numeric() => self.is_numeric(),
            (DataType::List(item), Storage::Array(_)) => {
                !item.data_type().is_nested() && *item.data_type() != DataType::Binary
            }
            (nested, Storage::Json) => nested.is_nested(),
            (_, Storage::Scalar(kind)) => discriminant(data_type) == discriminant(kind),
            _ => false,
        }
    }

    /// The `values` that would change in a column of this type, which is called `type_name`.
    fn misfits(&self, values: &ArrayRef, type_name: &str) -> Result<Vec<Misfit>> {
        Ok(match (self, values.data_type()) {
            (Storage::Text(Some(most)), _) => {
                too_long(&convert::for_writing(&variants_as_json(values), &DataType::Utf8, None)?, *most)
            }
            (Storage::Json, from) if is_variant(from) && type_name == "jsonb" => with_escaped_nul(values),
            (Storage::Scalar(to), from) if from.is_numeric() && to.is_numeric() => {
                let converted = convert::for_writing(values, to, None)?;
                let mut misfits: Vec<Misfit> = convert::misfits(values, &converted, type_name).collect();
                if let DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale) = to {
                    misfits.extend(too_many_digits(values, *scale).map(|row| misfit(values, row, type_name)));
                }
                misfits
            }
            (Storage::Array(element), DataType::List(_)) => {
                let (list, offsets) = (values.as_list::<i32>(), values.as_list::<i32>().offsets());
                // elements may be outside a slice, or behind NULL
                let of_list = |(index, reason): Misfit| {
                    let row = offsets.partition_point(|start| *start as usize <= index).checked_sub(1)?;
                    (row < list.len() && list.is_valid(row)).then_some((row, reason))
                };
                element.misfits(list.values(), type_name)?.into_iter().filter_map(of_list).collect()
            }
            _ => Vec::new(),
        })
    }
}

fn with_escaped_nul(variants: &ArrayRef) -> Vec<Misfit> {
    let has_nul = |json: &str| json.contains(r"\u0000") && json.replace(r"\\", "").contains(r"\u0000");
    let reason = r"jsonb cannot store \u0000, but a column of type json can";
    let texts = json_texts(variants);
    let rows = texts.iter().enumerate().filter(|(_, json)| json.is_some_and(has_nul));
    rows.map(|(row, _)| (row, reason.to_owned())).collect()
}

fn too_long(texts: &ArrayRef, most: usize) -> Vec<Misfit> {
    let check = |(row, text): (usize, Option<&str>)| {
        // most texts are shorter than that in bytes already
        let length = text.filter(|text| text.len() > most)?.trim_end_matches(' ').chars().count();
        (length > most).then(|| (row, format!("the text has {length} characters, and there is room for {most}")))
    };
    texts.as_string::<i32>().iter().enumerate().filter_map(check).collect()
}

/// The rows of floating-point `values` whose shortest text, which is what a database gets, has more than `scale` digits after the point.
pub fn too_many_digits(values: &ArrayRef, scale: i8) -> impl Iterator<Item = usize> {
    let text = move |row| match values.data_type() {
        DataType::Float32 => Some(values.as_primitive::<Float32Type>().value(row).to_string()),
        DataType::Float64 => Some(values.as_primitive::<Float64Type>().value(row).to_string()),
        _ => None,
    };
    let scale = usize::try_from(scale).unwrap_or_default();
    let is_too_long = move |text: String| text.split_once('.').is_some_and(|(_, fraction)| fraction.len() > scale);
    (0..values.len()).filter(move |row| values.is_valid(*row) && text(*row).is_some_and(is_too_long))
}

/// The server's column for each declared column.
#[derive(Clone)]
pub struct Mapping {
    pub columns: Vec<Column>,
    /// The declared columns.
    pub schema: SchemaRef,
    /// The declared columns that are the key; none if rows are only added.
    pub key: Vec<usize>,
    pub dialect: &'static Dialect,
}

impl Mapping {
    /// Finds the columns of `schema` among those that are `known`.
    pub fn new(dialect: &'static Dialect, known: &[Column], schema: &SchemaRef, key: &[usize]) -> Result<Self> {
        let columns = schema.fields().iter().map(|field| column_for(field, known)).collect::<Result<Vec<_>>>()?;
        Ok(Mapping { columns, schema: SchemaRef::clone(schema), key: key.to_vec(), dialect })
    }

    /// Fails if rows cannot be written to the table, whose columns are `known`.
    pub fn check_writable(&self, known: &[Column]) -> Result<()> {
        let database = self.dialect.name;
        for (index, Column { name, is_generated, .. }) in self.columns.iter().enumerate() {
            if *is_generated {
                let message = format!("column \"{name}\" is GENERATED in {database}: it cannot be written");
                return Err(Error::invalid(message).help("leave it out of this table"));
            }
            self.check_type(index).map_err(|error| {
                let advice = format!(
                    "to keep the values, give \"{name}\" another name and write them to a new column, which 'sink.auto-create' adds; {}",
                    error.advice().unwrap_or_default()
                );
                error.help(advice)
            })?;
        }
        match self.left_out(known).find(|column| column.is_not_null && !column.has_default && !column.is_generated) {
            None => Ok(()),
            Some(Column { name, .. }) => Err(Error::invalid(format!(
                "column \"{name}\" is NOT NULL in {database}, and this table does not write it"
            ))
            .help(format!("declare the column here, or give it a DEFAULT in {database}"))),
        }
    }

    /// Those of the `known` columns that are not declared.
    pub fn left_out<'a>(&self, known: &'a [Column]) -> impl Iterator<Item = &'a Column> {
        known.iter().filter(move |column| !self.columns.iter().any(|declared| declared.name == column.name))
    }

    /// The names of those of the `known` columns that get a value neither from the sink nor from the server.
    pub fn unwritten(&self, known: &[Column]) -> Vec<String> {
        let unwritten = self.left_out(known).filter(|column| !column.has_default && !column.is_generated);
        unwritten.map(|column| column.name.clone()).collect()
    }

    /// Fails if column `index` is declared with a type of another kind.
    pub fn check_type(&self, index: usize) -> Result<()> {
        let declared = self.schema.field(index).data_type();
        let is_number = *declared == DataType::Boolean && !self.dialect.has_booleans;
        let storage = &self.columns[index].storage;
        if storage.takes(declared) || (is_number && storage.is_numeric()) { Ok(()) } else { Err(self.mismatch(index)) }
    }

    /// The error for the two types of column `index`.
    pub fn mismatch(&self, index: usize) -> Error {
        let Column { name, type_name: remote, .. } = &self.columns[index];
        let local = type_name(self.schema.field(index).data_type());
        let Dialect { name: database, docs, .. } = self.dialect;
        Error::invalid(format!("column \"{name}\" is {remote} in {database}, but is declared as {local}"))
            .help(format!("{docs} lists which types go together"))
    }

    /// The columns of the key whose texts the server stores as they come. It may still take two of them for equal.
    pub fn text_keys(&self) -> impl Iterator<Item = usize> {
        self.key.iter().copied().filter(|index| {
            let Column { storage, base, .. } = &self.columns[*index];
            let is_text = matches!(storage, Storage::Text(_)) || base.ends_with("citext") || base == "longtext";
            is_text && *self.schema.field(*index).data_type() == DataType::Utf8
        })
    }

    /// True if no key is declared, or one of the `unique` keys has its columns.
    pub fn has_key_among(&self, unique: &[Vec<String>]) -> bool {
        let is_key = |index: &Vec<String>| {
            index.len() == self.key.len() && self.key.iter().all(|column| index.contains(&self.columns[*column].name))
        };
        self.key.is_empty() || unique.iter().any(is_key)
    }

    /// Fails unless one of the `unique` indexes, each given by its columns, has exactly those of the key. `table` and what `quote` returns
    /// are names in SQL.
    pub fn check_key(&self, unique: &[Vec<String>], table: &str, quote: fn(&str) -> String) -> Result<()> {
        if self.has_key_among(unique) {
            return Ok(());
        }
        let names = Vec::from_iter(self.key.iter().map(|column| quote(&self.columns[*column].name))).join(", ");
        let database = self.dialect.name;
        Err(Error::invalid(format!(
            "the {database} table has no unique constraint on ({names}), the declared PRIMARY KEY"
        ))
        .help(format!("ALTER TABLE {table} ADD PRIMARY KEY ({names}), or declare the key that it has")))
    }

    /// Refuses rows that the server would refuse or change, as far as the column definitions show. `advise` gets the error for a value
    /// that does not fit its column's type, and the index of that column.
    pub fn check(&self, rows: &Batch, advise: impl Fn(Error, usize) -> Error) -> Result<()> {
        let lists = lists_of(rows);
        for (place, (column, values)) in self.columns.iter().zip(rows.columns()).enumerate() {
            let is_null =
                |row: &usize| values.is_null(*row) && lists.is_none_or(|lists| fills(lists.value(*row), place));
            let null =
                (column.is_not_null && values.null_count() > 0).then(|| (0..values.len()).find(is_null)).flatten();
            let null =
                null.map(|row| (row, format!("it is NULL, but the column is NOT NULL in {}", self.dialect.name)));
            let refusal = |(row, reason): Misfit| {
                let name = self.schema.field(place).name();
                Error::data(format!("{}: column \"{name}\": {reason}", self.describe(rows, row)))
            };
            if let Some(misfit) = null.or_else(|| (self.dialect.first_unsupported)(values)) {
                return Err(refusal(misfit));
            }
            if let Some(misfit) = column.storage.misfits(values, &column.type_name)?.into_iter().next() {
                return Err(advise(refusal(misfit), place));
            }
        }
        Ok(())
    }

    /// The columns of looked-up `keys`, with NULL for each value that its column cannot hold: no row has it.
    pub fn possible_keys(&self, keys: &Batch) -> Result<Vec<ArrayRef>> {
        let possible = |(index, values): (&usize, &ArrayRef)| {
            let mut is_misfit = vec![false; values.len()];
            let storage = &self.columns[*index].storage;
            for (row, _) in storage.misfits(values, "")? {
                is_misfit[row] = true;
            }
            // a sink rounds a DOUBLE to the nearest float, but as a key it equals none
            if let (Storage::Scalar(DataType::Float32), Some(numbers)) =
                (storage, values.as_primitive_opt::<Float64Type>())
            {
                for (is_misfit, number) in is_misfit.iter_mut().zip(numbers.values()) {
                    *is_misfit |= !number.is_nan() && f64::from(*number as f32) != *number;
                }
            }
            nullif(values, &BooleanArray::from(is_misfit)).map_err(from_arrow)
        };
        self.key.iter().zip(keys.columns()).map(possible).collect()
    }

    /// A row for messages, by its key: `row with id = 5`.
    pub fn describe(&self, rows: &Batch, row: usize) -> String {
        match self.key.is_empty() {
            true => self.describe_by((0..self.columns.len()).map(|column| (column, rows.column(column))), row),
            false => self.describe_by(self.key.iter().map(|column| (*column, rows.column(*column))), row),
        }
    }

    /// A row for messages, by row `row` of `keys`, which have only the columns of the key.
    pub fn describe_key(&self, keys: &Batch, row: usize) -> String {
        self.describe_by(self.key.iter().copied().zip(keys.columns()), row)
    }

    fn describe_by<'a>(&self, columns: impl Iterator<Item = (usize, &'a ArrayRef)>, row: usize) -> String {
        let options = FormatOptions::default().with_null("NULL");
        let value = |(column, values): (usize, &'a ArrayRef)| {
            let values = variants_as_json(values);
            let display = ArrayFormatter::try_new(values.as_ref(), &options);
            let display = display.and_then(|display| display.value(row).try_to_string()).unwrap_or_default();
            format!("{} = {display}", self.schema.field(column).name())
        };
        let text = columns.map(value).collect::<Vec<_>>().join(", ");
        match text.char_indices().nth(DISPLAY_MAX) {
            Some((end, _)) => format!("row with {}…", &text[..end]),
            None => format!("row with {text}"),
        }
    }

    /// The error for a looked-up value that does not fit its declared column.
    pub fn unreadable(&self, reason: String) -> Error {
        Error::data(reason).help(format!("{} lists which types go together", self.dialect.docs))
    }
}

/// The column of the server, one of `known`, that has the values of `field`.
fn column_for(field: &Field, known: &[Column]) -> Result<Column> {
    let declared = DeclaredField::of(field).name;
    let mut like = known.iter().filter(|column| same_name(&column.name, &declared));
    let exact = known.iter().find(|column| column.name == declared);
    if let Some(found) = exact.or_else(|| like.next().filter(|_| like.next().is_none())) {
        return Ok(found.clone());
    }
    let names: Vec<&str> = known.iter().map(|column| column.name.as_str()).collect();
    let error = Error::invalid(format!("there is no column \"{declared}\""));
    Err(match nearest(&declared, names.iter().copied()) {
        Some(near) => error.help(format!("did you mean \"{near}\"?")),
        None => error.help(format!("its columns are {}", names.join(", "))),
    })
}
