//! Amazon MSK's login by IAM: SASL OAUTHBEARER, whose token is a URL that is presigned with Signature Version 4.
//!
//! Java clients also have a mechanism of their own, `AWS_MSK_IAM`. Brokers take both on one port, so that is only another name here.

use crate::jaas;
use crate::token::Token;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use highwater_connector::aws::{Choice, CredentialChain, Identity, Keys, REGION, Role, presign};
use highwater_connector::{Options, Secret};
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use std::collections::BTreeMap;

/// The properties in which Java clients name the class that logs in, and the package of Amazon's.
pub(crate) const CLIENT_HANDLER: &str = "sasl.client.callback.handler.class";
pub(crate) const LOGIN_HANDLER: &str = "sasl.login.callback.handler.class";
const PACKAGE: &str = "software.amazon.msk.auth.iam.";

/// Advice for a login that fails.
pub(crate) const HELP: &str = "set 'aws.access-key' and 'aws.secret-key', or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or 'aws.credentials' = 'instance', \
    for an identity that may kafka-cluster:Connect in 'aws.region'; a server needs --env 'AWS_*', or --env HIGHWATER_INSTANCE_CREDENTIALS";

const SERVICE: &str = "kafka-cluster";

/// The identity with which a table logs in.
pub(crate) struct IamLogin(Identity);

impl IamLogin {
    /// Reads the login, if `options` ask for it. Then `properties` are changed to those that librdkafka needs for it. With `has_token`
    /// the table has another source of tokens.
    pub(crate) fn read(
        options: &Options,
        bootstrap: &str,
        properties: &mut BTreeMap<String, Secret>,
        has_token: bool,
    ) -> Result<Option<IamLogin>> {
        // With another source of tokens, 'aws.region' is meant for Glue's registry, and must not select the IAM login.
        let is_for_glue = has_token && options.all().any(|(name, _)| name.ends_with("schema.registry.glue"));
        let has_region = options.is_given(&REGION) && !is_for_glue;
        let mut is_named = has_region;
        for name in [CLIENT_HANDLER, LOGIN_HANDLER] {
            let Some(class) = properties.remove(name) else { continue };
            if !class.reveal()?.contains(PACKAGE) {
                let error = Error::invalid(format!("option 'properties.{name}' is not supported"));
                let help = "Java classes are not loaded: log in with PLAIN, SCRAM or AWS_MSK_IAM, or give a token as 'properties.sasl.oauthbearer.token'";
                return Err(error.help(help));
            }
            is_named = true;
        }
        let mechanism = properties.get("sasl.mechanism").or(properties.get("sasl.mechanisms"));
        match mechanism.and_then(|name| name.reveal().ok()).unwrap_or_default().to_ascii_uppercase().as_str() {
            "AWS_MSK_IAM" => {}
            "OAUTHBEARER" if is_named => {}
            _ if is_named && !has_region => {
                return Err(Error::invalid("the classes of Amazon MSK need its SASL mechanism")
                    .help("add 'properties.sasl.mechanism' = 'AWS_MSK_IAM'"));
            }
            _ => return Ok(None),
        }

        let mut choice = Choice::read(options)?;
        if let Some(config) = properties.remove(jaas::PROPERTY) {
            let given = config.reveal().and_then(|config| jaas::iam_options(&config));
            given.and_then(|given| apply_jaas(&mut choice, given)).map_err(jaas::about)?;
        }
        properties.remove("sasl.mechanisms");
        properties.insert("sasl.mechanism".into(), Secret::new("OAUTHBEARER"));
        properties.entry("security.protocol".into()).or_insert_with(|| Secret::new("SASL_SSL"));
        Ok(Some(IamLogin(choice.into_identity(options, bootstrap)?)))
    }

    /// Makes a token. An application that embeds Highwater may have its own `chain` for the credentials of the process.
    pub(crate) fn token(&self, chain: Option<CredentialChain>, clock: &dyn Clock) -> Result<Token> {
        let region = self.0.region();
        let Keys { credentials, expiry, name } = match chain.zip(self.0.source()) {
            Some((chain, source)) => {
                Keys { credentials: chain(source, region)?, expiry: None, name: "the application's keys".into() }
            }
            None => self.0.keys()?,
        };
        let host = format!("kafka.{region}.amazonaws.com");
        let url =
            presign(&credentials, &host, &[("Action", "kafka-cluster:Connect")], (SERVICE, region), clock.wall())?;
        let token =
            Token::new(BASE64_URL_SAFE_NO_PAD.encode(format!("https://{url}&User-Agent=highwater")), None, clock);
        let expiry_ms = expiry.map_or(token.expiry_ms, |expiry| token.expiry_ms.min(expiry / 1000));
        Ok(Token { principal: name, expiry_ms, ..token })
    }
}

/// Applies the JAAS options of `IAMLoginModule`, such as `awsRoleArn`, to `choice`. Those that only tune the Java client are ignored.
fn apply_jaas(choice: &mut Choice, mut given: BTreeMap<String, String>) -> Result<()> {
    let mut take = |name: &str| given.remove(name);
    let (profile, arn) = (take("awsProfileName"), take("awsRoleArn"));
    if (profile.is_some() && choice.profile.is_some()) || (arn.is_some() && choice.role.is_some()) {
        return Err(Error::invalid("the profile or the role is given twice").help("leave it out here"));
    }
    choice.profile = profile.or(choice.profile.take());
    let Some(arn) = arn else { return Ok(()) };
    choice.role = Some(Role {
        arn,
        session: take("awsRoleSessionName"),
        external_id: take("awsRoleExternalId"),
        region: take("awsStsRegion"),
    });
    // the text is resolved already
    let mut secret = |name: &str| take(name).map(|text| Secret::new(text.replace("${", "$${")));
    if let Some(access_key) = secret("awsRoleAccessKeyId") {
        choice.access_key = Some(access_key);
        choice.secret_key = secret("awsRoleSecretAccessKey");
        choice.session_token = secret("awsRoleSessionToken");
    }
    Ok(())
}
