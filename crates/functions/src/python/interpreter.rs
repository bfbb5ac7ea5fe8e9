//! Chooses the interpreter.

use highwater_core::access;
use highwater_core::error::Result;
use std::path::PathBuf;

/// The environment variable that names the interpreter, where no server does.
const INTERPRETER_ENV: &str = "HIGHWATER_PYTHON";

/// The server's interpreter, or else the one that `HIGHWATER_PYTHON` names, the one beside this program, as in a virtual environment, or
/// `python3` on the path. It is an error if the server does not allow Python.
pub(super) fn interpreter() -> Result<PathBuf> {
    let beside = || Some(std::env::current_exe().ok()?.with_file_name("python3")).filter(|path| path.exists());
    let named = || std::env::var_os(INTERPRETER_ENV).map(PathBuf::from);
    Ok(access::python()?.or_else(named).or_else(beside).unwrap_or_else(|| "python3".into()))
}
