//! Fed tables: sources that give the frames of the caller, in place of the tables' own.

use arrow::array::{ArrayRef, Int64Array};
use arrow::datatypes::{Field, Schema, SchemaRef};
use highwater_connector::{Context, Gives, Polled, Source, Split, SplitStart, Table};
use highwater_core::batch::{Batch, batch_of, with_weight};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::time::Watermark;
use highwater_format::column_mapping::rows_of_frame;
use highwater_plan::SourceStep;
use std::sync::{Arc, Mutex, MutexGuard};

/// An input event of a fed table.
pub enum Input {
    Rows(Batch),
    Watermark(Watermark),
    End,
}

#[derive(Default)]
struct Inbox {
    input: Option<Input>,
    /// True from an input until the source has passed it on.
    is_pending: bool,
    has_ended: bool,
}

/// A source of a fed table. Clones share their input.
#[derive(Clone)]
pub struct FedSource {
    /// The name of the table.
    pub table: String,
    /// All columns of the table.
    pub columns: SchemaRef,
    /// True if the caller can move its watermark.
    pub has_event_time: bool,
    key: Vec<usize>,
    /// The columns that are read.
    schema: SchemaRef,
    gives: Gives,
    bounded: bool,
    inbox: Arc<Mutex<Inbox>>,
}

impl FedSource {
    /// Takes the place of the source in `step`, which reads `table`.
    pub fn replacing(step: &mut SourceStep, table: &Table) -> FedSource {
        let fed = FedSource {
            table: table.name.clone(),
            columns: Arc::clone(&table.schema),
            has_event_time: step.time.is_some() && !step.by_processing_time(),
            key: table.primary_key.clone(),
            schema: step.source.schema(),
            gives: if step.source.gives() == Gives::Rows { Gives::Rows } else { Gives::Upserts },
            bounded: step.source.bounded(),
            inbox: Arc::default(),
        };
        step.source = Arc::new(fed.clone());
        if fed.has_event_time {
            // results must not depend on how long the caller takes between two frames
            step.idle_timeout = None;
        }
        fed
    }

    /// True for a change stream whose deletions have whole rows.
    pub fn deletes_by_value(&self) -> bool {
        self.gives != Gives::Rows && self.key.is_empty()
    }

    /// The rows of `frame` as this source gives them: added with a `weight` of 1, deleted with -1.
    pub fn rows_of(&self, frame: &Batch, weight: i64) -> Result<Input> {
        if self.gives == Gives::Rows && weight < 0 {
            return Err(Error::invalid("its rows are never deleted")
                .help("only a change stream has deletions: 'upsert-kafka', 'debezium-json', or a database's table"));
        }
        if self.gives == Gives::Rows {
            return rows_of_frame(frame, &self.columns, &self.schema).map(Input::Rows);
        }
        let is_key = |field: &Field| self.key.iter().any(|column| self.columns.field(*column).name() == field.name());
        let is_by_key = weight < 0 && !self.key.is_empty();
        let with_nulls = |is_nullable: &dyn Fn(&Field) -> bool| {
            let fields = self.schema.fields().iter().map(|field| Field::clone(field).with_nullable(is_nullable(field)));
            Arc::new(Schema::new(fields.collect::<Vec<_>>()))
        };
        let wanted = with_nulls(&|field| !is_key(field) && (is_by_key || field.is_nullable()));
        let rows = rows_of_frame(frame, &self.columns, &wanted)?;
        let weights: ArrayRef = Arc::new(Int64Array::from_value(weight, rows.num_rows()));
        let columns = rows.columns().iter().cloned().chain([weights]).collect();
        batch_of(with_weight(&with_nulls(&|_| true)), columns, rows.num_rows()).map(Input::Rows)
    }

    /// Hands `input` to the source, which must have passed on the one before.
    pub fn give(&self, input: Input) {
        let mut inbox = self.inbox();
        if !inbox.has_ended {
            (inbox.input, inbox.is_pending) = (Some(input), true);
        }
    }

    pub fn is_pending(&self) -> bool {
        self.inbox().is_pending
    }

    pub fn has_ended(&self) -> bool {
        self.inbox().has_ended
    }

    fn inbox(&self) -> MutexGuard<'_, Inbox> {
        lock(&self.inbox)
    }
}

impl Source for FedSource {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn bounded(&self) -> bool {
        self.bounded
    }

    fn gives(&self) -> Gives {
        self.gives
    }

    fn splits(&self, _: &Context) -> Result<Vec<String>> {
        Ok(vec![self.table.clone()])
    }

    fn open(&self, splits: &[SplitStart], _: &Context) -> Result<Vec<Box<dyn Split>>> {
        let split = || FedSplit { source: self.clone(), position: 0, watermark: Watermark::NONE };
        Ok(splits.iter().map(|_| Box::new(split()) as Box<dyn Split>).collect())
    }
}

struct FedSplit {
    source: FedSource,
    position: u64,
    watermark: Watermark,
}

impl Split for FedSplit {
    /// Gives a frame whole, so that it is in one epoch and none of its rows is late for another.
    fn poll(&mut self, _: usize) -> Result<Polled> {
        let mut inbox = self.source.inbox();
        match inbox.input.take() {
            Some(Input::Rows(rows)) if rows.num_rows() > 0 => {
                self.position += rows.num_rows() as u64;
                return Ok(Polled::Rows { bytes: rows.get_array_memory_size(), rows });
            }
            Some(Input::Watermark(watermark)) => self.watermark = self.watermark.max(watermark),
            Some(Input::End) => (inbox.has_ended, inbox.is_pending) = (true, false),
            Some(Input::Rows(_)) | None => inbox.is_pending = false,
        }
        Ok(if inbox.has_ended { Polled::Ended } else { Polled::Pending })
    }

    fn position(&self) -> u64 {
        self.position
    }

    fn place(&self, row: usize) -> String {
        format!("frame for '{}', row {row}", self.source.table)
    }

    fn watermark(&self) -> Watermark {
        self.watermark
    }
}
