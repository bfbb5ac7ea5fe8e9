//! Reads and removes the checkpoints and savepoints of a server's pipeline, for clients that cannot reach its store.

use super::inspect::{Job, TIMEOUT, cannot_run};
use crate::child::ChildEnvironment;
use crate::cluster::record::{Definition, Name};
use crate::cluster::state::find_pipeline;
use crate::model::audit::Caller;
use crate::model::retained_logs::RetainedLog;
use crate::node::{Server, local_path, program};
use highwater_checkpoint::log::Log;
use highwater_checkpoint::savepoint;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::private;
use highwater_core::time::Epoch;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use utoipa::{IntoParams, ToSchema};

/// A removal takes a request for each object in the store, and several for each table of a mirror.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(840);

/// A savepoint that was taken
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Savepoint {
    /// Name of the savepoint
    pub name: String,
    /// The checkpoint that it keeps
    pub checkpoint: Epoch,
    /// Its directory or URL
    pub place: String,
}

/// What was removed with a pipeline's state
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Removed {
    /// The state, and what its sources had reserved, in words
    pub removed: Vec<String>,
}

/// The part of a pipeline's state that is asked for.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct StateQuery {
    /// Show what a checkpoint is made of, instead of listing all; the newest one unless another parameter names one
    #[serde(default)]
    pub show: bool,
    /// The checkpoint to show
    pub checkpoint: Option<Epoch>,
    /// The savepoint to show
    pub savepoint: Option<String>,
    /// Answer in JSON
    #[serde(default)]
    pub json: bool,
}

impl Server {
    /// Keeps the newest checkpoint of `pipeline` as savepoint `name`. The pipeline may run meanwhile.
    pub(crate) fn save(&self, pipeline: &Name, name: &str, caller: &Caller) -> Result<Savepoint> {
        let store = self.version_of(pipeline, None)?.1.open_store(pipeline)?;
        let (checkpoint, place) = savepoint::save_newest(&store, &mut Log::read(&store)?, name)?;
        log_audit(caller, pipeline, &format!("take savepoint {name}"));
        Ok(Savepoint { name: name.to_owned(), checkpoint, place })
    }

    /// Removes savepoint `name` of `pipeline`.
    pub(crate) fn remove_savepoint(&self, pipeline: &Name, name: &str, caller: &Caller) -> Result<()> {
        let store = self.version_of(pipeline, None)?.1.open_store(pipeline)?;
        savepoint::remove(&store, &mut Log::read(&store)?, name)?;
        log_audit(caller, pipeline, &format!("remove savepoint {name}"));
        Ok(())
    }

    /// The output of `highwater state ls` or `state show` for `pipeline`.
    pub(crate) fn describe_state(&self, pipeline: &Name, query: &StateQuery) -> Result<String> {
        let (_, definition) = self.version_of(pipeline, None)?;
        // a place would lead out of the pipeline's store
        let savepoint = query.savepoint.as_deref().map(Name::of_savepoint).transpose()?;
        let shown = savepoint.map(|name| format!("--savepoint={name}"));
        let shown = shown.or(query.checkpoint.map(|epoch| format!("--checkpoint={epoch}")));
        let notes = private::temporary_folder().map_err(cannot_run)?;
        let mut command = program()?;
        command.args(["state", if query.show || shown.is_some() { "show" } else { "ls" }]);
        command.arg(format!("--pipeline={}", definition.running_name(pipeline)));
        command
            .args(shown)
            .args(query.json.then_some("--format=json"))
            .arg(&definition.store)
            .current_dir(notes.path());
        let environment = ChildEnvironment { notes: notes.path().to_owned(), ..ChildEnvironment::default() };
        let output = self.output_of(command, &environment, TIMEOUT)?.map_err(|problem| problem.into_error())?;
        Ok(String::from_utf8_lossy(&output).into_owned())
    }

    /// Asks the databases that `version` of `pipeline` reads how much log they keep for it.
    pub(crate) fn ask_for_retained_logs(&self, pipeline: &Name, version: u64) -> Result<Vec<RetainedLog>> {
        let (definition, draft) = self.submitted(pipeline, Some(version))?;
        self.ask_child(&draft.placed(pipeline, &definition), &Job::planning(&["retained-logs"]))
    }

    /// Removes all checkpoints and savepoints of `pipeline`, which must not run, and releases its replication slots.
    pub(crate) fn remove_state(&self, pipeline: &Name, caller: &Caller) -> Result<Removed> {
        let state = self.state();
        let known = find_pipeline(&state, pipeline)?;
        if known.open().is_some() || known.is_due() {
            return Err(Error::invalid(format!("pipeline '{pipeline}' has not stopped"))
                .help(format!("stop it with `highwater stop {pipeline}`")));
        }
        let (definition, draft) = self.submitted(pipeline, None)?;
        let job = Job {
            read_only: false,
            timeout: REMOVAL_TIMEOUT,
            ..Job::planning(&["state", "rm", "--all", "--attempts-ended", "--format=json"])
        };
        let removed = self.ask_child(&draft.placed(pipeline, &definition), &job)?;
        lock(&self.outdated).remove(pipeline);
        lock(&self.retained_logs).remove(pipeline);
        log_audit(caller, pipeline, "remove state");
        Ok(removed)
    }
}

/// Writes the log line of a change that has no record in the cluster's log.
fn log_audit(caller: &Caller, pipeline: &Name, change: &str) {
    tracing::info!(by = caller.name, subject = pipeline.as_str(), change, "audit");
}

/// The epoch of the newest checkpoint of pipeline `name`.
pub(crate) fn newest_checkpoint(name: &Name, definition: &Definition) -> Result<Option<Epoch>> {
    // opening a store would create its directory
    if local_path(&definition.store).is_some_and(|path| !path.join(definition.running_name(name).as_str()).exists()) {
        return Ok(None);
    }
    Ok(Log::read(&definition.open_store(name)?)?.last_epoch())
}
