//! Corrects DataFusion's aggregates, and keeps their state columns and result types as checkpoints have them.
//!
//! With OVER, a sum that overflows becomes an error, and a mean of decimals is rounded; after GROUP BY `highwater_plan::expr` does the
//! same. The type of a mean has four more digits after the point than the values, but only as far as the maximum precision allows.
//!
//! DataFusion is free to change a state, but for us it is a stored format. So is the last bit of a result: after a restore, the result
//! that is retracted is computed from the state. tests/released/pipelines/aggregates.sql notices a change of either.

use super::correlation::Correlations;
use super::percentiles::{self, Percentile};
use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType, FieldRef};
use datafusion_common::Result;
use datafusion_expr::expr::AggregateFunction;
use datafusion_expr::function::{AccumulatorArgs, AggregateFunctionSimplification, StateFieldsArgs};
use datafusion_expr::utils::AggregateOrderSensitivity;
use datafusion_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Documentation, Expr, GroupsAccumulator, Operator, ReversedUDAF,
    Signature, TypeSignature, cast,
};
use datafusion_functions_aggregate::count::count;
use highwater_plan::expr::{AggregateFunction as UserFunction, of_frame};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// Wraps `inner`, an aggregate of DataFusion, if it needs a correction.
pub fn corrected(inner: Arc<AggregateUDF>) -> Arc<AggregateUDF> {
    let name = inner.name();
    if matches!(name, "sum" | "avg" | "corr") || percentiles::width(name).is_some() { wrap(inner) } else { inner }
}

/// The function for a call of `inner` that has an ORDER BY. DataFusion drops that clause where it has no effect, but the state of a
/// call is stored under all that the call says.
pub fn keeping_order(inner: Arc<AggregateUDF>) -> Arc<AggregateUDF> {
    let drops_order = matches!(inner.name(), "approx_distinct" | "count") && !inner.inner().is::<UserFunction>();
    if drops_order { wrap(inner) } else { inner }
}

fn wrap(inner: Arc<AggregateUDF>) -> Arc<AggregateUDF> {
    let mut signature = inner.signature().clone();
    // Without its first form, which is for decimals, the function takes them as DOUBLE.
    if let ("percentile_cont", TypeSignature::OneOf(forms)) = (inner.name(), &mut signature.type_signature) {
        forms.remove(0);
    }
    Arc::new(AggregateUDF::from(Corrected { inner, signature }))
}

#[derive(Debug, PartialEq, Eq)]
struct Corrected {
    inner: Arc<AggregateUDF>,
    signature: Signature,
}

// DataFusion hashes all aggregates of a query for each of its columns, and the signature of `sum` is long.
impl Hash for Corrected {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.inner.name().hash(state);
    }
}

impl AggregateUDFImpl for Corrected {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn aliases(&self) -> &[String] {
        self.inner.aliases()
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        match (self.name(), &arguments[0]) {
            ("avg", DataType::Decimal128(precision, scale)) => {
                let added = (DECIMAL128_MAX_PRECISION - precision).min(4);
                Ok(DataType::Decimal128(precision + added, scale + added as i8))
            }
            _ => self.inner.return_type(arguments),
        }
    }

    fn return_field(&self, arguments: &[FieldRef]) -> Result<FieldRef> {
        let types = Vec::from_iter(arguments.iter().map(|argument| argument.data_type().clone()));
        let field = Arc::unwrap_or_clone(self.inner.return_field(arguments)?);
        Ok(Arc::new(field.with_data_type(self.return_type(&types)?)))
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if let Some(width) = percentiles::width(self.name()) {
            return Ok(Box::new(Percentile::new(self.inner.accumulator(args.clone())?, self.name(), width, &args)?));
        }
        match args.is_distinct {
            true => self.inner.accumulator(args),
            false => of_frame(self.name(), &args.return_field.data_type().clone(), || self.inner.accumulator(args)),
        }
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let mut fields = self.inner.state_fields(args)?;
        fields.truncate(percentiles::width(self.name()).unwrap_or(usize::MAX));
        Ok(fields)
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        self.inner.groups_accumulator_supported(args)
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        if self.name() == "corr" {
            return Ok(Box::new(Correlations::default()));
        }
        let inner = self.inner.create_groups_accumulator(args.clone())?;
        Ok(match percentiles::width(self.name()) {
            Some(width) => Box::new(Percentile::new(inner, self.name(), width, &args)?),
            None => inner,
        })
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if percentiles::width(self.name()).is_some() {
            return self.accumulator(args);
        }
        match args.is_distinct {
            true => self.inner.create_sliding_accumulator(args),
            false => of_frame(self.name(), &args.return_field.data_type().clone(), || {
                self.inner.create_sliding_accumulator(args)
            }),
        }
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        match self.name() {
            "approx_distinct" | "avg" | "corr" | "count" => AggregateOrderSensitivity::HardRequirement,
            _ => self.inner.order_sensitivity(),
        }
    }

    fn supports_within_group_clause(&self) -> bool {
        self.inner.supports_within_group_clause()
    }

    fn simplify(&self) -> Option<AggregateFunctionSimplification> {
        self.inner.simplify()
    }

    fn simplify_expr_op_literal(
        &self,
        call: &AggregateFunction,
        argument: &Expr,
        op: Operator,
        literal: &Expr,
        argument_is_left: bool,
    ) -> Result<Option<Expr>> {
        // Several sums of one value plus an integer are stored as a sum and a count. DataFusion does that only without decimals.
        if let ("sum", Operator::Plus, Expr::Literal(value, _)) = (self.name(), op, literal)
            && let whole @ DataType::Decimal128(10.., 0) = value.data_type()
        {
            let mut sum = call.clone();
            sum.params.args = vec![argument.clone()];
            return Ok(Some(Expr::AggregateFunction(sum) + literal.clone() * cast(count(argument.clone()), whole)));
        }
        self.inner.simplify_expr_op_literal(call, argument, op, literal, argument_is_left)
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        self.inner.reverse_udf()
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.inner.documentation()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integer_digits_are_preserved() {
        let wrapper = corrected(datafusion_functions_aggregate::average::avg_udaf());
        let wide = DataType::Decimal128(38, 0);
        let given = |function: &AggregateUDF, data_type: &DataType| {
            function.return_type(std::slice::from_ref(data_type)).unwrap()
        };
        assert_eq!(given(&wrapper, &wide), wide);
        assert_eq!(given(&wrapper, &DataType::Decimal128(11, 2)), DataType::Decimal128(15, 6));
        assert_eq!(given(&wrapper, &DataType::Decimal128(36, 2)), DataType::Decimal128(38, 4));
    }
}
