"""The runner decides whether CI passes, so it is tried on small test programs."""

import json
import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from programs import targets_of
from tiers import Tier, stale_entries, tier_of


def run(source, *arguments):
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        subprocess.run(["rustc", "--test", "-", "-o", folder / "small"], input=source, text=True, check=True)
        artifact = {
            "executable": str(folder / "small"),
            "manifest_path": str(folder / "Cargo.toml"),
            "profile": {"test": True},
            "target": {"name": "small", "kind": ["test"]},
        }
        cargo = folder / "cargo"
        cargo.write_text(f"#!/bin/sh\necho '{json.dumps(artifact)}'\n")
        cargo.chmod(0o755)
        command = [sys.executable, "-B", Path(__file__).with_name("run.py"), "--program", "small", *arguments]
        environment = {**os.environ, "CARGO": str(cargo), "CHROMIUM": str(folder / "missing")}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout + done.stderr


TESTS = """
    #[test] fn plain() {}
    #[test] #[ignore = "needs Chromium"] fn unmet() { panic!() }
    #[test] #[ignore = "not a test"] fn child() { panic!() }
    #[test] #[ignore = "slow"] fn heavy() { panic!("wrong answer") }
"""


class Runner(unittest.TestCase):
    def check(self, outcome, code, *texts):
        self.assertEqual(outcome[0], code, outcome[1])
        for text in texts:
            self.assertIn(text, outcome[1])

    def test_skipped_tests_are_counted_with_advice(self):
        self.check(run(TESTS), 0, "1 passed; 0 failed; 2 ignored", "1 skipped, needs Chromium: apt-get", "1 slow tests: make soak")

    def test_a_failure_fails_the_run_and_is_shown(self):
        self.check(run(TESTS, "--slow"), 1, "1 passed; 1 failed", "wrong answer")

    def test_a_tier_runs_only_its_own_tests_and_names_the_others(self):
        self.check(run(TESTS, "--tier", "test"), 0, "CPU s for 1 test\n", "1 passed; 0 failed; 2 ignored", "a browser: make ci")
        self.check(run(TESTS, "--tier", "ci"), 0, "0 passed; 0 failed; 3 ignored", "1 quick tests: make test")

    def test_a_test_that_is_named_runs_whatever_its_tier(self):
        self.check(run(TESTS, "heavy"), 1, "0 passed; 1 failed", "wrong answer")

    def test_the_list_of_costly_tests_names_tests_and_modules(self):
        costly = ["suite::joins::inner", "suite::sim::", "program::gone"]
        tiers = [tier_of(name, "", costly) for name in ["suite::joins::inner", "suite::joins::inner_twice", "suite::sim::kills"]]
        self.assertEqual(tiers, [Tier.CI, Tier.TEST, Tier.CI])
        self.assertEqual(stale_entries(costly, "suite", ["suite::joins::inner_twice", "suite::sim::kills"]), ["suite::joins::inner"])

    def test_a_name_that_begins_with_its_program_builds_only_that(self):
        self.assertEqual(targets_of(["suite::sql::", "highwater_plan::"]), ["--lib", "--test=suite"])
        self.assertEqual(targets_of(["suite::sql::", "postgres::sink::"]), ["--tests"])

    def test_a_crash_fails_the_run(self):
        self.check(run("#[test] fn crash() { std::process::abort() }"), 1, "killed by signal 6")

    def test_a_filter_that_matches_nothing_is_refused(self):
        self.check(run(TESTS, "palin"), 1, "no test has palin in its name")

    def test_an_unknown_need_is_refused(self):
        self.check(run('#[test] #[ignore = "needs Kafak"] fn misspelled() {}'), 1, "needs 'Kafak'")


if __name__ == "__main__":
    unittest.main()
