//! `blackhole`: counts rows and drops them, to measure the steps before it.

use highwater_connector::{Changes, Connector, ConnectorSpec, Context, Shard, Sink, SinkInput, Table};
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The connector `blackhole`.
pub struct BlackholeConnector;

impl Connector for BlackholeConnector {
    fn spec(&self) -> ConnectorSpec {
        ConnectorSpec { writes: true, ..ConnectorSpec::new("blackhole", "Counts and discards rows, for benchmarks") }
    }

    fn sink(&self, _: &Table, _: &SinkInput) -> Result<Arc<dyn Sink>> {
        Ok(Arc::new(Blackhole::default()))
    }
}

/// A sink that only counts its rows. Clones share the count.
#[derive(Debug, Clone, Default)]
pub struct Blackhole {
    rows: Arc<AtomicU64>,
}

impl Blackhole {
    /// Number of rows that all shards of this process have dropped so far.
    pub fn rows(&self) -> u64 {
        self.rows.load(Ordering::Relaxed)
    }
}

impl Sink for Blackhole {
    fn is_lasting(&self) -> bool {
        false
    }

    fn single(&self) -> bool {
        false
    }

    fn open(&self, _shard: usize, _shards: usize, _context: &Context) -> Result<Box<dyn Shard>> {
        Ok(Box::new(self.clone()))
    }

    fn changes(&self) -> Changes {
        Changes::All
    }
}

impl Shard for Blackhole {
    fn write(&mut self, rows: Batch) -> Result<()> {
        self.rows.fetch_add(rows.num_rows() as u64, Ordering::Relaxed);
        Ok(())
    }

    fn flush(&mut self) -> Result<bool> {
        Ok(true)
    }
}
