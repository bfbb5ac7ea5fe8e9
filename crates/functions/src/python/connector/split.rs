//! Reads one generator.
//!
//! ```text
//! generator ─ bounded buffer ─ socket ─ fetching thread ─ one chunk ─▶ poll
//! ```
//! Each stage waits for the next one, which is how backpressure reaches the generator. The position of a split counts its records, and the
//! generator's own position is its cursor.

use super::chunk::{Chunk, Form};
use super::table_code::{CLOSE_TIMEOUT, TableProcess};
use crate::python::message::Message;
use arrow::array::AsArray;
use arrow::datatypes::SchemaRef;
use highwater_connector::bad::{Origin, RecordDecoder, Refused};
use highwater_connector::{Acknowledgement, Polled, Recovery, Split, SplitStart};
use highwater_core::access;
use highwater_core::batch::{Batch, column_bytes, with_schema};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_format::bad_records::OnBad;
use highwater_format::{Format, MessageSplitter, json};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::Waker;
use std::time::Duration;

/// The settings that all splits of a source share.
#[derive(Clone)]
pub struct Reading {
    /// All columns of the table, the indexes of those that are read, and their schema.
    pub table: SchemaRef,
    pub columns: Vec<usize>,
    pub schema: SchemaRef,
    pub format: Format,
    pub on_bad: OnBad,
    pub recovery: Recovery,
    pub is_bounded: bool,
}

/// The process of a worker's splits, and the thread that tells it of commits. It outlives the splits until their last commit.
pub struct Generators {
    process: Arc<TableProcess>,
    /// The newest commit of each split that Python has not been told of. It implies the earlier ones.
    commits: Arc<Mutex<BTreeMap<String, Value>>>,
    /// Wakes the thread. Dropping it ends the thread.
    on_commit: Option<SyncSender<()>>,
    /// The first error of the thread. The channel is closed when the thread has ended.
    failure: Receiver<Error>,
}

impl Generators {
    pub fn new(process: TableProcess) -> Result<Self> {
        let (on_commit, wake_ups) = sync_channel(1);
        let (fail, failure) = sync_channel(1);
        let generators =
            Generators { process: Arc::new(process), commits: Arc::default(), on_commit: Some(on_commit), failure };
        let process = Arc::clone(&generators.process);
        let commits = Arc::clone(&generators.commits);
        spawn(move || {
            let told = wake_ups.iter().try_for_each(|()| {
                let newest = std::mem::take(&mut *lock(&commits));
                newest.values().try_for_each(|commit| process.call(&Message::new("commit"), commit).map(drop))
            });
            match told {
                Ok(()) => drop(process.close()),
                Err(error) => drop(fail.send(error)),
            }
        })?;
        Ok(generators)
    }

    fn commit(&self, split: String, commit: Value) {
        lock(&self.commits).insert(split, commit);
        if let Some(on_commit) = &self.on_commit {
            // If the channel is full, the thread wakes up anyway.
            let _ = on_commit.try_send(());
        }
    }
}

impl Drop for Generators {
    fn drop(&mut self) {
        self.on_commit = None;
        if let Ok(error) = self.failure.recv_timeout(CLOSE_TIMEOUT) {
            tracing::warn!(%error, "the last rows of a source in Python were not acknowledged");
        }
        self.process.kill();
    }
}

fn spawn(work: impl FnOnce() + Send + 'static) -> Result<()> {
    let spawned = std::thread::Builder::new().name("python source".into()).spawn(work);
    spawned.map(drop).map_err(|error| Error::unavailable(format!("no thread is left: {error}")))
}

/// A chunk, the end of the generator, or its error.
type Fetched = Result<Option<Chunk>>;

/// Starts the generator, and delivers its chunks until `deliver` returns false. The first chunk is empty.
fn fetch(process: &TableProcess, start: &SplitStart, splitter: MessageSplitter, deliver: impl Fn(Fetched) -> bool) {
    let call = |method, arguments: Value| process.call_within(&Message::new(method), &arguments, Duration::MAX);
    let arguments = json!({
        "split": start.id(),
        "position": start.cursor(),
        "is_resumed": start.position.is_some(),
        "keeps_receipts": access::may_acknowledge(),
    });
    let mut next = call("open", arguments).map(|_| Some(Chunk::default()));
    loop {
        let is_last = !matches!(next, Ok(Some(_)));
        if !deliver(next) || is_last {
            return;
        }
        next = call("read", json!({ "split": start.id() })).and_then(|answer| Chunk::read(&answer, splitter));
    }
}

pub struct PythonSplit {
    name: String,
    reading: Reading,
    fetched: Receiver<Fetched>,
    /// What [`Split::wake_on_rows`] has found in `fetched`.
    peeked: Option<Fetched>,
    waker: Arc<OnceLock<Waker>>,
    chunk: Chunk,
    has_started: bool,
    has_ended: bool,
    /// The decoder of the last batch with the form of its records, unless that came as columns.
    decoder: Option<(Form, RecordDecoder)>,
    /// The positions before and after the last batch.
    batch_start: u64,
    position: u64,
    cursor: Option<String>,
    /// The number of items that this run has taken.
    items: usize,
    needs_commit: bool,
    generators: Rc<Generators>,
}

impl PythonSplit {
    pub fn open(start: &SplitStart, reading: Reading, generators: Rc<Generators>) -> Result<Self> {
        let (sender, fetched) = sync_channel(1);
        let waker = Arc::new(OnceLock::<Waker>::new());
        let shared_waker = Arc::clone(&waker);
        let deliver = move |next: Fetched| {
            let is_open = sender.send(next).is_ok();
            shared_waker.get().into_iter().for_each(Waker::wake_by_ref);
            is_open
        };
        let process = Arc::clone(&generators.process);
        let own_start = start.clone();
        let splitter = reading.format.message_splitter();
        spawn(move || fetch(&process, &own_start, splitter, deliver))?;
        Ok(PythonSplit {
            name: start.id().to_owned(),
            reading,
            fetched,
            peeked: None,
            waker,
            chunk: Chunk::default(),
            has_started: false,
            has_ended: false,
            decoder: None,
            batch_start: 0,
            position: start.position.unwrap_or_default(),
            cursor: start.cursor().map(str::to_owned),
            items: 0,
            // The last run may have died between a checkpoint and the call that follows it.
            needs_commit: start.cursor().is_some(),
            generators,
        })
    }

    fn decode(&mut self, records: Batch) -> Result<Batch> {
        let form = self.chunk.form;
        let kept = self.decoder.take().filter(|(earlier, _)| *earlier == form);
        let Reading { table, columns, schema, format, on_bad, .. } = &self.reading;
        let mut decoder = match (form, kept) {
            (Form::Columns, _) => return with_schema(records, schema),
            (_, Some((_, decoder))) => decoder,
            (Form::Json, None) => {
                RecordDecoder::new(Format::Json(json::Settings::default()).decoder(table, columns)?, *on_bad)
            }
            (Form::Messages, None) => RecordDecoder::new(format.decoder(table, columns)?, *on_bad),
        };
        let rows = decoder.decode(records.column(0).as_binary::<i32>().clone());
        self.decoder = Some((form, decoder));
        rows.map_err(|bad| Error::data(bad.reason).within(self.place_of(bad.index)))
    }

    fn record_of(&self, row: usize) -> usize {
        self.decoder.as_ref().map_or(row, |(_, decoder)| decoder.record_map().record_of(row))
    }

    fn bytes_of(&self, record: usize) -> Option<Vec<u8>> {
        self.decoder.as_ref()?.1.record(record)
    }

    fn place_of(&self, record: usize) -> String {
        format!("{}, record {}", self.name, self.batch_start + record as u64 + 1)
    }
}

impl Split for PythonSplit {
    fn poll(&mut self, rows_max: usize) -> Result<Polled> {
        if let Ok(error) = self.generators.failure.try_recv() {
            return Err(error);
        }
        while !self.has_ended {
            if self.chunk.is_empty() {
                let Some(next) = self.peeked.take().or_else(|| self.fetched.try_recv().ok()) else {
                    return Ok(Polled::Pending);
                };
                let next = next?;
                self.has_started = true;
                self.has_ended = next.is_none();
                self.chunk = next.unwrap_or_default();
                continue;
            }
            let taken = self.chunk.take(rows_max.max(1))?;
            self.items += taken.items;
            self.needs_commit |= taken.items > 0;
            self.cursor = taken.position.or(self.cursor.take());
            if let Some(records) = taken.records {
                self.batch_start = self.position;
                self.position += records.num_rows() as u64;
                let bytes = records.columns().iter().map(column_bytes).sum::<usize>().max(records.num_rows());
                return Ok(Polled::Rows { rows: self.decode(records)?, bytes });
            }
        }
        Ok(Polled::Ended)
    }

    fn position(&self) -> u64 {
        self.position
    }

    fn cursor(&self) -> Option<String> {
        self.cursor.clone()
    }

    fn acknowledgement(&mut self) -> Option<Acknowledgement> {
        if !self.has_started || !std::mem::take(&mut self.needs_commit) {
            return None;
        }
        let commit = json!({ "split": self.name, "items": self.items, "position": self.cursor });
        let name = self.name.clone();
        let generators = Rc::clone(&self.generators);
        Some(Box::new(move || generators.commit(name, commit)))
    }

    fn place(&self, row: usize) -> String {
        self.place_of(self.record_of(row))
    }

    fn record(&self, row: usize) -> Option<Vec<u8>> {
        self.bytes_of(self.record_of(row))
    }

    fn take_refused(&mut self) -> Vec<Refused> {
        let bad = self.decoder.as_mut().map_or_else(Vec::new, |(_, decoder)| decoder.take_bad());
        Refused::all(bad, |at| (self.bytes_of(at), Origin { place: self.place_of(at), ..Origin::default() }))
    }

    fn wake_on_rows(&mut self, waker: &Waker) -> bool {
        self.waker.get_or_init(|| waker.clone());
        self.peeked = self.peeked.take().or_else(|| self.fetched.try_recv().ok());
        self.chunk.is_empty() && self.peeked.is_none()
    }

    fn caught_up(&self) -> bool {
        self.has_ended
            || (self.has_started && !self.reading.is_bounded && self.chunk.is_empty() && self.peeked.is_none())
    }
}
