//! The division of a node's memory among the processes of its pipelines.
//!
//! A process gets its first share in its environment, and later ones through its admin socket. A share is a budget and not a limit:
//! the process spills and slows down to stay within it. Shares follow use, so small pipelines leave the rest to a large one.
//! A follower gets a share like any process, but is given up before it squeezes a running pipeline.

use super::handover::evict_follower;
use crate::admin_socket;
use crate::cluster::load::{Loads, PROCESS_BYTES, memory_limit};
use crate::cluster::record::Name;
use crate::cluster::state::Pipeline;
use crate::http::{Json, JsonRequest};
use crate::node::Server;
use axum::Router;
use axum::routing::get;
use futures_util::future::join_all;
use highwater_core::error::poison::lock;
use highwater_core::memory;
use highwater_runtime::process::memory::container_limit;
use highwater_runtime::process::usage;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The first share of a process, in bytes.
const SHARE_ENV: &str = "HIGHWATER_MEMORY_SHARE";
/// The memory of the whole node, in bytes.
const NODE_ENV: &str = "HIGHWATER_NODE_MEMORY";

const ROUTE: &str = "/memory";
const INTERVAL: Duration = Duration::from_secs(1);

/// The smallest share, even on a node that is full.
const SHARE_MIN: u64 = 32 << 20;

/// On a node without a limit, the memory that followers must leave available on the machine.
const MACHINE_RESERVE: u64 = 256 << 20;

/// A process's report on its memory, in bytes.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct Report {
    used: u64,
    /// The pipeline's own `memory_limit`.
    limit: Option<u64>,
    share: Option<u64>,
}

/// The body of a request that changes a share.
#[derive(Serialize, Deserialize)]
struct Share {
    bytes: u64,
}

/// The server's knowledge of a process.
#[derive(Debug, Clone, Copy, Default)]
struct Consumer {
    report: Report,
    /// The highest recent use. It falls slowly, so that a share does not shrink with each spill.
    peak: u64,
    is_follower: bool,
}

/// The limit of this process if its pipeline sets none: that of its node or container.
pub fn default_limit() -> Option<u64> {
    bytes_in(NODE_ENV).or_else(container_limit)
}

fn bytes_in(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

/// Sets the first share of this process, which is one of `processes` on this machine. `limit` is the pipeline's `memory_limit`.
pub fn set_first_share(limit: Option<u64>, processes: usize) {
    let equal_part =
        || container_limit().filter(|_| limit.is_none() && processes > 1).map(|all| all / processes as u64);
    if let Some(share) = bytes_in(SHARE_ENV).or_else(equal_part) {
        memory::set_share(share);
    }
}

/// The routes of the admin socket of a process whose pipeline has the `memory_limit` `limit`.
pub fn routes(limit: Option<u64>) -> Router {
    let report =
        move || async move { Json(Report { used: usage::memory_with_subprocesses(), limit, share: memory::share() }) };
    let set = |request: JsonRequest<Share>| async move { memory::set_share(request.body.bytes) };
    Router::new().route(ROUTE, get(report).post(set))
}

impl Server {
    /// The bytes that the server leaves for pipelines; none without a limit.
    fn pipeline_memory(&self) -> Option<u64> {
        Some(self.me().node.memory?.saturating_sub(usage::anonymous_memory()))
    }

    /// The variables that give each process of `pipeline` its first share and this node's limit.
    pub(super) fn memory_variables(&self, pipeline: &Pipeline, version: u64) -> Option<[(&'static str, String); 2]> {
        let total = self.pipeline_memory()?;
        let processes = Loads::of_cluster(&self.state()).on(&self.me().node.name).processes;
        let share =
            memory_limit(pipeline, version).unwrap_or(total / u64::from(processes.max(1))).min(total).max(SHARE_MIN);
        Some([(SHARE_ENV, share.to_string()), (NODE_ENV, self.me().node.memory?.to_string())])
    }

    /// The processes on this node by their admin sockets. Those that are `known` keep their last report.
    fn consumers(&self, known: &BTreeMap<PathBuf, Consumer>) -> BTreeMap<PathBuf, Consumer> {
        let (state, node) = (self.state(), self.me().node.name);
        let mut consumers = BTreeMap::new();
        for (name, pipeline) in &state.pipelines {
            let follower = state.follower(pipeline).map(|follower| (&follower.attempt, true));
            for (attempt, is_follower) in pipeline.open().map(|open| (open, false)).into_iter().chain(follower) {
                let report = Report { limit: memory_limit(pipeline, attempt.version), ..Report::default() };
                for process in 0..Loads::of_attempt(&state, pipeline, attempt).on(&node).processes {
                    let socket = admin_socket::path_of(&self.admin_socket(name, attempt.number), process as usize);
                    let consumer = known.get(&socket).copied().unwrap_or(Consumer { report, ..Consumer::default() });
                    consumers.insert(socket, Consumer { is_follower, ..consumer });
                }
            }
        }
        consumers
    }

    /// False if, by their present use, this node has no room for a copy of the processes of `attempt`.
    pub(crate) fn has_memory_for_copy(&self, name: &Name, attempt: u64) -> bool {
        let Some(total) = self.pipeline_memory() else { return true };
        let first = self.admin_socket(name, attempt);
        let used = lock(&self.memory_use);
        let own: u64 = (0..).map_while(|process| used.get(&admin_socket::path_of(&first, process))).sum();
        !is_tight(used.values().sum::<u64>() + own, total)
    }
}

/// Keeps the shares of this node's processes up to date. Never returns.
pub(crate) async fn adjust_shares(server: Arc<Server>) {
    let mut consumers = BTreeMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        consumers = server.consumers(&consumers);
        let Some(total) = server.pipeline_memory() else {
            let has_follower = consumers.values().any(|consumer| consumer.is_follower);
            if has_follower && available_on_machine().is_some_and(|bytes| bytes < MACHINE_RESERVE) {
                evict_follower(&server).await;
            }
            continue;
        };
        let reads: Vec<_> = consumers.iter_mut().map(|(socket, consumer)| consumer.refresh(socket)).collect();
        join_all(reads).await;
        *lock(&server.memory_use) = consumers
            .iter()
            .filter(|(_, consumer)| !consumer.is_follower)
            .map(|(socket, consumer)| (socket.clone(), consumer.report.used))
            .collect();
        let all: Vec<Consumer> = consumers.values().copied().collect();
        if followers_squeeze(total, &all) {
            evict_follower(&server).await;
            continue;
        }
        let shares = divide(total, &all);
        let sends: Vec<_> = consumers
            .iter()
            .zip(shares)
            .map(|((socket, consumer), share)| consumer.send_share(socket, share))
            .collect();
        join_all(sends).await;
    }
}

fn available_on_machine() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

/// True if a process that has `used` so much of its `share` is close to being slowed down.
fn is_tight(used: u64, share: u64) -> bool {
    used > share / 4 * 3
}

/// True if a follower has outgrown its share of `total` bytes, or if the followers take memory that a running pipeline needs.
fn followers_squeeze(total: u64, consumers: &[Consumer]) -> bool {
    let running: Vec<Consumer> = consumers.iter().copied().filter(|consumer| !consumer.is_follower).collect();
    let mut shares_alone = divide(total, &running).into_iter();
    consumers.iter().zip(divide(total, consumers)).any(|(consumer, share)| {
        if consumer.is_follower {
            return consumer.report.used > share;
        }
        shares_alone.next() > Some(share) && is_tight(consumer.report.used, share)
    })
}

impl Consumer {
    async fn refresh(&mut self, socket: &Path) {
        let answer = admin_socket::read(socket, ROUTE).await;
        self.report = answer.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or(self.report);
        self.peak = self.report.used.max(self.peak - self.peak / 100);
    }

    /// Sends a share that differs noticeably from the reported one.
    async fn send_share(self, socket: &Path, bytes: u64) {
        if self.report.share.is_none_or(|share| share.abs_diff(bytes) < bytes / 50) {
            return;
        }
        // after a failure the next report has the old share, and the request is repeated
        admin_socket::write(socket, ROUTE, &Share { bytes }).await;
    }
}

/// The share of each of `consumers` in `total` bytes. Memory that one holds beyond its share is not promised to another, because its
/// state may be unable to spill.
fn divide(total: u64, consumers: &[Consumer]) -> Vec<u64> {
    let mut shares = fair_shares(total, consumers);
    let (beyond, within): (Vec<usize>, Vec<usize>) =
        (0..consumers.len()).partition(|index| consumers[*index].report.used > shares[*index]);
    let held: u64 = beyond.iter().map(|index| consumers[*index].report.used).sum();
    let others: Vec<Consumer> = within.iter().map(|index| consumers[*index]).collect();
    for (index, share) in within.into_iter().zip(fair_shares(total.saturating_sub(held), &others)) {
        shares[index] = share;
    }
    shares.into_iter().map(|share| share.max(SHARE_MIN)).collect()
}

/// Hands out `total` bytes in rounds, each of which states how much a consumer may have after it.
fn fair_shares(total: u64, consumers: &[Consumer]) -> Vec<u64> {
    let rounds: [fn(&Consumer) -> u64; 5] = [
        // enough to run at all
        |_| PROCESS_BYTES,
        |consumer| consumer.report.limit.unwrap_or(0),
        // enough not to be slowed down
        |consumer| consumer.peak * 2,
        // enough not to spill, since state gets a quarter of a share
        |consumer| consumer.peak * 4,
        |_| u64::MAX,
    ];
    let mut shares = vec![0; consumers.len()];
    for round in rounds {
        let wanted = |consumer: &Consumer| round(consumer).min(consumer.report.limit.unwrap_or(u64::MAX));
        shares = raise(total, &shares, &consumers.iter().map(wanted).collect::<Vec<_>>());
    }
    shares
}

/// Raises `shares` towards `wanted`, the smallest first, until they add up to `total`.
fn raise(total: u64, shares: &[u64], wanted: &[u64]) -> Vec<u64> {
    let at_level = |level: u64| shares.iter().zip(wanted).map(move |(share, wanted)| level.min(*wanted).max(*share));
    let mut level = 0;
    for bit in (0..u64::BITS).rev() {
        let higher = level | (1 << bit);
        if at_level(higher).map(u128::from).sum::<u128>() <= u128::from(total) {
            level = higher;
        }
    }
    at_level(level).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Divides 2,000 MiB among processes with a use and a limit in MiB.
    fn shares(processes: &[(u64, Option<u64>)]) -> Vec<u64> {
        let consumer = |&(used, limit): &(u64, Option<u64>)| {
            let report = Report { used: used << 20, limit: limit.map(|limit| limit << 20), share: None };
            Consumer { report, peak: report.used, is_follower: false }
        };
        divide(2000 << 20, &processes.iter().map(consumer).collect::<Vec<_>>())
            .iter()
            .map(|share| share >> 20)
            .collect()
    }

    #[test]
    fn a_follower_is_given_up_before_it_squeezes_a_running_pipeline() {
        let consumer = |used: u64, is_follower| Consumer {
            report: Report { used: used << 20, ..Report::default() },
            peak: used << 20,
            is_follower,
        };
        for (running, follower, expected) in
            [(700, 700, false), (1200, 100, false), (1200, 300, true), (400, 1500, true)]
        {
            assert_eq!(
                followers_squeeze(2000 << 20, &[consumer(running, false), consumer(follower, true)]),
                expected,
                "{running}, {follower}"
            );
        }
        assert!(!followers_squeeze(2000 << 20, &[consumer(1900, false)]));
    }

    #[test]
    fn explicit_limits_come_first() {
        assert_eq!(shares(&[(30, Some(1200)), (300, None), (300, None)]), [1200, 400, 400]);
        assert_eq!(shares(&[(30, Some(1500)), (30, Some(1500)), (30, None)]), [936, 936, 128]);
        assert_eq!(shares(&[(30, Some(100))]), [100]);
    }

    #[test]
    fn small_pipelines_leave_the_rest_to_a_large_one() {
        assert_eq!(shares(&[(30, None); 4]), [500; 4]);
        assert_eq!(shares(&[(1200, None), (30, None), (30, None), (100, None)]), [1544, 128, 128, 200]);
    }

    #[test]
    fn memory_beyond_a_share_is_not_promised_to_others() {
        assert_eq!(shares(&[(1500, None), (400, None)]), [1200, 500]);
    }
}
