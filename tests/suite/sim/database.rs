//! A database in memory, whose two tables form a group: one transaction writes both, with their markers.

use super::tables::{Append, Session, Tables};
use super::target::{Client, Target};
use super::world::{Life, World};
use crate::support::pipeline::texts;
use highwater::connector::Context;
use highwater::error::{Error, Result};
use highwater::time::Epoch;
use highwater_connector::RefusedRecords;
use highwater_connector::groups::{Backlog, GroupMember, GroupPublisher, GroupShard};
use rand::rngs::StdRng;
use std::sync::Arc;

const TABLES: &[&str] = &["out", "twin"];

/// The probability that a transaction leaves a checkpoint for a later one, as the real publisher does with a row that is blocked.
const BLOCKED: f64 = 0.1;

pub struct Database(pub Arc<Tables>);

impl Database {
    pub fn new(world: &Arc<World>) -> Arc<Self> {
        Arc::new(Database(Tables::new(world, TABLES)))
    }
}

impl Target for Database {
    fn world(&self) -> &Arc<World> {
        &self.0.world
    }

    fn tables(&self) -> &'static [&'static str] {
        TABLES
    }

    fn client(self: Arc<Self>, life: &Arc<Life>, _: usize) -> Box<dyn Client> {
        Box::new(Connection { tables: Arc::clone(&self.0), life: Arc::clone(life) })
    }

    fn tick(&self, rng: &mut StdRng) {
        self.0.tick(rng);
    }

    fn settle(&self) {
        self.0.settle();
    }

    fn published(&self) -> Vec<String> {
        self.0.published()
    }

    fn violation(&self) -> Option<String> {
        self.0.violation()
    }
}

struct Connection {
    tables: Arc<Tables>,
    life: Arc<Life>,
}

impl Client for Connection {
    fn group_member(&self) -> Option<&dyn GroupMember> {
        Some(self)
    }
}

impl GroupMember for Connection {
    fn group(&self) -> &str {
        "database"
    }

    fn group_publisher(&self, shards: &[GroupShard], _: &Context) -> Result<Box<dyn GroupPublisher>> {
        let session = Session::claim(&self.tables, &self.life, shards.iter().map(|shard| &shard.name))?;
        Ok(Box::new(DatabasePublisher { session, has_failed: false }))
    }
}

/// It writes whatever it is given, so that records which the engine offers twice show in the tables.
struct DatabasePublisher {
    session: Session,
    has_failed: bool,
}

impl GroupPublisher for DatabasePublisher {
    fn published(&self, shard: usize) -> Option<Epoch> {
        self.session.published(shard)
    }

    fn publish(&mut self, backlog: &dyn Backlog) -> Result<()> {
        if std::mem::replace(&mut self.has_failed, true) {
            return Err(Error::internal("a publisher is used after it has failed"));
        }
        let life = &self.session.life;
        let mut pending = backlog.pending();
        if life.bad_luck(BLOCKED) {
            let (blocked, _) = pending[life.below(pending.len() as u64) as usize];
            life.note(format_args!("checkpoint {blocked} is blocked"));
            pending.retain(|(epoch, _)| *epoch < blocked);
        }

        let mut appends = Vec::new();
        for (epoch, shard) in pending {
            let batches: Vec<_> = backlog.records(epoch, shard).collect::<Result<_>>()?;
            appends.push(Append { shard, epoch, rows: batches.iter().flat_map(texts).collect() });
        }
        self.session.commit(appends)?;
        self.has_failed = false;
        Ok(())
    }

    fn has_lost_marker(&mut self) -> bool {
        self.session.has_lost_marker()
    }

    fn refused(&self) -> Vec<(usize, RefusedRecords)> {
        Vec::new()
    }

    fn leave_out(&mut self, _: usize, _: &RefusedRecords) {}
}
