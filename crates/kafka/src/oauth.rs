//! Tokens for SASL OAUTHBEARER: read from the definition or from where it refers to, fetched with client credentials, or made for Amazon
//! MSK or Google's Managed Kafka.
//!
//! A given token is read again before it expires, so a file that another program renews is enough.

use crate::google_login::{self, GoogleLogin};
use crate::jaas;
use crate::msk::{self, IamLogin};
use crate::oidc::{self, OidcLogin};
use crate::token::Token;
use highwater_connector::Secret;
use highwater_connector::aws::CredentialChain;
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use std::sync::Arc;

/// The property with the SASL extensions of RFC 7628, such as Confluent Cloud's `logicalCluster`. It does not reach librdkafka.
pub(crate) const EXTENSIONS: &str = "sasl.oauthbearer.extensions";

const TOKEN_HELP: &str = "check 'properties.sasl.oauthbearer.token'";

/// Source of tokens.
#[derive(Clone)]
pub(crate) struct Tokens {
    pub(crate) source: TokenSource,
    /// The values of [`EXTENSIONS`] and of `sasl.jaas.config`, which may have extensions, too.
    pub(crate) extensions: Option<Secret>,
    pub(crate) jaas: Option<Secret>,
    pub(crate) aws_credentials: Option<CredentialChain>,
    pub(crate) clock: Arc<dyn Clock>,
}

/// The origin of a table's tokens.
#[derive(Clone)]
pub(crate) enum TokenSource {
    Given(Secret),
    Iam(Arc<IamLogin>),
    Google(Arc<GoogleLogin>),
    Oidc(Arc<OidcLogin>),
}

impl Tokens {
    /// Reads the current token.
    pub(crate) fn next(&self) -> Result<Token> {
        let clock = self.clock.as_ref();
        match &self.source {
            TokenSource::Given(token) => Ok(Token::new(token.reveal()?.trim().to_owned(), None, clock)),
            TokenSource::Iam(login) => login.token(self.aws_credentials, clock).map_err(Error::external),
            TokenSource::Google(login) => login.token(clock),
            TokenSource::Oidc(login) => login.token(clock),
        }
    }

    /// The names and values of the extensions that are sent with each token.
    pub(crate) fn extensions(&self) -> Result<Vec<(String, String)>> {
        match (&self.extensions, &self.jaas) {
            (Some(list), _) => parse_extensions(&list.reveal()?),
            (None, Some(config)) => Ok(jaas::extensions(&config.reveal()?)),
            (None, None) => Ok(Vec::new()),
        }
    }

    /// Advice for a login that fails.
    pub(crate) fn help(&self) -> &'static str {
        match self.source {
            TokenSource::Given(_) => TOKEN_HELP,
            TokenSource::Iam(_) => msk::HELP,
            TokenSource::Google(_) => google_login::HELP,
            TokenSource::Oidc(_) => oidc::HELP,
        }
    }
}

/// Parses the value of [`EXTENSIONS`].
pub(crate) fn parse_extensions(list: &str) -> Result<Vec<(String, String)>> {
    let parse = |pair: &str| {
        let (name, value) = pair.split_once('=')?;
        let name = Some(name.trim())
            .filter(|name| !matches!(*name, "" | "auth") && name.chars().all(|c| c.is_ascii_alphabetic()))?;
        Some((name.to_owned(), value.trim().to_owned()))
    };
    let pairs: Option<Vec<_>> = list.split(',').filter(|pair| !pair.trim().is_empty()).map(parse).collect();
    pairs.ok_or_else(|| {
        Error::invalid("the SASL extensions are not a list of names and values")
            .help("write them as in 'logicalCluster=lkc-abc123,identityPoolId=pool-abcd'")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::Engine;
    use base64::prelude::BASE64_URL_SAFE_NO_PAD;
    use highwater_core::time::SystemClock;

    fn next(token: &str) -> Token {
        let (source, clock) = (TokenSource::Given(Secret::new(token)), Arc::new(SystemClock::default()));
        Tokens { source, extensions: None, jaas: None, aws_credentials: None, clock }.next().unwrap()
    }

    #[test]
    fn reads_principal_and_expiry_from_a_token() {
        let claims = BASE64_URL_SAFE_NO_PAD.encode(r#"{"sub":"alice","exp":1700000000.5}"#);
        let token = next(&format!(" e30.{claims}.\n"));
        assert_eq!((token.principal.as_str(), token.expiry_ms), ("alice", 1_700_000_000_500));
        assert_eq!(token.text, format!("e30.{claims}."));
        let opaque = next("opaque");
        assert_eq!(opaque.principal, "highwater");
        assert!(opaque.expiry_ms > 1_700_000_000_000);
    }

    #[test]
    fn extensions_are_pairs_whose_names_have_only_letters() {
        assert_eq!(parse_extensions(" a=1, b = x=y,").unwrap(), [("a".into(), "1".into()), ("b".into(), "x=y".into())]);
        assert!(["lkc-1", "a_b=1", "auth=x", "=1"].iter().all(|list| parse_extensions(list).is_err()));
    }
}
