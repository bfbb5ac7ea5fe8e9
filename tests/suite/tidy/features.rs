//! Checks that dev-dependencies do not change Cargo's feature unification, which would compile dependencies twice.

use std::collections::BTreeSet;
use std::process::Command;

/// The packages of the dependency graph with their enabled features. `kinds` is the value of `cargo tree --edges`.
fn resolved_packages(kinds: &str) -> BTreeSet<String> {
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
    let built_twice = &resolved_packages("normal,build") - &resolved_packages("normal,build,dev");
    assert!(
        built_twice.is_empty(),
        "{built_twice:?} and their dependents are built again for the tests: turn on the tests' features in Cargo.toml's [dependencies]"
    );
}
