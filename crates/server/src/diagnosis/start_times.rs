//! Start times for causes without a timestamp, such as an unresponsive process: the time at which the server first observed them.

use crate::model::cause::{Cause, Detail, Reason};
use highwater_core::time::Micros;
use std::collections::BTreeMap;

/// Gap between two observations of a pipeline after which a cause may have ended and recurred.
const GAP_MAX: Micros = 60_000_000;

/// The causes that each pipeline had at the last observation.
#[derive(Debug, Default)]
pub struct StartTimes(BTreeMap<String, (Micros, Vec<StartTime>)>);

#[derive(Debug)]
struct StartTime {
    subject: (Reason, Option<Detail>, Option<usize>),
    since: Micros,
}

impl StartTimes {
    /// Fills in missing start times in `causes`, the causes of `pipeline` at time `now`.
    pub fn date(&mut self, pipeline: &str, causes: &mut [Cause], now: Micros) {
        self.0.retain(|_, (observed_at, _)| now - *observed_at <= GAP_MAX);
        let (_, before) = self.0.remove(pipeline).unwrap_or_default();
        let mut start_times = Vec::new();
        for cause in causes.iter_mut().filter(|cause| cause.since.is_none()) {
            let subject = (cause.cause, cause.detail, cause.step);
            let since = before.iter().find(|known| known.subject == subject).map_or(now, |known| known.since);
            *cause = Cause { since_first_seen: true, ..cause.clone().since(since) };
            start_times.push(StartTime { subject, since });
        }
        self.0.insert(pipeline.to_owned(), (now, start_times));
    }
}
