//! `memory`: tables whose rows a program hands in or takes out, for embedding and tests.
//!
//! A definition refers to them by name, `'connector' = 'memory', 'name' = 'words'`. The program registers them with
//! `Builtin` or `Extensions`.

use crate::{
    Changes, Connector, ConnectorSpec, Context, Gives, OptionSpec, Polled, Preset, Shard, Sink, SinkInput, Source,
    Split, SplitStart, Table, Takes,
};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result, nearest};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// `name`: the name under which the program has registered the table.
pub const NAME: OptionSpec = OptionSpec::both(
    "name",
    Takes::Text,
    Preset::None("the name of the table"),
    "the name under which the host program supplies or collects the rows",
);

/// The options of the connector.
pub const OPTIONS: &[&OptionSpec] = &[&NAME];

/// The connector `memory`, without tables.
pub const SPEC: ConnectorSpec = ConnectorSpec {
    reads: true,
    writes: true,
    options: OPTIONS,
    ..ConnectorSpec::new("memory", "Rows that a host program supplies or collects")
};

/// The connector `memory`: the sources and sinks that a program has registered, by name.
#[derive(Clone, Default)]
pub struct MemoryConnector {
    /// The tables that are read.
    pub sources: BTreeMap<String, Arc<dyn Source>>,
    /// The tables that are written.
    pub sinks: BTreeMap<String, Arc<dyn Sink>>,
}

impl Connector for MemoryConnector {
    fn spec(&self) -> ConnectorSpec {
        SPEC
    }

    fn source(&self, table: &Table, _: &[usize]) -> Result<Arc<dyn Source>> {
        find_registered(table, &self.sources)
    }

    fn sink(&self, table: &Table, _: &SinkInput) -> Result<Arc<dyn Sink>> {
        find_registered(table, &self.sinks)
    }
}

/// The source or sink that the program has registered under the table's option `name`.
fn find_registered<T: ?Sized>(table: &Table, registered: &BTreeMap<String, Arc<T>>) -> Result<Arc<T>> {
    let name = table.options.text(&NAME).unwrap_or(&table.name);
    registered.get(name).cloned().ok_or_else(|| {
        let error = table.options.wrong(&NAME, format!("the program has registered no memory table '{name}'"));
        match nearest(name, registered.keys().map(String::as_str)) {
            Some(near) => error.help(format!("did you mean '{near}'?")),
            None => error.help("connector 'memory' is for programs, which hand their rows to Builtin"),
        }
    })
}

/// A source of batches, which are read without a copy.
///
/// ```
/// use arrow::array::{ArrayRef, StringArray};
/// use highwater_core::batch::Batch;
/// use highwater_connector::{Source, memory::MemorySource};
/// use std::sync::Arc;
///
/// let words: ArrayRef = Arc::new(StringArray::from(vec!["to", "be"]));
/// let batch = Batch::try_from_iter([("word", words)]).unwrap();
/// let source = MemorySource::new(batch.schema(), vec![batch], 1);
/// assert!(source.bounded());
/// ```
#[derive(Debug, Clone)]
pub struct MemorySource {
    schema: SchemaRef,
    batches: Arc<[Batch]>,
    splits: usize,
    gives: Gives,
    /// The name in error messages, if the splits are consecutive slices of one batch.
    whole: Option<Arc<str>>,
}

impl MemorySource {
    /// A source of `batches`, assigned to `splits` splits in turn.
    pub fn new(schema: SchemaRef, batches: Vec<Batch>, splits: usize) -> Self {
        MemorySource { schema, batches: batches.into(), splits: splits.max(1), gives: Gives::Rows, whole: None }
    }

    /// A source of `rows`, cut into up to `pieces` splits. Messages call them `name`, and count them from 0.
    pub fn in_pieces(name: &str, rows: &Batch, pieces: usize) -> Self {
        let length = rows.num_rows().div_ceil(pieces.max(1)).max(1);
        let piece = |start: usize| rows.slice(start, length.min(rows.num_rows() - start));
        let batches: Vec<Batch> = (0..rows.num_rows()).step_by(length).map(piece).collect();
        let splits = batches.len();
        MemorySource { whole: Some(name.into()), ..MemorySource::new(rows.schema(), batches, splits) }
    }

    /// Turns the source into one of upserts: the last column of each batch is a weight, as [`Gives::Upserts`] has it, and is
    /// not in the schema.
    pub fn of_newest_rows(self) -> Self {
        MemorySource { gives: Gives::Upserts, ..self }
    }
}

impl Source for MemorySource {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn bounded(&self) -> bool {
        true
    }

    fn estimated_rows(&self) -> Option<u64> {
        Some(self.batches.iter().map(|batch| batch.num_rows() as u64).sum())
    }

    fn gives(&self) -> Gives {
        self.gives
    }

    fn splits(&self, _context: &Context) -> Result<Vec<String>> {
        Ok((0..self.splits).map(|split| split.to_string()).collect())
    }

    fn has_consecutive_splits(&self) -> bool {
        self.whole.is_some()
    }

    fn can_reread(&self, _split: &str) -> bool {
        true
    }

    fn open(&self, splits: &[SplitStart], _context: &Context) -> Result<Vec<Box<dyn Split>>> {
        let open = |start: &SplitStart| {
            let (name, position) = (&start.name, start.position.unwrap_or(0));
            let split: usize =
                name.parse().map_err(|_| Error::internal(format!("'{name}' is no split of a memory source")))?;
            let batches: Vec<Batch> = self.batches.iter().skip(split).step_by(self.splits).cloned().collect();
            let (mut batch, mut row) = (0, position as usize);
            while batches.get(batch).is_some_and(|rows| rows.num_rows() <= row) {
                row -= batches[batch].num_rows();
                batch += 1;
            }
            let (label, row_offset) = match &self.whole {
                Some(name) => {
                    (name.to_string(), self.batches.iter().take(split).map(|rows| rows.num_rows() as u64).sum())
                }
                None => (format!("split {split}"), 0),
            };
            Ok(Box::new(MemorySplit { label, row_offset, batches, batch, row, position, polled: 0 }) as Box<dyn Split>)
        };
        splits.iter().map(open).collect()
    }
}

struct MemorySplit {
    /// The name in error messages, and the row number that they give its first row.
    label: String,
    row_offset: u64,
    batches: Vec<Batch>,
    /// The next row: the index of its batch, and its index there.
    batch: usize,
    row: usize,
    position: u64,
    /// Number of rows in the last poll.
    polled: usize,
}

impl Split for MemorySplit {
    fn poll(&mut self, rows_max: usize) -> Result<Polled> {
        while let Some(batch) = self.batches.get(self.batch) {
            let rows = (batch.num_rows() - self.row).min(rows_max.max(1));
            if rows == 0 {
                (self.batch, self.row) = (self.batch + 1, 0);
                continue;
            }
            let slice = batch.slice(self.row, rows);
            let bytes = batch.get_array_memory_size() * rows / batch.num_rows();
            (self.row, self.position, self.polled) = (self.row + rows, self.position + rows as u64, rows);
            return Ok(Polled::Rows { rows: slice, bytes });
        }
        Ok(Polled::Ended)
    }

    fn position(&self) -> u64 {
        self.position
    }

    fn place(&self, row: usize) -> String {
        format!("{}, row {}", self.label, self.row_offset + self.position - self.polled as u64 + row as u64)
    }
}

/// A sink that keeps its rows in memory, for the program to read. Clones share their rows.
///
/// For an updating query it keeps every change, with its weight in the last column.
#[derive(Debug, Clone, Default)]
pub struct MemorySink {
    written: Arc<Mutex<Vec<Batch>>>,
}

impl MemorySink {
    /// A sink without rows.
    pub fn new() -> Self {
        Self::default()
    }

    /// The batches that were written so far, in the order in which they came. Batches of several shards are mixed.
    pub fn batches(&self) -> Vec<Batch> {
        self.written.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The number of rows that were written so far.
    pub fn rows(&self) -> usize {
        self.written.lock().unwrap_or_else(PoisonError::into_inner).iter().map(Batch::num_rows).sum()
    }
}

impl Sink for MemorySink {
    fn is_lasting(&self) -> bool {
        false
    }

    fn single(&self) -> bool {
        false
    }

    fn open(&self, _shard: usize, _shards: usize, _context: &Context) -> Result<Box<dyn Shard>> {
        Ok(Box::new(MemoryShard { written: Arc::clone(&self.written) }))
    }

    fn changes(&self) -> Changes {
        Changes::All
    }
}

struct MemoryShard {
    written: Arc<Mutex<Vec<Batch>>>,
}

impl Shard for MemoryShard {
    fn write(&mut self, rows: Batch) -> Result<()> {
        self.written.lock().unwrap_or_else(PoisonError::into_inner).push(rows);
        Ok(())
    }

    fn flush(&mut self) -> Result<bool> {
        Ok(true)
    }
}
