//! The HTTP sink against a service that honours `Idempotency-Key`.

use crate::idempotent::{Change, Rows, batch, context, keeps_the_contract, mistake, sink, write_now};
use crate::runs::{CHECKPOINTS, INPUT, Run, assert_says, eventually, orders, sorted, writing};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use highwater::connector::Context;
use highwater::connector::builtin::Builtin;
use highwater::sql;
use highwater::time::Clock;
use highwater_plan::Action;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The statuses with which the service asks for a pause of ten minutes, and of twenty seconds.
const LONG_PAUSE: u16 = 507;
const SHORT_PAUSE: u16 = 508;

#[derive(Debug, Clone, PartialEq)]
struct Request {
    /// Method and path.
    line: String,
    headers: HeaderMap,
    body: Value,
}

struct Service {
    url: String,
    /// Each request with the status of its answer.
    received: Arc<Mutex<Vec<(Request, u16)>>>,
    _runtime: tokio::runtime::Runtime,
}

impl Service {
    /// `status` gets the number of earlier requests, too.
    fn start(status: fn(usize, &Request) -> u16) -> Service {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let (url, received) = (format!("http://{}", listener.local_addr().unwrap()), Arc::new(Mutex::new(Vec::new())));
        let noted = Arc::clone(&received);
        let handler = move |method: Method, uri: Uri, headers: HeaderMap, body: String| async move {
            let request = Request { line: format!("{method} {uri}"), headers, body: body.parse().unwrap_or_default() };
            let mut noted = noted.lock().unwrap();
            let status = status(noted.len(), &request);
            noted.push((request, status));
            let header = match status {
                LONG_PAUSE => ("retry-after", "600"),
                SHORT_PAUSE => ("retry-after", "20"),
                _ => ("location", "/elsewhere"),
            };
            (StatusCode::from_u16(status).unwrap(), [header], "the service's reason")
        };
        runtime.spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());
        Service { url, received, _runtime: runtime }
    }

    fn options(&self, path: &str, more: &str) -> String {
        format!("'connector' = 'http', 'url' = '{}{path}', 'format' = 'json'{more}", self.url)
    }

    fn accepted(&self) -> Vec<Request> {
        self.received
            .lock()
            .unwrap()
            .iter()
            .filter(|(_, status)| *status == 200)
            .map(|(request, _)| request.clone())
            .collect()
    }

    /// The first accepted request of each idempotency key. All requests with that key must be the same.
    fn applied(&self) -> Vec<Request> {
        let (mut by_key, mut applied) = (HashMap::new(), self.accepted());
        for (request, _) in self.received.lock().unwrap().iter() {
            assert_eq!(request, by_key.entry(request.headers["idempotency-key"].clone()).or_insert(request.clone()));
        }
        applied.retain(|request| by_key.remove(&request.headers["idempotency-key"]).is_some());
        applied
    }

    fn bodies(&self) -> Vec<Value> {
        self.applied().into_iter().map(|request| request.body).collect()
    }

    fn rows(&self) -> Rows {
        let mut rows = Rows::new();
        for request in self.applied() {
            match request.line.split_once(" /").unwrap() {
                ("DELETE", id) => rows.remove(&id.parse().unwrap()),
                (_, id) => rows.insert(id.parse().unwrap(), request.body["txt"].as_str().unwrap().into()),
            };
        }
        rows
    }
}

#[test]
fn publishers_keep_the_contract() {
    let service = Service::start(|_, _| 200);
    let changes = keeps_the_contract(&service.options("/{id}", ""), &|| service.rows());
    assert_eq!(service.applied().len(), changes);
}

#[test]
fn a_pipeline_that_is_killed_has_one_key_for_each_row() {
    let service = Service::start(|_, _| 200);
    Run::example("http_sink.sql", "http://localhost:8080", &service.url).survives_kills();
    let large: Vec<Value> =
        orders("http_sink.sql").into_iter().filter(|order| order["amount"].as_i64() > Some(495)).collect();
    assert_eq!(sorted(service.bodies()), large);
    assert!(service.accepted().len() > large.len(), "nothing was repeated");
}

#[test]
fn a_pipeline_that_is_stopped_in_order_repeats_nothing() {
    let service = Service::start(|_, _| 200);
    let run = Run::new(&format!(
        "{CHECKPOINTS} SET 'checkpoint_interval' = '200 ms';
         CREATE TABLE i (id BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '100');
         CREATE TABLE t (id BIGINT) WITH ({}); INSERT INTO t SELECT * FROM i",
        service.options("/", "")
    ));
    for _ in 0..2 {
        let (before, process) = (service.applied().len(), run.start(&[], None));
        eventually("rows arrive", || service.applied().len() > before + 60);
        process.signal(Signal::SIGTERM);
        process.wait();
    }
    assert_eq!(service.accepted().len(), service.applied().len(), "{}", run.log());
}

#[test]
fn failures_are_retried_in_order_and_acknowledged_requests_are_not() {
    let service = Service::start(|count, _| match count {
        10..30 => 503,
        50 => 429,
        60 => 409,
        _ => 200,
    });
    let changes: Vec<Change> = (0..60).map(|number| (number % 4, number.to_string(), 1)).collect();
    write_now(&service.options("/{id}", ", 'http.sink.retry-codes' = '409'"), &changes, &context()).unwrap();
    assert_eq!(service.rows(), (56..60).map(|number| (number % 4, number.to_string())).collect());
    assert_eq!(service.accepted().len(), 60);
}

/// A clock that notes its sleeps instead of taking them.
#[derive(Default)]
struct Sleeps(Mutex<Vec<Duration>>);

impl Clock for Sleeps {
    fn wall(&self) -> i64 {
        0
    }

    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }

    fn sleep(&self, time: Duration) {
        self.0.lock().unwrap().push(time);
    }
}

#[test]
fn a_service_that_asks_for_a_long_pause_gets_five_minutes() {
    let service = Service::start(|count, _| if count == 0 { LONG_PAUSE } else { 200 });
    let sleeps = Arc::new(Sleeps::default());
    let context = Context { clock: sleeps.clone(), ..context() };
    write_now(&service.options("/{id}", ""), &[(1, "a".to_owned(), 1)], &context).unwrap();
    // the clock also records the short sleeps of the shard's polling loop
    assert_eq!(sleeps.0.lock().unwrap().iter().max(), Some(&Duration::from_secs(300)));
    assert_eq!(service.received.lock().unwrap().len(), 2);
}

#[test]
fn a_pause_holds_back_the_other_workers() {
    let service = Service::start(|count, _| if count == 0 { LONG_PAUSE } else { 200 });
    let sink = sink(&service.options("/{id}", ""));
    // The clocks stand still, so the pause that the first worker has met is not over for the second.
    for worker in 0..2 {
        let sleeps = Arc::new(Sleeps::default());
        let mut shard = sink.open(worker, 2, &Context { clock: sleeps.clone(), ..context() }).unwrap();
        shard.write(batch(&[(1, "a".to_owned(), 1)])).unwrap();
        shard.finish().unwrap();
        assert!(sleeps.0.lock().unwrap().contains(&Duration::from_secs(300)), "worker {worker}");
        assert!(sink.delay(sleeps.as_ref()).is_some());
    }
}

#[test]
fn a_pause_holds_back_the_other_lookups() {
    let service = Service::start(|count, _| if count == 0 { SHORT_PAUSE } else { 404 });
    let text = format!(
        "CREATE TABLE i (id BIGINT) WITH ('connector' = 'datagen'); CREATE TABLE t (id BIGINT, txt STRING) WITH ({});
         SELECT txt FROM i JOIN t FOR SYSTEM_TIME AS OF PROCTIME() ON t.id = i.id",
        service.options("/{id}", "")
    );
    let plan = sql::plan(sql::Text { name: "test.sql", sql: &text }, &[], &Builtin::default()).unwrap();
    let lookup = plan.steps.iter().find_map(|step| match &step.action {
        Action::Lookup(step) => Some(Arc::clone(&step.lookup)),
        _ => None,
    });
    for thread in 0..2 {
        let sleeps = Arc::new(Sleeps::default());
        let mut client = lookup.as_ref().unwrap().open(&Context { clock: sleeps.clone(), ..context() }).unwrap();
        client.ask(&batch(&[(1, String::new(), 1)]).project(&[0]).unwrap()).unwrap();
        assert!(sleeps.0.lock().unwrap().contains(&Duration::from_secs(20)), "thread {thread}");
    }
}

const ARRAYS: &str = ", 'http.sink.request.batch.size' = '8'";

fn ids(body: &Value) -> Vec<i64> {
    body.as_array().unwrap().iter().map(|row| row["id"].as_i64().unwrap()).collect()
}

#[test]
fn a_large_array_is_divided_and_only_the_refused_rows_are_skipped() {
    let service = Service::start(|_, request| match ids(&request.body) {
        ids if ids.len() > 3 || ids.contains(&50) => 413,
        ids if ids.contains(&60) => 422,
        _ => 200,
    });
    let run = writing("id BIGINT", &service.options("/", ARRAYS), &Vec::from_iter((0..64).map(|id| json!({"id": id}))));
    run.fails(&["is refused with", "--skip-refused"]);
    run.succeeds(&["--skip-refused"]);
    assert!(service.accepted().len() > service.applied().len(), "no part was repeated");
    let mut applied: Vec<i64> = service.bodies().iter().flat_map(ids).collect();
    applied.sort_unstable();
    assert_eq!(applied, Vec::from_iter((0..64).filter(|id| ![50, 60].contains(id))));
}

#[test]
fn after_a_timeout_an_array_is_repeated_unchanged_and_later_ones_are_smaller() {
    let service = Service::start(|count, _| if count == 0 { 504 } else { 200 });
    let mut shard = sink(&service.options("/", ARRAYS)).open(0, 1, &context()).unwrap();
    for ids in [0..8, 8..16] {
        shard.write(batch(&Vec::from_iter(ids.map(|id| (id, String::new(), 1))))).unwrap();
        shard.finish().unwrap();
    }
    assert_eq!(Vec::from_iter(service.bodies().iter().map(|body| ids(body).len())), [8, 4, 4]);
}

#[test]
fn a_refused_row_ends_the_run_until_it_may_be_left_out() {
    let service = Service::start(|_, request| if request.body["id"] == "bad" { 422 } else { 200 });
    let more = ", 'insert-method' = 'PUT', 'http.authorization' = 'Bearer ${env:SECRET}',
        'http.sink.header.Content-Type' = 'application/x-own', 'sink.requests.max-inflight' = '1'";
    let options = service.options("/{id}?token=${env:SECRET}", more);
    let run = writing("id STRING", &options, &["a/é", "bad", "c"].map(|id| json!({"id": id})));
    run.fails(&["/bad?token=${env:SECRET}", "422", "the service's reason", "--skip-refused"]);
    run.succeeds(&["--skip-refused"]);
    assert_eq!(sorted(service.bodies()), [json!({"id": "a/é"}), json!({"id": "c"})]);
    let first =
        service.applied().into_iter().find(|request| request.line.starts_with("PUT /a%2F%C3%A9?token=s3")).unwrap();
    assert_eq!(first.headers["authorization"], "Bearer s3 cr:t");
    assert_eq!(first.headers["content-type"], "application/x-own");
    writing("id STRING", &options, &[json!({"id": ".."})]).fails(&["id = '..'", "a path segment cannot be empty"]);
}

#[test]
fn only_success_acknowledges_a_row() {
    let service = Service::start(|_, request| request.line.split_once('/').unwrap().1.parse().unwrap_or(200));
    let write =
        |status, weight, more| write_now(&service.options("/{id}", more), &[(status, "a".into(), weight)], &context());
    for status in [302, 401, 404, 405, 409] {
        assert_says(&write(status, 1, "").unwrap_err().to_string(), &[&service.url, &format!(" {status} ")]);
    }
    write(404, -1, "").unwrap();
    write(409, 1, ", 'http.sink.success-codes' = '304, 409'").unwrap();
}

#[test]
fn the_whole_url_may_be_a_reference() {
    let service = Service::start(|_, _| 200);
    let secret = tempfile::NamedTempFile::new().unwrap();
    let write = |url: &str, rest: &str| {
        std::fs::write(&secret, url).unwrap();
        let url = format!("${{file:{}}}{rest}", secret.path().display());
        write_now(
            &format!("'connector' = 'http', 'url' = '{url}', 'format' = 'json'"),
            &[(7, "a".into(), 1)],
            &context(),
        )
    };
    write(&format!("{}/hooks/made-up", service.url), "").unwrap();
    write(&service.url, "/rows/{id}").unwrap();
    let lines = Vec::from_iter(service.accepted().into_iter().map(|request| request.line));
    assert_eq!(lines, ["POST /hooks/made-up", "POST /rows/7"]);
    let error = write("made-up", "").unwrap_err().to_string();
    assert!(error.contains("does not begin with http://") && !error.contains("made-up"), "{error}");
}

#[test]
fn an_authority_for_a_url_without_tls_is_refused() {
    let options = Service::start(|_, _| 200).options("/", ", 'http.ca-certificate' = 'made-up'");
    assert_says(&mistake(&options), &["'http.ca-certificate' has no effect"]);
}

#[test]
fn rows_are_batched_and_changes_are_sent_in_debeziums_format() {
    let rows = ["a", "a", "b", "a", "b"].map(|word| json!({"word": word}));
    let send = |columns: &str, query: &str, format: &str| {
        let service = Service::start(|_, _| 200);
        let options = service.options("/", ", 'http.sink.request.batch.size' = '2'").replace("json", format);
        let tables = format!("CREATE TABLE i (word STRING) {INPUT}; CREATE TABLE t ({columns}) WITH ({options})");
        Run::new(&format!("SET 'tick' = '3 rows'; {tables}; INSERT INTO t {query}"))
            .with_input(&rows)
            .succeeds(&["--workers", "1"]);
        service.bodies().iter().map(|body| body.as_array().unwrap().clone()).collect::<Vec<_>>()
    };
    let batches = send("word STRING", "SELECT * FROM i", "json");
    assert_eq!((batches.iter().map(Vec::len).max(), sorted(batches.concat())), (Some(2), sorted(rows.to_vec())));
    let columns = "word STRING, n BIGINT, PRIMARY KEY (word) NOT ENFORCED";
    let counts = "SELECT word, count(*) FROM i WHERE word = 'a' GROUP BY word";
    let [two, three] = [2, 3].map(|n| json!({"word": "a", "n": n}));
    let changes = [json!({"before": null, "after": two, "op": "c"}), json!({"before": two, "after": three, "op": "u"})];
    assert_eq!(send(columns, counts, "debezium-json").concat(), changes);
    assert_eq!(send(columns, counts, "json").concat(), [two, three]);
}

#[test]
fn the_benchmark_sends_the_same_rows_as_its_bare_client() {
    let service = Service::start(|_, _| 200);
    let arguments =
        ["dev", "bench", "connectors", "--rows", "20", "--runs", "1", "--format", "json", "--sink", &service.url];
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_highwater")).args(arguments).output().unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&output.stdout).unwrap()["connector"], "http");
    let bodies = service.bodies();
    assert_eq!(sorted(bodies[..20].to_vec()), sorted(bodies[20..].to_vec()));
}

#[test]
fn wrong_definitions_are_refused() {
    for (more, said) in [
        ("'delivery' = 'exactly-once'", "may write a record again"),
        ("'http.sink.request.batch.size' = '2'", "cannot be used with batches of rows"),
        ("'http.sink.retry-codes' = '4xx'", "'4xx' is no status"),
        ("'http.sink.header.Idempotency-Key' = 'a'", "no header that can be set"),
    ] {
        assert_says(
            &mistake(&format!("'connector' = 'http', 'url' = 'http://h/{{id}}', 'format' = 'json', {more}")),
            &[said],
        );
    }
}
