//! Keeps a new version on the checkpoint store that has its pipeline's state. On another one it would start over, and write its rows again.

use crate::cluster::record::{Definition, Name};
use crate::definition::inspect::Draft;
use crate::definition::start_options::StartOptions;
use crate::definition::stored_state::newest_checkpoint;
use crate::definition::submission::Submission;
use crate::node::{Server, local_path};
use highwater_core::access::resolve;
use highwater_core::error::{Error, Result};
use std::path::{Component, Path, PathBuf};

impl Server {
    /// The store for a new version of pipeline `name`. `planned` is the one in the plan of its `draft`, which is the server's if it names none.
    pub(super) fn store_of(
        &self,
        name: &Name,
        draft: &Draft,
        planned: Option<&str>,
        options: &StartOptions,
    ) -> Result<String> {
        let declared = planned.filter(|planned| *planned != self.places.store);
        let store = match declared {
            None => self.places.store.clone(),
            Some(url) if url.contains("://") => url.to_owned(),
            Some(path) => draft.directory.join(path).display().to_string(),
        };
        if let Ok((_, present)) = self.version_of(name, None) {
            let is_unchanged = declared.is_none_or(|path| is_relative_form(path, &present.store));
            if is_same_place(&store, &present.store) {
                return self.expect_allowed(name, present.store);
            }
            if is_unchanged && !brings_state(options) && self.has_state(name, &present) {
                return Ok(present.store);
            }
        }
        self.expect_allowed(name, store)
    }

    /// Returns `store`, unless it is a directory that definitions may not use.
    fn expect_allowed(&self, name: &Name, store: String) -> Result<String> {
        if let Some(path) = local_path(&store).filter(|_| !is_same_place(&store, &self.places.store)) {
            // the pipeline writes into the folder of its name
            let checked = self.places.policy.check_file(&path.join(name.as_str()));
            checked.map_err(|error| error.about("setting 'checkpoint_store'"))?;
        }
        Ok(store)
    }

    /// Refuses a `definition` that leaves the state of pipeline `name` behind, unless its `submission` says where to begin instead.
    pub(super) fn expect_same_store(
        &self,
        name: &Name,
        definition: &Definition,
        submission: &Submission,
    ) -> Result<()> {
        let Ok((_, present)) = self.version_of(name, None) else { return Ok(()) };
        let options = &submission.first_start;
        if present.store == definition.store
            || brings_state(options)
            || options.reprocess.is_some()
            || !self.has_state(name, &present)
        {
            return Ok(());
        }

        let found = newest_checkpoint(name, definition)?;
        let is_running = self.state().pipelines.get(name).is_some_and(|known| known.open().is_some() || known.is_due());
        let is_copy = found.is_some() && !is_running && found == newest_checkpoint(name, &present).unwrap_or_default();
        if is_copy || options.write_again && found.is_none() {
            return Ok(());
        }

        let folder = format!("{}/{}", present.store.trim_end_matches('/'), present.running_name(name));
        let message = format!(
            "the state of pipeline '{name}' is in '{}', and this version would leave it for '{}'",
            present.store, definition.store
        );
        let mut help = format!(
            "keep the setting 'checkpoint_store'; or, to move the state, stop the pipeline and copy {folder} into the new store"
        );
        // `apply` takes no savepoint.
        if submission.owner.is_none() {
            help += &format!(
                "; or run `highwater stop {name} --savepoint moved`, and submit with --from-savepoint {folder}/savepoints/moved"
            );
        }
        Err(Error::invalid(message).help(help))
    }

    /// True if the `present` version of pipeline `name` has a checkpoint. If its store does not answer, the cluster's log decides.
    fn has_state(&self, name: &Name, present: &Definition) -> bool {
        newest_checkpoint(name, present).map(|epoch| epoch.is_some()).unwrap_or_else(|_| {
            let state = self.state();
            let last = state.pipelines.get(name).and_then(|known| known.last());
            last.is_some_and(|last| {
                last.end.as_ref().is_none_or(|(_, _, end)| end.checkpoint.or(last.checkpoint).is_some())
            })
        })
    }
}

/// True if `options` give the place of a savepoint. One that is given by its name is looked for in the pipeline's store.
fn brings_state(options: &StartOptions) -> bool {
    options.from_savepoint.as_deref().is_some_and(|place| Name::new(place).is_err())
}

fn is_same_place(one: &str, other: &str) -> bool {
    let resolved = |store: &str| resolve(local_path(store)?).ok();
    one.trim_end_matches('/') == other.trim_end_matches('/')
        || resolved(one).is_some_and(|one| Some(one) == resolved(other))
}

/// True if `declared` is a relative path that leads to `store` from some directory, such as an earlier checkout.
fn is_relative_form(declared: &str, store: &str) -> bool {
    let names = Path::new(declared).components().filter(|part| matches!(part, Component::Normal(_)));
    let is_relative = !declared.contains("://") && Path::new(declared).is_relative();
    is_relative && local_path(store).is_some_and(|store| store.ends_with(PathBuf::from_iter(names)))
}
