//! Reads the user and the password from `sasl.jaas.config`, in which Java clients have them:
//!
//! ```text
//! org.apache.kafka.common.security.plain.PlainLoginModule required username="shop" password="…";
//! ```
//! No error repeats any part of the text: if a quote is missing, any part may be the password.

use highwater_connector::oauth::Client;
use highwater_core::error::{Error, Result};
use regex::Regex;
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// Not one of librdkafka's own properties: Java clients have the user and the password in it.
pub(crate) const PROPERTY: &str = "sasl.jaas.config";

/// The class of the login module, with any package, for Flink shades it; then the flag.
static MODULE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^\s*(?:[\w$]+\.)*(\w+)\s+(?i:required|requisite|sufficient|optional)\b").expect("it is a pattern")
});

/// A name and its value, which is in double quotes, in single ones, bare, or in quotes behind backslashes as Flink's manual has them.
static OPTION: LazyLock<Regex> = LazyLock::new(|| {
    let value = r#""((?:[^"\\]|\\.)*)"|'((?:[^'\\]|\\.)*)'|\\"(.*?)\\"|([^\s;"'\\]+)"#;
    Regex::new(&format!(r"^\s*([\w.-]+)\s*=\s*(?:{value})")).expect("it is a pattern")
});

/// The properties of librdkafka that have the user and the password of `config`.
pub(crate) fn login(config: &str) -> Result<[(&'static str, String); 2]> {
    let malformed = || {
        Error::invalid("it is not one login module with a username and a password")
            .help(r#"write PlainLoginModule required username="…" password="…"; or the same with ScramLoginModule"#)
    };
    let module = MODULE.captures(config).ok_or_else(malformed)?;
    if !matches!(&module[1], "PlainLoginModule" | "ScramLoginModule") {
        return Err(Error::invalid("only PlainLoginModule and ScramLoginModule are supported")
            .help("log in with PLAIN or SCRAM, or give a token as 'properties.sasl.oauthbearer.token'; OAuthBearerLoginModule needs 'properties.sasl.oauthbearer.token.endpoint.url'"));
    }
    let mut options = read_options(&config[module[0].len()..]).ok_or_else(malformed)?;
    if options.get("tokenauth").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        return Err(Error::invalid("delegation tokens are not supported").help("log in as a user of SCRAM"));
    }
    // Java's modules ignore other options, too
    let (username, password) = options.remove("username").zip(options.remove("password")).ok_or_else(malformed)?;
    Ok([("sasl.username", username), ("sasl.password", password)])
}

/// The OAuth client that `config` names.
pub(crate) fn oauth_client(config: &str) -> Result<Client> {
    let malformed = || {
        Error::invalid("it is not one OAuthBearerLoginModule with a clientId and a clientSecret")
            .help(r#"write OAuthBearerLoginModule required clientId="…" clientSecret="…";"#)
    };
    let module =
        MODULE.captures(config).filter(|module| &module[1] == "OAuthBearerLoginModule").ok_or_else(malformed)?;
    let mut options = read_options(&config[module[0].len()..]).ok_or_else(malformed)?;
    let (id, secret) = options.remove("clientId").zip(options.remove("clientSecret")).ok_or_else(malformed)?;
    Ok(Client { id, secret, scope: options.remove("scope") })
}

/// The options that follow a module's flag; none if `rest` has anything else.
fn read_options(mut rest: &str) -> Option<BTreeMap<String, String>> {
    let mut options = BTreeMap::new();
    while let Some(option) = OPTION.captures(rest) {
        let value = option.iter().skip(2).flatten().next()?;
        options.insert(option[1].to_owned(), unescape(value.as_str()));
        rest = &rest[option[0].len()..];
    }
    matches!(rest.trim(), "" | ";").then_some(options)
}

/// The SASL extensions among the options of `config`.
pub(crate) fn extensions(config: &str) -> Vec<(String, String)> {
    let options = MODULE.find(config).and_then(|module| read_options(&config[module.end()..])).unwrap_or_default();
    options.into_iter().filter_map(|(name, value)| Some((name.strip_prefix("extension_")?.to_owned(), value))).collect()
}

/// True if `config` is that of OAuthBearerLoginModule.
pub(crate) fn is_bearer(config: &str) -> bool {
    MODULE.captures(config).is_some_and(|module| &module[1] == "OAuthBearerLoginModule")
}

/// The options of a `config` for Amazon MSK.
pub(crate) fn iam_options(config: &str) -> Result<BTreeMap<String, String>> {
    let module =
        MODULE.captures(config).filter(|module| matches!(&module[1], "IAMLoginModule" | "OAuthBearerLoginModule"));
    let Some(module) = module else {
        return Err(
            Error::invalid("Amazon MSK needs IAMLoginModule or OAuthBearerLoginModule").help("leave the option out")
        );
    };
    match read_options(&config[module[0].len()..]) {
        Some(options) => Ok(options),
        None if ["awsRole", "awsProfile"].iter().any(|option| config.contains(option)) => {
            Err(Error::invalid("its options are malformed").help(r#"write IAMLoginModule required awsRoleArn="…";"#))
        }
        None => Ok(BTreeMap::new()),
    }
}

/// Adds the name of the property to `error`, but not its place, whose line has the password.
pub(crate) fn about(error: Error) -> Error {
    error.about(format!("option 'properties.{PROPERTY}'"))
}

/// Removes the backslashes that escape the character behind them.
fn unescape(value: &str) -> String {
    let mut characters = value.chars();
    let next = || characters.next().and_then(|first| if first == '\\' { characters.next() } else { Some(first) });
    std::iter::from_fn(next).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";

    fn check(config: &str, expected: &str) {
        let found = login(config).map(|[(_, username), (_, password)]| format!("{username} {password}"));
        assert_eq!(found.unwrap_or_else(|error| error.to_string()), expected, "{config}");
    }

    #[test]
    fn user_and_password_are_found_in_every_spelling() {
        check(&format!(r#"{PLAIN} username="shop" password="a;b c=d";"#), "shop a;b c=d");
        check(&format!(r#"{PLAIN} username=\"shop\" password=\"x\";"#), "shop x");
        check(&format!("{PLAIN}\n  password = 'x'\n  serviceName=kafka username=shop ;\n"), "shop x");
        check(&format!(r#"{PLAIN} username="$Connection" password="a\"b\\c""#), r#"$Connection a"b\c"#);
        let shaded = "org.apache.flink.kafka.shaded.org.apache.kafka.common.security.scram.ScramLoginModule";
        check(&format!(r#"{shaded} required username="shop" password="${{env:X}}";"#), "shop ${env:X}");
    }

    #[test]
    fn other_texts_are_refused_without_being_repeated() {
        let malformed = "it is not one login module with a username and a password";
        for rest in [r#"username="a";"#, r#"username="a password="b";"#, "username=a password=b; X required;"] {
            check(&format!("{PLAIN} {rest}"), malformed);
        }
        check("hunter2", malformed);
        check("com.sun.Krb5LoginModule required;", "only PlainLoginModule and ScramLoginModule are supported");
        check("ScramLoginModule required username=a password=b tokenauth=true;", "delegation tokens are not supported");
    }
}
