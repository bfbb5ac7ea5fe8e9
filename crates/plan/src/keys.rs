//! Whether the changes of a step fit the PRIMARY KEY of a sink, and the consolidation that they need.

use crate::{
    Action, ChangeMode, Emit, Input, NetChangesStep, Plan, Properties, Route, SinkStep, Step, StepId, Steps, Transform,
    is_volatile,
};
use highwater_connector::{Changes, Sink};
use highwater_core::error::{Error, Result};

/// The consolidation that the changelog of step `id` needs before `sink`, which has the PRIMARY KEY `primary`, can take it. None if it
/// needs none.
pub fn net_changes_for(steps: &Steps, id: StepId, sink: &dyn Sink, primary: &[usize]) -> Option<NetChangesStep> {
    let Properties { changelog, keys, order, recovery, .. } = steps.properties(id);
    let replaced = || keys.unique().iter().any(|key| same(key, primary)) && changelog.key_deletion.is_none();
    let gives_pairs = || {
        let origin = &steps[changelog.origin].action;
        // such rows are consolidated before their sink, which sorts them by value
        let loses_order = matches!(steps[id].action, Action::Transform(_)) && !keys.has_group_key;
        !recovery.is_recomputed
            && !loses_order
            && matches!(origin, Action::Source(_) | Action::Aggregate(_) | Action::Top(_))
    };
    let mode = match sink.changes() {
        _ if steps[id].emit != Emit::Updating || primary.is_empty() => None,
        Changes::All if order.reorders_changes => Some(ChangeMode::Changes),
        Changes::Keyed | Changes::Upsert if order.reorders_changes => Some(ChangeMode::Newest),
        Changes::Paired => Some(ChangeMode::Changes),
        // a reader that applies changes by this key needs the retraction of one row before the insertion of another
        Changes::All if !(gives_pairs() && keys.is_unique(primary)) => Some(ChangeMode::Changes),
        // if no key can lose its row or leave its target, insertions that replace each other are enough
        Changes::Keyed if !replaced() || may_move_keys(steps, id, sink, primary) => Some(ChangeMode::Newest),
        _ => None,
    };
    mode.map(|mode| NetChangesStep { key: primary.to_vec(), mode })
}

/// True if two rows of step `id` with the same `primary` key may differ in the [destination](Sink::destination_column) of `sink`.
pub fn may_move_keys(steps: &Steps, id: StepId, sink: &dyn Sink, primary: &[usize]) -> bool {
    let Some(destination) = sink.destination_column() else { return false };
    let Action::Transform(stages) = &steps[id].action else { return true };
    // Before each stage, `inputs` are the columns outside the key from which the destination is computed.
    let mut inputs = vec![destination];
    let mut key = primary.to_vec();
    for stage in stages.iter().rev() {
        let values = match &stage.transform {
            Transform::Project(values) if !is_volatile(stage) => values,
            Transform::Filter(_) => continue,
            _ => return true,
        };
        key = key.iter().filter_map(|column| values[*column].as_column()).collect();
        std::mem::take(&mut inputs).into_iter().for_each(|column| values[column].collect_columns(&mut inputs));
        inputs.retain(|column| !key.contains(column));
        if inputs.is_empty() {
            return false;
        }
    }
    true
}

fn same(key: &[usize], primary: &[usize]) -> bool {
    key.len() == primary.len() && key.iter().all(|column| primary.contains(column))
}

impl Plan {
    /// Refuses a sink whose PRIMARY KEY does not fit the unique keys of its input.
    pub(crate) fn check_key(&self, step: &Step, sink: &SinkStep) -> Result<()> {
        let keyed = match sink.sink.changes() {
            Changes::AppendOnly | Changes::All => return Ok(()),
            Changes::Keyed | Changes::Paired => true,
            Changes::Upsert => false,
        };
        let deletion = step.inputs.iter().find_map(|input| self.steps.properties(input.from).changelog.key_deletion);
        if let Some(id) = deletion.filter(|_| !keyed) {
            return Err(Error::invalid(format!(
                "table \"{}\" keeps the newest row of each key, but step \"{}\" may delete a key's row",
                sink.table, self.steps[id].name
            ))
            .help(
                "filter where the table is read, count in windows, or end the INSERT with EMIT FINAL if the input ends",
            ));
        }
        let [input] = step.inputs.as_slice() else { return Ok(()) };
        // consolidation does not change how rows are routed
        let Input { from, route } = match self.steps[input.from].action {
            Action::Consolidate => &self.steps[input.from].inputs[0],
            _ => input,
        };
        let primary = match (&self.steps[*from].action, route) {
            (Action::NetChanges(NetChangesStep { key, .. }), _) | (_, Route::Key(key)) => key,
            _ => return Ok(()),
        };
        if self.steps[*from].emit != Emit::Updating {
            return Ok(());
        }
        let name = |column: &usize| step.schema.field(*column).name().as_str();
        let names = |columns: &[usize]| columns.iter().map(name).collect::<Vec<_>>().join(", ");
        let Properties { keys: known, changelog, .. } = self.steps.properties(*from);
        let keys = known.unique();
        // with `Old::NoPositions`, a key that is neither proved nor contradicted is taken as declared
        if keys.is_empty() && (if keyed { sink.key_trusted } else { !known.had_unique() }) {
            return Ok(());
        }
        if !known.had_unique() {
            return Err(Error::invalid(format!(
                "table \"{}\" keeps one row of each ({}), but step \"{}\" may give several",
                sink.table,
                names(primary),
                self.steps[changelog.origin].name
            ))
            .help(format!(
                "GROUP BY these columns, or declare PRIMARY KEY ({}) NOT ENFORCED: then the last of a key's rows is written",
                names(primary)
            )));
        }
        let fits = if keyed { known.is_unique(primary) } else { keys.iter().any(|key| same(key, primary)) };
        if fits {
            return Ok(());
        }
        let of_groups = known.comes_from_groups;
        let advice: String = match keys.first() {
            Some(key) => format!("declare PRIMARY KEY ({}) NOT ENFORCED", names(key)),
            None if of_groups => {
                "write every column of the GROUP BY as it is, and make these columns the PRIMARY KEY".into()
            }
            None => {
                "write every column of the source's PRIMARY KEY as it is, and make these columns the PRIMARY KEY".into()
            }
        };
        let or_keep_rows = if keyed {
            "; or, to write the last of a key's rows, end the INSERT with ON CONFLICT DO DEDUPLICATE"
        } else {
            ""
        };
        let columns = if of_groups { "the columns of its GROUP BY" } else { "the PRIMARY KEY of its source" };
        Err(Error::invalid(format!(
            "table \"{}\" keeps the newest row of each ({}), but the query's results are keyed by {columns}",
            sink.table,
            names(primary)
        ))
        .help(advice + or_keep_rows))
    }
}
