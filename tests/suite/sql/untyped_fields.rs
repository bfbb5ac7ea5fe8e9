//! The queries of the sqllogictest files over untyped fields. Each has the result that it has over STRING columns.
//!
//! The tables become files of JSON whose sample has neither texts nor elements of lists.

use super::slt::{Database, run_into};
use arrow::datatypes::{DataType, Schema};
use arrow::json::WriterBuilder;
use arrow::json::writer::LineDelimited;
use highwater::batch::Batch;
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater::error::Result;
use highwater_core::batch::variant::{has_variant, is_variant};
use highwater_plan::{Choices, Fallback};
use highwater_sql::Text;
use highwater_testkit::depth;
use regex::Regex;
use serde_json::{Value, json};
use sqllogictest::{DB, DefaultColumnType, Record};
use std::path::Path;
use std::sync::{Arc, LazyLock};

static TABLE: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"^CREATE TABLE (\w+) \(").unwrap());
static CONSTRAINT: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"WATERMARK FOR [^,)]*|PRIMARY KEY \(\w+\) NOT ENFORCED").unwrap());

/// Parts of the queries that CI compares beside its sample, because they are easy to get wrong.
const ALWAYS: [&str; 2] = ["LATERAL (SELECT t.n, t.k", "i.sku || tag"];

/// A part of the query for a documented limit: the cast of an untyped field does not wait for an outer join.
const EARLY_CAST: &str = "AS degrees FROM readings) AS q";

/// The value of a field in the sample.
fn sampled(data_type: &DataType) -> Value {
    match data_type {
        _ if is_variant(data_type) => Value::Null,
        DataType::Struct(fields) => fields.iter().map(|field| (field.name(), sampled(field.data_type()))).collect(),
        DataType::List(element) if element.data_type().is_string() => json!([]),
        DataType::List(element) => json!([sampled(element.data_type())]),
        DataType::Timestamp(..) => json!("2024-01-01T00:00:00.000001"),
        DataType::Boolean => json!(true),
        _ if data_type.is_integer() => json!(1),
        _ if data_type.is_numeric() => json!(1.5),
        _ => Value::Null,
    }
}

/// `batches` as lines of JSON, after one line for the sample. None if they have a type that is not inferred from their JSON.
fn json_lines(batches: &[Batch]) -> Option<Vec<u8>> {
    let schema = batches.first()?.schema();
    if schema.fields().iter().any(|field| has_variant(field.data_type())) {
        return None;
    }
    let sample = sampled(&DataType::Struct(schema.fields().clone()));
    let mut writer = WriterBuilder::new()
        .with_timestamp_format("%Y-%m-%dT%H:%M:%S%.f".to_owned())
        .build::<_, LineDelimited>(format!("{sample}\n").into_bytes());
    batches.iter().try_for_each(|batch| writer.write(batch)).ok()?;
    Some(writer.into_inner())
}

/// The `statements` of `database`, with its tables as files in `folder` that declare no columns.
fn inferring_definition(statements: &[String], database: &Database, folder: &Path) -> String {
    let mut definition = "SET 'inference_sample' = '1';\n".to_owned();
    for statement in statements {
        let Some(name) = TABLE.captures(statement).map(|found| found[1].to_owned()) else {
            definition += &format!("{statement};\n");
            continue;
        };
        let path = folder.join(&name);
        let lines = database.rows.get(&name).and_then(|batches| json_lines(batches));
        let constraints = Vec::from_iter(CONSTRAINT.find_iter(statement).map(|found| found.as_str())).join(", ");
        let table = match &lines {
            None => statement.clone(),
            Some(_) if constraints.is_empty() => format!("CREATE TABLE {name}"),
            Some(_) => format!("CREATE TABLE {name} ({constraints})"),
        };
        std::fs::write(&path, lines.unwrap_or_default()).unwrap();
        definition +=
            &format!("{table} WITH ('connector' = 'file', 'path' = '{}', 'format' = 'json');\n", path.display());
    }
    definition
}

struct Answer {
    schema: Schema,
    rows: Vec<Vec<String>>,
    warnings: Vec<String>,
}

fn answer(definition: &str, choices: &Choices) -> Result<Answer> {
    let sink = MemorySink::new();
    let connectors = Builtin::default().with_sink("result", Arc::new(sink.clone()));
    let plan = highwater_sql::plan_with(Text { name: "slt", sql: definition }, &[], choices, &connectors)?;
    let warnings = plan.warnings.clone();
    let (schema, mut rows, _) = run_into(plan, &sink, 1)?;
    rows.sort();
    Ok(Answer { schema, rows, warnings })
}

/// The unreported difference of `found` from `old`, if there is one.
fn find_silent_difference(old: &Answer, found: Result<Answer>) -> Option<String> {
    let found = match found {
        Ok(found) => found,
        Err(error) => return Some(format!("it fails: {error}")),
    };
    let types = |answer: &Answer| Vec::from_iter(answer.schema.fields().iter().map(|field| field.data_type().clone()));
    if found.warnings.iter().any(|warning| warning.contains("joins two fields as JSON values")) {
        return None;
    }
    if found.rows != old.rows {
        return Some(format!("it gives {:?} in place of {:?}", found.rows, old.rows));
    }
    (types(&found) != types(old)).then(|| format!("it has the types {:?} in place of {:?}", types(&found), types(old)))
}

#[test]
fn each_query_has_its_result_over_texts() {
    let with_texts = Choices { fallbacks: Some([Fallback::AllLossyTypes].into()), ..Choices::default() };
    let folder = tempfile::tempdir().unwrap();
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/suite/sql/slt").read_dir().unwrap();
    let mut compared = 0;
    let mut wrong = Vec::new();
    for file in files.map(|entry| entry.unwrap().path()) {
        let mut database = Database::default();
        let mut statements = Vec::new();
        for (number, record) in sqllogictest::parse_file::<DefaultColumnType>(&file).unwrap().into_iter().enumerate() {
            let query = match record {
                Record::Statement { sql, .. } if sql.starts_with(['C', 'I', 'S']) && !sql.starts_with("SELECT") => {
                    if database.run(&sql).is_ok() && !sql.starts_with("INSERT") {
                        statements.push(sql);
                    }
                    continue;
                }
                Record::Query { sql, .. }
                    if number % depth(3, 1) == 0 || ALWAYS.iter().any(|part| sql.contains(part)) =>
                {
                    sql
                }
                _ => continue,
            };
            let tables = inferring_definition(&statements, &database, folder.path());
            let definition = format!("{tables} CREATE TABLE result WITH ('connector' = 'memory') AS {query};");
            // Many queries need the declared types.
            let Ok(old) = answer(&definition, &with_texts) else { continue };
            compared += 1;
            if query.contains(EARLY_CAST) {
                continue;
            }
            let difference = find_silent_difference(&old, answer(&definition, &Choices::default()));
            wrong.extend(difference.map(|difference| format!("{}: {query}\n{difference}", file.display())));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
    assert!(compared > depth(100, 300), "only {compared} queries were compared");
}
