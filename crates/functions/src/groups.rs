//! The states of an aggregate function in WebAssembly or Python. Its code keeps none: they are columns here, and those that a batch needs are
//! sent with it.
//!
//! A changed state is appended, and `places` points to the newest state of each group. Obsolete states are removed once they are as many as
//! the others.

use arrow::array::{Array, ArrayRef, BooleanArray, UInt32Array, new_null_array};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::compute::{concat, filter, interleave};
use arrow::datatypes::DataType;
use highwater_core::error::{Error, Result};
use highwater_plan::expr::Accumulate;
use std::sync::Arc;

/// Number of groups whose results are requested in one call.
const GROUPS_AT_ONCE: usize = 8192;

/// Maximum number of appended chunks, because reading states has to go through all of them.
const CHUNKS_MAX: usize = 64;

/// The code of an aggregate function. A group without rows has NULL in all columns of its state.
pub(crate) trait Aggregator: Send + Sync {
    /// The `states` of some groups after row `r` of `rows` is added to group `groups[r]`. Groups are numbered by their first rows.
    fn add(
        &self,
        addition: Addition,
        states: &[ArrayRef],
        groups: ArrayRef,
        rows: &[ArrayRef],
    ) -> Result<Vec<ArrayRef>>;
    /// The results of `states`.
    fn results(&self, states: &[ArrayRef]) -> Result<ArrayRef>;
}

/// What is added to the states of groups.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Addition {
    Rows,
    States,
}

/// The code and the types that all accumulators of a function share.
pub(crate) struct Shape {
    pub aggregator: Box<dyn Aggregator>,
    pub states: Vec<DataType>,
    pub returns: DataType,
    /// True if rows with a NULL argument are left out.
    pub strict: bool,
}

/// The states of all groups.
pub(crate) struct Groups {
    shape: Arc<Shape>,
    /// For each group the chunk that has its state, and the row in it. New groups point to row 0 of chunk 0, which is NULL in all columns,
    /// over zeros.
    places: Vec<(usize, usize)>,
    chunks: Vec<Vec<ArrayRef>>,
    /// The number of rows in all chunks.
    rows: usize,
}

impl Groups {
    pub fn new(shape: Arc<Shape>) -> Self {
        let nothing = shape.states.iter().map(|data_type| new_null_array(data_type, 1)).collect();
        Groups { shape, places: Vec::new(), chunks: vec![nothing], rows: 1 }
    }

    /// Copies the states at `places`.
    fn gather(&self, places: &[(usize, usize)]) -> Result<Vec<ArrayRef>> {
        let column = |number: usize| {
            let chunks: Vec<&dyn Array> = self.chunks.iter().map(|chunk| chunk[number].as_ref()).collect();
            interleave(&chunks, places).map_err(internal)
        };
        (0..self.shape.states.len()).map(column).collect()
    }

    /// Sends `columns` to the function, row r for group `numbers[r]`, together with the groups' states, and stores the states that it returns.
    fn add(&mut self, addition: Addition, columns: &[ArrayRef], numbers: &[usize], count: usize) -> Result<()> {
        self.places.resize(count.max(self.places.len()), (0, 0));
        if numbers.is_empty() {
            return Ok(());
        }
        // within a batch its groups are numbered from 0, in the order in which they come
        let mut touched = Vec::new();
        let mut local = hashbrown::HashMap::with_capacity(numbers.len());
        let numbers = numbers.iter().map(|number| {
            *local.entry(*number).or_insert_with(|| {
                touched.push(*number);
                u32::try_from(touched.len() - 1).expect("a batch has fewer rows than 2^32")
            })
        });
        let numbers: ArrayRef = Arc::new(numbers.collect::<UInt32Array>());
        let places: Vec<(usize, usize)> = touched.iter().map(|number| self.places[*number]).collect();
        let states = self.shape.aggregator.add(addition, &self.gather(&places)?, numbers, columns)?;
        let chunk = self.chunks.len();
        self.chunks.push(states);
        self.rows += touched.len();
        touched.iter().enumerate().for_each(|(row, number)| self.places[*number] = (chunk, row));
        if self.chunks.len() > CHUNKS_MAX || self.rows > 2 * self.places.len() + GROUPS_AT_ONCE {
            let states = self.gather(&self.places)?;
            self.chunks.truncate(1);
            self.chunks.push(states);
            self.rows = 1 + self.places.len();
            self.places.iter_mut().enumerate().for_each(|(row, place)| *place = (1, row));
        }
        Ok(())
    }

    /// As [`add`](Self::add), for the rows that are set in `chosen`.
    fn add_some(
        &mut self,
        addition: Addition,
        columns: &[ArrayRef],
        chosen: &BooleanBuffer,
        numbers: &[usize],
        count: usize,
    ) -> Result<()> {
        let mask = BooleanArray::new(chosen.clone(), None);
        let columns = columns.iter().map(|column| filter(column, &mask).map_err(internal));
        let columns = columns.collect::<Result<Vec<_>>>()?;
        let numbers: Vec<usize> = chosen.set_indices().map(|row| numbers[row]).collect();
        self.add(addition, &columns, &numbers, count)
    }
}

fn internal(error: impl std::fmt::Display) -> Error {
    Error::internal(error.to_string())
}

impl Accumulate for Groups {
    fn accumulate(&mut self, arguments: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        let nulls = match self.shape.strict {
            true => arguments.iter().fold(None, |nulls, column| NullBuffer::union(nulls.as_ref(), column.nulls())),
            false => None,
        };
        match nulls {
            None => self.add(Addition::Rows, arguments, groups, count),
            Some(nulls) => self.add_some(Addition::Rows, arguments, nulls.inner(), groups, count),
        }
    }

    fn merge(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        // a state with only NULLs belongs to a group without rows, and adds nothing
        let mut seen: Option<BooleanBuffer> = None;
        for column in states {
            let Some(nulls) = column.nulls() else { return self.add(Addition::States, states, groups, count) };
            seen = Some(seen.map_or_else(|| nulls.inner().clone(), |seen| &seen | nulls.inner()));
        }
        match seen {
            None => self.add(Addition::States, states, groups, count),
            Some(seen) => self.add_some(Addition::States, states, &seen, groups, count),
        }
    }

    fn states(&mut self) -> Result<Vec<ArrayRef>> {
        let states = self.gather(&self.places)?;
        *self = Groups::new(Arc::clone(&self.shape));
        Ok(states)
    }

    fn results(&mut self) -> Result<ArrayRef> {
        let results =
            self.places.chunks(GROUPS_AT_ONCE).map(|places| self.shape.aggregator.results(&self.gather(places)?));
        let results = results.collect::<Result<Vec<_>>>()?;
        let results = match results.as_slice() {
            [] => arrow::array::new_empty_array(&self.shape.returns),
            [one] => Arc::clone(one),
            many => concat(&many.iter().map(AsRef::as_ref).collect::<Vec<_>>()).map_err(internal)?,
        };
        *self = Groups::new(Arc::clone(&self.shape));
        Ok(results)
    }

    fn bytes(&self) -> usize {
        let chunks = self.chunks.iter().flatten().map(|column| column.get_array_memory_size());
        chunks.sum::<usize>() + self.places.capacity() * size_of::<(usize, usize)>()
    }
}
