//! Chooses small files, and files with many deleted rows, to be written again.
//!
//! A file is merged only with files that are together as large as it is. So a row is rewritten a few times on its way into a large file,
//! however many commits there are. A partition that is no longer written has its small files merged regardless.

use super::DataFile;
use std::collections::BTreeMap;

/// Number of small files that are worth a merge in a partition that is being written.
const FILES_MIN: usize = 8;
/// Files below this size count as equally large.
const TINY_BYTES: u64 = 1 << 20;
/// The share of deleted rows at which a large file is rewritten, in percent.
const DELETED_PERCENT: u64 = 30;
/// The largest file that a commit merges. Old copies of larger ones would take far more room than the log saves.
const IN_COMMIT_BYTES_MAX: u64 = 16 << 10;
const SCATTERED_PARTITIONS_MIN: usize = 16;

/// Groups of `files`, each of which is to become one file of at most `target` bytes.
pub fn choose<F: DataFile>(files: Vec<F>, target: u64, is_settled: impl Fn(&str) -> bool) -> Vec<Vec<F>> {
    let mut partitions: BTreeMap<String, Vec<F>> = BTreeMap::new();
    for file in files {
        partitions.entry(file.partition()).or_default().push(file);
    }
    let mut groups = Vec::new();
    for (partition, mut files) in partitions {
        let is_settled = is_settled(&partition);
        files.sort_by_key(live_bytes);
        let sizes: Vec<u64> = files.iter().map(live_bytes).take_while(|size| *size < target / 4).collect();
        let mut files = files.into_iter();
        let mut rest = sizes.as_slice();
        while let Some(count) = merged_count(rest, target, is_settled) {
            groups.push(files.by_ref().take(count).collect());
            rest = &rest[count..];
        }
        // a small one is soon merged anyway
        let is_wasteful = |file: &F| is_sparse(file) && (is_settled || file.size() >= TINY_BYTES);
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
fn merged_count(sizes: &[u64], target: u64, is_settled: bool) -> Option<usize> {
    let mut smaller = 0;
    let mut best = None;
    for (count, size) in (1..).zip(sizes) {
        let total = smaller + size;
        if total > target {
            break;
        }
        let is_balanced = *size <= smaller.max(TINY_BYTES);
        let is_enough = count >= FILES_MIN || total >= target / 4 * 3;
        if count > 1 && (is_settled || (is_balanced && is_enough)) {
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

    #[test]
    fn a_month_of_commits_leaves_few_files_and_rewrites_each_byte_a_few_times() {
        let target = 128 << 20;
        for size in [200 << 10, 3 << 20, 20 << 20, 60 << 20] {
            let (mut small, mut rewritten, mut most) = (Vec::new(), 0, 0);
            for _ in 0..43_200 {
                small.push(size);
                small.retain(|size| *size < target / 4);
                small.sort_unstable();
                most = most.max(small.len());
                if let Some(count) = merged_count(&small, target, false) {
                    let merged = small.drain(..count).sum();
                    small.push(merged);
                    rewritten += merged;
                }
            }
            assert!(most <= 2 * FILES_MIN && rewritten <= 5 * 43_200 * size, "{size}: {most} files, {rewritten} bytes");
        }
    }
}
