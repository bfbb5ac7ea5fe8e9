//! The repairs of a run: those of its flags, and those that `highwater repair FILE` has left in the checkpoint store.

use crate::cli::local::definition::Definition;
use highwater_checkpoint::control::RequestedRepairs;
use highwater_checkpoint::log::{Log, Origin};
use highwater_checkpoint::store::Store;
use highwater_checkpoint::unnamed::{DEFAULT_NAME, name_from_file};
use highwater_connector::passwords::secret_part;
use highwater_core::error::{Cause, Error, ErrorKind, Result};
use highwater_plan::Plan;
use highwater_runtime::StartOptions;
use highwater_runtime::process::control::RunControl;
use highwater_start::repairs::{RecordId, Repairs, shell_word};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The error with which a run ends, so that the next one makes a repair.
pub(in crate::cli) fn restart_for_repair() -> Error {
    Error::replan("a repair was requested").with_cause(Cause::RepairRequested)
}

/// Interval at which a run with requests looks for its first checkpoint.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The command line to which errors add `--skip-record`. A run without checkpoints forgets its `skips`, so the command repeats them.
pub(super) fn skip_command(
    definition: &Definition,
    plan: &Plan,
    origin: &Origin,
    skips: &[RecordId],
    is_attempt: bool,
) -> String {
    if is_attempt {
        let name = &plan.settings.name;
        // A server keeps the checkpoints of a pipeline that `run` has begun under the default name.
        return format!(
            "highwater repair {}",
            if name == DEFAULT_NAME { name_from_file(&origin.file) } else { name.clone() }
        );
    }
    let is_stored = plan.settings.checkpoint_store.is_some() && definition.file != Path::new("-");
    let mut words = vec![if is_stored { "repair" } else { "run" }.to_owned(), definition.file.display().to_string()];
    for (name, value) in &definition.set {
        let value = if secret_part(name, value).is_empty() { value } else { "******" };
        words.extend(["--set".to_owned(), format!("{name}={value}")]);
    }
    words.extend(
        skips.iter().filter(|_| !is_stored).flat_map(|record| ["--skip-record".to_owned(), record.to_string()]),
    );
    words.iter().fold("highwater".to_owned(), |line, word| format!("{line} {}", shell_word(word)))
}

/// The requests that a run has taken from the store, until they are deleted there.
pub(super) struct TakenRequests {
    store: Store,
    paths: Mutex<Vec<String>>,
}

impl TakenRequests {
    /// Adds the requests in `store` to `options`.
    pub(super) fn take(store: &Store, options: &mut StartOptions) -> Result<Arc<Self>> {
        let mut paths = Vec::new();
        for (path, request) in RequestedRepairs::list(store)? {
            let Repairs { skips, resets, .. } = Repairs::parse(&request.skip_record, &request.reset_watermark)?;
            options.repairs.skips.extend(skips);
            options.repairs.resets.extend(resets);
            options.refill.extend(request.refill);
            options.accept_gap |= request.accept_gap;
            paths.push(path);
        }
        Ok(Arc::new(TakenRequests { store: store.clone(), paths: Mutex::new(paths) }))
    }

    /// Starts a thread that deletes the requests at the run's first checkpoint. A request that has come during the start was sent to the
    /// previous generation, so it restarts this one then.
    pub(super) fn watch(self: &Arc<Self>, control: Arc<RunControl>) -> Result<()> {
        let taken = Arc::clone(self);
        let watch = move || {
            while !control.has_committed() && !control.is_ending() {
                std::thread::sleep(POLL_INTERVAL);
            }
            if control.has_committed()
                && taken.delete().is_ok()
                && RequestedRepairs::list(&taken.store).is_ok_and(|open| !open.is_empty())
            {
                control.stop_to_replan(restart_for_repair());
            }
        };
        let thread = std::thread::Builder::new().name("repairs".into()).spawn(watch);
        thread.map(drop).map_err(|error| Error::unavailable("no thread is left").caused_by(error))
    }

    /// Deletes the requests if the run, which has ended with `error`, has a checkpoint or was refused. A request that is refused would
    /// otherwise refuse every later start. `generation` is 0 if the run has not begun.
    pub(super) fn finish(&self, generation: u64, error: Option<&Error>) {
        if self.paths.lock().unwrap_or_else(PoisonError::into_inner).is_empty() {
            return;
        }
        let has_committed = |log: Log| log.latest_checkpoint().is_some_and(|latest| latest.generation == generation);
        let is_refused = generation == 0 && error.is_some_and(|error| error.kind() == ErrorKind::Invalid);
        if is_refused {
            tracing::warn!("the start is refused, so the request of `highwater repair` is dropped");
        }
        if (is_refused || Log::read(&self.store).is_ok_and(has_committed))
            && let Err(error) = self.delete()
        {
            tracing::warn!("the next run repeats a repair, because its request cannot be deleted: {error}");
        }
    }

    fn delete(&self) -> Result<()> {
        let mut paths = self.paths.lock().unwrap_or_else(PoisonError::into_inner);
        paths.iter().try_for_each(|path| self.store.delete(path))?;
        paths.clear();
        Ok(())
    }
}
