//! Reads a data file by the Parquet reader of connector `file`, which fills fields that are newer than the file and widens types.

use super::columns::entry_fields;
use super::{Consumer, Positions};
use crate::file::upload::{Part, temporary_error};
use crate::storage::download::Download;
use crate::storage::{Object, Storage};
use arrow::array::{ArrayRef, BooleanBufferBuilder, UInt32Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::take;
use arrow::datatypes::{DataType, Field, FieldRef, Fields, SchemaRef};
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_format::column_mapping::find;
use highwater_format::parquet::{Footer, ParquetReader};
use highwater_format::ranges::ColumnRanges;
use highwater_format::variant::binary::encoded_type;
use highwater_format::{Missing, ReadRows};
use parquet::arrow::PARQUET_FIELD_ID_META_KEY;
use parquet::file::metadata::{ParquetMetaData, ParquetMetaDataReader};
use std::io::{self, Read, Seek, SeekFrom};
use std::iter::Peekable;
use std::sync::Arc;

/// Number of bytes prefetched from a file's end, so that one read usually gets the footer.
const FOOTER_BYTES: u64 = 1 << 20;

/// Takes batches, each after the position of its first row in its file.
pub type PositionedConsumer<'a> = &'a mut dyn FnMut(u64, Batch) -> Result<()>;

/// An open data file.
pub struct ParquetFile {
    download: Arc<Download>,
    footer: Footer,
}

impl ParquetFile {
    pub fn open(storage: &Storage, key: String, size: u64) -> Result<ParquetFile> {
        let download = Arc::new(Download::new(storage.clone(), Object { key, size, modified: 0, tag: 0 }));
        download.load(std::slice::from_ref(&(size.saturating_sub(FOOTER_BYTES)..size)))?;
        Ok(ParquetFile { footer: Footer::read(&(Arc::clone(&download) as _))?, download })
    }

    pub fn fields(&self) -> Fields {
        self.footer.schema().fields().clone()
    }

    /// Reads all rows, with the `columns` under their [names in the file](stored_field). One row group is in memory at a time.
    pub fn read(&self, columns: &SchemaRef, consume: Consumer) -> Result<()> {
        self.read_within(columns, &ColumnRanges::default(), &mut |_, rows| consume(rows))
    }

    /// As [`ParquetFile::read`], without the row groups outside of `ranges`. Each batch comes with the position of its first row.
    pub fn read_within(&self, columns: &SchemaRef, ranges: &ColumnRanges, consume: PositionedConsumer) -> Result<()> {
        let mut position = 0_u64;
        for group in 0..self.footer.group_bytes().len() {
            if self.footer.excludes(ranges, group) {
                position = position.saturating_add(self.footer.rows_in(group));
                continue;
            }
            let chunks = self.footer.column_chunks(group..group + 1, columns, Missing::Null)?;
            self.download.release_before(chunks.iter().map(|chunk| chunk.start).min().unwrap_or(0));
            self.download.load(&chunks)?;
            let file = Arc::clone(&self.download);
            let mut reader = ParquetReader::new(file, self.footer.clone(), group..group + 1, columns, Missing::Null)?;
            while let Some(rows) = reader.next()? {
                let count = rows.num_rows() as u64;
                consume(position, rows)?;
                position = position.saturating_add(count);
            }
        }
        Ok(())
    }
}

/// How the fields of a table are found in a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Matching {
    /// By field id alone: a field of the same name may be one that was dropped.
    Id,
    IdOrName,
    /// By name alone: the ids in a file may be those of another table.
    Name,
}

pub fn field_id(field: &Field) -> Option<&String> {
    field.metadata().get(PARQUET_FIELD_ID_META_KEY)
}

/// `field` of the table, at every depth under the names that it has among the fields of a `file`; none if the file lacks it.
pub fn stored_field(field: &Field, file: &Fields, matching: Matching) -> Option<Field> {
    let by_id = file.iter().find(|stored| field_id(field).is_some() && field_id(stored) == field_id(field));
    let by_name = || find(file, field.name()).filter(|_| matching != Matching::Id).map(|index| &file[index]);
    let renamed = |stored: &FieldRef| with_stored_type(field, stored, matching).with_name(stored.name());
    by_id.filter(|_| matching != Matching::Name).or_else(by_name).map(renamed)
}

/// As [`stored_field`], for several. A field that the file lacks gets a name that it does not have.
pub fn stored_fields(fields: &Fields, file: &Fields, matching: Matching) -> Fields {
    let stored = |field: &FieldRef| {
        let mut absent = field.name().clone();
        while find(file, &absent).is_some() {
            absent.push('\'');
        }
        stored_field(field, file, matching).unwrap_or_else(|| Field::clone(field).with_name(absent))
    };
    fields.iter().map(stored).collect()
}

/// `field` with the names of `stored` inside its type.
fn with_stored_type(field: &Field, stored: &Field, matching: Matching) -> Field {
    let data_type = match (field.data_type(), stored.data_type()) {
        // the parts of a variant have no ids
        (variant, _) if *variant == encoded_type() => variant.clone(),
        (DataType::Struct(fields), DataType::Struct(parts)) => DataType::Struct(stored_fields(fields, parts, matching)),
        (DataType::List(item), DataType::List(stored)) => {
            DataType::List(with_stored_type(item, stored, matching).into())
        }
        (DataType::Map(entries, sorted), DataType::Map(stored, _)) => {
            let [key, value] = entry_fields(entries);
            let [stored_key, stored_value] = entry_fields(stored);
            let pair =
                vec![with_stored_type(key, stored_key, matching), with_stored_type(value, stored_value, matching)];
            DataType::Map(Field::new_struct(entries.name(), pair, false).into(), *sorted)
        }
        (other, _) => other.clone(),
    };
    Field::new(field.name(), data_type, field.is_nullable())
}

/// A column of `rows` times the only value of `value`.
pub fn repeated(value: &ArrayRef, rows: usize) -> Result<ArrayRef> {
    take(value, &UInt32Array::from(vec![0; rows]), None).map_err(from_arrow)
}

/// Goes through a set of positions along with the batches of their file.
pub struct PositionCursor<'a> {
    positions: Peekable<roaring::treemap::Iter<'a>>,
    /// The position of the next row.
    pub next: u64,
}

impl<'a> PositionCursor<'a> {
    pub fn new(positions: &'a Positions) -> Self {
        PositionCursor { positions: positions.iter().peekable(), next: 0 }
    }

    /// Skips the rows before `position`.
    pub fn seek(&mut self, position: u64) {
        while self.positions.next_if(|own| *own < position).is_some() {}
        self.next = position;
    }

    /// For each of the next `rows` rows, whether it is in the set.
    pub fn advance(&mut self, rows: usize) -> BooleanBuffer {
        let mut found = BooleanBufferBuilder::new(rows);
        found.append_n(rows, false);
        let end = self.next + rows as u64;
        while let Some(position) = self.positions.next_if(|position| *position < end) {
            found.set_bit((position - self.next) as usize, true);
        }
        self.next = end;
        found.finish()
    }
}

/// The footer of a `part` in Parquet, which has its statistics.
pub fn footer_of(part: &mut Part) -> Result<ParquetMetaData> {
    let bytes = footer_bytes(&mut part.content).map_err(temporary_error)?;
    ParquetMetaDataReader::decode_metadata(&bytes)
        .map_err(|error| Error::internal(format!("the footer of a new file cannot be read: {error}")))
}

fn footer_bytes(file: &mut (impl Read + Seek)) -> io::Result<Vec<u8>> {
    // A file ends with the footer, its length, and four magic bytes.
    let mut length = [0; 4];
    file.seek(SeekFrom::End(-8))?;
    file.read_exact(&mut length)?;
    let mut footer = vec![0; u32::from_le_bytes(length) as usize];
    file.seek(SeekFrom::End(-8 - footer.len() as i64))?;
    file.read_exact(&mut footer)?;
    Ok(footer)
}
