//! Submitted definitions: they are planned, previewed and compared with a pipeline's state before they run.

pub mod connections;
pub mod diff;
pub mod files;
mod footprints;
pub mod inspect;
mod legacy;
pub mod ordered_start;
pub mod preview;
pub mod project;
pub mod reconciliation;
pub mod start_options;
pub mod stored_state;
pub mod submission;
pub mod upgrade;
mod upstream_views;
