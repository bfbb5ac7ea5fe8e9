//! Aggregates that build or combine bitmaps. The state of a group is a bitmap, or NULL until it has a value.

use super::{Bitmaps, cardinalities, column_of, read};
use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, Int32Type};
use highwater_core::batch::opaque::Opaque::Bitmap;
use highwater_core::error::Result;
use highwater_plan::expr::{Accumulate, AggregateFunction, from_datafusion};
use roaring::RoaringBitmap;

type Combine = fn(&mut RoaringBitmap, RoaringBitmap);

/// Each aggregate twice: for the bitmap, and for its cardinality.
pub(crate) fn all_aggregates() -> Vec<AggregateFunction> {
    let operations: [(&str, DataType, Combine); 4] = [
        ("build", DataType::Int32, |all, one| *all |= one),
        ("and", Bitmap.data_type(), |all, one| *all &= one),
        ("or", Bitmap.data_type(), |all, one| *all |= one),
        ("xor", Bitmap.data_type(), |all, one| *all ^= one),
    ];
    let mut functions = Vec::new();
    for (operation, argument, combine) in operations {
        for (suffix, result, counts) in [("agg", Bitmap.data_type(), false), ("cardinality_agg", DataType::Int64, true)]
        {
            let make = move || Box::new(BitmapGroups { groups: Vec::new(), combine, counts }) as Box<dyn Accumulate>;
            let name = format!("bitmap_{operation}_{suffix}");
            functions.push(AggregateFunction::new(name, [argument.clone()], [Bitmap.data_type()], result, make));
        }
    }
    functions
}

struct BitmapGroups {
    groups: Bitmaps,
    combine: Combine,
    /// True if the result is the cardinality.
    counts: bool,
}

impl Accumulate for BitmapGroups {
    fn accumulate(&mut self, arguments: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        let Some(numbers) = arguments[0].as_primitive_opt::<Int32Type>() else {
            return self.merge(arguments, groups, count);
        };
        self.groups.resize(count, None);
        for (number, group) in numbers.iter().zip(groups) {
            if let Some(number) = number {
                self.groups[*group].get_or_insert_default().insert(number.cast_unsigned());
            }
        }
        Ok(())
    }

    fn merge(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.groups.resize(count, None);
        for (bitmap, group) in read(&states[0]).map_err(from_datafusion)?.into_iter().zip(groups) {
            match (&mut self.groups[*group], bitmap) {
                (_, None) => {}
                (Some(all), Some(one)) => (self.combine)(all, one),
                (empty, first) => *empty = first,
            }
        }
        Ok(())
    }

    fn states(&mut self) -> Result<Vec<ArrayRef>> {
        Ok(vec![column_of(std::mem::take(&mut self.groups))])
    }

    fn results(&mut self) -> Result<ArrayRef> {
        let groups = std::mem::take(&mut self.groups);
        Ok(if self.counts { cardinalities(&groups) } else { column_of(groups) })
    }

    fn bytes(&self) -> usize {
        size_of_val(self.groups.as_slice())
            + self.groups.iter().flatten().map(RoaringBitmap::serialized_size).sum::<usize>()
    }
}
