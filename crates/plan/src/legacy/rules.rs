//! The planning rules of earlier releases, as one table of named behaviours.
//!
//! Only a behaviour that needs other steps belongs here. Any other correction raises the version of an operator (ADR 49).

use crate::Settings;
use serde::{Deserialize, Serialize};

/// A value of the setting `plan_revision`.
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

    /// True for [`Revision::First`].
    pub fn is_first(self) -> bool {
        self == Revision::First
    }
}

impl Settings {
    /// The oldest revision by which any query of the pipeline is planned.
    pub fn revision(&self) -> Revision {
        self.plan_revision.unwrap_or_default()
    }
}

/// A behaviour that a later release has corrected. [`Rules::has`] relies on the order of the groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Old {
    // Only in 0.1.0.
    /// A number such as `0.9` is a DOUBLE, not a DECIMAL.
    DoubleLiterals,

    // In 0.1.0 and 0.2.0, which is revision 1.
    /// Rows have no arrival order. Event time or the epoch stands in for it, and a sink's key is taken to be unique.
    NoPositions,
    /// `state_ttl` is lost behind windows, interval joins and unions, is held back by tables without event time, and does not bound
    /// all aggregates.
    FewerTtls,
    /// `table.exec.state.ttl` and Flink's hint mean `state_ttl`.
    FlinkTtlByEventTime,
    /// An expression can fail for a row that a condition excludes.
    UnguardedExpressions,
    /// In Flink's dialect, casts, LIKE, windows, idleness, NULL keys and the case of names are as in the default dialect.
    PartialFlinkDialect,
    /// The precision of a time is looked up by column name in all tables and views, and nested values have none.
    PrecisionsByName,
    /// Inferred types can change values, such as BIGINT for `02134`, and some columns of schemas are left out.
    LooseInference,
    /// A view's UNION or CASE has the type of its first part.
    UncoercedViews,
    /// `percentile_cont`, ANY over a list, casts to intervals, nested `coalesce`, `lag` and `lead` lack their corrections.
    UncorrectedFunctions,
    /// The first row by event time is emitted at once and may be replaced, instead of waiting for the watermark.
    UpdatingFirstRows,

    // In 0.1.0 and 0.2.0, and in revision 2 of 0.3.0.
    /// An interval join makes all pairs of a key before it filters them, and fewer conditions make one.
    IntervalJoinOfCollections,
    /// DataFusion alone decorrelates subqueries, and a scalar subquery may return several rows.
    DataFusionSubqueries,
    /// DataFusion's own rules find join keys and functional dependencies, and converted lookup keys are not checked again.
    DataFusionKeys,
    /// Floating-point keys are compared by their bits.
    RawFloatKeys,
    /// A value that has left a window frame can leave rounding errors or NaN behind.
    InexactFrames,
    /// `now()` downstream of a join is the time of the left row.
    ClockOfLeftRow,
    /// A retraction of a keyless change stream has its own processing time, and no TTL bounds the state that matches it.
    UnmatchedRetractions,
    /// Equal calls of `random()` may be merged, and each reader of a view or CTE may get different values.
    RepeatedRandomCalls,
    /// A view's divisions and casts are evaluated before the joins and conditions of its readers.
    EagerViewColumns,
    /// Some aggregates without GROUP BY, and totals of grouping sets, have no row for an empty input.
    NoEmptyResults,
    /// Arrival order is lost after OVER, in ties over changes and before some sinks, and both sides of a join carry it.
    PartialArrivalOrder,
    /// The first row by event time is found by sorting all rows.
    SortedFirstRows,
    /// Under `state_ttl`, rows expire one by one while their window is open.
    RowsExpireInWindows,
    /// An update that changes nothing does not renew Flink's TTL.
    NoRenewals,
    /// A temporal join does not know the event time of a deletion.
    UntimedDeletions,
    /// USING in outer joins, ordinals, ambiguous names and casts in keys are bound as DataFusion binds them.
    LooseBinding,
    /// DISTINCT ON does not sort final results, aggregates keep repeated sort keys, and `lag` rounds its default.
    UncorrectedClauses,
    /// MATCH_RECOGNIZE stores its columns in hash order.
    UnsortedPatternColumns,

    // In all releases before 0.4.0.
    /// Tables are joined in the order of the text.
    JoinsInTextOrder,
    /// A comparison with `now()` in a materialized view is evaluated once, when the row arrives.
    NoTemporalFilters,
    /// A comparison with a scalar subquery pairs every row with its value.
    PairedThresholds,
    /// `EMIT CHANGES` does not apply to the windows of a query whose results are updating anyway.
    ChangesOfClosedWindows,
    /// Over updating rows, floating-point aggregates are rounded after each row, so a change has to read its whole group.
    InexactAggregates,
    /// Under `EMIT FINAL`, the result of a join is never the bounded table of another, and INTERSECT and EXCEPT have no such table.
    FewerTableJoins,
    /// `round` of a DECIMAL gets its final type only after the types around it have been derived.
    LateRoundedTypes,
    /// A minus sign before an interval such as `'1 day 2 hours'` applies only to its first part.
    PartlyNegatedIntervals,
    /// A subquery over the arrays of its own row is a join.
    JoinedRowQueries,
    /// The fields of a ROW are in lower case in JSON, and a cast matches them by name only if their case is the same.
    LowerCaseFields,
    /// The name of a deeply nested call has the whole text of its arguments.
    LongNames,
    /// Inference knows no instants, maps or variants.
    LossyInference,
    /// A VARIANT in a key is compared by its text.
    RawVariantKeys,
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
        match old {
            Old::DoubleLiterals => self.doubles,
            _ if old < Old::IntervalJoinOfCollections => self.revision == Revision::First,
            _ if old < Old::JoinsInTextOrder => self.revision <= Revision::Second,
            _ => self.is_old(),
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

    /// The rules that `settings` demand for all queries, if any, in a pipeline that has had these rules so far.
    pub fn demanded_by(self, settings: &Settings) -> Option<Rules> {
        // the third revision includes the rules of 0.3.0 and the current ones, so each query keeps its own
        let revision = settings.plan_revision.filter(|revision| self.revision.min(*revision) != Revision::Third)?;
        Some(if revision == self.revision { self } else { Rules { revision, ..Rules::default() } })
    }
}
