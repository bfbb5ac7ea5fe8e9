//! Repairs: rewrites that need types or change the names of columns, and so run only after DataFusion's planner has failed.
//!
//! Each works around a gap in DataFusion's name resolution by planning the query again. The list is closed: a further gap calls for a
//! syntax pass, or for resolving names ourselves.

pub(super) mod ambiguous_names;
mod array_calls;
pub(crate) mod cast_labels;
mod column_names;
pub(crate) mod merged_names;
pub(super) mod outer_names;
mod relation_names;
pub(crate) mod row_wildcards;
mod scopes;
pub(super) mod using_joins;
pub(super) mod wildcard_options;

use super::paths;
use crate::names::catalog::Catalog;
use crate::names::error_texts::{is_ambiguous, is_name_clash, unknown_column};
use datafusion_common::Result;
use datafusion_expr::logical_plan::LogicalPlan;
use highwater_plan::Old;
use sqlparser::ast::Query;
use using_joins::Scope;

/// The repairs in their order.
const REPAIRS: [(Repair, Mode); 13] = [
    (name_joined_queries, Mode::Once),
    (qualify_merged_columns, Mode::Once),
    (qualify_merged_column_in_subquery, Mode::Repeated),
    // Before the repairs of names, because the names of the fields may clash.
    (expand_row_wildcard, Mode::Repeated),
    (call_make_array, Mode::IfSuccessful),
    (name_scalar_subqueries, Mode::AlternativeIfSuccessful),
    (name_columns_by_position, Mode::Alternative),
    // The repairs of a name clash. Each changes more names than the one before it.
    (rename_duplicates, Mode::Alternative),
    (name_columns_by_text, Mode::Alternative),
    (label_casts_in_aggregates, Mode::Alternative),
    (label_all_casts, Mode::Alternative),
    (label_parentheses, Mode::Alternative),
    (label_paths, Mode::AlternativeIfSuccessful),
];

/// Returns the rewritten query, or None if the repair does not apply to the attempt.
type Repair = fn(&Attempt) -> Option<Query>;

/// What becomes of a repaired query, and of its plan or error.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// The rewrite is applied once, and kept even if the query still fails.
    Once,
    /// As `Once`, until the repair no longer applies.
    Repeated,
    /// The rewrite is applied once, and undone if the query still fails.
    IfSuccessful,
    /// The plan or error counts, but later repairs start from the query without this repair.
    Alternative,
    /// As `Alternative`, but the earlier error stays if the query still fails.
    AlternativeIfSuccessful,
}

/// The query so far, and the latest result of planning.
struct Attempt<'a> {
    binder: Binder<'a>,
    query: Query,
    result: Result<LogicalPlan>,
}

/// Plans `query` by `plan`, and tries the [`REPAIRS`] that apply.
pub(crate) fn plan_with_repairs(
    query: &Query,
    catalog: &Catalog,
    plan: &dyn Fn(Query) -> Result<LogicalPlan>,
) -> Result<LogicalPlan> {
    let binder = Binder { catalog, plan, has_using: using_joins::has_joins_by_names(query) };
    let mut query = query.clone();
    // "b.t" beside `t` gets another name. Here, because hints have looked for the written one by now.
    relation_names::rename_dotted_relations(&mut query);
    let mut attempt = Attempt { binder, result: binder.bind(query.clone()), query };
    for (repair, mode) in REPAIRS {
        while let Some(repaired) = repair(&attempt) {
            let result = binder.bind(repaired.clone());
            match mode {
                Mode::IfSuccessful | Mode::AlternativeIfSuccessful if result.is_err() => {}
                Mode::Once | Mode::Repeated | Mode::IfSuccessful => {
                    attempt = Attempt { binder, query: repaired, result }
                }
                Mode::Alternative | Mode::AlternativeIfSuccessful => attempt.result = result,
            }
            if mode != Mode::Repeated {
                break;
            }
        }
    }
    attempt.result
}

impl Attempt<'_> {
    /// The query after `pass`, if `applies`.
    fn rewrite_if(&self, applies: bool, pass: impl FnOnce(&mut Query)) -> Option<Query> {
        let mut query = applies.then(|| self.query.clone())?;
        pass(&mut query);
        Some(query)
    }

    /// The query after `pass`, if planning has failed and `pass` reports a change.
    fn rewrite_failed(&self, pass: impl FnOnce(&mut Query) -> bool) -> Option<Query> {
        let mut query = self.result.is_err().then(|| self.query.clone())?;
        pass(&mut query).then_some(query)
    }

    fn has_clash(&self) -> bool {
        self.result.as_ref().is_err_and(is_name_clash)
    }

    /// Also true for a clash among keys, which DataFusion does not report.
    fn has_any_clash(&self) -> bool {
        self.has_clash()
            || !self.binder.catalog.rules.has(Old::LooseBinding)
                && self.result.as_ref().is_ok_and(cast_labels::has_clashing_keys)
    }
}

/// Queries that are joined by USING get an alias.
fn name_joined_queries(attempt: &Attempt) -> Option<Query> {
    attempt.rewrite_failed(relation_names::name_joined_queries)
}

/// The columns of USING get the name of a table outside of WHERE, too.
fn qualify_merged_columns(attempt: &Attempt) -> Option<Query> {
    let error = attempt.result.as_ref().err()?;
    let is_unresolved = is_ambiguous(error) || unknown_column(error).is_some();
    attempt.rewrite_failed(|query| is_unresolved && using_joins::qualify_merged_columns(query, Scope::Select))
}

/// Qualifies one column of USING that a subquery reads. Only the planner knows that the subquery has no such column itself.
fn qualify_merged_column_in_subquery(attempt: &Attempt) -> Option<Query> {
    let error = attempt.result.as_ref().err().filter(|_| attempt.binder.has_using)?;
    let place = ambiguous_names::place_of_unknown(&attempt.query, error, &|query| attempt.binder.bind(query))?;
    attempt.rewrite_failed(|query| using_joins::qualify_merged_columns(query, Scope::NameAt(place)))
}

/// `address.*` of a ROW becomes its fields.
fn expand_row_wildcard(attempt: &Attempt) -> Option<Query> {
    let error = attempt.result.as_ref().err()?;
    attempt
        .rewrite_failed(|query| row_wildcards::expand_row_wildcard(query, error, &|probe| attempt.binder.bind(probe)))
}

/// Arrays become calls, in which outer columns are known.
fn call_make_array(attempt: &Attempt) -> Option<Query> {
    attempt.rewrite_failed(array_calls::call_make_array)
}

/// A scalar subquery has the name of its column, which DataFusion finds ambiguous beside a table's.
fn name_scalar_subqueries(attempt: &Attempt) -> Option<Query> {
    attempt.rewrite_if(attempt.result.as_ref().is_err_and(is_ambiguous), column_names::name_columns_by_text)
}

/// Computed columns become EXPR$0, EXPR$1, … if the query uses such a name.
fn name_columns_by_position(attempt: &Attempt) -> Option<Query> {
    let applies = attempt.result.is_err() && !attempt.has_clash() && column_names::has_positional_name(&attempt.query);
    attempt.rewrite_if(applies, column_names::name_columns_by_position)
}

/// The second column `a` becomes `a0`.
fn rename_duplicates(attempt: &Attempt) -> Option<Query> {
    attempt.rewrite_if(attempt.has_clash(), column_names::rename_duplicates)
}

/// DataFusion has one name for `a % b` and `mod(a, b)`.
fn name_columns_by_text(attempt: &Attempt) -> Option<Query> {
    attempt.rewrite_if(attempt.has_clash(), column_names::name_columns_by_text)
}

/// DataFusion has one name for `sum(n)` and `sum(CAST(n AS DOUBLE))`.
fn label_casts_in_aggregates(attempt: &Attempt) -> Option<Query> {
    let mut query = name_columns_by_text(attempt)?;
    cast_labels::label_casts(&mut query, attempt.binder.catalog);
    Some(query)
}

/// DataFusion has one name for both keys of `GROUP BY ts, CAST(ts AS DATE)`.
fn label_all_casts(attempt: &Attempt) -> Option<Query> {
    let mut query = attempt.rewrite_if(attempt.has_any_clash(), column_names::name_columns_by_text)?;
    cast_labels::label_all_casts(&mut query, attempt.binder.catalog);
    Some(query)
}

/// DataFusion has one name for `sum(a - b - c)` and `sum(a - (b - c))`.
fn label_parentheses(attempt: &Attempt) -> Option<Query> {
    let mut query = label_all_casts(attempt)?;
    cast_labels::label_parentheses(&mut query);
    Some(query)
}

/// A path has the name of its last field, so `count(actor.id)` and `count(repo.id)` have one name.
fn label_paths(attempt: &Attempt) -> Option<Query> {
    let mut query = label_parentheses(attempt)?;
    cast_labels::label_paths(&mut query);
    Some(query)
}

/// DataFusion's planner, with the corrections that every attempt needs.
#[derive(Clone, Copy)]
struct Binder<'a> {
    catalog: &'a Catalog,
    plan: &'a dyn Fn(Query) -> Result<LogicalPlan>,
    /// True if the query has a join with USING or NATURAL.
    has_using: bool,
}

impl Binder<'_> {
    /// Plans `query`. A name that is ambiguous in a subquery does not bind to an outer query's column, and such a column keeps its name.
    fn bind(&self, query: Query) -> Result<LogicalPlan> {
        let plan = &|query| self.bind_wildcards(query);
        if self.catalog.rules.has(Old::LooseBinding) {
            return plan(query);
        }
        let with_names = |query| {
            outer_names::plan_with_outer_names(query, &|query| ambiguous_names::plan_by_nearest_scope(query, plan))
        };
        paths::plan_with_outer_paths(query, &with_names, plan)
    }

    /// Plans `query` with a wildcard for each table in place of `*` after USING or NATURAL. Only a plan has the columns that NATURAL merges.
    fn bind_wildcards(&self, mut query: Query) -> Result<LogicalPlan> {
        // the names in `* EXCEPT` and `* REPLACE` are resolved last, because the passes for USING write such options, too
        let plan = |query| wildcard_options::plan_with_wildcard_options(query, self.plan);
        if !self.has_using {
            return plan(query);
        }
        using_joins::qualify_merged_columns(&mut query, Scope::Where);
        using_joins::expand_wildcards(&mut query);
        let planned = plan(query.clone())?;
        if using_joins::expand_remaining_wildcards(&mut query, &planned)? { plan(query) } else { Ok(planned) }
    }
}
