//! Summarizes what checkpoints record of the plans of a definition. Digests are cut to eight digits.
//!
//! | folder | line | contents |
//! |---|---|---|
//! | `descriptors` | `state` | The operator and its version, a digest of the whole descriptor, one of the lineage, and the step's name. |
//! | `descriptors` | `output` | A digest of the lineage of a sink or view, and its name. |
//! | `rules` | labels | Rules that give other lines than those, or leave out failing rows, and one digest of all that they record. |

use super::definitions::{Definition, short_digest};
use super::matching::assert_matches_itself;
use highwater_plan::{Choices, Lineage, Revision, Rules};

/// The label of the values of 0.5.0, with which an upgrade compares a checkpoint.
const FORMER_VALUES: &str = "0.5";

/// The labels of the old rules, the newest first.
const OLD_RULES: [&str; 5] = [FORMER_VALUES, "3", "2", "1", "doubles"];

fn choices_of(label: &str) -> Choices {
    let rules = match label {
        "3" => Rules::OF_0_3,
        "2" => Rules { revision: Revision::Second, ..Rules::default() },
        "1" | "doubles" => Rules { revision: Revision::First, doubles: label == "doubles", before_0_4: false },
        _ => Rules::default(),
    };
    Choices { rules, has_former_values: label == FORMER_VALUES, ..Choices::default() }
}

/// The lines of `definition` under the current rules.
pub fn of_states(definition: &Definition) -> String {
    describe(definition, "current").0
}

/// Plans `definition` by all rules, and groups those with the same digest.
pub fn of_all_rules(definition: &Definition) -> String {
    let current = describe(definition, "current");
    let old = OLD_RULES[..if is_repeatable(definition) { OLD_RULES.len() } else { 2 }].iter();
    let old = old.map(|label| (*label, describe(definition, label)));
    let mut groups: Vec<(String, String)> = Vec::new();
    for (label, (lines, skips)) in [("current", current.clone())].into_iter().chain(old) {
        let digest = short_digest(&format!("{lines}{skips}"));
        match groups.iter_mut().find(|(_, known)| *known == digest) {
            Some((labels, _)) => labels.push_str(&format!(",{label}")),
            None if lines != current.0 || !skips.is_empty() => groups.push((label.to_owned(), digest)),
            None => {}
        }
    }
    Vec::from_iter(groups.iter().map(|(labels, digest)| format!("{labels} {digest}"))).join("\n")
}

/// As [`of_all_rules`], but plans only by the newest rules in each `recorded` line.
pub fn of_recorded_rules(definition: &Definition, recorded: &str) -> String {
    let check = |(labels, _): (&str, &str)| {
        let (lines, skips) = describe(definition, labels.split(',').next().unwrap());
        format!("{labels} {}", short_digest(&format!("{lines}{skips}")))
    };
    Vec::from_iter(recorded.lines().filter_map(|line| line.split_once(' ')).map(check)).join("\n")
}

/// Before revision 3 the columns of some patterns are in hash order. Those of the released stores are not.
fn is_repeatable(definition: &Definition) -> bool {
    !definition.source.to_uppercase().contains("MATCH_RECOGNIZE")
        || definition.path.starts_with("tests/released/pipelines")
}

/// The lines of the states and outputs, and the digests under which a checkpoint counts the failing rows that steps have left out.
fn describe(definition: &Definition, label: &str) -> (String, String) {
    let Ok(plan) = definition.plan(&choices_of(label)) else { return ("refused".to_owned(), String::new()) };
    assert_matches_itself(&definition.title, &plan);
    let descriptors = plan.state_descriptors();
    let describe = |(step, lineage): (usize, Lineage)| {
        let Lineage { rows, keys, keys_of_state, columns } = lineage;
        let lineage = short_digest(&format!("{rows} {keys} {keys_of_state} {columns:?}"));
        let name = plan.steps[step].name.replace('\n', " ");
        match descriptors.get(&step) {
            Some(state) => {
                let digest = short_digest(&serde_json::to_string(state).unwrap());
                format!("state {} {} {digest} {lineage} {name}", state.kind, state.version)
            }
            None => format!("output {lineage} {name}"),
        }
    };
    let lines = Vec::from_iter(plan.lineages(|step| step.name.clone()).into_iter().map(describe));
    (lines.join("\n"), plan.steps_leaving_out_changes().into_iter().map(|step| step.digest).collect())
}
