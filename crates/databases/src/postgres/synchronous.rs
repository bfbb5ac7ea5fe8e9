//! Keeps a pipeline from counting as a synchronous standby, which a replication connection has no way to decline.

use super::server::Client;
use highwater_core::error::{Error, Result};

/// Fails if the server takes any replication connection for a synchronous standby. Commits would then wait for checkpoints, and return
/// although no real standby has them. A server that is itself a standby ignores the setting.
pub(super) fn expect_named_standbys(client: &Client) -> Result<()> {
    let query = "SELECT current_setting('synchronous_standby_names') WHERE NOT pg_is_in_recovery()";
    if client.value(query)?.is_some_and(|names| names.contains('*')) {
        // Some cluster managers set a * only while no standby is up, so a pipeline that has worked waits for the end of that.
        return Err(Error::invalid(
            "synchronous_standby_names has a *, so the pipeline would count as a synchronous standby",
        )
        .external()
        .help("list the application names of the standbys in that setting, and reload the server's configuration"));
    }
    Ok(())
}
