//! Tables and statements as Flink's users write them: each text plans like its twin in the words of docs/reference/sql, or says what Flink says.

use crate::support::kafka::{create_topic, produce_texts};
use crate::support::pipeline::{Shape, plan, run_with};
use arrow::array::AsArray;
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater::sql::{self, Text};
use highwater_broker::{Broker, Config};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use std::fs;
use std::path::Path;
use std::sync::Arc;

const ORDERS: &str = "CREATE TABLE orders (id BIGINT, who STRING, ts TIMESTAMP(3), day AS CAST(ts AS DATE), \
    WATERMARK FOR ts AS ts - INTERVAL '5' SECOND, PRIMARY KEY (id) NOT ENFORCED) \
    WITH ('connector' = 'file', 'path' = 'orders.json', 'format' = 'json');";
const READ: &str = "INSERT INTO out SELECT id, who FROM orders;";
const OUT: &str = "CREATE TABLE out (id BIGINT, who STRING) WITH ('connector' = 'print');";

/// The plan of `text` without its notes, and the notes.
fn explained(text: &str) -> (String, Vec<String>) {
    let mut plan = plan(text, &Builtin::default());
    let notes = std::mem::take(&mut plan.notes);
    (plan.explain_text(), notes)
}

/// Checks that `pasted` plans like `ours`.
fn check(pasted: &str, ours: &str) {
    assert_eq!(explained(pasted).0, explained(ours).0, "{pasted}");
}

#[test]
fn statements_that_only_flink_needs_change_nothing() {
    let ours = format!("{ORDERS}{OUT}{READ}");
    for before in [
        "DROP TABLE IF EXISTS orders; DROP TEMPORARY VIEW IF EXISTS v;",
        "DROP TABLE orders; DROP VIEW v; DROP DATABASE shop CASCADE; SET table.dynamic-table-options.enabled=true;",
        "SET state.savepoints.dir=s3://bucket/a-1; SET execution.checkpointing.timeout = 10 min;",
        "USE CATALOG default_catalog; USE default_database; USE default_catalog.default_database;",
        "CREATE CATALOG c WITH ('type' = 'generic_in_memory'); USE CATALOG c; CREATE DATABASE IF NOT EXISTS shop; USE shop;",
        "ADD JAR '/opt/flink/lib/flink-sql-connector-kafka.jar'; SET 'parallelism.default' = '4'; SET table.local-time-zone = UTC;",
        "SET 'sql-client.execution.result-mode' = 'tableau'; SET 'execution.runtime-mode' = 'streaming';",
    ] {
        check(&format!("{before}{ours}"), &ours);
    }
    check(
        &format!("SET 'table.exec.source.idle-timeout' = '30000'; {ours}"),
        &format!("SET 'idle_timeout' = '30 s'; {ours}"),
    );
}

#[test]
fn a_setting_needs_no_quotes_and_an_unused_lookup_cache_is_a_note() {
    let address = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let text = format!(
        "SET table.exec.source.idle-timeout=5s;
        CREATE TABLE t (id INT) WITH ('connector' = 'jdbc', 'url' = 'jdbc:mysql://{address}/web', 'table-name' = 't',
          'username' = 'reader', 'lookup.cache.max-rows' = '100');
        SELECT id FROM t;"
    );
    let plan = plan(&text, &Builtin::default());
    assert_eq!(plan.settings.idle_timeout, Some(std::time::Duration::from_secs(5)));
    assert!(plan.notes.concat().contains("option 'lookup.cache.max-rows' is not needed"));
}

#[test]
fn a_table_has_its_catalog_and_database_in_its_name() {
    let ours = format!("{ORDERS}{OUT}{READ}");
    let named = ORDERS.replace("TABLE orders", "TABLE `default_catalog`.`default_database`.`orders`");
    check(
        &format!(
            "{named}{OUT}INSERT INTO default_database.out SELECT id, who FROM default_catalog.default_database.orders;"
        ),
        &ours,
    );
    let columns = "SELECT default_database.orders.id, who FROM default_database.orders";
    check(&format!("{ORDERS}{OUT}INSERT INTO default_catalog.default_database.out {columns};"), &ours);
}

#[test]
fn remarks_in_a_table_change_nothing() {
    let pasted = "CREATE TEMPORARY TABLE t (user STRING NOT NULL COMMENT 'who', \
        r ROW<a INT NOT NULL COMMENT 'one', b ARRAY<STRING NOT NULL>> NOT NULL, p ROW(x INT NOT NULL, y DECIMAL(10, 2)), \
        m MAP<STRING NOT NULL, BIGINT NOT NULL>, n AS r.a + 1 COMMENT 'next') COMMENT 'all' \
        WITH ('connector' = 'file', 'path' = 't.json', 'format' = 'json'); \
        CREATE TEMPORARY VIEW v (who COMMENT 'who', n, x) COMMENT 'some' AS SELECT user, n, p.x FROM t; SELECT who, n, x FROM v;";
    let ours = "CREATE TABLE t (user STRING NOT NULL, r ROW<a INT, b ARRAY<STRING>> NOT NULL, p ROW<x INT, y DECIMAL(10, 2)>, \
        m MAP<STRING, BIGINT>, n AS r.a + 1) WITH ('connector' = 'file', 'path' = 't.json', 'format' = 'json'); \
        CREATE VIEW v (who, n, x) AS SELECT user, n, p.x FROM t; SELECT who, n, x FROM v;";
    check(pasted, ours);
}

#[test]
fn a_table_is_like_another() {
    let ours = |options: &str, columns: &str| {
        let copy = ORDERS.replace("TABLE orders", "TABLE copy").replace("'path' = 'orders.json'", options);
        let copy = copy.replace("WATERMARK FOR", &format!("{columns}WATERMARK FOR"));
        format!("{ORDERS}{OUT}{copy}INSERT INTO out SELECT id, who FROM copy;")
    };
    let pasted =
        |copy: &str| format!("{ORDERS}{OUT}CREATE TABLE copy {copy};INSERT INTO out SELECT id, who FROM copy;");
    check(&pasted("LIKE orders"), &ours("'path' = 'orders.json'", ""));
    check(&pasted("WITH ('path' = 'copy.json') LIKE orders"), &ours("'path' = 'copy.json'", ""));
    check(
        &pasted("(more INT) WITH ('path' = 'copy.json') LIKE orders (INCLUDING ALL OVERWRITING OPTIONS)"),
        &ours("'path' = 'copy.json'", "more INT, "),
    );
    let plain = "CREATE TABLE copy (id BIGINT, who STRING, ts TIMESTAMP(3)) WITH ('connector' = 'file', 'path' = 'c.csv', 'format' = 'csv');";
    check(
        &pasted("WITH ('connector' = 'filesystem', 'path' = 'c.csv/', 'format' = 'csv') LIKE orders (EXCLUDING ALL)"),
        &format!("{ORDERS}{OUT}{plain}INSERT INTO out SELECT id, who FROM copy;"),
    );
}

#[test]
fn what_became_of_options_is_noted() {
    let text = "CREATE TABLE totals (who STRING, n BIGINT, PRIMARY KEY (who) NOT ENFORCED) WITH ('connector' = 'upsert-kafka', \
        'topic' = 'totals', 'properties.bootstrap.servers' = 'localhost:1', 'key.format' = 'json', 'value.format' = 'json', \
        'value.json.fail-on-missing-field' = 'false', 'sink.parallelism' = '2'); \
        CREATE TABLE big (who STRING, PRIMARY KEY (who) NOT ENFORCED) WITH ('connector' = 'print', 'print-identifier' = 'big'); \
        INSERT INTO big SELECT who FROM totals WHERE n > 10;";
    let (explained, notes) = explained(text);
    assert!(explained.contains("connector kafka, newest rows"), "{explained}");
    assert_eq!(
        notes,
        [
            "table \"totals\": connector 'upsert-kafka' is 'kafka' with 'scan.changelog' = 'upsert'",
            "table \"totals\": option 'sink.parallelism' is not needed: all workers of the run share the work",
            "table \"totals\": option 'value.json.fail-on-missing-field' is not needed: this value is always in effect",
        ]
    );
}

#[test]
fn declarations_are_included() {
    let folder = tempfile::tempdir().unwrap();
    let put = |name: &str, text: &str| fs::write(folder.path().join(name), text).unwrap();
    put("tables.sql", &format!("-- shared\n{ORDERS}\nINCLUDE 'out.sql'"));
    put("out.sql", OUT);
    let name = folder.path().join("job.sql").display().to_string();
    let planned = |sql: &str| sql::plan(Text { name: &name, sql }, &[], &Builtin::default());
    let text = format!("INCLUDE 'tables.sql'; INCLUDE 'out.sql';\n{READ}");
    assert_eq!(planned(&text).unwrap().explain_text(), explained(&format!("{ORDERS}{OUT}{READ}")).0);
    let place = |sql: &str| {
        let error = planned(sql).err().expect("it has a mistake");
        let place = error.excerpt().expect("a mistake has a place");
        let file = Path::new(&place.file).file_name().unwrap().to_string_lossy().into_owned();
        format!("{file}:{}:{}: {}", place.line, place.column, place.text.trim())
    };
    assert_eq!(
        place("SET 'tick' = '1s';\nINCLUDE 'tables.sql'; SELECT a FROM orders;"),
        "job.sql:2:30: SELECT a FROM orders;"
    );
    put("out.sql", "\nCREATE TABLE out (id BIGNT) WITH ('connector' = 'print');");
    assert_eq!(place(&text), "out.sql:2:22: CREATE TABLE out (id BIGNT) WITH ('connector' = 'print');");
    assert_eq!(place("\nINCLUDE 'nothing.sql';"), "job.sql:2:9: INCLUDE 'nothing.sql';");
}

/// What `text` writes to the table `out` in memory, as JSON a row.
fn written(text: &str) -> Vec<String> {
    let sink = MemorySink::new();
    let connectors = Builtin::default().with_sink("out", Arc::new(sink.clone()));
    run_with(text, &connectors, Shape::Threads(1)).1.unwrap();
    let mut rows: Vec<String> = Vec::new();
    for batch in sink.batches() {
        rows.extend((0..batch.num_rows()).map(|row| batch.column(0).as_string::<i32>().value(row).to_owned()));
    }
    rows.sort();
    rows
}

/// The table of the examples in Flink's documents.
#[test]
fn rows_are_generated_for_a_table_with_a_row() {
    let text = "CREATE TABLE Orders (order_number BIGINT, price DECIMAL(32, 2), buyer ROW<first_name STRING, last_name STRING>, \
        placed DATE, order_time TIMESTAMP(3)) WITH ('connector' = 'datagen', 'number-of-rows' = '7', 'rows-per-second' = '1000', \
        'fields.order_time.kind' = 'random', 'fields.order_time.max-past' = '1 d'); \
        CREATE TABLE out (line STRING) WITH ('connector' = 'memory'); \
        INSERT INTO out SELECT buyer.first_name || ' ' || buyer.last_name FROM Orders WHERE placed IS NOT NULL;";
    let names = written(text);
    let (first, last): (Vec<&str>, Vec<&str>) = names.iter().map(|name| name.split_once(' ').unwrap()).unzip();
    assert!(names.len() == 7 && first.iter().chain(&last).all(|name| name.len() == 100), "{names:?}");
    assert!(first.iter().zip(&last).all(|(first, last)| first != last), "each field has values of its own: {names:?}");
    assert_eq!(names, written(text));
}

/// What Flink 2.3 reads of these files with `ignore-parse-errors`.
#[test]
fn records_that_cannot_be_read_are_what_flink_makes_of_them() {
    let folder = tempfile::tempdir().unwrap();
    let read = |format: &str, text: &str| {
        let path = folder.path().join(format!("in.{format}")).display().to_string();
        fs::write(&path, text).unwrap();
        let row = "COALESCE(CAST(a AS STRING), 'null') || ', ' || COALESCE(CAST(b AS STRING), 'null') || ', ' || COALESCE(s, 'null')";
        written(&format!(
            "CREATE TABLE t (a INT, b INT, s STRING) WITH ('connector' = 'filesystem', 'path' = 'file://{path}', \
             'format' = '{format}', '{format}.ignore-parse-errors' = 'true'); \
             CREATE TABLE out (line STRING) WITH ('connector' = 'memory'); INSERT INTO out SELECT {row} FROM t;"
        ))
    };
    let json = "{\"a\":1,\"b\":2,\"s\":\"x\"}\n{\"a\":\"x\",\"b\":2,\"s\":\"y\"}\n{\n{\"s\":\"z\"}\n[1]\n";
    assert_eq!(read("json", json), ["1, 2, x", "null, 2, y", "null, null, z"]);
    let csv = "1,2,a\nx,2,b\n1\n1,2,c,4\n\"a,2,d\n";
    assert_eq!(read("csv", csv), ["1, 2, a", "1, null, null", "null, 2, b"]);
}

/// What Flink 2.3 writes for the same values, but for the digits of numbers.
#[test]
fn json_is_written_and_read_as_by_flink() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().display();
    let columns = "b BYTES, l TIMESTAMP_LTZ(3), t TIMESTAMP(3), ti TIME, r ROW<x INT NOT NULL, y BYTES>";
    let write = |options: &str| {
        let text = format!(
            "SET 'dialect' = 'flink'; \
             CREATE TABLE o ({columns}) WITH ('connector' = 'file', 'path' = '{path}/o.json', 'format' = 'json', 'sink.overwrite' = 'true'{options}); \
             CREATE VIEW v AS SELECT * FROM (VALUES (TIMESTAMP '2026-01-01 10:00:00.500'), (TIMESTAMP '2026-01-01 10:00:00')) AS v (t); \
             INSERT INTO o SELECT X'00ff10', CAST(t AS TIMESTAMP_LTZ(3)), t, TIME '10:00:01', named_struct('x', 1, 'y', X'ff') FROM v;"
        );
        run_with(&text, &Builtin::default(), Shape::Threads(1)).1.unwrap();
        let text = fs::read_to_string(folder.path().join("o.json")).unwrap();
        text.lines().map(str::to_owned).collect::<Vec<_>>()
    };
    let rest = r#""ti":"10:00:01","r":{"x":1,"y":"/w=="}}"#;
    assert_eq!(
        write(""),
        [
            format!(r#"{{"b":"AP8Q","l":"2026-01-01 10:00:00.5Z","t":"2026-01-01 10:00:00.5",{rest}"#),
            format!(r#"{{"b":"AP8Q","l":"2026-01-01 10:00:00Z","t":"2026-01-01 10:00:00",{rest}"#),
        ]
    );
    let iso = write(", 'json.timestamp-format.standard' = 'ISO-8601'");
    assert_eq!(iso[0], format!(r#"{{"b":"AP8Q","l":"2026-01-01T10:00:00.5Z","t":"2026-01-01T10:00:00.5",{rest}"#));
    let read = format!(
        "SET 'dialect' = 'flink'; CREATE TABLE i ({columns}) WITH ('connector' = 'filesystem', 'path' = '{path}/o.json', 'format' = 'json'); \
         CREATE TABLE out (line STRING) WITH ('connector' = 'memory'); \
         INSERT INTO out SELECT CASE WHEN b = X'00ff10' AND r.y = X'ff' THEN 'same' ELSE 'other' END FROM i;"
    );
    assert_eq!(written(&read), ["same", "same"]);
}

#[test]
fn a_job_goes_on_where_its_consumer_group_was() {
    let broker = Broker::start(Config { listen: "127.0.0.1:0".into(), ..Config::default() }).unwrap();
    let address = broker.address().to_string();
    let topic = create_topic(&address, "orders", 2);
    for partition in 0..2 {
        let texts = ["a", "b", "c"].map(|text| format!("{text}{partition}"));
        produce_texts(&address, &topic, partition, &texts.each_ref().map(String::as_str));
    }
    let group: BaseConsumer =
        ClientConfig::new().set("bootstrap.servers", &address).set("group.id", "job").create().unwrap();
    let mut offsets = TopicPartitionList::new();
    offsets.add_partition_offset(&topic, 0, Offset::Offset(2)).unwrap();
    group.commit(&offsets, CommitMode::Sync).unwrap();
    let read = |options: &str| {
        written(&format!(
            "SET 'dialect' = 'flink'; CREATE TABLE t (line STRING) WITH ('connector' = 'kafka', 'topic' = '{topic}', \
             'properties.bootstrap.servers' = '{address}', 'scan.bounded.mode' = 'latest-offset', 'format' = 'raw'{options}); \
             CREATE TABLE out (line STRING) WITH ('connector' = 'memory'); INSERT INTO out SELECT line FROM t;"
        ))
    };
    assert_eq!(read(", 'properties.group.id' = 'job'"), ["a1", "b1", "c0", "c1"]);
    assert_eq!(read(", 'properties.group.id' = 'job', 'properties.auto.offset.reset' = 'latest'"), ["c0"]);
    assert_eq!(read(", 'properties.group.id' = 'job', 'scan.startup.mode' = 'earliest-offset'").len(), 6);
}

#[test]
fn names_in_backquotes_are_found_in_any_case() {
    let flink = "SET 'dialect' = 'flink';";
    let table = "CREATE TABLE `Clicks` (`userId` BIGINT, `Timestamp` TIMESTAMP(3), `order` INT) \
        WITH ('connector' = 'file', 'path' = 'clicks.json', 'format' = 'json');";
    let out = "CREATE TABLE out (id BIGINT, at TIMESTAMP(3), o INT) WITH ('connector' = 'print');";
    let ours = format!("{flink}{table}{out}INSERT INTO out SELECT userid, \"timestamp\", \"order\" FROM clicks;");
    for query in [
        "SELECT `userId`, `Timestamp`, `order` FROM `Clicks`",
        "SELECT c.`userId`, `C`.`Timestamp`, c.`order` FROM Clicks AS C",
        "SELECT `ID`, at, o FROM (SELECT `userId` AS `Id`, `Timestamp` AS `At`, `order` AS o FROM `clicks`) AS `T`",
    ] {
        check(&format!("{flink}{table}{out}INSERT INTO `Out` {query};"), &ours);
    }
}

#[test]
fn what_only_shows_or_hints_is_passed_over() {
    let ours = format!("SET 'dialect' = 'flink';{ORDERS}{OUT}{READ}");
    let shows = "SHOW TABLES; DESCRIBE orders; SHOW CREATE TABLE orders; LOAD MODULE core; USE MODULES core;";
    check(&ours.replace(READ, &format!("{shows}{READ}")), &ours);
    check(&ours.replace("SELECT id", "SELECT /*+ BROADCAST(orders), LOOKUP('table' = 'orders') */ id"), &ours);
}

#[test]
fn a_table_is_made_of_a_query() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("made.json").display().to_string();
    let made = format!(
        "SET 'dialect' = 'flink'; CREATE TABLE made WITH ('connector' = 'file', 'path' = '{path}', 'format' = 'json') \
         AS SELECT n AS `theNumber`, n + 1 AS more FROM (VALUES (1), (2)) AS v (n)"
    );
    run_with(&made, &Builtin::default(), Shape::Threads(1)).1.unwrap();
    let mut lines: Vec<String> = fs::read_to_string(&path).unwrap().lines().map(str::to_owned).collect();
    lines.sort();
    assert_eq!(lines, [r#"{"theNumber":1,"more":2}"#, r#"{"theNumber":2,"more":3}"#]);
}

/// As Flink 2.3 does.
#[test]
fn rows_are_cast_by_position() {
    let tables = "SET 'dialect' = 'flink'; CREATE VIEW v AS SELECT * FROM (VALUES (1, 'a'), (2, 'b')) AS v (n, s);";
    let given = |value: &str| {
        let out = "CREATE TABLE out (line STRING) WITH ('connector' = 'memory');";
        written(&format!("{tables} {out} INSERT INTO out SELECT CAST({value} AS STRING) FROM v;"))
    };
    assert_eq!(given("CAST(ROW(n, s) AS ROW<x BIGINT, y STRING>)"), ["(1, a)", "(2, b)"]);
    assert_eq!(given("CAST(ROW(n, s) AS ROW<x BIGINT, y STRING>).y"), ["a", "b"]);
    assert_eq!(given("CAST(ARRAY[ROW(n, ROW(s))] AS ARRAY<ROW<x INT, r ROW<y STRING>>>)[1].r.y"), ["a", "b"]);
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("rows.json").display().to_string();
    let text = format!(
        "{tables} CREATE TABLE o (r ROW<x INT, y STRING>) WITH ('connector' = 'file', 'path' = '{path}', 'format' = 'json'); \
         INSERT INTO o SELECT ROW(n, s) FROM v WHERE n = 1;"
    );
    run_with(&text, &Builtin::default(), Shape::Threads(1)).1.unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), "{\"r\":{\"x\":1,\"y\":\"a\"}}\n");
}

#[test]
fn the_first_rows_by_processing_time_need_no_key() {
    let job = |order: &str| {
        let text = format!(
            "SET 'dialect' = 'flink'; CREATE TABLE Orders (order_id BIGINT, num INT, proctime AS PROCTIME()) \
             WITH ('connector' = 'file', 'path' = 'orders.json', 'format' = 'json'); \
             CREATE TABLE firsts (order_id BIGINT, num INT) WITH ('connector' = 'file', 'path' = 'firsts.csv', 'format' = 'csv'); \
             INSERT INTO firsts SELECT order_id, num FROM ( \
               SELECT *, ROW_NUMBER() OVER (PARTITION BY order_id ORDER BY {order}) AS row_num FROM Orders) WHERE row_num = 1;"
        );
        sql::plan(Text { name: "job", sql: &text }, &[], &Builtin::default())
            .map(drop)
            .map_err(|error| error.to_string())
    };
    assert_eq!(job("proctime ASC"), Ok(()));
    assert!(job("num").unwrap_err().contains("takes append-only rows"));
}

#[test]
fn options_are_altered_for_views_but_not_for_earlier_copies() {
    let table =
        |name: &str, options: &str| format!("CREATE TABLE {name} (n INT) WITH ('connector' = 'datagen', {options});");
    let text = format!(
        "{} CREATE TABLE copy LIKE t; CREATE VIEW v AS SELECT 'altered' FROM t;
        ALTER TABLE t SET ('number-of-rows' = '2', 'unknown' = ''); ALTER TABLE t RESET ('unknown'); ALTER TABLE IF EXISTS u SET ('a' = 'b');
        CREATE TABLE out (s STRING) WITH ('connector' = 'memory'); INSERT INTO out SELECT * FROM v UNION ALL SELECT 'copy' FROM copy;",
        table("t", "'number-of-rows' = '1'")
    );
    assert_eq!(written(&text), ["altered", "altered", "copy"]);
}

#[test]
fn the_current_database_is_that_of_the_last_use() {
    let text = "SET 'dialect' = 'flink'; CREATE TABLE out (s STRING) WITH ('connector' = 'memory'); CREATE DATABASE Shop;
        INSERT INTO out VALUES CURRENT_DATABASE(), concat('a', 'b'); USE Shop; INSERT INTO out SELECT CURRENT_DATABASE();";
    assert_eq!(written(text), ["Shop", "ab", "default_database"]);
}

#[test]
fn inferred_columns_keep_their_capitals_and_are_taken_by_like() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let file = |name: &str| format!("WITH ('connector' = 'file', 'format' = 'json', 'path' = '{}')", path(name));
    fs::write(path("in.json"), r#"{"theUser":{"homeTown":"Ulm"}}"#).unwrap();
    written(&format!(
        "CREATE TABLE t {}; CREATE TABLE a {} AS SELECT theUser AS aUser, theUser.* FROM t;
        CREATE TABLE b (n INT) {} LIKE t; INSERT INTO b SELECT *, 1 FROM t;",
        file("in.json"),
        file("a.json"),
        file("b.json")
    ));
    let read = |name: &str| fs::read_to_string(path(name)).unwrap();
    assert_eq!(read("a.json").trim(), r#"{"aUser":{"homeTown":"Ulm"},"homeTown":"Ulm"}"#);
    assert_eq!(read("b.json").trim(), r#"{"theUser":{"homeTown":"Ulm"},"n":1}"#);
}
