//! A test as data: the rows and the time of each epoch, and the assertions after them.
//!
//! The watermark of a table in each epoch is computed here from all of its rows, not by its splits. So it depends neither on the number
//! of splits nor on the order of the rows in the epoch.

use super::lookups::TestLookup;
use super::rows::{Row, rows_of, with_columns};
use super::simulation::evaluate;
use super::subject::{Read, Subject, declared_name};
use arrow::array::{Array, new_null_array};
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef};
use highwater_connector::memory::{MemorySink, MemorySource};
use highwater_connector::{Gives, Lookup, Sink, SinkInput, Source, Table};
use highwater_core::batch::{Batch, batch_of, from_arrow, take_rows};
use highwater_core::error::{Error, ErrorKind, Excerpt, Result, nearest};
use highwater_core::time::{Micros, Watermark, format_micros};
use highwater_operator::event_time::event_times;
use highwater_plan::Connectors;
use highwater_sql::Text;
use highwater_sql::scenario::{self, Case, Named, Rows, StatementKind, TestStatement, TimeSpec};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A compiled test.
pub struct Script {
    /// The epochs, in order.
    pub epochs: Vec<Stage>,
    /// The assertions, in order.
    pub checks: Vec<Check>,
    /// Wall-clock time at the beginning; None if the test never sets it.
    pub wall: Option<Micros>,
}

/// The input of one epoch.
#[derive(Default)]
pub struct Stage {
    /// Rows that arrive, by table, with the columns of its records.
    pub rows: BTreeMap<String, Batch>,
    /// Weights of these rows, in the same order: +1 for an insertion, -1 for a retraction.
    pub weights: BTreeMap<String, Vec<i64>>,
    /// Watermarks at the end of the epoch, by table, for tables with event time.
    pub marks: BTreeMap<String, Watermark>,
    /// The content of each lookup table during the epoch.
    pub lookups: BTreeMap<String, Vec<Batch>>,
    /// Tables whose input ends with this epoch.
    pub ends: BTreeSet<String>,
    /// Time that passes before the end of the epoch.
    pub time: Duration,
    /// The statement that ends the epoch.
    pub place: Option<Excerpt>,
}

/// An assertion.
pub struct Check {
    /// Number of complete epochs after which it is checked.
    pub after: usize,
    /// Place of the assertion in the test.
    pub place: Excerpt,
    /// The claim to be checked.
    pub claim: Claim,
}

/// The claim of an assertion.
pub enum Claim {
    /// The changes of a table since `since` epochs were complete.
    Changelog {
        /// The table and the columns to compare.
        view: View,
        /// Number of complete epochs at the previous assertion about the table's changes; 0 for the first.
        since: usize,
        /// Notation of the changes' kinds.
        kinds: Kinds,
        /// The expected changes. Unless `kinds` is [`Kinds::None`], the first cell is the kind.
        expected: Vec<Row>,
    },
    /// The content of a table.
    Content {
        /// The table and the columns to compare.
        view: View,
        /// The expected rows.
        expected: Vec<Row>,
    },
    /// The pipeline has failed, with an error that matches this pattern of SQL's LIKE.
    Failed(Option<String>),
}

/// Columns of a sink table or a view, selected for comparison.
pub struct View {
    /// The table.
    pub table: String,
    /// The columns, by index.
    pub columns: Vec<usize>,
    /// Names of the columns.
    pub names: Vec<String>,
}

/// Notation of the kinds of changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kinds {
    /// No kinds, because the table has no retractions.
    None,
    /// `+1` and `-1`.
    Weights,
    /// `+I`, `-U`, `+U` and `-D`, by the table's key.
    Symbols,
}

/// State of the compilation of a test.
struct Compiler<'a> {
    subject: &'a Subject,
    text: Text<'a>,
    connectors: &'a dyn Connectors,
    script: Script,
    open: Stage,
    /// The last statement that has done something in the open epoch.
    last: Option<Excerpt>,
    /// Content of each table so far, in the order of arrival.
    given: BTreeMap<String, Vec<Batch>>,
    marks: BTreeMap<String, Watermark>,
    /// True once rows no longer advance the watermarks.
    holds_marks: bool,
    ended: BTreeSet<String>,
    /// Number of complete epochs at the last assertion about the changes of each table.
    asserted: BTreeMap<String, usize>,
    /// Wall-clock time in the open epoch; None if the test never sets it.
    now: Option<Micros>,
}

impl Script {
    /// Compiles `case`, a test in `text`, for `subject`.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) for every statement that does not fit the pipeline.
    pub fn of(case: &Case, subject: &Subject, text: Text, connectors: &dyn Connectors) -> Result<Script> {
        let wall = wall(case);
        let timed = |(name, read): (&String, &Read)| read.step.time.as_ref().map(|_| (name.clone(), Watermark::NONE));
        let mut reading = Compiler {
            subject,
            text,
            connectors,
            script: Script { epochs: Vec::new(), checks: Vec::new(), wall },
            open: Stage::default(),
            last: None,
            given: BTreeMap::new(),
            marks: subject.sources.iter().filter_map(timed).collect(),
            holds_marks: false,
            ended: BTreeSet::new(),
            asserted: BTreeMap::new(),
            now: wall,
        };
        let mut is_clock_set = false;
        let mut wrong = Vec::new();
        for statement in &case.statements {
            wrong.extend(reading.take(statement, &mut is_clock_set).err());
        }
        reading.settle();
        match Error::join(wrong) {
            Some(error) => Err(error),
            None => Ok(reading.script),
        }
    }
}

/// Wall-clock time at the beginning: the first time that the test sets, less the durations that pass before.
fn wall(case: &Case) -> Option<Micros> {
    let mut passed: Micros = 0;
    for statement in &case.statements {
        match statement.kind {
            StatementKind::Time(TimeSpec::At(moment)) => return Some(moment.saturating_sub(passed)),
            StatementKind::Time(TimeSpec::After(time)) => passed = passed.saturating_add(time),
            _ => {}
        }
    }
    None
}

impl Compiler<'_> {
    /// Compiles one statement. `is_clock_set` is true once the test has set the wall-clock time.
    fn take(&mut self, statement: &TestStatement, is_clock_set: &mut bool) -> Result<()> {
        match &statement.kind {
            StatementKind::Insert { table, columns, rows, retracted: is_delete } => {
                self.insert(table, columns, rows, *is_delete, &statement.place)
            }
            StatementKind::Tick => {
                self.close(&statement.place);
                Ok(())
            }
            StatementKind::Hold => {
                self.holds_marks = true;
                Ok(())
            }
            StatementKind::Watermark { table, to } => self.advance(table.as_ref(), *to, &statement.place),
            StatementKind::Time(TimeSpec::After(time)) => {
                self.pass(*time, &statement.place);
                Ok(())
            }
            StatementKind::Time(TimeSpec::At(moment)) => {
                let passes = match (std::mem::replace(is_clock_set, true), self.now) {
                    (true, Some(now)) => moment.saturating_sub(now),
                    _ => 0,
                };
                if passes < 0 {
                    let now = self.now.map(format_micros).unwrap_or_default();
                    return Err(Error::invalid(format!("the clock is already at {now}")).at(statement.place.clone()));
                }
                self.pass(passes, &statement.place);
                Ok(())
            }
            StatementKind::End(table) => self.end(table.as_ref(), &statement.place),
            StatementKind::Changelog(written) => {
                self.settle();
                let (since, after) = (self.asserted.get(&written.table.name).copied(), self.script.epochs.len());
                let sink = self.subject.sink(&written.table)?;
                let (view, mut fields) = view(&written.table, &written.columns, &sink.schema)?;
                if sink.updating {
                    fields.insert(0, Arc::new(Field::new("change", DataType::Utf8, true)));
                }
                let mut expected = self.expected(written.rows.as_ref(), fields)?;
                let kinds = match sink.updating {
                    true => kinds(&mut expected, !sink.key.is_empty(), &written.table, &statement.place)?,
                    false => Kinds::None,
                };
                self.asserted.insert(written.table.name.clone(), after);
                let claim = Claim::Changelog { view, since: since.unwrap_or(0), kinds, expected };
                self.check(claim, &statement.place);
                Ok(())
            }
            StatementKind::Content(written) => {
                self.settle();
                let sink = self.subject.sink(&written.table)?;
                let (view, fields) = view(&written.table, &written.columns, &sink.schema)?;
                let expected = self.expected(written.rows.as_ref(), fields)?;
                self.check(Claim::Content { view, expected }, &statement.place);
                Ok(())
            }
            StatementKind::Error(like) => {
                self.settle();
                self.check(Claim::Failed(like.clone()), &statement.place);
                Ok(())
            }
        }
    }

    fn check(&mut self, claim: Claim, place: &Excerpt) {
        let after = self.script.epochs.len();
        self.script.checks.push(Check { after, place: place.clone(), claim });
    }

    /// Ends the open epoch if something has happened in it.
    fn settle(&mut self) {
        if let Some(last) = self.last.take() {
            self.close(&last);
        }
    }

    fn close(&mut self, place: &Excerpt) {
        let mut stage = std::mem::take(&mut self.open);
        stage.marks = self.marks.clone();
        let lookups = self.given.iter().filter(|(name, _)| self.subject.lookup(name).is_some());
        stage.lookups = lookups.map(|(name, rows)| (name.clone(), rows.clone())).collect();
        stage.place = Some(place.clone());
        self.script.epochs.push(stage);
        self.last = None;
    }

    fn pass(&mut self, time: Micros, place: &Excerpt) {
        self.open.time = Duration::from_micros(time.unsigned_abs());
        self.now = self.now.map(|now| now.saturating_add(time));
        self.close(place);
    }

    fn end(&mut self, table: Option<&Named>, place: &Excerpt) -> Result<()> {
        match table {
            Some(table) => {
                self.subject.source(table)?;
                if !self.ended.insert(table.name.clone()) {
                    return Err(
                        Error::invalid(format!("table '{}' has ended before", table.name)).at(table.place.clone())
                    );
                }
                self.open.ends.insert(table.name.clone());
            }
            None => {
                let left: Vec<String> =
                    self.subject.sources.keys().filter(|name| !self.ended.contains(*name)).cloned().collect();
                self.ended.extend(left.iter().cloned());
                self.open.ends.extend(left);
            }
        }
        self.close(place);
        Ok(())
    }

    fn advance(&mut self, table: Option<&Named>, to: TimeSpec, place: &Excerpt) -> Result<()> {
        let tables: Vec<String> = match table {
            Some(table) => {
                let read = self.subject.source(table)?;
                if read.step.time.is_none() {
                    let error = Error::invalid(format!("table '{}' has no event time", table.name));
                    return Err(error.help("declare a WATERMARK FOR one of its columns").at(table.place.clone()));
                }
                vec![table.name.clone()]
            }
            None => self.marks.keys().filter(|name| !self.ended.contains(*name)).cloned().collect(),
        };
        if tables.is_empty() {
            let error = Error::invalid("no table that is read and has not ended has event time");
            return Err(error.help("declare a WATERMARK FOR a column").at(place.clone()));
        }
        let before = |name: &String| self.marks.get(name).copied().unwrap_or(Watermark::NONE);
        if let TimeSpec::At(micros) = to
            && let Some(first) = tables.iter().min_by_key(|name| before(name))
            && before(first) > Watermark::at(micros)
        {
            let error = Error::invalid(format!("the watermark of '{first}' is at {} already", before(first)));
            return Err(error.help("a watermark never goes back, and rows advance it, too").at(place.clone()));
        }
        for name in tables {
            let before = self.marks.get(&name).copied().unwrap_or(Watermark::NONE);
            let mark = match to {
                TimeSpec::At(micros) => Watermark::at(micros),
                TimeSpec::After(_) if before == Watermark::NONE => {
                    let error = Error::invalid(format!("table '{name}' has no watermark yet"));
                    return Err(error.help("write ADVANCE WATERMARK TO TIMESTAMP '…' first").at(place.clone()));
                }
                TimeSpec::After(micros) => Watermark::at(before.micros().saturating_add(micros)),
            };
            self.marks.insert(name, before.max(mark));
        }
        self.close(place);
        Ok(())
    }

    fn insert(
        &mut self,
        table: &Named,
        columns: &[Named],
        rows: &Rows,
        is_delete: bool,
        place: &Excerpt,
    ) -> Result<()> {
        if let Some(lookup) =
            self.subject.lookup(&table.name).filter(|_| !self.subject.sources.contains_key(&table.name))
        {
            let is_keyed = !lookup.primary_key.is_empty();
            let batch = self.records(lookup, columns, rows, !(is_delete && is_keyed), |_| true, place)?;
            let given = self.given.entry(table.name.clone()).or_default();
            hold(given, &batch, lookup, is_keyed, is_delete).map_err(|error| error.at(place.clone()))?;
            return Ok(());
        }
        let read = self.subject.source(table)?;
        if is_delete && read.step.source.gives() == Gives::Rows {
            let error = Error::invalid(format!("table '{}' is append-only: its rows cannot be retracted", table.name));
            return Err(error.help("only a stream of changes has retractions: a table with 'format' = 'debezium-json' or 'scan.changelog' = 'upsert'").at(table.place.clone()));
        }
        if self.ended.contains(&table.name) {
            return Err(Error::invalid(format!("table '{}' has ended", table.name)).at(table.place.clone()));
        }
        // a retraction of a key's newest row needs its key only
        let is_whole = !(is_delete && read.newest());
        let is_read = |name: &str| read.step.source.schema().index_of(name).is_ok();
        let batch = self.records(&read.table, columns, rows, is_whole, is_read, place)?;
        if let Some(mark) = mark(read, &batch, self.now)?.filter(|_| !self.holds_marks) {
            let before = self.marks.entry(table.name.clone()).or_insert(Watermark::NONE);
            *before = mark.max(*before);
        }
        let given = self.given.entry(table.name.clone()).or_default();
        hold(given, &batch, &read.table, read.newest(), is_delete).map_err(|error| error.at(place.clone()))?;
        let weight = if is_delete { -1 } else { 1 };
        self.open.weights.entry(table.name.clone()).or_default().extend(std::iter::repeat_n(weight, batch.num_rows()));
        let whole = match self.open.rows.remove(&table.name) {
            Some(before) => concat_batches(&all_nullable(&batch.schema()), [&before, &batch]).map_err(from_arrow)?,
            None => batch,
        };
        self.open.rows.insert(table.name.clone(), whole);
        self.last = Some(place.clone());
        Ok(())
    }

    /// The `rows` of a statement as records of `table`. If a record `is_whole`, it needs values in the NOT NULL columns for which `is_read` holds.
    fn records(
        &self,
        table: &Table,
        columns: &[Named],
        rows: &Rows,
        is_whole: bool,
        is_read: impl Fn(&str) -> bool,
        place: &Excerpt,
    ) -> Result<Batch> {
        let schema = &table.schema;
        let given: Vec<usize> = match columns {
            [] => {
                let is_virtual = |index: &usize| table.metadata.get(index).is_some_and(|column| column.is_virtual);
                (0..schema.fields().len()).filter(|index| !is_virtual(index)).collect()
            }
            named => columns_of(named, schema)?,
        };
        let fields: Vec<FieldRef> = given.iter().map(|index| Arc::clone(&schema.fields()[*index])).collect();
        let batch = self.rows(rows, fields, None)?;
        let column = |index: usize| match given.iter().position(|known| *known == index) {
            Some(position) => Arc::clone(batch.column(position)),
            None => new_null_array(schema.field(index).data_type(), batch.num_rows()),
        };
        let all: Vec<_> = (0..schema.fields().len()).map(column).collect();
        let lacks_value = |index: &usize| !schema.field(*index).is_nullable() && all[*index].null_count() > 0;
        let lacking: Vec<usize> = (0..all.len()).filter(lacks_value).collect();
        let is_needed = |index: &&usize| given.contains(index) || is_read(schema.field(**index).name());
        if let Some(index) = lacking.iter().find(is_needed).filter(|_| is_whole) {
            let error = format!(
                "column '{}' of '{}' is NOT NULL, but a row has NULL in it",
                schema.field(*index).name(),
                table.name
            );
            return Err(Error::invalid(error).at(place.clone()));
        }
        let schema = if is_whole && lacking.is_empty() { Arc::clone(schema) } else { all_nullable(schema) };
        batch_of(schema, all, batch.num_rows())
    }

    fn expected(&self, rows: Option<&Rows>, fields: Vec<FieldRef>) -> Result<Vec<Row>> {
        let Some(rows) = rows else { return Ok(Vec::new()) };
        let definition = self.subject.definition.as_ref().map(|(name, sql)| Text { name, sql });
        let batch = self.rows(rows, fields, definition)?;
        let all: Vec<usize> = (0..batch.num_columns()).collect();
        rows_of(&batch, &all)
    }

    /// The rows that the query `rows` gives, with columns like `fields`.
    fn rows(&self, rows: &Rows, fields: Vec<FieldRef>, definition: Option<Text>) -> Result<Batch> {
        let nullable = |field: FieldRef| Arc::new(field.as_ref().clone().with_nullable(true));
        let schema: SchemaRef = Arc::new(Schema::new(fields.into_iter().map(nullable).collect::<Vec<_>>()));
        let answer = MemorySink::new();
        let given = Given { inner: self.connectors, rows: &self.given, answer: answer.clone() };
        let plan = scenario::plan_rows(self.text, rows, &schema, definition, &given)?;
        evaluate(plan).map_err(|error| match error.kind() {
            // a value that cannot be converted to the type of its column
            ErrorKind::Data => Error::invalid(plain(error.message())).at(rows.place(self.text)),
            _ => error,
        })?;
        let batches: Vec<Batch> = answer.batches();
        let same = |batch: &Batch| batch_of(Arc::clone(&schema), batch.columns().to_vec(), batch.num_rows());
        let batches = batches.iter().map(same).collect::<Result<Vec<_>>>()?;
        concat_batches(&schema, &batches).map_err(from_arrow)
    }
}

/// The columns of `schema`, any of which may be NULL.
pub(super) fn all_nullable(schema: &Schema) -> SchemaRef {
    let nullable = |field: &FieldRef| Arc::new(field.as_ref().clone().with_nullable(true));
    Arc::new(Schema::new(schema.fields().iter().map(nullable).collect::<Vec<_>>()))
}

/// Updates `given`, the content of `table`: the rows of `batch` are inserted, or retracted if `is_delete`. A table that `is_keyed` holds the
/// newest row of each key, any other all rows that were not retracted.
fn hold(given: &mut Vec<Batch>, batch: &Batch, table: &Table, is_keyed: bool, is_delete: bool) -> Result<()> {
    let columns = match (is_keyed, is_delete) {
        (true, _) => table.primary_key.clone(),
        (false, true) => (0..batch.num_columns()).collect(),
        (false, false) => Vec::new(),
    };
    for (row, values) in rows_of(batch, &columns)?.into_iter().enumerate() {
        if !columns.is_empty() {
            let mut found = None;
            for (place, other) in given.iter().enumerate() {
                if let Some(at) = rows_of(other, &columns)?.iter().position(|known| *known == values) {
                    found = Some((place, at));
                }
            }
            match found {
                Some((place, at)) => {
                    let others = (0..given[place].num_rows() as u32).filter(|row| *row as usize != at);
                    given[place] = take_rows(&given[place], others.collect::<Vec<_>>())?;
                }
                None if !is_keyed => {
                    let error = format!("table '{}' holds no row ({})", table.name, values.0.join(", "));
                    return Err(Error::invalid(error).help("a retraction names all columns of its row"));
                }
                None => {}
            }
        }
        if !is_delete {
            given.push(batch.slice(row, 1));
        }
    }
    Ok(())
}

/// An error message of Arrow, without its prefix.
fn plain(text: &str) -> String {
    let text = text.strip_prefix("Arrow error: ").unwrap_or(text);
    let text = ["Parser error: ", "Cast error: "].iter().find_map(|prefix| text.strip_prefix(prefix)).unwrap_or(text);
    let mut letters = text.chars();
    letters.next().map(|first| first.to_lowercase().chain(letters).collect()).unwrap_or_default()
}

/// The watermark that follows from the rows of `batch`, records of the table, at wall-clock time `now`. Bad records do not count.
fn mark(read: &Read, batch: &Batch, now: Option<Micros>) -> Result<Option<Watermark>> {
    let Some(time) = &read.step.time else { return Ok(None) };
    let of = |batch: &Batch| -> Result<Option<Watermark>> {
        let columns = read.step.columns.iter().map(|column| column.evaluate(&found(batch, read)?));
        let mut columns = columns.collect::<Result<Vec<_>>>()?;
        // no watermark reads a row's position or place
        let hidden = &read.schema.fields()[columns.len()..];
        columns.extend(hidden.iter().map(|field| new_null_array(field.data_type(), batch.num_rows())));
        let fields = read.schema.fields().iter().map(|field| Arc::new(field.as_ref().clone().with_nullable(true)));
        let rows = batch_of(Arc::new(Schema::new(fields.collect::<Vec<_>>())), columns, batch.num_rows())?;
        let at = event_times(rows.column(time.column))?;
        let marks = event_times(&time.watermark.evaluate(&rows)?)?;
        let limit =
            now.map(|now| now.saturating_add(Micros::try_from(read.step.max_future.as_micros()).unwrap_or(i64::MAX)));
        let good = at.iter().zip(marks.iter()).filter(|(at, _)| limit.is_none_or(|limit| **at <= limit));
        Ok(good.map(|(_, mark)| Watermark::at(*mark)).max())
    };
    if let Ok(mark) = of(batch) {
        return Ok(mark);
    }
    Ok((0..batch.num_rows()).filter_map(|row| of(&batch.slice(row, 1)).ok().flatten()).max())
}

/// The records of `batch`, in the schema of the table's source.
pub fn found(batch: &Batch, read: &Read) -> Result<Batch> {
    let wanted = read.step.source.schema();
    // a retraction by key has no values in the other columns
    with_columns(batch, &if read.newest() { all_nullable(&wanted) } else { wanted })
}

/// Indexes of the columns called `names`.
fn columns_of(names: &[Named], schema: &Schema) -> Result<Vec<usize>> {
    let mut found: Vec<usize> = Vec::new();
    for name in names {
        match schema.index_of(&name.name) {
            Ok(index) if found.contains(&index) => {
                return Err(Error::invalid(format!("column '{}' is named twice", name.name)).at(name.place.clone()));
            }
            Ok(index) => found.push(index),
            Err(_) => {
                let known: Vec<&str> = schema.fields().iter().map(|field| field.name().as_str()).collect();
                let error = Error::invalid(format!("unknown column '{}'", name.name));
                let error = match nearest(&name.name, known.iter().copied()) {
                    Some(near) => error.help(format!("did you mean '{near}'?")),
                    None => error.help(format!("the columns are {}", known.join(", "))),
                };
                return Err(error.at(name.place.clone()));
            }
        }
    }
    Ok(found)
}

fn view(table: &Named, columns: &[Named], schema: &Schema) -> Result<(View, Vec<FieldRef>)> {
    let columns = match columns {
        [] => (0..schema.fields().len()).collect(),
        named => columns_of(named, schema)?,
    };
    let fields: Vec<FieldRef> = columns.iter().map(|index| Arc::clone(&schema.fields()[*index])).collect();
    let names = fields.iter().map(|field| field.name().clone()).collect();
    Ok((View { table: table.name.clone(), columns, names }, fields))
}

/// The notation of the changes in `rows`. Different spellings of a kind, such as `1` and `+`, are made the same.
fn kinds(rows: &mut [Row], keyed: bool, table: &Named, place: &Excerpt) -> Result<Kinds> {
    let mut kinds = Kinds::Weights;
    for row in rows.iter_mut() {
        let kind = row.0.first_mut().ok_or_else(|| Error::internal("a change without its kind"))?;
        *kind = match kind.trim_matches('\'') {
            "1" | "+1" | "+" => "+1".into(),
            "-1" | "-" => "-1".into(),
            letters @ ("+I" | "-U" | "+U" | "-D") => {
                kinds = Kinds::Symbols;
                letters.into()
            }
            other => {
                let error = Error::invalid(format!("{other} is no kind of change")).at(place.clone());
                return Err(error.help(format!(
                    "rows of '{}' are retracted: each change begins with +1 or -1, or with '+I', '-U', '+U' or '-D'",
                    table.name
                )));
            }
        };
    }
    if kinds == Kinds::Symbols && !keyed {
        let error =
            Error::invalid(format!("table '{}' has no PRIMARY KEY, so none of its rows replaces another", table.name));
        return Err(error.help("write +1 and -1").at(place.clone()));
    }
    let mixed = |row: &Row| row.0.first().is_some_and(|kind| kind.ends_with('1'));
    if kinds == Kinds::Symbols && rows.iter().any(mixed) {
        let error = Error::invalid("changes cannot mix numeric weights and row kinds")
            .help("write '+I', '-U', '+U' and '-D' only");
        return Err(error.at(place.clone()));
    }
    Ok(kinds)
}

/// Connectors for queries in a test: they read the rows that each table was given so far.
struct Given<'a> {
    inner: &'a dyn Connectors,
    rows: &'a BTreeMap<String, Vec<Batch>>,
    answer: MemorySink,
}

impl Connectors for Given<'_> {
    fn wrapped(&self) -> Option<&dyn Connectors> {
        Some(self.inner)
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        // so that its options count as used; whether it can be read was checked before
        drop(self.inner.source(table, columns));
        let schema: SchemaRef = Arc::new(table.schema.project(columns).map_err(from_arrow)?);
        let part = |batch: &Batch| batch.project(columns).map_err(from_arrow);
        let batches = self.rows.get(&table.name).into_iter().flatten().map(part).collect::<Result<Vec<_>>>()?;
        Ok(Arc::new(MemorySource::new(schema, batches, 1)))
    }

    fn lookup(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Lookup>> {
        let rows = self.rows.get(declared_name(table)).cloned().unwrap_or_default();
        Ok(TestLookup::replacing(self.inner.lookup(table, columns)?.as_ref(), move || rows.clone()))
    }

    fn sink(&self, _: &Table, _: &SinkInput) -> Result<Arc<dyn Sink>> {
        Ok(Arc::new(self.answer.clone()))
    }
}
