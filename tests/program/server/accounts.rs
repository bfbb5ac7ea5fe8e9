//! The accounts of a pipeline's rows in the metrics, the API and the commands.

use super::{COPY, Machine, wait_for};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;

/// Sends the numbers of a file to the service at the address of `listener`.
fn definition(listener: &TcpListener) -> String {
    format!(
        "SET 'checkpoint_interval' = '100 ms';
         CREATE TABLE numbers (n BIGINT)
         WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true', 'on_error' = 'skip');
         CREATE TABLE hook (n BIGINT) WITH ('connector' = 'http', 'url' = 'http://{}/', 'format' = 'json');
         INSERT INTO hook SELECT n FROM numbers;",
        listener.local_addr().unwrap()
    )
}

/// Begins to answer the requests to `listener`. It refuses the number 3, and takes all others.
fn serve(listener: TcpListener) {
    std::thread::spawn(move || {
        for mut request in listener.incoming().flatten().map(BufReader::new) {
            let head = (&mut request).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
            let length = head.filter_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
            let mut body = String::new();
            let length = length.last().unwrap_or_default();
            _ = (&mut request).take(length).read_to_string(&mut body);
            let status = if body.contains('3') { "422 Unprocessable Content" } else { "200 OK" };
            _ = write!(request.get_mut(), "HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
        }
    });
}

impl Machine {
    /// The sum of the samples of `highwater_sink_NAME`.
    fn sink_metric(&self, name: &str) -> f64 {
        let metrics = self.http("GET /metrics", &[], "").body;
        let samples = metrics.lines().filter(|line| line.starts_with(&format!("highwater_sink_{name}{{")));
        samples.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
    }

    /// Waits until `command` prints a line that matches the glob `pattern`. Runs of blanks count as one.
    fn wait_for_line(&self, command: &[&str], pattern: &str) {
        let matcher = glob::Pattern::new(pattern).unwrap();
        wait_for(pattern, || {
            let said = self.ask(command);
            let is_found = said.lines().any(|line| matcher.matches(&Vec::from_iter(line.split_whitespace()).join(" ")));
            is_found.then_some(())
        });
    }
}

#[test]
fn rows_wait_until_their_target_has_taken_or_refused_them() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let machine = Machine::new(&[("in.jsonl", "no JSON\n")]);
    machine.append(0..5);
    machine.submit("copy", &definition(&listener), &["--processes", "2", "--skip-refused"]);

    machine.wait_for_line(&["status", "copy"], "hook 0 0 5 *s");
    machine.wait_for_line(&["status", "copy"], "numbers 5 0 1");
    machine.wait_for_line(&["status"], "copy: sink hook is * behind: * for its target");
    machine.wait_for_line(&["status", "--watch"], "→ hook 0 5 *s");
    wait_for("overdue rows", || (machine.sink_metric("overdue_seconds") > 0.0).then_some(()));
    wait_for("metrics", || (machine.sink_metric("waiting_rows") == 5.0).then_some(()));
    assert_eq!(machine.sink_metric("delivered_rows_total"), 0.0);
    wait_for("history", || {
        let point = machine.get("pipelines/copy/history")["points"].as_array()?.last()?.clone();
        (point["waiting_rows"] == 5 && point["delivered"] == 0.0).then_some(())
    });

    serve(listener);
    machine.wait_for_line(&["status", "copy"], "hook 4 1 0");
    machine.wait_for_line(&["status"], "copy running * skipped_rows");
    let metrics = [
        "delivered_rows_total",
        "skipped_rows_total",
        "waiting_rows",
        "waiting_seconds",
        "overdue_seconds",
        "other_copy",
    ];
    wait_for("metrics", || {
        (metrics.map(|name| machine.sink_metric(name)) == [4.0, 1.0, 0.0, 0.0, 0.0, 0.0]).then_some(())
    });
    let delivery = json!({ "delivered_rows": 4, "skipped_rows": 1, "waiting_rows": 0, "waiting_seconds": 0.0 });
    wait_for("tables", || (machine.describe("copy")["tables"][1]["delivery"] == delivery).then_some(()));
}

#[test]
fn rows_in_an_open_file_wait_but_do_not_become_overdue() {
    let machine = Machine::new(&[]);
    machine.append(0..5);
    machine.submit("copy", &COPY.replace("'sink.rolling.interval' = '100 ms'", "'sink.rolling.interval' = '1 h'"), &[]);
    wait_for("waiting rows that are not overdue", || {
        (machine.sink_metric("waiting_seconds") > 2.0 && machine.sink_metric("overdue_seconds") == 0.0).then_some(())
    });
    let top: Value = machine.ask(&["status", "--watch", "--format", "json"]).parse().unwrap();
    assert_eq!((&top[0]["waiting_rows"], &top[0]["sinks"]["copies"]["waiting_rows"]), (&json!(5), &json!(5)), "{top}");
}

#[test]
fn the_summary_of_a_run_counts_the_delivered_and_skipped_rows_of_all_processes() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let definition = format!("SET 'checkpoint_store' = 'store'; {}", definition(&listener))
        .replace("'in.jsonl'", "'in/'")
        .replace("'scan.follow' = 'true', ", "");
    serve(listener);
    let files = [
        ("copy.sql", definition.as_str()),
        ("in/a.jsonl", "{\"n\":1}\n{\"n\":3}\n"),
        ("in/b.jsonl", "{\"n\":2}\n{\"n\":3}\n"),
    ];
    let machine = Machine::unstarted(super::folder_with(&files), None);
    let (code, _, said) = machine.run(&["run", "copy.sql", "--processes", "2", "--skip-refused"]);
    assert!(code == 0 && said.contains("2 written, 2 skipped"), "{said}");
}
