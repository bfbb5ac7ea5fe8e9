//! The external systems that a simulated pipeline can write, one for each way of publishing.

use super::broker::Broker;
use super::database::Database;
use super::lake::Lake;
use super::world::{Life, World};
use arrow::array::RecordBatch;
use arrow::datatypes::{Schema, SchemaRef};
use highwater::connector::commits::SharedCommits;
use highwater::connector::{Changes, Context, Publisher, Shard, ShardName, Sink, Stager, Staging};
use highwater::error::{Error, Result};
use highwater_connector::groups::GroupMember;
use rand::RngExt;
use rand::rngs::StdRng;
use std::sync::Arc;

/// An external system, as the driver of a simulation sees it.
pub trait Target: Send + Sync {
    fn world(&self) -> &Arc<World>;
    /// The names of the tables that the pipeline writes. All get the same rows.
    fn tables(&self) -> &'static [&'static str] {
        &["out"]
    }
    /// The system as `life` sees it. A transaction or a file is full with `records_max`.
    fn client(self: Arc<Self>, life: &Arc<Life>, records_max: usize) -> Box<dyn Client>;
    /// Does a part of what happens by itself, such as applying requests that were abandoned.
    fn tick(&self, rng: &mut StdRng);
    /// Does all that is left of it.
    fn settle(&self);
    /// The rows that readers see.
    fn published(&self) -> Vec<String>;
    /// The first thing that must never have happened, such as a marker that has moved backwards.
    fn violation(&self) -> Option<String>;
}

/// The target of `seed`. Consecutive seeds take turns.
pub fn of_seed(seed: u64, world: &Arc<World>, rng: &mut StdRng) -> Arc<dyn Target> {
    let marker_partitions = rng.random_range(1..4);
    match seed % 3 {
        0 => Broker::new(world, marker_partitions),
        1 => Database::new(world),
        _ => Lake::new(world),
    }
}

/// The part of [`Staging`] in which the targets differ.
pub trait Client: Send + Sync {
    fn publisher(&self, _shard: &ShardName) -> Result<Box<dyn Publisher>> {
        Err(Error::internal("its shards are published together"))
    }

    fn group_member(&self) -> Option<&dyn GroupMember> {
        None
    }

    fn shared_commits(&self) -> Option<&dyn SharedCommits> {
        None
    }
}

/// A sink that stages rows as they are. Up to `sharing` workers have one shard, unless the shards are published together.
pub fn sink(client: Box<dyn Client>, single: bool, sharing: usize) -> Arc<dyn Sink> {
    // A lake table with a single shard would be published as a shard, which the broker covers.
    let single = single && client.shared_commits().is_none();
    Arc::new(SimulatedSink { client, single, sharing })
}

struct SimulatedSink {
    client: Box<dyn Client>,
    single: bool,
    sharing: usize,
}

impl Sink for SimulatedSink {
    fn single(&self) -> bool {
        self.single
    }

    fn open(&self, _: usize, _: usize, _: &Context) -> Result<Box<dyn Shard>> {
        Err(Error::internal("it is written exactly once"))
    }

    fn changes(&self) -> Changes {
        Changes::All
    }

    fn staging(&self) -> Option<&dyn Staging> {
        Some(self)
    }
}

impl Staging for SimulatedSink {
    fn how(&self) -> &'static str {
        "simulated transactions"
    }

    fn records(&self) -> SchemaRef {
        Arc::new(Schema::empty())
    }

    fn workers_per_shard(&self, _: usize) -> usize {
        self.sharing
    }

    fn stager(&self, _: usize, _: usize, _: &Context) -> Result<Box<dyn Stager>> {
        Ok(Box::new(AsTheyAre))
    }

    fn publisher(&self, shard: &ShardName, _: &Context) -> Result<Box<dyn Publisher>> {
        self.client.publisher(shard)
    }

    fn group_member(&self) -> Option<&dyn GroupMember> {
        self.client.group_member()
    }

    fn shared_commits(&self) -> Option<&dyn SharedCommits> {
        self.client.shared_commits()
    }
}

struct AsTheyAre;

impl Stager for AsTheyAre {
    fn stage(&mut self, rows: RecordBatch) -> Result<RecordBatch> {
        Ok(rows)
    }
}
