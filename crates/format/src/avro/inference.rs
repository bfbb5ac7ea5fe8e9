//! The columns that follow from an Avro schema: for each field, a type as which all its values are read.

use crate::avro::schema::{Type, TypeId, Types};
use crate::change::changed_rows;
use crate::column_mapping::warn_not_inferred;
use crate::conversion::path_of;
use crate::field_identity::with_aliases;
use arrow::datatypes::{DataType, Field, Fields, TimeUnit};
use highwater_core::error::{Error, Result};

/// Limits of a column. A named type may be used many times, so a short schema can have a column of any size.
const PARTS_MAX: usize = 10_000;
const DEPTH_MAX: usize = 32;

/// The columns of the record, or the union of records, that `schema` describes in JSON. Recursive fields are left out, with a warning.
/// With `by_connect_names`, the numbers that Kafka Connect names as times are times, and its decimals are decimals. Without `has_instants`,
/// no timestamp has a zone. For Debezium's change events, the columns are those of the changed rows.
///
/// # Errors
/// If it describes no such thing.
pub fn columns_of(schema: &str, by_connect_names: bool, has_instants: bool) -> Result<Fields> {
    let types = Types::parse(schema).map_err(|reason| Error::data(format!("the Avro schema is invalid: {reason}")))?;
    let mut inference = Inference { types: &types, by_connect_names, has_instants, open: Vec::new(), parts: 0 };
    match inference.infer(types.root(), "") {
        Some(DataType::Struct(fields)) if types.has_records() => Ok(changed_rows(&fields).unwrap_or(&fields).clone()),
        _ => Err(Error::data("the schema is not an Avro record with fields")),
    }
}

struct Inference<'a> {
    types: &'a Types,
    by_connect_names: bool,
    has_instants: bool,
    /// The records around the current type.
    open: Vec<TypeId>,
    parts: usize,
}

impl Inference<'_> {
    /// The column type for type `id` at `path`. None if there is none.
    fn infer(&mut self, id: TypeId, path: &str) -> Option<DataType> {
        let types = self.types;
        self.parts += 1;
        if self.open.contains(&id) || self.open.len() > DEPTH_MAX || self.parts > PARTS_MAX {
            return None;
        }
        Some(match types.get(id) {
            Type::Record(fields) => {
                self.open.push(id);
                let mut columns = Vec::new();
                for field in fields {
                    let own = path_of(path, &field.name);
                    match self.infer(field.kind, &own) {
                        Some(data_type) => {
                            columns.push(with_aliases(Field::new(&field.name, data_type, true), &field.aliases))
                        }
                        None => warn_not_inferred(&own, types.display(field.kind)),
                    }
                    if path.is_empty() {
                        self.parts = 0;
                    }
                }
                self.open.pop();
                (!columns.is_empty()).then(|| DataType::Struct(columns.into()))?
            }
            Type::Array(items) => DataType::new_list(self.infer(*items, path)?, true),
            Type::Map(values) => {
                let key = Field::new("key", DataType::Utf8, false);
                let value = Field::new("value", self.infer(*values, path)?, true);
                Field::new_map("", "entries", key, value, false, true).data_type().clone()
            }
            Type::Union(all) => {
                let branch = |id: &TypeId| Some(Field::new(types.branch_name(all, *id), self.infer(*id, path)?, true));
                let branches: Fields =
                    all.iter().filter(|id| !types.is_null(**id)).map(branch).collect::<Option<_>>()?;
                let common =
                    branches.iter().try_fold(DataType::Null, |common, own| common_type(&common, own.data_type()));
                common.unwrap_or(DataType::Struct(branches))
            }
            // Kafka Connect's times are numbers to every reader that does not know them
            Type::Integer { is_long, is_logical: false, .. } if !self.by_connect_names => {
                if *is_long {
                    DataType::Int64
                } else {
                    DataType::Int32
                }
            }
            Type::Decimal { is_logical: false, .. } if !self.by_connect_names => DataType::Binary,
            scalar => match scalar.arrow_type() {
                DataType::Time32(_) => DataType::Time64(TimeUnit::Microsecond),
                DataType::Timestamp(unit, _)
                    if self.has_instants && matches!(scalar, Type::Integer { is_instant: true, .. }) =>
                {
                    DataType::Timestamp(unit, Some("+00:00".into()))
                }
                other => other,
            },
        })
    }
}

/// A type that has the values of two branches of a union.
fn common_type(a: &DataType, b: &DataType) -> Option<DataType> {
    use DataType as T;
    let is_printable = |kind: &T| kind.is_primitive() || matches!(kind, T::Boolean | T::Utf8);
    Some(match (a, b) {
        _ if a == b => a.clone(),
        (T::Timestamp(unit, _), T::Timestamp(other, _)) if unit == other => T::Timestamp(*unit, None),
        (T::Null, other) => other.clone(),
        (T::Int32 | T::Int64, T::Int32 | T::Int64) => T::Int64,
        (T::Int32 | T::Int64 | T::Float32 | T::Float64, T::Int32 | T::Int64 | T::Float32 | T::Float64) => T::Float64,
        (T::Struct(a), T::Struct(b)) => {
            let mut fields: Vec<Field> = a.iter().map(|field| Field::clone(field)).collect();
            for field in b {
                match fields.iter_mut().find(|own| own.name() == field.name()) {
                    Some(own) => own.set_data_type(widen(own.data_type(), field.data_type())?),
                    None => fields.push(Field::clone(field)),
                }
            }
            T::Struct(fields.into())
        }
        _ if is_printable(a) && is_printable(b) => T::Utf8,
        _ => return None,
    })
}

/// A type for a field that two records of a union have. Only the branches themselves are read as text or lack fields.
fn widen(a: &DataType, b: &DataType) -> Option<DataType> {
    common_type(a, b).filter(|common| a == b || common.is_numeric())
}
