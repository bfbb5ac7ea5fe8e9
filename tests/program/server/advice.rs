//! Provokes errors, takes the flag or the command from the advice that they print, and compares what it leads to with the right result.
//!
//! `tests/advice.txt` lists all advice, each with the test that follows it.

mod commands;
mod rows;
mod servers;
mod targets;

use super::{Guarded, Machine, wait_for};
use crate::support::postgres::{Server, sql, unique};
use serde_json::{Value, json};

/// A text that tells the user what to do.
#[derive(Debug)]
pub(super) struct Advice(String);

impl Advice {
    fn new(text: &str) -> Advice {
        Advice(Vec::from_iter(text.split_whitespace()).join(" "))
    }

    /// The advice of an error or a cause in the API.
    pub(super) fn of_problem(problem: &Value) -> Advice {
        Advice::new(problem["help"].as_str().unwrap_or_else(|| panic!("no advice in {problem}")))
    }

    /// The first advised `highwater` command that begins with `name`, without the program.
    pub(super) fn command(&self, name: &str) -> String {
        let mut commands = self.0.split('`').filter_map(|code| code.strip_prefix("highwater "));
        commands
            .find(|command| command.starts_with(name))
            .unwrap_or_else(|| panic!("no `{name}` in {self:?}"))
            .to_owned()
    }

    /// The advised flag `name`, and the next `values` words.
    pub(super) fn flag(&self, name: &str, values: usize) -> String {
        let words = self.0.split(' ').map(|word| word.trim_matches(['`', ',', ';', ':', '?', '(', ')']));
        let words = Vec::from_iter(words.skip_while(|word| *word != name).take(1 + values));
        assert_eq!(words.len(), 1 + values, "no {name} in {self:?}");
        words.join(" ")
    }
}

impl Machine {
    /// Runs a command line that succeeds, and returns what it prints.
    pub(super) fn follow(&self, line: &str) -> String {
        println!("highwater {line}");
        self.ask(&Vec::from_iter(line.split(' ')))
    }

    /// Runs a command line that fails, and returns its advice.
    pub(super) fn provoke(&self, line: &str) -> Advice {
        let (code, out, said) = self.run(&Vec::from_iter(line.split(' ')));
        assert_ne!(code, 0, "{line}: {out}");
        println!("highwater {line}\n{said}");
        Advice::new(said.split_once("help: ").unwrap_or_else(|| panic!("{line}: no advice in {said}")).1)
    }

    /// Starts a command line of `highwater run` beside the test.
    fn run_by_hand(&self, line: &str) -> Guarded {
        println!("highwater {line}");
        Guarded(self.command(&Vec::from_iter(line.split(' '))).arg("--no-restart").spawn().unwrap())
    }

    /// Waits until pipeline `p` has an error, and returns its advice.
    fn await_advice(&self) -> Advice {
        let error = wait_for("error", || Some(self.get("pipelines/p")["error"].take()).filter(Value::is_object));
        println!("{error}");
        Advice::of_problem(&error)
    }

    /// Waits until the view of [`listing`] in pipeline `p` has exactly these numbers.
    fn expect_numbers(&self, numbers: &[u64]) {
        let expected = Value::from_iter(numbers.iter().map(|n| json!([n])));
        wait_for(&format!("view with {numbers:?}"), || {
            let answer = self.post("/pipelines/p/query", &[], &json!({ "sql": "SELECT n FROM v ORDER BY n" })).json();
            (answer["rows"] == expected).then_some(())
        });
    }
}

const FOLLOWED: &str = "'connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true'";

/// A definition whose view has the rows of a table with these `options`.
fn listing(options: &str) -> String {
    format!(
        "SET 'checkpoint_interval' = '100 ms'; SET 'unbounded_state' = 'true';
         CREATE TABLE numbers (n BIGINT) WITH ({options});
         CREATE MATERIALIZED VIEW v AS SELECT n FROM numbers;"
    )
}

/// Creates a database with these `statements`, and returns its address.
fn database(statements: &str) -> String {
    let name = unique("advice");
    Server::shared().sql(&format!("CREATE DATABASE {name}"));
    let url = Server::shared().database(&name);
    sql(&url, statements);
    url
}
