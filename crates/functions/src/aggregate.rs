//! Aggregate functions that DataFusion lacks, or whose results differ from those of SQL or Flink.

pub(crate) mod corrected;
mod correlation;
pub(crate) mod first_seen;
pub(crate) mod integers;
pub(crate) mod multisets;
mod percentiles;
pub(crate) mod variances;
