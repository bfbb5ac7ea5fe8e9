//! The accounts of a pipeline's rows, as `status NAME` prints them.

use crate::cli::local::run::progress::{count, short_duration};
use crate::cli::local::tables::table;
use highwater_server::model::accounts::{Delivery, Reading, TableAccount};

/// A table of the sources and one of the sinks and views, with the rows that `attempt` has counted.
pub(super) fn tables_text(attempt: u64, accounts: &[TableAccount]) -> String {
    let mut sources = table(["source", "read", "late", "bad"]);
    let mut sinks = table(["sink or view", "delivered", "skipped", "waiting", "oldest"]);
    for TableAccount { name, reading, is_written, delivery } in accounts {
        if let Some(Reading { rows, bad_records, late_rows, shared_late_rows }) = *reading {
            let bound = if shared_late_rows > 0 { "up to " } else { "" };
            sources.add_row([name.clone(), count(rows), format!("{bound}{}", count(late_rows)), count(bad_records)]);
        }
        if let Some(Delivery { delivered_rows, waiting_rows, waiting_seconds, skipped_rows }) = *delivery {
            let oldest = if waiting_rows > 0 { short_duration(waiting_seconds) } else { String::new() };
            sinks.add_row([name.clone(), count(delivered_rows), count(skipped_rows), count(waiting_rows), oldest]);
        } else if *is_written {
            sinks.add_row([name, "unknown"]);
        }
    }
    format!("rows since attempt {attempt} began:\n{}\n\n{}", sources.trim_fmt(), sinks.trim_fmt())
}
