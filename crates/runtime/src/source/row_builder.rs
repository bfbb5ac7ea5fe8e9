//! Turns the batches of a split into rows of the source step: decodes changes into rows with weights, computes columns, checks
//! event time, and sorts out bad rows.
//!
//! A batch without bad rows is evaluated once. If the table tolerates bad rows, a batch with some is halved until the bad ones
//! are alone.

use super::deletion_times::time_deletions;
use super::omitted_values::Omissions;
use super::rehearsal::Rehearsal;
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array, StringArray, TimestampMicrosecondArray};
use arrow::compute::{concat_batches, filter_record_batch, max};
use arrow::datatypes::{Field, FieldRef, Int64Type, Schema, SchemaRef};
use highwater_connector::bad::Refused;
use highwater_connector::{Gives, RowOrder, Split};
use highwater_core::batch::changes::weights;
use highwater_core::batch::{Batch, batch_of, from_arrow, take_rows, with_weight};
use highwater_core::error::{Cause, Error, Result};
use highwater_core::time::{Micros, Watermark, format_micros};
use highwater_format::change::{omitted_columns, to_weighted_rows};
use highwater_operator::changes::omitted_values::Omission;
use highwater_operator::event_time::{event_times, timestamps};
use highwater_plan::{Position, SourceStep};
use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;

/// Number of records from which on the share of bad ones is checked.
const SHARE_RECORDS_MIN: u64 = 1000;

const FUTURE_ADVICE: &str = "check the clock of its producer, since under a higher 'max_future' this time would make all later rows late; \
                             'on_error' = 'dead_letter(t)' sets such records aside";

/// Turns the batches of one source into rows.
pub struct RowBuilder {
    step: SourceStep,
    /// The step's columns, and the weight if the source gives changes or upserts.
    schema: SchemaRef,
    /// The source's columns and the weight. Columns are nullable if a retraction may have only the key.
    opened: SchemaRef,
    gives: Gives,
    /// True if a column of the step is computed from the wall clock: a further column behind those of the source.
    reads_clock: bool,
    times_deletions: bool,
    /// Set if a row is also bad when an expression of a later step fails for it.
    rehearsal: Option<Rehearsal>,
    /// The summed weights of the changes that an expression has failed for, since the last call of [`RowBuilder::take_left_out`].
    left_out: Cell<i64>,
}

/// The result of [`RowBuilder::rows`].
pub struct BuiltRows {
    /// The rows of the source step.
    pub rows: Batch,
    /// The updates among them that omit values.
    pub omissions: Omissions,
    /// For each of them, the row of the polled batch that it was made of. `None` if each has kept its index.
    pub polled_rows: Option<Vec<usize>>,
}

/// The rows of a split, with their positions if the step gives them.
struct Read {
    rows: Batch,
    positions: Option<ArrayRef>,
}

impl RowBuilder {
    /// A builder for the rows of `step`, which have the columns of `schema`.
    pub fn new(step: &SourceStep, schema: &SchemaRef, rehearsal: Option<Rehearsal>) -> Self {
        let gives = step.source.gives();
        let schema = if gives == Gives::Rows { Arc::clone(schema) } else { with_weight(schema) };
        let nullable =
            |field: &FieldRef| field.as_ref().clone().with_nullable(field.is_nullable() || gives.newest(&step.key));
        let opened = Schema::new(step.source.schema().fields().iter().map(nullable).collect::<Vec<_>>());
        let mut read = Vec::new();
        step.columns.iter().for_each(|column| column.collect_columns(&mut read));
        let reads_clock = read.contains(&opened.fields().len());
        RowBuilder {
            step: step.clone(),
            schema,
            opened: with_weight(&Arc::new(opened)),
            gives,
            reads_clock,
            times_deletions: false,
            rehearsal,
            left_out: Cell::new(0),
        }
    }

    /// Sets whether each retraction carries the event time of its update or deletion.
    pub fn with_timed_deletions(self, times_deletions: bool) -> Self {
        RowBuilder { times_deletions, ..self }
    }

    /// The `mark` for [`RowBuilder::rows`]. `marks` are the watermarks of the splits up to the one that is read; files continue each other.
    pub fn mark_for_deletions(&self, mut marks: impl DoubleEndedIterator<Item = Watermark>) -> Watermark {
        let is_one_sequence = self.times_deletions && self.step.row_order() == RowOrder::AcrossSplits;
        let mark = if is_one_sequence { marks.filter(|mark| *mark != Watermark::END).max() } else { marks.next_back() };
        mark.unwrap_or_default()
    }

    /// The number of changes that were left out since the last call, less their retractions.
    pub fn take_left_out(&self) -> i64 {
        self.left_out.take()
    }

    /// The rows of `polled`, the last batch of `split`, whose first row has the position `first` and comes at the watermark `mark`.
    /// `wall` is the wall clock at the beginning of the epoch. Bad rows are added to `refused`.
    ///
    /// # Errors
    /// The first bad row, if the table does not tolerate any.
    pub fn rows(
        &self,
        polled: Batch,
        split: &dyn Split,
        first: Position,
        mark: Watermark,
        wall: Micros,
        refused: &mut Vec<Refused>,
    ) -> Result<BuiltRows> {
        // The batch of a skipped record need not have the columns of a batch of changes.
        if polled.num_rows() == 0 {
            let rows = Batch::new_empty(Arc::clone(&self.schema));
            return Ok(BuiltRows { rows, omissions: Vec::new(), polled_rows: None });
        }
        let mut bad: Vec<(usize, Error)> = Vec::new();
        let mut omissions = Vec::new();
        let (polled, origins) = match self.gives {
            Gives::Changes => {
                let (rows, origins) = to_weighted_rows(&polled, &self.opened)?;
                omissions = self.omissions(&polled, &origins)?;
                (rows, Some(origins))
            }
            Gives::Rows | Gives::Upserts => (polled, None),
        };
        let polled = if self.reads_clock { self.with_clock(&polled, wall)? } else { polled };
        let record_of = |row: usize| origins.as_ref().map_or(row, |origins| origins[row]);
        let positions = self.step.positions.then(|| match &origins {
            // the rows of one change share the position of their record
            Some(origins) => first.column(origins.iter().copied()),
            None => first.column(0..polled.num_rows()),
        });
        let polled = Read { rows: polled, positions };
        let (rows, kept) = match self.shape(&polled, 0..polled.rows.num_rows(), split) {
            Ok(rows) => (rows, None),
            Err(_) => {
                let (mut parts, mut kept) = (vec![Batch::new_empty(Arc::clone(&self.schema))], Vec::new());
                self.shape_around(&polled, 0..polled.rows.num_rows(), split, &mut parts, &mut kept, &mut bad);
                (concat_batches(&self.schema, &parts).map_err(from_arrow)?, Some(kept))
            }
        };
        if self.gives == Gives::Changes && self.rehearsal.is_some() {
            self.left_out.update(|sum| sum + bad.iter().map(|(row, _)| weights(&polled.rows)[*row]).sum::<i64>());
        }
        let polled_row = |row: usize| kept.as_ref().map_or(row, |kept| kept[row]);
        let mut wrong_time = self.wrong_time(&rows, wall)?;
        wrong_time.retain(|(row, _)| !self.omits_time(&omissions, polled_row(*row)));
        let rows = match wrong_time.is_empty() {
            true => rows,
            false => {
                let mut valid = vec![true; rows.num_rows()];
                wrong_time.iter().for_each(|(row, _)| valid[*row] = false);
                take_rows(&rows, (0..rows.num_rows()).filter(|row| valid[*row]).map(|row| row as u32).collect())?
            }
        };
        bad.extend(wrong_time.into_iter().map(|(row, error)| (polled_row(row), error)));
        bad.sort_by_key(|(row, _)| *row);
        let good_records = || {
            let is_good = |row: &usize| bad.binary_search_by_key(row, |(row, _)| *row).is_err();
            Vec::from_iter((0..polled.rows.num_rows()).filter(is_good).map(record_of))
        };
        let rows = match self.step.time.as_ref().filter(|_| self.times_deletions) {
            Some(time) => time_deletions(rows, time, &good_records(), mark)?,
            None => rows,
        };
        let polled_rows = (origins.is_some() || !bad.is_empty()).then(good_records);
        let without_bad_rows = |Omission { row, first, columns }| {
            let place = |row: usize| bad.binary_search_by_key(&row, |(row, _)| *row).err().map(|before| row - before);
            let record = self.step.bad.on_bad.is_tolerant().then(|| split.record(record_of(row))).flatten();
            let record = Refused { record, reason: String::new(), origin: split.origin(record_of(row)) };
            let metadata = split.record_metadata(&record.origin);
            Some((Omission { row: place(row)?, first: place(first).or(place(row))?, columns }, (record, metadata)))
        };
        let omissions = omissions.into_iter().filter_map(without_bad_rows).collect();
        for (row, error) in bad {
            let row = record_of(row);
            if !self.step.bad.on_bad.is_tolerant() {
                let position = split.row_positions().and_then(|positions| positions.get(row).copied());
                return Err(position.into_iter().fold(error.within(split.place(row)), Error::at_position));
            }
            refused.push(Refused { record: split.record(row), reason: error.to_string(), origin: split.origin(row) });
        }
        Ok(BuiltRows { rows, omissions, polled_rows })
    }

    /// The updates among `changes` that omit values. `origins` has the change of each of their rows.
    fn omissions(&self, changes: &Batch, origins: &[usize]) -> Result<Vec<Omission>> {
        let omission = |(change, columns): (usize, Vec<usize>)| Omission {
            row: origins.partition_point(|origin| *origin <= change) - 1,
            first: origins.partition_point(|origin| *origin < change),
            columns,
        };
        Ok(omitted_columns(changes, &self.opened)?.into_iter().map(omission).collect())
    }

    /// True if the event time of `row` is computed from a value that is omitted.
    fn omits_time(&self, omissions: &[Omission], row: usize) -> bool {
        let found = omissions.binary_search_by_key(&row, |omission| omission.row);
        let (Some(time), Ok(found)) = (&self.step.time, found) else { return false };
        let mut inputs = Vec::new();
        self.step.columns[time.column].collect_columns(&mut inputs);
        inputs.iter().any(|input| omissions[found].columns.contains(input))
    }

    /// `polled` with the time of the wall clock behind the source's columns.
    fn with_clock(&self, polled: &Batch, wall: Micros) -> Result<Batch> {
        let place = self.opened.fields().len() - 1;
        let times: ArrayRef =
            Arc::new(TimestampMicrosecondArray::from_value(wall, polled.num_rows()).with_timezone("+00:00"));
        let mut fields = polled.schema().fields().to_vec();
        fields.insert(place, Arc::new(Field::new("wall clock", times.data_type().clone(), false)));
        let mut columns = polled.columns().to_vec();
        columns.insert(place, times);
        batch_of(Arc::new(Schema::new(fields)), columns, polled.num_rows())
    }

    /// The highest watermark that `rows` give; `None` without rows or event time.
    pub fn watermark(&self, rows: &Batch) -> Result<Option<Watermark>> {
        let Some(time) = self.step.time.as_ref().filter(|time| time.follows_rows) else { return Ok(None) };
        let timed;
        let rows = match self.weights(rows) {
            Some(weights) => {
                let times = rows.column(time.column);
                let is_timed = |(row, weight): (usize, &i64)| Some(*weight > 0 && times.is_valid(row));
                let kept: BooleanArray = weights.values().iter().enumerate().map(is_timed).collect();
                timed = filter_record_batch(rows, &kept).map_err(from_arrow)?;
                &timed
            }
            None => rows,
        };
        // most watermarks are a fixed time behind the event time: then the latest row has the highest one
        let latest = match time.watermark.is_monotonic_in(time.column) {
            true => {
                let times = event_times(rows.column(time.column))?;
                let latest = times.iter().max().and_then(|latest| times.iter().position(|time| time == latest));
                latest.map(|row| rows.slice(row, 1))
            }
            false => None,
        };
        let marks = event_times(&time.watermark.evaluate(latest.as_ref().unwrap_or(rows))?)?;
        Ok(marks.iter().max().map(|&latest| Watermark::at(latest)))
    }

    /// The weights of `rows`, if retractions may have only the key.
    fn weights<'a>(&self, rows: &'a Batch) -> Option<&'a Int64Array> {
        let last = rows.columns().last().filter(|_| self.gives.newest(&self.step.key));
        last.map(|weights| weights.as_primitive::<Int64Type>())
    }

    /// Computes the step's columns for the rows in `range`.
    fn shape(&self, polled: &Read, range: Range<usize>, split: &dyn Split) -> Result<Batch> {
        let rows = polled.rows.slice(range.start, range.len());
        let mut columns = self.step.columns.iter().map(|column| column.evaluate(&rows)).collect::<Result<Vec<_>>>()?;
        columns.extend(polled.positions.as_ref().map(|positions| positions.slice(range.start, range.len())));
        if self.gives != Gives::Rows {
            columns.extend(rows.columns().last().cloned()); // the weight
        }
        if self.step.place {
            columns.push(Arc::new(StringArray::from_iter_values(range.clone().map(|row| split.place(row)))));
        }
        let rows = batch_of(Arc::clone(&self.schema), columns, range.len())?;
        self.rehearsal.iter().try_for_each(|rehearsal| rehearsal.check(&rows))?;
        Ok(rows)
    }

    /// Computes the columns for the good rows in `range`, which is known to have bad ones.
    fn shape_around(
        &self,
        polled: &Read,
        range: Range<usize>,
        split: &dyn Split,
        parts: &mut Vec<Batch>,
        kept: &mut Vec<usize>,
        bad: &mut Vec<(usize, Error)>,
    ) {
        let middle = range.start + range.len() / 2;
        let halves = if range.len() > 1 { vec![range.start..middle, middle..range.end] } else { vec![range] };
        for half in halves {
            match self.shape(polled, half.clone(), split) {
                Ok(rows) => {
                    parts.push(rows);
                    kept.extend(half);
                }
                Err(error) if half.len() == 1 => bad.push((half.start, error)),
                Err(_) => self.shape_around(polled, half, split, parts, kept, bad),
            }
        }
    }

    /// The rows whose event time is missing or too far in the future, with the error of each.
    fn wrong_time(&self, rows: &Batch, wall: Micros) -> Result<Vec<(usize, Error)>> {
        let Some(time) = &self.step.time else { return Ok(Vec::new()) };
        let times = timestamps(rows.column(time.column))?;
        let micros = self.step.max_future.as_micros().try_into().unwrap_or(i64::MAX);
        let limit = wall.saturating_add(micros);
        let none = || {
            let name = self.schema.field(time.column).name();
            Error::data(format!("the event time \"{name}\" is NULL"))
        };
        let ahead = |at: i64| {
            let max_future = humantime::format_duration(self.step.max_future);
            Error::data(format!(
                "the event time {} is more than {max_future} ahead of the wall clock",
                format_micros(at)
            ))
            .help(FUTURE_ADVICE)
            .with_cause(Cause::UnfitValue)
        };
        // a retraction that has only the key has no event time
        let weights = self.weights(rows);
        let is_retraction = |row: usize| weights.is_some_and(|weights| weights.value(row) < 0);
        if times.null_count() == 0 && max(&times).is_none_or(|latest| latest <= limit) {
            return Ok(Vec::new());
        }
        let wrong = |(row, at): (usize, Option<Micros>)| match at {
            None if is_retraction(row) => None,
            None => Some((row, none())),
            Some(at) if at > limit => Some((row, ahead(at))),
            Some(_) => None,
        };
        Ok(times.iter().enumerate().filter_map(wrong).collect())
    }
}

/// Counts records, and bad ones among them.
#[derive(Default)]
pub struct BadRecordCounter {
    records: u64,
    bad: u64,
}

impl BadRecordCounter {
    /// Counts `records`, of which `refused` were bad.
    ///
    /// # Errors
    /// The share of bad records is higher than the table tolerates.
    pub fn count(&mut self, step: &SourceStep, records: usize, refused: &[Refused]) -> Result<()> {
        self.records += records as u64;
        let Some(last) = refused.last() else { return Ok(()) };
        self.bad += refused.len() as u64;
        let (records, bad) = (self.records, self.bad);
        match step.bad.share_max {
            Some(most) if records >= SHARE_RECORDS_MIN && bad as f64 > most * records as f64 => {
                let error = Error::data(format!(
                    "{bad} of {records} records are bad, more than the allowed share of {most}; the last one: {}",
                    last.reason
                ));
                Err(error.within(last.origin.place.clone()).help("look at the records, or raise 'on_error.max-share'"))
            }
            _ => Ok(()),
        }
    }
}
