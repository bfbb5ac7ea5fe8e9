//! Writes MySQL's values as JSON. A value of the binary log is first converted to the form that a query returns.

use crate::cdc::{write_json, write_text};
use arrow::datatypes::DataType;
use chrono::{DateTime, Datelike, Timelike};
use highwater_core::batch::variant::is_variant;
use highwater_core::error::{Error, Result};
use highwater_core::text::decode_windows_1252;
use mysql::Value;
use mysql::binlog::events::{OptionalMetaExtractor, OptionalMetadataField, TableMapEvent};
use mysql::binlog::jsonb::{JsonContainer, JsonDom, JsonNumber, JsonScalar};
use mysql::binlog::row::BinlogRow;
use mysql::binlog::value::BinlogValue;
use mysql::consts::ColumnType::{self, *};
use std::collections::{HashMap, VecDeque};
use std::io;

/// The character sets whose texts in the log are UTF-8, or bytes.
pub(super) const UNCONVERTED: [&str; 5] = ["utf8mb4", "utf8mb3", "utf8", "ascii", "binary"];

/// The first version whose log says of a YEAR whether it is unsigned.
const YEAR_HAS_SIGN: (u8, u8, u8) = (8, 0, 22);

/// Writes a value from a query result, of a column of type `remote`.
pub(super) fn write(out: &mut Vec<u8>, value: &Value, remote: ColumnType, local: &DataType) {
    let fraction = |micros: u32| if micros == 0 { String::new() } else { format!(".{micros:06}") };
    let text = match *value {
        Value::NULL | Value::Date(0, 0, 0, ..) => return out.extend_from_slice(b"null"),
        Value::Bytes(ref bytes) if *local == DataType::Binary => hex::encode(bytes),
        Value::Bytes(ref bytes) if local.is_nested() && !is_variant(local) => return write_json(out, bytes),
        Value::Bytes(ref bytes) if remote == MYSQL_TYPE_BIT => {
            bytes.iter().fold(0_u64, |number, byte| number << 8 | u64::from(*byte)).to_string()
        }
        Value::Bytes(ref bytes) => return write_text(out, bytes),
        Value::Int(number) if *local == DataType::Boolean => (number != 0).to_string(),
        Value::Int(number) => number.to_string(),
        Value::UInt(number) => number.to_string(),
        Value::Float(number) => number.to_string(),
        Value::Double(number) => number.to_string(),
        Value::Date(year, month, day, ..) if matches!(remote, MYSQL_TYPE_DATE | MYSQL_TYPE_NEWDATE) => {
            format!("{year:04}-{month:02}-{day:02}")
        }
        Value::Date(year, month, day, hour, minute, second, micros) => {
            format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}{}", fraction(micros))
        }
        Value::Time(negative, days, hours, minute, second, micros) => {
            let (sign, hours) = (if negative { "-" } else { "" }, days * 24 + u32::from(hours));
            format!("{sign}{hours:02}:{minute:02}:{second:02}{}", fraction(micros))
        }
    };
    write_text(out, text.as_bytes());
}

pub(super) fn unknown_charset(column: &str, charset: &str) -> Error {
    Error::invalid(format!("changes of column \"{column}\" cannot be read in character set {charset}"))
        .help("convert it to utf8mb4, or leave it out")
}

pub(super) fn undecodable(error: io::Error) -> Error {
    Error::data(format!("an event of the binary log cannot be decoded: {error}"))
}

/// A column as the log describes it before the changes of a statement.
pub(super) struct LoggedColumn {
    pub name: String,
    pub kind: ColumnType,
    place: usize,
    /// The members of an ENUM or a SET.
    labels: Vec<Vec<u8>>,
    /// The length of a BINARY(n).
    width: usize,
    /// The library has these two as well, but its lists of the types that have them fit only some versions of the server.
    is_unsigned: bool,
    collation: Option<u16>,
}

impl LoggedColumn {
    /// All columns of `map`, which a server of `version` has written; none if it has no names.
    pub(super) fn all(map: &TableMapEvent, version: (u8, u8, u8)) -> io::Result<Vec<LoggedColumn>> {
        let (mut enums, mut sets) = (VecDeque::new(), VecDeque::new());
        for field in map.iter_optional_meta() {
            match field? {
                OptionalMetadataField::EnumStrValue(all) => {
                    for one in all.iter_values() {
                        enums.push_back(one?.values().iter().map(|label| label.value_raw().to_vec()).collect());
                    }
                }
                OptionalMetadataField::SetStrValue(all) => {
                    for one in all.iter_values() {
                        sets.push_back(one?.values().iter().map(|label| label.value_raw().to_vec()).collect());
                    }
                }
                _ => {}
            }
        }
        let (metadata, mut columns) = (OptionalMetaExtractor::new(map.iter_optional_meta())?, Vec::new());
        let mut signs = metadata.iter_signedness();
        let mut collations = metadata.iter_charset();
        let mut label_collations = metadata.iter_enum_and_set_charset();
        for (place, name) in metadata.iter_column_name().enumerate() {
            let kind = map.get_column_type(place).map_err(io::Error::other)?.unwrap_or(MYSQL_TYPE_NULL);
            let labels = match kind {
                MYSQL_TYPE_ENUM => enums.pop_front().unwrap_or_default(),
                MYSQL_TYPE_SET => sets.pop_front().unwrap_or_default(),
                _ => Vec::new(),
            };
            let width =
                map.get_column_metadata(place).and_then(|bytes| bytes.get(1)).map_or(0, |width| (*width).into());
            let has_sign = kind.is_numeric_type() && (kind != MYSQL_TYPE_YEAR || version >= YEAR_HAS_SIGN);
            let is_unsigned = has_sign && signs.next() == Some(true);
            let collation = match kind {
                MYSQL_TYPE_ENUM | MYSQL_TYPE_SET => label_collations.next().transpose()?,
                _ if kind.is_character_type() || kind == MYSQL_TYPE_VECTOR => collations.next().transpose()?,
                _ => None,
            };
            columns.push(LoggedColumn {
                name: name?.name().into_owned(),
                kind,
                place,
                labels,
                width,
                is_unsigned,
                collation,
            });
        }
        Ok(columns)
    }

    /// This column's value in a whole `row`. `charsets` has the character set of each collation.
    pub(super) fn value(&self, row: &BinlogRow, charsets: &HashMap<u16, String>) -> Result<Value> {
        let value = match row.as_ref(self.place) {
            Some(BinlogValue::Value(value)) => value.clone(),
            Some(BinlogValue::Jsonb(json)) => return Ok(json_text(json.clone().parse().map_err(undecodable)?).into()),
            _ => {
                return Err(Error::invalid(format!("the log has only a part of column \"{}\"", self.name))
                    .help("no session may set binlog_row_value_options"));
            }
        };
        let charset = self.collation.and_then(|collation| charsets.get(&collation)).map_or("binary", String::as_str);
        let bytes = match (self.kind, value) {
            (MYSQL_TYPE_TINY, Value::Int(bits)) => return Ok(self.integer(bits, 8)),
            (MYSQL_TYPE_SHORT, Value::Int(bits)) => return Ok(self.integer(bits, 16)),
            (MYSQL_TYPE_INT24, Value::Int(bits)) => return Ok(self.integer(bits, 24)),
            (MYSQL_TYPE_LONG, Value::Int(bits)) => return Ok(self.integer(bits, 32)),
            (MYSQL_TYPE_LONGLONG, Value::Int(bits)) => return Ok(self.integer(bits, 64)),
            (MYSQL_TYPE_LONGLONG, Value::UInt(bits)) => return Ok(self.integer(bits.cast_signed(), 64)),
            (MYSQL_TYPE_YEAR, Value::Bytes(year)) if year == b"1900" => return Ok(Value::Int(0)),
            (MYSQL_TYPE_TIMESTAMP2, Value::Bytes(seconds)) => {
                return Ok(parse_timestamp(&seconds).unwrap_or(Value::NULL));
            }
            (MYSQL_TYPE_ENUM, Value::Int(number)) => {
                usize::try_from(number - 1).ok().and_then(|index| self.labels.get(index)).cloned().unwrap_or_default()
            }
            (MYSQL_TYPE_SET, Value::Bytes(bits)) => {
                let has = |index: &usize| bits.get(index / 8).is_some_and(|byte| byte >> (index % 8) & 1 == 1);
                (0..self.labels.len()).filter(has).map(|index| &self.labels[index][..]).collect::<Vec<_>>().join(&b',')
            }
            (MYSQL_TYPE_STRING, Value::Bytes(mut bytes)) if charset == "binary" => {
                // the log leaves zeros at the end out
                bytes.resize(self.width.max(bytes.len()), 0);
                bytes
            }
            (_, Value::Bytes(bytes)) => bytes,
            (_, other) => return Ok(other),
        };
        match charset {
            // MySQL's latin1 is Windows-1252.
            "latin1" => Ok(decode_windows_1252(&bytes).into_owned().into()),
            _ if UNCONVERTED.contains(&charset) => Ok(Value::Bytes(bytes)),
            _ => Err(unknown_charset(&self.name, charset)),
        }
    }

    /// The number in the lowest `width` of `bits`.
    fn integer(&self, bits: i64, width: u32) -> Value {
        let unused = 64 - width;
        if !self.is_unsigned {
            return Value::Int(bits << unused >> unused);
        }
        let number = bits.cast_unsigned() << unused >> unused;
        i64::try_from(number).map_or(Value::UInt(number), Value::Int)
    }
}

/// The time in UTC that is `text` seconds after 1970; none for 0, the zero date.
fn parse_timestamp(text: &[u8]) -> Option<Value> {
    let text = std::str::from_utf8(text).ok().filter(|text| *text != "0")?;
    let (seconds, micros) = text.split_once('.').unwrap_or((text, "0"));
    let at = DateTime::from_timestamp(seconds.parse().ok()?, 0)?;
    let [month, day, hour, minute, second] =
        [at.month(), at.day(), at.hour(), at.minute(), at.second()].map(|part| part as u8);
    Some(Value::Date(at.year() as u16, month, day, hour, minute, second, micros.parse().ok()?))
}

/// `json` as the server prints it: with blanks, and shorter keys first.
fn json_text(json: JsonDom) -> String {
    match json {
        JsonDom::Container(JsonContainer::Array(elements)) => {
            format!("[{}]", elements.into_iter().map(json_text).collect::<Vec<_>>().join(", "))
        }
        JsonDom::Container(JsonContainer::Object(members)) => {
            let mut members: Vec<(String, JsonDom)> = members.into_iter().collect();
            members.sort_by(|(one, _), (other, _)| (one.len(), one).cmp(&(other.len(), other)));
            let member =
                |(key, value): (String, JsonDom)| format!("{}: {}", serde_json::Value::from(key), json_text(value));
            format!("{{{}}}", members.into_iter().map(member).collect::<Vec<_>>().join(", "))
        }
        JsonDom::Scalar(JsonScalar::Number(JsonNumber::Decimal(number))) => number.to_string(),
        scalar => serde_json::Value::from(scalar).to_string(),
    }
}
