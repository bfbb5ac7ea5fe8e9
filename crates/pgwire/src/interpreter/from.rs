//! FROM and WHERE: nested loops over the tables in their order. Each condition is tested as soon as its columns are there, and an equality
//! of two columns is looked up in an index.

use super::scope::{Binding, Expr, Frame, Relation, Scope};
use super::unsupported;
use crate::catalog::Table;
use crate::catalog::names::KEYWORDS;
use crate::error::{Result, SqlError, code};
use crate::syntax::{QualifiedName, normal};
use crate::types::{COLUMNS_MAX, Column, Type};
use crate::value::{Row, Value};
use sqlparser::ast::{self, BinaryOperator, JoinConstraint, JoinOperator, TableAlias, TableFactor, TableWithJoins};
use std::collections::BTreeMap;
use std::rc::Rc;

/// A bound FROM clause with its conditions.
pub struct Joins {
    /// The first has one row and no columns, for conditions that need no table.
    inputs: Vec<Input>,
}

struct Input {
    relation: Relation,
    /// The index of its first column in the joined row.
    offset: usize,
    /// True if its rows depend on the inputs before it.
    lateral: bool,
    /// True for the right side of a LEFT JOIN.
    optional: bool,
    /// The conditions of ON, and those of WHERE.
    matches: Vec<Expr>,
    filters: Vec<Expr>,
    /// An earlier column of the joined row, and the column of this input that has to equal it.
    key: Option<(usize, usize)>,
}

impl Input {
    fn new(relation: Relation, offset: usize, lateral: bool) -> Input {
        Input { relation, offset, lateral, optional: false, matches: Vec::new(), filters: Vec::new(), key: None }
    }
}

impl Scope<'_> {
    /// Binds FROM and WHERE, and adds their columns to this scope.
    pub fn joins(&mut self, from: &[TableWithJoins], condition: Option<&ast::Expr>) -> Result<Joins> {
        let mut inputs = vec![Input::new(Relation::new(Vec::new(), |_| Ok(vec![Row::new()])), 0, false)];
        for tables in from {
            inputs.push(self.input(&tables.relation)?);
            for join in &tables.joins {
                inputs.push(self.join(join)?);
            }
        }
        for condition in conjuncts(condition) {
            self.columns_needed.set(0);
            let filter = self.typed(condition, Type::BOOL)?;
            let last = inputs.iter().rposition(|input| input.offset < self.columns_needed.get()).unwrap_or(0);
            let input = &mut inputs[last];
            input.key = input.key.or_else(|| self.key(condition, input.offset));
            input.filters.push(filter);
        }
        Ok(Joins { inputs })
    }

    fn join(&mut self, join: &ast::Join) -> Result<Input> {
        let (optional, constraint) = match &join.join_operator {
            JoinOperator::Join(on) | JoinOperator::Inner(on) | JoinOperator::CrossJoin(on) => (false, on),
            JoinOperator::Left(on) | JoinOperator::LeftOuter(on) => (true, on),
            _ => return Err(unsupported("this kind of join").hint("write JOIN or LEFT JOIN")),
        };
        let mut input = Input { optional, ..self.input(&join.relation)? };
        match constraint {
            JoinConstraint::On(condition) => {
                input.matches.push(self.typed(condition, Type::BOOL)?);
                input.key =
                    conjuncts(Some(condition)).into_iter().find_map(|condition| self.key(condition, input.offset));
            }
            JoinConstraint::Using(names) => {
                input.matches = names
                    .iter()
                    .map(|name| self.using(&QualifiedName::of(name), input.offset))
                    .collect::<Result<_>>()?;
            }
            JoinConstraint::Natural => return Err(unsupported("NATURAL JOIN")),
            JoinConstraint::None => {}
        }
        Ok(input)
    }

    fn using(&mut self, name: &QualifiedName, offset: usize) -> Result<Expr> {
        let find = |side: &[Binding]| {
            side.iter().rposition(|binding| binding.column.name == name.name && !binding.merged).ok_or_else(|| {
                SqlError::new(code::UNDEFINED_COLUMN, format!("column \"{}\" of USING is not on both sides", name.name))
                    .at(name.position)
            })
        };
        let sides = [find(&self.bindings[..offset])?, offset + find(&self.bindings[offset..])?];
        self.bindings[sides[1]].merged = true;
        let [left, right] = sides.map(|index| Expr::column(self.bindings[index].column.data_type, 0, index));
        self.binary(left, "=", right)
    }

    /// [`Input::key`], if `condition` equates columns of one type on either side of `offset`.
    fn key(&self, condition: &ast::Expr, offset: usize) -> Option<(usize, usize)> {
        let ast::Expr::BinaryOp { left, op: BinaryOperator::Eq, right } = condition else { return None };
        let column = |side: &ast::Expr| match side {
            ast::Expr::Identifier(name) => self.resolve(std::slice::from_ref(name)).ok(),
            ast::Expr::CompoundIdentifier(parts) => self.resolve(parts).ok(),
            _ => None,
        };
        let ((0, left, left_type), (0, right, right_type)) = (column(left)?, column(right)?) else { return None };
        (left_type == right_type && left.min(right) < offset)
            .then_some((left.min(right), left.max(right).checked_sub(offset)?))
    }

    fn input(&mut self, factor: &TableFactor) -> Result<Input> {
        self.columns_needed.set(0);
        let (relation, bindings) = match factor {
            TableFactor::NestedJoin { table_with_joins, alias: None } => {
                let mut inner = self.inner();
                let joins = inner.joins(std::slice::from_ref(table_with_joins), None)?;
                let columns = inner.bindings.iter().map(|binding| binding.column.clone()).collect();
                (Relation::new(columns, move |frame| joins.rows(frame)), inner.bindings)
            }
            _ => {
                let (relation, name, alias) = self.factor(factor)?;
                let (relation, table) =
                    (relation.aliased(alias), Rc::from(alias.map_or(name, |alias| normal(&alias.name))));
                let mut table_oid = catalog_table(factor).map(|table| table.oid);
                let bind = |column: &Column| Binding {
                    table: Rc::clone(&table),
                    column: column.clone(),
                    merged: false,
                    table_oid: table_oid.take(),
                };
                let bindings = relation.columns.iter().map(bind).collect();
                (relation, bindings)
            }
        };
        self.check_width(self.bindings.len() + bindings.len())?;
        let offset = self.bindings.len();
        self.bindings.extend(bindings);
        Ok(Input::new(relation, offset, self.columns_needed.get() > 0))
    }

    /// Checks the number of a relation's columns, and counts their memory: wildcards multiply them.
    pub fn check_width(&self, columns: usize) -> Result<()> {
        const COLUMN_BYTES: usize = 512;
        if columns > COLUMNS_MAX {
            Err(SqlError::limit("columns", COLUMNS_MAX))
        } else {
            self.context.reserve_memory(columns * COLUMN_BYTES)
        }
    }

    /// Binds a table, a subquery or a function. Returns it with its own name and its alias.
    fn factor<'f>(&self, factor: &'f TableFactor) -> Result<(Relation, String, Option<&'f TableAlias>)> {
        let (name, arguments, numbered, alias) = match factor {
            TableFactor::Table { name, alias, args: None, sample: None, .. } => {
                let name = QualifiedName::of(name);
                return Ok((self.table(&name)?, name.name, alias.as_ref()));
            }
            TableFactor::Derived { subquery, alias, .. } => {
                return Ok((self.query(subquery)?, String::new(), alias.as_ref()));
            }
            TableFactor::Table {
                name,
                alias,
                args: Some(ast::TableFunctionArgs { args, .. }),
                with_ordinality,
                ..
            }
            | TableFactor::Function { name, alias, args, with_ordinality, .. } => {
                (QualifiedName::of(name).name, self.arguments(args)?, with_ordinality, alias)
            }
            TableFactor::UNNEST { alias, array_exprs, with_ordinality, .. } => {
                ("unnest".to_owned(), self.exprs(array_exprs)?, with_ordinality, alias)
            }
            _ => return Err(unsupported("this kind of table")),
        };
        let column = alias.as_ref().map_or_else(|| name.clone(), |alias| normal(&alias.name));
        Ok((self.function_table(&name, arguments, &column, *numbered)?, name, alias.as_ref()))
    }

    fn table(&self, QualifiedName { schema, name, position }: &QualifiedName) -> Result<Relation> {
        for (levels, scope) in self.levels().filter(|_| schema.is_none()) {
            if let Some((_, cte)) = scope.ctes.iter().rfind(|(known, _)| known == name).cloned() {
                scope.references.update(|count| count + 1);
                return Ok(Relation::shared(cte.columns.clone(), move |frame| cte.rows(frame.up(levels))));
            }
        }
        let table = Table::system(schema.as_deref(), name).ok_or_else(|| {
            SqlError::new(code::UNDEFINED_TABLE, format!("relation \"{name}\" does not exist in the catalog"))
                .hint("a query reads either views or the catalog; information_schema.tables lists both")
                .at(*position)
        })?;
        Ok(Relation::shared(table.columns.clone(), |frame| frame.context.catalog.rows(table)))
    }

    fn function_table(&self, name: &str, arguments: Vec<Expr>, column: &str, numbered: bool) -> Result<Relation> {
        if name == "pg_available_extensions" {
            let columns = [("name", Type::NAME), ("default_version", Type::TEXT), ("comment", Type::TEXT)];
            return Ok(Relation::new(columns.map(|(name, data_type)| Column::new(name, data_type)).into(), |_| {
                Ok(Vec::new())
            }));
        }
        let (set, column) = match self.set(name, &arguments)? {
            Some(set) if name == "pg_partition_ancestors" => (set, "relid"),
            Some(set) => (set, column),
            None if name == "pg_get_keywords" => (Expr::constant(Type::TEXT, KEYWORDS.split(' ').collect()), "word"),
            None => {
                let single = self.scalar(name, arguments)?;
                (single.clone().map(single.data_type, |value| vec![value].into()), column)
            }
        };
        let columns = [Column::new(column, set.data_type)]
            .into_iter()
            .chain(numbered.then(|| Column::new("ordinality", Type::INT8)));
        Ok(Relation::new(columns.collect(), move |frame| {
            let row = |(value, number)| {
                frame.context.keep([value].into_iter().chain(numbered.then_some(Value::Int(number))).collect())
            };
            set.value(frame)?.elements().iter().cloned().zip(1..).map(row).collect()
        }))
    }
}

/// The operands of the ANDs at the top of `condition`, in order.
fn conjuncts(condition: Option<&ast::Expr>) -> Vec<&ast::Expr> {
    let (mut open, mut found) = (Vec::from_iter(condition), Vec::new());
    while let Some(next) = open.pop() {
        match next {
            ast::Expr::BinaryOp { left, op: BinaryOperator::And, right } => open.extend([&**right, left]),
            ast::Expr::Nested(inner) => open.push(inner),
            other => found.push(other),
        }
    }
    found
}

/// The rows of an input.
struct Scan {
    rows: Rc<Vec<Row>>,
    /// The indexes of the rows by their key. Without a key all are under NULL.
    index: BTreeMap<Value, Vec<usize>>,
}

impl Scan {
    fn new(input: &Input, frame: &Frame) -> Result<Scan> {
        let mut scan = Scan { rows: input.relation.rows(frame)?, index: BTreeMap::new() };
        frame.context.reserve_memory(scan.rows.len() * size_of::<usize>())?;
        for (number, row) in scan.rows.iter().enumerate() {
            scan.index.entry(input.key.map(|(_, own)| row[own].clone()).into()).or_default().push(number);
        }
        Ok(scan)
    }
}

impl Joins {
    /// The joined rows. `outer` is the frame around their query.
    pub fn rows(&self, outer: &Frame) -> Result<Vec<Row>> {
        let (mut scans, mut joined) = (Vec::new(), Vec::new());
        for input in &self.inputs {
            let scan = (!input.lateral).then(|| Scan::new(input, &outer.inner(&[]))).transpose()?;
            // tools join many tables before the one that links them, which here is mostly empty
            if !input.optional && scan.as_ref().is_some_and(|scan| scan.rows.is_empty()) {
                return Ok(joined);
            }
            scans.push((input, scan));
        }
        extend(&scans, outer, &mut Row::new(), &mut joined)?;
        Ok(joined)
    }
}

/// Adds to `joined` each combination of `row` with rows of the remaining `inputs`.
fn extend(inputs: &[(&Input, Option<Scan>)], outer: &Frame, row: &mut Row, joined: &mut Vec<Row>) -> Result<()> {
    let [(input, scan), rest @ ..] = inputs else { return outer.context.keep(row.clone()).map(|row| joined.push(row)) };
    let scan = match scan {
        Some(scan) => scan,
        None => &Scan::new(input, &outer.inner(row))?,
    };
    let hold = |conditions: &[Expr], row: &Row| {
        conditions
            .iter()
            .try_fold(true, |all, condition| Result::<_>::Ok(all && condition.value(&outer.inner(row))?.is_true()))
    };
    let mut go_on = |row: &mut Row| if hold(&input.filters, row)? { extend(rest, outer, row, joined) } else { Ok(()) };
    let mut matched = false;
    for number in scan.index.get(&input.key.map(|(earlier, _)| row[earlier].clone()).into()).into_iter().flatten() {
        (outer.context.check_interrupts)()?;
        row.extend_from_slice(&scan.rows[*number]);
        if hold(&input.matches, row)? {
            matched = true;
            go_on(row)?;
        }
        row.truncate(input.offset);
    }
    if input.optional && !matched {
        row.resize(input.offset + input.relation.columns.len(), Value::Null);
        go_on(row)?;
        row.truncate(input.offset);
    }
    Ok(())
}

/// The table of the catalog that `factor` names.
fn catalog_table(factor: &TableFactor) -> Option<&'static Table> {
    let TableFactor::Table { name, args: None, .. } = factor else { return None };
    let name = QualifiedName::of(name);
    Table::system(name.schema.as_deref(), &name.name)
}
