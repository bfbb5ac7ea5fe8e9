//! Start times for causes whose facts have none, such as a silent process: the time at which the server first saw them.

use super::{Cause, Reason};
use crate::time::Micros;
use std::collections::BTreeMap;

/// Gap between two looks at a pipeline after which a cause may have gone and come back.
const GAP_MAX: Micros = 60_000_000;

/// The causes that each pipeline had at the last look.
#[derive(Debug, Default)]
pub struct Onsets(BTreeMap<String, (Micros, Vec<Onset>)>);

#[derive(Debug)]
struct Onset {
    cause: Reason,
    step: Option<usize>,
    since: Micros,
}

impl Onsets {
    /// Gives a time to those of `causes` that have none. They are the causes of `pipeline` at time `now`.
    pub fn date(&mut self, pipeline: &str, causes: &mut [Cause], now: Micros) {
        self.0.retain(|_, (looked, _)| now - *looked <= GAP_MAX);
        let (_, before) = self.0.remove(pipeline).unwrap_or_default();
        let mut onsets = Vec::new();
        for cause in causes.iter_mut().filter(|cause| cause.since.is_none()) {
            let known = before.iter().find(|known| (known.cause, known.step) == (cause.cause, cause.step));
            let since = known.map_or(now, |known| known.since);
            *cause = Cause { since_first_seen: true, ..cause.clone().since(since) };
            onsets.push(Onset { cause: cause.cause, step: cause.step, since });
        }
        self.0.insert(pipeline.to_owned(), (now, onsets));
    }
}
