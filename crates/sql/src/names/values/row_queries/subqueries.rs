//! The stages of a subquery over arrays: one for each node of its plan.

use super::{Builder, Nulls};
use crate::names::errors::to_datafusion;
use crate::names::nodes::subquery_of;
use crate::names::values::compile::compile_call;
use crate::names::values::lambdas::element_type;
use arrow::compute::SortOptions;
use arrow::datatypes::DataType;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{DFSchema, NullHandling, Result, ScalarValue, internal_err, plan_err};
use datafusion_expr::expr::{SetQuantifier, Sort};
use datafusion_expr::logical_plan::{Distinct, Filter, LogicalPlan};
use datafusion_expr::{Expr, ExprSchemable, Operator, binary_expr, lit};
use highwater_core::error::Error;
use highwater_functions::numeric::floats::{compares_values, needs_normalizing, normalized};
use highwater_functions::temporal::times::justified;
use highwater_functions::volatile::{has_part, is_external_call, is_volatile_call};
use highwater_plan::expr::AggregateCall;
use highwater_plan::expr::row_query::{Bound, Stage};
use highwater_plan::expr::tree::Tree;
use std::collections::HashSet;

/// True if `query` unnests an array, reads no table, and has only operations that a row query can have.
pub(crate) fn reads_own_arrays(query: &LogicalPlan) -> bool {
    is_supported(query) && query.exists(|node| Ok(matches!(node, LogicalPlan::Unnest(_)))).unwrap_or_default()
}

fn is_supported(query: &LogicalPlan) -> bool {
    use LogicalPlan as P;
    let is_known = match query {
        P::EmptyRelation(empty) => empty.produce_one_row,
        P::Unnest(unnest) => {
            matches!(unnest.list_type_columns.as_slice(), [(_, list)] if list.depth == 1)
                && unnest.struct_type_columns.is_empty()
                && unnest.options.null_handling == NullHandling::Drop
        }
        P::Subquery(_) => true,
        P::Projection(_) | P::Filter(_) | P::SubqueryAlias(_) | P::Sort(_) | P::Limit(_) | P::Aggregate(_) => true,
        other => matches!(other, P::Distinct(Distinct::All(_))),
    };
    let is_unsupported = |part: &Expr| match part {
        Expr::GroupingSet(_) | Expr::WindowFunction(_) | Expr::Placeholder(_) => true,
        // by the standard, an aggregate of outer columns belongs to the outer query
        Expr::AggregateFunction(_) => {
            !matches!(query, P::Aggregate(_)) || part.contains_outer() && !part.any_column_refs()
        }
        _ if let Some(inner) = subquery_of(part) => !is_supported(&inner.subquery),
        _ => is_volatile_call(part) || is_external_call(part),
    };
    is_known
        && query.inputs().into_iter().all(is_supported)
        && !query.expressions().iter().any(|expr| has_part(expr, is_unsupported))
}

impl Builder<'_> {
    /// Compiles `expr`, which is a subquery or a test of one. None if it has to become a join.
    pub(super) fn subquery(mut self, expr: &Expr) -> Result<Option<Expr>> {
        let Some(query) = subquery_of(expr).map(|query| query.subquery.as_ref()) else { return Ok(None) };
        let is_outermost = self.caller.outer.is_none();
        if is_outermost && !(self.rules.takes_subqueries && reads_own_arrays(query)) {
            return Ok(None);
        }
        if !is_supported(query) {
            let error = "a subquery in a lambda, or in the ON of a LEFT JOIN UNNEST, can read only arrays of its row";
            return Err(to_datafusion(Error::invalid(error).help("make it a column of a subquery in FROM")));
        }
        match (expr, query) {
            (Expr::Exists(_), LogicalPlan::Projection(unread)) => self.add_stages(&unread.input)?,
            _ => self.add_stages(query)?,
        }
        let is_constant_set = self.arguments.is_empty() && matches!(expr, Expr::InSubquery(_) | Expr::SetComparison(_));
        // A join hashes a constant set once. And only the passes for joins can bring in the columns of queries further out.
        if is_outermost && (is_constant_set || self.arguments.iter().any(Expr::contains_outer)) {
            return Ok(None);
        }
        let (condition, is_negated, nulls) = match expr {
            Expr::Exists(exists) => (lit(true), exists.negated, Nulls::Never),
            Expr::InSubquery(search) => {
                (self.comparison(&search.expr, Operator::Eq)?, search.negated, Nulls::AsComputed)
            }
            Expr::SetComparison(test) => {
                let is_all = test.quantifier == SetQuantifier::All;
                (negate_if(is_all, self.comparison(&test.expr, test.op)?), is_all, Nulls::AsComputed)
            }
            _ => {
                let result = self.types().remove(0);
                return Ok(Some(self.call(result, Nulls::AsComputed)));
            }
        };
        let result = self.any(&condition)?;
        Ok(Some(negate_if(is_negated, self.call(result, nulls))))
    }

    /// Compiles `query` to an array of its rows, whose fields are called `c0`, `c1` and so on.
    pub(super) fn array_of_rows(mut self, query: &LogicalPlan) -> Result<Expr> {
        self.add_stages(query)?;
        let columns = self.columns.columns().into_iter().map(Expr::Column).collect();
        let result = self.collect(&datafusion_functions::core::r#struct().call(columns), false)?;
        Ok(self.call(result, Nulls::AsComputed))
    }

    /// Compares the caller's `value` with the first column.
    fn comparison(&mut self, value: &Expr, operator: Operator) -> Result<Expr> {
        Ok(binary_expr(self.pass(value)?.1, operator, self.column(0)))
    }

    fn add_stages(&mut self, query: &LogicalPlan) -> Result<()> {
        if let Some(filtered) = with_filter_first(query)? {
            self.add_stages(&filtered)?;
            return self.set_columns(query.schema().columns(), self.types());
        }
        query.inputs().into_iter().try_for_each(|input| self.add_stages(input))?;
        let mut types = self.types();
        match query {
            LogicalPlan::EmptyRelation(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::Subquery(_) => {}
            LogicalPlan::Projection(projection) => types = self.project(&projection.expr)?,
            LogicalPlan::Filter(filter) => self.filter(&filter.predicate)?,
            LogicalPlan::Unnest(unnest) => {
                let column = unnest.list_type_columns[0].0;
                types[column] = element_type("UNNEST", &types[column])?;
                self.stages.push(Stage::Unnest(column));
            }
            LogicalPlan::Sort(sort) => self.sort(&sort.expr)?,
            LogicalPlan::Limit(limit) => {
                let skip = self.row_count(limit.skip.as_deref())?.unwrap_or(0);
                let fetch = self.row_count(limit.fetch.as_deref())?;
                self.stages.push(Stage::Limit { skip, fetch });
            }
            LogicalPlan::Aggregate(aggregate) => types = self.aggregate(&aggregate.group_expr, &aggregate.aggr_expr)?,
            LogicalPlan::Distinct(_) => {
                let columns = Vec::from_iter(self.columns.columns().into_iter().map(Expr::Column));
                types = self.aggregate(&columns, &[])?;
            }
            other => return internal_err!("a row query cannot have {}", other.display()),
        }
        self.set_columns(query.schema().columns(), types)
    }

    /// The value of a LIMIT or an OFFSET.
    fn row_count(&mut self, count: Option<&Expr>) -> Result<Option<usize>> {
        let Some(count) = count else { return Ok(None) };
        match self.prepare(count)?.0.as_literal().map(|count| count.cast_to(&DataType::UInt64)) {
            Some(Ok(ScalarValue::UInt64(count))) => Ok(count.map(|count| count as usize)),
            _ => plan_err!("LIMIT and OFFSET take a constant number that is not negative"),
        }
    }

    fn sort(&mut self, order: &[Sort]) -> Result<()> {
        let mut keys = Vec::new();
        for key in order {
            let options = SortOptions { descending: !key.asc, nulls_first: key.nulls_first };
            keys.push((self.compile_as(&key.expr, &as_key)?, options));
        }
        self.stages.extend((!keys.is_empty()).then_some(Stage::Sort(keys)));
        Ok(())
    }

    /// Adds the stages of a GROUP BY, and returns the types of its columns.
    fn aggregate(&mut self, keys: &[Expr], calls: &[Expr]) -> Result<Vec<DataType>> {
        // the elements of each array are adjacent already, so no accumulator is needed
        if let ([], [call]) = (keys, calls)
            && let Expr::AggregateFunction(call) = call.clone().unalias()
            && call.func.name() == "array_agg"
            && !call.params.distinct
            && call.params.null_treatment.is_none()
        {
            call.params.filter.iter().try_for_each(|condition| self.filter(condition))?;
            self.sort(&call.params.order_by)?;
            return Ok(vec![self.collect(&call.params.args[0], true)?]);
        }
        let keys = keys.iter().map(|key| self.compile_as(key, &as_key)).collect::<Result<Vec<_>>>()?;
        let calls = calls.iter().map(|call| self.aggregate_call(call)).collect::<Result<Vec<_>>>()?;
        let types = keys.iter().map(|key| &key.data_type).chain(calls.iter().map(|call| &call.data_type));
        let types = types.cloned().collect();
        self.stages.push(Stage::Aggregate { keys, calls });
        Ok(types)
    }

    fn aggregate_call(&mut self, call: &Expr) -> Result<Bound<AggregateCall>> {
        let (Expr::AggregateFunction(mut call), schema, inputs) = self.prepare(call)? else {
            return internal_err!("{call} is not an aggregate");
        };
        let params = &mut call.params;
        let compared = params.args.first_mut().filter(|_| params.distinct || compares_values(call.func.name()));
        for value in params.order_by.iter_mut().map(|key| &mut key.expr).chain(compared) {
            *value = as_key(value.clone(), &schema)?;
        }
        // DataFusion's accumulators expect each key once
        let mut seen = HashSet::new();
        params.order_by.retain(|key| seen.insert(key.expr.clone()));
        let mut value = compile_call(&Expr::AggregateFunction(call), &schema).map_err(to_datafusion)?;
        if self.rules.failures_are_null {
            value = value.with_null_for_failures().map_err(to_datafusion)?;
        }
        Ok(Bound { data_type: value.field().data_type().clone(), value, inputs, schema: schema.inner().clone() })
    }
}

/// If `query` filters a query in FROM: that query with the filter before its columns, so that these cannot fail for the other rows.
fn with_filter_first(query: &LogicalPlan) -> Result<Option<LogicalPlan>> {
    let LogicalPlan::Filter(filter) = query else { return Ok(None) };
    let rows = if let LogicalPlan::SubqueryAlias(named) = filter.input.as_ref() { &named.input } else { &filter.input };
    let LogicalPlan::Projection(projection) = rows.as_ref() else { return Ok(None) };
    // the projection after an UNNEST only names the elements
    if matches!(*projection.input, LogicalPlan::Unnest(_))
        || has_part(&filter.predicate, |part| subquery_of(part).is_some())
    {
        return Ok(None);
    }
    let condition = filter.predicate.clone().transform_up(|part| {
        let Expr::Column(column) = &part else { return Ok(Transformed::no(part)) };
        Ok(Transformed::yes(projection.expr[filter.input.schema().index_of_column(column)?].clone()))
    })?;
    let mut projection = projection.clone();
    projection.input = LogicalPlan::Filter(Filter::try_new(condition.data, projection.input.clone())?).into();
    Ok(Some(LogicalPlan::Projection(projection)))
}

/// `value` in a form whose bytes compare as SQL compares the values.
fn as_key(value: Expr, schema: &DFSchema) -> Result<Expr> {
    Ok(match value.get_type(schema)? {
        DataType::Interval(_) => justified().call(vec![value]),
        other if needs_normalizing(&other) => normalized().call(vec![value]),
        _ => value,
    })
}

fn negate_if(is_negated: bool, condition: Expr) -> Expr {
    if is_negated { Expr::Not(Box::new(condition)) } else { condition }
}
