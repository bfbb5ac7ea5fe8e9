//! The words and the advice for each [verdict](super::verdict). Most texts follow the name of their step in a sentence.

use super::supply::Gone;
use super::verdict::{
    AppendedRows, CatchUp, Cause, Caveat, Edit, Fill, KeyChange, OldRows, Past, Reason, Recomputable, RefillAdvice,
    Refusal, Remedy, Repeats, Unrepeatable, Verdict,
};
use crate::captions::describe_output;
use crate::changed_inputs::OTHER_INPUT_ADVICE;
use crate::changed_sinks::STOP_FIRST;
use highwater_core::error::Error;
use std::fmt::{self, Display};

impl Verdict<'_> {
    /// Its name in a table.
    pub(super) fn name(self) -> &'static str {
        match self {
            Verdict::Restore => "restore",
            Verdict::Fill(_) => "fill",
            Verdict::CatchUp(_) => "catch up",
            Verdict::FromNow(_) => "from now",
            Verdict::Refuse(_) => "refuse",
        }
    }
}

impl Display for Past {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Past::Filled { fill, cause, origins, missing } => {
                let origins = origins.join(" and ");
                match missing {
                    None if origins.is_empty() => f.write_str("reads its input from the start"),
                    None if matches!(cause, Cause::New) => write!(f, "{fill} from {origins}"),
                    None => write!(f, "{fill} from {origins}, because {cause}"),
                    Some(reason) if origins.is_empty() => write!(f, "begins now: {reason}"),
                    Some(reason) => write!(f, "is partly backfilled from {origins}; {reason}"),
                }
            }
            Past::Unknown => write!(f, "begins now: {}", Reason::EarlierRelease),
            Past::InTarget(former) => {
                write!(f, "is {} renamed: its target has the earlier rows", describe_output(former))
            }
            Past::FromRestoredCheckpoint => f.write_str("is computed again from the restored checkpoint"),
            Past::Reprocessed => {
                f.write_str("is written again once all input is read, and loses the keys that it no longer has")
            }
            Past::SinceSavepoint(CatchUp::State, name) => {
                write!(f, "is restored from savepoint {name}, and gets the input since then")
            }
            Past::SinceSavepoint(CatchUp::RemovedSink, name) => {
                write!(f, "gets the rows that it has missed since savepoint {name}")
            }
            Past::SinceSavepoint(CatchUp::KeyedSink, name) => write!(f, "is written again since savepoint {name}"),
            Past::Unpublished => {
                f.write_str("gets the rows that the newer version has not published, as this version computes them")
            }
        }
    }
}

impl Display for Fill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Fill::Backfill => "is backfilled",
            Fill::Recompute => "is computed again",
            Fill::Show => "is shown",
            Fill::Rewrite => "is written again",
            Fill::RemoveOldRows => "loses the rows of the old query, and is written again",
            Fill::RemoveNewerRows => "loses the rows of the newer version, and is written again",
            Fill::Replace => "loses all rows in its target, and is written again",
        })
    }
}

impl Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cause::New => f.write_str("it is new"),
            Cause::Refill => f.write_str("of --refill"),
            Cause::GoingBack => f.write_str("the start goes back to an earlier version"),
            Cause::Upgrade => f.write_str("this release computes its query differently"),
            Cause::Edit(edit @ Edit::Columns(_)) => write!(f, "it has {edit}"),
            Cause::Edit(Edit::Rows) => f.write_str("a filter, a grouping, a join or a table upstream has changed"),
            Cause::Edit(edit) => edit.fmt(f),
            Cause::NewTarget => f.write_str("it has another target"),
            Cause::NewKey(change) => change.fmt(f),
            Cause::Outdated => f.write_str("it holds rows of an older query"),
            Cause::AddedValues(added) => write!(f, "it gains {}", added.join(", ")),
            Cause::ClosedWindows => f.write_str("a later step needs its closed windows"),
            Cause::InputFilled => f.write_str("a step before it is computed again"),
        }
    }
}

impl Display for Edit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Edit::Rows => f.write_str("a filter, a join or a table upstream has changed"),
            Edit::Columns(columns) => write!(f, "new or changed columns: {}", columns.join(", ")),
            Edit::Input => f.write_str("a table upstream reads another input"),
            Edit::Ties => f.write_str("a ranking may break ties differently"),
            Edit::Query => f.write_str("its query has changed"),
        }
    }
}

impl Display for KeyChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "its PRIMARY KEY has changed from ({}) to ({})", self.old, self.new)
    }
}

impl Display for Caveat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Caveat::OldRows(rows, remedy) => write!(f, "{rows}{remedy}"),
            Caveat::NullInWaitingRows { added, reason } => {
                write!(f, "passes on the rows that wait in it with NULL in {}: {reason}", added.join(", "))
            }
            Caveat::LateValues { added, reason, remedy } => {
                write!(f, "keeps its results, but {} counts only the rows from now on: {reason}{remedy}", added.join(", "))
            }
            Caveat::NoArrivalOrder => {
                f.write_str("has not recorded the arrival order of its earlier rows, so they count as equally old")
            }
            Caveat::MayBeNew => write!(
                f,
                "gets no earlier rows if it is new: {}; a table is backfilled if it is added after a run of the unchanged definition",
                Reason::EarlierRelease
            ),
            Caveat::Readdressed(keyed) => {
                f.write_str("is at another address, and resumes as after a failover; to fill another system, ")?;
                match keyed {
                    Some(table) => write!(f, "pass --refill {table}"),
                    None => f.write_str("rename the table, too"),
                }
            }
            Caveat::AppendsFromNow => {
                f.write_str("has another query or target: it gets the rows to come, and no earlier ones")
            }
            Caveat::OtherKey(change, refill) => {
                write!(f, "{change}, and its rows are not written again; if they have to be, {refill}")
            }
            Caveat::CorrectedByKey => f.write_str(
                "is corrected by key, without the values of its old rows; its readers must declare the PRIMARY KEY, \
                 or they count rows twice",
            ),
            Caveat::Moved { target, former, has_unpublished, has_retractions } => {
                let unpublished = if *has_unpublished { ", and those that the last run may not have published" } else { "" };
                let retractions = if *has_retractions { ", also retractions of earlier ones" } else { "" };
                write!(f, "writes '{target}' in place of '{former}': it gets the rows to come{unpublished}{retractions}")
            }
            Caveat::Returned(refill) => write!(
                f,
                "has a target that an earlier definition wrote, and rows that were deleted since then stay there; \
                 to remove them, {refill}"
            ),
            Caveat::UnknownKeys => f.write_str(
                "keeps the keys that its query does not give: they are unknown, and its target cannot be replaced at once",
            ),
            Caveat::KeysOutlastReprocess => f.write_str(
                "keeps the keys that its query no longer gives: they are unknown, or not all of its input is read again",
            ),
            Caveat::Appended(kept, repeats) => {
                let repeats = repeats.map(|repeats| match repeats {
                    Repeats::Some => "may get some rows a second time",
                    Repeats::SinceCheckpoint if kept.is_some() => "gets the rows of that time again",
                    Repeats::SinceCheckpoint => "gets the rows since the restored checkpoint a second time",
                });
                let parts = kept.iter().map(ToString::to_string).chain(repeats.map(str::to_owned));
                f.write_str(&Vec::from_iter(parts).join(", and "))
            }
            Caveat::NewerRows => f.write_str("may keep rows that the newer version has written"),
            Caveat::NewerKeys(remedy) => write!(f, "may keep keys that only the newer version has written{remedy}"),
            Caveat::EarlierValues => {
                f.write_str("keeps the newer version's rows for the input before the savepoint, which is gone")
            }
            Caveat::RepeatedKeys => f.write_str(
                "is corrected only since the savepoint, because the earlier input is gone: \
                 an earlier row is deleted if only the newer version has written its key again",
            ),
        }
    }
}

impl Display for OldRows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            OldRows::Edited(edit) => return write!(f, "holds rows of the old query ({edit})"),
            OldRows::BeganLate => "lacks results for the input before it, or one of its columns, was added",
            OldRows::OlderQuery => "holds rows of an older query",
            OldRows::OtherTarget => "has another target, which gets no earlier rows",
            OldRows::OldQuery => "holds rows of the old query",
        })
    }
}

impl Display for AppendedRows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AppendedRows::Counted(rows, [first, last]) = self else {
            return f.write_str("keeps the rows that the newer version has written");
        };
        let unit = if *rows == 1 { "row" } else { "rows" };
        write!(f, "keeps {rows} {unit} that the newer version has written from {first} to {last}")
    }
}

/// The end of a warning.
impl Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Remedy::None => Ok(()),
            Remedy::RecomputeState => f.write_str("; --recompute computes it again"),
            Remedy::RecomputeSink => f.write_str("; --recompute corrects it"),
            Remedy::RecomputeNow => f.write_str("; --recompute corrects it only together with this change"),
            Remedy::Refill(Some(change), refill) => write!(f, "; {change}, so {refill}"),
            Remedy::Refill(None, refill) => write!(f, "; to correct it, {refill}"),
        }
    }
}

impl Display for RefillAdvice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RefillAdvice::Replace(table) => {
                write!(f, "pass --refill {table}, which replaces all rows in its target, also those of other writers")
            }
            RefillAdvice::EmptyFirst(table) => write!(f, "empty its target and pass --refill {table}"),
            RefillAdvice::NewTable => {
                f.write_str("declare a table with another name and an empty target, and it is filled like any new one")
            }
        }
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
            Reason::UnknownRows(Some(key_change)) => return key_change.fmt(f),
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

impl Refusal {
    /// The error for the step with this `caption`. Its first advice neither loses nor doubles a row.
    pub(super) fn error(&self, caption: &str) -> Error {
        const UPGRADE_ADVICE: &str =
            "start it with --recompute to do that, or with --from-now to correct only the rows to come";
        let (error, advice): (String, &str) = match self {
            Refusal::MixedResults { reason, refill, loses_results } => {
                let (error, advice) = reason.of_mixed_results(caption, refill.as_ref(), *loses_results);
                return Error::invalid(error).help(advice);
            }
            Refusal::NoPast(Gone { reason, is_gap }, recomputable) => (
                format!("{caption} needs the rows that were read so far, but {reason}"),
                match recomputable {
                    Some(Recomputable::Columns) => {
                        "--recompute fills them in for all queries; --from-now starts it with only the values that state has"
                    }
                    Some(Recomputable::ClosedWindows) => {
                        "--recompute computes the closed windows again; --from-now starts it without them"
                    }
                    None if *is_gap => {
                        "--accept-gap gives it the rows that are left; --from-now only those that state has"
                    }
                    None => "--from-now starts it without them",
                },
            ),
            Refusal::LookupInNewTable(table) => (
                format!(
                    "the rows that were read so far would be looked up in the new table \"{table}\" while it is still empty"
                ),
                "run with --reprocess beginning to compute all results again, or with --from-now to join only new rows",
            ),
            Refusal::SkipsChanges(output) => (
                format!(
                    "{caption} needs a new snapshot for columns that were not read so far, but {output} depends on the order or the \
                     times of its changes, and would miss those since the checkpoint"
                ),
                "declare the table a second time for the new query; --accept-gap takes the snapshot in their place, and loses them",
            ),
            Refusal::Unpublished { target, former } => (
                format!(
                    "{caption} writes '{target}' in place of '{former}', but records for the old target may not be published yet"
                ),
                STOP_FIRST,
            ),
            Refusal::WrittenBefore { target, is_append_only } => {
                let error =
                    format!("the new {caption} would get rows twice: an earlier definition has written '{target}'");
                return Error::invalid(error).help(format!(
                    "delete the rows in the target, and give the table the option 'backfill' = 'always' to write them all again; or {}",
                    advise_without_backfill(*is_append_only)
                ));
            }
            Refusal::RefillLacksRows(Gone { reason, is_gap }) => (
                format!("{caption} cannot be refilled: it needs the rows that were read so far, but {reason}"),
                if *is_gap {
                    "without this option the target keeps its rows; --accept-gap refills it from the input that is left, and loses the other rows"
                } else {
                    "without this option the target keeps its rows"
                },
            ),
            Refusal::RefillOfIdleSink => (
                format!("{caption} cannot be refilled: a migration has broken its query"),
                "correct the table or the definition first",
            ),
            Refusal::UpgradeNeedsSnapshot => (
                format!("this release needs a new snapshot of {caption} to correct the results so far"),
                UPGRADE_ADVICE,
            ),
            Refusal::UpgradeDeletesHistory => (
                format!("in this release {caption} reads a view that follows the clock, so it would lose its old rows"),
                "to keep them, write PROCTIME() for now() in that view; to let them leave, start with --recompute",
            ),
            Refusal::UpgradeChangesKeys => (
                format!(
                    "this release computes the PRIMARY KEY of {caption} differently, so its rows would have to be replaced"
                ),
                UPGRADE_ADVICE,
            ),
        };
        Error::invalid(error).help(advice)
    }
}

/// The way to add a sink without a key whose target is not to be filled.
pub(super) fn advise_without_backfill(is_append_only: bool) -> &'static str {
    if is_append_only { "pass --from-now, which gives it only the rows to come" } else { "name another target" }
}

impl Reason {
    /// The message and the advice that refuse the change of the output with this `caption`.
    fn of_mixed_results(&self, caption: &str, refill: Option<&RefillAdvice>, loses_results: bool) -> (String, String) {
        let from_now = if loses_results {
            "change the query back, or pass --from-now, which drops its results so far and begins with the rows to come"
        } else {
            "pass --from-now, which keeps the results so far and applies the change only to the rows to come"
        };
        match self {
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
                refill.map_or_else(|| from_now.to_owned(), |refill| format!("{from_now}; or {refill}")),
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
        }
    }
}
