//! Keeps the [acknowledgements](highwater_connector::Split::acknowledgement) of a worker's splits until their rows are
//! durable. They outlive the source operator, which has ended before the last checkpoint is committed.

use highwater_connector::Acknowledgement;
use highwater_core::access;
use highwater_core::time::Epoch;
use highwater_plan::{Plan, SourceStep};
use std::cell::RefCell;
use std::sync::Once;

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

/// Warns once if `source` is acknowledged while its rows are in unfinished files, in a run without checkpoints. The acknowledgement cannot
/// wait for the files, because a broker sends no more messages until it has one.
pub fn warn_of_open_files(source: &SourceStep, plan: &Plan) {
    static WARNED: Once = Once::new();
    // A CDC source loses nothing: without checkpoints, its next run takes a new snapshot.
    if WARNED.is_completed() || !matches!(source.connector.as_str(), "http" | "python") || !access::may_acknowledge() {
        return;
    }
    let mut sinks = plan.sinks().map(|(_, sink)| sink);
    if let Some(sink) = sinks.find(|sink| matches!(sink.connector.as_str(), "delta" | "file" | "iceberg")) {
        WARNED.call_once(|| {
            tracing::warn!(
                "the rows of table \"{}\" are acknowledged before the files of \"{}\" are complete, so a kill loses them; run the \
                 pipeline with a checkpoint_store",
                source.table,
                sink.table
            );
        });
    }
}
