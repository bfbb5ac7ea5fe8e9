//! Sorts the rows of each epoch by `ORDER BY`: the last step before a sink whose results are emitted once, at the end of the input.
//!
//! To a pipeline an epoch is a set, so no step relies on the order of rows; only the reader of the output does. All rows come to one
//! worker.

use crate::aggregate::windowed::push_sliced;
use arrow::array::ArrayRef;
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use arrow::row::{RowConverter, SortField};
use highwater_core::batch::{Batch, from_arrow, take_rows};
use highwater_core::error::Result;
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::operator::{CustomOperator, Operator, Output};
use highwater_plan::{SortColumn, compared};
use std::sync::Arc;

/// The operator's definition in a plan. Its output has the columns of its input.
pub struct Sort {
    /// The sort order. Ties are broken by comparing all columns.
    pub order: Vec<SortColumn>,
}

impl CustomOperator for Sort {
    // the name leaves out the order, so that any order can resume from a checkpoint: nothing is kept from one epoch to the next
    fn name(&self) -> &str {
        "sort"
    }

    fn schema(&self, input: &SchemaRef) -> Result<SchemaRef> {
        Ok(Arc::clone(input))
    }

    fn restores(&self) -> bool {
        true
    }

    fn operator(&self, input: &SchemaRef) -> Result<Box<dyn Operator>> {
        let compared = compared(&self.order, input.fields().len(), &[]);
        let field = |(column, options): &(usize, _)| {
            SortField::new_with_options(input.field(*column).data_type().clone(), *options)
        };
        let converter = RowConverter::new(compared.iter().map(field).collect()).map_err(from_arrow)?;
        let columns = compared.into_iter().map(|(column, _)| column).collect();
        Ok(Box::new(Sorting { schema: Arc::clone(input), columns, converter, rows: Vec::new() }))
    }
}

struct Sorting {
    schema: SchemaRef,
    /// Columns in the order in which they are compared.
    columns: Vec<usize>,
    converter: RowConverter,
    /// Rows of the open epoch.
    rows: Vec<Batch>,
}

impl Operator for Sorting {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        self.rows.push(batch);
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, _: Watermark, out: &mut Output) -> Result<()> {
        if self.rows.is_empty() {
            return Ok(());
        }
        let rows = concat_batches(&self.schema, &std::mem::take(&mut self.rows)).map_err(from_arrow)?;
        let columns: Vec<ArrayRef> = self.columns.iter().map(|column| Arc::clone(rows.column(*column))).collect();
        let compared = self.converter.convert_columns(&columns).map_err(from_arrow)?;
        let mut places: Vec<u32> = (0..rows.num_rows() as u32).collect();
        places.sort_unstable_by(|one, other| compared.row(*one as usize).cmp(&compared.row(*other as usize)));
        push_sliced(take_rows(&rows, places)?, out);
        Ok(())
    }
}
