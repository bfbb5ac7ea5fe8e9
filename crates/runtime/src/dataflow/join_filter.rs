//! A runtime filter in front of a window join whose one input is an aggregate without keys, as in "the bids with their window's highest price".
//!
//! Such an input has all rows of a window in one epoch, and few of them. They are sent to every worker, which drops its rows of these windows
//! that have no partner, instead of exchanging them. Rows of other windows pass, so the filter has no state.

use crate::epochs::output_port::OutputPort;
use crate::exchange::Packet;
use crate::operators::edge_schema;
use crate::steps::epoch_buffer::EpochBuffer;
use crate::steps::{Rows, Site, least};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::keys::hash_rows;
use highwater_core::batch::{Batch, take_rows};
use highwater_core::error::Result;
use highwater_core::time::{Epoch, Micros};
use highwater_operator::event_time::event_times;
use highwater_plan::{Action, Grouping, JoinKind, JoinScope, Plan, StepId};
use std::collections::BTreeMap;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::Operator;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::dataflow::operators::vec::Broadcast;

/// A row of the build side: the end of its window, and the hash of its key.
type Partner = (Micros, u64);

/// Input of the filter.
enum Item {
    Rows(Batch),
    Partner(Partner),
}

/// The filter of one input of a join.
pub struct JoinFilter {
    /// The input that is filtered.
    port: usize,
    /// For each input: the key columns, and the column with the window's end.
    columns: [(Vec<usize>, usize); 2],
}

impl JoinFilter {
    /// The filter for input `port` of step `id`, if it can have one.
    pub fn of(plan: &Plan, id: StepId, port: usize) -> Option<Self> {
        let step = &plan.steps[id];
        let Action::Join(spec) = &step.action else { return None };
        let JoinScope::InWindows(windows) = spec.scope else { return None };
        let applies = matches!(spec.kind, JoinKind::Inner | JoinKind::Semi)
            && !spec.sides[port].keys.is_empty()
            && has_one_row_per_window(plan, step.inputs[1 - port].from);
        applies.then(|| JoinFilter {
            port,
            columns: [0, 1].map(|side| (spec.sides[side].keys.clone(), windows[side].end)),
        })
    }

    /// Builds the operator that filters `rows` by `build_side`, the other input of the join at `site`.
    pub fn build<'scope>(self, rows: Rows<'scope>, build_side: Rows<'scope>, site: Site) -> Rows<'scope> {
        let plan = &site.local.plan;
        let schema = |side: usize| edge_schema(plan, plan.steps[site.id].inputs[side].from);
        let partners = self.partners(build_side, schema(1 - self.port), site.clone()).broadcast();
        let schema = schema(self.port);
        let mut builder = OperatorBuilder::new(format!("filter for {}", site.name()), rows.scope());
        let mut rows = builder.new_input(rows, Pipeline);
        let mut partners = builder.new_input(partners, Pipeline);
        let (mut output, stream) = OutputPort::new(&mut builder);
        builder.build(move |_| {
            let mut stash: EpochBuffer<Item> = EpochBuffer::new();
            move |frontiers| {
                let _busy = site.busy();
                rows.for_each(|message, packet| {
                    stash.of(output.hold(&message)).items.extend(site.attempt(|| packet.take(&schema)).map(Item::Rows));
                });
                partners.for_each(|message, some| {
                    stash.of(output.hold(&message)).items.extend(some.drain(..).map(Item::Partner));
                });
                while let Some((epoch, input)) = stash.pop_complete(least(frontiers)) {
                    let kept = site.attempt(|| self.filter(input.items)).unwrap_or_default();
                    kept.into_iter().for_each(|rows| output.send(&output.at(epoch), [Packet::Rows(rows)]));
                }
                output.release_before(stash.first_epoch());
            }
        });
        stream
    }

    /// Reduces the rows of the build side, which have the columns of `schema`, to what the filter compares.
    fn partners<'scope>(
        &self,
        rows: Rows<'scope>,
        schema: SchemaRef,
        site: Site,
    ) -> Stream<'scope, Epoch, Vec<Partner>> {
        let (keys, end) = self.columns[1 - self.port].clone();
        let of_packet = move |packet: &mut Packet| -> Result<Vec<Partner>> {
            let rows = packet.take(&schema)?;
            Ok(event_times(rows.column(end))?.iter().copied().zip(hash_rows(&rows, &keys)?).collect())
        };
        rows.unary::<CapacityContainerBuilder<_>, _, _, _>(Pipeline, "partners", move |_, _| {
            move |input, output| {
                input.for_each(|message, packet| {
                    output.session(&message).give_iterator(site.attempt(|| of_packet(packet)).into_iter().flatten());
                });
            }
        })
    }

    /// The rows of the filtered input that may have a partner. `items` are an epoch of both inputs.
    fn filter(&self, items: Vec<Item>) -> Result<Vec<Batch>> {
        let (mut batches, mut closed) = (Vec::new(), BTreeMap::<Micros, Vec<u64>>::new());
        for item in items {
            match item {
                Item::Rows(rows) => batches.push(rows),
                Item::Partner((end, hash)) => closed.entry(end).or_default().push(hash),
            }
        }
        if closed.is_empty() {
            return Ok(batches);
        }
        let (keys, end) = &self.columns[self.port];
        let mut kept = Vec::new();
        for rows in batches {
            let (hashes, mut selected, mut start) = (hash_rows(&rows, keys)?, Vec::new(), 0);
            for of_window in event_times(rows.column(*end))?.chunk_by(Micros::eq) {
                let (keys, end) = (closed.get(&of_window[0]), start + of_window.len() as u32);
                selected.extend(
                    (start..end)
                        .filter(|row| keys.is_none_or(|keys| keys.iter().any(|key| *key == hashes[*row as usize]))),
                );
                start = end;
            }
            match selected.len() {
                0 => {}
                all if all == rows.num_rows() => kept.push(rows),
                _ => kept.push(take_rows(&rows, selected)?),
            }
        }
        Ok(kept)
    }
}

fn has_one_row_per_window(plan: &Plan, id: StepId) -> bool {
    let step = &plan.steps[id];
    match &step.action {
        Action::Aggregate(spec) => {
            spec.keys.is_empty() && matches!(spec.grouping, Grouping::Windowed { .. } | Grouping::Attached { .. })
        }
        Action::Transform(stages) => {
            stages.iter().all(|stage| stage.transform.never_repeats_rows())
                && has_one_row_per_window(plan, step.inputs[0].from)
        }
        _ => false,
    }
}
