//! Keyed functions in FROM: `TABLE(name(TABLE t PARTITION BY key ORDER BY time))`.

use super::windows::relation;
use crate::names::errors::at;
use crate::text::dialect::normal;
use crate::text::tokens::PARTITION_BY;
use crate::text::types::assignable;
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema};
use datafusion_common::{Column, DFSchema, DFSchemaRef, Result, internal_err};
use datafusion_expr::logical_plan::{Extension, LogicalPlan, LogicalPlanBuilder, UserDefinedLogicalNodeCore};
use datafusion_expr::planner::{PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning};
use datafusion_expr::{Expr, ExprSchemable, SortExpr};
use highwater_core::error::Error;
use highwater_plan::expr::missing_field;
use highwater_plan::{KeyedFunction, SortColumn, type_name};
use sqlparser::ast::{self, FunctionArg, FunctionArgExpr, FunctionArgumentClause, FunctionArguments, TableFactor};
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// The name of the last column of the output, as in Flink's process table functions.
const ROWTIME: &str = "rowtime";

/// Logical plan node of a keyed function. Input columns: partition keys, event time, the remaining ORDER BY columns, arguments.
#[derive(Clone)]
pub(crate) struct KeyedCall {
    pub input: Arc<LogicalPlan>,
    pub function: Arc<KeyedFunction>,
    /// The number of key columns.
    pub keys: usize,
    /// The order of rows with the same key and time.
    pub order: Vec<SortColumn>,
    schema: DFSchemaRef,
}

impl KeyedCall {
    fn parts(&self) -> (&LogicalPlan, &str, usize, &[SortColumn]) {
        (&self.input, &self.function.name, self.keys, &self.order)
    }
}

impl fmt::Debug for KeyedCall {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{} by {} columns", self.function.name, self.keys)
    }
}

impl PartialEq for KeyedCall {
    fn eq(&self, other: &Self) -> bool {
        self.parts() == other.parts()
    }
}

impl Eq for KeyedCall {}

impl Hash for KeyedCall {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.input, &self.function.name).hash(state);
    }
}

impl PartialOrd for KeyedCall {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        self.input.partial_cmp(&other.input).filter(|order| *order != Ordering::Equal || self == other)
    }
}

impl UserDefinedLogicalNodeCore for KeyedCall {
    fn name(&self) -> &str {
        "KeyedCall"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "KeyedCall: {self:?}")
    }

    fn with_exprs_and_inputs(&self, _: Vec<Expr>, mut inputs: Vec<LogicalPlan>) -> Result<Self> {
        match inputs.pop() {
            Some(input) => Ok(KeyedCall { input: Arc::new(input), ..self.clone() }),
            None => internal_err!("a keyed function over nothing"),
        }
    }
}

/// Plans the calls of one keyed function.
pub(crate) struct KeyedPlanner(pub Arc<KeyedFunction>);

impl fmt::Debug for KeyedPlanner {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(&self.0.name)
    }
}

/// The advice for a wrong call of the keyed function `name`.
pub(crate) fn usage(name: &str) -> String {
    format!("write FROM TABLE({name}(TABLE t PARTITION BY key ORDER BY event_time))")
}

impl RelationPlanner for KeyedPlanner {
    fn plan_relation(&self, table: TableFactor, context: &mut dyn RelationPlannerContext) -> Result<RelationPlanning> {
        let function = &self.0;
        let is_own = |name: &ast::ObjectName| {
            name.0.last().and_then(|part| part.as_ident()).map(normal).as_ref() == Some(&function.name)
        };
        let wrong =
            |name: &ast::ObjectName, reason: String| at(name, Error::invalid(reason).help(usage(&function.name)));
        let wrong_arguments = |name: &ast::ObjectName| {
            wrong(name, format!("{name}() takes a table, perhaps its PARTITION BY, and its ORDER BY"))
        };
        let (call, alias) = match table {
            TableFactor::TableFunction { expr: ast::Expr::Function(call), alias } if is_own(&call.name) => {
                (call, alias)
            }
            TableFactor::Table { name, args: Some(_), .. } if is_own(&name) => {
                return Err(wrong_arguments(&name));
            }
            other => return Ok(RelationPlanning::Original(Box::new(other))),
        };
        let name = &call.name;
        let Some(Written { data, keys, order }) = Written::of(call.args.clone()) else {
            return Err(wrong_arguments(name));
        };
        let input = context.plan(relation(data).map_err(|reason| wrong(name, reason))?)?;
        let mut column = |value: &ast::Expr| match context.sql_to_expr(value.clone(), input.schema())? {
            Expr::Column(column) => Ok(column),
            _ => {
                let error = Error::invalid("PARTITION BY and ORDER BY take columns here, not expressions");
                Err(at(value, error.help("compute it in a view, or in a subquery in place of the table")))
            }
        };
        // Flink has several keys in parentheses
        let listed = if let [ast::Expr::Tuple(keys)] = keys.as_slice() { keys } else { &keys };
        let keys = listed.iter().map(&mut column).collect::<Result<Vec<_>>>()?;
        if let Some(twice) = (0..keys.len()).find(|key| keys[..*key].contains(&keys[*key])) {
            return Err(at(
                &listed[twice],
                Error::invalid("this column is twice in PARTITION BY").help("name it once"),
            ));
        }
        let sort = |by: &ast::OrderByExpr| {
            let is_ascending = by.options.sort != Some(ast::OrderBySort::Desc);
            Ok(Expr::Column(column(&by.expr)?).sort(is_ascending, by.options.nulls_first.unwrap_or(!is_ascending)))
        };
        let sorts = order.iter().map(sort).collect::<Result<Vec<_>>>()?;
        if !sorts[0].asc || !matches!(sorts[0].expr.get_type(input.schema())?, DataType::Timestamp(..)) {
            let error = Error::invalid(format!("the ORDER BY of {name}() must begin with event time, ascending"));
            return Err(at(&order[0].expr, error.help("name the column of WATERMARK FOR, or one that is PROCTIME()")));
        }
        let node = self.node(input, keys, sorts).map_err(|error| at(name, error))?;
        let plan = LogicalPlan::Extension(Extension { node: Arc::new(node) });
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, alias))))
    }
}

impl KeyedPlanner {
    fn node(&self, input: LogicalPlan, keys: Vec<Column>, sorts: Vec<SortExpr>) -> Result<KeyedCall, Error> {
        let (function, width) = (&self.0, keys.len());
        let mut columns: Vec<Expr> = keys.into_iter().map(|key| Expr::Column(key.clone()).alias(key.name)).collect();
        let tie_break = |(column, sort): (usize, &SortExpr)| SortColumn {
            column,
            descending: !sort.asc,
            nulls_first: sort.nulls_first,
        };
        let order = (width..).zip(&sorts).skip(1).map(tie_break).collect();
        columns.extend(sorts.into_iter().filter_map(|sort| {
            let name = format!("order by {}", sort.expr.try_as_col()?.name);
            Some(sort.expr.alias(name))
        }));
        for argument in &function.arguments {
            columns.push(self.argument(argument, input.schema())?.alias(format!("argument {}", argument.name())));
        }
        let internal = highwater_plan::expr::from_datafusion;
        let input =
            LogicalPlanBuilder::from(input).project(columns).and_then(LogicalPlanBuilder::build).map_err(internal)?;
        let (key_fields, rest) = input.schema().fields().split_at(width);
        let time = Arc::new(Field::new(ROWTIME, rest[0].data_type().clone(), false));
        let fields: Fields = key_fields.iter().chain(&function.results).cloned().chain([time]).collect();
        if let Some(twice) =
            fields.iter().find(|field| fields.iter().filter(|other| other.name() == field.name()).count() > 1)
        {
            return Err(Error::invalid(format!("{}() would give two columns '{}'", function.name, twice.name())).help(
                format!("its rows begin with the key and end with {ROWTIME}: leave those out of RETURNS TABLE"),
            ));
        }
        let schema = Arc::new(DFSchema::try_from(Schema::new(fields)).map_err(internal)?);
        Ok(KeyedCall { input: Arc::new(input), function: Arc::clone(function), keys: width, order, schema })
    }

    /// The column of `table` with the name of `argument`, cast to its type.
    fn argument(&self, argument: &FieldRef, table: &DFSchema) -> Result<Expr, Error> {
        let (function, name, wanted) = (&self.0.name, argument.name(), argument.data_type());
        let Ok((qualifier, field)) = table.qualified_field_with_unqualified_name(name) else {
            let names: Vec<&str> = table.fields().iter().map(|field| field.name().as_str()).collect();
            return Err(Error::invalid(format!("{function}() takes a column '{name}', which its table does not have"))
                .help(format!("its arguments are found by name, among {}", names.join(", "))));
        };
        let given = field.data_type();
        if !assignable(given, wanted)
            || (wanted.is_integer() && !given.is_integer())
            || missing_field(given, wanted).is_some()
        {
            let (given, wanted) = (type_name(given), type_name(wanted));
            return Err(Error::invalid(format!("{function}() takes '{name}' as {wanted}, but its table has {given}"))
                .help("declare the argument with that type, or CAST the column in a view"));
        }
        Expr::Column(Column::from((qualifier, field)))
            .cast_to(wanted, table)
            .map_err(highwater_plan::expr::from_datafusion)
    }
}

/// The arguments of a call.
struct Written {
    data: ast::Expr,
    keys: Vec<ast::Expr>,
    order: Vec<ast::OrderByExpr>,
}

impl Written {
    fn of(arguments: FunctionArguments) -> Option<Written> {
        let FunctionArguments::List(list) = arguments else { return None };
        let [FunctionArgumentClause::OrderBy(order)] = <[_; 1]>::try_from(list.clauses).ok()? else { return None };
        let value = |argument| match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => Some(value),
            _ => None,
        };
        let mut values = list.args.into_iter().map(value).collect::<Option<Vec<_>>>()?.into_iter();
        let data = values.next()?;
        let is_mark = |value: ast::Expr| matches!(value, ast::Expr::Identifier(mark) if mark.value == PARTITION_BY);
        values.next().is_none_or(is_mark).then(|| Written { data, keys: values.collect(), order })
    }
}
