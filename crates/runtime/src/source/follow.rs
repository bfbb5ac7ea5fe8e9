//! Reports the positions of committed checkpoints to the systems that sources read from: see [`Follower`]. This runs beside
//! everything else, and its errors do not end the run.

use crate::context::checkpoints::Checkpoints;
use crate::context::local::Local;
use crate::process::io_thread::IoThread;
use highwater_checkpoint::manifest::Manifest;
use highwater_connector::{Follower, SplitStart};
use highwater_core::error::Result;
use tracing::{debug, warn};

/// For each follower, the positions of its table's splits.
pub type Positions = Vec<Vec<SplitStart>>;

/// The followers of all sources that have one, on a dedicated thread. While they are busy only the newest positions are
/// kept for them.
pub struct Followers {
    tables: Vec<String>,
    io_thread: Option<IoThread<Positions, ()>>,
    next: Option<Positions>,
}

impl Followers {
    /// Starts the followers of the sources, if the run reports its positions.
    pub fn start(local: &Local, checkpoints: &Checkpoints) -> Result<Self> {
        let pipeline = &local.plan.settings.name;
        let found = local.plan.sources().filter(|_| checkpoints.maintenance.follow);
        let (tables, mut followers): (Vec<String>, Vec<Box<dyn Follower>>) =
            found.filter_map(|(_, step)| Some((step.table.clone(), step.source.follower(pipeline)?))).unzip();
        if followers.is_empty() {
            return Ok(Followers { tables, io_thread: None, next: None });
        }
        let (context, names) = (local.context.clone(), tables.clone());
        let mut should_warn = vec![true; followers.len()];
        let io_thread = IoThread::start("follow", &checkpoints.offload, move |positions: Positions| {
            for (((follower, splits), table), should_warn) in
                followers.iter_mut().zip(positions).zip(&names).zip(&mut should_warn)
            {
                match follower.committed(&splits, &context) {
                    Ok(()) => *should_warn = true,
                    // one warning is enough until it has worked again
                    Err(error) if std::mem::take(should_warn) => {
                        let advice = error.advice().unwrap_or_default();
                        warn!(table, %error, advice, "the read position cannot be reported to the source system");
                    }
                    Err(error) => debug!(table, %error, "the read position cannot be reported to the source system"),
                }
            }
        })?;
        Ok(Followers { tables, io_thread: Some(io_thread), next: None })
    }

    /// The positions in `manifest` that the followers have to report.
    pub fn positions(&self, manifest: &Manifest) -> Positions {
        let of_table = |table: &String| {
            let source = manifest.sources.iter().find(|source| source.table == *table);
            source.iter().flat_map(|source| &source.splits).map(|split| split.start.clone()).collect()
        };
        self.tables.iter().map(of_table).collect()
    }

    /// Hands over new positions. If the followers are busy, these wait, and replace others that are waiting.
    pub fn report(&mut self, positions: Positions) {
        self.next = Some(positions);
    }

    /// Hands waiting positions to idle followers. True while there are some that are not reported yet.
    pub fn poll(&mut self) -> bool {
        let Some(io_thread) = &mut self.io_thread else { return false };
        // if the thread has ended, its last positions stay unreported
        if io_thread.poll().is_err() {
            self.io_thread = None;
            return false;
        }
        if io_thread.in_flight() == 0
            && let Some(next) = self.next.take()
        {
            io_thread.submit(next);
        }
        io_thread.in_flight() > 0
    }
}
