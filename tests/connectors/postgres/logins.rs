//! What a connection demands of its server before it sends a password or a row.

use crate::support::postgres::Server;
use crate::support::sources::folder_with;
use std::fs;
use std::process::Command;

/// Runs `text` with these `variables`. Returns what it has printed if it fails.
fn failure(text: &str, variables: &[(&str, &str)]) -> Option<String> {
    let folder = folder_with(text);
    let mut command = Command::new(env!("CARGO_BIN_EXE_highwater"));
    command.args(["run", "pipeline.sql", "--no-restart"]).current_dir(folder.path()).envs(variables.iter().copied());
    let output = command.output().unwrap();
    let words = String::from_utf8_lossy(&output.stderr);
    (!output.status.success()).then(|| Vec::from_iter(words.split_whitespace()).join(" "))
}

#[track_caller]
fn assert_refused(failure: Option<String>, words: &str) {
    assert!(failure.as_ref().is_some_and(|said| said.contains(words)), "{failure:?}");
}

fn write(url: &str, more: &str) -> String {
    format!(
        "CREATE TABLE t (id INT) WITH ('connector' = 'postgres', 'url' = '{url}', 'table-name' = 't'{more}); INSERT INTO t VALUES (1);"
    )
}

#[test]
#[ignore = "needs PostgreSQL"]
fn variables_count_and_an_authority_means_verification() {
    let server = Server::start();
    server.sql("CREATE TABLE t (id int)");
    let [own, other] = [&server, Server::shared()].map(|server| server.file("server.crt").display().to_string());
    let plain = write(&server.url, "");
    assert_eq!(failure(&plain, &[("PGSSLROOTCERT", &own)]), None);
    assert_refused(failure(&plain, &[("PGSSLROOTCERT", &other)]), "certificate verify failed");
    assert_refused(failure(&plain, &[("PGSSLMODE", "verify-full")]), "certificate verify failed");
    assert_refused(failure(&plain, &[("PGSSLCRL", "revoked.pem")]), "PGSSLCRL is not supported");
    let with = |query: &str| write(&format!("{}?{query}", server.url), "");
    assert_refused(failure(&with(&format!("sslrootcert={other}")), &[]), "certificate verify failed");
    assert_refused(failure(&with(&format!("sslmode=disable&sslrootcert={own}")), &[]), "has no effect");

    // The URL comes first, and a Unix socket has no TLS.
    let strict = [("PGSSLMODE", "verify-full"), ("PGSSLROOTCERT", other.as_str())];
    assert_eq!(failure(&with("sslmode=disable"), &strict), None);
    let socket = format!(
        "postgres:///postgres?user=postgres&port={}&host={}",
        server.sql("SHOW port"),
        server.file("").display()
    );
    assert_eq!(failure(&write(&socket, ""), &strict), None);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_password_goes_in_clear_text_only_to_a_server_that_is_known() {
    let server = Server::start();
    server.sql("CREATE TABLE t (id int PRIMARY KEY); CREATE ROLE ann SUPERUSER LOGIN PASSWORD 'sesame'");
    let rules = server.file("pg_hba.conf");
    fs::write(&rules, format!("host all ann 127.0.0.1/32 password\n{}", fs::read_to_string(&rules).unwrap())).unwrap();
    server.sql("SELECT pg_reload_conf()");
    // The snapshot and the changes come over connections of another kind than the description of the table.
    let read = |query: &str| {
        let text = format!(
            "CREATE TABLE t (id INT PRIMARY KEY) WITH ('connector' = 'postgres', 'url' = '{}?{query}', 'table-name' = 't',
               'username' = 'ann', 'password' = 'sesame', 'scan.bounded.mode' = 'latest-offset', 'scan.startup.mode' = 'initial');
             SELECT * FROM t;",
            server.url
        );
        failure(&text, &[])
    };
    super::eventually("the rule applies", || read("").is_some());
    for query in ["", "sslmode=require"] {
        assert_refused(read(query), "asks for the password in clear text");
    }
    for query in
        [&format!("sslrootcert={}", server.file("server.crt").display()), "sslmode=disable", "require_auth=password"]
    {
        assert_eq!(read(query), None, "{query}");
    }
}
