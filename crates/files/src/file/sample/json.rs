//! Reads the first records of JSON files. They are not read as lines, because one line may be a whole file.

use crate::file::block::{BLOCK_BYTES, too_long};
use crate::file::lines::encoding_error;
use crate::file::unpack::decompressed;
use crate::file::{PATH, compression_of, directory_error, find, place_of, unreadable};
use crate::storage::download::Download;
use crate::storage::{Location, is_url};
use highwater_connector::Options;
use highwater_core::error::{Error, Result};
use highwater_core::text::mark_length;
use highwater_format::inference::{SAMPLE_BYTES_MAX, SampledFile};
use highwater_format::json::framing;
use highwater_format::{FileCompression, FileStream, RECORD_BYTES_MAX};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::sync::Arc;

/// Limit of the records in a sample whose lines have many.
const RECORDS_MAX: usize = 20_000;

/// The beginnings of a table's files, with so many `lines` in all. An indented record counts as one line.
pub(super) fn first_records(options: &Options, lines: usize) -> Result<Vec<SampledFile>> {
    let path = options.required(&PATH)?;
    let mut sampler = Sampler {
        compression: compression_of(options)?,
        lines,
        records: RECORDS_MAX.max(lines),
        bytes: SAMPLE_BYTES_MAX,
    };
    let mut files = Vec::new();
    if is_url(path) {
        let location = Location::of(options, &PATH)?;
        let storage = location.connect()?;
        let mut objects = find::objects(&location)?;
        find::sort_by_numbers(&mut objects, |object| &object.key);
        for object in objects {
            if sampler.has_room() {
                let name = storage.url(&object.key);
                files.push(sampler.read(&name, FileStream::new(Arc::new(Download::new(storage.clone(), object))))?);
            }
        }
    } else {
        let mut paths = find::files(path, |_| false)?;
        find::sort_by_numbers(&mut paths, |path| path.to_str().unwrap_or_default());
        for path in paths {
            if sampler.has_room() {
                if path.is_dir() {
                    return Err(directory_error(&path.to_string_lossy()));
                }
                let file = File::open(&path).map_err(|error| unreadable(&path, &error))?;
                files.push(sampler.read(&path.to_string_lossy(), file)?);
            }
        }
    }
    if files.is_empty() {
        return Err(Error::unavailable(format!("no file matches '{path}'")));
    }
    Ok(files)
}

/// Reads files until it has as many lines, records or bytes as it began with.
struct Sampler {
    compression: Option<FileCompression>,
    lines: usize,
    records: usize,
    bytes: usize,
}

impl Sampler {
    fn has_room(&self) -> bool {
        self.lines > 0 && self.records > 0 && self.bytes > 0
    }

    fn read(&mut self, name: &str, file: impl Read + 'static) -> Result<SampledFile> {
        let place = place_of(name);
        let mut file = BufReader::new(file);
        // an empty file has no header of its compression
        let compression = match file.fill_buf() {
            Ok([]) => FileCompression::None,
            _ => self.compression.unwrap_or_else(|| FileCompression::of_name(name)),
        };
        let text = decompressed(compression, file).map_err(read_error).and_then(|reader| self.read_text(reader));
        Ok(SampledFile { text: text.map_err(|error| error.within(&place))?, place, is_whole: true })
    }

    fn read_text(&mut self, mut reader: Box<dyn Read>) -> Result<Vec<u8>> {
        let mut text = Vec::new();
        let mut end = 0;
        let mut at_end = false;
        while self.has_room() && !at_end {
            let partial = text.len() - end;
            if partial > RECORD_BYTES_MAX {
                return Err(too_long());
            }
            let wanted = partial.min(RECORD_BYTES_MAX - partial).max(BLOCK_BYTES);
            let read = (&mut reader).take(wanted as u64).read_to_end(&mut text);
            at_end = read.as_ref().is_ok_and(|length| *length < wanted);
            if end == 0 {
                encoding_error(&text).map_or(Ok(()), Err)?;
                end = mark_length(&text);
            }
            while self.has_room()
                && let Some(frame) = framing::first(&text[end..], at_end)
            {
                end += frame.length;
                self.lines -= usize::from(text[end - 1] == b'\n' || end == text.len());
                self.records -= 1;
                self.bytes = self.bytes.saturating_sub(frame.length);
            }
            // damage after the sample is left to the run
            if self.has_room() {
                read.map_err(read_error)?;
            }
        }
        text.truncate(end);
        Ok(text)
    }
}

fn read_error(error: io::Error) -> Error {
    Error::unavailable(format!("cannot read it: {error}")).caused_by(error)
}
