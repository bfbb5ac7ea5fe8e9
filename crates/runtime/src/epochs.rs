//! Progress without a shared clock: who ends epochs, and how watermarks follow from the sources' reports.

pub(crate) mod assignment;
pub(crate) mod metronome;
pub(crate) mod orders;
pub(crate) mod processing_time;
pub(crate) mod reports;
pub(crate) mod watermarks;
