//! A table and its copy, and the connections by which their rows are read.

use crate::comparison::{Database, Key, Row, Spelling, Table};
use arrow::datatypes::DataType;
use highwater_connector::mirror_copy::MirrorCopy;
use highwater_connector::{CONNECTOR, OptionText, Options, not_built};
use highwater_core::error::{Error, Result};
use std::collections::BTreeMap;

/// The indexes of the two sides.
pub(super) const SOURCE: usize = 0;
pub(super) const COPY: usize = 1;

/// Their names in messages.
pub(super) const SIDES: [&str; 2] = ["the source", "the copy"];

/// Number of keys in one statement.
pub(super) const KEYS_MAX: usize = 500;

/// The options that tell connections apart.
type Address = [Option<String>; 3];

/// At most one connection to each side.
#[derive(Default)]
pub(super) struct Connections([Option<(Address, Box<dyn Database>)>; 2]);

impl Connections {
    /// Runs `work` with a connection to one `side` of `copy`, and with the remaining connections. An error closes the connection.
    pub fn with<T>(
        &mut self,
        copy: &MirrorCopy,
        side: usize,
        work: impl FnOnce(&mut dyn Database, &mut Self) -> Result<T>,
    ) -> Result<T> {
        let within = |error: Error| {
            if error.place().is_some_and(|place| SIDES.contains(&place)) { error } else { error.within(SIDES[side]) }
        };
        let options = options_of(copy, side);
        let address =
            [CONNECTOR.name, "url", "username"].map(|name| options.get(name).map(|option| option.text.clone()));
        let mut database = match self.0[side].take().filter(|(known, _)| *known == address) {
            Some((_, database)) => database,
            None => connect(&Options::new(options.clone())).map_err(within)?,
        };
        let result = work(database.as_mut(), self).map_err(within)?;
        self.0[side] = Some((address, database));
        Ok(result)
    }
}

fn options_of(copy: &MirrorCopy, side: usize) -> &BTreeMap<String, OptionText> {
    [&copy.from, &copy.into][side]
}

fn connect(options: &Options) -> Result<Box<dyn Database>> {
    match options.required(&CONNECTOR)? {
        #[cfg(feature = "postgres")]
        "postgres" => crate::postgres::compared::connect(options),
        #[cfg(feature = "mysql")]
        "mysql" => crate::mysql::compared::connect(options),
        other => Err(not_built(options, other)),
    }
}

/// A row at one moment.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Sample {
    digest: blake3::Hash,
    /// Tells a row that was changed back from one that was not written, where the database can.
    version: Option<u32>,
}

/// The rows that the two sides have for one key.
pub(super) type Samples = [Option<Sample>; 2];

pub(super) fn are_equal([source, copy]: &Samples) -> bool {
    source.map(|sample| sample.digest) == copy.map(|sample| sample.digest)
}

/// A table and its copy. The columns of the key come first.
pub(super) struct Pair<'a> {
    pub copy: &'a MirrorCopy,
    pub tables: [Table; 2],
    pub key_columns: usize,
    /// The types that the columns have in the pipeline.
    pub types: Vec<DataType>,
    spellings: Vec<Spelling>,
}

impl<'a> Pair<'a> {
    pub fn describe(copy: &'a MirrorCopy, connections: &mut Connections) -> Result<Self> {
        let key = &copy.table.key;
        let mut columns = copy.table.columns.clone();
        columns.sort_by_key(|column| key.iter().position(|name| *name == column.name).unwrap_or(key.len()));
        let mut describe = |side: usize| {
            connections.with(copy, side, |database, _| {
                database.describe(&Options::new(options_of(copy, side).clone()), &columns)
            })
        };
        let tables = [describe(SOURCE)?, describe(COPY)?];
        let spelling = |index: usize| {
            Spelling::of(
                &columns[index].data_type,
                &tables[SOURCE].columns[index].base,
                &tables[COPY].columns[index].base,
            )
        };
        let spellings = (0..columns.len()).map(spelling).collect();
        let types = columns.into_iter().map(|column| column.data_type).collect();
        Ok(Pair { copy, tables, key_columns: key.len(), types, spellings })
    }

    /// The key at the start of `row`.
    pub fn key_of(&self, row: &Row) -> Result<Key> {
        let values = row[..self.key_columns].iter().zip(&self.spellings);
        let key: Option<Key> = values.map(|(value, spelling)| Some(spelling.normalize(value.clone()?))).collect();
        key.ok_or_else(|| Error::data("a key has NULL or the zero date, so its row cannot be compared"))
    }

    /// A digest of the texts of all columns.
    pub fn digest_of(&self, row: Row) -> blake3::Hash {
        let row: Row =
            row.into_iter().zip(&self.spellings).map(|(value, spelling)| Some(spelling.normalize(value?))).collect();
        blake3::hash(format!("{row:?}").as_bytes())
    }

    /// The rows of `side` that meet `condition`. Only values that may be spelled differently are transferred.
    pub fn sample(&self, database: &mut dyn Database, side: usize, condition: &str) -> Result<BTreeMap<Key, Sample>> {
        let table = &self.tables[side];
        let (exact, free): (Vec<usize>, Vec<usize>) =
            (self.key_columns..self.spellings.len()).partition(|column| self.spellings[*column] == Spelling::Exact);
        let digest = if exact.is_empty() { "0".to_owned() } else { (table.dialect.digest)(&table.texts(exact)) };
        let mut values = table.texts((0..self.key_columns).chain(free.iter().copied()));
        values.extend([digest.as_str(), table.dialect.row_version]);
        let mut samples = BTreeMap::new();
        database.for_each_row(&table.select(&values, condition), &mut |mut row| {
            let version = row.pop().flatten().and_then(|version| version.parse().ok());
            let digest = row.pop().flatten().ok_or_else(|| Error::data("a row is larger than max_allowed_packet"))?;
            let free = row.drain(self.key_columns..).zip(&free);
            let free: Row =
                free.map(|(value, column)| value.map(|value| self.spellings[*column].normalize(value))).collect();
            let digest = blake3::hash(format!("{digest}{free:?}").as_bytes());
            samples.insert(self.key_of(&row)?, Sample { digest, version });
            Ok(())
        })?;
        Ok(samples)
    }

    /// The row of `side` for each of `keys`. A row whose key is equal only by a collation does not count.
    pub fn look_up(&self, connections: &mut Connections, side: usize, keys: &[Key]) -> Result<Vec<Option<Sample>>> {
        let mut samples = Vec::new();
        for keys in keys.chunks(KEYS_MAX) {
            let condition = self.tables[side].has_keys(keys);
            let found = connections.with(self.copy, side, |database, _| self.sample(database, side, &condition))?;
            samples.extend(keys.iter().map(|key| found.get(key).copied()));
        }
        Ok(samples)
    }
}
