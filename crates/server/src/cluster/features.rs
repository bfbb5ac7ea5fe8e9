//! Features that the nodes of an earlier release lack, and the records that need them.
//!
//! During a rolling upgrade every node reads the whole log, and any node may lead or repeat a desired state. An older one cannot read past
//! an unknown kind of record, and silently drops an unknown field. So the [log](super::log) refuses a record while any member lacks one of
//! its features. Code that appends on its own initiative asks `State::node_without` first, and does without the feature.
//!
//! The patterns in this file have no wildcard for kinds of records, or for the fields of a definition or a desired state. So a new one
//! does not compile until it is listed here: with a new [`Feature`], or as `_` if an older node may ignore it.

use super::record::{Definition, Event, FirstStart, HandoverStep, Node, Spec};

/// A feature that not all releases have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Feature {
    Autoscaling,
    Handover,
    PythonProject,
    Refill,
    Repair,
    Standby,
    SharedViews,
    Undo,
    /// Only the nodes of the attempt need it, so no record is refused for it.
    SeveralProcessesPerNode,
}

impl Feature {
    /// Its name in messages, and the first release that has it.
    pub(super) fn describe(self) -> (&'static str, &'static str) {
        match self {
            Feature::Autoscaling => ("autoscaling", "0.4.0"),
            Feature::Handover => ("a handover", "0.4.0"),
            Feature::PythonProject => ("a Python project", "0.4.0"),
            Feature::Refill => ("refilling a sink", "0.5.0"),
            Feature::Repair => ("a repair", "0.5.0"),
            Feature::SharedViews => ("reading the view of another pipeline", "0.5.0"),
            Feature::Standby => ("a standby", "0.4.0"),
            Feature::Undo => ("undoing a version", "0.5.0"),
            Feature::SeveralProcessesPerNode => ("running several processes on a node", "0.4.0"),
        }
    }

    /// The first release that has it.
    pub(crate) fn since(self) -> &'static str {
        self.describe().1
    }
}

/// True if `version` of the program was released before `other`.
pub(super) fn is_older(version: &str, other: &str) -> bool {
    let numbers = |version: &str| -> Vec<u64> {
        version.split(['.', '-', '+']).map_while(|number| number.parse().ok()).collect()
    };
    numbers(version) < numbers(other)
}

impl Node {
    pub(super) fn has(&self, feature: Feature) -> bool {
        !is_older(&self.version, feature.since())
    }
}

pub(super) fn features_of_event(event: &Event) -> Vec<Feature> {
    match event {
        Event::Join(_)
        | Event::Drain { .. }
        | Event::Leave { .. }
        | Event::Challenge { .. }
        | Event::Lead(_)
        | Event::Place { .. }
        | Event::Ended { .. } => Vec::new(),
        Event::Define { pipeline: _, version: _, definition } => features_of_definition(definition),
        Event::SetSpec { pipeline: _, spec, request: _ } => features_of_spec(spec),
        Event::Handover { pipeline: _, step } => match step {
            HandoverStep::Follow { .. } => vec![Feature::Handover],
            // A handover that has begun must be able to end. Older nodes skip these records.
            HandoverStep::Reached { .. } | HandoverStep::Ended { .. } | HandoverStep::Restart { .. } => Vec::new(),
        },
    }
}

fn features_of_definition(definition: &Definition) -> Vec<Feature> {
    let Definition {
        file: _,
        blake3: _,
        folder: _,
        directory: _,
        settings: _,
        store: _,
        stored_as: _,
        files: _,
        project,
        keeps_python_results: _,
        sinks: _,
        views: _,
        view_reads,
        tolerant: _,
        embedded_broker: _,
        node: _,
        portable: _,
        memory_limit: _,
    } = definition;
    let features =
        [project.is_some().then_some(Feature::PythonProject), (!view_reads.is_empty()).then_some(Feature::SharedViews)];
    features.into_iter().flatten().collect()
}

pub(super) fn features_of_spec(spec: &Spec) -> Vec<Feature> {
    let Spec {
        state: _,
        version: _,
        workers: _,
        processes: _,
        autoscale,
        scaled: _,
        first_start,
        savepoint: _,
        upgrade: _,
        rollback: _,
        rebalanced: _,
        standby,
        restart: _,
        keeps,
        repair: _,
        owner: _,
    } = spec;
    let FirstStart {
        key: _,
        from_savepoint: _,
        reprocess: _,
        allow_dropped_state: _,
        from_now: _,
        recompute: _,
        refill,
        undo,
        accept_gap: _,
        skip_refused: _,
        skip_record,
        reset_watermark,
        take_over: _,
        // These two only lift a refusal that older nodes do not have.
        write_again: _,
        shared_sinks: _,
    } = first_start.clone().unwrap_or_default();
    let features = [
        autoscale.is_some().then_some(Feature::Autoscaling),
        standby.then_some(Feature::Standby),
        (!refill.is_empty()).then_some(Feature::Refill),
        (!skip_record.is_empty() || !reset_watermark.is_empty()).then_some(Feature::Repair),
        undo.then_some(Feature::Undo),
        keeps.is_some().then_some(Feature::Handover),
    ];
    features.into_iter().flatten().collect()
}
