//! Custom aggregate functions, which an embedding program provides.
//!
//! A function declares the types of its state. An [`Accumulate`] holds the states of many groups at once. There is one on each side of the
//! exchange: the first turns rows into states, the second merges states and returns results. States are columns, so they are sent, saved in
//! checkpoints and merged over the panes of a window like those of `sum` and `count`.

use super::function::{checked, coerce_arguments, coerce_by_names};
use arrow::array::{Array, ArrayRef, BooleanArray};
use arrow::compute::filter;
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion_common::{DataFusionError, ScalarValue};
use datafusion_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion_expr::utils::format_state_name;
use datafusion_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, Signature, Volatility};
use highwater_core::error::{Error, Result};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// The states of many groups, which are numbered from 0.
///
/// A group's state must not depend on the order of its rows, nor on how they were distributed before states were merged: rows come in any
/// order, and from several workers.
pub trait Accumulate: Send + Sync {
    /// Adds rows, possibly none: row `r` of the columns `arguments` to group `groups[r]`. `count` is the number of groups now; new ones
    /// begin without rows. Rows that a FILTER excludes are left out, rows with NULLs are not.
    ///
    /// # Errors
    /// [`ErrorKind::Data`](highwater_core::error::ErrorKind::Data) if a row cannot be aggregated.
    fn accumulate(&mut self, arguments: &[ArrayRef], groups: &[usize], count: usize) -> Result<()>;
    /// Merges states from another accumulator: row `r` of the columns `states` into group `groups[r]`. `count` is the number of groups now.
    fn merge(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()>;
    /// Takes the states of all groups, in order, in the columns that the function declares. There are no groups afterwards.
    fn states(&mut self) -> Result<Vec<ArrayRef>>;
    /// Takes the results of all groups, in order. There are no groups afterwards.
    fn results(&mut self) -> Result<ArrayRef>;
    /// Approximate memory in use, in bytes.
    fn bytes(&self) -> usize;
}

type Make = dyn Fn() -> Box<dyn Accumulate> + Send + Sync;

/// An aggregate function of SQL: it computes one value from the rows of a group.
///
/// ```
/// use arrow::array::{ArrayRef, AsArray, Int64Array};
/// use arrow::datatypes::{DataType, Int64Type};
/// # mod highwater { pub use {highwater_core::error, highwater_plan::expr}; }
/// use highwater::error::Result;
/// use highwater::expr::{Accumulate, AggregateFunction};
/// use std::sync::Arc;
///
/// /// The difference between the greatest and the least value of each group; the state is these two.
/// #[derive(Default)]
/// struct Spread(Vec<Option<(i64, i64)>>);
///
/// impl Spread {
///     fn take(&mut self, group: usize, low: i64, high: i64) {
///         let seen = self.0[group].unwrap_or((low, high));
///         self.0[group] = Some((seen.0.min(low), seen.1.max(high)));
///     }
///
///     fn column(&self, value: impl Fn((i64, i64)) -> i64) -> ArrayRef {
///         Arc::new(self.0.iter().map(|seen| seen.map(&value)).collect::<Int64Array>())
///     }
/// }
///
/// impl Accumulate for Spread {
///     fn accumulate(&mut self, arguments: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
///         // a single value is both the least and the greatest
///         self.merge(&[Arc::clone(&arguments[0]), Arc::clone(&arguments[0])], groups, count)
///     }
///
///     fn merge(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
///         self.0.resize(count, None);
///         let (lows, highs) = (states[0].as_primitive::<Int64Type>(), states[1].as_primitive::<Int64Type>());
///         for ((low, high), group) in lows.iter().zip(highs).zip(groups) {
///             if let (Some(low), Some(high)) = (low, high) {
///                 self.take(*group, low, high);
///             }
///         }
///         Ok(())
///     }
///
///     fn states(&mut self) -> Result<Vec<ArrayRef>> {
///         let states = vec![self.column(|seen| seen.0), self.column(|seen| seen.1)];
///         self.0.clear();
///         Ok(states)
///     }
///
///     fn results(&mut self) -> Result<ArrayRef> {
///         let results = self.column(|seen| seen.1 - seen.0);
///         self.0.clear();
///         Ok(results)
///     }
///
///     fn bytes(&self) -> usize {
///         self.0.capacity() * size_of::<Option<(i64, i64)>>()
///     }
/// }
///
/// let spread = AggregateFunction::new(
///     "spread",
///     [DataType::Int64],
///     [DataType::Int64, DataType::Int64],
///     DataType::Int64,
///     || Box::new(Spread::default()),
/// );
/// // a program adds it with `Extensions::new().aggregate(spread)`
/// assert_eq!(spread.name(), "spread");
/// ```
#[derive(Clone)]
pub struct AggregateFunction {
    name: String,
    signature: Signature,
    arguments: Vec<DataType>,
    states: Vec<DataType>,
    returns: DataType,
    make: Arc<Make>,
    digest: Option<[u8; 32]>,
    is_external: bool,
}

impl AggregateFunction {
    /// Makes the function that SQL calls `name`, in lower case. It needs at least one argument. Arguments are cast to the types `arguments`
    /// where SQL casts implicitly. The columns of a state have the types `states`. `make` returns an accumulator without groups.
    pub fn new(
        name: impl Into<String>,
        arguments: impl IntoIterator<Item = DataType>,
        states: impl IntoIterator<Item = DataType>,
        returns: DataType,
        make: impl Fn() -> Box<dyn Accumulate> + Send + Sync + 'static,
    ) -> Self {
        AggregateFunction {
            name: name.into().to_lowercase(),
            signature: Signature::user_defined(Volatility::Immutable),
            arguments: arguments.into_iter().collect(),
            states: states.into_iter().collect(),
            returns,
            make: Arc::new(make),
            digest: None,
            is_external: false,
        }
    }

    /// Makes it an external function: one that may be expensive, and may not give the same state twice. Its input must be append-only.
    pub fn external(self) -> Self {
        AggregateFunction { is_external: true, ..self }
    }

    /// True if `function` is an [external](AggregateFunction::external) one.
    pub fn is_external(function: &AggregateUDF) -> bool {
        function.inner().downcast_ref::<AggregateFunction>().is_some_and(|function| function.is_external)
    }

    /// Adds `digest`, the hash of the function's code, to the plan's fingerprint, so that all processes must have the same code.
    pub fn with_digest(mut self, digest: [u8; 32]) -> Self {
        self.digest = Some(digest);
        self
    }

    /// The name in SQL.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The types of its arguments.
    pub fn arguments(&self) -> &[DataType] {
        &self.arguments
    }

    /// The type of the result.
    pub fn returns(&self) -> &DataType {
        &self.returns
    }

    /// The hash of the function's code, if it was set.
    pub(super) fn digest(&self) -> Option<[u8; 32]> {
        self.digest
    }

    /// The function as DataFusion's planner needs it.
    pub fn planned(&self) -> AggregateUDF {
        AggregateUDF::from(self.clone())
    }

    fn groups(&self) -> Checked {
        Checked { function: self.clone(), inner: (self.make)(), count: 0 }
    }
}

impl fmt::Debug for AggregateFunction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}({:?}) -> {}", self.name, self.arguments, self.returns)
    }
}

// A pipeline has only one function of a name, so the name is enough to compare.
impl PartialEq for AggregateFunction {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for AggregateFunction {}

impl Hash for AggregateFunction {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl AggregateUDFImpl for AggregateFunction {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _arguments: &[DataType]) -> datafusion_common::Result<DataType> {
        Ok(self.returns.clone())
    }

    fn coerce_types(&self, given: &[DataType]) -> datafusion_common::Result<Vec<DataType>> {
        let coerce = if self.is_external { coerce_by_names } else { coerce_arguments };
        coerce(&self.name, given, &self.arguments)
    }

    fn state_fields(&self, call: StateFieldsArgs) -> datafusion_common::Result<Vec<FieldRef>> {
        let unsupported = |what: &str, help: &str| {
            let error = Error::unsupported(format!("{what} in {}() is not supported", self.name)).help(help);
            Err(DataFusionError::External(Box::new(error)))
        };
        if call.is_distinct {
            return unsupported("DISTINCT", "select the distinct rows in a subquery in FROM, and aggregate those");
        }
        if !call.ordering_fields.is_empty() {
            return unsupported("ORDER BY", "it gets its rows in any order: leave it out");
        }
        let field = |(number, data_type): (usize, &DataType)| {
            Arc::new(Field::new(format_state_name(call.name, &number.to_string()), data_type.clone(), true))
        };
        Ok(self.states.iter().enumerate().map(field).collect())
    }

    fn accumulator(&self, _call: AccumulatorArgs) -> datafusion_common::Result<Box<dyn Accumulator>> {
        Ok(Box::new(SingleGroup(self.groups())))
    }

    /// The result over no rows, which a correlated subquery has without a partner.
    fn default_value(&self, returns: &DataType) -> datafusion_common::Result<ScalarValue> {
        // an external function cannot be called while a query is planned
        if self.is_external { ScalarValue::try_from(returns) } else { SingleGroup(self.groups()).evaluate() }
    }

    fn groups_accumulator_supported(&self, _call: AccumulatorArgs) -> bool {
        true
    }

    fn create_groups_accumulator(
        &self,
        _call: AccumulatorArgs,
    ) -> datafusion_common::Result<Box<dyn GroupsAccumulator>> {
        Ok(Box::new(self.groups()))
    }
}

/// Wraps a custom accumulator and checks its results, so that a wrong type or length is reported as the function's error.
struct Checked {
    function: AggregateFunction,
    inner: Box<dyn Accumulate>,
    count: usize,
}

impl Checked {
    fn accumulate(&mut self, arguments: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.count = self.count.max(count);
        self.inner.accumulate(arguments, groups, self.count)
    }

    fn merge(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.count = self.count.max(count);
        self.inner.merge(states, groups, self.count)
    }

    fn states(&mut self) -> Result<Vec<ArrayRef>> {
        let count = std::mem::take(&mut self.count);
        let states = self.inner.states()?;
        let wanted = &self.function.states;
        if states.len() != wanted.len() {
            let (name, found) = (&self.function.name, states.len());
            return Err(Error::invalid(format!("{name}() gave {found} columns of state, not {}", wanted.len())));
        }
        states.iter().zip(wanted).try_for_each(|(column, wanted)| {
            checked(&format!("the state of {}()", self.function.name), column, wanted, count, "groups")
        })?;
        Ok(states)
    }

    fn results(&mut self) -> Result<ArrayRef> {
        let count = std::mem::take(&mut self.count);
        let results = self.inner.results()?;
        checked(&format!("{}()", self.function.name), &results, &self.function.returns, count, "groups")?;
        Ok(results)
    }

    /// Returns the states without removing the groups.
    fn copied(&mut self) -> Result<Vec<ArrayRef>> {
        let count = self.count;
        let states = self.states()?;
        self.merge(&states, &(0..count).collect::<Vec<_>>(), count)?;
        Ok(states)
    }
}

/// Wraps our error to pass it through DataFusion.
fn external(error: Error) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

fn all_of(emit: EmitTo) -> Result<()> {
    match emit {
        EmitTo::All => Ok(()),
        EmitTo::First(_) => Err(Error::internal("groups leave all at once")),
    }
}

impl GroupsAccumulator for Checked {
    fn update_batch(
        &mut self,
        arguments: &[ArrayRef],
        groups: &[usize],
        chosen: Option<&BooleanArray>,
        count: usize,
    ) -> datafusion_common::Result<()> {
        let Some(chosen) = chosen else { return self.accumulate(arguments, groups, count).map_err(external) };
        let arguments = arguments.iter().map(|column| filter(column, chosen)).collect::<Result<Vec<_>, _>>()?;
        let counts = chosen.iter().map(|chosen| chosen == Some(true));
        let groups: Vec<usize> = groups.iter().zip(counts).filter(|(_, counts)| *counts).map(|(g, _)| *g).collect();
        self.accumulate(&arguments, &groups, count).map_err(external)
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> datafusion_common::Result<()> {
        self.merge(states, groups, count).map_err(external)
    }

    fn evaluate(&mut self, emit: EmitTo) -> datafusion_common::Result<ArrayRef> {
        all_of(emit).and_then(|()| self.results()).map_err(external)
    }

    fn state(&mut self, emit: EmitTo) -> datafusion_common::Result<Vec<ArrayRef>> {
        all_of(emit).and_then(|()| self.states()).map_err(external)
    }

    fn convert_to_state(
        &self,
        arguments: &[ArrayRef],
        chosen: Option<&BooleanArray>,
    ) -> datafusion_common::Result<Vec<ArrayRef>> {
        let rows = arguments.first().map_or(0, |column| column.len());
        let mut each = self.function.groups();
        each.update_batch(arguments, &(0..rows).collect::<Vec<_>>(), chosen, rows)?;
        each.states().map_err(external)
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.inner.bytes()
    }
}

/// An accumulator for a single group, whose result can be requested repeatedly.
struct SingleGroup(Checked);

impl fmt::Debug for SingleGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "one group of {:?}", self.0.function)
    }
}

impl Accumulator for SingleGroup {
    fn update_batch(&mut self, arguments: &[ArrayRef]) -> datafusion_common::Result<()> {
        let rows = arguments.first().map_or(0, |column| column.len());
        self.0.accumulate(arguments, &vec![0; rows], 1).map_err(external)
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> datafusion_common::Result<()> {
        let rows = states.first().map_or(0, |column| column.len());
        self.0.merge(states, &vec![0; rows], 1).map_err(external)
    }

    fn evaluate(&mut self) -> datafusion_common::Result<ScalarValue> {
        let states = self.state()?;
        let columns = states.iter().map(|state| state.to_array_of_size(1)).collect::<Result<Vec<_>, _>>()?;
        let mut once = self.0.function.groups();
        once.merge(&columns, &[0], 1).map_err(external)?;
        ScalarValue::try_from_array(&once.results().map_err(external)?, 0)
    }

    fn state(&mut self) -> datafusion_common::Result<Vec<ScalarValue>> {
        if self.0.count == 0 {
            // a group without rows still has a state
            let nothing: Vec<ArrayRef> = self.0.function.arguments.iter().map(arrow::array::new_empty_array).collect();
            self.0.accumulate(&nothing, &[], 1).map_err(external)?;
        }
        let states = self.0.copied().map_err(external)?;
        states.iter().map(|column| ScalarValue::try_from_array(column, 0)).collect()
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.0.inner.bytes()
    }
}
