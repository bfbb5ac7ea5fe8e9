//! Puts the names of a mirrored table in place of `{schema}` and `{table}`.
//!
//! Whoever may create a table chooses its name, so a name is data. It is quoted where the option has a syntax for that, and refused where
//! it would become a part of the option's syntax. No name is encoded, because an existing target must stay the same.

use super::{NAME_ADVICE, TABLE_NAME};
use highwater_core::error::{Error, Result};

const PLACEHOLDERS: [&str; 2] = ["{schema}", "{table}"];

/// The syntax of an option's value.
#[derive(Clone, Copy, PartialEq)]
enum Syntax {
    /// The name of a table in a database, in which a part may be quoted.
    TableName,
    /// A local path, or the URL of an object store.
    Path,
    Url,
    /// A list of hosts.
    Hosts,
    /// A Redis key, in which braces stand for columns.
    Key,
    Text,
}

impl Syntax {
    fn of(option: &str, template: &str) -> Self {
        match option {
            TABLE_NAME | "sink.progress-table" => Syntax::TableName,
            "path" | "table-path" | "location" | "warehouse" => Syntax::Path,
            "hostname" | "hosts" | "nodes" | "properties.bootstrap.servers" => Syntax::Hosts,
            "key" => Syntax::Key,
            "prefix" | "database-name" => Syntax::Url,
            _ if option.ends_with("url") || option.ends_with("uri") || template.contains("://") => Syntax::Url,
            // The options of Python's sinks and of other connectors may be paths, too.
            _ if template.contains('/') => Syntax::Path,
            _ => Syntax::Text,
        }
    }
}

/// The value `template` of `option`, with the `names` of a schema and a table in it. `quote` makes a name a part of a table's name.
///
/// # Errors
/// If a name would change the meaning of the value.
pub(super) fn fill(option: &str, template: &str, names: [&str; 2], quote: &dyn Fn(&str) -> String) -> Result<String> {
    let syntax = Syntax::of(option, template);
    let refuse =
        |effect: &str| Error::invalid(format!("its name would {effect} in option '{option}'")).help(NAME_ADVICE);

    // `plain` is the same value for a harmless name, which shows what the author means.
    let mut text = String::new();
    let mut plain = String::new();
    let mut rest = template;
    while let Some((at, which)) = (0..2).filter_map(|which| Some((rest.find(PLACEHOLDERS[which])?, which))).min() {
        text.push_str(&rest[..at]);
        plain.push_str(&rest[..at]);
        rest = &rest[at + PLACEHOLDERS[which].len()..];
        let name = names[which];
        if let Some(effect) = find_effect_of_name(syntax, &plain, name) {
            return Err(refuse(effect));
        }
        let written = if syntax == Syntax::TableName { quote(name) } else { name.to_owned() };
        let is_quoted_twice = written != name && plain.matches('"').count() % 2 == 1;
        let inner = written.strip_prefix('"').and_then(|inner| inner.strip_suffix('"'));
        text.push_str(inner.filter(|_| is_quoted_twice).unwrap_or(&written));
        plain.push('x');
    }
    text.push_str(rest);
    plain.push_str(rest);

    // A name can also complete or escape a reference together with its neighbours.
    if ["${", "$${"].iter().any(|mark| text.matches(mark).count() != plain.matches(mark).count()) {
        return Err(refuse("be read as a reference"));
    }
    if syntax == Syntax::Path && leaves_folder(&text, &plain) {
        return Err(refuse("lead out of its own folder"));
    }
    Ok(text)
}

/// How `name` would change the meaning of an option if it were inserted after the text `before`. None if it is only a name there.
fn find_effect_of_name(syntax: Syntax, before: &str, name: &str) -> Option<&'static str> {
    let is_dots = name.chars().all(|letter| letter == '.');
    let is_in_reference = before.rsplit_once("${").is_some_and(|(_, reference)| !reference.contains('}'));
    if is_in_reference {
        return (is_dots || name.contains(['/', '}'])).then_some("change a reference");
    }

    let is_in_authority = before.split_once("://").is_some_and(|(_, address)| !address.contains(['/', '?']));
    let has_only = |others: &str| name.chars().all(|letter| letter.is_ascii_alphanumeric() || others.contains(letter));
    match syntax {
        Syntax::Hosts => (!has_only("_-")).then_some("change the host"),
        Syntax::Url if is_in_authority => (!has_only("_-")).then_some("change the host"),
        Syntax::Url => (is_dots || name.contains(['/', '\\', '?', '#', '%', '&', '=', '@', '{', '}']))
            .then_some("change the meaning of the URL"),
        Syntax::Path if is_in_authority => (!has_only("_-.$")).then_some("change the bucket"),
        Syntax::Key => name.contains(['{', '}']).then_some("be read as a placeholder"),
        Syntax::TableName | Syntax::Path | Syntax::Text => None,
    }
}

/// True if `path` has another root than `plain`, climbs higher, or is one of the folders above it.
fn leaves_folder(path: &str, plain: &str) -> bool {
    let root = |path: &str| (path.starts_with('/'), path.starts_with("file:"), path.contains("://"));
    // The value of a reference may end with a slash.
    let climbs = |path: &str| {
        let after_references = path.split("${").skip(1).filter_map(|rest| Some(rest.split_once('}')?.1));
        let first_segments = after_references.filter_map(|rest| rest.split('/').next());
        segments(path).chain(first_segments).filter(|segment| *segment == "..").count()
    };
    root(path) != root(plain) || climbs(path) > climbs(plain) || segments(path).count() < segments(plain).count()
}

/// The names of the folders and of the file in `path`.
pub(super) fn segments(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|segment| !matches!(*segment, "" | "."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_quoted_or_refused_where_it_would_be_syntax() {
        let quote = |name: &str| {
            if name.contains(['.', '"']) { format!("\"{}\"", name.replace('"', "\"\"")) } else { name.to_owned() }
        };
        for (option, template, names, expected) in [
            ("topic", "{schema}.{table}", ["{table}", "{schema}"], "{table}.{schema}"),
            ("topic", "{schema}{table}", ["a$", "{env:KEY}"], "be read as a reference"),
            ("topic", "{table}${env:SUFFIX}", ["s", "a$"], "be read as a reference"),
            ("topic", "${env:PREFIX}{table}", ["s", "a$"], "${env:PREFIX}a$"),
            ("password", "${file:keys/{schema}/{table}}", ["s", "a b"], "${file:keys/s/a b}"),
            ("password", "${file:keys/{schema}/{table}}", ["s", "../root"], "change a reference"),
            ("table-name", "copy.{table}", ["s", "a.b"], "copy.\"a.b\""),
            ("table-name", "\"Copy\".{table}", ["s", "a.b"], "\"Copy\".\"a.b\""),
            ("table-name", "\"c_{table}\"", ["s", "a\".\"b"], "\"c_a\"\".\"\"b\""),
            ("path", "../lake/{table}/", ["s", "/api/ü 50%..*"], "../lake//api/ü 50%..*/"),
            ("path", "lake/c_{table}/", ["s", "../a"], "lake/c_../a/"),
            ("path", "lake/{table}/", ["s", "a/../../b"], "lead out of its own folder"),
            ("path", "lake/{table}/", ["s", "./"], "lead out of its own folder"),
            ("path", "lake/{schema}{table}/", [".", "."], "lead out of its own folder"),
            ("path", "${env:LAKE}{table}/", ["s", "../a"], "lead out of its own folder"),
            ("path", "{table}/", ["s", "/tmp"], "lead out of its own folder"),
            ("path", "{table}/", ["s", "s3://other"], "lead out of its own folder"),
            ("arg.folder", "out/{table}", ["s", ".."], "lead out of its own folder"),
            ("path", "s3://lake-{schema}/{table}/", ["a/b", "t"], "change the bucket"),
            ("url", "mysql://db/{schema}", ["a b", "t"], "mysql://db/a b"),
            ("url", "mysql://db/{schema}", ["a?ssl-mode=DISABLED", "t"], "change the meaning of the URL"),
            ("url", "https://api-{table}/", ["s", "a.example"], "change the host"),
            ("key", "{table}:{id}", ["s", "{name}"], "be read as a placeholder"),
        ] {
            match fill(option, template, names, &quote) {
                Ok(text) => assert_eq!(text, expected),
                Err(error) => assert_eq!(error.to_string(), format!("its name would {expected} in option '{option}'")),
            }
        }
    }
}
