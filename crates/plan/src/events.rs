//! Tables with `'scan.every-change'`, whose rows carry the [event column](highwater_format::change::event) into the sinks that copy them.

pub use highwater_format::change::event::{EVENT, Operation, event_column, event_field};

use crate::{Plan, StepId};
use highwater_core::error::{Error, Result};
use std::collections::BTreeSet;

impl Plan {
    /// True if the rows of step `id` have the event column.
    pub fn has_events(&self, id: StepId) -> bool {
        event_column(&self.steps[id].schema).is_some()
    }

    /// Refuses a table with the option whose sinks cannot make use of it. One that is only printed or queried passes, as in a preview.
    pub fn check_events(&self) -> Result<()> {
        if !self.sources().any(|(id, _)| self.has_events(id)) {
            return Ok(());
        }
        let sinks = self.sinks().filter(|(_, step)| step.sink.staging().is_some());
        let (with_events, others): (Vec<_>, Vec<_>) = sinks.partition(|(id, _)| self.has_events(*id));
        let copied: BTreeSet<StepId> = with_events.iter().flat_map(|(id, _)| self.sources_of(*id)).collect();
        for (id, source) in self.sources().filter(|(id, _)| self.has_events(*id)) {
            let place = format!("table \"{}\"", source.table);
            if source.time.is_some() && self.times_deletions(id) {
                let error =
                    Error::invalid("option 'scan.every-change' cannot be used for the versions of a temporal join");
                return Err(error.within(place).help("declare the table once more for the join, without the option"));
            }
            if !copied.contains(&id)
                && let Some((_, sink)) = others.iter().find(|(sink, _)| self.sources_of(*sink).contains(&id))
            {
                let error =
                    Error::invalid(format!("option 'scan.every-change' has no effect on table \"{}\"", sink.table));
                return Err(error.within(place).help(
                    "copy the table with its PRIMARY KEY and without WHERE into connector 'kafka' with format 'debezium-json' or 'debezium-avro', or leave the option out",
                ));
            }
        }
        Ok(())
    }
}
