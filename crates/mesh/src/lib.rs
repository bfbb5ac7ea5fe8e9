//! The mesh: how the processes of a pipeline find, check and watch each other.
//!
//! Timely trusts its sockets and stops at the first fault: a lost peer panics its threads, a frozen one is never noticed, a
//! stray connection ends its listener. So we open and check the sockets ourselves. Each pair of processes has two connections:
//! *data*, which timely is given as a `stream::Link`, and *control*, which carries heartbeats with counters, the reason
//! of a failure, the request to stop and the `Finished` message. The process with the higher index dials.
//!
//! ```text
//! join ── listen, dial the lower indexes ── handshake on every connection ──▶ Mesh ── into_parts ──▶ builders for timely
//!                                                                                                    Guard, ends the sockets
//!                                                                                                    Peers, the control connections
//! ```
//! - No message is accepted before both sides have proven that they know the secret, and every read has a deadline. An
//!   unauthenticated connection is closed and logged; it neither ends nor blocks the process.
//! - After the handshake both sides are known to run the same pipeline, generation and plan, with equal numbers of processes
//!   and threads.
//! - The first failure wins, wakes the workers, and is sent to the others. Timely's threads never see it: they are parked.
//! - There is no global state, so a test can run several processes as threads of one.

#[doc(hidden)]
pub mod handshake;
mod header;
#[doc(hidden)]
pub mod peers;
mod progress;
mod rendezvous;
mod secret;
#[doc(hidden)]
pub mod socket;
mod stream;
#[doc(hidden)]
pub mod wire;

pub use peers::Peers;
pub use rendezvous::Rendezvous;
pub use secret::{SECRET_ENV, Secret};

use handshake::Credentials;
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use highwater_core::tls::Tls;
use peers::Watch;
use socket::Socket;
use std::io::{self, Read, Write};
use std::mem::ManuallyDrop;
use std::net::Shutdown;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, thread};
use stream::Link;
use timely::communication::Hooks;
use timely::communication::allocator::zero_copy::initialize::{CommsGuard, initialize_networking_from_sockets};
use timely::communication::allocator::{AllocatorBuilder, ProcessBuilder};

/// The identity of a run, equal in all its processes. Two processes that differ in it do not connect.
#[derive(Debug, Clone)]
pub struct Identity {
    /// The pipeline's name, at most 128 bytes.
    pub pipeline: String,
    /// The generation of the pipeline.
    pub generation: u64,
    /// The plan's hash. It is equal if the same definition was planned in the same way.
    pub fingerprint: [u8; 32],
    /// The secret by which the processes recognize each other. It is never sent.
    pub secret: Secret,
}

/// This process's place in the mesh.
#[derive(Debug)]
pub struct Membership {
    /// Index of this process, from 0.
    pub process: usize,
    /// Number of processes.
    pub processes: usize,
    /// Number of workers in each process.
    pub threads: usize,
    /// Method by which the processes find each other. Ignored if there is only one.
    pub rendezvous: Rendezvous,
}

/// Time limits and intervals of the mesh.
#[derive(Debug, Clone)]
pub struct Deadlines {
    /// Time limit until all processes are connected.
    pub connect: Duration,
    /// Time limit for one handshake, from its first byte to its last.
    pub handshake: Duration,
    /// Interval between heartbeats.
    pub heartbeat: Duration,
    /// Time without a byte from a peer after which it counts as lost.
    pub peer_timeout: Duration,
}

impl Default for Deadlines {
    fn default() -> Self {
        Deadlines {
            connect: Duration::from_secs(30),
            handshake: Duration::from_secs(5),
            heartbeat: Duration::from_secs(1),
            peer_timeout: Duration::from_secs(10),
        }
    }
}

/// All processes, connected and watched. Dropping it closes the connections.
pub struct Mesh {
    threads: usize,
    /// The data connections to all processes, `None` for this one; empty if there is only one process.
    sockets: Vec<Option<Socket>>,
    guard: Guard,
}

/// Connects this process with all others and starts to watch them.
///
/// # Errors
/// `Unavailable` if some process has not connected in time, with its index and address, or has gone again; `Fenced` if a peer
/// does not belong to this run, with the reason; `Invalid` if the membership is impossible.
pub fn join(identity: &Identity, membership: Membership, deadlines: Deadlines, clock: Arc<dyn Clock>) -> Result<Mesh> {
    join_with_tls(identity, membership, deadlines, None, clock)
}

/// As [`join`], with all connections inside mutual TLS if `tls` is given.
pub fn join_with_tls(
    identity: &Identity,
    membership: Membership,
    deadlines: Deadlines,
    tls: Option<Arc<Tls>>,
    clock: Arc<dyn Clock>,
) -> Result<Mesh> {
    let Membership { process, processes, threads, rendezvous } = membership;
    if process >= processes || threads == 0 {
        return Err(Error::invalid(format!("process {process} of {processes} with {threads} threads cannot exist"))
            .help("indexes count from 0, and each process has at least one thread"));
    }
    let watch = Watch::new(process, processes, deadlines, clock);
    let guard = Guard { comms: None, watch: Arc::clone(&watch) };
    if processes == 1 {
        return Ok(Mesh { threads, sockets: Vec::new(), guard });
    }
    let mut credentials = Credentials::new(identity, process, processes, threads)?;
    credentials.tls = tls;
    match rendezvous::connect(rendezvous, credentials, &watch) {
        Ok(sockets) => Ok(Mesh { threads, sockets, guard }),
        Err(error) => {
            watch.fail(error.clone());
            Err(error)
        }
    }
}

impl fmt::Debug for Mesh {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mesh").field("process", &self.guard.watch.process).finish_non_exhaustive()
    }
}

impl Mesh {
    /// The control connections to the other processes.
    pub fn peers(&self) -> Peers {
        Peers(Arc::clone(&self.guard.watch))
    }

    /// This process's index, the number of processes, and the workers in each.
    pub fn place(&self) -> (usize, usize, usize) {
        (self.guard.watch.process, self.sockets.len().max(1), self.threads)
    }

    /// Returns the `message` of process 0 in each process. Either all processes call it, or none.
    ///
    /// # Errors
    /// `Unavailable` if a connection breaks, or if the message takes longer than the time limit for connecting.
    pub fn broadcast(&self, message: Vec<u8>) -> Result<Vec<u8>> {
        let exchange = || -> io::Result<Vec<u8>> {
            let Some(mut first) = self.sockets.first().and_then(Option::as_ref) else {
                let frame = [&(message.len() as u64).to_be_bytes(), &message[..]].concat();
                self.sockets.iter().flatten().try_for_each(|mut socket| socket.write_all(&frame))?;
                return Ok(message);
            };
            first.tcp().set_read_timeout(Some(self.guard.watch.deadlines.connect))?;
            let mut length = [0; 8];
            first.read_exact(&mut length)?;
            let mut body = first.take(u64::from_be_bytes(length));
            let mut received = Vec::new();
            body.read_to_end(&mut received)?;
            first.tcp().set_read_timeout(None)?;
            if body.limit() == 0 { Ok(received) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
        };
        exchange().map_err(|error| Error::unavailable(format!("a process was lost at the start of the run: {error}")))
    }

    /// Gives timely the data connections. All builders must be used together, as `initialize_from` does.
    ///
    /// # Errors
    /// `Unavailable` if the operating system gives no thread or socket.
    pub fn into_parts(self) -> Result<(Vec<AllocatorBuilder>, Guard, Peers)> {
        let peers = self.peers();
        let Mesh { threads, sockets, mut guard } = self;
        let workers = ProcessBuilder::new_typed_vector(threads, Hooks::default().refill, None);
        if sockets.is_empty() {
            return Ok((workers.into_iter().map(AllocatorBuilder::Process).collect(), guard, peers));
        }
        let watch = &guard.watch;
        let process = watch.process;
        let processes = sockets.len();
        let links = sockets.into_iter().enumerate().map(|(peer, socket)| {
            socket.map(|socket| Link::new(socket, peer, process * threads..(process + 1) * threads, processes, watch))
        });
        let (builders, comms) =
            initialize_networking_from_sockets(workers, links.collect(), process, threads, Hooks::default())
                .map_err(|error| Error::unavailable("no thread or socket is left").caused_by(error))?;
        guard.comms = Some(ManuallyDrop::new(comms));
        Ok((builders.into_iter().map(AllocatorBuilder::Tcp).collect(), guard, peers))
    }
}

/// Holds timely's communication threads until [`Guard::release`]. If it is dropped instead, it sends a failure to the peers, if
/// there was one, closes the connections and leaves those threads behind.
#[must_use = "timely's last messages are lost if the process ends before they are sent"]
pub struct Guard {
    /// Dropping it waits for its threads, which a failure parks forever. So it is dropped only in `release`.
    comms: Option<ManuallyDrop<CommsGuard>>,
    watch: Arc<Watch>,
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard").field("process", &self.watch.process).finish_non_exhaustive()
    }
}

impl Guard {
    /// Waits until every process has sent its last data, and sends `Finished`, see [`Peers::finish`]. After a failure
    /// it instead sends that to the peers, closes all connections and leaves timely's threads parked. Call it when the
    /// local workers have returned; if one of them failed, after [`Peers::send_failure`].
    ///
    /// # Errors
    /// The failure, if there is one, even if it comes during the wait.
    pub fn release(mut self) -> Result<()> {
        if let Some(comms) = self.comms.take() {
            let watch = Arc::clone(&self.watch);
            let join = move || {
                drop(ManuallyDrop::into_inner(comms));
                watch.update(|state| state.drained = true);
            };
            thread::Builder::new()
                .name("mesh:end".into())
                .spawn(join)
                .map_err(|error| Error::unavailable("no thread is left to end the connections").caused_by(error))?;
            self.watch.wait(None, |state| state.drained.then_some(()));
        }
        match self.watch.failure() {
            Some(failure) => Err(failure),
            None => {
                self.watch.finish();
                // a peer that had not ended yet may have failed meanwhile
                self.watch.failure().map_or(Ok(()), Err)
            }
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(failure) = self.watch.failure() {
            // without a reason the others would report the closed connection as the cause
            self.watch.send_failure(&failure);
        }
        self.watch.close();
    }
}

/// Shuts down one or both directions. An error only means that the other side was first.
fn shut(stream: &Socket, how: Shutdown) {
    stream.tcp().shutdown(how).unwrap_or_default();
}
