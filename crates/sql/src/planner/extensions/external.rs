//! Steps for external functions: calls that need a step of their own, and keyed functions.

use crate::names::from::hints::Retention;
use crate::names::from::keyed::KeyedCall;
use crate::names::values::compile::compile_with_random;
use crate::planner::Planner;
use crate::planner::order::positions::Ties;
use crate::planner::stream::{Bound, Place, ProjectBuilder, Role, Stream};
use crate::planner::windows::assign_windows;
use crate::queries::external_calls::{Call, Calls};
use arrow::datatypes::{Field, Fields, Metadata, Schema};
use datafusion_common::{Column, DFSchema};
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::{Expr as Logical, ExprSchemable, lit, when};
use highwater_core::error::{Error, Result};
use highwater_plan::expr::tree::Tree;
use highwater_plan::expr::{ScalarFunction, from_datafusion};
use highwater_plan::{
    Action, Emit, Expiry, ExpressionErrors, Input, KeptResultsStep, KeyedStep, Route, SortColumn, Stage, Transform,
};
use std::sync::Arc;

impl Planner<'_> {
    /// True if the external functions in `exprs` cannot be called among other stages: their results have to be kept, they are asynchronous,
    /// or the search for a row that fails would call them again.
    pub(in crate::planner) fn needs_call_steps(&self, stream: &Stream, exprs: &[Logical]) -> bool {
        let always = stream.emit == Emit::Updating || self.env.settings.expression_errors != ExpressionErrors::Fail;
        let needs_step =
            |part: &Logical| Ok(external(part).is_some_and(|function| always || function.concurrency().is_some()));
        exprs.iter().any(|expr| expr.exists(needs_step).unwrap_or_default())
    }

    /// Adds a step for each call of an external function in `exprs`, and its result to the query's columns. Returns `exprs` with these
    /// columns in place of the calls, and `schema` with them. If they `are_conditions`, NULL counts as false.
    pub(in crate::planner) fn with_call_steps(
        &mut self,
        stream: &mut Stream,
        exprs: &[Logical],
        schema: &DFSchema,
        are_conditions: bool,
    ) -> Result<(Vec<Logical>, DFSchema)> {
        let mut calls = Calls::named("value");
        let lifted = exprs.iter().map(|expr| calls.lift(expr.clone(), &[], are_conditions));
        let lifted = lifted.collect::<datafusion_common::Result<_>>().map_err(from_datafusion)?;
        assign_windows(self, stream)?;
        let schema = calls.all.iter().try_fold(schema.clone(), |schema, call| self.call_step(stream, call, &schema))?;
        Ok((lifted, schema))
    }

    /// Adds the step of `call`, and a column with its value to `stream`. Returns `schema` with that column.
    fn call_step(&mut self, stream: &mut Stream, call: &Call, schema: &DFSchema) -> Result<DFSchema> {
        let two_steps = external(&call.expr).and_then(ScalarFunction::in_two_steps);
        let (Some([outcome, value]), Logical::ScalarFunction(written)) = (two_steps, &call.expr) else {
            return Err(Error::internal(format!("{} is no call of an external function", call.expr)));
        };
        // a result that is forgotten before its row would be retracted with another value
        if stream.emit == Emit::Updating && self.forgets_after(stream).is_some() {
            let message =
                format!("Flink's time to live cannot clear the results of {}() over updating rows", outcome.name());
            return Err(Error::invalid(message)
                .help("SET 'state_ttl' instead, which retracts rows; or call it before they change"));
        }
        // an argument is computed only for the rows that reach the call
        let inputs = written.args.iter().cloned().chain((!call.guards.is_empty()).then(|| lit(true)));
        let inputs = inputs.map(|input| call.guarded(input)).collect::<Result<Vec<_>, _>>().map_err(from_datafusion)?;
        stream.compact();
        let places = stream.with_values(&inputs.iter().collect::<Vec<_>>(), schema)?;
        self.materialize(stream)?;

        let numbered = |(row, field): (usize, &Arc<Field>)| field.as_ref().clone().with_name(format!("c{row}"));
        let numbered = |rows: &Schema| {
            DFSchema::try_from(Schema::new(rows.fields().iter().enumerate().map(numbered).collect::<Fields>()))
                .map_err(from_datafusion)
        };
        let column = |row: &usize| Logical::Column(Column::from_name(format!("c{row}")));
        let (arguments, selected) = places.split_at(written.args.len());
        let called = outcome.planned().call(arguments.iter().map(column).collect());
        let called = selected.iter().try_fold(called, |called, row| when(column(row), called).end());
        let called = compile_with_random(&called.map_err(from_datafusion)?, &numbered(&stream.rows)?, &stream.rows)?;
        let mut builder = ProjectBuilder::of_all(stream);
        let field = Field::new(format!("outcome of {}", outcome.name()), outcome.returns().clone(), true);
        let row = builder.add(called.clone(), Arc::new(field), Role::None);
        let rows = Arc::new(Schema::new(builder.fields));
        let (action, route) = if stream.emit == Emit::Updating {
            let arguments = crate::planner::analytic::over::each_once(&places);
            (Action::KeptResults(KeptResultsStep { arguments: arguments.clone(), call: called }), Route::Key(arguments))
        } else {
            let stage = Stage { transform: Transform::Project(builder.exprs), schema: Arc::clone(&rows) };
            (Action::Transform(vec![stage]), Route::Forward)
        };
        let input = Input { from: stream.base, route };
        stream.base =
            self.step(format!("call {}", outcome.name()), action, vec![input], Arc::clone(&rows), stream.emit);
        (stream.rows, stream.roles, stream.exclusive) = (rows, builder.roles, true);

        let field = Arc::new(Field::new(&call.name, call.expr.get_type(schema).map_err(from_datafusion)?, true));
        let mut builder = ProjectBuilder::of_all(stream);
        let value = value.planned().call(vec![column(&row)]);
        builder.exprs[row] = compile_with_random(&value, &numbered(&stream.rows)?, &stream.rows)?;
        builder.fields[row] = Arc::clone(&field);
        builder.apply(stream);
        stream.columns.push(Place::Row(row));
        let added = DFSchema::from_unqualified_fields([field].into(), Metadata::new());
        added.and_then(|added| schema.join(&added)).map_err(from_datafusion)
    }

    /// Adds the step of a keyed function.
    pub(in crate::planner) fn keyed(
        &mut self,
        plan: &LogicalPlan,
        call: &KeyedCall,
        emit_final: bool,
    ) -> Result<Stream> {
        let mut stream = self.lower_input(plan, &call.input, emit_final)?;
        let (name, keys, columns) = (&call.function.name, call.keys, call.input.schema().fields());
        if stream.emit == Emit::Updating {
            let changing = self.changing(stream.base);
            return Err(Error::unsupported(format!(
                "{name}() over {changing} is not supported: it takes append-only rows"
            ))
            .help("give the GROUP BY before it a window, or read the changes as rows"));
        }
        if self.forgets_after(&stream).is_some() {
            return Err(Error::invalid(format!("Flink's time to live cannot clear the state of {name}()")).help(
                "SET 'state_ttl' instead, which goes by the function's event time, or clear the state with a timer",
            ));
        }
        let (ttl, positions) = (self.longest_ttl(&stream), stream.positions().len());
        self.project_with_positions(&mut stream, columns, positions)?;
        if !matches!(stream.roles[keys], Role::Time | Role::Window(_, Bound::Time)) {
            return Err(Error::invalid(format!(
                "{name}() needs event time, and no watermark covers the first column of its ORDER BY"
            ))
            .help("name the column of WATERMARK FOR, or one that is PROCTIME()"));
        }
        let compared: Vec<usize> = (0..keys).chain(call.order.iter().map(|sort| sort.column)).collect();
        self.replace_by_keys(&mut stream, &compared)?;
        self.materialize(&mut stream)?;
        let by_time = SortColumn { column: keys, descending: false, nulls_first: false };
        let by_arrival = self.with_ties_broken(plan, &stream, &[by_time], Some(Ties::FirstArrival)).split_off(1);
        let spec = KeyedStep {
            function: Arc::clone(&call.function),
            keys,
            order: [call.order.clone(), by_arrival].concat(),
            arguments: (columns.len() - call.function.arguments.len()..columns.len()).collect(),
        };
        let by: Vec<&str> = columns[..keys].iter().map(|key| key.name().as_str()).collect();
        let (called, route) = match keys {
            0 => (name.clone(), Route::Single),
            _ => (format!("{name} by {}", by.join(", ")), Route::Key((0..keys).collect())),
        };
        let rows = Arc::new(plan.schema().as_arrow().clone());
        let input = Input { from: stream.base, route };
        let base = self.step(called, Action::Keyed(Arc::new(spec)), vec![input], Arc::clone(&rows), Emit::Append);
        self.steps[base].expiry = ttl.map(Expiry::Rows);
        let mut results = Stream { retention: ttl.map(Retention::For), ..Stream::of_step(base, rows, Emit::Append) };
        results.roles.last_mut().into_iter().for_each(|role| *role = Role::Time);
        Ok(results)
    }
}

/// The external function that `expr` itself is a call of.
pub(in crate::planner) fn external(expr: &Logical) -> Option<&ScalarFunction> {
    let Logical::ScalarFunction(call) = expr else { return None };
    ScalarFunction::as_external(&call.func)
}
