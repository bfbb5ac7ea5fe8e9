//! What Amazon's S3 does and the server of the other tests does not: odd keys, conflicts, error codes, encryption. The bucket is in memory.

use super::*;
use crate::support::web::decoded;
use axum::body::Bytes;
use axum::extract::DefaultBodyLimit;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use highwater::error::ErrorKind;
use std::sync::Mutex;

/// A response in place of the right one, to the next requests with `method` whose path has `key`.
struct Fault {
    method: Method,
    key: &'static str,
    response: (u16, &'static str),
    times: usize,
    /// True if the request has its effect nevertheless.
    is_applied: bool,
}

#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Bytes>,
    /// The parts of the one multipart upload, joined.
    uploaded: Vec<u8>,
    fault: Option<Fault>,
    /// Headers without which a write is denied, as by a bucket policy.
    policy: Vec<(&'static str, &'static str)>,
    denies_lists_and_deletes: bool,
    ignores_conditions: bool,
    /// If set, only keys that have this text may be written.
    writable: Option<&'static str>,
}

/// A directory in a bucket whose objects can only be written and read.
#[cfg(all(feature = "delta", feature = "iceberg"))]
pub(super) fn without_lists_and_deletes() -> Definition {
    let (bucket, table) = Bucket::start();
    bucket.lock().unwrap().denies_lists_and_deletes = true;
    table
}

/// A directory in a bucket that denies writing the objects whose path has `key`.
#[cfg(all(feature = "delta", feature = "iceberg"))]
pub(super) fn denying_writes_of(key: &'static str) -> Definition {
    let (bucket, table) = Bucket::start();
    fail(&bucket, Method::PUT, key, (403, "AccessDenied"), usize::MAX);
    table
}

fn error((status, code): (u16, &str)) -> Response {
    (StatusCode::from_u16(status).unwrap(), format!("<Error><Code>{code}</Code></Error>")).into_response()
}

impl Bucket {
    /// Starts a server, which lives until the test program ends. The table is its directory `t/`.
    fn start() -> (Arc<Mutex<Bucket>>, Definition) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let table = Definition::default().files("json").with("path", "s3://b/t/");
        let table = table.with("s3.endpoint", &format!("http://{}", listener.local_addr().unwrap()));
        let bucket = Arc::new(Mutex::new(Bucket::default()));
        let shared = Arc::clone(&bucket);
        let handler = move |method: Method, uri: Uri, headers: HeaderMap, body: Bytes| {
            std::future::ready(shared.lock().unwrap().serve(&method, &uri, &headers, body))
        };
        listener.set_nonblocking(true).unwrap();
        std::thread::spawn(move || {
            tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
                let listener = tokio::net::TcpListener::from_std(listener).unwrap();
                axum::serve(listener, axum::Router::new().fallback(handler).layer(DefaultBodyLimit::disable()))
                    .await
                    .unwrap();
            });
        });
        (bucket, table.with("s3.access-key", "key").with("s3.secret-key", "secret"))
    }

    fn serve(&mut self, method: &Method, uri: &Uri, headers: &HeaderMap, body: Bytes) -> Response {
        let is_due = |fault: &&mut Fault| fault.times > 0 && fault.method == method && uri.path().contains(fault.key);
        let Some(fault) = self.fault.as_mut().filter(is_due) else { return self.answer(method, uri, headers, body) };
        fault.times -= 1;
        let response = error(fault.response);
        if fault.is_applied {
            self.answer(method, uri, headers, body);
        }
        response
    }

    fn answer(&mut self, method: &Method, uri: &Uri, headers: &HeaderMap, body: Bytes) -> Response {
        let header = |name: &str| headers.get(name).map(|value| value.to_str().unwrap());
        let key = decoded(uri.path().strip_prefix("/b/").unwrap_or_default());
        let tagged = [("etag", "\"1\""), ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT")];
        let query = uri.query().unwrap_or_default();
        // as S3 does, the policy counts only those headers that are signed
        let is_sent = |(name, value): &(&str, &str)| {
            header(name) == Some(value) && header("authorization").is_some_and(|signature| signature.contains(name))
        };
        let is_allowed = self.policy.iter().all(is_sent) && self.writable.is_none_or(|part| key.contains(part));
        match (method.as_str(), self.objects.get(&key)) {
            _ if self.denies_lists_and_deletes && (key.is_empty() || method == Method::DELETE) => {
                error((403, "AccessDenied"))
            }
            ("GET", _) if key.is_empty() => self.list(&decoded(uri.query().unwrap())).into_response(),
            ("GET" | "HEAD", None) => error((404, "NoSuchKey")),
            ("GET", Some(content)) if header("range").is_some() => {
                let range = [("content-range", format!("bytes 0-{}/{}", content.len() - 1, content.len()))];
                (StatusCode::PARTIAL_CONTENT, tagged, range, content.clone()).into_response()
            }
            ("GET" | "HEAD", Some(content)) => (tagged, content.clone()).into_response(),
            ("PUT" | "POST", _) if !is_allowed && !query.starts_with("delete") => error((403, "AccessDenied")),
            ("POST", _) if query.starts_with("uploads") => "<Result><UploadId>u</UploadId></Result>".into_response(),
            ("PUT", _) if query.contains("uploadId") => {
                self.uploaded.extend_from_slice(&body);
                tagged.into_response()
            }
            ("POST", _) if query.contains("uploadId") => {
                self.objects.insert(key, std::mem::take(&mut self.uploaded).into());
                "<Result><ETag>1</ETag></Result>".into_response()
            }
            ("PUT", Some(_)) if header("if-none-match").is_some() && !self.ignores_conditions => {
                error((412, "PreconditionFailed"))
            }
            ("PUT", _) => {
                let copied = header("x-amz-copy-source").map(|source| self.objects[&decoded(source)[2..]].clone());
                self.objects.insert(key, copied.unwrap_or(body));
                tagged.into_response()
            }
            _ => {
                let text = String::from_utf8_lossy(&body);
                let key = text.split_once("<Key>").unwrap().1.split_once("</Key>").unwrap().0;
                self.objects.remove(key);
                format!("<DeleteResult><Deleted><Key>{key}</Key></Deleted></DeleteResult>").into_response()
            }
        }
    }

    fn list(&self, query: &str) -> String {
        let value = |name: &str| query.split('&').find_map(|pair| pair.strip_prefix(name)).unwrap_or_default();
        let listed = self
            .objects
            .iter()
            .filter(|(key, _)| key.starts_with(value("prefix=")) && key.as_str() > value("start-after="));
        let entry = |(key, content): (&String, &Bytes)| {
            let key = key.replace('&', "&amp;").replace('\r', "&#13;");
            let rest = "<ETag>\"1\"</ETag><LastModified>2026-01-01T00:00:00Z</LastModified>";
            format!("<Contents><Key>{key}</Key><Size>{}</Size>{rest}</Contents>", content.len())
        };
        format!("<ListBucketResult>{}</ListBucketResult>", listed.map(entry).collect::<String>())
    }
}

fn fail(bucket: &Mutex<Bucket>, method: Method, key: &'static str, response: (u16, &'static str), times: usize) {
    bucket.lock().unwrap().fault = Some(Fault { method, key, response, times, is_applied: false });
}

fn put(bucket: &Mutex<Bucket>, key: &str, content: &'static str) {
    bucket.lock().unwrap().objects.insert(key.into(), content.into());
}

/// The standard error of a pipeline whose checkpoint store is the bucket of `table`; empty if it succeeds.
fn run_with_checkpoints(table: &Definition, variables: &[(&str, &str)]) -> String {
    let output = output_with_checkpoints(table, variables);
    if output.status.success() { String::new() } else { String::from_utf8_lossy(&output.stderr).into_owned() }
}

fn output_with_checkpoints(table: &Definition, variables: &[(&str, &str)]) -> std::process::Output {
    let folder = tempfile::tempdir().unwrap();
    let sql = "SET 'checkpoint_store' = 's3://b/checkpoints';
               CREATE TABLE o (id INT) WITH ('connector' = 'blackhole'); INSERT INTO o VALUES (1);";
    let mut command = highwater("run", sql, folder.path());
    command.arg("--no-restart").envs(variables.iter().copied()).env("AWS_ENDPOINT_URL", &table.0["s3.endpoint"]);
    command.envs([("AWS_ACCESS_KEY_ID", "key"), ("AWS_SECRET_ACCESS_KEY", "secret"), ("AWS_ALLOW_HTTP", "true")]);
    command.output().unwrap()
}

#[test]
fn keys_with_two_slashes_are_read_and_other_odd_ones_matter_only_if_they_match() {
    let (bucket, table) = Bucket::start();
    put(&bucket, "t/a.json", r#"{"id":1}"#);
    put(&bucket, "t//b & c+.json", r#"{"id":3}"#);
    put(&bucket, "t/d///e.json", r#"{"id":5}"#);
    put(&bucket, "t/old//", "");
    put(&bucket, "t/../f.json", "hidden");
    put(&bucket, "t/Icon\r", "no data");
    assert_ids(table.below("*.json").read(), [1]);
    assert_ids(table.below("**/*.json").read(), [1, 3, 5]);
    assert_refused(table.read(), "narrow 'path'");
}

#[test]
fn errors_are_told_by_status_and_code() {
    let (bucket, table) = Bucket::start();
    let table = table.below("reason=ExpiredToken 403 Forbidden NoSuchBucket");
    for (response, advice) in [
        ((409, "OperationAborted"), None),
        ((400, "RequestTimeout"), None),
        ((400, "KMS.ThrottlingException"), None),
        ((400, "ExpiredToken"), Some("check the credentials")),
        ((400, "InvalidRequest"), Some("check the endpoint")),
        ((400, "KMS.DisabledException"), Some("the KMS key")),
        ((403, "InvalidObjectState"), Some("restore the object")),
        ((403, "RequestTimeTooSkewed"), Some("set the clock")),
    ] {
        fail(&bucket, Method::GET, "", response, usize::MAX);
        let error = table.read().unwrap_err();
        assert_eq!(error.kind(), if advice.is_some() { ErrorKind::Invalid } else { ErrorKind::Unavailable }, "{error}");
        if let Some(advice) = advice {
            assert_refused(Err::<(), _>(error), advice);
        }
    }
}

#[test]
fn a_checkpoint_store_tells_errors_likewise() {
    let (bucket, table) = Bucket::start();
    fail(&bucket, Method::PUT, "/log/", (400, "KMS.DisabledException"), 1);
    assert!(run_with_checkpoints(&table, &[]).contains("the KMS key"));
    fail(&bucket, Method::PUT, "/log/", (400, "RequestTimeout"), 1);
    assert_eq!(run_with_checkpoints(&table, &[]), "");
}

#[test]
fn each_start_refuses_a_checkpoint_store_without_conditional_writes() {
    let (bucket, table) = Bucket::start();
    for ignores_conditions in [false, true] {
        bucket.lock().unwrap().ignores_conditions = ignores_conditions;
        let output = output_with_checkpoints(&table, &[]);
        let log = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(if ignores_conditions { 2 } else { 0 }), "{log}");
        assert_eq!(log.contains("ignores conditional writes"), ignores_conditions, "{log}");
        assert!(bucket.lock().unwrap().objects.keys().all(|key| !key.contains("probe")));
    }
}

#[test]
fn a_conflict_or_a_lost_response_fences_no_publisher() {
    let (bucket, table) = Bucket::start();
    let conflict = (409, "ConditionalRequestConflict");
    fail(&bucket, Method::PUT, "markers/probe", conflict, 1);
    let mut publisher = table.with("sink.rolling.interval", "0s").publisher(1, 0).unwrap();
    fail(&bucket, Method::PUT, "markers", conflict, 1);
    publish(publisher.as_mut(), 1, 0..5).unwrap();
    let lost =
        Fault { method: Method::PUT, key: "markers", response: (500, "InternalError"), times: 1, is_applied: true };
    bucket.lock().unwrap().fault = Some(lost);
    publish(publisher.as_mut(), 2, 5..10).unwrap();
    assert_ids(table.read(), 0..10);
}

#[test]
fn a_publisher_is_not_opened_where_it_could_not_put_its_parts() {
    let (bucket, table) = Bucket::start();
    bucket.lock().unwrap().writable = Some("/.highwater/");
    assert_refused(table.publisher(1, 0), "AccessDenied");
    bucket.lock().unwrap().writable = None;
    table.publisher(1, 0).unwrap();
    assert!(bucket.lock().unwrap().objects.keys().all(|key| key.starts_with("t/.highwater/")));
}

#[test]
fn a_second_copy_appends_its_parts_and_its_markers_are_found() {
    let folder = tempfile::tempdir().unwrap();
    for directory in [Bucket::start().1, server::local(&folder).files("json")] {
        let table = directory.with("sink.append", "true").with("sink.rolling.interval", "0s");
        let name = |pipeline: &str, incarnation: u64| ShardName {
            pipeline: pipeline.into(),
            incarnation: format!("{incarnation:016x}"),
            table: "t".into(),
            shard: 0,
        };
        let open = |name: ShardName| table.sink().unwrap().staging().unwrap().publisher(&name, &context()).unwrap();
        let mut publishers = [name("p", 1), name("p", 2), name("another", 3)].map(open);
        assert_eq!(publishers[0].other_markers(), []);
        for epoch in 1..=2 {
            for (index, publisher) in [0, 1, 2].into_iter().zip(&mut publishers).rev() {
                let id = 3 * (epoch as i64 - 1) + index;
                publish(publisher.as_mut(), epoch, id..id + 1).unwrap();
            }
            assert_eq!(publishers[0].other_markers(), [(name("p", 2), epoch)]);
        }
        assert_ids(table.read(), 0..6);
    }
}

#[test]
fn a_copy_that_fails_with_status_200_loses_no_rows() {
    let (bucket, table) = Bucket::start();
    let table = table.with("sink.rolling.interval", "0s");
    // object_store retries on error codes such as ServiceUnavailable, so this uses one that it does not retry.
    fail(&bucket, Method::PUT, "part-", (200, "Overloaded"), 1);
    let error = publish(table.publisher(1, 0).unwrap().as_mut(), 1, 0..5).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert_eq!(table.publisher(1, 0).unwrap().published(), Some(1));
    assert_ids(table.read(), 0..5);
}

#[test]
fn each_write_asks_for_the_encryption() {
    let (bucket, table) = Bucket::start();
    let header = "x-amz-server-side-encryption";
    let key = "MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE=";
    let kms = table.with("s3.sse.kms.key-id", "alias/lake");
    let kms_policy = vec![(header, "aws:kms"), ("x-amz-server-side-encryption-aws-kms-key-id", "alias/lake")];
    for (table, kind, policy) in [
        (&table, "sse-s3", vec![(header, "AES256")]),
        (&table, "dsse-kms", vec![(header, "aws:kms:dsse")]),
        (&table.with("s3.sse.customer-key", key), "sse-c", vec![("x-amz-server-side-encryption-customer-key", key)]),
        (&kms, "sse-kms", kms_policy),
    ] {
        *bucket.lock().unwrap() = Bucket { policy, ..Bucket::default() };
        let table = table.with("s3.sse.type", kind).with("sink.rolling.interval", "0s");
        publish(table.publisher(1, 0).unwrap().as_mut(), 1, 0..5).unwrap();
        assert_ids(table.read(), 0..5);
    }
    assert_refused(table.below("plain/").publisher(1, 0), "'s3.sse.type'");
    assert_refused(kms.read(), "it needs 's3.sse.type'");
    assert_refused(table.with("s3.sse.type", "sse-c").read(), "set 's3.sse.customer-key'");
    assert_refused(table.with("s3.sse.type", "sse-c").with("s3.sse.customer-key", "c2hvcnQ=").read(), "256 bits");
    assert!(run_with_checkpoints(&table, &[]).contains("AWS_SERVER_SIDE_ENCRYPTION"));
    let variables = [("AWS_SERVER_SIDE_ENCRYPTION", "aws:kms"), ("AWS_SSE_KMS_KEY_ID", "alias/lake")];
    assert_eq!(run_with_checkpoints(&table, &variables), "");
}

#[test]
fn each_request_of_a_multipart_upload_has_the_key_of_the_customer() {
    let (bucket, table) = Bucket::start();
    let key = "MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE=";
    bucket.lock().unwrap().policy = vec![
        ("x-amz-server-side-encryption-customer-algorithm", "AES256"),
        ("x-amz-server-side-encryption-customer-key", key),
        ("x-amz-server-side-encryption-customer-key-md5", "KYvwGXoFFJ42a2u2GDWhwQ=="),
    ];
    let folder = tempfile::tempdir().unwrap();
    let line = format!("{}\n", "x".repeat(1 << 20));
    std::fs::write(folder.path().join("lines.txt"), line.repeat(17)).unwrap();
    let sql = format!(
        "CREATE TABLE lines (line STRING) WITH ('connector' = 'file', 'path' = 'lines.txt', 'format' = 'raw', 'split.bytes' = '100000000');
         CREATE TABLE copy (line STRING) WITH ('connector' = 'file', 'path' = 's3://b/t/copy.txt', 'format' = 'raw', 's3.endpoint' = '{}',
           's3.access-key' = 'key', 's3.secret-key' = 'secret', 's3.sse.type' = 'sse-c', 's3.sse.customer-key' = '{key}');
         INSERT INTO copy SELECT line FROM lines;",
        table.0["s3.endpoint"]
    );
    let output = highwater("run", &sql, folder.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(bucket.lock().unwrap().objects["t/copy.txt"] == line.repeat(17));
}
