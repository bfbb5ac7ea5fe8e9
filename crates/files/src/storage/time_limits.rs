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
        connect(options, SILENCE_MAX)
    }
}

fn connect(options: &ClientOptions, silence_max: Duration) -> object_store::Result<HttpClient> {
    let small = ReqwestConnector::default().connect(&options.clone().with_read_timeout(silence_max))?;
    Ok(HttpClient::new(Clients { small, large: ReqwestConnector::default().connect(options)? }))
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

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::client::{HttpErrorKind, HttpRequestBody};
    use std::net::TcpListener;

    #[test]
    fn only_a_small_request_is_given_up_early() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let runtime = highwater_core::tasks::local_runtime().unwrap();
        let options = ClientOptions::new().with_allow_http(true).with_timeout(Duration::from_secs(3600));
        let client = connect(&options, Duration::from_millis(20)).unwrap();
        let send = |bytes: usize, wait: Duration| {
            let mut request = HttpRequest::new(HttpRequestBody::from(vec![0; bytes]));
            *request.uri_mut() = format!("http://{}/", silent.local_addr().unwrap()).parse().unwrap();
            runtime.block_on(async { tokio::time::timeout(wait, client.execute(request)).await })
        };
        assert_eq!(send(1, Duration::from_secs(60)).unwrap().unwrap_err().kind(), HttpErrorKind::Timeout);
        assert!(send(SMALL_BYTES + 1, Duration::from_millis(300)).is_err());
    }
}
