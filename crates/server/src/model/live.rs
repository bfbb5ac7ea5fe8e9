//! The current state of a pipeline as the API shows it: the statistics of its run, and the reasons why it waits.

use super::accounts::{Delivery, TableAccount, tables};
use super::cause::{Cause, Health};
use super::view::{Status, Summary};
use super::watermark;
use highwater_connector::passwords::mask_passwords;
use highwater_core::time::{Epoch, Micros, format_micros};
use highwater_runtime::metrics::Role;
use highwater_runtime::metrics::facts::{CheckpointFacts, Facts, SplitFacts, StepFacts, WorkerFacts};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The present state of a pipeline. What is not known is null
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Live {
    /// Status of the pipeline
    pub state: Status,
    /// Number of the attempt that runs
    pub attempt: Option<u64>,
    /// Time of these facts, in RFC 3339
    pub at: String,
    /// The last epoch that is complete everywhere
    pub epoch: Option<Epoch>,
    /// The last epoch that is in a checkpoint
    pub committed: Option<Epoch>,
    /// Epochs that have begun and are not complete
    pub epochs_in_flight: Option<u64>,
    /// Watermark of the whole pipeline, in RFC 3339
    pub watermark: Option<String>,
    /// Rows that came after their window had closed
    pub late_rows: Option<u64>,
    /// Records that could not be read
    pub refused_rows: Option<u64>,
    /// The rows of all sinks and materialized views together
    #[serde(default)]
    pub delivery: Option<Delivery>,
    /// The account of each table and materialized view, the sources first
    #[serde(default)]
    pub tables: Vec<TableAccount>,
    /// The steps, in the plan's order
    pub steps: Vec<Step>,
    /// The splits of all tables that are read
    pub splits: Vec<Split>,
    /// The last checkpoints, the newest first
    pub checkpoints: Vec<Checkpoint>,
    /// True while an exactly-once sink has not written a checkpoint of this attempt, and may still refuse its first rows
    #[serde(default)]
    pub awaits_first_publish: bool,
    /// True while a sink has rows of this attempt, and its target has taken none of them
    #[serde(default)]
    pub awaits_first_rows: bool,
    /// The causes for which the pipeline waits, the nearest first
    pub why: Vec<Cause>,
    /// The verdict that follows from them
    #[serde(default)]
    pub health: Health,
}

/// A step of a pipeline. Its counters begin anew with each process
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Step {
    /// Index of the step in the plan
    pub id: usize,
    /// Name of the step in the plan
    pub name: String,
    /// The step as a part of a query, such as `GROUP BY customer`
    #[serde(default)]
    pub clause: String,
    /// The view that contains the step, if known, followed by the sinks and materialized views downstream. For a source or a sink: its table
    #[serde(default)]
    pub relations: Vec<String>,
    /// Kind of the step
    pub kind: Kind,
    /// The steps that it reads
    pub inputs: Vec<usize>,
    /// Input rows
    pub rows_in: u64,
    /// Output rows; of a source, the rows that it read
    pub rows_out: u64,
    /// Seconds that each worker has spent in it
    pub busy: Vec<f64>,
    /// The last epoch that all workers have finished
    pub epoch: Option<Epoch>,
    /// Watermark of the step, in RFC 3339
    pub watermark: Option<String>,
    /// Lag of a source, in rows
    pub lag: Option<u64>,
    /// Of a materialized view: its rows
    pub state_rows: Option<u64>,
    /// Size of its state, in memory and on local disks
    #[serde(default)]
    pub state_bytes: u64,
    /// Of a sink or a materialized view: the account of its rows
    #[serde(default)]
    pub delivery: Option<Delivery>,
}

/// Kind of a step
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// Reads a table
    Source,
    /// Transforms rows
    Operator,
    /// Writes a table, or serves a view
    Sink,
}

/// A split of a table: a partition, a file
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Split {
    /// Name of the table
    pub table: String,
    /// Name of the split
    pub split: String,
    /// The split in words, if its name is not meant for people
    #[serde(default)]
    pub description: Option<String>,
    /// The worker that reads it
    pub worker: usize,
    /// Position of the next row
    pub position: u64,
    /// Lag in rows
    pub lag: Option<u64>,
    /// Watermark of the split, in RFC 3339
    pub watermark: Option<String>,
    /// Seconds without rows
    pub silent: f64,
    /// True if there is nothing more to read at the moment
    pub caught_up: bool,
    /// True if it counts as idle and does not hold the watermark back
    pub idle: bool,
    /// True if it was read to its end
    pub ended: bool,
}

/// A committed checkpoint
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Checkpoint {
    /// The last epoch that is in it
    pub epoch: Epoch,
    /// Time of the commit, in RFC 3339
    pub at: String,
    /// Seconds from the end of the epoch until the commit
    pub duration: f64,
    /// Bytes that were written for it
    pub bytes: u64,
}

fn step(run: &Facts, id: usize) -> Step {
    let facts = &run.steps[id];
    let sum = |of: fn(&WorkerFacts) -> u64| facts.workers.iter().map(of).sum::<u64>();
    let some = |of: fn(&WorkerFacts) -> Option<u64>| facts.workers.iter().filter_map(of).reduce(|sum, more| sum + more);
    Step {
        id,
        name: facts.name.clone(),
        clause: mask_passwords(&facts.clause),
        relations: facts.relations.clone(),
        kind: match facts.role {
            Role::Source => Kind::Source,
            Role::Sink | Role::View => Kind::Sink,
            Role::Inner | Role::Lookup => Kind::Operator,
        },
        inputs: facts.inputs.clone(),
        rows_in: sum(|worker| worker.rows_in),
        rows_out: sum(|worker| worker.rows_out),
        busy: facts.workers.iter().map(|worker| worker.busy).collect(),
        epoch: facts.epochs().and_then(|epochs| epochs.checked_sub(1)),
        watermark: facts.watermark().map(format_micros),
        lag: some(|worker| worker.lag),
        state_rows: some(|worker| worker.state_rows),
        state_bytes: sum(|worker| worker.state_bytes),
        delivery: Delivery::of_step(run, facts),
    }
}

fn split(facts: &Facts, split: &SplitFacts) -> Split {
    Split {
        table: facts.table(split.source).to_owned(),
        split: split.split.clone(),
        description: split.description.clone(),
        worker: split.worker,
        position: split.position,
        lag: split.lag,
        watermark: split.watermark.map(format_micros),
        silent: split.silent,
        caught_up: split.caught_up,
        idle: split.idle,
        ended: split.ended,
    }
}

fn checkpoint(facts: &CheckpointFacts) -> Checkpoint {
    let CheckpointFacts { epoch, at, duration, bytes, .. } = *facts;
    Checkpoint { epoch, at: format_micros(at), duration, bytes }
}

impl Live {
    pub(crate) fn of(
        summary: &Summary,
        attempt: Option<u64>,
        now: Micros,
        facts: Option<&Facts>,
        why: Vec<Cause>,
    ) -> Live {
        let sum =
            |of: fn(&WorkerFacts) -> u64| Some(facts?.steps.iter().flat_map(|step| &step.workers).map(of).sum::<u64>());
        Live {
            state: summary.status,
            attempt,
            at: format_micros(facts.map_or(now, |facts| facts.at)),
            epoch: facts.and_then(|facts| facts.epoch),
            committed: facts.and_then(|facts| facts.committed),
            epochs_in_flight: facts.map(|facts| facts.epochs_in_flight),
            watermark: facts.and_then(watermark).map(format_micros),
            late_rows: sum(|worker| worker.late_rows),
            refused_rows: sum(|worker| worker.refused_rows),
            delivery: facts.map(Delivery::of_run),
            tables: facts.map(tables).unwrap_or_default(),
            steps: facts.iter().flat_map(|facts| (0..facts.steps.len()).map(|id| step(facts, id))).collect(),
            splits: facts.iter().flat_map(|facts| facts.splits.iter().map(|of| split(facts, of))).collect(),
            checkpoints: facts.iter().flat_map(|facts| &facts.checkpoints).map(checkpoint).collect(),
            awaits_first_publish: sum(|worker| worker.publishing.is_untried.into()).is_some_and(|count| count > 0),
            awaits_first_rows: facts.is_some_and(|facts| facts.steps.iter().any(awaits_first_rows)),
            health: Health::of(&why),
            why,
        }
    }
}

fn awaits_first_rows(step: &StepFacts) -> bool {
    let delivery = step.delivery();
    // The rows that wait may be those of an earlier attempt.
    delivery.waiting_rows > 0 && !delivery.has_taken_rows && step.workers.iter().any(|worker| worker.rows_in > 0)
}
