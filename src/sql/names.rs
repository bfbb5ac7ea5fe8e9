//! Name resolution, the second stage: the catalog, and the names and syntax that a query can use.
//!
//! DataFusion's planner looks up tables, functions and types in the [`Catalog`]. Each construct that it does not support has a file, which
//! defines how the syntax is rewritten for that planner, and which node of the logical plan it becomes.

mod aggregate_syntax;
pub(super) mod arithmetic;
pub(super) mod by_type;
pub(super) mod cast_labels;
pub(super) mod catalog;
pub(super) mod clock;
pub(super) mod compile;
pub(super) mod custom;
pub(super) mod doubles;
pub(super) mod errors;
pub(super) mod flink;
pub(super) mod functions;
pub(super) mod group_windows;
pub(super) mod hints;
pub(super) mod late;
pub(super) mod match_recognize;
pub(super) mod named_windows;
pub(super) mod processing_time;
pub(super) mod refuse;
pub(super) mod rephrase;
pub(super) mod row_casts;
pub(super) mod row_wildcards;
pub(super) mod simplifier;
pub(super) mod syntax;
pub(super) mod tables;
pub(super) mod temporal;
pub(super) mod time_zone;
pub(super) mod unnest;
pub(super) mod windows;

use catalog::Catalog;
use datafusion_expr::planner::RelationPlanner;
use hints::HintFunction;
use match_recognize::MatchRecognize;
use std::sync::Arc;
use unnest::UnnestFunction;
use windows::WindowFunctions;

/// A catalog with all functions and without tables.
pub(super) fn new_catalog() -> Catalog {
    let relations: Vec<Arc<dyn RelationPlanner>> =
        vec![Arc::new(MatchRecognize), Arc::new(HintFunction), Arc::new(UnnestFunction), Arc::new(WindowFunctions)];
    Catalog::new(relations, |name| {
        temporal::mark(name).or_else(|| row_wildcards::function(name)).or_else(|| cast_labels::function(name))
    })
}
