//! The nodes of the cluster as the API shows them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Status of a node
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeStatus {
    /// The node takes pipelines
    Ready,
    /// The node takes none, and its pipelines go on elsewhere
    Drained,
    /// The node does not answer the leader
    Silent,
    /// Nobody who could say is there to be asked
    Unknown,
}

impl NodeStatus {
    /// Name of the status, for display.
    pub fn text(self) -> &'static str {
        match self {
            NodeStatus::Ready => "ready",
            NodeStatus::Drained => "drained",
            NodeStatus::Silent => "silent",
            NodeStatus::Unknown => "unknown",
        }
    }
}

/// A server of the cluster
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct NodeView {
    /// Name of the node
    pub name: String,
    /// Present status
    pub status: NodeStatus,
    /// True if it leads: it says which node runs a pipeline
    pub leads: bool,
    /// Address of its API
    pub address: String,
    /// Version of the program
    pub version: String,
    /// Time at which it joined, in RFC 3339
    pub joined: String,
    /// Number of workers for which it has room
    pub slots: u32,
    /// Number of workers that run there
    pub workers: u32,
    /// The pipelines that run there
    pub pipelines: Vec<String>,
}
