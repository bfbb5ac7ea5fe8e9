//! Collects the repository's definitions. Paths are relative to its root, where Cargo runs tests, so no digest depends on its location.

use super::connectors::PlanningConnectors;
use highwater::error::{Error, Result};
use highwater::plan::Plan;
use highwater_plan::Choices;
use highwater_sql::scenario::{Pipeline, StatementKind, scenario};
use highwater_sql::{self as sql, RelationKind, Text, graph};
use std::collections::BTreeSet;
use std::fs;

pub struct Definition {
    /// Its name in a golden file. It has a digest of the text, so an edited definition counts as a new one.
    pub title: String,
    pub path: String,
    pub source: String,
}

impl Definition {
    fn of_file(path: &str, source: String) -> Self {
        Definition { title: format!("{path} {}", digest_of_code(&source)), path: path.to_owned(), source }
    }

    pub fn text(&self) -> Text<'_> {
        Text { name: &self.path, sql: &self.source }
    }

    pub fn plan(&self, choices: &Choices) -> Result<Plan> {
        let connectors = PlanningConnectors::for_file(&self.path);
        if graph::is_graph(&self.path) {
            graph::plan_with(self.text(), &[], choices, &connectors).map_err(|errors| Error::join(errors).unwrap())
        } else {
            sql::plan_with(self.text(), &[], choices, &connectors)
        }
    }
}

pub fn short_digest(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..8].to_owned()
}

/// `source` on one line, without its lines of comments.
fn normalize(source: &str) -> String {
    let code = source.lines().map(str::trim).filter(|line| !line.starts_with("--") && !line.starts_with('#'));
    code.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
}

fn digest_of_code(source: &str) -> String {
    short_digest(&normalize(source))
}

/// The paths and contents of the definitions that match `pattern`, in alphabetical order.
fn read_files(pattern: &str) -> Vec<(String, String)> {
    let paths = glob::glob(pattern).unwrap().map(|path| path.unwrap().display().to_string());
    let paths = paths.filter(|path| [".sql", ".yaml", ".slt"].iter().any(|extension| path.ends_with(extension)));
    let files: Vec<_> = paths.map(|path| (path.clone(), fs::read_to_string(path).unwrap())).collect();
    assert!(!files.is_empty(), "no definition matches {pattern}");
    files
}

/// The pipelines below `folders`. Of several with the same code only the first is taken.
pub fn pipelines(folders: &[&str]) -> Vec<Definition> {
    let mut seen = BTreeSet::new();
    let mut definitions = Vec::new();
    for (path, source) in folders.iter().flat_map(|folder| read_files(&format!("{folder}/**/*"))) {
        // a mirror is planned from its database, and the tests of a pipeline only name it
        let is_plannable = !source.contains("CREATE MIRROR") && !source.contains("USE PIPELINE");
        if is_plannable && seen.insert(digest_of_code(&source)) {
            definitions.push(Definition::of_file(&path, source.replace("$ADDRESS", placeholder_address(&source))));
        }
    }
    definitions
}

/// An address of the form that the connector in `source` takes. Planning does not connect to it.
fn placeholder_address(source: &str) -> &'static str {
    let uses = |connector: &str| source.contains(&format!("'connector' = '{connector}'"));
    if uses("postgres") {
        "postgres://127.0.0.1:1/released"
    } else if uses("mysql") {
        "mysql://root@127.0.0.1:1/released"
    } else if uses("kafka") || uses("redis") || uses("cassandra") {
        "127.0.0.1:1"
    } else {
        "http://127.0.0.1:1"
    }
}

/// The queries in `folder`, each with the declarations of its tables.sql.
pub fn queries_over_shared_tables(folder: &str) -> Vec<Definition> {
    let tables = fs::read_to_string(format!("{folder}/tables.sql")).unwrap();
    let queries = read_files(&format!("{folder}/*")).into_iter().filter(|(path, _)| !path.ends_with("/tables.sql"));
    queries.map(|(path, query)| Definition::of_file(&path, format!("{tables}{query}"))).collect()
}

/// The pipelines of the scenarios in `folder`. As in `highwater test`, each view that an assertion names gets a reader.
pub fn scenarios(folder: &str) -> Vec<Definition> {
    let mut definitions = Vec::new();
    for (path, source) in read_files(&format!("{folder}/*")) {
        let parsed = scenario(Text { name: &path, sql: &source }).unwrap();
        let Pipeline::Inline(mut pipeline) = parsed.pipeline else { continue };
        let mut asserted = BTreeSet::new();
        for statement in parsed.cases.iter().flat_map(|case| &case.statements) {
            if let StatementKind::Changelog(expected) | StatementKind::Content(expected) = &statement.kind {
                asserted.insert(&expected.table.name);
            }
        }
        let relations = sql::relations(Text { name: &path, sql: &pipeline }, &PlanningConnectors::for_file(&path));
        for relation in relations.unwrap() {
            if matches!(relation.kind, RelationKind::View) && asserted.contains(&relation.name) {
                pipeline.push_str(&format!("\n;{};", sql::all_rows(&relation.name)));
            }
        }
        definitions.push(Definition::of_file(&path, pipeline));
    }
    definitions
}

/// The queries with an answer in the sqllogictest files that match `pattern`.
pub fn slt_queries(pattern: &str) -> Vec<Definition> {
    let mut definitions = Vec::new();
    for (path, source) in read_files(pattern) {
        let file = path.rsplit('/').next().unwrap();
        let mut declarations = Vec::new();
        for record in source.split("\n\n") {
            let mut lines = record.lines().skip_while(|line| line.is_empty() || line.starts_with('#'));
            let header = lines.next().unwrap_or_default();
            let statement = lines.take_while(|line| *line != "----").collect::<Vec<_>>().join("\n");
            let statement = statement.trim().trim_end_matches(';');
            if header == "statement ok" && !statement.starts_with("INSERT") {
                let needs_connector = statement.starts_with("CREATE TABLE") && !statement.contains(" WITH (");
                let options = if needs_connector { " WITH ('connector' = 'memory')" } else { "" };
                declarations.push(format!("{statement}{options};\n"));
            } else if header.starts_with("query") && !header.starts_with("query error") {
                let source = add_declarations(statement, &declarations);
                let start: String = normalize(statement).chars().take(60).collect();
                let title = format!("{file} {} {}", digest_of_code(&source), start.trim_end());
                definitions.push(Definition { title, path: path.clone(), source });
            }
        }
    }
    definitions
}

/// Puts the `declarations` that `query` may need in front of it. So a new table in a file leaves the titles of other queries alone.
fn add_declarations(query: &str, declarations: &[String]) -> String {
    let split_words = |text: &str| -> Vec<String> {
        let words = text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty());
        words.map(str::to_lowercase).collect()
    };
    let mut source = format!("{query};");
    let mut used = BTreeSet::from_iter(split_words(query));
    for declaration in declarations.iter().rev() {
        let words = split_words(declaration);
        let name = match words.as_slice() {
            [_, kind, name, ..] if (kind == "table" || kind == "view") && name != "if" => Some(name),
            _ => None,
        };
        if declaration.starts_with("SET") || name.is_none_or(|name| used.contains(name)) {
            source.insert_str(0, declaration);
            used.extend(words);
        }
    }
    source
}
