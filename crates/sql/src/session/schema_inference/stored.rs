//! The form in which checkpoints store inferred columns.

use crate::text::create_table::ColumnKind;
use crate::text::create_table::typed::{columns_of, with_precision};
use arrow::datatypes::{DataType, Field};
use highwater_core::batch::variant::{is_variant, variant_type};
use highwater_core::error::Result;
use highwater_format::declared::{DeclaredField, parts};
use highwater_plan::TypeNode;

/// The nodes of each of `fields`, with the types that a table gives them.
pub(super) fn encode(fields: &[Field]) -> Result<Vec<Vec<TypeNode>>> {
    let mut columns = Vec::new();
    for column in columns_of(fields, true)? {
        let ColumnKind::Physical { data_type, nullable } = &column.kind else { continue };
        let mut nodes = Vec::new();
        push_nodes(data_type, &column.declared, &mut nodes);
        nodes[0].required = !nullable;
        columns.push(nodes);
    }
    Ok(columns)
}

fn push_nodes(data_type: &DataType, declared: &DeclaredField, nodes: &mut Vec<TypeNode>) {
    let (kind, size) = match data_type {
        _ if is_variant(data_type) => ("Variant".into(), None),
        DataType::Struct(fields) => ("Struct".into(), Some(fields.len())),
        DataType::List(_) => ("List".into(), None),
        DataType::Map(..) => ("Map".into(), None),
        scalar => (scalar.to_string(), declared.precision.map(usize::from)),
    };
    nodes.push(TypeNode { name: declared.name.clone(), kind, size, required: false });
    for (part, declared) in parts(data_type).into_iter().zip(&declared.parts) {
        push_nodes(part.data_type(), declared, nodes);
    }
}

/// The reverse of [`encode`]. None if a type is unknown.
pub(super) fn decode(columns: &[Vec<TypeNode>]) -> Option<Vec<Field>> {
    columns.iter().map(|nodes| next_field(&mut nodes.iter())).collect()
}

fn next_field(nodes: &mut std::slice::Iter<TypeNode>) -> Option<Field> {
    let TypeNode { name, kind, size, required } = nodes.next()?;
    let field = |data_type| Field::new(name, data_type, !required);
    Some(match (kind.as_str(), *size) {
        ("Variant", _) => field(variant_type()),
        ("Struct", size) => field(DataType::Struct((0..size?).map(|_| next_field(nodes)).collect::<Option<_>>()?)),
        ("List", _) => field(DataType::List(next_field(nodes)?.into())),
        ("Map", _) => Field::new_map(name, "entries", next_field(nodes)?, next_field(nodes)?, false, !required),
        (scalar, None) => field(scalar.parse().ok()?),
        (time, Some(digits)) => with_precision(field(time.parse().ok()?), digits.try_into().ok()?),
    })
}
