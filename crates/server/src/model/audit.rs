//! The audit: who has changed which pipeline or node, and when. It is a view of the cluster's log.

use super::time;
use crate::cluster::record::{DesiredStatus, Event, Record, Request, Spec};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use utoipa::ToSchema;

/// The sender of a request that changes something.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    /// Name of the token; none on a server without tokens.
    pub name: Option<String>,
    /// The request, if it may be repeated.
    pub request: Option<Request>,
}

/// A change of a pipeline or a node
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct AuditEntry {
    /// Number of its record in the cluster's log
    pub record: u64,
    /// Time of the change, in RFC 3339
    pub at: String,
    /// Name of the token; null on a server without tokens, and for a server's own decision
    pub by: Option<String>,
    /// Name of the pipeline, or `node NAME`
    pub subject: String,
    /// The change, in words
    pub change: String,
}

impl AuditEntry {
    pub(crate) fn of((number, record): &(u64, Arc<Record>)) -> Option<AuditEntry> {
        let (subject, change) = match &record.event {
            Event::SetSpec { pipeline, spec, .. } => (pipeline.to_string(), change_of(spec)),
            Event::Drain { node } => (format!("node {node}"), "drain".to_owned()),
            _ => return None,
        };
        Some(AuditEntry { record: *number, at: time(record.at), by: record.by.clone(), subject, change })
    }
}

fn change_of(spec: &Spec) -> String {
    let change = match spec.state {
        DesiredStatus::Running if spec.rebalanced => "move to rebalance the cluster".to_owned(),
        DesiredStatus::Running if spec.scaled.is_some() => {
            format!("scale to {}: {}", spec.deployment(), spec.scaled.as_deref().unwrap_or_default())
        }
        DesiredStatus::Running if spec.rollback.is_some() => format!("roll back to {}", spec.deployment()),
        DesiredStatus::Running => format!("run {}", spec.deployment()),
        DesiredStatus::Stopped => "stop".to_owned(),
        DesiredStatus::Drained => "drain".to_owned(),
        DesiredStatus::Deleted => "remove".to_owned(),
    };
    let change = spec.repair.iter().fold(change, |change, repair| format!("{change}, with a repair: {repair}"));
    spec.savepoint.iter().fold(change, |change, name| format!("{change} with savepoint {name}"))
}
