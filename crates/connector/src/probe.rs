//! The findings of `highwater check --connect` about one table: where it is, who connects, and what is allowed.
//!
//! A probe changes nothing, and a running pipeline must not notice it. So it uses no transactional id, client id, consumer group or
//! replication slot of the table. What only a write would show is reported as [`Outcome::Unknown`].

use crate::{Context, Delivery};
use highwater_core::error::{Error, Result};
use nix::unistd::{AccessFlags, access};
use serde::{Deserialize, Serialize};
use std::path::Path;

/// Collects the findings about one table.
#[non_exhaustive]
pub struct Probe<'a> {
    /// Name of the pipeline.
    pub pipeline: &'a str,
    /// The delivery of a sink.
    pub delivery: Delivery,
    /// True if the pipeline has a checkpoint store.
    pub has_checkpoints: bool,
    /// The context of the run.
    pub context: &'a Context,
    /// The place of the table, without a secret.
    pub address: Option<String>,
    /// The identity that connects, without a secret.
    pub identity: Option<String>,
    /// The findings so far.
    pub checks: Vec<Check>,
}

/// One permission or feature that a table needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// The permission or the feature: `read topic "clicks"`.
    pub need: String,
    /// Whether it is there.
    pub outcome: Outcome,
    /// The reason why it is missing or unknown.
    pub reason: Option<String>,
    /// The remedy.
    pub fix: Option<String>,
}

/// The outcome of a [`Check`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// It is there.
    Ok,
    /// It is missing, and the pipeline would fail.
    Failed,
    /// It is missing, and the pipeline would run without it.
    Warning,
    /// It cannot be known without a change.
    Unknown,
}

impl<'a> Probe<'a> {
    /// A probe without findings.
    pub fn new(pipeline: &'a str, delivery: Delivery, has_checkpoints: bool, context: &'a Context) -> Self {
        Probe { pipeline, delivery, has_checkpoints, context, address: None, identity: None, checks: Vec::new() }
    }

    /// Records the `result` of trying `need`, and returns its value.
    pub fn require<T>(&mut self, need: impl Into<String>, result: Result<T>) -> Option<T> {
        self.record(need.into(), result, Outcome::Failed)
    }

    /// As [`Probe::require`], for a `need` without which the pipeline still runs.
    pub fn recommend<T>(&mut self, need: impl Into<String>, result: Result<T>) -> Option<T> {
        self.record(need.into(), result, Outcome::Warning)
    }

    /// Records that `need` was not tried, for this `reason`.
    pub fn unknown(&mut self, need: impl Into<String>, reason: impl Into<String>) {
        self.checks.push(Check {
            need: need.into(),
            outcome: Outcome::Unknown,
            reason: Some(reason.into()),
            fix: None,
        });
    }

    /// Gives the last check the advice `fix`.
    pub fn advise(&mut self, fix: impl Into<String>) {
        if let Some(check) = self.checks.last_mut() {
            check.fix = Some(fix.into());
        }
    }

    /// Records that only a write would show whether `need` is met.
    pub fn needs_write(&mut self, need: impl Into<String>) {
        self.unknown(need, "it cannot be known without writing");
    }

    /// Records that the connector tries nothing.
    pub fn not_supported(&mut self) {
        self.unknown("connect", "this connector cannot be tried without running it");
    }

    fn record<T>(&mut self, need: String, result: Result<T>, if_missing: Outcome) -> Option<T> {
        let error = result.as_ref().err();
        self.checks.push(Check {
            need,
            outcome: if error.is_some() { if_missing } else { Outcome::Ok },
            reason: error.map(ToString::to_string),
            fix: error.and_then(|error| error.advice()).map(str::to_owned),
        });
        result.ok()
    }
}

/// Fails unless this process may create files in `directory`, or the directory itself.
pub fn check_directory(directory: &Path) -> Result<()> {
    let absolute =
        std::path::absolute(Path::new(".").join(directory)).map_err(|error| Error::invalid(error.to_string()))?;
    let existing = absolute.ancestors().find(|folder| folder.exists()).unwrap_or(&absolute);
    if !existing.is_dir() {
        return Err(Error::invalid(format!("'{}' is not a directory", existing.display())).help("choose another path"));
    }
    access(existing, AccessFlags::W_OK | AccessFlags::X_OK).map_err(|error| {
        Error::invalid(format!("'{}': {}", existing.display(), error.desc()))
            .help("let the user of this process write there, or choose another path")
    })
}
