//! Ordinary mistakes are deployed, write their rows, and are rolled back, while the server is killed at random.
//!
//! After each rollback, every view and keyed target must equal a recomputation of the right version over all input, and every
//! append-only sink must have each row once. The seed chooses the order of the mistakes, the input and the kills.

mod shop;

use super::advice::Advice;
use super::{Machine, PATIENCE, wait_for};
use crate::support::waiting::back_off;
use highwater_testkit::{depth, rotate, seeds};
use nix::sys::signal::Signal;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;
use serde_json::json;
use shop::{Input, Mistake, Shop};
use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

/// The flags with which a careless operator gets past a refusal, in the order in which they are tried.
const CONSENTS: [&str; 3] = ["--from-now", "--allow-dropped-state", "--accept-gap"];

struct Trial {
    machine: Machine,
    shop: Shop,
    random: Pcg64Mcg,
}

/// The moments at which the server may be killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kill {
    Never,
    DuringDeployment,
    WhileWriting,
    DuringRollback,
    AfterRollback,
}

impl Trial {
    fn begin(input: Input, workers: &str, seed: u64) -> Trial {
        let mut trial =
            Trial { machine: Machine::new(&[]), shop: Shop::open(input), random: Pcg64Mcg::seed_from_u64(seed) };
        trial.shop.trade(&mut trial.random);
        trial.machine.submit("shop", &trial.shop.definition(None), &["--workers", workers, "--wait"]);
        trial.expect_right_rows("at first");
        while input == Input::ExpiredTopics && !trial.shop.has_expired() {
            trial.shop.trade_in_bulk(&mut trial.random);
            trial.expect_right_rows("while the first orders expire");
        }
        trial
    }

    /// With `fails_at_once`, the unusual order is the first that the version gets, so it is still on probation.
    fn make_and_undo(&mut self, mistake: Mistake, kill: Kill, fails_at_once: bool) {
        println!("{mistake:?}, with the kill {kill:?}");
        self.deploy(mistake, kill);

        if !fails_at_once {
            self.shop.trade(&mut self.random);
            wait_for("wrong row", || {
                let has_written = self.shop.read_targets().iter().any(|row| mistake.has_written(row));
                (has_written || mistake.can_fail() && self.is_rolled_back()).then_some(())
            });
            self.shop.trade(&mut self.random);
        }
        if mistake.can_fail() {
            self.shop.place_unusual_order();
        }
        if kill == Kill::WhileWriting {
            self.kill_soon();
        }

        let command = if mistake.can_fail() { self.await_failure() } else { Some("rollback shop".to_owned()) };
        if let Some(command) = command {
            // Over a database, the recomputed rows may already have ended the probation.
            assert!(!fails_at_once || self.shop.input == Input::Changes, "a failure on probation needs `{command}`");
            let wait = if kill == Kill::DuringRollback { "" } else { " --wait" };
            println!("{}", self.machine.follow(&format!("{command}{wait}")));
        }
        if kill == Kill::DuringRollback {
            self.kill_soon();
        }
        // New orders would overwrite wrong totals, so the correction must come without them.
        self.expect_right_rows(&format!("after the rollback of {mistake:?}"));

        self.shop.delete_unusual_orders();
        self.shop.trade(&mut self.random);
        if kill == Kill::AfterRollback {
            self.kill_soon();
        }
        self.expect_right_rows(&format!("after the orders that follow {mistake:?}"));
    }

    fn deploy(&mut self, mistake: Mistake, kill: Kill) {
        fs::write(self.machine.path("shop.sql"), self.shop.definition(Some(mistake))).unwrap();
        let mut command = vec!["submit", "shop.sql"];
        command.extend((kill != Kill::DuringDeployment).then_some("--wait"));
        loop {
            let (code, _, said) = self.machine.run(&command);
            // A backfill may already meet the unusual order of an earlier mistake.
            if code == 0 || mistake.can_fail() && said.contains("was rolled back") {
                break;
            }
            let consent = CONSENTS.into_iter().find(|flag| code == 2 && said.contains(flag) && !command.contains(flag));
            command.push(consent.unwrap_or_else(|| panic!("{command:?}: {said}")));
        }
        println!("deployed with {command:?}");

        if kill == Kill::DuringDeployment {
            self.kill_soon();
            wait_for("checkpoint of the new version", || {
                let details = self.machine.get("pipelines/shop");
                let attempt = &details["attempts"][0];
                let has_committed = details["checkpoint"].as_u64() > attempt["after_checkpoint"].as_u64();
                (attempt["version"] == details["version"] && has_committed).then_some(())
            });
        }
    }

    fn is_rolled_back(&self) -> bool {
        self.machine.http("GET /api/v1/pipelines/shop/definition", &[], "").body == self.shop.definition(None)
    }

    /// Waits until the unusual order has ended the version. Returns the advised command, unless the server has rolled back by itself.
    fn await_failure(&self) -> Option<String> {
        wait_for("failure", || {
            let details = self.machine.get("pipelines/shop");
            if self.is_rolled_back() {
                println!("the server has rolled back");
                return Some(None);
            }
            (details["status"] == "failed").then(|| Some(Advice::of_problem(&details["error"]).command("rollback")))
        })
    }

    fn kill_soon(&mut self) {
        std::thread::sleep(Duration::from_millis(self.random.random_range(0..2000)));
        self.machine.end(Signal::SIGKILL);
        self.machine.start();
    }

    /// The rows of both views, or none while the pipeline does not answer.
    fn read_views(&self) -> Vec<String> {
        let sql = "SELECT concat_ws(' ', 'spent', customer, cents) FROM spent
                   UNION ALL SELECT concat_ws(' ', 'by_region', region, cents) FROM by_region";
        let answer = self.machine.post("/pipelines/shop/query", &[], &json!({ "sql": sql })).json();
        let rows = answer["rows"].as_array().into_iter().flatten();
        rows.map(|row| row[0].as_str().unwrap().to_owned()).collect()
    }

    fn expect_right_rows(&self, when: &str) {
        let start = Instant::now();
        loop {
            let wrong = differences([self.shop.read_targets(), self.read_views()].concat(), self.shop.recompute());
            if wrong.is_empty() {
                return;
            }
            let has_failed = self.machine.get("pipelines/shop")["status"] == "failed";
            assert!(
                !has_failed && start.elapsed() < PATIENCE,
                "{when}, these rows are surplus (+) or missing (-): {wrong:#?}\n{}\n{}",
                self.machine.ask(&["status", "shop"]),
                self.machine.ask(&["logs", "shop"])
            );
            back_off(start);
        }
    }

    /// A stop publishes all that is left, so no surplus row can come after the last comparison.
    fn end(self) {
        let views = self.read_views();
        self.machine.ask(&["stop", "shop"]);
        assert_eq!(differences([self.shop.read_targets(), views].concat(), self.shop.recompute()), [""; 0]);
    }
}

fn differences(found: Vec<String>, expected: Vec<String>) -> Vec<String> {
    let mut surplus = BTreeMap::<String, i32>::new();
    for (rows, sign) in [(found, 1), (expected, -1)] {
        rows.into_iter().for_each(|row| *surplus.entry(row).or_default() += sign);
    }
    surplus.into_iter().filter(|(_, count)| *count != 0).map(|(row, count)| format!("{count:+} {row}")).collect()
}

fn check(input: Input) {
    for seed in seeds(6) {
        for workers in rotate(input as usize, ["2", "1"]) {
            let mut trial = Trial::begin(input, workers, seed);
            for _ in 0..depth(1, 2) {
                let mut mistakes = Mistake::ALL;
                let mut kills = [
                    Kill::Never,
                    Kill::DuringDeployment,
                    Kill::WhileWriting,
                    Kill::DuringRollback,
                    Kill::AfterRollback,
                ];
                mistakes.shuffle(&mut trial.random);
                kills.shuffle(&mut trial.random);
                let first_to_fail = mistakes.into_iter().find(|mistake| mistake.can_fail());
                for (mistake, kill) in mistakes.into_iter().zip(kills) {
                    trial.make_and_undo(mistake, kill, first_to_fail == Some(mistake));
                }
            }
            trial.end();
        }
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn mistakes_over_topics_leave_no_trace() {
    check(Input::Topics);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn mistakes_over_topics_whose_first_records_have_expired_leave_no_trace() {
    check(Input::ExpiredTopics);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn mistakes_over_database_changes_leave_no_trace() {
    check(Input::Changes);
}
