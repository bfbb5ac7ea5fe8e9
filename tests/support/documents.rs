//! Finds the repository's Markdown pages.

use std::fs;
use std::path::{Path, PathBuf};

pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Pages for contributors, which lie beside what they describe.
const BESIDE_CODE: [&str; 3] = ["benches/README.md", "tests/program/faults/README.md", "tools/drill/README.md"];

/// The pages at the top of the repository, all those of docs/, and those [`BESIDE_CODE`].
pub fn pages() -> Vec<PathBuf> {
    let top = entries(root()).into_iter().filter(|path| is_page(path));
    top.chain(pages_in("docs")).chain(BESIDE_CODE.map(|page| root().join(page))).collect()
}

/// The pages in `folder` and below it. Panics if there are none: a test of no pages would pass.
pub fn pages_in(folder: &str) -> Vec<PathBuf> {
    let mut pages = Vec::new();
    let mut pending = vec![root().join(folder)];
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(entries(&path));
        } else if is_page(&path) {
            pages.push(path);
        }
    }
    assert!(!pages.is_empty(), "there is no page in {folder}");
    pages.sort();
    pages
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("the folder is in the repository");
    entries.map(|entry| entry.expect("the folder can be read").path()).collect()
}

fn is_page(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}
