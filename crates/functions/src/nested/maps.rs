//! Flink's functions of maps, and those that take both arrays and maps. A key is in a map once: the last value that it is given counts.

use super::lists::{Lists, common_element_type, comparable};
use crate::json_text::variants;
use crate::rowwise::{Rowwise, type_mismatch};
use arrow::array::{Array, ArrayRef, AsArray, Int32Array, MapArray, StructArray, UInt32Array};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::{concat, is_null, nullif, take};
use arrow::datatypes::{DataType, Field, Fields, Int64Type};
use arrow::row::Row;
use datafusion_common::{Result, exec_datafusion_err, exec_err};
use datafusion_expr::ScalarUDF;
use highwater_core::batch::opaque::Opaque;
use std::collections::HashMap;
use std::sync::Arc;

/// Functions that are the same in both dialects.
pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    vec![
        map_from_arrays(),
        Rowwise::new("map_from_entries", entry_types, from_entries)
            .documented(
                "map_from_entries(entries)",
                "A map of an array whose elements are ROWs of a key and a value.",
                "map_from_entries(ARRAY[ROW('a', 2)])['a'] = 2",
            )
            .planned(),
        Rowwise::new("map_union", same_map, union)
            .documented(
                "map_union(map, …)",
                "The entries of all maps. Where several have a key, the value of the last one counts.",
                "map_union(MAP['a', 1], MAP['a', 2])['a'] = 2",
            )
            .planned(),
    ]
}

fn map_from_arrays() -> Arc<ScalarUDF> {
    Rowwise::new("map_from_arrays", arrays, from_arrays)
        .documented(
            "map_from_arrays(keys, values)",
            "A map of the keys in one array to the values in another of the same length.",
            "map_from_arrays(ARRAY['a'], ARRAY[2])['a'] = 2",
        )
        .planned()
}

/// `cardinality`, whose result has no sign in DataFusion, and which counts the elements of nested arrays there.
pub(crate) fn of_flink() -> Vec<Arc<ScalarUDF>> {
    let types = |arguments: &[DataType]| match arguments {
        [DataType::List(_) | DataType::Map(..) | DataType::Null] => Ok((arguments.to_vec(), DataType::Int32)),
        _ => type_mismatch("cardinality", arguments),
    };
    vec![
        Rowwise::new("cardinality", types, |columns, _| Ok(lengths(&columns[0])))
            .documented(
                "cardinality(array | map)",
                "The number of elements of an array, or of entries of a map.",
                "cardinality(ARRAY[1, 2, 3]) = 3",
            )
            .planned(),
    ]
}

/// The hidden function `name`, to which `a[i]` or `MAP[key, value]` is rewritten.
pub(crate) fn hidden(name: &str) -> Option<Arc<ScalarUDF>> {
    match name {
        "item" => Some(Rowwise::new("item", item_types, item).partial().planned()),
        "map_from_arrays" => Some(map_from_arrays()),
        _ => None,
    }
}

fn entry(key: DataType, value: DataType) -> Fields {
    Fields::from(vec![Field::new("key", key, false), Field::new("value", value, true)])
}

/// A MAP as CREATE TABLE declares it.
pub(crate) fn map_of(key: DataType, value: DataType) -> DataType {
    DataType::Map(Arc::new(Field::new("entries", DataType::Struct(entry(key, value)), false)), false)
}

/// The types of the keys and values of a map.
fn types_in(map: &DataType) -> Option<(DataType, DataType)> {
    let DataType::Map(entries, _) = map else { return None };
    let DataType::Struct(fields) = entries.data_type() else { return None };
    Some((fields.first()?.data_type().clone(), fields.get(1)?.data_type().clone()))
}

fn arrays(arguments: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    match arguments {
        [DataType::List(keys), DataType::List(values)] => {
            let (key, value) = (keys.data_type().clone(), values.data_type().clone());
            Ok((
                vec![DataType::new_list(key.clone(), true), DataType::new_list(value.clone(), true)],
                map_of(key, value),
            ))
        }
        _ => type_mismatch("map_from_arrays", arguments),
    }
}

fn entry_types(arguments: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    if let [DataType::List(entry)] = arguments
        && let DataType::Struct(fields) = entry.data_type()
        && let [key, value] = &fields[..]
    {
        return Ok((arguments.to_vec(), map_of(key.data_type().clone(), value.data_type().clone())));
    }
    type_mismatch("map_from_entries", arguments)
}

fn same_map(arguments: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    let mut known: Option<(DataType, DataType)> = None;
    for map in arguments {
        let types = types_in(map).and_then(|(key, value)| match &known {
            Some(others) => Some((common_element_type(&others.0, &key)?, common_element_type(&others.1, &value)?)),
            None => Some((key, value)),
        });
        known = Some(types.map_or_else(|| type_mismatch("map_union", arguments), Ok)?);
    }
    let Some((key, value)) = known else { return type_mismatch("map_union", arguments) };
    let map = map_of(key, value);
    Ok((vec![map.clone(); arguments.len()], map))
}

fn lengths(column: &ArrayRef) -> ArrayRef {
    let (offsets, nulls) = match column.data_type() {
        DataType::List(_) => (column.as_list::<i32>().value_offsets(), column.nulls()),
        DataType::Map(..) => (column.as_map().value_offsets(), column.nulls()),
        _ => return Arc::new(Int32Array::new_null(column.len())),
    };
    let lengths: Vec<i32> = offsets.windows(2).map(|ends| ends[1] - ends[0]).collect();
    Arc::new(Int32Array::new(lengths.into(), nulls.cloned()))
}

/// Makes a column of maps from the keys and values at the places that `choose` adds for a row. A row is NULL if it returns None.
fn build(
    keys: &ArrayRef,
    values: &ArrayRef,
    rows: usize,
    given: &DataType,
    mut choose: impl FnMut(usize, &mut Vec<(u32, u32)>) -> Result<Option<()>>,
) -> Result<ArrayRef> {
    let DataType::Map(entries, ordered) = given else { return exec_err!("{given} is not a map") };
    let DataType::Struct(fields) = entries.data_type() else { return exec_err!("{given} has no entries") };
    let compared = comparable(keys)?;
    let (mut chosen, mut ends, mut there) = (Vec::new(), vec![0], Vec::with_capacity(rows));
    let (mut row_entries, mut known): (Vec<(u32, u32)>, HashMap<Row, usize>) = (Vec::new(), HashMap::new());
    for row in 0..rows {
        row_entries.clear();
        known.clear();
        there.push(choose(row, &mut row_entries)?.is_some());
        for (key, value) in &row_entries {
            if keys.is_null(*key as usize) {
                return exec_err!("a key of a map is NULL: leave out such keys, or replace them by coalesce(…)");
            }
            match known.get(&compared.row(*key as usize)) {
                Some(&at) => chosen[at] = (*key, *value),
                None => {
                    known.insert(compared.row(*key as usize), chosen.len());
                    chosen.push((*key, *value));
                }
            }
        }
        let end = i32::try_from(chosen.len());
        ends.push(end.map_err(|_| exec_datafusion_err!("the maps of a batch have more than {} entries", i32::MAX))?);
    }
    let (key_places, value_places): (Vec<u32>, Vec<u32>) = chosen.into_iter().unzip();
    let columns =
        vec![take(keys, &UInt32Array::from(key_places), None)?, take(values, &UInt32Array::from(value_places), None)?];
    let entries_column = StructArray::try_new(fields.clone(), columns, None)?;
    let (offsets, nulls) = (OffsetBuffer::new(ends.into()), Some(NullBuffer::from(there)));
    Ok(Arc::new(MapArray::try_new(Arc::clone(entries), offsets, entries_column, nulls, *ordered)?))
}

fn from_arrays(columns: &[ArrayRef], given: &DataType) -> Result<ArrayRef> {
    let (keys, values) = (Lists::new(&columns[0]), Lists::new(&columns[1]));
    build(&keys.values, &values.values, columns[0].len(), given, |row, chosen| {
        let (Some(keys), Some(values)) = (keys.row(row), values.row(row)) else { return Ok(None) };
        if keys.len() != values.len() {
            return exec_err!("map_from_arrays: there are {} keys, but {} values", keys.len(), values.len());
        }
        chosen.extend(keys.zip(values).map(|(key, value)| (key as u32, value as u32)));
        Ok(Some(()))
    })
}

fn from_entries(columns: &[ArrayRef], given: &DataType) -> Result<ArrayRef> {
    let lists = Lists::new(&columns[0]);
    let entries = lists.values.as_struct();
    let keys = nullif(entries.column(0), &is_null(entries)?)?;
    build(&keys, entries.column(1), columns[0].len(), given, |row, chosen| {
        Ok(lists.row(row).map(|places| chosen.extend(places.map(|place| (place as u32, place as u32)))))
    })
}

fn union(columns: &[ArrayRef], given: &DataType) -> Result<ArrayRef> {
    let maps: Vec<&MapArray> = columns.iter().map(|column| column.as_map()).collect();
    let keys: Vec<&dyn Array> = maps.iter().map(|map| map.keys().as_ref()).collect();
    let values: Vec<&dyn Array> = maps.iter().map(|map| map.values().as_ref()).collect();
    build(&concat(&keys)?, &concat(&values)?, columns[0].len(), given, |row, chosen| {
        let mut first = 0;
        for map in &maps {
            if map.is_null(row) {
                chosen.clear();
                return Ok(None);
            }
            let offsets = map.value_offsets();
            chosen.extend((first + offsets[row] as u32..first + offsets[row + 1] as u32).map(|place| (place, place)));
            first += map.keys().len() as u32;
        }
        Ok(Some(()))
    })
}

fn item_types(arguments: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    match arguments {
        [DataType::List(element), position] if position.is_integer() || position.is_null() => {
            Ok((vec![arguments[0].clone(), DataType::Int64], element.data_type().clone()))
        }
        [variant, key] if Opaque::of(variant) == Some(Opaque::Variant) && (key.is_integer() || key.is_string()) => {
            Ok((vec![variant.clone(), if key.is_string() { DataType::Utf8 } else { DataType::Int64 }], variant.clone()))
        }
        [map, key] if let Some((of, value)) = types_in(map) => match common_element_type(&of, key) {
            Some(common_element_type) => {
                Ok((vec![map_of(common_element_type.clone(), value.clone()), common_element_type], value))
            }
            None => type_mismatch("item", arguments),
        },
        _ => type_mismatch("item", arguments),
    }
}

/// The element of an array at a position, from 1, or the value of a key in a map; NULL if there is none.
fn item(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    if Opaque::of(columns[0].data_type()).is_some() {
        return variants::item(&columns[0], &columns[1]);
    }
    let rows = columns[0].len();
    if let DataType::Map(..) = columns[0].data_type() {
        let maps = columns[0].as_map();
        let entries = Lists::of(maps.value_offsets(), maps.keys(), maps.nulls());
        let first = maps.value_offsets()[0] as usize;
        let (keys, wanted) = (comparable(&entries.values)?, comparable(&columns[1])?);
        let find = |row: usize| {
            let place = entries.row(row)?.find(|place| keys.row(*place) == wanted.row(row));
            place.map(|place| (first + place) as u32)
        };
        return Ok(take(maps.values(), &(0..rows).map(find).collect::<UInt32Array>(), None)?);
    }
    let lists = Lists::new(&columns[0]);
    let positions = columns[1].as_primitive::<Int64Type>();
    let find = |row: usize| {
        let mut elements = lists.row(row).filter(|_| positions.is_valid(row))?;
        let index = usize::try_from(positions.value(row)).ok()?.checked_sub(1)?;
        elements.nth(index).map(|place| place as u32)
    };
    Ok(take(&lists.values, &(0..rows).map(find).collect::<UInt32Array>(), None)?)
}
