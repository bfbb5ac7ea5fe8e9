//! The table properties that a definition sets, and those that decide how files are written.
//!
//! A writer follows the table's properties. Those of the definition go into a new table; only `retention` also looks at them later.

use super::metadata::{Metadata, Properties};
use super::options::PROPERTIES;
use super::retention;
use crate::lake::sink::UPSERT;
use crate::lake::{differing_property, parse_flag};
use highwater_connector::formats::{PARQUET_COMPRESSION, PARQUET_GROUP_BYTES};
use highwater_connector::{Options, Takes};
use highwater_core::error::{Error, Result};
use highwater_format::parquet::{Compression, Settings};
use parquet::basic::{Compression as Codec, GzipLevel, ZstdLevel};
use parquet::file::properties::WriterPropertiesBuilder;
use parquet::schema::types::ColumnPath;

/// A commit of upserts is a merge, so the first of these that is set decides.
const ROW_LEVEL_MODES: [&str; 3] = ["write.merge.mode", "write.update.mode", "write.delete.mode"];

/// The other properties that Highwater follows, beside those of the retention. A final dot stands for the name of a column.
const FOLLOWED: &[&str] = &[
    "commit.manifest-merge.enabled",
    "commit.manifest.min-count-to-merge",
    "commit.manifest.target-size-bytes",
    "write.data.path",
    "write.metadata.compression-codec",
    "write.metadata.metrics.column.",
    "write.metadata.metrics.default",
    "write.metadata.metrics.max-inferred-column-defaults",
    "write.metadata.path",
    "write.parquet.bloom-filter-enabled.column.",
    "write.parquet.bloom-filter-fpp.column.",
    "write.parquet.compression-codec",
    "write.parquet.compression-level",
    "write.parquet.dict-size-bytes",
    "write.parquet.page-row-limit",
    "write.parquet.page-size-bytes",
    "write.parquet.row-group-size-bytes",
];

/// The properties among `options`.
pub(super) fn declared(options: &Options) -> Result<Properties> {
    let mut given = Properties::new();
    for option in PROPERTIES.iter().flat_map(|spec| options.parts(spec).map(|part| spec.of(part))) {
        if option.name != UPSERT.name {
            let value = options.required(option.clone())?;
            check(&option.name, value).map_err(|error| options.value_error(option.clone(), error))?;
            given.insert(option.name.to_string(), value.to_owned());
        }
    }
    Ok(given)
}

/// Refuses a value that a property of this name cannot have. It would stay in the table, and be ignored.
fn check(name: &str, value: &str) -> Result<()> {
    let is_number = ["-ms", "-bytes", "-max", "-to-keep", "-to-merge"].iter().any(|end| name.ends_with(end));
    let takes = match name {
        "write.parquet.compression-codec" => Takes::Choice(&["zstd", "snappy", "gzip", "uncompressed"]),
        "write.metadata.compression-codec" => Takes::Choice(&["none", "gzip"]),
        _ if name.ends_with(".enabled") => Takes::Flag,
        _ if is_number && value.parse::<u64>().is_err() => {
            return Err(Error::invalid(format!("'{value}' is not a whole number")));
        }
        _ => Takes::Text,
    };
    takes.check(&value.to_lowercase())
}

/// A warning for each `declared` property that has no effect on the table with `metadata`.
pub(super) fn warnings(declared: &Properties, metadata: &Metadata) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, value) in declared.iter().filter(|(name, _)| !retention::PROPERTIES.contains(&name.as_str())) {
        let stored = metadata.properties.get(name).map(String::as_str);
        if !stored.is_some_and(|stored| stored.trim().eq_ignore_ascii_case(value.trim())) {
            let difference = differing_property(name, value, stored);
            warnings.push(format!(
                "{difference}; the table keeps its own: alter it with another engine, or remove the option"
            ));
        } else if !is_followed(name, value) {
            warnings.push(format!(
                "the table property {name} = {value} is stored for other engines, and has no effect on Highwater"
            ));
        }
    }
    if is_copy_on_write(metadata) && !can_write_all_columns(metadata) {
        warnings.push(
            "delete files are written despite copy-on-write, because the type of a column cannot be written".into(),
        );
    }
    warnings
}

fn is_followed(name: &str, value: &str) -> bool {
    if ROW_LEVEL_MODES.contains(&name) {
        return matches!(value.to_lowercase().as_str(), "copy-on-write" | "merge-on-read");
    }
    FOLLOWED.iter().any(|known| *known == name || (known.ends_with('.') && name.starts_with(known)))
}

/// True if the table asks for rewritten files in the place of delete files. Unlike in Spark, that is not the default.
pub(super) fn is_copy_on_write(metadata: &Metadata) -> bool {
    let mode = ROW_LEVEL_MODES.iter().find_map(|name| metadata.properties.get(*name));
    mode.is_some_and(|mode| mode.eq_ignore_ascii_case("copy-on-write"))
}

/// False if rewriting another engine's file would lose values.
pub(super) fn can_write_all_columns(metadata: &Metadata) -> bool {
    metadata.schema().fields.iter().all(|field| field.kind.is_writable() && !field.kind.has_nested_defaults())
}

/// The options `parquet.*`. Those that the definition gives override the table's properties.
pub(super) struct ParquetOptions {
    settings: Settings,
    has_compression: bool,
    has_group_bytes: bool,
}

impl ParquetOptions {
    pub fn of(options: &Options) -> Result<ParquetOptions> {
        Ok(ParquetOptions {
            settings: options.parquet_settings("")?,
            has_compression: options.is_given(&PARQUET_COMPRESSION),
            has_group_bytes: options.is_given(&PARQUET_GROUP_BYTES),
        })
    }

    /// The settings of the Parquet writer for a table with these `properties`. Invalid values count as unset.
    pub fn for_table(&self, properties: &Properties) -> WriterPropertiesBuilder {
        let text = |name: &str| properties.get(&format!("write.parquet.{name}")).map(|text| text.trim().to_lowercase());
        let size = |name: &str| text(name)?.parse::<usize>().ok().filter(|size| *size > 0);
        let mut settings = self.settings.clone();
        match text("compression-codec").filter(|_| !self.has_compression).as_deref() {
            Some("uncompressed") => settings.compression = Compression::None,
            Some("snappy") => settings.compression = Compression::Snappy,
            Some("gzip") => settings.compression = Compression::Gzip,
            _ => {}
        }
        if let Some(bytes) = size("row-group-size-bytes").filter(|_| !self.has_group_bytes) {
            settings.group_bytes = bytes as u64;
        }
        let mut writer = settings.properties();
        if let Some(codec) = text("compression-level").and_then(|level| with_level(settings.compression, &level)) {
            writer = writer.set_compression(codec);
        }
        if let Some(bytes) = size("page-size-bytes") {
            writer = writer.set_data_page_size_limit(bytes);
        }
        if let Some(rows) = size("page-row-limit") {
            writer = writer.set_data_page_row_count_limit(rows);
        }
        if let Some(bytes) = size("dict-size-bytes") {
            writer = writer.set_dictionary_page_size_limit(bytes);
        }
        let enabled = properties.iter().filter(|(_, value)| parse_flag(value) == Some(true));
        for column in enabled.filter_map(|(name, _)| name.strip_prefix("write.parquet.bloom-filter-enabled.column.")) {
            let rate = text(&format!("bloom-filter-fpp.column.{column}")).and_then(|rate| rate.parse::<f64>().ok());
            let rate = rate.filter(|rate| *rate > 0.0 && *rate < 1.0).unwrap_or(0.01);
            let path = ColumnPath::new(column.split('.').map(str::to_owned).collect());
            writer = writer.set_column_bloom_filter_fpp(path, rate);
        }
        writer
    }
}

fn with_level(compression: Compression, level: &str) -> Option<Codec> {
    match compression {
        Compression::Zstd => ZstdLevel::try_new(level.parse().ok()?).ok().map(Codec::ZSTD),
        Compression::Gzip => GzipLevel::try_new(level.parse().ok()?).ok().map(Codec::GZIP),
        Compression::None | Compression::Snappy => None,
    }
}
