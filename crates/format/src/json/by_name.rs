//! Sorts the fields of objects into columns by name.
//!
//! A group of objects is scanned in lockstep: the first field of each, then the second. The first object's label is resolved once and only
//! compared in the others, and the processor overlaps their scans, which do not depend on each other. An object whose next label differs
//! leaves the group, and is scanned to its end alone.

use crate::declared::same_name;
use crate::json_scan::field_order::{FieldOrder, Head, LastField};
use crate::json_scan::{Scanner, unquoted};
use crate::new_fields::{self, NAMES_MAX};
use std::collections::HashMap;

/// With more columns than this, names are looked up in hash tables.
const SEARCHED_NAMES_MAX: usize = 32;

/// The number of objects that are scanned in lockstep. Their texts should fit into the processor's first cache.
pub(super) const GROUP_ROWS: usize = 32;

/// For each row of a group a position in their common text, or [`ABSENT`].
pub(super) type Positions = [u32; GROUP_ROWS];

/// A position beyond every text.
pub(super) const ABSENT: u32 = u32::MAX;

/// The JSON text of one field in each record; `None` where it is missing or null.
pub(crate) type Values<'a> = Vec<Option<&'a str>>;

/// None for JSON's null, otherwise `value`.
pub(crate) fn non_null(value: &str) -> Option<&str> {
    Some(value).filter(|value| *value != "null")
}

/// Collects the fields of JSON objects into columns, by name. An exact match wins over a case-insensitive one, and of duplicate fields
/// the last one wins.
pub(crate) struct ValuesByName<'a, 'n> {
    names: Names<'n>,
    pub values: Vec<Values<'a>>,
    columns: Vec<Column<'a, 'n>>,
    /// The columns that take only a field with their exact name.
    pub case_sensitive: Vec<usize>,
    order: Option<FieldOrder<Target>>,
    /// True once any field has matched a column.
    pub found_any: bool,
    /// If new fields are counted: the names that are not new although no column takes them.
    unread: Option<Names<'n>>,
    new_names: Vec<String>,
    new_values: u64,
}

struct Column<'a, 'n> {
    /// For each row, true if a field matched the column's name exactly.
    exact: Vec<bool>,
    /// The fields of its values, if it is a ROW. They are collected in the same scan.
    fields: Option<Box<ValuesByName<'a, 'n>>>,
}

/// The names of the columns.
enum Names<'n> {
    Few(Vec<&'n str>),
    /// The first column with each name, and with each name in lower case.
    Many {
        exact: HashMap<&'n str, u32>,
        lower_case: HashMap<String, u32>,
    },
}

impl<'n> Names<'n> {
    fn new(names: Vec<&'n str>) -> Self {
        if names.len() <= SEARCHED_NAMES_MAX {
            return Names::Few(names);
        }
        let columns = || names.iter().enumerate().rev().map(|(column, name)| (*name, column as u32));
        let lower_case = columns().map(|(name, column)| (name.to_lowercase(), column)).collect();
        Names::Many { exact: columns().collect(), lower_case }
    }

    fn find(&self, name: &str) -> Option<u32> {
        match self {
            Names::Few(names) => names.iter().position(|column| *column == name).map(|column| column as u32),
            Names::Many { exact, .. } => exact.get(name).copied(),
        }
    }

    fn find_ignoring_case(&self, name: &str) -> Option<u32> {
        match self {
            Names::Few(names) => names.iter().position(|column| same_name(column, name)).map(|column| column as u32),
            Names::Many { lower_case, .. } => lower_case.get(&name.to_lowercase()).copied(),
        }
    }
}

/// The column that a field name resolves to.
#[derive(Clone, Copy, Default)]
enum Target {
    #[default]
    None,
    /// There is none, because the sample from which the columns were inferred lacked the field.
    New,
    Exact(u32),
    CaseInsensitive(u32),
}

impl<'a, 'n> ValuesByName<'a, 'n> {
    pub fn new(names: impl Iterator<Item = &'n str>, rows: usize) -> Self {
        let names: Vec<&str> = names.collect();
        let values = names.iter().map(|_| vec![None; rows]).collect();
        let columns = names.iter().map(|_| Column { exact: vec![false; rows], fields: None }).collect();
        ValuesByName {
            names: Names::new(names),
            values,
            columns,
            case_sensitive: Vec::new(),
            order: None,
            found_any: false,
            unread: None,
            new_names: Vec::new(),
            new_values: 0,
        }
    }

    /// Makes scans count the fields that have no column, except those with the `unread` names.
    pub fn count_fields_except(&mut self, unread: &'n [String]) {
        let unread = if unread.len() > self.columns.len() { unread } else { &[] };
        self.unread = Some(Names::new(unread.iter().map(String::as_str).collect()));
    }

    /// Reports the fields that were counted. `path` is that of their objects.
    pub fn report_new_fields(&self, path: &str) {
        if self.new_values > 0 {
            let dot = if path.is_empty() { "" } else { "." };
            new_fields::note(self.new_names.iter().map(|name| format!("{path}{dot}{name}")), self.new_values);
        }
    }

    /// Makes scans collect the fields of the objects in `column`, too.
    pub fn nest(&mut self, column: usize, fields: Option<Self>) {
        self.columns[column].fields = fields.map(Box::new);
    }

    /// The fields of the objects in `column`, if they were collected.
    pub fn fields(&self, column: usize) -> Option<&Self> {
        self.columns[column].fields.as_deref()
    }

    /// Stores field `name` (in quotes) of row `row`. Returns false if it belongs to no column.
    pub fn take(&mut self, row: usize, name: &str, value: &'a str) -> bool {
        let target = Target::of(name, &self.names, &self.case_sensitive);
        if let Some(column) = target.claim(&mut self.columns, row) {
            self.values[column][row] = non_null(value);
        }
        !matches!(target, Target::None)
    }

    /// Consumes an object and stores its fields as row `row`.
    pub fn take_object(&mut self, row: usize, object: &mut Scanner<'a>) -> Result<(), String> {
        self.take_rest(row, object, LastField::NONE)
    }

    /// Stores the fields of the objects at `positions` of `text` as the rows from `first` on. Returns the positions of their ends.
    ///
    /// # Errors
    /// Any of the objects' errors.
    pub(super) fn take_group(
        &mut self,
        first: usize,
        text: &'a str,
        mut positions: Positions,
    ) -> Result<Positions, String> {
        let mut ends = [ABSENT; GROUP_ROWS];
        let Some(leader) = positions.iter().position(|at| *at != ABSENT) else { return Ok(ends) };
        let mut last = LastField::NONE;
        loop {
            let previous = last;
            let mut scanner = Scanner::at(text, positions[leader] as usize);
            let target = self.next_field(&mut scanner, &mut last)?;
            let label = scanner.since(positions[leader] as usize);
            let mut others = skip_label(text, &mut positions, label);
            while others != 0 {
                let index = others.trailing_zeros() as usize;
                let mut scanner = Scanner::at(text, std::mem::replace(&mut positions[index], ABSENT) as usize);
                self.take_rest(first + index, &mut scanner, previous)?;
                ends[index] = scanner.position() as u32;
                others &= others - 1;
            }
            let Some(target) = target else {
                return Ok(std::array::from_fn(|index| ends[index].min(positions[index])));
            };
            // all objects of the group have had the same fields, so the leader's claim holds for each
            match target.claim(&mut self.columns, first + leader) {
                Some(column) => {
                    self.take_values(column, matches!(target, Target::Exact(_)), first, text, &mut positions)?
                }
                None => {
                    if matches!(target, Target::New) {
                        let present = positions.iter().filter(|at| **at != ABSENT);
                        self.new_values +=
                            present.filter(|at| has_value(Scanner::at(text, **at as usize))).count() as u64;
                    }
                    skip_values(text, &mut positions)?
                }
            }
        }
    }

    /// Consumes the values at `positions`, and stores them in `column` from row `first` on.
    #[inline(never)]
    fn take_values(
        &mut self,
        column: usize,
        is_exact: bool,
        first: usize,
        text: &'a str,
        positions: &mut Positions,
    ) -> Result<(), String> {
        let Column { exact, fields } = &mut self.columns[column];
        let values = &mut self.values[column][first..];
        for (exact, at) in exact[first..].iter_mut().zip(&*positions) {
            *exact |= is_exact & (*at != ABSENT);
        }
        let Some(fields) = fields else {
            for (at, value) in positions.iter_mut().zip(values).filter(|(at, _)| **at != ABSENT) {
                let mut scanner = Scanner::at(text, *at as usize);
                *value = non_null(scanner.value()?);
                *at = scanner.position() as u32;
            }
            return Ok(());
        };
        let mut starts = [ABSENT; GROUP_ROWS];
        for (index, at) in positions.iter_mut().enumerate().filter(|(_, at)| **at != ABSENT) {
            // the field is repeated
            if values[index].is_some() {
                fields.clear(first + index);
            }
            let mut scanner = Scanner::at(text, *at as usize);
            if scanner.peek() == Some(b'{') {
                starts[index] = scanner.position() as u32;
            } else {
                values[index] = non_null(scanner.value()?);
                *at = scanner.position() as u32;
            }
        }
        let ends = fields.take_group(first, text, starts)?;
        for index in (0..GROUP_ROWS).filter(|index| ends[*index] != ABSENT) {
            values[index] = Some(&text[starts[index] as usize..ends[index] as usize]);
            positions[index] = ends[index];
        }
        Ok(())
    }

    #[inline(always)]
    fn next_field(&mut self, scanner: &mut Scanner<'a>, last: &mut LastField) -> Result<Option<Target>, String> {
        scanner.next_field(self.order.get_or_insert_default(), last, |name| {
            let target = Target::of(name, &self.names, &self.case_sensitive);
            self.found_any |= !matches!(target, Target::None);
            let (Target::None, Some(unread)) = (target, &self.unread) else { return target };
            let name = unquoted(name).unwrap_or(name.into());
            if unread.find_ignoring_case(&name).is_some() {
                return Target::None;
            }
            if self.new_names.len() < NAMES_MAX {
                self.new_names.push(name.into_owned());
            }
            Target::New
        })
    }

    /// Consumes the rest of an object after field `last`.
    fn take_rest(&mut self, row: usize, object: &mut Scanner<'a>, mut last: LastField) -> Result<(), String> {
        let mut scanner = object.clone();
        while let Some(target) = self.next_field(&mut scanner, &mut last)? {
            let Some(column) = target.claim(&mut self.columns, row) else {
                self.new_values += u64::from(matches!(target, Target::New) && has_value(scanner.clone()));
                scanner.skip_value()?;
                continue;
            };
            let value = &mut self.values[column][row];
            *value = non_null(match &mut self.columns[column].fields {
                None => scanner.value()?,
                Some(fields) => {
                    // the field is repeated
                    if value.is_some() {
                        fields.clear(row);
                    }
                    scanner.with_copy(|scanner| fields.take_value(row, scanner))?
                }
            });
        }
        *object = scanner;
        Ok(())
    }

    /// Consumes a value and returns its text. If it is an object, its fields are stored as row `row`.
    #[inline(never)]
    fn take_value(&mut self, row: usize, scanner: &mut Scanner<'a>) -> Result<&'a str, String> {
        if scanner.peek() != Some(b'{') {
            return scanner.value();
        }
        let start = scanner.position();
        self.take_object(row, scanner)?;
        Ok(scanner.since(start))
    }

    /// Forgets the fields of `row`.
    #[cold]
    pub(super) fn clear(&mut self, row: usize) {
        for (values, column) in self.values.iter_mut().zip(&mut self.columns) {
            values[row] = None;
            column.exact[row] = false;
            if let Some(fields) = &mut column.fields {
                fields.clear(row);
            }
        }
    }
}

/// False if `scanner` is before a value that says nothing about the type of its field.
#[cold]
fn has_value(mut scanner: Scanner) -> bool {
    !matches!(scanner.value(), Ok("null" | "[]" | "{}"))
}

/// Advances the `positions` at which `text` has `label`. Returns a bit for each other one that is not absent.
#[inline(never)]
fn skip_label(text: &str, positions: &mut Positions, label: &str) -> u64 {
    let head = Head::of(label.as_bytes());
    let mut others = 0;
    for (index, at) in positions.iter_mut().enumerate() {
        if head.matches(label.as_bytes(), text.as_bytes(), *at as usize) {
            *at += label.len() as u32;
        } else {
            others |= u64::from(*at != ABSENT) << index;
        }
    }
    others
}

#[inline(never)]
fn skip_values(text: &str, positions: &mut Positions) -> Result<(), String> {
    for at in positions.iter_mut().filter(|at| **at != ABSENT) {
        let mut scanner = Scanner::at(text, *at as usize);
        scanner.skip_value()?;
        *at = scanner.position() as u32;
    }
    Ok(())
}

impl Target {
    fn of(quoted: &str, columns: &Names, case_sensitive: &[usize]) -> Target {
        let Ok(name) = unquoted(quoted) else { return Target::None };
        let takes_any_case = |column: &u32| !case_sensitive.contains(&(*column as usize));
        let ignoring_case = || columns.find_ignoring_case(&name).filter(takes_any_case).map(Target::CaseInsensitive);
        columns.find(&name).map(Target::Exact).or_else(ignoring_case).unwrap_or_default()
    }

    /// The column that takes the field's value in `row`. None if there is none, or a field with its exact name came before.
    #[inline(always)]
    fn claim(self, columns: &mut [Column], row: usize) -> Option<usize> {
        match self {
            Target::Exact(column) => {
                columns[column as usize].exact[row] = true;
                Some(column as usize)
            }
            Target::CaseInsensitive(column) if !columns[column as usize].exact[row] => Some(column as usize),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_tables_find_the_columns_that_a_search_finds() {
        let mut names = vec!["id", "Name", "NAME", "Größe", "id"];
        names.extend(["other"; SEARCHED_NAMES_MAX]);
        let (searched, hashed) = (Names::Few(names.clone()), Names::new(names));
        assert!(matches!(hashed, Names::Many { .. }));
        for name in ["id", "ID", "name", "NAME", "GRÖßE", "other", "missing"] {
            assert_eq!(hashed.find(name), searched.find(name), "{name}");
            assert_eq!(hashed.find_ignoring_case(name), searched.find_ignoring_case(name), "{name}");
        }
    }
}
