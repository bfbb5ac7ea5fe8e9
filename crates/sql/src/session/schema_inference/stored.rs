//! The form in which checkpoints store inferred columns.

use super::fields::is_untyped;
use crate::text::create_table::ColumnKind;
use crate::text::create_table::typed::columns_of;
use arrow::datatypes::{DataType, Field};
use highwater_core::batch::variant::{is_variant, variant_type};
use highwater_core::error::Result;
use highwater_format::declared::{DeclaredField, parts, with_precision};
use highwater_plan::{InferredColumns, TypeNode};

/// `fields` as the columns that were inferred from this [`input`](InferredColumns::input).
pub(super) fn inferred_columns(input: &str, fields: &[Field]) -> Result<InferredColumns> {
    Ok(InferredColumns {
        input: input.to_owned(),
        columns: encode(fields)?,
        after_0_4: true,
        options: Default::default(),
    })
}

/// The nodes of each of `fields`, with the types that a table gives them.
pub(super) fn encode(fields: &[Field]) -> Result<Vec<Vec<TypeNode>>> {
    let mut columns = Vec::new();
    for (field, column) in fields.iter().zip(columns_of(fields, true)?) {
        let ColumnKind::Physical { data_type, nullable } = &column.kind else { continue };
        let mut nodes = Vec::new();
        push_nodes(data_type, &column.declared, Some(field), &mut nodes);
        nodes[0].required = !nullable;
        columns.push(nodes);
    }
    Ok(columns)
}

/// `given` is the field that the type was made from.
fn push_nodes(data_type: &DataType, declared: &DeclaredField, given: Option<&Field>, nodes: &mut Vec<TypeNode>) {
    let (kind, size) = match data_type {
        _ if is_variant(data_type) => ("Variant".into(), None),
        DataType::Struct(fields) => ("Struct".into(), Some(fields.len())),
        DataType::List(_) => ("List".into(), None),
        DataType::Map(..) => ("Map".into(), None),
        scalar => (scalar.to_string(), declared.precision.map(usize::from)),
    };
    nodes.push(TypeNode {
        name: declared.name.clone(),
        kind,
        size,
        required: false,
        untyped: given.is_some_and(is_untyped),
    });
    let given = given.map_or(Vec::new(), |given| parts(given.data_type()));
    for (index, (part, declared)) in parts(data_type).into_iter().zip(&declared.parts).enumerate() {
        push_nodes(part.data_type(), declared, given.get(index).map(|part| &***part), nodes);
    }
}

/// The reverse of [`encode`]. None if a type is unknown.
pub(super) fn decode(columns: &[Vec<TypeNode>]) -> Option<Vec<Field>> {
    decode_untyped_as(columns, &variant_type())
}

/// As [`decode`], with `untyped_as` as the type of untyped fields.
pub(super) fn decode_untyped_as(columns: &[Vec<TypeNode>], untyped_as: &DataType) -> Option<Vec<Field>> {
    columns.iter().map(|nodes| next_field(&mut nodes.iter(), untyped_as)).collect()
}

fn next_field(nodes: &mut std::slice::Iter<TypeNode>, untyped_as: &DataType) -> Option<Field> {
    let TypeNode { name, kind, size, required, untyped } = nodes.next()?;
    let field = |data_type| Field::new(name, data_type, !required);
    Some(match (kind.as_str(), *size) {
        ("Variant", _) if *untyped => field(untyped_as.clone()),
        ("Variant", _) => field(variant_type()),
        ("Struct", size) => {
            field(DataType::Struct((0..size?).map(|_| next_field(nodes, untyped_as)).collect::<Option<_>>()?))
        }
        ("List", _) => field(DataType::List(next_field(nodes, untyped_as)?.into())),
        ("Map", _) => Field::new_map(
            name,
            "entries",
            next_field(nodes, untyped_as)?,
            next_field(nodes, untyped_as)?,
            false,
            !required,
        ),
        (scalar, None) => field(scalar.parse().ok()?),
        (time, Some(digits)) => with_precision(field(time.parse().ok()?), digits.try_into().ok()?),
    })
}
