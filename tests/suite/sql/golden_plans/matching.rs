//! Checks that an unchanged plan finds all its states, by descriptors and by the digests of 0.3.0 alike.

use crate::support::manifests::{as_released, manifest_of};
use highwater::checkpoint::decide::{Match, Verdict, match_states};
use highwater::checkpoint::legacy::translate;
use highwater::plan::Plan;

pub fn assert_matches_itself(title: &str, plan: &Plan) {
    let manifest = manifest_of(plan);
    let mut translated = as_released(manifest.clone());
    translate(&mut translated, plan);
    assert_eq!(translated.lineages, manifest.lineages, "{title}");
    let own = manifest.steps.iter().map(|state| Match::new(&state.name, Some(state.name.clone()), Verdict::Kept));
    let own: Vec<Match> = own.collect();
    assert_eq!(match_states(&manifest, plan).unwrap(), own, "{title}");
    assert_eq!(match_states(&translated, plan).unwrap(), own, "{title}");
    // equal descriptors take a shortcut, so the mapping of columns is checked with states of other rows
    for ((id, planned), mut stored) in plan.state_descriptors().into_iter().zip(manifest.steps) {
        stored.descriptor.rows.clear();
        let migration = planned.fit(&plan.steps[id], &stored.descriptor).map(|fit| fit.migration);
        assert_eq!(migration, Some(None), "{title}: {}", stored.name);
    }
}
