//! Refuses properties for TLS and for logins that librdkafka would ignore. It would then connect in clear text, or as nobody.

use super::{PROPERTIES, TOKEN};
use highwater_connector::{Options, Secret};
use highwater_core::error::{Error, Result};
use std::collections::BTreeMap;

const PROTOCOL: &str = "security.protocol";
const MECHANISMS: [&str; 2] = ["sasl.mechanism", "sasl.mechanisms"];

/// Each property with one that it needs.
const PAIRS: [(&str, &str); 3] = [
    ("ssl.certificate.pem", "ssl.key.pem"),
    ("ssl.key.pem", "ssl.certificate.pem"),
    ("ssl.key.password", "ssl.key.pem"),
];

/// The properties for TLS and SASL that a table gives, under their own names. Those of a login are later replaced by others.
#[derive(Clone)]
pub(super) struct Security(Vec<(String, Secret)>);

impl Security {
    pub(super) fn read(options: &Options) -> Self {
        let own = options.each(&PROPERTIES).filter(|(name, _)| name.starts_with("ssl.") || name.starts_with("sasl."));
        // This value turns a check off, which no connection without TLS makes.
        let given = own.filter(|(name, option)| {
            (*name, option.text.as_str()) != ("ssl.endpoint.identification.algorithm", "none")
        });
        Security(given.map(|(name, option)| (name.to_owned(), Secret::new(&option.text))).collect())
    }

    /// Checks them against the `properties` that librdkafka gets, unless that needs a reference to be resolved.
    pub(super) fn check_unresolved(&self, properties: &BTreeMap<String, Secret>) -> Result<()> {
        let mut deciding = MECHANISMS.iter().chain([&PROTOCOL]).filter_map(|name| properties.get(*name));
        if deciding.any(Secret::is_reference) {
            return Ok(());
        }
        self.check_given(properties, |value| value.is_reference() || has_text(value))
    }

    /// As [`Security::check_unresolved`], with references. One that resolves to nothing counts as left out.
    pub(super) fn check(&self, properties: &BTreeMap<String, Secret>) -> Result<()> {
        self.check_given(properties, has_text)
    }

    fn check_given(&self, properties: &BTreeMap<String, Secret>, is_given: impl Fn(&Secret) -> bool) -> Result<()> {
        let word = |name: &str| Some(properties.get(name)?.reveal().ok()?.trim().to_ascii_uppercase());
        let protocol = word(PROTOCOL).unwrap_or_else(|| "PLAINTEXT".to_owned());
        let is_bearer = MECHANISMS.iter().any(|name| word(name).is_some_and(|word| word == "OAUTHBEARER"));
        let given = Vec::from_iter(self.0.iter().filter(|(_, value)| is_given(value)).map(|(name, _)| name.as_str()));
        let has_login = given.iter().any(|name| name.starts_with("sasl."));

        for name in given.iter().copied() {
            // The error has no place, because the line of the definition may have a password in it.
            let refuse = |reason: &str, advice: &str| {
                let error = Error::invalid(format!("option 'properties.{name}' has no effect {reason}"));
                Err(error.help(format!("{advice}, or leave the option out")))
            };
            let with_protocol = |needed: &str| format!("set 'properties.{PROTOCOL}' = '{needed}'");
            if name.starts_with("ssl.") && !protocol.ends_with("SSL") {
                let needed = if has_login { "SASL_SSL" } else { "SSL" };
                return refuse(&format!("with the protocol {protocol}, which has no TLS"), &with_protocol(needed));
            }
            if name.starts_with("sasl.") && !protocol.starts_with("SASL") {
                return refuse(
                    &format!("with the protocol {protocol}, which has no SASL login"),
                    &with_protocol("SASL_SSL"),
                );
            }
            if let Some((_, needed)) = PAIRS.iter().find(|(own, needed)| *own == name && !given.contains(needed)) {
                return refuse(&format!("without 'properties.{needed}'"), "add that");
            }
            if is_bearer && matches!(name, "sasl.username" | "sasl.password") {
                return refuse("with a login by token", "set 'properties.sasl.mechanism' to PLAIN or one of SCRAM");
            }
            if !is_bearer && name == TOKEN {
                return refuse("with this mechanism", "set 'properties.sasl.mechanism' = 'OAUTHBEARER'");
            }
        }
        Ok(())
    }
}

/// A reference that cannot be resolved is reported where its value is needed.
fn has_text(value: &Secret) -> bool {
    !value.reveal().is_ok_and(|text| text.is_empty())
}
