//! Reads the beginning of files, to find the columns of a table that declares none.

mod json;

use super::file_split::FileSplit;
use super::handle::FileHandle;
use super::lines::encoding_error;
use super::partition::unescape;
use super::{COMPRESSION, ENCODING, FORMAT, PARTITION, PATH, SPLIT_BYTES, find, format_of, place_of, unreadable};
use crate::storage::download::Download;
use crate::storage::options::OPTIONS as STORE_OPTIONS;
use crate::storage::{Location, is_url};
use arrow::array::AsArray;
use highwater_connector::{Context, OptionText, Options, Polled, Sample, SplitStart, Table};
use highwater_core::error::{Error, Result};
use highwater_format::inference::SampledFile;
use highwater_format::parquet::Footer;
use highwater_format::{FileFormat, Format, ReadAt, avro, csv};
use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

/// If files may lack columns: the number of last files that are sampled in any case, and the lines of each.
const LAST_FILES: usize = 20;
const LINES_OF_LAST_FILES: usize = 200;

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
        FileFormat::Records(format) if format.is_json() => {
            Sample::Files(json::first_records(options, records)?, Box::new(format))
        }
        FileFormat::Records(format @ Format::Csv(csv::Settings { header: true, .. })) => {
            Sample::Files(first_lines(options, &format, records, context)?, Box::new(format))
        }
        FileFormat::Records(_) => Sample::Nameless,
    })
}

/// The value of option `partition.by` for a table that has none, if all its files are in directories such as `day=2026-01-01` with the
/// same names. Those that its path spells out do not count.
pub fn partition_columns(options: &Options) -> Result<Option<String>> {
    let path = options.required(&PATH)?;
    if options.is_given(&PARTITION) {
        return Ok(None);
    }
    let files: Vec<String> = if is_url(path) {
        find::objects(&Location::of(options, &PATH)?)?.into_iter().map(|object| object.key).collect()
    } else {
        find::files(path, |_| false)?.iter().map(|file| file.to_string_lossy().into_owned()).collect()
    };
    let names_of = |file: &String| {
        let directories = file.rsplit('/').skip(1).filter(|directory| !path.split('/').any(|own| own == *directory));
        let mut names = Vec::from_iter(directories.map_while(|directory| Some(unescape(directory.split_once('=')?.0))));
        names.reverse();
        names.join(";")
    };
    let mut names = BTreeSet::from_iter(files.iter().map(names_of));
    Ok(names.pop_first().filter(|own| !own.is_empty() && names.is_empty()))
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

/// The first `lines` of the files of a table, all together.
fn first_lines(options: &Options, format: &Format, mut lines: usize, context: &Context) -> Result<Vec<SampledFile>> {
    let of_store = |name: &str| STORE_OPTIONS.iter().any(|spec| name.starts_with(spec.name.trim_end_matches('*')));
    let kept =
        options.all().filter(|(name, _)| [PATH.name, COMPRESSION.name, ENCODING.name].contains(name) || of_store(name));
    let kept = kept.map(|(name, option)| (name.to_owned(), option.clone()));
    // each file is one split
    let own = [(FORMAT.name, "raw"), (SPLIT_BYTES.name, "1000000 GiB")];
    let options = Options::new(kept.chain(own.map(|(name, text)| (name.to_owned(), OptionText::from(text)))));
    let source = super::source(&Table::of_records("records", options), &[0])?;
    let mut files = Vec::new();
    let names = source.splits(context)?;
    let may_gain_columns = matches!(format, Format::Csv(settings) if settings.allows_missing_columns);
    let last_files = names.len().saturating_sub(if may_gain_columns { LAST_FILES } else { 0 });
    for (number, name) in names.into_iter().enumerate() {
        if number >= last_files {
            lines = lines.max(LINES_OF_LAST_FILES);
        }
        if lines == 0 {
            continue;
        }
        lines += format.title_lines();
        let mut file =
            SampledFile { place: place_of(&FileSplit::parse(&name)?.path), text: Vec::new(), is_whole: false };
        for mut split in source.open(&[SplitStart { name, position: None }], context)? {
            while lines > 0 && !file.is_whole {
                match split.poll(lines)? {
                    Polled::Rows { rows, .. } => {
                        lines = lines.saturating_sub(rows.num_rows());
                        for line in rows.column(0).as_binary::<i32>().iter().flatten() {
                            file.text.extend_from_slice(line);
                            file.text.push(b'\n');
                        }
                    }
                    Polled::Pending => std::thread::sleep(Duration::from_millis(1)),
                    Polled::Ended => file.is_whole = true,
                }
            }
        }
        if let Some(error) = encoding_error(&file.text) {
            return Err(error.within(file.place));
        }
        files.push(file);
    }
    Ok(files)
}
