//! Finds the tables that name another topic, path or database table than their checkpoint has read.

use highwater_checkpoint::manifest::{Manifest, SourceState};
use highwater_connector::{Context, Source, SplitStart};
use highwater_core::error::{Error, Result};
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::Plan;
use std::collections::BTreeSet;
use std::fmt;

/// The advice for a query that reads another input. Only the user can tell a corrected copy from a successor.
pub(crate) const OTHER_INPUT_ADVICE: &str = "pass --recompute if the new input replaces the old one, as a corrected copy does; \
     pass --from-now if it continues the old one, and only adds to the results so far";

/// A table with positions in an input that it no longer names.
pub(super) struct ChangedInput {
    pub table: String,
    former: String,
    present: String,
    /// The numbers of the splits of the former input.
    splits: BTreeSet<u32>,
}

impl ChangedInput {
    /// Compares the sources of `plan` with those of `manifest`.
    pub(super) fn find_all(manifest: &Manifest, plan: &Plan, context: &Context) -> Result<Vec<ChangedInput>> {
        let mut changed = Vec::new();
        for (_, step) in plan.sources() {
            let Some(saved) = manifest.sources.iter().find(|saved| saved.table == step.table) else { continue };
            let found = ChangedInput::find(saved, step.source.as_ref(), context);
            changed.extend(found.map_err(|error| error.within(format!("table \"{}\"", step.table)))?);
        }
        Ok(changed)
    }

    fn find(saved: &SourceState, source: &dyn Source, context: &Context) -> Result<Option<ChangedInput>> {
        let input = source.input();
        if saved.input == input {
            return Ok(None);
        }
        let starts: Vec<SplitStart> = saved.splits.iter().map(|split| split.start.clone()).collect();
        let are_named: Vec<bool> = match starts.iter().map(|start| source.is_of_input(&start.name)).collect() {
            Some(are_named) => are_named,
            None if saved.input.is_none() => return Ok(None),
            None if source.wants_new_snapshot(&starts) || source.was_renamed(&starts, context)? => return Ok(None),
            None => vec![false; starts.len()],
        };
        let former = saved.splits.iter().zip(are_named).filter(|(_, is_named)| !is_named);
        let former: Vec<_> = former.map(|(split, _)| split).collect();
        // a split that has ended is not read again, so a table may stop naming some of those
        let is_harmless = former.len() < starts.len() && former.iter().all(|split| split.watermark == Watermark::END);
        let Some(first) = former.first().filter(|_| !is_harmless) else { return Ok(None) };
        let unknown = || "another input".to_owned();
        Ok(Some(ChangedInput {
            table: saved.table.clone(),
            former: saved.input.clone().or_else(|| source.describe(&first.start.name)).unwrap_or_else(unknown),
            present: input.unwrap_or_else(unknown),
            splits: former.iter().map(|split| split.number).collect(),
        }))
    }

    /// The error for a start from checkpoint `epoch`.
    pub(super) fn refusal(&self, epoch: Epoch) -> Error {
        let ChangedInput { table, former, present, .. } = self;
        Error::invalid(format!("table \"{table}\" names {present}, but checkpoint {epoch} has read {former}"))
            .help(OTHER_INPUT_ADVICE)
    }

    /// Removes the positions in the former input from `manifest`. A table that is left without any is read as at a first start.
    pub(super) fn drop_positions(&self, manifest: &mut Manifest) {
        manifest.sources.retain_mut(|saved| {
            if saved.table != self.table {
                return true;
            }
            saved.splits.retain(|split| !self.splits.contains(&split.number));
            saved.earlier.clear();
            !saved.splits.is_empty()
        });
    }
}

impl fmt::Display for ChangedInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "table \"{}\" (its positions in {})", self.table, self.former)
    }
}
