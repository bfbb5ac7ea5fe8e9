//! `--log`: the directives that choose which lines are logged.

use super::DEFAULT_LOG;

/// The filter directives for `wanted`. A level without a target sets only the log of this program: at `debug` the lines of libraries would
/// bury its own.
pub(super) fn directives(wanted: &str) -> String {
    // a program built on this library is logged at the same level
    let program = std::env::current_exe().ok().and_then(|path| Some(path.file_stem()?.to_str()?.replace('-', "_")));
    let program = program.filter(|name| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'));
    let program = program.as_deref().unwrap_or("highwater");
    let own = |directive: &str| match directive.trim().to_lowercase().as_str() {
        level @ ("debug" | "trace") => format!("{DEFAULT_LOG},highwater={level},{program}={level}"),
        _ => directive.to_owned(),
    };
    // Cassandra's driver logs each connection at INFO
    let is_verbose =
        wanted.split(',').any(|level| ["info", "debug", "trace"].contains(&level.trim().to_lowercase().as_str()));
    let quiet = (is_verbose && !wanted.contains("scylla")).then(|| "scylla=warn".to_owned());
    wanted.split(',').map(own).chain(quiet).collect::<Vec<_>>().join(",")
}
