//! Reads the keys that a sink had at the restored checkpoint, as the entries of a [key log](crate::state::key_log).

use crate::epochs::orders::Orders;
use crate::epochs::output_port::OutputPort;
use crate::state::stored_state::StoredState;
use crate::steps::poller::Poller;
use crate::steps::{Rows, Site};
use arrow::array::{ArrayRef, AsArray, Int64Array, make_comparator, new_null_array};
use arrow::compute::{SortOptions, cast};
use arrow::datatypes::{DataType, Int64Type, SchemaRef};
use highwater_checkpoint::sink_keys::SinkKeys;
use highwater_core::batch::changes::negated;
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, blank_column, from_arrow, select_rows};
use highwater_core::error::{Error, Result};
use highwater_core::state::Table;
use highwater_core::state::records::Combine;
use highwater_core::time::Epoch;
use highwater_operator::changes::upsert;
use highwater_plan::operator::{Operator, Output};
use std::ops::Range;
use std::sync::Arc;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;

/// Limit for the number of passes over the state, each of which reads all of its deltas.
const PASSES_MAX: u64 = 64;

/// The entries of this worker's key groups, at time 0, with the columns of `site`. Those of one key are in order.
///
/// The keys of an `other` checkpoint than the restored one come at time 1, and all count as written, because the target may be at any point
/// in between.
///
/// A follower's primary goes on writing keys, so it reads those of the last checkpoint, once its `orders` have told it to go live.
pub(crate) fn read_former_keys(
    orders: Stream<'_, Epoch, Orders>,
    keys: SinkKeys,
    other: Option<Epoch>,
    site: Site,
) -> Rows<'_> {
    let scope = orders.scope();
    let mut builder = OperatorBuilder::new("former keys".into(), scope);
    let (mut output, stream) = OutputPort::new(&mut builder);
    let mut orders = builder.new_input_connection(orders, Pipeline, []);
    let mut poller = Poller::new(scope, builder.operator_info().address);
    builder.build(move |mut capabilities| {
        let mut unread = site.local.groups();
        capabilities.iter_mut().for_each(|capability| capability.downgrade(&other.is_some().into()));
        move |frontiers| {
            orders.for_each(|_, _| {});
            let Some(mut capability) = capabilities.pop() else { return };
            if site.local.is_following() {
                return capabilities.extend(frontiers[0].frontier().first().map(|open| capability.delayed(open)));
            }
            site.local.mode.correction_time().iter().for_each(|time| capability.downgrade(time));
            let mut out = Output::default();
            let read = site.attempt(|| read_next_groups(&keys, other, &mut unread, &site, &mut out));
            output.send_rows(&capability, &mut out, &site.counters);
            if read.is_some() && !unread.is_empty() {
                capabilities.push(capability);
                poller.poll_now();
            }
        }
    });
    stream
}

/// Reads as many of the `unread` key groups as the memory budget allows.
fn read_next_groups(
    keys: &SinkKeys,
    other: Option<Epoch>,
    unread: &mut Range<usize>,
    site: &Site,
    out: &mut Output,
) -> Result<()> {
    let local = &site.local;
    let manifest = other.map_or(local.mode.former_checkpoint(), |epoch| local.backfill().other_checkpoints.get(&epoch));
    let Some((checkpoints, manifest)) = local.mode.restores_from().zip(manifest) else {
        return Err(Error::internal("the checkpoint with the former keys is missing"));
    };
    let manifest = manifest.with_state_of(keys)?;
    let stored = StoredState::new(&checkpoints.store, &manifest, &keys.state);
    let passes = (stored.bytes() / local.context.workers as u64).div_ceil(local.budget.epoch_bytes());
    let width = local.groups().len().div_ceil(passes.clamp(1, PASSES_MAX) as usize);
    let groups = unread.start..unread.end.min(unread.start + width);
    unread.start = groups.end;
    stored.read(&groups, Combine::Replace, &mut |delta| {
        for table in delta.iter().filter(|table| table.name != upsert::UNTRACKED) {
            let entries = entries_of(table, keys, other.is_some(), &site.input)?;
            for start in (0..entries.num_rows()).step_by(BATCH_ROWS) {
                out.push(entries.slice(start, BATCH_ROWS.min(entries.num_rows() - start)));
            }
        }
        Ok(())
    })
}

/// The entries for the rows of `table`, with the types of `schema`. A key that a cast would alter is left out: it would name another row.
fn entries_of(table: &Table, keys: &SinkKeys, are_all_written: bool, schema: &SchemaRef) -> Result<Batch> {
    let count = table.rows.num_rows();
    let column_at = |index: Option<&usize>| {
        let column = index.and_then(|index| table.rows.columns().get(*index));
        column.ok_or_else(|| Error::corrupt(format!("the state \"{}\" lacks a column of the sink's key", keys.state)))
    };
    let mut unaltered: Vec<u32> = (0..count as u32).collect();
    let mut columns = Vec::new();
    for (column, field) in keys.columns.iter().zip(schema.fields()) {
        let stored = column_at(table.keys.get(column.index))?;
        let converted = cast_or_null(stored, field.data_type());
        if stored.data_type() != field.data_type() {
            let back = cast_or_null(&converted, stored.data_type());
            let compare = make_comparator(stored, &back, SortOptions::default()).map_err(from_arrow)?;
            unaltered.retain(|row| compare(*row as usize, *row as usize).is_eq());
        }
        columns.push(converted);
    }
    let weights = match &keys.count_column {
        _ if are_all_written => Int64Array::from_value(1, count),
        None => Int64Array::from_value(if table.name == upsert::DELETED { -1 } else { 1 }, count),
        Some(index) => {
            let counts = cast(column_at(Some(index))?, &DataType::Int64).map_err(from_arrow)?;
            let weights = counts.as_primitive::<Int64Type>().iter().map(|rows| if rows > Some(0) { 1 } else { -1 });
            Int64Array::from_iter_values(weights)
        }
    };
    columns.push(Arc::new(weights));
    select_rows(&batch_of(Arc::clone(schema), columns, count)?, unaltered)
}

fn cast_or_null(column: &ArrayRef, to: &DataType) -> ArrayRef {
    cast(column, to).unwrap_or_else(|_| new_null_array(to, column.len()))
}

/// Turns entries into the changes that undo them, with placeholders outside the key.
pub(crate) struct UndoEntries {
    pub key: Vec<usize>,
    /// The columns of the sink's input, and the weight.
    pub schema: SchemaRef,
}

impl Operator for UndoEntries {
    fn on_batch(&mut self, entries: Batch, out: &mut Output) -> Result<()> {
        // the former query may have allowed NULL in the key
        let fits = |row: &u32| {
            let mut columns = self.key.iter().zip(entries.columns());
            columns.all(|(column, values)| self.schema.field(*column).is_nullable() || values.is_valid(*row as usize))
        };
        let entries = negated(&select_rows(&entries, (0..entries.num_rows() as u32).filter(fits).collect())?)?;
        let count = entries.num_rows();
        let weight = self.schema.fields().len() - 1;
        let mut columns = Vec::new();
        for (column, field) in self.schema.fields().iter().enumerate() {
            columns.push(match self.key.iter().chain([&weight]).position(|known| *known == column) {
                Some(index) => Arc::clone(entries.column(index)),
                None if field.is_nullable() => new_null_array(field.data_type(), count),
                None => blank_column(field.data_type(), count)?,
            });
        }
        out.push(batch_of(Arc::clone(&self.schema), columns, count)?);
        Ok(())
    }
}
