//! Finds the checkpoints of a definition that does not name its pipeline.
//!
//! `highwater run` calls such a pipeline [`DEFAULT_NAME`], and a server calls it after its file. Each goes on under the other's name if the
//! checkpoints are there, so that moving a file between them writes nothing twice.

use crate::log::{Log, Origin};
use crate::store::Store;
use highwater_core::error::{ErrorKind, Result};
use std::path::Path;

/// The default name of a pipeline under `highwater run`.
pub const DEFAULT_NAME: &str = "pipeline";

/// A server's default name for a pipeline: the stem of its `file`.
pub fn name_from_file(file: &str) -> String {
    Path::new(file).file_stem().map_or_else(String::new, |stem| stem.to_string_lossy().into_owned())
}

/// For `highwater run`: the server's default name, if the store at `location` has the checkpoints of `definition` only under that name.
pub fn name_from_server(location: &str, definition: &Origin) -> Result<Option<String>> {
    let name = name_from_file(&definition.file);
    if name == DEFAULT_NAME || has_run_as_default(location, definition)? {
        return Ok(None);
    }
    Ok(started_log(location, &name)?.is_some_and(|log| log.is_of(definition)).then_some(name))
}

/// For a server: true if the store at `location` has the checkpoints of `definition` only under [`DEFAULT_NAME`].
pub fn was_begun_by_run(location: &str, definition: &Origin) -> Result<bool> {
    Ok(started_log(location, &name_from_file(&definition.file))?.is_none() && has_run_as_default(location, definition)?)
}

fn has_run_as_default(location: &str, definition: &Origin) -> Result<bool> {
    Ok(started_log(location, DEFAULT_NAME)?.is_some_and(|log| log.expect_definition(definition).is_ok()))
}

/// The log of pipeline `name`; `None` if the pipeline has never been started.
fn started_log(location: &str, name: &str) -> Result<Option<Log>> {
    match Store::existing(location, name) {
        Ok(store) => Ok(Some(Log::read(&store)?).filter(|log| log.generation() > 0)),
        // there is no such directory, or no pipeline can have this name
        Err(error) if error.kind() == ErrorKind::Invalid => Ok(None),
        Err(error) => Err(error),
    }
}
