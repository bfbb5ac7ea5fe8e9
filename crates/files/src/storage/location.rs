//! Parses the URL of a table, in the schemes that Flink, Spark and Hadoop users write.

use super::Storage;
use super::clients::{ClientSettings, Service};
use highwater_connector::probe::Probe;
use highwater_connector::{OptionSpec, Options};
use highwater_core::error::{Error, Result};
use std::sync::{Arc, OnceLock};

/// True if `path` is the URL of something other than a local file.
pub fn is_url(path: &str) -> bool {
    let is_scheme = |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric());
    path.split_once("://").is_some_and(|(scheme, _)| is_scheme(scheme) && scheme != "file")
}

/// A path in a store, with the settings of its client. Making one sends no request and reads no secret.
#[derive(Clone)]
pub struct Location {
    /// The text before the key: `s3://bucket/`.
    pub origin: String,
    /// The path after `origin`, as it was written: `%` is no escape, and `?` begins no query.
    pub key: String,
    settings: ClientSettings,
    storage: Arc<OnceLock<Storage>>,
}

impl Location {
    /// Reads option `path`, a URL or a local path, and the options of its store.
    pub fn of(options: &Options, path: &OptionSpec) -> Result<Location> {
        let text = options.required(path)?;
        let (service, origin, key) = parse(text).map_err(|error| options.value_error(path, error))?;
        Ok(Location { origin, key, settings: ClientSettings::of(service, options)?, storage: Arc::default() })
    }

    /// The key as that of a directory: empty, or with a slash at its end.
    pub fn directory(&self) -> String {
        match self.key.trim_end_matches('/') {
            "" => String::new(),
            key => format!("{key}/"),
        }
    }

    /// Notes the address and the identity in `probe`.
    pub fn describe_in(&self, probe: &mut Probe) {
        probe.address = Some(format!("{}{}", self.origin, self.key));
        probe.identity = self.settings.identity();
    }

    /// The client, which the first call makes.
    pub fn connect(&self) -> Result<Storage> {
        if let Some(storage) = self.storage.get() {
            return Ok(storage.clone());
        }
        let storage = Storage::new(&self.settings, self.origin.clone())
            .map_err(|error| error.within(format!("\"{}{}\"", self.origin, self.key)))?;
        Ok(self.storage.get_or_init(|| storage).clone())
    }
}

/// A text that is equal for all spellings of a URL or a local path, with links resolved. None if it cannot be used.
pub fn canonical_url(text: &str) -> Option<String> {
    let (service, _, key) = parse(text).ok()?;
    let store = match service {
        Service::Local => "file://".to_owned(),
        Service::S3 { bucket } => format!("s3://{bucket}"),
        Service::Google { bucket } => format!("gs://{bucket}"),
        Service::Azure { container, host } => {
            format!("az://{container}@{}", host.unwrap_or_default().replace(".dfs.", ".blob."))
        }
        Service::Hdfs { url } => url.unwrap_or_else(|| "hdfs://".to_owned()),
    };
    Some(format!("{store}/{key}").trim_end_matches('/').to_owned())
}

/// True if `url` is inside `directory`, and does not leave it through a link or `..`.
pub fn is_inside(url: &str, directory: &str) -> bool {
    canonical_url(url).zip(canonical_url(directory)).is_some_and(|(url, directory)| url.starts_with(&(directory + "/")))
}

/// The store of a URL or a local path, its origin, and the key.
pub(super) fn parse(text: &str) -> Result<(Service, String, String)> {
    if is_url(text) { parse_url(text) } else { parse_local(text) }
}

fn parse_local(text: &str) -> Result<(Service, String, String)> {
    let path = text.strip_prefix("file://").or_else(|| text.strip_prefix("file:")).unwrap_or(text);
    highwater_core::access::check_file(path.as_ref())?;
    let path = highwater_core::access::resolve(path.as_ref()).map_err(|error| Error::invalid(error.to_string()))?;
    let path = path.to_str().ok_or_else(|| Error::invalid(format!("{path:?} is not UTF-8")))?;
    Ok((Service::Local, "/".into(), path.trim_start_matches('/').to_owned()))
}

fn parse_url(text: &str) -> Result<(Service, String, String)> {
    let (scheme, rest) = text.split_once("://").unwrap_or_default();
    let (authority, key) = rest.split_once('/').unwrap_or((rest, ""));
    let service = match scheme.to_ascii_lowercase().as_str() {
        "s3" | "s3a" | "s3n" | "s3p" => Service::S3 { bucket: checked_name(authority)? },
        "gs" | "gcs" => Service::Google { bucket: checked_name(authority)? },
        "az" | "azure" | "abfs" | "abfss" | "wasb" | "wasbs" => match authority.split_once('@') {
            Some((container, host)) => {
                Service::Azure { container: checked_name(container)?, host: Some(checked_name(host)?) }
            }
            None => Service::Azure { container: checked_name(authority)?, host: None },
        },
        scheme @ ("hdfs" | "viewfs") => {
            Service::Hdfs { url: (!authority.is_empty()).then(|| format!("{scheme}://{authority}")) }
        }
        _ => {
            let help =
                "URLs begin with s3://, gs://, az:// or hdfs://; for another store that speaks S3, set 's3.endpoint'";
            return Err(Error::invalid(format!("{scheme}:// is not supported")).help(help));
        }
    };
    if key.starts_with('/') || object_store::path::Path::parse(key).is_err() {
        return Err(Error::invalid("a name in the path is empty, '.' or '..', or has a control character"));
    }
    Ok((service, format!("{scheme}://{authority}/"), key.to_owned()))
}

/// Checks the name of a bucket or host. The error does not repeat it: old Hadoop URLs have a secret key there.
fn checked_name(name: &str) -> Result<String> {
    match !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-._$".contains(c)) {
        true => Ok(name.to_owned()),
        false => Err(Error::invalid("the URL does not begin with the name of a bucket")
            .help("write it as in 's3://bucket/directory/'; the endpoint and the keys are options of their own")),
    }
}
