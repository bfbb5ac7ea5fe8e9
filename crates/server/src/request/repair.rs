//! Repairs of a pipeline (ADR 77): a start of its present version with some more first-start options, after a dry run of them.

use super::Change;
use crate::cluster::record::{FirstStart, Name};
use crate::cluster::state::find_pipeline;
use crate::definition::start_options::StartOptions;
use crate::definition::stored_state::newest_checkpoint;
use crate::model::audit::Caller;
use crate::model::view::{Status, Summary};
use crate::node::Server;
use highwater_core::error::{Error, Result};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One-time repairs of a pipeline. It is started for them, or restarted if it runs
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RepairRequest {
    /// Records to skip, named as in their errors
    pub skip_record: Vec<String>,
    /// Tables whose watermarks are lowered: `clicks`, or with the new watermark `clicks@2026-03-01T12:00:00Z`
    pub reset_watermark: Vec<String>,
    /// Keyed sinks whose targets are replaced by all rows of their queries. Rows of other writers are deleted
    pub refill: Vec<String>,
    /// A refill may leave out input that is gone, such as records that a topic has deleted
    pub accept_gap: bool,
    /// Only say what the repairs would do
    pub dry_run: bool,
}

/// The effects of repairs, judged by the newest checkpoint
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RepairReport {
    /// A sentence for each repair, and for each view and sink that it affects
    pub effects: Vec<String>,
    /// The pipeline after the request
    pub pipeline: Summary,
}

impl Server {
    /// Starts or restarts pipeline `name` with the repairs of `request`, unless that is a dry run.
    ///
    /// # Errors
    /// `NotFound` if there is no such pipeline, and `Invalid` for a repair that it would refuse.
    pub fn repair(&self, name: &Name, request: &RepairRequest, caller: &Caller) -> Result<RepairReport> {
        let RepairRequest { skip_record, reset_watermark, refill, accept_gap, dry_run } = request.clone();
        let requested =
            StartOptions { skip_record, reset_watermark, refill, accept_gap, ..StartOptions::default() }.kept()?;
        let requested = requested.filter(|options| options.describe_repairs().is_some()).ok_or_else(|| {
            Error::invalid("the request names no repair")
                .help("give a record to skip, a watermark to reset or a sink to refill")
        })?;

        let mut effects = Vec::new();
        if self.repeated(caller.request.as_ref())?.is_none() {
            let description = requested.describe_repairs();
            let options = self.with_pending_options(name, requested)?;
            effects = self.preview_repairs(name, &options)?;
            if !dry_run {
                self.apply(name, &Change::Start(StartOptions::default()), Some(options), description, caller)?;
            }
        }
        let state = self.state();
        Ok(RepairReport { effects, pipeline: self.summary(&state, name, find_pipeline(&state, name)?) })
    }

    /// `requested` together with the options of a start that has not reached a checkpoint, as when a bad record has ended it.
    fn with_pending_options(&self, name: &Name, requested: FirstStart) -> Result<FirstStart> {
        let state = self.state();
        let known = find_pipeline(&state, name)?;
        let is_pending = known.is_first_start(newest_checkpoint(name, &self.version_of(name, None)?.1)?);
        let pending = known.spec.as_ref().and_then(|recorded| recorded.spec.first_start.clone());
        let Some(mut options) = pending.filter(|_| is_pending) else { return Ok(requested) };

        // The attempt would take a checkpoint as it stops, and the next one would go back a second time.
        if known.open().is_some() && (options.from_savepoint.is_some() || options.reprocess.is_some()) {
            return Err(Error::invalid("the pipeline is starting from an earlier point, and has no checkpoint yet")
                .help("repair it once it has one"));
        }
        let add = |all: &mut Vec<String>, more: Vec<String>| {
            all.retain(|known| !more.contains(known));
            all.extend(more);
        };
        add(&mut options.skip_record, requested.skip_record);
        add(&mut options.reset_watermark, requested.reset_watermark);
        add(&mut options.refill, requested.refill);
        Ok(FirstStart { key: requested.key, accept_gap: options.accept_gap || requested.accept_gap, ..options })
    }

    /// Says what the repairs among `options` would do to the present version of pipeline `name`, or fails as its start would.
    pub(super) fn preview_repairs(&self, name: &Name, options: &FirstStart) -> Result<Vec<String>> {
        let state = self.state();
        let known = find_pipeline(&state, name)?;
        if self.summary(&state, name, known).status == Status::Finished
            && options.from_savepoint.is_none()
            && options.reprocess.is_none()
        {
            return Err(Error::invalid("the pipeline has finished, so a repair would have no effect"));
        }

        let (definition, draft) = self.submitted(name, None)?;
        let broker = definition.embedded_broker.then(|| self.embedded_broker()).transpose()?;
        let dry_run =
            self.compare(&draft.placed(name, &definition), options, known.open().is_some(), broker.as_deref())?;
        // The comparison is with the newest checkpoint, which such a start does not restore.
        if options.reprocess.is_some() {
            return Ok(Vec::from_iter(options.describe_repairs()));
        }
        dry_run.effects_of_repairs(&options.refill)
    }
}
