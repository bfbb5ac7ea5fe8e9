//! Multisets as columns, from which results and partial results are made.

use arrow::array::{ArrayRef, AsArray};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::Float64Type;
use datafusion_common::{Result, exec_datafusion_err};

/// Multisets of several groups, one after the other.
pub(super) struct Flat {
    pub values: ArrayRef,
    pub counts: Vec<i64>,
    /// The end of each group in `values`, after a first 0.
    pub ends: OffsetBuffer<i32>,
}

/// The [`Flat::ends`] of groups with these `lengths`.
pub(super) fn ends_of(lengths: impl Iterator<Item = usize>) -> Result<OffsetBuffer<i32>> {
    let mut end = 0;
    let ends = lengths.map(|length| {
        end += length;
        i32::try_from(end).map_err(|_| exec_datafusion_err!("the groups have more than {} values", i32::MAX))
    });
    Ok(OffsetBuffer::new(std::iter::once(Ok(0)).chain(ends).collect::<Result<Vec<i32>>>()?.into()))
}

impl Flat {
    /// The index of the first value of a group with which `share` of its values are reached.
    pub fn index_at(&self, group: usize, share: f64, descending: bool) -> Option<i32> {
        let mut range = self.ends[group]..self.ends[group + 1];
        let total: i64 = range.clone().map(|at| self.counts[at as usize]).sum();
        let mut missing = (total as f64 * share).ceil() as i64;
        let is_reached = |at: &i32| {
            missing -= self.counts[*at as usize];
            missing <= 0
        };
        if descending { range.rfind(is_reached) } else { range.find(is_reached) }
    }

    /// The value of a group below which `share` of its values lie, between the two nearest ones if need be.
    pub fn at(&self, group: usize, share: f64) -> Option<f64> {
        let range = self.ends[group] as usize..self.ends[group + 1] as usize;
        let values = self.values.as_primitive::<Float64Type>();
        let total: i64 = self.counts[range.clone()].iter().sum();
        let place = (total - 1) as f64 * share;
        let nth = |wanted: f64| {
            let mut before = 0;
            let found = range.clone().find(|at| {
                before += self.counts[*at];
                before as f64 > wanted
            });
            found.map(|at| values.value(at))
        };
        let (low, high) = (nth(place.floor())?, nth(place.ceil())?);
        let above = place - place.floor();
        Some(if low == high { low } else { (1.0 - above) * low + above * high })
    }
}
