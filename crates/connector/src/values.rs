//! `values`: the rows of a `VALUES (…), (…)` clause in a query, as one split.

use crate::memory::MemorySource;
use crate::{Context, Source, Split, SplitStart};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{Batch, wire};
use highwater_core::error::Result;

/// The rows of a `VALUES` clause.
#[derive(Debug, Clone)]
pub struct Values {
    rows: MemorySource,
    digest: [u8; 32],
}

impl Values {
    /// A source of `rows`.
    ///
    /// # Errors
    /// [`ErrorKind::Internal`](highwater_core::error::ErrorKind::Internal) for types that cannot be sent between workers.
    pub fn new(rows: Batch) -> Result<Self> {
        let digest = *blake3::hash(&wire::Encoder::default().encode(&rows)?).as_bytes();
        Ok(Values { rows: MemorySource::new(rows.schema(), vec![rows], 1), digest })
    }
}

impl Source for Values {
    fn schema(&self) -> SchemaRef {
        self.rows.schema()
    }

    fn bounded(&self) -> bool {
        true
    }

    fn digest(&self) -> Option<[u8; 32]> {
        Some(self.digest)
    }

    fn splits(&self, context: &Context) -> Result<Vec<String>> {
        self.rows.splits(context)
    }

    fn can_reread(&self, _split: &str) -> bool {
        true
    }

    fn open(&self, splits: &[SplitStart], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        self.rows.open(splits, context)
    }
}
