//! Database tables whose kept rows no longer fit their step, as after `int` became `text`.
//!
//! Such a table takes a new snapshot. A snapshot cannot tell which rows were deleted since the checkpoint, and sinks still have those.
//! So the stored rows are first cast to the new types and replayed as the table's past, and the snapshot is compared with them (ADR 32).

use super::resyncs::Resyncs;
use arrow::array::new_null_array;
use arrow::compute::{can_cast_types, cast, filter_record_batch, is_not_null};
use arrow::datatypes::{Field, Fields, Schema, SchemaRef};
use highwater_checkpoint::manifest::{Manifest, StepState};
use highwater_connector::schema_change::Resync;
use highwater_core::batch::{Batch, batch_of, blank_column, from_arrow};
use highwater_core::error::Result;
use highwater_plan::copies::source_of;
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{Plan, StepId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A database table whose step cannot restore the rows that the checkpoint has of it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DroppedTable {
    /// The name of the table.
    pub table: String,
    /// The step that keeps its newest rows.
    pub step: StepId,
    /// The state in the checkpoint.
    pub state: StepState,
    /// What the stored rows are still good for.
    pub recovery: Recovery,
}

/// How a table gets its rows back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Recovery {
    /// A snapshot is compared with the stored rows, in which some values may be placeholders.
    Approximated,
    /// A snapshot is taken, but the stored rows cannot be compared with it, as when the key has other columns.
    SnapshotOnly,
    /// A mirrored table's keys have changed. A snapshot replaces its rows, and keyed sinks lose their former keys.
    Replaced,
    /// The table is defined to take no snapshot, or the checkpoint is too old for a backfill.
    Impossible,
}

impl DroppedTable {
    /// The database tables of `plan` that lose their state, each by its source step. `taken` has the states that steps restore.
    pub fn find_all(
        manifest: &Manifest,
        plan: &Plan,
        taken: &BTreeMap<StepId, String>,
        resyncs: &Resyncs,
    ) -> BTreeMap<StepId, DroppedTable> {
        let find = |step: StepId| {
            let source = source_of(plan, step).filter(|source| source.source.log().is_some())?;
            let state = former_state(manifest, plan, step, taken)?;
            let recovery = if source.source.skips_earlier_rows() || manifest.predates_lineages() {
                Recovery::Impossible
            } else if resyncs.get(&source.table) == Some(&Resync::Refill) {
                Recovery::Replaced
            } else if can_convert(plan, step, state) {
                Recovery::Approximated
            } else {
                Recovery::SnapshotOnly
            };
            let dropped = DroppedTable { table: source.table.clone(), step, state: state.clone(), recovery };
            Some((plan.steps[step].inputs[0].from, dropped))
        };
        (0..plan.steps.len()).filter_map(find).collect()
    }

    /// True if the stored rows are replayed before the snapshot.
    pub fn is_converted(&self) -> bool {
        self.recovery == Recovery::Approximated
    }
}

/// The stored rows of the table that `step` keeps, if they are not among the `taken` states.
pub(super) fn former_state<'a>(
    manifest: &'a Manifest,
    plan: &Plan,
    step: StepId,
    taken: &BTreeMap<StepId, String>,
) -> Option<&'a StepState> {
    source_of(plan, step).filter(|_| !taken.contains_key(&step))?;
    // the step is named after its table, and a state that has replaced another gets a number
    let is_of_table = |state: &&StepState| state.name.split(" #").next() == plan.steps[step].name.split(" #").next();
    manifest.steps.iter().filter(is_of_table).find(|state| taken.values().all(|name| *name != state.name))
}

/// A copy of `plan` in which `step` and its source have the column types of `state`. Only `step` may be built from it.
pub fn with_stored_types(plan: &Plan, step: StepId, state: &StepState) -> Plan {
    let as_stored = |field: &Field| {
        let stored = state.descriptor.columns.iter().find(|column| column.name == *field.name());
        let data_type = stored.map_or(field.data_type(), |column| &column.data_type);
        field.clone().with_data_type(data_type.clone()).with_nullable(true)
    };
    let mut former = plan.clone();
    for id in [step, plan.steps[step].inputs[0].from] {
        let fields: Fields = plan.steps[id].schema.fields().iter().map(|field| as_stored(field)).collect();
        former.steps[id].schema = Arc::new(Schema::new(fields));
    }
    former
}

/// True if `state` has the key columns of `step`, in types that can be cast.
fn can_convert(plan: &Plan, step: StepId, state: &StepState) -> bool {
    let stored = &state.descriptor;
    let can_cast = |(old, new): (&usize, &usize)| {
        let new = plan.steps[step].schema.field(*new);
        stored
            .columns
            .get(*old)
            .is_some_and(|old| old.name == *new.name() && can_cast_types(&old.data_type, new.data_type()))
    };
    source_of(plan, step)
        .is_some_and(|source| stored.key.len() == source.key.len() && stored.key.iter().zip(&source.key).all(can_cast))
}

/// Casts the stored rows of a table to its new types. A value that does not fit becomes a placeholder, which the snapshot replaces.
pub struct ConvertRows {
    /// The columns of the key.
    pub key: Vec<usize>,
    /// The new columns of the table, and the weight.
    pub schema: SchemaRef,
    /// The same columns as the source emits them.
    pub output: SchemaRef,
}

impl Operator for ConvertRows {
    fn on_batch(&mut self, mut rows: Batch, out: &mut Output) -> Result<()> {
        // a placeholder in the key would stand for another row
        for &column in &self.key {
            let keys = cast(rows.column(column), self.schema.field(column).data_type()).map_err(from_arrow)?;
            rows = is_not_null(&keys).and_then(|fits| filter_record_batch(&rows, &fits)).map_err(from_arrow)?;
        }
        let count = rows.num_rows();
        let mut columns = Vec::new();
        for (old, field) in rows.columns().iter().zip(self.schema.fields()) {
            let new = cast(old, field.data_type()).unwrap_or_else(|_| new_null_array(field.data_type(), count));
            let is_valid = field.is_nullable() || new.null_count() == 0;
            columns.push(if is_valid { new } else { blank_column(field.data_type(), count)? });
        }
        out.push(batch_of(Arc::clone(&self.output), columns, count)?);
        Ok(())
    }
}
