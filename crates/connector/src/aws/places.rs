//! The places that may have the keys of an identity, in the order in which they are asked.
//!
//! | who | places |
//! |---|---|
//! | a table | its options, or its profile, or else: variables, web identity, the profile of `AWS_PROFILE` |
//! | a table with `instance` | its profile, or else: container, instance |
//! | the checkpoint store | variables, web identity, container, instance, the profile of `AWS_PROFILE` |
//!
//! AWS's own tools ask a profile before the instance. The store cannot, because an upgrade must not change its identity.

use super::{AwsCredentials, Identity, Role};
use crate::Secret;
use crate::cloud::{Host, Issued, check_instance_permission};
use highwater_core::error::{Error, ErrorKind, Result};
use reqsign_aws_v4::{
    AssumeRoleCredentialProvider, AssumeRoleWithWebIdentityCredentialProvider, Credential, ECSCredentialProvider,
    IMDSv2CredentialProvider, ProcessCredentialProvider, Profile, RequestSigner, SSOCredentialProvider, SharedConfig,
    StaticCredentialProvider,
};
use reqsign_core::{ProvideCredential, Signer};
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use tracing::warn;

/// The most profiles that may lead to each other by `source_profile`.
const PROFILES_MAX: usize = 8;

/// The settings of which a profile with credentials has at least one.
const PROFILE_LOGINS: [&str; 6] =
    ["aws_access_key_id", "role_arn", "sso_session", "sso_start_url", "credential_process", "login_session"];

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Place {
    Options,
    Variables,
    WebIdentity,
    /// The agent of ECS, or of EKS Pod Identity.
    Container,
    Instance,
    Profile(String),
}

type Found = Issued<AwsCredentials>;

/// The profile called `name`, or else that of `AWS_PROFILE`. It has no settings if it does not exist, or if its files are forbidden.
pub(super) fn load_profile(host: &Host, name: Option<&str>) -> Result<Profile> {
    load_settings(host, &name.into_iter().fold(SharedConfig::new(), SharedConfig::with_profile))
}

pub(super) fn load_settings(host: &Host, config: &SharedConfig) -> Result<Profile> {
    // only files are read, so nothing waits
    match pin!(config.load(&host.context())).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(loaded) => {
            loaded.map_err(|error| Error::invalid(format!("a file in ~/.aws is malformed: {error}")))
        }
        Poll::Pending => Err(Error::internal("reading a profile has to wait")),
    }
}

fn has_login(profile: &Profile) -> bool {
    PROFILE_LOGINS.iter().any(|setting| profile.get(setting).is_some())
}

impl Identity {
    /// The places to ask. A later one is asked only if those before it fail. No request is sent.
    pub(super) fn places(&self) -> Result<Vec<Place>> {
        let host = &self.host;
        if host.has_instance && !host.is_unconfined {
            check_instance_permission()?;
        }
        if self.given.is_some() {
            return Ok(vec![Place::Options]);
        }
        if let Some(name) = &self.profile {
            return Ok(vec![Place::Profile(name.clone())]);
        }

        let has = |name: &str| host.variable(name).is_some();
        let reads_environment = host.is_unconfined || !host.has_instance;
        if reads_environment {
            match (has("AWS_ACCESS_KEY_ID"), has("AWS_SECRET_ACCESS_KEY")) {
                (true, true) => return Ok(vec![Place::Variables]),
                (false, false) if has("AWS_WEB_IDENTITY_TOKEN_FILE") && has("AWS_ROLE_ARN") => {
                    return Ok(vec![Place::WebIdentity]);
                }
                (false, false) => {}
                _ => return Err(Error::invalid("the credentials are incomplete").help(self.help)),
            }
        }
        let has_agent = has("AWS_CONTAINER_CREDENTIALS_FULL_URI");
        let is_pod = has_agent && has("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE");
        if host.has_instance && (is_pod || has("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")) {
            return Ok(vec![Place::Container]);
        }

        let mut places = Vec::from_iter((host.has_instance && has_agent).then_some(Place::Container));
        if reads_environment {
            // a malformed file must not stop a store that has the instance's role
            let profile =
                load_profile(host, None).map(|profile| has_login(&profile).then(|| profile.name().to_owned()));
            let name = if host.has_instance { profile.unwrap_or_default() } else { profile? };
            places.extend(name.or_else(|| host.variable("AWS_PROFILE")).map(Place::Profile));
        }
        let is_disabled =
            host.variable("AWS_EC2_METADATA_DISABLED").is_some_and(|flag| flag.eq_ignore_ascii_case("true"));
        if host.has_instance && (places.is_empty() || !is_disabled) {
            places.insert(0, Place::Instance);
        }
        if places.is_empty() {
            return Err(Error::invalid("there are no credentials").help(self.help));
        }
        Ok(places)
    }

    /// The keys from the first of `places` that has any, or those of the role that they assume.
    pub(super) fn fetch(&self, places: &[Place]) -> Result<Issued<(AwsCredentials, Place)>> {
        let mut failure = Error::internal("there is no place to ask");
        for place in places {
            match self.ask(place) {
                Ok(found) => {
                    if *place == Place::Instance && places.len() > 1 && self.host.variable("AWS_PROFILE").is_some() {
                        warn!(
                            "aws: the machine's role comes before AWS_PROFILE; AWS_EC2_METADATA_DISABLED=true selects the profile"
                        );
                    }
                    let Issued { value, expiry, name } = match &self.role {
                        Some(role) => self.assume(found, role)?,
                        None => found,
                    };
                    return Ok(Issued { value: (value, place.clone()), expiry, name });
                }
                Err(error) => failure = error,
            }
        }
        Err(if failure.advice().is_none() { failure.help(self.help) } else { failure })
    }

    fn ask(&self, place: &Place) -> Result<Found> {
        let variable = |name: &str| self.host.variable(name);
        match place {
            Place::Options => {
                let (id, secret, token) = self.given.as_ref().ok_or_else(|| Error::internal("no keys are given"))?;
                let token = token.as_ref().map(Secret::reveal).transpose()?;
                static_keys(Some(id.reveal()?), Some(secret.reveal()?), token, "the table's options")
            }
            Place::Variables => {
                let token = variable("AWS_SESSION_TOKEN").or_else(|| variable("AWS_TOKEN"));
                static_keys(
                    variable("AWS_ACCESS_KEY_ID"),
                    variable("AWS_SECRET_ACCESS_KEY"),
                    token,
                    "AWS_ACCESS_KEY_ID",
                )
            }
            Place::WebIdentity => {
                let role = Role {
                    arn: variable("AWS_ROLE_ARN").unwrap_or_default(),
                    session: variable("AWS_ROLE_SESSION_NAME"),
                    ..Role::default()
                };
                self.assume_with_token(&variable("AWS_WEB_IDENTITY_TOKEN_FILE").unwrap_or_default(), &role)
            }
            Place::Container => {
                let mut agent = ECSCredentialProvider::new();
                if let Some(path) = variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
                    agent = agent.with_relative_uri(path);
                }
                if let Some(file) = variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
                    agent = agent.with_auth_token_file(file);
                }
                self.provided(&agent, "the container's role".to_owned())
            }
            Place::Instance => {
                // the store has always had two variables of the S3 client
                let of_store = |name| variable(name).filter(|_| self.host.is_unconfined);
                let mut service = IMDSv2CredentialProvider::new();
                if let Some(address) =
                    of_store("AWS_METADATA_ENDPOINT").or(variable("AWS_EC2_METADATA_SERVICE_ENDPOINT"))
                {
                    service = service.with_endpoint(address.trim_end_matches('/'));
                }
                if of_store("AWS_IMDSV1_FALLBACK")
                    .is_some_and(|flag| !["false", "0", "off", "no", "n"].contains(&&*flag))
                {
                    service = service.with_imdsv1_fallback();
                }
                self.provided(&service, "the machine's role".to_owned())
            }
            Place::Profile(name) => self.ask_profile(name, 0),
        }
    }

    /// The keys of profile `name`, to which `depth` others have led.
    fn ask_profile(&self, name: &str, depth: usize) -> Result<Found> {
        let profile = load_profile(&self.host, Some(name))?;
        let wrong = |reason: &str| Error::invalid(format!("the AWS profile '{name}' {reason}")).external();
        if !has_login(&profile) {
            return Err(wrong("does not exist, or has no credentials"));
        }
        let text = |setting: &str| profile.get(setting).map(str::to_owned);
        let Some(arn) = text("role_arn") else { return self.own_keys_of(&profile) };
        if text("mfa_serial").is_some() {
            return Err(wrong("needs a code from an MFA device, which cannot be entered here"));
        }

        let role =
            Role { arn, session: text("role_session_name"), external_id: text("external_id"), region: text("region") };
        let source = match (profile.get("source_profile"), profile.get("credential_source")) {
            _ if let Some(file) = text("web_identity_token_file") => return self.assume_with_token(&file, &role),
            (Some(source), _) if source == name => self.own_keys_of(&profile)?,
            (Some(_), _) if depth == PROFILES_MAX => return Err(wrong("is in a circle of source profiles")),
            (Some(source), _) => self.ask_profile(source, depth + 1)?,
            (None, Some("Environment")) => self.ask(&Place::Variables)?,
            (None, Some("Ec2InstanceMetadata" | "EcsContainer")) if !self.host.has_instance => {
                return Err(wrong("asks a metadata service")
                    .help("set 'aws.profile' and 'aws.credentials' = 'instance', or for a bucket 's3.profile' and 'storage.credentials' = 'instance'"));
            }
            (None, Some("Ec2InstanceMetadata")) => self.ask(&Place::Instance)?,
            (None, Some("EcsContainer")) => self.ask(&Place::Container)?,
            (None, _) => return Err(wrong("has a role, but no source_profile or credential_source")),
        };
        self.assume(source, &role)
    }

    /// The keys of `profile`, without its role.
    fn own_keys_of(&self, profile: &Profile) -> Result<Found> {
        let text = |setting: &str| profile.get(setting).map(str::to_owned);
        let name = profile.name();
        if text("aws_access_key_id").is_some() {
            let (id, secret) = (text("aws_access_key_id"), text("aws_secret_access_key"));
            return static_keys(id, secret, text("aws_session_token"), &format!("profile '{name}'"));
        }
        if text("sso_session").or(text("sso_start_url")).is_some() {
            let found = self.provided(
                &SSOCredentialProvider::new().with_profile(name),
                format!("the single sign-on of profile '{name}'"),
            );
            return found.map_err(|error| error.help(format!("log in again: aws sso login --profile {name}")));
        }
        let Some(command) = text("credential_process") else {
            if text("login_session").is_none() {
                return Err(Error::invalid(format!("the AWS profile '{name}' has no credentials")).external());
            }
            let error =
                Error::invalid(format!("the AWS profile '{name}' is one of `aws login`, which is not supported"));
            return Err(error.help(format!(
                "use another profile, with credential_process = aws configure export-credentials --profile {name} --format process"
            )));
        };
        self.provided(
            &ProcessCredentialProvider::new().with_command(command),
            format!("the credential_process of profile '{name}'"),
        )
    }

    fn assume(&self, source: Found, role: &Role) -> Result<Found> {
        let region = role.region.as_deref().unwrap_or(&self.region);
        let AwsCredentials { access_key, secret_key, session_token } = &source.value;
        let keys = StaticCredentialProvider::new(access_key, secret_key);
        let keys = session_token.iter().fold(keys, |keys, token| keys.with_session_token(token));
        let signer = Signer::new(self.host.context(), keys, RequestSigner::new("sts", region));
        let service = AssumeRoleCredentialProvider::new(role.arn.clone(), signer)
            .with_role_session_name(role.session.clone().unwrap_or_else(|| "highwater".to_owned()))
            .with_region(region.to_owned())
            .with_sts_endpoint(self.endpoint("sts", region)?);
        let service = role.external_id.iter().cloned().fold(service, AssumeRoleCredentialProvider::with_external_id);
        let found = self.provided(&service, format!("the role {}, assumed with {}", role.arn, source.name));
        found.map_err(|error| advise(error, "the role's trust policy must let that identity sts:AssumeRole"))
    }

    fn assume_with_token(&self, file: &str, role: &Role) -> Result<Found> {
        let region = role.region.as_deref().unwrap_or(&self.region);
        let service = AssumeRoleWithWebIdentityCredentialProvider::with_config(role.arn.clone(), file.into())
            .with_role_session_name(role.session.clone().unwrap_or_else(|| "WebIdentitySession".to_owned()))
            .with_sts_endpoint(self.endpoint("sts", region)?);
        let found = self.provided(&service, format!("the role {}, assumed with a web identity", role.arn));
        found.map_err(|error| advise(error, "the role's trust policy must accept the token's issuer and subject"))
    }

    fn provided(&self, provider: &impl ProvideCredential<Credential = Credential>, name: String) -> Result<Found> {
        let found = self.host.ask(provider).map_err(|error| error.about(format!("AWS gave no keys for {name}")))?;
        let value = AwsCredentials {
            access_key: found.access_key_id,
            secret_key: found.secret_access_key,
            session_token: found.session_token,
        };
        checked(Issued { value, expiry: found.expires_in.map(|time| time.as_second() * 1_000_000), name })
    }
}

/// Adds advice to an error of the token service: `for_refusal`, unless it is an outage.
fn advise(error: Error, for_refusal: &str) -> Error {
    if error.kind() == ErrorKind::Unavailable {
        return error.help("check that AWS STS can be reached, and that it can reach the issuer of a web identity");
    }
    error.help(for_refusal)
}

/// Keys that are written down in `origin`.
fn static_keys(id: Option<String>, secret: Option<String>, token: Option<String>, origin: &str) -> Result<Found> {
    let (Some(access_key), Some(secret_key)) = (id, secret) else {
        return Err(Error::invalid(format!("the credentials in {origin} are incomplete")));
    };
    // as much of the id as AWS's own tools show; a temporary one would be another each hour
    let end =
        access_key.get(access_key.len().saturating_sub(4)..).filter(|_| access_key.len() >= 16 && token.is_none());
    let name = end.map_or_else(|| format!("the key in {origin}"), |end| format!("the key …{end} in {origin}"));
    checked(Issued { value: AwsCredentials { access_key, secret_key, session_token: token }, expiry: None, name })
}

/// Refuses keys that cannot be in a header, on which the client of S3 panics.
fn checked(found: Found) -> Result<Found> {
    let AwsCredentials { access_key, secret_key, session_token } = &found.value;
    let parts = [
        ("access key id", Some(access_key)),
        ("secret access key", Some(secret_key)),
        ("session token", session_token.as_ref()),
    ];
    match parts.iter().find(|(_, text)| text.is_some_and(|text| text.contains(char::is_control))) {
        Some((part, _)) => Err(Error::invalid(format!("the {part} has an invalid character"))),
        None => Ok(found),
    }
}
