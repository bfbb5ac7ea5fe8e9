//! The search for markers by which a start asks its targets what they have, before it writes anything.
//!
//! A marker of the pipeline's own incarnation that is ahead of its store shows that the store was restored from a backup. A marker of
//! another incarnation shows that a new store would write the target's rows a second time.

use crate::{Context, ShardName};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Epoch;
use std::collections::HashMap;

/// Adds at-least-once delivery to the advice of `error`, if a target has refused to store markers, as for a missing privilege.
pub fn offer_at_least_once(error: Error) -> Error {
    const OFFER: &str =
        "set 'delivery' = 'at-least-once', which needs no markers, and writes some rows twice after a crash";
    match error.advice().map(str::to_owned) {
        _ if error.kind() != ErrorKind::Invalid || !error.is_external() => error,
        Some(advice) => error.help(format!("{advice}; or {OFFER}")),
        None => error.help(OFFER),
    }
}

/// A marker of a checkpoint that was published, at least in part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundMarker {
    /// The shard that has written it.
    pub shard: ShardName,
    /// The checkpoint.
    pub epoch: Epoch,
    /// The location of that checkpoint's store, if the marker [names it](crate::Staging::name_store).
    pub store: Option<String>,
    /// The name of the target, if the marker is kept beside those of other targets and names its own.
    pub target: Option<String>,
}

/// The argument of [`Staging::find_markers`](crate::Staging::find_markers). One search visits all sinks of a pipeline.
pub struct MarkerSearch {
    /// The pipeline, incarnation and table of the sink whose target is being searched, as the name of its shard 0.
    pub own: ShardName,
    /// The names of the pipelines whose markers are wanted. The first is that of `own`.
    pub pipelines: Vec<String>,
    /// True if the markers of all other incarnations are wanted. Otherwise it is the newest of the incarnation of `own`.
    pub wants_others: bool,
    /// The clock and the embedded broker's address, for connecting to the targets.
    pub context: Context,
    read_places: HashMap<String, Vec<FoundMarker>>,
}

impl MarkerSearch {
    /// A search for the markers of `own`.
    pub fn for_own(own: ShardName, context: &Context) -> Self {
        let pipelines = vec![own.pipeline.clone()];
        MarkerSearch { own, pipelines, wants_others: false, context: context.clone(), read_places: HashMap::new() }
    }

    /// A search for the markers that other incarnations have written, under the name of `own` or one of the `former_names`.
    pub fn for_others(own: ShardName, former_names: &[String], context: &Context) -> Self {
        let mut search = MarkerSearch { wants_others: true, ..MarkerSearch::for_own(own, context) };
        for name in former_names {
            if !search.pipelines.contains(name) {
                search.pipelines.push(name.clone());
            }
        }
        search
    }

    /// True if markers with this `incarnation` are wanted.
    pub fn wants_incarnation(&self, incarnation: &str) -> bool {
        self.wants_others != (incarnation == self.own.incarnation)
    }

    /// True if the markers of `shard` are wanted.
    pub fn wants(&self, shard: &ShardName) -> bool {
        self.pipelines.contains(&shard.pipeline) && self.wants_incarnation(&shard.incarnation)
    }

    /// The markers in a `place` that several sinks may share, such as a progress table. Only the first of them has to `read` it.
    pub fn read_once(
        &mut self,
        place: String,
        read: impl FnOnce(&MarkerSearch) -> Result<Vec<FoundMarker>>,
    ) -> Result<&[FoundMarker]> {
        if !self.read_places.contains_key(&place) {
            let found = read(self)?;
            self.read_places.insert(place.clone(), found);
        }
        Ok(&self.read_places[&place])
    }
}
