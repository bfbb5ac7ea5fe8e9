//! The hint `BROADCAST(rates)`, which gives each worker a copy of the versioned table of a temporal join. Other joins ignore it.

use super::temporal::set_broadcast;
use crate::text::calls::unnamed;
use crate::text::option_hints::written_name;
use sqlparser::ast::{Expr, FunctionArg, Ident, Select, TableFactor, Value};

/// Marks the temporal joins in `select` whose right side one of `arguments` names. Must run after `mark_temporal_joins`.
pub(crate) fn apply(arguments: &[FunctionArg], select: &mut Select) {
    let hinted = Vec::from_iter(arguments.iter().filter_map(unnamed).filter_map(name_in));
    for join in select.from.iter_mut().flat_map(|table| &mut table.joins) {
        let (name, alias) = match &join.relation {
            TableFactor::Table { name, alias, .. } => (name.0.last().and_then(|part| part.as_ident()), alias),
            TableFactor::Derived { alias, .. } | TableFactor::TableFunction { alias, .. } => (None, alias),
            _ => continue,
        };
        let is_hinted =
            |name: &Ident| hinted.iter().any(|hinted| hinted.eq_ignore_ascii_case(written_name(&name.value)));
        if name.into_iter().chain(alias.as_ref().map(|alias| &alias.name)).any(is_hinted) {
            set_broadcast(join);
        }
    }
}

fn name_in(argument: &Expr) -> Option<&str> {
    match argument {
        Expr::Identifier(name) => Some(&name.value),
        Expr::CompoundIdentifier(parts) => Some(&parts.last()?.value),
        Expr::Value(value) if let Value::SingleQuotedString(name) = &value.value => Some(name),
        _ => None,
    }
}
