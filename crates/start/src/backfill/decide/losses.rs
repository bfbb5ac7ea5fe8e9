//! Finds the stored state that a plan gives up, and the part of that which needs `--allow-dropped-state`.
//!
//! An edit needs no such consent for the states of its queries: their results are computed again, or the edit is refused, and its savepoint
//! has those of a removed query. [Derived](crate::backfill::derived) state is no loss, unless a sink or view that it has fed is left with
//! wrong rows.

use super::{Change, Decider};
use crate::backfill::dropped_tables::former_state;
use crate::captions::{describe_outputs, describe_table};
use crate::changed_sinks::is_sink_of_mirror;
use crate::comparison::{Advice, Loss, removed_sources, successor_of};
use arrow::datatypes::DataType;
use highwater_checkpoint::decide::{Match, Verdict};
use highwater_checkpoint::manifest::{StepState, StoredLineage};
use highwater_plan::copies::source_of;
use highwater_plan::state::{Kind, StateColumn, StateDescriptor};
use highwater_plan::{Action, Position, StepId, type_name};
use std::collections::BTreeMap;
use std::mem::discriminant;

impl Decider<'_> {
    /// The losses of operator state and of read positions. `matches` include the states that no step takes.
    pub(super) fn find_losses(&self, matches: &[Match]) -> Vec<Loss> {
        let manifest = self.suppliers.manifest;
        let descriptors = self.plan.state_descriptors();
        let mut losses = Vec::new();
        for removed in removed_sources(manifest, self.plan).filter(|removed| !self.plan.is_of_mirror(&removed.table)) {
            let what = describe_table(&removed.table);
            let is_table = |lineage: &&StoredLineage| lineage.caption == what && lineage.is_derived == Some(true);
            let is_harmless = manifest.lineages.values().find(is_table).is_some_and(|table| {
                !self.former_outputs(table).any(|output| self.upstream(output).any(|id| self.keeps_old_rows(id)))
            });
            if !is_harmless {
                let is_renamed = successor_of(removed, manifest, self.plan).is_some();
                losses.push(Loss::new(what, if is_renamed { Advice::KeepName } else { self.advice_for_query() }));
            }
        }
        let is_dropped = |state: &&StepState| {
            let mut named = matches.iter().filter(|matched| matched.step == state.name);
            named.any(|matched| matches!(matched.verdict, Verdict::Dropped | Verdict::Changed))
        };
        let mut dropped: Vec<&StepState> = manifest.steps.iter().filter(is_dropped).collect();
        for (id, new) in &descriptors {
            if let Some(table) = former_state(manifest, self.plan, *id, &self.states) {
                if !self.is_mirrored(*id) {
                    losses.push(self.loss_of_table(*id, &table.descriptor, new));
                }
                dropped.retain(|state| state.name != table.name);
            }
        }
        losses.extend(dropped.into_iter().filter_map(|state| self.loss_of_dropped(state, &descriptors)));
        losses.extend(self.states.keys().filter_map(|id| self.loss_of_kept(*id, &descriptors[id])));
        losses
    }

    /// The way past the loss of a state that a query no longer has.
    fn advice_for_query(&self) -> Advice {
        let is_accepted = self.change == Change::Edit || self.options.from_now || self.options.recompute;
        if is_accepted { Advice::Accepted } else { Advice::Allow }
    }

    /// True if step `id` keeps the rows of a table whose migrations a mirror follows.
    fn is_mirrored(&self, id: StepId) -> bool {
        source_of(self.plan, id).is_some_and(|step| self.plan.is_of_mirror(&step.table))
    }

    fn loss_of_dropped(&self, state: &StepState, descriptors: &BTreeMap<StepId, StateDescriptor>) -> Option<Loss> {
        let unknown = StoredLineage::default();
        let lineage = self.suppliers.manifest.lineages.get(&state.name).unwrap_or(&unknown);
        if !lineage.outputs.is_empty() && lineage.outputs.iter().all(|step| is_sink_of_mirror(self.plan, step)) {
            return None;
        }
        // The views and sinks that a later definition has added go with it.
        if self.undo().is_some() && !lineage.outputs.is_empty() && self.former_outputs(lineage).next().is_none() {
            return None;
        }
        let new_steps = descriptors.keys().copied().filter(|id| !self.states.contains_key(id));
        let what = describe_stored(state, lineage);
        if lineage.is_derived == Some(true) {
            let sink = self.former_outputs(lineage).find(|output| self.is_left_uncorrected(*output))?;
            let why = format!("the rows that the old query has written to {} cannot be retracted", self.captions[sink]);
            return Some(Loss::new(what, self.advice_for_query()).because([why]));
        }
        let is_inexact =
            |id: StepId| self.decision.backfill.outdated.contains_key(&id) || self.decision.lossy.contains(&id);
        let is_replaced = |output: &StepId| !self.upstream(*output).any(is_inexact) && self.change != Change::Unedited;
        if !lineage.outputs.is_empty()
            && self.former_outputs(lineage).filter(is_replaced).count() == lineage.outputs.len()
        {
            return None;
        }
        let successors = new_steps.filter(|id| {
            (descriptors[id].kind == state.descriptor.kind || changes_emission(&state.descriptor, &descriptors[id]))
                && self.outputs_of(*id).any(|output| lineage.outputs.contains(&self.plan.steps[output].name))
        });
        let why = match successors.min_by_key(|id| self.captions[*id] != what) {
            Some(id) if changes_emission(&state.descriptor, &descriptors[&id]) => {
                vec![
                    "EMIT CHANGES was added or removed, and only with it have the results of open windows been emitted"
                        .into(),
                ]
            }
            Some(id) if self.captions[id] == what => describe_columns(&what, &state.descriptor, &descriptors[&id]),
            Some(id) => vec![format!("{} replaces it", self.captions[id])],
            None => Vec::new(),
        };
        Some(Loss::new(what, self.advice_for_query()).because(why))
    }

    /// The loss of the rows of table `id`, which the plan still reads.
    fn loss_of_table(&self, id: StepId, old: &StateDescriptor, new: &StateDescriptor) -> Loss {
        let is_required = |column: &StateColumn| {
            !column.nullable && !Position::is_column(&column.name) && find_column(old, column).is_none()
        };
        let required: Vec<usize> = (0..new.columns.len()).filter(|column| is_required(&new.columns[*column])).collect();
        let is_clock = |column: &usize| {
            let table = source_of(self.plan, id);
            table.is_some_and(|table| {
                table.columns.get(*column).and_then(|value| value.as_column()) == Some(table.clock_column())
            })
        };
        let advice = match self.suppliers.dropped_tables.get(&self.plan.steps[id].inputs[0].from) {
            Some(table) if !table.is_converted() => Advice::Reprocess,
            Some(_) if retyped_columns(old, new).next().is_some() => Advice::WidenSinks,
            _ if required.iter().any(is_clock) => Advice::DeclareClock,
            _ if !required.is_empty() => Advice::DeclareNullable,
            _ => Advice::Allow,
        };
        Loss::new(self.captions[id].clone(), advice).because(describe_columns(&self.captions[id], old, new))
    }

    /// The loss of values although step `id` keeps its state.
    fn loss_of_kept(&self, id: StepId, new: &StateDescriptor) -> Option<Loss> {
        let Match { migration, differences, .. } = self.matches[&id];
        let old = &migration.as_ref()?.stored;
        let caption = &self.captions[id];
        if source_of(self.plan, id).is_none() {
            let is_replaced = !differences.added.is_empty() && !differences.removed.is_empty();
            let what = format!("{} in {caption}", differences.removed.join(", "));
            return (is_replaced && !self.suppliers.empty.contains(&id))
                .then(|| Loss::new(what, self.advice_for_query()));
        }
        // sinks without declared columns follow the type of their source, but their targets do not, and would round the new digits
        let is_rounded = |(old, new): (&StateColumn, &StateColumn)| match (&old.data_type, &new.data_type) {
            (DataType::Decimal128(_, old_scale), DataType::Decimal128(_, scale)) => scale > old_scale,
            _ => false,
        };
        let is_copy = |output: StepId| {
            let step = &self.plan.steps[output];
            let columns = step.schema.fields().iter().map(|field| (field.name(), field.data_type()));
            matches!(step.action, Action::Sink(_))
                && !self.is_new(output)
                && columns.eq(new.columns.iter().map(|column| (&column.name, &column.data_type)))
        };
        let is_database = source_of(self.plan, id).is_some_and(|table| table.source.log().is_some());
        (is_database
            && !self.is_mirrored(id)
            && retyped_columns(old, new).any(is_rounded)
            && self.outputs_of(id).any(is_copy))
        .then(|| Loss::new(caption.clone(), Advice::WidenSinks).because(describe_columns(caption, old, new)))
    }

    /// The sinks and views of the plan that the state with this `lineage` has fed.
    fn former_outputs(&self, lineage: &StoredLineage) -> impl Iterator<Item = StepId> {
        let was_fed =
            |output: &StepId| self.stored_names.get(output).is_some_and(|name| lineage.outputs.contains(name));
        self.plan.outputs().filter(was_fed)
    }

    /// True if this edit leaves step `id` with rows of its old query.
    fn keeps_old_rows(&self, id: StepId) -> bool {
        self.decision.caveats.contains_key(&id) && (self.edited.contains_key(&id) || self.filled.contains(&id))
    }

    /// True if `output` is a sink that keeps rows which its new query would never retract, and that no flag would remove later.
    fn is_left_uncorrected(&self, output: StepId) -> bool {
        let Action::Sink(sink) = &self.plan.steps[output].action else { return false };
        self.keeps_old_rows(output) && !(sink.replaces_by_key() && self.can_correct(output))
    }
}

/// True if both are states of the same windows, and only one of them is for `EMIT CHANGES`.
fn changes_emission(old: &StateDescriptor, new: &StateDescriptor) -> bool {
    let emits_changes = |state: &StateDescriptor| state.kind() == Some(Kind::OpenWindows);
    emits_changes(old) != emits_changes(new) && old.parameters.lineage == new.parameters.lineage
}

/// Names a stored state. Releases before 0.4.0 stored no caption, and those before 0.3.0 no outputs.
fn describe_stored(state: &StepState, lineage: &StoredLineage) -> String {
    if !lineage.caption.is_empty() {
        lineage.caption.clone()
    } else if !lineage.outputs.is_empty() {
        format!("the query of {}", describe_outputs(&lineage.outputs))
    } else {
        format!("step \"{}\"", state.name)
    }
}

/// Describes the columns of the `new` state of `owner` that the `old` one lacks or has with another type.
fn describe_columns(owner: &str, old: &StateDescriptor, new: &StateDescriptor) -> Vec<String> {
    let describe = |column: &StateColumn| match find_column(old, column) {
        Some(stored) if stored.data_type == column.data_type => None,
        Some(stored) => Some(format!(
            "column \"{}\" of {owner} has changed from {} to {}",
            column.name,
            type_name(&stored.data_type),
            type_name(&column.data_type)
        )),
        None if Position::is_column(&column.name) => Some("it lacks the arrival order that a query now needs".into()),
        // the planner names the state of aggregates, and adds some of its own
        None if matches!(new.kind(), Some(Kind::Aggregate | Kind::OpenWindows)) => {
            Some(format!("{owner} has other aggregates"))
        }
        None => Some(format!("the state of {owner} lacks column \"{}\"", column.name)),
    };
    // the columns of a state of an earlier release may be unknown
    new.columns.iter().filter(|_| !old.columns.is_empty()).filter_map(describe).collect()
}

fn retyped_columns<'a>(
    old: &'a StateDescriptor,
    new: &'a StateDescriptor,
) -> impl Iterator<Item = (&'a StateColumn, &'a StateColumn)> {
    let pairs = new.columns.iter().filter_map(|column| Some((find_column(old, column)?, column)));
    pairs.filter(|(old, new)| old.data_type != new.data_type)
}

/// The column of `state` with the name of `column`. An aggregate may have several, so the most similar one is chosen.
fn find_column<'a>(state: &'a StateDescriptor, column: &StateColumn) -> Option<&'a StateColumn> {
    let named = state.columns.iter().filter(|other| other.name == column.name && other.input == column.input);
    named.min_by_key(|other| {
        (other.lineage() != column.lineage(), discriminant(&other.data_type) != discriminant(&column.data_type))
    })
}
