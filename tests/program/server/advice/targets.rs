//! Advice about the contents of keyed targets in PostgreSQL.

use super::super::{Machine, wait_for};
use super::{Advice, FOLLOWED, database};
use crate::support::postgres::sql;
use std::fs;

/// A table, and a definition `p.sql` that writes the numbers 1 and 2 into it, each with a multiple.
struct Target {
    machine: Machine,
    url: String,
}

impl Target {
    fn new() -> Target {
        let url = database("CREATE TABLE t (n int8 UNIQUE NOT NULL, m int8 UNIQUE NOT NULL CHECK (m < 400))");
        let target = Target { machine: Machine::new(&[]), url };
        target.machine.append(1..3);
        target.define("n", "n, 10 * n");
        target
    }

    fn fill() -> Target {
        let target = Target::new();
        target.machine.follow("submit p.sql --wait");
        target.expect_rows("1|10 2|20");
        target
    }

    fn define(&self, key: &str, columns: &str) {
        let definition = format!(
            "SET 'checkpoint_interval' = '100 ms';
             CREATE TABLE numbers (n BIGINT) WITH ({FOLLOWED});
             CREATE TABLE t (n BIGINT, m BIGINT, PRIMARY KEY ({key}) NOT ENFORCED)
             WITH ('connector' = 'postgres', 'url' = '{}', 'table-name' = 't');
             INSERT INTO t SELECT {columns} FROM numbers;",
            self.url
        );
        fs::write(self.machine.path("p.sql"), definition).unwrap();
    }

    /// Runs a command line that succeeds, and returns its notes and warnings.
    fn note_of(&self, line: &str) -> Advice {
        let (code, _, said) = self.machine.run(&Vec::from_iter(line.split(' ')));
        assert_eq!(code, 0, "{line}: {said}");
        Advice::new(&said)
    }

    fn expect_rows(&self, rows: &str) {
        wait_for(rows, || (sql(&self.url, "TABLE t ORDER BY n").replace('\n', " ") == rows).then_some(()));
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn advice_for_an_emptied_target_refills_it() {
    let target = Target::fill();
    sql(&target.url, "TRUNCATE t");
    let of_command = target.note_of("submit p.sql --recompute --wait");
    let of_log = Advice::new(&target.machine.follow("logs p"));
    target.machine.follow(&of_command.command("repair").replace("TABLE", "t"));
    target.expect_rows("1|10 2|20");

    sql(&target.url, "TRUNCATE t");
    target.machine.follow(&format!("submit p.sql --wait {}", of_log.flag("--refill", 1).replace("TABLE", "t")));
    target.expect_rows("1|10 2|20");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn advice_for_a_target_with_the_rows_of_an_earlier_key_refills_it() {
    let target = Target::fill();
    target.define("m", "n + 5, 100 * n");
    target.machine.follow("submit p.sql --wait --from-now");

    target.machine.follow(&format!("submit p.sql --wait {}", target.note_of("status").flag("--refill", 1)));
    target.expect_rows("6|100 7|200");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn advice_for_a_rollback_of_a_changed_key_refills_the_target() {
    let Target { machine, url } = &Target::new();
    let submit = |declared: &str, key: &str, values: &str, flags: &str| {
        let definition = format!(
            "SET 'checkpoint_interval' = '100 ms'; SET 'unbounded_state' = 'true';
             CREATE TABLE numbers (n BIGINT) WITH ({FOLLOWED});
             CREATE TABLE sums ({declared}, total BIGINT, PRIMARY KEY ({key}) NOT ENFORCED)
             WITH ('connector' = 'postgres', 'url' = '{url}', 'table-name' = 'sums', 'sink.auto-create' = 'true');
             INSERT INTO sums SELECT {values}, sum(n) FROM numbers GROUP BY {values};"
        );
        fs::write(machine.path("p.sql"), definition).unwrap();
        machine.follow(&format!("submit p.sql --wait{flags}"));
    };
    let expect_rows = |rows: &str| {
        wait_for(rows, || {
            (sql(url, "SELECT a, total FROM sums ORDER BY total").replace('\n', " ") == rows).then_some(())
        })
    };
    submit("a BIGINT", "a", "n / 10", "");
    expect_rows("0|3");
    submit("a BIGINT, b BIGINT", "a, b", "n / 10, n % 10", " --refill sums");
    expect_rows("0|1 0|2");

    let flag = machine.provoke("rollback p --wait").flag("--refill", 1);
    machine.follow(&format!("rollback p --wait {flag}"));
    expect_rows("0|3");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn advice_for_a_refill_whose_input_is_gone_writes_the_rows_that_are_left() {
    let target = Target::fill();
    let machine = &target.machine;
    machine.follow("stop p");
    machine.append_text("new.jsonl", "{\"n\":7}\n");
    fs::rename(machine.path("new.jsonl"), machine.path("in.jsonl")).unwrap();

    let refill = "submit p.sql --wait --refill t";
    let advice = machine.provoke(refill);
    assert!(advice.0.contains("refills"), "{advice:?}");
    target.expect_rows("1|10 2|20");
    machine.follow(&format!("{refill} {}", advice.flag("--accept-gap", 0)));
    target.expect_rows("7|70");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn advice_for_a_refused_row_without_a_server_undoes_the_change() {
    let target = Target::new();
    let machine = &target.machine;
    let (run, stop) = ("run p.sql --set checkpoint_store=own", "stop p.sql --set checkpoint_store=own");
    for (columns, rows) in [("n, 10 * n", "1|10 2|20 3|30"), ("n, 99 * n", "1|99 2|198 3|297 4|396")] {
        let next = rows.split(' ').count() as u64;
        machine.append(next..next + 1);
        target.define("n", columns);
        let _run = machine.run_by_hand(run);
        target.expect_rows(rows);
        machine.follow(stop);
    }
    machine.append(5..6);
    machine.provoke(&format!("{run} --no-restart"));

    target.define("n", "n, 10 * n");
    let _run = machine.run_by_hand(run);
    target.expect_rows("1|10 2|20 3|30 4|40 5|50");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_row_that_is_refused_right_after_a_change_is_computed_again_by_the_former_definition() {
    let target = Target::new();
    let machine = &target.machine;
    let run = "run p.sql --set checkpoint_store=own";
    machine.append(3..4);
    target.define("n", "n, 10 * n");
    let first = machine.run_by_hand(run);
    target.expect_rows("1|10 2|20 3|30");
    machine.follow("stop p.sql --set checkpoint_store=own");
    drop(first);

    machine.append(4..6);
    target.define("n", "n, 99 * n");
    machine.provoke(&format!("{run} --no-restart"));
    target.define("n", "n, 10 * n");
    let _run = machine.run_by_hand(run);
    target.expect_rows("1|10 2|20 3|30 4|40 5|50");
}
