//! Patterns that match the topics which their own pipeline writes.

use super::*;
use crate::support::kafka::create_topic_named;
use crate::support::landing::Run;
use crate::support::pipeline::plan;
use highwater::connector::builtin::Builtin;
use highwater_checkpoint::store::Store;
use highwater_kafka::source::PartitionRange;

/// Declares `name`, a table of lines with further `options`.
fn declare(name: &str, bootstrap: &str, options: &str) -> String {
    let topic = if options.contains("pattern") { ", topic STRING METADATA" } else { "" };
    format!(
        "CREATE TABLE {name} (line STRING{topic}) WITH ('connector' = 'kafka', '{BOOTSTRAP}' = '{bootstrap}', 'format' = 'raw', {options});"
    )
}

#[test]
fn a_pattern_skips_only_the_topics_that_would_close_a_loop() {
    const OWN: &str = "highwater.p.o.progress";
    const FOREIGN: &str = "team.highwater.q.o.progress";
    const USERS: &str = "highwater.jobs.progress";
    let broker = development_broker();
    let address = broker.address();
    for topic in ["a.in", "a.out", "a.marks", "b", OWN, FOREIGN, USERS] {
        create_topic_named(&address, topic, 1);
    }
    let sink = |options: &str| declare("o", &address, options);
    let copy = |options: &str| sink(options) + "INSERT INTO o SELECT line FROM s;";
    let route =
        |pattern: &str| sink(&format!("'topic-pattern' = '{pattern}'")) + "INSERT INTO o SELECT line, line FROM s;";
    let out = "'topic' = 'a.out'";
    let middle = declare("b", &address, "'topic' = 'b'");
    let other_cluster = declare("o", "127.0.0.1:1", out) + "INSERT INTO o SELECT line FROM s;";
    let letters = declare("d", &address, out).replace("line STRING", "reason STRING");
    let drain = "CREATE TABLE x WITH ('connector' = 'blackhole') AS SELECT line FROM s;";
    let all: &[&str] = &["a.in", "a.marks", "a.out"];
    let others: &[&str] = &["a.in", "a.marks"];

    let check = |options: &str, statements: &str, expected: &[&str], warning: Option<&str>| {
        let source = declare("s", &address, &format!("'topic-pattern' = {options}"));
        let text = format!("SET 'pipeline.name' = 'p'; SET 'checkpoint_store' = 'store'; {source} {statements}");
        let plan = plan(&text, &Builtin::default());
        let (_, step) = plan.sources().find(|(_, step)| step.table == "s").unwrap();
        let places = Vec::from_iter(expected.iter().map(|topic| format!("topic \"{topic}\", partition 0")));
        for splits in [step.source.splits(&context()), step.source.discover(&[], &context())] {
            let found = Vec::from_iter(splits.unwrap().iter().map(|name| PartitionRange::named(name).unwrap().place()));
            assert_eq!(found, places, "{text}");
        }
        let warnings = plan.warnings.join("\n");
        assert!(warning.map_or(warnings.is_empty(), |warning| warnings.contains(warning)), "{text}: {warnings}");
    };
    let skipped = Some("matches topic \"a.out\", to which table");
    check("'a.*'", &copy(out), others, skipped);
    check(
        "'a.*'",
        &format!("{middle} {} INSERT INTO b SELECT line FROM s; INSERT INTO o SELECT line FROM b;", sink(out)),
        others,
        skipped,
    );
    check("'a.*', 'on_error' = 'dead_letter(d)'", &format!("{letters} {drain}"), others, skipped);
    check("'a.*'", &route("a[.]o.+"), others, Some("matches all topics of 'a[.]o.+'"));
    check(
        "'a.*'",
        &copy("'topic' = 'b', 'sink.progress-topic' = 'a.marks'"),
        &["a.in", "a.out"],
        Some("the progress topic"),
    );
    check("'.*highwater.*'", &copy(out), &[USERS], Some("\"highwater.p.o.progress\", the progress topic"));
    check("'.*progress'", &copy(out), &[USERS, FOREIGN], Some("the progress topic"));

    // These cannot loop, or do so on purpose.
    check("'a.*|a.out'", &copy(out), all, None);
    check("'a.*', 'scan.bounded.mode' = 'latest-offset'", &copy(out), all, None);
    check("'a.*'", &other_cluster, all, None);
    check("'a.*'", &format!("{middle} {} {drain} INSERT INTO o SELECT line FROM b;", sink(out)), all, None);
    check("'a.*'", &route("b.*"), all, None);
    for permission in [".*", "a.*", ".*n"] {
        check("'a.*'", &route(permission), all, None);
    }
}

#[test]
fn a_row_is_not_routed_to_a_topic_that_its_source_would_read() {
    let broker = development_broker();
    let address = broker.address();
    create_topic_named(&address, "a.in", 1);
    produce_texts(&address, "a.in", 0, &["new"]);
    let route = |pattern: &str, topic: &str| {
        let source = declare("s", &address, &format!("'topic-pattern' = '{pattern}'"));
        let sink = declare("o", &address, "'topic-pattern' = '.*'");
        let text = format!("{source} {sink} INSERT INTO o SELECT 'routed', '{topic}' FROM s WHERE line = 'new';");
        Run::start(&text, 1, None)
    };
    let message = said(&route("a.*", "a.again").error());
    assert!(message.contains("table \"s\" would read it again") && message.contains("'a.*|a.again'"), "{message}");

    for (pattern, topic) in [("a.*", "b"), ("a.*|a.again", "a.again")] {
        create_topic_named(&address, topic, 1);
        let run = route(pattern, topic);
        let written = source(&address, topic, &[TO_THE_END]);
        run.wait_until("the routed row", || read_all(&written) == [["routed"]]);
        run.stop();
    }
}

#[test]
fn a_restored_split_of_an_own_topic_ends() {
    let broker = development_broker();
    let address = broker.address();
    for topic in ["a.in", "a.out"] {
        create_topic_named(&address, topic, 1);
        produce_texts(&address, topic, 0, &["old"]);
    }
    let store = Store::in_memory("pipeline");
    let reader = declare("s", &address, "'topic-pattern' = 'a.*'")
        + "CREATE TABLE out (line STRING) WITH ('connector' = 'memory'); INSERT INTO out SELECT line FROM s;";
    let first = Run::start(&reader, 1, Some(&store));
    first.wait_for_output(&[r#""old""#; 2]);
    first.stop();

    produce_texts(&address, "a.in", 0, &["new"]);
    produce_texts(&address, "a.out", 0, &["own"]);
    let sink = declare("o", &address, "'topic' = 'a.out', 'backfill' = 'always'");
    let text = format!("{reader} {sink} INSERT INTO o SELECT line FROM s WHERE line = 'new';");
    let second = Run::start(&text, 1, Some(&store));
    let written = source(&address, "a.out", &[TO_THE_END]);
    second.wait_until("the copy", || read_all(&written) == [["old", "own", "new"]]);
    assert_eq!(second.stop(), [r#""new""#]);
}
