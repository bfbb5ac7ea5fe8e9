//! Carries an exactly-once sink over a change of `sink.id-prefix`.
//!
//! Markers do not contain the prefix, and a table keeps its progress topic. So a change only has to fence the former transactional ids.

use super::KafkaSink;
use super::names::{Names, transactional_id};
use super::producer::with_cluster;
use super::publish::{init, is_unauthorized, transactional_producer};
use crate::progress::Progress;
use highwater_connector::pins::{Pins, SinkRun};
use highwater_connector::{Context, ShardName};
use highwater_core::error::{Error, ErrorKind, Result};
use tracing::{info, warn};

/// Fences the transactional ids of earlier runs if they had another prefix, and pins the names of this `run`.
pub(super) fn pin(sink: &KafkaSink, run: &SinkRun, pins: &mut Pins, context: &Context) -> Result<()> {
    let shard = &run.first_shard;
    let mut names = match Names::read(pins, shard) {
        Some(names) => names,
        // releases without pins had no prefix
        None if run.former_shards > 0 => Names::new("", run.former_shards.max(context.workers)),
        None => {
            // a progress topic that the ACLs forbid must not be pinned
            let topic = sink.progress_topic(shard, pins);
            let markers = Progress { topic: &topic, connection: sink.connection(), context };
            let (_, producer) = sink.producers().create(context, &[("debug", "feature")], None)?;
            // nor must a cluster without transactions get one
            let brokers = sink.connection().address(context);
            with_cluster(&producer, |cluster| {
                cluster.request(&brokers, context, |wait| cluster.client.fetch_metadata(None, wait))?;
                cluster.monitor.check_transactions()
            })?;
            let prepared = with_cluster(&producer, |cluster| markers.prepare(cluster, 0, sink.destinations.targets()));
            prepared.map_err(|error| error.within(format!("progress topic \"{topic}\"")))?;
            Names::new(&sink.id_prefix, 0)
        }
    };
    if names.id_prefix != sink.id_prefix {
        for number in 0..names.shards {
            fence(sink, &transactional_id(&names.id_prefix, &ShardName { shard: number, ..shard.clone() }), context)?;
        }
        names.id_prefix.clone_from(&sink.id_prefix);
        names.shards = 0;
    }
    names.shards = names.shards.max(run.former_shards).max(context.workers);
    names.write(pins, shard)
}

fn fence(sink: &KafkaSink, id: &str, context: &Context) -> Result<()> {
    let (_, producer) = transactional_producer(sink, id, None, context)?;
    match with_cluster(&producer, |cluster| init(&producer, id, cluster, context)) {
        Ok(()) => info!(id, "kafka: fenced a former transactional id"),
        // then an earlier run of this user cannot commit with it either
        Err(error) if is_unauthorized(&error) => warn!(
            id,
            "kafka: this user may not fence a former transactional id; if it has an open transaction, readers wait until that times out"
        ),
        Err(error) if error.kind() == ErrorKind::Fenced => {
            return Err(Error::unavailable(format!("an earlier run still claims the transactional id \"{id}\""))
                .help("stop the run that uses the former 'sink.id-prefix'"));
        }
        Err(error) => return Err(error),
    }
    Ok(())
}
