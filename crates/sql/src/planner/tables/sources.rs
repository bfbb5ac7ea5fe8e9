//! Reads tables and shared views.

use super::changes;
use super::dead_letters::DeadLetters;
use crate::names::from::hints::Retention;
use crate::names::tables::{ColumnDef, TableDef, TableRead, ViewRead, WorkTable};
use crate::names::time::clock::{self, CLOCK};
use crate::names::time::processing_time;
use crate::names::values::compile::{compile, compile_with_random, null_of};
use crate::planner::requirements::Carry;
use crate::planner::stream::{PLACE_COLUMN, Place, PositionOf, Role, Stream};
use crate::planner::windows::assign_windows;
use crate::planner::{Planner, connector_name};
use crate::text::settings::{self, Dialect};
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema};
use datafusion_common::DFSchema;
use datafusion_expr::logical_plan::{LogicalPlan, Projection, TableScan};
use datafusion_expr::{Expr as Logical, ident};
use highwater_connector::bad::OnError;
use highwater_connector::{
    self as connector, Gives, IDLE_TIMEOUT, MAX_FUTURE, Options, STATE_TTL, Source, WHEN_ALL_IDLE,
};
use highwater_core::batch::event_time_type;
use highwater_core::error::{Error, Result};
use highwater_functions::cast::uuids::to_uuid;
use highwater_functions::volatile::{nondeterministic_function, over_changelog};
use highwater_plan::events::{EVENT, event_column, event_field};
use highwater_plan::expr::{Expr, from_datafusion};
use highwater_plan::shared_views::VIEW_CONNECTOR;
use highwater_plan::{
    Action, BadRecords, Emit, Old, Position, Settings, SourceStep, StepId, TimeAttribute, WhenAllIdle,
};
use sqlparser::tokenizer::Location;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// A table or shared view that can be scanned.
#[derive(Clone)]
pub(in crate::planner) struct Reader {
    pub stream: Stream,
    /// For each column of the table: its index in the stream's rows, if some query needs it.
    columns: Vec<Option<usize>>,
    /// The plan of a view, which gives the needed columns.
    plan: Option<LogicalPlan>,
}

impl Reader {
    /// The rows with the columns that `scan` reads.
    pub fn scan(&self, scan: &TableScan) -> Result<Stream> {
        let all = || (0..scan.projected_schema.fields().len()).collect();
        let columns = scan.projection.clone().unwrap_or_else(all).into_iter().map(|column| {
            let place = self.columns[column].map(Place::Row);
            place.ok_or_else(|| Error::internal(format!("column {column} of {} is not read", scan.table_name)))
        });
        Ok(Stream { columns: columns.collect::<Result<_>>()?, ..self.stream.clone() })
    }
}

impl Planner<'_> {
    /// Adds the source of `table` with its `needed` columns, and with the place that each row was read from if `with_places`. Returns
    /// where its dead letters go, if they are kept.
    pub fn read_table(
        &mut self,
        table: &TableDef,
        definition: &connector::Table,
        needed: &BTreeSet<usize>,
        with_places: bool,
    ) -> Result<Option<DeadLetters>> {
        let name = table.scan_name();
        let with_clock;
        let table = match needed.contains(&table.columns.len()) {
            false => table,
            true => {
                with_clock = clock::with_clock_column(table);
                &with_clock
            }
        };
        let mut needed = with_event_time(table, needed)?;
        let mut physical: Vec<usize> = physical_columns(table, &needed)?.into_iter().collect();
        let options = &definition.options;
        let OnError { on_bad, dead_letters, share_max } = OnError::of(options)?;
        let bad = BadRecords { on_bad, dead_letters: dead_letters.is_some(), share_max };
        let mut source = self.env.connectors.source(definition, &physical)?;
        let by_clock;
        let table = match self.expires_by_clock(table, options, source.bounded())? {
            false => table,
            true => {
                by_clock = processing_time::by_clock(table);
                needed = with_event_time(&by_clock, &needed)?;
                &by_clock
            }
        };
        let (idle_timeout, when_all_idle, max_future) = self.timing(table, options, source.as_ref())?;
        let retention = self.retention(table, options)?;
        let gives = source.gives();
        let key = changes::key_columns(table, definition);
        if gives.newest(&key) && !key.iter().all(|column| needed.contains(column)) {
            needed.extend(&key);
            physical.extend(&definition.primary_key);
            physical.sort_unstable();
            physical.dedup();
            source = self.env.connectors.source(definition, &physical)?;
        }
        if gives != Gives::Rows && key.is_empty() && !self.rules.has(Old::UnmatchedRetractions) {
            needed.extend(inputs_of_times(table, &needed));
        }
        let (mut columns, places) = read_columns(table, &needed, &source.schema(), gives)?;
        for &column in key.iter().filter(|_| gives.newest(&key)) {
            let value = &mut columns[places[column].expect("the key of newest rows is always read")];
            *value = self.compiled_key(value, table.schema.field(column))?.unwrap_or_else(|| value.clone());
        }
        let fields = places.iter().zip(table.schema.fields()).filter(|(place, _)| place.is_some());
        let place = with_places.then(|| Arc::new(Field::new(PLACE_COLUMN, DataType::Utf8, false)));
        let event = event_column(&source.schema());
        columns.extend(event.map(|column| Expr::column(EVENT, column)));
        let fields =
            fields.map(|(_, field)| Arc::clone(field)).chain(event.map(|_| Arc::new(event_field()))).chain(place);
        let schema = Arc::new(Schema::new(fields.collect::<Fields>()));
        let time = match &table.time {
            Some((time, watermark)) => {
                let column = places[*time].expect("the event-time column is always read");
                let row = DFSchema::try_from(Arc::clone(&schema)).map_err(from_datafusion)?;
                // The view of another pipeline brings its own watermark.
                let follows_rows = table.by_clock || connector_name(definition) != VIEW_CONNECTOR;
                Some(TimeAttribute { column, watermark: compile(watermark, &row, &schema)?, follows_rows })
            }
            None => None,
        };
        let clocks = table.columns.iter().zip(&places).filter(|(column, _)| clock::is_clock_column(column));
        let clocks: Vec<usize> = clocks.filter_map(|(_, place)| *place).collect();
        if gives != Gives::Rows && key.is_empty() && !clocks.is_empty() && self.rules.has(Old::UnmatchedRetractions) {
            self.warnings.push(format!(
                "table '{}' is a stream of changes without a PRIMARY KEY, and a query reads the clock: a retraction has another time than its \
                 row, and may not remove it. Declare the key",
                table.name
            ));
        }
        let role = |(column, field): (usize, &FieldRef)| match clocks.contains(&column) {
            true if !table.by_clock => Role::Clock,
            true => Role::Time,
            false if time.as_ref().is_some_and(|time| time.column == column) => Role::Time,
            false if table.all_event_time && *field.data_type() == event_time_type() => Role::Time,
            false => Role::None,
        };
        let roles = schema.fields().iter().enumerate().map(role).collect();
        let action = Action::Source(SourceStep {
            table: table.source_name(),
            first_name: None,
            connector: connector_name(definition).to_owned(),
            source,
            format_options: format_options(options),
            columns,
            positions: false,
            in_sequence: false,
            place: with_places,
            key: key.iter().map(|column| places[*column]).collect::<Option<_>>().unwrap_or_default(),
            time,
            idle_timeout,
            when_all_idle,
            max_future,
            bad,
        });
        let (base, emit) = self.source_step(&table.source_name(), action, gives, &schema)?;
        let mut stream = Stream::of_step(self.steps.len() - 1, schema, emit);
        stream.roles = roles;
        stream.place = with_places.then(|| stream.rows.fields().len() - 1);
        stream.retention = retention;
        // Flink passes changes on without state, and keeps the rows of upserts
        if gives == Gives::Upserts && stream.base != base && self.unbounded_table(&stream).is_some() {
            self.set_forgetting(stream.base, &stream);
        }
        stream.exclusive = false;
        let reader = Reader { stream, columns: places, plan: None };
        for emit_final in [false, true] {
            self.tables.readers.insert((name.clone(), emit_final), reader.clone());
        }
        Ok(dead_letters.map(|into| DeadLetters { from: base, into }))
    }

    /// Adds the required position columns to step `id`, if it is a source, and to the step that keeps its newest rows.
    pub(in crate::planner) fn add_positions_to_source(&mut self, id: StepId) -> Result<()> {
        let is_keyed = self.steps.get(id + 1).is_some_and(|next| matches!(next.action, Action::Upsert { .. }));
        let Action::Source(source) = &mut self.steps[id].action else { return Ok(()) };
        let carry = self.requirements.of_relation(&source.table);
        if carry == Carry::Nothing {
            return Ok(());
        }
        let stable = self.requirements.stable_positions(&source.table).filter(|_| is_keyed);
        let mut added: Vec<FieldRef> = stable.map(Position::stable_field).collect();
        let width = source.columns.len();
        for field in &added {
            source.columns.push(compile(&null_of(field.data_type())?, &DFSchema::empty(), &Schema::empty())?);
        }
        added.push(Position::field());
        source.positions = true;
        source.in_sequence = carry > Carry::Ties;

        // the place that a row was read from stays its last column
        let widen = |rows: &Schema, added: &[FieldRef]| {
            Arc::new(Schema::new([&rows.fields()[..width], added, &rows.fields()[width..]].concat()))
        };
        let last = id + usize::from(is_keyed);
        let rows = widen(&self.steps[last].schema, &added);
        self.steps[last].schema = Arc::clone(&rows);
        if is_keyed {
            // before that step, all columns but the key are nullable
            let nullable = Vec::from_iter(added.iter().map(|field| Arc::new(Field::clone(field).with_nullable(true))));
            self.steps[id].schema = widen(&self.steps[id].schema, &nullable);
        }
        for Reader { stream, .. } in self.tables.readers.values_mut().filter(|reader| reader.stream.base == last) {
            stream.rows = Arc::clone(&rows);
            stream.roles.resize(rows.fields().len(), Role::None);
            stream.roles[width + added.len() - 1] = Role::Position(PositionOf::Row);
            stream.place = stream.place.map(|place| place + added.len());
        }
        Ok(())
    }

    /// Lets scans of `name` read the source that those of `other` read.
    pub fn read_as(&mut self, name: &str, other: &str) {
        for emit_final in [false, true] {
            if let Some(reader) = self.tables.readers.get(&(other.to_owned(), emit_final)).cloned() {
                self.tables.readers.insert((name.to_owned(), emit_final), reader);
            }
        }
    }

    /// True if rows of `table` count for a time to live in processing time: in Flink's dialect, where no event time is declared.
    fn expires_by_clock(&self, table: &TableDef, options: &Options, bounded: bool) -> Result<bool> {
        if table.time.is_some() || bounded || self.env.dialect != Dialect::Flink {
            return Ok(false);
        }
        let own = options.if_given(&STATE_TTL, Options::duration_or_off)?;
        Ok(own.unwrap_or(self.state_ttl()).is_some())
    }

    /// The idle timeout of `table`, what its watermark does when every split is idle, and how far ahead of the clock event time may be:
    /// its own options, else the settings.
    fn timing(
        &self,
        table: &TableDef,
        options: &Options,
        source: &dyn Source,
    ) -> Result<(Option<Duration>, WhenAllIdle, Duration)> {
        let when_all_idle = match options.if_given(&WHEN_ALL_IDLE, Options::choice)? {
            None => self.env.settings.when_all_idle,
            Some(choice) => settings::when_all_idle(choice),
        };
        // Flink's dialect has no idle timeout by default. But the watermark follows the wall clock, and passes a file that has stopped
        // growing, only once splits are idle.
        let follows_files = source.needs_idle_timeout() && !self.env.is_idle_timeout_set;
        let needs_timeout =
            self.env.dialect == Dialect::Flink && (when_all_idle == WhenAllIdle::FollowWallClock || follows_files);
        let setting = self.env.settings.idle_timeout.or(Settings::default().idle_timeout.filter(|_| needs_timeout));
        let idle_timeout = options.if_given(&IDLE_TIMEOUT, Options::duration_or_off)?;
        // as in Flink, a timeout of 0 turns idleness off
        let idle_timeout = idle_timeout.unwrap_or(setting).filter(|timeout| !timeout.is_zero());
        let max_future = options.if_given(&MAX_FUTURE, Options::duration)?.unwrap_or(self.env.settings.max_future);
        if table.by_clock {
            // rows of the next epoch carry that epoch's time, so the watermark can advance to it even without rows
            return Ok((Some(Duration::ZERO), WhenAllIdle::FollowWallClock, max_future));
        }
        let holds = when_all_idle == WhenAllIdle::Highest
            && (idle_timeout.is_none() || self.rules.has(Old::PartialFlinkDialect));
        Ok((idle_timeout, if holds { WhenAllIdle::Hold } else { when_all_idle }, max_future))
    }

    /// Retention of the rows of `table` in collections, if they have event time.
    fn retention(&self, table: &TableDef, options: &Options) -> Result<Option<Retention>> {
        let own = options.if_given(&STATE_TTL, Options::duration_or_off)?;
        if own.is_some() && table.time.is_none() {
            let wrong = options.wrong(&STATE_TTL, "a state TTL needs event time, and this table has none");
            return Err(wrong.help("declare a WATERMARK, or leave the option out"));
        }
        Ok(table.time.as_ref().and(own.or(self.state_ttl().map(Some))).map(Retention::from))
    }

    /// Adds the shared view `name`, whose `plan` gives the `needed` ones of its `width` columns. `final_modes` has the modes of its
    /// readers: true if their aggregates without windows emit only at the end of the input.
    pub fn read_view(
        &mut self,
        name: &str,
        plan: &LogicalPlan,
        needed: &BTreeSet<usize>,
        width: usize,
        final_modes: &BTreeSet<bool>,
        locate: &dyn Fn(Error, Option<Location>) -> Error,
    ) -> Result<()> {
        for emit_final in final_modes {
            self.begin_view(name);
            self.query.emits_at_end = *emit_final;
            let reader = self.lower_view(name, plan, needed, width, *emit_final);
            let error_location = self.end_query().error_location;
            let reader = reader.map_err(|error| locate(error, error_location))?;
            let append_only = reader.stream.emit == Emit::Append;
            self.tables.readers.insert((name.to_owned(), *emit_final), reader.clone());
            if append_only {
                // The view is append-only, so both modes are the same.
                self.tables.readers.insert((name.to_owned(), true), reader);
                break;
            }
        }
        Ok(())
    }

    fn lower_view(
        &mut self,
        name: &str,
        plan: &LogicalPlan,
        needed: &BTreeSet<usize>,
        width: usize,
        emit_final: bool,
    ) -> Result<Reader> {
        let first = self.steps.len();
        let mut stream = self.lower(plan, emit_final)?;
        assign_windows(self, &mut stream)?;
        self.materialize(&mut stream)?;
        self.assign_to_view(first, name);
        let mut columns = vec![None; width];
        for (column, row) in needed.iter().zip(stream.row_places()) {
            columns[*column] = Some(row);
        }
        stream.exclusive = false;
        Ok(Reader { stream, columns, plan: Some(plan.clone()) })
    }

    /// The reader of `scan`. [Windows](crate::planner::ttl::expiring_windows) get their own copy of a view that retracts expired rows.
    fn reader_of(&mut self, scan: &TableScan, emit_final: bool) -> Result<Reader> {
        let (name, view) = (scan.table_name.table(), scan.source.downcast_ref::<ViewRead>());
        let known = scan.source.is::<TableRead>() || view.is_some();
        let shared = self.tables.readers.get(&(name.to_owned(), emit_final)).filter(|_| known).cloned();
        let shared = shared.ok_or_else(|| Error::internal(format!("table {} is not planned", scan.table_name)))?;
        let needs_copy = self.query.context.feeds_windows.is_some()
            && view.is_some_and(|view| !view.0.keeps_values)
            && self.retracts_expired_rows(shared.stream.base);
        let Some(plan) = shared.plan.as_ref().filter(|_| needs_copy) else { return Ok(shared) };
        let width = shared.columns.len();
        let needed = (0..width).filter(|column| shared.columns[*column].is_some()).collect();
        self.lower_view(name, plan, &needed, width, emit_final)
    }

    /// The plan of the shared view that `scan` reads, and its reader. None for a table or a non-deterministic view.
    pub(in crate::planner) fn inlinable_view(&self, scan: &TableScan) -> Option<(&LogicalPlan, &Reader)> {
        scan.source.downcast_ref::<ViewRead>().filter(|view| !view.0.keeps_values && scan.filters.is_empty())?;
        let name = scan.table_name.table();
        let reader = [false, true].into_iter().find_map(|mode| self.tables.readers.get(&(name.to_owned(), mode)))?;
        Some((reader.plan.as_ref()?, reader))
    }

    /// A copy of [that plan](Planner::inlinable_view), projected to the scanned columns.
    pub(in crate::planner) fn inline_view(&self, scan: &TableScan) -> Option<LogicalPlan> {
        let (plan, reader) = self.inlinable_view(scan)?;
        let (given, all) = (plan.schema().columns(), || (0..scan.projected_schema.fields().len()).collect());
        let scanned = scan.projection.clone().unwrap_or_else(all).into_iter().zip(scan.projected_schema.iter());
        let columns = scanned.map(|(column, (qualifier, field))| {
            // the plan has only the columns that some query needs
            let place = reader.columns[..column].iter().flatten().count();
            Logical::Column(given[place].clone()).alias_qualified(qualifier.cloned(), field.name())
        });
        Projection::try_new(columns.collect(), Arc::new(plan.clone())).ok().map(LogicalPlan::Projection)
    }

    pub(in crate::planner) fn scan(&mut self, scan: &TableScan, emit_final: bool) -> Result<Stream> {
        let name = scan.table_name.table().to_owned();
        if scan.source.is::<WorkTable>() {
            return self.scan_round(&name, scan);
        }
        self.refuse_scan(&name)?;
        self.check_positions_of_scan(&name);
        let mut stream = self.reader_of(scan, emit_final)?.scan(scan)?;
        stream.place = stream.place.filter(|_| self.query.context.places);
        self.match_scanned_retractions(&mut stream)?;
        self.scan_stable_positions(&name, &mut stream)?;
        stream.keep_only(self.query.context.carry);
        if scan.source.is::<TableRead>() {
            self.put_in_input_order(&mut stream)?;
        }
        if event_column(&stream.rows).is_some() {
            // a deletion differs from its row in that column, so no step may keep it
            stream.compact();
        }
        for filter in &scan.filters {
            self.filter(&mut stream, filter, &scan.projected_schema)?;
        }
        Ok(stream)
    }
}

/// Those of `options` that can give a record other values. Schemas are left out: they evolve so that old records keep theirs.
fn format_options(options: &Options) -> Vec<String> {
    const PREFIXES: [&str; 7] = ["format", "encoding", "csv.", "json.", "debezium-json.", "raw.", "protobuf.message"];
    let decodes = |name: &str| {
        let name = name.trim_start_matches("key.").trim_start_matches("value.");
        PREFIXES.iter().any(|prefix| name.starts_with(prefix))
    };
    options.all().filter(|(name, _)| decodes(name)).map(|(name, value)| format!("{name}={}", value.text)).collect()
}

/// `needed` and the columns of `table` from which its watermark is computed.
fn with_event_time(table: &TableDef, needed: &BTreeSet<usize>) -> Result<BTreeSet<usize>> {
    let mut needed = needed.clone();
    if let Some((time, watermark)) = &table.time {
        needed.insert(*time);
        for column in watermark.column_refs() {
            needed.insert(table.schema.index_of(column.name()).map_err(|e| Error::internal(e.to_string()))?);
        }
    }
    Ok(needed)
}

/// The physical inputs of the `needed` computed columns that read the clock. Retractions are matched by these, since the computed value
/// differs between a row and its retraction.
fn inputs_of_times(table: &TableDef, needed: &BTreeSet<usize>) -> Vec<usize> {
    let inputs = needed.iter().filter_map(|column| match &table.columns[*column] {
        ColumnDef::Computed(value) => {
            Some(value.column_refs()).filter(|inputs| inputs.iter().any(|input| input.name == CLOCK))
        }
        ColumnDef::Physical(_) => None,
    });
    inputs
        .flatten()
        .filter(|input| input.name != CLOCK)
        .filter_map(|input| table.schema.index_of(&input.name).ok())
        .collect()
}

/// The columns of the records from which the `needed` columns of `table` are computed.
fn physical_columns(table: &TableDef, needed: &BTreeSet<usize>) -> Result<BTreeSet<usize>> {
    let mut physical = BTreeSet::new();
    for column in needed {
        match &table.columns[*column] {
            ColumnDef::Physical(index) => drop(physical.insert(*index)),
            ColumnDef::Computed(value) => {
                for column in value.column_refs().into_iter().filter(|column| column.name != CLOCK) {
                    let index = table.physical.index_of(column.name());
                    physical.insert(index.map_err(|e| Error::internal(e.to_string()))?);
                }
            }
        }
    }
    Ok(physical)
}

/// The `needed` columns of `table` as expressions over those that its source gives, and for each column of the table its place among them.
fn read_columns(
    table: &TableDef,
    needed: &BTreeSet<usize>,
    given: &Schema,
    gives: Gives,
) -> Result<(Vec<Expr>, Vec<Option<usize>>)> {
    let known = clock::with_clock(given);
    let known_df = DFSchema::try_from(Arc::clone(&known)).map_err(from_datafusion)?;
    let mut columns = Vec::new();
    let mut places = vec![None; table.columns.len()];
    for &column in needed {
        places[column] = Some(columns.len());
        let field = table.schema.field(column);
        columns.push(match &table.columns[column] {
            ColumnDef::Physical(_) if table.uuids.contains(field.name()) => {
                compile(&to_uuid(ident(field.name())), &known_df, &known)?
            }
            ColumnDef::Physical(_) => {
                let index = given.index_of(field.name()).map_err(|e| Error::internal(e.to_string()))?;
                Expr::column(field.name(), index)
            }
            ColumnDef::Computed(value) => match nondeterministic_function(value) {
                Some(function) if gives != Gives::Rows => return Err(over_changelog(&function)),
                _ => compile_with_random(value, &known_df, &known)?,
            },
        });
    }
    Ok((columns, places))
}
