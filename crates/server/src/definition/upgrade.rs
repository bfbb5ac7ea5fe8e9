//! Changes of a pipeline that has state.
//!
//! ```text
//! dry run ─▶ handover or restart ─▶ savepoint ─▶ new deployment ─┬▶ first checkpoint: probation begins
//!    └▶ refused: the pipeline runs on                            └▶ fails before it: the previous deployment goes on
//! ```
//! Until then a rollback has nothing to undo in tables that are written exactly once: nothing is published before a checkpoint.

use crate::cluster::record::{Spec, Upgrade};
use crate::cluster::state::Pipeline;
use crate::model::footprint::Footprint;
use crate::model::outputs::{Effect, OutdatedOutput, OutputEffect, OutputKind};
use crate::problem::Problem;
use highwater_checkpoint::decide::{Match, Verdict};
use highwater_checkpoint::manifest::Manifest;
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use highwater_plan::shared_views::ViewShapes;
use highwater_plan::{Action, Caption, Plan, StepId, upstream};
use highwater_start::Start;
use highwater_start::backfill::Decision;
use highwater_start::captions::describe_output;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use utoipa::ToSchema;

/// The effect that a submission would have on a pipeline's state
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct DryRun {
    /// Name of the pipeline
    pub name: String,
    /// Its materialized views, for `assumed_views` in the dry runs of their readers
    #[serde(default, skip_serializing_if = "ViewShapes::is_empty")]
    #[schema(value_type = Object)]
    pub views: ViewShapes,
    /// Epoch of the checkpoint or savepoint that was compared; null if there is none
    pub checkpoint: Option<Epoch>,
    /// The effect on each view and sink
    #[serde(default)]
    pub effects: Vec<OutputEffect>,
    /// The views and sinks that would be outdated afterwards
    #[serde(default)]
    pub outdated_outputs: Vec<OutdatedOutput>,
    /// The views whose rows would be replaced by those of a changed query
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced_views: Vec<String>,
    /// Steps that keep their state
    pub kept: Vec<String>,
    /// Steps that begin without state
    pub new: Vec<String>,
    /// State that is lost: of steps, and positions of tables
    pub dropped: Vec<String>,
    /// For each new step or sink, and each that is computed again: where its past comes from
    #[serde(default)]
    pub pasts: BTreeMap<String, String>,
    /// The steps and sinks that go on with rows of an older query, each with what can be done about it
    #[serde(default)]
    pub outdated: BTreeMap<String, String>,
    /// For each step above that the new definition has: its clause, and the views and tables that it is for
    #[serde(default)]
    pub captions: BTreeMap<String, String>,
    /// True if the pipeline would keep running until the new deployment takes over
    #[serde(default)]
    pub handover: bool,
    /// The reason, if a running pipeline would be restarted instead
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart_reason: Option<String>,
    /// The records that would be skipped and the watermarks that would be lowered, each in a sentence
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub repairs: Vec<String>,
    /// The views and sinks that would keep results of the version that it goes back from. Rows in append-only sinks do not count
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stay_wrong: Vec<String>,
    /// The sinks that would still have to publish records of the version that is undone
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keep_records: Vec<String>,
    /// The questions that only the start itself will ask
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unchecked: Vec<String>,
    /// Warnings about other pipelines, such as the other writers of its targets
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// What the definition reads and writes
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub footprint: Option<Footprint>,
    /// The error that the submission would get; null if it would be taken
    pub refusal: Option<Problem>,
}

/// A text for some steps.
type Notes = BTreeMap<StepId, String>;

impl DryRun {
    /// Describes the `start` that was prepared for `plan`.
    pub fn new(plan: &Plan, start: Start) -> DryRun {
        if let Some(abandoned) = start.abandoned() {
            return DryRun::of_reprocess(plan, &start, abandoned);
        }
        let repairs = Vec::from_iter(start.repairs.iter().flatten().cloned());
        let late_repair = start.repairs.iter().find_map(|repair| repair.clone().err());
        let repair_effects = start.repair_effects.clone();
        let Start { checkpoint, decision, refusal, late_refusal, obstacle, target_warnings, unchecked, .. } = start;
        let name = plan.settings.name.clone();
        let Some(manifest) = &checkpoint else {
            return DryRun { name, repairs, refusal: refusal.as_ref().map(Problem::of), ..DryRun::default() };
        };
        let pasts: Notes = decision.pasts.iter().map(|(id, past)| (*id, past.to_string())).collect();
        let caveats = decision.caveats.iter().map(|(id, caveat)| (*id, caveat.to_string()));
        let caveats: Notes = caveats.chain(target_warnings).collect();

        let matches = &decision.matches;
        let named = |step: &str| format!("step \"{step}\"");
        let steps = |verdicts: &[Verdict]| {
            let matches = matches.iter().filter(|matched| verdicts.contains(&matched.verdict));
            matches.map(|Match { step, .. }| named(step)).collect()
        };
        let by_name =
            |texts: &Notes| texts.iter().map(|(id, text)| (named(&plan.steps[*id].name), text.clone())).collect();
        let is_listed = |id: &StepId, name: &str| {
            matches.iter().any(|matched| matched.step == name)
                || decision.pasts.contains_key(id)
                || caveats.contains_key(id)
        };
        let listed = (0..).zip(plan.captions()).filter(|(id, _)| is_listed(id, &plan.steps[*id].name));
        let captions =
            listed.map(|(id, Caption { clause, relations })| (id, format!("{}: {clause}", relations.join(", "))));
        let lineages = plan.lineages(|step| step.name.clone());
        let describe_outputs =
            |ids: &BTreeSet<StepId>| ids.iter().map(|id| describe_output(&plan.steps[*id].name)).collect();

        DryRun {
            name,
            checkpoint: Some(manifest.epoch),
            effects: plan
                .outputs()
                .filter_map(|id| {
                    let effect = effect_on(id, &lineages[&id].rows, plan, manifest, &decision, &caveats)?;
                    Some(with_warning(effect, repair_effects.get(&id)))
                })
                .chain(removed_outputs(plan, manifest))
                .collect(),
            outdated_outputs: decision.inexact.iter().map(OutdatedOutput::from).collect(),
            replaced_views: replaced_views(plan, &decision),
            kept: steps(&[Verdict::Kept]),
            new: steps(&[Verdict::New, Verdict::Changed]),
            pasts: by_name(&pasts),
            outdated: by_name(&caveats),
            captions: by_name(&captions.collect()),
            stay_wrong: describe_outputs(&decision.stay_wrong),
            keep_records: describe_outputs(&decision.keep_records),
            handover: false,
            restart_reason: obstacle,
            unchecked: unchecked.into_iter().map(str::to_owned).collect(),
            repairs,
            refusal: refusal.or(late_refusal).or(late_repair).as_ref().map(Problem::of),
            dropped: decision.dropped,
            warnings: Vec::new(),
            footprint: None,
            views: ViewShapes::new(),
        }
    }

    /// Says in sentences what the repairs of the start do, among them the refills of the sinks `refilled`.
    ///
    /// # Errors
    /// The refusal of the start.
    pub fn effects_of_repairs(self, refilled: &[String]) -> Result<Vec<String>> {
        self.refusal.map_or(Ok(()), |refusal| Err(refusal.into_error()))?;
        let mut sentences = self.repairs;
        for OutputEffect { name, kind, notes, warning, .. } in self.effects {
            let label = if kind == OutputKind::View { "view" } else { "table" };
            let texts = if refilled.contains(&name) { notes } else { Vec::from_iter(warning) };
            sentences.extend(texts.iter().map(|text| format!("{label} \"{name}\" {text}")));
        }
        Ok(sentences)
    }

    /// Describes a `start` that rebuilds all state from the input, in place of resuming the checkpoint `abandoned`.
    fn of_reprocess(plan: &Plan, start: &Start, abandoned: &Manifest) -> DryRun {
        let named = |step: &String| format!("step \"{step}\"");
        let effect = |id: StepId| {
            let (name, kind) = output_of(plan, id)?;
            let warning = start.decision.caveats.get(&id).map(ToString::to_string);
            let notes = start.decision.pasts.get(&id).map(ToString::to_string).into_iter().chain(warning.clone());
            Some(OutputEffect { name: name.clone(), kind, effect: Effect::Recomputed, notes: notes.collect(), warning })
        };
        DryRun {
            name: plan.settings.name.clone(),
            checkpoint: Some(abandoned.epoch),
            effects: plan.outputs().filter_map(effect).chain(removed_outputs(plan, abandoned)).collect(),
            new: plan.state_descriptors().keys().map(|id| named(&plan.steps[*id].name)).collect(),
            dropped: abandoned.steps.iter().map(|state| named(&state.name)).collect(),
            repairs: start.repairs.iter().flatten().cloned().collect(),
            refusal: start.refusal.as_ref().map(Problem::of),
            ..DryRun::default()
        }
    }
}

/// The name and the kind of step `id`, if that is a view or a sink.
fn output_of(plan: &Plan, id: StepId) -> Option<(&String, OutputKind)> {
    match &plan.steps[id].action {
        Action::View(name) => Some((name, OutputKind::View)),
        Action::Sink(sink) => Some((&sink.table, OutputKind::Table)),
        _ => None,
    }
}

/// The effect of `decision` on step `id`, if that is a view or a sink. `query` is the lineage of its rows.
fn effect_on(
    id: StepId,
    query: &str,
    plan: &Plan,
    manifest: &Manifest,
    decision: &Decision,
    caveats: &Notes,
) -> Option<OutputEffect> {
    let (name, kind) = output_of(plan, id)?;
    // the last step that is filled names the origins of all earlier ones
    let filled = upstream(&plan.steps, id, |step| &step.inputs).filter(|step| decision.pasts.contains_key(step)).max();
    let outdated = upstream(&plan.steps, id, |step| &step.inputs).filter(|step| caveats.contains_key(step)).min();
    let stored = manifest.lineages.get(&plan.steps[id].name);
    // each start rebuilds a view from its state, so an edit after the last state needs no backfill
    let is_rebuilt =
        kind == OutputKind::View && (filled.is_some() || stored.is_some_and(|stored| !stored.is_of_query(query)));
    let keeps_wrong_rows = decision.stay_wrong.contains(&id) || decision.keep_appended_rows.contains(&id);
    // The stored rows lack a new column until they expire, and rebuilding the view from them does not fill it.
    let gains_columns = |state: StepId| {
        decision.matches.iter().any(|it| it.step == plan.steps[state].name && !it.differences.added.is_empty())
    };
    let lacks_values = is_rebuilt && filled.is_none() && outdated.is_some_and(gains_columns);
    let effect = if keeps_wrong_rows || lacks_values || decision.inexact.iter().any(|output| output.name == *name) {
        Effect::Outdated
    } else if stored.is_none() {
        Effect::New
    } else if is_rebuilt || filled == Some(id) {
        Effect::Recomputed
    } else {
        Effect::Kept
    };
    let past = filled.map(|filled| match kind {
        OutputKind::Table if filled != id => format!("its state {}", decision.pasts[&filled]),
        _ => decision.pasts[&filled].to_string(),
    });
    let of_state = outdated.filter(|step| *step != id && effect == Effect::Outdated);
    let reason = of_state.map(|step| format!("its state {}", caveats[&step]));
    let mut notes: Vec<String> = past.into_iter().chain(reason).chain(caveats.get(&id).cloned()).collect();
    // a table with a widened column takes a snapshot although no step is filled
    if filled.is_none() {
        let read = plan.sources_of(id);
        let tables = plan.sources().filter(|(source, _)| read.contains(source)).map(|(_, source)| &source.table);
        let with_snapshots = tables.filter(|table| decision.snapshots.contains(*table));
        notes.extend(with_snapshots.map(|table| format!("waits for a new snapshot of table \"{table}\"")));
    }
    let warning = caveats.get(&id).filter(|_| matches!(effect, Effect::New | Effect::Recomputed)).cloned();
    Some(OutputEffect { name: name.clone(), kind, effect, notes, warning })
}

/// The views of `plan` behind a state that is computed again because its query has changed.
fn replaced_views(plan: &Plan, decision: &Decision) -> Vec<String> {
    let is_replaced = |id: StepId| decision.edited.contains(&id) && decision.pasts.contains_key(&id);
    let name_of = |id: StepId| match &plan.steps[id].action {
        Action::View(name) => upstream(&plan.steps, id, |step| &step.inputs).any(is_replaced).then(|| name.clone()),
        _ => None,
    };
    plan.outputs().filter_map(name_of).collect()
}

/// Adds the effect of a lowered watermark on `output`, if it has one.
fn with_warning(mut output: OutputEffect, warning: Option<&String>) -> OutputEffect {
    let Some(warning) = warning else { return output };
    output.notes.push(warning.clone());
    output.warning = Some(output.warning.map_or_else(|| warning.clone(), |other| format!("{other}; it {warning}")));
    output
}

/// The views and sinks that `manifest` has and `plan` lacks.
fn removed_outputs(plan: &Plan, manifest: &Manifest) -> Vec<OutputEffect> {
    let removed = manifest.lineages.keys().filter(|stored| plan.steps.iter().all(|step| step.name != **stored));
    let effect = |step: &String| {
        let (kind, name) = match step.split_once(' ')? {
            ("view", name) => (OutputKind::View, name),
            ("sink", name) => (OutputKind::Table, name),
            _ => return None,
        };
        Some(OutputEffect { name: name.to_owned(), kind, effect: Effect::Removed, notes: Vec::new(), warning: None })
    };
    removed.filter_map(effect).collect()
}

/// The upgrade options for replacing the desired state of `pipeline` by `spec`. `checkpoint` is its newest one. None if
/// it has no state, or if nothing changes.
pub(crate) fn upgrade_options(
    pipeline: &Pipeline,
    spec: &Spec,
    checkpoint: Option<Epoch>,
    savepoint: bool,
) -> Option<Upgrade> {
    let before = &checkpoint.and(pipeline.spec.as_ref())?.spec;
    let previous = match pipeline.pending_upgrade(checkpoint) {
        // a deployment without a checkpoint is not a rollback target
        Some(pending) => pending.previous,
        None if before.deployment() == spec.deployment() && before.first_start == spec.first_start => return None,
        None => pipeline.is_due().then(|| before.deployment()),
    };
    Some(Upgrade { savepoint, previous })
}
