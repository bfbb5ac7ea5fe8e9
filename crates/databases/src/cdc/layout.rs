//! The columns and changes that are read of a table, and their form as JSON records: `{"before": {…}, "after": {…}}`, or the row
//! alone if none is ever retracted.

use super::{Feed, START_OVER, SnapshotId, set_field};
use crate::scan::{
    CHANGES, COMMIT_TIME, DATABASE, EVERY_CHANGE, HEARTBEAT, KEEP, ON_GAP, RESUMABLE, SCHEMA, SNAPSHOT_VERSION,
    TRUNCATE,
};
use arrow::datatypes::{DataType, Fields, Schema, SchemaRef};
use highwater_connector::bad::{OnError, RecordDecoder};
use highwater_connector::catalog::{ADDED_COLUMNS, TABLE_VERSION};
use highwater_connector::metadata::differs_in_retractions;
use highwater_connector::{Gives, SplitStart, Table};
use highwater_core::batch::from_arrow;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Micros, format_micros};
use highwater_format::bad_records::OnBad;
use highwater_format::change;
use highwater_format::change::event::{self, EVENT, Operation, event_field};
use highwater_format::declared::{DeclaredField, same_name};
use highwater_format::json::JsonDecoder;
use serde::de::IgnoredAny;
use std::sync::Arc;
use std::time::Duration;

/// The part of a table's definition that is the same for all databases.
#[derive(Clone)]
pub struct Layout {
    /// The columns that are read from the database.
    pub schema: SchemaRef,
    /// The columns of the rows: those of `schema`, then the METADATA columns that are read.
    pub rows: SchemaRef,
    /// The columns that a retraction needs, by index into `schema`: the PRIMARY KEY, or all if there is none.
    pub identity: Vec<usize>,
    pub has_key: bool,
    /// True if the last column of `rows` describes each change.
    pub has_events: bool,
    /// False if only insertions are read.
    pub retracts: bool,
    pub heartbeat: Duration,
    /// True if rows that are removed in bulk may stay in the results.
    pub ignores_truncate: bool,
    /// True if all rows are kept, so that a new snapshot can be compared with them.
    pub keeps_all_rows: bool,
    /// True if a TRUNCATE retracts the kept rows.
    follows_truncate: bool,
    /// The snapshot that the options ask for.
    pub snapshot: SnapshotId,
    /// True if checkpoints are taken during the first snapshot.
    pub is_resumable: bool,
    /// True if a gap in the log is followed by a new snapshot.
    pub snapshots_after_gap: bool,
    /// The version of the definition with which a mirror has planned the table.
    pub version: Option<String>,
    /// The names of all declared columns, if another one restarts the pipeline.
    declared: Option<Vec<String>>,
    on_bad: OnBad,
    /// `"name":` for each column of `rows`.
    labels: Vec<String>,
    /// For each METADATA column of `rows` the name of its metadata.
    metadata: Vec<&'static str>,
}

/// The names that a table has on its server, for METADATA columns.
pub struct TableNames {
    pub database: String,
    /// Empty in a database without schemas.
    pub schema: String,
    pub table: String,
}

fn labels_of(rows: &Schema) -> Vec<String> {
    rows.fields().iter().map(|field| format!("{}:", serde_json::Value::from(DeclaredField::of(field).name))).collect()
}

impl Layout {
    /// Reads the options of `table`, of which `columns` are needed. It `copies` a snapshot, `follows` the log, or both.
    pub fn new(table: &Table, columns: &[usize], copies: bool, follows: bool) -> Result<Self> {
        let options = &table.options;
        let retracts = options.choice(&CHANGES)? == "all" && follows;
        let key: &[usize] = if retracts { &table.primary_key } else { &[] };
        let keeps_all_rows = copies && !key.is_empty();
        let is_resumable = options.flag(&RESUMABLE)?;
        let version = options.text(&TABLE_VERSION).map(str::to_owned);
        let snapshots_after_gap = options.choice(&ON_GAP)? == "snapshot"
            || (version.is_some() && keeps_all_rows && !options.is_given(&ON_GAP));
        let keeps_only_keys = options.choice(&KEEP)? == "keys";
        let not_compared = "this table keeps no rows that a new snapshot could be compared with";
        let needing_rows = [
            (options.is_given(&SNAPSHOT_VERSION), &SNAPSHOT_VERSION, not_compared),
            (snapshots_after_gap, &ON_GAP, not_compared),
            (is_resumable, &RESUMABLE, "this table keeps no rows, so those that are read again would count twice"),
            (keeps_only_keys, &KEEP, "this table does not keep the rows of a snapshot"),
        ];
        if let Some((_, option, reason)) = needing_rows.into_iter().find(|(is_set, ..)| *is_set && !keeps_all_rows) {
            let other = if reason == not_compared { "; otherwise use --reprocess beginning" } else { "" };
            return Err(options.wrong(option, reason).help(format!(
                "the option needs a PRIMARY KEY, 'scan.startup.mode' = 'initial' and 'scan.changes' = 'all'{other}"
            )));
        }
        let has_events = options.flag(&EVERY_CHANGE)?;
        if has_events && !key.is_empty() && (!copies || keeps_only_keys || is_resumable) {
            return Err(options.wrong(&EVERY_CHANGE, "an event needs the row that the table had just before its change").help(
                "leave out 'scan.keep', 'scan.snapshot.resumable' and 'scan.startup.mode', so that the rows of one snapshot are kept",
            ));
        }
        let mut wanted = [columns, key].concat();
        wanted.sort_unstable();
        wanted.dedup();
        let metadata: Vec<usize> = wanted.extract_if(.., |column| table.metadata.contains_key(&*column)).collect();
        if let Some(column) = metadata.iter().find(|column| table.metadata[*column].spec.name == COMMIT_TIME.name)
            && retracts
            && key.is_empty()
        {
            return Err(differs_in_retractions(table.schema.field(*column).name(), COMMIT_TIME.name));
        }
        if wanted.is_empty() {
            // SELECT needs a column, even if rows are only counted
            let first = (0..table.schema.fields().len()).find(|column| !table.metadata.contains_key(column));
            wanted.push(
                first.ok_or_else(|| Error::invalid("all columns are metadata").help("declare one of the database"))?,
            );
        }
        let schema = Arc::new(table.schema.project(&wanted).map_err(from_arrow)?);
        let rows = wanted.iter().chain(&metadata).map(|column| table.schema.field(*column).clone());
        let rows = Arc::new(Schema::new(rows.chain(has_events.then(event_field)).collect::<Fields>()));
        let follows_columns = options.choice(&ADDED_COLUMNS)? == "restart" && version.is_none();
        let names = |schema: &Schema| Vec::from_iter(schema.fields().iter().map(|field| DeclaredField::of(field).name));
        let digest = blake3::hash(names(&schema).join("\0").as_bytes()).to_hex()[..12].to_owned();
        let layout = Layout {
            identity: (0..wanted.len()).filter(|place| key.is_empty() || key.contains(&wanted[*place])).collect(),
            has_key: !key.is_empty(),
            has_events,
            retracts,
            heartbeat: options.duration(&HEARTBEAT)?,
            ignores_truncate: options.choice(&TRUNCATE)? == "ignore" || !retracts,
            keeps_all_rows,
            follows_truncate: keeps_all_rows && !options.is_given(&TRUNCATE),
            snapshot: SnapshotId {
                version: options.whole(&SNAPSHOT_VERSION)?,
                columns: (follows_columns && keeps_all_rows).then_some(digest),
                keeps_only_keys,
            },
            is_resumable,
            snapshots_after_gap,
            version,
            declared: follows_columns.then(|| names(&table.schema)),
            on_bad: OnError::of(options)?.on_bad,
            labels: labels_of(&rows),
            metadata: metadata
                .iter()
                .map(|column| table.metadata[column].spec.name)
                .chain(has_events.then_some(EVENT))
                .collect(),
            schema,
            rows,
        };
        // fails now if rows cannot have these columns
        layout.decoder()?;
        Ok(layout)
    }

    /// The layout for a single scan of the table, which gives plain rows and also has `extra_columns`.
    pub fn for_scan(&self, extra_columns: &Fields) -> Layout {
        let (stored, metadata) = self.rows.fields().split_at(self.schema.fields().len());
        let schema = Arc::new(Schema::new([stored, &extra_columns[..]].concat()));
        let rows = Arc::new(Schema::new([stored, &extra_columns[..], metadata].concat()));
        Layout { labels: labels_of(&rows), schema, rows, retracts: false, ..self.clone() }
    }

    /// The columns of `rows` that have the time of a change.
    pub fn time_columns(&self) -> Vec<usize> {
        let metadata = (self.schema.fields().len()..).zip(&self.metadata);
        metadata.filter(|(_, name)| [COMMIT_TIME.name, EVENT].contains(*name)).map(|(column, _)| column).collect()
    }

    pub fn gives(&self) -> Gives {
        if self.retracts { Gives::Changes } else { Gives::Rows }
    }

    pub(super) fn decoder(&self) -> Result<RecordDecoder> {
        let nullable = self.rows.fields().iter().map(|field| field.as_ref().clone().with_nullable(true));
        let mut schema = Arc::clone(&self.rows);
        if self.retracts {
            let sides = change::schema(&Schema::new(nullable.collect::<Vec<_>>()));
            let omitted = self.has_key.then(|| Arc::new(change::omitted_field()));
            schema = Arc::new(Schema::new(sides.fields().iter().cloned().chain(omitted).collect::<Vec<_>>()));
        }
        let all: Vec<usize> = (0..schema.fields().len()).collect();
        Ok(RecordDecoder::new(JsonDecoder::for_database(&schema, &all, self.retracts)?, self.on_bad))
    }

    /// Writes the record of a change of the table with `names`, made at `time`, which is 0 in a first snapshot. `value` writes one column of a
    /// row.
    pub fn write<R: ?Sized>(
        &self,
        out: &mut Vec<u8>,
        (names, time, operation): (&TableNames, Micros, Operation),
        (before, after): (Option<&R>, Option<&R>),
        value: impl Fn(&mut Vec<u8>, &R, usize) -> Result<()>,
    ) -> Result<()> {
        let stored = self.schema.fields().len();
        let mut before = before;
        let mut operations = [operation; 2];
        if let Some((old, new)) = before.zip(after).filter(|_| self.has_events && self.has_key) {
            // for a table with a key, each retraction is a deletion
            if self.key_text(old, &value)? == self.key_text(new, &value)? {
                before = None;
            } else {
                operations = [Operation::Delete, Operation::Create];
            }
        }
        let object = |out: &mut Vec<u8>,
                      row: &R,
                      columns: &mut dyn Iterator<Item = usize>,
                      operation: Operation|
         -> Result<()> {
            for (place, column) in columns.enumerate() {
                out.push(if place == 0 { b'{' } else { b',' });
                out.extend_from_slice(self.labels[column].as_bytes());
                value(out, row, column)?;
            }
            for (label, name) in self.labels[stored..].iter().zip(&self.metadata) {
                out.push(b',');
                out.extend_from_slice(label.as_bytes());
                match *name {
                    EVENT => write_event(out, names, time, operation),
                    // Flink CDC has milliseconds
                    name if name == COMMIT_TIME.name => write_text(out, format_micros(time / 1000 * 1000).as_bytes()),
                    name if name == DATABASE.name => write_text(out, names.database.as_bytes()),
                    name if name == SCHEMA.name => write_text(out, names.schema.as_bytes()),
                    _ => write_text(out, names.table.as_bytes()),
                }
            }
            out.push(b'}');
            Ok(())
        };
        let mut all = 0..stored;
        if let (false, Some(row)) = (self.retracts, after) {
            return object(out, row, &mut all, operation);
        }
        out.push(b'{');
        if let Some(row) = before {
            out.extend_from_slice(b"\"before\":");
            object(out, row, &mut self.identity.iter().copied(), operations[0])?;
            out.extend(after.map(|_| b','));
        }
        if let Some(row) = after {
            out.extend_from_slice(b"\"after\":");
            object(out, row, &mut all, operations[1])?;
        }
        out.push(b'}');
        Ok(())
    }

    /// The key of `row`, for comparisons.
    fn key_text<R: ?Sized>(&self, row: &R, value: &impl Fn(&mut Vec<u8>, &R, usize) -> Result<()>) -> Result<Vec<u8>> {
        let mut text = Vec::new();
        for column in &self.identity {
            value(&mut text, row, *column)?;
            text.push(b',');
        }
        Ok(text)
    }

    /// Adds to the record at the end of `out` that its new row omits the values of `columns`, which are those of the key's kept row.
    pub fn write_omitted(&self, out: &mut Vec<u8>, columns: &[usize]) {
        let names: serde_json::Value =
            columns.iter().map(|column| self.schema.field(*column).name().as_str()).collect();
        out.pop();
        out.extend_from_slice(format!(",\"{}\":{names}}}", change::OMITTED).as_bytes());
    }

    /// True if the options ask for a later snapshot than the one that the split of changes among `splits` follows.
    pub fn wants_new_snapshot(&self, splits: &[SplitStart]) -> bool {
        let mut changes = splits.iter().filter(|split| split.name.starts_with(super::CHANGES));
        changes.any(|split| self.snapshot.supersedes(&SnapshotId::of(split)))
    }

    /// Records in the name of the restored `split` of changes that only keys are kept from now on. Fails if rows are wanted back.
    pub fn resume_keeping(&self, split: &mut SplitStart) -> Result<()> {
        match (SnapshotId::of(split).keeps_only_keys, self.snapshot.keeps_only_keys) {
            (false, true) => set_field(split, "keep", "keys"),
            (true, false) => {
                return Err(Error::invalid("the checkpoint has only the keys of its rows")
                    .help("keep 'scan.keep' = 'keys'; for a query that needs the rows, declare the table once more under another name"));
            }
            _ => {}
        }
        Ok(())
    }

    /// Fails if a mirror has planned the table with another version than `read_version` finds, which is none for a missing table.
    pub fn check_version(&self, read_version: impl FnOnce() -> Result<Option<String>>) -> Result<()> {
        let Some(planned) = &self.version else { return Ok(()) };
        match read_version()? {
            // What follows a dot does not affect how changes are read.
            Some(now) if planned.split('.').next() == Some(now.as_str()) => Ok(()),
            Some(_) => Err(Error::replan("the table was altered")),
            None => Err(Error::replan("the table was dropped or renamed")),
        }
    }

    /// True if an event that may have changed rows outside the log counts as a gap.
    pub fn expects_exact_rows(&self) -> bool {
        self.snapshots_after_gap || (self.version.is_some() && self.follows_truncate)
    }

    /// The advice for a value that its column's type cannot hold.
    pub fn advise_other_type(&self) -> &'static str {
        if self.version.is_some() {
            "name the column in the mirror's option 'text-columns', or set 'on_error'"
        } else {
            "declare a type that takes the value, such as STRING, or set 'on_error'"
        }
    }

    /// True if an [added column](Layout::added_column) restarts the pipeline.
    pub fn follows_columns(&self) -> bool {
        self.declared.is_some()
    }

    /// The reason for a restart, if the table has got a column that it is to follow. `stored` lists the table's columns.
    pub fn added_column(&self, stored: impl FnOnce() -> Result<Vec<String>>) -> Result<Option<Error>> {
        let Some(declared) = &self.declared else { return Ok(None) };
        let added = stored()?.into_iter().find(|name| !declared.iter().any(|own| same_name(own, name)));
        Ok(added.map(|name| {
            Error::unavailable(format!("column \"{name}\" was added, so the pipeline restarts to read it"))
                .help("a table that declares its columns has to declare this one, too")
        }))
    }

    /// Fails if column `name` `now` has more digits of fractions than are read, which would be rounded. A column that had more `before` was
    /// declared that way on purpose.
    pub fn check_scale(&self, name: &str, before: Option<i32>, now: Option<i32>) -> Result<()> {
        let field = self.schema.fields().iter().find(|field| same_name(&DeclaredField::of(field).name, name));
        let Some(DataType::Decimal128(_, scale)) = field.map(|field| field.data_type()) else { return Ok(()) };
        let fits = |digits: Option<i32>| digits.is_some_and(|digits| digits <= i32::from(*scale));
        if !fits(before) || fits(now) {
            return Ok(());
        }
        let message = format!(
            "the type of column \"{name}\" was changed to more digits than are read ({scale} after the point), so values would be rounded"
        );
        // A table without declared columns gets the new type at its next start.
        Err(Error::invalid(message)
            .external()
            .help("if the table declares its columns, declare the new type, or accept rounding with --accept-gap"))
    }

    /// True if the options allow a snapshot beside the other tables to take the place of any changes that cannot be read.
    pub fn may_be_absent(&self) -> bool {
        self.snapshots_after_gap && !self.is_resumable && (self.follows_truncate || self.ignores_truncate)
    }

    /// Handles a TRUNCATE of the whole table.
    pub fn on_truncate(&self, feed: &mut Feed) -> Result<()> {
        if self.follows_truncate { feed.push_truncation() } else { self.on_rows_removed("the table") }
    }

    /// Fails because `what` was truncated, unless that is to be ignored.
    pub fn on_rows_removed(&self, what: &str) -> Result<()> {
        if self.ignores_truncate {
            return Ok(());
        }
        let message = format!("{what} was truncated, and the log does not say which rows it had");
        // 'scan.truncate' = 'fail' goes before 'scan.on-gap'
        let error = if self.follows_truncate { Error::gap(message) } else { Error::invalid(message) };
        Err(error.help(format!("{START_OVER}, or keep these rows with 'scan.truncate' = 'ignore'")))
    }

    /// The error for changes that lack column `column`.
    pub fn missing(&self, column: usize) -> Error {
        let name = DeclaredField::of(self.schema.field(column)).name;
        Error::gap(format!("its changes have no column \"{name}\": it was dropped, renamed, or added after them"))
            .help(format!("read these changes without the column, or {START_OVER}"))
    }
}

/// Writes the value of the event column.
fn write_event(out: &mut Vec<u8>, names: &TableNames, time: Micros, operation: Operation) {
    out.extend_from_slice(format!("{{\"op\":\"{}\",\"ts_ms\":{}", operation.code(), time / 1000).as_bytes());
    let connector = if names.schema.is_empty() { "mysql" } else { "postgresql" };
    let values = [connector, names.database.as_str(), names.schema.as_str(), names.table.as_str()];
    for (field, value) in event::NAMES.into_iter().zip(values).filter(|(_, value)| !value.is_empty()) {
        out.push(b',');
        write_text(out, field.as_bytes());
        out.push(b':');
        write_text(out, value.as_bytes());
    }
    out.push(b'}');
}

/// Writes `text` as a JSON string. The decoder checks that it is UTF-8.
pub fn write_text(out: &mut Vec<u8>, mut text: &[u8]) {
    out.push(b'"');
    while let Some(at) = text.iter().position(|byte| matches!(byte, b'"' | b'\\' | ..b' ')) {
        out.extend_from_slice(&text[..at]);
        match text[at] {
            b'\n' => out.extend_from_slice(b"\\n"),
            control @ ..b' ' => out.extend_from_slice(format!("\\u{control:04x}").as_bytes()),
            other => out.extend_from_slice(&[b'\\', other]),
        }
        text = &text[at + 1..];
    }
    out.extend_from_slice(text);
    out.push(b'"');
}

/// Writes `text` as it is if it is JSON, else as a string, which the decoder refuses with the column's name.
pub fn write_json(out: &mut Vec<u8>, text: &[u8]) {
    match serde_json::from_slice::<IgnoredAny>(text) {
        Ok(_) => out.extend_from_slice(text),
        Err(_) => write_text(out, text),
    }
}
