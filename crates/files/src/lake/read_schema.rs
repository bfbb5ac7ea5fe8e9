//! Finds the declared columns of a source in each version of a table's schema.
//!
//! A declared name stands for the field that has it in that version. If none has, it stands for the field that had it last, and is NULL if
//! that was dropped. The names of splits carry the ids of such fields, so a restart needs no history of the table.

use super::parquet_file::field_id;
use arrow::datatypes::{DataType, Field, FieldRef, Fields, SchemaRef};
use highwater_core::error::{Error, Result};
use highwater_format::Missing;
use highwater_format::column_mapping::{ColumnMapping, find};
use highwater_format::declared::{parts, with_names};
use highwater_format::ranges::{ColumnRanges, ValueSet, have_same_bounds};
use highwater_format::variant::binary::encoded_type;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use tracing::warn;

/// The ids of fields by their declared paths.
type FieldIds = BTreeMap<String, String>;

/// The schema by which a split is read, as its name has it.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SchemaVersion {
    /// Iceberg's id of the schema, or a version of a Delta table that has it.
    pub id: i64,
    /// For the declared names that the schema lacks.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    aliases: FieldIds,
}

impl SchemaVersion {
    pub fn new(id: i64) -> Self {
        SchemaVersion { id, aliases: FieldIds::new() }
    }
}

/// One version of a table's schema, with the declared columns found in it.
pub struct ReadSchema {
    pub version: SchemaVersion,
    declared: SchemaRef,
    /// The table's columns, under their declared names.
    fields: Fields,
    /// The declared fields that this version has.
    found: FieldIds,
}

impl ReadSchema {
    /// Finds the `declared` columns among the `fields` of `version`. A name that is newer than that is looked up in the `latest` schema.
    pub fn new(
        version: &SchemaVersion,
        fields: &Fields,
        declared: &SchemaRef,
        latest: &dyn Fn() -> Result<Fields>,
    ) -> Result<ReadSchema> {
        let named = with_names(declared);
        let search_in = |fields: &Fields, known: FieldIds| {
            let mut search = Search { known, ..Search::default() };
            (search.rename_fields(fields, named.fields(), ""), search)
        };
        let (mut renamed, mut search) = search_in(fields, version.aliases.clone());
        if search.unknown.is_some() {
            let mut known = search_in(&latest()?, version.aliases.clone()).1.found;
            known.extend(version.aliases.clone());
            (renamed, search) = search_in(fields, known);
        }
        // without aliases the mapping refuses it, and suggests a name
        if let Some(path) = search.unknown.filter(|_| !search.aliases.is_empty()) {
            return Err(Error::invalid(format!("it has no column \"{path}\"")).help("remove it from the declaration"));
        }
        let version = SchemaVersion { id: version.id, aliases: search.aliases };
        Ok(ReadSchema { version, declared: Arc::clone(declared), fields: renamed, found: search.found })
    }

    /// The version for schema `id`, which follows this one.
    pub fn next_version(&self, id: i64) -> SchemaVersion {
        SchemaVersion { id, aliases: self.version.aliases.clone().into_iter().chain(self.found.clone()).collect() }
    }

    /// True if existing rows have other values in the `next` schema, because a field was dropped or another has taken its name. Warns of it.
    pub fn loses_values(&self, next: &ReadSchema, table: &str) -> bool {
        for column in self.found.keys().filter(|path| !next.found.contains_key(*path)) {
            warn!(table, column, "a column that is read was dropped, and is NULL from now on");
        }
        self.found.iter().any(|(path, id)| next.found.get(path) != Some(id))
    }

    /// The mapping from the table's columns to the declared ones. Fails if their types do not fit.
    pub fn mapping(&self) -> Result<ColumnMapping> {
        let missing = if self.version.aliases.is_empty() { Missing::Refused } else { Missing::Null };
        ColumnMapping::new(&self.fields, &self.declared, missing)
    }

    /// The `ranges` of those declared columns whose values are read unchanged, each with the index of the table's column.
    pub fn conditions<'a>(&self, ranges: &'a ColumnRanges) -> Vec<(usize, &'a ValueSet)> {
        let named = with_names(&self.declared);
        let condition = |(column, values): &'a (FieldRef, ValueSet)| {
            let index = find(&self.fields, named.field(self.declared.index_of(column.name()).ok()?).name())?;
            let stored = self.fields[index].data_type();
            (!stored.is_nested() && have_same_bounds(stored, column.data_type())).then_some((index, values))
        };
        ranges.iter().filter_map(condition).collect()
    }

    /// As [`ReadSchema::conditions`], with indexes into the columns that `mapping` reads.
    pub fn read_conditions<'a>(&self, ranges: &'a ColumnRanges, mapping: &ColumnMapping) -> Vec<(usize, &'a ValueSet)> {
        let conditions = self.conditions(ranges).into_iter();
        conditions.filter_map(|(index, values)| Some((mapping.reads().binary_search(&index).ok()?, values))).collect()
    }
}

/// Identifies `field` among its siblings in all versions of its table.
fn id_of(field: &Field) -> &String {
    field.metadata().get("delta.columnMapping.physicalName").or(field_id(field)).unwrap_or(field.name())
}

/// A walk through the declared fields.
#[derive(Default)]
struct Search {
    /// The fields that names have stood for in other versions.
    known: FieldIds,
    /// Those of `known` that were needed.
    aliases: FieldIds,
    found: FieldIds,
    /// A path that is neither in the schema nor known.
    unknown: Option<String>,
}

impl Search {
    /// The table's `fields` in the ROW at `prefix`, under their `declared` names.
    fn rename_fields(&mut self, fields: &Fields, declared: &Fields, prefix: &str) -> Fields {
        let mut renamed = fields.to_vec();
        for column in declared {
            let path = format!("{prefix}{}", column.name());
            let by_name = find(fields, column.name()).map(|index| (index, fields[index].name()));
            let by_alias = || Some((self.find_alias(&path, fields, declared)?, column.name()));
            let Some((index, name)) = by_name.or_else(by_alias) else { continue };
            renamed[index] = Arc::new(self.rename_parts(&fields[index], column, &path).with_name(name));
            self.found.insert(path, id_of(&fields[index]).clone());
        }
        renamed.into()
    }

    /// The index of the field that `path` has stood for, unless its present name is `declared` too.
    fn find_alias(&mut self, path: &str, fields: &Fields, declared: &Fields) -> Option<usize> {
        let Some(id) = self.known.get(path) else {
            self.unknown = Some(path.to_owned());
            return None;
        };
        self.aliases.insert(path.to_owned(), id.clone());
        fields.iter().position(|field| id_of(field) == id && find(declared, field.name()).is_none())
    }

    fn rename_parts(&mut self, field: &Field, declared: &Field, path: &str) -> Field {
        let inner = parts(declared.data_type());
        let data_type = match (field.data_type(), declared.data_type()) {
            (own, _) if inner.is_empty() || *own == encoded_type() => own.clone(),
            (DataType::Struct(own), DataType::Struct(declared)) => {
                DataType::Struct(self.rename_fields(own, declared, &format!("{path}.")))
            }
            (DataType::List(own), DataType::List(declared)) => {
                DataType::List(self.rename_parts(own, declared, path).into())
            }
            (own @ DataType::Map(entries, sorted), DataType::Map(..)) => {
                let pair = parts(own).into_iter().zip(inner);
                let pair =
                    pair.map(|(own, declared)| self.rename_parts(own, declared, &format!("{path}.{}", own.name())));
                DataType::Map(Field::new_struct(entries.name(), Vec::from_iter(pair), false).into(), *sorted)
            }
            (own, _) => own.clone(),
        };
        field.clone().with_data_type(data_type)
    }
}
