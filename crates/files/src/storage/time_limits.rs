//! Time limits that fit a request: one lost answer must not cost as much time as a large upload may take.

use async_trait::async_trait;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use std::time::Duration;

/// How long a small request waits for its answer, and for each further piece of it.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// The size up to which a request is small.
const SMALL_BYTES: usize = 1 << 20;

/// Makes HTTP clients that give up a small request after [`SILENCE_MAX`]. Other requests have the limit of the options.
#[derive(Debug)]
pub(super) struct TimeLimits;

impl HttpConnector for TimeLimits {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let small = ReqwestConnector::default().connect(&options.clone().with_read_timeout(SILENCE_MAX))?;
        Ok(HttpClient::new(Clients { small, large: ReqwestConnector::default().connect(options)? }))
    }
}

#[derive(Debug)]
struct Clients {
    small: HttpClient,
    large: HttpClient,
}

#[async_trait]
impl HttpService for Clients {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // the store may move a whole object before it answers a copy, or the POST that completes an upload
        let is_copy = request.headers().keys().any(|name| name.as_str().ends_with("-copy-source"));
        let is_large = is_copy || request.method() == "POST" || request.body().content_length() > SMALL_BYTES;
        if is_large { &self.large } else { &self.small }.execute(request).await
    }
}
