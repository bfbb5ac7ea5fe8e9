//! The JSON columns of PostgreSQL and MySQL.

use crate::migrations::Database;
use crate::runs::{looking_up, writing};
use crate::support::sources::{Program, folder_with};
use serde_json::json;

/// Writes a table that does not exist, looks its rows up, and copies its snapshot and its changes with inferred columns.
pub fn check_json_columns(database: &Database) {
    const COLUMNS: &str = "id INT, v VARIANT";
    let table = |name: &str| format!("{}, 'table-name' = '{name}'", database.options);
    let created = |name: &str| table(name) + ", 'sink.auto-create' = 'true'";
    let rows =
        [json!({"id": 1, "v": {"userId": [1.5, null]}}), json!({"id": 2, "v": "12"}), json!({"id": 3, "v": null})];
    writing(COLUMNS, &created("documents"), &rows).succeeds(&[]);
    assert_eq!(looking_up(COLUMNS, &(table("documents") + ", 'lookup.key' = 'id'"), &rows).output(), rows);

    (database.query)("CREATE TABLE document_copies (id int PRIMARY KEY, v json, as_text text, kind text)");
    let folder = folder_with(&format!(
        "SET 'pipeline.name' = 'documents'; SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '1 epochs'; SET 'tick' = '50 ms';
         CREATE TABLE documents WITH ({});
         CREATE TABLE copies ({COLUMNS}, as_text STRING, kind STRING, PRIMARY KEY (id) NOT ENFORCED) WITH ({});
         INSERT INTO copies SELECT id, v, v AS as_text, json_typeof(v.userId) FROM documents;",
        table("documents"),
        table("document_copies")
    ));
    let copies = || (database.query)("SELECT concat_ws('|', id, v, as_text, kind) FROM document_copies ORDER BY id");
    let mut run = Program::run(folder.path(), "", None);
    run.until(|_| copies().len() == 3);
    (database.query)("INSERT INTO documents VALUES (4, 'null')");
    run.until(|_| copies().len() == 4);
    run.stop();
    assert_eq!(
        copies(),
        [r#"1|{"userId": [1.5, null]}|{"userId": [1.5, null]}|array"#, r#"2|"12"|"12""#, "3", "4|null|null"]
    );
}
