//! The names that an exactly-once sink uses at the brokers, which prefixed ACLs must cover.

use highwater_connector::pins::Pins;
use highwater_connector::{OptionSpec, Options, Preset, ShardName, Takes};
use highwater_core::error::{Error, Result};
use serde::{Deserialize, Serialize};

pub(crate) const ID_PREFIX: OptionSpec = OptionSpec::writing(
    "sink.id-prefix",
    Takes::Text,
    Preset::None("none"),
    "to write exactly once under prefixed ACLs: the text before the transactional ids, and before the default name of a new table's progress topic",
);

const PIN_PREFIX: &str = "kafka/names/";

pub(super) fn read_prefix(options: &Options) -> Result<String> {
    let prefix = options.text(&ID_PREFIX).unwrap_or_default();
    if prefix.len() > 100 || !prefix.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte)) {
        let error = options.wrong(&ID_PREFIX, format!("a topic's name cannot begin with '{prefix}'"));
        return Err(error.help("use at most 100 letters, digits, '.', '_' and '-'"));
    }
    Ok(prefix.to_owned())
}

pub(super) fn transactional_id(prefix: &str, shard: &ShardName) -> String {
    let ShardName { pipeline, incarnation, table, shard } = shard;
    format!("{prefix}highwater.{pipeline}.{incarnation}.{table}.{shard}")
}

/// The pinned names of a table.
#[derive(Serialize, Deserialize)]
pub(super) struct Names {
    /// The prefix of its first run, which its progress topic keeps.
    pub(super) topic_prefix: String,
    /// The prefix of its latest run, and the number of transactional ids that may have been used with it.
    pub(super) id_prefix: String,
    pub(super) shards: usize,
}

impl Names {
    pub(super) fn new(prefix: &str, shards: usize) -> Self {
        Names { topic_prefix: prefix.to_owned(), id_prefix: prefix.to_owned(), shards }
    }

    pub(super) fn read(pins: &Pins, shard: &ShardName) -> Option<Self> {
        serde_json::from_str(pins.get(&pin_name(shard))?).ok()
    }

    pub(super) fn write(&self, pins: &mut Pins, shard: &ShardName) -> Result<()> {
        pins.insert(pin_name(shard), serde_json::to_string(self).map_err(|error| Error::internal(error.to_string()))?);
        Ok(())
    }
}

/// The pins that [`Names::read`] needs.
pub(super) fn pinned_names(pins: &Pins) -> Pins {
    let names = pins.range(PIN_PREFIX.to_owned()..).take_while(|(name, _)| name.starts_with(PIN_PREFIX));
    names.map(|(name, value)| (name.clone(), value.clone())).collect()
}

fn pin_name(shard: &ShardName) -> String {
    format!("{PIN_PREFIX}{}/{}", shard.incarnation, shard.table)
}
