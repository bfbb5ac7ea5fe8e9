//! The execution plan, made by every front end and built by every worker: steps, typed edges, schemas, a fingerprint.
//!
//! A plan is a list of steps in an order in which each step's inputs come before it. It holds no closure over machine
//! state and no secret: every process makes it from the same text, and they compare [`Plan::fingerprint`] before a row moves.

mod algorithms;
mod calls;
mod canonical;
mod canonical_actions;
mod captions;
mod choices;
mod collections;
mod connectors;
pub mod copies;
mod earliest;
mod emission;
pub mod events;
mod expiry;
mod explain;
pub mod expr;
mod expressions;
mod failing_rows;
mod fingerprint;
mod forgotten_rows;
#[doc(hidden)]
pub mod generated_names;
mod grouping_sets;
mod join;
mod keys;
mod legacy;
mod lineage;
mod lookup_sources;
mod matching;
pub mod mirrors;
mod omissions;
mod open_windows;
pub mod operator;
mod over_time;
mod panes;
mod position;
pub mod properties;
mod range_condition;
pub mod ranges;
mod ranking;
mod rereading;
pub mod shared_views;
mod stable_positions;
mod stamps;
pub mod state;
mod target;
mod temporal_changes;
mod timed_deletions;
mod upstream;
pub mod views;
mod within_ttl;
mod zone;

pub use algorithms::{
    AggregateAlgorithm, ChainColumn, ChainInput, FirstPhase, InputRole, JoinAlgorithm, JoinChain, Ranks,
    ReduceAlgorithm, WindowCall,
};
pub use calls::{KeptResultsStep, KeyStates, KeyedFunction, KeyedInput, KeyedOutput, KeyedStep};
pub use captions::Caption;
pub use choices::{Choices, InferredColumns, JoinOrder, TypeNode};
pub use collections::{CollectionInputStep, PresentEpochs, ReduceStep, Reduction, Ttl, is_volatile};
pub use connectors::{Connectors, NoConnectors, Offline};
pub use earliest::EarliestStep;
pub use expiry::Expiry;
pub use failing_rows::LeavingOut;
pub use fingerprint::is_comparable_fingerprint;
pub use forgotten_rows::ForgottenRows;
pub use grouping_sets::{GroupingSets, SetKey};
pub use highwater_core::batch::{WEIGHT, event_time_type, type_name};
pub use join::{
    AsOf, JoinCondition, JoinKind, JoinScope, JoinSide, JoinStep, LookupRetry, LookupStep, TimeBounds, WindowBounds,
};
pub use keys::{may_move_keys, net_changes_for};
pub use legacy::rules::{Fallback, Old, RetiredSetting, Revision, Rules};
pub use lineage::{Lineage, Trace};
pub use matching::{End, Matching, Navigation, Reading, Skip, VARIABLES_MAX, Variable};
pub use omissions::Omissions;
pub use open_windows::DropClosedStep;
pub use over_time::{KeptRows, OverTimeStep, Past};
pub use panes::Span;
pub use position::Position;
pub use properties::{KeyFit, Properties, Steps};
pub use range_condition::{RangeCondition, TemporalFilterStep};
pub use ranking::{Ranking, SortColumn, TopStep, compared};
pub use stable_positions::{
    Determinants, StablePosition, determinants_of_key, has_positions_of_changes, origin_of_ties,
};
pub use stamps::{Stamps, stamp_columns};
pub use target::Target;
pub use upstream::{stateless_inputs, upstream};
pub use within_ttl::{Lookahead, OverWithinTtlStep};
pub use zone::Zone;

use crate::expr::{Accumulators, AggregateCall, Expr};
use crate::operator::CustomOperator;
use arrow::array::{ArrayRef, Int64Array};
use arrow::datatypes::{Field, Fields, Schema, SchemaRef};
use highwater_connector::mirror_copy::MirrorCopy;
use highwater_connector::table_status::TableStatus;
use highwater_connector::{Changes, Delivery, Gives, RowOrder, Sink, Source};
use highwater_core::batch::{Batch, with_types};
use highwater_core::error::{Error, Result};
use highwater_core::time::{Micros, Watermark};
use highwater_format::bad_records::OnBad;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use views::ViewPlanner;

/// Index of a step in [`Plan::steps`].
pub type StepId = usize;

/// A pipeline, ready to be built by every worker.
#[derive(Clone, Default)]
pub struct Plan {
    /// Tick, limits, checkpoints and state retention.
    pub settings: Settings,
    /// The steps in topological order: inputs come before the steps that read them.
    pub steps: Steps,
    /// The planner's choices that the state of the steps depends on.
    pub choices: Choices,
    /// Notes for EXPLAIN on how statements and options of other systems were translated. The fingerprint does not depend on them.
    pub notes: Vec<String>,
    /// Parts of the definition that are valid, but unlikely to do what is meant. `highwater check` prints them.
    pub warnings: Vec<String>,
    /// The mirrors that follow migrations.
    pub mirrors: Vec<mirrors::Mirror>,
    /// The tables that its mirrors copy.
    pub copies: Vec<MirrorCopy>,
    /// The tables that its mirrors match and cannot copy. They have no steps.
    pub set_aside: Vec<TableStatus>,
    /// The keyed sinks whose queries a migration has broken, by name. They get no rows, but keep their keys and publish their records.
    pub idle_sinks: std::collections::BTreeSet<String>,
    /// Its materialized views, by name.
    pub own_views: std::collections::BTreeMap<String, shared_views::OwnView>,
    /// The views of other pipelines that its definition names, by their qualified names.
    pub view_reads: std::collections::BTreeMap<String, shared_views::ViewRead>,
    /// Translates queries of the plan's materialized views. None in a plan that cannot have any.
    pub view_planner: Option<&'static dyn ViewPlanner>,
    /// If it resumes a checkpoint whose descriptors are missing or not comparable: the plan by the rules that wrote it, which describes its states.
    pub original: Option<Arc<Plan>>,
    /// The fingerprint that an earlier release gave the very same definition, if its checkpoints have other digests.
    pub earlier_fingerprint: Option<String>,
}

/// Settings of a pipeline, as `SET` and `--set` change them.
#[derive(Debug, Clone, PartialEq)]
pub struct Settings {
    /// The pipeline's name, in messages and ids: `[A-Za-z0-9_-]{1,64}`.
    pub name: String,
    /// The trigger that ends an epoch.
    pub tick: Tick,
    /// Backpressure limit in bytes: what the sources of one worker may have emitted in epochs that the sinks have not finished.
    pub inflight_bytes: usize,
    /// Limit of open epochs: the next one waits until the sinks have finished the oldest.
    pub inflight_epochs: usize,
    /// A split without data for this long is idle and left out of its source's watermark. None: never.
    pub idle_timeout: Option<Duration>,
    /// Behaviour of a source's watermark while all of its splits are idle.
    pub when_all_idle: WhenAllIdle,
    /// A timestamp further ahead of the wall clock than this is a bad record.
    pub max_future: Duration,
    /// Location of the checkpoints: a directory or a URL. None: no checkpoints.
    pub checkpoint_store: Option<String>,
    /// Distance between checkpoints. None: the store's default.
    pub checkpoint_interval: Option<Interval>,
    /// Number of checkpoints retained, savepoints not counted.
    pub checkpoint_retain: usize,
    /// Retention of rows in collections, by event time. None: for ever.
    pub state_ttl: Option<Duration>,
    /// True if collections may retain all rows of an unbounded table.
    pub unbounded_state: bool,
    /// Memory that each process may use, in bytes. None: no limit, but `highwater run` takes that of its container.
    pub memory_limit: Option<u64>,
    /// State that each process keeps in memory before it spills to disk, in bytes. None: a quarter of the memory limit.
    pub state_memory: Option<u64>,
    /// Flink's `table.exec.state.ttl`: see [`Expiry::Forget`]. None: state is kept.
    pub forget_after: Option<Duration>,
    /// True if the rows of a sink's key are not kept although the key is not proven unique, unless the INSERT says `ON CONFLICT`.
    pub trusts_sink_keys: bool,
    /// Flink's early fire: a GROUP BY in windows has `EMIT CHANGES`, unless its statement has an EMIT clause.
    pub fires_early: bool,
    /// Handling of rows for which an expression fails.
    pub expression_errors: ExpressionErrors,
    /// True if comparisons with `now()` follow the clock in all queries, and not only in the materialized views that no INSERT reads.
    pub temporal_filters: bool,
    /// The number of records from which columns are inferred, if it is not the default.
    pub inference_sample: Option<usize>,
    /// The file with the packages that Python must have, relative to the definition.
    pub python_requirements: Option<String>,
    /// Sources pause while the target of a sink would need longer than this for the rows that wait. None: only their size limits them.
    pub sink_backlog: Option<Duration>,
    /// How long the changes of a materialized view are kept for the pipelines that read it.
    pub view_retention: Duration,
}

/// Handling of a row for which an expression fails, as a cast or a division may.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpressionErrors {
    /// The run ends.
    Fail,
    /// The value of the operation that fails is NULL.
    Null,
    /// Up to the first step with state, the row's record is a [bad](BadRecords) one of its table. After that the row itself is: see
    /// [`Plan::source_of_failing_rows`].
    BadRecord,
}

/// Distance between two checkpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Interval {
    /// A duration, measured by worker 0.
    Every(Duration),
    /// A number of epochs.
    Epochs(u64),
}

impl Settings {
    /// The distance between checkpoints in a local or a remote store. Deltas make short intervals cheap, but each checkpoint needs
    /// requests to the store, which cost more if it is remote.
    pub fn checkpoint_interval_for(&self, is_local_store: bool) -> Interval {
        self.checkpoint_interval.unwrap_or(match self.tick {
            Tick::Rows(_) => Interval::Epochs(10),
            Tick::Every(_) => Interval::Every(Duration::from_secs(if is_local_store { 1 } else { 10 })),
        })
    }
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            name: "pipeline".into(),
            tick: Tick::Every(Duration::from_millis(100)),
            inflight_bytes: 64 << 20,
            inflight_epochs: 4,
            idle_timeout: Some(Duration::from_secs(60)),
            when_all_idle: WhenAllIdle::Hold,
            max_future: Duration::from_secs(24 * 60 * 60),
            checkpoint_store: None,
            checkpoint_interval: None,
            checkpoint_retain: 3,
            view_retention: Duration::from_secs(24 * 3600),
            state_ttl: None,
            unbounded_state: false,
            memory_limit: None,
            state_memory: None,
            forget_after: None,
            trusts_sink_keys: false,
            fires_early: false,
            expression_errors: ExpressionErrors::Fail,
            temporal_filters: false,
            inference_sample: None,
            python_requirements: None,
            sink_backlog: Some(Duration::from_secs(5 * 60)),
        }
    }
}

/// The trigger that ends an epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tick {
    /// A duration, measured by worker 0.
    Every(Duration),
    /// A number of rows from each split, so that a bounded run has the same epochs every time.
    Rows(u64),
}

/// Behaviour of a source's watermark while all of its splits are idle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WhenAllIdle {
    /// Stays where it is.
    Hold,
    /// Follows the wall clock, behind it by the idle timeout.
    FollowWallClock,
    /// Moves to the highest watermark of the splits, as in Flink.
    Highest,
}

/// One step: a node of the operator graph.
#[derive(Clone)]
pub struct Step {
    /// Name for people, unique in the plan: `source lines`, `count by word`.
    pub name: String,
    /// The operator and its parameters.
    pub action: Action,
    /// Edges from the steps that it reads.
    pub inputs: Vec<Input>,
    /// Columns of the output, without [`WEIGHT`].
    pub schema: SchemaRef,
    /// Changelog mode of the output.
    pub emit: Emit,
    /// Allowed lateness in microseconds: windows stay open for this long after the watermark has reached their end. The step's
    /// event time is behind that of its sources by as much.
    pub lateness: Micros,
    /// 1 if the step also emits the rows that are exactly at the watermark, as in Flink, and else 0. While its input pauses, its watermark
    /// is so many microseconds ahead. Rows that are so far behind are still on time.
    pub grace: Micros,
    /// The time to live of its state. The input of a collection has that of `state_ttl` in [`CollectionInputStep::ttl`] instead.
    pub expiry: Option<Expiry>,
    /// The zone whose local time the bounds of the step's windows are in. None: they are compared with the watermark as they are.
    pub zone: Option<Zone>,
    /// For a global updating aggregate: true if it emits its result for empty input in the first epoch.
    pub begins_with_result: bool,
    /// For a temporal join: true if the hint BROADCAST names its versioned table. The fingerprint does not depend on it.
    pub has_broadcast_hint: bool,
    /// The rules of the query, table or view that the step was planned for.
    pub rules: Rules,
    /// The innermost view or named subquery that the step is part of, for its [`Caption`].
    pub view: Option<String>,
}

impl Step {
    /// A step with the default rules, and without allowed lateness, expiry or time zone.
    pub fn new(name: String, action: Action, inputs: Vec<Input>, schema: SchemaRef, emit: Emit) -> Self {
        Step {
            name,
            action,
            inputs,
            schema,
            emit,
            lateness: 0,
            grace: 0,
            expiry: None,
            zone: None,
            begins_with_result: false,
            has_broadcast_hint: false,
            rules: Rules::default(),
            view: None,
        }
    }

    /// True if checkpoints list the step, with its state or its watermark.
    pub fn has_state(&self) -> bool {
        state::Kind::of(self).is_some()
    }

    /// True for a GROUP BY that emits each key once and never updates it: a DISTINCT over append-only rows.
    pub fn keeps_distinct_keys(&self) -> bool {
        matches!(&self.action, Action::Aggregate(spec) if spec.grouping == Grouping::Updating)
            && self.emit != Emit::Updating
            && self.row_ttl().is_none()
    }

    /// The step's watermark `mark` as its operator gets it: in the time of its windows.
    pub fn operator_mark(&self, mark: Watermark) -> Watermark {
        self.zone.map_or(mark, |zone| zone.local_watermark(mark))
    }
}

/// Changelog mode of a step's output: whether it retracts rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Emit {
    /// Rows are never retracted.
    Append,
    /// Rows are emitted once, at the end of the input.
    Final,
    /// Rows carry [`WEIGHT`], and later ones may retract earlier ones.
    Updating,
}

/// An edge into a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Input {
    /// The upstream step.
    pub from: StepId,
    /// Distribution of its rows over the workers.
    pub route: Route,
}

/// Distribution of an edge's rows over the workers.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Route {
    /// Rows stay on their worker.
    Forward,
    /// Rows go to the worker that owns the key group of these columns.
    Key(Vec<usize>),
    /// All rows go to worker 0.
    Single,
}

impl Route {
    /// Hash partitioning by `columns`, or a single partition if there are none.
    pub fn by_key(columns: Vec<usize>) -> Self {
        if columns.is_empty() { Route::Single } else { Route::Key(columns) }
    }

    /// The columns by which rows are exchanged; empty without a key.
    pub fn key(&self) -> &[usize] {
        match self {
            Route::Key(columns) => columns,
            Route::Single | Route::Forward => &[],
        }
    }
}

/// The operator of a step, with its parameters.
#[derive(Clone)]
pub enum Action {
    /// Reads a table.
    Source(SourceStep),
    /// Stateless stages, fused.
    Transform(Vec<Stage>),
    /// First half of a GROUP BY: partial results, made before the exchange and flushed at the end of each epoch.
    PreAggregate(Arc<Aggregation>),
    /// Second half of a GROUP BY: merges partial results, which are partitioned by key.
    Aggregate(Arc<Aggregation>),
    /// Emits rows when their session closes, with its `window_start`, `window_end` and `window_time`. The input is partitioned by key.
    AssignSessions(SessionsStep),
    /// Numbers the rows of each key in each window and keeps the first. The input is partitioned by key.
    Rank(Arc<Ranking>),
    /// Finds a pattern in the rows of each partition: MATCH_RECOGNIZE.
    Match(Arc<Matching>),
    /// Keeps the first rows of each key over the whole input, which is partitioned by key and never retracts.
    Top(Arc<TopStep>),
    /// As [`Action::Top`], but only rows that are less than the time to live apart compete. Expiry retracts nothing.
    TopWithinTtl(Arc<TopStep>, Ttl),
    /// Likewise for all other rankings and window functions, also over changes.
    OverWithinTtl(Arc<OverWithinTtlStep>),
    /// Passes on the rows of each key that arrive first. The input is partitioned by key and never retracts.
    Earliest(Arc<EarliestStep>),
    /// Window functions in the order of event time. The input is partitioned by key and never retracts.
    OverTime(Arc<OverTimeStep>),
    /// Sorts the rows that a worker gets in each epoch. Rows that are equal in these columns are ordered by all their columns.
    Sort(Vec<SortColumn>),
    /// Adds the watermark at the end of the previous epoch as the last column: NULL until there is one.
    CurrentWatermark,
    /// Adds the processing time of the epoch as the last column, for rows that have not brought it from a source. Over a changelog
    /// [`Action::MatchRetractions`] has to follow.
    ProcessingTime,
    /// Emits a row when its predicate on processing time becomes true, and retracts it when that becomes false.
    /// The input is partitioned by all its columns.
    TemporalFilter(Arc<TemporalFilterStep>),
    /// Joins two inputs, which are partitioned alike.
    Join(Arc<JoinStep>),
    /// Lookup join: each row of the input with the rows that an external table returns for its key.
    Lookup(LookupStep),
    /// Turns its input into a collection, and retains the rows in checkpoints.
    CollectionInput(CollectionInputStep),
    /// Reduces all rows of each key: to aggregates, to its first rows, or with window functions. The input is partitioned by key.
    Reduce(Arc<ReduceStep>),
    /// The changes of its first input, a reduction, for the keys that its second input, that of the reduction, has in the same epoch. So
    /// results stay when the reduction [forgets](Expiry::Forget) their rows. The keys are the columns by which the inputs are routed.
    /// The third input is the step that forgets: it shows the keys that are forgotten in the very epoch of their next row.
    OfTouchedKeys,
    /// Inside a recursion: the rows of the previous round. Its input is the step that the recursion begins with.
    Round,
    /// Fixed point of `WITH RECURSIVE`: the rows of the first input, and those that the second input derives from them round by round.
    Recurse {
        /// The [`Action::Round`] step inside the recursion.
        round: StepId,
        /// True if a row counts once, however often it is derived: `UNION` instead of `UNION ALL`.
        distinct: bool,
    },
    /// Consolidates the changes of each epoch: a row that is added and retracted in the same epoch is not emitted.
    Consolidate,
    /// The rows of a changelog that are present when the input has ended.
    EmitAtEnd,
    /// The rows of a changelog that are present when their window closes.
    EmitOnClose(WindowBounds),
    /// The changes of windows that were open when the epoch began. It follows the steps that read [`PresentEpochs::WhileOpen`] rows.
    DropClosed(DropClosedStep),
    /// Late rows: those that arrive after their windows have closed. Three columns are added: `window_start` and `window_end` of
    /// the last window that a row lies in, and the `watermark` at its arrival.
    LateRows {
        /// Definition of late.
        lateness: Arc<Lateness>,
        /// Sources of the step that owns the windows: their watermark decides which rows are late.
        sources: Vec<StepId>,
    },
    /// An operator defined by the program.
    Custom(Arc<dyn CustomOperator>),
    /// Calls an external function over updating rows, and keeps its results for their retractions.
    KeptResults(KeptResultsStep),
    /// Calls a function with state and timers for each key. The input is partitioned by key and never retracts.
    Keyed(Arc<KeyedStep>),
    /// Turns upserts into a changelog: a key's new row retracts the previous one. The input is a source of
    /// [`Gives::Upserts`], partitioned by key.
    Upsert {
        /// The columns of the key.
        key: Vec<usize>,
        /// True if every row of a key in an epoch makes a change, not only the last one.
        every: bool,
        /// The columns that it fills with positions which survive updates.
        stable_positions: Vec<StablePosition>,
    },
    /// Replaces each retraction by that of the oldest row with its values. The values are the columns by which the input is
    /// partitioned. The others tell when a change was read, so a retraction comes with its own.
    MatchRetractions(RetractionMatching),
    /// Consolidates the changes of each epoch by key, which the input is partitioned by.
    NetChanges(NetChangesStep),
    /// The rows of all inputs.
    Union,
    /// Dead letters: the records that its input, a source, leaves out, and the rows that fail behind it, as rows of
    /// [`DEAD_LETTER`](highwater_connector::bad::DEAD_LETTER), followed by any of [`RECORD_METADATA`](highwater_connector::bad::RECORD_METADATA).
    DeadLetters,
    /// Writes a table.
    Sink(SinkStep),
    /// Serves a materialized view: holds its rows for queries while the pipeline runs. The field is the view's name.
    View(String),
}

impl Action {
    /// True for window functions and deduplication whose rows wait until the watermark has passed them.
    pub fn sorts_by_event_time(&self) -> bool {
        match self {
            Action::Earliest(spec) => spec.time.is_some(),
            action => matches!(action, Action::OverTime(_)),
        }
    }

    /// True for operators on collections whose output is a collection: joins, reductions and recursions.
    pub fn over_collections(&self) -> bool {
        match self {
            Action::Join(join) => join.scope == JoinScope::Always,
            Action::Reduce(_) | Action::Recurse { .. } => true,
            _ => false,
        }
    }
}

/// What an [`Action::MatchRetractions`] is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetractionMatching {
    /// The positions of a change stream without a key, which are the last column. A retraction without a row is dropped.
    Positions,
    /// The processing times of such a stream. A retraction without a row passes, as it does in a query without the clock.
    TimesOfSource,
    /// A pass-through. Each downstream step that stores [`Stamps`] matches retractions against its own state.
    Deferred,
    /// As `Positions`, right before a step with this `state_ttl`. Changes that are late for that step pass unmatched.
    UntilExpired(Ttl),
    /// The times that an [`Action::ProcessingTime`] has added. A retraction without a row is dropped.
    TimesOfStep,
    /// The matches that an [`Action::Lookup`] has found. A retraction without a row is dropped.
    Lookups,
    /// As `Positions`, but only among the changes of one epoch, and without state. A retraction without a row passes: it is of an older row.
    WithinEpoch,
}

impl RetractionMatching {
    /// True if it keeps rows from one epoch to the next.
    pub(crate) fn has_state(self) -> bool {
        !matches!(self, RetractionMatching::WithinEpoch | RetractionMatching::Deferred)
    }
}

/// A source table.
#[derive(Clone)]
pub struct SourceStep {
    /// The table's name.
    pub table: String,
    /// Its entry in [`Choices::first_names`].
    pub first_name: Option<String>,
    /// Connector type for messages, such as `kafka`.
    pub connector: String,
    /// The connector, with its options checked.
    pub source: Arc<dyn Source>,
    /// The options that decide how its records are decoded, each as `name=value`.
    pub format_options: Vec<String>,
    /// Expressions for the step's columns over the source's: copied and computed ones.
    pub columns: Vec<Expr>,
    /// True if a column with the [`Position`] of each row follows them.
    pub positions: bool,
    /// True if a later step relies on rows arriving in their order, also where a file is cut into splits or followed by another file.
    pub in_sequence: bool,
    /// True if the last of the step's columns is the origin of each row, as text: the record's place in its split.
    pub place: bool,
    /// Columns of the PRIMARY KEY in the step's schema, if no two rows have the same key at any time. Empty if that is not known.
    pub key: Vec<usize>,
    /// The event-time column and its watermark. None: rows without event time, whose watermark is none until the input ends.
    pub time: Option<TimeAttribute>,
    /// See [`Settings::idle_timeout`]. The table's own options win over the settings, here and in the next two fields.
    pub idle_timeout: Option<Duration>,
    /// See [`Settings::when_all_idle`].
    pub when_all_idle: WhenAllIdle,
    /// See [`Settings::max_future`].
    pub max_future: Duration,
    /// Handling of records that give no row.
    pub bad: BadRecords,
}

impl SourceStep {
    /// The name by which lineages know the table. It stays when the table is renamed.
    pub fn identity(&self) -> &str {
        self.first_name.as_deref().unwrap_or(&self.table)
    }

    /// The index by which its expressions read the processing time: that after the columns of the source.
    pub fn clock_column(&self) -> usize {
        self.source.schema().fields().len()
    }

    /// The columns that are the same whenever a row is read: they depend neither on the time of a change, nor on the clock, nor on the position.
    pub fn value_columns(&self) -> Vec<usize> {
        let (times, clock) = (self.source.change_time_columns(), self.clock_column());
        let is_value = |column: &usize| {
            let mut inputs = Vec::new();
            self.columns[*column].collect_columns(&mut inputs);
            self.key.contains(column) || !inputs.iter().any(|input| *input == clock || times.contains(input))
        };
        (0..self.columns.len()).filter(is_value).collect()
    }

    /// True if re-reading gives identical rows: they have no position, and all columns are [deterministic](SourceStep::value_columns).
    pub fn has_only_values(&self) -> bool {
        !self.positions && self.value_columns().len() == self.columns.len()
    }

    /// The order in which the rows are read.
    pub fn row_order(&self) -> RowOrder {
        let order_counts = self.in_sequence || self.source.gives() != Gives::Rows;
        if order_counts && self.source.has_consecutive_splits() {
            RowOrder::AcrossSplits
        } else {
            self.source.row_order()
        }
    }

    /// True if the event time is processing time. The watermark then follows the wall clock without an idle timeout, which only such a source
    /// sets to zero.
    pub fn by_processing_time(&self) -> bool {
        self.idle_timeout == Some(Duration::ZERO)
    }
}

/// Handling of bad records by a source.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct BadRecords {
    /// Whether a bad record fails the pipeline, is left out, or becomes a row with NULL.
    pub on_bad: OnBad,
    /// True if an [`Action::DeadLetters`] step reads the records that are left out.
    pub dead_letters: bool,
    /// Share of bad records, from 0 to 1, above which the pipeline fails. None: no limit.
    pub share_max: Option<f64>,
}

/// `WATERMARK FOR column AS expression`.
#[derive(Debug, Clone)]
pub struct TimeAttribute {
    /// The column, by index into the step's schema; of [`event_time_type`] (a time zone may be attached).
    pub column: usize,
    /// Expression over the step's schema for the watermark that follows from a row.
    pub watermark: Expr,
    /// False if only the source itself advances the watermark, as in a test that has worked it out.
    pub follows_rows: bool,
}

/// A stateless stage and its output columns.
#[derive(Debug, Clone)]
pub struct Stage {
    /// The operation on each batch.
    pub transform: Transform,
    /// Columns of the output.
    pub schema: SchemaRef,
}

impl Stage {
    /// The predicate of a filter, or the expressions of a projection.
    pub fn expressions(&self) -> &[Expr] {
        match &self.transform {
            Transform::Filter(keep) => std::slice::from_ref(keep),
            Transform::Project(values) => values,
            Transform::Unnest { .. } | Transform::AssignWindows { .. } => &[],
        }
    }
}

/// A stateless operation that turns one batch into one batch.
#[derive(Debug, Clone)]
pub enum Transform {
    /// Keeps the rows for which the expression is true.
    Filter(Expr),
    /// Computes new columns from the old ones.
    Project(Vec<Expr>),
    /// Emits one row for each element of the list in column `column`, which then holds the element. Rows with an empty list or NULL
    /// are dropped.
    Unnest {
        /// The list's column.
        column: usize,
        /// True to add a last column with the element's index in its list, as a [`Position`].
        numbered: bool,
    },
    /// Adds `window_start`, `window_end` and `window_time` (the last microsecond in it); a row that lies in several windows is repeated.
    AssignWindows {
        /// The event-time column.
        time: usize,
        /// Definition of the windows.
        windows: Windows,
    },
}

impl Transform {
    /// True if each input row becomes at most one output row.
    pub fn never_repeats_rows(&self) -> bool {
        matches!(self, Transform::Filter(_) | Transform::Project(_))
    }
}

/// Windows whose bounds do not depend on the rows. Aligned to 1970-01-01 and `offset`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Windows {
    /// Hopping or cumulating.
    pub shape: WindowShape,
    /// Length of a window in microseconds, of the longest one if they cumulate; above 0.
    pub size: Micros,
    /// Distance between the starts of windows, or between their ends if they cumulate, in microseconds; above 0 and at most `size`.
    pub slide: Micros,
    /// Shift of all windows in microseconds; at least 0, and less than the period after which they repeat.
    pub offset: Micros,
}

/// Definition of late rows: all windows of the row have closed in an earlier epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lateness {
    /// Lateness for windows whose bounds do not depend on the rows.
    Windows {
        /// The event-time column.
        time: usize,
        /// Definition of the windows.
        windows: Windows,
    },
    /// Lateness for sessions; the rows are partitioned by key.
    Sessions {
        /// The event-time column.
        time: usize,
        /// Session gap, as in [`Grouping::Session`].
        gap: Micros,
        /// Key columns of the sessions.
        keys: Vec<usize>,
    },
}

/// The sessions of [`Action::AssignSessions`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionsStep {
    /// The event-time column.
    pub time: usize,
    /// Session gap, as in [`Grouping::Session`].
    pub gap: Micros,
    /// Key columns of the sessions. If empty, all rows have the same key.
    pub keys: Vec<usize>,
}

/// Hopping or cumulating windows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum WindowShape {
    /// Windows of equal length, one starting every `slide`: tumbling windows if `slide` is the length.
    Hop,
    /// Every `size` several windows start together, and end each `slide` later than the one before. `size` is a multiple of `slide`.
    Cumulate,
}

impl Windows {
    /// Windows that start every `slide`.
    pub fn hop(slide: Micros, size: Micros, offset: Micros) -> Self {
        Windows { shape: WindowShape::Hop, size, slide, offset: offset.rem_euclid(slide) }
    }

    /// Windows that grow by `step` up to `size`, a multiple of it.
    pub fn cumulate(step: Micros, size: Micros, offset: Micros) -> Self {
        Windows { shape: WindowShape::Cumulate, size, slide: step, offset: offset.rem_euclid(size) }
    }

    /// True if a row may lie in several windows.
    pub fn overlap(&self) -> bool {
        self.size != self.slide
    }
}

/// A GROUP BY, in two halves: partial results before the exchange, results after it.
#[derive(Debug, Clone)]
pub struct Aggregation {
    /// Columns of the input, before the partial half.
    pub input: SchemaRef,
    /// Key expressions over the input, without window columns, and the fields that they become.
    pub keys: Vec<(Expr, Arc<Field>)>,
    /// The aggregate functions, over the input.
    pub calls: Arc<[AggregateCall]>,
    /// The grouping by windows, if any, and the time at which results are emitted.
    pub grouping: Grouping,
    /// Columns of the result, in order.
    pub output: Vec<OutputColumn>,
    /// Index of the aggregate that counts the present rows of a key, where the input retracts: a key without rows has no result.
    /// None: a key has a result from its first row on.
    pub present: Option<usize>,
}

/// The grouping by windows of a GROUP BY, if any, and the time at which its results are emitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Grouping {
    /// By windows of the event-time column `time`, each when the watermark reaches its end.
    Windowed {
        /// The event-time column of the input.
        time: usize,
        /// Definition of the windows.
        windows: Windows,
    },
    /// By windows whose bounds the rows already carry, each when the watermark reaches its end.
    Attached {
        /// The column with the start.
        start: usize,
        /// The column with the end.
        end: usize,
    },
    /// By sessions of the keys, each when the watermark reaches its end: from a row to `gap` after the last row that came less than
    /// `gap` after the one before it.
    Session {
        /// The event-time column of the input.
        time: usize,
        /// Session gap: the time without rows that ends a session, in microseconds; above 0.
        gap: Micros,
    },
    /// Once, when the input has ended.
    Final,
    /// At the end of each epoch, for the keys that have changed.
    Updating,
}

impl Grouping {
    /// True if results belong to windows.
    pub fn windowed(&self) -> bool {
        match self {
            Grouping::Windowed { .. } | Grouping::Attached { .. } | Grouping::Session { .. } => true,
            Grouping::Final | Grouping::Updating => false,
        }
    }
}

/// A column of a GROUP BY's result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputColumn {
    /// The n-th key.
    Key(usize),
    /// The n-th aggregate.
    Call(usize),
    /// The window's start.
    WindowStart,
    /// The window's end.
    WindowEnd,
    /// The window's last microsecond: the event time of its result.
    WindowTime,
}

/// Consolidation of an epoch's changes by key, see [`Action::NetChanges`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetChangesStep {
    /// The columns of the key.
    pub key: Vec<usize>,
    /// The changes that are emitted for each key.
    pub mode: ChangeMode,
}

/// The changes of a key that are emitted after consolidation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeMode {
    /// All changes that do not cancel out: each retraction directly before the row that replaces it.
    Changes,
    /// One change: the row that is added, or if there is none the row that is retracted.
    Newest,
}

/// A sink table.
#[derive(Clone)]
pub struct SinkStep {
    /// The table's name.
    pub table: String,
    /// Connector type for messages, such as `kafka`.
    pub connector: String,
    /// The connector, with its options checked.
    pub sink: Arc<dyn Sink>,
    /// The columns of the table's PRIMARY KEY; empty if it has none.
    pub key: Vec<usize>,
    /// The path, topic or table that it writes.
    pub target: Target,
    /// A digest of each of the table's options, without its passwords. The fingerprint does not depend on them.
    pub options: BTreeMap<String, String>,
    /// See [`Table::key_trusted`](highwater_connector::Table::key_trusted).
    pub key_trusted: bool,
    /// Delivery guarantee over restarts.
    pub delivery: Delivery,
    /// True if it gets its past although its target may have rows: see [`BACKFILL`](highwater_connector::BACKFILL).
    pub always_backfills: bool,
    /// True if its target is meant to have other writers: see [`SHARED`](highwater_connector::SHARED).
    pub is_shared: bool,
}

impl SinkStep {
    /// True if a row that is written replaces the one with its key.
    pub fn replaces_by_key(&self) -> bool {
        !self.key.is_empty() && matches!(self.sink.changes(), Changes::Upsert | Changes::Keyed | Changes::Paired)
    }
}

impl Aggregation {
    /// True if results belong to windows.
    pub fn windowed(&self) -> bool {
        self.grouping.windowed()
    }

    /// Schema of the keys.
    pub fn key_schema(&self) -> SchemaRef {
        Arc::new(Schema::new(self.keys.iter().map(|(_, field)| Arc::clone(field)).collect::<Fields>()))
    }

    /// Schema of partial results: start and end of the window or pane if there are windows, the keys, the aggregates' states.
    pub fn partial_schema(&self) -> Result<SchemaRef> {
        let bound = |name| Arc::new(Field::new(name, event_time_type(), false));
        let mut fields = match self.windowed() {
            true => vec![bound("window_start"), bound("window_end")],
            false => Vec::new(),
        };
        fields.extend(self.keys.iter().map(|(_, field)| Arc::clone(field)));
        for call in self.calls.iter() {
            fields.extend(call.state_fields()?);
        }
        Ok(Arc::new(Schema::new(fields)))
    }

    /// A copy whose calls are [`AggregateCall::with_null_for_overflow`].
    pub(crate) fn with_null_for_overflow(&self, is_null: bool) -> Self {
        let calls = self.calls.iter().map(|call| call.with_null_for_overflow(is_null)).collect();
        Aggregation { calls, ..self.clone() }
    }

    /// Fails if a key, an argument or a filter does for one of the input `rows`.
    pub(crate) fn try_expressions(&self, rows: &Batch) -> Result<()> {
        self.evaluate_keys(rows)?;
        self.calls.iter().try_for_each(|call| call.try_arguments(rows))
    }

    /// Evaluates the key expressions for input rows.
    pub fn evaluate_keys(&self, rows: &Batch) -> Result<Vec<ArrayRef>> {
        self.keys.iter().map(|(key, _)| key.evaluate(rows)).collect()
    }

    /// True if its input is a changelog. All its calls are then weighted sums.
    pub fn reads_changes(&self) -> bool {
        self.input.index_of(WEIGHT).is_ok()
    }

    /// Accumulators with one group that has no rows.
    pub fn empty_group(&self) -> Result<Accumulators> {
        let mut accumulators = Accumulators::new(&self.calls)?;
        if !self.reads_changes() {
            accumulators.add_empty_group(&self.input)?;
            return Ok(accumulators);
        }
        // a sum of weights stands for a count, so it must not be NULL
        let states = self.calls.iter().map(AggregateCall::state_fields).collect::<Result<Vec<_>>>()?.concat();
        let zeros = vec![Arc::new(Int64Array::from(vec![0])) as ArrayRef; states.len()];
        accumulators.merge(&with_types(&zeros, &Schema::new(states))?, &[0], 1)?;
        Ok(accumulators)
    }

    /// Columns of the keys in a partial result, by which the exchange routes.
    pub fn partial_keys(&self) -> Vec<usize> {
        let first = if self.windowed() { 2 } else { 0 };
        (first..first + self.keys.len()).collect()
    }

    /// True if a row may lie in several windows.
    pub fn overlapping(&self) -> bool {
        matches!(self.grouping, Grouping::Windowed { windows, .. } if windows.overlap())
    }
}

impl Plan {
    /// The sinks, by their steps.
    pub fn sinks(&self) -> impl Iterator<Item = (StepId, &SinkStep)> {
        self.steps.iter().enumerate().filter_map(|(id, step)| match &step.action {
            Action::Sink(sink) => Some((id, sink)),
            _ => None,
        })
    }

    /// The views that are served, by their steps.
    pub fn views(&self) -> impl Iterator<Item = (StepId, &str)> {
        self.steps.iter().enumerate().filter_map(|(id, step)| match &step.action {
            Action::View(name) => Some((id, name.as_str())),
            _ => None,
        })
    }

    /// The steps of the sinks and the views.
    pub fn outputs(&self) -> impl Iterator<Item = StepId> {
        self.sinks().map(|(id, _)| id).chain(self.views().map(|(id, _)| id))
    }

    /// The sources, by their steps.
    pub fn sources(&self) -> impl Iterator<Item = (StepId, &SourceStep)> {
        self.steps.iter().enumerate().filter_map(|(id, step)| match &step.action {
            Action::Source(source) => Some((id, source)),
            _ => None,
        })
    }

    /// True if some table lives on the broker called `embedded`.
    pub fn needs_embedded_broker(&self) -> bool {
        self.sources().any(|(_, source)| source.source.embedded()) || self.sinks().any(|(_, sink)| sink.sink.embedded())
    }

    /// See [`properties::Recovery::is_recomputed`].
    pub fn is_recomputed(&self, id: StepId) -> bool {
        self.steps.properties(id).recovery.is_recomputed
    }

    /// True if input `port` of step `id` needs, after a restart, the output that collections recompute for the time before it: its own state is
    /// rebuilt from that alone. [`Action::CollectionInput`] does not: it restores its own rows.
    pub fn gets_replay(&self, id: StepId, port: usize) -> bool {
        match self.steps[id].action {
            Action::OfTouchedKeys => port == 0,
            Action::View(_) => true,
            Action::CollectionInput(_) => false,
            _ => self.is_recomputed(id),
        }
    }

    /// See [`properties::Recovery::is_in_recursion`].
    pub fn is_in_recursion(&self, id: StepId) -> bool {
        self.steps.properties(id).recovery.is_in_recursion
    }

    /// The steps outside the recursion `id` that it reads, at its start or in each round.
    pub fn recursion_inputs(&self, id: StepId) -> Vec<StepId> {
        let mut outside = Vec::new();
        let mut open: Vec<StepId> = self.steps[id].inputs.iter().map(|input| input.from).collect();
        while let Some(from) = open.pop() {
            match self.is_in_recursion(from) {
                true if matches!(self.steps[from].action, Action::Round) => {}
                true => open.extend(self.steps[from].inputs.iter().map(|input| input.from)),
                false => outside.push(from),
            }
        }
        outside.sort_unstable();
        outside.dedup();
        outside
    }

    /// The sources that step `id` depends on: its watermark is the least of theirs.
    pub fn sources_of(&self, id: StepId) -> Vec<StepId> {
        self.steps.properties(id).sources.all.clone()
    }

    /// The sources whose reports give step `id` its watermark: all that it depends on, but for a join with a table only the
    /// table's.
    pub fn watermark_sources(&self, id: StepId) -> Vec<StepId> {
        match &self.steps[id].action {
            Action::Join(join) if let JoinScope::WithTable { table } = join.scope => {
                self.sources_of(self.steps[id].inputs[table].from)
            }
            _ => self.sources_of(id),
        }
    }

    /// Refuses a plan that cannot run: a dangling edge, a sink that cannot carry its input's changes, a tick in rows over an unbounded
    /// source.
    pub fn check(&self) -> Result<()> {
        if self.sinks().next().is_none() && self.views().next().is_none() {
            return Err(Error::invalid("the pipeline writes nothing")
                .help("add an INSERT INTO … SELECT …, or a CREATE MATERIALIZED VIEW to query"));
        }
        if let (Tick::Rows(_), Some(Interval::Every(_))) = (self.settings.tick, self.settings.checkpoint_interval) {
            return Err(Error::invalid(
                "when 'tick' is a number of rows, 'checkpoint_interval' must be a number of epochs",
            )
            .help("SET 'checkpoint_interval' to a number such as '10 epochs'"));
        }
        (0..self.steps.len()).try_for_each(|id| self.check_step(id))
    }

    /// True if a mirror that follows migrations declares the source or sink `table`, or may have done so in an earlier plan.
    pub fn is_of_mirror(&self, table: &str) -> bool {
        self.mirrors.iter().any(|mirror| mirror.declares(table))
    }

    /// As [`Plan::is_of_mirror`], for the mirrors of topics.
    pub fn is_of_topic_mirror(&self, table: &str) -> bool {
        self.mirrors.iter().any(|mirror| mirror.catalog.infers_tables() && mirror.declares(table))
    }

    /// Refuses step `id` if it cannot run.
    pub fn check_step(&self, id: StepId) -> Result<()> {
        let step = &self.steps[id];
        if step.inputs.iter().any(|input| input.from >= id) {
            return Err(Error::internal(format!("step \"{}\" reads a step that does not come before it", step.name)));
        }
        match &step.action {
            Action::Source(source) if matches!(self.settings.tick, Tick::Rows(_)) && !source.source.bounded() => {
                return Err(Error::invalid(format!(
                    "table \"{}\" is unbounded, so a tick cannot be given in rows",
                    source.table
                ))
                .help("SET 'tick' to a duration such as '100 ms', or give the table a bounded end"));
            }
            Action::Sink(sink) if sink.sink.changes() == Changes::AppendOnly => {
                if let Some(updating) = step.inputs.iter().find(|input| self.steps[input.from].emit == Emit::Updating) {
                    let updating = &self.steps[self.steps.properties(updating.from).changelog.origin];
                    let in_windows =
                        if updating.updates_open_windows() || matches!(updating.action, Action::DropClosed(_)) {
                            "let the windows close, without EMIT CHANGES or early fire"
                        } else {
                            "count in windows"
                        };
                    let of_ttl = match self.settings.state_ttl {
                        Some(_) => {
                            "; 'state_ttl' retracts rows as they expire, while 'table.exec.state.ttl' only frees their state"
                        }
                        None => "",
                    };
                    return Err(Error::invalid(format!(
                        "table \"{}\" takes append-only rows, but step \"{}\" updates its results",
                        sink.table, updating.name
                    ))
                    .help(format!("end the INSERT with EMIT FINAL if the input ends, {in_windows}, or write changes: to a topic or a table with a PRIMARY KEY, or in 'format' = 'debezium-json'{of_ttl}")));
                }
            }
            Action::Sink(sink) => self.check_key(step, sink)?,
            _ => {}
        }
        Ok(())
    }
}

/// `in sessions with gaps of 10s`; a gap that is a microsecond longer than that is `over 10s`.
pub fn describe_sessions(gap: Micros) -> String {
    let over = gap % 1000 == 1;
    let gap = humantime::format_duration(Duration::from_micros((gap - Micros::from(over)).unsigned_abs()));
    format!("in sessions with gaps {} {gap}", if over { "over" } else { "of" })
}

/// `in windows of 1m`, `in windows of 1m every 10s`, `in windows that grow by 10s to 1m, offset 5s`.
pub fn describe_windows(windows: &Windows) -> String {
    let time = |micros: Micros| humantime::format_duration(Duration::from_micros(micros.unsigned_abs())).to_string();
    let mut text = match windows.shape {
        WindowShape::Hop if !windows.overlap() => format!("in windows of {}", time(windows.size)),
        WindowShape::Hop => format!("in windows of {} every {}", time(windows.size), time(windows.slide)),
        WindowShape::Cumulate => format!("in windows that grow by {} to {}", time(windows.slide), time(windows.size)),
    };
    if windows.offset != 0 {
        text.push_str(&format!(", offset {}", time(windows.offset)));
    }
    text
}
