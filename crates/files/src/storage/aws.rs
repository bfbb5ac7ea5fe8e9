//! Lends the credentials with which buckets are reached to other services of AWS.

use super::clients::ClientSettings;
use bytes::Bytes;
use highwater_connector::aws::{AwsCredentials, CredentialSource};
use highwater_core::error::{Error, Result};
use object_store::aws::{AmazonS3, AwsAuthorizer, AwsCredential};
use std::sync::Arc;

/// The [`CredentialChain`](highwater_connector::aws::CredentialChain) of buckets, with the same access policy.
///
/// # Errors
/// If there are no credentials, or the service that has them does not answer.
pub fn aws_credentials(source: CredentialSource, region: &str) -> Result<AwsCredentials> {
    let found = current_credentials(&ClientSettings::for_credentials(source, region)?)?;
    Ok(AwsCredentials {
        access_key: found.key_id.clone(),
        secret_key: found.secret_key.clone(),
        session_token: found.token.clone(),
    })
}

fn current_credentials(client: &AmazonS3) -> Result<Arc<AwsCredential>> {
    let found = super::block_on(client.credentials().get_credential())?;
    found.map_err(|error| Error::unavailable(format!("AWS gave no credentials: {error}")))
}

/// Signs requests by Signature Version 4.
pub struct Signer(pub(super) AmazonS3);

impl Signer {
    /// Adds the headers that authorize `request` for `service` in `region`.
    pub fn sign(&self, request: &mut hyper::Request<Bytes>, service: &str, region: &str) -> Result<()> {
        let credentials = current_credentials(&self.0)?;
        let mut signed = request.clone().map(Into::into);
        let outcome = AwsAuthorizer::new(&credentials, service, region).try_authorize(&mut signed, None);
        outcome.map_err(|error| Error::invalid(format!("cannot sign a request: {error}")))?;
        *request.headers_mut() = signed.into_parts().0.headers;
        Ok(())
    }
}
