//! Scalar functions with fixed types that are NULL if an argument is.

use super::cast::convert;
use super::{Context, strings};
use crate::catalog::names::{parse_ident, quote_ident};
use crate::catalog::{PG_CATALOG, PUBLIC, Table, UTF8_ENCODING};
use crate::error::Result;
use crate::settings::SERVER_VERSION;
use crate::types::Type;
use crate::value::{Value, text};

type Body = fn(&Context, &[Value]) -> Result<Value>;

pub struct Function {
    /// The types of the arguments; `unknown` takes any.
    pub parameters: &'static [Type],
    pub required: usize,
    pub result: Type,
    pub body: Body,
}

/// Defines `find`. Each entry is `names (required types; optional types) -> type = body;`.
macro_rules! functions {
    ($($($name:literal)|+ ($($required:ident),* $(; $($optional:ident),+)?) -> $result:ident = $body:expr;)*) => {
        pub fn find(name: &str) -> Option<Function> {
            match name {
                $($($name)|+ => Some(Function {
                    parameters: &[$(Type::$required,)* $($(Type::$optional),+)?],
                    required: <[Type]>::len(&[$(Type::$required),*]),
                    result: Type::$result,
                    body: $body,
                }),)*
                _ => None,
            }
        }
    };
}

functions! {
    // the session
    "version" () -> TEXT = |_, _| Ok(format!("PostgreSQL {SERVER_VERSION}").into());
    "current_database" | "current_catalog" () -> NAME = |context, _| Ok(context.catalog.database.into());
    "current_user" | "current_role" | "session_user" | "user" () -> NAME = user;
    "current_schema" () -> NAME = |_, _| Ok(PUBLIC.into());
    "current_schemas" (BOOL) -> NAME_ARRAY = current_schemas;
    "current_setting" (TEXT; BOOL) -> TEXT = current_setting;
    "set_config" (TEXT, TEXT, BOOL) -> TEXT = set_config;
    "now" | "current_timestamp" () -> TIMESTAMPTZ = |context, _| Ok(context.catalog.now.into());
    "pg_backend_pid" () -> INT4 = |context, _| Ok(context.catalog.backend_id.into());
    "pg_is_in_recovery" () -> BOOL = |_, _| Ok(false.into());
    "pg_my_temp_schema" () -> OID = |_, _| Ok(0.into());
    "pg_advisory_unlock_all" () -> VOID = |_, _| Ok("".into());
    "pg_encoding_to_char" | "pg_client_encoding" | "getdatabaseencoding" (; INT4) -> NAME = |_, _| Ok("UTF8".into());
    "pg_char_to_encoding" (NAME) -> INT4 = |_, values| Ok(if values[0].text() == "UTF8" { UTF8_ENCODING } else { -1 }.into());

    // objects of the catalog
    "pg_get_userbyid" (OID) -> NAME = user;
    "pg_table_is_visible" (OID) -> BOOL = table_is_visible;
    "pg_type_is_visible" | "pg_function_is_visible" | "pg_collation_is_visible" | "pg_opclass_is_visible"
        | "pg_opfamily_is_visible" | "pg_operator_is_visible" | "pg_conversion_is_visible" | "pg_ts_config_is_visible"
        | "pg_statistics_obj_is_visible" (OID) -> BOOL = |_, _| Ok(true.into());
    "pg_relation_is_publishable" | "pg_is_other_temp_schema" (OID) -> BOOL = |_, _| Ok(false.into());
    "to_regclass" (TEXT) -> REGCLASS = |context, values| look_up(context, values, Type::REGCLASS);
    "to_regtype" (TEXT) -> REGTYPE = |context, values| look_up(context, values, Type::REGTYPE);
    "to_regnamespace" (TEXT) -> REGNAMESPACE = |context, values| look_up(context, values, Type::REGNAMESPACE);
    "has_table_privilege" | "has_any_column_privilege" (UNKNOWN, UNKNOWN; TEXT) -> BOOL = has_table_privilege;
    "has_schema_privilege" | "has_database_privilege" | "has_column_privilege" | "pg_has_role"
        (UNKNOWN, UNKNOWN; UNKNOWN, TEXT) -> BOOL = has_privilege;

    // no object has a comment, a definition or a size on disk
    "obj_description" | "col_description" | "shobj_description" (OID; UNKNOWN) -> TEXT = null;
    "pg_get_expr" (TEXT, OID; BOOL) -> TEXT = null;
    "pg_get_serial_sequence" (TEXT, TEXT) -> TEXT = null;
    "pg_get_indexdef" (OID; INT4, BOOL) -> TEXT = null;
    "pg_get_constraintdef" | "pg_get_triggerdef" | "pg_get_ruledef" | "pg_get_viewdef" (OID; BOOL) -> TEXT = null;
    "pg_get_function_result" | "pg_get_function_arguments" | "pg_get_function_identity_arguments"
        | "pg_get_partkeydef" | "pg_get_statisticsobjdef_columns" | "pg_tablespace_location" (OID) -> TEXT = null;
    "pg_table_size" | "pg_relation_size" | "pg_total_relation_size" | "pg_database_size" (UNKNOWN) -> INT8 = null;
    "pg_size_pretty" (INT8) -> TEXT = |_, values| Ok(format!("{} bytes", values[0].int()).into());

    // strings
    "lower" (TEXT) -> TEXT = |_, values| Ok(values[0].text().to_lowercase().into());
    "upper" (TEXT) -> TEXT = |_, values| Ok(values[0].text().to_uppercase().into());
    "length" | "char_length" (TEXT) -> INT4 = |_, values| Ok(values[0].text().chars().count().into());
    "btrim" (TEXT; TEXT) -> TEXT = |_, values| Ok(values[0].text().trim_matches(strings::trimmed(values)).into());
    "ltrim" (TEXT; TEXT) -> TEXT = |_, values| Ok(values[0].text().trim_start_matches(strings::trimmed(values)).into());
    "rtrim" (TEXT; TEXT) -> TEXT = |_, values| Ok(values[0].text().trim_end_matches(strings::trimmed(values)).into());
    "substr" | "substring" (TEXT, INT4; INT4) -> TEXT = strings::substr;
    "strpos" (TEXT, TEXT) -> INT4 = strings::strpos;
    "split_part" (TEXT, TEXT, INT4) -> TEXT = strings::split_part;
    "replace" (TEXT, TEXT, TEXT) -> TEXT = replace;
    "quote_ident" (TEXT) -> TEXT = |_, values| Ok(quote_ident(values[0].text()).into());
    "quote_literal" (TEXT) -> TEXT = |_, values| Ok(text::quote(values[0].text()).into());
    "parse_ident" (TEXT) -> TEXT_ARRAY = |_, values| parse_ident(values[0].text()).map(Value::from_iter);

    // arrays
    "string_to_array" (TEXT, TEXT) -> TEXT_ARRAY = |_, values| strings::split(values[0].text(), values[1].text());
    "array_to_string" (TEXT_ARRAY, TEXT) -> TEXT = |_, values| strings::join(values[0].elements(), values[1].text());
    "cardinality" (TEXT_ARRAY) -> INT4 = |_, values| Ok(values[0].elements().len().into());
    "array_length" | "array_upper" (TEXT_ARRAY, INT4) -> INT4 = |_, values| Ok(dimension(values).into());
    "array_lower" (TEXT_ARRAY, INT4) -> INT4 = |_, values| Ok(dimension(values).map(|_| 1).into());
}

fn null(_: &Context, _: &[Value]) -> Result<Value> {
    Ok(Value::Null)
}

fn user(context: &Context, _: &[Value]) -> Result<Value> {
    Ok(context.catalog.user.into())
}

fn current_schemas(_: &Context, arguments: &[Value]) -> Result<Value> {
    Ok(arguments[0].is_true().then_some(PG_CATALOG).into_iter().chain([PUBLIC]).collect())
}

fn current_setting(context: &Context, arguments: &[Value]) -> Result<Value> {
    match context.catalog.settings.borrow().get(arguments[0].text()) {
        Err(_) if arguments.get(1).is_some_and(Value::is_true) => Ok(Value::Null),
        found => found.map(|(_, value)| value.into()),
    }
}

fn set_config(context: &Context, arguments: &[Value]) -> Result<Value> {
    context.catalog.settings.borrow_mut().set(arguments[0].text(), arguments[1].text(), arguments[2].is_true())?;
    current_setting(context, &arguments[..1])
}

fn table_is_visible(context: &Context, arguments: &[Value]) -> Result<Value> {
    Ok(context.catalog.table(arguments[0].int())?.map(Table::is_visible).into())
}

fn look_up(context: &Context, arguments: &[Value], alias: Type) -> Result<Value> {
    context.catalog.look_up(arguments[0].text(), alias).map(Value::from)
}

/// Everything may be read, and nothing written. The last argument lists privileges, of which one is enough.
fn has_privilege(_: &Context, arguments: &[Value]) -> Result<Value> {
    let wanted = arguments.last().map_or("", Value::text).to_lowercase();
    Ok(wanted.split(',').any(|privilege| ["select", "usage", "connect", "member"].contains(&privilege.trim())).into())
}

fn has_table_privilege(context: &Context, arguments: &[Value]) -> Result<Value> {
    convert(context, arguments[arguments.len() - 2].clone(), Type::UNKNOWN, Type::REGCLASS)?;
    has_privilege(context, arguments)
}

fn replace(_: &Context, arguments: &[Value]) -> Result<Value> {
    strings::join(strings::split(arguments[0].text(), arguments[1].text())?.elements(), arguments[2].text())
}

/// The length of an array in a dimension, if it has that.
pub fn dimension(arguments: &[Value]) -> Option<usize> {
    Some(arguments[0].elements().len()).filter(|length| *length > 0 && arguments[1].int() == 1)
}
