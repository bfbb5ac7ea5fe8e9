//! The cost of idle pipelines on a server: processor time and memory of all processes together, and the latency of the API.
//!
//! Each pipeline follows a file, counts in windows and writes exactly once, with the default settings. It reads one row and then has
//! nothing to do. Processor time is measured while nobody asks the server. Then one client asks what the page asks, a request at a time.

use crate::supervised::Supervised;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, SystemClock};
use highwater_runtime::process::spawn::descendants;
use highwater_runtime::process::usage;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use std::{fmt, fs};

/// Timeout for the start of the server or a pipeline, and for an answer.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Time in which polling slows down after the last row.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// Idle time and requests that each run adds to the measurement.
const RUN_TIME: Duration = Duration::from_secs(2);
const RUN_REQUESTS: usize = 300;

const PIPELINE: &str = "
CREATE TABLE words (word STRING, sent TIMESTAMP(3), WATERMARK FOR sent AS sent)
  WITH ('connector' = 'file', 'path' = 'words.jsonl', 'format' = 'json', 'scan.follow' = 'true');
CREATE TABLE counts (word STRING, n BIGINT) WITH ('connector' = 'file', 'path' = '{name}/', 'format' = 'json');
INSERT INTO counts SELECT word, count(*) AS n FROM tumble(words, sent, INTERVAL '1' MINUTE) GROUP BY window_start, word;
";

/// Results of the workload `server`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct IdleServer {
    /// Number of pipelines.
    pub pipelines: usize,
    /// Processor seconds a second, of the server and all pipelines.
    pub cores: f64,
    /// Memory of all these processes, with shared pages counted once: the sum of their proportional set sizes.
    pub memory_bytes: u64,
    /// Number of requests, in equal parts for the list, a pipeline's details and its live numbers.
    pub requests: usize,
    /// Median latency of a request, its connection included.
    pub api_median_ms: f64,
    /// The 99th percentile of that latency.
    pub api_p99_ms: f64,
}

impl fmt::Display for IdleServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let IdleServer { pipelines, cores, memory_bytes, requests, api_median_ms, api_p99_ms } = self;
        writeln!(
            f,
            "A server with {pipelines} idle pipelines: {cores:.2} cores and {} MiB together.",
            memory_bytes >> 20
        )?;
        write!(f, "Its API: {api_median_ms:.1} / {api_p99_ms:.1} ms, median / 99 % of {requests} requests.")
    }
}

impl IdleServer {
    /// Name of the workload on the command line.
    pub const NAME: &str = "server";

    /// Starts a server with `pipelines` pipelines in a temporary folder, and measures it for the time of `runs` runs.
    ///
    /// # Errors
    /// If a pipeline does not run from the beginning to the end.
    pub fn measure(pipelines: usize, runs: usize) -> Result<IdleServer> {
        let clock = SystemClock::default();
        let folder = tempfile::tempdir().map_err(failed)?;
        fs::write(folder.path().join("words.jsonl"), "{\"word\": \"tide\", \"sent\": \"2024-01-01T00:00:00Z\"}\n")
            .map_err(failed)?;
        let log = folder.path().join("server.log");
        let mut server = Supervised::start(&["server", "--port", "0", "--dir", "state", "--log", "info"], &log)?;
        let address = server.until("the server listens", TIMEOUT, &clock, || {
            let logged = fs::read_to_string(&log).map_err(failed)?;
            Ok(logged.split_once("server at http://").and_then(|(_, rest)| Some(rest.split_once(',')?.0.to_owned())))
        })?;
        let names: Vec<String> = (0..pipelines).map(|number| format!("idle-{number}")).collect();
        let get = |path: &str| request(&address, "GET", path, "");
        for name in &names {
            request(
                &address,
                "PUT",
                &format!("/{name}"),
                &json!({ "definition": PIPELINE.replace("{name}", name) }).to_string(),
            )?;
        }
        for name in &names {
            server.until(&format!("{name} has read its row and has a checkpoint"), TIMEOUT, &clock, || {
                let live = get(&format!("/{name}/live"))?;
                Ok((live["steps"][0]["rows_out"] == 1 && live["committed"].is_u64()).then_some(()))
            })?;
        }
        clock.sleep(SETTLE_TIME);

        let processes: Vec<u32> = descendants(server.id()).into_iter().chain([server.id()]).collect();
        let cpu = || processes.iter().map(|process| usage::of_process(*process).0).sum::<Duration>();
        let (before, since) = (cpu(), clock.monotonic());
        clock.sleep(RUN_TIME * runs as u32);
        let cores = cpu().saturating_sub(before).div_duration_f64(clock.monotonic() - since);

        let paths = names.iter().flat_map(|name| [String::new(), format!("/{name}"), format!("/{name}/live")]);
        let mut latencies = Vec::new();
        for path in paths.cycle().take(RUN_REQUESTS * runs) {
            let since = clock.monotonic();
            get(&path)?;
            latencies.push(clock.monotonic() - since);
        }
        latencies.sort_unstable();
        let percentile =
            |share: usize| latencies.get(latencies.len() * share / 100).map_or(0.0, |took| took.as_secs_f64() * 1e3);
        let memory_bytes = processes.iter().map(|process| proportional_memory(*process)).sum::<Result<u64>>()?;

        let all = get("")?;
        if let Some(broken) =
            all.as_array().into_iter().flatten().find(|of| of["status"] != "running" || of["attempt"] != 1)
        {
            return Err(Error::internal(format!("a pipeline did not run all the time: {broken}")));
        }
        server.stop(&clock)?;
        Ok(IdleServer {
            pipelines,
            cores,
            memory_bytes,
            requests: latencies.len(),
            api_median_ms: percentile(50),
            api_p99_ms: percentile(99),
        })
    }
}

fn failed(error: std::io::Error) -> Error {
    Error::unavailable(format!("the server cannot be measured: {error}")).caused_by(error)
}

/// Sends a request for `path` below `/api/v1/pipelines`, on a connection of its own.
fn request(address: &str, method: &str, path: &str, body: &str) -> Result<Value> {
    let mut connection = TcpStream::connect(address).map_err(failed)?;
    connection.set_read_timeout(Some(TIMEOUT)).map_err(failed)?;
    let headers = format!("Host: {address}\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
    connection
        .write_all(format!("{method} /api/v1/pipelines{path} HTTP/1.0\r\n{headers}\r\n\r\n{body}").as_bytes())
        .map_err(failed)?;
    let mut answer = String::new();
    connection.read_to_string(&mut answer).map_err(failed)?;
    let granted = answer.split_once("\r\n\r\n").filter(|(head, _)| head.split(' ').nth(1) == Some("200"));
    granted
        .and_then(|(_, body)| serde_json::from_str(body).ok())
        .ok_or_else(|| Error::internal(format!("{method} {path}: {answer}")))
}

/// Proportional set size of a process, in bytes.
fn proportional_memory(process: u32) -> Result<u64> {
    let read = |file: &str| fs::read_to_string(format!("/proc/{process}/{file}"));
    let maps = read("smaps_rollup").or_else(|_| read("smaps")).map_err(failed)?;
    let sizes =
        maps.lines().filter_map(|line| line.strip_prefix("Pss:")?.split_whitespace().next()?.parse::<u64>().ok());
    Ok(sizes.sum::<u64>() << 10)
}
