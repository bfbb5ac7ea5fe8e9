//! Computations over the ordered rows of a partition: `OVER`, rankings, deduplication and `MATCH_RECOGNIZE`.

mod earliest;
mod frames;
mod matching;
pub(super) mod over;
mod over_time;
pub(super) mod rank;
mod sliding;
mod window_constants;
mod window_expr;
