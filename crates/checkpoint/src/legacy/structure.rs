//! Compares a step with what a state without a descriptor shows of itself: its name, its tables, and their columns.

use crate::manifest::legacy::StoredTable;
use crate::manifest::{Manifest, StepState};
use crate::object::{self, SectionInfo, SectionKind};
use crate::store::Store;
use arrow::datatypes::{DataType, Field, FieldRef};
use base64::prelude::{BASE64_STANDARD, Engine};
use highwater_core::error::{ErrorKind, Result};
use highwater_plan::state::tables::{BOUNDS, Content, ROWS};
use highwater_plan::state::{Columns, Kind, StateColumn, StateDescriptor, as_stored};
use highwater_plan::{Aggregation, Plan, Position, StepId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Fills in the [tables](StepState::tables) of a `manifest` without descriptors, each from the newest object that has it.
///
/// # Errors
/// `Unavailable` if the store does not answer. A damaged object is left to the restore, because not every start needs it.
pub fn read_tables(manifest: &mut Manifest, store: &Store) -> Result<()> {
    if manifest.has_descriptors {
        return Ok(());
    }
    let mut found: BTreeMap<String, BTreeMap<String, StoredTable>> = BTreeMap::new();
    let mut objects = Vec::from_iter(&manifest.state);
    objects.sort_by_key(|object| object.epoch);
    for object in objects.into_iter().rev() {
        let is_new = |section: &&SectionInfo| {
            section.kind == SectionKind::State
                && found.get(&section.step).is_none_or(|tables| !tables.contains_key(&section.table))
        };
        let wanted = BTreeSet::from_iter(object.sections.iter().filter(is_new).map(|section| section.step.as_str()));
        let tables = match object::read_states(store, object, &|state| wanted.contains(state)) {
            Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error),
            tables => tables.unwrap_or_default(),
        };
        for (state, table) in tables {
            let stored = StoredTable { schema: table.rows.schema(), keys: table.keys };
            found.entry(state).or_default().entry(table.name).or_insert(stored);
        }
    }

    for spilled in &manifest.spilled {
        // The names of the tables that spilling itself adds are in parentheses.
        for table in spilled.tables.iter().filter(|table| !table.name.starts_with('(')) {
            let bytes = BASE64_STANDARD.decode(&table.schema).unwrap_or_default();
            let Ok(schema) = arrow::ipc::root_as_schema(&bytes) else { continue };
            let Ok(schema) = arrow::ipc::convert::try_fb_to_schema(schema) else { continue };
            let stored = StoredTable { schema: Arc::new(schema), keys: table.keys.clone() };
            found.entry(spilled.step.clone()).or_default().insert(table.name.clone(), stored);
        }
    }
    manifest.steps.iter_mut().for_each(|state| state.tables = found.remove(&state.name).unwrap_or_default());
    Ok(())
}

/// True if step `id`, which `planned` describes, may have written `state`.
pub(super) fn may_have_written(plan: &Plan, id: StepId, planned: &StateDescriptor, state: &StepState) -> bool {
    let (own, stored) = (words(&plan.steps[id].name), words(&state.name));
    let has_name = match planned.kind() {
        // Such a step is named after the one before it, which changes when another query reads further columns.
        Some(Kind::CollectionInput) => own.first() == stored.first(),
        kind => own == stored && kind.is_some_and(|kind| kind.version_before_descriptors() > 0),
    };
    has_name && state.tables.iter().all(|(name, table)| has_columns(plan, id, planned, name, table))
}

/// True if the stored `table` called `name` has the columns that step `id` would write into it.
fn has_columns(plan: &Plan, id: StepId, planned: &StateDescriptor, name: &str, table: &StoredTable) -> bool {
    let declaration = plan.declaration(id);
    let Some(block) = declaration.tables.block_of(name) else { return true };
    let stored = table.schema.fields().get(block.offset..).unwrap_or_default();
    let is_of_input = |column: &&StateColumn| column.input == block.input;
    match (block.content, declaration.columns) {
        // The newest rows of a table are migrated by the names of their columns.
        _ if planned.kind() == Some(Kind::Upsert) => true,
        (Content::Key, _) => {
            let key = planned.key.iter().map(|column| &planned.columns[*column]).filter(is_of_input);
            key.enumerate().all(|(n, column)| stored.get(n).is_some_and(|field| has_type(field, &column.data_type)))
        }
        // A sum restores its state in either width.
        (_, Columns::Aggregate(spec)) => [false, true].into_iter().any(|is_wide| {
            let calls = spec.calls.iter().map(|call| call.with_null_for_overflow(is_wide)).collect();
            let spec = Aggregation { calls, ..spec.as_ref().clone() };
            let Ok(partials) = spec.partial_schema() else { return false };
            let own = &partials.fields()[if spec.windowed() { BOUNDS } else { 0 }..];
            let is_same = |(own, stored): (&FieldRef, &FieldRef)| {
                // The fields of a call's state are called like `sum(a)[sum]`, and only the first part is the user's.
                let calls = own.name().rsplit_once('[').zip(stored.name().rsplit_once('['));
                has_type(stored, own.data_type()) && calls.is_none_or(|(own, stored)| words(own.0) == words(stored.0))
            };
            own.len() == stored.len() && own.iter().zip(stored).all(is_same)
        }),
        _ => {
            let own = Vec::from_iter(planned.columns.iter().filter(is_of_input));
            let is_same = |(own, stored): (&&StateColumn, &FieldRef)| {
                has_type(stored, &own.data_type) && words(&own.name) == words(stored.name())
            };
            // A collection stores its output and hidden columns. Other operators add columns of their own under plain names.
            let mut rest = stored.iter().skip(plan.steps[id].schema.fields().len());
            let is_complete = planned.kind() != Some(Kind::CollectionInput)
                || rest.all(|field| field.name().starts_with("__") && !Position::is_column(field.name()));
            is_complete && own.len() <= stored.len() && own.iter().zip(stored).all(is_same)
        }
    }
}

/// The names and the nullability of inner fields are not compared, because they may be a library's.
fn has_type(stored: &Field, planned: &DataType) -> bool {
    match (stored.data_type(), planned) {
        (DataType::List(stored), DataType::List(own)) | (DataType::Map(stored, _), DataType::Map(own, _)) => {
            has_type(stored, own.data_type())
        }
        (DataType::Struct(stored), DataType::Struct(own)) => {
            stored.len() == own.len() && stored.iter().zip(own).all(|(stored, own)| has_type(stored, own.data_type()))
        }
        (stored, own) => stored == own,
    }
}

/// The words in the name of a step or a column that neither the version of a library nor an added guard changes.
///
/// Names contain printed expressions. Their keywords, types and typed literals are left out, as are the numbers in calls, generated
/// columns, and the number that makes a name unique.
pub(super) fn words(name: &str) -> Vec<&str> {
    let is_separator = |letter: char| !letter.is_alphanumeric() && letter != '_';
    let name =
        name.rsplit_once(" #").filter(|(_, number)| number.parse::<u32>().is_ok()).map_or(name, |(name, _)| name);
    let is_type = |word: &str| word.starts_with(char::is_uppercase) && word.contains(char::is_lowercase);
    let mut words = Vec::new();
    // For each open parenthesis, the word directly before it.
    let mut open: Vec<&str> = Vec::new();
    for part in name.split_inclusive(is_separator) {
        let word = part.trim_end_matches(is_separator);
        let is_printed = (word.starts_with(char::is_uppercase) && (part.ends_with('(') || !open.is_empty()))
            || (word.starts_with(char::is_numeric) && open.iter().any(|call| !call.is_empty()))
            || open.iter().any(|call| is_type(call));
        if !is_printed && !word.is_empty() && !word.starts_with("__") && word != "nullif" {
            words.push(word);
        }
        if part.ends_with('(') {
            open.push(word);
        } else if part.ends_with(')') {
            open.pop();
        }
    }
    words
}

/// The descriptor of `state`, which the step that `planned` describes has written.
pub(super) fn describe(planned: &StateDescriptor, state: &StepState, predates_lineages: bool) -> StateDescriptor {
    let version = match planned.kind() {
        Some(Kind::OverTime) if predates_lineages => 1,
        kind => planned.version.min(kind.map_or(1, Kind::version_before_descriptors)),
    };
    let stored = StateDescriptor { version, ..planned.clone() };
    if planned.kind() == Some(Kind::Upsert) { describe_table(stored, state) } else { stored }
}

/// The newest rows of a table may have other columns, types and keys than the step.
fn describe_table(planned: StateDescriptor, state: &StepState) -> StateDescriptor {
    let Some(StoredTable { schema, keys }) = state.tables.get(ROWS) else { return planned };
    // Since 0.2.0 the identity ends with the columns, of which the newest may be in no stored row yet.
    let listed = state.identity.splitn(3, '-').nth(2).and_then(|text| serde_json::from_str(text).ok());
    let listed = listed.map(|columns: Vec<(String, String)>| columns.into_iter().map(|(name, _)| name).collect());
    let names: Vec<String> =
        listed.unwrap_or_else(|| schema.fields().iter().map(|field| field.name().clone()).collect());

    let column = |name: &String| {
        let mut column = planned.columns.iter().find(|own| own.name == *name).cloned().unwrap_or_else(|| StateColumn {
            name: name.clone(),
            input: 0,
            data_type: DataType::Null,
            nullable: true,
            derivation: name.clone().into(),
        });
        if let Ok(field) = schema.field_with_name(name) {
            column.data_type = as_stored(field.data_type());
        }
        column
    };
    let key = keys.iter().filter_map(|key| {
        let field = schema.fields().get(*key)?;
        names.iter().position(|name| name == field.name())
    });
    StateDescriptor { key: key.collect(), columns: names.iter().map(column).collect(), ..planned.clone() }
}

#[cfg(test)]
mod tests {
    use super::words;

    #[test]
    fn names_are_compared_without_the_text_of_libraries() {
        let are_same = |one, other| words(one) == words(other);
        assert!(are_same(
            "count by CAST(at AS Timestamp(µs)) #2",
            "count by TRY_CAST(at AS Timestamp(Microsecond, None))"
        ));
        assert!(are_same("t.a * Decimal128(Some(90),2,1)", "t.a * Decimal128(0.9,2,1)"));
        assert!(are_same("sum(x / y)", "sum(x / nullif(y, 0))") && are_same("a - b - 1", "(a - b) - 1"));
        assert!(!are_same("count in windows of 10s", "count in windows of 20s"));
        assert!(!are_same("count by v % 10", "count by v % 20") && !are_same("sum(a)", "sum(b)"));
        assert!(!are_same("count by Shop", "count by Town"));
    }
}
