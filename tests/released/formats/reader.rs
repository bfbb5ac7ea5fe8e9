//! Reads a store as the last release would, by the description of its formats.

use super::declarations::split_list;
use super::{frozen_path, listed_changes};
use crate::released::archive::{list, name_of, read};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The last release as a reader, and what it could not read.
#[derive(Default)]
struct Reader {
    /// The members of each type, with their values.
    types: BTreeMap<String, Vec<(String, String)>>,
    /// The types of the files that it has read.
    seen: BTreeSet<&'static str>,
    problems: BTreeSet<String>,
}

impl Reader {
    fn new() -> Reader {
        let mut reader = Reader::default();
        let frozen = read(&frozen_path());
        let ignored = Vec::from_iter(listed_changes("ignored").into_iter().map(str::to_owned));
        for line in frozen.lines().chain(ignored.iter().map(String::as_str)) {
            let (owner, rest) = line.split_once(' ').unwrap();
            let (member, value) = rest.split_once(' ').unwrap_or((rest, ""));
            // The release does not miss a field that it ignores.
            let is_new = ignored.iter().any(|new| new == line);
            let member = if is_new && !member.ends_with('?') { format!("{member}?") } else { member.to_owned() };
            reader.types.entry(owner.to_owned()).or_default().push((member, value.to_owned()));
        }
        reader
    }

    fn member(&self, owner: &str, member: &str) -> Option<&str> {
        self.types.get(owner)?.iter().find(|(known, _)| known == member).map(|(_, value)| value.as_str())
    }

    /// The described type that `owner` calls `name`.
    fn resolve(&self, owner: &str, name: &str) -> Option<String> {
        let suffix = format!("::{}", name.rsplit("::").next()?);
        let own = format!("{}{suffix}", owner.split("::").next()?);
        self.types.keys().filter(|known| known.ends_with(&suffix)).min_by_key(|known| **known != own).cloned()
    }

    /// Reads `value` as a member of `owner` whose Rust type is `declared`.
    fn read_member(&mut self, owner: &str, declared: &str, value: &Value) {
        let (name, arguments) = declared.split_at(declared.find('<').unwrap_or(declared.len()));
        let parts: Vec<&Value> = match (name, value) {
            (_, Value::Null) => Vec::new(),
            ("Option" | "Box", _) => vec![value],
            ("Vec" | "BTreeSet", Value::Array(items)) => items.iter().collect(),
            ("BTreeMap", Value::Object(entries)) => entries.values().collect(),
            _ => {
                if let Some(described) = self.resolve(owner, name) {
                    self.read_whole(&described, value);
                }
                Vec::new()
            }
        };
        for part in parts {
            self.read_member(owner, split_list(arguments).last().unwrap(), part);
        }
    }

    fn read_whole(&mut self, owner: &str, value: &Value) {
        let known = self.read_fields(owner, value);
        for field in keys_of(value).into_iter().filter(|field| !known.contains(field)) {
            self.problems.insert(format!("{owner} has no field '{field}'"));
        }
    }

    /// Returns the names of the fields of `value` that belong to `owner`.
    fn read_fields(&mut self, owner: &str, value: &Value) -> Vec<String> {
        let members = self.types.get(owner).cloned().unwrap_or_default();
        if members.iter().any(|(member, _)| member.starts_with('|')) {
            return self.read_variant(owner, value);
        }
        let mut known = Vec::new();
        for (member, declared) in &members {
            if member == ".." {
                known.extend(match self.resolve(owner, declared) {
                    Some(inner) => self.read_fields(&inner, value),
                    None => keys_of(value),
                });
            } else if let Some(field) = member.strip_prefix('.') {
                let name = field.trim_end_matches('?');
                if name == field && value.get(name).is_none() {
                    self.problems.insert(format!("{owner} needs the field '{name}'"));
                }
                self.read_member(owner, declared, &value[name]);
                known.push(name.to_owned());
            }
        }
        known
    }

    fn read_variant(&mut self, owner: &str, value: &Value) -> Vec<String> {
        let tag = self.member(owner, "#tag").map(str::to_owned);
        let name = tag.as_ref().map_or(value, |tag| &value[tag]).as_str().map(str::to_owned);
        let name = name.unwrap_or_else(|| keys_of(value).concat());
        let variant = format!("{owner}::{name}");
        if self.member(owner, &format!("|{name}")).is_none() {
            self.problems.insert(format!("{owner} has no variant '{name}'"));
        } else if let Some(tag) = tag {
            return [self.read_fields(&variant, value), vec![tag]].concat();
        } else {
            self.read_whole(&variant, &value[&name]);
        }
        keys_of(value)
    }

    /// Checks that `version` is at most the greatest constant of `owner` whose member `is_wanted`.
    fn read_version(&mut self, owner: &str, is_wanted: impl Fn(&str) -> bool, version: u64, subject: &str) {
        let known = self.types[owner].iter().filter(|(member, _)| is_wanted(member));
        if known.filter_map(|(_, value)| value.parse().ok()).max() < Some(version) {
            self.problems.insert(format!("{subject} has no version {version}"));
        }
    }

    fn read_manifest(&mut self, manifest: &Value) {
        self.read_whole("manifest::Manifest", manifest);
        let version = manifest["version"].as_u64().unwrap();
        self.read_version("manifest", |member| member.starts_with("=VERSION"), version, "a manifest");
        for descriptor in manifest["steps"].as_array().unwrap().iter().filter_map(|step| step.get("descriptor")) {
            let kind = descriptor["kind"].as_str().unwrap();
            let version = descriptor["version"].as_u64().unwrap();
            self.read_version("operators", |member| member[1..] == *kind, version, &format!("the operator {kind}"));
        }
    }

    /// Reads the records, manifests, objects and markers below `path`.
    fn read_path(&mut self, path: &Path) {
        if path.is_dir() {
            list(path).iter().for_each(|entry| self.read_path(entry));
            return;
        }
        let bytes = std::fs::read(path).unwrap_or_default();
        if let Some(rest) = bytes.strip_prefix(b"HWOBJECT") {
            // An SSTable is an object of the version after that of all others.
            let version = u32::from_le_bytes(rest[..4].try_into().unwrap());
            let sstable_head = format!("\\x{version:02x}");
            if !self.member("sstable", "=HEAD").unwrap().contains(&sstable_head) {
                self.read_version("object", |member| member == "=VERSION", version.into(), "an object");
            }
            self.seen.insert("object");
        }

        let Ok(Value::Object(mut fields)) = serde_json::from_slice(&bytes) else { return };
        fields.remove("blake3");
        let value = Value::Object(fields);
        let folder = path.parent().unwrap();
        let (owner, value) = match name_of(folder) {
            "log" if folder.ends_with("_cluster/log") => ("cluster::Record", &value["record"]),
            "log" => ("log::Record", &value["record"]),
            ".highwater" => ("files::Marker", &value),
            _ if name_of(path).starts_with("manifest") => ("manifest::Manifest", &value),
            _ => return,
        };
        self.seen.insert(owner);
        if owner == "manifest::Manifest" {
            self.read_manifest(value);
        } else {
            self.read_whole(owner, value);
        }
    }
}

fn keys_of(value: &Value) -> Vec<String> {
    value.as_object().into_iter().flatten().map(|(key, _)| key.clone()).collect()
}

/// Checks that the last release reads all of the server's store and the markers of the file sinks below `folder`.
pub fn assert_last_release_reads(folder: &Path) {
    let mut reader = Reader::new();
    reader.read_path(folder);
    let kinds = ["cluster::Record", "files::Marker", "log::Record", "manifest::Manifest", "object"];
    assert_eq!(reader.seen, kinds.into(), "the test has not written every kind of file");
    assert!(
        reader.problems.is_empty(),
        "a node of the last release is in the cluster, and cannot read what was written: {:#?}\n\
         Write this only if State::nodes has no such node.\n\
         A pipeline's process does not know the cluster, so its server has to tell it.",
        reader.problems
    );
}

#[test]
fn unknown_kinds_fields_and_versions_are_found() {
    let mut reader = Reader::new();
    let spec = json!({"state": "paused", "version": 1, "workers": 1, "first_start": {"key": "", "rewind": true}});
    reader.read_whole("cluster::Record", &json!({"at": 1, "kind": "set_spec", "pipeline": "p", "spec": spec}));
    reader.read_whole("cluster::Record", &json!({"at": 1, "kind": "doubt", "term": 0, "newer": {"kind": "party"}}));
    reader.read_whole("log::Record", &json!({"kind": "stop", "generation": 1, "how": "", "why": ""}));
    reader.read_version("manifest", |member| member.starts_with("=VERSION"), 99, "a manifest");
    let expected = [
        "a manifest has no version 99",
        "cluster::DesiredStatus has no variant 'paused'",
        "cluster::Event has no variant 'party'",
        "cluster::FirstStart has no field 'rewind'",
        "cluster::Spec needs the field 'processes'",
        "log::Record has no field 'why'",
    ];
    assert_eq!(Vec::from_iter(&reader.problems), expected);
}
