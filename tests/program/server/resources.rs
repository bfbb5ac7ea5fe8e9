//! What a server and its idle pipelines take of their machine.

use super::{COPY, Machine, folder_with};
use std::process::Command;

#[test]
fn a_server_runs_more_pipelines_than_the_soft_limit_on_open_files_allows() {
    let mut machine = Machine::unstarted(folder_with(&[("in.jsonl", "")]), None);
    let mut command = Command::new("sh");
    command.args(["-c", r#"ulimit -Sn 24 && exec "$0" server --port 0 --dir state"#, env!("CARGO_BIN_EXE_highwater")]);
    command.current_dir(machine.path("."));
    machine.spawn(command);
    let names = ["a", "b", "c"];
    names.iter().for_each(|name| machine.submit(name, &COPY.replace("out/", &format!("{name}/")), &[]));
    names.iter().for_each(|name| drop(machine.wait_for_status(name, "running")));
}

#[test]
#[cfg(target_os = "linux")]
fn a_server_and_its_small_pipeline_have_no_huge_pages() {
    let machine = Machine::new(&[("in.jsonl", "")]);
    machine.submit("copy", COPY, &[]);
    machine.wait_for_status("copy", "running");
    let read = |id: i32, file: &str| std::fs::read_to_string(format!("/proc/{id}/{file}")).unwrap();
    let has_zero = |text: String, name: &str| {
        text.lines().filter_map(|line| line.strip_prefix(name)).all(|value| value.trim().starts_with('0'))
    };
    // The server has touched a few of them before it has read its arguments.
    assert!(has_zero(read(machine.server.as_ref().unwrap().id() as i32, "status"), "THP_enabled:"));
    assert!(has_zero(read(machine.process().as_raw(), "smaps_rollup"), "AnonHugePages:"));
}

#[test]
#[cfg(target_os = "linux")]
fn a_pipeline_without_a_memory_limit_may_have_huge_pages_once_it_is_large() {
    let machine = Machine::new(&[]);
    let growing = "SET 'unbounded_state' = 'true'; SET 'checkpoint_interval' = '1 h';
        CREATE TABLE t (id BIGINT) WITH ('connector' = 'datagen', 'fields.id.kind' = 'sequence', 'rows-per-second' = '500');
        CREATE TABLE out (id BIGINT, text STRING, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'blackhole');
        INSERT INTO out SELECT id, max(repeat(CAST(id AS STRING), 20000)) FROM t GROUP BY id;";
    machine.submit("growing", growing, &[]);
    machine.wait_for_status("growing", "running");
    let status = || std::fs::read_to_string(format!("/proc/{}/status", machine.process().as_raw())).unwrap();
    // A kernel without huge pages has no such line.
    super::wait_for("huge pages", || (!status().contains("THP_enabled:\t0")).then_some(()));
}
