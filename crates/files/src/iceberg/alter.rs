//! Alters the schema and the partition spec of a table, so that they fit a declaration.

use super::metadata::{Change, MAIN, Metadata};
use super::partition::{PartitionField, Spec};
use super::schema::{Field, Nested, Schema, Type, storable};
use super::snapshot::COMMIT_ID;
use crate::lake::binding::Binding;
use crate::lake::evolution::{DeclaredTable, SchemaEditor, cannot_remove};
use arrow::datatypes::{self as arrow_types, DataType, Fields};
use highwater_connector::schema_change::SchemaChange;
use highwater_core::error::{Error, Result};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The binding that the table with `metadata` has for the sink.
pub(super) fn stored_binding(declared: &DeclaredTable, metadata: &Metadata) -> Binding {
    declared.stored_binding(metadata.properties.get(&declared.property()).map(String::as_str), || {
        let last_own = metadata.history(MAIN).into_iter().find(|snapshot| snapshot.summary.contains_key(COMMIT_ID));
        let schema = last_own.and_then(|snapshot| metadata.schema_with_id(snapshot.schema_id?));
        schema.unwrap_or(metadata.schema()).written_fields()
    })
}

/// Iceberg promotes a decimal only within its scale.
pub(super) fn can_promote(from: &DataType, to: &DataType) -> bool {
    !matches!((from, to), (DataType::Decimal128(_, from), DataType::Decimal128(_, to)) if from != to)
}

/// A table as it will be after it is altered.
pub(super) struct Altered<'a> {
    base: &'a Metadata,
    pub schema: Schema,
    last_column_id: i32,
    pub spec: Spec,
    pub binding: Binding,
    /// By the new id of each converted field, its former id and type.
    converted: BTreeMap<i32, (i32, Type)>,
}

impl<'a> Altered<'a> {
    /// Fits the table with the metadata `base` to `declared`, after a mirror's `changes`. `spec` is that of a new table.
    pub fn new(base: &'a Metadata, declared: &DeclaredTable, spec: &Spec, changes: &[SchemaChange]) -> Result<Self> {
        let former = stored_binding(declared, base);
        let mut altered = Altered {
            base,
            schema: base.schema().clone(),
            last_column_id: base.last_column_id,
            spec: base.spec(base.default_spec_id)?.clone(),
            binding: Binding::default(),
            converted: BTreeMap::new(),
        };
        declared.migrate(&mut altered, &former, changes)?;
        declared.convert(&mut altered, &former, changes)?;
        declared.extend(&mut altered, &former)?;
        altered.binding = declared.bind(&former, &altered.schema.written_fields());
        let actual = altered.spec.describe(&altered.schema);
        if declared.changes_partitioning(&former, &actual) {
            // A sink that is new to the table has not chosen its partitioning.
            if !declared.alters || former.links.is_empty() {
                return Err(declared.partitioning_error(&actual).help("leave PARTITIONED BY out"));
            }
            altered.repartition(spec)?;
        }
        // Catalogs do not add a schema or a spec that the table has had before.
        let schema = &mut altered.schema;
        let is_same =
            |old: &&Schema| old.fields == schema.fields && old.identifier_field_ids == schema.identifier_field_ids;
        let known = [base.schema()].into_iter().chain(&base.schemas).find(is_same).map(|old| old.schema_id);
        schema.schema_id = known.or(base.schemas.iter().map(|old| old.schema_id + 1).max()).unwrap_or(0);
        Ok(altered)
    }

    /// The change that makes it so; none if the table fits already.
    pub fn into_change(self, declared: &DeclaredTable) -> Option<Change> {
        let Altered { base, schema, last_column_id, spec, binding, .. } = self;
        let properties = [(declared.property(), binding.to_json())].into();
        let is_changed = schema.schema_id != base.current_schema_id || spec.spec_id != base.default_spec_id;
        is_changed.then_some(Change::Alter { schema, last_column_id, spec, properties })
    }

    /// Takes the fields of `wanted`, whose source ids number the declared columns from 1.
    fn repartition(&mut self, wanted: &Spec) -> Result<()> {
        let specs = &self.base.partition_specs;
        let known = || specs.iter().flat_map(|spec| &spec.fields);
        let mut last_id = self.base.last_partition_id();
        let mut fields = Vec::new();
        for field in &wanted.fields {
            let link = &self.binding.links[field.source_id as usize - 1];
            let source = link.id.as_ref().and_then(|id| self.schema.field(id.parse().ok()?));
            let dropped = || Error::invalid(format!("partition column \"{}\" was dropped from the table", link.name));
            let source_id = source.ok_or_else(dropped)?.id;
            if let Some(same) = known().find(|old| old.source_id == source_id && old.transform == field.transform) {
                fields.push(same.clone());
                continue;
            }
            last_id += 1;
            let is_taken = known().any(|old| old.name == field.name)
                || self.schema.fields.iter().any(|column| column.name == field.name && column.id != source_id);
            let name = if is_taken { format!("{}_{last_id}", field.name) } else { field.name.clone() };
            fields.push(PartitionField { source_id, field_id: last_id, name, transform: field.transform.clone() });
        }
        let same = specs.iter().find(|spec| spec.fields == fields).map(|spec| spec.spec_id);
        let spec_id = same.or(specs.iter().map(|spec| spec.spec_id + 1).max()).unwrap_or(0);
        self.spec = Spec { spec_id, fields };
        Ok(())
    }

    /// The columns with the ids and types that they have in the present files; none if nothing is converted.
    pub fn before_conversion(&self) -> Option<Vec<Field>> {
        fn revert((id, kind): (&mut i32, &mut Type), converted: &BTreeMap<i32, (i32, Type)>) {
            match converted.get(id) {
                Some(former) => (*id, *kind) = former.clone(),
                None => parts_of(kind).into_iter().for_each(|part| revert(part, converted)),
            }
        }
        let mut fields = self.schema.fields.clone();
        fields.iter_mut().for_each(|field| revert((&mut field.id, &mut field.kind), &self.converted));
        (!self.converted.is_empty()).then_some(fields)
    }

    /// The id and the type of the field at `path`.
    fn field_at(&mut self, path: &[usize]) -> (&mut i32, &mut Type) {
        let Field { id, kind, .. } = &mut self.schema.fields[path[0]];
        path[1..].iter().fold((id, kind), |(_, kind), index| parts_of(kind).swap_remove(*index))
    }

    /// Refuses to replace the field with `id` if the table's files are arranged by it.
    fn check_replaceable(&self, id: i32, name: &str) -> Result<()> {
        let mut partition_fields = self.base.partition_specs.iter().flat_map(|spec| &spec.fields);
        let orders = self.base.others.get("sort-orders").and_then(Value::as_array).into_iter().flatten();
        let mut sort_fields = orders.filter_map(|order| order["fields"].as_array()).flatten();
        if partition_fields.any(|by| by.source_id == id) || sort_fields.any(|by| by["source-id"] == id) {
            return Err(cannot_remove(name));
        }
        Ok(())
    }
}

/// The ids and types of the fields nested in `kind`.
fn parts_of(kind: &mut Type) -> Vec<(&mut i32, &mut Type)> {
    let Type::Nested(nested) = kind else { return Vec::new() };
    match nested.as_mut() {
        Nested::Struct { fields } => fields.iter_mut().map(|field| (&mut field.id, &mut field.kind)).collect(),
        Nested::List { element_id, element, .. } => vec![(element_id, element)],
        Nested::Map { key_id, key, value_id, value, .. } => vec![(key_id, key), (value_id, value)],
    }
}

impl SchemaEditor for Altered<'_> {
    fn fields(&self) -> Result<Fields> {
        Ok(self.schema.written_fields())
    }

    fn can_widen(&self, from: &DataType, to: &DataType) -> bool {
        can_promote(from, to)
    }

    fn widen(&mut self, path: &[usize], to: &DataType) -> Result<()> {
        *self.field_at(path).1 = Type::from_arrow(to, &mut 0)?;
        Ok(())
    }

    fn convert(&mut self, path: &[usize], to: &DataType) -> Result<()> {
        self.last_column_id += 1;
        let new_id = self.last_column_id;
        let (id, kind) = self.field_at(path);
        let (old_id, old_type) =
            (std::mem::replace(id, new_id), std::mem::replace(kind, Type::from_arrow(to, &mut 0)?));
        let key = &mut self.schema.identifier_field_ids;
        key.iter_mut().filter(|id| **id == old_id).for_each(|id| *id = new_id);
        if to.is_floating() && key.contains(&new_id) {
            key.clear();
        }
        self.converted.insert(new_id, (old_id, old_type));
        self.check_replaceable(old_id, &self.schema.fields[path[0]].name)
    }

    fn insert(&mut self, parent: &[usize], index: usize, field: &arrow_types::Field) -> Result<()> {
        let optional = storable(&vec![field.clone().with_nullable(true)].into(), self.base.format_version);
        let field = Field::from_arrow(&optional, &mut self.last_column_id)?.remove(0);
        if parent.is_empty() {
            self.schema.fields.insert(index, field);
        } else if let Type::Nested(nested) = self.field_at(parent).1
            && let Nested::Struct { fields } = nested.as_mut()
        {
            fields.insert(index, field);
        }
        Ok(())
    }

    fn remove(&mut self, column: usize) -> Result<()> {
        self.allow_null(column);
        let Field { id, name, .. } = self.schema.fields.remove(column);
        self.check_replaceable(id, &name)
    }

    fn rename(&mut self, column: usize, name: &str) {
        self.schema.fields[column].name = name.to_owned();
    }

    fn allow_null(&mut self, column: usize) {
        let field = &mut self.schema.fields[column];
        field.required = false;
        if self.schema.identifier_field_ids.contains(&field.id) {
            self.schema.identifier_field_ids.clear();
        }
    }

    fn set_key(&mut self, columns: &[usize]) {
        // Some catalogs refuse identifier fields.
        if self.base.schemas.iter().any(|schema| !schema.identifier_field_ids.is_empty()) {
            self.schema.set_key(columns);
        }
    }

    fn release_key(&mut self, unless: &[usize]) {
        let ids = BTreeSet::from_iter(unless.iter().map(|column| self.schema.fields[*column].id));
        if BTreeSet::from_iter(self.schema.identifier_field_ids.iter().copied()) != ids {
            self.schema.identifier_field_ids.clear();
        }
    }
}
