//! The declaration of each operator: its version, its descriptor, its tables and its spilling.
//!
//! # What a new operator must implement
//!
//! 1. A variant of [`Action`] with its parameters, and the part of the planner that adds such a step.
//! 2. A state machine in the crate `operator`, which implements [`Operator`](crate::operator::Operator), or
//!    [`MultiInputOperator`](crate::operator::MultiInputOperator) for several inputs. If it keeps rows from one epoch to the next, it
//!    needs `track`, `delta`, `restore`, `snapshot` and `state_bytes` besides `on_batch` and `on_epoch`.
//! 3. An entry in this file. An operator with state in checkpoints has a [`Format`] and a [`Declaration`], whose fields say what is needed.
//! 4. An arm in the other matches over `Action`. The compiler names them:
//!
//!    | file | what it asks |
//!    |---|---|
//!    | `operator/construction.rs` | how the state machine is made |
//!    | `plan/lineage/trace.rs` | how its rows and columns follow from those of its inputs |
//!    | `plan/properties/changelog.rs`, `plan/properties/order.rs` | whether it deletes keys, and whether it reorders changes |
//!    | `plan/explain.rs`, `plan/captions.rs` | its text in EXPLAIN and in messages |
//!
//! All remaining code has a safe default: it assumes that the operator has no unique key, and that its results depend on the history of its
//! input. Telling it more only improves plans and backfills, except in these cases:
//!
//! | if it | add it to |
//! |---|---|
//! | holds rows until a window closes | `waiting_step` in `plan/properties/order.rs`, and `waits_for_watermark` in `runtime/metrics/facts.rs` |
//! | emits rows because processing time passes | `has_clock` in `plan/properties/sources.rs`, and `uses_processing_time` in `runtime/coordinator/processing_time.rs` |
//! | has parameters that are in neither its lineage nor its descriptor | `encode_action` in `plan/fingerprint.rs` |
//! | evaluates expressions that can fail | `plan/expressions.rs` and `plan/failing_rows.rs` |
//!
//! ADR 47 says how to raise a version.

use super::spilling::{Access, Timer};
use super::tables::{self, Block, Content, Tables};
use crate::canonical::{Encoder, Scope, node, optional, types};
use crate::expr::OverCall;
use crate::{
    Action, AggregateAlgorithm, Aggregation, Grouping, JoinAlgorithm, JoinScope, JoinStep, KeptResultsStep, Past, Plan,
    PresentEpochs, Reduction, RetractionMatching, Step, StepId, copies,
};
use Layout::{Fixed, Mapped, Repartitioned};
use arrow::datatypes::DataType;
use std::sync::Arc;

/// The facts about an operator's stored state that hold for all its steps.
struct Format {
    /// Its name in manifests.
    name: &'static str,
    layout: Layout,
    /// Its newest version in manifests without descriptors. It is 0 for each new operator.
    undescribed: u32,
    /// An upgrade for each version after the first.
    upgrades: &'static [Upgrade],
}

/// The state of one step.
pub struct Declaration<'a> {
    /// The columns and the key that its descriptor lists.
    pub columns: Columns<'a>,
    /// Encodes the parameters that the state depends on, over the columns of the step's inputs. If they change, the step cannot restore
    /// its state. Others, such as the length of Flink's time to live, may change.
    pub(super) parameters: EncodeParameters<'a>,
    /// Where the tables in its deltas have those columns, so that they can be migrated.
    pub tables: Tables,
    /// The way in which it uses spilled state. None if its state stays in memory.
    pub spilling: Option<Access>,
}

type EncodeParameters<'a> = Box<dyn Fn(&mut Encoder, &[Scope]) -> Vec<String> + 'a>;

/// The columns of a state, and those of them by which it is partitioned.
pub enum Columns<'a> {
    /// It has no rows.
    None,
    /// The columns of the step's input, with this key.
    Input(&'a [usize]),
    /// The columns that the step emits, with this key.
    Output(&'a [usize]),
    /// The columns and the keys of both inputs.
    Join(&'a JoinStep),
    /// The keys, and then the fields of each call's state.
    Aggregate(&'a Arc<Aggregation>),
    /// The arguments of a call, which are the key, and its result.
    Call(&'a KeptResultsStep),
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

/// Derives [`Kind`] and [`Plan::declaration`] from one entry for each operator. The entries are the arms of a `match` without a default.
macro_rules! operators {
    (
        |$plan:ident, $id:ident, $step:ident|
        stored {$(
            $(#[$doc:meta])* $kind:ident = $format:expr,
            $action:pat $(if $(let $bound:pat =)? $guard:expr)? => $declaration:expr;
        )*}
        unstored { $($unstored:tt)* }
    ) => {
        /// An operator with state in checkpoints: one that writes deltas, or follows a watermark of its own.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Kind { $($(#[$doc])* $kind,)* }

        const FORMATS: &[(Kind, Format)] = &[$((Kind::$kind, $format),)*];

        impl Kind {
            /// The operator of `step`. None if it has no state.
            #[expect(unused_variables, reason = "only the declarations read the parameters")]
            pub fn of($step: &Step) -> Option<Kind> {
                match &$step.action {
                    $($action $(if $(let $bound =)? $guard)? => Some(Kind::$kind),)*
                    _ => None,
                }
            }
        }

        impl Plan {
            /// The declaration of the state of step `id`.
            pub fn declaration(&self, $id: StepId) -> Declaration<'_> {
                let $plan = self;
                let $step = &self.steps[$id];
                match &$step.action {
                    $($action $(if $(let $bound =)? $guard)? => $declaration,)*
                    $($unstored)*
                }
            }
        }
    };
}

operators! {
    |plan, id, step|

    stored {
        /// A GROUP BY, with or without windows.
        Aggregate = Format { name: "aggregate", layout: Mapped, undescribed: 1, upgrades: &[] },
        Action::Aggregate(spec) if !step.updates_open_windows() => Declaration::of_aggregate(plan, step, spec);

        /// A GROUP BY in windows with `EMIT CHANGES`.
        OpenWindows = Format { name: "open_windows", layout: Mapped, undescribed: 0, upgrades: &[] },
        Action::Aggregate(spec) => Declaration::of_aggregate(plan, step, spec);

        /// Rows that wait for the end of their session.
        Sessions = Format { name: "sessions", layout: Mapped, undescribed: 1, upgrades: &[] },
        Action::AssignSessions(spec) => Declaration {
            columns: Columns::Input(step.inputs[0].route.key()),
            parameters: Box::new(|_, inputs| vec![inputs[0].sessions(spec.time, spec.gap, &spec.keys)]),
            tables: Tables::all(Block::rows(0)),
            // The rows end with `window_end` and `window_time`.
            spilling: Some(Access::timed(Timer::Column(tables::WAITING, step.schema.fields().len() - 2))),
        };

        /// The late rows of windows or sessions.
        LateRows = Format { name: "late_rows", layout: Mapped, undescribed: 1, upgrades: &[] },
        Action::LateRows { lateness, .. } => Declaration {
            columns: Columns::Input(step.inputs[0].route.key()),
            parameters: Box::new(|_, inputs| vec![inputs[0].lateness(lateness)]),
            tables: Tables::all(Block { offset: tables::BOUNDS, ..Block::key(0) }),
            spilling: None,
        };

        /// A window join.
        WindowJoin = Format { name: "window_join", layout: Mapped, undescribed: 1, upgrades: &[] },
        Action::Join(join) if let JoinScope::InWindows(bounds) = join.scope => Declaration {
            columns: Columns::Join(join),
            parameters: join_parameters(plan, step, join),
            tables: Tables::of_sides(),
            spilling: Some(Access::Windows { ends: Some(bounds.map(|bounds| bounds.end)) }),
        };

        /// An interval join.
        IntervalJoin = Format { name: "interval_join", layout: Mapped, undescribed: 1, upgrades: &[] },
        Action::Join(join) if let JoinScope::Interval(bounds) = join.scope => Declaration {
            columns: Columns::Join(join),
            parameters: join_parameters(plan, step, join),
            tables: Tables::of_sides(),
            spilling: Some(Access::timed(Timer::Interval(bounds, join.kind))),
        };

        /// A join under Flink's time to live.
        ForgettingJoin = Format { name: "forgetting_join", layout: Mapped, undescribed: 1, upgrades: &[] },
        Action::Join(join) if join.scope == JoinScope::Remembered => Declaration {
            columns: Columns::Join(join),
            parameters: join_parameters(plan, step, join),
            tables: Tables::of_sides(),
            spilling: Some(Access::KEYED),
        };

        /// A join with a bounded table.
        TableJoin = Format { name: "table_join", layout: Mapped, undescribed: 1, upgrades: &[] },
        Action::Join(join) if let JoinScope::WithTable { table } = join.scope => Declaration {
            columns: Columns::Join(join),
            parameters: join_parameters(plan, step, join),
            tables: Tables::all(Block::rows(table)).except(tables::WAITING, Block::rows(1 - table)),
            spilling: Some(Access::TableJoin { table }),
        };

        /// A temporal or as-of join.
        // In version 2 a deleted version is valid until the time of its deletion.
        TemporalJoin =
            Format { name: "temporal_join", layout: Mapped, undescribed: 2, upgrades: &[Upgrade::Backfilled] },
        Action::Join(join) if let JoinScope::AsOf(as_of) = join.scope => Declaration {
            columns: Columns::Join(join),
            parameters: join_parameters(plan, step, join),
            tables: Tables::all(Block::rows(1))
                .except(tables::WAITING, Block::rows(0))
                .except(tables::DELETED, Block::key(1))
                .waiting_in(tables::WAITING, plan.due_column(step)),
            spilling: plan.due_column(step).map(|due| {
                let times = [due, as_of.times[1]];
                let version_retention = plan.version_history(step);
                Access::timed(Timer::Versions { times, ttl: step.row_ttl(), version_retention })
            }),
        };

        /// A Top-N in windows.
        Rank = Format { name: "rank", layout: Mapped, undescribed: 1, upgrades: &[] },
        Action::Rank(ranking) => Declaration {
            columns: Columns::Input(step.inputs[0].route.key()),
            parameters: Box::new(|_, inputs| vec![inputs[0].ranking(ranking)]),
            tables: Tables::all(Block::rows(0)),
            spilling: Some(Access::Windows { ends: Some([ranking.end; 2]) }),
        };

        /// A Top-N over append-only rows.
        Top = Format { name: "top", layout: Mapped, undescribed: 1, upgrades: &[] },
        Action::Top(top) => Declaration {
            columns: Columns::Input(&top.keys),
            parameters: Box::new(|_, inputs| vec![inputs[0].top(top), top.numbered.to_string()]),
            tables: Tables::all(Block::rows(0)),
            spilling: Some(Access::KEYED),
        };

        /// A Top-N under `state_ttl`.
        TopWithinTtl = Format { name: "top_within_ttl", layout: Fixed, undescribed: 1, upgrades: &[] },
        Action::TopWithinTtl(top, ttl) => Declaration {
            columns: Columns::Input(&top.keys),
            parameters: Box::new(|_, inputs| {
                vec![inputs[0].top(top), top.numbered.to_string(), inputs[0].within(ttl.time, ttl.keep)]
            }),
            tables: Tables::all(Block::rows(0)),
            spilling: Some(Access::timed(Timer::Cleanup { time: ttl.time, delay: ttl.cleanup_delay() })),
        };

        /// Append-only deduplication.
        Earliest = Format { name: "earliest", layout: Mapped, undescribed: 1, upgrades: &[] },
        Action::Earliest(spec) => Declaration {
            columns: Columns::Input(&spec.keys),
            parameters: Box::new(|_, inputs| vec![inputs[0].earliest(spec)]),
            tables: Tables::all(Block::rows(0))
                .except(tables::NUMBERED, Block::key(0))
                .waiting_in(tables::WAITING, spec.time),
            spilling: Some(match spec.ttl {
                Some(_) => Access::timed(Timer::Column(tables::NUMBERED, spec.keys.len() + 1)),
                None => Access::Keyed { timer: spec.time.map(|time| Timer::Column(tables::WAITING, time)) },
            }),
        };

        /// Window functions in the order of event time.
        // In version 2 running functions keep totals in place of rows.
        OverTime = Format { name: "over_time", layout: Mapped, undescribed: 2, upgrades: &[Upgrade::Migrated] },
        Action::OverTime(spec) => Declaration {
            columns: Columns::Input(&spec.keys),
            parameters: Box::new(|encoder, inputs| {
                let past = match spec.past {
                    Past::Rows(rows) => format!("rows {rows}"),
                    Past::Time(span) | Past::Ttl(span) => format!("time {span}"),
                    Past::All => "all".to_owned(),
                };
                vec![inputs[0].order(&spec.order), window_functions(encoder, &spec.calls, inputs[0]), past]
            }),
            tables: Tables::all(Block::rows(0))
                .except(tables::TOTALS, Block::key(0))
                .waiting_in(tables::CHANGES, Some(spec.time())),
            spilling: {
                let span = match spec.past {
                    Past::Rows(_) | Past::All => spec.kept_rows(step.row_ttl().is_some()).span,
                    Past::Time(span) | Past::Ttl(span) => Some(span),
                };
                let span = span.into_iter().chain(step.row_ttl()).min();
                Some(Access::timed(Timer::Frames { time: spec.time(), span }))
            },
        };

        /// Window functions and rankings under `state_ttl`.
        OverWithinTtl = Format { name: "over_within_ttl", layout: Mapped, undescribed: 1, upgrades: &[] },
        Action::OverWithinTtl(spec) => Declaration {
            columns: Columns::Input(step.inputs[0].route.key()),
            parameters: Box::new(|encoder, inputs| {
                let reduction = match &spec.reduce.reduction {
                    Reduction::First { skip, limit, numbered, .. } => format!("{skip} {} {numbered}", optional(*limit)),
                    _ => window_functions(encoder, step.action.window_functions(), inputs[0]),
                };
                vec![inputs[0].order(spec.reduce.order()), reduction, inputs[0].within(spec.ttl.time, spec.ttl.keep)]
            }),
            tables: Tables::all(Block::rows(0)),
            spilling: Some(Access::timed(Timer::Cleanup { time: spec.ttl.time, delay: spec.cleanup_delay() })),
        };

        /// `MATCH_RECOGNIZE`.
        Match = Format { name: "match", layout: Fixed, undescribed: 1, upgrades: &[] },
        Action::Match(spec) => Declaration {
            columns: Columns::Input(step.inputs[0].route.key()),
            parameters: Box::new(|encoder, inputs| {
                vec![encoder.pattern(spec, inputs[0]), node("measures", encoder.navigation(&spec.measures, inputs[0]))]
            }),
            tables: Tables::OPAQUE,
            spilling: None,
        };

        /// The rows that enter a join, a reduction or a view.
        // In version 2 the window functions that are recomputed from these rows have exact frames.
        CollectionInput = Format {
            name: "collection_input", layout: Repartitioned, undescribed: 2, upgrades: &[Upgrade::Compatible],
        },
        Action::CollectionInput(spec) => Declaration {
            columns: Columns::Input(step.inputs[0].route.key()),
            parameters: Box::new(|_, inputs| {
                let presence = match spec.presence {
                    PresentEpochs::Before => "before",
                    PresentEpochs::Through => "through",
                    PresentEpochs::WhileOpen => "while open",
                    PresentEpochs::Last => "last",
                    PresentEpochs::Own => "own",
                };
                let ttl = spec.ttl.map(|ttl| format!("{} {}", inputs[0].within(ttl.time, ttl.keep), ttl.admit));
                vec![presence.to_owned(), optional(ttl)]
            }),
            tables: Tables::all(Block::rows(0)),
            // An input that forgets has keyed state, and only a changelog can be replayed from disk.
            spilling: (!step.forgets() && spec.presence != PresentEpochs::Own)
                .then_some(Access::Changelog { ttl: spec.ttl }),
        };

        /// The newest row of each key of a table.
        // In version 2 a floating-point key has one zero and one NaN.
        Upsert = Format { name: "upsert", layout: Mapped, undescribed: 2, upgrades: &[Upgrade::Backfilled] },
        Action::Upsert { key, .. } => Declaration {
            columns: Columns::Output(key),
            parameters: Box::new(move |_, _| vec![optional(copies::source_of(plan, id).map(crate::SourceStep::identity))]),
            tables: Tables::all(Block::key(0))
                .except(tables::ROWS, Block { content: Content::NamedRows, ..Block::rows(0) })
                .except(tables::UNTRACKED, None),
            spilling: Some(Access::KEYED),
        };

        /// Rows whose positions or times are kept for their retractions.
        MatchRetractions =
            Format { name: "match_retractions", layout: Repartitioned, undescribed: 1, upgrades: &[] },
        Action::MatchRetractions(matching) if matching.has_state() => {
            let ttl = if let RetractionMatching::UntilExpired(ttl) = matching { Some(ttl) } else { None };
            Declaration {
                columns: Columns::Input(step.inputs[0].route.key()),
                parameters: Box::new(move |_, inputs| {
                    Vec::from_iter(ttl.map(|ttl| inputs[0].within(ttl.time, ttl.admit)))
                }),
                tables: Tables::all(Block::rows(0)),
                spilling: Some(Access::Keyed {
                    timer: ttl.map(|ttl| Timer::Cleanup { time: ttl.time, delay: ttl.admit }),
                }),
            }
        };

        /// A comparison with the clock.
        TemporalFilter = Format { name: "temporal_filter", layout: Repartitioned, undescribed: 0, upgrades: &[] },
        Action::TemporalFilter(spec) => Declaration {
            columns: Columns::Input(step.inputs[0].route.key()),
            parameters: Box::new(|encoder, inputs| {
                let output = if spec.marks { "marks".to_owned() } else { spec.keeps_results.to_string() };
                vec![encoder.range(&spec.condition, inputs[0]), output]
            }),
            tables: Tables::all(Block::rows(0)),
            spilling: Some(Access::KEYED),
        };

        /// Changes that wait for the end of the input.
        EmitAtEnd = Format { name: "emit_at_end", layout: Repartitioned, undescribed: 1, upgrades: &[] },
        Action::EmitAtEnd => Declaration {
            columns: Columns::Input(step.inputs[0].route.key()),
            parameters: Box::new(|_, _| Vec::new()),
            tables: Tables::all(Block::rows(0)),
            spilling: Some(Access::Windows { ends: None }),
        };

        /// Changes that wait for the end of their window.
        EmitOnClose = Format { name: "emit_on_close", layout: Repartitioned, undescribed: 1, upgrades: &[] },
        Action::EmitOnClose(bounds) => Declaration {
            columns: Columns::Input(step.inputs[0].route.key()),
            parameters: Box::new(|_, inputs| vec![inputs[0].bounds(bounds.start, bounds.end)]),
            tables: Tables::all(Block::rows(0)),
            spilling: Some(Access::Windows { ends: Some([bounds.end; 2]) }),
        };

        /// The results of a call, which are kept for retractions.
        KeptResults = Format { name: "kept_results", layout: Fixed, undescribed: 1, upgrades: &[] },
        Action::KeptResults(spec) => Declaration {
            columns: Columns::Call(spec),
            parameters: Box::new(|encoder, inputs| {
                vec![encoder.allowing_new_code(|encoder| encoder.expr(&spec.call, inputs[0]))]
            }),
            tables: Tables::OPAQUE,
            spilling: Some(Access::KEYED),
        };

        /// A function with state and timers for each key.
        Keyed = Format { name: "keyed", layout: Fixed, undescribed: 1, upgrades: &[] },
        Action::Keyed(spec) => Declaration {
            columns: Columns::Input(step.inputs[0].route.key()),
            // New code resumes with the state of the old.
            parameters: Box::new(|_, _| {
                vec![spec.function.name.clone(), types::exact(&DataType::Struct(spec.function.state.clone()))]
            }),
            tables: Tables::OPAQUE,
            spilling: Some(Access::timed(Timer::AfterKey)),
        };

        /// An operator of an embedding program.
        Custom = Format { name: "custom", layout: Fixed, undescribed: 1, upgrades: &[] },
        Action::Custom(operator) => Declaration {
            // The operator chooses the keys of its tables.
            columns: Columns::Input(&[]),
            parameters: Box::new(|_, _| {
                vec![operator.name().to_owned(), types::exact(&DataType::Struct(step.schema.fields().clone()))]
            }),
            tables: Tables::OPAQUE,
            spilling: None,
        };

        /// `CURRENT_WATERMARK`, which keeps no rows.
        CurrentWatermark = Format { name: "current_watermark", layout: Mapped, undescribed: 1, upgrades: &[] },
        Action::CurrentWatermark => Declaration::without_deltas(None);

        /// The filter for the changes of open windows, which keeps no rows.
        DropClosed = Format { name: "drop_closed", layout: Mapped, undescribed: 0, upgrades: &[] },
        Action::DropClosed(_) => Declaration::without_deltas(None);

        /// A sort within each epoch. It keeps no rows, but checkpoints list it.
        Sort = Format { name: "sort", layout: Mapped, undescribed: 1, upgrades: &[] },
        Action::Sort(_) => Declaration::without_deltas(None);
    }

    unstored {
        // These keep an index, which is rebuilt from the rows of a `CollectionInput`.
        Action::Reduce(_) => Declaration::without_deltas(Some(Access::KEYED)),
        Action::Join(join) => Declaration::without_deltas(Some(match join.scope {
            JoinScope::Always if plan.join_algorithm(step) == Some(JoinAlgorithm::Append) => Access::Join,
            JoinScope::Always => Access::KEYED,
            JoinScope::InWindows(_) | JoinScope::Interval(_) | JoinScope::Remembered | JoinScope::WithTable { .. }
            | JoinScope::AsOf(_) => unreachable!("these joins are stored"),
        })),

        // These keep nothing from one epoch to the next, or the runtime keeps it for them.
        Action::Source(_) | Action::DeadLetters | Action::Sink(_) | Action::View(_)
        | Action::Transform(_) | Action::Union | Action::PreAggregate(_) | Action::Lookup(_) | Action::ProcessingTime
        | Action::Consolidate | Action::NetChanges(_) | Action::MatchRetractions(_) | Action::OfTouchedKeys
        | Action::Round | Action::Recurse { .. } => Declaration::without_deltas(None),
    }
}

impl<'a> Declaration<'a> {
    /// The declaration of a step that stores no rows in deltas.
    fn without_deltas(spilling: Option<Access>) -> Self {
        let parameters: EncodeParameters = Box::new(|_, _| Vec::new());
        Declaration { columns: Columns::None, parameters, tables: Tables::OPAQUE, spilling }
    }

    /// The declaration of `step`, an [`Action::Aggregate`] with `spec`, whichever algorithm it has.
    fn of_aggregate(plan: &'a Plan, step: &'a Step, spec: &'a Arc<Aggregation>) -> Self {
        // Partial results begin with the start and the end of their window.
        const END: usize = 1;
        let algorithm = step.aggregate_algorithm(spec);
        let offset = if spec.windowed() || step.row_ttl().is_some() { tables::BOUNDS } else { 0 };
        Declaration {
            columns: Columns::Aggregate(match &plan.steps[step.inputs[0].from].action {
                Action::PreAggregate(in_panes) if step.row_ttl().is_some() => in_panes,
                _ => spec,
            }),
            parameters: Box::new(|_, inputs| {
                let flags = format!("{} {}", spec.grouping == Grouping::Final, spec.present.is_some());
                vec![inputs[0].grouping(spec.grouping), flags, optional(step.row_ttl())]
            }),
            tables: Tables::all(match algorithm {
                AggregateAlgorithm::DistinctKeys => Block::key(0),
                _ => Block { offset, ..Block::rows(0) },
            }),
            spilling: Some(match algorithm {
                AggregateAlgorithm::Expiring(keep) => Access::timed(Timer::Panes(keep)),
                AggregateAlgorithm::Updating | AggregateAlgorithm::DistinctKeys => Access::KEYED,
                AggregateAlgorithm::OpenWindows => Access::timed(Timer::Column(tables::RESULTS, END)),
                AggregateAlgorithm::Session => Access::timed(Timer::Column(tables::OPEN, END)),
                AggregateAlgorithm::Windowed | AggregateAlgorithm::Hop(_) | AggregateAlgorithm::Cumulate(_) => {
                    Access::Windows { ends: Some([END; 2]) }
                }
                AggregateAlgorithm::Final => Access::Windows { ends: None },
            }),
        }
    }
}

fn join_parameters<'a>(plan: &'a Plan, step: &'a Step, join: &'a JoinStep) -> EncodeParameters<'a> {
    Box::new(|encoder, inputs| {
        let [left, right] = [0, 1].map(|side| encoder.join(join, side, [inputs[0], inputs[1]]));
        let flags = [
            matches!(join.scope, JoinScope::AsOf(as_of) if as_of.changes),
            step.joins_changes_with_versions(),
            plan.ends_versions_at_tombstones(step),
        ];
        vec![left, right, node("versions", flags.map(|flag| flag.to_string()))]
    })
}

fn window_functions(encoder: &mut Encoder, calls: &[OverCall], input: Scope) -> String {
    encoder.allowing_new_code(|encoder| node("calls", calls.iter().map(|call| encoder.window_function(call, input))))
}

impl Kind {
    /// Its name in manifests.
    pub fn name(self) -> &'static str {
        self.format().name
    }

    /// Its newest version, counted from 1.
    pub fn version(self) -> u32 {
        self.format().upgrades.len() as u32 + 1
    }

    /// Its newest version in manifests without descriptors, or 0 if it was added later.
    pub fn version_before_descriptors(self) -> u32 {
        self.format().undescribed
    }

    pub(super) fn named(name: &str) -> Option<Kind> {
        FORMATS.iter().find(|(_, format)| format.name == name).map(|(kind, _)| *kind)
    }

    pub(super) fn layout(self) -> Layout {
        self.format().layout
    }

    /// True if version `planned` can restore the state of version `stored`.
    pub(super) fn restores(self, planned: u32, stored: u32) -> bool {
        let upgrade_from = |version: u32| self.format().upgrades.get(version.checked_sub(1)? as usize).copied();
        (stored..planned).all(|version| matches!(upgrade_from(version), Some(Upgrade::Compatible | Upgrade::Migrated)))
            && (planned..stored).all(|version| upgrade_from(version) == Some(Upgrade::Compatible))
    }

    fn format(self) -> &'static Format {
        &FORMATS[self as usize].1
    }
}
