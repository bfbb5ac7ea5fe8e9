//! Keeps a mirror from taking over a table that has rows of others.
//!
//! A copy that a start has stored counts as the mirror's own from then on, so the targets are asked before anything is stored or altered.

use super::refused_copies::Refusal;
use crate::context::local::Local;
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::schemas::StoredCopies;
use highwater_core::error::{Error, ErrorKind, Result};
use std::collections::BTreeMap;

const ADVICE: &str = "copy the table under another name, or empty or drop the one in the target; if the mirror may write beside those rows \
                      and replace those with its keys, set 'sink.shared' = 'true' in INTO";

/// The copies that neither `stored` nor the restored `manifest` knows, and whose targets have rows of others or do not tell.
pub(super) fn find_occupied<'a>(
    local: &'a Local,
    stored: &StoredCopies,
    manifest: Option<&Manifest>,
) -> Result<Vec<Refusal<'a>>> {
    let plan = local.plan.as_ref();
    let copies = BTreeMap::from_iter(plan.copies.iter().map(|copy| (&copy.sink, copy)));
    let mut occupied = Vec::new();
    for (id, sink) in plan.sinks().filter(|(_, sink)| !sink.is_shared) {
        let Some(copy) = copies.get(&sink.table) else { continue };
        let step = &plan.steps[id].name;
        let former_target = manifest.and_then(|manifest| manifest.targets.present.get(step));
        if former_target.is_some_and(|former| sink.target.has_name(&former.name)) || stored.has_target(&sink.target) {
            continue;
        }
        // What the pipeline has written so far says nothing about a new target. Early releases have stored no targets.
        let has_moved = former_target.is_some() || stored.copies.contains_key(step);
        let is_resumed = manifest.iter().flat_map(|manifest| &manifest.sources).any(|saved| saved.table == copy.source);
        if is_resumed && !has_moved {
            continue;
        }

        let pipeline = (!has_moved).then_some(plan.settings.name.as_str());
        let error = match sink.sink.has_rows_of_others(pipeline, &local.context) {
            Ok(false) => continue,
            Ok(true) => Error::invalid(format!(
                "'{}' has rows that this mirror has not written, and 'sink.shared' is not set",
                sink.target.name
            ))
            .help(ADVICE),
            Err(error) if error.kind() == ErrorKind::Invalid && error.advice().is_none() => {
                error.help("let the mirror read the table, so that it finds the rows of others; or set 'sink.shared' = 'true' in INTO")
            }
            Err(error) if error.kind() == ErrorKind::Invalid => error,
            Err(error) => return Err(error.within_sink(&sink.table)),
        };
        occupied.push((*copy, sink, error));
    }
    Ok(occupied)
}

/// Fails if a copy of a run without a store has rows of others. Such a run cannot set a table aside.
pub(crate) fn refuse_occupied(local: &Local) -> Result<()> {
    match find_occupied(local, &StoredCopies::default(), None)?.into_iter().next() {
        Some((_, sink, error)) => Err(error.within_sink(&sink.table)),
        None => Ok(()),
    }
}
