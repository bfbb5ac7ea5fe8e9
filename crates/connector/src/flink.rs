//! Flink's connectors, formats and options: those that have an equivalent here can be written as in Flink.
//!
//! ```text
//! options as written ── translated(…) ─┬▶ options under the connectors' names; each keeps its place in the text
//!                                      ├▶ notes: what became of Flink's options, for EXPLAIN
//!                                      └▶ errors: options without an equivalent, with what replaces them
//! ```
//! An option that the table's connector declares by exactly this name is never translated.

mod kafka;
mod lakes;

pub use lakes::instead_of_catalog;

use crate::{CONNECTOR, ConnectorSpec, NamedOption, OptionText, Takes};
use highwater_core::error::Error;
use std::collections::BTreeMap;

/// Translation of one of Flink's options.
#[derive(Debug, Clone, Copy)]
enum Rule {
    /// Renamed to this option.
    Renamed(&'static str),
    /// Renamed to this option. Values are pairs of Flink's and ours; a value that is not listed stays.
    Maps(&'static str, &'static [(&'static str, &'static str)]),
    /// Becomes the default of this option, so that it may be without effect. Values as in [`Rule::Maps`].
    Defaults(&'static str, &'static [(&'static str, &'static str)]),
    /// Ignored, with the reason: it configures Flink itself, or asks for what always holds.
    Ignored(&'static str),
    /// Ignored with this value, for the reason. With any other value it is passed on.
    IgnoredAt(&'static str, &'static str),
    /// Ignored with this value. Any other value is refused with the advice.
    Only(&'static str, &'static str),
    /// Refused with this advice.
    Refused(&'static str),
}

use Rule::{Defaults, Ignored, IgnoredAt, Maps, Only, Refused, Renamed};

/// Flink's name, Highwater's name, and the option defaults that make them equivalent.
type Name = (&'static str, &'static str, &'static [(&'static str, &'static str)]);

/// Names of Flink's connectors.
const CONNECTORS: &[Name] = &[
    ("upsert-kafka", "kafka", &[("scan.changelog", "upsert")]),
    ("filesystem", "file", &[]),
    ("jdbc", "postgres", &[("scan.bounded.mode", "latest-offset")]),
    ("mysql-cdc", "mysql", &[]),
    ("postgres-cdc", "postgres", &[("scan.startup.mode", "initial")]),
];

/// Flink's `jdbc` for a table of MySQL or MariaDB.
const JDBC_MYSQL: Name = ("jdbc", "mysql", &[("scan.startup.mode", "snapshot")]);

/// Names of Flink's formats. The record's name is that of the schemas that Flink has registered.
const FORMATS: &[Name] =
    &[("avro-confluent", "avro", OF_FLINK), ("debezium-avro-confluent", "debezium-avro", OF_FLINK)];

const OF_FLINK: &[(&str, &str)] =
    &[("schema.registry.auto-register", "true"), ("avro.record-name", "org.apache.flink.avro.generated.record")];

/// Formats of Flink without an equivalent.
const FORMATS_REFUSED: &[(&str, &str)] = &[
    ("avro-glue", "write 'avro', with the name of the registry as 'schema.registry.glue'"),
    ("canal-json", CHANGES_IN_JSON),
    ("maxwell-json", CHANGES_IN_JSON),
    ("ogg-json", CHANGES_IN_JSON),
    ("orc", "write 'parquet', and convert what is there once"),
];

const CHANGES_IN_JSON: &str =
    "changes of rows are read and written as 'debezium-json', which Debezium writes with its JsonConverter";

/// Connectors without an equivalent, by prefix of their names.
const CONNECTORS_REFUSED: &[(&str, &str)] = &[
    ("oracle-cdc", DEBEZIUM),
    ("sqlserver-cdc", DEBEZIUM),
    ("mongodb-cdc", DEBEZIUM),
    ("elasticsearch", "write 'connector' = 'python', 'sink' = 'elasticsearch', with 'arg.url' and 'arg.index'"),
    ("opensearch", "write 'connector' = 'python', 'sink' = 'opensearch', with 'arg.url' and 'arg.index'"),
    ("clickhouse", "write 'connector' = 'python', 'sink' = 'clickhouse', with 'arg.url' and 'arg.table'"),
    ("mqtt", "write 'connector' = 'python', and 'source' = 'mqtt' or 'sink' = 'mqtt'"),
    ("websocket", "write 'connector' = 'python', 'source' = 'websocket', with 'arg.url'"),
    ("sse", "write 'connector' = 'python', 'source' = 'sse', with 'arg.url'"),
    ("mongodb", SINK_CONNECTOR),
    ("hbase", SINK_CONNECTOR),
    ("kinesis", "bring the stream into a topic, or read files of it by connector 'file'"),
    ("pulsar", "Pulsar speaks Kafka's protocol by its KoP handler: connector 'kafka'"),
];

const DEBEZIUM: &str = "let Debezium write the changes to a topic: 'connector' = 'kafka', 'format' = 'debezium-json'";
const SINK_CONNECTOR: &str = "write to a topic with a PRIMARY KEY, and let Kafka Connect copy it to the target";

const WORKERS: &str = "all workers of the run share the work";
const NUMBERS: &str = "numbers are written with all their digits";
const ALWAYS_RETRIED: &str = "a server that is away is waited for";
const SNAPSHOT: &str = "the table is streamed from one snapshot";
const VISIBLE_ON_COMPLETION: &str = "files appear when they are complete";

const DISTRIBUTION_MODES: &[(&str, &str)] = &[("none", "false"), ("hash", "true"), ("range", "true")];

/// The options of Flink's connectors. `*` stands for the name of a column.
const OPTIONS: &[(&str, Rule)] = &[
    ("property-version", Ignored("there is one version")),
    ("scan.parallelism", Ignored(WORKERS)),
    ("sink.parallelism", Ignored(WORKERS)),
    ("scan.watermark.emit.strategy", Ignored("the watermark advances with each epoch")),
    ("scan.watermark.alignment.*", Refused("leave it out: no split is paused to wait for the watermarks of others")),
    // kafka
    ("sink.delivery-guarantee", Maps("delivery", &[("none", "at-least-once")])),
    ("sink.semantic", Maps("delivery", &[("none", "at-least-once")])),
    (
        "sink.transactional-id-prefix",
        Ignored("transactional ids are unique without it; for prefixed ACLs, set 'sink.id-prefix'"),
    ),
    ("sink.buffer-flush.max-rows", Ignored("the changes of an epoch are merged; SET 'tick' says how long one is")),
    ("sink.buffer-flush.interval", Ignored("the changes of an epoch are merged; SET 'tick' says how long one is")),
    ("sink.transaction-naming-strategy", Ignored("transactional ids are made of the pipeline's name and the table's")),
    // filesystem
    ("sink.rolling-policy.file-size", Renamed("sink.rolling.bytes")),
    ("sink.rolling-policy.rollover-interval", Renamed("sink.rolling.interval")),
    (
        "sink.rolling-policy.inactivity-interval",
        Ignored("'sink.rolling-policy.rollover-interval' bounds the age of a file"),
    ),
    ("sink.rolling-policy.check-interval", Ignored("files are checked at each checkpoint")),
    ("source.monitor-interval", Renamed("scan.follow.interval")),
    ("source.path.regex-pattern", Refused("write a glob: 'path' = 'logs/**/*.json'")),
    ("sink.partition-commit.trigger", Ignored(VISIBLE_ON_COMPLETION)),
    ("sink.partition-commit.delay", Ignored(VISIBLE_ON_COMPLETION)),
    ("sink.partition-commit.watermark-time-zone", Ignored(VISIBLE_ON_COMPLETION)),
    (
        "sink.partition-commit.policy.kind",
        Refused("leave it out: files appear when they are complete, and no _SUCCESS is written beside them"),
    ),
    ("auto-compaction", Only("false", "'sink.rolling.bytes' sets the size of files")),
    ("s3.path-style-access", Renamed("s3.path.style.access")),
    // delta
    ("table-path", Renamed("path")),
    // iceberg
    ("catalog-name", Ignored("a catalog is known by its 'uri' or its 'warehouse'")),
    (
        "catalog-impl",
        Only(
            "org.apache.iceberg.rest.RESTCatalog",
            "give the catalog's REST endpoint as 'uri'; Glue needs 'rest.sigv4-enabled', too",
        ),
    ),
    ("io-impl", Ignored("the URL of a file says which store has it")),
    ("cache-enabled", Ignored("a table is reloaded for each commit")),
    ("s3.access-key-id", Renamed("s3.access-key")),
    ("s3.secret-access-key", Renamed("s3.secret-key")),
    ("client.region", Renamed("s3.region")),
    ("upsert-enabled", Renamed("write.upsert.enabled")),
    ("target-file-size-bytes", Renamed("sink.rolling.bytes")),
    ("write.target-file-size-bytes", Renamed("sink.rolling.bytes")),
    ("distribution-mode", Maps("sink.shuffle-by-partition.enable", DISTRIBUTION_MODES)),
    ("write.distribution-mode", Maps("sink.shuffle-by-partition.enable", DISTRIBUTION_MODES)),
    ("write-format", Only("parquet", "data files are written in Parquet")),
    ("write.format.default", Only("parquet", "data files are written in Parquet")),
    ("write-parallelism", Ignored(WORKERS)),
    // jdbc
    ("driver", Ignored("the connector speaks the database's own protocol")),
    ("connection.max-retry-timeout", Ignored(ALWAYS_RETRIED)),
    ("sink.max-retries", Ignored(ALWAYS_RETRIED)),
    ("lookup.cache", Defaults("lookup.cache.max-rows", &[("NONE", "0"), ("PARTIAL", "10000")])),
    ("lookup.partial-cache.max-rows", Renamed("lookup.cache.max-rows")),
    ("lookup.partial-cache.expire-after-write", Renamed("lookup.cache.ttl")),
    ("lookup.partial-cache.cache-missing-key", Only("true", "missing keys are always cached")),
    ("lookup.max-retries", Renamed("lookup.retries")),
    ("scan.fetch-size", Ignored(SNAPSHOT)),
    ("scan.partition.*", Ignored(SNAPSHOT)),
    // postgres-cdc, mysql-cdc
    ("decoding.plugin.name", Ignored("changes are decoded by pgoutput, which every server has")),
    ("changelog-mode", Ignored("a table with a PRIMARY KEY needs no old rows")),
    ("debezium.publication.name", Renamed("publication.name")),
    ("heartbeat.interval.ms", Ignored("'heartbeat.interval' says how often the position of an idle table moves")),
    ("scan.incremental.*", Ignored(SNAPSHOT)),
    ("scan.snapshot.fetch.size", Ignored(SNAPSHOT)),
    ("connect.timeout", Ignored(ALWAYS_RETRIED)),
    ("connect.max-retries", Ignored(ALWAYS_RETRIED)),
    ("server-id", Ignored("each connection picks a random id of its own")),
    ("server-time-zone", Ignored("times are read in UTC")),
    // datagen
    ("fields.*.max-past", Renamed("fields.*.disorder")),
    ("fields.*.var-len", Only("false", "a text has the length that 'fields.*.length' says")),
    // nexmark
    ("next-event.rate", Renamed("first-event.rate")),
];

/// The options of Flink's formats, which may have `key.` or `value.` before them.
const FORMAT_OPTIONS: &[(&str, Rule)] = &[
    ("json.encode.ignore-null-fields", Maps("json.encode.nulls", &[("true", "false"), ("false", "true")])),
    ("json.fail-on-missing-field", Only("false", "declare the columns NOT NULL that must be there")),
    ("json.map-null-key.mode", Ignored("keys of a MAP are never NULL")),
    ("json.map-null-key.literal", Ignored("keys of a MAP are never NULL")),
    ("json.encode.decimal-as-plain-number", Ignored(NUMBERS)),
    ("json.decode.json-parser.enabled", Ignored("there is one parser")),
    ("debezium-json.schema-include", Ignored("an envelope with a schema is recognised")),
    ("debezium-json.map-null-key.mode", Ignored("keys of a MAP are never NULL")),
    ("debezium-json.map-null-key.literal", Ignored("keys of a MAP are never NULL")),
    ("debezium-json.encode.decimal-as-plain-number", Ignored(NUMBERS)),
    (
        "debezium-json.encode.ignore-null-fields",
        Only("false", "the rows of a change are written with all their columns"),
    ),
    ("csv.field-delimiter", Renamed("csv.delimiter")),
    ("csv.null-literal", Renamed("csv.null")),
    ("csv.write-bigdecimal-in-scientific-notation", Ignored(NUMBERS)),
    ("avro-confluent.url", Renamed("schema.registry.url")),
    ("avro-confluent.schema-registry.url", Renamed("schema.registry.url")),
    ("avro-confluent.subject", Renamed("schema.registry.subject")),
    ("avro-confluent.schema-registry.subject", Renamed("schema.registry.subject")),
    ("avro-confluent.schema", Renamed("avro.schema")),
    ("avro-confluent.basic-auth.credentials-source", Only("USER_INFO", LOGIN)),
    ("avro-confluent.basic-auth.user-info", Refused(LOGIN)),
    (
        "avro-confluent.bearer-auth.credentials-source",
        Only("STATIC_TOKEN", "write 'schema.registry.oauth.url' and the client's id and secret"),
    ),
    ("avro-confluent.bearer-auth.token", Renamed("schema.registry.token")),
    (
        "avro-confluent.ssl.keystore.*",
        Refused(
            "Java's key stores are not supported: give PEM text as 'schema.registry.certificate.pem' and 'schema.registry.key.pem'",
        ),
    ),
    (
        "avro-confluent.ssl.truststore.*",
        Refused("Java's key stores are not supported: give PEM text as 'schema.registry.ca-certificate'"),
    ),
    ("avro.encoding", Only("binary", "Avro is read and written in its binary encoding; for JSON use format 'json'")),
    ("avro.timestamp_mapping.legacy", Ignored("both mappings store the same numbers")),
    ("parquet.utc-timezone", Ignored("times in files are in UTC")),
    (
        "protobuf.message-class-name",
        Refused("name the .proto file and the message: 'protobuf.descriptor', 'protobuf.message'"),
    ),
    ("raw.charset", Only("UTF-8", "texts are UTF-8: convert the others")),
];

const LOGIN: &str = "write 'schema.registry.username' and 'schema.registry.password'";

/// Values of Flink for options that are called the same here.
const VALUES: &[(&str, &[(&str, &str)])] = &[
    ("parquet.compression", &[("UNCOMPRESSED", "none"), ("SNAPPY", "snappy"), ("GZIP", "gzip"), ("ZSTD", "zstd")]),
    ("scan.topic-partition-discovery.interval", &[("0", "off"), ("0 ms", "off"), ("0ms", "off"), ("0s", "off")]),
    ("properties.ssl.endpoint.identification.algorithm", &[("", "none")]),
    ("properties.batch.size", &[("0", "1")]),
];

/// `on_error` for `ignore-parse-errors`: JSON and CSV read a bad value as NULL, other formats skip its record.
const IGNORE_PARSE_ERRORS: &[(&str, &str)] = &[("true", "null_or_skip"), ("false", "fail")];
const SKIPPING: &[(&str, &str)] = &[("true", "skip"), ("false", "fail")];

/// The defaults of options in Flink's dialect.
const DIALECT_DEFAULTS: &[(&str, &str)] = &[
    ("json.dialect", "flink"),
    ("debezium-json.dialect", "flink"),
    ("csv.dialect", "flink"),
    ("avro.dialect", "flink"),
    ("partition.default-name", "__DEFAULT_PARTITION__"),
    ("sink.append", "true"),
];

/// A table's options, translated.
#[derive(Default)]
pub struct Translated {
    /// The options under the connectors' own names.
    pub options: BTreeMap<String, OptionText>,
    /// Defaults that replace those of options, by name: see [`Options::with_presets`](crate::Options::with_presets).
    pub presets: BTreeMap<String, String>,
    /// The translation of each of Flink's options, as a sentence without its full stop.
    pub notes: Vec<String>,
    /// Errors for the options that have no equivalent.
    pub wrong: Vec<Error>,
}

/// Translates the options of Flink among `given`. `dialect` is true for a pipeline that uses Flink's dialect: there
/// options that are left out have Flink's defaults, too.
pub fn translated(mut given: BTreeMap<String, OptionText>, dialect: bool, specs: &[ConnectorSpec]) -> Translated {
    let mut result = Translated::default();
    if dialect {
        result.preset(DIALECT_DEFAULTS);
        if given.contains_key("source.monitor-interval") {
            result.preset(&[("scan.follow.appends", "false")]);
        }
    }
    let is_native = |name: &str| specs.iter().any(|spec| spec.name == name);
    let flink_name = given.get(CONNECTOR.name).map(|connector| connector.text.clone()).unwrap_or_default();
    if dialect && flink_name == "kafka" && given.contains_key("properties.group.id") {
        result.preset(&[("scan.startup.mode", "group-offsets")]);
    }
    if dialect
        && given.contains_key("key.fields")
        && let Some(partitioner) = given.get_mut("sink.partitioner").filter(|option| option.text == "round-robin")
    {
        "default".clone_into(&mut partitioner.text);
        result.notes.push("option 'sink.partitioner' is 'default': as in Flink, records with a key go by it".into());
    }
    let mut names = is_for_mysql(&given).then_some(&JDBC_MYSQL).into_iter().chain(CONNECTORS);
    if let Some((_, name, same)) = names.find(|(name, ..)| *name == flink_name && !is_native(name)) {
        given.entry(CONNECTOR.name.to_owned()).and_modify(|connector| connector.text = (*name).to_owned());
        result.notes.push(format!("connector '{flink_name}' is '{name}'{}", with(same)));
        result.preset(same);
        if flink_name == "filesystem" {
            given.get_mut("path").into_iter().for_each(translate_path);
        }
        if flink_name.ends_with("-cdc") {
            translate_address(name, &mut given);
        }
    }
    let connector = given.get(CONNECTOR.name).map(|connector| connector.text.as_str());
    match specs.iter().find(|spec| Some(spec.name) == connector) {
        Some(spec) => {
            let declared = spec.declared();
            given.iter().for_each(|(name, option)| result.translate(name, option.clone(), &given, spec, &declared));
            if dialect {
                result.options.iter_mut().for_each(|(name, option)| respell(name, option, &declared));
            }
        }
        None => result.options = given,
    }
    result
}

impl Translated {
    fn preset(&mut self, presets: &[(&str, &str)]) {
        self.presets.extend(presets.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
    }

    /// Translates option `name`, one of `given`, of a table of connector `spec`, which has the options `declared`.
    fn translate(
        &mut self,
        name: &str,
        mut option: OptionText,
        given: &BTreeMap<String, OptionText>,
        spec: &ConnectorSpec,
        declared: &[NamedOption],
    ) {
        let part = ["key.", "value."].into_iter().find(|part| name.starts_with(part) && spec.formats.contains(part));
        let part = part.unwrap_or_default();
        let bare = &name[part.len()..];
        let values = VALUES.iter().find(|(known, _)| *known == bare).map(|(_, values)| *values);
        option.text = translated_value(&option.text, values.unwrap_or_default());
        if declared.iter().any(|option| option.name == name) {
            if bare != "format" || self.translate_format(part, &mut option) {
                self.options.insert(name.to_owned(), option);
            }
            return;
        }
        // the client's properties are options only of connectors that pass them on
        let applies = |target: &str| {
            is_declared(declared, target) && (!name.starts_with("properties.") || is_declared(declared, name))
        };
        let Some((rule, target)) = rule(bare, part, spec.name).filter(|(_, target)| applies(target)) else {
            self.options.insert(name.to_owned(), option);
            return;
        };
        match rule {
            Renamed(_) | Maps(..) => {
                let values = if let Maps(_, values) = rule { values } else { &[] };
                option.text = translated_value(&option.text, values);
                if *name == target {
                    self.options.insert(target, option);
                    return;
                }
                self.notes.push(format!("option '{name}' is '{target}'"));
                if name == "source.monitor-interval" {
                    self.preset(&[("scan.follow", "true")]);
                }
                let other = given.get(&target).or_else(|| self.options.get(&target));
                if other.is_some_and(|other| other.text != option.text) {
                    let error = Error::invalid(format!(
                        "option '{name}' is another name for '{target}', which is given a different value"
                    ));
                    self.wrong.push(at_name(&option, error.help("leave one of them out")));
                }
                self.options.insert(target, option);
            }
            Defaults(_, values) => {
                self.notes.push(format!("option '{name}' is '{target}'"));
                self.presets.insert(target, translated_value(&option.text, values));
            }
            Only(value, _) if option.text.eq_ignore_ascii_case(value) => {
                self.notes.push(format!("option '{name}' is not needed: this value is always in effect"));
            }
            IgnoredAt(value, _) if option.text != value => drop(self.options.insert(name.to_owned(), option)),
            Ignored(reason) | IgnoredAt(_, reason) => {
                self.notes.push(format!("option '{name}' is not needed: {reason}"))
            }
            Only(_, hint) | Refused(hint) => {
                let error = Error::invalid(format!("option '{name}' is not supported")).help(hint);
                self.wrong.push(at_name(&option, error));
            }
        }
    }

    /// Translates the name of a format. Returns false if it has no equivalent.
    fn translate_format(&mut self, part: &str, option: &mut OptionText) -> bool {
        if let Some((flink_name, hint)) = FORMATS_REFUSED.iter().find(|(flink_name, _)| *flink_name == option.text) {
            let error = Error::invalid(format!("format '{flink_name}' is not supported")).help(*hint);
            self.wrong.push(at_value(option, error));
            return false;
        }
        if let Some((flink_name, is_native, same)) = FORMATS.iter().find(|(flink_name, ..)| *flink_name == option.text)
        {
            option.text = (*is_native).to_owned();
            self.presets.extend(same.iter().map(|(name, value)| (format!("{part}{name}"), (*value).to_owned())));
            self.notes.push(format!("format '{flink_name}' is '{is_native}'{}", with(same)));
        }
        true
    }
}

/// The rule for option `bare` with the prefix `part`, and the full name of the option that it becomes; an empty one if it becomes none.
fn rule(bare: &str, part: &str, connector: &str) -> Option<(Rule, String)> {
    if let Some(format) = bare.strip_suffix(".ignore-parse-errors") {
        let lenient = if matches!(format, "json" | "csv") { IGNORE_PARSE_ERRORS } else { SKIPPING };
        return Some((Maps("on_error", lenient), "on_error".to_owned()));
    }
    // the options of a registry are the same for changes of rows
    let bare = match bare.strip_prefix("debezium-") {
        Some(avro) if avro.starts_with("avro-confluent.") => avro,
        _ => bare,
    };
    let of_lakes = lakes::OPTIONS.iter().filter(|_| matches!(connector, "iceberg" | "delta"));
    let own = OPTIONS.iter().chain(kafka::PROPERTIES).chain(of_lakes).filter(|_| part.is_empty());
    let (pattern, rule) = own.chain(FORMAT_OPTIONS).find(|(pattern, _)| star(pattern, bare).is_some())?;
    let target = match rule {
        Renamed(name) | Maps(name, _) | Defaults(name, _) => {
            format!("{part}{}", name.replacen('*', star(pattern, bare)?, 1))
        }
        Ignored(_) | IgnoredAt(..) | Only(..) | Refused(_) => String::new(),
    };
    Some((*rule, target))
}

/// The part of `name` in place of the `*` in `pattern`; an empty one without a `*`. None if the name is another.
fn star<'n>(pattern: &str, name: &'n str) -> Option<&'n str> {
    match pattern.split_once('*') {
        None => (pattern == name).then_some(""),
        Some((before, after)) => name.strip_prefix(before)?.strip_suffix(after),
    }
}

/// True if there is an option `name`, or if that is empty.
fn is_declared(declared: &[NamedOption], name: &str) -> bool {
    name.is_empty() || declared.iter().any(|option| star(&option.name, name).is_some())
}

/// Translates `value` by a list of pairs of Flink's and Highwater's values.
fn translated_value(value: &str, values: &[(&str, &str)]) -> String {
    let found = values.iter().find(|(flink_name, _)| flink_name.eq_ignore_ascii_case(value));
    found.map_or(value, |(_, is_native)| is_native).to_owned()
}

/// Rewrites the value of option `name` where Flink is more lenient: it takes words in any case, and milliseconds without a unit.
fn respell(name: &str, option: &mut OptionText, declared: &[NamedOption]) {
    let Some(known) = declared.iter().find(|known| star(&known.name, name).is_some()) else { return };
    let words: &[&str] = match known.spec.takes {
        Takes::Choice(words) => words,
        Takes::Flag => &["true", "false"],
        Takes::Duration | Takes::DurationOrOff if option.text.parse::<u64>().is_ok() => {
            option.text.push_str(" ms");
            return;
        }
        _ => return,
    };
    if let Some(word) = words.iter().find(|word| word.eq_ignore_ascii_case(&option.text)) {
        option.text = (*word).to_owned();
    }
}

/// In Flink `path` is a URL of a file that is read, or of a directory; ours for a directory ends with `/`.
fn translate_path(path: &mut OptionText) {
    let local = path.text.strip_prefix("file://").or_else(|| path.text.strip_prefix("file:")).unwrap_or(&path.text);
    let directory = if local.ends_with('/') || local == "-" || local.contains(['*', '?', '[']) { "" } else { "/" };
    path.text = format!("{local}{directory}");
}

/// True if `url` is one of MySQL or MariaDB. If it is a reference to a secret, `driver` tells.
fn is_for_mysql(given: &BTreeMap<String, OptionText>) -> bool {
    let begins = |name: &str, prefixes: [&str; 2]| {
        given.get(name).is_some_and(|option| prefixes.iter().any(|prefix| option.text.starts_with(prefix)))
    };
    begins("url", ["jdbc:mysql:", "jdbc:mariadb:"]) || begins("driver", ["com.mysql.", "org.mariadb."])
}

/// Flink CDC has an option for each part of `url` and `table-name`.
fn translate_address(scheme: &str, given: &mut BTreeMap<String, OptionText>) {
    if !given.contains_key("url")
        && let Some(host) = given.remove("hostname")
    {
        let mut part = |name, before| given.remove(name).map_or(String::new(), |part| format!("{before}{}", part.text));
        let text = format!("{scheme}://{}{}{}", host.text, part("port", ':'), part("database-name", '/'));
        given.insert("url".to_owned(), OptionText { text, ..host });
    }
    if let Some(schema) = given.remove("schema-name")
        && let Some(table) = given.get_mut("table-name")
    {
        table.text = format!("{}.{}", schema.text, table.text);
    }
}

/// The end of a note about a name that stands for several options.
fn with(presets: &[(&str, &str)]) -> String {
    let options = presets.iter().map(|(name, value)| format!("'{name}' = '{value}'"));
    match presets {
        [] => String::new(),
        _ => format!(" with {}", options.collect::<Vec<_>>().join(", ")),
    }
}

fn at_name(option: &OptionText, error: Error) -> Error {
    match &option.places {
        Some((name, _)) => error.at(name.clone()),
        None => error,
    }
}

fn at_value(option: &OptionText, error: Error) -> Error {
    match &option.places {
        Some((_, value)) => error.at(value.clone()),
        None => error,
    }
}

/// Advice for Flink's connector `name`, if it has no equivalent here.
pub(crate) fn instead_of_connector(name: &str) -> Option<&'static str> {
    CONNECTORS_REFUSED.iter().find(|(flink_name, _)| name.starts_with(flink_name)).map(|(_, hint)| *hint)
}

/// The names of Flink's options that have a rule, each with the option that it becomes, if there is one.
pub fn option_targets() -> impl Iterator<Item = (&'static str, Option<&'static str>)> {
    OPTIONS.iter().chain(kafka::PROPERTIES).chain(FORMAT_OPTIONS).map(|(name, rule)| match rule {
        Renamed(target) | Maps(target, _) => (*name, Some(*target)),
        _ => (*name, None),
    })
}
