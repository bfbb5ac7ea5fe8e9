//! `highwater server`: keeps pipelines running that are submitted to it.

pub(super) mod credentials;
mod footprint;
mod homes;
pub(super) mod inspect;
pub(super) mod network;

use super::server::network::NetworkArguments;
use super::signals::{DEBOUNCE_INTERVAL, FORCED_EXIT_CODE};
use super::xdg_folder;
use clap::Args;
use highwater_builtin::extensions::Extensions;
use highwater_connector::options;
use highwater_core::access::{Policy, resolve};
use highwater_core::error::{Error, Result};
use highwater_core::private;
use highwater_core::time::{Clock, SystemClock};
use highwater_plan::Connectors;
use highwater_runtime::process::memory::container_limit;
use highwater_server::api;
use highwater_server::attempt::supervisor;
use highwater_server::cluster::record::Name;
use highwater_server::model::vocabulary::{Function, LazyVocabulary, Vocabulary};
use highwater_server::node::{NodeOptions, Notification, Places, Server, local_path};
use highwater_server::postgres;
use highwater_sql as sql;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Default port of a server.
pub const PORT: u16 = 7420;

/// Arguments of `server`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Port to listen on; 0 picks a free port
    #[arg(long, value_name = "N", default_value_t = PORT)]
    port: u16,
    /// Store for the server's state, and default store for checkpoints: a directory, or an s3://, gs:// or az:// URL [default: `store` in --dir]
    #[arg(long, value_name = "STORE")]
    store: Option<String>,
    /// Local directory for pipeline logs and other working files [default: ~/.local/state/highwater]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Name of this node in the cluster [default: the host name]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Number of workers that this node offers to the cluster [default: one for each core]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=65_536))]
    slots: Option<u32>,
    /// Memory that the server divides among its pipelines, such as 8GiB [default: the container's limit]
    #[arg(long, value_name = "BYTES", value_parser = parse_memory_limit)]
    memory_limit: Option<u64>,
    /// Time for which a new or returning node must be stable before pipelines move to it, or `off`
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_rebalance_delay)]
    rebalance_after: RebalanceDelay,
    /// Maximum number of open connections
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = clap::value_parser!(u16).range(1..))]
    max_connections: u16,
    /// Port on which PostgreSQL clients can query materialized views; 0 picks a free port
    #[arg(long, value_name = "PORT")]
    postgres: Option<u16>,
    #[command(flatten)]
    access: AccessArguments,
    #[command(flatten)]
    network: NetworkArguments,
}

/// The value of `--rebalance-after`; none for `off`.
#[derive(Debug, Clone)]
struct RebalanceDelay(Option<Duration>);

fn parse_rebalance_delay(text: &str) -> Result<RebalanceDelay, &'static str> {
    let delay = (text != "off").then(|| humantime::parse_duration(text)).transpose();
    delay.map(RebalanceDelay).map_err(|_| "write a duration such as 30s, or off")
}

fn parse_memory_limit(text: &str) -> Result<u64, &'static str> {
    options::bytes(text).ok().filter(|bytes| *bytes >= 128 << 20).ok_or("write a size of at least 128MiB, such as 8GiB")
}

/// The files and variables that definitions may name.
#[derive(Debug, Args)]
struct AccessArguments {
    /// A directory below which pipelines may read and write files; may be repeated [default: the current one, unless it is /; in a home folder, without hidden files]
    #[arg(long, value_name = "DIR", help_heading = "Access of pipelines")]
    files: Vec<PathBuf>,
    /// A directory for ${file:…} and TLS keys, which no table may read or write; may be repeated
    #[arg(long, value_name = "DIR", help_heading = "Access of pipelines")]
    secrets: Vec<PathBuf>,
    /// An environment variable that ${env:…} may read, or a pattern such as 'KAFKA_*'; may be repeated
    #[arg(long, value_name = "NAME", help_heading = "Access of pipelines")]
    env: Vec<String>,
    /// Interpreter for Python functions, which run with all the privileges of the server's user [default: Python functions are refused]
    #[arg(long, value_name = "PATH", help_heading = "Access of pipelines")]
    python: Option<PathBuf>,
}

impl AccessArguments {
    /// The policy of a server with its own folder `directory`, `store` and the credentials in `network`.
    fn policy(&self, directory: &Path, store: &str, network: &NetworkArguments) -> Result<Policy> {
        let existing = |option: &str, paths: &[PathBuf]| -> Result<Vec<PathBuf>> {
            let find = |path: &PathBuf| {
                let missing = || {
                    Error::invalid(format!("{option} {}: there is no such directory", path.display()))
                        .help("create it first")
                };
                path.canonicalize().ok().filter(|found| found.is_dir()).ok_or_else(missing)
            };
            paths.iter().map(find).collect()
        };
        let mut files = existing("--files", &self.files)?;
        if self.files.is_empty() {
            // service managers start programs in the root directory
            files.extend(std::env::current_dir().ok().filter(|current| current.parent().is_some()));
        }
        if let Some((name, _)) = self.env.iter().find_map(|given| given.split_once('=')) {
            return Err(Error::invalid(format!("--env {name}=…: the option takes a name without a value"))
                .help(format!("set the variable in the server's environment, and give `--env {name}`")));
        }
        let mut private = vec![directory.to_owned()];
        private.extend(local_path(store).and_then(|store| resolve(store).ok()));
        private.extend(network.private_paths());
        // a changed context would send an admin's token to another server
        private.extend(xdg_folder("XDG_CONFIG_HOME", ".config").and_then(|folder| resolve(&folder).ok()));
        private.extend(std::env::current_exe().ok());
        Ok(Policy {
            refuses_hidden: self.files.is_empty() && files.iter().any(|current| homes::has_home(current)),
            files,
            secrets: existing("--secrets", &self.secrets)?,
            private,
            cluster: network.cluster_files(directory),
            variables: self.env.clone(),
            python: self.python.as_deref().map(interpreter).transpose()?,
            read_only: false,
        })
    }
}

/// The absolute form of `--python`. Links stay, because a virtual environment's interpreter is one.
fn interpreter(path: &Path) -> Result<PathBuf> {
    std::path::absolute(path).ok().filter(|path| path.is_file()).ok_or_else(|| {
        Error::invalid(format!("--python {}: there is no such file", path.display()))
            .help("give the path of an interpreter that has pyarrow, such as .venv/bin/python")
    })
}

/// Runs the server until it is stopped by a signal.
pub fn run(arguments: Arguments, extensions: &Extensions) -> Result<()> {
    // each pipeline takes about eight descriptors
    highwater_core::open_files::raise_limit();
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
    arguments.network.check(arguments.store.as_deref())?;
    let no_home = || Error::invalid("there is no home directory for the server's data").help("--dir names a folder");
    let is_own_directory = arguments.dir.is_none();
    let directory = arguments.dir.or_else(|| xdg_folder("XDG_STATE_HOME", ".local/state")).ok_or_else(no_home)?;
    let cannot = |path: &Path, error: std::io::Error| {
        Error::unavailable(format!("{}: {error}", path.display())).help("--dir names another folder").caused_by(error)
    };
    private::create_folder(&directory).map_err(|error| cannot(&directory, error))?;
    if is_own_directory {
        private::restrict(&directory);
    }
    // pipelines run in other directories
    let directory = directory.canonicalize().map_err(|error| cannot(&directory, error))?;
    let network = arguments.network.open(&directory)?;
    let store = match arguments.store {
        None => directory.join("store").display().to_string(),
        Some(url) if url.contains("://") => url,
        Some(path) => {
            std::path::absolute(&path).map_err(|error| cannot(Path::new(&path), error))?.display().to_string()
        }
    };
    let taken = |error: std::io::Error| {
        if error.kind() == std::io::ErrorKind::AddrNotAvailable {
            return Error::unavailable(format!("--listen {}: {error}", network.listen))
                .help("give an address of this machine, or 0.0.0.0");
        }
        Error::unavailable(format!("port {}: {error}", arguments.port))
            .help("is a server already running? Check with `highwater status`, or choose another port with --port")
            .caused_by(error)
    };
    let listener = TcpListener::bind((network.listen, arguments.port)).map_err(taken)?;
    let bind_sql = |port| {
        TcpListener::bind((network.listen, port))
            .map_err(|error| Error::unavailable(format!("--postgres {port}: {error}")).help("give another port"))
    };
    let sql_listener = arguments.postgres.map(bind_sql).transpose()?;
    let address = arguments.network.address(listener.local_addr().map_err(taken)?.port());
    let policy = arguments.access.policy(&directory, &store, &arguments.network)?;
    let places = Places { policy, store, directory };
    let name = arguments.name.as_deref().map(Name::of_node).transpose()?;
    let cores = || std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32);
    let node_options = NodeOptions {
        name,
        address: address.clone(),
        slots: arguments.slots.unwrap_or_else(cores),
        memory: arguments.memory_limit.into_iter().chain(container_limit()).min(),
        rebalance_after: arguments.rebalance_after.0,
        mesh_ports: arguments.network.mesh_ports,
    };
    let (server, notifications) = Server::open(places.clone(), node_options, network.clone(), Arc::clone(&clock))?;
    listen(&server, &clock)?;
    if let Some(listener) = sql_listener {
        postgres::serve(Arc::clone(&server), listener, postgres::access_of(&network))?;
    }
    let extensions = extensions.clone();
    let vocabulary = LazyVocabulary::new(Box::new(move || vocabulary_of(&extensions)));
    api::serve(Arc::clone(&server), vocabulary, listener, arguments.max_connections.into())?;
    tracing::info!("server at {address}, store in {}", places.store);
    for root in &places.policy.files {
        let except = if places.policy.refuses_hidden { ", except hidden ones" } else { "" };
        tracing::info!("pipelines may use files below {}{except}", root.display());
    }
    supervisor::run(server, &notifications)
}

fn vocabulary_of(connectors: &dyn Connectors) -> Vocabulary {
    let functions = sql::functions(connectors).into_iter().flat_map(|function| {
        let names = [function.name].into_iter().chain(function.aliases);
        names.map(move |name| Function { name, about: function.about.clone() })
    });
    Vocabulary::new(functions.collect(), sql::SETTINGS, connectors.specs())
}

/// Stops the server at the first SIGINT or SIGTERM, and ends the process at the second.
fn listen(server: &Arc<Server>, clock: &Arc<dyn Clock>) -> Result<()> {
    let cannot = |error: std::io::Error| Error::unavailable(format!("signals cannot be handled: {error}"));
    let mut signals = Signals::new([SIGINT, SIGTERM]).map_err(cannot)?;
    let (server, clock) = (Arc::clone(server), Arc::clone(clock));
    let listen = move || {
        let mut first: Option<Duration> = None;
        for _ in signals.forever() {
            match first {
                Some(since) if clock.monotonic().saturating_sub(since) < DEBOUNCE_INTERVAL => {}
                Some(_) => std::process::exit(FORCED_EXIT_CODE),
                None => {
                    first = Some(clock.monotonic());
                    tracing::info!("stopping: pipelines resume with the next server; a second signal exits at once");
                    server.notify(Notification::Stop);
                }
            }
        }
    };
    std::thread::Builder::new().name("signals".into()).spawn(listen).map_err(cannot)?;
    Ok(())
}
