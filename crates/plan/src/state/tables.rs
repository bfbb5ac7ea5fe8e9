//! Where the tables in an operator's deltas have the columns that its descriptor lists.
//!
//! Each table of a built-in operator has one block of consecutive columns that depends on the query: the rows of an input, or only their
//! key. The columns around it, such as window bounds, weights and expiry times, are the operator's own.
//!
//! The constants are the names of the tables that a declaration has to tell from the others. They are part of the stored format.

/// A logged changelog.
pub const CHANGES: &str = "changes";
/// The keys that have lost their rows.
pub const DELETED: &str = "gone";
/// The times at which keys are forgotten. Any step that [forgets](crate::Expiry::Forget) may have it.
pub const DUE: &str = "due";
/// The keys that such a step has forgotten.
pub const FORGOTTEN: &str = "forgotten";
/// The number of rows that each key has passed on.
pub const NUMBERED: &str = "numbered";
/// The sessions that have not closed.
pub const OPEN: &str = "open";
/// The groups of an aggregate whose results are updated.
pub const RESULTS: &str = "results";
/// The newest row of each key.
pub const ROWS: &str = "rows";
/// The rows of each input of a join.
pub const SIDES: [&str; 2] = ["left", "right"];
/// The running totals of window functions.
pub const TOTALS: &str = "totals";
/// A table of an upsert step that has no columns of the query.
pub const UNTRACKED: &str = "untracked";
/// The rows that wait for the watermark, or for the end of another input.
pub const WAITING: &str = "waiting";

/// The number of columns for the start and the end of a window.
pub const BOUNDS: usize = 2;

/// The tables of one operator.
pub struct Tables {
    /// The block of each table that is not among the `exceptions`.
    usual: Option<Block>,
    exceptions: Vec<(&'static str, Option<Block>)>,
    /// The table in which rows of the first input wait for the watermark, and their event-time column. A key with such a row is not
    /// forgotten.
    pub waiting: Option<(&'static str, usize)>,
}

impl Tables {
    /// Tables whose columns are never mapped.
    pub(super) const OPAQUE: Tables = Tables { usual: None, exceptions: Vec::new(), waiting: None };

    /// Tables that all have this `block`.
    pub(super) fn all(block: Block) -> Self {
        Tables { usual: Some(block), ..Tables::OPAQUE }
    }

    /// Tables with the rows of each input of a join.
    pub(super) fn of_sides() -> Self {
        Tables::all(Block::rows(0)).except(SIDES[1], Block::rows(1))
    }

    /// Gives `table` another `block`, or none.
    pub(super) fn except(mut self, table: &'static str, block: impl Into<Option<Block>>) -> Self {
        self.exceptions.push((table, block.into()));
        self
    }

    /// Sets [`Tables::waiting`], if the rows have a `time`.
    pub(super) fn waiting_in(self, table: &'static str, time: Option<usize>) -> Self {
        Tables { waiting: time.map(|time| (table, time)), ..self }
    }

    /// The block of `table`. None if its columns are never mapped.
    pub fn block_of(&self, table: &str) -> Option<Block> {
        if matches!(table, DUE | FORGOTTEN) {
            return self.usual.and(Some(Block::key(0)));
        }
        self.exceptions.iter().find(|(name, _)| *name == table).map_or(self.usual, |(_, block)| *block)
    }
}

/// The block of a table's columns that depends on the query.
#[derive(Clone, Copy)]
pub struct Block {
    /// The columns in it.
    pub content: Content,
    /// The input of the step that they belong to.
    pub input: usize,
    /// The number of columns before the block.
    pub offset: usize,
}

/// The columns in a block.
#[derive(Clone, Copy)]
pub enum Content {
    /// All columns of the input.
    Rows,
    /// The whole table, whose columns are found by name. Earlier releases left each delta with the columns that were read at its time.
    NamedRows,
    /// The columns of the key, in its order.
    Key,
}

impl Block {
    pub(super) fn rows(input: usize) -> Self {
        Block { content: Content::Rows, input, offset: 0 }
    }

    pub(super) fn key(input: usize) -> Self {
        Block { content: Content::Key, input, offset: 0 }
    }
}
