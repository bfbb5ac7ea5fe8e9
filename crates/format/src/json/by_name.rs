//! Sorts the fields of objects into columns by name.

use super::field_order::FieldOrder;
use super::scan::{Scanner, unquoted};
use crate::declared::same_name;
use std::collections::HashMap;

/// With more columns than this, names are looked up in hash tables.
const SEARCHED_NAMES_MAX: usize = 32;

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
    /// For each column, 1 + the last row in which a field matched its name exactly; 0 if there is none.
    exact: Vec<usize>,
    /// The columns that take only a field with their exact name.
    pub case_sensitive: Vec<usize>,
    order: Option<FieldOrder<Target>>,
    /// True once any field has matched a column.
    pub found_any: bool,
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
    Exact(u32),
    CaseInsensitive(u32),
}

impl<'a, 'n> ValuesByName<'a, 'n> {
    pub fn new(names: impl Iterator<Item = &'n str>, rows: usize) -> Self {
        let names: Vec<&str> = names.collect();
        let (values, exact) = (vec![vec![None; rows]; names.len()], vec![0; names.len()]);
        ValuesByName {
            names: Names::new(names),
            values,
            exact,
            case_sensitive: Vec::new(),
            order: None,
            found_any: false,
        }
    }

    /// Stores field `name` (in quotes) of row `row`. Returns false if it belongs to no column.
    pub fn take(&mut self, row: usize, name: &str, value: &'a str) -> bool {
        let target = Target::of(name, &self.names, &self.case_sensitive);
        target.store(&mut self.values, &mut self.exact, row, value);
        !matches!(target, Target::None)
    }

    /// Consumes an object and stores its fields as row `row`.
    pub fn take_object(&mut self, row: usize, object: &mut Scanner<'a>) -> Result<(), String> {
        let ValuesByName { names, values, exact, case_sensitive, order, found_any } = self;
        let target_of = |name: &str| {
            let target = Target::of(name, names, case_sensitive);
            *found_any |= !matches!(target, Target::None);
            target
        };
        object.object_in(order.get_or_insert_default(), target_of, |target, value| {
            target.store(values, exact, row, value)
        })
    }
}

impl Target {
    fn of(quoted: &str, columns: &Names, case_sensitive: &[usize]) -> Target {
        let Ok(name) = unquoted(quoted) else { return Target::None };
        let takes_any_case = |column: &u32| !case_sensitive.contains(&(*column as usize));
        let ignoring_case = || columns.find_ignoring_case(&name).filter(takes_any_case).map(Target::CaseInsensitive);
        columns.find(&name).map(Target::Exact).or_else(ignoring_case).unwrap_or_default()
    }

    #[inline(always)]
    fn store<'a>(self, values: &mut [Values<'a>], exact: &mut [usize], row: usize, value: &'a str) {
        match self {
            Target::Exact(column) => {
                exact[column as usize] = row + 1;
                values[column as usize][row] = non_null(value);
            }
            Target::CaseInsensitive(column) if exact[column as usize] != row + 1 => {
                values[column as usize][row] = non_null(value);
            }
            _ => {}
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
