//! Follows the requirements for positions from the sinks down to the views, sources and shared subplans that provide them.
//!
//! It has no rules of its own: what a node asks of its inputs is decided by the functions that lowering calls, in the same context. Nodes
//! that are lowered together with the one above them are skipped here, too.

use super::{Carry, Providers, Requirement, Root, RootKind};
use crate::names::from::changelog::ChangelogCall;
use crate::names::from::hints::{Retention, StateTtl};
use crate::names::from::keyed::KeyedCall;
use crate::names::from::match_rows::MatchRows;
use crate::names::from::temporal::{Newest, TemporalJoin};
use crate::names::tables::{WorkTable, table_of_source};
use crate::planner::analytic::rank::bound;
use crate::planner::joins::join::kind_of;
use crate::planner::joins::present::as_regular_join;
use crate::planner::joins::temporal::{temporal, versioned_input, versioned_side};
use crate::planner::ttl::retention::passes_hint_on;
use crate::planner::{Planner, below_projections};
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::{Aggregate, Extension, Join, LogicalPlan};
use highwater_plan::Old;
use std::sync::Arc;

impl Planner<'_> {
    /// Computes the [`Providers`] of the known requirements.
    pub(super) fn push_requirements_down(&mut self, roots: &[Root]) {
        let mut providers = Providers::default();
        for (_, requirement) in &self.requirements.known {
            match requirement {
                Requirement::OrderedScan(name, carry) => providers.add_reader(name, *carry),
                Requirement::Renewals { read, .. } => providers.add_reader(read, Carry::Rows),
                _ => {}
            }
        }
        self.requirements.providers = providers;
        let mut pass = TopDown { planner: self, follows_written_joins: false };
        for root in roots.iter().rev().filter(|root| !root.rules.has(Old::NoPositions)) {
            pass.root(root);
        }
    }
}

impl Providers {
    fn add_reader(&mut self, name: &str, carry: Carry) {
        let most = self.relations.entry(table_of_source(name).to_owned()).or_default();
        *most = carry.max(*most);
    }
}

/// The pass. In each method, `carry` is what the reader of the node needs.
struct TopDown<'p, 'a> {
    planner: &'p mut Planner<'a>,
    /// True while the positions for an aggregate are followed through temporal joins whose filters have not been lifted.
    follows_written_joins: bool,
}

impl TopDown<'_, '_> {
    fn root(&mut self, root: &Root) {
        self.planner.rules = root.rules;
        match root.kind {
            RootKind::View { name, .. } => self.planner.begin_view(name),
            RootKind::Query(query) => self.planner.begin_query(query),
        }
        let carry = self.planner.query.context.carry;
        match root.kind {
            RootKind::Query(query) if query.sorted.is_some() => self.sorted_query(root.plan, carry),
            _ => self.push_down(root.plan, carry),
        }
        self.planner.end_query();
    }

    fn sorted_query(&mut self, plan: &LogicalPlan, carry: Carry) {
        match plan {
            LogicalPlan::Projection(projection) => self.sorted_query(&projection.input, carry),
            LogicalPlan::Sort(sort) => self.input(plan, &sort.input, carry),
            _ => self.push_down(plan, carry),
        }
    }

    /// The counterpart of [`Planner::lower`].
    fn push_down(&mut self, plan: &LogicalPlan, carry: Carry) {
        if self.follows_written_joins && (carry != Carry::All || matches!(plan, LogicalPlan::Aggregate(_))) {
            return;
        }
        if let Some(aggregate) = self.planner.as_ordered_groups(plan, carry) {
            return self.ordered_aggregate(aggregate, carry);
        }
        let carry = if self.planner.passes_positions_on(plan) { carry } else { Carry::Nothing };
        if carry != Carry::Nothing && self.planner.shares_random_values(plan) {
            let subplans = &mut self.planner.requirements.providers.subplans;
            let most = subplans.entry((self.planner.rules, plan.clone())).or_default();
            *most = carry.max(*most);
        }
        self.node(plan, carry);
    }

    fn node(&mut self, plan: &LogicalPlan, carry: Carry) {
        match plan {
            LogicalPlan::TableScan(scan) if !scan.source.is::<WorkTable>() => self.scan(scan.table_name.table(), carry),
            LogicalPlan::Filter(filter) if bound(&filter.predicate, &filter.input).0.is_some() => {
                self.node(below_projections(&filter.input), carry);
            }
            LogicalPlan::Filter(filter) if let Some(filtered) = self.planner.as_filtered_join(filter) => {
                self.temporal(filtered.join, filtered.before, carry);
            }
            LogicalPlan::Join(join) => self.join(join, carry),
            LogicalPlan::Window(window) => self.input(plan, &window.input, carry),
            LogicalPlan::Limit(limit) => match below_projections(&limit.input) {
                node @ LogicalPlan::Sort(sort) => self.input(node, &sort.input, carry),
                unsorted => self.input(unsorted, unsorted, carry),
            },
            LogicalPlan::Aggregate(aggregate) if self.planner.needs_order(aggregate) => {
                self.ordered_aggregate(aggregate, carry);
            }
            LogicalPlan::Aggregate(aggregate) => self.input(plan, &aggregate.input, carry),
            LogicalPlan::Extension(Extension { node })
                if node.as_any().is::<MatchRows>() || node.as_any().is::<KeyedCall>() =>
            {
                plan.inputs().into_iter().for_each(|input| self.input(plan, input, carry));
            }
            _ if let Some(call) = ChangelogCall::of(plan) => self.input(plan, &call.input, carry),
            _ if let Some(join) = temporal(plan) => self.temporal(join, None, carry),
            _ if let Some(hint) = StateTtl::of(plan)
                && let Retention::For(_) = self.planner.retention_by(hint) =>
            {
                self.below_hint(&hint.input, carry);
            }
            _ => plan.inputs().into_iter().for_each(|input| self.push_down(input, carry)),
        }
    }

    /// The counterpart of [`Planner::lower_input`].
    fn input(&mut self, node: &LogicalPlan, input: &LogicalPlan, carry: Carry) {
        self.push_down(input, self.planner.carry_of_input(node, carry));
    }

    fn scan(&mut self, name: &str, carry: Carry) {
        let Planner { requirements, query, .. } = &mut *self.planner;
        requirements.providers.add_reader(name, carry);
        if carry != Carry::Nothing && query.context.keeps_first_rows_of.is_some() {
            let sinks = requirements.providers.stable.entry(table_of_source(name).to_owned()).or_default();
            sinks.insert(query.name.clone());
        }
    }

    fn ordered_aggregate(&mut self, aggregate: &Aggregate, carry: Carry) {
        let inner = self.planner.context_of_ordered_input(aggregate, carry);
        let outer = std::mem::replace(&mut self.planner.query.context, inner);
        self.push_down(&aggregate.input, inner.carry);
        if self.planner.needs_order(aggregate) {
            // Lifting filters replaces a shared view by a copy. In stored checkpoints the view has positions all the same.
            self.follows_written_joins = true;
            self.push_down(&aggregate.input, inner.carry);
            self.follows_written_joins = false;
        }
        self.planner.query.context = outer;
    }

    fn join(&mut self, join: &Join, carry: Carry) {
        let (kind, turned) = kind_of(join);
        let sides = if turned { [&join.right, &join.left] } else { [&join.left, &join.right] };
        for (side, carry) in sides.into_iter().zip(self.planner.carry_of_sides(join, kind, carry)) {
            self.push_down(side, carry);
        }
    }

    /// Visits a temporal join whose left rows are filtered by `keep`. If a rewrite fails, lowering reports the error.
    fn temporal(&mut self, join: &TemporalJoin, keep: Option<Expr>, carry: Carry) {
        if join.newest == Newest::Lookup {
            self.by_processing_time(join, keep, carry);
        } else if !self.follows_written_joins
            && let Ok(Some((lifted, _))) = self.planner.with_lifted_filters(join, keep.as_ref())
        {
            self.temporal(&lifted, None, carry);
        } else if let Ok((right, _)) = versioned_side(join) {
            self.push_down(&join.left, carry);
            self.input(&right, versioned_input(&right), Carry::Nothing);
        }
    }

    fn by_processing_time(&mut self, join: &TemporalJoin, keep: Option<Expr>, carry: Carry) {
        if self.planner.looks_up(join) {
            self.input(&LogicalPlan::Extension(Extension { node: Arc::new(join.clone()) }), &join.left, carry);
        } else if [false, true].into_iter().any(|emit_final| self.planner.is_table(&join.right, emit_final))
            && let Ok(regular) = as_regular_join(join, keep)
        {
            self.join(&regular, carry);
        } else {
            self.push_down(&join.left, carry);
            self.push_down(&join.right, Carry::Nothing);
        }
    }

    fn below_hint(&mut self, plan: &LogicalPlan, carry: Carry) {
        if passes_hint_on(plan) {
            plan.inputs().into_iter().for_each(|input| self.below_hint(input, carry));
        } else {
            self.push_down(plan, carry);
        }
    }
}
