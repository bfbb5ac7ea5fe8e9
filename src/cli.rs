//! The command line. Each subcommand is a module with its arguments and one function that runs it.
//!
//! Results go to standard output, everything about the run to standard error. Exit codes, the same for every command:
//!
//! | code | meaning |
//! |---|---|
//! | 0 | the input ended, or the pipeline was stopped cleanly (Ctrl-C, SIGTERM) |
//! | 1 | a bug in Highwater; a test that fails; or a `show diff`, `plan` or `state reconcile` that finds a difference |
//! | 2 | the definition or the call is wrong |
//! | 3 | the input holds something that the definition does not allow |
//! | 4 | a service, a file or another process did not answer |
//! | 5 | this process does not belong to the run: another plan, secret or generation |
//! | 6 | stored checkpoints are damaged or incomplete |

mod bench;
mod broker;
mod generate;
mod groups;
mod help;
pub(crate) mod local;
mod log_filter;
mod log_lines;
mod python_api;
mod remote;
mod repair_flags;
mod server;
mod shell;
mod signals;
mod telemetry;
mod wrapping;

use crate::cli::local::verify::redirect::Redirected;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use groups::{Dev, Server, Show, State};
use highwater_builtin::extensions::Extensions;
use highwater_core::access::WithoutAcknowledgements;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::terminal::{visible, visible_json, visible_lines};
use highwater_server::child;
use highwater_server::shared_views::Sharing;
use local::run::progress;
use local::{check, diff, explain, init, reconcile, repair, replay, run, state, stop, tables, test, verify};
use remote::{apply, context, node, pipelines, plan, query, rollback, status, submit};
use server::{credentials, inspect};
use std::io::{IsTerminal, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use telemetry::Telemetry;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer};

/// Log filter if neither `--log` nor `HIGHWATER_LOG` is given.
const DEFAULT_LOG: &str = "info";

/// Columns that help takes at most.
const HELP_WIDTH: usize = 110;

/// Stream processing in SQL over Kafka topics and files, with deterministic epochs
#[derive(Debug, Parser)]
#[command(name = "highwater", version, max_term_width = HELP_WIDTH)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// Format of log lines on standard error
    #[arg(long, global = true, value_enum, default_value_t = LogFormat::Plain, value_name = "FORMAT", help_heading = "Logging")]
    log_format: LogFormat,
    /// Log filter: `debug` enables Highwater's debug lines, and `debug,reqwest=debug` adds those of a library
    #[arg(
        long,
        global = true,
        value_name = "FILTER",
        default_value = DEFAULT_LOG,
        env = "HIGHWATER_LOG",
        help_heading = "Logging"
    )]
    log: String,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create a starter pipeline or project
    Init(init::Arguments),
    /// Check pipelines without running them
    Check(check::Arguments),
    /// Run pipeline tests that are written in SQL
    Test(test::Arguments),
    /// Open an interactive SQL shell
    Sql(shell::Arguments),
    /// Run a pipeline until its input ends or it is stopped
    Run(run::Arguments),
    /// Show a pipeline's plan, tables or rows, or what a change does
    #[command(subcommand)]
    Show(Show),
    /// Show what it takes to make a server match a project
    Plan(plan::Arguments),
    /// Make a server match a project, and roll back if a change fails
    Apply(apply::Arguments),
    /// Deploy one file to a server, as a pipeline or its new version
    Submit(submit::Arguments),
    /// Return a pipeline on a server to an earlier version
    Rollback(rollback::Arguments),
    /// List, describe, diagnose or watch the pipelines on a server
    Status(status::Arguments),
    /// Show the log of a pipeline on a server
    Logs(pipelines::LogArguments),
    /// Start or restart a pipeline on a server
    Start(pipelines::StartArguments),
    /// Stop a local or deployed pipeline after a final checkpoint
    Stop(stop::StopArguments),
    /// Stop a pipeline and remove it from a server
    Rm(pipelines::RemoveArguments),
    /// Skip a bad record, reset a watermark, or refill a sink
    Repair(repair::Arguments),
    /// Inspect, save, replay or remove checkpoints; reconcile mirrors
    #[command(subcommand)]
    State(State),
    /// Start a server, or manage its nodes, tokens and addresses
    #[command(args_conflicts_with_subcommands = true)]
    Server {
        #[command(subcommand)]
        command: Option<Server>,
        #[command(flatten)]
        arguments: server::Arguments,
    },
    /// Tools: a local broker, fault trials, benchmarks, completions
    #[command(subcommand)]
    Dev(Dev),
    /// Tell a server about a definition
    #[command(hide = true)]
    Inspect(inspect::InspectArguments),
    /// Tell a server whether the Python of a definition can be loaded
    #[command(hide = true)]
    LoadPython(inspect::Arguments),
    /// Tell a server whether a definition reaches its tables
    #[command(hide = true)]
    TryConnections(inspect::Arguments),
    /// Tell a server which state a definition would keep
    #[command(hide = true)]
    Compare(inspect::CompareArguments),
    /// Tell a server how much log the replication slots of a pipeline hold
    #[command(hide = true)]
    RetainedLogs(local::definition::Definition),
    /// Show a server the first results of a definition
    #[command(hide = true)]
    Preview(inspect::PreviewArguments),
    /// Replay a server's present version of a pipeline for a diff
    #[command(hide = true)]
    DiffOld(diff::OldArguments),
    /// Tell a server how a definition differs from that
    #[command(hide = true)]
    DiffNew(diff::NewArguments),
    /// Tell a server how a mirror's copies differ from their source
    #[command(hide = true)]
    ReconcileCopies(reconcile::Comparison),
    /// Run a query or a pipeline for the Python module
    #[command(hide = true)]
    PythonApi,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum LogFormat {
    Plain,
    Json,
}

/// Parses the arguments of the process and runs the command.
pub fn main() -> ExitCode {
    main_with(&Extensions::new())
}

/// Does the same as [`main`] for a program with connectors, functions and operators of its own, which pipelines in SQL and YAML can name.
/// With `--processes` the other processes run this program, too.
pub fn main_with(extensions: &Extensions) -> ExitCode {
    let matches = help::grouped(Cli::command()).try_get_matches().map_err(shell::suggest_sql);
    let cli = matches.and_then(|matches| Cli::from_arg_matches(&matches)).unwrap_or_else(|error| error.exit());
    // The processes of a server inherit this, so they get no huge pages before they come here either.
    if matches!(cli.command, Command::Run(_) | Command::Server { command: None, .. }) {
        highwater_runtime::process::huge_pages::postpone();
    }
    let telemetry = start_logging(&cli);
    let with_folder = child::folder().map(|folder| extensions.clone().in_folder(folder));
    let extensions = with_folder.as_ref().unwrap_or(extensions);
    let with_views = Sharing::of_process().map(|sharing| extensions.clone().with_upstream_views(sharing.upstreams));
    let extensions = with_views.as_ref().unwrap_or(extensions);
    // All other commands only look at tables. The shell and the Python module decide for each statement.
    let runs_pipelines =
        matches!(cli.command, Command::Run(_) | Command::Sql(_) | Command::PythonApi | Command::Dev(Dev::Bench(_)));
    let _query = (!runs_pipelines).then(WithoutAcknowledgements::begin);
    let result = match cli.command {
        Command::Init(arguments) => init::run(&arguments),
        Command::Sql(arguments) => return shell::run(&arguments, extensions),
        Command::Test(arguments) => return test::run(&arguments, extensions),
        Command::Show(Show::Diff(arguments)) => return diff::run(&arguments, extensions),
        Command::DiffOld(arguments) => diff::replay_old(&arguments, extensions),
        Command::DiffNew(arguments) => diff::replay_new(&arguments, extensions),
        Command::State(State::Reconcile(arguments)) => return reconcile::run(&arguments, extensions),
        Command::ReconcileCopies(arguments) => reconcile::run_for_server(&arguments, extensions),
        Command::PythonApi => python_api::run(extensions),
        Command::Run(arguments) => match verify::trial() {
            Ok(None) => run::run(arguments, extensions, extensions),
            Ok(Some(trial)) => run::run(arguments, &Redirected::new(extensions, trial), extensions),
            Err(error) => Err(error),
        },
        Command::Dev(Dev::Verify(arguments)) => verify::run(&arguments, extensions),
        Command::Server { command: None, arguments } => server::run(arguments, extensions),
        Command::Inspect(arguments) => inspect::inspect(&arguments, extensions),
        Command::LoadPython(arguments) => inspect::load_python(&arguments, extensions),
        Command::TryConnections(arguments) => inspect::try_connections(&arguments, extensions),
        Command::Preview(arguments) => inspect::preview(&arguments, extensions),
        Command::Compare(arguments) => inspect::compare(&arguments, extensions),
        Command::RetainedLogs(definition) => inspect::retained_logs(&definition, extensions),
        Command::Server { command: Some(Server::Audit(arguments)), .. } => pipelines::audit(&arguments),
        Command::Server { command: Some(Server::Certs(arguments)), .. } => credentials::certs(&arguments),
        Command::Server { command: Some(Server::Token(arguments)), .. } => credentials::token(&arguments),
        Command::Submit(arguments) => submit::run(&arguments),
        Command::Plan(arguments) => return plan::run(&arguments),
        Command::Apply(arguments) => apply::run(&arguments),
        Command::Rollback(arguments) => rollback::run(&arguments),
        Command::Repair(arguments) => repair::run(&arguments, extensions),
        Command::Status(arguments) => status::run(arguments),
        Command::Logs(arguments) => pipelines::logs(&arguments),
        Command::Show(Show::Rows(arguments)) => query::run(&arguments),
        Command::Server { command: Some(Server::Node(arguments)), .. } => node::run(&arguments),
        Command::Server { command: Some(Server::Context(arguments)), .. } => context::run(&arguments),
        Command::Start(arguments) => pipelines::start(&arguments),
        Command::Rm(arguments) => pipelines::remove(&arguments),
        Command::Stop(arguments) => stop::stop(&arguments, extensions),
        Command::State(State::Save(arguments)) => stop::save(&arguments, extensions),
        Command::Show(Show::Plan(arguments)) => explain::explain(&arguments, extensions),
        Command::Check(arguments) => check::run(&arguments, extensions),
        Command::Show(Show::Tables(arguments)) => tables::tables(&arguments, extensions),
        Command::Show(Show::Functions(arguments)) => tables::functions(&arguments, extensions),
        Command::State(State::Replay(arguments)) => replay::run(&arguments, extensions),
        Command::State(State::Stored(command)) => state::run(&command, extensions),
        Command::Dev(Dev::Completions(arguments)) => {
            generate::completions(help::without_hidden(&Cli::command()), &arguments)
        }
        Command::Dev(Dev::Man(arguments)) => generate::man(Cli::command(), &arguments),
        Command::Dev(Dev::Broker(arguments)) => broker::run(&arguments),
        Command::Dev(Dev::Bench(arguments)) => bench::run(&arguments),
    };
    telemetry.finish(result.as_ref().err());
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(&error);
            child::write_error(&error);
            exit_code(&error)
        }
    }
}

/// Sends log lines to standard error; those of pipelines and servers also go to a collector, if the environment names one.
fn start_logging(cli: &Cli) -> Telemetry {
    // tests and scripts start many pipelines: their log lines would hide the results
    let preset = if matches!(cli.command, Command::Test(_) | Command::PythonApi) { "warn" } else { DEFAULT_LOG };
    let wanted = if cli.log == DEFAULT_LOG { preset } else { &cli.log };
    let parsed = || EnvFilter::try_new(log_filter::directives(wanted));
    let filter = || parsed().unwrap_or_else(|_| EnvFilter::new(preset));
    let lines = tracing_subscriber::fmt::layer();
    let mut layers = vec![match cli.log_format {
        LogFormat::Plain => {
            let lines = lines.with_writer(|| progress::LogLines).fmt_fields(log_lines::VisibleFields);
            lines.with_target(false).with_ansi(colour()).with_filter(filter()).boxed()
        }
        LogFormat::Json => lines.with_writer(|| log_lines::JsonLines).json().with_filter(filter()).boxed(),
    }];
    let telemetry = match cli.command {
        Command::Run(_) | Command::Server { command: None, .. } => Telemetry::from_env(),
        _ => Ok(Telemetry::default()),
    };
    layers.extend(telemetry.iter().flat_map(|telemetry| telemetry.layers(filter())));
    tracing_subscriber::registry().with(layers).init();
    if let Err(error) = parsed() {
        tracing::warn!(error = error.to_string(), "--log {wanted} is not valid; using --log {preset}");
    }
    telemetry.inspect_err(|error| tracing::warn!("no telemetry is exported: {error}")).unwrap_or_default()
}

/// True if standard error shows colours: it is a terminal, and `NO_COLOR` is not set (<https://no-color.org>).
fn colour() -> bool {
    std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Writes lines for people to standard output, with their control characters escaped.
fn print_line(text: impl std::fmt::Display) -> Result<()> {
    print_styled(visible_lines(&text.to_string()))
}

/// Writes JSON or another format for programs to standard output: byte for byte, unless that is a terminal.
fn print_data(text: impl std::fmt::Display) -> Result<()> {
    if std::io::stdout().is_terminal() { print_styled(visible_json(&text.to_string())) } else { print_styled(text) }
}

/// Writes a remark of one line to standard error, with its control characters escaped.
fn print_note(text: impl std::fmt::Display) {
    eprintln!("{}", visible(&text.to_string()));
}

/// Writes `text` and a line break to standard output as it is, for the sake of its colours: the caller has escaped what it quotes. A closed
/// pipe is no error: its reader needs no more output.
fn print_styled(text: impl std::fmt::Display) -> Result<()> {
    match writeln!(std::io::stdout().lock(), "{text}") {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(Error::unavailable(format!("standard output: {error}")).caused_by(error))
        }
        _ => Ok(()),
    }
}

/// Reports `error` and its advice on standard error.
fn print_error(error: &Error) {
    eprint!("{}", wrapping::fit_report(error, colour()));
}

fn exit_code(error: &Error) -> ExitCode {
    ExitCode::from(match error.kind() {
        ErrorKind::Invalid | ErrorKind::NotFound => 2,
        ErrorKind::Data => 3,
        ErrorKind::Unavailable => 4,
        ErrorKind::Fenced => 5,
        ErrorKind::Corrupt => 6,
        _ => 1,
    })
}

/// This program's folder in an XDG base directory: the one that `variable` names, or `preset` in the home directory.
fn xdg_folder(variable: &str, preset: &str) -> Option<PathBuf> {
    let given = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    Some(given(variable).or_else(|| Some(given("HOME")?.join(preset)))?.join("highwater"))
}
