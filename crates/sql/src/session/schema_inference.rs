//! Infers the schema of a table that declares no columns: `CREATE TABLE orders WITH ('connector' = 'file', …)`.
//!
//! Tables of databases are in a catalog, with their keys. Files of Parquet and Avro have a schema, files of CSV a header, and topics may have their schema in a registry. The fields of JSON are
//! sampled from the first records of a file, or the newest of a topic. The definition is then planned as if it had these columns, so the
//! plan still follows from its text and the connectors' answers.

pub(crate) mod records;
pub(crate) mod schemas;

pub use records::json_columns;
pub use schemas::avro_columns;
pub(crate) use schemas::column_type;

use super::Session;
use super::tables::check_options;
use super::views::distinct_names;
use crate::legacy::inference;
use crate::text::create_table::{ColumnKind, ColumnText, CreateTable, parse_element};
use crate::text::dialect::{DIALECT, normal};
use crate::text::nesting::parser;
use crate::text::settings::Dialect;
use crate::text::tokens::rewrite;
use crate::text::written::{loose_name, written_name};
use arrow::datatypes::FieldRef;
use datafusion_expr::LogicalPlan;
use highwater_connector::catalog::CatalogTable;
use highwater_connector::flink::translated;
use highwater_connector::{CONNECTOR, Context, Options, Sample};
use highwater_core::error::{Error, Result};
use highwater_core::time::SystemClock;
use highwater_format::inference::{Inferred, is_avro_change};
use highwater_format::{FileFormat, Format};
use highwater_plan::{Connectors, Old};
use schemas::{arrow_columns, record_columns};
use sqlparser::ast::Query;
use sqlparser::tokenizer::{Location, Token, TokenWithSpan, Tokenizer};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Number of records that are read: of the first files, or of each partition of a topic.
const RECORDS: usize = 1000;

/// The option with the columns that are in names of directories.
const PARTITION: &str = "partition.by";

/// Names and types in SQL.
type Columns = Vec<(String, String)>;

impl Session<'_> {
    /// Infers the columns of `table` from its records, if it declares none but computed ones.
    ///
    /// # Errors
    /// If they cannot be inferred.
    pub fn infer_columns(&mut self, table: &mut CreateTable, connectors: &dyn Connectors) -> Result<()> {
        if let Some(inherited) = table.inherits_from.as_ref().and_then(|base| self.inferred.get(base)) {
            let own = std::mem::take(&mut table.columns);
            let is_new = |column: &&ColumnText| own.iter().all(|own| normal(&own.name) != normal(&column.name));
            table.columns = inherited.iter().filter(is_new).chain(&own).cloned().collect();
        }
        let is_computed = |column: &ColumnText| matches!(column.kind, ColumnKind::Computed { .. });
        let declared = !table.columns.iter().all(is_computed) || self.is_declared(&normal(&table.name));
        if declared || !table.wrong.is_empty() {
            return Ok(());
        }
        if let Some(query) = &table.query {
            let columns = self.columns_of_query(query, table.name.span.start)?;
            return self.declare(table, columns, false);
        }
        let dialect = self.catalog.dialect() == Dialect::Flink;
        let translated = translated(table.options.clone(), dialect, connectors.specs());
        let options =
            Options::new(translated.options).with_presets(translated.presets).with_table_name(table.users_name());
        if !translated.wrong.is_empty() || !check_options(&options, connectors).is_empty() {
            // reported when the table is created
            return Ok(());
        }
        let context = Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 };
        let connector = options.text(&CONNECTOR).and_then(|name| connectors.find(name));
        let found = match connector.map(|connector| connector.sample(&options, RECORDS, &context)) {
            Some(Ok(Sample::Table(described))) => return self.declare_from_catalog(table, &described),
            Some(sample) => sample.and_then(|sample| self.columns_of_sample(sample, &options, &normal(&table.name))),
            None => Ok(None),
        };
        let (name, at) = (normal(&table.name), table.name.span.start);
        let columns = match found {
            Ok(Some(columns)) if !columns.is_empty() => columns,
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
                return Err(self.text.error_at(error, at));
            }
        };
        self.declare(table, columns, !self.catalog.rules.has(Old::LooseInference))?;
        table.columns_inferred = true;
        self.notes.push(format!(
            "table \"{name}\": its columns are inferred from its current records; `highwater tables … --format sql` prints them"
        ));
        Ok(())
    }

    /// Gives `table` the columns of `described`, and its key unless it declares one.
    fn declare_from_catalog(&mut self, table: &mut CreateTable, described: &CatalogTable) -> Result<()> {
        let columns = described.columns.iter().map(|column| (column.name.clone(), column_type(&column.data_type)));
        self.declare(table, columns.collect(), false)?;
        if let Some(key) = catalog_elements(described).1.filter(|_| table.primary_key.is_empty()) {
            let invalid_key = || Error::internal(format!("{key} cannot be declared"));
            let mut parser = parser().try_with_sql(&key).map_err(|_| invalid_key())?;
            parse_element(self.text, &mut parser, table).map_err(|_| invalid_key())?;
        }
        table.columns_inferred = true;
        self.notes.push(format!(
            "table \"{}\": its columns are those that the database has now; `highwater tables … --format sql` prints them",
            normal(&table.name)
        ));
        Ok(())
    }

    /// The columns that `sample` shows of table `name` with `options`. None if its records have no field names.
    fn columns_of_sample(&self, sample: Sample, options: &Options, name: &str) -> Result<Option<Columns>> {
        if self.catalog.rules.has(Old::LooseInference) {
            return inference::columns(sample);
        }
        // a connector of a program's own may have no such option
        let format =
            || options.format(if options.has_format("value.") { "value." } else { "" }).or(Format::named("json"));
        let inferred = match sample {
            Sample::Records(records) => Inferred::from_records(&records, &format()?)?,
            Sample::Avro(schema) if is_avro_change(&schema) && !format()?.changes() => {
                let error = Error::invalid("its records are changes as Debezium writes them");
                return Err(error.help("read a topic as 'debezium-avro', or declare the columns op, before and after"));
            }
            Sample::Files(files, format) => Inferred::from_files(&files, &format)?,
            Sample::Avro(schema) => return record_columns(&schema, is_avro_change(&schema), loose_name).map(Some),
            Sample::Columns(schema) => return Ok(Some(arrow_columns(&schema, loose_name))),
            Sample::Table(_) | Sample::Nameless => return Ok(None),
        };
        inferred.log_warnings(&format!("table \"{name}\""));
        Ok(Some(records::columns(&inferred, loose_name)))
    }

    /// The columns that `query`, which fills a table at `start`, gives.
    fn columns_of_query(&self, query: &Query, start: Location) -> Result<Columns> {
        // the INSERT optimises the query, and so checks it
        match self.queries().plan_unchecked(query, start).map(|plan| self.columns_of_plan(query, plan)) {
            Some(Ok(columns)) => Ok(columns),
            _ => self.columns_of_plan(query, self.queries().plan(query, start)?),
        }
    }

    fn columns_of_plan(&self, query: &Query, plan: LogicalPlan) -> Result<Columns> {
        let mut casing = self.casing.clone();
        casing.note_query(query);
        let column = |field: &FieldRef| {
            let field = casing.as_typed(field);
            (field.name().clone(), column_type(field.data_type()))
        };
        let mut columns: Columns = self.queries().result_schema(&plan)?.fields().iter().map(column).collect();
        let names = distinct_names(&plan).unwrap_or_default().into_iter().zip(plan.schema().fields());
        for ((own, _), (distinct, field)) in columns.iter_mut().zip(names) {
            own.push_str(&distinct[field.name().len()..]);
        }
        Ok(columns)
    }

    /// Adds `columns` before those of `table`.
    fn declare(&mut self, table: &mut CreateTable, columns: Columns, is_inferred: bool) -> Result<()> {
        let computed = std::mem::take(&mut table.columns);
        let directories = table.options.get(PARTITION).map(|option| option.text.clone()).unwrap_or_default();
        let directories = directories.split(';').map(str::trim).filter(|name| !name.is_empty());
        let directories = directories.map(|name| (name.to_owned(), "STRING".to_owned()));
        let mut all = columns;
        for column in directories {
            if !all.iter().any(|(name, _)| name.eq_ignore_ascii_case(&column.0)) {
                all.push(column);
            }
        }
        for (name, data_type) in &all {
            if computed.iter().any(|column| normal(&column.name).eq_ignore_ascii_case(name)) {
                continue;
            }
            let element = format!("{} {data_type}", name_among(name, all.iter().map(|(other, _)| other)));
            let invalid_column = || Error::internal(format!("the column {element} cannot be declared"));
            let mut tokens =
                Tokenizer::new(&DIALECT, &element).tokenize_with_location().map_err(|_| invalid_column())?;
            tokens.retain(|token| !matches!(token.token, Token::Whitespace(_) | Token::EOF));
            if !self.catalog.rules.has(Old::LooseInference) {
                quote_namesakes(&mut tokens);
            }
            let mut parser = parser().with_tokens_with_locations(rewrite(tokens));
            parse_element(self.text, &mut parser, table).map_err(|_| invalid_column())?;
        }
        table.columns.iter_mut().for_each(|column| column.is_inferred = is_inferred);
        self.inferred.insert(normal(&table.name), table.columns.clone());
        table.columns.extend(computed);
        Ok(())
    }
}

/// `name` as it is declared among `all` columns: in quotes if another differs from it only in case.
fn name_among<'a>(name: &str, all: impl Iterator<Item = &'a String>) -> String {
    if all.filter(|other| other.eq_ignore_ascii_case(name)).count() > 1 { written_name(name) } else { loose_name(name) }
}

/// The columns of `table` and its key, as CREATE TABLE declares them.
pub(super) fn catalog_elements(table: &CatalogTable) -> (Vec<String>, Option<String>) {
    let name = |name: &String| name_among(name, table.columns.iter().map(|column| &column.name));
    let columns =
        table.columns.iter().map(|column| format!("{} {}", name(&column.name), column_type(&column.data_type)));
    let key: Vec<String> = table.key.iter().map(name).collect();
    (columns.collect(), (!key.is_empty()).then(|| format!("PRIMARY KEY ({}) NOT ENFORCED", key.join(", "))))
}

/// Quotes the fields of a ROW in `tokens` whose names differ only in case. Without quotes they would be one name.
fn quote_namesakes(tokens: &mut [TokenWithSpan]) {
    let mut open = Vec::new();
    let mut places: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for (place, three) in tokens.windows(3).enumerate() {
        match three[0].token {
            Token::Lt => open.push(place),
            Token::Gt => open.truncate(open.len().saturating_sub(1)),
            Token::ShiftRight => open.truncate(open.len().saturating_sub(2)),
            _ => {}
        }
        if let [Token::Lt | Token::Comma, Token::Word(name), Token::Word(_)] = [0, 1, 2].map(|at| &three[at].token) {
            places.entry((open.last().copied(), name.value.to_lowercase())).or_default().push(place + 1);
        }
    }
    for place in places.into_values().filter(|places| places.len() > 1).flatten() {
        if let Token::Word(name) = &tokens[place].token {
            tokens[place].token = Token::make_word(&name.value, Some('"'));
        }
    }
}
