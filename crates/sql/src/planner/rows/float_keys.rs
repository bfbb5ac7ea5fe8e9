//! Floating-point values that steps group, join or sort by. Steps compare the bytes of keys, so these get one zero and one NaN first.
//! A VARIANT gets its canonical text in the same way.
//!
//! A key that has floats is therefore a column of its own, and the rows keep their values. Where the key is the row's identity, as a
//! PRIMARY KEY is, it takes the place of its column.

use crate::names::values::compile::compile;
use crate::planner::stream::{ProjectBuilder, Role, Stream, called};
use crate::planner::{Planner, unaliased};
use arrow::datatypes::{Field, Schema};
use datafusion_common::{Column, DFSchema};
use datafusion_expr::{Expr as Logical, ExprSchemable, LogicalPlan, Projection};
use highwater_core::error::Result;
use highwater_functions::numeric::floats::{compares_values, has_floats, needs_normalizing, normalized};
use highwater_plan::Old;
use highwater_plan::expr::{Expr, from_datafusion};
use std::sync::Arc;

impl Planner<'_> {
    /// `value`, over `schema`, in the form in which steps can compare it.
    pub(in crate::planner) fn as_key(&self, value: &Logical, schema: &DFSchema) -> Logical {
        let is_irregular = if self.rules.has(Old::RawVariantKeys) { has_floats } else { needs_normalizing };
        if !self.rules.has(Old::RawFloatKeys) && value.get_type(schema).is_ok_and(|of| is_irregular(&of)) {
            return normalized().call(vec![unaliased(value).clone()]);
        }
        value.clone()
    }

    /// `rows` with each column as a key.
    pub(in crate::planner) fn as_keys(&self, rows: &Arc<LogicalPlan>) -> Result<Arc<LogicalPlan>> {
        let columns = rows.schema().columns();
        let keys: Vec<Logical> =
            columns.iter().map(|column| self.as_key(&Logical::Column(column.clone()), rows.schema())).collect();
        if keys.iter().all(|key| key.try_as_col().is_some()) {
            return Ok(Arc::clone(rows));
        }
        let named =
            keys.into_iter().zip(columns).map(|(key, column)| key.alias_qualified(column.relation, column.name));
        Ok(Arc::new(LogicalPlan::Projection(
            Projection::try_new(named.collect(), Arc::clone(rows)).map_err(from_datafusion)?,
        )))
    }

    /// As [`Stream::with_values`], for `values` that are keys or sort keys.
    pub(in crate::planner) fn with_keys(
        &self,
        stream: &mut Stream,
        values: &[&Logical],
        schema: &DFSchema,
    ) -> Result<Vec<usize>> {
        let keys: Vec<Logical> = values.iter().map(|value| self.as_key(value, schema)).collect();
        stream.with_values(&keys.iter().collect::<Vec<_>>(), schema)
    }

    /// The compiled `value`, whose column is `field`, as a key. None if it is one as it is.
    pub(in crate::planner) fn compiled_key(&self, value: &Expr, field: &Field) -> Result<Option<Expr>> {
        let row = Schema::new([Arc::new(field.clone())]);
        let schema = DFSchema::try_from(row.clone()).map_err(from_datafusion)?;
        let key = self.as_key(&Logical::Column(Column::from_name(field.name())), &schema);
        if key.try_as_col().is_some() {
            return Ok(None);
        }
        compile(&key, &schema, &row)?.replace_columns(|_, _| value.clone()).map(Some)
    }

    /// Appends a key for each of the `columns` of the rows that needs one. Returns the column of each key.
    pub(in crate::planner) fn add_keys(&self, stream: &mut Stream, columns: &[usize]) -> Result<Vec<usize>> {
        let mut builder = ProjectBuilder::of_all(stream);
        let mut keys = columns.to_vec();
        for column in &mut keys {
            let field = &stream.rows.fields()[*column];
            if let Some(key) = self.compiled_key(&builder.exprs[*column], field)? {
                let field = called(&key, field);
                *column = builder.add(key, field, Role::None);
            }
        }
        if keys != columns {
            builder.apply(stream);
        }
        Ok(keys)
    }

    /// Replaces the `columns` of the rows by their keys. These have other names, so that no step takes the state of unnormalised rows.
    pub(in crate::planner) fn replace_by_keys(&self, stream: &mut Stream, columns: &[usize]) -> Result<()> {
        let mut builder = ProjectBuilder::of_all(stream);
        for &column in columns {
            if let Some(key) = self.compiled_key(&builder.exprs[column], &builder.fields[column])? {
                builder.fields[column] = called(&key, &builder.fields[column]);
                builder.exprs[column] = key;
            }
        }
        if builder.exprs.iter().any(|value| value.as_column().is_none()) {
            builder.apply(stream);
        }
        Ok(())
    }

    /// Normalises the `arguments` of an aggregate or window `function`, if it compares them.
    pub(in crate::planner) fn normalize_arguments(
        &self,
        function: &str,
        distinct: bool,
        arguments: &mut [Logical],
        schema: &DFSchema,
    ) {
        if let Some(value) = arguments.first_mut()
            && (distinct || compares_values(function))
        {
            *value = self.as_key(value, schema);
        }
    }
}
