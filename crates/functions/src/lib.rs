//! SQL's function library: what DataFusion lacks, what it computes differently from SQL or Flink, and functions in WebAssembly and Python.
//!
//! Each file has one family, and lists it in `all`, `of_flink` or `hidden`. The functions here gather those lists for the planner.

mod aggregate;
mod arguments;
pub mod cast;
mod conditions;
mod constants;
mod flink_calls;
mod groups;
pub mod json;
mod json_text;
pub mod large_results;
mod nested;
pub mod numeric;
pub mod postgres;
pub mod python;
mod rowwise;
pub mod temporal;
mod text;
mod trials;
mod type_text;
pub mod volatile;
pub mod wasm;

pub use aggregate::corrected::{corrected, keeping_order};
pub use aggregate::first_seen::{Gathering, first_seen};
use aggregate::{integers, multisets, variances};
use cast::{to_string, type_of};
pub use constants::check_constants;
pub use flink_calls::FlinkCalls;
pub use json_text::variants::canonical_texts;
use nested::{bitmaps, lists, maps, objects};
use numeric::{buckets, numbers};
use temporal::{age, calendar, clock_texts, spans, times};
use text::{encodings, extract, hashes, printf, regexes, splits, standard, substrings, urls, words};

pub use rowwise::Rowwise;
pub use temporal::clock_texts::zone_named;
pub use temporal::patterns::{reader, templates};
pub use temporal::times::is_length;
pub use trials::find_wrong_constant;

use datafusion_expr::{AggregateUDF, ScalarUDF};
use std::sync::Arc;

/// All functions that texts can call. They replace functions of DataFusion with the same name.
pub fn all() -> Vec<Arc<ScalarUDF>> {
    let families = [
        words::all(),
        extract::all(),
        times::all(),
        calendar::all(),
        clock_texts::all(),
        conditions::all(),
        encodings::all(),
        hashes::all(),
        json::all(),
        lists::all(),
        maps::all(),
        numbers::all(),
        printf::all(),
        regexes::all(),
        splits::all(),
        substrings::all(),
        urls::all(),
        bitmaps::all(),
        objects::all(),
        volatile::all(),
        age::all(),
        buckets::all(),
        json::constructors::all(),
        json::operators::all(),
        json::edits::all(),
        json::parts::all(),
        postgres::regexes::all(),
        temporal::constructors::all(),
    ];
    families.into_iter().flatten().collect()
}

/// Aggregate functions that DataFusion does not have.
pub fn all_aggregates() -> Vec<Arc<AggregateUDF>> {
    let own = json::all_aggregates()
        .into_iter()
        .chain(bitmaps::all_aggregates())
        .map(|function| Arc::new(function.planned()));
    multisets::all_aggregates().into_iter().chain(own).collect()
}

/// Functions that replace those with the same name in Flink's dialect.
pub fn of_flink() -> Vec<Arc<ScalarUDF>> {
    let families = [
        calendar::of_flink(),
        clock_texts::of_flink(),
        conditions::of_flink(),
        encodings::of_flink(),
        hashes::of_flink(),
        lists::of_flink(),
        maps::of_flink(),
        numbers::of_flink(),
        regexes::of_flink(),
        substrings::of_flink(),
    ];
    families.into_iter().flatten().collect()
}

/// Aggregate functions that replace those with the same name in Flink's dialect.
pub fn aggregates_of_flink() -> Vec<Arc<AggregateUDF>> {
    [integers::aggregates_of_flink(), variances::aggregates_of_flink(), flink_calls::aggregates_of_flink()].concat()
}

/// The hidden function `name`, to which the planner rewrites an expression.
pub fn hidden(name: &str) -> Option<Arc<ScalarUDF>> {
    let families = [
        standard::hidden,
        conditions::hidden,
        times::hidden,
        calendar::hidden,
        spans::hidden,
        maps::hidden,
        to_string::hidden,
        json::hidden,
        type_of::hidden,
        volatile::hidden,
        json::constructors::hidden,
        templates::hidden,
        postgres::times::hidden,
        cast::uuids::hidden,
    ];
    families.into_iter().find_map(|family| family(name))
}
