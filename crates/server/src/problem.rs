//! API errors: problem details (RFC 9457) with the same messages as on the command line.

use highwater_core::error::{Cause, Error, ErrorKind, Excerpt};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Why a request failed, or a pipeline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Problem {
    /// Kind of the problem: `invalid` and `not_found` are to be mended by the caller, `data` in the input, `unavailable` may pass; `fenced`: another one has
    /// taken over; `corrupt`: stored bytes are damaged; `internal` is a bug
    pub title: String,
    /// HTTP status
    pub status: u16,
    /// The message, with its places
    pub detail: String,
    /// Advice
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub help: Option<String>,
    /// The place in the definition
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<Place>,
    /// Further mistakes in the same definition
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub also: Vec<Mistake>,
    /// The particular reason, for some problems: `{"type": "unknown_column"}`. Unlike the texts, its names do not change
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub cause: Option<Cause>,
    /// The sink table that the problem is about
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sink: Option<String>,
}

/// Another mistake in a definition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Mistake {
    /// The message, with its places
    pub detail: String,
    /// Advice
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub help: Option<String>,
    /// The place in the definition
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<Place>,
}

/// A place in a definition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Place {
    /// Name of the file
    pub file: String,
    /// Number of the line, from 1
    pub line: usize,
    /// First column, in characters from 1
    pub column: usize,
    /// Length in characters
    pub length: usize,
    /// The line
    pub text: String,
}

const TITLES: [(ErrorKind, &str, u16); 7] = [
    (ErrorKind::Internal, "internal", 500),
    (ErrorKind::NotFound, "not_found", 404),
    (ErrorKind::Invalid, "invalid", 422),
    (ErrorKind::Data, "data", 422),
    (ErrorKind::Unavailable, "unavailable", 503),
    (ErrorKind::Fenced, "fenced", 409),
    (ErrorKind::Corrupt, "corrupt", 500),
];

impl Mistake {
    fn of(error: &Error) -> Self {
        let place = error.excerpt();
        let mut detail = error.to_string();
        if let Some(place) = place {
            detail = detail.replacen(&format!("{place}: "), "", 1);
        }
        let place = place.map(|Excerpt { file, line, column, length, text }| Place {
            file: file.clone(),
            line: *line,
            column: *column,
            length: *length,
            text: text.clone(),
        });
        Mistake { detail, help: error.advice().map(str::to_owned), place }
    }

    fn into_error(self, kind: ErrorKind) -> Error {
        let mut error = Error::new(kind, self.detail);
        if let Some(Place { file, line, column, length, text }) = self.place {
            error = error.at(Excerpt { file, line, column: column.max(1), length: length.max(1), text });
        }
        match self.help {
            Some(help) => error.help(help),
            None => error,
        }
    }
}

impl Problem {
    /// Converts `error`.
    pub fn of(error: &Error) -> Self {
        let (_, title, status) = TITLES.iter().find(|(kind, ..)| *kind == error.kind()).unwrap_or(&TITLES[0]);
        let mut diagnostics = error.each().map(Mistake::of);
        let Mistake { detail, help, place } = diagnostics.next().expect("an error is one of its mistakes");
        Problem {
            title: (*title).to_owned(),
            status: *status,
            detail,
            help,
            place,
            also: diagnostics.collect(),
            cause: error.cause(),
            sink: error.sink().map(str::to_owned),
        }
    }

    /// This problem with another HTTP status.
    pub fn with_status(self, status: u16) -> Self {
        Problem { status, ..self }
    }

    /// The error that the command line reports.
    pub fn into_error(self) -> Error {
        let kind =
            TITLES.iter().find(|(_, title, _)| *title == self.title).map_or(ErrorKind::Internal, |found| found.0);
        let first = Mistake { detail: self.detail, help: self.help, place: self.place }.into_error(kind);
        let first = self.cause.into_iter().fold(first, Error::with_cause);
        let first = self.sink.into_iter().fold(first, Error::of_sink);
        let errors = std::iter::once(first).chain(self.also.into_iter().map(|mistake| mistake.into_error(kind)));
        Error::join(errors.collect()).expect("there is at least one")
    }

    /// Replaces `from` by `to` in all texts, so that they show the definition's original file name.
    pub fn renamed(mut self, from: &str, to: &str) -> Self {
        let rename = |text: &mut String| *text = text.replace(from, to);
        let also = self.also.iter_mut().map(|of| (&mut of.detail, &mut of.help, &mut of.place));
        for (detail, help, place) in std::iter::once((&mut self.detail, &mut self.help, &mut self.place)).chain(also) {
            rename(detail);
            help.iter_mut().for_each(rename);
            place.iter_mut().for_each(|place| rename(&mut place.file));
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_core::error::report;

    #[test]
    fn problem_converts_back_to_the_same_error() {
        let at =
            |line| Excerpt { file: "/x/p.sql".into(), line, column: 8, length: 5, text: "SELECT colour FROM t".into() };
        let first = Error::invalid("there is no column 'colour'").help("did you mean 'color'?").at(at(3));
        let second = Error::invalid("there is no column 'colour'").at(at(5)).within("view \"v\"");
        let error = Error::join(vec![first, second]).unwrap();
        let problem = Problem::of(&error);
        assert_eq!((problem.status, problem.detail.as_str()), (422, "there is no column 'colour'"));
        let sent: Problem = serde_json::from_str(&serde_json::to_string(&problem).unwrap()).unwrap();
        assert_eq!(report(&sent.clone().into_error(), false), report(&error, false));
        let renamed = sent.renamed("/x/p.sql", "p.sql");
        assert_eq!(renamed.place.unwrap().file, "p.sql");
    }

    #[test]
    fn cause_survives_json_and_an_unknown_one_is_read() {
        let cause = Cause::RefusedRecords { checkpoint: 7 };
        let mut json =
            serde_json::to_value(Problem::of(&Error::data("no").with_cause(cause).within_sink("t"))).unwrap();
        let read = |json: &serde_json::Value| Problem::deserialize(json).unwrap().into_error();
        assert_eq!((read(&json).cause(), read(&json).sink()), (Some(cause), Some("t")));
        json["cause"] = serde_json::json!({ "type": "of_a_later_release", "rows": 1 });
        assert_eq!(read(&json).cause(), Some(Cause::Other));
    }
}
