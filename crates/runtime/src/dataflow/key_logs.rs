//! Builds the [key logs](crate::state::key_log) of sinks. They are no steps of the plan, and have no metrics.

use super::Dataflow;
use super::coalesce::coalesce;
use crate::backfill::edges::OnlyInsertions;
use crate::collections::edge::drop_replayed;
use crate::context::checkpoints::Checkpoints;
use crate::operators::{StepOperator, edge_schema};
use crate::sink::takes_insertions_only;
use crate::state::key_log::{KeyLog, LogWriter};
use crate::state::operator_state::OperatorState;
use crate::state::step_checkpoint::{PART_BYTES_MIN, StepCheckpointer};
use crate::steps::stateful::{Prelude, StatefulStep, stateful};
use crate::steps::{Rows, Site, router, stateless};
use highwater_checkpoint::object::{self, Section};
use highwater_checkpoint::sink_keys::RECENT_KEYS_MAX;
use highwater_core::batch::{Batch, from_arrow, with_weight};
use highwater_core::error::{Error, Result};
use highwater_plan::operator::{OneInput, Operator, Output};
use highwater_plan::{Route, StepId};
use highwater_start::backfill::roles::{KeyRecord, LogRole};
use highwater_start::backfill::sink_keys::KeyedSink;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use timely::dataflow::channels::pact::DistributorPact;
use timely::dataflow::operators::Concatenate;

impl<'scope> Dataflow<'scope, '_> {
    /// Builds the key log of sink `id`, if it has one.
    pub(super) fn add_key_log(&mut self, id: StepId) -> Result<()> {
        let checkpoints = self.local.mode.checkpoints_to();
        let Some((checkpoints, sink)) = checkpoints.zip(KeyedSink::of(self.plan, id)) else { return Ok(()) };
        let Some(KeyRecord::Log(role)) = checkpoints.beginning.key_record(&sink) else { return Ok(()) };
        let site = Site { input: sink.entry_schema(), ..self.uncounted_site(id) };
        let is_recent = role.replaced_query.is_some();
        if is_recent && role.is_new {
            // The keys from before a takeover are those of the former query. A log that goes on needs them.
            self.drop_rows_of_primary(id);
        }
        let is_full = Arc::new(AtomicBool::new(false));
        let mut entries = self.log_entries(&sink, &role, Arc::clone(&is_full));
        if let Some(keys) = role.copied {
            entries = self.scope.concatenate([self.former_keys(keys, site.clone()), entries]);
        }
        let log = KeyLog::new(sink.entry_schema(), role.sums_weights)?;
        let route = Route::Key(log.key());
        let router = router(&route, &site.input, &site).by_partitions_of(None);
        let rows = coalesce(entries, &route, &site.input, &site);
        let room = is_recent.then_some(RECENT_KEYS_MAX);
        let writer = LogWriter { room, is_full, ..self.log_writer(id, role.name.clone(), log, checkpoints) };
        let operator =
            StepOperator { operator: Box::new(OneInput(Box::new(writer))), inputs: vec![sink.entry_schema()] };
        let mut state = OperatorState::new(id, operator, true, self.local);
        state.hide_from_metrics();
        let sources: Vec<StepId> = self.reports.keys().copied().collect();
        let checkpointer = Some(StepCheckpointer { step: id, name: role.name, outbox: None });
        let state = Rc::new(RefCell::new(state));
        let step = StatefulStep::new(site, state, self.watermarks(id, &sources), checkpointer, Prelude::Replay(0..0));
        let reports = self.scope.concatenate(self.reports.values().cloned());
        let built = stateful(vec![(rows, DistributorPact(|_| router))], reports, step);
        self.ends.step_deltas.push(built.step_deltas);
        self.ends.staged.push(built.rows);
        Ok(())
    }

    /// The operator for the `log` of sink `id`, which is called `name`. It blocks while it writes a part, so that no second one piles up.
    fn log_writer(&self, id: StepId, name: String, log: KeyLog, checkpoints: &Checkpoints) -> LogWriter {
        let store = checkpoints.store.clone();
        let generation = checkpoints.beginning.generation;
        let worker = self.local.worker;
        let groups = self.local.groups();
        let parts = self.ends.log_parts.0.clone();
        let path_of = checkpoints.beginning.object_paths();
        let mut number = 0;
        let write_part = move |table, epoch| {
            number += 1;
            let path = path_of(epoch, &format!("keys-s{id}-w{worker}-{number}"));
            let sections = [Section::State { step: name.clone(), table }];
            let part = object::write(&store, &path, &sections, epoch, generation, (groups.start, groups.end), false)?;
            parts.send(part).map_err(|_| Error::internal("the writer of checkpoints has ended before a key log"))
        };
        let affordable = self.local.budget.epoch_bytes() as usize / 2 / self.plan.sinks().count();
        let bytes_max = checkpoints.maintenance.part_bytes.min(affordable.max(PART_BYTES_MIN));
        let write_part = Box::new(write_part);
        LogWriter {
            log,
            bytes_max,
            room: None,
            is_full: Arc::default(),
            write_part,
            open_epoch: self.local.first_epoch(),
        }
    }

    /// The entries for the log of `sink`, until that `is_full`.
    fn log_entries(&mut self, sink: &KeyedSink, role: &LogRole, is_full: Arc<AtomicBool>) -> Rows<'scope> {
        let site = Site { input: with_weight(&self.plan.steps[sink.input()].schema), ..self.uncounted_site(sink.id) };
        let columns = sink.key.iter().copied().chain([site.input.fields().len() - 1]).collect();
        let keys = ProjectKeys { columns, is_full };
        if role.sums_weights {
            let rows = self.output(sink.query());
            let rows = if role.is_new { rows } else { drop_replayed(rows, self.local.first_epoch()) };
            return stateless(rows, Site { input: edge_schema(self.plan, sink.query()), ..site }, keys);
        }
        let mut rows = self.input(sink.id, 0);
        // the sink has to read this stream, and not build its corrections a second time
        self.screened.insert(sink.id, rows.clone());
        let is_corrected = self.local.backfill().corrected.contains_key(&sink.id);
        if takes_insertions_only(self.plan, sink.input(), sink.step) && !is_corrected {
            rows = stateless(rows, site.clone(), OnlyInsertions);
        } else if !is_corrected {
            rows = self.with_weights(sink.id, rows);
        }
        stateless(rows, site, keys)
    }
}

/// Makes the entries of a log that is not full.
struct ProjectKeys {
    /// The key and the weight.
    columns: Vec<usize>,
    is_full: Arc<AtomicBool>,
}

impl Operator for ProjectKeys {
    fn on_batch(&mut self, changes: Batch, out: &mut Output) -> Result<()> {
        if !self.is_full.load(Ordering::Relaxed) {
            out.push(changes.project(&self.columns).map_err(from_arrow)?);
        }
        Ok(())
    }
}
