//! `CREATE TABLE`: resolves columns, event time and key, and checks the options.

use super::Session;
use super::offline::replace_unset_references;
use crate::names::errors::to_datafusion;
use crate::names::spelling::spelled_type;
use crate::names::tables::{ColumnDef, TableDef};
use crate::names::time::{clock, time_zone};
use crate::names::values::flink::Precisions;
use crate::queries::plan_passes::inferred_types::{keep_local_times, pass_untyped_as_text};
use crate::text::create_catalog::CatalogEntry;
use crate::text::create_table::{ColumnKind, CreateTable, WatermarkText};
use crate::text::dialect::normal;
use crate::text::settings::Dialect;
use crate::text::types::{assignable, is_event_time};
use arrow::datatypes::{DataType, Field, FieldRef, Metadata, Schema, SchemaRef, TimeUnit};
use datafusion_common::DFSchema;
use datafusion_common::tree_node::Transformed;
use datafusion_expr::planner::ContextProvider;
use datafusion_expr::{Cast, Expr, ExprSchemable, ident};
use highwater_connector::bad::OnError;
use highwater_connector::flink::translated;
use highwater_connector::formats::FORMAT;
use highwater_connector::registry::URL;
use highwater_connector::{
    self as connector, CONNECTOR, ConnectorSpec, MetadataColumn, Options, find_metadata, unknown_connector,
};
use highwater_core::batch::opaque::Opaque;
use highwater_core::error::{Error, Result, nearest};
use highwater_format::declared::{mark_inferred, mark_uuids, with_distinct_names};
use highwater_functions::cast::uuids::to_uuid;
use highwater_functions::volatile::nondeterministic_function;
use highwater_plan::Connectors;
use highwater_plan::expr::from_datafusion;
use highwater_plan::expr::tree::Tree;
use highwater_plan::type_name;
use sqlparser::ast;
use sqlparser::tokenizer::{Location, Span};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

/// A table's schema, the origin of each column, and its event time: the column's index and the expression of the watermark.
type Columns = (SchemaRef, Vec<ColumnDef>, Option<(usize, Expr)>);

/// The columns of a table's records.
struct Records {
    physical: SchemaRef,
    /// The columns with their names and types as declared, for formats.
    declared: Vec<Field>,
    /// The columns that are metadata of the connector, by index.
    metadata: BTreeMap<usize, MetadataColumn>,
}

impl Session<'_> {
    /// Declares a table.
    ///
    /// # Errors
    /// All errors that can be told apart.
    pub fn create_table(&mut self, mut table: CreateTable, connectors: &dyn Connectors) -> Result<()> {
        if self.refuse_taken(&table.name, table.name.span.start, table.if_not_exists)? {
            return Ok(());
        }
        if self.is_left_out(&table) {
            self.broken.insert(normal(&table.name));
            return Ok(());
        }
        for column in &mut table.columns {
            if let ColumnKind::Physical { data_type, .. } | ColumnKind::Metadata { data_type, .. } = &mut column.kind {
                *data_type = self.catalog.with_digits(data_type);
            }
        }
        let mut wrong = std::mem::take(&mut table.wrong);
        let dialect = self.catalog.dialect() == Dialect::Flink;
        let mut translated = translated(std::mem::take(&mut table.options), dialect, connectors.specs());
        replace_unset_references(&mut translated.options, connectors);
        let options =
            Options::new(translated.options).with_presets(translated.presets).with_table_name(table.users_name());
        let options = options.with_folder(self.code_folder(connectors));
        let notes = translated.notes.into_iter().map(|note| format!("table \"{}\": {note}", normal(&table.name)));
        self.notes.extend(notes);
        wrong.extend(translated.wrong);
        if lacks_key_registry(&options) {
            self.warnings.push(format!(
                "table \"{}\" has a schema registry only for its values, so its keys are read and written without a schema ID: set \
                 'key.schema.registry.url' if they have one",
                normal(&table.name)
            ));
        }
        if let Some(entry) = &table.catalog {
            self.note_catalog_entry(&normal(&table.name), entry, &options);
        }
        // an unknown connector is reported by `check_options`
        let connector = options.text(&CONNECTOR);
        let connector = connectors.specs().iter().find(|spec| Some(spec.name) == connector);
        let Records { physical, declared, metadata } = self.records(&table, connector, &mut wrong);
        self.catalog.precisions = Precisions::of_table(&table);
        self.note_spellings(&table);
        // an error in a column would be repeated by the columns computed from it
        let columns = match wrong.is_empty() {
            true => self.columns(&table, &physical).map_err(|error| wrong.push(error)).ok(),
            false => None,
        };
        self.catalog.precisions_of.insert(normal(&table.name), std::mem::take(&mut self.catalog.precisions));
        let may_be_key = |name: &str| {
            connector.and_then(|spec| connectors.find(spec.name)).is_some_and(|found| found.is_key_metadata(name))
        };
        let primary_key = self.primary_key(&table, &physical, &metadata, may_be_key, &mut wrong);
        let at = table.name.span.start;
        let located = |error: Error| match error.excerpt() {
            Some(_) => error,
            None => self.text.error_at(error, at),
        };
        wrong.extend(check_options(&options, connectors).into_iter().map(located));
        if let Some(error) = Error::join(wrong) {
            return Err(error);
        }
        let (schema, columns, time) = columns.ok_or_else(|| Error::internal("a table without columns"))?;
        for column in &table.columns {
            self.casing.note_column(column);
            if let Some(digits) = column.declared.precision {
                self.catalog.precisions_by_name.note(&normal(&column.name), digits);
            }
        }
        let name = normal(&table.name);
        let computes = columns.iter().any(|column| matches!(column, ColumnDef::Computed(_)));
        if computes && OnError::of(&options).is_ok_and(|policy| !policy.on_bad.is_tolerant()) {
            self.catalog.failing_tables.insert(name.clone());
        }
        let place = |key: &usize| columns.iter().position(|c| matches!(c, ColumnDef::Physical(of) if of == key));
        let key = primary_key.iter().filter_map(place).collect();
        let mut declared = with_distinct_names(declared);
        if table.query.is_some() {
            connector::counts::mark_counts(&mut declared, self.definitions.values().map(Rc::as_ref));
        }
        let definition = connector::Table {
            name: name.clone(),
            schema: Arc::new(Schema::new(declared)),
            metadata,
            primary_key,
            key_trusted: table.key_trusted,
            options,
        };
        self.definitions.insert(name.clone(), Rc::new(definition));
        let table = TableDef {
            name: name.clone(),
            schema,
            columns,
            primary_key: key,
            physical,
            uuids: uuid_columns(&table).collect(),
            time,
            all_event_time: false,
            by_clock: false,
            read_twice: false,
            at,
        };
        self.catalog.tables.insert(name, Arc::new(table));
        Ok(())
    }

    fn note_catalog_entry(&mut self, table: &str, entry: &CatalogEntry, options: &Options) {
        // Not every table needs all options of its catalog. They are known by their places, because they may have been renamed.
        for (name, option) in options.all() {
            if name != "location" && entry.options.values().any(|shared| shared.places == option.places) {
                options.allow_unused(name);
            }
        }
        if entry.follows_drop {
            self.warnings.push(format!(
                "table \"{table}\" keeps the rows that it has, because DROP TABLE would delete them at every restart: drop it with another engine"
            ));
        }
    }

    fn note_spellings(&mut self, table: &CreateTable) {
        let mut columns = Vec::new();
        for column in &table.columns {
            match &column.kind {
                ColumnKind::Computed { value, .. } => self.catalog.spellings.note_casts(value),
                ColumnKind::Physical { data_type, .. } | ColumnKind::Metadata { data_type, .. } => {
                    columns.push((normal(&column.name), spelled_type(&column.declared, data_type)));
                }
            }
        }
        self.catalog.spellings.note_table(normal(&table.name), columns);
    }

    /// The columns of the records of `table`.
    fn records(&self, table: &CreateTable, connector: Option<&ConnectorSpec>, wrong: &mut Vec<Error>) -> Records {
        let (mut physical, mut declared) = (Vec::new(), Vec::new());
        let mut metadata = BTreeMap::new();
        for column in &table.columns {
            let (data_type, nullable) = match &column.kind {
                ColumnKind::Computed { .. } => continue,
                ColumnKind::Physical { data_type, nullable } => (data_type, *nullable),
                ColumnKind::Metadata { data_type, nullable, name, is_virtual, at } => {
                    let found = connector.map(|spec| self.metadata(spec, name, data_type, *is_virtual, *at));
                    match found.transpose() {
                        Ok(column) => drop(column.map(|column| metadata.insert(physical.len(), column))),
                        Err(error) => wrong.push(error),
                    }
                    (data_type, *nullable)
                }
            };
            let data_type = stored_type(data_type, connector).unwrap_or_else(|error| {
                wrong.push(self.text.error_at(error, column.name.span.start));
                DataType::Null
            });
            let field = Field::new(normal(&column.name), data_type, nullable);
            let mut of_records = column.declared.on(field.clone());
            if column.is_inferred {
                mark_inferred(&mut of_records);
            }
            if column.is_uuid {
                mark_uuids(&mut of_records);
            }
            declared.push(of_records);
            physical.push(field);
        }
        Records { physical: Arc::new(Schema::new(physical)), declared, metadata }
    }

    /// The columns of the PRIMARY KEY, by index among the `physical` ones. `may_be_key` tells which metadata it can have.
    fn primary_key(
        &self,
        table: &CreateTable,
        physical: &Schema,
        metadata: &BTreeMap<usize, MetadataColumn>,
        may_be_key: impl Fn(&str) -> bool,
        wrong: &mut Vec<Error>,
    ) -> Vec<usize> {
        let mut primary_key = Vec::new();
        for column in &table.primary_key {
            let error = match physical.index_of(&normal(column)) {
                Ok(index) if metadata.get(&index).is_some_and(|column| !may_be_key(column.spec.name)) => {
                    let name = metadata[&index].spec.name;
                    Error::invalid(format!("column '{column}' is metadata '{name}', which cannot be in a PRIMARY KEY"))
                        .help("leave it out of the key; a query can still write it to the key of another table")
                }
                Ok(index) => {
                    primary_key.push(index);
                    continue;
                }
                Err(_) => unknown_column(&normal(column), physical),
            };
            wrong.push(self.text.error_at(error, column.span.start));
        }
        primary_key
    }

    /// Resolves the columns of a table and its event time.
    fn columns(&mut self, table: &CreateTable, physical: &Schema) -> Result<Columns> {
        let mut fields: Vec<FieldRef> = Vec::new();
        let mut columns = Vec::new();
        let mut seen = physical.fields().to_vec();
        // A computed column reads the record, in which a UUID is not yet normalized.
        let mut computed: BTreeMap<String, Expr> =
            uuid_columns(table).map(|name| (name.clone(), to_uuid(ident(name)))).collect();
        for column in &table.columns {
            let name = normal(&column.name);
            match &column.kind {
                ColumnKind::Physical { .. } | ColumnKind::Metadata { .. } => {
                    let index = physical.index_of(&name).map_err(|error| Error::internal(error.to_string()))?;
                    fields.push(Arc::clone(&physical.fields()[index]));
                    columns.push(ColumnDef::Physical(index));
                }
                ColumnKind::Computed { value, at } => {
                    let (value, field) = self.computed(&normal(&table.name), value, &name, &seen, *at)?;
                    let value = value.transform_up(|part| match &part {
                        Expr::Column(column) => match computed.get(column.name()) {
                            Some(inner) if nondeterministic_function(inner).is_some() => {
                                Err(to_datafusion(reads_random(column.name())))
                            }
                            Some(inner) => Ok(Transformed::yes(inner.clone())),
                            None => Ok(Transformed::no(part)),
                        },
                        _ => Ok(Transformed::no(part)),
                    });
                    let value = value.map_err(|error| self.text.error_at(from_datafusion(error), *at))?.data;
                    computed.insert(name, value.clone());
                    seen.push(Arc::clone(&field));
                    fields.push(field);
                    columns.push(ColumnDef::Computed(value));
                }
            }
        }
        let schema = Arc::new(Schema::new(fields));
        let time = table.watermark.as_ref().map(|watermark| self.watermark(watermark, &schema)).transpose()?;
        Ok((schema, columns, time))
    }

    /// Finds the connector's metadata `name` for a column of type `data_type`.
    fn metadata(
        &self,
        connector: &ConnectorSpec,
        name: &str,
        data_type: &DataType,
        is_virtual: bool,
        at: Location,
    ) -> Result<MetadataColumn> {
        let find = || {
            let spec = find_metadata(connector.metadata, connector.name, name)?;
            if matches!(data_type, DataType::Timestamp(_, None)) && time_zone::of(self.catalog.options()).is_some() {
                let error = Error::invalid(format!(
                    "metadata '{}' as a TIMESTAMP would be in UTC, not in the local time zone",
                    spec.name
                ));
                return Err(error.help("declare the column TIMESTAMP_LTZ(3)"));
            }
            let own = (spec.data_type)();
            let fits = assignable(&own, data_type) && (is_virtual || !spec.writable || assignable(data_type, &own));
            match fits {
                true => Ok(MetadataColumn { spec, is_virtual }),
                false => {
                    let (own, declared) = (type_name(&own), type_name(data_type));
                    let error =
                        format!("metadata '{}' is {own}, which a column of type {declared} cannot hold", spec.name);
                    Err(Error::invalid(error).help(format!("declare the column {own}")))
                }
            }
        };
        find().map_err(|error| self.text.error_at(error, at))
    }

    /// Plans a computed column of `table` over `fields`: its expression and its field.
    fn computed(
        &mut self,
        table: &str,
        value: &ast::Expr,
        name: &str,
        fields: &[FieldRef],
        at: Location,
    ) -> Result<(Expr, FieldRef)> {
        let schema =
            DFSchema::from_unqualified_fields(fields.to_vec().into(), Metadata::new()).map_err(from_datafusion)?;
        let mut value = value.clone();
        clock::replace_clock_calls(&mut value, self.catalog.rules);
        let value = self.value_of_table(table, name, &value, &schema, at)?;
        let data_type =
            value.get_type(&schema).map_err(|error| self.text.datafusion_error(error, Span::new(at, at)))?;
        let value = match data_type {
            // Timestamps are kept in microseconds.
            DataType::Timestamp(unit, zone) if unit != TimeUnit::Microsecond => {
                Expr::Cast(Cast::new(Box::new(value), DataType::Timestamp(TimeUnit::Microsecond, zone)))
            }
            _ => value,
        };
        let (_, field) =
            value.to_field(&schema).map_err(|error| self.text.datafusion_error(error, Span::new(at, at)))?;
        let value = clock::as_column(value).map_err(from_datafusion)?;
        Ok((value, Arc::new(field.as_ref().clone().with_name(name))))
    }

    /// Plans `value`, the column `name` of `table`, and derives its other types from those of the inferred columns that it reads.
    fn value_of_table(
        &mut self,
        table: &str,
        name: &str,
        value: &ast::Expr,
        schema: &DFSchema,
        at: Location,
    ) -> Result<Expr> {
        let types = &self.catalog.inferred_types.kept;
        let mut others = types.of_relation(table);
        if others.is_empty() {
            return self.queries().value(value, schema, at);
        }
        let row = types.of_row(schema, &others);
        let value = self.queries().value_with(value, schema, at, &mut |bound| {
            let bound = pass_untyped_as_text(keep_local_times(bound, &row)?.data, &row)?.data;
            others.extend(row.difference(&bound).map(|(_, other)| (name.to_owned(), other)));
            Ok(bound)
        })?;
        self.catalog.inferred_types.kept.set(table, others);
        Ok(value)
    }

    fn watermark(&self, watermark: &WatermarkText, schema: &Schema) -> Result<(usize, Expr)> {
        let at = watermark.column.span.start;
        let name = normal(&watermark.column);
        let Ok(index) = schema.index_of(&name) else {
            return Err(self.text.error_at(unknown_column(&name, schema), at));
        };
        let data_type = schema.field(index).data_type();
        if !is_event_time(data_type) {
            let error = Error::invalid(format!("column '{name}' cannot be event time: it is {}", type_name(data_type)))
                .help("event time is a TIMESTAMP or TIMESTAMP_LTZ; a computed column can make one: ts AS to_timestamp_millis(ms)");
            return Err(self.text.error_at(error, at));
        }
        let row = DFSchema::try_from(schema.clone()).map_err(from_datafusion)?;
        let value = self.queries().value(&watermark.value, &row, watermark.at)?;
        let given = value
            .get_type(&row)
            .map_err(|error| self.text.datafusion_error(error, Span::new(watermark.at, watermark.at)))?;
        match given {
            DataType::Timestamp(..) if given == *data_type => Ok((index, value)),
            DataType::Timestamp(..) => Ok((index, Expr::Cast(Cast::new(Box::new(value), data_type.clone())))),
            other => {
                let error =
                    Error::invalid(format!("a watermark must be a timestamp, but this is {}", type_name(&other)))
                        .help(format!("write {name} - INTERVAL '5' SECOND, for rows that come at most 5 seconds late"));
                Err(self.text.error_at(error, watermark.at))
            }
        }
    }
}

/// The names of the columns in the records of `table` that hold UUIDs.
fn uuid_columns(table: &CreateTable) -> impl Iterator<Item = String> {
    let is_stored = |kind: &ColumnKind| !matches!(kind, ColumnKind::Computed { .. });
    table
        .columns
        .iter()
        .filter(move |column| column.is_uuid && is_stored(&column.kind))
        .map(|column| normal(&column.name))
}

/// The type in which `connector` gets a column of the `declared` type. No format has a BITMAP, but it can be printed.
fn stored_type(declared: &DataType, connector: Option<&ConnectorSpec>) -> Result<DataType> {
    if !Opaque::Bitmap.is_within(declared) {
        return Ok(declared.clone());
    }
    if connector.is_some_and(|spec| matches!(spec.name, "print" | "blackhole")) {
        return Ok(DataType::Utf8);
    }
    Err(Error::invalid("a BITMAP cannot be read from a table or written to one")
        .help("declare it BYTES: bitmap_from_bytes(…) reads it, and bitmap_to_bytes(…) writes it"))
}

/// The error for a computed column that reads the random column `name`: it would call the function again.
fn reads_random(name: &str) -> Error {
    Error::invalid(format!("a computed column cannot read '{name}', which is random"))
        .help("compute it in a view of the table")
}

/// Checks a table's options against those of its connector: unknown names and invalid values.
pub(super) fn check_options(options: &Options, connectors: &dyn Connectors) -> Vec<Error> {
    let name = match options.required(&CONNECTOR) {
        Ok(name) => name,
        Err(error) => return vec![error],
    };
    let specs = connectors.specs();
    match specs.iter().find(|spec| spec.name == name) {
        Some(spec) => options.check(&spec.declared()),
        None => {
            let names: Vec<&str> = specs.iter().map(|spec| spec.name).collect();
            vec![unknown_connector(options, name, &names)]
        }
    }
}

pub(super) fn unknown_column(name: &str, schema: &Schema) -> Error {
    let names = || schema.fields().iter().map(|field| field.name().as_str());
    let error = Error::invalid(format!("unknown column '{name}'"));
    match nearest(name, names()) {
        Some(near) => error.help(format!("did you mean '{near}'?")),
        None => error.help(format!("the columns are {}", names().collect::<Vec<_>>().join(", "))),
    }
}

/// True if keys are in a format that has schemas, and only the values have a registry.
fn lacks_key_registry(options: &Options) -> bool {
    let has_registry = |prefix| options.is_given(URL.under(prefix));
    matches!(options.text_if_given(FORMAT.under("key.")), Some("avro" | "protobuf"))
        && (has_registry("") || has_registry("value."))
        && !has_registry("key.")
}
