//! Several deltas of a step, joined: merged deltas, and the base of an operator without a snapshot.
//!
//! A manifest lists every table of every object, so tables of one name and schema are stored as one. Three columns are added, by which the
//! operator gets the same tables back, in the same deltas: the number of the delta, that of the table, and the table's expiry.

use arrow::array::{Array, ArrayRef, AsArray, Int64Array};
use arrow::datatypes::{DataType, Field, Fields, Int64Type, Schema, SchemaRef};
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_core::state::{Delta, Table};
use highwater_core::time::Watermark;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Prefix of the names of joined tables. No operator's table can have it.
const PREFIX: &str = "(deltas) ";

const ADDED_COLUMNS: [&str; 3] = ["(delta)", "(table)", "(until)"];

/// True if the stored table `name` holds joined deltas.
pub fn is_joined(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// The tables that have the same name, columns and keys.
struct Kind {
    name: String,
    schema: SchemaRef,
    keys: Vec<usize>,
    batches: Vec<Batch>,
}

/// Joins `deltas` into one, without the tables that have expired at `mark`.
pub fn join_deltas(deltas: Vec<Delta>, mark: Watermark) -> Result<Delta> {
    let mut kinds: Vec<Kind> = Vec::new();
    for (delta_number, delta) in (0..).zip(deltas) {
        for (table_number, Table { name, rows, keys, until }) in (0..).zip(delta) {
            if until.is_some_and(|until| until <= mark.micros()) {
                continue;
            }
            let rows = add_columns(&rows, [Some(delta_number), Some(table_number), until])?;
            let schema = rows.schema();
            match kinds.iter_mut().find(|kind| kind.name == name && kind.schema == schema && kind.keys == keys) {
                Some(kind) => kind.batches.push(rows),
                None => kinds.push(Kind { name, schema, keys, batches: vec![rows] }),
            }
        }
    }
    let joined =
        |kind: Kind| Table::of_batches(&format!("{PREFIX}{}", kind.name), &kind.schema, &kind.batches, kind.keys);
    kinds.into_iter().filter_map(|kind| joined(kind).transpose()).collect()
}

fn add_columns(rows: &Batch, values: [Option<i64>; 3]) -> Result<Batch> {
    let added = ADDED_COLUMNS.map(|name| Arc::new(Field::new(name, DataType::Int64, true)));
    let fields: Fields = rows.schema_ref().fields().iter().cloned().chain(added).collect();
    let schema = Schema::new_with_metadata(fields, rows.schema_ref().metadata().clone());
    let constant = |value| Arc::new(std::iter::repeat_n(value, rows.num_rows()).collect::<Int64Array>()) as ArrayRef;
    let columns = rows.columns().iter().cloned().chain(values.map(constant)).collect();
    batch_of(Arc::new(schema), columns, rows.num_rows())
}

/// The deltas that the `stored` tables of one step in one object stand for, in order: those that were joined, or else these tables as one delta.
pub fn split_deltas(stored: Delta) -> Result<Vec<Delta>> {
    if !stored.iter().any(|table| is_joined(&table.name)) {
        return Ok(vec![stored]);
    }
    let mut deltas: BTreeMap<i64, Vec<(i64, Table)>> = BTreeMap::new();
    for table in stored {
        let damaged = || Error::corrupt(format!("table \"{}\" lacks the columns of joined deltas", table.name));
        let name = table.name.strip_prefix(PREFIX).ok_or_else(damaged)?;
        let width = table.rows.num_columns().checked_sub(ADDED_COLUMNS.len()).ok_or_else(damaged)?;
        let added = |n: usize| table.rows.column(width + n).as_primitive_opt::<Int64Type>().ok_or_else(damaged);
        let [delta_numbers, table_numbers, expiries] = [added(0)?, added(1)?, added(2)?];
        let rows = table.rows.project(&(0..width).collect::<Vec<_>>()).map_err(from_arrow)?;
        let numbers = |row: usize| (delta_numbers.value(row), table_numbers.value(row));
        let mut start = 0;
        for end in (1..=rows.num_rows()).filter(|end| *end == rows.num_rows() || numbers(*end) != numbers(end - 1)) {
            let (delta_number, table_number) = numbers(start);
            let until = expiries.is_valid(start).then(|| expiries.value(start));
            let original = Table { until, ..Table::new(name, rows.slice(start, end - start), table.keys.clone()) };
            deltas.entry(delta_number).or_default().push((table_number, original));
            start = end;
        }
    }
    let in_order = |mut tables: Vec<(i64, Table)>| {
        tables.sort_by_key(|(number, _)| *number);
        tables.into_iter().map(|(_, table)| table).collect()
    };
    Ok(deltas.into_values().map(in_order).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(name: &str, values: &[i64], until: Option<i64>) -> Table {
        let column: ArrayRef = Arc::new(Int64Array::from(values.to_vec()));
        Table { until, ..Table::new(name, Batch::try_from_iter([("n", column)]).unwrap(), vec![0]) }
    }

    #[test]
    fn joined_deltas_come_back_without_expired_tables() {
        let first = vec![table("b", &[1, 2], None), table("a", &[3], Some(11)), table("b", &[4], None)];
        let last = vec![table("a", &[6, 6], None), table("b", &[7], None)];
        let deltas = vec![first.clone(), vec![table("a", &[5], Some(10))], last.clone()];
        let joined = join_deltas(deltas, Watermark::at(10)).unwrap();
        assert_eq!(joined.len(), 2);
        assert_eq!(format!("{:?}", split_deltas(joined).unwrap()), format!("{:?}", [first, last]));
    }

    #[test]
    fn joined_deltas_without_their_columns_are_corrupt() {
        let error = split_deltas(vec![table("(deltas) a", &[1], None)]).unwrap_err();
        assert_eq!(error.kind(), highwater_core::error::ErrorKind::Corrupt);
    }
}
