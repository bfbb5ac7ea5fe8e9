//! Conversions between types, explicit and implicit.

use super::scope::{Expr, Scope};
use super::{Context, unsupported};
use crate::error::{Result, SqlError, code};
use crate::types::Type;
use crate::value::{Value, text};
use highwater_pgtext::datetime::DAY;

/// Of two types of one category, the later one here takes the values of both.
const WIDENING: [Type; 13] = [
    Type::INT2,
    Type::INT4,
    Type::OID,
    Type::INT8,
    Type::NUMERIC,
    Type::FLOAT4,
    Type::FLOAT8,
    Type::VARCHAR,
    Type::TEXT,
    Type::NAME,
    Type::DATE,
    Type::TIMESTAMP,
    Type::TIMESTAMPTZ,
];

/// The type in which values of `a` and `b` are compared or combined.
pub fn common_type(a: Type, b: Type) -> Result<Type> {
    let width = |of: Type| WIDENING.iter().position(|known| *known == of);
    match (a.element(), b.element()) {
        _ if a == b || b == Type::UNKNOWN => Ok(a),
        _ if a == Type::UNKNOWN => Ok(b),
        (Some(a), Some(b)) => array_of(common_type(a, b)?),
        _ if a.category() == b.category() || (a.is_string() && b.is_string()) => {
            Ok(if width(b) > width(a) { b } else { a })
        }
        _ => {
            Err(SqlError::new(code::DATATYPE_MISMATCH, format!("types {a} and {b} cannot be matched"))
                .hint("add a cast"))
        }
    }
}

pub fn array_of(element: Type) -> Result<Type> {
    element.or_text().array().ok_or_else(|| unsupported(format!("an array of {element}")))
}

pub fn element_of(array: Type) -> Result<Type> {
    array.element().ok_or_else(|| SqlError::new(code::DATATYPE_MISMATCH, format!("expected an array, found {array}")))
}

impl Scope<'_> {
    /// Converts `expr` to `target`. A parameter without a type gets that one.
    pub fn cast(&self, expr: Expr, target: Type) -> Expr {
        let source = expr.data_type;
        if let (Some(index), Type::UNKNOWN) = (expr.parameter, source) {
            self.context.parameter_types.borrow_mut()[index] = target;
        }
        if source == target {
            return expr;
        }
        Expr::new(target, move |frame| convert(frame.context, expr.value(frame)?, source, target))
    }

    /// Converts `expr` to `target`, if that needs no explicit cast.
    pub fn coerce(&self, expr: Expr, target: Type) -> Result<Expr> {
        common_type(target, expr.data_type).map(|_| self.cast(expr, target))
    }

    /// Converts `exprs` to their common type.
    pub fn unify(&self, exprs: Vec<Expr>) -> Result<(Type, Vec<Expr>)> {
        let common = exprs.iter().map(|expr| expr.data_type).try_fold(Type::UNKNOWN, common_type)?.or_text();
        Ok((common, exprs.into_iter().map(|expr| self.cast(expr, common)).collect()))
    }
}

pub fn convert(context: &Context, value: Value, source: Type, target: Type) -> Result<Value> {
    let is_whole = target.is_integer() || target == Type::OID;
    let zone = context.zone();
    match &value {
        Value::Text(name) if target.is_oid_alias() => {
            context.catalog.look_up(name, target)?.ok_or_else(|| match target {
                Type::REGCLASS => SqlError::new(code::UNDEFINED_TABLE, format!("relation \"{name}\" does not exist")),
                _ => SqlError::new(code::UNDEFINED_OBJECT, format!("\"{name}\" does not exist as a {target}")),
            })
        }
        Value::Int(_) | Value::Alias(..) if target.is_oid_alias() => context.catalog.alias(value.int() as u32, target),
        Value::Array(elements) if target.element().is_some() => {
            let (source, target) = (element_of(source)?, element_of(target)?);
            let element = |element: &Value| {
                (context.check_interrupts)().and_then(|()| convert(context, element.clone(), source, target))
            };
            elements.iter().map(element).collect()
        }
        _ if value.is_null() || source == target => Ok(value),
        Value::Text(_) if target.is_string() => Ok(value),
        Value::Bool(value) if target.is_string() => Ok(value.to_string().into()),
        Value::Int(number) if target == Type::BOOL => Ok((*number != 0).into()),
        Value::Int(_) | Value::Alias(..) | Value::Bool(_) if is_whole && source.category() != 'D' => {
            Value::integer(Some(value.int()), target)
        }
        Value::Int(time) if target == Type::TIME && matches!(source, Type::TIMESTAMP | Type::TIMESTAMPTZ) => {
            let local = if source == Type::TIMESTAMP { *time } else { zone.local_time(*time) };
            Ok(local.rem_euclid(DAY).into())
        }
        Value::Float(number) if is_whole => text::parse(&number.round_ties_even().to_string(), target, zone),
        Value::Numeric(digits) if is_whole && digits.contains('.') => {
            text::parse(&value.float().round().to_string(), target, zone)
        }
        _ => convert(context, text::parse(&text::format(&value, source, zone), target, zone)?, target, target),
    }
}
