//! Infers the schema of a table that declares no columns: `CREATE TABLE orders WITH ('connector' = 'file', …)`.
//!
//! Tables of databases are in a catalog, with their keys. Files of Parquet and Avro have a schema, files of CSV a header, and topics may have their schema in a registry. The fields of JSON are
//! sampled from the first records of a file, or the newest of a topic. The definition is then planned as if it had these columns. They
//! are among the plan's choices, so a restart does not sample again.

mod completion;
mod fallback;
pub(crate) mod fields;
mod stored;
mod targets;
pub(crate) mod untyped;
mod usage;

pub(crate) use fallback::{SharedSamples, plan_with_samples};

use super::Session;
use super::offline::first_unset_reference;
use super::tables::check_options;
use super::views::distinct_names;
use crate::names::values::variant_origins::Origin;
use crate::session::legacy::inference;
use crate::text::create_table::{ColumnKind, ColumnText, CreateTable, typed};
use crate::text::dialect::normal;
use crate::text::settings::Dialect;
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion_expr::LogicalPlan;
use highwater_connector::catalog::{CatalogTable, SAMPLED_KEY};
use highwater_connector::flink::translated;
use highwater_connector::{CONNECTOR, Context, Options, Sample};
use highwater_core::batch::variant::variant_type;
use highwater_core::error::{Error, Result};
use highwater_core::time::SystemClock;
use highwater_format::avro_inference;
use highwater_format::declared::with_names;
use highwater_format::inference::{Inferred, Mode, is_avro_change};
use highwater_format::variant::binary::decoded_field;
use highwater_format::{FileFormat, Format};
use highwater_plan::{Connectors, Old};
use sqlparser::ast::Query;
use sqlparser::tokenizer::Location;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Default number of records that are read: of the first files, or of each partition of a topic.
const RECORDS: usize = 1000;

/// The option with the columns that are in names of directories.
const PARTITION: &str = "partition.by";

/// The [input](highwater_plan::InferredColumns::input) of a keyed table that a query fills beside a mirror. Its columns are stored for the time when a
/// migration has broken that query.
const OF_QUERY: &str = "query";

/// Columns with their names as the data spells them.
type Columns = Vec<Field>;

impl Session<'_> {
    /// Infers the columns of `table` from its records, if it declares none but computed ones and metadata.
    ///
    /// # Errors
    /// If they cannot be inferred.
    pub fn infer_columns(&mut self, table: &mut CreateTable, connectors: &dyn Connectors) -> Result<()> {
        if let Some(inherited) = table.inherits_from.as_ref().and_then(|base| self.inferred.get(base)) {
            let own = std::mem::take(&mut table.columns);
            let is_new = |column: &&ColumnText| own.iter().all(|own| normal(&own.name) != normal(&column.name));
            table.columns = inherited.iter().filter(is_new).chain(&own).cloned().collect();
            let base = self.choices.columns.get(table.inherits_from.as_deref().unwrap_or_default());
            base.into_iter().for_each(|base| table.add_inferred_options(&base.options));
            let others = &mut self.catalog.inferred_types.kept;
            let mut inherited = others.of_relation(table.inherits_from.as_deref().unwrap_or_default());
            inherited.retain(|column, _| own.iter().all(|own| normal(&own.name) != *column));
            others.set(&normal(&table.name), inherited);
            if let Some(base) = table.inherits_from.as_ref().and_then(|base| self.definitions.get(base)) {
                let names = with_names(&base.schema);
                table.take_catalog_key(&Vec::from_iter(
                    base.primary_key.iter().map(|index| names.field(*index).name().as_str()),
                ));
            }
        }
        let has_metadata = table.query.is_none() && table.lacks_physical_columns() && !table.infers_columns();
        if !(table.infers_columns() || has_metadata) || self.is_declared(&normal(&table.name)) {
            return Ok(());
        }
        // wrong options are reported when the table is created
        let options = self.valid_options(table, connectors);
        let (name, at) = (normal(&table.name), table.name.span.start);
        if let Some(query) = &table.query {
            let beside_mirror = !self.mirrors.mirrors.is_empty() && !table.primary_key.is_empty();
            let columns = match self.columns_of_query(query, at) {
                Ok((mut columns, text_types)) => {
                    if let Some(options) = &options {
                        self.choose_target_types(&name, &mut columns, text_types, options, connectors)?;
                    }
                    columns
                }
                // Its INSERT has the same error, and is set aside if a migration is the cause.
                Err(error) => self.chosen_columns(&name, OF_QUERY).filter(|_| beside_mirror).ok_or(error)?,
            };
            if beside_mirror && let Ok(columns) = stored::inferred_columns(OF_QUERY, &columns) {
                self.choices.columns.insert(name, columns);
            }
            return self.declare(table, columns, false);
        }
        let Some(options) = options else {
            let Some(error) = first_unset_reference(&table.options).filter(|_| self.is_offline) else { return Ok(()) };
            let error = error.within(format!("inferring the columns of table \"{name}\""));
            let error = error.help("set it, or declare the columns after the table's name: (id BIGINT, …)");
            return self.leave_out(table, self.text.error_at(error, at), connectors);
        };
        let input = self.input_digest(&name, &options);
        // Databases and lakes have no format. They are asked at each start, because their own schema decides what can be read.
        let is_stored = format_name(&options).is_some();
        if has_metadata && !self.infers_beside_metadata(&name) {
            return Ok(());
        }
        let mut key = String::new();
        let found = match self.chosen_columns(&name, &input).filter(|_| is_stored) {
            Some(columns) => self.grown_columns(&name, columns),
            None => match sample(&options, self.settings.inference_sample.unwrap_or(RECORDS), connectors) {
                Ok(Sample::Table(described)) => return self.declare_from_catalog(table, described, &options),
                sample => {
                    let sampled = sample
                        .inspect(|sample| key = sampled_key(sample))
                        .and_then(|sample| self.columns_of_sample(sample, &options, &name));
                    self.choose_complete_columns(&name, &input, sampled, &options, connectors)
                }
            },
        };
        let found = found
            .or_else(|error| if has_metadata { self.keep_only_metadata(&name, &input, &error) } else { Err(error) });
        if is_stored && found.is_ok() {
            self.store_columns(&name);
            table.add_inferred_options(&self.choices.columns[&name].options);
        }
        let columns = match found {
            Ok(columns) if !columns.is_empty() => columns,
            // computed columns can be enough, as in a table that counts lines and needs only the processing time
            Ok(_) if !table.columns.is_empty() => return Ok(()),
            Ok(_) => {
                let error = Error::invalid(format!(
                    "table \"{name}\" declares no columns, and its records have no field names to infer them from"
                ));
                let help = match options.file_format("") {
                    Ok(FileFormat::Records(Format::Csv(_))) => {
                        "declare them after the table's name: (id BIGINT, …); or set 'csv.header' = 'true', if the first line of a file has them"
                    }
                    _ => "declare them after the table's name: (id BIGINT, …)",
                };
                return Err(self.text.error_at(error.help(help), at));
            }
            Err(error) => {
                let error = error.within(format!("inferring the columns of table \"{name}\""));
                let error = match error.advice() {
                    Some(_) => error,
                    None => error.help("declare them after the table's name: (id BIGINT, …)"),
                };
                return self.leave_out(table, self.text.error_at(error, at), connectors);
            }
        };
        self.declare(table, columns, !self.catalog.rules.has(Old::LooseInference))?;
        self.note_other_types(&name, &options);
        table.take_catalog_key(&Vec::from_iter(key.lines()));
        table.columns_inferred = true;
        let origin = if table.catalog.is_some() {
            "those that the catalog has now"
        } else {
            "inferred from its records at the first start"
        };
        self.notes.push(format!(
            "table \"{name}\": its columns are {origin}; `highwater show tables … --format sql` prints them"
        ));
        Ok(())
    }

    fn valid_options(&self, table: &CreateTable, connectors: &dyn Connectors) -> Option<Options> {
        let dialect = self.catalog.dialect() == Dialect::Flink;
        let translated = translated(table.options.clone(), dialect, connectors.specs());
        let options =
            Options::new(translated.options).with_presets(translated.presets).with_table_name(table.users_name());
        (translated.wrong.is_empty() && check_options(&options, connectors).is_empty()).then_some(options)
    }

    /// See [`InferredColumns::input`](highwater_plan::InferredColumns::input). Addresses and credentials are left out, because they change while the data stays the same.
    fn input_digest(&self, table: &str, options: &Options) -> String {
        let selects_data = |name: &str| {
            let name = name.strip_prefix("value.").unwrap_or(name);
            ["connector", "path", "topic", "topic-pattern", "table-name", "format", "avro.schema", "schema.registry.id"]
                .contains(&name)
                || ["csv.", "protobuf."].iter().any(|prefix| name.starts_with(prefix))
        };
        let digest = |is_lossy: bool| {
            let mut digest = blake3::Hasher::new();
            digest.update(&[is_lossy, self.catalog.rules.has(Old::LooseInference)].map(u8::from));
            for (name, option) in options.all().filter(|(name, _)| selects_data(name)) {
                digest.update(format!("{name}\0{}\0", option.text).as_bytes());
            }
            if let Some(records) = self.settings.inference_sample {
                digest.update(records.to_string().as_bytes());
            }
            digest.finalize().to_hex()[..16].to_owned()
        };

        // Columns that were stored under a retired setting have it in their digest, and must not be inferred again.
        let lossy = digest(true);
        let is_lossy = self.samples.borrow().chosen.get(table).is_some_and(|chosen| chosen.input.ends_with(&lossy));
        if is_lossy { lossy } else { digest(false) }
    }

    /// The columns that a checkpoint or an earlier attempt at planning has for table `name` with this `input`.
    fn chosen_columns(&self, name: &str, input: &str) -> Option<Columns> {
        let samples = self.samples.borrow();
        stored::decode(&samples.chosen.get(name).filter(|chosen| chosen.input == input)?.columns)
    }

    /// Chooses `columns` for table `name`, unless it has some already.
    fn choose_columns(&self, name: &str, input: &str, columns: Columns) -> Result<Columns> {
        if let Some(chosen) = self.chosen_columns(name, input) {
            return Ok(chosen);
        }
        self.samples.borrow_mut().chosen.insert(name.to_owned(), stored::inferred_columns(input, &columns)?);
        Ok(columns)
    }

    /// Adds the chosen columns of table `name` to the choices that checkpoints store.
    fn store_columns(&mut self, name: &str) {
        self.choices.columns.insert(name.to_owned(), self.samples.borrow().chosen[name].clone());
    }

    /// Gives `table` the columns of `described`, and its key unless it declares one.
    fn declare_from_catalog(
        &mut self,
        table: &mut CreateTable,
        described: CatalogTable,
        options: &Options,
    ) -> Result<()> {
        let columns = catalog_columns(&described, !self.catalog.rules.has(Old::LossyInference));
        let columns =
            self.with_lossy_types(&normal(&table.name), columns, || Ok(catalog_columns(&described, false)))?;
        self.note_rich_types(&columns, options);
        self.declare(table, columns, false)?;
        self.catalog.inferred_tables.insert(normal(&table.name), Origin::Database);
        table.add_catalog_table(&CatalogTable { columns: Vec::new(), ..described })?;
        table.columns_inferred = true;
        self.notes.push(format!(
            "table \"{}\": its columns are those that the database has now; `highwater show tables … --format sql` prints them",
            normal(&table.name)
        ));
        Ok(())
    }

    /// The columns that `sample` shows of table `name` with `options`. There are none if its records have no field names.
    fn columns_of_sample(&mut self, sample: Sample, options: &Options, name: &str) -> Result<Columns> {
        if self.catalog.rules.has(Old::LooseInference) {
            return inference::columns(sample);
        }
        let usage = usage::of(self.text.sql);
        let mode = if self.catalog.rules.has(Old::LossyInference) { Mode::Legacy } else { Mode::Lossless(&usage) };
        let (columns, inferred) = infer(&sample, options, mode)?;
        inferred.log_warnings(&format!("table \"{name}\""));
        self.with_lossy_types(name, columns, || Ok(infer(&sample, options, Mode::Legacy)?.0))
    }

    /// The columns that `query`, which fills a table at `start`, gives, and their [types as text](Session::text_types).
    fn columns_of_query(&self, query: &Query, start: Location) -> Result<(Columns, Vec<DataType>)> {
        // the INSERT optimises the query, and so checks it
        match self.queries().plan_unchecked(query, start).map(|plan| self.columns_of_plan(query, plan)) {
            Some(Ok(columns)) => Ok(columns),
            _ => self.columns_of_plan(query, self.queries().plan(query, start)?),
        }
    }

    fn columns_of_plan(&self, query: &Query, plan: LogicalPlan) -> Result<(Columns, Vec<DataType>)> {
        let mut casing = self.casing.clone();
        casing.note_query(query);
        let speller = self.catalog.spellings.speller(query, Some(&plan));
        let column = |(index, field): (usize, &FieldRef)| {
            let is_restored = self.catalog.rules.has(Old::LowerCaseFields);
            let name = if is_restored { casing.typed_name(field.name()) } else { casing.derived_name(field) };
            Field::new(name, speller.column_type(&plan, index, field.data_type()), true)
        };
        let schema = self.queries().result_schema(&plan)?;
        let mut columns: Columns = schema.fields().iter().enumerate().map(column).collect();
        let names = distinct_names(&plan).unwrap_or_default().into_iter().zip(plan.schema().fields());
        for (own, (distinct, field)) in columns.iter_mut().zip(names) {
            own.set_name(format!("{}{}", own.name(), &distinct[field.name().len()..]));
        }
        Ok((columns, self.text_types(&plan)))
    }

    /// Adds `columns` before those of `table`.
    fn declare(&mut self, table: &mut CreateTable, columns: Columns, is_inferred: bool) -> Result<()> {
        let computed = std::mem::take(&mut table.columns);
        let directories = table.options.get(PARTITION).map(|option| option.text.clone()).unwrap_or_default();
        // only directories that were found can have a name such as `day(ts)`
        let is_transform =
            |name: &str| name.ends_with(')') && (table.query.is_some() || !table.options.contains_key("path"));
        let directories = directories.split(';').map(str::trim).filter(|name| !name.is_empty() && !is_transform(name));
        let mut all = columns;
        for name in directories {
            if !all.iter().any(|column| column.name().eq_ignore_ascii_case(name)) {
                all.push(Field::new(name, DataType::Utf8, true));
            }
        }
        let columns = typed::columns_of(&all, !self.catalog.rules.has(Old::LooseInference));
        table.columns = columns.map_err(|error| self.text.error_at(error, table.name.span.start))?;
        table
            .columns
            .retain(|own| !computed.iter().any(|column| normal(&column.name).eq_ignore_ascii_case(&own.name.value)));
        table.columns.iter_mut().for_each(|column| column.is_inferred = is_inferred);
        if is_inferred {
            self.catalog.inferred_tables.insert(normal(&table.name), Origin::Sample);
        }
        self.inferred.insert(normal(&table.name), table.columns.clone());
        table.columns.extend(computed);
        Ok(())
    }
}

impl CreateTable {
    /// Makes the columns `names` the key of a catalog's table, if it has them all and declares no key.
    fn take_catalog_key(&mut self, names: &[&str]) {
        if self.primary_key.is_empty() && self.catalog.as_ref().is_some_and(|entry| entry.takes_key) {
            let column =
                |name: &&str| self.columns.iter().map(|column| &column.name).find(|own| own.value == *name).cloned();
            self.primary_key = names.iter().map(column).collect::<Option<_>>().unwrap_or_default();
            self.key_trusted = !self.primary_key.is_empty();
        }
    }

    /// Adds the `options` that were inferred for the table, unless it gives them itself.
    fn add_inferred_options(&mut self, options: &BTreeMap<String, String>) {
        for (name, text) in options {
            self.options.entry(name.clone()).or_insert_with(|| text.as_str().into());
        }
    }

    /// True if the table declares no columns but computed ones and metadata.
    pub fn lacks_physical_columns(&self) -> bool {
        self.wrong.is_empty() && !self.columns.iter().any(|column| matches!(column.kind, ColumnKind::Physical { .. }))
    }

    /// True if the table declares no columns but computed ones.
    pub fn infers_columns(&self) -> bool {
        self.wrong.is_empty() && self.columns.iter().all(|column| matches!(column.kind, ColumnKind::Computed { .. }))
    }
}

/// The format of the values of a table with `options`, if its connector has formats.
fn format_name(options: &Options) -> Option<&str> {
    let given = options.all().find(|(name, _)| matches!(*name, "format" | "value.format"));
    given.map(|(_, option)| option.text.as_str())
}

/// See [`SAMPLED_KEY`].
fn sampled_key(sample: &Sample) -> String {
    let Sample::Columns(schema) = sample else { return String::new() };
    schema.metadata().get(SAMPLED_KEY).cloned().unwrap_or_default()
}

fn sample(options: &Options, records: usize, connectors: &dyn Connectors) -> Result<Sample> {
    let connector = options.text(&CONNECTOR).and_then(|name| connectors.find(name));
    connector.map_or(Ok(Sample::Nameless), |connector| connector.sample(options, records, &context()))
}

fn context() -> Context {
    Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 }
}

/// The columns of `sample`, and the warnings if they come from records.
fn infer(sample: &Sample, options: &Options, mode: Mode) -> Result<(Columns, Inferred)> {
    let is_lossless = matches!(mode, Mode::Lossless(_));
    // a connector of a program's own may have no such option
    let format = || options.format(if options.has_format("value.") { "value." } else { "" }).or(Format::named("json"));
    let of_records = |inferred: Inferred| (fields::of_kinds(&inferred.columns, is_lossless), inferred);
    let columns = match sample {
        Sample::Records(records) => return Inferred::from_records(records, &format()?, mode).map(of_records),
        Sample::Files(files, format) => return Inferred::from_files(files, format, mode).map(of_records),
        Sample::Avro(schema) if is_avro_change(schema) && !format()?.changes() => {
            let error = Error::invalid("its records are changes as Debezium writes them");
            return Err(error.help("read a topic as 'debezium-avro', or declare the columns op, before and after"));
        }
        Sample::Avro(schema) => {
            fields::supported(&avro_inference::columns_of(schema, is_avro_change(schema), is_lossless)?)
        }
        Sample::Columns(schema) if is_lossless => {
            fields::supported(&schema.fields().iter().map(decoded_field).collect())
        }
        Sample::Columns(schema) => fields::supported(schema.fields()),
        Sample::Table(table) => catalog_columns(table, is_lossless),
        Sample::Nameless => Vec::new(),
    };
    Ok((columns, Inferred::default()))
}

/// The columns of a database's `table`. Those of JSON are texts, unless it `has_variants`.
fn catalog_columns(table: &CatalogTable, has_variants: bool) -> Columns {
    let fields = table.columns.iter().map(|column| {
        let is_json = matches!(column.native_type.as_deref(), Some("json" | "jsonb"));
        let is_variant = has_variants && is_json && !table.key.contains(&column.name);
        Field::new(&column.name, if is_variant { variant_type() } else { column.data_type.clone() }, true)
    });
    fields.collect()
}
