//! Turns batches into rows of a collection, and back.

use super::sorting::{Encoded, EncodedBuilder, Packed, Sorted};
use super::{Collected, Nulls, Row, Split};
use crate::exchange::Packet;
use crate::steps::{Rows, Site, epoch_of};
use arrow::array::{Array, ArrayRef, AsArray, Int64Array};
use arrow::datatypes::{Int64Type, Schema, SchemaRef};
use differential_dataflow::AsCollection;
use highwater_core::batch::changes::with_unit_weights;
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, batch_of, with_weight};
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use highwater_operator::results::RESULT_ROWS;
use highwater_operator::transform::insertions;
use highwater_plan::Emit;
use std::collections::BTreeMap;
use std::sync::Arc;
use timely::container::NoopBuilder;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::{ParallelizationContract, Pipeline};
use timely::dataflow::operators::Capability;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::dataflow::operators::generic::{Operator as _, OutputBuilder};

/// The changes of an epoch that is not complete.
type Open = (Capability<Epoch>, Vec<Encoded>);

/// Encodes rows, split into key and other columns. A key with a NULL begins with the mark of `nulls`, if there is one, any
/// other key with 0.
pub fn enter<'scope>(
    rows: Rows<'scope>,
    route: impl ParallelizationContract<Epoch, Packet>,
    site: Site,
    split: Split,
    nulls: Nulls,
) -> Stream<'scope, Epoch, Encoded> {
    let mut builder = OperatorBuilder::new(format!("enter {}", site.name()), rows.scope());
    let mut batches = builder.new_input(rows, route);
    builder.set_notify_for(0, timely::progress::operate::FrontierInterest::Never);
    let (output, stream) = builder.new_output();
    let mut output: OutputBuilder<Epoch, NoopBuilder<Encoded>> = OutputBuilder::from(output);
    builder.build(move |_| {
        move |_| {
            let _busy = site.busy();
            batches.for_each(|capability, packet| {
                let epoch = epoch_of(&capability);
                let encoded = site.attempt(|| encode(&site.take_input(packet)?, epoch, &split, nulls));
                if let Some(mut encoded) = encoded {
                    output.activate().session_with_builder(&capability).give_container(&mut encoded);
                }
            });
        }
    });
    stream
}

/// Encodes whole rows, without a key, as a collection.
pub fn enter_unkeyed<'scope>(
    rows: Rows<'scope>,
    site: Site,
    columns: &Schema,
) -> Result<Collected<'scope, Epoch, Row>> {
    let split = Split::new(columns, &[])?;
    let stream = enter(rows, Pipeline, site, split, Nulls::Equal).unary(Pipeline, "rows", |_, _| {
        move |input, output| {
            input.for_each(|capability, encoded: &mut Encoded| {
                let rows = encoded.rest.iter().zip(&encoded.weights);
                let rows = rows.map(|(row, weight)| (Row::from(row), encoded.epoch, *weight));
                output.session(&capability).give_iterator(rows);
            });
        }
    });
    Ok(stream.as_collection())
}

fn encode(batch: &Batch, epoch: Epoch, split: &Split, nulls: Nulls) -> Result<Encoded> {
    let weights = match batch.columns().get(split.width) {
        Some(weights) => weights.as_primitive::<Int64Type>().values().to_vec(),
        None => vec![1; batch.num_rows()],
    };
    Ok(Encoded { epoch, keys: keys_of(batch, split, nulls)?, rest: pack(&split.rest, batch, &[])?, weights })
}

/// Encodes the keys of a batch's rows.
pub fn keys_of(batch: &Batch, split: &Split, nulls: Nulls) -> Result<Packed> {
    let mut marks = vec![0_u8; batch.num_rows()];
    if let Nulls::OfSide(mark) = nulls {
        for column in split.key.columns().iter().map(|column| batch.column(*column)).filter(|c| c.null_count() > 0) {
            (0..column.len()).filter(|row| column.is_null(*row)).for_each(|row| marks[row] = mark);
        }
    }
    pack(&split.key, batch, &marks)
}

/// Encodes the rows of `batch` into one buffer. If there are `marks`, each row begins with its own.
fn pack(coder: &Coder, batch: &Batch, marks: &[u8]) -> Result<Packed> {
    let (rows, mut packed) = (coder.encode(batch)?, Packed::default());
    let mark = |row: usize| marks.get(row..row + 1).unwrap_or_default();
    (0..batch.num_rows()).for_each(|n| packed.push(&[mark(n), rows.row(n)]));
    Ok(packed)
}

/// Decoder that turns the encoded rows of a collection into the columns of a step.
pub struct Output {
    /// Decodes the rows.
    pub coder: Coder,
    /// For each column of the step, its index among the coder's columns.
    pub places: Vec<usize>,
}

/// When rows leave a collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// When their epoch is complete, as its consolidated changes.
    Complete,
    /// At once, as none of them can be retracted. A step whose output has retractions waits for the complete epoch all the
    /// same.
    AtOnce,
}

/// Decodes rows into batches, with weights if the step's output has retractions.
pub fn leave<'scope>(rows: Stream<'scope, Epoch, Encoded>, output: Output, when: When, site: Site) -> Rows<'scope> {
    let step = &site.local.plan.steps[site.id];
    let (updating, schema) = (step.emit == Emit::Updating, Arc::clone(&step.schema));
    let mut builder = OperatorBuilder::new(format!("leave {}", site.name()), rows.scope());
    let mut updates = builder.new_input(rows, Pipeline);
    let (out, stream) = builder.new_output();
    let mut out: OutputBuilder<Epoch, NoopBuilder<Packet>> = OutputBuilder::from(out);
    builder.build(move |_| {
        let mut open: BTreeMap<Epoch, Open> = BTreeMap::new();
        move |frontiers| {
            let _busy = site.busy();
            let mut out = out.activate();
            let mut send = |capability: &Capability<Epoch>, rows: &[(&[u8], i64)]| {
                for rows in rows.chunks(RESULT_ROWS) {
                    let Some(batch) = site.attempt(|| decode(rows, &output, updating, &schema)) else { return };
                    site.counters.count_output(batch.num_rows());
                    out.session_with_builder(capability).give_container(&mut Packet::Rows(batch));
                }
            };
            updates.for_each(|capability, rows: &mut Encoded| {
                let rows = std::mem::take(rows);
                let capability = capability.delayed(&rows.epoch, 0);
                if updating || when == When::Complete {
                    open.entry(rows.epoch).or_insert_with(|| (capability, Vec::new())).1.push(rows);
                } else {
                    send(&capability, &rows.rest.iter().zip(rows.weights.iter().copied()).collect::<Vec<_>>());
                }
            });
            if site.local.control.failed() {
                open.clear();
            }
            let least = frontiers[0].frontier().first().copied();
            while let Some(entry) = open.first_entry().filter(|entry| least.is_none_or(|least| *entry.key() < least)) {
                let (capability, parts) = entry.remove();
                send(&capability, &Sorted::of(parts).rest().collect::<Vec<_>>());
            }
        }
    });
    stream
}

/// Collects single rows into larger containers.
pub fn gathered<'scope>(rows: Collected<'scope, Epoch, Row>) -> Stream<'scope, Epoch, Encoded> {
    rows.inner.unary::<EncodedBuilder, _, _, _>(Pipeline, "gather", |_, _| {
        move |input, output| {
            input.for_each(|capability, updates: &mut Vec<(Row, Epoch, i64)>| {
                output.session_with_builder(&capability).give_iterator(updates.drain(..));
            });
        }
    })
}

fn decode(changes: &[(&[u8], i64)], output: &Output, updating: bool, schema: &SchemaRef) -> Result<Batch> {
    let decoded = output.coder.decode(changes.iter().map(|(row, _)| *row))?;
    let mut columns: Vec<ArrayRef> = output.places.iter().map(|place| Arc::clone(&decoded[*place])).collect();
    columns.push(Arc::new(changes.iter().map(|(_, weight)| *weight).collect::<Int64Array>()));
    let changes = with_unit_weights(batch_of(with_weight(schema), columns, changes.len())?)?;
    if updating {
        return Ok(changes);
    }
    // an append-only output has no retractions: one here means that a row was removed because nothing can match it any more
    insertions(&changes, schema)
}

/// Drops rows before epoch `first`: after a restart collections send their old results again, which have left in an earlier
/// run.
pub fn drop_replayed(rows: Rows<'_>, first: Epoch) -> Rows<'_> {
    keep_epochs(rows, move |epoch| epoch >= first)
}

/// Drops the rows of all epochs but those that are kept.
pub fn keep_epochs(rows: Rows<'_>, is_kept: impl Fn(Epoch) -> bool + 'static) -> Rows<'_> {
    let mut builder = OperatorBuilder::new("fresh".into(), rows.scope());
    let mut batches = builder.new_input(rows, Pipeline);
    builder.set_notify_for(0, timely::progress::operate::FrontierInterest::Never);
    let (out, stream) = builder.new_output();
    let mut out: OutputBuilder<Epoch, NoopBuilder<Packet>> = OutputBuilder::from(out);
    builder.build(move |_| {
        move |_| {
            batches.for_each(|capability, packet| {
                if capability.least().is_some_and(|epoch| is_kept(*epoch)) {
                    out.activate().session_with_builder(&capability).give_container(packet);
                }
            });
        }
    });
    stream
}
