//! Aggregates over rows that may be retracted, computed from summaries of their groups: exact sums, and sorted values.
//!
//! A result depends only on the rows that are present, and not on the order in which they and others have come and gone. So a summary can
//! be dropped and rebuilt at any time, and no checkpoint has it. Only rows that are present may be retracted.

mod moments;
mod sorted_values;

use crate::float_sum::ExactFloatSum;
use arrow::array::{ArrayRef, AsArray, BooleanArray, Decimal256Array, Float64Array, Int64Array, ListArray};
use arrow::buffer::OffsetBuffer;
use arrow::compute::cast;
use arrow::datatypes::{
    DECIMAL128_MAX_PRECISION, DECIMAL256_MAX_PRECISION, DataType, Decimal128Type, Float64Type, i256,
};
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, from_arrow, with_types};
use highwater_core::error::Result;
use highwater_plan::expr::{
    Accumulators, AggregateCall, Finish, IncrementalCall, Pick, SummaryKind, SummarySpec, Totals,
};
use moments::Moments;
use sorted_values::SortedValues;
use std::sync::Arc;

/// Updates and reads the summaries of the *open* groups, which are numbered from 0.
#[derive(Default)]
pub struct Summarizer {
    columns: Vec<Column>,
    /// For each call: its column, the way to its result, and the type of that.
    calls: Vec<(usize, Finish, DataType)>,
}

/// The summary of a group that is not open.
pub struct Summary(Box<[State]>);

/// One part of the summaries of all open groups.
struct Column {
    spec: SummarySpec,
    coder: Coder,
    states: Vec<State>,
}

struct State {
    count: i64,
    contents: Contents,
    /// With DISTINCT, the copies of each value. Only its first and its last one change the other fields.
    copies: Option<Box<SortedValues>>,
}

enum Contents {
    /// The sum of the values and that of their squares, as far as they are needed.
    Integers([i256; 2]),
    Float(ExactFloatSum),
    Moments(Moments),
    Sorted(SortedValues),
}

impl Summary {
    /// Approximate memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        self.0.iter().map(State::bytes).sum()
    }
}

impl Summarizer {
    /// Starts without open groups.
    pub fn new(calls: Vec<IncrementalCall>) -> Result<Self> {
        let mut summarizer = Summarizer::default();
        for IncrementalCall { summary: spec, finish, result, .. } in calls {
            let shared = summarizer.columns.iter().position(|column| column.spec == spec);
            summarizer.calls.push((shared.unwrap_or(summarizer.columns.len()), finish, result));
            if shared.is_none() {
                let coder = Coder::ordered(&spec.schema, spec.order.iter().copied().enumerate().collect())?;
                summarizer.columns.push(Column { spec, coder, states: Vec::new() });
            }
        }
        Ok(summarizer)
    }

    /// Opens `count` more groups, without rows.
    pub fn open_empty(&mut self, count: usize) {
        for Column { spec, states, .. } in &mut self.columns {
            states.extend(std::iter::repeat_with(|| State::new(spec)).take(count));
        }
    }

    /// Opens one more group.
    pub fn open(&mut self, summary: Summary) {
        self.columns.iter_mut().zip(summary.0).for_each(|(column, state)| column.states.push(state));
    }

    /// Closes the group that was opened last.
    pub fn close_last(&mut self) -> Summary {
        Summary(self.columns.iter_mut().filter_map(|column| column.states.pop()).collect())
    }

    /// Drops all open groups.
    pub fn clear(&mut self) {
        self.columns.iter_mut().for_each(|column| column.states = Vec::new());
    }

    /// Adds `weights[r]` copies of row r to group `groups[r]`.
    pub fn update(&mut self, rows: &Batch, groups: &[usize], weights: &[i64]) -> Result<()> {
        self.columns.iter_mut().try_for_each(|column| column.update(rows, groups, weights))
    }

    /// The results of the open groups, with one column for each call.
    pub fn results(&self) -> Result<Vec<ArrayRef>> {
        self.calls.iter().map(|(column, finish, result)| self.columns[*column].results(finish, result)).collect()
    }
}

impl State {
    fn new(spec: &SummarySpec) -> Self {
        let contents = match spec.kind {
            SummaryKind::Count | SummaryKind::IntegerSum | SummaryKind::IntegerMoments => {
                Contents::Integers([i256::ZERO; 2])
            }
            SummaryKind::FloatSum => Contents::Float(ExactFloatSum::default()),
            SummaryKind::FloatMoments => Contents::Moments(Moments::new(spec.order.len())),
            SummaryKind::Sorted => Contents::Sorted(SortedValues::default()),
        };
        State { count: 0, contents, copies: spec.is_distinct.then(Box::default) }
    }

    /// The sorted values, unless there are none.
    fn values(&self) -> Option<&SortedValues> {
        match &self.contents {
            Contents::Sorted(values) if self.count > 0 => Some(values),
            _ => None,
        }
    }

    /// Appends the values that `pick` asks for.
    fn pick<'a>(&'a self, pick: Pick, picked: &mut Vec<&'a [u8]>) {
        let Some(values) = self.values() else { return };
        let last = self.count - 1;
        match pick {
            Pick::First => picked.extend(values.nth(0)),
            Pick::Last => picked.extend(values.nth(last)),
            Pick::Middle => picked.extend((last / 2..=self.count / 2).filter_map(|rank| values.nth(rank))),
            Pick::Fraction(fraction) => {
                picked.extend(values.nth(((fraction * self.count as f64).ceil() as i64 - 1).clamp(0, last)));
            }
            Pick::MostFrequent => {
                let mut best = (None, 0);
                values.for_each(&mut |value, copies| {
                    if copies > best.1 {
                        best = (Some(value), copies);
                    }
                });
                picked.extend(best.0);
            }
            Pick::Distinct => values.for_each(&mut |value, _| picked.push(value)),
            Pick::All => {
                values.for_each(&mut |value, copies| picked.extend(std::iter::repeat_n(value, copies as usize)))
            }
        }
    }

    fn bytes(&self) -> usize {
        let contents = match &self.contents {
            Contents::Integers(_) | Contents::Float(_) => 0,
            Contents::Moments(moments) => moments.bytes(),
            Contents::Sorted(values) => values.bytes(),
        };
        size_of::<State>() + contents + self.copies.as_ref().map_or(0, |copies| copies.bytes())
    }
}

impl Column {
    fn update(&mut self, rows: &Batch, groups: &[usize], weights: &[i64]) -> Result<()> {
        let kind = self.spec.kind;
        let (operands, weights) = self.spec.evaluate(rows, weights)?;
        let operands = with_types(&operands, &self.spec.schema)?;
        let is_encoded = self.spec.is_distinct || kind == SummaryKind::Sorted;
        let encoded = self.coder.encode_columns(if is_encoded { &operands[..] } else { &[] })?;
        let numbers = operands.iter().map(|operand| as_summands(operand, kind)).collect::<Result<Vec<_>>>()?;
        let integers = numbers[0].as_primitive_opt::<Decimal128Type>().filter(|_| kind != SummaryKind::Count);
        let floats = numbers.iter().filter_map(|column| column.as_primitive_opt::<Float64Type>());
        let floats: Vec<&[f64]> = floats.map(|column| &column.values()[..]).collect();

        for (row, (group, mut weight)) in groups.iter().zip(weights).enumerate() {
            let state = &mut self.states[*group];
            if let Some(copies) = state.copies.as_mut().filter(|_| weight != 0) {
                let before = copies.add(encoded.row(row), weight);
                weight = (before + weight).signum() - before.signum();
            }
            if weight == 0 {
                continue;
            }
            state.count += weight;
            match &mut state.contents {
                Contents::Integers([sum, squares]) => {
                    let Some(integers) = integers else { continue };
                    let value = i256::from_i128(integers.value(row));
                    let copies = value.wrapping_mul(i256::from_i128(weight.into()));
                    *sum = sum.wrapping_add(copies);
                    if kind == SummaryKind::IntegerMoments {
                        *squares = squares.wrapping_add(copies.wrapping_mul(value));
                    }
                }
                Contents::Float(sum) => sum.add_copies(floats[0][row], weight),
                Contents::Moments(moments) => moments.add(&floats, row, weight),
                Contents::Sorted(values) => _ = values.add(encoded.row(row), weight),
            }
        }
        Ok(())
    }

    fn results(&self, finish: &Finish, result: &DataType) -> Result<ArrayRef> {
        let counts = Int64Array::from_iter_values(self.states.iter().map(|state| state.count));
        match finish {
            Finish::Total(call) => {
                let sums: ArrayRef = match self.spec.kind {
                    SummaryKind::Count => Arc::new(counts.clone()),
                    SummaryKind::FloatSum => self.doubles(&|state| match &state.contents {
                        Contents::Float(sum) => Some(sum.rounded()),
                        _ => None,
                    }),
                    _ => self.integers(0, call.totals_type()),
                };
                call.results(&Totals::new(sums, counts))
            }
            Finish::Statistic(statistic) => Ok(self.doubles(&|state| match &state.contents {
                Contents::Moments(moments) => moments.evaluate(*statistic, state.count),
                _ => None,
            })),
            Finish::IntegerVariance(call) => {
                const WIDE: DataType = DataType::Decimal256(DECIMAL256_MAX_PRECISION, 0);
                let sums = [cast(&counts, &WIDE).map_err(from_arrow)?, self.integers(0, WIDE), self.integers(1, WIDE)];
                let groups = Vec::from_iter(0..self.states.len());
                evaluate(call, |accumulators| accumulators.merge(&sums, &groups, groups.len()))
            }
            Finish::Picked(pick, call) => self.evaluate_picked(*pick, call),
            Finish::Percentiles(fractions) => self.percentiles(fractions, result),
        }
    }

    fn doubles(&self, of_state: &dyn Fn(&State) -> Option<f64>) -> ArrayRef {
        Arc::new(self.states.iter().map(of_state).collect::<Float64Array>())
    }

    /// Sum number `index` of the [`Contents::Integers`] of each group.
    fn integers(&self, index: usize, data_type: DataType) -> ArrayRef {
        let sum = |state: &State| if let Contents::Integers(sums) = &state.contents { sums[index] } else { i256::ZERO };
        Arc::new(Decimal256Array::from_iter_values(self.states.iter().map(sum)).with_data_type(data_type))
    }

    fn evaluate_picked(&self, pick: Pick, call: &AggregateCall) -> Result<ArrayRef> {
        let nulls = self.coder.nulls(&self.spec.schema)?;
        let mut picked: Vec<&[u8]> = Vec::new();
        let mut groups = Vec::new();
        for (group, state) in self.states.iter().enumerate() {
            state.pick(pick, &mut picked);
            // an accumulator needs a row for every group, so an empty one gets a row that is filtered out
            picked.extend((state.count == 0).then_some(&*nulls));
            groups.resize(picked.len(), group);
        }
        let mut columns = with_types(&self.coder.decode(picked)?, &self.spec.schema)?;
        let passes: Vec<bool> = groups.iter().map(|group| self.states[*group].count > 0).collect();
        columns.push(Arc::new(BooleanArray::from(passes)));
        let rows = Batch::try_from_iter(columns.into_iter().map(|column| ("operand", column))).map_err(from_arrow)?;
        evaluate(call, |accumulators| accumulators.update(&rows, &groups, self.states.len()))
    }

    fn percentiles(&self, fractions: &[f64], result: &DataType) -> Result<ArrayRef> {
        let nulls = self.coder.nulls(&self.spec.schema)?;
        let mut neighbours: Vec<&[u8]> = Vec::new();
        let mut shares = Vec::new();
        for state in &self.states {
            for rank in fractions.iter().map(|fraction| (state.count - 1) as f64 * fraction) {
                for nearest in [rank.floor(), rank.ceil()] {
                    neighbours.push(state.values().and_then(|values| values.nth(nearest as i64)).unwrap_or(&nulls));
                }
                shares.push((state.count > 0).then_some(rank - rank.floor()));
            }
        }
        let neighbours = cast(&self.coder.decode(neighbours)?[0], &DataType::Float64).map_err(from_arrow)?;
        let (pairs, _) = neighbours.as_primitive::<Float64Type>().values().as_chunks::<2>();
        let interpolate = |(&[low, high], share): (&[f64; 2], Option<f64>)| {
            share.map(|share| if low == high { low } else { (1.0 - share) * low + share * high })
        };
        let values: Float64Array = pairs.iter().zip(shares).map(interpolate).collect();
        let DataType::List(element) = result else { return cast(&values, result).map_err(from_arrow) };
        let offsets = OffsetBuffer::from_lengths(std::iter::repeat_n(fractions.len(), self.states.len()));
        let has_values = self.states.iter().map(|state| state.count > 0).collect();
        let lists = ListArray::try_new(Arc::clone(element), offsets, Arc::new(values), Some(has_values));
        Ok(Arc::new(lists.map_err(from_arrow)?))
    }
}

/// `operand` in the type that a summary of this `kind` adds up.
fn as_summands(operand: &ArrayRef, kind: SummaryKind) -> Result<ArrayRef> {
    let summand = match kind {
        SummaryKind::IntegerSum | SummaryKind::IntegerMoments if operand.data_type().is_integer() => {
            DataType::Decimal128(DECIMAL128_MAX_PRECISION, 0)
        }
        SummaryKind::FloatMoments => DataType::Float64,
        _ => return Ok(Arc::clone(operand)),
    };
    cast(operand, &summand).map_err(from_arrow)
}

/// The results of `call` for the groups that `fill` gives to its ordinary accumulator.
fn evaluate(call: &AggregateCall, fill: impl FnOnce(&mut Accumulators) -> Result<()>) -> Result<ArrayRef> {
    let mut accumulators = Accumulators::new(&Arc::from(std::slice::from_ref(call)))?;
    fill(&mut accumulators)?;
    Ok(accumulators.results()?.remove(0))
}
