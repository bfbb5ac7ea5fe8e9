//! The variables, files, services and programs through which the credentials of one identity may be found.

use crate::Secret;
use crate::certificates::parse_bundle;
use crate::retry::{Failure, RetryPolicy, describe};
use bytes::Bytes;
use highwater_core::access;
use highwater_core::error::{Error, Result};
use highwater_core::tasks::local_runtime;
use highwater_core::time::SystemClock;
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::pkey::{PKey, Private};
use openssl::sign::Signer;
use reqsign_core::crypto::CryptoProvider;
use reqsign_core::{CommandExecute, CommandOutput, Context, Env, FileRead, HttpSend, ProvideCredential};
use reqwest::{Certificate, Method, Proxy, redirect};
use serde_json::Value;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

type LibraryError = reqsign_core::Error;

/// Time limits of a request. A metadata service, which has no TLS, is on the machine if it is anywhere.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const METADATA_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Time limit of a program that prints credentials.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

const RETRY: RetryPolicy = RetryPolicy { retries: 1, retry_after_max: Duration::ZERO };

/// AWS STS could not reach the issuer of a web identity. That passes, but the library takes it for a refusal.
const ISSUER_UNREACHABLE: &str = "<Code>IDPCommunicationError</Code>";

/// Maximum size of a response.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Variables that say where the metadata service is. The right to ask that service includes them.
const INSTANCE_VARIABLES: [&str; 3] = ["AWS_EC2_METADATA_SERVICE_", "AWS_CONTAINER_", "GCE_METADATA_"];

/// Variables that name a file with a token or a key. The right to read one of them includes its file.
const FILE_VARIABLES: [&str; 4] = [
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "GOOGLE_SERVICE_ACCOUNT",
];

/// See the module.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Host {
    /// True for the checkpoint store, which is the operator's choice: no access policy applies.
    pub is_unconfined: bool,
    /// True if the metadata service may be asked.
    pub has_instance: bool,
    /// True if only POST requests are sent. They exchange a token, whereas a metadata service hands one out for nothing.
    pub only_posts: bool,
    /// Authorities that are trusted beside the system's.
    pub authorities: Option<Secret>,
}

impl Host {
    /// The host of the checkpoint store.
    pub fn unconfined() -> Self {
        Host { is_unconfined: true, has_instance: true, ..Host::default() }
    }

    /// The value of a variable. One that is empty, or that the policy forbids, counts as unset.
    pub fn variable(&self, name: &str) -> Option<String> {
        let is_of_instance = self.has_instance && INSTANCE_VARIABLES.iter().any(|start| name.starts_with(start));
        let is_allowed = self.is_unconfined || is_of_instance || access::check_variable(name).is_ok();
        std::env::var(name).ok().filter(|value| is_allowed && !value.is_empty())
    }

    /// The content of a file with credentials.
    pub fn read(&self, path: &str) -> Result<Vec<u8>> {
        let is_named = FILE_VARIABLES.iter().any(|name| self.variable(name).as_deref() == Some(path));
        if !self.is_unconfined && !is_named {
            access::check_secret(Path::new(path))?;
        }
        std::fs::read(path).map_err(|error| Error::invalid(format!("file '{path}' cannot be read: {error}")).external())
    }

    pub fn context(&self) -> Context {
        Context::new()
            .with_env(self.clone())
            .with_file_read(self.clone())
            .with_http_send(self.clone())
            .with_command_execute(self.clone())
            .with_crypto(OpenSsl)
    }

    /// Asks `provider` for its credentials, and waits for them.
    pub fn ask<P: ProvideCredential>(&self, provider: &P) -> Result<P::Credential> {
        let context = self.context();
        let found = self.wait(|| provider.provide_credential(&context))?;
        found.ok_or_else(|| Error::invalid("it has no credentials").external())
    }

    /// Runs a call of the library, and repeats it if a service does not answer.
    pub fn wait<T, F: Future<Output = reqsign_core::Result<T>>>(&self, call: impl Fn() -> F) -> Result<T> {
        let runtime = local_runtime()?;
        RETRY.run(&SystemClock::default(), || runtime.block_on(call()).map_err(failure_of))
    }

    fn client(&self, has_tls: bool) -> Result<reqwest::Client, Failure> {
        // a redirect would take the token elsewhere
        let mut client = reqwest::Client::builder().redirect(redirect::Policy::none()).timeout(REQUEST_TIMEOUT);
        if !has_tls {
            client = client.connect_timeout(METADATA_CONNECT_TIMEOUT);
        }
        if let Some(pem) = &self.authorities {
            let authorities = parse_bundle(&pem.reveal()?, "storage.ca-certificate", Certificate::from_pem_bundle)?;
            client = client.tls_certs_merge(authorities);
        }
        if let Some(proxy) = self.variable("AWS_PROXY_URL").filter(|_| self.is_unconfined && has_tls) {
            client = client.proxy(Proxy::all(proxy)?);
        }
        Ok(client.build()?)
    }

    async fn send(&self, request: http::Request<Bytes>) -> Result<http::Response<Bytes>, Failure> {
        let place = request.uri().authority().map(ToString::to_string).unwrap_or_default();
        if self.only_posts && request.method() != Method::POST {
            return Err(Error::invalid(format!("{place} counts as a metadata service")).into());
        }
        let unanswered =
            |error: reqwest::Error| Failure::Transient(format!("{place}: {}", describe(&error.without_url())), None);
        let is_of_role = request.uri().path().contains("/iam/security-credentials/");
        let client = self.client(request.uri().scheme_str() == Some("https"))?;
        let mut response = client.execute(request.try_into()?).await.map_err(unanswered)?;
        let status = response.status();
        if status.is_server_error() || status.as_u16() == 429 {
            return Err(Failure::Transient(format!("{place}: {status}"), None));
        }

        let mut body = Vec::new();
        while body.len() < RESPONSE_BYTES_MAX
            && let Some(more) = response.chunk().await.map_err(unanswered)?
        {
            body.extend_from_slice(&more);
        }
        if status.is_client_error() && String::from_utf8_lossy(&body).contains(ISSUER_UNREACHABLE) {
            return Err(Failure::Transient(
                format!("{place}: IDPCommunicationError: the token's issuer did not answer"),
                None,
            ));
        }
        let mut whole = http::Response::new(Bytes::from(if is_of_role { with_code(body) } else { body }));
        *whole.status_mut() = status;
        whole.headers_mut().clone_from(response.headers());
        Ok(whole)
    }
}

/// The library refuses the keys of a machine's role without the field `Code`, which imitations of the metadata service may leave out.
fn with_code(body: Vec<u8>) -> Vec<u8> {
    let Ok(Value::Object(mut fields)) = serde_json::from_slice(&body) else { return body };
    fields.entry("Code").or_insert_with(|| "Success".into());
    Value::Object(fields).to_string().into_bytes()
}

/// The library's error with its causes, because its own message often says only which step has failed.
fn failure_of(error: LibraryError) -> Failure {
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |&cause| cause.source());
    let mut texts: Vec<String> = causes.map(ToString::to_string).collect();
    texts.dedup();
    let text = texts.join(": ");
    if error.is_retryable() { Failure::Transient(text, None) } else { Error::invalid(text).external().into() }
}

/// `error` as one of reqsign's.
fn refusal(error: &Error) -> LibraryError {
    LibraryError::config_invalid(super::with_advice(error))
}

impl Env for Host {
    fn var(&self, name: &str) -> Option<String> {
        // the order of places is decided here, and not by the library
        self.variable(name).filter(|_| name != "AWS_EC2_METADATA_DISABLED")
    }

    fn vars(&self) -> HashMap<String, String> {
        let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
        names.filter_map(|name| self.var(&name).map(|value| (name, value))).collect()
    }

    fn home_dir(&self) -> Option<PathBuf> {
        std::env::home_dir()
    }
}

impl FileRead for Host {
    async fn file_read(&self, path: &str) -> reqsign_core::Result<Vec<u8>> {
        self.read(path).map_err(|error| refusal(&error))
    }
}

impl HttpSend for Host {
    async fn http_send(&self, request: http::Request<Bytes>) -> reqsign_core::Result<http::Response<Bytes>> {
        self.send(request).await.map_err(|failure| match failure {
            Failure::Transient(reason, _) => LibraryError::unexpected(reason).set_retryable(true),
            Failure::Permanent(error) => refusal(&error),
        })
    }
}

impl CommandExecute for Host {
    async fn command_execute<'a>(
        &'a self,
        program: &'a str,
        arguments: &'a [&'a str],
    ) -> reqsign_core::Result<CommandOutput> {
        if !self.is_unconfined && access::is_on_server() {
            return Err(LibraryError::config_invalid(
                "the server does not let pipelines run a program for credentials",
            ));
        }
        // The runtime has nothing else to do, so this may block. What the program says on standard error goes to the log.
        let mut child = Command::new(program).args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let (sender, receiver) = crossbeam_channel::bounded(1);
        let output = child.stdout.take();
        let read = move || _ = sender.send(output.map(std::io::read_to_string));
        let printed = std::thread::Builder::new()
            .name("credentials".into())
            .spawn(read)
            .map(|_| receiver.recv_timeout(COMMAND_TIMEOUT));
        let Ok(Ok(Some(Ok(printed)))) = printed else {
            child.kill().and_then(|()| child.wait())?;
            return Err(LibraryError::unexpected(format!(
                "'{program}' has printed no text within {} s",
                COMMAND_TIMEOUT.as_secs()
            )));
        };
        Ok(CommandOutput {
            status: child.wait()?.code().unwrap_or(-1),
            stdout: printed.into_bytes(),
            stderr: Vec::new(),
        })
    }
}

/// The library's hashes and signatures, from the OpenSSL that the program has anyway.
#[derive(Debug)]
struct OpenSsl;

fn sign(key: Result<PKey<Private>, ErrorStack>, digest: MessageDigest, input: &[u8]) -> reqsign_core::Result<Vec<u8>> {
    let signature = key.and_then(|key| Signer::new(digest, &key)?.sign_oneshot_to_vec(input));
    signature.map_err(|error| LibraryError::credential_invalid(format!("the key cannot sign: {error}")))
}

fn hmac<const N: usize>(digest: MessageDigest, key: &[u8], input: &[u8]) -> reqsign_core::Result<[u8; N]> {
    sign(PKey::hmac(key), digest, input)?.try_into().map_err(|_| LibraryError::unexpected("a digest has another size"))
}

impl CryptoProvider for OpenSsl {
    fn sha1(&self, input: &[u8]) -> reqsign_core::Result<[u8; 20]> {
        Ok(openssl::sha::sha1(input))
    }

    fn sha256(&self, input: &[u8]) -> reqsign_core::Result<[u8; 32]> {
        Ok(openssl::sha::sha256(input))
    }

    fn hmac_sha1(&self, key: &[u8], input: &[u8]) -> reqsign_core::Result<[u8; 20]> {
        hmac(MessageDigest::sha1(), key, input)
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> reqsign_core::Result<[u8; 32]> {
        hmac(MessageDigest::sha256(), key, input)
    }

    fn rsa_pkcs1v15_sha256_sign(&self, key: &[u8], input: &[u8]) -> reqsign_core::Result<Vec<u8>> {
        sign(PKey::private_key_from_pem(key), MessageDigest::sha256(), input)
    }
}
