//! Finds the sources and sinks of a definition. A plan lacks their connector options, so the tables are recorded during planning.

use arrow::datatypes::FieldRef;
use highwater_connector::{CONNECTOR, Lookup, OptionText, Options, Sink, SinkInput, Source, Table};
use highwater_core::access;
use highwater_core::error::Result;
use highwater_plan::shared_views::VIEW_CONNECTOR;
use highwater_plan::{Action, Connectors, Plan, Target, Trace, type_name};
use highwater_server::model::footprint::{Dataset, DatasetColumn, Footprint};
use highwater_sql::table_of_source;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

/// Connectors that remember the tables for which they are asked.
pub(super) struct Recorder<'a> {
    connectors: &'a dyn Connectors,
    /// Each table by its name, with the columns that are read of it.
    tables: RefCell<BTreeMap<String, (Table, BTreeSet<usize>)>>,
}

impl Connectors for Recorder<'_> {
    fn wrapped(&self) -> Option<&dyn Connectors> {
        Some(self.connectors)
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        self.record(table, columns);
        self.connectors.source(table, columns)
    }

    fn sink(&self, table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
        self.record(table, &[]);
        self.connectors.sink(table, input)
    }

    fn lookup(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Lookup>> {
        self.record(table, columns);
        self.connectors.lookup(table, columns)
    }
}

impl<'a> Recorder<'a> {
    pub fn new(connectors: &'a dyn Connectors) -> Self {
        Recorder { connectors, tables: RefCell::default() }
    }

    fn record(&self, table: &Table, columns: &[usize]) {
        let mut tables = self.tables.borrow_mut();
        // Inference may have opened the table with other columns before.
        let earlier = tables.remove(&table.name).filter(|(known, _)| known.schema == table.schema);
        let read = earlier.into_iter().flat_map(|(_, read)| read).chain(columns.iter().copied());
        tables.insert(table.name.clone(), (table.clone(), read.collect()));
    }

    /// The footprint of `plan`, which was made with these connectors. Its definition has this `digest`.
    pub fn footprint(&self, plan: &Plan, digest: String, uses_python: bool) -> Footprint {
        let tables = self.tables.borrow();
        let find = |name: &str| tables.get(name).or_else(|| tables.get(table_of_source(name)));
        let uses_directory = uses_python || has_relative_path(&Vec::from_iter(tables.values().map(|(table, _)| table)));
        let mut footprint = Footprint { digest, uses_directory, ..Footprint::default() };

        let mut read = BTreeSet::new();
        for (step, trace) in plan.steps.iter().zip(plan.traces()) {
            match &step.action {
                Action::Source(source) => read.extend([source.table.as_str()]),
                Action::Lookup(lookup) => read.extend([lookup.table.as_str()]),
                Action::Sink(sink) => {
                    let Some((table, _)) = find(&sink.table) else { continue };
                    let columns =
                        columns_of(table.schema.fields(), &trace, |index| !table.metadata.contains_key(&index));
                    let targets = datasets_of(table, &columns, &trace.rows()).into_iter();
                    footprint.writes.extend(targets.map(|target| Dataset { is_shared: sink.is_shared, ..target }));
                }
                Action::View(name) => footprint.views.push(Dataset {
                    table: name.clone(),
                    name: name.clone(),
                    columns: columns_of(step.schema.fields(), &trace, |_| true),
                    lineage: trace.rows(),
                    ..Dataset::default()
                }),
                _ => {}
            }
        }
        for (table, needed) in read.into_iter().filter_map(find) {
            let is_read = |index: usize| needed.contains(&index) && !table.metadata.contains_key(&index);
            footprint.reads.extend(datasets_of(
                table,
                &columns_of(table.schema.fields(), &Trace::default(), is_read),
                "",
            ));
        }
        footprint
    }
}

fn columns_of(fields: &[FieldRef], trace: &Trace, is_wanted: impl Fn(usize) -> bool) -> Vec<DatasetColumn> {
    let column = |(index, field): (usize, &FieldRef)| DatasetColumn {
        name: field.name().clone(),
        data_type: type_name(field.data_type()),
        lineage: trace.columns.get(index).cloned().unwrap_or_default(),
    };
    fields.iter().enumerate().filter(|(index, _)| is_wanted(*index)).map(column).collect()
}

/// The topics, tables or paths that `table` stands for. A generator, `print` and an HTTP endpoint have none.
fn datasets_of(table: &Table, columns: &[DatasetColumn], lineage: &str) -> Vec<Dataset> {
    if table.options.text(&CONNECTOR) == Some(VIEW_CONNECTOR) {
        let name = table.name.clone();
        return vec![Dataset { table: name.clone(), name, columns: columns.to_vec(), ..Dataset::default() }];
    }
    // The reader and the writer of a database table often log in as different users.
    let options = table
        .options
        .all()
        .map(|(name, value)| (name.to_owned(), OptionText::from(without_login(&value.text).as_str())));
    let Target { name, is_path, address } =
        Target::of(&Table::new(&table.name, Arc::clone(&table.schema), Options::new(options)));
    let connector = table.options.text(&CONNECTOR).unwrap_or_default();
    let names = if is_path && is_local(&name) && name != "-" {
        vec![access::resolve(Path::new(&name)).map_or(name, |path| path.display().to_string())]
    } else {
        name.split(';').map(|name| name.trim().to_owned()).filter(|name| !name.is_empty() && name != "-").collect()
    };
    let dataset = |name| Dataset {
        table: table.name.clone(),
        connector: connector.to_owned(),
        name,
        address: address.clone(),
        columns: columns.to_vec(),
        lineage: lineage.to_owned(),
        is_shared: false,
    };
    names.into_iter().map(dataset).collect()
}

fn without_login(value: &str) -> String {
    let parts = value.split_once("://").and_then(|(scheme, rest)| Some((scheme, rest.split_once('@')?)));
    match parts {
        Some((scheme, (login, rest))) if !login.contains('/') => format!("{scheme}://{rest}"),
        _ => value.to_owned(),
    }
}

fn is_local(path: &str) -> bool {
    !path.contains("://") && !path.starts_with("${")
}

/// True if one of the `tables` may name a file by a relative path. In doubt the answer is true, which costs only a new version.
fn has_relative_path(tables: &[&Table]) -> bool {
    let options =
        || tables.iter().flat_map(|table| table.options.all()).map(|(name, value)| (name, value.text.as_str()));
    let is_path = |name: &str| ["path", "warehouse", ".location", ".keytab"].iter().any(|end| name.ends_with(end));
    let embeds_relative_path = |value: &str| {
        let mut paths = ["${file:", "cert=", "key=", "ca="].into_iter().flat_map(|marker| value.split(marker).skip(1));
        paths.any(|path| !path.starts_with('/'))
    };
    let paths = Vec::from_iter(options().filter(|(name, _)| is_path(name)).map(|(_, path)| path));
    // A connector of the program's own may call its path anything.
    let has_unknown_path = access::has_checked_files() && paths.is_empty();
    has_unknown_path
        || paths.iter().any(|path| !path.starts_with('/') && !path.contains("://"))
        || options().any(|(_, value)| embeds_relative_path(value))
}
