//! The first rows of each key by processing time: `row_number() OVER (PARTITION BY key ORDER BY PROCTIME()) <= n`.
//!
//! Rows of a later epoch come after those of an earlier one, so an emitted row is never retracted. Rows of one epoch are numbered by the
//! rest of ORDER BY, then by all their columns. State: the number of emitted rows of each key. A delta has the key and number of each row.

use crate::aggregate::windowed::push_sliced;
use arrow::array::{ArrayRef, AsArray, UInt64Array};
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, UInt64Type};
use arrow::row::{RowConverter, SortField};
use highwater_core::batch::{Batch, batch_of, bytes_of, from_arrow, take_rows};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::expr::Groups;
use highwater_plan::operator::{CustomOperator, Operator, Output};
use highwater_plan::{SortColumn, compared};
use std::sync::Arc;

/// Name of the table in a delta.
const TABLE: &str = "numbered";

/// The operator's definition in a plan. Its output has the columns of its input and the number of the row.
pub struct Earliest {
    /// A text that identifies the definition: that of all fields.
    pub name: String,
    /// The columns of PARTITION BY.
    pub keys: Vec<usize>,
    /// The sort order within an epoch.
    pub order: Vec<SortColumn>,
    /// Maximum number of rows to emit for each key.
    pub limit: u64,
}

impl CustomOperator for Earliest {
    fn name(&self) -> &str {
        &self.name
    }

    fn schema(&self, input: &SchemaRef) -> Result<SchemaRef> {
        Ok(numbered(input))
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
        let keys = Arc::new(input.project(&self.keys).map_err(from_arrow)?);
        Ok(Box::new(Numbering {
            input: Arc::clone(input),
            output: numbered(input),
            saved: numbered(&keys),
            sorted_by: compared.into_iter().map(|(column, _)| column).collect(),
            converter,
            key_columns: self.keys.clone(),
            keys: Groups::new(keys)?,
            emitted: Vec::new(),
            limit: self.limit,
            rows: Vec::new(),
            unsaved: None,
        }))
    }
}

/// The columns of `rows`, and the number of the row.
fn numbered(rows: &SchemaRef) -> SchemaRef {
    let number = Arc::new(Field::new("row_number", DataType::UInt64, false));
    Arc::new(Schema::new(rows.fields().iter().cloned().chain([number]).collect::<Vec<_>>()))
}

struct Numbering {
    input: SchemaRef,
    output: SchemaRef,
    /// The columns of the state: those of the key, and a number.
    saved: SchemaRef,
    /// Columns in the order in which they are compared.
    sorted_by: Vec<usize>,
    converter: RowConverter,
    key_columns: Vec<usize>,
    keys: Groups,
    /// Number of emitted rows of each key, by the key's number.
    emitted: Vec<u64>,
    limit: u64,
    /// Rows of the open epoch.
    rows: Vec<Batch>,
    /// Keys and numbers that are in no delta yet; None if the pipeline takes no deltas.
    unsaved: Option<Vec<Batch>>,
}

impl Numbering {
    /// The numbers of the keys in `columns`.
    fn intern(&mut self, columns: &[ArrayRef], rows: usize) -> Result<Vec<usize>> {
        let mut numbers = Vec::new();
        self.keys.intern(columns, rows, &mut numbers)?;
        self.emitted.resize(self.keys.len(), 0);
        Ok(numbers)
    }

    fn table(&self, batches: &[Batch]) -> Result<Delta> {
        let routed = (0..self.key_columns.len()).collect();
        Ok(Table::of_batches(TABLE, &self.saved, batches, routed)?.into_iter().collect())
    }
}

impl Operator for Numbering {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        self.rows.push(batch);
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, _: Watermark, out: &mut Output) -> Result<()> {
        if self.rows.is_empty() {
            return Ok(());
        }
        let rows = concat_batches(&self.input, &std::mem::take(&mut self.rows)).map_err(from_arrow)?;
        let columns: Vec<ArrayRef> = self.sorted_by.iter().map(|column| Arc::clone(rows.column(*column))).collect();
        let compared = self.converter.convert_columns(&columns).map_err(from_arrow)?;
        let mut places: Vec<u32> = (0..rows.num_rows() as u32).collect();
        places.sort_unstable_by(|one, other| compared.row(*one as usize).cmp(&compared.row(*other as usize)));
        let rows = take_rows(&rows, places)?;
        let keys: Vec<ArrayRef> = self.key_columns.iter().map(|column| Arc::clone(rows.column(*column))).collect();
        let (mut kept, mut numbers) = (Vec::new(), Vec::new());
        for (row, key) in self.intern(&keys, rows.num_rows())?.into_iter().enumerate() {
            let emitted = &mut self.emitted[key];
            if *emitted < self.limit {
                *emitted += 1;
                kept.push(row as u32);
                numbers.push(*emitted);
            }
        }
        if kept.is_empty() {
            return Ok(());
        }
        let rows = take_rows(&rows, kept)?;
        let numbers: ArrayRef = Arc::new(UInt64Array::from(numbers));
        let with_numbers =
            |columns: Vec<ArrayRef>| -> Vec<ArrayRef> { columns.into_iter().chain([Arc::clone(&numbers)]).collect() };
        if let Some(unsaved) = &mut self.unsaved {
            let keys = self.key_columns.iter().map(|column| Arc::clone(rows.column(*column))).collect();
            unsaved.push(batch_of(Arc::clone(&self.saved), with_numbers(keys), rows.num_rows())?);
        }
        let columns = with_numbers(rows.columns().to_vec());
        push_sliced(batch_of(Arc::clone(&self.output), columns, rows.num_rows())?, out);
        Ok(())
    }

    fn track(&mut self) {
        self.unsaved.get_or_insert_default();
    }

    fn delta(&mut self) -> Result<Delta> {
        let unsaved = self.unsaved.as_mut().map(std::mem::take).unwrap_or_default();
        self.table(&unsaved)
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for table in saved {
            let rows = table.into_rows(TABLE, &self.saved)?;
            let (keys, numbers) = rows.columns().split_at(self.key_columns.len());
            let keys = self.intern(keys, rows.num_rows())?;
            for (key, number) in keys.into_iter().zip(numbers[0].as_primitive::<UInt64Type>().values()) {
                self.emitted[key] = self.emitted[key].max(*number);
            }
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let rows = self.keys.len();
        let mut columns = self.keys.drain()?;
        columns.push(Arc::new(UInt64Array::from(std::mem::take(&mut self.emitted))));
        self.table(&[batch_of(Arc::clone(&self.saved), columns, rows)?])
    }

    fn state_bytes(&self) -> usize {
        self.keys.bytes() + size_of_val(self.emitted.as_slice()) + bytes_of(self.unsaved.iter().flatten())
    }
}
