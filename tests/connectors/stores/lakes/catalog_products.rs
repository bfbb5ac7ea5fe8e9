//! Other catalogs than Iceberg's own. Nessie and SeaweedFS are real. Glue, S3 Tables and Unity are proxies that enforce the published rules
//! of these services in front of the reference catalog.

use super::*;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

fn refusal(status: u16, message: &str) -> (u16, String) {
    (status, json!({"error": {"code": status, "type": "Exception", "message": message}}).to_string())
}

fn with_bucket(table: &Definition, endpoint: &str) -> Definition {
    table.with("s3.endpoint", endpoint).with("s3.access-key", "key").with("s3.secret-key", "secret")
}

fn signed_for(service: &str, table: &Definition) -> Definition {
    table.with("rest.auth.type", "sigv4").with("rest.signing-name", service).with("rest.signing-region", "us-east-1")
}

/// Inserts, updates and deletes rows in two runs, of which the second fences the first. Returns the rows.
fn check_upserts(table: &Definition) -> Vec<String> {
    let steps = [inserts(0..20), vec![(1, None), (2, Some((None, 7)))], vec![(3, None), (1, Some((None, 8)))]];
    let mut first = Run::start(table, 2);
    first.commit(&steps[0]);
    first.commit(&steps[1]);
    let mut second = Run::start(table, 2);
    assert_eq!(second.epoch, 2);
    assert_refused(first.try_commit(&inserts(50..51)), "another run of the pipeline");
    second.commit(&steps[2]);
    let lines = table.lines();
    assert_eq!(lines, lines_after(&steps.concat()));
    lines
}

pub(super) fn in_nessie() -> Definition {
    with_bucket(&in_catalog(&server::shared("nessie").locations[0]), &server::shared("s3").locations[0])
}

#[test]
#[ignore = "slow, needs S3 and Nessie"]
fn nessie_takes_upserts_exactly_once() {
    check_upserts(&in_nessie().with("partition.by", "bucket(2, id)"));
    check_upserts(&in_nessie().with("prefix", "main"));
    publish::keeps_the_contract(in_nessie());
}

#[test]
#[ignore = "slow, needs S3"]
fn a_table_bucket_of_seaweedfs_takes_upserts_exactly_once() {
    let locations = &server::shared("tables").locations;
    let table = || signed_for("s3", &with_bucket(&in_catalog(&locations[3]), &locations[0])).with("prefix", "lake");
    check_upserts(&table().with("partition.by", "bucket(2, id)"));
    publish::keeps_the_contract(table());
}

#[test]
#[ignore = "needs Iceberg"]
fn glue_is_given_the_location_of_a_new_table() {
    let folder = tempfile::tempdir().unwrap();
    let directory = format!("file://{}", folder.path().display());
    let glue = |properties: Value| {
        let uri = proxy(move |request| {
            assert!(request.header("authorization").contains("/glue/aws4_request"));
            if let Some(name) = request.path.strip_prefix("/v1/namespaces/").filter(|rest| !rest.contains('/')) {
                return (200, json!({"namespace": [name], "properties": properties}).to_string());
            }
            if request.path.ends_with("/tables") && !request.body.contains("\"location\"") {
                return refusal(400, "Location information cannot be null");
            }
            request.forward()
        });
        signed_for("glue", &with_bucket(&in_catalog(&uri), &uri))
    };
    let existing = in_catalog(crate::support::iceberg::catalog());
    existing.write(0..1).unwrap();
    let glue = |properties: Value| glue(properties).with("catalog-database", &existing.0["catalog-database"]);
    check_upserts(&glue(json!({"location": directory})).below("derived"));
    let table = glue(json!({})).below("given");
    assert_refused(table.write(0..1), "give the database a location");
    table.with("location", &format!("{directory}/elsewhere")).write(0..1).unwrap();
    assert!(folder.path().join("derived/data").exists() && folder.path().join("elsewhere/data").exists());
}

#[test]
#[ignore = "needs Iceberg"]
fn s3_tables_is_written_without_the_rights_to_list_and_delete() {
    let commits = AtomicUsize::new(0);
    let uri = proxy(move |request| {
        if request.body.contains("history.expire") {
            return refusal(400, "this property would stop the service's own maintenance");
        }
        // The service's compaction wins every other race.
        if request.adds_snapshot() && commits.fetch_add(1, SeqCst).is_multiple_of(2) {
            return refusal(409, "the branch has changed");
        }
        let (status, body) = request.forward();
        let mut body: Value = serde_json::from_str(&body).unwrap();
        if body["metadata"].is_object() {
            body["metadata"]["location"] = json!("s3://b/t");
        }
        (status, body.to_string())
    });
    let bucket = responses::without_lists_and_deletes();
    check_upserts(&signed_for("s3tables", &with_bucket(&in_catalog(&uri), &bucket.0["s3.endpoint"])));
}

#[test]
#[ignore = "needs Iceberg"]
fn unity_gets_neither_identifier_fields_nor_delete_files() {
    const ROUTE: &str = "/api/2.1/unity-catalog/iceberg-rest";
    let uri = proxy(|mut request| {
        if request.body.contains("identifier-field-ids") {
            return refusal(400, "identifier columns are not allowed");
        }
        request.path = request.path.strip_prefix(ROUTE).unwrap().to_owned();
        request.forward()
    });
    let folder = tempfile::tempdir().unwrap();
    let table = in_catalog(&format!("{uri}{ROUTE}")).with("location", &format!("file://{}", folder.path().display()));
    assert_eq!(check_upserts(&table), table.java_lines());
    let files = Definition::default().with("path", folder.path().to_str().unwrap());
    assert_eq!(files.files_like("*.parquet"), files.files_like("part-*.parquet"));
}
