//! The flags of the repairs, for the command `repair`.

use clap::Args;
use highwater_start::repairs::{RecordId, Repairs, WatermarkReset};

/// Repairs that take effect with the first checkpoint of a start.
#[derive(Debug, Args)]
pub(super) struct RepairFlags {
    /// Skip this one record, named as in its error. Can be repeated
    #[arg(long, value_name = "RECORD", help_heading = "Repairs")]
    skip_record: Vec<RecordId>,
    /// Lower this table's watermark to the present, or with TABLE@TIME to that time, so that windows open again. Can be repeated
    #[arg(long, value_name = "TABLE", help_heading = "Repairs")]
    reset_watermark: Vec<WatermarkReset>,
}

impl RepairFlags {
    pub(super) fn repairs(&self) -> Repairs {
        Repairs { skips: self.skip_record.clone(), resets: self.reset_watermark.clone(), command: None }
    }

    /// The values of `--skip-record`.
    pub(super) fn records(&self) -> Vec<String> {
        self.skip_record.iter().map(RecordId::to_string).collect()
    }

    /// The values of `--reset-watermark`.
    pub(super) fn resets(&self) -> Vec<String> {
        self.reset_watermark.iter().map(WatermarkReset::to_string).collect()
    }
}
