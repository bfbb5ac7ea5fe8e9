//! Finds the steps whose queries were edited since the checkpoint, and says what differs.

use super::Decider;
use crate::backfill::derived::is_derived;
use crate::backfill::lineages::sink_columns;
use crate::backfill::roles::{holds_rows, input_states};
use crate::backfill::ties::may_break_ties_differently;
use crate::backfill::verdict::Edit;
use crate::changed_sinks::SinkChange;
use highwater_plan::copies::source_of;
use highwater_plan::{Action, SinkStep, StepId, Trace};

impl Decider<'_> {
    /// True if step `id` holds other rows than its query gives, because of this edit or an earlier one.
    pub(super) fn is_outdated(&self, id: StepId) -> bool {
        self.edited.contains_key(&id) || self.stored.get(&id).is_some_and(|stored| stored.rows.is_empty())
    }

    /// True if step `id` is a sink with a key or a changelog, and writes another target than before.
    pub(super) fn has_new_target(&self, id: StepId) -> bool {
        matches!(self.plan.steps[id].action, Action::Sink(_))
            && matches!(self.sink_changes.of(id), SinkChange::Moved(_))
            && !self.is_continued_sink(id)
    }

    pub(super) fn find_edits(&mut self) {
        let plan = self.plan;
        let traces = plan.traces();
        let reordered = self.states_with_other_ties();
        for id in Vec::from_iter(self.stored.keys().copied()) {
            let step = &plan.steps[id];
            let edit = match &step.action {
                // the target is a part of a sink's lineage, but not of its query
                Action::Sink(_)
                    if matches!(self.sink_changes.of(id), SinkChange::Moved(_)) && !self.has_sink_columns(id) =>
                {
                    None
                }
                Action::Sink(sink) => self.edit_of_sink(id, sink, &traces),
                _ if holds_rows(step) => self.edit_of_state(id),
                _ => continue,
            };
            self.edited.extend(edit.map(|edit| (id, edit)));
            // Lineages do not cover the input that a table names.
            if self.options.recompute && self.with_other_input.contains(&id) {
                self.edited.entry(id).or_insert(Edit::Input);
                self.stored.entry(id).and_modify(|stored| stored.keys.clear());
            }
            if self.upstream(id).skip(1).any(|before| reordered.contains(&before)) {
                self.edited.entry(id).or_insert(Edit::Ties);
                self.stored.entry(id).and_modify(|stored| {
                    stored.keys.clear();
                    // a state in between still has the rows that were emitted
                    if input_states(plan, id).any(|before| reordered.contains(&before)) {
                        stored.keys_of_state.clear();
                    }
                });
            }
        }
    }

    fn states_with_other_ties(&self) -> Vec<StepId> {
        let reorders_ties = |id: &StepId| {
            let migration = self.matches[id].migration.as_ref();
            migration.is_some_and(|migration| may_break_ties_differently(self.plan, *id, migration))
        };
        self.states.keys().copied().filter(reorders_ties).collect()
    }

    /// The states that cannot be migrated after all, because a later state would keep tied rows that are never retracted.
    pub(super) fn states_with_stale_readers(&self) -> Vec<StepId> {
        let kept: Vec<StepId> = self.states.keys().copied().filter(|id| !self.suppliers.empty.contains(id)).collect();
        let is_read =
            |id: StepId| kept.iter().any(|reader| input_states(self.plan, *reader).any(|before| before == id));
        self.states_with_other_ties().into_iter().filter(|id| kept.contains(id) && is_read(*id)).collect()
    }

    fn edit_of_state(&self, id: StepId) -> Option<Edit> {
        let differences = &self.matches[&id].differences;
        if differences.rows {
            return Some(Edit::Rows);
        }
        // the columns of a table are filled in one by one
        let is_table = source_of(self.plan, id).is_some();
        edit_of_columns(&differences.redefined).filter(|_| !is_table)
    }

    /// True if sink `id` is the copy of a mirrored table, whose new columns are NULL or come with a snapshot.
    fn is_copy_of_mirror(&self, id: StepId, sink: &SinkStep) -> bool {
        self.plan.is_of_mirror(&sink.table) && input_states(self.plan, id).all(|table| self.states.contains_key(&table))
    }

    /// False if a release before 0.4.0 has stored the lineage of sink `id`.
    fn has_sink_columns(&self, id: StepId) -> bool {
        !self.stored[&id].sink_columns.is_empty()
    }

    /// A sink that only loses a column, or whose table brings a new one by itself as in a mirror, is not edited.
    fn edit_of_sink(&self, id: StepId, sink: &SinkStep, traces: &[Trace]) -> Option<Edit> {
        let stored = &self.stored[&id];
        let is_same_query = stored.is_of_query(&self.lineages[&id].rows);
        if !self.has_sink_columns(id) {
            return (!is_same_query).then_some(Edit::Query);
        }
        // only the names of its columns can differ, which is no reason for a warning
        if is_same_query && !(sink.replaces_by_key() && is_derived(self.plan, id)) {
            return None;
        }
        if stored.sink_rows != traces[id].rows() {
            return Some(Edit::Rows);
        }
        let follows_table = |lineage: &String| {
            self.is_copy_of_mirror(id, sink)
                || input_states(self.plan, id).filter(|table| self.suppliers.takes_snapshot_anyway(*table)).any(
                    |table| {
                        let schema = &self.plan.steps[table].schema;
                        // the snapshot would pass on no change for a value that equals the placeholder of a NOT NULL column
                        let brings = |column: usize| {
                            traces[table].columns[column] == *lineage && schema.field(column).is_nullable()
                        };
                        self.suppliers.columns_lacking_in(table).into_iter().any(brings)
                    },
                )
        };
        let mut columns = sink_columns(&self.plan.steps[id], &traces[id]);
        columns.retain(|name, new| stored.sink_columns.get(name).map_or_else(|| !follows_table(new), |old| old != new));
        edit_of_columns(&Vec::from_iter(columns.into_keys()))
    }
}

fn edit_of_columns(columns: &[String]) -> Option<Edit> {
    (!columns.is_empty()).then(|| Edit::Columns(columns.to_vec()))
}
