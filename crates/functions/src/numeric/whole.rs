//! `floor` and `ceil` of the default dialect, which give a DECIMAL the type of their argument.
//!
//! DataFusion's have the scale 0, and stored keys and the columns of targets have the other type.

use arrow::datatypes::{DataType, Field};
use datafusion_common::Result;
use datafusion_expr::preimage::PreimageResult;
use datafusion_expr::simplify::SimplifyContext;
use datafusion_expr::{ColumnarValue, Documentation, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature};
use std::sync::Arc;

/// Wraps `function` if it is `floor` or `ceil`.
pub fn keeping_scale(function: Arc<ScalarUDF>) -> Arc<ScalarUDF> {
    match function.name() {
        "floor" | "ceil" => Arc::new(ScalarUDF::new_from_impl(KeepingScale(function))),
        _ => function,
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct KeepingScale(Arc<ScalarUDF>);

impl ScalarUDFImpl for KeepingScale {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.0.documentation()
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        if types[0].is_decimal() { Ok(types[0].clone()) } else { self.0.return_type(types) }
    }

    fn preimage(&self, arguments: &[Expr], value: &Expr, context: &SimplifyContext) -> Result<PreimageResult> {
        self.0.preimage(arguments, value, context)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let wanted = call.return_type().clone();
        let whole = Field::new(self.name(), self.0.return_type(&[call.args[0].data_type()])?, true);
        self.0.invoke_with_args(ScalarFunctionArgs { return_field: whole.into(), ..call })?.cast_to(&wanted, None)
    }
}
