//! The comparison of a mirror's copies with their source. A server runs it in a child process, which resolves the definition's secrets.

use super::inspect::{Job, expect_argument};
use crate::cluster::record::Name;
use crate::node::Server;
use highwater_core::error::Result;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use utoipa::ToSchema;

/// A comparison reads whole databases.
const TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// The copies to compare, and what to do about differences
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ReconcileRequest {
    /// Names of source tables, with or without their schema; empty for all
    pub tables: Vec<String>,
    /// True if the pipeline is to repair the copies that differ
    pub repair: bool,
    /// Maximum number of keys to list for each table
    pub keys: u32,
    /// Maximum time to wait for the mirror to catch up, and for a repair
    pub wait_seconds: u64,
}

impl Default for ReconcileRequest {
    fn default() -> Self {
        ReconcileRequest { tables: Vec::new(), repair: false, keys: 100, wait_seconds: 120 }
    }
}

/// The differences between the copies of a pipeline's mirrors and their source
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Reconciliation {
    /// The result for each table
    pub tables: Vec<ReconciledTable>,
    /// What a reader has to know about the comparison
    pub notes: Vec<String>,
}

/// The differences in one copy
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct ReconciledTable {
    /// Name of the source table
    pub name: String,
    /// The columns of its key
    pub key: Vec<String>,
    /// Number of its rows that were compared
    pub rows: u64,
    /// The rows that only the source has
    pub missing: DifferingKeys,
    /// The rows that only the copy has
    pub extra: DifferingKeys,
    /// The rows whose values differ
    pub changed: DifferingKeys,
    /// Number of rows that changed too often to be compared
    pub busy: u64,
    /// True if the differences have been repaired
    pub repaired: bool,
    /// The reason why the table was not compared to its end
    pub error: Option<String>,
}

/// The rows with one kind of difference
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct DifferingKeys {
    /// Their number
    pub count: u64,
    /// The keys of the first ones, as texts
    pub keys: Vec<Vec<String>>,
}

impl ReconciledTable {
    /// True if it has differences that are not repaired.
    pub fn differs(&self) -> bool {
        !self.repaired && self.missing.count + self.extra.count + self.changed.count > 0
    }
}

impl Server {
    /// Compares the copies of pipeline `name` with their source.
    pub(crate) fn reconcile(&self, name: &Name, request: &ReconcileRequest) -> Result<Reconciliation> {
        request.tables.iter().try_for_each(|table| expect_argument(table))?;
        let (definition, draft) = self.submitted(name, None)?;
        let mut options = vec![
            format!("--keys={}", request.keys),
            format!("--wait={}s", request.wait_seconds.min(TIMEOUT.as_secs())),
        ];
        options.extend(request.tables.iter().map(|table| format!("--table={table}")));
        options.extend(request.repair.then(|| "--repair".to_owned()));
        let arguments = Vec::from_iter(["reconcile-copies"].into_iter().chain(options.iter().map(String::as_str)));
        let broker = definition.embedded_broker.then(|| self.embedded_broker()).transpose()?;
        let job = Job { broker: broker.as_deref(), timeout: TIMEOUT, ..Job::planning(&arguments) };
        self.ask_child(&draft.placed(name, &definition), &job)
    }
}
