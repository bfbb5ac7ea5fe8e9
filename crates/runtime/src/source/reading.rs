//! One turn of a source: which splits it polls, in which order, and how much it may read.

use super::alignment::{Queue, TURN_BYTES};
use super::commits::CommitReader;
use super::footprint::Footprint;
use super::halts::halt;
use super::logs::TurnEnd;
use super::pacing::Pacer;
use super::rehearsal::Emitted;
use super::row_builder::BuiltRows;
use super::skipping::advise;
use super::{Event, Open, Reader};
use crate::steps::dead_letters::dead_letters;
use arrow::compute::concat_batches;
use highwater_checkpoint::feed::BatchOrigin;
use highwater_connector::bad::Refused;
use highwater_connector::{Gives, Phase, Polled, RowOrder};
use highwater_core::batch::{BATCH_ROWS, Batch, from_arrow};
use highwater_core::error::Result;
use highwater_core::time::{Reset, Watermark};
use highwater_format::bad_records::OnBad;
use highwater_plan::Position;
use std::sync::Arc;
use std::time::Duration;

/// Limits of a turn and of its batches while several workers finish an epoch. They cut its latency to between a half and a quarter.
const SHORT_TURN_BYTES: usize = 16 << 10;
const SHORT_TURN_ROWS: usize = BATCH_ROWS / 4;

/// Size of the first batch from each of several splits: just enough to get an initial watermark for alignment.
const FIRST_ROWS: usize = 64;

/// Number of splits that keep their buffers between their first batch and their turn.
const UNPAUSED_MAX: usize = 4;

/// Number of splits that are previewed in one turn.
const TURN_PREVIEWS: usize = 16;

/// While downstream lookups have capacity for fewer batches than this, a source reads one batch in a turn.
const ROOMY_BATCHES: usize = 16;

/// Copying a batch of at most this many rows costs less than passing it through the steps by itself.
const SMALL_BATCH_ROWS: usize = 512;

/// Concatenates the consecutive small batches among `events`, such as those of the partitions of a slow topic.
fn concat_small_batches(events: &mut Vec<Event>) -> Result<()> {
    let is_small = |event: &Event| matches!(event, Event::Rows(rows, omissions) if rows.num_rows() <= SMALL_BATCH_ROWS && omissions.is_empty());
    let mut rest = std::mem::take(events).into_iter().peekable();
    while rest.peek().is_some() {
        let mut batches = Vec::new();
        let mut count = 0;
        while count + SMALL_BATCH_ROWS <= BATCH_ROWS
            && let Some(Event::Rows(rows, _)) = rest.next_if(is_small)
        {
            count += rows.num_rows();
            batches.push(rows);
        }
        match batches.first() {
            None => events.extend(rest.next()),
            Some(first) => {
                let rows = concat_batches(first.schema_ref(), &batches).map_err(from_arrow)?;
                events.push(Event::Rows(rows, Vec::new()));
            }
        }
    }
    Ok(())
}

/// Limits of one turn of a source.
struct Limits {
    /// The turn ends when so many bytes are in flight.
    in_flight_bytes: usize,
    rows_per_split: u64,
    rows_per_batch: usize,
    /// The number of the first split whose commit must not be read yet.
    splits_end: u32,
    /// True if the end of the epoch waits for this source to reach a commit, so that it must not wait for others.
    is_awaited: bool,
}

impl Limits {
    /// The number of rows that the next batch of `open` may have.
    fn rows_of(&self, open: &Open) -> usize {
        if open.number >= self.splits_end {
            return 0;
        }
        self.rows_per_split.saturating_sub(open.rows_in_epoch).min(self.rows_per_batch as u64) as usize
    }
}

impl Reader {
    /// True if the memory budget lets the source read nothing now. Asks for the end of the epoch in time.
    fn waits_for_memory(&self, ends_by_rows: bool, is_awaited: bool) -> bool {
        let Some(footprint) = &self.footprint else { return false };
        let budget = &self.local.budget;
        if footprint.is_full(self.epoch) {
            budget.end_early(self.epoch);
            self.sources.early_tick.wake();
        }
        // an epoch must be able to reach its number of rows, and a database's transaction is split only as a last resort
        let must_go_on = ends_by_rows || (is_awaited && !budget.is_short());
        let waits = footprint.must_wait() && (self.is_finishing() || !must_go_on);
        if waits && budget.is_short() {
            self.counters.slowed_for_memory(self.local.context.clock.monotonic());
        }
        waits
    }

    /// The number of rows that the backlogs of the sinks allow. The end of an epoch that `is_awaited`, or a stop, may need any number.
    fn room_in_sinks(&mut self, is_awaited: bool) -> usize {
        let Some(backlogs) = &mut self.sink_backlogs else { return usize::MAX };
        let Some((room, sink)) = backlogs.room(self.local.context.clock.monotonic()) else { return usize::MAX };
        self.counters.set_paused_by((room == 0).then_some(sink));
        if is_awaited || (self.local.control.stopping() && self.delays_stop()) { usize::MAX } else { room }
    }

    /// True if a stop may wait for the rest of a snapshot, or of a commit of a lake table.
    fn delays_stop(&self) -> bool {
        let is_snapshot = |open: &Open| matches!(open.phase, Phase::Snapshot | Phase::ResumableSnapshot) && !open.ended;
        self.commits.is_some() || self.splits.iter().flatten().any(is_snapshot)
    }

    /// True while an earlier epoch with rows of this source is not finished.
    fn is_finishing(&self) -> bool {
        self.in_flight.front().is_some_and(|(epoch, _)| *epoch < self.epoch)
    }

    /// True if the turn may take another batch before `bytes` are in flight.
    fn has_room(&self, bytes: usize) -> bool {
        self.in_flight_bytes < bytes && !self.footprint.as_ref().is_some_and(Footprint::is_turn_over)
    }

    /// The limits of a turn's bytes and of a batch's rows. To finish an epoch, workers exchange progress once for each step, and each time
    /// wait for the others' turns. So turns are short until then: otherwise the next epoch's rows would pile up and leave the cache.
    fn turn_limits(&self) -> (usize, usize) {
        if self.is_finishing() && self.has_peers {
            (SHORT_TURN_BYTES, SHORT_TURN_ROWS)
        } else {
            (TURN_BYTES, BATCH_ROWS)
        }
    }

    /// Reads from the splits until none has more rows or a limit is reached. True if any rows were read.
    pub(super) fn read(&mut self, rows_per_split: u64, outbox: &mut Vec<Event>) -> Result<bool> {
        // an epoch that ends after a number of rows must be able to reach that number, whatever its size in bytes
        let own = self.in_flight.back().filter(|(epoch, _)| rows_per_split != u64::MAX && *epoch == self.epoch);
        let budget = self.local.plan.settings.inflight_bytes.saturating_add(own.map_or(0, |(_, bytes)| *bytes));
        // with half of the budget left, the next epoch is read while this one is finished
        let half_full = self.in_flight.back().is_some_and(|(epoch, bytes)| *epoch == self.epoch && *bytes > budget / 2);
        let has_enough_calls = self.pacer.as_ref().is_some_and(|pacer| pacer.is_full(self.epoch));
        if half_full || has_enough_calls || self.in_flight_bytes >= budget {
            self.sources.early_tick.request();
        }
        // with twice the budget, every transaction that fits into the budget fits into the epoch
        let is_awaited = self.sources.logs.begin_turn(self.id, self.epoch)
            || self.commits.as_ref().is_some_and(CommitReader::is_awaited);
        let budget = if is_awaited { budget.saturating_mul(2) } else { budget };
        // the calls for a commit of appended rows may take hours
        let is_paced = !is_awaited || (self.commits.is_some() && self.step.source.gives() == Gives::Rows);
        let room_for_calls = self.pacer.as_ref().filter(|_| is_paced).map_or(usize::MAX, Pacer::room);
        let waits_for_memory = self.waits_for_memory(rows_per_split != u64::MAX, is_awaited);
        let room = if waits_for_memory { 0 } else { self.sources.lookup_room.least(&self.lookups).min(room_for_calls) };
        let room = room.min(self.room_in_sinks(is_awaited));
        if self.in_flight_bytes >= budget || room == 0 {
            self.splits.iter_mut().flatten().for_each(|open| open.empty_since = None);
        }
        let (bytes_max, rows_max) = self.turn_limits();
        // a lookup says after each batch how much more it can take
        let turn_bytes = if room < BATCH_ROWS * ROOMY_BATCHES { room.min(1) } else { bytes_max };
        let before = self.in_flight_bytes;
        let rows_per_batch = rows_max.min(room.max(1));
        let splits_end = self.commits.as_ref().map_or(u32::MAX, CommitReader::limit);
        let limits = Limits {
            in_flight_bytes: budget.min(before + turn_bytes),
            rows_per_split,
            rows_per_batch,
            splits_end,
            is_awaited,
        };
        let earlier = self.emitted.len();
        match self.order {
            RowOrder::AcrossSplits => self.read_in_sequence(&limits, outbox)?,
            _ => self.read_aligned(&limits, outbox)?,
        }
        if self.emitted.len() > earlier {
            self.emitted.drain(..earlier);
            if self.emitted.len() > 1 {
                concat_small_batches(outbox)?;
            }
        }
        self.set_behind(!self.has_room(before + bytes_max));
        if is_awaited {
            let end = match self.in_flight.back() {
                Some((epoch, bytes)) if *epoch == self.epoch && *bytes >= budget => TurnEnd::EpochFull,
                _ if (waits_for_memory || room_for_calls == 0) && !self.is_finishing() => TurnEnd::EpochFull,
                _ if self.in_flight_bytes > before || before >= limits.in_flight_bytes => TurnEnd::Progressing,
                _ => TurnEnd::Empty,
            };
            let now = self.local.context.clock.monotonic();
            self.sources.logs.end_turn(self.id, self.epoch, end, now);
            // a lookup may be full of rows that other workers have read for later epochs, and that wait for this one
            let may_be_stuck = end == TurnEnd::Progressing && room == 0 && !self.is_finishing();
            let end = if may_be_stuck { TurnEnd::Empty } else { end };
            self.commits.iter_mut().for_each(|commits| commits.end_turn(end, now));
        }
        Ok(self.in_flight_bytes > before)
    }

    pub(super) fn set_behind(&self, is_behind: bool) {
        let mut behind = self.sources.behind.borrow_mut();
        _ = if is_behind { behind.insert(self.id) } else { behind.remove(&self.id) };
    }

    /// Reads one split after the other.
    fn read_in_sequence(&mut self, limits: &Limits, outbox: &mut Vec<Event>) -> Result<()> {
        let now = self.local.context.clock.monotonic();
        // a replay reads an epoch split by split, so rows that are appended to an earlier split wait for the next epoch
        let last_read = |splits: &Vec<Open>| splits.iter().rposition(|open| open.rows_in_epoch > 0);
        let mut turn = self.splits.as_ref().and_then(last_read).unwrap_or(0);
        while self.has_room(limits.in_flight_bytes)
            && let Some(open) = self.splits.as_mut().and_then(|splits| splits.get_mut(turn))
        {
            let rows = limits.rows_of(open);
            if open.ended {
                open.empty_since.get_or_insert(now);
            } else if rows == 0 {
                break;
            } else if open.phase != Phase::AfterSnapshot || self.snapshot_read {
                let polled = self.counters.count_new_fields(&self.step.table, || open.split.poll(rows));
                match polled.map_err(|error| advise(error, &self.step, &open.name, &self.local))? {
                    Polled::Pending if !open.split.caught_up() => break,
                    polled => {
                        if self.handle(turn, polled, now, outbox)? {
                            continue;
                        }
                    }
                }
            }
            turn += 1;
        }
        self.preview_after(turn);
        Ok(())
    }

    /// Raises the floors of some splits after split `turn` to the times at which they begin.
    fn preview_after(&mut self, turn: usize) {
        let (Some(previews), Some(splits)) = (&mut self.previews, &mut self.splits) else { return };
        previews.skip_through(splits.get(turn).map_or(u32::MAX, |open| open.number));
        let found = std::iter::from_fn(|| previews.next(&self.row_builder, self.wall, &self.local.context));
        for (number, mark) in found.take(TURN_PREVIEWS) {
            splits.iter_mut().filter(|open| open.number == number).for_each(|open| open.floor = open.floor.max(mark));
        }
    }

    /// Reads the splits side by side, the one that is furthest behind first.
    fn read_aligned(&mut self, limits: &Limits, outbox: &mut Vec<Event>) -> Result<()> {
        let now = self.local.context.clock.monotonic();
        // without event time a file is read to its end before the next one takes a buffer
        let one_by_one = self.step.source.has_consecutive_splits() && (self.is_unordered || self.step.time.is_none());
        let rank = |open: &Open| if one_by_one { 0 } else { open.last_batch };
        let (mut queue, mut unended) = (Queue::default(), 0);
        for (turn, open) in self.splits.iter_mut().flatten().enumerate() {
            unended += usize::from(!open.ended);
            match open.empty_since {
                _ if open.ended || open.is_halted => drop(open.empty_since.get_or_insert(now)),
                _ if limits.rows_of(open) == 0 || (open.phase == Phase::AfterSnapshot && !self.snapshot_read) => {}
                Some(_) => queue.push_quiet(turn),
                None => queue.push_busy(turn, open.watermark, rank(open)),
            }
        }
        // watermark alignment is off for count-based epochs, which need their rows from every split
        let aligns_watermarks = limits.rows_per_split == u64::MAX && self.step.time.is_some();
        let limit =
            if aligns_watermarks && !limits.is_awaited { self.alignment.limit(&self.local) } else { Watermark::END };
        // the epochs that checkpoints record must have all rows, for replays and for queries that are added later
        let may_skip = self.local.mode.restores_from().is_none();
        let needed = may_skip.then(|| self.local.file_scans.needed_ranges(&self.local.plan, self.id)).flatten();
        while self.has_room(limits.in_flight_bytes)
            && let Some(turn) = queue.pop(limit)
            && let Some(open) = self.splits.as_mut().and_then(|splits| splits.get_mut(turn))
        {
            needed.iter().for_each(|ranges| open.split.restrict(ranges));
            let is_first_look = aligns_watermarks && !self.is_unordered && unended > 1 && open.last_batch == 0;
            let rows = limits.rows_of(open).min(if is_first_look { FIRST_ROWS } else { usize::MAX });
            let polled = self.counters.count_new_fields(&self.step.table, || open.split.poll(rows));
            let polled = match polled.map_err(|error| advise(error, &self.step, &open.name, &self.local)) {
                Ok(polled) => polled,
                Err(error) => {
                    halt(error, open.split.as_ref(), &self.step, &self.counters, &self.local)?;
                    open.is_halted = true;
                    continue;
                }
            };
            if self.handle(turn, polled, now, outbox)?
                && let Some(open) =
                    self.splits.as_mut().map(|splits| &mut splits[turn]).filter(|open| limits.rows_of(open) > 0)
            {
                if is_first_look && self.batches > UNPAUSED_MAX as u64 && unended > UNPAUSED_MAX {
                    open.split.pause();
                }
                queue.push_busy(turn, open.watermark, rank(open));
            }
        }
        self.alignment.publish(if aligns_watermarks { queue.backlog() } else { Watermark::END });
        Ok(())
    }

    /// Handles what split `turn` gave at the monotonic time `now`. True if that was a batch.
    fn handle(&mut self, turn: usize, polled: Polled, now: Duration, outbox: &mut Vec<Event>) -> Result<bool> {
        let Some(open) = self.splits.as_mut().and_then(|splits| splits.get_mut(turn)) else { return Ok(false) };
        if !matches!(polled, Polled::Pending) {
            self.commits.iter_mut().for_each(|commits| commits.on_progress(open.number, now));
        }
        match polled {
            Polled::Pending => drop(open.empty_since.get_or_insert(now)),
            Polled::Ended => open.end(&mut self.reached),
            Polled::Rows { rows, bytes } => {
                self.batches += 1;
                open.last_batch = self.batches;
                self.alignment.record(open.watermark, bytes);
                let mut refused = open.split.take_refused();
                let records = self.take(turn, rows, bytes, &mut refused, outbox)?;
                self.bad_counter.count(&self.step, records, &refused)?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Adds the batch that split `turn` gave last to the open epoch. Returns its number of records, and adds bad ones to
    /// `refused`.
    pub(super) fn take(
        &mut self,
        turn: usize,
        rows: Batch,
        bytes: usize,
        refused: &mut Vec<Refused>,
        outbox: &mut Vec<Event>,
    ) -> Result<usize> {
        let marks = self.splits.as_deref().unwrap_or_default().iter().take(turn + 1).map(|open| open.watermark);
        let mark = self.row_builder.mark_for_deletions([self.reached].into_iter().chain(marks));
        let Some(open) = self.splits.as_mut().and_then(|splits| splits.get_mut(turn)) else { return Ok(0) };
        // a batch without bytes counts, too: a turn must end
        let size = bytes.max(1);
        self.in_flight_bytes += size;
        match self.in_flight.back_mut() {
            Some((epoch, sum)) if *epoch == self.epoch => *sum += size,
            _ => self.in_flight.push_back((self.epoch, size)),
        }
        let records = rows.num_rows() + if self.step.bad.on_bad == OnBad::LeaveOut { refused.len() } else { 0 };
        let first = Position::new(self.epoch, open.number, open.rows_in_epoch);
        open.rows_in_epoch += records as u64;
        self.pacer.iter_mut().for_each(|pacer| pacer.record(self.epoch, records));
        if !self.local.mode.is_before_takeover(self.epoch) {
            self.sink_backlogs.iter_mut().for_each(|backlogs| backlogs.record(self.epoch, records));
        }
        open.empty_since = None;
        open.quiet_before = open.quiet_before.and(Some(Duration::ZERO));
        let polled = rows.num_rows();
        let is_recorded = self.local.recorder.note(self.epoch) && !self.local.is_following();
        let for_follower = (is_recorded && !self.step.source.can_reread(&open.name)).then(|| rows.clone());
        let BuiltRows { rows, omissions, polled_rows } =
            match self.row_builder.rows(rows, open.split.as_ref(), first, mark, self.wall, refused) {
                Err(error) if open.split.reject(&error) => {
                    self.counters.count_read(bytes, records);
                    return Ok(records);
                }
                built => built.map_err(|error| advise(error, &self.step, &open.name, &self.local))?,
            };
        self.footprint.iter_mut().for_each(|footprint| footprint.record(self.epoch, &rows));
        let left_out = self.row_builder.take_left_out();
        if left_out != 0 && self.local.takes_checkpoints() {
            self.local.left_out.add(self.epoch, self.id, left_out);
        }
        // the split locates rows by their index in its own batch
        let place = |row| if rows.num_rows() == polled { open.split.place(row) } else { open.name.to_string() };
        self.sampler.take(self.epoch, &rows, refused, place);
        if let Some(mark) = self.row_builder.watermark(&rows)? {
            // an unordered split gets no watermark of its own, so it holds the source's until its end
            let raised = if self.is_unordered { &mut self.reached } else { &mut open.watermark };
            *raised = mark.max(*raised);
            open.split.prioritize(open.watermark);
        }
        self.counters.count_read(bytes, refused.len());
        if self.step.bad.dead_letters && !refused.is_empty() {
            let metadata_of = |n: usize| open.split.record_metadata(&refused[n].origin);
            let letters = dead_letters(&self.local.plan, self.id, &self.step.table, refused, metadata_of)?;
            outbox.push(Event::DeadLetters(letters));
        }
        if rows.num_rows() > 0 {
            if self.local.mode.recorded().is_none() {
                let [first, last] = [0, polled - 1].map(|row| open.split.place(row));
                let refused = refused.iter().map(|refused| refused.origin.place.clone()).collect();
                // A run without checkpoints starts over in any case, so an expression that fails is better guarded than passed by a skip.
                let may_skip = self.local.origins.repairs.command.is_some() && self.local.takes_checkpoints();
                let positions = may_skip.then(|| open.split.row_positions()).flatten();
                let positions = match polled_rows {
                    Some(polled_rows) => {
                        positions.and_then(|all| polled_rows.iter().map(|row| all.get(*row).copied()).collect())
                    }
                    None => positions,
                };
                let split = Arc::clone(&open.name);
                self.emitted.push(Emitted { rows: rows.clone(), split, positions, first, last, refused });
            }
            outbox.push(Event::Rows(rows, omissions));
        }
        let truncates = open.split.ends_with_truncation();
        if let Some(rows) = for_follower.filter(|rows| rows.num_rows() > 0 || truncates) {
            let origin =
                BatchOrigin { table: self.step.table.clone(), split: open.number, epoch: self.epoch, truncates };
            self.local.recorder.add_input(origin, rows);
        }
        if truncates {
            self.reset = Some(Reset::Truncation);
            outbox.push(Event::Truncation);
        }
        Ok(records)
    }
}
