//! The append-only views that a plan recomputes. Their readers cannot process retractions, so they need reprocessing (ADR 84).

use super::model::PipelinePlan;
use highwater_core::error::Cause;
use highwater_server::model::footprint::{Dataset, Footprint};
use highwater_server::model::outputs::{Effect, OutputKind};
use highwater_server::model::view::{Status, Summary};
use std::collections::{BTreeMap, BTreeSet};

/// The views that are replaced, by their qualified names.
#[derive(Default)]
pub(super) struct ReplacedViews(BTreeMap<String, Replaced>);

enum Replaced {
    Rows,
    /// The view keeps its rows, and these columns get other values.
    Columns(BTreeSet<String>),
}

impl ReplacedViews {
    /// Adds the views that the change of `pipeline` replaces.
    pub fn add(&mut self, pipeline: &PipelinePlan) {
        let (Some(dry_run), Some(deployed), Some(old), Some(new)) =
            (&pipeline.dry_run, &pipeline.deployed, pipeline.present_footprint(), &pipeline.footprint)
        else {
            return;
        };
        let is_reprocessed = pipeline.submission.as_ref().is_some_and(|it| it.first_start.reprocess.is_some());
        for old in &old.views {
            let name = &old.name;
            let is_append_only = dry_run.views.get(name).is_some_and(|shape| shape.is_append_only);
            let Some(new) = new.views.iter().find(|new| is_append_only && new.name == *name) else { continue };
            let effect = dry_run.effects.iter().find(|it| it.kind == OutputKind::View && it.name == *name);
            if !is_reprocessed && !effect.is_some_and(|it| matches!(it.effect, Effect::Recomputed | Effect::New)) {
                continue;
            }

            // The footprint of an outdated view does not describe its older rows.
            let was_outdated = deployed.summary.outdated_outputs.iter().any(|output| output.name == *name);
            let replaced = if is_reprocessed || was_outdated || old.lineage != new.lineage {
                Replaced::Rows
            } else {
                let changed = old.columns.iter().filter(|column| new.column(&column.name) != Some(column));
                Replaced::Columns(changed.map(|column| column.name.clone()).collect())
            };
            self.0.insert(format!("{}.{name}", pipeline.name), replaced);
        }
    }

    /// A view whose old rows are in the results of the pipeline with this `footprint`.
    pub fn read_by<'a>(&self, footprint: &'a Footprint) -> Option<&'a Dataset> {
        footprint.reads.iter().filter(|read| read.is_view()).find(|read| match self.0.get(&read.name) {
            Some(Replaced::Rows) => true,
            Some(Replaced::Columns(names)) => names.iter().any(|name| read.column(name).is_some()),
            None => false,
        })
    }
}

/// True if `pipeline` has failed because rows that it had read were replaced.
pub(super) fn has_failed_on_replaced_rows(pipeline: &Summary) -> bool {
    pipeline.status == Status::Failed
        && pipeline.error.as_ref().is_some_and(|error| error.cause == Some(Cause::ReplacedRows))
}
