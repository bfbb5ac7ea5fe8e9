//! The first phase of `count(DISTINCT x)` in windows: each worker has the sets of the values that it owns by their hash.
//!
//! A partial result is divided. Its lists of values go to the first phase, and the rest goes to the second with empty lists, which so has
//! every group and computes all other aggregates. The sets of a group are disjoint, so the second phase adds up their sizes when the
//! window closes.

use super::protocol::{Channel, Channels, Divided, Phases, Restored, Shares, Spread, StoredPhases};
use super::second::{Counts, ForeignState, SecondPhase};
use crate::aggregate::cumulate::{self, CumulateAggregate};
use crate::aggregate::grouped_accumulators::GroupedAccumulators;
use crate::aggregate::windowed::{self, Aggregate, Feed};
use arrow::array::{ArrayRef, AsArray, ListArray, UInt32Array};
use arrow::buffer::OffsetBuffer;
use arrow::compute::take;
use arrow::datatypes::{DataType, Fields, Schema, SchemaRef};
use highwater_core::batch::keys::{hash_keys, owner};
use highwater_core::batch::{Batch, batch_of, from_arrow, select_rows, with_types};
use highwater_core::error::{Error, Result};
use highwater_core::state::{Delta, Table};
use highwater_core::time::Watermark;
use highwater_plan::operator::{MultiInputOperator, OneInput, Output};
use highwater_plan::state::tables::BOUNDS;
use highwater_plan::{AggregateAlgorithm, Aggregation, OutputColumn, Route, Step, Windows};
use std::sync::Arc;

pub(super) struct DistinctValues {
    spec: Arc<Aggregation>,
    /// Set if the windows cumulate.
    cumulating: Option<Windows>,
    /// The columns of the step's results.
    output: SchemaRef,
    /// The indexes of the calls that count distinct values.
    calls: Vec<usize>,
    /// The columns of the step's partial results, and the indexes of those with the lists of these calls.
    partials: SchemaRef,
    lists: Vec<usize>,
    /// The columns of a share: the window, the keys and the lists.
    shares: SchemaRef,
    /// One row with the states of all calls for a group without rows.
    empty_states: Vec<ArrayRef>,
    workers: usize,
}

impl DistinctValues {
    pub fn new(step: &Step, spec: &Arc<Aggregation>, workers: usize) -> Result<Self> {
        let (mut calls, mut lists) = (Vec::new(), Vec::new());
        let group_width = BOUNDS + spec.keys.len();
        let mut column = group_width;
        for (index, call) in spec.calls.iter().enumerate() {
            if call.counts_distinct_values() {
                calls.push(index);
                lists.push(column);
            }
            column += call.state_fields()?.len();
        }

        let partials = spec.partial_schema()?;
        let shared = Vec::from_iter((0..group_width).chain(lists.iter().copied()));
        let global = Arc::new(Aggregation { keys: Vec::new(), ..Aggregation::clone(spec) });
        Ok(DistinctValues {
            spec: Arc::clone(spec),
            cumulating: match step.aggregate_algorithm(spec) {
                AggregateAlgorithm::Cumulate(windows) => Some(windows),
                _ => None,
            },
            output: Arc::clone(&step.schema),
            shares: Arc::new(partials.project(&shared).map_err(from_arrow)?),
            empty_states: GroupedAccumulators::of_nothing(&global)?.drain_states()?.values,
            calls,
            partials,
            lists,
            workers,
        })
    }

    /// The number of columns that identify a group: the bounds of its window, and its keys.
    fn group_width(&self) -> usize {
        BOUNDS + self.spec.keys.len()
    }

    fn group_outputs(&self) -> impl Iterator<Item = OutputColumn> {
        [OutputColumn::WindowStart, OutputColumn::WindowEnd]
            .into_iter()
            .chain((0..self.spec.keys.len()).map(OutputColumn::Key))
    }

    /// The columns of [`Channel::Counts`]: the group, and a count for each call.
    fn counts_schema(&self) -> SchemaRef {
        let group = self.partials.fields()[..self.group_width()].iter().cloned();
        let counts = self.calls.iter().map(|call| self.spec.calls[*call].field());
        Arc::new(Schema::new(group.chain(counts).collect::<Fields>()))
    }

    fn operator(&self, spec: Aggregation, output: SchemaRef) -> Box<dyn MultiInputOperator> {
        match self.cumulating {
            Some(windows) => Box::new(CumulateAggregate::new(Arc::new(spec), windows, output)),
            None => Box::new(OneInput(Box::new(Aggregate::new(Arc::new(spec), Feed::Partials, output)))),
        }
    }

    fn second_operator(&self) -> Result<SecondPhase> {
        // The query need not select the window or the keys, so the operator adds them to its results.
        let output = self.spec.output.iter().copied().chain(self.group_outputs()).collect();
        let group = &self.partials.fields()[..self.group_width()];
        let fields: Fields = self.output.fields().iter().chain(group).cloned().collect();
        let operator =
            self.operator(Aggregation { output, ..Aggregation::clone(&self.spec) }, Arc::new(Schema::new(fields)));

        let count_of = |column: &OutputColumn| self.calls.iter().position(|call| *column == OutputColumn::Call(*call));
        let columns = self.spec.output.iter().map(count_of).collect();
        let state = ForeignState::Sets {
            table: self.table_name(),
            keys: self.spec.partial_keys(),
            cumulating: self.cumulating,
            counts: Box::new(Counts::new(Arc::new(Schema::new(group.to_vec())), Arc::clone(&self.output), columns)?),
        };
        Ok(SecondPhase::new(operator, Arc::clone(&self.partials), state))
    }

    /// The state in partial `column` of a group without rows, repeated.
    fn empty_state(&self, column: usize, rows: usize) -> Result<ArrayRef> {
        let state = &self.empty_states[column - self.group_width()];
        take(state, &UInt32Array::from_value(0, rows), None).map_err(from_arrow)
    }

    fn partials_of(&self, columns: &[ArrayRef], rows: usize) -> Result<Batch> {
        batch_of(Arc::clone(&self.partials), with_types(columns, &self.partials)?, rows)
    }

    /// A `share` as partial results of the step, to which the other calls have not contributed.
    fn widen(&self, share: &Batch) -> Result<Batch> {
        let width = self.group_width();
        let column = |column: usize| match self.lists.iter().position(|list| *list == column) {
            Some(list) => Ok(Arc::clone(share.column(width + list))),
            None if column < width => Ok(Arc::clone(share.column(column))),
            None => self.empty_state(column, share.num_rows()),
        };
        let columns = (0..self.partials.fields().len()).map(column).collect::<Result<Vec<_>>>()?;
        self.partials_of(&columns, share.num_rows())
    }

    fn send_state(&self, state: Delta, out: &mut Output) -> Result<()> {
        state.iter().try_for_each(|table| self.widen(&table.rows).map(|rows| out.push(rows)))
    }

    /// The share of each worker in `partials`, and these with empty lists.
    fn split(&self, partials: &Batch) -> Result<(Shares, Batch)> {
        let rows = partials.num_rows();
        let mut rest = partials.columns().to_vec();
        let mut lists = Vec::new();
        for column in &self.lists {
            lists.push(split_lists(partials.column(*column), self.workers)?);
            rest[*column] = self.empty_state(*column, rows)?;
        }

        let mut shares = Vec::new();
        for worker in 0..self.workers {
            let has_values = |row: &u32| lists.iter().any(|lists| lists[worker].value_length(*row as usize) > 0);
            let mut columns = partials.columns()[..self.group_width()].to_vec();
            columns.extend(lists.iter().map(|lists| Arc::new(lists[worker].clone()) as ArrayRef));
            let share = batch_of(Arc::clone(&self.shares), columns, rows)?;
            shares.push((worker, select_rows(&share, (0..rows as u32).filter(has_values).collect())?));
        }
        Ok((shares, self.partials_of(&rest, rows)?))
    }

    fn table_name(&self) -> &'static str {
        if self.cumulating.is_some() { cumulate::TABLE } else { windowed::TABLE }
    }
}

/// For each of `workers`, the `lists` with only the values that it owns.
fn split_lists(lists: &ArrayRef, workers: usize) -> Result<Vec<ListArray>> {
    let DataType::List(item) = lists.data_type() else {
        return Err(Error::internal("the distinct values of a group are not a list"));
    };
    let lists = lists.as_list::<i32>();
    let offsets = lists.value_offsets();
    let first = offsets[0];
    let values = lists.values().slice(first as usize, (offsets[offsets.len() - 1] - first) as usize);
    let mut hashes = Vec::new();
    hash_keys(std::slice::from_ref(&values), values.len(), &mut hashes)?;

    let mut picks: Vec<Vec<u32>> = vec![Vec::new(); workers];
    let mut ends: Vec<Vec<i32>> = vec![vec![0]; workers];
    for list in offsets.windows(2) {
        for index in (list[0] - first) as u32..(list[1] - first) as u32 {
            picks[owner(hashes[index as usize], workers)].push(index);
        }
        ends.iter_mut().zip(&picks).for_each(|(ends, picks)| ends.push(picks.len() as i32));
    }

    let of_worker = |(picks, ends): (Vec<u32>, Vec<i32>)| {
        let own = take(&values, &UInt32Array::from(picks), None).map_err(from_arrow)?;
        ListArray::try_new(Arc::clone(item), OffsetBuffer::new(ends.into()), own, None).map_err(from_arrow)
    };
    picks.into_iter().zip(ends).map(of_worker).collect()
}

impl Phases for DistinctValues {
    fn inputs(&self) -> Vec<(SchemaRef, Spread)> {
        vec![(Arc::clone(&self.shares), Spread::Addressed), (Arc::clone(&self.shares), Spread::Addressed)]
    }

    fn channels(&self) -> Vec<(Channel, SchemaRef)> {
        let of_partials =
            [Channel::Rows, Channel::Unsaved, Channel::Recalled].map(|channel| (channel, Arc::clone(&self.partials)));
        of_partials.into_iter().chain([(Channel::Counts, self.counts_schema())]).collect()
    }

    fn route(&self) -> Route {
        Route::by_key(self.spec.partial_keys())
    }

    fn divide(&self, _: usize, rows: Batch) -> Result<Divided> {
        self.split(&rows).map(|(shares, rest)| Divided { shares, rest: Some(rest) })
    }

    fn first_operator(&self) -> Result<Box<dyn MultiInputOperator>> {
        let spec = Aggregation {
            calls: self.calls.iter().map(|call| self.spec.calls[*call].clone()).collect(),
            output: self.group_outputs().chain((0..self.calls.len()).map(OutputColumn::Call)).collect(),
            ..Aggregation::clone(&self.spec)
        };
        Ok(self.operator(spec, self.counts_schema()))
    }

    fn send_results(&self, results: Batch, out: &mut Channels) -> Result<()> {
        out.of(Channel::Counts).push(results);
        Ok(())
    }

    fn hand_back(&self, first: &mut dyn MultiInputOperator, out: &mut Channels) -> Result<()> {
        self.send_unsaved(first, out)?;
        self.send_state(first.snapshot()?, out.of(Channel::Recalled))
    }

    fn pass_on(&self, _: usize, share: Batch, out: &mut Channels) -> Result<()> {
        self.widen(&share).map(|rows| out.of(Channel::Rows).push(rows))
    }

    fn stored(&self) -> Option<&dyn StoredPhases> {
        Some(self)
    }
}

impl StoredPhases for DistinctValues {
    fn second_phase(&self, mut restored: Restored) -> Result<(Box<dyn MultiInputOperator>, Shares)> {
        let mut snapshot = restored.operator.snapshot()?;
        let mut all_shares = Vec::new();
        for table in &mut snapshot {
            let (shares, rest) = self.split(&table.rows)?;
            all_shares.extend(shares);
            table.rows = rest;
        }
        Ok((restored.replace(self.second_operator()?, snapshot)?, all_shares))
    }

    fn restore_first(&self, first: &mut dyn MultiInputOperator, shares: Vec<Batch>, mark: Watermark) -> Result<()> {
        let table = |rows| Table::new(self.table_name(), rows, self.spec.partial_keys());
        first.restore(shares.into_iter().map(table).collect())?;
        first.restored(mark)
    }

    fn send_unsaved(&self, first: &mut dyn MultiInputOperator, out: &mut Channels) -> Result<()> {
        self.send_state(first.delta()?, out.of(Channel::Unsaved))
    }
}
