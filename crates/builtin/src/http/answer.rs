//! Decodes the answer to a lookup like a message of a topic: it may have several records, and `on_error` applies to each.

use arrow::array::BinaryArray;
use highwater_connector::Options;
use highwater_connector::bad::{MAX_SHARE, ON_ERROR, OnError, Origin, Refused};
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use highwater_core::text::without_mark;
use highwater_format::bad_records::{Decoding, OnBad, decode_with_policy};
use highwater_format::{Decode, Format};

/// The advice for an error that concerns only one key.
pub(super) const SKIP_ADVICE: &str = "to go on without a match for such keys, set 'on_error' = 'skip'";

/// What a service has answered for one key.
pub(super) enum Answer {
    /// The key has no rows.
    Missing,
    Body(Vec<u8>),
    /// A failure that says nothing about other keys.
    Bad(Error),
}

/// Reads `on_error` of a lookup table.
pub(super) fn on_bad(options: &Options) -> Result<OnBad> {
    let OnError { on_bad, dead_letters, share_max } = OnError::of(options)?;
    if dead_letters.is_some() {
        let error = options.wrong(&ON_ERROR, "a lookup table has no dead letters");
        return Err(error.help("write 'skip', and send the rows without a match to that table with a LEFT JOIN"));
    }
    if share_max.is_some() {
        let error = options.wrong(&MAX_SHARE, "a lookup table does not limit its share of bad answers");
        return Err(error.help("leave the option out, and watch the metric highwater_step_bad_records_total"));
    }
    Ok(on_bad)
}

/// Decodes the answers of one client, and collects the bad ones that the table tolerates.
pub(super) struct AnswerReader {
    pub(super) format: Format,
    pub(super) decoder: Box<dyn Decode>,
    pub(super) on_bad: OnBad,
    /// True if the PRIMARY KEY promises at most one row for a key. The planner relies on that.
    pub(super) is_unique: bool,
    pub(super) refused: Vec<Refused>,
}

impl AnswerReader {
    /// The rows of `answer`, without the columns of the key; none if it has no match. `place` names the request.
    pub(super) fn read(&mut self, answer: Answer, place: &str) -> Result<Option<Batch>> {
        let body = match answer {
            Answer::Missing => return Ok(None),
            Answer::Bad(error) => return self.refuse(error, None, place),
            Answer::Body(body) => body,
        };
        let records = self.records(&body);
        self.decoder.prepare(&records)?;
        let decoding = Decoding { decoder: self.decoder.as_mut(), records: &records };
        let decoded = decode_with_policy(decoding, self.on_bad).map_err(|bad| {
            let help = if self.on_bad.is_tolerant() {
                SKIP_ADVICE
            } else {
                "check the columns and the 'format', or set 'on_error' to 'null' or 'skip'"
            };
            Error::data(format!("the answer cannot be read: {}", bad.reason)).help(help)
        })?;
        self.refused.extend(Refused::all(decoded.bad, |at| (Some(records.value(at).to_vec()), origin(place))));

        let count = decoded.rows.num_rows();
        if self.is_unique && count > 1 {
            let error = Error::data(format!("the answer has {count} rows, but the PRIMARY KEY allows only one"));
            return self.refuse(
                error.help("if a key can have several rows, remove the lookup table's PRIMARY KEY"),
                Some(body),
                place,
            );
        }
        Ok(Some(decoded.rows))
    }

    fn records(&self, body: &[u8]) -> BinaryArray {
        let message = match self.format {
            Format::Json(_) => without_mark(body).trim_ascii(),
            Format::Csv(_) | Format::Raw => body.trim_ascii(),
            // In a binary format, the bytes of white space are data.
            _ => body,
        };
        BinaryArray::from_vec(self.format.message_splitter()(message).unwrap_or_else(|| vec![message]))
    }

    /// Fails with `error`, unless the table tolerates bad answers. Then the key has no match.
    fn refuse(&mut self, error: Error, record: Option<Vec<u8>>, place: &str) -> Result<Option<Batch>> {
        if !self.on_bad.is_tolerant() {
            return Err(error);
        }
        self.refused.push(Refused { record, reason: error.to_string(), origin: origin(place) });
        Ok(None)
    }
}

fn origin(place: &str) -> Origin {
    Origin { place: place.to_owned(), ..Origin::default() }
}
