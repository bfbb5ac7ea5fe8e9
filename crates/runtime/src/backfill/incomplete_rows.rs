//! Keeps rows from a new query while they lack its columns.
//!
//! The state of a table has placeholders in the columns that no query has read before: NULL, or a blank value if they are NOT NULL. It may
//! also lack positions. A new snapshot, or the table read again, then completes these rows. A query that saw them in between could fail on
//! a value which the table never had.

use crate::epochs::output_port::OutputPort;
use crate::epochs::reports::Reports;
use crate::steps::epoch_buffer::{EpochBuffer, EpochInput};
use crate::steps::{Rows, Site, least};
use arrow::array::make_comparator;
use arrow::compute::SortOptions;
use highwater_core::batch::changes::{consolidated, with_unit_weights};
use highwater_core::batch::{BATCH_ROWS, Batch, blank_column, from_arrow, take_rows};
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use highwater_plan::Position;
use highwater_plan::operator::Output;
use std::collections::BTreeMap;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;

/// Holds the changes of `rows` that lack all of `columns`, and passes on what is left of them when the table is complete: at the end of
/// its snapshot if it `has_snapshot`, else before the first epoch. `reports` are those of the table.
pub fn hold_incomplete<'scope>(
    rows: Rows<'scope>,
    reports: Stream<'scope, Epoch, Reports>,
    columns: Vec<usize>,
    has_snapshot: bool,
    site: Site,
) -> Rows<'scope> {
    let mut builder = OperatorBuilder::new("incomplete rows".into(), rows.scope());
    let mut batches = builder.new_input(rows, Pipeline);
    let mut reports = builder.new_input(reports, Pipeline);
    let (mut output, stream) = OutputPort::new(&mut builder);
    let end_of_past = site.local.first_epoch() - 1;
    builder.build(move |_| {
        let (mut stash, mut out) = (EpochBuffer::new(), Output::default());
        let mut held = Some(Vec::new());
        move |frontiers| {
            batches.for_each(|message, packet| {
                let epoch = output.hold(&message);
                stash.of(epoch).items.extend(site.attempt(|| packet.take(&site.input)));
                // if a row were passed on in the first epoch, its deletion in that epoch would cancel it and not reach the sink
                stash.of(epoch.max(end_of_past));
            });
            reports.for_each(|message, reports| stash.add_reports(output.hold(&message), reports));
            while let Some((epoch, EpochInput { reports, items })) = stash.pop_complete(least(frontiers)) {
                let is_complete = if has_snapshot {
                    reports.iter().any(|report| report.reset.is_some())
                } else {
                    epoch >= end_of_past
                };
                site.attempt(|| {
                    items.into_iter().try_for_each(|changes| sort_out(changes, &columns, held.as_mut(), &mut out))?;
                    let Some(held) = held.take_if(|_| is_complete) else { return Ok(()) };
                    let left = with_unit_weights(consolidated(&held, &site.input)?)?;
                    let starts = (0..left.num_rows()).step_by(BATCH_ROWS);
                    starts.for_each(|start| out.push(left.slice(start, BATCH_ROWS.min(left.num_rows() - start))));
                    Ok(())
                });
                output.send_rows(&output.at(epoch), &mut out, &site.counters);
            }
            output.release_before(stash.first_epoch());
        }
    });
    stream
}

/// Adds those of `changes` that lack all of `columns` to `held`, if there is one, and the others to `out`.
fn sort_out(changes: Batch, columns: &[usize], held: Option<&mut Vec<Batch>>, out: &mut Output) -> Result<()> {
    let Some(held) = held else {
        out.push(changes);
        return Ok(());
    };
    let (incomplete, whole) = split_incomplete(&changes, columns)?;
    held.push(incomplete);
    out.push(whole);
    Ok(())
}

/// Splits `changes` into the rows that lack all of `columns`, and the others.
fn split_incomplete(changes: &Batch, columns: &[usize]) -> Result<(Batch, Batch)> {
    let position = changes.schema().index_of(Position::field().name()).ok();
    let mut blanks = BTreeMap::new();
    for &column in columns.iter().filter(|column| !changes.schema_ref().field(**column).is_nullable()) {
        let values = changes.column(column);
        let compare = make_comparator(values, &blank_column(values.data_type(), 1)?, SortOptions::default());
        blanks.insert(column, compare.map_err(from_arrow)?);
    }
    let lacks = |column: usize, row: usize| match blanks.get(&column) {
        _ if position == Some(column) => Position::at(changes.column(column), row) == Position::UNKNOWN,
        Some(compare_with_blank) => compare_with_blank(row, 0).is_eq(),
        None => changes.column(column).is_null(row),
    };
    let is_incomplete = |row: &u32| columns.iter().all(|column| lacks(*column, *row as usize));
    let (incomplete, whole): (Vec<u32>, Vec<u32>) = (0..changes.num_rows() as u32).partition(is_incomplete);
    Ok((take_rows(changes, incomplete)?, take_rows(changes, whole)?))
}
