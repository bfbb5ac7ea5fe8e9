//! GROUP BY in session windows: the window of a key ends when no row has come for the length of the gap.
//!
//! The aggregation has two halves, around the exchange, as for other windows. [`PreSessions`] makes the partial sessions of one epoch.
//! [`SessionAggregate`] merges them by key with the open sessions; a partial session that overlaps two open ones merges these, too. A
//! session's results are emitted in the epoch whose watermark reaches its end. [`open`] decides which spans are one session, and which are
//! late. State: the span and the accumulators of each open session. A delta has the present state of the sessions that changed since the
//! last delta. It does not list closed ones; [`open`] explains why.
//!
//! With `EMIT CHANGES` each epoch updates the results of the sessions that it touches, and closing a session emits nothing.

pub mod assign;
mod changes;
pub mod open;

use super::grouped_accumulators::{Drained, restored_partials};
use super::panes::Span;
use super::windowed::{Bounds, Feed, keys_and_states, output_columns};
use crate::event_time::event_times;
use crate::results::{RESULT_ROWS, push_sliced};
use arrow::array::ArrayRef;
use arrow::datatypes::SchemaRef;
use changes::SessionChanges;
use highwater_core::batch::{Batch, batch_of, select_rows};
use highwater_core::error::{Error, Result};
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::expr::Accumulators;
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{Aggregation, Grouping};
use open::{Item, OpenSessions, Restored};
use std::sync::Arc;

/// Name of the table in a delta.
pub const TABLE: &str = highwater_plan::state::tables::OPEN;

/// Open sessions and their accumulators.
///
/// Most rows extend the last session of their key or begin the next one, and are added at once. The others may join two sessions, or be
/// late unless a later row of the epoch links them to an open one. They are deferred to the end of the epoch, and sorted.
struct Sessions {
    spec: Arc<Aggregation>,
    feed: Feed,
    /// The columns of a partial session.
    partials: SchemaRef,
    open: OpenSessions,
    /// By session number.
    accumulators: Accumulators,
    deferred: Vec<Batch>,
    /// The key and the span of each deferred row.
    items: Vec<Item>,
    /// Set if the results of open sessions are emitted.
    changes: Option<SessionChanges>,
}

impl Sessions {
    fn new(spec: Arc<Aggregation>, feed: Feed) -> Result<Self> {
        Ok(Sessions {
            feed,
            partials: spec.partial_schema()?,
            open: OpenSessions::new(spec.key_schema())?,
            accumulators: Accumulators::new(&spec.calls)?,
            deferred: Vec::new(),
            items: Vec::new(),
            changes: None,
            spec,
        })
    }

    fn add(&mut self, batch: &Batch) -> Result<()> {
        let Grouping::Session { time, gap } = self.spec.grouping else {
            return Err(Error::internal("a session without a gap"));
        };
        let (keys, spans) = match self.feed {
            Feed::Rows => {
                let spans = event_times(batch.column(time))?.iter().map(|time| span_of(*time, gap)).collect();
                (self.spec.evaluate_keys(batch)?, spans)
            }
            Feed::Partials => (keys_and_states(&self.spec, batch).0.to_vec(), spans_of_partials(batch)?),
        };
        let mut numbers = Vec::new();
        self.open.number(&keys, batch.num_rows(), &mut numbers)?;
        self.open.prefetch(&numbers);
        let session_of = |(key, span): (usize, Span)| {
            let session = self.open.append(key as u32, span);
            if session.is_none() {
                self.items.push(Item { key: key as u32, row: self.items.len() as u32, span });
            }
            session
        };
        let sessions: Vec<Option<u32>> = numbers.into_iter().zip(spans).map(session_of).collect();
        let others = self.accumulate(batch, &sessions)?;
        self.deferred.extend(others);
        Ok(())
    }

    /// Adds each row of `batch` to its session in `sessions`. Returns the rows that have none, if there are such.
    fn accumulate(&mut self, batch: &Batch, sessions: &[Option<u32>]) -> Result<Option<Batch>> {
        let mut numbers = Vec::with_capacity(sessions.len());
        numbers.extend(sessions.iter().flatten().map(|session| *session as usize));
        let (rows, others) = if numbers.len() == sessions.len() {
            (batch.clone(), None)
        } else {
            let (rows, others) = (0..sessions.len() as u32).partition(|row| sessions[*row as usize].is_some());
            (select_rows(batch, rows)?, Some(select_rows(batch, others)?))
        };
        self.touch(&numbers, &numbers)?;
        match self.feed {
            _ if numbers.is_empty() => {}
            Feed::Rows => self.accumulators.update(&rows, &numbers, self.open.numbers())?,
            Feed::Partials => {
                self.accumulators.merge(keys_and_states(&self.spec, &rows).1, &numbers, self.open.numbers())?
            }
        }
        Ok(others)
    }

    /// See [`SessionChanges::touch`].
    fn touch(&mut self, numbers: &[usize], survivors: &[usize]) -> Result<()> {
        let Some(changes) = &mut self.changes else { return Ok(()) };
        changes.touch(numbers, survivors, &self.open, &mut self.accumulators)
    }

    /// Adds the deferred rows, and returns the number of those that are late.
    fn add_deferred(&mut self) -> Result<u64> {
        let merged = self.open.merge(std::mem::take(&mut self.items));
        let mut absorbed = Vec::new();
        let mut survivors = Vec::new();
        for part in &merged.parts {
            if let [survivor, others @ ..] = &merged.before[part.before.clone()] {
                absorbed.extend(others.iter().map(|other| *other as usize));
                survivors.resize(absorbed.len(), *survivor as usize);
            }
        }
        if !absorbed.is_empty() {
            self.touch(&survivors, &survivors)?;
            self.touch(&absorbed, &survivors)?;
            let states = self.accumulators.states_of(&absorbed)?;
            self.accumulators.clear(&absorbed)?;
            self.accumulators.merge(&states, &survivors, self.open.numbers())?;
        }
        let mut sessions = merged.part_of.iter().map(|part| merged.parts[*part as usize].session);
        let mut late_rows = 0;
        for batch in std::mem::take(&mut self.deferred) {
            let own: Vec<Option<u32>> = sessions.by_ref().take(batch.num_rows()).collect();
            let Some(late) = self.accumulate(&batch, &own)? else { continue };
            late_rows += self.feed.input_rows(&self.spec, &late)?;
        }
        Ok(late_rows)
    }

    fn delta_of(&mut self, numbers: &[usize]) -> Result<Delta> {
        delta_of(numbers, &self.open, self.accumulators.states_of(numbers)?, &self.partials)
    }
}

/// The span that a row with `time` covers: until `gap` later.
pub(crate) fn span_of(time: Micros, gap: Micros) -> Span {
    Span { start: time, end: time.saturating_add(gap) }
}

fn spans_of_partials(partials: &Batch) -> Result<Vec<Span>> {
    let starts = event_times(partials.column(0))?;
    let ends = event_times(partials.column(1))?;
    Ok(starts.iter().zip(&ends).map(|(&start, &end)| Span { start, end }).collect())
}

/// The half before the exchange: makes the partial sessions of one epoch.
pub struct PreSessions(Sessions);

impl PreSessions {
    /// Makes the operator of `spec`.
    pub fn new(spec: Arc<Aggregation>) -> Result<Self> {
        Sessions::new(spec, Feed::Rows).map(PreSessions)
    }
}

impl Operator for PreSessions {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        self.0.add(&batch)
    }

    fn on_epoch(&mut self, _: Epoch, _: Watermark, out: &mut Output) -> Result<()> {
        self.0.add_deferred()?;
        self.0.delta_of(&self.0.open.all())?.into_iter().for_each(|table| push_sliced(table.rows, out));
        Ok(())
    }
}

/// The half after the exchange: merges partial sessions, and emits the results of those that the watermark closes.
pub struct SessionAggregate {
    schema: SchemaRef,
    sessions: Sessions,
    late_rows: u64,
}

impl SessionAggregate {
    /// Makes the operator of `spec`, whose results have the columns of `schema`. `feed` says whether it reads rows or partial sessions.
    pub fn new(spec: Arc<Aggregation>, feed: Feed, schema: SchemaRef) -> Result<Self> {
        Ok(SessionAggregate { schema, sessions: Sessions::new(spec, feed)?, late_rows: 0 })
    }

    /// If it `emits_changes`, its output is a changelog that includes the results of open sessions.
    pub fn with_changes(mut self, emits_changes: bool) -> Self {
        self.sessions.changes =
            emits_changes.then(|| SessionChanges::new(Arc::clone(&self.sessions.spec), &self.schema));
        self
    }
}

/// Makes a delta of the open sessions `numbers`: their starts, their ends, their keys and their `states`.
pub(crate) fn delta_of(
    numbers: &[usize],
    open: &OpenSessions,
    states: Vec<ArrayRef>,
    schema: &SchemaRef,
) -> Result<Delta> {
    if numbers.is_empty() {
        return Ok(Delta::default());
    }
    let span =
        |number: &usize| open.span_of(*number as u32).ok_or_else(|| Error::internal("a closed session has a state"));
    let spans = numbers.iter().map(span).collect::<Result<Vec<Span>>>()?;
    let bounds = Bounds::Each(&spans);
    let keys = open.keys_of(numbers)?;
    let routed = (2..2 + keys.len()).collect();
    let columns = [vec![bounds.starts(spans.len()), bounds.ends(spans.len())], keys, states].concat();
    Ok(vec![Table::new(TABLE, batch_of(Arc::clone(schema), columns, spans.len())?, routed)])
}

/// Opens the sessions in the `rows` of a delta, which have `keys` key columns.
pub(crate) fn restore_sessions(rows: &Batch, keys: usize, open: &mut OpenSessions) -> Result<Restored> {
    let mut numbers = Vec::new();
    open.number(&rows.columns()[2..2 + keys], rows.num_rows(), &mut numbers)?;
    let items = (0..).zip(numbers).zip(spans_of_partials(rows)?);
    open.restore(items.map(|((row, key), span)| Item { key: key as u32, row, span }).collect())
}

impl Operator for SessionAggregate {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        self.sessions.add(&batch)
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        self.late_rows += self.sessions.add_deferred()?;
        let Sessions { spec, open, accumulators, changes, .. } = &mut self.sessions;
        if let Some(changes) = changes {
            changes.emit(open, accumulators, out)?;
            let closed = Vec::from_iter(open.close(mark)?.iter().map(|(number, _)| *number as usize));
            changes.close(&closed);
            return accumulators.clear(&closed);
        }
        let ended = open.advance(mark);
        for sessions in ended.chunks(RESULT_ROWS) {
            let (numbers, spans): (Vec<usize>, Vec<Span>) =
                sessions.iter().map(|(number, span)| (*number as usize, *span)).unzip();
            let results = Drained {
                rows: spans.len(),
                keys: open.keys_of(&numbers)?,
                values: accumulators.results_of(&numbers)?,
            };
            accumulators.clear(&numbers)?;
            out.push(batch_of(
                Arc::clone(&self.schema),
                output_columns(spec, Bounds::Each(&spans), results),
                spans.len(),
            )?);
        }
        open.remove(&ended)
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {
        self.sessions.open.track();
    }

    fn delta(&mut self) -> Result<Delta> {
        let changed = self.sessions.open.take_changed();
        self.sessions.delta_of(&changed)
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        let Sessions { spec, partials, open, accumulators, .. } = &mut self.sessions;
        let widen = |numbers: Vec<u32>| Vec::from_iter(numbers.into_iter().map(|number| number as usize));
        for table in saved {
            let rows = restored_partials(table, TABLE, partials)?;
            let Restored { numbers, removed } = restore_sessions(&rows, spec.keys.len(), open)?;
            accumulators.clear(&widen(removed))?;
            accumulators.replace(keys_and_states(spec, &rows).1, &widen(numbers), open.numbers())?;
        }
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        let closed = self.sessions.open.close(mark)?;
        if let Some(changes) = &mut self.sessions.changes {
            changes.restored(&self.sessions.open);
        }
        self.sessions.accumulators.clear(&Vec::from_iter(closed.iter().map(|(number, _)| *number as usize)))
    }

    fn snapshot(&mut self) -> Result<Delta> {
        self.sessions.delta_of(&self.sessions.open.all())
    }

    fn emit_results(&mut self, out: &mut Output) -> Result<()> {
        let Sessions { open, accumulators, changes, .. } = &mut self.sessions;
        changes.as_ref().map_or(Ok(()), |changes| changes.emit_results(open, accumulators, out))
    }

    fn state_bytes(&self) -> usize {
        let changes = self.sessions.changes.as_ref().map_or(0, SessionChanges::bytes);
        self.sessions.open.bytes() + self.sessions.accumulators.bytes() + changes
    }
}
