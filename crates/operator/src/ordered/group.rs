//! Functions of all rows of one key: aggregates, the first rows, window functions.
//!
//! The result depends on the set of a key's rows only. They are given in the requested order, in which ties are broken by comparing all
//! columns. Many keys are processed at once, and no state is kept.

use crate::aggregate::grouped_accumulators::Drained;
use crate::aggregate::summaries::Summarizer;
use crate::aggregate::windowed::{Bounds, output_columns};
use arrow::array::{Array, ArrayRef, UInt64Array};
use arrow::compute::concat;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{Batch, batch_of, from_arrow, take_rows};
use highwater_core::error::Result;
use highwater_plan::expr::{Accumulators, IncrementalCall, OverCall};
use highwater_plan::{Aggregation, ReduceStep, Reduction};
use std::sync::Arc;

/// A function of all rows of a key.
pub struct GroupFunction {
    what: Kind,
    output: SchemaRef,
}

enum Kind {
    /// `exact` computes the calls with the indices `exact_calls`, and `accumulators` the others.
    Aggregate {
        spec: Arc<Aggregation>,
        accumulators: Accumulators,
        exact: Summarizer,
        exact_calls: Vec<usize>,
    },
    First {
        skip: usize,
        limit: usize,
        numbered: bool,
    },
    Over(Vec<OverCall>),
}

impl GroupFunction {
    /// Makes the function of `spec`. The output has the columns of `output`.
    pub fn new(spec: &ReduceStep, output: SchemaRef) -> Result<Self> {
        let what = match &spec.reduction {
            Reduction::Aggregate(spec) => Kind::Aggregate {
                spec: Arc::clone(spec),
                accumulators: Accumulators::new(&spec.calls)?,
                exact: Summarizer::default(),
                exact_calls: Vec::new(),
            },
            Reduction::First { skip, limit, numbered, .. } => {
                Kind::First { skip: *skip, limit: limit.unwrap_or(usize::MAX), numbered: *numbered }
            }
            Reduction::Over { calls, .. } => Kind::Over(calls.clone()),
        };
        Ok(GroupFunction { what, output })
    }

    /// Gives an aggregate the precision of the incremental form of its `calls`.
    pub fn with_precision_of(mut self, mut calls: Vec<IncrementalCall>) -> Result<Self> {
        if let Kind::Aggregate { spec, accumulators, exact, exact_calls } = &mut self.what {
            let (precise, others): (Vec<usize>, Vec<usize>) =
                (0..calls.len()).partition(|call| calls[*call].is_more_precise);
            *accumulators = Accumulators::new(&others.iter().map(|call| spec.calls[*call].clone()).collect())?;
            calls.retain(|call| call.is_more_precise);
            *exact = Summarizer::new(calls)?;
            *exact_calls = precise;
        }
        Ok(self)
    }

    /// Evaluates the function for several keys. `rows` has the rows of one key after those of another, each key's in
    /// [their order](ReduceStep::order); those of the n-th key end before row `ends[n]`. Returns the output and, likewise, where each key's
    /// output ends.
    pub fn evaluate(&mut self, rows: &Batch, ends: &[usize]) -> Result<(Batch, Vec<usize>)> {
        let output = Arc::clone(&self.output);
        if rows.num_rows() == 0 {
            return Ok((Batch::new_empty(output), vec![0; ends.len()]));
        }
        let starts = std::iter::once(0).chain(ends.iter().copied());
        let keys = starts.zip(ends.iter().copied());
        match &mut self.what {
            Kind::Aggregate { spec, accumulators, exact, exact_calls } => {
                // a key without rows has no result and gets no group
                let mut numbers = Vec::with_capacity(rows.num_rows());
                let (mut first_rows, mut made) = (Vec::new(), Vec::with_capacity(ends.len()));
                for (start, end) in keys {
                    if end > start {
                        numbers.resize(end, first_rows.len());
                        first_rows.push(start as u32);
                    }
                    made.push(first_rows.len());
                }
                let count = first_rows.len();
                accumulators.update(rows, &numbers, count)?;
                let mut values = accumulators.results()?;
                exact.open_empty(count);
                exact.update(rows, &numbers, &vec![1; numbers.len()])?;
                exact_calls.iter().zip(exact.results()?).for_each(|(call, results)| values.insert(*call, results));
                exact.clear();
                let first_rows = take_rows(rows, first_rows)?;
                let keys = spec.evaluate_keys(&first_rows)?;
                let drained = Drained { rows: count, keys, values };
                Ok((batch_of(output, output_columns(spec, Bounds::None, drained), count)?, made))
            }
            Kind::First { skip, limit, numbered } => {
                let (mut chosen, mut numbers, mut made) = (Vec::new(), Vec::new(), Vec::with_capacity(ends.len()));
                for (start, end) in keys {
                    for (number, row) in (start..end).enumerate().skip(*skip).take(*limit) {
                        chosen.push(row as u32);
                        numbers.push(number as u64 + 1);
                    }
                    made.push(chosen.len());
                }
                let count = chosen.len();
                let mut columns = take_rows(rows, chosen)?.columns().to_vec();
                if *numbered {
                    columns.push(Arc::new(UInt64Array::from(numbers)));
                }
                Ok((batch_of(output, columns, count)?, made))
            }
            Kind::Over(calls) => {
                let mut results: Vec<Vec<ArrayRef>> = vec![Vec::new(); calls.len()];
                for (start, end) in keys.filter(|(start, end)| end > start) {
                    let of_key = rows.slice(start, end - start);
                    for (call, results) in calls.iter().zip(&mut results) {
                        results.push(call.evaluate(&of_key)?);
                    }
                }
                let mut columns = rows.columns().to_vec();
                for results in results {
                    let results: Vec<&dyn Array> = results.iter().map(AsRef::as_ref).collect();
                    columns.push(concat(&results).map_err(from_arrow)?);
                }
                Ok((batch_of(output, columns, rows.num_rows())?, ends.to_vec()))
            }
        }
    }
}
