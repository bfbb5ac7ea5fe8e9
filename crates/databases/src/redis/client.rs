//! Routes pipelines of commands to a single server, or to the primaries of a cluster by the slots of their keys.
//!
//! Unlike the library's client this one never reconnects. Fencing rests on that: a publisher names its connections after its
//! shard and closes all others of that name, so a predecessor that was frozen cannot overwrite newer values when it wakes.

use super::connection::{Connection, Login, Node, Servers, is_unknown_command, server_error};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::fail;
use redis::cluster_routing::Slot;
use redis::{FromRedisValue, ServerError, Value, cmd};
use std::collections::HashMap;
use std::time::Duration;

/// Maximum number of times that a request is sent on to another node.
const REDIRECTS_MAX: usize = 5;

/// Maximum time that `WAIT` waits for replicas.
const WAIT_MS: u64 = 2000;

/// Packed commands for one key: a single one, or a transaction.
pub(super) struct Request<'a> {
    pub(super) key: &'a [u8],
    pub(super) commands: &'a [u8],
    /// The number of commands.
    pub(super) count: u8,
}

/// The connection on which a request is sent.
struct Route {
    request: usize,
    connection: usize,
    /// True after `ASK`: the key has moved, but its slot not yet.
    asking: bool,
}

/// Connections to all primaries. It cannot be used after an error.
pub(super) struct Client {
    connections: Vec<Connection>,
    /// The connection for each slot; empty without a cluster.
    slots: hashbrown::HashMap<Slot, usize>,
    login: Login,
    /// True if a successor must be able to close all connections, so that none may be added.
    is_named: bool,
}

impl Client {
    /// Connects through the first of the table's nodes that responds, and is a primary if the client `writes`.
    pub(super) fn connect(servers: &Servers, timeout: Duration, writes: bool) -> Result<Self> {
        let (nodes, login) = servers.resolve(timeout)?;
        let mut client = Client { connections: Vec::new(), slots: Default::default(), login, is_named: false };
        let mut found = Ok(());
        for node in &nodes {
            found = client.discover(node, writes);
            if !found.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unavailable) {
                break;
            }
            client.connections.clear();
            client.slots.clear();
        }
        found.map(|()| client)
    }

    fn discover(&mut self, node: &Node, writes: bool) -> Result<()> {
        let mut seed = Connection::open(node, &self.login)?;
        let about: HashMap<String, Value> = match seed.call(cmd("HELLO").arg(2)) {
            // a proxy, or a server before version 6
            Err(error) if is_unknown_command(&error) => HashMap::new(),
            reply => parse(node, reply?)?,
        };
        let is = |name: &str, value: &str| about.get(name) == Some(&Value::BulkString(value.into()));
        if is("mode", "cluster") {
            return self.connect_primaries(node, parse(node, seed.call(cmd("CLUSTER").arg("SLOTS"))?)?);
        }
        if is("mode", "sentinel") {
            return Err(
                Error::invalid(format!("{node} is a sentinel")).help("name the servers that it watches in 'nodes'")
            );
        }
        if writes && is("role", "replica") {
            return Err(Error::unavailable(format!("{node} is a replica")).help("name its primary in 'nodes', too"));
        }
        self.connections.push(seed);
        Ok(())
    }

    /// Connects to the owners of `ranges`, the reply of `seed` to `CLUSTER SLOTS`.
    fn connect_primaries(&mut self, seed: &Node, ranges: Vec<Value>) -> Result<()> {
        for range in &ranges {
            let Some([first, last, Value::Array(primary), ..]) = range.as_sequence() else { continue };
            let [host, port, ..] = &primary[..] else { continue };
            let host: Option<String> = parse(seed, host.clone())?;
            let connection = self.connection_to(&seed.peer(&host.unwrap_or_default(), parse(seed, port.clone())?))?;
            let slots = parse::<u16>(seed, first.clone())?..=parse(seed, last.clone())?;
            self.slots.extend(slots.filter_map(Slot::new).map(|slot| (slot, connection)));
        }
        match self.connections.is_empty() {
            true => Err(Error::unavailable(format!("{seed} belongs to a cluster that has no slots assigned"))),
            false => Ok(()),
        }
    }

    fn connection_to(&mut self, node: &Node) -> Result<usize> {
        if let Some(known) = self.connections.iter().position(|connection| connection.node == *node) {
            return Ok(known);
        }
        if self.is_named {
            return Err(Error::unavailable(format!("keys are moving to a new primary, {node}")));
        }
        self.connections.push(Connection::open(node, &self.login)?);
        Ok(self.connections.len() - 1)
    }

    /// Closes the connections that are called `name`, and gives that name to this client's.
    pub(super) fn fence(&mut self, name: &str) -> Result<()> {
        self.is_named = true;
        let named = format!(" name={name} ");
        for connection in &mut self.connections {
            // No client has this id. A missing right shows now, and not only when a predecessor is frozen.
            connection.call(cmd("CLIENT").arg("KILL").arg("ID").arg(i64::MAX))?;
            let clients = connection.call(cmd("CLIENT").arg("LIST"))?;
            let clients: Vec<u8> = parse(&connection.node, clients)?;
            for client in String::from_utf8_lossy(&clients).lines().filter(|client| client.contains(&named)) {
                let id = client.split(' ').find_map(|field| field.strip_prefix("id="));
                connection.call(cmd("CLIENT").arg("KILL").arg("ID").arg(id))?;
            }
            connection.call(cmd("CLIENT").arg("SETNAME").arg(name))?;
        }
        Ok(())
    }

    /// Runs `requests` in any order. Returns the last reply to each, or an error of kind `Data` that is about its key alone.
    pub(super) fn run(&mut self, requests: &[Request]) -> Result<Vec<Result<Value>>> {
        let route = |request: usize| Route { request, connection: self.owner(requests[request].key), asking: false };
        let mut routes: Vec<Route> = (0..requests.len()).map(route).collect();
        let mut replies: Vec<Result<Value>> = requests.iter().map(|_| Ok(Value::Nil)).collect();
        for _ in 0..=REDIRECTS_MAX {
            self.send(requests, &routes)?;
            for route in std::mem::take(&mut routes) {
                let request = &requests[route.request];
                match self.receive(&route, request.count)? {
                    Value::ServerError(error) => match self.redirect(&route, request.key, &error)? {
                        Some(next) => routes.push(next),
                        None => match server_error(&error).within(self.place(request.key)) {
                            error if error.kind() == ErrorKind::Data => replies[route.request] = Err(error),
                            error => return Err(error),
                        },
                    },
                    reply => replies[route.request] = Ok(reply),
                }
            }
            if routes.is_empty() {
                return Ok(replies);
            }
        }
        Err(Error::unavailable("too many Redis Cluster redirects for this key")
            .within(self.place(requests[routes[0].request].key)))
    }

    fn owner(&self, key: &[u8]) -> usize {
        match self.connections.len() {
            1 => 0,
            _ => self.slots.get(&Slot::for_key(key)).copied().unwrap_or_default(),
        }
    }

    fn send(&mut self, requests: &[Request], routes: &[Route]) -> Result<()> {
        let mut pipelines = vec![Vec::new(); self.connections.len()];
        for route in routes {
            if route.asking {
                cmd("ASKING").write_packed_command(&mut pipelines[route.connection]);
            }
            pipelines[route.connection].extend_from_slice(requests[route.request].commands);
        }
        for (connection, pipeline) in self.connections.iter_mut().zip(pipelines) {
            connection.send(&pipeline)?;
            if self.is_named {
                fail::point("publish.sent")?;
            }
        }
        Ok(())
    }

    /// Reads the replies to `count` commands. Returns the first error, also from within a transaction, or else the last reply.
    fn receive(&mut self, route: &Route, count: u8) -> Result<Value> {
        let is_error = |reply: &Value| matches!(reply, Value::ServerError(_));
        let mut outcome = Value::Nil;
        for _ in 0..usize::from(count) + usize::from(route.asking) {
            let reply = self.connections[route.connection].receive()?;
            if !is_error(&outcome) {
                outcome =
                    reply.as_sequence().into_iter().flatten().find(|inner| is_error(inner)).cloned().unwrap_or(reply);
            }
        }
        Ok(outcome)
    }

    /// The next route, if `error` is `MOVED 3999 host:port` or `ASK 3999 host:port`.
    fn redirect(&mut self, route: &Route, key: &[u8], error: &ServerError) -> Result<Option<Route>> {
        let target = || {
            let details = error.details().filter(|_| matches!(error.code(), "MOVED" | "ASK"))?;
            let (host, port) = details.split_once(' ')?.1.rsplit_once(':')?;
            Some(self.connections[route.connection].node.peer(host, port.parse().ok()?))
        };
        let Some(node) = target() else { return Ok(None) };
        let (connection, asking) = (self.connection_to(&node)?, error.code() == "ASK");
        if !asking {
            self.slots.insert(Slot::for_key(key), connection);
        }
        Ok(Some(Route { request: route.request, connection, asking }))
    }

    /// Waits until `replicas` of each primary have all writes of this client.
    pub(super) fn wait_for(&mut self, replicas: u32) -> Result<()> {
        for connection in &mut self.connections {
            let reply = connection.call(cmd("WAIT").arg(replicas).arg(WAIT_MS))?;
            let reached: u32 = parse(&connection.node, reply)?;
            if reached < replicas {
                let error = Error::unavailable(format!("{reached} of {replicas} replicas have the rows"));
                return Err(error
                    .help("look at the replicas, and at 'sink.wait-replicas'")
                    .within(connection.node.to_string()));
            }
        }
        Ok(())
    }

    /// A key and its server, for messages.
    pub(super) fn place(&self, key: &[u8]) -> String {
        format!("{}: {}", self.connections[self.owner(key)].node, describe_key(key))
    }
}

/// A key, for messages.
pub(super) fn describe_key(key: &[u8]) -> String {
    format!("key {:?}", String::from_utf8_lossy(&key[..key.len().min(200)]))
}

fn parse<T: FromRedisValue>(node: &Node, reply: Value) -> Result<T> {
    T::from_redis_value(reply).map_err(|error| Error::invalid(format!("{node} gives an unexpected reply: {error}")))
}
