//! Signature Version 4: in the headers of a request, or in a URL that serves as the token of a login.

use super::{AwsCredentials, Identity};
use bytes::Bytes;
use chrono::DateTime;
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use object_store::aws::AwsAuthorizer;
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::pkey::PKey;
use openssl::sha::sha256;
use openssl::sign::Signer;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// Time for which a service accepts a presigned URL.
const EXPIRY_SECONDS: u32 = 900;

impl Identity {
    /// Adds the headers that authorize `request` for `service` in `region`.
    pub fn sign(&self, request: &mut http::Request<Bytes>, service: &str, region: &str) -> Result<()> {
        let keys = self.keys()?.into();
        let mut signed = request.clone().map(Into::into);
        let outcome = AwsAuthorizer::new(&keys, service, region).try_authorize(&mut signed, None);
        outcome.map_err(|error| Error::invalid(format!("cannot sign a request: {error}")))?;
        *request.headers_mut() = signed.into_parts().0.headers;
        Ok(())
    }
}

/// The URL of `action` at `host`, without a scheme, and signed at the time `now` for the service and the region in `scope`.
pub fn presign(
    credentials: &AwsCredentials,
    host: &str,
    action: &[(&str, &str)],
    (service, region): (&str, &str),
    now: Micros,
) -> Result<String> {
    let time = DateTime::from_timestamp_micros(now).unwrap_or_default().format("%Y%m%dT%H%M%SZ").to_string();
    let scope = [&time[.."20260101".len()], region, service, "aws4_request"];
    let mut parameters: Vec<(&str, String)> = action.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
    parameters.extend([
        ("X-Amz-Algorithm", ALGORITHM.to_owned()),
        ("X-Amz-Credential", format!("{}/{}", credentials.access_key, scope.join("/"))),
        ("X-Amz-Date", time.clone()),
        ("X-Amz-Expires", EXPIRY_SECONDS.to_string()),
        ("X-Amz-SignedHeaders", "host".to_owned()),
    ]);
    parameters.extend(credentials.session_token.clone().map(|token| ("X-Amz-Security-Token", token)));
    let mut pairs: Vec<String> = parameters.iter().map(|(name, value)| format!("{name}={}", escape(value))).collect();
    // the URL has the order of Amazon's signer; what is signed is sorted
    let query = pairs.join("&");
    pairs.sort();

    let request = format!("GET\n/\n{}\nhost:{host}\n\nhost\n{}", pairs.join("&"), hex::encode(sha256(b"")));
    let text = format!("{ALGORITHM}\n{time}\n{}\n{}", scope.join("/"), hex::encode(sha256(request.as_bytes())));
    let secret = format!("AWS4{}", credentials.secret_key).into_bytes();
    let signature = scope.into_iter().chain([text.as_str()]).try_fold(secret, |key, part| hmac(&key, part));
    let signature = signature.map_err(|error| Error::invalid(format!("the token cannot be signed: {error}")))?;
    Ok(format!("{host}/?{query}&X-Amz-Signature={}", hex::encode(signature)))
}

fn hmac(key: &[u8], text: &str) -> Result<Vec<u8>, ErrorStack> {
    let key = PKey::hmac(key)?;
    Signer::new(MessageDigest::sha256(), &key)?.sign_oneshot_to_vec(text.as_bytes())
}

/// Percent-encodes all but the unreserved characters of RFC 3986.
fn escape(text: &str) -> String {
    let is_unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte);
    text.bytes()
        .map(|byte| if is_unreserved(byte) { char::from(byte).into() } else { format!("%{byte:02X}") })
        .collect()
}
