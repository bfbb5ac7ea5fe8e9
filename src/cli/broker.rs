//! `highwater broker`: the development broker in a separate process.

use clap::Args;
use highwater_broker::{Broker, Config};
use highwater_core::error::{Error, Result};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use std::path::PathBuf;

/// Arguments of `broker`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Address to listen at; loopback only, since it knows no authentication. Port 0 takes a free one
    #[arg(long, default_value = "127.0.0.1:9092", value_name = "HOST:PORT")]
    listen: String,
    /// Keep topics in this directory; without it they are gone with the process
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Partitions of a topic that is created by being used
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
