//! Aggregate functions.

use super::cast::array_of;
use super::scope::{Aggregate, Computed, Expr, Fold, Scope, undefined};
use super::{strings, unsupported};
use crate::error::Result;
use crate::types::Type;
use crate::value::Value;
use sqlparser::ast::{self, DuplicateTreatment, FunctionArgumentClause, FunctionArgumentList};

pub const NAMES: [&str; 8] = ["array_agg", "bool_and", "bool_or", "count", "max", "min", "string_agg", "sum"];

impl Scope<'_> {
    pub fn aggregate(&self, name: &str, list: &FunctionArgumentList, filter: Option<&ast::Expr>) -> Result<Expr> {
        // aggregates do not nest, and the columns in them need not be grouped
        let (computed, needed) = (self.computed.take(), self.columns_needed.get());
        let always = Expr::constant(Type::BOOL, true.into());
        let mut arguments = self.arguments(&list.args)?;
        let (data_type, fold) = signature(name, &arguments)?;
        arguments.resize(arguments.len().max(1), always.clone());
        let aggregate = Aggregate {
            arguments,
            filter: filter.map_or(Ok(always), |filter| self.typed(filter, Type::BOOL))?,
            order: match list.clauses.as_slice() {
                [] => Vec::new(),
                [FunctionArgumentClause::OrderBy(order)] => self.sort_keys(order)?,
                _ => return Err(unsupported("this clause of an aggregate")),
            },
            distinct: list.duplicate_treatment == Some(DuplicateTreatment::Distinct),
            takes_null: name == "array_agg",
            empty: (name == "count").then_some(0).into(),
            fold,
        };
        self.computed.replace(computed);
        self.columns_needed.set(needed);
        self.compute(data_type, Computed::Aggregate(aggregate))
    }
}

fn signature(name: &str, arguments: &[Expr]) -> Result<(Type, Fold)> {
    let types: Vec<_> = arguments.iter().map(|argument| argument.data_type.or_text()).collect();
    let extreme = |of: Type| if of.is_string() { Type::TEXT } else { of };
    Ok(match (name, types.as_slice()) {
        ("count", [] | [_]) => (Type::INT8, |values, _| Ok(values.len().into())),
        ("min", &[of]) | ("bool_and", &[of @ Type::BOOL]) => {
            (extreme(of), |values, _| Ok(values.into_iter().min().into()))
        }
        ("max", &[of]) | ("bool_or", &[of @ Type::BOOL]) => {
            (extreme(of), |values, _| Ok(values.into_iter().max().into()))
        }
        ("sum", [of]) if of.is_integer() => (Type::INT8, |values, _| {
            Value::integer(values.iter().map(Value::int).try_fold(0, i64::checked_add), Type::INT8)
        }),
        ("array_agg", &[of]) => (array_of(of)?, |values, _| Ok(values.into())),
        ("string_agg", [of, separator]) if of.is_string() && separator.is_string() => {
            (Type::TEXT, |values, separator| strings::join(&values, separator))
        }
        _ => return Err(undefined(name, arguments)),
    })
}
