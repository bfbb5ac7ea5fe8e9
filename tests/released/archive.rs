//! The archives that the scripts in tests/released write: where they are, how one is moved to this machine, and the rows in it.
#![allow(dead_code)] // each test program uses its part

use highwater_checkpoint::seal::checksum;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;
use tempfile::TempDir;

/// `tests/released`, which has a subfolder for each release.
pub fn releases() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released")
}

/// The entries of `folder` by name; none if it is missing.
pub fn list(folder: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> =
        fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

pub fn name_of(path: &Path) -> &str {
    path.file_name().unwrap().to_str().unwrap()
}

pub fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The names of the releases' folders, the oldest first.
pub fn release_names() -> impl Iterator<Item = &'static str> {
    include_str!("releases.txt").lines()
}

/// The file or folder `path` of each release that has one, the oldest first.
pub fn of_each_release(path: &str) -> Vec<PathBuf> {
    let paths = release_names().map(|release| releases().join(release).join(path));
    let found: Vec<PathBuf> = paths.filter(|path| path.exists()).collect();
    assert!(!found.is_empty(), "no release has {path}");
    found
}

pub fn unpack(archive: &Path) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let status = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(folder.path()).status().unwrap();
    assert!(status.success(), "{}", archive.display());
    folder
}

/// The rows of the tables of JSON lines below `out`, each as `COPIES TABLE ROW`; changes are added up.
/// The rows of a table called `sorted_…` have their place, too.
pub fn written_rows(out: &Path) -> BTreeSet<String> {
    let mut rows: BTreeMap<String, i64> = BTreeMap::new();
    for table in list(out) {
        let name = name_of(&table);
        let mut parts = list(&table);
        parts.retain(|part| name_of(part).starts_with("part-"));
        // part-0-9 comes before part-0-10
        parts.sort_by_key(|part| name_of(part).len());
        let text: String = parts.iter().map(|part| read(part)).collect();
        for (place, line) in text.lines().enumerate() {
            let record: Value = serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
            let label = if name.starts_with("sorted_") { format!("{name} #{place}") } else { name.to_owned() };
            let changes = match record.get("op") {
                Some(_) => vec![(&record["before"], -1), (&record["after"], 1)],
                None => vec![(&record, 1)],
            };
            for (row, weight) in changes.into_iter().filter(|(row, _)| !row.is_null()) {
                *rows.entry(format!("{label} {row}")).or_default() += weight;
            }
        }
    }
    rows.into_iter().filter(|(_, copies)| *copies != 0).map(|(row, copies)| format!("{copies} {row}")).collect()
}

#[track_caller]
pub fn assert_same_rows(found: &BTreeSet<String>, wanted: &BTreeSet<String>, what: &str) {
    let missing: Vec<&String> = wanted.difference(found).take(5).collect();
    let surplus: Vec<&String> = found.difference(wanted).take(5).collect();
    assert!(missing.is_empty() && surplus.is_empty(), "{what}: missing {missing:#?}, surplus {surplus:#?}");
}

/// Replaces the text `old` by `new` in all logs, manifests and reservations of `store`, and renews their checksums.
///
/// A store names things that no archive can bring along: an inode, a folder, the LSN of a commit. The script that made the archive asked
/// the system for `old`, and the test asks it in the same way for `new`. So a run goes on only if it gives the value the meaning that
/// the release gave it. All other bytes stay.
pub fn relocate(store: &Path, old: &str, new: &str) {
    let mut is_named = false;
    for pipeline in list(store) {
        for path in list(&pipeline.join("log")) {
            let mut record = read(&path);
            is_named |= record.contains(old);
            let parsed: Value = serde_json::from_str(&record).unwrap();
            if let Some(manifest) = parsed["record"]["manifest"].as_str().map(|name| pipeline.join(name)) {
                let before = read(&manifest);
                is_named |= before.contains(old);
                let after = reseal(&before.replace(old, new));
                let reference = |text: &str| format!("{}\",\"bytes\":{}", checksum(text.as_bytes()), text.len());
                record = record.replace(&reference(&before), &reference(&after));
                fs::write(manifest, after).unwrap();
            }
            let (before, after) = (read(&path), reseal(&record.replace(old, new)));
            // A truncated log lists the checksums of the records that it has kept.
            for boundary in list(&pipeline.join("gc")) {
                let renewed = read(&boundary).replace(&checksum(before.as_bytes()), &checksum(after.as_bytes()));
                fs::write(boundary, reseal(&renewed)).unwrap();
            }
            fs::write(path, after).unwrap();
        }
        // a reservation is named after its checksum
        for path in list(&pipeline.join("reservations")) {
            let before = read(&path);
            is_named |= before.contains(old);
            let after = reseal(&before.replace(old, new));
            fs::remove_file(&path).unwrap();
            fs::write(path.with_file_name(format!("{:.16}.json", checksum(after.as_bytes()))), after).unwrap();
        }
        for manifest in list(&pipeline.join("savepoints")).iter().map(|savepoint| savepoint.join("manifest.json")) {
            fs::write(&manifest, reseal(&read(&manifest).replace(old, new))).unwrap();
        }
    }
    assert!(is_named, "{} does not name {old}", store.display());
}

/// Renews the checksum with which a record or a manifest begins.
fn reseal(text: &str) -> String {
    let (_, rest) = text.split_once(',').unwrap();
    format!("{{\"blake3\":\"{}\",{rest}", checksum(rest.as_bytes()))
}

/// Tells the store in `folder` where it is now, and the inode and the time of creation that each file of identities.txt has here.
pub fn relocate_files(folder: &Path) {
    if let Ok(old) = fs::read_to_string(folder.join("folder.txt")) {
        relocate(&folder.join("store"), old.trim(), folder.canonicalize().unwrap().to_str().unwrap());
    }
    for line in read(&folder.join("identities.txt")).lines() {
        let (file, old) = line.split_once(' ').unwrap();
        let metadata = fs::metadata(folder.join(file)).unwrap();
        let created = metadata.created().map_or(0, |time| time.duration_since(UNIX_EPOCH).unwrap().as_nanos());
        relocate(&folder.join("store"), &format!("#{old}"), &format!("#{}-{created}", metadata.ino()));
    }
}
