//! The codecs with which message brokers compress batches of records, for callers that need to know whether a record will fit.

use flate2::write::GzEncoder;
use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};
use std::io::Write;

/// A compression codec, at its default level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Codec {
    /// The format of `gzip`.
    Gzip,
    /// Frames of LZ4 with independent blocks of 64 KiB, as Kafka has them.
    Lz4,
    /// Snappy without frames.
    Snappy,
    /// The format of `zstd`.
    Zstd,
}

impl Codec {
    /// The codec with this name, if there is one.
    pub fn named(name: &str) -> Option<Codec> {
        match name {
            "gzip" => Some(Codec::Gzip),
            "lz4" => Some(Codec::Lz4),
            "snappy" => Some(Codec::Snappy),
            "zstd" => Some(Codec::Zstd),
            _ => None,
        }
    }

    /// The size of `bytes` after compression; none if the codec cannot take them.
    pub fn compressed_bytes(self, bytes: &[u8]) -> Option<usize> {
        let compressed = match self {
            Codec::Gzip => {
                let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::default());
                encoder.write_all(bytes).ok()?;
                encoder.finish().ok()?
            }
            Codec::Lz4 => {
                let frame = FrameInfo::new().block_size(BlockSize::Max64KB);
                let mut encoder = FrameEncoder::with_frame_info(frame, Vec::new());
                encoder.write_all(bytes).ok()?;
                encoder.finish().ok()?
            }
            Codec::Snappy => snap::raw::Encoder::new().compress_vec(bytes).ok()?,
            Codec::Zstd => zstd::bulk::compress(bytes, zstd::DEFAULT_COMPRESSION_LEVEL).ok()?,
        };
        Some(compressed.len())
    }
}
