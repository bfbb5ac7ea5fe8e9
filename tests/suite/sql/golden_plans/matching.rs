//! Checks that an unchanged plan finds all its states, by their descriptors and by their structure alike.

use crate::support::manifests::{as_released, manifest_of};
use highwater_checkpoint::decide::{Match, Verdict, match_states};
use highwater_checkpoint::legacy::translate;
use highwater_plan::Plan;
use highwater_plan::state::Kind;

pub fn assert_matches_itself(title: &str, plan: &Plan) {
    if !plan.steps.iter().any(|step| step.has_state()) {
        return;
    }
    let manifest = manifest_of(plan);
    let own = manifest.steps.iter().map(|state| Match::new(&state.name, Some(state.name.clone()), Verdict::Kept));
    let own: Vec<Match> = own.collect();
    assert_eq!(match_states(&manifest, plan).unwrap(), own, "{title}");

    // No manifest without descriptors has an operator that was added later.
    let is_old_operator = |kind: Kind| kind.version_before_descriptors() > 0;
    if manifest.steps.iter().all(|state| state.descriptor.kind().is_some_and(is_old_operator)) {
        let mut translated = as_released(manifest.clone(), plan);
        translate(&mut translated, plan);
        assert_eq!(match_states(&translated, plan).unwrap(), own, "{title}");
        assert!(translated.is_of_plan(plan), "{title}");
    }

    // Equal descriptors take a shortcut, so the mapping of columns is checked with states of other rows.
    for ((id, planned), mut stored) in plan.state_descriptors().into_iter().zip(manifest.steps) {
        stored.descriptor.rows.clear();
        let migration = planned.fit(&plan.steps[id], &stored.descriptor).map(|fit| fit.migration);
        assert_eq!(migration, Some(None), "{title}: {}", stored.name);
    }
}
