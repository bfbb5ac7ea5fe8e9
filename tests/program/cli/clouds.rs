//! Managed services and the credentials of clouds, against the stand-ins in `tools/clouds`. The release workflow runs them on the packages.

use std::process::Command;

fn run(tests: &str) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tools/clouds/main.py");
    let output = Command::new("python3").args([script, env!("CARGO_BIN_EXE_highwater"), tests]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Most of their time is waiting for tokens to age.
fn run_side_by_side(class: &str, methods: &[&str]) {
    std::thread::scope(|scope| {
        for method in methods {
            scope.spawn(move || run(&format!("{class}.test_{method}")));
        }
    });
}

#[test]
#[ignore = "needs kcat"]
fn the_definitions_for_confluent_google_and_redpanda_last_through_three_renewals() {
    let services = ["confluent_cloud_with_a_key", "confluent_cloud_with_oauth", "google", "redpanda"];
    run_side_by_side("test_services.Services", &services);
}

#[test]
#[ignore = "needs kcat"]
fn the_definitions_for_msk_and_event_hubs_last_through_three_renewals() {
    let services = ["msk", "msk_serverless", "event_hubs_with_a_connection_string", "event_hubs_with_entra_id"];
    run_side_by_side("test_services.Services", &services);
}

#[test]
#[ignore = "needs kcat"]
fn a_login_counts_as_refused_only_when_new_connections_keep_failing() {
    let logins = [
        "an_idle_client_renews_its_token",
        "a_source_outlasts_an_outage_of_its_token_service",
        "a_password_that_is_revoked_ends_the_run",
        "logins_above_a_rate_limit_are_only_put_off",
        "amazons_options_in_jaas_choose_the_role",
    ];
    run_side_by_side("test_services.Logins", &logins);
}

#[test]
#[ignore = "needs kcat"]
fn a_cluster_that_lacks_something_fails_the_check_and_the_run_with_advice() {
    run("test_services.Refusals");
}

#[test]
#[ignore = "needs kcat"]
fn rented_registries_are_read_and_written() {
    run("test_registries");
}

#[test]
#[ignore = "needs OpenSSL"]
fn cloud_credentials_come_only_from_where_the_table_and_the_server_allow() {
    run("test_credentials");
}

#[test]
#[ignore = "needs OpenSSL"]
fn databases_get_tokens_only_inside_verified_tls() {
    run("test_databases");
}
