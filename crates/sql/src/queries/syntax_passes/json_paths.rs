//! Paths into JSON as other systems write them. Without these rewrites they would name a key that does not exist.

use super::postgres::string_of;
use crate::names::catalog::Catalog;
use crate::text::calls::{is_call, named};
use highwater_pgtext::arrays::parse_array;
use sqlparser::ast::{
    Array, BinaryOperator, DataType, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Spanned, Value,
};

/// Rewrites the path in `expr`, if it has one.
pub(super) fn rewrite(expr: &mut Expr, catalog: &Catalog) {
    use BinaryOperator::{Arrow, HashArrow, HashLongArrow, HashMinus, LongArrow, Minus, QuestionAnd, QuestionPipe};
    let is_edit = is_call(expr, &|name| matches!(name, "jsonb_set" | "jsonb_insert") && !catalog.is_user_defined(name));
    match expr {
        // MySQL, SQLite and DuckDB write `v ->> '$.a.b'`
        Expr::BinaryOp { left, op: op @ (Arrow | LongArrow), right }
            if string_of(right).is_some_and(|path| path.starts_with("$.") || path.starts_with("$[")) =>
        {
            **left = named("json_extract", vec![(**left).clone(), (**right).clone()], right.span());
            **right = Expr::value(Value::SingleQuotedString("{}".to_owned()));
            *op = if *op == Arrow { HashArrow } else { HashLongArrow };
        }
        Expr::BinaryOp {
            op: Minus | HashMinus | HashArrow | HashLongArrow | QuestionAnd | QuestionPipe,
            right,
            ..
        } => {
            split_keys(right);
        }
        Expr::Function(Function { args: FunctionArguments::List(list), .. }) if is_edit => {
            if let Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(path))) = list.args.get_mut(1) {
                split_keys(path);
            }
        }
        _ => {}
    }
}

/// Reads PostgreSQL's `'{a,b}'::text[]` as two keys. Elsewhere, that cast makes an array with the text as its only element.
fn split_keys(keys: &mut Expr) {
    match keys {
        Expr::Nested(inner) => split_keys(inner),
        Expr::Cast { expr, data_type: DataType::Array(_), .. } => {
            let Some(keys) = string_of(expr).and_then(parse_array) else { return };
            let literals = keys.into_iter().map(|key| Expr::value(key.map_or(Value::Null, Value::SingleQuotedString)));
            **expr = Expr::Array(Array { elem: literals.collect(), named: true });
        }
        _ => {}
    }
}
