//! The types and keys that the columns of a migrated state get.

use crate::aggregate::grouped_accumulators::GroupedAccumulators;
use arrow::array::ArrayRef;
use arrow::datatypes::{Field, Fields};
use highwater_core::error::Result;
use highwater_plan::expr::{FrameStart, OverCall};
use highwater_plan::state::Columns;
use highwater_plan::state::tables::{BOUNDS, TOTALS};
use highwater_plan::{Action, Aggregation, Plan, Step};
use std::sync::Arc;

/// The columns after the block of `table` whose types follow from those of the input: the totals of running window functions.
pub(super) fn derived_fields(step: &Step, table: &str) -> Vec<Field> {
    let (Action::OverTime(spec), TOTALS) = (&step.action, table) else { return Vec::new() };
    let calls = spec.calls.iter().filter_map(OverCall::incremental);
    calls.filter(|call| call.frame.start == FrameStart::Unbounded).flat_map(|call| call.totals_fields()).collect()
}

/// The columns that a step stores of one input. For an aggregate these are its keys and the states of its calls.
pub(super) struct InputColumns {
    pub fields: Fields,
    /// The columns by which rows are partitioned.
    pub key: Vec<usize>,
    aggregation: Option<Arc<Aggregation>>,
}

impl InputColumns {
    pub fn of(plan: &Plan, step: &Step, declared: &Columns, input: usize) -> Result<Self> {
        let edge = &step.inputs[input];
        let of_rows = |of: &Step| InputColumns {
            fields: of.schema.fields().clone(),
            key: edge.route.key().to_vec(),
            aggregation: None,
        };
        match declared {
            Columns::Aggregate(spec) => Self::of_aggregation(spec),
            Columns::Output(_) => Ok(of_rows(step)),
            Columns::None | Columns::Input(_) | Columns::Join(_) | Columns::Call(_) => {
                Ok(of_rows(&plan.steps[edge.from]))
            }
        }
    }

    fn of_aggregation(spec: &Arc<Aggregation>) -> Result<Self> {
        let first = if spec.windowed() { BOUNDS } else { 0 };
        Ok(InputColumns {
            fields: spec.partial_schema()?.fields()[first..].into(),
            key: (0..spec.keys.len()).collect(),
            aggregation: Some(Arc::clone(spec)),
        })
    }

    /// One row with the value of `column` in a group without rows. None unless the column is the state of an aggregate call.
    pub fn empty_state(&self, column: usize) -> Result<Option<ArrayRef>> {
        let Some((spec, state)) = self.aggregation.as_ref().zip(column.checked_sub(self.key.len())) else {
            return Ok(None);
        };
        let global = Arc::new(Aggregation { keys: Vec::new(), ..Aggregation::clone(spec) });
        Ok(GroupedAccumulators::of_nothing(&global)?.drain_states()?.values.get(state).cloned())
    }
}
