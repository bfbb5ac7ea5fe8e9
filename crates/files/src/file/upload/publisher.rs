//! Publishes the rows of whole checkpoints to a destination that keeps a marker with each commit.

use super::{Destination, Parts};
use highwater_connector::{Publisher, ShardName};
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use highwater_core::fail;
use highwater_core::time::Epoch;

/// Commits at the first checkpoint at which the rolling policy asks for it.
pub(crate) struct UploadPublisher {
    parts: Parts,
    destination: Box<dyn Destination>,
    published: Option<Epoch>,
    /// The last epoch whose records were taken.
    taken: Option<Epoch>,
    /// True after a step has failed halfway. Only a new publisher can recover the progress.
    broken: bool,
}

impl UploadPublisher {
    /// `published` is the epoch of the destination's marker.
    pub fn new(parts: Parts, destination: Box<dyn Destination>, published: Option<Epoch>) -> Self {
        UploadPublisher { parts, destination, published, taken: published, broken: false }
    }

    fn upload_complete(&mut self) -> Result<()> {
        self.parts.upload_complete(|part| self.destination.upload(part))
    }

    fn commit(&mut self) -> Result<()> {
        let epoch = self.taken.unwrap_or(0);
        fail::point("publish.begun")?;
        self.parts.close_all()?;
        self.upload_complete()?;
        fail::point("publish.flushed")?;
        self.destination.commit(Some(epoch))?;
        self.published = Some(epoch);
        Ok(())
    }

    fn run_unless_broken(&mut self, work: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        if std::mem::replace(&mut self.broken, true) {
            return Err(Error::unavailable("the publisher has failed before"));
        }
        work(self)?;
        self.broken = false;
        Ok(())
    }
}

impl Publisher for UploadPublisher {
    fn published(&self) -> Option<Epoch> {
        self.published
    }

    fn publish(&mut self, epoch: Epoch, records: &mut dyn Iterator<Item = Result<Batch>>) -> Result<()> {
        self.run_unless_broken(|publisher| {
            if publisher.taken.replace(epoch) >= Some(epoch) {
                return Err(Error::internal(format!("the records of checkpoint {epoch} come a second time")));
            }
            for rows in records {
                publisher.parts.write(&rows?)?;
                publisher.upload_complete()?;
            }
            if publisher.parts.is_single() && publisher.parts.has_rows() && publisher.published.is_some() {
                return Err(Error::internal("rows come after the file was complete"));
            }
            if publisher.parts.is_due() { publisher.commit() } else { Ok(()) }
        })
    }

    fn other_markers(&mut self) -> Vec<(ShardName, Epoch)> {
        self.destination.other_markers()
    }

    fn has_open_file(&self) -> bool {
        self.parts.has_rows()
    }

    fn finish(&mut self, ended: bool) -> Result<()> {
        let due = match self.parts.is_single() {
            true => ended && self.published.is_none(),
            false => self.parts.has_rows() || (ended && self.destination.needs_commit()),
        };
        self.run_unless_broken(|publisher| if due { publisher.commit() } else { Ok(()) })
    }
}
