//! Expands `CREATE MIRROR` into statements: for each table of the database that its patterns match, a table to read it, one to write its copy,
//! and an INSERT. The topics of a cluster are such tables, too. The catalog is read whenever the pipeline is planned, so each start finds the tables and columns that exist then.

mod idle_sinks;
mod patterns;
mod placeholders;
mod targets;
mod topics;
mod trial;

pub(crate) use topics::is_of_topics;

use super::offline::first_unset_reference;
use super::tables::check_options;
use crate::text::create_mirror::CreateMirror;
use crate::text::create_table::CreateTable;
use crate::text::dialect::normal;
use crate::text::place::Text;
use crate::text::statements::parse_generated;
use crate::text::written::written_name;
use crate::text::{Kind, Statement};
use arrow::datatypes::DataType;
use highwater_connector::catalog::{
    ADDED_COLUMNS, AUTO_CREATE, CREATED_TYPE, Catalog, CatalogColumn, CatalogTable, DescribedTable, KnownTable,
    NO_TABLE, PRODUCER_GROUP, TABLE_VERSION, qualified,
};
use highwater_connector::flink::translated;
use highwater_connector::mirror_copy::MirrorCopy;
use highwater_connector::schema_change::TableSchema;
use highwater_connector::table_status::TableStatus;
use highwater_connector::{CONNECTOR, Connector, Context, OptionSpec, OptionText, Options, Preset, Takes};
use highwater_core::error::{Cause, Error, ErrorKind, Result};
use highwater_core::time::SystemClock;
use highwater_plan::mirrors::{Mirror as FollowedMirror, RefusedCopy, SharedFilter, digest_of};
use highwater_plan::{Choices, Connectors, Plan};
use patterns::{ColumnPattern, TablePatterns};
use sqlparser::ast::Ident;
use sqlparser::tokenizer::Span;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use topics::METADATA_COLUMNS;
use trial::Trial;

type SharedCatalog = Arc<dyn Catalog>;
type OptionTexts = BTreeMap<String, OptionText>;

const TABLE_NAME: &str = "table-name";
const STARTUP_MODE: &str = "scan.startup.mode";

/// The table in which sinks keep their markers. It is never copied.
const PROGRESS_TABLE: &str = "highwater_progress";

/// The advice for a table whose name does not fit the options after INTO.
const NAME_ADVICE: &str =
    "rename it, or leave it out with '!' in 'table-name' and copy it by a second mirror that names its target";

/// The option after FROM that names the columns to read as texts.
const TEXT_COLUMNS: &str = "text-columns";

/// The option after INTO that says what becomes of the copies of dropped tables and columns.
const ON_DROP: OptionSpec = OptionSpec::writing("on-drop", Takes::Choice(&["keep", "drop"]), Preset::Is("keep"), "");

/// What mirrors are expanded for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// A pipeline without checkpoints, which cannot continue with another plan.
    Fixed,
    /// A pipeline that follows migrations.
    Following,
    /// See [`Choices::omits_mirrored_tables`](highwater_plan::Choices::omits_mirrored_tables).
    WithoutTables,
}

/// What the plan records of the mirrors that were expanded.
#[derive(Default)]
pub(crate) struct Expanded {
    pub mirrors: Vec<FollowedMirror>,
    pub copies: Vec<MirrorCopy>,
    pub set_aside: Vec<TableStatus>,
    pub warnings: Vec<String>,
    /// See [`Choices::mirrored_tables`].
    mirrored_tables: BTreeSet<String>,
    /// The definitions of all mirrored topics, by the names of their sources.
    topics: BTreeMap<String, TableSchema>,
    /// See [`Plan::idle_sinks`].
    pub idle_sinks: BTreeSet<String>,
    /// For each of `mirrors`, the options after FROM and the place of its name.
    origins: Vec<(OptionTexts, Span)>,
}

impl Expanded {
    /// Leaves table or view `name` out of the plan because of `error`.
    pub fn set_aside(&mut self, name: &str, error: &Error) {
        let advice = error.advice().map(|advice| format!("; {advice}")).unwrap_or_default();
        self.warnings.push(format!("{name} is set aside: {error}{advice}"));
        self.set_aside.push(TableStatus::set_aside(name, error));
    }

    pub fn add_to(self, mut plan: Plan) -> Plan {
        plan.warnings.extend(self.warnings);
        plan.choices.mirrored_tables = self.mirrored_tables;
        for (source, schema) in self.topics {
            plan.choices.known_tables.entry(source).or_insert(KnownTable { schema, positions: Vec::new() });
        }
        Plan {
            mirrors: self.mirrors,
            copies: self.copies,
            set_aside: self.set_aside,
            idle_sinks: self.idle_sinks,
            ..plan
        }
    }
}

/// `statements` with each mirror replaced by those that it stands for, or by its error.
pub(crate) fn expand(
    text: Text,
    statements: Vec<Statement>,
    mode: Mode,
    choices: &Choices,
    connectors: &dyn Connectors,
) -> (Vec<Statement>, Expanded) {
    let mut expanded = Expanded::default();
    // Offline, any later statement may read a table of a mirror whose catalog is out of reach.
    let mut lacks_tables = false;
    let expand_one = |statement: Statement| match &statement.kind {
        Kind::CreateView(_) | Kind::Insert(_) | Kind::Explain(_) if lacks_tables => Vec::new(),
        Kind::CreateTable(table) if lacks_tables && table.query.is_some() => Vec::new(),
        Kind::CreateMirror(mirror) => {
            let found = Mirror::new(text, mirror, connectors)
                .and_then(|mirror| mirror.statements(mode, choices, &mut expanded));
            found.unwrap_or_else(|error| {
                let error = if error.excerpt().is_some() { error } else { text.error_over(error, mirror.name.span) };
                let is_out_of_reach = error.kind() == ErrorKind::Unavailable
                    || error.is_external()
                    || [&mirror.from, &mirror.into].into_iter().any(|side| first_unset_reference(side).is_some());
                if let Some(omissions) = connectors.omissions().filter(|_| is_out_of_reach) {
                    omissions.add_table(normal(&mirror.name), error);
                    omissions.add_query();
                    lacks_tables = true;
                    return Vec::new();
                }
                vec![Statement { start: statement.start, kind: Kind::Wrong(error, None) }]
            })
        }
        _ => vec![statement],
    };
    let statements = statements.into_iter().flat_map(expand_one).collect();
    (statements, expanded)
}

struct Mirror<'a> {
    text: Text<'a>,
    statement: &'a CreateMirror,
    connectors: &'a dyn Connectors,
    /// The options of both sides under Highwater's names.
    from: OptionTexts,
    into: OptionTexts,
    /// None if the connector has no catalog whose changes can be followed.
    catalog: Option<SharedCatalog>,
}

impl<'a> Mirror<'a> {
    fn new(text: Text<'a>, statement: &'a CreateMirror, connectors: &'a dyn Connectors) -> Result<Self> {
        let mut from = statement.from.clone();
        from.remove(TEXT_COLUMNS);
        if is_of_topics(&from) {
            from.retain(|name, _| name != TABLE_NAME && name != METADATA_COLUMNS);
        }
        let mut into = statement.into.clone();
        into.remove(ON_DROP.name);
        let [mut from, into] = [from, into].map(|side| translated(side, false, connectors.specs()));
        let mut wrong = [from.wrong, into.wrong].concat();
        for side in [&from.options, &into.options] {
            wrong.extend(check_options(&Options::new(side.clone()), connectors));
        }
        Error::join(wrong).map_or(Ok(()), Err)?;
        for (name, value) in from.presets {
            from.options.entry(name).or_insert(value.as_str().into());
        }
        let connector = connectors.find(text_of(&from.options, CONNECTOR.name));
        let open = |connector: &dyn Connector| connector.open_catalog(&Options::new(from.options.clone()), &context());
        let catalog = connector.map(open).transpose()?.flatten();
        Ok(Mirror { text, statement, connectors, from: from.options, into: into.options, catalog })
    }

    /// The catalog, if its tables are topics.
    fn topics(&self) -> Option<&dyn Catalog> {
        self.catalog.as_deref().filter(|catalog| catalog.infers_tables())
    }

    fn statements(&self, mode: Mode, choices: &Choices, expanded: &mut Expanded) -> Result<Vec<Statement>> {
        self.check_path()?;
        let drops = Options::new(self.statement.into.clone()).choice(&ON_DROP)? == "drop";
        if mode == Mode::WithoutTables {
            return self.placeholder();
        }
        let given = match self.topics() {
            Some(_) => self.statement.from.get(TABLE_NAME).map_or("*", |option| &option.text),
            None => text_of(&self.from, TABLE_NAME),
        };
        let patterns = Arc::new(TablePatterns::parse(given)?);
        let shared = Arc::clone(&patterns);
        let is_wanted: SharedFilter = Arc::new(move |schema: &str, name: &str, is_visible| {
            name != PROGRESS_TABLE && shared.matches(schema, name, is_visible)
        });
        self.topics().map_or(Ok(()), |catalog| self.recall_topics(catalog, choices))?;
        let mut tables = self.read_catalog(&is_wanted)?;
        let catalog = self.catalog.clone().filter(|_| mode == Mode::Following && self.follows_migrations());
        let versions = tables.iter().map(DescribedTable::version_entry).collect();
        if self.topics().is_some() {
            self.complete_topics(&mut tables, &mut expanded.topics)?;
        }
        let mut unmatched = self.read_as_texts(&mut tables)?;
        if text_of(&self.into, CONNECTOR.name) == "delta" {
            tables.iter_mut().for_each(read_times_as_texts);
        }
        if tables.is_empty() && self.topics().is_some() {
            unmatched =
                vec![Error::invalid("no topic matches").external().help("'topic-pattern' has to match the whole name")];
        } else if tables.is_empty() {
            let error = Error::invalid(format!("no table matches '{given}'")).external();
            unmatched = vec![error.help("write 'table-name' = '*', or patterns such as 'sales.*; !sales.tmp_*'")];
        }

        let has_obstacle = tables.iter().filter(|table| table.obstacle.is_some());
        let unreadable =
            has_obstacle.map(|table| (table.version_entry().0, table.table.option_value.clone())).collect();
        for table in tables.iter_mut().filter(|_| self.topics().is_none()) {
            let unreadable = table.obstacle.take().filter(|_| catalog.is_some());
            table.obstacle = self.find_obstacle(table).or(unreadable);
        }
        let mut trial = Trial::new(self);
        trial.check_tables(&mut tables, choices.mirror_definition == Some(digest_of_text(self.text)));
        let refused = self.set_refused_aside(&mut tables, &mut trial, choices)?;
        self.assign_targets(&mut tables, choices, expanded)?;

        if catalog.is_none() {
            // The run would never take these tables up.
            let refusal = |table: &DescribedTable| Some(table.obstacle.clone()?.about(&table.table.option_value));
            let advise_store = |error: Error| match error.advice().map(str::to_owned) {
                Some(advice) if self.follows_migrations() && mode == Mode::Fixed => error
                    .help(format!("{advice}; or SET 'checkpoint_store', and the mirror starts without it"))
                    .with_cause(Cause::NoCheckpointStore),
                _ => error,
            };
            Error::join(unmatched.into_iter().chain(tables.iter().filter_map(refusal)).map(advise_store).collect())
                .map_or(Ok(()), Err)?;
        } else {
            expanded.warnings.extend(unmatched.iter().map(|error| format!("mirror {}: {error} yet", self.name())));
            tables.retain(|table| {
                table.obstacle.as_ref().inspect(|error| expanded.set_aside(&table.table.option_value, error)).is_none()
            });
        }
        tables.iter().try_for_each(|table| self.check_copy_is_not_read(&table.table, &patterns))?;

        let mut statements = if tables.is_empty() { self.placeholder()? } else { Vec::new() };
        let mut schemas = BTreeMap::new();
        for DescribedTable { table, schema, version, .. } in tables {
            let copy = self.copy_of(table, &schema, catalog.is_some().then_some(version.as_str()))?;
            statements.extend(self.copy_statements(&copy.table, copy.from.clone(), self.copy_options(&copy.table)?)?);
            schemas.insert(copy.source.clone(), schema);
            expanded.copies.push(copy);
        }
        if let Some(catalog) = catalog {
            let keeps_removed_rows = text_of(&self.from, "scan.truncate") == "ignore";
            let name = self.name();
            expanded.origins.push((self.from.clone(), self.statement.name.span));
            expanded.mirrors.push(FollowedMirror {
                name,
                catalog,
                is_wanted,
                versions,
                schemas,
                unreadable,
                refused,
                drops,
                keeps_removed_rows,
            });
        }
        Ok(statements)
    }

    /// The two sides of `table`, whose migrations are followed if it has a `version`.
    fn copy_of(&self, table: CatalogTable, schema: &TableSchema, version: Option<&str>) -> Result<MirrorCopy> {
        let from = self.source_options(&table, schema, version);
        let into = translated(self.copy_options(&table)?, false, self.connectors.specs()).options;
        let [source, sink] = ["from", "into"].map(|side| self.declared_name(&table, side));
        Ok(MirrorCopy { table, source, sink, from, into })
    }

    /// Gives an obstacle to those of `tables` whose copies a start has found [refused](Choices::refused_copies), and returns these.
    fn set_refused_aside(
        &self,
        tables: &mut [DescribedTable],
        trial: &mut Trial,
        choices: &Choices,
    ) -> Result<Vec<RefusedCopy>> {
        let mut refused = Vec::new();
        for table in tables.iter_mut().filter(|table| table.obstacle.is_none() && !choices.refused_copies.is_empty()) {
            let copy = self.copy_of(table.table.clone(), &table.schema, Some(&table.version))?;
            let digest = digest_of(&copy);
            let Some(TableStatus { reason, advice, .. }) = choices.refused_copies.get(&digest) else { continue };
            table.obstacle = Some(advice.iter().cloned().fold(Error::invalid(reason.clone()), Error::help));
            let sink = trial.plan_sink(&copy.table)?;
            let into = highwater_connector::Table::of_records(&copy.sink, copy.sink_options());
            let target = highwater_plan::Target::of(&into);
            refused.push(RefusedCopy { digest, sink, target, is_shared: copy.is_shared(), source: copy.source });
        }
        Ok(refused)
    }

    /// False if the mirror ends by itself, or is told to keep the columns with which it starts.
    fn follows_migrations(&self) -> bool {
        // Even a backlog of records has new fields.
        if self.topics().is_some() {
            return true;
        }
        text_of(&self.from, STARTUP_MODE) != "snapshot"
            && text_of(&self.from, "scan.bounded.mode") != "latest-offset"
            && text_of(&self.from, ADDED_COLUMNS.name) != "ignore"
    }

    fn copy_statements(&self, table: &CatalogTable, from: OptionTexts, into: OptionTexts) -> Result<Vec<Statement>> {
        let [source, sink] = ["from", "into"].map(|side| self.declared_name(table, side));
        let mut read = self.declare(&source, table, from)?;
        if self.topics().is_some() {
            self.mark_columns(&mut read)?;
        }
        let create =
            |table| Statement { start: self.statement.name.span.start, kind: Kind::CreateTable(Box::new(table)) };
        Ok(vec![
            create(read),
            create(self.declare(&sink, table, into)?),
            self.parse(&format!("INSERT INTO {} SELECT * FROM {}", written_name(&sink), written_name(&source)))?,
        ])
    }

    /// The statements that keep a mirror without tables running.
    fn placeholder(&self) -> Result<Vec<Statement>> {
        let table = CatalogTable {
            schema: "no".to_owned(),
            name: "tables".to_owned(),
            option_value: NO_TABLE.to_owned(),
            columns: vec![CatalogColumn { name: "id".to_owned(), data_type: DataType::Int32, native_type: None }],
            key: vec!["id".to_owned()],
        };
        let into = [(CONNECTOR.name.to_owned(), "blackhole".into())].into();
        self.copy_statements(&table, self.source_options(&table, &TableSchema::default(), Some(NO_TABLE)), into)
    }

    fn name(&self) -> String {
        normal(&self.statement.name).replace('.', "_")
    }

    /// The name of the table that the mirror declares for `table`. `side` is `from` for the source and `into` for the sink.
    fn declared_name(&self, table: &CatalogTable, side: &str) -> String {
        format!("{}_{side}_{}", self.name(), qualified(&(table.schema.clone(), table.name.clone()))).replace('.', "_")
    }

    /// The tables that match.
    fn read_catalog(&self, is_wanted: &SharedFilter) -> Result<Vec<DescribedTable>> {
        if let Some(catalog) = &self.catalog {
            return catalog.describe(is_wanted.as_ref());
        }
        let from = Options::new(self.from.clone());
        let no_catalog =
            || from.wrong(&CONNECTOR, "it has no catalog of tables").help("mirror 'postgres', 'mysql' or 'kafka'");
        let connector = self.connectors.find(text_of(&self.from, CONNECTOR.name)).ok_or_else(no_catalog)?;
        let tables = connector.catalog(&from, is_wanted.as_ref(), &context())?.ok_or_else(no_catalog)?;
        let describe =
            |table| DescribedTable { table, schema: Default::default(), version: String::new(), obstacle: None };
        Ok(tables.into_iter().map(describe).collect())
    }

    /// Gives type STRING to the columns that [`TEXT_COLUMNS`] names. Returns an error for each pattern that matches none.
    fn read_as_texts(&self, tables: &mut [DescribedTable]) -> Result<Vec<Error>> {
        let mut unmatched = Vec::new();
        for text in patterns::list(text_of(&self.statement.from, TEXT_COLUMNS)) {
            let pattern = ColumnPattern::parse(text)?;
            let mut is_found = false;
            for DescribedTable { table, schema, .. } in tables.iter_mut() {
                let declared = table.columns.iter_mut().map(|column| (&column.name, &mut column.data_type));
                let stored = schema.columns.iter_mut().map(|column| (&column.name, &mut column.data_type));
                for (name, data_type) in declared.chain(stored) {
                    if pattern.matches(&table.schema, &table.name, name) {
                        *data_type = DataType::Utf8;
                        is_found = true;
                    }
                }
            }
            if !is_found {
                let error = Error::invalid(format!("no column matches '{text}' of option '{TEXT_COLUMNS}'"));
                unmatched.push(error.help("write patterns such as 'orders.valid_to; *_until'"));
            }
        }
        Ok(unmatched)
    }

    /// Refuses single files as copies: such a file appears when its input ends.
    fn check_path(&self) -> Result<()> {
        let (path, ends) = (text_of(&self.into, "path"), text_of(&self.from, STARTUP_MODE) == "snapshot");
        if text_of(&self.into, CONNECTOR.name) != "file" || path.ends_with('/') || ends {
            return Ok(());
        }
        Err(Error::invalid(format!("'{path}' is one file, which would appear when the mirror ends"))
            .help("end the path with /, as in 'out/{table}/'"))
    }

    /// The reason why a table's changes cannot be applied to its copy: its key is not copied, or it has none and the target needs one.
    fn find_obstacle(&self, DescribedTable { table, .. }: &DescribedTable) -> Option<Error> {
        let leave_out = format!("leave it out with '; !{}.{}' in 'table-name'", table.schema, table.name);
        let is_copied = |name: &String| table.columns.iter().any(|column| column.name == *name);
        if table.columns.is_empty() || !table.key.iter().all(is_copied) {
            return Some(Error::invalid("it has no columns or a generated key, which its log lacks").help(leave_out));
        }
        let connector = text_of(&self.into, CONNECTOR.name);
        let applies_changes = self.takes(&self.into, &AUTO_CREATE);
        let needs_key = connector == "upsert-kafka" || (applies_changes && !self.only_adds());
        (table.key.is_empty() && needs_key).then(|| {
            Error::invalid("it has no primary key, so its changes cannot be applied").help(format!(
                "add one, or {leave_out}; a second mirror with 'scan.changes' = 'inserts' copies its new rows"
            ))
        })
    }

    /// True if no updates or deletions are read.
    fn only_adds(&self) -> bool {
        if self.topics().is_some() {
            let is_changelog =
                ["format", "value.format"].iter().any(|name| text_of(&self.from, name).starts_with("debezium"));
            return !is_changelog && text_of(&self.from, "scan.changelog") != "upsert";
        }
        text_of(&self.from, "scan.changes") == "inserts" || text_of(&self.from, STARTUP_MODE) == "snapshot"
    }

    /// True if the connector in `options` has `option`.
    fn takes(&self, options: &OptionTexts, option: &OptionSpec) -> bool {
        let connector = options.get(CONNECTOR.name).and_then(|name| self.connectors.find(&name.text));
        connector.is_some_and(|connector| connector.spec().options.iter().any(|own| own.name == option.name))
    }

    /// The options of the source of `table`, whose migrations are followed if it has a `version`.
    fn source_options(&self, table: &CatalogTable, schema: &TableSchema, version: Option<&str>) -> OptionTexts {
        let mut options = self.from.clone();
        self.topics().into_iter().for_each(|catalog| catalog.source_options(schema, &mut options));
        options.entry(TABLE_NAME.into()).and_modify(|option| option.text.clone_from(&table.option_value));
        if let Some(version) = version {
            options.insert(TABLE_VERSION.name.into(), version.into());
        } else if self.takes(&options, &ADDED_COLUMNS) {
            options.entry(ADDED_COLUMNS.name.into()).or_insert("restart".into());
        }
        options
    }

    /// The options after INTO, with the names of `table` in place of `{schema}` and `{table}`.
    fn with_names(&self, table: &CatalogTable) -> Result<OptionTexts> {
        let mut options = self.statement.into.clone();
        options.remove(ON_DROP.name);
        let connector = self.connectors.find(text_of(&self.into, CONNECTOR.name));
        let quote = |name: &str| connector.as_ref().map_or(name.to_owned(), |connector| connector.quoted_name(name));
        for (name, option) in &mut options {
            option.text = placeholders::fill(name, &option.text, [&table.schema, &table.name], &quote)?;
        }
        // Connector 'filesystem' takes a path for a directory unless it has a wildcard, which a name may contain.
        if let Some(path) = options.get_mut("path")
            && text_of(&self.into, "path").ends_with('/')
            && !path.text.ends_with('/')
            && path.text.contains(['*', '?', '['])
        {
            path.text.push('/');
        }
        Ok(options)
    }

    fn copy_options(&self, table: &CatalogTable) -> Result<OptionTexts> {
        let mut options = self.with_names(table)?;
        let differs_by_table = |(name, option): (&String, &OptionText)| {
            (name.starts_with("sink.") || name.starts_with("properties."))
                && options.get(name).is_some_and(|own| own.text != option.text)
        };
        if self.takes(&self.into, &PRODUCER_GROUP) && !self.statement.into.iter().any(differs_by_table) {
            options.entry(PRODUCER_GROUP.name.into()).or_insert(normal(&self.statement.name).as_str().into());
        }
        if !self.takes(&self.into, &AUTO_CREATE) {
            return Ok(options);
        }
        let creates = options.entry(AUTO_CREATE.name.into()).or_insert("true".into()).text == "true";
        if creates && text_of(&self.into, CONNECTOR.name) == text_of(&self.from, CONNECTOR.name) {
            for (column, native_type) in
                table.columns.iter().filter_map(|column| Some((column, column.native_type.as_ref()?)))
            {
                options.entry(CREATED_TYPE.of(&column.name).name.into_owned()).or_insert(native_type.as_str().into());
            }
        }
        Ok(options)
    }

    fn declare(&self, name: &str, table: &CatalogTable, options: OptionTexts) -> Result<CreateTable> {
        let mut declared = CreateTable::new(Ident::with_quote_and_span('"', self.statement.name.span, name));
        declared.add_catalog_table(table)?;
        declared.options = options;
        Ok(declared)
    }

    fn parse(&self, sql: &str) -> Result<Statement> {
        parse_generated(self.text, sql, self.statement.name.span)
    }
}

fn context() -> Context {
    Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 }
}

/// See [`Choices::mirror_definition`].
pub(crate) fn digest_of_text(text: Text) -> String {
    blake3::hash(text.sql.as_bytes()).to_hex()[..16].to_owned()
}

/// Gives type STRING to the times of day in a table, for which Delta Lake has no type.
fn read_times_as_texts(DescribedTable { table, schema, .. }: &mut DescribedTable) {
    let declared = table.columns.iter_mut().map(|column| &mut column.data_type);
    for data_type in declared.chain(schema.columns.iter_mut().map(|column| &mut column.data_type)) {
        let element = if let DataType::List(item) = &*data_type { item.data_type() } else { &*data_type };
        if matches!(element, DataType::Time64(_)) {
            *data_type = DataType::Utf8;
        }
    }
}

/// The value of option `name`; empty if it is not given.
fn text_of<'a>(options: &'a OptionTexts, name: &str) -> &'a str {
    options.get(name).map_or("", |option| &option.text)
}
