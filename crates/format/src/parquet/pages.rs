//! Gives the pages of a row group to the `parquet` crate, after a check of the counts inside them. For the delta encodings of byte arrays that
//! crate allocates as many lengths as the page's data claims.

use super::thrift::varint;
use ::parquet::arrow::arrow_reader::RowGroups;
use ::parquet::basic::Encoding;
use ::parquet::column::page::{Page, PageIterator, PageMetadata, PageReader};
use ::parquet::errors::{ParquetError, Result};
use ::parquet::file::metadata::{ParquetMetaData, RowGroupMetaData};
use ::parquet::file::reader::ChunkReader;
use ::parquet::file::serialized_reader::SerializedPageReader;
use ::parquet::schema::types::{ColumnDescPtr, ColumnDescriptor};
use std::sync::Arc;

/// One row group of a file.
pub(super) struct CheckedGroup<'a, R> {
    pub file: Arc<R>,
    pub metadata: &'a ParquetMetaData,
    pub group: usize,
}

impl<R: ChunkReader + 'static> RowGroups for CheckedGroup<'_, R> {
    fn num_rows(&self) -> usize {
        self.metadata.row_group(self.group).num_rows().max(0) as usize
    }

    fn column_chunks(&self, leaf: usize) -> Result<Box<dyn PageIterator>> {
        let chunk = self.metadata.row_group(self.group).column(leaf);
        let pages = SerializedPageReader::new(Arc::clone(&self.file), chunk, self.num_rows(), None)?;
        Ok(Box::new(OneChunk(Some(Box::new(CheckedPages { pages, column: chunk.column_descr_ptr() })))))
    }

    fn row_groups(&self) -> Box<dyn Iterator<Item = &RowGroupMetaData> + '_> {
        Box::new(std::iter::once(self.metadata.row_group(self.group)))
    }

    fn metadata(&self) -> &ParquetMetaData {
        self.metadata
    }
}

struct OneChunk(Option<Box<dyn PageReader>>);

impl Iterator for OneChunk {
    type Item = Result<Box<dyn PageReader>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.take().map(Ok)
    }
}

impl PageIterator for OneChunk {}

struct CheckedPages<R: ChunkReader> {
    pages: SerializedPageReader<R>,
    column: ColumnDescPtr,
}

impl<R: ChunkReader> Iterator for CheckedPages<R> {
    type Item = Result<Page>;

    fn next(&mut self) -> Option<Result<Page>> {
        self.get_next_page().transpose()
    }
}

impl<R: ChunkReader> PageReader for CheckedPages<R> {
    fn get_next_page(&mut self) -> Result<Option<Page>> {
        let page = self.pages.get_next_page()?;
        if let Some(page) = &page
            && let Some(count) = claimed_lengths(page, &self.column).filter(|count| *count > page.num_values().into())
        {
            return Err(ParquetError::General(format!(
                "a page of {} values claims {count} lengths",
                page.num_values()
            )));
        }
        Ok(page)
    }

    fn peek_next_page(&mut self) -> Result<Option<PageMetadata>> {
        self.pages.peek_next_page()
    }

    fn skip_next_page(&mut self) -> Result<()> {
        self.pages.skip_next_page()
    }

    fn at_record_boundary(&mut self) -> Result<bool> {
        self.pages.at_record_boundary()
    }
}

/// The greatest count in the runs of lengths that begin the values of `page`; none if it has no such run, or is cut short before it.
fn claimed_lengths(page: &Page, column: &ColumnDescriptor) -> Option<u64> {
    let has_prefixes = page.encoding() == Encoding::DELTA_BYTE_ARRAY;
    if !has_prefixes && page.encoding() != Encoding::DELTA_LENGTH_BYTE_ARRAY {
        return None;
    }
    let mut bytes = values_of(page, column)?;
    let first = DeltaRun::read(&mut bytes)?;
    let second = has_prefixes.then(|| first.skip_blocks(&mut bytes).and_then(|()| DeltaRun::read(&mut bytes)));
    Some(first.count.max(second.flatten().map_or(0, |run| run.count)))
}

/// The bytes of a data page that follow its levels.
fn values_of<'a>(page: &'a Page, column: &ColumnDescriptor) -> Option<&'a [u8]> {
    let bytes: &[u8] = page.buffer();
    match page {
        Page::DataPageV2 { def_levels_byte_len, rep_levels_byte_len, .. } => {
            bytes.get(*def_levels_byte_len as usize + *rep_levels_byte_len as usize..)
        }
        Page::DataPage { num_values, rep_level_encoding, def_level_encoding, .. } => {
            let levels = [(column.max_rep_level(), rep_level_encoding), (column.max_def_level(), def_level_encoding)];
            levels.into_iter().filter(|(max, _)| *max > 0).try_fold(bytes, |bytes, (max, encoding)| match encoding {
                Encoding::RLE => bytes
                    .split_first_chunk()
                    .and_then(|(length, rest)| rest.get(u32::from_le_bytes(*length) as usize..)),
                _ => bytes.get((*num_values as usize * (max.ilog2() as usize + 1)).div_ceil(8)..),
            })
        }
        Page::DictionaryPage { .. } => None,
    }
}

/// The header of numbers in the encoding DELTA_BINARY_PACKED.
struct DeltaRun {
    block_values: u64,
    miniblocks: u64,
    count: u64,
}

impl DeltaRun {
    fn read(bytes: &mut &[u8]) -> Option<DeltaRun> {
        let run = DeltaRun { block_values: varint(bytes)?, miniblocks: varint(bytes)?, count: varint(bytes)? };
        // the first number; a header that ends before it still has its count
        varint(bytes);
        Some(run)
    }

    /// Skips the numbers that follow the header. Miniblocks without any are left out of the last block.
    fn skip_blocks(&self, bytes: &mut &[u8]) -> Option<()> {
        let miniblock_values = self.block_values.checked_div(self.miniblocks).filter(|values| *values > 0)?;
        let mut left = self.count.saturating_sub(1);
        while left > 0 {
            let _least_delta = varint(bytes)?;
            for width in bytes.split_off(..usize::try_from(self.miniblocks).ok()?)? {
                let bits = if left > 0 { miniblock_values.checked_mul((*width).into())? } else { 0 };
                bytes.split_off(..usize::try_from(bits / 8).ok()?)?;
                left = left.saturating_sub(miniblock_values);
            }
        }
        Some(())
    }
}
