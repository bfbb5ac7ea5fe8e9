//! Authorization of requests: other nodes present a certificate, clients a token. On loopback, the server's own account can stand for both.

use super::{Failure, Shared, failure};
use crate::api::connections::{FromOwner, PeerCertificate};
use crate::node::Server;
use crate::node::peers::HEARTBEAT_PATH;
use crate::tokens::{Principal, Role};
use axum::extract::{FromRequestParts, MatchedPath, Request, State};
use axum::http::header::{AUTHORIZATION, CONNECTION, WWW_AUTHENTICATE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use highwater_connector::passwords::{mask_free_form, mask_passwords, secret_part};
use highwater_core::error::Error;
use highwater_core::tls::is_valid_for;
use serde_json::Value;
use std::convert::Infallible;

/// Passes a request on if its sender is authorized. Handlers find the [`Principal`] among its extensions.
pub async fn authorize(State(server): Shared, mut request: Request, next: Next) -> Response {
    // the route and not the path, so that this cannot read a path in another way than the router
    let route = request.extensions().get::<MatchedPath>().map_or("", MatchedPath::as_str);
    let is_owner = request.extensions().get::<FromOwner>().is_some();
    let checked = match &server.network.tokens {
        _ if matches!(route, "/livez" | "/readyz") => Ok(None),
        None => Ok(None),
        _ if route.starts_with("/node/") => {
            check_node(&server, route, request.extensions().get(), is_owner).map(|()| None)
        }
        Some(tokens) => {
            let needed = role_for(request.method(), route);
            let token = token_in(request.headers());
            match token.as_deref().and_then(|token| tokens.find(token.trim())) {
                Some(principal) => check_role(principal, needed).map(Some),
                // The owner's HIGHWATER_TOKEN may be meant for another server.
                None if is_owner => Ok(None),
                None => Err(unauthorized(token.is_some(), server.network.admits_owner.then(|| tokens.advice(needed)))),
            }
        }
    };
    match checked {
        Ok(principal) => {
            if let Some(principal) = principal {
                request.extensions_mut().insert(principal);
            }
            next.run(request).await
        }
        // with the challenge a browser asks for the token as a password
        Err(refused) => {
            ([(WWW_AUTHENTICATE, "Basic realm=\"Highwater\""), (CONNECTION, "close")], refused).into_response()
        }
    }
}

/// Masks the passwords in definitions for a client that could not submit them again.
pub struct Masking {
    is_needed: bool,
}

impl Masking {
    pub fn apply(&self, text: &mut String) {
        if self.is_needed {
            *text = mask(text);
        }
    }

    /// Masks the value of a setting that was given apart from the definition.
    pub fn apply_to_setting(&self, name: &str, value: &mut String) {
        if self.is_needed && !secret_part(name, value).is_empty() {
            "******".clone_into(value);
        }
        self.apply(value);
    }

    /// Masks each string of a JSON text by itself, so that the text stays JSON.
    pub fn apply_to_json(&self, text: &mut String) {
        if self.is_needed {
            let mut value = serde_json::from_str(text).unwrap_or_default();
            mask_strings(&mut value);
            *text = format!("{value:#}");
        }
    }
}

fn mask(text: &str) -> String {
    mask_passwords(&mask_free_form(text))
}

fn mask_strings(value: &mut Value) {
    match value {
        Value::String(text) => *text = mask(text),
        Value::Array(values) => values.iter_mut().for_each(mask_strings),
        Value::Object(fields) => fields.values_mut().for_each(mask_strings),
        _ => {}
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Masking {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(Masking { is_needed: parts.extensions.get::<Principal>().is_some_and(|client| client.role < Role::Operate) })
    }
}

fn role_for(method: &Method, route: &str) -> Role {
    match route {
        "/api/v1/audit" | "/api/v1/nodes/{name}/drain" => Role::Admin,
        "/api/v1/pipelines/{name}/query" => Role::Read,
        "/api/v1/pipelines/{name}/file" => Role::Operate,
        _ if method.is_safe() => Role::Read,
        _ => Role::Operate,
    }
}

/// The authority may have signed for other services, too, so the certificate has to name a node. Not so for a heartbeat: it reveals
/// nothing, and is how a server learns that a node has joined. Without TLS, all nodes are on loopback and have one account.
fn check_node(
    server: &Server,
    route: &str,
    presented: Option<&PeerCertificate>,
    is_owner: bool,
) -> Result<(), Failure> {
    let is_node = |PeerCertificate(certificate): &PeerCertificate| {
        route == HEARTBEAT_PATH
            || server.state().nodes.values().any(|known| is_valid_for(certificate, known.node.advertised_host()))
    };
    let refusal = match &server.network.tls {
        Some(_) if !presented.is_some_and(is_node) => "this route needs the certificate of a node",
        None if !is_owner => "this route is for nodes that run under the server's own account",
        _ => return Ok(()),
    };
    Err(failure(&Error::invalid(refusal).help("use /api/v1"), StatusCode::FORBIDDEN))
}

/// The refusal of a client without a valid token. `creation` tells a client on this machine how to get one.
fn unauthorized(has_token: bool, creation: Option<String>) -> Failure {
    let message = if has_token { "the server does not know this token" } else { "the server needs a token" };
    let ways = "in HIGHWATER_TOKEN, as `Authorization: Bearer TOKEN`, or as the password in a browser";
    let help = match creation {
        Some(creation) => format!("{creation}; give it {ways}"),
        None => format!("give one {ways}"),
    };
    failure(&Error::invalid(message).help(help), StatusCode::UNAUTHORIZED)
}

fn check_role(principal: Principal, needed: Role) -> Result<Principal, Failure> {
    if principal.role < needed {
        let error = Error::invalid(format!("token '{}' has the role {}", principal.name, principal.role.text()));
        return Err(failure(
            &error.help(format!("this request needs the role {}", needed.text())),
            StatusCode::FORBIDDEN,
        ));
    }
    Ok(principal)
}

fn token_in(headers: &HeaderMap) -> Option<String> {
    let (scheme, value) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    match scheme.to_ascii_lowercase().as_str() {
        "bearer" => Some(value.to_owned()),
        "basic" => Some(String::from_utf8(BASE64_STANDARD.decode(value).ok()?).ok()?.split_once(':')?.1.to_owned()),
        _ => None,
    }
}
