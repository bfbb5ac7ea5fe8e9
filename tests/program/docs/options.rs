//! What documents say of options is what the program declares.
//!
//! A section between `<!-- options: NAME -->` and `<!-- end -->` is generated; `UPDATE_DOCS=1` writes it.
//!
//! A section named `shared redis,cassandra ssl.,password` has the options that begin with one of these prefixes, and that
//! all these connectors declare alike. The connectors' own tables leave them out, and link to the heading above that section.

use crate::support::documents;
use highwater::connector::{ConnectorSpec, OptionSpec, Preset, Side, Takes};
use highwater_builtin::CONNECTORS;
use highwater_connector::{FORMATS, TABLE_OPTIONS, registry};
use highwater_plan::type_name;
use highwater_sql::SETTINGS;
use std::fs;
use std::path::{Path, PathBuf};

/// A generated section of a page.
struct Section<'a> {
    /// The text since the previous section.
    before: &'a str,
    name: &'a str,
}

/// Splits a page into its generated sections and the text after the last one.
fn split_sections(page: &str) -> (Vec<Section<'_>>, &str) {
    let mut sections = Vec::new();
    let mut rest = page;
    while let Some((before, after)) = rest.split_once("<!-- options: ") {
        let (name, after) = after.split_once(" -->\n").expect("the mark is closed on its line");
        (_, rest) = after.split_once("<!-- end -->").expect("the section has an end");
        sections.push(Section { before, name });
    }
    (sections, rest)
}

/// Options that are printed once for several connectors.
struct SharedTable<'a> {
    name: &'a str,
    connectors: Vec<&'a str>,
    rows: Vec<String>,
    /// A link from a page in the same folder.
    link: String,
}

impl<'a> SharedTable<'a> {
    /// Returns `None` for a section of another kind.
    fn parse(page: &Path, section: &Section<'a>) -> Option<Self> {
        let name = section.name;
        let (connectors, prefixes) = name.strip_prefix("shared ")?.split_once(' ')?;
        let connectors = Vec::from_iter(connectors.split(','));
        let tables = Vec::from_iter(connectors.iter().map(|name| connector_rows(name).expect("the connector exists")));

        let mut rows = Vec::new();
        for prefix in prefixes.split(',') {
            let start = format!("| `{prefix}");
            let is_shared = |row: &&String| row.starts_with(&start) && tables.iter().all(|table| table.contains(row));
            let found = Vec::from_iter(tables[0].iter().filter(is_shared).cloned());
            assert!(!found.is_empty(), "{name}: the connectors share no option that begins with {prefix}");
            rows.extend(found);
        }

        let heading =
            section.before.lines().rfind(|line| line.starts_with("##")).expect("a shared table has a heading");
        let heading = heading.trim_start_matches('#').trim();
        let link = format!("[{heading}]({}#{})", page.file_name()?.to_str()?, heading.to_lowercase().replace(' ', "-"));
        Some(SharedTable { name, connectors, rows, link })
    }
}

/// What the section `name` must say.
fn generate_section(name: &str, shared: &[SharedTable]) -> Option<String> {
    match name.split_once(' ') {
        None if name == "connectors" => Some(overview()),
        None if name == "tables" => Some(table(&option_rows(TABLE_OPTIONS, false))),
        None if name == "registry" => Some(table(&option_rows(registry::OPTIONS, true))),
        None if name == "settings" => Some(table(&option_rows(SETTINGS, false))),
        Some(("connector", name)) => connector_section(name, shared),
        Some(("shared", _)) => Some(table(&shared.iter().find(|other| other.name == name)?.rows)),
        Some(("metadata", name)) => {
            Some(metadata(CONNECTORS.iter().find(|spec| spec.name == name).filter(|spec| !spec.metadata.is_empty())?))
        }
        Some(("format", name)) => {
            Some(table(&option_rows(FORMATS.iter().find(|spec| spec.name == name)?.options, true)))
        }
        _ => None,
    }
}

fn connector_rows(name: &str) -> Option<Vec<String>> {
    let spec = CONNECTORS.iter().find(|spec| spec.name == name)?;
    Some(option_rows(spec.options, spec.reads && spec.writes))
}

/// Each option of the connector is either in this section's table or in one that it links to.
fn connector_section(name: &str, shared: &[SharedTable]) -> Option<String> {
    let linked = Vec::from_iter(shared.iter().filter(|other| other.connectors.contains(&name)));
    let mut rows = connector_rows(name)?;
    rows.retain(|row| linked.iter().all(|other| !other.rows.contains(row)));
    let mut text = table(&rows);
    if !linked.is_empty() {
        let links = Vec::from_iter(linked.iter().map(|other| other.link.as_str()));
        text += &format!("\nSee also: {}.\n", links.join(", "));
    }
    Some(text)
}

fn overview() -> String {
    let mark = |yes| if yes { "✓" } else { "" };
    let row = |spec: &ConnectorSpec| {
        let ConnectorSpec { name, about, reads, writes, answers, .. } = spec;
        let page = match *name {
            "print" | "blackhole" | "memory" => format!("#{name}"),
            "datagen" | "nexmark" => format!("generators.md#{name}"),
            "file" => "files.md".to_owned(),
            _ => format!("{name}.md"),
        };
        format!("| [`{name}`]({page}) | {} | {} | {} | {about} |\n", mark(*reads), mark(*writes), mark(*answers))
    };
    "| Connector | Source | Sink | Lookup | Description |\n|---|---|---|---|---|\n".to_owned()
        + &CONNECTORS.iter().map(row).collect::<String>()
}

fn metadata(spec: &ConnectorSpec) -> String {
    let mut text = "| Metadata | Type | Access | Description |\n|---|---|---|---|\n".to_owned();
    for spec in spec.metadata {
        let (data_type, written) =
            (type_name(&(spec.data_type)()), if spec.writable { "read, written" } else { "read" });
        text.push_str(&format!("| `{}` | `{data_type}` | {written} | {} |\n", spec.name, spec.about));
    }
    text
}

fn table(rows: &[String]) -> String {
    format!("| Option | Type | Default | Description |\n|---|---|---|---|\n{}", rows.concat())
}

fn option_rows(specs: &[&OptionSpec], two_sides: bool) -> Vec<String> {
    let mut rows = Vec::new();
    for spec in specs {
        let takes = match spec.takes {
            Takes::Text | Takes::Secret => "text".to_owned(),
            Takes::Form(form) => form.to_owned(),
            Takes::Whole(..) | Takes::Real => "number".to_owned(),
            Takes::Bytes => "bytes".to_owned(),
            Takes::Duration => "duration".to_owned(),
            Takes::DurationOrOff => "duration or `off`".to_owned(),
            Takes::Flag => "boolean".to_owned(),
            Takes::Time => "timestamp".to_owned(),
            Takes::Choice(words) | Takes::Name(_, words) => {
                words.iter().map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", ")
            }
        };
        let preset = match spec.preset {
            Preset::Required => "required".to_owned(),
            Preset::Is("") => "empty".to_owned(),
            Preset::Is(text) => format!("`{text}`"),
            Preset::None(words) => words.to_owned(),
        };
        // The prefixes `scan.` and `sink.` already tell the side.
        let side = match spec.side {
            Side::Read if two_sides && !spec.name.starts_with("scan.") => "to read: ",
            Side::Written if two_sides && !spec.name.starts_with("sink.") && !spec.about.starts_with("to write") => {
                "to write: "
            }
            _ => "",
        };
        rows.push(format!("| `{}` | {takes} | {preset} | {side}{} |\n", spec.name, spec.about));
    }
    rows
}

#[test]
fn documents_say_what_is_declared() {
    let mut pages: Vec<(PathBuf, String)> = Vec::new();
    for path in documents::pages() {
        let text = fs::read_to_string(&path).expect("pages are UTF-8");
        pages.push((path, text));
    }
    // Sorted, so that the order of links does not depend on the file system.
    pages.sort();
    let mut shared = Vec::new();
    for (path, text) in &pages {
        let (sections, _) = split_sections(text);
        shared.extend(sections.iter().filter_map(|section| SharedTable::parse(path, section)));
    }

    let mut found = Vec::new();
    for (path, text) in &pages {
        let (sections, rest) = split_sections(text);
        let mut written = String::new();
        for Section { before, name } in sections {
            let section =
                generate_section(name, &shared).unwrap_or_else(|| panic!("{}: what is '{name}'?", path.display()));
            written.push_str(&format!("{before}<!-- options: {name} -->\n{section}<!-- end -->"));
            found.push(name.to_owned());
        }
        written.push_str(rest);
        if std::env::var_os("UPDATE_DOCS").is_some() && written != *text {
            fs::write(path, &written).expect("the document can be written");
        } else {
            assert!(written == *text, "{} is not what is declared; UPDATE_DOCS=1 writes it", path.display());
        }
    }

    let connectors = CONNECTORS.iter().filter(|spec| !spec.options.is_empty()).map(|spec| ("connector", spec.name));
    let formats = FORMATS.iter().filter(|spec| !spec.options.is_empty()).map(|spec| ("format", spec.name));
    let metadata = CONNECTORS.iter().filter(|spec| !spec.metadata.is_empty()).map(|spec| ("metadata", spec.name));
    for (kind, name) in connectors.chain(formats).chain(metadata).chain([
        ("connectors", ""),
        ("tables", ""),
        ("settings", ""),
        ("registry", ""),
    ]) {
        let wanted = format!("{kind} {name}");
        assert!(found.iter().any(|found| found == wanted.trim()), "no document has '{}'", wanted.trim());
    }
}

#[test]
fn declarations_hold_together() {
    let specs =
        CONNECTORS.iter().flat_map(|spec| spec.options).chain(TABLE_OPTIONS).chain(SETTINGS).chain(registry::OPTIONS);
    for spec in specs.chain(FORMATS.iter().flat_map(|spec| spec.options)) {
        if let Preset::Is(text) = spec.preset {
            spec.takes.check(text).unwrap_or_else(|error| panic!("{}: its own preset: {error}", spec.name));
        }
        assert!(!spec.about.is_empty() && !spec.about.contains('|'), "{}: what is it for?", spec.name);
    }
    for connector in CONNECTORS.iter() {
        let declared = connector.declared();
        let mut names: Vec<&str> = declared.iter().map(|option| &*option.name).collect();
        names.sort_unstable();
        let all = names.len();
        names.dedup();
        assert_eq!(names.len(), all, "connector '{}' declares an option twice", connector.name);
    }
}
