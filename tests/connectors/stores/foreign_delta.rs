//! Delta tables of other writers, and what another reader has checked of ours. `tools/foreign/delta.py` makes tests/connectors/stores/foreign_delta.

use super::*;
use arrow::ipc::reader::FileReader;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use serde_json::Value;
use std::fs::{self, File};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/connectors/stores/foreign_delta");

/// All rows of `table`, with the columns of its log.
fn batches(table: &Definition) -> Vec<RecordBatch> {
    let mut table = table.table();
    table.schema = highwater_files::delta::columns(&table.options).unwrap();
    let source = Builtin::default().source(&table, &Vec::from_iter(0..table.schema.fields().len())).unwrap();
    let starts: Vec<SplitStart> = source.splits(&context()).unwrap().iter().map(SplitStart::whole).collect();
    let mut batches = Vec::new();
    for mut split in source.open(&starts, &context()).unwrap() {
        eventually("the split ends", || match split.poll(100).unwrap() {
            Polled::Rows { rows, .. } => {
                batches.push(rows);
                false
            }
            other => matches!(other, Polled::Ended),
        });
    }
    batches
}

/// A line for each value, after the id of its row and the name of its column.
fn values(batches: impl IntoIterator<Item = RecordBatch>) -> Vec<String> {
    let options = FormatOptions::default().with_null("NULL");
    let mut lines = Vec::new();
    for rows in batches {
        for (field, column) in rows.schema().fields().iter().zip(rows.columns()) {
            let texts = ArrayFormatter::try_new(column, &options).unwrap();
            let ids = rows.column(0).as_primitive::<Int64Type>().values().iter().enumerate();
            lines.extend(ids.map(|(row, id)| format!("{id} {}: {}", field.name(), texts.value(row))));
        }
    }
    lines.sort();
    lines
}

fn fixture(name: &str) -> Definition {
    Definition::default().delta().with("path", &format!("{FIXTURES}/{name}"))
}

fn expected(name: &str) -> Vec<String> {
    let file = File::open(format!("{FIXTURES}/{name}.arrow")).unwrap();
    values(FileReader::try_new(file, None).unwrap().map(Result::unwrap))
}

#[test]
fn each_type_and_each_change_of_a_schema_is_read() {
    for name in ["types", "partitioned", "widened", "int96", "gained", "mapped_by_name", "mapped_by_id"] {
        assert_eq!(values(batches(&fixture(name))), expected(name), "{name}");
    }
}

#[test]
fn each_type_is_written_with_the_schema_and_statistics_that_deltalake_has_checked() {
    let folder = tempfile::tempdir().unwrap();
    let copy = server::local(&folder).delta();
    let sql = format!(
        "CREATE TABLE a WITH ({}); CREATE TABLE b WITH ({}) AS SELECT * FROM a;",
        fixture("types").sql(),
        copy.sql()
    );
    succeed(highwater("run", &sql, folder.path()).args(["--workers", "1"]));
    assert_eq!(values(batches(&copy)), expected("types"));
    let checked: Value = serde_json::from_slice(&fs::read(format!("{FIXTURES}/written.json")).unwrap()).unwrap();
    for (version, action, field) in [(0, "metaData", "schemaString"), (1, "add", "stats")] {
        let commit = fs::read_to_string(format!("{}_delta_log/{version:020}.json", copy.0["path"])).unwrap();
        let last: Value = serde_json::from_str(commit.lines().last().unwrap()).unwrap();
        assert_eq!(last[action][field], checked[field]);
    }
}
