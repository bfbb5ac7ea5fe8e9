//! The program and the tests share one build of each dependency.

use std::collections::BTreeSet;
use std::process::Command;

/// Each package that the given kinds of dependencies lead to, with its features.
fn packages(kinds: &str) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--frozen", "--prefix=none", "--format={p} [{f}]", "--edges", kinds])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn the_dependencies_of_tests_turn_on_no_feature_that_the_program_lacks() {
    let built_twice = &packages("normal,build") - &packages("normal,build,dev");
    assert!(
        built_twice.is_empty(),
        "{built_twice:?} and their dependents are built again for the tests: turn on the tests' features in Cargo.toml's [dependencies]"
    );
}
