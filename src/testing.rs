//! Tests of pipelines: SQL files that insert rows, move time and assert the output.
//!
//! ```text
//! text ─ sql::scenario ─▶ statements ─ script ─▶ epochs, assertions ─ execute ─▶ changes by epoch ─ compare ─▶ failures
//!                                      subject: the pipeline, its tables in memory
//! ```
//! A pipeline is a function of its epochs. So each test is run several times: as it is written, with the rows of each epoch in another
//! order, on several workers, killed and restored, and with all of that at once. Whatever is asserted must hold in all of these runs.

mod compare;
mod execute;
mod input;
mod lookups;
mod rows;
mod script;
mod simulation;
mod subject;
mod values;

pub use compare::{Difference, Failure};
pub use rows::Row;
pub(crate) use subject::{is_in_memory, own_source};

use crate::project::views::Siblings;
use compare::check_assertions;
use execute::{Variant, execute};
use highwater_core::error::{Error, Result};
use highwater_plan::{Action, Connectors, Offline};
use highwater_sql::Text;
use highwater_sql::scenario::Pipeline;
use highwater_sql::scenario::scenario;
use script::Script;
use std::num::NonZeroUsize;
use std::time::Duration;
use subject::Subject;

/// Options for running tests.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// Seed of all random choices.
    pub seed: u64,
    /// Number of workers in the runs with several.
    pub workers: NonZeroUsize,
    /// False to make the plain run only.
    pub variants: bool,
}

/// Results of the tests of a file.
#[derive(Debug)]
pub struct Outcome {
    /// The tests, in order.
    pub cases: Vec<CaseOutcome>,
}

/// Result of a test.
#[derive(Debug)]
pub struct CaseOutcome {
    /// Name of the test; None for the only one of a file.
    pub name: Option<String>,
    /// Number of its assertions.
    pub assertions: usize,
    /// Number of runs.
    pub runs: usize,
    /// Number of restarts from a checkpoint after a crash.
    pub restores: usize,
    /// Assertions that do not hold, each with the run in which it failed.
    pub failures: Vec<Failure>,
    /// Runs that could not be made, with the reasons.
    pub left_out: Vec<String>,
}

impl Outcome {
    /// True if all assertions hold.
    pub fn holds(&self) -> bool {
        self.cases.iter().all(|case| case.failures.is_empty())
    }

    /// Number of assertions in all tests.
    pub fn assertions(&self) -> usize {
        self.cases.iter().map(|case| case.assertions).sum()
    }
}

/// Runs the tests in `text`, whose name is the path of its file. The path of the pipeline is relative to the folder of that file.
///
/// # Errors
/// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) for whatever is wrong with the tests or their pipeline.
pub fn run(text: Text, options: &Options, connectors: &dyn Connectors) -> Result<Outcome> {
    let scenario = scenario(text)?;
    let definition = match &scenario.pipeline {
        Pipeline::File { path, .. } => std::path::Path::new(text.name).with_file_name(path),
        Pipeline::Inline(_) => text.name.into(),
    };
    let siblings = Siblings::of(&definition, connectors).map_err(|failure| *failure.error)?;
    let connectors = &Offline::new(&siblings);
    let subject = Subject::of(&scenario, text, connectors)?;
    let scripts = scenario.cases.iter().map(|case| Script::of(case, &subject, text, connectors));
    let (scripts, wrong): (Vec<_>, Vec<_>) = scripts.partition(Result::is_ok);
    if let Some(error) = Error::join(wrong.into_iter().filter_map(Result::err).collect()) {
        return Err(error);
    }
    let mut cases = Vec::new();
    for (case, script) in scenario.cases.iter().zip(scripts.into_iter().flatten()) {
        let mut outcome = run_case(&subject, &script, options)?;
        outcome.name = case.name.clone();
        cases.push(outcome);
    }
    Ok(Outcome { cases })
}

fn run_case(subject: &Subject, script: &Script, options: &Options) -> Result<CaseOutcome> {
    let seed = options.seed;
    let plain = Variant { seed, workers: 1, shuffled: false, killed: false };
    let failures = check_assertions(subject, script, &execute(subject, script, &plain)?);
    let mut outcome = CaseOutcome {
        name: None,
        assertions: script.checks.len(),
        runs: 1,
        restores: 0,
        failures,
        left_out: Vec::new(),
    };
    if !options.variants || !outcome.failures.is_empty() {
        return Ok(outcome);
    }
    let workers = options.workers.get();
    let kept = check_restorable(subject, script);
    for (shuffled, workers, killed) in
        [(true, 1, false), (false, workers, false), (false, 1, true), (true, workers, true)]
    {
        let variant = Variant { seed, workers, shuffled, killed };
        if variant == plain {
            continue;
        }
        if let (true, Err(reason)) = (killed, &kept) {
            outcome.left_out.push(format!("{}: {reason}", variant.describe()));
            continue;
        }
        outcome.runs += 1;
        let result = execute(subject, script, &variant)?;
        outcome.restores += result.restores;
        let failures = check_assertions(subject, script, &result);
        let named = |failure| Failure { variant: Some(format!("{} (--seed {seed})", variant.describe())), ..failure };
        outcome.failures.extend(failures.into_iter().map(named));
    }
    Ok(outcome)
}

/// Fails with the reason if the run depends on something that checkpoints do not hold.
fn check_restorable(subject: &Subject, script: &Script) -> Result<(), String> {
    for step in &subject.plan.steps {
        match &step.action {
            Action::Custom(custom) if !custom.restores() => {
                return Err(format!("operator \"{}\" does not support checkpoints", custom.name()));
            }
            _ => {}
        }
    }
    let passes: Duration = script.epochs.iter().map(|stage| stage.time).sum();
    // with processing time, nothing depends on how long a source was idle before a restore
    let has_idle_timeout = |read: &subject::Read| {
        !read.step.by_processing_time() && read.step.idle_timeout.is_some_and(|timeout| timeout <= passes)
    };
    match subject.sources.iter().find(|(_, read)| has_idle_timeout(read)) {
        Some((table, _)) => Err(format!("checkpoints do not keep how long table \"{table}\" has been idle")),
        None => Ok(()),
    }
}

impl Variant {
    /// Describes how the run differs from the plain one.
    fn describe(&self) -> String {
        let mut parts = Vec::new();
        parts.extend(self.shuffled.then(|| "with the rows of each epoch in another order".to_owned()));
        parts.extend((self.workers > 1).then(|| format!("on {} workers", self.workers)));
        parts.extend(self.killed.then(|| "after a crash and a restore".to_owned()));
        parts.join(", ")
    }
}
