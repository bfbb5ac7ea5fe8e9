//! Merges the stored entries of rows that become equal when a migration removes a column.
//!
//! An entry replaces the earlier ones of its row. So the newest entries have to be chosen while the rows can still be told apart.

use crate::event_time::event_times;
use crate::join::window_join::TABLES;
use crate::rows::FastMap;
use arrow::array::{ArrayRef, AsArray, Int64Array, TimestampMicrosecondArray};
use arrow::compute::concat_batches;
use arrow::datatypes::{Field, Fields, Int64Type, Schema};
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, batch_of, from_arrow, take_rows};
use highwater_core::error::{Error, Result};
use highwater_core::state::{Delta, Table};
use std::sync::Arc;

/// The number of columns that follow a row: its copies, matched copies, partners and expiry time.
const ENTRY_COLUMNS: usize = 4;

/// The entries that count after all `tables`, which are in the order of their deltas. The result has one table for each input.
pub fn newest_entries(tables: &[Table]) -> Result<Delta> {
    let mut newest = Delta::new();
    for name in TABLES {
        let of_input = || tables.iter().filter(|table| table.name == name);
        let Some(last) = of_input().next_back() else { continue };
        // a column may have become nullable between two deltas
        let fields = last.rows.schema_ref().fields().iter().map(|field| Field::clone(field).with_nullable(true));
        let schema = Arc::new(Schema::new(fields.collect::<Fields>()));
        let rows = concat_batches(&schema, of_input().map(|table| &table.rows)).map_err(from_arrow)?;
        let copies = counts(&rows, 0)?;
        let entries = equal_rows(&rows)?.into_iter().filter_map(|mut equal| equal.pop());
        let present = entries.filter(|row| copies[*row as usize] > 0).collect();
        newest.push(Table::new(name, take_rows(&rows, present)?, last.keys.clone()));
    }
    Ok(newest)
}

/// Adds up the entries of equal rows. The result expires with the last of them, as it would if they had always been one row.
pub fn merge_entries(table: Table) -> Result<Table> {
    let rows = &table.rows;
    let groups = equal_rows(rows)?;
    let merge = |values: &[i64], combine: fn(i64, i64) -> i64| -> Vec<i64> {
        groups.iter().filter_map(|equal| equal.iter().map(|row| values[*row as usize]).reduce(combine)).collect()
    };
    let due = event_times(rows.column(rows.num_columns() - 1))?;
    let entries: [ArrayRef; ENTRY_COLUMNS] = [
        Arc::new(Int64Array::from(merge(counts(rows, 0)?, i64::saturating_add))),
        Arc::new(Int64Array::from(merge(counts(rows, 1)?, i64::saturating_add))),
        Arc::new(Int64Array::from(merge(counts(rows, 2)?, i64::max))),
        Arc::new(TimestampMicrosecondArray::from(merge(&due, i64::max))),
    ];
    let distinct = take_rows(rows, groups.iter().map(|equal| equal[0]).collect())?;
    let columns = [&distinct.columns()[..width(rows)?], &entries[..]].concat();
    Ok(Table { rows: batch_of(distinct.schema(), columns, groups.len())?, ..table })
}

/// For each distinct row, the indexes of its `entries` in ascending order.
fn equal_rows(entries: &Batch) -> Result<Vec<Vec<u32>>> {
    let encoded = Coder::new(entries.schema_ref(), (0..width(entries)?).collect())?.encode(entries)?;
    let mut groups: FastMap<&[u8], Vec<u32>> = FastMap::default();
    for row in 0..entries.num_rows() {
        groups.entry(encoded.row(row)).or_default().push(row as u32);
    }
    Ok(groups.into_values().collect())
}

fn width(entries: &Batch) -> Result<usize> {
    entries.num_columns().checked_sub(ENTRY_COLUMNS).ok_or_else(damaged)
}

fn counts(entries: &Batch, column: usize) -> Result<&[i64]> {
    let counts = entries.column(width(entries)? + column).as_primitive_opt::<Int64Type>().ok_or_else(damaged)?;
    Ok(counts.values())
}

fn damaged() -> Error {
    Error::corrupt("the checkpoint's state of a join is damaged: its rows have no counts")
}
