//! Advice that names a command: to look something up, or to start, stop or remove a pipeline.

use super::super::{COPY, Machine, wait_for};
use super::{Advice, FOLLOWED, listing};
use std::fs;

#[test]
fn advised_commands_show_what_was_asked_for() {
    let files = [
        ("unknown.sql", "SELECT zzqqx(1);"),
        ("taken.sql", "CREATE FUNCTION lower(n BIGINT) RETURNS BIGINT LANGUAGE wasm AS 'f.wasm'; SELECT 1;"),
        ("show.sql", "SHOW TABLES;"),
    ];
    let machine = Machine::new(&files);
    machine.append(1..2);
    fs::write(
        machine.path("p.sql"),
        listing(FOLLOWED) + "SET 'checkpoint_retain' = '1000'; SELECT n + 7000 AS n FROM numbers;",
    )
    .unwrap();
    let first = Advice::new(&machine.follow("status")).command("submit");
    assert_eq!(machine.provoke("status p").command("submit"), first);
    machine.follow(&format!("{} --wait", first.replace("FILE", "p.sql")));
    machine.expect_numbers(&[1]);
    machine.follow("stop p");
    fs::write(
        machine.path("own.sql"),
        format!("SET 'checkpoint_store' = 'own'; {}", COPY.replace("'true'", "'false'")),
    )
    .unwrap();
    machine.follow("run own.sql");

    // The command that fails, the advised one, its file, and a part of what that prints.
    for (mistake, command, file, expected) in [
        ("status zzqqx", "status", "", "stopped"),
        ("rollback p --to 9", "status p", "", "p.sql"),
        ("server node drain zzqqx", "server node ls", "", "ready"),
        ("show rows p SELECT(1)", "status p --why", "", "stopped"),
        ("run own.sql --fall-back-to 999999", "state ls", "own.sql", "checkpoint"),
        ("check unknown.sql", "show functions", "", "tumble"),
        ("show functions zzqqx", "show functions", "", "tumble"),
        ("check taken.sql", "show functions", "", "lower"),
        ("check show.sql", "show tables", "p.sql", "numbers"),
        ("state replay p", "state replay", "", "7001"),
    ] {
        let shown = machine.follow(&machine.provoke(mistake).command(command).replace("FILE", file));
        assert!(shown.contains(expected), "{mistake}: {shown}");
    }
}

#[test]
fn advised_flags_of_commands_name_what_was_meant() {
    let machine = Machine::new(&[]);
    machine.append(0..3);
    let bounded = COPY.replace("'true'", "'false'");
    let second = "CREATE TABLE doubled WITH ('connector' = 'blackhole') AS SELECT 2 * n + 100 AS n FROM numbers;";
    fs::write(
        machine.path("two.sql"),
        format!("SET 'checkpoint_retain' = '100'; SET 'pipeline.name' = 'first'; {bounded} {second}"),
    )
    .unwrap();
    fs::write(machine.path("other.sql"), "SET 'pipeline.name' = 'second'; SELECT 1;").unwrap();
    fs::write(machine.path("exact.sql"), bounded.replace("'out/',", "'exact/', 'delivery' = 'exactly-once',")).unwrap();
    for file in ["two.sql", "other.sql"] {
        machine.follow(&format!("run {file} --set checkpoint_store=own"));
    }

    // The command that fails, the same without its mistake, the advised flag, and a part of what is printed with it.
    let replay = "state replay two.sql --set checkpoint_store=own";
    for (mistake, command, flag, expected) in [
        ("state ls own --pipeline frist", "state ls own", "--pipeline", "checkpoint"),
        ("state ls two.sql", "state ls two.sql", "--set", "checkpoint"),
        (&format!("{replay} --table dubled"), replay, "--table", "104"),
        ("check exact.sql", "check exact.sql", "--set", ""),
    ] {
        let flag = machine.provoke(mistake).flag(flag, 1).replace('…', "own");
        let shown = machine.follow(&format!("{command} {flag}"));
        assert!(shown.contains(expected), "{mistake}: {shown}");
    }

    machine.follow(&format!("{} exact.sql", machine.provoke("check exact.sql").command("submit")));
    fs::write(machine.path("p.sql"), listing(FOLLOWED)).unwrap();
    let scaled = "submit p.sql --wait --scale-after 1m";
    machine.follow(&format!("{scaled} {}", machine.provoke(scaled).flag("--workers", 1)));
    machine.expect_numbers(&[0, 1, 2]);

    machine.follow(
        &machine.provoke("server context use test").command("server context set").replace("URL", &machine.address),
    );
    assert!(machine.follow("status --context test").contains("running"));
}

#[test]
fn advised_starts_resume_with_each_row_once() {
    let machine = Machine::new(&[("out/part-0-0.json", "{\"n\":9}\n")]);
    machine.append(0..2);
    machine.submit("p", COPY, &[]);
    let failed = Advice::of_problem(&machine.cause("p", "failed"));
    fs::remove_dir_all(machine.path("out")).unwrap();
    machine.follow(&failed.command("start"));
    machine.wait_for_copies(2);

    machine.follow("stop p");
    machine.append(2..3);
    machine.follow(&Advice::of_problem(&machine.cause("p", "stopped")).command("start"));
    machine.wait_for_copies(3);

    machine.follow("stop p");
    machine.append(3..4);
    machine.follow(&machine.provoke("show rows p SELECT(1)").command("start"));
    machine.wait_for_copies(4);
}

#[test]
fn advised_drains_release_the_results_that_wait() {
    let timed = "n BIGINT, ts AS to_timestamp_millis(n), WATERMARK FOR ts AS ts) WITH ('connector' = 'file', 'path' = 'in.jsonl'";
    let timed = COPY.replace("n BIGINT) WITH ('connector' = 'file', 'path' = 'in.jsonl'", timed);
    let sessions = "SELECT count(*) - 3 FROM TABLE(SESSION(TABLE numbers, DESCRIPTOR(ts), INTERVAL '1' HOUR)) GROUP BY window_start, window_end";
    let machine = Machine::new(&[]);
    machine.append(0..3);
    machine.submit("p", &timed.replace("SELECT n FROM numbers", sessions), &[]);

    machine.follow(&Advice::of_problem(&machine.cause("p", "window_open")).command("stop"));
    machine.wait_for_copies(1);
}

#[test]
fn advice_for_removing_state_leads_to_a_fresh_start() {
    let machine = Machine::new(&[("in.jsonl", "{\"n\":1}\n")]);
    let begins_anew = |n: u64| {
        fs::write(machine.path("in.jsonl"), format!("{{\"n\":{n}}}\n")).unwrap();
        machine.submit("p", &listing(FOLLOWED), &["--wait"]);
        machine.expect_numbers(&[n]);
    };
    begins_anew(1);
    machine.follow(&machine.provoke("state rm p --all").command("stop"));
    machine.follow("state rm p --all");
    begins_anew(2);

    let removed = Advice::new(&machine.follow("rm p"));
    machine.follow("submit p.sql --wait");
    machine.follow(&removed.command("rm"));
    begins_anew(3);

    fs::write(machine.path("own.sql"), format!("SET 'checkpoint_store' = 'own'; {COPY}")).unwrap();
    machine.append(0..3);
    let mut run = machine.run_by_hand("run own.sql");
    machine.wait_for_copies(4);
    machine.follow(&machine.provoke("state rm own.sql --all").command("stop").replace("FILE", "own.sql"));
    assert!(run.0.wait().unwrap().success());
    machine.follow("state rm own.sql --all");
    assert_ne!(machine.run(&["state", "show", "own.sql"]).0, 0);
}

#[test]
fn advised_explanation_has_the_step_that_passes_nothing() {
    let machine = Machine::new(&[("in.jsonl", "")]);
    machine.submit("p", &COPY.replace("FROM numbers", "FROM numbers WHERE n > 123456"), &["--wait"]);
    let cause = wait_for("cause", || {
        machine.append(0..3);
        machine.live("p")["why"].as_array()?.iter().find(|cause| cause["cause"] == "nothing_passes").cloned()
    });
    let plan = machine.follow(&Advice::of_problem(&cause).command("show plan").replace("FILE", "p.sql"));
    assert!(plan.contains("n > 123456"), "{plan}");
}

#[test]
fn advised_declaration_of_an_inferred_table_gives_the_same_rows() {
    let inferred = "CREATE TABLE t WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json');";
    let query = "SELECT n + 7000 AS n FROM t;";
    let machine = Machine::new(&[("in.jsonl", "{\"n\":1}\n"), ("inferred.sql", &format!("{inferred} {query}"))]);
    let (_, out, said) = machine.run(&["show", "plan", "inferred.sql"]);
    let declaration = machine.follow(&Advice::new(&(out + &said)).command("show tables").replace('…', "inferred.sql"));

    fs::write(machine.path("declared.sql"), format!("{declaration} {query}")).unwrap();
    assert!(declaration.contains("BIGINT") && machine.follow("run declared.sql").contains("7001"), "{declaration}");
}

#[test]
fn advice_for_a_taken_metrics_port_lets_the_pipeline_run() {
    let machine = Machine::new(&[("one.sql", "SELECT 7000 + 1 AS n;")]);
    let taken = machine.address.rsplit(':').next().unwrap();
    let flag = machine.provoke(&format!("run one.sql --metrics-port {taken}")).flag("--metrics-port", 0);
    assert!(machine.follow(&format!("run one.sql {flag} 0")).contains("7001"));
}
