//! Multipart uploads to S3 with a customer-provided key (SSE-C).
//!
//! A bucket policy that demands SSE-C is also checked when an upload is completed, and object_store sends no encryption headers with that
//! request. So a second client, which sends them with every request, completes the uploads.

use async_trait::async_trait;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use highwater_core::error::{Error, Result};
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use md5::{Digest, Md5};
use object_store::aws::AmazonS3;
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{MultipartId, MultipartUpload, PutPayload, PutResult, UploadPart};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// The headers of SSE-C for `key`, which is in Base64.
pub(super) fn headers(key: &str) -> Result<HeaderMap> {
    let invalid = || Error::invalid("option 's3.sse.customer-key' is not in Base64");
    let digest = STANDARD.encode(Md5::digest(STANDARD.decode(key).map_err(|_| invalid())?));
    let header = |(name, value): (&'static str, &str)| {
        let mut value = HeaderValue::from_str(value).map_err(|_| invalid())?;
        value.set_sensitive(true);
        Ok((HeaderName::from_static(name), value))
    };
    let headers = [
        ("x-amz-server-side-encryption-customer-algorithm", "AES256"),
        ("x-amz-server-side-encryption-customer-key", key),
        ("x-amz-server-side-encryption-customer-key-md5", &digest),
    ];
    headers.into_iter().map(header).collect()
}

/// The two clients of a bucket.
#[derive(Debug, Clone)]
pub(super) struct CustomerKeyClients {
    pub usual: AmazonS3,
    /// Has [`headers`] as its default headers.
    pub completing: AmazonS3,
}

impl CustomerKeyClients {
    pub async fn start_upload(&self, path: &Path) -> object_store::Result<Box<dyn MultipartUpload>> {
        let id = self.usual.create_multipart(path).await?;
        Ok(Box::new(Upload { clients: self.clone(), path: path.clone(), id, started: 0, uploaded: Arc::default() }))
    }
}

#[derive(Debug)]
struct Upload {
    clients: CustomerKeyClients,
    path: Path,
    id: MultipartId,
    /// Number of parts whose upload was started.
    started: usize,
    /// The parts that the bucket has, by their index.
    uploaded: Arc<Mutex<BTreeMap<usize, PartId>>>,
}

#[async_trait]
impl MultipartUpload for Upload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        let (client, path, id) = (self.clients.usual.clone(), self.path.clone(), self.id.clone());
        let (index, uploaded) = (self.started, Arc::clone(&self.uploaded));
        self.started += 1;
        Box::pin(async move {
            let part = client.put_part(&path, &id, index, data).await?;
            uploaded.lock().unwrap_or_else(PoisonError::into_inner).insert(index, part);
            Ok(())
        })
    }

    async fn complete(&mut self) -> object_store::Result<PutResult> {
        let parts = self.uploaded.lock().unwrap_or_else(PoisonError::into_inner).values().cloned().collect();
        self.clients.completing.complete_multipart(&self.path, &self.id, parts).await
    }

    async fn abort(&mut self) -> object_store::Result<()> {
        self.clients.usual.abort_multipart(&self.path, &self.id).await
    }
}
