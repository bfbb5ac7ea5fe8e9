//! The source of a mirror that has no table yet, or none any more, and that of a query which is set aside.

use arrow::datatypes::SchemaRef;
use highwater_connector::catalog::{NO_CHANGES, NO_TABLE, TABLE_VERSION};
use highwater_connector::{Context, Gives, Owner, Polled, Releaser, Source, Split, SplitStart, Table};
use highwater_core::error::Result;
use std::sync::Arc;
use std::task::Waker;

/// Returns `source`, unless `table` stands for [no table](NO_TABLE).
pub fn or_placeholder(source: Arc<dyn Source>, table: &Table) -> Arc<dyn Source> {
    let gives = match table.options.text(&TABLE_VERSION) {
        Some(NO_TABLE) => Gives::Rows,
        Some(NO_CHANGES) => source.gives(),
        _ => return source,
    };
    Arc::new(Placeholder { source, gives })
}

/// Has no rows and never ends. It lends the mirror's credentials, with which the slots of its former tables are released.
struct Placeholder {
    source: Arc<dyn Source>,
    gives: Gives,
}

impl Source for Placeholder {
    fn schema(&self) -> SchemaRef {
        self.source.schema()
    }

    fn gives(&self) -> Gives {
        self.gives
    }

    fn bounded(&self) -> bool {
        false
    }

    fn splits(&self, _context: &Context) -> Result<Vec<String>> {
        Ok(vec!["waiting for tables".to_owned()])
    }

    fn release(&self, owner: &Owner, _splits: &[SplitStart], context: &Context) -> Result<Vec<String>> {
        // This fails while the database is down, so that the record of its slots is not removed.
        self.source.release(owner, &[], context)
    }

    fn releaser(&self) -> Option<Arc<dyn Releaser>> {
        self.source.releaser()
    }

    fn open(&self, splits: &[SplitStart], _context: &Context) -> Result<Vec<Box<dyn Split>>> {
        Ok(splits.iter().map(|_| Box::new(NoRows) as Box<dyn Split>).collect())
    }
}

struct NoRows;

impl Split for NoRows {
    fn poll(&mut self, _rows_max: usize) -> Result<Polled> {
        Ok(Polled::Pending)
    }

    fn position(&self) -> u64 {
        0
    }

    fn place(&self, _row: usize) -> String {
        String::new()
    }

    fn wake_on_rows(&mut self, _waker: &Waker) -> bool {
        true
    }
}
