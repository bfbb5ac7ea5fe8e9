//! A service that refuses a pipeline on a server.

use super::*;
use crate::support::web::Web;
use std::sync::atomic::{AtomicU16, Ordering};

#[test]
fn a_refusal_is_retried_across_a_restart_of_the_server_but_not_for_a_new_version() {
    let status = Arc::new(AtomicU16::new(200));
    let answer = Arc::clone(&status);
    let service = Web::start(move |_| (answer.load(Ordering::SeqCst), r#"{"name": "a"}"#.to_owned()));
    let definition = |secret: &str| {
        let lookup = format!(
            "CREATE TABLE names (id BIGINT, name STRING) WITH ('connector' = 'http', 'url' = '{}/{{id}}', 'format' = 'json',
               'http.authorization' = '${{file:{secret}}}');
             INSERT INTO copies SELECT n FROM numbers JOIN names FOR SYSTEM_TIME AS OF PROCTIME() ON id = n",
            service.address
        );
        COPY.replace("INSERT INTO copies SELECT n FROM numbers", &lookup)
    };
    let mut machine = Machine::new(&[("secret", "first"), ("in.jsonl", "{\"n\": 0}\n")]);
    machine.submit("copy", &definition("secret"), &[]);
    machine.wait_for_copies(1);
    wait_for("record that it has worked", || fs::read_dir(machine.path("state/store/copy/worked")).ok()?.next()?.ok());
    status.store(401, Ordering::SeqCst);
    machine.append(1..2);
    let wait_for_retry = |machine: &Machine| {
        wait_for("retry", || machine.ask(&["status", "copy", "--why"]).contains("denies access: 401").then_some(()));
        machine.wait_for_status("copy", "restarting");
    };
    wait_for_retry(&machine);
    machine.end(Signal::SIGTERM);
    service.take_asked();
    machine.start();
    wait_for("request", || service.take_asked().pop());
    wait_for_retry(&machine);
    fs::write(machine.path("secret"), "second").unwrap();
    wait_for("new secret", || service.tokens().contains(&Some("second".to_owned())).then_some(()));
    status.store(200, Ordering::SeqCst);
    machine.wait_for_copies(2);

    // with an interval in time, a resumed run would take a checkpoint before its first lookup
    machine.submit("copy", &definition("mistyped").replacen("100 ms", "1000000 epochs", 1), &[]);
    wait_for("version 2", || {
        (machine.describe("copy")["attempts"].to_string().contains("\"version\":2")).then_some(())
    });
    machine.append(2..3);
    let details = wait_for("rollback", || Some(machine.describe("copy")).filter(|found| !found["rollback"].is_null()));
    let attempts = details["attempts"].as_array().unwrap();
    assert_eq!(attempts.iter().filter(|attempt| attempt["version"] == 2).count(), 1, "{details}");
}
