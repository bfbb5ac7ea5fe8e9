//! Progress of a run: one live line on a terminal, otherwise a log line every few seconds.

use crate::cli::local::tables::terminal_width;
use highwater_core::error::{Error, Result};
use highwater_core::terminal::visible;
use highwater_core::time::Watermark;
use highwater_runtime::metrics::facts::DeliveryFacts;
use highwater_runtime::metrics::{Role, Snapshot, StepSnapshot};
use indicatif::{ProgressBar, ProgressStyle};
use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, PipeWriter, Write};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

/// More sources or sinks than this are shown as their sum.
const NAMED_TABLES_MAX: usize = 8;

/// Interval at which the live line is updated.
pub const REFRESH: Duration = Duration::from_millis(250);

/// Separator between the parts of a line, and indentation of the lines after the first, which begins with a spinner.
const BETWEEN: &str = " · ";
const MARGIN: &str = "  ";

/// Width of a terminal that does not report one.
const WIDTH: usize = 80;

/// Interval of the log lines about progress.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Least time over which a rate is taken. An exactly-once sink delivers its rows in bursts, one for each checkpoint.
const RATE_WINDOW: Duration = Duration::from_secs(5);

/// Seconds for which a row must have waited before its sink is pointed out. Shorter waits come and go with each checkpoint.
pub const NOTABLE_WAIT_SECONDS: f64 = 3.0;

/// The live line that this process shows now.
static LIVE: Mutex<Option<ProgressBar>> = Mutex::new(None);

/// Writer for log lines to standard error, above the live line.
pub struct LogLines;

impl Write for LogLines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let write = || io::stderr().write_all(bytes).map(|()| bytes.len());
        match LIVE.lock().unwrap_or_else(PoisonError::into_inner).as_ref() {
            Some(bar) => bar.suspend(write),
            None => write(),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// A pipe for the standard error of the run's other processes. Its lines are written above the live line, too.
///
/// # Errors
/// [`ErrorKind::Unavailable`](highwater_core::error::ErrorKind::Unavailable) if the system has no pipe or no thread left.
pub fn relay() -> Result<PipeWriter> {
    let cannot = |error: io::Error| Error::unavailable(format!("no pipe for log lines: {error}")).caused_by(error);
    let (reader, writer) = io::pipe().map_err(cannot)?;
    let copy = move || {
        let (mut reader, mut line) = (BufReader::new(reader), Vec::new());
        while reader.read_until(b'\n', &mut line).is_ok_and(|bytes| bytes > 0) {
            // if the terminal is closed, the error cannot be reported
            let _ = LogLines.write_all(&line);
            line.clear();
        }
    };
    thread::Builder::new().name("relay".into()).spawn(copy).map_err(cannot)?;
    Ok(writer)
}

/// Shows the progress of a run from snapshots of its metrics.
pub struct Progress {
    bar: Option<ProgressBar>,
    /// The snapshots that were shown, back to the last one before the [`RATE_WINDOW`].
    shown: VecDeque<(Duration, Snapshot)>,
    logged: Duration,
}

impl Progress {
    /// Shows a live line if `live`, otherwise log lines.
    pub fn new(live: bool) -> Self {
        let bar = live.then(|| {
            let style =
                ProgressStyle::with_template("{spinner} {msg}").expect("the template is a constant that parses");
            let bar = ProgressBar::new_spinner().with_style(style);
            *LIVE.lock().unwrap_or_else(PoisonError::into_inner) = Some(bar.clone());
            bar
        });
        Progress { bar, shown: VecDeque::new(), logged: Duration::ZERO }
    }

    /// Shows the snapshot `now`, taken `elapsed` after the start.
    pub fn show(&mut self, elapsed: Duration, now: Snapshot) {
        while self.shown.get(1).is_some_and(|(then, _)| elapsed.saturating_sub(*then) >= RATE_WINDOW) {
            self.shown.pop_front();
        }
        match &self.bar {
            Some(bar) => {
                let width = terminal_width().unwrap_or(WIDTH);
                bar.set_message(wrapped(&self.parts(elapsed, &now, true), width.saturating_sub(MARGIN.len())));
                bar.tick();
            }
            None if elapsed.saturating_sub(self.logged) >= LOG_INTERVAL => {
                tracing::info!("{}", self.parts(elapsed, &now, false).join(BETWEEN));
                self.logged = elapsed;
            }
            None => return,
        }
        self.shown.push_back((elapsed, now));
    }

    /// Removes the live line and logs a summary of the run.
    pub fn finish(self, elapsed: Duration, last: &Snapshot, outcome: &str) {
        self.clear();
        let read = last.rows(Role::Source);
        let rate = read as f64 / elapsed.as_secs_f64().max(1e-9);
        let delivery = last.delivery();
        let mut parts = vec![format!("{} written", count(delivery.delivered_rows))];
        parts.extend((delivery.waiting_rows > 0).then(|| format!("{} left waiting", count(delivery.waiting_rows))));
        parts.extend(dropped(last));
        tracing::info!(
            "{outcome} after {}: {} rows read ({}/s), {}",
            duration(elapsed),
            count(read),
            short(rate),
            parts.join(", "),
        );
    }

    /// Removes the live line.
    fn clear(&self) {
        if let Some(bar) = &self.bar {
            *LIVE.lock().unwrap_or_else(PoisonError::into_inner) = None;
            bar.finish_and_clear();
        }
    }

    /// The parts of a progress line. `compact` leaves out fractions of seconds, for the live line.
    fn parts(&self, elapsed: Duration, now: &Snapshot, compact: bool) -> Vec<String> {
        let mut parts = vec![duration(elapsed)];
        let rate_of = |number: usize| {
            let (since, before) =
                self.shown.front().map_or((Duration::ZERO, 0), |(then, before)| (*then, rows(&before.steps[number])));
            rows(&now.steps[number]).saturating_sub(before) as f64
                / elapsed.saturating_sub(since).as_secs_f64().max(1e-3)
        };
        let waiting = |delivery: DeliveryFacts| match delivery.waiting_seconds(now.at) {
            ..NOTABLE_WAIT_SECONDS => String::new(),
            seconds => {
                format!(" ({} waiting, oldest {})", short(delivery.waiting_rows as f64), short_duration(seconds))
            }
        };
        for (role, arrow) in [(Role::Source, "←"), (Role::Sink, "→")] {
            let numbers = Vec::from_iter((0..now.steps.len()).filter(|number| now.steps[*number].role == role));
            if numbers.len() > NAMED_TABLES_MAX {
                let rate: f64 = numbers.iter().copied().map(rate_of).sum();
                let backlog = if role == Role::Sink { waiting(now.delivery()) } else { String::new() };
                parts.push(format!("{arrow} {} tables {} rows/s{backlog}", numbers.len(), short(rate)));
                continue;
            }
            for number in numbers {
                let step = &now.steps[number];
                let backlog = if role == Role::Sink { waiting(step.delivery) } else { lag(step) };
                parts.push(format!("{arrow} {} {} rows/s{backlog}", visible(table(step)), short(rate_of(number))));
            }
        }
        let marks = now.steps.iter().filter(|step| step.role == Role::Source).map(|step| step.watermark);
        if let Some(mark) = marks.min().filter(|mark| *mark != Watermark::NONE && *mark != Watermark::END) {
            let mark = mark.to_string();
            let second = mark.split('.').next().filter(|_| compact).unwrap_or(&mark);
            parts.push(format!("watermark {second}"));
        }
        parts.push(format!("{} epochs in flight", now.epochs_in_flight));
        parts.extend(dropped(now));
        parts
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Joins `parts` into lines of at most `width` characters.
fn wrapped(parts: &[String], width: usize) -> String {
    let (mut text, mut length) = (String::new(), 0);
    for part in parts {
        let own = part.chars().count();
        match length {
            0 => {}
            _ if length + BETWEEN.chars().count() + own > width => {
                text.push('\n');
                text.push_str(MARGIN);
                length = 0;
            }
            _ => {
                text.push_str(BETWEEN);
                length += BETWEEN.chars().count();
            }
        }
        text.push_str(part);
        length += own;
    }
    text
}

/// Name of the step's table: `lines` of the step `source lines`.
fn table(step: &StepSnapshot) -> &str {
    step.name.split_once(' ').map_or(step.name.as_str(), |(_, table)| table)
}

/// The rows that a source has read, or that a sink has delivered.
fn rows(step: &StepSnapshot) -> u64 {
    if step.role == Role::Sink { step.delivery.delivered_rows } else { step.rows }
}

/// The numbers of rows that no target gets, for each reason that has occurred.
fn dropped(snapshot: &Snapshot) -> impl Iterator<Item = String> {
    let reasons = [
        (snapshot.late_rows(), "late"),
        (snapshot.bad_records(), "bad"),
        (snapshot.delivery().skipped_rows, "skipped"),
    ];
    reasons.into_iter().filter(|(rows, _)| *rows > 0).map(|(rows, reason)| format!("{} {reason}", count(rows)))
}

fn lag(step: &StepSnapshot) -> String {
    if step.lag_rows > 0 { format!(" (lag {})", short(step.lag_rows as f64)) } else { String::new() }
}

/// Formats a duration: `1.2s`, `3m07s`.
pub fn duration(elapsed: Duration) -> String {
    let seconds = elapsed.as_secs_f64();
    if seconds < 60.0 {
        format!("{seconds:.1}s")
    } else {
        format!("{}m{:02}s", elapsed.as_secs() / 60, elapsed.as_secs() % 60)
    }
}

/// Formats a duration in its largest unit that gives at least two.
pub fn short_duration(seconds: f64) -> String {
    match seconds as u64 {
        seconds @ 0..120 => format!("{seconds}s"),
        seconds @ 120..7200 => format!("{}m", seconds / 60),
        seconds @ 7200..172_800 => format!("{}h", seconds / 3600),
        seconds => format!("{}d", seconds / 86_400),
    }
}

/// So many `rows` as the subject of a clause: `1,200 rows wait`.
pub fn waiting_rows_text(rows: u64) -> String {
    format!("{} {}", count(rows), if rows == 1 { "row waits" } else { "rows wait" })
}

/// Formats `1234567` as `1,234,567`.
pub fn count(number: u64) -> String {
    let digits = number.to_string();
    let groups: Vec<&str> =
        digits.as_bytes().rchunks(3).rev().map(|group| std::str::from_utf8(group).unwrap_or_default()).collect();
    groups.join(",")
}

/// Formats `1234567` as `1.23M`.
pub fn short(number: f64) -> String {
    match number {
        n if n >= 1e9 => format!("{:.2}G", n / 1e9),
        n if n >= 1e6 => format!("{:.2}M", n / 1e6),
        n if n >= 1e4 => format!("{:.0}k", n / 1e3),
        n if n >= 1e3 => format!("{:.1}k", n / 1e3),
        n => format!("{n:.0}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lines_wrap() {
        let check = |width: usize, expected: &str| {
            assert_eq!(wrapped(&["12.3s", "← in 5 rows/s", "→ out 5 rows/s"].map(str::to_owned), width), expected);
        };
        check(80, "12.3s · ← in 5 rows/s · → out 5 rows/s");
        check(38, "12.3s · ← in 5 rows/s · → out 5 rows/s");
        check(37, "12.3s · ← in 5 rows/s\n  → out 5 rows/s");
        check(3, "12.3s\n  ← in 5 rows/s\n  → out 5 rows/s");
    }

    #[test]
    fn a_sink_shows_the_rate_of_its_deliveries_and_its_backlog() {
        let sink = StepSnapshot {
            name: "sink hook".into(),
            role: Role::Sink,
            rows: 1800,
            bytes: 0,
            late_rows: 0,
            lag_rows: 0,
            bad_records: 0,
            delivery: DeliveryFacts {
                waiting_rows: 1198,
                waiting_since: Some(20_000_000),
                delivered_rows: 600,
                skipped_rows: 2,
                ..DeliveryFacts::default()
            },
            watermark: Watermark::NONE,
        };
        let now = Snapshot { at: 60_000_000, steps: vec![sink], epochs_in_flight: 1, epochs: 9, epoch_micros: None };
        assert_eq!(
            Progress::new(false).parts(Duration::from_secs(60), &now, true).join(BETWEEN),
            "1m00s · → hook 10 rows/s (1.2k waiting, oldest 40s) · 1 epochs in flight · 2 skipped"
        );
    }

    #[test]
    fn numbers_are_human_readable() {
        assert_eq!([count(0), count(999), count(1_234_567)], ["0", "999", "1,234,567"]);
        assert_eq!([short(12.0), short(1234.0), short(12_345.0), short(1.5e6)], ["12", "1.2k", "12k", "1.50M"]);
    }
}
