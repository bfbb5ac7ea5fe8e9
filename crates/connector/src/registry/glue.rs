//! The requests of AWS Glue's schema registry. A version of a schema has a UUID, and no number; a subject is called a schema there.

use super::{REQUEST_TIMEOUT, RETRY, parse_guid, read_body};
use crate::aws::Identity;
use crate::certificates::Authorities;
use crate::retry::{Failure, is_transient};
use bytes::Bytes;
use highwater_core::error::{Error, Result};
use highwater_core::tasks::local_runtime;
use highwater_core::time::{Clock, SystemClock};
use highwater_format::schemas::{Guid, Language, RegisteredSchema};
use reqwest::{Url, redirect};
use serde_json::{Value, json};
use std::time::Duration;

/// Maximum time for Glue to check a new version against the earlier ones, and the pause between two looks at it.
const PENDING_TIMEOUT: Duration = Duration::from_secs(30);
const PENDING_PAUSE: Duration = Duration::from_millis(500);

/// The exceptions after which the same request may succeed.
const TRANSIENT: [&str; 4] =
    ["ThrottlingException", "InternalServiceException", "OperationTimeoutException", "ConcurrentModificationException"];

const NOT_FOUND: &str = "EntityNotFoundException";
const EXISTS: &str = "AlreadyExistsException";

/// One registry.
pub(super) struct Glue {
    pub(super) name: String,
    identity: Identity,
    url: Url,
    authorities: Authorities,
    clock: SystemClock,
}

/// A response, or the name of an exception that is a part of the protocol.
type Answer = Result<Value, &'static str>;

impl Glue {
    /// The registry `name`, at `url` if that is not AWS's own address.
    pub(super) fn new(name: &str, identity: Identity, url: Option<Url>, authorities: Authorities) -> Result<Self> {
        let own = || -> Result<Url> {
            let url = identity.endpoint("glue", identity.region())?;
            Url::parse(&url)
                .map_err(|error| Error::invalid(format!("the configured endpoint of Glue is not a URL: {error}")))
        };
        Ok(Glue {
            name: name.to_owned(),
            url: url.map_or_else(own, Ok)?,
            identity,
            authorities,
            clock: SystemClock::default(),
        })
    }

    pub(super) fn place(&self) -> String {
        format!("Glue's registry '{}' in {}", self.name, self.identity.region())
    }

    fn call(&self, action: &str, body: &Value) -> Result<Answer> {
        RETRY.run(&self.clock, || self.send(action, body)).map_err(|error| error.within(self.place()))
    }

    fn send(&self, action: &str, body: &Value) -> Result<Answer, Failure> {
        let request = http::Request::post(self.url.as_str())
            .header("content-type", "application/x-amz-json-1.1")
            .header("x-amz-target", format!("AWSGlue.{action}"))
            .body(Bytes::from(body.to_string()));
        let mut request = request.map_err(|error| Error::invalid(format!("cannot make a request: {error}")))?;
        self.identity.sign(&mut request, "glue", self.identity.region())?;
        let client = self.authorities.client()?.redirect(redirect::Policy::none()).timeout(REQUEST_TIMEOUT).build()?;
        let (status, body) = local_runtime()?.block_on(async {
            let mut response =
                client.execute(request.try_into()?).await.map_err(|error| self.authorities.failure(error))?;
            Ok::<_, Failure>((response.status(), read_body(&mut response).await?.unwrap_or_default()))
        })?;
        if status.is_success() {
            return Ok(Ok(body));
        }

        // the name may follow a namespace
        let exception = body["__type"].as_str().and_then(|name| name.rsplit('#').next()).unwrap_or_default();
        let words = body["Message"].as_str().or(body["message"].as_str()).unwrap_or_default();
        let reason = format!("{status}: {exception}: {}", String::from_iter(words.chars().take(500)));
        match exception {
            NOT_FOUND => Ok(Err(NOT_FOUND)),
            EXISTS => Ok(Err(EXISTS)),
            _ if is_transient(status) || TRANSIENT.contains(&exception) => Err(Failure::Transient(reason, None)),
            _ => {
                let help = format!("check 'aws.region', and that the identity may glue:{action}");
                Err(Error::invalid(reason).external().help(help).into())
            }
        }
    }

    /// Fails unless the identity may ask for schemas, or if the registry is known to be missing.
    pub(super) fn check_login(&self) -> Result<()> {
        self.fetch(Guid(0))?;
        // a run does not need the right to ask this
        match self.call("GetRegistry", &json!({ "RegistryId": { "RegistryName": self.name } })) {
            Ok(Err(NOT_FOUND)) => Err(self.missing()),
            _ => Ok(()),
        }
    }

    fn missing(&self) -> Error {
        Error::invalid(format!("{} does not exist", self.place()))
            .external()
            .help("create it, or correct 'schema.registry.glue'")
    }

    /// The version with this UUID, if there is one.
    pub(super) fn fetch(&self, guid: Guid) -> Result<Option<RegisteredSchema>> {
        let Ok(version) = self.call("GetSchemaVersion", &json!({ "SchemaVersionId": guid.to_string() }))? else {
            return Ok(None);
        };
        let language = match version["DataFormat"].as_str() {
            Some("AVRO") => Language::Avro,
            Some("PROTOBUF") => Language::Protobuf,
            Some("JSON") => Language::Json,
            _ => Language::Other,
        };
        let text = version["SchemaDefinition"]
            .as_str()
            .ok_or_else(|| Error::data("the registry's response has no schema text"))?;
        Ok(Some(RegisteredSchema::new(language, text.to_owned(), Vec::new())))
    }

    /// The UUID of the version of `subject` that has `age` newer ones.
    pub(super) fn guid_of_version(&self, subject: &str, age: usize) -> Result<Option<Guid>> {
        let get = |number: Value| {
            let schema = json!({ "RegistryName": self.name, "SchemaName": subject });
            let request = json!({ "SchemaId": schema, "SchemaVersionNumber": number });
            self.call("GetSchemaVersion", &request).map(Result::unwrap_or_default)
        };
        let mut version = get(json!({ "LatestVersion": true }))?;
        if age > 0 {
            let newest = version["VersionNumber"].as_u64().unwrap_or_default();
            let Some(number) = newest.checked_sub(age as u64).filter(|number| *number > 0) else { return Ok(None) };
            version = get(json!({ "VersionNumber": number }))?;
        }
        // A version that Glue has found incompatible has a number, too.
        Ok(version["SchemaVersionId"].as_str().and_then(parse_guid).filter(|_| version["Status"] == "AVAILABLE"))
    }

    /// The UUID of `schema` among the versions of `subject`. With `registers` a missing one is added.
    pub(super) fn guid_of(&self, subject: &str, schema: &RegisteredSchema, registers: bool) -> Result<Guid> {
        let request = json!({ "SchemaId": { "RegistryName": self.name, "SchemaName": subject }, "SchemaDefinition": schema.text });
        if let Ok(version) = self.call("GetSchemaByDefinition", &request)? {
            return self.when_available(version);
        }
        if !registers {
            return Err(Error::invalid(format!(
                "the table's schema is not registered under this name in {}",
                self.place()
            ))
            .external()
            .help("add 'schema.registry.auto-register' = 'true', or register the schema"));
        }
        if let Ok(version) = self.call("RegisterSchemaVersion", &request)? {
            return self.when_available(version);
        }

        let format = match schema.language {
            Language::Protobuf => "PROTOBUF",
            Language::Json => "JSON",
            Language::Avro | Language::Other => "AVRO",
        };
        // the compatibility is the default of Amazon's serializers
        let first = json!({
            "RegistryId": { "RegistryName": self.name }, "SchemaName": subject, "DataFormat": format, "Compatibility": "BACKWARD",
            "SchemaDefinition": schema.text,
        });
        let version = match self.call("CreateSchema", &first)? {
            // another worker was faster
            Err(EXISTS) => self.call("RegisterSchemaVersion", &request)?,
            created => created,
        };
        self.when_available(version.map_err(|_| self.missing())?)
    }

    /// The UUID of `version`, once Glue has found it compatible with the earlier ones.
    fn when_available(&self, mut version: Value) -> Result<Guid> {
        let id = version["SchemaVersionId"].as_str().unwrap_or_default().to_owned();
        let guid = parse_guid(&id).ok_or_else(|| Error::invalid("the registry returned no id for the schema"))?;
        let start = self.clock.monotonic();
        loop {
            match version["Status"].as_str().or(version["SchemaVersionStatus"].as_str()) {
                Some("AVAILABLE") => return Ok(guid),
                Some("FAILURE") => {
                    return Err(Error::invalid("the table's schema is incompatible with the earlier versions")
                        .help("change the columns to be compatible, or change the schema's compatibility mode"));
                }
                status if self.clock.monotonic() - start >= PENDING_TIMEOUT => {
                    return Err(Error::unavailable(format!(
                        "version {id} of the schema is {}",
                        status.unwrap_or("missing")
                    )));
                }
                _ => self.clock.sleep(PENDING_PAUSE),
            }
            version = self.call("GetSchemaVersion", &json!({ "SchemaVersionId": id }))?.unwrap_or_default();
        }
    }
}
