//! Writes records into a file. Each ends with a newline, and the file may be compressed as it grows.

use crate::objects::WriteFile;
use crate::{Encode, Format, change, csv};
use arrow::datatypes::{Fields, SchemaRef};
use flate2::write::GzEncoder;
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};
use std::io::{self, Write};

/// The compression of a whole file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileCompression {
    /// No compression.
    None,
    /// The format of `gzip`.
    Gzip,
    /// The format of `zstd`.
    Zstd,
    /// The format of `lz4`.
    Lz4,
}

impl FileCompression {
    /// The file extension, with the dot.
    pub fn extension(self) -> &'static str {
        match self {
            FileCompression::None => "",
            FileCompression::Gzip => ".gz",
            FileCompression::Zstd => ".zst",
            FileCompression::Lz4 => ".lz4",
        }
    }

    /// The compression that a file's extension names.
    pub fn of_name(name: &str) -> FileCompression {
        match name.rsplit_once('.').map(|(_, extension)| extension.to_ascii_lowercase()).as_deref() {
            Some("gz" | "gzip") => FileCompression::Gzip,
            Some("zst" | "zstd") => FileCompression::Zstd,
            Some("lz4") => FileCompression::Lz4,
            _ => FileCompression::None,
        }
    }
}

/// Writes rows into a file with one record on each line.
pub struct LinesWriter {
    encoder: Box<dyn Encode>,
    /// The columns and the PRIMARY KEY of rows, if records are changes.
    changes: Option<(Fields, Vec<usize>)>,
    compressor: Compressor,
    /// Number of bytes that were taken.
    taken: u64,
}

enum Compressor {
    None(Vec<u8>),
    Gzip(GzEncoder<Vec<u8>>),
    Zstd(zstd::stream::write::Encoder<'static, Vec<u8>>),
    Lz4(Box<FrameEncoder<Vec<u8>>>),
}

impl LinesWriter {
    /// Makes a writer for rows with the columns of `schema`.
    pub fn new(schema: &SchemaRef, format: &Format, compression: FileCompression) -> Result<LinesWriter> {
        let compressor = match compression {
            FileCompression::None => Compressor::None(Vec::new()),
            FileCompression::Gzip => Compressor::Gzip(GzEncoder::new(Vec::new(), flate2::Compression::default())),
            FileCompression::Zstd => {
                Compressor::Zstd(zstd::stream::write::Encoder::new(Vec::new(), 0).map_err(compression_error)?)
            }
            FileCompression::Lz4 => {
                let frame = FrameInfo::new().block_size(BlockSize::Max256KB).content_checksum(true);
                Compressor::Lz4(Box::new(FrameEncoder::with_frame_info(frame, Vec::new())))
            }
        };
        let changes = match format {
            Format::DebeziumJson(settings) => Some((schema.fields().clone(), settings.key.clone())),
            // files of `debezium-avro` are refused before
            Format::Raw
            | Format::RawNumber(_)
            | Format::Json(_)
            | Format::Csv(_)
            | Format::Avro(_)
            | Format::DebeziumAvro(_)
            | Format::Protobuf(_) => None,
        };
        let mut writer = LinesWriter { encoder: format.encoder(schema)?, changes, compressor, taken: 0 };
        if let Format::Csv(settings) = format
            && settings.header
        {
            writer.compressor.write_all(&csv::header_line(schema, settings)?).map_err(compression_error)?;
        }
        Ok(writer)
    }
}

impl WriteFile for LinesWriter {
    fn write(&mut self, rows: &Batch) -> Result<()> {
        let records = match &self.changes {
            Some((fields, key)) => self.encoder.encode(&change::from_weighted_rows(rows, fields, key)?.0)?,
            None => self.encoder.encode(rows)?,
        };
        if let Compressor::None(bytes) = &mut self.compressor {
            let offsets = records.value_offsets();
            bytes.reserve((offsets[offsets.len() - 1] - offsets[0]) as usize + offsets.len());
        }
        for record in &records {
            self.compressor.write_all(record.unwrap_or_default()).map_err(compression_error)?;
            self.compressor.write_all(b"\n").map_err(compression_error)?;
        }
        Ok(())
    }

    fn take(&mut self) -> Result<Vec<u8>> {
        let bytes = std::mem::take(self.compressor.ready());
        self.taken += bytes.len() as u64;
        Ok(bytes)
    }

    fn size(&self) -> u64 {
        let ready = match &self.compressor {
            Compressor::None(bytes) => bytes,
            Compressor::Gzip(packer) => packer.get_ref(),
            Compressor::Zstd(packer) => packer.get_ref(),
            Compressor::Lz4(packer) => packer.get_ref(),
        };
        self.taken + ready.len() as u64
    }

    fn finish(self: Box<Self>) -> Result<Vec<u8>> {
        match self.compressor {
            Compressor::None(bytes) => Ok(bytes),
            Compressor::Gzip(packer) => packer.finish().map_err(compression_error),
            Compressor::Zstd(packer) => packer.finish().map_err(compression_error),
            Compressor::Lz4(packer) => packer.finish().map_err(|error| compression_error(error.into())),
        }
    }
}

impl Compressor {
    fn ready(&mut self) -> &mut Vec<u8> {
        match self {
            Compressor::None(bytes) => bytes,
            Compressor::Gzip(packer) => packer.get_mut(),
            Compressor::Zstd(packer) => packer.get_mut(),
            Compressor::Lz4(packer) => packer.get_mut(),
        }
    }
}

impl Write for Compressor {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Compressor::None(all) => all.write(bytes),
            Compressor::Gzip(packer) => packer.write(bytes),
            Compressor::Zstd(packer) => packer.write(bytes),
            Compressor::Lz4(packer) => packer.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Errors here are internal, because writing to memory does not fail.
fn compression_error(error: io::Error) -> Error {
    Error::internal(format!("cannot compress: {error}"))
}
