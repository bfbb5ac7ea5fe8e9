//! Decides how a table's schema follows a declaration, and the migrations of a mirrored table. The formats make the edits.

use super::binding::{Binding, Link, describe_differences};
use super::fields::{are_nested_alike, children, created_columns, holds, id_of, wider_type};
use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType, Field, FieldRef, Fields, SchemaRef};
use highwater_connector::schema_change::SchemaChange;
use highwater_connector::{OptionSpec, Preset, Table, Takes};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_format::column_mapping::find;
use highwater_format::declared::with_names;
use std::collections::HashSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use tracing::warn;

pub const AUTO_CREATE: OptionSpec = OptionSpec::writing(
    highwater_connector::catalog::AUTO_CREATE.name,
    Takes::Flag,
    Preset::Is("true"),
    "whether to create the table if it is missing, and to alter it to fit the declaration",
);

pub const RENAMED_FROM: OptionSpec = OptionSpec::writing(
    "sink.renamed-from.*",
    Takes::Text,
    Preset::None(""),
    "the former name of this declared column, which is then renamed in the table",
);

/// Number of commits that altering a table may take. Most follow a race that another writer has won.
pub const ALTER_ATTEMPTS_MAX: usize = 20;

/// The schema of a table while it is edited in memory. Columns are given by their index, and nested fields by a path of indexes among
/// [`children`].
pub trait SchemaEditor {
    fn fields(&self) -> Result<Fields>;
    fn can_widen(&self, from: &DataType, to: &DataType) -> bool;
    fn widen(&mut self, path: &[usize], to: &DataType) -> Result<()>;
    /// As [`SchemaEditor::widen`], to a type for which all files have to be written again.
    fn convert(&mut self, path: &[usize], to: &DataType) -> Result<()>;
    /// Inserts an optional field with a new id, at `index` of the ROW at `parent`.
    fn insert(&mut self, parent: &[usize], index: usize, field: &Field) -> Result<()>;
    fn remove(&mut self, column: usize) -> Result<()>;
    fn rename(&mut self, column: usize, name: &str);
    fn allow_null(&mut self, column: usize);
    /// Records a key that all rows of the table fit, if the format has keys.
    fn set_key(&mut self, _columns: &[usize]) {}
    /// Removes the recorded key, `unless` it has these columns.
    fn release_key(&mut self, _unless: &[usize]) {}
}

/// The part of a sink's declaration that is the same for all formats.
pub struct DeclaredTable {
    pub name: String,
    /// The columns under their declared names.
    pub columns: SchemaRef,
    /// See [`created_columns`].
    created: Fields,
    pub primary_key: Vec<usize>,
    /// In a form that does not depend on its spelling. Empty if none is declared.
    pub partitioning: String,
    /// True if the table may be created and altered.
    pub alters: bool,
    renames: Vec<SchemaChange>,
    /// True if the checkpoint shows that the pipeline has committed to the table.
    is_resumed: AtomicBool,
    needs_history: bool,
    warnings: Mutex<HashSet<String>>,
}

impl DeclaredTable {
    pub fn of(table: &Table, partitioning: String) -> Result<DeclaredTable> {
        let options = &table.options;
        let columns = with_names(&table.schema);
        let mut renames = Vec::new();
        for (name, former) in options.each(&RENAMED_FROM) {
            let undeclared = || options.wrong(RENAMED_FROM.of(name), format!("there is no column \"{name}\""));
            let to = columns.field(find(columns.fields(), name).ok_or_else(undeclared)?).name().clone();
            renames.push(SchemaChange::RenameColumn { from: former.text.clone(), to });
        }
        Ok(DeclaredTable {
            name: table.name.clone(),
            columns,
            created: created_columns(table),
            primary_key: table.primary_key.clone(),
            partitioning,
            alters: options.flag(&AUTO_CREATE)?,
            renames,
            is_resumed: AtomicBool::new(false),
            needs_history: !crate::file::is_at_least_once(options),
            warnings: Mutex::default(),
        })
    }

    pub fn set_resumed(&self) {
        self.is_resumed.store(true, Ordering::Relaxed);
    }

    /// Refuses to create a table whose earlier rows would be missing.
    pub fn check_not_dropped(&self) -> Result<()> {
        if !self.needs_history || !self.is_resumed.load(Ordering::Relaxed) {
            return Ok(());
        }
        Err(Error::invalid(
            "the sink's history is lost: the table that the pipeline has written was dropped or renamed",
        )
        .help("restore the table, or start with a new checkpoint store to fill a new one"))
    }

    /// The name of the table property with the sink's binding.
    pub fn property(&self) -> String {
        format!("highwater.columns.{}", self.name)
    }

    /// The binding in the value of that `property`. A resumed sink without one has found its columns by name among the `earlier` ones.
    pub fn stored_binding(&self, property: Option<&str>, earlier: impl FnOnce() -> Fields) -> Binding {
        match property.and_then(|text| serde_json::from_str(text).ok()) {
            Some(binding) => binding,
            None if self.is_resumed.load(Ordering::Relaxed) => self.bind(&Binding::default(), &earlier()),
            None => Binding::default(),
        }
    }

    /// The binding of this declaration to the columns of the `table`.
    pub fn bind(&self, former: &Binding, table: &Fields) -> Binding {
        let mut binding = former.renew(self.columns.fields(), table);
        let is_not_null =
            |index: &usize| !self.columns.field(*index).is_nullable() && !self.primary_key.contains(index);
        let not_null = (0..binding.links.len()).filter(is_not_null);
        binding.not_null = not_null.filter_map(|index| binding.links[index].id.clone()).collect();
        if !self.partitioning.is_empty() {
            binding.partitioning.clone_from(&self.partitioning);
        }
        binding
    }

    /// True if the declaration asks for another partitioning than it did for the `former` binding, and than the `actual` one.
    pub fn changes_partitioning(&self, former: &Binding, actual: &str) -> bool {
        !["", former.partitioning.as_str(), actual].contains(&self.partitioning.as_str())
    }

    pub fn partitioning_error(&self, actual: &str) -> Error {
        Error::invalid(format!("the table is partitioned by ({actual}), not by ({})", self.partitioning))
    }

    /// Warns once of each change by another engine that the declaration does not have.
    pub fn warn_of_differences(&self, binding: &Binding, table: &Fields, partitioning: &str) {
        describe_differences(&binding.links, table, "", true).into_iter().for_each(|note| self.warn(note));
        if !self.partitioning.is_empty() && self.partitioning != partitioning {
            self.warn(format!("{}, and new files follow the table", self.partitioning_error(partitioning)));
        }
    }

    fn warn(&self, message: String) {
        if lock(&self.warnings).insert(message.clone()) {
            warn!(table = self.name, "{message}");
        }
    }

    /// Makes the declared renames, and those `changes` that [`DeclaredTable::extend`] cannot derive.
    pub fn migrate(&self, schema: &mut dyn SchemaEditor, former: &Binding, changes: &[SchemaChange]) -> Result<()> {
        let declared = &self.created;
        for change in self.renames.iter().chain(changes).filter(|_| self.alters) {
            let table = schema.fields()?;
            let links = former.renew(declared, &table).links;
            let is_written = |column: usize| links.iter().any(|link| link.is_to(&table[column]));
            let stored = |name: &str| match find(declared, name) {
                Some(index) => links[index].find(&table),
                None => find(&table, name).filter(|column| !is_written(*column)),
            };
            let key = Vec::from_iter(self.primary_key.iter().filter_map(|index| links[*index].find(&table)));
            match change {
                SchemaChange::RenameColumn { from, to } => {
                    if let Some(column) = find(&table, from)
                        && stored(to).is_none_or(|other| other == column)
                        && table[column].name() != to
                    {
                        schema.rename(column, to);
                    }
                }
                SchemaChange::AddColumn(name) => {
                    if let Some(index) = find(declared, name)
                        && stored(name).or(find(&table, name)).is_none()
                    {
                        schema.insert(&[], table.len(), &declared[index])?;
                    }
                }
                // The mirror writes all rows again, so the column can begin empty.
                SchemaChange::ChangeType(name) => {
                    if let Some((index, column)) = find(declared, name).zip(stored(name))
                        && !can_keep(schema, &declared[index], &table[column])
                    {
                        schema.remove(column)?;
                        schema.insert(&[], column, &declared[index])?;
                    }
                }
                // The old rows may have no values in the new key, so it is recorded after their replacement.
                SchemaChange::ChangeKey if !changes.contains(&SchemaChange::ReplaceRows) => schema.set_key(&key),
                SchemaChange::ReplaceRows => {
                    schema.release_key(if key.len() == self.primary_key.len() { &key } else { &[] });
                    let was_written = |column: &usize| former.links.iter().any(|link| link.is_to(&table[*column]));
                    for column in (0..table.len()).filter(was_written).filter(|column| !is_written(*column)) {
                        schema.allow_null(column);
                    }
                }
                SchemaChange::AllowNull(name) => {
                    if let Some(column) = stored(name).filter(|column| !key.contains(column)) {
                        schema.allow_null(column);
                    }
                }
                SchemaChange::DropColumn(name) | SchemaChange::ClearColumn(name) if find(declared, name).is_none() => {
                    stored(name).map_or(Ok(()), |column| schema.remove(column))?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Makes the conversions among `changes`. They follow the other ones, so columns have their new names.
    pub fn convert(&self, schema: &mut dyn SchemaEditor, former: &Binding, changes: &[SchemaChange]) -> Result<()> {
        let (declared, table) = (self.columns.fields(), schema.fields()?);
        let links = former.renew(declared, &table).links;
        for change in changes.iter().filter(|_| self.alters) {
            let SchemaChange::ConvertColumn(name) = change else { continue };
            let Some(index) = find(declared, name) else { continue };
            convert_field(schema, &[], &declared[index], &links[index], &table)?;
        }
        Ok(())
    }

    /// Adds and widens fields, and drops the NOT NULL that the declaration has lost. No value of the table changes.
    pub fn extend(&self, schema: &mut dyn SchemaEditor, former: &Binding) -> Result<()> {
        if !self.alters {
            return Ok(());
        }
        let table = schema.fields()?;
        let Binding { links, not_null, .. } = self.bind(former, &table);
        for (column, field) in table.iter().enumerate() {
            let is_key = self.primary_key.iter().any(|index| links[*index].is_to(field));
            if former.not_null.contains(id_of(field)) && !not_null.contains(id_of(field)) && !is_key {
                schema.allow_null(column);
            }
        }
        self.extend_fields(schema, &[], &self.created, &links, &table)
    }

    fn extend_fields(
        &self,
        schema: &mut dyn SchemaEditor,
        parent: &[usize],
        declared: &[FieldRef],
        links: &[Link],
        table: &[FieldRef],
    ) -> Result<()> {
        let added = declared.iter().zip(links).filter(|(_, link)| link.id.is_none());
        for (index, (field, _)) in (table.len()..).zip(added) {
            schema.insert(parent, index, field)?;
        }
        for (field, link) in declared.iter().zip(links) {
            let Some(index) = link.find(table) else { continue };
            let stored = &table[index];
            let path = [parent, &[index]].concat();
            if are_nested_alike(field, stored) {
                // The keys of a map cannot be altered.
                let first = usize::from(matches!(stored.data_type(), DataType::Map(..)));
                let links = &link.children[first..];
                self.extend_fields(schema, &path, &children(field)[first..], links, &children(stored))?;
            } else if let Some(wider) = wider_type(field, stored) {
                if can_widen(schema, stored, &wider) {
                    schema.widen(&path, &wider)?;
                } else if holds(field, stored) {
                    self.warn(format!(
                        "column \"{}\" is narrower in the table and is not widened, so a larger value fails the run",
                        field.name()
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Converts the parts of a field among the `siblings` at `parent` that cannot take the values of `declared`.
fn convert_field(
    schema: &mut dyn SchemaEditor,
    parent: &[usize],
    declared: &Field,
    link: &Link,
    siblings: &[FieldRef],
) -> Result<()> {
    let Some(index) = link.find(siblings) else { return Ok(()) };
    let (stored, path) = (&siblings[index], [parent, &[index]].concat());
    if are_nested_alike(declared, stored) {
        // The keys of a map cannot be altered.
        let first = usize::from(matches!(stored.data_type(), DataType::Map(..)));
        let mut parts = children(declared).into_iter().zip(&link.children).skip(first);
        return parts.try_for_each(|(part, link)| convert_field(schema, &path, &part, link, &children(stored)));
    }
    let is_scalar = |field: &Field| !field.data_type().is_nested();
    let converts = is_scalar(declared) && is_scalar(stored) && !can_keep(schema, declared, stored);
    if converts { schema.convert(&path, declared.data_type()) } else { Ok(()) }
}

fn can_widen(schema: &dyn SchemaEditor, stored: &Field, to: &DataType) -> bool {
    let is_too_wide = matches!(to, DataType::Decimal128(digits, _) if *digits > DECIMAL128_MAX_PRECISION);
    !is_too_wide && schema.can_widen(stored.data_type(), to)
}

/// True if `stored` has all values of `declared` with their meaning, at least after it is widened.
fn can_keep(schema: &dyn SchemaEditor, declared: &Field, stored: &Field) -> bool {
    if are_nested_alike(declared, stored) {
        return children(declared).iter().zip(children(stored)).all(|(own, stored)| can_keep(schema, own, &stored));
    }
    match (declared.data_type(), stored.data_type()) {
        (DataType::Timestamp(_, zone), DataType::Timestamp(_, stored)) => zone.is_some() == stored.is_some(),
        _ => wider_type(declared, stored).map_or(holds(declared, stored), |wider| can_widen(schema, stored, &wider)),
    }
}

/// The error for a column that a migration drops or gives another type, but that the table's files are arranged by.
pub fn cannot_remove(column: &str) -> Error {
    Error::invalid(format!(
        "column \"{column}\" cannot be dropped or replaced, because it partitions or sorts the table"
    ))
    .help("write the copy to a new table")
}

/// The error after [`ALTER_ATTEMPTS_MAX`].
pub fn too_many_races() -> Error {
    Error::unavailable("other writers keep changing the table while it is altered")
}
