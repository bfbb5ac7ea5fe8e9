//! Hosted catalogs whose rules must be known in advance, because breaking them gives no error.

use crate::iceberg::options::{PREFIX, SIGNING_NAME, URI, WAREHOUSE};
use highwater_connector::{OptionSpec, Options};

/// The product behind a catalog.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Service {
    /// Amazon S3 Tables, directly or through Glue. It removes snapshots and files itself, but stops doing so for a table that has a
    /// property `history.expire.*`. Clients may neither list nor delete objects.
    S3Tables,
    /// Unity Catalog, whose readers do not apply the delete files of format version 2.
    Unity,
    Other,
}

impl Service {
    pub fn of(options: &Options) -> Service {
        // A copy, so that the options do not count as used.
        let options = Options::new(options.all().map(|(name, option)| (name.to_owned(), option.clone())));
        let has = |option: &OptionSpec, part: &str| options.text(option).is_some_and(|text| text.contains(part));
        if has(&SIGNING_NAME, "s3tables") || has(&WAREHOUSE, "s3tablescatalog") || has(&PREFIX, "s3tablescatalog") {
            Service::S3Tables
        } else if has(&URI, "/unity-catalog/") {
            Service::Unity
        } else {
            Service::Other
        }
    }
}
