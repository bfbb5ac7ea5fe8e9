//! `csv`: fields between delimiters (RFC 4180: quoted with `"`, where `""` stands for a quote; both can be configured).
//!
//! Columns are found by position, or by the header of their file, which may have them in any order and may have others. An empty field is
//! NULL, in text columns too, unless `csv.null` is another text or quotes tell the two apart. Timestamps are read as RFC 3339 or SQL text
//! and written as SQL text, `2024-05-01 12:00:00.5`. Arrays, rows and BYTES exist only in Flink's dialect, where an empty field is an empty
//! text.
//!
//! `fields` splits records; `scalars` parses their values, as for JSON.

mod fields;
mod flink;
pub(crate) mod header;
mod numbers;

use crate::declared::{DeclaredField, is_inferred, with_names};
use crate::printer::{Printer, SQL_TIMESTAMP, SQL_TIMESTAMP_WITH_ZONE, TimeStyle};
use crate::records::{COMMENT, RecordWriter, SkippedLines};
use crate::{
    BadRecord, CONVERT, Decode, Encode, Framing, RECORD_BYTES_MAX, first_bad, in_batches, reason, scalars, warn_once,
};
use arrow::array::{
    Array, ArrayRef, ArrowPrimitiveType, BinaryArray, BinaryBuilder, BooleanArray, PrimitiveBuilder,
    RecordBatchOptions, StringArray, new_null_array,
};
use arrow::datatypes::{
    DataType, Date32Type, Decimal128Type, Field, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type,
    Schema, SchemaRef, Time64MicrosecondType, TimestampMicrosecondType, UInt8Type, UInt16Type, UInt32Type, UInt64Type,
};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use fields::RawField;
use highwater_core::batch::{Batch, type_name};
use highwater_core::error::{Error, Result};
use memchr::memchr_iter;
use std::ops::Range;
use std::sync::Arc;

/// Settings of the format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The byte between fields.
    pub delimiter: u8,
    /// The byte around fields that contain delimiters or newlines; `None` if quotes have no meaning.
    pub quote: Option<u8>,
    /// The byte before a quote inside quotes; `None` if such a quote is doubled.
    pub escape: Option<u8>,
    /// The text that stands for NULL.
    pub null: String,
    /// True if that text stands for NULL in quotes, too; false if quotes tell a text from NULL, as in PostgreSQL.
    pub quoted_nulls: bool,
    /// True if lines that begin with `#` are skipped.
    pub comments: bool,
    /// True if a file's first record names the columns.
    pub header: bool,
    /// True for values as Flink reads and writes them: BYTES in base64, the parts of an ARRAY or ROW in one field, a TIMESTAMP_LTZ with `Z`.
    pub flink: bool,
    /// With `flink`: true if no text stands for NULL in a STRING, BYTES or ARRAY that is read, so that an empty field is an empty value.
    pub keeps_empty: bool,
    /// With `flink`: the text between the parts of an ARRAY or ROW.
    pub element_delimiter: String,
    /// The number of lines at the start of each file that are skipped, whatever they contain.
    pub title_lines: usize,
    /// True if a column that the header of a file lacks is NULL in its rows.
    pub allows_missing_columns: bool,
    /// True if numbers have a comma before their fraction.
    pub decimal_comma: bool,
    /// The character that may be between the thousands of a number that is read.
    pub thousands_separator: Option<char>,
    /// True if a text that a spreadsheet would take for a formula is written behind an apostrophe.
    pub escapes_formulas: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            delimiter: b',',
            quote: Some(b'"'),
            escape: None,
            null: String::new(),
            quoted_nulls: true,
            comments: false,
            header: false,
            flink: false,
            keeps_empty: false,
            element_delimiter: ";".into(),
            title_lines: 0,
            allows_missing_columns: false,
            decimal_comma: false,
            thousands_separator: None,
            escapes_formulas: false,
        }
    }
}

impl Settings {
    /// Rule by which a byte stream is split into records.
    pub(crate) fn framing(&self) -> Framing {
        let skips = match (self.has_empty_records(), self.comments) {
            (true, true) => SkippedLines::Comments,
            (true, false) => SkippedLines::Nothing,
            (false, true) => SkippedLines::EmptyAndComments,
            (false, false) => SkippedLines::Empty,
        };
        match self.quote {
            Some(quote) => Framing::Quoted { delimiter: self.delimiter, quote, escape: self.escape, skips },
            None => Framing::Lines { skips },
        }
    }

    /// True if an empty line is a record, because a row of one NULL has no other form.
    fn has_empty_records(&self) -> bool {
        !self.quoted_nulls && self.null.is_empty()
    }
}

/// The length of the first `lines` lines of `text`; None if it has fewer newlines.
pub fn title_bytes(text: &[u8], lines: usize) -> Option<usize> {
    let Some(last) = lines.checked_sub(1) else { return Some(0) };
    memchr_iter(b'\n', text).nth(last).map(|newline| newline + 1)
}

/// Decodes CSV records into rows.
pub struct CsvDecoder {
    /// All columns of the table, under their declared names.
    table: SchemaRef,
    /// Indexes into `table` of the columns that are read.
    columns: Vec<usize>,
    schema: SchemaRef,
    settings: Settings,
    /// For each column of the table the index of its field in a record; None if the file lacks it.
    places: Vec<Option<usize>>,
    /// The number of fields in a record.
    width: usize,
}

impl CsvDecoder {
    /// Makes a decoder for the columns `columns` of `schema`; records have all columns.
    pub fn new(schema: &SchemaRef, columns: &[usize], settings: &Settings) -> Result<Self> {
        check_types(schema, settings)?;
        Ok(CsvDecoder {
            table: with_names(schema),
            columns: columns.to_vec(),
            schema: Arc::new(schema.project(columns).map_err(|error| Error::internal(reason(&error)))?),
            settings: settings.clone(),
            places: (0..schema.fields().len()).map(Some).collect(),
            width: schema.fields().len(),
        })
    }

    /// Replaces `fields` by those of `record`, of which there may be too few.
    fn split<'a>(&self, record: &'a [u8], fields: &mut Vec<RawField<'a>>) -> Result<(), String> {
        if record.len() > RECORD_BYTES_MAX {
            return Err(format!("the record has {} bytes, more than {RECORD_BYTES_MAX}", record.len()));
        }
        fields::split(record, &self.settings, fields)?;
        if fields.last().is_some_and(|last| last.bytes.is_empty() && !last.is_quoted) {
            if fields.len() == 1 && !(self.width == 1 && self.settings.has_empty_records()) {
                return Err("the record is empty".into());
            }
            // some programs end every field with a delimiter
            if fields.len() == self.width + 1 {
                fields.pop();
            }
        }
        if fields.len() > self.width { Err(self.width_error(record, fields.len())) } else { Ok(()) }
    }

    /// Decodes the records of `range`. The error is that of any bad one.
    fn read(&self, records: &BinaryArray, range: Range<usize>) -> Result<Batch, String> {
        let offsets = records.value_offsets();
        let bytes = &records.value_data()[offsets[range.start] as usize..offsets[range.end] as usize];
        let is_utf8 = str::from_utf8(bytes).is_ok();
        let builder = || BinaryBuilder::with_capacity(range.len(), bytes.len() / self.width.max(1));
        let mut texts: Vec<_> = self.columns.iter().map(|column| (self.places[*column], builder())).collect();
        let mut fields = Vec::with_capacity(self.width + 1);
        for index in range.clone() {
            if records.is_null(index) {
                return Err("no value".into());
            }
            self.split(records.value(index), &mut fields)?;
            if fields.len() < self.width {
                return Err(self.width_error(records.value(index), fields.len()));
            }
            if !is_utf8 {
                self.check_encoding(&fields)?;
            }
            for (place, column) in &mut texts {
                column.append_option(place.and_then(|place| fields[place].value(&self.settings)));
            }
        }
        let mut columns = Vec::with_capacity(texts.len());
        for (field, (place, mut texts)) in self.schema.fields().iter().zip(texts) {
            if place.is_none() {
                columns.push(new_null_array(field.data_type(), range.len()));
                continue;
            }
            let named = |what: String| format!("column \"{}\": {what}", DeclaredField::of(field).name);
            let texts =
                StringArray::try_from_binary(texts.finish()).map_err(|_| named(format!("not UTF-8: {CONVERT}")))?;
            let column = self.parse(&texts, field).map_err(named)?;
            if !field.is_nullable() && column.null_count() > 0 {
                return Err(named("NULL, but it is NOT NULL".into()));
            }
            columns.push(column);
        }
        let options = RecordBatchOptions::new().with_row_count(Some(range.len()));
        Batch::try_new_with_options(Arc::clone(&self.schema), columns, &options).map_err(|error| reason(&error))
    }

    /// For each column that is read the text of its field in `record`, or None if the record is too short for it.
    ///
    /// # Errors
    /// If it has too many fields, or is no CSV.
    pub(crate) fn texts(&self, record: &[u8]) -> Result<Vec<Option<StringArray>>, String> {
        let mut fields = Vec::new();
        self.split(record, &mut fields)?;
        self.check_encoding(&fields)?;
        let text = |field: &RawField| [field.value(&self.settings).map(String::from_utf8_lossy)].into_iter().collect();
        let of_column = |column: &usize| match self.places[*column] {
            Some(place) => fields.get(place).map(text),
            None => Some(StringArray::new_null(1)),
        };
        Ok(self.columns.iter().map(of_column).collect())
    }

    /// Parses fields into the column `field`.
    fn parse(&self, texts: &StringArray, field: &Field) -> Result<ArrayRef, String> {
        if !field.data_type().is_numeric() {
            return self.parse_plain(texts, field);
        }
        let unreadable = |text: &str| format!("cannot read '{text}' as {}", type_name(field.data_type()));
        let parsed = if self.settings.has_local_numbers() {
            let plain = texts.iter().map(|text| {
                text.map(|text| self.settings.plain_number(text).ok_or_else(|| unreadable(text))).transpose()
            });
            plain.collect::<Result<StringArray, String>>().and_then(|plain| self.parse_plain(&plain, field))
        } else {
            self.parse_plain(texts, field)
        };
        // the error that is reported is that of a single record
        parsed.map_err(|reason| {
            let text = texts.iter().flatten().next().unwrap_or_default();
            self.settings.advice_on_numbers(&[text]).map_or(reason, |advice| format!("{}: {advice}", unreadable(text)))
        })
    }

    /// As [`CsvDecoder::parse`], for numbers in the form of SQL.
    fn parse_plain(&self, texts: &StringArray, field: &Field) -> Result<ArrayRef, String> {
        let kind = field.data_type();
        if is_inferred(field) && *kind != DataType::Utf8 {
            texts.iter().flatten().try_for_each(|text| scalars::check_inferred(text, kind))?;
        }
        if self.settings.flink { flink::parse(texts, kind, &self.settings) } else { of_texts(texts, kind) }
    }

    /// Refuses the first of `fields` that is not UTF-8.
    fn check_encoding(&self, fields: &[RawField]) -> Result<(), String> {
        let Some(place) = fields.iter().position(|field| str::from_utf8(&field.bytes).is_err()) else { return Ok(()) };
        Err(match self.places.iter().position(|own| *own == Some(place)) {
            Some(column) => format!("column \"{}\": not UTF-8: {CONVERT}", self.table.field(column).name()),
            None => format!("field {}: not UTF-8: {CONVERT}", place + 1),
        })
    }

    /// The message for a `record` with `found` fields, which is the wrong number, with its likely cause.
    fn width_error(&self, record: &[u8], found: usize) -> String {
        let fits = |delimiter: &u8| {
            *delimiter != self.settings.delimiter && memchr_iter(*delimiter, record).count() + 1 == self.width
        };
        let counts = format!("expected {} fields, found {found}", self.width);
        match header::DELIMITERS.into_iter().find(fits).filter(|_| found == 1) {
            Some(delimiter) => format!("{counts}: is '{}' the delimiter?", delimiter.escape_ascii()),
            None if record.starts_with(COMMENT) => {
                format!("{counts}: if it is a comment, set 'csv.allow-comments' = 'true'")
            }
            None => counts,
        }
    }

    /// True if `record` is a row of the table and not a header: a column of a type other than text can be read.
    fn is_row(&self, record: &[u8]) -> bool {
        let all: Vec<usize> = (0..self.table.fields().len()).collect();
        let Ok(mut reader) = CsvDecoder::new(&self.table, &all, &self.settings) else { return false };
        let typed = |column: &ArrayRef| *column.data_type() != DataType::Utf8 && column.null_count() == 0;
        reader.decode(&BinaryArray::from_iter_values([record])).is_ok_and(|row| row.columns().iter().any(typed))
    }
}

impl Decode for CsvDecoder {
    fn header(&mut self, record: &[u8]) -> Result<bool> {
        let names = header::names(record, &self.settings);
        let has_all_columns = |names: &[String]| header::field_indexes(&self.table, names).iter().all(Option::is_some);
        if !self.settings.header {
            if names.is_ok_and(|names| has_all_columns(&names)) {
                let what = "the first line of a file has the names of the columns, and is read as a row";
                warn_once(format!("{what}: set 'csv.header' = 'true'"));
            }
            return Ok(false);
        }
        let names = names?;
        let places = header::field_indexes(&self.table, &names);
        let has_no_column = places.iter().all(Option::is_none);
        let may_be_missing =
            |column: &Field| self.settings.allows_missing_columns && column.is_nullable() && !has_no_column;
        let mut columns = self.table.fields().iter().zip(&places);
        let Some((missing, _)) = columns.find(|(column, place)| place.is_none() && !may_be_missing(column)) else {
            if self.schema.fields().iter().any(|column| is_inferred(column)) {
                header::warn_of_unread(&names, &places);
            }
            self.places = places;
            self.width = names.len();
            return Ok(true);
        };
        // `sep=;` in the first line is Excel's way to name the delimiter
        let is_renamed = has_no_column && names.len() == self.width && !record.starts_with(b"sep=");
        if let Some(error) = header::delimiter_error(record, &self.settings, has_all_columns).filter(|_| !is_renamed) {
            return Err(error);
        }
        if self.is_row(record) {
            let error = Error::data("its first line has values, not the names of columns");
            return Err(error.help("leave 'csv.header' out"));
        }
        if !is_renamed {
            let error = if has_no_column {
                header::title_error(record, &names)
            } else {
                header::missing_column_error(missing, &names)
            };
            return Err(error);
        }
        let columns: Vec<&str> = self.table.fields().iter().map(|column| column.name().as_str()).collect();
        warn_once(format!(
            "the header names none of the table's columns, so they are read by position: {} are read as {}; {}",
            names.join(", "),
            columns.join(", "),
            header::title_advice(record)
        ));
        Ok(true)
    }

    fn joins_records(&self, record: &[u8]) -> bool {
        let width = |line: &[u8]| memchr_iter(self.settings.delimiter, line).count() + 1;
        let mut lines = record.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty());
        let Some(first) = lines.next() else { return false };
        let mut fields = Vec::new();
        let split = self.split(record, &mut fields);
        if split.as_ref().is_err_and(|reason| reason == fields::UNESCAPED_QUOTE) {
            // a line with a quote left over may be the end of the field
            let quotes = |line: &[u8]| line.iter().filter(|byte| Some(**byte) == self.settings.quote).count();
            let whole = lines.clone().filter(|line| width(line) == self.width && quotes(line).is_multiple_of(2));
            return whole.count() * 2 > lines.count();
        }
        // the stray quote may have been meant to enclose delimiters
        if width(first) < self.width || lines.any(|line| width(line) != self.width) {
            return false;
        }
        let is_valid = split.is_ok() && fields.len() == self.width;
        if is_valid && self.width > 1 {
            let what = "a field in quotes has several lines, each of which looks like a record";
            warn_once(format!("{what}: is 'csv.disable-quote-character' = 'true' missing?"));
        }
        !is_valid
    }

    fn decode(&mut self, records: &BinaryArray) -> Result<Batch, BadRecord> {
        in_batches(&self.schema, records.len(), |range| {
            let read = |range| self.read(records, range);
            read(range.clone()).map_err(|_| first_bad(range, |part| read(part).map(drop)))
        })
    }

    fn decode_leniently(&mut self, record: &[u8]) -> Option<Batch> {
        if self.schema.fields().iter().any(|field| !field.is_nullable()) {
            return None;
        }
        let texts = self.texts(record).unwrap_or_default();
        let columns = self.schema.fields().iter().enumerate().map(|(index, field)| {
            let text = texts.get(index).and_then(Option::as_ref);
            let value = text.and_then(|text| self.parse(text, field).ok());
            value.unwrap_or_else(|| new_null_array(field.data_type(), 1))
        });
        let options = RecordBatchOptions::new().with_row_count(Some(1));
        Batch::try_new_with_options(Arc::clone(&self.schema), columns.collect(), &options).ok()
    }

    fn is_unreadable(&mut self, record: &[u8]) -> bool {
        self.texts(record).is_err()
    }
}

/// Parses texts into a column of type `kind`. A blank text is NULL for types other than text, whatever `csv.null` says.
fn of_texts(texts: &StringArray, kind: &DataType) -> Result<ArrayRef, String> {
    fn column<T: ArrowPrimitiveType>(
        texts: &StringArray,
        kind: &DataType,
        read: impl Fn(&str) -> Option<T::Native>,
    ) -> Result<ArrayRef, String> {
        let mut values = PrimitiveBuilder::<T>::with_capacity(texts.len()).with_data_type(kind.clone());
        for text in texts {
            values.append_option(value(text, kind, &read)?);
        }
        Ok(Arc::new(values.finish()))
    }
    match kind {
        DataType::Null => Ok(new_null_array(kind, texts.len())),
        DataType::Utf8 => Ok(Arc::new(texts.clone())),
        DataType::Boolean => {
            let values = texts.iter().map(|text| value(text, kind, scalars::boolean));
            Ok(Arc::new(values.collect::<Result<BooleanArray, _>>()?))
        }
        DataType::Int8 => column::<Int8Type>(texts, kind, scalars::whole),
        DataType::Int16 => column::<Int16Type>(texts, kind, scalars::whole),
        DataType::Int32 => column::<Int32Type>(texts, kind, scalars::whole),
        DataType::Int64 => column::<Int64Type>(texts, kind, scalars::whole),
        DataType::UInt8 => column::<UInt8Type>(texts, kind, scalars::whole),
        DataType::UInt16 => column::<UInt16Type>(texts, kind, scalars::whole),
        DataType::UInt32 => column::<UInt32Type>(texts, kind, scalars::whole),
        DataType::UInt64 => column::<UInt64Type>(texts, kind, scalars::whole),
        DataType::Float32 => column::<Float32Type>(texts, kind, scalars::real),
        DataType::Float64 => column::<Float64Type>(texts, kind, scalars::real),
        DataType::Decimal128(precision, scale) => {
            column::<Decimal128Type>(texts, kind, |text| scalars::decimal(text, *precision, *scale))
        }
        DataType::Date32 => column::<Date32Type>(texts, kind, scalars::date),
        DataType::Time64(_) => column::<Time64MicrosecondType>(texts, kind, scalars::time),
        DataType::Timestamp(_, zone) => {
            let zone = scalars::Zone::named(zone.as_deref()).map_err(|error| reason(&error))?;
            column::<TimestampMicrosecondType>(texts, kind, |text| scalars::timestamp(text, &zone))
        }
        other => Err(format!("CSV text cannot be read as {}", type_name(other))),
    }
}

/// Parses `text` with `read`; None if it is missing or blank.
fn value<T>(text: Option<&str>, kind: &DataType, read: impl Fn(&str) -> Option<T>) -> Result<Option<T>, String> {
    match text.filter(|text| !text.trim_ascii().is_empty()) {
        None => Ok(None),
        Some(text) => read(text).map(Some).ok_or_else(|| scalars::unreadable(&format!("'{text}'"), kind)),
    }
}

/// Encodes rows as CSV records.
pub struct CsvEncoder {
    settings: Settings,
    schema: SchemaRef,
    records: RecordWriter,
}

impl CsvEncoder {
    /// Makes an encoder for rows with the columns of `schema`.
    pub fn new(schema: &SchemaRef, settings: &Settings) -> Result<Self> {
        check_types(schema, settings)?;
        Ok(CsvEncoder { settings: settings.clone(), schema: with_names(schema), records: RecordWriter::default() })
    }
}

impl Encode for CsvEncoder {
    fn encode(&mut self, rows: &Batch) -> Result<BinaryArray> {
        let failure = |field: &Field, reason: String| Error::data(format!("column \"{}\": {reason}", field.name()));
        let mut columns = Vec::with_capacity(rows.num_columns());
        for (column, field) in rows.columns().iter().zip(self.schema.fields()) {
            columns.push((field, self.writable(column).map_err(|reason| failure(field, reason))?));
        }
        let options = FormatOptions::new()
            .with_timestamp_format(Some(SQL_TIMESTAMP))
            .with_timestamp_tz_format(Some(SQL_TIMESTAMP_WITH_ZONE));
        let mut formatters = Vec::with_capacity(columns.len());
        for (field, column) in &columns {
            let formatter =
                ArrayFormatter::try_new(column, &options).map_err(|error| failure(field, reason(&error)))?;
            let style = fields::Style::of(column.data_type(), &self.settings);
            formatters.push((
                field,
                style,
                column.logical_nulls(),
                Printer::new(column, TimeStyle::default()),
                formatter,
            ));
        }
        let mut digits = Vec::new();
        let mut text = String::new();
        self.records.write(rows.num_rows(), |row, line| {
            for (place, (field, style, nulls, printer, formatter)) in formatters.iter().enumerate() {
                line.extend((place > 0).then_some(self.settings.delimiter));
                let value = if nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
                    None
                } else if let Some(printer) = printer {
                    digits.clear();
                    printer.print(row, &mut digits);
                    Some(str::from_utf8(&digits).expect("numbers and times are ASCII"))
                } else {
                    text.clear();
                    formatter.value(row).write(&mut text).map_err(|error| failure(field, reason(&error)))?;
                    Some(text.as_str())
                };
                let value = value.map(|value| style.apply(value));
                fields::write(value.as_deref(), columns.len() == 1, &self.settings, line)
                    .map_err(|reason| failure(field, reason))?;
            }
            Ok(())
        })
    }
}

impl CsvEncoder {
    /// `column` as Arrow is to format it, or the reason why one of its values cannot be written.
    fn writable(&self, column: &ArrayRef) -> Result<ArrayRef, String> {
        if let Some(reason) = scalars::out_of_range(column) {
            return Err(reason);
        }
        if self.settings.flink { flink::format(column, &self.settings) } else { Ok(Arc::clone(column)) }
    }
}

/// The header line, which names the columns.
///
/// # Errors
/// If a name needs quotes, and they are switched off.
pub fn header_line(schema: &Schema, settings: &Settings) -> Result<Vec<u8>> {
    let mut line = Vec::new();
    for (place, field) in with_names(schema).fields().iter().enumerate() {
        line.extend((place > 0).then_some(settings.delimiter));
        let name = fields::Style::of(&DataType::Utf8, settings).apply(field.name());
        let written = fields::write(Some(&name), schema.fields().len() == 1, settings, &mut line);
        written.map_err(|reason| Error::invalid(format!("the header cannot be written: {reason}")))?;
    }
    line.push(b'\n');
    Ok(line)
}

fn check_types(schema: &Schema, settings: &Settings) -> Result<()> {
    let is_plain = |kind: &DataType| !kind.is_nested() && *kind != DataType::Binary;
    let is_unsupported = |kind: &DataType| if settings.flink { !flink::has_type(kind) } else { !is_plain(kind) };
    match schema.fields().iter().find(|field| is_unsupported(field.data_type())) {
        Some(field) => {
            let what = format!(
                "format 'csv' cannot carry column \"{}\" of type {}",
                field.name(),
                type_name(field.data_type())
            );
            let or_flink = if flink::has_type(field.data_type()) { ", or 'csv.dialect' = 'flink'" } else { "" };
            Err(Error::invalid(what).help(format!("use format 'json'{or_flink}")))
        }
        None => Ok(()),
    }
}
