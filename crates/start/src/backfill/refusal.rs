//! The reasons why a view or sink cannot get the results of its new query, and the words and the advice for each.

use super::sink_keys::can_replace_contents;
use super::supply::Gone;
use crate::changed_inputs::OTHER_INPUT_ADVICE;
use highwater_core::error::Error;
use highwater_plan::SinkStep;
use std::fmt;

/// The reason why a step would not have the rows of a fresh run after an edit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Reason {
    /// Rows that it needs cannot be read again.
    InputGone(Gone),
    /// Compaction has removed some of them, or the user has accepted a gap for another purpose.
    PartOfInput,
    /// The same input would give other results now, or cost something again.
    Unrepeatable(Unrepeatable),
    /// The rows that the old query has written to a sink are unknown. It has the change of the sink's key in words, if that is the cause.
    UnknownRows(Option<String>),
    /// Its state keeps rows of an earlier query, or is shared with an output that does.
    OutdatedState,
    /// It needs a new snapshot of a table, whose changes another query would then miss.
    DisturbsOthers,
    /// It reads the table `present` in place of `former`.
    OtherSource { former: String, present: String },
    /// It is an append-only sink, and would get the rows of a corrected input beside those that it has.
    RepeatsRows,
    /// A new source adds to closed windows, which one of its outputs needs and another must not get again.
    SharesClosedWindows,
    /// The checkpoint does not record its queries.
    EarlierRelease,
}

/// What keeps a query from being repeated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Unrepeatable {
    /// It looks rows up in a table.
    Lookup,
    /// It calls the function of this name outside the engine.
    Function(String),
    /// It has random values.
    Chance,
    /// It depends on when, or in which versions, the rows were read.
    Arrival,
}

/// The view or sink that a refusal is about.
pub(super) struct RefusedOutput<'a> {
    /// Its name in messages.
    pub caption: &'a str,
    /// Its definition, if it is a sink.
    pub sink: Option<&'a SinkStep>,
    /// True if its results so far are in states that the new query cannot continue.
    pub loses_results: bool,
}

impl Reason {
    /// The error that refuses the change of `output`. Its first advice neither loses nor doubles a row.
    pub(super) fn refusal(&self, output: &RefusedOutput) -> Error {
        let RefusedOutput { caption, sink, loses_results } = output;
        let from_now = if *loses_results {
            "change the query back, or pass --from-now, which drops its results so far and begins with the rows to come"
        } else {
            "pass --from-now, which keeps the results so far and applies the change only to the rows to come"
        };
        let (error, advice) = match self {
            Reason::InputGone(Gone { is_gap, .. }) => (
                format!("{caption} needs the rows that were read so far for its new query, but {self}"),
                if *is_gap {
                    format!("{from_now}; --recompute --accept-gap computes it from the rows that are left")
                } else {
                    from_now.to_owned()
                },
            ),
            Reason::PartOfInput => (
                format!("{caption} would cover only a part of its input: {self}"),
                format!("{from_now}; --recompute computes it from the rows that are left"),
            ),
            Reason::Unrepeatable(_) | Reason::OutdatedState => (
                format!("{caption} is not computed again unless you choose that: {self}"),
                format!("{from_now}; --recompute computes all results again"),
            ),
            Reason::UnknownRows(_) => (
                format!("{caption} cannot be corrected: {self}"),
                sink.map_or_else(|| from_now.to_owned(), |sink| format!("{from_now}; or {}", advise_refill(sink))),
            ),
            Reason::OtherSource { .. } => (format!("{caption} {self}"), OTHER_INPUT_ADVICE.to_owned()),
            Reason::RepeatsRows => (
                format!("{caption} may get rows twice: {self}"),
                "give it another name and an empty target; or pass --from-now if the new input continues the old one, and only adds rows"
                    .to_owned(),
            ),
            Reason::SharesClosedWindows => (
                format!("{caption} cannot get the results of its new query: {self}"),
                format!("{from_now}; or move the append-only sink to a pipeline of its own"),
            ),
            Reason::DisturbsOthers | Reason::EarlierRelease => {
                (format!("{caption} cannot get the results of its new query: {self}"), from_now.to_owned())
            }
        };
        Error::invalid(error).help(advice)
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Reason::InputGone(gone) => &gone.reason,
            Reason::PartOfInput => "a source has only some of its earlier rows",
            Reason::Unrepeatable(Unrepeatable::Lookup) => "a lookup would give the earlier rows today's values",
            Reason::Unrepeatable(Unrepeatable::Function(name)) => {
                return write!(f, "the function '{name}' would be called again for the earlier rows");
            }
            Reason::Unrepeatable(Unrepeatable::Chance) => "the earlier rows would get other random values",
            Reason::Unrepeatable(Unrepeatable::Arrival) => "its results depend on when the rows arrived",
            Reason::UnknownRows(Some(key_change)) => key_change,
            Reason::UnknownRows(None) => "no state tells which rows the old query has written to it",
            Reason::OutdatedState => "that would also change results which an earlier query has left in its state",
            Reason::DisturbsOthers => "it needs a new snapshot of a table whose changes another query depends on",
            Reason::OtherSource { former, present } => {
                return write!(f, "reads table \"{present}\" in place of table \"{former}\"");
            }
            Reason::RepeatsRows => "it keeps the rows of its former input, and would get all those of the new one",
            Reason::SharesClosedWindows => {
                "a new source adds rows to closed windows, and an append-only sink that shares them has those windows already"
            }
            Reason::EarlierRelease => "the checkpoint is of an earlier release",
        })
    }
}

/// The advice for a `sink` whose former rows are unknown.
pub(super) fn advise_refill(sink: &SinkStep) -> String {
    let table = &sink.table;
    if can_replace_contents(sink) {
        format!("pass --refill {table}, which replaces all rows in its target, also those of other writers")
    } else if sink.replaces_by_key() {
        format!("empty its target and pass --refill {table}")
    } else {
        "declare a table with another name and an empty target, and it is filled like any new one".to_owned()
    }
}
