//! The authorities that clients trust, and TLS connections that failed for a certificate, which no retry mends.
//!
//! The clients of HTTP, buckets and databases all use OpenSSL, and keep its error among the causes of theirs. Its codes tell.

use crate::retry::Failure;
use crate::{NamedOption, Options, Secret};
use highwater_core::error::{self, Result};
use openssl::error::ErrorStack;
use reqwest::{Certificate, ClientBuilder};
use std::error::Error;
use std::path::{Path, PathBuf};

/// OpenSSL's `ERR_LIB_SSL`: the library within which the reasons below have their meaning.
const LIBRARY_SSL: i32 = 20;

/// OpenSSL's `SSL_R_CERTIFICATE_VERIFY_FAILED`.
const VERIFY_FAILED: i32 = 134;

/// OpenSSL's `SSL_AD_REASON_OFFSET`: the reason for an alert from the peer is this plus the alert's number.
const ALERT_OFFSET: i32 = 1000;

/// The alerts of RFC 8446 for a certificate that is bad, unsupported, revoked, expired, unknown, of an unknown authority, or missing.
const CERTIFICATE_ALERTS: [i32; 7] = [42, 43, 44, 45, 46, 48, 116];

/// The authorities that a table trusts beside those of the system.
pub struct Authorities {
    /// The name of the option that has their certificates.
    option: String,
    pem: Option<Secret>,
}

impl Authorities {
    /// Reads `option`, whose references stay unresolved.
    pub fn read(options: &Options, option: NamedOption) -> Self {
        let pem = options.secret(option.clone());
        Authorities { option: option.name.into_owned(), pem }
    }

    /// Starts a client that trusts them.
    ///
    /// # Errors
    /// If a reference cannot be resolved, or there is no certificate.
    pub fn client(&self) -> Result<ClientBuilder> {
        // After a redirect the header `Referer` would hand the next server the URL, which may have a key in it.
        let client = ClientBuilder::new().referer(false);
        let Some(pem) = &self.pem else { return Ok(client) };
        let pem = pem.reveal().map_err(|error| error.about(format!("option '{}'", self.option)))?;
        Ok(client.tls_certs_merge(parse_bundle(&pem, &self.option, Certificate::from_pem_bundle)?))
    }

    /// Refuses authorities that would verify nothing, because all `urls` for which they are given are without TLS.
    pub fn check_urls<'u>(&self, urls: impl IntoIterator<Item = &'u str>) -> Result<()> {
        if self.pem.is_some() { require_tls(&self.option, urls) } else { Ok(()) }
    }

    /// The failure of a request without a response. Waiting does not make a certificate trusted.
    pub fn failure(&self, error: reqwest::Error) -> Failure {
        let is_untrusted = is_server_untrusted(&error);
        match error.into() {
            Failure::Transient(reason, _) if is_untrusted => error::Error::invalid(reason)
                .external()
                .help(format!(
                    "check the host in the URL, or trust its authority: '{}' = '${{file:ca.pem}}'",
                    self.option
                ))
                .into(),
            failure => failure,
        }
    }
}

/// Refuses `option`, which is given and is about TLS, if all `urls` to which it applies begin with `http://`.
pub fn require_tls<'u>(option: &str, urls: impl IntoIterator<Item = &'u str>) -> Result<()> {
    let is_plain =
        |url: &str| url.trim().split_once("://").is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case("http"));
    if urls.into_iter().all(is_plain) {
        let error = format!("option '{option}' has no effect, because a URL with http:// does not use TLS");
        return Err(error::Error::invalid(error).help("write the URL with https://, or leave the option out"));
    }
    Ok(())
}

/// The file or directory with the system's authorities, if OpenSSL would not find them by itself.
///
/// The OpenSSL inside the wheel and the archive looks only in `/usr/local/ssl`. Clients that use native-tls make the same search as this
/// function, and all others have to call it. `SSL_CERT_FILE` and `SSL_CERT_DIR` have precedence, and OpenSSL reads them itself.
pub fn system_authorities() -> Option<PathBuf> {
    // The text has the form `OPENSSLDIR: "/usr/lib/ssl"`.
    let own_directory = openssl::version::dir().split('"').nth(1).map(Path::new);
    if openssl_probe::has_ssl_cert_env_vars() || own_directory.is_some_and(has_authorities) {
        return None;
    }
    let found = openssl_probe::probe();
    found.cert_file.into_iter().chain(found.cert_dir).next()
}

/// True if OpenSSL finds certificates in `directory`, which is its own.
fn has_authorities(directory: &Path) -> bool {
    directory.join("cert.pem").exists()
        || directory.join("certs").read_dir().is_ok_and(|mut files| files.next().is_some())
}

/// The certificates in `pem`, which is the value of `option`. `parse` is the parser of the client that will trust them.
///
/// # Errors
/// If there is no certificate.
pub fn parse_bundle<C, E>(pem: &str, option: &str, parse: fn(&[u8]) -> Result<Vec<C>, E>) -> Result<Vec<C>> {
    parse(pem.as_bytes()).ok().filter(|all| !all.is_empty()).ok_or_else(|| {
        error::Error::invalid(format!("option '{option}' has no certificate in PEM"))
            .external()
            .help("refer to a file: '${file:ca.pem}'")
    })
}

/// True if this client does not trust the server's certificate: for its authority, its dates or its host name.
pub fn is_server_untrusted(error: &(dyn Error + 'static)) -> bool {
    ssl_reasons(error).any(|reason| reason == VERIFY_FAILED)
}

/// True if [`is_server_untrusted`], or if the server does not accept this client's certificate.
pub fn is_about_certificate(error: &(dyn Error + 'static)) -> bool {
    ssl_reasons(error).any(|reason| reason == VERIFY_FAILED || CERTIFICATE_ALERTS.contains(&(reason - ALERT_OFFSET)))
}

/// OpenSSL's reason codes in `error` and its causes.
fn ssl_reasons<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = i32> + 'a {
    std::iter::successors(Some(error), |&error| error.source())
        .filter_map(|cause| cause.downcast_ref::<ErrorStack>())
        .flat_map(ErrorStack::errors)
        .filter(|error| error.library_code() == LIBRARY_SSL)
        .map(openssl::error::Error::reason_code)
}
