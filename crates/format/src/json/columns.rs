//! Builds Arrow columns from JSON text.
//!
//! Each column is built from its values in all records at once; so are the fields of a ROW, the elements of an ARRAY, and the keys and
//! values of a MAP.

mod wrapped;

use super::by_name::{Values, ValuesByName, non_null};
use super::padding::Padding;
use crate::declared::{DeclaredField, has_inferred_columns, is_inferred, takes_any_case};
use crate::json_scan::{Scanner, compact, unquoted};
use crate::scalars::{self, Zone};
use crate::swar::{SPARE_BYTES, append_prefix};
use crate::time_types::Meaning;
use crate::variant::text::{Spaces, append_checked, append_parsed, single_value};
use crate::warn_once;
use arrow::array::{
    Array, ArrayRef, ArrowPrimitiveType, BinaryArray, BooleanArray, BooleanBufferBuilder, ListArray, MapArray,
    NullArray, PrimitiveArray, StringArray, StringBuilder, StructArray,
};
use arrow::buffer::{BooleanBuffer, NullBuffer, OffsetBuffer};
use arrow::datatypes::*;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use highwater_core::batch::opaque::Opaque;
use highwater_core::batch::type_name;
use highwater_core::batch::variant::is_variant;
use std::borrow::Cow;
use std::cell::Cell;
use std::collections::HashMap;
use std::sync::Arc;

const YEAR_MICROS: i64 = 365 * 86_400_000_000;

/// Advice for decimals that Kafka Connect wrote as bytes.
const DECIMAL_BYTES: &str = "if the value is a decimal encoded as bytes, keep the schemas in the records, or set decimal.handling.mode = string in Debezium";

/// The first value of a column that does not fit its type.
#[derive(Debug)]
pub(crate) struct Mismatch {
    /// Index of the value in the column.
    pub row: usize,
    /// The names of the fields that it is nested in, outermost first.
    pub path: Vec<String>,
    pub reason: String,
}

impl Mismatch {
    fn at(row: usize, reason: impl Into<String>) -> Self {
        Mismatch { row, path: Vec::new(), reason: reason.into() }
    }
}

/// How the values of a column are read, and what the scan of their records has found.
#[derive(Clone, Copy, Default)]
pub(crate) struct Context<'a> {
    /// True if a value that does not fit is NULL.
    pub lenient: bool,
    pub padding: Padding<'a>,
    /// The fields of the values, if they are of a ROW and need no scan of their own.
    pub fields: Option<&'a ValuesByName<'a, 'a>>,
}

/// Reads one column, or one nested part of a column.
#[derive(Debug, Clone)]
pub(crate) struct ColumnReader {
    /// The name that the table declares.
    pub name: String,
    /// Name and type of the Arrow column.
    pub field: FieldRef,
    pub encoding: Encoding,
    /// What a schema says that the numbers of a date or time stand for.
    pub stored: Option<Meaning>,
    /// For a VARIANT: the strings that stand for the JSON in them.
    pub quoted_json: QuotedJson,
    /// True if values are read as in Flink: BYTES are base64 rather than hexadecimal digits, and INT and BIGINT drop a number's fraction.
    flink: bool,
    /// True if a field with its name in another case is read, too.
    takes_any_case: bool,
    /// True if the type is inferred; then a value that it would change does not fit.
    pub is_inferred: bool,
    /// If the type is inferred: its path, for warnings.
    path: String,
    /// For an inferred ROW: the names of all its fields, if only some are read. Other fields are reported as new.
    known_fields: Option<Arc<[String]>>,
    /// Readers of the nested parts of its type.
    parts: Vec<ColumnReader>,
}

/// The encoding of a value that its column's type alone does not determine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// Numbers are times in this unit.
    Unit(TimeUnit),
    /// Strings are base64 of the unscaled value of a DECIMAL with this scale, as Kafka Connect writes it.
    Unscaled(i8),
    /// Objects have such a string and its scale.
    VariableScale,
}

/// Which strings in a VARIANT column are JSON text, as a database's JSON column is in a change event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QuotedJson {
    Never,
    /// Those that have an object or an array, unless the column is inferred.
    IfNested,
    Always,
}

impl ColumnReader {
    /// A reader for columns like `field`.
    ///
    /// # Errors
    /// Names the column if JSON has no values of its type.
    pub fn new(field: &FieldRef) -> Result<ColumnReader, String> {
        ColumnReader::declared(field, &DeclaredField::of(field), &Fields::empty())
    }

    fn declared(field: &FieldRef, declared: &DeclaredField, siblings: &Fields) -> Result<ColumnReader, String> {
        use DataType as T;
        let kind = field.data_type();
        let known = kind.is_integer()
            || kind.is_nested()
            || matches!(
                kind,
                T::Null | T::Boolean | T::Float32 | T::Float64 | T::Utf8 | T::Binary | T::Date32 | T::Decimal128(..)
            )
            || matches!(kind, T::Timestamp(TimeUnit::Microsecond, _) | T::Time64(TimeUnit::Microsecond));
        let parts = crate::declared::parts(kind);
        if !known || (kind.is_nested() && !matches!(kind, T::Struct(_) | T::List(_) | T::Map(..))) {
            return Err(format!("column \"{}\" of type {} cannot be read", declared.name, type_name(kind)));
        }
        let fields = if let T::Struct(fields) = kind { fields.clone() } else { Fields::empty() };
        let parts = parts.into_iter().zip(&declared.parts);
        let parts = parts.map(|(field, declared)| ColumnReader::declared(field, declared, &fields));
        let mut reader = ColumnReader {
            name: declared.name.clone(),
            field: Arc::clone(field),
            encoding: Encoding::Unit(declared.unit()),
            stored: None,
            quoted_json: QuotedJson::Never,
            flink: false,
            takes_any_case: takes_any_case(field, siblings),
            is_inferred: false,
            path: String::new(),
            known_fields: None,
            parts: parts.collect::<Result<_, _>>()?,
        };
        if is_inferred(field) {
            reader.set_inferred(declared.name.clone());
        }
        Ok(reader)
    }

    fn set_inferred(&mut self, path: String) {
        let is_row = matches!(self.field.data_type(), DataType::Struct(_));
        for part in &mut self.parts {
            part.set_inferred(if is_row { format!("{path}.{}", part.name) } else { format!("{path}[]") });
        }
        self.is_inferred = true;
        self.known_fields = Some(Arc::default());
        self.path = path;
    }

    /// Makes this reader of some columns of `table` report the fields that are no column, if the columns are inferred.
    pub fn with_table(self, table: &Schema) -> Self {
        let names = table.fields().iter().map(|field| DeclaredField::of(field).name);
        ColumnReader { known_fields: has_inferred_columns(table).then(|| names.collect()), ..self }
    }

    /// Sets whether values are read as in Flink.
    pub fn with_flink(self, flink: bool) -> Self {
        let parts = self.parts.into_iter().map(|part| part.with_flink(flink)).collect();
        ColumnReader { flink, parts, ..self }
    }

    /// Sets which strings are JSON text in the fields of this ROW.
    pub fn with_quoted_json(mut self, quoted_json: QuotedJson) -> Self {
        self.parts.iter_mut().for_each(|field| field.quoted_json = quoted_json);
        self
    }

    /// The readers of a ROW's fields.
    pub fn fields_mut(&mut self) -> &mut [ColumnReader] {
        &mut self.parts
    }

    /// Makes room for the fields of `rows` values; None if the column is not a ROW.
    pub fn values_for_fields<'a>(&self, rows: usize) -> Option<ValuesByName<'a, '_>> {
        (matches!(self.field.data_type(), DataType::Struct(_)) && !is_variant(self.field.data_type()))
            .then(|| self.empty_fields(rows))
    }

    fn empty_fields<'a>(&self, rows: usize) -> ValuesByName<'a, '_> {
        let mut values = values_for(&self.parts, rows);
        if let Some(known) = &self.known_fields {
            values.count_fields_except(known);
        }
        values
    }

    /// Builds the column of `values`.
    ///
    /// # Errors
    /// The first value that does not fit, or is missing in a NOT NULL column.
    pub fn column(&self, values: &[Option<&str>], context: Context) -> Result<ArrayRef, Mismatch> {
        let mut first = match self.checked_column(values, context) {
            Ok(column) => return Ok(column),
            Err(mismatch) => mismatch,
        };
        // types, NULLs and nested parts are checked one after the other, so an earlier value may fail a later check
        while let Err(earlier) = self.checked_column(&values[..first.row], context) {
            first = earlier;
        }
        Err(first)
    }

    /// As [`ColumnReader::column`], but the error is any of the values that do not fit.
    fn checked_column(&self, values: &[Option<&str>], context: Context) -> Result<ArrayRef, Mismatch> {
        let column = self.nullable_column(values, context)?;
        match column.nulls().filter(|nulls| !self.field.is_nullable() && nulls.null_count() > 0) {
            Some(nulls) => {
                let row = nulls.iter().position(|valid| !valid).unwrap_or_default();
                Err(Mismatch::at(row, "NULL, but it is NOT NULL"))
            }
            None => Ok(column),
        }
    }

    fn nullable_column(&self, values: &[Option<&str>], context: Context) -> Result<ArrayRef, Mismatch> {
        use DataType as T;
        let kind = self.field.data_type();
        let Context { lenient, padding, .. } = context;
        let kept = self.check_inferred(values, lenient)?;
        let values = kept.as_deref().unwrap_or(values);
        let given = (values, lenient);
        match kind {
            T::Null => Ok(Arc::new(NullArray::new(values.len()))),
            T::Int8 => self.integers::<Int8Type>(given, padding),
            T::Int16 => self.integers::<Int16Type>(given, padding),
            T::Int32 => self.integers::<Int32Type>(given, padding),
            T::Int64 => self.integers::<Int64Type>(given, padding),
            T::UInt8 => self.integers::<UInt8Type>(given, padding),
            T::UInt16 => self.integers::<UInt16Type>(given, padding),
            T::UInt32 => self.integers::<UInt32Type>(given, padding),
            T::UInt64 => self.integers::<UInt64Type>(given, padding),
            T::Float32 => self.numbers::<Float32Type>(given, |_| None, scalars::real),
            T::Float64 => self.numbers::<Float64Type>(given, |_| None, scalars::real),
            T::Decimal128(precision, scale) => {
                let fits = |number: &i128| scalars::fits_precision(*number, *precision);
                let short = |value: &str| padding.decimal(value, *scale).filter(fits);
                let read = if self.is_inferred { scalars::exact_decimal } else { scalars::decimal };
                self.numbers::<Decimal128Type>(given, short, |text| read(text, *precision, *scale))
            }
            T::Date32 => self.times::<Date32Type>(given, scalars::date, |text, _| scalars::date_of_number(text)),
            T::Time64(_) => self.times::<Time64MicrosecondType>(given, scalars::time, scalars::time_of_number),
            T::Timestamp(_, zone) => {
                let zone = Zone::named(zone.as_deref()).map_err(|error| Mismatch::at(0, error.to_string()))?;
                let read = |text: &str| scalars::timestamp(text, &zone);
                let is_in_1970 = Cell::new(false);
                let of_number = |text: &str, unit| {
                    let micros = scalars::timestamp_of_number(text, unit)?;
                    // small numbers are those of tests
                    if (1_000_000..YEAR_MICROS).contains(&micros)
                        && text.bytes().take_while(u8::is_ascii_digit).count() >= 9
                    {
                        is_in_1970.set(true);
                    }
                    Ok(micros)
                };
                let column = self.times::<TimestampMicrosecondType>(given, read, of_number)?;
                if is_in_1970.get() {
                    warn_once(format!(
                        "the numbers in column \"{}\" are times in 1970: declare the precision that they have, TIMESTAMP(0) for seconds, TIMESTAMP(3) for milliseconds",
                        self.name
                    ));
                }
                Ok(column)
            }
            T::Boolean => {
                let read = |value: &str| scalar(value).and_then(|text| scalars::boolean(&text));
                let read = |value: &str| read(value).ok_or_else(|| unreadable(value, kind));
                Ok(Arc::new(each(values, lenient, read).collect::<Result<BooleanArray, _>>()?))
            }
            T::Utf8 if !matches!(self.encoding, Encoding::Unit(_)) => {
                let read = |value| self.decimal_text(value);
                Ok(Arc::new(each(values, lenient, read).collect::<Result<StringArray, _>>()?))
            }
            T::Utf8 => match plain_strings(values, padding) {
                Some(strings) => Ok(Arc::new(strings)),
                None => Ok(Arc::new(each(values, lenient, text).collect::<Result<StringArray, _>>()?)),
            },
            T::Binary => {
                let bytes = if self.flink { from_base64 } else { from_hex };
                let read = |value: &str| bytes(value).ok_or_else(|| unreadable(value, kind));
                Ok(Arc::new(each(values, lenient, read).collect::<Result<BinaryArray, _>>()?))
            }
            T::List(item) => {
                let (inner, lengths, nulls) = self.elements(values, lenient)?;
                let inner =
                    self.parts[0].checked_column(&inner, context).map_err(|mismatch| mismatch.of_element(&lengths))?;
                let list =
                    ListArray::try_new(Arc::clone(item), OffsetBuffer::from_lengths(lengths), inner, Some(nulls));
                list.map(|list| Arc::new(list) as ArrayRef).map_err(|error| Mismatch::at(0, error.to_string()))
            }
            T::Map(entries, ordered) => self.map(entries, *ordered, values, context),
            _ if is_variant(kind) => self.variants(values, lenient),
            T::Struct(fields) => self.rows(fields, values, context),
            other => Err(Mismatch::at(0, format!("JSON cannot be read as {}", type_name(other)))),
        }
    }

    /// Refuses `values` that an inferred type would change. If `lenient`, returns `values` with None in their place.
    fn check_inferred<'a>(&self, values: &[Option<&'a str>], lenient: bool) -> Result<Option<Values<'a>>, Mismatch> {
        let kind = self.field.data_type();
        let is_plain = matches!(self.encoding, Encoding::Unit(_));
        if self.is_inferred && is_plain && self.stored.is_none() {
            self.warn_of_conversions(values);
        }
        if !self.is_inferred || !is_plain || !(kind.is_numeric() || *kind == DataType::Date32) {
            return Ok(None);
        }
        let check = |value: &str| scalar(value).map_or(Ok(()), |text| scalars::check_inferred(&text, kind));
        if lenient {
            return Ok(Some(values.iter().map(|value| value.filter(|value| check(value).is_ok())).collect()));
        }
        each(values, false, check).try_for_each(|checked| checked.map(drop))?;
        Ok(None)
    }

    /// Warns if one of `values` fits the inferred type only as another type of JSON.
    fn warn_of_conversions(&self, values: &[Option<&str>]) {
        let kind = self.field.data_type();
        let mut values = values.iter().flatten();
        let converts = match kind {
            DataType::Utf8 => values.any(|value| !is_string(value)),
            DataType::Int64 | DataType::Boolean => values.any(|value| is_string(value)),
            _ => false,
        };
        if converts {
            warn_once(format!(
                "{:?} is inferred as {}, and has values of another type, which are converted if they fit: declare it as VARIANT to keep them",
                self.path,
                type_name(kind)
            ));
        }
    }

    fn integers<T: ArrowPrimitiveType<Native: TryFrom<i128>>>(
        &self,
        given: (&[Option<&str>], bool),
        padding: Padding,
    ) -> Result<ArrayRef, Mismatch> {
        self.numbers::<T>(given, |value| i128::from(padding.integer(value)?).try_into().ok(), scalars::whole)
    }

    /// Builds a column of numbers. `read` gets the text of each value that `short` does not know.
    fn numbers<T: ArrowPrimitiveType>(
        &self,
        given: (&[Option<&str>], bool),
        short: impl Fn(&str) -> Option<T::Native>,
        read: impl Fn(&str) -> Option<T::Native>,
    ) -> Result<ArrayRef, Mismatch> {
        let kind = self.field.data_type();
        let truncates = self.flink && matches!(kind, DataType::Int32 | DataType::Int64);
        let unquoted_number = |value: &str| matches!(value.as_bytes()[0], b'0'..=b'9' | b'-').then(|| read(value))?;
        primitive::<T>(
            given,
            kind,
            |value| short(value).or_else(|| unquoted_number(value)),
            |value| {
                let text = match self.encoding {
                    Encoding::Unscaled(scale) if is_string(value) => {
                        wrapped::unscaled(value, scale.into()).map(Cow::Owned)
                    }
                    _ if value.starts_with('{') => wrapped::number(value),
                    _ => scalar(value),
                };
                // of `value`, because Flink does not truncate a number in quotes
                let truncated = || truncates.then(|| read(&scalars::truncate(value)?.to_string()))?;
                text.as_deref().and_then(&read).or_else(truncated).ok_or_else(|| match kind {
                    DataType::Decimal128(..) if self.is_inferred && text.as_deref().is_some_and(scalars::is_number) => {
                        scalars::exceeds_inferred(&self.decimal_text(value).unwrap_or(value.into()), kind)
                    }
                    DataType::Decimal128(..) if wrapped::unscaled(value, 0).is_some() => {
                        format!("{}; {DECIMAL_BYTES}", unreadable(value, kind))
                    }
                    _ => unreadable(value, kind),
                })
            },
        )
    }

    fn variants(&self, values: &[Option<&str>], lenient: bool) -> Result<ArrayRef, Mismatch> {
        let size = values.iter().flatten().map(|value| value.len()).sum();
        let mut texts = StringBuilder::with_capacity(values.len(), size);
        let mut json = String::new();
        for (row, value) in values.iter().enumerate() {
            json.clear();
            match value.map(|value| self.append_variant(value, &mut json)) {
                Some(Ok(())) => texts.append_value(&json),
                Some(Err(reason)) if !lenient => return Err(Mismatch::at(row, reason)),
                _ => texts.append_null(),
            }
        }
        Ok(Opaque::Variant.wrap(texts.finish()))
    }

    fn append_variant(&self, value: &str, json: &mut String) -> Result<(), String> {
        if self.quoted_json != QuotedJson::Never && is_string(value) {
            let text = unquoted(value)?;
            let is_nested = || single_value(&text).is_some_and(|inner| inner.starts_with(['{', '[']));
            if self.quoted_json == QuotedJson::Always || !self.is_inferred && is_nested() {
                return append_parsed(&text, json);
            }
        }
        append_checked(value, Spaces::Dropped, json)
    }

    /// The digits of a `value` that is a decimal by its schema.
    fn decimal_text<'a>(&self, value: &'a str) -> Result<Cow<'a, str>, String> {
        let digits = match self.encoding {
            Encoding::Unscaled(scale) if is_string(value) => wrapped::unscaled_text(value, scale),
            Encoding::VariableScale if value.starts_with('{') => wrapped::variable_scale_text(value),
            _ => return text(value),
        };
        digits
            .map(Cow::Owned)
            .ok_or_else(|| format!("cannot read {} as a decimal of at most 76 digits", compact(value)))
    }

    /// Builds a column of dates or times: strings by `of_text`, numbers in the column's unit by `of_number`.
    fn times<T: ArrowPrimitiveType>(
        &self,
        given: (&[Option<&str>], bool),
        of_text: impl Fn(&str) -> Option<T::Native>,
        of_number: impl Fn(&str, TimeUnit) -> Result<T::Native, String>,
    ) -> Result<ArrayRef, Mismatch> {
        let kind = self.field.data_type();
        let unit = match self.encoding {
            Encoding::Unit(unit) => unit,
            Encoding::Unscaled(_) | Encoding::VariableScale => TimeUnit::Microsecond,
        };
        let of_number = |text: &str, unit| match (self.stored, kind) {
            (None, _)
            | (Some(Meaning::Date), DataType::Date32)
            | (Some(Meaning::Time(_)), DataType::Time64(_))
            | (Some(Meaning::Timestamp(_)), DataType::Timestamp(..)) => of_number(text, unit),
            (Some(Meaning::Date), DataType::Timestamp(..)) => {
                of_number(&(i64::from(scalars::date_of_number(text)?) * 86_400).to_string(), TimeUnit::Second)
            }
            (Some(stored), _) => {
                let stored = stored.sql_name();
                Err(format!("{text} is a {stored} by its schema: declare the column so, and CAST it in the query"))
            }
        };
        let read = |value: &str, unit| match value.as_bytes()[0] {
            b'"' => match unquoted(value)? {
                // JavaScript and Protocol Buffers write long integers in quotes
                text if matches!(kind, DataType::Timestamp(..)) && scalars::is_epoch_number(&text) => {
                    of_number(&text, unit)
                }
                text => of_text(&text).ok_or_else(|| unreadable(value, kind)),
            },
            b'0'..=b'9' | b'-' => of_number(value, unit),
            _ => Err(unreadable(value, kind)),
        };
        // a text with an escape is no time before it is decoded
        let plain_text = |value: &str| of_text(value.strip_prefix('"')?.strip_suffix('"')?);
        primitive::<T>(given, kind, plain_text, |value| match wrapped::date(value) {
            Some(date) => read(&date, TimeUnit::Millisecond),
            None => read(value, unit),
        })
    }

    /// Flattens lists: all their elements, the length of each list, and which lists are not NULL.
    fn elements<'a>(
        &self,
        values: &[Option<&'a str>],
        lenient: bool,
    ) -> Result<(Values<'a>, Vec<usize>, NullBuffer), Mismatch> {
        let (mut inner, mut lengths, mut valid) =
            (Vec::new(), Vec::with_capacity(values.len()), Vec::with_capacity(values.len()));
        for (row, value) in values.iter().enumerate() {
            let before = inner.len();
            let list = value.filter(|value| value.starts_with('['));
            if list.is_none() && value.is_some() && !lenient {
                return Err(Mismatch::at(row, format!("expected a list, found {}", value.unwrap_or_default())));
            }
            if let Some(list) = list {
                let read = Scanner::new(list).array(|element| inner.push(non_null(element)));
                read.expect("its form was checked when the record was split into values");
            }
            lengths.push(inner.len() - before);
            valid.push(list.is_some());
        }
        Ok((inner, lengths, valid.into()))
    }

    fn map(
        &self,
        entries: &FieldRef,
        ordered: bool,
        values: &[Option<&str>],
        context: Context,
    ) -> Result<ArrayRef, Mismatch> {
        let (mut keys, mut inner, mut lengths) = (Vec::new(), Vec::new(), Vec::with_capacity(values.len()));
        let objects: Vec<Option<&str>> = objects(values, context.lenient)?;
        let mut places = HashMap::new();
        for object in &objects {
            let before = keys.len();
            for_fields(*object, |name, value| {
                keys.push(Some(name));
                inner.push(non_null(value));
            });
            keep_last_of_repeated(&mut keys, &mut inner, before, &mut places);
            lengths.push(keys.len() - before);
        }
        let of_entry = |mismatch: Mismatch| mismatch.of_element(&lengths);
        let keys = self.parts[0].checked_column(&keys, Context { lenient: false, ..context }).map_err(of_entry)?;
        let inner = self.parts[1].checked_column(&inner, context).map_err(of_entry)?;
        let DataType::Struct(pair) = entries.data_type() else { return Err(Mismatch::at(0, "a map without entries")) };
        let nulls: NullBuffer = objects.iter().map(Option::is_some).collect();
        let made = StructArray::try_new(pair.clone(), vec![keys, inner], None).and_then(|pairs| {
            MapArray::try_new(Arc::clone(entries), OffsetBuffer::from_lengths(lengths), pairs, Some(nulls), ordered)
        });
        made.map(|map| Arc::new(map) as ArrayRef).map_err(|error| Mismatch::at(0, error.to_string()))
    }

    fn rows(&self, fields: &Fields, values: &[Option<&str>], context: Context) -> Result<ArrayRef, Mismatch> {
        let objects = objects(values, context.lenient)?;
        let found = match context.fields {
            Some(found) => found,
            None => &self.scan_fields(&objects, context.padding),
        };
        let mut columns = Vec::with_capacity(fields.len());
        let mut first: Option<Mismatch> = None;
        for (column, (part, values)) in self.parts.iter().zip(&found.values).enumerate() {
            let context = Context { fields: found.fields(column), ..context };
            match part.column_of_rows(&values[..objects.len()], &objects, context) {
                Ok(column) => columns.push(column),
                Err(mut mismatch) => {
                    mismatch.path.insert(0, part.name.clone());
                    first = earlier(first, mismatch);
                }
            }
        }
        if let Some(mismatch) = first {
            return Err(mismatch);
        }
        // a lenient pass reads records for the second time
        if !context.lenient {
            found.report_new_fields(&self.path);
        }
        let rows = StructArray::try_new_with_length(fields.clone(), columns, nulls_of(&objects), values.len());
        rows.map(|rows| Arc::new(rows) as ArrayRef).map_err(|error| Mismatch::at(0, error.to_string()))
    }

    fn scan_fields<'a>(&self, objects: &[Option<&'a str>], padding: Padding<'a>) -> ValuesByName<'a, '_> {
        let mut found = self.empty_fields(objects.len());
        for (row, object) in objects.iter().enumerate() {
            let read = object.map_or(Ok(()), |object| found.take_object(row, &mut Scanner::new(padding.text(object))));
            read.expect("its form was checked when the record was split into values");
        }
        found
    }

    /// Builds the column of a field of `rows`. Only where the row itself is not NULL must a NOT NULL field have a value.
    fn column_of_rows(
        &self,
        values: &[Option<&str>],
        rows: &[Option<&str>],
        context: Context,
    ) -> Result<ArrayRef, Mismatch> {
        let column = self.nullable_column(values, context)?;
        if self.field.is_nullable() {
            return Ok(column);
        }
        let lacks = |row: &usize| rows[*row].is_some() && column.is_null(*row);
        match (0..values.len()).find(lacks) {
            Some(row) => Err(Mismatch::at(row, "NULL, but it is NOT NULL")),
            None => Ok(column),
        }
    }
}

impl Mismatch {
    /// Turns the index of an element into that of its list or map; `lengths` has the number of elements of each.
    fn of_element(mut self, lengths: &[usize]) -> Self {
        let mut end = 0;
        let holds = |length: &usize| {
            end += length;
            self.row < end
        };
        self.row = lengths.iter().position(holds).unwrap_or_default();
        self
    }
}

/// Makes room for the values that `readers` find in `rows` objects.
pub(crate) fn values_for<'a>(readers: &[ColumnReader], rows: usize) -> ValuesByName<'a, '_> {
    let mut values = ValuesByName::new(readers.iter().map(|reader| reader.name.as_str()), rows);
    values.case_sensitive.extend((0..readers.len()).filter(|column| !readers[*column].takes_any_case));
    for (column, reader) in readers.iter().enumerate() {
        values.nest(column, reader.values_for_fields(rows));
    }
    values
}

/// The mismatch with the smaller row; `first` if both rows are equal.
pub(crate) fn earlier(first: Option<Mismatch>, mismatch: Mismatch) -> Option<Mismatch> {
    first.filter(|first| first.row <= mismatch.row).or(Some(mismatch))
}

/// Checks that all `values` are objects. If `lenient`, other values become None instead.
fn objects<'a>(values: &[Option<&'a str>], lenient: bool) -> Result<Values<'a>, Mismatch> {
    let is_object = |value: &&str| value.starts_with('{');
    match values.iter().position(|value| value.is_some_and(|value| !is_object(&value))) {
        Some(row) if !lenient => {
            Err(Mismatch::at(row, format!("expected an object, found {}", values[row].unwrap_or_default())))
        }
        _ => Ok(values.iter().map(|value| value.filter(is_object)).collect()),
    }
}

fn for_fields<'a>(object: Option<&'a str>, mut each: impl FnMut(&'a str, &'a str)) {
    let Some(object) = object else { return };
    let read = Scanner::new(object).object(|name, value| {
        each(name, value);
        Ok(())
    });
    read.expect("its form was checked when the record was split into values");
}

/// Deduplicates the keys from `start` on; the last value wins. `places` is scratch space.
fn keep_last_of_repeated<'a>(
    keys: &mut Values<'a>,
    values: &mut Values<'a>,
    start: usize,
    places: &mut HashMap<Cow<'a, str>, usize>,
) {
    if keys.len() - start < 2 {
        return;
    }
    places.clear();
    for at in start..keys.len() {
        let quoted = keys[at].unwrap_or_default();
        let next = start + places.len();
        let place = *places.entry(unquoted(quoted).unwrap_or(Cow::Borrowed(quoted))).or_insert(next);
        (keys[place], values[place]) = (keys[at], values[at]);
    }
    keys.truncate(start + places.len());
    values.truncate(start + places.len());
}

/// Parses each value that is there with `read`. If `lenient`, a value that cannot be parsed becomes None.
fn each<'a, T>(
    values: &'a [Option<&'a str>],
    lenient: bool,
    read: impl Fn(&'a str) -> Result<T, String>,
) -> impl Iterator<Item = Result<Option<T>, Mismatch>> {
    values.iter().enumerate().map(move |(row, value)| match value.map(&read) {
        None => Ok(None),
        Some(Ok(made)) => Ok(Some(made)),
        Some(Err(_)) if lenient => Ok(None),
        Some(Err(reason)) => Err(Mismatch::at(row, reason)),
    })
}

/// Builds a column with `quick`, which knows the usual form of a value, and for other values with `read`.
fn primitive<T: ArrowPrimitiveType>(
    (values, lenient): (&[Option<&str>], bool),
    kind: &DataType,
    quick: impl Fn(&str) -> Option<T::Native>,
    read: impl Fn(&str) -> Result<T::Native, String>,
) -> Result<ArrayRef, Mismatch> {
    let mut column = vec![T::Native::default(); values.len()];
    let mut valid = BooleanBufferBuilder::new(values.len());
    valid.append_n(values.len(), true);
    for (row, (value, slot)) in values.iter().zip(&mut column).enumerate() {
        match value.and_then(&quick) {
            Some(value) => *slot = value,
            None => match value.map(&read) {
                Some(Ok(value)) => *slot = value,
                Some(Err(reason)) if !lenient => return Err(Mismatch::at(row, reason)),
                _ => valid.set_bit(row, false),
            },
        }
    }
    let nulls = Some(NullBuffer::new(valid.finish())).filter(|nulls| nulls.null_count() > 0);
    Ok(Arc::new(PrimitiveArray::<T>::new(column.into(), nulls).with_data_type(kind.clone())))
}

fn nulls_of(values: &[Option<&str>]) -> Option<NullBuffer> {
    let has_nulls = values.iter().any(Option::is_none);
    has_nulls.then(|| NullBuffer::new(BooleanBuffer::collect_bool(values.len(), |row| values[row].is_some())))
}

/// A fast path for strings without escapes. None if a value is anything else; the finished column is searched for backslashes once.
fn plain_strings(values: &[Option<&str>], padding: Padding) -> Option<StringArray> {
    let size: usize = values.iter().flatten().map(|value| value.len()).sum();
    i32::try_from(size).ok()?;
    let mut bytes = Vec::with_capacity(size + SPARE_BYTES);
    let mut ends = vec![0; values.len() + 1];
    for (value, end) in values.iter().zip(&mut ends[1..]) {
        if let Some(value) = value {
            let [b'"', content @ ..] = padding.bytes(value) else { return None };
            append_prefix(&mut bytes, content, value.len() - 2);
        }
        *end = bytes.len() as i32;
    }
    if memchr::memchr(b'\\', &bytes).is_some() {
        return None;
    }
    StringArray::try_new(OffsetBuffer::new(ends.into()), bytes.into(), nulls_of(values)).ok()
}

/// A value as text: the content of a string, the JSON of anything else.
fn text(value: &str) -> Result<Cow<'_, str>, String> {
    if is_string(value) { unquoted(value) } else { Ok(compact(value)) }
}

fn is_string(value: &str) -> bool {
    value.starts_with('"')
}

/// The content of a string, or the JSON of a number or a word; `None` for objects and arrays.
fn scalar(value: &str) -> Option<Cow<'_, str>> {
    match value.as_bytes()[0] {
        b'"' => unquoted(value).ok(),
        b'{' | b'[' => None,
        _ => Some(Cow::Borrowed(value)),
    }
}

/// The error message for a `value` that is not of type `kind`.
fn unreadable(value: &str, kind: &DataType) -> String {
    scalars::unreadable(&compact(value), kind)
}

/// Reads a string in base64.
fn from_base64(value: &str) -> Option<Vec<u8>> {
    let text = is_string(value).then(|| unquoted(value).ok()).flatten()?;
    BASE64_STANDARD.decode(text.as_bytes()).ok()
}

/// Reads a string of hexadecimal digits.
fn from_hex(value: &str) -> Option<Vec<u8>> {
    let text = is_string(value).then(|| unquoted(value).ok()).flatten()?;
    let pair = |pair: &[u8]| match pair {
        [high, low] => Some((char::from(*high).to_digit(16)? * 16 + char::from(*low).to_digit(16)?) as u8),
        _ => None,
    };
    text.as_bytes().chunks(2).map(pair).collect()
}
