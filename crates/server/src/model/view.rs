//! Pipelines as the API shows them.

use super::followers::FollowerView;
use super::outputs::{OutdatedOutput, OutputEffect};
use crate::cluster::record::{Autoscale, Outcome, Owner, Rollback};
use crate::cluster::state::{self, Course, Pipeline, State};
use crate::problem::Problem;
use highwater_core::time::Epoch;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Status of a pipeline
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    /// The first process is about to start, or the deployment has not taken over from the one before it yet
    Starting,
    /// A process runs it
    Running,
    /// The process died or was restarted; the next attempt begins soon
    Restarting,
    /// A stop was requested, and the process still runs
    Stopping,
    /// Stopped by a user, with a last checkpoint
    Stopped,
    /// The input has ended, or the pipeline was drained
    Finished,
    /// Failed for good: it does not restart until a user starts it
    Failed,
}

impl Status {
    /// Name of the status, for display.
    pub fn text(self) -> &'static str {
        match self {
            Status::Starting => "starting",
            Status::Running => "running",
            Status::Restarting => "restarting",
            Status::Stopping => "stopping",
            Status::Stopped => "stopped",
            Status::Finished => "finished",
            Status::Failed => "failed",
        }
    }

    pub(crate) fn of(state: &State, pipeline: &Pipeline) -> Status {
        let last = pipeline.last();
        let matches_spec = last.map(|last| last.spec) == pipeline.spec.as_ref().map(|recorded| recorded.record);
        let hands_over = last.is_some_and(|last| state.holders(last).is_some())
            && (state.course(pipeline) == Some(Course::HandOver) || state.follower(pipeline).is_some());
        let is_move = pipeline.spec.as_ref().is_some_and(|recorded| recorded.spec.rebalanced);
        match last.map(|last| last.end.as_ref()) {
            Some(None) if !pipeline.is_wanted() => Status::Stopping,
            Some(None) if matches_spec && last.is_some_and(|last| state.holders(last).is_some()) => Status::Running,
            Some(None) if hands_over && is_move => Status::Running,
            // Clients take `running` to mean that the desired deployment runs.
            Some(None) if hands_over => Status::Starting,
            Some(None) => Status::Restarting,
            Some(Some(_)) if pipeline.is_due() && matches_spec => Status::Restarting,
            _ if pipeline.is_due() => Status::Starting,
            Some(Some((_, _, end))) if end.how == Outcome::Failed => Status::Failed,
            Some(Some((_, _, end))) if end.how == Outcome::Finished => Status::Finished,
            _ => Status::Stopped,
        }
    }
}

/// A pipeline
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Summary {
    /// Name of the pipeline
    pub name: String,
    /// Present status
    pub status: Status,
    /// Since when, in RFC 3339
    pub since: String,
    /// Time in the present status, in milliseconds
    pub since_ms: u64,
    /// Version of its definition
    pub version: u64,
    /// Worker threads of each process
    pub workers: u16,
    /// The bounds of `workers`, if it scales by load
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub autoscale: Option<Autoscale>,
    /// The reason for the present number of workers, if scaling was the last change
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scaled: Option<String>,
    /// Number of processes
    pub processes: u16,
    /// Number of the newest attempt to run it; none before the first
    pub attempt: Option<u64>,
    /// The node that runs it, or ran it last
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// All nodes with a process of it, that of process 0 first
    #[serde(default)]
    pub nodes: Vec<String>,
    /// True if it is to have a standby
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub standby: bool,
    /// The handover that is under way, or else the standby
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follower: Option<FollowerView>,
    /// The reason, if the last change or move was a restart instead of a handover
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart_reason: Option<String>,
    /// The last change, if it has failed and was rolled back
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback: Option<Rollback>,
    /// Why it does not run
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Problem>,
    /// The outdated views and sinks as of the newest checkpoint; in the response to a submission, those after it
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outdated_outputs: Vec<OutdatedOutput>,
    /// Only in the response to a submission for a pipeline with state: the effect on each view and sink
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub effects: Vec<OutputEffect>,
    /// Only in the response to a submission: a namesake that it replaces, and other writers of its targets
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The project that it belongs to
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<Owner>,
}

/// A pipeline with its history
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Details {
    /// Summary of the pipeline
    #[serde(flatten)]
    pub summary: Summary,
    /// Text of the definition
    pub definition: String,
    /// The versions that are remembered, the newest first
    pub versions: Vec<Version>,
    /// The attempts that are remembered, the newest first
    pub attempts: Vec<Attempt>,
    /// Place of its checkpoints
    pub store: String,
    /// Its folder there, if that does not have its name, because `highwater run` has begun it
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_as: Option<String>,
    /// The newest checkpoint: the last epoch that is in it
    pub checkpoint: Option<Epoch>,
    /// Names of the savepoints
    pub savepoints: Vec<String>,
}

impl Details {
    /// The version that the pipeline runs, which after a rollback is not the newest.
    pub fn present_version(&self) -> Option<&Version> {
        self.versions.iter().find(|known| known.version == self.summary.version)
    }
}

/// A version of a definition
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Version {
    /// Number of the version
    pub version: u64,
    /// Time at which it was submitted, in RFC 3339
    pub submitted: String,
    /// Name of its file
    pub file: String,
    /// The folder of the file, as in a submission
    #[serde(default)]
    pub folder: String,
    /// The folder in which the pipeline runs
    #[serde(default)]
    pub directory: String,
    /// Settings that replace those of the text
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    /// The checksums of its included files, functions and descriptors, by their paths in the definition
    #[serde(default)]
    pub files: BTreeMap<String, String>,
    /// The checksum of its Python project
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
}

impl Version {
    pub(crate) fn of(number: u64, state::Version { at, definition, .. }: &state::Version) -> Version {
        Version {
            version: number,
            submitted: super::time(*at),
            file: definition.file.clone(),
            folder: definition.folder.clone(),
            directory: definition.directory.clone(),
            settings: definition.settings.clone(),
            files: definition.files.clone(),
            project: definition.project.clone(),
        }
    }
}

/// An attempt to run a pipeline
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Attempt {
    /// Number of the attempt
    pub attempt: u64,
    /// Version of the definition
    pub version: u64,
    /// The node that ran it
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Time of its start, in RFC 3339
    pub started: String,
    /// The pipeline's newest checkpoint at that time
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after_checkpoint: Option<Epoch>,
    /// True if it has begun as a follower of the attempt before it
    #[serde(default)]
    pub took_over: bool,
    /// Time of its end
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<String>,
    /// Outcome: finished, stopped, failed, died with its server
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub how: Option<String>,
    /// Why it has ended
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Problem>,
}
