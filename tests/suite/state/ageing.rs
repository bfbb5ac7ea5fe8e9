//! What a checkpoint holds is bounded by the state that is alive, however long a pipeline has run.

use crate::support::landing::{Run, newest_manifest};
use highwater_checkpoint::store::Store;
use std::fs::File;
use std::io::Write;

#[test]
fn few_changes_of_a_large_state_stay_few_objects() {
    const KEYS: usize = 30_000;
    const CHANGES: usize = 150;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("keys");
    let mut file = File::create(&path).unwrap();
    file.write_all((0..KEYS).map(|key| format!("key {key}\n")).collect::<String>().as_bytes()).unwrap();
    let text = format!(
        "SET 'tick' = '2 ms'; SET 'checkpoint_interval' = '1 epochs';
         CREATE TABLE t (k STRING) WITH ('connector' = 'file', 'path' = '{}', 'format' = 'raw', 'scan.follow' = 'true');
         CREATE TABLE out (k STRING, n BIGINT) WITH ('connector' = 'memory');
         INSERT INTO out SELECT k, count(*) FROM t GROUP BY k HAVING count(*) = 52;",
        path.display()
    );
    let store = Store::in_memory("ageing");
    let run = Run::start(&text, 1, Some(&store));
    for change in 0..CHANGES {
        file.write_all(format!("key {}\n", change % 3).as_bytes()).unwrap();
        run.wait_for_input(KEYS + change + 1);
    }
    run.stop();
    let objects = newest_manifest(&store).unwrap().state;
    assert!(objects.len() < 60 && objects.iter().any(|object| object.path.contains("merged")), "{objects:#?}");
    file.write_all(b"key 0\nkey 1\nkey 2\n").unwrap();
    let run = Run::start(&text, 3, Some(&store));
    run.wait_for_output(&[r#""key 0" 52"#, r#""key 1" 52"#, r#""key 2" 52"#]);
    run.stop();
}
