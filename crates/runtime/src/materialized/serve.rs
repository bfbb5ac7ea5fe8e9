//! The operator that puts the rows of materialized views into the view store, where queries read them.
//!
//! All rows go to worker 0. An epoch counts as written when it is in the store. So views that cannot keep up hold the sources
//! back. After a restart a view is opened from its stored layers, or else collections send their rows again; these belong to the epoch before the first one, which is that of
//! the checkpoint. The changes of [partial epochs](super::partial_epochs) are published with the next whole one.

use super::partial_epochs::PartialEpochs;
use super::view_store::ViewStore;
use super::view_writer::ViewWriter;
use crate::context::local::Local;
use crate::epochs::output_port::OutputPort;
use crate::epochs::reports::Reports;
use crate::epochs::watermarks::Watermarks;
use crate::exchange::{Packet, Router};
use crate::source::absent::AbsentTables;
use crate::source::commits::has_whole_commits;
use crate::state::indexes::StoredIndex;
use crate::state::step_checkpoint::StepDelta;
use crate::steps::epoch_buffer::{EpochBuffer, EpochInput};
use crate::steps::stateful::StepOutputs;
use crate::steps::{Rows, Site, least};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::changes::added;
use highwater_core::batch::{Batch, with_weight};
use highwater_core::error::Result;
use highwater_core::time::{Epoch, Report};
use highwater_plan::StepId;
use std::collections::BTreeSet;
use std::mem::take;
use std::rc::Rc;
use std::sync::Arc;
use timely::dataflow::channels::pact::{DistributorPact, Pipeline};
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::dataflow::{Scope, Stream};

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
    // Only worker 0 has the rows of views. Restoring them may fail, which it must not while an operator is half built.
    let mut server = None;
    if scope.index() == 0 {
        let open = |view: &mut ViewInput| View::open(view.site.clone(), take(&mut view.watermarks), view.index.take());
        let opened = views.iter_mut().map(open).collect::<Result<_>>()?;
        server = Some(ViewServer::new(opened, view_store, partial_epochs, absent, local));
    }
    let mut builder = OperatorBuilder::new("serve".into(), scope);
    let connect = |view: ViewInput<'scope>| (builder.new_input(view.rows, DistributorPact(|_| view.router)), view.site);
    let mut inputs = Vec::from_iter(views.into_iter().map(connect));
    let mut reports = builder.new_input(reports, Pipeline);
    let (mut done, rows) = OutputPort::new(&mut builder);
    let (mut deltas, step_deltas) = OutputPort::new(&mut builder);

    builder.build(move |_| {
        move |frontiers| {
            let Some(server) = &mut server else { return reports.for_each(|_, _| {}) };
            for (view, (input, site)) in inputs.iter_mut().enumerate() {
                let _busy = site.busy();
                input.for_each(|message, packet| server.on_batch(done.hold(&message), view, packet));
            }
            reports.for_each(|message, reports| {
                deltas.hold(&message);
                server.on_reports(done.hold(&message), reports);
            });
            server.on_frontier(least(frontiers), &mut |epoch, delta| deltas.send(&deltas.at(epoch), [vec![delta]]));
            done.release_before(server.stash.first_epoch());
            deltas.release_before(server.checkpoints.first().copied());
        }
    });
    Ok(StepOutputs { rows, step_deltas })
}

/// Applies the changes of all views, and publishes them together, so that a query sees all views at the same epoch.
struct ViewServer {
    local: Local,
    store: Arc<ViewStore>,
    partial_epochs: Rc<PartialEpochs>,
    absent: Rc<AbsentTables>,
    views: Vec<View>,
    /// The changes of incomplete epochs, each with the index of its view.
    stash: EpochBuffer<(usize, Batch)>,
    /// Those epochs in the stash that may end with a checkpoint.
    checkpoints: BTreeSet<Epoch>,
    /// Follows all sources, to tell which of them do.
    of_all_sources: Watermarks,
    /// The lake tables that views read, if their commits are to be shown whole.
    lakes: Vec<u32>,
    /// The one epoch that all restored rows count for, in whichever round they are replayed.
    restored: Epoch,
    /// The last epoch that was given to the writers, if it is not published.
    withheld: Option<Epoch>,
    has_published: bool,
}

struct View {
    site: Site,
    /// The view's columns and the weight.
    schema: SchemaRef,
    writer: ViewWriter,
    watermarks: Watermarks,
    /// The tables that the view reads and that are absent at the start.
    awaited: Vec<StepId>,
}

impl View {
    /// The view of the step at `site`, with the rows of its stored `index`.
    fn open(site: Site, watermarks: Watermarks, index: Option<StoredIndex>) -> Result<Self> {
        let writer = ViewWriter::open(site.clone(), index, watermarks.current())
            .map_err(|error| error.within(format!("step \"{}\": restore", site.name())))?;
        let schema = with_weight(&site.local.plan.steps[site.id].schema);
        let mut awaited = site.local.plan.sources_of(site.id);
        awaited.retain(|source| site.local.host_of(*source).is_some());
        Ok(View { site, schema, writer, watermarks, awaited })
    }
}

impl ViewServer {
    fn new(
        views: Vec<View>,
        store: Arc<ViewStore>,
        partial_epochs: Rc<PartialEpochs>,
        absent: Rc<AbsentTables>,
        local: &Local,
    ) -> Self {
        views.iter().for_each(|view| view.site.finished_until(local.first_epoch()));

        // Partial epochs are recorded only if they concern a view, so that views do not wait for sources that they do not read.
        let plan = &local.plan;
        let viewed =
            || plan.sources().filter(|(id, _)| views.iter().any(|view| plan.sources_of(view.site.id).contains(id)));
        let lakes = Vec::from_iter(viewed().filter(|(_, step)| has_whole_commits(plan, step)).map(|(id, _)| id as u32));
        let awaits_columns = local.backfill().has_incomplete_rows();
        if awaits_columns || !lakes.is_empty() || viewed().any(|(_, step)| step.source.log().is_some()) {
            partial_epochs.watch();
        }
        if awaits_columns || local.may_begin_in_transaction() {
            partial_epochs.insert(local.first_epoch() - 1);
        }

        let sources: Vec<u32> = plan.sources().map(|(id, _)| id as u32).collect();
        ViewServer {
            local: local.clone(),
            store,
            partial_epochs,
            absent,
            views,
            stash: EpochBuffer::new(),
            checkpoints: BTreeSet::new(),
            of_all_sources: Watermarks::new(&sources, local.context.workers, 0),
            lakes,
            restored: local.backfill().state_times(local.first_epoch()).end.saturating_sub(1),
            withheld: None,
            has_published: false,
        }
    }

    fn on_batch(&mut self, epoch: Epoch, view: usize, packet: &mut Packet) {
        let View { site, schema, .. } = &self.views[view];
        let changes = site.attempt(|| {
            let rows = site.take_input(packet)?;
            if rows.num_columns() == schema.fields().len() { Ok(rows) } else { added(&rows, schema) }
        });
        if let Some(changes) = changes.filter(|changes| changes.num_rows() > 0) {
            self.stash.of(epoch.max(self.restored)).items.push((view, changes));
        }
    }

    fn on_reports(&mut self, epoch: Epoch, reports: &mut Reports) {
        if reports.iter().any(|(_, report)| report.checkpoint || report.last) {
            self.checkpoints.insert(epoch);
        }
        self.stash.add_reports(epoch, reports);
    }

    /// Publishes the epochs before `frontier`, and emits the views' parts of checkpoints. Like the methods below, it returns `None` if
    /// the run has failed.
    fn on_frontier(&mut self, frontier: Option<Epoch>, emit: &mut dyn FnMut(Epoch, StepDelta)) -> Option<()> {
        if self.local.control.failed() {
            self.stash.clear();
            self.checkpoints.clear();
            return None;
        }
        while let Some((epoch, EpochInput { reports, items })) = self.stash.pop_complete(frontier) {
            self.apply(items)?;
            self.end_epoch(epoch, &reports)?;
            self.of_all_sources.complete(reports);
            if self.checkpoints.remove(&epoch) && self.of_all_sources.checkpoint() {
                for View { site, writer, .. } in &mut self.views {
                    let _busy = site.busy();
                    emit(epoch, site.attempt(|| writer.checkpoint())?);
                }
            }
        }

        let Some(frontier) = frontier else {
            // No whole epoch will follow a withheld one.
            self.withheld.into_iter().for_each(|epoch| self.publish(epoch));
            self.store.end();
            return Some(());
        };

        // An epoch without input is not in the stash, but queries may wait for it. Restored rows can arrive until the frontier reaches
        // the run's first epoch, so no epoch is complete before that.
        let complete = frontier.checked_sub(1).filter(|_| frontier >= self.local.first_epoch());
        if let Some(epoch) = complete.filter(|epoch| !self.partial_epochs.advance_to(*epoch)) {
            // The writers keep changes for subscribers only after their first update.
            if self.withheld.is_some() || !self.has_published {
                self.publish(epoch);
            } else {
                self.store.reach(epoch);
            }
        }

        // The rows of a restore or of a large epoch may not fit into memory, so they are applied on arrival. No earlier epoch is left
        // to publish.
        let arrived = self.stash.take_items(frontier.max(self.restored));
        self.apply(arrived)
    }

    /// Gives `changes` to the writers of their views. Queries do not see them yet.
    fn apply(&mut self, changes: Vec<(usize, Batch)>) -> Option<()> {
        changes.into_iter().try_for_each(|(view, changes)| {
            let View { site, writer, .. } = &mut self.views[view];
            let _busy = site.busy();
            site.attempt(|| writer.add(&changes))
        })
    }

    /// Ends the complete `epoch` in all views, and publishes it unless it is partial or more of the past is to come.
    fn end_epoch(&mut self, epoch: Epoch, reports: &[Report]) -> Option<()> {
        let first = self.local.first_epoch();
        if reports.iter().any(|report| report.loading && self.lakes.contains(&report.source)) {
            self.partial_epochs.insert(epoch);
        }
        let is_withheld = epoch + 1 < first || self.partial_epochs.advance_to(epoch);

        for View { site, writer, watermarks, .. } in &mut self.views {
            let _busy = site.busy();
            let mark = watermarks.complete(reports.iter().cloned());
            site.attempt(|| {
                writer.end_epoch(mark)?;
                if is_withheld { writer.withhold() } else { Ok(()) }
            })?;
            site.counters.complete(mark, 0);
            site.finished_until(first.max(epoch + 1));
        }

        if is_withheld {
            self.withheld = Some(epoch);
        } else {
            self.publish(epoch);
        }
        Some(())
    }

    /// Shows the rows that the writers have as those of `epoch`.
    fn publish(&mut self, epoch: Epoch) {
        let updates = self.views.iter_mut().map(|View { writer, awaited, .. }| {
            writer.take_update(awaited.iter().any(|source| !self.absent.has_joined(*source, epoch)))
        });
        self.store.publish(epoch, updates.collect());
        self.withheld = None;
        self.has_published = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::steps::tests::{reports, rows, site, watermarks};
    use std::time::Duration;

    /// The server of one view, in a run from epoch `first` on.
    fn server(first: Epoch) -> ViewServer {
        let site = site(first);
        let store = Arc::new(ViewStore::of(&site.local.plan, true));
        let view = View::open(site.clone(), watermarks(), None).unwrap();
        ViewServer::new(vec![view], store, Rc::default(), Rc::default(), &site.local)
    }

    fn insert(server: &mut ViewServer, epoch: Epoch, count: usize) {
        server.on_batch(epoch, 0, &mut Packet::Rows(rows(&server.views[0].site, count)));
    }

    /// The epoch and the number of rows that a query sees after a turn at `frontier`.
    fn shown_at(server: &mut ViewServer, frontier: Option<Epoch>) -> Option<(Epoch, usize)> {
        server.on_frontier(frontier, &mut |_, _| {}).unwrap();
        server.store.snapshot(Duration::ZERO).0.map(|snapshot| (snapshot.epoch, snapshot.views[0].0.count()))
    }

    #[test]
    fn rows_are_shown_when_their_epoch_is_complete() {
        let mut server = server(0);
        insert(&mut server, 0, 1);
        insert(&mut server, 1, 10);
        insert(&mut server, 2, 100);
        assert_eq!(shown_at(&mut server, Some(0)), None);
        assert_eq!(shown_at(&mut server, Some(1)), Some((0, 1)));
        assert_eq!(shown_at(&mut server, Some(1)), Some((0, 1)));
        assert_eq!(shown_at(&mut server, Some(2)), Some((1, 11)));
        assert_eq!(shown_at(&mut server, Some(9)), Some((8, 111)));
    }

    #[test]
    fn a_partial_epoch_is_shown_with_the_next_whole_one_or_at_the_end() {
        let mut server = server(0);
        server.partial_epochs.watch();
        insert(&mut server, 0, 1);
        server.partial_epochs.insert(1);
        insert(&mut server, 1, 10);
        assert_eq!(shown_at(&mut server, Some(2)), Some((0, 1)));
        // The whole epoch has no input.
        assert_eq!(shown_at(&mut server, Some(3)), Some((2, 11)));

        server.partial_epochs.insert(3);
        insert(&mut server, 3, 100);
        assert_eq!(shown_at(&mut server, Some(4)), Some((2, 11)));
        assert_eq!(shown_at(&mut server, None), Some((3, 111)));
        assert!(server.store.ended());
    }

    #[test]
    fn restored_rows_are_shown_together_as_the_epoch_before_the_first_one() {
        let mut server = server(5);
        insert(&mut server, 0, 1);
        assert_eq!(shown_at(&mut server, Some(1)), None);
        // The rows do not hold the epoch of their round open, for whose end the next round waits.
        assert_eq!(server.stash.first_epoch(), Some(4));
        insert(&mut server, 1, 10);
        assert_eq!(shown_at(&mut server, Some(4)), None);
        assert_eq!(shown_at(&mut server, Some(5)), Some((4, 11)));
    }

    #[test]
    fn a_view_hands_in_its_watermark_at_checkpoints_only() {
        let mut server = server(0);
        (0..4).for_each(|epoch| server.on_reports(epoch, &mut reports(epoch as i64 * 10, epoch % 2 == 1)));
        let mut deltas = Vec::new();
        server.on_frontier(Some(3), &mut |epoch, delta| deltas.push((epoch, delta.mark.micros()))).unwrap();
        assert_eq!(deltas, [(1, 10)]);
        assert_eq!(server.checkpoints.first(), Some(&3));
    }
}
