//! A connection between two processes, plain or inside TLS, that one thread reads while another writes.
//!
//! Both threads share the TLS session, but neither holds its lock while it waits for the network.

use highwater_core::error::poison::lock;
use highwater_core::time::Clock;
use highwater_core::tls::{Tls, server_name};
use rustls::{ClientConnection, Connection, ServerConnection};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const BUFFER_BYTES: usize = 128 << 10;

/// A connection. Clones share it.
#[derive(Clone)]
pub struct Socket {
    tcp: Arc<TcpStream>,
    tls: Option<Arc<Session>>,
}

struct Session {
    connection: Mutex<Connection>,
    /// Ciphertext that was received, and ciphertext that is being sent.
    incoming: Mutex<BufReader<TcpStream>>,
    outgoing: Mutex<Vec<u8>>,
}

impl Socket {
    pub fn plain(tcp: TcpStream) -> Socket {
        Socket { tcp: Arc::new(tcp), tls: None }
    }

    /// The dialer's end of a connection to `address`, whose host has to be in the listener's certificate.
    pub(super) fn dialed(
        tcp: TcpStream,
        address: &str,
        tls: Option<&Tls>,
        timeout: Duration,
        clock: &dyn Clock,
    ) -> io::Result<Socket> {
        let Some(tls) = tls else { return Ok(Socket::plain(tcp)) };
        let name = server_name(address.rsplit_once(':').map_or(address, |(host, _)| host))?;
        let connection = ClientConnection::new(Arc::clone(&tls.configs().client), name).map_err(io::Error::other)?;
        Socket::secured(tcp, connection.into(), timeout, clock)
    }

    /// The listener's end of a connection.
    pub(super) fn accepted(
        tcp: TcpStream,
        tls: Option<&Tls>,
        timeout: Duration,
        clock: &dyn Clock,
    ) -> io::Result<Socket> {
        let Some(tls) = tls else { return Ok(Socket::plain(tcp)) };
        let connection = ServerConnection::new(Arc::clone(&tls.configs().mutual)).map_err(io::Error::other)?;
        Socket::secured(tcp, connection.into(), timeout, clock)
    }

    /// Completes the TLS handshake within `timeout`, however slowly the other side sends.
    fn secured(
        mut tcp: TcpStream,
        mut connection: Connection,
        timeout: Duration,
        clock: &dyn Clock,
    ) -> io::Result<Socket> {
        let until = clock.monotonic() + timeout;
        tcp.set_write_timeout(Some(timeout))?;
        loop {
            // an alert is sent before its error is returned
            let processed = connection.process_new_packets();
            while connection.wants_write() {
                connection.write_tls(&mut tcp)?;
            }
            processed.map_err(io::Error::other)?;
            if !connection.is_handshaking() {
                break;
            }
            let left = Some(until.saturating_sub(clock.monotonic())).filter(|left| !left.is_zero());
            tcp.set_read_timeout(Some(left.ok_or(ErrorKind::TimedOut)?))?;
            match connection.read_tls(&mut tcp) {
                Ok(0) => return Err(io::Error::other("closed the connection during the TLS handshake")),
                Err(error) if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                    return Err(error);
                }
                _ => {}
            }
        }
        let incoming = Mutex::new(BufReader::with_capacity(BUFFER_BYTES, tcp.try_clone()?));
        let session = Session { connection: Mutex::new(connection), incoming, outgoing: Mutex::default() };
        Ok(Socket { tcp: Arc::new(tcp), tls: Some(Arc::new(session)) })
    }

    /// The TCP connection, for its options.
    pub(super) fn tcp(&self) -> &TcpStream {
        &self.tcp
    }
}

impl Read for &Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(session) = &self.tls else { return self.tcp().read(buffer) };
        let mut incoming = lock(&session.incoming);
        loop {
            // rustls refuses ciphertext while too much plaintext waits, so all of that is taken first
            match lock(&session.connection).reader().read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                read => return read,
            }
            // an end without close_notify is no risk: data and control each have a last message of their own
            if incoming.fill_buf()?.is_empty() {
                return Ok(0);
            }
            let mut connection = lock(&session.connection);
            connection.read_tls(&mut *incoming)?;
            connection.process_new_packets().map_err(io::Error::other)?;
        }
    }
}

impl Write for &Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(session) = &self.tls else { return self.tcp().write(bytes) };
        let mut outgoing = lock(&session.outgoing);
        outgoing.clear();
        let mut connection = lock(&session.connection);
        let taken = connection.writer().write(bytes)?;
        while connection.wants_write() {
            connection.write_tls(&mut *outgoing)?;
        }
        drop(connection);
        self.tcp().write_all(&outgoing)?;
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_core::time::SystemClock;
    use highwater_core::tls::authority::Authority;
    use std::net::{Shutdown, TcpListener};
    use std::path::Path;

    fn identity(authority: &Path, host: &str) -> Tls {
        let folder = authority.join(host);
        Authority::open(authority).unwrap().issue(&folder, &[host.to_owned()], 1).unwrap();
        Tls::open(&folder).unwrap()
    }

    fn connect(dialer: &Tls, listener: &Tls) -> [io::Result<Socket>; 2] {
        let (port, timeout, clock) =
            (TcpListener::bind("127.0.0.1:0").unwrap(), Duration::from_secs(60), SystemClock::default());
        let address = port.local_addr().unwrap().to_string();
        std::thread::scope(|scope| {
            let accepted = scope.spawn(|| Socket::accepted(port.accept().unwrap().0, Some(listener), timeout, &clock));
            let dialed = Socket::dialed(TcpStream::connect(&address).unwrap(), &address, Some(dialer), timeout, &clock);
            [dialed, accepted.join().unwrap()]
        })
    }

    #[test]
    fn full_duplex_writes_do_not_deadlock() {
        let folder = tempfile::tempdir().unwrap();
        let tls = identity(folder.path(), "127.0.0.1");
        let ends = connect(&tls, &tls).map(Result::unwrap);
        let sent = &(0..251).collect::<Vec<u8>>().repeat(80_000);
        std::thread::scope(|scope| {
            for mut end in &ends {
                scope.spawn(move || {
                    end.write_all(sent).unwrap();
                    end.tcp().shutdown(Shutdown::Write).unwrap();
                });
                scope.spawn(move || {
                    let (mut received, mut chunk) = (Vec::new(), [0; 777]);
                    while let read @ 1.. = end.read(&mut chunk).unwrap() {
                        received.extend_from_slice(&chunk[..read]);
                    }
                    assert!(received == *sent);
                });
            }
        });
    }

    #[test]
    fn certificates_of_other_hosts_and_other_authorities_are_refused() {
        let [local, remote] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let good = identity(local.path(), "127.0.0.1");
        let [dialed, _] = connect(&good, &identity(local.path(), "elsewhere.test"));
        assert!(dialed.err().unwrap().to_string().contains("not valid for name"));
        // an untrusted client that trusts the listener
        let untrusted = identity(remote.path(), "127.0.0.1");
        let both = [&local, &remote].map(|folder| std::fs::read_to_string(folder.path().join("ca.pem")).unwrap());
        std::fs::write(untrusted.folder().join("ca.pem"), both.concat()).unwrap();
        let [_, accepted] = connect(&untrusted, &good);
        assert!(accepted.err().unwrap().to_string().contains("invalid peer certificate"));
    }
}
