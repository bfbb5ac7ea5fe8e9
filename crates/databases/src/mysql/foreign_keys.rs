//! The foreign keys whose actions change rows. InnoDB carries these out without writing the rows to the binary log.

use super::server::query;
use crate::cdc::Layout;
use highwater_core::error::Result;
use highwater_format::declared::{DeclaredField, same_name};
use mysql::Conn;
use tracing::warn;

const RULES: &str = "\
SELECT table_name, constraint_name, delete_rule, update_rule FROM information_schema.referential_constraints \
WHERE constraint_schema = DATABASE() AND (delete_rule IN ('CASCADE', 'SET NULL') OR update_rule IN ('CASCADE', 'SET NULL'))";

const PARTS: &str = "\
SELECT constraint_name, column_name, referenced_table_schema, referenced_table_name, referenced_column_name \
FROM information_schema.key_column_usage WHERE table_schema = DATABASE() AND referenced_table_name IS NOT NULL ORDER BY ordinal_position";

/// What happens to a row when the row that it refers to changes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    None = 0,
    Cascade = 1,
    SetNull = 2,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ForeignKey {
    pub columns: Vec<String>,
    pub parent_database: String,
    pub parent: String,
    pub parent_columns: Vec<String>,
    pub on_delete: Action,
    pub on_update: Action,
    /// True if the parent is another table that has such keys itself.
    pub is_parent_a_child: bool,
}

/// Columns whose logged updates can change a table's rows.
#[derive(PartialEq)]
pub(super) struct UpdatedKey {
    pub database: String,
    pub table: String,
    pub columns: Vec<String>,
    /// The tables between, whose referenced columns pass the update on.
    pub through: Vec<String>,
}

/// The foreign keys of one table that are followed.
#[derive(PartialEq)]
pub(super) struct Links {
    pub keys: Vec<ForeignKey>,
    pub updated_keys: Vec<UpdatedKey>,
    /// The columns that an action needs, by name and by index into the layout: the primary key, those of `keys`, and those that other keys refer to.
    pub columns: Vec<(String, usize)>,
}

/// The foreign keys with actions in a database, each after the name of its table.
pub(super) struct ForeignKeys(Vec<(String, ForeignKey)>);

impl ForeignKeys {
    pub(super) fn read(conn: &mut Conn) -> Result<Self> {
        let rules: Vec<(String, String, String, String)> = query(conn, RULES, ())?;
        let parts: Vec<(String, String, String, String, String)> =
            if rules.is_empty() { Vec::new() } else { query(conn, PARTS, ())? };
        let action = |rule: &str| match rule {
            "CASCADE" => Action::Cascade,
            "SET NULL" => Action::SetNull,
            _ => Action::None,
        };
        let mut keys = Vec::new();
        for (table, name, on_delete, on_update) in &rules {
            let own = Vec::from_iter(parts.iter().filter(|(constraint, ..)| constraint == name));
            let Some((_, _, database, parent, _)) = own.first() else { continue };
            let key = ForeignKey {
                columns: own.iter().map(|(_, column, ..)| column.clone()).collect(),
                parent_database: database.clone(),
                parent: parent.clone(),
                parent_columns: own.iter().map(|(.., column)| column.clone()).collect(),
                on_delete: action(on_delete),
                on_update: action(on_update),
                is_parent_a_child: parent != table && rules.iter().any(|(other, ..)| same_name(other, parent)),
            };
            keys.push((table.clone(), key));
        }
        keys.sort();
        Ok(ForeignKeys(keys))
    }

    fn of_table(&self, table: &str) -> impl Iterator<Item = &ForeignKey> {
        self.0.iter().filter(move |(own, _)| own == table).map(|(_, key)| key)
    }

    /// None if no key of `table` is followed. That takes a mirror which keeps the table's rows.
    pub(super) fn links_of(&self, table: &str, layout: &Layout) -> Option<Links> {
        if layout.version.is_none() || !layout.expects_exact_rows() || layout.snapshot.keeps_only_keys {
            return None;
        }
        let names = Vec::from_iter(layout.schema.fields().iter().map(|field| DeclaredField::of(field).name));
        let find = |name: &String| names.iter().position(|own| same_name(own, name));
        let keys = Vec::from_iter(
            self.of_table(table).filter(|key| key.columns.iter().all(|name| find(name).is_some())).cloned(),
        );
        let referenced =
            self.0.iter().filter(|(_, key)| same_name(&key.parent, table)).flat_map(|(_, key)| &key.parent_columns);
        let mut columns = layout.identity.clone();
        for column in keys.iter().flat_map(|key| &key.columns).chain(referenced).filter_map(find) {
            if !columns.contains(&column) {
                columns.push(column);
            }
        }
        let columns = columns.into_iter().map(|column| (names[column].clone(), column)).collect();
        let updated_keys = keys.iter().flat_map(|key| self.find_updated_keys(key, &[])).collect();
        (!keys.is_empty()).then_some(Links { keys, updated_keys, columns })
    }

    /// The keys whose updates reach the table of `key`, from which they go on `through` further tables.
    fn find_updated_keys(&self, key: &ForeignKey, through: &[String]) -> Vec<UpdatedKey> {
        if key.on_update == Action::None || through.contains(&key.parent) {
            return Vec::new();
        }
        let mut found = vec![UpdatedKey {
            database: key.parent_database.clone(),
            table: key.parent.clone(),
            columns: key.parent_columns.clone(),
            through: through.to_vec(),
        }];
        let through = [through, std::slice::from_ref(&key.parent)].concat();
        let is_referenced = |column: &String| key.parent_columns.iter().any(|own| same_name(own, column));
        for above in self.of_table(&key.parent).filter(|above| above.columns.iter().any(is_referenced)) {
            found.extend(self.find_updated_keys(above, &through));
        }
        found
    }

    /// Warns of the keys of `table` that `links` lacks.
    pub(super) fn warn_of_unfollowed(&self, table: &str, links: Option<&Links>) {
        for key in self.of_table(table).filter(|key| links.is_none_or(|links| !links.keys.contains(key))) {
            warn!(
                table,
                parent = key.parent,
                "changes that this foreign key cascades are not in the binary log; only a mirror that keeps the table's rows follows them"
            );
        }
    }
}

impl Links {
    /// The positions of `names` among the columns.
    pub(super) fn positions(&self, names: &[String]) -> Option<Vec<usize>> {
        names.iter().map(|name| self.columns.iter().position(|(own, _)| same_name(own, name))).collect()
    }

    /// Identifies the keys in a checkpoint.
    pub(super) fn digest(&self) -> String {
        let describe = |key: &ForeignKey| {
            serde_json::json!([key.columns, key.parent, key.parent_columns, key.on_delete as u8, key.on_update as u8])
        };
        let keys = serde_json::Value::from_iter(self.keys.iter().map(describe));
        blake3::hash(keys.to_string().as_bytes()).to_hex()[..12].to_owned()
    }
}
