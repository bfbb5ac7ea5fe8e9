//! Holds the expressions of a query of views to its share of memory.
//!
//! A query is charged for its state and its result after each turn of its operators. That is too late for `repeat(name, 100000)`, which
//! can fill the process within one batch. So while a thread has an allowance, functions that make large values [announce](check) their
//! size first, a batch for which they would be large is evaluated in pieces, and large results count until the turn ends.
//! Threads of pipelines have no allowance.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::compute::concat;
use datafusion_common::DataFusionError;
use datafusion_physical_expr::PhysicalExpr;
use datafusion_physical_expr::expressions::Literal;
use highwater_core::batch::{Batch, format_bytes};
use highwater_core::error::{Cause, Error, Result};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

/// A larger value is not computed while a query is planned, because the optimiser copies constants many times.
const CONSTANT_BYTES_MAX: u64 = 1 << 20;

/// The size of the values that are computed for several rows at once. Smaller results are not counted.
const PIECE_BYTES: u64 = 4 << 20;

/// Smaller constants do no harm if they are repeated for each row of a batch.
const LARGE_LITERAL_BYTES: usize = 1 << 10;

thread_local! {
    static ALLOWANCE: RefCell<Option<Rc<Allowance>>> = const { RefCell::new(None) };
}

struct Allowance {
    /// Measures the bytes that the query may hold. That takes system calls, so it is asked only about large values.
    share: Box<dyn Fn() -> u64>,
    /// The bytes that the query held after its last turn, and the large values that it has computed since.
    held: Cell<u64>,
    /// The most that one call may return, whatever the share.
    call_bytes_max: Cell<u64>,
}

impl Allowance {
    fn current() -> Option<Rc<Allowance>> {
        ALLOWANCE.with_borrow(Clone::clone)
    }

    /// Fails if the share has no room for `bytes` more.
    fn check(&self, bytes: u64) -> Result<()> {
        if bytes < PIECE_BYTES {
            return Ok(());
        }
        let (needed, share) = (self.held.get().saturating_add(bytes), (self.share)());
        if needed <= share {
            return Ok(());
        }
        let [needed, share] = [needed, share].map(format_bytes);
        Err(out_of_memory(&format!("its values would take {needed}, of {share} for all queries")))
    }

    fn charge(&self, bytes: u64) -> Result<()> {
        self.check(bytes)?;
        if bytes >= PIECE_BYTES {
            self.held.set(self.held.get() + bytes);
        }
        Ok(())
    }

    fn during<T>(self, work: impl FnOnce() -> T) -> T {
        struct Restore(Option<Rc<Allowance>>);
        impl Drop for Restore {
            fn drop(&mut self) {
                ALLOWANCE.set(self.0.take());
            }
        }
        let _restore = Restore(ALLOWANCE.replace(Some(Rc::new(self))));
        work()
    }
}

/// Calls `plan`, which plans a query that may hold `share()` bytes.
pub fn while_planning<T>(share: impl Fn() -> u64 + 'static, plan: impl FnOnce() -> T) -> T {
    Allowance { share: Box::new(share), held: Cell::new(0), call_bytes_max: Cell::new(CONSTANT_BYTES_MAX) }.during(plan)
}

/// Calls `run`, which runs such a query on this thread.
pub fn while_running<T>(share: impl Fn() -> u64 + 'static, run: impl FnOnce() -> T) -> T {
    Allowance { share: Box::new(share), held: Cell::new(0), call_bytes_max: Cell::new(u64::MAX) }.during(run)
}

/// Records that the query holds `bytes` at the end of a turn.
pub fn end_turn(bytes: usize) {
    if let Some(allowance) = Allowance::current() {
        allowance.held.set(bytes as u64);
    }
}

/// Announces a result of about `bytes()`, before it is computed.
///
/// # Errors
/// If the query on this thread has no room for it.
pub fn check(bytes: impl FnOnce() -> u64) -> Result<()> {
    let Some(allowance) = Allowance::current() else { return Ok(()) };
    let bytes = bytes();
    if bytes > allowance.call_bytes_max.get() {
        return Err(out_of_memory(&format!("one call would return {}", format_bytes(bytes))));
    }
    allowance.check(bytes)
}

/// Calls `stages`, of whose values only the batch that they return stays in memory.
///
/// # Errors
/// Theirs, or if the query on this thread has no room for that batch.
pub fn keeping_only_result(stages: impl FnOnce() -> Result<Option<Batch>>) -> Result<Option<Batch>> {
    let Some(allowance) = Allowance::current() else { return stages() };
    let before = allowance.held.get();
    let result = stages();
    let had_large_values = allowance.held.replace(before) > before;
    if had_large_values && let Ok(Some(rows)) = &result {
        allowance.charge(rows.columns().iter().map(bytes_of).sum())?;
    }
    result
}

/// The error of a query that has no room, for this `reason`.
pub fn out_of_memory(reason: &str) -> Error {
    Error::unavailable(format!("the query needs too much memory: {reason}"))
        .with_cause(Cause::QueryMemory)
        .help("select fewer rows or columns, make the query a materialized view, or raise 'memory_limit'")
}

/// The bytes of `values`, without the rest of the buffers that they are a slice of.
pub fn bytes_of(values: &ArrayRef) -> u64 {
    let Some(lists) = values.as_list_opt::<i32>() else {
        return values.to_data().get_slice_memory_size().unwrap_or(0) as u64;
    };
    let offsets = lists.value_offsets();
    let (first, last) = (offsets[0] as usize, offsets[lists.len()] as usize);
    size_of_val(offsets) as u64 + bytes_of(&lists.values().slice(first, last - first))
}

/// True for an [`out_of_memory`] that has passed through DataFusion.
pub(super) fn is_refusal(error: &DataFusionError) -> bool {
    let DataFusionError::External(inner) = error.find_root() else { return false };
    inner.downcast_ref::<Error>().is_some_and(|error| error.cause() == Some(Cause::QueryMemory))
}

/// Computes `expr` for each row of `batch`, within the allowance of this thread if it has one.
pub(super) fn evaluate(expr: &Arc<dyn PhysicalExpr>, batch: &Batch) -> Result<ArrayRef, DataFusionError> {
    let at_once = |rows: &Batch| expr.evaluate(rows)?.into_array(rows.num_rows());
    let rows = batch.num_rows();
    let Some(allowance) = Allowance::current().filter(|_| rows > 0) else { return at_once(batch) };

    let (held, call_bytes_max) = (allowance.held.get(), allowance.call_bytes_max.get());
    let mut piece_rows = (PIECE_BYTES as usize / large_literal_bytes(expr).max(1)).max(1);
    let mut pieces = Vec::new();
    let mut done = 0;
    let mut bytes = 0;
    while done < rows {
        let count = piece_rows.min(rows - done);
        allowance.call_bytes_max.set(if count > 1 { PIECE_BYTES } else { u64::MAX });
        let piece = at_once(&batch.slice(done, count));
        allowance.call_bytes_max.set(call_bytes_max);
        // the body of a lambda has charged its own values, which are gone now
        allowance.held.set(held);
        match piece {
            Err(error) if count > 1 && is_refusal(&error) => piece_rows = count / 2,
            piece => {
                let piece = piece?;
                bytes += bytes_of(&piece);
                pieces.push(piece);
                done += count;
            }
        }
        // a result that is about as large as its input may share the input's buffers
        if bytes >= PIECE_BYTES && bytes > 2 * batch.get_array_memory_size() as u64 {
            allowance.charge(bytes).map_err(|error| DataFusionError::External(Box::new(error)))?;
        }
    }
    if let [whole] = &pieces[..] {
        return Ok(Arc::clone(whole));
    }
    Ok(concat(&pieces.iter().map(AsRef::as_ref).collect::<Vec<&dyn Array>>())?)
}

/// The size of the large constants in `expr`. Most functions repeat a constant argument for each row.
fn large_literal_bytes(expr: &Arc<dyn PhysicalExpr>) -> usize {
    let mut open = vec![expr];
    let mut bytes = 0;
    while let Some(part) = open.pop() {
        let size = part.downcast_ref::<Literal>().map_or(0, |literal| literal.value().size());
        bytes += if size >= LARGE_LITERAL_BYTES { size } else { 0 };
        open.extend(part.children());
    }
    bytes
}
