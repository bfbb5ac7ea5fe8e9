//! `highwater dev bench` as a user calls it: what it says is JSON, complete, and checked against the hand-written counts.

use highwater_testkit::depth;
use serde_json::Value;
use std::process::Command;

fn bench(arguments: &[&str]) -> Vec<Value> {
    let output = Command::new(env!("CARGO_BIN_EXE_highwater"))
        .args(["dev", "bench", "--format", "json"])
        .args(arguments)
        .output()
        .unwrap();
    let (said, complained) = (String::from_utf8(output.stdout).unwrap(), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{arguments:?}: {complained}");
    said.lines().map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{line}: {error}"))).collect()
}

fn number(value: &Value, path: &str) -> f64 {
    value.pointer(path).and_then(Value::as_f64).unwrap_or_else(|| panic!("{path} is no number in {value}"))
}

fn assert_can_be_compared_with(results: &Value) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, results.to_string()).unwrap();
    highwater_bench::Earlier::read(file.path()).expect("--against takes what --format json has written");
}

#[test]
fn word_count_is_verified_and_measured_beside_its_limits() {
    let cases = bench(&["word-count", "--rows", "20000", "--distinct", "500", "--runs", "1"]);
    let place = |case: &Value| {
        (case["case"]["input"].is_string(), number(case, "/case/processes"), number(case, "/case/workers"))
    };
    let places: Vec<_> = cases.iter().map(place).collect();
    let expected =
        [(true, 1.0, 1.0), (true, 1.0, 2.0), (true, 2.0, 1.0), (false, 1.0, 1.0), (false, 1.0, 2.0), (false, 2.0, 1.0)];
    assert_eq!(places, expected);
    for case in &cases {
        assert_eq!(case["unit"], "words");
        assert!((300.0..=500.0).contains(&number(case, "/verified_rows")), "{case}");
        for side in ["/pipeline", "/limits/0", "/limits/1"] {
            for figure in
                ["rows_per_second/median", "rows_per_cpu_second/max", "runs/0/wall_seconds", "runs/0/cpu_seconds"]
            {
                assert!(number(case, &format!("{side}/{figure}")) > 0.0, "{side}/{figure} in {case}");
            }
        }
        assert!(number(case, "/pipeline/runs/0/epochs") > 0.0);
        let (in_memory, processes, workers) = place(case);
        assert_eq!(case["of_one_worker"]["median"].is_f64(), processes * workers > 1.0, "{case}");
        assert_eq!(
            case["independent_of_one_worker"]["median"].is_f64(),
            in_memory && processes * workers > 1.0,
            "{case}"
        );
        assert_eq!(case["limits"][0]["name"], "tuned");
        assert_eq!(case["limits"][1]["name"], "std");
        assert!(number(case, "/limits/0/of_limit_by_cpu/median") > 0.0);
        assert!(number(case, "/limits/1/of_limit_by_clock/median") > 0.0);
    }
}

#[test]
fn every_other_workload_in_memory_is_verified_on_workers_and_processes() {
    let cases = bench(&["windowed", "exchange", "json", "--rows", "20000", "--distinct", "500", "--runs", "1"]);
    let names: Vec<_> = cases.iter().map(|case| case["case"]["workload"].as_str().unwrap()).collect();
    assert_eq!(names, ["windowed", "windowed", "windowed", "exchange", "exchange", "json"]);
    assert!(cases.iter().all(|case| number(case, "/verified_rows") > 0.0));
    let sink = |case: usize, figure: &str| number(&cases[case], &format!("/pipeline/runs/0/steps/1/{figure}"));
    assert_eq!(sink(4, "rows_in"), number(&cases[4], "/case/rows"), "the steps of both processes are summed");
    assert!(sink(3, "exchanged_bytes") == 0.0 && sink(4, "exchanged_bytes") > 0.0, "only processes exchange bytes");
}

#[test]
fn results_are_compared_with_those_of_an_earlier_run() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("earlier.json");
    let arguments =
        ["windowed", "--rows", "20000", "--distinct", "500", "--runs", "1", "--workers", "1,2", "--processes", "1"];
    let earlier: Vec<String> = bench(&arguments).iter().map(Value::to_string).collect();
    assert_eq!(earlier.len(), 2);
    std::fs::write(&file, earlier[..1].join("\n")).unwrap();
    let file = file.to_str().unwrap();
    let now = bench(&[&arguments[..], &["--against", file]].concat());
    assert!(number(&now[0], "/of_earlier") > 0.0);
    assert_eq!(now[1].get("of_earlier"), None, "there was no run on two workers");

    std::fs::write(file, "{}").unwrap();
    let refused =
        Command::new(env!("CARGO_BIN_EXE_highwater")).args(["dev", "bench", "windowed", "--against", file]).output();
    let refused = refused.unwrap();
    let complaint = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(2), "{complaint}");
    assert!(complaint.contains("line 1: no result of a benchmark"), "{complaint}");
}

#[test]
fn latency_is_told_in_percentiles() {
    let cases = bench(&["latency", "--rows", "20000", "--distinct", "500", "--runs", "1"]);
    let micros = cases[0].pointer("/pipeline/runs/0/epoch_micros").and_then(Value::as_array).expect("a pair");
    assert!(micros[0].as_u64() > Some(0) && micros[0].as_u64() <= micros[1].as_u64());
}

#[test]
fn a_topic_is_counted_into_another_one() {
    let cases = bench(&["kafka", "--rows", "2000", "--distinct", "100", "--runs", "1"]);
    assert_eq!(cases.len(), 2, "lines and JSON");
    assert!(cases.iter().all(|case| number(case, "/verified_rows") > 0.0 && case["limits"][0]["name"] == "librdkafka"));
}

#[test]
fn checkpoints_are_measured_beside_none() {
    let cases = bench(&["checkpoints", "--rows", "20000", "--distinct", "500", "--runs", "1"]);
    let workers: Vec<_> = cases.iter().map(|case| number(case, "/case/workers")).collect();
    assert_eq!(workers, [1.0, 2.0]);
    for case in &cases {
        assert!(number(case, "/verified_rows") > 0.0 && case["limits"][0]["name"] == "without", "{case}");
        assert!(number(case, "/limits/0/of_limit_by_cpu/median") > 0.0);
    }
}

#[test]
fn a_killed_run_is_timed_until_it_has_committed_again() {
    let cases = bench(&["recovery", "--rows", "2000", "--runs", "2"]);
    assert_eq!(cases.iter().map(|case| number(case, "/case/rows")).collect::<Vec<_>>(), [20.0, 200.0, 2000.0]);
    for case in &cases {
        assert!(number(case, "/verified_rows") > 0.0 && number(case, "/pipeline/runs/1/cpu_seconds") > 0.0, "{case}");
        let until = |which: &str| number(case, &format!("/pipeline/runs/0/epoch_micros/{which}"));
        assert!(0.0 < until("0") && until("0") <= until("1"), "{case}");
    }
}

#[test]
fn a_topic_is_copied_exactly_once_at_full_speed_and_while_it_is_written() {
    let cases = bench(&["exactly-once", "--rows", "20000", "--distinct", "500", "--runs", "1"]);
    assert_eq!(cases.len(), 3);
    assert_eq!(cases[0]["limits"][0]["name"], "at least once");
    assert_eq!(cases[1]["case"]["variant"], "latency");
    let micros = |which: &str| number(&cases[1], &format!("/pipeline/runs/0/epoch_micros/{which}"));
    assert!(0.0 < micros("0") && micros("0") <= micros("1"));
    assert!(cases.iter().all(|case| number(case, "/verified_rows") == 20000.0));
}

#[test]
fn nexmark_queries_are_those_of_the_loops() {
    let cases = bench(&["nexmark", "--queries", "q0,q2,q5,q7,q8", "--rows", depth("12000", "120000"), "--runs", "1"]);
    let name = |case: &Value| {
        let number = |name: &str| case["case"][name].as_u64().unwrap();
        (case["case"]["variant"].as_str().unwrap().to_owned(), number("processes"), number("workers"))
    };
    let names: Vec<_> = cases.iter().map(name).collect();
    let places =
        |query: &str| [(1, 1), (1, 2), (2, 1)].map(|(processes, workers)| (query.to_owned(), processes, workers));
    assert_eq!(names, ["q0", "q2", "q5", "q7", "q8"].into_iter().flat_map(places).collect::<Vec<_>>());
    for case in &cases {
        let by_hand = case["case"]["variant"] != "q2";
        assert_eq!(case["limits"][0]["name"] == "by hand", by_hand, "{case}");
        assert_eq!(case["verified_rows"].as_u64() > Some(0), by_hand, "{case}");
        assert!(case["unit"] == "events" && number(case, "/pipeline/rows_per_cpu_second/median") > 0.0);
    }
}

#[test]
fn each_step_of_each_format_is_measured() {
    let cases = bench(&["formats", "--rows", "2000", "--distinct", "500", "--runs", "1"]);
    let names: Vec<_> = cases.iter().map(|case| case["case"]["variant"].as_str().unwrap()).collect();
    assert_eq!(names.len(), 15);
    assert!(
        ["json cut", "csv decode", "raw encode", "avro decode", "parquet encode"]
            .iter()
            .all(|name| names.contains(name)),
        "{names:?}"
    );
    assert!(cases.iter().all(|case| number(case, "/pipeline/rows_per_cpu_second/median") > 0.0));
}

#[test]
fn the_table_fits_into_100_columns() {
    let arguments = ["dev", "bench", "word-count", "kafka", "--rows", "2000", "--distinct", "1000000", "--runs", "1"];
    let output = Command::new(env!("CARGO_BIN_EXE_highwater")).args(arguments).output().unwrap();
    let table = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success() && table.contains("librdkafka"), "{table}");
    assert!(table.lines().all(|line| line.chars().count() <= 100), "{table}");
}

#[test]
fn an_unknown_workload_is_refused() {
    let output = Command::new(env!("CARGO_BIN_EXE_highwater")).args(["dev", "bench", "word-cuont"]).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
}

#[test]
fn idle_pipelines_are_measured_on_a_server() {
    let [idle] = &bench(&["server", "--pipelines", "2", "--runs", "1"])[..] else { panic!("one line is expected") };
    assert_eq!((number(idle, "/pipelines"), number(idle, "/requests")), (2.0, 300.0));
    assert!(number(idle, "/cores") < 1.0 && number(idle, "/memory_bytes") > 1e7, "{idle}");
    assert!(
        0.0 < number(idle, "/api_median_ms") && number(idle, "/api_median_ms") < number(idle, "/api_p99_ms"),
        "{idle}"
    );
    assert_can_be_compared_with(idle);
}

#[test]
fn the_traffic_of_an_epoch_is_counted_for_each_number_of_workers() {
    let results = &bench(&["scaling", "--processes", "1,2,4", "--rows", "16000", "--distinct", "500"])[0];
    assert_eq!(number(results, "/epoch_rows"), 2000.0);
    let traffic = results["traffic"].as_array().unwrap();
    assert_eq!(traffic.len(), 6);
    for (query, barriers) in traffic.chunks(3).zip([1.0, 2.0]) {
        let column = |name: &str| query.iter().map(|traffic| number(traffic, name)).collect::<Vec<_>>();
        assert_eq!(column("/workers"), [1.0, 2.0, 4.0]);
        assert_eq!(column("/barriers"), [0.0, barriers, barriers]);
        for figure in ["/row_bytes", "/row_messages", "/control_messages"].map(column) {
            assert!(figure[0] == 0.0 && 0.0 < figure[1] && figure[1] < figure[2], "{results}");
        }
    }
    assert_can_be_compared_with(results);
}

#[test]
fn large_state_is_verified_and_restarted_from() {
    let results = &bench(&["large-state", "--rows", "50000", "--runs", "1"])[0];
    assert_eq!(number(results, "/queries/2/keys"), 25_000.0);
    assert!(number(results, "/restart_bytes") > 3e6, "{results}");
    assert_can_be_compared_with(results);
}
