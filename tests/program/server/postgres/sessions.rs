//! Transactions, cursors, pipelines that change, and the limits of a session.

use super::{PATIENCE, Shop, answer, connect, pause, state_of, wait_for_answer};
use nix::sys::signal::{Signal, kill};
use std::io::{Read, Write};
use std::net::TcpStream;
use tokio_postgres::error::ErrorPosition;
use tokio_postgres::{Client, NoTls};

/// A catalog query that takes hours and no memory.
const ENDLESS: &str = "SELECT 1 FROM pg_type a, pg_type b, pg_type c, pg_type d, pg_type e, pg_type f WHERE f.oid = 0";

async fn check(client: &Client, script: &[(&str, &str)]) {
    for (sql, expected) in script {
        assert_eq!(answer(client, sql).await, *expected, "{sql:.200}");
    }
}

#[tokio::test]
async fn transactions_scope_errors_and_cursors_and_nothing_is_written() {
    let (_shop, mut client) = Shop::start().await;
    let script = [
        ("SELECT substr(version(), 1, 15)", "PostgreSQL 15.0"),
        ("SET application_name TO 'a b'; SHOW application_name; RESET ALL; SHOW application_name", "a b "),
        ("SET TIME ZONE 'Europe/Berlin'; SHOW TIME ZONE", "Europe/Berlin"),
        ("SET statement_timeout = 'soon'", "22023"),
        ("SHOW synchronous_commit; SET synchronous_commit = off; SHOW synchronous_commit", "on off"),
        (r#"SELECT relname COLLATE "en_US" FROM pg_class"#, "0A000"),
        (r#"SELECT customer COLLATE "en_US" FROM orders"#, "0A000"),
        ("BEGIN READ ONLY; SAVEPOINT s; DELETE FROM orders", "25006"),
        ("SELECT 1", "25P02"),
        ("ROLLBACK TO s; DECLARE c CURSOR FOR SELECT id FROM orders ORDER BY id; FETCH 2 FROM c", "1 2"),
        ("DECLARE kept CURSOR WITH HOLD FOR SELECT 7; FETCH c; COMMIT; FETCH ALL IN kept", "3 7"),
        ("FETCH c", "34000"),
        ("COPY orders TO 'file'", "0A000"),
        ("COPY orders FROM STDIN", "25006"),
        ("SELECT MAP[id, tags], ARRAY[sizes] FROM orders WHERE id = 1", r#"{"1":["new","a b"]} [[1,2]]"#),
        (
            "SELECT id::TINYINT, 18446744073709551615::BIGINT UNSIGNED FROM orders WHERE id = 1",
            "1 18446744073709551615",
        ),
        ("SELECT $1", "42P02"),
        ("SELECT * FROM orders, pg_class", "42P01"),
    ];
    check(&client, &script).await;
    for sql in ["SELECT * INTO copy FROM orders", "WITH o AS (SELECT 1) DELETE FROM orders"] {
        assert!(client.batch_execute(sql).await.is_err(), "{sql}");
    }

    let error = client.batch_execute("SELECT 'ü';\nSELECT custmer FROM orders").await.unwrap_err();
    let error = error.as_db_error().unwrap();
    assert_eq!(
        (error.hint(), error.position()),
        (Some("did you mean 'customer'?"), Some(&ErrorPosition::Original(20)))
    );

    let transaction = client.transaction().await.unwrap();
    let portal = transaction.bind("SELECT id FROM orders WHERE id > $1 LIMIT $2", &[&0_i64, &9_i64]).await.unwrap();
    for rows in [3, 1, 0] {
        assert_eq!(transaction.query_portal(&portal, 3).await.unwrap().len(), rows);
    }
}

#[tokio::test]
async fn a_session_follows_its_pipeline() {
    let (shop, client) = Shop::start().await;
    shop.machine.append_text("orders.jsonl", "{\"id\":4,\"customer\":\"ada\"}\n");
    wait_for_answer(&client, "SELECT orders FROM totals WHERE customer = 'ada'", "3").await;
    let prepared = client.prepare("SELECT * FROM totals").await.unwrap();

    shop.machine.ask(&["stop", "shop"]);
    shop.machine.wait_for_status("shop", "stopped");
    check(&client, &[("SELECT * FROM totals", "55000"), ("SELECT * FROM pg_class", "55000"), ("SELECT 1", "1")]).await;

    let definition = include_str!("shop.sql").replace("max(price)", "max(weight)");
    shop.machine.submit("shop", &definition, &["--allow-dropped-state"]);
    let highest = "SELECT data_type FROM information_schema.columns WHERE column_name = 'highest'";
    wait_for_answer(&client, highest, "double precision").await;
    assert_eq!(state_of(&client.query(&prepared, &[]).await.unwrap_err()), "0A000");

    assert_eq!(state_of(&connect(&shop.url("copy")).await.unwrap_err()), "3D000");
    shop.machine.append(0..1);
    shop.machine.submit("copy", crate::server::COPY, &[]);
    wait_for_answer(&connect(&shop.url("copy")).await.unwrap(), "SELECT * FROM numbers", "42P01").await;
    let maintenance = connect(&shop.url("postgres")).await.unwrap();
    check(&maintenance, &[("SELECT datname FROM pg_database ORDER BY 1", "copy postgres shop")]).await;
}

#[tokio::test]
async fn a_query_can_be_canceled_and_times_out() {
    let (shop, client) = Shop::start().await;
    let process = shop.machine.process();
    kill(process, Signal::SIGSTOP).unwrap();
    for sql in [ENDLESS, "SELECT * FROM totals"] {
        let cancel = async {
            while client.cancel_token().cancel_query(NoTls).await.is_ok() {
                pause().await;
            }
        };
        let error = tokio::select! {
            done = client.batch_execute(sql) => done.unwrap_err(),
            () = cancel => panic!("the server takes no cancel request"),
        };
        assert_eq!(error.as_db_error().unwrap().message(), "canceling statement due to user request");
        let impatient = connect(&shop.url("shop?options=-c%20statement_timeout%3D100")).await.unwrap();
        check(&impatient, &[(sql, "57014")]).await;
    }
    kill(process, Signal::SIGCONT).unwrap();
    // more endless queries than a pipeline runs at a time: each has to end there, too
    let pairs = "WITH many AS (SELECT n FROM orders, generate_series(1, 50000) s(n))
        SELECT count(*) FROM many a, many b WHERE a.n + b.n = 0";
    for _ in 0..5 {
        check(&client, &[(&format!("SET statement_timeout = 300; {pairs}"), "57014")]).await;
    }
    wait_for_answer(&client, "RESET ALL; SELECT count(*) FROM totals", "3").await;
}

#[tokio::test]
async fn queries_beyond_the_limits_are_refused_and_the_session_goes_on() {
    let (_shop, client) = Shop::start().await;
    let nested = |before: &str, inner: &str, after: &str, times| {
        format!("SELECT {}{inner}{}", before.repeat(times), after.repeat(times))
    };
    let doubled = |step| format!("WITH RECURSIVE r(s) AS (SELECT 'aa' UNION ALL SELECT {step} FROM r) SELECT * FROM r");
    for (sql, expected) in [
        (nested("(", "1", ")", 5000), "54001"),
        (nested("", "1", "+1", 9900), "54001"),
        (nested("", "1", "+1", 400), "401"),
        (nested("", "1", " NOTNULL", 19_000) + " IS DISTINCT FROM true", "54001"),
        (nested("", "1", " UNION SELECT 1", 6000), "54001"),
        (nested("", "1::", "ARRAY<", 9000), "54001"),
        (nested("", "1 FROM pg_am", " JOIN pg_am", 9000), "54000"),
        (nested("INTERVAL ", "", "", 19_000), "54001"),
        (nested("CAST(", "1 1", ")", 40), "42601"),
        (nested("* FROM ((SELECT ", "* FROM", "))", 22), "42601"),
        (nested("*, * FROM (SELECT ", "* FROM pg_am", ") t", 20), "54000"),
        (nested(" ", "1", "", 300_000), "54000"),
        (nested("", "generate_series(1, 9223372036854775807)", "", 0), "54000"),
        (format!("SELECT '{}' FROM pg_type a, pg_type b", "a".repeat(100_000)), "54000"),
        (doubled("s || s"), "54000"),
        (doubled("replace(s, 'a', s)"), "54000"),
    ] {
        check(&client, &[(&sql, expected), ("SELECT 1", "1")]).await;
    }
}

/// Sends `messages` after a startup message, and returns all that the server sends until it closes the connection.
fn exchange(address: &str, messages: &[u8]) -> String {
    let mut socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket.write_all(&[b"\0\0\0\x13\0\x03\0\x02user\0shop\0\0", messages].concat()).unwrap();
    let mut received = Vec::new();
    socket.read_to_end(&mut received).unwrap();
    String::from_utf8_lossy(&received).into_owned()
}

#[tokio::test]
async fn connections_and_messages_are_limited() {
    let (shop, _first) = Shop::start().await;
    let mut silent = TcpStream::connect(&shop.address).unwrap();
    let mut open = Vec::new();
    for _ in 1..100 {
        open.push(connect(&shop.url("shop")).await.unwrap());
    }
    assert_eq!(state_of(&connect(&shop.url("shop")).await.unwrap_err()), "53300");
    open.clear();
    silent.set_read_timeout(Some(PATIENCE)).unwrap();
    assert_eq!(tokio::task::spawn_blocking(move || silent.read(&mut [0]).unwrap()).await.unwrap(), 0);

    for (messages, expected) in [
        (&b"Q\x7f\xff\xff\xff"[..], "C54000"),
        (b"Q\0\0\0\x01", "C08P01"),
        (b"?\0\0\0\x04", "C08P01"),
        (b"Q\0\0\0\x06\xff\0X\0\0\0\x04", "C22021"),
        // a Parse that ends early, and a Bind that is skipped for it
        (b"P\0\0\0\x08\0\0\0\x09B\0\0\0\x04S\0\0\0\x04X\0\0\0\x04", "ends too early\0\0Z"),
    ] {
        let received = exchange(&shop.address, messages);
        // protocol 3.2 was asked for, so the answer begins with the offer of 3.0
        assert!(received.starts_with('v') && received.contains(expected), "{received:?}");
    }
    assert!(!shop.machine.said().contains("panicked"));
}
