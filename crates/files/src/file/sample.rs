//! Reads the beginning of files, to find the columns of a table that declares none.

use super::handle::FileHandle;
use super::{COMPRESSION, FORMAT, PATH, find, format_of, place_of, unreadable};
use crate::storage::download::Download;
use crate::storage::options::OPTIONS as STORE_OPTIONS;
use crate::storage::{Location, is_url};
use arrow::array::AsArray;
use arrow::datatypes::SchemaRef;
use highwater_connector::{Context, OptionText, Options, Polled, Sample, SplitStart, Table};
use highwater_core::error::{Error, Result};
use highwater_format::parquet::Footer;
use highwater_format::{BYTE_ORDER_MARK, FileFormat, Format, ReadAt, avro, csv};
use std::fs;
use std::sync::Arc;
use std::time::Duration;

/// Samples a table with `options` for schema inference: the first file, or its first `records`.
///
/// # Errors
/// If there is no such file, or it cannot be read.
pub fn columns(options: &Options, records: usize, context: &Context) -> Result<Sample> {
    if options.required(&PATH)? == "-" {
        return Err(options.wrong(&PATH, "standard input can be read only once, so its columns must be declared"));
    }
    Ok(match format_of(options)? {
        FileFormat::Parquet(_) => {
            let (file, name) = first(options)?;
            Sample::Columns(Footer::read(&file).map_err(|error| error.within(place_of(&name)))?.schema())
        }
        FileFormat::Avro(_) => {
            let (file, name) = first(options)?;
            Sample::Avro(avro::schema_of(file).map_err(|error| error.within(place_of(&name)))?)
        }
        FileFormat::Records(Format::Json(_) | Format::DebeziumJson(_)) => {
            let records = first_records(options, records, context)?;
            if records.is_empty() {
                return Err(Error::data("there are no records yet"));
            }
            Sample::Records(records)
        }
        FileFormat::Records(Format::Csv(settings)) if settings.header => {
            Sample::Columns(csv_columns(&first_records(options, records, context)?, &settings)?)
        }
        FileFormat::Records(_) => Sample::Nameless,
    })
}

/// The first file of a table, and its name.
fn first(options: &Options) -> Result<(Arc<dyn ReadAt>, String)> {
    let path = options.required(&PATH)?;
    let missing = || Error::unavailable(format!("no file matches '{path}'"));
    if is_url(path) {
        let location = Location::of(options, &PATH)?;
        let (storage, first) = (location.connect()?, find::objects(&location)?.into_iter().next().ok_or_else(missing)?);
        let name = storage.url(&first.key);
        return Ok((Arc::new(Download::new(storage, first)), name));
    }
    let files = find::files(path, |_| false)?;
    let first = files.first().ok_or_else(missing)?;
    let size = fs::metadata(first).map_err(|error| unreadable(first, &error))?.len();
    let name = first.to_string_lossy().into_owned();
    Ok((Arc::new(FileHandle::new(&name, size, &Arc::default())), name))
}

/// The first lines of the files of a table.
fn first_records(options: &Options, records: usize, context: &Context) -> Result<Vec<Vec<u8>>> {
    let of_store = |name: &str| STORE_OPTIONS.iter().any(|spec| name.starts_with(spec.name.trim_end_matches('*')));
    let kept = options.all().filter(|(name, _)| [PATH.name, COMPRESSION.name].contains(name) || of_store(name));
    let kept = kept.map(|(name, option)| (name.to_owned(), option.clone()));
    let options = Options::new(kept.chain([(FORMAT.name.to_owned(), OptionText::from("raw"))]));
    let source = super::source(&Table::of_records("records", options), &[0])?;
    let mut found: Vec<Vec<u8>> = Vec::new();
    for name in source.splits(context)? {
        for mut split in source.open(&[SplitStart { name, position: None }], context)? {
            while found.len() < records {
                match split.poll(records - found.len())? {
                    Polled::Rows { rows, .. } => {
                        found.extend(rows.column(0).as_binary::<i32>().iter().flatten().map(<[u8]>::to_vec));
                    }
                    Polled::Pending => std::thread::sleep(Duration::from_millis(1)),
                    Polled::Ended => break,
                }
            }
        }
        if found.len() >= records {
            break;
        }
    }
    Ok(found)
}

/// The columns of records of CSV, the first of which is the header.
fn csv_columns(records: &[Vec<u8>], settings: &csv::Settings) -> Result<SchemaRef> {
    let mut format = arrow::csv::reader::Format::default()
        .with_header(true)
        .with_delimiter(settings.delimiter)
        .with_truncated_rows(true);
    if let Some(quote) = settings.quote {
        format = format.with_quote(quote);
    }
    if let Some(escape) = settings.escape {
        format = format.with_escape(escape);
    }
    if settings.comments {
        format = format.with_comment(b'#');
    }
    let text = records.join(&b'\n');
    let text = text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&text);
    let found = format.infer_schema(text, None);
    let (schema, _) = found.map_err(|error| Error::data(format!("its first lines are no CSV: {error}")))?;
    Ok(Arc::new(schema))
}
