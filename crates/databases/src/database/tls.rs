//! The client's side of TLS, from the options `ssl.…`. Files are read for each new client, so certificates can be renewed.

use super::{SSL_CA, SSL_CERTIFICATE, SSL_KEY, SSL_MODE};
use highwater_connector::{OptionSpec, Options};
use highwater_core::access;
use highwater_core::error::{Error, Result};
use openssl::error::ErrorStack;
use openssl::pkey::PKey;
use openssl::ssl::{SslConnector, SslConnectorBuilder, SslMethod, SslVerifyMode};
use openssl::x509::X509;
use openssl::x509::store::X509StoreBuilder;

/// OpenSSL's `X509_V_ERR_HOSTNAME_MISMATCH` and `X509_V_ERR_IP_ADDRESS_MISMATCH`.
const NAME_MISMATCH: [i32; 2] = [62, 64];

/// Advice for a handshake that fails because of a certificate.
pub const CERTIFICATE_HELP: &str = "look at 'ssl.mode', 'ssl.ca.location' and 'ssl.certificate.location'";

/// The TLS options of a table.
pub struct Tls {
    mode: Option<&'static str>,
    authorities: Option<String>,
    /// The files of the client's certificate and key.
    identity: Option<(String, String)>,
}

impl Tls {
    pub fn read(options: &Options) -> Result<Self> {
        let path = |option: &OptionSpec| options.text(option).map(str::to_owned);
        let identity = match options.is_given(&SSL_CERTIFICATE) || options.is_given(&SSL_KEY) {
            true => Some((options.required(&SSL_CERTIFICATE)?.to_owned(), options.required(&SSL_KEY)?.to_owned())),
            false => None,
        };
        Ok(Tls { mode: options.if_given(&SSL_MODE, Options::choice)?, authorities: path(&SSL_CA), identity })
    }

    /// The settings for connections; none without TLS. `by_address` is true if the server's address asks for TLS.
    pub fn connector(&self, by_address: bool) -> Result<Option<SslConnectorBuilder>> {
        match (self.mode, by_address || self.authorities.is_some() || self.identity.is_some()) {
            (None | Some("disable"), false) => return Ok(None),
            (Some("disable"), true) => {
                return Err(
                    Error::invalid("'ssl.mode' is 'disable', but another option asks for TLS").help("leave one out")
                );
            }
            _ => {}
        }
        let builder = SslConnector::builder(SslMethod::tls_client());
        let mut builder = builder.map_err(|error| Error::invalid(format!("TLS: {error}")))?;
        match self.mode {
            Some("require") => builder.set_verify(SslVerifyMode::NONE),
            Some("verify-ca") => builder.set_verify_callback(SslVerifyMode::PEER, |is_valid, chain| {
                is_valid || NAME_MISMATCH.contains(&chain.error().as_raw())
            }),
            _ => {}
        }
        self.load_files(&mut builder)?;
        Ok(Some(builder))
    }

    fn load_files(&self, builder: &mut SslConnectorBuilder) -> Result<()> {
        if let Some(path) = &self.authorities {
            load(path, |pem| {
                let mut store = X509StoreBuilder::new()?;
                X509::stack_from_pem(pem)?.into_iter().try_for_each(|authority| store.add_cert(authority))?;
                builder.set_verify_cert_store(store.build())
            })?;
        }
        let Some((certificate, key)) = &self.identity else { return Ok(()) };
        load(certificate, |pem| {
            builder.set_certificate(&*X509::from_pem(pem)?)?;
            X509::stack_from_pem(pem)?.into_iter().skip(1).try_for_each(|issuer| builder.add_extra_chain_cert(issuer))
        })?;
        // without a passphrase OpenSSL would ask for one on the terminal
        load(key, |pem| builder.set_private_key(&*PKey::private_key_from_pem_passphrase(pem, b"")?))
    }
}

fn load(path: &str, parse: impl FnOnce(&[u8]) -> Result<(), ErrorStack>) -> Result<()> {
    access::check_secret(path.as_ref())?;
    let pem = std::fs::read(path).map_err(|error| Error::invalid(format!("file '{path}' cannot be read: {error}")))?;
    parse(&pem)
        .map_err(|error| Error::invalid(format!("file '{path}' has no certificate or key that can be used: {error}")))
}
