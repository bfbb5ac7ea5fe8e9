//! Joins. Lowering begins in [`join`], or in [`temporal`] for `FOR SYSTEM_TIME AS OF` and `ASOF JOIN`.

pub(super) mod interval;
pub(super) mod join;
pub(super) mod lifted_filters;
pub(super) mod lookup;
pub(super) mod movable;
pub(super) mod present;
mod single_row;
pub(super) mod temporal;
mod temporal_changes;
mod thresholds;
