//! Schema ids in the headers of a record, where Confluent's serializers may put them instead of before its key and its value.
//!
//! A header has the bytes that the prefix would have, so formats get it as a prefix.

use crate::consume::Record;
use arrow::array::{Array, AsArray, BooleanArray, MapArray};
use arrow::buffer::OffsetBuffer;
use arrow::compute::filter;
use arrow::datatypes::DataType;
use highwater_core::batch::from_arrow;
use highwater_core::error::{Error, Result};
use std::borrow::Cow;

/// The names of the headers.
pub(super) const KEY_HEADER: &str = "__key_schema_id";
pub(super) const VALUE_HEADER: &str = "__value_schema_id";

/// `part`, which is the key or the value of `record`, behind the last header called `header`, if there is one.
pub(super) fn with_prefix<'a>(part: &'a [u8], record: &Record, header: Option<&str>) -> Cow<'a, [u8]> {
    let find = |header: &str| record.headers().filter(|(name, _)| name.to_bytes() == header.as_bytes()).last()?.1;
    header.and_then(find).map_or(Cow::Borrowed(part), |id| Cow::Owned([id, part].concat()))
}

/// `headers` without those called one of `names`. A header that was copied from another record would win over the prefix that is written.
pub(super) fn remove_headers(headers: MapArray, names: &[&str]) -> Result<MapArray> {
    let is_kept = |name: Option<&str>| Some(!names.contains(&name.unwrap_or_default()));
    let kept: BooleanArray = headers.keys().as_string::<i32>().iter().map(is_kept).collect();
    if kept.false_count() == 0 {
        return Ok(headers);
    }
    let DataType::Map(field, ordered) = headers.data_type() else { return Err(Error::internal("headers are a map")) };
    let count = |ends: &[i32]| kept.slice(ends[0] as usize, (ends[1] - ends[0]) as usize).true_count();
    let offsets = OffsetBuffer::from_lengths(headers.value_offsets().windows(2).map(count));
    // the entries of a sliced map include those of other rows
    let first = headers.value_offsets()[0] as usize;
    let rest = kept.len() - first;
    let entries = filter(&headers.entries().slice(first, rest), &kept.slice(first, rest)).map_err(from_arrow)?;
    MapArray::try_new(field.clone(), offsets, entries.as_struct().clone(), headers.nulls().cloned(), *ordered)
        .map_err(from_arrow)
}
