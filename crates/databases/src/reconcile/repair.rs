//! Writes the source's present rows into a copy, beside the running mirror.
//!
//! The copy's rows are locked before the source is read, so no row that the mirror has written is replaced by an older one. A missing row cannot
//! be locked, and the mirror skips changes that cancel out. Therefore the caller compares each written key again after the mirror has caught up.

use super::pair::{COPY, Connections, KEYS_MAX, Pair, SIDES, SOURCE};
use crate::comparison::{Database, Key, Row, Table};
use crate::database::convert::json_texts;
use arrow::array::BinaryArray;
use arrow::datatypes::{DataType, Field, Schema};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_format::Format;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Size at which statements are sent.
const STATEMENT_BYTES: usize = 1 << 20;

/// Number of refused rows after which the rest is left for a later attempt.
const REFUSALS_MAX: usize = 20;

/// Repairs the rows with `keys`, in their order. Returns those that the copy refuses.
pub(super) fn repair(pair: &Pair, connections: &mut Connections, keys: &[Key]) -> Result<Vec<(Key, Error)>> {
    let mut refused = Vec::new();
    let mut pending = Vec::from_iter(keys.chunks(KEYS_MAX).rev());
    while let Some(keys) = pending.pop() {
        match (write_rows(pair, connections, keys), keys) {
            (Ok(()), _) => {}
            (Err(error), _) if error.kind() != ErrorKind::Data || refused.len() == REFUSALS_MAX => return Err(error),
            (Err(error), [key]) => {
                refused.push((key.clone(), error.within(format!("the row with the key ({})", key.join(", ")))))
            }
            (Err(_), _) => pending.extend(keys.chunks(keys.len().div_ceil(2)).rev()),
        }
    }
    Ok(refused)
}

/// Writes the rows with `keys` in one transaction.
fn write_rows(pair: &Pair, connections: &mut Connections, keys: &[Key]) -> Result<()> {
    let [source, copy] = &pair.tables;
    connections.with(pair.copy, COPY, |target, connections| {
        target.rows("BEGIN")?;
        let locked = pair.sample(target, COPY, &format!("{} FOR UPDATE", copy.has_keys(keys)))?;
        let present = keys.iter().zip(pair.look_up(connections, SOURCE, keys)?);
        let extra = present.filter(|(key, row)| row.is_none() && locked.contains_key(*key)).map(|(key, _)| key.clone());
        let mut statements = format!("DELETE FROM {} WHERE {};", copy.name, copy.has_keys(&Vec::from_iter(extra)));
        let whole_rows = |table: &Table| table.select(&table.texts(0..table.columns.len()), &table.has_keys(keys));
        let mut written = BTreeMap::new();
        connections.with(pair.copy, SOURCE, |database, _| {
            database.for_each_row(&whole_rows(source), &mut |mut row| {
                respell_arrays(pair, &mut row)?;
                let key = pair.key_of(&row)?;
                if keys.contains(&key) {
                    statements +=
                        &if locked.contains_key(&key) { update(copy, key.clone(), &row) } else { insert(copy, &row) };
                    written.insert(key, pair.digest_of(row));
                }
                send_if_large(target, &mut statements)
            })
        })?;
        // servers round numbers and times without an error
        target.for_each_row(&(statements + &whole_rows(copy)), &mut |row| {
            let key = pair.key_of(&row)?;
            if written.get(&key) == Some(&pair.digest_of(row)) {
                written.remove(&key);
            }
            Ok(())
        })?;
        if !written.is_empty() {
            return Err(Error::data("a value would not be stored exactly")
                .help("give the copy's columns types that hold the source's values"));
        }
        target.rows("COMMIT").map(drop)
    })
}

/// Spells the arrays of `row` that the copy stores as JSON in the way that the mirror does. That matters for the times in them.
fn respell_arrays(pair: &Pair, row: &mut Row) -> Result<()> {
    for ((value, data_type), column) in row.iter_mut().zip(&pair.types).zip(&pair.tables[COPY].columns) {
        let (Some(text), DataType::List(_), false) = (value, data_type, column.base.ends_with("[]")) else { continue };
        let field = Field::new("value", data_type.clone(), true);
        let mut decoder = Format::named("json")?.decoder(&Arc::new(Schema::new(vec![field.clone()])), &[0])?;
        let decoded = decoder.decode(&BinaryArray::from_iter_values([format!("{{\"value\":{text}}}")]));
        let decoded =
            decoded.map_err(|_| Error::data(format!("the array in column {} does not fit its type", column.name)))?;
        *text = String::from_utf8_lossy(json_texts(decoded.column(0), &field)?.value(0)).into_owned();
    }
    Ok(())
}

fn send_if_large(target: &mut dyn Database, statements: &mut String) -> Result<()> {
    if statements.len() >= STATEMENT_BYTES {
        target.rows(&std::mem::take(statements)).map_err(|error| error.within(SIDES[COPY]))?;
    }
    Ok(())
}

fn insert(table: &Table, row: &Row) -> String {
    let names = Vec::from_iter(table.columns.iter().map(|column| column.name.as_str())).join(", ");
    let values = Vec::from_iter(row.iter().enumerate().map(|(column, value)| table.literal(column, value.as_deref())));
    format!("INSERT INTO {} ({names}) {} ({});", table.name, table.dialect.values, values.join(", "))
}

/// Columns that only the copy has keep their values.
fn update(table: &Table, key: Key, row: &Row) -> String {
    let assign =
        |column: usize| format!("{} = {}", table.columns[column].name, table.literal(column, row[column].as_deref()));
    let assignments = Vec::from_iter((key.len()..row.len()).map(assign));
    if assignments.is_empty() {
        return String::new();
    }
    format!("UPDATE {} SET {} WHERE {};", table.name, assignments.join(", "), table.has_keys(&[key]))
}
