//! Binds calls. The functions here take NULL, have types that depend on their arguments, or return sets.

use super::cast::element_of;
use super::scope::{Computed, Expr, Scope, undefined};
use super::{aggregate, check_size, functions, strings, unsupported};
use crate::error::{Result, SqlError, code};
use crate::syntax::QualifiedName;
use crate::types::Type;
use crate::value::{Value, text};
use highwater_pgtext::Zone;
use sqlparser::ast::{self, FunctionArg, FunctionArgExpr, FunctionArguments, WindowType};

impl Scope<'_> {
    pub fn call(&self, function: &ast::Function) -> Result<Expr> {
        let QualifiedName { name, position, .. } = QualifiedName::of(&function.name);
        self.named_call(&name, function).map_err(|error| error.at(position))
    }

    fn named_call(&self, name: &str, function: &ast::Function) -> Result<Expr> {
        let arguments = match (&function.args, &function.over) {
            (_, Some(WindowType::WindowSpec(window))) if name == "row_number" => {
                let (partition, order) = (self.exprs(&window.partition_by)?, self.sort_keys(&window.order_by)?);
                return self.compute(Type::INT8, Computed::RowNumber { partition, order });
            }
            (_, Some(_)) => return Err(unsupported(format!("window function {name}"))),
            (FunctionArguments::Subquery(query), _) if name == "array" => return self.collect(query),
            (FunctionArguments::List(list), _) if aggregate::NAMES.contains(&name) => {
                return self.aggregate(name, list, function.filter.as_deref());
            }
            (FunctionArguments::List(list), _) => self.arguments(&list.args)?,
            _ => Vec::new(),
        };
        match self.set(name, &arguments)? {
            Some(set) => self.compute(set.data_type, Computed::Set(set)),
            None => self.scalar(name, arguments),
        }
    }

    /// Binds arguments. The `*` of `count(*)` is none.
    pub fn arguments(&self, arguments: &[FunctionArg]) -> Result<Vec<Expr>> {
        let bind = |argument: &FunctionArg| match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(self.expr(expr)),
            FunctionArg::Unnamed(FunctionArgExpr::Wildcard) => None,
            _ => Some(Err(unsupported("this kind of argument"))),
        };
        arguments.iter().filter_map(bind).collect()
    }

    /// Binds a function that returns a set, if `name` is one. The expression has the type of the set's values, and gives an array of them.
    pub fn set(&self, name: &str, arguments: &[Expr]) -> Result<Option<Expr>> {
        Ok(Some(match (name, arguments) {
            ("unnest", [array]) => array.clone().map(element_of(array.data_type)?, |array| array),
            ("generate_subscripts", [array, dimension]) => {
                let arguments = vec![array.clone(), self.coerce(dimension.clone(), Type::INT4)?];
                Expr::strict(Type::INT4, arguments, |_, values| {
                    Ok((1..=functions::dimension(values).unwrap_or(0)).collect())
                })
            }
            ("_pg_expandarray", [array]) if array.data_type.element().is_some_and(Type::is_integer) => {
                array.clone().map(Type::RECORD, |array| {
                    array
                        .elements()
                        .iter()
                        .zip(1..)
                        .map(|(element, number)| vec![element.clone(), Value::Int(number)])
                        .collect()
                })
            }
            // no table is a partition
            ("pg_partition_ancestors", [table]) => {
                self.coerce(table.clone(), Type::REGCLASS)?.map(Type::REGCLASS, |_| Vec::new().into())
            }
            ("generate_series", [_, _] | [_, _, _]) => match self.unify(arguments.to_vec())? {
                (data_type, bounds) if data_type.is_integer() => {
                    Expr::strict(data_type, bounds, |_, bounds| series(bounds))
                }
                _ => return Ok(None),
            },
            _ => return Ok(None),
        }))
    }

    pub fn scalar(&self, name: &str, arguments: Vec<Expr>) -> Result<Expr> {
        let types: Vec<_> = arguments.iter().map(|argument| argument.data_type).collect();
        let apply = |(data_type, arguments): (Type, Vec<Expr>), body: fn(&[Value]) -> Result<Value>| {
            Expr::new(data_type, move |frame| body(&frame.values(&arguments)?))
        };
        let texts = || (Type::TEXT, arguments.iter().cloned().map(output_text).collect());
        Ok(match (name, arguments.as_slice()) {
            ("coalesce", [_, ..]) => {
                let (data_type, arguments) = self.unify(arguments)?;
                Expr::new(data_type, move |frame| {
                    arguments
                        .iter()
                        .map(|argument| argument.value(frame))
                        .find(|value| *value != Ok(Value::Null))
                        .unwrap_or(Ok(Value::Null))
                })
            }
            ("nullif", [_, _]) => {
                apply(self.unify(arguments)?, |pair| Ok((pair[0] != pair[1]).then(|| pair[0].clone()).into()))
            }
            ("least", [_, ..]) => apply(self.unify(arguments)?, |values| Ok(values.iter().min().cloned().into())),
            ("greatest", [_, ..]) => apply(self.unify(arguments)?, |values| {
                Ok(values.iter().filter(|value| !value.is_null()).max().cloned().into())
            }),
            ("concat", _) => apply(texts(), |values| strings::join(values, "")),
            ("concat_ws", [_, _, ..]) => apply(texts(), |values| match values[0].is_null() {
                true => Ok(Value::Null),
                false => strings::join(&values[1..], values[0].text()),
            }),
            ("format", _) => apply(texts(), strings::format),
            ("format_type", [id, modifier]) => apply(
                (Type::TEXT, vec![self.coerce(id.clone(), Type::OID)?, self.coerce(modifier.clone(), Type::INT4)?]),
                format_type,
            ),
            ("current_date", []) => self.cast(self.scalar("now", arguments)?, Type::DATE),
            ("pg_typeof", [_]) => Expr::constant(Type::REGTYPE, self.context.catalog.alias(types[0].0, Type::REGTYPE)?),
            ("json_build_object", _) if types.len().is_multiple_of(2) && types.iter().copied().all(has_simple_json) => {
                Expr::new(Type::JSON, move |frame| Ok(json_object(&frame.values(&arguments)?, &types)))
            }
            _ => self.fixed(name, &arguments).ok_or_else(|| undefined(name, &arguments))?,
        })
    }

    /// Binds one of [`functions`], if one has this name and takes these arguments.
    fn fixed(&self, name: &str, arguments: &[Expr]) -> Option<Expr> {
        let function = functions::find(name)
            .filter(|found| (found.required..=found.parameters.len()).contains(&arguments.len()))?;
        let pass = |(argument, parameter): (Expr, &Type)| match *parameter {
            Type::UNKNOWN => Some(argument),
            Type::TEXT_ARRAY if argument.data_type.element().is_some() => Some(self.cast(argument, Type::TEXT_ARRAY)),
            parameter => self.coerce(argument, parameter).ok(),
        };
        let arguments = arguments.iter().cloned().zip(function.parameters).map(pass).collect::<Option<_>>()?;
        Some(Expr::strict(function.result, arguments, function.body))
    }
}

/// `expr` in the text format, which for a boolean is not its cast to `text`.
fn output_text(expr: Expr) -> Expr {
    let data_type = expr.data_type;
    Expr::strict(Type::TEXT, vec![expr], move |context, values| {
        Ok(text::format(&values[0], data_type, context.zone()).into())
    })
}

fn format_type(arguments: &[Value]) -> Result<Value> {
    Ok((!arguments[0].is_null()).then(|| Type(arguments[0].int() as u32).format(arguments[1].int() as i32)).into())
}

/// `generate_series(first, last [, step])`
fn series(bounds: &[Value]) -> Result<Value> {
    let [first, last, step] = [0, 1, 2].map(|index| i128::from(bounds.get(index).map_or(1, Value::int)));
    let count = (last - first + step)
        .checked_div(step)
        .ok_or_else(|| SqlError::new(code::INVALID_PARAMETER_VALUE, "step size cannot equal zero"))?;
    check_size(count.clamp(0, u32::MAX.into()) as usize * size_of::<Value>())?;
    Ok((0..count).map(|index| (first + index * step) as i64).collect())
}

/// True for the types that [`json_object`] supports. A query with others runs in the pipeline.
fn has_simple_json(data_type: Type) -> bool {
    !matches!(data_type.category(), 'A' | 'D') && !matches!(data_type, Type::FLOAT4 | Type::FLOAT8 | Type::JSONB)
}

fn json_object(values: &[Value], types: &[Type]) -> Value {
    let string =
        |index: usize| serde_json::Value::from(text::format(&values[index], types[index], Zone::UTC)).to_string();
    let json = |index: usize| match (&values[index], types[index]) {
        (Value::Null, _) => "null".to_owned(),
        (Value::Bool(value), _) => value.to_string(),
        (value, bare) if bare.is_integer() || [Type::NUMERIC, Type::JSON].contains(&bare) => {
            text::format(value, bare, Zone::UTC)
        }
        _ => string(index),
    };
    let members: Vec<_> =
        (0..values.len()).step_by(2).map(|key| format!("{} : {}", string(key), json(key + 1))).collect();
    format!("{{{}}}", members.join(", ")).into()
}
