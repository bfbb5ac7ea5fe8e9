//! The shell's line editor: history, completion, statements of several lines.

use crate::cli::xdg_folder;
use highwater_core::error::{Error, Result};
use highwater_core::terminal::is_control;
use highwater_plan::Connectors;
use highwater_sql::{self as sql, Relation};
use rustyline::completion::{Completer, Pair};
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::DefaultHistory;
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{Config, Context, Editor, Helper};
use std::path::PathBuf;

const PROMPT: &str = "highwater> ";

/// Number of statements that the history keeps.
const HISTORY_MAX: usize = 10_000;

/// The backslash commands, for completion.
const COMMANDS: [&str; 8] =
    ["\\?", "\\q", "\\format", "\\format auto", "\\format table", "\\format changelog", "\\format json", "\\wait"];

/// SQL keywords, for completion.
const KEYWORDS: &str = "AND ARRAY AS ASC BETWEEN BIGINT BOOLEAN BYTES BY CASE CAST CHANGES CLOSE CREATE DATE DAY DECIMAL DESC \
    DESCRIBE DESCRIPTOR DISTINCT DOUBLE DROP ELSE EMIT END ENFORCED EXISTS EXPLAIN FALSE FILTER FINAL FLOAT FOR FROM FULL \
    FUNCTIONS GROUP HAVING HOUR IF IN INNER INSERT INT INTERVAL INTO IS JOIN KEY LEFT LIKE LIMIT MAP MATERIALIZED MINUTE NOT NULL ON OR ORDER \
    OUTER OVER PARTITION PRIMARY RIGHT ROW SECOND SELECT SET SHOW SMALLINT STRING SUBSCRIBE TABLE TABLES THEN TIMESTAMP TIMESTAMP_LTZ \
    TINYINT TRUE UNION UNNEST VALUES VARCHAR VIEW VIEWS WATERMARK WHEN WHERE WINDOW WITH";

/// A statement that contains one of these words is not written to the history: it may hold a secret.
const SECRETS: [&str; 6] = ["password", "secret", "token", "jaas", "credential", "passphrase"];

/// A line editor with history and completion.
pub struct Prompt {
    editor: Editor<Words, DefaultHistory>,
    history: Option<PathBuf>,
}

impl Prompt {
    /// Creates an editor with the history of earlier shells, if there is one.
    pub fn new(connectors: &dyn Connectors) -> Result<Prompt> {
        let config = Config::builder().history_ignore_space(true).max_history_size(HISTORY_MAX).map_err(failed)?;
        let mut editor = Editor::with_config(config.build()).map_err(failed)?;
        let functions = sql::functions(connectors).into_iter().map(|function| format!("{}(", function.name)).collect();
        editor.set_helper(Some(Words { functions, relations: Vec::new(), quoted: quoted(connectors) }));
        let history = history_file();
        if let Some(file) = &history {
            // if there is none, or it cannot be read, a new history begins
            let _ = editor.load_history(file);
        }
        Ok(Prompt { editor, history })
    }

    /// Sets the tables, views and columns that completion offers.
    pub fn set_relations(&mut self, relations: &[Relation]) {
        if let Some(words) = self.editor.helper_mut() {
            let names = relations.iter().flat_map(|relation| {
                let columns = relation.columns.iter().map(|column| column.name.clone());
                std::iter::once(relation.name.clone()).chain(columns)
            });
            // the editor writes a completion to the terminal as it is
            words.relations = names.filter(|name| !name.contains(is_control)).collect();
        }
    }

    /// Reads the next statement, which may have several lines; none at the end of the input. Ctrl-C discards what was typed.
    pub fn read(&mut self) -> Result<Option<String>> {
        loop {
            let styled = match super::super::colour() {
                true => format!("\x1b[1m{PROMPT}\x1b[0m"),
                false => PROMPT.to_owned(),
            };
            match self.editor.readline(&(PROMPT, styled)) {
                Ok(typed) => {
                    self.add_to_history(&typed);
                    return Ok(Some(typed));
                }
                Err(ReadlineError::Interrupted) => {}
                Err(ReadlineError::Eof) => return Ok(None),
                Err(error) => return Err(failed(error)),
            }
        }
    }

    /// Adds a statement to the history, unless it may hold a secret.
    fn add_to_history(&mut self, typed: &str) {
        let lowercase = typed.to_lowercase();
        let no_statement = typed.trim().is_empty() || typed.starts_with('\\');
        if no_statement || SECRETS.iter().any(|secret| lowercase.contains(secret)) {
            return;
        }
        let added = self.editor.add_history_entry(typed.trim_end()).unwrap_or(false);
        if let Some(file) = self.history.as_ref().filter(|_| added) {
            let kept = file.parent().map_or(Ok(()), std::fs::create_dir_all).map_err(ReadlineError::from);
            if let Err(error) = kept.and_then(|()| self.editor.append_history(file)) {
                tracing::debug!("the history is not kept: {error}");
                self.history = None;
            }
        }
    }
}

fn failed(error: ReadlineError) -> Error {
    Error::unavailable(format!("the terminal cannot be read: {error}")).caused_by(error)
}

/// Path of the history: `sql_history` in the user's state directory, by the XDG rules.
fn history_file() -> Option<PathBuf> {
    Some(xdg_folder("XDG_STATE_HOME", ".local/state")?.join("sql_history"))
}

/// The words that completion offers.
struct Words {
    functions: Vec<String>,
    /// Names of tables, views and their columns.
    relations: Vec<String>,
    /// Names that are written in quotes: options, connectors, settings.
    quoted: Vec<String>,
}

/// The names that are written in quotes. An option with a variable part (`*`) is cut off before it.
fn quoted(connectors: &dyn Connectors) -> Vec<String> {
    let specs = connectors.specs().iter();
    let options = specs.flat_map(|spec| {
        std::iter::once(spec.name.to_owned()).chain(spec.declared().into_iter().map(|option| option.name.to_string()))
    });
    let mut quoted: Vec<String> = options.chain(sql::SETTINGS.iter().map(|setting| setting.name.to_owned())).collect();
    quoted.iter_mut().for_each(|name| name.truncate(name.find('*').unwrap_or(name.len())));
    quoted.sort_unstable();
    quoted.dedup();
    quoted
}

impl Words {
    /// The start of the word that ends at `pos`, and its completions.
    fn candidates(&self, line: &str, pos: usize) -> (usize, Vec<Pair>) {
        let before = &line[..pos];
        if before.trim_start().starts_with('\\') {
            let start = before.len() - before.trim_start().len();
            return (start, matching(COMMANDS.into_iter(), &before[start..], false));
        }
        let in_quotes = before.matches('\'').count() % 2 == 1;
        if in_quotes {
            let start = before.rfind('\'').map_or(0, |quote| quote + 1);
            return (start, matching(self.quoted.iter().map(String::as_str), &before[start..], false));
        }
        let start = before
            .rfind(|c: char| !c.is_alphanumeric() && c != '_')
            .map_or(0, |at| at + before[at..].chars().next().map_or(0, char::len_utf8));
        let word = &before[start..];
        if word.is_empty() {
            return (start, Vec::new());
        }
        let mut found = matching(self.relations.iter().map(String::as_str), word, false);
        found.extend(matching(KEYWORDS.split_whitespace(), word, !word.chars().any(char::is_uppercase)));
        found.extend(matching(self.functions.iter().map(String::as_str), word, false));
        found.dedup_by(|a, b| a.replacement == b.replacement);
        (start, found)
    }
}

/// The `names` that begin with `word`, in any case; spelled in lower case if `lowercase`.
fn matching<'a>(names: impl Iterator<Item = &'a str>, word: &str, lowercase: bool) -> Vec<Pair> {
    let has_prefix = |name: &&str| name.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word));
    let with_case = |name: &str| if lowercase { name.to_lowercase() } else { name.to_owned() };
    names.filter(has_prefix).map(with_case).map(|name| Pair { display: name.clone(), replacement: name }).collect()
}

impl Completer for Words {
    type Candidate = Pair;

    fn complete(&self, line: &str, pos: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<Pair>)> {
        Ok(self.candidates(line, pos))
    }
}

impl Validator for Words {
    fn validate(&self, context: &mut ValidationContext) -> rustyline::Result<ValidationResult> {
        let typed = context.input().trim();
        let leaves = typed.eq_ignore_ascii_case("exit") || typed.eq_ignore_ascii_case("quit");
        let complete = typed.is_empty() || typed.starts_with('\\') || leaves || ends_with_a_statement(typed);
        Ok(if complete { ValidationResult::Valid(None) } else { ValidationResult::Incomplete })
    }
}

/// True if `typed` ends with a complete statement, with at most comments and white space after it.
fn ends_with_a_statement(typed: &str) -> bool {
    let mut rest = typed;
    while let Some(end) = sql::statement_end(rest) {
        rest = rest[end..].trim_start();
        if rest.is_empty() {
            return true;
        }
    }
    matches!(sql::request(rest), Ok(sql::Request::Nothing)) && !rest.is_empty()
}

impl Hinter for Words {
    type Hint = String;
}

impl Highlighter for Words {}

impl Helper for Words {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completion_depends_on_context() {
        let words = Words {
            functions: vec!["upper(".into(), "count(".into()],
            relations: vec!["counts".into(), "word".into()],
            quoted: vec!["connector".into(), "topic".into()],
        };
        let check = |line: &str, start: usize, expected: &[&str]| {
            let (at, found) = words.candidates(line, line.len());
            let found: Vec<&str> = found.iter().map(|pair| pair.replacement.as_str()).collect();
            assert_eq!((at, found.as_slice()), (start, expected), "{line}");
        };
        check("SEL", 0, &["SELECT"]);
        check("select wo", 7, &["word"]);
        check("SELECT up", 7, &["upper("]);
        check("SELECT a FROM cou", 14, &["counts", "count("]);
        check("wat", 0, &["watermark"]);
        check("WITH ('con", 7, &["connector"]);
        check("WITH ('connector' = 'x', 'to", 26, &["topic"]);
        check("\\f", 0, &["\\format", "\\format auto", "\\format table", "\\format changelog", "\\format json"]);
        check("SELECT ", 7, &[]);
        check("SELECT 'é' AS ü, up", 19, &["upper("]);
    }

    #[test]
    fn input_ends_with_a_complete_statement() {
        let check = |typed: &str, done: bool| assert_eq!(ends_with_a_statement(typed), done, "{typed}");
        check("SELECT 1", false);
        check("SELECT 1;", true);
        check("SELECT 1; SELECT", false);
        check("SELECT 1; -- one", true);
        check("SELECT ';", false);
    }
}
