//! What the operators of a worker know about their run.

pub(crate) mod checkpoints;
pub(crate) mod deliveries;
pub(crate) mod file_scans;
pub(crate) mod left_out;
pub(crate) mod local;
pub(crate) mod mode;
pub(crate) mod partition_traffic;
pub(crate) mod recorder;
pub(crate) mod replay;
pub(crate) mod replayed_inputs;
pub(crate) mod sink_threads;
#[cfg(test)]
pub(crate) mod testing;
