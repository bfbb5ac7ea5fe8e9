//! Holds the order within a crate: neither its top-level modules nor its files import each other in a circle.
//!
//! Items that lib.rs defines are the crate's vocabulary, and any module may use them, unless the crate's order is written down.

use super::paths::{NamedPath, named_paths};
use super::{CRATES, files_with_text, module_of};
use std::collections::{BTreeMap, BTreeSet};

/// Crates whose top-level modules are stages or layers, so that their order is a decision: each imports only from those before it.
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
            "renamed_sources",
            "versions",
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

/// A path by which one top-level module names an item of another.
struct Import {
    /// The file, the line and the path.
    place: String,
    from: String,
    /// None for an item that lib.rs defines.
    to: Option<String>,
}

/// The top-level modules of crate `name`, and the imports among them. `files` has the paths and texts of its sources, and may have others.
fn imports_of(name: &str, files: &[(String, String)]) -> (BTreeSet<String>, Vec<Import>) {
    let files =
        files.iter().filter(|(path, _)| path != "src/main.rs").map(|(path, text)| (path, module_of(path), text));
    let (roots, files): (Vec<_>, Vec<_>) =
        files.filter(|(_, module, _)| module[0] == name).partition(|(_, module, _)| module.len() == 1);
    let (_, root, root_text) = &roots[0];
    let root_paths = named_paths(root, root_text);
    let modules: BTreeSet<String> = files.iter().map(|(_, module, _)| module[1].clone()).collect();

    let mut imports = Vec::new();
    for (file, module, text) in &files {
        for path in named_paths(module, text) {
            // A name that lib.rs imports counts as one of its origin, so a re-export hides no circle.
            let first = path.segments.get(1);
            let is_module = first.is_some_and(|first| modules.contains(first));
            let in_root =
                root_paths.iter().find(|import| !is_module && first.is_some() && import.imported_as.as_ref() == first);
            let to = match in_root.map(|import| &import.segments[1]).or(first) {
                Some(origin) if modules.contains(origin) => Some(origin.clone()),
                Some(origin) if in_root.is_some() && is_other_crate(origin, root_text) => continue,
                _ => None,
            };
            if to.as_ref() != Some(&module[1]) {
                let place = format!("{file}:{}: {}", path.line, path.segments.join("::"));
                imports.push(Import { place, from: module[1].clone(), to });
            }
        }
    }
    (modules, imports)
}

/// True if a path in lib.rs that begins with `name`, which is no file of the crate, leaves the crate.
fn is_other_crate(name: &str, root_text: &str) -> bool {
    !name.starts_with(char::is_uppercase) && !root_text.contains(&format!("mod {name} {{"))
}

/// The nodes of `graph` that are in a circle, or on a way from one circle to another.
fn in_circles(mut graph: BTreeMap<String, BTreeSet<String>>) -> Vec<String> {
    // A node that leads to none of the others, or that none of them leads to, is in no circle.
    loop {
        let reached: BTreeSet<String> = graph.values().flatten().cloned().collect();
        let remaining: BTreeSet<String> = graph.keys().cloned().collect();
        graph.retain(|node, others| reached.contains(node) && !others.is_disjoint(&remaining));
        if graph.len() == remaining.len() {
            return graph.into_keys().collect();
        }
    }
}

/// For each pair of top-level modules in a circle of crate `name`, the first import of one by the other.
fn circles(name: &str, files: &[(String, String)]) -> Vec<String> {
    let mut pairs = BTreeMap::new();
    let mut graph: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for Import { place, from, to } in imports_of(name, files).1 {
        let Some(to) = to else { continue };
        graph.entry(from.clone()).or_default().insert(to.clone());
        pairs.entry((from, to)).or_insert(place);
    }
    let circle = in_circles(graph);
    pairs.retain(|(from, to), _| circle.contains(from) && circle.contains(to));
    pairs.into_values().collect()
}

/// The violations of `order` in crate `name`.
fn violations(name: &str, order: &[&str], files: &[(String, String)]) -> Vec<String> {
    let (modules, imports) = imports_of(name, files);
    let listed: BTreeSet<String> = order.iter().copied().map(str::to_owned).collect();
    let mut wrong = Vec::new();
    wrong.extend(modules.difference(&listed).map(|module| format!("{name}::{module} is not in ORDERS")));
    wrong.extend(listed.difference(&modules).map(|module| format!("{name}::{module} does not exist")));

    let rank = |module: &str| order.iter().position(|known| *known == module);
    for Import { place, from, to } in imports {
        // An item that lib.rs defines counts as the last module.
        let named = to.map_or(Some(order.len() - 1), |to| rank(&to));
        if let Some((own, named)) = rank(&from).zip(named).filter(|(own, named)| named > own) {
            wrong.push(format!("{place} counts as {}, which follows {}", order[named], order[own]));
        }
    }
    wrong
}

#[test]
fn top_level_modules_import_each_other_in_no_circle() {
    let files = files_with_text();
    let names = CRATES.iter().map(|(name, _)| *name).chain(["highwater"]);
    let wrong: Vec<String> = names.flat_map(|name| circles(name, &files)).collect();
    assert!(wrong.is_empty(), "imports that close a circle of modules:\n{}", wrong.join("\n"));
}

#[test]
fn a_circle_is_found_through_folders_and_re_exports() {
    let files = [
        ("lib", "pub use b::Late; pub struct Own;"),
        ("a", "use crate::Own;"),
        ("a/inner", "use crate::Late;"),
        ("b", "use crate::{a::Early, c::Leaf};"),
        ("c", "use crate::Own;"),
    ];
    let files = files.map(|(file, text)| (format!("crates/x/src/{file}.rs"), text.to_owned()));
    assert_eq!(circles("x", &files), ["crates/x/src/a/inner.rs:1: x::Late", "crates/x/src/b.rs:1: x::a::Early"]);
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

    let circle = in_circles(imports);
    assert!(circle.is_empty(), "files that import each other in a circle: {circle:?}");
}
