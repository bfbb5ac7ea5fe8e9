//! Converts the stored tables of a step to the columns, types and key that the step has in a new plan.
//!
//! Each table has one [`Block`] of columns that depends on the query. A migration replaces the block and keeps the rest, so operators
//! restore only one layout.

mod layout;
mod upgrades;

use arrow::array::{ArrayRef, UInt32Array, new_null_array};
use arrow::compute::{CastOptions, cast_with_options, take};
use arrow::datatypes::{DataType, Field, FieldRef, Schema};
use highwater_core::batch::{Batch, batch_of, blank_column, from_arrow, type_name};
use highwater_core::error::{Error, Result};
use highwater_core::state::{Delta, Table};
use highwater_plan::state::tables::{Block, Content, Tables};
use highwater_plan::state::{Migration, StateColumn};
use highwater_plan::{Plan, Step, StepId};
use layout::InputColumns;
use std::sync::Arc;

/// Applies a [`Migration`] to the tables of one step.
pub struct TableMigration<'a> {
    step: &'a Step,
    tables: Tables,
    migration: &'a Migration,
    inputs: Vec<InputMapping<'a>>,
}

/// The stored and the new columns of one input. All indexes count from the first column of that input.
struct InputMapping<'a> {
    stored: &'a [StateColumn],
    stored_key: Vec<usize>,
    new: InputColumns,
    /// For each new column, the stored one that it continues.
    origins: Vec<Option<usize>>,
}

impl<'a> TableMigration<'a> {
    /// Prepares the `migration` of the state that step `id` restores.
    pub fn new(plan: &'a Plan, id: StepId, migration: &'a Migration) -> Result<Self> {
        let step = &plan.steps[id];
        let declaration = plan.declaration(id);
        let stored = &migration.stored;
        let mut origins = migration.columns.iter();
        let mut inputs = Vec::new();
        for input in 0..step.inputs.len() {
            let new = InputColumns::of(plan, step, &declaration.columns, input)?;
            let start = stored.columns.partition_point(|column| column.input < input);
            let end = stored.columns.partition_point(|column| column.input <= input);
            let within_input = |column: usize| (start..end).contains(&column).then(|| column - start);
            inputs.push(InputMapping {
                stored: &stored.columns[start..end],
                stored_key: stored.key.iter().copied().filter_map(within_input).collect(),
                origins: origins.by_ref().take(new.fields.len()).map(|origin| origin.and_then(within_input)).collect(),
                new,
            });
        }
        Ok(TableMigration { step, tables: declaration.tables, migration, inputs })
    }

    /// True if rows move to other key groups, because the key has other columns, another order or other types.
    pub fn changes_key_groups(&self) -> bool {
        self.inputs.iter().any(|input| {
            let stored = input.stored_key.iter().map(|key| (Some(*key), &input.stored[*key].data_type));
            let new = input.new.key.iter().map(|key| (input.origins[*key], input.new.fields[*key].data_type()));
            !stored.eq(new)
        })
    }

    /// Converts the tables of a `stored` delta. Their rows keep their order.
    pub fn apply(&self, stored: Delta) -> Result<Delta> {
        let upgraded = upgrades::upgrade(upgrades::ALL, &self.migration.stored, stored)?;
        upgraded.into_iter().map(|table| self.map_table(table)).collect()
    }

    fn map_table(&self, table: Table) -> Result<Table> {
        let Some(Block { content, input, offset }) = self.tables.block_of(&table.name) else { return Ok(table) };
        let input = &self.inputs[input];
        let stored_width = match content {
            Content::Rows => input.stored.len(),
            Content::NamedRows => table.rows.num_columns(),
            Content::Key => input.stored_key.len(),
        };
        let block = offset..offset + stored_width;
        if block.end > table.rows.num_columns() {
            return Err(Error::corrupt(format!("table \"{}\" has fewer columns than the manifest lists", table.name)));
        }
        let stored = table.rows.project(&Vec::from_iter(block.clone())).map_err(from_arrow)?;
        let (wanted, key): (Vec<usize>, Vec<usize>) = match content {
            Content::Rows | Content::NamedRows => ((0..input.origins.len()).collect(), input.new.key.clone()),
            Content::Key => (input.new.key.clone(), (0..input.new.key.len()).collect()),
        };
        let mapped = wanted.iter().map(|column| input.map_column(*column, content, &stored));
        let (schema, mut columns, count) = table.rows.into_parts();
        let mut fields = schema.fields().to_vec();
        columns.splice(block.clone(), mapped.collect::<Result<Vec<_>>>()?);
        fields.splice(block, wanted.iter().map(|column| nullable(&input.new.fields[*column])));
        for (index, field) in (offset + wanted.len()..columns.len()).zip(layout::derived_fields(self.step, &table.name))
        {
            columns[index] = cast_exactly(&columns[index], field.name(), field.data_type())?;
            fields[index] = nullable(&field);
        }
        let rows = batch_of(Arc::new(Schema::new(fields)), columns, count)?;
        Ok(Table { rows, keys: key.iter().map(|column| offset + column).collect(), ..table })
    }
}

impl InputMapping<'_> {
    /// The values of the new `column` for the `stored` block of a table.
    fn map_column(&self, column: usize, content: Content, stored: &Batch) -> Result<ArrayRef> {
        let field = &self.new.fields[column];
        let values = self.origins[column].and_then(|origin| match content {
            Content::Rows => Some(stored.column(origin)),
            Content::NamedRows => stored.column_by_name(&self.stored[origin].name),
            Content::Key => self.stored_key.iter().position(|key| *key == origin).map(|index| stored.column(index)),
        });
        let rows = stored.num_rows();
        let values = match (values, content) {
            (Some(values), _) => Arc::clone(values),
            (None, Content::NamedRows) if field.is_nullable() => new_null_array(field.data_type(), rows),
            // a blank position is the oldest one, and a backfill replaces other blank values
            (None, Content::NamedRows) => blank_column(field.data_type(), rows)?,
            (None, _) => {
                let missing = || Error::internal(format!("the stored state has no column \"{}\"", field.name()));
                // the earlier rows of a view have NULL in an added column
                let null = || field.is_nullable().then(|| new_null_array(field.data_type(), 1));
                let empty = self.new.empty_state(column)?.or_else(null).ok_or_else(missing)?;
                take(&empty, &UInt32Array::from_value(0, rows), None).map_err(from_arrow)?
            }
        };
        cast_exactly(&values, field.name(), field.data_type())
    }
}

/// The operator checks for NULL when it restores the table.
fn nullable(field: &Field) -> FieldRef {
    Arc::new(field.clone().with_nullable(true))
}

fn cast_exactly(values: &ArrayRef, name: &str, to: &DataType) -> Result<ArrayRef> {
    cast_with_options(values, to, &CastOptions { safe: false, ..CastOptions::default() }).map_err(|error| {
        Error::invalid(format!("a stored value of \"{name}\" cannot be converted to {}: {error}", type_name(to))).help(
            "undo the change of its type or of the setting 'expression_errors', or start with --reprocess beginning",
        )
    })
}
