//! The operators that have state, and the table of their versions. ADR 47 says how to raise a version.

use crate::{Action, JoinScope, Step};

/// An operator with state in checkpoints: one that writes deltas, or follows a watermark of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A GROUP BY, with or without windows.
    Aggregate,
    /// The rows that enter a join, a reduction or a view.
    CollectionInput,
    /// `CURRENT_WATERMARK`, which keeps no rows.
    CurrentWatermark,
    /// An operator of an embedding program.
    Custom,
    /// The filter for the changes of open windows, which keeps no rows.
    DropClosed,
    /// Append-only deduplication.
    Earliest,
    /// Changes that wait for the end of the input.
    EmitAtEnd,
    /// Changes that wait for the end of their window.
    EmitOnClose,
    /// A join under Flink's time to live.
    ForgettingJoin,
    /// An interval join.
    IntervalJoin,
    /// The results of a call, which are kept for retractions.
    KeptResults,
    /// A function with state and timers for each key.
    Keyed,
    /// The late rows of windows or sessions.
    LateRows,
    /// `MATCH_RECOGNIZE`.
    Match,
    /// Rows whose positions or times are kept for their retractions.
    MatchRetractions,
    /// A GROUP BY in windows with `EMIT CHANGES`.
    OpenWindows,
    /// Window functions in the order of event time.
    OverTime,
    /// Window functions and rankings under `state_ttl`.
    OverWithinTtl,
    /// A Top-N in windows.
    Rank,
    /// Rows that wait for the end of their session.
    Sessions,
    /// A sort within each epoch. It keeps no rows, but released checkpoints list it.
    Sort,
    /// A join with a bounded table.
    TableJoin,
    /// A comparison with the clock.
    TemporalFilter,
    /// A temporal or as-of join.
    TemporalJoin,
    /// A Top-N over append-only rows.
    Top,
    /// A Top-N under `state_ttl`.
    TopWithinTtl,
    /// The newest row of each key of a table.
    Upsert,
    /// A window join.
    WindowJoin,
}

/// The changes of its columns with which an operator's state can be restored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    /// They can only be renamed.
    Fixed,
    /// They can also be reordered, removed and widened.
    Mapped,
    /// As `Mapped`, and other columns can become the key.
    Repartitioned,
}

/// What becomes of the state of one version under the next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Upgrade {
    /// Each of the two versions restores the state of the other.
    Compatible,
    /// It is converted while it is restored.
    Migrated,
    /// It lacks something that the next version needs, so the step is backfilled.
    Backfilled,
}

/// An operator, its name in manifests, its layout, and an upgrade for each version after the first.
type Entry = (Kind, &'static str, Layout, &'static [Upgrade]);

const OPERATORS: &[Entry] = &[
    (Kind::Aggregate, "aggregate", Layout::Mapped, &[]),
    // version 2: the window functions that are recomputed from these rows have exact frames
    (Kind::CollectionInput, "collection_input", Layout::Repartitioned, &[Upgrade::Compatible]),
    (Kind::CurrentWatermark, "current_watermark", Layout::Mapped, &[]),
    (Kind::Custom, "custom", Layout::Fixed, &[]),
    (Kind::DropClosed, "drop_closed", Layout::Mapped, &[]),
    (Kind::Earliest, "earliest", Layout::Mapped, &[]),
    (Kind::EmitAtEnd, "emit_at_end", Layout::Repartitioned, &[]),
    (Kind::EmitOnClose, "emit_on_close", Layout::Repartitioned, &[]),
    (Kind::ForgettingJoin, "forgetting_join", Layout::Mapped, &[]),
    (Kind::IntervalJoin, "interval_join", Layout::Mapped, &[]),
    (Kind::KeptResults, "kept_results", Layout::Fixed, &[]),
    (Kind::Keyed, "keyed", Layout::Fixed, &[]),
    (Kind::LateRows, "late_rows", Layout::Mapped, &[]),
    (Kind::Match, "match", Layout::Fixed, &[]),
    (Kind::MatchRetractions, "match_retractions", Layout::Repartitioned, &[]),
    (Kind::OpenWindows, "open_windows", Layout::Mapped, &[]),
    // version 2: running functions keep totals in place of rows
    (Kind::OverTime, "over_time", Layout::Mapped, &[Upgrade::Migrated]),
    (Kind::OverWithinTtl, "over_within_ttl", Layout::Mapped, &[]),
    (Kind::Rank, "rank", Layout::Mapped, &[]),
    (Kind::Sessions, "sessions", Layout::Mapped, &[]),
    (Kind::Sort, "sort", Layout::Mapped, &[]),
    (Kind::TableJoin, "table_join", Layout::Mapped, &[]),
    (Kind::TemporalFilter, "temporal_filter", Layout::Repartitioned, &[]),
    // version 2: a deleted version is valid until the time of its deletion
    (Kind::TemporalJoin, "temporal_join", Layout::Mapped, &[Upgrade::Backfilled]),
    (Kind::Top, "top", Layout::Mapped, &[]),
    (Kind::TopWithinTtl, "top_within_ttl", Layout::Fixed, &[]),
    // version 2: a floating-point key has one zero and one NaN
    (Kind::Upsert, "upsert", Layout::Mapped, &[Upgrade::Backfilled]),
    (Kind::WindowJoin, "window_join", Layout::Mapped, &[]),
];

impl Kind {
    /// The operator of `step`. None if it has no state.
    pub fn of(step: &Step) -> Option<Kind> {
        Some(match &step.action {
            Action::Join(join) => match join.scope {
                JoinScope::InWindows(_) => Kind::WindowJoin,
                JoinScope::WithTable { .. } => Kind::TableJoin,
                JoinScope::AsOf(_) => Kind::TemporalJoin,
                JoinScope::Interval(_) => Kind::IntervalJoin,
                JoinScope::Remembered => Kind::ForgettingJoin,
                JoinScope::Always => return None,
            },
            Action::MatchRetractions(matching) if matching.has_state() => Kind::MatchRetractions,
            Action::AssignSessions(_) => Kind::Sessions,
            Action::Aggregate(_) if step.updates_open_windows() => Kind::OpenWindows,
            Action::Aggregate(_) => Kind::Aggregate,
            Action::CollectionInput(_) => Kind::CollectionInput,
            Action::CurrentWatermark => Kind::CurrentWatermark,
            Action::Custom(_) => Kind::Custom,
            Action::DropClosed(_) => Kind::DropClosed,
            Action::Earliest(_) => Kind::Earliest,
            Action::EmitAtEnd => Kind::EmitAtEnd,
            Action::EmitOnClose(_) => Kind::EmitOnClose,
            Action::KeptResults(_) => Kind::KeptResults,
            Action::Keyed(_) => Kind::Keyed,
            Action::LateRows { .. } => Kind::LateRows,
            Action::Match(_) => Kind::Match,
            Action::OverTime(_) => Kind::OverTime,
            Action::OverWithinTtl(_) => Kind::OverWithinTtl,
            Action::Rank(_) => Kind::Rank,
            Action::Sort(_) => Kind::Sort,
            Action::TemporalFilter(_) => Kind::TemporalFilter,
            Action::Top(_) => Kind::Top,
            Action::TopWithinTtl(..) => Kind::TopWithinTtl,
            Action::Upsert { .. } => Kind::Upsert,
            _ => return None,
        })
    }

    /// Its name in manifests.
    pub fn name(self) -> &'static str {
        self.entry().1
    }

    /// Its newest version, counted from 1.
    pub fn version(self) -> u32 {
        self.entry().3.len() as u32 + 1
    }

    /// Its newest version in 0.3.0. An operator that is added later needs 0 here.
    pub(super) fn version_before_descriptors(self) -> u32 {
        match self {
            Kind::CollectionInput | Kind::OverTime | Kind::TemporalJoin | Kind::Upsert => 2,
            Kind::DropClosed | Kind::OpenWindows => 0,
            Kind::TemporalFilter => 0,
            _ => 1,
        }
    }

    pub(super) fn named(name: &str) -> Option<Kind> {
        OPERATORS.iter().find(|entry| entry.1 == name).map(|entry| entry.0)
    }

    pub(super) fn layout(self) -> Layout {
        self.entry().2
    }

    /// True if version `planned` can restore the state of version `stored`.
    pub(super) fn restores(self, planned: u32, stored: u32) -> bool {
        let upgrade_from = |version: u32| self.entry().3.get(version.checked_sub(1)? as usize).copied();
        (stored..planned).all(|version| matches!(upgrade_from(version), Some(Upgrade::Compatible | Upgrade::Migrated)))
            && (planned..stored).all(|version| upgrade_from(version) == Some(Upgrade::Compatible))
    }

    fn entry(self) -> &'static Entry {
        OPERATORS.iter().find(|entry| entry.0 == self).expect("the table lists every operator")
    }
}
