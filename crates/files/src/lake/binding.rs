//! Remembers which field of a table each declared column is written to. A binding is stored in a property of the table.
//!
//! While the declared names stay the same, ids decide, so a column that another engine renames keeps its values. In an edited declaration
//! names decide first, because its author has seen the table's present names.

use super::fields::{are_nested_alike, children, id_of, is_row};
use arrow::datatypes::{Field, FieldRef};
use highwater_format::declared::same_name;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// See the module.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Binding {
    /// One for each declared column.
    pub links: Vec<Link>,
    /// The last other name under which the column with an id was declared. Staged records may still have it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub former_names: BTreeMap<String, String>,
    /// The ids of the columns outside the key that are declared NOT NULL.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_null: Vec<String>,
    /// The declared partitioning. If the table's differs and this does not, another engine has changed it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub partitioning: String,
}

/// A declared column or nested field.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Link {
    pub name: String,
    /// None if the table has yet to get the field. If the table lacks this id, the field was dropped.
    pub id: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub children: Vec<Link>,
}

impl Link {
    /// The index of its field among `fields`.
    pub fn find(&self, fields: &[FieldRef]) -> Option<usize> {
        fields.iter().position(|field| self.is_to(field))
    }

    pub fn is_to(&self, field: &Field) -> bool {
        self.id.as_ref() == Some(id_of(field))
    }
}

impl Binding {
    /// The binding that follows this one, for the `declared` columns and those of the `table`.
    pub fn renew(&self, declared: &[FieldRef], table: &[FieldRef]) -> Binding {
        let links = link_fields(declared, table, &self.links);
        let mut former_names = self.former_names.clone();
        let is_renamed = |old: &&Link| links.iter().any(|new| new.id == old.id && new.name != old.name);
        let renamed = self.links.iter().filter(is_renamed);
        former_names.extend(renamed.filter_map(|old| Some((old.id.clone()?, old.name.clone()))));
        former_names.retain(|id, _| table.iter().any(|field| id_of(field) == id));
        Binding { links, former_names, not_null: self.not_null.clone(), partitioning: self.partitioning.clone() }
    }

    /// The name that the declared column with this `index` had before.
    pub fn former_name(&self, index: usize) -> Option<&String> {
        self.former_names.get(self.links.get(index)?.id.as_ref()?)
    }

    pub fn to_json(&self) -> String {
        serde_json::json!(self).to_string()
    }
}

#[derive(Clone, Copy)]
enum Criterion {
    Id,
    Name,
    NameInAnyCase,
}

fn link_fields(declared: &[FieldRef], table: &[FieldRef], former: &[Link]) -> Vec<Link> {
    use Criterion::*;
    let is_edited = !declared.iter().map(|field| field.name()).eq(former.iter().map(|link| &link.name));
    let former_link = |field: &Field| former.iter().find(|link| link.name == *field.name());
    let mut found: Vec<Option<usize>> = vec![None; declared.len()];
    for criterion in if is_edited { [Name, NameInAnyCase, Id] } else { [Id, Name, NameInAnyCase] } {
        for (index, field) in declared.iter().enumerate() {
            let candidate = || match criterion {
                Id => former_link(field)?.find(table),
                Name => table.iter().position(|stored| stored.name() == field.name()),
                NameInAnyCase => table.iter().position(|stored| same_name(stored.name(), field.name())),
            };
            found[index] = found[index].or_else(|| candidate().filter(|own| !found.contains(&Some(*own))));
        }
    }
    let link = |(field, found): (&FieldRef, Option<usize>)| match found {
        Some(index) => link_field(field, &table[index], former),
        None => {
            let dropped = former_link(field).filter(|link| link.find(table).is_none());
            Link { name: field.name().clone(), id: dropped.and_then(|link| link.id.clone()), children: Vec::new() }
        }
    };
    declared.iter().zip(found).map(link).collect()
}

/// Links `declared` to `stored`, whose earlier link may be among `former`.
fn link_field(declared: &Field, stored: &Field, former: &[Link]) -> Link {
    let former = former.iter().find(|link| link.is_to(stored)).map_or(&[][..], |link| &link.children[..]);
    let links = if !are_nested_alike(declared, stored) {
        Vec::new()
    } else if is_row(stored) {
        link_fields(&children(declared), &children(stored), former)
    } else {
        children(declared).iter().zip(children(stored)).map(|(own, stored)| link_field(own, &stored, former)).collect()
    };
    Link { name: declared.name().clone(), id: Some(id_of(stored).clone()), children: links }
}

/// Describes each declared field that `table` has renamed or dropped. `prefix` is the path of their parent.
pub fn describe_differences(links: &[Link], table: &[FieldRef], prefix: &str, has_names: bool) -> Vec<String> {
    let mut notes = Vec::new();
    for link in links {
        let path = format!("{prefix}{}", link.name);
        let Some(stored) = link.find(table).map(|index| &table[index]) else {
            notes.push(format!(
                "column \"{path}\" was dropped from the table, so its values are not written; \
                remove it from the declaration, or add it to the table again"
            ));
            continue;
        };
        if has_names && !same_name(&link.name, stored.name()) {
            notes.push(format!(
                "column \"{path}\" was renamed to \"{}\" in the table, and is written there; keep the declared name, because \
                changing it may write all rows of a table with a key again",
                stored.name()
            ));
        }
        notes.extend(describe_differences(&link.children, &children(stored), &format!("{path}."), is_row(stored)));
    }
    notes
}
