//! One server as a node of its cluster: the state that its threads share, its folder, and its access to the log and to other nodes.

mod audit;
mod members;
pub(crate) mod output;
pub(crate) mod peers;

use crate::child::host;
use crate::cluster::contacts::{Contacts, Identity};
use crate::cluster::log::ClusterLog;
use crate::cluster::record::{Definition, Event, Name, Node};
use crate::cluster::state::{Attempt, State};
use crate::cluster::transitions::Readiness;
use crate::diagnosis::start_times::StartTimes;
use crate::model::history::Histories;
use crate::model::outputs::OutdatedCache;
use crate::model::retained_logs::Measurement;
use crate::scaling::Scaler;
use crate::tokens::Tokens;
use highwater_broker::{self as broker, Broker};
use highwater_checkpoint::seal::checksum;
use highwater_checkpoint::store::restrict_pipelines;
use highwater_core::access::Policy;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::private;
use highwater_core::time::Clock;
use highwater_core::tls::Tls;
use highwater_runtime::mesh::Secret;
use highwater_runtime::metrics::facts::Retry;
use highwater_runtime::process::spawn::{own_program, start_ticks};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::{Notify, watch};

/// Longest path of a socket that all systems accept, and the length of the names in the folder for sockets.
const SOCKET_PATH_MAX: usize = 100;
const SOCKET_NAME_MAX: usize = 40;

/// The folders in the server's own that have rows, logs or definitions.
const PRIVATE_FOLDERS: [&str; 6] = ["broker", "definitions", "notes", "output", "projects", "work"];

/// The server's storage locations and access policy.
#[derive(Debug, Clone)]
pub struct Places {
    /// The checkpoint store: a directory or URL.
    pub store: String,
    /// Local folder for running definitions, exit reports and output.
    pub directory: PathBuf,
    /// The files and variables that definitions may name.
    pub policy: Policy,
}

/// The directory that a store's `location` names; none for a bucket.
pub fn local_path(location: &str) -> Option<&Path> {
    match location.split_once("://") {
        None => Some(Path::new(location)),
        Some(("file", path)) => Some(Path::new(path)),
        Some(_) => None,
    }
}

/// Events that wake the supervising thread.
pub enum Notification {
    /// The log has a new record, or a peer has made contact.
    Changed,
    /// A process has ended.
    Ended {
        /// The process's pipeline.
        pipeline: Name,
        /// Number of the attempt.
        attempt: u64,
        /// The exit status.
        status: ExitStatus,
    },
    /// Shut the server down. Its pipelines continue with another server, or the next one.
    Stop,
}

/// Errors of stores after which the supervisor retries: by pipeline, and without a name for the cluster's own log.
type StoreErrors = BTreeMap<Option<Name>, Retry>;

/// A server, as the API and the supervising thread share it.
pub struct Server {
    /// Folder for the admin sockets of processes.
    socket_directory: SocketDirectory,
    log: Mutex<ClusterLog>,
    /// The state after the last append, to be read while another one is in progress.
    state: Mutex<Arc<State>>,
    contacts: Mutex<Contacts>,
    events: Sender<Notification>,
    /// The broker called `embedded`, once a pipeline or a preview has needed it.
    broker: Mutex<Option<Broker>>,
    /// Notified when this server has appended a record that peers have to read, or when there are peers to contact.
    pub(crate) appended: Notify,
    /// Number of the last record in the state, for tasks that wait for the next one.
    pub(crate) last_record: watch::Sender<u64>,
    /// The bytes that the processes of this node's attempts use, by their admin sockets.
    pub(crate) memory_use: Mutex<BTreeMap<PathBuf, u64>>,
    pub(crate) store_errors: Mutex<StoreErrors>,
    pub(crate) start_times: Mutex<StartTimes>,
    pub(crate) outdated: Mutex<OutdatedCache>,
    pub(crate) retained_logs: Mutex<BTreeMap<Name, Measurement>>,
    pub(crate) histories: Mutex<Histories>,
    pub(crate) scalers: Mutex<BTreeMap<Name, Scaler>>,
    pub(crate) readiness: Mutex<Readiness>,
    pub(crate) rebalance_after: Option<Duration>,
    pub(crate) places: Places,
    pub(crate) network: Network,
    pub(crate) mesh_secret: Secret,
    pub(crate) clock: Arc<dyn Clock>,
    /// Held as long as the server lives, so that no other one uses its folder.
    _lock: File,
}

/// The options with which a server joins its cluster.
#[derive(Debug, Clone)]
pub struct NodeOptions {
    /// Name of the node; else that of its host.
    pub name: Option<Name>,
    /// Address of the API.
    pub address: String,
    /// Capacity in workers.
    pub slots: u32,
    /// Bytes of memory for the server and all its pipelines; none without a limit.
    pub memory: Option<u64>,
    /// Time for which the nodes must be stable before this server, as leader, moves pipelines; none if it never does.
    pub rebalance_after: Option<Duration>,
    /// First and last port for pipelines on several nodes.
    pub mesh_ports: (u16, u16),
}

/// The address at which a server and its pipelines listen, and their protection.
#[derive(Debug, Clone)]
pub struct Network {
    /// The address to bind.
    pub listen: IpAddr,
    /// The certificate; none for plain connections.
    pub tls: Option<Arc<Tls>>,
    /// The tokens; none if authentication is off.
    pub tokens: Option<Arc<Tokens>>,
    /// True if the server's own account and root need no token on loopback.
    pub admits_owner: bool,
}

impl Server {
    /// Joins the cluster whose log is in the store.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) if another server of its name is alive, or uses its folder.
    pub fn open(
        places: Places,
        node_options: NodeOptions,
        network: Network,
        clock: Arc<dyn Clock>,
    ) -> Result<(Arc<Server>, Receiver<Notification>)> {
        let NodeOptions { name, address, slots, memory, rebalance_after, mesh_ports } = node_options;
        let (host, process) = (host(), std::process::id());
        let node = Node {
            name: name.unwrap_or_else(|| Name::of_host(&host)),
            address,
            host,
            process,
            start_ticks: start_ticks(process).unwrap_or_default(),
            slots,
            memory,
            mesh_ports: Some(mesh_ports),
            version: env!("CARGO_PKG_VERSION").to_owned(),
        };
        let mut log = ClusterLog::open(&places.store)?;
        let is_alive = |host: &str, process, at| host == node.host && start_ticks(process) == Some(at);
        log.check_can_join(&node, is_alive)?;
        let lock = lock_folder(&places.directory)?;
        make_private(&places)?;
        let socket_directory = SocketDirectory::create(&places.directory)?;
        let mesh_secret = log.mesh_secret()?;
        let joined = log.join(clock.wall(), &node, is_alive)?;
        let (events, notifications) = channel();
        let state = log.state();
        let contacts = Contacts::new(Identity { node, joined }, &state, log.last(), clock.monotonic());
        let server = Server {
            socket_directory,
            readiness: Mutex::new(Readiness::new(&state, clock.monotonic())),
            rebalance_after,
            log: Mutex::new(log),
            state: Mutex::new(state),
            contacts: Mutex::new(contacts),
            events,
            broker: Mutex::default(),
            appended: Notify::new(),
            last_record: watch::Sender::new(0),
            memory_use: Mutex::default(),
            store_errors: Mutex::default(),
            start_times: Mutex::default(),
            outdated: Mutex::default(),
            retained_logs: Mutex::default(),
            histories: Mutex::default(),
            scalers: Mutex::default(),
            places,
            network,
            mesh_secret,
            clock,
            _lock: lock,
        };
        server.appended.notify_one();
        Ok((Arc::new(server), notifications))
    }

    /// The state of the cluster.
    pub fn state(&self) -> Arc<State> {
        Arc::clone(&lock(&self.state))
    }

    /// This server's contacts with the others.
    pub(crate) fn contacts(&self) -> MutexGuard<'_, Contacts> {
        lock(&self.contacts)
    }

    /// This server.
    pub(crate) fn me(&self) -> Identity {
        self.contacts().me().clone()
    }

    /// Joins again after this server was removed from the cluster.
    pub(crate) fn rejoin(&self) -> Result<()> {
        let node = self.me().node;
        let joined = self.with_log(|log| log.join(self.clock.wall(), &node, |_, _, _| false))?;
        let log = lock(&self.log);
        let contacts = Contacts::new(Identity { node, joined }, &log.state(), log.last(), self.clock.monotonic());
        *self.contacts() = contacts;
        Ok(())
    }

    /// Wakes the supervising thread.
    pub fn notify(&self, notification: Notification) {
        // the receiver is gone only when the whole server ends
        let _ = self.events.send(notification);
    }

    /// Runs an operation on the log, then updates the shared state and notifies peers of new records.
    pub(crate) fn with_log<T>(&self, work: impl FnOnce(&mut ClusterLog) -> Result<T>) -> Result<T> {
        let mut log = lock(&self.log);
        let before = log.progress();
        let done = work(&mut log);
        let after = log.progress();
        let mut joined = false;
        if after.read > before.read {
            let state = log.state();
            self.contacts().observe(&state, log.last(), self.clock.monotonic());
            let before = std::mem::replace(&mut *lock(&self.state), Arc::clone(&state));
            joined = state.nodes != before.nodes;
            self.last_record.send_if_modified(|last| std::mem::replace(last, log.last()) != log.last());
        }
        if joined || after.appended > before.appended {
            self.appended.notify_one();
        }
        done
    }

    /// Appends the event that `event` makes of the newest state, if any, and returns the number of its record.
    pub(crate) fn append(&self, event: impl Fn(&State) -> Option<Event>) -> Result<Option<u64>> {
        self.with_log(|log| log.append(self.clock.wall(), |state| Ok(event(state))))
    }

    /// As [`Server::append`], only while this server leads.
    pub(crate) fn append_leading(&self, event: impl Fn(&State) -> Option<Event>) -> Result<Option<u64>> {
        let me = self.me();
        self.with_log(|log| log.append_leading(self.clock.wall(), &me, |state| Ok(event(state))))
    }

    /// Address of the broker called `embedded`, which is started at the first call.
    pub(crate) fn embedded_broker(&self) -> Result<String> {
        match &mut *lock(&self.broker) {
            Some(broker) => Ok(broker.address()),
            none => {
                let dir = Some(self.places.directory.join("broker"));
                let config = broker::Config { dir, ..broker::Config::embedded() };
                Ok(none.insert(Broker::start(config)?).address())
            }
        }
    }

    /// Stops the broker called `embedded`, if it runs.
    pub(crate) fn stop_embedded_broker(&self) {
        *lock(&self.broker) = None;
    }

    /// Path of the admin socket of `attempt`'s first process on this node.
    pub(crate) fn admin_socket(&self, pipeline: &Name, attempt: u64) -> PathBuf {
        // names are longer than a socket's path may be
        let name = checksum(pipeline.as_str().as_bytes());
        self.socket_directory.folder().join(format!("{}-{attempt}", &name[..12]))
    }

    /// The node at `index` among those of `attempt`. None if it is this one, or not known any more.
    pub(crate) fn remote_node(&self, attempt: &Attempt, index: usize) -> Option<Node> {
        let node = attempt.nodes().nth(index).filter(|node| **node != self.contacts().me().node.name)?;
        self.state().nodes.get(node).map(|node| node.node.clone())
    }

    /// Folder with the output of a pipeline's attempts.
    pub fn output(&self, pipeline: &Name) -> PathBuf {
        self.places.directory.join("output").join(pipeline.as_str())
    }

    /// A folder of the definition on this machine. A pipeline that names no files gets an empty one where it is missing.
    pub(crate) fn folder(&self, name: &Name, definition: &Definition, folder: &str) -> Result<PathBuf> {
        let known = Path::new(folder);
        if known.is_dir() {
            return Ok(known.to_owned());
        }
        if !definition.portable {
            let error = format!("{folder} is no folder on node '{}'", self.me().node.name);
            return Err(
                Error::unavailable(error).help("the pipeline uses files: all nodes need them at the same place")
            );
        }
        let empty = self.places.directory.join("work").join(name.as_str());
        fs::create_dir_all(&empty).map_err(cannot(&empty))?;
        Ok(empty)
    }
}

/// Converts a failure to read or write the file at `path`.
pub(crate) fn cannot(path: &Path) -> impl FnOnce(std::io::Error) -> Error {
    let path = path.display().to_string();
    move |error| Error::unavailable(format!("{path}: {error}")).caused_by(error)
}

/// Refuses a folder that another server uses: this server would remove the other's sockets.
fn lock_folder(directory: &Path) -> Result<File> {
    let path = directory.join("lock");
    let file = File::create(&path).map_err(cannot(&path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            Err(Error::invalid(format!("another server uses the folder {}", directory.display()))
                .help("--dir gives this one a folder of its own"))
        }
        Err(TryLockError::Error(error)) => Err(cannot(&path)(error)),
    }
}

/// Closes the server's files to other accounts. The folder around them may be one that the user has for other things, too.
fn make_private(places: &Places) -> Result<()> {
    for name in PRIVATE_FOLDERS {
        let folder = places.directory.join(name);
        private::create_folder(&folder).map_err(cannot(&folder))?;
        private::restrict(&folder);
    }
    restrict_pipelines(&places.store);
    Ok(())
}

/// The private directory for admin sockets. It is a temporary one if the path of the server's folder is too long for
/// sockets.
enum SocketDirectory {
    Own(PathBuf),
    Temporary(TempDir),
}

impl SocketDirectory {
    fn create(directory: &Path) -> Result<SocketDirectory> {
        let own = directory.join("doors");
        let cannot = |error: std::io::Error| Error::unavailable(format!("no folder for sockets: {error}"));
        if own.as_os_str().len() + SOCKET_NAME_MAX > SOCKET_PATH_MAX {
            return private::temporary_folder().map(SocketDirectory::Temporary).map_err(cannot);
        }
        match fs::remove_dir_all(&own) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(cannot(error)),
            _ => DirBuilder::new().mode(0o700).create(&own).map_err(cannot)?,
        }
        Ok(SocketDirectory::Own(own))
    }

    fn folder(&self) -> &Path {
        match self {
            SocketDirectory::Own(folder) => folder,
            SocketDirectory::Temporary(folder) => folder.path(),
        }
    }
}

/// Path of this program, to start child processes.
pub(crate) fn program() -> Result<Command> {
    let path = own_program();
    let path = path.map_err(|error| Error::unavailable(format!("this program's file is not known: {error}")))?;
    Ok(Command::new(path))
}

/// Settings as arguments.
pub(crate) fn settings(settings: &BTreeMap<String, String>) -> impl Iterator<Item = String> + '_ {
    settings.iter().map(|(name, value)| format!("--set={name}={value}"))
}
