//! Infers columns from a sample of records in JSON or CSV.
//!
//! The sample is split and parsed by the format's reader, with the table's options, so an inferred column reads the values that it was
//! inferred from. Bad records are left to the run, unless they are most of the sample. A guess, or a field that gets no column, comes with a
//! warning.

mod connect;
mod csv;
mod decoder;
pub mod fields;
pub mod following;
pub mod growth;
mod json;
mod kind;
mod subject;
mod values;

pub use connect::is_avro_change;
pub(crate) use decoder::InferredDecoder;
pub use json::changed_row;
pub use kind::Kind;
pub use subject::{KEY_COLUMN, Subject, registered_columns};

use crate::unmatched::list;
use crate::{Format, warn_once};
use highwater_core::error::{Error, Result};
use highwater_core::text::without_mark;
use std::collections::{BTreeMap, BTreeSet};

/// A sample ends when it has this size, however few records it has.
pub const SAMPLE_BYTES_MAX: usize = 64 << 20;

/// The rules by which the fields of JSON get their types.
#[derive(Debug, Clone, Copy)]
pub enum Mode<'a> {
    /// Types that keep every value of the sample, as far as this use of the fields allows.
    Lossless(&'a Usage),
    /// The types of 0.3.0: every object is a ROW, and mixed values are texts.
    Legacy,
}

/// How the queries of a pipeline use names, of whichever table.
#[derive(Debug, Default)]
pub struct Usage {
    /// The names, in lower case, that occur other than as a whole item of a SELECT.
    pub computed: BTreeSet<String>,
    /// The keys that a MAP would be asked for by `value.name` and `value['name']`.
    pub members: BTreeSet<String>,
    /// True if a table is in Parquet, whose VARIANT has no numbers of more than 38 digits.
    pub has_parquet: bool,
    /// True if a field without a value is to be [`Kind::Null`], because it can get its column later.
    pub awaits_values: bool,
}

impl Usage {
    fn computes_with(&self, name: &str) -> bool {
        self.computed.contains(&name.to_lowercase())
    }
}

/// The beginning of a file.
#[derive(Debug)]
pub struct SampledFile {
    /// The file as errors name it.
    pub place: String,
    /// Its first records.
    pub text: Vec<u8>,
    /// True if the last record in `text` is complete.
    pub is_whole: bool,
}

/// A record of a sample, and its place for errors.
struct Sampled<'a> {
    bytes: &'a [u8],
    place: String,
}

impl SampledFile {
    fn records(&self, format: &Format) -> Vec<Sampled<'_>> {
        let framing = format.framing();
        let title_lines = format.title_lines();
        let first = |rest| {
            if format.is_json() {
                crate::json::framing::first(rest, self.is_whole)
            } else {
                framing.first(rest, self.is_whole)
            }
        };
        let mut rest = without_mark(&self.text);
        let mut records = Vec::new();
        rest = &rest[crate::csv::title_bytes(rest, title_lines).unwrap_or(rest.len())..];
        let mut line = 1 + title_lines;
        while let Some(frame) = first(rest) {
            if !framing.skips(frame.record) {
                records.push(Sampled { bytes: frame.record, place: format!("{}, line {line}", self.place) });
            }
            line += memchr::memchr_iter(b'\n', &rest[..frame.length]).count();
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
    pub fn from_files(files: &[SampledFile], format: &Format, mode: Mode) -> Result<Inferred> {
        let records: Vec<Vec<Sampled>> = files.iter().map(|file| file.records(format)).collect();
        if records.iter().all(Vec::is_empty) {
            return Err(Error::data("there are no records yet"));
        }
        match format {
            Format::Csv(settings) => csv::infer(&records, settings),
            _ => json::infer(records.into_iter().flatten().collect(), format, mode),
        }
    }

    /// Infers the columns of `records` in `format`, which is `json` or `debezium-json`.
    ///
    /// # Errors
    /// If most are bad, with the reader's reason for the first.
    pub fn from_records(records: &[impl AsRef<[u8]>], format: &Format, mode: Mode) -> Result<Inferred> {
        let records = records.iter().map(|record| Sampled { bytes: record.as_ref(), place: "a record".into() });
        json::infer(records.collect(), format, mode)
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
