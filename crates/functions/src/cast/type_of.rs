//! `TYPEOF`: the type of a value in Flink's notation.

use crate::rowwise::Rowwise;
use arrow::datatypes::{DataType, FieldRef};
use datafusion_common::{DFSchema, Result, ScalarValue, internal_err, plan_err};
use datafusion_expr::{Expr, ExprSchemable, ScalarUDF, lit};
use highwater_core::batch::opaque::Opaque;
use highwater_plan::type_name;
use std::sync::{Arc, LazyLock};

/// `typeof(digits, value [, serializable])`. Arrow's types lack the declared precision of a time, so `digits` has it.
static TYPE_OF: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    let types = |given: &[DataType]| Ok((given.to_vec(), DataType::Utf8));
    Rowwise::new("typeof", types, |_, _| internal_err!("typeof is evaluated while planning")).planned()
});

pub(crate) fn hidden(name: &str) -> Option<Arc<ScalarUDF>> {
    (name == "typeof").then(|| Arc::clone(&TYPE_OF))
}

/// The result of `expr`, if it is a call of `typeof`. Must come before the optimiser, after which no constant is nullable.
pub fn evaluated(expr: &Expr, schema: &DFSchema) -> Result<Option<Expr>> {
    let (digits, value, rest) = match expr {
        Expr::ScalarFunction(call)
            if call.func == *TYPE_OF
                && let [Expr::Literal(digits, _), value, rest @ ..] = &call.args[..] =>
        {
            (digits.to_string(), value, rest)
        }
        _ => return Ok(None),
    };
    let serializable = match rest {
        [] => false,
        [Expr::Literal(ScalarValue::Boolean(flag), _)] => flag.unwrap_or_default(),
        _ => return plan_err!("the second argument of typeof is TRUE or FALSE"),
    };
    let name = match value {
        Expr::Literal(ScalarValue::Int64(Some(number)), _) if i32::try_from(*number).is_ok() => "INT".to_owned(),
        Expr::Literal(ScalarValue::Utf8(Some(text)), _) => format!("CHAR({})", text.chars().count()),
        Expr::Literal(ScalarValue::Binary(Some(bytes)), _) => format!("BINARY({})", bytes.len()),
        _ => notation(&value.get_type(schema)?, &digits, serializable),
    };
    Ok(Some(lit(if value.nullable(schema)? { name } else { name + " NOT NULL" })))
}

fn notation(data_type: &DataType, digits: &str, serializable: bool) -> String {
    let inner = |field: &FieldRef| notation(field.data_type(), digits, serializable);
    match data_type {
        _ if let Some(opaque) = Opaque::of(data_type) => opaque.name().to_owned(),
        _ if serializable && data_type.is_string() => format!("VARCHAR({})", i32::MAX),
        _ if serializable && data_type.is_binary() => format!("VARBINARY({})", i32::MAX),
        DataType::Null => "NULL".to_owned(),
        DataType::Time64(_) => format!("TIME({digits})"),
        DataType::Timestamp(_, None) => format!("TIMESTAMP({digits})"),
        DataType::Timestamp(..) if serializable => format!("TIMESTAMP({digits}) WITH LOCAL TIME ZONE"),
        DataType::Timestamp(..) => format!("TIMESTAMP_LTZ({digits})"),
        DataType::List(element) => format!("ARRAY<{}>", inner(element)),
        DataType::Map(entries, _) if let DataType::Struct(pair) = entries.data_type() => {
            format!("MAP<{}, {}>", inner(&pair[0]), inner(&pair[1]))
        }
        DataType::Struct(fields) => {
            let fields: Vec<String> =
                fields.iter().map(|field| format!("`{}` {}", field.name(), inner(field))).collect();
            format!("ROW<{}>", fields.join(", "))
        }
        other => type_name(other),
    }
}
