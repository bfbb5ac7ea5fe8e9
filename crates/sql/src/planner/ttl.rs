//! Times to live (ADR 22). [`retention`] has the general rules, and the other files the steps that need rules of their own.

pub(super) mod expiring_windows;
pub(super) mod mixed_ttls;
pub(super) mod present_rows;
mod retention;
