//! The reference of functions says what the program does.
//!
//! What follows `<!-- generated -->` in a page is made here; `UPDATE_DOCS=1` writes it.

use crate::support::documents::root;
use crate::support::snippets::run;
use highwater::connector::builtin::Builtin;
use highwater::sql::{Text, plan};
use highwater_plan::NoConnectors;
use highwater_sql::{FunctionInfo, FunctionKind, functions};
use std::collections::BTreeMap;
use std::fs;

const MARK: &str = "<!-- generated -->\n";

pub(super) fn check_page(page: &str, generated: &str) {
    let path = root().join(page);
    let text = fs::read_to_string(&path).expect("it is in the repository");
    let (introduction, found) = text.split_once(MARK).expect("the page marks its generated part");
    if found != generated {
        assert!(std::env::var_os("UPDATE_DOCS").is_some(), "{page} is not what the code says; UPDATE_DOCS=1 writes it");
        fs::write(path, format!("{introduction}{MARK}{generated}")).expect("the page can be written");
    }
}

/// Escapes the characters outside of code that Markdown would take for markup.
pub(super) fn escape(text: &str) -> String {
    let mut parts: Vec<String> = text.split('`').map(str::to_owned).collect();
    for prose in parts.iter_mut().step_by(2) {
        *prose = prose.replace('<', "\\<").replace('*', "\\*");
    }
    parts.join("`")
}

/// The functions that the table of Flink's dialect is about: those in its first column.
fn functions_that_differ_in_flink() -> Vec<String> {
    let page = fs::read_to_string(root().join("docs/reference/sql/flink-dialect.md")).expect("it is in the repository");
    let section = page.split("\n## ").find(|section| section.starts_with("What the dialect changes")).unwrap();
    let cells = section.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    let calls = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    // keywords, such as ROW, are in capitals
    calls.filter_map(|call| call.split('(').next()).map(str::to_owned).collect()
}

/// The result of each example that reads no column and does not state its result, by the name of its function.
fn evaluate_examples(functions: &[FunctionInfo]) -> BTreeMap<&str, String> {
    const VOLATILE: [&str; 4] = ["rand_integer", "random", "uuid", "version"];
    let connectors = Builtin::default();
    let needs_result = |function: &&FunctionInfo| {
        let sql = format!("SELECT {}", function.example);
        function.kind == FunctionKind::Scalar
            && !VOLATILE.contains(&function.name.as_str())
            && !sql.contains(" = ")
            && !sql.contains(" -- ")
            && plan(Text { name: "example.sql", sql: &sql }, &[], &connectors).is_ok()
    };
    let constant: Vec<&FunctionInfo> = functions.iter().filter(needs_result).collect();
    assert!(constant.len() > 140, "only {} examples are valid without a table", constant.len());
    let columns =
        Vec::from_iter(constant.iter().map(|function| format!("{} AS of_{}", function.example, function.name)));
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("examples.sql"), format!("SELECT {};", columns.join(",\n"))).unwrap();
    let (code, printed) = run("highwater run examples.sql", folder.path());
    let values: Vec<&str> = printed.lines().last().unwrap_or_default().split(" | ").map(str::trim).collect();
    assert_eq!((code, values.len()), (0, constant.len()), "{printed}");
    constant.iter().map(|function| function.name.as_str()).zip(values.into_iter().map(shorten)).collect()
}

/// Cuts long values such as hashes, and rounds fractions, whose last digits differ between platforms.
fn shorten(value: &str) -> String {
    match value.parse::<f64>() {
        Ok(number) if value.contains('.') => format!("{:?}", (number * 1e4).round() / 1e4),
        _ if value.chars().count() > 32 => value.chars().take(24).chain(['…']).collect(),
        _ => value.to_owned(),
    }
}

/// Turns "Returns the sine" into "The sine", which is how most descriptions begin.
fn without_returns(about: &str) -> String {
    let Some(result) = about.strip_prefix("Returns ") else {
        return about.to_owned();
    };
    let mut characters = result.chars();
    let first = characters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(characters).collect()
}

/// True for windows and scalar functions with several arguments. For other functions, an example would only repeat the signature.
fn needs_example(function: &FunctionInfo) -> bool {
    matches!(function.kind, FunctionKind::Window | FunctionKind::Scalar) && function.signature.trim().contains(' ')
}

#[test]
fn documents_say_what_functions_there_are() {
    let functions = functions(&NoConnectors);
    let differing = functions_that_differ_in_flink();
    assert!(functions.len() > 300 && differing.len() > 30);
    let results = evaluate_examples(&functions);
    let item = |function: &FunctionInfo| {
        let FunctionInfo { name, signature, about, example, aliases, .. } = function;
        assert!(signature.to_lowercase().contains(name), "{name} has the signature of another function: {signature}");
        let mut calls = signature.lines().map(|call| format!("`{}`", call.trim())).collect::<Vec<_>>().join(", ");
        if !aliases.is_empty() {
            calls += &format!(" (`{}`)", aliases.join("`, `"));
        }
        let differs = aliases.iter().chain([name]).any(|name| differing.contains(name));
        let mentions_dialect = about.contains("Flink") && about.contains("dialect");
        let dialect = if differs || mentions_dialect { " *Flink*" } else { "" };
        assert!(!example.is_empty() && !example.contains(['\n', '`']), "{name} needs an example of one line");
        let example = match results.get(name.as_str()) {
            _ if !needs_example(function) => String::new(),
            Some(result) => format!(" `{example} -- {result}`"),
            None => format!(" `{example}`"),
        };
        format!("- {calls}{dialect}: {}.{example}\n", escape(&without_returns(about)))
    };
    let mut page = String::new();
    for (kind, heading) in [
        (FunctionKind::Window, "Windows in FROM"),
        (FunctionKind::Aggregate, "Aggregates"),
        (FunctionKind::Over, "Functions with OVER"),
        (FunctionKind::Scalar, "Scalar functions"),
    ] {
        page += &format!("\n## {heading}\n\n");
        page.extend(functions.iter().filter(|function| function.kind == kind).map(item));
    }
    assert_eq!(page.matches("\n- `").count(), functions.len(), "a kind of function has no heading");
    check_page("docs/reference/sql-functions.md", &page);
}
