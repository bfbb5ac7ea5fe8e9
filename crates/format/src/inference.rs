//! Infers columns from a sample of records in JSON or CSV.
//!
//! The sample is split and parsed by the format's reader, with the table's options, so an inferred column reads the values that it was
//! inferred from. Bad records are left to the run, unless they are most of the sample. A guess, or a field that gets no column, comes with a
//! warning.

mod connect;
mod csv;
mod json;
mod kind;

pub use connect::is_avro_change;
pub use json::changed_row;
pub use kind::Kind;

use crate::unmatched::list;
use crate::{BYTE_ORDER_MARK, Format, Framing, warn_once};
use highwater_core::error::{Error, Result};
use std::collections::BTreeMap;

/// The beginning of a file.
#[derive(Debug)]
pub struct SampledFile {
    /// The file as errors name it.
    pub place: String,
    /// Its first lines, each with a newline.
    pub text: Vec<u8>,
    /// True if the file has no more lines.
    pub is_whole: bool,
}

/// A record of a sample, and its place for errors.
struct Sampled<'a> {
    bytes: &'a [u8],
    place: String,
}

impl SampledFile {
    fn records(&self, framing: Framing) -> Vec<Sampled<'_>> {
        let mut rest = self.text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&self.text);
        let mut records = Vec::new();
        let mut line = 1;
        while let Some(frame) = framing.first(rest, self.is_whole) {
            if !framing.skips(frame.record) {
                records.push(Sampled { bytes: frame.record, place: format!("{}, line {line}", self.place) });
            }
            line += 1 + memchr::memchr_iter(b'\n', frame.record).count();
            rest = &rest[frame.length..];
        }
        records
    }
}

/// The columns of a sample.
#[derive(Debug, Default)]
pub struct Inferred {
    /// Their names and types; none if the records have no field names.
    pub columns: Vec<(String, Kind)>,
    /// What was guessed or left out, and why.
    pub warnings: Vec<String>,
}

impl Inferred {
    /// Infers the columns of `files` in `format`.
    ///
    /// # Errors
    /// If they have no records, or most are bad: then with the reader's reason for the first.
    pub fn from_files(files: &[SampledFile], format: &Format) -> Result<Inferred> {
        let records: Vec<Vec<Sampled>> = files.iter().map(|file| file.records(format.framing())).collect();
        if records.iter().all(Vec::is_empty) {
            return Err(Error::data("there are no records yet"));
        }
        match format {
            Format::Csv(settings) => csv::infer(&records, settings),
            _ => json::infer(records.into_iter().flatten().collect(), format),
        }
    }

    /// Infers the columns of `records` in `format`, which is `json` or `debezium-json`.
    ///
    /// # Errors
    /// If most are bad, with the reader's reason for the first.
    pub fn from_records(records: &[impl AsRef<[u8]>], format: &Format) -> Result<Inferred> {
        let records = records.iter().map(|record| Sampled { bytes: record.as_ref(), place: "a record".into() });
        json::infer(records.collect(), format)
    }

    /// Adds a warning for each reason that the type of a column, or of a part of one, is a guess.
    fn new(columns: Vec<(String, Kind)>, mut warnings: Vec<String>) -> Inferred {
        let mut guesses = BTreeMap::new();
        for (name, kind) in &columns {
            kind.collect_guesses(name, &mut guesses);
        }
        warnings.extend(guesses.iter().map(|(reason, paths)| format!("{}: {reason}", quoted_list(paths))));
        Inferred { columns, warnings }
    }

    /// Logs the warnings about `subject`, such as `table "t"`, once in this process.
    pub fn log_warnings(&self, subject: &str) {
        for warning in &self.warnings {
            warn_once(format!("inferring the columns of {subject}: {warning}"));
        }
    }
}

/// `names` in quotes, for a warning.
fn quoted_list(names: &[String]) -> String {
    let quoted: Vec<String> = names.iter().map(|name| format!("{name:?}")).collect();
    list(&quoted.iter().map(String::as_str).collect::<Vec<_>>())
}

/// The values of the good records among `results`.
///
/// # Errors
/// That of the first bad record, unless most are good.
fn good_records<T>(results: Vec<Result<T>>) -> Result<Vec<T>> {
    if results.iter().filter(|result| result.is_ok()).count() * 2 > results.len() {
        Ok(results.into_iter().flatten().collect())
    } else {
        results.into_iter().collect()
    }
}
