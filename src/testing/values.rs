//! Tracks when the `VALUES` sources of a pipeline under test reach their end of input.
//!
//! The first epoch stays open until they do. Otherwise the scheduling of workers would decide which epoch their rows fall into.

use arrow::datatypes::SchemaRef;
use highwater_connector::{Context, Polled, Source, Split, SplitStart};
use highwater_core::error::Result;
use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// An end-of-input flag for each `VALUES` source.
#[derive(Default)]
pub struct ValuesProgress {
    has_ended: RefCell<Vec<Arc<AtomicBool>>>,
}

impl ValuesProgress {
    /// Wraps `source` to record its end of input. It must be bounded and have one split.
    pub fn watch(&self, source: &Arc<dyn Source>) -> Arc<dyn Source> {
        let has_ended = Arc::new(AtomicBool::new(false));
        self.has_ended.borrow_mut().push(Arc::clone(&has_ended));
        Arc::new(WatchedSource { source: Arc::clone(source), has_ended })
    }

    /// Resets the flags for a start or a restore. Finished splits are not reopened, so after a restore they stay set.
    pub fn reset(&self, is_restore: bool) {
        self.has_ended.borrow().iter().for_each(|has_ended| has_ended.store(is_restore, Ordering::SeqCst));
    }

    pub fn all_ended(&self) -> bool {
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
