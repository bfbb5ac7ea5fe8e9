//! A table whose rows a generator yields. Each worker that has splits runs their generators in one process.

use super::options::{BOUNDED, guarantee_of, message_format, recovery_of};
use super::ready;
use super::split::{Generators, PythonSplit, Reading};
use super::table_code::{TableCode, TableProcess};
use crate::python::message::{Message, columns_of};
use arrow::array::AsArray;
use arrow::datatypes::{DataType, Field, SchemaRef};
use highwater_connector::bad::OnError;
use highwater_connector::{Context, Recovery, Side, Source, Split, SplitStart, Table};
use highwater_core::access;
use highwater_core::batch::from_arrow;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_format::{Format, json};
use serde_json::json;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

pub struct PythonSource {
    code: Arc<TableCode>,
    reading: Reading,
    guarantee: &'static str,
    input: Option<String>,
    /// True for a queue that may hide what a query has read from the pipeline. An MQTT session of its own gets copies.
    hides_messages: bool,
    /// The error for a run that may not acknowledge, if reading alone disturbs the pipeline.
    query_refusal: Option<Error>,
    /// The process that has listed the splits, until a worker takes it to read some.
    spare: Mutex<Option<TableProcess>>,
}

impl PythonSource {
    pub fn new(table: &Table, columns: &[usize]) -> Result<Self> {
        let options = &table.options;
        let ready = ready::source(table);
        let (recovery, bounded) = match &ready {
            Some(ready) => (ready.recovery, Some(false)),
            None => (recovery_of(options)?, options.if_given(&BOUNDED, |options, name| options.flag(name))?),
        };
        let reading = Reading {
            table: Arc::clone(&table.schema),
            columns: columns.to_vec(),
            schema: Arc::new(table.schema.project(columns).map_err(from_arrow)?),
            format: message_format(options)?.unwrap_or_else(|| Format::Json(json::Settings::default())),
            on_bad: OnError::of(options)?.on_bad,
            recovery,
            is_bounded: bounded == Some(true),
        };
        if options.has_format("") {
            // This fails now if the format does not support the columns.
            reading.format.decoder(&table.schema, columns)?;
        }
        let call = json!({ "kind": "source", "recovery": recovery, "may_end": bounded != Some(false) });
        let entry = ready.as_ref().map(|ready| ready.entry);
        Ok(PythonSource {
            code: TableCode::new(options, Side::Read, entry, Arc::clone(&reading.schema), call)?,
            guarantee: ready.map_or(guarantee_of(recovery), |ready| ready.guarantee),
            input: ready::feed(table),
            hides_messages: reading.recovery == Recovery::Acknowledge && !ready::is_mqtt(table),
            query_refusal: ready::mqtt_query_refusal(table),
            reading,
            spare: Mutex::default(),
        })
    }

    fn take_process(&self) -> Result<TableProcess> {
        if self.hides_messages && access::is_read_only() {
            let error =
                Error::invalid("a preview cannot read a queue, because it would take messages away from the pipeline");
            return Err(error.help("copy the table into a topic or a file, with a checkpoint_store, and preview that"));
        }
        if let Some(refusal) = self.query_refusal.as_ref().filter(|_| !access::may_acknowledge()) {
            return Err(refusal.clone());
        }
        let spare = lock(&self.spare).take();
        spare.map_or_else(|| self.code.start(), Ok)
    }
}

impl Source for PythonSource {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.reading.schema)
    }

    fn bounded(&self) -> bool {
        self.reading.is_bounded
    }

    fn recovery(&self) -> Recovery {
        self.reading.recovery
    }

    fn guarantee(&self, checkpoints: bool) -> Option<String> {
        let guarantee = match self.reading.recovery {
            Recovery::Position if !checkpoints => {
                "no guarantee: without checkpoints, each run starts without a position"
            }
            Recovery::Acknowledge if !checkpoints => {
                "at least once: a message is acknowledged when its rows are processed; state is not kept"
            }
            _ => self.guarantee,
        };
        Some(guarantee.to_owned())
    }

    fn input(&self) -> Option<String> {
        self.input.clone()
    }

    fn splits(&self, _: &Context) -> Result<Vec<String>> {
        let process = self.take_process()?;
        let answer = process.call(&Message::new("splits"), &json!({}))?;
        *lock(&self.spare) = Some(process);
        let names = columns_of(&mut answer.as_slice(), vec![Field::new("name", DataType::Utf8, true)].into())?;
        Ok(names[0].as_string::<i32>().iter().flatten().map(str::to_owned).collect())
    }

    fn discovers_at_restart(&self) -> bool {
        true
    }

    fn discover(&self, known: &[String], context: &Context) -> Result<Vec<String>> {
        let known: Vec<SplitStart> = known.iter().map(SplitStart::whole).collect();
        let mut names = self.splits(context)?;
        names.retain(|name| known.iter().all(|split| split.id() != name));
        Ok(names)
    }

    fn open(&self, splits: &[SplitStart], _: &Context) -> Result<Vec<Box<dyn Split>>> {
        let generators = Rc::new(Generators::new(self.take_process()?)?);
        let open = |start| -> Result<Box<dyn Split>> {
            Ok(Box::new(PythonSplit::open(start, self.reading.clone(), Rc::clone(&generators))?))
        };
        splits.iter().map(open).collect()
    }
}
