//! Samples of late rows and bad records (`refused`): the response types of the API.

use super::time;
use highwater_runtime::metrics::samples;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Rows that a pipeline has left out since its process began: up to 100 of each kind, the newest first
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Samples {
    /// Rows that were read after their window had closed
    pub late: Vec<Sample>,
    /// Records that could not be read
    pub refused: Vec<Sample>,
}

/// A late row or a refused record
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Sample {
    /// Time at which it was read, in RFC 3339
    pub at: String,
    /// Name of the table
    pub table: String,
    /// Topic, partition and offset, or file and line
    pub place: String,
    /// The reason why it was late or refused
    pub reason: String,
    /// The columns that the pipeline reads, or the record as text; cut after 1000 characters
    pub content: Option<String>,
}

impl From<samples::Samples> for Samples {
    fn from(taken: samples::Samples) -> Samples {
        let convert = |samples::Sample { at, table, place, reason, content }| Sample {
            at: time(at),
            table,
            place,
            reason,
            content,
        };
        Samples {
            late: taken.late.into_iter().map(convert).collect(),
            refused: taken.refused.into_iter().map(convert).collect(),
        }
    }
}
