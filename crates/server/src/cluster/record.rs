//! Records of the cluster's log: nodes and leaders, definitions and desired states of pipelines, and the attempts to run them.

mod legacy;

use self::legacy::StoredRecord;
use crate::problem::Problem;
use crate::restarts::Restarts;
use highwater_checkpoint::store::Store;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::{Epoch, Micros, Rewind};
use highwater_plan::shared_views::{ViewRead, ViewShapes};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use utoipa::ToSchema;

/// Name of a pipeline or node: up to 64 letters, digits, `-` and `_`, the first of them no `_`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Name(String);

impl Name {
    /// Checks `text`.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] if it is not a name.
    pub fn new(text: &str) -> Result<Name> {
        Name::of("pipeline", text)
    }

    /// Checks `text`, the name of a node.
    ///
    /// # Errors
    /// As [`Name::new`].
    pub fn of_node(text: &str) -> Result<Name> {
        Name::of("node", text)
    }

    /// Checks `text`, the name of a savepoint.
    ///
    /// # Errors
    /// As [`Name::new`].
    pub fn of_savepoint(text: &str) -> Result<Name> {
        Name::of("savepoint", text)
    }

    fn of(what: &str, text: &str) -> Result<Name> {
        match (1..=64).contains(&text.len()) && text.chars().all(is_allowed) && !text.starts_with('_') {
            true => Ok(Name(text.to_owned())),
            false => Err(Error::invalid(format!("'{text}' is not a name for a {what}"))
                .help("a name has up to 64 letters, digits, '-' and '_', and does not begin with '_'")),
        }
    }

    /// The default name of a node on `host`: the host name without its domain.
    pub fn of_host(host: &str) -> Name {
        let short = host.split('.').next().unwrap_or_default().trim_start_matches('_');
        let name: String = short.chars().map(|c| if is_allowed(c) { c } else { '-' }).take(64).collect();
        Name(if name.is_empty() { "node".to_owned() } else { name })
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

fn is_allowed(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '_' | '-')
}

impl TryFrom<String> for Name {
    type Error = Error;

    fn try_from(text: String) -> Result<Name> {
        Name::new(&text)
    }
}

impl From<Name> for String {
    fn from(name: Name) -> String {
        name.0
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A record of the cluster's log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "StoredRecord")]
pub struct Record {
    /// Time at which it was written, by the writer's clock.
    pub at: Micros,
    /// Name of the token with which a user asked for the event.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The event.
    #[serde(flatten)]
    pub event: Event,
}

/// An event in the life of the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Event {
    /// A server has joined and can run pipelines. The record's number distinguishes it from an earlier server of the
    /// same name, whose processes are dead or count as dead.
    Join(Node),
    /// A node gets no new attempts, and its pipelines continue elsewhere, until a new server of its name joins.
    Drain {
        /// Name of the node.
        node: Name,
    },
    /// A node has shut down, or was unresponsive for so long that it is removed.
    Leave {
        /// Name of the node.
        node: Name,
        /// Number of its [`Event::Join`] record.
        joined: u64,
    },
    /// A node receives no heartbeats from the leader. A live leader responds with a new [`Event::Lead`]; otherwise
    /// another node becomes leader.
    #[serde(rename = "doubt")]
    Challenge {
        /// The leader's term.
        term: u64,
    },
    /// A server becomes leader. Earlier leaders are fenced, even if they still run.
    Lead(Leader),
    /// A new version of a pipeline's definition. Its text is beside the log.
    Define {
        /// The pipeline.
        pipeline: Name,
        /// Number of the version, from 1.
        version: u64,
        /// The definition's metadata.
        definition: Definition,
    },
    /// A new desired state of a pipeline.
    SetSpec {
        /// The pipeline.
        pipeline: Name,
        /// The desired state. It replaces the one before.
        spec: Spec,
        /// The API request behind it, if it had an `Idempotency-Key`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        request: Option<Request>,
    },
    /// An attempt to run a pipeline. It is in the log before any process starts.
    Place {
        /// The pipeline.
        pipeline: Name,
        /// Number of the attempt, from 1.
        attempt: u64,
        /// Number of the [`Event::SetSpec`] record that the attempt carries out.
        spec: u64,
        /// Version of the definition.
        version: u64,
        /// The node that runs it. None in records of servers that had no names: they have ended.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        node: Option<Name>,
        /// The processes of an attempt on several nodes, that of `node` first. Empty if all are on `node`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        members: Vec<Member>,
        /// Version of the program on these nodes.
        #[serde(default)]
        program: String,
        /// The pipeline's newest checkpoint at this time.
        checkpoint: Option<Epoch>,
        /// Key of the [`FirstStart`] options in the desired state.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        first_start: Option<String>,
        /// True if those options apply, because no attempt with them has committed anything before.
        first: bool,
        /// Its version and parallelism. Not every stored record has them.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        deployment: Option<Deployment>,
        /// The follower whose processes it adopts.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        follower: Option<u64>,
    },
    /// An attempt has ended.
    Ended {
        /// The pipeline.
        pipeline: Name,
        /// The attempt.
        attempt: u64,
        /// Outcome of the attempt, and whether another one follows.
        end: Ended,
    },
    /// A step of a handover, or in the life of a standby.
    Handover {
        /// The pipeline.
        pipeline: Name,
        /// The step.
        step: HandoverStep,
    },
}

/// An event that concerns the follower of an attempt.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HandoverStep {
    /// A follower is placed beside the open attempt. Its number is that of this record.
    Follow {
        /// Number of the attempt that it would become.
        attempt: u64,
        /// Number of the record with its desired state.
        spec: u64,
        /// Its version and parallelism.
        deployment: Deployment,
        /// The node of process 0.
        node: Name,
        /// As in [`Event::Place`].
        members: Vec<Member>,
        /// True if it gets the [`FirstStart`] options of the desired state.
        first: bool,
        /// True if the open attempt is not meant to stop for it.
        standby: bool,
    },
    /// A follower has reached a later phase.
    Reached {
        /// Number of the follower.
        follower: u64,
        /// The phase.
        phase: FollowerPhase,
    },
    /// A follower has ended without taking over.
    Ended {
        /// Number of the follower.
        follower: u64,
        /// The outcome. An error of the kind `Fenced` says that the pipeline cannot be handed over.
        end: Box<Ended>,
    },
    /// An attempt stops without waiting for a follower.
    Restart {
        /// Number of the attempt.
        attempt: u64,
        /// The reason, as a clause.
        reason: String,
    },
}

/// The furthest phase that a follower has reached
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum FollowerPhase {
    /// It waits for its processes, or for a checkpoint of the running attempt
    Starting,
    /// It loads that checkpoint
    Restoring,
    /// It fills new steps
    Backfilling,
    /// It replays the input since that checkpoint
    CatchingUp,
    /// It can take over
    Ready,
}

impl FollowerPhase {
    /// The phase for messages: `it is …`.
    pub fn text(self) -> &'static str {
        match self {
            FollowerPhase::Starting => "starting",
            FollowerPhase::Restoring => "restoring",
            FollowerPhase::Backfilling => "backfilling",
            FollowerPhase::CatchingUp => "catching up",
            FollowerPhase::Ready => "ready",
        }
    }
}

/// One node's part of an attempt on several nodes. Timely needs equally many workers in each process, so a node with more workers than
/// another has more processes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The node that runs it.
    pub node: Name,
    /// Host and port at which the other processes reach its first process.
    pub address: String,
    /// The addresses of its further processes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub more_addresses: Vec<String>,
    /// Number of worker threads in each process.
    pub workers: u32,
}

impl Member {
    /// The address of each of its processes.
    pub fn addresses(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&self.address).chain(&self.more_addresses).map(String::as_str)
    }
}

/// A server as a member of its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Name of the node.
    pub name: Name,
    /// Address of its API.
    pub address: String,
    /// Name of its host.
    pub host: String,
    /// Process id of the server.
    pub process: u32,
    /// Start time of that process, in its system's own unit.
    #[serde(rename = "began")]
    pub start_ticks: u64,
    /// Capacity in workers.
    pub slots: u32,
    /// Bytes of memory for the server and all its pipelines; none without a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<u64>,
    /// Version of the program.
    pub version: String,
    /// First and last port that its pipelines may use for the mesh. Not every stored record has them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mesh_ports: Option<(u16, u16)>,
}

impl Node {
    /// The DNS name or IP address in [`Node::address`].
    pub fn advertised_host(&self) -> &str {
        let authority = self.address.split_once("://").map_or(self.address.as_str(), |(_, rest)| rest);
        authority.rsplit_once(':').map_or(authority, |(host, _)| host)
    }

    /// False if the two cannot reach each other, because one listens on loopback only and the other is on another host.
    pub fn can_reach(&self, other: &Node) -> bool {
        is_reachable((&self.host, &self.address), (&other.host, &other.address))
    }
}

/// True if two servers, each with its host and address, can reach each other.
fn is_reachable(one: (&str, &str), other: (&str, &str)) -> bool {
    one.0 == other.0 || !is_loopback(one.1) && !is_loopback(other.1)
}

/// True if no other host can reach `address`.
pub fn is_loopback(address: &str) -> bool {
    let host = address.split_once("://").map_or(address, |(_, rest)| rest);
    ["127.", "localhost", "[::1]"].iter().any(|loopback| host.starts_with(loopback))
}

/// The server that leads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leader {
    /// Number of the term: one more than the last.
    pub term: u64,
    /// Identifies the cluster among others: 16 hex digits, made by its first leader.
    pub cluster: String,
    /// Name of the node. None in records of servers that had no names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<Name>,
    /// Address of its API.
    pub address: String,
    /// Name of its host.
    pub host: String,
    /// Process id of the server.
    pub process: u32,
    /// Start time of that process, in its system's own unit: a later process may have the same id.
    #[serde(rename = "began")]
    pub start_ticks: u64,
    /// Version of the program.
    pub version: String,
}

impl Leader {
    /// False if it cannot be in one cluster with `node`: see [`Node::can_reach`]. A server without a name is always alone.
    pub fn can_reach(&self, node: &Node) -> bool {
        self.node.is_some() && is_reachable((&self.host, &self.address), (&node.host, &node.address))
    }
}

/// A version of a pipeline's definition, without its text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    /// Original name of the definition's file.
    pub file: String,
    /// Checksum of its text, in hex digits.
    pub blake3: String,
    /// The version of the language in which its text, files and settings are written. See [`Definition::LANGUAGE`].
    #[serde(default)]
    pub language: u32,
    /// The folder of the file: the base for paths of functions and included definitions.
    pub folder: String,
    /// Working directory of the pipeline: the base for paths of its tables.
    pub directory: String,
    /// Settings that replace those of the text.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    /// Location of the checkpoint store: a directory or URL.
    pub store: String,
    /// The pipeline's name in that store, if it is another than on the server, because `highwater run` has begun its checkpoints.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_as: Option<Name>,
    /// The checksums of its included files, functions and descriptors, by their names. The contents are beside the log.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, String>,
    /// The checksum of the manifest of its Python project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// True if it has a project, and keeps results of Python functions in state.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_python_results: bool,
    /// The [digests](highwater_start::inheritance::sink_digests) of its exactly-once sinks. Empty if they were not recorded.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub sinks: BTreeSet<String>,
    /// Its materialized views. None if they were not recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub views: Option<ViewShapes>,
    /// The views of other pipelines that it names, by their qualified names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub view_reads: BTreeMap<String, ViewRead>,
    /// Tables whose bad rows may be left out.
    #[serde(default)]
    pub tolerant: Vec<String>,
    /// True if the definition uses the development broker.
    #[serde(default)]
    pub embedded_broker: bool,
    /// The node whose development broker it uses: no other one can run it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<Name>,
    /// True if the definition refers to no local files, so that a node without `directory` can run it, too.
    #[serde(rename = "anywhere", default)]
    pub portable: bool,
    /// The setting `memory_limit`, in bytes for each process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_limit: Option<u64>,
}

impl Definition {
    /// The language of new definitions. `definition/legacy.rs` migrates those of a lower one; without a record it is 0.
    pub(crate) const LANGUAGE: u32 = 1;

    /// The name under which the pipeline that the server calls `name` runs, and has its checkpoints.
    pub fn running_name<'a>(&'a self, name: &'a Name) -> &'a Name {
        self.stored_as.as_ref().unwrap_or(name)
    }

    /// Opens the store with the checkpoints of pipeline `name`.
    pub(crate) fn open_store(&self, name: &Name) -> Result<Store> {
        Store::open(&self.store, self.running_name(name).as_str())
    }

    /// True if both were submitted with the same content. Derived fields are ignored, because a stored version may lack them.
    pub fn is_same(&self, other: &Definition) -> bool {
        let Definition { node, portable, memory_limit, keeps_python_results, sinks, views, view_reads, .. } =
            other.clone();
        // `SELECT *` reads other columns once an upstream view has them.
        let needs = |reads: &BTreeMap<String, ViewRead>| Vec::from_iter(reads.values().map(ViewRead::needed));
        needs(&self.view_reads) == needs(&view_reads)
            && Definition {
                language: other.language,
                node,
                portable,
                memory_limit,
                keeps_python_results,
                sinks,
                views,
                view_reads,
                ..self.clone()
            } == *other
    }
}

/// Desired state of a pipeline.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spec {
    /// Desired status.
    pub state: DesiredStatus,
    /// Version of the definition.
    pub version: u64,
    /// Worker threads of each process.
    pub workers: u16,
    /// Number of processes.
    pub processes: u16,
    /// The bounds within which the leader changes `workers`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub autoscale: Option<Autoscale>,
    /// The reason, if the leader has set this desired state in order to change `workers`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scaled: Option<String>,
    /// Options that apply until an attempt has committed a checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_start: Option<FirstStart>,
    /// Name of the savepoint to make of the last checkpoint, once it has stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub savepoint: Option<String>,
    /// Upgrade options that apply until the first checkpoint, if this desired state changes a pipeline that has state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<Upgrade>,
    /// The change that has failed, if this desired state rolls it back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback: Option<Box<Rollback>>,
    /// True if the leader has repeated the desired state in order to move the pipeline.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rebalanced: bool,
    /// True if a follower on another node is kept ready to take over.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub standby: bool,
    /// The reason, if the attempt of an earlier desired state stops at once instead of handing over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart: Option<String>,
    /// The open attempt, if it already runs this deployment. It counts as an attempt of this desired state from now on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keeps: Option<u64>,
    /// The repairs in words, if the request for this desired state has asked for some. `first_start` outlasts that request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repair: Option<String>,
    /// The project that has deployed the pipeline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<Box<Owner>>,
}

/// The project that a pipeline belongs to
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Owner {
    /// Name of the project
    pub project: String,
    /// Name of the environment, if the project has any
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub environment: Option<String>,
    /// Path of the pipeline's file within the project
    pub file: String,
}

/// The bounds within which the workers of each process follow the load
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Autoscale {
    /// The fewest workers
    #[schema(minimum = 1, maximum = 1024)]
    pub min: u16,
    /// The most workers
    #[schema(minimum = 1, maximum = 1024)]
    pub max: u16,
    /// Seconds of overload after which workers are added, by default 180. Removing them takes ten times as long
    #[serde(default = "Autoscale::default_after_seconds")]
    #[schema(minimum = 15, maximum = 86400)]
    pub after_seconds: u32,
}

impl Autoscale {
    /// The default of [`Autoscale::after_seconds`].
    pub fn default_after_seconds() -> u32 {
        180
    }
}

/// A version of a definition with its parallelism.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Deployment {
    /// Version of the definition
    pub version: u64,
    /// Worker threads of each process
    pub workers: u16,
    /// Number of processes
    pub processes: u16,
}

impl fmt::Display for Deployment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Deployment { version, workers: 1, processes: 1 } => write!(f, "version {version} on 1 worker"),
            Deployment { version, workers, processes: 1 } => write!(f, "version {version} on {workers} workers"),
            Deployment { version, workers, processes } => {
                write!(f, "version {version} on {processes} × {workers} workers")
            }
        }
    }
}

/// Savepoint and rollback options for the upgrade of a stateful pipeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    /// True if a savepoint is taken first.
    pub savepoint: bool,
    /// The deployment to go back to if the new one fails. None if the pipeline did not run.
    pub previous: Option<Deployment>,
}

/// A change that was rolled back, because it failed before its first checkpoint or on probation
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Rollback {
    /// The deployment that has failed
    pub failed: Deployment,
    /// Error of its last attempt
    pub error: Problem,
}

impl Spec {
    /// The desired state in which `deployment` runs.
    pub fn running(Deployment { version, workers, processes }: Deployment) -> Spec {
        Spec { state: DesiredStatus::Running, version, workers, processes, ..Spec::default() }
    }

    /// Version and parallelism.
    pub fn deployment(&self) -> Deployment {
        Deployment { version: self.version, workers: self.workers, processes: self.processes }
    }

    /// Clears the fields that apply to one request only.
    pub fn persistent(&self) -> Spec {
        Spec {
            scaled: None,
            savepoint: None,
            upgrade: None,
            rollback: None,
            rebalanced: false,
            restart: None,
            keeps: None,
            repair: None,
            ..self.clone()
        }
    }

    /// Number of workers in all processes.
    pub fn slots(&self) -> u32 {
        u32::from(self.workers) * u32::from(self.processes)
    }
}

/// Desired status of a pipeline.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DesiredStatus {
    /// The pipeline runs.
    #[default]
    Running,
    /// The pipeline is stopped, with a last checkpoint.
    Stopped,
    /// The pipeline is stopped after all windows were closed, as if its input had ended.
    Drained,
    /// The server no longer lists the pipeline; its checkpoints stay.
    Deleted,
}

/// Options of a first start. Later attempts resume from checkpoints of their own, and would publish rows again with them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstStart {
    /// Random digits: the same options may be given again later, and apply again then.
    pub key: String,
    /// The savepoint to begin at.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from_savepoint: Option<String>,
    /// The point from which the input is read again, with empty state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reprocess: Option<Rewind>,
    /// The state of operators that the definition does not have any more may be dropped.
    #[serde(default)]
    pub allow_dropped_state: bool,
    /// New steps begin with the rows to come.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub from_now: bool,
    /// Steps that hold rows of an older query are computed again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recompute: bool,
    /// The keyed sinks whose targets are replaced by all rows of their queries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refill: Vec<String>,
    /// What later versions have done to views and sinks is undone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub undo: bool,
    /// Input that is gone may be left out.
    #[serde(default)]
    pub accept_gap: bool,
    /// Committed records that a sink's target refuses for good may be left out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_refused: bool,
    /// The records to leave out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skip_record: Vec<String>,
    /// The tables whose watermarks are lowered, each perhaps with a time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reset_watermark: Vec<String>,
    /// The pipeline may be taken over from another server.
    #[serde(default)]
    pub take_over: bool,
    /// The targets may have markers of the pipeline from another store.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub write_again: bool,
    /// The sinks whose targets the pipeline's project lists as shared.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared_sinks: Vec<String>,
}

impl FirstStart {
    /// Its repairs in words; none if it has none.
    pub(crate) fn describe_repairs(&self) -> Option<String> {
        let skips = self.skip_record.iter().map(|record| format!("skip record {record}"));
        let resets = self.reset_watermark.iter().map(|table| format!("reset the watermark of {table}"));
        let refills = self.refill.iter().map(|table| format!("refill {table}"));
        skips.chain(resets).chain(refills).reduce(|all, next| format!("{all}, {next}"))
    }

    /// The options that still apply to a later submission. Only the same version can go on with an undo.
    pub(crate) fn inherited(&self, is_same_version: bool) -> FirstStart {
        FirstStart { undo: self.undo && is_same_version, ..self.clone() }
    }

    /// True if it asks for nothing but an undo.
    pub(crate) fn only_undoes(&self) -> bool {
        *self == FirstStart { key: self.key.clone(), undo: true, ..FirstStart::default() }
    }
}

/// A request that its sender may repeat, because it got no response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The idempotency key.
    pub key: String,
    /// Checksum of the request's content, in hex digits.
    pub blake3: String,
}

/// The end of an attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ended {
    /// Outcome of the attempt.
    pub how: Outcome,
    /// The error, if the attempt ended unexpectedly.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Problem>,
    /// The pipeline's newest checkpoint.
    pub checkpoint: Option<Epoch>,
    /// True if another attempt follows automatically, after `pause_ms`.
    #[serde(rename = "again")]
    pub restart: bool,
    /// Backoff before the next attempt, in milliseconds.
    #[serde(default)]
    pub pause_ms: u64,
    /// Counters of the restart policy, including this attempt.
    #[serde(default)]
    pub restarts: Restarts,
    /// True if its version has failed on probation, and the one before can undo it exactly.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_undone: bool,
}

impl Ended {
    /// The reason, if this is the end of a follower to which the pipeline cannot be handed over.
    pub fn obstacle(&self) -> Option<&str> {
        let error = self.error.as_ref()?;
        (error.clone().into_error().kind() == ErrorKind::Fenced).then_some(error.detail.as_str())
    }

    /// True if the attempt is repeated because an external system has refused it, for example its login.
    pub fn is_refusal(&self) -> bool {
        let kind = self.error.clone().map(|error| error.into_error().kind());
        self.restart && matches!(kind, Some(ErrorKind::Invalid | ErrorKind::NotFound))
    }
}

/// Outcome of an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The input has ended or the pipeline was drained, so there is nothing left to do.
    Finished,
    /// The pipeline was stopped, with a last checkpoint.
    Stopped,
    /// The process failed.
    Failed,
    /// The server died, and the process with it; or the server is unreachable.
    Abandoned,
}

impl Outcome {
    /// Past participle for messages: `it has …`.
    pub fn text(self) -> &'static str {
        match self {
            Outcome::Finished => "finished",
            Outcome::Stopped => "stopped",
            Outcome::Failed => "failed",
            Outcome::Abandoned => "died with its server",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_path_safe_and_not_reserved() {
        for good in ["a", "word-count_2", "9"] {
            assert_eq!(Name::new(good).unwrap().as_str(), good);
        }
        for bad in ["", "_cluster", "a/b", "..", "a b", "ü", &"a".repeat(65)] {
            assert!(Name::new(bad).is_err(), "{bad}");
            assert!(serde_json::from_value::<Name>(bad.into()).is_err(), "{bad}");
        }
        for (host, name) in [("db-1.example.com", "db-1"), ("_x", "x"), ("büro", "b-ro"), ("", "node")] {
            assert_eq!(Name::of_host(host).as_str(), name);
        }
    }
}
