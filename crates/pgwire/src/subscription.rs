//! `SUBSCRIBE`: the changes of a view as the rows of a result that has no end.

use crate::database::{Changes, Update};
use crate::error::Result;
use crate::rows::{RowFeed, Rows};
use crate::types::{Column, Type};
use crate::value::{Row, Value};
use futures_util::future::LocalBoxFuture;

/// The options of a `SUBSCRIBE`.
#[derive(Clone, Copy)]
pub struct Options {
    /// `PROGRESS`: true if a progress row follows each complete epoch.
    pub progress: bool,
    /// False if the rows that the view has at the start are left out.
    pub snapshot: bool,
}

impl Options {
    /// The columns of a subscription whose query has `columns`.
    pub fn columns(self, columns: Vec<Column>) -> Vec<Column> {
        let progressed = self.progress.then(|| Column::new("hw_progressed", Type::BOOL));
        let own = [Column::new("hw_epoch", Type::INT8)].into_iter().chain(progressed);
        own.chain([Column::new("hw_diff", Type::INT8)]).chain(columns).collect()
    }
}

/// An open subscription.
pub struct Subscription {
    changes: Changes,
    options: Options,
    /// The number of the query's columns.
    width: usize,
    /// The rows that have come and are not fetched, with their epoch. Their last column is the weight.
    pending: Option<(u64, Rows)>,
    /// The mark of an epoch's end that is not fetched.
    progress: Option<u64>,
    is_in_snapshot: bool,
    is_in_epoch: bool,
}

impl Subscription {
    pub fn new(changes: Changes, options: Options, width: usize) -> Subscription {
        Subscription {
            changes,
            options,
            width,
            pending: None,
            progress: None,
            is_in_snapshot: true,
            is_in_epoch: false,
        }
    }
}

impl RowFeed for Subscription {
    fn is_in_epoch(&self) -> bool {
        self.is_in_epoch
    }

    fn fetch(&mut self) -> Result<Option<Row>> {
        if let Some(epoch) = self.progress.take() {
            let own = [Value::Int(epoch as i64), true.into()];
            return Ok(Some(own.into_iter().chain(std::iter::repeat_n(Value::Null, 1 + self.width)).collect()));
        }
        let Some((epoch, rows)) = &mut self.pending else { return Ok(None) };
        let Some(mut values) = rows.fetch()? else {
            self.pending = None;
            return Ok(None);
        };
        let own = [Value::Int(*epoch as i64)].into_iter().chain(self.options.progress.then(|| false.into()));
        Ok(Some(own.chain(values.pop()).chain(values).collect()))
    }

    fn receive(&mut self) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async {
            match self.changes.next().await? {
                Update::Rows { .. } if self.is_in_snapshot && !self.options.snapshot => {}
                Update::Rows { epoch, rows } => (self.pending, self.is_in_epoch) = (Some((epoch, *rows)), true),
                Update::Progress(epoch) => {
                    self.progress = self.options.progress.then_some(epoch);
                    (self.is_in_snapshot, self.is_in_epoch) = (false, false);
                }
            }
            Ok(())
        })
    }
}
