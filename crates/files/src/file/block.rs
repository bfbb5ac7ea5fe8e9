//! Blocks: the unit in which files and streams of lines are read.

use highwater_core::error::Error;
use highwater_format::RECORD_BYTES_MAX;

/// Number of bytes that are read at once, unless a record is longer.
pub(super) const BLOCK_BYTES: usize = 512 << 10;

/// The result of reading an input at an offset.
pub enum ReadResult {
    /// `bytes[..length]`, whose last byte is the input's last if `at_end`.
    Bytes {
        bytes: Vec<u8>,
        length: usize,
        at_end: bool,
    },
    Pending,
    Ended,
}

/// The error for a record that is too long.
pub(super) fn too_long() -> Error {
    Error::data(format!("a record is longer than {RECORD_BYTES_MAX} bytes")).help("is the format right?")
}
