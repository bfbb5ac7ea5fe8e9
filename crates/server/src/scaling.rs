//! Scaling by load: the number of workers that a pipeline should have. Like [`decide`](crate::cluster::decide), it is pure.
//!
//! Load is measured in periods, three of which make up the user's delay. The *demand* of a period is the number of fully busy workers
//! that would keep up with the input and clear the lag within ten periods. A pipeline grows after three periods of high demand on its busiest
//! worker, and shrinks after thirty of low demand. Both aim well below the load at which it grows, so one step never causes the opposite one.

mod meter;
mod spread;

use crate::cluster::record::{Autoscale, Deployment, Event, Name, Spec, Upgrade};
use crate::cluster::state::{Node, SpecRecord, State};
use crate::model::cause::Cause;
use highwater_runtime::metrics::facts::Facts;
use meter::{Meter, Period};
use std::collections::VecDeque;
use std::time::Duration;

/// Consecutive periods after which a pipeline grows, and after which it shrinks.
const PERIODS_TO_GROW: u32 = 3;
const PERIODS_TO_SHRINK: u32 = 30;

/// Periods for which the outcome of a step counts against the next one.
const PERIODS_REMEMBERED: u32 = 120;

/// The number of times that the wait before shrinking can double.
const DOUBLINGS_MAX: u32 = 3;

/// Demand on the busiest worker from which a pipeline grows.
const OVERLOADED: f64 = 0.85;

/// Demand on the busiest worker after growing, and after shrinking.
const LOAD_AFTER_GROWING: f64 = 0.7;
const LOAD_AFTER_SHRINKING: f64 = 0.6;

/// Share of the busiest worker's time below which workers are not the limit. Saturated ones stay under 1, since they wait for each other.
const BUSY_MIN: f64 = 0.6;

/// The part of a linear speedup that added workers must bring before more follow.
const SPEEDUP_MIN: f64 = 0.15;

/// The factor by which a step has to lower the demand on the busiest worker to be worth more slots.
const RELIEF_MIN: f64 = 0.97;

/// The scaling of one pipeline. A new leader begins with an empty one, and so measures anew before it acts.
#[derive(Debug, Default)]
pub struct Scaler {
    /// The desired state's record and the attempt that are being measured.
    measured: (u64, u64),
    meter: Meter,
    /// The newest first.
    periods: VecDeque<Period>,
    last_step: Option<Step>,
    doublings: u32,
    /// Set while the pipeline is overloaded and does not grow.
    pub held: Option<Held>,
}

/// The reason why an overloaded pipeline does not grow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Held {
    /// The reason in words.
    pub reason: String,
    /// The slots that it would take, if only they are lacking.
    pub wanted_slots: Option<u32>,
}

/// A decision to change the number of workers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rescale {
    /// Number of the record with the desired state that it replaces.
    spec: u64,
    /// Worker threads of each process.
    pub workers: u16,
    /// The measurements behind it, in words.
    pub reason: String,
}

/// The inputs of a decision.
#[derive(Clone, Copy)]
pub struct Observation<'a> {
    /// The desired state.
    pub recorded: &'a SpecRecord,
    /// Number of the attempt that carries it out. It has restored its state, and does no backfill.
    pub attempt: u64,
    /// The statistics of that attempt.
    pub facts: &'a Facts,
    /// Their diagnosis.
    pub causes: &'a [Cause],
    /// See [`free_slots`].
    pub free_slots: u32,
}

#[derive(Debug, Clone, Copy)]
struct Step {
    at: Duration,
    from: u16,
    to: Deployment,
    /// Rows a second before the step, as long as the pipeline has been overloaded ever since.
    overloaded_rate: Option<f64>,
}

impl Scaler {
    /// Takes an observation at the monotonic time `now`, and returns the step that is due.
    pub fn observe(&mut self, observation: Observation, now: Duration) -> Option<Rescale> {
        let Observation { recorded, attempt, facts, causes, free_slots } = observation;
        let spec = &recorded.spec;
        let bounds = spec.autoscale?;
        if self.measured != (recorded.record, attempt) {
            self.measured = (recorded.record, attempt);
            self.meter = Meter::default();
            self.periods.clear();
            self.held = None;
        }
        let length = Duration::from_secs(bounds.after_seconds.into()) / PERIODS_TO_GROW;
        let period = self.meter.add(facts, causes, length, now)?;
        let rate = period.read_rate;
        let is_overloaded = |period: &Period| period.busiest_of(spec.slots() as usize) > OVERLOADED;
        self.last_step.take_if(|step| now >= step.at + length * PERIODS_REMEMBERED);
        if let Some(step) = self.last_step.as_mut().filter(|_| !is_overloaded(&period)) {
            step.overloaded_rate = None;
        }
        self.periods.push_front(period);
        self.periods.truncate((PERIODS_TO_SHRINK << DOUBLINGS_MAX) as usize);

        self.held = None;
        let (workers, reason) = if self.latest(PERIODS_TO_GROW)?.all(is_overloaded) {
            let grown = self.grow(spec, bounds, free_slots);
            self.held = grown.clone().err();
            (grown.ok()?, self.periods[0].describe())
        } else {
            self.shrink(spec, bounds, length)?
        };

        let grows = workers > spec.workers;
        match self.last_step {
            // The load has come back soon after the pipeline shrank, so it probably will again.
            Some(last) if grows && last.to.workers < last.from => {
                self.doublings = DOUBLINGS_MAX.min(self.doublings + 1);
            }
            None if grows => self.doublings = self.doublings.saturating_sub(1),
            _ => {}
        }
        let to = Deployment { workers, ..spec.deployment() };
        self.last_step = Some(Step { at: now, from: spec.workers, to, overloaded_rate: grows.then_some(rate) });
        Some(Rescale { spec: recorded.record, workers, reason })
    }

    /// The last `count` periods, if there are so many.
    fn latest(&self, count: u32) -> Option<impl Iterator<Item = &Period>> {
        (self.periods.len() >= count as usize).then(|| self.periods.iter().take(count as usize))
    }

    fn was_rolled_back(&self, spec: &Spec) -> bool {
        self.last_step.zip(spec.rollback.as_ref()).is_some_and(|(step, rollback)| rollback.failed == step.to)
    }

    /// The workers for a pipeline that is overloaded.
    fn grow(&self, spec: &Spec, bounds: Autoscale, free_slots: u32) -> Result<u16, Held> {
        let hold = |reason: String| Err(Held { reason, wanted_slots: None });
        let period = &self.periods[0];
        if let Some(limit) = self.latest(PERIODS_TO_GROW).into_iter().flatten().find_map(|of| of.limit.clone()) {
            return hold(limit);
        }
        if period.busiest < BUSY_MIN {
            return hold(format!("its workers are only {:.0} % busy, so more would not help", period.busiest * 100.0));
        }
        if spec.workers >= bounds.max {
            return hold("it has reached its upper bound".to_owned());
        }
        if self.was_rolled_back(spec) {
            return hold("the last step has failed and was rolled back".to_owned());
        }
        if let Some(Step { from, to, overloaded_rate: Some(before), .. }) = self.last_step
            && to == spec.deployment()
            && period.read_rate < before * (1.0 + SPEEDUP_MIN * (f64::from(to.workers) / f64::from(from) - 1.0))
        {
            return hold(format!("{} workers read hardly more than {from} did", to.workers));
        }

        // The speedup is only assumed, so it is measured again after each doubling.
        let Some(wanted) = relieving(period, spec, spec.workers.saturating_mul(2).min(bounds.max)) else {
            return hold(match period.splits() {
                Some(splits) => {
                    format!("its {splits} splits would not be spread better over the workers that it may have")
                }
                None => "one worker has most of the work, so more would not help".to_owned(),
            });
        };
        let room = free_slots / u32::from(spec.processes.max(1));
        let possible = u32::from(wanted).min(u32::from(spec.workers).saturating_add(room)) as u16;
        relieving(period, spec, possible).ok_or_else(|| {
            let slots = u32::from(wanted) * u32::from(spec.processes) * copies(spec);
            let reason = format!("it wants {slots} slots, and too few are free: add a node, or raise --slots");
            Held { reason, wanted_slots: Some(slots) }
        })
    }

    /// The fewest workers that would have sufficed in all recent periods, if the pipeline has more, and the reason.
    fn shrink(&self, spec: &Spec, bounds: Autoscale, length: Duration) -> Option<(u16, String)> {
        let count = PERIODS_TO_SHRINK << self.doublings;
        let periods: Vec<&Period> = self.latest(count)?.collect();
        if self.was_rolled_back(spec) || periods.iter().any(|period| period.limit.is_some()) {
            return None;
        }
        let workers = (bounds.min..spec.workers).find(|workers| {
            let slots = slots_of(*workers, spec);
            periods.iter().all(|period| period.busiest_of(slots) <= LOAD_AFTER_SHRINKING)
        })?;
        let peak = periods.iter().map(|period| period.busy).fold(0.0, f64::max) * 100.0;
        let time = humantime::format_duration(Duration::from_secs((length * count).as_secs_f64().round() as u64));
        Some((workers, format!("workers were at most {peak:.0} % busy for {time}")))
    }
}

fn slots_of(workers: u16, spec: &Spec) -> usize {
    usize::from(workers) * usize::from(spec.processes)
}

/// The fewest workers, up to `most`, that suffice for `period`, or else that come nearest to it. `None` if none are better than those of `spec`.
fn relieving(period: &Period, spec: &Spec, most: u16) -> Option<u16> {
    let demand = |workers: u16| period.busiest_of(slots_of(workers, spec));
    let mut best = spec.workers;
    for workers in spec.workers + 1..=most {
        if demand(best) > LOAD_AFTER_GROWING && demand(workers) < demand(best) * RELIEF_MIN {
            best = workers;
        }
    }
    (best > spec.workers).then_some(best)
}

impl Rescale {
    /// The new desired state of pipeline `name`, unless somebody has changed it meanwhile.
    pub fn event(&self, state: &State, name: &Name) -> Option<Event> {
        let before = &state.pipelines.get(name)?.spec.as_ref().filter(|recorded| recorded.record == self.spec)?.spec;
        let spec = Spec {
            workers: self.workers,
            scaled: Some(self.reason.clone()),
            // Only a few automatic savepoints are kept, and this one would displace those from before a user's changes.
            upgrade: Some(Upgrade { savepoint: false, previous: Some(before.deployment()) }),
            // The user may not have seen yet that a version has failed.
            rollback: before.rollback.clone().filter(|rollback| rollback.failed.version != before.version),
            ..before.persistent()
        };
        Some(Event::SetSpec { pipeline: name.clone(), spec, request: None })
    }
}

/// The slots of the `ready` nodes that pipeline `name` can add to its own. Desired states count rather than attempts, so that two
/// pipelines do not grow into the same slots.
pub fn free_slots(state: &State, name: &Name, ready: &[Node]) -> u32 {
    let only = state.pipelines.get(name).and_then(|own| own.definition(own.spec.as_ref()?.spec.version)?.node.as_ref());
    let is_usable = |node: &Name| state.nodes.len() == 1 || only.is_none_or(|only| only == node);
    let usable = ready.iter().filter(|of| is_usable(&of.node.name));
    let slots = usable.map(|of| of.node.slots).fold(0, u32::saturating_add);
    let due = state.pipelines.values().filter(|pipeline| pipeline.is_due());
    let rivals = due.filter(|pipeline| pipeline.open().is_none_or(|open| open.nodes().any(is_usable)));
    let taken: u32 = rivals.filter_map(|of| of.spec.as_ref()).map(|of| of.spec.slots() * copies(&of.spec)).sum();
    let own = state.pipelines.get(name).and_then(|own| own.spec.as_ref());
    slots.saturating_sub(taken) / own.map_or(1, |own| copies(&own.spec))
}

/// The slots that each worker takes. A standby has as many workers as its pipeline.
pub(crate) fn copies(spec: &Spec) -> u32 {
    1 + u32::from(spec.standby)
}
