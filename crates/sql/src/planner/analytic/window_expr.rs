//! Builds DataFusion's evaluator of a call with `OVER`.
//!
//! DataFusion's own constructor is in the crate of its query engine, which is not worth its build time for that alone.

use arrow::datatypes::{FieldRef, SchemaRef};
use datafusion_common::Result;
use datafusion_expr::expr::{NullTreatment, WindowFunctionParams};
use datafusion_expr::function::{ExpressionArgs, PartitionEvaluatorArgs, WindowUDFFieldArgs};
use datafusion_expr::{LimitEffect, PartitionEvaluator, WindowFrame, WindowFunctionDefinition, WindowUDF};
use datafusion_physical_expr::aggregate::AggregateExprBuilder;
use datafusion_physical_expr::window::{
    PlainAggregateWindowExpr, SlidingAggregateWindowExpr, StandardWindowExpr, StandardWindowFunctionExpr, WindowExpr,
};
use datafusion_physical_expr::{PhysicalExpr, PhysicalSortExpr};
use std::any::Any;
use std::sync::Arc;

/// The compiled parts of a call, over one partition of `rows`.
pub(super) struct CompiledCall<'a> {
    pub text: &'a str,
    pub rows: &'a SchemaRef,
    pub arguments: Vec<Arc<dyn PhysicalExpr>>,
    pub filter: Option<Arc<dyn PhysicalExpr>>,
    pub order: Vec<PhysicalSortExpr>,
    pub frame: WindowFrame,
}

impl CompiledCall<'_> {
    /// The evaluator of `function`, with the modifiers in `params`.
    pub fn evaluator(
        self,
        function: WindowFunctionDefinition,
        params: &WindowFunctionParams,
    ) -> Result<Arc<dyn WindowExpr>> {
        let CompiledCall { text, rows, arguments, filter, order, frame } = self;
        let ignores_nulls = params.null_treatment == Some(NullTreatment::IgnoreNulls);
        let frame = Arc::new(frame);

        match function {
            WindowFunctionDefinition::WindowUDF(function) => {
                let fields = arguments.iter().map(|argument| argument.return_field(rows)).collect::<Result<_>>()?;
                let call = NonAggregate { function, arguments, fields, text: text.to_owned(), ignores_nulls };
                // The evaluator checks the arguments, and a wrong one must be refused before the pipeline runs.
                call.create_evaluator()?;
                Ok(Arc::new(StandardWindowExpr::new(Arc::new(call), &[], &order, frame)))
            }
            WindowFunctionDefinition::AggregateUDF(function) => {
                let builder = AggregateExprBuilder::new(function, arguments).schema(Arc::clone(rows)).alias(text);
                let aggregate = builder.with_ignore_nulls(ignores_nulls).with_distinct(params.distinct).build()?;
                if frame.is_ever_expanding() {
                    Ok(Arc::new(PlainAggregateWindowExpr::new(aggregate.into(), &[], &order, frame, filter)))
                } else {
                    Ok(Arc::new(SlidingAggregateWindowExpr::new(aggregate.into(), &[], &order, frame, filter)))
                }
            }
        }
    }
}

/// A call of a function that exists only with `OVER`, such as `rank` or `lag`.
#[derive(Debug)]
struct NonAggregate {
    function: Arc<WindowUDF>,
    arguments: Vec<Arc<dyn PhysicalExpr>>,
    fields: Vec<FieldRef>,
    text: String,
    ignores_nulls: bool,
}

impl StandardWindowFunctionExpr for NonAggregate {
    fn as_any(&self) -> &dyn Any {
        self
    }

    fn field(&self) -> Result<FieldRef> {
        self.function.field(WindowUDFFieldArgs::new(&self.fields, &self.text))
    }

    fn expressions(&self) -> Vec<Arc<dyn PhysicalExpr>> {
        self.function.expressions(ExpressionArgs::new(&self.arguments, &self.fields))
    }

    fn create_evaluator(&self) -> Result<Box<dyn PartitionEvaluator>> {
        let call = PartitionEvaluatorArgs::new(&self.arguments, &self.fields, false, self.ignores_nulls);
        self.function.partition_evaluator_factory(call)
    }

    fn limit_effect(&self) -> LimitEffect {
        LimitEffect::Unknown
    }
}
