//! Window functions after OVER, evaluated over all rows of one partition at once.

use super::{Expr, Frame, FrameCall, failures, from_datafusion};
use arrow::array::ArrayRef;
use arrow::datatypes::FieldRef;
use datafusion_physical_expr::window::WindowExpr;
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use std::fmt;
use std::sync::Arc;

/// One function, such as `rank() OVER (PARTITION BY a ORDER BY b)`, without its PARTITION BY.
#[derive(Debug, Clone)]
pub struct OverCall {
    pub(super) function: Arc<dyn WindowExpr>,
    /// The function's name in SQL.
    pub(super) name: Arc<str>,
    pub(super) is_distinct: bool,
    pub(super) ignores_nulls: bool,
    /// A text that shows the function completely: different functions have different texts.
    text: Arc<str>,
    incremental: Option<FrameCall>,
    bounded_frame: Option<BoundedFrame>,
    pub(super) arguments: Vec<Expr>,
    pub(super) filter: Option<Expr>,
    is_inexact: bool,
}

/// The rows around the current one that decide the result of a function.
#[derive(Debug, Clone)]
pub struct BoundedFrame {
    /// Those up to the current row or its last peer. The start is not unbounded.
    pub frame: Frame,
    /// The number of rows after these.
    pub rows_after: usize,
}

impl OverCall {
    /// Wraps a window function of DataFusion's planner. `text` must describe it completely.
    pub fn new(function: Arc<dyn WindowExpr>, text: &str) -> Self {
        OverCall {
            function,
            name: text.into(),
            is_distinct: false,
            ignores_nulls: false,
            text: text.into(),
            incremental: None,
            bounded_frame: None,
            arguments: Vec::new(),
            filter: None,
            is_inexact: false,
        }
    }

    /// The call with the arguments and the FILTER that its function evaluates.
    pub fn with_arguments(self, arguments: Vec<Expr>, filter: Option<Expr>) -> Self {
        OverCall { arguments, filter, ..self }
    }

    /// Sets the function's name and modifiers, by which checkpoints know the call. Without them they go by its text.
    pub fn with_name(self, name: &str, is_distinct: bool, ignores_nulls: bool) -> Self {
        OverCall { name: name.into(), is_distinct, ignores_nulls, ..self }
    }

    /// The arguments and the filter.
    pub(crate) fn expressions(&self) -> impl Iterator<Item = &Expr> {
        self.arguments.iter().chain(&self.filter)
    }

    /// True if an argument or the filter is more than a column or a literal.
    pub(crate) fn computes_arguments(&self) -> bool {
        self.expressions().any(Expr::computes)
    }

    /// Fails if the filter or an argument does for a row of `batch`.
    pub(crate) fn try_arguments(&self, batch: &Batch) -> Result<()> {
        failures::try_arguments(&self.arguments, self.filter.as_ref(), batch)
    }

    /// Sets [`OverCall::is_inexact`].
    pub fn with_inexact(self, is_inexact: bool) -> Self {
        OverCall { is_inexact, ..self }
    }

    /// True if [`Old::InexactFrames`](crate::Old::InexactFrames) may change its results.
    pub fn is_inexact(&self) -> bool {
        self.is_inexact
    }

    /// The call with a form that gives the same results incrementally, if it has one.
    pub fn with_incremental(self, incremental: Option<FrameCall>) -> Self {
        OverCall { incremental, ..self }
    }

    /// The form that gives the same results incrementally. None if they must be computed from all rows of a frame.
    pub fn incremental(&self) -> Option<&FrameCall> {
        self.incremental.as_ref()
    }

    /// The call with a frame that contains its own, if that is bounded.
    pub fn with_bounded_frame(self, bounded_frame: Option<BoundedFrame>) -> Self {
        OverCall { bounded_frame, ..self }
    }

    /// If there is one, [`OverCall::evaluate`] gives a row the same result in each part of its partition that contains this frame.
    pub fn bounded_frame(&self) -> Option<&BoundedFrame> {
        self.bounded_frame.as_ref()
    }

    /// As [`FrameCall::extent`]. None if the function may read its whole partition.
    pub fn extent(&self) -> Option<(&Frame, usize)> {
        let bounded = self.bounded_frame().map(|bounded| (&bounded.frame, bounded.rows_after));
        self.incremental().map(FrameCall::extent).or(bounded)
    }

    /// The column of the result.
    pub fn field(&self) -> Result<FieldRef> {
        self.function.field().map_err(from_datafusion)
    }

    /// Computes the value for each row of `partition`, whose rows must be sorted by the function's ORDER BY.
    pub fn evaluate(&self, partition: &Batch) -> Result<ArrayRef> {
        self.function.evaluate(partition).map_err(|error| from_datafusion(error).within(format!("function {self}")))
    }
}

impl fmt::Display for OverCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
