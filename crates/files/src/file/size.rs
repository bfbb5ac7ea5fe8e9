//! Estimates the number of rows in local files from their sizes and from a sample of the largest one.

use super::handle::FileHandle;
use highwater_format::parquet::Footer;
use highwater_format::{FileCompression, FileFormat, ReadAt};
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const SAMPLE_BYTES: u64 = 64 << 10;

/// The size that is assumed for a row of a compressed file or of Avro.
const PACKED_ROW_BYTES: f64 = 30.0;

/// The approximate number of rows in `files`. None if one is no regular file, or cannot be read.
pub(super) fn estimate_rows(
    files: &[PathBuf],
    format: &FileFormat,
    compression: Option<FileCompression>,
) -> Option<u64> {
    // a pipe must not be opened, because its writer would take the close for the end
    let size_of = |path: &PathBuf| Some(fs::metadata(path).ok().filter(fs::Metadata::is_file)?.len());
    let sizes: Vec<u64> = files.iter().map(size_of).collect::<Option<_>>()?;
    let Some((size, largest)) = sizes.iter().zip(files).max().filter(|(size, _)| **size > 0) else { return Some(0) };
    let compression = compression.unwrap_or_else(|| FileCompression::of_name(&largest.to_string_lossy()));
    let rows_per_byte = match format {
        FileFormat::Parquet(_) => {
            let file: Arc<dyn ReadAt> = Arc::new(FileHandle::new(largest.to_str()?, *size, &Arc::default()));
            Footer::read(&file).ok()?.row_count() as f64 / *size as f64
        }
        FileFormat::Records(_) if compression == FileCompression::None => lines_per_byte(largest)?,
        FileFormat::Records(_) | FileFormat::Avro(_) => 1.0 / PACKED_ROW_BYTES,
    };
    Some((sizes.iter().sum::<u64>() as f64 * rows_per_byte).round() as u64)
}

fn lines_per_byte(path: &Path) -> Option<f64> {
    let mut sample = Vec::new();
    File::open(path).ok()?.take(SAMPLE_BYTES).read_to_end(&mut sample).ok()?;
    Some(memchr::memchr_iter(b'\n', &sample).count().max(1) as f64 / sample.len().max(1) as f64)
}
