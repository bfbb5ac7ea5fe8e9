//! The first phase of a ranking of updating rows: each worker ranks a share of the rows, and sends the changes of its first ones.
//!
//! A row's place among some rows is never worse than its place among all, so the second phase gets every row of the result. It also gets
//! every row before one of these, so it finds the same ranks.

use super::protocol::{Channel, Channels, Divided, Phases, Spread, StoredPhases};
use crate::ordered::updating_rank::UpdatingRank;
use crate::ordered::updating_top::UpdatingTop;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::changes::negated;
use highwater_core::batch::{Batch, from_arrow, with_weight};
use highwater_core::error::{Error, Result};
use highwater_core::time::Watermark;
use highwater_plan::operator::{MultiInputOperator, OneInput, Operator, Output};
use highwater_plan::{Plan, ReduceAlgorithm, ReduceStep, Route, StepId, TopStep};
use std::sync::Arc;

pub(super) struct Leaders {
    spec: Arc<ReduceStep>,
    algorithm: ReduceAlgorithm,
    /// The columns by which rows are spread.
    spread_by: Vec<usize>,
    /// The columns of the step's input and output, without the weight.
    input: SchemaRef,
    output: SchemaRef,
}

impl Leaders {
    pub fn new(plan: &Plan, id: StepId, spec: &Arc<ReduceStep>, spread_by: Vec<usize>) -> Self {
        let step = &plan.steps[id];
        Leaders {
            spec: Arc::clone(spec),
            algorithm: plan.reduce_algorithm(id, spec),
            spread_by,
            input: Arc::clone(&plan.steps[step.inputs[0].from].schema),
            output: Arc::clone(&step.schema),
        }
    }
}

impl Phases for Leaders {
    fn inputs(&self) -> Vec<(SchemaRef, Spread)> {
        vec![(with_weight(&self.input), Spread::Routed(Route::Key(self.spread_by.clone())))]
    }

    fn channels(&self) -> Vec<(Channel, SchemaRef)> {
        vec![(Channel::Rows, with_weight(&self.input))]
    }

    fn route(&self) -> Route {
        Route::by_key(self.spec.keys.clone())
    }

    fn divide(&self, _: usize, rows: Batch) -> Result<Divided> {
        Ok(Divided { shares: vec![(0, rows)], rest: None })
    }

    fn first_operator(&self) -> Result<Box<dyn MultiInputOperator>> {
        let input = Arc::clone(&self.input);
        let operator: Box<dyn Operator> = match &self.algorithm {
            ReduceAlgorithm::Top(top) => {
                let with_skipped = TopStep { skip: 0, limit: top.kept(), numbered: false, ..top.clone() };
                Box::new(UpdatingTop::new(with_skipped, input, &self.input)?)
            }
            ReduceAlgorithm::Rank(ranks) => Box::new(UpdatingRank::new(&self.spec, *ranks, input, &self.output)?),
            _ => return Err(Error::internal("a reduction without a limit has a first phase")),
        };
        Ok(Box::new(OneInput(operator)))
    }

    fn send_results(&self, results: Batch, out: &mut Channels) -> Result<()> {
        let without_rank = Vec::from_iter((0..self.input.fields().len()).chain([results.num_columns() - 1]));
        out.of(Channel::Rows).push(results.project(&without_rank).map_err(from_arrow)?);
        Ok(())
    }

    fn hand_back(&self, first: &mut dyn MultiInputOperator, out: &mut Channels) -> Result<()> {
        // The second phase has the first rows already. Emptying the operator retracts them; a ranking's snapshot leaves it intact.
        let mut retractions = Output::default();
        for table in first.snapshot()? {
            first.on_batch(0, negated(&table.rows)?, &mut retractions)?;
            out.of(Channel::Rows).push(table.rows);
        }
        first.on_epoch(0, Watermark::NONE, &mut retractions)?;
        retractions.drain().try_for_each(|rows| self.send_results(rows, out))
    }

    fn pass_on(&self, _: usize, share: Batch, out: &mut Channels) -> Result<()> {
        out.of(Channel::Rows).push(share);
        Ok(())
    }

    fn stored(&self) -> Option<&dyn StoredPhases> {
        None
    }
}
