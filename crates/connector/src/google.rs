//! Identities in Google Cloud: the options that choose one, and its access tokens.
//!
//! Credentials are a JSON file: the key of a service account, a user's login, or the recipe of a workload identity federation. They are in
//! the table's options, or else in the variables below, or else where gcloud keeps them. With `instance` the metadata service comes first.

use crate::cloud::{self, Caches, Host, Issued, check_instance_permission};
use crate::{OptionSpec, Options, Preset, Secret, Takes};
use bytes::Bytes;
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use reqsign_google::{
    Credential, ServiceAccountTokenCredentialProvider, StaticCredentialProvider, VmMetadataCredentialProvider,
};
use serde_json::Value;
use std::path::PathBuf;

const CREDENTIALS: OptionSpec = OptionSpec::both(
    "google.credentials",
    Takes::Choice(&["keys", "instance"]),
    Preset::Is("keys"),
    "for a login with Google's IAM: whether credentials come from options, variables and gcloud, or from the metadata service of the machine or pod",
);

const KEY: OptionSpec = OptionSpec::both(
    "google.service-account-key",
    Takes::Secret,
    Preset::None("`GOOGLE_APPLICATION_CREDENTIALS`"),
    "for Google's IAM: the JSON of a service account's key, or of a federation: `${file:key.json}`",
);

/// The options that choose an identity.
pub const OPTIONS: &[&OptionSpec] = &[&CREDENTIALS, &KEY];

/// The scope of all services.
pub const CLOUD_PLATFORM: &str = "https://www.googleapis.com/auth/cloud-platform";

/// Advice for a table with [`OPTIONS`] that has no credentials.
const HELP: &str = "set 'google.service-account-key', or GOOGLE_APPLICATION_CREDENTIALS, or 'google.credentials' = 'instance'; \
    a server needs --env 'GOOGLE_*', or --env HIGHWATER_INSTANCE_CREDENTIALS";

/// The tokens of each identity and scope, and whether the machine has given them.
static CACHES: Caches<(Identity, &'static str), (Token, bool)> = Caches::new();

/// The source of access tokens for a table or for the checkpoint store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    given: Option<Secret>,
    host: Host,
}

/// An access token. Not `Debug`: it is a secret.
#[derive(Clone)]
pub struct Token {
    /// The token.
    pub text: String,
    /// The time at which it expires, if that is known.
    pub expiry: Option<Micros>,
    /// The address of its account, if that is known.
    pub email: Option<String>,
    /// The identity in words.
    pub name: String,
}

/// A file with credentials.
struct File {
    text: String,
    json: Value,
    is_of_gcloud: bool,
}

impl File {
    fn parse(text: String, is_of_gcloud: bool) -> Self {
        File { json: serde_json::from_str(&text).unwrap_or_default(), text, is_of_gcloud }
    }

    /// True if it has no key, and tells how to exchange other credentials for a token.
    fn is_exchanged(&self) -> bool {
        self.json["type"] == "external_account" || self.json["type"] == "impersonated_service_account"
    }

    fn email(&self) -> Option<String> {
        let impersonated = self.json["service_account_impersonation_url"].as_str();
        let impersonated = impersonated.and_then(|url| url.rsplit('/').next()?.strip_suffix(":generateAccessToken"));
        let own = || self.json["client_email"].as_str().or(self.json["account"].as_str());
        impersonated.or_else(own).filter(|email| !email.is_empty()).map(str::to_owned)
    }

    fn name(&self) -> String {
        let audience = self.json["audience"].as_str().map(|audience| format!("the federation {audience}"));
        match (self.email(), audience) {
            (Some(email), Some(federation)) => format!("{email}, through {federation}"),
            (email, federation) => {
                email.or(federation).unwrap_or_else(|| "the user of a file with credentials".to_owned())
            }
        }
    }
}

impl Identity {
    /// Reads [`OPTIONS`].
    pub fn read(options: &Options) -> Result<Self> {
        Ok(Identity::new(options.secret(&KEY), options.choice(&CREDENTIALS)? == "instance", None))
    }

    /// The identity of a table, which may have `given` credentials and trust further `authorities`.
    pub fn new(given: Option<Secret>, is_instance: bool, authorities: Option<Secret>) -> Self {
        Identity {
            given,
            host: Host { has_instance: is_instance, only_posts: !is_instance, authorities, ..Host::default() },
        }
    }

    /// The identity of the checkpoint store, which may use all that the process has.
    pub fn of_process() -> Self {
        Identity { given: None, host: Host::unconfined() }
    }

    fn file(&self) -> Result<Option<File>> {
        let variable = |name: &str| self.host.variable(name);
        let given = self.given.as_ref().map(Secret::reveal).transpose()?;
        if let Some(text) = given.or_else(|| variable("GOOGLE_SERVICE_ACCOUNT_KEY")) {
            return Ok(Some(File::parse(text, false)));
        }
        let read = |path: &str, is_of_gcloud| {
            self.host.read(path).map(|bytes| File::parse(String::from_utf8_lossy(&bytes).into_owned(), is_of_gcloud))
        };
        // the store has always had two further variables of its client
        let of_store = |name| variable(name).filter(|_| self.host.is_unconfined);
        let of_account = variable("GOOGLE_SERVICE_ACCOUNT")
            .or(of_store("GOOGLE_SERVICE_ACCOUNT_PATH"))
            .or(of_store("SERVICE_ACCOUNT"));
        if let Some(path) = of_account.or_else(|| variable("GOOGLE_APPLICATION_CREDENTIALS")) {
            return read(&path, false).map(Some);
        }
        let folder = variable("CLOUDSDK_CONFIG")
            .map(PathBuf::from)
            .or_else(|| Some(std::env::home_dir()?.join(".config/gcloud")));
        Ok(folder.and_then(|folder| read(folder.join("application_default_credentials.json").to_str()?, true).ok()))
    }

    /// True if `object_store` needs [our credential provider](crate::buckets::for_google): for a federation, an impersonation or
    /// gcloud's login. It handles service account keys and the metadata server by itself.
    pub fn is_needed_by_buckets(&self) -> bool {
        let is_needed = |file: File| file.is_exchanged() || (file.is_of_gcloud && !self.host.has_instance);
        self.file().ok().flatten().is_some_and(is_needed)
    }

    /// The identity in words, as far as it is known without a request.
    pub fn name(&self) -> String {
        let file = self.file().ok().flatten().filter(|_| !self.asks_machine_first());
        file.map_or_else(|| "the machine's service account".to_owned(), |file| file.name())
    }

    fn asks_machine_first(&self) -> bool {
        self.host.has_instance && !self.host.is_unconfined
    }

    /// The current token for `scope`. May block until a service answers.
    pub fn token(&self, scope: &'static str) -> Result<Token> {
        let identity = self.clone();
        let fetch =
            move |former: Option<(Token, bool)>| identity.fetch(scope, former.map(|(_, is_of_machine)| is_of_machine));
        CACHES.get(&(self.clone(), scope), fetch).map(|issued| issued.value.0)
    }

    /// A new token, and whether the machine has given it. `was_of_machine` tells that of the former one.
    fn fetch(&self, scope: &str, was_of_machine: Option<bool>) -> Result<Issued<(Token, bool)>> {
        // An identity stays with the place that has worked, so that an outage of that place cannot change who it is.
        let (token, is_of_machine) = match was_of_machine {
            Some(true) => (self.ask_machine(scope)?, true),
            None if self.asks_machine_first() => {
                check_instance_permission()?;
                match self.ask_machine(scope) {
                    Err(_) if self.file()?.is_some() => (self.ask_by_file(scope)?, false),
                    asked => (asked?, true),
                }
            }
            _ => (self.ask_by_file(scope)?, false),
        };
        cloud::announce("google", &token.name);
        Ok(Issued { expiry: token.expiry, name: token.name.clone(), value: (token, is_of_machine) })
    }

    /// As [`Identity::token`]; none if that would block.
    pub(crate) fn token_now(&self, scope: &'static str) -> Option<Token> {
        CACHES.get_now(&(self.clone(), scope)).map(|issued| issued.value.0)
    }

    fn ask_machine(&self, scope: &str) -> Result<Token> {
        let failed = |error: Error| error.about("Google gave no token for the machine's service account");
        let found = self.host.ask(&VmMetadataCredentialProvider::new().with_scope(scope)).map_err(failed)?;
        let service = self.host.variable("GCE_METADATA_HOST").unwrap_or_else(|| "metadata.google.internal".to_owned());
        let url = format!("http://{service}/computeMetadata/v1/instance/service-accounts/default/email");
        let context = self.host.context();
        let ask = || async {
            context
                .http_send_as_string(http::Request::get(&url).header("metadata-flavor", "Google").body(Bytes::new())?)
                .await
        };
        let response = self.host.wait(ask).map_err(failed)?;
        let email = response.status().is_success().then(|| response.body().trim().to_owned());
        let name = format!("the machine's service account {}", email.as_deref().unwrap_or_default());
        token_of(&found, email, name.trim_end().to_owned())
    }

    fn ask_by_file(&self, scope: &str) -> Result<Token> {
        let file = self.file()?.ok_or_else(|| Error::invalid("there are no credentials").help(HELP))?;
        let source = &file.json["credential_source"];
        if self.host.only_posts && (source["url"].is_string() || source["environment_id"].is_string()) {
            return Err(Error::invalid("the federation takes its token from a metadata service")
                .help("set 'google.credentials' or 'storage.credentials' to 'instance'"));
        }
        let content = StaticCredentialProvider::new(file.text.clone()).with_scope(scope);
        let found = if file.json["type"] == "service_account" {
            let mut exchange = ServiceAccountTokenCredentialProvider::from_provider(content).with_scope(scope);
            if let Some(url) = file.json["token_uri"].as_str() {
                let wrong = |error| Error::invalid(format!("the key of {} is malformed: {error}", file.name()));
                exchange = exchange.with_token_uri(url).map_err(wrong)?;
            }
            self.host.ask(&exchange)
        } else {
            self.host.ask(&content)
        };
        let found = found.map_err(|error| error.about(format!("Google gave no token for {}", file.name())))?;
        token_of(&found, file.email(), file.name())
    }
}

fn token_of(found: &Credential, email: Option<String>, name: String) -> Result<Token> {
    let token = found.token().filter(|token| !token.access_token().contains(char::is_control));
    let token = token.ok_or_else(|| Error::invalid(format!("Google gave no token for {name}")).external())?;
    let expiry = token.expires_at().map(|time| time.as_second() * 1_000_000);
    Ok(Token { text: token.access_token().to_owned(), expiry, email, name })
}
