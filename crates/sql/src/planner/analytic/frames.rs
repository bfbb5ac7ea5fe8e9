//! Recognises the window functions that are computed incrementally. The others are computed anew from all rows of their frames.

use crate::planner::joins::interval::micros;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Schema, TimeUnit};
use datafusion_common::ScalarValue;
use datafusion_expr::expr::{NullTreatment, WindowFunction};
use datafusion_expr::{Expr as Logical, WindowFrame, WindowFrameBound, WindowFrameUnits};
use highwater_plan::SortColumn;
use highwater_plan::expr::{BoundedFrame, Expr, Frame, FrameCall, FrameFunction, FrameStart, OverCall};

/// The incremental form of `call`, if it has one. It is `compiled` with these `arguments` and `filter` over `rows`, and rows that are
/// equal in `order` are peers.
pub(super) fn incremental(
    call: &WindowFunction,
    compiled: &OverCall,
    (arguments, filter): (&[Expr], Option<Expr>),
    rows: &Schema,
    order: &[SortColumn],
) -> Option<FrameCall> {
    let params = &call.params;
    let argument = match arguments.first() {
        Some(argument) => Some((argument.clone(), argument.data_type(rows).ok()?)),
        None => None,
    };
    let of = argument.as_ref().map_or(&DataType::Int64, |(_, of)| of);
    let ignores_nulls = params.null_treatment == Some(NullTreatment::IgnoreNulls);
    let is_number = of.is_integer() || matches!(of, DataType::Float64 | DataType::Decimal128(..));
    // types whose encodings are sorted as `min` and `max` compare values
    let is_sortable = !of.is_nested() && !matches!(of, DataType::Interval(_));
    let written = || frame_of(&params.window_frame, rows, order);
    let running = |peers| Some(Frame { start: FrameStart::Unbounded, peers });
    let last_rows = |rows| Some(Frame { start: FrameStart::Rows(rows), peers: None });
    let offset = || match params.args.get(1) {
        None => Some(1),
        Some(Logical::Literal(ScalarValue::Int64(Some(rows)), _)) => usize::try_from(*rows).ok(),
        Some(_) => None,
    };
    let (function, frame) = match (call.fun.name(), arguments.len()) {
        _ if params.distinct || of.is_null() => return None,
        ("count", 1) => (FrameFunction::Count, written()),
        ("sum", 1) if is_number => (FrameFunction::Sum, written()),
        ("avg", 1) if is_number => (FrameFunction::Avg, written()),
        ("min", 1) if is_sortable => (FrameFunction::Min, written()),
        ("max", 1) if is_sortable => (FrameFunction::Max, written()),
        _ if filter.is_some() => return None,
        ("row_number", 0) => (FrameFunction::Count, running(None)),
        ("rank", 0) => (FrameFunction::Rank, running(Some(columns(order)))),
        ("dense_rank", 0) => (FrameFunction::DenseRank, running(Some(columns(order)))),
        ("first_value", 1) => (FrameFunction::First { ignores_nulls }, written()),
        ("last_value", 1) => (FrameFunction::Last { ignores_nulls }, written()),
        ("lag", 1..=3) if !ignores_nulls => (FrameFunction::Lag(offset()?), last_rows(offset()?)),
        ("lag", 1..=3) if offset()? == 1 => (FrameFunction::LagIgnoreNulls, running(None)),
        ("lead", 1..=3) if !ignores_nulls => (FrameFunction::Lead(offset()?), last_rows(0)),
        _ => return None,
    };
    let default = match params.args.get(2) {
        None => None,
        Some(Logical::Literal(value, _)) => Some(cast(&value.to_array().ok()?, of).ok()?),
        Some(_) => return None,
    };
    let result = compiled.field().ok()?.data_type().clone();
    Some(FrameCall {
        function,
        frame: frame?,
        argument,
        filter,
        default,
        result,
        text: compiled.to_string().into(),
        overflow_is_null: false,
    })
}

/// The frame of `call`, if that is bounded and the result depends on nothing else. Arguments are as for [`incremental`].
pub(super) fn bounded_frame(
    call: &WindowFunction,
    compiled: &OverCall,
    rows: &Schema,
    order: &[SortColumn],
) -> Option<BoundedFrame> {
    use WindowFrameBound::{CurrentRow, Following, Preceding};
    let is_exact = match call.fun.name() {
        "array_agg" | "bit_and" | "bit_or" | "bit_xor" | "bool_and" | "bool_or" | "count" | "first_value"
        | "last_value" | "listagg" | "max" | "min" | "nth_value" | "string_agg" => true,
        // the rounding of floating-point numbers depends on those that have left the frame
        "avg" | "sum" => !compiled.field().ok()?.data_type().is_floating(),
        _ => false,
    };
    let written = &call.params.window_frame;
    let rows_after = match (&written.end_bound, written.units) {
        (CurrentRow | Preceding(_), _) => 0,
        (Following(ScalarValue::UInt64(Some(rows))), WindowFrameUnits::Rows) => usize::try_from(*rows).ok()?,
        (Following(_), _) => return None,
    };
    let start = if matches!(written.start_bound, Following(_)) { CurrentRow } else { written.start_bound.clone() };
    let frame = frame_of(&WindowFrame::new_bounds(written.units, start, CurrentRow), rows, order)?;
    (is_exact && frame.start != FrameStart::Unbounded).then_some(BoundedFrame { frame, rows_after })
}

fn columns(order: &[SortColumn]) -> Vec<usize> {
    order.iter().map(|sort| sort.column).collect()
}

/// `frame`, if it ends with the current row, its peers or the partition.
fn frame_of(frame: &WindowFrame, rows: &Schema, order: &[SortColumn]) -> Option<Frame> {
    let is_range = frame.units == WindowFrameUnits::Range;
    let start = match (&frame.start_bound, frame.units, order) {
        (start, ..) if start.is_unbounded() => FrameStart::Unbounded,
        (WindowFrameBound::CurrentRow, WindowFrameUnits::Rows, _) => FrameStart::Rows(0),
        (WindowFrameBound::Preceding(ScalarValue::UInt64(Some(rows))), WindowFrameUnits::Rows, _) => {
            FrameStart::Rows(usize::try_from(*rows).ok()?)
        }
        (WindowFrameBound::Preceding(span), WindowFrameUnits::Range, [sort]) => {
            let field = rows.field(sort.column);
            let span = match field.data_type() {
                DataType::Timestamp(TimeUnit::Microsecond, _) => micros(&Logical::Literal(span.clone(), None)),
                of if of.is_signed_integer() => span.cast_to(&DataType::Int64).and_then(i64::try_from).ok(),
                _ => None,
            };
            let span = span.filter(|span| *span >= 0)?;
            let ascends = !(sort.descending || (sort.nulls_first && field.is_nullable()));
            ascends.then_some(FrameStart::Time { column: sort.column, span })?
        }
        _ => return None,
    };
    let peers = match &frame.end_bound {
        WindowFrameBound::CurrentRow if is_range => Some(columns(order)),
        WindowFrameBound::CurrentRow if frame.units == WindowFrameUnits::Rows => None,
        end @ WindowFrameBound::Following(_) if end.is_unbounded() && start == FrameStart::Unbounded => {
            Some(Vec::new())
        }
        _ => return None,
    };
    Some(Frame { start, peers })
}
