//! Times to live (ADR 22). [`retention`] has the general rules, and the other files the steps that need rules of their own.

pub(super) mod expiring_windows;
pub(super) mod mixed_ttls;
pub(super) mod present_rows;
pub(super) mod retention;

use highwater_plan::StepId;
use std::collections::HashMap;

/// The unions whose parts have different times to live.
#[derive(Clone, Default)]
pub(super) struct MixedUnions {
    /// For each of them: the parts that have none.
    parts_without_ttl: HashMap<StepId, Vec<StepId>>,
    /// Those with rows that have a watermark but never expire, each with the table of these rows.
    partly_expiring: Vec<(StepId, String)>,
}
