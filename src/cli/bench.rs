//! `highwater dev bench`: measures the throughput of this machine, beside that of hand-written loops.

use super::local::run::progress::short;
use super::remote::client::Output;
use super::{print_data, print_line};
use clap::Args;
use clap::builder::PossibleValuesParser;
use comfy_table::{CellAlignment, ColumnConstraint, ContentArrangement, Table, presets};
use highwater_bench::{
    self as bench, Case, ChangeStream, Earlier, IdleServer, LargeState, LimitRuns, Measured, Run, SEED, STANDALONE,
    Scaling, SinkRates, Spread, Suite, Workload,
};
use highwater_core::error::{Error, Result};
use serde::Serialize;
use serde_json::json;
use std::fmt::Display;
use std::path::PathBuf;

/// Argument that selects every workload.
const ALL: &str = "all";

/// Arguments of `dev bench`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Workloads to measure; `large-state` needs 25 GB of disk, so `all` leaves it out
    #[arg(default_values = [ALL], value_parser = PossibleValuesParser::new(Workload::ALL.map(Workload::name).into_iter().chain(STANDALONE).chain([ALL])))]
    workloads: Vec<String>,
    /// Queries of the nexmark workload [default: all]
    #[arg(long, value_name = "Q,…", value_delimiter = ',')]
    queries: Vec<String>,
    /// Worker counts to measure, in one process
    #[arg(long, value_name = "N,…", value_delimiter = ',', default_values_t = [1, 2], value_parser = clap::value_parser!(u16).range(1..=1024))]
    workers: Vec<u16>,
    /// Process counts to measure, with one worker each; counts above 1 are measured in addition to --workers [default: 1,2; 1,2,4,8,16 for scaling,
    /// and 8 of 8 workers]
    #[arg(long, value_name = "N,…", value_delimiter = ',', value_parser = clap::value_parser!(u16).range(1..=1024))]
    processes: Vec<u16>,
    /// Number of words, rows or records in each run [default: enough for about one second]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    rows: Option<u64>,
    /// Numbers of distinct words or keys; workloads without grouping use only the first number
    #[arg(long, value_name = "N,…", value_delimiter = ',', default_values_t = [10_000, 1_000_000], value_parser = clap::value_parser!(u64).range(2..=1 << 24))]
    distinct: Vec<u64>,
    /// Number of measured runs for each case; the median is shown
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    runs: u16,
    /// Length of an epoch, such as `100 ms` [default: the engine's default; 10 ms when latency is measured]
    #[arg(long, value_name = "TICK")]
    tick: Option<String>,
    /// Kafka bootstrap servers [default: a development broker in a separate process]
    #[arg(long, value_name = "HOST:PORT")]
    bootstrap: Option<String>,
    /// PostgreSQL database with wal_level = logical, in which the `change-stream` workload creates and drops a table
    #[arg(long, value_name = "URL", required_if_eq("workloads", ChangeStream::NAME))]
    postgres: Option<String>,
    /// Number of idle pipelines in the workload `server`
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pipelines: u16,
    /// Server that the `connectors` workload writes to; the URL scheme is postgres, redis, cassandra or http
    #[arg(long, value_name = "URL", required_if_eq("workloads", SinkRates::NAME))]
    sink: Vec<String>,
    /// Compare with earlier results, from a file that holds the output of --format json
    #[arg(long, value_name = "FILE")]
    against: Option<PathBuf>,
    /// Output format; JSON has a line for each case, with every run and the cost of its steps
    #[arg(long, value_enum, default_value_t = Output::Text)]
    format: Output,
    /// One measured run: how this program calls itself
    #[arg(long, hide = true, value_name = "JSON")]
    task: Option<String>,
}

impl Arguments {
    /// True if `workload` or `all` was given.
    fn selects(&self, workload: &str) -> bool {
        self.workloads.iter().any(|name| name == workload || name == ALL)
    }

    fn processes_or(&self, default: &[usize]) -> Vec<usize> {
        match self.processes.is_empty() {
            true => default.to_vec(),
            false => self.processes.iter().copied().map(usize::from).collect(),
        }
    }

    /// Prints the `results` of a workload with a report of its own.
    fn print(&self, workload: &str, results: &(impl Serialize + Display)) -> Result<()> {
        let mut line = json!(results);
        line["case"] = json!({ "workload": workload });
        if self.format == Output::Json { print_data(line) } else { print_line(results) }
    }
}

/// Runs the benchmarks and prints their results.
pub fn run(arguments: &Arguments) -> Result<()> {
    if let Some(task) = &arguments.task {
        return bench::perform(task);
    }
    if cfg!(debug_assertions) {
        tracing::warn!("this is a debug build: what it measures says little; `make install` builds an optimized one");
    }
    if let Some(url) = &arguments.postgres
        && arguments.selects(ChangeStream::NAME)
    {
        let rates = ChangeStream::measure(url, arguments.rows.unwrap_or(1_000_000), arguments.runs.into())?;
        arguments.print(ChangeStream::NAME, &rates)?;
    }
    if arguments.workloads.iter().any(|name| !STANDALONE.contains(&name.as_str())) {
        measure_rates(arguments)?;
    }
    if arguments.selects(Scaling::NAME) {
        let alone = arguments.processes_or(&Scaling::DEFAULT_WORKERS).into_iter().map(|processes| (processes, 1));
        let shapes: Vec<_> = alone.chain(arguments.processes.is_empty().then_some(Scaling::DEFAULT_CLUSTER)).collect();
        let traffic =
            Scaling::measure(&shapes, arguments.rows.unwrap_or(Scaling::DEFAULT_ROWS), arguments.distinct[0])?;
        arguments.print(Scaling::NAME, &traffic)?;
    }
    if arguments.selects(IdleServer::NAME) {
        let idle = IdleServer::measure(arguments.pipelines.into(), arguments.runs.into())?;
        arguments.print(IdleServer::NAME, &idle)?;
    }
    // not part of `all`, which must not fill a disk
    if arguments.workloads.iter().any(|name| name == LargeState::NAME) {
        let results = LargeState::measure(arguments.rows.unwrap_or(LargeState::KEYS), arguments.runs.into())?;
        arguments.print(LargeState::NAME, &results)?;
    }
    for url in &arguments.sink {
        let rates = SinkRates::measure(url, arguments.rows, arguments.runs.into())?;
        arguments.print(SinkRates::NAME, &rates)?;
    }
    Ok(())
}

/// Runs the workloads that process rows, and prints their results.
fn measure_rates(arguments: &Arguments) -> Result<()> {
    let named = arguments.workloads.iter().filter(|name| !STANDALONE.contains(&name.as_str()));
    let workloads = match arguments.workloads.iter().any(|name| name == ALL) {
        true => Workload::ALL.to_vec(),
        false => named.map(|name| name.parse()).collect::<Result<_>>()?,
    };
    let queries = match arguments.queries.is_empty() {
        true => bench::queries().collect(),
        false => arguments.queries.iter().map(|name| bench::query(name)).collect::<Result<_>>()?,
    };
    let suite = Suite {
        workloads,
        queries,
        workers: arguments.workers.iter().copied().map(usize::from).collect(),
        processes: arguments.processes_or(&[1, 2]),
        rows: arguments.rows,
        distinct: arguments.distinct.clone(),
        runs: arguments.runs.into(),
        tick: arguments.tick.clone(),
        bootstrap: arguments.bootstrap.clone(),
    };
    let earlier = arguments.against.as_deref().map(Earlier::read).transpose()?;
    if arguments.format == Output::Json {
        let failed = |error: serde_json::Error| Error::internal(error.to_string());
        return suite.run(|measured| {
            if let Err(error) = as_json(measured, earlier.as_ref()).map_err(failed).and_then(print_data) {
                tracing::error!("{error}");
            }
        });
    }
    let mut report = Report { earlier, ..Report::default() };
    let result = suite.run(|measured| {
        tracing::info!(
            "{}: {} {}/s",
            measured.case,
            short(measured.rows_per_second(&measured.pipeline).median),
            measured.unit
        );
        report.add(measured);
    });
    print_line(report.table())?;
    print_line(format_args!(
        "Medians of {} runs, seed {SEED}. Rows are words, events or records, ± half of the difference between",
        arguments.runs
    ))?;
    print_line("the fastest run and the slowest. Of limit: in the same processor time.")?;
    if report.rows.iter().any(|row| !row.of_one_worker.is_empty()) {
        print_line("In parentheses: as many independent pipelines as workers, each with its share of the rows.")?;
    }
    if report.rows.iter().any(|row| !row.latency.is_empty()) {
        print_line(
            "Latency: median / 99 % of epochs or copied records; of a recovery until a commit / a visible row.",
        )?;
    }
    for slower in &report.slower {
        print_line(format_args!("Slower than before: {slower}"))?;
    }
    result
}

/// Rates below this part of the earlier one are reported.
const SLOWER: f64 = 0.9;

/// Maximum table width in characters. Applies to piped output, too.
const TABLE_WIDTH_MAX: u16 = 100;

/// Collects the results for people.
#[derive(Default)]
struct Report {
    earlier: Option<Earlier>,
    rows: Vec<Row>,
    slower: Vec<String>,
}

/// The cells of a case. Those that do not apply are empty.
struct Row {
    work: String,
    workers: String,
    rate: String,
    of_one_worker: String,
    by_cpu: String,
    of_limits: String,
    memory: String,
    latency: String,
    of_earlier: String,
}

impl Report {
    fn add(&mut self, measured: &Measured) {
        let (case, runs) = (&measured.case, &measured.pipeline);
        let rate = measured.rows_per_second(runs);
        let earlier = self.earlier.as_ref().and_then(|earlier| earlier.rows_per_second(case));
        let of_earlier = earlier.map(|other| rate.median / other.max(1e-9));
        if let Some(part) = of_earlier.filter(|part| *part < SLOWER) {
            self.slower.push(format!("{case}, {part:.2} of {}/s", short(earlier.unwrap_or_default())));
        }
        let limit = |limit: &LimitRuns| format!("{:.2} {}", measured.of_limit_by_cpu(limit).median, limit.name);
        self.rows.push(Row {
            work: work(case),
            workers: match case.processes {
                1 => case.workers.to_string(),
                processes => format!("{processes} x {}", case.workers),
            },
            rate: format!("{} ±{:.0}%", short(rate.median), 50.0 * (rate.max - rate.min) / rate.median.max(1e-9)),
            of_one_worker: speedup(measured),
            by_cpu: short(measured.rows_per_cpu_second(runs).median),
            of_limits: measured.limits.iter().map(limit).collect::<Vec<_>>().join("\n"),
            memory: memory(runs),
            latency: latency(runs),
            of_earlier: of_earlier.map(|ratio| format!("{ratio:.2}")).unwrap_or_default(),
        });
    }

    /// The table. It has no column in which every cell would be empty.
    fn table(&self) -> Table {
        type Cell = fn(&Row) -> &String;
        let columns: [(&str, CellAlignment, Cell); 9] = [
            ("workload", CellAlignment::Left, |row| &row.work),
            ("workers", CellAlignment::Right, |row| &row.workers),
            ("rows/s", CellAlignment::Right, |row| &row.rate),
            ("of one\nworker", CellAlignment::Right, |row| &row.of_one_worker),
            ("rows/\nCPU s", CellAlignment::Right, |row| &row.by_cpu),
            ("of limit", CellAlignment::Left, |row| &row.of_limits),
            ("memory,\nMiB", CellAlignment::Right, |row| &row.memory),
            ("latency, ms", CellAlignment::Right, |row| &row.latency),
            ("of\nearlier", CellAlignment::Right, |row| &row.of_earlier),
        ];
        let columns: Vec<_> =
            columns.into_iter().filter(|(.., cell)| self.rows.iter().any(|row| !cell(row).is_empty())).collect();
        let mut table = Table::new();
        table.load_style(presets::UTF8_HORIZONTAL_ONLY).set_content_arrangement(ContentArrangement::Dynamic);
        table.set_width(table.width().map_or(TABLE_WIDTH_MAX, |width| width.min(TABLE_WIDTH_MAX)));
        table.set_header(columns.iter().map(|(name, ..)| *name));
        table.add_rows(self.rows.iter().map(|row| columns.iter().map(|(.., cell)| cell(row))));
        for (column, (_, alignment, _)) in table.column_iter_mut().zip(&columns) {
            column.set_padding((0, 1)).set_cell_alignment(*alignment);
            // only the names of workloads wrap
            if column.index > 0 {
                column.set_constraint(ColumnConstraint::ContentWidth);
            }
        }
        table
    }
}

/// Name of the case's workload, with its number of different keys and the place that its rows come from.
fn work(case: &Case) -> String {
    let mut name = case.name();
    if !matches!(case.workload, Workload::Nexmark | Workload::Formats) {
        name += &format!(" {}", short(case.distinct as f64));
    }
    match case.origin() {
        "memory" | "generator" => name,
        origin => format!("{name}, {origin}"),
    }
}

/// The speedup over one worker, and below it that of independent pipelines.
fn speedup(measured: &Measured) -> String {
    let own = measured.speedup(&measured.pipeline).map(|own| format!("{:.2}", own.median));
    let limit = measured.speedup(&measured.independent).map(|limit| format!("\n({:.2})", limit.median));
    own.into_iter().chain(limit).collect()
}

/// Peak memory.
fn memory(runs: &[Run]) -> String {
    let peaks = runs.iter().map(|run| run.usage.memory_peak_bytes as f64 / f64::from(1 << 20));
    format!("{:.0}", Spread::of(peaks).median)
}

fn latency(runs: &[Run]) -> String {
    let millis = |pick: fn((u32, u32)) -> u32| {
        Spread::of(runs.iter().filter_map(|run| run.epoch_micros).map(|pair| f64::from(pick(pair)) / 1e3)).median
    };
    match runs.iter().any(|run| run.epoch_micros.is_some()) {
        true => format!("{:.1} / {:.1}", millis(|pair| pair.0), millis(|pair| pair.1)),
        false => String::new(),
    }
}

/// A case with all of its runs, and the numbers that the table would show.
fn as_json(measured: &Measured, earlier: Option<&Earlier>) -> Result<String, serde_json::Error> {
    let side = |runs: &[Run]| {
        json!({
            "rows_per_second": measured.rows_per_second(runs),
            "rows_per_cpu_second": measured.rows_per_cpu_second(runs),
            "runs": runs,
        })
    };
    let limit = |limit: &LimitRuns| {
        let mut object = side(&limit.runs);
        object["name"] = json!(limit.name);
        object["of_limit_by_cpu"] = json!(measured.of_limit_by_cpu(limit));
        object["of_limit_by_clock"] = json!(measured.of_limit_by_clock(limit));
        object
    };
    let mut object = json!({
        "case": measured.case,
        "unit": measured.unit,
        "verified_rows": measured.verified_rows,
        "pipeline": side(&measured.pipeline),
        "of_one_worker": measured.speedup(&measured.pipeline),
        "independent_of_one_worker": measured.speedup(&measured.independent),
        "limits": measured.limits.iter().map(limit).collect::<Vec<_>>(),
    });
    if let Some(rate) = earlier.and_then(|earlier| earlier.rows_per_second(&measured.case)) {
        object["of_earlier"] = json!(measured.rows_per_second(&measured.pipeline).median / rate.max(1e-9));
    }
    serde_json::to_string(&object)
}
