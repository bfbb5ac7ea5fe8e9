//! The certificate authorities that connectors trust. The release workflow runs the same script on the archive and the wheel.

use std::process::Command;

#[test]
#[ignore = "needs mount namespaces"]
fn the_authorities_of_the_system_are_trusted_unless_others_are_given() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tools/trust/main.py");
    let output = Command::new("python3").args([script, env!("CARGO_BIN_EXE_highwater")]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
