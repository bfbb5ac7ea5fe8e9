//! The output of `COPY … TO STDOUT`, in PostgreSQL's three formats.

use crate::error::{Result, SqlError, code};
use crate::types::Column;
use crate::value::{Value, binary, text};
use bytes::BufMut;
use highwater_pgtext::Zone;

/// The start of the binary format: its signature, no flags, and no extension.
const BINARY_HEADER: &[u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";

/// A line that ends the data for older readers, so a value that is alone in its line must not look like it.
const END_MARKER: &str = "\\.";

/// The options of a `COPY`.
pub enum CopyFormat {
    Binary,
    Lines(Lines),
}

/// The formats `text` and `csv`.
pub struct Lines {
    pub delimiter: char,
    pub null: String,
    pub has_header: bool,
    /// None for `text`, which escapes with backslashes.
    pub quoting: Option<Quoting>,
}

/// The quotes of CSV.
pub struct Quoting {
    pub quote: char,
    pub escape: char,
    /// The columns whose values are always quoted.
    pub forced: ForcedQuotes,
}

pub enum ForcedQuotes {
    All,
    Columns(Vec<String>),
}

impl CopyFormat {
    /// Fails if an option names a column that the result lacks.
    pub fn check(&self, columns: &[Column]) -> Result<()> {
        let CopyFormat::Lines(Lines { quoting: Some(Quoting { forced: ForcedQuotes::Columns(names), .. }), .. }) = self
        else {
            return Ok(());
        };
        let unknown = names.iter().find(|name| columns.iter().all(|column| column.name != **name));
        unknown.map_or(Ok(()), |name| {
            Err(SqlError::new(code::UNDEFINED_COLUMN, format!("column \"{name}\" does not exist")))
        })
    }

    /// The bytes before the first row.
    pub fn header(&self, columns: &[Column]) -> Vec<u8> {
        match self {
            CopyFormat::Binary => BINARY_HEADER.to_vec(),
            CopyFormat::Lines(lines) if lines.has_header => {
                lines.join(columns.iter().map(|column| lines.field(&column.name, columns.len(), false)))
            }
            CopyFormat::Lines(_) => Vec::new(),
        }
    }

    /// Appends `row` to `out`.
    pub fn write_row(&self, row: &[Value], columns: &[Column], zone: Zone, out: &mut Vec<u8>) {
        let values = row.iter().zip(columns);
        match self {
            CopyFormat::Binary => {
                out.put_u16(row.len() as u16);
                values.for_each(|(value, column)| binary::write(value, column.data_type, out));
            }
            CopyFormat::Lines(lines) => out.extend(lines.join(values.map(|(value, column)| match value.is_null() {
                true => lines.null.clone(),
                false => {
                    lines.field(&text::format(value, column.data_type, zone), row.len(), lines.forces_quotes(column))
                }
            }))),
        }
    }

    /// The bytes after the last row.
    pub fn trailer(&self) -> &'static [u8] {
        if matches!(self, CopyFormat::Binary) { b"\xff\xff" } else { b"" }
    }
}

impl Lines {
    fn join(&self, fields: impl Iterator<Item = String>) -> Vec<u8> {
        (fields.collect::<Vec<_>>().join(&self.delimiter.to_string()) + "\n").into_bytes()
    }

    fn forces_quotes(&self, column: &Column) -> bool {
        self.quoting.as_ref().is_some_and(|quoting| match &quoting.forced {
            ForcedQuotes::All => true,
            ForcedQuotes::Columns(names) => names.contains(&column.name),
        })
    }

    /// `value` as one of the `width` fields of a line.
    fn field(&self, value: &str, width: usize, forces_quotes: bool) -> String {
        let Some(Quoting { quote, escape, .. }) = self.quoting else { return self.escaped(value) };
        let is_ambiguous = value == self.null || (width == 1 && value == END_MARKER);
        if !forces_quotes && !is_ambiguous && !value.contains([self.delimiter, quote, '\n', '\r']) {
            return value.to_owned();
        }
        let inner = value
            .chars()
            .flat_map(|character| [(character == quote || character == escape).then_some(escape), Some(character)]);
        [quote].into_iter().chain(inner.flatten()).chain([quote]).collect()
    }

    fn escaped(&self, value: &str) -> String {
        let mut escaped = String::with_capacity(value.len());
        for character in value.chars() {
            match character {
                '\u{8}'..='\r' => escaped.extend(['\\', ['b', 't', 'n', 'v', 'f', 'r'][character as usize - 8]]),
                _ if character == '\\' || character == self.delimiter => escaped.extend(['\\', character]),
                _ => escaped.push(character),
            }
        }
        escaped
    }
}
