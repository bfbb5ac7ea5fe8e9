//! The cluster's log in the checkpoint store, and the state that follows from it.

use super::contacts::Identity;
use super::record::{Event, Leader, Name, Node, Record, is_loopback};
use super::state::State;
use bytes::Bytes;
use highwater_checkpoint::journal::{Boundary, Journal};
use highwater_checkpoint::store::{Created, Store, nonce};
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use highwater_runtime::mesh::Secret;
use std::sync::Arc;

/// The folder of the cluster's own objects in the checkpoint store. No pipeline of a server can have this name.
const FOLDER: &str = "_cluster";

/// Number of obsolete records at which they are deleted.
const GARBAGE_MAX: usize = 256;

/// The cluster's log.
pub struct ClusterLog {
    store: Store,
    journal: Journal<Record>,
    state: Arc<State>,
    /// Number of the last record in `state`.
    applied: u64,
    progress: Progress,
}

/// Numbers of times that this process has read the log to its end, and appended to it.
#[derive(Debug, Clone, Copy, Default)]
pub struct Progress {
    /// Number of reads.
    pub read: u64,
    /// Number of appends.
    pub appended: u64,
}

impl ClusterLog {
    /// Opens the log at `location`, a checkpoint store.
    pub fn open(location: &str) -> Result<Self> {
        Self::in_store(Store::open(location, FOLDER)?)
    }

    /// Opens the log in `store`.
    pub fn in_store(store: Store) -> Result<Self> {
        let journal = Journal::read(&store)?;
        let mut log = ClusterLog { store, journal, state: Arc::default(), applied: 0, progress: Progress::default() };
        log.catch_up();
        Ok(log)
    }

    /// The state after the last known record.
    pub fn state(&self) -> Arc<State> {
        Arc::clone(&self.state)
    }

    /// Number of the last known record.
    pub fn last(&self) -> u64 {
        self.applied
    }

    /// This process's reads and appends so far.
    pub fn progress(&self) -> Progress {
        self.progress
    }

    /// Reads the records that other servers have appended.
    pub fn refresh(&mut self) -> Result<()> {
        self.journal.refresh()?;
        self.catch_up();
        self.progress.read += 1;
        Ok(())
    }

    fn catch_up(&mut self) {
        let new = self.journal.records().iter().filter(|(number, _)| *number > self.applied);
        let state = Arc::make_mut(&mut self.state);
        new.for_each(|(number, record)| state.apply(*number, record));
        self.applied = self.journal.records().last().map_or(self.applied, |(number, _)| self.applied.max(*number));
    }

    /// Appends the event that `event` derives from the state, if any, and returns its number. `event` is called again
    /// after each conflict with another writer.
    ///
    /// # Errors
    /// Those of `event`. `Unavailable` if the store does not respond: the record may be in the log nevertheless.
    pub fn append(&mut self, at: Micros, event: impl Fn(&State) -> Result<Option<Event>>) -> Result<Option<u64>> {
        self.append_by(at, None, event)
    }

    /// As [`ClusterLog::append`], for an event that the holder of the token called `by` has asked for.
    pub fn append_by(
        &mut self,
        at: Micros,
        by: Option<&str>,
        event: impl Fn(&State) -> Result<Option<Event>>,
    ) -> Result<Option<u64>> {
        loop {
            self.refresh()?;
            let Some(event) = event(&self.state)? else { return Ok(None) };
            if let Some(number) = self.journal.append_next(Record { at, by: by.map(str::to_owned), event })? {
                self.catch_up();
                self.progress.appended += 1;
                // the append has succeeded, so a failed sweep is no error: the next append sweeps again
                if let Err(error) = self.sweep() {
                    tracing::warn!("old log records cannot be deleted: {error}");
                }
                return Ok(Some(number));
            }
        }
    }

    /// As [`ClusterLog::append`], for events that only the leader may append: nothing if `me` does not lead any more.
    pub fn append_leading(
        &mut self,
        at: Micros,
        me: &Identity,
        event: impl Fn(&State) -> Result<Option<Event>>,
    ) -> Result<Option<u64>> {
        self.append(at, |state| match state.leading() {
            Some(leader) if leader.joined == me.joined => event(state),
            _ => Ok(None),
        })
    }

    /// Refuses a server that [`ClusterLog::join`] would refuse, before it has changed anything on its machine.
    ///
    /// # Errors
    /// As [`ClusterLog::join`].
    pub fn check_can_join(&self, node: &Node, is_alive: impl Fn(&str, u32, u64) -> bool) -> Result<()> {
        check_can_join(&self.state, node, is_alive)
    }

    /// Adds a server to the cluster, and returns the number of the record.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) if a server of this name uses the store and is alive, as far as `is_alive` can
    /// tell, or if the servers there could not reach this one.
    pub fn join(&mut self, at: Micros, node: &Node, is_alive: impl Fn(&str, u32, u64) -> bool) -> Result<u64> {
        let joined = self.append(at, |state| {
            check_can_join(state, node, &is_alive)?;
            Ok(Some(Event::Join(node.clone())))
        })?;
        joined.ok_or_else(|| Error::internal("a server has not joined its cluster"))
    }

    /// Appends the term after `term` with `node` as leader, unless another node wins the race.
    pub fn lead(&mut self, at: Micros, node: &Node, term: u64) -> Result<()> {
        let new_id = nonce()?;
        let lead = |state: &State| {
            let cluster = state.leader.as_ref().map_or(&new_id, |(_, before)| &before.cluster).clone();
            let Node { name, address, host, process, start_ticks, version, .. } = node.clone();
            let leader =
                Leader { term: term + 1, cluster, node: Some(name), address, host, process, start_ticks, version };
            Ok((state.term() == term).then_some(Event::Lead(leader)))
        };
        self.append(at, lead).map(drop)
    }

    /// Deletes obsolete records, once there are many.
    fn sweep(&mut self) -> Result<()> {
        let needed = self.state.records();
        let records = self.journal.records();
        if records.len() < needed.len() + GARBAGE_MAX {
            return Ok(());
        }
        // there is always a record after a boundary
        let Some((number, _)) = records.len().checked_sub(2).map(|before_last| records[before_last].clone()) else {
            return Ok(());
        };
        let kept = self.journal.with_checksums().filter(|(known, ..)| *known <= number && needed.contains(known));
        let kept = kept.map(|(known, _, sum)| (known, sum.to_owned())).collect();
        self.journal.advance(Boundary { number, kept })?;
        self.journal.delete_dropped().map(drop)
    }

    /// The secret by which the processes of this cluster's pipelines authenticate each other. The first server creates it.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) if the store lets it be created twice: no log is safe there.
    pub fn mesh_secret(&self) -> Result<Secret> {
        let generate = || Ok(Secret::generate()?.reveal().to_owned());
        if let Some(text) = self.store.create_and_verify("mesh-secret", generate)? {
            return Secret::parse(&String::from_utf8_lossy(&text));
        }
        let error = format!(
            "the store at {} overwrites an object that it is asked to create only if absent",
            self.store.location()
        );
        Err(Error::invalid(error).help("use a store with conditional writes (If-None-Match)"))
    }

    /// Keeps the text of a definition, before the record of its version.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](highwater_core::error::ErrorKind::Unavailable) if another text has this version now: try the next one.
    pub fn keep_definition(&self, pipeline: &Name, version: u64, text: &str) -> Result<bool> {
        let created = self.store.create(&definition(pipeline, version), Bytes::from(text.to_owned()))?;
        Ok(matches!(created, Created::New))
    }

    /// The store of the log, for objects that are read and written without holding it.
    pub(crate) fn store(&self) -> Store {
        self.store.clone()
    }

    /// The text of a definition.
    pub fn definition(&self, pipeline: &Name, version: u64) -> Result<String> {
        let path = definition(pipeline, version);
        let missing = || Error::corrupt(format!("checkpoint store '{}': \"{path}\" is missing", self.store.location()));
        let bytes = self.store.get(&path)?.ok_or_else(missing)?;
        String::from_utf8(bytes.to_vec()).map_err(|_| Error::corrupt(format!("\"{path}\" is not UTF-8")))
    }
}

/// Refuses `node` if it cannot be a part of the cluster.
fn check_can_join(state: &State, node: &Node, is_alive: impl Fn(&str, u32, u64) -> bool) -> Result<()> {
    let used = |address: &str, process: u32| format!("a server uses this store already: {address} (process {process})");
    if let Some(other) = state.nodes.get(&node.name).map(|known| &known.node)
        && is_alive(&other.host, other.process, other.start_ticks)
    {
        let help =
            "submit to that server, or give this one its own --store, or its own --name to have both in one cluster";
        return Err(Error::invalid(used(&other.address, other.process)).help(help));
    }
    let Some((_, leader)) = &state.leader else { return Ok(()) };
    if leader.node.is_none() && is_alive(&leader.host, leader.process, leader.start_ticks) {
        let help = "submit to that one, or give this one a --store of its own";
        return Err(Error::invalid(used(&leader.address, leader.process)).help(help));
    }
    if !leader.can_reach(node) && !is_loopback(&leader.address) {
        let error = format!(
            "the other servers of this store would be unable to reach this one: they are at {}",
            leader.address
        );
        return Err(Error::invalid(error).help("--listen gives it an address that they can reach"));
    }
    Ok(())
}

fn definition(pipeline: &Name, version: u64) -> String {
    format!("definitions/{pipeline}/{version}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::{Deployment, Spec};

    fn node(name: &str, address: &str) -> Node {
        let (name, address, version) = (Name::new(name).unwrap(), address.to_owned(), "0".to_owned());
        Node {
            name,
            address,
            host: "here".to_owned(),
            process: 1,
            start_ticks: 1,
            slots: 1,
            memory: None,
            version,
            mesh_ports: None,
        }
    }

    /// Joins, and becomes leader if there is none.
    fn join(log: &mut ClusterLog, name: &str, address: &str) -> Identity {
        let node = node(name, address);
        let joined = log.join(0, &node, |_, _, _| false).unwrap();
        log.lead(0, &node, log.state.term()).unwrap();
        Identity { node, joined }
    }

    fn set_spec(pipeline: &str, workers: u16) -> Event {
        let spec = Spec::running(Deployment { version: 1, workers, processes: 1 });
        Event::SetSpec { pipeline: Name::new(pipeline).unwrap(), spec, request: None }
    }

    #[test]
    fn newer_leader_fences_the_older() {
        let store = Store::in_memory(FOLDER);
        let open = || ClusterLog::in_store(store.clone()).unwrap();
        let (mut old, mut new) = (open(), open());
        let first = join(&mut old, "a", "old");
        assert!(old.append_leading(0, &first, |_| Ok(Some(set_spec("a", 1)))).unwrap().is_some());
        join(&mut new, "b", "new");
        assert_eq!(old.append_leading(0, &first, |_| Ok(Some(set_spec("a", 2)))).unwrap(), None);
        // a desired state may come from any server
        assert!(old.append(0, |_| Ok(Some(set_spec("a", 3)))).unwrap().is_some());
        // the term was taken meanwhile
        old.lead(0, &first.node, 1).unwrap();
        assert_eq!(old.state.leading().unwrap().node.address, "new");
        new.refresh().unwrap();
        let clusters = [&old, &new].map(|log| log.state.leader.as_ref().unwrap().1.cluster.clone());
        assert_eq!(clusters[0], clusters[1]);
        assert_eq!(clusters[0].len(), 16);
    }

    #[test]
    fn join_rejects_duplicate_or_unreachable_nodes() {
        let mut log = ClusterLog::in_store(Store::in_memory(FOLDER)).unwrap();
        let mut refused = |node: &Node, is_alive: bool| {
            log.join(0, node, |_, _, _| is_alive).map_or_else(|error| error.to_string(), |_| String::new())
        };
        assert_eq!(refused(&node("a", "http://127.0.0.1:1"), true), "");
        assert!(refused(&node("a", "http://127.0.0.1:2"), true).contains("already: http://127.0.0.1:1"));
        assert_eq!(refused(&node("a", "http://127.0.0.1:2"), false), "");
        assert_eq!(refused(&node("b", "http://127.0.0.1:3"), true), "");
        join(&mut log, "c", "https://10.0.0.1:1");
        let remote = Node { host: "there".to_owned(), ..node("d", "http://127.0.0.1:1") };
        let error = log.join(0, &remote, |_, _, _| false).unwrap_err();
        assert!(error.to_string().contains("unable to reach this one"), "{error}");
        log.join(0, &Node { address: "https://10.0.0.2:1".to_owned(), ..remote }, |_, _, _| false).unwrap();
    }

    #[test]
    fn sweep_deletes_only_obsolete_records() {
        let store = Store::in_memory(FOLDER);
        let mut log = ClusterLog::in_store(store.clone()).unwrap();
        join(&mut log, "a", "it");
        log.append(0, |_| Ok(Some(set_spec("early", 7)))).unwrap();
        for workers in 0..3 * GARBAGE_MAX as u16 {
            log.append(0, |_| Ok(Some(set_spec(["a", "b"][usize::from(workers % 2)], workers)))).unwrap();
        }
        assert!(store.list("log").unwrap().len() < GARBAGE_MAX + crate::cluster::state::CHANGES_MAX + 10);
        assert_eq!(*ClusterLog::in_store(store).unwrap().state(), *log.state());
        assert_eq!(log.state().pipelines[&Name::new("early").unwrap()].spec.as_ref().unwrap().spec.workers, 7);
    }
}
