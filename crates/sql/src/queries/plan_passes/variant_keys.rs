//! Refuses the comparisons of variants whose results would surprise.
//!
//! A VARIANT is held as text, in whose order 10 comes before 9. An inferred one may be meant as a STRING, in which `1`
//! equals `"1"`. After the refusal, inference reads an untyped field as that type.

use crate::names::values::variant_origins::{InferredTables, Origin, Origins};
use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_common::{Result, plan_err};
use datafusion_expr::utils::merge_schema;
use datafusion_expr::{BinaryExpr, Distinct, Expr, ExprSchemable, LogicalPlan, Operator, SortExpr};
use highwater_core::batch::variant::has_variant;
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use std::cell::LazyCell;

/// The functions that order their arguments, or the elements of these.
const ORDERING: [&str; 8] =
    ["array_max", "array_min", "array_sort", "greatest", "least", "max", "min", "percentile_disc"];

pub(super) fn check_variant_keys(plan: LogicalPlan, tables: &InferredTables) -> Result<LogicalPlan> {
    Ok(rewrite_plan(plan, |node| check_node(&node, tables).map(|()| Transformed::no(node)))?.data)
}

fn check_node(node: &LogicalPlan, tables: &InferredTables) -> Result<()> {
    let expressions = node.expressions();
    let columns: Vec<Expr>;
    let mut keys = Keys::default();
    match node {
        LogicalPlan::Sort(sort) => keys.add_order(&sort.expr),
        LogicalPlan::Aggregate(aggregate) => keys.equated.extend(&aggregate.group_expr),
        LogicalPlan::Join(join) => keys.equated.extend(join.on.iter().flat_map(|(left, right)| [left, right])),
        LogicalPlan::Distinct(Distinct::On(distinct)) => keys.equated.extend(&distinct.on_expr),
        LogicalPlan::Distinct(Distinct::All(input)) => {
            columns = input.schema().columns().into_iter().map(Expr::Column).collect();
            keys.equated.extend(&columns);
        }
        _ => {}
    }
    for expr in &expressions {
        expr.apply(|part| {
            keys.add_operands(part);
            Ok(TreeNodeRecursion::Continue)
        })?;
    }
    let inputs = node.inputs();
    let origins = Origins { inputs: &inputs, tables };
    let schema = LazyCell::new(|| merge_schema(&inputs));
    let has_variants = |key: &Expr| key.get_type(&*schema).is_ok_and(|of| has_variant(&of));
    if keys.ordered.into_iter().any(|key| has_variants(key) && origins.of(key) != Some(Origin::Parsed)) {
        return plan_err!(
            "ordering JSON values is not supported\nread the value with ->> and cast it: (document ->> 'n')::double precision"
        );
    }
    match keys.equated.into_iter().find(|key| origins.of(key) == Some(Origin::Sample) && has_variants(key)) {
        Some(key) => plan_err!(
            "{key} is inferred as a VARIANT, so it could be meant as JSON or as a text here\ndeclare its column, or write to_json(…) or CAST(… AS STRING)"
        ),
        None => Ok(()),
    }
}

/// The values that a node compares.
#[derive(Default)]
struct Keys<'a> {
    ordered: Vec<&'a Expr>,
    equated: Vec<&'a Expr>,
}

impl<'a> Keys<'a> {
    fn add_order(&mut self, order: &'a [SortExpr]) {
        self.ordered.extend(order.iter().map(|key| &key.expr));
    }

    fn add_call(&mut self, name: &str, arguments: &'a [Expr], is_distinct: bool) {
        if ORDERING.contains(&name) {
            self.ordered.extend(arguments);
        } else if is_distinct {
            self.equated.extend(arguments);
        }
    }

    fn add_operands(&mut self, expr: &'a Expr) {
        use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
        match expr {
            Expr::BinaryExpr(BinaryExpr { left, op: Gt | GtEq | Lt | LtEq, .. }) => self.ordered.push(left),
            Expr::BinaryExpr(BinaryExpr { left, op: Eq | NotEq | IsDistinctFrom | IsNotDistinctFrom, right }) => {
                self.equated.extend([left.as_ref(), right.as_ref()]);
            }
            Expr::Between(range) => self.ordered.push(&range.expr),
            Expr::InSubquery(search) => self.equated.push(&search.expr),
            Expr::GroupingSet(sets) => self.equated.extend(sets.distinct_expr()),
            // `||` of two such columns may be meant to join their texts.
            Expr::ScalarFunction(call)
                if call.name() == "json_concat" && call.args.iter().all(|side| side.try_as_col().is_some()) =>
            {
                self.equated.extend(&call.args)
            }
            Expr::ScalarFunction(call) => self.add_call(call.name(), &call.args, call.name() == "array_distinct"),
            Expr::AggregateFunction(call) => {
                self.add_call(call.func.name(), &call.params.args, call.params.distinct);
                self.add_order(&call.params.order_by);
            }
            Expr::WindowFunction(call) => {
                self.add_call(call.fun.name(), &call.params.args, call.params.distinct);
                self.add_order(&call.params.order_by);
                self.equated.extend(&call.params.partition_by);
            }
            _ => {}
        }
    }
}
