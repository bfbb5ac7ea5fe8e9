//! `--log`: the directives that choose which lines are logged.

use super::DEFAULT_LOG;

/// The targets of moved modules that log, before and after the move. Both follow `highwater`. A row also covers the modules below it.
type Moves = &'static [(&'static str, &'static str)];

/// From the releases that were one crate to 0.4.0.
const MOVED_BEFORE_0_4: Moves = &[
    ("::bench", "_bench"),
    ("::broker", "_broker"),
    ("::checkpoint", "_checkpoint"),
    ("::cli::metrics", "::cli::local::run::metrics"),
    ("::cli::network", "::cli::server::network"),
    ("::cli::progress", "::cli::local::run::progress"),
    ("::cli::replay", "::cli::local::replay"),
    ("::cli::run", "::cli::local::run"),
    ("::cli::stop", "::cli::local::stop"),
    ("::cli::supervise", "::cli::local::run::supervisor"),
    ("::cli::supervised", "::cli::local::run::child_process"),
    ("::cluster", "_server"),
    ("::cluster::admin_socket", "_server::attempt::admin_socket"),
    ("::cluster::audit", "_server::model::audit"),
    ("::cluster::child", "_server::attempt::child"),
    ("::cluster::connections", "_server::api::connections"),
    ("::cluster::ending", "_server::attempt::ending"),
    ("::cluster::inspect", "_server::definition::inspect"),
    ("::cluster::log", "_server::cluster::log"),
    ("::cluster::peers", "_server::cluster::peers"),
    ("::cluster::postgres", "_pgwire"),
    ("::cluster::process", "_server::attempt::process"),
    ("::cluster::restarts", "_server::attempt::restarts"),
    ("::cluster::supervisor", "_server::attempt::supervisor"),
    ("::cluster::transactions", "_server::diagnosis::transactions"),
    ("::connector", "_connector"),
    ("::connector::cdc", "_databases::cdc"),
    ("::connector::delta", "_files::delta"),
    ("::connector::file", "_files::file"),
    ("::connector::http", "_builtin::http"),
    ("::connector::kafka", "_kafka"),
    ("::connector::mysql", "_databases::mysql"),
    ("::connector::postgres", "_databases::postgres"),
    ("::connector::postgres::publish", "_databases::database::publish"),
    ("::connector::redis", "_databases::redis"),
    ("::connector::storage", "_files::storage"),
    ("::format", "_format"),
    ("::runtime", "_runtime"),
    ("::runtime::begin", "_runtime::checkpointing::startup"),
    ("::runtime::committer", "_runtime::checkpointing::committer"),
    ("::runtime::discovery", "_runtime::source::discovery"),
    ("::runtime::follow", "_runtime::source::follow"),
    ("::runtime::memory", "_runtime::process::memory"),
    ("::runtime::metronome", "_runtime::epochs::metronome"),
    ("::runtime::publisher", "_runtime::sink::publisher"),
    ("::runtime::snapshots", "_runtime::source::snapshots"),
    ("::runtime::upgrade", "_runtime::checkpointing::upgrade"),
    ("::tls", "_core::tls"),
];

/// From 0.4.0 to now.
const MOVED_SINCE_0_4: Moves = &[
    ("_runtime::backfill::decision", "_start::backfill::decision"),
    ("_runtime::checkpointing::changed_schemas", "_start::changed_schemas"),
    ("_runtime::checkpointing::committer", "_runtime::coordinator::committer"),
    ("_runtime::checkpointing::restore", "_runtime::state::restore"),
    ("_runtime::checkpointing::startup", "_runtime::startup"),
    ("_runtime::checkpointing::unpublished", "_runtime::sink::unpublished"),
    ("_runtime::checkpointing::upgrade", "_start::comparison"),
    ("_runtime::epochs::metronome", "_runtime::coordinator::metronome"),
    ("_runtime::epochs::processing_time", "_runtime::coordinator::processing_time"),
    ("_runtime::handover::recorder", "_runtime::context::recorder"),
    ("_runtime::mesh", "_mesh"),
    ("_runtime::sink::jobs", "_runtime::sink::publisher::driver"),
    ("_runtime::spill::operator_state", "_runtime::state::operator_state"),
    ("_runtime::views::view_writer", "_runtime::materialized::view_writer"),
    ("_server::attempt::admin_socket", "_server::admin_socket"),
    ("_server::attempt::child", "_server::child"),
    ("_server::attempt::restarts", "_server::restarts"),
    ("_server::cluster::peers", "_server::node::peers"),
    ("_server::cluster::scaling::leader", "_server::monitor::autoscale"),
    ("_server::model::audit", "_server::node::audit"),
];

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
    let directives =
        [MOVED_BEFORE_0_4, MOVED_SINCE_0_4].into_iter().fold(wanted.split(',').map(own).collect(), add_moved);
    directives.into_iter().chain(quiet).collect::<Vec<_>>().join(",")
}

/// Adds directives for the modules that `directives` selected before the `moves`.
fn add_moved(directives: Vec<String>, moves: Moves) -> Vec<String> {
    let ours = directives.iter().filter_map(|directive| directive.trim().strip_prefix("highwater"));
    let mut former: Vec<(&str, &str)> =
        ours.map(|directive| directive.split_at(directive.find(['=', '[']).unwrap_or(directive.len()))).collect();
    // The last directive for a target wins, so the most specific ones go last, and after them those that the user has written.
    former.sort_by_key(|(target, _)| target.len());

    let mut moved = Vec::new();
    for (target, level) in former {
        moved.extend(new_target(target, moves).map(|new| format!("highwater{new}{level}")));
        // A target is a prefix, and some modules may have moved out from under it.
        let departed = moves.iter().filter(|(old, new)| old.starts_with(target) && !new.starts_with(target));
        moved.extend(departed.map(|(_, new)| format!("highwater{new}{level}")));
    }
    [moved, directives].concat()
}

/// The new name of `target`, if it or a module around it has moved.
fn new_target(target: &str, moves: Moves) -> Option<String> {
    let (old, new) = moves.iter().filter(|(old, _)| target.starts_with(old)).max_by_key(|(old, _)| old.len())?;
    Some(format!("{new}{}", &target[old.len()..]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    /// The most verbose level that `--log wanted` shows of the module `highwater{target}`.
    fn level(wanted: &str, target: &str) -> Option<Level> {
        let filter: Targets = directives(wanted).parse().unwrap();
        let levels = [Level::DEBUG, Level::INFO, Level::WARN, Level::ERROR];
        levels.into_iter().find(|level| filter.would_enable(&format!("highwater{target}"), level))
    }

    #[test]
    fn targets_of_earlier_releases_select_the_same_modules() {
        let wanted = "warn,highwater::connector::kafka=error,highwater::connector=debug,highwater::cluster::peers=info";
        assert_eq!(level(wanted, "_databases::postgres::slot"), Some(Level::DEBUG));
        assert_eq!(level(wanted, "_kafka::source"), Some(Level::ERROR));
        assert_eq!(level(wanted, "_server::node::peers"), Some(Level::INFO));
        assert_eq!(level(wanted, "_server::node::audit"), Some(Level::WARN));
    }

    #[test]
    fn targets_of_0_4_select_the_same_modules() {
        let wanted = "warn,highwater_server::attempt::child=error,highwater_server::attempt=debug";
        assert_eq!(level(wanted, "_server::attempt::supervisor"), Some(Level::DEBUG));
        assert_eq!(level(wanted, "_server::admin_socket::connections"), Some(Level::DEBUG));
        assert_eq!(level(wanted, "_server::child"), Some(Level::ERROR));
        assert_eq!(level("warn,highwater_runtime=debug", "_mesh::peers"), Some(Level::DEBUG));
        assert_eq!(
            level("warn,highwater::runtime::committer=info", "_runtime::coordinator::committer"),
            Some(Level::INFO)
        );
        assert_eq!(level(wanted, "_server::node::peers"), Some(Level::WARN));
    }

    #[test]
    fn a_present_target_wins_over_a_translated_one() {
        for wanted in [
            "highwater_server::node::peers=error,highwater_server::cluster=debug",
            "highwater_server=debug,highwater_server::node=error",
        ] {
            assert_eq!(level(wanted, "_server::node::peers"), Some(Level::ERROR), "{wanted}");
        }
    }

    /// This fails if a module in the tables moves again without a new row.
    #[test]
    fn moves_lead_to_modules_that_exist() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let chained =
            MOVED_BEFORE_0_4.iter().map(|(_, new)| new_target(new, MOVED_SINCE_0_4).unwrap_or(new.to_string()));
        for target in chained.chain(MOVED_SINCE_0_4.iter().map(|(_, new)| new.to_string())) {
            let (package, module) = target.split_once("::").unwrap_or((&target, "lib"));
            let folder = package.strip_prefix('_').map_or(root.to_owned(), |name| root.join("crates").join(name));
            let file = folder.join("src").join(module.replace("::", "/")).with_extension("rs");
            assert!(file.exists(), "highwater{target} is no module");
        }
    }
}
