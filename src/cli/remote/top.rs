//! `highwater status --watch`: the pipelines of a server with their rates, every other second.

use super::client::{Client, Output, ServerArguments};
use crate::cli::local::run::progress::{NOTABLE_WAIT_SECONDS, short, short_duration};
use crate::cli::print_line;
use crate::cli::wrapping::wrap;
use highwater_core::error::Result;
use highwater_core::terminal::visible;
use highwater_core::time::{Clock, SystemClock};
use highwater_server::model::accounts::Delivery;
use highwater_server::model::live::{Kind, Live, Step};
use highwater_server::model::view::{Status, Summary};
use serde::Serialize;
use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::time::Duration;

/// Interval between the two snapshots from which a single sample computes its rates.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Width and height of the table if the output is no terminal.
const PIPED_SIZE: (u16, u16) = (80, u16::MAX);

/// Least width of the names. They get the room that the figures leave.
const NAME_MIN: usize = 8;

/// Number of sinks that are listed below a pipeline.
const SINKS_MAX: usize = 3;

/// Metrics of a pipeline at one point in time. Unknown values are null.
#[derive(Debug, Serialize)]
struct Sample {
    name: String,
    status: Status,
    /// Rows a second that sources read, and that sinks and views took.
    rows_in: Option<f64>,
    rows_out: Option<f64>,
    /// Rows that wait to be read.
    lag: Option<u64>,
    /// Of all sinks and views together.
    #[serde(flatten)]
    delivery: DeliverySample,
    /// Of each sink and view.
    sinks: BTreeMap<String, DeliverySample>,
    /// Seconds by which the watermark is behind the clock.
    behind: Option<f64>,
    /// Seconds since the last checkpoint.
    checkpoint_age: Option<f64>,
    /// The most immediate reason why the pipeline waits.
    why: Option<String>,
}

/// The rows of sinks at one point in time.
#[derive(Debug, Clone, Copy, Default, Serialize)]
struct DeliverySample {
    /// Rows a second that have become visible to readers.
    rows_delivered: Option<f64>,
    waiting_rows: Option<u64>,
    /// Age of the oldest waiting row.
    waiting_seconds: Option<f64>,
}

/// The previous snapshot of each pipeline, with its time.
type Snapshots = BTreeMap<String, (Duration, Live)>;

/// Shows the pipelines until interrupted; only once if the output is not interactive.
pub fn run(server: &ServerArguments, interval: Duration) -> Result<()> {
    let (client, clock) = (server.client()?, SystemClock::default());
    let mut snapshots = Snapshots::new();
    sample_all(&client, &clock, &mut snapshots)?;
    if server.output == Output::Json || !std::io::stdout().is_terminal() {
        clock.sleep(SAMPLE_INTERVAL);
        let samples = sample_all(&client, &clock, &mut snapshots)?;
        return client.show(&samples, |samples| table(samples, PIPED_SIZE));
    }
    clock.sleep(SAMPLE_INTERVAL.min(interval));
    loop {
        let samples = sample_all(&client, &clock, &mut snapshots)?;
        let text = table(&samples, crossterm::terminal::size().unwrap_or((80, 24)));
        // each line is written over the old one, so that nothing flickers
        let lines = text.lines().map(|line| format!("{line}\x1b[K")).collect::<Vec<_>>().join("\r\n");
        let mut out = std::io::stdout().lock();
        if write!(out, "\x1b[H{lines}\x1b[J").and_then(|()| out.flush()).is_err() {
            return print_line("");
        }
        drop(out);
        clock.sleep(interval);
    }
}

/// Fetches the state of all pipelines, and computes the rates since the previous snapshots.
fn sample_all(client: &Client, clock: &SystemClock, snapshots: &mut Snapshots) -> Result<Vec<Sample>> {
    let all: Vec<Summary> = client.get(&["pipelines"])?;
    snapshots.retain(|name, _| all.iter().any(|summary| summary.name == *name));
    let mut samples = Vec::new();
    for Summary { name, .. } in all {
        // a pipeline that was removed meanwhile is left out
        let Ok(live) = client.get::<Live>(&["pipelines", &name, "live"]) else { continue };
        let now = clock.monotonic();
        samples.push(sample(
            &name,
            &live,
            snapshots.get(&name).map(|(then, before)| (now.saturating_sub(*then), before)),
        ));
        snapshots.insert(name, (now, live));
    }
    Ok(samples)
}

fn sample(name: &str, live: &Live, before: Option<(Duration, &Live)>) -> Sample {
    let rows = |live: &Live, kind: Kind, of: fn(&Step) -> u64| -> u64 {
        live.steps.iter().filter(|step| step.kind == kind).map(of).sum()
    };
    // counters restart with each process
    let before = before.filter(|(_, before)| before.attempt == live.attempt && !before.steps.is_empty());
    let per_second = |now: u64, then: u64| {
        let (elapsed, _) = before.filter(|_| !live.steps.is_empty())?;
        Some(now.saturating_sub(then) as f64 / elapsed.as_secs_f64().max(1e-3))
    };
    let before = before.map(|(_, before)| before);
    let rate = |kind, of: fn(&Step) -> u64| per_second(rows(live, kind, of), rows(before?, kind, of));
    let delivery = |now: Option<Delivery>, then: Option<Delivery>| DeliverySample {
        rows_delivered: now.zip(then).and_then(|(now, then)| per_second(now.delivered_rows, then.delivered_rows)),
        waiting_rows: now.map(|now| now.waiting_rows),
        waiting_seconds: now.map(|now| now.waiting_seconds),
    };
    let sinks = live.tables.iter().enumerate().filter(|(_, table)| table.is_written).map(|(index, table)| {
        (table.name.clone(), delivery(table.delivery, before.and_then(|before| before.tables.get(index)?.delivery)))
    });
    let age = |time: &String| {
        let (time, now) = (humantime::parse_rfc3339(time).ok()?, humantime::parse_rfc3339(&live.at).ok()?);
        Some(now.duration_since(time).unwrap_or_default().as_secs_f64())
    };
    Sample {
        name: name.to_owned(),
        status: live.state,
        rows_in: rate(Kind::Source, |step| step.rows_out),
        rows_out: rate(Kind::Sink, |step| step.rows_in),
        lag: live.steps.iter().filter_map(|step| step.lag).reduce(|sum, lag| sum + lag),
        delivery: delivery(live.delivery, before.and_then(|before| before.delivery)),
        sinks: sinks.collect(),
        behind: live.watermark.as_ref().and_then(age),
        checkpoint_age: live.checkpoints.first().and_then(|checkpoint| age(&checkpoint.at)),
        why: live.why.first().map(|cause| cause.text.clone()),
    }
}

/// Formats the pipelines and their wait reasons as a table of the given width and height.
fn table(samples: &[Sample], (width, height): (u16, u16)) -> String {
    if samples.is_empty() {
        return "there are no pipelines: `highwater submit FILE` runs one".to_owned();
    }
    let (width, height) = (usize::from(width), usize::from(height));
    let reasons =
        samples.iter().filter_map(|sample| Some(format!("{}: {}", sample.name, visible(sample.why.as_ref()?))));
    let reasons = Vec::from_iter(reasons);
    let wrapped = Vec::from_iter(reasons.iter().map(|reason| wrap(reason, width)));

    // If the terminal is too low, first the reasons are cut to one line each, and then the sinks are left out.
    let mut text = String::new();
    for (sinks, reasons) in [(SINKS_MAX, &wrapped), (SINKS_MAX, &reasons), (0, &reasons)] {
        text = format!("{}\n\n{}", figures(samples, sinks, width), reasons.join("\n"));
        if text.trim_end().lines().count() <= height {
            break;
        }
    }
    Vec::from_iter(text.trim_end().lines().take(height).map(|line| truncate(line, width))).join("\n")
}

/// Formats a line for each pipeline, and below it one for each of the `sinks` whose rows have waited longest.
fn figures(samples: &[Sample], sinks: usize, width: usize) -> String {
    let number = |value: Option<f64>| value.map_or("-".to_owned(), short);
    let count = |value: Option<u64>| number(value.map(|value| value as f64));
    let time = |value: Option<f64>| value.map_or("-".to_owned(), short_duration);
    let blank = String::new;

    let heads = ["in/s", "out/s", "unread", "waiting", "oldest", "behind", "ckpt"];
    let mut rows = vec![("pipeline".to_owned(), "status", heads.map(str::to_owned))];
    for sample in samples {
        let DeliverySample { rows_delivered, waiting_rows, waiting_seconds } = sample.delivery;
        let cells = [
            number(sample.rows_in),
            number(rows_delivered),
            count(sample.lag),
            count(waiting_rows),
            time(waiting_seconds),
            time(sample.behind),
            time(sample.checkpoint_age),
        ];
        rows.push((sample.name.clone(), sample.status.text(), cells));

        let age = |sink: &DeliverySample| sink.waiting_seconds.unwrap_or_default();
        let mut waiting = Vec::from_iter(sample.sinks.iter().filter(|(_, sink)| age(sink) >= NOTABLE_WAIT_SECONDS));
        waiting.sort_by(|(_, a), (_, b)| age(b).total_cmp(&age(a)));
        for (name, sink) in waiting.into_iter().take(sinks) {
            let cells = [
                blank(),
                number(sink.rows_delivered),
                blank(),
                count(sink.waiting_rows),
                time(sink.waiting_seconds),
                blank(),
                blank(),
            ];
            rows.push((format!("  → {}", visible(name)), "", cells));
        }
    }

    let status_width = rows.iter().map(|(_, status, _)| status.len()).max().unwrap_or_default();
    let rest = |status: &str, cells: &[String; 7]| {
        let cells = cells.iter().zip(heads).map(|(cell, head)| format!(" {cell:>width$}", width = head.len().max(6)));
        format!("  {status:status_width$}{}", String::from_iter(cells))
    };
    let rows = Vec::from_iter(rows.iter().map(|(name, status, cells)| (name, rest(status, cells))));
    let longest_name = rows.iter().map(|(name, _)| name.chars().count()).max().unwrap_or_default();
    let room = width.saturating_sub(rows.iter().map(|(_, rest)| rest.len()).max().unwrap_or_default());
    let name_width = longest_name.min(room).max(NAME_MIN);
    let lines =
        rows.iter().map(|(name, rest)| format!("{:name_width$}{}", truncate(name, name_width), rest.trim_end()));
    Vec::from_iter(lines).join("\n")
}

/// Truncates `text` to `width` characters, with an ellipsis.
fn truncate(text: &str, width: usize) -> String {
    match text.chars().count() <= width {
        true => text.trim_end().to_owned(),
        false => text.chars().take(width.saturating_sub(1)).chain(['…']).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_fits_the_terminal() {
        let slow = DeliverySample { rows_delivered: Some(10.0), waiting_rows: Some(1705), waiting_seconds: Some(57.0) };
        let quick = DeliverySample { waiting_seconds: Some(0.5), ..slow };
        let unknown = Sample {
            name: "long".repeat(16),
            status: Status::Restarting,
            rows_in: Some(1_234_567.0),
            rows_out: Some(999.0),
            lag: None,
            delivery: DeliverySample::default(),
            sinks: BTreeMap::new(),
            behind: Some(86_400.0),
            checkpoint_age: Some(1.2),
            why: None,
        };
        let behind = Sample {
            name: "orders".into(),
            status: Status::Running,
            lag: Some(0),
            delivery: slow,
            sinks: [("hook".into(), slow), ("topic".into(), quick)].into(),
            why: Some(format!("{}1705 rows wait", "because ".repeat(10))),
            ..unknown
        };
        let samples = [unknown, behind];
        let expected = "\
pipeline            status       in/s  out/s unread waiting oldest behind   ckpt
longlonglonglongl…  restarting  1.23M      -      -       -      -    24h     1s
orders              running     1.23M     10      0    1.7k    57s    24h     1s
  → hook                                  10           1.7k    57s

orders: because because because because because because because because because
    because 1705 rows wait";
        assert_eq!(table(&samples, (80, 24)), expected);

        let low = table(&samples, (80, 5));
        assert!(!low.contains("hook") && low.contains("\norders: because") && low.ends_with('…'), "{low}");
        assert_eq!(table(&samples, (80, 2)).lines().count(), 2);
    }
}
