//! The counters in Prometheus' format. docs/reference/metrics.md lists them; a test compares it with what is served.

use super::facts::{DeliveryFacts, Release};
use super::{Metrics, Role, SplitProgress, StepCounters, StepMetrics, usage};
use highwater_connector::table_status::TableState;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Micros, Watermark};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// A metric of each step on each worker.
struct Series {
    name: &'static str,
    about: &'static str,
    /// The kinds of steps that have it.
    of: &'static [Role],
    read: Read,
}

/// The type of a metric, and how it is read.
enum Read {
    /// A counter: it only grows.
    Count(fn(&StepCounters) -> &AtomicU64),
    /// A counter in nanoseconds, shown in seconds.
    Time(fn(&StepCounters) -> &AtomicU64),
    /// A gauge, which may have no value. The second argument is the wall clock in microseconds, from which the age of a
    /// watermark follows.
    Gauge(fn(&StepCounters, i64) -> Option<f64>),
    /// A counter in the account of a sink's rows.
    Delivery(fn(DeliveryFacts) -> u64),
    /// A gauge of the rows that wait for a sink's target. The second argument is the wall clock.
    Waiting(fn(DeliveryFacts, Micros) -> f64),
    /// See [`Pipeline::overdue_seconds`].
    Overdue,
}

const ALL: &[Role] = &[Role::Source, Role::Inner, Role::Lookup, Role::Sink, Role::View];
const WITH_INPUT: &[Role] = &[Role::Inner, Role::Lookup, Role::Sink, Role::View];
const WITH_OUTPUT: &[Role] = &[Role::Source, Role::Inner, Role::Lookup];

const WITH_WATERMARK: &[Role] = &[Role::Source, Role::Inner, Role::Lookup, Role::View];

const STEPS: [Series; 30] = [
    Series {
        name: "step_rows_in",
        about: "Rows that the step received",
        of: WITH_INPUT,
        read: Read::Count(|cells| &cells.rows_in),
    },
    Series {
        name: "step_rows_out",
        about: "Rows that the step emitted, or that a source read",
        of: WITH_OUTPUT,
        read: Read::Count(|cells| &cells.rows_out),
    },
    Series {
        name: "step_batches_in",
        about: "Batches that the step received",
        of: WITH_INPUT,
        read: Read::Count(|cells| &cells.batches_in),
    },
    Series {
        name: "step_batches_out",
        about: "Batches that the step emitted, or that a source read",
        of: WITH_OUTPUT,
        read: Read::Count(|cells| &cells.batches_out),
    },
    Series {
        name: "step_read_bytes",
        about: "Encoded bytes that a source read",
        of: &[Role::Source],
        read: Read::Count(|cells| &cells.read_bytes),
    },
    Series {
        name: "step_written_bytes",
        about: "Encoded bytes that a sink wrote, if the connector reports them",
        of: &[Role::Sink],
        read: Read::Count(|cells| &cells.written_bytes),
    },
    Series {
        name: "step_exchanged_bytes",
        about: "Bytes that were sent to other processes as input of the step",
        of: WITH_INPUT,
        read: Read::Count(|cells| &cells.exchanged_bytes),
    },
    Series {
        name: "step_errors",
        about: "Errors of the step; the first one ends the run",
        of: ALL,
        read: Read::Count(|cells| &cells.errors),
    },
    Series {
        name: "step_bad_records",
        about: "Records that could not be read, in tables that tolerate errors",
        of: &[Role::Source, Role::Lookup],
        read: Read::Count(|cells| &cells.bad_records),
    },
    Series {
        name: "step_new_field_values",
        about: "Values that were not read, because their field first appeared after the table's columns were inferred",
        of: &[Role::Source],
        read: Read::Count(|cells| &cells.new_field_values),
    },
    Series {
        name: "step_late_rows",
        about: "Rows that arrived too late for a window or another event-time step",
        of: &[Role::Inner],
        read: Read::Count(|cells| &cells.late_rows),
    },
    Series {
        name: "step_lookup_hits",
        about: "Lookup keys that were found in the cache",
        of: &[Role::Lookup],
        read: Read::Count(|cells| &cells.lookup_hits),
    },
    Series {
        name: "step_lookup_misses",
        about: "Lookup keys that were not found in the cache",
        of: &[Role::Lookup],
        read: Read::Count(|cells| &cells.lookup_misses),
    },
    Series {
        name: "step_lookup_answers",
        about: "Completed lookup requests",
        of: &[Role::Lookup],
        read: Read::Count(|cells| &cells.lookup_responses),
    },
    Series {
        name: "step_lookup_seconds",
        about: "Time spent on lookup requests, including retries and the pauses between them",
        of: &[Role::Lookup],
        read: Read::Time(|cells| &cells.lookup_nanos),
    },
    Series {
        name: "step_lookup_keys",
        about: "Keys in the lookup cache",
        of: &[Role::Lookup],
        read: Read::Gauge(|cells, _| cells.cached_keys().map(|keys| keys as f64)),
    },
    Series {
        name: "step_busy_seconds",
        about: "Time spent in the step, including sending its output",
        of: ALL,
        read: Read::Time(|cells| &cells.busy_nanos),
    },
    Series {
        name: "step_lag_rows",
        about: "Rows that have not been read yet, if the external system reports them",
        of: &[Role::Source],
        read: Read::Gauge(|cells, _| cells.lag().map(|rows| rows as f64)),
    },
    Series {
        name: "step_watermark_seconds",
        about: "The watermark of the last complete epoch, in seconds since 1970",
        of: WITH_WATERMARK,
        read: Read::Gauge(|cells, _| cells.mark().moment().map(|micros| micros as f64 / 1e6)),
    },
    Series {
        name: "step_event_time_lag_seconds",
        about: "How far the watermark is behind the wall clock",
        of: WITH_WATERMARK,
        read: Read::Gauge(|cells, wall| cells.mark().moment().map(|micros| wall.saturating_sub(micros) as f64 / 1e6)),
    },
    Series {
        name: "step_state_bytes",
        about: "Approximate size of the step's state in memory",
        of: &[Role::Inner, Role::View],
        read: Read::Gauge(|cells, _| Some(cells.held_bytes.load(Relaxed) as f64)),
    },
    Series {
        name: "step_spilled_bytes",
        about: "Size of the step's state on disk",
        of: &[Role::Inner, Role::View],
        read: Read::Gauge(|cells, _| Some(cells.spilled_bytes.load(Relaxed) as f64)),
    },
    Series {
        name: "view_held_rows",
        about: "Rows of the view, in memory and on disk",
        of: &[Role::View],
        read: Read::Gauge(|cells, _| Some(cells.held_rows() as f64)),
    },
    Series {
        name: "view_held_bytes",
        about: "Memory used by the rows and indexes of the view",
        of: &[Role::View],
        read: Read::Gauge(|cells, _| Some(cells.held_bytes.load(Relaxed) as f64)),
    },
    Series {
        name: "sink_delivered_rows",
        about: "Rows that have become visible in the target",
        of: &[Role::Sink],
        read: Read::Delivery(|delivery| delivery.delivered_rows),
    },
    Series {
        name: "sink_skipped_rows",
        about: "Rows that the target has refused, and that were skipped",
        of: &[Role::Sink],
        read: Read::Delivery(|delivery| delivery.skipped_rows),
    },
    Series {
        name: "sink_waiting_rows",
        about: "Rows that have reached the sink, and are not visible in the target yet",
        of: &[Role::Sink],
        read: Read::Waiting(|delivery, _| delivery.waiting_rows as f64),
    },
    Series {
        name: "sink_waiting_seconds",
        about: "Time since the oldest waiting row reached the sink",
        of: &[Role::Sink],
        read: Read::Waiting(|delivery, wall| delivery.waiting_seconds(wall)),
    },
    Series {
        name: "sink_overdue_seconds",
        about: "Age of the oldest row that waits only for the target, less the checkpoint interval",
        of: &[Role::Sink],
        read: Read::Overdue,
    },
    Series {
        name: "sink_other_copy",
        about: "1 if another pipeline of the same name has recently written the target, otherwise 0",
        of: &[Role::Sink],
        read: Read::Gauge(|cells, _| Some(cells.delivery().other_copy_seen.map_or(0.0, |_| 1.0))),
    },
];

/// How long a split that has ended keeps its series after its last row. A followed directory has ever more of them.
const ENDED_SPLIT_MICROS: Micros = 300_000_000;

/// A gauge of each split: its name, its description, and how it is read.
type SplitSeries = (&'static str, &'static str, fn(&SplitProgress) -> Option<f64>);

const SPLITS: [SplitSeries; 4] = [
    ("split_lag_bytes", "Bytes of a database's log that follow the last acknowledged change", |split| {
        split.lag_bytes.map(|bytes| bytes as f64)
    }),
    ("split_lag_rows", "Rows of the split that have not been read yet, if the external system reports them", |split| {
        split.lag_rows.map(|rows| rows as f64)
    }),
    ("split_watermark_seconds", "The watermark of the split, in seconds since 1970", |split| {
        split.watermark.moment().map(|micros| micros as f64 / 1e6)
    }),
    (
        "split_last_row_timestamp_seconds",
        "The time at which the last row of the split came, or its reading began, in seconds since 1970",
        |split| Some(split.last_row as f64 / 1e6),
    ),
];

impl Metrics {
    /// All metrics in the OpenMetrics text format.
    ///
    /// # Errors
    /// [`ErrorKind::Internal`](highwater_core::error::ErrorKind::Internal) if they cannot be written, which no counter should bring about.
    pub fn exposition(self: &Arc<Self>) -> Result<String> {
        let mut registry = Registry::default();
        let own = registry.sub_registry_with_prefix("highwater");
        own.register(
            "pipeline",
            "The pipeline that runs",
            Info::new([("pipeline", self.pipeline.clone()), ("version", env!("CARGO_PKG_VERSION").to_owned())]),
        );
        own.register_collector(Box::new(Pipeline(Arc::clone(self))));
        registry.register_collector(Box::new(Process));
        let mut written = String::new();
        text::encode(&mut written, &registry)
            .map_err(|error| Error::internal("the metrics cannot be written").caused_by(error))?;
        Ok(written)
    }
}

/// The metrics of a pipeline's steps and epochs.
struct Pipeline(Arc<Metrics>);

impl Pipeline {
    /// The time for which rows of a sink have waited only because of its target.
    fn overdue_seconds(&self, step: &StepMetrics, delivery: DeliveryFacts, now: Micros) -> f64 {
        if step.release != Release::AtCheckpoint {
            return delivery.waiting_seconds(now);
        }
        let age = delivery.untaken_since.map_or(0.0, |since| now.saturating_sub(since) as f64 / 1e6);
        (age - self.0.checkpoint_interval.unwrap_or_default().as_secs_f64()).max(0.0)
    }
}

impl fmt::Debug for Pipeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Pipeline").field(&self.0.pipeline).finish()
    }
}

impl Collector for Pipeline {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let wall = self.0.clock.wall();
        for series in &STEPS {
            let metric = match series.read {
                Read::Count(_) | Read::Time(_) | Read::Delivery(_) => MetricType::Counter,
                Read::Gauge(_) | Read::Waiting(_) | Read::Overdue => MetricType::Gauge,
            };
            let mut family = encoder.encode_descriptor(series.name, series.about, None, metric)?;
            for step in self.0.steps.iter().filter(|step| series.of.contains(&step.role)) {
                for (place, cells) in step.counters() {
                    let labels = [("step", step.name.as_str()), ("worker", &(self.0.first + place).to_string())];
                    let labels = labels.as_slice();
                    let mut one = family.encode_family(&labels)?;
                    match series.read {
                        Read::Count(cell) => count(&mut one, &cell(cells).load(Relaxed))?,
                        Read::Time(cell) => count(&mut one, &(cell(cells).load(Relaxed) as f64 / 1e9))?,
                        Read::Gauge(gauge) => gauge(cells, wall).map_or(Ok(()), |value| one.encode_gauge(&value))?,
                        Read::Delivery(rows) => count(&mut one, &rows(cells.delivery()))?,
                        // The rows that an earlier run has left are known only after the restore, or the takeover.
                        Read::Waiting(_) | Read::Overdue
                            if self.0.is_starting(self.0.first + place) || cells.account().is_incomplete => {}
                        Read::Waiting(gauge) => one.encode_gauge(&gauge(cells.delivery(), wall))?,
                        Read::Overdue => one.encode_gauge(&self.overdue_seconds(step, cells.delivery(), wall))?,
                    }
                }
            }
        }
        let expired = self.0.clock.wall().saturating_sub(ENDED_SPLIT_MICROS);
        let is_shown = |split: &&SplitProgress| split.watermark != Watermark::END || split.last_row > expired;
        for (name, about, read) in &SPLITS {
            let mut family = encoder.encode_descriptor(name, about, None, MetricType::Gauge)?;
            for step in self.0.steps.iter().filter(|step| step.role == Role::Source) {
                for (place, cells) in step.counters() {
                    let worker = (self.0.first + place).to_string();
                    for split in cells.splits().iter().filter(is_shown) {
                        let labels =
                            [("step", step.name.as_str()), ("worker", worker.as_str()), ("split", split.name.as_ref())];
                        let labels = labels.as_slice();
                        let mut one = family.encode_family(&labels)?;
                        read(split).map_or(Ok(()), |value| one.encode_gauge(&value))?;
                    }
                }
            }
        }
        let about = "1 for a table that is set aside, or is being snapshotted or repaired";
        let mut family = encoder.encode_descriptor("table_status", about, None, MetricType::Gauge)?;
        for status in self.0.table_statuses() {
            let state = match status.state {
                TableState::SetAside => "set_aside",
                TableState::Snapshotting => "snapshotting",
                TableState::Repairing => "repairing",
            };
            family
                .encode_family(&[("table", status.table.as_str()), ("status", state)].as_slice())?
                .encode_gauge(&1_i64)?;
        }
        // worker 0 opens epochs and learns when they are finished
        if self.0.first == 0 {
            let epochs = [
                ("epochs_opened", "Epochs that have begun", &self.0.epochs_opened),
                ("epochs_finished", "Epochs that every sink has finished", &self.0.epochs_finished),
                ("checkpoints", "Checkpoints that are committed", &self.0.checkpoints),
            ];
            for (name, about, cell) in epochs {
                count(&mut encoder.encode_descriptor(name, about, None, MetricType::Counter)?, &cell.load(Relaxed))?;
            }
            let about = "Epochs that have begun and that some sink has not finished";
            encoder
                .encode_descriptor("epochs_in_flight", about, None, MetricType::Gauge)?
                .encode_gauge(&self.0.epochs_in_flight())?;
            let about = "From the tick that ends an epoch until every sink has finished it";
            let histogram = encoder.encode_descriptor("epoch_seconds", about, None, MetricType::Histogram)?;
            self.0.epoch_seconds.encode(histogram)?;
            let about = "How far processing time is ahead of the clock";
            encoder
                .encode_descriptor("processing_time_ahead_seconds", about, None, MetricType::Gauge)?
                .encode_gauge(&(self.0.processing_time_lead() as f64 / 1e6))?;
            let about = "The epoch of the last checkpoint that is committed";
            encoder
                .encode_descriptor("checkpoint_epoch", about, None, MetricType::Gauge)?
                .encode_gauge(&self.0.checkpoint_epoch.load(Relaxed))?;
            let about = "From the end of a checkpoint's epoch on worker 0 until it is committed";
            let histogram = encoder.encode_descriptor("checkpoint_seconds", about, None, MetricType::Histogram)?;
            self.0.checkpoint_seconds.encode(histogram)?;
        }
        Ok(())
    }
}

fn count(encoder: &mut MetricEncoder, value: &impl prometheus_client::encoding::EncodeCounterValue) -> fmt::Result {
    encoder.encode_counter::<NoLabelSet, _, u64>(value, None)
}

/// Metrics of the process, by the names that are usual with Prometheus.
#[derive(Debug)]
struct Process;

impl Collector for Process {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        if let Ok(cpu) = usage::cpu() {
            let about = "Processor time of all threads";
            let mut one = encoder.encode_descriptor("process_cpu_seconds", about, None, MetricType::Counter)?;
            count(&mut one, &cpu.as_secs_f64())?;
        }
        encoder
            .encode_descriptor("process_resident_memory_bytes", "Memory in use", None, MetricType::Gauge)?
            .encode_gauge(&usage::memory())
    }
}
