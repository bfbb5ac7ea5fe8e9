//! The passes over a query's syntax, in their order. They turn it into SQL that DataFusion's planner reads as it is meant.

mod aggregate_syntax;
mod empty_groups;
mod expressions;
mod group_windows;
mod matched_queries;
mod named_windows;
mod ordinals;
mod outer_using;
pub(crate) mod refuse;
pub(super) mod repairs;
mod row_lists;
mod shift_defaults;
pub(super) mod unnest;

use crate::names::catalog::Catalog;
use crate::names::error_texts;
use crate::names::from::{hints, temporal};
use crate::names::time::clock;
use crate::text::place::Text;
use datafusion_common::Result;
use datafusion_expr::logical_plan::LogicalPlan;
use highwater_plan::Old;
use outer_using::NestedNames;
use repairs::using_joins::Scope;
use repairs::{
    ambiguous_names, array_calls, cast_labels, column_names, outer_names, relation_names, row_wildcards, using_joins,
    wildcard_options,
};
use sqlparser::ast::{Expr, Query};

/// The passes for every query. A form that a pass does not support stays as it is, and [`refuse`] names it afterwards.
/// Returns the names that only planning can resolve.
pub(super) fn rewrite_query(query: &mut Query, catalog: &Catalog) -> NestedNames {
    // The query before a MATCH_RECOGNIZE becomes a query in FROM. First: the other passes do not know its marker.
    matched_queries::unwrap_matched_queries(query);
    // NOW(), PROCTIME() and the like become hidden calls. Early: windows and temporal joins then take each for processing time.
    clock::replace_clock_calls(query, catalog.rules);
    // OVER w gets the definition from WINDOW w AS (…). Before the group windows, whose TUMBLE_END(…) a definition may use.
    named_windows::inline_named_windows(query);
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

/// The only pass that applies to an expression outside of a query.
pub(super) fn rewrite_value(value: &mut Expr, catalog: &Catalog) {
    let precisions = expressions::precisions_in(value, catalog);
    expressions::rewrite_expressions(value, catalog, precisions);
}

/// Plans `query` by `plan`, with the passes that run only after a failure: they need types, or change the names of columns.
pub(super) fn plan_with_repairs(
    query: &Query,
    catalog: &Catalog,
    plan: &dyn Fn(Query) -> Result<LogicalPlan>,
) -> Result<LogicalPlan> {
    // The names in `* EXCEPT` and `* REPLACE` are resolved. Last in each attempt: the passes for USING write such options, too.
    let plan = &|query| wildcard_options::plan_with_wildcard_options(query, plan);
    // `*` after USING or NATURAL becomes a wildcard for each table. In each attempt: only a plan has the columns that NATURAL merges.
    let has_using = using_joins::has_joins_by_names(query);
    let plan = &|mut query: Query| {
        if !has_using {
            return plan(query);
        }
        using_joins::qualify_merged_columns(&mut query, Scope::Where);
        using_joins::expand_wildcards(&mut query);
        let planned = plan(query.clone())?;
        if using_joins::expand_remaining_wildcards(&mut query, &planned)? { plan(query) } else { Ok(planned) }
    };
    // A name that is ambiguous in a subquery does not bind to an outer query's column, and such a column keeps its name.
    let plan = &|query| match catalog.rules.has(Old::LooseBinding) {
        true => plan(query),
        false => {
            outer_names::plan_with_outer_names(query, &|query| ambiguous_names::plan_by_nearest_scope(query, plan))
        }
    };
    let mut query = query.clone();
    // "b.t" beside `t` gets another name. Here, because hints have looked for the written one by now.
    relation_names::rename_dotted_relations(&mut query);
    let mut planned = plan(query.clone());
    // Queries that are joined by USING get an alias.
    if planned.is_err() && relation_names::name_joined_queries(&mut query) {
        planned = plan(query.clone());
    }
    // The columns of USING get the name of a table outside of WHERE, too.
    let is_unresolved = |error: &_| error_texts::is_ambiguous(error) || error_texts::unknown_column(error).is_some();
    if planned.as_ref().is_err_and(is_unresolved) && using_joins::qualify_merged_columns(&mut query, Scope::Select) {
        planned = plan(query.clone());
    }
    // So do those that a subquery reads, one by one: only the planner knows that the subquery has no such column itself.
    while has_using
        && let Err(error) = &planned
        && let Some(place) = ambiguous_names::place_of_unknown(&query, error, plan)
        && using_joins::qualify_merged_columns(&mut query, Scope::NameAt(place))
    {
        planned = plan(query.clone());
    }
    // `address.*` of a ROW becomes its fields. Before the repairs of names, as theirs may clash.
    while planned.as_ref().is_err_and(|error| row_wildcards::expand_row_wildcard(&mut query, error, plan)) {
        planned = plan(query.clone());
    }
    // Arrays become calls, in which outer columns are known. The first error stays if that does not help.
    if planned.is_err()
        && let mut repaired = query.clone()
        && array_calls::call_make_array(&mut repaired)
        && let Ok(with_calls) = plan(repaired.clone())
    {
        (query, planned) = (repaired, Ok(with_calls));
    }
    let plan_after = |pass: &dyn Fn(&mut Query)| {
        let mut repaired = query.clone();
        pass(&mut repaired);
        plan(repaired)
    };
    // A scalar subquery has the name of its column, which DataFusion finds ambiguous beside a table's.
    if planned.as_ref().is_err_and(error_texts::is_ambiguous) {
        planned = plan_after(&column_names::name_columns_by_text).or(planned);
    }
    let has_clash = |planned: &Result<LogicalPlan>| planned.as_ref().is_err_and(error_texts::is_name_clash);
    // Computed columns become EXPR$0, EXPR$1, … if the query uses such a name.
    if planned.is_err() && !has_clash(&planned) && column_names::has_positional_name(&query) {
        planned = plan_after(&column_names::name_columns_by_position);
    }
    // The second column `a` becomes `a0`. Of the repairs of a clash, each changes more names than the one before.
    if has_clash(&planned) {
        planned = plan_after(&column_names::rename_duplicates);
    }
    // Computed columns are named by their text: DataFusion has one name for `a % b` and `mod(a, b)`.
    if has_clash(&planned) {
        planned = plan_after(&column_names::name_columns_by_text);
    }
    // Casts in aggregates get a label: DataFusion has one name for `sum(n)` and `sum(CAST(n AS DOUBLE))`.
    if has_clash(&planned) {
        planned = plan_after(&|query| {
            column_names::name_columns_by_text(query);
            cast_labels::label_casts(query, catalog);
        });
    }
    // So do all other casts, for `GROUP BY ts, CAST(ts AS DATE)`.
    let has_any_clash = |planned: &Result<LogicalPlan>| {
        has_clash(planned)
            || !catalog.rules.has(Old::LooseBinding) && planned.as_ref().is_ok_and(cast_labels::has_clashing_keys)
    };
    if has_any_clash(&planned) {
        planned = plan_after(&|query| {
            column_names::name_columns_by_text(query);
            cast_labels::label_all_casts(query, catalog);
        });
    }
    // And parentheses, for `sum(a - b - c), sum(a - (b - c))`.
    if has_any_clash(&planned) {
        planned = plan_after(&|query| {
            column_names::name_columns_by_text(query);
            cast_labels::label_all_casts(query, catalog);
            cast_labels::label_parentheses(query);
        });
    }
    planned
}
