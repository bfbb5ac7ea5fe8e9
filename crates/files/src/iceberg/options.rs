//! The options of the connector, under the names that they have in Flink and in Iceberg's own libraries.

use crate::file::sink::{OPEN_MAX, ROLLING_BYTES};
use crate::lake::evolution::{AUTO_CREATE, RENAMED_FROM};
use crate::lake::sink::{ROLLING_INTERVAL, SHUFFLE, UPSERT};
use crate::storage;
use highwater_connector::formats::{PARQUET_COMPRESSION, PARQUET_GROUP_BYTES};
use highwater_connector::options::joined;
use highwater_connector::{OptionSpec, Preset, Takes};

pub(super) const CATALOG_TYPE: OptionSpec = OptionSpec::both(
    "catalog-type",
    Takes::Form("`rest` or `hadoop`"),
    Preset::Is("rest"),
    "a REST catalog, or tables in the directories of `warehouse` without a server",
);

pub(super) const URI: OptionSpec =
    OptionSpec::both("uri", Takes::Text, Preset::None(""), "the URL of a REST catalog, without `/v1`");

pub(super) const WAREHOUSE: OptionSpec = OptionSpec::both(
    "warehouse",
    Takes::Text,
    Preset::None(""),
    "the warehouse to request from a REST catalog; for `hadoop`, a directory that is local, in an object store or in HDFS",
);

pub(super) const PREFIX: OptionSpec = OptionSpec::both(
    "prefix",
    Takes::Text,
    Preset::None("the catalog's"),
    "the part of a REST catalog's routes after `/v1/`, such as a branch of Nessie or a table bucket of SeaweedFS",
);

pub(super) const LOCATION: OptionSpec = OptionSpec::both(
    "location",
    Takes::Text,
    Preset::None("the catalog's choice"),
    "the directory of a table that is created in a REST catalog",
);

pub(super) const DATABASE: OptionSpec = OptionSpec::both(
    "catalog-database",
    Takes::Text,
    Preset::Is("default_database"),
    "the namespace of the table, with `.` between its levels",
);

pub(super) const TABLE: OptionSpec = OptionSpec::both(
    "catalog-table",
    Takes::Text,
    Preset::None("the name in SQL"),
    "the name of the table in the catalog",
);

pub(super) const AUTH_TYPE: OptionSpec = OptionSpec::both(
    "rest.auth.type",
    Takes::Choice(&["none", "basic", "oauth2", "sigv4"]),
    Preset::None("follows from the other options"),
    "how to authenticate to a REST catalog",
);

pub(super) const USERNAME: OptionSpec =
    OptionSpec::both("rest.auth.basic.username", Takes::Text, Preset::None(""), "the user for `basic` authentication");

pub(super) const PASSWORD: OptionSpec = OptionSpec::both(
    "rest.auth.basic.password",
    Takes::Secret,
    Preset::None(""),
    "the password for `basic` authentication",
);

pub(super) const TOKEN: OptionSpec = OptionSpec::both(
    "token",
    Takes::Secret,
    Preset::None(""),
    "a bearer token for the catalog; a secret reference is resolved again for each request",
);

pub(super) const CREDENTIAL: OptionSpec = OptionSpec::both(
    "credential",
    Takes::Secret,
    Preset::None(""),
    "`client_id:client_secret` for OAuth2, with which tokens are fetched and renewed",
);

pub(super) const OAUTH_URI: OptionSpec = OptionSpec::both(
    "oauth2-server-uri",
    Takes::Text,
    Preset::None("`/v1/oauth/tokens` of the catalog"),
    "the OAuth2 token endpoint for `credential`",
);

pub(super) const SCOPE: OptionSpec =
    OptionSpec::both("scope", Takes::Text, Preset::Is("catalog"), "the scope of the tokens for `credential`");

pub(super) const AUDIENCE: OptionSpec =
    OptionSpec::both("audience", Takes::Text, Preset::None(""), "the audience of the tokens for `credential`");

pub(super) const RESOURCE: OptionSpec =
    OptionSpec::both("resource", Takes::Text, Preset::None(""), "the resource of the tokens for `credential`");

pub(super) const SIGV4: OptionSpec = OptionSpec::both(
    "rest.sigv4-enabled",
    Takes::Flag,
    Preset::Is("false"),
    "whether requests to the catalog are signed with the credentials for S3, as Glue and S3 Tables demand",
);

pub(super) const SIGNING_NAME: OptionSpec = OptionSpec::both(
    "rest.signing-name",
    Takes::Text,
    Preset::Is("execute-api"),
    "the service that requests are signed for: `glue`, `s3tables`",
);

pub(super) const SIGNING_REGION: OptionSpec =
    OptionSpec::both("rest.signing-region", Takes::Text, Preset::None(""), "the region that requests are signed for");

pub(super) const CA_CERTIFICATE: OptionSpec = OptionSpec::both(
    "rest.ca-certificate",
    Takes::Secret,
    Preset::None(""),
    "CA certificates for the catalog in PEM format, trusted in addition to the system's: `${file:ca.pem}`",
);

pub(super) const HEADER: OptionSpec = OptionSpec::both(
    "header.*",
    Takes::Secret,
    Preset::None(""),
    "a header of each request to the catalog; an empty one is not sent",
);

pub(super) const STREAMING: OptionSpec = OptionSpec::reading(
    "streaming",
    Takes::Flag,
    Preset::Is("false"),
    "whether to keep reading the rows that new snapshots append",
);

pub(super) const CHANGELOG: OptionSpec = OptionSpec::reading(
    "streaming-changelog",
    Takes::Flag,
    Preset::Is("false"),
    "whether `streaming` reads updates and deletes too, as a changelog",
);

pub(super) const MONITOR_INTERVAL: OptionSpec = OptionSpec::reading(
    "monitor-interval",
    Takes::Duration,
    Preset::Is("10 s"),
    "how often `streaming` looks for new snapshots",
);

pub(super) const STARTING_STRATEGY: OptionSpec = OptionSpec::reading(
    "starting-strategy",
    Takes::Choice(&[
        "TABLE_SCAN_THEN_INCREMENTAL",
        "INCREMENTAL_FROM_LATEST_SNAPSHOT",
        "INCREMENTAL_FROM_LATEST_SNAPSHOT_EXCLUSIVE",
        "INCREMENTAL_FROM_EARLIEST_SNAPSHOT",
        "INCREMENTAL_FROM_SNAPSHOT_ID",
    ]),
    Preset::None("the first"),
    "where `streaming` begins: with all rows of the table, or with those that a snapshot has appended",
);

pub(super) const START_SNAPSHOT: OptionSpec = OptionSpec::reading(
    "start-snapshot-id",
    Takes::Whole(i64::MIN as i128, i64::MAX as i128),
    Preset::None(""),
    "the snapshot after which `streaming` begins; with `INCREMENTAL_FROM_SNAPSHOT_ID` it is read, too",
);

pub(super) const SKIP_OVERWRITES: OptionSpec = OptionSpec::reading(
    "streaming-skip-overwrite-snapshots",
    Takes::Flag,
    Preset::Is("false"),
    "whether `streaming` skips snapshots that update or overwrite rows, with the rows that they add",
);

pub(super) const SKIP_DELETES: OptionSpec = OptionSpec::reading(
    "streaming-skip-delete-snapshots",
    Takes::Flag,
    Preset::Is("false"),
    "whether `streaming` skips snapshots that only delete rows",
);

pub(super) const SNAPSHOT: OptionSpec = OptionSpec::reading(
    "snapshot-id",
    Takes::Whole(i64::MIN as i128, i64::MAX as i128),
    Preset::None("the latest"),
    "the snapshot that is read",
);

pub(super) const AS_OF: OptionSpec = OptionSpec::reading(
    "as-of-timestamp",
    Takes::Whole(0, i64::MAX as i128),
    Preset::None(""),
    "reads the snapshot that was current at this time, in milliseconds since 1970",
);

pub(super) const BRANCH: OptionSpec =
    OptionSpec::reading("branch", Takes::Text, Preset::None("`main`"), "the branch that is read");

pub(super) const TAG: OptionSpec = OptionSpec::reading("tag", Takes::Text, Preset::None(""), "the tag that is read");

pub(super) const PARTITION: OptionSpec = OptionSpec::both(
    "partition.by",
    Takes::Form("columns and transforms"),
    Preset::None(""),
    "the partition spec, separated by `;`; equivalent to `PARTITIONED BY (…)`",
);

pub(super) const FORMAT_VERSION: OptionSpec = OptionSpec::writing(
    "format-version",
    Takes::Whole(2, 3),
    Preset::Is("2"),
    "the version of a table that is created; 3 has deletion vectors, which make upserts cheaper",
);

pub(super) const COMPACTION: OptionSpec = OptionSpec::writing(
    "compaction-enabled",
    Takes::Flag,
    Preset::Is("true"),
    "whether Highwater merges its own small files, and rewrites any file with many deleted rows",
);

const fn properties(name: &'static str, about: &'static str) -> OptionSpec {
    OptionSpec::writing(name, Takes::Text, Preset::None(""), about)
}

/// The options that become properties of a table that is created.
pub(super) const PROPERTIES: [&OptionSpec; 4] = [
    &properties("write.*", "a property of a new table, such as `write.metadata.metrics.default`"),
    &properties("history.*", "a property of a new table, such as `history.expire.max-snapshot-age-ms`"),
    &properties("commit.*", "a property of a new table, such as `commit.manifest.min-count-to-merge`"),
    &properties("gc.*", "a property of a new table: `gc.enabled`"),
];

const OWN_OPTIONS: &[&OptionSpec] = &[
    &CATALOG_TYPE,
    &URI,
    &WAREHOUSE,
    &PREFIX,
    &DATABASE,
    &TABLE,
    &LOCATION,
    &AUTH_TYPE,
    &USERNAME,
    &PASSWORD,
    &TOKEN,
    &CREDENTIAL,
    &OAUTH_URI,
    &SCOPE,
    &AUDIENCE,
    &RESOURCE,
    &SIGV4,
    &SIGNING_NAME,
    &SIGNING_REGION,
    &CA_CERTIFICATE,
    &HEADER,
    &STREAMING,
    &CHANGELOG,
    &crate::lake::split::WHOLE_COMMITS,
    &MONITOR_INTERVAL,
    &STARTING_STRATEGY,
    &START_SNAPSHOT,
    &SKIP_OVERWRITES,
    &SKIP_DELETES,
    &SNAPSHOT,
    &AS_OF,
    &BRANCH,
    &TAG,
    &PARTITION,
    &AUTO_CREATE,
    &RENAMED_FROM,
    &FORMAT_VERSION,
    &UPSERT,
    &COMPACTION,
    PROPERTIES[0],
    PROPERTIES[1],
    PROPERTIES[2],
    PROPERTIES[3],
    &ROLLING_BYTES,
    &ROLLING_INTERVAL,
    &OPEN_MAX,
    &SHUFFLE,
    &PARQUET_COMPRESSION,
    &PARQUET_GROUP_BYTES,
];

/// The options of the connector.
pub const OPTIONS: &[&OptionSpec] =
    &joined::<{ OWN_OPTIONS.len() + storage::options::OPTIONS.len() }>(&[OWN_OPTIONS, storage::options::OPTIONS]);
