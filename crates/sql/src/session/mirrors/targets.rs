//! Gives each target, and each name in SQL, to at most one table of a mirror.
//!
//! A table that has a target keeps it, whatever is created or renamed later. Otherwise the oldest table gets it.

use super::patterns::TablePatterns;
use super::placeholders::segments;
use super::topics::is_of_topics;
use super::{Expanded, Mirror, NAME_ADVICE, OptionTexts, PROGRESS_TABLE, TABLE_NAME, text_of};
use highwater_connector::CONNECTOR;
use highwater_connector::catalog::{CatalogTable, DescribedTable};
use highwater_core::error::{Error, Result};
use highwater_plan::Choices;
use std::collections::BTreeMap;

/// The options that name a target. The first one that is given counts.
const TARGET_OPTIONS: [&str; 5] = ["path", "topic", TABLE_NAME, "catalog-table", "key"];

/// PostgreSQL ignores the rest of a longer name.
const POSTGRES_NAME_BYTES: usize = 63;

/// A table that has been given a target.
struct Owner {
    table: CatalogTable,
    options: OptionTexts,
    had_target: bool,
}

/// The owners by the [parts](Mirror::target_parts) of their targets. Those of one entry differ in another option, such as `url`.
type Owners = BTreeMap<Vec<String>, Vec<Owner>>;

impl Mirror<'_> {
    /// Gives an obstacle to each of `tables` whose target or name in SQL is taken.
    ///
    /// # Errors
    /// If the definition lacks a placeholder, unless a mirror that has worked meets a new table.
    pub(super) fn assign_targets(
        &self,
        tables: &mut [DescribedTable],
        choices: &Choices,
        expanded: &mut Expanded,
    ) -> Result<()> {
        let entry = |table: &CatalogTable| format!("{} {}", self.name(), table.option_value);
        let had_target = |table: &CatalogTable| choices.mirrored_tables.contains(&entry(table));
        // A table that is set aside for a while must find its copy as it has left it.
        let mut candidates =
            Vec::from_iter(tables.iter_mut().filter(|table| table.obstacle.is_none() || had_target(&table.table)));
        let odd_characters =
            |name: &str| name.matches(|letter: char| !letter.is_alphanumeric() && letter != '_').count();
        candidates.sort_by_cached_key(|described| {
            (!had_target(&described.table), described.schema.id, odd_characters(&described.table.name))
        });

        let mut owners = Owners::new();
        let mut names = BTreeMap::new();
        for DescribedTable { table, obstacle, .. } in candidates {
            let Ok(options) = self.with_names(table) else { continue };
            let parts = self.target_parts(&options);
            let name = self.declared_name(table, "from");
            let is_same = |owner: &&Owner| owner.options == options || target_of(&owner.options) != target_of(&options);
            let conflict = if let Some(owner) = owners.get(&parts).into_iter().flatten().find(is_same) {
                let error = Error::invalid(format!(
                    "{} and {} would have the same copy",
                    owner.table.option_value, table.option_value
                ));
                if self.lacks_placeholder(&owner.table, table) {
                    let error = error.help("put {table} into the 'table-name', 'topic' or 'path' after INTO, and {schema} too if several schemas are mirrored");
                    if choices.mirror_definition.is_none() || (owner.had_target && had_target(table)) {
                        return Err(error.external());
                    }
                    Some(error)
                } else {
                    Some(error.help(NAME_ADVICE))
                }
            } else if let Some(other) = names.get(&name) {
                let error = Error::invalid(format!("{other} and {} would both be read as {name}", table.option_value));
                Some(error.help("leave one out, and copy it by a second mirror"))
            } else if let Some(inner) = self.copy_inside(&parts, &owners).filter(|_| !had_target(table)) {
                Some(
                    Error::invalid(format!("its folder already has the copy of {}", inner.option_value))
                        .help(NAME_ADVICE),
                )
            } else {
                self.check_not_reserved(&parts).err()
            };
            if let Some(conflict) = conflict {
                obstacle.get_or_insert(conflict);
                continue;
            }
            names.insert(name, table.option_value.clone());
            expanded.mirrored_tables.insert(entry(table));
            owners.entry(parts).or_default().push(Owner {
                table: table.clone(),
                options,
                had_target: had_target(table),
            });
        }
        expanded.warnings.extend(self.find_overlaps(&owners));
        Ok(())
    }

    /// A table whose existing copy is below the folder `parts`, in which Delta Lake then creates no table.
    fn copy_inside<'o>(&self, parts: &[String], owners: &'o Owners) -> Option<&'o CatalogTable> {
        if text_of(&self.into, CONNECTOR.name) != "delta" {
            return None;
        }
        let below = owners.range(parts.to_vec()..).take_while(|(other, _)| other.starts_with(parts));
        let mut inner = below.filter(|(other, _)| other.len() > parts.len()).flat_map(|(_, owners)| owners);
        inner.find(|owner| owner.had_target).map(|owner| &owner.table)
    }

    /// True if no option has a placeholder for a name in which the two tables differ.
    fn lacks_placeholder(&self, one: &CatalogTable, other: &CatalogTable) -> bool {
        let has = |placeholder: &str| self.into.values().any(|option| option.text.contains(placeholder));
        (one.schema == other.schema || !has("{schema}")) && (one.name == other.name || !has("{table}"))
    }

    /// The target in `options` in a form that is equal for all its spellings: the folders of a path, or the parts of a name.
    fn target_parts(&self, options: &OptionTexts) -> Vec<String> {
        match target_of(options) {
            Some(("path", path)) => segments(path).map(str::to_owned).collect(),
            // Kafka refuses a topic that differs from another only by '.' and '_'.
            Some(("topic", topic)) => vec![topic.trim().replace('.', "_")],
            Some((TABLE_NAME, name)) if text_of(&self.into, CONNECTOR.name) == "postgres" => postgres_name_parts(name),
            Some((_, name)) => vec![name.to_owned()],
            None => Vec::new(),
        }
    }

    /// Refuses a target in which Highwater or the target's system keeps its own records.
    fn check_not_reserved(&self, parts: &[String]) -> Result<()> {
        let is_reserved = |part: &&String| match target_of(&self.into) {
            Some(("path", _)) => *part == "_delta_log",
            Some(("topic", _)) => {
                ["__consumer_offsets", "__transaction_state"].contains(&part.as_str())
                    || (part.starts_with("highwater_") && part.ends_with("_progress") && part.contains("_group_"))
            }
            Some((TABLE_NAME, _)) => *part == PROGRESS_TABLE && parts.last() == Some(*part),
            _ => false,
        };
        match parts.iter().find(is_reserved) {
            Some(part) => {
                Err(Error::invalid(format!("its copy would take the reserved name '{part}'")).help(NAME_ADVICE))
            }
            None => Ok(()),
        }
    }

    /// Warnings about targets that only some systems or readers tell apart. Earlier releases have written such targets.
    fn find_overlaps(&self, owners: &Owners) -> Vec<String> {
        let connector = text_of(&self.into, CONNECTOR.name);
        let may_ignore_case = matches!(connector, "mysql" | "iceberg" | "delta" | "file");
        let mut by_lowercase = BTreeMap::new();
        let mut warnings = Vec::new();
        for (parts, own) in owners {
            let table = &own[0].table.option_value;
            if let Some(other) = by_lowercase.insert(parts.join("/").to_lowercase(), table)
                && may_ignore_case
            {
                warnings.push(format!(
                    "the copies of {other} and {table} differ only in case, so they are one copy in a system that ignores it; {NAME_ADVICE}"
                ));
            }
            if let Some(outer) = (1..parts.len()).find_map(|length| owners.get(&parts[..length])) {
                warnings.push(format!(
                    "the copy of {table} is inside the folder of {}, whose readers may get its rows too; {NAME_ADVICE}",
                    outer[0].table.option_value
                ));
            }
        }
        warnings
    }

    /// Refuses a copy that would be copied in its turn.
    pub(super) fn check_copy_is_not_read(&self, table: &CatalogTable, patterns: &TablePatterns) -> Result<()> {
        if is_of_topics(&self.from) || text_of(&self.from, "url") != text_of(&self.into, "url") {
            return Ok(());
        }
        let parts = self.target_parts(&self.with_names(table)?);
        let is_read = match parts.as_slice() {
            [schema, name] => patterns.matches(schema, name, *schema == table.schema),
            [name] => patterns.matches(&table.schema, name, true),
            _ => false,
        };
        if is_read {
            let error =
                Error::invalid(format!("the copy {} is one of the tables that the mirror reads", parts.join(".")));
            return Err(error.help("write into another schema or database"));
        }
        Ok(())
    }
}

/// Name and value of the option that names the target.
fn target_of(options: &OptionTexts) -> Option<(&'static str, &str)> {
    TARGET_OPTIONS.into_iter().find_map(|name| Some((name, options.get(name)?.text.as_str())))
}

/// The schema, if `text` has one, and the table, as PostgreSQL reads them.
fn postgres_name_parts(text: &str) -> Vec<String> {
    let mut parts = Vec::new();
    let mut part = String::new();
    let mut is_quoted = false;
    let mut letters = text.trim().chars().peekable();
    while let Some(letter) = letters.next() {
        match letter {
            '"' if is_quoted && letters.next_if_eq(&'"').is_some() => part.push('"'),
            '"' => is_quoted = !is_quoted,
            '.' if !is_quoted => parts.push(std::mem::take(&mut part)),
            _ => part.push(letter),
        }
    }
    parts.push(part);
    // A reference may be longer than its value.
    for part in parts.iter_mut().filter(|part| !part.contains("${")) {
        part.truncate(part.floor_char_boundary(POSTGRES_NAME_BYTES));
    }
    parts
}
