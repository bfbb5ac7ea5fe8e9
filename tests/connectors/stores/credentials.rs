//! Where credentials come from, TLS, and the errors for wrong settings.

use super::*;
use crate::support::web::Web;
use highwater_core::access::{POLICY_ENV, Policy};

/// The output of a run that reads `table`. With `allowed` it has the policy of a server that allows these variables.
/// `mock` is its proxy and its metadata service, so no request can leave this machine.
fn run(table: &Definition, mock: &Web, variables: &[(&str, &str)], allowed: Option<&[&str]>) -> String {
    let folder = tempfile::tempdir().unwrap();
    let sql = format!("CREATE TABLE t (id BIGINT) WITH ({}); SELECT 'row ' || CAST(id AS STRING) FROM t;", table.sql());
    let mut command = highwater("run", &sql, folder.path());
    command.envs(["HTTP_PROXY", "HTTPS_PROXY", "AWS_EC2_METADATA_SERVICE_ENDPOINT"].map(|name| (name, &mock.address)));
    command.env("NO_PROXY", "127.0.0.1").envs(variables.iter().copied());
    if let Some(allowed) = allowed {
        let variables = allowed.iter().map(|name| name.to_string()).collect();
        let policy = Policy { variables, files: vec![folder.path().canonicalize().unwrap()], ..Policy::default() };
        command.env(POLICY_ENV, serde_json::to_string(&policy).unwrap());
    }
    let output = command.output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
#[ignore = "needs S3"]
fn credentials_come_only_from_where_the_table_and_the_server_allow() {
    let keyed = server::s3().files("json");
    keyed.write(7..8).unwrap();
    let mock = Web::start(|path| match path.ends_with("/role") {
        true => (
            200,
            r#"{"AccessKeyId": "key", "SecretAccessKey": "secret", "Token": "", "Expiration": "2100-01-01T00:00:00Z"}"#
                .into(),
        ),
        false => (200, "role".into()),
    });
    let check = |table: &Definition, variables: &[(&str, &str)], allowed: Option<&[&str]>, expected: &str| {
        let said = run(table, &mock, variables, allowed);
        assert!(said.contains(expected), "no '{expected}' in: {said}");
    };
    run(&keyed, &mock, &[("NO_PROXY", "")], None);
    assert!(!mock.take_asked().is_empty(), "the proxy does not get the requests");

    let mut table = keyed.clone();
    table.0.retain(|name, _| !name.ends_with("-key"));
    let keys = [("AWS_ACCESS_KEY_ID", "key"), ("AWS_SECRET_ACCESS_KEY", "secret")];
    let instance = table.with("storage.credentials", "instance");
    check(&table, &keys, None, "row 7");
    check(&table, &keys, Some(&["AWS_*"]), "row 7");
    check(&table, &keys, Some(&[]), "which the server must allow");
    check(
        &keyed.with("s3.secret-key", "${env:AWS_SECRET_ACCESS_KEY}"),
        &keys,
        Some(&[]),
        "does not let pipelines read",
    );
    check(&table.with("s3.access-key", "key"), &keys, None, "the credentials are incomplete");
    check(&table.with("storage.credentials", "anonymous"), &[], None, "row 7");
    check(&instance, &[], Some(&["AWS_*"]), "--env HIGHWATER_INSTANCE_CREDENTIALS");
    for (path, option) in
        [("s3://b/", "s3.endpoint"), ("gs://b/", "gs.endpoint"), ("az://b@account/", "azure.endpoint")]
    {
        let table = Definition::default().files("json").with("path", path).with(option, &mock.address);
        check(&table, &[], None, "there are no credentials");
    }
    assert_eq!(mock.take_asked(), [""; 0]);
    check(&instance, &[], Some(&["HIGHWATER_INSTANCE_CREDENTIALS"]), "row 7");
    assert!(mock.take_asked().iter().any(|path| path.ends_with("/role")));
}

#[test]
#[ignore = "needs S3"]
fn an_endpoint_with_tls_is_trusted_by_its_certificate() {
    let server = server::shared("s3");
    let table = server::s3().files("json").with("s3.endpoint", server.locations[1].trim_start_matches("https://"));
    let trusting = table.with("storage.ca-certificate", &format!("${{file:{}}}", server.locations[2]));
    trusting.write(0..3).unwrap();
    assert_ids(trusting.read(), 0..3);
    assert_refused(table.read(), "'storage.ca-certificate'");
}

#[test]
#[ignore = "needs S3"]
fn wrong_settings_are_refused_with_advice() {
    let table = server::s3().files("json");
    for (option, value, expected) in [
        ("s3.secret-key", "wrong", "check the credentials"),
        ("s3.access-key", "two\nlines", "the access key id has an invalid character"),
        ("s3.endpoint", "http://127.0.0.1:port", "the endpoint is no URL"),
        ("storage.ca-certificate", "ca.pem", "has no certificate in PEM"),
        ("path", "s3://absent/a/", "create the bucket"),
        ("path", "s3n://key:secret@highwater/", "does not begin with the name of a bucket"),
        ("path", "s3://highwater/a/../b", "a name in the path is empty"),
        ("path", "oss://highwater/", "oss:// is not supported"),
    ] {
        assert_refused(table.with(option, value).read(), expected);
    }
}

#[cfg(feature = "hdfs")]
#[test]
#[ignore = "needs HDFS"]
fn hdfs_refuses_a_user_without_permission() {
    let table = server::hdfs().files("json").with("hdfs.user", "guest");
    assert_refused(table.write(0..1), "Permission denied: user=guest");
}

#[cfg(feature = "hdfs")]
#[test]
#[ignore = "needs HDFS"]
fn a_hadoop_token_file_is_read_only_if_the_server_allows_it() {
    let mock = Web::start(|_| (200, String::new()));
    let said = run(&server::hdfs().files("json"), &mock, &[("HADOOP_TOKEN_FILE_LOCATION", "token")], Some(&[]));
    assert!(said.contains("--env HADOOP_TOKEN_FILE_LOCATION"), "{said}");
    assert_eq!(mock.take_asked(), [""; 0]);
}
