//! [`Tls`] for drivers that take OpenSSL's own types: those of Redis and Cassandra.

use super::{Mode, Tls, read_pem, unusable_pem};
use highwater_connector::certificates::system_authorities;
use highwater_core::error::{Error, Result};
use openssl::error::ErrorStack;
use openssl::pkey::PKey;
use openssl::ssl::{SslConnector, SslConnectorBuilder, SslMethod, SslVerifyMode};
use openssl::x509::X509;
use openssl::x509::store::X509StoreBuilder;

/// OpenSSL's `X509_V_ERR_HOSTNAME_MISMATCH` and `X509_V_ERR_IP_ADDRESS_MISMATCH`.
const NAME_MISMATCH: [i32; 2] = [62, 64];

impl Tls {
    /// The settings for connections; none without TLS. `by_address` is true if the server's address asks for TLS.
    pub fn connector(&self, by_address: bool) -> Result<Option<SslConnectorBuilder>> {
        match (self.mode, by_address || self.authorities.is_some() || self.identity.is_some()) {
            (None | Some(Mode::Disable), false) => return Ok(None),
            (Some(Mode::Disable), true) => {
                return Err(
                    Error::invalid("'ssl.mode' is 'disable', but another option asks for TLS").help("leave one out")
                );
            }
            _ => {}
        }
        let builder = SslConnector::builder(SslMethod::tls_client());
        let mut builder = builder.map_err(|error| Error::invalid(format!("TLS: {error}")).external())?;
        match self.mode_or(Mode::VerifyFull) {
            Mode::Require => builder.set_verify(SslVerifyMode::NONE),
            Mode::VerifyCa => builder.set_verify_callback(SslVerifyMode::PEER, |is_valid, chain| {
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
        } else if let Some(location) = system_authorities() {
            let path = Some(location.as_path());
            // As with OpenSSL's own locations, an unusable one only leaves the server untrusted, which some modes accept.
            let _ =
                builder.load_verify_locations(path.filter(|path| !path.is_dir()), path.filter(|path| path.is_dir()));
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
    parse(&read_pem(path)?).map_err(|error| unusable_pem(path, error))
}
