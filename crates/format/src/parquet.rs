//! `parquet`: columns in row groups.
//!
//! Reading takes only the needed columns, one row group at a time, so that workers can share a file. The types are those of the file's own
//! schema; an Arrow schema that another program has embedded is ignored.
//!
//! Writing completes a row group when it has `parquet.row-group.bytes`. The default compression is zstd at its first level: the files are
//! about a third smaller than with snappy, and every current reader knows it.

mod logical_types;
mod pages;
mod sizes;
mod thrift;
mod watched_file;

use crate::column_mapping::{ColumnMapping, Missing, refuse_types};
use crate::conversion::{UUID, with_metadata};
use crate::objects::{FileStream, ReadAt, ReadRows, WriteFile, too_few};
use crate::panics::{Failure, guarded};
use crate::ranges::{Bound, ColumnRanges, ValueSet, have_same_bounds};
use crate::variant::binary::encoded_type;
use crate::variant_columns::{to_stored, with_variants_as};
use ::parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReader, RowSelector};
use ::parquet::arrow::arrow_writer::ArrowWriterOptions;
use ::parquet::arrow::{ArrowWriter, ProjectionMask, parquet_to_arrow_field_levels};
use ::parquet::basic::{Compression as Codec, GzipLevel, LogicalType, Type as PhysicalType, ZstdLevel};
use ::parquet::errors::ParquetError;
use ::parquet::file::metadata::{FileMetaData, ParquetMetaData};
use ::parquet::file::properties::{WriterProperties, WriterPropertiesBuilder};
use ::parquet::file::reader::{ChunkReader, Length};
use ::parquet::file::statistics::Statistics;
use ::parquet::schema::types::ColumnDescPtr;
use arrow::array::Array;
use arrow::datatypes::{DataType, Field, FieldRef, Fields, IntervalUnit, Schema, SchemaRef, TimeUnit};
use bytes::Bytes;
use highwater_core::batch::{BATCH_ROWS, Batch};
use highwater_core::error::{Error, Result};
use pages::CheckedGroup;
use sizes::{CheckedHeader, footer_error};
use std::io::{self, BufReader};
use std::ops::Range;
use std::sync::Arc;
use watched_file::WatchedFile;

/// Number of bytes that are read ahead in a column chunk.
const READ_AHEAD_BYTES: usize = 64 << 10;
/// Maximum number of rows in a row group, whatever its size: readers keep something in memory for each row.
const GROUP_ROWS_MAX: usize = 1 << 20;

/// Settings for writing Parquet files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The compression of pages.
    pub compression: Compression,
    /// Size of a row group, in encoded bytes.
    pub group_bytes: u64,
}

impl Settings {
    /// These settings in the form of the Parquet library.
    #[doc(hidden)]
    pub fn properties(&self) -> WriterPropertiesBuilder {
        let compression = match self.compression {
            Compression::None => Codec::UNCOMPRESSED,
            Compression::Snappy => Codec::SNAPPY,
            Compression::Gzip => Codec::GZIP(GzipLevel::default()),
            Compression::Zstd => Codec::ZSTD(ZstdLevel::default()),
        };
        WriterProperties::builder()
            .set_created_by(concat!("highwater ", env!("CARGO_PKG_VERSION")).into())
            .set_compression(compression)
            .set_max_row_group_bytes(Some(usize::try_from(self.group_bytes).unwrap_or(usize::MAX)))
            .set_max_row_group_row_count(Some(GROUP_ROWS_MAX))
    }
}

/// The compression of pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compression {
    /// No compression.
    None,
    /// Fast, with a low compression ratio.
    Snappy,
    /// Slow, and supported by every reader.
    Gzip,
    /// Fast, with a high compression ratio.
    Zstd,
}

/// The footer of a Parquet file, with its schema and the places of its row groups.
#[derive(Debug, Clone)]
pub struct Footer {
    metadata: ArrowReaderMetadata,
    /// The columns, with UUIDs marked.
    columns: Fields,
}

impl Footer {
    /// Reads the footer of `file`.
    pub fn read(file: &Arc<dyn ReadAt>) -> Result<Footer> {
        let options = || ArrowReaderOptions::new().with_skip_arrow_metadata(true);
        let chunks = Chunks { file: Arc::clone(file), chunk_bytes: None };
        let mut metadata = guarded(|| ArrowReaderMetadata::load(&chunks, options()))?;
        if let Some(repaired) = with_row_count(metadata.metadata()) {
            metadata = guarded(|| ArrowReaderMetadata::try_new(Arc::new(repaired), options()))?;
        }
        // Spark and Hive wrote times as INT96 for long. Arrow would read them in nanoseconds, which cannot hold years after 2262.
        if metadata.parquet_schema().columns().iter().any(is_int96) {
            let in_micros = |field: Field| field.with_data_type(DataType::Timestamp(TimeUnit::Microsecond, None));
            let options = options().with_schema(Arc::new(Schema::new(change_leaves(&metadata, is_int96, in_micros))));
            metadata = guarded(|| ArrowReaderMetadata::try_new(Arc::clone(metadata.metadata()), options))?;
        }
        let is_uuid = |leaf: &ColumnDescPtr| leaf.logical_type_ref() == Some(&LogicalType::Uuid);
        let columns = change_leaves(&metadata, is_uuid, |field| with_metadata(field, UUID, ""));
        Ok(Footer { metadata, columns })
    }

    /// The columns of the file.
    pub fn schema(&self) -> SchemaRef {
        Arc::clone(self.metadata.schema())
    }

    /// The number of rows in the file.
    pub fn row_count(&self) -> u64 {
        self.metadata.metadata().file_metadata().num_rows().max(0) as u64
    }

    /// The number of rows in row group `group`.
    pub fn rows_in(&self, group: usize) -> u64 {
        self.metadata.metadata().row_group(group).num_rows().max(0) as u64
    }

    /// The stored size of each row group, in bytes.
    pub fn group_bytes(&self) -> Vec<u64> {
        let bytes = |group: &::parquet::file::metadata::RowGroupMetaData| group.compressed_size().max(0) as u64;
        self.metadata.metadata().row_groups().iter().map(bytes).collect()
    }

    /// The row groups that begin in `bytes` of a file of `size` bytes. Ranges that cover the file get each row group once.
    pub fn groups_in(&self, bytes: Range<u64>, size: u64) -> Range<usize> {
        // Sums of sizes ascend even where a writer has recorded wrong offsets.
        let start =
            |sum: &mut u64, group| Some(std::mem::replace(sum, sum.saturating_add(group)).min(size.saturating_sub(1)));
        let starts: Vec<u64> = self.group_bytes().into_iter().scan(0, start).collect();
        starts.partition_point(|start| *start < bytes.start)..starts.partition_point(|start| *start < bytes.end)
    }

    /// The bytes that a [`ParquetReader`] of these row groups and columns reads.
    pub fn column_chunks(&self, groups: Range<usize>, table: &SchemaRef, missing: Missing) -> Result<Vec<Range<u64>>> {
        let fit = ColumnMapping::new(&self.columns, table, missing)?;
        let is_read = |leaf| fit.reads().contains(&self.metadata.parquet_schema().get_column_root_idx(leaf));
        let chunks =
            self.metadata.metadata().row_groups()[groups].iter().flat_map(|group| group.columns().iter().enumerate());
        let ranges = chunks.filter(|(leaf, _)| is_read(*leaf)).map(|(_, chunk)| {
            let start = chunk.dictionary_page_offset().unwrap_or(chunk.data_page_offset()).max(0) as u64;
            start..start.saturating_add(chunk.compressed_size().max(0) as u64 + READ_AHEAD_BYTES as u64)
        });
        Ok(ranges.collect())
    }

    /// The range of the table's `column` in row group `group`. None without statistics, or if reading converts its values.
    fn range_of(&self, column: &FieldRef, group: usize) -> Option<ValueSet> {
        let table = Arc::new(Schema::new(vec![Arc::clone(column)]));
        let root = *ColumnMapping::new(&self.columns, &table, Missing::Null).ok()?.reads().first()?;
        let stored = self.columns[root].data_type();
        if stored.is_nested() || !have_same_bounds(stored, column.data_type()) {
            return None;
        }
        let schema = self.metadata.parquet_schema();
        let leaf = (0..schema.num_columns()).find(|leaf| schema.get_column_root_idx(*leaf) == root)?;
        let statistics = self.metadata.metadata().row_group(group).columns().get(leaf)?.statistics()?;
        let (min, max) = match statistics {
            Statistics::Int32(values) => (i64::from(*values.min_opt()?), i64::from(*values.max_opt()?)),
            Statistics::Int64(values) => (*values.min_opt()?, *values.max_opt()?),
            _ => return None,
        };
        let [min, max] = [min, max].map(|bound| Some(Bound::Number(bound.into())));
        Some(ValueSet::of_statistics(min, max, statistics.null_count_opt() != Some(0)))
    }

    /// True if no row of row group `group` is within `ranges`.
    pub fn excludes(&self, ranges: &ColumnRanges, group: usize) -> bool {
        ranges
            .iter()
            .any(|(column, needed)| self.range_of(column, group).is_some_and(|stored| needed.is_disjoint(&stored)))
    }
}

fn is_int96(leaf: &ColumnDescPtr) -> bool {
    leaf.physical_type() == PhysicalType::INT96
}

/// The columns of a file, with `change` applied to each innermost field whose Parquet column `is_changed`.
fn change_leaves(
    metadata: &ArrowReaderMetadata,
    is_changed: impl Fn(&ColumnDescPtr) -> bool,
    change: impl Fn(Field) -> Field,
) -> Fields {
    fn walk(field: &FieldRef, leaf: &mut dyn FnMut(Field) -> Field) -> FieldRef {
        let data_type = match field.data_type() {
            DataType::Struct(fields) => DataType::Struct(fields.iter().map(|field| walk(field, leaf)).collect()),
            DataType::List(item) => DataType::List(walk(item, leaf)),
            DataType::Map(entries, ordered) => DataType::Map(walk(entries, leaf), *ordered),
            _ => return Arc::new(leaf(Field::clone(field))),
        };
        Arc::new(Field::clone(field).with_data_type(data_type))
    }
    // both schemas have their leaves in the same order
    let mut leaves = metadata.parquet_schema().columns().iter();
    let mut leaf = |field| if leaves.next().is_some_and(&is_changed) { change(field) } else { field };
    metadata.schema().fields().iter().map(|field| walk(field, &mut leaf)).collect()
}

/// The footer with the row count of its row groups, if it has a lower one: some writers leave it at 0, and the library then reads nothing.
fn with_row_count(metadata: &ParquetMetaData) -> Option<ParquetMetaData> {
    let file = metadata.file_metadata();
    let rows = metadata.row_groups().iter().fold(0_i64, |sum, group| sum.saturating_add(group.num_rows()));
    (file.num_rows() < rows).then(|| {
        let created_by = file.created_by().map(str::to_owned);
        let file = FileMetaData::new(file.version(), rows, created_by, None, file.schema_descr_ptr(), None);
        ParquetMetaData::new(file, metadata.row_groups().to_vec())
    })
}

/// Reads some row groups of a file.
pub struct ParquetReader {
    file: Arc<WatchedFile>,
    footer: Footer,
    fit: ColumnMapping,
    columns: ProjectionMask,
    groups: Range<usize>,
    /// The reader of the current row group; its number is `group`.
    open: Option<ParquetRecordBatchReader>,
    group: usize,
    /// Rows of the current row group that were read or skipped: before the last batch, and including it.
    before: u64,
    read: u64,
}

impl ParquetReader {
    /// Makes a reader of the row groups `groups`, as rows of `table`.
    pub fn new(
        file: Arc<dyn ReadAt>,
        footer: Footer,
        groups: Range<usize>,
        table: &SchemaRef,
        missing: Missing,
    ) -> Result<ParquetReader> {
        let available = footer.metadata.metadata().num_row_groups();
        if groups.end > available {
            return Err(Error::unavailable(format!("it has {available} row groups, fewer than when it was listed")));
        }
        let fit = ColumnMapping::new(&footer.columns, table, missing)?;
        let columns = ProjectionMask::roots(footer.metadata.parquet_schema(), fit.reads().iter().copied());
        let file = WatchedFile::new(file);
        Ok(ParquetReader { file, footer, fit, columns, groups, open: None, group: 0, before: 0, read: 0 })
    }

    /// Opens the next row group and skips its first `skip` rows; false if there is none.
    fn open_next(&mut self, skip: u64) -> Result<bool> {
        let Some(group) = self.groups.next() else { return Ok(false) };
        (self.group, self.before, self.read) = (group, skip, skip);
        let columns = self.footer.metadata.metadata().row_group(group).columns();
        let chunk_bytes = columns.iter().map(|chunk| chunk.uncompressed_size().max(0) as u64).max();
        let chunks = Chunks { file: self.file.clone(), chunk_bytes };
        let metadata = &self.footer.metadata;
        let pages = CheckedGroup { file: Arc::new(chunks), metadata: metadata.metadata(), group };
        let (rows, skip) = (self.footer.rows_in(group) as usize, skip as usize);
        let selection = (skip > 0).then(|| vec![RowSelector::skip(skip), RowSelector::select(rows - skip)].into());
        let types = metadata.parquet_schema().columns().iter().any(is_int96).then(|| metadata.schema().fields());
        let open = guarded(|| {
            let levels = parquet_to_arrow_field_levels(metadata.parquet_schema(), self.columns.clone(), types)?;
            ParquetRecordBatchReader::try_new_with_row_groups(&levels, &pages, BATCH_ROWS.min(rows), selection)
        });
        self.open = Some(open.map_err(|error| error.within(format!("row group {group}")))?);
        Ok(true)
    }
}

impl ReadRows for ParquetReader {
    fn skip(&mut self, rows: u64) -> Result<()> {
        let mut rest = rows;
        while rest > 0 {
            if self.groups.is_empty() {
                return Err(too_few(rows - rest, rows));
            }
            let available = self.footer.rows_in(self.groups.start);
            if available > rest {
                self.open_next(rest)?;
                break;
            }
            self.groups.start += 1;
            rest -= available;
        }
        Ok(())
    }

    fn skip_outside(&mut self, ranges: &ColumnRanges) -> u64 {
        let mut skipped = 0;
        if self.open.is_some() && self.read < self.footer.rows_in(self.group) {
            if !self.footer.excludes(ranges, self.group) {
                return 0;
            }
            skipped = self.footer.rows_in(self.group) - self.read;
            self.open = None;
        }
        while !self.groups.is_empty() && self.footer.excludes(ranges, self.groups.start) {
            skipped = skipped.saturating_add(self.footer.rows_in(self.groups.start));
            self.groups.start += 1;
        }
        skipped
    }

    fn mapping(&self) -> &ColumnMapping {
        &self.fit
    }

    fn next_stored(&mut self) -> Result<Option<Batch>> {
        loop {
            let Some(open) = &mut self.open else {
                match self.open_next(0)? {
                    true => continue,
                    false => return Ok(None),
                }
            };
            let group = format!("row group {}", self.group);
            let next = guarded(|| open.next().transpose().map_err(ParquetError::from));
            let Some(rows) = next.map_err(|error| self.file.failure().unwrap_or(error).within(group.clone()))? else {
                let promised = self.footer.rows_in(self.group);
                if self.read != promised {
                    let wrong = format!("it ends after {} of {promised} rows", self.read);
                    return Err(Error::data(wrong).within(group));
                }
                self.open = None;
                continue;
            };
            self.before = self.read;
            self.read += rows.num_rows() as u64;
            if rows.num_rows() > 0 {
                return Ok(Some(rows));
            }
        }
    }

    fn place(&self, row: usize) -> String {
        format!("row group {}, row {}", self.group, self.before + row as u64 + 1)
    }
}

/// Writes rows into a Parquet file.
pub struct ParquetWriter {
    declared: SchemaRef,
    /// The same columns, with each VARIANT in its binary encoding.
    schema: SchemaRef,
    writer: ArrowWriter<Vec<u8>>,
    /// The properties, as long as the first rows may still change them.
    undecided: Option<WriterPropertiesBuilder>,
}

impl ParquetWriter {
    /// Makes a writer for rows with the columns of `schema`.
    pub fn new(schema: &SchemaRef, settings: &Settings) -> Result<ParquetWriter> {
        ParquetWriter::with_properties(schema, settings.properties())
    }

    /// As [`ParquetWriter::new`], with [properties](Settings::properties) that the caller has adjusted.
    #[doc(hidden)]
    pub fn with_properties(schema: &SchemaRef, properties: WriterPropertiesBuilder) -> Result<ParquetWriter> {
        refuse_types("parquet", schema, |data_type| {
            matches!(data_type, DataType::Interval(IntervalUnit::MonthDayNano))
                .then_some("write a number of seconds or days")
        })?;
        let stored = with_variants_as(schema, &encoded_type());
        let writer = new_writer(&stored, properties.clone())?;
        Ok(ParquetWriter { declared: Arc::clone(schema), schema: stored, writer, undecided: Some(properties) })
    }

    /// Makes room for the open row group and a footer. The library writes them in small pieces, and each doubling would copy the buffer.
    fn reserve_row_group(&mut self) {
        let bytes = self.writer.in_progress_size();
        self.writer.inner_mut().reserve(bytes + bytes / 8);
    }
}

fn new_writer(schema: &SchemaRef, properties: WriterPropertiesBuilder) -> Result<ArrowWriter<Vec<u8>>> {
    let options = ArrowWriterOptions::new().with_properties(properties.build()).with_skip_arrow_metadata(true);
    logical_types::parquet_schema(schema)
        .and_then(|types| {
            ArrowWriter::try_new_with_options(Vec::new(), Arc::clone(schema), options.with_parquet_schema(types))
        })
        .map_err(|error| Error::invalid(format!("format 'parquet': {}", reason(&error))))
}

/// True for a column of BIGINT or timestamps whose first values hardly repeat, such as ids and event times. The library would fill a
/// dictionary of 1 MiB in each row group before it gives up, which takes time and makes the file larger.
fn is_nearly_distinct(column: &dyn Array) -> bool {
    const SAMPLE_ROWS_MIN: usize = 100;
    if !matches!(column.data_type(), DataType::Int64 | DataType::Timestamp(..)) || column.len() < SAMPLE_ROWS_MIN {
        return false;
    }
    let rows = column.len().min(BATCH_ROWS);
    let mut sample = column.to_data().buffer::<i64>(0)[..rows].to_vec();
    sample.sort_unstable();
    sample.dedup();
    sample.len() * 100 >= rows * 97
}

impl WriteFile for ParquetWriter {
    fn write(&mut self, rows: &Batch) -> Result<()> {
        let rows = to_stored(rows, &self.declared, &self.schema)?;
        if let Some(mut properties) = self.undecided.take() {
            for (field, column) in self.schema.fields().iter().zip(rows.columns()) {
                if is_nearly_distinct(column) {
                    properties = properties.set_column_dictionary_enabled(vec![field.name().clone()].into(), false);
                }
            }
            self.writer = new_writer(&self.schema, properties)?;
        }
        if self.writer.in_progress_rows() + rows.num_rows() >= GROUP_ROWS_MAX {
            self.reserve_row_group();
        }
        self.writer.write(&rows).map_err(write_error)
    }

    fn take(&mut self) -> Result<Vec<u8>> {
        self.undecided = None;
        self.writer.sync().map_err(|error| write_error(error.into()))?;
        Ok(std::mem::take(self.writer.inner_mut()))
    }

    fn size(&self) -> u64 {
        (self.writer.bytes_written() + self.writer.in_progress_size()) as u64
    }

    fn finish(mut self: Box<Self>) -> Result<Vec<u8>> {
        self.reserve_row_group();
        self.writer.into_inner().map_err(write_error)
    }
}

fn write_error(error: ParquetError) -> Error {
    Error::internal(format!("format 'parquet': {}", reason(&error)))
}

/// A file with the traits that the library's reader needs.
struct Chunks {
    file: Arc<dyn ReadAt>,
    /// Upper bound for a page: the uncompressed size of the row group's largest column chunk. `None` when reading the footer.
    chunk_bytes: Option<u64>,
}

impl Length for Chunks {
    fn len(&self) -> u64 {
        self.file.size()
    }
}

impl ChunkReader for Chunks {
    type T = CheckedHeader;

    fn get_read(&self, start: u64) -> ::parquet::errors::Result<Self::T> {
        let bytes = BufReader::with_capacity(READ_AHEAD_BYTES, FileStream::at(Arc::clone(&self.file), start));
        Ok(CheckedHeader::new(bytes, self.chunk_bytes))
    }

    fn get_bytes(&self, start: u64, length: usize) -> ::parquet::errors::Result<Bytes> {
        if start.checked_add(length as u64).is_none_or(|end| end > self.file.size()) {
            return Err(ParquetError::EOF(format!("it points to {length} bytes at {start}, beyond its end")));
        }
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, start)?;
        if self.chunk_bytes.is_none()
            && let Some(message) = footer_error(&bytes)
        {
            return Err(ParquetError::General(message));
        }
        Ok(bytes.into())
    }
}

impl From<ParquetError> for Failure {
    fn from(error: ParquetError) -> Self {
        let text = reason(&error);
        Failure(match error {
            ParquetError::External(cause) if cause.is::<io::Error>() => {
                Error::unavailable(format!("cannot read it: {cause}"))
            }
            ParquetError::NYI(_) => Error::data(format!("it uses a Parquet feature that is not supported: {text}")),
            _ => Error::data(format!("it is corrupt, or no Parquet file: {text}")),
        })
    }
}

/// The library's message, without the name of the error's kind.
fn reason(error: &ParquetError) -> String {
    match error {
        ParquetError::General(text)
        | ParquetError::NYI(text)
        | ParquetError::EOF(text)
        | ParquetError::ArrowError(text) => text.trim_end_matches('.').to_owned(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::declared::DeclaredField;
    use ::parquet::data_type::{Int96, Int96Type};
    use ::parquet::file::writer::SerializedFileWriter;
    use ::parquet::schema::parser::parse_message_type;
    use arrow::array::{ArrayRef, AsArray, Decimal128Array, Int64Array};
    use arrow::datatypes::{Decimal128Type, Int64Type, TimestampMicrosecondType};

    struct InMemory(Vec<u8>);

    #[test]
    fn counts_inside_a_page_are_checked_before_they_are_allocated() {
        use ::parquet::basic::Encoding;
        let texts = (0..300).map(|number| (number % 7 > 0).then(|| format!("{number}{}", "x".repeat(number % 11))));
        let rows =
            Batch::try_from_iter([("s", Arc::new(arrow::array::StringArray::from_iter(texts)) as ArrayRef)]).unwrap();
        let read = |bytes: Vec<u8>| {
            let file: Arc<dyn ReadAt> = Arc::new(InMemory(bytes));
            let footer = Footer::read(&file)?;
            ParquetReader::new(file, footer, 0..1, &rows.schema(), Missing::Null)?.next_stored()
        };
        for (encoding, runs) in [(Encoding::DELTA_LENGTH_BYTE_ARRAY, 1), (Encoding::DELTA_BYTE_ARRAY, 2)] {
            let properties = WriterProperties::builder().set_dictionary_enabled(false).set_encoding(encoding).build();
            let mut writer = ArrowWriter::try_new(Vec::new(), rows.schema(), Some(properties)).unwrap();
            writer.write(&rows).unwrap();
            let bytes = writer.into_inner().unwrap();
            assert_eq!(read(bytes.clone()).unwrap().unwrap().columns(), rows.columns());
            // blocks of 128 in 4 miniblocks, and 257 values
            let headers: Vec<usize> =
                (0..bytes.len()).filter(|at| bytes[*at..].starts_with(&[0x80, 1, 4, 0x81, 2])).collect();
            assert_eq!(headers.len(), runs);
            for header in headers {
                let mut corrupt = bytes.clone();
                corrupt[header + 3..header + 8].copy_from_slice(&[0xfe, 0xff, 0xff, 0xff, 7]);
                let error = read(corrupt).unwrap_err().to_string();
                assert!(error.contains("claims 2147483646 lengths"), "{error}");
            }
        }
    }

    impl ReadAt for InMemory {
        fn size(&self) -> u64 {
            self.0.len() as u64
        }

        fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
            buffer.copy_from_slice(&self.0[offset as usize..][..buffer.len()]);
            Ok(())
        }
    }

    fn one_number(codec: Codec) -> (SchemaRef, Vec<u8>) {
        let rows = Batch::try_from_iter([("n", Arc::new(Int64Array::from(vec![7])) as ArrayRef)]).unwrap();
        let properties = WriterProperties::builder().set_compression(codec).build();
        let mut writer = ArrowWriter::try_new(Vec::new(), rows.schema(), Some(properties)).unwrap();
        writer.write(&rows).unwrap();
        (rows.schema(), writer.into_inner().unwrap())
    }

    fn read(file: Vec<u8>, table: Schema) -> Batch {
        try_read(file, table).unwrap()
    }

    fn try_read(file: Vec<u8>, table: Schema) -> Result<Batch> {
        let file: Arc<dyn ReadAt> = Arc::new(InMemory(file));
        let footer = Footer::read(&file)?;
        let groups = 0..footer.group_bytes().len();
        let mut reader = ParquetReader::new(file, footer, groups, &Arc::new(table), Missing::Refused).unwrap();
        reader.next().map(Option::unwrap)
    }

    #[test]
    fn int96_timestamps_cover_all_years() {
        let schema = Arc::new(parse_message_type("message m { required int64 n; optional int96 validTo; }").unwrap());
        let mut writer = SerializedFileWriter::new(Vec::new(), schema, Arc::default()).unwrap();
        let mut group = writer.next_row_group().unwrap();
        let mut numbers = group.next_column().unwrap().unwrap();
        numbers.typed::<::parquet::data_type::Int64Type>().write_batch(&[1, 2], None, None).unwrap();
        numbers.close().unwrap();
        let mut times = group.next_column().unwrap().unwrap();
        // 9999-12-31, and an hour after the beginning of 1900: nanoseconds of a day, and Julian days
        let time = |nanos: u64, day: u32| {
            let mut time = Int96::new();
            time.set_data(nanos as u32, (nanos >> 32) as u32, day);
            time
        };
        let values = [time(0, 5_373_484), time(3_600_000_000_000, 2_415_021)];
        times.typed::<Int96Type>().write_batch(&values, Some(&[1, 1]), None).unwrap();
        times.close().unwrap();
        group.close().unwrap();
        let kind = DataType::Timestamp(TimeUnit::Microsecond, None);
        let declared = DeclaredField { name: "validTo".into(), precision: Some(3), parts: Vec::new() };
        let table = Schema::new(vec![declared.on(Field::new("validto", kind, true))]);
        let rows = read(writer.into_inner().unwrap(), table);
        assert_eq!(rows.schema().field(0).name(), "validto");
        let times = rows.column(0).as_primitive::<TimestampMicrosecondType>();
        assert_eq!(times.values(), &[253_402_214_400_000_000, -2_208_985_200_000_000]);
    }

    #[test]
    fn decimals_with_more_digits_are_rounded_as_cast_does() {
        let prices = Decimal128Array::from(vec![10_999, -5, 4]).with_precision_and_scale(10, 3).unwrap();
        let rows = Batch::try_from_iter([("price", Arc::new(prices) as ArrayRef)]).unwrap();
        let mut writer = ArrowWriter::try_new(Vec::new(), rows.schema(), None).unwrap();
        writer.write(&rows).unwrap();
        let table = Schema::new(vec![Field::new("price", DataType::Decimal128(10, 2), true)]);
        let found = read(writer.into_inner().unwrap(), table);
        assert_eq!(found.column(0).as_primitive::<Decimal128Type>().values(), &[1100, -1, 0]);
    }

    #[test]
    fn sizes_in_a_page_header_are_checked_before_they_are_allocated() {
        let (schema, file) = one_number(Codec::SNAPPY);
        // the header of the dictionary page: 8 bytes, 10 when compressed, with 1 value
        assert_eq!(file[4..13], [0x15, 4, 0x15, 16, 0x15, 20, 0x4c, 0x15, 2]);
        let greatest = &[0xfe, 0xff, 0xff, 0xff, 0x0f][..];
        for (at, bytes, expected) in [
            (7, greatest, "a page claims 2147483647 bytes"),
            (12, greatest, "of 8 bytes claims 2147483647 values"),
            // unknown fields, with lists of DOUBLE
            (10, &[0xf9, 0xf7, 0xff, 0xff, 0xff, 0xff, 0x07], "a list of 2147483647 items"),
            (10, &[0xf9, 0xf7, 0xff, 0x7f], "has no end"),
        ] {
            let mut file = file.clone();
            file.splice(at..=at, bytes.iter().copied());
            let error = try_read(file, schema.as_ref().clone()).unwrap_err().to_string();
            assert!(error.contains("it is corrupt") && error.contains(expected), "{error}");
        }
    }

    #[test]
    fn counts_in_a_footer_are_checked_before_they_are_allocated() {
        let (schema, file) = one_number(Codec::UNCOMPRESSED);
        let (pages, length) = file[..file.len() - 4].split_last_chunk().unwrap();
        let (pages, footer) = pages.split_at(pages.len() - u32::from_le_bytes(*length) as usize);
        for (before, count) in [
            (&b"arrow_schema\x15"[..], &[0xfe, 0xff, 0xff, 0xff, 0x0f][..]),
            // the number of rows, 1, and the field after it
            (&[0x16, 2, 0x19], &[0xfc, 0xff, 0xff, 0xff, 0xff, 0x07]),
        ] {
            let at = footer.windows(before.len()).position(|bytes| bytes == before).unwrap() + before.len();
            let footer = [&footer[..at], count, &footer[at + 1..]].concat();
            let file = [pages, &footer, &(footer.len() as u32).to_le_bytes(), b"PAR1"].concat();
            let error = try_read(file, schema.as_ref().clone()).unwrap_err().to_string();
            assert!(error.contains("it is corrupt") && error.contains("a list of 2147483647 items"), "{error}");
        }
    }

    #[test]
    fn a_file_whose_pages_cannot_be_read_is_not_called_corrupt() {
        struct LostPages(InMemory);
        impl ReadAt for LostPages {
            fn size(&self) -> u64 {
                self.0.size()
            }

            fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
                match offset {
                    ..=4 => Err(io::Error::other("the disk is gone")),
                    _ => self.0.read_exact_at(buffer, offset),
                }
            }
        }
        let (schema, file) = one_number(Codec::UNCOMPRESSED);
        let file: Arc<dyn ReadAt> = Arc::new(LostPages(InMemory(file)));
        let footer = Footer::read(&file).unwrap();
        let error = ParquetReader::new(file, footer, 0..1, &schema, Missing::Refused).unwrap().next().unwrap_err();
        assert!(error.to_string().ends_with("cannot read it: the disk is gone"), "{error}");
        assert_eq!(error.kind(), highwater_core::error::ErrorKind::Unavailable);
    }

    #[test]
    fn all_page_codecs_are_read() {
        let numbers: ArrayRef = Arc::new((0..3000).collect::<Int64Array>());
        let rows = Batch::try_from_iter([("n", numbers)]).unwrap();
        for codec in [Codec::LZ4, Codec::LZ4_RAW, Codec::BROTLI(Default::default()), Codec::SNAPPY] {
            let properties = WriterProperties::builder().set_compression(codec).build();
            let mut writer = ArrowWriter::try_new(Vec::new(), rows.schema(), Some(properties)).unwrap();
            writer.write(&rows).unwrap();
            let found = read(writer.into_inner().unwrap(), rows.schema().as_ref().clone());
            assert_eq!(
                found.column(0).as_primitive::<Int64Type>().values(),
                rows.column(0).as_primitive::<Int64Type>().values()
            );
        }
    }
}
