//! Adapts identities to the asynchronous credential providers of `object_store`.

use crate::{aws, cloud, google};
use async_trait::async_trait;
use highwater_core::error::{Error, Result};
use object_store::aws::{AwsCredential, AwsCredentialProvider};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GcpCredential, GcpCredentialProvider};
use object_store::{CredentialProvider, StaticCredentialProvider};
use std::sync::Arc;

/// The credentials for a client of S3.
///
/// # Errors
/// If there is no place to ask for them. None is asked yet.
pub fn for_s3(identity: aws::Identity) -> Result<AwsCredentialProvider> {
    Ok(match identity.given_keys()? {
        Some(keys) => Arc::new(StaticCredentialProvider::new(keys.into())),
        None => Arc::new(Renewed(identity)),
    })
}

/// The credentials for a client of Google Cloud Storage.
pub fn for_google(identity: google::Identity) -> GcpCredentialProvider {
    Arc::new(Renewed(identity))
}

/// The identity that the client of Azure will choose, in words. Its order is that of the library.
pub fn azure_identity(builder: &MicrosoftAzureBuilder) -> String {
    let has = |key| builder.get_config_value(&key).is_some();
    let client = builder.get_config_value(&AzureConfigKey::ClientId);
    match client.filter(|_| has(AzureConfigKey::AuthorityId)) {
        _ if has(AzureConfigKey::Token) => "a given token".to_owned(),
        _ if has(AzureConfigKey::AccessKey) => "the account's key".to_owned(),
        Some(client) if has(AzureConfigKey::FederatedTokenFile) => format!("the workload identity {client}"),
        Some(client) if has(AzureConfigKey::ClientSecret) => format!("the application {client}"),
        _ if has(AzureConfigKey::SasKey) => "a shared access signature".to_owned(),
        _ => "the machine's managed identity".to_owned(),
    }
}

#[derive(Debug)]
struct Renewed<I>(I);

/// Runs `fetch`, which blocks, beside the client's other requests.
async fn in_background<T: Send + 'static>(
    fetch: impl FnOnce() -> Result<T> + Send + 'static,
) -> object_store::Result<T> {
    let fetched =
        tokio::task::spawn_blocking(fetch).await.unwrap_or_else(|error| Err(Error::internal(error.to_string())));
    fetched.map_err(|error| object_store::Error::Generic {
        store: "credentials",
        source: cloud::with_advice(&error).into(),
    })
}

#[async_trait]
impl CredentialProvider for Renewed<aws::Identity> {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let keys = match self.0.keys_now() {
            Some(keys) => keys,
            None => {
                let identity = self.0.clone();
                in_background(move || identity.keys()).await?
            }
        };
        Ok(Arc::new(keys.into()))
    }
}

#[async_trait]
impl CredentialProvider for Renewed<google::Identity> {
    type Credential = GcpCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<GcpCredential>> {
        let token = match self.0.token_now(google::CLOUD_PLATFORM) {
            Some(token) => token,
            None => {
                let identity = self.0.clone();
                in_background(move || identity.token(google::CLOUD_PLATFORM)).await?
            }
        };
        Ok(Arc::new(GcpCredential { bearer: token.text }))
    }
}

impl From<aws::Keys> for AwsCredential {
    fn from(keys: aws::Keys) -> Self {
        let aws::AwsCredentials { access_key, secret_key, session_token } = keys.credentials;
        AwsCredential { key_id: access_key, secret_key, token: session_token }
    }
}
