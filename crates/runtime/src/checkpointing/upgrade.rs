//! A changed plan over an old checkpoint: which state it keeps, and which would be lost.

use highwater_checkpoint::decide::{Match, Verdict, match_steps};
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::object::SectionKind;
use highwater_connector::Delivery;
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use highwater_plan::Plan;
use std::collections::BTreeSet;
use tracing::{info, warn};

/// A plan, compared with the checkpoint that it is to restore.
pub struct Comparison {
    /// The steps with state, of both.
    pub matches: Vec<Match>,
    /// Descriptions of the state that would be lost.
    pub dropped: Vec<String>,
    /// Steps that keep rows, each with the columns that those rows lack.
    null_columns: Vec<(String, String)>,
    /// True if some state is dropped because its rows lack a NOT NULL column.
    lacks_columns: bool,
    is_same_plan: bool,
    epoch: Epoch,
}

impl Comparison {
    /// Compares `plan` with `manifest`.
    pub fn new(manifest: &Manifest, plan: &Plan) -> Comparison {
        let identities = plan.identities();
        let matches = match_steps(&manifest.steps, &identities);
        let (mut dropped, mut null_columns, mut lacks_columns) = (Vec::new(), Vec::new(), false);
        for Match { step, takes, verdict } in &matches {
            let planned = identities.iter().find(|identity| identity.name == *step);
            let stored = manifest.steps.iter().find(|state| state.name == *takes.as_ref().unwrap_or(step));
            let unread = |nullable| {
                let columns =
                    planned.zip(stored).map(|(planned, stored)| planned.new_columns(&stored.identity, nullable));
                columns.unwrap_or_default().join(", ")
            };
            match verdict {
                Verdict::Kept if !unread(true).is_empty() => null_columns.push((step.clone(), unread(true))),
                Verdict::Changed if !unread(false).is_empty() => {
                    lacks_columns = true;
                    dropped.push(format!("step \"{step}\", which lacks NOT NULL columns ({})", unread(false)));
                }
                Verdict::Dropped | Verdict::Changed => dropped.push(format!("step \"{step}\"")),
                Verdict::Kept | Verdict::New => {}
            }
        }
        let removed =
            manifest.sources.iter().filter(|stored| plan.sources().all(|(_, source)| source.table != stored.table));
        dropped.extend(removed.map(|source| format!("table \"{}\"", source.table)));
        dropped.extend(
            unpublished(manifest, plan).into_iter().map(|step| format!("step \"{step}\" (records not yet published)")),
        );
        let is_same_plan = manifest.fingerprint == blake3::Hash::from_bytes(plan.fingerprint()).to_hex().to_string();
        Comparison { matches, dropped, null_columns, lacks_columns, is_same_plan, epoch: manifest.epoch }
    }

    /// Refuses a plan that would lose state.
    pub fn expect_nothing_dropped(&self) -> Result<()> {
        if self.dropped.is_empty() {
            return Ok(());
        }
        let (epoch, dropped) = (self.epoch, self.dropped.join(", "));
        let error =
            format!("the definition has changed since checkpoint {epoch}: the state of {dropped} would be dropped");
        Err(Error::invalid(error).help(match self.lacks_columns {
            true => "declare columns that no query has read before without NOT NULL, or say --allow-dropped-state",
            false => "change the definition back, or say --allow-dropped-state",
        }))
    }

    /// Logs the verdicts and returns them, unless state would be lost without `drop_state`.
    pub(crate) fn accept(self, drop_state: bool) -> Result<Vec<Match>> {
        for matched in self.matches.iter().filter(|_| !self.is_same_plan) {
            let effect = match matched.verdict {
                Verdict::Kept => "kept",
                Verdict::New => "new: it begins without state",
                Verdict::Dropped => "dropped: the pipeline has no such step any more",
                Verdict::Changed => "dropped: the step has changed",
            };
            info!(step = matched.step, "state {effect}");
        }
        for (step, columns) in &self.null_columns {
            warn!(step, columns, "no query has read these columns before: they are NULL in the rows already in state");
        }
        if !drop_state {
            self.expect_nothing_dropped()?;
        }
        Ok(self.matches)
    }
}

/// The sink steps for which `manifest` has records to publish, but which `plan` no longer writes exactly once.
pub(crate) fn unpublished(manifest: &Manifest, plan: &Plan) -> BTreeSet<String> {
    let publishes = |step: &str| {
        plan.sinks().any(|(id, sink)| plan.steps[id].name == step && sink.delivery == Delivery::ExactlyOnce)
    };
    let sections = manifest.outputs.iter().flat_map(|object| &object.sections);
    let outputs = sections.filter(|section| section.kind == SectionKind::Output);
    outputs.filter(|section| !publishes(&section.step)).map(|section| section.step.clone()).collect()
}
