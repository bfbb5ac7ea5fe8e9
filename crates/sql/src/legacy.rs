//! Planning that exists only for the state of earlier releases.
//!
//! [`Old`](highwater_plan::Old) names the old behaviours. Where one only lacks a correction, the stage asks for it and skips the
//! correction. Where it needs code of its own, that code is here.

pub(crate) mod api;
pub(crate) mod inference;
mod interval_join;
pub(crate) mod optimizer;
mod scope;
pub(crate) mod subqueries;
pub(crate) mod windows;
