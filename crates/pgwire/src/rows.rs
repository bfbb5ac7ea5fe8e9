//! The rows of a result, until the client has fetched them.

use crate::error::{Result, SqlError, code};
use crate::types::{Column, Type};
use crate::value::{Row, Value};
use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{
    DataType, Float64Type, Int64Type, IntervalMonthDayNano, IntervalMonthDayNanoType, IntervalUnit, TimeUnit,
};
use futures_util::future::LocalBoxFuture;
use highwater_pgtext::json::json_of;
use highwater_pgtext::numbers::trim_places;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Memory for the results and prepared statements of all connections together.
const MEMORY_BYTES_MAX: usize = 512 << 20;

/// Rows of a batch that are converted at a time.
const CHUNK_ROWS: usize = 256;

/// Limits the memory that connections hold between statements.
#[derive(Clone)]
pub struct MemoryPool {
    free: Arc<Semaphore>,
    bytes: usize,
}

/// Memory of the pool, until it is dropped.
pub type Reservation = OwnedSemaphorePermit;

impl MemoryPool {
    /// The pool of a server that shares `limit` bytes with its pipelines.
    pub fn within(limit: Option<u64>) -> Self {
        let bytes = limit.map_or(MEMORY_BYTES_MAX, |limit| MEMORY_BYTES_MAX.min(limit as usize / 8));
        MemoryPool { free: Arc::new(Semaphore::new(bytes)), bytes }
    }

    pub fn reserve(&self, bytes: usize) -> Result<Reservation> {
        Arc::clone(&self.free).try_acquire_many_owned(bytes.try_into().unwrap_or(u32::MAX)).map_err(|_| {
            let message =
                format!("open results and prepared statements take {} MiB, which is the limit", self.bytes >> 20);
            SqlError::new(code::OUT_OF_MEMORY, message).hint("close cursors, end transactions, or try again")
        })
    }
}

/// Rows that come over time, without an end.
pub trait RowFeed {
    /// Takes the next row, if it has come.
    fn fetch(&mut self) -> Result<Option<Row>>;

    /// Waits for the next message of the pipeline, once all rows are fetched. Dropping the future loses nothing.
    fn receive(&mut self) -> LocalBoxFuture<'_, Result<()>>;

    /// True if more changes of the last row's epoch may follow.
    fn is_in_epoch(&self) -> bool;
}

/// A result.
pub struct Rows {
    pub columns: Vec<Column>,
    converted: VecDeque<Row>,
    /// The rows after those that are converted.
    rest: Option<RecordBatch>,
    /// For `SUBSCRIBE`: the source of all rows, in place of `converted` and `rest`.
    subscription: Option<Box<dyn RowFeed>>,
    _memory: Reservation,
}

impl Rows {
    pub fn new(columns: Vec<Column>, rows: Vec<Row>, pool: &MemoryPool) -> Result<Rows> {
        let _memory = pool.reserve(rows.iter().map(|row| crate::value::bytes_of(row)).sum())?;
        Ok(Rows { columns, converted: rows.into(), rest: None, subscription: None, _memory })
    }

    pub fn of_batch(batch: RecordBatch, memory: Reservation) -> Rows {
        let columns = batch.schema().fields().iter().map(|field| Column::of(field)).collect();
        Rows { columns, converted: VecDeque::new(), rest: Some(batch), subscription: None, _memory: memory }
    }

    /// Turns an empty result into one of `subscription`, which has `columns`.
    pub fn subscribed(self, columns: Vec<Column>, subscription: impl RowFeed + 'static) -> Rows {
        Rows { columns, subscription: Some(Box::new(subscription)), ..self }
    }

    pub fn subscription(&mut self) -> Option<&mut (dyn RowFeed + 'static)> {
        self.subscription.as_deref_mut()
    }

    /// Takes the next row; of a subscription, if it has come.
    pub fn fetch(&mut self) -> Result<Option<Row>> {
        if let Some(subscription) = &mut self.subscription {
            return subscription.fetch();
        }
        if let Some(batch) = self.rest.take_if(|batch| self.converted.is_empty() && batch.num_rows() > 0) {
            let count = batch.num_rows().min(CHUNK_ROWS);
            self.converted.resize(count, Row::new());
            for column in batch.slice(0, count).columns() {
                self.converted.iter_mut().zip(values_of(column)?).for_each(|(row, value)| row.push(value));
            }
            self.rest = Some(batch.slice(count, batch.num_rows() - count));
        }
        Ok(self.converted.pop_front())
    }
}

/// The values of `array`, in the type that [`Type::of`] gives it.
fn values_of(array: &ArrayRef) -> Result<Vec<Value>> {
    fn each<T>(values: impl IntoIterator<Item = Option<T>>, convert: fn(T) -> Value) -> Vec<Value> {
        values.into_iter().map(|value| value.map_or(Value::Null, convert)).collect()
    }
    let to = |data_type| cast(array, &data_type);
    let integers = |unit, convert| -> Result<_> {
        Ok(each(cast(&to(unit)?, &DataType::Int64)?.as_primitive::<Int64Type>(), convert))
    };
    Ok(match (Type::of(array.data_type()), array.data_type()) {
        (Type::BOOL, _) => each(array.as_boolean(), Value::Bool),
        (Type::INT2 | Type::INT4 | Type::INT8, _) => integers(DataType::Int64, Value::Int)?,
        (Type::FLOAT4 | Type::FLOAT8, _) => each(to(DataType::Float64)?.as_primitive::<Float64Type>(), Value::Float),
        (_, DataType::Decimal256(..)) => {
            each(to(DataType::Utf8)?.as_string::<i32>(), |digits| Value::Numeric(trim_places(digits).into()))
        }
        (Type::NUMERIC, _) => each(to(DataType::Utf8)?.as_string::<i32>(), |digits| Value::Numeric(digits.into())),
        (Type::BYTEA, _) => each(to(DataType::Binary)?.as_binary::<i32>(), |bytes| Value::Bytes(bytes.into())),
        (Type::DATE, _) => integers(DataType::Date32, Value::Int)?,
        (Type::TIME, _) => integers(DataType::Time64(TimeUnit::Microsecond), Value::Int)?,
        (_, DataType::Timestamp(_, zone)) => {
            integers(DataType::Timestamp(TimeUnit::Microsecond, zone.clone()), Value::Int)?
        }
        (_, DataType::Duration(_)) => integers(DataType::Duration(TimeUnit::Microsecond), Value::duration)?,
        (Type::INTERVAL, _) => each(
            to(DataType::Interval(IntervalUnit::MonthDayNano))?.as_primitive::<IntervalMonthDayNanoType>(),
            |IntervalMonthDayNano { months, days, nanoseconds }| Value::Interval {
                months,
                days,
                micros: nanoseconds / 1000,
            },
        ),
        (Type::JSON, _) => {
            let texts = json_of(array).map_err(|error| SqlError::new(code::DATA_EXCEPTION, error.to_string()))?;
            each(&texts, Value::from)
        }
        (_, DataType::List(_)) => {
            let list = |list: Option<ArrayRef>| list.as_ref().map(values_of).transpose().map(Value::from);
            array.as_list::<i32>().iter().map(list).collect::<Result<_>>()?
        }
        _ => each(to(DataType::Utf8)?.as_string::<i32>(), Value::from),
    })
}
