//! `avro`: object container files, which have a schema and then blocks of rows.
//!
//! Blocks are separated by the file's sync marker, 16 random bytes, so a file can be split anywhere. A split `start..end` of its bytes owns
//! the blocks whose preceding marker starts in it. Blocks have a checksum only with snappy. A block that cannot be decoded to its last byte
//! is refused.

pub(crate) mod columns;
pub(crate) mod derived;
pub mod inference;
pub(crate) mod input;
pub mod messages;
pub(crate) mod names;
pub(crate) mod scalars;
pub(crate) mod schema;
pub(crate) mod units;
pub(crate) mod values;

use crate::avro::columns::{RowDecoder, Schemas};
use crate::avro::input::Input;
use crate::avro::schema::Types;
use crate::column_mapping::{ColumnMapping, Missing, from_file, refuse_types, renamed};
use crate::declared::{DeclaredField, with_names};
use crate::objects::{FileStream, ReadAt, ReadRows, WriteFile, too_few};
use crate::panics::{Failure, guarded};
use crate::precision::Precisions;
use crate::variant_columns::{with_json_texts, with_variants_as};
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef, TimeUnit};
use arrow::error::ArrowError;
use arrow_avro::compression::CompressionCodec;
use arrow_avro::errors::AvroError;
use arrow_avro::reader::read_header_info;
use arrow_avro::writer::format::AvroOcfFormat;
use arrow_avro::writer::{Writer, WriterBuilder};
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of};
use highwater_core::error::{Error, Result};
use memchr::memmem;
use std::io::{self, BufReader, Read, Write};
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

/// Maximum size of a block; a larger one most likely is not a block.
pub const BLOCK_BYTES_MAX: u64 = 1 << 30;
/// Length of the sync marker.
const SYNC_MARKER_BYTES: u64 = 16;
/// Maximum length of a block's head: two numbers of at most ten bytes.
const BLOCK_HEAD_BYTES: u64 = 20;
/// Number of bytes that are read at once to find a sync marker.
const SEARCH_BYTES: u64 = 1 << 20;
/// Rows are gathered up to this size in memory before they are written as a block.
const GATHERED_BYTES: usize = 1 << 20;

/// Settings for writing Avro files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// Compression of the blocks.
    pub codec: Codec,
    /// True if times have the units of Flink, whose reader does not look at those in a file.
    pub flink: bool,
}

/// The compression of blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Codec {
    /// No compression.
    Null,
    /// Slow, and supported by every reader.
    Deflate,
    /// Fast, with a checksum.
    Snappy,
    /// Fast, with a high compression ratio.
    Zstandard,
}

/// The schema of the records in `file`, in JSON.
pub fn schema_of(file: Arc<dyn ReadAt>) -> Result<String> {
    let header = guarded(|| read_header_info(BufReader::new(FileStream::new(file))))?;
    Ok(guarded(|| header.writer_schema())?.json_string)
}

/// Reads the blocks of one split of a file.
pub struct AvroReader {
    file: Arc<dyn ReadAt>,
    codec: Option<CompressionCodec>,
    sync_marker: [u8; 16],
    /// Offset of the next block.
    at: u64,
    /// End of the split: it owns the blocks whose preceding sync marker starts before this offset.
    end: u64,
    decoder: RowDecoder,
    /// Offset of the last block read.
    block: u64,
    /// Rows that were skipped in the last block, and rows that will be in the next one.
    skipped: usize,
    skip_next: usize,
}

/// The head of a block.
struct Head {
    rows: usize,
    /// Offset of the stored, possibly compressed, bytes.
    start: u64,
    length: u64,
}

impl AvroReader {
    /// Makes a reader of the blocks in the byte range `share`, as rows of `table`.
    pub fn new(file: Arc<dyn ReadAt>, share: Range<u64>, table: &SchemaRef, missing: Missing) -> Result<AvroReader> {
        let header = guarded(|| read_header_info(BufReader::new(FileStream::new(Arc::clone(&file)))))?;
        let codec = guarded(|| header.compression())?;
        if let Some(CompressionCodec::Bzip2 | CompressionCodec::Xz) = codec {
            return Err(Error::data("its blocks are compressed with bzip2 or xz, which is not supported")
                .help("the codecs are null, deflate, snappy and zstandard"));
        }
        let writer = Types::parse(&guarded(|| header.writer_schema())?.json_string)
            .map_err(|reason| Error::data(format!("it is corrupt: its schema is invalid: {reason}")))?;
        let schemas = Schemas { writer: Arc::new(writer), reader: None, takes_micros: false };
        let decoder = RowDecoder::new(&schemas, table, from_file(missing))?;
        let mut reader = AvroReader {
            file,
            codec,
            sync_marker: header.sync(),
            at: header.header_len(),
            end: share.end,
            decoder,
            block: 0,
            skipped: 0,
            skip_next: 0,
        };
        let first_mark = reader.at.saturating_sub(SYNC_MARKER_BYTES);
        if share.start > first_mark {
            reader.at =
                reader.find_sync_marker(share.start)?.map_or(reader.file.size(), |mark| mark + SYNC_MARKER_BYTES);
        }
        Ok(reader)
    }

    /// Offset of the first sync marker at or after `from`.
    fn find_sync_marker(&self, mut from: u64) -> Result<Option<u64>> {
        let finder = memmem::Finder::new(&self.sync_marker);
        while from < self.file.size() {
            let bytes = self.bytes(from, SEARCH_BYTES.min(self.file.size() - from))?;
            if let Some(found) = finder.find(&bytes) {
                return Ok(Some(from + found as u64));
            }
            if from + (bytes.len() as u64) == self.file.size() {
                break;
            }
            from += bytes.len() as u64 - (SYNC_MARKER_BYTES - 1);
        }
        Ok(None)
    }

    fn bytes(&self, offset: u64, length: u64) -> Result<Vec<u8>> {
        let mut bytes = vec![0; length as usize];
        self.file
            .read_exact_at(&mut bytes, offset)
            .map_err(|error| Error::unavailable(format!("cannot read it: {error}")).caused_by(error))?;
        Ok(bytes)
    }

    /// Reads the head of the next block; None at the end of the split.
    fn next_head(&mut self) -> Result<Option<Head>> {
        let size = self.file.size();
        if self.at >= size || self.at.saturating_sub(SYNC_MARKER_BYTES) >= self.end {
            return Ok(None);
        }
        self.block = self.at;
        let head = self.bytes(self.at, BLOCK_HEAD_BYTES.min(size - self.at))?;
        let mut input = Input::new(&head);
        let rows = input.length().map_err(|_| wrong("no row count"))?;
        let length = input.length().map_err(|_| wrong("no length"))? as u64;
        let start = self.at + (head.len() - input.rest().len()) as u64;
        let fitting = |length: &u64| {
            start.checked_add(*length).and_then(|end| end.checked_add(SYNC_MARKER_BYTES)).is_some_and(|end| end <= size)
        };
        if !fitting(&length) {
            return Err(wrong(&format!("it should have {length} bytes, but the file ends before")));
        }
        if length > BLOCK_BYTES_MAX {
            return Err(wrong(&format!("it has {length} bytes, more than {BLOCK_BYTES_MAX}")));
        }
        Ok(Some(Head { rows, start, length }))
    }

    /// Reads the next block: its number of rows and its stored bytes.
    fn next_block(&mut self) -> Result<Option<(usize, Vec<u8>)>> {
        let Some(head) = self.next_head()? else { return Ok(None) };
        let mut bytes = self.bytes(head.start, head.length + SYNC_MARKER_BYTES)?;
        self.pass(&head, &bytes[head.length as usize..])?;
        bytes.truncate(head.length as usize);
        Ok(Some((head.rows, bytes)))
    }

    /// Moves on to the block after that of `head`. `sync_marker` is the one found at its end.
    fn pass(&mut self, head: &Head, sync_marker: &[u8]) -> Result<()> {
        if sync_marker != self.sync_marker {
            return Err(wrong("no sync marker at its end"));
        }
        self.at = head.start + head.length + SYNC_MARKER_BYTES;
        Ok(())
    }

    /// Skips as many whole blocks as have at most `rows` rows together. Returns the number of rows that are left to skip, and false if the
    /// split has ended before.
    fn skip_blocks(&mut self, mut rows: u64) -> Result<(u64, bool)> {
        while rows > 0 {
            let Some(head) = self.next_head()? else { return Ok((rows, false)) };
            if head.rows as u64 > rows {
                break;
            }
            let sync_marker = self.bytes(head.start + head.length, SYNC_MARKER_BYTES)?;
            self.pass(&head, &sync_marker)?;
            rows -= head.rows as u64;
        }
        Ok((rows, true))
    }

    fn rows_of(&self, rows: usize, stored: Vec<u8>) -> Result<Batch> {
        let mut columns = Vec::new();
        // without columns the block's row count is enough
        if !self.mapping().reads().is_empty() {
            let bytes = decompress(self.codec, stored)?;
            let decoded = self.decoder.decode([(bytes.as_slice(), rows)].into_iter());
            columns = decoded.map_err(|reason| Error::data(format!("it is corrupt: {reason}")))?;
        }
        let fields: Fields = columns.iter().map(|column| Field::new("", column.data_type().clone(), true)).collect();
        batch_of(Arc::new(Schema::new(fields)), columns, rows)
    }
}

fn wrong(what: &str) -> Error {
    Error::data(format!("it is corrupt or cut off: {what}"))
}

impl ReadRows for AvroReader {
    fn skip(&mut self, rows: u64) -> Result<()> {
        let skipped = self.skip_blocks(rows);
        match skipped.map_err(|error| error.within(format!("block at byte {}", self.block)))? {
            (rest, true) => {
                self.skip_next = rest as usize;
                Ok(())
            }
            (rest, false) => Err(too_few(rows - rest, rows)),
        }
    }

    fn mapping(&self) -> &ColumnMapping {
        &self.decoder.mapping
    }

    fn next_stored(&mut self) -> Result<Option<Batch>> {
        loop {
            let next = self.next_block().and_then(|block| match block {
                None => Ok(None),
                Some((0, _)) => Ok(Some(None)),
                Some((rows, bytes)) => self.rows_of(rows, bytes).map(|rows| Some(Some(rows))),
            });
            match next.map_err(|error| error.within(format!("block at byte {}", self.block)))? {
                None => return Ok(None),
                Some(None) => {}
                Some(Some(rows)) => {
                    // Fewer rows than the block has, or the whole block would have been skipped.
                    self.skipped = std::mem::take(&mut self.skip_next).min(rows.num_rows() - 1);
                    return Ok(Some(rows.slice(self.skipped, rows.num_rows() - self.skipped)));
                }
            }
        }
    }

    fn place(&self, row: usize) -> String {
        format!("block at byte {}, row {}", self.block, self.skipped + row + 1)
    }
}

fn decompress(codec: Option<CompressionCodec>, stored: Vec<u8>) -> Result<Vec<u8>> {
    let limited = |reader: &mut dyn Read| -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        reader.take(BLOCK_BYTES_MAX + 1).read_to_end(&mut bytes)?;
        match bytes.len() as u64 > BLOCK_BYTES_MAX {
            true => Err(io::Error::other(format!("it has more than {BLOCK_BYTES_MAX} bytes"))),
            false => Ok(bytes),
        }
    };
    let bytes = match codec {
        None => Ok(stored),
        Some(CompressionCodec::Deflate) => limited(&mut flate2::read::DeflateDecoder::new(stored.as_slice())),
        Some(CompressionCodec::Snappy) => decompress_snappy(&stored),
        Some(CompressionCodec::ZStandard) => {
            zstd::Decoder::with_buffer(stored.as_slice()).and_then(|mut reader| limited(&mut reader))
        }
        Some(other) => Err(io::Error::other(format!("{other:?} is not supported"))),
    };
    bytes.map_err(|error| Error::data(format!("it is corrupt: it cannot be decompressed: {error}")))
}

/// Decompresses snappy, and verifies the checksum of the result that follows the data.
fn decompress_snappy(stored: &[u8]) -> io::Result<Vec<u8>> {
    let Some((packed, sum)) = stored.split_last_chunk::<4>() else {
        return Err(io::Error::other("it has no checksum"));
    };
    if snap::raw::decompress_len(packed).map_err(io::Error::other)? as u64 > BLOCK_BYTES_MAX {
        return Err(io::Error::other(format!("it has more than {BLOCK_BYTES_MAX} bytes")));
    }
    let bytes = snap::raw::Decoder::new().decompress_vec(packed).map_err(io::Error::other)?;
    let mut crc = flate2::Crc::new();
    crc.update(&bytes);
    match crc.sum() == u32::from_be_bytes(*sum) {
        true => Ok(bytes),
        false => Err(io::Error::other("its checksum is wrong")),
    }
}

/// Writes rows into an object container file.
pub struct AvroWriter {
    schema: SchemaRef,
    precisions: Precisions,
    writer: Writer<SharedBuffer, AvroOcfFormat>,
    /// Bytes that the writer has written and that are not taken yet.
    ready: SharedBuffer,
    taken: u64,
    /// Rows that wait until there are enough for a block.
    gathered: Vec<Batch>,
    gathered_rows: usize,
    gathered_bytes: usize,
}

impl AvroWriter {
    /// Makes a writer for rows with `columns`, which carry their declarations.
    pub fn new(columns: &SchemaRef, settings: &Settings) -> Result<AvroWriter> {
        let columns = &with_variants_as(columns, &DataType::Utf8);
        let schema = &if settings.flink { with_flink_units(columns) } else { with_names(columns) };
        check_types(schema)?;
        let codec = match settings.codec {
            Codec::Null => None,
            Codec::Deflate => Some(CompressionCodec::Deflate),
            Codec::Snappy => Some(CompressionCodec::Snappy),
            Codec::Zstandard => Some(CompressionCodec::ZStandard),
        };
        let ready = SharedBuffer::default();
        let builder = WriterBuilder::new(Schema::clone(schema)).with_compression(codec);
        let writer = builder
            .build(ready.clone())
            .map_err(|error| Error::invalid(format!("format 'avro': {}", reason(&error))))?;
        Ok(AvroWriter {
            schema: Arc::clone(schema),
            precisions: if settings.flink { Precisions::of(columns) } else { Precisions::default() },
            writer,
            ready,
            taken: 0,
            gathered: Vec::new(),
            gathered_rows: 0,
            gathered_bytes: 0,
        })
    }

    fn write_block(&mut self) -> Result<()> {
        if self.gathered.is_empty() {
            return Ok(());
        }
        let rows = concat_batches(&self.schema, &self.gathered).map_err(highwater_core::batch::from_arrow)?;
        self.gathered.clear();
        (self.gathered_rows, self.gathered_bytes) = (0, 0);
        self.writer.write(&rows).map_err(|error| Error::data(format!("format 'avro': {}", reason(&error))))
    }
}

impl WriteFile for AvroWriter {
    fn write(&mut self, rows: &Batch) -> Result<()> {
        if rows.num_rows() == 0 {
            return Ok(());
        }
        let rows = renamed(&self.precisions.cut(&with_json_texts(rows)?)?, &self.schema)?;
        self.gathered_rows += rows.num_rows();
        self.gathered_bytes += rows.get_array_memory_size();
        self.gathered.push(rows);
        match self.gathered_rows >= BATCH_ROWS || self.gathered_bytes >= GATHERED_BYTES {
            true => self.write_block(),
            false => Ok(()),
        }
    }

    fn take(&mut self) -> Result<Vec<u8>> {
        let bytes = self.ready.take();
        self.taken += bytes.len() as u64;
        Ok(bytes)
    }

    fn size(&self) -> u64 {
        self.taken + self.ready.len() + self.gathered_bytes as u64
    }

    fn finish(mut self: Box<Self>) -> Result<Vec<u8>> {
        self.write_block()?;
        self.take()
    }
}

/// `columns` under their declared names, with milliseconds for the times that Flink stores so.
fn with_flink_units(columns: &Schema) -> SchemaRef {
    fn coarsen(field: &Field, declared: &DeclaredField) -> Field {
        let coarsen_all =
            |fields: &Fields| fields.iter().zip(&declared.parts).map(|(field, part)| coarsen(field, part)).collect();
        field.clone().with_data_type(match field.data_type() {
            DataType::Timestamp(_, zone) if has_flink_millis(declared, true) => {
                DataType::Timestamp(TimeUnit::Millisecond, zone.clone())
            }
            DataType::Time64(_) if has_flink_millis(declared, false) => DataType::Time32(TimeUnit::Millisecond),
            DataType::Struct(fields) => DataType::Struct(coarsen_all(fields)),
            DataType::List(item) => DataType::List(Arc::new(coarsen(item, &declared.parts[0]))),
            // the parts that a MAP declares are the fields of its entries
            DataType::Map(entries, sorted) => DataType::Map(Arc::new(coarsen(entries, declared)), *sorted),
            other => other.clone(),
        })
    }
    let coarsen_column = |field: &Field| {
        let declared = DeclaredField::of(field);
        coarsen(&declared.rename(field), &declared)
    };
    Arc::new(Schema::new(columns.fields().iter().map(|field| coarsen_column(field)).collect::<Fields>()))
}

/// True if Flink stores a timestamp, or else a time of day, that is `declared` so in milliseconds.
pub(crate) fn has_flink_millis(declared: &DeclaredField, is_timestamp: bool) -> bool {
    declared.precision.map_or(!is_timestamp, |digits| digits <= 3)
}

/// The buffer that the library writes to, and from which we take the bytes.
#[derive(Clone, Default)]
struct SharedBuffer(Arc<Mutex<Vec<u8>>>);

impl SharedBuffer {
    fn take(&self) -> Vec<u8> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn len(&self) -> u64 {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).len() as u64
    }
}

impl Write for SharedBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Refuses columns whose type or name Avro does not allow.
pub(crate) fn check_types(schema: &Schema) -> Result<()> {
    check_names(schema.fields())?;
    refuse_types("avro", schema, |data_type| match data_type {
        DataType::Interval(_) => Some("write a number of seconds or days"),
        DataType::UInt64 => Some("Avro has no integer type that large: declare BIGINT or DECIMAL(20, 0)"),
        DataType::Map(entries, _) => match entries.data_type() {
            DataType::Struct(fields) if *fields[0].data_type() == DataType::Utf8 => None,
            _ => Some("the keys of Avro's maps are strings"),
        },
        _ => None,
    })
}

/// Refuses names that Avro does not allow: they are letters, digits and underscores, and do not start with a digit.
fn check_names(fields: &Fields) -> Result<()> {
    for field in fields {
        let name = field.name();
        let plain = |c: char| c.is_ascii_alphanumeric() || c == '_';
        if !name.chars().all(plain) || name.is_empty() || name.starts_with(|c: char| c.is_ascii_digit()) {
            return Err(Error::invalid(format!("format 'avro' cannot write a column called \"{name}\""))
                .help("its names are letters, digits and underscores, and start with no digit"));
        }
        let mut inner = field.data_type();
        while let DataType::List(item) | DataType::Map(item, _) = inner {
            inner = item.data_type();
        }
        if let DataType::Struct(fields) = inner {
            check_names(fields)?;
        }
    }
    Ok(())
}

impl From<AvroError> for Failure {
    fn from(error: AvroError) -> Self {
        let text = reason(&error);
        Failure(match error {
            AvroError::IoError(_, cause) => Error::unavailable(format!("cannot read it: {cause}")),
            AvroError::NYI(_) => Error::data(format!("it uses an Avro feature that is not supported: {text}")),
            _ => Error::data(format!("it is corrupt, or no Avro file: {text}")),
        })
    }
}

impl From<ArrowError> for Failure {
    fn from(error: ArrowError) -> Self {
        Failure(Error::data(format!("it is corrupt, or no Avro file: {}", crate::reason(&error))))
    }
}

/// The library's message, without the name of the error's kind.
fn reason(error: &AvroError) -> String {
    match error {
        AvroError::General(text) | AvroError::NYI(text) | AvroError::EOF(text) => text.clone(),
        AvroError::InvalidArgument(text) | AvroError::ParseError(text) | AvroError::SchemaError(text) => text.clone(),
        AvroError::ArrowError(error) => crate::reason(error),
        other => other.to_string(),
    }
}
