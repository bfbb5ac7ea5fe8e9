//! Walks through a table in ranges of its key, and finds the keys whose rows are not equal at that moment.
//!
//! If both servers sort the keys alike, a range has the same rows on both, and one checksum of each decides. With different collations it has
//! not. Then the keys of each range are looked up on the other server, first those of the source and then those of the copy.

use super::pair::{COPY, Connections, Pair, SOURCE, Samples, are_equal};
use crate::comparison::{Key, Row};
use highwater_core::error::Result;
use std::collections::BTreeMap;

/// Number of rows in a range.
const RANGE_ROWS: u64 = 5_000;

/// The result for one range.
pub(super) struct ComparedRange {
    /// The number of the source's rows in it.
    pub rows: u64,
    pub unequal: BTreeMap<Key, Samples>,
}

#[derive(Clone, Copy)]
enum Method {
    Checksums,
    /// The keys of this side are looked up on the other one.
    Lookups(usize),
}

/// The keys above `after`, up to and including `until`.
#[derive(Clone)]
struct Range {
    method: Method,
    after: Option<Key>,
    until: Option<Key>,
}

/// The parts of a table that are not compared yet.
pub(super) struct Walk(Vec<Range>);

impl Walk {
    pub fn new(pair: &Pair) -> Self {
        let [source, copy] = &pair.tables;
        let is_sorted_alike =
            (0..pair.key_columns).all(|column| source.columns[column].order == copy.columns[column].order);
        let whole = Range { method: Method::Checksums, after: None, until: None };
        Walk(if is_sorted_alike { vec![whole] } else { whole.by_lookups().into() })
    }

    /// None at the end of the table.
    pub fn compare_next(&mut self, pair: &Pair, connections: &mut Connections) -> Result<Option<ComparedRange>> {
        let Some(mut range) = self.0.pop() else { return Ok(None) };
        if let Some(bound) = range.first_bound(pair, connections)? {
            self.0.push(Range { after: Some(bound.clone()), ..range.clone() });
            range.until = Some(bound);
        }
        let mut compared = match range.method {
            Method::Checksums => self.compare_checksums(&range, pair, connections)?,
            Method::Lookups(side) => range.look_up(side, pair, connections)?,
        };
        compared.unequal.retain(|_, samples| !are_equal(samples));
        Ok(Some(compared))
    }

    fn compare_checksums(
        &mut self,
        range: &Range,
        pair: &Pair,
        connections: &mut Connections,
    ) -> Result<ComparedRange> {
        let source = range.checksum(SOURCE, pair, connections)?;
        let copy = range.checksum(COPY, pair, connections)?;
        let mut compared = ComparedRange { rows: source.0, unequal: BTreeMap::new() };
        if copy.0 > 2 * RANGE_ROWS {
            self.0.extend(range.by_lookups());
            compared.rows = 0;
        } else if source != copy {
            range.sample(SOURCE, pair, connections, &mut compared.unequal)?;
            range.sample(COPY, pair, connections, &mut compared.unequal)?;
        }
        Ok(compared)
    }
}

impl Range {
    fn by_lookups(&self) -> [Range; 2] {
        [COPY, SOURCE].map(|side| Range { method: Method::Lookups(side), ..self.clone() })
    }

    fn condition(&self, side: usize, pair: &Pair) -> String {
        pair.tables[side].in_range(self.after.as_ref(), self.until.as_ref())
    }

    /// The key that ends the first [`RANGE_ROWS`] rows, if there are so many.
    fn first_bound(&self, pair: &Pair, connections: &mut Connections) -> Result<Option<Key>> {
        let side = if let Method::Lookups(side) = self.method { side } else { SOURCE };
        let table = &pair.tables[side];
        let keys = table.select(&table.texts(0..pair.key_columns), &self.condition(side, pair));
        let query = format!("{keys} ORDER BY {} LIMIT 1 OFFSET {}", table.order_by(pair.key_columns), RANGE_ROWS - 1);
        connections
            .with(pair.copy, side, |database, _| database.rows(&query)?.first().map(|row| pair.key_of(row)).transpose())
    }

    /// The number of rows, and the sum of their digests.
    fn checksum(&self, side: usize, pair: &Pair, connections: &mut Connections) -> Result<(u64, Row)> {
        let table = &pair.tables[side];
        // a row that is too large for a digest makes the sums differ
        let sum = format!("sum(coalesce({}, {side}))", (table.dialect.digest)(&table.texts(0..table.columns.len())));
        let query = table.select(&[&sum, "count(*)"], &self.condition(side, pair));
        let mut row = connections.with(pair.copy, side, |database, _| database.rows(&query))?.concat();
        Ok((row.pop().flatten().and_then(|count| count.parse().ok()).unwrap_or(0), row))
    }

    fn sample(
        &self,
        side: usize,
        pair: &Pair,
        connections: &mut Connections,
        into: &mut BTreeMap<Key, Samples>,
    ) -> Result<()> {
        let condition = self.condition(side, pair);
        for (key, sample) in connections.with(pair.copy, side, |database, _| pair.sample(database, side, &condition))? {
            into.entry(key).or_default()[side] = Some(sample);
        }
        Ok(())
    }

    fn look_up(&self, side: usize, pair: &Pair, connections: &mut Connections) -> Result<ComparedRange> {
        let other = if side == SOURCE { COPY } else { SOURCE };
        let mut rows = BTreeMap::new();
        self.sample(side, pair, connections, &mut rows)?;
        let found = pair.look_up(connections, other, &Vec::from_iter(rows.keys().cloned()))?;
        rows.values_mut().zip(found).for_each(|(samples, found)| samples[other] = found);
        if side == SOURCE {
            return Ok(ComparedRange { rows: rows.len() as u64, unequal: rows });
        }
        // the walk through the source has compared the others
        rows.retain(|_, samples| samples[SOURCE].is_none());
        Ok(ComparedRange { rows: 0, unequal: rows })
    }
}
