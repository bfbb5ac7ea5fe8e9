//! Decompresses text. Members of gzip, and frames of zstd or lz4, that follow each other are one text.

use flate2::bufread::MultiGzDecoder;
use highwater_format::FileCompression;
use lz4_flex::frame::FrameDecoder;
use std::io::{self, BufRead, Read};

/// The first bytes of a file that `lz4 -l` has written.
const LEGACY_LZ4: &[u8] = &[0x02, 0x21, 0x4c, 0x18];

/// A reader of the decompressed text of `packed`.
pub(super) fn decompressed(compression: FileCompression, packed: impl BufRead + 'static) -> io::Result<Box<dyn Read>> {
    Ok(match compression {
        FileCompression::None => Box::new(packed),
        FileCompression::Gzip => Box::new(MultiGzDecoder::new(packed)),
        FileCompression::Zstd => Box::new(zstd::Decoder::with_buffer(packed)?),
        FileCompression::Lz4 => Box::new(Lz4Frames::new(packed)),
    })
}

/// Reads frames of lz4. The decoder reports no error for a file that was cut off between two blocks, so this reader does.
struct Lz4Frames<R: BufRead> {
    decoder: FrameDecoder<Source<R>>,
    /// Set inside a frame: true if such frames have an end mark.
    frame: Option<bool>,
}

/// Records whether the end of `reader` was reached.
struct Source<R> {
    reader: R,
    ended: bool,
}

impl<R: BufRead> Lz4Frames<R> {
    fn new(reader: R) -> Self {
        Lz4Frames { decoder: FrameDecoder::new(Source { reader, ended: false }), frame: None }
    }
}

impl<R: BufRead> Read for Lz4Frames<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() {
            return Ok(0);
        }
        loop {
            let ends_with_mark = match self.frame {
                Some(ends_with_mark) => ends_with_mark,
                None => {
                    let start = self.decoder.get_mut().reader.fill_buf()?;
                    if start.is_empty() {
                        return Ok(0);
                    }
                    *self.frame.insert(!start.starts_with(LEGACY_LZ4))
                }
            };
            match self.decoder.read(buffer)? {
                0 if self.decoder.get_ref().ended && ends_with_mark => {
                    return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "it ends in the middle of a frame"));
                }
                0 => self.frame = None,
                length => return Ok(length),
            }
        }
    }
}

impl<R: Read> Read for Source<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.reader.read(buffer)?;
        self.ended |= length == 0 && !buffer.is_empty();
        Ok(length)
    }
}
