//! Name resolution, the second stage: the catalog, and the names and syntax that a query can use.
//!
//! DataFusion's planner looks up tables, functions and types in the [`Catalog`](catalog::Catalog). A construct that later stages know, such
//! as the clock or a temporal join, has a file with its node of the logical plan and the passes that lead to it. The [`value_passes`](values::value_passes) are
//! here as well, because MATCH_RECOGNIZE runs them from within DataFusion's planner. `queries` lists all passes, and has the others.

pub(crate) mod call_places;
pub(crate) mod catalog;
pub(crate) mod error_texts;
pub(crate) mod errors;
pub(crate) mod from;
mod legacy;
pub(crate) mod nodes;
pub(crate) mod probes;
pub(crate) mod rephrase;
pub(crate) mod spelling;
pub(crate) mod tables;
pub(crate) mod time;
pub(crate) mod values;
