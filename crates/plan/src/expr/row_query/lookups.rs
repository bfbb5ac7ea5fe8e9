//! Calls that look up an index, a range or a key in a large value of their row, once for each element of a row query.
//!
//! The function is still called, so that it alone decides about NULL and the dialect's rules. But it gets a *narrowed* container, with
//! only the entries that decide its result, and keys that fit that container.

use crate::expr::{Expr, ScalarFunction};
use arrow::array::{Array, ArrayRef, AsArray, Int64Array, ListArray, MapArray, RecordBatch, StringArray, UInt32Array};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::take;
use arrow::datatypes::{DataType, FieldRef, Int64Type, Schema, UInt32Type};
use arrow::row::{RowConverter, Rows, SortField};
use datafusion_common::{Result, ScalarValue};
use datafusion_expr::ColumnarValue;
use datafusion_physical_expr::expressions::{Column, Literal};
use datafusion_physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use highwater_core::batch::opaque::Opaque;
use highwater_core::batch::variant::{is_variant, json_texts};
use highwater_format::json_scan::{Scanner, unquoted};
use std::collections::HashMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Range;
use std::sync::Arc;

type Physical = Arc<dyn PhysicalExpr>;

/// The built-in functions whose first argument can be narrowed.
const FUNCTIONS: [&str; 9] = [
    "array_contains",
    "array_element",
    "array_has",
    "array_slice",
    "item",
    "json_get",
    "json_get_text",
    "json_subscript",
    "map_extract",
];

/// A call of one of the [`FUNCTIONS`] over narrowed containers.
#[derive(Debug, Clone)]
pub(super) struct Lookup {
    /// The call, with a column for each argument.
    call: Physical,
    result: FieldRef,
    /// The container of each owner.
    containers: ArrayRef,
    index: Arc<Index>,
    /// The index of the owner, then the arguments after the container.
    operands: Vec<Physical>,
}

impl Lookup {
    /// The arguments of `part`, if it calls one of the [`FUNCTIONS`].
    pub fn operands(part: &Expr) -> Option<Vec<Expr>> {
        let call = part.0.downcast_ref::<ScalarFunctionExpr>()?;
        let is_built_in = call.fun().inner().downcast_ref::<ScalarFunction>().is_none();
        (is_built_in && FUNCTIONS.contains(&call.name())).then(|| call.args().iter().cloned().map(Expr).collect())
    }

    /// The lookup for `part`, a call over `schema`. None if containers or keys of these types cannot be narrowed.
    pub fn plan(part: &Expr, schema: &Schema, containers: ArrayRef, owner: Expr, keys: Vec<Expr>) -> Option<Expr> {
        let call = part.0.downcast_ref::<ScalarFunctionExpr>()?;
        let index = Arc::new(Index::new(call, schema, &containers)?);
        let columns = (0..call.args().len()).map(|index| Arc::new(Column::new("", index)) as Physical);
        Some(Expr(Arc::new(Lookup {
            call: Arc::clone(&part.0).with_new_children(columns.collect()).ok()?,
            result: call.return_field(schema).ok()?,
            containers,
            index,
            operands: [owner].into_iter().chain(keys).map(|operand| operand.0).collect(),
        })))
    }

    /// Replaces the owners in the first of `columns` by their narrowed containers, and adapts the keys in the others.
    fn narrow(&self, columns: &mut [ArrayRef]) -> Result<()> {
        let owners = Vec::from_iter(columns[0].as_primitive::<UInt32Type>().values().iter().map(|row| *row as usize));
        columns[0] = match self.index.as_ref() {
            Index::Elements => self.narrow_to_elements(&owners, &mut columns[1])?,
            Index::Slices => self.narrow_to_slices(&owners, &mut columns[1..])?,
            Index::Sorted(sorted) => self.narrow_to_matches(&owners, sorted, &columns[1])?,
            Index::JsonMembers(objects) => {
                let object = |(owner, key): (&usize, Option<&str>)| {
                    format!("{{{}}}", key.and_then(|key| objects[*owner].get(key)).map_or("", String::as_str))
                };
                let keys = columns[1].as_string::<i32>();
                Opaque::Variant.wrap(StringArray::from_iter_values(owners.iter().zip(keys).map(object)))
            }
            Index::JsonElements { first, arrays } => {
                let mut narrowed = Vec::new();
                let mut positions = Vec::new();
                for (owner, position) in owners.iter().zip(columns[1].as_primitive::<Int64Type>()) {
                    let (found, position) = locate(position, *first, arrays[*owner].len());
                    narrowed.push(format!("[{}]", found.map_or("", |found| arrays[*owner][found].as_str())));
                    positions.push(position);
                }
                columns[1] = Arc::new(Int64Array::from(positions));
                Opaque::Variant.wrap(StringArray::from(narrowed))
            }
        };
        Ok(())
    }

    fn narrow_to_elements(&self, owners: &[usize], positions: &mut ArrayRef) -> Result<ArrayRef> {
        let mut entries = Vec::new();
        let mut adapted = Vec::new();
        for (owner, position) in owners.iter().zip(positions.as_primitive::<Int64Type>()) {
            let all = entries_of(&self.containers, *owner);
            let (found, position) = locate(position, 1, all.len());
            entries.push(found.map(|found| all.start + found));
            adapted.push(position);
        }
        *positions = Arc::new(Int64Array::from(adapted));
        self.with_entries(owners, entries)
    }

    /// A slice whose `bounds` are NULL, or count from the end, gets the whole array.
    fn narrow_to_slices(&self, owners: &[usize], bounds: &mut [ArrayRef]) -> Result<ArrayRef> {
        let mut starts = Vec::from_iter(bounds[0].as_primitive::<Int64Type>());
        let mut ends = Vec::from_iter(bounds[1].as_primitive::<Int64Type>());
        let mut entries = Vec::new();
        for (row, owner) in owners.iter().enumerate() {
            let mut kept = entries_of(&self.containers, *owner);
            if let (Some(start @ 1..), Some(end @ 0..)) = (starts[row], ends[row]) {
                let place = |offset: i64| kept.start + kept.len().min(offset as usize);
                kept = place(start - 1)..place(end);
                starts[row] = Some(1);
                ends[row] = Some(kept.len() as i64);
            }
            entries.push(kept);
        }
        bounds[0] = Arc::new(Int64Array::from(starts));
        bounds[1] = Arc::new(Int64Array::from(ends));
        self.with_entries(owners, entries)
    }

    fn narrow_to_matches(&self, owners: &[usize], sorted: &SortedEntries, keys: &ArrayRef) -> Result<ArrayRef> {
        let keys = sorted.converter.convert_columns(&[Arc::clone(keys)])?;
        let matches = owners.iter().zip(&keys).map(|(owner, key)| {
            let order = &sorted.order[entries_of(&self.containers, *owner)];
            let found = order.get(order.partition_point(|entry| sorted.keys.row(*entry) < key));
            // The least entry shows that the container is not empty, and is NULL if any is.
            let mut entries = Vec::from_iter(order.first().into_iter().chain(found).copied());
            entries.dedup();
            entries
        });
        self.with_entries(owners, matches.collect())
    }

    /// The containers of `owners`, each with only these `entries`.
    fn with_entries(&self, owners: &[usize], entries: Vec<impl IntoIterator<Item = usize>>) -> Result<ArrayRef> {
        let mut taken = Vec::new();
        let mut offsets = vec![0];
        for of_row in entries {
            taken.extend(of_row.into_iter().map(|entry| entry as u32));
            offsets.push(taken.len() as i32);
        }
        let taken = UInt32Array::from(taken);
        let offsets = OffsetBuffer::new(offsets.into());
        let nulls = Some(NullBuffer::from_iter(owners.iter().map(|owner| self.containers.is_valid(*owner))));
        Ok(match self.containers.data_type() {
            DataType::Map(field, is_sorted) => {
                let entries = take(self.containers.as_map().entries(), &taken, None)?.as_struct().clone();
                Arc::new(MapArray::try_new(Arc::clone(field), offsets, entries, nulls, *is_sorted)?)
            }
            _ => {
                let (field, _, values, _) = self.containers.as_list::<i32>().clone().into_parts();
                Arc::new(ListArray::try_new(field, offsets, take(&values, &taken, None)?, nulls)?)
            }
        })
    }
}

/// The places of the entries of an array or a map among those of all `containers`.
fn entries_of(containers: &ArrayRef, row: usize) -> Range<usize> {
    let offsets = match containers.as_map_opt() {
        Some(maps) => maps.value_offsets(),
        None => containers.as_list::<i32>().value_offsets(),
    };
    offsets[row] as usize..offsets[row + 1] as usize
}

/// Finds a `position` that counts from `first`, or from the end if it is negative, among `length` elements. Returns its index, and the
/// position of that element when it is alone.
fn locate(position: Option<i64>, first: i64, length: usize) -> (Option<usize>, Option<i64>) {
    let Some(position) = position else { return (None, None) };
    let (index, alone) = if position < 0 { (position + length as i64, -1) } else { (position - first, first) };
    match usize::try_from(index) {
        Ok(index) if index < length => (Some(index), Some(alone)),
        _ => (None, Some(position)),
    }
}

/// The way in which the entries for a key are found.
#[derive(Debug)]
enum Index {
    /// By position in an array.
    Elements,
    /// By two positions in an array.
    Slices,
    /// By binary search among the elements of an array or the keys of a map.
    Sorted(SortedEntries),
    /// By name in a VARIANT. For each owner, the JSON text of each member with its name.
    JsonMembers(Vec<HashMap<String, String>>),
    /// By a position that counts from `first` in a VARIANT. For each owner, the JSON text of each element.
    JsonElements { first: i64, arrays: Vec<Vec<String>> },
}

impl Index {
    fn new(call: &ScalarFunctionExpr, schema: &Schema, containers: &ArrayRef) -> Option<Index> {
        use DataType::{Int64, List, Map, Utf8};
        let keys = call.args()[1..].iter().map(|key| key.data_type(schema).ok()).collect::<Option<Vec<_>>>()?;
        let is_one = |stride: &Physical| {
            stride.downcast_ref::<Literal>().is_some_and(|stride| *stride.value() == ScalarValue::Int64(Some(1)))
        };
        match (call.name(), containers.data_type(), keys.as_slice()) {
            ("array_element" | "item", List(_), [Int64]) => Some(Index::Elements),
            ("array_slice", List(_), [Int64, Int64, ..]) if call.args()[3..].iter().all(is_one) => Some(Index::Slices),
            ("array_has" | "array_contains", List(_), [key]) => {
                SortedEntries::new(containers, containers.as_list::<i32>().values(), key).map(Index::Sorted)
            }
            ("map_extract" | "item", Map(..), [key]) => {
                SortedEntries::new(containers, containers.as_map().keys(), key).map(Index::Sorted)
            }
            (_, container, [Utf8]) if is_variant(container) => {
                Some(Index::JsonMembers(json_texts(containers.as_ref()).iter().map(json_members).collect()))
            }
            (name, container, [Int64]) if is_variant(container) => Some(Index::JsonElements {
                first: i64::from(!name.starts_with("json_get")),
                arrays: json_texts(containers.as_ref()).iter().map(json_elements).collect(),
            }),
            _ => None,
        }
    }
}

/// Of members with the same name the last one counts. Anything but an object has none.
fn json_members(document: Option<&str>) -> HashMap<String, String> {
    let mut members = HashMap::new();
    let read = Scanner::new(document.unwrap_or_default()).object(|name, value| {
        members.insert(unquoted(name)?.into_owned(), format!("{name}:{value}"));
        Ok(())
    });
    read.map(|()| members).unwrap_or_default()
}

fn json_elements(document: Option<&str>) -> Vec<String> {
    let mut elements = Vec::new();
    let read = Scanner::new(document.unwrap_or_default()).array(|element| elements.push(element.to_owned()));
    read.map(|()| elements).unwrap_or_default()
}

/// The entries of all containers, sorted by key within each.
#[derive(Debug)]
struct SortedEntries {
    converter: RowConverter,
    keys: Rows,
    /// NULL comes first, and equal keys keep their order.
    order: Vec<usize>,
}

impl SortedEntries {
    /// None unless `keys` have the type that is `wanted`, and are equal only if their bytes are.
    fn new(containers: &ArrayRef, keys: &ArrayRef, wanted: &DataType) -> Option<Self> {
        let is_exact = !wanted.is_nested() && !wanted.is_floating() && !matches!(wanted, DataType::Interval(_));
        if keys.data_type() != wanted || !is_exact {
            return None;
        }
        let converter = RowConverter::new(vec![SortField::new(wanted.clone())]).ok()?;
        let keys = converter.convert_columns(&[Arc::clone(keys)]).ok()?;
        let mut order = Vec::from_iter(0..keys.num_rows());
        for row in 0..containers.len() {
            order[entries_of(containers, row)].sort_by_key(|entry| keys.row(*entry));
        }
        Some(SortedEntries { converter, keys, order })
    }
}

impl PartialEq for Lookup {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.index, &other.index) && self.operands == other.operands
    }
}

impl Eq for Lookup {}

impl Hash for Lookup {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.operands.hash(state);
    }
}

impl fmt::Display for Lookup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.call.fmt(f)
    }
}

impl PhysicalExpr for Lookup {
    fn return_field(&self, _: &Schema) -> Result<FieldRef> {
        Ok(Arc::clone(&self.result))
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        let operands = self.operands.iter().map(|operand| operand.evaluate(batch)?.into_array(batch.num_rows()));
        let mut columns = operands.collect::<Result<Vec<_>>>()?;
        self.narrow(&mut columns)?;
        let columns = columns.into_iter().map(|column| ("", column, true));
        self.call.evaluate(&RecordBatch::try_from_iter_with_nullable(columns)?)
    }

    fn children(&self) -> Vec<&Physical> {
        self.operands.iter().collect()
    }

    fn with_new_children(self: Arc<Self>, operands: Vec<Physical>) -> Result<Physical> {
        Ok(Arc::new(Lookup { operands, ..Arc::unwrap_or_clone(self) }))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.call.fmt_sql(f)
    }
}
