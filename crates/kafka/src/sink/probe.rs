//! Tries what a sink needs of its cluster and its registries, without a change.

use super::KafkaSink;
use crate::probe::{Cluster, Operation, try_registries};
use crate::progress::{self, Progress};
use highwater_connector::probe::Probe;
use highwater_connector::{Delivery, Gives};

pub(super) fn probe(sink: &KafkaSink, probe: &mut Probe) {
    if let Some(cluster) = Cluster::log_in(sink.connection(), probe) {
        let destinations = &sink.destinations;
        cluster.try_topics(&destinations.allowed, destinations.creation.as_ref(), Operation::Write, probe);
        if probe.delivery == Delivery::ExactlyOnce {
            try_transactions(sink, &cluster, probe);
        }
    }
    if sink.layout.registries().next().is_some() && try_registries(sink.layout.registries(), probe) {
        let need = "find the table's schema";
        match sink.destinations.allowed.only() {
            _ if sink.layout.registries().any(|registry| registry.schemas.registers()) => {
                probe.needs_write("register the table's schema")
            }
            _ if sink.layout.gives() == Gives::Changes => {
                probe.unknown(need, "that of changes is made with the first row")
            }
            Some(topic) => _ = probe.require(need, sink.layout.find_schemas(topic)),
            None => probe.unknown(need, "its subject depends on the topic of each row"),
        }
    }
}

fn try_transactions(sink: &KafkaSink, cluster: &Cluster, probe: &mut Probe) {
    if probe.require("use transactions", cluster.check_transactions()).is_none() {
        return;
    }
    let owner = sink.wanted_group.as_deref().map_or_else(|| sink.table.clone(), super::group::owner_name);
    let default = || sink.id_prefix.clone() + &progress::default_name(probe.pipeline, &owner);
    let topic = sink.progress_topic.clone().unwrap_or_else(default);
    let markers = Progress { topic: &topic, connection: sink.connection(), context: probe.context };
    if cluster.has_topic(&topic) {
        probe.require(format!("keep markers in topic \"{topic}\""), markers.check_retention());
        cluster.try_operation(&topic, Operation::Read, probe);
        cluster.try_operation(&topic, Operation::Write, probe);
    } else {
        cluster.try_creation(
            &topic,
            &markers.creation(0, sink.destinations.targets()),
            &[Operation::Read, Operation::Write],
            probe,
        );
    }
    let ids = format!("use the transactional ids \"{}highwater.{}.*\"", sink.id_prefix, probe.pipeline);
    probe.unknown(ids, "trying one would fence the pipeline");
    probe.advise("under ACLs, let this user Write the transactional ids with that prefix");
}
