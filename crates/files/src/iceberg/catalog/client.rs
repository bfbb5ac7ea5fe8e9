//! Requests to a REST catalog, with the table's headers and its way of logging in.

use crate::iceberg::options::{
    AUDIENCE, AUTH_TYPE, CA_CERTIFICATE, CREDENTIAL, HEADER, OAUTH_URI, PASSWORD, RESOURCE, SCOPE, SIGNING_NAME,
    SIGNING_REGION, SIGV4, TOKEN, USERNAME,
};
use crate::storage::block_on;
use crate::storage::stores::Stores;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use highwater_connector::certificates::Authorities;
use highwater_connector::retry::{Failure, is_transient};
use highwater_connector::{OptionSpec, Options, Secret};
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{Method, Request, StatusCode};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;
use url::{Url, form_urlencoded};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest `Retry-After` that is honoured.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(600);
/// The longest that one request waits for `Retry-After`. It then fails without being sent, so that the run can be stopped.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// Asks the catalog for credentials with each table.
const DELEGATION: HeaderName = HeaderName::from_static("x-iceberg-access-delegation");
/// Maximum number of characters of a server's message that an error repeats.
const MESSAGE_MAX: usize = 500;

/// See the module.
pub(super) struct Client {
    authorities: Authorities,
    headers: Vec<(HeaderName, Secret)>,
    login: Login,
    http: OnceLock<reqwest::Client>,
    /// The time before which the catalog has asked not to be called.
    retry_at: Mutex<Duration>,
}

enum Login {
    None,
    Basic {
        username: String,
        password: Secret,
    },
    Token(Secret),
    /// OAuth2's flow for client credentials. The token is kept with the time at which it is renewed.
    Credential {
        credential: Secret,
        url: String,
        /// The scope and other fields of the request for a token.
        parameters: Vec<(&'static str, String)>,
        token: Mutex<Option<(String, Duration)>>,
    },
    Signature {
        stores: Stores,
        service: String,
        region: String,
    },
}

/// A response whose status does not mean that the catalog is unavailable.
pub(super) struct Response {
    pub status: StatusCode,
    pub body: Bytes,
}

#[derive(Deserialize)]
struct TokenResponse {
    access_token: String,
    /// In seconds.
    expires_in: Option<u64>,
}

/// The value of `option`, which is the URL of a server, without a slash at its end.
pub(super) fn url_of(options: &Options, option: &OptionSpec) -> Result<String> {
    let url = Url::parse(options.required(option)?).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    match url.filter(|url| url.username().is_empty() && url.password().is_none()) {
        Some(url) => Ok(url.as_str().trim_end_matches('/').to_owned()),
        None => Err(options
            .wrong(option, "it is no URL of a web server, or has a password")
            .help("write it as in 'https://host:8181/api/catalog'")),
    }
}

impl Login {
    fn of(options: &Options, uri: &str, stores: &Stores) -> Result<Login> {
        let kind = options.if_given(&AUTH_TYPE, Options::choice)?;
        let signs = options.flag(&SIGV4)? || kind == Some("sigv4");
        let (found, login) =
            match (options.secret(&TOKEN), options.secret(&CREDENTIAL), options.secret(&PASSWORD), signs) {
                (None, None, None, false) => ("none", Login::None),
                (Some(token), None, None, false) => ("oauth2", Login::Token(token)),
                (None, Some(credential), None, false) => {
                    let url = if options.is_given(&OAUTH_URI) {
                        url_of(options, &OAUTH_URI)?
                    } else {
                        format!("{uri}/v1/oauth/tokens")
                    };
                    let parameter = |option: &OptionSpec| Some((option.name, options.text(option)?.to_owned()));
                    let parameters = [SCOPE, AUDIENCE, RESOURCE].iter().filter_map(parameter).collect();
                    ("oauth2", Login::Credential { credential, url, parameters, token: Mutex::default() })
                }
                (None, None, Some(password), false) => {
                    ("basic", Login::Basic { username: options.required(&USERNAME)?.to_owned(), password })
                }
                (None, None, None, true) => {
                    let word = |option: &OptionSpec| match options.required(option)? {
                        text if text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-') => Ok(text.to_owned()),
                        _ => Err(options.wrong(option, "it can have only letters, digits and '-'")),
                    };
                    let service = word(&SIGNING_NAME)?;
                    let region = word(&SIGNING_REGION)?;
                    ("sigv4", Login::Signature { stores: stores.clone(), service, region })
                }
                _ => {
                    return Err(Error::invalid("the options describe several ways to authenticate to the catalog").help(
                    "give only one of 'token', 'credential', 'rest.auth.basic.password' and 'rest.sigv4-enabled'",
                ));
                }
            };
        if kind.is_some_and(|kind| kind != found) {
            return Err(options.wrong(&AUTH_TYPE, format!("the other options are those of '{found}'")).help(
                "'oauth2' needs 'token' or 'credential', and 'basic' needs 'rest.auth.basic.username' and 'rest.auth.basic.password'",
            ));
        }
        Ok(login)
    }
}

impl Client {
    /// The client of the catalog at `uri`.
    pub fn new(options: &Options, uri: &str, stores: &Stores) -> Result<Client> {
        let mut headers =
            Vec::from_iter((!stores.has_credentials()).then(|| (DELEGATION, Secret::new("vended-credentials"))));
        for (name, value) in options.each(&HEADER) {
            let name = HeaderName::try_from(name)
                .map_err(|_| options.wrong(HEADER.of(name), "that is no name of a header"))?;
            headers.retain(|(other, _)| *other != name);
            headers.extend((!value.text.is_empty()).then(|| (name, Secret::new(&value.text))));
        }
        let login = Login::of(options, uri, stores)?;
        let authorities = Authorities::read(options, (&CA_CERTIFICATE).into());
        let token_url = if let Login::Credential { url, .. } = &login { url.as_str() } else { uri };
        authorities.check_urls([uri, token_url])?;
        Ok(Client { authorities, headers, login, http: OnceLock::new(), retry_at: Mutex::default() })
    }

    pub fn get(&self, url: &str, clock: &dyn Clock) -> Result<Response> {
        self.request(&Method::GET, url, None, clock)
    }

    pub fn delete(&self, url: &str, clock: &dyn Clock) -> Result<Response> {
        self.request(&Method::DELETE, url, None, clock)
    }

    /// Posts `body`. A `token` that the catalog has handed out takes the place of the login, unless it has expired.
    pub fn post(&self, url: &str, body: &Value, token: Option<&str>, clock: &dyn Clock) -> Result<Response> {
        if let Some(token) = token.filter(|_| !matches!(self.login, Login::Signature { .. })) {
            let mut request = self.new_request(Method::POST, url, "application/json", body.to_string())?;
            request.headers_mut().insert(AUTHORIZATION, secret_header(&format!("Bearer {token}"), "token")?);
            let response = self.send(request, clock)?;
            if !matches!(response.status.as_u16(), 401 | 419) {
                return Ok(response);
            }
        }
        self.request(&Method::POST, url, Some(body), clock)
    }

    fn request(&self, method: &Method, url: &str, body: Option<&Value>, clock: &dyn Clock) -> Result<Response> {
        let attempt = || {
            let mut request = self.new_request(
                method.clone(),
                url,
                "application/json",
                body.map(Value::to_string).unwrap_or_default(),
            )?;
            self.authorize(&mut request, clock)?;
            self.send(request, clock)
        };
        let response = attempt()?;
        // 419 is the catalogs' status for a token that has expired
        if let (401 | 419, Login::Credential { token, .. }) = (response.status.as_u16(), &self.login) {
            *token.lock().unwrap_or_else(PoisonError::into_inner) = None;
            return attempt();
        }
        Ok(response)
    }

    fn new_request(&self, method: Method, url: &str, content_type: &str, body: String) -> Result<Request<Bytes>> {
        let mut request = Request::builder().method(method).uri(url).header(CONTENT_TYPE, content_type);
        for (name, value) in &self.headers {
            request = request.header(name, secret_header(&value.reveal()?, name.as_str())?);
        }
        request.body(body.into()).map_err(|error| Error::invalid(format!("cannot make a request to {url}: {error}")))
    }

    fn authorize(&self, request: &mut Request<Bytes>, clock: &dyn Clock) -> Result<()> {
        let token = match &self.login {
            Login::None => return Ok(()),
            Login::Basic { username, password } => {
                let pair = BASE64_STANDARD.encode(format!("{username}:{}", password.reveal()?));
                request.headers_mut().insert(AUTHORIZATION, secret_header(&format!("Basic {pair}"), PASSWORD.name)?);
                return Ok(());
            }
            Login::Token(token) => token.reveal()?,
            Login::Credential { credential, url, parameters, token } => {
                let mut token = token.lock().unwrap_or_else(PoisonError::into_inner);
                match token.as_ref().filter(|(_, renewal)| clock.monotonic() < *renewal) {
                    Some((token, _)) => token.clone(),
                    None => token.insert(self.fetch_token(credential, url, parameters, clock)?).0.clone(),
                }
            }
            Login::Signature { stores, service, region } => {
                return stores.aws_identity()?.sign(request, service, region);
            }
        };
        request.headers_mut().insert(AUTHORIZATION, secret_header(&format!("Bearer {token}"), "token")?);
        Ok(())
    }

    fn fetch_token(
        &self,
        credential: &Secret,
        url: &str,
        parameters: &[(&str, String)],
        clock: &dyn Clock,
    ) -> Result<(String, Duration)> {
        let credential = credential.reveal()?;
        let (id, secret) =
            credential.split_once(':').map_or((None, credential.as_str()), |(id, secret)| (Some(id), secret));
        let mut form = BTreeMap::from([("grant_type", "client_credentials"), ("client_secret", secret)]);
        form.extend(parameters.iter().map(|(name, value)| (*name, value.as_str())));
        form.extend(id.map(|id| ("client_id", id)));
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish();
        let asked = clock.monotonic();
        let response =
            self.send(self.new_request(Method::POST, url, "application/x-www-form-urlencoded", body)?, clock)?;
        let parsed =
            serde_json::from_slice::<TokenResponse>(&response.body).ok().filter(|_| response.status.is_success());
        let refused = || {
            Error::invalid(format!("{url} gives no token: {}", response.describe()))
                .external()
                .help("check 'credential', 'scope' and 'oauth2-server-uri'")
        };
        let TokenResponse { access_token, expires_in } = parsed.ok_or_else(refused)?;
        let lifetime = expires_in.map_or(Duration::MAX, |seconds| Duration::from_secs(seconds) / 10 * 9);
        Ok((access_token, asked.saturating_add(lifetime)))
    }

    fn wait_for_retry(&self, clock: &dyn Clock) -> Result<()> {
        let left = self.retry_at.lock().unwrap_or_else(PoisonError::into_inner).saturating_sub(clock.monotonic());
        if !left.is_zero() {
            clock.sleep(left.min(WAIT_MAX));
        }
        if left > WAIT_MAX {
            return Err(Error::unavailable(
                "the catalog has asked for a pause with Retry-After, which is not over yet",
            ));
        }
        Ok(())
    }

    fn send(&self, request: Request<Bytes>, clock: &dyn Clock) -> Result<Response> {
        self.wait_for_retry(clock)?;
        let http = match self.http.get() {
            Some(http) => http,
            None => {
                // a redirect would take the headers elsewhere
                let builder = self.authorities.client()?.redirect(reqwest::redirect::Policy::none());
                let builder = builder.user_agent(concat!("highwater/", env!("CARGO_PKG_VERSION")));
                let built = builder.connect_timeout(CONNECT_TIMEOUT).timeout(REQUEST_TIMEOUT).build();
                built.map(|built| self.http.get_or_init(|| built)).map_err(|error| Error::invalid(error.to_string()))?
            }
        };
        let sent = block_on(async {
            let response = http.execute(request.try_into()?).await?;
            Ok((response.headers().clone(), Response { status: response.status(), body: response.bytes().await? }))
        })?;
        let (headers, response) = sent.map_err(|error| match self.authorities.failure(error) {
            Failure::Transient(reason, _) => Error::unavailable(reason),
            Failure::Permanent(error) => error,
        })?;
        if is_transient(response.status) {
            if let Failure::Transient(_, Some(pause)) = Failure::of_status(response.status, &headers, clock.wall()) {
                *self.retry_at.lock().unwrap_or_else(PoisonError::into_inner) =
                    clock.monotonic() + pause.min(RETRY_AFTER_MAX);
            }
            return Err(Error::unavailable(response.describe()));
        }
        Ok(response)
    }
}

impl Response {
    /// The status with the server's message, if it has one in the form of Iceberg, OAuth2 or AWS.
    pub fn describe(&self) -> String {
        let body: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        let places = [&body["error"]["message"], &body["error_description"], &body["error"], &body["message"]];
        match places.into_iter().find_map(Value::as_str) {
            Some(message) => {
                let plain = message.chars().take(MESSAGE_MAX).map(|c| if c.is_control() { ' ' } else { c });
                format!("{}: {}", self.status, String::from_iter(plain))
            }
            None => self.status.to_string(),
        }
    }
}

/// A header's value that is never shown. `name` is for the error.
fn secret_header(value: &str, name: &str) -> Result<HeaderValue> {
    let mut value = HeaderValue::try_from(value)
        .map_err(|_| Error::invalid(format!("the value of '{name}' has a character that a header cannot have")))?;
    value.set_sensitive(true);
    Ok(value)
}
