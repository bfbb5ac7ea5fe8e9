//! One of an operator's tables on disk: its rows as the records of a tree.

use super::tree::{Fold, Tree, TreeOptions};
use crate::process::budget::Budget;
use arrow::datatypes::SchemaRef;
use arrow::ipc::convert::{IpcSchemaEncoder, try_fb_to_schema};
use base64::prelude::{BASE64_STANDARD, Engine};
use highwater_checkpoint::spilled::SpilledTable;
use highwater_checkpoint::sstable::SsTable;
use highwater_core::batch::batch_of;
use highwater_core::batch::coder::Coder;
use highwater_core::error::{Error, Result};
use highwater_core::state::Table;
use highwater_core::state::records::Records;
use highwater_core::time::Watermark;
use highwater_operator::spilling::Scheme;
use highwater_plan::state::Access;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

/// The name and the columns of a table. Where a new definition renames the columns, old and new rows are in two tables of one name.
#[derive(PartialEq, Eq)]
pub struct Header {
    /// The name in deltas.
    pub name: String,
    schema: SchemaRef,
    keys: Vec<usize>,
}

impl Header {
    /// The header of a table in a delta.
    pub fn of(table: &Table) -> Self {
        Header { name: table.name.clone(), schema: table.rows.schema(), keys: table.keys.clone() }
    }

    /// The header of a table in a manifest.
    pub fn parse(stored: &SpilledTable) -> Result<Self> {
        let bytes = BASE64_STANDARD.decode(&stored.schema).ok();
        let schema = bytes.and_then(|bytes| try_fb_to_schema(arrow::ipc::root_as_schema(&bytes).ok()?).ok());
        let schema =
            schema.ok_or_else(|| Error::corrupt(format!("the columns of table \"{}\" cannot be read", stored.name)))?;
        Ok(Header { name: stored.name.clone(), schema: Arc::new(schema), keys: stored.keys.clone() })
    }

    /// The encoding of the table's rows.
    pub fn coder(&self) -> Result<Coder> {
        Coder::new(&self.schema, (0..self.schema.fields().len()).collect())
    }

    /// As [`Codec::decode`], with the table's [`Header::coder`].
    pub fn decode(&self, coder: &Coder, records: &Records) -> Result<Option<Table>> {
        if records.is_empty() {
            return Ok(None);
        }
        let Header { name, schema, keys } = self;
        // Arrow panics at rows that it has not encoded
        let columns = catch_unwind(AssertUnwindSafe(|| coder.decode(records.iter().map(|(_, record)| record))));
        let columns = columns.map_err(|_| Error::corrupt(format!("the rows of table \"{name}\" cannot be read")))??;
        Ok(Some(Table::new(name, batch_of(Arc::clone(schema), columns, records.tokens().len())?, keys.clone())))
    }
}

/// Turns the rows of a table into records, and back.
pub struct Codec {
    /// The table.
    pub header: Header,
    coder: Coder,
    scheme: Arc<Scheme>,
}

impl Codec {
    /// The records of `tables`.
    pub fn encode<'a>(&self, tables: impl IntoIterator<Item = &'a Table>) -> Result<Records> {
        let mut records = Records::default();
        for table in tables {
            let rows = self.coder.encode(&table.rows)?;
            let tokens = self.scheme.tokens(&table.rows, &table.keys)?;
            tokens.into_iter().enumerate().for_each(|(n, token)| records.push(token, rows.row(n)));
        }
        Ok(records.sorted())
    }

    /// The table of `records`, which has no tombstones; `None` if there are none.
    pub fn decode(&self, records: &Records) -> Result<Option<Table>> {
        self.header.decode(&self.coder, records)
    }

    /// Sums up `records` by an operator, as the deltas of checkpoints are folded.
    fn fold(&self, records: &Records) -> Result<Records> {
        let mut operator = self.scheme.operator()?;
        operator.restore(self.decode(records)?.into_iter().collect())?;
        operator.restored(Watermark::NONE)?;
        let snapshot = operator.snapshot()?;
        // the operator may have converted the columns of an earlier definition, which this table cannot hold
        let types = |schema: &SchemaRef| schema.fields().iter().map(|of| of.data_type().clone()).collect::<Vec<_>>();
        let fits = snapshot.iter().all(|table| types(table.rows.schema_ref()) == types(&self.header.schema));
        if fits { self.encode(&snapshot) } else { Ok(records.clone()) }
    }
}

/// A table on disk.
pub struct DiskTable {
    /// The encoding of its rows.
    pub codec: Arc<Codec>,
    /// The records.
    pub tree: Tree,
}

impl DiskTable {
    /// An empty table of a step with this `scheme`.
    pub fn new(header: Header, scheme: &Arc<Scheme>, budget: &Arc<Budget>) -> Result<Self> {
        let coder = header.coder()?;
        let codec = Arc::new(Codec { header, coder, scheme: Arc::clone(scheme) });
        let folding = Arc::clone(&codec);
        let fold: Fold = Arc::new(move |records| folding.fold(&records));
        let (for_lookups, fold) = match scheme.access {
            Access::Windows { .. } => (false, Some(fold)),
            Access::Changelog { ttl } => (ttl.is_some(), Some(fold)),
            Access::Keyed { .. } | Access::Join | Access::TableJoin { .. } => (true, None),
        };
        let combine = scheme.access.combine();
        Ok(DiskTable { codec, tree: Tree::new(TreeOptions { combine, for_lookups, fold }, budget) })
    }

    /// The table as a checkpoint keeps it.
    pub fn snapshot(&self) -> SpilledTable<Arc<SsTable>> {
        let Header { name, schema, keys } = &self.codec.header;
        let schema = BASE64_STANDARD.encode(IpcSchemaEncoder::new().schema_to_fb(schema).finished_data());
        SpilledTable { name: name.clone(), schema, keys: keys.clone(), runs: self.tree.snapshot() }
    }
}
