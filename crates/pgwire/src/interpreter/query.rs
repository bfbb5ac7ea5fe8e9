//! A query around its SELECTs: WITH, set operations, VALUES and LIMIT.

use super::cast::{common_type, convert};
use super::scope::{Expr, Frame, Relation, Scope};
use super::unsupported;
use crate::error::{Result, SqlError, code};
use crate::syntax::normal;
use crate::types::{Column, Type};
use crate::value::{Row, Value};
use sqlparser::ast::{self, LimitClause, OrderByExpr, OrderByKind, SetExpr, SetOperator, SetQuantifier};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

impl Scope<'_> {
    pub fn query(&self, query: &ast::Query) -> Result<Relation> {
        let mut scope = self.inner();
        if let Some(with) = &query.with {
            for cte in &with.cte_tables {
                let relation = if with.recursive { scope.recursive(cte)? } else { scope.query(&cte.query)? };
                scope.ctes.push((normal(&cte.alias.name), relation.aliased(Some(&cte.alias))));
            }
        }
        let order = match query.order_by.as_ref().map(|order| &order.kind) {
            Some(OrderByKind::Expressions(order)) => order.as_slice(),
            _ => &[],
        };
        let (body, (offset, limit)) = (scope.body(&query.body, order)?, scope.offset_and_limit(query)?);
        Ok(Relation::new(body.columns.clone(), move |outer| {
            let frame = outer.inner(&[]);
            let (offset, limit) =
                (row_count(&offset, &frame)?.unwrap_or(0), row_count(&limit, &frame)?.unwrap_or(usize::MAX));
            Ok(Rc::unwrap_or_clone(body.rows(&frame)?).into_iter().skip(offset).take(limit).collect())
        }))
    }

    fn offset_and_limit(&self, query: &ast::Query) -> Result<(Expr, Expr)> {
        let bind = |count: Option<&ast::Expr>, default: Value| {
            count.map_or(Ok(Expr::constant(Type::INT8, default)), |count| self.typed(count, Type::INT8))
        };
        let (offset, limit) = match &query.limit_clause {
            Some(LimitClause::LimitOffset { limit, offset, .. }) => {
                (offset.as_ref().map(|offset| &offset.value), limit.as_ref())
            }
            _ => (None, None),
        };
        let limit = match &query.fetch {
            Some(ast::Fetch { with_ties: false, percent: false, quantity }) => bind(quantity.as_ref(), 1.into())?,
            Some(_) => return Err(unsupported("this form of FETCH")),
            None => bind(limit, Value::Null)?,
        };
        Ok((bind(offset, Value::Null)?, limit))
    }

    fn body(&self, body: &SetExpr, order: &[OrderByExpr]) -> Result<Relation> {
        self.context.nested(|| {
            let relation = match body {
                SetExpr::Select(select) => return self.select(select, order),
                SetExpr::Query(query) => self.query(query)?,
                SetExpr::Values(values) => self.values(values)?,
                SetExpr::SetOperation { left, op, set_quantifier, right } => set_operation(
                    self.body(left, &[])?,
                    *op,
                    *set_quantifier == SetQuantifier::All,
                    self.body(right, &[])?,
                )?,
                _ => return Err(unsupported("this kind of query")),
            };
            self.check_width(relation.columns.len())?;
            if order.is_empty() { Ok(relation) } else { self.sort(relation, order) }
        })
    }

    fn values(&self, values: &ast::Values) -> Result<Relation> {
        let width = values.rows.first().map_or(0, |row| row.len());
        if values.rows.iter().any(|row| row.len() != width) {
            return Err(SqlError::new(code::SYNTAX_ERROR, "VALUES lists must all be the same length"));
        }
        let (mut columns, mut rows) = (Vec::new(), vec![Vec::new(); values.rows.len()]);
        for index in 0..width {
            let (data_type, exprs) = self.unify(self.exprs(values.rows.iter().map(|row| &row[index]))?)?;
            columns.push(Column::new(format!("column{}", index + 1), data_type));
            rows.iter_mut().zip(exprs).for_each(|(row, expr)| row.push(expr));
        }
        Ok(Relation::new(columns, move |frame| rows.iter().map(|row| frame.context.keep(frame.values(row)?)).collect()))
    }

    /// Binds a query of WITH RECURSIVE. The right side of its UNION runs on the rows of the previous round until there are none.
    fn recursive(&mut self, cte: &ast::Cte) -> Result<Relation> {
        let SetExpr::SetOperation { left, op: SetOperator::Union, set_quantifier, right } = &*cte.query.body else {
            return self.query(&cte.query);
        };
        let (first, all) = (self.body(left, &[])?.aliased(Some(&cte.alias)), *set_quantifier == SetQuantifier::All);
        let previous: Rc<RefCell<Rc<Vec<Row>>>> = Rc::default();
        let read = Rc::clone(&previous);
        self.ctes.push((
            normal(&cte.alias.name),
            Relation::shared(first.columns.clone(), move |_| Ok(Rc::clone(&read.borrow()))),
        ));
        let step = self.body(right, &[])?;
        self.ctes.pop();
        if Rc::strong_count(&previous) == 1 {
            // the query does not read itself
            return self.query(&cte.query);
        }
        common_columns(&first, &step)?;
        Ok(Relation::new(first.columns.clone(), move |frame| {
            let (mut result, mut seen, mut source) = (Vec::new(), BTreeSet::new(), &first);
            loop {
                let mut round = rows_as(source, &first.columns, frame)?;
                round.retain(|row| all || seen.insert(row.clone()));
                if round.is_empty() {
                    previous.take();
                    return Ok(result);
                }
                result.extend_from_slice(&round);
                previous.replace(Rc::new(round));
                source = &step;
            }
        }))
    }
}

fn row_count(count: &Expr, frame: &Frame) -> Result<Option<usize>> {
    match count.value(frame)? {
        Value::Null => Ok(None),
        count => count
            .int()
            .try_into()
            .map(Some)
            .map_err(|_| SqlError::new(code::DATA_EXCEPTION, "LIMIT and OFFSET must not be negative")),
    }
}

fn common_columns(left: &Relation, right: &Relation) -> Result<Vec<Column>> {
    if left.columns.len() != right.columns.len() {
        return Err(SqlError::new(
            code::SYNTAX_ERROR,
            "both sides of a set operation must have the same number of columns",
        ));
    }
    let column =
        |(left, right): (&Column, &Column)| Ok(Column::new(&left.name, common_type(left.data_type, right.data_type)?));
    left.columns.iter().zip(&right.columns).map(column).collect()
}

/// The rows of `relation` in the types of `columns`.
fn rows_as(relation: &Relation, columns: &[Column], frame: &Frame) -> Result<Vec<Row>> {
    let row = |row: &Row| {
        let values = row.iter().zip(relation.columns.iter().zip(columns));
        let values =
            values.map(|(value, (from, to))| convert(frame.context, value.clone(), from.data_type, to.data_type));
        frame.context.keep(values.collect::<Result<_>>()?)
    };
    relation.rows(frame)?.iter().map(row).collect()
}

fn set_operation(left: Relation, operator: SetOperator, all: bool, right: Relation) -> Result<Relation> {
    if all && operator != SetOperator::Union {
        return Err(unsupported(format!("{operator} ALL")));
    }
    let columns = common_columns(&left, &right)?;
    Ok(Relation::new(columns.clone(), move |frame| {
        let (mut rows, others) = (rows_as(&left, &columns, frame)?, rows_as(&right, &columns, frame)?);
        if operator == SetOperator::Union {
            rows.extend(others);
        } else {
            let others = BTreeSet::from_iter(others);
            rows.retain(|row| others.contains(row) == (operator == SetOperator::Intersect));
        }
        let mut seen = BTreeSet::new();
        rows.retain(|row| all || seen.insert(row.clone()));
        Ok(rows)
    }))
}
