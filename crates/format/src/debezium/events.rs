//! The meaning of Debezium's events, in whatever encoding they came: from `before`, `after` and `op` to [changes](crate::change).

use super::placeholders;
use super::whole_rows::{ADVICE, WholeEvents, WholeRowCheck};
use crate::BadRecord;
use crate::change::OMITTED;
use crate::declared::DeclaredField;
use arrow::array::{Array, ArrayRef, BinaryArray, StructArray};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::Result;
use std::sync::Arc;

/// The names of a change's two rows.
pub(crate) const SIDES: [&str; 2] = ["before", "after"];

/// The events of some records. Each pair has the rows `before` and `after`, which are NULL where `op` does not use them.
pub(crate) struct Events {
    /// The columns that are read, all nullable.
    pub read: [StructArray; 2],
    /// All columns of the table; None unless they were asked for, and the events have a `source`: only databases log keys in place of rows.
    pub whole: Option<WholeEvents>,
}

/// Checks events, and makes changes of them.
pub(crate) struct ChangeBuilder {
    /// The fields of `before` and `after`.
    fields: [Fields; 2],
    /// True if the table has a PRIMARY KEY; then `before` needs only the key's columns.
    keyed: bool,
    whole_rows: WholeRowCheck,
}

impl ChangeBuilder {
    /// Makes a builder for the columns `columns` of `schema`, whose PRIMARY KEY is `key`. With `trusts_before`, a retraction is taken to
    /// have its whole row.
    pub(crate) fn new(schema: &SchemaRef, columns: &[usize], key: &[usize], trusts_before: bool) -> Result<Self> {
        let row = schema.project(columns).map_err(from_arrow)?;
        let keyed = !key.is_empty();
        let side = |is_key_enough: bool| {
            let fields = columns.iter().zip(row.fields()).map(|(column, field)| {
                Field::clone(field).with_nullable(!key.contains(column) && (field.is_nullable() || is_key_enough))
            });
            fields.collect()
        };
        let whole_rows = WholeRowCheck::new(!keyed && !trusts_before && !columns.is_empty());
        Ok(ChangeBuilder { fields: [side(keyed), side(false)], keyed, whole_rows })
    }

    /// Decodes `records` into changes. `read` decodes their events, with all columns of the table if its second argument is true.
    pub(crate) fn decode(
        &mut self,
        records: &BinaryArray,
        mut read: impl FnMut(&BinaryArray, bool) -> Result<Events, BadRecord>,
    ) -> Result<Batch, BadRecord> {
        let is_checked = self.whole_rows.is_active();
        let mut attempt = |count: usize| {
            let Events { read, whole } = read(&records.slice(0, count), is_checked)?;
            let changes = self.build(read)?;
            let check = whole.map(|whole| self.whole_rows.check(&whole)).transpose()?;
            Ok((changes, check))
        };
        let mut first: BadRecord = match attempt(records.len()) {
            Ok((changes, check)) => {
                // records before a bad one are decoded again, so only a batch without one is remembered
                if let Some(check) = check {
                    self.whole_rows = check;
                }
                return Ok(changes);
            }
            Err(bad) => bad,
        };
        // the checks run one after the other, so an earlier record may fail a later check
        while first.index > 0
            && let Err(earlier) = attempt(first.index)
        {
            first = earlier;
        }
        Err(first)
    }

    fn build(&self, [before, after]: [StructArray; 2]) -> Result<Batch, BadRecord> {
        let count = after.len();
        let (rows, omitted) = placeholders::resolve([before, after], self.keyed.then_some(&self.fields[0]))?;
        let mut columns = Vec::with_capacity(3);
        for ((side, fields), rows) in SIDES.into_iter().zip(&self.fields).zip(rows) {
            for ((field, column), omitted) in fields.iter().zip(rows.columns()).zip(&omitted) {
                let lacks =
                    |row: &usize| column.is_null(*row) && rows.is_valid(*row) && omitted.binary_search(row).is_err();
                if !field.is_nullable()
                    && let Some(index) = (0..rows.len()).find(lacks)
                {
                    let name = DeclaredField::of(field).name;
                    return Err(BadRecord {
                        index,
                        reason: format!("column \"{side}.{name}\": NULL, but it is NOT NULL"),
                    });
                }
            }
            // with a key, `after` may have NULL wherever `before` may
            let rows = struct_array(&self.fields[0], rows.columns().to_vec(), rows.nulls().cloned(), rows.len());
            columns.push((side, Arc::new(rows) as ArrayRef, true));
        }
        columns
            .extend(self.keyed.then(|| (OMITTED, placeholders::omitted_names(&self.fields[1], &omitted, count), true)));
        Ok(Batch::try_from_iter_with_nullable(columns).expect("each change has both rows"))
    }
}

/// `count` rows of `columns`, which must fit `fields`.
pub(crate) fn struct_array(
    fields: &Fields,
    columns: Vec<ArrayRef>,
    nulls: Option<NullBuffer>,
    count: usize,
) -> StructArray {
    StructArray::try_new_with_length(fields.clone(), columns, nulls, count)
        .expect("the columns were made for the fields")
}

/// The fields of `row`, all nullable.
pub(crate) fn nullable_fields(row: &Schema) -> Fields {
    row.fields().iter().map(|field| Field::clone(field).with_nullable(true)).collect()
}

/// The columns of events: `before`, `after` and `op`, for rows with the columns of `row`.
pub(crate) fn envelope(row: &Schema) -> SchemaRef {
    let [before, after] = SIDES.map(|name| Field::new(name, DataType::Struct(nullable_fields(row)), true));
    Arc::new(Schema::new(vec![before, after, Field::new("op", DataType::Utf8, true)]))
}

/// Returns whether an event with this `op` retracts its row `before`, and whether it adds its row `after`. `given` indicates which of the
/// two it has. If the table is `keyed`, `u` needs no `before`: the new row replaces the one with its key.
pub(crate) fn used_sides(op: Option<&str>, given: [bool; 2], keyed: bool) -> Result<[bool; 2], String> {
    let lacks = |side: &str| Err(format!("a change with op \"{}\" has no \"{side}\"", op.unwrap_or_default()));
    match (op, given) {
        (Some("c" | "r"), [_, true]) => Ok([false, true]),
        (Some("u"), [true, true]) => Ok([true, true]),
        (Some("u"), [false, true]) if keyed => Ok([false, true]),
        (Some("d"), [true, _]) => Ok([true, false]),
        (Some("c" | "r" | "u"), [_, false]) => lacks("after"),
        (Some("u" | "d"), [false, _]) => lacks("before").map_err(|text| format!("{text}: {ADVICE}")),
        (Some("t"), _) => Err("the table was truncated (op \"t\"), which does not say which rows were in it".into()),
        (Some(other), _) => Err(format!("unknown op \"{}\"", other.chars().take(20).collect::<String>())),
        (None, _) => Err("it has no \"op\": not a change as Debezium writes it".into()),
    }
}
