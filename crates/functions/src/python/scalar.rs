//! Functions that give a value for each row.

use super::message::{Message, columns_of};
use super::{Kind, Pool, PythonFunction};
use arrow::array::{Array, ArrayRef, BooleanArray, StructArray, UInt32Array, new_null_array};
use arrow::buffer::NullBuffer;
use arrow::compute::{filter, take};
use arrow::datatypes::DataType;
use highwater_core::batch::from_arrow;
use highwater_core::error::Result;
use highwater_plan::expr::ScalarFunction;
use std::sync::Arc;

impl PythonFunction {
    /// The function of SQL, whose calls go to the processes of `pool`.
    pub fn into_scalar(self, pool: Arc<Pool>) -> ScalarFunction {
        let (name, types, returns) = (self.name.clone(), self.argument_types(), self.returns.clone());
        let concurrency = if let Kind::Async { concurrency, .. } = self.kind { Some(concurrency) } else { None };
        let digest = self.digest();
        let function = pool.adopt(self);
        let outcomes = move |arguments: &[ArrayRef]| function.outcomes(&pool, arguments);
        ScalarFunction::external(name, types, returns, concurrency, outcomes).with_digest(digest)
    }

    fn outcomes(&self, pool: &Pool, arguments: &[ArrayRef]) -> Result<ArrayRef> {
        let call = |arguments: &[ArrayRef]| {
            let names = self.arguments.iter().map(|argument| argument.name().as_str());
            self.call_for_outcomes(pool, &Message::new("call").table(names.zip(arguments.iter().cloned()))?)
        };
        let rows = arguments.first().map_or(0, |column| column.len());
        let nulls = arguments.iter().filter(|_| self.strict).map(|column| column.logical_nulls());
        let nulls = nulls.fold(None, |all, nulls| NullBuffer::union(all.as_ref(), nulls.as_ref()));
        match nulls {
            _ if nulls.as_ref().map_or(0, NullBuffer::null_count) == rows => {
                Ok(new_null_array(&DataType::Struct(ScalarFunction::outcome_fields(&self.returns)), rows))
            }
            None => call(arguments),
            Some(nulls) => {
                let is_called = BooleanArray::new(nulls.inner().clone(), None);
                let called = arguments.iter().map(|column| filter(column, &is_called).map_err(from_arrow));
                let outcomes = call(&called.collect::<Result<Vec<_>>>()?)?;
                let mut numbers = 0..;
                let places: UInt32Array = nulls.iter().map(|is_called| is_called.then(|| numbers.next())?).collect();
                take(&outcomes, &places, None).map_err(from_arrow)
            }
        }
    }

    /// Sends `request`, whose answer is a table of outcomes.
    pub(super) fn call_for_outcomes(&self, pool: &Pool, request: &Message) -> Result<ArrayRef> {
        let fields = ScalarFunction::outcome_fields(&self.returns);
        let columns = columns_of(&mut pool.call(self, request)?.as_slice(), fields.clone())?;
        Ok(Arc::new(StructArray::try_new(fields, columns, None).map_err(from_arrow)?))
    }
}
