//! Producer groups: tables that are published with one transactional id, and whose markers are in one progress topic.
//!
//! A table's markers must stay where they are, so the group of its first run is pinned, or that it had none. A pin under the name of its topic
//! passes that on to a renamed table.

use super::names::Names;
use highwater_connector::ShardName;
use highwater_connector::pins::{Pins, SinkRun};

/// Pins the group of the table of `run`, which writes `topics` and asks for the group `wanted`.
pub(super) fn pin(wanted: &str, topics: &[String], run: &SinkRun, pins: &mut Pins) {
    let of_table = pin_name(&run.first_shard.table);
    let of_topic = format!("kafka/group-of-topic/{}", topics.join(";"));
    let group = match (pins.get(&of_table), pins.get(&of_topic)) {
        (Some(group), _) => group.clone(),
        _ if run.former_shards > 0 || Names::read(pins, &run.first_shard).is_some() => String::new(),
        (None, Some(group)) if run.is_resumed && !topics.is_empty() => group.clone(),
        _ => wanted.to_owned(),
    };
    pins.insert(of_topic, group.clone());
    pins.insert(of_table, group);
}

/// The pinned group of `table`.
pub(super) fn pinned<'a>(table: &str, pins: &'a Pins) -> Option<&'a str> {
    pins.get(&pin_name(table)).map(String::as_str).filter(|group| !group.is_empty())
}

/// The name from which the transactional id and the progress topic of `shard` are derived.
pub(super) fn owner(group: Option<&str>, shard: &ShardName) -> ShardName {
    match group {
        Some(group) => ShardName { table: owner_name(group), shard: 0, ..shard.clone() },
        None => shard.clone(),
    }
}

/// The name that takes the place of a table's in those of `group`.
pub(super) fn owner_name(group: &str) -> String {
    format!("group.{group}")
}

fn pin_name(table: &str) -> String {
    format!("kafka/group/{table}")
}
