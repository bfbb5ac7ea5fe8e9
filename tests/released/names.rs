//! The commands, flags, options, settings and metrics that a release documented.
//!
//! Options and metrics are looked for in the current manual, which other tests compare with the program.

use super::archive::{of_each_release, read, releases};
use super::program;
use crate::support::documents;
use std::collections::BTreeMap;
use std::process::Command;

/// All pages of the current manual.
fn read_manual() -> String {
    documents::pages_in("docs").iter().map(|page| read(page)).collect()
}

/// The cells of the table rows in `text` that begin with code.
fn table_rows(text: &str) -> Vec<Vec<&str>> {
    let rows = text.lines().filter(|line| line.starts_with("| `"));
    rows.map(|line| line.trim_matches('|').split('|').map(str::trim).collect()).collect()
}

/// The options in the generated tables of `text`: the table's name and the option's, each with its default.
///
/// The rows of a table named `shared redis,cassandra …` count for `connector redis` and for `connector cassandra`.
fn listed_options(text: &str) -> BTreeMap<(String, &str), &str> {
    let mut options = BTreeMap::new();
    for section in text.split("<!-- options: ").skip(1) {
        let (table, rest) = section.split_once(" -->").unwrap();
        let (rows, _) = rest.split_once("<!-- end -->").unwrap();
        let tables = match table.strip_prefix("shared ").and_then(|rest| rest.split_once(' ')) {
            Some((connectors, _)) => Vec::from_iter(connectors.split(',').map(|name| format!("connector {name}"))),
            None => vec![table.to_owned()],
        };
        for cells in table_rows(rows) {
            options.extend(tables.iter().map(|table| ((table.clone(), cells[0]), cells[2])));
        }
    }
    options
}

/// False for a default that is described in words.
fn is_value(default: &str) -> bool {
    default.starts_with('`') && default.ends_with('`') && default.matches('`').count() == 2
}

#[test]
fn names_and_defaults_in_the_tables_of_7cd9b95_are_kept() {
    let manual = read_manual();
    let current = table_rows(&manual);
    let mut wrong = Vec::new();
    for page in ["connectors.md", "sql.md", "metrics.md"] {
        let text = read(&releases().join("7cd9b95/docs").join(page));
        let released = table_rows(&text);
        assert!(released.len() > 15, "{page}: only {} rows were found", released.len());
        for cells in released {
            // a cell may list several names
            let missing = cells[0].split('`').skip(1).step_by(2).filter(|name| !manual.contains(&format!("`{name}`")));
            wrong.extend(missing.map(|name| format!("{page}: {name} is gone")));
            if let [name, _, default, _] = cells[..]
                && is_value(default)
                && !current.iter().any(|row| row[0] == name && row.get(2) == Some(&default))
            {
                wrong.push(format!("{page}: the default of {name} is no longer {default}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn options_and_settings_keep_their_names_and_defaults() {
    let manual = read_manual();
    let current = listed_options(&manual);
    for path in of_each_release("options.md") {
        let text = read(&path);
        let released = listed_options(&text);
        assert!(released.len() > 40, "{}: only {} options were found", path.display(), released.len());
        for (option, default) in released {
            let Some(found) = current.get(&option) else {
                panic!("{option:?} is gone; a renamed option keeps its old name beside it");
            };
            let is_value = is_value(default);
            // a pattern, not a value: the publication of that name is still read by the slots that have no other
            let is_value = is_value && default != "`highwater_TABLE_OID`";
            // 0.3.0 and 0.4.0 disagree on it, and `auto` has of each what docs/operations/upgrading.md lists
            let is_value = is_value && !(option.1 == "`schema_inference`" && *found == "`auto`");
            // 0.6.0 has changed it, with a step in the changelog
            let is_value = is_value && !(option.0 == "connector delta" && option.1 == "`write.upsert.enabled`");
            assert!(!is_value || *found == default, "the default of {option:?} was {default}, and is {found}");
        }
    }
}

#[test]
fn metrics_keep_their_names_and_types() {
    let manual = read_manual();
    let current = table_rows(&manual);
    for path in of_each_release("docs/metrics.md") {
        let text = read(&path);
        let released = table_rows(&text);
        assert!(released.len() > 15, "{}: only {} metrics were found", path.display(), released.len());
        for cells in released {
            assert!(current.iter().any(|row| row.starts_with(&cells[..2])), "the {} {} is gone", cells[1], cells[0]);
        }
    }
}

/// Joins calls of the same command that have different long flags, since each call costs a process.
fn merge_calls(calls: &str) -> Vec<String> {
    let mut merged: Vec<String> = Vec::new();
    for call in calls.lines() {
        let (command, flags) = call.split_at(call.find(" --").unwrap_or(call.len()));
        // These are two names of one flag.
        let unify = |text: &str| text.replace("--output", "--format");
        let can_take_flags = |other: &&mut String| {
            let (flags, other) = (unify(flags), unify(other));
            let repeats_flag =
                flags.split(' ').any(|flag| flag.starts_with("--") && other.split(' ').any(|word| word == flag));
            other.split(" --").next() == Some(command) && !repeats_flag
        };
        match merged.iter_mut().find(can_take_flags) {
            Some(other) => other.push_str(flags),
            None => merged.push(call.to_owned()),
        }
    }
    merged
}

/// A line of `commands.txt` is a call that the release understood. With `--help` after it, all of it is parsed and nothing is run.
#[test]
fn the_released_command_line_is_still_understood() {
    let calls: String = of_each_release("commands.txt").iter().map(|path| read(path)).collect();
    let mut wrong = Vec::new();
    for call in merge_calls(&calls) {
        let output = Command::new(program()).args(call.split_whitespace()).arg("--help").output().unwrap();
        if !output.status.success() {
            wrong.push(format!("highwater {call}: {}", String::from_utf8_lossy(&output.stderr)));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(calls.lines().count() > 200);
}
