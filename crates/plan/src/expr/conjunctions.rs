//! The order in which the conjuncts of a condition are evaluated.

use super::Expr;
use super::guards::{operands_of, rows_with};
use arrow::array::{Array, AsArray, BooleanBufferBuilder, UInt32Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::take;
use datafusion_expr::Operator;
use datafusion_physical_expr::PhysicalExpr;
use datafusion_physical_expr::expressions::{BinaryExpr, Column, Literal};
use highwater_core::batch::{Batch, batch_of};
use std::sync::Arc;

type Physical = Arc<dyn PhysicalExpr>;

/// A smaller batch is not worth the ordering of conjuncts.
const ROWS_MIN: usize = 256;

/// The remaining rows are copied for a costly conjunct if at most one in so many is left.
const SPARSE: usize = 4;

impl Expr {
    /// The rows of `batch` for which this AND is true. Comparisons of numbers come first, and other conjuncts see only the rows that are
    /// left. None if that is not worthwhile, or if a conjunct fails: the guards then decide whether its row counts.
    pub(super) fn select_by_conjuncts(&self, batch: &Batch) -> Option<BooleanBuffer> {
        let rows = batch.num_rows();
        if rows < ROWS_MIN || *self.0.downcast_ref::<BinaryExpr>()?.op() != Operator::And || self.calls_external() {
            return None;
        }
        let mut conjuncts = operands_of(&self.0, Operator::And);
        conjuncts.sort_by_key(|conjunct| !is_cheap(conjunct, batch));
        let mut passed = BooleanBuffer::new_set(rows);
        for conjunct in conjuncts {
            passed = match passed.count_set_bits() {
                0 => break,
                left if left * SPARSE <= rows && !is_cheap(conjunct, batch) => select_among(conjunct, batch, &passed)?,
                _ => &passed & &select(conjunct, batch)?,
            };
        }
        Some(passed)
    }
}

/// True for one operation on constants and columns of fixed width.
fn is_cheap(conjunct: &Physical, batch: &Batch) -> bool {
    let is_fixed =
        |column: &Column| batch.columns().get(column.index()).is_some_and(|values| values.data_type().is_primitive());
    let is_plain =
        |operand: &Physical| operand.is::<Literal>() || operand.downcast_ref::<Column>().is_some_and(is_fixed);
    conjunct.downcast_ref::<BinaryExpr>().is_some_and(|binary| is_plain(binary.left()) && is_plain(binary.right()))
}

fn select(conjunct: &Physical, batch: &Batch) -> Option<BooleanBuffer> {
    let values = conjunct.evaluate(batch).ok()?.into_array(batch.num_rows()).ok()?;
    Some(rows_with(values.as_boolean_opt()?, true))
}

/// The `candidates` for which `conjunct` is true. Columns that it does not read are only cut to length.
fn select_among(conjunct: &Physical, batch: &Batch, candidates: &BooleanBuffer) -> Option<BooleanBuffer> {
    let rows = UInt32Array::from(candidates.set_indices_u32().collect::<Vec<_>>());
    let mut read = Vec::new();
    Expr(Arc::clone(conjunct)).collect_columns(&mut read);
    let columns = batch.columns().iter().enumerate().map(|(index, column)| {
        if read.contains(&index) { take(column, &rows, None).ok() } else { Some(column.slice(0, rows.len())) }
    });
    let narrowed = batch_of(batch.schema(), columns.collect::<Option<_>>()?, rows.len()).ok()?;
    let mut passed = BooleanBufferBuilder::new(candidates.len());
    passed.append_n(candidates.len(), false);
    select(conjunct, &narrowed)?.set_indices().for_each(|row| passed.set_bit(rows.value(row) as usize, true));
    Some(passed.finish())
}
