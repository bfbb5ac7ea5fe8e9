//! Summarizes what a checkpoint of a new pipeline records of its plan. A restore pairs steps with states by these. Digests are cut to eight digits.
//!
//! | line | contents |
//! |---|---|
//! | `state` | The operator and its version, a digest of the whole descriptor, one of the lineage, and the step's name. |
//! | `output` | A digest of the lineage of a sink or view, and its name. |

use super::definitions::{Definition, short_digest};
use highwater::plan::{Choices, Lineage};

pub fn summarize(definition: &Definition) -> String {
    let Ok(plan) = definition.plan_with(&[], &Choices::default()) else { return "refused".to_owned() };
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
    Vec::from_iter(plan.lineages(|step| step.name.clone()).into_iter().map(describe)).join("\n")
}
