//! Lends the credentials with which buckets are reached to other services of AWS.

use super::clients::ClientSettings;
use highwater_connector::aws::{AwsCredentials, CredentialSource};
use highwater_core::error::{Error, Result};

/// The [`CredentialChain`](highwater_connector::aws::CredentialChain) of buckets, with the same access policy.
///
/// # Errors
/// If there are no credentials, or the service that has them does not answer.
pub fn aws_credentials(source: CredentialSource, region: &str) -> Result<AwsCredentials> {
    let runtime = super::runtime()?;
    let _entered = runtime.enter();
    let client = ClientSettings::for_credentials(source, region)?;
    let found = futures_executor::block_on(client.credentials().get_credential());
    let found = found.map_err(|error| Error::unavailable(format!("AWS gave no credentials: {error}")))?;
    Ok(AwsCredentials {
        access_key: found.key_id.clone(),
        secret_key: found.secret_key.clone(),
        session_token: found.token.clone(),
    })
}
