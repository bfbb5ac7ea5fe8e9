//! Keeps a target without a key from getting rows twice.
//!
//! A folder or table that was moved in its own system looks like a new target. So where the pipeline has left a target, another one is
//! filled only if it is empty.

use highwater_checkpoint::manifest::{Manifest, StoredTarget};
use highwater_connector::{Context, Delivery};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_plan::{Plan, SinkStep};

/// A sink that may be filled only if its target is empty.
pub(super) struct EmptyTarget {
    sink: SinkStep,
    /// The ways on if it is not.
    advice: String,
}

impl EmptyTarget {
    /// For the new `sink`. None if `plan` still writes every target of its connector that `manifest` knows.
    pub fn of_new(sink: &SinkStep, manifest: &Manifest, plan: &Plan) -> Option<EmptyTarget> {
        let is_left = |old: &&StoredTarget| {
            old.connector == sink.connector && !plan.sinks().any(|(_, other)| old.is_written_by(other))
        };
        let targets = &manifest.targets;
        let advice = match targets.present.values().find(is_left) {
            Some(old) => format!("if it is '{}' in another place, keep that table's name in this change", old.name),
            None => format!(
                "it may be '{}' in another place, so name an empty one",
                targets.former.iter().find(is_left)?.name
            ),
        };
        Some(EmptyTarget { sink: sink.clone(), advice: format!("{advice}; --recompute adds the past to its rows") })
    }

    /// For a changelog that wrote the target `former`.
    pub fn of_moved(sink: &SinkStep, former: &str) -> EmptyTarget {
        let advice = format!(
            "if it is '{former}' in another place, change nothing but the target, without --recompute; otherwise empty it first"
        );
        EmptyTarget { sink: sink.clone(), advice }
    }

    /// True if a run that dies before its first checkpoint may leave rows in the target.
    pub fn is_written_at_once(&self) -> bool {
        self.sink.delivery == Delivery::AtLeastOnce
    }

    /// Asks the target, and refuses it if it has rows.
    pub fn check(&self, context: &Context) -> Result<()> {
        let SinkStep { table, target, sink, .. } = &self.sink;
        let error = match sink.has_rows(context) {
            Ok(false) => return Ok(()),
            Ok(true) => Error::invalid(format!("its target '{}' is not empty", target.name)),
            Err(error) if error.kind() == ErrorKind::Unavailable => {
                return Err(error.within(format!("table \"{table}\"")));
            }
            Err(error) => Error::invalid(format!("it cannot be checked that its target is empty: {error}")),
        };
        Err(error.about(format!("table \"{table}\" may get rows twice")).help(&self.advice))
    }
}
