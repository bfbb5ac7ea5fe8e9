//! `tools/test-rustc.sh` fails a build for what `cargo clippy` and `cargo doc` would find. Tried on a crate of one line.

use std::fs;
use std::process::Command;

/// What the build of a library with this `code` and its tests has printed, if it has failed.
fn failure(code: &str) -> Option<String> {
    let folder = tempfile::tempdir().unwrap();
    let manifest = "[package]\nname = 'sample'\nedition = '2021'\n[lib]\npath = 'lib.rs'\n[workspace]\n";
    fs::write(folder.path().join("Cargo.toml"), manifest).unwrap();
    fs::write(folder.path().join("lib.rs"), code).unwrap();
    let output = Command::new(env!("CARGO"))
        .args(["build", "--all-targets"])
        .current_dir(folder.path())
        .env("CARGO_TARGET_DIR", folder.path().join("target"))
        .env("RUSTC_WORKSPACE_WRAPPER", concat!(env!("CARGO_MANIFEST_DIR"), "/tools/test-rustc.sh"))
        .output()
        .unwrap();
    (!output.status.success()).then(|| String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn a_lint_of_code_tests_or_documentation_fails_the_build() {
    assert_eq!(failure("/// Calls [`String::new`].\npub fn f() -> String { String::new() }"), None);
    for (code, lint) in [
        ("pub fn f() -> u8 { return 1; }", "needless_return"),
        ("#[test] fn f() { assert!(\"a\".len() == 0); }", "len_zero"),
        ("/// Calls [`missing`].\npub fn f() {}", "broken_intra_doc_links"),
    ] {
        assert!(failure(code).is_some_and(|printed| printed.contains(lint)), "{code}: {:?}", failure(code));
    }
}
