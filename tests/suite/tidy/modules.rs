//! Holds the order within a crate: of its top-level modules, and of its files.

use super::paths::{NamedPath, named_paths};
use super::{files_with_text, module_of};
use std::collections::{BTreeMap, BTreeSet};

/// Crates with all their top-level modules in order: each imports only from those before it.
const ORDERS: &[(&str, &[&str])] = &[
    (
        "sql",
        &[
            "text",
            "names",
            "queries",
            "planner",
            "join_order",
            "session",
            "describe",
            "fragment",
            "relations",
            "select",
            "view_query",
            "scenario",
            "graph",
        ],
    ),
    (
        "start",
        &[
            "captions",
            "tables",
            "suspect",
            "repairs",
            "custom_state",
            "changed_inputs",
            "changed_sinks",
            "comparison",
            "backfill",
            "options",
            "beginning",
            "lowered_watermarks",
            "changed_schemas",
            "obstacles",
            "inheritance",
            "unpublished",
            "lost_future",
            "stored",
            "prepare",
            "fit",
        ],
    ),
    (
        "runtime",
        &[
            "metrics",
            "process",
            "epochs",
            "legacy",
            "context",
            "exchange",
            "spill",
            "state",
            "steps",
            "collections",
            "checkpointing",
            "sink",
            "source",
            "materialized",
            "backfill",
            "startup",
            "handover",
            "coordinator",
            "dataflow",
            "worker",
            "views",
            "run",
            "replay",
            "simulate",
        ],
    ),
    (
        "server",
        &[
            "problem",
            "tokens",
            "child",
            "shared_views",
            "restarts",
            "cluster",
            "model",
            "diagnosis",
            "scaling",
            "http",
            "admin_socket",
            "node",
            "definition",
            "monitor",
            "attempt",
            "request",
            "api",
            "postgres",
        ],
    ),
];

/// Modules outside the order of their crate. That of `sql` has old code of each stage.
const UNORDERED: &[(&str, &str)] = &[("sql", "legacy")];

/// The violations of `order` in crate `name`. `files` has the paths and texts of its sources, and may have others.
fn violations(name: &str, order: &[&str], files: &[(String, String)]) -> Vec<String> {
    let files = files.iter().map(|(path, text)| (path, module_of(path), text));
    let (roots, files): (Vec<_>, Vec<_>) =
        files.filter(|(_, module, _)| module[0] == name).partition(|(_, module, _)| module.len() == 1);
    let (_, root, root_text) = &roots[0];
    let root_paths = named_paths(root, root_text);

    let modules: BTreeSet<&str> = files.iter().map(|(_, module, _)| module[1].as_str()).collect();
    let unordered = UNORDERED.iter().filter(|(of, _)| *of == name).map(|(_, module)| module);
    let listed: BTreeSet<&str> = order.iter().chain(unordered).copied().collect();
    let mut wrong = Vec::new();
    wrong.extend(modules.difference(&listed).map(|module| format!("{name}::{module} is not in ORDERS")));
    wrong.extend(listed.difference(&modules).map(|module| format!("{name}::{module} does not exist")));

    // The place in the order of what `path` names. An item that lib.rs defines counts as the last module.
    let place = |module: &str| order.iter().position(|known| *known == module);
    let last = order.len() - 1;
    let place_of_path = |path: &NamedPath| {
        let Some(first) = path.segments.get(1) else { return Some(last) };
        if modules.contains(first.as_str()) {
            return place(first);
        }
        let Some(import) = root_paths.iter().find(|import| import.imported_as.as_ref() == Some(first)) else {
            return Some(last);
        };
        let origin = &import.segments[1];
        let is_defined_in_root =
            origin.starts_with(char::is_uppercase) || root_text.contains(&format!("mod {origin} {{"));
        // What lib.rs imports from another crate has no place.
        if is_defined_in_root { Some(last) } else { place(origin) }
    };

    for (file, module, text) in &files {
        let Some(own) = place(&module[1]) else { continue };
        for path in named_paths(module, text) {
            if let Some(later) = place_of_path(&path).filter(|named| *named > own) {
                let (line, named) = (path.line, path.segments.join("::"));
                wrong.push(format!("{file}:{line}: {named} counts as {}, which follows {}", order[later], order[own]));
            }
        }
    }
    wrong
}

#[test]
fn modules_import_only_from_those_before_them() {
    let files = files_with_text();
    let wrong: Vec<String> = ORDERS.iter().flat_map(|(name, order)| violations(name, order, &files)).collect();
    assert!(wrong.is_empty(), "against the order of modules:\n{}", wrong.join("\n"));
}

#[test]
fn an_import_from_the_root_counts_as_one_from_its_origin() {
    let root = "pub use a::Early; pub(crate) use crate::b::{Late as Renamed}; use other::Foreign; pub struct Own;";
    let files = [
        ("lib", root),
        ("a", "use crate::{Early, Foreign};"),
        ("a/inner", "use crate::Renamed;\nuse super::super::Own;"),
        ("b", "use crate::{Early, Renamed};"),
        ("c", "use crate::Own;"),
        ("unlisted", ""),
    ];
    let files = files.map(|(file, text)| (format!("crates/x/src/{file}.rs"), text.to_owned()));
    let expected = [
        "x::unlisted is not in ORDERS",
        "x::gone does not exist",
        "crates/x/src/a/inner.rs:1: x::Renamed counts as b, which follows a",
        "crates/x/src/a/inner.rs:2: x::Own counts as c, which follows a",
    ];
    assert_eq!(violations("x", &["a", "b", "gone", "c"], &files), expected);
}

/// A file may use the items of the modules that enclose it. All other imports count, also a module's imports from its own folder.
#[test]
fn files_import_each_other_in_no_circle() {
    let files = files_with_text();
    let known: BTreeSet<Vec<String>> = files.iter().map(|(path, _)| module_of(path)).collect();
    let file_of = |path: &NamedPath| {
        let mut prefixes = (1..=path.segments.len()).rev().map(|length| &path.segments[..length]);
        prefixes.find_map(|prefix| known.get(prefix))
    };
    let mut imports = BTreeMap::new();
    for (path, text) in &files {
        let own = module_of(path);
        let named = named_paths(&own, text);
        let others = named.iter().filter_map(file_of).filter(|other| !own.starts_with(other));
        imports.insert(own.join("::"), others.map(|other| other.join("::")).collect::<BTreeSet<_>>());
    }

    // A file that imports none of the others, or that none of them imports, is in no circle.
    loop {
        let imported: BTreeSet<String> = imports.values().flatten().cloned().collect();
        let remaining: BTreeSet<String> = imports.keys().cloned().collect();
        imports.retain(|file, others| imported.contains(file) && !others.is_disjoint(&remaining));
        if imports.len() == remaining.len() {
            break;
        }
    }
    let circle: Vec<&String> = imports.keys().collect();
    assert!(circle.is_empty(), "files that import each other in a circle: {circle:?}");
}
