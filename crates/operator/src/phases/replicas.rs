//! The first phase of a broadcast temporal join: each worker has a copy of all versions, and joins the rows that it has read.
//!
//! The second phase gets the versions of its own keys, too, and stores them. So a checkpoint has each version once, and takes only the
//! waiting rows from the first phase. After a restore those wait in the second phase.

use super::protocol::{Channel, Channels, Divided, Phases, Restored, Shares, Spread, StoredPhases};
use super::second::{ForeignState, SecondPhase};
use crate::construction::{edge_schema, operator_of};
use crate::join::as_of::{VERSIONS, WAITING, with_deleted_at};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use highwater_core::state::{Delta, Table};
use highwater_core::time::Watermark;
use highwater_plan::operator::{MultiInputOperator, Output};
use highwater_plan::{JoinStep, Plan, Route, StepId};
use std::sync::Arc;

pub(super) struct Replicas {
    plan: Arc<Plan>,
    id: StepId,
    spec: Arc<JoinStep>,
    workers: usize,
}

impl Replicas {
    pub fn new(plan: &Arc<Plan>, id: StepId, spec: &Arc<JoinStep>, workers: usize) -> Self {
        Replicas { plan: Arc::clone(plan), id, spec: Arc::clone(spec), workers }
    }

    fn input(&self, port: usize) -> SchemaRef {
        edge_schema(&self.plan, self.plan.steps[self.id].inputs[port].from)
    }

    fn copies(&self, versions: &Batch) -> Shares {
        (0..self.workers).map(|worker| (worker, versions.clone())).collect()
    }
}

fn send_waiting(delta: Delta, out: &mut Output) {
    delta.into_iter().filter(|table| table.name == WAITING).for_each(|table| out.push(table.rows));
}

impl Phases for Replicas {
    fn inputs(&self) -> Vec<(SchemaRef, Spread)> {
        let step = &self.plan.steps[self.id];
        let versions = &self.plan.steps[step.inputs[1].from].schema;
        let has_deletions = self.plan.ends_versions_at_tombstones(step);
        let stored = if has_deletions { with_deleted_at(versions) } else { Arc::clone(versions) };
        vec![
            (self.input(0), Spread::Routed(Route::Forward)),
            (self.input(1), Spread::Addressed),
            (stored, Spread::Addressed),
        ]
    }

    fn channels(&self) -> Vec<(Channel, SchemaRef)> {
        let of_rows = [Channel::Rows, Channel::Unsaved, Channel::Recalled].map(|channel| (channel, self.input(0)));
        of_rows.into_iter().chain([(Channel::Results, edge_schema(&self.plan, self.id))]).collect()
    }

    fn route(&self) -> Route {
        self.spec.route(0)
    }

    fn divide(&self, port: usize, rows: Batch) -> Result<Divided> {
        if port == 0 {
            return Ok(Divided { shares: vec![(0, rows)], rest: None });
        }
        Ok(Divided { shares: self.copies(&rows), rest: Some(rows) })
    }

    fn first_operator(&self) -> Result<Box<dyn MultiInputOperator>> {
        let made = operator_of(&self.plan, self.id, 0, self.workers)?;
        Ok(made.ok_or_else(|| Error::internal("a temporal join has no operator"))?.operator)
    }

    fn send_results(&self, results: Batch, out: &mut Channels) -> Result<()> {
        out.of(Channel::Results).push(results);
        Ok(())
    }

    fn hand_back(&self, first: &mut dyn MultiInputOperator, out: &mut Channels) -> Result<()> {
        self.send_unsaved(first, out)?;
        send_waiting(first.snapshot()?, out.of(Channel::Recalled));
        Ok(())
    }

    fn pass_on(&self, port: usize, share: Batch, out: &mut Channels) -> Result<()> {
        if port == 0 {
            out.of(Channel::Rows).push(share);
        }
        Ok(())
    }

    fn stored(&self) -> Option<&dyn StoredPhases> {
        Some(self)
    }
}

impl StoredPhases for Replicas {
    fn second_phase(&self, mut restored: Restored) -> Result<(Box<dyn MultiInputOperator>, Shares)> {
        let snapshot = restored.operator.snapshot()?;
        let versions = snapshot.iter().filter(|table| table.name == VERSIONS);
        let shares = versions.flat_map(|table| self.copies(&table.rows)).collect();
        let state = ForeignState::WaitingRows(self.route().key().to_vec());
        let second = SecondPhase::new(self.first_operator()?, self.input(0), state);
        Ok((restored.replace(second, snapshot)?, shares))
    }

    fn restore_first(&self, first: &mut dyn MultiInputOperator, shares: Vec<Batch>, mark: Watermark) -> Result<()> {
        let keys = self.spec.route(1).key().to_vec();
        first.restore(shares.into_iter().map(|rows| Table::new(VERSIONS, rows, keys.clone())).collect())?;
        first.restored(mark)
    }

    fn send_unsaved(&self, first: &mut dyn MultiInputOperator, out: &mut Channels) -> Result<()> {
        send_waiting(first.delta()?, out.of(Channel::Unsaved));
        Ok(())
    }
}
