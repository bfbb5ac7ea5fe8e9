//! Queries that take too much memory or lose their clients end, and their pipeline goes on.

use super::{Shop, answer, connect, wait_for_answer};
use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;
use tokio_postgres::NoTls;

/// More queries than a pipeline runs at a time.
const READERS: usize = 5;

#[tokio::test]
async fn queries_beyond_their_share_of_memory_fail_and_the_pipeline_goes_on() {
    let (shop, _) = Shop::start().await;
    let text = "SET 'memory_limit' = '256 MiB'; SET 'unbounded_state' = 'true';
        CREATE TABLE t (id BIGINT) WITH ('connector' = 'datagen', 'fields.id.kind' = 'sequence', 'number-of-rows' = '3000');
        CREATE TABLE live (id BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '1');
        CREATE MATERIALIZED VIEW ticks AS SELECT count(*) AS n FROM live;
        CREATE MATERIALIZED VIEW v AS SELECT id, repeat('x', 200) || id AS name FROM t;";
    shop.machine.submit("tight", text, &[]);
    let client = connect(&shop.url("tight")).await.unwrap();
    wait_for_answer(&client, "SELECT count(*) FROM v", "3000").await;
    let mut readers = Vec::new();
    for sql in [
        "SELECT a.name, b.id FROM v a, v b ORDER BY b.id",
        "SELECT count(*) FROM (SELECT DISTINCT a.name, b.id FROM v a, v b)",
        "SELECT a.name, b.name FROM v a FULL JOIN v b ON a.id % 1 = b.id % 1 AND a.id <> b.id",
        "SELECT rank() OVER (ORDER BY a.name, b.id) FROM v a, v b",
        "SELECT repeat(name, 1000) FROM v",
    ] {
        let reader = connect(&shop.url("tight")).await.unwrap();
        readers.push(tokio::spawn(async move { assert_eq!(answer(&reader, sql).await, "53200", "{sql}") }));
    }
    for reader in readers {
        reader.await.unwrap();
    }
    wait_for_answer(&client, "SELECT count(DISTINCT repeat(name, 5)) FROM v", "3000").await;
    assert_eq!(shop.machine.describe("tight")["attempt"], 1);
}

#[tokio::test]
async fn a_query_ends_when_its_client_disconnects() {
    let (shop, client) = Shop::start().await;
    let endless = "WITH many AS (SELECT n FROM orders, generate_series(1, 50000) s(n))
        SELECT count(*) FROM many a, many b WHERE a.n + b.n = 0";
    let start = Duration::from_millis(500);
    let mut connections = Vec::new();
    for _ in 0..READERS {
        let url = shop.url("shop?options=-c%20statement_timeout%3D3600000");
        let (reader, connection) = tokio_postgres::connect(&url, NoTls).await.unwrap();
        connections.push(tokio::spawn(connection));
        tokio::spawn(async move { reader.batch_execute(endless).await });
    }
    tokio::time::sleep(start).await;
    connections.iter().for_each(|connection| connection.abort());
    assert_eq!(answer(&client, "SELECT count(*) FROM orders").await, "4");

    let host = shop.machine.address.strip_prefix("http://").unwrap();
    let body = serde_json::json!({ "sql": endless }).to_string();
    let head = format!("Host: {host}\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
    let connections = [(); READERS].map(|()| TcpStream::connect(host).unwrap());
    for mut connection in &connections {
        write!(connection, "POST /api/v1/pipelines/shop/query HTTP/1.1\r\n{head}\r\n\r\n{body}").unwrap();
    }
    // they run, so no other query gets its turn
    wait_for_answer(&client, "SET statement_timeout = 500; SELECT count(*) FROM orders", "57014").await;
    drop(connections);
    assert_eq!(answer(&client, "RESET ALL; SELECT count(*) FROM orders").await, "4");
}
