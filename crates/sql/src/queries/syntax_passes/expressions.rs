//! Rewrites SQL expressions that DataFusion's planner refuses or misreads: into calls of hidden functions, which no text can name, or
//! into simpler expressions that mean the same.

use super::{
    aggregate_syntax, arrays, json_paths, paths, postgres, set_returning, shift_defaults, synonyms, uuid_casts,
};
use crate::names::catalog::Catalog;
use crate::names::values::{array_queries, flink};
use crate::text::calls::{call, cast, hidden, named, string, unnamed};
use crate::text::nesting::joined;
use crate::text::settings::Dialect;
use crate::text::types::{arrow_type, length_of};
use crate::text::walk::{walk, walk_mut};
use highwater_functions::reader;
use highwater_functions::templates::is_template;
use highwater_plan::Old;
use sqlparser::ast::{
    AccessExpr, BinaryOperator, CeilFloorKind, DataType, DateTimeField, ExactNumberInfo, Expr, Fetch, Function,
    FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Interval, LimitClause, Query, Select, SetExpr, Spanned,
    UnaryOperator, Value, ValueWithSpan, Values, Visit, VisitMut, VisitorMut,
};
use sqlparser::tokenizer::Span;
use std::ops::ControlFlow;

/// The precisions of the times that `tree` reads or names.
pub(super) fn precisions_in(tree: &impl Visit, catalog: &Catalog) -> flink::Precisions {
    let mut precisions = catalog.precisions_for(tree);
    if catalog.dialect() == Dialect::Flink {
        let _ = walk(tree, &mut precisions);
    }
    precisions
}

/// Rewrites all such expressions in `tree`, whose times have these `precisions`.
pub(super) fn rewrite_expressions(tree: &mut impl VisitMut, catalog: &Catalog, precisions: flink::Precisions) {
    let _ = walk_mut(tree, &mut Syntax { catalog, precisions });
}

struct Syntax<'a> {
    catalog: &'a Catalog,
    precisions: flink::Precisions,
}

impl VisitorMut for Syntax<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if let SetExpr::Values(values) = query.body.as_mut() {
            coerce_doubles(values);
        }
        fetch_to_limit(query);
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        set_returning::unnest_selected(select, self.catalog);
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        uuid_casts::rewrite(expr);
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        // finding the span of a chain of operators visits all of it, and the span is not needed
        let span = if matches!(expr, Expr::BinaryOp { .. }) { Span::empty() } else { expr.span() };
        json_paths::rewrite(expr, self.catalog);
        arrays::rewrite(expr);
        let taken = std::mem::replace(expr, Expr::Value(Value::Null.into()));
        let taken = if self.catalog.casts_as_flink() { flink::without_default_escape(taken, span) } else { taken };
        let taken = synonyms::expand_synonym(&taken, self.catalog, span).unwrap_or(taken);
        let taken = match self.catalog.dialect() {
            Dialect::Flink => flink::rewritten(taken, &self.precisions, span),
            Dialect::Highwater if self.catalog.has_postgres_values() => postgres::rewrite(taken, self.catalog, span),
            Dialect::Highwater => taken,
        };
        *expr = self.rewritten(taken, span);
        ControlFlow::Continue(())
    }
}

impl Syntax<'_> {
    /// Rewrites `expr`, whose parts are rewritten already. `span` is its place.
    fn rewritten(&self, expr: Expr, span: Span) -> Expr {
        let corrects = !self.catalog.rules.has(Old::UncorrectedFunctions);
        let keeps_fractions =
            !self.catalog.rules.has(Old::UncorrectedClauses) && self.catalog.dialect() != Dialect::Flink;
        match expr {
            // DataFusion's ANY over a list ignores its NULLs
            Expr::AnyOp { ref right, .. } if corrects && !matches!(**right, Expr::Subquery(_)) => {
                let unknown = call("null_if_any_null", vec![(**right).clone()], span);
                nested(binary(nested(expr), BinaryOperator::Or, unknown))
            }
            Expr::Lambda(mut lambda) => {
                paths::expose_parameters(&mut lambda);
                Expr::Lambda(lambda)
            }
            Expr::Function(Function { args: FunctionArguments::Subquery(query), .. }) => {
                call(array_queries::ARRAY, vec![Expr::Subquery(query)], span)
            }
            // Arrow reads a number without a unit as months
            Expr::Cast {
                kind,
                expr,
                data_type: data_type @ DataType::Interval { fields: Some(fields), .. },
                format,
            } if corrects => {
                let unit = fields.to_string().rsplit(' ').next().unwrap_or_default().to_owned();
                let expr = Box::new(call("with_unit", vec![*expr, string(unit, span)], span));
                Expr::Cast { kind, expr, data_type, format }
            }
            // Such a cast changes no value, and leaves event time what it is.
            Expr::Cast { kind, expr, data_type: DataType::Timestamp(Some(digits @ 3..), zone), format }
                if self.catalog.has_postgres_values()
                    && column_of(&expr).is_some()
                    && self.precisions.of(&expr).is_some_and(|own| u64::from(own) <= digits) =>
            {
                Expr::Cast { kind, expr, data_type: DataType::Timestamp(None, zone), format }
            }
            Expr::BinaryOp { left, op: BinaryOperator::BitwiseXor, right } => {
                Expr::BinaryOp { left, op: BinaryOperator::PGExp, right }
            }
            Expr::Cast { expr: ref from, ref data_type, .. } => match length_of(data_type) {
                // PostgreSQL rounds, which the pass over the plan does
                Some(("time_digits", _))
                    if self.catalog.has_postgres_values()
                        && matches!(data_type, DataType::Timestamp(..) | DataType::Time(..)) =>
                {
                    expr
                }
                // a cast of an event-time column to TIMESTAMP(3) must leave it event time; most have no finer digits anyway
                Some(("time_digits", 3..)) if column_of(from).is_some() => expr,
                Some((function, bound)) => {
                    let bound = Expr::Value(Value::Number(bound.to_string(), false).with_span(span));
                    call(function, vec![expr, bound], span)
                }
                None => expr,
            },
            Expr::Like { negated, any, expr, pattern, escape_char: Some(escape) } => {
                Expr::Like { negated, any, expr, pattern: escaped(*pattern, *escape, span), escape_char: None }
            }
            Expr::ILike { negated, any, expr, pattern, escape_char: Some(escape) } => {
                Expr::ILike { negated, any, expr, pattern: escaped(*pattern, *escape, span), escape_char: None }
            }
            Expr::SimilarTo { negated, expr, pattern, escape_char } => {
                let escape = escape_char.map(|escape| *escape);
                let similar = call("similar_to", [*expr, *pattern].into_iter().chain(escape).collect(), span);
                negated_if(negated, similar)
            }
            Expr::RLike { negated, expr, pattern, .. } => {
                negated_if(negated, named("regexp_like", vec![*expr, *pattern], span))
            }
            Expr::AtTimeZone { timestamp, time_zone } => call("at_time_zone", vec![*timestamp, *time_zone], span),
            Expr::InList { expr: row, list, negated }
                if !list.is_empty() && parts(&row).is_some() && list.iter().all(|item| parts(item).is_some()) =>
            {
                let equal = list.into_iter().map(|item| nested(compared((*row).clone(), &BinaryOperator::Eq, item)));
                negated_if(negated, nested(joined(equal.collect(), &BinaryOperator::Or)))
            }
            Expr::BinaryOp { left, op, right }
                if is_comparison(&op) && width(&left).is_some() && width(&left) == width(&right) =>
            {
                nested(compared(*left, &op, *right))
            }
            // `list[1].field`
            Expr::CompoundFieldAccess { root, mut access_chain } => {
                let column = matches!(*root, Expr::Identifier(_));
                let plain = |access: &AccessExpr| column && matches!(access, AccessExpr::Dot(Expr::Identifier(_)));
                let first = access_chain.iter().take_while(|access| plain(access)).count();
                for access in &mut access_chain[first..] {
                    if let AccessExpr::Dot(field @ Expr::Identifier(_)) = access
                        && let Expr::Identifier(name) = &*field
                    {
                        *field = paths::field_name(name);
                    }
                }
                Expr::CompoundFieldAccess { root, access_chain }
            }
            // a number with an exponent is a DOUBLE, one with only a point is a DECIMAL
            Expr::Value(ValueWithSpan { value: Value::Number(number, _), span }) if number.contains(['e', 'E']) => {
                cast(
                    Expr::Value(Value::SingleQuotedString(number).with_span(span)),
                    DataType::Double(ExactNumberInfo::None),
                )
            }
            // DataFusion would put the sign before the text, which negates only its first part
            Expr::UnaryOp { op: op @ UnaryOperator::Minus, expr }
                if matches!(&*expr, Expr::Interval(interval) if has_several_parts(interval))
                    && !self.catalog.rules.has(Old::PartlyNegatedIntervals) =>
            {
                Expr::UnaryOp { op, expr: Box::new(Expr::Nested(expr)) }
            }
            Expr::Interval(interval) => {
                // `DAY(3)` only allows the value three digits
                let interval = Interval { leading_precision: None, fractional_seconds_precision: None, ..interval };
                Expr::Interval(with_explicit_units(&interval).unwrap_or(interval))
            }
            Expr::Floor { expr, field: CeilFloorKind::DateTimeField(unit) } if unit != DateTimeField::NoDateTime => {
                call("floor_time", vec![*expr, string(unit.to_string(), span)], span)
            }
            Expr::Ceil { expr, field: CeilFloorKind::DateTimeField(unit) } if unit != DateTimeField::NoDateTime => {
                call("ceil_time", vec![*expr, string(unit.to_string(), span)], span)
            }
            Expr::BinaryOp { left, op: BinaryOperator::Overlaps, right }
                if width(&left) == Some(2) && width(&right) == Some(2) =>
            {
                let ends = parts(&left).into_iter().chain(parts(&right)).flatten().cloned();
                call("overlaps", ends.collect(), span)
            }
            Expr::Function(function) if unit_of(&function).is_some() => {
                let (name, args) = unit_of(&function).expect("it has one");
                call(name, args, span)
            }
            Expr::Function(mut function) if reads_time(&function) && self.catalog.dialect() != Dialect::Flink => {
                read_by_template(&function, span).unwrap_or_else(|| {
                    read_by_letters(&mut function);
                    Expr::Function(function)
                })
            }
            Expr::Function(function) if let Some(call) = self.with_hidden_arguments(&function, span) => call,
            Expr::Function(function)
                if let Some(case) = shift_defaults::default_as_case(&function, keeps_fractions, span) =>
            {
                case
            }
            Expr::Function(mut function) => match self.remainder(&function) {
                Some((dividend, divisor)) => nested(binary(nested(dividend), BinaryOperator::Modulo, nested(divisor))),
                None => {
                    let name = function.name.to_string().to_lowercase();
                    if !self.catalog.is_user_defined(&name) {
                        aggregate_syntax::rewrite(&name, &mut function, self.catalog.rules);
                    }
                    Expr::Function(function)
                }
            },
            other => other,
        }
    }

    /// Rewrites `rand_integer` and `typeof`, which need more than their arguments' values.
    fn with_hidden_arguments(&self, function: &Function, span: Span) -> Option<Expr> {
        let name = Some(function.name.to_string().to_lowercase()).filter(|name| !self.catalog.has_function(name))?;
        let (FunctionArguments::List(list), None) = (&function.args, &function.over) else { return None };
        let args = list.args.iter().map(unnamed).collect::<Option<Vec<_>>>()?;
        let args = match (name.as_str(), args.as_slice()) {
            ("rand_integer", &[bound]) => vec![bound.clone(), named("random", Vec::new(), span)],
            ("typeof", &[value] | &[value, _]) => {
                let digits = self.precisions.of(value).unwrap_or(6).to_string();
                [string(digits, span)].into_iter().chain(args.iter().copied().cloned()).collect()
            }
            _ => return None,
        };
        Some(call(&name, args, span))
    }

    /// The arguments of `mod(a, b)`. None if the text declares a function of that name.
    fn remainder(&self, function: &Function) -> Option<(Expr, Expr)> {
        let name = function.name.to_string();
        let FunctionArguments::List(list) = &function.args else { return None };
        let plain = function.over.is_none() && function.filter.is_none() && list.duplicate_treatment.is_none();
        match list.args.as_slice() {
            [
                FunctionArg::Unnamed(FunctionArgExpr::Expr(dividend)),
                FunctionArg::Unnamed(FunctionArgExpr::Expr(divisor)),
            ] if plain && name.eq_ignore_ascii_case("mod") && !self.catalog.has_function("mod") => {
                Some((dividend.clone(), divisor.clone()))
            }
            _ => None,
        }
    }
}

/// Rewrites `FETCH FIRST n ROWS ONLY`, which DataFusion does not plan, to `LIMIT n`.
fn fetch_to_limit(query: &mut Query) {
    let Some(Fetch { with_ties: false, percent: false, quantity }) = &query.fetch else { return };
    let count = quantity.clone().unwrap_or_else(|| Expr::value(Value::Number("1".into(), false)));
    let none = LimitClause::LimitOffset { limit: None, offset: None, limit_by: Vec::new() };
    if let LimitClause::LimitOffset { limit: limit @ None, .. } = query.limit_clause.get_or_insert(none) {
        *limit = Some(count);
        query.fetch = None;
    }
}

/// Makes numbers with a point DOUBLE in the columns of VALUES that also have a DOUBLE, or a text such as 'NaN'. DataFusion would make
/// them DECIMAL.
fn coerce_doubles(values: &mut Values) {
    let width = values.rows.first().map_or(0, |row| row.content.len());
    for column in 0..width {
        if values.rows.iter().filter_map(|row| row.content.get(column)).any(is_no_decimal) {
            values.rows.iter_mut().filter_map(|row| row.content.get_mut(column)).for_each(make_double);
        }
    }
}

/// True for a text, and for an expression that is certainly a DOUBLE.
fn is_no_decimal(expr: &Expr) -> bool {
    match expr {
        Expr::Value(value) => match &value.value {
            Value::Number(number, _) => number.contains(['e', 'E']),
            other => matches!(other, Value::SingleQuotedString(_)),
        },
        Expr::Cast { data_type, .. } => arrow_type(data_type).is_ok_and(|data_type| data_type.is_floating()),
        Expr::UnaryOp { expr, .. } | Expr::Nested(expr) => is_no_decimal(expr),
        _ => false,
    }
}

/// Adds an exponent to a number with a point, which makes it a DOUBLE.
fn make_double(expr: &mut Expr) {
    match expr {
        Expr::Value(ValueWithSpan { value: Value::Number(number, _), .. })
            if number.contains('.') && !number.contains(['e', 'E']) =>
        {
            number.push_str("e0");
        }
        Expr::UnaryOp { expr, .. } | Expr::Nested(expr) => make_double(expr),
        _ => {}
    }
}

/// Rewrites `INTERVAL '1:30' HOUR TO MINUTE` as `INTERVAL '1 hour 30 minute'`.
fn with_explicit_units(interval: &Interval) -> Option<Interval> {
    const UNITS: [&str; 6] = ["year", "month", "day", "hour", "minute", "second"];
    let place = |field: &Option<DateTimeField>| {
        let name = field.as_ref()?.to_string().to_lowercase();
        UNITS.iter().position(|unit| *unit == name)
    };
    let units = UNITS.get(place(&interval.leading_field)?..=place(&interval.last_field)?)?;
    let Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(text), span }) = interval.value.as_ref() else {
        return None;
    };
    let (sign, text) = match text.trim().strip_prefix('-') {
        Some(text) => ("-", text),
        None => ("", text.trim().trim_start_matches('+')),
    };
    let numbers: Vec<&str> = text.split([' ', ':', '-']).collect();
    if numbers.len() != units.len() || numbers.iter().any(|number| number.parse::<f64>().is_err()) {
        return None;
    }
    let parts: Vec<String> = numbers.iter().zip(units).map(|(number, unit)| format!("{sign}{number} {unit}")).collect();
    let value = Expr::Value(Value::SingleQuotedString(parts.join(" ")).with_span(*span));
    let (leading_field, last_field) = (None, None);
    Some(Interval { value: Box::new(value), leading_field, last_field, ..interval.clone() })
}

/// True if the text of `interval` has a number after a unit.
fn has_several_parts(interval: &Interval) -> bool {
    interval.value.to_string().chars().skip_while(|c| !c.is_alphabetic()).any(|c| c.is_ascii_digit())
}

/// The hidden function and the arguments of `TIMESTAMPADD(unit, …)` or `TIMESTAMPDIFF(unit, …)`, whose unit is a bare word.
fn unit_of(function: &Function) -> Option<(&'static str, Vec<Expr>)> {
    let name = function.name.to_string().to_lowercase();
    let name = ["timestampadd", "timestampdiff"].into_iter().find(|known| *known == name)?;
    let FunctionArguments::List(list) = &function.args else { return None };
    let mut args = list.args.iter().map(|arg| unnamed(arg).cloned()).collect::<Option<Vec<_>>>()?;
    match args.first_mut()? {
        unit @ Expr::Identifier(_) => *unit = string(unit.to_string(), unit.span()),
        _ => return None,
    }
    Some((name, args))
}

/// True for functions that parse a time by a pattern.
fn reads_time(function: &Function) -> bool {
    let name = function.name.to_string().to_lowercase();
    name == "to_date" || name == "to_time" || name.starts_with("to_timestamp") && name != "to_timestamp_ltz"
}

/// Rewrites `to_date` or `to_timestamp` if its pattern is one of PostgreSQL's templates, and reads no date in another notation.
fn read_by_template(function: &Function, span: Span) -> Option<Expr> {
    let FunctionArguments::List(list) = &function.args else { return None };
    let [value, pattern] = list.args.as_slice() else { return None };
    let Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(pattern), .. }) = unnamed(pattern)? else {
        return None;
    };
    // a template would read Java's minutes as a month
    if !is_template(pattern) || pattern.contains(":mm") {
        return None;
    }
    let args = vec![unnamed(value)?.clone(), string(pattern.clone(), span), string("UTC".into(), span)];
    match function.name.to_string().to_lowercase().as_str() {
        "to_date" => Some(call("date_by_template", args, span)),
        "to_timestamp" => Some(named("to_local_time", vec![call("timestamp_by_template", args, span)], span)),
        _ => None,
    }
}

/// Rewrites patterns such as `yyyy-MM-dd`, which DataFusion does not know, in its own notation with `%`.
fn read_by_letters(function: &mut Function) {
    let FunctionArguments::List(list) = &mut function.args else { return };
    for argument in list.args.iter_mut().skip(1) {
        if let FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::Value(value))) = argument
            && let Value::SingleQuotedString(pattern) = &mut value.value
            && let Some(translated) = reader(pattern)
        {
            *pattern = translated;
        }
    }
}

/// Rewrites a pattern of LIKE so that its escape character is `\` instead of `escape`.
fn escaped(pattern: Expr, escape: Expr, span: Span) -> Box<Expr> {
    Box::new(call("like_pattern", vec![pattern, escape], span))
}

fn is_comparison(op: &BinaryOperator) -> bool {
    use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    matches!(op, Eq | NotEq | Lt | LtEq | Gt | GtEq)
}

/// The values of a row such as `(a, b)`.
fn parts(row: &Expr) -> Option<&[Expr]> {
    match row {
        Expr::Tuple(values) if values.len() > 1 => Some(values),
        Expr::Nested(inner) => parts(inner),
        _ => None,
    }
}

fn width(row: &Expr) -> Option<usize> {
    parts(row).map(<[Expr]>::len)
}

/// Compares two rows value by value: the first one that differs decides.
fn compared(left: Expr, op: &BinaryOperator, right: Expr) -> Expr {
    use BinaryOperator::{And, Eq, Gt, GtEq, Lt, LtEq, NotEq, Or};
    let (Some(lefts), Some(rights)) = (parts(&left), parts(&right)) else {
        return binary(left, op.clone(), right);
    };
    if lefts.len() != rights.len() {
        return binary(left, op.clone(), right);
    }
    let one = |n: usize, op: BinaryOperator| binary(lefts[n].clone(), op, rights[n].clone());
    let all = 0..lefts.len();
    match op {
        Eq => all.map(|n| one(n, Eq)).reduce(|a, b| binary(a, And, b)),
        NotEq => all.map(|n| one(n, NotEq)).reduce(|a, b| binary(a, Or, b)),
        _ => {
            let strict = if matches!(op, Lt | LtEq) { Lt } else { Gt };
            let last = one(lefts.len() - 1, if matches!(op, LtEq | GtEq) { op.clone() } else { strict.clone() });
            Some(all.rev().skip(1).fold(last, |rest, n| {
                let equal = binary(one(n, Eq), And, nested(rest));
                binary(one(n, strict.clone()), Or, nested(equal))
            }))
        }
    }
    .expect("a row has values")
}

fn binary(left: Expr, op: BinaryOperator, right: Expr) -> Expr {
    Expr::BinaryOp { left: Box::new(left), op, right: Box::new(right) }
}

fn nested(expr: Expr) -> Expr {
    Expr::Nested(Box::new(expr))
}

fn negated_if(negated: bool, expr: Expr) -> Expr {
    match negated {
        true => Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(nested(expr)) },
        false => expr,
    }
}

/// The column that `expr` reads or casts. DataFusion names the result after it.
pub(super) fn column_of(expr: &Expr) -> Option<&Ident> {
    match expr {
        Expr::Identifier(name) => Some(name),
        Expr::CompoundIdentifier(names) => names.last(),
        Expr::Cast { expr, .. } | Expr::Nested(expr) => column_of(expr),
        Expr::Function(function)
            if matches!(
                hidden(&function.name.0.last()?.as_ident()?.value),
                Some("varchar" | "char" | "time_digits" | "to_uuid" | "try_to_uuid")
            ) =>
        {
            let FunctionArguments::List(list) = &function.args else { return None };
            match list.args.first()? {
                FunctionArg::Unnamed(FunctionArgExpr::Expr(text)) => column_of(text),
                _ => None,
            }
        }
        _ => None,
    }
}
