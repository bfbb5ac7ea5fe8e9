//! Takes the rows of a result, and waits for those of a subscription.

use super::Session;
use crate::error::Result;
use crate::rows::Rows;
use crate::value::Row;
use futures_util::future::{Either, select};
use std::pin::pin;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::timeout;

/// Interval at which a session that waits for changes looks for a cancel request, and checks its password again.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A FETCH that has rows ends with their epoch, unless the next one comes within [`NEXT_EPOCH_WAIT`]. So a client catches up in few
/// requests, and after [`CATCH_UP_MAX`] gets an answer even if changes never pause.
const NEXT_EPOCH_WAIT: Duration = Duration::from_millis(10);
const CATCH_UP_MAX: Duration = Duration::from_secs(1);

/// How long a statement waits for the rows of a subscription.
#[derive(Clone, Copy)]
pub(super) enum Patience {
    /// Until it is canceled.
    Endless,
    /// For the first row until this time of the monotonic clock, then for the rest of its epoch.
    FirstRow { deadline: Duration },
    /// The first row came at this time.
    RestOfEpoch { since: Duration },
}

impl Session<'_> {
    /// The next row; none at the end of `rows`, or of `patience` with a subscription.
    pub(super) fn next_row(&mut self, rows: &mut Rows, patience: &mut Patience) -> Result<Option<Row>> {
        loop {
            self.engine.check_canceled()?;
            if let Some(row) = rows.fetch()? {
                if let Patience::FirstRow { .. } = patience {
                    *patience = Patience::RestOfEpoch { since: self.engine.now() };
                }
                return Ok(Some(row));
            }
            let Some(subscription) = rows.subscription() else { return Ok(None) };
            self.engine.check_password()?;
            self.flush()?;
            let now = self.engine.now();
            let left = match *patience {
                Patience::FirstRow { deadline } => deadline.saturating_sub(now),
                Patience::RestOfEpoch { since } if !subscription.is_in_epoch() => {
                    if now > since + CATCH_UP_MAX {
                        return Ok(None);
                    }
                    Duration::ZERO
                }
                Patience::RestOfEpoch { .. } | Patience::Endless => Duration::MAX,
            };
            let wait = left.clamp(NEXT_EPOCH_WAIT, POLL_INTERVAL);
            let connection = &mut self.connection;
            let received = Handle::current().block_on(async {
                match timeout(wait, select(subscription.receive(), pin!(connection.closed()))).await {
                    Ok(Either::Left((received, _))) => received.map(|()| true),
                    Ok(Either::Right((closed, _))) => Err(closed),
                    Err(_) => Ok(false),
                }
            });
            if !received? && left <= wait {
                return Ok(None);
            }
        }
    }
}
