//! Describes the formats of a checkout from its sources. Unlike samples of what a program writes, these have every rare field, too.

use crate::released::archive::read;
use regex::Regex;
use std::path::Path;

/// The files whose types one node writes and another reads, each with the prefix of these types. If a type moves, its new file gets
/// the same prefix.
const SOURCES: &[(&str, &str)] = &[
    ("cluster", "server/src/cluster/record.rs"),
    ("cluster", "server/src/cluster/record/legacy.rs"),
    ("cluster", "server/src/cluster/contacts.rs"),
    ("cluster", "server/src/problem.rs"),
    ("cluster", "server/src/restarts.rs"),
    ("cluster", "start/src/suspect.rs"),
    ("project", "server/src/definition/project.rs"),
    ("log", "checkpoint/src/journal.rs"),
    ("log", "checkpoint/src/log.rs"),
    ("time", "core/src/time.rs"),
    ("manifest", "checkpoint/src/manifest.rs"),
    ("manifest", "checkpoint/src/manifest/legacy.rs"),
    ("manifest", "checkpoint/src/sink_keys.rs"),
    ("manifest", "checkpoint/src/spilled.rs"),
    ("manifest", "connector/src/lib.rs"),
    ("manifest", "core/src/state/records.rs"),
    ("manifest", "plan/src/canonical.rs"),
    ("manifest", "plan/src/choices.rs"),
    ("manifest", "plan/src/legacy/rules.rs"),
    ("manifest", "plan/src/state.rs"),
    ("manifest", "plan/src/state/stored.rs"),
    ("operators", "plan/src/state/operators.rs"),
    ("object", "checkpoint/src/object.rs"),
    ("sstable", "checkpoint/src/sstable.rs"),
    ("control", "checkpoint/src/control.rs"),
    ("feed", "checkpoint/src/feed.rs"),
    ("gaps", "checkpoint/src/gaps.rs"),
    ("gaps", "connector/src/table_status.rs"),
    ("markers", "checkpoint/src/markers.rs"),
    ("skipped", "checkpoint/src/skipped.rs"),
    ("pins", "checkpoint/src/pins.rs"),
    ("repairs", "checkpoint/src/repairs.rs"),
    ("reservations", "checkpoint/src/reservations.rs"),
    ("reservations", "connector/src/reservation.rs"),
    ("schemas", "checkpoint/src/schemas.rs"),
    ("schemas", "connector/src/schema_change.rs"),
    ("starts", "checkpoint/src/starts.rs"),
    ("files", "files/src/file/sink/publish.rs"),
    ("buckets", "files/src/file/sink/objects/markers.rs"),
    ("lake", "files/src/lake/binding.rs"),
    ("lake", "files/src/lake/read_schema.rs"),
    ("delta", "files/src/delta/scan.rs"),
    ("delta", "files/src/delta/change_feed.rs"),
    ("iceberg", "files/src/iceberg/source/name.rs"),
    ("iceberg", "files/src/iceberg/source/start.rs"),
    ("kafka", "kafka/src/progress.rs"),
    ("kafka", "kafka/src/sink/names.rs"),
    ("mysql", "databases/src/mysql/facts.rs"),
    ("mysql", "databases/src/mysql/marker.rs"),
    ("postgres", "databases/src/postgres/facts.rs"),
    ("postgres", "databases/src/postgres/marker.rs"),
];

/// A type that serde can read: its attributes, `struct` or `enum`, its name and its body.
const TYPE: &str = r"(?m)^#\[derive\(.*Deserialize.*\n((?:#\[.*\n)*)(?:pub\S* )?(struct|enum) (\w+)(?:<.*>)? ?(\(.*\)|\{.*\}|[({]\n(?: .*\n|\n)*[)}])";

/// The parts of formats that are not types, each with its name and its value: versions, and the table of markers in a database.
const CONSTANTS: [&str; 3] = [
    r"(?m)^(?:pub )?const (VERSION\w*|MAGIC|HEAD): .* = (.*);",
    r#"Format \{\s*name: "(\w+)",[^}]*upgrades: &\[([^\]]*)\]"#,
    r#"CREATE TABLE IF NOT EXISTS \{(progress)\} ([^"]*)""#,
];

/// The lines of formats.txt for the sources in `checkout`.
pub fn describe(checkout: &Path) -> Vec<String> {
    let types = Regex::new(TYPE).unwrap();
    let constants = CONSTANTS.map(|pattern| Regex::new(pattern).unwrap());
    let mut lines = Vec::new();
    for (prefix, file) in SOURCES {
        let source = read(&checkout.join("crates").join(file));
        let code = Vec::from_iter(source.lines().filter(|line| !line.trim_start().starts_with("//"))).join("\n");
        let lines_before = lines.len();
        for found in types.captures_iter(&code) {
            let (_, [attributes, keyword, name, body]) = found.extract();
            lines.extend(describe_type(&format!("{prefix}::{name}"), split_attributes(attributes).0, keyword, body));
        }
        for found in constants.iter().flat_map(|pattern| pattern.captures_iter(&code)) {
            let value = Vec::from_iter(found[2].split_whitespace().filter(|word| *word != "\\")).join(" ");
            let value = if *prefix == "operators" { (value.matches("Upgrade").count() + 1).to_string() } else { value };
            lines.push(format!("{prefix} ={} {value}", &found[1]));
        }
        assert!(lines.len() > lines_before, "crates/{file} declares no format: list the file to which it has moved");
    }
    lines
}

/// The arguments of the `#[serde(…)]` attributes of a type, a variant or a field.
struct Attributes<'a>(Vec<(&'a str, &'a str)>);

impl<'a> Attributes<'a> {
    /// The value of the argument `name`; empty if it has none.
    fn get(&self, name: &str) -> Option<&'a str> {
        self.0.iter().find(|(key, _)| *key == name).map(|(_, value)| *value)
    }
}

/// The attributes with which `text` begins, and the rest.
fn split_attributes(mut text: &str) -> (Attributes<'_>, &str) {
    let mut arguments = Vec::new();
    while let Some((attribute, rest)) = text.trim_start().strip_prefix("#[").and_then(|rest| rest.split_once(']')) {
        for argument in attribute.strip_prefix("serde").into_iter().flat_map(split_list) {
            let (key, value) = argument.split_once(" = ").unwrap_or((argument, ""));
            arguments.push((key, value.trim_matches('"')));
        }
        text = rest;
    }
    (Attributes(arguments), text.trim())
}

/// The items of a `list` in brackets of any kind.
pub(super) fn split_list(list: &str) -> Vec<&str> {
    let mut depth = 0;
    let is_separator = |character: char| {
        depth += i32::from("([{<".contains(character)) - i32::from(")]}>".contains(character));
        character == ',' && depth == 0
    };
    list[1..list.len() - 1].split(is_separator).map(str::trim).filter(|item| !item.is_empty()).collect()
}

fn describe_type(name: &str, attributes: Attributes, keyword: &str, body: &str) -> Vec<String> {
    if let Some(stored) = attributes.get("from").or(attributes.get("try_from")) {
        return vec![format!("{name} .. {}", stored.rsplit("::").next().unwrap())];
    }
    if keyword == "struct" {
        return describe_fields(name, body, attributes.get("default").is_some());
    }
    let mut lines = Vec::from_iter(attributes.get("tag").map(|tag| format!("{name} #tag {tag}")));
    for (own, variant) in split_list(body).into_iter().map(split_attributes) {
        let (spelled, fields) = variant.split_at(variant.find([' ', '(']).unwrap_or(variant.len()));
        let spelled = match (own.get("rename"), attributes.get("rename_all")) {
            (Some(renamed), _) => renamed.to_owned(),
            (None, Some("snake_case")) => to_snake_case(spelled),
            (None, Some(rule)) => panic!("{name}: add the rule {rule} here"),
            (None, None) => spelled.to_owned(),
        };
        lines.push(format!("{name} |{spelled}"));
        if !fields.is_empty() {
            lines.extend(describe_fields(&format!("{name}::{spelled}"), fields.trim(), false));
        }
    }
    lines
}

/// The lines for the fields in `body`, which is in braces or parentheses.
fn describe_fields(owner: &str, body: &str, have_defaults: bool) -> Vec<String> {
    let fields = split_list(body).into_iter().map(split_attributes);
    let fields = fields.filter(|(attributes, _)| attributes.get("skip").is_none());
    if body.starts_with('(') {
        let types = Vec::from_iter(fields.map(|(_, field)| field.trim_start_matches("pub ")));
        return vec![format!("{owner} {} {}", if types.len() == 1 { ".." } else { "()" }, types.join(", "))];
    }
    let describe = |(attributes, field): (Attributes, &str)| {
        let (declared, value) = field.split_once(": ").unwrap();
        if attributes.get("flatten").is_some() {
            return format!("{owner} .. {value}");
        }
        let name = attributes.get("rename").or(declared.rsplit(' ').next()).unwrap();
        let is_optional = have_defaults || attributes.get("default").is_some() || value.starts_with("Option<");
        format!("{owner} .{name}{} {value}", if is_optional { "?" } else { "" })
    };
    fields.map(describe).collect()
}

fn to_snake_case(name: &str) -> String {
    let mut snake = String::new();
    for character in name.chars() {
        if character.is_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(character.to_ascii_lowercase());
    }
    snake
}
