//! The parameters of the JDBC drivers for MySQL and MariaDB in a URL.

use crate::database::tls::Mode;
use highwater_core::error::{Error, Result};

/// Parameters that tune a driver itself, or choose what is fixed here: texts are in UTF-8, times in UTC, and the zero date is NULL.
const IGNORED: [&str; 34] = [
    "allowMultiQueries",
    "allowPublicKeyRetrieval",
    "autoReconnect",
    "cachePrepStmts",
    "characterEncoding",
    "characterSetResults",
    "connectTimeout",
    "connectionTimeZone",
    "defaultFetchSize",
    "failOverReadOnly",
    "forceConnectionTimeZoneToSession",
    "maxReconnects",
    "nullCatalogMeansCurrent",
    "permitMysqlScheme",
    "prepStmtCacheSize",
    "prepStmtCacheSqlLimit",
    "preserveInstants",
    "rewriteBatchedStatements",
    "serverTimezone",
    "socketTimeout",
    "tcpKeepAlive",
    "tinyInt1isBit",
    "transformedBitIsBoolean",
    "useAffectedRows",
    "useBulkStmts",
    "useCompression",
    "useCursorFetch",
    "useJDBCCompliantTimezoneShift",
    "useLegacyDatetimeCode",
    "useServerPrepStmts",
    "useTimezone",
    "useUnicode",
    "yearIsDateType",
    "zeroDateTimeBehavior",
];

/// The parameters of a URL that only the JDBC drivers know.
#[derive(Default)]
pub(super) struct JdbcParameters {
    pub(super) user: Option<String>,
    pub(super) password: Option<String>,
    use_ssl: Option<bool>,
    require_ssl: Option<bool>,
    /// Whether the server's certificate is checked.
    verify: Option<bool>,
}

impl JdbcParameters {
    /// Notes parameter `name`. False if it is none of the drivers'.
    pub(super) fn read(&mut self, name: &str, value: &str) -> Result<bool> {
        let flag = || match value.to_lowercase().as_str() {
            "true" | "yes" => Ok(true),
            "false" | "no" => Ok(false),
            _ => Err(Error::invalid(format!("parameter '{name}' is '{value}'")).help("write true or false")),
        };
        match name {
            "user" => self.user = Some(value.to_owned()),
            "password" => self.password = Some(value.to_owned()),
            "useSSL" | "useSsl" => self.use_ssl = Some(flag()?),
            "requireSSL" => self.require_ssl = Some(flag()?),
            "verifyServerCertificate" => self.verify = Some(flag()?),
            "trustServerCertificate" => self.verify = Some(!flag()?),
            _ => return Ok(IGNORED.iter().any(|ignored| ignored.eq_ignore_ascii_case(name))),
        }
        Ok(true)
    }

    /// The mode of a URL without `sslMode`. With `useSSL` MariaDB's driver checks the certificate, and MySQL's does not.
    pub(super) fn mode(&self, is_mariadb: bool) -> Option<Mode> {
        match (self.use_ssl, self.verify) {
            (Some(false), _) => Some(Mode::Disable),
            (Some(true), None | Some(true)) if is_mariadb => Some(Mode::VerifyFull),
            (_, Some(true)) => Some(Mode::VerifyCa),
            (Some(true), _) if is_mariadb => Some(Mode::Require),
            _ => self.require_ssl.filter(|required| *required).map(|_| Mode::Require),
        }
    }

    /// Refuses a parameter that asks for more than the `mode` which the others have led to.
    pub(super) fn expect_met(&self, mode: Mode) -> Result<()> {
        let demands = [
            (self.verify, Mode::VerifyCa, "the server's certificate to be verified"),
            (self.require_ssl, Mode::Require, "TLS to be required"),
            (self.use_ssl, Mode::Prefer, "TLS"),
        ];
        match demands.into_iter().find(|(flag, least, _)| *flag == Some(true) && mode < *least) {
            Some((.., demand)) => {
                Err(Error::invalid(format!("a parameter asks for {demand}, but another one overrides it"))
                    .help("say it with sslMode alone"))
            }
            None => Ok(()),
        }
    }
}

/// Parses `sslMode`, in the words of either driver.
pub(super) fn ssl_mode(value: &str) -> Result<Mode> {
    match value.to_uppercase().replace('-', "_").as_str() {
        "DISABLE" => Ok(Mode::Disable),
        "TRUST" => Ok(Mode::Require),
        "VERIFY_FULL" => Ok(Mode::VerifyFull),
        name => Mode::parse("ssl-mode", name, Mode::MYSQL),
    }
}
