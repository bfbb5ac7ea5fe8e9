//! The passes over a query's syntax, in their order. They turn it into SQL that DataFusion's planner reads as it is meant.

mod aggregate_syntax;
mod arrays;
mod call_names;
mod counted_rows;
mod deep_calls;
mod deep_lambdas;
mod empty_groups;
mod expressions;
mod group_windows;
mod json_paths;
mod matched_queries;
mod named_windows;
pub(super) mod nested_joins;
mod ordinals;
pub(super) mod outer_tables;
mod outer_using;
mod parameters;
mod paths;
mod postgres;
mod printed_forms;
pub(crate) mod refuse;
pub(super) mod repairs;
mod row_lists;
mod set_returning;
mod shift_defaults;
mod synonyms;
pub(super) mod unnest;
mod uuid_casts;
pub(super) mod variants;

use crate::names::catalog::Catalog;
use crate::names::from::{hints, temporal};
use crate::names::time::clock;
use crate::text::place::Text;
use highwater_plan::Old;
use outer_using::NestedNames;
use sqlparser::ast::{Expr, Query};

/// The passes for every query. A form that a pass does not support stays as it is, and [`refuse`] names it afterwards.
/// Returns the names that only planning can resolve.
pub(super) fn rewrite_query(query: &mut Query, catalog: &Catalog) -> NestedNames {
    // The query before a MATCH_RECOGNIZE becomes a query in FROM. First: the other passes do not know its marker.
    matched_queries::unwrap_matched_queries(query);
    // Calls in FROM get the names that PostgreSQL gives their columns. Before the passes that replace calls.
    if catalog.session_zone().is_some() {
        call_names::name_calls(query);
    }
    // Joins lose their parentheses. Before all passes that look at joins.
    nested_joins::flatten_joins(query);
    // The parameters of lambdas get names of their own. Before the passes that look for columns by name.
    parameters::mark_parameters(query);
    // NOW(), PROCTIME() and the like become hidden calls. Early: windows and temporal joins then take each for processing time.
    clock::replace_clock_calls(query, catalog.rules);
    // OVER w gets the definition from WINDOW w AS (…). Before the group windows, whose TUMBLE_END(…) a definition may use.
    named_windows::inline_named_windows(query);
    // What PostgreSQL prints becomes what people write. After windows are inlined, and before the passes that look for literals.
    printed_forms::rewrite_printed_forms(query, catalog);
    // `count(b.*)` skips the rows that a LEFT JOIN has padded. Before the passes that rewrite joins.
    if !catalog.rules.is_old() {
        counted_rows::skip_missing_rows(query);
    }
    // USING in a RIGHT or FULL JOIN becomes ON. Before the passes that copy columns of the select list, or wrap relations.
    let nested = if catalog.rules.has(Old::LooseBinding) {
        NestedNames::default()
    } else {
        outer_using::rewrite_outer_using(query)
    };
    // Ordinals in DISTINCT ON and grouping sets become their columns. Before the passes that look for expressions among these keys.
    if !catalog.rules.has(Old::LooseBinding) {
        ordinals::resolve_ordinals(query, catalog);
    }
    // `(a, b) IN (SELECT …)` becomes EXISTS.
    row_lists::rewrite_row_lists(query, catalog);
    // GROUP BY () becomes a grouping set.
    empty_groups::rewrite_empty_groups(query);
    // GROUP BY TUMBLE(…) becomes the window function in FROM.
    group_windows::move_windows_to_from(query);
    // Before the next pass hides which lists the elements of UNNEST are from.
    let precisions = expressions::precisions_in(query, catalog);
    // A join with UNNEST or a table function becomes a hidden table function over the relations before it.
    unnest::wrap_unnest_joins(query, catalog);
    // FOR SYSTEM_TIME AS OF and ASOF JOIN become plain joins with a marker in ON, for `build_temporal_joins`.
    temporal::mark_temporal_joins(query, catalog);
    // Expressions that DataFusion refuses or misreads become others. Last, to reach those that the passes above have written.
    expressions::rewrite_expressions(query, catalog, precisions);
    // Deeply nested calls get short names. After the pass that adds calls.
    if !catalog.rules.has(Old::LongNames) {
        deep_calls::shorten_names(query);
    }
    // Deeply nested lambdas get a wrapper around their bodies. Last, so that no pass rewrites it.
    deep_lambdas::wrap_bodies(query);
    nested
}

/// As [`rewrite_query`], with the one pass that can fail.
pub(super) fn rewrite_query_with_hints(
    query: &mut Query,
    catalog: &Catalog,
    text: Text,
) -> highwater_core::error::Result<NestedNames> {
    let nested = rewrite_query(query, catalog);
    // A table that STATE_TTL names becomes a hidden table function. After the passes that look for tables in FROM.
    hints::wrap_hinted_tables(query, text)?;
    Ok(nested)
}

/// The passes that apply to an expression outside of a query.
pub(super) fn rewrite_value(value: &mut Expr, catalog: &Catalog) {
    parameters::mark_parameters(value);
    printed_forms::rewrite_printed_forms(value, catalog);
    let precisions = expressions::precisions_in(value, catalog);
    unnest::wrap_unnest_joins(value, catalog);
    expressions::rewrite_expressions(value, catalog, precisions);
    if !catalog.rules.has(Old::LongNames) {
        deep_calls::shorten_names(value);
    }
    deep_lambdas::wrap_bodies(value);
}
