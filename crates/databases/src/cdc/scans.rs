//! Reads the snapshots of a worker's tables one after the other, on a few threads that keep their connections.

use super::Feed;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use std::any::Any;
use std::collections::VecDeque;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};

/// The number of splits that a worker scans at once, unless there are more workers than that.
const SCANS_MAX: usize = 2;

/// What the last scan of a thread has left for the next one.
type Connection = Box<dyn Any>;

type Scan = Box<dyn FnOnce(&mut Feed, Option<Connection>) -> Result<Connection> + Send>;

#[derive(Default)]
struct Queue {
    waiting: VecDeque<(Feed, Scan)>,
    threads: usize,
}

/// Queues `scan`, which fills `feed`, behind the others of the calling worker, one of `workers`. It returns its connection to `server`, and
/// may get that of an earlier scan.
pub fn scan_in_turn<S: PartialEq + Send + 'static, C: 'static>(
    feed: Feed,
    workers: usize,
    server: S,
    scan: impl FnOnce(&mut Feed, Option<C>) -> Result<C> + Send + 'static,
) -> Result<()> {
    thread_local!(static QUEUE: Arc<Mutex<Queue>> = Arc::default());
    let scan: Scan = Box::new(move |feed, left| {
        let left = left.and_then(|left| left.downcast::<(S, C)>().ok()).filter(|left| left.0 == server);
        let connection = scan(feed, left.map(|left| left.1))?;
        Ok(Box::new((server, connection)) as Connection)
    });
    let shared = QUEUE.with(Arc::clone);
    let mut queue = lock(&shared);
    queue.waiting.push_back((feed, scan));
    let threads_max = if workers > SCANS_MAX { 1 } else { SCANS_MAX };
    if queue.threads < threads_max {
        let shared = Arc::clone(&shared);
        let spawned = std::thread::Builder::new().name("database".into()).spawn(move || run_scans(&shared));
        spawned.map_err(|error| Error::unavailable("no thread is left to read the table").caused_by(error))?;
        queue.threads += 1;
    }
    Ok(())
}

fn run_scans(queue: &Mutex<Queue>) {
    let mut connection = None;
    loop {
        let mut queue = lock(queue);
        let Some((mut feed, scan)) = queue.waiting.pop_front() else {
            queue.threads -= 1;
            return;
        };
        drop(queue);
        if feed.is_closed() {
            continue;
        }
        match scan(&mut feed, connection.take()) {
            Ok(left) => connection = Some(left),
            Err(error) => {
                feed.shared.has_failed_alone.store(true, SeqCst);
                feed.fail(error);
            }
        }
    }
}
