//! The definitions and terminal sessions that a release documented, and the pipelines that it came with.
//!
//! Outside a soak, a snippet that the current manual still has is left to the tests of that manual.

use super::archive::{list, release_names, releases};
use crate::docs::readme::{check, workplace};
use crate::support::documents;
use crate::support::snippets::{Block, blocks, is_like, run, split_commands};
use highwater_testkit::is_soak;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

fn pages(release: &str) -> Vec<PathBuf> {
    let folder = releases().join(release);
    let pages = list(&folder.join("docs")).into_iter().chain([folder.join("README.md")]);
    pages.filter(|page| page.exists()).collect()
}

#[test]
fn snippets_of_7cd9b95_still_work() {
    check_release("7cd9b95");
}

#[test]
fn snippets_of_f470350_still_work() {
    check_release("f470350");
}

#[test]
fn snippets_of_a69986a_still_work() {
    check_release("a69986a");
}

#[test]
fn snippets_of_e9f28ac_still_work() {
    check_release("e9f28ac");
}

#[test]
fn snippets_of_8aa5da4_still_work() {
    check_release("8aa5da4");
}

fn check_release(release: &str) {
    let mut tested_elsewhere: Vec<PathBuf> =
        release_names().take_while(|other| *other != release).flat_map(pages).collect();
    if !is_soak() {
        tested_elsewhere.extend(documents::pages());
    }
    let known: BTreeSet<String> =
        tested_elsewhere.iter().flat_map(|page| blocks(page)).map(|block| block.text).collect();
    let pages: Vec<Vec<Block>> = pages(release).iter().map(|page| blocks(page)).collect();
    assert!(pages.iter().flatten().count() > 20, "{release} has hardly any snippets");
    // the snippets of the releases in between read only the first one's examples
    let root = releases().join(if ["e9f28ac", "8aa5da4"].contains(&release) { release } else { "7cd9b95" });
    let wrong: Vec<String> = pages.iter().flat_map(|page| check_page(page, &known, &root)).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

/// Checks and runs the blocks of a page, except those with a `known` text. Returns the failures.
fn check_page(page: &[Block], known: &BTreeSet<String>, root: &Path) -> Vec<String> {
    let workplace = workplace(root);
    let folder = workplace.path();
    let is_new = |block: &Block| !known.contains(&block.text);
    let file_of =
        |block: &Block| block.info.last().filter(|name| name.contains('.') && block.info[0] != "rust").cloned();
    // a session may need the files and sessions before it
    let last_new_session = page.iter().rposition(|block| block.info == ["console"] && is_new(block));
    let has_new_file = page.iter().any(|block| file_of(block).is_some() && is_new(block));

    let mut wrong = Vec::new();
    for (number, block) in page.iter().enumerate() {
        if let Some(file) = file_of(block) {
            fs::write(folder.join(file), &block.text).unwrap();
        }
        let (code, printed) = match block.info.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
            ["console"] if has_new_file || Some(number) <= last_new_session => {
                wrong.extend(run_session(block, folder));
                continue;
            }
            ["sql", "run", ..] if has_new_file || is_new(block) || is_new(&page[number + 1]) => {
                wrong.extend(run_query(block, &page[number + 1], folder));
                continue;
            }
            _ if !is_new(block) => continue,
            // a definition that was refused may be accepted by now
            [_, "part" | "refused"] => continue,
            ["sql", "test", file] => run(&format!("highwater test {file}"), folder),
            ["sql"] => check(&block.text, "pipeline.sql", folder),
            ["sql" | "yaml", file] => check(&block.text, file, folder),
            _ => continue,
        };
        if code != 0 {
            wrong.push(format!("{}: {printed}", block.place));
        }
    }

    let parts: Vec<&Block> = page.iter().filter(|block| block.info == ["sql", "part"]).collect();
    if parts.iter().copied().any(is_new) {
        let text: String = parts.iter().map(|part| part.text.as_str()).collect();
        let (code, printed) = check(&text, "parts.sql", folder);
        if code != 0 {
            wrong.push(format!("{} and the parts after it: {printed}", parts[0].place));
        }
    }
    wrong
}

/// Runs a `sql run` block, and returns the failure unless it prints `output`. The words of an error are not promised.
fn run_query(block: &Block, output: &Block, folder: &Path) -> Option<String> {
    fs::write(folder.join("example.sql"), &block.text).unwrap();
    let (code, printed) = run("highwater run example.sql", folder);
    let is_same = if block.info == ["sql", "run"] {
        code == 0 && is_like(&Vec::from_iter(printed.lines()), &Vec::from_iter(output.text.lines()))
    } else {
        code == 3
    };
    (!is_same).then(|| format!("{}: it printed\n{printed}", block.place))
}

/// Runs the commands of a `console` block, and returns the failures.
fn run_session(block: &Block, folder: &Path) -> Vec<String> {
    let mut wrong = Vec::new();
    for (command, expected) in split_commands(&block.text) {
        let (code, printed) = run(command, folder);
        let is_refused = expected.iter().any(|line| line.starts_with("error"));
        // the rows of a pipeline are promised, the words of an explanation or an error are not
        let is_same = if !command.contains("highwater run") {
            true
        } else if is_refused {
            code == 2
        } else {
            is_like(&printed.lines().collect::<Vec<_>>(), &expected)
        };
        if code != 0 && !is_refused || !is_same {
            wrong.push(format!("{}: `{command}` printed\n{printed}", block.place));
            break;
        }
    }
    wrong
}

/// The other released pipelines are planned by tests/suite/sql/golden_plans.rs.
#[test]
fn tests_of_released_pipelines_still_pass() {
    let release = releases().join("7cd9b95");
    let tests = list(&release.join("pipelines/tests"));
    assert!(tests.len() > 10, "{tests:?}");
    let files: Vec<String> = tests.iter().map(|path| format!("'{}'", path.display())).collect();
    let variants = if is_soak() { "" } else { "--no-variants" };
    let (code, printed) = run(&format!("highwater test {variants} {}", files.join(" ")), &release);
    assert_eq!(code, 0, "{printed}");
}
