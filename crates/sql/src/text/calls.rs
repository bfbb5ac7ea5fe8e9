//! Calls in sqlparser's trees, those of hidden functions included, and the casts and strings among their arguments.

use super::walk::has_expr;
use sqlparser::ast::{
    CastKind, DataType, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList, FunctionArguments, Ident,
    ObjectName, Value,
};
use sqlparser::tokenizer::Span;

/// The prefix of hidden functions' names. No name in a text can have it, not even a quoted one.
pub(crate) const HIDDEN: &str = "\0";

/// The name without its prefix, if it is that of a hidden function.
pub(crate) fn hidden(name: &str) -> Option<&str> {
    name.strip_prefix(HIDDEN)
}

/// True for the name of a hidden function.
pub(crate) fn is_hidden(name: &ObjectName) -> bool {
    name.0.last().and_then(|part| part.as_ident()).is_some_and(|name| hidden(&name.value).is_some())
}

/// A call of the hidden function `name`.
pub(crate) fn call(function: &str, args: Vec<Expr>, span: Span) -> Expr {
    named(&format!("{HIDDEN}{function}"), args, span)
}

pub(crate) fn named(function: &str, args: Vec<Expr>, span: Span) -> Expr {
    // a quoted name keeps its case and all its characters
    let quote_style = hidden(function).map(|_| '"');
    function_call(Ident { value: function.to_owned(), quote_style, span }, args)
}

/// The value of an argument that has no name.
pub(crate) fn unnamed(argument: &FunctionArg) -> Option<&Expr> {
    match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => Some(value),
        _ => None,
    }
}

/// The expression `name(args)`.
pub(crate) fn function_call(name: Ident, args: Vec<Expr>) -> Expr {
    let args = args.into_iter().map(|arg| FunctionArg::Unnamed(FunctionArgExpr::Expr(arg))).collect();
    Expr::Function(Function {
        name: ObjectName::from(vec![name]),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(FunctionArgumentList { duplicate_treatment: None, args, clauses: Vec::new() }),
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    })
}

/// True if `expr` is a function call whose lower-case name satisfies `is_wanted`.
pub(crate) fn is_call(expr: &Expr, is_wanted: &dyn Fn(&str) -> bool) -> bool {
    matches!(expr, Expr::Function(call) if is_wanted(&call.name.to_string().to_lowercase()))
}

/// True if `expr` contains such a call.
pub(crate) fn has_call(expr: &Expr, is_wanted: &dyn Fn(&str) -> bool) -> bool {
    has_expr(expr, &|part| is_call(part, is_wanted))
}

pub(crate) fn cast(value: Expr, data_type: DataType) -> Expr {
    Expr::Cast { kind: CastKind::Cast, expr: Box::new(value), data_type, format: None }
}

pub(crate) fn string(text: String, span: Span) -> Expr {
    Expr::Value(Value::SingleQuotedString(text).with_span(span))
}
