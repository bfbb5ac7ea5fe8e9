//! A preview: a short run of a plan on its live input, whose results stay in memory.
//!
//! No sink of the plan is opened. The run has no checkpoints, so it commits no offsets either. Sources start at their
//! configured positions, and lookups query their services. When the time is over the run is drained: open windows show
//! the rows that they have so far.

use crate::model::rows::{Column, columns_of};
use crate::problem::Problem;
use highwater_connector::{Changes, Context, Delivery, Shard, Sink};
use highwater_core::batch::Batch;
use highwater_core::batch::changes::weights;
use highwater_core::batch::display::values_of;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use highwater_plan::{Action, Plan};
use highwater_runtime::metrics::Role;
use highwater_runtime::views::{ViewInfo, Views};
use highwater_runtime::{self as runtime, Running, Workers};
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use utoipa::{IntoParams, ToSchema};

const SECONDS_MAX: u64 = 30;
const ROWS_MAX: usize = 1000;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Limit for input in flight. All of it is processed after the time is over.
const INFLIGHT_BYTES_MAX: usize = 4 << 20;

/// Limits of a preview.
#[derive(Debug, Clone, Copy, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct PreviewLimits {
    /// Longest time to read, from the moment at which the sources are open
    #[param(minimum = 1, maximum = 30, default = 5)]
    pub seconds: u64,
    /// Rows to show of each table and view
    #[param(minimum = 1, maximum = 1000, default = 100)]
    pub rows: usize,
}

impl Default for PreviewLimits {
    fn default() -> Self {
        PreviewLimits { seconds: 5, rows: 100 }
    }
}

impl PreviewLimits {
    pub(crate) fn checked(self) -> Result<Self> {
        match (1..=SECONDS_MAX).contains(&self.seconds) && (1..=ROWS_MAX).contains(&self.rows) {
            true => Ok(self),
            false => Err(Error::invalid(format!(
                "'seconds' must be from 1 to {SECONDS_MAX}, and 'rows' from 1 to {ROWS_MAX}"
            ))),
        }
    }
}

/// Results of a preview
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Preview {
    /// The reason why it ended
    pub ended: PreviewEnd,
    /// Number of rows that the sources have read
    pub rows_read: u64,
    /// Number of rows that came after their window had closed
    pub late_rows: u64,
    /// Number of bad records: those that could not be decoded
    pub refused_rows: u64,
    /// The tables that would be written, then the materialized views
    pub tables: Vec<PreviewTable>,
    /// The error that ended it, such as a bad record
    pub problem: Option<Problem>,
}

/// The reason why a preview ended
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PreviewEnd {
    /// The input has ended
    Input,
    /// Each table has as many rows as are shown
    Rows,
    /// The time is over; open windows were closed early
    Time,
    /// The run has failed
    Failure,
}

/// The first rows of a table or view in a preview
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct PreviewTable {
    /// Name of the table or view
    pub name: String,
    /// Columns of the rows
    pub columns: Vec<Column>,
    /// The values of each row as text, cut after 1000 characters
    pub rows: Vec<Vec<Option<String>>>,
    /// For each row 1 if it is added, -1 if it is retracted
    pub diff: Vec<i64>,
    /// True if there were more rows
    pub truncated: bool,
}

impl PreviewTable {
    fn new(name: String, columns: Vec<Column>) -> Self {
        PreviewTable { name, columns, rows: Vec::new(), diff: Vec::new(), truncated: false }
    }

    /// Adds `rows`, which may have a weight as a further column, until the table has `rows_max`.
    fn add(&mut self, rows: &Batch, rows_max: usize) -> Result<()> {
        let remaining = rows_max - self.rows.len();
        self.truncated |= rows.num_rows() > remaining;
        for row in 0..rows.num_rows().min(remaining) {
            self.rows.push(values_of(rows, row, self.columns.len())?);
            self.diff.push(if rows.num_columns() > self.columns.len() { weights(rows)[row] } else { 1 });
        }
        Ok(())
    }
}

/// Replaces a sink: it takes the same kinds of changes, and keeps the first.
#[derive(Clone)]
struct CaptureSink {
    changes: Changes,
    rows_max: usize,
    table: Arc<Mutex<PreviewTable>>,
}

impl Sink for CaptureSink {
    fn single(&self) -> bool {
        false
    }

    fn open(&self, _: usize, _: usize, _: &Context) -> Result<Box<dyn Shard>> {
        Ok(Box::new(self.clone()))
    }

    fn changes(&self) -> Changes {
        self.changes
    }
}

impl Shard for CaptureSink {
    fn write(&mut self, rows: Batch) -> Result<()> {
        lock(&self.table).add(&rows, self.rows_max)
    }

    fn flush(&mut self) -> Result<bool> {
        Ok(true)
    }
}

/// Previews `plan` on one worker of this process. `broker` is the address of the broker called `embedded`.
///
/// # Errors
/// If the run cannot start. A later failure is part of the result.
pub fn run(mut plan: Plan, limits: PreviewLimits, broker: Option<String>, clock: &Arc<dyn Clock>) -> Result<Preview> {
    plan.settings.checkpoint_store = None;
    plan.settings.inflight_bytes = plan.settings.inflight_bytes.min(INFLIGHT_BYTES_MAX);
    let mut captured = Vec::new();
    for step in &mut plan.steps {
        let Action::Sink(sink) = &mut step.action else { continue };
        let table = Arc::new(Mutex::new(PreviewTable::new(sink.table.clone(), columns_of(&step.schema))));
        sink.sink =
            Arc::new(CaptureSink { changes: sink.sink.changes(), rows_max: limits.rows, table: Arc::clone(&table) });
        sink.delivery = Delivery::AtLeastOnce;
        captured.push(table);
    }
    let running = runtime::start(plan, Workers::Threads(1), broker, Arc::clone(clock))?;
    let views = running.views();
    let is_full = || views.list().is_empty() && captured.iter().all(|table| lock(table).rows.len() >= limits.rows);
    let ended = watch(&running, Duration::from_secs(limits.seconds), is_full, clock.as_ref());
    let (counters, result) = running.wait();
    let mut tables: Vec<PreviewTable> = captured.iter().map(|table| lock(table).clone()).collect();
    if result.is_ok() {
        for view in views.list() {
            tables.push(view_rows(&views, view, limits.rows)?);
        }
    }
    Ok(Preview {
        ended: if result.is_ok() { ended } else { PreviewEnd::Failure },
        rows_read: counters.rows(Role::Source),
        late_rows: counters.late_rows(),
        refused_rows: counters.bad_records(),
        tables,
        problem: result.as_ref().err().map(Problem::of),
    })
}

/// Waits until the run ends, or stops it when it `is_full` or has read for `duration`.
fn watch(running: &Running, duration: Duration, is_full: impl Fn() -> bool, clock: &dyn Clock) -> PreviewEnd {
    let mut deadline = None;
    while !running.finished() {
        if is_full() {
            running.control().stop();
            return PreviewEnd::Rows;
        }
        let (counters, now) = (running.snapshot(), clock.monotonic());
        let reads = counters.epochs > 0 || counters.rows(Role::Source) > 0;
        if reads && now >= *deadline.get_or_insert(now + duration) {
            running.control().drain();
            return PreviewEnd::Time;
        }
        clock.sleep(POLL_INTERVAL);
    }
    PreviewEnd::Input
}

fn view_rows(views: &Views, view: ViewInfo, rows_max: usize) -> Result<PreviewTable> {
    let result =
        views.query(&format!("SELECT * FROM \"{}\" LIMIT {}", view.name.replace('"', "\"\""), rows_max + 1))?;
    let mut table = PreviewTable::new(view.name, columns_of(&result.schema));
    table.add(&result.whole()?, rows_max)?;
    Ok(table)
}
