//! The memory limit, as a user of `highwater run` meets it.

use std::process::Command;

/// Queries that keep all rows, each with arguments of `run` and the start of its largest step's name.
const GROWING: [(&str, &[&str], &str); 3] = [
    ("SELECT id, max(text) FROM t GROUP BY id", &[], "max by id"),
    ("SELECT a.id, b.text FROM t a JOIN t b ON a.id = b.id", &["--processes", "2"], "join"),
    ("SELECT a.id, b.text FROM t a FULL JOIN t b ON a.id = b.id", &["--workers", "2"], "full join"),
];

/// Exit code and messages of `query` over `rows` rows of 4 KiB, with a limit of 300 MiB.
fn run(rows: u64, query: &str, arguments: &[&str]) -> (Option<i32>, String) {
    let folder = tempfile::tempdir().unwrap();
    let text = format!(
        "SET 'memory_limit' = '300 MiB'; SET 'state_memory' = '40 MiB'; SET 'tick' = '200 rows';
         CREATE TABLE numbers (id BIGINT) WITH ('connector' = 'datagen', 'fields.id.kind' = 'sequence', 'fields.id.end' = '{rows}');
         CREATE VIEW t AS SELECT id, repeat(CAST(10000000 + id AS STRING), 512) AS text FROM numbers;
         CREATE TABLE out (id BIGINT, text STRING, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'blackhole');
         INSERT INTO out {query};"
    );
    std::fs::write(folder.path().join("p.sql"), text).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_highwater"));
    let output = command.args(["run", "p.sql"]).args(arguments).current_dir(folder.path()).output().unwrap();
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn state_that_is_kept_in_memory_beyond_the_limit_ends_the_run_and_its_step_is_named() {
    for (query, arguments, step) in GROWING {
        let (code, errors) = run(500_000, query, &[arguments, &["--set", "state_memory=1 GiB"]].concat());
        assert_eq!(code, Some(2), "{query}: {errors}");
        let error = errors.split_once("out of memory: ").unwrap_or_else(|| panic!("{query}: {errors}")).1;
        assert!(
            error.contains(&format!("of 300.0 MiB; step \"{step}")) && error.contains("raise 'memory_limit'"),
            "{error}"
        );
    }
}

#[test]
fn more_than_the_limit_may_flow_through() {
    let (code, errors) = run(100_000, "SELECT id, text FROM t", &[]);
    assert_eq!(code, Some(0), "{errors}");
}

#[test]
fn state_larger_than_the_limit_goes_to_disk() {
    for (query, _, step) in GROWING {
        let (code, errors) = run(80_000, query, &[]);
        assert_eq!(code, Some(0), "{query}: {errors}");
        assert!(errors.lines().any(|line| line.contains("state moves to disk") && line.contains(step)), "{errors}");
    }
}
