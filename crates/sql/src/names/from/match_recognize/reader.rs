//! The conditions and measures of `MATCH_RECOGNIZE`.
//!
//! They name rows by the pattern's variables: `A.price`, `LAST(B.price, 1)`, `SUM(B.price)`. Each such value that is not
//! one of the current row becomes a [`Reading`], and a column `#0`, `#1`, … beside those of the current row. What is left is an ordinary
//! expression over these columns.

use super::Place;
use crate::names::errors::{at, to_datafusion};
use crate::names::values::compile::{compile, compile_call};
use crate::names::values::value_passes;
use crate::names::values::variants::is_path;
use crate::text::calls::unnamed;
use crate::text::walk::walk_mut;
use arrow::datatypes::{DataType, Field, FieldRef, TimeUnit};
use datafusion_common::{Column, DFSchema, DataFusionError, ExprSchema, Result};
use datafusion_expr::planner::RelationPlannerContext;
use datafusion_expr::{Expr, ExprSchemable};
use highwater_core::batch::event_time_type;
use highwater_core::error::{Error, nearest};
use highwater_plan::{End, Navigation, Reading, SortColumn, type_name};
use sqlparser::ast::{self, FunctionArguments, Ident, OrderByExpr, VisitorMut};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

/// A [`Navigation`] whose expressions are still DataFusion's logical ones.
#[derive(Debug, Clone)]
pub(super) struct Draft {
    reads: Vec<Read>,
    pub values: Vec<Expr>,
    /// The columns of the table, then one for each of `reads`.
    pub schema: DFSchema,
}

/// A [`Reading`] whose expressions are still DataFusion's logical ones.
#[derive(Debug, Clone)]
enum Read {
    Row { variable: Option<usize>, from: End, offset: usize, value: Expr },
    Aggregate { variable: Option<usize>, call: Expr },
    Rowtime,
}

impl Draft {
    /// The columns of `table` that are read, expression by expression. Those of one have the table's order if `is_sorted`.
    pub fn columns(&self, table: &DFSchema, is_sorted: bool) -> Vec<Column> {
        let reads = self.reads.iter().filter_map(|read| match read {
            Read::Row { value, .. } => Some(value),
            Read::Aggregate { call, .. } => Some(call),
            Read::Rowtime => None,
        });
        let columns = reads.chain(&self.values).flat_map(|value| {
            let mut columns = Vec::from_iter(value.column_refs());
            columns.sort_by_key(|column| table.maybe_index_of_column(column).filter(|_| is_sorted));
            columns
        });
        columns.filter(|column| table.maybe_index_of_column(column).is_some()).cloned().collect()
    }

    /// Compiles the expressions. `rows` has the columns that the operator gets.
    pub fn compile(&self, rows: &DFSchema) -> Result<Navigation> {
        let read = |read: &Read| {
            Ok(match read {
                Read::Row { variable, from, offset, value } => {
                    let value = compile(value, rows, rows.as_arrow()).map_err(to_datafusion)?;
                    Reading::Row { variable: *variable, from: *from, offset: *offset, value }
                }
                Read::Aggregate { variable, call } => {
                    Reading::Aggregate { variable: *variable, call: compile_call(call, rows).map_err(to_datafusion)? }
                }
                Read::Rowtime => Reading::Rowtime,
            })
        };
        let reads = self.reads.iter().map(read).collect::<Result<Vec<_>>>()?;
        let own = self.schema.fields().len() - reads.len();
        let schema = extended(rows, self.schema.fields()[own..].iter().cloned())?;
        let values = self.values.iter().map(|value| compile(value, &schema, schema.as_arrow()).map_err(to_datafusion));
        Ok(Navigation { reads, values: values.collect::<Result<_>>()?, schema: Arc::new(schema.as_arrow().clone()) })
    }
}

/// `schema` with further columns.
fn extended(schema: &DFSchema, further: impl Iterator<Item = FieldRef>) -> Result<DFSchema> {
    let own = schema.iter().map(|(table, field)| (table.cloned(), Arc::clone(field)));
    DFSchema::new_with_metadata(own.chain(further.map(|field| (None, field))).collect(), schema.metadata().clone())
}

/// Plans expressions that name rows by variables.
pub(super) struct Reader<'a> {
    pub context: &'a mut dyn RelationPlannerContext,
    /// The columns of the table.
    pub input: &'a DFSchema,
    /// The names of the variables.
    pub names: &'a [String],
    /// The variable whose condition is read; None in MEASURES.
    pub current: Option<usize>,
}

impl Reader<'_> {
    pub fn variable(&self, name: &Ident) -> Result<usize> {
        let called = self.context.normalize_ident(name.clone());
        self.names.iter().position(|known| *known == called).ok_or_else(|| {
            let error = Error::invalid(format!("the pattern has no variable {name}"));
            at(
                &Place(name.span),
                match nearest(&called, self.names.iter().map(String::as_str)) {
                    Some(near) => error.help(format!("did you mean {near}?")),
                    None => error.help(format!("its variables are {}", self.names.join(", "))),
                },
            )
        })
    }

    /// The column that `expr` is.
    pub fn column(&mut self, expr: &ast::Expr, clause: &str) -> Result<Column> {
        match self.context.sql_to_expr(expr.clone(), self.input)? {
            Expr::Column(column) => Ok(column),
            _ => Err(at(
                expr,
                Error::invalid(format!("{clause} of MATCH_RECOGNIZE takes columns, not expressions"))
                    .help("compute it in a subquery in place of the table: FROM (SELECT …) MATCH_RECOGNIZE"),
            )),
        }
    }

    /// The columns of ORDER BY: event time, then others.
    pub fn order(&mut self, order_by: &[OrderByExpr]) -> Result<Vec<(Column, SortColumn)>> {
        let help = "write ORDER BY and the column that WATERMARK FOR names";
        let Some(first) = order_by.first() else {
            return Err(to_datafusion(Error::invalid("MATCH_RECOGNIZE needs an ORDER BY event time").help(help)));
        };
        let mut order = Vec::new();
        for OrderByExpr { expr, options, .. } in order_by {
            let descending = options.sort == Some(ast::OrderBySort::Desc);
            // as in Flink, NULL is less than any value
            let nulls_first = options.nulls_first.unwrap_or(!descending);
            let column = self.column(expr, "ORDER BY")?;
            order.push((column, SortColumn { column: 0, descending, nulls_first }));
        }
        let data_type = self.input.field_from_column(&order[0].0)?.data_type();
        if !matches!(data_type, DataType::Timestamp(..)) || order[0].1.descending {
            let error = Error::invalid("the ORDER BY of MATCH_RECOGNIZE must begin with event time, ascending");
            return Err(at(&first.expr, error.help(help)));
        }
        Ok(order)
    }

    /// Plans `values`, which share their readings.
    pub fn draft(&mut self, mut values: Vec<ast::Expr>) -> Result<Draft> {
        let mut rewriter = NavigationRewriter { reader: self, reads: Vec::new(), fields: Vec::new() };
        for value in &mut values {
            if let ControlFlow::Break(error) = walk_mut(value, &mut rewriter) {
                return Err(error);
            }
        }
        let NavigationRewriter { reads, fields, .. } = rewriter;
        let schema = extended(self.input, fields.into_iter())?;
        let values = values.into_iter().map(|value| self.plan(value, &schema)).collect::<Result<Vec<_>>>()?;
        if let (Some(_), Some(value)) = (self.current, values.first())
            && !matches!(value.get_type(&schema)?, DataType::Boolean | DataType::Null)
        {
            let given = type_name(&value.get_type(&schema)?);
            return Err(to_datafusion(Error::invalid(format!("a condition in DEFINE is {given}, not BOOLEAN"))));
        }
        Ok(Draft { reads, values, schema })
    }

    /// Plans `value` over `schema`, with coerced types.
    fn plan(&mut self, value: ast::Expr, schema: &DFSchema) -> Result<Expr> {
        let value = self.context.sql_to_expr(value, schema)?;
        value_passes::rewrite_value(value, schema, self.context.context_provider())
    }

    /// Takes the variable off the columns in `value`, all of which must name the same one. None if they name none.
    fn without_variable(&self, value: &mut ast::Expr) -> Result<Option<usize>> {
        let mut named = VariableRemover { names: self.names, context: &*self.context, found: BTreeSet::new() };
        let _ = walk_mut(value, &mut named);
        let mut found = named.found.into_iter();
        match (found.next(), found.next()) {
            (variable, None) => Ok(variable.flatten()),
            _ => Err(at(value, Error::invalid("this expression refers to several pattern variables")
                .help("FIRST, LAST and aggregates look at one row at a time: compute with their results, as in SUM(A.x) + SUM(B.x)"))),
        }
    }
}

/// Removes variables before columns, and notes them. None stands for a column without one.
struct VariableRemover<'a> {
    names: &'a [String],
    context: &'a dyn RelationPlannerContext,
    found: BTreeSet<Option<usize>>,
}

impl VisitorMut for VariableRemover<'_> {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
        match expr {
            ast::Expr::Identifier(_) => drop(self.found.insert(None)),
            ast::Expr::CompoundIdentifier(parts) => {
                let first = self.context.normalize_ident(parts[0].clone());
                let variable = self.names.iter().position(|name| *name == first);
                self.found.insert(variable);
                if variable.is_some() {
                    parts.remove(0);
                }
                if let [column] = parts.as_slice() {
                    *expr = ast::Expr::Identifier(column.clone());
                }
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

/// Replaces values of other rows than the current one by columns.
struct NavigationRewriter<'a, 'b> {
    reader: &'a mut Reader<'b>,
    reads: Vec<Read>,
    fields: Vec<FieldRef>,
}

impl NavigationRewriter<'_, '_> {
    /// Adds a reading and returns its column.
    fn read(&mut self, read: Read, data_type: DataType) -> ast::Expr {
        let name = format!("#{}", self.reads.len());
        self.reads.push(read);
        self.fields.push(Arc::new(Field::new(&name, data_type, true)));
        ast::Expr::Identifier(Ident::with_quote('"', name))
    }

    /// A value of the row that is `offset` rows from an end of its variable.
    fn row(&mut self, mut value: ast::Expr, from: End, offset: usize) -> Result<ast::Expr> {
        let variable = self.reader.without_variable(&mut value)?;
        // the current row is the last one of all, and of the variable whose condition this is
        if from == End::Last && offset == 0 && (variable.is_none() || variable == self.reader.current) {
            return Ok(ast::Expr::Nested(Box::new(value)));
        }
        let value = self.reader.plan(value, self.reader.input)?;
        let data_type = value.get_type(self.reader.input)?;
        Ok(self.read(Read::Row { variable, from, offset, value }, data_type))
    }

    fn call(&mut self, call: &ast::Function) -> Result<Option<ast::Expr>> {
        let name = call.name.to_string().to_lowercase();
        let arguments = match &call.args {
            FunctionArguments::List(list) => list.args.as_slice(),
            _ => &[],
        };
        let values: Vec<&ast::Expr> = arguments.iter().filter_map(unnamed).collect();
        match name.as_str() {
            "first" | "last" | "prev" | "next" => {
                let physical = matches!(name.as_str(), "prev" | "next");
                let offset = match values.as_slice() {
                    [_] => Some(usize::from(physical)),
                    [_, ast::Expr::Value(offset)] => offset.to_string().parse().ok(),
                    _ => None,
                };
                let upper_name = name.to_uppercase();
                let Some(offset) = offset else {
                    let error = Error::invalid(format!("{upper_name} takes a value and an offset"));
                    let usage = format!("write {upper_name}(A.price), or {upper_name}(A.price, 1) with a whole number");
                    return Err(at(call, error.help(usage)));
                };
                if physical && offset != 0 {
                    let error = Error::unsupported(format!(
                        "{upper_name} is not supported: only rows of the match can be read"
                    ));
                    return Err(at(
                        call,
                        error.help("LAST(price, 1) is the price of the row before, if that is in the match"),
                    ));
                }
                self.row(values[0].clone(), if name == "first" { End::First } else { End::Last }, offset).map(Some)
            }
            "match_rowtime" if self.reader.current.is_none() => {
                let mut data_type = event_time_type();
                if let Some(column) = values.first() {
                    data_type = self
                        .reader
                        .context
                        .sql_to_expr((*column).clone(), self.reader.input)?
                        .get_type(self.reader.input)?;
                }
                if !matches!(data_type, DataType::Timestamp(TimeUnit::Microsecond, _)) {
                    let error = Error::invalid("the argument of MATCH_ROWTIME is no time");
                    return Err(at(call, error.help("give the first column of ORDER BY, or no argument")));
                }
                Ok(Some(self.read(Read::Rowtime, data_type)))
            }
            "match_proctime" => Err(at(
                call,
                Error::unsupported("MATCH_PROCTIME is not supported: rows are matched in the order of event time")
                    .help("MATCH_ROWTIME() is the event time of a match"),
            )),
            _ if self.reader.context.context_provider().get_aggregate_meta(&name).is_some() => {
                let mut value = ast::Expr::Function(call.clone());
                let variable = self.reader.without_variable(&mut value)?;
                let call = self.reader.plan(value, self.reader.input)?;
                let data_type = call.get_type(self.reader.input)?;
                Ok(Some(self.read(Read::Aggregate { variable, call }, data_type)))
            }
            _ => Ok(None),
        }
    }
}

impl VisitorMut for NavigationRewriter<'_, '_> {
    type Break = DataFusionError;

    fn pre_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<DataFusionError> {
        let rewritten = match expr {
            ast::Expr::Function(call) => self.call(call),
            _ if is_path(expr) => self.row(expr.clone(), End::Last, 0).map(|value| match value {
                // a column of the current row must not be visited again
                ast::Expr::Nested(value) => Some(*value),
                column => Some(column),
            }),
            _ => Ok(None),
        };
        match rewritten {
            Ok(Some(rewritten)) => *expr = rewritten,
            Ok(None) => {}
            Err(error) => return ControlFlow::Break(error),
        }
        ControlFlow::Continue(())
    }
}
