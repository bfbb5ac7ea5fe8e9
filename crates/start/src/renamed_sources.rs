//! Recognizes a source table that has only got another name, so that it keeps its positions and its queries keep their states.

use highwater_checkpoint::manifest::{Manifest, SourceState};
use highwater_plan::{Plan, SourceStep};
use std::collections::{BTreeMap, BTreeSet};

/// For each renamed table of `plan`, its name in `manifest`.
///
/// A table counts as renamed if it is the only new one with the input of a single removed one. That excludes the tables of databases and
/// all others that cannot be read again, because their slots and spools are stored under their names.
fn former_names(manifest: &Manifest, plan: &Plan) -> BTreeMap<String, String> {
    let stored = BTreeSet::from_iter(manifest.sources.iter().map(|saved| &saved.table));
    let planned = BTreeSet::from_iter(plan.sources().map(|(_, step)| &step.table));
    let is_candidate = |step: &&SourceStep| step.source.log().is_none() && !plan.is_of_mirror(&step.table);
    let new = plan.sources().map(|(_, step)| step).filter(|step| !stored.contains(&step.table)).filter(is_candidate);
    let new = Vec::from_iter(new.filter_map(|step| Some((step, step.source.input()?))));

    let former_name = |(step, input): &(&SourceStep, String)| {
        let has_input = |saved: &&SourceState| saved.input.as_ref() == Some(input) && !planned.contains(&saved.table);
        let [former] = Vec::from_iter(manifest.sources.iter().filter(has_input))[..] else { return None };
        let is_renamed = new.iter().filter(|(_, other)| other == input).count() == 1
            && former.splits.iter().all(|split| step.source.can_reread(split.start.id()));
        is_renamed.then(|| (step.table.clone(), former.table.clone()))
    };
    new.iter().filter_map(former_name).collect()
}

/// Gives the positions in `manifest` to the renamed tables of `plan`. Returns the present name for each former one.
pub(crate) fn rename_sources(manifest: &mut Manifest, plan: &Plan) -> BTreeMap<String, String> {
    let renamed = BTreeMap::from_iter(former_names(manifest, plan).into_iter().map(|(new, former)| (former, new)));
    for saved in &mut manifest.sources {
        renamed.get(&saved.table).into_iter().for_each(|name| saved.table.clone_from(name));
    }
    renamed
}

/// The [first names](highwater_plan::Choices::first_names) with which `plan` has to be made to resume `manifest`.
pub fn first_names(manifest: &Manifest, plan: &Plan) -> BTreeMap<String, String> {
    let former_names = former_names(manifest, plan);
    let stored = manifest.choices.as_ref().map(|choices| choices.first_names.clone()).unwrap_or_default();
    let mut names = BTreeMap::new();
    for (_, SourceStep { table, .. }) in plan.sources() {
        let former = former_names.get(table).unwrap_or(table);
        let first = stored.get(former).unwrap_or(former);
        names.extend((first != table).then(|| (table.clone(), first.clone())));
    }

    // A new table with the first name of another one must not pass for it.
    for (_, SourceStep { table, .. }) in plan.sources() {
        let is_taken = |name: &String| names.values().any(|first| first == name);
        if !names.contains_key(table) && is_taken(table) {
            let free = (2..).map(|number| format!("{table} #{number}")).find(|name| !is_taken(name));
            names.extend(free.map(|free| (table.clone(), free)));
        }
    }
    names
}
