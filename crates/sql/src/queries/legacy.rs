//! Passes that exist only for the state of earlier releases.
//!
//! [`Old`](highwater_plan::Old) names the old behaviours. Where one only lacks a correction, the stage asks for it and skips the
//! correction. Where it needs code of its own, that code is in the `legacy` module of its stage.

pub(super) mod optimizer;
pub(super) mod subqueries;
