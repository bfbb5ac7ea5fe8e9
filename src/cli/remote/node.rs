//! `highwater server node`: the servers that share a store.

use super::client::ServerArguments;
use crate::cli::local::tables::table;
use clap::{Args, Subcommand};
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, SystemClock};
use highwater_server::model::members::NodeView;
use reqwest::Method;
use serde_json::json;
use std::time::Duration;

/// Interval at which a draining node is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Arguments of `server node`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the nodes of a cluster and their pipelines
    Ls {
        #[command(flatten)]
        server: ServerArguments,
    },
    /// Move a node's pipelines to other nodes, and assign it no new ones until it is restarted
    Drain {
        /// Name of the node
        #[arg(value_name = "NODE")]
        name: String,
        /// Time to wait for the pipelines to leave this node
        #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = humantime::parse_duration)]
        timeout: Duration,
        #[command(flatten)]
        server: ServerArguments,
    },
}

/// Runs the command.
pub fn run(arguments: &Arguments) -> Result<()> {
    match &arguments.command {
        Command::Ls { server } => list(server),
        Command::Drain { name, timeout, server } => drain(name, *timeout, server),
    }
}

fn list(server: &ServerArguments) -> Result<()> {
    let client = server.client()?;
    let nodes: Vec<NodeView> = client.get(&["nodes"])?;
    client.show(&nodes, |nodes| {
        let mut table = table(["node", "status", "workers", "slots", "pipelines", "address", "version"]);
        for node in nodes {
            let status = match node.leads {
                true => format!("{}, leads", node.status.text()),
                false => node.status.text().to_owned(),
            };
            let (workers, slots, pipelines) =
                (node.workers.to_string(), node.slots.to_string(), node.pipelines.join(", "));
            table.add_row([
                node.name.clone(),
                status,
                workers,
                slots,
                pipelines,
                node.address.clone(),
                node.version.clone(),
            ]);
        }
        table.trim_fmt()
    })
}

fn drain(name: &str, timeout: Duration, server: &ServerArguments) -> Result<()> {
    let client = server.client()?;
    let clock = SystemClock::default();
    let mut node: NodeView = client.send(Method::POST, &["nodes", name, "drain"], &json!({}))?;
    while !node.pipelines.is_empty() {
        if clock.monotonic() >= timeout {
            let (waited, left) = (humantime::format_duration(timeout), node.pipelines.join(", "));
            return Err(Error::unavailable(format!("after {waited} these pipelines still run on {name}: {left}"))
                .help("they are still being handed over: `highwater status` shows the progress"));
        }
        clock.sleep(POLL_INTERVAL);
        let nodes: Vec<NodeView> = client.get(&["nodes"])?;
        match nodes.into_iter().find(|node| node.name == name) {
            Some(found) => node = found,
            // the node has left meanwhile
            None => break,
        }
    }
    client.show(&node, |_| format!("{name} is drained: its pipelines resume on other nodes"))
}
