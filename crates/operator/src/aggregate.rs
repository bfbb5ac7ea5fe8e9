//! GROUP BY and DISTINCT: in windows, in sessions and without windows.

pub mod cumulate;
pub mod distinct;
pub mod expiring;
pub mod grouped_accumulators;
pub mod grouping_sets;
pub mod hop;
pub mod late;
mod open_panes;
pub mod open_windows;
pub mod panes;
pub mod pre_aggregate;
pub mod session;
pub mod summaries;
pub mod updating;
pub mod windowed;
