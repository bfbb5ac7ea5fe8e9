//! The passes over a logical plan, in their order.
//!
//! The list has two halves. A view keeps its plan after the first, and the second runs over the whole query that reads it, with the
//! casts to the sink's columns. An expression outside of a plan has the shorter list in [`value_passes`](crate::names::values::value_passes).

pub(crate) mod aggregate_query;
pub(crate) mod arrival;
mod coalesce;
mod computed_columns;
pub(crate) mod decorrelate;
mod deferred_columns;
pub(super) mod dependencies;
pub(crate) mod external_calls;
mod grouping_sets;
mod guarded_lists;
mod guarded_subqueries;
mod guards;
mod in_subqueries;
pub(crate) mod inferred_types;
mod inner_orders;
mod join_keys;
pub(super) mod json_keys;
mod lateral_aggregates;
mod limited_queries;
pub(crate) mod multiset;
mod nullable_failures;
pub(super) mod opaque_calls;
mod optimizer;
mod own_arrays;
pub(crate) mod postgres;
mod quantified;
pub(crate) mod random_queries;
pub(crate) mod row_casts;
mod single_rows;
pub(crate) mod single_values;
mod subqueries;
mod subquery_exprs;
mod temporal_filters;
mod variant_keys;
mod volatile_calls;

use crate::names::catalog::Catalog;
use crate::names::from::{temporal, windows};
use crate::names::spelling::Speller;
use crate::names::time::{clock, processing_time, time_zone};
use crate::names::values::{array_queries, by_type, doubles, flink_casts, operands, rounding, simplifier, uuids};
use crate::queries::legacy::subqueries::refuse_correlated_set_operations;
use crate::text::settings::Dialect;
use datafusion_common::Result;
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::planner::ContextProvider;
use highwater_functions::volatile::has_expression;
use highwater_plan::{Old, Rules};

pub(super) use decorrelate::sees_left_side;
pub(crate) use deferred_columns::has_deferred_columns;
pub(super) use optimizer::coerce_types;

/// The first half: gives the plan from DataFusion's planner the meaning of the query. Types are as written, not yet coerced.
pub(super) fn complete_plan(plan: LogicalPlan, speller: &Speller, catalog: &Catalog) -> Result<LogicalPlan> {
    let dialect = catalog.dialect();
    let rules = catalog.rules;
    // Subqueries in ORDER BY get the columns that they read. First: the other passes look for these in the sort's input.
    let plan = rules.correct(Old::DataFusionSubqueries, plan, decorrelate::select_columns_of_sort_keys)?;
    // ROWs that become JSON get the declared names of their fields. Before the passes that turn casts into calls.
    let plan = json_keys::spell_keys(plan, speller, catalog)?;
    // ARRAY(SELECT …) becomes a scalar subquery. Before the passes that would take its query for one.
    let plan = simplifier::map_expressions(plan, array_queries::aggregate_arrays)?;
    // Literals that are compared with a UUID get its form. Before the passes that wrap their operands.
    let plan = uuids::normalize_literals(plan)?;
    // Calls over inferred columns follow their other types. Before the passes that read types, as it changes some.
    let plan = inferred_types::rewrite_calls(plan, &catalog.inferred_types)?;
    // Operators, casts and calls get PostgreSQL's results. Before the passes that read types, some of which it changes.
    let plan = if catalog.has_postgres_values() { postgres::rewrite_values(plan, catalog)? } else { plan };
    // LIMIT, `string_agg` and the like get the ORDER BY of their input. Before the passes that give them another order.
    let plan = if rules.is_old() {
        plan
    } else {
        inner_orders::follow_inner_orders(plan, catalog.spellings.has_served_views)?
    };
    // typeof(x) becomes a constant; a cast from or to a BITMAP or VARIANT becomes a call.
    let plan = by_type::rewrite_by_type(plan, &catalog.inferred_tables)?;
    // Variants that are ordered, and inferred ones that are compared, are refused.
    let plan = variant_keys::check_variant_keys(plan, &catalog.inferred_tables)?;
    // A constant number of places in `round` becomes a literal. Before `coerce_types`, which derives other types from the result's.
    let plan =
        rules.correct(Old::LateRoundedTypes, plan, |plan| simplifier::map_expressions(plan, rounding::fold_places))?;
    // Flink's casts to integers and decimals become calls. Before any pass adds casts of its own.
    let plan =
        if catalog.casts_as_flink() { simplifier::map_expressions(plan, flink_casts::rewrite_casts)? } else { plan };
    // A DECIMAL beside a DOUBLE is cast to DOUBLE. Before `coerce_types`, which would make both DECIMAL.
    let plan = doubles::cast_decimals_to_double(plan)?;
    // Operations that are NULL where they fail become nullable. In this half, so that a view's columns say so.
    let plan = if catalog.failures_are_null { nullable_failures::make_failures_nullable(plan)? } else { plan };
    // Scalar subqueries that may have no row become nullable, for the same reason.
    let plan = rules.correct(Old::DataFusionSubqueries, plan, |plan| {
        single_rows::make_missing_rows_nullable(plan, catalog.dialect())
    })?;
    // Outer references get the types of their columns. After the passes that change these, and before those that read them.
    let is_correlated = !rules.has(Old::DataFusionSubqueries) && has_expression(&plan, Expr::contains_outer);
    let plan = if is_correlated { decorrelate::retype_outer_references(plan, catalog.options())? } else { plan };
    // A LATERAL query without FROM becomes a projection. Before the clock's passes, which give it the time of the row.
    let plan = if is_correlated { lateral_aggregates::inline_lateral_projections(plan)? } else { plan };
    // A cast between ROWs with different field names matches them by position.
    let plan = row_casts::cast_rows_by_position(plan, catalog)?;
    // Lambdas, and subqueries over the row's own arrays, become calls. After the passes over values, which cannot look into these calls,
    // and before those that take a subquery for a join.
    let plan = own_arrays::compile_row_queries(plan, catalog)?;
    // Joins that `mark_temporal_joins` has marked become nodes that the optimiser pushes no filter through.
    let plan = temporal::build_temporal_joins(plan)?;
    // Flink's FIRST_VALUE, LISTAGG and the like get an ORDER BY time where rows have no positions. Before the clock's passes, as that may be PROCTIME().
    let plan = if dialect == Dialect::Flink { arrival::order_aggregates_by_time(plan, rules)? } else { plan };
    // Comparisons with `now()` that follow the clock are marked, so that the next passes leave them alone.
    let plan = if catalog.has_temporal_filters() { clock::marks::mark_all_comparisons(plan)? } else { plan };
    // `now() > ANY (…)` and the like compare with a scalar subquery, so that the next pass gives them the later time.
    let plan = rules
        .correct(Old::ClockOfLeftRow, plan, |plan| quantified::rewrite_quantifiers(plan, clock::has_written_call))?;
    // The hidden call from `replace_clock_calls` becomes a column that sources or steps add.
    let shared = if rules.has(Old::RepeatedRandomCalls) { Vec::new() } else { random_queries::repeated_names(&plan)? };
    let plan = clock::calls::read_clock(plan, &shared, rules)?;
    // Windows, OVER and patterns by that column read their tables with a watermark that follows the clock.
    let plan = processing_time::scan_tables_by_clock(plan)?;
    // Flink's windows go by local time, and its sessions are of all rows. Before `localize_results`, which converts other bounds.
    if dialect != Dialect::Flink || rules.has(Old::PartialFlinkDialect) {
        return Ok(plan);
    }
    windows::follow_flink(plan, &|assign| time_zone::has_local_windows(assign, catalog.options()))
}

/// The second half: brings the plan into the forms that the planner lowers to steps.
pub(crate) fn optimize_plan(
    plan: LogicalPlan,
    catalog: &Catalog,
    rules: Rules,
    emit_final: bool,
) -> Result<LogicalPlan> {
    let optimize = |plan| apply_second_half(plan, catalog, rules, emit_final);
    // A CTE with random values and several references is optimised separately, so that it is evaluated once.
    if rules.has(Old::RepeatedRandomCalls) { optimize(plan) } else { random_queries::optimize_apart(plan, &optimize) }
}

fn apply_second_half(plan: LogicalPlan, catalog: &Catalog, rules: Rules, emit_final: bool) -> Result<LogicalPlan> {
    let options = catalog.options();
    let settings = optimizer::OptimizerSettings::new(options, rules);
    // An ORDER BY that nothing follows is dropped, so that no pass has to look through it.
    let plan = if rules.is_old() { plan } else { inner_orders::drop_unused_orders(plan)? };
    // Implicit casts become explicit. Early: the next passes read the types of operands.
    let plan = optimizer::coerce_types(plan, options)?;
    // These casts, and those to the sink's columns, become nullable if they are NULL where they fail.
    let plan = if catalog.failures_are_null { nullable_failures::make_failures_nullable(plan)? } else { plan };
    // `round` keeps its type if the rules find its number of places to be constant.
    let plan =
        rules.correct(Old::LateRoundedTypes, plan, |plan| simplifier::map_expressions(plan, rounding::pin_types))?;
    // Conversions between instants and local times use the session's time zone. Before constants are folded in UTC.
    let plan = if catalog.has_postgres_values_by(rules) {
        postgres::localize_casts(plan, catalog.session_zone())?
    } else {
        time_zone::localize_times(plan, options)?
    };
    // The marked comparisons become opaque calls. After the casts and conversions of their operands, and before any pass that rewrites conditions.
    let plan = clock::temporal::build_temporal_filters(plan, catalog)?;
    // Those that drop no rows become columns.
    let plan = clock::marks::build_marks(plan, catalog)?;
    // Each call of random() and the like becomes a column. Before any pass that copies or moves expressions.
    let lifted = volatile_calls::lift_volatile_calls(plan)?;
    // So does each call of a function in Python. After the pass before, since the conditions around such a call are copied.
    let lifted = lifted.transform_data(external_calls::lift_external_calls)?;
    // Expressions that DataFusion would simplify wrongly are wrapped, and constant arithmetic is checked for overflow.
    let plan = simplifier::guard_expressions(lifted.data)?;
    // Constants that Arrow would compare or cast wrongly are wrapped. Before the rules evaluate them.
    let plan = operands::wrap_constants(plan, catalog.dialect())?;
    // Nested calls of `coalesce` get a function that the simplifier does not expand.
    let plan = rules.correct(Old::UncorrectedFunctions, plan, coalesce::keep_nested_calls)?;
    // INTERSECT ALL and EXCEPT ALL become nodes. Before subqueries and rules add joins that look like theirs.
    let plan = multiset::build_multisets(plan)?;
    let has_correlation = has_expression(&plan, Expr::contains_outer);
    let decorrelates = has_correlation && !rules.has(Old::DataFusionSubqueries);
    // Before the passes that move outer references.
    if decorrelates {
        decorrelate::refuse_unsupported(&plan)?;
    } else if has_correlation {
        refuse_correlated_set_operations(&plan)?;
    }
    // A scalar subquery that may have several rows counts them. Before the passes that hide how many it has.
    let plan = rules.correct(Old::DataFusionSubqueries, plan, single_values::check_row_counts)?;
    // HAVING and projections of a LATERAL aggregate are pulled above the join.
    let plan = if decorrelates { lateral_aggregates::lift_lateral_aggregates(plan)? } else { plan };
    // IN, EXISTS, ANY and ALL over a correlated aggregate without GROUP BY become comparisons with scalar subqueries, and these lose their HAVING.
    // A correlated subquery without FROM becomes an expression.
    let plan = if decorrelates { single_rows::compare_with_single_rows(plan)? } else { plan };
    // `= ANY`, `> ALL` and the like become IN and other subqueries, which the next three passes take further.
    let plan = quantified::rewrite_quantifiers(plan, |_| true)?;
    // The LIMIT of a correlated subquery becomes a filter on row numbers, so that the subquery can become a join.
    let plan = limited_queries::replace_correlated_limits(plan)?;
    // Scalar subqueries in aggregates, OVER, ORDER BY and ON become columns of the input, where the rules find them.
    let plan = subqueries::lift_scalar_subqueries(plan)?;
    // Correlated subqueries get forms that the rules can turn into joins. After the passes above, which spare many of them a domain.
    let plan = if decorrelates { decorrelate::decorrelate(plan)? } else { plan };
    // Divisions in views move above the joins, and into the conditional expressions, that read them. Before the passes that guard conditions, which may now have them.
    let plan = rules.correct(Old::EagerViewColumns, plan, deferred_columns::defer_failing_columns)?;
    // The left side of an IN, and correlated conditions, fail only for the rows that reach them. Before the next pass makes them keys.
    let plan =
        rules.correct(Old::UnguardedExpressions, plan, |plan| guards::guard_searched_values(plan, decorrelates))?;
    // IN and EXISTS within expressions become columns of mark joins.
    let plan = subqueries::mark_subqueries(plan, &settings)?;
    // Last before the rules: the passes above read the outer columns of scalar subqueries.
    let plan = if decorrelates { decorrelate::skip_row_count_check(plan)? } else { plan };
    // DataFusion's rules simplify, turn the remaining subqueries into joins, and push filters and projections down.
    let apply_rules = |plan| optimizer::apply_rules(plan, lifted.transformed, &settings);
    let plan = if rules.has(Old::UnguardedExpressions) {
        apply_rules(plan)
    } else {
        with_guards(plan, catalog, rules, &settings, &apply_rules)
    };
    let plan = if has_correlation { decorrelate::refuse_lost_columns(plan)? } else { plan? };
    let plan = if decorrelates { decorrelate::remove_barriers(plan)? } else { plan };
    // The wrappers from `guard_expressions` are removed.
    let plan = simplifier::unguard_expressions(plan)?;
    // The other operands that Arrow would misread are wrapped. After the rules, which would make no key of such an equality.
    let plan = operands::wrap_operands(plan, catalog.dialect())?;
    // GROUPING SETS, ROLLUP and CUBE become a plain GROUP BY over a copy of each row for each set.
    grouping_sets::expand_grouping_sets(plan, rules, emit_final)
}

/// Runs `apply_rules` between the passes that keep expressions that can fail behind their conditions.
fn with_guards(
    plan: LogicalPlan,
    catalog: &Catalog,
    rules: Rules,
    settings: &optimizer::OptimizerSettings,
    apply_rules: &dyn Fn(LogicalPlan) -> Result<LogicalPlan>,
) -> Result<LogicalPlan> {
    // Equalities in WHERE that can fail are wrapped, so that they do not become keys of a join that has some.
    let plan = apply_rules(guards::pin_equalities(plan)?)?;
    // Computed columns that can fail move from the source to a projection. After the rules, which bring filters to their tables.
    let lifted = computed_columns::lift_computed_columns(plan, catalog)?;
    let plan = if lifted.transformed { apply_rules(lifted.data)? } else { lifted.data };
    // IS NOT DISTINCT FROM becomes a key, now that no rule adds others.
    let plan = rules.correct(Old::DataFusionKeys, plan, |plan| join_keys::extract_remaining_keys(plan, settings))?;
    // The list of an UNNEST fails only for rows that pass WHERE. After the rules, which would take the guard for a part of the list.
    let plan = if rules.is_old() || catalog.failures_are_null { plan } else { guarded_lists::guard_lists(plan)? };
    // Keys that can fail are computed only for the rows that the other conditions of ON let through.
    guards::guard_keys(plan)
}
