//! The operator that puts the rows of materialized views into the view store, where queries read them.
//!
//! All rows go to worker 0. An epoch counts as written when it is in the store. So views that cannot keep up hold the sources
//! back. After a restart a view is opened from its stored layers, or else collections send their rows again; these belong to the epoch before the first one, which is that of
//! the checkpoint. The changes of [partial epochs](super::partial_epochs) are published with the next whole one.

use super::partial_epochs::PartialEpochs;
use super::view_store::ViewStore;
use super::view_writer::ViewWriter;
use crate::context::local::Local;
use crate::epochs::reports::Reports;
use crate::epochs::watermarks::Watermarks;
use crate::exchange::Router;
use crate::source::absent::AbsentTables;
use crate::source::commits::has_whole_commits;
use crate::state::indexes::StoredIndex;
use crate::state::step_checkpoint::StepDelta;
use crate::steps::epoch_buffer::EpochBuffer;
use crate::steps::stateful::StepOutputs;
use crate::steps::{Rows, Site, epoch_of, least};
use highwater_core::batch::changes::added;
use highwater_core::batch::{Batch, with_weight};
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use highwater_plan::StepId;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::channels::pact::{DistributorPact, Pipeline};
use timely::dataflow::operators::Capability;
use timely::dataflow::operators::generic::OutputBuilder;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::dataflow::{Scope, Stream};
use timely::progress::frontier::MutableAntichain;

/// The input of one view.
pub struct ViewInput<'scope> {
    /// The rows of the view.
    pub rows: Rows<'scope>,
    /// Sends the rows to worker 0.
    pub router: Router,
    /// The view's step.
    pub site: Site,
    /// Computes the watermark from the sources that the view depends on.
    pub watermarks: Watermarks,
    /// Set if checkpoints may have the view.
    pub index: Option<StoredIndex>,
}

/// Builds one operator for all views of the plan, in their order. `reports` are those of all sources, sent to each worker. The output
/// has no rows, and tells how far the views are.
pub fn serve<'scope>(
    scope: Scope<'scope, Epoch>,
    mut views: Vec<ViewInput<'scope>>,
    reports: Stream<'scope, Epoch, Reports>,
    view_store: Arc<ViewStore>,
    partial_epochs: Rc<PartialEpochs>,
    absent: Rc<AbsentTables>,
    local: &Local,
) -> Result<StepOutputs<'scope>> {
    // only worker 0 has the rows of views
    let mut writers = Vec::new();
    for ViewInput { site, watermarks, index, .. } in views.iter_mut().filter(|_| scope.index() == 0) {
        let opened = ViewWriter::open(site.clone(), index.take(), watermarks.current());
        writers.push(opened.map_err(|error| error.within(format!("step \"{}\": restore", site.name())))?);
    }
    let mut writers = writers.into_iter();
    let mut builder = OperatorBuilder::new("serve".into(), scope);
    let mut inputs = Vec::new();
    let mut held = Vec::new();
    // for each view, the tables that it reads and that are absent at the start
    let mut awaited: Vec<Vec<StepId>> = Vec::new();
    let is_viewed = |source: &StepId| views.iter().any(|view| local.plan.sources_of(view.site.id).contains(source));
    let lakes = local.plan.sources().filter(|(id, step)| has_whole_commits(&local.plan, step) && is_viewed(id));
    let lakes: Vec<u32> = lakes.map(|(id, _)| id as u32).collect();
    if !lakes.is_empty() {
        partial_epochs.watch();
    }
    for ViewInput { rows, router, site, watermarks, .. } in views {
        let schema = with_weight(&site.local.plan.steps[site.id].schema);
        let read = local.plan.sources_of(site.id);
        if local.plan.sources().any(|(id, step)| read.contains(&id) && step.source.log().is_some()) {
            partial_epochs.watch();
        }
        let sources = local.plan.sources_of(site.id).into_iter();
        awaited.push(Vec::from_iter(sources.filter(|source| local.host_of(*source).is_some())));
        if let Some(writer) = writers.next() {
            site.finished_until(site.local.first_epoch());
            held.push((writer, watermarks));
        }
        inputs.push((builder.new_input(rows, DistributorPact(|_| router)), site, schema));
    }
    let awaits_columns = local.backfill().has_incomplete_rows();
    if awaits_columns {
        partial_epochs.watch();
    }
    if awaits_columns || local.may_begin_in_transaction() {
        partial_epochs.insert(local.first_epoch() - 1);
    }
    let mut reports = builder.new_input(reports, Pipeline);
    let (_, done) = builder.new_output();
    let (deltas, step_deltas) = builder.new_output();
    let mut deltas: OutputBuilder<Epoch, CapacityContainerBuilder<Vec<StepDelta>>> = OutputBuilder::from(deltas);
    let sources: Vec<u32> = local.plan.sources().map(|(id, _)| id as u32).collect();
    let mut of_all_sources = Watermarks::new(&sources, scope.peers(), 0);
    let (control, first, is_local) = (Arc::clone(&local.control), local.first_epoch(), scope.index() == 0);
    // the time of all rows from state
    let restored = local.backfill().state_times(first).end.saturating_sub(1);
    builder.build(move |_| {
        // the last epoch that was given to the writers, if it is not published
        let mut withheld: Option<Epoch> = None;
        let mut has_begun = false;
        let mut stash: EpochBuffer<(usize, Batch)> = EpochBuffer::new();
        // capabilities for the second output, at the epochs that may end with a checkpoint
        let mut for_deltas: BTreeMap<Epoch, Capability<Epoch>> = BTreeMap::new();
        move |frontiers: &[MutableAntichain<Epoch>]| {
            for (view, (batches, site, schema)) in inputs.iter_mut().enumerate() {
                let _busy = site.busy();
                batches.for_each(|message, packet| {
                    let changes = site.attempt(|| {
                        let rows = packet.take(&site.input)?;
                        site.counters.count_input(rows.num_rows());
                        if rows.num_columns() == schema.fields().len() { Ok(rows) } else { added(&rows, schema) }
                    });
                    if let Some(changes) = changes.filter(|changes| is_local && changes.num_rows() > 0) {
                        stash.of_at_least(&message, restored).items.push((view, changes));
                    }
                });
            }
            reports.for_each(|message, batch| {
                if is_local {
                    if batch.iter().any(|(_, report)| report.checkpoint || report.last) {
                        for_deltas.entry(epoch_of(&message)).or_insert_with_key(|epoch| message.delayed(epoch, 1));
                    }
                    stash.of(&message).reports.extend(batch.drain(..).map(|(_, report)| report));
                }
            });
            if control.failed() {
                stash.clear();
                for_deltas.clear();
                return;
            }
            if !is_local {
                return;
            }
            let publish = |epoch: Epoch, held: &mut [(ViewWriter, Watermarks)]| {
                let updates = held.iter_mut().zip(&awaited).map(|((writer, _), sources)| {
                    writer.take_update(sources.iter().any(|source| !absent.has_joined(*source, epoch)))
                });
                view_store.publish(epoch, updates.collect());
            };
            let add = |changes: Vec<(usize, Batch)>, held: &mut [(ViewWriter, Watermarks)]| {
                changes.into_iter().try_for_each(|(view, changes)| {
                    let site = &inputs[view].1;
                    let _busy = site.busy();
                    site.attempt(|| held[view].0.add(&changes))
                })
            };
            while let Some((epoch, gathered)) = stash.complete(frontiers) {
                if add(gathered.items, &mut held).is_none() {
                    return;
                }
                if gathered.reports.iter().any(|report| report.loading && lakes.contains(&report.source)) {
                    partial_epochs.insert(epoch);
                }
                withheld = (epoch + 1 < first || partial_epochs.advance_to(epoch)).then_some(epoch);
                for ((writer, watermarks), (_, site, _)) in held.iter_mut().zip(&inputs) {
                    let _busy = site.busy();
                    let mark = watermarks.complete(gathered.reports.iter().cloned());
                    let ended = site.attempt(|| {
                        writer.end_epoch(mark)?;
                        if withheld.is_some() { writer.withhold() } else { Ok(()) }
                    });
                    if ended.is_none() {
                        return;
                    }
                    site.counters.complete(mark, 0);
                    site.finished_until(first.max(epoch + 1));
                }
                if withheld.is_none() {
                    publish(epoch, &mut held);
                    has_begun = true;
                }
                of_all_sources.complete(gathered.reports);
                if let Some(capability) = for_deltas.remove(&epoch).filter(|_| of_all_sources.checkpoint()) {
                    for ((writer, _), (_, site, _)) in held.iter_mut().zip(&inputs) {
                        let _busy = site.busy();
                        let Some(delta) = site.attempt(|| writer.checkpoint()) else { return };
                        deltas.activate().session_with_builder(&capability).give_container(&mut vec![delta]);
                    }
                }
            }
            let Some(least) = least(frontiers) else {
                withheld.take().into_iter().for_each(|epoch| publish(epoch, &mut held));
                return view_store.end();
            };
            // restored rows may still arrive until the frontier reaches the run's first epoch, so no epoch is complete before that
            let complete = least.checked_sub(1).filter(|_| least >= first);
            if let Some(epoch) = complete.filter(|epoch| !partial_epochs.advance_to(*epoch)) {
                // the writers keep changes for subscribers only after their first update
                if withheld.take().is_some() || !has_begun {
                    publish(epoch, &mut held);
                    has_begun = true;
                } else {
                    view_store.reach(epoch);
                }
            }
            // The rows of a restore or of a large epoch may not fit into memory, so they are applied on arrival. No earlier epoch is left
            // to publish.
            add(stash.take_items(least.max(restored)), &mut held);
        }
    });
    Ok(StepOutputs { rows: done, step_deltas })
}
