//! Iceberg's reference catalog with Iceberg's own library as reader and writer, and a proxy in front of it.
//!
//! A test that uses them is `#[ignore = "needs Iceberg"]`.

use axum::http::{HeaderMap, Method, StatusCode, Uri};
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, OnceLock};

/// The URL of the catalog that all tests of this process share.
pub fn catalog() -> &'static str {
    // the script ends when its standard input is closed
    static SERVER: OnceLock<(String, Child)> = OnceLock::new();
    let (url, _) = SERVER.get_or_init(|| {
        let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tools/stores/store.sh"));
        let mut script = command.arg("iceberg").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let line = BufReader::new(script.stdout.take().unwrap()).lines().next();
        (line.expect("`tools/stores/store.sh iceberg` does not start").unwrap(), script)
    });
    url
}

fn client() -> reqwest::blocking::Client {
    reqwest::blocking::Client::builder().no_proxy().timeout(None).build().unwrap()
}

/// The lines that an action of tools/stores/iceberg/Catalog.java prints, or its exception.
pub fn try_java(action: &str, table: &str, more: &[(&str, &str)]) -> Result<Vec<String>, String> {
    let response =
        client().get(format!("{}/java/{action}", catalog())).query(&[("table", table)]).query(more).send().unwrap();
    let (is_success, text) = (response.status().is_success(), response.text().unwrap());
    if is_success { Ok(text.lines().map(Into::into).collect()) } else { Err(text) }
}

#[track_caller]
pub fn java(action: &str, table: &str, more: &[(&str, &str)]) -> Vec<String> {
    try_java(action, table, more).unwrap_or_else(|error| panic!("{action} {table}: {error}"))
}

/// A request to the proxy.
pub struct Request {
    pub method: Method,
    pub path: String,
    pub headers: HeaderMap,
    pub body: String,
}

impl Request {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    pub fn adds_snapshot(&self) -> bool {
        self.body.contains("add-snapshot")
    }

    /// The status and the body with which the real catalog answers.
    pub fn forward(&self) -> (u16, String) {
        let request = client().request(self.method.clone(), format!("{}{}", catalog(), self.path));
        let response = request.header("content-type", "application/json").body(self.body.clone()).send().unwrap();
        (response.status().as_u16(), response.text().unwrap())
    }
}

/// Starts a server that lives until the test program ends, and returns its URL. Its status 429 asks for a pause of 20 seconds.
pub fn proxy(answer: impl Fn(Request) -> (u16, String) + Send + Sync + 'static) -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (url, answer) = (format!("http://{}", listener.local_addr().unwrap()), Arc::new(answer));
    let handler = move |method: Method, uri: Uri, headers: HeaderMap, body: String| {
        let (answer, request) = (Arc::clone(&answer), Request { method, path: uri.to_string(), headers, body });
        async move {
            let (status, body) = tokio::task::spawn_blocking(move || answer(request)).await.unwrap();
            (StatusCode::from_u16(status).unwrap(), (status == 429).then_some([("retry-after", "20")]), body)
        }
    };
    listener.set_nonblocking(true).unwrap();
    std::thread::spawn(move || {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            axum::serve(listener, axum::Router::new().fallback(handler)).await.unwrap();
        });
    });
    url
}
