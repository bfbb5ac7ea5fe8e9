//! Keeps a target without a key from getting rows twice.
//!
//! A checkpoint does not tell whether a new target has the past already: it may be a folder or table that was moved in its own system, or
//! have been written after the savepoint that is restored. So it is filled only if it is empty.

use highwater_connector::{Context, Delivery};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_plan::SinkStep;

/// A sink that is to be filled, and whose target has to be empty for that.
pub(super) struct EmptyTarget {
    pub sink: SinkStep,
    /// The ways on if it is not.
    pub advice: String,
}

impl EmptyTarget {
    /// Asks the target. If it has rows, refuses it, or returns a warning. If the start `is_repeated`, a target that is written at least once
    /// may have those of the start before.
    pub fn check(&self, is_repeated: bool, context: &Context) -> Result<Option<String>> {
        let SinkStep { table, target, sink, .. } = &self.sink;
        let has_rows = sink.has_rows(context);
        let not_empty = format!("its target '{}' is not empty", target.name);
        let may_repeat = is_repeated && self.sink.delivery == Delivery::AtLeastOnce;
        if may_repeat || self.sink.always_backfills {
            return Ok(has_rows.unwrap_or_default().then(|| format!("may get rows twice: {not_empty}")));
        }
        let error = match has_rows {
            Ok(false) => return Ok(None),
            Ok(true) => Error::invalid(not_empty).help(&self.advice),
            Err(error) if error.kind() == ErrorKind::Unavailable => {
                return Err(error.within(format!("table \"{table}\"")));
            }
            Err(error) => Error::invalid(format!("cannot check whether its target '{}' is empty: {error}", target.name))
                .help("grant the pipeline read access to the target, such as SELECT on a table; the table's option 'backfill' = 'always' writes the earlier rows without this check"),
        };
        Err(error.about(format!("table \"{table}\" may get rows twice")))
    }
}
