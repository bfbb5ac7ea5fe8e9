//! Finds the files that `path` names: one, those that match a glob, or all below a directory.

use super::unreadable;
use crate::storage::{Location, Object};
use highwater_core::access;
use highwater_core::error::{Error, Result};
use std::os::unix::fs::FileTypeExt;
use std::path::{Component, Path, PathBuf};

/// Prefixes of the files that Spark, Hive and similar systems write next to the data of a directory.
const METADATA_PREFIXES: [&str; 10] = [
    "_SUCCESS",
    "_temporary",
    "_tmp.",
    "_task_tmp.",
    "_metadata",
    "_common_metadata",
    "_committed_",
    "_started_",
    "_spark_metadata",
    "_delta_log",
];

/// A first number of this size in the name of a part is taken for a year, a date or a time.
const SHARDS_MAX: u64 = 1024;

/// Digits of the longest number in a name that is sorted by its value.
const DIGITS_MAX: usize = 20;

/// The files, sorted; there may be none. Those that are `known` have been checked against the access policy before.
pub(super) fn files(path: &str, known: impl Fn(&Path) -> bool) -> Result<Vec<PathBuf>> {
    access::check_file(path.as_ref())?;
    let files = matching(path)?;
    for file in files.iter().filter(|file| !known(file)) {
        // a link may lead out of the directory
        access::check_file(file)?;
        if access::is_read_only() && file.metadata().is_ok_and(|found| found.file_type().is_fifo()) {
            return Err(Error::invalid(format!(
                "'{}' is a pipe, from which a preview would take rows away",
                file.display()
            ))
            .help("declare its columns and submit the pipeline, or preview a file with some of its rows"));
        }
    }
    Ok(files)
}

fn matching(path: &str) -> Result<Vec<PathBuf>> {
    // Flink's path is a file or a directory: it is translated with a slash at its end
    let path = path.strip_suffix('/').filter(|path| Path::new(path).is_file()).unwrap_or(path);
    let literal = Path::new(path);
    let below = path.ends_with('/') && literal.is_dir();
    if !below && (literal.exists() || !has_wildcard(path)) {
        return Ok(vec![literal.to_path_buf()]);
    }
    let pattern = match below {
        true => format!("{}**/*", glob::Pattern::escape(path)),
        false => path.to_owned(),
    };
    // files that do not have their final name yet are hidden
    let visible = glob::MatchOptions { require_literal_leading_dot: true, ..glob::MatchOptions::new() };
    let found = glob::glob_with(&pattern, visible)
        .map_err(|error| Error::invalid(format!("option 'path': '{path}' is not a glob: {}", error.msg)))?;
    let (fixed, includes_metadata) = match below {
        true => (parts(literal).count(), false),
        false => {
            let fixed = parts(literal).take_while(|part| !has_wildcard(part)).count();
            (fixed, parts(literal).skip(fixed).any(|part| part.starts_with('_')))
        }
    };
    let mut files = Vec::new();
    for entry in found {
        let path = entry.map_err(|error| unreadable(error.path(), error.error()))?;
        if !path.is_dir() && (includes_metadata || !parts(&path).skip(fixed).any(|part| is_metadata(&part))) {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

/// The objects that `location` names, sorted; there may be none. Listings skip empty objects, which often stand for directories.
pub(super) fn objects(location: &Location) -> Result<Vec<Object>> {
    let (storage, key) = (location.connect()?, location.key.as_str());
    let (directory, pattern) = match key.find(['*', '?', '[']) {
        Some(wildcard) => {
            let (directory, pattern) = key.split_at(key[..wildcard].rfind('/').map_or(0, |slash| slash + 1));
            (directory.to_owned(), if pattern.ends_with('/') { format!("{pattern}**/*") } else { pattern.to_owned() })
        }
        None => (location.directory(), "**/*".to_owned()),
    };
    let is_file = !has_wildcard(key) && !key.is_empty() && !key.ends_with('/');
    if is_file && let Some(object) = storage.head(key)?.filter(|object| object.size > 0) {
        return Ok(vec![object]);
    }
    let mut objects = storage.list(&directory, None)?;
    if objects.is_empty() && !has_wildcard(key) && !key.is_empty() {
        // Flink's path is a file or a directory: it is translated with a slash at its end
        return Ok(storage.head(key)?.filter(|object| is_file || object.size > 0).into_iter().collect());
    }
    let matches = matcher(&pattern)?;
    objects.retain(|object| object.size > 0 && object.key.strip_prefix(&directory).is_some_and(&matches));
    Ok(objects)
}

/// Reorders sorted `files` so that numbers in their names count by value: `part-9` comes before `part-10`. Names of equal length
/// stay as they are, because their numbers are padded, and may be hexadecimal. The parts that a sink has written go by their numbers
/// before their shards, because a key moves to another shard when the number of workers changes. They come after the parts of other
/// writers, which they are taken to have been appended to.
pub(super) fn sort_by_numbers<T>(files: &mut [T], name: impl Fn(&T) -> &str) {
    sort_names(files, &name);
    let directory = |file: &T| name(file).rsplit_once('/').map(|(directory, _)| directory.to_owned());
    for together in files.chunk_by_mut(|a, b| directory(a) == directory(b)) {
        if together.iter().all(|file| name(file).rsplit('/').next().is_some_and(|name| name.starts_with("part-"))) {
            together.sort_by_key(|file| part_number(name(file)));
        }
    }
}

/// The second number of a file that is named as by a sink: `part-<shard>-<number>…`, without leading zeros. Other writers put dates there.
pub(super) fn part_number(path: &str) -> Option<u64> {
    let unpadded = |text: &str| text.parse().ok().filter(|number: &u64| number.to_string() == text);
    let mut numbers = path.rsplit('/').next()?.strip_prefix("part-")?.split(['-', '.']).map(unpadded);
    numbers.next()?.filter(|shard| *shard < SHARDS_MAX).and(numbers.next()?)
}

fn sort_names<T>(files: &mut [T], name: impl Fn(&T) -> &str) {
    if files.windows(2).all(|pair| name(&pair[0]).len() == name(&pair[1]).len()) {
        return;
    }
    files.sort_by_cached_key(|file| {
        let mut padded = Vec::new();
        for run in name(file).as_bytes().chunk_by(|a, b| a.is_ascii_digit() && b.is_ascii_digit()) {
            let zeros = if run[0].is_ascii_digit() { DIGITS_MAX.saturating_sub(run.len()) } else { 0 };
            padded.extend(std::iter::repeat_n(b'0', zeros).chain(run.iter().copied()));
        }
        padded
    });
}

/// True if `file` is `path`, lies below it, or matches it as a glob. Neither need exist.
pub(super) fn covers(path: &str, file: &str) -> bool {
    let [path, file] = [path, file].map(|text| PathBuf::from_iter(parts(Path::new(text))));
    let by_folder = glob::MatchOptions { require_literal_separator: true, ..glob::MatchOptions::new() };
    let matches = |glob: glob::Pattern| file.ancestors().any(|above| glob.matches_path_with(above, by_folder));
    file.starts_with(&path) || glob::Pattern::new(&path.to_string_lossy()).is_ok_and(matches)
}

/// As [`covers`], but also compares both as absolute paths with symbolic links resolved.
pub(super) fn covers_resolved(path: &str, file: &str) -> bool {
    covers(path, file) || resolved(path).zip(resolved(file)).is_some_and(|(path, file)| covers(&path, &file))
}

/// `path` made absolute, with symbolic links resolved.
pub(super) fn resolved(path: &str) -> Option<String> {
    access::resolve(Path::new(path)).ok()?.into_os_string().into_string().ok()
}

/// A test for the names of data files that match the glob `pattern`.
fn matcher(pattern: &str) -> Result<impl Fn(&str) -> bool> {
    let glob = glob::Pattern::new(pattern)
        .map_err(|error| Error::invalid(format!("option 'path': '{pattern}' is not a glob: {}", error.msg)))?;
    let visible =
        glob::MatchOptions { require_literal_leading_dot: true, require_literal_separator: true, case_sensitive: true };
    let includes_metadata = pattern.split('/').any(|part| part.starts_with('_'));
    Ok(move |name: &str| {
        let is_data = !name.split('/').any(is_metadata);
        // `._COPYING_` marks an unfinished upload of `hdfs dfs -put`
        glob.matches_with(name, visible) && (includes_metadata || is_data) && !name.ends_with("._COPYING_")
    })
}

/// True if the file or directory `name` holds no data. One with `=` is a partition, whatever its column is called.
fn is_metadata(name: &str) -> bool {
    !name.contains('=') && METADATA_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// The kind and the connector of the lake table that has `path` among its data files, if there is one. `list` gives the names in a
/// directory.
pub(super) fn lake_around(path: &str, list: impl Fn(&str) -> Vec<String>) -> Option<(&'static str, &'static str)> {
    let fixed = path.split(['*', '?', '[']).next().unwrap_or_default();
    let mut directories = Vec::from_iter(fixed.split_inclusive('/').filter(|name| name.ends_with('/')));
    while directories.pop_if(|name| name.contains('=')).is_some() {}
    if !list(&format!("{}_delta_log/", directories.concat())).is_empty() {
        return Some(("a Delta", "delta"));
    }
    directories.pop_if(|name| *name == "data/");
    let metadata = list(&format!("{}metadata/", directories.concat()));
    let has = |ending: &str| metadata.iter().any(|name| name.ends_with(ending));
    (has(".metadata.json") && has(".avro")).then_some(("an Iceberg", "iceberg"))
}

/// True if `path` can name more than one file.
pub(super) fn has_wildcard(path: &str) -> bool {
    path.contains(['*', '?', '['])
}

/// The names in `path`, without a leading `.`, which a pattern may have but the paths that it finds do not.
fn parts(path: &Path) -> impl Iterator<Item = String> {
    let named = path.components().filter(|part| !matches!(part, Component::CurDir));
    named.map(|part| part.as_os_str().to_string_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_covers_the_files_that_it_would_find() {
        for (path, file, expected) in [
            ("in.json", "./in.json", true),
            ("./in/", "in/day=1/a.json", true),
            ("/in/*.json", "/in/a.json", true),
            ("in/**/*.json", "in/a/b/c.json", true),
            ("in/2026-*/", "in/2026-12/a.json", true),
            ("in[1]/", "in[1]/a.json", true),
            ("in/", "input/a.json", false),
            ("in/*.json", "in/a/b.json", false),
            ("in/*.json", "in/a.csv", false),
            ("/in/", "in/a.json", false),
        ] {
            assert_eq!(covers(path, file), expected, "{path} {file}");
        }
    }

    #[test]
    fn numbers_in_names_count_by_value() {
        for expected in [
            &["p-0-9", "p-0-10", "p-1-2", "snapshot", "updates"][..],
            &["0a", "10", "9f"],
            &["d/part-0-12.a", "d/part-1-12.a", "d/part-0-24.a"],
            &["part-20260301-0.a", "part-20260301-1.a", "part-20260302-0.a"],
            &["part-00000-6c1-c000.a", "part-fc1-0-0.a", "part-1-1.a", "part-0-2.a"],
            &["part-2026-12-31.a", "part-2027-01-01.a"],
            &["part-0001-0.a", "part-0001-1.a", "part-0002-0.a"],
        ] {
            let mut names = expected.to_vec();
            names.sort_unstable();
            sort_by_numbers(&mut names, |name| name);
            assert_eq!(names, expected);
        }
    }
}
