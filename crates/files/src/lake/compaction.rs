//! Chooses small files, and files with many deleted rows, to be written again.
//!
//! A file is merged only with files that are together as large as it is. So a row is rewritten a few times on its way into a large file,
//! however many commits there are. A partition that is no longer written has its small files merged regardless.
//!
//! Many writers add enough files for a merge with every commit. A busy partition therefore [waits](Activity) for as many commits as it would
//! with one writer.

use super::DataFile;
use std::collections::BTreeMap;
use std::time::Duration;

/// Number of small files that are worth a merge in a partition that is being written.
const FILES_MIN: usize = 8;
/// Files below this size count as equally large.
const TINY_BYTES: u64 = 1 << 20;
/// The share of deleted rows at which a large file is rewritten, in percent.
const DELETED_PERCENT: u64 = 30;
/// The largest file that a commit merges. Old copies of larger ones would take far more room than the log saves.
const IN_COMMIT_BYTES_MAX: u64 = 16 << 10;
const SCATTERED_PARTITIONS_MIN: usize = 16;
/// New files up to this size in all are merged without waiting for further commits. That costs less than a commit does.
const QUIET_BYTES_MAX: u64 = 256 << 10;

/// How soon the small files of a partition are merged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// Only if they make a large file.
    Waiting,
    /// If there are enough of them.
    Normal,
    /// In any case.
    Settled,
}

/// The files that a partition has got since its last merge.
#[derive(Default)]
pub struct Activity {
    /// When it last got one.
    pub written_at: Duration,
    /// For each shard, the number of its commits that had some.
    commits: BTreeMap<usize, usize>,
    bytes: u64,
}

impl Activity {
    /// Counts a commit at time `now`, in which `shard` has added so many `bytes`.
    pub fn on_commit(&mut self, shard: usize, bytes: u64, now: Duration) {
        *self.commits.entry(shard).or_default() += 1;
        self.bytes += bytes;
        self.written_at = now;
    }

    /// Begins to count anew.
    pub fn on_merge(&mut self) {
        self.commits.clear();
        self.bytes = 0;
    }

    pub fn urgency(&self) -> Urgency {
        let is_shared = self.commits.len() > 1 && self.bytes > QUIET_BYTES_MAX;
        if is_shared && self.commits.values().all(|commits| *commits < FILES_MIN) {
            Urgency::Waiting
        } else {
            Urgency::Normal
        }
    }
}

/// Groups of `files`, each of which is to become one file of at most `target` bytes. `urgency` is that of a partition.
pub fn choose<F: DataFile>(files: Vec<F>, target: u64, urgency: impl Fn(&str) -> Urgency) -> Vec<Vec<F>> {
    let mut partitions: BTreeMap<String, Vec<F>> = BTreeMap::new();
    for file in files {
        partitions.entry(file.partition()).or_default().push(file);
    }
    let mut groups = Vec::new();
    for (partition, mut files) in partitions {
        let urgency = urgency(&partition);
        files.sort_by_key(live_bytes);
        let sizes: Vec<u64> = files.iter().map(live_bytes).take_while(|size| *size < target / 4).collect();
        let mut files = files.into_iter();
        let mut rest = sizes.as_slice();
        while let Some(count) = merged_count(rest, target, urgency) {
            groups.push(files.by_ref().take(count).collect());
            rest = &rest[count..];
        }
        // a small one is soon merged anyway
        let is_wasteful = |file: &F| is_sparse(file) && (urgency == Urgency::Settled || file.size() >= TINY_BYTES);
        groups.extend(files.filter(|file| is_wasteful(file) || file.has_unsafe_path()).map(|file| vec![file]));
    }
    groups
}

/// True if so many rows of `file` are deleted that it is worth rewriting.
pub fn is_sparse<F: DataFile>(file: &F) -> bool {
    file.deleted_count() > 0 && file.deleted_count() * 100 >= file.rows() * DELETED_PERCENT
}

/// Groups of the numbered files that one commit adds or deletes rows of. The commit itself merges each group into one file.
///
/// Otherwise a changed row costs four entries in the log: two for the deletes of its old file, and two to add its new file and to
/// compact it later. Merging costs two, which matters if the commit is scattered over many partitions.
pub fn choose_in_commit<'a, F: DataFile>(touched: impl Iterator<Item = (u32, &'a F)>) -> Vec<Vec<u32>> {
    let mut partitions: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    for (number, file) in touched.filter(|(_, file)| file.size() <= IN_COMMIT_BYTES_MAX) {
        partitions.entry(file.partition()).or_default().push(number);
    }
    let groups: Vec<_> = partitions.into_values().filter(|numbers| numbers.len() > 1).collect();
    if groups.len() >= SCATTERED_PARTITIONS_MIN { groups } else { Vec::new() }
}

/// The number of files to merge, from the start of these ascending `sizes`.
fn merged_count(sizes: &[u64], target: u64, urgency: Urgency) -> Option<usize> {
    let mut smaller = 0;
    let mut best = None;
    for (count, size) in (1..).zip(sizes) {
        let total = smaller + size;
        if total > target {
            break;
        }
        let is_balanced = *size <= smaller.max(TINY_BYTES);
        let is_enough = (count >= FILES_MIN && urgency != Urgency::Waiting) || total >= target / 4 * 3;
        if count > 1 && (urgency == Urgency::Settled || (is_balanced && is_enough)) {
            best = Some(count);
        }
        smaller = total;
    }
    best
}

/// The estimated size of `file` without its deleted rows.
fn live_bytes<F: DataFile>(file: &F) -> u64 {
    let deleted = u128::from(file.size()) * u128::from(file.deleted_count()) / u128::from(file.rows().max(1));
    file.size().saturating_sub(deleted as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes a month of commits, in which each of `writers` adds a file of `size` bytes. Returns the largest number of small files, the
    /// number of commits that were followed by a merge, and how often a byte was rewritten.
    fn month_of_commits(writers: usize, size: u64) -> (usize, u64, u64) {
        let target = 128 << 20;
        let mut small = Vec::new();
        let mut activity = Activity::default();
        let (mut most, mut merges, mut rewritten) = (0, 0, 0);
        for _ in 0..COMMITS {
            (0..writers).for_each(|shard| activity.on_commit(shard, size, Duration::ZERO));
            small.extend(vec![size; writers]);
            small.retain(|size| *size < target / 4);
            small.sort_unstable();
            most = most.max(small.len());
            let mut merged: Vec<u64> = Vec::new();
            while let Some(count) = merged_count(&small, target, activity.urgency()) {
                merged.push(small.drain(..count).sum());
            }
            if !merged.is_empty() {
                activity.on_merge();
                merges += 1;
            }
            rewritten += merged.iter().sum::<u64>();
            small.extend(merged);
        }
        (most, merges, rewritten.div_ceil(COMMITS * writers as u64 * size))
    }

    const COMMITS: u64 = 43_200;

    #[test]
    fn a_month_of_commits_leaves_few_files_and_rewrites_each_byte_a_few_times() {
        for size in [200 << 10, 3 << 20, 20 << 20, 60 << 20] {
            let (most, _, rewrites) = month_of_commits(1, size);
            assert!(most <= 2 * FILES_MIN && rewrites <= 5, "{size}: {most} files, {rewrites} rewrites");
        }
    }

    #[test]
    fn many_writers_cause_no_more_merges_than_one_unless_their_files_are_tiny() {
        for size in [50 << 10, 500 << 10] {
            let (most, merges, rewrites) = month_of_commits(16, size);
            let (_, merges_of_one, _) = month_of_commits(1, 16 * size);
            assert!(merges <= merges_of_one * 5 / 4, "{size}: {merges} merges against {merges_of_one}");
            assert!(most <= 17 * FILES_MIN && rewrites <= 5, "{size}: {most} files, {rewrites} rewrites");
        }
        let (most, _, _) = month_of_commits(16, 2 << 10);
        assert!(most <= 16 + 2 * FILES_MIN, "{most} files");
    }
}
