//! Rows that are written in the query: `VALUES`, and the single row of a SELECT without FROM.

use crate::names::values::compile::compile;
use crate::planner::Planner;
use crate::planner::requirements::Carry;
use crate::planner::stream::{PositionOf, Role, Stream};
use arrow::array::{Array, ArrayRef, new_empty_array};
use arrow::compute::{cast, concat};
use arrow::datatypes::{Fields, Schema, SchemaRef};
use datafusion_common::DFSchema;
use datafusion_expr::Expr as Logical;
use highwater_connector::values::Values;
use highwater_core::batch::event_time_type;
use highwater_core::batch::{batch_of, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_plan::expr::Expr;
use highwater_plan::{Action, BadRecords, Emit, Position, SourceStep};
use std::sync::Arc;

impl Planner<'_> {
    /// Adds a source of `rows`, which are evaluated now.
    ///
    /// Its timestamps are event time without a watermark. The rows end together, so none is late and windows close at the end.
    pub(in crate::planner) fn values(&mut self, schema: SchemaRef, rows: &[Vec<Logical>]) -> Result<Stream> {
        let (nothing, no_columns) = (Arc::new(Schema::empty()), DFSchema::empty());
        let one_row = batch_of(Arc::clone(&nothing), Vec::new(), 1)?;
        let column = |index: usize| -> Result<ArrayRef> {
            if rows.is_empty() {
                return Ok(new_empty_array(schema.field(index).data_type()));
            }
            let value = |row: &Vec<Logical>| -> Result<ArrayRef> {
                let value = compile(&row[index], &no_columns, &nothing)?.evaluate(&one_row);
                let value = value.map_err(|error| Error::invalid(error.to_string()))?;
                cast(&value, schema.field(index).data_type()).map_err(from_arrow)
            };
            let values = rows.iter().map(value).collect::<Result<Vec<_>>>()?;
            let values: Vec<&dyn Array> = values.iter().map(AsRef::as_ref).collect();
            concat(&values).map_err(from_arrow)
        };
        let columns = (0..schema.fields().len()).map(column).collect::<Result<Vec<_>>>()?;
        let rows = batch_of(Arc::clone(&schema), columns, rows.len())?;
        let columns = schema.fields().iter().enumerate().map(|(index, field)| Expr::column(field.name(), index));
        let positions = self.query.context.carry != Carry::Nothing;
        let action = Action::Source(SourceStep {
            table: "values".into(),
            first_name: None,
            connector: "values".into(),
            source: Arc::new(Values::new(rows)?),
            columns: columns.collect(),
            positions,
            format_options: Vec::new(),
            in_sequence: false,
            place: false,
            key: Vec::new(),
            time: None,
            idle_timeout: self.env.settings.idle_timeout,
            when_all_idle: self.env.settings.when_all_idle,
            max_future: self.env.settings.max_future,
            bad: BadRecords::default(),
        });
        let fields = schema.fields().iter().cloned().chain(positions.then(Position::field));
        let schema = Arc::new(Schema::new(fields.collect::<Fields>()));
        let base = self.step("source values".into(), action, Vec::new(), Arc::clone(&schema), Emit::Append);
        let mut stream = Stream::of_step(base, schema, Emit::Append);
        for (role, field) in stream.roles.iter_mut().zip(stream.rows.fields()) {
            if *field.data_type() == event_time_type() {
                *role = Role::Time;
            }
        }
        if positions {
            stream.roles[stream.columns.len() - 1] = Role::Position(PositionOf::Row);
            stream.hide_positions();
        }
        Ok(stream)
    }
}
