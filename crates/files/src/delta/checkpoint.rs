//! Writes checkpoints of a table's log. Delta Kernel chooses their actions, but would store them uncompressed.
//!
//! A checkpoint repeats all files and a week of tombstones, so large ones are written less often, and `cleanup` thins them out.

use super::log::Log;
use super::properties::{self, Declared};
use crate::file::upload::temporary_error;
use delta_kernel::actions::Protocol;
use delta_kernel::checkpoint::{CheckpointWriter, LastCheckpointHintStats};
use delta_kernel::engine::arrow_data::EngineDataArrowExt;
use delta_kernel::table_configuration::TableConfiguration;
use delta_kernel::table_features::TableFeature;
use delta_kernel::{
    ActionReconciliationIteratorState, Engine, KernelError, KernelResult, Snapshot, SnapshotRef, Version,
};
use highwater_core::error::Result;
use highwater_format::parquet::{Compression, Settings};
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use std::fs::File;
use std::io::Seek;
use std::sync::Arc;

/// The end of the name of a checkpoint in one file.
pub(super) const EXTENSION: &str = "checkpoint.parquet";
/// The size from which a checkpoint counts as large.
pub(super) const LARGE_BYTES: u64 = 1 << 20;
/// Number of versions between checkpoints, unless the table has `delta.checkpointInterval`.
const INTERVAL: u64 = 10;
const INTERVAL_IF_LARGE: u64 = 100;

/// The writer features that ask nothing of a checkpoint of the newest version.
const UNRELATED_FEATURES: [&str; 9] = [
    "checkConstraints",
    "checkpointProtection",
    "collations",
    "collations-preview",
    "generatedColumns",
    "icebergCompatV1",
    "icebergCompatV2",
    "icebergCompatV3",
    "identityColumns",
];

/// Writes a checkpoint of `version` if one is due by the properties of `table`.
pub(super) fn write_if_due(log: &Log, table: &Snapshot, declared: &Declared, version: Version) -> Result<()> {
    let interval = table.table_properties().checkpoint_interval;
    if !version.is_multiple_of(interval.map_or(INTERVAL, u64::from)) {
        return Ok(());
    }
    let snapshot = log.snapshot(Some(version))?;
    let segment = snapshot.log_segment();
    let last_bytes: u64 = segment.listed.checkpoint_parts.iter().map(|part| part.location.size).sum();
    let distance_min = if interval.is_none() && last_bytes >= LARGE_BYTES { INTERVAL_IF_LARGE } else { 1 };
    if segment.checkpoint_version.is_some_and(|last| version < last + distance_min) {
        return Ok(());
    }
    let writer =
        log.kernel.call(|engine| snapshot_for_checkpoint(&snapshot, declared)?.create_checkpoint_writer(engine))?;
    let mut file = tempfile::tempfile().map_err(temporary_error)?;
    let counts = log.kernel.call(|engine| encode(&writer, engine, &file))?;
    let size = file.stream_position().map_err(temporary_error)?;
    file.rewind().map_err(temporary_error)?;
    log.storage.upload(&format!("{}{version:020}.{EXTENSION}", log.log_directory()), &mut file, size)?;
    log.kernel
        .call(|engine| writer.finalize(engine, &LastCheckpointHintStats::from_reconciliation_state(counts, size, 0)?))
}

/// Writes the actions of a checkpoint to `file`, and returns their counts.
fn encode(
    checkpoint: &CheckpointWriter,
    engine: &dyn Engine,
    file: &File,
) -> KernelResult<ActionReconciliationIteratorState> {
    let actions = checkpoint.checkpoint_data(engine)?;
    let counts = actions.state();
    let mut batches = actions.map(|found| found?.apply_selection_vector().try_into_record_batch());
    let first = batches.next().ok_or_else(|| KernelError::generic("the log has no actions"))??;
    let properties = Settings { compression: Compression::Zstd, group_bytes: 16 << 20 }.properties();
    let options = ArrowWriterOptions::new().with_properties(properties.build()).with_skip_arrow_metadata(true);
    let mut writer = ArrowWriter::try_new_with_options(file, first.schema(), options)?;
    writer.write(&first)?;
    for batch in batches {
        writer.write(&batch?)?;
    }
    writer.close()?;
    Arc::into_inner(counts).ok_or_else(|| KernelError::generic("the actions are still being read"))
}

/// `snapshot` without the [`UNRELATED_FEATURES`]. Delta Kernel writes no checkpoint of a table with these, and
/// writer versions 3 to 6 imply some. A checkpoint copies its protocol and metadata from the log, so the table keeps both as they are.
fn snapshot_for_checkpoint(snapshot: &Snapshot, declared: &Declared) -> KernelResult<SnapshotRef> {
    use TableFeature::ColumnMapping;
    let table = snapshot.table_configuration();
    let protocol = table.protocol();
    let protocol = match protocol.writer_features() {
        Some(features) => {
            let kept = features.iter().filter(|own| !UNRELATED_FEATURES.contains(&own.to_string().as_str()));
            let readers = protocol.reader_features().map(<[_]>::to_vec);
            Protocol::try_new(
                protocol.min_reader_version(),
                protocol.min_writer_version(),
                readers,
                Some(kept.cloned()),
            )?
        }
        None if protocol.min_reader_version() == 2 => {
            Protocol::try_new(3, 7, Some([ColumnMapping]), Some([ColumnMapping]))?
        }
        None => Protocol::try_new(1, 2, None::<Vec<TableFeature>>, None::<Vec<TableFeature>>)?,
    };
    let table = TableConfiguration::try_new(
        properties::metadata_for_checkpoint(snapshot, declared)?,
        protocol,
        snapshot.table_root().clone(),
        snapshot.version(),
    )?;
    Ok(Arc::new(Snapshot::new(snapshot.log_segment().clone(), table)?))
}
