//! The [features](crate::cluster::features) that all members have.

use super::State;
use crate::cluster::features::{Feature, features_of_event, features_of_spec};
use crate::cluster::record::{Event, Name};
use highwater_core::error::{Error, Result};

impl State {
    /// A member that lacks `feature`. Drained and unresponsive nodes count, because they may still read the log.
    pub(crate) fn node_without(&self, feature: Feature) -> Option<&Name> {
        self.nodes.iter().find(|(_, known)| !known.node.has(feature)).map(|(name, _)| name)
    }

    /// Refuses `feature` unless all members have it.
    pub(crate) fn require(&self, feature: Feature) -> Result<()> {
        let Some(node) = self.node_without(feature) else { return Ok(()) };
        let (name, since) = feature.describe();
        let message = format!("{name} needs Highwater {since} on all nodes, and node '{node}' runs an earlier release");
        Err(Error::invalid(message)
            .help("upgrade or stop that node first; one that has died is removed after ten minutes"))
    }

    /// Refuses `event` if a member could not read it, or would lose a part of it.
    pub(crate) fn require_features_of(&self, event: &Event) -> Result<()> {
        let mut needed = features_of_event(event);
        // A pipeline must still stop and roll back if an older node joins after it has got a feature.
        if let Event::SetSpec { pipeline, .. } = event
            && let Some(known) = self.pipelines.get(pipeline).filter(|known| known.is_listed())
            && let Some(recorded) = &known.spec
        {
            let present = features_of_spec(&recorded.spec);
            needed.retain(|feature| !present.contains(feature));
        }
        needed.into_iter().try_for_each(|feature| self.require(feature))
    }
}
