//! `highwater state` for a pipeline of a server, which reads its store in place of this process.

use super::{Command, RmArguments, ShowArguments};
use crate::cli::remote::client::Client;
use crate::cli::{print_data, print_line};
use highwater_core::error::Result;
use highwater_server::definition::stored_state::Removed;
use serde_json::json;

/// Runs `command` for the pipeline called `name`.
pub(super) fn run(command: &Command, client: &Client, name: &str, as_json: bool) -> Result<()> {
    let mut query = vec![("json", as_json.to_string())];
    match command {
        Command::Ls(_) => {}
        Command::Show(ShowArguments { checkpoint, savepoint, .. }) => {
            query.push(("show", true.to_string()));
            query.extend(checkpoint.map(|epoch| ("checkpoint", epoch.to_string())));
            query.extend(savepoint.clone().map(|savepoint| ("savepoint", savepoint)));
        }
        Command::Rm(RmArguments { savepoint, .. }) => return remove(client, name, savepoint.as_deref(), as_json),
    }
    let text = client.text(&["pipelines", name, "state"], &query)?;
    if as_json { print_data(text.trim_end()) } else { print_line(text.trim_end()) }
}

/// Removes `savepoint`, or else all state.
fn remove(client: &Client, name: &str, savepoint: Option<&str>, as_json: bool) -> Result<()> {
    let path = savepoint
        .map_or(vec!["pipelines", name, "state"], |savepoint| vec!["pipelines", name, "savepoints", savepoint]);
    let Removed { removed } = client.delete(&path)?;
    match (as_json, savepoint) {
        (true, Some(savepoint)) => print_data(json!({ "removed": savepoint })),
        (true, None) => print_data(json!({ "removed": removed })),
        (false, _) => removed.iter().try_for_each(|what| print_line(format!("{what} is removed"))),
    }
}
