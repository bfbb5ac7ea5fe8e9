//! Which state each step of an edited definition takes, and what the match says has changed. Nothing runs here.

mod random_edits;

use crate::support::manifests::{manifest_of, released_manifest_of};
use crate::support::pipeline::{plan, plan_with};
use highwater::connector::builtin::Builtin;
use highwater::plan::Plan;
use highwater_checkpoint::decide::{Match, Verdict, match_states};
use highwater_checkpoint::legacy::translate;
use highwater_checkpoint::manifest::Manifest;
use highwater_plan::Choices;
use std::fs;

const FOLDER: &str = "tests/suite/state/descriptors";

fn read(name: &str) -> String {
    fs::read_to_string(format!("{FOLDER}/{name}")).unwrap()
}

/// Plans `statements`, which are separated by `; `, over the shared tables. The n-th SELECT is written to the table `o<n>`. A statement
/// `old => new` edits the declarations of the tables.
fn plan_of(statements: &str) -> Plan {
    plan(&definition_of(statements), &Builtin::default())
}

fn definition_of(statements: &str) -> String {
    let mut text = read("tables.sql");
    let mut sinks = 0..;
    for statement in statements.split("; ") {
        if let Some((old, new)) = statement.split_once(" => ") {
            text = text.replace(old, new);
            continue;
        }
        if statement.starts_with("SELECT") {
            text += &format!("CREATE TABLE o{} WITH ('connector' = 'blackhole') AS ", sinks.next().unwrap());
        }
        text += &format!("{statement};\n");
    }
    text
}

fn summarize(matches: &[Match]) -> String {
    let describe = |Match { verdict, migration, differences, .. }: &Match| {
        let mut words = vec![format!("{verdict:?}").to_lowercase()];
        if let Some(migration) = migration {
            let columns = migration.columns.iter().map(|from| from.map_or("-".to_owned(), |from| from.to_string()));
            words.push(format!("[{}]", Vec::from_iter(columns).join(" ")));
        }
        words.extend(differences.rows.then(|| "other rows".to_owned()));
        let lists = [&differences.redefined, &differences.added, &differences.removed, &differences.widened];
        for (label, names) in ["redefined", "added", "removed", "widened"].iter().zip(lists) {
            words.extend(names.iter().map(|name| format!("{label} {name}")));
        }
        words.join(" ")
    };
    Vec::from_iter(matches.iter().map(describe)).join("; ")
}

/// The lines of each case in the file `name`.
fn read_cases(name: &str) -> Vec<Vec<String>> {
    let lines = |case: &str| case.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect::<Vec<_>>();
    read(name).split("\n\n").map(lines).filter(|lines| !lines.is_empty()).collect()
}

#[test]
fn edits_are_matched_as_listed() {
    let mut wrong = String::new();
    for (file, is_released) in [("edits.txt", false), ("edits_of_released.txt", true)] {
        for case in read_cases(file) {
            let before = plan_of(&case[0]);
            let manifest = if is_released { released_manifest_of(&before) } else { manifest_of(&before) };
            for edit in case[1..].chunks(2) {
                let found = summarize(&match_states(&manifest, &plan_of(&edit[0])).unwrap());
                if found != edit[1].trim() {
                    wrong += &format!("{}\n  expected {}\n  found    {found}\n", edit[0], edit[1].trim());
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
}

#[test]
fn only_equivalent_queries_have_the_same_lineage() {
    let mut seen: Vec<(String, String)> = Vec::new();
    let mut wrong = String::new();
    for group in read_cases("lineages.txt") {
        let of_sink = |query: &String| {
            let plan = plan_of(query);
            let (sink, _) = plan.sinks().next().unwrap();
            plan.lineages(|step| step.name.clone())[&sink].rows.clone()
        };
        let lineage = of_sink(&group[0]);
        for query in group[1..].iter().filter(|query| of_sink(query) != lineage) {
            wrong += &format!("{query}\n  differs from {}\n", group[0]);
        }
        if let Some((_, other)) = seen.iter().find(|(known, _)| *known == lineage) {
            wrong += &format!("{}\n  equals {other}\n", group[0]);
        }
        seen.push((lineage, group[0].clone()));
    }
    assert!(wrong.is_empty(), "{wrong}");
}

#[test]
fn stored_encoding_does_not_change() {
    let mut changed = String::new();
    for case in read_cases("encoding.txt") {
        // An upgrade compares a checkpoint of 0.5.0 with this plan.
        let former = Choices { has_former_values: true, ..Choices::default() };
        let manifest = manifest_of(&plan_with(&definition_of(&case[0]), &former, &Builtin::default()));
        let descriptors = manifest.steps.iter().map(|state| serde_json::to_string(&state.descriptor).unwrap());
        let sink = &manifest.lineages["sink o0"];
        let found: Vec<String> = descriptors.chain([format!("sink {} {}", sink.rows, sink.keys_of_state)]).collect();
        if found != case[1..] {
            changed += &format!("{}\n{}\n\n", case[0], found.join("\n"));
        }
    }
    assert!(changed.is_empty(), "existing checkpoints would not match these descriptors:\n{changed}");
}

#[test]
fn newer_operator_is_refused_by_name() {
    let plan = plan_of("SELECT g, count(*) AS n FROM t GROUP BY g");
    let mut manifest = manifest_of(&plan);
    manifest.steps[0].descriptor.version = 99;
    let error = match_states(&manifest, &plan).unwrap_err().to_string();
    assert!(error.contains("step \"count by g\" in version 99 of the operator \"aggregate\""), "{error}");
    manifest.steps[0].descriptor.kind = "sketch".into();
    let error = match_states(&manifest, &plan).unwrap_err().to_string();
    assert!(error.contains("\"sketch\", but this release has no such operator"), "{error}");
}

#[test]
fn older_version_is_migrated_or_backfilled() {
    let from_first_version = |query: &str| {
        let plan = plan_of(query);
        let mut manifest = manifest_of(&plan);
        manifest.steps[0].descriptor.version = 1;
        let found = match_states(&manifest, &plan).unwrap().remove(0);
        (found.verdict, found.migration.map(|migration| migration.stored.version))
    };
    assert_eq!(
        from_first_version("SELECT sum(a) OVER (PARTITION BY g ORDER BY ts) AS s FROM t EMIT ON WINDOW CLOSE"),
        (Verdict::Kept, Some(1))
    );
    assert_eq!(from_first_version("SELECT id, x FROM k"), (Verdict::Changed, None));
}

#[test]
fn manifest_without_lineages_gets_them_only_for_what_may_be_old() {
    let old = "SELECT g, count(*) AS n FROM t GROUP BY g";
    let mut manifest = released_manifest_of(&plan_of(old));
    manifest.lineages.clear();
    translate(&mut manifest, &plan_of(&format!("{old}; CREATE MATERIALIZED VIEW v AS SELECT max(a) AS m FROM t")));
    assert_eq!(Vec::from_iter(manifest.lineages.keys()), ["count by g", "sink o0"]);
    assert!(manifest.predates_lineages() && manifest.lineages["count by g"].is_exact());
}

#[test]
fn states_of_equal_structure_are_paired_only_where_their_steps_are_certain() {
    let sum = |sink: &str, filter: u32| {
        let table = format!("CREATE TABLE {sink} WITH ('connector' = 'blackhole')");
        format!("{table} AS SELECT g, sum(a) AS s FROM t WHERE c > {filter} GROUP BY g")
    };
    let [x, y, z] = [sum("x", 1), sum("y", 2), sum("z", 3)];
    let with_outputs = released_manifest_of(&plan_of(&format!("{x}; {y}")));
    let with_sinks = Manifest { lineages: Default::default(), ..with_outputs.clone() };
    let bare = Manifest { sinks: Vec::new(), ..with_sinks.clone() };
    let taken = |manifest: &Manifest, queries: &[&str]| {
        let matches = match_states(manifest, &plan_of(&queries.join("; "))).unwrap();
        let place =
            |matched: &Match| manifest.steps.iter().position(|state| matched.takes.as_ref() == Some(&state.name));
        Vec::from_iter(matches[..queries.len()].iter().map(place))
    };

    assert_eq!(taken(&bare, &[&x, &y]), [Some(0), Some(1)]);
    assert_eq!(taken(&with_sinks, &[&z, &x, &y]), [None, Some(0), Some(1)]);
    assert_eq!(taken(&with_outputs, &[&y, &z, &x]), [Some(1), None, Some(0)]);
    assert_eq!(taken(&with_outputs, &[&y]), [Some(1)]);
    assert_eq!(taken(&bare, &[&z, &x, &y]), [None; 3]);
    assert_eq!(taken(&with_sinks, &[&y, &x]), [None; 2]);
    assert_eq!(taken(&with_sinks, &[&y]), [None]);

    // An edit under the old release has left the names in another order than the steps.
    let mut renamed = bare.clone();
    renamed.steps[0].name.push_str(" #3");
    renamed.steps[1].name = "sum by g".into();
    assert_eq!(taken(&renamed, &[&x, &y]), [Some(0), Some(1)]);
}

#[test]
fn fingerprint_without_a_version_is_of_the_plan_with_the_same_queries() {
    let query = "SELECT g, sum(a) AS s FROM t WHERE c > 0 GROUP BY g";
    let plan = plan_of(query);
    let mut manifest = Manifest { fingerprint: "ab".repeat(32), ..manifest_of(&plan) };
    for edited in
        [query.replace("> 0", "> 1"), format!("{query} HAVING sum(a) > 1"), format!("{query}; SELECT a FROM t")]
    {
        let edited = plan_of(&edited);
        translate(&mut manifest, &edited);
        assert!(!manifest.is_of_plan(&edited));
    }
    translate(&mut manifest, &plan);
    assert_eq!(manifest.fingerprint, plan.stored_fingerprint());
}

#[test]
fn parentheses_show_in_the_fingerprint_and_in_explain() {
    for (plain, enclosed) in [("a - b - c", "a - (b - c)"), ("a * b / c", "a * (b / c)")] {
        let [first, second] = [plain, enclosed].map(|value| plan_of(&format!("SELECT sum({value}) AS s FROM t")));
        assert_ne!(first.fingerprint(), second.fingerprint());
        assert!(second.explain_text().contains(&format!("sum({enclosed})")), "{}", second.explain_text());
    }
}
