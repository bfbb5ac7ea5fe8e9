//! Flink's functions of arrays, where DataFusion has none, or one with other arguments or other results.
//!
//! A function that returns arrays only selects the elements of each: [`Lists::build`] copies these at once, whatever their type. Elements
//! are compared in Arrow's row format, so arrays may hold arrays, rows and maps. In it NULL equals NULL.

use crate::rowwise::{Rowwise, type_mismatch};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int32Array, ListArray, StringBuilder, UInt32Array};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::{concat, take};
use arrow::datatypes::{DataType, Float32Type, Float64Type, Int64Type};
use arrow::row::{RowConverter, Rows, SortField};
use datafusion_common::{Result, exec_datafusion_err, exec_err};
use datafusion_expr::ScalarUDF;
use datafusion_expr::type_coercion::binary::comparison_coercion;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

/// Functions that are the same in both dialects.
pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    vec![
        Rowwise::new("element", |a| Ok((lists("element", a, 1..=1)?, element_of("element", a)?)), single_element)
            .partial()
            .documented(
                "element(array)",
                "The only element of an array; NULL for an empty one, an error for a longer one.",
                "element(ARRAY[5]) = 5",
            )
            .planned(),
    ]
}

/// Functions that DataFusion has with other arguments, or with other results for NULL, odd positions and types.
pub(crate) fn of_flink() -> Vec<Arc<ScalarUDF>> {
    let documented =
        |function: Rowwise, call, description, example| function.documented(call, description, example).planned();
    vec![
        documented(
            Rowwise::new("array_append", |a| with_element("array_append", a), |c, t| extended(c, t, false)),
            "array_append(array, element)",
            "The array with an element, which may be NULL, added at its end.",
            "array_append(ARRAY[1], 2) = ARRAY[1, 2]",
        ),
        documented(
            Rowwise::new("array_prepend", |a| with_element("array_prepend", a), |c, t| extended(c, t, true)),
            "array_prepend(array, element)",
            "The array with an element, which may be NULL, added at its beginning.",
            "array_prepend(ARRAY[1], 2) = ARRAY[2, 1]",
        ),
        documented(
            Rowwise::new("array_remove", |a| with_element("array_remove", a), removed),
            "array_remove(array, element)",
            "The array without all elements that equal the given one.",
            "array_remove(ARRAY[1, 2, 1], 1) = ARRAY[2]",
        ),
        documented(
            Rowwise::new("array_concat", |a| same_list("array_concat", a, 1..=usize::MAX), concatenated),
            "array_concat(array, …)",
            "The elements of all arrays, one array after the other.",
            "array_concat(ARRAY[1], ARRAY[2]) = ARRAY[1, 2]",
        ),
        documented(
            Rowwise::new("array_slice", |a| with_options("array_slice", a, &DataType::Int64, 2), sliced),
            "array_slice(array, start [, end])",
            "The elements from position start to position end, both included; negative positions count from the end.",
            "array_slice(ARRAY['a', 'b', 'c'], 2, 3) = ARRAY['b', 'c']",
        ),
        documented(
            Rowwise::new("array_sort", |a| with_options("array_sort", a, &DataType::Boolean, 1), sorted),
            "array_sort(array [, ascending [, nulls_first]])",
            "The elements of the array in order. NULLs come first, or last in a descending order, unless nulls_first says otherwise.",
            "array_sort(ARRAY[3, 1, 2]) = ARRAY[1, 2, 3]",
        ),
        Rowwise::new(
            "array_contains",
            |a| Ok((with_element("array_contains", a)?.0, DataType::Boolean)),
            |columns, _| Ok(Arc::new(positions(columns)?.map(|at| Some(at? > 0)).collect::<BooleanArray>())),
        )
        .documented(
            "array_contains(array, element)",
            "True if the array has the element. NULL is found, too.",
            "array_contains(ARRAY[1, 2], 2) = TRUE",
        )
        .planned(),
        Rowwise::new(
            "array_position",
            |a| Ok((with_element("array_position", a)?.0, DataType::Int32)),
            |columns, _| {
                let known = positions(columns)?.enumerate().map(|(row, at)| at.filter(|_| columns[1].is_valid(row)));
                Ok(Arc::new(known.collect::<Int32Array>()))
            },
        )
        .documented(
            "array_position(array, element)",
            "The position of the first element that equals the given one, from 1; 0 if there is none.",
            "array_position(ARRAY['a', 'b'], 'b') = 2",
        )
        .planned(),
        Rowwise::new("array_join", join_types, |columns, _| joined(columns))
            .documented(
                "array_join(array, delimiter [, null_replacement])",
                "The texts of the array with a delimiter between them. NULLs are left out if nothing replaces them.",
                "array_join(ARRAY['a', 'b'], '-') = 'a-b'",
            )
            .planned(),
    ]
}

/// The arrays of a column. `values` has the elements of these rows and of no others.
pub(crate) struct Lists<'a> {
    pub values: ArrayRef,
    offsets: &'a [i32],
    nulls: Option<&'a NullBuffer>,
}

impl<'a> Lists<'a> {
    pub fn new(column: &'a ArrayRef) -> Self {
        let lists = column.as_list::<i32>();
        Lists::of(lists.value_offsets(), lists.values(), lists.nulls())
    }

    /// Array `n` has the elements between offset `n` and the next one in `values`.
    pub fn of(offsets: &'a [i32], values: &ArrayRef, nulls: Option<&'a NullBuffer>) -> Self {
        let [first, last] = [offsets.first(), offsets.last()].map(|at| at.map_or(0, |at| *at as usize));
        Lists { values: values.slice(first, last - first), offsets, nulls }
    }

    /// The places of a row's elements in `values`; None if the row is NULL.
    pub fn row(&self, row: usize) -> Option<Range<usize>> {
        let place = |offset: i32| (offset - self.offsets[0]) as usize;
        let non_null = self.nulls.is_none_or(|nulls| nulls.is_valid(row));
        non_null.then(|| place(self.offsets[row])..place(self.offsets[row + 1]))
    }

    /// Makes a column of `rows` arrays. `choose` adds the places in `values` of a row's elements, or returns None if the row is NULL.
    pub fn build(
        values: &dyn Array,
        rows: usize,
        given: &DataType,
        mut choose: impl FnMut(usize, &mut Vec<u32>) -> Option<()>,
    ) -> Result<ArrayRef> {
        let DataType::List(element) = given else { return exec_err!("{given} is not an array") };
        let (mut chosen, mut ends, mut non_null) = (Vec::new(), vec![0], Vec::with_capacity(rows));
        for row in 0..rows {
            non_null.push(choose(row, &mut chosen).is_some());
            let end = i32::try_from(chosen.len());
            ends.push(
                end.map_err(|_| exec_datafusion_err!("the arrays of a batch have more than {} elements", i32::MAX))?,
            );
        }
        let elements = take(values, &UInt32Array::from(chosen), None)?;
        let offsets = OffsetBuffer::new(ends.into());
        Ok(Arc::new(ListArray::try_new(Arc::clone(element), offsets, elements, Some(NullBuffer::from(non_null)))?))
    }
}

/// Values in a form that can be compared and hashed. 0.0 and -0.0 are equal in it.
pub(crate) fn comparable(values: &ArrayRef) -> Result<Rows> {
    let values: ArrayRef = match values.data_type() {
        DataType::Float32 => {
            Arc::new(values.as_primitive::<Float32Type>().unary::<_, Float32Type>(|value| value + 0.0))
        }
        DataType::Float64 => {
            Arc::new(values.as_primitive::<Float64Type>().unary::<_, Float64Type>(|value| value + 0.0))
        }
        _ => Arc::clone(values),
    };
    let converter = RowConverter::new(vec![SortField::new(values.data_type().clone())])?;
    Ok(converter.convert_columns(&[values])?)
}

fn places(range: Range<usize>) -> impl DoubleEndedIterator<Item = u32> {
    range.start as u32..range.end as u32
}

/// The type of the elements of the first argument, which must be an array.
fn element_of(function: &str, arguments: &[DataType]) -> Result<DataType> {
    match arguments.first() {
        Some(DataType::List(of) | DataType::LargeList(of) | DataType::FixedSizeList(of, _)) => {
            Ok(of.data_type().clone())
        }
        Some(DataType::Null) => Ok(DataType::Null),
        _ => type_mismatch(function, arguments),
    }
}

/// The common type of the element types `one` and `other`. An integer becomes one of the array's type: literals are BIGINT, but do not make
/// a BIGINT of an INT.
pub(crate) fn common_element_type(one: &DataType, other: &DataType) -> Option<DataType> {
    match (one, other) {
        _ if one == other || (one.is_integer() && other.is_integer()) || other.is_null() => Some(one.clone()),
        (DataType::Null, _) => Some(other.clone()),
        (DataType::List(one), DataType::List(other)) => {
            common_element_type(one.data_type(), other.data_type()).map(|element| DataType::new_list(element, true))
        }
        _ => comparison_coercion(one, other),
    }
}

/// The types for arguments that are all arrays, whose elements have a common type.
fn lists(function: &str, arguments: &[DataType], count: RangeInclusive<usize>) -> Result<Vec<DataType>> {
    let mut element = element_of(function, arguments)?;
    for other in arguments {
        let other = element_of(function, std::slice::from_ref(other))?;
        element = common_element_type(&element, &other).map_or_else(|| type_mismatch(function, arguments), Ok)?;
    }
    match count.contains(&arguments.len()) {
        true => Ok(vec![DataType::new_list(element, true); arguments.len()]),
        false => type_mismatch(function, arguments),
    }
}

fn same_list(
    function: &str,
    arguments: &[DataType],
    count: RangeInclusive<usize>,
) -> Result<(Vec<DataType>, DataType)> {
    let types = lists(function, arguments, count)?;
    let given = types[0].clone();
    Ok((types, given))
}

/// The types for an array and an element.
fn with_element(function: &str, arguments: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    let element = element_of(function, arguments)?;
    match arguments {
        [_, other] => match common_element_type(&element, other) {
            Some(element) => Ok((
                vec![DataType::new_list(element.clone(), true), element.clone()],
                DataType::new_list(element, true),
            )),
            None => type_mismatch(function, arguments),
        },
        _ => type_mismatch(function, arguments),
    }
}

/// The types for an array, followed by up to two options of type `option`. There are at least `least` arguments.
fn with_options(
    function: &str,
    arguments: &[DataType],
    option: &DataType,
    least: usize,
) -> Result<(Vec<DataType>, DataType)> {
    let list = DataType::new_list(element_of(function, arguments)?, true);
    let fits = |given: &DataType| given.is_null() || given == option || (given.is_integer() && option.is_integer());
    match (least..=3).contains(&arguments.len()) && arguments[1..].iter().all(fits) {
        true => Ok((std::iter::once(&list).chain(vec![option; arguments.len() - 1]).cloned().collect(), list)),
        false => type_mismatch(function, arguments),
    }
}

fn join_types(arguments: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    let text = |given: &DataType| given.is_null() || given.is_string();
    match arguments {
        [_, options @ ..]
            if (1..=2).contains(&options.len())
                && options.iter().all(text)
                && text(&element_of("array_join", arguments)?) =>
        {
            let list = DataType::new_list(DataType::Utf8, true);
            let types = std::iter::once(list).chain(vec![DataType::Utf8; options.len()]);
            Ok((types.collect(), DataType::Utf8))
        }
        _ => type_mismatch("array_join", arguments),
    }
}

fn single_element(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let lists = Lists::new(&columns[0]);
    let mut found = Vec::with_capacity(columns[0].len());
    for row in 0..columns[0].len() {
        let elements = lists.row(row).unwrap_or_default();
        if elements.len() > 1 {
            return exec_err!("element: the array has {} elements, not one: array[1] is the first", elements.len());
        }
        found.push(places(elements).next());
    }
    Ok(take(&lists.values, &UInt32Array::from(found), None)?)
}

fn extended(columns: &[ArrayRef], given: &DataType, in_front: bool) -> Result<ArrayRef> {
    let lists = Lists::new(&columns[0]);
    let values = concat(&[&lists.values, &columns[1]])?;
    Lists::build(&values, columns[0].len(), given, |row, chosen| {
        let elements = lists.row(row)?;
        let added = (lists.values.len() + row) as u32;
        chosen.extend(in_front.then_some(added).into_iter().chain(places(elements)));
        chosen.extend((!in_front).then_some(added));
        Some(())
    })
}

fn removed(columns: &[ArrayRef], given: &DataType) -> Result<ArrayRef> {
    let lists = Lists::new(&columns[0]);
    let (elements, to_remove) = (comparable(&lists.values)?, comparable(&columns[1])?);
    Lists::build(&lists.values, columns[0].len(), given, |row, chosen| {
        let to_remove = to_remove.row(row);
        chosen.extend(places(lists.row(row)?).filter(|place| elements.row(*place as usize) != to_remove));
        Some(())
    })
}

fn concatenated(columns: &[ArrayRef], given: &DataType) -> Result<ArrayRef> {
    let lists: Vec<Lists> = columns.iter().map(Lists::new).collect();
    let values: Vec<&dyn Array> = lists.iter().map(|lists| lists.values.as_ref()).collect();
    Lists::build(&concat(&values)?, columns[0].len(), given, |row, chosen| {
        let start = chosen.len();
        let mut first = 0;
        for lists in &lists {
            let Some(elements) = lists.row(row) else {
                chosen.truncate(start);
                return None;
            };
            chosen.extend(places(first + elements.start..first + elements.end));
            first += lists.values.len();
        }
        Some(())
    })
}

fn sliced(columns: &[ArrayRef], given: &DataType) -> Result<ArrayRef> {
    let lists = Lists::new(&columns[0]);
    let bounds: Vec<_> = columns[1..].iter().map(|column| column.as_primitive::<Int64Type>()).collect();
    Lists::build(&lists.values, columns[0].len(), given, |row, chosen| {
        let elements = lists.row(row)?;
        let length = elements.len() as i64;
        // position 0 is the first one, too
        let position = |at: i64| if at < 0 { at.saturating_add(length + 1) } else { at.max(1) };
        let bound = |bounds: &arrow::array::Int64Array| bounds.is_valid(row).then(|| position(bounds.value(row)));
        let start = bound(bounds[0])?.max(1);
        let end = bounds.get(1).map_or(Some(length), |ends| bound(ends))?.min(length);
        if start <= end {
            let first = elements.start + start as usize - 1;
            chosen.extend(places(first..elements.start + end as usize));
        }
        Some(())
    })
}

fn sorted(columns: &[ArrayRef], given: &DataType) -> Result<ArrayRef> {
    let lists = Lists::new(&columns[0]);
    let elements = comparable(&lists.values)?;
    let options: Vec<_> = columns[1..].iter().map(|column| column.as_boolean()).collect();
    Lists::build(&lists.values, columns[0].len(), given, |row, chosen| {
        let range = lists.row(row)?;
        let option = |options: &BooleanArray| options.is_valid(row).then(|| options.value(row));
        let ascending = options.first().map_or(Some(true), |ascending| option(ascending))?;
        let nulls_first = options.get(1).map_or(Some(ascending), |first| option(first))?;
        let (mut non_null, nulls): (Vec<u32>, Vec<u32>) =
            places(range).partition(|place| lists.values.is_valid(*place as usize));
        non_null.sort_by(|a, b| {
            let order = elements.row(*a as usize).cmp(&elements.row(*b as usize));
            if ascending { order } else { order.reverse() }
        });
        let (first, last) = if nulls_first { (nulls, non_null) } else { (non_null, nulls) };
        chosen.extend(first.into_iter().chain(last));
        Some(())
    })
}

/// For each row the position of the element in the second column, from 1, or 0 if the array lacks it; None for a NULL instead of an array.
fn positions(columns: &[ArrayRef]) -> Result<impl Iterator<Item = Option<i32>>> {
    let lists = Lists::new(&columns[0]);
    let (elements, wanted) = (comparable(&lists.values)?, comparable(&columns[1])?);
    let find = |row: usize| {
        let at = lists.row(row)?.position(|place| elements.row(place) == wanted.row(row));
        Some(at.map_or(0, |at| at as i32 + 1))
    };
    Ok((0..columns[0].len()).map(find).collect::<Vec<_>>().into_iter())
}

fn joined(columns: &[ArrayRef]) -> Result<ArrayRef> {
    let lists = Lists::new(&columns[0]);
    let elements = lists.values.as_string::<i32>();
    let delimiters = columns[1].as_string::<i32>();
    let null_replacements = columns.get(2).map(|column| column.as_string::<i32>());
    let mut texts = StringBuilder::new();
    for row in 0..columns[0].len() {
        let known = delimiters.is_valid(row) && null_replacements.is_none_or(|texts| texts.is_valid(row));
        let Some(range) = lists.row(row).filter(|_| known) else {
            texts.append_null();
            continue;
        };
        let substitute = null_replacements.map(|texts| texts.value(row));
        let parts = range.filter_map(|place| elements.is_valid(place).then(|| elements.value(place)).or(substitute));
        texts.append_value(parts.collect::<Vec<_>>().join(delimiters.value(row)));
    }
    Ok(Arc::new(texts.finish()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{Int32Array, Int64Array};

    /// Calls a function of several rows on slices of longer columns, which have rows before and after them.
    #[test]
    fn slices_with_null_rows_keep_their_places() {
        let lists = ListArray::from_iter_primitive::<arrow::datatypes::Int32Type, _, _>([
            Some(vec![Some(9)]),
            Some(vec![Some(1), None, Some(2)]),
            None,
            Some(vec![]),
            Some(vec![Some(2), Some(1), Some(2)]),
            Some(vec![Some(9)]),
        ]);
        let lists: ArrayRef = Arc::new(lists.slice(1, 4));
        let other: ArrayRef = Arc::new(Int32Array::from(vec![9, 2, 2, 2, 2, 9]).slice(1, 4));
        let given = lists.data_type().clone();
        let display = |result: Result<ArrayRef>| {
            let result = result.unwrap();
            let rows = result
                .as_list::<i32>()
                .iter()
                .map(|row| row.map(|row| row.as_primitive::<arrow::datatypes::Int32Type>().iter().collect::<Vec<_>>()));
            format!("{:?}", rows.collect::<Vec<_>>()).replace("Some", "")
        };
        let pair = [Arc::clone(&lists), other];
        assert_eq!(display(removed(&pair, &given)), "[([(1), None]), None, ([]), ([(1)])]");
        assert_eq!(
            display(extended(&pair, &given, true)),
            "[([(2), (1), None, (2)]), None, ([(2)]), ([(2), (2), (1), (2)])]"
        );
        assert_eq!(positions(&pair).unwrap().collect::<Vec<_>>(), [Some(3), None, Some(0), Some(1)]);
        let starts: ArrayRef = Arc::new(Int64Array::from(vec![i64::MIN, 1, 1, i64::MAX]));
        assert_eq!(display(sliced(&[lists, starts], &given)), "[([(1), None, (2)]), None, ([]), ([])]");
    }
}
