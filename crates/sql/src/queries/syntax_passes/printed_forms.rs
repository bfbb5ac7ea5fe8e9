//! Expressions as `pg_get_viewdef` prints them, with a cast on each constant, become those that people write.

use super::paths::for_each_expr;
use super::postgres::string_of;
use super::synonyms::arguments;
use crate::names::catalog::Catalog;
use crate::text::calls::{call, cast, string};
use crate::text::settings::Dialect;
use crate::text::types::arrow_type;
use crate::text::walk::has_expr;
use highwater_pgtext::arrays::parse_array;
use highwater_pgtext::datetime::parse_interval;
use sqlparser::ast::{
    Array, ArrayElemTypeDef, BinaryOperator, CastKind, DataType, ExactNumberInfo, Expr, Function, FunctionArg,
    FunctionArgExpr, FunctionArguments, Interval, ObjectNamePart, Spanned, UnaryOperator, Value, VisitMut,
    WindowFrameBound, WindowType,
};

/// The functions that read a text argument when the query is planned, and so need a bare literal.
const WITH_LITERALS: [&str; 8] =
    ["date_part", "date_trunc", "jsonb_insert", "jsonb_set", "timezone", "to_char", "to_date", "to_timestamp"];

/// Rewrites all such expressions in `tree`.
pub(super) fn rewrite_printed_forms(tree: &mut impl VisitMut, catalog: &Catalog) {
    for_each_expr(tree, &mut |expr| {
        let rewritten = match expr {
            Expr::Function(function) => {
                rewrite_call(function, catalog);
                substring_of_pattern(function)
            }
            Expr::Cast { kind: CastKind::DoubleColon, expr, data_type, .. } => constant(expr, data_type, catalog),
            Expr::Interval(interval) if interval.leading_field.is_none() => with_units(&interval.value)
                .map(|text| Expr::Interval(Interval { value: Box::new(text), ..interval.clone() })),
            Expr::BinaryOp { left, op, right } => pattern_match(left, op, right),
            // The state of a query with old rules has the names of the columns that these give.
            Expr::AnyOp { left, compare_op: BinaryOperator::Eq, right, .. } if !catalog.rules.is_old() => {
                in_list(left, right, false)
            }
            Expr::AllOp { left, compare_op: BinaryOperator::NotEq, right } if !catalog.rules.is_old() => {
                in_list(left, right, true)
            }
            _ => None,
        };
        if let Some(rewritten) = rewritten {
            *expr = rewritten;
        }
    });
}

fn rewrite_call(function: &mut Function, catalog: &Catalog) {
    // a function whose name is a keyword is printed in quotes: "left"(name, 1)
    if let [ObjectNamePart::Identifier(name)] = function.name.0.as_mut_slice()
        && name.value.bytes().all(|letter| letter.is_ascii_lowercase())
    {
        name.quote_style = None;
    }

    let name = function.name.to_string().to_lowercase();
    if let FunctionArguments::List(list) = &mut function.args
        && WITH_LITERALS.contains(&name.as_str())
        && !catalog.is_user_defined(&name)
    {
        for argument in &mut list.args {
            if let FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) = argument
                && let Expr::Cast { expr: text, data_type: DataType::Text, .. } = value
                && string_of(text).is_some()
            {
                *value = text.as_ref().clone();
            }
        }
    }

    if let Some(WindowType::WindowSpec(window)) = &mut function.over
        && let Some(frame) = &mut window.window_frame
    {
        for bound in [&mut frame.start_bound].into_iter().chain(&mut frame.end_bound) {
            if let WindowFrameBound::Preceding(Some(offset)) | WindowFrameBound::Following(Some(offset)) = bound
                && let Some(literal) = frame_offset(offset)
            {
                **offset = literal;
            }
        }
    }
}

/// `substring(text FROM 'pattern')`, which is printed as a call.
fn substring_of_pattern(function: &Function) -> Option<Expr> {
    match arguments(function)?.as_slice() {
        [text, Expr::Cast { expr: pattern, data_type: DataType::Text, .. }]
            if function.name.to_string() == "substring" =>
        {
            let (expr, substring_from) = (Box::new((*text).clone()), Some(pattern.clone()));
            Some(Expr::Substring { expr, substring_from, substring_for: None, special: false, shorthand: false })
        }
        _ => None,
    }
}

/// The number in the offset of a window frame such as `(2)::bigint`.
fn frame_offset(offset: &Expr) -> Option<Expr> {
    match offset {
        Expr::Nested(inner) => frame_offset(inner),
        Expr::Value(value) if matches!(value.value, Value::Number(..)) => Some(offset.clone()),
        Expr::Cast { expr, data_type, .. } if arrow_type(data_type).is_ok_and(|to| to.is_numeric()) => {
            frame_offset(expr)
        }
        _ => None,
    }
}

/// The constant `value::data_type`, if that cast would fail or misread it.
fn constant(value: &Expr, data_type: &DataType, catalog: &Catalog) -> Option<Expr> {
    match data_type {
        DataType::Custom(name, _) if name.to_string() == "unknown" => Some(value.clone()),
        DataType::Interval { .. } => {
            with_units(value).map(|text| cast(text, DataType::Interval { fields: None, precision: None }))
        }
        DataType::Numeric(ExactNumberInfo::None) if catalog.dialect() == Dialect::Highwater => exact_number(value),
        DataType::Array(ArrayElemTypeDef::SquareBracket(element, None)) => {
            let texts = parse_array(string_of(value)?)?;
            let literal =
                |text: Option<String>| text.map_or(Expr::value(Value::Null), |text| string(text, value.span()));
            let elem = texts.into_iter().map(|text| cast(literal(text), element.as_ref().clone())).collect();
            Some(cast(Expr::Array(Array { elem, named: true }), data_type.clone()))
        }
        _ => None,
    }
}

/// Negative and large numbers are printed as `'-0.5'::numeric`. As a literal, such a number keeps exactly its digits.
fn exact_number(value: &Expr) -> Option<Expr> {
    let text = string_of(value)?;
    let digits = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let is_number = !whole.is_empty() && whole.bytes().chain(fraction.bytes()).all(|digit| digit.is_ascii_digit());
    let is_negative = digits != text;
    if !is_number || !(whole.len() > 10 || is_negative && !fraction.is_empty()) {
        return None;
    }
    // the point makes it a DECIMAL, so that a division by it keeps its fraction
    let number = Expr::Value(Value::Number(format!("{whole}.{fraction}"), false).with_span(value.span()));
    let negated = |number| Expr::Nested(Box::new(Expr::UnaryOp { op: UnaryOperator::Minus, expr: Box::new(number) }));
    Some(if is_negative { negated(number) } else { number })
}

/// The text of an interval with a time of day, such as `'1 day 02:30:00'`, in a form that Arrow reads.
fn with_units(value: &Expr) -> Option<Expr> {
    // with only one colon, the fields of its type would say what the numbers are
    let text = string_of(value).filter(|text| text.matches(':').count() == 2)?;
    let (months, days, micros) = parse_interval(text.trim())?;
    Some(string(format!("{months} months {days} days {micros} microseconds"), value.span()))
}

/// SIMILAR TO is printed as `text ~ similar_to_escape(pattern)`, and LIKE with ESCAPE as `text ~~ like_escape(pattern, escape)`.
fn pattern_match(text: &Expr, op: &BinaryOperator, pattern: &Expr) -> Option<Expr> {
    use BinaryOperator::{PGILikeMatch, PGLikeMatch, PGNotILikeMatch, PGNotLikeMatch, PGRegexMatch, PGRegexNotMatch};
    let Expr::Function(function) = pattern else { return None };
    let (operands, span) = (arguments(function)?.into_iter().cloned(), function.name.span());
    match (function.name.to_string().as_str(), op) {
        ("similar_to_escape", PGRegexMatch | PGRegexNotMatch) => {
            let similar = call("similar_to", [text.clone()].into_iter().chain(operands).collect(), span);
            let negated = |similar| Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(similar) };
            Some(if *op == PGRegexMatch { similar } else { negated(similar) })
        }
        ("like_escape", PGLikeMatch | PGILikeMatch | PGNotLikeMatch | PGNotILikeMatch) => {
            let pattern = call("like_pattern", operands.collect(), span);
            Some(Expr::BinaryOp { left: Box::new(text.clone()), op: op.clone(), right: Box::new(pattern) })
        }
        _ => None,
    }
}

/// `value = ANY (array)` as IN, or `value <> ALL (array)` as NOT IN.
///
/// DataFusion makes IN of an ANY over constants, too, but only after the passes that correct its results. Other lists would get another
/// plan, and lose their state. So they stay as they are, unless they have the decimals or intervals that its arrays cannot mix.
fn in_list(value: &Expr, array: &Expr, negated: bool) -> Option<Expr> {
    let list = elements(array)?;
    let is_variable =
        |part: &Expr| matches!(part, Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Function(_));
    let is_mixed = |part: &Expr| {
        matches!(part, Expr::Cast { kind: CastKind::DoubleColon, data_type, .. }
            if matches!(data_type, DataType::Numeric(ExactNumberInfo::None) | DataType::Interval { .. }))
    };
    let keeps_plan = !negated && !has_expr(array, &is_variable);
    (keeps_plan || has_expr(array, &is_mixed) || has_expr(value, &is_mixed)).then(|| Expr::InList {
        expr: Box::new(value.clone()),
        list,
        negated,
    })
}

/// The elements of `ARRAY[a, b]`, as which the list of an IN is printed. One of VARCHARs is also cast to `text[]`.
fn elements(array: &Expr) -> Option<Vec<Expr>> {
    match array {
        Expr::Nested(inner) => elements(inner),
        Expr::Cast { expr, data_type: DataType::Array(ArrayElemTypeDef::SquareBracket(element, None)), .. }
            if arrow_type(element).is_ok_and(|element| element.is_string()) =>
        {
            Some(elements(expr)?.into_iter().map(|value| cast(value, element.as_ref().clone())).collect())
        }
        Expr::Array(Array { elem, .. })
            if !elem.is_empty() && !elem.iter().any(|value| matches!(value, Expr::Array(_) | Expr::Tuple(_))) =>
        {
            Some(elem.clone())
        }
        _ => None,
    }
}
