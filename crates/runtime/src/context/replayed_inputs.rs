//! Collects the records that a replay reads, with the watermark of each source after each epoch.

use crate::epochs::watermarks::Watermarks;
use highwater_core::batch::Batch;
use highwater_core::time::{Epoch, Report, Watermark};
use highwater_plan::StepId;
use std::collections::BTreeMap;

/// What the sources of a replay have read.
#[derive(Default)]
pub(crate) struct Inputs {
    pub closed: Vec<EpochInput>,
    /// For each source, the batches of its open epoch and its watermark.
    open: BTreeMap<StepId, (Vec<Batch>, Watermarks)>,
}

/// What one source has read in one epoch.
pub struct EpochInput {
    /// The epoch.
    pub epoch: Epoch,
    /// The source's step.
    pub source: StepId,
    /// The batches as its splits gave them.
    pub batches: Vec<Batch>,
    /// The source's watermark at the end of the epoch.
    pub watermark: Watermark,
}

impl Inputs {
    pub(crate) fn on_batch(&mut self, source: StepId, batch: &Batch) {
        self.of(source).0.push(batch.clone());
    }

    pub(crate) fn on_report(&mut self, epoch: Epoch, report: &Report) {
        let source = report.source as StepId;
        let (batches, watermarks) = self.of(source);
        let input = EpochInput {
            epoch,
            source,
            batches: std::mem::take(batches),
            watermark: watermarks.complete([report.clone()]),
        };
        self.closed.push(input);
    }

    fn of(&mut self, source: StepId) -> &mut (Vec<Batch>, Watermarks) {
        self.open.entry(source).or_insert_with(|| (Vec::new(), Watermarks::new(&[source as u32], 1, 0)))
    }
}
