//! Binds expressions.

use super::cast::{array_of, convert, element_of};
use super::scope::{Expr, Relation, Scope};
use super::{strings, unsupported};
use crate::error::{Result, SqlError, code};
use crate::syntax::{normal, parameter_index, trim_function};
use crate::types::Type;
use crate::value::{Value, text};
use highwater_pgtext::collations;
use sqlparser::ast::CharacterLength::IntegerLength;
use sqlparser::ast::{self, AccessExpr, CaseWhen, Expr as Syntax, Ident, Subscript, UnaryOperator, ValueWithSpan};

impl Scope<'_> {
    pub fn expr(&self, expr: &Syntax) -> Result<Expr> {
        self.context.nested(|| self.cached_if_constant(|| self.value_expr(expr)))
    }

    pub fn exprs<'e>(&self, exprs: impl IntoIterator<Item = &'e Syntax>) -> Result<Vec<Expr>> {
        exprs.into_iter().map(|expr| self.expr(expr)).collect()
    }

    pub fn typed(&self, expr: &Syntax, data_type: Type) -> Result<Expr> {
        self.coerce(self.expr(expr)?, data_type)
    }

    fn value_expr(&self, expr: &Syntax) -> Result<Expr> {
        match expr {
            Syntax::Identifier(name) if ["current_schema", "current_role"].contains(&normal(name).as_str()) => {
                self.scalar(&normal(name), Vec::new())
            }
            Syntax::Identifier(name) => self.column(std::slice::from_ref(name)),
            Syntax::CompoundIdentifier(parts) => self.column(parts),
            Syntax::CompoundFieldAccess { root, access_chain } => self.access(root, access_chain),
            Syntax::Value(value) => self.literal(value),
            Syntax::Nested(expr) => self.expr(expr),
            Syntax::Collate { collation, .. } => {
                Err(unsupported(format!("collation {collation}")).hint(collations::ADVICE))
            }
            Syntax::Cast { expr, data_type: ast::DataType::Varchar(Some(IntegerLength { length, .. })), .. } => {
                let length = *length as usize;
                Ok(Expr::strict(Type::VARCHAR, vec![self.cast(self.expr(expr)?, Type::VARCHAR)], move |_, values| {
                    Ok(values[0].text().chars().take(length).collect::<String>().into())
                }))
            }
            Syntax::Cast { expr, data_type, .. } => Ok(self.cast(self.expr(expr)?, type_of(data_type)?)),
            Syntax::TypedString(typed) => Ok(self.cast(self.literal(&typed.value)?, type_of(&typed.data_type)?)),
            Syntax::UnaryOp { op: op @ (UnaryOperator::Minus | UnaryOperator::Plus), expr } => {
                self.binary(Expr::constant(Type::INT2, 0.into()), &op.to_string(), self.expr(expr)?)
            }
            Syntax::BinaryOp { left, op, right } => self.binary(self.expr(left)?, &symbol(op), self.expr(right)?),
            Syntax::Case { operand, conditions, else_result, .. } => {
                self.case(operand.as_deref(), conditions, else_result.as_deref())
            }
            Syntax::Array(array) => self.array(self.exprs(&array.elem)?),
            Syntax::Function(function) => self.call(function),
            Syntax::Position { expr, r#in } => self.scalar("strpos", self.exprs([&**r#in, expr])?),
            Syntax::Substring { expr, substring_from: Some(from), substring_for, .. } => {
                self.scalar("substr", self.exprs([&**expr, from].into_iter().chain(substring_for.as_deref()))?)
            }
            Syntax::Trim { expr, trim_where, trim_what, trim_characters } => {
                let characters = trim_what.as_deref().into_iter().chain(trim_characters.iter().flatten());
                self.scalar(trim_function(trim_where), self.exprs([&**expr].into_iter().chain(characters))?)
            }
            Syntax::Subquery(query) => {
                let (data_type, relation) = self.single_column(query)?;
                Ok(relation.reduced(data_type, |rows| match rows {
                    [] => Ok(Value::Null),
                    [row] => Ok(row[0].clone()),
                    _ => {
                        Err(SqlError::new(code::CARDINALITY_VIOLATION, "a scalar subquery returned more than one row"))
                    }
                }))
            }
            _ => self.predicate(expr),
        }
    }

    fn predicate(&self, whole: &Syntax) -> Result<Expr> {
        let is = |expr: Expr, wanted: Value| expr.map(Type::BOOL, move |value| (value == wanted).into());
        let boolean = |expr| self.typed(expr, Type::BOOL);
        let (test, negated) = match whole {
            Syntax::UnaryOp { op: UnaryOperator::Not, expr } => (boolean(expr)?, true),
            Syntax::IsNull(expr) => (is(self.expr(expr)?, Value::Null), false),
            Syntax::IsNotNull(expr) => (is(self.expr(expr)?, Value::Null), true),
            Syntax::IsTrue(expr) => (is(boolean(expr)?, true.into()), false),
            Syntax::IsNotTrue(expr) => (is(boolean(expr)?, true.into()), true),
            Syntax::IsFalse(expr) => (is(boolean(expr)?, false.into()), false),
            Syntax::IsNotFalse(expr) => (is(boolean(expr)?, false.into()), true),
            Syntax::IsDistinctFrom(left, right) | Syntax::IsNotDistinctFrom(left, right) => {
                let (_, sides) = self.unify(self.exprs([&**left, right])?)?;
                let same =
                    Expr::new(Type::BOOL, move |frame| frame.values(&sides).map(|sides| (sides[0] == sides[1]).into()));
                (same, matches!(whole, Syntax::IsDistinctFrom(..)))
            }
            Syntax::Between { expr, negated, low, high } => {
                let value = self.expr(expr)?;
                let above = self.binary(value.clone(), ">=", self.expr(low)?)?;
                (self.binary(above, "AND", self.binary(value, "<=", self.expr(high)?)?)?, *negated)
            }
            Syntax::InList { expr, list, negated } => {
                let (_, mut all) = self.unify(self.exprs([&**expr].into_iter().chain(list))?)?;
                (self.quantified(all.remove(0), "=", self.array(all)?, true)?, *negated)
            }
            Syntax::InSubquery { expr, subquery, negated } => {
                (self.quantified(self.expr(expr)?, "=", self.collect(subquery)?, true)?, *negated)
            }
            Syntax::AnyOp { left, compare_op, right, .. } | Syntax::AllOp { left, compare_op, right } => {
                let array =
                    if let Syntax::Subquery(query) = &**right { self.collect(query)? } else { self.expr(right)? };
                (
                    self.quantified(
                        self.expr(left)?,
                        &symbol(compare_op),
                        array,
                        matches!(whole, Syntax::AnyOp { .. }),
                    )?,
                    false,
                )
            }
            Syntax::Exists { subquery, negated } => {
                (self.query(subquery)?.reduced(Type::BOOL, |rows| Ok(rows.is_empty().into())), !negated)
            }
            Syntax::Like { negated, any: false, expr, pattern, escape_char }
            | Syntax::ILike { negated, any: false, expr, pattern, escape_char } => {
                (self.like(expr, pattern, escape_char.as_deref(), matches!(whole, Syntax::ILike { .. }))?, *negated)
            }
            _ => return Err(unsupported("this kind of expression")),
        };
        Ok(test.negated_if(negated))
    }

    fn like(&self, text: &Syntax, pattern: &Syntax, escape: Option<&Syntax>, ignore_case: bool) -> Result<Expr> {
        let escape = match escape {
            None => Some('\\'),
            Some(Syntax::Value(ValueWithSpan { value: ast::Value::SingleQuotedString(escape), .. })) => {
                escape.chars().next()
            }
            Some(_) => return Err(unsupported("ESCAPE without a literal")),
        };
        let sides = vec![self.typed(text, Type::TEXT)?, self.typed(pattern, Type::TEXT)?];
        Ok(Expr::strict(Type::BOOL, sides, move |context, sides| {
            strings::is_match(context, sides[0].text(), &strings::like_to_regex(sides[1].text(), escape), ignore_case)
                .map(Value::from)
        }))
    }

    fn column(&self, parts: &[Ident]) -> Result<Expr> {
        let column = self.resolve(parts).map(|(levels, index, data_type)| Expr::column(data_type, levels, index));
        column.or_else(|error| self.table_oid(parts).ok_or(error))
    }

    fn literal(&self, literal: &ValueWithSpan) -> Result<Expr> {
        Ok(match &literal.value {
            ast::Value::Null => Expr::constant(Type::UNKNOWN, Value::Null),
            ast::Value::Boolean(value) => Expr::constant(Type::BOOL, (*value).into()),
            ast::Value::SingleQuotedString(text) => {
                self.context.reserve_memory(text.len())?;
                Expr::constant(Type::UNKNOWN, text.as_str().into())
            }
            ast::Value::Number(digits, _) => {
                let read = |data_type| {
                    text::parse(digits, data_type, self.context.zone()).map(|value| Expr::constant(data_type, value))
                };
                read(Type::INT4).or_else(|_| read(Type::INT8)).or_else(|_| read(Type::NUMERIC))?
            }
            ast::Value::Placeholder(name) => self.parameter(name).ok_or_else(|| {
                SqlError::new(code::UNDEFINED_PARAMETER, format!("there is no parameter {name}"))
                    .at(literal.span.start.column)
            })?,
            _ => return Err(unsupported("this kind of literal").at(literal.span.start.column)),
        })
    }

    fn parameter(&self, name: &str) -> Option<Expr> {
        let index = parameter_index(name)?;
        let data_type = *self.context.parameter_types.borrow().get(index)?;
        // the conversion looks up the name in a `regclass`
        let mut expr = Expr::new(data_type, move |frame| {
            convert(frame.context, frame.context.parameters.get(index).cloned().into(), data_type, data_type)
        });
        expr.parameter = Some(index);
        Some(expr)
    }

    /// Binds subscripts and fields. The parser gives the parts of a qualified column as fields, too.
    fn access(&self, root: &Syntax, mut chain: &[AccessExpr]) -> Result<Expr> {
        let root = match root {
            Syntax::Identifier(first) => {
                let mut parts = vec![first.clone()];
                while let [AccessExpr::Dot(Syntax::Identifier(part)), rest @ ..] = chain {
                    parts.push(part.clone());
                    chain = rest;
                }
                self.column(&parts)?
            }
            _ => self.expr(root)?,
        };
        let (data_type, index) = match chain {
            [AccessExpr::Subscript(Subscript::Index { index })] => {
                (element_of(root.data_type)?, self.typed(index, Type::INT4)?)
            }
            // the only records are those of `_pg_expandarray`
            [AccessExpr::Dot(Syntax::Identifier(field))]
                if root.data_type == Type::RECORD && ["x", "n"].contains(&normal(field).as_str()) =>
            {
                (Type::INT4, Expr::constant(Type::INT4, Value::Int(if normal(field) == "x" { 1 } else { 2 })))
            }
            _ => return Err(unsupported("this subscript or field")),
        };
        Ok(Expr::strict(data_type, vec![root, index], |_, values| {
            Ok(usize::try_from(values[1].int() - 1)
                .ok()
                .and_then(|index| values[0].elements().get(index))
                .cloned()
                .into())
        }))
    }

    fn case(&self, operand: Option<&Syntax>, branches: &[CaseWhen], otherwise: Option<&Syntax>) -> Result<Expr> {
        let operand = operand.map(|operand| self.expr(operand)).transpose()?;
        let condition = |branch: &CaseWhen| match &operand {
            Some(operand) => self.binary(operand.clone(), "=", self.expr(&branch.condition)?),
            None => self.typed(&branch.condition, Type::BOOL),
        };
        let conditions = branches.iter().map(condition).collect::<Result<Vec<_>>>()?;
        let (data_type, results) =
            self.unify(self.exprs(branches.iter().map(|branch| &branch.result).chain(otherwise))?)?;
        Ok(Expr::new(data_type, move |frame| {
            for (condition, result) in conditions.iter().zip(&results) {
                if condition.value(frame)?.is_true() {
                    return result.value(frame);
                }
            }
            results.get(conditions.len()).map_or(Ok(Value::Null), |otherwise| otherwise.value(frame))
        }))
    }

    pub fn array(&self, elements: Vec<Expr>) -> Result<Expr> {
        let (data_type, elements) = self.unify(elements)?;
        Ok(Expr::new(array_of(data_type)?, move |frame| frame.values(&elements).map(Value::from)))
    }

    /// Binds `ARRAY(query)`.
    pub fn collect(&self, query: &ast::Query) -> Result<Expr> {
        self.cached_if_constant(|| {
            let (data_type, relation) = self.single_column(query)?;
            Ok(relation.reduced(array_of(data_type)?, |rows| Ok(rows.iter().map(|row| row[0].clone()).collect())))
        })
    }

    fn single_column(&self, query: &ast::Query) -> Result<(Type, Relation)> {
        let relation = self.query(query)?.resolved();
        match relation.columns.as_slice() {
            [column] => Ok((column.data_type, relation)),
            _ => Err(SqlError::new(code::SYNTAX_ERROR, "subquery must return only one column")),
        }
    }
}

fn type_of(data_type: &ast::DataType) -> Result<Type> {
    let name = data_type.to_string();
    Type::named(&name).ok_or_else(|| unsupported(format!("type {name}")))
}

fn symbol(operator: &ast::BinaryOperator) -> String {
    match operator {
        ast::BinaryOperator::PGCustomBinaryOperator(parts) => parts.last().cloned().unwrap_or_default(),
        other => other.to_string(),
    }
}
