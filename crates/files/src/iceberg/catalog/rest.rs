//! A catalog that speaks Iceberg's REST protocol. The server applies changes to the metadata, if their requirements hold.

use super::client::{Client, Response, url_of};
use super::{Catalog, Loaded, Service, TableName};
use crate::file::partition::unescape;
use crate::iceberg::metadata::{Change, MAIN, Metadata, NewTable, Properties};
use crate::iceberg::options::{LOCATION, PREFIX, URI, WAREHOUSE};
use crate::storage::stores::Stores;
use highwater_connector::Options;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Clock;
use hyper::StatusCode;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use url::form_urlencoded;

pub(super) struct RestCatalog {
    client: Client,
    uri: String,
    warehouse: Option<String>,
    prefix: Option<String>,
    service: Service,
    table: TableName,
    /// The directory of the table, if it is created.
    location: Option<String>,
    /// The token for commits that the catalog has handed out with the table.
    table_token: Mutex<Option<String>>,
    endpoints: OnceLock<Endpoints>,
}

/// The URLs of the catalog's routes, derived from its `/v1/config`.
struct Endpoints {
    namespaces: String,
    namespace: String,
    tables: String,
    table: String,
    /// The configuration, which may describe the store of all tables.
    properties: Properties,
}

#[derive(Deserialize)]
struct Configuration {
    #[serde(default)]
    defaults: Option<Properties>,
    #[serde(default)]
    overrides: Option<Properties>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct TableResponse {
    metadata: Metadata,
    config: Option<Properties>,
    storage_credentials: Option<Vec<StorageCredential>>,
}

#[derive(Deserialize)]
struct StorageCredential {
    prefix: String,
    config: Properties,
}

impl RestCatalog {
    pub fn new(options: &Options, table: &TableName, stores: &Stores) -> Result<Self> {
        let uri = url_of(options, &URI)?;
        Ok(RestCatalog {
            client: Client::new(options, &uri, stores)?,
            uri,
            warehouse: options.text(&WAREHOUSE).map(str::to_owned),
            prefix: options.text(&PREFIX).map(str::to_owned),
            service: Service::of(options),
            table: table.clone(),
            location: options.text(&LOCATION).map(str::to_owned),
            table_token: Mutex::default(),
            endpoints: OnceLock::new(),
        })
    }

    fn endpoints(&self, clock: &dyn Clock) -> Result<&Endpoints> {
        if let Some(endpoints) = self.endpoints.get() {
            return Ok(endpoints);
        }
        let query = self.warehouse.as_ref().map(|warehouse| format!("?warehouse={}", encoded(warehouse)));
        let response = self.client.get(&format!("{}/v1/config{}", self.uri, query.unwrap_or_default()), clock)?;
        let Configuration { defaults, overrides } = parse(&response, "to give its configuration").map_err(|error| {
            if error.advice().is_some() {
                error
            } else {
                error.help("check 'uri', which ends before /v1, and 'warehouse'")
            }
        })?;
        let uri = overrides
            .as_ref()
            .and_then(|overrides| overrides.get("uri"))
            .unwrap_or(&self.uri)
            .trim_end_matches('/')
            .to_owned();
        let mut properties = defaults.unwrap_or_default();
        properties.extend(self.prefix.clone().map(|prefix| (PREFIX.name.to_owned(), prefix)));
        properties.extend(overrides.unwrap_or_default());
        let prefix =
            properties.get("prefix").map(|prefix| prefix.trim_matches('/')).filter(|prefix| !prefix.is_empty());
        let separator =
            properties.get("namespace-separator").map_or("\u{1f}".to_owned(), |separator| unescape(separator));
        let namespaces =
            format!("{uri}/v1/{}namespaces", prefix.map(|prefix| format!("{prefix}/")).unwrap_or_default());
        let namespace = format!("{namespaces}/{}", encoded(&self.table.namespace.join(&separator)));
        let tables = format!("{namespace}/tables");
        let table = format!("{tables}/{}", encoded(&self.table.name));
        Ok(self.endpoints.get_or_init(|| Endpoints { namespaces, namespace, tables, table, properties }))
    }

    /// Changes the `request` for a new table as the catalog's `refusal` demands. Returns false if there is nothing left to change.
    fn adapt_creation(&self, request: &mut Value, refusal: &Response, namespace: &Response) -> Result<bool> {
        let reason = refusal.describe().to_lowercase();
        // Glue chooses no location.
        if reason.contains("location") && request["location"].is_null() {
            let namespace: Value = serde_json::from_slice(&namespace.body).unwrap_or_default();
            let Some(directory) = namespace["properties"]["location"].as_str() else {
                return Err(Error::invalid(format!("the catalog refuses to create the table: {}", refusal.describe()))
                    .help("give the database a location in the catalog, or the table the option 'location'"));
            };
            request["location"] = json!(format!("{}/{}", directory.trim_end_matches('/'), self.table.name));
            return Ok(true);
        }
        // Unity has no identifier fields. Deletes by position do not need them.
        let schema = request["schema"].as_object_mut().filter(|_| reason.contains("identifier"));
        Ok(schema.and_then(|schema| schema.remove("identifier-field-ids")).is_some())
    }

    fn create_namespace(&self, clock: &dyn Clock) -> Result<()> {
        for depth in 1..=self.table.namespace.len() {
            let body = json!({"namespace": self.table.namespace[..depth], "properties": {}});
            let response = self.client.post(&self.endpoints(clock)?.namespaces, &body, None, clock)?;
            // a parent may exist although it could not be created
            if depth == self.table.namespace.len() && response.status != StatusCode::CONFLICT {
                parse::<Value>(&response, "to create the namespace")?;
            }
        }
        Ok(())
    }
}

impl Catalog for RestCatalog {
    fn describe(&self) -> String {
        let mut text = self.uri.clone();
        text.extend(self.warehouse.as_ref().map(|warehouse| format!(", warehouse {warehouse}")));
        text.extend(self.prefix.as_ref().map(|prefix| format!(", prefix {prefix}")));
        text
    }

    fn load(&self, clock: &dyn Clock) -> Result<Option<Loaded>> {
        let endpoints = self.endpoints(clock)?;
        let response = self.client.get(&endpoints.table, clock)?;
        if response.status == StatusCode::NOT_FOUND {
            return check_origin(&response).map(|()| None);
        }
        let TableResponse { metadata, config, storage_credentials } = parse(&response, "to give the table")?;
        *self.table_token.lock().unwrap_or_else(PoisonError::into_inner) =
            config.as_ref().and_then(|config| config.get("token").cloned());
        let of_table = endpoints.properties.clone().into_iter().chain(config.unwrap_or_default()).collect();
        let by_prefix =
            storage_credentials.into_iter().flatten().map(|credential| (credential.prefix, credential.config));
        Ok(Some(Loaded {
            metadata: metadata.checked()?,
            vended: [(String::new(), of_table)].into_iter().chain(by_prefix).collect(),
        }))
    }

    fn create(&self, table: &NewTable, clock: &dyn Clock) -> Result<()> {
        let mut body = json!({"name": self.table.name, "schema": table.schema, "partition-spec": table.spec, "stage-create": false, "properties": table.properties});
        body["properties"]["format-version"] = json!(table.format_version.to_string());
        let endpoints = self.endpoints(clock)?;
        if let Some(location) = &self.location {
            body["location"] = json!(location);
        }
        // The namespace comes first, because SeaweedFS cannot create it any more after a table was requested in it.
        let namespace = self.client.get(&endpoints.namespace, clock)?;
        let has_namespace = if namespace.status.is_success() { Ok(()) } else { self.create_namespace(clock) };
        if has_namespace.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unavailable) {
            return has_namespace;
        }
        loop {
            let response = self.client.post(&endpoints.tables, &body, None, clock)?;
            check_origin(&response)?;
            match response.status {
                StatusCode::CONFLICT => return Ok(()),
                StatusCode::NOT_FOUND if has_namespace.is_err() => return has_namespace,
                StatusCode::BAD_REQUEST if self.adapt_creation(&mut body, &response, &namespace)? => {}
                _ => return parse::<Value>(&response, "to create the table").map(drop),
            }
        }
    }

    fn drop_table(&self, clock: &dyn Clock) -> Result<()> {
        // S3 Tables drops a table only together with its files.
        let url = format!("{}?purgeRequested={}", self.endpoints(clock)?.table, self.service == Service::S3Tables);
        let response = self.client.delete(&url, clock)?;
        if response.status.is_success() || response.status == StatusCode::NOT_FOUND {
            return check_origin(&response);
        }
        parse(&response, "to drop the table")
    }

    fn commit(&self, base: &Arc<Metadata>, change: &Change, clock: &dyn Clock) -> Result<Option<Arc<Metadata>>> {
        let mut body = request_for(base, change);
        body["identifier"] = json!({"namespace": self.table.namespace, "name": self.table.name});
        let token = self.table_token.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let response = self.client.post(&self.endpoints(clock)?.table, &body, token.as_deref(), clock)?;
        check_origin(&response)?;
        let is_lost_race = match response.status {
            StatusCode::CONFLICT => true,
            // the next load names a table that is gone
            StatusCode::NOT_FOUND => self.load(clock)?.is_none(),
            // a commit to another branch takes the sequence number, which no requirement can assert
            StatusCode::BAD_REQUEST => {
                self.load(clock)?.is_some_and(|now| now.metadata.last_sequence_number != base.last_sequence_number)
            }
            _ => false,
        };
        if is_lost_race {
            return Ok(None);
        }
        parse::<TableResponse>(&response, "a commit")?.metadata.checked().map(Some)
    }
}

/// The requirements and the updates for `change`.
fn request_for(base: &Metadata, change: &Change) -> Value {
    let is_at = |name: &str| json!({"type": "assert-ref-snapshot-id", "ref": name, "snapshot-id": base.refs.get(name).map(|reference| reference.snapshot_id)});
    let mut requirements = vec![json!({"type": "assert-table-uuid", "uuid": base.table_uuid})];
    let updates = match change {
        Change::AddSnapshot(snapshot, properties) => {
            requirements.push(is_at(MAIN));
            let mut branch = json!(base.main_at(snapshot.snapshot_id));
            branch["action"] = json!("set-snapshot-ref");
            branch["ref-name"] = json!(MAIN);
            let mut updates = vec![json!({"action": "add-snapshot", "snapshot": snapshot}), branch];
            updates
                .extend((!properties.is_empty()).then(|| json!({"action": "set-properties", "updates": properties})));
            updates
        }
        Change::Alter { schema, last_column_id, spec, properties } => {
            requirements.push(json!({"type": "assert-current-schema-id", "current-schema-id": base.current_schema_id}));
            requirements
                .push(json!({"type": "assert-last-assigned-field-id", "last-assigned-field-id": base.last_column_id}));
            let mut updates = vec![json!({"action": "set-properties", "updates": properties})];
            // -1 stands for the id that the catalog gives the added schema or spec
            if base.schema_with_id(schema.schema_id).is_none() {
                updates.push(json!({"action": "add-schema", "schema": schema, "last-column-id": last_column_id}));
                updates.push(json!({"action": "set-current-schema", "schema-id": -1}));
            } else if schema.schema_id != base.current_schema_id {
                updates.push(json!({"action": "set-current-schema", "schema-id": schema.schema_id}));
            }
            if spec.spec_id != base.default_spec_id {
                let last_id = base.last_partition_id();
                requirements.push(json!({"type": "assert-default-spec-id", "default-spec-id": base.default_spec_id}));
                requirements
                    .push(json!({"type": "assert-last-assigned-partition-id", "last-assigned-partition-id": last_id}));
                let is_new = base.spec(spec.spec_id).is_err();
                updates.extend(is_new.then(|| json!({"action": "add-spec", "spec": spec})));
                updates.push(json!({"action": "set-default-spec", "spec-id": if is_new { -1 } else { spec.spec_id }}));
            }
            updates
        }
        Change::Together(changes) => {
            let requests = Vec::from_iter(changes.iter().map(|change| request_for(base, change)));
            let all = |key| requests.iter().filter_map(move |request| request[key].as_array()).flatten().cloned();
            requirements.extend(all("requirements").filter(|requirement| requirement["type"] != "assert-table-uuid"));
            all("updates").collect()
        }
        Change::RemoveReferences(names) => {
            requirements.extend(names.iter().map(|name| is_at(name)));
            names.iter().map(|name| json!({"action": "remove-snapshot-ref", "ref-name": name})).collect()
        }
        Change::RemoveSnapshots(ids) => {
            requirements.extend(base.refs.keys().map(|name| is_at(name)));
            // servers before Iceberg 1.9 take one id in each update
            ids.iter().map(|id| json!({"action": "remove-snapshots", "snapshot-ids": [id]})).collect()
        }
    };
    json!({"requirements": requirements, "updates": updates})
}

/// Checks that a status 404 is the catalog's own. That of a proxy whose catalog is away must not pass for a dropped table.
fn check_origin(response: &Response) -> Result<()> {
    let is_explained = || serde_json::from_slice::<Value>(&response.body).is_ok_and(|body| body["error"].is_object());
    if response.status == StatusCode::NOT_FOUND && !is_explained() {
        return Err(Error::unavailable(format!("{}, without the catalog's explanation", response.describe())));
    }
    Ok(())
}

/// The body of a successful `response`. `request` completes "the catalog refuses".
fn parse<T: DeserializeOwned>(response: &Response, request: &str) -> Result<T> {
    if response.status.is_success() {
        return serde_json::from_slice(&response.body)
            .map_err(|error| Error::invalid(format!("the catalog's response cannot be read: {error}")).external());
    }
    let error = Error::invalid(format!("the catalog refuses {request}: {}", response.describe()));
    Err(match response.status.as_u16() {
        401 | 419 => error.external().help("check 'token' or 'credential', or for AWS 'rest.sigv4-enabled'"),
        404 => error.external(),
        403 => error.external().help("grant the right in the catalog; with 'header.X-Iceberg-Access-Delegation' = '' it is not asked for credentials"),
        _ => error,
    })
}

/// `text` as a part of a path or a query.
fn encoded(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>().replace('+', "%20")
}
