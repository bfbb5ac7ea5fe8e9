//! A SELECT after its FROM and WHERE: groups, window functions, sets, the order, the select list and DISTINCT, in this sequence.

use super::from::Joins;
use super::scope::{Binding, Computed, Expr, Frame, Relation, Scope, SortKey, sorted};
use super::unsupported;
use crate::error::{Result, SqlError, code};
use crate::syntax::{QualifiedName, column_name, normal};
use crate::types::{Column, Type};
use crate::value::{Row, Value};
use sqlparser::ast::{self, Distinct, GroupByExpr, OrderByExpr, SelectItem, SelectItemQualifiedWildcardKind};
use std::collections::{BTreeMap, BTreeSet};

/// An item of the select list, after its name.
type Output = (String, Expr);

struct Select {
    joins: Joins,
    /// The number of columns of FROM, which the computed ones follow.
    width: usize,
    computed: Vec<Computed>,
    /// None if the rows are not grouped.
    group_by: Option<Vec<Expr>>,
    having: Option<Expr>,
    order: Vec<SortKey>,
    distinct_on: Option<Vec<Expr>>,
    outputs: Vec<Expr>,
}

impl Scope<'_> {
    pub fn select(&self, select: &ast::Select, order: &[OrderByExpr]) -> Result<Relation> {
        let (GroupByExpr::Expressions(keys, _), None, None, None) =
            (&select.group_by, &select.into, &select.qualify, &select.top)
        else {
            return Err(unsupported("this form of SELECT"));
        };
        let mut scope = self.inner();
        let joins = scope.joins(&select.from, select.selection.as_ref())?;
        scope.computed.replace(Some(Vec::new()));
        scope.columns_needed.set(0);
        let outputs = scope.select_list(&select.projection)?;
        let (columns, exprs): (_, Vec<_>) =
            outputs.iter().map(|(name, expr)| (Column::new(name, expr.data_type), expr.clone())).unzip();
        let having = select.having.as_ref().map(|having| scope.typed(having, Type::BOOL)).transpose()?;
        let order = scope.order_by(order, &outputs)?;
        let distinct_on = match &select.distinct {
            Some(Distinct::Distinct) => Some(exprs.clone()),
            Some(Distinct::On(keys)) => {
                Some(keys.iter().map(|key| scope.output_or_expr(key, &outputs)).collect::<Result<_>>()?)
            }
            Some(Distinct::All) | None => None,
        };
        let computed = scope.computed.take().unwrap_or_default();
        let aggregates = having.is_some() || computed.iter().any(|column| matches!(column, Computed::Aggregate(_)));
        let group_by = (aggregates || !keys.is_empty()).then(|| scope.group_by(keys, &outputs)).transpose()?;
        let select = Select {
            joins,
            width: scope.bindings.len(),
            computed,
            group_by,
            having,
            order,
            distinct_on,
            outputs: exprs,
        };
        Ok(Relation::new(columns, move |outer| select.rows(outer)))
    }

    fn select_list(&self, items: &[SelectItem]) -> Result<Vec<Output>> {
        let mut outputs = Vec::new();
        for item in items {
            let table = match item {
                SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => {
                    let expr = self.expr(expr)?;
                    outputs.push((column_name(item).unwrap_or_default(), expr));
                    continue;
                }
                SelectItem::Wildcard(_) => None,
                SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(table), _) => {
                    Some(QualifiedName::of(table).name)
                }
                _ => return Err(unsupported("this item of a select list")),
            };
            match self.wildcard(table.as_deref()) {
                columns if columns.is_empty() => {
                    return Err(SqlError::new(code::UNDEFINED_TABLE, "SELECT * needs a table in FROM"));
                }
                columns => outputs.extend(columns),
            }
            self.check_width(outputs.len())?;
        }
        self.check_width(outputs.len()).map(|()| outputs)
    }

    fn wildcard(&self, table: Option<&str>) -> Vec<Output> {
        let matching = self
            .bindings
            .iter()
            .enumerate()
            .filter(|(_, binding)| table.map_or(!binding.merged, |table| *table == *binding.table));
        matching
            .map(|(index, Binding { column, .. })| (column.name.clone(), Expr::column(column.data_type, 0, index)))
            .collect()
    }

    /// Binds `expr`, which may also be the name or the number of an output.
    fn output_or_expr(&self, expr: &ast::Expr, outputs: &[Output]) -> Result<Expr> {
        let output = match expr {
            ast::Expr::Identifier(name) => outputs.iter().find(|(known, _)| *known == normal(name)),
            ast::Expr::Value(ast::ValueWithSpan { value: ast::Value::Number(number, _), span })
                if !outputs.is_empty() =>
            {
                let missing = || {
                    SqlError::new(code::UNDEFINED_COLUMN, format!("position {number} is not in the select list"))
                        .at(span.start.column)
                };
                Some(
                    number
                        .parse()
                        .ok()
                        .and_then(|number: usize| outputs.get(number.checked_sub(1)?))
                        .ok_or_else(missing)?,
                )
            }
            _ => None,
        };
        output.map_or_else(|| self.expr(expr), |(_, output)| Ok(output.clone()))
    }

    fn group_by(&self, keys: &[ast::Expr], outputs: &[Output]) -> Result<Vec<Expr>> {
        if let ([], [.., ungrouped]) = (keys, &self.bindings[..self.columns_needed.get()]) {
            let message = format!("column \"{}\" must appear in GROUP BY or in an aggregate", ungrouped.column.name);
            return Err(SqlError::new(code::GROUPING_ERROR, message));
        }
        // unlike in ORDER BY, a column of FROM goes before an output of its name
        let key = |key: &ast::Expr| match key {
            ast::Expr::Identifier(_) => self.expr(key).or_else(|_| self.output_or_expr(key, outputs)),
            _ => self.output_or_expr(key, outputs),
        };
        keys.iter().map(key).collect()
    }

    fn order_by(&self, order: &[OrderByExpr], outputs: &[Output]) -> Result<Vec<SortKey>> {
        let key = |OrderByExpr { expr, options, .. }: &OrderByExpr| {
            let descending = options.sort == Some(ast::OrderBySort::Desc);
            Ok(SortKey {
                expr: self.output_or_expr(expr, outputs)?,
                descending,
                nulls_first: options.nulls_first.unwrap_or(descending),
            })
        };
        order.iter().map(key).collect()
    }

    /// Binds the ORDER BY of an aggregate or a window.
    pub fn sort_keys(&self, order: &[OrderByExpr]) -> Result<Vec<SortKey>> {
        self.order_by(order, &[])
    }

    /// Sorts the result of a set operation or of VALUES.
    pub fn sort(&self, relation: Relation, order: &[OrderByExpr]) -> Result<Relation> {
        let mut scope = self.inner();
        scope.bindings.extend(relation.columns.iter().map(|column| Binding {
            table: "".into(),
            column: column.clone(),
            merged: false,
            table_oid: None,
        }));
        let keys = scope.order_by(order, &scope.wildcard(None))?;
        Ok(Relation::new(relation.columns.clone(), move |outer| {
            let rows = relation.rows(outer)?;
            Ok(sorted(outer, &rows, &keys)?.into_iter().map(|index| rows[index].clone()).collect())
        }))
    }
}

impl Select {
    fn rows(&self, outer: &Frame) -> Result<Vec<Row>> {
        let mut rows = self.joins.rows(outer)?;
        outer.context.reserve_memory(rows.len() * self.computed.len() * size_of::<Value>())?;
        for row in &mut rows {
            row.reserve_exact(self.computed.len());
            row.resize(self.width + self.computed.len(), Value::Null);
        }
        if let Some(keys) = &self.group_by {
            rows = self.grouped(outer, rows, keys)?;
        }
        self.number_rows(outer, &mut rows)?;
        let rows = self.expand_sets(outer, rows)?;
        let (mut result, mut seen) = (Vec::new(), BTreeSet::new());
        for index in sorted(outer, &rows, &self.order)? {
            let values = |exprs: &Vec<Expr>| outer.context.keep(outer.inner(&rows[index]).values(exprs)?);
            if self.distinct_on.as_ref().map(values).transpose()?.is_none_or(|key| seen.insert(key)) {
                result.push(values(&self.outputs)?);
            }
        }
        Ok(result)
    }

    /// The computed columns, each after its index in a row.
    fn computed(&self) -> impl Iterator<Item = (usize, &Computed)> {
        (self.width..).zip(&self.computed)
    }

    /// For each group that passes HAVING, its first row with the values of the aggregates.
    fn grouped(&self, outer: &Frame, rows: Vec<Row>, keys: &[Expr]) -> Result<Vec<Row>> {
        let mut groups: BTreeMap<Row, Vec<Row>> = keys.is_empty().then(Default::default).into_iter().collect();
        for row in rows {
            groups.entry(outer.context.keep(outer.inner(&row).values(keys)?)?).or_default().push(row);
        }
        let mut result = Vec::new();
        for group in groups.into_values() {
            let mut row = group.first().cloned().unwrap_or_else(|| vec![Value::Null; self.width + self.computed.len()]);
            for (column, computed) in self.computed() {
                if let Computed::Aggregate(aggregate) = computed {
                    row[column] = aggregate.value(outer, &group)?;
                    outer.context.reserve_memory(row[column].text().len())?;
                }
            }
            if self
                .having
                .as_ref()
                .map(|having| having.value(&outer.inner(&row)))
                .transpose()?
                .is_none_or(|passes| passes.is_true())
            {
                result.push(row);
            }
        }
        Ok(result)
    }

    fn number_rows(&self, outer: &Frame, rows: &mut [Row]) -> Result<()> {
        for (column, computed) in self.computed() {
            let Computed::RowNumber { partition, order } = computed else { continue };
            let mut counts = BTreeMap::new();
            for index in sorted(outer, rows, order)? {
                let count =
                    counts.entry(outer.context.keep(outer.inner(&rows[index]).values(partition)?)?).or_insert(0);
                *count += 1;
                rows[index][column] = Value::Int(*count);
            }
        }
        Ok(())
    }

    /// Repeats each row for the values of its sets, which advance together.
    fn expand_sets(&self, outer: &Frame, rows: Vec<Row>) -> Result<Vec<Row>> {
        let sets =
            self.computed().filter_map(
                |(column, computed)| if let Computed::Set(set) = computed { Some((column, set)) } else { None },
            );
        let (columns, sets): (Vec<_>, Vec<_>) = sets.unzip();
        if sets.is_empty() {
            return Ok(rows);
        }
        let mut result = Vec::new();
        for mut row in rows {
            let sets = outer.inner(&row).values(sets.iter().copied())?;
            for index in 0..sets.iter().map(|set| set.elements().len()).max().unwrap_or(0) {
                columns
                    .iter()
                    .zip(&sets)
                    .for_each(|(column, set)| row[*column] = set.elements().get(index).cloned().into());
                result.push(outer.context.keep(row.clone())?);
            }
        }
        Ok(result)
    }
}
