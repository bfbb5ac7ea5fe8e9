//! The default dialect in the syntax tree: the expressions whose other meaning does not depend on types.

use super::synonyms::arguments;
use crate::names::catalog::Catalog;
use crate::text::calls::{call, cast, hidden, is_call, named, string};
use crate::text::dialect::normal;
use crate::text::nesting::joined;
use highwater_functions::templates::is_template;
use highwater_pgtext::Zone;
use highwater_pgtext::datetime::parse_interval;
use sqlparser::ast::{
    BinaryOperator, DataType, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, TimezoneInfo, Value,
    ValueWithSpan,
};
use sqlparser::tokenizer::Span;

/// Rewrites `expr`, whose parts are rewritten already. `span` is its place.
pub(super) fn rewrite(expr: Expr, catalog: &Catalog, span: Span) -> Expr {
    let zone = catalog.session_zone().unwrap_or(Zone::UTC);
    match expr {
        Expr::Interval(mut interval) if interval.leading_field.is_none() => {
            // a sign may stand apart from its number: '1 month - 1 day'
            let text = string_of(&interval.value).map(|text| text.trim().replace("- ", "-"));
            // In a definition, a number alone is more likely a misspelled unit than seconds.
            let text = text.filter(|text| catalog.session_zone().is_some() || text.parse::<f64>().is_err());
            if let Some((months, days, micros)) = text.as_deref().and_then(parse_interval) {
                *interval.value = string(format!("{months} months {days} days {micros} microseconds"), span);
            }
            Expr::Interval(interval)
        }
        Expr::Function(function) => rewrite_call(&function, catalog, zone, span).unwrap_or(Expr::Function(function)),
        other => other,
    }
}

fn rewrite_call(function: &Function, catalog: &Catalog, zone: Zone, span: Span) -> Option<Expr> {
    let name = Some(function.name.to_string().to_lowercase()).filter(|name| !catalog.is_user_defined(name))?;
    if name == "make_interval" {
        return make_interval(function, span);
    }
    Some(match (name.as_str(), arguments(function)?.as_slice()) {
        // a template would read Java's minutes as a month
        ("to_date" | "to_timestamp", &[text, template])
            if string_of(template).is_some_and(|template| is_template(template) && !template.contains(":mm")) =>
        {
            let reader = if name == "to_date" { "date_by_template" } else { "timestamp_by_template" };
            call(reader, vec![text.clone(), template.clone(), string(zone.to_string(), span)], span)
        }
        ("coalesce", &[value, default]) if makes_json(value) => {
            named(&name, vec![value.clone(), typed(default, DataType::JSON)], span)
        }
        ("generate_series", &[first, last, step])
            if [first, last, step].into_iter().any(|it| string_of(it).is_some()) =>
        {
            let step = typed(step, DataType::Interval { fields: None, precision: None });
            named(&name, vec![typed(first, type_of_bound(last)), typed(last, type_of_bound(first)), step], span)
        }
        ("date_trunc", &[unit, time, zone]) => {
            call("date_trunc_in_zone", vec![unit.clone(), time.clone(), zone.clone()], span)
        }
        ("jsonb_set" | "jsonb_insert", _) if catalog.session_zone().is_some() => {
            call("jsonb", vec![Expr::Function(function.clone())], span)
        }
        _ => return None,
    })
}

/// `make_interval` as a sum of multiples of its units. Returns `None` if an argument is unknown or repeated.
fn make_interval(function: &Function, span: Span) -> Option<Expr> {
    const PARAMETERS: [&str; 7] = ["years", "months", "weeks", "days", "hours", "mins", "secs"];
    let FunctionArguments::List(list) = &function.args else { return None };
    let interval = |text: String| cast(string(text, span), DataType::Interval { fields: None, precision: None });
    let mut unused = PARAMETERS.to_vec();
    let mut terms = vec![interval("0 days".to_owned())];
    for (index, argument) in list.args.iter().enumerate() {
        let (unit, count) = match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(count)) => ((*PARAMETERS.get(index)?).to_owned(), count),
            FunctionArg::Named { name, arg: FunctionArgExpr::Expr(count), .. } => (normal(name), count),
            _ => return None,
        };
        unused.remove(unused.iter().position(|parameter| *parameter == unit)?);
        let factors = vec![interval(format!("1 {unit}")), cast(count.clone(), DataType::DoublePrecision)];
        terms.push(joined(factors, &BinaryOperator::Multiply));
    }
    Some(Expr::Nested(Box::new(joined(terms, &BinaryOperator::Plus))))
}

/// `value`, with a cast to `data_type` if it is a string literal.
fn typed(value: &Expr, data_type: DataType) -> Expr {
    if string_of(value).is_some() { cast(value.clone(), data_type) } else { value.clone() }
}

/// The type of a string that is one bound of a series of times, given the `other` bound.
fn type_of_bound(other: &Expr) -> DataType {
    match other {
        Expr::Cast { data_type, .. } => data_type.clone(),
        Expr::TypedString(literal) => literal.data_type.clone(),
        _ => DataType::Timestamp(None, TimezoneInfo::Tz),
    }
}

/// True for `json_agg`, the functions of `jsonb`, `->` and `#>`.
fn makes_json(value: &Expr) -> bool {
    matches!(value, Expr::BinaryOp { op: BinaryOperator::Arrow | BinaryOperator::HashArrow, .. })
        || is_call(value, &|name| matches!(hidden(name.trim_matches('"')), Some("json_of_group" | "jsonb")))
}

pub(super) fn string_of(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(text), .. }) => Some(text),
        Expr::Nested(inner) => string_of(inner),
        _ => None,
    }
}
