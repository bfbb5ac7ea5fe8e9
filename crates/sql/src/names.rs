//! Name resolution, the second stage: the catalog, and the names and syntax that a query can use.
//!
//! DataFusion's planner looks up tables, functions and types in the [`Catalog`](catalog::Catalog). A construct that later stages know, such
//! as the clock or a temporal join, has a file with its node of the logical plan and the passes that lead to it. The [`value_passes`] are
//! here as well, because MATCH_RECOGNIZE runs them from within DataFusion's planner. `queries` lists all passes, and has the others.

pub(crate) mod arithmetic;
pub(crate) mod by_type;
pub(crate) mod catalog;
pub(crate) mod clock;
pub(crate) mod compile;
pub(crate) mod custom;
pub(crate) mod doubles;
pub(crate) mod error_texts;
pub(crate) mod errors;
mod external_aggregates;
pub(crate) mod fallible;
pub(crate) mod flink;
pub(crate) mod flink_casts;
pub(crate) mod hints;
pub(crate) mod join_conditions;
pub(crate) mod keyed;
pub(crate) mod late;
mod lookup_hint;
pub(crate) mod match_recognize;
pub(crate) mod nodes;
pub(crate) mod operands;
pub(crate) mod probes;
pub(crate) mod processing_time;
pub(crate) mod rephrase;
pub(crate) mod row_key;
pub(crate) mod simplifier;
pub(crate) mod tables;
pub(crate) mod temporal;
pub(crate) mod time_zone;
pub(crate) mod value_passes;
pub(crate) mod windows;
