//! Reads records that end with a newline, and cuts a file of them into splits.
//!
//! A split of the bytes `[start, end]` has the records that start after the first newline at or after `start`, up to the one
//! that starts at `end` or covers it. The first split of a file has those from byte 0 on. So each record is in one split,
//! wherever the cuts are.
//!
//! A file is read in blocks from an offset, and only that offset is kept between two polls. A file that is followed ends
//! only when it is deleted: until then its last line waits for its newline.
//!
//! The position of a split is the offset of its next record: in the file, or in the decompressed text. A split that is not
//! the first of its file starts at a byte that may be within a record, and its first record starts after that byte. So a
//! position after `start` is always that of a record.
//!
//! JSON is first decoded as one object on each line, which needs no scan of its own. Only a block for which that fails is searched for
//! the ends of objects. A file that is cut into several splits may have several objects on a line, but none on several lines.

use super::block::{BLOCK_BYTES, ReadResult, too_long};
use super::file_split::END;
use super::handle::{FileChange, FileHandle, REWRITTEN};
use super::place_of;
use super::stream::Stream;
use highwater_connector::bad::{Origin, RecordDecoder, Refused};
use highwater_connector::{Polled, Split};
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use highwater_core::text::{TextEncoding, mark_length, without_mark};
use highwater_core::time::{Clock, Micros};
use highwater_format::{Format, Frame, Framing, MessageSplitter, RECORD_BYTES_MAX, ReadAt, Records, csv, json};
use memchr::{memchr, memchr_iter};
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Bounds of the interval between checks whether a followed file has grown.
const SIZE_CHECK_INTERVAL_MIN: Duration = Duration::from_millis(20);
const SIZE_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// What each file that a table follows adds to the interval of the quiet ones, so that they cost about 5,000 checks a second in all.
const SIZE_CHECK_INTERVAL_PER_FILE: Duration = Duration::from_micros(200);

pub(super) const FOLLOW_HELP: &str = "only append to a followed file, or write new data to a new file";
/// When a followed file has grown, this many bytes before the position are compared with those that were read before.
const SEEN_BYTES: usize = 1 << 10;

/// A split of a file of lines.
pub(super) struct LinesSplit {
    path: String,
    input: Input,
    framing: Framing,
    split_message: MessageSplitter,
    is_json: bool,
    /// True if the file has no other split.
    is_whole_file: bool,
    /// True if the next block of JSON is not expected to have one object on each line.
    searches_objects: bool,
    decoder: RecordDecoder,
    /// Offset of the next record, once `aligned`.
    offset: u64,
    /// False until the first newline is found, in a split that may start within a record.
    aligned: bool,
    /// Number of lines before `offset`. Unknown in a later split of a file, and in one that was read in part before a
    /// restart.
    lines: Option<u64>,
    /// At the file's start there may be a byte order mark, if it is text, and a header.
    skip_mark: bool,
    may_be_header: bool,
    /// The lines that follow the mark, and are skipped with it.
    title_lines: usize,
    /// Where each record of the last poll begins.
    marks: Vec<Mark>,
    /// See [`Split::isolate`].
    isolated: Option<u64>,
    ended: bool,
}

/// The beginning of a record.
#[derive(Clone, Copy)]
struct Mark {
    offset: u64,
    /// The number of its line, or else its offset if lines are not counted.
    shown: u64,
}

impl LinesSplit {
    /// Reads the records of `input`, whose first byte is `start`, from `position` on. `text` is false for records of any
    /// bytes.
    pub fn new(
        path: String,
        input: Input,
        (start, position): (u64, u64),
        format: &Format,
        text: bool,
        decoder: RecordDecoder,
    ) -> Self {
        LinesSplit {
            path,
            is_whole_file: start == 0 && !matches!(&input, Input::File(blocks) if blocks.end < blocks.file.size()),
            input,
            framing: format.framing(),
            split_message: format.message_splitter(),
            is_json: format.is_json(),
            searches_objects: false,
            decoder,
            offset: position,
            aligned: start == 0 || position > start,
            lines: (position == 0).then_some(0),
            skip_mark: position == 0 && text,
            may_be_header: position == 0 && matches!(format, Format::Csv(_)),
            title_lines: format.title_lines(),
            marks: Vec::new(),
            isolated: None,
            ended: false,
        }
    }
}

impl Split for LinesSplit {
    fn poll(&mut self, rows_max: usize) -> Result<Polled> {
        self.decoder.forget();
        loop {
            let (bytes, length, at_end) =
                match self.input.take(self.offset).map_err(|e| e.within(place_of(&self.path)))? {
                    ReadResult::Bytes { bytes, length, at_end } => (bytes, length, at_end),
                    ReadResult::Pending => return Ok(Polled::Pending),
                    ReadResult::Ended => {
                        self.ended = true;
                        return Ok(Polled::Ended);
                    }
                };
            self.lines = self.lines.or_else(|| self.input.lines_skipped());
            if let Some((rows, consumed)) = self.read_json_lines(&bytes[..length], at_end, rows_max.max(1)) {
                self.input.return_buffer(bytes, consumed, self.marks.len() >= rows_max)?;
                return Ok(Polled::Rows { rows, bytes: consumed });
            }
            let cut = self.cut(&bytes[..length], at_end, rows_max.max(1));
            let (records, consumed) = cut.map_err(|e| e.within(self.place_of_record(0)))?;
            let full = records.len() >= rows_max;
            self.input.return_buffer(bytes, consumed, full).map_err(|e| e.within(self.place_of_record(0)))?;
            if records.is_empty() {
                continue;
            }
            let rows = self.decoder.decode(records.finish());
            let rows = rows.map_err(|bad| {
                Error::data(bad.reason)
                    .within(self.place_of_record(bad.index))
                    .at_position(self.marks[bad.index].offset)
            })?;
            return Ok(Polled::Rows { rows, bytes: consumed });
        }
    }

    fn position(&self) -> u64 {
        if self.ended { END } else { self.offset }
    }

    fn caught_up(&self) -> bool {
        !matches!(&self.input, Input::Stream(stream) if stream.is_behind())
    }

    fn ends_silently(&self) -> bool {
        matches!(&self.input, Input::File(blocks) if blocks.follow.is_some())
    }

    fn last_written(&self) -> Option<Micros> {
        match &self.input {
            Input::File(blocks) if blocks.follow.is_some() => blocks.file.modified(),
            _ => None,
        }
    }

    fn place(&self, row: usize) -> String {
        self.place_of_record(self.decoder.record_map().record_of(row))
    }

    fn row_positions(&self) -> Option<Vec<u64>> {
        Some(self.decoder.record_map().positions(self.marks.len(), |record| self.marks[record].offset))
    }

    fn isolate(&mut self, position: Option<u64>) -> bool {
        self.isolated = position;
        true
    }

    fn record(&self, row: usize) -> Option<Vec<u8>> {
        self.decoder.record(self.decoder.record_map().record_of(row))
    }

    fn take_refused(&mut self) -> Vec<Refused> {
        let bad = self.decoder.take_bad();
        let origin = |record| Origin { place: self.place_of_record(record), ..Origin::default() };
        Refused::all(bad, |record| (self.decoder.record(record), origin(record)))
    }
}

impl LinesSplit {
    fn place_of_record(&self, record: usize) -> String {
        let (unit, next) = match self.lines {
            Some(lines) => ("line", lines + 1),
            None => ("byte", self.offset),
        };
        format!("{}, {unit} {}", place_of(&self.path), self.marks.get(record).map_or(next, |mark| mark.shown))
    }

    /// The rows of `bytes` and their size, if they are JSON with one good object on each line. Otherwise nothing is consumed.
    fn read_json_lines(&mut self, bytes: &[u8], at_end: bool, rows_max: usize) -> Option<(Batch, usize)> {
        if !self.is_json || self.searches_objects || !self.aligned {
            return None;
        }
        let before = (self.offset, self.lines, self.skip_mark);
        let cut = self.cut(bytes, at_end, rows_max).ok().filter(|(records, _)| !records.is_empty());
        let read = cut.and_then(|(records, consumed)| Some((self.decoder.try_decode(records.finish())?, consumed)));
        if read.is_none() {
            (self.offset, self.lines, self.skip_mark) = before;
            self.searches_objects = true;
        }
        read
    }

    /// The first record of `bytes`, and the number of its lines.
    #[inline]
    fn frame<'a>(&self, bytes: &'a [u8], at_end: bool) -> Option<(Frame<'a>, u64)> {
        if self.searches_objects && self.is_whole_file {
            let frame = json::framing::first(bytes, at_end)?;
            return Some((frame, memchr_iter(b'\n', &bytes[..frame.length]).count() as u64));
        }
        let frame = self.framing.first(bytes, at_end)?;
        let Framing::Quoted { skips, .. } = self.framing else { return Some((frame, 1)) };
        let lines = 1 + memchr_iter(b'\n', frame.record).count() as u64;
        if lines > 1 && self.decoder.joins_records(frame.record) {
            return Some((Framing::Lines { skips }.first(bytes, at_end)?, 1));
        }
        Some((frame, lines))
    }

    /// Cuts at most `rows_max` records off `bytes`, which begin at `offset`, and moves `offset` after them.
    fn cut(&mut self, bytes: &[u8], at_end: bool, rows_max: usize) -> Result<(Records, usize)> {
        self.marks.clear();
        let mut at = 0;
        if !self.aligned {
            let newline = memchr(b'\n', bytes);
            self.aligned = newline.is_some();
            at = newline.map_or(bytes.len(), |newline| newline + 1);
            self.offset += at as u64;
            return Ok((Records::default(), at));
        }
        if self.skip_mark {
            if let Some(error) = encoding_error(bytes) {
                return Err(error);
            }
            at = mark_length(bytes);
            // the title is consumed only together with the next record, so no position is inside it
            at += csv::title_bytes(&bytes[at..], self.title_lines).unwrap_or(bytes.len() - at);
            self.lines = Some(self.title_lines as u64);
        }
        let mut records = Records::with_capacity(rows_max.min(bytes.len()), bytes.len());
        // the first record is the first split's, also if that ends within the byte order mark
        let owned = self.input.record_start_max(self.offset).max(at as u64);
        let mut consumed = 0;
        let mut are_lines = true;
        while records.len() < rows_max && at as u64 <= owned {
            let offset = self.offset + at as u64;
            if self.isolated.is_some_and(|isolated| offset >= isolated && !records.is_empty()) {
                break;
            }
            let Some((file_split, newlines)) = self.frame(&bytes[at..], at_end) else {
                consumed = if at_end { bytes.len() } else { consumed };
                break;
            };
            let mark = Mark { offset, shown: self.lines.map_or(offset, |lines| lines + 1) };
            if file_split.record.len() > RECORD_BYTES_MAX {
                self.marks = vec![mark];
                return Err(too_long());
            }
            are_lines &= newlines == 1;
            if self.searches_objects
                && let Some(elements) = (self.split_message)(file_split.record)
            {
                are_lines = false;
                self.marks.resize(self.marks.len() + elements.len(), mark);
                elements.iter().for_each(|element| records.push(element));
            } else if !self.framing.skips(file_split.record) {
                self.marks.push(mark);
                if std::mem::take(&mut self.may_be_header) && self.decoder.header(file_split.record)? {
                    self.marks.clear();
                } else {
                    records.push(file_split.record);
                }
            }
            if let Some(lines) = &mut self.lines {
                *lines += newlines;
            }
            at += file_split.length;
            consumed = at;
            self.skip_mark = false;
        }
        self.searches_objects &= !are_lines;
        self.offset += consumed as u64;
        Ok((records, consumed))
    }
}

/// The error for a file whose first `bytes` show that it is not text in UTF-8.
pub(super) fn encoding_error(bytes: &[u8]) -> Option<Error> {
    let (what, help) = match bytes {
        _ if TextEncoding::of_mark(bytes).is_some_and(|encoding| encoding != TextEncoding::default()) => {
            ("it is written in UTF-16", "set 'encoding' = 'utf-16'")
        }
        [0x1f, 0x8b, ..] => ("it is compressed with gzip", "set 'compression' = 'gzip', or let its name end with .gz"),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => {
            ("it is compressed with zstd", "set 'compression' = 'zstd', or let its name end with .zst")
        }
        [0x04, 0x22, 0x4d, 0x18, ..] => {
            ("it is compressed with lz4", "set 'compression' = 'lz4', or let its name end with .lz4")
        }
        [b'B', b'Z', b'h', b'1'..=b'9', b'1', b'A', b'Y', ..] => {
            ("it is compressed with bzip2", "unpack it, or compress it with gzip, zstd or lz4")
        }
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => {
            ("it is compressed with xz", "unpack it, or compress it with gzip, zstd or lz4")
        }
        [b'P', b'K', 3, 4, ..] => ("it is a ZIP archive, as a spreadsheet is one", "save the sheet as CSV"),
        [0xd0, 0xcf, 0x11, 0xe0, ..] => ("it is an Excel workbook", "save the sheet as CSV"),
        [b'P', b'A', b'R', b'1', 0x15, ..] => ("it is a Parquet file", "set 'format' = 'parquet'"),
        [b'O', b'b', b'j', 1, ..] => ("it is a file of Avro", "set 'format' = 'avro'"),
        // Zero bytes are valid UTF-8, so no decoder would object. A log that was truncated under its writer begins with nothing else.
        _ if matches!(bytes.iter().take(4).filter(|byte| **byte == 0).count(), 2 | 3) => (
            "it has zero bytes between its characters",
            "convert it to UTF-8, or set its 'encoding', such as 'utf-16le' or 'utf-16be'",
        ),
        _ => return None,
    };
    Some(Error::data(what).help(help))
}

/// Reads the header of a file, which is the first record of `input`, for a split that starts after it.
pub(super) fn header(mut input: Input, framing: Framing, title_lines: usize) -> Result<Option<Vec<u8>>> {
    loop {
        let (bytes, length, at_end) = match input.take(0)? {
            ReadResult::Bytes { bytes, length, at_end } => (bytes, length, at_end),
            ReadResult::Pending => continue,
            ReadResult::Ended => return Ok(None),
        };
        let mut rest = without_mark(&bytes[..length]);
        rest = &rest[csv::title_bytes(rest, title_lines).unwrap_or(rest.len())..];
        while let Some(file_split) = framing.first(rest, at_end) {
            if !framing.skips(file_split.record) {
                return Ok(Some(file_split.record.to_vec()));
            }
            rest = &rest[file_split.length..];
        }
        if at_end {
            return Ok(None);
        }
        input.return_buffer(bytes, 0, false)?;
    }
}

/// Source of a split's bytes.
pub(super) enum Input {
    /// A file, or a range of one.
    File(Blocks),
    /// Input that can only be read once, from its start.
    Stream(Stream),
}

impl Input {
    fn take(&mut self, offset: u64) -> Result<ReadResult> {
        match self {
            Input::File(blocks) => blocks.take(offset),
            Input::Stream(stream) => stream.take(),
        }
    }

    /// Returns the buffer of [`Input::take`], of which `consumed` bytes are used up. `full` if they were enough for all rows
    /// of a poll.
    fn return_buffer(&mut self, bytes: Vec<u8>, consumed: usize, full: bool) -> Result<()> {
        match self {
            Input::File(blocks) => blocks.return_buffer(bytes, consumed, full),
            Input::Stream(stream) => stream.return_buffer(bytes, consumed),
        }
    }

    /// Number of lines that were skipped, if they are counted.
    fn lines_skipped(&self) -> Option<u64> {
        match self {
            Input::File(_) => None,
            Input::Stream(stream) => Some(stream.lines_skipped()),
        }
    }

    /// Maximum distance from `offset`, in bytes, at which a record of this split may start.
    fn record_start_max(&self, offset: u64) -> u64 {
        match self {
            Input::File(blocks) => blocks.end - offset,
            Input::Stream(_) => u64::MAX,
        }
    }
}

/// A file that is read in blocks.
pub(super) struct Blocks {
    file: FileHandle,
    /// The last byte at which a record of this split may start.
    end: u64,
    block_bytes: usize,
    follow: Option<Follow>,
    /// A buffer that all splits of a worker use in turn, each during its poll.
    buffer: Rc<Cell<Vec<u8>>>,
}

/// State of a file that is followed.
struct Follow {
    clock: Arc<dyn Clock>,
    /// A counter of the source; when it changes, the next check is due at once.
    opens: Arc<AtomicU64>,
    /// Time of the last check, and the value of `opens` then.
    last_check: Option<(Duration, u64)>,
    /// Time at which the file was opened, or last found grown.
    grown_at: Duration,
    /// Number of bytes after the last complete record, up to the end that the file had.
    partial: u64,
    /// The last bytes before the position; `None` until some were read.
    seen: Option<Vec<u8>>,
    deleted: bool,
}

impl Follow {
    fn check_interval(&self, now: Duration) -> Duration {
        // each followed file of the table holds the counter
        let files = u32::try_from(Arc::strong_count(&self.opens)).unwrap_or(u32::MAX);
        let interval = (SIZE_CHECK_INTERVAL_PER_FILE * files).min(now.saturating_sub(self.grown_at) / 4);
        interval.clamp(SIZE_CHECK_INTERVAL_MIN, SIZE_CHECK_INTERVAL_MAX)
    }
}

impl Blocks {
    /// The part of `file` that ends at `end`.
    pub fn new(file: FileHandle, end: u64, buffer: &Rc<Cell<Vec<u8>>>) -> Self {
        Blocks { file, end, block_bytes: BLOCK_BYTES, follow: None, buffer: Rc::clone(buffer) }
    }

    /// All of `file`, and what will be appended to it.
    pub fn followed(
        file: FileHandle,
        clock: &Arc<dyn Clock>,
        opens: &Arc<AtomicU64>,
        buffer: &Rc<Cell<Vec<u8>>>,
    ) -> Self {
        let follow = Follow {
            clock: Arc::clone(clock),
            opens: Arc::clone(opens),
            last_check: None,
            grown_at: clock.monotonic(),
            partial: 0,
            seen: None,
            deleted: false,
        };
        Blocks { follow: Some(follow), ..Blocks::new(file, u64::MAX, buffer) }
    }

    fn take(&mut self, offset: u64) -> Result<ReadResult> {
        if let Some(follow) = self.follow.as_mut().filter(|follow| !follow.deleted)
            && offset + follow.partial >= self.file.size()
        {
            let now = follow.clock.monotonic();
            let opens = follow.opens.load(Relaxed);
            if follow
                .last_check
                .is_some_and(|(at, then)| then == opens && now.saturating_sub(at) < follow.check_interval(now))
            {
                return Ok(ReadResult::Pending);
            }
            follow.last_check = Some((now, opens));
            match self.file.check_size() {
                Ok(FileChange::Grown) => {
                    follow.grown_at = now;
                    self.compare(offset)?;
                }
                Ok(FileChange::Same) => return Ok(ReadResult::Pending),
                Ok(FileChange::Deleted) => follow.deleted = true,
                Err(error) => {
                    return Err(Error::unavailable(error.to_string()).help(FOLLOW_HELP));
                }
            }
        }
        if offset > self.end || offset >= self.file.size() {
            return Ok(ReadResult::Ended);
        }
        let rest = self.file.size() - offset;
        let length = usize::try_from(rest).unwrap_or(usize::MAX).min(self.block_bytes);
        let mut bytes = self.buffer.take();
        if bytes.len() < length {
            bytes.resize(length, 0);
        }
        self.file
            .read_exact_at(&mut bytes[..length], offset)
            .map_err(|error| Error::unavailable(format!("cannot read at byte {offset}: {error}")).caused_by(error))?;
        let grows = self.follow.as_ref().is_some_and(|follow| !follow.deleted);
        if let Some(follow) = &mut self.follow {
            follow.partial = if length as u64 == rest { rest } else { 0 };
        }
        Ok(ReadResult::Bytes { bytes, length, at_end: length as u64 == rest && !grows })
    }

    /// Checks that a file that has grown still has the bytes that were read before `offset`, and was not rewritten.
    fn compare(&mut self, offset: u64) -> Result<()> {
        let Some(follow) = &mut self.follow else { return Ok(()) };
        let length = follow.seen.as_ref().map_or(SEEN_BYTES, Vec::len);
        let length = length.min(usize::try_from(offset).unwrap_or(usize::MAX));
        let mut existing = vec![0; length];
        self.file.read_exact_at(&mut existing, offset - length as u64).map_err(|error| {
            Error::unavailable(format!("cannot read before byte {offset}: {error}")).caused_by(error)
        })?;
        match *follow.seen.get_or_insert_with(|| existing.clone()) == existing {
            true => Ok(()),
            false => Err(Error::unavailable(REWRITTEN).help(FOLLOW_HELP)),
        }
    }

    fn return_buffer(&mut self, mut bytes: Vec<u8>, consumed: usize, full: bool) -> Result<()> {
        let waits = self.follow.as_ref().map_or(0, |follow| follow.partial);
        if let Some(follow) = self.follow.as_mut().filter(|_| consumed > 0) {
            follow.partial = 0;
            let seen = follow.seen.get_or_insert_default();
            seen.extend_from_slice(&bytes[consumed.saturating_sub(SEEN_BYTES)..consumed]);
            seen.drain(..seen.len().saturating_sub(SEEN_BYTES));
        }
        self.block_bytes = match consumed {
            0 if waits > RECORD_BYTES_MAX as u64 => return Err(too_long()),
            0 if waits > 0 => self.block_bytes,
            0 if self.block_bytes > RECORD_BYTES_MAX => return Err(too_long()),
            0 => self.block_bytes * 2,
            // Rows are short: what is read beyond them is read again.
            _ if full => (consumed + consumed / 8).clamp(BLOCK_BYTES / 32, BLOCK_BYTES),
            _ => BLOCK_BYTES,
        };
        bytes.truncate(self.block_bytes.max(BLOCK_BYTES));
        bytes.shrink_to(2 * BLOCK_BYTES);
        self.buffer.set(bytes);
        Ok(())
    }
}
