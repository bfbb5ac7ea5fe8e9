//! The types that the API answers with, and that the command line and the page read.

pub mod accounts;
pub mod audit;
pub(crate) mod cause;
pub mod followers;
pub mod footprint;
pub mod freshness;
pub mod history;
pub mod live;
pub mod members;
pub mod outputs;
pub mod retained_logs;
pub mod rows;
pub(crate) mod samples;
pub(crate) mod sinks;
pub mod view;
pub mod vocabulary;
pub mod writers;

use highwater_core::time::{Micros, format_micros};
use highwater_runtime::metrics::facts::{Facts, Release, StepFacts};

/// Formats a time with millisecond precision.
pub(crate) fn time(at: Micros) -> String {
    format_micros(at - at.rem_euclid(1000)).replace("000Z", "Z")
}

/// Watermark of the whole pipeline: the least of the steps that have finished epochs, else of the sources.
fn watermark(facts: &Facts) -> Option<Micros> {
    let least = |sources: bool| {
        let steps = facts.steps.iter().filter(|step| matches!(step.release, Release::Source { .. }) == sources);
        steps.filter_map(StepFacts::watermark).min()
    };
    least(false).or_else(|| least(true))
}
