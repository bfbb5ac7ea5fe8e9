//! Why a step is busy: because of a hot key, because its splits do not divide evenly among the workers, or because there are too few workers.

use super::{Analyzer, BUSY, Cause, Reason};
use crate::diagnosis::splits::{lasting_splits, source_beside};
use highwater_runtime::metrics::facts::StepFacts;

/// A worker's share of time in a step, from 0 to 1.
#[derive(Clone, Copy, Default)]
struct Load {
    worker: usize,
    share: f64,
}

impl Load {
    fn percent(self) -> String {
        format!("{:.0} %", self.share.min(1.0) * 100.0)
    }
}

impl Analyzer<'_> {
    /// The cause for step `id`, which takes most of a worker's time. The workers are compared first, since no other advice helps with skew.
    pub(super) fn busy(&self, id: usize) -> Cause {
        let step = &self.0.steps[id];
        let mut loads =
            Vec::from_iter(step.workers.iter().enumerate().map(|(worker, of)| Load { worker, share: of.share }));
        loads.sort_by(|a, b| b.share.total_cmp(&a.share));
        let busiest = loads.first().copied().unwrap_or_default();

        let skew = (busiest.share >= BUSY).then(|| self.uneven_splits(id, &loads).or_else(|| hot_keys(step, &loads)));
        skew.flatten().or_else(|| slow_function(step)).unwrap_or_else(|| {
            let text = format!(
                "{} cannot keep up with its input: it takes {} of a worker's time",
                step.name,
                busiest.percent()
            );
            Cause::new(Reason::SlowStep, text).help("`highwater submit FILE --workers N` gives it more workers")
        })
    }

    /// The cause, if the `loads` of step `id` differ because some workers read more splits than others. The busiest comes first.
    fn uneven_splits(&self, id: usize, loads: &[Load]) -> Option<Cause> {
        let source = source_beside(self.0, id)?;
        let splits = lasting_splits(self.0, source);
        let count = |load: &Load| splits.iter().filter(|split| split.worker == load.worker).count();
        let (busiest, others) = loads.split_first()?;
        let most = count(busiest);
        let has_less_work = |load: &Load| count(load) < most && load.share < busiest.share * 0.75;
        let per_split = |load: &Load| load.share / count(load) as f64;
        let next = others.iter().filter(|load| count(load) > 0).map(per_split).max_by(f64::total_cmp);
        let has_hot_split = next.is_some_and(|next| next < per_split(busiest) / 2.0);
        if !others.iter().any(has_less_work) || has_hot_split {
            return None;
        }

        let (step, table, splits) = (&self.0.steps[id].name, self.0.table(source), splits.len());
        if most == 1 {
            let text = match splits {
                1 => format!(
                    "worker {} alone is busy with {step}: table \"{table}\" has one split with rows",
                    busiest.worker
                ),
                _ => format!(
                    "only {splits} of {} workers are busy with {step}: table \"{table}\" has {splits} splits with rows",
                    loads.len()
                ),
            };
            return Some(
                Cause::new(Reason::SlowWorker, text).help("more workers do not help; give the table more partitions"),
            );
        }
        let text = format!(
            "worker {} cannot keep up with {step}: it reads {most} of the {splits} splits of table \"{table}\", and others read fewer",
            busiest.worker
        );
        let workers = splits.div_ceil(most - 1).max(loads.len() + 1);
        let help = format!("`highwater submit FILE --workers N` spreads them better with {workers} workers in all");
        Some(Cause::new(Reason::SlowStep, text).help(help))
    }
}

/// The cause, if one worker or a few of many do most of the work of `step`. The busiest of the `loads` comes first.
fn hot_keys(step: &StepFacts, loads: &[Load]) -> Option<Cause> {
    let busiest = loads.first()?;
    let busy = loads.iter().filter(|load| load.share >= busiest.share / 2.0).count();
    let text = if busy == 1 && loads.len() > 1 {
        format!(
            "worker {} alone is busy with {}, {} of its time: one key or split has most of the rows",
            busiest.worker,
            step.name,
            busiest.percent()
        )
    } else if busy * 4 <= loads.len() {
        format!(
            "only {busy} of {} workers are busy with {}: a few keys or splits have most of the rows",
            loads.len(),
            step.name
        )
    } else {
        return None;
    };
    Some(
        Cause::new(Reason::SlowWorker, text).help(
            "group by more columns first, or leave the hot key out; a step without a key always runs on one worker",
        ),
    )
}

/// The cause for a slow `step`, if it calls Python functions.
fn slow_function(step: &StepFacts) -> Option<Cause> {
    let calls = Vec::from_iter(step.functions.iter().map(|name| format!("{name}()")));
    let subject = match calls.as_slice() {
        [] => return None,
        [call] => format!("function {call}"),
        calls => format!("one of the functions {}", calls.join(", ")),
    };
    Some(Cause::new(Reason::SlowStep, format!("{subject} cannot keep up with its input")).help(
        "if it waits for a service, look for an outage in the log, or use 'call' = 'async' with a higher 'concurrency'; \
         if it computes, use 'call' = 'arrow', or more workers and partitions",
    ))
}
