//! The views and sinks of a pipeline: what a change does to them, and which of them are outdated.

use crate::cluster::record::Name;
use highwater_runtime::backfill::{Inexact, InexactOutput};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Kind of an output
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OutputKind {
    /// A materialized view
    View,
    /// A table that the pipeline writes
    Table,
}

/// A view or sink whose rows differ from those that its query would give over all input
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OutdatedOutput {
    /// Its name in the definition
    pub name: String,
    /// Its kind
    pub kind: OutputKind,
    /// The reason
    pub cause: OutdatedCause,
    /// The same as a sentence
    pub text: String,
    /// What to do about it
    pub help: String,
    /// True if only a refill corrects it
    #[serde(default)]
    pub needs_refill: bool,
}

/// The reason why a view or sink is outdated
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OutdatedCause {
    /// It holds results of an earlier query
    EarlierQuery,
    /// It began without some of the input that the pipeline had read
    BeganLate,
}

impl From<&InexactOutput> for OutdatedOutput {
    fn from(output: &InexactOutput) -> Self {
        let help = if output.needs_refill {
            format!(
                "to correct table \"{0}\", submit with --refill {0}, which also deletes the rows of other writers; \
                 a table without a PRIMARY KEY needs another name and an empty target",
                output.name
            )
        } else {
            "to correct this, submit the same definition with --recompute; its sources must still have the earlier input"
                .to_owned()
        };
        OutdatedOutput {
            name: output.name.clone(),
            needs_refill: output.needs_refill,
            kind: if output.is_view { OutputKind::View } else { OutputKind::Table },
            cause: match output.cause {
                Inexact::EarlierQuery => OutdatedCause::EarlierQuery,
                Inexact::BeganLate => OutdatedCause::BeganLate,
            },
            text: output.to_string(),
            help,
        }
    }
}

/// The effect of a submission on one view or sink
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct OutputEffect {
    /// Its name in the definition
    pub name: String,
    /// Its kind
    pub kind: OutputKind,
    /// What becomes of its rows
    pub effect: Effect,
    /// Details, such as where its earlier rows come from
    pub notes: Vec<String>,
    /// The note that needs attention, if a new or recomputed sink has one
    pub warning: Option<String>,
}

/// What a submission does to the rows of a view or sink
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Effect {
    /// It continues with the rows that it has
    Kept,
    /// It is added to the pipeline
    New,
    /// Its rows are computed again, and written again if it is a sink
    Recomputed,
    /// Its rows differ from those that its query would give over all input
    Outdated,
    /// The definition no longer has it under this name
    Removed,
}

/// The outdated outputs in each pipeline's newest checkpoint. They change only with the first checkpoint of an attempt, so listing the
/// pipelines rarely has to read their stores.
pub(crate) type OutdatedCache = BTreeMap<Name, CachedOutputs>;

#[derive(Default)]
pub(crate) struct CachedOutputs {
    pub outdated: Vec<OutdatedOutput>,
    /// The attempt for which they are final.
    pub attempt: Option<u64>,
    /// True while a list request reads the store. Further ones do not wait for a store that hangs.
    pub is_loading: bool,
}
