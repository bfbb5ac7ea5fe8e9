//! The behaviours of earlier releases that a restored pipeline keeps, each with its release, its effect and its test.
//!
//! A test fails if the behaviour is lost. It is named by its function, or by the file whose golden plans show the behaviour.
//!
//! The table of [`Old`] has the planning rules. Only a behaviour that needs other steps belongs there. Any other correction raises the
//! version of an operator (ADR 49). The following behaviours depend on the release that has written the checkpoint, and not on the
//! rules of a query:
//!
//! | check | until | effect | test |
//! |---|---|---|---|
//! | `Manifest::predates_lineages` | 0.2.0 | The stored queries are unknown. So nothing is recomputed, a new step or aggregate of an old query begins empty, a table neither gains positions nor recovers a dropped state, and a finished pipeline notices no new output. | `recompute_is_refused_for_a_checkpoint_without_lineages` |
//! | `Manifest::predates_lineages` | 0.2.0 | A file or lake sink may have been written without staging, so its target need not have a marker. | `parts_that_f470350_wrote_at_least_once_stay_when_their_folder_is_moved_and_their_table_changed` |
//! | `Manifest::predates_lineages` | 0.2.0 | Keys that a database takes for equal may be staged in different shards, so these are published before the run begins. | none |
//! | [`InferredColumns::after_0_4`](crate::InferredColumns::after_0_4) | 0.4.0 | `AT TIME ZONE 'UTC'` and then another zone convert an inferred instant twice. | `an_instant_that_release_0_4_inferred_is_converted_twice` |

use highwater_core::bundle;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// A generation of the planning rules, as checkpoints record it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Revision {
    /// The rules of 0.1.0 and 0.2.0.
    #[serde(rename = "1")]
    First,
    /// The rules that 0.3.0 chose for older state which needed only some of the old behaviours.
    #[serde(rename = "2")]
    Second,
    /// The current rules, since 0.3.0.
    #[default]
    #[serde(rename = "3")]
    Third,
}

impl Revision {
    /// Its number, from 1.
    pub fn number(self) -> u32 {
        self as u32 + 1
    }
}

/// The last release that has a behaviour.
enum Until {
    V0_1,
    /// Its rules are revision 1.
    V0_2,
    /// 0.3.0 has kept the behaviour in revision 2, too.
    V0_2OrRevision2,
    V0_3,
}

/// Derives [`Old`] from a table with a row for each behaviour: its effect, its name, its last release and its test.
macro_rules! behaviours {
    ($($(#[$effect:meta])+ $name:ident: $until:ident, $test:literal;)*) => {
        /// A behaviour that a later release has corrected.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Old { $($(#[$effect])+ $name,)* }

        impl Old {
            fn until(self) -> Until {
                match self { $(Old::$name => Until::$until,)* }
            }
        }
    };
}

behaviours! {
    /// A number such as `0.9` is a DOUBLE, not a DECIMAL.
    DoubleLiterals: V0_1, "tests/released/pipelines/numbers.sql";

    /// Rows have no arrival order. Event time or the epoch stands in for it, and a sink's key is taken to be unique.
    NoPositions: V0_2, "tests/released/pipelines/arrival.sql";
    /// `state_ttl` is lost behind windows, interval joins and unions, is held back by tables without event time, and does not bound
    /// all aggregates.
    FewerTtls: V0_2, "tests/released/pipelines/revised.sql";
    /// `table.exec.state.ttl` and Flink's hint mean `state_ttl`.
    FlinkTtlByEventTime: V0_2, "tests/released/pipelines/flink_revised.sql";
    /// An expression can fail for a row that a condition excludes.
    UnguardedExpressions: V0_2, "tests/released/pipelines/revised.sql";
    /// In Flink's dialect, casts, LIKE, windows, idleness, NULL keys and the case of names are as in the default dialect.
    PartialFlinkDialect: V0_2, "tests/released/pipelines/flink_revised.sql";
    /// The precision of a time is looked up by column name in all tables and views, and nested values have none.
    PrecisionsByName: V0_2, "flink_windows.slt";
    /// Inferred types can change values, such as BIGINT for `02134`, and some columns of schemas are left out.
    LooseInference: V0_2, "revision_1_infers_the_types_that_its_state_has";
    /// A view's UNION or CASE has the type of its first part.
    UncoercedViews: V0_2, "unions.slt";
    /// `percentile_cont`, ANY over a list, casts to intervals, nested `coalesce`, `lag` and `lead` lack their corrections.
    UncorrectedFunctions: V0_2, "frames.slt";
    /// The first row by event time is emitted at once and may be replaced, instead of waiting for the watermark.
    UpdatingFirstRows: V0_2, "tests/released/pipelines/flink_event_time.sql";

    /// An interval join makes all pairs of a key before it filters them, and fewer conditions make one.
    IntervalJoinOfCollections: V0_2OrRevision2, "tests/released/pipelines/corrected.sql";
    /// DataFusion alone decorrelates subqueries, and a scalar subquery may return several rows.
    DataFusionSubqueries: V0_2OrRevision2, "subqueries.slt";
    /// DataFusion's own rules find join keys and functional dependencies, and converted lookup keys are not checked again.
    DataFusionKeys: V0_2OrRevision2, "subqueries.slt";
    /// Floating-point keys are compared by their bits.
    RawFloatKeys: V0_2OrRevision2, "tests/released/pipelines/corrected.sql";
    /// A value that has left a window frame can leave rounding errors or NaN behind.
    InexactFrames: V0_2OrRevision2, "tests/released/pipelines/corrected.sql";
    /// `now()` downstream of a join is the time of the left row.
    ClockOfLeftRow: V0_2OrRevision2, "tests/suite/sql/scenarios/processing_time_of_steps.sql";
    /// A retraction of a keyless change stream has its own processing time, and no TTL bounds the state that matches it.
    UnmatchedRetractions: V0_2OrRevision2, "old_rules_do_not_match_the_retractions_of_a_keyless_stream";
    /// Equal calls of `random()` may be merged, and each reader of a view or CTE may get different values.
    RepeatedRandomCalls: V0_2OrRevision2, "tests/suite/sql/scenarios/volatile.sql";
    /// A view's divisions and casts are evaluated before the joins and conditions of its readers.
    EagerViewColumns: V0_2OrRevision2, "guards.slt";
    /// Some aggregates without GROUP BY, and totals of grouping sets, have no row for an empty input.
    NoEmptyResults: V0_2OrRevision2, "tests/suite/sql/scenarios/empty_subqueries.sql";
    /// Arrival order is lost after OVER, in ties over changes and before some sinks, and both sides of a join carry it.
    PartialArrivalOrder: V0_2OrRevision2, "tests/suite/sql/scenarios/ties_of_changes.sql";
    /// The first row by event time is found by sorting all rows.
    SortedFirstRows: V0_2OrRevision2, "tests/released/pipelines/flink_event_time.sql";
    /// Under `state_ttl`, rows expire one by one while their window is open.
    RowsExpireInWindows: V0_2OrRevision2, "tests/suite/sql/scenarios/windows_of_expiring_rows.sql";
    /// An update that changes nothing does not renew Flink's TTL.
    NoRenewals: V0_2OrRevision2, "tests/suite/sql/scenarios/renewed_keyless_rows.sql";
    /// A temporal join does not know the event time of a deletion.
    UntimedDeletions: V0_2OrRevision2, "tests/released/pipelines/change_streams.sql";
    /// USING in outer joins, ordinals, ambiguous names and casts in keys are bound as DataFusion binds them.
    LooseBinding: V0_2OrRevision2, "using.slt";
    /// DISTINCT ON does not sort final results, aggregates keep repeated sort keys, and `lag` rounds its default.
    UncorrectedClauses: V0_2OrRevision2, "frames.slt";
    /// MATCH_RECOGNIZE stores its columns in hash order.
    UnsortedPatternColumns: V0_2OrRevision2, "old_rules_do_not_sort_the_columns_of_a_pattern";

    /// Tables are joined in the order of the text.
    JoinsInTextOrder: V0_3, "a_query_of_an_earlier_release_keeps_the_order_of_its_text";
    /// A comparison with `now()` in a materialized view is evaluated once, when the row arrives.
    NoTemporalFilters: V0_3, "a_restored_view_keeps_its_meaning_until_it_is_recomputed";
    /// A comparison with a scalar subquery pairs every row with its value.
    PairedThresholds: V0_3, "subqueries.slt";
    /// `EMIT CHANGES` does not apply to the windows of a query whose results are updating anyway.
    ChangesOfClosedWindows: V0_3, "queries_that_release_0_3_accepted_wait_for_their_windows_if_they_must";
    /// Over updating rows, floating-point aggregates are rounded after each row, so a change has to read its whole group.
    InexactAggregates: V0_3, "a_query_of_an_earlier_release_keeps_its_rounding_only_where_results_are_stored";
    /// Under `EMIT FINAL`, the result of a join is never the bounded table of another, and INTERSECT and EXCEPT have no such table.
    FewerTableJoins: V0_3, "using.slt";
    /// `round` of a DECIMAL gets its final type only after the types around it have been derived.
    LateRoundedTypes: V0_3, "tests/suite/flink/answers/queries/guards-of-a-view-with-two-readers/q.sql";
    /// A minus sign before an interval such as `'1 day 2 hours'` applies only to its first part.
    PartlyNegatedIntervals: V0_3, "postgres.slt";
    /// A subquery over the arrays of its own row is a join.
    JoinedRowQueries: V0_3, "own_arrays.slt";
    /// The fields of a ROW are in lower case in JSON, and a cast matches them by name only if their case is the same.
    LowerCaseFields: V0_3, "spelling.slt";
    /// The name of a deeply nested call has the whole text of its arguments.
    LongNames: V0_3, "old_rules_keep_the_whole_name_of_a_deeply_nested_call";
    /// Inference knows no instants, maps or variants.
    LossyInference: V0_3, "old_rules_infer_no_instants";
    /// A VARIANT in a key is compared by its text.
    RawVariantKeys: V0_3, "tests/suite/sql/scenarios/variants.sql";
}

/// The rules by which one query, table or view is planned. The default is the current rules.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Rules {
    /// Selects the behaviours that 0.3.0 has corrected.
    pub revision: Revision,
    /// Selects [`Old::DoubleLiterals`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub doubles: bool,
    /// Selects the behaviours that 0.4.0 has changed. The first two revisions always have them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub before_0_4: bool,
}

impl Rules {
    /// The rules by which 0.3.0 planned a new pipeline.
    pub const OF_0_3: Rules = Rules { revision: Revision::Third, doubles: false, before_0_4: true };

    /// True if these rules have the `old` behaviour.
    pub fn has(self, old: Old) -> bool {
        match old.until() {
            Until::V0_1 => self.doubles,
            Until::V0_2 => self.revision == Revision::First,
            Until::V0_2OrRevision2 => self.revision <= Revision::Second,
            Until::V0_3 => self.is_old(),
        }
    }

    /// True if they have any old behaviour.
    pub fn is_old(self) -> bool {
        self != Rules::default()
    }

    /// Applies `pass`, which corrects the `old` behaviour, unless these rules have that behaviour.
    pub fn correct<T, E>(self, old: Old, value: T, pass: impl FnOnce(T) -> Result<T, E>) -> Result<T, E> {
        if self.has(old) { Ok(value) } else { pass(value) }
    }
}

/// An older meaning that 0.4.0 and 0.5.0 gave to a query or a column with the current rules, and that its stored state
/// depends on. Only a start from a checkpoint finds one, in `src/legacy/fallbacks.rs`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fallback {
    /// This materialized view has [`Old::NoTemporalFilters`].
    ComparesOnArrival(String),
    /// The queries that write this table have [`Old::ChangesOfClosedWindows`].
    ClosedWindows(String),
    /// The query of this table or view breaks ties by value, because its stored rows have no positions.
    TiesByValue(String),
    /// The pipeline has [`Choices::has_former_values`](crate::Choices::has_former_values), because the corrected values have other
    /// types than its stored state, or a changelog without a key has the former ones.
    FormerValues,
    /// This table's column has the type of [`Old::LossyInference`]. Checkpoints lack the columns of databases and lakes.
    LossyType(String, String),
    /// Planning replaces this by a [`Fallback::LossyType`] for each column to which it makes a difference.
    AllLossyTypes,
}

/// A setting that no definition can give any more, but whose effect a server's stored definition keeps. The server
/// removes it from the text, and puts a mark into the process's [`bundle`] instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetiredSetting {
    /// `'schema_inference' = 'legacy'`: tables without stored columns get [`Fallback::AllLossyTypes`].
    LossyInference,
    /// `'python.loading' = 'legacy'`: functions do not see the version's project, which it has for its Python tables
    /// or its requirements.
    FunctionsWithoutProject,
}

impl RetiredSetting {
    /// The name of the empty file that is its mark.
    pub fn mark(self) -> &'static str {
        match self {
            RetiredSetting::LossyInference => "<lossy inference>",
            RetiredSetting::FunctionsWithoutProject => "<functions without project>",
        }
    }

    /// True if this process plans a stored definition that had the setting.
    pub fn applies(self) -> bool {
        bundle::find(Path::new(self.mark())).is_some()
    }
}
