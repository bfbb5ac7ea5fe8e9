//! Functions of PostgreSQL and DuckDB that are another way to write a cast, an operator or other functions. A user's function of the same name wins.

use crate::names::catalog::Catalog;
use crate::text::calls::{call, cast, named, unnamed};
use sqlparser::ast::{Array, BinaryOperator, DataType, Expr, Function, FunctionArguments, Ident, ObjectName, Value};
use sqlparser::tokenizer::Span;

/// The expression that `expr` stands for, if it is a call of such a function.
pub(super) fn expand_synonym(expr: &Expr, catalog: &Catalog, span: Span) -> Option<Expr> {
    let Expr::Function(function) = expr else { return None };
    let name = function.name.to_string().to_lowercase();
    if catalog.has_function(&name) || catalog.keyed.contains(&name) {
        return None;
    }
    let renamed = |name: &str| {
        Expr::Function(Function { name: ObjectName::from(vec![Ident::with_span(span, name)]), ..function.clone() })
    };
    let json_agg = || call("json_of_group", vec![renamed("array_agg")], span);
    let boxed = |value: &Expr| Box::new(value.clone());
    Some(match (name.as_str(), arguments(function)?.as_slice()) {
        ("date", [time]) if function.over.is_none() => cast((*time).clone(), DataType::Date),
        ("timezone", [zone, time]) if function.over.is_none() => {
            Expr::AtTimeZone { timestamp: boxed(time), time_zone: boxed(zone) }
        }
        ("count_if" | "countif", [condition]) => {
            let is_met = Expr::IsTrue(Box::new(Expr::Nested(boxed(condition))));
            let counted = named("nullif", vec![is_met, Expr::value(Value::Boolean(false))], span);
            let Expr::Function(Function { name, args, .. }) = named("count", vec![counted], span) else { return None };
            Expr::Function(Function { name, args, ..function.clone() })
        }
        ("date_diff" | "datediff", [unit, from, to]) if function.over.is_none() => date_diff(unit, [*from, *to], span)?,
        ("ceiling", _) => renamed("ceil"),
        ("variance", _) => renamed("var_samp"),
        ("json_agg", _) => json_agg(),
        ("jsonb_agg", _) => call("jsonb", vec![json_agg()], span),
        ("json_object_agg", [key, value]) => object_agg(function, key, value, span)?,
        ("jsonb_object_agg", [key, value]) => call("jsonb", vec![object_agg(function, key, value, span)?], span),
        ("json_keys", [_]) => renamed("json_object_keys"),
        ("row_to_json" | "array_to_json", [_]) => renamed("to_json"),
        ("to_jsonb" | "jsonb_build_object" | "jsonb_build_array" | "jsonb_strip_nulls", _) => {
            call("jsonb", vec![renamed(&name.replace("jsonb", "json"))], span)
        }
        (
            "json_extract_path" | "json_extract_path_text" | "jsonb_extract_path" | "jsonb_extract_path_text",
            [document, steps @ ..],
        ) => {
            let op = if name.ends_with("text") { BinaryOperator::HashLongArrow } else { BinaryOperator::HashArrow };
            let path = Expr::Array(Array { elem: steps.iter().copied().cloned().collect(), named: true });
            Expr::BinaryOp { left: Box::new((*document).clone()), op, right: Box::new(path) }
        }
        ("jsonb_typeof" | "jsonb_array_length", _) => renamed(&name.replace("jsonb", "json")),
        _ => return None,
    })
}

/// `json_object_agg` by way of `JSON_OBJECTAGG`, which returns a text, and `{}` in place of NULL.
fn object_agg(function: &Function, key: &Expr, value: &Expr, span: Span) -> Option<Expr> {
    let no = || Expr::value(Value::Boolean(false));
    let item = call("json_item", vec![no(), named("to_json", vec![value.clone()], span), no()], span);
    let member = vec![cast(key.clone(), DataType::Text), item];
    let Expr::Function(Function { name, args, .. }) = named("json_objectagg", member, span) else { return None };
    let object = Expr::Function(Function { name, args, ..function.clone() });
    let empty = Expr::value(Value::SingleQuotedString("{}".to_owned()));
    Some(cast(named("nullif", vec![object, empty], span), DataType::JSON))
}

/// The number of boundaries of `unit` between two `times`. As in DuckDB, weeks are whole periods of seven days.
fn date_diff(unit: &Expr, times: [&Expr; 2], span: Span) -> Option<Expr> {
    let unit = match unit {
        Expr::Identifier(name) => name.value.to_uppercase(),
        Expr::Value(text) => text.value.clone().into_string()?.to_uppercase(),
        _ => return None,
    };
    let unit = unit.trim_end_matches('S');
    let text = |text: &str| Expr::Value(Value::SingleQuotedString(text.to_owned()).with_span(span));
    let boundary = if unit == "WEEK" { "DAY" } else { unit };
    let [from, to] = times.map(|time| call("floor_time", vec![time.clone(), text(boundary)], span));
    Some(call("date_diff", vec![text(unit), from, to], span))
}

/// The arguments of `function`, if all are plain values.
pub(super) fn arguments(function: &Function) -> Option<Vec<&Expr>> {
    let FunctionArguments::List(list) = &function.args else { return None };
    list.args.iter().map(unnamed).collect()
}
