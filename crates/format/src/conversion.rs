//! The conversion between the types of a table and those of a schema, in both directions and at every depth.
//!
//! A format only moves values between its bytes and the Arrow types that are nearest to its own. All the rest is here: fields are matched
//! by name, and a union is resolved branch by branch. A pair of types is refused when the conversion is made. A value that would change
//! is an error of its row, with the column's path and the value; [`scalar`] names the few roundings.

pub(crate) mod scalar;
mod variants;

use crate::BadRecord;
use crate::declared::{self, find_field, find_name};
use crate::scalars::exceeds_inferred;
use arrow::array::{Array, ArrayRef, AsArray, ListArray, MapArray, StructArray, new_null_array};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{cast, interleave};
use arrow::datatypes::{DataType, Field, FieldRef, Fields};
use arrow::error::ArrowError;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use highwater_core::batch::type_name;
use highwater_core::batch::variant::{is_variant, variants_as_json};
use highwater_core::error::{Error, Result, nearest};
use scalar::ScalarConversion;
use std::sync::Arc;
use variants::VariantConversion;

/// Metadata key of a struct that stands for a union: its fields are the branches, of which at most one is not NULL.
pub(crate) const UNION: &str = "highwater.union";

/// Metadata key of 16 bytes that are a UUID.
pub const UUID: &str = "highwater.uuid";

/// Metadata key of the name that messages give a field's type, where the Arrow type would mislead.
pub(crate) const TYPE_NAME: &str = "highwater.type";

/// Maximum number of characters of a value in a message.
const DISPLAY_MAX: usize = 100;

/// Treatment of a table's column, or of a field of a ROW, that a schema does not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Missing {
    /// An error.
    Refused,
    /// NULL in each row.
    Null,
}

/// The direction of a conversion. `origin` names the schema in messages: `the file`.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Direction {
    /// From a schema to a table. Fields without a column are left out. If it `is_loose`, see [`ScalarConversion::for_frames`].
    /// `is_inferred` becomes true within a column whose type is inferred, where no number is rounded.
    Read { origin: &'static str, missing: Missing, is_loose: bool, is_inferred: bool },
    /// From a table to a schema. Fields without a column are NULL, and a column without a field is refused.
    Write,
}

/// Converts columns of one type to another.
#[derive(Debug)]
pub(crate) struct Conversion {
    /// `address.lines[]`; empty for a whole row.
    path: String,
    to: FieldRef,
    step: Step,
    /// True if `to` is an inferred column, or a part of one.
    is_inferred: bool,
}

#[derive(Debug)]
enum Step {
    Nulls,
    Scalar(ScalarConversion),
    Variant(VariantConversion),
    /// The type as which the column is taken, and the conversion of its elements.
    List(DataType, Box<Conversion>),
    Map(Box<[Conversion; 2]>),
    /// For each field of the target, the index of its source.
    Row(Vec<(Option<usize>, Conversion)>),
    /// For each branch its conversion, or the error for its values.
    Union(Vec<Result<Conversion, String>>),
}

/// Tells whether a row's value is used. It is not if an enclosing value is NULL, or if it is outside the slice of a list.
pub(crate) type IsUsed<'a> = &'a dyn Fn(usize) -> bool;

impl Conversion {
    /// Chooses how values of `from` become values of `to`, which has the `path`.
    pub(crate) fn new(from: &Field, to: &FieldRef, path: &str, mut direction: Direction) -> Result<Conversion> {
        use DataType as T;
        if let Direction::Read { is_inferred, .. } = &mut direction {
            *is_inferred |= declared::is_inferred(to);
        }
        let is_inferred = matches!(direction, Direction::Read { is_inferred: true, .. });
        let element = |from: &Field, to| Conversion::new(from, to, &format!("{path}[]"), direction);
        let step = match (from.data_type(), to.data_type()) {
            (T::Null, _) => Step::Nulls,
            (T::Struct(_), T::Struct(fields)) if fields.is_empty() && path.is_empty() => Step::Row(Vec::new()),
            (T::Struct(branches), _) if from.metadata().contains_key(UNION) => {
                match_union(branches, to, path, direction).ok_or_else(|| mismatch(from, to, path, direction))?
            }
            (given, wanted) if let Some(variant) = VariantConversion::between(given, wanted) => Step::Variant(variant),
            (given, wanted) if is_variant(given) || is_variant(wanted) => {
                return Err(mismatch(from, to, path, direction));
            }
            (T::Struct(from), T::Struct(to)) => Step::Row(match_fields(from, to, path, direction)?),
            (T::List(item) | T::LargeList(item) | T::FixedSizeList(item, _), T::List(to)) => {
                Step::List(T::List(Arc::clone(item)), Box::new(element(item, to)?))
            }
            (single, T::List(to)) if !single.is_nested() && matches!(direction, Direction::Write) => {
                Step::List(T::new_list(single.clone(), true), Box::new(element(from, to)?))
            }
            (T::Map(..), T::Map(..)) => {
                let [from, to] = [from, to].map(|field| declared::parts(field.data_type()));
                Step::Map(Box::new([element(from[0], to[0])?, element(from[1], to[1])?]))
            }
            (_, kind) => {
                let scalar = match direction {
                    Direction::Read { is_loose: true, .. } => ScalarConversion::for_frames(from, kind),
                    Direction::Read { is_inferred: true, .. } => ScalarConversion::for_inferred(from, kind),
                    Direction::Read { .. } => ScalarConversion::for_reading(from, kind),
                    Direction::Write => ScalarConversion::for_writing(from.data_type(), kind, None),
                };
                Step::Scalar(scalar.ok_or_else(|| mismatch(from, to, path, direction))?)
            }
        };
        Ok(Conversion { path: path.to_owned(), to: Arc::clone(to), step, is_inferred })
    }

    /// Returns the indexes of the source's fields that are used, ascending. From then on, the source has only these.
    pub(crate) fn project(&mut self) -> Vec<usize> {
        match &mut self.step {
            Step::Row(fields) => {
                let mut used: Vec<usize> = fields.iter().filter_map(|(source, _)| *source).collect();
                used.sort_unstable();
                used.dedup();
                for source in fields.iter_mut().filter_map(|(source, _)| source.as_mut()) {
                    *source = used.partition_point(|index| index < source);
                }
                used
            }
            Step::Union(branches) => (0..branches.len()).collect(),
            _ => Vec::new(),
        }
    }

    /// Converts `column`. A value that does not fit is NULL if it is not used.
    ///
    /// # Errors
    /// The first used value that does not fit.
    pub(crate) fn apply(&self, column: &ArrayRef, is_used: IsUsed) -> Result<ArrayRef, BadRecord> {
        let converted = self.convert(column, is_used);
        if self.to.is_nullable() {
            return converted;
        }
        let end = converted.as_ref().map_or_else(|bad| bad.index, |_| column.len());
        let nulls = converted.as_ref().unwrap_or(column).logical_nulls().filter(|nulls| nulls.null_count() > 0);
        match nulls.and_then(|nulls| (0..end).find(|row| nulls.is_null(*row) && is_used(*row))) {
            Some(row) => Err(self.refuse(row, "NULL, but it is NOT NULL")),
            None => converted,
        }
    }

    fn convert(&self, column: &ArrayRef, is_used: IsUsed) -> Result<ArrayRef, BadRecord> {
        let invalid = |error: ArrowError| self.refuse(0, &crate::reason(&error));
        let nulls = column.nulls().cloned();
        let has_value = |row: usize| column.is_valid(row) && is_used(row);
        Ok(match (&self.step, self.to.data_type()) {
            (Step::Scalar(scalar), to) => {
                let converted = scalar.apply(column).map_err(invalid)?;
                if converted.null_count() > column.logical_null_count()
                    && let Some(row) = (0..column.len()).find(|row| converted.is_null(*row) && has_value(*row))
                {
                    let kind = if self.to.metadata().contains_key(UUID) { "UUID".to_owned() } else { type_name(to) };
                    let value = display_value(column, row);
                    let reason = if self.is_inferred {
                        exceeds_inferred(&value, to)
                    } else {
                        format!("{value} does not fit {kind}")
                    };
                    return Err(self.refuse(row, &reason));
                }
                converted
            }
            (Step::Variant(variant), _) => {
                variant.apply(column, is_used).map_err(|bad| self.refuse(bad.index, &bad.reason))?
            }
            (Step::List(from, items), DataType::List(item)) => {
                let list =
                    if column.as_list_opt::<i32>().is_some() { Ok(Arc::clone(column)) } else { cast(column, from) };
                let list = list.map_err(invalid)?;
                let list = list.as_list::<i32>();
                let values = items.apply_to_elements(list.values(), list.offsets(), &has_value)?;
                Arc::new(ListArray::try_new(Arc::clone(item), list.offsets().clone(), values, nulls).map_err(invalid)?)
            }
            (Step::Map(pair), DataType::Map(entries, sorted)) => {
                let offsets = column.as_map().offsets();
                let parts = pair.iter().zip(column.as_map().entries().columns());
                let parts =
                    collect_or_earliest(parts.map(|(own, part)| own.apply_to_elements(part, offsets, &has_value)))?;
                let fields = pair.iter().map(|own| Arc::clone(&own.to)).collect();
                let pairs = StructArray::try_new(fields, parts, None).map_err(invalid)?;
                Arc::new(
                    MapArray::try_new(Arc::clone(entries), offsets.clone(), pairs, nulls, *sorted).map_err(invalid)?,
                )
            }
            (Step::Row(sources), DataType::Struct(fields)) => {
                let parts = collect_or_earliest(sources.iter().map(|(source, own)| match source {
                    Some(index) => own.apply(column.as_struct().column(*index), &has_value),
                    None => Ok(new_null_array(own.to.data_type(), column.len())),
                }))?;
                Arc::new(StructArray::try_new_with_length(fields.clone(), parts, nulls, column.len()).map_err(invalid)?)
            }
            (Step::Union(branches), to) => {
                let sources = column.as_struct().columns();
                let convert = |(branch, source): (&Result<Conversion, String>, &ArrayRef)| match branch {
                    Ok(conversion) => conversion.apply(source, &has_value),
                    Err(reason) => match (0..source.len()).find(|row| source.is_valid(*row) && has_value(*row)) {
                        Some(index) => Err(BadRecord { index, reason: reason.clone() }),
                        None => Ok(new_null_array(to, source.len())),
                    },
                };
                let converted = collect_or_earliest(branches.iter().zip(sources).map(convert))?;
                // without a value, a row is NULL in every branch
                let pick = |row| (sources.iter().position(|source| source.is_valid(row)).unwrap_or_default(), row);
                let picks: Vec<(usize, usize)> = (0..column.len()).map(pick).collect();
                interleave(&converted.iter().map(AsRef::as_ref).collect::<Vec<_>>(), &picks).map_err(invalid)?
            }
            (_, to) => new_null_array(to, column.len()),
        })
    }

    /// Converts the `elements` of lists or maps. The index of an error is that of the list.
    fn apply_to_elements(
        &self,
        elements: &ArrayRef,
        offsets: &OffsetBuffer<i32>,
        is_used: IsUsed,
    ) -> Result<ArrayRef, BadRecord> {
        let list_of = |element: usize| {
            let next = offsets.partition_point(|start| *start as usize <= element);
            next.checked_sub(1).filter(|_| next < offsets.len())
        };
        self.apply(elements, &|element| list_of(element).is_some_and(is_used))
            .map_err(|bad| BadRecord { index: list_of(bad.index).unwrap_or_default(), ..bad })
    }

    fn refuse(&self, index: usize, reason: &str) -> BadRecord {
        let subject = if self.path.is_empty() { "the row".to_owned() } else { format!("column \"{}\"", self.path) };
        BadRecord { index, reason: format!("{subject}: {reason}") }
    }
}

/// All columns, or the error with the lowest index.
pub(crate) fn collect_or_earliest(
    columns: impl Iterator<Item = Result<ArrayRef, BadRecord>>,
) -> Result<Vec<ArrayRef>, BadRecord> {
    let columns: Vec<_> = columns.collect();
    let earliest = columns.iter().filter_map(|column| column.as_ref().err()).min_by_key(|bad| bad.index).cloned();
    earliest.map_or_else(|| columns.into_iter().collect(), Err)
}

/// The index of the field called `name`, in the exact case or else in any case.
pub fn find(fields: &Fields, name: &str) -> Option<usize> {
    find_name(fields.iter().map(|field| field.name().as_str()), name)
}

/// For each of a schema's `fields`, the index of the column that is written to it: the one with its name, or else with its name in
/// another case, unless that is the name of another field.
pub(crate) fn match_names(fields: &[&str], columns: &[&str]) -> Vec<Option<usize>> {
    let find = |field: &&str| {
        let index = find_name(columns.iter().copied(), field)?;
        (columns[index] == *field || !fields.contains(&columns[index])).then_some(index)
    };
    fields.iter().map(find).collect()
}

/// The path of field `name` in the ROW with the `path`.
pub(crate) fn path_of(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }
}

fn names_of(fields: &Fields) -> Vec<&str> {
    fields.iter().map(|field| field.name().as_str()).collect()
}

fn match_fields(
    from: &Fields,
    to: &Fields,
    path: &str,
    direction: Direction,
) -> Result<Vec<(Option<usize>, Conversion)>> {
    let sources = match direction {
        Direction::Read { .. } => {
            let names = names_of(from);
            to.iter().map(|column| find_field(names.iter().copied(), column, to)).collect()
        }
        Direction::Write => match_names(&names_of(to), &names_of(from)),
    };
    if let Direction::Write = direction
        && let Some(unused) = (0..from.len()).find(|index| !sources.contains(&Some(*index)))
    {
        return Err(Error::invalid(format!("column \"{}\" has no field", path_of(path, from[unused].name())))
            .help("rename the column to match a field of the schema, or leave it out"));
    }
    let match_field = |(field, source): (&FieldRef, Option<usize>)| {
        let path = path_of(path, field.name());
        let reason = match (source, direction) {
            (Some(index), _) => return Ok((source, Conversion::new(&from[index], field, &path, direction)?)),
            (None, Direction::Read { missing: Missing::Refused, .. }) => format!("it has no column \"{path}\""),
            _ if !field.is_nullable() => format!("it has no column \"{path}\", which is NOT NULL"),
            _ => return Ok((None, Conversion { path, to: Arc::clone(field), step: Step::Nulls, is_inferred: false })),
        };
        Err(Error::data(reason).help(match nearest(field.name(), names_of(from)) {
            Some(near) => format!("did you mean \"{near}\"?"),
            None => format!("its columns are {}", names_of(from).join(", ")),
        }))
    };
    to.iter().zip(sources).map(match_field).collect()
}

/// Chooses how each of a union's `branches` is read. None if no branch can be.
fn match_union(branches: &Fields, to: &FieldRef, path: &str, direction: Direction) -> Option<Step> {
    let Direction::Read { origin, is_loose, is_inferred, .. } = direction else { return None };
    let to = Arc::new(Field::clone(to).with_nullable(true));
    let match_branch = |branch: &FieldRef| {
        // records have fields of their own, and a STRING is the one type that scalars of all kinds have in common
        let kind = branch.data_type();
        let is_printed = to.data_type().is_string() && (kind.is_primitive() || *kind == DataType::Boolean);
        let direction = if is_printed {
            Direction::Write
        } else {
            Direction::Read { origin, missing: Missing::Null, is_loose, is_inferred }
        };
        Conversion::new(branch, &to, path, direction).map_err(|error| error.to_string())
    };
    let branches: Vec<_> = branches.iter().map(match_branch).collect();
    branches.iter().any(Result::is_ok).then_some(Step::Union(branches))
}

/// The error for a pair of types.
fn mismatch(from: &Field, to: &Field, path: &str, direction: Direction) -> Error {
    let [from, to] = [from, to]
        .map(|field| field.metadata().get(TYPE_NAME).cloned().unwrap_or_else(|| type_name(field.data_type())));
    match direction {
        Direction::Read { origin, .. } if path.is_empty() => {
            Error::data(format!("{origin} has {from}, where no record suits the table's columns"))
        }
        Direction::Read { origin, .. } => {
            Error::data(format!("column \"{path}\" is {from} in {origin} and {to} in the table"))
                .help(format!("declare the column as it is in {origin}, and CAST it in the query"))
        }
        Direction::Write => Error::invalid(format!("column \"{path}\" of type {from} cannot be written as {to}"))
            .help("declare the column with the type of its field, and CAST in the query"),
    }
}

/// The beginning of a value, for messages.
pub fn display_value(column: &ArrayRef, row: usize) -> String {
    let column = &variants_as_json(column);
    let text = ArrayFormatter::try_new(column, &FormatOptions::new()).and_then(|own| own.value(row).try_to_string());
    // a time that is in no calendar has only its number
    let text = text.or_else(|_| scalar::ticks(column).map(|counts| counts.value(row).to_string()));
    text.unwrap_or_else(|_| "a value".into()).escape_debug().take(DISPLAY_MAX).collect()
}

/// Gives `field` the metadata `key`, one of those above.
pub(crate) fn with_metadata(mut field: Field, key: &str, value: &str) -> Field {
    field.metadata_mut().insert(key.to_owned(), value.to_owned());
    field
}

/// Joins `columns` of `rows` rows into the one column that the conversion of whole rows takes.
pub(crate) fn join_columns(columns: &[ArrayRef], rows: usize) -> Result<ArrayRef, BadRecord> {
    let fields = columns.iter().map(|column| Field::new("", column.data_type().clone(), true)).collect();
    match StructArray::try_new_with_length(fields, columns.to_vec(), None, rows) {
        Ok(joined) => Ok(Arc::new(joined)),
        Err(error) => Err(BadRecord { index: 0, reason: crate::reason(&error) }),
    }
}
