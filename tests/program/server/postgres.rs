//! `highwater server --postgres`: clients of PostgreSQL list and query materialized views.

mod access;
mod dashboards;
mod differential;
mod oracle;
mod readers;
mod sessions;
mod subscriptions;

use super::{Machine, PATIENCE, wait_for};
use std::path::{Path, PathBuf};
use tokio_postgres::{Client, Error, NoTls, SimpleQueryMessage};

fn fixtures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/program/server/postgres")
}

/// A server that runs pipeline `shop`.
struct Shop {
    machine: Machine,
    /// The host and port for SQL clients.
    address: String,
}

impl Shop {
    /// Starts it, and waits until the views have all rows.
    async fn start() -> (Shop, Client) {
        Shop::with_pipeline("shop", "orders").await
    }

    /// The same for the fixture `pipeline`, whose `view` has a row for each line of the file with its name.
    async fn with_pipeline(pipeline: &str, view: &str) -> (Shop, Client) {
        let read = |file: &str| std::fs::read_to_string(fixtures().join(file)).unwrap();
        let file = format!("{view}.jsonl");
        let rows = read(&file);
        let machine = Machine::with(&[(file.as_str(), rows.as_str())], &["--postgres", "0"], &[]);
        let address =
            wait_for("port", || Some(machine.said().split_once("postgresql://")?.1.split_once('/')?.0.to_owned()));
        machine.submit(pipeline, &read(&format!("{pipeline}.sql")), &[]);
        let shop = Shop { machine, address };
        let client = connect(&shop.url(pipeline)).await.unwrap();
        wait_for_answer(&client, &format!("SELECT count(*) FROM {view}"), &rows.lines().count().to_string()).await;
        (shop, client)
    }

    fn url(&self, database: &str) -> String {
        format!("postgresql://highwater@{}/{database}", self.address)
    }
}

async fn connect(url: &str) -> Result<Client, Error> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

fn state_of(error: &Error) -> String {
    error.code().map_or_else(|| format!("{error:?}"), |state| state.code().to_owned())
}

/// The rows of `sql` in the text format.
async fn text_rows(client: &Client, sql: &str) -> Result<Vec<Vec<String>>, Error> {
    let row = |message| match message {
        SimpleQueryMessage::Row(row) => {
            Some((0..row.len()).map(|index| row.get(index).unwrap_or("∅").to_owned()).collect())
        }
        _ => None,
    };
    Ok(client.simple_query(sql).await?.into_iter().filter_map(row).collect())
}

/// All values of the result with spaces between them, or the SQLSTATE.
async fn answer(client: &Client, sql: &str) -> String {
    let rows = tokio::time::timeout(PATIENCE, text_rows(client, sql)).await.expect("no answer");
    rows.map_or_else(|error| state_of(&error), |rows| rows.concat().join(" "))
}

async fn pause() {
    tokio::time::sleep(std::time::Duration::from_millis(50)).await;
}

async fn wait_for_answer(client: &Client, sql: &str, expected: &str) {
    let start = std::time::Instant::now();
    while let Some(other) = Some(answer(client, sql).await).filter(|found| found != expected) {
        assert!(start.elapsed() < PATIENCE, "{sql}: {other}");
        pause().await;
    }
}
