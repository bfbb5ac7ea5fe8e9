//! Migrates the text, the included files and the settings of a stored definition to the current language.
//!
//! The store keeps a version as it was submitted, because nodes of the last release run it, too. So this happens each
//! time that a process gets the version. Lines and columns stay, so that errors have their places in the stored text.
//!
//! A change of the language raises [`Definition::LANGUAGE`], and adds a step to [`Draft::migrated`].

mod carets;

use super::inspect::Draft;
use crate::cluster::record::Definition;
use highwater_core::bundle::Bundle;
use highwater_core::text::decode;
use highwater_plan::RetiredSetting;
use saphyr_parser::{Event, Marker, Parser};
use sqlparser::dialect::GenericDialect;
use sqlparser::tokenizer::{Location, Token, TokenWithSpan, Tokenizer};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;

/// The settings of language 0 that are gone, each with its retired values and the effect that such a value keeps.
const RETIRED: [(&str, &[&str], Option<RetiredSetting>); 5] = [
    // The checkpoint has the rules of each query.
    ("plan_revision", &["1", "2", "3"], None),
    ("schema_inference", &["legacy"], Some(RetiredSetting::LossyInference)),
    ("python.loading", &["project"], None),
    ("python.loading", &["legacy"], Some(RetiredSetting::FunctionsWithoutProject)),
    ("temporal_filters", &["never"], None),
];

/// A setting with a value of language 0, and the value that means the same now.
const RESPELLED: (&str, &str, &str) = ("temporal_filters", "all", "true");

fn is_respelled(name: &str, value: &str) -> bool {
    name.eq_ignore_ascii_case(RESPELLED.0) && value.trim().eq_ignore_ascii_case(RESPELLED.1)
}

impl Draft {
    /// This draft in the current language.
    pub(crate) fn migrated(mut self) -> Draft {
        if self.language < 1 {
            self.remove_retired_settings();
        }
        Draft { language: Definition::LANGUAGE, ..self }
    }

    fn remove_retired_settings(&mut self) {
        let mut removal = Removal::default();
        let is_yaml = [".yaml", ".yml"].iter().any(|ending| self.file.to_lowercase().ends_with(ending));
        let text = migrate_file(self.text.as_bytes(), |text| {
            if is_yaml { carets::in_yaml(&removal.in_yaml(text)) } else { removal.in_sql(text, &mut self.files) }
        });
        self.text = text.unwrap_or(std::mem::take(&mut self.text));
        self.settings.retain(|name, value| !removal.takes(name, value));
        for (_, value) in self.settings.iter_mut().filter(|(name, value)| is_respelled(name, value)) {
            RESPELLED.2.clone_into(value);
        }
        let marks = removal.effects.into_values().flatten().map(|effect| (effect.mark().to_owned(), Vec::new()));
        self.files.0.extend(marks);
    }
}

/// Visits the settings of a definition in the order in which they apply.
#[derive(Default)]
struct Removal {
    /// The effect of each setting's last value.
    effects: BTreeMap<String, Option<RetiredSetting>>,
    /// The included files that have been visited.
    included: BTreeSet<String>,
}

impl Removal {
    /// Notes a setting, and returns true if it is to be removed.
    fn takes(&mut self, name: &str, value: &str) -> bool {
        let (name, value) = (name.to_lowercase(), value.trim().to_lowercase());
        let retired = RETIRED.iter().find(|(own, values, _)| *own == name && values.contains(&value.as_str()));
        self.effects.insert(name, retired.and_then(|(.., effect)| *effect));
        retired.is_some()
    }

    /// `sql` without its retired settings. Those of the `files` that it includes are removed in place.
    fn in_sql(&mut self, sql: &str, files: &mut Bundle) -> String {
        let mut tokens = Vec::new();
        // Planning reports a text that has no tokens from some point on.
        let _ = Tokenizer::new(&GenericDialect, sql).tokenize_with_location_into_buf(&mut tokens);
        tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));

        let at = |Location { line, column }| offset(sql, line as usize, column as usize - 1);
        let (mut removed, mut respelled) = (Vec::new(), Vec::new());
        for statement in tokens.split(|token| token.token == Token::SemiColon) {
            match statement {
                [first, path] if text_of(first).eq_ignore_ascii_case("INCLUDE") => self.include(&text_of(path), files),
                [first, name @ .., _, value] if text_of(first).eq_ignore_ascii_case("SET") => {
                    let (name, end) = (name.iter().map(text_of).collect::<String>(), at(value.span.end));
                    removed.extend(self.takes(&name, &text_of(value)).then(|| at(first.span.start)..end));
                    respelled.extend(is_respelled(&name, &text_of(value)).then(|| at(value.span.start)..end));
                }
                _ => {}
            }
        }
        carets::in_sql(&edited(sql, &removed, &respelled))
    }

    /// Migrates the included file at `path`. Its folder depends on links that are gone, so only its name is compared.
    fn include(&mut self, path: &str, files: &mut Bundle) {
        let has_name = |name: &&String| Path::new(name).file_name() == Path::new(path).file_name();
        for name in Vec::from_iter(files.0.keys().filter(has_name).cloned()) {
            if self.included.insert(name.clone())
                && let Some(migrated) = migrate_file(&files.0[&name].clone(), |sql| self.in_sql(sql, files))
            {
                files.0.insert(name, migrated.into_bytes());
            }
        }
    }

    /// `yaml` without the retired settings in its mapping `pipeline`.
    fn in_yaml(&mut self, yaml: &str) -> String {
        let events = Vec::from_iter(Parser::new_from_str(yaml).map_while(Result::ok));
        let mut depth = 0;
        let start = events.windows(2).position(|pair| {
            depth += i32::from(matches!(pair[0].0, Event::MappingStart(..) | Event::SequenceStart(..)));
            depth -= i32::from(matches!(pair[0].0, Event::MappingEnd | Event::SequenceEnd));
            let is_key = matches!(&pair[0].0, Event::Scalar(name, ..) if name == "pipeline");
            depth == 1 && is_key && matches!(pair[1].0, Event::MappingStart(..))
        });
        let Some(start) = start else { return yaml.to_owned() };
        let length = events[start..].iter().take_while(|(event, _)| *event != Event::MappingEnd).count();
        let entries = &events[start + 2..start + length];

        let at = |marker: Marker| offset(yaml, marker.line(), marker.col());
        let (mut removed, mut respelled) = (Vec::new(), Vec::new());
        for (index, entry) in entries.chunks(2).enumerate() {
            let [(Event::Scalar(name, ..), first), (Event::Scalar(value, ..), last)] = entry else { continue };
            respelled.extend(is_respelled(name, value).then(|| at(last.start)..at(last.end)));
            if self.takes(name, value) {
                // A comma may stand before the next entry.
                let end = entries.get(2 * index + 2).map_or(last.end, |(_, next)| next.start);
                removed.push(at(first.start)..at(end));
            }
        }

        let mut migrated = edited(yaml, &removed, &respelled);
        let has_braces = yaml[at(events[start + 1].1.start)..].starts_with('{');
        // Without braces, a mapping that has lost all its entries would be null.
        if let Some(first) = removed.first().filter(|_| !has_braces && 2 * removed.len() == entries.len()) {
            migrated.replace_range(first.start..first.start + 2, "{}");
        }
        migrated
    }
}

/// The text of `content` after `migrate`. None if the content can stay as it is.
///
/// Language 0 also took UTF-16 without a byte order mark, and lines that end with a lone carriage return.
fn migrate_file(content: &[u8], migrate: impl FnOnce(&str) -> String) -> Option<String> {
    let mark: &[u8] = match content {
        [1..=255, 0, ..] => b"\xff\xfe",
        [0, 1..=255, ..] => b"\xfe\xff",
        _ => b"",
    };
    let text = decode(&[mark, content].concat()).ok()?;
    let migrated = migrate(&if text.contains('\n') { text } else { text.replace('\r', "\n") });
    (decode(content).ok().as_ref() != Some(&migrated)).then_some(migrated)
}

/// The text of `token` without its quotes.
fn text_of(token: &TokenWithSpan) -> String {
    match &token.token {
        Token::Word(word) => word.value.clone(),
        Token::SingleQuotedString(text) => text.clone(),
        Token::DollarQuotedString(text) => text.value.clone(),
        other => other.to_string(),
    }
}

/// The position in `text` that follows `characters` of `line`, which is counted from 1.
fn offset(text: &str, line: usize, characters: usize) -> usize {
    let start: usize = text.split_inclusive('\n').take(line - 1).map(str::len).sum();
    start + text[start..].chars().take(characters).map(char::len_utf8).sum::<usize>()
}

/// `text` with spaces in the `removed` ranges, but with all its lines, and with the new value of [`RESPELLED`] in the others.
fn edited(text: &str, removed: &[Range<usize>], respelled: &[Range<usize>]) -> String {
    let mut edited = String::with_capacity(text.len());
    for (position, own) in text.char_indices() {
        match respelled.iter().find(|range| range.contains(&position)) {
            Some(range) if range.start == position => edited += &format!("'{}'", RESPELLED.2),
            Some(_) => {}
            None if own != '\n' && removed.iter().any(|range| range.contains(&position)) => edited.push(' '),
            None => edited.push(own),
        }
    }
    edited
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draft(file: &str, text: &str, files: &[(&str, &[u8])], settings: &[(&str, &str)]) -> Draft {
        Draft {
            text: text.to_owned(),
            language: 0,
            file: file.to_owned(),
            folder: Default::default(),
            directory: Default::default(),
            settings: settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
            files: Bundle(files.iter().map(|(name, content)| ((*name).to_owned(), content.to_vec())).collect()),
            project: None,
            upstream_views: Default::default(),
        }
    }

    fn words(text: &str) -> String {
        Vec::from_iter(text.split_whitespace()).join(" ")
    }

    #[test]
    fn all_temporal_filters_are_true_now() {
        for (file, text, expected) in [
            ("p.sql", "SET 'temporal_filters' = 'all'; SELECT 'all'", "SET 'temporal_filters' = 'true'; SELECT 'all'"),
            ("p.yaml", "pipeline:\n  temporal_filters: all\n", "pipeline:\n  temporal_filters: 'true'\n"),
        ] {
            let migrated = draft(file, text, &[], &[("temporal_filters", "all")]).migrated();
            assert_eq!((migrated.text.as_str(), migrated.settings["temporal_filters"].as_str()), (expected, "true"));
        }
    }

    #[test]
    fn a_caret_between_integers_stays_the_exclusive_or() {
        let table = "CREATE TABLE t (n INT, d DOUBLE);";
        for (written, expected) in [
            ("n ^ 2, (n)^-1, '^a', d ^ 2, n ^ 0.5", "n # 2, (n)# -1, '^a', d ^ 2, n ^ 0.5"),
            ("1 -- a ^ b", "1 -- a ^ b"),
        ] {
            let migrated = draft("p.sql", &format!("{table} SELECT {written}"), &[], &[]).migrated();
            assert_eq!(migrated.text, format!("{table} SELECT {expected}"));
        }
        let yaml = "steps:\n  - where: s ~ '^a' AND n ^ 2 = 1\n    options: { delimiter: a^b }\n";
        assert_eq!(draft("p.yaml", yaml, &[], &[]).migrated().text, yaml.replace("n ^ 2", "n#  2"));
    }

    #[test]
    fn each_retired_setting_is_removed_wherever_it_stands() {
        let lossy = Some(RetiredSetting::LossyInference.mark());
        let without_project = Some(RetiredSetting::FunctionsWithoutProject.mark());
        for (name, value, mark) in [
            ("plan_revision", "1", None),
            ("plan_revision", "2", None),
            ("plan_revision", "3", None),
            ("schema_inference", "legacy", lossy),
            ("python.loading", "project", None),
            ("temporal_filters", "never", None),
            ("python.loading", "legacy", without_project),
        ] {
            let set = format!("SET '{name}' = '{value}'");
            let inner = [("a.sql", b"INCLUDE 'in/b.sql'".as_slice()), ("in/b.sql", set.as_bytes())];
            for (stored, expected) in [
                (draft("p.sql", &format!("{set}; SELECT 1"), &[], &[]), "; SELECT 1"),
                (draft("p.sql", &format!("SELECT 'é'; set {name} TO {value}"), &[], &[]), "SELECT 'é';"),
                (draft("p.sql", "INCLUDE 'a.sql';", &inner, &[]), "INCLUDE 'a.sql';"),
                (draft("p.sql", "SELECT 1", &[], &[(&name.to_uppercase(), value)]), "SELECT 1"),
                (draft("p.yaml", &format!("pipeline:\n  {name}: '{value}'\na: 1"), &[], &[]), "pipeline: {} a: 1"),
                (draft("p.yml", &format!("pipeline:\n  {name}: {value}\n  tick: 1s"), &[], &[]), "pipeline: tick: 1s"),
                (draft("p.yml", &format!("pipeline: {{{name}: {value}, a: é}}"), &[], &[]), "pipeline: { a: é}"),
                (draft("p.yml", &format!("pipeline: {{{name}: \"{value}\"}}"), &[], &[]), "pipeline: { }"),
            ] {
                let migrated = stored.clone().migrated();
                assert_eq!(words(&migrated.text), expected, "{}", stored.text);
                assert_eq!(migrated.text.lines().count(), stored.text.lines().count());
                assert_eq!(migrated.settings, BTreeMap::new());
                assert!(migrated.files.0.get("in/b.sql").is_none_or(|sql| sql.trim_ascii().is_empty()));
                let added = migrated.files.0.keys().find(|name| !stored.files.0.contains_key(*name));
                assert_eq!(added.map(String::as_str), mark, "{}", stored.text);
            }
        }
    }

    #[test]
    fn old_encodings_and_line_ends_become_utf_8() {
        let sql = "-- a remark\rSELECT 'é'";
        let little = Vec::from_iter(sql.encode_utf16().flat_map(u16::to_le_bytes));
        let big = Vec::from_iter(sql.encode_utf16().flat_map(u16::to_be_bytes));
        for content in [sql.as_bytes(), &little, &big] {
            let migrated = draft("p.sql", "--\rINCLUDE 'a.sql'", &[("a.sql", content)], &[]).migrated();
            assert_eq!(migrated.text, "--\nINCLUDE 'a.sql'");
            assert_eq!(migrated.files.0["a.sql"], "-- a remark\nSELECT 'é'".as_bytes());
        }
    }

    #[test]
    fn all_else_stays() {
        let set = "SET plan_revision = 3;";
        let sql = format!("SET 'schema_inference' = 'auto'; -- {set}\n/* ; {set} */ SELECT '; {set}', $$; {set}$$;");
        let yaml = "sources:\n  - pipeline:\n      plan_revision: 3\n";
        let current = Draft { language: Definition::LANGUAGE, ..draft("p.sql", set, &[], &[("plan_revision", "3")]) };
        for stored in [draft("p.sql", &sql, &[("f.py", set.as_bytes())], &[]), draft("p.yaml", yaml, &[], &[]), current]
        {
            let Draft { text, files, settings, .. } = stored.clone().migrated();
            assert_eq!((text, files, settings), (stored.text, stored.files, stored.settings));
        }
    }

    #[test]
    fn an_overridden_value_has_no_effect() {
        let stored = draft("p.sql", "SET 'schema_inference' = 'legacy'", &[], &[("schema_inference", "auto")]);
        let migrated = stored.clone().migrated();
        assert_eq!((migrated.text.trim(), migrated.files, migrated.settings), ("", stored.files, stored.settings));
    }
}
