//! Protects the server against cross-site request forgery and DNS rebinding.
//!
//! A page of another origin can send requests to loopback, but cannot read the responses, as the server allows no
//! origin (CORS). So requests without a preflight only have to be harmless: a request that writes must be
//! `application/json`, which needs a preflight. A site may also point its own name at loopback (DNS rebinding); then
//! page and server have the same origin, but `Host` has the wrong name.

use crate::child::host;
use crate::http::{Failure, failure};
use crate::node::Server;
use axum::extract::{Request, State};
use axum::http::header::{CONTENT_TYPE, HOST, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use highwater_core::error::Error;
use std::net::IpAddr;
use std::sync::Arc;

/// Passes a request on if it is addressed to this server, and cannot be a cross-site request.
pub async fn guard(State(server): State<Arc<Server>>, request: Request, next: Next) -> Response {
    let (network, me) = (&server.network, server.me().node);
    // under TLS the browser checks the name; and no site can make an IP address its own
    let is_alias = |name: &str| {
        network.tls.is_some()
            || name.eq_ignore_ascii_case(me.advertised_host())
            || !network.listen.is_loopback() && name.parse::<IpAddr>().is_ok()
    };
    match check(request.method(), request.headers(), is_alias) {
        // definitions and output are text, whatever they look like to a browser
        Ok(()) => ([(X_CONTENT_TYPE_OPTIONS, "nosniff")], next.run(request).await).into_response(),
        Err(refused) => refused.into_response(),
    }
}

fn check(method: &Method, headers: &HeaderMap, is_alias: impl Fn(&str) -> bool) -> Result<(), Failure> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if !is_own(text(HOST)) && !is_alias(without_port(text(HOST))) {
        let error = Error::invalid(format!("'{}' is not a name of this server", text(HOST)));
        return Err(failure(
            &error.help("use localhost, or the address that the server advertises"),
            StatusCode::MISDIRECTED_REQUEST,
        ));
    }
    let kind = text(CONTENT_TYPE).split(';').next().unwrap_or_default().trim();
    // a PUT always needs a preflight
    let is_upload = *method == Method::PUT && kind.eq_ignore_ascii_case("application/octet-stream");
    if !is_upload
        && matches!(*method, Method::POST | Method::PUT | Method::PATCH)
        && !kind.eq_ignore_ascii_case("application/json")
    {
        let error = Error::invalid(format!("a request that changes something must be JSON, not '{kind}'"));
        return Err(failure(&error.help("send Content-Type: application/json"), StatusCode::UNSUPPORTED_MEDIA_TYPE));
    }
    Ok(())
}

/// True if `authority`, a name with or without a port, means this machine and cannot be rebound to another host.
fn is_own(authority: &str) -> bool {
    let name = without_port(authority);
    let loopback = name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    loopback || name.eq_ignore_ascii_case("localhost") || !name.is_empty() && name.eq_ignore_ascii_case(&host())
}

fn without_port(authority: &str) -> &str {
    match authority.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, _)) => address,
        None => authority.rsplit_once(':').map_or(authority, |(name, _)| name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_host_names_are_accepted() {
        for own in ["127.0.0.1:7420", "127.0.0.1", "localhost:80", "LOCALHOST", "[::1]:7420", "127.8.8.8:1"] {
            assert!(is_own(own), "{own}");
        }
        for other in
            ["", ":7420", "example.com", "example.com:7420", "localhost.example.com", "10.0.0.1:7420", "[::2]:1"]
        {
            assert!(!is_own(other), "{other}");
        }
    }

    #[test]
    fn cross_site_requests_cannot_write() {
        let sent = |method: Method, kind: &str| {
            let headers = [(HOST, "localhost:7420"), (CONTENT_TYPE, kind)];
            let headers = headers.into_iter().map(|(name, value)| (name, value.parse().unwrap()));
            check(&method, &headers.collect(), |_| false).is_ok()
        };
        for kind in ["", "text/plain", "application/x-www-form-urlencoded", "multipart/form-data; boundary=x"] {
            assert!(!sent(Method::POST, kind) && !sent(Method::PUT, kind), "{kind}");
            assert!(sent(Method::GET, kind));
        }
        assert!(sent(Method::POST, "application/json; charset=utf-8"));
    }
}
