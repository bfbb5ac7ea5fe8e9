//! The client's side of TLS, the same for all databases. Each has its own words for it, in options or in its address, and its driver
//! its own API. Files are read for each new client, so certificates can be renewed.

#[cfg(any(feature = "cassandra", feature = "redis"))]
mod openssl;

use super::{SSL_CA, SSL_CERTIFICATE, SSL_KEY, SSL_MODE};
use highwater_connector::Options;
use highwater_core::access;
use highwater_core::error::{Error, Result};
use std::fmt::Display;

/// Advice for a handshake that fails because of a certificate.
pub const CERTIFICATE_HELP: &str = "look at 'ssl.mode', 'ssl.ca.location' and 'ssl.certificate.location'";

/// Whether a connection is encrypted, and what is checked of the server's certificate. Each mode asks for more than the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    Disable,
    /// Encrypted if the server can.
    Prefer,
    /// Encrypted, with any certificate.
    Require,
    /// A trusted authority has signed the certificate.
    VerifyCa,
    /// The certificate is also for the host's name.
    VerifyFull,
}

impl Mode {
    /// The names of libpq, which the option `ssl.mode` has, too.
    pub const LIBPQ: [&str; 5] = ["disable", "prefer", "require", "verify-ca", "verify-full"];
    /// The names of MySQL's clients.
    pub const MYSQL: [&str; 5] = ["DISABLED", "PREFERRED", "REQUIRED", "VERIFY_CA", "VERIFY_IDENTITY"];

    /// The mode called `name` among `names`. `parameter` is for the error.
    pub fn parse(parameter: &str, name: &str, names: [&str; 5]) -> Result<Mode> {
        let modes = [Mode::Disable, Mode::Prefer, Mode::Require, Mode::VerifyCa, Mode::VerifyFull];
        names.iter().position(|known| *known == name).map(|index| modes[index]).ok_or_else(|| {
            Error::invalid(format!("there is no {parameter} '{name}'"))
                .help(format!("it is one of {}", names.join(", ")))
        })
    }
}

/// The TLS settings of a table.
#[derive(Default)]
pub struct Tls {
    /// None if the table does not say: the default is the database's.
    pub mode: Option<Mode>,
    /// The file with the trusted authorities; none for those of the system.
    pub authorities: Option<String>,
    /// The files of the client's certificate and key.
    pub identity: Option<(String, String)>,
}

impl Tls {
    /// Reads the options `ssl.…`.
    pub fn read(options: &Options) -> Result<Self> {
        let mode = options.if_given(&SSL_MODE, Options::choice)?;
        let mode = mode.map(|name| Mode::parse(SSL_MODE.name, name, Mode::LIBPQ)).transpose()?;
        let identity = if options.is_given(&SSL_CERTIFICATE) || options.is_given(&SSL_KEY) {
            Some((options.required(&SSL_CERTIFICATE)?.to_owned(), options.required(&SSL_KEY)?.to_owned()))
        } else {
            None
        };
        let tls = Tls { mode, authorities: options.text(&SSL_CA).map(str::to_owned), identity };
        tls.expect_files_used(SSL_MODE.name).map_err(|error| options.value_error(&SSL_MODE, error))?;
        Ok(tls)
    }

    /// The mode of connections, where `default` is the database's. Whoever names authorities wants the server verified by them.
    pub fn mode_or(&self, default: Mode) -> Mode {
        let mode = self.mode.unwrap_or(default);
        if self.authorities.is_some() && mode != Mode::Disable { mode.max(Mode::VerifyCa) } else { mode }
    }

    /// Refuses certificates for connections whose TLS `parameter` has disabled.
    pub fn expect_files_used(&self, parameter: &str) -> Result<()> {
        match self.authorities.as_ref().or(self.identity.as_ref().map(|(certificate, _)| certificate)) {
            Some(file) if self.mode == Some(Mode::Disable) => {
                Err(Error::invalid(format!("the certificate '{file}' has no effect, because {parameter} disables TLS"))
                    .help("leave one of them out"))
            }
            _ => Ok(()),
        }
    }
}

/// The content of a file with certificates or a key, if a definition may name it.
pub fn read_pem(path: &str) -> Result<Vec<u8>> {
    access::check_secret(path.as_ref())?;
    std::fs::read(path).map_err(|error| Error::invalid(format!("file '{path}' cannot be read: {error}")).external())
}

/// The error for a file that the driver cannot parse.
pub fn unusable_pem(path: &str, error: impl Display) -> Error {
    Error::invalid(format!("file '{path}' has no certificate or key that can be used: {error}")).external()
}
