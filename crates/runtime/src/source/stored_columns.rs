//! Projects the input rows that a primary has stored onto the columns that its follower reads.

use arrow::array::{Array, ArrayRef, AsArray, ListBuilder, StringBuilder, StructArray};
use arrow::datatypes::{Field, Fields, Schema};
use highwater_connector::Gives;
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::{Error, Result};
use std::sync::Arc;

/// Projects a `stored` batch onto the columns of `schema`. `gives` says whether it has plain rows, upserts or a changelog.
pub(crate) fn project(stored: &Batch, gives: Gives, schema: &Schema) -> Result<Batch> {
    if gives != Gives::Changes {
        let mut indexes = indexes_in(stored.schema_ref().fields(), schema)?;
        indexes.extend((gives == Gives::Upserts).then(|| stored.num_columns() - 1));
        return stored.project(&indexes).map_err(from_arrow);
    }
    let project_column = |column: &ArrayRef| match column.as_struct_opt() {
        Some(side) => project_side(side, schema),
        None => Ok(project_omitted(column, schema)),
    };
    let columns = stored.columns().iter().map(project_column).collect::<Result<Vec<_>>>()?;
    let fields = stored.schema_ref().fields().iter().zip(&columns);
    let fields = fields.map(|(field, column)| Field::new(field.name(), column.data_type().clone(), true));
    batch_of(Arc::new(Schema::new(Fields::from_iter(fields))), columns, stored.num_rows())
}

fn indexes_in(stored: &Fields, schema: &Schema) -> Result<Vec<usize>> {
    let index_of = |name: &String| {
        let missing = || {
            Error::corrupt(format!(
                "the input that the running version has stored for the handover has no column \"{name}\""
            ))
            .help("submit the change with --restart")
        };
        stored.find(name).map(|(index, _)| index).ok_or_else(missing)
    };
    schema.fields().iter().map(|field| index_of(field.name())).collect()
}

/// The rows before or after the changes, with the columns of `schema`.
fn project_side(side: &StructArray, schema: &Schema) -> Result<ArrayRef> {
    let indexes = indexes_in(side.fields(), schema)?;
    let fields = indexes.iter().map(|index| Arc::clone(&side.fields()[*index])).collect();
    let columns = indexes.iter().map(|index| Arc::clone(side.column(*index))).collect();
    let projected = StructArray::try_new_with_length(fields, columns, side.nulls().cloned(), side.len());
    Ok(Arc::new(projected.map_err(from_arrow)?))
}

/// Removes the names that are not in `schema` from each update's list of [unchanged columns](highwater_format::change::OMITTED).
fn project_omitted(omitted: &ArrayRef, schema: &Schema) -> ArrayRef {
    let mut projected = ListBuilder::new(StringBuilder::new());
    for names in omitted.as_list::<i32>().iter() {
        let all = names.iter().flat_map(|names| names.as_string::<i32>().iter().flatten());
        let kept = Vec::from_iter(all.filter(|name| schema.fields().find(name).is_some()).map(Some));
        projected.append_option((!kept.is_empty()).then_some(kept));
    }
    Arc::new(projected.finish())
}
