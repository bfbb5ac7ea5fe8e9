//! What each release has stored still opens. README.md describes the folders.

pub mod archive;
pub mod formats;
mod stores;

/// The program under test. `make release` names the installed one in `HIGHWATER_PROGRAM`.
fn program() -> std::ffi::OsString {
    std::env::var_os("HIGHWATER_PROGRAM").unwrap_or_else(|| env!("CARGO_BIN_EXE_highwater").into())
}
