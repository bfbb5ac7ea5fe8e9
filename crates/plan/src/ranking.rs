//! Top-n: the first rows of each key, in each window or over the whole input.

use arrow::compute::SortOptions;

/// `ROW_NUMBER() OVER (PARTITION BY window_start, window_end, key, … ORDER BY …)`: the rows of each key in each window, numbered from 1.
///
/// Columns are indexes into the input. All of them stay, and the number is added as the last one. Rows that are equal in `order` are
/// ordered by all their columns, so that the answer is a function of the set of rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ranking {
    /// The column with the window's start.
    pub start: usize,
    /// The column with the window's end.
    pub end: usize,
    /// Key columns: those of PARTITION BY without the window's bounds.
    pub keys: Vec<usize>,
    /// The sort order.
    pub order: Vec<SortColumn>,
    /// Row limit for each key and window. None: all.
    pub limit: Option<usize>,
}

/// The first rows of each key of an input that never retracts: a row that is not among them never will be.
///
/// Columns are indexes into the input, and all of them stay. Rows that are equal in `order` are ordered by all their columns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopStep {
    /// Key columns. If empty, all rows have the same key.
    pub keys: Vec<usize>,
    /// The sort order.
    pub order: Vec<SortColumn>,
    /// Number of rows of a key that are skipped.
    pub skip: usize,
    /// Row limit for each key, after the skipped ones.
    pub limit: usize,
    /// True if a further column has the row's number, from 1.
    pub numbered: bool,
}

impl TopStep {
    /// Number of rows that are retained for each key.
    pub fn kept(&self) -> usize {
        self.skip.saturating_add(self.limit)
    }
}

/// A column of ORDER BY.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct SortColumn {
    /// Index of the column.
    pub column: usize,
    /// `DESC`: the greatest value comes first.
    pub descending: bool,
    /// `NULLS FIRST`: NULL comes before everything else.
    pub nulls_first: bool,
}

/// Columns by which rows of `width` columns are compared: those of `order`, then all others but those of `key`.
pub fn compared(order: &[SortColumn], width: usize, key: &[usize]) -> Vec<(usize, SortOptions)> {
    let explicit = order
        .iter()
        .map(|sort| (sort.column, SortOptions { descending: sort.descending, nulls_first: sort.nulls_first }));
    let mut compared: Vec<(usize, SortOptions)> = Vec::new();
    for (column, options) in explicit.chain((0..width).map(|column| (column, SortOptions::default()))) {
        if !key.contains(&column) && compared.iter().all(|(existing, _)| *existing != column) {
            compared.push((column, options));
        }
    }
    compared
}

impl Ranking {
    /// Columns by which the exchange routes: the keys, or the window if there are none.
    pub fn route(&self) -> Vec<usize> {
        if self.keys.is_empty() { vec![self.start, self.end] } else { self.keys.clone() }
    }
}
