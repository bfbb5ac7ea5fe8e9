//! Fits declared columns to those of a table that exists.

use crate::file::upload::Key;
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};
use arrow::row::{RowConverter, SortField};
use highwater_core::batch::variant::is_variant;
use highwater_core::batch::{Batch, from_arrow, type_name};
use highwater_core::error::{Error, Result};
use highwater_format::Missing;
use highwater_format::column_mapping::{ColumnMapping, find, renamed};
use highwater_format::variant::binary::is_encoded;
use std::sync::Arc;

/// Converts declared rows into rows of the table.
pub struct Columns {
    /// The declared columns that are converted, and their indexes in a row.
    declared: SchemaRef,
    indexes: Vec<usize>,
    /// The same columns as the table has them.
    pub table: SchemaRef,
    mapping: ColumnMapping,
}

impl Columns {
    /// Finds the `declared` columns among those of the `table`, whose order they get. Columns that are NOT NULL or `is_needed` must be
    /// declared.
    pub fn fit(declared: &SchemaRef, table: &Fields, is_needed: impl Fn(&Field) -> bool) -> Result<Columns> {
        check_fields(declared.fields(), table)?;
        let is_declared = |field: &Field| find(declared.fields(), field.name()).is_some();
        if let Some(field) =
            table.iter().find(|field| !is_declared(field) && (!field.is_nullable() || is_needed(field)))
        {
            let wrong = format!("column \"{}\" is NOT NULL or partitions the table, and is not declared", field.name());
            return Err(Error::invalid(wrong).help("declare it"));
        }
        let written: Fields = table.iter().filter(|field| is_declared(field)).cloned().collect();
        Columns::new(Arc::clone(declared), (0..declared.fields().len()).collect(), written)
    }

    fn new(declared: SchemaRef, indexes: Vec<usize>, table: Fields) -> Result<Columns> {
        let table = Arc::new(Schema::new(table));
        Ok(Columns {
            mapping: ColumnMapping::new(declared.fields(), &table, Missing::Refused)?,
            declared,
            indexes,
            table,
        })
    }

    /// The conversion of only the columns called `names`, in this order.
    pub fn select<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> Result<Columns> {
        let (mut indexes, mut table) = (Vec::new(), Vec::new());
        for name in names {
            let (declared, stored) = find(self.declared.fields(), name)
                .zip(find(self.table.fields(), name))
                .ok_or_else(|| Error::internal(format!("column \"{name}\" is not written")))?;
            indexes.push(declared);
            table.push(Arc::clone(&self.table.fields()[stored]));
        }
        Columns::new(Arc::new(self.declared.project(&indexes).map_err(from_arrow)?), indexes, table.into())
    }

    /// The conversion of the declared columns with the indexes `key`.
    pub fn of_key(&self, key: &[usize]) -> Result<Columns> {
        self.select(key.iter().map(|index| self.declared.field(*index).name().as_str()))
    }

    /// Converts `rows`, which begin with all declared columns.
    pub fn convert(&self, rows: &Batch) -> Result<Batch> {
        let rows = renamed(&rows.project(&self.indexes).map_err(from_arrow)?, &self.declared)?;
        self.mapping.apply(rows.columns(), rows.num_rows()).map_err(|bad| Error::data(bad.reason))
    }
}

/// The key of each of `rows`, which have only the key's columns.
///
/// A short key stands for itself, so that neighbours stay neighbours in the index. A longer one is hashed, by a function for which nobody
/// can find a second key that would replace the first one's row.
pub fn keys_of(rows: &Batch) -> Result<Vec<Key>> {
    let fields = rows.columns().iter().map(|column| SortField::new(column.data_type().clone())).collect();
    let encoded = RowConverter::new(fields).and_then(|converter| converter.convert_columns(rows.columns()));
    let key = |bytes: &[u8]| {
        let mut key = [0; 16];
        if bytes.len() < 16 {
            key[0] = bytes.len() as u8;
            key[1..=bytes.len()].copy_from_slice(bytes);
        } else {
            key.copy_from_slice(&blake3::hash(bytes).as_bytes()[..16]);
            key[0] |= 0x80;
        }
        Key::from_be_bytes(key)
    };
    Ok(encoded.map_err(from_arrow)?.iter().map(|row| key(row.data())).collect())
}

/// Checks that the table has each of the `declared` fields, with a type that holds all its values.
fn check_fields(declared: &Fields, table: &Fields) -> Result<()> {
    for field in declared {
        let Some(index) = find(table, field.name()) else {
            let names: Vec<&str> = table.iter().map(|field| field.name().as_str()).collect();
            return Err(Error::invalid(format!("the table has no column \"{}\"", field.name()))
                .help(format!("add it to the table, or leave it out; its columns are {}", names.join(", "))));
        };
        let (declared_type, stored) = (field.data_type(), table[index].data_type());
        if !holds(declared_type, stored) {
            let wrong = format!(
                "column \"{}\" is declared as {}, but is {}",
                field.name(),
                type_name(declared_type),
                type_name(stored)
            );
            return Err(Error::invalid(wrong).help("declare it as the table has it, and CAST in the query"));
        }
    }
    Ok(())
}

/// True if values of type `declared_type` can be stored as `stored` unchanged. The range of numbers is checked for each row.
fn holds(declared_type: &DataType, stored: &DataType) -> bool {
    use DataType as T;
    match (declared_type, stored) {
        _ if is_variant(declared_type) => is_encoded(stored) || *stored == T::Utf8,
        (T::Struct(declared_type), T::Struct(stored)) => {
            declared_type.len() == stored.len() && check_fields(declared_type, stored).is_ok()
        }
        (T::List(declared_type), T::List(stored)) => holds(declared_type.data_type(), stored.data_type()),
        (T::Map(declared_type, _), T::Map(stored, _)) => {
            let mut pairs = entry_fields(declared_type).into_iter().zip(entry_fields(stored));
            pairs.all(|(declared, stored)| holds(declared.data_type(), stored.data_type()))
        }
        (T::Decimal128(_, declared_type), T::Decimal128(_, stored)) => declared_type <= stored,
        (T::Timestamp(..), T::Timestamp(..)) | (T::Float32, T::Float64) => true,
        _ => declared_type == stored || (declared_type.is_integer() && stored.is_integer()),
    }
}

/// The key and the value of a map.
pub fn entry_fields(entries: &Field) -> [&Field; 2] {
    match entries.data_type() {
        DataType::Struct(fields) if fields.len() == 2 => [&fields[0], &fields[1]],
        _ => [entries; 2],
    }
}
