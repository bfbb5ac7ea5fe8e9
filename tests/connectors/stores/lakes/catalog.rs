//! Iceberg's catalogs: the publishers' contract, lost answers, logins, and credentials that a catalog hands out.

use super::*;
use highwater::error::ErrorKind;
use serde_json::{Value, json};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

#[test]
#[ignore = "slow, needs S3"]
fn a_table_without_a_server_keeps_the_contract_in_s3() {
    publish::keeps_the_contract(in_directory(server::s3()));
}

#[test]
fn a_table_without_a_server_keeps_the_contract() {
    let folder = tempfile::tempdir().unwrap();
    publish::keeps_the_contract(in_directory(server::local(&folder)));
    publish::race(in_directory(server::local(&folder)).with("write.metadata.previous-versions-max", "1"));
}

#[test]
#[ignore = "needs Iceberg"]
fn the_reference_catalog_keeps_the_contract() {
    publish::keeps_the_contract(in_catalog(crate::support::iceberg::catalog()));
    publish::race(in_catalog(crate::support::iceberg::catalog()));
}

#[test]
#[ignore = "needs Iceberg"]
fn a_commit_that_is_on_its_way_loses_against_a_takeover_and_one_without_an_answer_counts_once() {
    let (held, commits) = (Arc::new(Mutex::new(None)), AtomicUsize::new(0));
    let holding = Arc::clone(&held);
    let table =
        in_catalog(&proxy(move |request| match request.adds_snapshot().then(|| commits.fetch_add(1, SeqCst)) {
            Some(1) => (504, request.forward().1),
            // sent twice by a proxy
            Some(2) => (request.forward(), request.forward()).1,
            Some(3) => (504, holding.lock().unwrap().insert(request).path.clone()),
            _ => request.forward(),
        }));
    let table = table.with("write.upsert.enabled", "false");
    let mut run = Run::start(&table, 1);
    let prepared = run.prepare(&[&inserts(0..5)]);
    assert_eq!(run.committer.commit(&prepared).unwrap_err().kind(), ErrorKind::Unavailable);
    run.committer.commit(&prepared).unwrap();
    run.commit(&inserts(5..8));
    assert_eq!(run.try_commit(&inserts(8..9)).unwrap_err().kind(), ErrorKind::Unavailable);
    assert_eq!(Run::start(&table, 1).epoch, 2);
    assert_eq!(held.lock().unwrap().take().unwrap().forward().0, 409);
    assert_eq!(table.java_lines(), lines_after(&inserts(0..8)));
}

#[test]
#[ignore = "needs Iceberg"]
fn a_token_is_fetched_and_renewed_when_the_catalog_no_longer_takes_it() {
    let valid = Arc::new(AtomicUsize::new(0));
    let current = Arc::clone(&valid);
    let table = in_catalog(&proxy(move |mut request| {
        if request.path == "/v1/oauth/tokens" {
            if request.body != "client_id=me&client_secret=a%3Ab&grant_type=client_credentials&scope=all" {
                return (401, json!({"error": "invalid_client"}).to_string());
            }
            return (
                200,
                json!({"access_token": format!("t{}", current.load(SeqCst)), "expires_in": 3600}).to_string(),
            );
        }
        if request.header("authorization") != format!("Bearer t{}", current.load(SeqCst))
            || request.header("x-realm") != "east"
        {
            return (401, json!({"error": {"message": "not logged in"}}).to_string());
        }
        if request.path == "/v1/config?warehouse=a%20b" {
            return (200, json!({"defaults": {}, "overrides": {"prefix": "w%2F1"}}).to_string());
        }
        request.path = format!("/v1/{}", request.path.strip_prefix("/v1/w%2F1/").unwrap());
        request.forward()
    }));
    let table = table.with("warehouse", "a b").with("header.X-Realm", "east");
    let logged_in = table.with("credential", "me:a:b").with("scope", "all");
    let mut run = Run::start(&logged_in, 1);
    valid.fetch_add(1, SeqCst);
    run.commit(&inserts(0..3));
    assert_eq!(table.with("token", "t1").lines(), lines_after(&inserts(0..3)));
    assert_refused(table.read(), "401 Unauthorized: not logged in / check 'token' or 'credential'");
    assert_refused(logged_in.with("credential", "me:wrong").read(), "gives no token: 401 Unauthorized: invalid_client");
}

#[test]
#[ignore = "needs Iceberg"]
fn commits_use_the_token_of_their_table() {
    let table = in_catalog(&proxy(|request| {
        if request.header("authorization") != if request.adds_snapshot() { "Bearer table" } else { "Bearer own" } {
            return (403, "{}".into());
        }
        let (status, body) = request.forward();
        let mut body: Value = serde_json::from_str(&body).unwrap();
        body["config"] = json!({"token": "table"});
        (status, body.to_string())
    }));
    let table = table.with("token", "own");
    table.write(0..2).unwrap();
    assert_ids(table.read(), 0..2);
}

/// Moves only while someone sleeps.
#[derive(Default)]
struct SleepingClock(Mutex<Duration>);

impl Clock for SleepingClock {
    fn wall(&self) -> highwater::time::Micros {
        0
    }

    fn monotonic(&self) -> Duration {
        *self.0.lock().unwrap()
    }

    fn sleep(&self, time: Duration) {
        *self.0.lock().unwrap() += time;
    }
}

#[test]
fn the_404_of_a_gateway_is_retried_and_retry_after_is_honoured() {
    let clock = Arc::new(SleepingClock::default());
    let times = Arc::new(Mutex::new(Vec::new()));
    let (servers_clock, loads) = (Arc::clone(&clock), Arc::clone(&times));
    let table = in_catalog(&proxy(move |request| {
        if request.path == "/v1/config" {
            return (200, "{}".into());
        }
        let mut loads = loads.lock().unwrap();
        loads.push(servers_clock.monotonic());
        match loads.len() {
            1 => (404, json!({"message": "no route"}).to_string()),
            2 => (429, String::new()),
            _ => (404, json!({"error": {"message": "no table"}}).to_string()),
        }
    }));
    assert_refused(table.source().unwrap().splits(&Context { clock, ..context() }), "there is no such table");
    let times = times.lock().unwrap();
    assert!(times[2] - times[1] >= Duration::from_secs(20), "{times:?}");
}

#[test]
fn requests_have_the_prefix_the_audience_and_the_type_of_login() {
    let table = in_catalog(&proxy(|request| {
        if request.path == "/v1/config" {
            return (200, json!({"defaults": {"prefix": "main"}}).to_string());
        }
        let echo = format!("{} {} {}", request.header("authorization"), request.path, request.body);
        (403, json!({"message": echo}).to_string())
    }));
    let basic = table.with("rest.auth.basic.username", "a").with("rest.auth.basic.password", "b");
    for (table, expected) in [
        (table.with("rest.auth.type", "none").with("prefix", "audit"), "/v1/audit/namespaces/"),
        (basic.with("rest.auth.type", "basic"), "Basic YTpi /v1/main/"),
        (table.with("rest.auth.type", "oauth2").with("credential", "a:b").with("audience", "lake"), "audience=lake&"),
        (table.with("rest.auth.type", "oauth2"), "'oauth2' needs 'token' or 'credential'"),
        (basic.with("token", "t"), "several ways to authenticate"),
    ] {
        assert_refused(table.read(), expected);
    }
}

#[test]
fn metadata_of_version_1_needs_none_of_the_later_fields() {
    let folder = tempfile::tempdir().unwrap();
    let table = in_directory(server::local(&folder)).with("partition.by", "kind");
    table.write(0..4).unwrap();
    ownership::edit_metadata(&table, |metadata| {
        *metadata = json!({
            "format-version": 1,
            "location": metadata["location"],
            "last-updated-ms": 1,
            "last-column-id": 2,
            "schema": {"type": "struct", "fields": metadata["schemas"][0]["fields"]},
            "partition-spec": [{"name": "kind", "transform": "identity", "source-id": 2}],
            "current-snapshot-id": 7,
            "snapshots": [{"snapshot-id": 7, "timestamp-ms": 1, "manifests": table.files_like("*-m0.avro")}],
            "refs": null,
        });
    });
    assert_ids(table.read(), 0..4);
}

#[test]
fn requests_are_signed_for_aws() {
    let table = in_catalog(&proxy(|request| (403, json!({"message": request.header("authorization")}).to_string())));
    let table = table
        .with("rest.sigv4-enabled", "true")
        .with("rest.signing-name", "glue")
        .with("rest.signing-region", "eu-west-1");
    assert_refused(
        table.with("s3.access-key", "id").with("s3.secret-key", "secret").read(),
        "/eu-west-1/glue/aws4_request, SignedHeaders=",
    );
}

/// The reference catalog cannot reach the bucket, so the table's files are put there by its properties.
#[test]
#[ignore = "needs Iceberg and S3"]
fn credentials_of_the_catalog_open_the_bucket() {
    let bucket = server::s3();
    let (prefix, endpoint) = (bucket.0["path"].clone(), bucket.0["s3.endpoint"].clone());
    let table = in_catalog(&proxy(move |request| {
        let (status, body) = request.forward();
        let mut body: Value = serde_json::from_str(&body).unwrap();
        if body["metadata"].is_object() && request.header("x-iceberg-access-delegation") == "vended-credentials" {
            body["config"] = json!({"s3.endpoint": endpoint, "s3.access-key-id": "${file:/nowhere}"});
            let keys = json!({"s3.access-key-id": "key", "s3.secret-access-key": "secret"});
            body["storage-credentials"] = json!([{"prefix": prefix, "config": keys}]);
        }
        (status, body.to_string())
    }));
    let mut run = Run::start(&table.with("write.data.path", &bucket.0["path"]), 1);
    run.commit(&inserts(0..5));
    run.commit(&[(1, None)]);
    assert_eq!(table.lines(), lines_after(&[inserts(0..5), vec![(1, None)]].concat()));
}

#[test]
fn a_declaration_that_does_not_fit_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let table = in_directory(server::local(&folder));
    assert_refused(table.with("sink.auto-create", "false").write(0..1), "there is no such table");
    table.with("partition.by", "bucket(4, id)").write(0..3).unwrap();
    let repartitioned = table.with("partition.by", "kind").with("sink.auto-create", "false");
    assert_refused(repartitioned.write(0..1), "the table is partitioned by (bucket(4, id)), not by (kind)");
    for (option, value, expected) in [
        ("partition.by", "day(kind)", "the transform day does not apply to string"),
        ("partition.by", "bucket(0, id)", "is no partition transform"),
        ("sink.auto-create", "false", "the table has no column \"n\""),
        ("catalog-type", "hive", "only 'rest' and 'hadoop' are supported"),
        ("branch", "audit", "only branch 'main' can be written"),
        ("history.expire.max-snapshot-age-ms", "7d", "'7d' is not a whole number"),
        ("catalog-table", "../t", "a name cannot be"),
    ] {
        assert_refused(Run::with_clock(&table.with(option, value), 1, context().clock), expected);
    }
    Run::start(&table, 1).commit(&inserts(1..2));
    assert_eq!(table.lines()[1..], ["1\tnull\t1".to_owned(), format!("2\t{}\tnull", kind(2).unwrap())]);
}

#[test]
fn a_commit_that_the_catalog_has_lost_is_not_covered_by_the_next_marker() {
    let folder = tempfile::tempdir().unwrap();
    let table = in_directory(server::local(&folder));
    let mut run = Run::start(&table, 1);
    run.commit(&inserts(0..1));
    let mut backup = None;
    ownership::edit_metadata(&table, |metadata| backup = Some(metadata.clone()));
    run.commit(&inserts(1..2));
    ownership::edit_metadata(&table, |metadata| *metadata = backup.unwrap());
    let error = run.try_commit(&inserts(2..3)).unwrap_err();
    assert!(error.to_string().contains("the table has lost commits"), "{error}");
    assert_eq!(Run::start(&table, 1).committer.published(0), Some(1));
}
