//! Chooses the inputs of collections that store no rows, because these are columns of another step's state (ADR 52).

use highwater_checkpoint::manifest::Projection;
use highwater_connector::Gives;
use highwater_operator::changes::upsert;
use highwater_plan::copies::keeps_only_keys;
use highwater_plan::{
    Action, AggregateAlgorithm, Aggregation, CollectionInputStep, Emit, Input, OutputColumn, Plan, Position, StepId,
    Transform,
};
use highwater_start::beginning::Beginning;

/// The projection that stands for the rows of step `id` in the checkpoints of the run that starts with `beginning`.
pub(crate) fn choose_projection(plan: &Plan, id: StepId, beginning: &Beginning) -> Option<Projection> {
    let step = &plan.steps[id];
    if !matches!(&step.action, Action::CollectionInput(spec) if *spec == CollectionInputStep::default()) {
        return None;
    }
    let (origin_id, columns) = trace_columns(plan, step.inputs[0].from)?;
    let origin = &plan.steps[origin_id];
    if step.expiry.is_some() || origin.expiry.is_some() || origin.emit != Emit::Updating {
        return None;
    }
    // operators differ in whether -0.0 and 0.0 are the same key
    let input = origin.inputs.first()?;
    let mut key_types = input.route.key().iter().map(|column| plan.steps[input.from].schema.field(*column).data_type());
    if input.route.key().is_empty() || key_types.any(|of| of.is_floating() || of.is_nested()) {
        return None;
    }
    let state = beginning.state_name(&origin.name).to_owned();
    // The stored rows of a table may lack their positions.
    let has_position = columns.iter().any(|column| Position::is_column(origin.schema.field(*column).name()));
    let projection = match &origin.action {
        Action::Upsert { every: false, .. } if !has_position && !keeps_only_keys(plan, origin_id) => {
            Projection { state, columns, count_column: None }
        }
        Action::Aggregate(spec) if matches!(origin.aggregate_algorithm(spec), AggregateAlgorithm::Updating) => {
            project_aggregate(spec, state, &columns)?
        }
        _ => return None,
    };
    can_rely_on_origin(plan, id, origin_id, beginning).then_some(projection)
}

/// Follows the output of step `id` back through the steps that only select columns. Returns the first other step and its columns.
fn trace_columns(plan: &Plan, mut id: StepId) -> Option<(StepId, Vec<usize>)> {
    let mut columns: Vec<usize> = (0..plan.steps[id].schema.fields().len()).collect();
    loop {
        let stages = match &plan.steps[id].action {
            Action::Consolidate => &[][..],
            Action::Transform(stages) if plan.source_of_failing_rows(id).is_none() => &stages[..],
            _ => return Some((id, columns)),
        };
        for stage in stages.iter().rev() {
            let Transform::Project(values) = &stage.transform else { return None };
            columns = columns.iter().map(|column| values[*column].as_column()).collect::<Option<_>>()?;
        }
        id = plan.steps[id].inputs[0].from;
    }
}

/// The projection of an aggregate's `state` to these `columns` of its output. None if a result has to be computed from the state.
fn project_aggregate(spec: &Aggregation, state: String, columns: &[usize]) -> Option<Projection> {
    let of_call = |call: usize| {
        let widths = spec.calls[..call].iter().map(|call| Some(call.state_fields().ok()?.len()));
        spec.calls[call].stores_its_result().then_some(spec.keys.len() + widths.sum::<Option<usize>>()?)
    };
    let of_output = |column: &usize| match spec.output[*column] {
        OutputColumn::Key(key) => Some(key),
        OutputColumn::Call(call) => of_call(call),
        _ => None,
    };
    let count_column = match spec.present {
        Some(call) => Some(of_call(call)?),
        None => None,
    };
    Some(Projection { state, columns: columns.iter().map(of_output).collect::<Option<_>>()?, count_column })
}

/// False if the pipeline's history may have left step `id` with other rows than its `origin` has.
fn can_rely_on_origin(plan: &Plan, id: StepId, origin: StepId, beginning: &Beginning) -> bool {
    let Some(manifest) = &beginning.manifest else { return true };
    let state = beginning.state_name(&plan.steps[origin].name);
    let mut sections = manifest.state.iter().flat_map(|object| &object.sections);
    let stores_untracked_rows =
        sections.any(|section| section.step == state && section.table.ends_with(upsert::UNTRACKED));
    let is_restored = |id: StepId| beginning.has_state(&plan.steps[id].name);
    !stores_untracked_rows
        && (is_restored(origin) || !(is_restored(id) || has_untracked_rows(plan, origin, beginning)))
        && beginning.backfill.has_exact_rows(id)
        && beginning.backfill.has_exact_rows(origin)
}

/// True if step `id`, of which the checkpoint has no state, keeps the newest rows of a source that had been read. Such a checkpoint is of
/// a version that passed changes on without keeping them.
pub(super) fn has_untracked_rows(plan: &Plan, id: StepId, beginning: &Beginning) -> bool {
    let was_read = |input: &Input| match &plan.steps[input.from].action {
        Action::Source(source) => source.source.gives() == Gives::Changes && beginning.splits(&source.table).is_some(),
        _ => false,
    };
    let is_filled = beginning.backfill.takers.contains(&id);
    matches!(plan.steps[id].action, Action::Upsert { .. }) && plan.steps[id].inputs.iter().any(was_read) && !is_filled
}
