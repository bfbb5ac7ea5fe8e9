//! The jobs that a process runs beside its workers: it watches catalogs, answers requests, shares views and repairs copies.

use super::metrics::{self, MetricsListener};
use super::version::Recorder;
use super::{Process, catalogs, refused_copies, repairs};
use crate::cli::local::stop;
use highwater_checkpoint::log::Order;
use highwater_checkpoint::store::Store;
use highwater_checkpoint::worked::VersionDigest;
use highwater_connector::Context;
use highwater_core::error::{Error, Result};
use highwater_plan::Plan;
use highwater_runtime::Running;
use highwater_runtime::views::Export;
use highwater_server::attempt::{handover, memory};
use highwater_server::diagnosis::transactions::TransactionMonitor;
use highwater_server::shared_views::Sharing;
use highwater_server::{admin_socket, child};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// What the jobs need to know of a run.
pub(super) struct Jobs {
    pub plan: Plan,
    /// Only process 0 has it.
    pub store: Option<Store>,
    pub version: Option<VersionDigest>,
    pub listener: Option<MetricsListener>,
    /// The number of the run's processes on this machine.
    pub processes: usize,
    /// The memory limit that the definition sets.
    pub own_limit: Option<u64>,
    pub order: Order,
}

/// The jobs that have to be ended.
pub(super) struct RunningJobs {
    recorder: Option<Recorder>,
    export: Option<Export>,
    is_over: Arc<AtomicBool>,
}

impl Jobs {
    pub(super) fn start(mut self, process: &Process, running: &Running) -> Result<RunningJobs> {
        let Process { arguments, clock, .. } = process;
        let mirrors = if arguments.ask { &[][..] } else { &process.mirrors };
        if process.number == 0 && !mirrors.is_empty() {
            catalogs::watch(mirrors.to_vec(), running, Arc::clone(clock))?;
        }
        self.listener.take().map_or(Ok(()), |listener| listener.serve(running))?;
        // the pipeline runs even if its admin socket cannot be opened
        if let Some(Err(error)) = child::admin_socket().map(|first| self.open_admin_socket(&first, process, running)) {
            tracing::warn!("{error}");
        }

        let mut jobs = RunningJobs { recorder: None, export: None, is_over: Arc::default() };
        let Jobs { plan, store: Some(store), version, .. } = self else { return Ok(jobs) };
        let is_attempt = process.attempt.is_some();
        if let Some(sharing) = Sharing::of_process().filter(|_| is_attempt && !plan.own_views.is_empty()) {
            jobs.export = Some(sharing.export(running.views(), &plan, store.clone(), child::follower().is_some())?);
        }
        if let Some(version) = version {
            jobs.recorder = Some(Recorder::start(version, store.clone(), running.control(), is_attempt)?);
        }
        refused_copies::retry(mirrors, plan.settings.name.clone(), &store, running.control(), clock)?;
        repairs::start(plan.copies.clone(), &store, running, clock)?;

        let run_control = running.control();
        let is_over = Arc::clone(&jobs.is_over);
        let listen = move || stop::listen(&store, &run_control, &|| is_over.load(Ordering::Acquire));
        let thread = std::thread::Builder::new().name("requests".into()).spawn(listen);
        thread.map_err(|error| Error::unavailable("no thread is left").caused_by(error))?;
        Ok(jobs)
    }

    /// Opens this process's socket beside the `first` one of its machine.
    fn open_admin_socket(&self, first: &Path, process: &Process, running: &Running) -> Result<()> {
        let Process { arguments, extensions, on_machine, .. } = *process;
        let mut views = running.views();
        if !views.list().is_empty() {
            let functions = arguments.definition.with_functions(extensions).unwrap_or_else(|_| extensions.clone());
            views = views.knowing(Arc::new(functions));
        }

        let context =
            Context { embedded_broker: process.broker.clone(), clock: Arc::clone(&process.clock), workers: 1 };
        let monitor = (process.number == 0).then(|| TransactionMonitor::new(&self.plan, context));
        let handover = handover::routes(running.control(), child::follower(), self.order.clone());
        let routes = metrics::routes(running).merge(memory::routes(self.own_limit)).merge(handover);
        // only the first process on a machine answers for the others
        let processes = if on_machine == 0 { self.processes } else { 1 };
        admin_socket::open(&admin_socket::path_of(first, on_machine), running, processes, views, monitor, routes)
    }
}

impl RunningJobs {
    /// Ends them after the workers have ended with `result`.
    pub(super) fn finish(self, result: &Result<()>) {
        if let Some(recorder) = self.recorder {
            recorder.finish(result);
        }
        if let Some(export) = self.export.filter(|_| result.is_ok()) {
            export.finish();
        }
        self.is_over.store(true, Ordering::Release);
    }
}
