//! Exchange elimination: an edge is not exchanged if its input is already partitioned as the step requires. An edge into a
//! sink with partitions is exchanged although no result depends on it, so that there are fewer files.
//!
//! The plan keeps its exchanges, so fingerprints and the key groups of state do not depend on what is decided here.

use highwater_connector::{Changes, Delivery, Sink};
use highwater_plan::{Action, Input, JoinAlgorithm, Plan, Route, Stage, Step, StepId, Transform};
use std::sync::Arc;

/// The route that input `n` of step `id` takes.
pub fn route_of(plan: &Plan, id: StepId, n: usize) -> &Route {
    let Input { from, route } = &plan.steps[id].inputs[n];
    match route {
        Route::Key(columns) if is_hash_partitioned_by(plan, *from, columns) => &Route::Forward,
        Route::Key(columns) if runs_on_any_worker(plan, id) && is_colocated_by(plan, *from, columns) => &Route::Forward,
        _ => route,
    }
}

/// True if rows that take `route` into step `id` may change their worker.
pub fn is_exchanged(plan: &Plan, id: StepId, route: &Route) -> bool {
    *route != Route::Forward || partitioned_sink(plan, id).is_some()
}

/// The sink that routes the input of step `id`: by [partition](Sink::partitioner) if it is only appended to, or else by its
/// [equivalent keys](Sink::equivalent_keys). Those are brought together where their changes are netted.
pub fn partitioned_sink(plan: &Plan, id: StepId) -> Option<&Arc<dyn Sink>> {
    if !matches!(plan.steps[id].action, Action::NetChanges(_) | Action::Sink(_)) {
        return None;
    }
    let (sink_id, step) = (id..plan.steps.len()).find_map(|later| match &plan.steps[later].action {
        Action::Sink(step) if later == id || plan.steps[later].inputs[0].from == id => Some((later, step)),
        _ => None,
    })?;
    let input = plan.steps[sink_id].inputs[0].from;
    let routed = if matches!(plan.steps[input].action, Action::NetChanges(_)) { input } else { sink_id };
    let has_routes = match step.sink.changes() {
        Changes::AppendOnly => step.sink.partitioner().is_some(),
        _ => step.sink.equivalent_keys().is_some(),
    };
    (routed == id && has_routes).then_some(&step.sink)
}

/// True for a consolidation: it has no state, so any worker will do for a key. Not in front of an exactly-once sink, though. A checkpoint
/// may have unpublished records of a key, and only within their shard do later ones wait for them.
fn runs_on_any_worker(plan: &Plan, id: StepId) -> bool {
    let stages_its_rows = |reader: &Step| match &reader.action {
        Action::Sink(sink) => sink.delivery == Delivery::ExactlyOnce && reader.inputs[0].from == id,
        _ => false,
    };
    matches!(plan.steps[id].action, Action::Consolidate) && !plan.steps.iter().any(stages_its_rows)
}

/// True if the output of step `id` is already hash-partitioned by exactly `columns`, so that an exchange would move no row.
fn is_hash_partitioned_by(plan: &Plan, id: StepId, columns: &[usize]) -> bool {
    let step = &plan.steps[id];
    let arrives_at_owner = |input: &Input, columns: &[usize]| match &input.route {
        Route::Key(keys) => keys == columns,
        Route::Forward => is_hash_partitioned_by(plan, input.from, columns),
        Route::Single => false,
    };
    match &step.action {
        Action::Transform(stages) => {
            let before: Option<Vec<usize>> = columns.iter().map(|column| origin(stages, *column)).collect();
            before.is_some_and(|before| arrives_at_owner(&step.inputs[0], &before))
        }
        Action::CollectionInput(_) => arrives_at_owner(&step.inputs[0], columns),
        Action::Join(spec) if plan.join_algorithm(step) == Some(JoinAlgorithm::Append) => (0..2).any(|side| {
            let (first, output) = (side * spec.sides[0].output.len(), &spec.sides[side].output);
            let before: Option<Vec<usize>> =
                columns.iter().map(|column| output.get(column.checked_sub(first)?).copied()).collect();
            before.is_some_and(|before| arrives_at_owner(&step.inputs[side], &before))
        }),
        _ => false,
    }
}

/// True if output rows of step `id` that are equal in `columns` are co-located, though not necessarily on the owner of their key group.
fn is_colocated_by(plan: &Plan, id: StepId, columns: &[usize]) -> bool {
    let step = &plan.steps[id];
    match &step.action {
        Action::Join(_) => plan.join_chain(id).is_some_and(|chain| chain.has_key_in(columns)),
        Action::Top(spec) => spec.keys.iter().all(|key| columns.contains(key)),
        Action::Transform(stages) if stages.iter().all(|stage| stage.transform.never_repeats_rows()) => {
            let before: Vec<usize> = columns.iter().filter_map(|column| origin(stages, *column)).collect();
            is_colocated_by(plan, step.inputs[0].from, &before)
        }
        _ => false,
    }
}

/// The input column that `stages` are known to pass on unchanged as `column`.
fn origin(stages: &[Stage], column: usize) -> Option<usize> {
    stages.iter().try_rfold(column, |column, stage| match &stage.transform {
        Transform::Filter(_) => Some(column),
        Transform::Project(values) => values[column].as_column(),
        Transform::Unnest { .. } | Transform::AssignWindows { .. } => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_builtin::Builtin;
    use highwater_sql as sql;

    const TABLES: &str = "
        CREATE TABLE auction (id BIGINT, seller BIGINT) WITH ('connector' = 'nexmark');
        CREATE TABLE bid (auction BIGINT, bidder BIGINT, price BIGINT) WITH ('connector' = 'nexmark');";

    /// Plans a Top-1 by `key` over a join with the condition `on`. Returns the names of the steps whose exchange is eliminated.
    fn left_out(on: &str, key: &str, sink: &str) -> Vec<String> {
        let sql = format!(
            "{TABLES}
            CREATE TABLE highest (id BIGINT, auction BIGINT, seller BIGINT, bidder BIGINT, price BIGINT) WITH ({sink});
            INSERT INTO highest SELECT id, auction, seller, bidder, price FROM (
              SELECT *, row_number() OVER (PARTITION BY {key} ORDER BY price DESC) AS place
              FROM auction JOIN bid ON {on} WHERE price > seller
            ) WHERE place = 1;"
        );
        let set = [("checkpoint_store", "unused"), ("unbounded_state", "true")]
            .map(|(key, value)| (key.into(), value.into()));
        let plan = sql::plan(sql::Text { name: "routes", sql: &sql }, &set, &Builtin::default()).unwrap();
        let differs = |(id, step): &(StepId, &Step)| {
            step.inputs.iter().enumerate().any(|(n, input)| *route_of(&plan, *id, n) != input.route)
        };
        plan.steps.iter().enumerate().filter(differs).map(|(_, step)| step.name.clone()).collect()
    }

    #[test]
    fn rows_of_a_join_are_not_exchanged_again_by_its_key() {
        let (one, two) = ("id = auction", "id = auction AND seller = bidder");
        for (on, key, stays) in [
            (one, "id", true),
            (one, "auction", true),
            (two, "id, seller", true),
            (one, "seller", false),
            (one, "id + 1", false),
            (one, "id, seller", false),
            (two, "id", false),
        ] {
            let steps = left_out(on, key, "'connector' = 'print'");
            assert_eq!(steps.iter().any(|step| step.starts_with("first row")), stays, "{on}; {key}: {steps:?}");
        }
    }

    #[test]
    fn a_consolidation_keeps_its_exchange_only_for_an_exactly_once_sink() {
        let kafka = "'connector' = 'kafka', 'topic' = 'highest', 'properties.bootstrap.servers' = '127.0.0.1:1', \
                     'format' = 'debezium-json', 'sink.delivery-guarantee' =";
        assert_eq!(left_out("id = auction", "seller", "'connector' = 'blackhole'"), ["consolidate"]);
        assert_eq!(left_out("id = auction", "seller", &format!("{kafka} 'exactly-once'")), [""; 0]);
    }
}
