//! Reads input that cannot be read from an offset: standard input, a pipe, a file that is compressed or in another encoding.
//!
//! A pipe may make its reader wait, so a thread reads ahead. A compressed file is decompressed when it is polled, a block at
//! a time. After a restart it is decompressed from its start, and the text up to the position is skipped. If a file is
//! corrupt, the text before that place is still read.

use super::block::{BLOCK_BYTES, ReadResult, too_long};
use super::encoding::as_utf8;
use super::handle::FileHandle;
use super::unpack::decompressed;
use crossbeam_channel::{Receiver, TryRecvError, bounded};
use highwater_core::access;
use highwater_core::error::{Error, Result};
use highwater_core::text::TextEncoding;
use highwater_format::{FileCompression, FileStream, RECORD_BYTES_MAX, ReadAt};
use memchr::{memchr, memchr_iter};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::PathBuf;
use std::sync::Arc;

/// Size of a read in bytes, and how many reads a thread may be ahead.
const READ_BYTES: usize = 64 << 10;
const READS_MAX: usize = 16;

/// Input that is read once, from its start.
pub struct Stream {
    text_source: TextSource,
    /// Text that was received and not yet consumed.
    rest: Vec<u8>,
    /// Number of bytes at the start of `rest` that are known to have no complete record.
    searched: usize,
    /// The size of `rest` when it was last returned without a complete record.
    rejected: usize,
    /// Number of bytes that were received.
    received: u64,
    /// Number of bytes that were read before a restart; how many of them are still to be skipped; and the lines in those
    /// that were.
    before: u64,
    bytes_to_skip: u64,
    lines: u64,
    ended: bool,
    /// The error for which no more can be read. It is returned after the records before it.
    failed: Option<Error>,
}

enum TextSource {
    /// Blocks from the thread that reads ahead.
    Ahead(Receiver<io::Result<Vec<u8>>>),
    /// A compressed file, which is decompressed during the poll.
    Compressed {
        compression: FileCompression,
        encoding: Option<TextEncoding>,
        file: Arc<dyn ReadAt>,
        reader: Option<Box<dyn Read>>,
    },
}

impl Stream {
    /// Reads standard input, called `-`, or a pipe.
    pub fn start(path: &str, compression: FileCompression, encoding: Option<TextEncoding>) -> Result<Stream> {
        let reader: Box<dyn BufRead + Send> = match path {
            "-" => Box::new(BufReader::new(io::stdin())),
            path => {
                // A pipe below /dev, such as that of `<(command)`, belongs to this process alone.
                if !access::may_acknowledge() && !path.starts_with("/dev/") {
                    tracing::warn!("'{path}' is a pipe, so no pipeline gets the rows that this query reads from it");
                }
                let path = PathBuf::from(path);
                // Opening a pipe waits for its writer, so the thread does it.
                Box::new(BufReader::new(OpenLater { path, file: None }))
            }
        };
        let (sender, blocks) = bounded(READS_MAX);
        let read = move || {
            let mut reader = match decompressed(compression, reader) {
                Ok(reader) => as_utf8(encoding, reader),
                Err(error) => return drop(sender.send(Err(error))),
            };
            loop {
                let mut block = vec![0; READ_BYTES];
                let outcome = match reader.read(&mut block) {
                    Ok(0) => return,
                    Ok(length) => {
                        block.truncate(length);
                        Ok(block)
                    }
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    Err(error) => Err(error),
                };
                let failed = outcome.is_err();
                if sender.send(outcome).is_err() || failed {
                    return;
                }
            }
        };
        std::thread::Builder::new()
            .name(format!("read {path}"))
            .spawn(read)
            .map_err(|error| Error::unavailable(format!("cannot start a thread to read \"{path}\": {error}")))?;
        Ok(Stream::new(TextSource::Ahead(blocks)))
    }

    /// Decompresses `file` and skips the first `position` bytes of its text.
    pub fn packed(
        file: FileHandle,
        compression: FileCompression,
        encoding: Option<TextEncoding>,
        position: u64,
    ) -> Stream {
        let stream = Stream::new(TextSource::Compressed { compression, encoding, file: Arc::new(file), reader: None });
        Stream { before: position, bytes_to_skip: position, ..stream }
    }

    fn new(supply: TextSource) -> Stream {
        Stream {
            text_source: supply,
            rest: Vec::new(),
            searched: 0,
            rejected: 0,
            received: 0,
            before: 0,
            bytes_to_skip: 0,
            lines: 0,
            ended: false,
            failed: None,
        }
    }

    /// True while a compressed file has more text but no record yet: it skips what was read before a restart, or a line is long.
    pub fn is_behind(&self) -> bool {
        self.bytes_to_skip > 0 || (self.searched > 0 && matches!(self.text_source, TextSource::Compressed { .. }))
    }

    /// Number of lines that were skipped.
    pub fn lines_skipped(&self) -> u64 {
        self.lines
    }

    /// Skips a block of text that was read before a restart.
    fn skip_block(&mut self) -> Result<()> {
        let mut new_bytes = 0;
        while self.bytes_to_skip > 0 && new_bytes < BLOCK_BYTES {
            let decompressed = self.text_source.next(&mut self.rest);
            let wrong = |what: String| {
                Err(Error::unavailable(format!("{} bytes of its text were read before, {what}", self.before)))
            };
            match decompressed {
                Ok(true) => {}
                Ok(false) => return wrong(format!("and it has only {} now", self.received)),
                Err(error) => return wrong(format!("and it cannot be read beyond {}: {error}", self.received)),
            }
            self.received += self.rest.len() as u64;
            new_bytes += self.rest.len();
            let old = self.rest.len().min(usize::try_from(self.bytes_to_skip).unwrap_or(usize::MAX));
            self.lines += memchr_iter(b'\n', &self.rest[..old]).count() as u64;
            self.rest.drain(..old);
            self.bytes_to_skip -= old as u64;
        }
        Ok(())
    }

    pub fn take(&mut self) -> Result<ReadResult> {
        if self.bytes_to_skip > 0 {
            self.skip_block()?;
            if self.bytes_to_skip > 0 {
                return Ok(ReadResult::Pending);
            }
        }
        while !self.ended && self.rest.len() < self.searched + BLOCK_BYTES {
            let before = self.rest.len();
            match self.text_source.next(&mut self.rest) {
                Ok(true) if self.rest.len() > before => self.received += (self.rest.len() - before) as u64,
                Ok(true) => break,
                Ok(false) => self.ended = true,
                Err(error) => {
                    self.ended = true;
                    let wrong = format!("cannot continue reading after {} bytes of text: {error}", self.received);
                    self.failed = Some(Error::unavailable(wrong).caused_by(error));
                }
            }
        }
        let newline = memchr(b'\n', &self.rest[self.searched..]).is_some();
        if let Some(error) = self.failed.take_if(|_| !newline) {
            return Err(error);
        }
        if self.ended && self.rest.is_empty() {
            return Ok(ReadResult::Ended);
        }
        // Only JSON has records without a newline, so such text is offered rarely: whenever it has doubled.
        let ended = self.ended && self.failed.is_none();
        if !ended && !newline && self.rest.len() < 2 * self.rejected.max(BLOCK_BYTES) {
            self.searched = self.rest.len();
            return if self.searched > RECORD_BYTES_MAX { Err(too_long()) } else { Ok(ReadResult::Pending) };
        }
        let bytes = std::mem::take(&mut self.rest);
        Ok(ReadResult::Bytes { length: bytes.len(), bytes, at_end: ended })
    }

    pub fn return_buffer(&mut self, mut bytes: Vec<u8>, consumed: usize) -> Result<()> {
        bytes.drain(..consumed);
        self.searched = if consumed == 0 { bytes.len() } else { 0 };
        self.rejected = self.searched;
        self.rest = bytes;
        if self.searched > RECORD_BYTES_MAX { Err(too_long()) } else { Ok(()) }
    }
}

impl TextSource {
    /// Appends the next text to `bytes`; there may be none yet. False at the end.
    fn next(&mut self, bytes: &mut Vec<u8>) -> io::Result<bool> {
        match self {
            TextSource::Ahead(blocks) => match blocks.try_recv() {
                Ok(block) => {
                    bytes.extend_from_slice(&block?);
                    Ok(true)
                }
                Err(TryRecvError::Empty) => Ok(true),
                Err(TryRecvError::Disconnected) => Ok(false),
            },
            TextSource::Compressed { file, .. } if file.size() == 0 => Ok(false),
            TextSource::Compressed { compression, encoding, file, reader } => {
                let reader = match reader {
                    Some(reader) => reader,
                    None => {
                        let packed = BufReader::with_capacity(READ_BYTES, FileStream::new(Arc::clone(file)));
                        reader.insert(as_utf8(*encoding, decompressed(*compression, packed)?))
                    }
                };
                Ok(reader.take(READ_BYTES as u64).read_to_end(bytes)? > 0)
            }
        }
    }
}

/// A file that is opened by the first read.
struct OpenLater {
    path: PathBuf,
    file: Option<File>,
}

impl Read for OpenLater {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.file {
            Some(file) => file.read(buffer),
            None => self.file.insert(File::open(&self.path)?).read(buffer),
        }
    }
}
