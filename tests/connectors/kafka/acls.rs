//! A user with few rights on a real broker: what `check --connect` finds out, and what a run does without its consumer group.

use super::*;
use crate::probes::check_connections;
use crate::support::sources::{Program, folder_with};

const AUTHORIZER: &str =
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer super.users=User:ANONYMOUS";

#[test]
#[ignore = "needs Kafka"]
fn the_rights_that_a_check_names_are_those_that_a_run_needs() {
    let kafka = Kafka::start_own(&["--auth", "all", "--props", AUTHORIZER]);
    let input = create_topic(kafka.bootstrap(), "in", 1);
    produce_texts(kafka.bootstrap(), &input, 0, &["a"]);
    let folder = folder_with(&format!(
        "SET 'checkpoint_store' = 'store';
         CREATE TABLE i (line STRING) WITH ('connector' = 'kafka', 'topic' = '{input}', 'format' = 'raw', '{BOOTSTRAP}' = '{}',
           'properties.security.protocol' = 'SASL_PLAINTEXT', 'properties.sasl.mechanism' = 'PLAIN',
           'properties.sasl.username' = 'alice', 'properties.sasl.password' = 'alice-secret');
         CREATE TABLE o WITH ('topic' = 'shop.out', 'topic.create' = 'true', 'sink.id-prefix' = 'shop.') LIKE i;
         INSERT INTO o SELECT * FROM i;",
        kafka.listener("sasl")
    ));
    let expect_failures = |expected: &[&str]| {
        let (passes, said) = check_connections(folder.path());
        let failed = said.lines().filter_map(|line| line.trim().strip_prefix("FAILED")?.split_whitespace().next());
        assert_eq!((passes, Vec::from_iter(failed).as_slice()), (expected.is_empty(), expected), "{said}");
    };
    expect_failures(&["read", "create", "write", "create", "read", "write"]);
    kafka.allow("alice", "--topic shop. --operation Create");
    expect_failures(&["read", "write", "read", "write"]);
    kafka.allow("alice", "--topic shop. --topic in --operation Read");
    kafka.allow("alice", "--topic shop. --transactional-id shop. --operation Write");
    expect_failures(&[]);

    let mut run = Program::run(folder.path(), "", None);
    run.until(|run| run.log().contains("let this user Read the group"));
    expect_failures(&[]);
    run.stop();
    assert_eq!(read_all(&source(kafka.bootstrap(), "shop.out", &[TO_THE_END])), [["a"]]);
}
