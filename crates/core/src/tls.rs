//! Mutual TLS between the machines of a cluster, from a folder with three PEM files.
//!
//! The files are read again when they change. Each new connection takes the current ones, and keeps them for its lifetime.

pub mod authority;
pub mod reload;

use crate::error::{Error, Result};
use crate::text::decode_lossy;
use reload::Reloading;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};

/// The certificates of the authorities that are trusted.
pub const CA_FILE: &str = "ca.pem";
/// This machine's certificate, followed by those of intermediate authorities.
pub const CERTIFICATE_FILE: &str = "cert.pem";
/// The private key of that certificate.
pub const KEY_FILE: &str = "key.pem";

/// The rustls crypto provider, which object_store uses, too.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

/// The TLS identity of a machine.
#[derive(Debug)]
pub struct Tls {
    folder: PathBuf,
    configs: Reloading<Configs>,
}

/// The configurations that one version of the files gives.
#[derive(Debug)]
pub struct Configs {
    /// Accepts clients with a certificate of the authority, and those without any.
    pub public: Arc<ServerConfig>,
    /// Accepts only clients with a certificate of the authority.
    pub mutual: Arc<ServerConfig>,
    /// Presents this machine's certificate to servers.
    pub client: Arc<ClientConfig>,
    /// The end of the certificate's validity.
    pub expiry: Option<UnixTime>,
    certificate: CertificateDer<'static>,
}

impl Tls {
    /// Reads the files in `folder`.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::error::ErrorKind::Invalid) if one is missing, or if they do not belong together.
    pub fn open(folder: &Path) -> Result<Tls> {
        let folder = std::path::absolute(folder).unwrap_or_else(|_| folder.to_owned());
        let files = [CA_FILE, CERTIFICATE_FILE, KEY_FILE].map(|name| folder.join(name));
        let help = format!(
            "the folder needs {CA_FILE}, {CERTIFICATE_FILE} and {KEY_FILE}; `highwater server certs` makes them"
        );
        let configs =
            Reloading::new(files.to_vec(), move || Configs::read(&files)).map_err(|error| error.help(help))?;
        Ok(Tls { folder, configs })
    }

    /// The folder with the files, as an absolute path.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// The configurations for a new connection.
    pub fn configs(&self) -> Arc<Configs> {
        self.configs.current()
    }

    /// Refuses a certificate that others would refuse when they connect to `host`.
    pub fn expect_host(&self, host: &str) -> Result<()> {
        match is_valid_for(&self.configs().certificate, host) {
            true => Ok(()),
            false => Err(file_error(&self.folder.join(CERTIFICATE_FILE), format!("it is not valid for '{host}'"))),
        }
    }
}

impl Configs {
    fn read([ca_file, certificate_file, key_file]: &[PathBuf; 3]) -> Result<Configs> {
        let mut roots = RootCertStore::empty();
        for authority in certificates(ca_file)? {
            roots.add(authority).map_err(|error| file_error(ca_file, error))?;
        }
        let (roots, chain) = (Arc::new(roots), certificates(certificate_file)?);
        let key = PrivateKeyDer::from_pem_slice(&pem(key_file)?)
            .map_err(|_| file_error(key_file, "it has no private key in PEM, or one with a password"))?;
        let provider = provider();
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let lenient = verifier.clone().allow_unauthenticated().build().map_err(|error| file_error(ca_file, error))?;
        let strict = verifier.build().map_err(|error| file_error(ca_file, error))?;
        // otherwise an expired or foreign certificate would show only in the logs of other machines
        strict.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()).map_err(|error| {
            file_error(certificate_file, format!("machines that trust {CA_FILE} would refuse it: {error}"))
        })?;
        // the verifier parses the certificate, and tells its end once that has passed
        let expiry = match strict.verify_client_cert(&chain[0], &chain[1..], UnixTime::since_unix_epoch(Duration::MAX))
        {
            Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
                Some(not_after)
            }
            _ => None,
        };
        let server = |verifier: Arc<dyn ClientCertVerifier>| {
            let builder =
                ServerConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions()?;
            builder.with_client_cert_verifier(verifier).with_single_cert(chain.clone(), key.clone_key()).map(Arc::new)
        };
        let client = || {
            let builder =
                ClientConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions()?;
            builder.with_root_certificates(roots).with_client_auth_cert(chain.clone(), key.clone_key()).map(Arc::new)
        };
        let mismatch =
            |error: rustls::Error| file_error(key_file, format!("it does not fit {CERTIFICATE_FILE}: {error}"));
        Ok(Configs {
            public: server(lenient).map_err(mismatch)?,
            mutual: server(strict).map_err(mismatch)?,
            client: client().map_err(mismatch)?,
            expiry,
            certificate: chain[0].clone(),
        })
    }
}

/// Tools write names in any encoding between the sections of a PEM file, and those lines are not read.
fn pem(file: &Path) -> Result<Vec<u8>> {
    let bytes = std::fs::read(file).map_err(|error| file_error(file, error))?;
    Ok(decode_lossy(&bytes).into_owned().into_bytes())
}

/// The certificates in a PEM file: at least one.
pub fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem(file)?).collect();
    found.ok().filter(|found| !found.is_empty()).ok_or_else(|| file_error(file, "it has no certificate in PEM"))
}

fn file_error(file: &Path, reason: impl ToString) -> Error {
    Error::invalid(reason.to_string()).within(file.display().to_string())
}

/// The name to expect in the certificate of `host`, which is a DNS name or an IP address as in a URL.
pub fn server_name(host: &str) -> std::io::Result<ServerName<'static>> {
    ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(std::io::Error::other)
}

/// True if `certificate` names `host`. Its signature is not checked here.
pub fn is_valid_for(certificate: &CertificateDer, host: &str) -> bool {
    let both = ParsedCertificate::try_from(certificate).ok().zip(server_name(host).ok());
    both.is_some_and(|(parsed, name)| rustls::client::verify_server_name(&parsed, &name).is_ok())
}

/// A plain connection, or one inside TLS.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}
