//! Finds inferred columns with which a definition is accepted.
//!
//! The stored columns are preferred, then those of a new sample, then those with a STRING for each untyped field. An
//! edited query may need a field that was not stored, and a few calls, such as `array_remove`, take an untyped field
//! only as a STRING. Only the columns that must change do.

use arrow::datatypes::DataType;
use highwater_core::error::{ErrorKind, Result};
use highwater_plan::{InferredColumns, TypeNode};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// Limit of the plans that are made to find the columns that must change.
const ATTEMPTS_MAX: usize = 64;

/// Columns by the name of their table.
type Tables = BTreeMap<String, InferredColumns>;

/// The names of a table and a column.
type ColumnName<'a> = (&'a str, &'a str);

/// The inferred columns during one attempt at planning.
#[derive(Default)]
pub(crate) struct Samples {
    /// The columns to plan with. Planning adds those of the tables that it samples.
    pub(super) chosen: Tables,
    /// The tables among them that are targets of `CREATE TABLE … AS`.
    pub(super) targets: BTreeSet<String>,
    /// The tables among them whose untyped fields stand for texts.
    pub(super) with_texts: BTreeSet<String>,
    /// True if a table was sampled whose values an existing target may hold in plainer types.
    pub(super) has_rich_types: bool,
}

impl Samples {
    /// Makes a STRING of each untyped field that stands for a text. False if there is none.
    fn read_untyped_as_text(&mut self) -> bool {
        let tables = self.chosen.iter_mut().filter(|(table, _)| self.with_texts.contains(*table));
        let nodes = tables.flat_map(|(_, table)| table.columns.iter_mut().flatten());
        let mut has_untyped = false;
        for node in nodes.filter(|node| node.untyped) {
            node.kind = DataType::Utf8.to_string();
            node.untyped = false;
            has_untyped = true;
        }
        has_untyped
    }
}

/// The samples outlive a session that fails.
pub(crate) type SharedSamples = Rc<RefCell<Samples>>;

/// Calls `plan` until it accepts the columns. Also returns a warning if they are not the preferred ones.
pub(crate) fn plan_with_samples<T>(
    stored: &Tables,
    plan: &dyn Fn(&SharedSamples) -> Result<T>,
) -> Result<(T, Option<String>)> {
    use ErrorKind::{Data, Internal, Invalid};
    let attempt = |chosen: Tables| {
        let samples = Rc::new(RefCell::new(Samples { chosen, ..Samples::default() }));
        (plan(&samples), samples.take())
    };
    let (error, mut samples) = match attempt(stored.clone()) {
        // A constant that cannot be cast to an inferred type, such as the default of `lag`, gives an error of the kind `Data`.
        (Err(error), samples) if matches!(error.kind(), Invalid | Data | Internal) => (error, samples),
        (planned, _) => return planned.map(|planned| (planned, None)),
    };

    let preferred = samples.chosen.clone();
    let mut planned = Err(error.clone());
    if !stored.is_empty() {
        (planned, samples) = attempt(Tables::new());
    }
    let needs_texts = planned.is_err() && samples.read_untyped_as_text();
    if needs_texts {
        (planned, samples) = attempt(samples.chosen);
    }
    let Ok(mut planned) = planned else { return Err(error) };

    // Ever smaller groups of columns return to their preferred types, as long as the definition is still accepted.
    let accepted = samples.chosen;
    let all = differences(&preferred, &accepted);
    let mut changed = BTreeSet::from_iter(all.iter().copied());
    // Targets return first, because planning accepts types that an existing target refuses when the pipeline runs.
    let (targets, sources): (Vec<ColumnName>, Vec<ColumnName>) =
        all.into_iter().partition(|(table, _)| samples.targets.contains(*table));
    let mut groups = vec![&sources[..], &targets[..]];
    groups.retain(|group| !group.is_empty());
    for _ in 0..ATTEMPTS_MAX {
        let Some(group) = groups.pop() else { break };
        let fewer = changed.iter().filter(|name| !group.contains(name)).copied().collect();
        match attempt(merge(&preferred, &accepted, &fewer)).0 {
            Ok(better) => (planned, changed) = (better, fewer),
            Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error),
            Err(_) if group.len() > 1 => groups.extend(group.chunks(group.len().div_ceil(2))),
            Err(_) => {}
        }
    }
    let names: Vec<String> = changed.iter().map(|(table, column)| format!("{table}.{column}")).collect();
    let change = if needs_texts {
        "its untyped values are read as STRING, also for output in JSON"
    } else {
        "inferred again from the current records"
    };
    let warning = format!("{}: {change}. Otherwise the definition is refused: {}", names.join(", "), error.message());
    Ok((planned, (!names.is_empty()).then_some(warning)))
}

fn name_of(column: &[TypeNode]) -> &str {
    column.first().map_or("", |node| &node.name)
}

fn find<'a>(table: &'a InferredColumns, name: &str) -> Option<&'a Vec<TypeNode>> {
    table.columns.iter().find(|column| name_of(column) == name)
}

/// The columns that differ, or that only one side has, in the tables that both have.
fn differences<'a>(preferred: &'a Tables, accepted: &'a Tables) -> Vec<ColumnName<'a>> {
    let mut found = BTreeSet::new();
    for (table, one) in preferred {
        let Some(other) = accepted.get(table) else { continue };
        let names = one.columns.iter().chain(&other.columns).map(|column| name_of(column));
        found.extend(names.filter(|name| find(one, name) != find(other, name)).map(|name| (table.as_str(), name)));
    }
    found.into_iter().collect()
}

/// The `preferred` columns, but the `changed` ones as `accepted` has or lacks them.
fn merge(preferred: &Tables, accepted: &Tables, changed: &BTreeSet<ColumnName>) -> Tables {
    let mut merged = accepted.clone();
    for (table, one) in preferred {
        let other = accepted.get(table).unwrap_or(one);
        let added = other.columns.iter().filter(|column| find(one, name_of(column)).is_none());
        let names = one.columns.iter().chain(added).map(|column| name_of(column));
        let columns =
            names.filter_map(|name| find(if changed.contains(&(table.as_str(), name)) { other } else { one }, name));
        merged.insert(
            table.clone(),
            InferredColumns { columns: columns.cloned().collect(), options: other.options.clone(), ..one.clone() },
        );
    }
    merged
}
