//! The stored and exchanged formats as the last release reads them, because its nodes share a store with ours during a rolling upgrade.
//!
//! A release's formats.txt has a line `TYPE MEMBER VALUE` for each part of a format:
//!
//! | member | meaning |
//! |---|---|
//! | `.name`, `.name?` | a field that is required, or may be absent |
//! | `\|name` | a variant, whose own members are those of `TYPE::name` |
//! | `#tag` | the field that names the variant |
//! | `..` | a type that is flattened into this one, or stands for it |
//! | `()` | the types of a tuple |
//! | `=name` | a constant, such as a version |

mod declarations;
pub mod reader;

use super::archive::{read, release_names, releases};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const ADVICE: &str = "\
A node of the last release fails on an unknown variant or version, or without a required field, and it drops an unknown field.
Undo the change, or add its line to tests/released/format_changes.txt, after one of these words:
  ignored   a new field that such a node may drop
  guarded   written only once all nodes can read it: compare the versions in State::nodes first
  removed   a line of the release that is gone, although such a node still gets what it needs";

/// The description of the last release's formats.
fn frozen_path() -> PathBuf {
    releases().join(release_names().last().unwrap()).join("formats.txt")
}

/// The lines that format_changes.txt lists after `word`.
fn listed_changes(word: &str) -> BTreeSet<&'static str> {
    include_str!("format_changes.txt").lines().filter_map(|line| line.strip_prefix(word)?.strip_prefix(' ')).collect()
}

/// `HIGHWATER_FREEZE=CHECKOUT` first writes formats.txt from the sources of the last release.
#[test]
fn each_change_of_a_stored_format_says_how_the_last_release_copes() {
    if let Ok(checkout) = std::env::var("HIGHWATER_FREEZE") {
        std::fs::write(frozen_path(), declarations::describe(Path::new(&checkout)).join("\n") + "\n").unwrap();
    }
    let frozen = read(&frozen_path());
    let frozen: BTreeSet<&str> = frozen.lines().collect();
    let current = declarations::describe(Path::new(env!("CARGO_MANIFEST_DIR")));
    let current: BTreeSet<&str> = current.iter().map(String::as_str).collect();

    let ignored = listed_changes("ignored");
    let is_field = |line: &&str| line.split(' ').nth(1).is_some_and(|member| member.starts_with('.'));
    assert!(ignored.iter().all(is_field), "only a field can be ignored: {ignored:#?}");

    let added = &ignored | &listed_changes("guarded");
    let declared = &(&frozen - &listed_changes("removed")) | &added;
    let new = Vec::from_iter(current.difference(&declared).map(|line| format!("new:  {line}\n"))).concat();
    let gone = Vec::from_iter(declared.difference(&current).map(|line| format!("gone: {line}\n"))).concat();
    assert!(new.is_empty() && gone.is_empty(), "stored formats have changed:\n{new}{gone}\n{ADVICE}");
}
