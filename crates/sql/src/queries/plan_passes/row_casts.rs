//! Casts of a ROW to one whose fields have other names match fields by position, as in Flink:
//! `CAST(ROW(1, 'a') AS ROW<id INT, name STRING>)`. DataFusion finds fields by name, so the value's fields are renamed first. Rows whose
//! fields have the same names, in any case, are cast by name, except in Flink's dialect.

use crate::names::catalog::Catalog;
use crate::names::spelling::{field_called, map_parts, spelled_type};
use crate::names::values::simplifier::map_expressions;
use arrow::array::{Array, ArrayRef, AsArray, ListArray, MapArray, StructArray};
use arrow::datatypes::{DataType, Field, FieldRef, Fields};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{DFSchema, Result, ScalarValue};
use datafusion_expr::expr::ScalarFunction;
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::{Cast, Expr, ExprSchemable, ScalarUDF};
use highwater_core::batch::opaque::Opaque;
use highwater_format::declared::{DeclaredField, parts};
use highwater_functions::Rowwise;
use highwater_plan::Old;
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

/// As [`RENAMED_BY_POSITION`], also within maps. Both arguments have the same shape.
static SPELLED: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    let types = |arguments: &[DataType]| {
        let names = DeclaredField::of(&Field::new("", arguments[1].clone(), true));
        Ok((arguments.to_vec(), spelled_type(&names, &arguments[0])))
    };
    let values = |columns: &[ArrayRef], given: &DataType| Ok(relabeled(&columns[0], given));
    Rowwise::new("spelled", types, values).transparent().planned()
});

/// `value`, whose type is `given`, as a value of `named`, which differs only in the names of fields.
pub(crate) fn with_names(value: Expr, given: &DataType, named: &DataType) -> Result<Expr> {
    if given == named {
        return Ok(value);
    }
    Ok(SPELLED.call(vec![value, Expr::Literal(ScalarValue::try_from(named)?, None)]))
}

/// The type that a value of `given` needs so that a cast to `wanted` finds its fields by name.
fn matched_type(given: &DataType, wanted: &DataType, catalog: &Catalog) -> DataType {
    let matched = in_case_of(given, wanted);
    let is_needless = renamed(&matched, wanted, false) == renamed(given, wanted, false);
    if is_needless || catalog.casts_as_flink() || catalog.rules.has(Old::LowerCaseFields) {
        given.clone()
    } else {
        matched
    }
}

/// `given` with the names of its fields in the case in which `wanted` has them.
fn in_case_of(given: &DataType, wanted: &DataType) -> DataType {
    map_parts(given, &|position, field| {
        let is_mutual =
            |other: &&FieldRef| field_called(given, other.name()).is_some_and(|own| own.name() == field.name());
        let namesake = field_called(wanted, field.name()).filter(is_mutual);
        let Some(other) = namesake.or_else(|| parts(wanted).get(position).copied()) else { return field };
        let name = namesake.map_or(field.name(), |namesake| namesake.name()).clone();
        let data_type = in_case_of(field.data_type(), other.data_type());
        field.with_name(name).with_data_type(data_type)
    })
}

/// Makes the casts in `plan` match fields by position where the names differ.
pub(super) fn cast_rows_by_position(plan: LogicalPlan, catalog: &Catalog) -> Result<LogicalPlan> {
    map_expressions(plan, |expr: Expr, schema: &DFSchema| {
        expr.transform_up(|part| {
            let Expr::Cast(cast) = &part else { return Ok(Transformed::no(part)) };
            let wanted = cast.field.data_type();
            match wanted.is_nested().then(|| cast.expr.get_type(schema)).transpose()? {
                Some(given)
                    if renamed(&matched_type(&given, wanted, catalog), wanted, catalog.casts_as_flink()) != given =>
                {
                    cast_row(cast.expr.as_ref().clone(), &given, wanted, catalog).map(Transformed::yes)
                }
                _ => Ok(Transformed::no(part)),
            }
        })
    })
}

/// Casts `value`, which has type `given`, to `wanted`.
pub(crate) fn cast_row(value: Expr, given: &DataType, wanted: &DataType, catalog: &Catalog) -> Result<Expr> {
    let matched = matched_type(given, wanted, catalog);
    let value = with_names(value, given, &matched)?;
    let given = &matched;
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
        DataType::Map(entry, is_sorted) => {
            let (_, offsets, entries, nulls, _) = values.as_map().clone().into_parts();
            let entries = relabeled(&(Arc::new(entries) as ArrayRef), entry.data_type());
            Arc::new(MapArray::new(Arc::clone(entry), offsets, entries.as_struct().clone(), nulls, *is_sorted))
        }
        _ => Arc::clone(values),
    }
}
