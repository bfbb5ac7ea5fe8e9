//! Credentials of AWS. The client of S3 knows where to find them, and Kafka needs them for Amazon MSK; neither crate names the other.

use highwater_core::error::Result;

/// An access key. Not `Debug`: it is a secret.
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
