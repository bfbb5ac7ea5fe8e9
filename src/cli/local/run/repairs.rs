//! Carries out the [requests](Repair) to repair a mirror's copies, beside the running pipeline.

use crate::cli::local::copies::{StoredProgress, find_obstacle};
use highwater_checkpoint::gaps::Gaps;
use highwater_checkpoint::repairs::{Repair, RepairKind};
use highwater_checkpoint::store::Store;
use highwater_connector::mirror_copy::MirrorCopy;
use highwater_connector::table_status::{TableState, TableStatus};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use highwater_databases::reconcile::{Settings, reconcile};
use highwater_runtime::Running;
use highwater_runtime::metrics::Metrics;
use highwater_runtime::process::control::RunControl;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;
use tracing::{debug, info, warn};

/// Intervals at which a directory and a bucket are searched for requests. Each look into a bucket costs money.
const LOCAL_INTERVAL: Duration = Duration::from_millis(500);
const BUCKET_INTERVAL: Duration = Duration::from_secs(12);

/// The pause after a failed repair grows by a second for so many rows that it has read, which bounds the load on the databases.
const ROWS_PER_SECOND: u64 = 20_000;
const RETRY_PAUSE: Duration = Duration::from_secs(2);

const SETTINGS: Settings = Settings { repairs: true, wait: Duration::from_secs(120), keys_max: 0 };

struct Repairs {
    copies: Vec<MirrorCopy>,
    store: Store,
    control: Arc<RunControl>,
    metrics: Arc<Metrics>,
    clock: Arc<dyn Clock>,
    /// For each sink whose last repair has failed, the error and the time of the next attempt.
    failures: Mutex<BTreeMap<String, (Error, Duration)>>,
}

/// Serves the requests for `copies` until the run ends.
pub fn start(copies: Vec<MirrorCopy>, store: &Store, running: &Running, clock: &Arc<dyn Clock>) -> Result<()> {
    if copies.iter().all(|copy| copy.comparison_obstacle().is_some()) {
        return Ok(());
    }
    let repairs = Arc::new(Repairs {
        copies,
        store: store.clone(),
        control: running.control(),
        metrics: running.metrics(),
        clock: Arc::clone(clock),
        failures: Mutex::default(),
    });
    let listen = move || {
        let mut comparison = None;
        while !repairs.control.is_ending() && !repairs.control.stopping() {
            if let Err(error) = repairs.poll(&mut comparison) {
                debug!(%error, "cannot look for requested repairs now");
            }
            repairs.clock.sleep(if repairs.store.is_local() { LOCAL_INTERVAL } else { BUCKET_INTERVAL });
        }
    };
    spawn(listen).map(drop)
}

fn spawn(work: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>> {
    let thread = std::thread::Builder::new().name("repairs".into()).spawn(work);
    thread.map_err(|error| Error::unavailable("no thread is left").caused_by(error))
}

impl Repairs {
    /// Shows the open requests, and begins a `comparison` for them unless one is running.
    fn poll(self: &Arc<Self>, comparison: &mut Option<JoinHandle<()>>) -> Result<()> {
        if self.control.generation() == 0 || self.control.handover().is_following() {
            return Ok(());
        }
        let is_idle = comparison.as_ref().is_none_or(JoinHandle::is_finished);
        let requests = Repair::list(&self.store)?;
        let status = |copy: &MirrorCopy| {
            Some(self.status_of(copy, &requests.iter().find(|(_, request)| request.sinks.contains(&copy.sink))?.1))
        };
        self.metrics.set_repairs(self.copies.iter().filter_map(status).collect());
        if let Some((path, request)) = requests.iter().find(|(_, request)| request.kind == RepairKind::BeforeSnapshot) {
            return self.order_snapshots(path, request);
        }
        if is_idle && !self.due_copies(&requests).is_empty() {
            let repairs = Arc::clone(self);
            *comparison = Some(spawn(move || {
                if let Err(error) = repairs.serve(&requests) {
                    warn!(%error, "the repair of copies was interrupted; trying again");
                    repairs.clock.sleep(RETRY_PAUSE);
                }
            })?);
        }
        Ok(())
    }

    fn status_of(&self, copy: &MirrorCopy, request: &Repair) -> TableStatus {
        let failures = lock(&self.failures);
        let failure = failures.get(&copy.sink).map(|(error, _)| error);
        let is_incomplete = request.kind == RepairKind::Incomplete || failure.is_some();
        TableStatus {
            table: copy.sink.clone(),
            state: if is_incomplete { TableState::SetAside } else { TableState::Repairing },
            reason: failure
                .map_or(request.reason.clone(), |error| format!("{}; the last repair failed: {error}", request.reason)),
            advice: failure.and_then(Error::advice).map(str::to_owned),
        }
    }

    /// Restarts the run with a new snapshot of the tables of `request`.
    fn order_snapshots(&self, path: &str, request: &Repair) -> Result<()> {
        for copy in self.copies.iter().filter(|copy| request.sinks.contains(&copy.sink)) {
            Gaps::record(&self.store, self.control.generation(), &copy.source)?;
        }
        Repair { kind: RepairKind::AfterSnapshot, ..request.clone() }.send(&self.store)?;
        self.store.delete(path)?;
        self.control.stop_to_replan(Error::replan("a repair needs a new snapshot of its tables"));
        Ok(())
    }

    fn due_copies(&self, requests: &[(String, Repair)]) -> Vec<&MirrorCopy> {
        let failures = lock(&self.failures);
        let requested =
            self.copies.iter().filter(|copy| requests.iter().any(|(_, request)| request.sinks.contains(&copy.sink)));
        requested
            .filter(|copy| failures.get(&copy.sink).is_none_or(|(_, due)| *due <= self.clock.monotonic()))
            .collect()
    }

    /// Repairs the copies that are due, and removes them from `requests`. A request that is made meanwhile has another path, and stays.
    fn serve(&self, requests: &[(String, Repair)]) -> Result<()> {
        let mut copies = Vec::new();
        for copy in self.due_copies(requests) {
            match find_obstacle(copy, &self.copies) {
                Some(obstacle) => {
                    drop(lock(&self.failures).insert(copy.sink.clone(), (Error::invalid(obstacle), Duration::MAX)))
                }
                None => copies.push(copy),
            }
        }
        let mut progress = StoredProgress::new(&self.store, Some(self.control.generation()))?;
        let outcomes = reconcile(&copies, SETTINGS, &mut progress, self.clock.as_ref())?;
        let mut repaired = Vec::new();
        for (copy, outcome) in copies.iter().zip(outcomes) {
            let overwritten = Error::unavailable("repaired rows differ again")
                .help("see whether something else writes into the copy");
            if let Some(error) =
                outcome.error.or(outcome.refusal).or((!outcome.differences.is_empty()).then_some(overwritten))
            {
                let due = self.clock.monotonic() + RETRY_PAUSE + Duration::from_secs(outcome.rows / ROWS_PER_SECOND);
                lock(&self.failures).insert(copy.sink.clone(), (error, due));
            } else {
                info!(table = copy.sink, repaired_rows = outcome.repaired, "the copy equals its source again");
                lock(&self.failures).remove(&copy.sink);
                repaired.push(&copy.sink);
            }
        }
        for (path, request) in requests {
            let sinks = Vec::from_iter(request.sinks.iter().filter(|sink| !repaired.contains(sink)).cloned());
            if sinks.len() < request.sinks.len() {
                Repair { sinks, ..request.clone() }.send(&self.store)?;
                self.store.delete(path)?;
            }
        }
        Ok(())
    }
}
