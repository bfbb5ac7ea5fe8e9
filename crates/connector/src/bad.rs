//! Bad records: the options for them, and their form as dead letters.

use crate::{OptionSpec, Options, Preset, Takes};
use arrow::array::{Array, ArrayRef, BinaryArray, Int32Array, Int64Array, StringArray};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use highwater_core::batch::{Batch, batch_of};
use highwater_core::error::{Error, Result, nearest};
use highwater_format::bad_records::{DecodedRows, Decoding, OnBad, decode_with_policy};
use highwater_format::{BadRecord, Decode};
use std::sync::{Arc, LazyLock};

/// `on_error`: what a table does with a record that cannot be read.
pub const ON_ERROR: OptionSpec = OptionSpec::reading(
    "on_error",
    Takes::Form("what to do with a bad record"),
    Preset::Is("fail"),
    "how to handle a record that cannot be read: `fail` stops the pipeline, `skip` drops the record, `null` uses NULL for unreadable fields, `null_or_skip` also drops a record that is wholly unreadable, and `dead_letter(t)` sends the record to table `t`",
);

/// `on_error.max-share`: the share of bad records above which the pipeline fails.
pub const MAX_SHARE: OptionSpec = OptionSpec::reading(
    "on_error.max-share",
    Takes::Real,
    Preset::None("any share"),
    "the share of bad records, from 0 to 1, above which the pipeline fails; counted by each worker after its first 1000 records",
);

/// Treatment of a table's bad records, by its options.
#[derive(Debug, Clone, PartialEq)]
pub struct OnError {
    /// The treatment of each bad record.
    pub on_bad: OnBad,
    /// The table that takes skipped records as dead letters, if there is one.
    pub dead_letters: Option<String>,
    /// See [`MAX_SHARE`].
    pub share_max: Option<f64>,
}

impl OnError {
    /// Reads the options of a table.
    pub fn of(options: &Options) -> Result<OnError> {
        let text = options.required(&ON_ERROR)?.trim();
        let dead_letters = text.strip_prefix("dead_letter(").and_then(|rest| rest.strip_suffix(')'));
        let dead_letters =
            dead_letters.map(|table| table.trim().trim_matches('\'').to_owned()).filter(|table| !table.is_empty());
        let on_bad = match text {
            "fail" => OnBad::Fail,
            "skip" => OnBad::LeaveOut,
            "null" => OnBad::Null,
            "null_or_skip" => OnBad::NullOrLeaveOut,
            _ if dead_letters.is_some() => OnBad::LeaveOut,
            _ => {
                let error = Error::invalid(format!("'{text}' is not a way to treat a bad record"));
                let policies = ["fail", "skip", "null", "null_or_skip", "dead_letter"];
                return Err(options.value_error(
                    &ON_ERROR,
                    match nearest(text.split('(').next().unwrap_or(text), policies) {
                        Some("dead_letter") => error.help("write dead_letter(t), where t is a table"),
                        Some(near) => error.help(format!("did you mean '{near}'?")),
                        None => error.help("there are fail, skip, null, null_or_skip and dead_letter(t)"),
                    },
                ));
            }
        };
        let share_max = options.if_given(&MAX_SHARE, Options::real)?;
        match share_max {
            Some(share) if !(0.0..=1.0).contains(&share) => {
                Err(options.wrong(&MAX_SHARE, format!("{share} is not from 0 to 1")))
            }
            _ => Ok(OnError { on_bad, dead_letters, share_max }),
        }
    }
}

/// A bad record: it has no row, or a row in which some values are NULL because they could not be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refused {
    /// The record's bytes, if they are still in memory.
    pub record: Option<Vec<u8>>,
    /// The error.
    pub reason: String,
    /// The record's origin.
    pub origin: Origin,
}

/// The place from which a record was read.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Origin {
    /// The place in words: `topic "words", partition 2, offset 17`.
    pub place: String,
    /// The topic, if there is one.
    pub topic: Option<String>,
    /// The topic's partition.
    pub partition: Option<i32>,
    /// The offset in the partition.
    pub offset: Option<i64>,
}

/// The columns of a dead letter.
pub static DEAD_LETTER: LazyLock<SchemaRef> = LazyLock::new(|| {
    let field = |name, data_type, nullable| Field::new(name, data_type, nullable);
    Arc::new(Schema::new(vec![
        field("record", DataType::Binary, true),
        field("reason", DataType::Utf8, false),
        field("source", DataType::Utf8, false),
        field("place", DataType::Utf8, false),
        field("topic", DataType::Utf8, true),
        field("partition", DataType::Int32, true),
        field("offset", DataType::Int64, true),
    ]))
});

/// The further columns of a dead letter, with which its record can be replayed. A plan has only those that the table of dead letters
/// declares, so that the others do not change its fingerprint.
pub static RECORD_METADATA: LazyLock<SchemaRef> = LazyLock::new(|| {
    let name = Field::new("key", DataType::Utf8, false);
    let value = Field::new("value", DataType::Binary, true);
    Arc::new(Schema::new(vec![
        Field::new("key", DataType::Binary, true),
        Field::new_map("headers", "entries", name, value, false, true),
        Field::new("timestamp", DataType::Timestamp(TimeUnit::Microsecond, Some("+00:00".into())), true),
    ]))
});

/// Turns the bad records of table `source` into dead letters: rows of [`DEAD_LETTER`].
pub fn dead_letters(source: &str, refused: &[Refused]) -> Result<Batch> {
    let columns: Vec<ArrayRef> = vec![
        Arc::new(refused.iter().map(|bad| bad.record.as_deref()).collect::<BinaryArray>()),
        Arc::new(StringArray::from_iter_values(refused.iter().map(|bad| &bad.reason))),
        Arc::new(StringArray::from_iter_values(refused.iter().map(|_| source))),
        Arc::new(StringArray::from_iter_values(refused.iter().map(|bad| &bad.origin.place))),
        Arc::new(refused.iter().map(|bad| bad.origin.topic.as_deref()).collect::<StringArray>()),
        Arc::new(refused.iter().map(|bad| bad.origin.partition).collect::<Int32Array>()),
        Arc::new(refused.iter().map(|bad| bad.origin.offset).collect::<Int64Array>()),
    ];
    batch_of(Arc::clone(&DEAD_LETTER), columns, refused.len())
}

impl Refused {
    /// Adds bytes and origin to the `bad` records of a poll; `known` returns both for the n-th record.
    pub fn all(bad: Vec<BadRecord>, known: impl Fn(usize) -> (Option<Vec<u8>>, Origin)) -> Vec<Refused> {
        let refused = |bad: BadRecord| {
            let (record, origin) = known(bad.index);
            Refused { record, reason: bad.reason, origin }
        };
        bad.into_iter().map(refused).collect()
    }
}

/// For each row of a poll, the record that it was decoded from; and the bad records, which have no row.
#[derive(Debug, Default)]
pub struct RecordMap {
    /// For each row the index of its record; none if every record has a row.
    kept: Option<Vec<usize>>,
    bad: Vec<BadRecord>,
}

impl RecordMap {
    /// Separates the decoded rows from the bad records.
    pub fn of(decoded: DecodedRows) -> (Batch, RecordMap) {
        (decoded.rows, RecordMap { kept: decoded.kept, bad: decoded.bad })
    }

    /// Index of the record from which row `row` was read.
    pub fn record_of(&self, row: usize) -> usize {
        self.kept.as_ref().and_then(|kept| kept.get(row).copied()).unwrap_or(row)
    }

    /// For each row, the position of its record. `position_of` returns that of each of the poll's `records`.
    pub fn positions(&self, records: usize, position_of: impl Fn(usize) -> u64) -> Vec<u64> {
        match &self.kept {
            Some(kept) => kept.iter().copied().map(position_of).collect(),
            None => (0..records).map(position_of).collect(),
        }
    }

    /// The bad records. A second call returns none.
    pub fn take_bad(&mut self) -> Vec<BadRecord> {
        std::mem::take(&mut self.bad)
    }
}

/// A decoder that treats bad records as the table's options say. If they do not end the pipeline, it keeps the last records
/// until [`RecordDecoder::forget`]: a worker has thousands of decoders.
pub struct RecordDecoder {
    decoder: Box<dyn Decode>,
    on_bad: OnBad,
    records: Option<BinaryArray>,
    record_map: RecordMap,
}

impl RecordDecoder {
    /// Wraps `decoder` for a table that treats bad records by `on_bad`.
    pub fn new(decoder: Box<dyn Decode>, on_bad: OnBad) -> Self {
        RecordDecoder { decoder, on_bad, records: None, record_map: RecordMap::default() }
    }

    /// Decodes `records`. Skipped records have no row.
    ///
    /// # Errors
    /// The first bad record, if bad records end the pipeline.
    pub fn decode(&mut self, records: BinaryArray) -> Result<Batch, BadRecord> {
        self.decode_by(records, self.on_bad)
    }

    /// Decodes `records` if all are good.
    pub fn try_decode(&mut self, records: BinaryArray) -> Option<Batch> {
        self.decode_by(records, OnBad::Fail).ok()
    }

    fn decode_by(&mut self, records: BinaryArray, on_bad: OnBad) -> Result<Batch, BadRecord> {
        let decoded = decode_with_policy(Decoding { decoder: self.decoder.as_mut(), records: &records }, on_bad)?;
        let (rows, record_map) = RecordMap::of(decoded);
        self.record_map = record_map;
        self.records = self.on_bad.is_tolerant().then_some(records);
        Ok(rows)
    }

    /// True if `record`, the first of a file, names the columns of those that follow, see [`Decode::header`].
    pub fn header(&mut self, record: &[u8]) -> Result<bool> {
        self.decoder.header(record)
    }

    /// True if a stray quote has joined the lines of `record`, see [`Decode::joins_records`].
    pub fn joins_records(&self, record: &[u8]) -> bool {
        self.decoder.joins_records(record)
    }

    /// Frees the last records.
    pub fn forget(&mut self) {
        (self.records, self.record_map) = (None, RecordMap::default());
    }

    /// The rows and the bad records of the last call of `decode`.
    pub fn record_map(&self) -> &RecordMap {
        &self.record_map
    }

    /// The bytes of record `at`; none if it was freed or is NULL.
    pub fn record(&self, at: usize) -> Option<Vec<u8>> {
        let records = self.records.as_ref().filter(|records| at < records.len() && records.is_valid(at))?;
        Some(records.value(at).to_vec())
    }

    /// The bad records among the last ones. A second call returns none.
    pub fn take_bad(&mut self) -> Vec<BadRecord> {
        self.record_map.take_bad()
    }
}
