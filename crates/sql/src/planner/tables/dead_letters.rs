//! Dead letters: bad records as rows, from the source that could not read them to the table that takes them.

use crate::names::values::compile::compile;
use crate::planner::Planner;
use crate::planner::stream::Stream;
use arrow::datatypes::{FieldRef, Fields, Schema};
use datafusion_common::{Column, DFSchema};
use datafusion_expr::{Expr as Logical, TryCast};
use highwater_connector as connector;
use highwater_connector::bad::{DEAD_LETTER, RECORD_METADATA};
use highwater_core::error::{Error, Result, nearest};
use highwater_plan::expr::from_datafusion;
use highwater_plan::{Action, Emit, Input, Route, Stage, StepId, Transform, type_name};
use std::sync::Arc;

/// A route for dead letters, from a source to a table.
pub(crate) struct DeadLetters {
    /// The step of the source.
    pub from: StepId,
    /// The name of the table that takes them.
    pub into: String,
}

impl Planner<'_> {
    /// The dead letters of source step `from`, in the columns of `table`.
    pub fn dead_letters(&mut self, from: StepId, table: &connector::Table) -> Result<Stream> {
        let wanted = (0..table.schema.fields().len()).map(|column| letter_field(table, column));
        let wanted = wanted.collect::<Result<Vec<_>>>()?;
        let metadata = RECORD_METADATA.fields().iter().filter(|field| wanted.contains(field));
        let rows = Arc::new(Schema::new(DEAD_LETTER.fields().iter().chain(metadata).cloned().collect::<Fields>()));
        let letter = DFSchema::try_from(Arc::clone(&rows)).map_err(from_datafusion)?;
        let column = |(given, field): (&FieldRef, &FieldRef)| {
            let name = given.name();
            let (have, want) = (given.data_type(), field.data_type());
            if !arrow::compute::can_cast_types(have, want) {
                let (have, want) = (type_name(have), type_name(want));
                return Err(Error::invalid(format!(
                    "table \"{}\": '{name}' of a dead letter is {have}, not {want}",
                    table.name
                )));
            }
            // a record that is no valid text is NULL in a text column
            let value =
                Logical::TryCast(TryCast::new(Box::new(Logical::Column(Column::from_name(name))), want.clone()));
            compile(&value, &letter, &rows)
        };
        let columns = wanted.iter().zip(table.schema.fields()).map(column).collect::<Result<Vec<_>>>()?;
        let source = self.steps[from].name.replacen("source ", "", 1);
        let forward = |from| vec![Input { from, route: Route::Forward }];
        let name = format!("dead letters of {source}");
        let dead_letters = self.step(name.clone(), Action::DeadLetters, forward(from), rows, Emit::Append);
        let nullable = table.schema.fields().iter().map(|field| Arc::new(field.as_ref().clone().with_nullable(true)));
        let schema = Arc::new(Schema::new(nullable.collect::<Fields>()));
        let stage = Stage { transform: Transform::Project(columns), schema: Arc::clone(&schema) };
        let base = self.step(
            format!("{name} for {}", table.name),
            Action::Transform(vec![stage]),
            forward(dead_letters),
            Arc::clone(&schema),
            Emit::Append,
        );
        Ok(Stream::of_step(base, schema, Emit::Append))
    }
}

/// The field of a dead letter that `column` of `table` takes: the one of its name, or else of the metadata that it is written as.
fn letter_field(table: &connector::Table, column: usize) -> Result<FieldRef> {
    let name = table.schema.field(column).name();
    let all = || DEAD_LETTER.fields().iter().chain(RECORD_METADATA.fields());
    let find = |name: &str| all().find(|field| field.name() == name).cloned();
    find(name).or_else(|| find(table.metadata.get(&column)?.spec.name)).ok_or_else(|| {
        let names: Vec<&str> = all().map(|field| field.name().as_str()).collect();
        let error = Error::invalid(format!("table \"{}\": a dead letter has no '{name}'", table.name));
        match nearest(name, names.iter().copied()) {
            Some(near) => error.help(format!("did you mean '{near}'?")),
            None => error.help(format!("a dead letter has {}", names.join(", "))),
        }
    })
}
