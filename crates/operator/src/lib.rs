//! The built-in operators, which implement [`highwater_plan::operator`]'s traits.
//!
//! They are plain state machines: they do no I/O, read no clock and know neither timely nor the number of workers.
//! [`construction`] makes the one for a step of a plan. `plan/state/operators.rs` says what a new operator must implement.

pub mod aggregate;
pub mod changes;
pub mod construction;
pub mod current_watermark;
pub mod event_time;
mod float_sum;
pub mod forgetting;
pub mod join;
pub mod migration;
pub mod ordered;
pub mod phases;
pub mod processing_time;
pub mod range_filter;
pub mod results;
pub mod rows;
pub mod spilling;
pub mod transform;
