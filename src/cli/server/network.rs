//! The network options of `highwater server`, and the rule that it does not listen beyond loopback unprotected.

use clap::Args;
use highwater_core::access::{ClusterFiles, resolve};
use highwater_core::error::{Error, Result};
use highwater_core::tls::{CA_FILE, CERTIFICATE_FILE, KEY_FILE, Tls, server_name};
use highwater_server::child::host;
use highwater_server::node::{Network, local_path};
use highwater_server::tokens::Tokens;
use std::net::{IpAddr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const INSECURE_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The default of `--tokens`, in the server's own folder.
const TOKENS_FILE: &str = "tokens";

/// Address and protection of a server.
#[derive(Debug, Args)]
#[command(next_help_heading = "Several machines")]
pub struct NetworkArguments {
    /// Address to listen on; an address other than loopback requires --tls and --tokens
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    listen: IpAddr,
    /// DNS name or IP address at which other nodes reach this one [default: the address of --listen, or the host name]
    #[arg(long, value_name = "HOST")]
    advertise: Option<String>,
    /// Ports for connections between the processes of multi-node pipelines; each such pipeline on this node needs one
    #[arg(long, value_name = "FIRST-LAST", default_value = "7100-7199", value_parser = port_range)]
    pub mesh_ports: (u16, u16),
    /// Directory with ca.pem, cert.pem and key.pem, as created by `highwater server certs`
    #[arg(long, value_name = "DIR")]
    tls: Option<PathBuf>,
    /// File with the accepted tokens, as written by `highwater server token`; with --tls, the server's own account needs one, too [default: `tokens` in --dir]
    #[arg(long, value_name = "FILE")]
    tokens: Option<PathBuf>,
    /// Listen without TLS and tokens, so that anyone who can connect can run pipelines
    #[arg(long, conflicts_with_all = ["tls", "tokens"])]
    insecure: bool,
    /// Confirm that the directory of --store is the same one on all machines
    #[arg(long)]
    shared: bool,
}

fn port_range(text: &str) -> Result<(u16, u16), &'static str> {
    let ports = text.split_once('-').and_then(|(first, last)| first.parse().ok().zip(last.parse().ok()));
    ports.filter(|(first, last)| 0 < *first && first <= last).ok_or("expected a range of ports, such as 7100-7199")
}

impl NetworkArguments {
    /// Refuses options that do not go together. `store` is the value of `--store`.
    pub fn check(&self, store: Option<&str>) -> Result<()> {
        let (listen, host) = (self.listen, self.host());
        let is_local = listen.to_canonical().is_loopback();
        if !is_local && !self.insecure && !self.is_protected() {
            return Err(Error::invalid(format!(
                "--listen {listen} opens the server to other machines, and needs --tls and --tokens"
            ))
            .help("`highwater server certs` and `highwater server token` create their files; --insecure runs without them"));
        }
        if let Some(path) = store.and_then(local_path).filter(|_| !is_local && !self.shared) {
            return Err(Error::invalid(format!(
                "--store {} is a directory, which other machines may not see",
                path.display()
            ))
            .help("name a bucket, or pass --shared if all nodes mount this same directory"));
        }
        server_name(&host).map(drop).map_err(|_| {
            Error::invalid(format!("'{host}' is neither a DNS name nor an IP address"))
                .help("give --advertise one, without scheme and port")
        })
    }

    /// Reads certificate and tokens. `directory` is the server's own.
    pub fn open(&self, directory: &Path) -> Result<Network> {
        let tls = self.tls.as_deref().map(Tls::open).transpose()?.map(Arc::new);
        if let Some(tls) = &tls {
            tls.expect_host(&self.host())
                .map_err(|error| error.help("give --advertise a name that is in the certificate"))?;
        }
        if self.insecure {
            warn_if_insecure()?;
            return Ok(Network { listen: self.listen, tls, tokens: None, admits_owner: false });
        }
        let tokens = match &self.tokens {
            Some(file) => Tokens::open(file)?,
            None => Tokens::open_or_create(&directory.join(TOKENS_FILE))?,
        };
        Ok(Network { listen: self.listen, tls, tokens: Some(Arc::new(tokens)), admits_owner: !self.is_protected() })
    }

    /// True if every client needs a token. A proxy or `kubectl port-forward` connects from loopback as root, on behalf of anybody.
    fn is_protected(&self) -> bool {
        self.tls.is_some() && self.tokens.is_some()
    }

    /// The URL by which others reach the API at `port`.
    pub fn address(&self, port: u16) -> String {
        format!("{}://{}:{port}", if self.tls.is_some() { "https" } else { "http" }, self.host())
    }

    /// The paths that no definition may read or write.
    pub fn private_paths(&self) -> impl Iterator<Item = PathBuf> {
        // each file of the folder may be a link that leads out of it
        let files =
            self.tls.iter().flat_map(|folder| [CA_FILE, CERTIFICATE_FILE, KEY_FILE].map(|name| folder.join(name)));
        self.tls.iter().chain(&self.tokens).cloned().chain(files).filter_map(|path| resolve(&path).ok())
    }

    /// The files by which the keys and tokens of the cluster are recognised elsewhere.
    pub fn cluster_files(&self, directory: &Path) -> ClusterFiles {
        // not resolved: a renewal may change where a link leads
        let absolute = |path: &Option<PathBuf>| std::path::absolute(path.as_ref()?).ok();
        ClusterFiles {
            tls: absolute(&self.tls),
            tokens: absolute(&self.tokens).or_else(|| Some(directory.join(TOKENS_FILE))),
        }
    }

    fn host(&self) -> String {
        let own = || if self.listen.is_unspecified() { host() } else { self.listen.to_string() };
        let host = self.advertise.clone().unwrap_or_else(own);
        if host.parse::<Ipv6Addr>().is_ok() { format!("[{host}]") } else { host }
    }
}

fn warn_if_insecure() -> Result<()> {
    let warn = || loop {
        tracing::warn!("--insecure: nothing is encrypted, and whoever can connect can run pipelines");
        std::thread::sleep(INSECURE_WARNING_INTERVAL);
    };
    let spawned = std::thread::Builder::new().name("insecure".into()).spawn(warn);
    spawned.map(drop).map_err(|error| Error::unavailable("no thread is left").caused_by(error))
}
