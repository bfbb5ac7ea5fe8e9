//! Limits the number of connections over which a worker reads snapshots.

use super::{Feed, fill};
use crossbeam_channel::{Receiver, Sender, bounded};
use highwater_core::error::Result;

/// The number of splits that a worker scans at once. Many tables would otherwise take all connections of the server.
const SCANS_MAX: usize = 2;

/// Starts a thread that fills `feed` by `scan`, once fewer than [`SCANS_MAX`] others of the calling worker do.
pub fn scan_in_turn(feed: Feed, scan: impl FnOnce(&mut Feed) -> Result<()> + Send + 'static) -> Result<()> {
    // each scan has a place in this channel
    thread_local!(static PLACES: (Sender<()>, Receiver<()>) = bounded(SCANS_MAX));
    let (enter, leave) = PLACES.with(Clone::clone);
    fill(feed, move |feed| {
        while enter.send_timeout((), feed.poll_timeout()).is_err() {
            if feed.is_closed() {
                return Ok(());
            }
        }
        let result = scan(feed);
        leave.try_recv().unwrap_or_default();
        result
    })
}
