//! Lookups that fetch many keys at once. A connector [finds](Find) rows; options, retries and grouping by key are here.

use arrow::array::{ArrayRef, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::SchemaRef;
use highwater_connector::lookup_options::{RETRIES, TIMEOUT, lookup_limits};
use highwater_connector::probe::Probe;
use highwater_connector::retry::{Failure, RetryPolicy};
use highwater_connector::{Asker, Asking, Context, Lookup, OptionSpec, Table};
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Clock;
use highwater_format::declared::column_called;
use std::sync::Arc;
use std::time::Duration;

/// A client that fetches rows by key.
pub trait Find: 'static {
    /// Tries once to fetch the rows of `keys`. After [`ErrorKind::Unavailable`] it is called again.
    fn find(&mut self, keys: &Batch) -> Result<Found>;
}

/// The rows that were found.
pub struct Found {
    /// For each row the index of its key, ascending.
    pub keys: Vec<u32>,
    /// The columns [`LookupSpec::values`].
    pub values: Vec<ArrayRef>,
}

/// The columns and the limits of a lookup.
pub struct LookupSpec {
    /// The columns that results have, in the table's order.
    pub schema: SchemaRef,
    /// The columns of the key, by index into `schema`.
    pub key: Vec<usize>,
    /// The non-key columns.
    pub values: Vec<usize>,
    pub timeout: Duration,
    retry: RetryPolicy,
    limits: Asking,
}

impl LookupSpec {
    /// Reads the options of `table`. Results have its columns `columns` and `key`; a request has up to `keys_max` keys.
    pub fn read(table: &Table, columns: &[usize], key: &[usize], keys_max: usize) -> Result<Arc<Self>> {
        let options = &table.options;
        let mut wanted = [columns, key].concat();
        wanted.sort_unstable();
        wanted.dedup();
        let key: Vec<usize> = key.iter().map(|column| wanted.partition_point(|other| other < column)).collect();
        Ok(Arc::new(LookupSpec {
            schema: Arc::new(table.schema.project(&wanted).map_err(from_arrow)?),
            values: (0..wanted.len()).filter(|column| !key.contains(column)).collect(),
            key,
            timeout: options.duration(&TIMEOUT)?,
            retry: RetryPolicy { retries: options.whole(&RETRIES)?, retry_after_max: Duration::ZERO },
            limits: lookup_limits(options, keys_max)?,
        }))
    }

    /// The lookup whose threads each get a client from `open`. `probe` is its [`Lookup::probe`].
    pub fn lookup<F: Find>(
        self: Arc<Self>,
        open: impl Fn() -> Result<F> + Send + Sync + 'static,
        probe: Prober,
    ) -> Arc<dyn Lookup> {
        Arc::new(DatabaseLookup { spec: self, open: Box::new(move || Ok(Box::new(open()?))), probe })
    }

    /// One batch for each of `keys`.
    fn rows_by_key(&self, keys: &Batch, found: Found) -> Result<Vec<Batch>> {
        let (numbers, mut values) = (UInt32Array::from(found.keys), found.values.into_iter());
        let column = |column: usize| match self.key.iter().position(|other| *other == column) {
            Some(place) => take(keys.column(place), &numbers, None).map_err(from_arrow),
            None => values.next().ok_or_else(|| Error::internal("an answer lacks a column")),
        };
        let columns = (0..self.schema.fields().len()).map(column).collect::<Result<_>>()?;
        let rows = batch_of(Arc::clone(&self.schema), columns, numbers.len())?;
        let start = |key: usize| numbers.values().partition_point(|number| (*number as usize) < key);
        Ok((0..keys.num_rows()).map(|key| rows.slice(start(key), start(key + 1) - start(key))).collect())
    }
}

/// The columns that `option` names, or else those of the PRIMARY KEY.
pub fn lookup_key(table: &Table, option: &OptionSpec) -> Result<Vec<usize>> {
    let column = |name: &str| {
        let missing = || table.options.wrong(option, format!("the table has no column '{name}'"));
        column_called(&table.schema, name).ok_or_else(missing)
    };
    match table.options.text(option) {
        Some(text) => text.split(';').map(str::trim).map(column).collect(),
        None if table.primary_key.is_empty() => {
            Err(Error::invalid("the lookup table has no PRIMARY KEY to look rows up by")
                .help("declare PRIMARY KEY (…) NOT ENFORCED, or name the key columns: 'lookup.key' = 'customer'"))
        }
        None => Ok(table.primary_key.clone()),
    }
}

/// See [`Lookup::probe`].
pub type Prober = Box<dyn Fn(&mut Probe) + Send + Sync>;

struct DatabaseLookup {
    probe: Prober,
    spec: Arc<LookupSpec>,
    open: Box<dyn Fn() -> Result<Box<dyn Find>> + Send + Sync>,
}

impl Lookup for DatabaseLookup {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.spec.schema)
    }

    fn key(&self) -> &[usize] {
        &self.spec.key
    }

    fn asking(&self) -> Asking {
        self.spec.limits
    }

    fn open(&self, context: &Context) -> Result<Box<dyn Asker>> {
        let (spec, clock) = (Arc::clone(&self.spec), Arc::clone(&context.clock));
        Ok(Box::new(DatabaseClient { spec, client: (self.open)()?, clock }))
    }

    fn probe(&self, probe: &mut Probe) {
        (self.probe)(probe);
    }
}

struct DatabaseClient {
    spec: Arc<LookupSpec>,
    client: Box<dyn Find>,
    clock: Arc<dyn Clock>,
}

impl Asker for DatabaseClient {
    fn ask(&mut self, keys: &Batch) -> Result<Vec<Batch>> {
        let found = self.spec.retry.run(self.clock.as_ref(), || {
            self.client.find(keys).map_err(|error| match error.kind() {
                ErrorKind::Unavailable => Failure::Transient(error.to_string(), None),
                _ => Failure::Permanent(error),
            })
        });
        let found = found.map_err(|error| match error.kind() {
            ErrorKind::Unavailable => {
                error.help("check that the server answers, or raise 'lookup.retries' and 'lookup.timeout'")
            }
            _ => error,
        })?;
        self.spec.rows_by_key(keys, found)
    }
}
