//! Calls of an aggregate function in WebAssembly.

use super::sandbox::{Entry, Guest};
use crate::groups::{Addition, Aggregator};
use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use highwater_core::error::{Error, Result};

pub(super) struct GuestAggregator {
    pub guest: Guest,
    pub returns: DataType,
}

impl Aggregator for GuestAggregator {
    fn add(
        &self,
        addition: Addition,
        states: &[ArrayRef],
        groups: ArrayRef,
        rows: &[ArrayRef],
    ) -> Result<Vec<ArrayRef>> {
        let entry = if addition == Addition::Rows { Entry::Accumulate } else { Entry::Merge };
        let (group_count, row_count) = (states[0].len(), groups.len());
        let given = [states, &[groups], rows].concat();
        let wanted: Vec<(&DataType, usize)> = states.iter().map(|state| (state.data_type(), group_count)).collect();
        self.guest.with(row_count, |instance| {
            let given = instance.copy_in(&given)?;
            let answer = instance.call(entry, &[given.rows(group_count)?, given.rows(row_count)?, given.address()])?;
            instance.copy_out(answer, &wanted)
        })
    }

    fn results(&self, states: &[ArrayRef]) -> Result<ArrayRef> {
        let count = states[0].len();
        let results = self.guest.with(count, |instance| {
            let given = instance.copy_in(states)?;
            let answer = instance.call(Entry::Result, &[given.rows(count)?, given.address()])?;
            instance.copy_out(answer, &[(&self.returns, count)])
        });
        results?.pop().ok_or_else(|| Error::internal("a call gave no column"))
    }
}
