//! `GROUP BY`. Lowering begins in [`aggregate`]; the other files handle aggregates that need further steps.

pub(super) mod aggregate;
mod arrival;
mod distinct;
mod empty_result;
mod extremes;
mod initial_result;
