//! Hash indexes of a layer, which find the rows that a query asks for and those that a change retracts.
//!
//! An index maps fingerprints to positions. A fingerprint has 96 bits and a random seed, so it stands for its values: a retraction finds its
//! row without reading it. Among a billion rows, the chance that it finds another one is about 10^-20.

use super::chunks::{CHUNK_ROWS, Chunks};
use super::usage::{Charge, Sizes, Usage};
use arrow::array::{ArrayRef, UInt32Array};
use arrow::compute::take;
use arrow::row::{RowConverter, SortField};
use highwater_checkpoint::sstable::{SsTable, SsTableWriter};
use highwater_core::batch::from_arrow;
use highwater_core::error::Result;
use highwater_core::state::records::{Records, Token};
use highwater_plan::expr::AllowedValues;
use std::sync::{Arc, LazyLock};
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// Largest number of keys that the lists of several columns are combined to.
const COMBINATIONS_MAX: usize = 100_000;

/// The average number of entries in a bucket, which fill one cache line.
const BUCKET_ENTRIES: usize = 4;

/// The seed of the views that this process builds. A view that is opened from a checkpoint keeps its own.
pub static SEED: LazyLock<u64> = LazyLock::new(rand::random);

/// The fingerprint of a row, followed by 32 bits with the row's number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry(u128);

impl Entry {
    /// The entries of the rows of `columns`, numbered from `first` on.
    pub fn of_rows(columns: &[ArrayRef], first: usize, seed: u64) -> Result<Vec<Entry>> {
        let fields = columns.iter().map(|column| SortField::new(column.data_type().clone())).collect();
        let rows = RowConverter::new(fields).and_then(|converter| converter.convert_columns(columns));
        let entry = |row: &[u8], number: usize| Entry((xxh3_128_with_seed(row, seed) << u32::BITS) | number as u128);
        Ok(rows.map_err(from_arrow)?.iter().zip(first..).map(|(row, number)| entry(row.data(), number)).collect())
    }

    /// The fingerprint.
    pub fn fingerprint(self) -> u128 {
        self.0 >> u32::BITS
    }

    /// The row's number.
    pub fn number(self) -> usize {
        self.0 as u32 as usize
    }

    fn token(self) -> Token {
        (self.0 >> Token::BITS) as Token
    }

    fn bucket(self, buckets: usize) -> usize {
        ((u128::from(self.token()) * buckets as u128) >> Token::BITS) as usize
    }
}

/// A row that a lookup has found.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Match {
    /// The number of the chunk times [`CHUNK_ROWS`], plus that of the row.
    position: u32,
    /// The number of the entry that was sought.
    pub sought: u32,
}

impl Match {
    /// The number of the chunk.
    pub fn chunk(self) -> usize {
        self.position as usize / CHUNK_ROWS
    }

    /// The number of the row in its chunk.
    pub fn row(self) -> usize {
        self.position as usize % CHUNK_ROWS
    }
}

/// The keys that a query looks for.
#[derive(Clone)]
pub struct Keys {
    /// The columns of the view.
    pub columns: Vec<usize>,
    /// Sorted, with each fingerprint once.
    pub entries: Arc<[Entry]>,
}

impl Keys {
    /// All combinations of the `allowed` values, by column of the view. A column that would make too many is left to the query's filter.
    pub fn of(allowed: AllowedValues, seed: u64) -> Result<Option<Keys>> {
        let mut columns = Vec::new();
        let mut values: Vec<ArrayRef> = Vec::new();
        let mut count = 1;
        for (column, list) in allowed {
            let combined = count * list.len();
            if count > 1 && combined > COMBINATIONS_MAX {
                continue;
            }
            let pick = |array: &ArrayRef, row: &dyn Fn(usize) -> usize| {
                let rows = UInt32Array::from_iter_values((0..combined).map(|n| row(n) as u32));
                take(array, &rows, None).map_err(from_arrow)
            };
            values = values.iter().map(|earlier| pick(earlier, &|n| n % count)).collect::<Result<_>>()?;
            values.push(pick(&list, &|n| n / count)?);
            columns.push(column);
            count = combined;
        }
        if columns.is_empty() {
            return Ok(None);
        }
        let mut entries = Entry::of_rows(&values, 0, seed)?;
        entries.sort_unstable();
        entries.dedup_by_key(|entry| entry.fingerprint());
        Ok(Some(Keys { columns, entries: entries.into() }))
    }
}

/// An index of some columns. It includes deleted rows, so it is valid for every snapshot of its layer.
pub struct Index {
    place: Place,
    charge: Charge,
}

enum Place {
    /// The sorted entries, and the start of each bucket among them, followed by the end of the last.
    Memory { entries: Vec<Entry>, starts: Vec<u32> },
    /// A token is the upper half of entries, and its record lists their lower halves.
    Disk(Arc<SsTable>),
}

impl Index {
    /// Indexes the `columns` of `chunks`. The index goes to the disk if they are there, or if the budget has no room for it.
    pub fn build(chunks: &Chunks, columns: &[usize], seed: u64, usage: &Arc<Usage>) -> Result<Index> {
        let mut entries = Vec::with_capacity(chunks.list.iter().map(|chunk| chunk.rows).sum());
        for chunk in 0..chunks.list.len() {
            entries.extend(Entry::of_rows(&chunks.read(chunk, columns)?, chunk * CHUNK_ROWS, seed)?);
        }
        entries.sort_unstable();
        let bytes = size_of_val(entries.as_slice());
        if chunks.is_spilled() || (usage.excess(bytes) > 0 && usage.is_worth_spilling(bytes)) {
            return Index::write(&entries, usage);
        }
        let buckets = entries.len() / BUCKET_ENTRIES + 1;
        let mut starts = vec![0_u32; buckets + 1];
        entries.iter().for_each(|entry| starts[entry.bucket(buckets) + 1] += 1);
        (0..buckets).for_each(|bucket| starts[bucket + 1] += starts[bucket]);
        let charge = usage.charge(Sizes { state: bytes + size_of_val(starts.as_slice()), ..Sizes::default() });
        Ok(Index { place: Place::Memory { entries, starts }, charge })
    }

    fn write(entries: &[Entry], usage: &Arc<Usage>) -> Result<Index> {
        let mut writer = SsTableWriter::default();
        let mut record = Vec::new();
        for of_token in entries.chunk_by(|one, next| one.token() == next.token()) {
            record.clear();
            of_token.iter().for_each(|entry| record.extend_from_slice(&(entry.0 as u64).to_le_bytes()));
            writer.push(of_token[0].token(), &record)?;
        }
        let table = writer.finish(usage.budget.filters.free() > 0)?.expect("no layer is empty");
        Ok(Index::of_file(Arc::new(table), usage))
    }

    /// The index that `table` has.
    pub fn of_file(table: Arc<SsTable>, usage: &Arc<Usage>) -> Index {
        if usage.budget.filters.free() == 0 {
            table.drop_filter();
        }
        let charge = usage.charge(Sizes { state: 0, filters: table.memory(), disk: table.bytes() as usize });
        Index { place: Place::Disk(table), charge }
    }

    /// Its SSTable, if it is on the disk.
    pub fn file(&self) -> Option<Arc<SsTable>> {
        if let Place::Disk(table) = &self.place { Some(Arc::clone(table)) } else { None }
    }

    /// The same index on the disk.
    pub fn spill(self: &Arc<Self>, usage: &Arc<Usage>) -> Result<Arc<Index>> {
        match &self.place {
            Place::Memory { entries, .. } => Index::write(entries, usage).map(Arc::new),
            Place::Disk(_) => Ok(Arc::clone(self)),
        }
    }

    /// The memory that spilling would free, in bytes.
    pub fn memory(&self) -> usize {
        self.charge.sizes.state
    }

    /// The rows with the fingerprint of one of the `sought` entries, which are sorted and distinct, in the order of their positions.
    pub fn look_up(&self, sought: &[Entry]) -> Result<Vec<Match>> {
        let mut found = Vec::new();
        let mut add = |stored: Entry, sought: Entry| {
            found.push(Match { position: stored.number() as u32, sought: sought.number() as u32 });
        };
        match &self.place {
            Place::Memory { entries, starts } => {
                for &entry in sought {
                    let bucket = entry.bucket(starts.len() - 1);
                    let bucket = &entries[starts[bucket] as usize..starts[bucket + 1] as usize];
                    with_fingerprint_of(entry, bucket).for_each(|stored| add(stored, entry));
                }
            }
            Place::Disk(table) => {
                let mut tokens: Vec<Token> = sought.iter().map(|entry| entry.token()).collect();
                tokens.dedup();
                let mut records = Records::default();
                table.lookup(&tokens, &mut records)?;
                for (token, record) in records.iter() {
                    for lower in record.as_chunks().0 {
                        let stored = Entry((u128::from(token) << Token::BITS) | u128::from(u64::from_le_bytes(*lower)));
                        with_fingerprint_of(stored, sought).for_each(|entry| add(stored, entry));
                    }
                }
            }
        }
        found.sort_unstable();
        Ok(found)
    }
}

/// The `sorted` entries that have the fingerprint of `entry`.
fn with_fingerprint_of(entry: Entry, sorted: &[Entry]) -> impl Iterator<Item = Entry> {
    let first = sorted.partition_point(|other| other.fingerprint() < entry.fingerprint());
    sorted[first..].iter().copied().take_while(move |other| other.fingerprint() == entry.fingerprint())
}
