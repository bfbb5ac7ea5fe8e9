//! Results of an earlier run of the benchmarks, which were written as JSON, to compare with.

use crate::{Case, STANDALONE};
use highwater_core::error::{Error, Result};
use serde::Deserialize;
use std::path::Path;

/// Rates of earlier runs.
pub struct Earlier(Vec<EarlierCase>);

#[derive(Deserialize)]
struct EarlierCase {
    case: Case,
    pipeline: Rates,
}

#[derive(Deserialize)]
struct Rates {
    rows_per_second: Median,
}

#[derive(Deserialize)]
struct Median {
    median: f64,
}

impl Earlier {
    /// Reads a file that `highwater dev bench --format json` has written.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) if it cannot be read, or is another file.
    pub fn read(path: &Path) -> Result<Self> {
        let file = format!("file \"{}\"", path.display());
        let text = std::fs::read_to_string(path).map_err(|error| Error::invalid(error.to_string()).within(&file))?;
        let case = |(number, line): (usize, &str)| {
            serde_json::from_str(line).map_err(|error| {
                let error = Error::invalid(format!("no result of a benchmark: {error}"));
                error
                    .within(format!("{file}, line {}", number + 1))
                    .help("such a file is the output of highwater dev bench in JSON")
            })
        };
        // standalone workloads have their own result format, with no rate to compare
        let is_report = |line: &str| {
            let line: serde_json::Value = serde_json::from_str(line).unwrap_or_default();
            STANDALONE.iter().any(|name| line["case"]["workload"] == *name)
        };
        let has_rate = |line: &str| !line.trim().is_empty() && !is_report(line);
        let lines = text.lines().enumerate().filter(|(_, line)| has_rate(line));
        Ok(Earlier(lines.map(case).collect::<Result<_>>()?))
    }

    /// Rows per second of wall-clock time that `case` had on as many workers.
    pub fn rows_per_second(&self, case: &Case) -> Option<f64> {
        let same = |earlier: &&EarlierCase| {
            let Case { processes, workers, .. } = earlier.case;
            (processes, workers) == (case.processes, case.workers) && earlier.case.is_same_work(case)
        };
        self.0.iter().find(same).map(|earlier| earlier.pipeline.rows_per_second.median)
    }
}
