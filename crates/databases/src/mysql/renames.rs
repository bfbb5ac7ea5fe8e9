//! Reads ahead in the binary log for renames. The catalog cannot tell a renamed column from one that was dropped and another that was added.

use super::catalog::LogFiles;
use super::server::{Server, error_of};
use super::statement::Statement;
use crate::cdc::{Cursor, field};
use highwater_connector::SplitStart;
use highwater_connector::catalog::Rename;
use highwater_core::error::Result;
use mysql::binlog::EventType;
use mysql::binlog::events::EventData;
use mysql::{BinlogDumpFlags, BinlogRequest};

/// The renames in the database of `server` after the earliest cursor of `splits`; none if that part of the log is gone.
pub(super) fn since(server: &Server, splits: &[SplitStart]) -> Result<Vec<Rename>> {
    let mut conn = server.connect()?;
    let log = LogFiles::list(&mut conn)?;
    let locate =
        |split: &SplitStart| log.find(&field::<String>(split, "server").ok()?, Cursor::of(split).ok()?.offset).ok();
    let Some((file, position)) = splits.iter().filter_map(locate).min() else { return Ok(Vec::new()) };
    let request = BinlogRequest::new(0).with_filename(file.as_bytes()).with_pos(position);
    let database = server.database().unwrap_or_default();
    let mut renames = Vec::new();
    for event in conn.get_binlog_stream(request.with_flags(BinlogDumpFlags::BINLOG_DUMP_NON_BLOCK)).map_err(error_of)? {
        let event = event.map_err(error_of)?;
        if event.header().event_type() == Ok(EventType::QUERY_EVENT)
            && let Ok(Some(EventData::QueryEvent(query))) = event.read_data()
            && query.query_raw() != b"BEGIN"
        {
            renames.extend(Statement::parse(&query.query(), &query.schema()).renames(&database));
        }
    }
    Ok(renames)
}
