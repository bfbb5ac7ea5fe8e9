//! Keys that S3 allows and object_store does not: with an empty name as in `logs//a.json`, with `.` or `..`, with a control character.
//!
//! One such key would fail the whole listing. So listings pass through [`ListingEncoder`], which encodes these keys as valid paths, and
//! [`key_of`] decodes them. Those with `//` can then be read; the others are an error only for a table that matches them.

use super::time_limits::TimeLimits;
use async_trait::async_trait;
use object_store::ClientOptions;
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService};
use object_store::path::{Path, PathPart};
use url::form_urlencoded;

/// The beginning of an encoded key: a character of Unicode's private use area, and a word.
const ENCODED: &str = "\u{e000}encoded-";

/// The path of `key`; none if no request can address it.
pub(super) fn path_of(key: &str) -> Option<Path> {
    if key.starts_with('/') {
        return None;
    }
    // Unlike `parse`, `join` keeps an empty name.
    let mut names = key.strip_suffix('/').unwrap_or(key).split('/');
    names.try_fold(Path::default(), |path, name| Some(path.join(PathPart::parse(name).ok()?)))
}

/// The key of a `path` in a listing.
pub(super) fn key_of(path: &Path) -> String {
    match path.as_ref().strip_prefix(ENCODED) {
        Some(encoded) => form_urlencoded::parse(encoded.as_bytes()).map(|(key, _)| key).collect(),
        None => path.to_string(),
    }
}

/// Makes HTTP clients that encode the keys in listings of S3 and Google Cloud Storage.
#[derive(Debug)]
pub(super) struct ListingEncoder;

impl HttpConnector for ListingEncoder {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(EncodingClient(TimeLimits.connect(options)?)))
    }
}

#[derive(Debug)]
struct EncodingClient(HttpClient);

#[async_trait]
impl HttpService for EncodingClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_listing = request.uri().query().is_some_and(|query| query.split('&').any(|pair| pair == "list-type=2"));
        let response = self.0.execute(request).await?;
        if !is_listing || !response.status().is_success() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let listing = encode_keys(&String::from_utf8_lossy(&body.bytes().await?));
        Ok(HttpResponse::from_parts(head, listing.into()))
    }
}

fn encode_keys(listing: &str) -> String {
    let encode = |piece: &str| {
        let (escaped, rest) = piece.split_once("</Key>")?;
        let key = quick_xml::escape::unescape(escaped).ok()?;
        let is_odd = key.starts_with('/') || key.starts_with(ENCODED) || Path::parse(&key).is_err();
        is_odd.then(|| {
            format!("{ENCODED}{}</Key>{rest}", String::from_iter(form_urlencoded::byte_serialize(key.as_bytes())))
        })
    };
    let pieces = listing.split("<Key>").map(|piece| encode(piece).unwrap_or_else(|| piece.to_owned()));
    pieces.collect::<Vec<_>>().join("<Key>")
}
