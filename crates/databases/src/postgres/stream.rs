//! The split of a table's changes, as its name describes it.

use super::catalog::{Relation, SourceTable, replaced};
use super::server::Client;
use crate::cdc::{CHANGES, SnapshotId, field};
use highwater_connector::SplitStart;
use highwater_core::error::Result;

#[derive(Clone)]
pub(super) struct Stream {
    /// The table's own slot, after which its publication is named. It need not exist if another one is `shared`.
    pub slot: String,
    /// The slot that the table shares with others: the `slot` of one of them, or of a table that has left the pipeline.
    pub shared: Option<String>,
    /// The `application_name` of the connections that read `slot` for this pipeline.
    pub reader: String,
    /// The publication that Highwater chose for a table without `publication.name`. If none, `highwater_TABLE_OID` is read.
    pub publication: Option<String>,
    /// In a clone: the original's publication, which is read up to the offset from which the clone's own has all changes.
    pub former: Option<(String, u64)>,
    pub oid: u32,
    /// The publication has all changes from here on, and the snapshot those before.
    pub from: u64,
    /// A snapshot that was resumed may have the effects of transactions before this offset.
    pub overlap: Option<u64>,
    /// Transactions that commit here or later are not read.
    pub until: Option<u64>,
    /// True if the pipeline has checkpoints, so that the slot moves with them.
    pub owned: bool,
    pub snapshot: SnapshotId,
}

impl Stream {
    pub(super) fn of(split: &SplitStart) -> Result<Self> {
        let slot: String = field(split, "slot")?;
        Ok(Stream {
            reader: field(split, "reader").unwrap_or_else(|_| slot.clone()),
            slot,
            shared: field(split, "shared").ok(),
            publication: field(split, "publication").ok(),
            former: field(split, "former").ok().zip(field(split, "switch").ok()),
            oid: field(split, "table")?,
            from: field(split, "from")?,
            overlap: field(split, "overlap").ok(),
            until: field(split, "until").ok(),
            owned: field(split, "owned")?,
            snapshot: SnapshotId::of(split),
        })
    }

    pub(super) fn name(&self) -> String {
        let Stream { slot, shared, reader, publication, former, oid, from, overlap, until, owned, snapshot } = self;
        let mut name = format!("{CHANGES} slot={slot} table={oid} owned={owned} from={from}");
        name.extend(overlap.map(|overlap| format!(" overlap={overlap}")));
        name.extend(until.map(|until| format!(" until={until}")));
        name.extend((reader != slot).then(|| format!(" reader={reader}")));
        name.extend(publication.as_ref().map(|publication| format!(" publication={publication}")));
        name.extend(former.as_ref().map(|(publication, switch)| format!(" former={publication} switch={switch}")));
        name.extend(shared.as_ref().map(|shared| format!(" shared={shared}")));
        format!("{name}{snapshot}")
    }

    /// The original's publication and its end, if a connection that begins at `offset` still needs it.
    pub(super) fn former_at(&self, offset: u64) -> Option<&(String, u64)> {
        self.former.as_ref().filter(|(_, switch)| offset < *switch)
    }

    /// The slot that is read.
    pub(super) fn read_slot(&self) -> &str {
        self.shared.as_ref().unwrap_or(&self.slot)
    }

    /// The `application_name` of the connections that read [`Stream::read_slot`].
    pub(super) fn application(&self) -> &str {
        self.shared.as_ref().unwrap_or(&self.reader)
    }

    /// True if the user has named the slot.
    pub(super) fn is_named(&self) -> bool {
        self.slot != self.reader
    }

    /// The table on the server, with the publication of this stream.
    pub(super) fn describe(&self, client: &Client, table: &SourceTable) -> Result<Relation> {
        let mut relation = Relation::describe(client, table)?;
        if relation.oid != self.oid {
            return Err(replaced());
        }
        if let (None, Some(publication)) = (&table.publication, &self.publication) {
            relation.publication.clone_from(publication);
        }
        Ok(relation)
    }

    /// True if the slot lives only as long as the connection that has created it.
    pub(super) fn is_temporary(&self) -> bool {
        !self.owned && !self.is_named()
    }
}
