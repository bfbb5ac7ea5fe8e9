//! `highwater show tables` and `highwater show functions`: the names that a query can use.

use super::definition::{Definition, all, read_definition};
use crate::cli::{print_data, print_line};
use clap::{Args, ValueEnum};
use comfy_table::{ColumnConstraint, ContentArrangement, presets};
use highwater_core::error::{Error, Result, nearest};
use highwater_core::terminal::visible;
use highwater_plan::Connectors;
use highwater_sql::{self as sql, FunctionInfo, Relation, Text, graph};
use serde_json::{Value, json};
use std::io::IsTerminal;
use std::path::Path;

/// Arguments of `show tables`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    definition: Definition,
    /// Format of the list
    #[arg(long, value_enum, default_value_t = TablesFormat::Text)]
    format: TablesFormat,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum TablesFormat {
    /// A list of columns for each table
    Text,
    /// Machine-readable JSON
    Json,
    /// A CREATE TABLE statement for each table, with inferred columns if it declares none
    Sql,
}

/// Arguments of `show functions`.
#[derive(Debug, Args)]
pub struct FunctionArguments {
    /// Part of a function name, or a pattern with `*`, such as `date` or `array_*`. If no name matches, the descriptions are searched. Pass a
    /// `.sql` file to list the functions that it declares
    #[arg(value_name = "PATTERN|FILE")]
    pattern: Option<String>,
    /// Format of the list
    #[arg(long, value_enum, default_value_t = Format::Text)]
    format: Format,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Format {
    /// A table
    Text,
    /// Machine-readable JSON
    Json,
}

/// Lists the tables and views of a definition, or a graph's sources, steps and sinks.
pub fn tables(arguments: &Arguments, connectors: &dyn Connectors) -> Result<()> {
    let name = arguments.definition.file.display().to_string();
    let text = read_definition(&arguments.definition.file)?;
    let text = Text { name: &name, sql: &text };
    let relations = match graph::is_graph(&name) {
        true => graph::relations(text, connectors).map_err(all)?,
        false => sql::relations(text, connectors)?,
    };
    match arguments.format {
        TablesFormat::Json => print_data(format!("{:#}", Value::from_iter(relations.iter().map(relation_json)))),
        TablesFormat::Sql => {
            let tables: Vec<&str> = relations.iter().filter_map(|table| table.declaration.as_deref()).collect();
            print_data(tables.join("\n\n"))
        }
        TablesFormat::Text if relations.is_empty() => print_line(format!("{name} declares no tables")),
        TablesFormat::Text => print_line(relations.iter().map(describe).collect::<Vec<_>>().join("\n\n")),
    }
}

/// Formats a table or view with its columns.
pub fn describe(relation: &Relation) -> String {
    let mut columns = table(["column", "type", ""]);
    for column in &relation.columns {
        let mut notes: Vec<String> = Vec::new();
        notes.extend((!column.nullable).then(|| "NOT NULL".to_owned()));
        notes.extend(column.computed.as_ref().map(|value| format!("AS {value}")));
        notes.extend(column.metadata.as_ref().map(|name| format!("METADATA {name}")));
        columns.add_row([&column.name, &column.data_type, &notes.join(", ")]);
    }
    format!("{}\n{}", headline(relation), columns.trim_fmt())
}

/// Formats the first line about a relation: `readings · table, kafka · read · PRIMARY KEY (id) · p.sql:3:1`.
fn headline(relation: &Relation) -> String {
    let mut parts = vec![match &relation.connector {
        Some(connector) => format!("{} · table, {connector}", relation.name),
        None => format!("{} · {}", relation.name, relation.kind.name()),
    }];
    parts.extend(match (relation.read, relation.written) {
        (true, true) => Some("read and written".to_owned()),
        (true, false) => Some("read".to_owned()),
        (false, true) => Some("written".to_owned()),
        (false, false) => None,
    });
    if !relation.primary_key.is_empty() {
        parts.push(format!("PRIMARY KEY ({})", relation.primary_key.join(", ")));
    }
    parts.extend(relation.watermark.as_ref().map(|watermark| format!("WATERMARK FOR {watermark}")));
    parts.push(relation.place.clone());
    visible(&parts.join(" · ")).into_owned()
}

fn relation_json(relation: &Relation) -> Value {
    let columns = relation.columns.iter().map(|column| {
        json!({
            "name": column.name,
            "type": column.data_type,
            "nullable": column.nullable,
            "computed": column.computed,
            "metadata": column.metadata,
        })
    });
    json!({
        "name": relation.name,
        "kind": relation.kind.name(),
        "connector": relation.connector,
        "columns": columns.collect::<Vec<_>>(),
        "primary_key": relation.primary_key,
        "watermark": relation.watermark,
        "read": relation.read,
        "written": relation.written,
        "declared": relation.place,
    })
}

/// Lists the functions that match the pattern.
pub fn functions(arguments: &FunctionArguments, connectors: &dyn Connectors) -> Result<()> {
    let file = arguments.pattern.as_deref().filter(|pattern| pattern.to_lowercase().ends_with(".sql"));
    let found = match file {
        Some(name) => {
            let text = read_definition(Path::new(name))?;
            let declared = sql::declared_functions(Text { name, sql: &text }, connectors)?;
            if declared.is_empty() && matches!(arguments.format, Format::Text) {
                return print_line(format!("{name} declares no functions"));
            }
            declared
        }
        None => matching(arguments.pattern.as_deref(), Vec::new(), connectors)?,
    };
    match arguments.format {
        Format::Json => {
            let function = |function: &FunctionInfo| {
                json!({
                    "name": function.name,
                    "kind": function.kind.name(),
                    "signature": function.signature,
                    "about": function.about,
                    "example": function.example,
                    "aliases": function.aliases,
                })
            };
            print_data(format!("{:#}", Value::from_iter(found.iter().map(function))))
        }
        Format::Text => print_line(function_table(&found)),
    }
}

/// The functions whose name matches `pattern`, or if there are none, those whose description contains it. `declared` ones come first.
///
/// # Errors
/// `Invalid` if no function matches.
pub fn matching(
    pattern: Option<&str>,
    declared: Vec<FunctionInfo>,
    connectors: &dyn Connectors,
) -> Result<Vec<FunctionInfo>> {
    let all: Vec<FunctionInfo> = declared.into_iter().chain(sql::functions(connectors)).collect();
    let Some(pattern) = pattern else { return Ok(all) };
    let lowercase = pattern.to_lowercase();
    let whole = lowercase.contains('*').then(|| glob::Pattern::new(&lowercase));
    let whole = whole.transpose().map_err(|error| Error::invalid(format!("'{pattern}' is not a pattern: {error}")))?;
    let fits = |name: &str| whole.as_ref().map_or_else(|| name.contains(&lowercase), |whole| whole.matches(name));
    let named = |function: &&FunctionInfo| fits(&function.name) || function.aliases.iter().any(|alias| fits(alias));
    let mut found: Vec<FunctionInfo> = all.iter().filter(named).cloned().collect();
    if found.is_empty() {
        found.extend(all.iter().filter(|function| function.about.to_lowercase().contains(&lowercase)).cloned());
    }
    if found.is_empty() {
        let error = Error::invalid(format!("no function is like '{pattern}'"));
        return Err(match nearest(&lowercase, all.iter().map(|function| function.name.as_str())) {
            Some(near) => error.help(format!("did you mean '{near}'?")),
            None => error.help("`highwater show functions` lists all of them"),
        });
    }
    Ok(found)
}

/// Formats functions as a table.
pub fn function_table(functions: &[FunctionInfo]) -> String {
    let mut table = table(["function", "kind", "call", "what it gives"]);
    for function in functions {
        let name = match function.aliases.as_slice() {
            [] => function.name.clone(),
            aliases => format!("{} ({})", function.name, aliases.join(", ")),
        };
        let about = match function.example.as_str() {
            "" => function.about.clone(),
            example => format!("{}. Example: {example}", function.about),
        };
        table.add_row([&name, function.kind.name(), &function.signature, &about]);
    }
    table.trim_fmt()
}

/// An empty table, as wide as the terminal; without a terminal its width is not limited.
pub fn table(header: impl IntoIterator<Item = impl AsRef<str>>) -> Table {
    let mut table = comfy_table::Table::new();
    table.load_style(presets::NOTHING).set_header(header.into_iter().map(|name| visible(name.as_ref()).into_owned()));
    if std::io::stdout().is_terminal() {
        table.set_content_arrangement(ContentArrangement::Dynamic);
    }
    Table(table)
}

/// A table for people, whose cells show control characters as escapes.
pub struct Table(comfy_table::Table);

impl Table {
    /// Appends a row.
    pub fn add_row(&mut self, cells: impl IntoIterator<Item = impl AsRef<str>>) {
        self.0.add_row(cells.into_iter().map(|cell| visible(cell.as_ref()).into_owned()).collect::<Vec<_>>());
    }

    /// Keeps the cells of a column from being wrapped.
    pub fn keep_unwrapped(&mut self, column: usize) {
        if let Some(column) = self.0.column_mut(column) {
            column.set_constraint(ColumnConstraint::ContentWidth);
        }
    }

    /// Number of rows, without the header.
    pub fn row_count(&self) -> usize {
        self.0.row_count()
    }

    /// The table as text, without blanks at the ends of its lines.
    pub fn trim_fmt(&self) -> String {
        self.0.trim_fmt()
    }
}

/// Width in characters of the terminal that standard error goes to; none if it is no terminal.
pub fn terminal_width() -> Option<usize> {
    comfy_table::Table::new().use_stderr().width().filter(|width| *width > 0).map(usize::from)
}
