//! Functions of PostgreSQL that are another way to write a cast, an operator or other functions. A user's function of the same name wins.

use crate::names::catalog::Catalog;
use crate::text::calls::{call, unnamed};
use sqlparser::ast::{CastKind, DataType, Expr, Function, FunctionArguments, Ident, ObjectName};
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
        ("date", [time]) if function.over.is_none() => Expr::Cast {
            kind: CastKind::Cast,
            expr: boxed(time),
            data_type: DataType::Date,
            array: false,
            format: None,
        },
        ("timezone", [zone, time]) if function.over.is_none() => {
            Expr::AtTimeZone { timestamp: boxed(time), time_zone: boxed(zone) }
        }
        ("ceiling", _) => renamed("ceil"),
        ("variance", _) => renamed("var_samp"),
        ("json_agg", _) => json_agg(),
        ("jsonb_agg", _) => call("jsonb", vec![json_agg()], span),
        ("to_jsonb" | "jsonb_build_object" | "jsonb_build_array", _) => {
            call("jsonb", vec![renamed(&name.replace("jsonb", "json"))], span)
        }
        ("jsonb_typeof" | "jsonb_array_length", _) => renamed(&name.replace("jsonb", "json")),
        _ => return None,
    })
}

/// The arguments of `function`, if all are plain values.
pub(super) fn arguments(function: &Function) -> Option<Vec<&Expr>> {
    let FunctionArguments::List(list) = &function.args else { return None };
    list.args.iter().map(unnamed).collect()
}
