//! Diagnoses why a pipeline makes no progress: a pure function of its status and statistics.
//!
//! Causes are listed in the order in which they delay rows, the most immediate first:
//!
//! 1. no process runs or responds, state is being restored, or a user has to decide;
//! 2. a step has finished fewer epochs than the steps that it reads: it is slow, or its lookup table or sink is;
//! 3. the watermark is stalled: because of the clock or of one split, or because no rows come;
//! 4. records are bad, rows do not pass a condition, or come too late for their windows;
//! 5. rows wait by design: for the end of a window, of the input, or for a checkpoint;
//! 6. rows are written, and readers do not see them: they are behind an open transaction, or in a file that is not complete.
//!
//! Rows that none of them accounts for have the cause "unknown".

mod accounting;
mod dropped;
mod load;
mod sinks;
mod startup;
mod store;
mod tables;

pub use crate::model::cause::{Cause, Detail, Health, Reason};
pub(crate) use startup::{pending_follower, previous_error};

use crate::model::view::{Status, Summary};
use highwater_core::time::{Micros, format_micros};
use highwater_runtime::metrics::Role;
use highwater_runtime::metrics::facts::{Facts, Release, SplitFacts, StepFacts, WorkerFacts};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// Seconds after which an unfinished epoch or a split without rows is reported.
const STALL_SECONDS: f64 = 2.0;

/// Lag of a watermark behind the others, and behind the wall clock, from which it is reported.
const BEHIND: Micros = 10_000_000;
const OLD: Micros = 60_000_000;

/// Seconds within which rows count as having come lately. A slow split may hold the watermark back for as long.
const LATELY_SECONDS: f64 = 60.0;

/// Seconds for which a split without rows may hold back results that are due.
const HELD_SECONDS: f64 = 10.0;

/// Share of a worker's time in a step from which the worker counts as busy with it.
const BUSY: f64 = 0.5;

/// Share of a worker's time in all steps from which it counts as saturated.
const SATURATED: f64 = 0.9;

/// Seconds without a checkpoint after which rows are reported as waiting for one.
const CHECKPOINT_AGE: f64 = 10.0;

const SLOW_LOOKUP_HELP: &str = "look at the service that it queries; raise 'lookup.parallelism' for more concurrent requests, or use a cache for fewer";

/// The reason why the facts of a run are not known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NoFacts {
    /// A process has no admin socket: it is starting or exiting.
    Absent,
    /// A process has an admin socket, and does not respond in time.
    #[serde(rename = "Silent")]
    Unresponsive {
        /// Index of the process in the run.
        process: usize,
        /// The process id.
        pid: Option<i32>,
    },
}

/// The causes for which the pipeline of `summary` waits, the nearest first. `facts` are those of its processes. `blockers` returns the
/// causes in the cluster, which matter only while a process is to be started or stopped.
pub fn why(summary: &Summary, facts: Result<&Facts, NoFacts>, blockers: impl FnOnce() -> Vec<Cause>) -> Vec<Cause> {
    let name = &summary.name;
    let detail = || summary.error.as_ref().map_or("it is not known why".to_owned(), |error| error.detail.clone());
    let status_cause = match summary.status {
        Status::Running => None,
        Status::Starting if summary.follower.is_some() => None,
        Status::Failed => {
            let hint = summary.error.as_ref().and_then(|error| error.help.clone());
            let hint = hint.unwrap_or_else(|| "fix the cause".to_owned());
            let cause = Cause::new(Reason::Failed, format!("it has failed: {}", detail()));
            // A repair or a rollback starts the pipeline by itself, and a start without the advised flag would fail again.
            let names_remedy = hint.contains("`highwater ") || hint.split(' ').any(|word| word.starts_with("--"));
            Some(cause.help(if names_remedy { hint } else { format!("{hint}; then `highwater start {name}`") }))
        }
        Status::Stopped => {
            let cause = Cause::new(Reason::Stopped, "somebody has stopped it".to_owned());
            Some(cause.help(format!("`highwater start {name}` resumes it")))
        }
        Status::Finished => {
            Some(Cause::new(Reason::Finished, "its input has ended, and all of it is written".to_owned()))
        }
        Status::Restarting => {
            let cause = Cause::new(
                Reason::Restarting,
                summary
                    .error
                    .as_ref()
                    .map_or("it starts again".to_owned(), |_| format!("it starts again: {}", detail())),
            );
            let advice = summary.error.as_ref().and_then(|error| error.help.as_ref());
            let advice = advice.map_or(String::new(), |advice| format!("{advice}; "));
            let cause = if summary.error.is_some() { cause.detail(Detail::Retrying) } else { cause };
            Some(cause.help(format!("{advice}`highwater logs {name}` shows what it said last")))
        }
        Status::Starting | Status::Stopping => {
            Some(Cause::new(Reason::NoAnswer, format!("it is {} now", summary.status.text())))
        }
    };
    let with_start_time = |cause: Cause| Cause { since: cause.since.or_else(|| Some(summary.since.clone())), ..cause };
    let status_cause = match (status_cause, facts) {
        (Some(cause), _) if matches!(cause.cause, Reason::Failed | Reason::Stopped | Reason::Finished) => {
            return vec![with_start_time(cause)];
        }
        (_, Err(NoFacts::Unresponsive { process, pid })) => return vec![unresponsive_process(summary, process, pid)],
        // A stop waits for the sinks.
        (Some(cause), Ok(facts)) if cause.cause == Reason::NoAnswer => {
            let analyzer = Analyzer(facts, 0.0);
            let causes = [blockers(), analyzer.unwritten(), analyzer.backlogs(), vec![cause]];
            return causes.into_iter().flatten().map(with_start_time).collect();
        }
        (Some(cause), _) => cause,
        (None, Ok(facts)) if facts.steps.iter().any(|step| !step.workers.is_empty()) => {
            return Analyzer(facts, summary.since_ms as f64 / 1e3).causes(name);
        }
        (None, _) => Cause::new(
            Reason::NoAnswer,
            "its process is starting or has just ended, or its node does not answer".to_owned(),
        )
        .help(format!("`highwater logs {name}` shows what it does")),
    };
    blockers().into_iter().chain([status_cause]).map(with_start_time).collect()
}

fn unresponsive_process(summary: &Summary, process: usize, pid: Option<i32>) -> Cause {
    let node = summary.node.as_ref().map_or(String::new(), |node| format!(" on node '{node}'"));
    let text = format!("its process {process}{node} does not answer: it is suspended, or the machine is overloaded");
    let pid = pid.map_or("PID".to_owned(), |pid| pid.to_string());
    let help =
        format!("`kill -CONT {pid}` wakes it; otherwise it is replaced within half a minute, from its last checkpoint");
    Cause::new(Reason::SilentProcess, text).help(help)
}

/// The facts of a run, and its duration in seconds.
struct Analyzer<'a>(&'a Facts, f64);

/// A time without fractions of a second.
fn seconds(seconds: f64) -> String {
    humantime::format_duration(Duration::from_secs(seconds.max(0.0) as u64)).to_string()
}

/// True for the first half of an aggregate, which holds its rows until the end of their epoch.
fn is_partial(step: &StepFacts) -> bool {
    step.name.contains(", partial")
}

fn sum(step: &StepFacts, of: fn(&WorkerFacts) -> u64) -> u64 {
    step.workers.iter().map(of).sum()
}

/// `no_rows` with the split whose watermark is behind the others. More rows in those would not release any result.
fn with_holder(no_rows: Cause, holder: Cause) -> Cause {
    let help = Vec::from_iter([holder.help, no_rows.help.clone()].into_iter().flatten()).join("; ");
    Cause { text: format!("{}; {}", no_rows.text, holder.text), ..no_rows }.help(help)
}

impl Analyzer<'_> {
    /// The causes for which the running pipeline `name` waits.
    fn causes(&self, name: &str) -> Vec<Cause> {
        if self.0.is_backfilling {
            return self.unwritten().into_iter().chain([self.backfill()]).collect();
        }
        let mut causes = self.unwritten();
        if self.0.is_restoring() {
            // Steps are busy and workers do not poll their publishers meanwhile, so only what a target has reported counts.
            causes.retain(|cause| cause.detail.is_some());
            causes.push(self.opening(name));
            return causes;
        }
        let mut slow = self.backlogs();
        slow.extend(self.paused_source());
        let slow_steps = self.slow().into_iter().filter(|cause| slow.iter().all(|known| known.step != cause.step));
        slow.extend(Vec::from_iter(self.memory_pressure().into_iter().chain(slow_steps)));
        let is_backpressured = !slow.is_empty();
        causes.extend(slow);
        causes.extend(self.saturated().filter(|_| !is_backpressured));
        let is_paused = !causes.is_empty();
        causes.extend(self.clock_behind());
        let unlisted = self.unlisted();
        let no_rows = self.no_rows().filter(|_| !is_backpressured && unlisted.is_none());
        // a few dropped rows do not explain why the others wait
        let is_harmful = |cause: &Cause| cause.health == Health::Unhealthy && cause.detail != Some(Detail::SomeRows);
        let stalled = match (self.watermark(is_backpressured), no_rows) {
            (Some(holder), Some(no_rows)) if !is_harmful(&holder) => Some(with_holder(no_rows, holder)),
            (holder, no_rows) => holder.or(no_rows),
        };
        causes.extend(stalled.or_else(|| self.unread().filter(|_| !is_paused)));
        causes.extend(unlisted.filter(|_| !causes.iter().any(|cause| cause.cause == Reason::UnreadableSplit)));
        causes.extend(self.dropped(name));
        causes.extend(self.standing().filter(|_| !causes.iter().any(is_harmful)));
        causes.extend(self.falls_behind().filter(|_| !causes.iter().any(is_harmful)));
        causes.extend(self.other_copies());
        causes.extend(self.skipped());
        causes.extend(self.overdue_checkpoint());
        causes.extend(self.unswept());
        causes.extend(self.passes_nothing().into_iter().filter(|_| !is_backpressured));
        causes.extend(self.waits(name));
        causes.extend(self.behind_transactions());
        causes.extend(self.open_files());
        if causes.is_empty() && self.0.epoch.is_none() && self.0.splits.is_empty() {
            causes.push(self.opening(name));
        }
        self.blame_slow_store(&mut causes);
        // a cause that holds up all tables is nearer than one that holds up some
        let first_harmless = causes.iter().position(|cause| !is_harmful(cause)).unwrap_or(causes.len());
        causes.splice(first_harmless..first_harmless, self.tables_behind());
        causes
    }

    fn steps(&self) -> impl Iterator<Item = (usize, &StepFacts)> {
        self.0.steps.iter().enumerate()
    }

    /// The time `seconds` before these facts.
    fn ago(&self, seconds: f64) -> Micros {
        self.0.at.saturating_sub((seconds * 1e6) as i64)
    }

    /// `split` and its table in words.
    fn place(&self, split: &SplitFacts) -> String {
        // the rest of a split's name identifies its file or topic to the connector
        let short = split.split.rsplit_once(" #").map_or(split.split.as_str(), |(short, _)| short);
        let name = split.description.clone().unwrap_or_else(|| format!("split {short}"));
        format!("{name} of table \"{}\"", self.0.table(split.source))
    }

    /// Seconds since the last checkpoint, or since the run was restored.
    fn checkpoint_age(&self) -> f64 {
        let last = self.0.checkpoints.first().map(|last| last.confirmed).or(self.0.ready_since);
        last.map_or(self.1, |last| self.0.at.saturating_sub(last) as f64 / 1e6)
    }

    fn splits_of(&self, source: usize) -> impl Iterator<Item = &SplitFacts> {
        self.0.splits.iter().filter(move |split| split.source == source)
    }

    /// True if no more rows come from step `id`.
    fn ended(&self, id: usize) -> bool {
        let inputs = &self.0.steps[id].inputs;
        match self.0.steps[id].role {
            Role::Source => self.splits_of(id).next().is_some() && self.splits_of(id).all(|split| split.ended),
            _ => !inputs.is_empty() && inputs.iter().all(|input| self.ended(*input)),
        }
    }

    /// The nearest upstream steps that track epochs, and the steps between, which do not.
    fn before(&self, id: usize) -> (Vec<usize>, Vec<usize>) {
        let (mut known, mut between) = (Vec::new(), Vec::new());
        let mut open = self.0.steps[id].inputs.clone();
        while let Some(from) = open.pop() {
            if self.ended(from) {
                continue;
            }
            match self.0.steps[from].epochs() {
                Some(_) => known.push(from),
                None => {
                    between.push(from);
                    open.extend(&self.0.steps[from].inputs);
                }
            }
        }
        (known, between)
    }

    /// True if step `from` is upstream of step `id`.
    fn reads(&self, id: usize, from: usize) -> bool {
        // a step comes after its inputs
        let mut is_reached = vec![false; id + 1];
        for (later, step) in self.steps().take(id + 1).skip(from + 1) {
            is_reached[later] = step.inputs.iter().any(|input| *input == from || is_reached.get(*input) == Some(&true));
        }
        is_reached[id]
    }

    /// The first source that is slowed because memory is short.
    fn memory_pressure(&self) -> Option<Cause> {
        let (id, _) = self.steps().find(|(_, step)| step.workers.iter().any(|worker| worker.is_slowed_for_memory))?;
        let text = "its sources are slowed down to stay within the memory limit".to_owned();
        let help = "this is usual during a backlog; if it lasts, raise 'memory_limit' or give the server more memory";
        Some(Cause::new(Reason::SlowStep, text).detail(Detail::MemoryPressure).step(id).help(help))
    }

    /// The busiest step of a saturated worker. Steps of one worker take turns, so none of them need fall behind the others.
    fn saturated(&self) -> Option<Cause> {
        let share = |step: &StepFacts, worker: usize| step.workers.get(worker).map_or(0.0, |of| of.share);
        let load = |worker: usize| self.steps().map(|(_, step)| share(step, worker)).sum::<f64>();
        let workers = self.steps().map(|(_, step)| step.workers.len()).max()?;
        let worker =
            (0..workers).max_by(|a, b| load(*a).total_cmp(&load(*b))).filter(|worker| load(*worker) >= SATURATED)?;
        let (id, _) = self.steps().max_by(|(_, a), (_, b)| share(a, worker).total_cmp(&share(b, worker)))?;
        Some(self.busy(id).step(id))
    }

    /// Steps that have finished fewer epochs than their inputs.
    fn slow(&self) -> Vec<Cause> {
        let held = self.steps().filter_map(|(id, step)| {
            let own = step.epochs()?;
            let (known, between) = self.before(id);
            let steps = &self.0.steps;
            let (given, last) = known.iter().filter_map(|id| Some((steps[*id].epochs()?, *id))).min()?;
            // the oldest open epoch is due since the inputs have finished it; how long ago that was is known only for their last one
            let age = |step: &StepFacts| step.workers.iter().map(|worker| worker.epoch_age).fold(0.0, f64::max);
            let due = match given.checked_sub(own)? {
                0 => return None,
                1 => age(&steps[last]).min(age(step)),
                _ => age(step),
            };
            (due >= STALL_SECONDS).then(|| self.slowest(id, between, due))
        });
        let mut blamed = BTreeSet::new();
        held.filter(|cause| blamed.insert(cause.step)).collect()
    }

    /// Finds the slow step: `id`, or one `between` it and its inputs, which do not track epochs.
    fn slowest(&self, id: usize, between: Vec<usize>, due: f64) -> Cause {
        let share = |id: usize| self.0.steps[id].workers.iter().map(|worker| worker.share).fold(0.0, f64::max);
        let calling = between.iter().copied().find(|id| !self.0.steps[*id].functions.is_empty());
        let busiest = between.into_iter().chain([id]).max_by(|a, b| share(*a).total_cmp(&share(*b))).unwrap_or(id);
        let found = if share(busiest) >= BUSY { busiest } else { calling.unwrap_or(id) };
        let step = &self.0.steps[found];
        let waited = seconds(due);
        let last = step.epochs().and_then(|epochs| epochs.checked_sub(1));
        let own = last.map_or(String::new(), |epoch| format!(" after epoch {epoch}"));
        let cause = match step.role {
            Role::Lookup => {
                let text =
                    format!("{} waits for lookup responses: no epoch has completed{own} for {waited}", step.name);
                Cause::new(Reason::SlowLookup, text).help(SLOW_LOOKUP_HELP)
            }
            Role::Sink if share(found) < BUSY => {
                // the sink gets no turn while another step occupies its worker
                if let Some(cause) = self.saturated() {
                    return cause;
                }
                let text = format!(
                    "{} has not written its rows{own} for {waited}, so the sources are backpressured",
                    step.name
                );
                Cause::new(Reason::SlowSink, text).help("look at the broker, disk or service that it writes to")
            }
            _ => self.busy(found),
        };
        cause.since(self.ago(due)).step(found)
    }

    /// True if a step waits for the watermark of `source`.
    fn is_awaited(&self, source: usize) -> bool {
        self.steps().any(|(id, step)| step.waits_for_watermark && self.reads(id, source))
    }

    /// Seconds since any split has given rows.
    fn silence(&self) -> f64 {
        self.0.splits.iter().map(|split| split.silent).min_by(f64::total_cmp).unwrap_or(self.1)
    }

    /// Sources that have read all that there is, a while ago.
    fn no_rows(&self) -> Option<Cause> {
        let open: Vec<&SplitFacts> = self.0.splits.iter().filter(|split| !split.ended).collect();
        let last = self.silence();
        // without an open split, steps may be at work on the rows of those that have ended
        let patience = if open.is_empty() && !self.0.splits.is_empty() { LATELY_SECONDS } else { STALL_SECONDS };
        if self.0.epoch.is_none() || last < patience || !open.iter().all(|split| split.caught_up) {
            return None;
        }
        let follows_clock =
            |source: usize| matches!(self.0.steps[source].release, Release::Source { follows_clock: true, .. });
        let windowed = open.iter().any(|split| self.is_awaited(split.source) && !follows_clock(split.source));
        let tail = if windowed { ", and open windows close only when later ones come" } else { "" };
        let text = match self.0.splits.is_empty() {
            true => "no rows come: its tables have no files or partitions".to_owned(),
            false => format!("no rows come: the last one came {} ago{tail}", seconds(last)),
        };
        Some(Cause::new(Reason::NoRows, text).since(self.ago(last)).help(match windowed {
            true => "'scan.watermark.when-all-idle' = 'wall_clock' in the tables lets windows close by the clock",
            false => "look at the producers of its tables",
        }))
    }

    /// Processing time that stands still, because the clock was set back or is behind that of an earlier run.
    fn clock_behind(&self) -> Option<Cause> {
        let held = self.0.held_processing_time?;
        let behind = seconds(held.saturating_sub(self.0.at) as f64 / 1e6);
        let text =
            format!("processing time stands still at {}, because the clock is {behind} behind it", format_micros(held));
        let cause = Cause::new(Reason::WindowOpen, text).detail(Detail::ClockBehind).help(
            "correct the clock if it is wrong. If it was ahead before, wait for that time or restart the pipeline; \
             one with windows or joins in processing time needs --reprocess, or a savepoint from before",
        );
        Some(Cause { health: Health::Unhealthy, ..cause })
    }

    /// Finds what holds the watermark back. Under backpressure sources pause, so a split without rows is not conclusive.
    fn watermark(&self, is_backpressured: bool) -> Option<Cause> {
        let is_stalled = |seconds: f64| seconds >= STALL_SECONDS && !is_backpressured;
        let timed = |source: usize| matches!(self.0.steps[source].release, Release::Source { timed: true, .. });
        let open = self.0.splits.iter().filter(|split| !split.ended);
        let active: Vec<&SplitFacts> =
            open.filter(|split| !split.idle && timed(split.source) && self.is_awaited(split.source)).collect();
        let holder = *active.iter().min_by_key(|split| (split.watermark, split.caught_up))?;
        let first = active.iter().filter_map(|split| split.watermark).max();
        let place = self.place(holder);
        let at = holder.watermark.map_or("where it began".to_owned(), |mark| format!("at {}", format_micros(mark)));
        let ahead = first.is_some_and(|first| holder.watermark.is_none_or(|mark| mark < first));
        let idle_for = seconds(holder.silent);
        if is_stalled(holder.silent) && !holder.caught_up {
            // a busy worker may not have polled it
            if self.saturated().is_some() && holder.lag.is_some_and(|lag| lag > 0) {
                return None;
            }
            let text = format!("{place} is unreadable, has given no rows for {idle_for}, and holds the watermark {at}");
            let cause = Cause::new(Reason::UnreadableSplit, text).since(self.ago(holder.silent)).split(holder);
            return Some(cause.help(
                "is its broker out of reach, or a producer's transaction open? The pipeline's log names a fetch quota",
            ));
        }
        if is_stalled(holder.silent) && ahead {
            let text = format!("{place} has had no rows for {idle_for}, and holds the watermark {at}");
            let cause = Cause::new(Reason::SilentSplit, text).since(self.ago(holder.silent)).split(holder);
            let others = self.silence();
            let patience = if self.holds_results(holder, first) { HELD_SECONDS } else { LATELY_SECONDS };
            let cause = cause.harmless_if(others >= LATELY_SECONDS || holder.silent - others < patience);
            return Some(cause.help(match self.0.steps[holder.source].release {
                Release::Source { idle_timeout: Some(timeout), .. } => {
                    format!("the watermark ignores the split after {} without rows: 'scan.watermark.idle-timeout'", seconds(timeout))
                }
                _ => "with 'scan.watermark.idle-timeout' = '1 min' in the table, the watermark ignores the split after a minute".to_owned(),
            }));
        }
        let distance = first.zip(holder.watermark).map_or(0, |(first, mark)| first.saturating_sub(mark));
        if let Some(lag) = holder.lag.filter(|lag| *lag > 0 && distance >= BEHIND) {
            let behind = seconds(distance as f64 / 1e6);
            let text =
                format!("{place} is {behind} behind the others, with {lag} rows to read, and holds the watermark {at}");
            return Some(
                Cause::new(Reason::SplitBehind, text)
                    .split(holder)
                    .help("it catches up by itself; more workers read more splits at a time"),
            );
        }
        let age = self.0.at.saturating_sub(holder.watermark?);
        if age >= OLD && holder.silent < STALL_SECONDS && holder.caught_up && holder.lag.unwrap_or_default() == 0 {
            let text = format!("rows of {place} come, and its watermark is {} old", seconds(age as f64 / 1e6));
            return Some(
                Cause::new(Reason::OldTimes, text).split(holder).help(
                    "if that is more than its delay: is the clock of a producer wrong, or does it send old rows?",
                ),
            );
        }
        None
    }

    /// True if a step could emit results if the watermark of `holder` were as far as the `leading` one.
    fn holds_results(&self, holder: &SplitFacts, leading: Option<Micros>) -> bool {
        let mut waiting = self.steps().filter(|(id, step)| step.waits_for_watermark && self.reads(*id, holder.source));
        waiting.any(|(_, step)| match (&step.release, holder.watermark.zip(leading)) {
            (&Release::Window { size, slide, offset, lateness }, Some((held, leading))) => {
                let last_closed =
                    |mark: Micros| mark.saturating_sub(lateness).saturating_sub(offset + size).div_euclid(slide);
                last_closed(held) < last_closed(leading)
            }
            _ => true,
        })
    }

    /// Steps with input and without output, although they emit at once.
    fn passes_nothing(&self) -> Vec<Cause> {
        let stuck = self.steps().filter(|(id, step)| {
            let readers = || self.steps().filter(move |(_, other)| other.inputs.contains(id));
            matches!(step.role, Role::Inner | Role::Lookup)
                && step.release == Release::AtOnce
                && !step.waits_for_watermark
                && !is_partial(step)
                // it has no condition, and emits nothing for a snapshot that finds no difference
                && !step.name.starts_with("newest rows of ")
                && sum(step, |worker| worker.rows_in) > 0
                && sum(step, |worker| worker.rows_out) == 0
                && !step.workers.iter().any(|worker| worker.in_first_batch)
                && readers().next().is_some()
                && readers().all(|(_, reader)| sum(reader, |worker| worker.rows_in) == 0)
                && self.starves_an_output(*id)
                && self.has_had_new_rows(*id)
        });
        let cause = |(id, step): (usize, &StepFacts)| {
            let rows = sum(step, |worker| worker.rows_in);
            let text = format!("none of {rows} rows has passed {}", step.name);
            let help = "is its WHERE or join condition ever true? `highwater show plan FILE` shows the step";
            Cause::new(Reason::NothingPasses, text).since(self.ago(self.1)).step(id).help(help)
        };
        stuck.map(cause).collect()
    }

    /// True if this run has read rows for step `id`, and has had time to pass them on. A restore replays rows without emitting results.
    fn has_had_new_rows(&self, id: usize) -> bool {
        let mut sources = self.steps().filter(|(source, step)| step.role == Role::Source && self.reads(id, *source));
        self.0.ready_since.is_none_or(|since| since <= self.ago(STALL_SECONDS))
            && sources.any(|(_, step)| sum(step, |worker| worker.rows_out) > 0)
    }

    /// True if a sink or a view behind step `id` has no rows. Those behind the subquery of a NOT IN, for one, get theirs without any.
    fn starves_an_output(&self, id: usize) -> bool {
        self.steps().any(|(output, step)| {
            matches!(step.role, Role::Sink | Role::View)
                && sum(step, |worker| worker.rows_in) == 0
                && self.reads(output, id)
        })
    }

    /// Steps that buffer rows by their definition: until the end of a window or of the input, or until a checkpoint.
    fn waits(&self, name: &str) -> Vec<Cause> {
        let waiting = self.steps().filter_map(|(id, step)| {
            let (taken, given) = (sum(step, |worker| worker.rows_in), sum(step, |worker| worker.rows_out));
            if taken == 0 {
                return None;
            }
            let cause = match step.release {
                Release::Window { size, slide, offset, lateness } if given == 0 => {
                    let Some(mark) = step.watermark() else {
                        let text =
                            format!("{} gives rows when their window is over, and has no watermark yet", step.name);
                        let help = "the watermark begins when each split has had a row, or is idle";
                        return Some(Cause::new(Reason::WindowOpen, text).since(self.ago(self.1)).step(id).help(help));
                    };
                    // the first end of a window after the watermark, which is behind by the allowed lateness already
                    let end = mark - (mark - offset - size).rem_euclid(slide) + slide;
                    let end = format_micros(end.saturating_add(lateness));
                    let text = format!("a window of {} is over when the watermark reaches {end}", step.name);
                    let now = format_micros(mark.saturating_add(lateness));
                    Cause::new(Reason::WindowOpen, text).help(format!("it is at {now} and moves with the rows"))
                }
                Release::Session { gap } if given == 0 => {
                    let text =
                        format!("a session of {} is over {} after its last row", step.name, seconds(gap as f64 / 1e6));
                    Cause::new(Reason::WindowOpen, text)
                        .help(format!("`highwater stop {name} --drain` closes all sessions now"))
                }
                Release::AtOnce if step.waits_for_watermark && given == 0 => {
                    let text = format!("{} has had {taken} rows, and has given none", step.name);
                    let mark = step
                        .watermark()
                        .map_or("has not begun".to_owned(), |mark| format!("is at {}", format_micros(mark)));
                    Cause::new(Reason::WindowOpen, text)
                        .help(format!("its rows wait for a match, or for the watermark, which {mark}"))
                }
                Release::AtEnd if !self.ended(id) => {
                    let text = format!("{} gives rows when the input has ended", step.name);
                    let help = format!(
                        "leave EMIT FINAL out, or count in windows; `highwater stop {name} --drain` ends the input now"
                    );
                    Cause::new(Reason::WaitsForEnd, text).help(help)
                }
                // once a step has passed rows on, its sink explains the wait
                Release::AtCheckpoint if step.role == Role::Sink || given == 0 => {
                    let last = self.0.checkpoints.first().map(|last| last.confirmed);
                    if self.checkpoint_age() < CHECKPOINT_AGE {
                        return None;
                    }
                    let verb = if step.role == Role::Sink { "is written" } else { "emits its changes" };
                    let text = format!("{} {verb} with each checkpoint, and the next one is not there yet", step.name);
                    let mut cause = Cause::new(Reason::WaitsForCheckpoint, text);
                    if self
                        .0
                        .checkpoint_interval
                        .is_some_and(|interval| self.checkpoint_age() >= interval + CHECKPOINT_AGE)
                    {
                        // the schedule does not explain the wait, although the checkpoint is not overdue yet
                        cause.health = Health::Unknown;
                    }
                    let cause = last.into_iter().fold(cause, Cause::since);
                    cause.help("SET 'checkpoint_interval' to a shorter time, if it is long")
                }
                _ => return None,
            };
            // without a time of its own, the step has emitted nothing since the run began
            Some(if cause.since.is_some() { cause } else { cause.since(self.ago(self.1)) }.step(id))
        });
        waiting.collect()
    }
}

#[cfg(test)]
mod tests;
