//! Changelogs: tables whose rows may be retracted, and the reduction of changes before they are written.

use crate::names::tables::{ColumnDef, TableDef, table_of_source};
use crate::planner::Planner;
use crate::planner::requirements::{Carry, Requirement};
use crate::planner::stream::{Role, Stream};
use crate::planner::ttl::present_rows::PRESENT_ROWS;
use crate::planner::windows::assign_windows;
use arrow::datatypes::{Schema, SchemaRef};
use highwater_connector::{self as connector, Changes, Gives, Sink};
use highwater_core::error::{Error, Result};
use highwater_plan::events::event_column;
use highwater_plan::{
    Action, ChangeMode, Emit, ExpressionErrors, Input, NetChangesStep, Old, RetractionMatching, Route, SourceStep,
    Step, StepId, WindowBounds, net_changes_for,
};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The columns of the PRIMARY KEY of `table`.
pub(super) fn key_columns(table: &TableDef, definition: &connector::Table) -> Vec<usize> {
    let place = |physical: &usize| {
        table.columns.iter().position(|column| matches!(column, ColumnDef::Physical(own) if own == physical))
    };
    definition.primary_key.iter().filter_map(place).collect()
}

impl Planner<'_> {
    /// Adds the source step of table `name`, whose rows have the columns of `schema`, and an Upsert step if it gives only the newest rows
    /// of keys. Returns the source step and how the rows are emitted; readers read the last step.
    pub(super) fn source_step(
        &mut self,
        name: &str,
        action: Action,
        gives: Gives,
        schema: &SchemaRef,
    ) -> Result<(StepId, Emit)> {
        let Action::Source(source) = &action else { return Err(Error::internal("no source")) };
        let (emit, key) = match gives {
            Gives::Rows => (Emit::Append, Vec::new()),
            Gives::Changes | Gives::Upserts => (Emit::Updating, source.key.clone()),
        };
        if emit == Emit::Updating && source.place {
            return Err(Error::invalid(format!("table \"{name}\" is a stream of changes, whose rows are never late")));
        }
        if !gives.newest(&key) {
            return Ok((self.step(format!("source {name}"), action, Vec::new(), Arc::clone(schema), emit), emit));
        }
        // a deletion has NULL in all columns but the key
        let field = |(column, field): (usize, &Arc<arrow::datatypes::Field>)| {
            field.as_ref().clone().with_nullable(field.is_nullable() || !key.contains(&column))
        };
        let all_nullable = Arc::new(Schema::new(schema.fields().iter().enumerate().map(field).collect::<Vec<_>>()));
        let base = self.step(format!("source {name}"), action, Vec::new(), all_nullable, emit);
        let input = Input { from: base, route: Route::Key(key.clone()) };
        self.step(
            format!("newest rows of {name}"),
            Action::Upsert { key, every: event_column(schema).is_some(), stable_positions: Vec::new() },
            vec![input],
            Arc::clone(schema),
            emit,
        );
        Ok((base, emit))
    }

    /// Splits the columns that `scan` reads from the changelog `source`: those in which a retraction equals its row, and the others.
    pub(in crate::planner) fn values_and_times(&self, source: &SourceStep, scan: &Stream) -> (Vec<usize>, Vec<usize>) {
        let values = source.value_columns();
        let read: BTreeSet<usize> = scan.row_places().into_iter().chain(scan.expiry_column()).collect();
        read.into_iter().partition(|row| values.contains(row) || self.rules.has(Old::UnmatchedRetractions))
    }

    /// In a change stream without a key, the source gives a retraction another position and other times than its row. So a scan of one
    /// either drops these, or passes a step that matches them.
    pub(super) fn match_scanned_retractions(&mut self, stream: &mut Stream) -> Result<()> {
        let (Action::Source(source), Emit::Updating) = (&self.steps[stream.base].action, stream.emit) else {
            return self.match_updates_of_view(stream);
        };
        let source = source.clone();
        let table = &source.table;
        let (mut values, times) = self.values_and_times(&source, stream);
        if !times.is_empty() {
            // matching retractions needs the arrival order within an epoch
            self.require(Requirement::OrderedScan(table_of_source(table).to_owned(), Carry::Rows));
        }
        if !source.positions {
            return Ok(());
        }
        let renews = !self.query.context.skips_renewals && self.has_renewals_from(table);
        let needs_positions = self.query.context.carry != Carry::Nothing;
        if times.is_empty() && !needs_positions {
            if renews {
                stream.compact();
                self.materialize(stream)?;
                self.match_retractions(
                    stream,
                    format!("updates of {table}"),
                    0..values.len(),
                    RetractionMatching::WithinEpoch,
                );
            }
            stream.keep_only(Carry::Nothing);
            stream.compact();
            return Ok(());
        }
        if times.is_empty() {
            stream.compact();
        } else {
            let mut inputs = Vec::new();
            times.iter().for_each(|time| source.columns[*time].collect_columns(&mut inputs));
            let is_input = |row: &usize| source.columns[*row].as_column().is_some_and(|input| inputs.contains(&input));
            values = source.value_columns().into_iter().filter(|row| values.contains(row) || is_input(row)).collect();
            stream.put_first(&values);
            stream.compact_except(&(0..values.len()).collect());
        }
        self.materialize(stream)?;
        let matching = if needs_positions { RetractionMatching::Positions } else { RetractionMatching::TimesOfSource };
        self.match_retractions(stream, format!("{PRESENT_ROWS} of {table}"), 0..values.len(), matching);
        Ok(())
    }

    /// Adds an [`Action::MatchRetractions`] for `stream`, which must be materialised. Rows are matched by the columns `values`.
    pub(in crate::planner) fn match_retractions(
        &mut self,
        stream: &mut Stream,
        name: String,
        values: impl Iterator<Item = usize>,
        matching: RetractionMatching,
    ) {
        let route = Route::by_key(values.collect());
        let (action, input) = (Action::MatchRetractions(matching), Input { from: stream.base, route });
        stream.base = self.step(name, action, vec![input], Arc::clone(&stream.rows), Emit::Updating);
    }

    /// A description of the rows of step `id`, which may be retracted, for messages.
    pub(crate) fn changing(&self, id: StepId) -> String {
        match &self.steps[id] {
            Step { action: Action::Source(source), .. } => {
                format!("table '{}', which is a stream of changes,", source.table)
            }
            Step {
                action:
                    Action::Transform(_)
                    | Action::Upsert { .. }
                    | Action::MatchRetractions(_)
                    | Action::KeptResults(_)
                    | Action::ProcessingTime,
                inputs,
                ..
            } => match inputs.first() {
                Some(input) => self.changing(input.from),
                None => "results that change".into(),
            },
            _ => "results that change".into(),
        }
    }

    /// Turns a changelog with windows of event time into rows that are never retracted: those that remain when their window closes.
    pub(in crate::planner) fn emit_on_close(&mut self, stream: &mut Stream) -> Result<()> {
        assign_windows(self, stream)?;
        self.materialize(stream)?;
        let known = "windows have been assigned";
        let [start, end] = stream.bounds_of(self.windows.newest());
        let windows = WindowBounds { start: start.expect(known), end: end.expect(known) };
        let input = Input { from: stream.base, route: Route::Key((0..stream.rows.fields().len()).collect()) };
        let name = "what stands in closed windows".to_owned();
        let rows = Arc::clone(&stream.rows);
        let base = self.step(name, Action::EmitOnClose(windows), vec![input], Arc::clone(&rows), Emit::Append);
        self.close_windows(base, self.windows.newest());
        let of_windows = |role: &Role| match role {
            Role::Window(id, _) if *id == self.windows.newest() => *role,
            Role::Position(_) => *role,
            _ => Role::None,
        };
        let roles = stream.roles.iter().map(of_windows).collect();
        let columns = std::mem::take(&mut stream.columns);
        let retention = self.inherited_retention(stream);
        *stream = Stream { roles, columns, retention, ..Stream::of_step(base, rows, Emit::Append) };
        // a time to live cannot count from the end of a window in local time
        if retention.is_some() && self.windows[self.windows.newest()].local {
            stream.expire_with_window(self.windows.newest());
        }
        Ok(())
    }

    /// Adds a step that drops the changes in `stream` that `sink`, which writes `table`, does not need. Returns false if none is needed.
    pub(super) fn net_changes(
        &mut self,
        stream: &mut Stream,
        sink: &dyn Sink,
        table: &connector::Table,
    ) -> Result<bool> {
        // a key whose new row is left out as a bad record has to be deleted
        let may_lose_rows = self.env.settings.expression_errors == ExpressionErrors::BadRecord
            && stream.emit == Emit::Updating
            && sink.changes() == Changes::Keyed
            && !table.primary_key.is_empty();
        let of_lost =
            may_lose_rows.then(|| NetChangesStep { key: table.primary_key.clone(), mode: ChangeMode::Newest });
        let Some(spec) = net_changes_for(&self.steps, stream.base, sink, &table.primary_key).or(of_lost) else {
            return Ok(false);
        };
        let input = Input { from: stream.base, route: Route::Key(spec.key.clone()) };
        let name = format!("changes for {}", table.name);
        stream.base = self.step(name, Action::NetChanges(spec), vec![input], Arc::clone(&stream.rows), stream.emit);
        Ok(true)
    }
}
