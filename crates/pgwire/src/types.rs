//! PostgreSQL's data types, and the mapping from Arrow types.

use arrow::datatypes::{DataType, Field};
use std::fmt;

/// A data type, by its OID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Type(pub u32);

/// The `pg_type` entry of a base type.
struct BaseType {
    id: Type,
    name: &'static str,
    sql_name: &'static str,
    length: i16,
    category: char,
    /// The OID of its array type, or 0.
    array: u32,
}

macro_rules! base_types {
    ($($constant:ident $oid:literal $name:literal $sql_name:literal, $length:literal $category:literal $array:literal;)*) => {
        impl Type {
            $(pub const $constant: Type = Type($oid);)*
        }

        const BASE_TYPES: &[BaseType] = &[$(BaseType {
            id: Type::$constant, name: $name, sql_name: $sql_name, length: $length, category: $category, array: $array,
        }),*];
    };
}

base_types! {
    BOOL 16 "bool" "boolean", 1 'B' 1000;
    BYTEA 17 "bytea" "bytea", -1 'U' 1001;
    CHAR 18 "char" "\"char\"", 1 'Z' 1002;
    NAME 19 "name" "name", 64 'S' 1003;
    INT8 20 "int8" "bigint", 8 'N' 1016;
    INT2 21 "int2" "smallint", 2 'N' 1005;
    INT2VECTOR 22 "int2vector" "int2vector", -1 'A' 1006;
    INT4 23 "int4" "integer", 4 'N' 1007;
    REGPROC 24 "regproc" "regproc", 4 'N' 1008;
    TEXT 25 "text" "text", -1 'S' 1009;
    OID 26 "oid" "oid", 4 'N' 1028;
    XID 28 "xid" "xid", 4 'U' 1011;
    OIDVECTOR 30 "oidvector" "oidvector", -1 'A' 1013;
    JSON 114 "json" "json", -1 'U' 199;
    PG_NODE_TREE 194 "pg_node_tree" "pg_node_tree", -1 'Z' 0;
    FLOAT4 700 "float4" "real", 4 'N' 1021;
    FLOAT8 701 "float8" "double precision", 8 'N' 1022;
    UNKNOWN 705 "unknown" "unknown", -2 'X' 0;
    ACLITEM 1033 "aclitem" "aclitem", 12 'U' 1034;
    BPCHAR 1042 "bpchar" "character", -1 'S' 1014;
    VARCHAR 1043 "varchar" "character varying", -1 'S' 1015;
    DATE 1082 "date" "date", 4 'D' 1182;
    TIME 1083 "time" "time without time zone", 8 'D' 1183;
    TIMESTAMP 1114 "timestamp" "timestamp without time zone", 8 'D' 1115;
    TIMESTAMPTZ 1184 "timestamptz" "timestamp with time zone", 8 'D' 1185;
    INTERVAL 1186 "interval" "interval", 16 'T' 1187;
    NUMERIC 1700 "numeric" "numeric", -1 'N' 1231;
    REGCLASS 2205 "regclass" "regclass", 4 'N' 2210;
    REGTYPE 2206 "regtype" "regtype", 4 'N' 2211;
    RECORD 2249 "record" "record", -1 'P' 2287;
    VOID 2278 "void" "void", 4 'P' 0;
    UUID 2950 "uuid" "uuid", 16 'U' 2951;
    JSONB 3802 "jsonb" "jsonb", -1 'U' 3807;
    REGNAMESPACE 4089 "regnamespace" "regnamespace", 4 'N' 4090;
    REGROLE 4096 "regrole" "regrole", 4 'N' 4097;
}

/// A type modifier counts the header of a value, too.
const MODIFIER_OFFSET: i32 = 4;

impl Type {
    pub const NAME_ARRAY: Type = Type(1003);
    pub const TEXT_ARRAY: Type = Type(1009);

    /// All base types and their arrays.
    pub fn all() -> impl Iterator<Item = Type> {
        BASE_TYPES.iter().flat_map(|base| [Some(base.id), base.id.array()]).flatten()
    }

    /// The type that SQL calls `name`, which has no modifiers.
    pub fn named(name: &str) -> Option<Type> {
        let name = name.trim().to_lowercase();
        let name = name.strip_prefix("pg_catalog.").unwrap_or(&name);
        let element = name.trim_end_matches("[]").trim_start_matches('_');
        let base = match element {
            "int" => Type::INT4,
            "float" => Type::FLOAT8,
            "decimal" => Type::NUMERIC,
            "char" => Type::BPCHAR,
            _ => BASE_TYPES.iter().find(|base| base.name == element.trim_matches('"') || base.sql_name == element)?.id,
        };
        if element == name { Some(base) } else { base.array() }
    }

    /// The type in which values of `data_type` are sent.
    pub fn of(data_type: &DataType) -> Type {
        use DataType as D;
        match data_type {
            D::Boolean => Type::BOOL,
            D::Int8 | D::UInt8 | D::Int16 => Type::INT2,
            D::UInt16 | D::Int32 => Type::INT4,
            D::UInt32 | D::Int64 => Type::INT8,
            D::UInt64 | D::Decimal32(..) | D::Decimal64(..) | D::Decimal128(..) | D::Decimal256(..) => Type::NUMERIC,
            D::Float16 | D::Float32 => Type::FLOAT4,
            D::Float64 => Type::FLOAT8,
            D::Binary | D::LargeBinary | D::BinaryView | D::FixedSizeBinary(_) => Type::BYTEA,
            D::Date32 | D::Date64 => Type::DATE,
            D::Time32(_) | D::Time64(_) => Type::TIME,
            D::Timestamp(_, None) => Type::TIMESTAMP,
            D::Timestamp(_, Some(_)) => Type::TIMESTAMPTZ,
            D::Interval(_) | D::Duration(_) => Type::INTERVAL,
            D::List(element) if !element.data_type().is_nested() => {
                Type::of(element.data_type()).array().unwrap_or(Type::JSON)
            }
            nested if nested.is_nested() => Type::JSON,
            _ => Type::TEXT,
        }
    }

    fn base(self) -> Option<&'static BaseType> {
        BASE_TYPES.iter().find(|base| base.id == self)
    }

    /// The type of an array of this type.
    pub fn array(self) -> Option<Type> {
        self.base().filter(|base| base.array != 0).map(|base| Type(base.array))
    }

    /// The type of the elements, if this is an array.
    pub fn element(self) -> Option<Type> {
        match self {
            Type(0) => None,
            Type::INT2VECTOR => Some(Type::INT2),
            Type::OIDVECTOR => Some(Type::OID),
            _ => BASE_TYPES.iter().find(|base| base.array == self.0).map(|base| base.id),
        }
    }

    /// The type's name in `pg_type`.
    pub fn name(self) -> String {
        match self.base() {
            Some(base) => base.name.to_owned(),
            None => self.element().map_or_else(String::new, |element| format!("_{}", element.name())),
        }
    }

    /// Bytes of a value; negative if that varies.
    pub fn length(self) -> i16 {
        self.base().map_or(-1, |base| base.length)
    }

    /// `typcategory`: types of one category can be compared with each other.
    pub fn category(self) -> char {
        self.base().map_or('A', |base| base.category)
    }

    pub fn is_integer(self) -> bool {
        matches!(self, Type::INT2 | Type::INT4 | Type::INT8)
    }

    pub fn is_string(self) -> bool {
        matches!(self.category(), 'S' | 'Z' | 'X')
    }

    /// True for `regclass` and the other OIDs that are written as names.
    pub fn is_oid_alias(self) -> bool {
        matches!(self, Type::REGCLASS | Type::REGTYPE | Type::REGPROC | Type::REGNAMESPACE | Type::REGROLE)
    }

    /// This type, or `text` for a literal or parameter whose context gives it none.
    pub fn or_text(self) -> Type {
        if self == Type::UNKNOWN { Type::TEXT } else { self }
    }

    /// The type's name in SQL, as `format_type` gives it.
    pub fn format(self, modifier: i32) -> String {
        match (self.base(), self.element(), precision_and_scale(modifier)) {
            (_, _, Some((precision, scale))) if self == Type::NUMERIC => format!("numeric({precision},{scale})"),
            (Some(base), ..) => base.sql_name.to_owned(),
            (None, Some(element), _) => format!("{}[]", element.format(modifier)),
            (None, None, _) => if self.0 == 0 { "-" } else { "???" }.to_owned(),
        }
    }
}

impl fmt::Display for Type {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.format(-1))
    }
}

/// Decodes the type modifier of a `numeric`.
pub fn precision_and_scale(modifier: i32) -> Option<(i32, i32)> {
    (modifier >= MODIFIER_OFFSET).then(|| ((modifier - MODIFIER_OFFSET) >> 16, (modifier - MODIFIER_OFFSET) & 0xffff))
}

/// PostgreSQL's limit for the columns of a result.
pub const COLUMNS_MAX: usize = 1664;

/// A column of a table or a result.
#[derive(Debug, Clone)]
pub struct Column {
    pub name: String,
    pub data_type: Type,
    /// The type modifier, or -1.
    pub modifier: i32,
}

impl Column {
    pub fn new(name: impl Into<String>, data_type: Type) -> Column {
        Column { name: name.into(), data_type, modifier: -1 }
    }

    pub fn of(field: &Field) -> Column {
        let modifier = match *field.data_type() {
            DataType::Decimal128(precision, scale @ 0..) | DataType::Decimal256(precision, scale @ 0..) => {
                (i32::from(precision) << 16) + i32::from(scale) + MODIFIER_OFFSET
            }
            _ => -1,
        };
        Column { name: field.name().clone(), data_type: Type::of(field.data_type()), modifier }
    }
}
