//! The rules of `.gitignore` files. They apply without Git, too, since a build often has only an export of its repository.

use glob::{MatchOptions, Pattern};
use std::fs;
use std::path::{Path, PathBuf};

/// With these options `*` stays within one name.
pub const WITHIN_NAMES: MatchOptions =
    MatchOptions { case_sensitive: true, require_literal_separator: true, require_literal_leading_dot: false };

/// The rules for the entries of one folder. The last that matches decides.
#[derive(Clone, Default)]
pub struct IgnoreRules(Vec<Rule>);

#[derive(Clone)]
struct Rule {
    /// The folder at which the pattern begins.
    base: PathBuf,
    pattern: Pattern,
    is_exception: bool,
    is_for_folders: bool,
}

impl IgnoreRules {
    /// The rules that `folder` inherits from the repository around it.
    pub fn above(folder: &Path) -> IgnoreRules {
        let mut rules = IgnoreRules::default();
        let Some(repository) = folder.ancestors().find(|above| above.join(".git").exists()) else { return rules };
        rules.read(repository, ".git/info/exclude");
        let between: Vec<&Path> =
            folder.ancestors().skip(1).take_while(|above| above.starts_with(repository)).collect();
        between.iter().rev().fold(rules, |rules, above| rules.within(above))
    }

    /// These rules, and those of `folder` itself.
    pub fn within(&self, folder: &Path) -> IgnoreRules {
        let mut rules = self.clone();
        rules.read(folder, ".gitignore");
        rules
    }

    pub fn ignores(&self, path: &Path, is_folder: bool) -> bool {
        let matches = |rule: &&Rule| {
            (is_folder || !rule.is_for_folders)
                && path.strip_prefix(&rule.base).is_ok_and(|rest| rule.pattern.matches_path_with(rest, WITHIN_NAMES))
        };
        self.0.iter().rfind(matches).is_some_and(|rule| !rule.is_exception)
    }

    fn read(&mut self, base: &Path, file: &str) {
        let content = fs::read(base.join(file)).unwrap_or_default();
        let text = String::from_utf8_lossy(&content);
        self.0
            .extend(text.trim_start_matches('\u{feff}').lines().filter_map(|line| Rule::parse(base, line.trim_end())));
    }
}

impl Rule {
    fn parse(base: &Path, line: &str) -> Option<Rule> {
        if line.is_empty() || line.starts_with('#') {
            return None;
        }
        let path = line.strip_prefix('!').unwrap_or(line).trim_end_matches('/');
        let any_depth = if path.contains('/') { "" } else { "**/" };
        let names: Vec<String> = path.trim_start_matches('/').split('/').map(translate_name).collect();
        Some(Rule {
            base: base.to_owned(),
            pattern: Pattern::new(&format!("{any_depth}{}", names.join("/"))).ok()?,
            is_exception: line.starts_with('!'),
            is_for_folders: line.ends_with('/'),
        })
    }
}

/// Git's pattern for one name, in the syntax of [`Pattern`].
fn translate_name(name: &str) -> String {
    let mut pattern = String::new();
    let mut characters = name.chars();
    while let Some(character) = characters.next() {
        match character {
            // only a blank can have followed a backslash at the end of the trimmed line
            '\\' => pattern.push_str(&Pattern::escape(&characters.next().unwrap_or(' ').to_string())),
            '^' if pattern.ends_with('[') => pattern.push('!'),
            '*' if pattern.ends_with('*') && name != "**" => {}
            other => pattern.push(other),
        }
    }
    pattern
}
