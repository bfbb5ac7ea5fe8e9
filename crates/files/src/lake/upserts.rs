//! Finds the rows that upserts and deletions replace, and deletes them by position.
//!
//! The index is a function of the table's files: before each commit it reads the keys of files that it does not know, and forgets those that
//! are gone. So it needs no checkpoint, and rows that another writer has added or moved are found like our own.
//!
//! The files of all shards are read side by side, and the index divides their keys among its threads.

use super::columns::keys_of;
use super::key_index::{ByRange, DELETION, Entry, KeyIndex};
use super::parquet_file::PositionCursor;
use super::writer::Round;
use super::{Commit, DataFile, Deleted, Positions, RowChange, TableLog, compaction};
use crate::threads::map_on_threads;
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::SchemaRef;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Mutex, OnceLock};

/// Number of keys that are sorted in memory at a time, unless one round has more.
const SORTED_MAX: usize = 2 << 20;

/// The keys of a table's rows.
pub struct Upserts<F> {
    /// The key's columns, as the table has them.
    key: SchemaRef,
    threads: usize,
    index: KeyIndex,
    /// The files whose entries count, by their number in the index.
    files: BTreeMap<u32, IndexedFile<F>>,
    next_number: u32,
}

struct IndexedFile<F> {
    file: F,
    rows: u64,
    deleted: Positions,
}

/// The state of the files that a commit deletes rows of, for when it has succeeded.
pub struct Resolved<F>(NumberedFiles<F>);

type NumberedFiles<F> = Vec<(u32, IndexedFile<F>)>;

impl<F: DataFile> Upserts<F> {
    /// Large commits are resolved by so many `threads`.
    pub fn new(key: SchemaRef, threads: usize) -> Self {
        Upserts { key, threads, index: KeyIndex::new(threads), files: BTreeMap::new(), next_number: 0 }
    }

    /// Adds the files of `rounds` to `commit`, with the deletes of all rows that have their keys. If it `merges`, tiny files may be
    /// rewritten instead.
    pub fn resolve(
        &mut self,
        log: &mut dyn TableLog<F>,
        rounds: &[Round<F>],
        merges: bool,
        commit: &mut Commit<F>,
    ) -> Result<Resolved<F>> {
        self.catch_up(log)?;
        self.add_rounds(log, rounds, merges, commit)
    }

    /// Adds the files of `rounds` to `commit`, and removes all others. Those may lack the key's columns, so they are not indexed.
    pub fn replace_all(
        &mut self,
        log: &mut dyn TableLog<F>,
        rounds: &[Round<F>],
        commit: &mut Commit<F>,
    ) -> Result<Resolved<F>> {
        let old = log.files()?;
        *self = Upserts::new(self.key.clone(), self.threads);
        let resolved = self.add_rounds(log, rounds, false, commit)?;
        for file in old {
            let mut rows = Positions::new();
            rows.insert_range(0..file.rows());
            rows -= log.deleted_rows(&file)?;
            commit.row_changes.push(RowChange { file: file.clone(), rows, is_added: false });
            commit.removed.push(file);
        }
        Ok(resolved)
    }

    /// As [`Upserts::resolve`], for the files that the index has.
    fn add_rounds(
        &mut self,
        log: &mut dyn TableLog<F>,
        rounds: &[Round<F>],
        merges: bool,
        commit: &mut Commit<F>,
    ) -> Result<Resolved<F>> {
        let first_new = self.next_number;
        let mut replaced = BTreeMap::new();
        // Each shard's last round is usually empty.
        let rounds = Vec::from_iter(rounds.iter().filter(|round| !round.is_empty()));
        let mut rest = rounds.as_slice();
        while !rest.is_empty() {
            let rows_of = |round: &&Round<F>| round.files.iter().map(F::rows).sum();
            let together = rest.split_off(..self.count_together(rest.iter().map(rows_of))).expect("it counts no more");
            self.apply(log, together, &mut replaced)?;
        }
        commit.row_changes = self.row_changes(first_new, &replaced);
        let merged = if merges { self.merge_tiny_files(log, first_new, &replaced, commit)? } else { HashSet::new() };
        let (mut numbers, mut deletes) = (Vec::new(), Vec::new());
        let mut rewritten = Vec::new();
        for (number, IndexedFile { file, rows, deleted }) in &self.files {
            if merged.contains(number) {
                continue;
            }
            let is_new = *number >= first_new;
            let Some(positions) =
                replaced.remove(number).map(|more| more | deleted).filter(|all| all.len() > deleted.len())
            else {
                commit.added.extend(is_new.then(|| file.clone()));
                continue;
            };
            if positions.len() < *rows && log.can_delete_rows() {
                numbers.push(*number);
                deletes.push(Deleted { file: file.clone(), rows: *rows, positions });
                continue;
            }
            commit.removed.extend((!is_new).then(|| file.clone()));
            if positions.len() < *rows {
                rewritten.push(vec![(file.clone(), positions)]);
            }
        }
        commit.added.extend(self.rewrite(log, &rewritten)?);
        let updated = if deletes.is_empty() { Vec::new() } else { log.write_deletes(&deletes)? };
        let mut resolved = Vec::new();
        for ((number, before), file) in numbers.into_iter().zip(deletes).zip(updated) {
            if number >= first_new {
                commit.added.push(file.clone());
            } else {
                commit.updated.push((before.file, file.clone()));
            }
            resolved.push((number, IndexedFile { file, rows: before.rows, deleted: before.positions }));
        }
        Ok(Resolved(resolved))
    }

    /// Adds [merged files](compaction::choose_in_commit) to `commit`, and returns the numbers of those that they replace.
    fn merge_tiny_files(
        &self,
        log: &dyn TableLog<F>,
        first_new: u32,
        replaced: &BTreeMap<u32, Positions>,
        commit: &mut Commit<F>,
    ) -> Result<HashSet<u32>> {
        let touched = self.files.iter().filter(|(number, known)| {
            let loses_rows = replaced.get(*number).is_some_and(|rows| !rows.is_subset(&known.deleted));
            (**number >= first_new || loses_rows) && log.may_compact(&known.file)
        });
        let groups = compaction::choose_in_commit(touched.map(|(number, known)| (*number, &known.file)));
        let mut rewritten = Vec::new();
        for group in &groups {
            let mut inputs = Vec::new();
            for number in group {
                let IndexedFile { file, rows, deleted } = &self.files[number];
                let positions = replaced.get(number).cloned().unwrap_or_default() | deleted;
                commit.removed.extend((*number < first_new).then(|| file.clone()));
                if positions.len() < *rows {
                    inputs.push((file.clone(), positions));
                }
            }
            rewritten.extend((!inputs.is_empty()).then_some(inputs));
        }
        commit.added.extend(self.rewrite(log, &rewritten)?);
        Ok(groups.into_iter().flatten().collect())
    }

    /// Writes the remaining rows of each of `groups` into a new file.
    fn rewrite(&self, log: &dyn TableLog<F>, groups: &[Vec<(F, Positions)>]) -> Result<Vec<F>> {
        map_on_threads("rewrite files", self.threads, groups, |files| log.rewrite(files))
    }

    /// The `replaced` rows of the old files, and the other rows of the files from number `first_new` on.
    fn row_changes(&self, first_new: u32, replaced: &BTreeMap<u32, Positions>) -> Vec<RowChange<F>> {
        let deleted = replaced.range(..first_new).filter_map(|(number, rows)| {
            let old = self.files.get(number)?;
            Some(RowChange { file: old.file.clone(), rows: rows - &old.deleted, is_added: false })
        });
        let added = self.files.range(first_new..).map(|(number, new)| {
            let mut rows = Positions::new();
            rows.insert_range(0..new.rows);
            if let Some(replaced) = replaced.get(number) {
                rows -= replaced;
            }
            RowChange { file: new.file.clone(), rows, is_added: true }
        });
        deleted.chain(added).filter(|change| !change.rows.is_empty()).collect()
    }

    /// Notes the deletes of a commit that has succeeded, so that they need not be read again.
    pub fn committed(&mut self, resolved: Resolved<F>) {
        self.files.extend(resolved.0);
    }

    /// Makes the index that of the table's files.
    fn catch_up(&mut self, log: &mut dyn TableLog<F>) -> Result<()> {
        let mut unknown: HashMap<String, F> =
            log.files()?.into_iter().map(|file| (file.path().to_owned(), file)).collect();
        let mut gone = Vec::new();
        for (number, known) in &mut self.files {
            let Some(file) = unknown.remove(known.file.path()) else {
                gone.push(*number);
                continue;
            };
            if file.deletes_version() != known.file.deletes_version() {
                let deleted = log.deleted_rows(&file)?;
                // after a rollback rows are back whose entries may have been dropped
                if !known.deleted.is_subset(&deleted) {
                    gone.push(*number);
                    unknown.insert(file.path().to_owned(), file);
                    continue;
                }
                known.deleted = deleted;
            }
            known.file = file;
        }
        gone.iter().for_each(|number| drop(self.files.remove(number)));
        let unknown = Vec::from_iter(unknown.into_values());
        let mut rest = unknown.as_slice();
        while !rest.is_empty() {
            let together = rest.split_off(..self.count_together(rest.iter().map(F::rows))).expect("it counts no more");
            self.add_files(log, together)?;
            if self.index.has_many_runs() {
                self.merge_index()?;
            }
        }
        self.merge_index()
    }

    /// The number of files or rounds, at least one, to index at once, from the start of those with these numbers of `rows`.
    fn count_together(&self, rows: impl Iterator<Item = u64>) -> usize {
        let mut total = 0_u64;
        let fitting = rows.take(self.threads).take_while(|rows| {
            total = total.saturating_add(*rows);
            total <= (SORTED_MAX * self.threads.div_ceil(4)) as u64
        });
        fitting.count().max(1)
    }

    /// Adds `files` of the table to the index.
    fn add_files(&mut self, log: &dyn TableLog<F>, files: &[F]) -> Result<()> {
        let numbered = Vec::from_iter(files.iter().map(|file| (self.new_number(), file)));
        let threads = self.index.threads_for(files.iter().map(F::rows).sum::<u64>() as usize);
        let empty = self.index.new_list();
        let index = Mutex::new(&mut self.index);
        let read = map_on_threads("read keys", threads, &numbered, |&(number, file)| {
            let deleted = log.deleted_rows(file)?;
            let mut list = empty.clone();
            let rows = read_entries(log, file, &self.key, number, |more| {
                more.into_iter().filter(|entry| !deleted.contains(entry.row.into())).for_each(|entry| list.push(entry));
                if list.count() < SORTED_MAX {
                    return Ok(());
                }
                lock(&index).insert(&[std::mem::replace(&mut list, empty.clone())])
            })?;
            Ok((list, (number, IndexedFile { file: file.clone(), rows, deleted })))
        })?;
        let (lists, files): (Vec<_>, Vec<_>) = read.into_iter().unzip();
        self.index.insert(&lists)?;
        self.files.extend(files);
        Ok(())
    }

    /// Adds the rows that the `rounds` replace to `replaced`, and their files to the index.
    fn apply(
        &mut self,
        log: &dyn TableLog<F>,
        rounds: &[&Round<F>],
        replaced: &mut BTreeMap<u32, Positions>,
    ) -> Result<()> {
        let mut numbered = Vec::new();
        for round in rounds {
            numbered.push((*round, Vec::from_iter(round.files.iter().map(|_| self.new_number()))));
        }
        let rows: u64 = rounds.iter().flat_map(|round| &round.files).map(F::rows).sum();
        let read = |(round, numbers): &(&Round<F>, Vec<u32>)| self.read_round(log, round, numbers);
        let read = map_on_threads("read keys", self.index.threads_for(rows as usize), &numbered, read)?;
        let (lists, files): (Vec<_>, Vec<_>) = read.into_iter().unzip();

        for (file, rows) in self.index.replace(&lists)? {
            *replaced.entry(file).or_default() |= rows;
        }
        self.files.extend(files.into_iter().flatten());
        self.merge_index()
    }

    /// The entries of `round`, and its files with their `numbers`.
    fn read_round(
        &self,
        log: &dyn TableLog<F>,
        round: &Round<F>,
        numbers: &[u32],
    ) -> Result<(ByRange, NumberedFiles<F>)> {
        let mut list = self.index.new_list();
        let mut files = Vec::new();
        for (file, number) in round.files.iter().zip(numbers) {
            let rows = read_entries(log, file, &self.key, *number, |more| {
                more.into_iter().for_each(|entry| list.push(entry));
                Ok(())
            })?;
            files.push((*number, IndexedFile { file: file.clone(), rows, deleted: Positions::new() }));
        }
        for key in round.read_deleted_keys(log.layout().as_ref())? {
            list.push(Entry { key, file: DELETION, row: 0 });
        }
        Ok((list, files))
    }

    fn merge_index(&mut self) -> Result<()> {
        // a hash map of plain bitmaps, since the merge looks up every entry; most merges meet only the newest files
        let bitmaps: foldhash::HashMap<u32, (&IndexedFile<F>, OnceLock<BooleanBuffer>)> =
            self.files.iter().map(|(number, file)| (*number, (file, OnceLock::new()))).collect();
        self.index.merge(|number| {
            let (file, bitmap) = bitmaps.get(&number)?;
            Some(bitmap.get_or_init(|| PositionCursor::new(&file.deleted).advance(file.rows as usize)))
        })
    }

    /// A number that no entry has, not even one of a file that could not be read to its end.
    fn new_number(&mut self) -> u32 {
        self.next_number += 1;
        self.next_number - 1
    }
}

/// Gives `take` the entries of all rows of `file`, which has `number`. Returns how many there are.
fn read_entries<F: DataFile>(
    log: &dyn TableLog<F>,
    file: &F,
    key: &SchemaRef,
    number: u32,
    mut take: impl FnMut(Vec<Entry>) -> Result<()>,
) -> Result<u64> {
    let mut rows = 0_u32;
    let read = log.read(file, key, &mut |batch| {
        let first = rows;
        rows = rows
            .checked_add(batch.num_rows() as u32)
            .ok_or_else(|| Error::invalid("it has more than 4 billion rows"))?;
        take((first..rows).zip(keys_of(&batch)?).map(|(row, key)| Entry { key, file: number, row }).collect())
    });
    read.map_err(|error| error.within(format!("file \"{}\"", file.path())))?;
    Ok(rows.into())
}
