//! The whole program over a real server: pipelines/postgres.sql, killed again and again, writes what an undisturbed run writes.

use super::server::Server;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};

const PLACES: [&str; 4] = ["publish.begun", "publish.mid", "publish.flushed", "publish.committed"];

/// The tables of the pipeline. Its customers have short names, of which these are some.
const TABLES: &str = "\
CREATE TABLE revenue (country text PRIMARY KEY, orders bigint, amount bigint); \
CREATE TABLE customers (name text PRIMARY KEY, country text); \
INSERT INTO customers SELECT consonant || vowel, 'land of ' || vowel \
FROM unnest('{n,r,s,t}'::text[]) AS consonant, unnest('{a,e,i,o,u}'::text[]) AS vowel";

/// Runs the pipeline in `folder`, with its table in `database`. It fails as `fail` says.
fn run(server: &Server, database: &str, folder: &Path, fail: Option<&str>) -> Output {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("pipelines/postgres.sql");
    let text = std::fs::read_to_string(file).unwrap();
    // several checkpoints, in the time that one would take otherwise
    let text = text.replace("postgres://localhost:5432/shop", &server.database(database))
        + "SET 'checkpoint_interval' = '1 epochs'; SET 'tick' = '1000 rows';";
    std::fs::write(folder.join("pipeline.sql"), text).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_highwater"));
    command.args(["run", "pipeline.sql", "--no-progress", "--no-restart", "--workers", "2"]).current_dir(folder);
    command.env_remove("HIGHWATER_FAIL").envs(fail.map(|fail| ("HIGHWATER_FAIL", fail)));
    command.stdout(Stdio::null()).output().unwrap()
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_pipeline_that_is_killed_writes_what_an_undisturbed_one_writes() {
    let server = Server::shared();
    let seed = std::env::var("SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or_else(rand::random);
    println!("SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let written = |database: &str, mut fail: Box<dyn FnMut() -> Option<String> + '_>| {
        server.sql(&format!("CREATE DATABASE {database}"));
        let url = server.database(database);
        super::server::sql(&url, TABLES);
        let folder = tempfile::tempdir().unwrap();
        let mut killed = 0;
        loop {
            let output = run(server, database, folder.path(), fail().as_deref());
            match output.status.signal() {
                Some(9) => killed += 1,
                _ => {
                    assert!(output.status.success(), "SEED={seed}: {}", String::from_utf8_lossy(&output.stderr));
                    break;
                }
            }
        }
        (killed, super::server::sql(&url, "SELECT * FROM revenue ORDER BY 1"))
    };
    let (_, expected) = written("calm", Box::new(|| None));
    let orders: i64 = expected.lines().map(|line| line.split('|').nth(1).unwrap().parse::<i64>().unwrap()).sum();
    assert_eq!((expected.lines().count(), orders), (6, 20_000), "{expected}");
    let mut left = 6;
    let fail = || {
        left -= 1;
        (left >= 0).then(|| format!("{}@{}:kill", PLACES[random.random_range(0..4)], random.random_range(1..5)))
    };
    let (killed, found) = written("wild", Box::new(fail));
    assert_eq!(found, expected, "SEED={seed}, after {killed} kills");
    assert!(killed > 1, "SEED={seed}: hardly anything was killed");
}
