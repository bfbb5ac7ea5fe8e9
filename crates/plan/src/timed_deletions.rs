//! The way by which a temporal join learns when a row was deleted (ADR 41).
//!
//! A retraction repeats its row, so it cannot tell that. The step that keeps the newest rows of the table therefore adds a *tombstone*:
//! the deleted row with the event time of its deletion, and a weight of 0. Only the projections up to the join read it.

use crate::{Action, Old, Plan, Step, StepId, copies, upstream};

impl Plan {
    /// The steps from the versions of `join` back to the newest rows of their table, if it is a temporal join that reads tombstones.
    fn path_of_tombstones(&self, join: &Step) -> Option<Vec<StepId>> {
        self.path_to_newest_rows(join).filter(|_| !join.rules.has(Old::UntimedDeletions))
    }

    /// The same steps for any temporal `join` whose versions are the newest rows of a table.
    pub(crate) fn path_to_newest_rows(&self, join: &Step) -> Option<Vec<StepId>> {
        if !join.is_temporal_join() {
            return None;
        }
        let path = upstream(&self.steps, join.inputs[1].from, |step| match step.action {
            Action::Transform(_) => &step.inputs,
            _ => &[],
        });
        let path: Vec<StepId> = path.collect();
        path.iter().any(|id| copies::source_of(self, *id).is_some()).then_some(path)
    }

    /// True if `step` is a temporal join in which a deleted version is valid until the event time of its tombstone.
    pub fn ends_versions_at_tombstones(&self, step: &Step) -> bool {
        self.path_of_tombstones(step).is_some()
    }

    /// True if the output of step `id` has tombstones.
    pub fn emits_tombstones(&self, id: StepId) -> bool {
        self.steps[id..].iter().filter_map(|join| self.path_of_tombstones(join)).any(|path| path.contains(&id))
    }

    /// True if step `id` takes the tombstones of its `input`, where that has some.
    pub fn reads_tombstones(&self, id: StepId, input: usize) -> bool {
        self.emits_tombstones(id) || (input == 1 && self.ends_versions_at_tombstones(&self.steps[id]))
    }

    /// True if the retractions of source step `id` need the event times of their changes.
    pub fn times_deletions(&self, id: StepId) -> bool {
        copies::readers(self, id).any(|(reader, _)| self.emits_tombstones(reader))
    }
}
