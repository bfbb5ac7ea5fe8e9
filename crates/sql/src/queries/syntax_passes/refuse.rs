//! Refuses syntax that is not supported, before planning: by name, with its place and a reason.

use super::repairs::wildcard_options::option_keyword;
use super::set_returning::lists_records;
use super::{group_windows, ordinals, outer_using, row_lists};
use crate::names::catalog::Catalog;
use crate::names::from::temporal;
use crate::text::calls;
use crate::text::place::Text;
use crate::text::walk::walk;
use highwater_core::error::{Cause, Error};
use highwater_plan::Old;
use sqlparser::ast::{
    DuplicateTreatment, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, GroupByExpr, Join,
    JoinConstraint, JoinOperator, Query, Select, SelectFlavor, SelectItem, SetExpr, SetOperator, SetQuantifier,
    Spanned, TableFactor, Value, Visit, Visitor, WindowType,
};
use sqlparser::tokenizer::{Location, Span};
use std::ops::ControlFlow;

/// The first thing in a query or an expression that is not supported.
pub(crate) fn refuse(query: &impl Visit, catalog: &Catalog, text: Text) -> Option<(Error, Span)> {
    match walk(query, &mut SupportCheck { catalog, text, tables: Vec::new(), patterns: 0 }) {
        ControlFlow::Break(found) => Some(found),
        ControlFlow::Continue(()) => None,
    }
}

struct SupportCheck<'a> {
    catalog: &'a Catalog,
    text: Text<'a>,
    /// The places of functions in FROM that are written as `TABLE(function(…))`. The planner of FROM checks them.
    tables: Vec<Location>,
    /// The number of MATCH_RECOGNIZE clauses around the present place. In them, FIRST and LAST are functions.
    patterns: usize,
}

type Found = ControlFlow<(Error, Span)>;

fn unsupported(syntax: &impl Spanned, what: &str, help: &str) -> Found {
    unsupported_at(syntax.span(), what, help)
}

fn unsupported_at(span: Span, what: &str, help: &str) -> Found {
    let error = Error::unsupported(format!("{what} not yet supported"));
    ControlFlow::Break((if help.is_empty() { error } else { error.help(help) }, span))
}

impl Visitor for SupportCheck<'_> {
    type Break = (Error, Span);

    fn pre_visit_query(&mut self, query: &Query) -> Found {
        if let Some(fetch) = &query.fetch {
            let help = "write FETCH FIRST n ROWS ONLY, without LIMIT; for ties, keep the rows with rank() OVER (ORDER BY …) <= n";
            return unsupported_at(self.clause("FETCH", fetch), "this form of FETCH is", help);
        }
        if !query.locks.is_empty() || query.for_clause.is_some() {
            return unsupported(query, "FOR after a query is", "");
        }
        if !query.pipe_operators.is_empty() {
            return unsupported(query, "|> is", "");
        }
        self.set_expr(&query.body)
    }

    fn pre_visit_select(&mut self, select: &Select) -> Found {
        if let Some(join) = outer_using::outer_join_by_names(select) {
            let help = "write ON a.key = b.key, and coalesce(a.key, b.key) for the column of both";
            let option = select.projection.iter().find_map(|item| match item {
                SelectItem::Wildcard(options) => option_keyword(options),
                _ => None,
            });
            let form = option.map_or_else(|| "this form of".to_owned(), |keyword| format!("* {keyword} with"));
            return unsupported(&join.relation, &format!("{form} USING or NATURAL in a RIGHT or FULL JOIN is"), help);
        }
        let has_no_side = |join: &&Join| matches!(join.join_operator, JoinOperator::Semi(_) | JoinOperator::Anti(_));
        if let Some(join) = select.from.iter().flat_map(|table| &table.joins).find(has_no_side) {
            return unsupported(&join.relation, "SEMI or ANTI JOIN without a side is", "write LEFT before it");
        }
        let asof = |join: &&Join| matches!(join.join_operator, JoinOperator::AsOf { .. });
        if let Some(join) = select.from.iter().flat_map(|table| &table.joins).find(asof) {
            if matches!(join.join_operator, JoinOperator::AsOf { constraint: JoinConstraint::On(_), .. }) {
                let error = Error::invalid("the condition of this ASOF JOIN must have exactly one comparison of times");
                let help = "write ON a.key = b.key AND a.ts >= b.ts: the newest row of b at or before that of a";
                return ControlFlow::Break((error.help(help), join.relation.span()));
            }
            return unsupported(&join.relation, "USING or NATURAL in an ASOF JOIN is", "write ON a.key = b.key");
        }
        let tables = select
            .from
            .iter()
            .flat_map(|table| std::iter::once(&table.relation).chain(table.joins.iter().map(|join| &join.relation)));
        if let Some(list) = tables.clone().skip(1).find(|table| matches!(table, TableFactor::UNNEST { .. })) {
            let help = "lists are joined by CROSS JOIN UNNEST(t.list) AS u (element), or by LEFT JOIN … ON condition";
            return unsupported(list, "this form of UNNEST is", help);
        }
        if let Some(view) = select.lateral_views.first() {
            return unsupported(view, "LATERAL VIEW is", "write SELECT unnest(list) AS element FROM …");
        }
        if let Some(key) = ordinals::unresolved_ordinal(select).filter(|_| !self.catalog.rules.has(Old::LooseBinding)) {
            let error = Error::invalid(format!("position {key} is not among the listed columns of this SELECT"));
            return ControlFlow::Break((
                error.help("write the column's name in place of the number; a position cannot point at or past a *"),
                key.span(),
            ));
        }
        if let GroupByExpr::All(_) = &select.group_by {
            return unsupported(select, "GROUP BY ALL is", "name the columns");
        }
        if matches!(&select.group_by, GroupByExpr::Expressions(_, modifiers) if !modifiers.is_empty()) {
            return unsupported(&select.group_by, "GROUP BY … WITH is", "");
        }
        let odd = !select.connect_by.is_empty()
            || select.top.is_some()
            || select.into.is_some()
            || select.prewhere.is_some()
            || !(select.cluster_by.is_empty() && select.distribute_by.is_empty() && select.sort_by.is_empty())
            || select.flavor != SelectFlavor::Standard;
        match odd {
            true => unsupported(
                select,
                "this form of SELECT is",
                "the clauses are SELECT, FROM, WHERE, GROUP BY and HAVING",
            ),
            false => ControlFlow::Continue(()),
        }
    }

    fn pre_visit_table_factor(&mut self, table: &TableFactor) -> Found {
        match table {
            TableFactor::Table { sample: Some(_), .. } => unsupported(table, "TABLESAMPLE is", ""),
            table if temporal::system_time(table).is_some() => unsupported(
                table,
                "this form of FOR SYSTEM_TIME AS OF is",
                "it follows the second table of a JOIN or LEFT JOIN: a JOIN b FOR SYSTEM_TIME AS OF a.ts ON a.key = b.key",
            ),
            TableFactor::Table { .. } => ControlFlow::Continue(()),
            TableFactor::TableFunction {
                expr: Expr::Function(Function { name, args: FunctionArguments::List(_), .. }),
                ..
            } => {
                self.tables.push(name.span().start);
                ControlFlow::Continue(())
            }
            TableFactor::TableFunction { .. } => ControlFlow::Continue(()),
            TableFactor::Derived { .. } => ControlFlow::Continue(()),
            TableFactor::UNNEST { .. } => {
                unsupported(table, "UNNEST … WITH OFFSET is", "WITH ORDINALITY numbers the elements, from 1")
            }
            TableFactor::MatchRecognize { .. } => {
                self.patterns += 1;
                ControlFlow::Continue(())
            }
            _ => unsupported(table, "this form of FROM is", ""),
        }
    }

    fn post_visit_table_factor(&mut self, table: &TableFactor) -> Found {
        self.patterns -= usize::from(matches!(table, TableFactor::MatchRecognize { .. }));
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> Found {
        if let Some(error) = row_lists::refusal(expr, self.catalog) {
            return ControlFlow::Break((error, expr.span()));
        }
        match expr {
            Expr::Function(function) => self.function(function),
            Expr::JsonAccess { .. } => {
                unsupported(expr, "a path after a colon is", "write payload.name, or payload -> 'name'")
            }
            Expr::Subquery(query) | Expr::InSubquery { subquery: query, .. }
                if query.body.as_select().is_some_and(|select| select.projection.is_empty()) =>
            {
                ControlFlow::Break((Error::invalid("this subquery has no column").help("select one"), expr.span()))
            }
            Expr::Interval(interval) if interval.leading_field.is_none() && has_no_unit(&interval.value) => {
                let error = Error::invalid("this interval has no unit").help("write one such as INTERVAL '5' SECOND");
                ControlFlow::Break((error, expr.span()))
            }
            _ => ControlFlow::Continue(()),
        }
    }
}

const DISTANCE: &str = "there are no geographic functions; the haversine formula gives kilometres, and CREATE FUNCTION can name it: \
    12742 * asin(sqrt(power(sin(radians(lat2 - lat1) / 2), 2) + cos(radians(lat1)) * cos(radians(lat2)) * power(sin(radians(lon2 - lon1) / 2), 2)))";

const RECORDSET: &str =
    "it is called in FROM, with the type of each column: jsonb_to_recordset(json) AS x (name STRING, …)";

/// Functions of other systems that are not supported, with their replacements.
const OF_OTHER_SYSTEMS: &[(&str, &str)] = &[
    ("geo_distance", DISTANCE),
    ("haversine", DISTANCE),
    ("st_distance", DISTANCE),
    ("array_map", "write transform(array, x -> value)"),
    ("from_json", "write CAST(CAST(text AS VARIANT) AS ROW<name STRING, …>)"),
    ("get_json_object", "write json ->> '$.name'"),
    ("json_extract_string", "write json ->> '$.name'"),
    ("jsonb_path_exists", "write json_exists(json, '$.name')"),
    ("jsonb_path_query_first", "write json_extract(json, '$.name')"),
    (
        "approx_percentile",
        "it is called as approx_percentile(value [, weight], share) or approx_percentile(value, share, accuracy), with a share from 0 to 1 or an ARRAY of them",
    ),
    ("json_to_recordset", RECORDSET),
    ("jsonb_to_recordset", RECORDSET),
    ("arg_max", "it is called as arg_max(value, order)"),
    ("arg_min", "it is called as arg_min(value, order)"),
    ("current_database", "only Flink's dialect has databases: write SET 'dialect' = 'flink' in the file"),
    (
        "ml_predict",
        "call the model as a service: JOIN a table WITH ('connector' = 'http', …) FOR SYSTEM_TIME AS OF PROCTIME()",
    ),
    ("mz_now", "write now(): in a materialized view, WHERE ts > now() - INTERVAL '5' MINUTE is a temporal filter"),
    ("raise_error", "a row with NULL in a column that is NOT NULL ends the pipeline"),
    (
        "rand_integer",
        "it is called as rand_integer(bound); a seed cannot order the rows of several workers, so for repeatable values hash the row",
    ),
    ("typeof", "it is called as typeof(value) or typeof(value, TRUE)"),
    (
        "source_watermark",
        "no connector has watermarks of its own; declare how far rows may be out of order: WATERMARK FOR ts AS ts - INTERVAL '5' SECOND",
    ),
];

/// True for names that cannot be declared as functions: they have a fixed meaning, or are always refused.
pub(crate) fn is_reserved(name: &str) -> bool {
    const NAMES: [&str; 19] = [
        "now",
        "current_timestamp",
        "current_date",
        "current_time",
        "today",
        "localtimestamp",
        "random",
        "rand",
        "uuid",
        "gen_random_uuid",
        "descriptor",
        "unnest",
        "unnest_outer",
        "grouping",
        "nth_value",
        "tumble",
        "hop",
        "cumulate",
        "session",
    ];
    NAMES.contains(&name)
}

/// True for the value of an INTERVAL that is a number without a unit.
fn has_no_unit(value: &Expr) -> bool {
    match value {
        Expr::Value(value) => match &value.value {
            Value::SingleQuotedString(text) => text.trim().parse::<f64>().is_ok(),
            Value::Number(..) => true,
            _ => false,
        },
        _ => false,
    }
}

impl SupportCheck<'_> {
    /// The place of a clause with its first word. The parser's tree has only the `rest` after it.
    fn clause(&self, word: &str, rest: &impl Spanned) -> Span {
        let rest = rest.span();
        Span::new(self.text.word_before(word, rest.start), rest.end)
    }

    fn set_expr(&self, body: &SetExpr) -> Found {
        match body {
            SetExpr::SetOperation { op, set_quantifier, left, right } => {
                self.set_expr(left)?;
                self.set_expr(right)?;
                match (op, set_quantifier) {
                    (SetOperator::Union, _) => ControlFlow::Continue(()),
                    (
                        SetOperator::Intersect | SetOperator::Except,
                        SetQuantifier::None | SetQuantifier::Distinct | SetQuantifier::All,
                    ) => ControlFlow::Continue(()),
                    (op, quantifier) => unsupported(right.as_ref(), &format!("{op} {quantifier} is"), ""),
                }
            }
            SetExpr::Select(_) | SetExpr::Query(_) | SetExpr::Values(_) => ControlFlow::Continue(()),
            other => unsupported(other, "this form of query is", ""),
        }
    }

    fn function(&self, function: &Function) -> Found {
        let option_of = |argument: &FunctionArg| match argument {
            FunctionArg::Unnamed(FunctionArgExpr::WildcardWithOptions(options)) => option_keyword(options),
            _ => None,
        };
        if let FunctionArguments::List(list) = &function.args
            && let Some(keyword) = list.args.iter().find_map(option_of)
        {
            return unsupported(&function.name, &format!("* {keyword} as an argument is"), "list the columns");
        }
        if temporal::is_mark(&function.name) || calls::is_hidden(&function.name) {
            return ControlFlow::Continue(());
        }
        let name = function.name.to_string().to_lowercase();
        if let Some(WindowType::NamedWindow(window)) = &function.over {
            let error = Error::invalid(format!("unknown window '{window}'"));
            let help = format!("define it after the SELECT: WINDOW {window} AS (PARTITION BY … ORDER BY …)");
            return ControlFlow::Break((error.help(help), window.span));
        }
        if group_windows::is_bound(&name) {
            let window = name.split('_').next().unwrap_or_default().to_uppercase();
            let error = Error::invalid(format!("{} needs GROUP BY {window}(…)", function.name));
            let help =
                "give both the same arguments; over TABLE(TUMBLE(…)) use the columns window_start and window_end";
            return ControlFlow::Break((error.help(help), function.name.span()));
        }
        // DataFusion would ignore it
        if (name.starts_with("regr_") || name.starts_with("covar") || name == "corr")
            && !self.catalog.is_user_defined(&name)
            && matches!(&function.args, FunctionArguments::List(list) if list.duplicate_treatment == Some(DuplicateTreatment::Distinct))
        {
            return unsupported(
                &function.name,
                &format!("{name}(DISTINCT …) is"),
                "aggregate the rows of a SELECT DISTINCT in FROM",
            );
        }
        if function.over.is_some() && !self.catalog.is_user_defined(&name) {
            let help = match name.as_str() {
                "arg_min" | "arg_max" | "min_by" | "max_by" => Some(
                    "for a whole partition write first_value(value) OVER (PARTITION BY … ORDER BY order), with DESC for the greatest",
                ),
                "json_arrayagg" => Some("write json_string(array_agg(value) OVER (…))"),
                _ => None,
            };
            if let Some(help) = help {
                return unsupported(&function.name, &format!("{name} with OVER is"), help);
            }
        }
        if function.over.is_some() && self.catalog.has_window_function(&name) {
            return ControlFlow::Continue(());
        }
        if self.tables.contains(&function.name.span().start) && !lists_records(&name, self.catalog) {
            return ControlFlow::Continue(());
        }
        let reason = match name.as_str() {
            "now" | "current_timestamp" | "current_date" | "current_time" | "today" | "localtimestamp" => {
                "it gives the time of the run, not of the row, so a replay would give another answer"
            }
            "random" | "rand" if matches!(&function.args, FunctionArguments::List(list) if !list.args.is_empty()) => {
                let error =
                    Error::invalid(format!("{name}() takes no seed: the rows of several workers have no order"));
                let help = "leave the seed out; for repeatable values hash the row: md5(…)";
                return ControlFlow::Break((error.help(help), function.name.span()));
            }
            "descriptor" | "unnest" | "grouping" => return ControlFlow::Continue(()),
            "first" | "last" | "prev" | "next" | "match_rowtime" | "match_proctime" if self.patterns > 0 => {
                return ControlFlow::Continue(());
            }
            // DataFusion's nth_value needs sorted input
            "nth_value" => {
                return unsupported(
                    &function.name,
                    "nth_value is",
                    "use array_agg(x ORDER BY y)[n] for the n-th value",
                );
            }
            "unnest_outer" => {
                return unsupported(&function.name, "unnest_outer is", "unnest drops rows without elements");
            }
            name if self.catalog.keyed.contains(name) => {
                let error = Error::invalid(format!("{name}() is a keyed function, which takes a table"));
                return ControlFlow::Break((error.help(crate::names::from::keyed::usage(name)), function.name.span()));
            }
            name if self.catalog.has_function(name) => return ControlFlow::Continue(()),
            name => {
                let error = Error::invalid(format!("unknown function '{name}'")).with_cause(Cause::UnknownFunction);
                let replaced = OF_OTHER_SYSTEMS.iter().find(|(other, _)| *other == name);
                let error = match self.catalog.nearest_function(name) {
                    _ if let Some((_, replacement)) = replaced => error.help(*replacement),
                    Some(near) => error.help(format!("did you mean '{near}'?")),
                    None => error.help("`highwater show functions` lists all functions"),
                };
                return ControlFlow::Break((error, function.name.span()));
            }
        };
        let error = Error::invalid(format!("{name}() is refused: it is not deterministic"));
        ControlFlow::Break((error.help(reason), function.name.span()))
    }
}
