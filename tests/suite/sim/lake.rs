//! A lake table in memory. Shards upload files that no reader sees, and one commit adds those of all shards, with their markers.

use super::tables::{Append, Session, Tables};
use super::target::{Client, Target};
use super::world::{Life, World};
use crate::support::pipeline::texts;
use arrow::array::RecordBatch;
use highwater::connector::commits::{Committable, Committer, ShardWriter, SharedCommits};
use highwater::connector::{Context, ShardName};
use highwater::error::Result;
use highwater::time::Epoch;
use rand::rngs::StdRng;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A writer with so many files asks for a commit.
const FILES_MAX: usize = 4;

pub struct Lake {
    pub tables: Arc<Tables>,
    /// The rows of each file that was uploaded. A file whose answer was lost stays as an orphan.
    files: Mutex<Vec<Vec<String>>>,
}

impl Lake {
    pub fn new(world: &Arc<World>) -> Arc<Self> {
        Arc::new(Lake { tables: Tables::new(world, &["out"]), files: Mutex::default() })
    }
}

impl Target for Lake {
    fn world(&self) -> &Arc<World> {
        &self.tables.world
    }

    fn client(self: Arc<Self>, life: &Arc<Life>, records_max: usize) -> Box<dyn Client> {
        Box::new(LakeClient { lake: self, life: Arc::clone(life), records_max })
    }

    fn tick(&self, rng: &mut StdRng) {
        self.tables.tick(rng);
    }

    fn settle(&self) {
        self.tables.settle();
    }

    fn published(&self) -> Vec<String> {
        self.tables.published()
    }

    fn violation(&self) -> Option<String> {
        self.tables.violation()
    }
}

#[derive(Clone)]
struct LakeClient {
    lake: Arc<Lake>,
    life: Arc<Life>,
    records_max: usize,
}

impl Client for LakeClient {
    fn shared_commits(&self) -> Option<&dyn SharedCommits> {
        Some(self)
    }
}

impl SharedCommits for LakeClient {
    /// It varies with the size of files, between a commit for each checkpoint and none by the clock.
    fn interval(&self) -> Option<Duration> {
        [None, Some(Duration::ZERO), Some(Duration::from_secs(5))][self.records_max % 3]
    }

    fn committer(&self, shards: &[ShardName], _: &Context) -> Result<Box<dyn Committer>> {
        let session = Session::claim(&self.lake.tables, &self.life, shards)?;
        Ok(Box::new(LakeCommitter { lake: Arc::clone(&self.lake), session }))
    }

    fn writer(&self, _: &Context) -> Result<Box<dyn ShardWriter>> {
        self.life.request("read the layout", None, || Ok::<_, ()>(()))?;
        Ok(Box::new(LakeWriter {
            client: self.clone(),
            open: Vec::new(),
            closed: VecDeque::new(),
            uploaded: Vec::new(),
        }))
    }
}

struct LakeWriter {
    client: LakeClient,
    /// The rows of the open file, and those of the files that are not uploaded yet.
    open: Vec<String>,
    closed: VecDeque<Vec<String>>,
    /// The numbers of the files for the next commit.
    uploaded: Vec<usize>,
}

impl ShardWriter for LakeWriter {
    fn write(&mut self, records: &RecordBatch) -> Result<()> {
        self.open.extend(texts(records));
        if self.open.len() >= self.client.records_max { self.close_files() } else { Ok(()) }
    }

    fn upload(&mut self) -> Result<()> {
        while let Some(rows) = self.closed.front() {
            let store = || {
                let mut files = self.client.lake.files.lock().unwrap();
                files.push(rows.clone());
                Ok::<_, ()>(files.len() - 1)
            };
            let send_late = || _ = store();
            let answer = self.client.life.request(&format!("upload {} rows", rows.len()), Some(&send_late), store)?;
            self.uploaded.extend(answer.value);
            self.closed.pop_front();
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.uploaded.len() >= FILES_MAX
    }

    fn close_files(&mut self) -> Result<()> {
        if !self.open.is_empty() {
            self.closed.push_back(std::mem::take(&mut self.open));
        }
        Ok(())
    }

    fn prepare(&mut self) -> Result<Vec<u8>> {
        self.upload()?;
        Ok(serde_json::to_vec(&std::mem::take(&mut self.uploaded)).unwrap())
    }
}

struct LakeCommitter {
    lake: Arc<Lake>,
    session: Session,
}

impl Committer for LakeCommitter {
    fn published(&self, shard: usize) -> Option<Epoch> {
        self.session.published(shard)
    }

    fn commit(&mut self, committables: &[Committable]) -> Result<()> {
        let append = |Committable { shard, epoch, content }: &Committable| {
            let files = self.lake.files.lock().unwrap();
            let numbers: Vec<usize> = serde_json::from_slice(content).unwrap();
            Append {
                shard: *shard,
                epoch: *epoch,
                rows: numbers.iter().flat_map(|file| files[*file].clone()).collect(),
            }
        };
        self.session.commit(committables.iter().map(append).collect())
    }

    fn maintain(&mut self) -> Result<()> {
        self.session.life.request("maintain", None, || Ok::<_, ()>(())).map(drop)
    }
}
