//! Builds the operators that stage the records of an exactly-once sink.

use super::Dataflow;
use super::coalesce::coalesce;
use super::stateful::Feed;
use crate::exchange::routes::route_of;
use crate::operators::StepOperator;
use crate::sink::shared_shards::{ToWorker, encode, workers_of_shard};
use crate::sink::staging::{Input, Staging};
use crate::state::operator_state::OperatorState;
use crate::steps::stateful::{Prelude, StatefulStep, stateful};
use crate::steps::{Pact, routed};
use highwater_connector::replacement::replacement_record;
use highwater_core::error::Result;
use highwater_core::time::Watermark;
use highwater_plan::{SinkStep, StepId};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use timely::dataflow::channels::pact::{DistributorPact, Pipeline};

impl Dataflow<'_, '_> {
    /// Builds the step `id`, whose sink has this `definition`.
    pub(super) fn staged_sink(&mut self, id: StepId, definition: &SinkStep) -> Result<()> {
        let (mut encoder, outbox) = self.ends.exactly_once.stage(id, definition)?;
        let checkpointer = self.checkpointer(id, outbox);
        let workers = workers_of_shard(definition.sink.as_ref(), self.local);
        let Some(encoder) = encoder.take_if(|_| workers.len() > 1) else {
            let state = self.staging(id, definition, encoder.map_or(Input::Nothing, Input::Rows))?;
            let staged = self.add_operator(id, state, Watermark::NONE, checkpointer)?;
            self.ends.staged.push(staged);
            return Ok(());
        };

        let site = self.site(id);
        let route = route_of(self.plan, id, 0);
        let Feed { mut rows, reports, watermarks } = self.feed(id, Watermark::NONE);
        let rows = coalesce(rows.remove(0), route, &site.input, &site);
        let records = routed(rows, route, site.clone(), |rows, pact, site| match pact {
            Pact::Pipeline => encode(rows, Pipeline, encoder, site),
            Pact::Exchange(router) => encode(rows, DistributorPact(|_| *router), encoder, site),
        });

        let state = self.staging(id, definition, Input::Records)?;
        let step = StatefulStep::new(site, state, watermarks, checkpointer, Prelude::Replay(0..0)).of_records();
        let built = stateful(vec![(records, DistributorPact(move |_| ToWorker(workers.start)))], reports, step);
        self.ends.step_deltas.push(built.step_deltas);
        self.ends.staged.push(built.rows);
        Ok(())
    }

    /// The operator that holds the records of sink `id` until a checkpoint takes them.
    fn staging(&self, id: StepId, definition: &SinkStep, input: Input) -> Result<Rc<RefCell<OperatorState>>> {
        let mut staging = Staging::new(input, id, self.local);
        if let Some(epoch) = self.past.replacements.get(&id).filter(|_| self.local.worker == 0)
            && let Some(target) = definition.sink.staging()
        {
            staging = staging.replacing(replacement_record(&target.records())?, Arc::clone(epoch));
        }
        let operator = StepOperator { operator: Box::new(staging), inputs: vec![self.site(id).input] };
        Ok(Rc::new(RefCell::new(OperatorState::new(id, operator, false, self.local))))
    }
}
