//! The stores of a table whose files a catalog names by URL, with the credentials that the catalog hands out.

use super::clients::{ClientSettings, Service, check_encryption, given_options};
use super::options::*;
use super::{Storage, location};
use highwater_connector::aws;
use highwater_connector::{OptionSpec, Options, Secret};
use highwater_core::error::Result;
use std::collections::{BTreeMap, HashMap};

/// The properties by which Iceberg's catalogs describe a store, and the options that they stand for. A name may go on with a dot and an
/// account.
const SETTINGS: &[(&str, &OptionSpec)] = &[
    ("s3.endpoint", &S3_ENDPOINT),
    ("s3.region", &S3_REGION),
    ("client.region", &S3_REGION),
    ("s3.path-style-access", &S3_PATH_STYLE),
    ("gcs.service.host", &GS_ENDPOINT),
];

/// As [`SETTINGS`], for credentials.
const KEYS: &[(&str, &OptionSpec)] = &[
    ("s3.access-key-id", &S3_ACCESS_KEY),
    ("s3.secret-access-key", &S3_SECRET_KEY),
    ("s3.session-token", &S3_SESSION_TOKEN),
    ("gcs.oauth2.token", &GS_TOKEN),
    ("adls.sas-token", &AZURE_SAS),
];

/// Properties of a store, by the beginning of the URLs that they are for. Those of a longer beginning count more.
pub type Vended = BTreeMap<String, BTreeMap<String, String>>;

/// The clients of all stores that a table has needed.
#[derive(Clone)]
pub struct Stores {
    given: BTreeMap<String, Secret>,
    vended: Vended,
    /// By origin, and by the number of the last of `vended` that applies.
    clients: HashMap<(String, Option<usize>), Storage>,
}

impl Stores {
    /// Reads the options of all kinds of stores.
    pub fn of(options: &Options) -> Result<Stores> {
        check_encryption(options)?;
        Ok(Stores { given: given_options(options, &[""]), vended: Vended::new(), clients: HashMap::new() })
    }

    /// True if the table's options have credentials, so that those of a catalog are not used.
    pub fn has_credentials(&self) -> bool {
        [&CREDENTIALS, &S3_ACCESS_KEY, &S3_PROFILE, &S3_ROLE_ARN, &GS_KEY, &AZURE_KEY, &AZURE_SAS]
            .iter()
            .any(|spec| self.given.contains_key(spec.name))
    }

    /// True if credentials of the catalog are in use. They may expire.
    pub fn has_vended_credentials(&self) -> bool {
        !self.has_credentials() && self.vended.values().any(|properties| translate(properties, KEYS).next().is_some())
    }

    /// Replaces the properties of the catalog.
    pub fn set_vended(&mut self, vended: Vended) {
        if vended != self.vended {
            self.vended = vended;
            self.clients.clear();
        }
    }

    /// The client for `url`, and the key in its store.
    pub fn resolve(&mut self, url: &str) -> Result<(Storage, String)> {
        let place = || format!("\"{url}\"");
        let (service, origin, key) = location::parse(url).map_err(|error| error.within(place()))?;
        let applying = self.vended.iter().enumerate().filter(|(_, (prefix, _))| url.starts_with(*prefix));
        let id = (origin.clone(), applying.clone().map(|(number, _)| number).next_back());
        if let Some(client) = self.clients.get(&id) {
            return Ok((client.clone(), key));
        }
        let mut settings = BTreeMap::new();
        for (_, (_, properties)) in applying {
            settings.extend(translate(properties, SETTINGS));
            settings.extend(translate(properties, KEYS).filter(|_| !self.has_credentials()));
        }
        settings.extend(self.given.clone());
        let client =
            Storage::new(&ClientSettings::new(service, settings), origin).map_err(|error| error.within(place()))?;
        self.clients.insert(id, client.clone());
        Ok((client, key))
    }

    /// The identity for the store of `url` in words, if that is the URL of a store.
    pub fn identity_at(&self, url: &str) -> Option<String> {
        ClientSettings::new(super::location::parse(url).ok()?.0, self.given.clone()).identity()
    }

    /// The identity in AWS that the table's options or the process give.
    pub fn aws_identity(&self) -> Result<aws::Identity> {
        ClientSettings::new(Service::Local, self.given.clone()).aws_identity()
    }
}

/// The options that `properties` stand for, by `names`. A catalog's value is never a reference to a variable or a file.
fn translate(
    properties: &BTreeMap<String, String>,
    names: &[(&str, &OptionSpec)],
) -> impl Iterator<Item = (String, Secret)> {
    properties.iter().filter_map(move |(property, value)| {
        let matches =
            |name: &str| property.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'));
        let (_, option) = names.iter().find(|(name, _)| matches(name))?;
        Some((option.name.to_owned(), Secret::new(value.replace("${", "$${"))))
    })
}
