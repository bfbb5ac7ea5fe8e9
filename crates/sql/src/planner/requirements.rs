//! What sinks and order-dependent nodes require of the steps before them (ADR 20).
//!
//! Before anything but the sources is lowered, [`properties`] finds the nodes that need positions, bottom-up, and [`top_down`] follows
//! each requirement to the views and sources that have to provide them. Lowering reads the result, and is then usually done in one pass.
//!
//! Some requirements depend on the operators that lowering chooses, such as the order of rows before a keyed sink. They cannot be met on
//! the spot, because a position column in a source changes the steps of all its readers. Lowering reports them as [`Findings`], and is
//! repeated. A requirement stays even if the steps that caused it are gone by then: the state in stored checkpoints depends on that.

mod properties;
mod top_down;

use super::{Planner, Query};
use crate::names::tables::table_of_source;
use datafusion_expr::logical_plan::{Join, LogicalPlan};
use highwater_plan::{Old, Rules};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

/// A requirement at the place where it arises. The first two are derived before lowering where the properties of the input are known.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Requirement {
    /// This node needs the positions of its input.
    OrderedInput(LogicalPlan),
    /// This node needs the positions of its append-only input only to break ties.
    TiedInput(LogicalPlan),
    /// A scan needs positions from the table or shared view with this name.
    OrderedScan(String, Carry),
    /// The sink of the table with this name needs positions. That depends on the keys and the order of the steps before it.
    OrderedSink(String, Carry),
    /// This aggregate gives its groups a position if its reader asks for this much. That depends on the cost for its operator.
    OrderedGroups(LogicalPlan, Carry),
    /// The query into `written` keeps rows of the keyless changelog `read` under Flink's TTL. It needs their order within an epoch to tell a
    /// no-op update (-row, +row), which refreshes the TTL, from an insert and its delete (+row, -row).
    Renewals { read: String, written: String },
    /// This subplan below a window must not retract rows when their `state_ttl` expires.
    Windowed(LogicalPlan, WindowInput),
    /// This left side of a temporal join is a changelog, so its filters come after the join (ADR 42).
    Unfiltered(LogicalPlan),
}

/// The positions that the rows of a node are to carry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Carry {
    #[default]
    Nothing,
    /// Those that sources give, in the [order of the input](highwater_plan::Position::in_input_order), which all workers can read at once.
    Ties,
    /// Those that sources give, in the order of arrival.
    Rows,
    /// Also those of results, where they cost a number for each: the time of a window, or the last position in a group of append-only rows.
    RowsAndWindows,
    /// Also the last position in a group of changing rows, for which all of these are kept.
    All,
}

/// When deduplication and OVER by event time emit, upstream of a window under `state_ttl`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum WindowInput {
    /// When the watermark passes a row; the output is append-only.
    OnWatermark,
    /// At once, with retractions. Used below a ranking, whose updates would otherwise be late for the window.
    Eager,
}

/// A logical plan that is lowered by itself. In a list of them, each view comes before its readers.
pub(crate) struct Root<'a> {
    pub plan: &'a LogicalPlan,
    pub rules: Rules,
    pub kind: RootKind<'a>,
}

impl Root<'_> {
    /// The name of the view, or of the table that the query writes.
    pub fn name(&self) -> &str {
        match self.kind {
            RootKind::View { name, .. } => name,
            RootKind::Query(query) => &query.table.name,
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) enum RootKind<'a> {
    /// A shared view, whose plan gives the `needed` columns.
    View {
        name: &'a str,
        needed: &'a BTreeSet<usize>,
    },
    Query(&'a Query),
}

/// The requirements of a pipeline. They do not change while it is lowered. Those of a query affect only queries with the same rules, and
/// the tables and views that it reads.
#[derive(Clone, Default)]
pub(crate) struct Requirements {
    /// The tables and shared views whose queries are planned as append-only where they can be.
    append_only: BTreeSet<String>,
    known: HashSet<(Rules, Requirement)>,
    /// For each many-to-one join: the side that needs no positions.
    unordered_sides: HashMap<(Rules, Join), usize>,
    /// What follows from the other fields.
    providers: Providers,
}

/// The positions that shared parts provide: the most that any of their readers needs.
#[derive(Clone, Default)]
struct Providers {
    /// Tables and shared views, by name.
    relations: BTreeMap<String, Carry>,
    /// Subplans with random values, which must be lowered once for all readers.
    subplans: HashMap<(Rules, LogicalPlan), Carry>,
    /// For each table: the sinks that need positions that survive updates.
    stable: BTreeMap<String, BTreeSet<String>>,
}

/// What the steps of one pass have turned out to require.
#[derive(Clone, Default)]
pub(super) struct Findings {
    required: HashSet<(Rules, Requirement)>,
    unordered_sides: HashMap<(Rules, Join), usize>,
    /// True if one of these sides carried positions.
    has_excess: bool,
}

impl Requirements {
    pub(super) fn is_append_only(&self, name: &str) -> bool {
        self.append_only.contains(name)
    }

    /// The positions that the source or shared view `name` provides.
    pub(super) fn of_relation(&self, name: &str) -> Carry {
        self.providers.relations.get(table_of_source(name)).copied().unwrap_or_default()
    }

    /// The positions that `plan`, a shared subplan with random values, provides.
    pub(super) fn of_subplan(&self, rules: Rules, plan: &LogicalPlan) -> Carry {
        self.providers.subplans.get(&(rules, plan.clone())).copied().unwrap_or_default()
    }

    /// The tables that need stable positions from the source `name`.
    pub(super) fn stable_positions(&self, name: &str) -> impl Iterator<Item = &str> {
        self.providers.stable.get(table_of_source(name)).into_iter().flatten().map(String::as_str)
    }

    pub(super) fn unordered_side(&self, rules: Rules, join: &Join) -> Option<usize> {
        self.unordered_sides.get(&(rules, join.clone())).copied()
    }
}

impl Planner<'_> {
    /// The requirements for the first pass, in which the tables and views `append_only` are planned as such.
    pub(crate) fn first_requirements(&mut self, roots: &[Root], append_only: BTreeSet<String>) -> Requirements {
        self.requirements.append_only = append_only;
        self.push_requirements_down(roots);
        self.requirements.clone()
    }

    /// The requirements for another pass. None if the steps of this one have all that they need.
    pub(crate) fn corrected_requirements(&mut self, roots: &[Root]) -> Option<Requirements> {
        if !self.findings.has_excess && self.findings.required.is_subset(&self.requirements.known) {
            return None;
        }
        let Findings { required, unordered_sides, has_excess } = std::mem::take(&mut self.findings);
        self.requirements.unordered_sides.extend(unordered_sides);
        // excess positions may have caused some of the findings; the others come up again
        if !has_excess {
            self.requirements.known.extend(required);
        }
        self.push_requirements_down(roots);
        Some(self.requirements.clone())
    }

    /// True if the steps have needed every requirement that `sources` has derived. One too many would change the columns of state.
    pub(crate) fn confirms(&self, sources: &Planner) -> bool {
        sources.requirements.known.is_subset(&self.findings.required)
    }

    /// True if this pass is to meet `requirement`.
    pub(super) fn is_required(&self, requirement: &Requirement) -> bool {
        self.requirements.known.contains(&(self.rules, requirement.clone()))
    }

    /// Reports that the step being added depends on `requirement`.
    pub(super) fn require(&mut self, requirement: Requirement) {
        if !self.rules.has(Old::NoPositions) {
            self.findings.required.insert((self.rules, requirement));
        }
    }

    /// Runs `lower`, and ignores what its steps require.
    pub(super) fn ignoring_requirements<T>(&mut self, lower: impl FnOnce(&mut Self) -> T) -> T {
        let required = std::mem::take(&mut self.findings.required);
        let lowered = lower(self);
        self.findings.required = required;
        lowered
    }

    /// Reports that `side` of `join` needs no positions.
    pub(super) fn report_unordered_side(&mut self, join: &Join, side: usize) {
        if self.requirements.unordered_side(self.rules, join).is_none() {
            self.findings.unordered_sides.insert((self.rules, join.clone()), side);
            self.findings.has_excess |= self.query.context.carry != Carry::Nothing;
        }
    }

    /// The positions that the sink of table `name` needs.
    pub(super) fn carry_of_sink(&self, name: &str) -> Carry {
        let is_required = |carry: &Carry| self.is_required(&Requirement::OrderedSink(name.to_owned(), *carry));
        [Carry::All, Carry::RowsAndWindows, Carry::Rows].into_iter().find(is_required).unwrap_or_default()
    }

    /// The tables that are read and written in each [`Requirement::Renewals`].
    fn renewals(&self) -> impl Iterator<Item = (&str, &str)> {
        self.requirements.known.iter().filter_map(|(rules, requirement)| match requirement {
            Requirement::Renewals { read, written } if *rules == self.rules => Some((read.as_str(), written.as_str())),
            _ => None,
        })
    }

    /// True if some query needs renewals from the change stream `name`.
    pub(super) fn has_renewals_from(&self, name: &str) -> bool {
        self.renewals().any(|(read, _)| read == name)
    }

    /// True if other queries need renewals, but none that writes the table `name`.
    pub(super) fn skips_renewals(&self, name: &str) -> bool {
        self.renewals().next().is_some() && self.renewals().all(|(_, written)| written != name)
    }
}
