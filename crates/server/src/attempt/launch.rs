//! Starts this node's process of an attempt: its files, arguments and environment.

use super::log_relay::LogRelay;
use super::process::Process;
use crate::child::ChildEnvironment;
use crate::cluster::record::{Definition, Deployment, Member, Name};
use crate::cluster::state::{Attempt, Pipeline};
use crate::definition::inspect::Draft;
use crate::definition::ordered_start::OrderedStart;
use crate::node::output::Output;
use crate::node::{Notification, Server, cannot, program, settings};
use crate::shared_views::Sharing;
use highwater_checkpoint::log;
use highwater_checkpoint::shared_views::Upstreams;
use highwater_core::error::{Error, Result};
use highwater_runtime::mesh::SECRET_ENV;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

/// The attributes of a process in its traces and exported log lines.
const RESOURCE_ENV: &str = "OTEL_RESOURCE_ATTRIBUTES";

impl Server {
    /// Starts the process of `open`, an attempt or follower of `pipeline`. The supervising thread is notified of its exit. `project` is the
    /// definition's folder in the copy of its Python project.
    pub(crate) fn launch(
        self: &Arc<Self>,
        name: &Name,
        pipeline: &Pipeline,
        open: &Attempt,
        project: Option<&Path>,
    ) -> Result<Process> {
        let Some(recorded) = &pipeline.spec else {
            return Err(Error::internal("an attempt that is not in the log"));
        };
        let (attempt, spec, definition) = (open.number, &recorded.spec, definition_of(pipeline, open.version)?);
        let (notes, output) = (self.notes(name, open), self.output(name));
        fs::create_dir_all(&notes).map_err(cannot(&notes))?;
        let file = self.local_definitions(name).join(open.version.to_string()).join(&definition.file);
        let bundle = self.local_definitions(name).join(format!("{}.files", open.version));
        let draft = self.submitted(name, Some(open.version))?.1.migrated();
        // A primary of the same version may be reading its copy.
        let primary = pipeline.open().filter(|primary| primary.number < attempt && primary.version == open.version);
        if primary.is_none_or(|primary| primary.index_of(&self.me().node.name).is_none()) {
            file.parent()
                .map_or(Ok(()), fs::create_dir_all)
                .and_then(|()| fs::write(&file, &draft.text))
                .map_err(cannot(&file))?;
            draft.files.write_to(&bundle, project).map_err(cannot(&bundle))?;
        }
        let mut command = self.run_command(name, definition, &draft, open, &file)?;
        if open.members.is_empty() {
            let Deployment { workers, processes, .. } = open.deployment.unwrap_or(spec.deployment());
            command.args(["--workers", &workers.to_string(), "--processes", &processes.to_string()]);
        } else {
            self.add_mesh(&mut command, open, &notes.join("hosts"))?;
            // another node may still be fetching the project
            command.args(project.map(|_| "--connect-timeout=5m"));
        }
        let first_start = spec.first_start.clone().filter(|_| open.first).unwrap_or_default();
        let upgrade = pipeline.pending_upgrade(open.checkpoint);
        let saves_first = upgrade.is_some_and(|upgrade| upgrade.savepoint && pipeline.is_current(open));
        command.arg(OrderedStart { first_start, saves_first }.argument());
        command.envs(self.memory_variables(pipeline, open.version).into_iter().flatten());
        let upstreams = Upstreams {
            shapes: definition.upstream_shapes(),
            store: Some(self.places.store.clone()),
            reader: Some(name.to_string()),
        };
        Sharing::pass(upstreams, &self.places.directory, &notes, &mut command).map_err(cannot(&notes))?;
        let broker = definition.embedded_broker.then(|| self.embedded_broker()).transpose()?;
        let restarts = pipeline.restarts(Some(open.spec));
        let environment = ChildEnvironment {
            notes,
            suspect: restarts.suspect().filter(|_| open.follower.is_none()),
            follower: open.follower,
            broker: broker.as_deref(),
            attempt: Some(&log::Attempt { cluster: self.state().cluster().to_owned(), number: attempt, over: false }),
            folder: Some(&draft.folder),
            bundle: Some(&bundle),
            admin_socket: Some(&self.admin_socket(name, attempt)),
            policy: Some(&self.places.policy),
        };
        let (server, pipeline) = (Arc::clone(self), name.clone());
        let ended = move |status| server.notify(Notification::Ended { pipeline, attempt, status });
        let output = Output::create(&output, attempt).map_err(cannot(&output))?;
        Process::start(command, &environment, output, LogRelay { pipeline: name.clone(), attempt }, ended)
    }

    /// Folder for the exit report of the process that is started for `attempt`.
    pub(crate) fn notes(&self, name: &Name, attempt: &Attempt) -> PathBuf {
        self.places.directory.join("notes").join(name.as_str()).join(attempt.record.to_string())
    }

    /// Folder for the local copies of a pipeline's versions.
    fn local_definitions(&self, name: &Name) -> PathBuf {
        self.places.directory.join("definitions").join(name.as_str())
    }

    /// `highwater run` with `file`, the local copy of the definition's `draft`.
    fn run_command(
        &self,
        name: &Name,
        definition: &Definition,
        draft: &Draft,
        open: &Attempt,
        file: &Path,
    ) -> Result<Command> {
        let mut command = program()?;
        command.arg("run").arg(file).arg("--no-progress").args(settings(&draft.settings));
        command.current_dir(&draft.directory);
        // the last value wins: checkpoints go to the store that the server has validated and reads
        command.arg("--set").arg(format!("pipeline.name={}", definition.running_name(name)));
        command.arg("--set").arg(format!("checkpoint_store={}", definition.store));
        let inherited = std::env::var(RESOURCE_ENV).map(|given| given + ",").unwrap_or_default();
        command.env(RESOURCE_ENV, format!("{inherited}highwater.pipeline={name},highwater.attempt={}", open.number));
        Ok(command)
    }

    /// Adds the options by which the process connects to its peers on other nodes. Their addresses are written to `hosts`.
    fn add_mesh(&self, command: &mut Command, open: &Attempt, hosts: &Path) -> Result<()> {
        let index = open.index_of(&self.me().node.name).ok_or_else(|| Error::internal("an attempt of other nodes"))?;
        let own = &open.members[index];
        let port = own.address.rsplit(':').next().and_then(|port| port.parse().ok());
        let port =
            port.ok_or_else(|| Error::corrupt(format!("the log has an address without a port: {}", own.address)))?;
        let addresses: Vec<&str> = open.members.iter().flat_map(Member::addresses).collect();
        fs::write(hosts, addresses.join("\n")).map_err(cannot(hosts))?;
        command.arg("--hosts").arg(hosts).args([
            "--process",
            &open.first_process(index).to_string(),
            "--processes",
            &own.addresses().count().to_string(),
            "--workers",
            &own.workers.to_string(),
        ]);
        command.args(["--bind", &SocketAddr::new(self.network.listen, port).to_string()]);
        match &self.network.tls {
            Some(tls) => command.arg("--tls").arg(tls.folder()),
            // the server itself listens on loopback, or was started with this flag
            None => command.arg("--insecure"),
        };
        // each attempt gets a secret that is valid for no other
        let secret = blake3::hash(format!("{} {}", self.mesh_secret.reveal(), open.record).as_bytes());
        command.env(SECRET_ENV, secret.to_hex().as_str());
        Ok(())
    }
}

pub(crate) fn definition_of(pipeline: &Pipeline, version: u64) -> Result<&Definition> {
    let missing = || Error::corrupt(format!("the log has no version {version} of the definition"));
    pipeline.definition(version).ok_or_else(missing)
}
