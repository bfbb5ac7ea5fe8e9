//! Adds the bounds of their sessions to rows, for queries that do more with them than aggregate each session.
//!
//! Rows wait until their session closes. [`open`](super::open) decides which rows are one session, and which are late. State: the rows of
//! open sessions, from which the sessions follow. A delta has the rows that came since the last delta and still wait. Before them it has one
//! row of each session that has closed since, if earlier deltas have rows of it: these are the rows of its key before its end.

use super::open::{Item, OpenSessions};
use super::span_of;
use crate::aggregate::panes::Span;
use crate::aggregate::windowed::Bounds;
use crate::event_time::event_times;
use crate::results::RESULT_ROWS;
use crate::rows::segments::Segments;
use arrow::array::TimestampMicrosecondArray;
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, batch_of, bytes_of, from_arrow, take_rows};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::SessionsStep;
use highwater_plan::operator::{Operator, Output};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Name of the table of waiting rows in a delta. Both tables have the columns of the output.
pub const WAITING: &str = highwater_plan::state::tables::WAITING;
const CLOSED: &str = "closed";

/// The operator of [`Action::AssignSessions`](highwater_plan::Action::AssignSessions).
pub struct AssignSessions {
    spec: SessionsStep,
    input: SchemaRef,
    schema: SchemaRef,
    open: OpenSessions,
    /// The rows of the open epoch.
    arrived: Vec<Batch>,
    /// The waiting rows, by number.
    rows: Segments,
    /// By row number: the number of its session.
    session_of: Vec<u32>,
    /// Row numbers that can be used again.
    free: Vec<u32>,
    /// By session number: the numbers of its rows.
    rows_of: Vec<Vec<u32>>,
    /// The rows of [`CLOSED`] for the next delta; None if the pipeline takes no deltas.
    closed: Option<Vec<Batch>>,
    /// The tables of restored deltas, oldest first.
    restored: Vec<Table>,
    late_rows: u64,
}

impl AssignSessions {
    /// Makes the operator of `spec` over rows of `input`. The output has the columns of `schema`.
    pub fn new(spec: &SessionsStep, input: SchemaRef, schema: SchemaRef) -> Result<Self> {
        Ok(AssignSessions {
            spec: spec.clone(),
            open: OpenSessions::new(Arc::new(input.project(&spec.keys).map_err(from_arrow)?))?,
            input,
            schema,
            arrived: Vec::new(),
            rows: Segments::default(),
            session_of: Vec::new(),
            free: Vec::new(),
            rows_of: Vec::new(),
            closed: None,
            restored: Vec::new(),
            late_rows: 0,
        })
    }

    /// Puts the rows of `batches` into their sessions, and counts the late ones.
    fn add(&mut self, batches: &[Batch]) -> Result<()> {
        let rows = concat_batches(&self.input, batches).map_err(from_arrow)?;
        if rows.num_rows() == 0 {
            return Ok(());
        }
        let times = event_times(rows.column(self.spec.time))?;
        let mut keys = Vec::new();
        self.open.number(rows.project(&self.spec.keys).map_err(from_arrow)?.columns(), rows.num_rows(), &mut keys)?;
        let item =
            |row: usize| Item { key: keys[row] as u32, row: row as u32, span: span_of(times[row], self.spec.gap) };
        let merged = self.open.merge((0..rows.num_rows()).map(item).collect());
        for part in &merged.parts {
            let Some(session) = part.session else { continue };
            self.rows_of.resize_with(self.rows_of.len().max(session as usize + 1), Vec::new);
            for other in merged.before[part.before.clone()].iter().skip(1) {
                let moved = std::mem::take(&mut self.rows_of[*other as usize]);
                moved.iter().for_each(|number| self.session_of[*number as usize] = session);
                self.rows_of[session as usize].extend(moved);
            }
        }
        let mut timely = Vec::new();
        let mut numbers = Vec::new();
        for (row, part) in merged.part_of.iter().enumerate() {
            let Some(session) = merged.parts[*part as usize].session else {
                self.late_rows += 1;
                continue;
            };
            let number = self.free.pop().unwrap_or(self.session_of.len() as u32);
            self.session_of.resize(self.session_of.len().max(number as usize + 1), session);
            self.session_of[number as usize] = session;
            self.rows_of[session as usize].push(number);
            timely.push(row as u32);
            numbers.push(number);
        }
        self.rows.put(numbers, take_rows(&rows, timely)?.columns().to_vec())
    }

    /// The rows with these numbers, each with the bounds of its session, in the columns of the output.
    fn with_bounds(&self, rows: &[(u32, Span)]) -> Result<Vec<Batch>> {
        let batch = |rows: &[(u32, Span)]| {
            let spans: Vec<Span> = rows.iter().map(|(_, span)| *span).collect();
            let times = TimestampMicrosecondArray::from_iter_values(spans.iter().map(|span| span.end - 1));
            let bounds = Bounds::Each(&spans);
            let mut columns = self.rows.get(rows.iter().map(|(number, _)| *number as usize))?;
            columns.extend([bounds.starts(rows.len()), bounds.ends(rows.len()), Arc::new(times)]);
            batch_of(Arc::clone(&self.schema), columns, rows.len())
        };
        rows.chunks(RESULT_ROWS).map(batch).collect()
    }

    /// The table [`WAITING`] with the rows of these numbers.
    fn waiting_table(&self, numbers: Vec<u32>) -> Result<Option<Table>> {
        let with_span = |number: u32| Some((number, self.open.span_of(self.session_of[number as usize])?));
        let rows: Vec<(u32, Span)> = numbers.into_iter().filter_map(with_span).collect();
        Table::of_batches(WAITING, &self.schema, &self.with_bounds(&rows)?, self.spec.keys.clone())
    }

    /// Takes the restored rows whose sessions no later delta has closed, in the columns of the input.
    fn take_restored(&mut self) -> Result<Vec<Batch>> {
        let coder = Coder::new(&self.schema, self.spec.keys.clone())?;
        let width = self.input.fields().len();
        let mut closed_until: BTreeMap<Box<[u8]>, Micros> = BTreeMap::new();
        let mut waiting = Vec::new();
        for table in std::mem::take(&mut self.restored).into_iter().rev() {
            let name = if table.name == CLOSED { CLOSED } else { WAITING };
            let rows = table.into_rows(name, &self.schema)?;
            let keys = coder.encode(&rows)?;
            if name == CLOSED {
                for (row, end) in event_times(rows.column(width + 1))?.iter().enumerate() {
                    let until = closed_until.entry(keys.row(row).into()).or_insert(*end);
                    *until = (*until).max(*end);
                }
                continue;
            }
            let times = event_times(rows.column(self.spec.time))?;
            let waits = |row: usize| closed_until.get(keys.row(row)).is_none_or(|until| times[row] >= *until);
            let rows =
                take_rows(&rows, (0..rows.num_rows()).filter(|row| waits(*row)).map(|row| row as u32).collect())?;
            waiting.push(batch_of(Arc::clone(&self.input), rows.columns()[..width].to_vec(), rows.num_rows())?);
        }
        Ok(waiting)
    }
}

impl Operator for AssignSessions {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        self.arrived.push(batch);
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        let arrived = std::mem::take(&mut self.arrived);
        self.add(&arrived)?;
        let mut rows = Vec::new();
        let mut saved = Vec::new();
        for (session, span) in self.open.close(mark)? {
            let numbers = std::mem::take(&mut self.rows_of[session as usize]);
            saved.extend(numbers.iter().find(|number| !self.rows.is_changed(**number)).map(|number| (*number, span)));
            rows.extend(numbers.into_iter().map(|number| (number, span)));
        }
        if self.closed.is_some() {
            let saved = self.with_bounds(&saved)?;
            self.closed.get_or_insert_default().extend(saved);
        }
        self.with_bounds(&rows)?.into_iter().for_each(|batch| out.push(batch));
        self.free.extend(rows.iter().map(|(number, _)| *number));
        self.rows.remove(rows.iter().map(|(number, _)| *number as usize))
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {
        self.rows.track();
        self.closed.get_or_insert_default();
    }

    fn delta(&mut self) -> Result<Delta> {
        let closed = self.closed.as_mut().map(std::mem::take).unwrap_or_default();
        let closed = Table::of_batches(CLOSED, &self.schema, &closed, self.spec.keys.clone())?;
        let changed = self.rows.take_changes();
        Ok(closed.into_iter().chain(self.waiting_table(changed)?).collect())
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        self.restored.extend(saved);
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        let waiting = self.take_restored()?;
        self.add(&waiting)?;
        // restored rows are not new, and none of their sessions has reached its end
        self.rows.take_changes();
        self.open.close(mark).map(drop)
    }

    fn snapshot(&mut self) -> Result<Delta> {
        Ok(self.waiting_table(self.rows.all())?.into_iter().collect())
    }

    fn state_bytes(&self) -> usize {
        let restored = bytes_of(self.restored.iter().map(|table| &table.rows));
        self.open.bytes() + self.rows.bytes() + 2 * size_of_val(self.session_of.as_slice()) + restored
    }
}
