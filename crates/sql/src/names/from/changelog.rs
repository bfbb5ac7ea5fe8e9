//! Flink's table functions `FROM_CHANGELOG` and `TO_CHANGELOG`, which convert between changes and rows with an operation code.
//!
//! Codes, keys and the order of columns are handled by projections and filters. Between those, a [`ChangelogCall`] does the conversion.

mod arguments;

use crate::names::errors::{at, to_datafusion};
use crate::names::nodes::{columns_of, project};
use arguments::Arguments;
use arrow::array::{Array, ArrayRef, AsArray, new_empty_array};
use arrow::datatypes::{DataType, Field, FieldRef, Schema};
use datafusion_common::{Column, DFSchema, DFSchemaRef, Result, internal_err};
use datafusion_expr::logical_plan::{Extension, LogicalPlan, LogicalPlanBuilder, UserDefinedLogicalNodeCore};
use datafusion_expr::planner::{PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning};
use datafusion_expr::{Expr, ExprFunctionExt, ExprSchemable, cast, ident, lit, when};
use datafusion_functions_window::expr_fn::row_number;
use highwater_core::error::Error;
use highwater_functions::Rowwise;
use highwater_plan::type_name;
use sqlparser::ast::{self, FunctionArguments, TableFactor};
use std::cmp::Ordering;
use std::sync::Arc;

pub(crate) use arguments::Operation;

/// The hidden column that is 1 for a row that is added, and -1 for one that is retracted.
const SIGN: &str = "sign of the change";

/// The hidden column with the name of a change's [`Operation`].
const OPERATION: &str = "operation of the change";

/// The hidden column that numbers the rows of a key, from the newest one.
const AGE: &str = "age of the change";

/// The conversion that a [`ChangelogCall`] does.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Hash)]
pub(crate) enum Conversion {
    /// Takes the last column for the sign of each row, and drops it.
    ToChanges,
    /// Adds a last column with the name of each change's operation.
    ToRows {
        /// The columns of PARTITION BY.
        partition: Vec<usize>,
    },
}

/// Logical plan node of both functions.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ChangelogCall {
    pub input: Arc<LogicalPlan>,
    pub conversion: Conversion,
    schema: DFSchemaRef,
}

impl ChangelogCall {
    fn new(input: LogicalPlan, conversion: Conversion) -> Result<Self> {
        let mut fields: Vec<FieldRef> = input.schema().fields().to_vec();
        match conversion {
            Conversion::ToChanges => fields.truncate(fields.len() - 1),
            Conversion::ToRows { .. } => fields.push(Arc::new(Field::new(OPERATION, DataType::Utf8, false))),
        }
        let schema = Arc::new(DFSchema::try_from(Schema::new(fields))?);
        Ok(ChangelogCall { input: Arc::new(input), conversion, schema })
    }

    fn into_plan(self) -> LogicalPlan {
        LogicalPlan::Extension(Extension { node: Arc::new(self) })
    }

    /// The call that `plan` is.
    pub fn of(plan: &LogicalPlan) -> Option<&ChangelogCall> {
        let LogicalPlan::Extension(extension) = plan else { return None };
        extension.node.as_any().downcast_ref()
    }
}

impl PartialOrd for ChangelogCall {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        let order = (&self.input, &self.conversion).partial_cmp(&(&other.input, &other.conversion));
        order.filter(|order| *order != Ordering::Equal || self == other)
    }
}

impl UserDefinedLogicalNodeCore for ChangelogCall {
    fn name(&self) -> &str {
        "ChangelogCall"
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

    fn fmt_for_explain(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        write!(f, "ChangelogCall: {:?}", self.conversion)
    }

    fn with_exprs_and_inputs(&self, _: Vec<Expr>, mut inputs: Vec<LogicalPlan>) -> Result<Self> {
        match inputs.pop() {
            Some(input) => ChangelogCall::new(input, self.conversion.clone()),
            None => internal_err!("a changelog function over nothing"),
        }
    }
}

/// Plans the calls of both functions. The planners of a user's functions are asked before it.
#[derive(Debug)]
pub(crate) struct ChangelogFunctions {
    /// The expression `PROCTIME()`, by which the newest row of a key is found.
    pub clock: Expr,
}

impl RelationPlanner for ChangelogFunctions {
    fn plan_relation(&self, table: TableFactor, context: &mut dyn RelationPlannerContext) -> Result<RelationPlanning> {
        let is_own = |name: &ast::ObjectName| arguments::Function::named(name).is_some();
        let (name, given, alias) = match table {
            TableFactor::Table { name, args: Some(list), alias, .. } if is_own(&name) => (name, list.args, alias),
            TableFactor::TableFunction { expr: ast::Expr::Function(call), alias } if is_own(&call.name) => {
                match call.args {
                    FunctionArguments::List(list) if list.clauses.is_empty() => (call.name, list.args, alias),
                    _ => {
                        let error = Error::unsupported(format!("{} with ORDER BY is not supported", call.name));
                        return Err(at(&call.name, error.help("leave it out: changes apply in the order of arrival")));
                    }
                }
            }
            other => return Ok(RelationPlanning::Original(Box::new(other))),
        };
        let call = Arguments::read(&name, given, context)?;
        let plan = match call.function {
            arguments::Function::From => from_changelog(call, self.clock.clone())?,
            arguments::Function::To => to_changelog(call)?,
        };
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, alias))))
    }
}

fn from_changelog(call: Arguments, clock: Expr) -> Result<LogicalPlan> {
    let Some(op) = columns_of(&call.input).find(|column| column.name == call.op) else {
        let help = "name the column with the operation codes: op => DESCRIPTOR(column)";
        return Err(call.error(format!("its input has no column '{}'", call.op), help));
    };
    let op_type = Expr::Column(op.clone()).get_type(call.input.schema())?;
    if !op_type.is_string() {
        let reason = format!("column '{}' must be a STRING, but it is {}", call.op, type_name(&op_type));
        return Err(call.error(reason, "CAST it in a view"));
    }
    if call.partition.contains(&op) {
        return Err(call.error(format!("PARTITION BY names the operation code '{}'", call.op), "name the key only"));
    }
    let maps = |wanted: Operation| call.codes.iter().any(|(operation, _)| *operation == wanted);
    let is_upsert = maps(Operation::UpdateAfter) && !maps(Operation::UpdateBefore);
    if is_upsert && call.partition.is_empty() {
        let reason = "op_mapping has UPDATE_AFTER but no UPDATE_BEFORE, so the row that an update replaces is unknown";
        return Err(call.error(reason.to_owned(), "name the key: input => TABLE t PARTITION BY id"));
    }

    let others = columns_of(&call.input).filter(|column| *column != op && !call.partition.contains(column));
    let columns: Vec<Column> = call.partition.iter().cloned().chain(others).collect();
    if columns.is_empty() {
        return Err(call.error("its input has no column but the operation code".to_owned(), "select more columns"));
    }
    let names: Vec<Expr> = columns.iter().map(|column| ident(&column.name)).collect();
    let sign = sign_of(&call, cast(Expr::Column(op), DataType::Utf8))?.alias(SIGN);
    let signed = project(call.input, columns.into_iter().map(Expr::Column).chain([sign]).collect())?;
    let signed = LogicalPlanBuilder::from(signed).filter(ident(SIGN).is_not_null())?;
    if !is_upsert {
        return Ok(ChangelogCall::new(signed.build()?, Conversion::ToChanges)?.into_plan());
    }

    // The newest row of each key counts, unless it is a deletion.
    let keys = call.partition.into_iter().map(Expr::Column).collect();
    let age = row_number().partition_by(keys).order_by(vec![clock.sort(false, true)]).build()?;
    let newest = signed.window([age.alias(AGE)])?.filter(ident(AGE).eq(lit(1_u64)))?;
    newest.filter(ident(SIGN).gt(lit(0_i64)))?.project(names)?.build()
}

/// The sign of the change that `code` stands for. An unknown code fails, or gives NULL if such rows are skipped.
fn sign_of(call: &Arguments, code: Expr) -> Result<Expr> {
    let sign = |(operation, _): &(Operation, String)| lit(if operation.retracts() { -1_i64 } else { 1 });
    let is = |(_, own): &(Operation, String)| code.clone().eq(lit(own.as_str()));
    let mut signs = when(is(&call.codes[0]), sign(&call.codes[0]));
    for entry in &call.codes[1..] {
        signs = signs.when(is(entry), sign(entry));
    }
    if call.skips_unknown_codes {
        return signs.end();
    }
    let fail = Rowwise::new("unknown_operation", |given| Ok((given.to_vec(), DataType::Int64)), refuse_codes);
    signs.otherwise(fail.partial().planned().call(vec![code.clone()]))
}

fn refuse_codes(columns: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    if columns[0].is_empty() {
        return Ok(new_empty_array(result));
    }
    let code = columns[0].as_string_opt::<i32>().and_then(|codes| codes.iter().next()?);
    let code = code.map_or("NULL".to_owned(), |code| format!("'{code:.100}'"));
    let error = Error::data(format!("FROM_CHANGELOG does not know the operation code {code}"));
    Err(to_datafusion(error.help("add it to op_mapping, or drop such rows with error_handling => 'SKIP'")))
}

fn to_changelog(call: Arguments) -> Result<LogicalPlan> {
    if columns_of(&call.input).any(|column| column.name == call.op) {
        let reason = format!("its input has a column '{}' already", call.op);
        return Err(call.error(reason, "give the new one another name: op => DESCRIPTOR(operation)"));
    }
    let is = |(operation, _): &(Operation, String)| ident(OPERATION).eq(lit(operation.name()));
    let (last, earlier) = (&call.codes[call.codes.len() - 1], &call.codes[..call.codes.len() - 1]);
    let code = earlier
        .iter()
        .try_fold(lit(last.1.as_str()), |other, entry| when(is(entry), lit(entry.1.as_str())).otherwise(other))?;
    let is_mapped = earlier.iter().map(is).fold(is(last), Expr::or);

    let keys = call.partition.iter().map(|key| ident(&key.name));
    let others = columns_of(&call.input).filter(|column| !call.partition.contains(column));
    let columns: Vec<Expr> =
        keys.chain([code.alias(&call.op)]).chain(others.map(|column| ident(column.name))).collect();
    let partition = call.partition.iter().map(|key| call.input.schema().index_of_column(key)).collect::<Result<_>>()?;
    let rows = ChangelogCall::new(call.input, Conversion::ToRows { partition })?.into_plan();
    LogicalPlanBuilder::from(rows).filter(is_mapped)?.project(columns)?.build()
}
