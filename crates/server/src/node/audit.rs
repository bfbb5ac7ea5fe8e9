//! Appends the changes that users ask for, and lists them for the audit.

use super::{Notification, Server};
use crate::cluster::record::Event;
use crate::cluster::state::State;
use crate::model::audit::{AuditEntry, Caller};
use highwater_core::error::Result;
use std::sync::Arc;

impl Server {
    /// The changes that the log still has, the newest first.
    pub fn audit(&self) -> Vec<AuditEntry> {
        self.state().changes.iter().rev().filter_map(AuditEntry::of).collect()
    }

    /// Appends the change that `caller` asks for, if `event` makes one, and returns the state right after it. The
    /// change is also a log line, for external audit logs with a longer retention.
    pub(crate) fn append_change(
        &self,
        caller: &Caller,
        event: impl Fn(&State) -> Result<Option<Event>>,
    ) -> Result<Arc<State>> {
        let (number, state) =
            self.with_log(|log| Ok((log.append_by(self.clock.wall(), caller.name.as_deref(), event)?, log.state())))?;
        self.notify(Notification::Changed);
        if let Some(AuditEntry { record, by, subject, change, .. }) =
            state.changes.iter().rfind(|(known, _)| Some(*known) == number).and_then(AuditEntry::of)
        {
            tracing::info!(record, by, subject, change, "audit");
        }
        Ok(state)
    }
}
