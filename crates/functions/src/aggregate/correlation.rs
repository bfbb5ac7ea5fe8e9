//! `corr` after GROUP BY. Its state is a count and five sums, though the columns have DataFusion's names, which are those of moments.

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Float64Array, UInt64Array};
use arrow::datatypes::{Float64Type, UInt64Type};
use datafusion_common::{Result, internal_err};
use datafusion_expr::{EmitTo, GroupsAccumulator};
use std::array::from_fn;
use std::sync::Arc;

/// The states of all groups.
#[derive(Default)]
pub(super) struct Correlations(Vec<Pairs>);

#[derive(Default, Clone)]
struct Pairs {
    count: u64,
    /// The sums of x, y, xy, x² and y².
    sums: [f64; 5],
}

impl Pairs {
    fn add(&mut self, count: u64, sums: [f64; 5]) {
        self.count += count;
        self.sums = from_fn(|n| self.sums[n] + sums[n]);
    }

    fn correlation(&self) -> Option<f64> {
        let [x, y, xy, xx, yy] = self.sums;
        if x.is_nan() || y.is_nan() {
            return (x.is_nan() && y.is_nan()).then_some(f64::NAN);
        }
        let count = self.count as f64;
        let spread = ((xx - x * (x / count)) * (yy - y * (y / count))).sqrt();
        (self.count > 1 && spread != 0.0).then(|| (xy - x * (y / count)) / spread)
    }
}

impl GroupsAccumulator for Correlations {
    fn update_batch(
        &mut self,
        arguments: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        self.0.resize(count, Pairs::default());
        let [xs, ys] = from_fn(|n| arguments[n].as_primitive::<Float64Type>());
        let passes = |row| filter.is_none_or(|filter| filter.is_valid(row) && filter.value(row));
        for (row, (group, pair)) in groups.iter().zip(xs.iter().zip(ys)).enumerate() {
            if let (Some(x), Some(y)) = pair
                && passes(row)
            {
                self.0[*group].add(1, [x, y, x * y, x * x, y * y]);
            }
        }
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.0.resize(count, Pairs::default());
        let counts = states[0].as_primitive::<UInt64Type>();
        let sums: [&Float64Array; 5] = from_fn(|n| states[n + 1].as_primitive());
        for (row, group) in groups.iter().enumerate() {
            self.0[*group].add(counts.value(row), sums.map(|sum| sum.value(row)));
        }
        Ok(())
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        Ok(Arc::new(Float64Array::from_iter(emit_to.take_needed(&mut self.0).iter().map(Pairs::correlation))))
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        let groups = emit_to.take_needed(&mut self.0);
        let counts: ArrayRef = Arc::new(UInt64Array::from_iter_values(groups.iter().map(|pairs| pairs.count)));
        let sum = |n: usize| Arc::new(Float64Array::from_iter_values(groups.iter().map(|pairs| pairs.sums[n]))) as _;
        Ok(std::iter::once(counts).chain((0..5).map(sum)).collect())
    }

    fn convert_to_state(&self, _: &[ArrayRef], _: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        internal_err!("a correlation has no partial results of single rows")
    }

    fn size(&self) -> usize {
        self.0.capacity() * size_of::<Pairs>()
    }
}
