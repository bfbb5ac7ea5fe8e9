//! Reads the rows of a table as records of JSON, the form in which a trial compares them.

use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use highwater_connector::{Context, Gives, Polled, Source, Split, SplitStart};
use highwater_core::batch::batch_of;
use highwater_core::error::Result;
use highwater_format::{Encode, Format};
use std::sync::Arc;

/// A source with one column, the JSON of each row of the inner source.
pub(super) struct AsJson(pub Arc<dyn Source>);

impl Source for AsJson {
    fn wrapped(&self) -> Option<&dyn Source> {
        Some(self.0.as_ref())
    }

    fn gives(&self) -> Gives {
        // a change is a line like any other
        Gives::Rows
    }

    fn schema(&self) -> SchemaRef {
        Arc::new(Schema::new(vec![Field::new("line", DataType::Binary, true)]))
    }

    fn bounded(&self) -> bool {
        self.0.bounded()
    }

    fn splits(&self, context: &Context) -> Result<Vec<String>> {
        self.0.splits(context)
    }

    fn open(&self, splits: &[SplitStart], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        let wrap = |split| -> Result<Box<dyn Split>> {
            Ok(Box::new(JsonSplit {
                split,
                encoder: Format::named("json")?.encoder(&self.0.schema())?,
                schema: self.schema(),
            }))
        };
        self.0.open(splits, context)?.into_iter().map(wrap).collect()
    }
}

struct JsonSplit {
    split: Box<dyn Split>,
    encoder: Box<dyn Encode>,
    schema: SchemaRef,
}

impl Split for JsonSplit {
    fn wrapped(&self) -> Option<&dyn Split> {
        Some(self.split.as_ref())
    }

    fn wrapped_mut(&mut self) -> Option<&mut dyn Split> {
        Some(self.split.as_mut())
    }

    fn poll(&mut self, rows_max: usize) -> Result<Polled> {
        let polled = self.split.poll(rows_max)?;
        let Polled::Rows { rows, bytes } = polled else { return Ok(polled) };
        let lines = Arc::new(self.encoder.encode(&rows)?);
        Ok(Polled::Rows { rows: batch_of(Arc::clone(&self.schema), vec![lines], rows.num_rows())?, bytes })
    }

    fn position(&self) -> u64 {
        self.split.position()
    }

    fn place(&self, row: usize) -> String {
        self.split.place(row)
    }
}
