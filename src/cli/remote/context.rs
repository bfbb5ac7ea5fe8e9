//! `highwater server context`: lists and changes the context file.

pub(in crate::cli) mod file;

use super::client::{Output, may_send_token, parse_address};
use super::context::file::{Context, Contexts};
use crate::cli::local::tables::table;
use crate::cli::{print_data, print_line};
use clap::{Args, Subcommand};
use highwater_core::error::{Error, Result};
use serde_json::json;
use std::path::PathBuf;

/// Arguments of `server context`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the contexts
    Ls {
        /// Output format
        #[arg(long = "format", value_enum, default_value_t = Output::Text, value_name = "FORMAT")]
        output: Output,
    },
    /// Create or update a context, which is a name for a server
    Set {
        /// Name of the context
        name: String,
        /// Address of the server
        url: String,
        /// CA certificate with which to verify the server [default: the system's certificates]
        #[arg(long, value_name = "FILE")]
        ca: Option<PathBuf>,
        /// File that contains the access token
        #[arg(long, value_name = "FILE")]
        token_file: Option<PathBuf>,
    },
    /// Make this context the default; `local` is the server on this machine
    Use {
        /// Name of the context
        name: String,
    },
    /// Remove a context
    Rm {
        /// Name of the context
        name: String,
    },
}

/// Lists or changes the contexts.
pub fn run(arguments: &Arguments) -> Result<()> {
    let mut all = Contexts::read()?;
    let done = match &arguments.command {
        Command::Ls { output: Output::Json } => {
            return print_data(format!("{:#}", json!({ "current": all.current(), "contexts": all.contexts })));
        }
        Command::Ls { output: Output::Text } => {
            let mut table = table(["context", "server", "current"]);
            for (name, Context { server, .. }) in &all.contexts {
                table.add_row([name.as_str(), server, if name == all.current() { "yes" } else { "" }]);
            }
            return print_line(table.trim_fmt());
        }
        Command::Set { name, url, ca, token_file } => {
            let address = parse_address(url)?;
            let unused = [
                (ca.is_some() && address.scheme() != "https", "--ca"),
                (token_file.is_some() && !may_send_token(&address), "--token-file"),
            ];
            if let Some((_, flag)) = unused.into_iter().find(|(is_unused, _)| *is_unused) {
                return Err(Error::invalid(format!("{flag} has no effect, because {url} is not encrypted"))
                    .help(format!("give an address that begins with https://, or leave {flag} out")));
            }
            let find = |file: &PathBuf| {
                file.metadata()
                    .and_then(|_| std::path::absolute(file))
                    .map_err(|error| Error::invalid(format!("{}: {error}", file.display())))
            };
            let (ca, token_file) = (ca.as_ref().map(find).transpose()?, token_file.as_ref().map(find).transpose()?);
            all.contexts.insert(name.clone(), Context { server: url.clone(), ca, token_file });
            format!("{name} is the server at {url}")
        }
        Command::Use { name } => {
            all.current = Some(name.clone());
            format!("commands now use context {name}, at {}", all.get(None)?.server)
        }
        Command::Rm { name } => {
            all.get(Some(name))?;
            all.contexts.remove(name);
            all.current.take_if(|current| current == name);
            format!("{name} is removed; commands use {}", all.current())
        }
    };
    all.write()?;
    print_line(done)
}
