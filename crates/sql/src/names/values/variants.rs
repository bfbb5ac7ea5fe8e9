//! VARIANT while names are resolved: its operators and paths, and its coercion to the type of the values beside it.
//!
//! DataFusion asks its planners only about operators and subscripts. So `syntax_passes/variants.rs` puts calls and other expressions under
//! a hidden operator, whose planner sees them with their types.

use super::postgres::{is_dotted, string_of};
use crate::text::calls::hidden;
use crate::text::dialect::normal;
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, DFSchema, Result, ScalarValue, TableReference, plan_err};
use datafusion_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr, RawFieldAccessExpr};
use datafusion_expr::type_coercion::functions::fields_with_udf;
use datafusion_expr::{Expr, ExprSchemable, GetFieldAccess, cast, lit, try_cast};
use datafusion_functions::core::expr_fn::get_field;
use highwater_core::batch::variant::{has_variant, is_variant, replace_variant_types, variant_type};
use highwater_functions::Rowwise;
use highwater_functions::json::casts::{as_json, as_text, convert_variants};
use highwater_functions::json::constructors::cast_to_jsonb;
use highwater_functions::json::parts::array_elements;
use highwater_functions::json::variant::{SUBSCRIPT, subscript};
use highwater_functions::json::{edits, operators};
use highwater_plan::expr::tree::Tree;
use sqlparser::ast::{self, BinaryOperator, Ident};
use std::mem::take;

/// The hidden operator that coerces the variants among the operands of its left side.
pub(crate) const COERCE: &str = "variant operands";
/// The hidden operator for the argument of `unnest`.
pub(crate) const ELEMENTS: &str = "variant elements";
/// The hidden operator for a path. Its right side has the names as they are written, with NUL between them.
pub(crate) const SPELLED: &str = "variant keys";

/// The functions that take JSON as a text.
const JSON_READERS: [&str; 8] =
    ["is_json", "json_exists", "json_extract", "json_length", "json_query", "json_type", "json_unquote", "json_value"];

/// Plans the operators and paths of JSON values.
#[derive(Debug)]
pub(crate) struct VariantOperators {
    /// True for the PostgreSQL port, where positions count from 0 and results have the text of `jsonb`.
    pub is_port: bool,
    /// True if a subscript that PostgreSQL would count from 0 must not count from 1.
    pub has_postgres_values: bool,
}

impl ExprPlanner for VariantOperators {
    fn plan_binary_op(&self, mut raw: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        use BinaryOperator::{And, ArrowAt, AtArrow, Custom, Eq, Gt, GtEq, Lt, LtEq, NotEq, Or};
        let is_document = |side: &Expr| matches!(side.get_type(schema), Ok(DataType::Struct(_) | DataType::Map(..)));
        match &raw.op {
            And | Or => {}
            Custom(name) => match hidden(name) {
                Some(COERCE) => return coerce_operands(raw.left, schema).map(PlannerResult::Planned),
                Some(ELEMENTS) => return Ok(PlannerResult::Planned(as_array(raw.left, schema))),
                Some(SPELLED) => {
                    respell_keys(&mut raw.left, &mut string_of(&raw.right).unwrap_or_default().rsplit('\0'));
                    return Ok(PlannerResult::Planned(raw.left));
                }
                _ => {}
            },
            Eq | NotEq | Gt | GtEq | Lt | LtEq => coerce_compared(vec![&mut raw.left, &mut raw.right], schema),
            // arrays have these two as well
            AtArrow | ArrowAt if !is_document(&raw.left) && !is_document(&raw.right) => {}
            ArrowAt => {
                return self.plan_binary_op(RawBinaryExpr { left: raw.right, op: AtArrow, right: raw.left }, schema);
            }
            op if let Some(function) = operators::operator(&op.to_string()) => {
                return Ok(PlannerResult::Planned(function.call(vec![raw.left, raw.right])));
            }
            _ => return self.plan_edit(raw, schema),
        }
        Ok(PlannerResult::Original(raw))
    }

    fn plan_field_access(
        &self,
        mut access: RawFieldAccessExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawFieldAccessExpr>> {
        let is_of_variant = gives_variant(&access.expr, schema);
        // a name after a dot, which `paths::field_name` has not folded
        if let GetFieldAccess::NamedStructField { name: ScalarValue::Utf8(Some(name)) } = &mut access.field_access
            && let Some(spelled) = hidden(name)
        {
            *name = if is_of_variant { spelled.to_owned() } else { normal(&Ident::new(spelled)) };
        }
        if !is_of_variant {
            return Ok(PlannerResult::Original(access));
        }
        let key = match access.field_access {
            GetFieldAccess::NamedStructField { name } => lit(name),
            GetFieldAccess::ListIndex { key }
                if self.has_postgres_values
                    && !self.is_port
                    && !is_dotted(&access.expr)
                    && key.get_type(schema).is_ok_and(|key| key.is_integer()) =>
            {
                return match operators::operator("->").filter(|_| *key == lit(0_i64)) {
                    Some(function) => Ok(PlannerResult::Planned(function.call(vec![access.expr, *key]))),
                    None => plan_err!(
                        "this subscript of a VARIANT counts from 0 in PostgreSQL, and from 1 in Flink\n\
                         write v -> 0 for the first element, v -> 1 for the second, and so on"
                    ),
                };
            }
            GetFieldAccess::ListIndex { key } if *key == lit(0_i64) && !self.is_port => {
                return plan_err!(
                    "a subscript counts from 1, so [0] is always NULL\nthe first element is v[1], or v -> 0"
                );
            }
            GetFieldAccess::ListIndex { key } => *key,
            GetFieldAccess::ListRange { .. } => {
                return plan_err!("a VARIANT has no slices\ncast it to ARRAY<VARIANT> first");
            }
        };
        Ok(PlannerResult::Planned(match operators::operator("->").filter(|_| self.is_port) {
            Some(function) => function.call(vec![access.expr, key]),
            None => subscript(access.expr, key),
        }))
    }

    fn plan_compound_identifier(
        &self,
        field: &Field,
        qualifier: Option<&TableReference>,
        names: &[String],
    ) -> Result<PlannerResult<Vec<Expr>>> {
        let mut value = Expr::Column(Column::new(qualifier.cloned(), field.name()));
        let mut data_type = field.data_type();
        for (index, name) in names.iter().enumerate() {
            if is_variant(data_type) {
                let part = names[index..].iter().fold(value, |value, key| subscript(value, lit(key)));
                return Ok(PlannerResult::Planned(part.alias(&names[names.len() - 1])));
            }
            let DataType::Struct(fields) = data_type else { break };
            let Some((_, inner)) = fields.find(name) else { break };
            data_type = inner.data_type();
            value = get_field(value, name.as_str());
        }
        Ok(PlannerResult::Original(Vec::new()))
    }
}

impl VariantOperators {
    /// Plans `-`, `#-` and `||` between JSON values. For other operators, a variant is a text.
    fn plan_edit(&self, mut raw: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        use BinaryOperator::{Divide, HashMinus, Minus, Modulo, Multiply, Plus, StringConcat};
        let sides = [&raw.left, &raw.right];
        let is_json = |side: &Expr| {
            gives_variant(side, schema)
                || is_json_literal(side, &['{', '['])
                || is_json_literal(side, &['"']) && sides.into_iter().any(is_extracted)
                || self.is_port && string_of(side).is_some()
        };
        let is_list = |side: &Expr| matches!(side.get_type(schema), Ok(DataType::List(_)));
        let is_key = |key: DataType| key.is_string() || key.is_integer() || key.is_null();
        let is_edit = match raw.op {
            HashMinus => true,
            _ if !sides.into_iter().any(|side| gives_variant(side, schema)) => return Ok(PlannerResult::Original(raw)),
            Minus if is_list(&raw.right) || raw.right.get_type(schema).is_ok_and(is_key) => true,
            Plus | Minus | Multiply | Divide | Modulo => {
                return plan_err!(
                    "'{}' does not calculate with a VARIANT\ncast it first: CAST(payload.price AS DOUBLE)",
                    raw.op
                );
            }
            StringConcat if sides.into_iter().any(is_list) => return Ok(PlannerResult::Original(raw)),
            _ => sides.into_iter().all(is_json),
        };
        let Some(function) = edits::operator(&raw.op.to_string()).filter(|_| is_edit) else {
            let text = if self.is_port { as_json } else { as_text };
            replace_variants(vec![&mut raw.left, &mut raw.right], schema, &text);
            return Ok(PlannerResult::Original(raw));
        };
        let edited = function.call(vec![raw.left, raw.right]);
        Ok(PlannerResult::Planned(if self.is_port { cast_to_jsonb().call(vec![edited]) } else { edited }))
    }
}

pub(crate) fn gives_variant(value: &Expr, schema: &DFSchema) -> bool {
    // the type of a long chain of operators takes time to find
    !matches!(value, Expr::BinaryExpr(_)) && value.get_type(schema).is_ok_and(|given| is_variant(&given))
}

/// The elements of `value` if it is a VARIANT, and else `value`.
pub(crate) fn as_array(value: Expr, schema: &DFSchema) -> Expr {
    if gives_variant(&value, schema) { array_elements().call(vec![value]) } else { value }
}

/// True for a string literal with JSON that begins with one of `starts`.
fn is_json_literal(value: &Expr, starts: &[char]) -> bool {
    string_of(value).is_some_and(|text| text.starts_with(starts) && is_json(text))
}

fn is_json(text: &str) -> bool {
    serde_json::from_str::<serde_json::Value>(text).is_ok()
}

/// True for the result of `->` or `#>`, beside which a literal such as `'null'` is JSON, as in PostgreSQL. Beside a column it stays a text,
/// because an inferred VARIANT may stand for a STRING.
fn is_extracted(value: &Expr) -> bool {
    matches!(value, Expr::ScalarFunction(call) if matches!(call.name(), "json_get" | "json_get_path"))
}

/// True for names with dots between them, also under the operator [`SPELLED`], which must be planned together with them.
pub(crate) fn is_path(expr: &ast::Expr) -> bool {
    match expr {
        ast::Expr::BinaryOp { op: BinaryOperator::Custom(name), .. } => hidden(name) == Some(SPELLED),
        other => matches!(other, ast::Expr::CompoundIdentifier(_)),
    }
}

/// Gives the keys at the end of `path` the `spellings`, of which the last one comes first.
fn respell_keys(path: &mut Expr, spellings: &mut dyn Iterator<Item = &str>) {
    match path {
        Expr::Alias(alias) => respell_keys(&mut alias.expr, spellings),
        Expr::ScalarFunction(call) if call.name() == SUBSCRIPT => {
            call.args[1] = lit(spellings.next().unwrap_or_default());
            respell_keys(&mut call.args[0], spellings);
        }
        _ => {}
    }
}

fn replace_variants(values: Vec<&mut Expr>, schema: &DFSchema, replace: &dyn Fn(Expr) -> Expr) {
    for value in values.into_iter().filter(|value| gives_variant(value, schema)) {
        *value = replace(take(value));
    }
}

/// Gives values that are compared a common type, if one is a VARIANT. A literal with a JSON object, array or string is a VARIANT, too.
fn coerce_compared(operands: Vec<&mut Expr>, schema: &DFSchema) {
    if !operands.iter().any(|operand| gives_variant(operand, schema)) {
        return;
    }
    let is_json = |operand: &Expr| is_json_literal(operand, &['{', '[', '"']);
    let mut types =
        operands.iter().filter(|operand| !is_json(operand)).filter_map(|operand| operand.get_type(schema).ok());
    match types.find(|other| !is_variant(other) && !other.is_null()) {
        Some(other) => replace_variants(operands, schema, &|variant| comparable_with(variant, &other)),
        None => {
            for literal in operands.into_iter().filter(|operand| is_json(operand)) {
                *literal = cast(take(literal), variant_type());
            }
        }
    }
}

/// `variant` for a comparison with a value of type `other`. It is NULL if it should be a number or a boolean, and is not.
fn comparable_with(variant: Expr, other: &DataType) -> Expr {
    match other {
        DataType::Boolean | DataType::Float32 | DataType::Float64 => try_cast(variant, other.clone()),
        // 20 digits before the point hold every integer
        _ if other.is_numeric() => try_cast(variant, DataType::Decimal128(38, 18)),
        _ if other.is_nested() => try_cast(variant, other.clone()),
        _ => as_text(variant),
    }
}

/// Coerces the variants among the operands of `expr`, if it cannot take them as they are.
fn coerce_operands(mut expr: Expr, schema: &DFSchema) -> Result<Expr> {
    match &mut expr {
        Expr::Alias(alias) => *alias.expr = coerce_operands(take(alias.expr.as_mut()), schema)?,
        Expr::Like(like) => replace_variants(vec![like.expr.as_mut(), like.pattern.as_mut()], schema, &as_text),
        Expr::BinaryExpr(binary) => coerce_compared(vec![&mut binary.left, &mut binary.right], schema),
        Expr::Between(range) => coerce_compared(vec![&mut range.expr, &mut range.low, &mut range.high], schema),
        Expr::InList(search) => coerce_compared(search.list.iter_mut().chain([search.expr.as_mut()]).collect(), schema),
        Expr::InSubquery(search) => {
            let column = search.subquery.subquery.schema().fields().first();
            if let Some(other) = column.map(|column| column.data_type()).filter(|other| !is_variant(other)) {
                replace_variants(vec![&mut search.expr], schema, &|variant| comparable_with(variant, other));
            }
        }
        Expr::Case(case) => {
            let (mut tested, mut results): (Vec<&mut Expr>, Vec<&mut Expr>) =
                case.when_then_expr.iter_mut().map(|(when, then)| (when.as_mut(), then.as_mut())).unzip();
            tested.extend(case.expr.as_deref_mut());
            results.extend(case.else_expr.as_deref_mut());
            coerce_compared(tested, schema);
            parse_defaults(&mut results, schema);
            if results.iter().any(|result| result.get_type(schema).is_ok_and(|other| other.is_string())) {
                replace_variants(results, schema, &as_text);
            }
        }
        Expr::ScalarFunction(call) if JSON_READERS.contains(&call.name()) && call.func.inner().is::<Rowwise>() => {
            replace_variants(call.args.iter_mut().take(1).collect(), schema, &as_json);
        }
        Expr::ScalarFunction(call) if matches!(call.name(), "coalesce" | "nullif") => {
            parse_defaults(&mut Vec::from_iter(&mut call.args), schema);
            return coerce_arguments(expr, schema);
        }
        _ => return coerce_arguments(expr, schema),
    }
    Ok(expr)
}

/// Makes variants of the literals such as `'[]'` among alternative `results`, if the others are variants.
fn parse_defaults(results: &mut [&mut Expr], schema: &DFSchema) {
    let takes_scalars = results.iter().any(|result| is_extracted(result));
    let is_default =
        |result: &Expr| is_json_literal(result, &['{', '[']) || takes_scalars && string_of(result).is_some_and(is_json);
    let is_text = |result: &Expr| !is_default(result) && result.get_type(schema).is_ok_and(|given| given.is_string());
    if results.iter().any(|result| gives_variant(result, schema)) && !results.iter().any(|result| is_text(result)) {
        for default in results.iter_mut().filter(|result| is_default(result)) {
            **default = cast(take(&mut **default), variant_type());
        }
    }
}

/// Makes texts of the variants among the arguments of `call`, if only that makes it valid.
fn coerce_arguments(call: Expr, schema: &DFSchema) -> Result<Expr> {
    let call = coerce_nested_arguments(call, schema)?;
    let with_texts = call.clone().map_children(|argument| {
        Ok(if gives_variant(&argument, schema) {
            Transformed::yes(as_text(argument))
        } else {
            Transformed::no(argument)
        })
    })?;
    let is_needed = with_texts.transformed && !takes_variants(&call, schema).unwrap_or(false);
    Ok(if is_needed && with_texts.data.get_type(schema).is_ok() { with_texts.data } else { call })
}

/// Makes texts of the variants inside the arrays, maps and rows that `call` gets, if it cannot take them as they are.
fn coerce_nested_arguments(call: Expr, schema: &DFSchema) -> Result<Expr> {
    let Expr::ScalarFunction(function) = &call else { return Ok(call) };
    let holds_variants = |given: &DataType| has_variant(given) && !is_variant(given);
    // the type of a long chain of operators takes time to find
    let mut operands = function.args.iter().filter(|argument| !matches!(argument, Expr::BinaryExpr(_)));
    if !operands.any(|argument| argument.get_type(schema).is_ok_and(|given| holds_variants(&given))) {
        return Ok(call);
    }

    let given = function.args.iter().map(|argument| Ok(argument.to_field(schema)?.1)).collect::<Result<Vec<_>>>()?;
    let keeps_variants = |(given, taken): (&FieldRef, &FieldRef)| {
        !taken.data_type().is_nested()
            || given.data_type().is_null()
            || has_variant(given.data_type()) == has_variant(taken.data_type())
    };
    // `array_to_string` accepts elements of any type, and fails for the first variant.
    let is_valid = function.name() != "array_to_string"
        && call.get_type(schema).is_ok()
        && fields_with_udf(&given, function.func.as_ref())
            .is_ok_and(|taken| given.iter().zip(&taken).all(keeps_variants));
    if is_valid {
        return Ok(call);
    }

    let mut arguments = Vec::new();
    for (argument, given) in function.args.iter().zip(&given) {
        let texts = replace_variant_types(given.data_type(), &DataType::Utf8);
        arguments.push(convert_variants(argument.clone(), given.data_type(), &texts, false)?.0);
    }
    let with_texts = function.func.call(arguments);
    Ok(if with_texts.get_type(schema).is_ok() { with_texts } else { call })
}

/// True if `call` gets its variants as they are. Some signatures accept any type, and then cast it to a text, which Arrow cannot do.
fn takes_variants(call: &Expr, schema: &DFSchema) -> Result<bool> {
    call.get_type(schema)?;
    let Expr::ScalarFunction(call) = call else { return Ok(false) };
    let given = call.args.iter().map(|argument| Ok(argument.to_field(schema)?.1)).collect::<Result<Vec<_>>>()?;
    let taken = fields_with_udf(&given, call.func.as_ref())?;
    Ok(given.iter().zip(taken).all(|(given, taken)| !is_variant(given.data_type()) || is_variant(taken.data_type())))
}
