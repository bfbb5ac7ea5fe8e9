//! What a connection demands of its server: encryption, a trusted certificate, and a login that does not give the password away.
//!
//! The parameters come from the URL, or else from libpq's variables. Unlike in libpq, authorities always mean verification, and a
//! password goes in clear text only to a server that is known to be the right one.

use super::jdbc::JdbcParameters;
use crate::database::tls::{Mode, Tls, read_pem, unusable_pem};
use highwater_core::access;
use highwater_core::error::{Error, Result};
use native_tls::{Certificate, Identity, TlsConnector};
use std::net::IpAddr;
use std::sync::OnceLock;
use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, Host, SslMode};

/// The value of `sslrootcert` that stands for the system's authorities.
const SYSTEM: &str = "system";

const AUTHORITIES_VARIABLE: &str = "PGSSLROOTCERT";

/// Variables with which libpq would demand more than is checked here, each with the values that demand nothing.
const UNSUPPORTED: [(&str, &[&str]); 4] = [
    ("PGSSLCRL", &[]),
    ("PGSSLCRLDIR", &[]),
    ("PGGSSENCMODE", &["disable", "prefer"]),
    ("PGSSLMINPROTOCOLVERSION", &["TLSv1", "TLSv1.1", "TLSv1.2"]),
];

/// The parameters as they are written.
#[derive(Default)]
pub(super) struct Parameters {
    mode: Option<String>,
    authorities: Option<String>,
    certificate: Option<String>,
    key: Option<String>,
    channel_binding: Option<String>,
    method: Option<String>,
}

impl Parameters {
    /// Notes parameter `name` of a URL. False if it is none of these.
    pub(super) fn read(&mut self, name: &str, value: &str) -> bool {
        let field = match name {
            "sslmode" => &mut self.mode,
            "sslrootcert" => &mut self.authorities,
            "sslcert" => &mut self.certificate,
            "sslkey" => &mut self.key,
            "channel_binding" => &mut self.channel_binding,
            "require_auth" => &mut self.method,
            _ => return false,
        };
        *field = Some(value.to_owned());
        true
    }

    /// Takes the parameters that the URL lacks from the environment.
    fn complete(&mut self) -> Result<()> {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let demands_more =
            |(name, harmless): &(&str, &[&str])| variable(name).is_some_and(|it| !harmless.contains(&&*it));
        if let Some((name, _)) = UNSUPPORTED.into_iter().find(demands_more) {
            return Err(Error::invalid(format!("the variable {name} is not supported, so it would have no effect"))
                .help("unset it for Highwater"));
        }

        let former_mode = || variable("PGREQUIRESSL").filter(|flag| flag == "1").map(|_| "require".to_owned());
        // A certificate in the URL is not meant for a connection without TLS.
        let has_files = self.authorities.is_some() || self.certificate.is_some();
        let mode = variable("PGSSLMODE").or_else(former_mode).filter(|mode| mode != "disable" || !has_files);
        self.mode = self.mode.take().or(mode);
        self.method = self.method.take().or_else(|| variable("PGREQUIREAUTH"));
        self.channel_binding = self.channel_binding.take().or_else(|| variable("PGCHANNELBINDING"));
        if self.mode.as_deref() == Some("disable") {
            return Ok(());
        }

        self.authorities = self.authorities.take().or_else(|| variable(AUTHORITIES_VARIABLE));
        // A pipeline has its server's identity only if the server allows that.
        let of_identity = |name: &str| variable(name).filter(|_| access::check_variable(name).is_ok());
        self.certificate = self.certificate.take().or_else(|| of_identity("PGSSLCERT"));
        self.key = self.key.take().or_else(|| of_identity("PGSSLKEY"));
        Ok(())
    }
}

/// See the module.
pub(super) struct Security {
    tls: Tls,
    /// True if the server may have the password in clear text.
    pub(super) allows_clear_text: bool,
}

impl Security {
    /// Decides for the hosts of `config`, and enters the library's part of the result there.
    pub(super) fn new(mut given: Parameters, jdbc: &JdbcParameters, config: &mut Config) -> Result<Self> {
        given.mode = given.mode.or(jdbc.sslmode().map(str::to_owned));
        let hosts = config.get_hosts();
        let is_socket = !hosts.is_empty() && hosts.iter().all(|host| matches!(host, Host::Unix(_)));
        if !is_socket {
            given.complete()?;
        }

        let tls = read_tls(&given)?;
        tls.expect_files_used("sslmode")?;
        let mode = tls.mode_or(Mode::Prefer);
        if jdbc.asks_for_tls() && mode < Mode::Require {
            return Err(
                Error::invalid("ssl=true has no effect, because sslmode overrides it").help("leave one of them out")
            );
        }
        if is_socket && (mode >= Mode::Require || tls.identity.is_some()) {
            return Err(Error::invalid("a Unix socket has no TLS").help("leave sslmode and the certificates out"));
        }
        let asks_for_clear_text = match given.method.as_deref() {
            None => false,
            Some("password") => true,
            Some(other) => {
                return Err(Error::invalid(format!("require_auth={other}, or PGREQUIREAUTH, is not supported"))
                    .help("to insist on SCRAM, use channel_binding=require"));
            }
        };

        config.ssl_mode(match mode {
            Mode::Disable => SslMode::Disable,
            Mode::Prefer => SslMode::Prefer,
            Mode::Require | Mode::VerifyCa | Mode::VerifyFull => SslMode::Require,
        });
        config.channel_binding(match given.channel_binding.as_deref() {
            Some("disable") => ChannelBinding::Disable,
            None | Some("prefer") => ChannelBinding::Prefer,
            Some("require") => ChannelBinding::Require,
            Some(other) => {
                let error = Error::invalid(format!("there is no channel_binding '{other}'"));
                return Err(error.help("it is one of disable, prefer, require"));
            }
        });
        // That is how a proxy or a tunnel on this machine is reached, which does the encryption itself.
        let is_local_proxy = mode == Mode::Disable && is_loopback(config);
        let allows_clear_text = mode >= Mode::VerifyCa || is_socket || is_local_proxy || asks_for_clear_text;
        Ok(Security { tls, allows_clear_text })
    }

    pub(super) fn mode(&self) -> Mode {
        self.tls.mode_or(Mode::Prefer)
    }

    /// The client's side of encryption.
    pub(super) fn connector(&self) -> Result<TlsConnector> {
        // Building a connector reads the system's authorities, needed or not, which takes longer than to connect. One that depends on
        // no file is the same for all connections.
        static UNVERIFIED: OnceLock<TlsConnector> = OnceLock::new();
        if self.tls.identity.is_some() || self.mode() >= Mode::VerifyCa {
            return self.build_connector();
        }
        match UNVERIFIED.get() {
            Some(connector) => Ok(connector.clone()),
            None => self.build_connector().map(|connector| UNVERIFIED.get_or_init(|| connector).clone()),
        }
    }

    fn build_connector(&self) -> Result<TlsConnector> {
        let mut builder = TlsConnector::builder();
        let is_verified = self.mode() >= Mode::VerifyCa;
        builder.danger_accept_invalid_certs(!is_verified).disable_built_in_roots(!is_verified);
        builder.danger_accept_invalid_hostnames(self.mode() != Mode::VerifyFull);
        if let Some(path) = self.tls.authorities.as_deref().filter(|path| *path != SYSTEM) {
            let authorities = Certificate::stack_from_pem(&read_authorities(path)?);
            for authority in authorities.map_err(|error| unusable_pem(path, error))? {
                builder.add_root_certificate(authority);
            }
            builder.disable_built_in_roots(true);
        }
        if let Some((certificate, key)) = &self.tls.identity {
            let identity = Identity::from_pkcs8(&read_pem(certificate)?, &read_pem(key)?).map_err(|error| {
                unusable_pem(key, error)
                    .help("the key must be in PKCS #8: `openssl pkcs8 -topk8 -nocrypt -in old.key` converts one")
            })?;
            builder.identity(identity);
        }
        builder.build().map_err(|error| Error::invalid(format!("TLS: {error}")).external())
    }
}

fn read_tls(given: &Parameters) -> Result<Tls> {
    let mode = match given.mode.as_deref() {
        // Anyone can get a certificate from a public CA, so the host name has to be verified, too.
        None | Some("allow" | "prefer") if given.authorities.as_deref() == Some(SYSTEM) => Some(Mode::VerifyFull),
        // libpq's `allow` differs from `prefer` only in what it tries first
        None | Some("allow") => None,
        Some(name) => Some(Mode::parse("sslmode", name, Mode::LIBPQ)?),
    };
    if given.certificate.is_some() != given.key.is_some() {
        return Err(Error::invalid("sslcert and sslkey belong together: one of them is missing"));
    }
    Ok(Tls { mode, authorities: given.authorities.clone(), identity: given.certificate.clone().zip(given.key.clone()) })
}

/// The file that the operator has named in the environment is no choice of a definition, so a server's policy does not apply to it.
fn read_authorities(path: &str) -> Result<Vec<u8>> {
    let is_of_operator = std::env::var(AUTHORITIES_VARIABLE).is_ok_and(|named| named == path);
    is_of_operator.then(|| std::fs::read(path).ok()).flatten().map_or_else(|| read_pem(path), Ok)
}

/// True if every host of `config` is this machine.
fn is_loopback(config: &Config) -> bool {
    let is_local = |host: &Host| match host {
        Host::Tcp(name) => name == "localhost" || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback()),
        Host::Unix(_) => true,
    };
    match config.get_hostaddrs() {
        [] => config.get_hosts().iter().all(is_local),
        addresses => addresses.iter().all(IpAddr::is_loopback),
    }
}

/// The error for a server that asks for the password in clear text, and may not have it.
pub(super) fn asks_for_clear_text() -> Error {
    Error::invalid("the server asks for the password in clear text, and its certificate is not verified")
        .external()
        .help(
            "add sslmode=verify-full and sslrootcert to 'url', or sslmode=disable for a proxy on this machine; \
         require_auth=password sends it to whoever answers",
        )
}
