//! Options of tables in object stores and HDFS. Those of S3 have Flink's names.

use highwater_connector::{OptionSpec, Preset, Takes};

pub(super) const CREDENTIALS: OptionSpec = OptionSpec::both(
    "storage.credentials",
    Takes::Choice(&["keys", "instance", "anonymous"]),
    Preset::Is("keys"),
    "how to authenticate to a bucket: with keys from options, variables or profiles, through the cloud's metadata service, or anonymously",
);

pub(super) const CA_CERTIFICATE: OptionSpec = OptionSpec::both(
    "storage.ca-certificate",
    Takes::Secret,
    Preset::None(""),
    "CA certificates for the bucket's endpoint in PEM format, trusted in addition to the system's: `${file:ca.pem}`",
);

pub(super) const S3_ENDPOINT: OptionSpec = OptionSpec::both(
    "s3.endpoint",
    Takes::Text,
    Preset::None("`AWS_ENDPOINT_URL`, or Amazon's"),
    "the URL of an S3-compatible server",
);

pub(super) const S3_REGION: OptionSpec = OptionSpec::both(
    "s3.region",
    Takes::Text,
    Preset::None("`AWS_REGION`, or `us-east-1`"),
    "the region of an S3 bucket",
);

pub(super) const S3_PATH_STYLE: OptionSpec = OptionSpec::both(
    "s3.path.style.access",
    Takes::Flag,
    Preset::Is("true"),
    "whether an S3 bucket is named in the path of requests rather than in their host",
);

pub(super) const S3_ACCESS_KEY: OptionSpec = OptionSpec::both(
    "s3.access-key",
    Takes::Secret,
    Preset::None("`AWS_ACCESS_KEY_ID`"),
    "the id of an access key for S3",
);

pub(super) const S3_SECRET_KEY: OptionSpec = OptionSpec::both(
    "s3.secret-key",
    Takes::Secret,
    Preset::None("`AWS_SECRET_ACCESS_KEY`"),
    "the secret of the access key for S3",
);

pub(super) const S3_SESSION_TOKEN: OptionSpec = OptionSpec::both(
    "s3.session-token",
    Takes::Secret,
    Preset::None("`AWS_SESSION_TOKEN`"),
    "the token of a temporary access key for S3",
);

pub(super) const S3_PROFILE: OptionSpec = OptionSpec::both(
    "s3.profile",
    Takes::Text,
    Preset::None("`AWS_PROFILE`, after the other variables"),
    "the profile in `~/.aws` that has the credentials for S3",
);

pub(super) const S3_ROLE_ARN: OptionSpec =
    OptionSpec::both("s3.role-arn", Takes::Text, Preset::None(""), "a role to assume with the credentials for S3");

pub(super) const S3_SSE_TYPE: OptionSpec = OptionSpec::both(
    "s3.sse.type",
    Takes::Choice(&["none", "sse-s3", "sse-kms", "dsse-kms", "sse-c"]),
    Preset::Is("none"),
    "the server-side encryption to request from S3; with `none`, the bucket's default applies",
);

pub(super) const S3_SSE_KMS_KEY: OptionSpec = OptionSpec::both(
    "s3.sse.kms.key-id",
    Takes::Text,
    Preset::None("the key that AWS manages"),
    "the id or ARN of the key for `sse-kms` and `dsse-kms`",
);

pub(super) const S3_SSE_CUSTOMER_KEY: OptionSpec = OptionSpec::both(
    "s3.sse.customer-key",
    Takes::Secret,
    Preset::None(""),
    "the 256-bit key for `sse-c` in Base64, which readers need, too",
);

pub(super) const GS_ENDPOINT: OptionSpec =
    OptionSpec::both("gs.endpoint", Takes::Text, Preset::None("Google's"), "the URL of Google Cloud Storage");

pub(super) const GS_KEY: OptionSpec = OptionSpec::both(
    "gs.service-account-key",
    Takes::Secret,
    Preset::None("`GOOGLE_APPLICATION_CREDENTIALS`"),
    "the JSON of a Google service account's key, or of a federation: `${file:key.json}`",
);

/// No option of tables: a catalog hands it out.
pub(super) const GS_TOKEN: OptionSpec = OptionSpec::both("gs.token", Takes::Secret, Preset::None(""), "");

pub(super) const AZURE_ENDPOINT: OptionSpec = OptionSpec::both(
    "azure.endpoint",
    Takes::Text,
    Preset::None("that of the account"),
    "the URL of Azure Blob Storage",
);

pub(super) const AZURE_ACCOUNT: OptionSpec = OptionSpec::both(
    "azure.account-name",
    Takes::Text,
    Preset::None("the one in `path`, or `AZURE_STORAGE_ACCOUNT_NAME`"),
    "the storage account in Azure",
);

pub(super) const AZURE_KEY: OptionSpec = OptionSpec::both(
    "azure.account-key",
    Takes::Secret,
    Preset::None("`AZURE_STORAGE_ACCOUNT_KEY`"),
    "a key of the storage account in Azure",
);

pub(super) const AZURE_SAS: OptionSpec = OptionSpec::both(
    "azure.sas-token",
    Takes::Secret,
    Preset::None("`AZURE_STORAGE_SAS_TOKEN`"),
    "a shared access signature for Azure",
);

pub(super) const HDFS_USER: OptionSpec = OptionSpec::both(
    "hdfs.user",
    Takes::Text,
    Preset::None("`HADOOP_USER_NAME`, or the user of the process"),
    "the user in HDFS",
);

pub(super) const HDFS_PROPERTIES: OptionSpec = OptionSpec::both(
    "hdfs.properties.*",
    Takes::Text,
    Preset::None("the files in `HADOOP_CONF_DIR`"),
    "a property of the HDFS client, such as `dfs.ha.namenodes.prod`",
);

/// The options of all stores.
pub const OPTIONS: &[&OptionSpec] = &[
    &CREDENTIALS,
    &CA_CERTIFICATE,
    &S3_ENDPOINT,
    &S3_REGION,
    &S3_PATH_STYLE,
    &S3_ACCESS_KEY,
    &S3_SECRET_KEY,
    &S3_SESSION_TOKEN,
    &S3_PROFILE,
    &S3_ROLE_ARN,
    &S3_SSE_TYPE,
    &S3_SSE_KMS_KEY,
    &S3_SSE_CUSTOMER_KEY,
    &GS_ENDPOINT,
    &GS_KEY,
    &AZURE_ENDPOINT,
    &AZURE_ACCOUNT,
    &AZURE_KEY,
    &AZURE_SAS,
    &HDFS_USER,
    &HDFS_PROPERTIES,
];
