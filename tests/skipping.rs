//! `tools/cargo-test.sh` runs the tests whose needs are met and reports the others as skipped. Tried on a crate of a few lines.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

const TESTS: &str = r#"
//! ```
//! assert!(true);
//! ```

#[test] fn plain() {}
#[test] #[ignore = "needs kcat"] fn read() {}
#[test] #[ignore = "needs kcat"] #[should_panic] fn read_badly() { panic!() }
#[test] #[ignore = "needs kcat and psql"] fn both() {}
#[test] fn both_mocked() {}
#[test] #[ignore = "slow, needs kcat"] fn heavy() {}
#[test] #[ignore = "not a test"] fn child() { panic!() }
"#;

/// A crate with these tests, on a machine that has neither kcat nor psql.
struct Machine(tempfile::TempDir);

impl Machine {
    fn new(tests: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let manifest = "[package]\nname = 'sample'\nedition = '2021'\n[lib]\npath = 'lib.rs'\n[workspace]\n";
        fs::write(folder.path().join("Cargo.toml"), manifest).unwrap();
        fs::write(folder.path().join("lib.rs"), tests).unwrap();
        let bin = folder.path().join("bin");
        fs::create_dir(&bin).unwrap();
        let path = std::env::var_os("PATH").unwrap();
        for program in std::env::split_paths(&path).flat_map(fs::read_dir).flatten().flatten() {
            let name = program.file_name();
            if name != "kcat" && name != "psql" && !bin.join(&name).is_symlink() {
                symlink(program.path(), bin.join(name)).unwrap();
            }
        }
        Machine(folder)
    }

    fn install(&self, program: &str) {
        let bin = self.0.path().join("bin");
        symlink(bin.join("true"), bin.join(program)).unwrap();
    }

    /// Whether the script succeeded, and its sorted lines about single tests and about skipped ones.
    fn run(&self, arguments: &[&str]) -> (bool, Vec<String>) {
        let output = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tools/cargo-test.sh"))
            .args(arguments)
            .current_dir(self.0.path())
            .env("PATH", self.0.path().join("bin"))
            .env("CARGO", env!("CARGO"))
            .env_remove("RUSTC_WORKSPACE_WRAPPER")
            .env("CARGO_TARGET_DIR", self.0.path().join("target"))
            .output()
            .unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        println!("{printed}");
        let is_verdict = |line: &&str| line.contains(" ... ") || line.starts_with("--  ") || line.starts_with("tools/");
        let mut lines: Vec<String> = printed.lines().filter(is_verdict).map(str::to_owned).collect();
        lines.sort();
        (output.status.success(), lines)
    }

    #[track_caller]
    fn check(&self, arguments: &[&str], expected: &[&str]) {
        let (passed, lines) = self.run(arguments);
        assert_eq!(lines, expected);
        assert!(passed);
    }
}

#[test]
fn a_test_runs_if_its_needs_are_met_and_is_counted_as_skipped_otherwise() {
    let machine = Machine::new(TESTS);
    machine.check(
        &[],
        &[
            "--  1 skipped, slow: make test-connectors",
            "--  3 skipped, needs kcat: apt-get install -y kcat",
            "test both ... skipped, needs kcat and psql",
            "test both_mocked ... ok",
            "test heavy ... skipped, slow, needs kcat",
            "test lib.rs - (line 2) ... ok",
            "test plain ... ok",
            "test read ... skipped, needs kcat",
            "test read_badly ... skipped, needs kcat",
        ],
    );
    machine.install("kcat");
    machine.check(
        &["--slow", "--lib"],
        &[
            "--  1 skipped, needs psql: apt-get install -y postgresql-client",
            "test both ... skipped, needs kcat and psql",
            "test both_mocked ... ok",
            "test heavy ... ok",
            "test plain ... ok",
            "test read ... ok",
            "test read_badly - should panic ... ok",
        ],
    );
    machine.check(&["--lib", "--", "rea", "pla", "--skip", "bad"], &["test plain ... ok", "test read ... ok"]);
}

#[test]
fn a_failing_test_and_an_unknown_need_fail_the_run() {
    let machine = Machine::new(
        r#"#[test] #[ignore = "needs kcat"] fn broken() { panic!() }
           #[test] #[ignore = "needs Kafak"] fn misspelled() {}"#,
    );
    machine.install("kcat");
    assert_eq!(machine.run(&["--lib", "broken"]), (false, vec!["test broken ... FAILED".to_owned()]));
    let unknown = "tools/cargo-test.sh: a test needs 'Kafak', which the function remedy does not know";
    assert_eq!(machine.run(&["--lib", "misspelled"]), (false, vec![unknown.to_owned()]));
}
