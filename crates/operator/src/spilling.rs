//! The keys and timers of a step whose state is on disk, as its declared [`Access`] defines them. The runtime does the reading and writing.

use crate::aggregate::expiring;
use crate::changes::changelog;
use crate::construction::{merges_rows_directly, operator_of};
use crate::event_time::event_times;
use crate::forgetting::FORGET_AT;
use crate::join::{as_of, bounded_join, window_join};
use crate::ordered::keyed_function;
use crate::range_filter::times_of_next_move;
use arrow::array::ArrayRef;
use arrow::datatypes::SchemaRef;
use arrow::row::{RowConverter, SortField};
use highwater_core::batch::Batch;
use highwater_core::batch::changes::weights;
use highwater_core::batch::keys::hash_keys;
use highwater_core::error::{Error, Result};
use highwater_core::state::Table;
use highwater_core::state::records::{GROUP_BITS, Token, token_of};
use highwater_core::time::{Micros, Watermark};
use highwater_plan::operator::MultiInputOperator;
use highwater_plan::state::{Access, Timer};
use highwater_plan::{Action, Aggregation, Plan, Route, StepId};
use std::sync::Arc;

/// The keys of an input's rows.
enum InputKeys {
    Columns(Vec<usize>),
    /// Expressions, for an aggregate without a first half.
    Computed(Arc<Aggregation>),
}

/// A step whose state can be spilled, on one worker.
pub struct Scheme {
    /// The use of its state.
    pub access: Access,
    inputs: Vec<InputKeys>,
    plan: Arc<Plan>,
    id: StepId,
    worker: usize,
    workers: usize,
}

impl Scheme {
    /// The scheme of step `id`, whose inputs have the columns of `schemas`; `None` if its state has to stay in memory.
    pub fn of(plan: &Arc<Plan>, id: StepId, schemas: &[SchemaRef], worker: usize, workers: usize) -> Option<Self> {
        let step = &plan.steps[id];
        let keys = |(reader, port): (StepId, usize)| {
            let step = &plan.steps[reader];
            let input = &step.inputs[port];
            let route = match &step.action {
                Action::Join(spec) => spec.route(port),
                Action::Reduce(spec) => Route::Key(spec.keys.clone()),
                _ => input.route.clone(),
            };
            match (route, &step.action) {
                (Route::Key(_), Action::Aggregate(spec)) if merges_rows_directly(plan, input.from, workers) => {
                    Some(InputKeys::Computed(Arc::clone(spec)))
                }
                (Route::Key(columns), _) if !columns.is_empty() && input.route != Route::Single => {
                    Some(InputKeys::Columns(columns))
                }
                _ => None,
            }
        };
        let stored = match &step.action {
            Action::Aggregate(spec) if spec.keys.is_empty() => return None,
            Action::Aggregate(spec) => vec![spec.partial_schema().ok()?],
            _ => schemas.to_vec(),
        };
        let types =
            stored.iter().flat_map(|schema| schema.fields()).map(|field| SortField::new(field.data_type().clone()));
        let access =
            plan.declaration(id).spilling.filter(|_| RowConverter::supports_fields(&types.collect::<Vec<_>>()))?;
        let inputs = plan.operator_inputs(id).into_iter().map(keys).collect::<Option<_>>()?;
        Some(Scheme { access, inputs, plan: Arc::clone(plan), id, worker, workers })
    }

    /// The step's operator, without state.
    pub fn operator(&self) -> Result<Box<dyn MultiInputOperator>> {
        let operator = operator_of(&self.plan, self.id, self.worker, self.workers)?;
        Ok(operator.ok_or_else(|| Error::internal("a spilled step has no operator"))?.operator)
    }

    /// The tokens of `rows` of input `port`.
    pub fn input_tokens(&self, port: usize, rows: &Batch) -> Result<Vec<Token>> {
        match &self.inputs[port] {
            InputKeys::Columns(keys) => self.tokens(rows, keys),
            InputKeys::Computed(spec) => tokens(&spec.evaluate_keys(rows)?, rows.num_rows()),
        }
    }

    /// The tokens of `rows` with the key columns `keys`.
    pub fn tokens(&self, rows: &Batch, keys: &[usize]) -> Result<Vec<Token>> {
        let keys: Vec<ArrayRef> = keys.iter().map(|key| Arc::clone(rows.column(*key))).collect();
        let of_keys = tokens(&keys, rows.num_rows())?;
        if !matches!(self.access, Access::Changelog { .. }) {
            return Ok(of_keys);
        }
        // logged rows are independent of each other, so each has a token of its own within the group of its key
        let width = self.plan.steps[self.id].schema.fields().len().min(rows.num_columns());
        let of_rows = tokens(&rows.columns()[..width], rows.num_rows())?;
        let within_group = Token::MAX >> GROUP_BITS;
        Ok(of_keys.into_iter().zip(of_rows).map(|(key, row)| key & !within_group | row & within_group).collect())
    }

    /// True if rows of input `port` need the rows that their keys have in the table `name`, in an epoch that ends at `mark`.
    pub fn reads(&self, port: usize, name: &str, mark: Watermark) -> bool {
        match self.access {
            Access::Keyed { .. } => true,
            Access::TableJoin { table } => port != table && mark == Watermark::END,
            Access::Join => name != window_join::TABLES[port],
            Access::Windows { .. } | Access::Changelog { .. } => false,
        }
    }

    /// A timer for each row of `table`, as `(key's token, time)`: `delay` after its time in `column`.
    fn timers(&self, table: &Table, column: usize, delay: Micros) -> Result<Vec<(Token, Micros)>> {
        let (tokens, times) = (self.tokens(&table.rows, &table.keys)?, event_times(table.rows.column(column))?);
        Ok(tokens.into_iter().zip(times.iter().map(|time| time.saturating_add(delay))).collect())
    }

    /// The timers at which the rows in `table` are forgotten, or move in a temporal filter that has reached the time `now`.
    pub fn processing_timers(&self, table: &Table, now: Micros) -> Result<Vec<(Token, Micros)>> {
        if let Action::TemporalFilter(spec) = &self.plan.steps[self.id].action {
            let times = times_of_next_move(&spec.condition, table, now)?;
            let timers = self.tokens(&table.rows, &table.keys)?.into_iter().zip(times);
            return Ok(timers.filter_map(|(token, time)| Some((token, time?))).collect());
        }
        match table.rows.schema_ref().fields().last().filter(|_| self.plan.steps[self.id].forgets()) {
            Some(last) if last.name() == FORGET_AT => self.timers(table, table.rows.num_columns() - 1, 0),
            _ => Ok(Vec::new()),
        }
    }

    /// The event-time timers of the rows in `table`. `mark` is the watermark that their operator has reached.
    pub fn event_timers(&self, table: &Table, mark: Watermark) -> Result<Vec<(Token, Micros)>> {
        let timers = |column: usize, delay: Micros| self.timers(table, column, delay);
        match self.access {
            Access::Keyed { timer: Some(Timer::Column(name, column)) } if name == table.name => timers(column, 0),
            Access::Keyed { timer: Some(Timer::Cleanup { time, delay }) } => timers(time, delay),
            Access::Keyed { timer: Some(Timer::Interval(bounds, kind)) } => {
                let side = usize::from(table.name == window_join::TABLES[1]);
                let (open, kept) = (bounds.end(side, kind).keep, bounds.retention(side, kind).keep);
                let next = |(token, time): (Token, Micros)| {
                    let end = time.saturating_add(open);
                    (token, if end > mark.micros() { end } else { time.saturating_add(kept) })
                };
                Ok(timers(bounds.times[side], 0)?.into_iter().map(next).collect())
            }
            Access::Keyed { timer: Some(Timer::Frames { time, span }) } if table.name == changelog::TABLE => {
                let next = |(token, time): (Token, Micros)| {
                    let delay = if time >= mark.micros() { 0 } else { span? };
                    Some((token, time.saturating_add(delay)))
                };
                Ok(timers(time, 0)?.into_iter().filter_map(next).collect())
            }
            Access::Keyed { timer: Some(Timer::AfterKey) } => Ok(timers(table.keys.len(), 0)?
                .into_iter()
                .filter(|(_, time)| *time != keyed_function::NEVER)
                .collect()),
            Access::Keyed { timer: Some(Timer::Panes(keep)) } => timers(expiring::END, keep - 1),
            Access::Keyed { timer: Some(Timer::Versions { times, .. }) } if table.name == as_of::WAITING => {
                timers(times[0], 0)
            }
            Access::Keyed { timer: Some(Timer::Versions { times, ttl, version_retention }) }
                if table.name == as_of::VERSIONS =>
            {
                let mut due =
                    ttl.map_or(Ok(Vec::new()), |ttl| timers(times[1], ttl.saturating_add(version_retention)))?;
                if let Ok(ends) = table.rows.schema_ref().index_of(as_of::DELETED_AT) {
                    due.extend(timers(ends, version_retention)?.into_iter().filter(|(_, end)| *end != as_of::NEVER));
                }
                due.retain(|(_, time)| *time > mark.micros());
                Ok(due)
            }
            Access::Changelog { ttl: Some(ttl) } => {
                let all = timers(ttl.time, ttl.keep)?.into_iter().zip(weights(&table.rows));
                Ok(all.filter(|(_, weight)| **weight > 0).map(|(timer, _)| timer).collect())
            }
            _ => Ok(Vec::new()),
        }
    }

    /// The first time at which all keys are due because of `table`: the end of a window, or of the input.
    pub fn all_due(&self, table: &Table) -> Result<Option<Micros>> {
        match self.access {
            Access::Windows { ends: Some(ends) } => {
                let column = ends[usize::from(table.name == window_join::TABLES[1])];
                Ok(event_times(table.rows.column(column))?.iter().copied().min())
            }
            Access::Windows { ends: None } => Ok(Some(Watermark::END.micros())),
            Access::TableJoin { .. } if table.name == bounded_join::WAITING => Ok(Some(Watermark::END.micros())),
            _ => Ok(None),
        }
    }
}

fn tokens(columns: &[ArrayRef], rows: usize) -> Result<Vec<Token>> {
    let mut hashes = Vec::new();
    hash_keys(columns, rows, &mut hashes)?;
    Ok(hashes.into_iter().map(token_of).collect())
}
