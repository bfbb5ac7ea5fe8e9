//! The tables and views of a definition, as `highwater show tables` lists them.

use highwater::connector::builtin::Builtin;
use highwater::sql::Text;
use highwater_sql::{Relation, relations};

#[test]
fn relations_list_columns_and_uses() {
    let sql = "
            CREATE TABLE t (a BIGINT NOT NULL, ms BIGINT, ts AS to_timestamp_millis(ms),
                WATERMARK FOR ts AS ts - INTERVAL '5' SECOND) WITH ('connector' = 'file', 'path' = 'x', 'format' = 'json');
            CREATE VIEW v AS SELECT a + 1 AS b FROM t;
            CREATE TABLE o (b BIGINT, PRIMARY KEY (b) NOT ENFORCED) WITH ('connector' = 'print');
            INSERT INTO o SELECT b FROM v;";
    let found = relations(Text { name: "p.sql", sql }, &Builtin::default()).unwrap();
    let line = |relation: &Relation| {
        let columns = relation.columns.iter().map(|column| {
            let null = if column.nullable { "" } else { " NOT NULL" };
            let computed = column.computed.as_ref().map(|text| format!(" AS {text}")).unwrap_or_default();
            format!("{} {}{null}{computed}", column.name, column.data_type)
        });
        format!(
            "{} {:?} {:?} key {:?} read {} written {} at {}: {}",
            relation.name,
            relation.connector.as_deref().unwrap_or("view"),
            relation.watermark.as_deref().unwrap_or("no watermark"),
            relation.primary_key,
            relation.read,
            relation.written,
            relation.place,
            columns.collect::<Vec<_>>().join(", ")
        )
    };
    assert_eq!(
        found.iter().map(line).collect::<Vec<_>>(),
        [
            "t \"file\" \"ts AS ts - INTERVAL '5' SECOND\" key [] read true written false at p.sql:2:13: \
             a BIGINT NOT NULL, ms BIGINT, ts TIMESTAMP AS to_timestamp_millis(ms)",
            "v \"view\" \"no watermark\" key [] read true written false at p.sql:4:13: b BIGINT NOT NULL",
            "o \"print\" \"no watermark\" key [\"b\"] read false written true at p.sql:5:13: b BIGINT",
        ]
    );
}
