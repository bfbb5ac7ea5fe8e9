//! Looks rows up in an SQL database, whose values come as the JSON that its source makes of them.
//!
//! Format `json` reads it. So a value is the same whether it is read or looked up, and one that does not fit its column is an error.

use super::lookup::Prober;
use super::lookup::{Find, Found, LookupSpec, lookup_key};
use super::mapping::Mapping;
use arrow::array::{ArrayRef, BinaryBuilder, BooleanArray, new_empty_array};
use arrow::compute::nullif;
use highwater_connector::probe::Probe;
use highwater_connector::{Lookup, OptionSpec, Table};
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_format::Decode;
use highwater_format::declared::DeclaredField;
use highwater_format::json::JsonDecoder;
use std::sync::Arc;

/// A connection that can query the table. After an error that is not [`ErrorKind::Data`] it is dropped.
pub trait Query: 'static {
    /// Table, host and database, for messages.
    fn place(&self) -> &str;
    fn mapping(&self) -> &Mapping;
    /// Adds the rows of `keys`, which are given by column, to `found`. A key with NULL has none.
    fn fetch(&mut self, keys: &[ArrayRef], found: &mut FoundRows) -> Result<()>;
    /// Fails with [`ErrorKind::Data`] if the server cannot convert one of `keys` to the types of its columns.
    fn check_keys(&mut self, keys: &[ArrayRef]) -> Result<()>;
    /// Fails if the user may not read the table, unless connecting would have failed then. `no_keys` are empty columns.
    fn check_rights(&mut self, _no_keys: &[ArrayRef]) -> Result<()> {
        Ok(())
    }
}

/// The rows that were found, as JSON.
pub struct FoundRows<'a> {
    /// `"name":` for each of [`LookupSpec::values`].
    labels: &'a [String],
    keys: Vec<u32>,
    records: BinaryBuilder,
}

impl FoundRows<'_> {
    /// Adds a row of the key with index `key`, which does not descend. `write` appends the JSON of one of [`LookupSpec::values`].
    pub fn add(&mut self, key: u32, mut write: impl FnMut(&mut Vec<u8>, usize)) {
        let mut record = vec![b'{'];
        for (place, label) in self.labels.iter().enumerate() {
            record.extend((place > 0).then_some(b','));
            record.extend(label.as_bytes());
            write(&mut record, place);
        }
        record.push(b'}');
        self.keys.push(key);
        self.records.append_value(record);
    }
}

/// Validates the options of `table`, whose key `key_option` may name. The rows that are found have `columns` and the key columns.
/// `describe` notes the address and the identity.
pub fn new<Q: Query>(
    table: &Table,
    columns: &[usize],
    (key_option, keys_max): (&OptionSpec, usize),
    describe: Prober,
    connect: impl Fn(&Arc<LookupSpec>) -> Result<Q> + Send + Sync + 'static,
) -> Result<Arc<dyn Lookup>> {
    if let Some(column) = columns.iter().find(|column| table.metadata.contains_key(*column)) {
        let name = table.schema.field(*column).name();
        return Err(Error::invalid(format!("column \"{name}\" is metadata of changes, which a lookup does not have"))
            .help("do not read the column, or follow the table's changes with 'scan.startup.mode' = 'initial'"));
    }
    let spec = LookupSpec::read(table, columns, &lookup_key(table, key_option)?, keys_max)?;
    // fails now if rows cannot have these columns
    decoder(&spec)?;
    let connect = Arc::new(connect);
    let (tried_spec, try_connect) = (Arc::clone(&spec), Arc::clone(&connect));
    let probe = move |probe: &mut Probe| {
        if let Some(mut query) = probe.require("log in, and find the table with its columns", try_connect(&tried_spec))
        {
            let no_keys =
                tried_spec.key.iter().map(|column| new_empty_array(tried_spec.schema.field(*column).data_type()));
            probe.require("read it", query.check_rights(&Vec::from_iter(no_keys)));
        }
        describe(probe);
    };
    let lookup = Arc::clone(&spec);
    let open = move || {
        let name = |column: &usize| DeclaredField::of(spec.schema.field(*column)).name;
        let labels = spec.values.iter().map(|column| format!("{}:", serde_json::Value::from(name(column)))).collect();
        let (own_spec, connect) = (Arc::clone(&spec), Arc::clone(&connect));
        Ok(Finder { connect: Box::new(move || connect(&own_spec)), query: None, labels, decoder: decoder(&spec)? })
    };
    Ok(lookup.lookup(open, Box::new(probe)))
}

fn decoder(spec: &LookupSpec) -> Result<Box<dyn Decode>> {
    JsonDecoder::for_database(&spec.schema, &spec.values, false)
}

struct Finder<Q> {
    connect: Box<dyn Fn() -> Result<Q>>,
    /// None before the first query and after an error.
    query: Option<Q>,
    labels: Vec<String>,
    decoder: Box<dyn Decode>,
}

impl<Q: Query> Find for Finder<Q> {
    fn find(&mut self, keys: &Batch) -> Result<Found> {
        let mut query = self.query.take().map_or_else(|| (self.connect)(), Ok)?;
        let mut found = FoundRows { labels: &self.labels, keys: Vec::new(), records: BinaryBuilder::new() };
        fetch(&mut query, keys, &mut found).map_err(|error| {
            let first = query.mapping().describe_key(keys, 0);
            let place = match keys.num_rows() {
                0 | 1 => first,
                count => format!("{first} and {} more", count - 1),
            };
            error.within(place).within(query.place())
        })?;
        let rows = self.decoder.decode(&found.records.finish()).map_err(|bad| {
            let key = query.mapping().describe_key(keys, found.keys.get(bad.index).map_or(0, |key| *key as usize));
            query.mapping().unreadable(bad.reason).within(key).within(query.place())
        })?;
        self.query = Some(query);
        Ok(Found { keys: found.keys, values: rows.columns().to_vec() })
    }
}

/// Fetches the rows of `keys`. A key that its columns cannot hold, such as a text that is no UUID, has none.
fn fetch(query: &mut impl Query, keys: &Batch, found: &mut FoundRows) -> Result<()> {
    let columns = query.mapping().possible_keys(keys)?;
    match query.fetch(&columns, found) {
        Err(error) if error.kind() == ErrorKind::Data => {
            let mut is_invalid = vec![false; keys.num_rows()];
            mark_invalid(query, &columns, &mut is_invalid)?;
            let is_invalid = BooleanArray::from(is_invalid);
            let valid = columns.iter().map(|column| nullif(column, &is_invalid).map_err(from_arrow));
            query.fetch(&valid.collect::<Result<Vec<_>>>()?, found)
        }
        result => result,
    }
}

/// Finds the `keys` that the server cannot convert, by trying halves of them.
fn mark_invalid(query: &mut impl Query, keys: &[ArrayRef], is_invalid: &mut [bool]) -> Result<()> {
    match query.check_keys(keys) {
        Err(error) if error.kind() == ErrorKind::Data => {}
        result => return result,
    }
    if is_invalid.len() <= 1 {
        is_invalid.fill(true);
        return Ok(());
    }
    let slice = |start, count| keys.iter().map(|column| column.slice(start, count)).collect::<Vec<_>>();
    let (first, second) = is_invalid.split_at_mut(is_invalid.len() / 2);
    mark_invalid(query, &slice(0, first.len()), first)?;
    mark_invalid(query, &slice(first.len(), second.len()), second)
}
