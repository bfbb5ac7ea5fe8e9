//! How the processes find and connect to each other.
//!
//! Each process listens from its start to its end, and dials every lower index, first for control, then for data.
//! Attempts are repeated until the connect deadline, unless the refusal is final. The listener also responds after the
//! start. So a second process with the same index, or one of another generation, learns why it is refused.

use crate::handshake::{Credentials, Hello, Kind, Rejection, accept, dial};
use crate::peers::{Message, Watch};
use crate::socket::Socket;
use highwater_core::error::{Error, Result};
use highwater_core::time::Backoff;
use socket2::{SockRef, TcpKeepalive};
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{fmt, io, thread};

/// Maximum number of concurrent handshakes, authenticated or not.
const PENDING_MAX: usize = 64;
/// Interval at which the listener checks whether the mesh is closed.
const ACCEPT_TIMEOUT: Duration = Duration::from_millis(200);
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(20), longest: Duration::from_secs(1) };

/// Method by which the processes find each other.
#[derive(Debug)]
pub enum Rendezvous {
    /// On several machines: process `i` is reached at `addresses[i]`.
    Hosts {
        /// `host:port` of each process, the same list everywhere.
        addresses: Vec<String>,
        /// The address to listen on if it is not this process's own: `0.0.0.0:7000`.
        bind: Option<String>,
    },
    /// On one machine, for process 0: the others get its listener's address when they are started.
    Coordinate {
        /// The listener that the others connect to.
        listener: TcpListener,
        /// Polled during the wait for the others: returns an error if one of them can no longer connect.
        lost: Lost,
    },
    /// On one machine, for the other processes: the address of process 0, which sends them the other addresses.
    Dial(SocketAddr),
}

impl Rendezvous {
    /// For process 0 on one machine: listens on a free port of the loopback interface, and returns its address.
    ///
    /// # Errors
    /// `Unavailable` if there is no free port.
    pub fn coordinate() -> Result<(Self, SocketAddr)> {
        let listener = listen("127.0.0.1:0")?;
        let address = listener.local_addr().map_err(|error| cannot_listen("127.0.0.1:0", error))?;
        Ok((Rendezvous::Coordinate { listener, lost: Lost(Box::new(|| None)) }, address))
    }

    /// Ends the wait for the others as soon as `reason` returns an error, because one of them can no longer connect.
    /// Only process 0 on one machine can know that.
    pub fn unless(mut self, reason: impl Fn() -> Option<Error> + Send + 'static) -> Self {
        if let Rendezvous::Coordinate { lost, .. } = &mut self {
            *lost = Lost(Box::new(reason));
        }
        self
    }
}

/// Returns an error if one of the other processes can no longer connect.
pub struct Lost(Box<dyn Fn() -> Option<Error> + Send>);

impl fmt::Debug for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Lost(…)")
    }
}

fn listen(address: &str) -> Result<TcpListener> {
    TcpListener::bind(address).map_err(|error| cannot_listen(address, error))
}

fn cannot_listen(address: &str, error: io::Error) -> Error {
    Error::unavailable(format!("cannot listen on {address}: {error}"))
        .help("give this process an address of this machine and a free port")
        .caused_by(error)
}

/// Connects to all other processes. Returns the data connections by process, `None` for this one.
pub(super) fn connect(
    rendezvous: Rendezvous,
    credentials: Credentials,
    watch: &Arc<Watch>,
) -> Result<Vec<Option<Socket>>> {
    let until = watch.clock.monotonic() + watch.deadlines.connect;
    let process = watch.process;
    let processes = watch.lock().peers.len();
    match rendezvous {
        Rendezvous::Coordinate { .. } if process != 0 => return Err(Error::invalid("only process 0 coordinates")),
        Rendezvous::Dial(_) if process == 0 => return Err(Error::invalid("process 0 coordinates, the others dial it")),
        Rendezvous::Hosts { addresses, bind } => {
            if addresses.len() != processes {
                return Err(Error::invalid(format!(
                    "{} addresses are given for {processes} processes",
                    addresses.len()
                ))
                .help("give one address for each process, in order"));
            }
            spawn_listener(listen(bind.as_ref().unwrap_or(&addresses[process]))?, &credentials, watch)?;
            name_all(watch, &addresses);
            spawn_dialers(&addresses, 0..process, &credentials, until, watch)?;
        }
        Rendezvous::Coordinate { listener, lost } => {
            let own = listener.local_addr().map_err(|error| cannot_listen("127.0.0.1", error))?;
            spawn_listener(listener, &credentials, watch)?;
            let table = watch.wait(Some(until), |state| {
                if let Some(error) = (lost.0)() {
                    return Some(Err(error));
                }
                let others =
                    state.peers[1..].iter().map(|peer| peer.listen_address.clone().filter(|_| peer.has_control()));
                std::iter::once(Some(own.to_string())).chain(others).collect::<Option<Vec<_>>>().map(Ok)
            });
            let table = table.ok_or_else(|| missing(watch))??;
            name_all(watch, &table);
            watch.broadcast(&Message::Table(table));
        }
        Rendezvous::Dial(coordinator) => {
            let listener = listen("127.0.0.1:0")?;
            let own = listener.local_addr().map_err(|error| cannot_listen("127.0.0.1:0", error))?;
            spawn_listener(listener, &credentials, watch)?;
            let mut known = vec![String::new(); processes];
            known[0] = coordinator.to_string();
            name_all(watch, &known);
            let credentials = credentials.listening_at(own.to_string());
            spawn_dialers(&known, 0..1, &credentials, until, watch)?;
            let table = watch.wait(Some(until), |state| state.table.clone()).ok_or_else(|| missing(watch))?;
            name_all(watch, &table);
            spawn_dialers(&table, 1..process, &credentials, until, watch)?;
        }
    }
    let sockets = watch.wait(Some(until), |state| {
        let complete =
            state.peers.iter().enumerate().all(|(peer, it)| peer == process || it.data.is_some() && it.has_control());
        complete.then(|| state.peers.iter_mut().map(|peer| peer.data.take()).collect())
    });
    sockets.ok_or_else(|| missing(watch))
}

fn name_all(watch: &Watch, addresses: &[String]) {
    watch.update(|state| {
        for (peer, address) in state.peers.iter_mut().zip(addresses) {
            peer.address.clone_from(address);
        }
    });
}

/// The failure that ended the start, or a list of the missing processes with the last error of each.
fn missing(watch: &Watch) -> Error {
    if let Some(failure) = watch.failure() {
        return failure;
    }
    let processes = watch.lock().peers.len();
    let absent = (0..processes).filter(|peer| *peer != watch.process).filter_map(|peer| {
        let name = watch.name(peer);
        let state = watch.lock();
        let it = &state.peers[peer];
        let last_error = it.last_error.as_ref().map(|cause| format!(": {cause}")).unwrap_or_default();
        (!it.has_control() || it.claimed != [true; 2]).then(|| format!("{name}{last_error}"))
    });
    let absent: Vec<_> = absent.collect();
    let waited = humantime::format_duration(watch.deadlines.connect);
    let text = match absent.is_empty() {
        true => format!("the other processes are not connected to each other after {waited}"),
        false => format!("not connected after {waited}: {}", absent.join(", ")),
    };
    Error::unavailable(text).help("start all processes, and see that they reach each other's address")
}

/// Starts a thread for each process in `range` that connects to it.
fn spawn_dialers(
    addresses: &[String],
    range: std::ops::Range<usize>,
    credentials: &Credentials,
    until: Duration,
    watch: &Arc<Watch>,
) -> Result<()> {
    for peer in range {
        let (address, credentials, watch) = (addresses[peer].clone(), credentials.clone(), Arc::clone(watch));
        spawn(format!("mesh:dial-{peer}"), move || {
            for kind in [Kind::Control, Kind::Data] {
                if let Err(error) = reach(peer, &address, kind, &credentials, until, &watch) {
                    return watch.fail(error.within(format!("process {peer} ({address})")));
                }
            }
        })?;
    }
    Ok(())
}

fn spawn(name: String, work: impl FnOnce() + Send + 'static) -> Result<()> {
    let spawned = thread::Builder::new().name(name).spawn(work);
    spawned.map(drop).map_err(|error| Error::unavailable("no thread is left").caused_by(error))
}

/// Dials `peer` until it is connected, the deadline has passed, or it finally refuses.
fn reach(
    peer: usize,
    address: &str,
    kind: Kind,
    credentials: &Credentials,
    until: Duration,
    watch: &Arc<Watch>,
) -> Result<()> {
    let mut pause = BACKOFF.first;
    while !watch.has_failed() && watch.clock.monotonic() < until {
        let deadline = watch.deadlines.handshake;
        let attempt = open(address, watch)
            .and_then(|tcp| Socket::dialed(tcp, address, credentials.tls.as_deref(), deadline, &*watch.clock))
            .map_err(|error| Rejection::NotAPeer(error.to_string()))
            .and_then(|stream| dial(&stream, credentials, kind, peer, deadline, &*watch.clock).map(|()| stream));
        let last_error = match attempt {
            Ok(stream) => {
                watch.update(|state| state.peers[peer].claimed[kind as usize] = true);
                return watch.attach(peer, kind, stream);
            }
            Err(Rejection::Refused { error, older: false, .. }) => return Err(error),
            Err(Rejection::Refused { error, .. }) => error.to_string(),
            Err(Rejection::NotAPeer(cause)) => cause,
        };
        watch.update(|state| state.peers[peer].last_error = Some(last_error));
        thread::sleep(pause);
        pause = BACKOFF.after(pause);
    }
    Ok(())
}

fn open(address: &str, watch: &Watch) -> io::Result<TcpStream> {
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    for address in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, watch.deadlines.handshake) {
            Ok(stream) => {
                tune(&stream, watch)?;
                return Ok(stream);
            }
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Turns off Nagle's delay, and lets the kernel give up on a machine that is gone. Heartbeats notice that earlier; the kernel's
/// limit is for a connection that is blocked in a write.
fn tune(stream: &TcpStream, watch: &Watch) -> io::Result<()> {
    let timeout = watch.deadlines.peer_timeout.max(Duration::from_secs(1));
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(timeout).with_interval(timeout))?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(timeout * 2))?;
    Ok(())
}

/// Accepts connections until the mesh is closed.
fn spawn_listener(listener: TcpListener, credentials: &Credentials, watch: &Arc<Watch>) -> Result<()> {
    SockRef::from(&listener)
        .set_read_timeout(Some(ACCEPT_TIMEOUT))
        .map_err(|error| Error::unavailable("the listener cannot be set up").caused_by(error))?;
    let (credentials, watch) = (credentials.clone(), Arc::clone(watch));
    spawn("mesh:listen".into(), move || {
        let pending = Arc::new(AtomicUsize::new(0));
        let rejections = Arc::new(AtomicUsize::new(0));
        while !watch.lock().closed {
            let (stream, from) = match listener.accept() {
                Ok(accepted) => accepted,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                Err(error) => {
                    // too many open files, or a client that closed at once
                    tracing::debug!("a connection could not be accepted: {error}");
                    thread::sleep(BACKOFF.first);
                    continue;
                }
            };
            if pending.fetch_add(1, Ordering::AcqRel) >= PENDING_MAX {
                pending.fetch_sub(1, Ordering::AcqRel);
                log_rejection(&rejections, from, "came while too many other handshakes were in progress");
                continue;
            }
            let (credentials, watch) = (credentials.clone(), Arc::clone(&watch));
            let (done, rejections) = (Arc::clone(&pending), Arc::clone(&rejections));
            let spawned = spawn("mesh:hear".into(), move || {
                if let Err(not_a_peer) = accept_peer(stream, from, &credentials, &watch) {
                    log_rejection(&rejections, from, &not_a_peer);
                }
                done.fetch_sub(1, Ordering::AcqRel);
            });
            if spawned.is_err() {
                pending.fetch_sub(1, Ordering::AcqRel);
            }
        }
    })
}

/// Logs a connection that was refused: the first 20, then fewer and fewer.
fn log_rejection(rejections: &AtomicUsize, from: SocketAddr, reason: &str) {
    let count = rejections.fetch_add(1, Ordering::Relaxed) + 1;
    if count <= 20 || count.is_power_of_two() {
        tracing::warn!("turned away a connection from {from}, number {count}: it {reason}");
    }
}

/// Handles one new connection. The error says what was wrong with it.
fn accept_peer(
    stream: TcpStream,
    from: SocketAddr,
    credentials: &Credentials,
    watch: &Arc<Watch>,
) -> Result<(), String> {
    tune(&stream, watch).map_err(|error| format!("broke the connection: {error}"))?;
    let stream = Socket::accepted(stream, credentials.tls.as_deref(), watch.deadlines.handshake, &*watch.clock)
        .map_err(|error| format!("failed in the TLS handshake: {error}"))?;
    let mut claimed = None;
    let claim = |hello: &Hello| {
        let free = watch.update(|state| {
            let place = &mut state.peers[hello.process].claimed[hello.kind as usize];
            !std::mem::replace(place, true)
        });
        claimed = free.then_some((hello.process, hello.kind));
        free
    };
    match accept(&stream, credentials, watch.deadlines.handshake, &*watch.clock, claim) {
        Ok(hello) => {
            watch.update(|state| {
                let peer = &mut state.peers[hello.process];
                if peer.address.is_empty() {
                    peer.address = hello.listen_address.clone().unwrap_or_else(|| from.to_string());
                }
                peer.listen_address = hello.listen_address.or(peer.listen_address.take());
            });
            watch.attach(hello.process, hello.kind, stream).map_err(|error| format!("could not be kept: {error}"))
        }
        Err(rejection) => {
            if let Some((process, kind)) = claimed {
                watch.update(|state| state.peers[process].claimed[kind as usize] = false);
            }
            Err(match rejection {
                Rejection::NotAPeer(not_a_peer) => not_a_peer,
                Rejection::Refused { error, process, .. } => {
                    let process = process.filter(|process| *process < watch.lock().peers.len());
                    if let Some(process) = process {
                        let last_error = format!("one from {from} was refused: {error}");
                        watch.update(|state| state.peers[process].last_error = Some(last_error));
                    }
                    format!("was refused: {error}")
                }
            })
        }
    }
}
