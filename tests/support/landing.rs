//! Files that land in a directory, and a pipeline that runs meanwhile.

use crate::support::pipeline::{LIMIT, plan, texts};
use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater::error::Error;
use highwater::runtime::{Running, Workers};
use highwater::time::SystemClock;
use highwater_checkpoint::log::Log;
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::store::Store;
use highwater_plan::WEIGHT;
use highwater_runtime::process::control::RunControl;
use highwater_runtime::{Environment, start_follower, start_with};
use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The endings of files of lines, which name their compression.
pub const ENDINGS: [&str; 4] = ["jsonl", "jsonl.gz", "jsonl.zst", "jsonl.lz4"];

/// Writes `lines` to `path`, compressed as its ending says.
pub fn write_lines(path: &Path, lines: &[String]) {
    let text: Vec<u8> = lines.iter().flat_map(|line| line.bytes().chain(*b"\n")).collect();
    let bytes = match path.extension().and_then(|ending| ending.to_str()) {
        Some("gz") => {
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            encoder.write_all(&text).unwrap();
            encoder.finish().unwrap()
        }
        Some("lz4") => {
            let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
            encoder.write_all(&text).unwrap();
            encoder.finish().unwrap()
        }
        Some("zst") => zstd::encode_all(&text[..], 1).unwrap(),
        _ => text,
    };
    fs::write(path, bytes).unwrap();
}

/// Lets `fill` write files to a hidden folder, and gives that the name `folder`: the files appear at once, and complete.
pub fn land(folder: &Path, fill: impl FnOnce(&Path)) {
    let hidden = folder.with_file_name(".landing");
    fs::create_dir_all(&hidden).unwrap();
    fill(&hidden);
    fs::rename(hidden, folder).unwrap();
}

/// The rows that `batches` leave after their retractions, as text, sorted.
pub fn net_rows(batches: &[RecordBatch]) -> Vec<String> {
    let mut counts: BTreeMap<String, i64> = BTreeMap::new();
    for batch in batches {
        let mut rows = batch.clone();
        let weights = batch.schema().index_of(WEIGHT).ok().map(|column| rows.remove_column(column));
        for (row, text) in texts(&rows).into_iter().enumerate() {
            let weight = weights.as_ref().map_or(1, |weights| weights.as_primitive::<Int64Type>().value(row));
            *counts.entry(text).or_default() += weight;
        }
    }
    let repeat = |(text, count): (String, i64)| vec![text; count.try_into().expect("no row is retracted twice")];
    counts.into_iter().flat_map(repeat).collect()
}

/// The manifest of the newest checkpoint in `store`.
pub fn newest_manifest(store: &Store) -> Option<Manifest> {
    let log = Log::read(store).unwrap();
    Some(Manifest::read(store, &log.latest_checkpoint()?.manifest_ref()).unwrap())
}

/// A running pipeline that writes the memory table `out`.
pub struct Run {
    _guard: EndOnPanic,
    pub running: Running,
    sink: MemorySink,
    text: String,
    /// The names of the sources that do not end.
    followed: Vec<String>,
}

/// Ends the run of a test that fails: dropping a run waits for its workers.
struct EndOnPanic(Arc<RunControl>);

impl Drop for EndOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.fail(Error::internal("the test has failed"));
        }
    }
}

impl Run {
    /// Starts `text`; from the last checkpoint in `store`, if there is one.
    pub fn start(text: &str, workers: usize, store: Option<&Store>) -> Run {
        Run::start_with(text, Builtin::default(), workers, store)
    }

    /// The same with further sources.
    pub fn start_with(text: &str, connectors: Builtin, workers: usize, store: Option<&Store>) -> Run {
        let environment = Environment { store: store.cloned(), ..Environment::new(Arc::new(SystemClock::default())) };
        Run::start_in(text, connectors, workers, environment)
    }

    /// The same with any clock and options.
    pub fn start_in(text: &str, connectors: Builtin, workers: usize, environment: Environment) -> Run {
        Run::start_as(None, text, connectors, workers, environment)
    }

    /// The same, as a `follower` if that has a number.
    pub fn start_as(
        follower: Option<u64>,
        text: &str,
        connectors: Builtin,
        workers: usize,
        environment: Environment,
    ) -> Run {
        let sink = MemorySink::new();
        let plan = plan(text, &connectors.with_sink("out", Arc::new(sink.clone())));
        Run::of_plan(follower, text, plan, sink, workers, environment)
    }

    /// Starts `plan`, which was made of `text`.
    pub fn start_planned(text: &str, plan: highwater_plan::Plan) -> Run {
        let environment = Environment::new(Arc::new(SystemClock::default()));
        Run::of_plan(None, text, plan, MemorySink::new(), 1, environment)
    }

    fn of_plan(
        follower: Option<u64>,
        text: &str,
        plan: highwater_plan::Plan,
        sink: MemorySink,
        workers: usize,
        environment: Environment,
    ) -> Run {
        let followed = plan.sources().filter(|(_, step)| !step.source.bounded());
        let followed = followed.map(|(id, _)| plan.steps[id].name.clone()).collect();
        let running = match follower {
            Some(number) => start_follower(plan, Workers::Threads(workers), environment, number).unwrap(),
            None => start_with(plan, Workers::Threads(workers), environment).unwrap(),
        };
        Run { _guard: EndOnPanic(running.control()), running, sink, text: text.to_owned(), followed }
    }

    /// Waits until `is_done`; `what` names that for a failure.
    pub fn wait_until(&self, what: &str, is_done: impl Fn() -> bool) {
        let began = Instant::now();
        while !is_done() {
            let error = self.running.control().error();
            if (error.is_some() && !is_done()) || began.elapsed() > LIMIT {
                panic!("waits for {what}, has {:?}: {error:?}\n{}", net_rows(&self.sink.batches()), self.text);
            }
            std::thread::sleep((began.elapsed() / 10).clamp(Duration::from_millis(1), Duration::from_millis(20)));
        }
    }

    /// Waits until every source that does not end has read `rows` rows.
    pub fn wait_for_input(&self, rows: usize) {
        self.wait_until(&format!("{rows} rows"), || {
            let steps = self.running.snapshot().steps;
            steps.iter().filter(|step| self.followed.contains(&step.name)).all(|step| step.rows >= rows as u64)
        });
    }

    /// The output of this run so far.
    pub fn output(&self) -> Vec<String> {
        net_rows(&self.sink.batches())
    }

    /// Waits until the output of this run is `expected`.
    pub fn wait_for_output(&self, expected: &[&str]) {
        self.wait_until(&format!("{expected:?}"), || self.output() == expected);
    }

    /// Waits for the error that ends the run.
    pub fn error(self) -> Error {
        self.wait_until("an error", || self.running.control().failed());
        self.running.wait().1.unwrap_err()
    }

    /// Stops the run, which closes no window.
    pub fn stop(self) -> Vec<String> {
        self.running.control().stop();
        self.finish()
    }

    /// Ends the input, so that all windows close.
    pub fn drain(self) -> Vec<String> {
        self.running.control().drain();
        self.finish()
    }

    /// Waits for the end and returns the output. No row may have been late.
    pub fn finish(self) -> Vec<String> {
        self.wait_until("the end", || self.running.finished());
        let (snapshot, result) = self.running.wait();
        result.unwrap_or_else(|error| panic!("{error:?}\n{}", self.text));
        assert_eq!(snapshot.late_rows(), 0, "late rows\n{}", self.text);
        net_rows(&self.sink.batches())
    }
}
