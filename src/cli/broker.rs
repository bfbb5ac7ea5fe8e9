//! `highwater dev broker`: the development broker in a separate process.

use clap::Args;
use highwater_broker::{Broker, Config};
use highwater_core::error::{Error, Result};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use std::path::PathBuf;

/// Arguments of `dev broker`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Address to listen on. It must be a loopback address, because the broker has no authentication. Port 0 picks a free port
    #[arg(long, default_value = "127.0.0.1:9092", value_name = "HOST:PORT")]
    listen: String,
    /// Store topics in this directory; otherwise they are lost when the broker exits
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Number of partitions of an automatically created topic
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(i32).range(1..=1000))]
    partitions: i32,
}

/// Runs the broker until Ctrl-C or SIGTERM. Prints its address to standard output, for scripts.
pub fn run(arguments: &Arguments) -> Result<()> {
    let config = Config {
        listen: arguments.listen.clone(),
        dir: arguments.dir.clone(),
        default_partitions: arguments.partitions,
        ..Config::default()
    };
    let mut signals = Signals::new([SIGINT, SIGTERM])
        .map_err(|error| Error::unavailable(format!("signals cannot be handled: {error}")))?;
    let broker = Broker::start(config)?;
    println!("{}", broker.address());
    signals.forever().next();
    Ok(())
}
