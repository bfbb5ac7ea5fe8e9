//! The manifests that runs of a plan would write, without any objects or positions.

use arrow::datatypes::{DataType, Field, Schema};
use highwater_checkpoint::manifest::legacy::StoredTable;
use highwater_checkpoint::manifest::{Manifest, SinkState, StepState, StoredLineage};
use highwater_checkpoint::store::Store;
use highwater_plan::state::tables::{Content, ROWS};
use highwater_plan::state::{Columns, StateDescriptor};
use highwater_plan::{Lineage, Plan, StepId};
use serde_json::json;

/// The manifest has no fingerprint, so its states are matched as they are after an edit elsewhere in the definition.
pub fn manifest_of(plan: &Plan) -> Manifest {
    let empty = json!({
        "version": 1, "generation": 1, "epoch": 1, "workers": 1, "fingerprint": "", "created": 0, "has_descriptors": true,
        "steps": [], "sources": [], "sinks": [], "state": [], "outputs": [],
    });
    let mut manifest: Manifest = serde_json::from_value(empty).unwrap();
    for (id, descriptor) in plan.state_descriptors() {
        manifest.steps.push(StepState { name: plan.steps[id].name.clone(), descriptor, ..StepState::default() });
    }
    let outputs = plan.outputs_by_step();
    for (id, Lineage { rows, keys, keys_of_state, .. }) in plan.lineages(|step| step.name.clone()) {
        let stored = StoredLineage { rows, keys, keys_of_state, outputs: outputs[id].clone(), ..Default::default() };
        manifest.lineages.insert(plan.steps[id].name.clone(), stored);
    }
    let read = write_and_read(&manifest);
    assert_eq!(read, manifest);
    read
}

/// As [`manifest_of`], with only the fields that 0.3.0 has.
pub fn released_manifest_of(plan: &Plan) -> Manifest {
    as_released(manifest_of(plan), plan)
}

/// Replaces the descriptors of `plan` by a table of each state, and all digests by ones that no plan has.
pub fn as_released(mut manifest: Manifest, plan: &Plan) -> Manifest {
    manifest.has_descriptors = false;
    manifest.fingerprint = "ab".repeat(32);
    for (id, sink) in plan.sinks() {
        let step = plan.steps[id].name.clone();
        manifest.sinks.push(SinkState { step, table: sink.table.clone(), ..SinkState::default() });
    }
    for stored in manifest.lineages.values_mut() {
        let old = json!({ "rows": "old", "keys": "old", "keys_of_state": "old", "outputs": stored.outputs });
        *stored = serde_json::from_value(old).unwrap();
    }
    let mut manifest = write_and_read(&manifest);
    let ids = (0..plan.steps.len()).filter(|id| plan.steps[*id].has_state());
    for (id, state) in ids.zip(&mut manifest.steps) {
        state.identity = format!("state{id}-rows{id}");
        state.tables.extend(table_of(plan, id, &std::mem::take(&mut state.descriptor)));
    }
    manifest
}

/// A table as step `id` writes it, without the columns that its operator appends.
fn table_of(plan: &Plan, id: StepId, descriptor: &StateDescriptor) -> Option<(String, StoredTable)> {
    let declaration = plan.declaration(id);
    let block = declaration.tables.block_of(ROWS)?;
    let columns = descriptor.columns.iter().enumerate().filter(|(_, column)| column.input == block.input);
    let columns = columns.map(|(n, column)| (n, Field::new(&column.name, column.data_type.clone(), true)));
    let columns = Vec::from_iter(columns);
    let mut fields = vec![Field::new("bound", DataType::Int64, true); block.offset];
    let schema = match (block.content, declaration.columns) {
        (Content::Key, _) => {
            let key = descriptor.key.iter().filter_map(|key| columns.iter().find(|(n, _)| n == key));
            fields.extend(key.map(|(_, field)| field.clone()));
            Schema::new(fields).into()
        }
        (_, Columns::Aggregate(spec)) => spec.partial_schema().unwrap(),
        _ => {
            fields.extend(columns.into_iter().map(|(_, field)| field));
            Schema::new(fields).into()
        }
    };
    let keys = if matches!(block.content, Content::NamedRows) { descriptor.key.clone() } else { Vec::new() };
    Some((ROWS.to_owned(), StoredTable { schema, keys }))
}

fn write_and_read(manifest: &Manifest) -> Manifest {
    let store = Store::in_memory("p");
    Manifest::read(&store, &manifest.write(&store).unwrap()).unwrap()
}
