//! The error type: what went wrong, where, and what the caller should do next.
//!
//! An [`Error`] is one sentence about the cause, the places it passed on its way up (outermost first when printed), and a [`ErrorKind`]
//! that determines what to do. Code that must know more asks for its [`Cause`].
//!
//! Text is lower case and has no full stop, so that places and cause read as one line:
//! `sink "counts": topic "counts", partition 3: message too large`. An error about a text has an [`Excerpt`] of it, and may carry further
//! errors in the same text; [`report()`] shows all of it.

mod cause;
pub mod poison;
pub mod report;

pub use cause::Cause;
pub use report::report;

use std::fmt;
use std::sync::Arc;

/// The crate's result.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Kind of an error: it tells the caller what to do next. A kind is added only when a caller would act differently.
#[non_exhaustive]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The definition or the call is wrong. Fix it; a retry fails the same way.
    Invalid,
    /// The pipeline, node or version that a request names does not exist.
    NotFound,
    /// The input holds something that the definition does not allow. Fix the data or the definition.
    Data,
    /// An external service, file or peer did not respond. Check it, then restart.
    Unavailable,
    /// Stored bytes are not what was written. Stop, and overwrite nothing.
    Corrupt,
    /// A newer run owns this pipeline, or a peer failed to prove its identity. Exit.
    Fenced,
    /// A bug in Highwater.
    Internal,
}

/// A place in a text, and the line that it is in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Excerpt {
    /// The name of the file.
    pub file: String,
    /// Number of the line, from 1.
    pub line: usize,
    /// Column at which the place starts, in characters from 1.
    pub column: usize,
    /// Length of the place in characters, at least 1.
    pub length: usize,
    /// The text of the line.
    pub text: String,
}

impl Excerpt {
    /// The text between double quotes at the place, if it has them.
    pub fn quoted(&self) -> Option<String> {
        let place: String = self.text.chars().skip(self.column - 1).take(self.length).collect();
        Some(place.strip_prefix('"')?.strip_suffix('"')?.to_owned())
    }
}

impl fmt::Display for Excerpt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.file, self.line, self.column)
    }
}

/// An error: a cause, with the context in which it happened.
#[derive(Clone)]
pub struct Error {
    kind: ErrorKind,
    gap: Option<Gap>,
    external: bool,
    replan: bool,
    /// Boxed, because every `Result` is as large as its error.
    facts: Option<Box<Facts>>,
    message: Box<str>,
    /// Innermost first: each module that the error crosses pushes one.
    places: Box<[String]>,
    excerpt: Option<Box<Excerpt>>,
    help: Option<Box<str>>,
    /// Other errors in the same text.
    also: Box<[Error]>,
    source: Option<Arc<dyn std::error::Error + Send + Sync>>,
}

/// What only few errors have.
#[derive(Clone, Default)]
struct Facts {
    cause: Option<Cause>,
    position: Option<u64>,
    sink: Option<String>,
}

/// The tables whose changes are missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Gap {
    Table,
    Log,
}

impl Error {
    /// An error of `kind` with `message`.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Error {
            kind,
            gap: None,
            external: false,
            replan: false,
            facts: None,
            message: message.into().into(),
            places: Box::default(),
            excerpt: None,
            help: None,
            also: Box::default(),
            source: None,
        }
    }

    /// The definition or the call is wrong.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Invalid, message)
    }

    /// The definition is valid SQL, but uses something that the engine lacks.
    pub fn unsupported(message: impl Into<String>) -> Self {
        Self::invalid(message).with_cause(Cause::Unsupported)
    }

    /// A database's log lacks changes of a table, which a new snapshot would find. Its kind is [`ErrorKind::Invalid`].
    pub fn gap(message: impl Into<String>) -> Self {
        Error { gap: Some(Gap::Table), ..Self::invalid(message) }
    }

    /// The run cannot continue with its plan, because a mirrored database has changed. A supervisor starts the next run at once, and
    /// counts no failure. Its kind is [`ErrorKind::Unavailable`].
    pub fn replan(message: impl Into<String>) -> Self {
        Error { replan: true, ..Self::unavailable(message) }
    }

    /// True if it was made by [`Error::replan`].
    pub fn is_replan(&self) -> bool {
        self.replan
    }

    /// The input holds something that the definition does not allow.
    pub fn data(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Data, message)
    }

    /// An external service, file or peer did not answer.
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unavailable, message)
    }

    /// Stored bytes are not what was written, or are gone.
    pub fn corrupt(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Corrupt, message)
    }

    /// A bug in Highwater: something that the code rules out has happened.
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Internal, message)
    }

    /// Adds context: `step "count"`, `topic "words", partition 2, offset 17`.
    pub fn within(mut self, place: impl Into<String>) -> Self {
        self.places = self.places.into_iter().chain([place.into()]).collect();
        self
    }

    /// Says that the error is about the record at `position` of a split, and that the split can continue behind that record.
    #[must_use]
    pub fn at_position(mut self, position: u64) -> Self {
        self.facts.get_or_insert_default().position = Some(position);
        self
    }

    /// The position that was given to [`Error::at_position`].
    pub fn position(&self) -> Option<u64> {
        self.facts.as_ref()?.position
    }

    /// Sets the reason that a caller may act on.
    #[must_use]
    pub fn with_cause(mut self, cause: Cause) -> Self {
        self.facts.get_or_insert_default().cause = Some(cause);
        self
    }

    /// The reason that was given to [`Error::with_cause`].
    pub fn cause(&self) -> Option<Cause> {
        self.facts.as_ref()?.cause
    }

    /// Says that the error is about the sink `table`, unless it is about another already. The text stays as it is.
    #[must_use]
    pub fn of_sink(mut self, table: impl Into<String>) -> Self {
        self.facts.get_or_insert_default().sink.get_or_insert_with(|| table.into());
        self
    }

    /// As [`Error::of_sink`], and adds the table to the places.
    #[must_use]
    pub fn within_sink(self, table: &str) -> Self {
        self.of_sink(table).within(format!("table \"{table}\""))
    }

    /// The table that was given to [`Error::of_sink`].
    pub fn sink(&self) -> Option<&str> {
        self.facts.as_ref()?.sink.as_deref()
    }

    /// Puts the subject of the message before it: `option 'rows'`.
    pub fn about(mut self, what: impl fmt::Display) -> Self {
        self.message = format!("{what}: {}", self.message).into();
        self
    }

    /// Adds the place in a text that the error is about.
    pub fn at(mut self, excerpt: Excerpt) -> Self {
        self = self.within(excerpt.to_string());
        self.excerpt.get_or_insert_with(|| Box::new(excerpt));
        self
    }

    /// Adds advice, which is shown on a line of its own.
    pub fn help(mut self, advice: impl Into<String>) -> Self {
        self.help = Some(advice.into().into());
        self
    }

    /// Joins `errors` into one, in the order of their places in the text and without duplicates. None if there are none.
    pub fn join(errors: Vec<Error>) -> Option<Self> {
        let flatten = |mut error: Error| {
            let also = std::mem::take(&mut error.also);
            std::iter::once(error).chain(also)
        };
        let mut all: Vec<Error> = errors.into_iter().flat_map(flatten).collect();
        all.sort_by_key(|error| error.excerpt().map_or((usize::MAX, 0), |place| (place.line, place.column)));
        all.dedup_by(|one, other| one.excerpt == other.excerpt && one.message == other.message);
        let mut all = all.into_iter();
        let mut first = all.next()?;
        first.also = all.collect();
        Some(first)
    }

    /// This error and the others in the same text.
    pub fn each(&self) -> impl Iterator<Item = &Error> {
        std::iter::once(self).chain(&self.also)
    }

    /// The text beside the excerpt: the message, after those places that the excerpt does not show.
    fn title(&self) -> String {
        let excerpt_text = self.excerpt().map(Excerpt::to_string);
        let mut title = String::new();
        for place in self.places.iter().rev().filter(|place| Some(*place) != excerpt_text.as_ref()) {
            title.push_str(&format!("{place}: "));
        }
        title + &self.message
    }

    /// True if `other` has the same message, wherever it happened.
    pub fn has_same_message(&self, other: &Error) -> bool {
        self.message == other.message
    }

    /// The message, without the places.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Keeps another library's error as the cause.
    pub fn caused_by(mut self, source: impl std::error::Error + Send + Sync + 'static) -> Self {
        self.source = Some(Arc::new(source));
        self
    }

    /// The kind, which tells the caller what to do next.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Marks the error as a refusal by an external system that may pass: a login, a permission, a missing topic or table, a quota.
    ///
    /// The kind stays, and with it the exit code, since the same refusal can come from a wrong definition. A pipeline whose definition has
    /// worked before is restarted after such an error. Bad data, damaged state, fencing and gaps never pass, so they ignore the mark.
    #[must_use]
    pub fn external(self) -> Self {
        let may_pass = matches!(self.kind, ErrorKind::Invalid | ErrorKind::NotFound) && !self.is_gap();
        Error { external: may_pass, ..self }
    }

    /// True if this error, or another in the same text, was marked by [`Error::external`].
    pub fn is_external(&self) -> bool {
        self.each().any(|error| error.external)
    }

    /// True if it was made by [`Error::gap`].
    pub fn is_gap(&self) -> bool {
        self.gap.is_some()
    }

    /// Makes a [gap](Error::gap) one of all tables that read the same log. Other errors stay as they are.
    #[must_use]
    pub fn of_whole_log(self) -> Self {
        Error { gap: self.gap.map(|_| Gap::Log), ..self }
    }

    /// True if it was made by [`Error::of_whole_log`].
    pub fn is_gap_of_whole_log(&self) -> bool {
        self.gap == Some(Gap::Log)
    }

    /// The outermost place that the error has passed, if any.
    pub fn place(&self) -> Option<&str> {
        self.places.last().map(String::as_str)
    }

    /// Replaces the place of the excerpt with `place`, for a text that is written down elsewhere.
    pub fn moved_to(mut self, place: &str) -> Self {
        if let Some(excerpt) = &self.excerpt {
            let before = excerpt.to_string();
            self.places.iter_mut().filter(|known| **known == before).for_each(|known| *known = place.to_owned());
        }
        self
    }

    /// The place in a text that the error is about, if it is about one.
    pub fn excerpt(&self) -> Option<&Excerpt> {
        self.excerpt.as_deref()
    }

    /// The advice, if there is one.
    pub fn advice(&self) -> Option<&str> {
        self.help.as_deref()
    }

    /// Applies `rewrite` to the message, the places and the advice.
    #[doc(hidden)]
    #[must_use]
    pub fn with_texts(mut self, rewrite: impl Fn(&str) -> String) -> Self {
        self.message = rewrite(&self.message).into();
        self.places = self.places.iter().map(|place| rewrite(place)).collect();
        self.help = self.help.map(|help| rewrite(&help).into());
        self
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for place in self.places.iter().rev() {
            write!(f, "{place}: ")?;
        }
        f.write_str(&self.message)
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {self}", self.kind)?;
        match &self.help {
            Some(help) => write!(f, " ({help})"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.source.as_deref().map(|source| source as _)
    }
}

/// The candidate that is most like `name`, for "did you mean"; none when nothing is near.
pub fn nearest<'a>(name: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    candidates
        .into_iter()
        .map(|candidate| (strsim::damerau_levenshtein(&name.to_lowercase(), &candidate.to_lowercase()), candidate))
        .filter(|(distance, candidate)| {
            let length = candidate.chars().count().min(name.chars().count());
            // at least half of a short name must match: `mod` is no typo of `cos`
            *distance <= 1 + length / 3 && 2 * distance <= length
        })
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn context_is_printed_outer_to_inner() {
        let error = Error::data("not a number").within("line 3").within("file \"in.csv\"");
        assert_eq!(error.to_string(), "file \"in.csv\": line 3: not a number");
    }

    #[test]
    fn nearest_suggests_only_similar_names() {
        assert_eq!(nearest("topc", ["topic", "format"]), Some("topic"));
        assert_eq!(nearest("zzz", ["topic", "format"]), None);
        assert_eq!(nearest("mod", ["cos", "max"]), None);
        assert_eq!(nearest("ide", ["id", "to"]), Some("id"));
    }
}
