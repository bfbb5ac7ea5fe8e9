//! The headers that the options of a table add to its requests.

use highwater_connector::{OptionSpec, Options, Secret};
use highwater_core::error::{Error, Result};
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};

/// The headers that the client derives from the body.
const FRAMING: [&str; 2] = ["content-length", "transfer-encoding"];

/// A header whose value still has its references.
pub(super) type Header = (HeaderName, Secret);

/// The header of each option that matches `spec`, or an error if its name is invalid or `reserved`.
pub(super) fn read(options: &Options, spec: &OptionSpec, reserved: &[&str]) -> Vec<Result<Header>> {
    let is_free = |header: &HeaderName| !FRAMING.contains(&header.as_str()) && !reserved.contains(&header.as_str());
    let headers = options.each(spec).map(|(name, value)| match name.parse().ok().filter(is_free) {
        Some(header) => Ok((header, Secret::new(value.text.as_str()))),
        None => {
            Err(options.name_error(spec.of(name), Error::invalid(format!("'{name}' is no header that can be set"))))
        }
    });
    headers.collect()
}

/// Resolves the references in `headers`. A later header replaces an earlier one of the same name.
pub(super) fn resolve(headers: &[Header]) -> Result<HeaderMap> {
    let mut resolved = HeaderMap::new();
    for (name, value) in headers {
        let wrong = |_| Error::invalid(format!("the value of header '{name}' has a control character"));
        resolved.insert(name, HeaderValue::try_from(value.reveal()?).map_err(wrong)?);
    }
    Ok(resolved)
}
