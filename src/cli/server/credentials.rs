//! `highwater server certs` and `highwater server token`: the files that a server needs beyond loopback.

use crate::cli::remote::client::Output;
use crate::cli::{print_data, print_line};
use clap::Args;
use highwater_core::error::Result;
use highwater_core::tls::authority::Authority;
use highwater_server::cluster::record::Name;
use highwater_server::tokens::{self, Principal, Role};
use serde_json::json;
use std::path::PathBuf;

/// Arguments of `server certs`.
#[derive(Debug, Args)]
pub struct CertsArguments {
    /// A node with the DNS names and IP addresses by which it is reached, such as a=a.example.com,10.0.0.1
    #[arg(value_name = "NODE=HOSTS", required = true, value_parser = node_with_hosts)]
    nodes: Vec<(Name, Vec<String>)>,
    /// Directory of the certificate authority, which is created if it is missing; each node gets a subdirectory
    #[arg(long, value_name = "DIR", default_value = "certs")]
    dir: PathBuf,
    /// Days for which the certificates are valid
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
    /// Output format
    #[arg(long, value_enum, default_value_t = Output::Text)]
    format: Output,
}

/// Arguments of `server token`.
#[derive(Debug, Args)]
pub struct TokenArguments {
    /// Name of the person or program, as shown in the audit log
    name: String,
    /// read: view and query; operate: also submit, start and stop; admin: also drain nodes and read the audit log
    #[arg(long, value_name = "ROLE", default_value = "read")]
    role: Role,
    /// Token file to pass to `highwater server --tokens`; only a hash of the token is added to it
    #[arg(long, value_name = "FILE", default_value = "tokens")]
    tokens: PathBuf,
    /// Output format
    #[arg(long, value_enum, default_value_t = Output::Text)]
    format: Output,
}

fn node_with_hosts(text: &str) -> Result<(Name, Vec<String>)> {
    let (node, hosts) = text.split_once('=').unwrap_or((text, text));
    Ok((Name::of_node(node)?, hosts.split(',').map(str::to_owned).collect()))
}

/// Issues a certificate for each node.
pub fn certs(arguments: &CertsArguments) -> Result<()> {
    let authority = Authority::open(&arguments.dir)?;
    for (node, hosts) in &arguments.nodes {
        let folder = arguments.dir.join(node.as_str());
        authority.issue(&folder, hosts, arguments.days)?;
        let folder = folder.display().to_string();
        match arguments.format {
            Output::Text => {
                print_line(format!("{folder}: valid for {} for {} days", hosts.join(", "), arguments.days))?
            }
            Output::Json => {
                print_data(json!({ "node": node.as_str(), "folder": folder, "hosts": hosts, "days": arguments.days }))?;
            }
        }
    }
    Ok(())
}

/// Issues a token and prints it.
pub fn token(arguments: &TokenArguments) -> Result<()> {
    let token = tokens::issue(&arguments.tokens, &Principal { name: arguments.name.clone(), role: arguments.role })?;
    match arguments.format {
        Output::Text => print_line(token),
        Output::Json => print_data(json!({ "name": arguments.name, "token": token })),
    }
}
