//! The documents keep their word: every snippet is run or checked.
//!
//! What a fenced block is for stands after its language:
//!
//! | block | what is done |
//! |---|---|
//! | `sql` | it is a pipeline: `highwater check` must accept it |
//! | `sql NAME.sql` | the same, and it is a file of that name for the page's `console` blocks |
//! | `sql run` | it is run once on one worker, and the `text` block below is its output; `sql run failing` must end with exit code 3 |
//! | `sql from FILE`, `json from FILE`, `csv from FILE` | an excerpt of that file of the repository; a line `…` stands for omitted lines |
//! | `sql part` | all parts of a page are one pipeline |
//! | `sql managed` | `tools/clouds` runs it against the stand-in for its service |
//! | `sql refused` | it is refused, and the `text` block below is what is said |
//! | `sql test NAME.sql` | tests of a pipeline: what they assert holds; `sql test failing …` does not, `sql test wrong …` cannot be read |
//! | `yaml NAME.yaml`, `yaml refused` | the same for operator graphs |
//! | `json NAME`, `csv NAME`, `python NAME` | a file for the page's later blocks |
//! | `console` | what follows `$ ` is run, the rest is what it prints; `…` stands for anything |
//! | `console cluster` | the same with servers as jobs of the shell, by tests/program/server/walks.rs |
//! | `console postgres`, `sql postgres NAME.sql` | commands and files that need PostgreSQL, run by tests/connectors/postgres/recipes.rs |
//! | `console wheel` | the same in a virtual environment with the wheel, by python/tests/test_guide.py |
//! | `sh` | not run, but each `make` target exists and each `highwater` call has arguments that it knows |
//! | `rust FILE` | its lines stand together in that file, or in examples/embedding.rs |
//! | `text`, `mermaid` | pictures |

use crate::support::documents::{pages, root};
use crate::support::snippets::{Block, HIGHWATER, blocks, is_like, name, run, split_commands};
use std::fs;
use std::path::Path;
use std::process::Command;

/// The folders whose pages have a test of their own, so that they run in parallel. The first that contains a page counts.
const FOLDERS: [&str; 6] =
    ["docs/learn", "docs/recipes", "docs/guides", "docs/operations", "docs/reference/sql", "docs/reference"];

/// A folder that looks like the repository at `root` and can be written to.
fn workplace(root: &Path) -> tempfile::TempDir {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    for entry in ["src", "pipelines", "examples", "README.md", "ARCHITECTURE.md", "Makefile"] {
        std::os::unix::fs::symlink(root.join(entry), folder.path().join(entry)).expect("links can be made");
    }
    folder
}

fn check(sql: &str, file: &str, folder: &Path) -> (i32, String) {
    fs::write(folder.join(file), sql).expect("the folder can be written to");
    run(&format!("highwater check {file}"), folder)
}

/// What can be known of a command without running it.
fn check_command(line: &str, targets: &str) -> Result<(), String> {
    let line = line.split(" #").next().unwrap_or_default().trim_end_matches('&').trim();
    let words: Vec<&str> = line.split_whitespace().collect();
    match words.as_slice() {
        ["make", wanted @ ..] => {
            match wanted.iter().find(|target| !target.contains('=') && !targets.contains(&format!("\n{target}:"))) {
                Some(target) => Err(format!("there is no target {target}")),
                None => Ok(()),
            }
        }
        ["highwater", arguments @ ..] => {
            let output =
                Command::new(HIGHWATER).args(arguments).arg("--help").output().expect("the program can be run");
            match output.status.success() {
                true => Ok(()),
                false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
            }
        }
        _ => Ok(()),
    }
}

/// Returns the output of a command if it has ended with the `expected` exit code.
fn expect_exit((code, printed): (i32, String), expected: i32) -> Result<String, String> {
    if code == expected { Ok(printed) } else { Err(format!("exit code {code} instead of {expected}:\n{printed}")) }
}

fn expect_output(printed: &str, expected: &[&str]) -> Result<(), String> {
    if is_like(&Vec::from_iter(printed.lines()), expected) {
        return Ok(());
    }
    Err(format!("it printed\n{printed}instead of\n{}", expected.join("\n")))
}

/// Checks that `file` contains the lines of `excerpt`. Indentation and empty lines do not count.
fn check_excerpt(excerpt: &str, file: &str) -> Result<(), String> {
    let normalize = |text: &str| Vec::from_iter(text.lines().map(str::trim).filter(|line| !line.is_empty())).join("\n");
    let whole = normalize(&fs::read_to_string(root().join(file)).map_err(|error| format!("{file}: {error}"))?);
    let mut rest = whole.as_str();
    for part in normalize(excerpt).split("\n…\n") {
        (_, rest) = rest.split_once(part).ok_or_else(|| format!("{file} does not contain\n{part}"))?;
    }
    Ok(())
}

/// Checks `block` as its kind demands. `output` has the lines of the `text` block that follows it.
fn check_block(block: &Block, output: &[&str], folder: &Path) -> Result<(), String> {
    let text = &block.text;
    let write = |file: &str| fs::write(folder.join(file), text).map_err(|error| format!("{file}: {error}"));
    match Vec::from_iter(block.info.iter().map(String::as_str)).as_slice() {
        ["text" | "mermaid"] | ["sql", "part" | "managed"] | ["sql", "postgres", _] => Ok(()),
        ["console", "cluster" | "wheel" | "postgres"] => Ok(()),
        [_, "from", file] | ["rust", file] => check_excerpt(text, file),
        ["rust"] => check_excerpt(text, "examples/embedding.rs"),
        [language @ ("sql" | "yaml"), "refused"] => {
            expect_output(&check(text, &format!("refused.{language}"), folder).1, output)
        }
        ["sql", "run", how @ ..] => {
            write("example.sql")?;
            let code = if how.is_empty() { 0 } else { 3 };
            expect_output(&expect_exit(run("highwater run example.sql", folder), code)?, output)
        }
        ["sql", "test", how @ .., file] => {
            write(file)?;
            let code = match how {
                [] => 0,
                ["failing"] => 1,
                _ => 2,
            };
            expect_exit(run(&format!("highwater test {file} --no-variants"), folder), code).map(drop)
        }
        ["sql"] => expect_exit(check(text, "pipeline.sql", folder), 0).map(drop),
        ["sql" | "yaml", file] => expect_exit(check(text, file, folder), 0).map(drop),
        ["json" | "csv" | "python", file] => write(file),
        ["console"] => split_commands(text).into_iter().try_for_each(|(command, expected)| {
            expect_output(&run(command, folder).1, &expected).map_err(|reason| format!("`{command}`: {reason}"))
        }),
        ["sh"] => {
            let makefile = fs::read_to_string(root().join("Makefile")).expect("it is in the repository");
            text.lines()
                .try_for_each(|line| check_command(line, &makefile).map_err(|reason| format!("`{line}`: {reason}")))
        }
        other => Err(format!("no test checks blocks of the kind {other:?}")),
    }
}

/// Returns a message for each wrong block of `page`.
fn check_page(page: &Path) -> Vec<String> {
    let folder = workplace(root());
    let blocks = blocks(page);
    let mut wrong = Vec::new();
    for (number, block) in blocks.iter().enumerate() {
        let output = blocks.get(number + 1).filter(|next| next.info == ["text"]).map_or("", |next| &next.text);
        if let Err(reason) = check_block(block, &Vec::from_iter(output.lines()), folder.path()) {
            wrong.push(format!("{}: {reason}", block.place));
        }
    }
    let parts: String =
        blocks.iter().filter(|block| block.info == ["sql", "part"]).map(|block| block.text.as_str()).collect();
    if !parts.is_empty()
        && let Err(reason) = expect_exit(check(&parts, "parts.sql", folder.path()), 0)
    {
        wrong.push(format!("{}: its parts together: {reason}", name(page)));
    }
    wrong
}

/// Checks the pages of one of the [`FOLDERS`], or with `None` those that are in none of them.
fn check_pages(folder: Option<&str>) {
    let mut pages = pages();
    pages.retain(|page| FOLDERS.into_iter().find(|known| page.starts_with(root().join(known))) == folder);
    assert!(!pages.is_empty(), "there is no page in {folder:?}");
    let wrong: Vec<String> = pages.iter().flat_map(|page| check_page(page)).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

#[test]
fn snippets_of_the_introduction_hold() {
    check_pages(Some("docs/learn"));
}

#[test]
fn snippets_of_the_recipes_hold() {
    check_pages(Some("docs/recipes"));
}

#[test]
fn snippets_of_the_guides_hold() {
    check_pages(Some("docs/guides"));
}

#[test]
fn snippets_of_the_operations_manual_hold() {
    check_pages(Some("docs/operations"));
}

#[test]
fn snippets_of_the_sql_reference_hold() {
    check_pages(Some("docs/reference/sql"));
}

#[test]
fn snippets_of_the_other_references_hold() {
    check_pages(Some("docs/reference"));
}

#[test]
fn snippets_of_all_other_pages_hold() {
    check_pages(None);
}

#[test]
fn wrong_snippets_are_reported() {
    let folder = workplace(root());
    for (info, text, output, reason) in [
        ("sql run", "SELECT 1 AS n;", "n\n-\n2", "it printed"),
        ("sql run", "SELECT nothing;", "…", "exit code 2 instead of 0"),
        ("sql from pipelines/sessions.sql", "INSERT INTO visits\n…\nCREATE TABLE pages (", "", "does not contain"),
        ("sql form pipelines/sessions.sql", "", "", "no test checks"),
    ] {
        let info = info.split(' ').map(str::to_owned).collect();
        let block = Block { place: String::new(), info, text: text.to_owned() };
        let found = check_block(&block, &Vec::from_iter(output.lines()), folder.path()).unwrap_err();
        assert!(found.contains(reason), "{found}");
    }
}

#[test]
fn every_pipeline_in_the_repository_is_accepted() {
    for folder in ["pipelines", "pipelines/demo", "pipelines/nexmark"] {
        for entry in fs::read_dir(root().join(folder)).expect("the folder is in the repository") {
            let path = entry.expect("the folder can be read").path();
            // a mirror is planned from its database, which tests/connectors/postgres has
            let is_mirror = fs::read_to_string(&path).is_ok_and(|text| text.contains("CREATE MIRROR"));
            if !is_mirror && path.extension().is_some_and(|extension| extension == "sql" || extension == "yaml") {
                let (code, said) = run(&format!("highwater check '{}'", path.display()), root());
                assert_eq!(code, 0, "{said}");
            }
        }
    }
}
