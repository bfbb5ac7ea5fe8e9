//! A check of the sizes in a page's header. The library allocates what a header asks for before it reads the page, so one wrong byte
//! would cost gigabytes.

use crate::objects::FileStream;
use std::io::{self, BufRead, BufReader, Read};

/// A page of this size is accepted whatever the footer says: some writers record too small a size for a column chunk.
const PAGE_BYTES_ACCEPTED: u64 = 64 << 20;

/// In Thrift's compact protocol: the next field, which is an `i32`.
const NEXT_INTEGER: u8 = 0x15;
/// The field with the header of a dictionary page, without a checksum before it and with one.
const DICTIONARY_HEADER: [u8; 2] = [0x4c, 0x3c];

/// The bytes of a file from the header of a page on. The first read checks the header.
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
            && let Some(flaw) = flaw(self.bytes.fill_buf()?, chunk_bytes)
        {
            return Err(io::Error::new(io::ErrorKind::InvalidData, flaw));
        }
        self.bytes.read(buffer)
    }
}

/// What is impossible about `header`. One whose fields do not have the usual order is left to the library.
fn flaw(mut header: &[u8], chunk_bytes: u64) -> Option<String> {
    let _page_type = integer(&mut header)?;
    let page_bytes = integer(&mut header)?;
    if page_bytes > chunk_bytes.max(PAGE_BYTES_ACCEPTED) {
        return Some(format!("a page claims {page_bytes} bytes, and its column chunk has at most {chunk_bytes}"));
    }
    let _compressed_bytes = integer(&mut header)?;
    let has_checksum = integer(&mut header).is_some();
    let mut dictionary = header.strip_prefix(&[DICTIONARY_HEADER[usize::from(has_checksum)]])?;
    let values = integer(&mut dictionary)?;
    // a value takes a bit at least, unless it is the only one
    (values > 8 * page_bytes + 1).then(|| format!("a dictionary page of {page_bytes} bytes claims {values} values"))
}

/// Takes the next field if it is an integer, and returns its magnitude.
fn integer(bytes: &mut &[u8]) -> Option<u64> {
    let digits = bytes.strip_prefix(&[NEXT_INTEGER])?;
    let length = digits.iter().position(|digit| digit & 0x80 == 0)? + 1;
    *bytes = &digits[length..];
    let zigzag = digits[..length].iter().rev().fold(0_u64, |value, digit| value << 7 | u64::from(digit & 0x7f));
    Some(u64::from((zigzag >> 1) as u32))
}
