//! Aggregates that follow from how often each value occurs: `collect`, `mode`, `percentile` and `percentile_disc`.
//!
//! The state of a group is a multiset: its distinct values in order, and how often each is there. So results do not depend on the order of
//! rows, and a row can be taken out of a frame again.

mod flat;
mod runs;
mod trees;

use crate::nested::maps::map_of;
use crate::rowwise::type_mismatch;
use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Float64Array, Int32Array, Int64Array, ListArray, MapArray, RecordBatch,
    RecordBatchOptions, StructArray, new_empty_array,
};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::{cast, take};
use arrow::datatypes::{DataType, Field, FieldRef, Float64Type, Int64Type, Schema};
use datafusion_common::{Result, ScalarValue, exec_err, plan_err};
use datafusion_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion_expr::utils::format_state_name;
use datafusion_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, DocSection, Documentation, EmitTo, GroupsAccumulator, Signature,
    Volatility,
};
use flat::Flat;
use runs::Runs;
use std::cmp::Reverse;
use std::sync::Arc;
use trees::Trees;

/// All functions of this module. They are the same in both dialects.
pub(crate) fn all_aggregates() -> Vec<Arc<AggregateUDF>> {
    let documentation =
        |call: &str, description: &str| Documentation::builder(DocSection::default(), description, call);
    let collect = documentation("collect(value)", "A map of the distinct values to how often each of them occurs.")
        .with_sql_example("collect(word)");
    let percentile = documentation(
        "percentile(value, share [, frequency])",
        "The value below which a share of the values lies, between 0 and 1, or an array of them for an array of shares.",
    )
    .with_sql_example("percentile(price, 0.5)");
    let mode =
        documentation("mode(value)", "The most frequent value; of several the least.").with_sql_example("mode(word)");
    let discrete = documentation(
        "percentile_disc(fraction) WITHIN GROUP (ORDER BY value)",
        "The first value in that order with which a fraction of the values is reached.",
    )
    .with_sql_example("percentile_disc(0.5) WITHIN GROUP (ORDER BY price)");
    [(Kind::Collect, collect), (Kind::Mode, mode), (Kind::Percentile, percentile), (Kind::DiscretePercentile, discrete)]
        .map(|(kind, documentation)| {
            let signature = Signature::user_defined(Volatility::Immutable);
            Arc::new(AggregateUDF::from(OfMultiset { kind, signature, documentation: documentation.build() }))
        })
        .into()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Kind {
    Collect,
    Mode,
    Percentile,
    /// `percentile_disc(value, fraction [, TRUE])`. The planner adds the third argument for a descending order.
    DiscretePercentile,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct OfMultiset {
    kind: Kind,
    signature: Signature,
    documentation: Documentation,
}

impl OfMultiset {
    fn multisets(&self, call: &AccumulatorArgs) -> Result<Multisets> {
        let shares = match self.kind {
            Kind::Collect | Kind::Mode => Vec::new(),
            Kind::Percentile | Kind::DiscretePercentile => shares(call)?,
        };
        let element = call.expr_fields[0].data_type().clone();
        Ok(Multisets {
            kind: self.kind,
            storage: Storage::new(element)?,
            groups: 0,
            distinct: call.is_distinct,
            shares,
            descending: self.kind == Kind::DiscretePercentile && call.exprs.len() > 2,
            given: call.return_type().clone(),
        })
    }
}

/// The fractions that `percentile` is called with, which must be constants.
fn shares(call: &AccumulatorArgs) -> Result<Vec<f64>> {
    let one_row = RecordBatchOptions::new().with_row_count(Some(1));
    let row = RecordBatch::try_new_with_options(Arc::new(Schema::empty()), Vec::new(), &one_row)?;
    let shares = call.exprs[1].evaluate(&row).and_then(|shares| shares.into_array(1));
    let Ok(shares) = shares else { return plan_err!("the fraction that percentile() takes must be a constant") };
    let shares = if let DataType::List(_) = shares.data_type() { shares.as_list::<i32>().value(0) } else { shares };
    let shares: Vec<f64> = cast(&shares, &DataType::Float64)?.as_primitive::<Float64Type>().iter().flatten().collect();
    match shares.iter().find(|share| !(0.0..=1.0).contains(*share)) {
        Some(share) => plan_err!("percentile() takes a fraction between 0 and 1, not {share}"),
        None => Ok(shares),
    }
}

impl AggregateUDFImpl for OfMultiset {
    fn name(&self) -> &str {
        match self.kind {
            Kind::Collect => "collect",
            Kind::Mode => "mode",
            Kind::Percentile => "percentile",
            Kind::DiscretePercentile => "percentile_disc",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn documentation(&self) -> Option<&Documentation> {
        Some(&self.documentation)
    }

    fn coerce_types(&self, given: &[DataType]) -> Result<Vec<DataType>> {
        let number = |given: &DataType| given.is_numeric() || given.is_null();
        match (self.kind, given) {
            (Kind::Collect | Kind::Mode, [_]) => Ok(given.to_vec()),
            (Kind::DiscretePercentile, [value, share] | [value, share, DataType::Boolean]) if number(share) => {
                Ok([value.clone(), DataType::Float64].into_iter().chain(given.get(2).cloned()).collect())
            }
            (Kind::Percentile, [value, share, frequency @ ..])
                if number(value) && frequency.len() < 2 && frequency.iter().all(|given| given.is_integer()) =>
            {
                let share = match share {
                    DataType::List(of) if number(of.data_type()) => DataType::new_list(DataType::Float64, true),
                    share if number(share) => DataType::Float64,
                    _ => return type_mismatch(self.name(), given),
                };
                Ok([DataType::Float64, share].into_iter().chain(frequency.iter().map(|_| DataType::Int64)).collect())
            }
            _ => type_mismatch(self.name(), given),
        }
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(match self.kind {
            Kind::Collect => map_of(arguments[0].clone(), DataType::Int32),
            Kind::Mode | Kind::DiscretePercentile => arguments[0].clone(),
            Kind::Percentile => arguments[1].clone(),
        })
    }

    fn state_fields(&self, call: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let value = call.input_fields[0].data_type().clone();
        let list = |part, element| Arc::new(Field::new(format_state_name(call.name, part), element, true));
        Ok(vec![
            list("values", DataType::new_list(value, true)),
            list("counts", DataType::new_list(DataType::Int64, true)),
        ])
    }

    fn accumulator(&self, call: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(SingleGroup(self.multisets(&call)?)))
    }

    /// The result over no rows, which a correlated subquery has without a partner.
    fn default_value(&self, returns: &DataType) -> Result<ScalarValue> {
        match self.kind {
            Kind::Collect => {
                let (entries, _, no_entries, ..) = new_empty_array(returns).as_map().clone().into_parts();
                let empty = MapArray::try_new(entries, OffsetBuffer::new_zeroed(1), no_entries, None, false)?;
                Ok(ScalarValue::Map(Arc::new(empty)))
            }
            Kind::Mode | Kind::Percentile | Kind::DiscretePercentile => ScalarValue::try_from(returns),
        }
    }

    fn groups_accumulator_supported(&self, _: AccumulatorArgs) -> bool {
        true
    }

    fn create_groups_accumulator(&self, call: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(Box::new(self.multisets(&call)?))
    }
}

/// The multisets of all groups.
struct Multisets {
    kind: Kind,
    storage: Storage,
    groups: usize,
    distinct: bool,
    shares: Vec<f64>,
    descending: bool,
    given: DataType,
}

/// The form of the multisets that suits the type of their values.
enum Storage {
    Runs(Runs),
    Trees(Trees),
}

impl Storage {
    fn new(element: DataType) -> Result<Self> {
        Runs::new(&element).map_or_else(|| Trees::new(element).map(Storage::Trees), |runs| Ok(Storage::Runs(runs)))
    }
}

impl Multisets {
    /// Applies `changes`, each of which has a group, the index of one of `values`, and the number of times that this is added.
    fn add(&mut self, values: &ArrayRef, changes: impl Iterator<Item = (usize, usize, i64)>) -> Result<()> {
        let nulls = values.nulls();
        let changes =
            changes.filter(|(_, index, count)| *count != 0 && nulls.is_none_or(|nulls| nulls.is_valid(*index)));
        match &mut self.storage {
            Storage::Runs(runs) => runs.add(values, changes),
            Storage::Trees(trees) => trees.add(values, changes),
        }
    }

    fn resize(&mut self, groups: usize) {
        self.groups = groups;
        match &mut self.storage {
            Storage::Runs(runs) => runs.resize(groups),
            Storage::Trees(trees) => trees.resize(groups),
        }
    }

    /// Reads the first `count` groups.
    fn read(&mut self, count: usize) -> Result<Flat> {
        let mut flat = match &mut self.storage {
            Storage::Runs(runs) => runs.read(count)?,
            Storage::Trees(trees) => trees.read(count)?,
        };
        if self.distinct {
            flat.counts.fill(1);
        }
        Ok(flat)
    }

    fn take(&mut self, emit_to: EmitTo) -> Result<Flat> {
        let count = match emit_to {
            EmitTo::All => self.groups,
            EmitTo::First(count) => count,
        };
        let flat = self.read(count)?;
        self.groups -= count;
        match &mut self.storage {
            Storage::Runs(runs) => runs.remove(count),
            Storage::Trees(trees) => trees.remove(count),
        }
        Ok(flat)
    }

    fn results(&self, flat: Flat) -> Result<ArrayRef> {
        match &self.given {
            _ if self.kind == Kind::Mode => {
                let mode = |ends: &[i32]| (ends[0]..ends[1]).min_by_key(|at| Reverse(flat.counts[*at as usize]));
                Ok(take(&flat.values, &flat.ends.windows(2).map(mode).collect::<Int32Array>(), None)?)
            }
            _ if self.kind == Kind::DiscretePercentile => {
                let found =
                    (0..flat.ends.len() - 1).map(|group| flat.index_at(group, *self.shares.first()?, self.descending));
                Ok(take(&flat.values, &found.collect::<Int32Array>(), None)?)
            }
            DataType::Map(entries, ordered) => {
                let DataType::Struct(fields) = entries.data_type() else { return exec_err!("a map has entries") };
                let counts = cast(&Int64Array::from(flat.counts), &DataType::Int32)?;
                let columns = StructArray::try_new(fields.clone(), vec![flat.values, counts], None)?;
                Ok(Arc::new(MapArray::try_new(Arc::clone(entries), flat.ends, columns, None, *ordered)?))
            }
            DataType::List(element) => {
                let groups = flat.ends.len() - 1;
                let found: Float64Array = (0..groups)
                    .flat_map(|group| self.shares.iter().map(|share| flat.at(group, *share)).collect::<Vec<_>>())
                    .collect();
                let present =
                    (0..groups).map(|group| !self.shares.is_empty() && flat.ends[group] < flat.ends[group + 1]);
                let offsets = OffsetBuffer::from_lengths(std::iter::repeat_n(self.shares.len(), groups));
                let present = NullBuffer::from_iter(present);
                Ok(Arc::new(ListArray::try_new(Arc::clone(element), offsets, Arc::new(found), Some(present))?))
            }
            _ => {
                let share = self.shares.first();
                let found = (0..flat.ends.len() - 1).map(|group| flat.at(group, *share?));
                Ok(Arc::new(found.collect::<Float64Array>()))
            }
        }
    }
}

impl GroupsAccumulator for Multisets {
    fn update_batch(
        &mut self,
        arguments: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        self.resize(count);
        let frequencies = frequencies(arguments);
        let chosen = |row: usize| filter.is_none_or(|filter| filter.is_valid(row) && filter.value(row));
        let rows = groups.iter().enumerate().filter(|(row, _)| chosen(*row));
        self.add(&arguments[0], rows.map(|(row, group)| (*group, row, frequencies(row))))
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let flat = self.take(emit_to)?;
        self.results(flat)
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        let Flat { values, counts, ends } = self.take(emit_to)?;
        let list = |values: ArrayRef| -> Result<ArrayRef> {
            let element = Arc::new(Field::new_list_field(values.data_type().clone(), true));
            Ok(Arc::new(ListArray::try_new(element, ends.clone(), values, None)?))
        };
        Ok(vec![list(values)?, list(Arc::new(Int64Array::from(counts)))?])
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.resize(count);
        let (values, counts) = (states[0].as_list::<i32>(), states[1].as_list::<i32>());
        // The lists may be a slice of far longer ones.
        let offsets = values.value_offsets();
        let first = offsets[0] as usize;
        let elements = values.values().slice(first, offsets[values.len()] as usize - first);
        let all_counts = counts.values().as_primitive::<Int64Type>().values();
        let multiset = |(row, group): (usize, &usize)| {
            let indices = offsets[row] as usize - first..offsets[row + 1] as usize - first;
            let counts = &all_counts[counts.value_offsets()[row] as usize..][..indices.len()];
            (*group, indices, counts)
        };
        let multisets = groups.iter().enumerate().filter(|(row, _)| values.is_valid(*row)).map(multiset);
        if let (Storage::Runs(runs), 0) = (&mut self.storage, elements.null_count()) {
            return runs.merge(&elements, multisets);
        }
        let changes = multisets
            .flat_map(|(group, indices, counts)| indices.zip(counts).map(move |(index, count)| (group, index, *count)));
        self.add(&elements, changes)
    }

    fn convert_to_state(&self, _: &[ArrayRef], _: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        exec_err!("rows are always added up before they travel")
    }

    fn size(&self) -> usize {
        match &self.storage {
            Storage::Runs(runs) => runs.bytes(),
            Storage::Trees(trees) => trees.bytes(),
        }
    }
}

/// The multiplicity that the third argument gives the value of a row: 1 without it, 0 for NULL and negative numbers.
fn frequencies(arguments: &[ArrayRef]) -> impl Fn(usize) -> i64 {
    let given = arguments.get(2).and_then(|given| given.as_primitive_opt::<Int64Type>().cloned());
    move |row| given.as_ref().map_or(1, |given| if given.is_valid(row) { given.value(row).max(0) } else { 0 })
}

/// The multiset of one group.
struct SingleGroup(Multisets);

impl std::fmt::Debug for SingleGroup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Lone")
    }
}

impl SingleGroup {
    fn groups(rows: &[ArrayRef]) -> Vec<usize> {
        vec![0; rows[0].len()]
    }
}

impl Accumulator for SingleGroup {
    fn update_batch(&mut self, arguments: &[ArrayRef]) -> Result<()> {
        self.0.update_batch(arguments, &SingleGroup::groups(arguments), None, 1)
    }

    fn retract_batch(&mut self, arguments: &[ArrayRef]) -> Result<()> {
        let frequencies = frequencies(arguments);
        self.0.resize(1);
        self.0.add(&arguments[0], (0..arguments[0].len()).map(|row| (0, row, -frequencies(row))))
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.0.merge_batch(states, &SingleGroup::groups(states), 1)
    }

    /// Keeps the multiset, as a frame that moves on is evaluated again and again.
    fn evaluate(&mut self) -> Result<ScalarValue> {
        self.0.resize(1);
        let flat = self.0.read(1)?;
        ScalarValue::try_from_array(&self.0.results(flat)?, 0)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.0.resize(1);
        let state = GroupsAccumulator::state(&mut self.0, EmitTo::All)?;
        state.iter().map(|column| ScalarValue::try_from_array(column, 0)).collect()
    }

    fn size(&self) -> usize {
        GroupsAccumulator::size(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::StringArray;

    fn multisets(given: DataType, element: DataType) -> Multisets {
        let kind = if given.is_nested() { Kind::Collect } else { Kind::Percentile };
        Multisets {
            descending: false,
            kind,
            storage: Storage::new(element).unwrap(),
            groups: 0,
            distinct: false,
            shares: vec![0.5],
            given,
        }
    }

    #[test]
    fn results_do_not_depend_on_the_order_of_rows_and_partial_results() {
        let words = [("b", 0), ("a", 1), ("b", 0), ("a", 0), ("c", 1), ("a", 1)];
        let of = |order: &[usize]| {
            let make = || multisets(map_of(DataType::Utf8, DataType::Int32), DataType::Utf8);
            let mut whole = make();
            for half in order.chunks(3) {
                let column: StringArray = half.iter().map(|row| Some(words[*row].0)).collect();
                let groups: Vec<usize> = half.iter().map(|row| words[*row].1).collect();
                let mut part = make();
                part.update_batch(&[Arc::new(column)], &groups, None, 2).unwrap();
                let state = GroupsAccumulator::state(&mut part, EmitTo::All).unwrap();
                assert_eq!(part.size(), 0);
                whole.merge_batch(&state, &[0, 1], 2).unwrap();
            }
            GroupsAccumulator::evaluate(&mut whole, EmitTo::All).unwrap()
        };
        let expected = of(&[0, 1, 2, 3, 4, 5]);
        assert_eq!(expected.as_map().value_offsets(), [0, 2, 4]);
        assert_eq!(&of(&[5, 3, 1, 4, 2, 0]), &expected);
    }

    #[test]
    fn retracted_values_leave_the_frame() {
        let mut frame = SingleGroup(multisets(DataType::Float64, DataType::Float64));
        let column = |values: &[f64]| -> ArrayRef { Arc::new(Float64Array::from(values.to_vec())) };
        frame.update_batch(&[column(&[1.0, 2.0, 9.0])]).unwrap();
        assert_eq!(Accumulator::evaluate(&mut frame).unwrap(), ScalarValue::from(2.0));
        frame.retract_batch(&[column(&[1.0])]).unwrap();
        assert_eq!(Accumulator::evaluate(&mut frame).unwrap(), ScalarValue::from(5.5));
        frame.retract_batch(&[column(&[2.0, 9.0])]).unwrap();
        assert_eq!(Accumulator::evaluate(&mut frame).unwrap(), ScalarValue::Float64(None));
    }
}
