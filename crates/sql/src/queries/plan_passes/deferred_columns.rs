//! Computes the divisions and the casts of texts in a view or a subquery after the joins that may exclude their rows, and inside the CASE
//! or FILTER that reads them.
//!
//! Their operands pass the join instead. Other expressions that can fail, such as sums and most functions, stay where they are: few rows make
//! them fail, and their operands are often larger than their results.

use super::guards::{equates_tables, reads_other_query};
use crate::names::from::windows::{WINDOW_COLUMNS, WindowAssign};
use crate::names::time::clock::temporal::has_temporal_filter;
use crate::names::values::fallible::{can_fail, division, operation_can_fail};
use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_common::{Column, DFSchema, JoinType, Result, ScalarValue};
use datafusion_expr::expr::{Exists, InSubquery};
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::logical_plan::{Extension, Filter, Join, LogicalPlan, Projection, SubqueryAlias, Union};
use datafusion_expr::utils::split_conjunction;
use datafusion_expr::{BinaryExpr, Case, Cast, Expr, ExprSchemable, UserDefinedLogicalNodeCore, lit};
use highwater_plan::expr::tree::{Tree, rewrite_expressions};
use std::collections::HashSet;
use std::sync::Arc;

/// Limit of the nodes of a deferred expression. Through nested views it could grow exponentially.
const NODES_MAX: usize = 200;

/// Moves such columns above each join in `plan`, and above each filter with a subquery, which will be one. Types must be coerced.
pub(super) fn defer_failing_columns(plan: LogicalPlan) -> Result<LogicalPlan> {
    let mut deferral = Deferral { operands: 0 };
    let deferred = plan.transform_down_with_subqueries(|node| {
        let joins = match &node {
            LogicalPlan::Filter(filter) => {
                matches!(*filter.input, LogicalPlan::Join(_)) || reads_other_query(&filter.predicate)
            }
            LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_) | LogicalPlan::Window(_) => {
                return Ok(deferral.defer_to_guards(&node)?.map_or(Transformed::no(node), Transformed::yes));
            }
            other => matches!(other, LogicalPlan::Join(_)),
        };
        let Some(deferred) = (if joins { deferral.defer(&node)? } else { None }) else {
            return Ok(Transformed::no(node));
        };
        deferred.into_plan(node.schema()).map(Transformed::yes)
    });
    deferred.map(|deferred| deferred.data)
}

/// True if a projection in `plan` has such a column.
pub(crate) fn has_deferred_columns(plan: &LogicalPlan) -> bool {
    let is_own = matches!(plan, LogicalPlan::Projection(projection)
        if projection.expr.iter().any(|value| is_deferred(value, projection.input.schema())));
    is_own || plan.inputs().into_iter().any(has_deferred_columns)
}

/// A plan in two parts.
struct Deferred {
    /// Its rows, with operands in place of the deferred columns. The other columns have their former names.
    rows: Arc<LogicalPlan>,
    /// Each of its columns, as an expression over `rows`.
    values: Vec<Expr>,
}

impl Deferred {
    /// `plan` with nothing deferred.
    fn whole(plan: &Arc<LogicalPlan>) -> Self {
        Deferred { rows: Arc::clone(plan), values: plan.schema().columns().into_iter().map(Expr::Column).collect() }
    }

    /// None if no column is deferred.
    fn if_any(self) -> Option<Self> {
        self.values.iter().any(|value| !matches!(value, Expr::Column(_))).then_some(self)
    }

    /// The plan in one piece again, with the columns `schema`.
    fn into_plan(self, schema: &DFSchema) -> Result<LogicalPlan> {
        let values = self.values.into_iter().zip(schema.columns()).map(|(value, column)| named(value, column));
        Projection::try_new(values.collect(), self.rows).map(LogicalPlan::Projection)
    }

    /// Rewrites `expr`, which reads the plan's columns `schema`, to read `rows`.
    fn substitute(&self, expr: &Expr, schema: &DFSchema) -> Result<Expr> {
        let substituted = expr.clone().transform_up(|part| {
            let index = part.try_as_col().and_then(|column| schema.maybe_index_of_column(column));
            let value = index.map(|index| &self.values[index]).filter(|value| !matches!(value, Expr::Column(_)));
            Ok(value.cloned().map_or(Transformed::no(part), Transformed::yes))
        });
        substituted.map(|substituted| substituted.data)
    }

    /// As [`Deferred::substitute`], for the correlated conditions of each IN and EXISTS in `condition`.
    fn substitute_correlated(&self, condition: &Expr, schema: &DFSchema) -> Result<Expr> {
        let correlate = |part: Expr| {
            let Expr::Column(column) = part else { return Ok(Transformed::no(part)) };
            let field = Arc::clone(self.rows.schema().qualified_field_from_column(&column)?.1);
            Ok(Transformed::yes(Expr::OuterReferenceColumn(field, column)))
        };
        let substitute = |part: Expr| match &part {
            Expr::OuterReferenceColumn(_, column)
                if let Some(index) = schema.maybe_index_of_column(column)
                    && !matches!(self.values[index], Expr::Column(_)) =>
            {
                self.values[index].clone().transform_up(correlate)
            }
            _ => Ok(Transformed::no(part)),
        };
        let substituted = condition.clone().transform_up(|mut part| {
            let (Expr::Exists(Exists { subquery, .. }) | Expr::InSubquery(InSubquery { subquery, .. })) = &mut part
            else {
                return Ok(Transformed::no(part));
            };
            let query = subquery.subquery.as_ref().clone().transform_up(|node| match node {
                LogicalPlan::Filter(_) => rewrite_expressions(node, |condition| condition.transform_up(substitute)),
                other => Ok(Transformed::no(other)),
            })?;
            if query.transformed {
                subquery.outer_ref_columns = query.data.all_out_ref_exprs();
                subquery.subquery = Arc::new(query.data);
            }
            Ok(Transformed::new_transformed(part, query.transformed))
        });
        substituted.map(|substituted| substituted.data)
    }

    /// Computes those deferred columns of `schema` in `rows` after all that are `needed` there.
    fn compute(mut self, schema: &DFSchema, needed: &dyn Fn(&Column, &Expr) -> bool) -> Result<Self> {
        let mut exprs = Deferred::whole(&self.rows).values;
        for (value, column) in self.values.iter_mut().zip(schema.columns()) {
            if !matches!(value, Expr::Column(_)) && needed(&column, value) {
                exprs.push(named(std::mem::replace(value, Expr::Column(column.clone())), column));
            }
        }
        if exprs.len() > self.rows.schema().fields().len() {
            self.rows = Arc::new(LogicalPlan::Projection(Projection::try_new(exprs, self.rows)?));
        }
        Ok(self)
    }
}

struct Deferral {
    /// The number of operands that have got a column so far.
    operands: usize,
}

impl Deferral {
    /// The column for another operand.
    fn next_operand(&mut self) -> Column {
        self.operands += 1;
        Column::from_name(format!("operand {}", self.operands))
    }

    /// `node` with the deferred columns that it reads only under conditions computed there. None if it has none.
    fn defer_to_guards(&mut self, node: &LogicalPlan) -> Result<Option<LogicalPlan>> {
        let exprs = node.expressions();
        let mut guarded = guarded_columns(&exprs)?;
        if guarded.is_empty() || exprs.iter().any(Expr::contains_outer) {
            return Ok(None);
        }
        let schema = node.inputs()[0].schema();
        let operands = self.operands;
        let Some(input) = self.defer(node.inputs()[0])? else { return Ok(None) };
        let correlated =
            exprs.iter().map(|expr| input.substitute_correlated(expr, schema)).collect::<Result<Vec<_>>>()?;
        for expr in &correlated {
            guarded = &guarded - &read_by_subqueries(expr)?;
        }
        let Some(input) = input.compute(schema, &|column, _| !guarded.contains(column))?.if_any() else {
            // the names of operands are part of the identity of state
            self.operands = operands;
            return Ok(None);
        };
        let names = NamePreserver::new(node);
        let substitute = |(written, expr)| Ok(names.save(written).restore(input.substitute(expr, schema)?));
        let substituted = exprs.iter().zip(&correlated).map(substitute);
        let rows = node.with_new_exprs(substituted.collect::<Result<_>>()?, vec![input.rows.as_ref().clone()])?;
        if !matches!(node, LogicalPlan::Window(_)) {
            return Ok(Some(rows));
        }
        let results = node.schema().columns().into_iter().skip(input.values.len()).map(Expr::Column);
        let values = input.values.into_iter().chain(results).collect();
        Deferred { rows: Arc::new(rows), values }.into_plan(node.schema()).map(Some)
    }

    /// Splits `plan`. None if it has no column to defer.
    fn defer(&mut self, plan: &LogicalPlan) -> Result<Option<Deferred>> {
        match plan {
            LogicalPlan::Projection(projection) => self.defer_projection(projection),
            LogicalPlan::Join(join) => self.defer_join(join),
            LogicalPlan::Union(union) => self.defer_union(union),
            LogicalPlan::Extension(Extension { node }) if let Some(assign) = node.as_any().downcast_ref() => {
                self.defer_windows(assign)
            }
            LogicalPlan::SubqueryAlias(alias) => {
                let Some(Deferred { rows, values }) = self.defer(&alias.input)? else { return Ok(None) };
                let aliased = SubqueryAlias::try_new(Arc::clone(&rows), alias.alias.clone())?;
                let requalify = |part: Expr| {
                    let index = part.try_as_col().and_then(|column| rows.schema().maybe_index_of_column(column));
                    let column = index.map(|index| Expr::Column(aliased.schema.qualified_field(index).into()));
                    Ok(column.map_or(Transformed::no(part), Transformed::yes))
                };
                let values = values.into_iter().map(|value| Ok(value.transform_up(requalify)?.data));
                let values = values.collect::<Result<_>>()?;
                Ok(Some(Deferred { rows: Arc::new(LogicalPlan::SubqueryAlias(aliased)), values }))
            }
            // DataFusion's decorrelation cannot pull up a predicate over a deferred expression
            LogicalPlan::Filter(filter) if !filter.predicate.contains_outer() => {
                let Some(input) = self.defer(&filter.input)? else { return Ok(None) };
                let predicate = input.substitute_correlated(&filter.predicate, plan.schema())?;
                let correlated = read_by_subqueries(&predicate)?;
                let input = input.compute(plan.schema(), &|column, _| correlated.contains(column))?;
                let filter = Filter::try_new(input.substitute(&predicate, plan.schema())?, input.rows)?;
                Ok(Deferred { rows: Arc::new(LogicalPlan::Filter(filter)), values: input.values }.if_any())
            }
            _ => Ok(None),
        }
    }

    fn defer_projection(&mut self, projection: &Projection) -> Result<Option<Deferred>> {
        let mut input = Deferred::whole(&projection.input);
        let mut values = projection.expr.clone();
        if !values.iter().any(reads_other_query)
            && let Some(deferred) = self.defer(&projection.input)?
        {
            let substituted = values.iter().map(|value| deferred.substitute(value, projection.input.schema()));
            let substituted = substituted.collect::<Result<Vec<_>>>()?;
            if substituted.iter().all(|value| count_nodes(value) <= NODES_MAX) {
                (input, values) = (deferred, substituted);
            }
        }
        let schema = input.rows.schema();
        if !values.iter().any(|value| is_deferred(value, schema)) {
            return Ok(None);
        }
        let mut exprs = Vec::new();
        for (value, column) in values.iter_mut().zip(projection.schema.columns()) {
            if !is_deferred(value, schema) {
                exprs.push(named(std::mem::replace(value, Expr::Column(column.clone())), column));
                continue;
            }
            let over_operands = std::mem::take(value).unalias_nested().data.transform_down(|part| {
                if can_fail(&part, schema) || !part.any_column_refs() {
                    return Ok(Transformed::no(part));
                }
                let operand = self.next_operand();
                exprs.push(part.alias(&operand.name));
                Ok(Transformed::yes(Expr::Column(operand)))
            });
            *value = over_operands?.data;
        }
        let rows = Arc::new(LogicalPlan::Projection(Projection::try_new(exprs, Arc::clone(&input.rows))?));
        Ok(Some(Deferred { rows, values }))
    }

    fn defer_windows(&mut self, assign: &WindowAssign) -> Result<Option<Deferred>> {
        let schema = assign.input.schema();
        if assign.late.is_some() || assign.kept.len() < schema.fields().len() {
            return Ok(None);
        }
        let Some(input) = self.defer(&assign.input)? else { return Ok(None) };
        let needed = |column: &Column, _: &Expr| *column == assign.time || assign.windows.partition().contains(column);
        let Deferred { rows, mut values } = input.compute(schema, &needed)?;
        let windows = UserDefinedLogicalNodeCore::with_exprs_and_inputs(
            assign,
            UserDefinedLogicalNodeCore::expressions(assign),
            vec![Arc::unwrap_or_clone(rows)],
        )?;
        let rows = Arc::new(LogicalPlan::Extension(Extension { node: Arc::new(windows) }));
        values.extend(WINDOW_COLUMNS.map(|name| Expr::Column(Column::from_name(name))));
        Ok(Deferred { rows, values }.if_any())
    }

    /// Each part gets columns for its operands, which are NULL in the others. One more column has the number of a row's part.
    fn defer_union(&mut self, union: &Union) -> Result<Option<Deferred>> {
        let parts = union.inputs.iter().map(|part| self.defer(part)).collect::<Result<Vec<_>>>()?;
        if parts.iter().all(Option::is_none) {
            return Ok(None);
        }
        let parts = parts.into_iter().zip(&union.inputs);
        let parts: Vec<Deferred> = parts.map(|(part, plan)| part.unwrap_or_else(|| Deferred::whole(plan))).collect();
        let number = self.next_operand();
        let mut exprs: Vec<Vec<Expr>> = (0_i32..).zip(&parts).map(|(n, _)| vec![lit(n).alias(&number.name)]).collect();
        let mut values = Vec::new();
        for (index, column) in union.schema.columns().into_iter().enumerate() {
            if parts.iter().all(|part| matches!(part.values[index], Expr::Column(_))) {
                for (exprs, part) in exprs.iter_mut().zip(&parts) {
                    exprs.push(named(part.values[index].clone(), column.clone()));
                }
                values.push(Expr::Column(column));
                continue;
            }
            let mut cases = Vec::new();
            for (n, part) in (0_i32..).zip(&parts) {
                let value = part.values[index].clone().transform_up(|own| {
                    let Expr::Column(_) = own else { return Ok(Transformed::no(own)) };
                    let null = lit(ScalarValue::try_from(own.get_type(part.rows.schema())?)?);
                    let operand = self.next_operand();
                    for (other, exprs) in (0_i32..).zip(&mut exprs) {
                        exprs.push(if other == n { own.clone() } else { null.clone() }.alias(&operand.name));
                    }
                    Ok(Transformed::yes(Expr::Column(operand)))
                })?;
                cases.push((Box::new(lit(n)), Box::new(value.data)));
            }
            values.push(Expr::Case(Case::new(Some(Box::new(Expr::Column(number.clone()))), cases, None)));
        }
        if values.iter().any(|value| count_nodes(value) > NODES_MAX) {
            return Ok(None);
        }
        let project = |(exprs, part): (Vec<Expr>, Deferred)| {
            Ok(Arc::new(LogicalPlan::Projection(Projection::try_new(exprs, part.rows)?)))
        };
        let inputs: Vec<Arc<LogicalPlan>> = exprs.into_iter().zip(parts).map(project).collect::<Result<_>>()?;
        let fields = inputs[0].schema().iter().enumerate().map(|(index, (relation, field))| {
            let nullable = inputs.iter().any(|input| input.schema().field(index).is_nullable());
            (relation.cloned(), Arc::new(field.as_ref().clone().with_nullable(nullable)))
        });
        let schema = Arc::new(DFSchema::new_with_metadata(fields.collect(), union.schema.metadata().clone())?);
        Ok(Some(Deferred { rows: Arc::new(LogicalPlan::Union(Union { inputs, schema })), values }))
    }

    fn defer_join(&mut self, join: &Join) -> Result<Option<Deferred>> {
        let are_padded = match join.join_type {
            _ if !join.right.all_out_ref_exprs().is_empty() || join.filter.iter().any(reads_other_query) => {
                return Ok(None);
            }
            JoinType::Inner => [false, false],
            JoinType::Left => [false, true],
            JoinType::Right => [true, false],
            JoinType::Full => [true, true],
            _ => return Ok(None),
        };
        let equalities = join.filter.iter().flat_map(split_conjunction).filter(|part| equates_tables(part));
        let keys = join.on.iter().flat_map(|(left, right)| [left, right]).chain(equalities);
        let keys: HashSet<&Column> = keys.flat_map(Expr::column_refs).collect();
        let mut defer_side = |side: &Arc<LogicalPlan>, is_padded: bool| {
            let needed = |column: &Column, value: &Expr| keys.contains(column) || is_padded && !is_strict(value);
            let deferred = self.defer(side)?.map(|deferred| deferred.compute(side.schema(), &needed));
            deferred.transpose().map(|deferred| deferred.and_then(Deferred::if_any))
        };
        let (left, right) = match (defer_side(&join.left, are_padded[0])?, defer_side(&join.right, are_padded[1])?) {
            (None, None) => return Ok(None),
            (left, right) => (
                left.unwrap_or_else(|| Deferred::whole(&join.left)),
                right.unwrap_or_else(|| Deferred::whole(&join.right)),
            ),
        };
        let substitute = |filter| right.substitute(&left.substitute(filter, join.left.schema())?, join.right.schema());
        let filter = join.filter.as_ref().map(substitute).transpose()?;
        let joined = LogicalPlan::Join(Join { left: left.rows, right: right.rows, filter, ..join.clone() });
        Ok(Some(Deferred { rows: Arc::new(joined.recompute_schema()?), values: [left.values, right.values].concat() }))
    }
}

/// True if `value`, over `schema`, has a division or a cast of a text that can fail, and gives the same wherever it is computed.
pub(super) fn is_deferred(value: &Expr, schema: &DFSchema) -> bool {
    let fails_for_some = |part: &Expr| {
        let decisive = match part {
            _ if let Some([_, divisor]) = division(part) => divisor,
            Expr::Cast(Cast { expr, .. }) if expr.get_type(schema)?.is_string() => expr,
            _ => return Ok(false),
        };
        Ok(decisive.any_column_refs() && operation_can_fail(part, schema)?)
    };
    value.exists(fails_for_some).unwrap_or_default()
        && !(value.is_volatile() || reads_other_query(value) || has_temporal_filter(value))
}

/// True if `value` is known to be NULL where its columns are, as in the rows that an outer join makes up.
fn is_strict(value: &Expr) -> bool {
    match value {
        Expr::Column(_) => true,
        _ if let Some(operands) = division(value) => operands.into_iter().any(is_strict),
        Expr::Cast(Cast { expr, .. }) | Expr::Negative(expr) => is_strict(expr),
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
            op.returns_null_on_null() && (is_strict(left) || is_strict(right))
        }
        Expr::Case(Case { expr: Some(compared), else_expr: None, .. }) => is_strict(compared),
        Expr::ScalarFunction(call) => call.func.inner().is_strict() && call.args.iter().any(is_strict),
        _ => false,
    }
}

/// The columns that `exprs` read only inside of CASE, AND, OR, `coalesce` and the like, or of calls with a FILTER.
fn guarded_columns(exprs: &[Expr]) -> Result<HashSet<Column>> {
    let mut guarded = HashSet::new();
    let mut others = HashSet::new();
    for expr in exprs {
        expr.apply(|part| {
            let is_guard = match part {
                Expr::AggregateFunction(call) => call.params.filter.is_some(),
                Expr::WindowFunction(call) => call.params.filter.is_some(),
                other => other.short_circuits(),
            };
            if is_guard || matches!(part, Expr::Column(_) | Expr::GroupingSet(_)) {
                let columns = if is_guard { &mut guarded } else { &mut others };
                columns.extend(part.column_refs().into_iter().cloned().chain(read_by_subqueries(part)?));
                return Ok(TreeNodeRecursion::Jump);
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
    }
    Ok(&guarded - &others)
}

/// The columns around `condition` that its subqueries read.
fn read_by_subqueries(condition: &Expr) -> Result<HashSet<Column>> {
    let mut columns = HashSet::new();
    condition.apply(|part| {
        if let Expr::Exists(Exists { subquery, .. })
        | Expr::InSubquery(InSubquery { subquery, .. })
        | Expr::ScalarSubquery(subquery) = part
        {
            for read in &subquery.outer_ref_columns {
                if let Expr::OuterReferenceColumn(_, column) = read {
                    columns.insert(column.clone());
                }
            }
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(columns)
}

fn count_nodes(expr: &Expr) -> usize {
    let mut nodes = 0;
    let _ = expr.apply(|_| {
        nodes += 1;
        Ok(TreeNodeRecursion::Continue)
    });
    nodes
}

/// `value` under the name of `column`.
fn named(value: Expr, column: Column) -> Expr {
    if value.try_as_col() == Some(&column) {
        value
    } else {
        value.unalias().alias_qualified(column.relation, column.name)
    }
}
