//! The control connections between processes: heartbeats, counters, failures, the request to stop, clean shutdown.
//!
//! One thread for each control connection sends a heartbeat when it is due and reads messages. A peer counts as lost when no
//! byte has come for the peer timeout. That time is taken *before* a read that then finds nothing, so that a process that was
//! itself suspended for a while first reads the messages that wait for it. When a data connection is lost, the reason is
//! expected on the control connection: only after one heartbeat without one is the loss itself the failure.

use crate::handshake::Kind;
use crate::socket::Socket;
use crate::{Deadlines, shut, wire};
use highwater_core::error::{Cause, Error, ErrorKind, Result};
use highwater_core::time::Clock;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::io::ErrorKind::{ConnectionReset, Interrupted, WouldBlock};
use std::io::{Read, Write};
use std::net::Shutdown;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::{self, Thread};
use std::time::Duration;

/// Maximum number of counters that a process shares.
const SHARED_MAX: usize = 2048;
/// Maximum length of a failure's text, and of its advice, when sent to peers; in characters.
const TEXT_MAX: usize = 4096;

/// A handle on the control connections to the other processes. Clones share them.
#[derive(Clone)]
pub struct Peers(pub(super) Arc<Watch>);

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers")
            .field("process", &self.0.process)
            .field("failure", &self.failure())
            .finish_non_exhaustive()
    }
}

impl Peers {
    /// The first failure: a lost or failed peer, or the error given to [`Peers::send_failure`].
    pub fn failure(&self) -> Option<Error> {
        self.0.failure()
    }

    /// Number of timely messages received from other processes, both data and progress updates.
    pub fn messages_received(&self) -> u64 {
        self.0.messages_received.load(Ordering::Relaxed)
    }

    /// Has the progress updates on timely's `channel` summed before they are sent. Their times must be epochs.
    pub fn sum_progress_of(&self, channel: usize) {
        self.0.progress_channel.get_or_init(|| channel);
    }

    /// The lost peer, if the failure is that a peer went away without giving a reason, whichever process noticed it first.
    pub fn lost_peer(&self) -> Option<usize> {
        self.0.lock().lost_peer
    }

    /// Reports `error` as the reason why this process stops, to all peers and to its own workers. Returns when the peers have
    /// received it, or after one heartbeat. Only the first call has an effect.
    pub fn send_failure(&self, error: &Error) {
        self.0.fail(error.clone());
        self.0.send_failure(error);
    }

    /// Asks all processes to stop the pipeline cleanly. Process 0 coordinates that.
    pub fn request_stop(&self) {
        self.0.update(|state| state.stop = true);
        self.0.broadcast(&Message::Stop);
    }

    /// True once any process has asked for a stop.
    pub fn stop_requested(&self) -> bool {
        self.0.lock().stop
    }

    /// Unparks `thread` at a failure or a request to stop, also if that has happened already.
    pub fn unpark_on_change(&self, thread: Thread) {
        self.0.update(|state| state.listeners.push(thread));
    }

    /// Sets this process's counters, which are sent with its next heartbeat. Those after the first 2048 are left out.
    pub fn share(&self, mut counters: Vec<u64>) {
        counters.truncate(SHARED_MAX);
        self.0.lock().counters[self.0.process] = counters;
    }

    /// The latest counters of each process; empty for one that has not shared any.
    pub fn shared(&self) -> Vec<Vec<u64>> {
        self.0.lock().counters.clone()
    }

    /// Sends the last counters and `Finished`: this process has ended cleanly. From now on it is no failure if a peer
    /// goes away. Returns when all peers have sent `Finished` too, so that their last counters are here, or are gone.
    /// Waits no longer than the time limit of a handshake.
    pub fn finish(&self) {
        self.0.finish();
    }
}

/// A message on a control connection.
#[derive(Debug, Serialize, Deserialize)]
pub enum Message {
    Heartbeat {
        counters: Vec<u64>,
    },
    /// The listening address of each process.
    Table(Vec<String>),
    Failure {
        kind: String,
        text: String,
        help: Option<String>,
        /// The process whose loss is the failure.
        #[serde(default)]
        lost_peer: Option<usize>,
        /// See [`Error::external`].
        #[serde(default)]
        external: bool,
        #[serde(default)]
        cause: Option<Cause>,
        #[serde(default)]
        sink: Option<String>,
    },
    Stop,
    #[serde(rename = "Goodbye")]
    Finished {
        counters: Vec<u64>,
    },
}

const KINDS: [(&str, ErrorKind); 5] = [
    ("invalid", ErrorKind::Invalid),
    ("data", ErrorKind::Data),
    ("unavailable", ErrorKind::Unavailable),
    ("fenced", ErrorKind::Fenced),
    ("internal", ErrorKind::Internal),
];

impl Message {
    fn failure(error: &Error, lost_peer: Option<usize>) -> Self {
        let cut = |text: &str| text.chars().take(TEXT_MAX).collect();
        let kind = KINDS.iter().find(|(_, kind)| *kind == error.kind()).map_or("internal", |(name, _)| name);
        Message::Failure {
            kind: kind.into(),
            text: cut(&error.to_string()),
            help: error.advice().map(cut),
            lost_peer,
            external: error.is_external(),
            cause: error.cause(),
            sink: error.sink().map(cut),
        }
    }
}

/// State of the connections to the other processes, shared by all threads of this one.
pub struct Watch {
    pub process: usize,
    pub deadlines: Deadlines,
    pub clock: Arc<dyn Clock>,
    /// Number of messages that have arrived on the data connections.
    pub messages_received: AtomicU64,
    /// The channel on which timely sends the progress updates of the pipeline's dataflow, once that is built.
    pub progress_channel: OnceLock<usize>,
    /// The first failure. It is read often, so it is outside the lock.
    failure: OnceLock<Error>,
    state: Mutex<State>,
    changed: Condvar,
}

/// State of all peers, and the threads to wake when it changes.
#[derive(Default)]
pub(super) struct State {
    /// One for each process; this process's own place is not used.
    pub peers: Vec<Peer>,
    /// The listening addresses of all processes, once process 0 has sent them.
    pub table: Option<Vec<String>>,
    /// All of timely's threads have ended cleanly.
    pub drained: bool,
    /// All connections are closed, whatever the outcome.
    pub closed: bool,
    lost_peer: Option<usize>,
    /// The last message, a failure or `Finished`, has been sent.
    last_sent: bool,
    stop: bool,
    finished: bool,
    counters: Vec<Vec<u64>>,
    listeners: Vec<Thread>,
}

/// State of one peer.
#[derive(Default)]
pub(super) struct Peer {
    /// The peer's address, for error messages.
    pub address: String,
    /// The address on which the peer listens, if it has sent one.
    pub listen_address: Option<String>,
    /// For each [`Kind`] of connection: it exists or is being made.
    pub claimed: [bool; 2],
    /// The control connection, to write to.
    control: Option<Arc<Mutex<Socket>>>,
    /// The data connection, to be handed to timely.
    pub data: Option<Socket>,
    /// A second handle on the data connection, to close it.
    pub data_end: Option<Socket>,
    /// Why the last attempt to connect failed.
    pub last_error: Option<String>,
    /// Time and reason of the loss of the data connection.
    lost: Option<(Duration, String)>,
    /// The peer has ended cleanly.
    finished: bool,
    /// The control connection is closed.
    disconnected: bool,
}

impl Peer {
    /// True once the peer has a control connection.
    pub(super) fn has_control(&self) -> bool {
        self.control.is_some()
    }
}

impl Watch {
    pub fn new(process: usize, processes: usize, deadlines: Deadlines, clock: Arc<dyn Clock>) -> Arc<Self> {
        let state = State {
            peers: (0..processes).map(|_| Peer::default()).collect(),
            counters: vec![Vec::new(); processes],
            ..State::default()
        };
        let (state, changed) = (Mutex::new(state), Condvar::new());
        Arc::new(Watch {
            process,
            deadlines,
            clock,
            messages_received: AtomicU64::new(0),
            progress_channel: OnceLock::new(),
            failure: OnceLock::new(),
            state,
            changed,
        })
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        // every change is a single assignment, so a thread that panicked left nothing half done
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the state and wakes the threads that wait for it.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.lock();
        let result = change(&mut state);
        if self.has_failed() || state.stop {
            state.listeners.iter().for_each(Thread::unpark);
        }
        drop(state);
        self.changed.notify_all();
        result
    }

    /// Waits until `check` returns something. `None` after a failure, or when the clock has passed `until`.
    pub(super) fn wait<T>(&self, until: Option<Duration>, mut check: impl FnMut(&mut State) -> Option<T>) -> Option<T> {
        let mut state = self.lock();
        loop {
            if let Some(seen) = check(&mut state) {
                return Some(seen);
            }
            if self.has_failed() {
                return None;
            }
            let left = until.map_or(Duration::MAX, |until| until.saturating_sub(self.clock.monotonic()));
            if left.is_zero() {
                return None;
            }
            // wakes periodically, because the injected clock may differ from the one that times the wait
            let pause = left.min(Duration::from_millis(100));
            state = self.changed.wait_timeout(state, pause).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failure.get().is_some()
    }

    pub fn failure(&self) -> Option<Error> {
        self.failure.get().cloned()
    }

    /// Records `error` as the failure, if it is the first and the run has not ended cleanly.
    pub(super) fn fail(&self, error: Error) {
        self.update(|state| self.keep(state, error));
    }

    /// Records `error` as the failure under the same conditions; true if it was recorded.
    fn keep(&self, state: &State, error: Error) -> bool {
        !state.finished && !state.closed && self.failure.set(error).is_ok()
    }

    /// Display name of the peer: `process 1 (127.0.0.1:4711)`.
    pub(super) fn name(&self, peer: usize) -> String {
        match self.lock().peers[peer].address.as_str() {
            "" => format!("process {peer}"),
            address => format!("process {peer} ({address})"),
        }
    }

    /// Adds a connection to `peer` whose handshake has succeeded.
    pub(super) fn attach(self: &Arc<Self>, peer: usize, kind: Kind, stream: Socket) -> Result<()> {
        // the handshake's timeouts end here: data may be idle forever, and a heartbeat must not wait for a full buffer
        let timeout = matches!(kind, Kind::Control).then_some(self.deadlines.heartbeat);
        let spare = stream.clone();
        stream
            .tcp()
            .set_read_timeout(None)
            .and_then(|()| stream.tcp().set_write_timeout(timeout))
            .map_err(|error| Error::unavailable(format!("the connection cannot be kept: {error}")).caused_by(error))?;
        match kind {
            Kind::Data => self.update(|state| {
                let peer = &mut state.peers[peer];
                (peer.data, peer.data_end) = (Some(stream), Some(spare));
            }),
            Kind::Control => {
                self.update(|state| state.peers[peer].control = Some(Arc::new(Mutex::new(spare))));
                let watch = Arc::clone(self);
                thread::Builder::new()
                    .name(format!("mesh:control-{peer}"))
                    .spawn(move || watch.follow(peer, stream))
                    .map_err(|error| Error::unavailable("no thread is left").caused_by(error))?;
            }
        }
        Ok(())
    }

    /// Sends `message` to `peer`. Errors are ignored here: the thread that reads the connection finds them, with their reason.
    fn send(&self, peer: usize, message: &Message) {
        let control = self.lock().peers[peer].control.clone();
        if let Some(control) = control {
            let stream = control.lock().unwrap_or_else(PoisonError::into_inner);
            (&*stream).write_all(&wire::frame(message)).unwrap_or_default();
        }
    }

    pub(super) fn broadcast(&self, message: &Message) {
        let processes = self.lock().peers.len();
        (0..processes).for_each(|peer| self.send(peer, message));
    }

    /// Sends `error` to all peers as the last message, once, and waits until they have received it, or for a heartbeat. Without
    /// the wait it could be lost: if a process ends with unread bytes in a socket, its own last bytes may not arrive.
    pub(super) fn send_failure(&self, error: &Error) {
        if std::mem::replace(&mut self.lock().last_sent, true) {
            return;
        }
        let lost_peer = self.lock().lost_peer;
        self.broadcast(&Message::failure(error, lost_peer));
        let controls: Vec<_> = self.lock().peers.iter().filter_map(|peer| peer.control.clone()).collect();
        for control in controls {
            shut(&control.lock().unwrap_or_else(PoisonError::into_inner), Shutdown::Write);
        }
        self.linger(self.deadlines.heartbeat, |peer| peer.disconnected);
    }

    /// Waits until `done` is true for all connected peers, or until the timeout.
    fn linger(&self, timeout: Duration, done: impl Fn(&Peer) -> bool) {
        let until = self.clock.monotonic() + timeout;
        let mut state = self.lock();
        while state.peers.iter().any(|peer| peer.has_control() && !done(peer)) && self.clock.monotonic() < until {
            let pause = Duration::from_millis(20);
            state = self.changed.wait_timeout(state, pause).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// See [`Peers::finish`].
    pub(super) fn finish(&self) {
        let first = self.update(|state| !self.has_failed() && !std::mem::replace(&mut state.finished, true));
        if first {
            // no heartbeat may follow: if it met a closed connection, `Finished` could be lost with it
            let counters = self.update(|state| {
                state.last_sent = true;
                state.counters[self.process].clone()
            });
            self.broadcast(&Message::Finished { counters });
            self.linger(self.deadlines.handshake, |peer| peer.finished || peer.disconnected);
        }
    }

    /// Closes all connections. Threads that read or write one are parked, or end.
    pub(super) fn close(&self) {
        self.update(|state| {
            state.closed = true;
            for peer in &mut state.peers {
                peer.data_end.iter().for_each(|data| shut(data, Shutdown::Both));
            }
        });
        let controls: Vec<_> = self.lock().peers.iter().filter_map(|peer| peer.control.clone()).collect();
        for control in controls {
            shut(&control.lock().unwrap_or_else(PoisonError::into_inner), Shutdown::Both);
        }
    }

    /// Records that timely has lost the data connection to a peer.
    pub(super) fn on_data_lost(&self, peer: usize, how: String) {
        let now = self.clock.monotonic();
        self.lock().peers[peer].lost.get_or_insert((now, how));
    }

    /// Runs the control thread of `peer`: sends heartbeats and handles messages until the connection is closed.
    fn follow(&self, peer: usize, stream: Socket) {
        let last_received = self.clock.monotonic();
        let mut line = ControlReader {
            watch: self,
            peer,
            stream: &stream,
            last_received,
            next_heartbeat: last_received,
            inbox: Vec::new(),
        };
        let error = loop {
            if let Err(error) = line.turn() {
                break error;
            }
        };
        let error = error.within(self.name(peer));
        self.update(|state| {
            state.peers[peer].disconnected = true;
            if !state.peers[peer].finished && self.keep(state, error) {
                state.lost_peer = Some(peer);
            }
        });
        // tells the peer that its last message was received
        shut(&stream, Shutdown::Both);
    }

    pub fn on_message(&self, peer: usize, message: Message) {
        match message {
            Message::Heartbeat { counters } => {
                let mut state = self.lock();
                // a heartbeat that is handled after `Finished` has older counters
                if !state.peers[peer].finished {
                    state.counters[peer] = counters;
                }
            }
            Message::Table(table) => self.update(|state| {
                state.table = (peer == 0 && table.len() == state.peers.len()).then_some(table);
            }),
            Message::Failure { kind, text, help, lost_peer, external, cause, sink } => {
                let kind = KINDS.iter().find(|(name, _)| *name == kind).map_or(ErrorKind::Internal, |(_, kind)| *kind);
                let error = Error::new(kind, text).within(format!("{} stopped", self.name(peer)));
                let error = help.into_iter().fold(error, Error::help);
                let error = cause.into_iter().fold(error, Error::with_cause);
                let error = sink.into_iter().fold(error, Error::of_sink);
                let error = if external { error.external() } else { error };
                // a peer's failure counts even after this process has ended cleanly: the run continues until all have
                self.update(|state| {
                    if !state.closed && self.failure.set(error).is_ok() {
                        state.lost_peer = lost_peer.filter(|lost| *lost < state.peers.len());
                    }
                });
            }
            Message::Stop => self.update(|state| state.stop = true),
            Message::Finished { counters } => self.update(|state| {
                state.counters[peer] = counters;
                state.peers[peer].finished = true;
            }),
        }
    }
}

/// The reading side of a control connection.
struct ControlReader<'a> {
    watch: &'a Watch,
    peer: usize,
    stream: &'a Socket,
    /// Time of the last received bytes.
    last_received: Duration,
    next_heartbeat: Duration,
    /// Received bytes that are not a whole frame yet.
    inbox: Vec<u8>,
}

impl ControlReader<'_> {
    /// Sends a heartbeat if it is due, and reads once. An error means the end of the connection.
    fn turn(&mut self) -> Result<()> {
        let Watch { clock, deadlines, process, .. } = self.watch;
        let now = clock.monotonic();
        if now >= self.next_heartbeat {
            let state = self.watch.lock();
            let counters = (!state.last_sent).then(|| state.counters[*process].clone());
            drop(state);
            if let Some(counters) = counters {
                self.watch.send(self.peer, &Message::Heartbeat { counters });
            }
            self.next_heartbeat = now + deadlines.heartbeat;
        }
        self.check_data(now)?;
        let given_up = self.last_received + deadlines.peer_timeout;
        let timeout = self.next_heartbeat.min(given_up).saturating_sub(now).max(Duration::from_millis(10));
        let mut buffer = [0; 4096];
        match self.stream.tcp().set_read_timeout(Some(timeout)).and_then(|()| self.stream.read(&mut buffer)) {
            Ok(0) => Err(closed()),
            Ok(read) => {
                self.last_received = clock.monotonic();
                self.inbox.extend_from_slice(&buffer[..read]);
                while let Some(message) = wire::take(&mut self.inbox)
                    .map_err(|error| Error::internal(format!("sent a message that makes no sense: {error}")))?
                {
                    self.watch.on_message(self.peer, message);
                }
                Ok(())
            }
            Err(error) if matches!(error.kind(), WouldBlock | Interrupted) => match now >= given_up {
                true => self.give_up(),
                false => Ok(()),
            },
            Err(error) if error.kind() == ConnectionReset => Err(closed()),
            Err(error) => Err(Error::unavailable(format!("broke the connection: {error}"))),
        }
    }

    /// Fails if the data connection was lost a heartbeat ago and the peer has not given a reason since.
    fn check_data(&self, now: Duration) -> Result<()> {
        let state = self.watch.lock();
        match &state.peers[self.peer] {
            Peer { finished: false, lost: Some((since, how)), .. }
                if now >= *since + self.watch.deadlines.heartbeat =>
            {
                Err(Error::unavailable(how.clone()))
            }
            _ => Ok(()),
        }
    }

    fn give_up(&self) -> Result<()> {
        if self.watch.lock().peers[self.peer].finished {
            return Ok(());
        }
        let peer_timeout = humantime::format_duration(self.watch.deadlines.peer_timeout);
        Err(Error::unavailable(format!("no heartbeat for {peer_timeout}"))
            .help("see whether it is stopped, overloaded or cut off from the network"))
    }
}

fn closed() -> Error {
    Error::unavailable("closed the connection").help("see why it ended: its own messages, its exit status")
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_core::time::SystemClock;
    use std::net::{TcpListener, TcpStream};

    /// Two processes with a control connection between them.
    fn pair() -> [Arc<Watch>; 2] {
        pair_among(2)
    }

    /// The first two of `processes`, with a control connection between them.
    fn pair_among(processes: usize) -> [Arc<Watch>; 2] {
        let heartbeat = Duration::from_millis(100);
        let deadlines = Deadlines { heartbeat, ..Deadlines::default() };
        let watches =
            [0, 1].map(|index| Watch::new(index, processes, deadlines.clone(), Arc::new(SystemClock::default())));
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let dialed = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        watches[1].attach(0, Kind::Control, Socket::plain(dialed)).unwrap();
        watches[0].attach(1, Kind::Control, Socket::plain(listener.accept().unwrap().0)).unwrap();
        watches
    }

    fn failure(watch: &Watch) -> String {
        let until = watch.clock.monotonic() + Duration::from_secs(10);
        watch.wait(Some(until), |_| watch.failure()).unwrap().to_string()
    }

    #[test]
    fn lost_data_connection_fails_the_run() {
        let [zero, one] = pair();
        zero.on_data_lost(1, "broke the data connection".into());
        assert_eq!(failure(&zero), "process 1: broke the data connection");
        assert_eq!(failure(&one), "process 0: closed the connection");
    }

    #[test]
    fn peer_error_takes_precedence_over_a_lost_data_connection() {
        let [zero, one] = pair();
        zero.on_data_lost(1, "broke the data connection".into());
        Peers(one).send_failure(&Error::internal("x".repeat(10_000)));
        assert_eq!(failure(&zero), format!("process 1 stopped: {}", "x".repeat(TEXT_MAX)));
        assert_eq!(zero.failure().unwrap().kind(), ErrorKind::Internal);
    }

    #[test]
    fn a_loss_that_another_process_noticed_first_names_the_lost_peer() {
        let [zero, one] = pair_among(3);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let two = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        one.attach(2, Kind::Control, Socket::plain(listener.accept().unwrap().0)).unwrap();
        drop(two);
        assert_eq!(failure(&one), "process 2: closed the connection");
        one.send_failure(&one.failure().unwrap());
        assert_eq!(failure(&zero), "process 1 stopped: process 2: closed the connection");
        assert_eq!(Peers(zero).lost_peer(), Some(2));
    }

    #[test]
    fn peer_failure_after_local_finish_is_reported() {
        let [zero, one] = pair();
        let finishing = Arc::clone(&zero);
        let ending = std::thread::spawn(move || finishing.finish());
        one.wait(None, |state| state.peers[0].finished.then_some(()));
        Peers(one).send_failure(&Error::data("a bad record"));
        ending.join().unwrap();
        assert_eq!(failure(&zero), "process 1 stopped: a bad record");
    }
}
