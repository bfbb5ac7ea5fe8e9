//! Compares the plans of the repository's definitions with the golden files in golden_plans/.
//!
//! A checkpoint finds each step's state by its descriptor, so a planner that gives other descriptors loses the state of running
//! pipelines. Each definition is planned by the current rules and by the old ones that stores may have, as [`summary`] describes.
//!
//! | variable | effect |
//! |---|---|
//! | `HIGHWATER_SOAK=1` | Plans by all old rules, and not only by one of those that share a plan. Use it after a change of the planner. |
//! | `UPDATE_GOLDEN_PLANS=1` | Records new and edited definitions. Another plan for the same text still fails. |
//! | `UPDATE_GOLDEN_PLANS=all` | Accepts other plans, too. Read the diff: a changed line can lose stored state. |

mod connectors;
mod definitions;
mod matching;
mod summary;

use definitions::Definition;
use std::collections::BTreeMap;
use std::fs;

/// The number of changed plans that a failure shows in full.
const SHOWN_MAX: usize = 3;

/// Splits a golden file into the summaries of its definitions, by their titles.
fn parse_golden(text: &str) -> BTreeMap<&str, &str> {
    text.split_terminator("\n\n").filter_map(|entry| entry.trim_end().split_once('\n')).collect()
}

fn describe_change(definition: &Definition, recorded: &str, found: &str) -> String {
    let plan = definition.plan(&Default::default()).map_or_else(|error| error.to_string(), |plan| plan.explain_text());
    format!("{}\nwas\n{recorded}\nand is\n{found}\n{plan}\n", definition.title)
}

fn check(group: &str, definitions: &[Definition]) {
    let update = std::env::var("UPDATE_GOLDEN_PLANS").unwrap_or_default();
    let plans_all = highwater_testkit::is_soak() || !update.is_empty();
    check_file(&format!("rules/{group}"), &update, definitions, |definition, recorded| {
        if plans_all { summary::of_all_rules(definition) } else { summary::of_recorded_rules(definition, recorded) }
    });
    check_file(&format!("descriptors/{group}"), &update, definitions, |definition, _| summary::of_states(definition));
}

/// Compares the golden file `name` with what `summarize` says of each definition, given the summary that is recorded.
fn check_file(name: &str, update: &str, definitions: &[Definition], summarize: impl Fn(&Definition, &str) -> String) {
    let path = format!("tests/suite/sql/golden_plans/{name}.txt");
    let golden = fs::read_to_string(&path).unwrap_or_default();
    let recorded = parse_golden(&golden);

    let mut entries = Vec::new();
    let mut new = Vec::new();
    let mut changed = Vec::new();
    let mut details = String::new();
    for definition in definitions {
        let title = definition.title.as_str();
        let found = summarize(definition, recorded.get(title).copied().unwrap_or_default());
        if found.is_empty() && !recorded.contains_key(title) {
            continue;
        }
        match recorded.get(title) {
            None => new.push(title),
            Some(recorded) if *recorded != found => {
                if changed.len() < SHOWN_MAX {
                    details.push_str(&describe_change(definition, recorded, &found));
                }
                changed.push(title);
            }
            Some(_) => {}
        }
        entries.push(format!("{title}\n{found}\n"));
    }
    assert!(
        changed.is_empty() || update == "all",
        "{details}{path}: these definitions have other plans; if that is intended, run with UPDATE_GOLDEN_PLANS=all: {changed:#?}"
    );
    let text = entries.join("\n");
    if update.is_empty() {
        assert!(
            text == golden,
            "{path}: definitions were added, edited or removed; run with UPDATE_GOLDEN_PLANS=1. New: {new:#?}"
        );
    } else {
        fs::write(&path, text).unwrap();
    }
}

#[test]
fn pipelines_and_examples_keep_their_plans() {
    // the released copies come first, because they are never edited
    check(
        "pipelines",
        &definitions::pipelines(&["tests/released/*/pipelines", "tests/released/*/examples", "pipelines", "examples"]),
    );
}

#[test]
fn definitions_of_released_stores_keep_their_plans() {
    let mut all = definitions::pipelines(&[
        "tests/released/pipelines",
        "tests/released/connectors",
        "tests/released/server",
        "tests/released/python",
    ]);
    all.extend(definitions::queries_over_shared_tables("tests/suite/state/kept"));
    check("stores", &all);
}

#[test]
fn flink_programs_keep_their_plans() {
    check("flink", &definitions::pipelines(&["tests/suite/flink/answers"]));
}

#[test]
fn scenarios_keep_their_plans() {
    check("scenarios", &definitions::scenarios("tests/suite/sql/scenarios"));
}

#[test]
fn slt_queries_from_a_to_r_keep_their_plans() {
    check("slt_a_to_r", &definitions::slt_queries("tests/suite/sql/slt/[a-r]*.slt"));
}

#[test]
fn slt_queries_from_s_to_z_keep_their_plans() {
    check("slt_s_to_z", &definitions::slt_queries("tests/suite/sql/slt/[!a-r]*.slt"));
}
