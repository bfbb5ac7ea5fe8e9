//! Converts declared rows into rows with all columns of a table.

use super::binding::{Binding, Link};
use super::fields::{are_nested_alike, children, holds, id_of, is_row, wider_type, with_children};
use crate::file::upload::Key;
use arrow::array::{ArrayRef, UInt32Array, new_null_array};
use arrow::compute::take;
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema, SchemaRef};
use arrow::row::{RowConverter, SortField};
use highwater_core::batch::{Batch, batch_of, from_arrow, type_name};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_format::column_mapping::{ColumnMapping, renamed};
use highwater_format::declared::mark_inferred;
use highwater_format::{BadRecord, Missing, with_field_names};
use std::sync::Arc;

/// Gives the value that a field of the table gets if it is not declared, as an array of one row. None stands for NULL.
pub type Defaults<'a> = &'a dyn Fn(&Field) -> Result<Option<ArrayRef>>;

/// See the module.
pub struct Columns {
    /// The columns that are written, as the table has them.
    pub table: SchemaRef,
    pub binding: Arc<Binding>,
    /// One for each of `table`.
    values: Vec<Values>,
}

#[derive(Clone)]
enum Values {
    /// Those of the column with `index` in a row, which is the only one of `schema`.
    Declared {
        index: usize,
        schema: SchemaRef,
        mapping: Arc<ColumnMapping>,
    },
    Constant(ArrayRef),
    Null,
}

impl Columns {
    /// Fits the `declared` columns to those of the `table`. A column whose type is not supported has type NULL there.
    pub fn fit(declared: &Fields, binding: Binding, table: &Fields, defaults: Defaults) -> Result<Columns> {
        check_linked(&binding.links, table, "")?;
        let mut written = Vec::new();
        let mut values = Vec::new();
        for stored in table {
            values.push(match binding.links.iter().position(|link| link.is_to(stored)) {
                Some(index) => {
                    let field = &declared[index];
                    let target = with_declared_names(field, &binding.links[index], stored, field.name(), defaults)?;
                    let target = Arc::new(Schema::new(vec![target.with_name(field.name())]));
                    let schema = Arc::new(Schema::new(vec![Arc::clone(field)]));
                    let mapping = Arc::new(ColumnMapping::new(schema.fields(), &target, Missing::Null)?);
                    Values::Declared { index, schema, mapping }
                }
                None => match defaults(stored)? {
                    Some(value) => Values::Constant(value),
                    None if !stored.is_nullable() => return Err(undeclared(stored.name(), "is NOT NULL")),
                    None if stored.data_type().is_null() => continue,
                    None => Values::Null,
                },
            });
            written.push(Arc::clone(stored));
        }
        Ok(Columns { table: Arc::new(Schema::new(written)), binding: Arc::new(binding), values })
    }

    fn project(&self, columns: &[usize]) -> Result<Columns> {
        Ok(Columns {
            table: Arc::new(self.table.project(columns).map_err(from_arrow)?),
            binding: Arc::clone(&self.binding),
            values: columns.iter().map(|column| self.values[*column].clone()).collect(),
        })
    }

    /// The conversion of only the partition columns, which the table calls `names`.
    pub fn of_partitions<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> Result<Columns> {
        let find = |name: &str| {
            let column = self.table.index_of(name).ok().filter(|column| !matches!(self.values[*column], Values::Null));
            column.ok_or_else(|| undeclared(name, "partitions the table"))
        };
        self.project(&names.into_iter().map(find).collect::<Result<Vec<_>>>()?)
    }

    /// The conversion of the declared columns with the indexes `key`.
    pub fn of_key(&self, key: &[usize]) -> Result<Columns> {
        let find = |index: &usize| {
            let link = &self.binding.links[*index];
            link.find(self.table.fields()).ok_or_else(|| {
                Error::invalid(format!("column \"{}\" of the PRIMARY KEY was dropped from the table", link.name))
                    .help("declare another key, or write to another table")
            })
        };
        self.project(&key.iter().map(find).collect::<Result<Vec<_>>>()?)
    }

    /// Converts `rows`, which begin with all declared columns.
    pub fn convert(&self, rows: &Batch) -> Result<Batch> {
        let count = rows.num_rows();
        let convert = |(values, stored): (&Values, &FieldRef)| -> Result<ArrayRef> {
            match values {
                Values::Declared { index, schema, mapping } => {
                    let column = renamed(&rows.project(&[*index]).map_err(from_arrow)?, schema)?;
                    let refuse = |bad: BadRecord| misfit(bad.reason, schema.field(0), stored);
                    let converted = mapping.apply(column.columns(), count).map_err(refuse)?;
                    Ok(with_field_names(converted.column(0), stored.data_type()))
                }
                Values::Constant(value) => take(value, &UInt32Array::from(vec![0; count]), None).map_err(from_arrow),
                Values::Null => Ok(new_null_array(stored.data_type(), count)),
            }
        };
        let columns = self.values.iter().zip(self.table.fields()).map(convert).collect::<Result<_>>()?;
        batch_of(Arc::clone(&self.table), columns, count)
    }

    /// True if files with the `earlier` columns still have each declared value in its field, and no NULL that is now forbidden. `widens`
    /// says whether the table's readers accept narrower types.
    pub fn accepts_files_of(&self, earlier: &Columns, widens: bool) -> bool {
        self.binding.links.iter().zip(&earlier.binding.links).all(|(new, old)| has_same_ids(new, old))
            && accepts_fields(self.table.fields(), earlier.table.fields(), widens)
    }
}

/// The error for files that the table no longer accepts. The next generation writes their records again.
pub fn outdated_files() -> Error {
    Error::new(ErrorKind::Fenced, "the table's schema has changed, so the uncommitted files must be written again")
        .help("start the pipeline again; with a checkpoint store it restarts by itself")
}

fn has_same_ids(one: &Link, other: &Link) -> bool {
    one.id == other.id && one.children.iter().zip(&other.children).all(|(one, other)| has_same_ids(one, other))
}

fn accepts_fields(table: &[FieldRef], file: &[FieldRef], widens: bool) -> bool {
    table.iter().all(|new| match file.iter().find(|old| id_of(old) == id_of(new)) {
        None => new.is_nullable(),
        Some(old) if old.is_nullable() && !new.is_nullable() => false,
        Some(old) if are_nested_alike(old, new) => accepts_fields(&children(new), &children(old), widens),
        Some(old) => old.data_type() == new.data_type() || (widens && wider_type(new, old).is_some()),
    })
}

fn undeclared(path: &str, reason: &str) -> Error {
    Error::invalid(format!("column \"{path}\" {reason}, and is not declared")).help("declare it")
}

/// Refuses a declared field that the `table` has never had.
fn check_linked(links: &[Link], table: &[FieldRef], prefix: &str) -> Result<()> {
    let Some(missing) = links.iter().find(|link| link.id.is_none()) else { return Ok(()) };
    let names: Vec<&str> = table.iter().map(|field| field.name().as_str()).collect();
    Err(Error::invalid(format!("the table has no column \"{prefix}{}\"", missing.name))
        .help(format!("add it to the table, or leave it out; its columns are {}", names.join(", "))))
}

/// `stored` with the declared names of its nested fields, by which a conversion finds them. Refuses types that do not fit.
fn with_declared_names(declared: &Field, link: &Link, stored: &Field, path: &str, defaults: Defaults) -> Result<Field> {
    if !are_nested_alike(declared, stored) {
        return if holds(declared, stored) { Ok(stored.clone()) } else { Err(mismatch(declared, stored, path)) };
    }
    let declared_children = children(declared);
    let stored_children = children(stored);
    check_linked(&link.children, &stored_children, &format!("{path}."))?;
    let rename = |child: &FieldRef| -> Result<Field> {
        let path = format!("{path}.{}", child.name());
        let Some(index) = link.children.iter().position(|link| link.is_to(child)) else {
            if !child.is_nullable() || defaults(child)?.is_some() {
                return Err(undeclared(&path, "is NOT NULL or has a default"));
            }
            // Its own name may be the declared one of another field.
            return Ok(Field::clone(child).with_name(format!("\0{}", child.name())));
        };
        let own = &declared_children[index];
        let renamed = with_declared_names(own, &link.children[index], child, &path, defaults)?;
        Ok(if is_row(stored) { renamed.with_name(own.name()) } else { renamed })
    };
    Ok(with_children(stored, stored_children.iter().map(rename).collect::<Result<_>>()?))
}

fn mismatch(declared: &Field, stored: &Field, path: &str) -> Error {
    if stored.data_type().is_null() {
        return Error::invalid(format!("the type of column \"{path}\" is not supported")).help("leave the column out");
    }
    let [declared, stored] = [declared, stored].map(|field| type_name(field.data_type()));
    Error::invalid(format!("column \"{path}\" is declared as {declared}, but is {stored}"))
        .help(format!("{}; otherwise declare it as the table has it, and CAST in the query", new_column_advice(path)))
}

/// The error for a value of `declared` that `stored` cannot hold.
fn misfit(reason: String, declared: &Field, stored: &Field) -> Error {
    let error = Error::data(reason);
    // Earlier releases created this type for an unsigned BIGINT, and it cannot be widened.
    let is_signed = (declared.data_type(), stored.data_type()) == (&DataType::UInt64, &DataType::Int64);
    if is_signed { error.help(new_column_advice(declared.name())) } else { error }
}

/// The advice for values that the type of the field at `path` cannot hold. Neither format can change the kind of a type.
fn new_column_advice(path: &str) -> String {
    format!("to keep the values, give \"{path}\" another name, which makes it a new column, or write to a new table")
}

/// Converts `rows` to the types of the `columns` that have their names. Missing fields are NULL.
pub fn convert_by_name(rows: &Batch, columns: &SchemaRef) -> Result<Batch> {
    if rows.schema_ref() == columns {
        return Ok(rows.clone());
    }
    let mapping = ColumnMapping::new(rows.schema_ref().fields(), columns, Missing::Null)?;
    let read = rows.project(mapping.reads()).map_err(from_arrow)?;
    mapping.apply(read.columns(), rows.num_rows()).map_err(|bad| Error::data(bad.reason))
}

/// As [`convert_by_name`], also from numbers to texts. A value that would be rounded is an error.
pub fn convert_exactly(rows: &Batch, columns: &SchemaRef) -> Result<Batch> {
    let mut marked = Vec::from_iter(columns.fields().iter().map(|field| Field::clone(field)));
    marked.iter_mut().for_each(mark_inferred);
    let converted = convert_by_name(rows, &Arc::new(Schema::new(marked)))?;
    batch_of(Arc::clone(columns), converted.columns().to_vec(), rows.num_rows())
}

/// Gives `column` the type of `field`: as [`convert_by_name`] does, or else by a cast.
pub fn convert_column(column: &ArrayRef, field: &Field) -> Result<ArrayRef> {
    let rows = Batch::try_from_iter([(field.name(), Arc::clone(column))]).map_err(from_arrow)?;
    let schema = Arc::new(Schema::new(vec![field.clone()]));
    Ok(Arc::clone(convert_by_name(&rows, &schema).or_else(|_| renamed(&rows, &schema))?.column(0)))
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

/// The key and the value of a map.
pub fn entry_fields(entries: &Field) -> [&Field; 2] {
    match entries.data_type() {
        DataType::Struct(fields) if fields.len() == 2 => [&fields[0], &fields[1]],
        _ => [entries; 2],
    }
}
