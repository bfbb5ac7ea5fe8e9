//! Promises to those who use the first release, commit 7cd9b95: what they wrote keeps working, and what it stored opens, whole.
//!
//! tests/released/7cd9b95 has the documents, examples and pipelines of that release as they were, its command line, and stores that it wrote.
//! `tests/released/make.sh PROGRAM VERSION` adds those of a later one: each version of a stored format brings its own.

pub mod archive;
mod stores;

use crate::readme::{Block, blocks, check, is_like, run, split_commands, workplace};
use archive::releases;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

// Rust that the release's documents show. That it compiles is the test; what the parts do is tested where they are.
#[allow(dead_code)]
#[path = "released/7cd9b95/examples/builder.rs"]
mod builder;
#[allow(dead_code)]
#[path = "released/7cd9b95/examples/embedding.rs"]
mod embedding;
#[allow(dead_code)]
#[path = "released/7cd9b95/examples/extensions/main.rs"]
mod extensions;
#[allow(dead_code)]
#[path = "released/7cd9b95/examples/views.rs"]
mod views;

const HIGHWATER: &str = env!("CARGO_BIN_EXE_highwater");

fn first() -> PathBuf {
    releases().join("7cd9b95")
}

fn files(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let paths = entries.map(|entry| entry.unwrap().path());
    let mut found: Vec<PathBuf> = paths.filter(|path| path.extension().is_some_and(|end| end == extension)).collect();
    found.sort();
    assert!(!found.is_empty(), "{}: there is no .{extension} file", folder.display());
    found
}

#[test]
fn definitions_in_released_documents_are_still_accepted() {
    let mut wrong = Vec::new();
    let mut checked = 0;
    for page in files(&first().join("docs"), "md").into_iter().chain([first().join("README.md")]) {
        let folder = workplace(&first());
        let mut parts = String::new();
        for Block { place, info, text } in blocks(&page) {
            let (code, said) = match info.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
                ["sql", "part"] => {
                    parts.push_str(&text);
                    continue;
                }
                ["sql", "test", file] => {
                    fs::write(folder.path().join(file), text).unwrap();
                    run(&format!("highwater test {file}"), folder.path())
                }
                // what was refused may be taken by now
                ["sql" | "yaml", "refused"] | ["sql", "test", ..] => continue,
                ["sql"] => check(&text, "pipeline.sql", folder.path()),
                ["sql" | "yaml", file] => check(&text, file, folder.path()),
                ["json", file] => {
                    fs::write(folder.path().join(file), text).unwrap();
                    continue;
                }
                ["console"] => {
                    for (command, expected) in split_commands(&text) {
                        let (code, printed) = run(command, folder.path());
                        // the rows of a pipeline are promised, the words of an explanation are not
                        let same = !command.contains("highwater run")
                            || is_like(&printed.lines().collect::<Vec<_>>(), &expected);
                        // `timeout` says with a code of its own that it ended the pipeline, as the document wants it
                        let ended = code == 0 || code == 124 && command.starts_with("timeout ");
                        if !ended && !expected.iter().any(|line| line.starts_with("error")) || !same {
                            wrong.push(format!("{place}: `{command}` printed\n{printed}"));
                        }
                    }
                    continue;
                }
                _ => continue,
            };
            checked += 1;
            if code != 0 {
                wrong.push(format!("{place}: {said}"));
            }
        }
        if !parts.is_empty() {
            let (code, said) = check(&parts, "parts.sql", folder.path());
            if code != 0 {
                wrong.push(format!("{}: its parts together: {said}", page.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
    assert!(checked > 15, "{checked} definitions were found");
}

#[test]
fn released_pipelines_are_still_accepted() {
    for folder in ["pipelines", "pipelines/nexmark"] {
        let folder = first().join(folder);
        let yaml = fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path());
        let yaml = yaml.filter(|path| path.extension().is_some_and(|end| end == "yaml"));
        for path in files(&folder, "sql").into_iter().chain(yaml) {
            let (code, said) = run(&format!("highwater check '{}'", path.display()), &first());
            assert_eq!(code, 0, "{}: {said}", path.display());
        }
    }
    for path in files(&first().join("pipelines/tests"), "sql") {
        let (code, said) = run(&format!("highwater test '{}'", path.display()), &first());
        assert_eq!(code, 0, "{}: {said}", path.display());
    }
}

/// The rows of the tables of a page whose first cell is code: that cell, and the others.
fn table_rows(page: &Path) -> BTreeMap<String, Vec<String>> {
    let text = fs::read_to_string(page).unwrap();
    let cells = |line: &str| line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect::<Vec<_>>();
    let rows = text.lines().filter(|line| line.starts_with("| `")).map(cells);
    rows.map(|mut cells| (cells.remove(0), cells)).collect()
}

/// The current documents list every option, setting and metric: tests/options.rs and tests/metrics.rs hold them to the program.
#[test]
fn options_settings_and_metrics_keep_their_names_and_defaults() {
    let now = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
    for page in ["connectors.md", "sql.md", "metrics.md"] {
        let (old, new) = (table_rows(&first().join("docs").join(page)), table_rows(&now.join(page)));
        let text = fs::read_to_string(now.join(page)).unwrap();
        assert!(old.len() > 15, "{page}: only {} rows were found", old.len());
        for (name, cells) in old {
            let Some(found) = new.get(&name) else {
                assert!(text.contains(&name), "{page}: {name} is gone; a renamed thing keeps its old name beside it");
                continue;
            };
            // option, takes, default, meaning
            if let [_, default, _] = cells.as_slice()
                && default.starts_with('`')
            {
                assert_eq!(&found[1], default, "{page}: the default of {name}");
            }
        }
    }
}

/// A line of `commands.txt` is a call that the release understood; with `--help` behind it nothing is run, but all of it is read.
#[test]
fn the_released_command_line_is_still_understood() {
    let calls = fs::read_to_string(first().join("commands.txt")).unwrap();
    let mut wrong = Vec::new();
    for call in calls.lines() {
        let output = Command::new(HIGHWATER).args(call.split_whitespace()).arg("--help").output().unwrap();
        if !output.status.success() {
            wrong.push(format!("highwater {call}: {}", String::from_utf8_lossy(&output.stderr)));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(calls.lines().count() > 60);
}
