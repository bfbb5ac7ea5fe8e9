//! Flink's connectors, formats and options, and what they are translated to.

use highwater::connector::builtin::Builtin;
use highwater::connector::{ConnectorSpec, NamedOption, Options, Table};
use highwater::sql::{self, Text};
use highwater_builtin::CONNECTORS;
use highwater_connector::OptionText;
use highwater_connector::flink::{option_targets, translated};
use highwater_kafka::KafkaSink;

/// Checks what `given` becomes: the options with their values, the defaults that they replace after `+`, then errors.
fn check(given: &str, expected: &str) {
    check_in_dialect(given, false, expected);
}

fn check_in_dialect(given: &str, dialect: bool, expected: &str) {
    let pair = |option: &str| option.split_once('=').map(|(name, value)| (name.to_owned(), OptionText::from(value)));
    let result = translated(given.split(", ").filter_map(pair).collect(), dialect, &CONNECTORS);
    let options = result.options.iter().map(|(name, option)| format!("{name}={}", option.text));
    let presets = result.presets.iter().filter(|_| !dialect).map(|(name, value)| format!("+{name}={value}"));
    let wrong = result.wrong.iter().map(|error| format!("{error}: {}", error.advice().unwrap_or_default()));
    assert_eq!(options.chain(presets).chain(wrong).collect::<Vec<_>>().join(", "), expected, "{given}");
}

#[test]
fn translates_connector_and_format_names() {
    check(
        "connector=upsert-kafka, topic=t, key.format=raw",
        "connector=kafka, key.format=raw, topic=t, +scan.changelog=upsert",
    );
    check("connector=filesystem, path=file:///tmp/x", "connector=file, path=/tmp/x/");
    check(
        "connector=jdbc, url=u, driver=d, lookup.cache=NONE, lookup.max-retries=3",
        "connector=postgres, lookup.retries=3, url=u, +lookup.cache.max-rows=0, +scan.bounded.mode=latest-offset",
    );
    check("connector=jdbc, url=jdbc:mariadb:u", "connector=mysql, url=jdbc:mariadb:u, +scan.startup.mode=snapshot");
    check("connector=jdbc, url=u, driver=com.mysql.jdbc.Driver", "connector=mysql, url=u, +scan.startup.mode=snapshot");
    check(
        "connector=kafka, value.format=avro-confluent, value.avro-confluent.url=http://r",
        "connector=kafka, value.format=avro, value.schema.registry.url=http://r, \
         +value.avro.record-name=org.apache.flink.avro.generated.record, +value.schema.registry.auto-register=true",
    );
    check(
        "connector=kafka, format=canal-json",
        "connector=kafka, format 'canal-json' is not supported: changes of rows are read and written as 'debezium-json', \
         which Debezium writes with its JsonConverter",
    );
}

#[test]
fn translates_option_names() {
    check("connector=kafka, sink.delivery-guarantee=none", "connector=kafka, delivery=at-least-once");
    check("connector=kafka, sink.parallelism=4, properties.group.id=g", "connector=kafka, properties.group.id=g");
    check("connector=file, csv.field-delimiter=;, csv.null-literal=-", "connector=file, csv.delimiter=;, csv.null=-");
    check("connector=file, json.ignore-parse-errors=true", "connector=file, on_error=null_or_skip");
    check(
        "connector=kafka, value.json.encode.ignore-null-fields=true",
        "connector=kafka, value.json.encode.nulls=false",
    );
    check("connector=file, json.fail-on-missing-field=false", "connector=file");
    check(
        "connector=file, json.fail-on-missing-field=true",
        "connector=file, option 'json.fail-on-missing-field' is not supported: declare the columns NOT NULL that must be there",
    );
    check(
        "connector=kafka, properties.auto.offset.reset=latest",
        "connector=kafka, +scan.startup.fallback=latest-offset",
    );
    check("connector=nexmark, first-event.rate=9, next-event.rate=9", "connector=nexmark, first-event.rate=9");
    check("connector=datagen, fields.at.max-past=5 s", "connector=datagen, fields.at.disorder=5 s");
    check("connector=file, source.monitor-interval=2 s", "connector=file, scan.follow.interval=2 s, +scan.follow=true");
}

#[test]
fn translates_properties_of_the_java_client() {
    check("connector=kafka, properties.acks=1, properties.max.poll.records=5, properties.retries=0", "connector=kafka");
    check("connector=kafka, properties.retries=3", "connector=kafka, properties.retries=3");
    check("connector=kafka, properties.compression.type=lz4", "connector=kafka, sink.compression=lz4");
    check("connector=kafka, properties.max.request.size=9000", "connector=kafka, properties.message.max.bytes=9000");
    check(
        "connector=kafka, properties.max.request.size=2147483647",
        "connector=kafka, properties.message.max.bytes=1000000000",
    );
    check(
        "connector=kafka, properties.connections.max.idle.ms=-1",
        "connector=kafka, properties.connections.max.idle.ms=0",
    );
    check("connector=kafka, properties.send.buffer.bytes=-1", "connector=kafka, properties.socket.send.buffer.bytes=0");
    check(
        "connector=kafka, properties.allow.auto.create.topics=true",
        "connector=kafka, option 'properties.allow.auto.create.topics' is not supported: write 'topic.create' = 'true'",
    );
    check("connector=file, properties.acks=1", "connector=file, properties.acks=1");
}

#[test]
fn values_are_spelled_as_in_flink_in_its_dialect() {
    let given = "connector=kafka, key.fields=a, scan.watermark.idle-timeout=500, sink.partitioner=round-robin, value.fields-include=except_key";
    let expected = "connector=kafka, key.fields=a, scan.watermark.idle-timeout=500 ms, sink.partitioner=default, value.fields-include=EXCEPT_KEY";
    check_in_dialect(given, true, expected);
    check(given, given);
}

#[test]
fn native_options_are_unchanged() {
    for given in [
        "connector=kafka, sink.partitioner=round-robin, zebra=1",
        "connector=nothing, sink.parallelism=2",
        "format=json",
    ] {
        check(given, given);
    }
}

#[test]
fn each_rule_targets_an_existing_option() {
    let declared: Vec<NamedOption> = CONNECTORS.iter().flat_map(ConnectorSpec::declared).collect();
    for (name, target) in option_targets() {
        if let Some(property) = target.filter(|target| target.starts_with("properties.")) {
            let options = [
                ("properties.bootstrap.servers", "b"),
                ("properties.security.protocol", "${env:PROTOCOL}"),
                ("topic", "t"),
                ("format", "raw"),
                (property, "${env:X}"),
            ];
            let table =
                Table::of_records("t", Options::new(options.map(|(name, text)| (name.to_owned(), text.into()))));
            KafkaSink::new(&table).unwrap_or_else(|error| panic!("{name}: {error}"));
        } else if let Some(target) = target {
            assert!(declared.iter().any(|option| option.name == target), "{name} is {target}");
        }
        assert!(declared.iter().all(|option| option.name != name), "{name} is ours");
    }
}

fn explained(sql: &str) -> String {
    let plan = sql::plan(Text { name: "p.sql", sql }, &[], &Builtin::default());
    plan.unwrap_or_else(|error| panic!("{sql}: {error}")).explain_text()
}

#[cfg(feature = "postgres")]
#[test]
fn a_lookup_table_without_a_key_is_asked_by_the_columns_that_all_joins_equate() {
    let tables = "SET 'dialect' = 'flink'; CREATE TABLE t (a INT, b INT, seen AS PROCTIME()) WITH ('connector' = 'datagen');
        CREATE TABLE d (v STRING, x INT, y INT) WITH ('connector' = 'jdbc', 'url' = 'jdbc:postgresql://127.0.0.1:1/d', 'table-name' = 'd');";
    let join = |on: &str| format!("SELECT v FROM t JOIN d FOR SYSTEM_TIME AS OF t.seen ON {on};");
    let both = join("b = y AND a = x");
    assert!(explained(&format!("{tables} {both}")).contains("look up d by a, b\n"));
    let plan = explained(&format!("{tables} {both} {}", join("b = y")));
    assert!(plan.contains("look up d by b\n") && !plan.contains("by a, b"), "{plan}");
}

#[test]
fn a_table_that_is_created_from_a_query_numbers_equal_names() {
    let plan = explained(
        "CREATE TABLE t (id INT) WITH ('connector' = 'datagen', 'number-of-rows' = '1');
         CREATE TABLE o WITH ('connector' = 'print') AS SELECT a.id, b.id FROM t AS a JOIN t AS b ON a.id < b.id;",
    );
    assert!(plan.contains("columns id INT, id0 INT"), "{plan}");
}
