//! Finds out whether a pipeline's Python can run before its first row does: checks its requirements, and loads its code.
//!
//! A plan hides its functions and connectors behind closures and traits, so they register here while they are planned. The references
//! are weak: code that no living plan uses is not loaded.

use super::interpreter::interpreter;
use highwater_core::bundle;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::text;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, Weak};

const REQUIREMENTS_CHECK: &str = include_str!("worker/requirements.py");

/// The exit code of that script if a requirement is not met.
const UNMET: i32 = 3;

/// The depth at which requirements files are taken to include each other.
const INCLUDE_DEPTH_MAX: usize = 16;

static REGISTERED: Mutex<Vec<Weak<dyn Preload>>> = Mutex::new(Vec::new());

/// A part of a plan that has code in Python.
pub trait Preload: Send + Sync {
    /// Loads the code, and checks that it fits its declaration. It reads and writes no rows.
    fn preload(&self) -> Result<()>;
}

/// Makes `code` known to [`load_all`] for as long as it lives.
pub fn register<T: Preload + 'static>(code: &Arc<T>) {
    let weak: Weak<T> = Arc::downgrade(code);
    let mut registered = lock(&REGISTERED);
    registered.retain(|known| known.strong_count() > 0);
    registered.push(weak);
}

/// True if a plan of this process has code in Python.
pub fn has_code() -> bool {
    lock(&REGISTERED).iter().any(|code| code.strong_count() > 0)
}

/// Loads the code of all plans of this process.
///
/// # Errors
/// The first that the code raises.
pub fn load_all() -> Result<()> {
    let living: Vec<_> = lock(&REGISTERED).iter().filter_map(Weak::upgrade).collect();
    living.iter().try_for_each(|code| code.preload())
}

/// Compares the interpreter's packages with `file`, a requirements file or `pyproject.toml` of a definition in `folder`.
///
/// # Errors
/// `Invalid`, with all requirements that are not met.
pub fn check_requirements(file: &str, folder: &Path) -> Result<()> {
    let interpreter = interpreter()?;
    let python = interpreter.display();
    let folder = bundle::project_folder(folder).ok_or_else(|| {
        Error::invalid(format!("this version has no project, so it lacks the requirements in '{file}'"))
            .help("send it with `highwater submit`")
    })?;
    let listed = with_included(&folder.join(file), INCLUDE_DEPTH_MAX)
        .map_err(|error| error.within(format!("the requirements in '{file}' cannot be checked")))?;

    let mut command = Command::new(&interpreter);
    command.args(["-c", REQUIREMENTS_CHECK, file]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let output = command.spawn().and_then(|mut child| {
        // If the script has failed before it reads, its own message says more.
        let _ = child.stdin.take().expect("it is piped").write_all(listed.as_bytes());
        child.wait_with_output()
    });
    let output = output.map_err(|error| {
        Error::invalid(format!("Python cannot be started as '{python}': {error}"))
            .help("name an interpreter in HIGHWATER_PYTHON, or in a server's --python")
    })?;
    let printed = String::from_utf8_lossy(&output.stderr);
    let reason = printed.lines().next_back().unwrap_or_default();
    match output.status.code() {
        Some(0) => Ok(()),
        Some(UNMET) => Err(Error::invalid(format!("{python} does not meet the requirements in '{file}': {reason}"))
            .help("install them for this interpreter on every node, or change the requirements")),
        _ => Err(Error::invalid(format!("the requirements in '{file}' cannot be checked: {reason}"))
            .help("'python.requirements' names a requirements file or a pyproject.toml, relative to the definition")),
    }
}

/// The text of `file`, with each line `-r OTHER` replaced by the text of that file.
fn with_included(file: &Path, depth_left: usize) -> Result<String> {
    let depth_left = depth_left.checked_sub(1).ok_or_else(|| Error::invalid("the files include each other"))?;
    let expand = |line: &str| {
        let code = line.split(" #").next().unwrap_or_default().trim();
        let Some(other) = code.strip_prefix("--requirement").or_else(|| code.strip_prefix("-r")) else {
            return Ok(format!("{line}\n"));
        };
        let folder = file.parent().unwrap_or(file);
        with_included(&folder.join(other.trim_start_matches([' ', '\t', '='])), depth_left)
    };
    text::read(file)?.lines().map(expand).collect()
}
