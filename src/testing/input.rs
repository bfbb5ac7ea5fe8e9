//! Sources with the rows of a test, released epoch by epoch.
//!
//! A table has as many splits as the run wants. At the end of each epoch all of them report the watermark of the whole table, so it does
//! not matter which split has which rows. The output of a split depends only on its position and on the number of *released* epochs, so
//! it can be reopened at any checkpoint.

use super::lookups::TestLookup;
use super::rows::rows_of;
use super::script::{Script, all_nullable, found};
use super::subject::{Read, Subject};
use super::values::ValuesProgress;
use arrow::array::{ArrayRef, Int64Array};
use arrow::datatypes::SchemaRef;
use highwater_connector::{Context, Gives, Lookup, Polled, Source, Split, SplitStart};
use highwater_core::batch::with_weight;
use highwater_core::batch::{Batch, batch_of, take_rows};
use highwater_core::error::{Error, Result};
use highwater_core::time::Watermark;
use highwater_plan::SourceStep;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use xxhash_rust::xxh3::xxh3_64;

/// The rows of all tables.
pub struct TestInput {
    tables: BTreeMap<String, Arc<TableInput>>,
    /// The contents of the lookup tables in each epoch.
    lookups: Arc<[BTreeMap<String, Vec<Batch>>]>,
    values: ValuesProgress,
    released: Arc<AtomicUsize>,
}

/// The rows of a table.
struct TableInput {
    schema: SchemaRef,
    bounded: bool,
    gives: Gives,
    /// The rows of each split in each epoch.
    splits: Vec<Vec<EpochRows>>,
    /// The watermark at the end of each epoch.
    marks: Vec<Watermark>,
    /// Index of the epoch with which the input ends.
    ends: Option<usize>,
    released: Arc<AtomicUsize>,
    progress: Mutex<Vec<SplitProgress>>,
}

/// The rows of a split in one epoch.
struct EpochRows {
    rows: Batch,
    /// Number of each row in its table, from 1.
    numbers: Vec<u64>,
    /// Number of rows that the split has given by the end of the epoch.
    end: u64,
}

/// Progress of a split.
#[derive(Debug, Clone, Copy, Default)]
struct SplitProgress {
    rows: u64,
    /// True if it was polled after its last released row.
    exhausted: bool,
    ended: bool,
}

impl TestInput {
    /// The rows of `script` for `subject`, each table's distributed over `splits` splits. With `rng` the rows of an epoch are shuffled
    /// within each split. Of a table with a PRIMARY KEY, the rows with the same key stay in one split and in their order; so do
    /// all rows if a step goes by their arrival.
    pub fn new(subject: &Subject, script: &Script, splits: usize, mut rng: Option<&mut StdRng>) -> Result<TestInput> {
        let released = Arc::new(AtomicUsize::new(0));
        let mut tables = BTreeMap::new();
        for (name, read) in &subject.sources {
            let schema = read.step.source.schema();
            let mut table = TableInput {
                schema: Arc::clone(&schema),
                bounded: read.step.source.bounded(),
                gives: match read.step.source.gives() {
                    Gives::Rows => Gives::Rows,
                    Gives::Changes | Gives::Upserts => Gives::Upserts,
                },
                splits: (0..splits).map(|_| Vec::new()).collect(),
                marks: Vec::new(),
                ends: script.epochs.iter().position(|stage| stage.ends.contains(name)),
                released: Arc::clone(&released),
                progress: Mutex::new(vec![SplitProgress::default(); splits]),
            };
            let mut before: u64 = 0;
            for stage in &script.epochs {
                table.marks.push(stage.marks.get(name).copied().unwrap_or(Watermark::NONE));
                let records = stage.rows.get(name);
                let rows = records.map(|rows| found(rows, read)).transpose()?;
                let rows = rows.unwrap_or_else(|| Batch::new_empty(Arc::clone(&schema)));
                // whatever the format of its records, a table with retractions gives weighted rows here
                let rows = match table.gives {
                    Gives::Rows => rows,
                    _ => with_weights(&rows, &schema, stage.weights.get(name))?,
                };
                let keys = records.map(|rows| keys(rows, read)).transpose()?.unwrap_or_default();
                let mut shares = if read.step.in_sequence {
                    distribute(&keys, 1, None)
                } else {
                    distribute(&keys, splits, rng.as_deref_mut())
                };
                shares.resize(splits, Vec::new());
                for (split, share) in shares.into_iter().enumerate() {
                    let numbers = share.iter().map(|row| before + u64::from(*row) + 1).collect();
                    let end =
                        table.splits[split].last().map_or(0, |portion: &EpochRows| portion.end) + share.len() as u64;
                    table.splits[split].push(EpochRows { rows: take_rows(&rows, share)?, numbers, end });
                }
                before += rows.num_rows() as u64;
            }
            tables.insert(name.clone(), Arc::new(table));
        }
        let lookups = script.epochs.iter().map(|stage| stage.lookups.clone()).collect();
        Ok(TestInput { tables, lookups, values: ValuesProgress::default(), released })
    }

    /// The lookup that replaces `own`, that of table `name`. It finds the rows that the table has in the last released epoch.
    pub fn lookup(&self, name: &str, own: &dyn Lookup) -> Arc<dyn Lookup> {
        let name = name.to_owned();
        let lookups = Arc::clone(&self.lookups);
        let released = Arc::clone(&self.released);
        TestLookup::replacing(own, move || {
            let tables = lookups.get(released.load(Ordering::SeqCst).saturating_sub(1));
            tables.and_then(|tables| tables.get(&name)).cloned().unwrap_or_default()
        })
    }

    /// The source that replaces table `name`. A `VALUES` source keeps its rows, and is only watched.
    pub fn source(&self, name: &str, step: &SourceStep) -> Option<Arc<dyn Source>> {
        match self.tables.get(name) {
            Some(table_input) => Some(Arc::new(TableSource(Arc::clone(table_input)))),
            None => (step.connector == "values").then(|| self.values.watch(&step.source)),
        }
    }

    /// Resets all splits for a run that begins after `complete` epochs.
    pub fn begin(&self, complete: usize) {
        self.released.store(complete, Ordering::SeqCst);
        self.values.reset(complete > 0);
        for table_input in self.tables.values() {
            // a split that has ended is not opened again
            let ended = table_input.ends.is_some_and(|ends| ends < complete);
            table_input.progress().fill(SplitProgress {
                rows: if ended { u64::MAX } else { 0 },
                exhausted: ended,
                ended,
            });
        }
    }

    /// Releases the rows of the next epoch; `epochs` are released in all.
    pub fn release(&self, epochs: usize) {
        self.released.store(epochs, Ordering::SeqCst);
        for table_input in self.tables.values() {
            table_input.progress().iter_mut().for_each(|given| given.exhausted = given.ended);
        }
    }

    /// True if every split has given all released rows and was polled again.
    pub fn all_consumed(&self) -> bool {
        let released = self.released.load(Ordering::SeqCst);
        let is_consumed = |table_input: &Arc<TableInput>| {
            let ends = table_input.ends.is_some_and(|ends| ends < released);
            table_input.progress().iter().all(|given| given.exhausted && (given.ended || !ends))
        };
        self.tables.values().all(is_consumed) && self.values.all_ended()
    }
}

/// `rows` with a weight column.
fn with_weights(rows: &Batch, schema: &SchemaRef, weights: Option<&Vec<i64>>) -> Result<Batch> {
    let weights: ArrayRef = Arc::new(Int64Array::from(weights.cloned().unwrap_or_default()));
    let columns = rows.columns().iter().cloned().chain([weights]).collect();
    batch_of(all_nullable(&with_weight(schema)), columns, rows.num_rows())
}

/// Key of a row in a table with a PRIMARY KEY. Rows with the same key must stay in order.
#[derive(Debug, Clone, Copy)]
struct Key {
    /// Index of the first row of the epoch that has the key.
    first: u32,
    /// Hash of the key, the same in every epoch.
    hash: u64,
}

/// The key of each row; None in tables without a PRIMARY KEY.
fn keys(rows: &Batch, read: &Read) -> Result<Vec<Option<Key>>> {
    let key = &read.table.primary_key;
    if key.is_empty() {
        return Ok(vec![None; rows.num_rows()]);
    }
    let mut first = BTreeMap::new();
    let keys = rows_of(rows, key)?.into_iter().zip(0..).map(|(key, row)| {
        let hash = xxh3_64(key.0.join("\0").as_bytes());
        Some(Key { first: *first.entry(key).or_insert(row), hash })
    });
    Ok(keys.collect())
}

/// Assigns rows to splits round-robin, but rows with the same key always to the same split.
fn distribute(keys: &[Option<Key>], splits: usize, rng: Option<&mut StdRng>) -> Vec<Vec<u32>> {
    let mut shares: Vec<Vec<u32>> = vec![Vec::new(); splits];
    for (row, key) in (0_u32..).zip(keys) {
        let turn = key.map_or(u64::from(row), |key| key.hash);
        shares[(turn % splits as u64) as usize].push(row);
    }
    if let Some(rng) = rng {
        for share in &mut shares {
            shuffle(share, keys, rng);
        }
    }
    shares
}

/// Shuffles `rows`, but keeps those with the same key in order.
fn shuffle(rows: &mut [u32], keys: &[Option<Key>], rng: &mut StdRng) {
    rows.shuffle(rng);
    let mut places: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
    for (place, row) in rows.iter().enumerate() {
        if let Some(key) = keys.get(*row as usize).copied().flatten() {
            places.entry(key.first).or_default().push(place);
        }
    }
    for places in places.into_values() {
        let mut own: Vec<u32> = places.iter().map(|place| rows[*place]).collect();
        own.sort_unstable();
        places.into_iter().zip(own).for_each(|(place, row)| rows[place] = row);
    }
}

impl TableInput {
    fn progress(&self) -> MutexGuard<'_, Vec<SplitProgress>> {
        // a panic leaves the progress of splits consistent
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn released(&self) -> usize {
        self.released.load(Ordering::SeqCst)
    }
}

struct TableSource(Arc<TableInput>);

impl Source for TableSource {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.0.schema)
    }

    fn bounded(&self) -> bool {
        self.0.bounded
    }

    fn gives(&self) -> Gives {
        self.0.gives
    }

    fn splits(&self, _: &Context) -> Result<Vec<String>> {
        Ok((0..self.0.splits.len()).map(|split| split.to_string()).collect())
    }

    fn open(&self, splits: &[SplitStart], _: &Context) -> Result<Vec<Box<dyn Split>>> {
        let open = |start: &SplitStart| -> Result<Box<dyn Split>> {
            let split: Option<usize> = start.name.parse().ok().filter(|split| *split < self.0.splits.len());
            let split =
                split.ok_or_else(|| Error::internal(format!("'{}' is no split of a test's table", start.name)))?;
            let position = start.position.unwrap_or(0);
            self.0.progress()[split].rows = position;
            Ok(Box::new(TableSplit { table: Arc::clone(&self.0), split, position, polled: Vec::new() }))
        };
        splits.iter().map(open).collect()
    }
}

struct TableSplit {
    table: Arc<TableInput>,
    split: usize,
    position: u64,
    /// Numbers of the rows of the last poll.
    polled: Vec<u64>,
}

impl TableSplit {
    /// Number of released epochs whose rows have all been given.
    fn behind(&self) -> usize {
        let released_epochs = self.table.splits[self.split].iter().take(self.table.released());
        released_epochs.take_while(|portion| portion.end <= self.position).count()
    }
}

impl Split for TableSplit {
    fn poll(&mut self, rows_max: usize) -> Result<Polled> {
        let (epoch, released) = (self.behind(), self.table.released());
        self.polled.clear();
        if epoch < released {
            let EpochRows { rows, numbers, end } = &self.table.splits[self.split][epoch];
            let left = usize::try_from(end - self.position).unwrap_or(usize::MAX);
            let start = rows.num_rows().checked_sub(left);
            let start = start.ok_or_else(|| Error::internal("a split stands between two epochs"))?;
            let count = left.min(rows_max.max(1));
            self.position += count as u64;
            self.table.progress()[self.split].rows = self.position;
            self.polled.extend_from_slice(&numbers[start..start + count]);
            let rows = rows.slice(start, count);
            return Ok(Polled::Rows { bytes: rows.num_rows(), rows });
        }
        let ended = self.table.ends.is_some_and(|ends| ends < released);
        let mut progress = self.table.progress();
        progress[self.split].exhausted = true;
        progress[self.split].ended = ended;
        Ok(if ended { Polled::Ended } else { Polled::Pending })
    }

    fn position(&self) -> u64 {
        self.position
    }

    fn place(&self, row: usize) -> String {
        self.polled.get(row).map(|number| format!("row {number}")).unwrap_or_default()
    }

    fn watermark(&self) -> Watermark {
        self.behind().checked_sub(1).and_then(|epoch| self.table.marks.get(epoch)).copied().unwrap_or(Watermark::NONE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    #[test]
    fn rows_with_a_key_stay_together_and_in_order() {
        let (splits, count) = (3, 60);
        let key = |row: u32| Some(Key { first: row % 7, hash: u64::from(row % 7) });
        let keys: Vec<_> = (0..count).map(|row| if row % 2 == 0 { key(row) } else { None }).collect();
        let mut orders = std::collections::BTreeSet::new();
        for seed in 0..20 {
            let shares = distribute(&keys, splits, Some(&mut StdRng::seed_from_u64(seed)));
            let mut all: Vec<u32> = shares.concat();
            orders.insert(all.clone());
            for (split, share) in shares.iter().enumerate() {
                let mut last: BTreeMap<u32, u32> = BTreeMap::new();
                for row in share {
                    let Some(key) = keys[*row as usize] else { continue };
                    assert_eq!(key.hash as usize % splits, split, "seed {seed}");
                    assert!(last.insert(key.first, *row).is_none_or(|before| before < *row), "seed {seed}: {share:?}");
                }
            }
            all.sort_unstable();
            assert_eq!(all, (0..count).collect::<Vec<_>>(), "seed {seed}");
        }
        assert!(orders.len() > 15, "the order is chance");
    }
}
