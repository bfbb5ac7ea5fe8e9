//! Positions of sources, and markers and staged records of sinks, as a release stored them.
//!
//! tests/released/connectors/make.sh says where each run was cut short. A test sets the external system up as it was then, and lets the
//! pipeline go on: in the end each row is there once.

#[path = "../released/archive.rs"]
mod archive;

use super::runs::{Process, Server, eventually};
use archive::{assert_same_rows, list, of_each_release, read, unpack, written_rows};
use axum::http::{HeaderMap, Method, Uri};
use highwater_broker::{Broker, Config};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use tempfile::TempDir;

/// The keys that the pipelines delete from their table `kept`.
const DELETED: [u64; 4] = [11, 14, 17, 20];

/// An unpacked archive: p.sql, its store, and what the external system had.
struct Archive(TempDir);

impl Archive {
    /// The archive `name` of each release.
    fn all(name: &str) -> impl Iterator<Item = Archive> {
        of_each_release(&format!("connectors/{name}.tar.gz")).into_iter().map(|path| Archive(unpack(&path)))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        read(&self.path(name))
    }

    fn set_address(&self, address: &str) {
        fs::write(self.path("p.sql"), self.read("p.sql").replace("$ADDRESS", address)).unwrap();
    }

    /// Starts on two workers, as the release ran.
    fn start(&self, file: &str) -> Process {
        self.start_with(file, &[])
    }

    fn start_with(&self, file: &str, flags: &[&str]) -> Process {
        let mut command = Command::new(env!("CARGO_BIN_EXE_highwater"));
        command.args(["run", file, "--no-progress", "--no-restart", "--workers", "2"]).args(flags).current_dir(&self.0);
        Process(command.stderr(File::create(self.path("log")).unwrap()).spawn().unwrap())
    }

    #[track_caller]
    fn run_to_end(&self, file: &str) {
        assert!(self.start(file).wait().success(), "{}", self.read("log"));
    }

    /// Runs p.sql, whose input does not end, until its output `is_complete`.
    fn run_until(&self, is_complete: impl Fn(&BTreeSet<String>) -> bool) {
        let mut process = self.start("p.sql");
        eventually("the output is complete", || {
            assert_eq!(process.0.try_wait().unwrap(), None, "{}", self.read("log"));
            is_complete(&self.output())
        });
        process.signal(Signal::SIGTERM);
        assert!(process.wait().success(), "{}", self.read("log"));
    }

    /// Copies tables, each given by its name and options, into the output.
    fn copy_to_output(&self, tables: &[(&str, &str)]) {
        let copy = |(name, options): &(&str, &str)| {
            format!(
                "CREATE TABLE {name} (id BIGINT, txt STRING) WITH ({options});
                 CREATE TABLE {name}_copy WITH ('connector' = 'file', 'path' = 'out/{name}/', 'format' = 'json')
                 AS SELECT * FROM {name};"
            )
        };
        fs::write(self.path("copy.sql"), tables.iter().map(copy).collect::<String>()).unwrap();
        self.run_to_end("copy.sql");
    }

    fn output(&self) -> BTreeSet<String> {
        written_rows(&self.path("out"))
    }

    /// Checks that the output has these tables, each with the rows 1 to 60.
    #[track_caller]
    fn assert_has_all_rows(&self, tables: &[&str]) {
        self.assert_output(tables, &[]);
    }

    /// Checks that the output has the `complete` tables with the rows 1 to 60, and the `keyed` ones without the deleted rows.
    #[track_caller]
    fn assert_output(&self, complete: &[&str], keyed: &[&str]) {
        let mut wanted = BTreeSet::new();
        for table in complete.iter().chain(keyed) {
            let ids = (1..=60).filter(|id| !keyed.contains(table) || !DELETED.contains(id));
            wanted.extend(ids.map(|id| format!("1 {table} {}", json!({"id": id, "txt": format!("row {id}")}))));
        }
        assert_same_rows(&self.output(), &wanted, "the output");
    }
}

/// Checks that `lines` are the rows 1 to 60 as `id|txt`, except those with the `deleted` ids.
#[track_caller]
fn assert_rows_except(deleted: &[u64], lines: impl IntoIterator<Item = impl Into<String>>) {
    let mut found: Vec<String> = lines.into_iter().map(Into::into).collect();
    let mut wanted: Vec<String> =
        (1..=60).filter(|id| !deleted.contains(id)).map(|id| format!("{id}|row {id}")).collect();
    found.sort();
    wanted.sort();
    assert_eq!(found, wanted);
}

#[track_caller]
fn output_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
}

#[test]
fn files_get_each_row_once() {
    for archive in Archive::all("files") {
        archive.run_to_end("p.sql");
        archive.copy_to_output(&[
            ("held", "'connector' = 'file', 'path' = 'held/', 'format' = 'parquet'"),
            ("single", "'connector' = 'file', 'path' = 'single.csv', 'format' = 'csv'"),
        ]);
        archive.assert_has_all_rows(&["rolled", "held", "single"]);
    }
}

#[test]
#[cfg(feature = "delta")]
fn delta_tables_get_each_row_once() {
    for archive in Archive::all("delta") {
        archive.run_to_end("p.sql");
        archive.copy_to_output(&[
            ("rolled", "'connector' = 'delta', 'path' = 'rolled'"),
            ("held", "'connector' = 'delta', 'path' = 'held'"),
        ]);
        archive.assert_has_all_rows(&["rolled", "held"]);
    }
}

#[test]
#[cfg(feature = "delta")]
fn delta_tables_get_the_staged_upserts_and_deletions() {
    for archive in Archive::all("delta_upserts") {
        archive.run_to_end("p.sql");
        archive.copy_to_output(&[
            ("rolled", "'connector' = 'delta', 'path' = 'rolled'"),
            ("held", "'connector' = 'delta', 'path' = 'held'"),
        ]);
        archive.assert_output(&[], &["rolled", "held"]);
    }
}

#[test]
#[cfg(feature = "delta")]
fn files_and_delta_tables_are_read_on_from_their_middle() {
    for archive in Archive::all("half_read") {
        archive::relocate_files(archive.0.path());
        archive.run_to_end("p.sql");
        archive.assert_has_all_rows(&["lines", "packed", "parquet", "avro", "delta", "changes"]);
    }
}

/// Starts the stand-in for Google Cloud Storage with the objects of `archive`. Markers and positions are the same in all stores.
/// Returns it with the options by which a table reaches it.
fn start_bucket(archive: &Archive) -> (Process, String) {
    fn add_uploads(curl: &mut Command, path: &Path, url: &str) {
        if path.is_file() {
            curl.arg("-T").arg(path).arg(url);
        }
        list(path).iter().for_each(|entry| add_uploads(curl, entry, &format!("{url}/{}", archive::name_of(entry))));
    }
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tools/stores/gcs.py");
    let mut process = Process(Command::new("python3").arg(script).stdout(Stdio::piped()).spawn().unwrap());
    let line = BufReader::new(process.0.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let address = format!("http://127.0.0.1:{}", line.strip_prefix("port ").unwrap());
    let mut curl = Command::new("curl");
    curl.args(["-fsS", "--fail-early", "--noproxy", "*", "-H", "Expect:"]);
    add_uploads(&mut curl, &archive.path("bucket"), &format!("{address}/bucket"));
    output_of(&mut curl);
    archive.set_address(&address);
    let key = r#"{"disable_oauth": true, "client_email": "", "private_key": "", "private_key_id": ""}"#;
    (process, format!("'gs.endpoint' = '{address}', 'gs.service-account-key' = '{key}'"))
}

#[test]
fn an_object_store_gets_each_row_once() {
    for archive in Archive::all("objects") {
        let (_bucket, access) = start_bucket(&archive);
        archive.run_to_end("p.sql");
        let options =
            |table: &str| format!("'connector' = 'file', 'path' = 'gs://bucket/{table}/', 'format' = 'json', {access}");
        archive.copy_to_output(&[("rolled", &options("rolled")), ("held", &options("held"))]);
        archive.assert_has_all_rows(&["rolled", "held"]);
    }
}

#[test]
#[cfg(feature = "delta")]
fn followed_files_objects_and_delta_tables_give_only_their_new_rows() {
    for archive in Archive::all("followed") {
        let _bucket = start_bucket(&archive);
        archive::relocate_files(archive.0.path());
        archive.run_until(|rows| rows.len() >= 3 * 60);
        archive.assert_has_all_rows(&["files", "delta", "objects"]);
    }
}

#[test]
#[cfg(feature = "iceberg")]
fn iceberg_tables_get_the_staged_appends_upserts_and_deletions() {
    for archive in Archive::all("iceberg") {
        let (_bucket, access) = start_bucket(&archive);
        archive.run_to_end("p.sql");
        let options =
            format!("'connector' = 'iceberg', 'catalog-type' = 'hadoop', 'warehouse' = 'gs://bucket/lake', {access}");
        archive.copy_to_output(&["appended", "positions", "vectors", "held"].map(|table| (table, options.as_str())));
        archive.assert_output(&["appended"], &["positions", "vectors", "held"]);
    }
}

#[test]
#[cfg(feature = "iceberg")]
fn an_iceberg_table_is_resumed_in_the_middle_of_a_file() {
    for archive in Archive::all("half_read_iceberg") {
        let _bucket = start_bucket(&archive);
        archive.run_to_end("p.sql");
        archive.assert_has_all_rows(&["iceberg"]);
    }
}

#[test]
#[cfg(all(feature = "delta", feature = "iceberg"))]
fn followed_iceberg_tables_and_change_feeds_give_only_their_new_changes() {
    for archive in Archive::all("followed_lakes") {
        let _bucket = start_bucket(&archive);
        archive.run_until(|rows| {
            rows.len() >= 2 * 60 && !rows.iter().any(|row| row.starts_with("1 ") && row.contains("old"))
        });
        archive.assert_has_all_rows(&["iceberg", "feed"]);
    }
}

/// The topics are those of the release's development broker, so its directory is opened, too.
/// Returns it with the options by which a table reads a topic to its end.
fn start_broker(archive: &Archive) -> (Broker, String) {
    let config = Config { listen: "127.0.0.1:0".into(), dir: Some(archive.path("broker")), ..Config::default() };
    let broker = Broker::start(config).unwrap();
    archive.set_address(&broker.address());
    let options = format!(
        "'properties.bootstrap.servers' = '{}', 'scan.startup.mode' = 'earliest-offset', 'scan.bounded.mode' = 'latest-offset'",
        broker.address()
    );
    (broker, options)
}

#[test]
fn a_topic_is_read_on_and_gets_each_row_once() {
    for archive in Archive::all("kafka") {
        let (_broker, access) = start_broker(&archive);
        archive.run_to_end("p.sql");
        let options = format!("'connector' = 'kafka', 'topic' = 'copies', 'format' = 'json', {access}");
        archive.copy_to_output(&[("copies", &options)]);
        archive.assert_has_all_rows(&["copies"]);
    }
}

/// Only the pins know the prefix of the progress topic, and only the key log knows that the edited query has written key 3.
#[test]
fn a_producer_group_resumes_by_its_pins_and_is_corrected_by_its_key_log() {
    for archive in Archive::all("routed") {
        let (_broker, access) = start_broker(&archive);
        let edited = archive.read("p.sql").replace("'shop.'", "'mall.'").replace("(21, 24,", "(13, 21, 24,");
        fs::write(archive.path("p.sql"), edited).unwrap();
        assert!(archive.start_with("p.sql", &["--recompute"]).wait().success(), "{}", archive.read("log"));

        let copies = format!("'connector' = 'kafka', 'topic-pattern' = 'copies-[01]', 'format' = 'json', {access}");
        archive.copy_to_output(&[("copies", &copies)]);
        archive.assert_has_all_rows(&["copies"]);
        let query = format!(
            "CREATE TABLE kept (id BIGINT PRIMARY KEY NOT ENFORCED, txt STRING) WITH (
               'connector' = 'upsert-kafka', 'topic' = 'kept', 'key.format' = 'json', 'value.format' = 'json', {access});
             CREATE TABLE lines WITH ('connector' = 'file', 'path' = 'kept.csv', 'format' = 'csv')
             AS SELECT concat(CAST(id AS STRING), '|', txt) AS line FROM kept EMIT FINAL;"
        );
        fs::write(archive.path("kept.sql"), query).unwrap();
        archive.run_to_end("kept.sql");
        assert_rows_except(&[&DELETED[..], &[3]].concat(), archive.read("kept.csv").lines());
    }
}

#[test]
#[cfg(feature = "delta")]
fn a_mirror_of_topics_resumes_with_the_columns_that_it_has_gained() {
    for archive in Archive::all("topic_mirror") {
        let _broker = start_broker(&archive);
        let table = "'connector' = 'delta', 'path' = 'lake/orders'";
        let notes = format!(
            "CREATE TABLE orders (note STRING) WITH ({table});
             CREATE TABLE counts WITH ('connector' = 'file', 'path' = 'counts.csv', 'format' = 'csv', 'sink.overwrite' = 'true')
             AS SELECT count(*) AS n, count(note) AS notes FROM orders EMIT FINAL;"
        );
        fs::write(archive.path("notes.sql"), notes).unwrap();
        archive.run_until(|rows| {
            archive.run_to_end("notes.sql");
            archive.read("counts.csv").trim() == "60,20" && rows.iter().any(|row| row.contains("\"newest\":60"))
        });
        assert_eq!(
            archive.output(),
            BTreeSet::from([format!("1 totals {}", json!({"n": 60, "total": 1830, "newest": 60}))])
        );

        fs::remove_dir_all(archive.path("out")).unwrap();
        archive.copy_to_output(&[("orders", table)]);
        archive.assert_has_all_rows(&["orders"]);
    }
}

#[test]
fn staged_requests_are_repeated_with_their_idempotency_keys() {
    for archive in Archive::all("http") {
        let received = Arc::new(Mutex::new(Vec::new()));
        let noted = Arc::clone(&received);
        let note = move |method: Method, uri: Uri, headers: HeaderMap, body: String| async move {
            let key = headers["idempotency-key"].to_str().unwrap();
            noted.lock().unwrap().push(format!("{method} {uri} {key} {}", body.trim()));
        };
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        archive.set_address(&format!("http://{}", listener.local_addr().unwrap()));
        runtime.spawn(axum::serve(listener, axum::Router::new().fallback(note)).into_future());
        archive.run_to_end("p.sql");

        let earlier = archive.read("requests.txt");
        let received = received.lock().unwrap();
        let new: Vec<&str> = received
            .iter()
            .map(String::as_str)
            .filter(|request| earlier.lines().all(|line| line != *request))
            .collect();
        assert!(new.len() < received.len(), "no request was repeated");
        let mut rows = BTreeMap::new();
        for request in earlier.lines().chain(new) {
            let [method, path, _, body] = request.splitn(4, ' ').collect::<Vec<_>>()[..] else { panic!("{request}") };
            if method == "DELETE" {
                assert!(rows.remove(path).is_some(), "{request} comes with a second key");
            } else {
                let body: Value = body.parse().unwrap();
                let row = format!("{}|{}", &path[1..], body["txt"].as_str().unwrap());
                assert!(rows.insert(path, row).is_none(), "{request} comes with a second key");
            }
        }
        assert_rows_except(&DELETED, rows.into_values());
    }
}

/// Checks the output of a pipeline that counts the rows 1 to `newest` of a database.
#[cfg(any(feature = "mysql", feature = "postgres"))]
fn assert_counts_each_insertion_once(archive: &Archive, newest: u64) {
    archive.run_until(|rows| rows.iter().any(|row| row.contains(&format!("\"newest\":{newest}"))));
    let totals = json!({"n": newest, "total": newest * (newest + 1) / 2, "newest": newest});
    assert_eq!(archive.output(), BTreeSet::from([format!("1 totals {totals}")]));
}

#[cfg(feature = "postgres")]
mod postgres {
    use super::*;

    /// Starts a server of the test's own: its first table gets the OID that the release saw.
    fn start(archive: &Archive) -> Server {
        let server = Server::start("postgres", "start", &[]);
        output_of(psql(&server).arg("-f").arg(archive.path("database.sql")));
        archive.set_address(&server.address);
        server
    }

    fn psql(server: &Server) -> Command {
        let mut command = Command::new("psql");
        command.args([&server.address, "-XqAt", "-v", "ON_ERROR_STOP=1"]);
        command
    }

    fn query(server: &Server, sql: &str) -> String {
        output_of(psql(server).args(["-c", sql]))
    }

    #[test]
    #[ignore = "needs PostgreSQL"]
    fn tables_get_each_row_once() {
        for archive in Archive::all("postgres") {
            let server = start(&archive);
            archive.run_to_end("p.sql");
            assert_rows_except(&[], query(&server, "SELECT * FROM copies").lines());
            assert_rows_except(&DELETED, query(&server, "SELECT * FROM kept").lines());
        }
    }

    /// The slot has a transaction before the cursor, the one that was read in part, and a later one.
    #[test]
    #[ignore = "needs PostgreSQL"]
    fn changes_go_on_inside_a_transaction() {
        for archive in Archive::all("postgres_changes") {
            let server = start(&archive);
            query(&server, "INSERT INTO events SELECT generate_series(41, 2000)");
            let old = archive.read("last_commit.txt");
            let new = query(&server, &archive.read("last_commit.sql"));
            archive::relocate(&archive.path("store"), &format!("{}+", old.trim()), &format!("{new}+"));
            query(&server, "INSERT INTO events SELECT generate_series(2001, 2020)");
            assert_counts_each_insertion_once(&archive, 2020);
        }
    }

    /// Starts a server whose log has the changes that the release has read before its cursors, and all further ones after them.
    fn start_after_cursors(archive: &Archive) -> Server {
        let server = start(archive);
        // the cursors are in the second segment of the log; a switch needs a record before it
        for _ in 0..2 {
            query(&server, "SELECT txid_current()");
            query(&server, "SELECT pg_switch_wal()");
        }
        // in two passes, because a new number may be the old one of another publication
        let store = archive.path("store");
        for (line, old) in archive.read("catalog.txt").lines().enumerate() {
            archive::relocate(&store, old, &format!("<{line}>"));
        }
        for (line, new) in query(&server, &archive.read("catalog.sql")).lines().enumerate() {
            archive::relocate(&store, &format!("<{line}>"), new);
        }
        server
    }

    #[test]
    #[ignore = "needs PostgreSQL"]
    fn mirrors_resume_from_their_shared_slot() {
        for archive in Archive::all("mirror") {
            let server = start_after_cursors(&archive);
            // only the restored state knows the rows that TRUNCATE deletes
            query(
                &server,
                &format!(
                    "TRUNCATE whole, keyed;
                     INSERT INTO whole SELECT id, 'row ' || id FROM generate_series(1, 60) id WHERE id <> ALL (ARRAY{DELETED:?});
                     INSERT INTO keyed TABLE whole;
                     INSERT INTO events SELECT generate_series(41, 60)"
                ),
            );
            assert_counts_each_insertion_once(&archive, 60);
            assert_rows_except(&DELETED, query(&server, "TABLE copies.whole").lines());
            assert_rows_except(&DELETED, query(&server, "TABLE copies.keyed").lines());
        }
    }

    #[test]
    #[ignore = "needs PostgreSQL"]
    fn a_snapshot_resumes_at_its_page() {
        for archive in Archive::all("postgres_snapshot") {
            let server = start_after_cursors(&archive);
            query(&server, "INSERT INTO events SELECT generate_series(4001, 4020), repeat('x', 100)");
            assert_counts_each_insertion_once(&archive, 4020);
        }
    }
}

#[cfg(feature = "mysql")]
mod mysql {
    use super::*;
    use ::mysql::Conn;
    use ::mysql::prelude::Queryable;

    /// All archives share a server, because it takes long to set one up.
    #[test]
    #[ignore = "needs MySQL"]
    fn sinks_and_sources_resume() {
        let server = Server::start("mysql", "start", &[]);
        let address = format!("{}/released", server.address);
        let mut connection = Conn::new(server.address.as_str()).unwrap();
        for archive in Archive::all("mysql") {
            archive.set_address(&address);
            check_sinks(&archive, &mut connection);
        }
        connection.query_drop("CREATE TABLE released.events (id bigint)").unwrap();
        for archive in Archive::all("mysql_changes") {
            archive.set_address(&address);
            restart_with_released_log(&archive, &server);
            assert_counts_each_insertion_once(&archive, 60);
        }
    }

    fn check_sinks(archive: &Archive, connection: &mut Conn) {
        let reset = ["DROP DATABASE IF EXISTS released", "CREATE DATABASE released", "USE released"];
        for statement in reset.into_iter().chain(archive.read("database.sql").lines()) {
            connection.query_drop(statement).expect(statement);
        }
        archive.run_to_end("p.sql");
        for (table, deleted) in [("copies", &[][..]), ("kept", &DELETED[..])] {
            let rows: Vec<String> = connection.query(format!("SELECT concat(id, '|', txt) FROM {table}")).unwrap();
            assert_rows_except(deleted, rows);
        }
    }

    /// Gives the server the id, the options and the binary log of the one that the release read, so the cursor holds as it is.
    fn restart_with_released_log(archive: &Archive, server: &Server) {
        server.script("kill", &[]);
        let data = server.folder.join("data");
        for file in list(&data).iter().filter(|file| archive::name_of(file).starts_with("binlog.")) {
            fs::remove_file(file).unwrap();
        }
        for file in list(&archive.path("data")) {
            fs::copy(&file, data.join(archive::name_of(&file))).unwrap();
        }
        let pid = std::process::id().to_string();
        let options = fs::read_to_string(archive.path("options.txt")).unwrap_or_default();
        let arguments: Vec<&str> = ["--watch-pid", pid.as_str()].into_iter().chain(options.lines()).collect();
        server.script("start", &arguments);
    }
}

#[test]
#[cfg(feature = "redis")]
#[ignore = "needs Redis"]
fn redis_gets_the_staged_writes_and_deletions() {
    for archive in Archive::all("redis") {
        let server = Server::start("redis", "start", &[]);
        let send = |commands: &str| {
            fs::write(archive.path("input"), commands).unwrap();
            let input = File::open(archive.path("input")).unwrap();
            output_of(Command::new("redis-cli").args(["-u", &format!("redis://{}", server.address)]).stdin(input))
        };
        send(&archive.read("commands.txt"));
        archive.set_address(&server.address);
        archive.run_to_end("p.sql");
        for (table, command, deleted) in [("copies", "HGET $ txt\n", &[][..]), ("kept", "GET $\n", &DELETED[..])] {
            let keys = send(&format!("KEYS {table}:*\n"));
            let values = send(&keys.lines().map(|key| command.replace('$', key)).collect::<String>());
            let rows = keys.lines().zip(values.lines());
            assert_rows_except(deleted, rows.map(|(key, value)| format!("{}|{value}", &key[table.len() + 1..])));
        }
    }
}

#[test]
#[cfg(feature = "cassandra")]
#[ignore = "needs Cassandra"]
fn cassandra_gets_the_staged_writes_and_deletions() {
    use scylla::client::session_builder::SessionBuilder;

    for archive in Archive::all("cassandra") {
        let server = Server::start("cassandra", "start", &[]);
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let builder = SessionBuilder::new().known_node(&server.address).user("cassandra", "cassandra");
        let session = runtime.block_on(builder.fetch_schema_metadata(false).build()).unwrap();
        let execute = |statement: &str| runtime.block_on(session.query_unpaged(statement, ())).expect(statement);
        for statement in archive.read("statements.cql").lines() {
            execute(statement);
        }
        archive.set_address(&server.address);
        archive.run_to_end("p.sql");
        for (table, deleted) in [("copies", &[][..]), ("kept", &DELETED[..])] {
            let result = execute(&format!("SELECT id, txt FROM released.{table}")).into_rows_result().unwrap();
            let rows = result.rows::<(i64, &str)>().unwrap().map(Result::unwrap);
            assert_rows_except(deleted, rows.map(|(id, txt)| format!("{id}|{txt}")));
        }
    }
}
