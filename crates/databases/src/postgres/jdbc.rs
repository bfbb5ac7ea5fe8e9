//! Translates the parameters of a JDBC URL to those of libpq.

use highwater_core::error::{Error, Result};

/// Parameters that tune the JDBC driver itself, or ask for what always holds.
const IGNORED: [&str; 17] = [
    "allowEncodingChanges",
    "assumeMinServerVersion",
    "autosave",
    "binaryTransfer",
    "charSet",
    "characterEncoding",
    "connectTimeout",
    "defaultRowFetchSize",
    "loginTimeout",
    "preferQueryMode",
    "prepareThreshold",
    "preparedStatementCacheQueries",
    "reWriteBatchedInserts",
    "socketTimeout",
    "stringtype",
    "tcpKeepAlive",
    "useUnicode",
];

/// The parameters of a URL that only the JDBC driver knows.
#[derive(Default)]
pub(super) struct JdbcParameters {
    pub(super) application_name: Option<String>,
    /// As the server's setting `search_path` takes it.
    pub(super) search_path: Option<String>,
    pub(super) target_session_attrs: Option<&'static str>,
    ssl: bool,
    trusts_all: bool,
}

impl JdbcParameters {
    /// Notes parameter `name`. False if it is none of the driver's own.
    pub(super) fn read(&mut self, name: &str, value: &str) -> Result<bool> {
        let unsupported = |advice| Err(Error::invalid(format!("{name}={value} is not supported")).help(advice));
        match (name, value) {
            ("ApplicationName", _) => self.application_name = Some(value.to_owned()),
            ("currentSchema", _) => self.search_path = Some(value.to_owned()),
            ("ssl", "" | "true") => self.ssl = true,
            ("ssl", "false") | ("targetServerType", "any") => {}
            ("ssl", _) => return unsupported("write ssl=true, or an sslmode"),
            ("sslfactory", "org.postgresql.ssl.NonValidatingFactory") => self.trusts_all = true,
            ("sslfactory", _) => return unsupported("name the authorities by sslrootcert"),
            ("targetServerType", "primary" | "master") => self.target_session_attrs = Some("read-write"),
            ("targetServerType", "secondary" | "slave") => self.target_session_attrs = Some("read-only"),
            ("targetServerType", _) => return unsupported("it is one of any, primary, secondary"),
            _ => return Ok(IGNORED.contains(&name)),
        }
        Ok(true)
    }

    /// True if the URL has `ssl=true`.
    pub(super) fn asks_for_tls(&self) -> bool {
        self.ssl
    }

    /// The `sslmode` of a URL that has none.
    pub(super) fn sslmode(&self) -> Option<&'static str> {
        self.ssl.then_some(if self.trusts_all { "require" } else { "verify-full" })
    }
}
