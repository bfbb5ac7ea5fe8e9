//! The first phase of the step that keeps the input of a ranking: each worker consolidates its own changes for the next delta.
//!
//! That sort costs more than the ranking itself. The second phase passes the rows on, and stores what the workers have consolidated.

use super::protocol::{Channel, Channels, Divided, Phases, Restored, Shares, Spread, StoredPhases};
use super::second::{ForeignState, SecondPhase};
use crate::changes::collection_input::CollectionInput;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{Batch, with_weight};
use highwater_core::error::Result;
use highwater_core::time::Watermark;
use highwater_plan::operator::{MultiInputOperator, OneInput};
use highwater_plan::{CollectionInputStep, Route, Step};
use std::sync::Arc;

pub(super) struct LoggedChanges {
    /// The columns of a row, without the weight.
    rows: SchemaRef,
    route: Route,
}

impl LoggedChanges {
    pub fn new(step: &Step) -> Self {
        LoggedChanges { rows: Arc::clone(&step.schema), route: step.inputs[0].route.clone() }
    }
}

impl Phases for LoggedChanges {
    fn inputs(&self) -> Vec<(SchemaRef, Spread)> {
        vec![(with_weight(&self.rows), Spread::Routed(Route::Forward))]
    }

    fn channels(&self) -> Vec<(Channel, SchemaRef)> {
        [Channel::Rows, Channel::Unsaved, Channel::Recalled].map(|channel| (channel, with_weight(&self.rows))).into()
    }

    fn route(&self) -> Route {
        self.route.clone()
    }

    fn divide(&self, _: usize, rows: Batch) -> Result<Divided> {
        Ok(Divided { shares: vec![(0, rows)], rest: None })
    }

    fn first_operator(&self) -> Result<Box<dyn MultiInputOperator>> {
        let operator = CollectionInput::new(&self.rows, true, Vec::new(), &CollectionInputStep::default());
        Ok(Box::new(OneInput(Box::new(operator))))
    }

    fn send_results(&self, results: Batch, out: &mut Channels) -> Result<()> {
        out.of(Channel::Recalled).push(results);
        Ok(())
    }

    fn hand_back(&self, first: &mut dyn MultiInputOperator, out: &mut Channels) -> Result<()> {
        self.send_unsaved(first, out)
    }

    fn pass_on(&self, _: usize, share: Batch, out: &mut Channels) -> Result<()> {
        out.of(Channel::Rows).push(share);
        Ok(())
    }

    fn stored(&self) -> Option<&dyn StoredPhases> {
        Some(self)
    }
}

impl StoredPhases for LoggedChanges {
    fn second_phase(&self, restored: Restored) -> Result<(Box<dyn MultiInputOperator>, Shares)> {
        let state = ForeignState::Changes(self.route.key().to_vec());
        Ok((Box::new(SecondPhase::new(restored.operator, with_weight(&self.rows), state)), Vec::new()))
    }

    /// There are no shares: the second phase replays the restored rows, and nothing needs them afterwards.
    fn restore_first(&self, _: &mut dyn MultiInputOperator, _: Vec<Batch>, _: Watermark) -> Result<()> {
        Ok(())
    }

    fn send_unsaved(&self, first: &mut dyn MultiInputOperator, out: &mut Channels) -> Result<()> {
        first.delta()?.into_iter().for_each(|table| out.of(Channel::Unsaved).push(table.rows));
        Ok(())
    }
}
