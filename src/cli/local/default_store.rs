//! The checkpoint store that `highwater run` keeps for a definition that needs one and names none.
//!
//! It is in the user's state folder, and belongs to the definition's path, so it is the same from any working directory.

use crate::cli::xdg_folder;
use highwater_connector::{Owner, Recovery};
use highwater_core::error::{Cause, Error, Result};
use highwater_core::private;
use highwater_plan::{Plan, SinkStep, SourceStep};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use xxhash_rust::xxh3::xxh3_64;

/// The location of the store for the definition in `file`. None for standard input or a pipe, and without a home folder.
pub fn location_for(file: &Path) -> Option<String> {
    let path = file.canonicalize().ok().filter(|path| file != Path::new("-") && path.is_file())?;
    let name = format!("{:.40}-{:016x}", path.file_stem()?.to_string_lossy(), xxh3_64(path.as_os_str().as_bytes()));
    xdg_folder("XDG_STATE_HOME", ".local/state")?.join("runs").join(name).into_os_string().into_string().ok()
}

/// True if `plan` needs a store, and can do with one that the user has not chosen.
pub fn suits(plan: &Plan) -> bool {
    needs_store(plan) && reserving_source(plan).is_none()
}

/// True if planning has failed with `error` only for lack of a store.
pub fn is_missed_by(error: &Error) -> bool {
    error.each().any(|error| error.cause() == Some(Cause::NoCheckpointStore))
}

/// True if, without checkpoints, the next run of `plan` would write its rows again, or a crash would lose rows that were acknowledged.
fn needs_store(plan: &Plan) -> bool {
    let sources = plan.sources().map(|(_, step)| &step.source).filter(|source| !source.bounded() && !source.embedded());
    let recoveries = Vec::from_iter(sources.map(|source| source.recovery()).filter(|it| *it != Recovery::None));
    // A second run never adds to a single file, and with checkpoints that would not appear at a stop.
    let is_at_risk = |step: &SinkStep| {
        recoveries.contains(&Recovery::Acknowledge) || !step.sink.staging().is_some_and(|it| it.waits_for_end())
    };
    !recoveries.is_empty()
        && plan.sinks().any(|(_, step)| step.sink.is_lasting() && !step.sink.embedded() && is_at_risk(step))
}

/// A source that would reserve a replication slot. Its server keeps the log for that slot until somebody removes the pipeline's state.
fn reserving_source(plan: &Plan) -> Option<&SourceStep> {
    let reserves = |step: &&SourceStep| {
        let owner = Owner::new("", &plan.settings.name, &step.table);
        step.source.reservations(&owner, &[]).is_ok_and(|reservations| !reservations.is_empty())
    };
    plan.sources().map(|(_, step)| step).find(reserves)
}

/// True if `plan`, which is that of `file`, has the default store.
pub fn is_used(plan: &Plan, file: &Path) -> bool {
    plan.settings.checkpoint_store.as_ref().is_some_and(|store| location_for(file).as_ref() == Some(store))
}

/// Creates the default store if `plan`, which is that of `file`, has it. Refuses a plan that needs a store which the user has to name.
pub fn prepare(plan: &Plan, file: &Path, spans_machines: bool) -> Result<()> {
    let refuse = |reason: String| {
        let error = Error::invalid(format!("the pipeline needs a checkpoint store, and {reason}"));
        Err(error.help(
            "SET 'checkpoint_store' to a directory or a bucket that lasts, or pass --set checkpoint_store=checkpoints; without one, \
             each run would write all rows again",
        ))
    };
    let Some(location) = &plan.settings.checkpoint_store else {
        if !needs_store(plan) {
            return Ok(());
        }
        return refuse(match reserving_source(plan) {
            Some(step) => format!(
                "gets none by default, because the replication slot of table \"{}\" outlives the run",
                step.table
            ),
            None if file.is_file() => "there is no home folder for one".to_owned(),
            None => "gets none by default, because its definition is not in a file".to_owned(),
        });
    };
    if !is_used(plan, file) {
        return Ok(());
    }
    if spans_machines {
        return refuse("the default one is not on all of its machines".to_owned());
    }
    if let Err(error) = private::create_folder(Path::new(location)) {
        return refuse(format!("{location} cannot be created: {error}"));
    }
    tracing::info!(
        "checkpoints are in {location}; each run of this file resumes from them, until `highwater state rm {} --all`",
        file.display()
    );
    Ok(())
}
