//! Evaluates conditions and measures, which read several rows of a match, for many matches at once.
//!
//! A condition is evaluated again for each row that an attempt gains. So that its aggregates do not read all rows each time, a thread keeps
//! their partial results in [`Prefixes`]. These follow from the rows, and are not stored.

use crate::rows::row_store::RowStore;
use arrow::array::{Array, ArrayRef, TimestampMicrosecondArray, UInt32Array, new_null_array};
use arrow::compute::{concat, take};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::Result;
use highwater_core::time::Micros;
use highwater_plan::expr::{Accumulators, AggregateCall, Expr};
use highwater_plan::{End, Navigation, Reading};
use std::sync::Arc;

/// The number of rows by which a prefix grows at a time. An aggregate reads at most so many rows besides the current one.
const PREFIX_STEP_ROWS: usize = 16;

/// The rows of a match, or of an attempt at one.
#[derive(Debug, Clone, Copy)]
pub struct Mapped<'a> {
    /// Numbers of the rows, in order. The last one is the current row.
    pub rows: &'a [u32],
    /// By variable: the number of its rows.
    pub counts: &'a [u32],
    /// The variable that the current row is mapped to, if `counts` does not include that row.
    pub current: Option<usize>,
    /// The event time at which the match was certain.
    pub time: Micros,
    /// Partial results over the first of these rows. Only for conditions.
    pub prefixes: Option<&'a Prefixes>,
}

/// Partial results of the aggregates in conditions, over the first rows that a thread has mapped. Threads that split share them.
#[derive(Debug, Clone, Default)]
pub struct Prefixes(Option<Arc<[Prefix]>>);

/// The partial result of one aggregate.
#[derive(Debug, Clone)]
struct Prefix {
    aggregate: AggregateId,
    /// The number of rows that it covers.
    rows: usize,
    /// The state columns, with one row.
    state: Vec<ArrayRef>,
}

/// The variable in whose condition an aggregate is, and its index among the readings of that condition.
type AggregateId = (usize, usize);

impl Prefixes {
    fn all(&self) -> &[Prefix] {
        self.0.as_deref().unwrap_or_default()
    }

    fn get(&self, aggregate: AggregateId) -> Option<&Prefix> {
        self.all().iter().find(|prefix| prefix.aggregate == aggregate)
    }

    /// These partial results, with `new` in place of that of the same aggregate.
    fn with(&self, new: Prefix) -> Prefixes {
        let mut all: Vec<Prefix> = self.all().iter().filter(|old| old.aggregate != new.aggregate).cloned().collect();
        all.push(new);
        Prefixes(Some(all.into()))
    }
}

impl<'a> Mapped<'a> {
    /// The rows of `variable`, or all rows.
    fn of(&self, variable: Option<usize>) -> &'a [u32] {
        let Some(variable) = variable else { return self.rows };
        let start: u32 = self.counts[..variable].iter().sum();
        let count = self.counts[variable] + u32::from(self.current == Some(variable));
        &self.rows[start as usize..][..count as usize]
    }

    /// The input of the aggregate over `variable` that is reading number `index`.
    fn group(&self, variable: Option<usize>, index: usize) -> Group<'a> {
        let prefix = self.current.zip(self.prefixes).and_then(|(current, prefixes)| prefixes.get((current, index)));
        Group { prefix, rest: &self.of(variable)[prefix.map_or(0, |prefix| prefix.rows)..] }
    }
}

/// The input of an aggregate: a partial result, and the numbers of the rows after it. There are some, if there is a partial result.
#[derive(Clone, Copy)]
struct Group<'a> {
    prefix: Option<&'a Prefix>,
    rest: &'a [u32],
}

/// A [`Navigation`], ready to be evaluated.
pub struct Navigator {
    reads: Vec<Reading>,
    /// For each of `reads`: true if it is an aggregate of which threads keep a prefix.
    has_prefix: Vec<bool>,
    /// The columns of the current row that the expressions use.
    columns: Vec<usize>,
    /// The schema of `columns`, followed by a column for each of `reads`.
    schema: SchemaRef,
    /// The expressions, over `schema`.
    values: Vec<Expr>,
    /// The columns of stored rows.
    input: SchemaRef,
}

impl Navigator {
    /// Prepares `navigation` over rows of `input`.
    pub fn new(navigation: &Navigation, input: &SchemaRef) -> Result<Self> {
        let width = input.fields().len();
        let mut columns = Vec::new();
        navigation.values.iter().for_each(|value| value.collect_columns(&mut columns));
        columns.retain(|column| *column < width);
        columns.sort_unstable();
        columns.dedup();
        let place = |column: usize| match columns.iter().position(|used| *used == column) {
            Some(place) => place,
            None => columns.len() + column - width,
        };
        let moved = |value: &Expr| value.replace_columns(|column, name| Expr::column(name, place(column)));
        let values = navigation.values.iter().map(moved).collect::<Result<_>>()?;
        let used = columns.iter().copied().chain(width..width + navigation.reads.len()).collect::<Vec<_>>();
        let schema = Arc::new(navigation.schema.project(&used).map_err(from_arrow)?);
        let has_prefix =
            |reading: &Reading| matches!(reading, Reading::Aggregate { call, .. } if call.has_small_state());
        let has_prefix = navigation.reads.iter().map(has_prefix).collect();
        Ok(Navigator { reads: navigation.reads.clone(), has_prefix, columns, schema, values, input: Arc::clone(input) })
    }

    /// Computes each value for each of `matches`, whose rows are in `store`. There must be at least one.
    pub fn evaluate(&self, store: &RowStore, matches: &[Mapped]) -> Result<Vec<ArrayRef>> {
        let batch = self.batch(store, matches)?;
        self.values.iter().map(|value| value.evaluate(&batch)).collect()
    }

    /// Evaluates the only value, a condition: true where it is true, false where it is false or NULL.
    pub fn holds(&self, store: &RowStore, matches: &[Mapped]) -> Result<Vec<bool>> {
        self.values[0].holds(&self.batch(store, matches)?)
    }

    /// The prefixes of `mapped` brought up to date for this condition, which is that of `mapped.current`. None if they are.
    pub fn extend_prefixes(&self, store: &RowStore, mapped: Mapped) -> Option<Prefixes> {
        let (current, known) = mapped.current.zip(mapped.prefixes)?;
        let mut extended: Option<Prefixes> = None;
        for (index, reading) in self.reads.iter().enumerate().filter(|(index, _)| self.has_prefix[*index]) {
            let Reading::Aggregate { variable, call } = reading else { continue };
            let aggregate = (current, index);
            let prefix = known.get(aggregate);
            let covered = prefix.map_or(0, |prefix| prefix.rows);
            // the last row may be the current one, which the thread has not taken yet
            let rows = mapped.of(*variable);
            let end = rows.len().saturating_sub(1) / PREFIX_STEP_ROWS * PREFIX_STEP_ROWS;
            if end <= covered {
                continue;
            }
            let group = Group { prefix, rest: &rows[covered..end] };
            // an error is raised when the condition is evaluated over the same rows
            let Ok(state) = self.accumulate(store, call, &[group]).and_then(|mut of| of.states()) else { continue };
            extended = Some(extended.as_ref().unwrap_or(known).with(Prefix { aggregate, rows: end, state }));
        }
        extended
    }

    fn batch(&self, store: &RowStore, matches: &[Mapped]) -> Result<Batch> {
        let mut columns = current_columns(store, matches, &self.columns)?;
        for (index, reading) in self.reads.iter().enumerate() {
            columns.push(match reading {
                Reading::Row { variable, from, offset, value } => {
                    let pick = |of: &Mapped| {
                        let rows = of.of(*variable);
                        match from {
                            End::First => rows.get(*offset).copied(),
                            End::Last => rows.len().checked_sub(offset + 1).map(|place| rows[place]),
                        }
                    };
                    self.row_values(store, value, &matches.iter().map(pick).collect::<Vec<_>>())?
                }
                Reading::Aggregate { variable, call } => {
                    let groups: Vec<Group> = matches.iter().map(|of| of.group(*variable, index)).collect();
                    self.aggregates(store, call, &groups)?
                }
                Reading::Rowtime => {
                    let times: TimestampMicrosecondArray = matches.iter().map(|of| Some(of.time)).collect();
                    // those of a TIMESTAMP_LTZ have a zone
                    Arc::new(times.with_data_type(self.schema.field(columns.len()).data_type().clone()))
                }
            });
        }
        batch_of(Arc::clone(&self.schema), columns, matches.len())
    }

    /// The value of `value` in each of `rows`; NULL where there is no row.
    fn row_values(&self, store: &RowStore, value: &Expr, rows: &[Option<u32>]) -> Result<ArrayRef> {
        let present: Vec<u32> = rows.iter().flatten().copied().collect();
        if present.is_empty() {
            return Ok(new_null_array(&value.data_type(&self.input)?, rows.len()));
        }
        let values = match value.as_column() {
            Some(column) => store.select(&present).column(column)?,
            None => value.evaluate(&store.batch(&present)?)?,
        };
        if present.len() == rows.len() {
            return Ok(values);
        }
        spread(&values, rows.iter().map(Option::is_some))
    }

    /// The result of `call` over each of `groups`.
    fn aggregates(&self, store: &RowStore, call: &AggregateCall, groups: &[Group]) -> Result<ArrayRef> {
        let result = |mut accumulators: Accumulators| Ok(accumulators.results()?.swap_remove(0));
        // Accumulators assume that every group has a row. So empty groups share a result of their own, and those with a prefix, which is
        // merged first, come first.
        let mut filled: Vec<usize> = (0..groups.len()).filter(|n| !groups[*n].rest.is_empty()).collect();
        filled.sort_by_key(|n| groups[*n].prefix.is_none());
        let mut results = Vec::new();
        if !filled.is_empty() {
            results.push(result(self.accumulate(
                store,
                call,
                &filled.iter().map(|n| groups[*n]).collect::<Vec<_>>(),
            )?)?);
        }
        if filled.len() < groups.len() {
            let mut accumulators = Accumulators::new(&Arc::from([call.clone()]))?;
            accumulators.add_empty_group(&self.input)?;
            results.push(result(accumulators)?);
        }
        let all = concat(&results.iter().map(AsRef::as_ref).collect::<Vec<_>>()).map_err(from_arrow)?;
        let mut places = vec![filled.len() as u32; groups.len()];
        (0..).zip(filled).for_each(|(place, n)| places[n] = place);
        take(&all, &UInt32Array::from(places), None).map_err(from_arrow)
    }

    /// The accumulators of `call` over `groups`, none of which is empty. Those with a prefix come first.
    fn accumulate(&self, store: &RowStore, call: &AggregateCall, groups: &[Group]) -> Result<Accumulators> {
        let mut accumulators = Accumulators::new(&Arc::from([call.clone()]))?;
        let prefixes: Vec<&Prefix> = groups.iter().filter_map(|group| group.prefix).collect();
        if let Some(first) = prefixes.first() {
            let column = |n: usize| {
                let parts: Vec<&dyn Array> = prefixes.iter().map(|prefix| prefix.state[n].as_ref()).collect();
                concat(&parts).map_err(from_arrow)
            };
            let states = (0..first.state.len()).map(column).collect::<Result<Vec<_>>>()?;
            accumulators.merge(&states, &(0..prefixes.len()).collect::<Vec<_>>(), prefixes.len())?;
        }
        let (mut rows, mut numbers) = (Vec::new(), Vec::new());
        for (number, group) in groups.iter().enumerate() {
            rows.extend_from_slice(group.rest);
            numbers.resize(rows.len(), number);
        }
        accumulators.update(&store.batch(&rows)?, &numbers, groups.len())?;
        Ok(accumulators)
    }
}

/// These `columns` of the current row of each of `matches`, of which there must be at least one.
pub fn current_columns(store: &RowStore, matches: &[Mapped], columns: &[usize]) -> Result<Vec<ArrayRef>> {
    let current = store.select(&matches.iter().map(|of| of.rows[of.rows.len() - 1]).collect::<Vec<_>>());
    columns.iter().map(|column| current.column(*column)).collect()
}

/// Puts `values` where `present` is true, and NULL elsewhere.
fn spread(values: &ArrayRef, present: impl Iterator<Item = bool>) -> Result<ArrayRef> {
    let mut next = 0..values.len() as u32;
    let places: UInt32Array = present.map(|present| if present { next.next() } else { None }).collect();
    take(values, &places, None).map_err(from_arrow)
}
