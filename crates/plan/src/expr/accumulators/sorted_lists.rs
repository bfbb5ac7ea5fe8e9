//! `array_agg` and `string_agg` with an ORDER BY, which the planner gives to every such call.
//!
//! DataFusion has an accumulator for each group here, which allocates every value separately. This one appends the elements of all groups
//! to one buffer, and sorts them when they are read. Its partial results are those of DataFusion: sorted lists of values and of sort keys.

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, LargeStringBuilder, ListArray, StructArray};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::{and, cast, filter, is_not_null, prep_null_mask_filter};
use arrow::datatypes::{DataType, FieldRef, Fields};
use arrow::row::{RowConverter, Rows, SortField};
use datafusion_common::{Result, internal_err};
use datafusion_expr::{EmitTo, GroupsAccumulator};
use datafusion_physical_expr::aggregate::AggregateFunctionExpr;
use datafusion_physical_expr::expressions::Literal;
use std::collections::HashSet;
use std::sync::Arc;

/// The elements of all groups.
pub struct SortedLists {
    /// The separator of `string_agg`; None for `array_agg`.
    separator: Option<String>,
    ignores_nulls: bool,
    /// The element fields of the two lists of a partial result.
    state: [FieldRef; 2],
    sort_keys: Fields,
    /// The sort key that is the aggregated value.
    value: usize,
    converter: RowConverter,
    /// The sort keys of each element, and its group.
    elements: Rows,
    owners: Vec<u32>,
    groups: usize,
}

impl SortedLists {
    /// None for other functions, and for nested values, which Arrow's row format sorts in another way than DataFusion does.
    pub fn of(function: &AggregateFunctionExpr) -> Option<Self> {
        let separator = match function.fun().name() {
            _ if function.is_distinct() || function.is_reversed() => return None,
            "array_agg" => None,
            "string_agg" => {
                Some(function.expressions().get(1)?.downcast_ref::<Literal>()?.value().try_as_str()??.to_owned())
            }
            _ => return None,
        };
        let order = function.order_bys();
        let argument = function.expressions().into_iter().next()?;
        let value = order.iter().position(|sort| sort.expr.eq(&argument))?;
        let fields = function.state_fields().ok()?;
        let element = |n: usize| match fields.get(n)?.data_type() {
            DataType::List(element) => Some(Arc::clone(element)),
            _ => None,
        };
        let state = [element(0)?, element(1)?];
        let DataType::Struct(sort_keys) = state[1].data_type().clone() else { return None };
        let is_plain = |of: &DataType| !of.is_nested() && !matches!(of, DataType::Null | DataType::Dictionary(..));
        let repeats_keys = order.iter().map(|sort| &sort.expr).collect::<HashSet<_>>().len() < order.len();
        if repeats_keys || !sort_keys.iter().all(|key| is_plain(key.data_type())) {
            return None;
        }
        let sorts = sort_keys.iter().zip(order);
        let sorts = sorts.map(|(key, sort)| SortField::new_with_options(key.data_type().clone(), sort.options));
        let converter = RowConverter::new(sorts.collect()).ok()?;
        Some(SortedLists {
            ignores_nulls: separator.is_some() || function.ignore_nulls(),
            separator,
            state,
            sort_keys,
            value,
            elements: converter.empty_rows(0, 0),
            converter,
            owners: Vec::new(),
            groups: 0,
        })
    }

    /// Adds those elements with the sort keys `keys` that are `selected`. `owners` has the group of each.
    fn append(&mut self, keys: &[ArrayRef], owners: &[usize], selected: Option<&BooleanArray>) -> Result<()> {
        let mut selected = selected.cloned();
        if self.ignores_nulls && keys[self.value].null_count() > 0 {
            let is_valid = is_not_null(&keys[self.value])?;
            selected = Some(and(selected.as_ref().unwrap_or(&is_valid), &is_valid)?);
        }
        let Some(selected) = selected else {
            self.owners.extend(owners.iter().map(|owner| *owner as u32));
            return Ok(self.converter.append(&mut self.elements, keys)?);
        };
        let selected = if selected.null_count() > 0 { prep_null_mask_filter(&selected) } else { selected };
        self.owners.extend(selected.values().set_indices().map(|row| owners[row] as u32));
        let keys = keys.iter().map(|key| filter(key, &selected)).collect::<Result<Vec<_>, _>>()?;
        Ok(self.converter.append(&mut self.elements, &keys)?)
    }

    /// Takes the sort keys of all elements, by group and in order, and the bounds of the groups among them.
    fn take_sorted(&mut self, emit_to: EmitTo) -> Result<(Vec<ArrayRef>, OffsetBuffer<i32>)> {
        if !matches!(emit_to, EmitTo::All) {
            return internal_err!("sorted lists are taken only all at once");
        }
        let elements = std::mem::replace(&mut self.elements, self.converter.empty_rows(0, 0));
        let owners = std::mem::take(&mut self.owners);
        let mut lengths = vec![0; std::mem::take(&mut self.groups)];
        owners.iter().for_each(|owner| lengths[*owner as usize] += 1);
        let bounds = OffsetBuffer::<i32>::from_lengths(lengths);
        let mut next = bounds.to_vec();
        let mut order = vec![0; owners.len()];
        for (element, owner) in owners.into_iter().enumerate() {
            order[next[owner as usize] as usize] = element;
            next[owner as usize] += 1;
        }
        for group in bounds.windows(2) {
            // the stable sort merges the runs that partial results bring
            order[group[0] as usize..group[1] as usize].sort_by_key(|element| elements.row(*element));
        }
        Ok((self.converter.convert_rows(order.into_iter().map(|element| elements.row(element)))?, bounds))
    }

    /// The list of each group's values, which is NULL if it has none.
    fn lists(&self, keys: &[ArrayRef], bounds: OffsetBuffer<i32>) -> Result<ArrayRef> {
        let nulls: NullBuffer = bounds.lengths().map(|length| length > 0).collect();
        Ok(Arc::new(ListArray::try_new(
            Arc::clone(&self.state[0]),
            bounds,
            Arc::clone(&keys[self.value]),
            Some(nulls),
        )?))
    }
}

impl GroupsAccumulator for SortedLists {
    fn update_batch(
        &mut self,
        arguments: &[ArrayRef],
        owners: &[usize],
        selected: Option<&BooleanArray>,
        groups: usize,
    ) -> Result<()> {
        self.groups = groups;
        self.append(&arguments[arguments.len() - self.sort_keys.len()..], owners, selected)
    }

    fn merge_batch(&mut self, states: &[ArrayRef], owners: &[usize], groups: usize) -> Result<()> {
        self.groups = groups;
        let lists = states[1].as_list::<i32>();
        let lengths = owners.iter().zip(lists.offsets().lengths());
        let owners: Vec<usize> = lengths.flat_map(|(owner, length)| std::iter::repeat_n(*owner, length)).collect();
        let keys = lists.values().slice(lists.offsets()[0] as usize, owners.len());
        self.append(keys.as_struct().columns(), &owners, None)
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        let (keys, bounds) = self.take_sorted(emit_to)?;
        let values = self.lists(&keys, bounds.clone())?;
        let keys = Arc::new(StructArray::try_new(self.sort_keys.clone(), keys, None)?);
        Ok(vec![values, Arc::new(ListArray::try_new(Arc::clone(&self.state[1]), bounds, keys, None)?)])
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let (keys, bounds) = self.take_sorted(emit_to)?;
        let Some(separator) = &self.separator else { return self.lists(&keys, bounds) };
        let values = cast(&keys[self.value], &DataType::LargeUtf8)?;
        let values = values.as_string::<i64>();
        let mut texts = LargeStringBuilder::with_capacity(bounds.len(), values.value_data().len());
        let mut text = String::new();
        for group in bounds.windows(2) {
            text.clear();
            for element in group[0]..group[1] {
                text.push_str(if element > group[0] { separator } else { "" });
                text.push_str(values.value(element as usize));
            }
            texts.append_option((group[0] < group[1]).then_some(&text));
        }
        Ok(Arc::new(texts.finish()))
    }

    fn convert_to_state(&self, _: &[ArrayRef], _: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        internal_err!("sorted lists have no partial results of single rows")
    }

    fn size(&self) -> usize {
        self.elements.size() + size_of_val(self.owners.as_slice())
    }
}
