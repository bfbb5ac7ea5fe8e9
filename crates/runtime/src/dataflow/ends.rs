//! Builds the ends of a dataflow: views and sinks, and the operators behind them that write, commit and publish checkpoints.

use super::{Dataflow, observed};
use crate::checkpointing::writer::{self, writer};
use crate::context::local::Local;
use crate::coordinator::committer::committer;
use crate::epochs::watermarks::Watermarks;
use crate::exchange::Router;
use crate::materialized::publish::{ViewPublisher, publish};
use crate::materialized::serve::{ViewInput, serve};
use crate::materialized::shards::{Shards, hashed_columns};
use crate::sink::exactly_once::ExactlyOnceSinks;
use crate::sink::refused_rows::RefusedRows;
use crate::sink::sink;
use crate::sink::tap::tap;
use crate::state::step_checkpoint::StepDelta;
use crate::steps::failing_rows::screen_by;
use crate::steps::{Pact, Rows, Site, routed, router};
use highwater_checkpoint::object::ObjectRef;
use highwater_connector::Delivery;
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use highwater_plan::{Route, SinkStep, StepId};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::{DistributorPact, Pipeline};
use timely::dataflow::operators::{Concatenate, Probe};

/// The streams that wait for the operators behind all steps.
pub(super) struct Ends<'scope, 'a> {
    pub step_deltas: Vec<Stream<'scope, Epoch, Vec<StepDelta>>>,
    /// Brings the parts that key logs write early to the writer of checkpoints.
    pub log_parts: (Sender<ObjectRef>, Receiver<ObjectRef>),
    /// Streams without rows, whose frontiers tell how far at-least-once sinks have written, and exactly-once sinks staged.
    written: Vec<Rows<'scope>>,
    pub staged: Vec<Rows<'scope>>,
    pub exactly_once: ExactlyOnceSinks<'a>,
    /// In a replay: the inputs of the sinks, which are shown instead of written.
    tapped: Vec<(Rows<'scope>, Router, Site)>,
    views: Vec<ViewInput<'scope>>,
}

impl<'a> Ends<'_, 'a> {
    pub fn new(local: &'a Local) -> Self {
        let (step_deltas, written, staged, tapped, views) = Default::default();
        let exactly_once = ExactlyOnceSinks::new(local);
        Ends { step_deltas, log_parts: channel(), written, staged, exactly_once, tapped, views }
    }
}

impl<'scope> Dataflow<'scope, '_> {
    pub(super) fn view(&mut self, id: StepId) {
        let site = self.site(id);
        let to_worker_0 = router(&Route::Single, &site.input, &site);
        if let Some(replay) = self.local.mode.recorded() {
            let tapped = replay.extras.views.then(|| (self.input(id, 0), to_worker_0, site));
            return self.ends.tapped.extend(tapped);
        }

        let sources = self.plan.watermark_sources(id);
        let followed: Vec<u32> = sources.iter().map(|source| *source as u32).collect();
        let tables = self.plan.sources().filter(|(source, _)| sources.contains(source)).map(|(_, source)| source);
        let mark = self.local.beginning().mark_of_tables(tables);
        let watermarks = Watermarks::new(&followed, self.scope.peers(), 0).from(mark);
        let index = self.indexes.stored.remove(&id);

        // The plan's route leads to worker 0, which stands for its process here.
        let shards = Shards::new(self.local.workers.len(), index.as_ref());
        let by_hash = Route::Key(hashed_columns(&self.plan.steps[id].schema));
        let router =
            shards.owners().map_or(to_worker_0, |owners| router(&by_hash, &site.input, &site).with_owners(owners));
        let groups = shards.groups(self.local.worker);
        self.ends.views.push(ViewInput { rows: self.input(id, 0), router, groups, site, watermarks, index });
    }

    /// Removes the rows that sink `id` would refuse from its input, if they are not to end the run.
    pub(super) fn screen_sink(&mut self, id: StepId, definition: &SinkStep) -> Result<()> {
        let Some(refused) = RefusedRows::of(definition, self.site(id))? else { return Ok(()) };
        let source = refused.source;
        let screened = screen_by(self.input(id, 0), self.site(id), move |rows, _| refused.split(rows));
        if let Some(source) = source {
            self.dead_letters.entry(source).or_default().push(screened.dead_letters);
        }
        self.screened.insert(id, screened.rows);
        Ok(())
    }

    pub(super) fn sink(&mut self, id: StepId, definition: &SinkStep) -> Result<()> {
        self.add_key_log(id)?;
        self.drop_rows_of_primary(id);

        let (site, input) = (self.site(id), &self.plan.steps[id].inputs[0]);
        if self.local.mode.recorded().is_some() {
            self.ends.tapped.push((self.input(id, 0), router(&Route::Single, &site.input, &site), site));
        } else if definition.delivery == Delivery::ExactlyOnce {
            self.staged_sink(id, definition)?;
        } else {
            self.ends.written.push(routed(
                self.coalesced_input(id),
                &input.route,
                site,
                |rows, pact, site| match pact {
                    Pact::Pipeline => sink(rows, Pipeline, definition, input.from, site),
                    Pact::Exchange(router) => sink(rows, DistributorPact(|_| *router), definition, input.from, site),
                },
            ));
        }
        Ok(())
    }

    /// Builds the operators behind the steps: the probe, and those that write, commit and publish checkpoints.
    pub(super) fn finish(mut self) -> Result<()> {
        let Dataflow { scope, local, shared, .. } = self;
        let mut done = self.ends.staged;
        let reports = || scope.concatenate(self.reports.values().cloned());
        if let Some(replay) = local.mode.recorded() {
            let mut tapped = self.ends.tapped;
            tapped.sort_by_key(|(_, _, site)| site.id);
            done.push(tap(scope, tapped, replay.results.clone(), local));
        }
        if !self.ends.views.is_empty() {
            self.ends.views.sort_by_key(|view| view.site.id);
            let updates = Arc::clone(&shared.shard_updates);
            let publisher = shared.coordinator.as_ref().map(|coordinator| {
                let sites = self.ends.views.iter().map(|view| view.site.clone()).collect();
                let partial_epochs = Rc::clone(&coordinator.partial_epochs);
                let (store, absent) = (Arc::clone(&shared.view_store), Rc::clone(&shared.sources.absent));
                ViewPublisher::new(sites, Arc::clone(&updates), store, partial_epochs, absent, local)
            });
            let served = serve(scope, self.ends.views, reports(), updates, local)?;
            done.push(publish(served.rows, publisher));
            self.ends.step_deltas.push(served.step_deltas);
        }
        let written = scope.concatenate(self.ends.written);
        done.push(written.clone());
        scope.concatenate(done).probe_with(&local.probe);

        let Some(checkpoints) = local.mode.checkpoints_to() else { return Ok(()) };
        let inputs = writer::Inputs {
            step_deltas: scope.concatenate(self.ends.step_deltas),
            reports: reports(),
            done: written,
            log_parts: self.ends.log_parts.1,
        };
        let reports = inputs.reports.clone();
        let outboxes = self.ends.exactly_once.outboxes.clone().into_iter();
        let acks = writer(scope, inputs, outboxes.collect(), local, checkpoints)?;
        let outputs = Rc::default();
        let commits = committer(acks, reports, Rc::clone(&outputs), shared.coordinator.as_ref(), local, checkpoints)?;

        let sources = Rc::clone(&shared.sources);
        let commits = observed(commits, move |committed| sources.acknowledgements.run(|epoch| epoch <= *committed));
        self.ends.exactly_once.publish(&commits, &outputs, checkpoints);
        Ok(())
    }
}
