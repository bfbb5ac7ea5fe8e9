//! Plans and previews definitions in a child process, so that a panic or a huge plan ends that process and not the server.

use super::preview::{Preview, PreviewLimits};
use super::upgrade::DryRun;
use crate::attempt::child::{ChildEnvironment, ExitReport};
use crate::node::{Server, program, settings};
use highwater_core::access::Policy;
use highwater_core::error::{Error, Result};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

/// Timeout of the child process, beyond the time for which a preview reads.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A definition with everything that its plan depends on.
pub(crate) struct Draft {
    pub text: String,
    /// Name of its file, without a folder.
    pub file: String,
    /// Base folder for paths of functions and included definitions.
    pub folder: PathBuf,
    /// Base folder for relative paths of tables.
    pub directory: PathBuf,
    pub settings: BTreeMap<String, String>,
}

/// Metadata of a definition, from the process that planned it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Inspection {
    /// The name that the definition gives its pipeline.
    pub name: Option<String>,
    /// Location of the checkpoint store.
    pub store: Option<String>,
    /// Tables whose bad rows may be left out.
    pub tolerant: Vec<String>,
    /// True if the definition uses the development broker.
    pub embedded_broker: bool,
    /// True if the definition refers to no local files.
    #[serde(rename = "anywhere")]
    pub portable: bool,
    /// The plan as EXPLAIN prints it.
    pub explain: String,
}

/// Refuses a text that cannot be an argument of a process.
pub(crate) fn expect_argument(text: &str) -> Result<()> {
    match text.contains('\0') {
        true => Err(Error::invalid(format!("{text:?} has a NUL character"))),
        false => Ok(()),
    }
}

impl Server {
    /// Plans `draft`.
    pub(crate) fn inspect(&self, draft: &Draft) -> Result<Inspection> {
        let _span = tracing::debug_span!("plan", file = draft.file).entered();
        self.run_child(draft, &["inspect"], None, TIMEOUT)
    }

    /// Compares `draft`, whose settings name pipeline and store, with `savepoint` or else the newest checkpoint.
    pub(crate) fn compare(&self, draft: &Draft, savepoint: Option<&str>) -> Result<DryRun> {
        let option = savepoint.map(|place| format!("--from-savepoint={place}"));
        self.run_child(draft, &["compare"].into_iter().chain(option.as_deref()).collect::<Vec<_>>(), None, TIMEOUT)
    }

    /// Runs `draft` on its live input within `limits`, without writing anything.
    pub(crate) fn preview(&self, draft: &Draft, limits: PreviewLimits) -> Result<Preview> {
        let broker = self.inspect(draft)?.embedded_broker.then(|| self.embedded_broker()).transpose()?;
        let (seconds, rows) = (limits.seconds.to_string(), limits.rows.to_string());
        let arguments = ["preview", "--seconds", &seconds, "--rows", &rows];
        self.run_child(draft, &arguments, broker.as_deref(), TIMEOUT + Duration::from_secs(limits.seconds))
    }

    /// Runs this program with `arguments` on `draft`, and returns the JSON that it prints, or its error.
    fn run_child<T: DeserializeOwned>(
        &self,
        draft: &Draft,
        arguments: &[&str],
        broker: Option<&str>,
        timeout: Duration,
    ) -> Result<T> {
        let given = draft.settings.iter().flat_map(|(name, value)| [name, value]);
        given.chain([&draft.file]).try_for_each(|text| expect_argument(text))?;
        let cannot = |error: std::io::Error| match error.kind() {
            std::io::ErrorKind::ArgumentListTooLong => {
                Error::invalid("the settings are too long").help("put them into the definition")
            }
            _ => Error::unavailable(format!("the definition cannot be planned: {error}")),
        };
        let notes = tempfile::tempdir().map_err(cannot)?;
        // in a folder of its own, because the definition may have any name
        let (folder, output) = (notes.path().join("definition"), notes.path().join("answer"));
        let path = folder.join(&draft.file);
        fs::create_dir(&folder).and_then(|()| fs::write(&path, &draft.text)).map_err(cannot)?;
        let mut command = program()?;
        command
            .args(arguments)
            .arg(&path)
            .args(["--default-store", &self.places.store])
            .args(settings(&draft.settings));
        command.current_dir(&draft.directory).stdin(Stdio::null()).stderr(Stdio::null());
        // planning reads input, too, if a table declares no columns
        let policy = Policy { read_only: true, ..self.places.policy.clone() };
        ChildEnvironment {
            notes: notes.path().to_owned(),
            folder: Some(&draft.folder),
            broker,
            policy: Some(&policy),
            ..ChildEnvironment::default()
        }
        .apply_to(&mut command)?;
        let mut child = command.stdout(File::create(&output).map_err(cannot)?).spawn().map_err(cannot)?;
        let started = self.clock.monotonic();
        let status = loop {
            match child.try_wait().map_err(cannot)? {
                Some(status) => break status,
                None if self.clock.monotonic().saturating_sub(started) > timeout => {
                    let _ = child.kill();
                    let _ = child.wait();
                    let waited = humantime::format_duration(timeout);
                    return Err(Error::invalid(format!("planning the definition took more than {waited}"))
                        .help("do its brokers and services answer? `highwater run FILE` shows what it waits for"));
                }
                None => self.clock.sleep(POLL_INTERVAL),
            }
        };
        if !status.success() {
            let crashed = || Error::invalid(format!("the process that plans the definition crashed: {status}"));
            let problem = ExitReport::take(notes.path()).error;
            return Err(problem.map_or_else(crashed, |problem| {
                problem.renamed(&path.display().to_string(), &draft.file).into_error()
            }));
        }
        serde_json::from_slice(&fs::read(&output).map_err(cannot)?)
            .map_err(|error| Error::internal(format!("`highwater {}` gives no answer: {error}", arguments[0])))
    }
}
