//! The plan of a project. Its JSON is both the output for programs and the file of a saved plan.

use clap::Args;
use highwater_core::error::{Error, Result};
use highwater_server::definition::diff::Diff;
use highwater_server::definition::start_options::StartOptions;
use highwater_server::definition::submission::Submission;
use highwater_server::definition::upgrade::DryRun;
use highwater_server::model::footprint::{Deployed, Footprint};
use highwater_server::problem::Problem;
use serde::{Deserialize, Serialize};

/// The flags that decide what a plan contains.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args, Serialize, Deserialize)]
pub struct PlanOptions {
    /// Environment in highwater.toml [default: the only one]
    #[arg(long, value_name = "NAME")]
    pub env: Option<String>,
    /// Remove the project's pipelines that it no longer lists; their state is kept
    #[arg(long)]
    pub prune: bool,
    /// Replace pipelines of the same names that `submit` or another project has deployed
    #[arg(long)]
    pub adopt: bool,
    /// Allow removing or retyping a column that another pipeline reads, or its last writer
    #[arg(long)]
    pub allow_broken_readers: bool,
    /// Compute all outdated results again, also those of queries with lookups or external functions, and replace the rows of a source that reads another input
    #[arg(long, help_heading = "Checkpoints", conflicts_with = "from_now")]
    pub recompute: bool,
    /// Reprocess all input of the pipelines that read a recomputed append-only view; their sinks keep the rows that they have
    #[arg(long, help_heading = "Checkpoints")]
    pub reprocess_readers: bool,
    /// Replace the contents of this keyed sink's target by all rows of its query; rows of other writers are deleted. Can be repeated
    #[arg(long, value_name = "PIPELINE.TABLE", help_heading = "Checkpoints", conflicts_with = "from_now")]
    pub refill: Vec<String>,
    /// Apply new and changed queries only to the rows to come, and keep the results so far
    #[arg(long, help_heading = "Checkpoints")]
    pub from_now: bool,
    /// Allow dropping state that nothing gives again, such as unpublished records or the rows of a table with other types
    #[arg(long, help_heading = "Checkpoints")]
    pub allow_dropped_state: bool,
    /// Continue even if some input is no longer available, such as records that a topic has deleted
    #[arg(long, help_heading = "Checkpoints")]
    pub accept_gap: bool,
    /// Start without a checkpoint although the targets have rows that a pipeline wrote with another store; they get all rows again
    #[arg(long, help_heading = "Checkpoints")]
    #[serde(default)]
    pub write_again: bool,
}

impl PlanOptions {
    /// The options with which a new version of `pipeline` starts.
    pub fn start_of(&self, pipeline: &str) -> StartOptions {
        let PlanOptions { recompute, from_now, allow_dropped_state, accept_gap, write_again, .. } = *self;
        let refill = self.refill.iter().filter_map(|table| table.strip_prefix(pipeline)?.strip_prefix('.'));
        let refill = refill.map(str::to_owned).collect();
        StartOptions {
            recompute,
            refill,
            from_now,
            allow_dropped_state,
            accept_gap,
            write_again,
            ..StartOptions::default()
        }
    }
}

/// What it takes to make a server match a project.
#[derive(Debug, Serialize, Deserialize)]
pub struct ProjectPlan {
    pub project: String,
    pub environment: Option<String>,
    pub options: PlanOptions,
    /// In the order in which they are applied.
    pub pipelines: Vec<PipelinePlan>,
    /// The server's pipelines that the plan leaves alone, because they are not of this project.
    #[serde(skip)]
    pub others: Vec<Deployed>,
}

/// What happens to a pipeline.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Create,
    Change,
    /// Only its file has another path.
    Rename,
    /// It only becomes the project's.
    Adopt,
    Remove,
    #[default]
    Nothing,
}

/// The part of a plan that is about one pipeline.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PipelinePlan {
    pub name: String,
    pub action: Action,
    /// Its file; none if the project no longer lists it.
    pub file: Option<String>,
    /// The version that the server has; 0 if it has no such pipeline.
    pub version: u64,
    /// A digest of all that the project says about it.
    pub digest: String,
    /// The differences from the server, in words.
    pub changes: Vec<String>,
    pub stays_stopped: bool,
    /// The effect on its state, its views and its sinks.
    pub dry_run: Option<DryRun>,
    /// The outputs whose columns or rows change.
    pub outputs: Vec<OutputChange>,
    /// The pipelines that read what changes, directly or through others.
    pub downstream: Vec<Reader>,
    /// A sample of the rows that would differ.
    pub rows: Option<Diff>,
    pub warnings: Vec<String>,
    /// The reasons why the plan cannot be applied.
    pub refusals: Vec<Problem>,
    /// The pipeline as the server has it.
    #[serde(skip)]
    pub deployed: Option<Deployed>,
    /// What it reads and writes once the plan is applied.
    #[serde(skip)]
    pub footprint: Option<Footprint>,
    /// The request that carries out the action, unless that is to remove it or to do nothing.
    #[serde(skip)]
    pub submission: Option<Submission>,
}

/// The change of a view, or of the target of a sink.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct OutputChange {
    /// Its kind and its name.
    pub target: String,
    /// True if the pipeline no longer writes it.
    pub is_dropped: bool,
    /// True if it gets other rows, for example because of a filter.
    pub has_other_rows: bool,
    pub added: Vec<String>,
    pub removed: Vec<String>,
    /// The columns that get another type.
    pub retyped: Vec<String>,
    /// The columns whose values are computed in another way, or from other rows.
    pub redefined: Vec<String>,
}

/// A pipeline that a change reaches.
#[derive(Debug, Serialize, Deserialize)]
pub struct Reader {
    pub pipeline: String,
    /// The kind and the name of what it reads.
    pub target: String,
    /// The columns that it reads and that change. Empty if only the rows do.
    pub columns: Vec<String>,
    /// The pipeline between them, if it does not read the changed one itself.
    pub through: Option<String>,
    /// True if it would no longer get what it reads.
    pub is_broken: bool,
}

impl ProjectPlan {
    /// True if applying it would change something.
    pub fn has_changes(&self) -> bool {
        self.pipelines.iter().any(|pipeline| pipeline.action != Action::Nothing)
    }

    /// Fails if the plan cannot be applied.
    pub fn expect_no_refusal(&self) -> Result<()> {
        let refused = self.pipelines.iter().filter(|pipeline| !pipeline.refusals.is_empty());
        let names = Vec::from_iter(refused.map(|pipeline| pipeline.name.as_str()));
        if names.is_empty() {
            return Ok(());
        }
        Err(Error::invalid(format!("the plan is refused for {}, so nothing has changed", names.join(", "))))
    }
}

impl PipelinePlan {
    /// What it reads and writes on the server now.
    pub fn present_footprint(&self) -> Option<&Footprint> {
        self.deployed.as_ref()?.footprint.as_ref()
    }

    pub fn refuse(&mut self, error: &Error) {
        self.refusals.push(Problem::of(error));
    }
}

impl Action {
    pub fn text(self) -> &'static str {
        match self {
            Action::Create => "create",
            Action::Change => "change",
            Action::Rename => "rename",
            Action::Adopt => "adopt",
            Action::Remove => "remove",
            Action::Nothing => "nothing",
        }
    }
}
