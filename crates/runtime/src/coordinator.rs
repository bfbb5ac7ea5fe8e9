//! x

pub(crate) mod committer;
pub(crate) mod log_writer;
pub(crate) mod manifest_builder;
pub(crate) mod metronome;
pub(crate) mod processing_time;
pub(crate) mod schedule;
pub(crate) mod split_assigner;
