//! One-time repairs that a user asks of a start: to skip a record, and to reset the watermark of a table (ADR 77).
//!
//! Both are short texts, so that they pass unchanged from an error through the command line and the cluster's log to the run.

use crate::suspect::Skip;
use highwater_checkpoint::manifest::Manifest;
use highwater_connector::{Phase, Source};
use highwater_core::error::{Error, Result, nearest};
use highwater_core::time::{Micros, Rewind, Watermark, format_micros};
use highwater_plan::{Plan, SourceStep, StepId};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

/// The number of hex digits by which a [`RecordId`] names its split.
const DIGEST_LENGTH: usize = 8;

/// The repairs of a start.
#[derive(Debug, Clone, Default)]
pub struct Repairs {
    /// The records to leave out, from now on and whenever they are read again.
    pub skips: Vec<RecordId>,
    /// The tables whose watermarks are lowered.
    pub resets: Vec<WatermarkReset>,
    /// The command line that skips a record of this pipeline once `--skip-record` is added to it. Without one, errors do not advise that.
    pub command: Option<String>,
}

/// Identifies a record of a source: `clicks:3fa29c1e:17`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordId {
    /// The table.
    pub table: String,
    /// The [digest](split_digest) of its split.
    pub split: String,
    /// Its position in that split.
    pub position: u64,
}

/// A request to lower the watermark of a table: `clicks`, or `clicks@2026-03-01T12:00:00Z`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatermarkReset {
    /// The table.
    pub table: String,
    /// The new watermark. Without it, the table gets that of a row from the time of the checkpoint.
    pub to: Option<Micros>,
}

/// A short name for `split` of `source`, which is the same in every run.
pub fn split_digest(source: &dyn Source, split: &str) -> String {
    let name = source.stable_name(split);
    blake3::hash(name.as_deref().unwrap_or(split).as_bytes()).to_hex()[..DIGEST_LENGTH].to_owned()
}

/// True if the next run finds the same record at each position of `split`. A snapshot, a pipe and a webhook count anew.
pub fn has_stable_positions(source: &dyn Source, split: &str) -> bool {
    source.can_reread(split)
        || (source.log().is_some() && !matches!(source.phase(split), Phase::Snapshot | Phase::ResumableSnapshot))
}

impl RecordId {
    /// The entry by which sources leave the record out.
    pub fn to_skip(&self) -> Skip {
        let RecordId { table, split, position } = self.clone();
        Skip { table, split, position, reason: "it was skipped by a repair".to_owned() }
    }

    /// The record's split in words, and whether `checkpoint` has read past the record. `None` if that has no such split.
    fn find(&self, step: &SourceStep, checkpoint: &Manifest) -> Option<(String, bool)> {
        let source = step.source.as_ref();
        let splits =
            checkpoint.sources.iter().filter(|saved| saved.table == self.table).flat_map(|saved| &saved.splits);
        let splits = Vec::from_iter(splits.filter(|split| split_digest(source, split.start.id()) == self.split));
        let name = splits.first()?.start.id();
        // The parts of a file of lines share their digest, and only one of them has the record.
        let is_read =
            splits.iter().all(|split| split.watermark == Watermark::END || split.start.position > Some(self.position));
        Some((source.describe(name).unwrap_or_else(|| "the log of changes".to_owned()), is_read))
    }
}

impl Repairs {
    /// Reads the values of `--skip-record` and of `--reset-watermark`.
    pub fn parse(skips: &[String], resets: &[String]) -> Result<Self> {
        Ok(Repairs {
            skips: skips.iter().map(|text| text.parse()).collect::<Result<_, String>>().map_err(Error::invalid)?,
            resets: resets.iter().map(|text| text.parse()).collect::<Result<_, String>>().map_err(Error::invalid)?,
            command: None,
        })
    }

    /// Refuses repairs of tables that `plan` does not read, and resets of tables whose rows do not make their watermark.
    pub fn check(&self, plan: &Plan) -> Result<()> {
        for record in &self.skips {
            find_source(plan, &record.table)?;
        }
        for WatermarkReset { table, .. } in &self.resets {
            let (_, step) = find_source(plan, table)?;
            if step.time.is_none() || step.by_processing_time() {
                return Err(Error::invalid(format!(
                    "table \"{table}\" has no event time, so it has no watermark to reset"
                ))
                .help("name a table with a WATERMARK clause"));
            }
        }
        Ok(())
    }

    /// Adds the records that are still to come to the skips of `beginning`, which continues `checkpoint`. Returns a sentence for each record.
    /// It is an error for one that has been read: that is in the results, so replays have to find it.
    pub(crate) fn add_skips(
        &self,
        plan: &Plan,
        checkpoint: Option<&Manifest>,
        skips: &mut Vec<Skip>,
        reread: &BTreeSet<StepId>,
    ) -> Vec<Result<String>> {
        let add = |record: &RecordId| {
            let (id, step) = find_source(plan, &record.table)?;
            let RecordId { table, position, .. } = record;
            let is_known = skips.contains(&record.to_skip());
            let subject = match checkpoint.and_then(|checkpoint| record.find(step, checkpoint)) {
                Some((_, true)) if is_known => return Ok(format!("record {record} has been skipped already")),
                Some((split, true)) if !reread.contains(&id) => {
                    return Err(Error::invalid(format!(
                        "record {record} is not skipped: the pipeline has read {split} past it"
                    ))
                    .help("only a start that reads the table again can leave it out"));
                }
                Some((split, _)) => format!("the record at position {position} of {split}"),
                None => format!("record {record}"),
            };

            skips.extend((!is_known).then(|| record.to_skip()));
            let effect = if step.bad.dead_letters { "becomes a dead letter" } else { "is lost" };
            Ok(format!("table \"{table}\" skips {subject}, which {effect}"))
        };
        self.skips.iter().map(add).collect()
    }

    /// The advice to skip `record`, if users can ask for that.
    pub fn advise_skip(&self, record: &RecordId) -> Option<String> {
        let command = self.command.as_ref()?;
        Some(format!(
            "`{command} --skip-record {}` skips only this record, which loses it",
            shell_word(&record.to_string())
        ))
    }
}

/// `text` as one word of a shell's command line.
pub fn shell_word(text: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "_-+./:=@,".contains(letter);
    if !text.is_empty() && text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

fn find_source<'a>(plan: &'a Plan, table: &str) -> Result<(StepId, &'a SourceStep)> {
    plan.sources().find(|(_, step)| step.table == table).ok_or_else(|| {
        let tables = BTreeSet::from_iter(plan.sources().map(|(_, step)| step.table.as_str()));
        let advice = match nearest(table, tables.iter().copied()) {
            Some(near) => format!("did you mean \"{near}\"?"),
            None => format!("it reads {}", Vec::from_iter(tables).join(", ")),
        };
        Error::invalid(format!("the pipeline reads no table \"{table}\"")).help(advice)
    })
}

impl FromStr for RecordId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let (rest, position) = text.rsplit_once(':')?;
            let (table, split) = rest.rsplit_once(':')?;
            let is_digest =
                split.len() == DIGEST_LENGTH && split.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
            let record =
                RecordId { table: table.to_owned(), split: split.to_owned(), position: position.parse().ok()? };
            (is_digest && !table.is_empty()).then_some(record)
        };
        parse().ok_or_else(|| {
            format!("'{text}' names no record: copy the name from the record's error, such as clicks:3fa29c1e:17")
        })
    }
}

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.table, self.split, self.position)
    }
}

impl FromStr for WatermarkReset {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.rsplit_once('@').map(|(table, time)| (table, time.parse())) {
            None if !text.is_empty() => Ok(WatermarkReset { table: text.to_owned(), to: None }),
            Some((table, Ok(Rewind::Since(time)))) => Ok(WatermarkReset { table: table.to_owned(), to: Some(time) }),
            _ => {
                Err(format!("'{text}' is neither a table nor a table with a time, such as clicks@2026-03-01T12:00:00Z"))
            }
        }
    }
}

impl fmt::Display for WatermarkReset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.table)?;
        self.to.map_or(Ok(()), |time| write!(f, "@{}", format_micros(time)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repairs_are_read_as_they_are_written() {
        for text in ["clicks:3fa29c1e:17", "a:b c:00000000:0"] {
            assert_eq!(text.parse::<RecordId>().unwrap().to_string(), text);
        }
        for text in ["clicks", "clicks@2026-03-01T12:00:00.000000Z"] {
            assert_eq!(text.parse::<WatermarkReset>().unwrap().to_string(), text);
        }
        for text in ["clicks:0:17", "clicks:3fa29c1e:-1", ":3fa29c1e:17", "17"] {
            assert!(text.parse::<RecordId>().is_err(), "{text}");
        }
        for text in ["", "clicks@noon", "clicks@beginning"] {
            assert!(text.parse::<WatermarkReset>().is_err(), "{text}");
        }
    }

    #[test]
    fn words_are_quoted_only_if_a_shell_would_change_them() {
        assert_eq!(["a/b.sql", "it's", ""].map(shell_word), ["a/b.sql", r"'it'\''s'", "''"]);
    }
}
