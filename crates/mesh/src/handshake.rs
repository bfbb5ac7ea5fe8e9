//! The handshake by which two processes check that they belong to the same run.
//!
//! ```text
//! dialer                                   listener
//!   preamble, hello with its nonce  ─────▶
//!                                   ◀─────  preamble, challenge with its nonce
//!   proof over all frames so far    ─────▶                                        wrong: rejected, closed
//!                                   ◀─────  response: its own hello, accepted or not; proof over all frames so far
//! ```
//! A proof is blake3, keyed with the secret, over the role and every frame before it, both nonces included. It is
//! compared in constant time. The listener identifies itself only after the dialer's proof. Frames have at most
//! `FRAME_MAX` bytes, and the whole handshake has one deadline. The preamble and the length of the first frame stay
//! the same in every version, so that two versions can recognize each other. Without TLS below it, the proof rejects
//! clients without the secret, but does not protect against an attacker who can modify packets.

use crate::secret::{hex, random_hex};
use crate::socket::Socket;
use crate::{Identity, Secret, wire};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Clock;
use highwater_core::tls::Tls;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

const MAGIC: [u8; 6] = *b"HWMESH";
const VERSION: u16 = 2;
const FRAME_MAX: usize = 1024;

/// Purpose of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// Heartbeats, failures, requests.
    Control,
    /// Timely's messages.
    Data,
}

/// The identity that a process sends in the handshake.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Hello {
    pub kind: Kind,
    pub process: usize,
    /// The address on which the process listens, if the other side cannot know it.
    #[serde(rename = "listens")]
    pub listen_address: Option<String>,
    processes: usize,
    threads: usize,
    pipeline: String,
    generation: u64,
    fingerprint: String,
    nonce: String,
}

#[derive(Debug, Serialize, Deserialize)]
struct Challenge {
    nonce: String,
}

/// The proof of knowing the secret: the hex of a blake3 hash.
#[derive(Debug, Serialize, Deserialize)]
struct Proof {
    proof: String,
}

#[derive(Debug, Serialize, Deserialize)]
enum Response {
    WrongSecret,
    /// The dialer's proof was right. Now it compares the two hellos, as the listener does.
    Known {
        hello: Hello,
        taken: bool,
    },
}

/// Why a handshake failed.
#[derive(Debug)]
pub enum Rejection {
    /// Apparently not a peer: the other side closed the connection, timed out or sent garbage. The text has the
    /// details.
    NotAPeer(String),
    /// A process of another run. It has proven the secret, or has rejected this process's proof.
    Refused {
        /// The difference.
        error: Error,
        /// Index of the refused process, once it has proven the secret.
        process: Option<usize>,
        /// True if the other side is of an older generation, which will end soon.
        older: bool,
    },
}

/// The identity that this process presents in handshakes, and the secret to prove it.
#[derive(Debug, Clone)]
pub struct Credentials {
    hello: Hello,
    secret: Secret,
    /// The certificate for connections inside TLS.
    pub(super) tls: Option<Arc<Tls>>,
}

impl Credentials {
    pub fn new(identity: &Identity, process: usize, processes: usize, threads: usize) -> Result<Self> {
        if identity.pipeline.len() > 128 {
            return Err(Error::invalid("the pipeline's name is longer than 128 bytes").within(&identity.pipeline));
        }
        let hello = Hello {
            kind: Kind::Control,
            process,
            listen_address: None,
            processes,
            threads,
            pipeline: identity.pipeline.clone(),
            generation: identity.generation,
            fingerprint: hex(&identity.fingerprint),
            nonce: String::new(),
        };
        Ok(Credentials { hello, secret: identity.secret.clone(), tls: None })
    }

    /// Adds the address on which this process listens.
    pub(super) fn listening_at(mut self, address: String) -> Self {
        self.hello.listen_address = Some(address);
        self
    }

    fn hello(&self, kind: Kind) -> Result<Hello, Rejection> {
        Ok(Hello { kind, nonce: nonce()?, ..self.hello.clone() })
    }

    /// The reason why `remote` does not belong to this run, if there is one.
    pub fn mismatch(&self, remote: &Hello) -> Option<Error> {
        let local = &self.hello;
        let fenced = |text: String, help: &str| Some(Error::new(ErrorKind::Fenced, text).help(help));
        if remote.pipeline != local.pipeline {
            let text = format!("it runs pipeline {:?}, this process runs {:?}", remote.pipeline, local.pipeline);
            return fenced(text, "give each pipeline its own addresses");
        }
        if remote.generation != local.generation {
            let text = format!("it runs generation {}, this process runs {}", remote.generation, local.generation);
            return fenced(text, "stop the processes of the older generation");
        }
        if remote.fingerprint != local.fingerprint {
            let [remote_text, local_text] =
                [remote, local].map(|hello| hello.fingerprint.get(..16).unwrap_or(&hello.fingerprint));
            let text = format!("it runs another plan: fingerprint {remote_text}… there, {local_text}… here");
            return fenced(text, "start all processes from the same file with the same version of highwater");
        }
        if (remote.processes, remote.threads) != (local.processes, local.threads) {
            let [remote_text, local_text] =
                [remote, local].map(|hello| format!("{} processes with {} threads", hello.processes, hello.threads));
            let text = format!("it expects {remote_text}, this process expects {local_text}");
            return fenced(text, "give all processes the same numbers of processes and threads");
        }
        None
    }
}

/// The dialer's side of the handshake, on a new connection to process `expected`.
pub fn dial(
    stream: &Socket,
    credentials: &Credentials,
    kind: Kind,
    expected: usize,
    deadline: Duration,
    clock: &dyn Clock,
) -> Result<(), Rejection> {
    let mut handshake = Handshake::new(stream, credentials, deadline, clock);
    let refused = |error: Error| Rejection::Refused { error, process: None, older: false };
    handshake.send_preamble()?;
    handshake.send(&credentials.hello(kind)?)?;
    let remote = handshake.receive_preamble()?;
    if remote != VERSION {
        return Err(refused(other_version(remote)));
    }
    handshake.receive::<Challenge>()?;
    handshake.prove(Role::Dialer)?;
    let (hello, taken) = match handshake.receive::<Response>()? {
        Response::WrongSecret => {
            let error = Error::new(ErrorKind::Fenced, "it has another mesh secret");
            return Err(refused(error.help("give all processes the same secret")));
        }
        Response::Known { hello, taken } => (hello, taken),
    };
    if !handshake.check(Role::Listener)? {
        return Err(Rejection::NotAPeer("claimed to be a peer, but does not know the mesh secret".into()));
    }
    if let Some(error) = credentials.mismatch(&hello) {
        let older = hello.pipeline == credentials.hello.pipeline && hello.generation < credentials.hello.generation;
        return Err(Rejection::Refused { error, process: Some(hello.process), older });
    }
    if hello.process != expected {
        let error = Error::new(ErrorKind::Fenced, format!("process {} listens there", hello.process));
        return Err(refused(error.help("give all processes the same list of addresses, in the same order")));
    }
    if taken {
        let error = format!("it is connected to a process {} already", credentials.hello.process);
        return Err(refused(Error::new(ErrorKind::Fenced, error).help("start each index once")));
    }
    Ok(())
}

/// The listener's side of the handshake, on a new connection. `claim` reserves the place that the peer asks for, and is false
/// if that is taken.
pub fn accept(
    stream: &Socket,
    credentials: &Credentials,
    deadline: Duration,
    clock: &dyn Clock,
    claim: impl FnOnce(&Hello) -> bool,
) -> Result<Hello, Rejection> {
    let mut handshake = Handshake::new(stream, credentials, deadline, clock);
    let version = handshake.receive_preamble()?;
    let hello = handshake.receive_frame()?;
    handshake.send_preamble()?;
    if version != VERSION {
        return Err(Rejection::NotAPeer(other_version(version).to_string()));
    }
    let hello: Hello = parse(&hello)?;
    handshake.send(&Challenge { nonce: nonce()? })?;
    if !handshake.check(Role::Dialer)? {
        handshake.send(&Response::WrongSecret)?;
        return Err(Rejection::NotAPeer(format!(
            "has another mesh secret and says that it is process {}",
            hello.process
        )));
    }
    let local = &credentials.hello;
    let rejection = credentials.mismatch(&hello).or_else(|| {
        (hello.process <= local.process || hello.process >= local.processes).then(|| {
            Error::new(ErrorKind::Fenced, format!("process {} does not dial process {}", hello.process, local.process))
                .help("give all processes the same list of addresses, and each index once")
        })
    });
    let taken = rejection.is_none() && !claim(&hello);
    handshake.send(&Response::Known { hello: credentials.hello(hello.kind)?, taken })?;
    handshake.prove(Role::Listener)?;
    let refusal = match rejection {
        Some(error) => error,
        None if taken => Error::new(ErrorKind::Fenced, "a process of this index is connected already"),
        None => return Ok(hello),
    };
    Err(Rejection::Refused { error: refusal, process: Some(hello.process), older: false })
}

fn other_version(remote: u16) -> Error {
    Error::new(ErrorKind::Fenced, format!("it speaks version {remote} of the mesh protocol, this process {VERSION}"))
        .help("start all processes with the same version of highwater")
}

fn nonce() -> Result<String, Rejection> {
    random_hex().map_err(|error| Rejection::Refused { error, process: None, older: false })
}

fn parse<M: DeserializeOwned>(body: &[u8]) -> Result<M, Rejection> {
    serde_json::from_slice(body)
        .map_err(|error| Rejection::NotAPeer(format!("sent a frame that makes no sense: {error}")))
}

#[derive(Clone, Copy)]
enum Role {
    Dialer,
    Listener,
}

/// One handshake: the connection, its deadline, and the keyed hash of every frame in either direction.
struct Handshake<'a> {
    stream: &'a Socket,
    until: Duration,
    timeout: Duration,
    clock: &'a dyn Clock,
    frames: blake3::Hasher,
}

impl<'a> Handshake<'a> {
    fn new(stream: &'a Socket, credentials: &Credentials, deadline: Duration, clock: &'a dyn Clock) -> Self {
        let until = clock.monotonic() + deadline;
        Handshake {
            stream,
            until,
            timeout: deadline,
            clock,
            frames: blake3::Hasher::new_keyed(credentials.secret.key()),
        }
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), Rejection> {
        self.stream
            .tcp()
            .set_write_timeout(Some(self.timeout))
            .and_then(|()| self.stream.write_all(bytes))
            .map_err(|error| Rejection::NotAPeer(format!("broke the connection: {error}")))
    }

    fn read(&mut self, bytes: &mut [u8]) -> Result<(), Rejection> {
        let not_a_peer = |text: String| Err(Rejection::NotAPeer(text));
        match wire::read_until(self.stream, bytes, self.until, self.clock) {
            Ok(read) if read == bytes.len() => Ok(()),
            Ok(_) => not_a_peer("closed the connection early".into()),
            Err(error) if error.kind() == std::io::ErrorKind::TimedOut => {
                not_a_peer(format!("did not finish the handshake within {:?}", self.timeout))
            }
            Err(error) => not_a_peer(format!("broke the connection: {error}")),
        }
    }

    fn send_preamble(&mut self) -> Result<(), Rejection> {
        self.write(&[&MAGIC[..], &VERSION.to_be_bytes()].concat())
    }

    /// Reads the preamble and returns the other side's version.
    fn receive_preamble(&mut self) -> Result<u16, Rejection> {
        let mut preamble = [0; 8];
        self.read(&mut preamble)?;
        let [magic @ .., high, low] = preamble;
        if magic != MAGIC {
            return Err(Rejection::NotAPeer(format!("began with \"{}\"", preamble.escape_ascii())));
        }
        Ok(u16::from_be_bytes([high, low]))
    }

    fn send(&mut self, message: &impl Serialize) -> Result<(), Rejection> {
        let frame = wire::frame(message);
        self.frames.update(&frame);
        self.write(&frame)
    }

    fn receive_frame(&mut self) -> Result<Vec<u8>, Rejection> {
        let mut length = [0; 2];
        self.read(&mut length)?;
        let size = usize::from(u16::from_be_bytes(length));
        if size > FRAME_MAX {
            return Err(Rejection::NotAPeer(format!("announced a frame of {size} bytes; the limit is {FRAME_MAX}")));
        }
        let mut body = vec![0; size];
        self.read(&mut body)?;
        self.frames.update(&length).update(&body);
        Ok(body)
    }

    fn receive<M: DeserializeOwned>(&mut self) -> Result<M, Rejection> {
        parse(&self.receive_frame()?)
    }

    /// The proof that `role` has to send at this point. It covers the role, so that neither side can send back the other's
    /// proof.
    fn proof(&self, role: Role) -> blake3::Hash {
        let role: &[u8] = match role {
            Role::Dialer => b"dialer",
            Role::Listener => b"listener",
        };
        self.frames.clone().update(role).finalize()
    }

    fn prove(&mut self, role: Role) -> Result<(), Rejection> {
        let proof = self.proof(role).to_hex().to_string();
        self.send(&Proof { proof })
    }

    fn check(&mut self, role: Role) -> Result<bool, Rejection> {
        let expected = self.proof(role);
        let received: Proof = self.receive()?;
        // blake3 compares hashes in constant time
        Ok(blake3::Hash::from_hex(received.proof).is_ok_and(|received| received == expected))
    }
}
