//! Where the tables of each operator have the columns that its state descriptor lists.

use crate::aggregate::grouped_accumulators::GroupedAccumulators;
use crate::changes::upsert;
use crate::forgetting;
use crate::join::{as_of, bounded_join, window_join};
use crate::ordered::{earliest, over_time};
use arrow::array::ArrayRef;
use arrow::datatypes::{Field, Fields};
use highwater_core::error::Result;
use highwater_plan::expr::{FrameStart, OverCall};
use highwater_plan::{Action, Aggregation, JoinScope, Plan, Step};
use std::sync::Arc;

/// The number of columns for the start and the end of a window.
const BOUNDS: usize = 2;

/// The block of a table's columns that depends on the query.
pub(super) struct Layout {
    pub content: Content,
    /// The input of the step that the columns belong to.
    pub input: usize,
    /// The number of columns before the block.
    pub offset: usize,
}

/// The columns in a block.
#[derive(Clone, Copy)]
pub(super) enum Content {
    /// All columns of the input.
    Rows,
    /// The whole table, whose columns are found by name. Earlier releases left each delta with the columns that were read at its time.
    NamedRows,
    /// The columns of the key, in its order.
    Key,
}

impl Layout {
    /// The layout of `table` in the state of `step`. None if its columns are never mapped.
    pub fn of(step: &Step, table: &str) -> Option<Layout> {
        let block = |content, input, offset| Some(Layout { content, input, offset });
        let rows_of = |input| block(Content::Rows, input, 0);
        let key_of = |input| block(Content::Key, input, 0);
        match (&step.action, table) {
            (Action::Custom(_) | Action::Keyed(_) | Action::KeptResults(_) | Action::Match(_), _) => None,
            (_, forgetting::DUE | forgetting::FORGOTTEN) => key_of(0),
            (Action::Aggregate(_), _) if step.keeps_distinct_keys() => key_of(0),
            (Action::Aggregate(spec), _) if spec.windowed() || step.row_ttl().is_some() => {
                block(Content::Rows, 0, BOUNDS)
            }
            (Action::LateRows { .. }, _) => block(Content::Key, 0, BOUNDS),
            (Action::Upsert { .. }, upsert::UNTRACKED) => None,
            (Action::Upsert { .. }, upsert::ROWS) => block(Content::NamedRows, 0, 0),
            (Action::Upsert { .. }, _) => key_of(0),
            (Action::Earliest(_), earliest::TABLE) | (Action::OverTime(_), over_time::TOTALS) => key_of(0),
            (Action::Join(spec), _) => match (&spec.scope, table) {
                (JoinScope::AsOf(_), as_of::WAITING) => rows_of(0),
                (JoinScope::AsOf(_), as_of::DELETED) => key_of(1),
                (JoinScope::AsOf(_), _) => rows_of(1),
                (JoinScope::WithTable { table }, bounded_join::WAITING) => rows_of(1 - table),
                (JoinScope::WithTable { table }, _) => rows_of(*table),
                _ => rows_of(usize::from(table == window_join::TABLES[1])),
            },
            _ => rows_of(0),
        }
    }
}

/// The columns after the block of `table` whose types follow from those of the input: the totals of running window functions.
pub(super) fn derived_fields(step: &Step, table: &str) -> Vec<Field> {
    let (Action::OverTime(spec), over_time::TOTALS) = (&step.action, table) else { return Vec::new() };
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
    pub fn of(plan: &Plan, step: &Step, input: usize) -> Result<Self> {
        let edge = &step.inputs[input];
        let from = &plan.steps[edge.from];
        let of_rows = |of: &Step| InputColumns {
            fields: of.schema.fields().clone(),
            key: edge.route.key().to_vec(),
            aggregation: None,
        };
        match (&step.action, &from.action) {
            (Action::Aggregate(_), Action::PreAggregate(in_panes)) if step.row_ttl().is_some() => {
                Self::of_aggregation(in_panes)
            }
            (Action::Aggregate(spec), _) => Self::of_aggregation(spec),
            (Action::Upsert { .. }, _) => Ok(of_rows(step)),
            _ => Ok(of_rows(from)),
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
