//! What the identities of all clouds have in common: the rights with which they are looked up, and their renewal.
//!
//! [`aws`](crate::aws) and [`google`](crate::google) decide the order of the credential providers. The providers come from
//! the reqsign crates, and reach variables, files and services only through a `Host`. So the access policy of a server holds for them.

mod cache;
mod host;

pub(crate) use cache::{Caches, Issued};
pub(crate) use host::Host;

use highwater_core::access;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use std::collections::BTreeSet;
use std::sync::Mutex;

/// A server lends the identity of its machine to definitions if it lets them read this variable, which need not be set.
const INSTANCE_PERMISSION: &str = "HIGHWATER_INSTANCE_CREDENTIALS";

/// Refuses a table that asks for the credentials of the machine, unless the server allows that.
pub fn check_instance_permission() -> Result<()> {
    access::check_variable(INSTANCE_PERMISSION).map_err(|_| {
        Error::invalid("the server does not let pipelines use the credentials of its machine")
            .help(format!("start it with `--env {INSTANCE_PERMISSION}`"))
    })
}

/// The message of `error` with its advice, for a library whose errors have no field for that.
pub(crate) fn with_advice(error: &Error) -> String {
    error.advice().map_or_else(|| error.to_string(), |help| format!("{error} ({help})"))
}

/// Logs that this process uses `identity` in `cloud`, unless it has done so before.
pub fn announce(cloud: &str, identity: &str) {
    static ANNOUNCED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    if lock(&ANNOUNCED).insert(format!("{cloud} {identity}")) {
        tracing::info!("{cloud}: the identity in use is {identity}");
    }
}
