//! A runtime filter in front of a window join whose one input is an aggregate without keys, as in "the bids with their window's highest price".
//!
//! Such an input has all rows of a window in one epoch, and few of them. They are sent to every worker, which drops its rows of these windows
//! that have no partner, instead of exchanging them. Rows of other windows pass, so the filter has no state.

use super::epoch_buffer::EpochBuffer;
use super::exchange::Packet;
use super::operators::edge_schema;
use super::steps::{Rows, Site, router};
use crate::batch::keys::hash_rows;
use crate::batch::{Batch, take_rows};
use crate::error::Result;
use crate::operator::panes::event_times;
use crate::plan::{Action, Grouping, JoinKind, JoinScope, Plan, Route, StepId, Transform};
use crate::time::{Epoch, Micros};
use std::collections::BTreeMap;
use timely::container::NoopBuilder;
use timely::dataflow::channels::pact::{DistributorPact, Pipeline};
use timely::dataflow::operators::generic::OutputBuilder;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;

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

    /// Builds the operator that filters `rows` by `partners`, the other input of the join at `site`.
    pub fn build<'scope>(self, rows: Rows<'scope>, partners: Rows<'scope>, site: Site) -> Rows<'scope> {
        let plan = &site.local.plan;
        let schemas = [0, 1].map(|side| edge_schema(plan, plan.steps[site.id].inputs[side].from));
        let broadcast = router(&Route::Forward, &schemas[1 - self.port], &site).broadcasting();
        let mut builder = OperatorBuilder::new(format!("filter for {}", site.name()), rows.scope());
        let mut rows = builder.new_input(rows, Pipeline);
        let mut partners = builder.new_input(partners, DistributorPact(|_| broadcast));
        let (output, stream) = builder.new_output();
        let mut output: OutputBuilder<Epoch, NoopBuilder<Packet>> = OutputBuilder::from(output);
        builder.build(move |_| {
            let mut stash: EpochBuffer<(usize, Batch)> = EpochBuffer::new();
            move |frontiers| {
                let _busy = site.busy();
                let take = |port: usize, packet: &mut Packet| site.attempt(|| Ok((port, packet.take(&schemas[port])?)));
                rows.for_each(|message, packet| stash.of(&message).items.extend(take(self.port, packet)));
                partners.for_each(|message, packet| stash.of(&message).items.extend(take(1 - self.port, packet)));
                while let Some((_, input)) = stash.complete(frontiers) {
                    for rows in site.attempt(|| self.filter(input.items)).into_iter().flatten() {
                        output
                            .activate()
                            .session_with_builder(&input.capability)
                            .give_container(&mut Packet::Rows(rows));
                    }
                }
            }
        });
        stream
    }

    /// The rows of the filtered input that may have a partner. `batches` are an epoch of both inputs.
    fn filter(&self, batches: Vec<(usize, Batch)>) -> Result<Vec<Batch>> {
        let (batches, partners): (Vec<_>, Vec<_>) = batches.into_iter().partition(|(port, _)| *port == self.port);
        let mut closed: BTreeMap<Micros, Vec<u64>> = BTreeMap::new();
        for (port, rows) in &partners {
            let ends = event_times(rows.column(self.columns[*port].1))?;
            ends.iter()
                .zip(self.hashes(*port, rows)?)
                .for_each(|(end, hash)| closed.entry(*end).or_default().push(hash));
        }
        if closed.is_empty() {
            return Ok(batches.into_iter().map(|(_, rows)| rows).collect());
        }
        let mut kept = Vec::new();
        for (port, rows) in batches {
            let (hashes, mut picked, mut start) = (self.hashes(port, &rows)?, Vec::new(), 0);
            for of_window in event_times(rows.column(self.columns[port].1))?.chunk_by(Micros::eq) {
                let (keys, end) = (closed.get(&of_window[0]), start + of_window.len() as u32);
                picked.extend(
                    (start..end)
                        .filter(|row| keys.is_none_or(|keys| keys.iter().any(|key| *key == hashes[*row as usize]))),
                );
                start = end;
            }
            match picked.len() {
                0 => {}
                all if all == rows.num_rows() => kept.push(rows),
                _ => kept.push(take_rows(&rows, picked)?),
            }
        }
        Ok(kept)
    }

    fn hashes(&self, port: usize, rows: &Batch) -> Result<Vec<u64>> {
        hash_rows(rows, &self.columns[port].0)
    }
}

fn has_one_row_per_window(plan: &Plan, id: StepId) -> bool {
    let step = &plan.steps[id];
    match &step.action {
        Action::Aggregate(spec) => {
            spec.keys.is_empty() && matches!(spec.grouping, Grouping::Windowed { .. } | Grouping::Attached { .. })
        }
        Action::Transform(stages) => {
            stages.iter().all(|stage| matches!(stage.transform, Transform::Filter(_) | Transform::Project(_)))
                && has_one_row_per_window(plan, step.inputs[0].from)
        }
        _ => false,
    }
}
