//! Logins with a short-lived token in place of a password: IAM of Amazon RDS and Aurora, and that of Google's Cloud SQL.
//!
//! Each connection gets a current token. The server receives it in clear text, so it is sent only inside TLS with a verified certificate.

use highwater_connector::aws::{self, presign};
use highwater_connector::options::joined;
use highwater_connector::{OptionSpec, Options, Preset, Takes, google};
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, SystemClock};

const AUTHENTICATION: OptionSpec = OptionSpec::both(
    "authentication",
    Takes::Choice(&["password", "aws-iam", "google-iam"]),
    Preset::Is("password"),
    "how the user logs in: with `password`, or with a token for Amazon RDS or for Cloud SQL",
);

/// The options of these logins.
pub const OPTIONS: &[&OptionSpec] =
    &joined::<{ 1 + aws::OPTIONS.len() + google::OPTIONS.len() }>(&[&[&AUTHENTICATION], aws::OPTIONS, google::OPTIONS]);

const CLOUD_SQL_SCOPE: &str = "https://www.googleapis.com/auth/sqlservice.login";

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TokenLogin {
    Aws(Box<aws::Identity>),
    Google(google::Identity),
}

/// True if option `name` says where a database is, or who connects to it.
pub fn is_of_connection(name: &str) -> bool {
    ["url", "username", "password"].contains(&name) || OPTIONS.iter().any(|option| option.name == name)
}

impl TokenLogin {
    /// Reads the login; none if it is by password. `host` gives the server's name.
    pub fn read(options: &Options, host: impl FnOnce() -> String) -> Result<Option<Self>> {
        let login = match options.choice(&AUTHENTICATION)? {
            "aws-iam" => TokenLogin::Aws(Box::new(aws::Choice::read(options)?.into_identity(options, &host())?)),
            "google-iam" => TokenLogin::Google(google::Identity::read(options)?),
            _ => return Ok(None),
        };
        if options.all().any(|(name, _)| name == "password") {
            return Err(options
                .wrong(&AUTHENTICATION, "a token takes the place of the password")
                .help("leave 'password' out"));
        }
        Ok(Some(login))
    }

    /// The token with which `user` logs in at `host` and `port`. May block until a service answers.
    pub fn token(&self, host: &str, port: u16, user: Option<&str>) -> Result<String> {
        let user = user
            .ok_or_else(|| Error::invalid("a login with a token needs the name of its user").help("add 'username'"))?;
        match self {
            TokenLogin::Aws(identity) => {
                let action = [("Action", "connect"), ("DBUser", user)];
                let keys = identity.keys()?.credentials;
                presign(
                    &keys,
                    &format!("{host}:{port}"),
                    &action,
                    ("rds-db", identity.region()),
                    SystemClock::default().wall(),
                )
            }
            TokenLogin::Google(identity) => Ok(identity.token(CLOUD_SQL_SCOPE)?.text),
        }
    }

    /// The identity in words, if it can be found.
    pub fn name(&self) -> Option<String> {
        match self {
            TokenLogin::Aws(identity) => identity.keys().ok().map(|keys| keys.name),
            TokenLogin::Google(identity) => identity.token(CLOUD_SQL_SCOPE).ok().map(|token| token.name),
        }
    }

    /// Advice for a server that refuses the token.
    pub fn help(&self) -> &'static str {
        match self {
            TokenLogin::Aws(_) => {
                "the identity must be allowed rds-db:connect for this user, who needs the role rds_iam or the plugin AWSAuthenticationPlugin; 'url' must have the instance's own host name"
            }
            TokenLogin::Google(_) => {
                "the account needs the role cloudsql.instanceUser, and an IAM user of the instance whose name is in 'username'"
            }
        }
    }
}

/// The error for a token that would be sent to a server whose certificate is not verified. `parameters` would verify it.
pub fn unverified(parameters: &str) -> Error {
    Error::invalid("a token is sent only to a server whose certificate is verified")
        .help(format!("add {parameters} to 'url'"))
}

/// The one who connects, in words.
pub fn describe(user: Option<&str>, login: Option<&TokenLogin>) -> Option<String> {
    let user = format!("user {}", user?);
    Some(
        login
            .and_then(TokenLogin::name)
            .map_or_else(|| user.clone(), |identity| format!("{user}, with a token of {identity}")),
    )
}
