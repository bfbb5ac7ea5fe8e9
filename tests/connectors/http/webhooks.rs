//! Webhooks, posted to pipelines/webhooks.sql in the whole program.

use crate::support::sources::{Program, folder_with, refused, source};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::Value;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The lines of the complete files in `directory`.
pub fn json_lines(directory: &Path) -> Vec<Value> {
    let files = fs::read_dir(directory).into_iter().flatten().map(Result::unwrap);
    let parts = files.filter(|file| file.file_name().to_string_lossy().starts_with("part"));
    let text: String = parts.map(|file| fs::read_to_string(file.path()).unwrap()).collect();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn archived(folder: &Path) -> Vec<u64> {
    let mut ids: Vec<u64> = json_lines(&folder.join("archive")).iter().map(|row| row["id"].as_u64().unwrap()).collect();
    ids.sort_unstable();
    ids
}

/// The pipeline on a free port.
fn pipeline(scheme: &str, more: &str) -> tempfile::TempDir {
    let url = format!("'{scheme}://localhost:0/events'{more}");
    folder_with(&include_str!("../../../pipelines/webhooks.sql").replace("'http://localhost:8080/events'", &url))
}

fn connect(run: &mut Program) -> TcpStream {
    let address = |run: &Program| {
        Some(run.log().split_once("takes webhooks on ")?.1.split_once(char::is_whitespace)?.0.to_owned())
    };
    run.until(|run| address(run).is_some());
    let stream = TcpStream::connect(address(run).unwrap()).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
    stream
}

fn post(headers: &str, body: &str) -> String {
    format!("POST /events HTTP/1.1\r\nConnection: close\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len())
}

fn event(id: u64) -> String {
    format!(r#"{{"id": {id}, "kind": "],", "at": "2020-01-01T00:00:00Z"}}"#)
}

/// Status and body of the answer; empty if there is none.
fn ask(mut stream: impl Read + Write, request: &str) -> String {
    let mut answer = String::new();
    let _ = stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_string(&mut answer));
    answer.split_once("\r\n\r\n").map_or(String::new(), |(head, body)| format!("{} {}", &head[9..12], body.trim()))
}

#[test]
fn a_request_is_kept_whole_or_refused_whole() {
    let folder = pipeline("http", ", 'http.max-body-size' = '32 KiB'");
    let mut run = Program::run(folder.path(), "--workers 2", None);
    let chunked = format!(
        "POST /events HTTP/1.1\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n8001\r\n{}",
        " ".repeat(0x8001)
    );
    for (request, expected) in [
        (post("", &event(1).replace(", ", ",\n")), r#"200 {"records":1}"#),
        (post("", &format!(" [ {} ,\n{} ]", event(2), event(3))), r#"200 {"records":2}"#),
        (post("", "[]"), r#"200 {"records":0}"#),
        (post("", &format!("[{}", event(9))), r#"400 {"error":"the body is not JSON"#),
        (post("", &format!("[{}, 5, null]", event(9))), r#"400 {"error":"record 2 of the request: not an object"#),
        (post("", r#"{"id": "x"}"#), r#"400 {"error":"record 1 of the request: column \"id\""#),
        (post("", &(event(9) + r#"{"id": 9}"#)), r#"400 {"error":"record 2 of the request: the event time"#),
        (post("", &"{}".repeat(9000)), "413"),
        (post("", "").replace("Length: 0", "Length: 99999999999"), "413"),
        (chunked, "413"),
        (post("", "").replace("/events", "/other"), "404"),
        (post("", "").replace("POST", "GET"), "405"),
        (post("Origin: null\r\n", ""), "403"),
        (post("Content-Encoding: br\r\n", ""), "415"),
        (post("", &format!("{}\r\n\r\n{}\n", event(4), event(5))), r#"200 {"records":2}"#),
    ] {
        let answer = ask(connect(&mut run), &request);
        assert!(answer.starts_with(expected), "{answer} instead of {expected}");
    }
    run.stop();
    assert_eq!(archived(folder.path()), [1, 2, 3, 4, 5]);
}

#[test]
fn a_request_on_which_the_query_fails_is_refused() {
    let folder = pipeline("http", "");
    let mut definition = fs::File::options().append(true).open(folder.path().join("pipeline.sql")).unwrap();
    definition.write_all(b"SELECT kind, sum(10 / id) FROM events GROUP BY kind;").unwrap();
    let mut run = Program::run(folder.path(), "", None);
    let answer = ask(connect(&mut run), &post("", &(event(1) + &event(0))));
    assert!(
        answer.starts_with(r#"400 {"error":"record 2 of the request"#) && answer.contains("with id = 0"),
        "{answer}"
    );
    assert!(ask(connect(&mut run), &post("", &event(2))).starts_with("200"));
    run.stop();
    assert_eq!(archived(folder.path()), [2]);
}

#[test]
fn a_request_that_a_sink_cannot_take_is_refused() {
    let folder = pipeline("http", "");
    let mut definition = fs::File::options().append(true).open(folder.path().join("pipeline.sql")).unwrap();
    let more = "CREATE TABLE ids (id BIGINT NOT NULL, text STRING) WITH ('connector' = 'kafka', 'topic' = 'ids', 'format' = 'json',
                  'properties.bootstrap.servers' = 'embedded', 'topic.create' = 'true', 'delivery' = 'at-least-once',
                  'properties.message.max.bytes' = '1000000');
                INSERT INTO ids SELECT NULLIF(id, 0), repeat('x', id) FROM events;";
    definition.write_all(more.as_bytes()).unwrap();
    let mut run = Program::run(folder.path(), "", None);
    for (id, reason) in [(0, "NOT NULL"), (3_000_000, "bytes")] {
        let answer = ask(connect(&mut run), &post("", &event(id)));
        assert!(answer.starts_with(r#"400 {"error":"record 1 of the request"#) && answer.contains(reason), "{answer}");
    }
    assert!(ask(connect(&mut run), &post("", &event(2))).starts_with("200"));
    run.stop();
    assert_eq!(archived(folder.path()), [2]);
}

#[test]
fn a_request_is_answered_only_after_its_commit() {
    let folder = pipeline("http", "");
    let mut definition = fs::File::options().append(true).open(folder.path().join("pipeline.sql")).unwrap();
    definition.write_all(b"SELECT 'seen ' || CAST(id AS STRING) AS seen FROM events;").unwrap();
    // the only checkpoint is that of the stop
    let mut run = Program::run(folder.path(), "--set checkpoint_interval=1h", Some("commit.manifest@1:kill"));
    let waiting = |run: &mut Program, id: u64| {
        let mut stream = connect(run);
        stream.write_all(post("", &event(id)).as_bytes()).unwrap();
        run.until(|run| run.log().contains(&format!("seen {id}")));
        run.signal(nix::sys::signal::Signal::SIGTERM);
        ask(stream, "")
    };
    assert_eq!(waiting(&mut run, 1), "");
    run.dies();
    let mut run = Program::run(folder.path(), "--set checkpoint_interval=1h", None);
    assert!(waiting(&mut run, 2).starts_with("200"));
    assert!(run.wait().success());
    for id in 3..=5 {
        // killed as soon as it has answered
        let mut run = Program::run(folder.path(), &format!("--workers {}", id - 2), None);
        assert!(ask(connect(&mut run), &post("", &event(id))).starts_with("200"));
    }
    let mut run = Program::run(folder.path(), "", None);
    connect(&mut run);
    run.stop();
    assert_eq!(archived(folder.path()), [2, 3, 4, 5]);
}

#[test]
fn a_request_survives_a_kill_although_the_definition_names_no_store() {
    let folder = pipeline("http", "");
    let flags = "--set checkpoint_store=";
    for id in 1..=2 {
        let mut run = Program::run(folder.path(), flags, None);
        assert!(ask(connect(&mut run), &post("", &event(id))).starts_with("200"));
    }
    let mut run = Program::run(folder.path(), flags, None);
    connect(&mut run);
    run.stop();
    assert_eq!(archived(folder.path()), [1, 2]);
}

#[test]
fn a_token_and_tls_guard_the_table() {
    let open =
        "'connector' = 'http', 'url' = 'http://localhost:0/', 'http.bind' = '0.0.0.0', 'http.authorization' = 'x'";
    refused(source("id INT", open), "need a token and TLS");
    let more = ", 'http.authorization' = 'Bearer ${file:token}', 'http.tls.certificate' = 'crt', 'http.tls.key' = 'key', 'on_error' = 'skip'";
    let folder = pipeline("https", more);
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    for (name, text) in
        [("crt", identity.cert.pem()), ("key", identity.signing_key.serialize_pem()), ("token", "sesame\n".into())]
    {
        fs::write(folder.path().join(name), text).unwrap();
    }
    let mut roots = RootCertStore::empty();
    roots.add(identity.cert.der().clone()).unwrap();
    let config = ClientConfig::builder_with_provider(highwater_core::tls::provider());
    let config = Arc::new(
        config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots).with_no_client_auth(),
    );
    let mut run = Program::run(folder.path(), "", None);
    for (header, status) in
        [("", "401"), ("Authorization: Bearer sesam\r\n", "401"), ("Authorization: Bearer sesame\r\n", "200")]
    {
        let tls = ClientConnection::new(Arc::clone(&config), "localhost".try_into().unwrap()).unwrap();
        let answer = ask(StreamOwned::new(tls, connect(&mut run)), &post(header, &(event(1) + "{}")));
        assert!(answer.starts_with(status), "{answer}");
    }
    run.stop();
    assert_eq!(archived(folder.path()), [1]);
}

#[test]
fn a_compressed_body_is_limited_after_decompression() {
    use flate2::Compression;
    use flate2::read::{DeflateEncoder, GzEncoder, ZlibEncoder};
    let compress = |method: u64, text: &[u8]| {
        let mut body = Vec::new();
        let read = match method {
            0 => GzEncoder::new(text, Compression::best()).read_to_end(&mut body),
            1 => ZlibEncoder::new(text, Compression::best()).read_to_end(&mut body),
            2 => DeflateEncoder::new(text, Compression::best()).read_to_end(&mut body),
            _ => zstd::stream::read::Encoder::new(text, 0).unwrap().read_to_end(&mut body),
        };
        read.map(|_| body).unwrap()
    };
    let folder = pipeline("http", ", 'http.max-body-size' = '1 KiB'");
    let mut run = Program::run(folder.path(), "", None);
    for (method, name) in (0..).zip(["GZIP", "deflate", "deflate", "zstd"]) {
        let fitting = compress(method, format!("{:1024}", event(method)).as_bytes());
        let too_large = compress(method, format!("{:1025}", event(9)).as_bytes());
        for (body, status) in [(&fitting[..], "200"), (&too_large[..], "413"), (&fitting[..fitting.len() - 2], "400")] {
            let head = post(&format!("Content-Encoding: {name}\r\n"), "")
                .replace("Length: 0", &format!("Length: {}", body.len()));
            let mut stream = connect(&mut run);
            stream.write_all(&[head.as_bytes(), body].concat()).unwrap();
            let answer = ask(stream, "");
            assert!(answer.starts_with(status), "{name}: {answer} instead of {status}");
        }
    }
    run.stop();
    assert_eq!(archived(folder.path()), [0, 1, 2, 3]);
}
