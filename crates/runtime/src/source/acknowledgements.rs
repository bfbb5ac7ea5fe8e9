//! Keeps the [acknowledgements](highwater_connector::Split::acknowledgement) of a worker's splits until their rows are
//! durable. They outlive the source operator, which has ended before the last checkpoint is committed.

use highwater_connector::{Acknowledgement, Recovery};
use highwater_core::access;
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use highwater_plan::{Plan, SinkStep};
use std::cell::RefCell;

/// Acknowledgements with their epochs; those of one split are in order.
#[derive(Default)]
pub struct Acknowledgements(RefCell<Vec<(Epoch, Acknowledgement)>>);

impl Acknowledgements {
    /// Keeps the acknowledgement of a split's rows up to the end of `epoch`. A run that only looks at its tables drops it.
    pub fn add(&self, epoch: Epoch, acknowledgement: Option<Acknowledgement>) {
        let acknowledgement = acknowledgement.filter(|_| access::may_acknowledge());
        self.0.borrow_mut().extend(acknowledgement.map(|acknowledgement| (epoch, acknowledgement)));
    }

    /// Runs the acknowledgements of the epochs that are durable.
    pub fn run(&self, is_safe: impl Fn(Epoch) -> bool) {
        self.0.borrow_mut().extract_if(.., |(epoch, _)| is_safe(*epoch)).for_each(|(_, acknowledge)| acknowledge());
    }
}

/// Refuses to run `plan` without checkpoints if a source would acknowledge rows that are still in unfinished files. The acknowledgement
/// cannot wait for the files, because a broker sends no more messages until it has one.
pub fn refuse_open_files(plan: &Plan) -> Result<()> {
    let source = plan.sources().map(|(_, step)| step).find(|step| step.source.recovery() == Recovery::Acknowledge);
    let writes_files = |step: &&SinkStep| {
        matches!(step.connector.as_str(), "delta" | "file" | "iceberg") && step.sink.staging().is_some()
    };
    let sink = plan.sinks().map(|(_, step)| step).find(writes_files);
    let Some((source, sink)) = source.zip(sink).filter(|_| access::may_acknowledge()) else { return Ok(()) };
    Err(Error::invalid(format!(
        "the rows of table \"{}\" would be acknowledged before the files of \"{}\" are complete, so a crash would lose them",
        source.table, sink.table
    ))
    .help("run it as a pipeline with a 'checkpoint_store'"))
}
