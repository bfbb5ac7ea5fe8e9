//! Binary operators, also with ANY and ALL.

use super::cast::{array_of, common_type, element_of};
use super::scope::{Expr, Scope};
use super::{Context, strings, unsupported};
use crate::error::{Result, SqlError, code};
use crate::types::Type;
use crate::value::Value;
use std::cmp::Ordering;

/// A comparison of two values of one type, of which none is NULL.
type Comparison = Box<dyn Fn(&Context, &Value, &Value) -> Result<bool>>;

impl Scope<'_> {
    pub fn binary(&self, left: Expr, symbol: &str, right: Expr) -> Result<Expr> {
        if let "AND" | "OR" = symbol {
            let (sides, any) = ([self.coerce(left, Type::BOOL)?, self.coerce(right, Type::BOOL)?], symbol == "OR");
            return Ok(Expr::new(Type::BOOL, move |frame| combine(any, sides.iter().map(|side| side.value(frame)))));
        }
        if symbol == "||" {
            return self.concatenation([left, right]);
        }
        let (data_type, sides) = self.unify(vec![left, right])?;
        if let Some(compare) = comparison(symbol, data_type) {
            return Ok(Expr::strict(Type::BOOL, sides, move |context, sides| {
                compare(context, &sides[0], &sides[1]).map(Value::from)
            }));
        }
        let operate =
            arithmetic(symbol).filter(|_| data_type.is_integer()).ok_or_else(|| no_operator(symbol, data_type))?;
        Ok(Expr::strict(data_type, sides, move |_, sides| match operate(sides[0].int(), sides[1].int()) {
            None if sides[1].int() == 0 => Err(SqlError::new(code::DIVISION_BY_ZERO, "division by zero")),
            result => Value::integer(result, data_type),
        }))
    }

    /// Binds `left symbol ANY(array)`, or ALL if `any` is false.
    pub fn quantified(&self, left: Expr, symbol: &str, array: Expr, any: bool) -> Result<Expr> {
        let element = if array.data_type == Type::UNKNOWN { Type::UNKNOWN } else { element_of(array.data_type)? };
        let common = common_type(left.data_type, element)?.or_text();
        let compare = comparison(symbol, common).ok_or_else(|| no_operator(symbol, common))?;
        let (left, array) = (self.cast(left, common), self.cast(array, array_of(common)?));
        Ok(Expr::new(Type::BOOL, move |frame| {
            let (left, Value::Array(elements)) = (left.value(frame)?, array.value(frame)?) else {
                return Ok(Value::Null);
            };
            let test = |element: &Value| match left.is_null() || element.is_null() {
                true => Ok(Value::Null),
                false => compare(frame.context, &left, element).map(Value::from),
            };
            combine(any, elements.iter().map(test))
        }))
    }

    fn concatenation(&self, sides: [Expr; 2]) -> Result<Expr> {
        if sides.iter().any(|side| matches!(side.data_type, Type::BYTEA | Type::JSONB)) {
            return Err(unsupported("operator || for this type"));
        }
        if sides.iter().all(|side| side.data_type.element().is_none()) {
            let sides = sides.map(|side| self.cast(side, Type::TEXT)).into();
            return Ok(Expr::strict(Type::TEXT, sides, |_, sides| {
                Ok(sides.iter().map(Value::text).collect::<String>().into())
            }));
        }
        let as_array =
            |side: Expr| if matches!(side.data_type.category(), 'A' | 'X') { Ok(side) } else { self.array(vec![side]) };
        let (data_type, sides) = self.unify(sides.into_iter().map(as_array).collect::<Result<_>>()?)?;
        Ok(Expr::new(data_type, move |frame| match frame.values(&sides)? {
            sides if sides.iter().all(Value::is_null) => Ok(Value::Null),
            sides => Ok(sides.iter().flat_map(Value::elements).cloned().collect()),
        }))
    }
}

fn no_operator(symbol: &str, data_type: Type) -> SqlError {
    unsupported(format!("operator {symbol} for {data_type}"))
}

/// OR of `values` in three-valued logic, or AND if `any` is false. Stops at the value that decides.
fn combine(any: bool, values: impl Iterator<Item = Result<Value>>) -> Result<Value> {
    let mut result = Value::Bool(!any);
    for value in values {
        match value? {
            Value::Null => result = Value::Null,
            value if value.is_true() == any => return Ok(value),
            _ => {}
        }
    }
    Ok(result)
}

fn comparison(symbol: &str, data_type: Type) -> Option<Comparison> {
    let holds = match symbol {
        "=" => Ordering::is_eq,
        "<>" => Ordering::is_ne,
        "<" => Ordering::is_lt,
        "<=" => Ordering::is_le,
        ">" => Ordering::is_gt,
        ">=" => Ordering::is_ge,
        _ => return pattern_match(symbol).filter(|_| data_type.is_string()),
    };
    Some(Box::new(move |_, left, right| Ok(holds(left.cmp(right)))))
}

/// `~` matches a regular expression and `~~` a pattern of LIKE; `!` negates them, and `*` ignores case.
fn pattern_match(symbol: &str) -> Option<Comparison> {
    let (negated, ignore_case) = (symbol.starts_with('!'), symbol.ends_with('*'));
    let to_regex: fn(&str) -> String = match symbol.trim_matches(['!', '*']) {
        "~" => str::to_owned,
        "~~" => |pattern| strings::like_to_regex(pattern, Some('\\')),
        _ => return None,
    };
    Some(Box::new(move |context, text, pattern| {
        Ok(strings::is_match(context, text.text(), &to_regex(pattern.text()), ignore_case)? != negated)
    }))
}

fn arithmetic(symbol: &str) -> Option<fn(i64, i64) -> Option<i64>> {
    Some(match symbol {
        "+" => i64::checked_add,
        "-" => i64::checked_sub,
        "*" => i64::checked_mul,
        "/" => i64::checked_div,
        "%" => i64::checked_rem,
        "&" => |left, right| Some(left & right),
        "|" => |left, right| Some(left | right),
        "<<" => |left, right| left.checked_shl(right.try_into().ok()?),
        ">>" => |left, right| left.checked_shr(right.try_into().ok()?),
        _ => return None,
    })
}
