//! Flink's catalogs, and those options of its Iceberg and Delta connectors whose names mean something else for other connectors.

use super::Rule::{self, Ignored, Maps, Only, Refused, Renamed};

const CLIENT: &str = "it tunes Iceberg's Java client";
const NO_METASTORE: &str = "no Hive Metastore is used";
const TOKENS: &str = "tokens are renewed with 'credential'";

pub(super) const OPTIONS: &[(&str, Rule)] = &[
    ("mode", Maps("scan.follow", &[("streaming", "true"), ("batch", "false")])),
    ("updateCheckIntervalMillis", Renamed("scan.follow.interval")),
    ("updateCheckDelayMillis", Ignored("new commits are looked for from the start")),
    ("parquetBatchSize", Ignored("the size of batches is chosen automatically")),
    ("type", Only("iceberg", "leave it out: 'connector' or the catalog says what kind of table this is")),
    ("format", Only("parquet", "data files are written in Parquet")),
    ("comment", Ignored("comments are not stored")),
    ("clients", Ignored(CLIENT)),
    ("cache.*", Ignored(CLIENT)),
    ("http-client.*", Ignored(CLIENT)),
    ("rest.client.*", Ignored(CLIENT)),
    ("read.split.*", Ignored(CLIENT)),
    ("read.parquet.vectorization.*", Ignored(CLIENT)),
    ("rest-metrics-reporting-enabled", Ignored("no metrics are sent to the catalog")),
    ("token-refresh-enabled", Ignored(TOKENS)),
    ("token-exchange-enabled", Ignored(TOKENS)),
    ("engine.hive.enabled", Ignored(NO_METASTORE)),
    ("hive-conf-dir", Ignored(NO_METASTORE)),
    ("hadoop-conf-dir", Refused("set the variable HADOOP_CONF_DIR for HDFS, or give the options 's3.*' for a bucket")),
    ("*fs.s3a.endpoint", Renamed("s3.endpoint")),
    ("*fs.s3a.access.key", Renamed("s3.access-key")),
    ("*fs.s3a.secret.key", Renamed("s3.secret-key")),
    ("*fs.s3a.path.style.access", Renamed("s3.path.style.access")),
    ("*fs.s3a.impl", Ignored("the URL of a file says which store has it")),
    ("*fs.s3a.connection.ssl.enabled", Ignored("the scheme of 's3.endpoint' says whether TLS is used")),
    ("adls.auth.shared-key.account.name", Renamed("azure.account-name")),
    ("adls.auth.shared-key.account.key", Renamed("azure.account-key")),
];

/// Advice for the catalogs of Iceberg that are not supported, by a part of their `catalog-type` or `catalog-impl`.
const CATALOGS: &[(&str, &str)] = &[
    (
        "glue",
        "use Glue's REST endpoint: 'catalog-type' = 'rest', 'uri' = 'https://glue.REGION.amazonaws.com/iceberg', 'warehouse' = 'ACCOUNT', \
         'rest.auth.type' = 'sigv4', 'rest.signing-name' = 'glue', 'rest.signing-region' = 'REGION'",
    ),
    (
        "s3tables",
        "use the REST endpoint of S3 Tables: 'catalog-type' = 'rest', 'uri' = 'https://s3tables.REGION.amazonaws.com/iceberg', \
         'rest.auth.type' = 'sigv4', 'rest.signing-name' = 's3tables', 'rest.signing-region' = 'REGION'",
    ),
    ("nessie", "use Nessie's REST endpoint: 'catalog-type' = 'rest', 'uri' = 'http://HOST:19120/iceberg/BRANCH'"),
    (
        "hive",
        "Hive Metastore 4.1 has a REST endpoint, and Apache Gravitino offers one for older versions: give it as 'uri', with 'catalog-type' = 'rest'",
    ),
    (
        "jdbc",
        "put a REST server such as Apache Gravitino in front of the same database, and give it as 'uri', with 'catalog-type' = 'rest'",
    ),
];

/// Advice for an Iceberg catalog whose `catalog-type` or `catalog-impl` is `kind`, which is not supported.
pub fn instead_of_catalog(kind: &str) -> &'static str {
    let other = "write 'catalog-type' = 'rest' with the catalog's 'uri', or 'catalog-type' = 'hadoop' with a directory as 'warehouse'";
    CATALOGS.iter().find(|(name, _)| kind.to_lowercase().contains(name)).map_or(other, |(_, advice)| advice)
}
