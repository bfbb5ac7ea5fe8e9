//! The parts that connectors of databases share: credentials, TLS, the wait at the start, the conversion of values, lookups of many keys
//! at once, and the sink of databases with transactions.
#![cfg_attr(
    not(all(feature = "cassandra", feature = "mysql", feature = "postgres", feature = "redis")),
    allow(dead_code)
)]

pub(crate) mod alter;
pub(crate) mod connection;
pub(crate) mod convert;
pub(crate) mod creation;
mod folded_keys;
pub(crate) mod keys;
pub(crate) mod login;
pub(crate) mod lookup;
pub(crate) mod mapping;
mod markers;
mod narrow;
mod publish;
mod records;
pub(crate) mod replacement;
pub(crate) mod rounding;
pub(crate) mod sink;
pub(crate) mod sql_lookup;
mod tables;
pub(crate) mod tls;
mod widening;
mod write;
mod writer;

use highwater_connector::{OptionSpec, Options, Preset, Takes};
use highwater_core::error::{ErrorKind, Result};
use highwater_core::time::Clock;
use std::time::Duration;

/// `username`: the user that connects.
pub const USERNAME: OptionSpec = OptionSpec::both("username", Takes::Text, Preset::None(""), "the user that connects");

/// `password`: the password of the user.
pub const PASSWORD: OptionSpec = OptionSpec::both(
    "password",
    Takes::Secret,
    Preset::None(""),
    "the password, preferably as a secret reference: `${env:NAME}` or `${file:/path}`",
);

/// `ssl.mode`: encryption, and the checks of the certificate.
pub const SSL_MODE: OptionSpec = OptionSpec::both(
    "ssl.mode",
    Takes::Choice(&["disable", "require", "verify-ca", "verify-full"]),
    Preset::None("`verify-full` if another option asks for TLS, else `disable`"),
    "`require` encrypts the connection; `verify-ca` also verifies the server's certificate, and `verify-full` also its host name",
);

/// `ssl.ca.location`: the trusted authorities.
pub const SSL_CA: OptionSpec = OptionSpec::both(
    "ssl.ca.location",
    Takes::Text,
    Preset::None("those of the system"),
    "a PEM file with the certificate authorities by which the server is verified, also in mode `require`",
);

/// `ssl.certificate.location`: the client's certificate.
pub const SSL_CERTIFICATE: OptionSpec = OptionSpec::both(
    "ssl.certificate.location",
    Takes::Text,
    Preset::None(""),
    "a PEM file with the client's certificate",
);

/// `ssl.key.location`: the client's private key.
pub const SSL_KEY: OptionSpec = OptionSpec::both(
    "ssl.key.location",
    Takes::Text,
    Preset::None(""),
    "a PEM file with the client's unencrypted private key",
);

/// `sink.ttl`: the time to live of written rows.
pub const TTL: OptionSpec =
    OptionSpec::writing("sink.ttl", Takes::Duration, Preset::None(""), "how long after its last write a row expires");

/// Maximum time to live: 20 years, the limit of Cassandra.
const TTL_MAX: Duration = Duration::from_secs(630_720_000);

/// Maximum time that a server may be unavailable when a pipeline starts.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause between two attempts to connect.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Calls `connect` when a pipeline starts, and waits for a server that is about to start, too.
pub(crate) fn at_start<T>(clock: &dyn Clock, connect: impl Fn() -> Result<T>) -> Result<T> {
    let start = clock.monotonic();
    loop {
        match connect() {
            Err(error) if error.kind() == ErrorKind::Unavailable && clock.monotonic() - start < START_TIMEOUT => {
                clock.sleep(RETRY_PAUSE);
            }
            connected => return connected,
        }
    }
}

/// Reads [`TTL`] as a number of the server's `unit`, rounded up.
pub(crate) fn ttl(options: &Options, unit: Duration) -> Result<Option<u64>> {
    match options.if_given(&TTL, Options::duration)? {
        Some(ttl) if ttl.is_zero() || ttl > TTL_MAX => {
            Err(options.wrong(&TTL, "it is 0, or more than 7300 days").help("leave it out to keep rows"))
        }
        ttl => Ok(ttl.map(|ttl| ttl.as_nanos().div_ceil(unit.as_nanos()) as u64)),
    }
}
