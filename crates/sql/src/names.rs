//! Name resolution, the second stage: the catalog, and the names and syntax that a query can use.
//!
//! DataFusion's planner looks up tables, functions and types in the [`Catalog`]. Each construct that it does not support has a file, which
//! defines how the syntax is rewritten for that planner, and which node of the logical plan it becomes.

mod aggregate_syntax;
pub(crate) mod arithmetic;
pub(crate) mod by_type;
pub(crate) mod cast_labels;
pub(crate) mod catalog;
pub(crate) mod clock;
pub(crate) mod compile;
pub(crate) mod custom;
pub(crate) mod doubles;
pub(crate) mod error_texts;
pub(crate) mod errors;
pub(crate) mod flink;
pub(crate) mod group_windows;
pub(crate) mod hints;
pub(crate) mod late;
pub(crate) mod match_recognize;
pub(crate) mod named_windows;
pub(crate) mod processing_time;
pub(crate) mod refuse;
pub(crate) mod rephrase;
pub(crate) mod row_casts;
pub(crate) mod row_wildcards;
pub(crate) mod simplifier;
pub(crate) mod syntax;
pub(crate) mod tables;
pub(crate) mod temporal;
pub(crate) mod time_zone;
pub(crate) mod unnest;
pub(crate) mod value_passes;
pub(crate) mod windows;

use catalog::Catalog;
use datafusion_expr::planner::RelationPlanner;
use hints::HintFunction;
use match_recognize::MatchRecognize;
use std::sync::Arc;
use unnest::UnnestFunction;
use windows::WindowFunctions;

/// A catalog with all functions and without tables.
pub(crate) fn new_catalog() -> Catalog {
    let relations: Vec<Arc<dyn RelationPlanner>> =
        vec![Arc::new(MatchRecognize), Arc::new(HintFunction), Arc::new(UnnestFunction), Arc::new(WindowFunctions)];
    Catalog::new(relations, |name| {
        temporal::mark(name).or_else(|| row_wildcards::function(name)).or_else(|| cast_labels::function(name))
    })
}
