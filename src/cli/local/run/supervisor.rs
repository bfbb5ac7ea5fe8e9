//! The supervisor: restarts a pipeline that has checkpoints. It runs the pipeline in a child process, and starts a new generation when that
//! dies.
//!
//! Errors that a user has to fix end the run: a wrong definition, bad input, a damaged checkpoint, a newer generation
//! elsewhere. After a crash, or if an external system does not respond or refuses a definition that has worked, the
//! supervisor restarts the pipeline, at first without delay and then with longer and longer pauses.

use super::child_process::Supervised;
use super::stale_secrets::RefusalTimer;
use crate::cli::signals::Signals;
use highwater_checkpoint::control::{RequestedRepairs, StopRequest};
use highwater_checkpoint::log::Log;
use highwater_checkpoint::store::Store;
use highwater_core::error::{Error, Result};
use highwater_core::private;
use highwater_core::time::{Clock, Epoch};
use highwater_plan::Plan;
use highwater_runtime::process::spawn::own_program;
use highwater_server::child::{ChildEnvironment, ExitReport};
use highwater_server::definition::start_options::StartOptions;
use highwater_server::restarts::{End, Next, Restarts, Termination, crash_loop_error, leave_out};
use rand::RngExt;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Arc;
use std::thread;

/// Runs `plan`, generation after generation, until it ends. `signals` are forwarded to its process.
pub fn supervise(
    plan: &Plan,
    broker: Option<&str>,
    clock: &Arc<dyn Clock>,
    signals: Signals,
    mut timer: RefusalTimer,
) -> Result<()> {
    let location = plan.settings.checkpoint_store.as_deref();
    let location = location.ok_or_else(|| Error::internal("there is nothing to resume from without checkpoints"))?;
    let store = Store::open(location, &plan.settings.name)?;
    let supervised = Arc::new(Supervised::default());
    signals.supervising(&supervised);
    let notes =
        private::temporary_folder().map_err(|error| Error::unavailable(format!("no temporary directory: {error}")))?;
    let mut restarts = Restarts::default();
    let initial = newest(&store);
    let mut before = initial;
    loop {
        let since = clock.monotonic();
        let first = newest(&store) == initial;
        let environment = ChildEnvironment {
            notes: notes.path().to_owned(),
            suspect: restarts.suspect(),
            broker,
            ..ChildEnvironment::default()
        };
        let mut end = generation(first, &environment, &supervised)?;
        let report = ExitReport::take(notes.path());
        if report.replan.is_some() {
            if supervised.stop_requested() || is_asked_to_stop(&store) {
                break;
            }
            let now = newest(&store);
            thread::sleep(restarts.after_replan(now > before));
            before = now;
            continue;
        }
        let uptime = clock.monotonic().saturating_sub(since);
        if !supervised.stop_requested() && !timer.gives_up(report.refused.is_some(), uptime, clock.monotonic()) {
            end = end.with_report(&report, Some(&store));
        }
        let (how, crashed) = match end {
            End::Success => break,
            End::Fatal(code) => {
                signals.close();
                std::process::exit(code);
            }
            End::SignalledEarly { .. } if supervised.stop_requested() => {
                tracing::info!("stopped before it began");
                break;
            }
            End::Restartable { how, .. } if supervised.stop_requested() => {
                signals.close();
                return Err(Error::unavailable(format!("while it was stopping, {how}"))
                    .help("what is committed is safe: run it again, and it resumes from the last checkpoint"));
            }
            End::Restartable { how, crashed } => (how, crashed),
            End::SignalledEarly { how } => (how, false),
        };
        let now = newest(&store);
        let termination = Termination {
            crashed,
            advanced: now > before,
            refused: report.refused.is_some(),
            uptime,
            read: report.suspect,
        };
        before = now;
        let pause = match restarts.next(termination, |table| skips_bad_rows(plan, table)) {
            Next::Restart { pause, leave_out: row } => {
                row.iter().try_for_each(|row| leave_out(&store, row))?;
                pause
            }
            Next::GiveUp { row } => {
                signals.close();
                return Err(crash_loop_error(&how, now, row.as_ref()));
            }
        };
        let jitter = rand::rng().random_range(0.75..1.25);
        tracing::warn!("{how}; a new generation starts in {}", humantime::format_duration(pause));
        thread::sleep(pause.mul_f64(jitter));
    }
    signals.close();
    Ok(())
}

/// True if the table's `on_error` allows skipping bad rows.
fn skips_bad_rows(plan: &Plan, table: &str) -> bool {
    plan.sources().any(|(_, source)| source.table == table && source.bad.on_bad.is_tolerant())
}

/// True if `highwater stop` has asked the newest generation to stop.
fn is_asked_to_stop(store: &Store) -> bool {
    let Ok(generation) = Log::read(store).map(|log| log.generation()) else { return false };
    StopRequest::find(store, generation).is_ok_and(|request| request.is_some())
        && !RequestedRepairs::is_restart(store, generation)
}

/// The last committed checkpoint, if the log can be read.
fn newest(store: &Store) -> Option<Epoch> {
    Log::read(store).ok()?.last_epoch()
}

/// Runs one generation, from its start to its end. `first` is true for the first one of this supervisor.
fn generation(first: bool, environment: &ChildEnvironment, supervised: &Supervised) -> Result<End> {
    let cannot = |error: std::io::Error| {
        Error::unavailable(format!("cannot start a process: {error}")).help("see the limits on processes and memory")
    };
    let program = own_program().map_err(cannot)?;
    let mut command = Command::new(program);
    command.args(arguments(first));
    environment.apply_to(&mut command)?;
    if let Some(suspect) = environment.suspect {
        tracing::warn!(table = suspect.table, "the next generation reads row by row, on one worker");
    }
    // in its own process group the child gets no Ctrl-C from the terminal: the supervisor forwards it once
    let status = supervised.run(command.process_group(0)).map_err(cannot)?;
    Ok(End::of(status))
}

/// The arguments of this process, for a child. Only the `first` generation gets the flags of a start: later ones resume from checkpoints
/// of their own.
fn arguments(first: bool) -> Vec<OsString> {
    let mut of_start = StartOptions::flags();
    of_start.push(("--fall-back-to".to_owned(), true));
    let mut kept = Vec::new();
    let mut given = std::env::args_os().skip(1);
    while let Some(argument) = given.next() {
        let text = argument.to_string_lossy();
        match of_start.iter().find(|(flag, _)| text.split('=').next() == Some(flag)) {
            Some((flag, takes_value)) if !first => drop((*takes_value && text == **flag).then(|| given.next())),
            _ => kept.push(argument),
        }
    }
    kept
}
