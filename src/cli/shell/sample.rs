//! The sink of a shell's SELECT: prints the rows, up to a limit.

use highwater_builtin::blackhole::Blackhole;
use highwater_builtin::extensions::Extensions;
use highwater_builtin::print::FORMAT;
use highwater_connector::{
    CONNECTOR, Changes, Context, OnSkip, OptionText, Options, Shard, Sink, SinkInput, Source, Table,
};
use highwater_core::batch::Batch;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_format::declared::DeclaredField;
use highwater_plan::Connectors;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

/// Name that a plan gives to the table for the rows of a SELECT.
const PRINTED: &str = "print";

/// The connectors for a SELECT: those of the program, except that the printed rows are counted and no other table is written.
pub struct Sample {
    /// Connectors of the program.
    pub connectors: Extensions,
    /// Output format: `table`, `changelog` or `json`; if none, the query decides.
    pub style: Option<&'static str>,
    /// Row limit (`LIMIT`), after which the query is stopped.
    pub limit: Option<u64>,
    /// Number of rows that were printed.
    pub printed: Arc<AtomicU64>,
    /// The names of the printed columns as the query spells them, once it is planned.
    pub names: Mutex<Vec<String>>,
}

impl Connectors for Sample {
    fn wrapped(&self) -> Option<&dyn Connectors> {
        Some(&self.connectors)
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        Connectors::source(&self.connectors, table, columns)
    }

    fn sink(&self, table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
        if table.name != PRINTED {
            // the dead letter table of the pipeline: a query must not write to it, but wrong options are still reported
            Connectors::sink(&self.connectors, table, input)?;
            return Ok(Arc::new(Blackhole::default()));
        }
        *lock(&self.names) = table.schema.fields().iter().map(|field| DeclaredField::of(field).name).collect();
        let style = self.style.map(|style| (FORMAT.name, style));
        let given = [(CONNECTOR.name, "print")].into_iter().chain(style);
        let options = Options::new(given.map(|(name, text)| (name.to_owned(), OptionText::from(text))));
        let inner = Connectors::sink(&self.connectors, &Table { options, ..table.clone() }, input)?;
        Ok(Arc::new(SampleSink { inner, limit: self.limit, printed: Arc::clone(&self.printed) }))
    }
}

struct SampleSink {
    inner: Arc<dyn Sink>,
    limit: Option<u64>,
    printed: Arc<AtomicU64>,
}

impl Sink for SampleSink {
    fn wrapped(&self) -> Option<&dyn Sink> {
        Some(self.inner.as_ref())
    }

    fn single(&self) -> bool {
        true // one that counts
    }

    fn open(&self, shard: usize, shards: usize, context: &Context) -> Result<Box<dyn Shard>> {
        let inner = self.inner.open(shard, shards, context)?;
        Ok(Box::new(SampleShard { inner, limit: self.limit, printed: Arc::clone(&self.printed) }))
    }

    fn changes(&self) -> Changes {
        self.inner.changes()
    }
}

struct SampleShard {
    inner: Box<dyn Shard>,
    limit: Option<u64>,
    printed: Arc<AtomicU64>,
}

impl SampleShard {
    fn left(&self) -> u64 {
        self.limit.map_or(u64::MAX, |limit| limit.saturating_sub(self.printed.load(Relaxed)))
    }
}

#[deny(clippy::missing_trait_methods)]
impl Shard for SampleShard {
    fn retried_error(&self) -> Option<String> {
        self.inner.retried_error()
    }

    fn skip_refused(&mut self, on_skip: OnSkip) {
        self.inner.skip_refused(on_skip);
    }

    fn take_bytes(&mut self) -> u64 {
        self.inner.take_bytes()
    }

    fn write(&mut self, rows: Batch) -> Result<()> {
        let taken = rows.num_rows().min(usize::try_from(self.left()).unwrap_or(usize::MAX));
        if taken > 0 {
            self.inner.write(rows.slice(0, taken))?;
            self.printed.fetch_add(taken as u64, Relaxed);
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<bool> {
        match self.inner.flush()? {
            // the row limit is reached: a closed pipe is the error that stops a run cleanly
            true if self.left() == 0 => {
                Err(Error::unavailable("enough rows").caused_by(io::Error::from(io::ErrorKind::BrokenPipe)))
            }
            flushed => Ok(flushed),
        }
    }

    fn finish(&mut self) -> Result<()> {
        self.inner.finish()
    }
}
