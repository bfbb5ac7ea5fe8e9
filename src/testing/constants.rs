//! The sources that a test does not replace: the `VALUES` clauses of its pipeline.
//!
//! Their rows belong to the first epoch. The clock moves only when the test says, so it has to wait for them as it does for inserted
//! rows. Otherwise the order in which workers move would decide in which epoch a join with them has its results.

use arrow::datatypes::SchemaRef;
use highwater_connector::{Context, Polled, Source, Split, SplitStart};
use highwater_core::error::Result;
use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Tells when all `VALUES` clauses have been read.
#[derive(Default)]
pub struct Constants {
    has_ended: RefCell<Vec<Arc<AtomicBool>>>,
}

impl Constants {
    /// Wraps `source`, which must be bounded and have one split.
    pub fn watch(&self, source: &Arc<dyn Source>) -> Arc<dyn Source> {
        let has_ended = Arc::new(AtomicBool::new(false));
        self.has_ended.borrow_mut().push(Arc::clone(&has_ended));
        Arc::new(WatchedSource { source: Arc::clone(source), has_ended })
    }

    /// Prepares for a run that begins after `complete` epochs. A split that has ended is not opened again.
    pub fn begin(&self, complete: usize) {
        self.has_ended.borrow().iter().for_each(|has_ended| has_ended.store(complete > 0, Ordering::SeqCst));
    }

    pub fn have_ended(&self) -> bool {
        self.has_ended.borrow().iter().all(|has_ended| has_ended.load(Ordering::SeqCst))
    }
}

struct WatchedSource {
    source: Arc<dyn Source>,
    has_ended: Arc<AtomicBool>,
}

impl Source for WatchedSource {
    fn wrapped(&self) -> Option<&dyn Source> {
        Some(self.source.as_ref())
    }

    fn schema(&self) -> SchemaRef {
        self.source.schema()
    }

    fn bounded(&self) -> bool {
        self.source.bounded()
    }

    fn splits(&self, context: &Context) -> Result<Vec<String>> {
        self.source.splits(context)
    }

    fn open(&self, splits: &[SplitStart], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        let watch = |split| Box::new(WatchedSplit { split, has_ended: Arc::clone(&self.has_ended) }) as Box<dyn Split>;
        Ok(self.source.open(splits, context)?.into_iter().map(watch).collect())
    }
}

struct WatchedSplit {
    split: Box<dyn Split>,
    has_ended: Arc<AtomicBool>,
}

impl Split for WatchedSplit {
    fn wrapped(&self) -> Option<&dyn Split> {
        Some(self.split.as_ref())
    }

    fn wrapped_mut(&mut self) -> Option<&mut dyn Split> {
        Some(self.split.as_mut())
    }

    fn poll(&mut self, rows_max: usize) -> Result<Polled> {
        let polled = self.split.poll(rows_max)?;
        self.has_ended.store(matches!(polled, Polled::Ended), Ordering::SeqCst);
        Ok(polled)
    }

    fn position(&self) -> u64 {
        self.split.position()
    }

    fn place(&self, row: usize) -> String {
        self.split.place(row)
    }
}
