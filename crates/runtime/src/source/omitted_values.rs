//! Gets the values that a source's updates omit from the step that keeps its newest rows.
//!
//! ```text
//! source ─ batches before the epoch's first omission ───────────────────────────────┬─▶ newest rows
//!    └─ the whole epoch ─┬─────────────────────────────────────────────────▶ fill ──┘        ┆
//!                        └─▶ old keys ══▶ kept rows, on the keys' workers ══▶ ┘ ◀┄┄┄┄ state ┄┘
//! ```
//! An update may change the key, so the old row may be on another worker than the new one. Hence rows are completed on the worker that
//! has read them, where they are in order. An epoch without omissions sends nothing this way.

use super::Reader;
use crate::epochs::output_port::OutputPort;
use crate::exchange::Packet;
use crate::operators::edge_schema;
use crate::state::operator_state::OperatorState;
use crate::steps::dead_letters::dead_letters;
use crate::steps::{Rows, Site, epoch_of, least, router};
use arrow::array::{ArrayRef, AsArray, BooleanArray, UInt32Array};
use arrow::compute::filter_record_batch;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, UInt32Type};
use highwater_connector::bad::Refused;
use highwater_core::batch::changes::{added, negated, weights};
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use highwater_operator::changes::omitted_values::{Filled, Filler, Omission, PartialRows};
use highwater_plan::Route;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::{DistributorPact, Pipeline};
use timely::dataflow::operators::Capability;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;

/// The updates of a batch that omit values, each with its record in case it is refused.
pub(super) type Omissions = Vec<(Omission, HeldRecord)>;

/// A record that may still be refused, and its metadata for a dead letter.
pub(super) type HeldRecord = (Refused, Option<Batch>);

/// The rows that one worker has read in an epoch.
#[derive(Default)]
pub(super) struct PartialEpoch {
    batches: Vec<PartialRows>,
    /// The record of each omission.
    records: Vec<HeldRecord>,
}

type PartialEpochs = Vec<Rc<PartialEpoch>>;

/// The source's side: it holds batches back from the epoch's first omission on.
pub(super) struct Holder {
    open: PartialEpoch,
    /// The number of the open epoch's batches that are before its last truncation.
    truncated: usize,
    output: OutputPort<PartialEpochs>,
}

impl Holder {
    /// Adds an output to the source's operator.
    pub(super) fn new<'scope>(
        builder: &mut OperatorBuilder<'scope, Epoch>,
    ) -> (Self, Stream<'scope, Epoch, PartialEpochs>) {
        let (output, stream) = OutputPort::new(builder);
        (Holder { open: PartialEpoch::default(), truncated: 0, output }, stream)
    }

    /// Notes a batch of the open epoch. True if it is held back.
    pub(super) fn hold(&mut self, rows: &Batch, omissions: Omissions) -> bool {
        let (omissions, records): (Vec<_>, Vec<_>) = omissions.into_iter().unzip();
        self.open.batches.push(PartialRows { rows: rows.clone(), omissions });
        self.open.records.extend(records);
        !self.open.records.is_empty()
    }

    /// Adds deletions of the rows of the open epoch, because the table is truncated. Returns those that are not held back.
    pub(super) fn delete_earlier_rows(&mut self) -> Result<Vec<Batch>> {
        let deletions_of = |PartialRows { rows, .. }: &PartialRows| {
            let is_added: BooleanArray = weights(rows).iter().map(|weight| Some(*weight > 0)).collect();
            negated(&filter_record_batch(rows, &is_added).map_err(from_arrow)?)
        };
        let mut deletions = self.open.batches[self.truncated..].iter().map(deletions_of).collect::<Result<Vec<_>>>()?;
        deletions.retain(|rows| rows.num_rows() > 0 && !self.hold(rows, Omissions::new()));
        self.truncated = self.open.batches.len();
        Ok(deletions)
    }

    /// Ends the epoch of `capability`.
    pub(super) fn close(&mut self, capability: &Capability<Epoch>) {
        self.truncated = 0;
        let epoch = std::mem::take(&mut self.open);
        if !epoch.records.is_empty() {
            self.output.send(capability, [vec![Rc::new(epoch)]]);
        }
    }
}

/// The epochs of a source in which values are omitted.
pub struct HeldEpochs<'scope> {
    pub(super) epochs: Stream<'scope, Epoch, PartialEpochs>,
    pub(super) reader: Rc<RefCell<Reader>>,
}

impl<'scope> HeldEpochs<'scope> {
    /// Completes the rows from `state`, which is that of the step at `site`. `emitted` is the output of that step, and `every` is true if
    /// it passes on rows that are replaced within an epoch. Returns the rows that were held back, and dead letters.
    pub fn complete(
        self,
        state: Rc<RefCell<OperatorState>>,
        emitted: Rows<'scope>,
        every: bool,
        site: &Site,
    ) -> Result<(Rows<'scope>, Rows<'scope>)> {
        let (filler, keys, rows) = {
            let reader = self.reader.borrow();
            let schema = &site.local.plan.steps[reader.id].schema;
            let keys = schema.project(&reader.step.key).map_err(from_arrow)?;
            let rows = with_worker(&edge_schema(&site.local.plan, reader.id));
            (Rc::new(Filler::new(&reader.step, schema, every)?), with_worker(&keys), rows)
        };
        let requests = request(self.epochs.clone(), Rc::clone(&filler), Arc::clone(&keys), site.clone());
        let kept = look_up(requests, emitted, state, [keys, Arc::clone(&rows)], site.clone());
        Ok(self.fill(kept, rows, filler, site.clone()))
    }

    /// Completes each epoch once all its `kept` rows, which have the columns of `schema`, are there.
    fn fill(
        self,
        kept: Rows<'scope>,
        schema: SchemaRef,
        filler: Rc<Filler>,
        site: Site,
    ) -> (Rows<'scope>, Rows<'scope>) {
        let mut builder = OperatorBuilder::new(format!("fill for {}", site.name()), kept.scope());
        let router = router(&Route::Single, &schema, &site).by_last_column();
        let mut epochs = builder.new_input(self.epochs, Pipeline);
        let mut kept = builder.new_input(kept, DistributorPact(|_| router));
        let (rows, row_stream) = OutputPort::new(&mut builder);
        let (letters, letter_stream) = OutputPort::new(&mut builder);
        let mut outputs = [rows, letters];
        let reader = self.reader;
        builder.build(move |_| {
            let mut held: BTreeMap<Epoch, ([Capability<Epoch>; 2], Rc<PartialEpoch>)> = BTreeMap::new();
            let mut found: BTreeMap<Epoch, Vec<Batch>> = BTreeMap::new();
            move |frontiers| {
                let _busy = site.busy();
                epochs.for_each(|message, epochs| {
                    let epoch = epoch_of(&message);
                    let capabilities = || [0, 1].map(|port| message.delayed(&epoch, port));
                    held.extend(epochs.drain(..).map(|rows| (epoch, (capabilities(), rows))));
                });
                kept.for_each(|message, packet| {
                    found.entry(epoch_of(&message)).or_default().extend(site.attempt(|| packet.take(&schema)));
                });
                let least = least(frontiers);
                for (epoch, (capabilities, partial)) in
                    held.extract_if(.., |epoch, _| least.is_none_or(|least| *epoch < least))
                {
                    let kept = found.remove(&epoch).unwrap_or_default();
                    let Some(batches) = site.attempt(|| {
                        let Filled { rows, refused } = filler.fill(&partial.batches, &kept)?;
                        Ok([rows, Vec::from_iter(reader.borrow_mut().refuse(epoch, refused, &partial.records)?)])
                    }) else {
                        continue;
                    };
                    for ((output, capability), batches) in outputs.iter_mut().zip(&capabilities).zip(batches) {
                        batches.into_iter().for_each(|batch| give(output, capability, batch));
                    }
                }
            }
        });
        (row_stream, letter_stream)
    }
}

impl Reader {
    /// Treats the `errors` of omissions as `on_error` says. Returns their dead letters.
    fn refuse(&mut self, epoch: Epoch, errors: Vec<(usize, Error)>, records: &[HeldRecord]) -> Result<Option<Batch>> {
        let mut refused = Vec::new();
        let mut metadata = Vec::new();
        for (number, error) in errors {
            let (record, of_record) = &records[number];
            if !self.step.bad.on_bad.is_tolerant() {
                return Err(error.within(&record.origin.place));
            }
            refused.push(Refused { reason: error.to_string(), ..record.clone() });
            metadata.push(of_record.clone());
        }
        if refused.is_empty() {
            return Ok(None);
        }
        let no_rows = Batch::new_empty(edge_schema(&self.local.plan, self.id));
        self.sampler.take(epoch, &no_rows, &refused, |_| String::new());
        self.counters.count_read(0, refused.len());
        self.bad_counter.count(&self.step, 0, &refused)?;
        let letters = || dead_letters(&self.local.plan, self.id, &self.step.table, &refused, |n| metadata[n].clone());
        self.step.bad.dead_letters.then(letters).transpose()
    }
}

/// The keys whose kept rows are needed, with the columns of `schema`.
fn request<'scope>(
    epochs: Stream<'scope, Epoch, PartialEpochs>,
    filler: Rc<Filler>,
    schema: SchemaRef,
    site: Site,
) -> Rows<'scope> {
    let mut builder = OperatorBuilder::new(format!("old keys for {}", site.name()), epochs.scope());
    let mut epochs = builder.new_input(epochs, Pipeline);
    let (mut output, stream) = OutputPort::new(&mut builder);
    builder.build(move |_| {
        move |_| {
            epochs.for_each(|message, epochs| {
                for epoch in epochs.drain(..) {
                    let keys = || addressed(&filler.old_keys(&epoch.batches)?, site.local.worker as u32, &schema);
                    if let Some(keys) = site.attempt(keys) {
                        give(&mut output, &message.delayed(&epoch_of(&message), 0), keys);
                    }
                }
            });
        }
    });
    stream
}

/// Answers `requests` from `state`, once its step has `emitted` all earlier epochs. That step cannot finish the epoch of a request before
/// the answer has arrived. `schemas` has the columns of requests and of answers.
fn look_up<'scope>(
    requests: Rows<'scope>,
    emitted: Rows<'scope>,
    state: Rc<RefCell<OperatorState>>,
    [keys, rows]: [SchemaRef; 2],
    site: Site,
) -> Rows<'scope> {
    let mut builder = OperatorBuilder::new(format!("kept rows of {}", site.name()), requests.scope());
    let key: Vec<usize> = (0..keys.fields().len() - 1).collect();
    let router = router(&Route::Key(key.clone()), &keys, &site);
    let mut requests = builder.new_input(requests, DistributorPact(|_| router));
    let (mut output, stream) = OutputPort::new(&mut builder);
    // only its frontier is used, so the dataflow has no cycle
    let mut emitted = builder.new_input_connection(emitted, Pipeline, []);
    builder.build(move |_| {
        let mut waiting: Vec<(Capability<Epoch>, Packet)> = Vec::new();
        move |frontiers| {
            let _busy = site.busy();
            emitted.for_each(|_, _| ());
            requests.for_each(|message, packet| {
                waiting.push((message.delayed(&epoch_of(&message), 0), std::mem::take(packet)));
            });
            for (capability, mut packet) in
                waiting.extract_if(.., |(capability, _)| !frontiers[1].less_than(capability.time()))
            {
                let answer = site.attempt(|| {
                    let request = packet.take(&keys)?;
                    let found =
                        state.borrow_mut().operator().rows_of_keys(&request.project(&key).map_err(from_arrow)?)?;
                    let Some(found) = found else { return Ok(None) };
                    let worker = request.column(key.len()).as_primitive::<UInt32Type>().value(0);
                    addressed(&added(&found, &site.input)?, worker, &rows).map(Some)
                });
                answer.into_iter().flatten().for_each(|rows| give(&mut output, &capability, rows));
            }
        }
    });
    stream
}

/// `schema` with a last column for the worker that has sent a request.
fn with_worker(schema: &Schema) -> SchemaRef {
    let worker = Arc::new(Field::new("worker", DataType::UInt32, false));
    Arc::new(Schema::new(schema.fields().iter().cloned().chain([worker]).collect::<Vec<_>>()))
}

/// `rows` with `worker` in the last column of `schema`.
fn addressed(rows: &Batch, worker: u32, schema: &SchemaRef) -> Result<Batch> {
    let worker: ArrayRef = Arc::new(UInt32Array::from_value(worker, rows.num_rows()));
    batch_of(Arc::clone(schema), rows.columns().iter().cloned().chain([worker]).collect(), rows.num_rows())
}

fn give(output: &mut OutputPort<Packet>, capability: &Capability<Epoch>, rows: Batch) {
    if rows.num_rows() > 0 {
        output.send(capability, [Packet::Rows(rows)]);
    }
}
