//! Resolves the imports of a `.proto` file: files beside it or in a registry, and those that every registry and compiler has built in.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use highwater_core::error::{Error, Result};
use highwater_core::text::{decode, mark_length};
use highwater_core::{access, bundle};
use prost_reflect::DescriptorPool;
use prost_reflect::prost::Message;
use prost_reflect::prost_types::FileDescriptorProto;
use protox::Compiler;
use protox::file::{ChainFileResolver, File, FileResolver, GoogleFileResolver};
use std::fmt::Write;
use std::path::{Component, Path, PathBuf};

/// Name given to the compiled file. No import can have it, while the file's real name may also be that of an import.
const FILE: &str = "(file).proto";

/// Files of Confluent and Google that schemas import without providing them: name, imports, declarations. Names and field numbers are those
/// of the originals; the package follows from the path.
const BUILT_IN: [(&str, &[&str], &str); 19] = [
    (
        CONFLUENT_META,
        &["google/protobuf/descriptor.proto"],
        "message Meta { string doc = 1; map<string, string> params = 2; repeated string tags = 3; }
         extend google.protobuf.FileOptions { Meta file_meta = 1088; }
         extend google.protobuf.MessageOptions { Meta message_meta = 1088; }
         extend google.protobuf.FieldOptions { Meta field_meta = 1088; }
         extend google.protobuf.EnumOptions { Meta enum_meta = 1088; }
         extend google.protobuf.EnumValueOptions { Meta enum_value_meta = 1088; }",
    ),
    ("confluent/type/decimal.proto", &[], "message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }"),
    (
        "google/type/calendar_period.proto",
        &[],
        "enum CalendarPeriod { CALENDAR_PERIOD_UNSPECIFIED = 0; DAY = 1; WEEK = 2; FORTNIGHT = 3; MONTH = 4; QUARTER = 5; HALF = 6; YEAR = 7; }",
    ),
    (
        "google/type/color.proto",
        &["google/protobuf/wrappers.proto"],
        "message Color { float red = 1; float green = 2; float blue = 3; google.protobuf.FloatValue alpha = 4; }",
    ),
    ("google/type/date.proto", &[], "message Date { int32 year = 1; int32 month = 2; int32 day = 3; }"),
    (
        "google/type/datetime.proto",
        &["google/protobuf/duration.proto"],
        "message DateTime {
           int32 year = 1; int32 month = 2; int32 day = 3; int32 hours = 4; int32 minutes = 5; int32 seconds = 6; int32 nanos = 7;
           oneof time_offset { google.protobuf.Duration utc_offset = 8; TimeZone time_zone = 9; }
         }
         message TimeZone { string id = 1; string version = 2; }",
    ),
    (
        "google/type/dayofweek.proto",
        &[],
        "enum DayOfWeek {
           DAY_OF_WEEK_UNSPECIFIED = 0; MONDAY = 1; TUESDAY = 2; WEDNESDAY = 3; THURSDAY = 4; FRIDAY = 5; SATURDAY = 6; SUNDAY = 7;
         }",
    ),
    ("google/type/decimal.proto", &[], "message Decimal { string value = 1; }"),
    (
        "google/type/expr.proto",
        &[],
        "message Expr { string expression = 1; string title = 2; string description = 3; string location = 4; }",
    ),
    ("google/type/fraction.proto", &[], "message Fraction { int64 numerator = 1; int64 denominator = 2; }"),
    (
        "google/type/interval.proto",
        &["google/protobuf/timestamp.proto"],
        "message Interval { google.protobuf.Timestamp start_time = 1; google.protobuf.Timestamp end_time = 2; }",
    ),
    ("google/type/latlng.proto", &[], "message LatLng { double latitude = 1; double longitude = 2; }"),
    ("google/type/localized_text.proto", &[], "message LocalizedText { string text = 1; string language_code = 2; }"),
    ("google/type/money.proto", &[], "message Money { string currency_code = 1; int64 units = 2; int32 nanos = 3; }"),
    (
        "google/type/month.proto",
        &[],
        "enum Month {
           MONTH_UNSPECIFIED = 0; JANUARY = 1; FEBRUARY = 2; MARCH = 3; APRIL = 4; MAY = 5; JUNE = 6;
           JULY = 7; AUGUST = 8; SEPTEMBER = 9; OCTOBER = 10; NOVEMBER = 11; DECEMBER = 12;
         }",
    ),
    (
        "google/type/phone_number.proto",
        &[],
        "message PhoneNumber {
           message ShortCode { string region_code = 1; string number = 2; }
           oneof kind { string e164_number = 1; ShortCode short_code = 2; }
           string extension = 3;
         }",
    ),
    (
        "google/type/postal_address.proto",
        &[],
        "message PostalAddress {
           int32 revision = 1; string region_code = 2; string language_code = 3; string postal_code = 4; string sorting_code = 5;
           string administrative_area = 6; string locality = 7; string sublocality = 8;
           repeated string address_lines = 9; repeated string recipients = 10; string organization = 11;
         }",
    ),
    ("google/type/quaternion.proto", &[], "message Quaternion { double x = 1; double y = 2; double z = 3; double w = 4; }"),
    (
        "google/type/timeofday.proto",
        &[],
        "message TimeOfDay { int32 hours = 1; int32 minutes = 2; int32 seconds = 3; int32 nanos = 4; }",
    ),
];

const CONFLUENT_META: &str = "confluent/meta.proto";

/// True if the file is built in, so that it need not be registered with a schema that imports it.
pub(super) fn is_built_in(name: &str) -> bool {
    name.starts_with("google/protobuf/") || BUILT_IN.iter().any(|(own, ..)| *own == name)
}

/// Compiles `text`. Returns all that it and its imports declare, and its own file name there. `others` finds imports that are not built in.
pub(super) fn compiled(text: &str, others: impl FileResolver + 'static) -> Result<(DescriptorPool, &'static str)> {
    let mut resolver = ChainFileResolver::new();
    resolver.add(RootResolver(text.to_owned()));
    resolver.add(others);
    resolver.add(GoogleFileResolver::new());
    resolver.add(BuiltInResolver);
    let mut compiler = Compiler::with_file_resolver(resolver);
    let compiler = compiler.include_imports(true);
    compiler.open_file(FILE).map_err(|error| Error::invalid(format!("it cannot be compiled: {error}")))?;
    Ok((compiler.descriptor_pool(), FILE))
}

/// Parses `text` as file `name`, without its byte order mark. If it uses the options of [`CONFLUENT_META`] without importing it, as schemas
/// of Kafka Connect and ksqlDB do, the import is added.
fn file(name: &str, text: &str) -> Result<File, protox::Error> {
    let file = super::editions::parse(name, &text[mark_length(text.as_bytes())..])?;
    let mut declared = file.file_descriptor_proto().clone();
    let imports_meta = || declared.dependency.iter().any(|import| import == CONFLUENT_META);
    if name == CONFLUENT_META || !text.contains("(confluent.") || imports_meta() {
        return Ok(file);
    }
    declared.dependency.push(CONFLUENT_META.to_owned());
    Ok(File::from_file_descriptor_proto(declared))
}

/// As [`file()`], but `text` may also be a file's descriptor in base64. Confluent's Python client registers that, and Apicurio returns it so.
fn registered_file(name: &str, text: &str) -> Result<File, protox::Error> {
    let decoded = BASE64_STANDARD.decode(text).ok().and_then(|bytes| FileDescriptorProto::decode(&*bytes).ok());
    let Some(declared) = decoded else { return file(name, text) };
    Ok(File::from_file_descriptor_proto(FileDescriptorProto { name: Some(name.to_owned()), ..declared }))
}

/// Resolves the file that is compiled, from its text.
struct RootResolver(String);

impl FileResolver for RootResolver {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        match name {
            FILE => registered_file(name, &self.0),
            _ => Err(protox::Error::file_not_found(name)),
        }
    }
}

/// Resolves imports from a list of names and texts.
pub(super) struct MemoryResolver(pub(super) Vec<(String, String)>);

impl FileResolver for MemoryResolver {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        match self.0.iter().find(|(own, _)| own == name) {
            Some((_, text)) => registered_file(name, text),
            None => Err(protox::Error::file_not_found(name)),
        }
    }
}

/// Resolves imports from the folders around a file on disk. Imports are relative to the folder that a compiler is started with,
/// `protoc -I`: the nearest folder that has the import, from that of the file itself upwards.
pub(super) struct DirectoryResolver(pub(super) PathBuf);

/// The folders above a file in which a bundle is searched. The machine that has made it may have more than this one.
const BUNDLE_FOLDERS_MAX: usize = 64;

impl DirectoryResolver {
    /// The import `name` as seen from the table's option, and its path on disk.
    fn find(&self, name: &str) -> Option<(PathBuf, PathBuf)> {
        let own = std::path::absolute(&self.0).ok()?;
        let upwards = std::iter::successors(Some(self.0.join("..")), |folder| Some(folder.join("..")));
        let written = upwards.map(|folder| folder.join(name));
        // the compiled file may have the same name as its import, and must not import itself
        let own_name = bundle::name_of(&self.0, &self.0);
        let is_bundled = |written: &PathBuf| bundle::find(written).is_some_and(|name| name != own_name);
        if let Some(written) = written.clone().take(BUNDLE_FOLDERS_MAX).find(is_bundled) {
            return Some((written.clone(), written));
        }
        let mut on_disk = written.zip(own.ancestors().skip(1).map(|folder| folder.join(name)));
        on_disk.find(|(_, path)| *path != own && path.is_file()).filter(|(_, path)| access::check_part(path).is_ok())
    }

    /// The text of the import `name`.
    pub(super) fn read(&self, name: &str) -> Result<String, protox::Error> {
        let inside = Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
        let (written, path) = self.find(name).filter(|_| inside).ok_or_else(|| protox::Error::file_not_found(name))?;
        let bytes = bundle::read(&written, &path).map_err(protox::Error::new)?.map_err(protox::Error::new)?;
        decode(&bytes).map_err(|error| protox::Error::new(error.within(name)))
    }
}

impl FileResolver for DirectoryResolver {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        file(name, &self.read(name)?)
    }
}

/// Resolves the files in [`BUILT_IN`].
struct BuiltInResolver;

impl FileResolver for BuiltInResolver {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        let found = BUILT_IN.iter().find(|(own, ..)| *own == name);
        let Some((_, imports, declarations)) = found else { return Err(protox::Error::file_not_found(name)) };
        let package = name.rsplit_once('/').map_or("", |(folder, _)| folder).replace('/', ".");
        let mut text = format!("syntax = \"proto3\"; package {package};\n");
        for import in *imports {
            let _ = writeln!(text, "import \"{import}\";");
        }
        file(name, &(text + declarations))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_builtin_files_can_be_imported_together() {
        let imports: String = BUILT_IN.iter().map(|(name, ..)| format!("import \"{name}\";\n")).collect();
        let text = format!(
            "syntax = \"proto3\";\n{imports}message Row {{ confluent.type.Decimal d = 1; google.type.Decimal e = 2; }}"
        );
        let (pool, _) = compiled(&text, MemoryResolver(Vec::new())).unwrap();
        for name in ["google.type.PhoneNumber.ShortCode", "google.type.TimeZone", "confluent.Meta", "Row"] {
            assert!(pool.get_message_by_name(name).is_some(), "{name}");
        }
        assert!(BUILT_IN.iter().all(|(name, ..)| is_built_in(name)) && !is_built_in("google/rpc/status.proto"));
    }

    #[test]
    fn options_of_confluent_need_no_import() {
        let text = "\u{feff}syntax = \"proto3\"; message Row { int32 n = 1 [(confluent.field_meta) = { params: [{ key: \"a\", value: \"b\" }] }]; }";
        assert!(compiled(text, MemoryResolver(Vec::new())).unwrap().0.get_message_by_name("Row").is_some());
    }
}
