//! GROUP BY in session windows: the window of a key ends when no row has come for the length of the gap.
//!
//! The aggregation has two halves, around the exchange, as for other windows. [`PreSessions`] makes the partial sessions of one epoch.
//! [`SessionAggregate`] merges them by key with the open sessions; a partial session that overlaps two open ones merges these, too. A
//! session's results are emitted in the epoch whose watermark reaches its end. [`open`] decides which spans are one session, and which are
//! late. State: the span of each open session, and in [`Segments`] its key and partial results. A delta has the present state of the
//! sessions that changed since the last delta. It does not list closed ones; [`open`] explains why.

pub mod assign;
mod fragments;
pub mod open;

use super::grouped_accumulators::{Drained, restored_partials};
use super::panes::{Span, event_times};
use super::windowed::{Bounds, Feed, output_columns, push_sliced, rows_in_partials};
use crate::rows::segments::Segments;
use arrow::array::{Array, ArrayRef};
use arrow::compute::interleave;
use arrow::datatypes::SchemaRef;
use fragments::{Fragments, Partials};
use highwater_core::batch::{Batch, batch_of, from_arrow, take_rows};
use highwater_core::error::{Error, Result};
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::expr::Accumulators;
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{Aggregation, Grouping};
use open::{Item, MergedSessions, OpenSessions};
use std::sync::Arc;

/// Name of the table in a delta.
pub const TABLE: &str = "open";

/// The rows, or partial sessions, of the open epoch.
struct EpochInput {
    spec: Arc<Aggregation>,
    feed: Feed,
    items: Vec<Item>,
    batches: Vec<Batch>,
    /// The key columns of each batch.
    keys: Vec<Vec<ArrayRef>>,
    numbers: Vec<usize>,
}

/// The partial results of an epoch's sessions, one row for each.
struct PartialSessions {
    /// For each row the index of its session in [`MergedSessions::parts`].
    parts: Vec<usize>,
    keys: Vec<ArrayRef>,
    states: Vec<ArrayRef>,
}

impl EpochInput {
    fn new(spec: Arc<Aggregation>, feed: Feed) -> Self {
        EpochInput { spec, feed, items: Vec::new(), batches: Vec::new(), keys: Vec::new(), numbers: Vec::new() }
    }

    fn add(&mut self, batch: Batch, open: &mut OpenSessions) -> Result<()> {
        let Grouping::Session { time, gap } = self.spec.grouping else {
            return Err(Error::internal("a session without a gap"));
        };
        let first = self.items.len() as u32;
        let item = |row: usize, key: usize, span: Span| Item { key: key as u32, row: first + row as u32, span };
        let keys = match self.feed {
            Feed::Rows => self.spec.evaluate_keys(&batch)?,
            Feed::Partials => batch.columns()[2..2 + self.spec.keys.len()].to_vec(),
        };
        open.number(&keys, batch.num_rows(), &mut self.numbers)?;
        let numbers = self.numbers.iter().enumerate();
        match self.feed {
            Feed::Rows => {
                let times = event_times(batch.column(time))?;
                self.items.extend(numbers.map(|(row, &key)| item(row, key, span_of(times[row], gap))));
            }
            Feed::Partials => {
                let (starts, ends) = (event_times(batch.column(0))?, event_times(batch.column(1))?);
                self.items
                    .extend(numbers.map(|(row, &key)| item(row, key, Span { start: starts[row], end: ends[row] })));
            }
        }
        self.keys.push(keys);
        self.batches.push(batch);
        Ok(())
    }

    /// Aggregates all rows into their sessions. `earlier` has the partial results of earlier epochs, grouped by their place in
    /// [`MergedSessions::parts`]. Adds the number of late rows to `late`.
    fn sum(&mut self, joined: &MergedSessions, earlier: &Partials, late: &mut u64) -> Result<PartialSessions> {
        let mut accumulators = Accumulators::new(&self.spec.calls)?;
        // Accumulators assume that a group that is new in a call has a row in that call, so groups are numbered as they come.
        let mut groups: Vec<Option<usize>> = vec![None; joined.parts.len()];
        let mut parts = Vec::new();
        if !earlier.groups.is_empty() {
            let mut numbers = Vec::with_capacity(earlier.groups.len());
            for same in earlier.groups.chunk_by(PartialEq::eq) {
                groups[same[0]] = Some(parts.len());
                numbers.resize(numbers.len() + same.len(), parts.len());
                parts.push(same[0]);
            }
            accumulators.merge(&earlier.states, &numbers, parts.len())?;
        }
        // For each group the batch and row from which its key is taken.
        let mut first_rows: Vec<Option<(usize, usize)>> = vec![None; parts.len()];
        let mut part_of = joined.part_of.as_slice();
        let mut numbers = Vec::new();
        for (number, batch) in self.batches.drain(..).enumerate() {
            let (own, rest) = part_of.split_at(batch.num_rows());
            part_of = rest;
            numbers.clear();
            let mut late_rows = Vec::new();
            for (row, &part) in own.iter().enumerate() {
                let place = part as usize;
                if joined.parts[place].session.is_none() {
                    late_rows.push(row as u32);
                    continue;
                }
                let group = *groups[place].get_or_insert_with(|| {
                    parts.push(place);
                    first_rows.push(None);
                    parts.len() - 1
                });
                first_rows[group].get_or_insert((number, row));
                numbers.push(group);
            }
            let batch = match late_rows.is_empty() {
                true => batch,
                false => {
                    let timely = |row: &u32| joined.parts[own[*row as usize] as usize].session.is_some();
                    let timely = (0..own.len() as u32).filter(timely).collect();
                    *late += match self.feed {
                        Feed::Rows => late_rows.len() as u64,
                        Feed::Partials => rows_in_partials(&self.spec, &take_rows(&batch, late_rows)?)?,
                    };
                    take_rows(&batch, timely)?
                }
            };
            match self.feed {
                Feed::Rows => accumulators.update(&batch, &numbers, parts.len())?,
                Feed::Partials => {
                    let states = &batch.columns()[2 + self.spec.keys.len()..];
                    accumulators.merge(states, &numbers, parts.len())?;
                }
            }
        }
        let keys = std::mem::take(&mut self.keys);
        if parts.is_empty() {
            // all rows are late; some accumulators return no states for no groups
            return Ok(PartialSessions { parts, keys: Vec::new(), states: Vec::new() });
        }
        let first_rows: Vec<(usize, usize)> = first_rows.into_iter().flatten().collect();
        let key = |column: usize| {
            let columns: Vec<&dyn Array> = keys.iter().map(|columns| columns[column].as_ref()).collect();
            interleave(&columns, &first_rows).map_err(from_arrow)
        };
        let keys = (0..self.spec.keys.len()).map(key).collect::<Result<Vec<_>>>()?;
        Ok(PartialSessions { parts, keys, states: accumulators.states()? })
    }
}

/// The span that a row with `time` covers: until `gap` later.
pub(crate) fn span_of(time: Micros, gap: Micros) -> Span {
    Span { start: time, end: time.saturating_add(gap) }
}

/// The half before the exchange: makes the partial sessions of one epoch.
pub struct PreSessions {
    schema: SchemaRef,
    open: OpenSessions,
    gathered: EpochInput,
}

impl PreSessions {
    /// Makes the operator of `spec`.
    pub fn new(spec: Arc<Aggregation>) -> Result<Self> {
        let open = OpenSessions::new(spec.key_schema())?;
        Ok(PreSessions { schema: spec.partial_schema()?, open, gathered: EpochInput::new(spec, Feed::Rows) })
    }
}

impl Operator for PreSessions {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        self.gathered.add(batch, &mut self.open)
    }

    fn on_epoch(&mut self, _: Epoch, _: Watermark, out: &mut Output) -> Result<()> {
        if self.gathered.batches.is_empty() {
            return Ok(());
        }
        let joined = self.open.merge(std::mem::take(&mut self.gathered.items));
        let PartialSessions { parts, keys, states } = self.gathered.sum(&joined, &Partials::default(), &mut 0)?;
        if parts.is_empty() {
            return Ok(());
        }
        let spans: Vec<Span> = parts.iter().map(|part| joined.parts[*part].span).collect();
        let bounds = Bounds::Each(&spans);
        let columns = [bounds.starts(spans.len()), bounds.ends(spans.len())].into_iter().chain(keys).chain(states);
        push_sliced(batch_of(Arc::clone(&self.schema), columns.collect(), spans.len())?, out);
        Ok(())
    }
}

/// The half after the exchange: merges partial sessions, and emits the results of those that the watermark closes.
pub struct SessionAggregate {
    spec: Arc<Aggregation>,
    schema: SchemaRef,
    open: OpenSessions,
    /// Keys and partial results, by session number.
    state: Segments,
    fragments: Fragments,
    gathered: EpochInput,
    late_rows: u64,
}

impl SessionAggregate {
    /// Makes the operator of `spec`, whose results have the columns of `schema`. `feed` says whether it reads rows or partial sessions.
    pub fn new(spec: Arc<Aggregation>, feed: Feed, schema: SchemaRef) -> Result<Self> {
        Ok(SessionAggregate {
            open: OpenSessions::new(spec.key_schema())?,
            state: Segments::default(),
            fragments: Fragments::new(&spec.calls),
            gathered: EpochInput::new(Arc::clone(&spec), feed),
            spec,
            schema,
            late_rows: 0,
        })
    }

    fn take_in(&mut self) -> Result<()> {
        let joined = self.open.merge(std::mem::take(&mut self.gathered.items));
        let session = |part: usize| joined.parts[part].session.expect("late rows are in no sum");
        let mut earlier = Partials::default();
        for (place, part) in joined.parts.iter().enumerate() {
            earlier.groups.resize(earlier.groups.len() + part.before.len(), place);
            for other in joined.before[part.before.clone()].iter().skip(1) {
                self.fragments.hand_over(*other, session(place))?;
            }
        }
        if !joined.before.is_empty() {
            earlier.states =
                self.state.get(joined.before.iter().map(|number| *number as usize))?.split_off(self.spec.keys.len());
        }
        let earlier = self.fragments.set_aside(earlier, session)?;
        let PartialSessions { parts, keys, states } = self.gathered.sum(&joined, &earlier, &mut self.late_rows)?;
        self.state.remove(joined.before.iter().map(|number| *number as usize))?;
        self.state.put(parts.into_iter().map(session).collect(), keys.into_iter().chain(states).collect())
    }

    fn delta_of(&self, numbers: &[u32]) -> Result<Delta> {
        let mut columns = self.state.get(numbers.iter().map(|number| *number as usize))?;
        if !self.fragments.has_none(numbers) {
            let newest = columns.split_off(self.spec.keys.len());
            columns.extend(self.fragments.complete(numbers, newest)?.states()?);
        }
        delta_of(numbers, &self.open, columns, &self.spec.partial_schema()?, self.spec.keys.len())
    }
}

/// Makes a delta of the open sessions `numbers`: their starts, their ends, and their `columns`, which begin with `keys` key columns.
pub(crate) fn delta_of(
    numbers: &[u32],
    open: &OpenSessions,
    columns: Vec<ArrayRef>,
    schema: &SchemaRef,
    keys: usize,
) -> Result<Delta> {
    if numbers.is_empty() {
        return Ok(Delta::default());
    }
    let span = |number: &u32| open.span_of(*number).ok_or_else(|| Error::internal("a closed session has a state"));
    let spans = numbers.iter().map(span).collect::<Result<Vec<Span>>>()?;
    let bounds = Bounds::Each(&spans);
    let columns = [bounds.starts(spans.len()), bounds.ends(spans.len())].into_iter().chain(columns);
    let rows = batch_of(Arc::clone(schema), columns.collect(), spans.len())?;
    Ok(vec![Table::new(TABLE, rows, (2..2 + keys).collect())])
}

/// Restores the sessions of a delta: opens them, and puts their columns, which begin with `keys` key columns, into `state`.
pub(crate) fn restore_sessions(
    saved: Delta,
    open: &mut OpenSessions,
    state: &mut Segments,
    schema: &SchemaRef,
    keys: usize,
) -> Result<()> {
    for table in saved {
        let rows = restored_partials(table, TABLE, schema)?;
        let (starts, ends) = (event_times(rows.column(0))?, event_times(rows.column(1))?);
        let columns = &rows.columns()[2..];
        let mut numbers = Vec::new();
        open.number(&columns[..keys], rows.num_rows(), &mut numbers)?;
        let items = numbers.iter().enumerate().map(|(row, &key)| Item {
            key: key as u32,
            row: row as u32,
            span: Span { start: starts[row], end: ends[row] },
        });
        let restored = open.restore(items.collect())?;
        state.remove(restored.removed.iter().map(|number| *number as usize))?;
        state.restore(restored.numbers, columns.to_vec())?;
    }
    Ok(())
}

/// Removes the sessions that end at or before `mark`.
pub(crate) fn drop_closed(mark: Watermark, open: &mut OpenSessions, state: &mut Segments) -> Result<()> {
    let closed = open.close(mark)?;
    state.remove(closed.iter().map(|(number, _)| *number as usize))
}

impl Operator for SessionAggregate {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        self.gathered.add(batch, &mut self.open)
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        if !self.gathered.batches.is_empty() {
            self.take_in()?;
        }
        let closed = self.open.close(mark)?;
        if closed.is_empty() {
            return Ok(());
        }
        let numbers = || closed.iter().map(|(number, _)| *number as usize);
        let mut keys = self.state.get(numbers())?;
        self.state.remove(numbers())?;
        let states = keys.split_off(self.spec.keys.len());
        let sessions: Vec<u32> = closed.iter().map(|(number, _)| *number).collect();
        let drained =
            Drained { rows: closed.len(), keys, values: self.fragments.complete(&sessions, states)?.results()? };
        sessions.into_iter().for_each(|session| self.fragments.forget(session));
        let spans: Vec<Span> = closed.iter().map(|(_, span)| *span).collect();
        let columns = output_columns(&self.spec, Bounds::Each(&spans), drained);
        push_sliced(batch_of(Arc::clone(&self.schema), columns, spans.len())?, out);
        Ok(())
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {
        self.state.track();
    }

    fn delta(&mut self) -> Result<Delta> {
        let changed = self.state.take_changes();
        self.delta_of(&changed)
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        restore_sessions(saved, &mut self.open, &mut self.state, &self.spec.partial_schema()?, self.spec.keys.len())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        drop_closed(mark, &mut self.open, &mut self.state)
    }

    fn snapshot(&mut self) -> Result<Delta> {
        self.delta_of(&self.state.all())
    }

    fn state_bytes(&self) -> usize {
        self.open.bytes() + self.state.bytes() + self.fragments.bytes()
    }
}
