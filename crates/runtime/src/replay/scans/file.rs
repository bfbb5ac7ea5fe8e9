//! The temporary file with the scanned rows of a table, and the source that reads it in a replay.

use arrow::array::ArrayRef;
use arrow::compute::cast;
use arrow::datatypes::{Fields, Schema};
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use highwater_connector::{Context, Gives, Phase, Polled, Source, Split, SplitStart};
use highwater_core::batch::{Batch, batch_of, blank_column, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_format::change::from_weighted_rows;
use std::fmt::Display;
use std::fs::File;
use std::io::{BufReader, BufWriter};
use std::path::PathBuf;
use std::sync::Arc;

/// Writes the file. A table without rows gets none.
pub(super) struct ScanWriter {
    pub path: PathBuf,
    pub rows: u64,
    pub bad_records: usize,
    stream: Option<StreamWriter<BufWriter<File>>>,
}

impl ScanWriter {
    pub(super) fn new(path: PathBuf) -> Self {
        ScanWriter { path, rows: 0, bad_records: 0, stream: None }
    }

    pub(super) fn write(&mut self, rows: &Batch, bad_records: usize) -> Result<()> {
        self.rows += rows.num_rows() as u64;
        self.bad_records += bad_records;
        let stream = match &mut self.stream {
            Some(stream) => stream,
            none => {
                let file = File::create(&self.path).map_err(file_error)?;
                none.insert(StreamWriter::try_new_buffered(file, &rows.schema()).map_err(file_error)?)
            }
        };
        stream.write(rows).map_err(file_error)
    }

    pub(super) fn finish(&mut self) -> Result<()> {
        self.stream.iter_mut().try_for_each(|stream| stream.finish().and_then(|()| stream.flush())).map_err(file_error)
    }
}

fn file_error(error: impl Display) -> Error {
    Error::unavailable(format!("the rows of a table cannot be kept in a temporary file: {error}"))
        .help("make room in the directory TMPDIR")
}

/// Reads the file at `path` instead of the input of `source`.
#[derive(Clone)]
pub(super) struct ScannedSource {
    pub source: Arc<dyn Source>,
    pub path: PathBuf,
}

impl Source for ScannedSource {
    fn wrapped(&self) -> Option<&dyn Source> {
        Some(self.source.as_ref())
    }

    fn schema(&self) -> Arc<Schema> {
        self.source.schema()
    }

    fn bounded(&self) -> bool {
        self.source.bounded()
    }

    fn splits(&self, _: &Context) -> Result<Vec<String>> {
        Err(Error::internal("a replay takes its splits from the recorded epochs"))
    }

    fn phase(&self, _: &str) -> Phase {
        Phase::Any
    }

    fn open(&self, _: &[SplitStart], _: &Context) -> Result<Vec<Box<dyn Split>>> {
        Ok(vec![Box::new(ScannedSplit { table: self.clone(), stream: None, position: 0, polled: 0 })])
    }
}

struct ScannedSplit {
    table: ScannedSource,
    stream: Option<StreamReader<BufReader<File>>>,
    position: u64,
    /// The number of rows in the last batch.
    polled: u64,
}

impl Split for ScannedSplit {
    /// Gives the batches as they were scanned, since all rows belong to one epoch.
    fn poll(&mut self, _: usize) -> Result<Polled> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            none => {
                let file = File::open(&self.table.path).map_err(file_error)?;
                none.insert(StreamReader::try_new_buffered(file, None).map_err(file_error)?)
            }
        };
        let Some(mut rows) = stream.next().transpose().map_err(file_error)? else { return Ok(Polled::Ended) };
        if self.table.log().is_some() {
            rows = convert_snapshot(&rows, &self.table)?;
        }
        self.polled = rows.num_rows() as u64;
        self.position += self.polled;
        Ok(Polled::Rows { bytes: rows.get_array_memory_size(), rows })
    }

    fn position(&self) -> u64 {
        self.position
    }

    fn place(&self, row: usize) -> String {
        format!("row {} of the table", self.position - self.polled + row as u64 + 1)
    }
}

/// Converts the `rows` of a snapshot, which have the columns of both definitions, to a batch of `source`.
fn convert_snapshot(rows: &Batch, source: &dyn Source) -> Result<Batch> {
    let schema = source.schema();
    let count = rows.num_rows();
    let mut columns: Vec<ArrayRef> = Vec::new();
    for field in schema.fields() {
        columns.push(match rows.column_by_name(field.name()) {
            Some(column) => cast(column, field.data_type()).map_err(from_arrow)?,
            // the time of a change, which is 1970-01-01 in a snapshot
            None => blank_column(field.data_type(), count)?,
        });
    }
    if source.gives() == Gives::Rows {
        return batch_of(schema, columns, count);
    }
    let fields: Fields = schema.fields().iter().map(|field| field.as_ref().clone().with_nullable(true)).collect();
    let rows = batch_of(Arc::new(Schema::new(fields.clone())), columns, count)?;
    Ok(from_weighted_rows(&rows, &fields, &[])?.0)
}
