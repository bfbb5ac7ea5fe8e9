//! Operators that make, reduce or keep changelogs.

pub mod changelog;
pub mod collection_input;
pub mod consolidate;
pub mod drop_closed;
pub mod emit_at_end;
pub mod emit_on_close;
pub mod expire;
pub mod held_rows;
pub mod kept_results;
pub mod match_retractions;
pub mod net_changes;
pub mod of_touched_keys;
pub mod omitted_values;
pub mod passing;
pub mod renewals;
mod stable_positions;
pub mod upsert;
