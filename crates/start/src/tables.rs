//! What a start and the running sources both have to know about tables.

use highwater_plan::{Plan, StepId};

/// The name of an absent table's only split. In a checkpoint it means that the table needs a snapshot.
pub const AWAITED_SNAPSHOT: &str = "awaited snapshot";

/// True if the rows of other sources are looked up in source `id`.
pub fn is_lookup_table(plan: &Plan, id: StepId) -> bool {
    plan.processing_time_joins().any(|[_, tables]| tables.contains(&id))
}
