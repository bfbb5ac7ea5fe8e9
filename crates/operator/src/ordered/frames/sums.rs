//! Counts and sums of frames: a value is added when its row enters, and subtracted when it leaves.

use super::{Kernel, Move, Run, of_key, prefetch_queues};
use crate::float_sum::ExactFloatSum;
use crate::rows::retain_flagged;
use arrow::array::{Array, ArrayRef, ArrowPrimitiveType, AsArray, Int64Array, PrimitiveArray};
use arrow::datatypes::{DataType, Decimal128Type, Decimal256Type, Float64Type, Int64Type, i256};
use highwater_core::error::Result;
use highwater_plan::expr::Totals;
use std::collections::VecDeque;
use std::sync::Arc;

type Native<T> = <T as ArrowPrimitiveType>::Native;

/// The sum of one frame.
pub trait Sum: Default + Send + 'static {
    /// A value that is added.
    type Value: Copy + Send;
    /// The type of the column of sums.
    type Total: ArrowPrimitiveType;

    /// Reads a column of values.
    fn values(column: &ArrayRef) -> Vec<Option<Self::Value>>;
    fn add(&mut self, value: Self::Value);
    fn subtract(&mut self, value: Self::Value);
    fn total(&self) -> Native<Self::Total>;
    /// The sum that has this total.
    fn of_total(total: Native<Self::Total>) -> Self;
}

/// The kernel of a function that adds values up.
pub struct Sums<S: Sum> {
    /// True if rows leave the frames, so that their values are kept.
    slides: bool,
    data_type: DataType,
    frames: Vec<FrameSum<S>>,
    kept_values: usize,
}

struct FrameSum<S: Sum> {
    sum: S,
    /// The number of values that are not NULL.
    count: i64,
    values: VecDeque<Option<S::Value>>,
}

impl<S: Sum> Default for FrameSum<S> {
    fn default() -> Self {
        FrameSum { sum: S::default(), count: 0, values: VecDeque::new() }
    }
}

impl<S: Sum> Sums<S> {
    /// A kernel whose sums have `data_type`.
    pub fn new(slides: bool, data_type: DataType) -> Self {
        Sums { slides, data_type, frames: Vec::new(), kept_values: 0 }
    }
}

impl<S: Sum> Kernel for Sums<S> {
    fn advance(&mut self, values: &ArrayRef, moves: &[Move]) -> Result<Totals> {
        let mut values = S::values(values).into_iter();
        let mut sums = Vec::with_capacity(moves.len());
        let mut counts = Vec::with_capacity(moves.len());
        for &Move { key, leaving, entering } in moves {
            let frame = of_key(&mut self.frames, key);
            for value in (0..leaving).filter_map(|_| frame.values.pop_front()?) {
                frame.sum.subtract(value);
                frame.count -= 1;
            }
            for value in values.by_ref().take(entering as usize) {
                if let Some(value) = value {
                    frame.sum.add(value);
                    frame.count += 1;
                }
                if self.slides {
                    frame.values.push_back(value);
                    self.kept_values += 1;
                }
            }
            self.kept_values -= leaving as usize;
            sums.push(frame.sum.total());
            counts.push(frame.count);
        }
        let sums = PrimitiveArray::<S::Total>::new(sums.into(), None).with_data_type(self.data_type.clone());
        Ok(Totals::new(Arc::new(sums), Int64Array::from(counts)))
    }

    fn prefetch(&self, runs: &[Run]) {
        let frames = runs.iter().filter_map(|run| self.frames.get(run.key as usize));
        prefetch_queues(frames.map(|frame| &frame.values), |value| usize::from(value.is_some()));
    }

    fn resume(&mut self, keys: &[u32], totals: &Totals) -> Result<()> {
        let sums = totals.values.as_primitive::<S::Total>().values();
        for ((key, sum), count) in keys.iter().zip(sums).zip(totals.counts.values()) {
            *of_key(&mut self.frames, *key) =
                FrameSum { sum: S::of_total(*sum), count: *count, values: VecDeque::new() };
        }
        Ok(())
    }

    fn forget(&mut self, key: u32) {
        self.kept_values -= self.frames.get_mut(key as usize).map_or(0, |frame| std::mem::take(frame).values.len());
    }

    fn retain(&mut self, is_kept: &[bool]) {
        retain_flagged(&mut self.frames, is_kept);
    }

    fn bytes(&self) -> usize {
        size_of_val(self.frames.as_slice()) + self.kept_values * size_of::<Option<S::Value>>()
    }
}

/// For functions that only count values, of any type.
#[derive(Default)]
pub struct NoSum;

impl Sum for NoSum {
    type Value = ();
    type Total = Int64Type;

    fn values(column: &ArrayRef) -> Vec<Option<()>> {
        match column.logical_nulls() {
            Some(nulls) => nulls.iter().map(|valid| valid.then_some(())).collect(),
            None => vec![Some(()); column.len()],
        }
    }

    fn add(&mut self, (): ()) {}

    fn subtract(&mut self, (): ()) {}

    fn total(&self) -> i64 {
        0
    }

    fn of_total(_: i64) -> Self {
        NoSum
    }
}

/// A sum of integers or decimals, with more digits than a column can have, so that it does not overflow in between.
#[derive(Default)]
pub struct ExactSum(i256);

impl Sum for ExactSum {
    type Value = i128;
    type Total = Decimal256Type;

    fn values(column: &ArrayRef) -> Vec<Option<i128>> {
        column.as_primitive::<Decimal128Type>().iter().collect()
    }

    fn add(&mut self, value: i128) {
        self.0 = self.0.wrapping_add(i256::from_i128(value));
    }

    fn subtract(&mut self, value: i128) {
        self.0 = self.0.wrapping_sub(i256::from_i128(value));
    }

    fn total(&self) -> i256 {
        self.0
    }

    fn of_total(total: i256) -> Self {
        ExactSum(total)
    }
}

/// A sum of DOUBLE values in the order of their rows, as Flink and PostgreSQL have it. Only for frames that no row leaves.
#[derive(Default)]
pub struct RunningSum(f64);

impl Sum for RunningSum {
    type Value = f64;
    type Total = Float64Type;

    fn values(column: &ArrayRef) -> Vec<Option<f64>> {
        column.as_primitive::<Float64Type>().iter().collect()
    }

    fn add(&mut self, value: f64) {
        self.0 += value;
    }

    fn subtract(&mut self, value: f64) {
        self.0 -= value;
    }

    fn total(&self) -> f64 {
        self.0
    }

    fn of_total(total: f64) -> Self {
        RunningSum(total)
    }
}

impl Sum for ExactFloatSum {
    type Value = f64;
    type Total = Float64Type;

    fn values(column: &ArrayRef) -> Vec<Option<f64>> {
        RunningSum::values(column)
    }

    fn add(&mut self, value: f64) {
        self.add_copies(value, 1);
    }

    fn subtract(&mut self, value: f64) {
        self.add_copies(value, -1);
    }

    fn total(&self) -> f64 {
        self.rounded()
    }

    fn of_total(total: f64) -> Self {
        let mut sum = ExactFloatSum::default();
        sum.add(total);
        sum
    }
}
