//! Splits of files that have rows rather than lines: Parquet, Avro.

use super::file_split::END;
use super::handle::FileHandle;
use super::place_of;
use arrow::datatypes::SchemaRef;
use highwater_connector::bad::{Origin, RecordMap, Refused};
use highwater_connector::{Polled, Split};
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use highwater_format::avro::AvroReader;
use highwater_format::bad_records::{OnBad, decode_with_policy};
use highwater_format::column_mapping::StoredRows;
use highwater_format::parquet::{Footer, ParquetReader};
use highwater_format::ranges::ColumnRanges;
use highwater_format::{Missing, ReadAt, ReadRows};
use std::cell::RefCell;
use std::collections::HashMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

/// The part of a file that a split has.
#[derive(Debug, Clone)]
pub(super) enum RowRange {
    /// These row groups of Parquet.
    Groups(Range<usize>),
    /// The blocks of Avro that belong to these bytes.
    Bytes(Range<u64>),
}

/// Footers of Parquet files by path, which the splits of a file share.
pub(super) type Footers = Rc<RefCell<HashMap<String, Footer>>>;

/// A split of a file, which is opened by the first poll.
pub(super) struct RowsSplit {
    pub path: String,
    pub file: Arc<FileHandle>,
    pub range: RowRange,
    pub schema: SchemaRef,
    pub missing: Missing,
    pub on_bad: OnBad,
    pub footers: Footers,
    pub state: State,
}

/// Progress of a split.
#[derive(Default)]
pub(super) struct State {
    reader: Option<Box<dyn ReadRows>>,
    /// Remaining stored rows of the reader's last batch, and the number of rows of that batch that were returned.
    rest: Option<Batch>,
    given: usize,
    /// Number of rows of that batch that were returned before the last poll.
    base: usize,
    /// Average size of a row of that batch in memory, in bytes.
    row_bytes: usize,
    /// The stored rows of the last poll that became rows, and the bad ones.
    record_map: RecordMap,
    /// Number of rows of the split that were returned or left out, including those before a restart.
    position: u64,
    ended: bool,
    /// Rows outside of these ranges may be left out.
    needed: ColumnRanges,
    /// See [`Split::isolate`].
    isolated: Option<u64>,
}

impl State {
    /// Starts after the first `position` rows.
    pub fn at(position: u64) -> State {
        State { position, ..State::default() }
    }
}

impl RowsSplit {
    fn open(&self) -> Result<Box<dyn ReadRows>> {
        let file: Arc<dyn ReadAt> = Arc::clone(&self.file) as _;
        Ok(match self.range.clone() {
            RowRange::Bytes(bytes) => Box::new(AvroReader::new(file, bytes, &self.schema, self.missing)?),
            RowRange::Groups(groups) => {
                let known = self.footers.borrow().get(&self.path).cloned();
                let footer = match known {
                    Some(footer) => footer,
                    None => Footer::read(&file)?,
                };
                self.footers.borrow_mut().insert(self.path.clone(), footer.clone());
                Box::new(ParquetReader::new(file, footer, groups, &self.schema, self.missing)?)
            }
        })
    }

    /// The place of stored row `row` of the last poll.
    fn place_of_stored(&self, row: usize) -> String {
        match &self.state.reader {
            Some(reader) => format!("{}, {}", place_of(&self.path), reader.place(self.state.base + row)),
            None => place_of(&self.path),
        }
    }

    fn next(&mut self, rows_max: usize) -> Result<Polled> {
        let rows = match self.state.rest.take() {
            Some(rest) => rest,
            None => {
                let mut reader = match self.state.reader.take() {
                    Some(reader) => reader,
                    None => {
                        let mut reader = self.open()?;
                        reader.skip(self.state.position)?;
                        reader
                    }
                };
                self.state.position = self.state.position.saturating_add(reader.skip_outside(&self.state.needed));
                let next = reader.next_stored();
                self.state.reader = Some(reader);
                self.state.given = 0;
                match next? {
                    Some(rows) => {
                        self.state.row_bytes = rows.get_array_memory_size() / rows.num_rows().max(1);
                        rows
                    }
                    None => {
                        self.state = State { ended: true, ..State::default() };
                        return Ok(Polled::Ended);
                    }
                }
            }
        };
        let before_isolated = self.state.isolated.map_or(u64::MAX, |at| at.saturating_sub(self.state.position));
        let length = rows.num_rows().min(before_isolated.min(rows_max as u64).max(1) as usize);
        if length < rows.num_rows() {
            self.state.rest = Some(rows.slice(length, rows.num_rows() - length));
        }
        let rows = rows.slice(0, length);
        self.state.base = self.state.given;
        self.state.given += length;
        let first = self.state.position;
        self.state.position += length as u64;
        let reader = self.state.reader.as_ref().expect("it has read the rows");
        let decoded =
            decode_with_policy(StoredRows { mapping: reader.mapping(), rows: &rows }, self.on_bad).map_err(|bad| {
                let place = reader.place(self.state.base + bad.index);
                Error::data(bad.reason).within(place).at_position(first + bad.index as u64)
            })?;
        let (rows, record_map) = RecordMap::of(decoded);
        self.state.record_map = record_map;
        Ok(Polled::Rows { rows, bytes: length * self.state.row_bytes.max(1) })
    }
}

impl Split for RowsSplit {
    fn poll(&mut self, rows_max: usize) -> Result<Polled> {
        self.next(rows_max).map_err(|error: Error| error.within(place_of(&self.path)))
    }

    fn position(&self) -> u64 {
        if self.state.ended { END } else { self.state.position }
    }

    fn restrict(&mut self, ranges: &ColumnRanges) {
        self.state.needed = Arc::clone(ranges);
    }

    fn pause(&mut self) {
        self.state = State { ended: self.state.ended, ..State::at(self.state.position) };
    }

    fn place(&self, row: usize) -> String {
        self.place_of_stored(self.state.record_map.record_of(row))
    }

    fn row_positions(&self) -> Option<Vec<u64>> {
        let records = self.state.given - self.state.base;
        let first = self.state.position.checked_sub(records as u64)?;
        Some(self.state.record_map.positions(records, |record| first + record as u64))
    }

    fn isolate(&mut self, position: Option<u64>) -> bool {
        self.state.isolated = position;
        true
    }

    fn take_refused(&mut self) -> Vec<Refused> {
        let bad = self.state.record_map.take_bad();
        Refused::all(bad, |row| (None, Origin { place: self.place_of_stored(row), ..Origin::default() }))
    }
}
