//! Column names with the capitals of the text, for results. Plans have them in lower case.
//! The names within a ROW come from [`spelling`](crate::names::spelling).

use crate::text::calls::HIDDEN;
use crate::text::create_table::ColumnText;
use crate::text::dialect::normal;
use crate::text::types::declared;
use crate::text::walk::walk;
use arrow::datatypes::{DataType, FieldRef};
use highwater_core::batch::variant::is_variant;
use highwater_format::declared::{DeclaredField, parts, same_name};
use sqlparser::ast::{Expr, Ident, Query, SelectItem, SetExpr, TableFactor, Visitor};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

/// The names of columns as typed, by their names in plans.
#[derive(Debug, Clone, Default)]
pub(crate) struct NameCasing {
    columns: BTreeMap<String, DeclaredField>,
    /// The names of the fields of all ROW types, for columns that select such a field.
    fields: BTreeMap<String, String>,
    /// The columns of table functions and of aliases in FROM.
    derived: BTreeMap<String, String>,
    /// The last names of paths, which may be keys of a VARIANT.
    keys: BTreeMap<String, String>,
}

impl NameCasing {
    /// Records the name of a table's column.
    pub fn note_column(&mut self, column: &ColumnText) {
        self.columns.entry(normal(&column.name)).or_insert_with(|| column.declared.clone());
        self.note_fields(&column.declared);
    }

    fn note_fields(&mut self, declared: &DeclaredField) {
        for part in &declared.parts {
            self.fields.entry(part.name.to_lowercase()).or_insert_with(|| part.name.clone());
            self.note_fields(part);
        }
    }

    /// The typed name of the column `name`, which may be named after the field of a ROW.
    pub fn typed_name<'a>(&'a self, name: &'a String) -> &'a String {
        let known = self.columns.get(name).map(|known| &known.name).filter(|typed| same_name(typed, name));
        known.or(self.fields.get(name)).unwrap_or(name)
    }

    /// Records the columns that a user's table function `returns`.
    pub fn note_result(&mut self, returns: &DeclaredField) {
        for part in &returns.parts {
            self.derived.entry(part.name.to_lowercase()).or_insert_with(|| part.name.clone());
            self.note_result(part);
        }
    }

    /// As [`NameCasing::typed_name`], also for a column that a table function, an alias in FROM or a key of a VARIANT has named.
    pub fn derived_name<'a>(&'a self, field: &'a FieldRef) -> &'a String {
        let name = field.name();
        let key = self.keys.get(name).filter(|_| is_variant(field.data_type()));
        let is_declared = self.columns.contains_key(name) || self.fields.contains_key(name);
        key.or(self.derived.get(name)).filter(|_| !is_declared).unwrap_or_else(|| self.typed_name(name))
    }

    /// Records a name that a query or a view gives to a column.
    pub fn note(&mut self, name: &Ident) {
        let declared = DeclaredField { name: name.value.clone(), precision: None, parts: Vec::new() };
        self.columns.insert(normal(name), declared);
    }

    /// Records all column aliases in `query`.
    pub fn note_query(&mut self, query: &Query) {
        let _ = walk(query, self);
    }

    /// As [`NameCasing::on`], for column `position` of a result. One that is named after a hidden function gets Flink's name: `EXPR$0`.
    pub fn on_result(&self, position: usize, field: &FieldRef) -> FieldRef {
        if !field.name().contains(HIDDEN) {
            return self.on(field);
        }
        Arc::new(field.as_ref().clone().with_name(format!("EXPR${position}")))
    }

    /// `field` with its typed name in [`DeclaredField`] metadata.
    pub fn on(&self, field: &FieldRef) -> FieldRef {
        let Some(known) = self.columns.get(field.name()) else { return Arc::clone(field) };
        let mut declared = known.clone();
        if !declared.describes(field.data_type()) {
            declared.parts = DeclaredField::of(field).parts;
        }
        Arc::new(declared.on(field.as_ref().clone()))
    }
}

/// `field` with the nested names of the `spelled` type in its [`DeclaredField`] metadata.
pub(crate) fn with_spelling(field: &FieldRef, spelled: &DataType) -> FieldRef {
    fn rename(declared: &mut DeclaredField, spelled: &DataType) {
        for (part, field) in declared.parts.iter_mut().zip(parts(spelled)) {
            if matches!(spelled, DataType::Struct(_)) {
                part.name.clone_from(field.name());
            }
            rename(part, field.data_type());
        }
    }
    let mut declared = DeclaredField::of(field);
    rename(&mut declared, spelled);
    Arc::new(declared.on(field.as_ref().clone()))
}

impl Visitor for NameCasing {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        if let Expr::Cast { data_type, .. } = expr {
            self.note_fields(&declared("", data_type));
        }
        if let Expr::CompoundIdentifier(path) = expr {
            self.keys.extend(path.last().map(|key| (normal(key), key.value.clone())));
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { alias: Some(alias), .. }
        | TableFactor::Derived { alias: Some(alias), .. }
        | TableFactor::Function { alias: Some(alias), .. }
        | TableFactor::TableFunction { alias: Some(alias), .. }
        | TableFactor::UNNEST { alias: Some(alias), .. } = table
        {
            self.derived.extend(alias.columns.iter().map(|column| (normal(&column.name), column.name.value.clone())));
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        if let SetExpr::Select(select) = query.body.as_ref() {
            for item in &select.projection {
                if let SelectItem::ExprWithAlias { alias, .. } = item {
                    self.note(alias);
                }
            }
        }
        ControlFlow::Continue(())
    }
}
