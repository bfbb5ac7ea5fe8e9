//! Bounds checks on the lengths in footers and page headers. The `parquet` crate trusts these lengths for allocations and loops, so one
//! corrupt byte could exhaust memory or hang. Malformed Thrift is left for that crate to report.

use super::thrift::Thrift;
use crate::objects::FileStream;
use std::io::{self, BufRead, BufReader, Read};

/// A page of this size is accepted whatever the footer says: some writers record too small a size for a column chunk.
const PAGE_BYTES_ACCEPTED: u64 = 64 << 20;

/// Page headers have no lists today; the limit leaves room for future versions of the format.
const HEADER_LIST_MAX: u64 = 1 << 16;

/// Field ids of `FileMetaData` and of `SchemaElement`.
const SCHEMA: i64 = 2;
const CHILDREN: i64 = 5;

/// Field ids of `PageHeader` and of `DictionaryPageHeader`.
const PAGE_BYTES: i64 = 2;
const DICTIONARY: i64 = 7;
const VALUES: i64 = 1;

/// A reader that starts at a page header, and validates it on the first read.
pub(super) struct CheckedHeader {
    bytes: BufReader<FileStream>,
    /// The largest uncompressed size of a column chunk that the page may belong to; `None` if there is nothing to check.
    chunk_bytes: Option<u64>,
}

impl CheckedHeader {
    pub(super) fn new(bytes: BufReader<FileStream>, chunk_bytes: Option<u64>) -> Self {
        CheckedHeader { bytes, chunk_bytes }
    }
}

impl Read for CheckedHeader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(chunk_bytes) = self.chunk_bytes.take()
            && let Some(message) = header_error(self.bytes.fill_buf()?, chunk_bytes)
        {
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        // no header ends at EOF, which the `parquet` crate ignores while it skips a list
        match self.bytes.read(buffer)? {
            0 if !buffer.is_empty() => Err(io::Error::new(io::ErrorKind::InvalidData, "a page's header has no end")),
            length => Ok(length),
        }
    }
}

/// An error message if the page header at the start of `bytes` has a length out of bounds.
fn header_error(bytes: &[u8], chunk_bytes: u64) -> Option<String> {
    let (mut header, mut page_bytes, mut values) = (Thrift::new(bytes), 0, 0);
    header.fields(|header, id, kind| match id {
        PAGE_BYTES => header.integer().map(|size| page_bytes = size.unsigned_abs()),
        DICTIONARY => track_max(header, VALUES, &mut values),
        _ => header.skip(kind),
    });
    if page_bytes > chunk_bytes.max(PAGE_BYTES_ACCEPTED) {
        return Some(format!("a page claims {page_bytes} bytes, and its column chunk has at most {chunk_bytes}"));
    }
    // a value takes a bit at least, unless it is the only one
    if values > page_bytes.saturating_mul(8).saturating_add(1) {
        return Some(format!("a dictionary page of {page_bytes} bytes claims {values} values"));
    }
    (header.max_length > HEADER_LIST_MAX)
        .then(|| format!("a page's header claims a list of {} items", header.max_length))
}

/// An error message if the footer declares more list items or schema children than it has bytes.
pub(super) fn footer_error(bytes: &[u8]) -> Option<String> {
    let (mut footer, mut children) = (Thrift::new(bytes), 0);
    footer.fields(|footer, id, kind| match id {
        SCHEMA => (0..footer.list()?.0).try_for_each(|_| track_max(footer, CHILDREN, &mut children)),
        _ => footer.skip(kind),
    });
    let (size, count) = (bytes.len() as u64, footer.max_length.max(children));
    (count > size).then(|| format!("its footer of {size} bytes claims a list of {count} items"))
}

/// Reads a struct, and sets `max` to the absolute value of the integer field with id `wanted` if that is larger.
fn track_max(message: &mut Thrift, wanted: i64, max: &mut u64) -> Option<()> {
    message.fields(|message, id, kind| match id == wanted {
        true => message.integer().map(|value| *max = value.unsigned_abs().max(*max)),
        false => message.skip(kind),
    })
}
