//! `--log`: the directives that choose which lines are logged.

use super::DEFAULT_LOG;

/// Targets of earlier releases, which were one crate, and those of the same modules now. Both follow `highwater`.
const MOVED: &[(&str, &str)] = &[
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
    wanted.split(',').map(own).chain(moved_targets(wanted)).chain(quiet).collect::<Vec<_>>().join(",")
}

/// For each directive of `wanted` that names a target of an earlier release, directives for the targets that it stands for now.
fn moved_targets(wanted: &str) -> Vec<String> {
    let directives = wanted.split(',').filter_map(|directive| directive.trim().strip_prefix("highwater"));
    let mut former: Vec<(&str, &str)> = directives
        .filter(|directive| directive.starts_with("::"))
        .map(|directive| directive.split_at(directive.find(['=', '[']).unwrap_or(directive.len())))
        .collect();
    // the last directive for a target wins, so the most specific ones go last
    former.sort_by_key(|(target, _)| target.len());
    let mut moved = Vec::new();
    for (target, level) in former {
        for (old, new) in MOVED {
            if let Some(inner) = target.strip_prefix(old) {
                moved.push(format!("highwater{new}{inner}{level}"));
            } else if old.starts_with(target) {
                moved.push(format!("highwater{new}{level}"));
            }
        }
    }
    moved
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    #[test]
    fn targets_of_earlier_releases_select_the_same_modules() {
        let wanted =
            "warn,highwater::connector::kafka=error,highwater::connector=debug,highwater::runtime::committer=info";
        let filter: Targets = directives(wanted).parse().unwrap();
        assert!(filter.would_enable("highwater_databases::postgres::slot", &Level::DEBUG));
        assert!(!filter.would_enable("highwater_kafka::source", &Level::WARN));
        assert!(filter.would_enable("highwater_runtime::checkpointing::committer", &Level::INFO));
        assert!(!filter.would_enable("highwater_runtime::checkpointing::startup", &Level::INFO));
    }
}
