//! Decompresses the bodies of webhooks, and the answers to lookups.

use flate2::bufread::{DeflateDecoder, MultiGzDecoder, ZlibDecoder};
use std::io::{self, Read};

/// The largest window that a frame of zstd may ask for: the 8 MiB that HTTP allows.
const ZSTD_WINDOW_LOG: u32 = 23;

/// A compression that the header `Content-Encoding` names.
#[derive(Debug, Clone, Copy)]
pub enum ContentEncoding {
    Gzip,
    Deflate,
    Zstd,
}

impl ContentEncoding {
    /// The names, as the header `Accept-Encoding` lists them.
    pub(super) const NAMES: &str = "gzip, deflate, zstd";

    pub(super) fn named(name: &[u8]) -> Option<Self> {
        match name.to_ascii_lowercase().as_slice() {
            b"gzip" | b"x-gzip" => Some(ContentEncoding::Gzip),
            b"deflate" => Some(ContentEncoding::Deflate),
            b"zstd" => Some(ContentEncoding::Zstd),
            _ => None,
        }
    }

    /// The content of `body`; None as soon as it has more than `limit` bytes.
    pub fn decompress(self, body: &[u8], limit: usize) -> io::Result<Option<Vec<u8>>> {
        let reader: Box<dyn Read + '_> = match self {
            ContentEncoding::Gzip => Box::new(MultiGzDecoder::new(body)),
            ContentEncoding::Deflate if has_zlib_header(body) => Box::new(ZlibDecoder::new(body)),
            // some clients leave that header out
            ContentEncoding::Deflate => Box::new(DeflateDecoder::new(body)),
            ContentEncoding::Zstd => {
                let mut decoder = zstd::Decoder::with_buffer(body)?;
                decoder.window_log_max(ZSTD_WINDOW_LOG)?;
                Box::new(decoder)
            }
        };
        let mut content = Vec::new();
        reader.take(limit as u64 + 1).read_to_end(&mut content)?;
        Ok((content.len() <= limit).then_some(content))
    }
}

fn has_zlib_header(body: &[u8]) -> bool {
    matches!(body, [method, flags, ..] if method & 0x0f == 8 && u16::from_be_bytes([*method, *flags]).is_multiple_of(31))
}
