//! Connections within this machine, and the account that is at their other end.
//!
//! Loopback keeps other machines out, but not other accounts. Linux lists the owner of each TCP socket in `/proc/net`. Other systems
//! do not, so no peer is recognised there.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;

/// An IPv6 socket can be connected to an IPv4 address, so a peer can be in either table.
const SOCKET_TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];

/// The kernel may skip a line of a table if other sockets are closed while it is read.
const LOOKUPS_MAX: usize = 3;

const ROOT: u32 = 0;

/// The account at the other end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Peer {
    /// The account of this process, or root.
    Owner,
    /// Another account, another machine, or a client that has closed its socket.
    Stranger,
    /// The system does not say who owns a socket.
    Unknown,
}

impl Peer {
    /// Looks up the peer of `stream`, which this process has accepted. This blocks for some milliseconds.
    pub fn of(stream: TcpStream) -> Peer {
        let (Ok(own), Ok(peer)) = (stream.local_addr(), stream.peer_addr()) else { return Peer::Stranger };
        if !peer.ip().to_canonical().is_loopback() {
            return Peer::Stranger;
        }
        if File::open(SOCKET_TABLES[0]).is_err() {
            return Peer::Unknown;
        }

        let account = (0..LOOKUPS_MAX).find_map(|_| owner_in(socket_lines(), peer, own));
        // After a reset, the same pair of addresses may belong to another connection.
        let account = account.filter(|_| stream.peer_addr().is_ok());
        let own_account = File::from(OwnedFd::from(stream)).metadata().ok().map(|socket| socket.uid());
        match account {
            Some(account) if account == ROOT || Some(account) == own_account => Peer::Owner,
            _ => Peer::Stranger,
        }
    }

    /// As [`Peer::of`], without blocking other tasks.
    pub async fn of_async(stream: &impl AsFd) -> Peer {
        let Ok(copy) = stream.as_fd().try_clone_to_owned() else { return Peer::Stranger };
        tokio::task::spawn_blocking(move || Peer::of(copy.into())).await.unwrap_or(Peer::Stranger)
    }
}

/// True if `host` is `localhost` or a loopback address, which may be in brackets. No other name is resolved, because DNS can change.
pub fn is_loopback(host: &str) -> bool {
    let address = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost") || address.is_ok_and(|address| address.to_canonical().is_loopback())
}

fn socket_lines() -> impl Iterator<Item = String> {
    let tables = SOCKET_TABLES.into_iter().filter_map(|table| File::open(table).ok());
    tables.flat_map(|table| BufReader::new(table).lines().map_while(Result::ok))
}

/// The account that has the socket from `local` to `remote` open, according to the `lines` of the kernel's tables.
fn owner_in(lines: impl Iterator<Item = String>, local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    let is =
        |field: &str, address: SocketAddr| parse_address(field) == Some((address.ip().to_canonical(), address.port()));
    // A busy machine has many thousands of sockets, so only the lines with the port are parsed.
    let port = format!(":{:04X} ", local.port());
    lines.filter(|line| line.contains(&port)).find_map(|line| {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let [_, from, to, _, _, _, _, account, _, inode, ..] = fields[..] else { return None };
        // A socket that its process has closed has no inode, and is listed as root's.
        if inode == "0" || !is(from, local) || !is(to, remote) {
            return None;
        }
        account.parse().ok()
    })
}

/// Parses an address such as `0100007F:1CFC`, whose 32-bit words are in the machine's byte order.
fn parse_address(field: &str) -> Option<(IpAddr, u16)> {
    let (address, port) = field.split_once(':')?;
    let mut bytes = Vec::with_capacity(16);
    for start in (0..address.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(address.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let address = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
    let address = address.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from)).ok()?;
    Some((address.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn only_an_open_socket_has_an_owner() {
        let table = "\
            sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
            0: 0100007F:1CFC 0100007F:0001 01 0:0 00:0 0  1000 0 11 1
            1: 0100007F:0001 0100007F:1CFC 01 0:0 00:0 0  1001 0 12 1
            2: 0100007F:0002 0100007F:1CFC 05 0:0 03:0 0     0 0 0 3
            3: 0000000000000000FFFF00000100007F:0003 0000000000000000FFFF00000100007F:1CFC 01 0:0 00:0 0  1003 0 13 1
            4: 00000000000000000000000001000000:0004 00000000000000000000000001000000:1CFC 01 0:0 00:0 0  1004 0 14 1";
        let owner = |host: &str, port: u16| {
            let host: IpAddr = host.parse().unwrap();
            owner_in(table.lines().map(str::to_owned), (host, port).into(), (host, 7420).into())
        };
        assert_eq!([1, 2, 3, 4].map(|port| owner("127.0.0.1", port)), [Some(1001), None, Some(1003), None]);
        assert_eq!([owner("::ffff:127.0.0.1", 1), owner("::1", 4), owner("::1", 1)], [Some(1001), Some(1004), None]);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_own_account_is_recognised() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        assert_eq!(Peer::of(listener.accept().unwrap().0), Peer::Owner);
    }

    #[test]
    fn other_names_are_not_loopback() {
        assert!(["LOCALHOST", "127.8.0.1", "::1", "[::1]", "[::ffff:127.0.0.1]"].into_iter().all(is_loopback));
        assert!(!["", "0.0.0.0", "[::]", "10.0.0.1", "localhost.example.com"].into_iter().any(is_loopback));
    }
}
