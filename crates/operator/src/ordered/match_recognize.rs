//! Pattern matching in the rows of each partition: `MATCH_RECOGNIZE`.
//!
//! Rows wait until the watermark has passed their event time. Then they are mapped to the pattern's variables in order of time. Rows with
//! the same time are ordered by ORDER BY and then by all their columns, so the output does not depend on the order in which they came. A
//! row is late when the watermark had passed its time in an *earlier* epoch.
//!
//! Conditions are evaluated over columns. One that reads only the current row is evaluated once an epoch, for all rows. One that also reads
//! earlier rows of the match, such as `price > LAST(A.price)`, depends on the partial match. So all partitions advance together, row by
//! row, and it is evaluated once for the next rows of all of them.
//!
//! State: the waiting rows, and for each partition the rows since its earliest attempt at a match began. WITHIN bounds them; what attempts
//! have mapped so far follows from these rows. A delta has the rows that came since the last delta and are still needed, and the new
//! position of each partition's earliest attempt, if it has changed.

mod keys;
mod navigation;
mod partition;
mod pattern;
#[cfg(test)]
mod tests;

use crate::event_time::event_times;
use crate::results::push_sliced;
use crate::rows::key_table::columns_of;
use crate::rows::partitions::Partitions;
use crate::rows::prefetch;
use crate::rows::waiting::{DueRows, TrackedWaiting, earlier_by, without_late_rows};
use arrow::array::{Array, ArrayRef, AsArray, Int64Array};
use arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef};
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, from_arrow, select_rows, take_rows, with_types};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{Matching, compared};
use keys::{Keys, StoredRow};
use navigation::{Mapped, Navigator, current_columns};
use partition::{Match, Partition, Place};
use pattern::{Thread, Variables, members};
use std::ops::Range;
use std::sync::Arc;

/// Names of the tables in a delta: places of the earliest attempts, and rows.
const STARTS: &str = "begins";
const ROWS: &str = "rows";

/// Number of partitions whose cache misses overlap.
const PREFETCHED_PARTITIONS: usize = 64;

/// The operator of `MATCH_RECOGNIZE`.
pub struct MatchRecognize {
    spec: Arc<Matching>,
    input: SchemaRef,
    schema: SchemaRef,
    keys: Keys,
    /// By variable: its condition, if it has one.
    conditions: Vec<Option<Navigator>>,
    measures: Navigator,
    /// Encodes the columns that order rows with the same key and time.
    order: Coder,
    /// The rows that are not mapped yet. After a restore these include the rows of all attempts.
    waiting: TrackedWaiting,
    mark: Watermark,
    grace: Micros,
    late_rows: u64,
}

/// Rows whose time the watermark has passed, sorted by partition and time.
struct Due {
    times: Vec<Micros>,
    /// The number of the first one among the stored rows. The others follow it.
    first: u32,
    /// For each row: the variables whose conditions it meets, as far as they read only the current row.
    met: Vec<Variables>,
    /// The variables with such conditions, or none.
    known: Variables,
}

/// A partition with the rows that it has not mapped yet.
struct Active {
    key: u32,
    partition: Box<Partition>,
    rows: Range<usize>,
}

impl MatchRecognize {
    /// Makes the operator of `spec` over rows of `input`. The output has the columns of `schema`.
    pub fn new(spec: Arc<Matching>, input: SchemaRef, schema: SchemaRef) -> Result<Self> {
        let condition = |navigation| Navigator::new(navigation, &input);
        let conditions = spec.pattern.iter().map(|variable| variable.condition.as_ref().map(condition).transpose());
        let same: Vec<usize> = spec.keys.iter().copied().chain([spec.time]).collect();
        Ok(MatchRecognize {
            keys: Keys::new(&spec, Arc::clone(&input))?,
            conditions: conditions.collect::<Result<_>>()?,
            measures: Navigator::new(&spec.measures, &input)?,
            order: Coder::ordered(&input, compared(&spec.order, input.fields().len(), &same))?,
            waiting: TrackedWaiting::default(),
            mark: Watermark::NONE,
            grace: 0,
            late_rows: 0,
            spec,
            input,
            schema,
        })
    }

    /// Accepts rows that are up to `grace` microseconds behind the watermark: see [`Step::grace`](highwater_plan::Step::grace).
    pub fn with_grace(self, grace: Micros) -> Self {
        Self { grace, ..self }
    }

    /// Maps the `due` rows, and adds their matches to `found`.
    fn map(&mut self, due: &DueRows, found: &mut Vec<Match>, out: &mut Output) -> Result<()> {
        let mut ranges = Vec::new();
        let due = self.store(due, &mut ranges)?;
        // conditions that read other rows are evaluated for many partitions at once, the others need only enough to prefetch
        let chunk_size = if self.knows_all(&due) { PREFETCHED_PARTITIONS } else { BATCH_ROWS };
        let mut active = Vec::new();
        for ranges in ranges.chunks(chunk_size) {
            let activate = |(key, rows): (u32, Range<usize>)| Active { key, partition: self.keys.take(key), rows };
            active.extend(ranges.iter().cloned().map(activate));
            prefetch(active.iter().map(|active| active.partition.begin().map_or(0, |begin| begin.time as usize)));
            self.run(&mut active, &due, found)?;
            for Active { key, partition, .. } in active.drain(..) {
                self.finish(key, partition, found, out)?;
            }
        }
        Ok(())
    }

    /// Sorts the `due` rows, and stores those that an attempt may need. `ranges` gets each of their keys with the range of its rows.
    fn store(&mut self, due: &DueRows, ranges: &mut Vec<(u32, Range<usize>)>) -> Result<Due> {
        let rows = &due.rows;
        let times = event_times(rows.column(self.spec.time))?;
        let mut sorted = Partitions::of_numbers(&self.key_numbers(rows)?, &times);
        sorted.break_ties(rows, &times, &self.order)?;
        let (known, met) = self.met(rows);
        let may_start = |row: &u32| Thread::may_start(&self.spec.pattern, met[*row as usize] | !known);
        let has_attempts: Vec<bool> =
            sorted.rows_by_key().map(|(key, _)| self.keys.table.values[key as usize].begin.is_some()).collect();
        let on_time_from = earlier_by(self.mark, self.grace).micros();
        let mut indices: Vec<u32> = Vec::new();
        for ((key, of_key), has_attempts) in sorted.rows_by_key().zip(has_attempts) {
            let may_get_peers = of_key.last().is_some_and(|row| times[*row as usize] >= on_time_from);
            if has_attempts || may_get_peers || of_key.iter().any(may_start) {
                ranges.push((key, indices.len()..indices.len() + of_key.len()));
                indices.extend_from_slice(of_key);
            }
        }
        let times: Vec<Micros> = indices.iter().map(|row| times[*row as usize]).collect();
        let met = indices.iter().map(|row| met[*row as usize]).collect();
        let first = self.keys.rows.store().rows();
        for (key, range) in ranges.iter().cloned() {
            for row in range {
                self.keys.rows.push_entry(StoredRow { time: times[row], key }, indices[row] >= due.first_unsaved);
            }
        }
        self.keys.rows.push_rows(take_rows(rows, indices)?)?;
        Ok(Due { times, first, met, known })
    }

    fn key_numbers(&mut self, rows: &Batch) -> Result<Vec<usize>> {
        self.keys.table.numbers(&columns_of(rows, &self.spec.keys), rows.num_rows())
    }

    /// True if all conditions have been evaluated for the `due` rows.
    fn knows_all(&self, due: &Due) -> bool {
        due.known.count_ones() as usize == self.spec.pattern.len()
    }

    /// Evaluates the conditions that read only the current row: their variables, and for each row those whose condition it meets.
    fn met(&self, rows: &Batch) -> (Variables, Vec<Variables>) {
        let (mut known, mut met) = (0, vec![0; rows.num_rows()]);
        for (variable, of) in self.spec.pattern.iter().enumerate() {
            let bit = 1 << variable;
            match &of.condition {
                None => met.iter_mut().for_each(|met| *met |= bit),
                Some(condition) if condition.reads.is_empty() => {
                    // The result for a row on which the condition fails with an error may never be needed. If it is, the error is raised
                    // then.
                    let Ok(holds) = condition.values[0].holds(rows) else { continue };
                    met.iter_mut().zip(holds).for_each(|(met, holds)| *met |= if holds { bit } else { 0 });
                }
                Some(_) => continue,
            }
            known |= bit;
        }
        (known, met)
    }

    /// Fails the attempts of `partition` that the watermark has ended, and puts it back.
    fn finish(
        &mut self,
        key: u32,
        mut partition: Box<Partition>,
        found: &mut Vec<Match>,
        out: &mut Output,
    ) -> Result<()> {
        partition.expire(self.mark.micros(), &self.spec, found)?;
        self.keys.put_back(key, partition, earlier_by(self.mark, self.grace).micros());
        if found.len() >= BATCH_ROWS { self.report(found, out) } else { Ok(()) }
    }

    /// Maps the due rows of some partitions; one row of each at a time if conditions are still to be evaluated.
    fn run(&self, active: &mut [Active], due: &Due, found: &mut Vec<Match>) -> Result<()> {
        let spec = &self.spec;
        if self.knows_all(due) {
            for Active { partition, rows, .. } in active {
                for row in rows {
                    partition.map(due.first + row as u32, due.times[row], due.met[row], spec, found)?;
                }
            }
            return Ok(());
        }
        let mut open: Vec<&mut Active> = active.iter_mut().filter(|active| !active.rows.is_empty()).collect();
        while !open.is_empty() {
            for active in &mut open {
                let row = active.rows.start;
                active.partition.push(due.first + row as u32, due.times[row], true, spec, found)?;
            }
            let mut met = self.satisfied(&mut open, due)?.into_iter();
            for active in &mut open {
                active.partition.advance(&mut met, spec, found)?;
                active.rows.start += 1;
            }
            open.retain(|active| !active.rows.is_empty());
        }
        Ok(())
    }

    /// For each thread of `active`: the variables whose conditions the next row meets, as far as they matter.
    fn satisfied(&self, active: &mut [&mut Active], due: &Due) -> Result<Vec<Variables>> {
        let mut satisfied = Vec::new();
        let mut requests: Vec<(Vec<usize>, Vec<Mapped>)> = vec![Default::default(); self.conditions.len()];
        for active in active {
            let (met, time) = (due.met[active.rows.start], due.times[active.rows.start]);
            for (rows, thread) in active.partition.threads() {
                let required = members(thread.required(&self.spec.pattern, due.known, met));
                for variable in required.clone() {
                    let Some(condition) = &self.conditions[variable] else { continue };
                    if let Some(prefixes) =
                        condition.extend_prefixes(self.keys.rows.store(), thread.mapped(rows, variable, time))
                    {
                        thread.prefixes = prefixes;
                    }
                }
                let thread: &Thread = thread;
                for variable in required {
                    requests[variable].0.push(satisfied.len());
                    requests[variable].1.push(thread.mapped(rows, variable, time));
                }
                satisfied.push(met);
            }
        }
        for (variable, (threads, rows)) in requests.iter().enumerate().filter(|(_, (threads, _))| !threads.is_empty()) {
            let Some(condition) = &self.conditions[variable] else { continue };
            let holds = condition.holds(self.keys.rows.store(), rows)?;
            let holds = threads.iter().zip(holds).filter(|(_, holds)| *holds);
            holds.for_each(|(thread, _)| satisfied[*thread] |= 1 << variable);
        }
        Ok(satisfied)
    }

    /// Takes the matches in `found` and emits them.
    fn report(&self, found: &mut Vec<Match>, out: &mut Output) -> Result<()> {
        if !found.is_empty() {
            let mapped: Vec<Mapped> = found.iter().map(Match::mapped).collect();
            let mut columns = current_columns(self.keys.rows.store(), &mapped, &self.spec.keys)?;
            columns.extend(self.measures.evaluate(self.keys.rows.store(), &mapped)?);
            push_sliced(batch_of(Arc::clone(&self.schema), columns, found.len())?, out);
            found.clear();
        }
        Ok(())
    }

    /// The columns of the table [`STARTS`]: the key, and the place of the earliest attempt, which is NULL if there is none any more.
    fn starts_schema(&self) -> Result<SchemaRef> {
        let keys = self.input.project(&self.spec.keys).map_err(from_arrow)?;
        let place = ["time", "before"].map(|name| Arc::new(Field::new(name, DataType::Int64, true)));
        Ok(Arc::new(Schema::new(keys.fields().iter().cloned().chain(place).collect::<Vec<_>>())))
    }

    fn delta_of(&self, starts: &[usize], rows: &[Batch]) -> Result<Delta> {
        let mut delta = Delta::new();
        if !starts.is_empty() {
            let schema = self.starts_schema()?;
            let mut columns = with_types(&self.keys.table.keys_of(starts)?, &schema)?;
            let place = |value: fn(Place) -> i64| -> ArrayRef {
                Arc::new(starts.iter().map(|key| self.keys.table.values[*key].begin.map(value)).collect::<Int64Array>())
            };
            columns.extend([place(|place| place.time), place(|place| i64::from(place.before))]);
            let rows = batch_of(schema, columns, starts.len())?;
            delta.push(Table::new(STARTS, rows, (0..self.spec.keys.len()).collect()));
        }
        delta.extend(Table::of_batches(ROWS, &self.input, rows, self.spec.keys.clone())?);
        Ok(delta)
    }
}

impl Operator for MatchRecognize {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        let (batch, late_rows) = without_late_rows(&batch, earlier_by(self.mark, self.grace), self.spec.time)?;
        self.late_rows += late_rows;
        self.waiting.push(batch);
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        let mut found = Vec::new();
        while let Some(due) = self.waiting.take_due(mark, self.spec.time, &self.input)? {
            self.mark = due.mark;
            self.map(&due, &mut found, out)?;
        }
        self.mark = mark;
        while let Some(key) = self.keys.next_expiring(mark.micros()) {
            let partition = self.keys.take(key);
            self.finish(key, partition, &mut found, out)?;
        }
        self.report(&mut found, out)?;
        self.keys.sweep()
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {
        self.waiting.track();
        self.keys.track();
    }

    fn delta(&mut self) -> Result<Delta> {
        let (starts, mut rows) = self.keys.delta()?;
        rows.extend(self.waiting.delta());
        self.delta_of(&starts, &rows)
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for table in saved {
            if table.name != STARTS {
                self.waiting.restore(table.into_rows(ROWS, &self.input)?);
                continue;
            }
            let rows = table.into_rows(STARTS, &self.starts_schema()?)?;
            let width = self.spec.keys.len();
            let keys = self.keys.table.numbers(&rows.columns()[..width], rows.num_rows())?;
            let [times, before] = [0, 1].map(|column| rows.column(width + column).as_primitive::<Int64Type>());
            for (row, key) in keys.into_iter().enumerate() {
                let begin =
                    times.is_valid(row).then(|| Place { time: times.value(row), before: before.value(row) as u32 });
                self.keys.table.values[key].restore(begin);
            }
        }
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.mark = mark;
        // After a reset of the watermark an attempt may begin beyond it, and would keep all earlier rows from starting one. Its rows wait again.
        if let Some(mark) = mark.moment() {
            self.keys.table.values.iter_mut().for_each(|state| _ = state.begin.take_if(|begin| begin.time > mark));
        }
        for rows in self.waiting.take_all() {
            let times = event_times(rows.column(self.spec.time))?;
            let keys = self.key_numbers(&rows)?;
            let is_needed = |row: &u32| {
                let time = times[*row as usize];
                time >= mark.micros() || self.keys.table.values[keys[*row as usize]].needs(time)
            };
            let needed = (0..times.len() as u32).filter(is_needed).collect();
            self.waiting.restore(select_rows(&rows, needed)?);
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let (starts, mut rows) = self.keys.snapshot()?;
        rows.extend(self.waiting.take_all());
        self.delta_of(&starts, &rows)
    }

    fn state_bytes(&self) -> usize {
        self.waiting.bytes() + self.keys.bytes()
    }
}
