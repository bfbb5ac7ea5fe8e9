//! Casts of a ROW to one whose fields have other names match fields by position, as in Flink:
//! `CAST(ROW(1, 'a') AS ROW<id INT, name STRING>)`. DataFusion finds fields by name, so the value's fields are renamed first. Rows whose
//! fields have the same names are cast by name, except in Flink's dialect.

use crate::names::catalog::Catalog;
use crate::names::values::simplifier::map_expressions;
use arrow::array::{Array, ArrayRef, AsArray, ListArray, StructArray};
use arrow::datatypes::{DataType, Field, FieldRef, Fields};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{DFSchema, Result, ScalarValue};
use datafusion_expr::expr::ScalarFunction;
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::{Cast, Expr, ExprSchemable, ScalarUDF};
use highwater_functions::Rowwise;
use highwater_functions::opaque::Opaque;
use highwater_plan::expr::tree::Tree;
use std::sync::{Arc, LazyLock};

/// A function that returns its first argument, with the names of fields that the type of the second one has.
static RENAMED: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    let types = |arguments: &[DataType]| Ok((arguments.to_vec(), renamed(&arguments[0], &arguments[1], false)));
    let values = |columns: &[ArrayRef], given: &DataType| Ok(relabeled(&columns[0], given));
    Rowwise::new("renamed", types, values).transparent().planned()
});

/// As [`RENAMED`], also where the second argument has the same names in another order.
static RENAMED_BY_POSITION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    let types = |arguments: &[DataType]| Ok((arguments.to_vec(), renamed(&arguments[0], &arguments[1], true)));
    let values = |columns: &[ArrayRef], given: &DataType| Ok(relabeled(&columns[0], given));
    Rowwise::new("by_position", types, values).transparent().planned()
});

/// Makes the casts in `plan` match fields by position where the names differ.
pub(super) fn cast_rows_by_position(plan: LogicalPlan, catalog: &Catalog) -> Result<LogicalPlan> {
    map_expressions(plan, |expr: Expr, schema: &DFSchema| {
        expr.transform_up(|part| {
            let Expr::Cast(cast) = &part else { return Ok(Transformed::no(part)) };
            let wanted = cast.field.data_type();
            match wanted.is_nested().then(|| cast.expr.get_type(schema)).transpose()? {
                Some(given) if renamed(&given, wanted, catalog.casts_as_flink()) != given => {
                    cast_row(cast.expr.as_ref().clone(), &given, wanted, catalog).map(Transformed::yes)
                }
                _ => Ok(Transformed::no(part)),
            }
        })
    })
}

/// Casts `value`, which has type `given`, to `wanted`.
pub(crate) fn cast_row(value: Expr, given: &DataType, wanted: &DataType, catalog: &Catalog) -> Result<Expr> {
    let with_names = renamed(given, wanted, catalog.casts_as_flink());
    let function = if with_names == renamed(given, wanted, false) { &RENAMED } else { &RENAMED_BY_POSITION };
    let value = match with_names == *given {
        true => value,
        false => {
            let names = Expr::Literal(ScalarValue::try_from(wanted)?, None);
            Expr::ScalarFunction(ScalarFunction::new_udf(Arc::clone(function), vec![value, names]))
        }
    };
    Ok(Expr::Cast(Cast::new(Box::new(value), wanted.clone())))
}

/// The type `given` with the names of the fields of `wanted`, as far as both have as many. Where the names are the same ones they stay,
/// unless fields go `by_position` in any case.
fn renamed(given: &DataType, wanted: &DataType, by_position: bool) -> DataType {
    match (given, wanted) {
        (DataType::Struct(own), DataType::Struct(others))
            if own.len() == others.len() && Opaque::of(given).or(Opaque::of(wanted)).is_none() =>
        {
            let by_name =
                !by_position && others.iter().all(|other| own.iter().any(|field| field.name() == other.name()));
            let matched = |place: usize, field: &Field| match by_name {
                true => others.iter().find(|other| other.name() == field.name()).unwrap_or(&others[place]),
                false => &others[place],
            };
            let fields = own.iter().enumerate().map(|(place, field)| {
                let other = matched(place, field);
                Arc::new(Field::new(
                    other.name(),
                    renamed(field.data_type(), other.data_type(), by_position),
                    field.is_nullable(),
                ))
            });
            DataType::Struct(fields.collect::<Fields>())
        }
        (DataType::List(own), DataType::List(other)) => {
            let element = own.as_ref().clone().with_data_type(renamed(own.data_type(), other.data_type(), by_position));
            DataType::List(FieldRef::new(element))
        }
        _ => given.clone(),
    }
}

/// `values` with the names of `given`, whose types are the same otherwise.
fn relabeled(values: &ArrayRef, given: &DataType) -> ArrayRef {
    match given {
        DataType::Struct(fields) if !fields.is_empty() => {
            let rows = values.as_struct();
            let columns = rows.columns().iter().zip(fields);
            let columns = columns.map(|(column, field)| relabeled(column, field.data_type())).collect();
            Arc::new(StructArray::new(fields.clone(), columns, rows.nulls().cloned()))
        }
        DataType::List(element) => {
            let lists = values.as_list::<i32>();
            let elements = relabeled(lists.values(), element.data_type());
            let (offsets, nulls) = (lists.offsets().clone(), lists.nulls().cloned());
            Arc::new(ListArray::new(Arc::clone(element), offsets, elements, nulls))
        }
        _ => Arc::clone(values),
    }
}
