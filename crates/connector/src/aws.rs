//! Identities in AWS: the options that choose one, and its current keys. Buckets, catalogs, Amazon MSK, Glue and RDS all use these.
//!
//! ```text
//! options ─▶ Identity ─ places ─▶ keys, perhaps of an assumed role ─ signing ─▶ a signed request, or a token to log in with
//! ```

mod endpoints;
mod places;
mod signing;

pub use signing::presign;

use crate::cloud::{self, Caches, Host, Issued};
use crate::{OptionSpec, Options, Preset, Secret, Takes};
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use places::Place;

/// `aws.region`: the region of the service.
pub const REGION: OptionSpec = OptionSpec::both(
    "aws.region",
    Takes::Text,
    Preset::None("the one in the host's name, or `AWS_REGION`"),
    "for a login with AWS IAM: the region",
);

const CREDENTIALS: OptionSpec = OptionSpec::both(
    "aws.credentials",
    Takes::Choice(&["keys", "instance"]),
    Preset::Is("keys"),
    "for AWS IAM: whether keys come from options, variables and profiles, or from the metadata service of the machine or container",
);

const ACCESS_KEY: OptionSpec = OptionSpec::both(
    "aws.access-key",
    Takes::Secret,
    Preset::None("`AWS_ACCESS_KEY_ID`"),
    "for AWS IAM: the id of an access key",
);

const SECRET_KEY: OptionSpec = OptionSpec::both(
    "aws.secret-key",
    Takes::Secret,
    Preset::None("`AWS_SECRET_ACCESS_KEY`"),
    "for AWS IAM: the secret of `aws.access-key`",
);

const SESSION_TOKEN: OptionSpec = OptionSpec::both(
    "aws.session-token",
    Takes::Secret,
    Preset::None("`AWS_SESSION_TOKEN`"),
    "for AWS IAM: the token of a temporary `aws.access-key`",
);

const PROFILE: OptionSpec = OptionSpec::both(
    "aws.profile",
    Takes::Text,
    Preset::None("`AWS_PROFILE`, after the other variables"),
    "for AWS IAM: the profile in `~/.aws`",
);

const ROLE_ARN: OptionSpec =
    OptionSpec::both("aws.role-arn", Takes::Text, Preset::None(""), "for AWS IAM: a role to assume with those keys");

const EXTERNAL_ID: OptionSpec = OptionSpec::both(
    "aws.role-external-id",
    Takes::Text,
    Preset::None(""),
    "with `aws.role-arn`: the external id that the role demands",
);

/// The options that choose an identity.
pub const OPTIONS: &[&OptionSpec] =
    &[&REGION, &CREDENTIALS, &ACCESS_KEY, &SECRET_KEY, &SESSION_TOKEN, &PROFILE, &ROLE_ARN, &EXTERNAL_ID];

/// Advice for a table with [`OPTIONS`] that has no keys.
const HELP: &str = "set 'aws.access-key' and 'aws.secret-key', or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or 'aws.profile', \
    or 'aws.credentials' = 'instance'; a server needs --env 'AWS_*', --secrets for ~/.aws, or --env HIGHWATER_INSTANCE_CREDENTIALS";

/// The region of a bucket if nothing names one.
const S3_REGION: &str = "us-east-1";

/// The keys of each identity, with the place that has given them.
static CACHES: Caches<Identity, (AwsCredentials, Place)> = Caches::new();

/// An access key. Not `Debug`: it is a secret.
#[derive(Clone)]
pub struct AwsCredentials {
    /// The id of the key.
    pub access_key: String,
    /// Its secret.
    pub secret_key: String,
    /// The token of a temporary key.
    pub session_token: Option<String>,
}

/// The place where a process finds its credentials.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CredentialSource {
    /// A key or a web identity in environment variables.
    Environment,
    /// The metadata service of the machine or container.
    Instance,
}

/// Finds the current credentials of the process, for use in a region. May block until a service answers.
pub type CredentialChain = fn(CredentialSource, &str) -> Result<AwsCredentials>;

/// The current keys of an identity.
pub struct Keys {
    /// The keys.
    pub credentials: AwsCredentials,
    /// The time at which they expire, if it is known.
    pub expiry: Option<Micros>,
    /// The identity in words, without a secret.
    pub name: String,
}

/// The credential provider chain of a table or of the checkpoint store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The id of a key, its secret, and the token of a temporary one.
    given: Option<(Secret, Secret, Option<Secret>)>,
    profile: Option<String>,
    role: Option<Role>,
    region: String,
    host: Host,
    /// Advice for the case that there are no keys.
    help: &'static str,
}

/// A role to assume.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Role {
    /// Its Amazon resource name.
    pub arn: String,
    /// The name of the session. It must stay the same, because Amazon MSK refuses a connection whose principal changes.
    pub session: Option<String>,
    /// The external id that its trust policy demands.
    pub external_id: Option<String>,
    /// The region of the token service, if it is not that of the identity.
    pub region: Option<String>,
}

/// What a table says about its identity. The options have other names for buckets than for other services.
#[derive(Default)]
pub struct Choice {
    /// True if the metadata service may be asked.
    pub is_instance: bool,
    /// The id of a key.
    pub access_key: Option<Secret>,
    /// Its secret.
    pub secret_key: Option<Secret>,
    /// The token of a temporary key.
    pub session_token: Option<Secret>,
    /// The name of a profile.
    pub profile: Option<String>,
    /// A role to assume with the keys that the other fields lead to.
    pub role: Option<Role>,
    /// Authorities of the token service, beside the system's.
    pub authorities: Option<Secret>,
}

impl Choice {
    /// Reads [`OPTIONS`], except for the region.
    pub fn read(options: &Options) -> Result<Self> {
        let text = |option: &OptionSpec| options.text(option).map(str::to_owned);
        let is_instance = options.choice(&CREDENTIALS)? == "instance";
        let key = |option: &OptionSpec| if is_instance { None } else { options.secret(option) };
        Ok(Choice {
            is_instance,
            access_key: key(&ACCESS_KEY),
            secret_key: key(&SECRET_KEY),
            session_token: key(&SESSION_TOKEN),
            profile: text(&PROFILE),
            role: text(&ROLE_ARN).map(|arn| Role { arn, external_id: text(&EXTERNAL_ID), ..Role::default() }),
            authorities: None,
        })
    }

    /// The identity, for a table with [`OPTIONS`] whose service is at `host`.
    pub fn into_identity(self, options: &Options, host: &str) -> Result<Identity> {
        let region = read_region(options, host, self.profile.as_deref())?;
        Identity::new(self, &region, HELP)
    }
}

impl Identity {
    /// The identity of a table. `help` is the advice for the case that there are no keys.
    fn new(choice: Choice, region: &str, help: &'static str) -> Result<Self> {
        let given = match (choice.access_key, choice.secret_key, choice.session_token) {
            (Some(_), Some(_), _) if choice.profile.is_some() => {
                return Err(Error::invalid("both keys and a profile are given").help("leave one of them out"));
            }
            (Some(access_key), Some(secret_key), session_token) => Some((access_key, secret_key, session_token)),
            (None, None, None) => None,
            _ => return Err(Error::invalid("the credentials are incomplete").help(help)),
        };
        let host = Host { has_instance: choice.is_instance, authorities: choice.authorities, ..Host::default() };
        Ok(Identity { given, profile: choice.profile, role: choice.role, region: region.to_owned(), host, help })
    }

    /// The identity of a table in S3. `region` defaults to that of the profile which supplies the keys, and otherwise to us-east-1.
    pub fn for_buckets(choice: Choice, region: Option<String>, help: &'static str) -> Result<Self> {
        Ok(Identity::new(choice, S3_REGION, help)?.in_region(region))
    }

    fn in_region(mut self, region: Option<String>) -> Self {
        let of_profile = || match self.places().ok()?.first()? {
            Place::Profile(name) => Some(places::load_profile(&self.host, Some(name)).ok()?.region()?.to_owned()),
            _ => None,
        };
        if let Some(region) = region.or_else(|| of_profile().filter(|region| is_region(region))) {
            self.region = region;
        }
        self
    }

    /// The identity of the checkpoint store, which may use all that the process has. `region` is as for [`Identity::for_buckets`].
    pub fn of_process(region: Option<String>) -> Self {
        let help = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE";
        Identity {
            given: None,
            profile: None,
            role: None,
            region: S3_REGION.to_owned(),
            host: Host::unconfined(),
            help,
        }
        .in_region(region)
    }

    /// The region of its service.
    pub fn region(&self) -> &str {
        &self.region
    }

    /// The source of its keys, if the table leaves them to the process.
    pub fn source(&self) -> Option<CredentialSource> {
        let source = if self.host.has_instance { CredentialSource::Instance } else { CredentialSource::Environment };
        (self.given.is_none() && self.profile.is_none() && self.role.is_none()).then_some(source)
    }

    /// The static keys in the table's options, unless a role is assumed with them. Each call resolves `${env:…}` and `${file:…}` again.
    ///
    /// # Errors
    /// If there is no place that could have keys.
    pub fn given_keys(&self) -> Result<Option<Keys>> {
        let places = self.places()?;
        if places != [Place::Options] || self.role.is_some() {
            return Ok(None);
        }
        Ok(Some(announced(self.fetch(&places)?)))
    }

    /// The current keys. May block until a service answers.
    pub fn keys(&self) -> Result<Keys> {
        if self.given.is_some()
            && let Some(keys) = self.given_keys()?
        {
            return Ok(keys);
        }
        // An identity stays with the place that has worked, so that an outage of that place cannot change who it is.
        let identity = self.clone();
        let fetch = move |former: Option<(AwsCredentials, Place)>| match former {
            Some((_, place)) => identity.fetch(&[place]),
            None => identity.fetch(&identity.places()?),
        };
        CACHES.get(self, fetch).map(announced)
    }

    /// As [`Identity::keys`]; none if that would block.
    pub(crate) fn keys_now(&self) -> Option<Keys> {
        CACHES.get_now(self).map(keys_of)
    }
}

fn keys_of(Issued { value: (credentials, _), expiry, name }: Issued<(AwsCredentials, Place)>) -> Keys {
    Keys { credentials, expiry, name }
}

fn announced(issued: Issued<(AwsCredentials, Place)>) -> Keys {
    cloud::announce("aws", &issued.name);
    keys_of(issued)
}

/// The region in the environment, or else that of `profile`, which defaults to `AWS_PROFILE`.
fn default_region(profile: Option<&str>) -> Option<String> {
    let host = Host::default();
    let in_profile = || Some(places::load_profile(&host, profile).ok()?.region()?.to_owned());
    host.variable("AWS_REGION").or_else(|| host.variable("AWS_DEFAULT_REGION")).or_else(in_profile)
}

fn read_region(options: &Options, host: &str, profile: Option<&str>) -> Result<String> {
    let in_name = endpoints::region_in_host(host);
    match options.text(&REGION).or(in_name).map(str::to_owned).or_else(|| default_region(profile)) {
        Some(region) if is_region(&region) => Ok(region),
        Some(_) => Err(options.wrong(&REGION, "it is not the name of a region").help("write one such as 'eu-west-1'")),
        None => Err(Error::invalid("the region of AWS is not known").help("add 'aws.region' = '…' to WITH")),
    }
}

/// True if `text` can be the name of a region, and so a part of a host's name.
fn is_region(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
}
