//! Summarizes the plans of a definition in a few lines. Digests are cut to eight digits.
//!
//! | line | contents |
//! |---|---|
//! | `revision 3, 2` | The plan revisions for which the following lines hold. |
//! | `plan` | The number of steps, the fingerprint, and a digest of the text of EXPLAIN. No restore depends on these. |
//! | `state` | A step's stored identity, a digest of its lineage, and its name. A checkpoint of 0.3.0 finds the step's state by these. |
//! | `output` | A digest of the lineage of a sink or view, and its name. |
//! | `skips` | The digest under which a checkpoint counts the failing rows that a step has left out. |

use super::definitions::{Definition, short_digest};
use super::matching::assert_matches_itself;
use highwater::plan::{Lineage, Plan, Revision, legacy};

/// The label of the plan of release 0.1.0, in which `0.9` was a DOUBLE.
const WITH_DOUBLES: &str = "1 with doubles";

/// Plans `definition` in all revisions, and groups those with the same plan.
pub fn summarize(definition: &Definition) -> String {
    let mut groups: Vec<(String, String)> = Vec::new();
    for revision in list_revisions(definition) {
        let lines = describe_revision(definition, &revision);
        match groups.iter_mut().find(|(_, known)| *known == lines) {
            Some((revisions, _)) => revisions.push_str(&format!(", {revision}")),
            None => groups.push((revision, lines)),
        }
    }
    groups.iter().map(|(revisions, lines)| format!("revision {revisions}\n  {lines}")).collect::<Vec<_>>().join("\n")
}

/// True if each plan in the `recorded` summary is still made by the newest revision of its group.
pub fn has_recorded_plans(definition: &Definition, recorded: &str) -> bool {
    let holds = |group: &str| {
        let (revisions, lines) = group.split_once("\n  ").expect("a group has lines");
        describe_revision(definition, revisions.split(',').next().unwrap()) == lines
    };
    let groups = recorded.trim_start_matches("revision ");
    groups.starts_with(&Revision::default().number().to_string()) && groups.split("\nrevision ").all(holds)
}

/// The labels of the revisions that are recorded, the newest first.
fn list_revisions(definition: &Definition) -> Vec<String> {
    // Before revision 3 the columns of some patterns are in hash order. Those of the released stores are not.
    let is_repeatable = !definition.source.to_uppercase().contains("MATCH_RECOGNIZE")
        || definition.path.starts_with("tests/released/pipelines");
    let oldest = if is_repeatable { 1 } else { 3 };
    let numbered = (oldest..=Revision::default().number()).rev().map(|revision| revision.to_string());
    numbered.chain((is_repeatable && definition.has_decimals()).then(|| WITH_DOUBLES.to_owned())).collect()
}

fn describe_revision(definition: &Definition, revision: &str) -> String {
    let plan = if revision == WITH_DOUBLES { definition.plan_with_doubles() } else { definition.plan(Some(revision)) };
    // the search of the released digests takes longer than planning
    if let Ok(plan) = &plan
        && (highwater_testkit::is_soak() || definition.path.starts_with("tests/released/pipelines"))
    {
        assert_matches_itself(&definition.title, plan);
    }
    plan.map_or_else(|_| "refused".to_owned(), |plan| describe_plan(&plan).join("\n  "))
}

fn describe_plan(plan: &Plan) -> Vec<String> {
    let fingerprint = hex::encode(&legacy::fingerprint(plan)[..4]);
    let mut lines =
        vec![format!("plan {} {fingerprint} {}", plan.steps.len(), short_digest(&legacy::explain_text(plan)))];
    let identities = plan.identities();
    for (step, lineage) in legacy::lineages(plan, &|step| step.name.clone()) {
        let Lineage { rows, keys, keys_of_state, columns } = lineage;
        let lineage = short_digest(&format!("{rows} {keys} {keys_of_state} {columns:?}"));
        let name = plan.steps[step].name.replace('\n', " ");
        lines.push(match identities.iter().find(|identity| identity.step == step) {
            Some(identity) => format!("state {} {lineage} {name}", shorten_identity(&identity.stored())),
            None => format!("output {lineage} {name}"),
        });
    }
    lines.extend(plan.steps_leaving_out_changes().iter().map(|step| format!("skips {:.8}", step.digest)));
    lines
}

/// The beginnings of both digests in a stored identity, and a digest of its columns if it has any.
fn shorten_identity(stored: &str) -> String {
    let mut parts = stored.splitn(3, '-');
    let mut short: Vec<String> = parts.by_ref().take(2).map(|digest| format!("{digest:.8}")).collect();
    short.extend(parts.map(short_digest));
    short.join("-")
}
