//! Makes the client of a store from options and environment variables.
//!
//! The clients of buckets query the cloud's metadata service when they have no credentials. So each gets a complete set
//! or is not made, unless the table enables that service. They never read the environment themselves: a variable that
//! the access policy forbids counts as unset.

use super::customer_key::{self, CustomerKeyClients};
use super::keys::ListingEncoder;
use super::options::*;
use super::time_limits::TimeLimits;
use highwater_connector::certificates::parse_bundle;
use highwater_connector::cloud::{announce, check_instance_permission};
use highwater_connector::refusals::Refusal;
use highwater_connector::{OptionSpec, Options, Secret, aws, buckets, google};
use highwater_core::access;
use highwater_core::error::{Error, Result};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::{Certificate, ClientOptions, ObjectStore, RetryConfig};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The kind of a store, with the parts of the URL that its client needs.
#[derive(Clone)]
pub(super) enum Service {
    Local,
    S3 { bucket: String },
    Google { bucket: String },
    Azure { container: String, host: Option<String> },
    Hdfs { url: Option<String> },
}

/// A configuration key of a client, the option that sets it, and the variables that do otherwise.
struct Setting(&'static str, Option<&'static OptionSpec>, &'static [&'static str]);

/// Values by configuration key.
type Config = BTreeMap<&'static str, String>;

/// The settings of one cloud's client.
struct Cloud {
    general: &'static [Setting],
    credentials: &'static [Setting],
    /// The sets of `credentials` that are complete.
    logins: &'static [&'static [&'static str]],
    /// Settings for the metadata service.
    instance: &'static [Setting],
    hint: &'static str,
}

/// The settings of S3, without its credentials: [`aws::Identity`] finds those.
const S3: &[Setting] = &[
    Setting("endpoint", Some(&S3_ENDPOINT), &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]),
    Setting("region", Some(&S3_REGION), &["AWS_REGION", "AWS_DEFAULT_REGION"]),
    Setting("sse_kms_key_id", Some(&S3_SSE_KMS_KEY), &[]),
    Setting("sse_customer_key_base64", Some(&S3_SSE_CUSTOMER_KEY), &[]),
];

const S3_HELP: &str = "set 's3.access-key' and 's3.secret-key', or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or 's3.profile'; \
    or 'storage.credentials' = 'instance' or 'anonymous'";
const S3_HELP_ON_SERVER: &str = "set 's3.access-key' and 's3.secret-key'; or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or a profile in ~/.aws, \
    which the server must allow with `--env` or `--secrets`; or 'storage.credentials' = 'instance' or 'anonymous'";

const GOOGLE: Cloud = Cloud {
    general: &[Setting("base_url", Some(&GS_ENDPOINT), &["GOOGLE_BASE_URL"])],
    credentials: &[
        Setting("service_account_key", Some(&GS_KEY), &["GOOGLE_SERVICE_ACCOUNT_KEY"]),
        Setting("bearer_token", Some(&GS_TOKEN), &[]),
        Setting("service_account", None, &["GOOGLE_SERVICE_ACCOUNT"]),
        Setting("application_credentials", None, &["GOOGLE_APPLICATION_CREDENTIALS"]),
    ],
    logins: &[&["service_account_key"], &["service_account"], &["application_credentials"], &["bearer_token"]],
    instance: &[],
    hint: "set 'gs.service-account-key', or GOOGLE_APPLICATION_CREDENTIALS",
};

const AZURE: Cloud = Cloud {
    general: &[
        Setting("endpoint", Some(&AZURE_ENDPOINT), &["AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT"]),
        Setting("account_name", Some(&AZURE_ACCOUNT), &["AZURE_STORAGE_ACCOUNT_NAME", "AZURE_STORAGE_ACCOUNT"]),
    ],
    credentials: &[
        Setting("account_key", Some(&AZURE_KEY), &["AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_KEY"]),
        Setting("sas_token", Some(&AZURE_SAS), &["AZURE_STORAGE_SAS_TOKEN"]),
        Setting("client_id", None, &["AZURE_CLIENT_ID"]),
        Setting("tenant_id", None, &["AZURE_TENANT_ID"]),
        Setting("client_secret", None, &["AZURE_CLIENT_SECRET"]),
        Setting("federated_token_file", None, &["AZURE_FEDERATED_TOKEN_FILE"]),
        Setting("authority_host", None, &["AZURE_AUTHORITY_HOST"]),
    ],
    logins: &[
        &["account_key"],
        &["sas_token"],
        &["client_id", "tenant_id", "client_secret"],
        &["client_id", "tenant_id", "federated_token_file"],
    ],
    instance: &[
        Setting("msi_endpoint", None, &["IDENTITY_ENDPOINT"]),
        Setting("client_id", None, &["AZURE_CLIENT_ID"]),
    ],
    hint: "set 'azure.account-key' or 'azure.sas-token', or AZURE_STORAGE_ACCOUNT_KEY",
};

/// The options of a table for its store, with their references unresolved.
#[derive(Clone)]
pub(super) struct ClientSettings {
    service: Service,
    given: BTreeMap<String, Secret>,
}

impl ClientSettings {
    /// Reads the options of `service`. Those of other stores stay unread, so they are reported as without effect.
    pub fn of(service: Service, options: &Options) -> Result<ClientSettings> {
        let prefixes: &[&str] = match service {
            Service::Local => &[],
            Service::S3 { .. } => &["storage.", "s3."],
            Service::Google { .. } => &["storage.", "gs."],
            Service::Azure { .. } => &["storage.", "azure."],
            Service::Hdfs { .. } if cfg!(feature = "hdfs") => &["hdfs."],
            Service::Hdfs { .. } => return Err(hdfs_not_built()),
        };
        if let Service::S3 { .. } = service {
            check_encryption(options)?;
        }
        Ok(ClientSettings { service, given: given_options(options, prefixes) })
    }

    pub fn new(service: Service, given: BTreeMap<String, Secret>) -> ClientSettings {
        ClientSettings { service, given }
    }

    /// Makes the client. No request is sent.
    pub fn client(&self) -> Result<Arc<dyn ObjectStore>> {
        match &self.service {
            Service::Local => Ok(Arc::new(LocalFileSystem::new().with_fsync(true))),
            Service::S3 { bucket } => Ok(Arc::new(self.s3(bucket, self.http()?)?)),
            Service::Google { bucket } => self.google(bucket),
            Service::Azure { container, host } => self.azure(container, host.as_deref()),
            Service::Hdfs { url } => self.hdfs(url.as_deref()),
        }
    }

    /// The clients for multipart uploads; none unless the store is S3 with a customer-provided key (SSE-C).
    pub fn customer_key_clients(&self) -> Result<Option<CustomerKeyClients>> {
        let (Service::S3 { bucket }, Some(key)) = (&self.service, self.option(&S3_SSE_CUSTOMER_KEY)?) else {
            return Ok(None);
        };
        let usual = self.s3(bucket, self.http()?)?;
        let completing = self.s3(bucket, self.http()?.with_default_headers(customer_key::headers(&key)?))?;
        Ok(Some(CustomerKeyClients { usual, completing }))
    }

    fn s3(&self, bucket: &str, http: ClientOptions) -> Result<AmazonS3> {
        let mut config = self.general(S3)?;
        let mut builder = AmazonS3Builder::new().with_bucket_name(bucket).with_client_options(http);
        if self.is_anonymous()? {
            builder = builder.with_skip_signature(true);
        } else {
            let identity = self.aws_identity()?;
            if let Some(url) = identity.s3_endpoint_of_profile().filter(|_| !config.contains_key("endpoint")) {
                config.insert("endpoint", checked("endpoint", url)?);
            }
            builder = builder.with_region(identity.region()).with_credentials(buckets::for_s3(identity)?);
        }
        if self.option(&S3_PATH_STYLE)?.as_deref() == Some("false") {
            config.insert("virtual_hosted_style_request", "true".into());
            if let Some(endpoint) = config.get_mut("endpoint") {
                *endpoint = checked("endpoint", endpoint.replacen("://", &format!("://{bucket}."), 1))?;
            }
        }
        let encryption = match self.option(&S3_SSE_TYPE)?.as_deref() {
            Some("sse-s3") => Some("AES256"),
            Some("sse-kms") => Some("aws:kms"),
            Some("dsse-kms") => Some("aws:kms:dsse"),
            Some("sse-c") => Some("sse-c"),
            _ => None,
        };
        config.extend(encryption.map(|name| ("server_side_encryption", name.to_owned())));
        for (key, value) in config {
            builder = builder.with_config(key.parse().map_err(invalid)?, value);
        }
        builder.with_http_connector(ListingEncoder).with_retry(retry()).build().map_err(invalid)
    }

    /// The identity in AWS.
    pub fn aws_identity(&self) -> Result<aws::Identity> {
        let is_instance = self.is_instance()?;
        // a catalog may hand out keys to a table that has asked for others
        let key = |option: &OptionSpec| self.given.get(option.name).filter(|_| !is_instance).cloned();
        let choice = aws::Choice {
            is_instance,
            access_key: key(&S3_ACCESS_KEY),
            secret_key: key(&S3_SECRET_KEY),
            session_token: key(&S3_SESSION_TOKEN),
            profile: self.option(&S3_PROFILE)?,
            role: self.option(&S3_ROLE_ARN)?.map(|arn| aws::Role { arn, ..aws::Role::default() }),
            authorities: self.given.get(CA_CERTIFICATE.name).cloned(),
        };
        let help = if access::is_on_server() { S3_HELP_ON_SERVER } else { S3_HELP };
        aws::Identity::for_buckets(choice, self.general(S3)?.remove("region"), help)
    }

    fn google_identity(&self) -> Result<google::Identity> {
        let given = |option: &OptionSpec| self.given.get(option.name).cloned();
        Ok(google::Identity::new(given(&GS_KEY), self.is_instance()?, given(&CA_CERTIFICATE)))
    }

    /// The identity with which the store is reached, in words; none if it has none, or if it cannot be found.
    pub fn identity(&self) -> Option<String> {
        match &self.service {
            Service::Local => None,
            Service::Hdfs { .. } => self.option(&HDFS_USER).ok()?.map(|user| format!("user {user}")),
            _ if self.is_anonymous().ok()? => Some("anonymous".to_owned()),
            Service::S3 { .. } => Some(self.aws_identity().ok()?.keys().ok()?.name),
            Service::Google { .. } => Some(self.google_identity().ok()?.name()),
            Service::Azure { .. } => Some(buckets::azure_identity(&azure_builder(self.config(&AZURE).ok()?).ok()?)),
        }
    }

    fn google(&self, bucket: &str) -> Result<Arc<dyn ObjectStore>> {
        let mut builder = GoogleCloudStorageBuilder::new().with_bucket_name(bucket).with_client_options(self.http()?);
        // Bulk deletes use GCS's JSON API, but a proxy or an emulator may implement only the XML API.
        builder = builder.with_disable_bulk_delete(true);
        let identity = self.google_identity()?;
        let has_identity = !self.is_anonymous()? && !self.given.contains_key(GS_TOKEN.name);
        let mut config;
        if has_identity && identity.is_needed_by_buckets() {
            config = self.general(GOOGLE.general)?;
            builder = builder.with_credentials(buckets::for_google(identity));
        } else {
            config = self.config(&GOOGLE)?;
            if has_identity {
                announce("google", &identity.name());
            }
        }
        if config.contains_key("skip_signature") {
            // Without a token the client reads the credentials of gcloud in the home directory.
            config.insert("bearer_token", String::new());
        }
        for (key, value) in config {
            builder = builder.with_config(key.parse().map_err(invalid)?, value);
        }
        Ok(Arc::new(builder.with_http_connector(ListingEncoder).with_retry(retry()).build().map_err(invalid)?))
    }

    fn azure(&self, container: &str, host: Option<&str>) -> Result<Arc<dyn ObjectStore>> {
        let mut config = self.config(&AZURE)?;
        if let Some(host) = host {
            config.insert("account_name", host.split('.').next().unwrap_or(host).to_owned());
            if host.contains('.') {
                config.entry("endpoint").or_insert(format!("https://{}", host.replacen(".dfs.", ".blob.", 1)));
            }
        }
        if !config.contains_key("account_name") {
            return Err(Error::invalid("the storage account is not named").help("set 'azure.account-name'"));
        }
        let builder = azure_builder(config)?.with_container_name(container).with_client_options(self.http()?);
        if !self.is_anonymous()? {
            announce("azure", &buckets::azure_identity(&builder));
        }
        Ok(Arc::new(builder.with_http_connector(TimeLimits).with_retry(retry()).build().map_err(invalid)?))
    }

    #[cfg(feature = "hdfs")]
    fn hdfs(&self, url: Option<&str>) -> Result<Arc<dyn ObjectStore>> {
        // This client reads its variables itself, so a forbidden one cannot count as unset.
        let read = [
            "HADOOP_CONF_DIR",
            "HADOOP_HOME",
            "HADOOP_TOKEN_FILE_LOCATION",
            "HADOOP_USER_NAME",
            "HADOOP_PROXY_USER",
            "KRB5CCNAME",
        ];
        read.into_iter().filter(|name| std::env::var_os(name).is_some()).try_for_each(access::check_variable)?;
        // Hadoop's default of 15 attempts would hide a wrong address for minutes.
        let mut properties = BTreeMap::from([("dfs.client.failover.max.attempts", "4".to_owned())]);
        for (name, value) in &self.given {
            if let Some(name) = name.strip_prefix(HDFS_PROPERTIES.name.trim_end_matches('*')) {
                properties.insert(name, value.reveal()?);
            }
        }
        if properties.contains_key("hadoop.security.authentication") {
            // Kerberos finds the process's tickets even if this variable is unset.
            access::check_variable("KRB5CCNAME")?;
        }
        let mut builder = hdfs_native::ClientBuilder::new().with_config(properties).with_io_runtime(super::runtime()?);
        if let Some(url) = url {
            builder = builder.with_url(url);
        }
        if let Some(user) = self.option(&HDFS_USER)? {
            builder = builder.with_user(user);
        }
        let help = "write 'hdfs://host:port/path', or name a service that the files in HADOOP_CONF_DIR describe";
        let client = builder.build().map_err(|error| Error::invalid(describe(&error)).external().help(help))?;
        Ok(Arc::new(hdfs_native_object_store::HdfsObjectStore::new(client)))
    }

    #[cfg(not(feature = "hdfs"))]
    fn hdfs(&self, _url: Option<&str>) -> Result<Arc<dyn ObjectStore>> {
        Err(hdfs_not_built())
    }

    fn is_anonymous(&self) -> Result<bool> {
        Ok(self.option(&CREDENTIALS)?.as_deref() == Some("anonymous"))
    }

    fn is_instance(&self) -> Result<bool> {
        Ok(self.option(&CREDENTIALS)?.as_deref() == Some("instance"))
    }

    /// The values of `settings`, from options or else from variables.
    fn general(&self, settings: &[Setting]) -> Result<Config> {
        let mut config = variables(settings, is_allowed);
        config.extend(self.options(settings)?);
        all_checked(config)
    }

    fn config(&self, cloud: &Cloud) -> Result<Config> {
        let credentials = if self.is_anonymous()? {
            Config::from([("skip_signature", "true".into())])
        } else if self.is_instance()? {
            check_instance_permission()?;
            variables(cloud.instance, |_| true)
        } else {
            self.keys(cloud)?
        };
        Ok(self.general(cloud.general)?.into_iter().chain(all_checked(credentials)?).collect())
    }

    /// A complete set of credentials. Options and variables are not mixed: they may belong to different identities.
    fn keys(&self, cloud: &Cloud) -> Result<Config> {
        let mut keys = self.options(cloud.credentials)?;
        if keys.is_empty() {
            keys = variables(cloud.credentials, is_allowed);
        }
        if cloud.logins.iter().any(|login| login.iter().all(|key| keys.contains_key(key))) {
            return Ok(keys);
        }
        let hidden = cloud.credentials.iter().flat_map(|setting| setting.2).any(|name| !is_allowed(name));
        let server = if hidden { ", which the server must allow with `--env`" } else { "" };
        Err(Error::invalid(if keys.is_empty() { "there are no credentials" } else { "the credentials are incomplete" })
            .help(format!("{}{server}; or 'storage.credentials' = 'instance' or 'anonymous'", cloud.hint)))
    }

    fn http(&self) -> Result<ClientOptions> {
        // Only an endpoint that is written with http:// goes without TLS.
        let options = ClientOptions::new().with_allow_http(true).with_timeout(Duration::from_secs(120));
        let Some(pem) = self.option(&CA_CERTIFICATE)? else { return Ok(options) };
        let certificates = parse_bundle(&pem, CA_CERTIFICATE.name, Certificate::from_pem_bundle)?;
        Ok(certificates.into_iter().fold(options, ClientOptions::with_root_certificate))
    }

    fn options(&self, settings: &[Setting]) -> Result<Config> {
        let mut config = Config::new();
        for Setting(key, spec, _) in settings {
            let Some(spec) = spec else { continue };
            config.extend(self.option(spec)?.map(|value| (*key, value)));
        }
        Ok(config)
    }

    fn option(&self, spec: &OptionSpec) -> Result<Option<String>> {
        let value = self.given.get(spec.name).map(Secret::reveal).transpose();
        value.map_err(|error| error.about(format!("option '{}'", spec.name)))
    }
}

/// The values of those options of stores that begin with one of `prefixes`.
pub(super) fn given_options(options: &Options, prefixes: &[&str]) -> BTreeMap<String, Secret> {
    let mut given = BTreeMap::new();
    for spec in OPTIONS.iter().filter(|spec| prefixes.iter().any(|prefix| spec.name.starts_with(prefix))) {
        given.extend(
            options.each(spec).map(|(part, value)| (spec.of(part).name.into_owned(), Secret::new(&value.text))),
        );
    }
    given
}

/// Refuses a key that the kind of server-side encryption would ignore, and a missing one.
pub(super) fn check_encryption(options: &Options) -> Result<()> {
    let kind = options.choice(&S3_SSE_TYPE)?;
    if options.is_given(&S3_SSE_KMS_KEY) && !matches!(kind, "sse-kms" | "dsse-kms") {
        return Err(options.wrong(&S3_SSE_KMS_KEY, "it needs 's3.sse.type' = 'sse-kms' or 'dsse-kms'"));
    }
    match (kind == "sse-c", options.is_given(&S3_SSE_CUSTOMER_KEY)) {
        (true, false) => Err(options.wrong(&S3_SSE_TYPE, "'sse-c' needs a key").help("set 's3.sse.customer-key'")),
        (false, true) => Err(Error::invalid("option 's3.sse.customer-key' needs 's3.sse.type' = 'sse-c'")),
        _ => Ok(()),
    }
}

fn is_allowed(variable: &str) -> bool {
    access::check_variable(variable).is_ok()
}

fn variables(settings: &[Setting], allowed: fn(&str) -> bool) -> Config {
    let value = |name: &&str| std::env::var(name).ok().filter(|value| allowed(name) && !value.is_empty());
    settings.iter().filter_map(|Setting(key, _, names)| Some((*key, names.iter().find_map(value)?))).collect()
}

fn azure_builder(config: Config) -> Result<MicrosoftAzureBuilder> {
    let add = |builder: MicrosoftAzureBuilder, (key, value): (&str, String)| {
        Ok(builder.with_config(key.parse().map_err(invalid)?, value))
    };
    config.into_iter().try_fold(MicrosoftAzureBuilder::new(), add)
}

fn all_checked(config: Config) -> Result<Config> {
    config.into_iter().map(|(key, value)| Ok((key, checked(key, value)?))).collect()
}

/// Refuses a value that cannot be in a URL or a header, on which the clients panic.
fn checked(key: &str, value: String) -> Result<String> {
    let valid = match key {
        "endpoint" | "base_url" => {
            let url = url::Url::parse(&if value.contains("://") { value } else { format!("https://{value}") }).ok();
            let url = url.filter(|url| matches!(url.scheme(), "http" | "https") && url.password().is_none());
            let url = url.filter(|url| url.as_str().parse::<hyper::Uri>().is_ok());
            let wrong =
                || Error::invalid("the endpoint is no URL of a server").help("write it as in 'https://host:9000'");
            return url.map(|url| url.as_str().trim_end_matches('/').to_owned()).ok_or_else(wrong);
        }
        "region" | "account_name" => value.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c)),
        "service_account_key" => true,
        // 32 bytes are 43 characters and one of padding
        "sse_customer_key_base64"
            if value.strip_suffix('=').is_none_or(|key| key.len() != 43 || key.ends_with('=')) =>
        {
            return Err(Error::invalid("option 's3.sse.customer-key' is not a key of 256 bits in Base64")
                .help("make one with: openssl rand -base64 32"));
        }
        _ => !value.contains(char::is_control),
    };
    valid
        .then_some(value)
        .ok_or_else(|| Error::invalid(format!("the {} has an invalid character", key.replace('_', " "))))
}

/// Retries within one request. Sources and sinks wait out longer outages themselves, and report them.
fn retry() -> RetryConfig {
    RetryConfig { max_retries: 4, retry_timeout: Duration::from_secs(15), ..RetryConfig::default() }
}

fn invalid(error: object_store::Error) -> Error {
    Error::invalid(error.to_string()).external()
}

fn hdfs_not_built() -> Error {
    Error::invalid("this build of Highwater has no client for HDFS").help("build it with the cargo feature 'hdfs'")
}

/// The text of a client's error. The HDFS client leaves the reason out of its own.
pub(super) fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    #[cfg(feature = "hdfs")]
    match error.downcast_ref() {
        Some(hdfs_native::HdfsError::RPCError(class, trace) | hdfs_native::HdfsError::FatalRPCError(class, trace)) => {
            return format!("{class}: {}", trace.lines().next().unwrap_or_default());
        }
        Some(hdfs_native::HdfsError::IOError(_)) | None => {}
        Some(other) => return format!("{other:?}"),
    }
    error.to_string()
}

/// The refusal that `error` stands for, if it is an exception of HDFS.
pub(super) fn hdfs_refusal(error: &(dyn std::error::Error + 'static)) -> Option<Refusal> {
    let text = describe(error);
    let (class, _) = text.strip_prefix("org.apache.hadoop.")?.split_once(':')?;
    match class {
        "security.AccessControlException" => Some(Refusal::Denied),
        "fs.ParentNotDirectoryException" => Some(Refusal::BadName),
        _ => None,
    }
}
