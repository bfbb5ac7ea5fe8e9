//! Decodes messages whose schemas may differ: those with the same schema are decoded together, then the rows are put back in order.

use crate::BadRecord;
use crate::schemas::split_schema_id;
use arrow::array::{Array, BinaryArray, new_null_array};
use arrow::compute::interleave;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{Batch, batch_of};
use std::ops::Range;
use std::sync::Arc;

/// Decodes the `records` in `range` into rows with the columns of `schema`; a record without a value becomes a row of NULL. `decode` is
/// given a schema id and the indexes of its records. The index in its error counts among those. `framed` is true if records begin with a
/// schema id; otherwise the id is 0.
pub(crate) fn decode_grouped(
    records: &BinaryArray,
    range: Range<usize>,
    schema: &SchemaRef,
    framed: bool,
    decode: impl FnMut(u32, &[usize]) -> Result<Batch, BadRecord>,
) -> Result<Batch, BadRecord> {
    let id_of = |record| if framed { split_schema_id(record).map(|(id, _)| id) } else { Ok(0) };
    let rows = decode_by_key(records, range.clone(), schema, id_of, decode);
    rows.map_err(|bad| BadRecord { index: range.start + bad.index, ..bad })
}

/// As [`decode_grouped`], for the records with the indexes `members`, grouped by `key_of`. The index in the error counts among `members`.
pub(crate) fn decode_by_key<'a, K: PartialEq>(
    records: &'a BinaryArray,
    members: impl ExactSizeIterator<Item = usize>,
    schema: &SchemaRef,
    key_of: impl Fn(&'a [u8]) -> Result<K, String>,
    mut decode: impl FnMut(K, &[usize]) -> Result<Batch, BadRecord>,
) -> Result<Batch, BadRecord> {
    let mut groups: Vec<(K, Vec<usize>)> = Vec::new();
    // for each record its group, counted from 1, and its row there; group 0 is one row of NULL
    let mut places = Vec::with_capacity(members.len());
    let mut first_bad = None;
    let required = schema.fields().iter().find(|field| !field.is_nullable());
    for index in members {
        let key = match required {
            _ if records.is_valid(index) => key_of(records.value(index)),
            Some(field) => Err(format!("no value, but column \"{}\" is NOT NULL", field.name())),
            None => {
                places.push((0, 0));
                continue;
            }
        };
        let key = match key {
            Ok(key) => key,
            Err(reason) => {
                first_bad = Some(BadRecord { index: places.len(), reason });
                break;
            }
        };
        let group = groups.iter().position(|(own, _)| *own == key).unwrap_or_else(|| {
            groups.push((key, Vec::new()));
            groups.len() - 1
        });
        places.push((group + 1, groups[group].1.len()));
        groups[group].1.push(index);
    }
    let mut batches = Vec::new();
    for (group, (key, members)) in groups.into_iter().enumerate() {
        match decode(key, &members) {
            Ok(batch) => batches.push(batch),
            Err(bad) => {
                let index = places.iter().position(|place| *place == (group + 1, bad.index)).unwrap_or_default();
                first_bad = first_bad.filter(|first| first.index < index).or(Some(BadRecord { index, ..bad }));
            }
        }
    }
    if let Some(bad) = first_bad {
        return Err(bad);
    }
    if batches.len() == 1 && batches[0].num_rows() == places.len() {
        return Ok(batches.swap_remove(0));
    }
    let column = |column: usize| {
        let null = new_null_array(schema.field(column).data_type(), 1);
        let parts = [&null].into_iter().chain(batches.iter().map(|batch| batch.column(column)));
        interleave(&parts.map(AsRef::as_ref).collect::<Vec<&dyn Array>>(), &places)
    };
    let columns = (0..schema.fields().len()).map(column).collect::<Result<Vec<_>, _>>();
    let columns = columns.map_err(|error| BadRecord { index: 0, reason: crate::reason(&error) })?;
    batch_of(Arc::clone(schema), columns, places.len())
        .map_err(|error| BadRecord { index: 0, reason: error.to_string() })
}

/// The `records` with the indexes `members`, each without its first `skipped` bytes.
pub(crate) fn select(records: &BinaryArray, members: &[usize], skipped: usize) -> BinaryArray {
    if skipped == 0 && members.len() == records.len() {
        return records.clone();
    }
    BinaryArray::from_iter_values(members.iter().map(|index| &records.value(*index)[skipped..]))
}
