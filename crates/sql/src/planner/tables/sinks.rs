//! Writes tables.

use super::events::with_event_column;
use super::keyed::keeps_first_rows;
use crate::planner::stream::Stream;
use crate::planner::{Planner, Target, connector_name};
use crate::text::OnConflict;
use crate::text::settings::Dialect;
use arrow::datatypes::{Fields, Schema, SchemaRef};
use highwater_connector::column_lists::column_list_field;
use highwater_connector::{self as connector, BACKFILL, Changes, DELIVERY, Delivery, Options, SHARED, Sink, SinkInput};
use highwater_core::error::{Cause, Error, Result};
use highwater_plan::{Action, Emit, Input, Old, Route, SinkStep, StepId, may_move_keys, stateless_inputs, upstream};
use std::sync::Arc;

impl Planner<'_> {
    /// Adds the sink of a table and the streams that go into it.
    pub fn write(&mut self, mut target: Target) -> Result<()> {
        let column_lists = self.plan_column_lists(&mut target)?;
        let Target { table, serves, mut streams, on_conflict, .. } = target;
        let mut stream = match streams.len() {
            1 => streams.remove(0),
            _ if streams.iter().all(|stream| keeps_first_rows(on_conflict.first().copied(), stream)) => {
                self.union_with_retention(streams, Arc::clone(&table.schema))?
            }
            _ if column_lists.len() > 1 => {
                let fields = table.schema.fields().iter().cloned().chain([Arc::new(column_list_field())]);
                self.union(streams, Arc::new(Schema::new(fields.collect::<Fields>())))?
            }
            _ => self.union(streams, Arc::clone(&table.schema))?,
        };
        self.materialize(&mut stream)?;
        if serves {
            return self.serve(stream, &table);
        }
        let updating = stream.emit == Emit::Updating;
        let columns: Fields = stream.rows.fields()[..stream.columns.len()].into();
        let sink = self.env.sink(&table, &self.sink_input(&stream, &columns, column_lists))?;
        if on_conflict.iter().any(|other| *other != on_conflict[0]) {
            return Err(Error::invalid("the INSERTs into it have different ON CONFLICT clauses")
                .help("write the same clause in each: it applies to the rows of all of them"));
        }
        let key = &table.primary_key;
        if !updating && on_conflict.iter().all(|on| *on == OnConflict::Deduplicate) {
            self.refuse_moving_keys(&stream, &table, sink.as_ref())?;
        }
        let has_events =
            sink.writes_events() && on_conflict.is_empty() && self.carry_events(&mut stream, &columns, key)?;
        let route = if !has_events {
            let sorted = self.order_rows_of_keys(&mut stream, &table, sink.as_ref(), on_conflict.first().copied())?;
            self.project_to(&mut stream, &columns)?;
            self.materialize(&mut stream)?;
            self.route_to_sink(&mut stream, &table, sink.as_ref(), sorted, updating)?
        } else if updating || key.is_empty() {
            // the changes of a key are in order on the worker that keeps its row
            Route::Forward
        } else {
            Route::Key(key.clone())
        };
        let sink = self.sink_step(&table, sink)?;
        if updating {
            self.warn_of_uncommitted_changes(&sink);
        }
        let schema = self.written_schema(&stream, &table);
        let schema = if has_events { with_event_column(&schema) } else { schema };
        let input = Input { from: stream.base, route };
        self.step(format!("sink {}", table.name), Action::Sink(sink), vec![input], schema, stream.emit);
        Ok(())
    }

    /// Describes the written `columns` of `stream` for a connector.
    fn sink_input(&self, stream: &Stream, columns: &Fields, column_lists: Vec<String>) -> SinkInput {
        let columns = Fields::from(&columns[..columns.len() - usize::from(column_lists.len() > 1)]);
        let is_written = |key: &Vec<usize>| key.iter().all(|column| *column < columns.len());
        let unique_key = self.steps.properties(stream.base).keys.first_unique().filter(is_written).unwrap_or_default();
        let updating = stream.emit == Emit::Updating;
        SinkInput { schema: Arc::new(Schema::new(columns)), updating, unique_key, column_lists }
    }

    /// Adds the consolidation that `sink` needs, and returns the route into it. `sorted` says that the rows of each key are already in
    /// order on one worker, and `updating` that the query retracts rows.
    fn route_to_sink(
        &mut self,
        stream: &mut Stream,
        table: &connector::Table,
        sink: &dyn Sink,
        sorted: bool,
        updating: bool,
    ) -> Result<Route> {
        let keyed = updating || matches!(sink.changes(), Changes::Upsert | Changes::Keyed);
        let netted = self.net_changes(stream, sink, table)?;
        let route = if sink.single() {
            Route::Single
        } else if keyed && !netted && !sorted && !table.primary_key.is_empty() {
            Route::Key(table.primary_key.clone())
        } else {
            Route::Forward
        };
        Ok(self.consolidate(stream, route))
    }

    /// Checks the options that all sinks have, and returns the parameters of the step.
    fn sink_step(&mut self, table: &connector::Table, sink: Arc<dyn Sink>) -> Result<SinkStep> {
        let delivery = self.delivery(table, sink.as_ref())?;
        let sink = SinkStep {
            table: table.name.clone(),
            connector: connector_name(table).to_owned(),
            sink,
            key: table.primary_key.clone(),
            target: highwater_plan::Target::of(table),
            options: table
                .options
                .all()
                .map(|(name, value)| (name.to_owned(), digest_of_option(name, &value.text)))
                .collect(),
            key_trusted: table.key_trusted,
            delivery,
            always_backfills: table.options.choice(&BACKFILL)? == "always",
            is_shared: table.options.flag(&SHARED)?,
        };
        if sink.replaces_by_key() && table.options.is_given(&BACKFILL) {
            let wrong = table
                .options
                .wrong(&BACKFILL, "rows replace each other by their key here, so the table is always backfilled");
            return Err(wrong.help("leave the option out"));
        }
        self.refuse_shared_files(&sink)?;
        Ok(sink)
    }

    /// Refuses the append-only `stream` if a key may move to another target of `sink`: no retraction would delete it from the former one.
    fn refuse_moving_keys(&self, stream: &Stream, table: &connector::Table, sink: &dyn Sink) -> Result<()> {
        let Some(column) = sink.destination_column() else { return Ok(()) };
        let is_source = |id: StepId| matches!(self.steps[id].action, Action::Source(_));
        if !upstream(&self.steps, stream.base, stateless_inputs).any(is_source)
            || !may_move_keys(&self.steps, stream.base, sink, &table.primary_key)
        {
            return Ok(());
        }

        let column = table.schema.field(column).name();
        let error = Error::invalid(format!(
            "table '{}' gets append-only rows, so a key that comes again with another '{column}' would stay in the former one",
            table.name
        ));
        Err(error.help(
            "keep the last row of each key with ROW_NUMBER(), or read the source as upserts; if no key ever moves, name the key in \
             'key.fields' in place of the PRIMARY KEY",
        ))
    }

    /// Warns if `sink`, which gets changes, could wait for checkpoints but is told not to.
    fn warn_of_uncommitted_changes(&mut self, sink: &SinkStep) {
        let could_wait = sink.sink.staging().is_some() && self.env.settings.checkpoint_store.is_some();
        if could_wait && sink.delivery == Delivery::AtLeastOnce {
            self.warnings.push(format!(
                "table '{}' gets changes at least once: a row that was written before a crash stays if the restart finds its change undone. Leave \
                 the delivery option out, and only committed changes are written; a shorter 'checkpoint_interval' lets them come sooner",
                sink.table
            ));
        }
    }

    /// The columns of `stream`, with the NOT NULL constraints of `table`.
    fn written_schema(&self, stream: &Stream, table: &connector::Table) -> SchemaRef {
        // in Flink the columns of a PRIMARY KEY are NOT NULL, whether or not they say so
        let keys_are_required = self.env.dialect == Dialect::Flink && !self.rules.has(Old::PartialFlinkDialect);
        let is_nullable = |column: usize| {
            table.schema.fields().get(column).is_none_or(|field| field.is_nullable())
                && !(keys_are_required && table.primary_key.contains(&column))
        };
        let written = stream.rows.fields().iter().enumerate();
        let written = written.map(|(column, row)| Arc::new(row.as_ref().clone().with_nullable(is_nullable(column))));
        Arc::new(Schema::new(written.collect::<Fields>()))
    }

    /// Refuses `sink` if an earlier exactly-once file sink has the same path: their commit markers would collide.
    fn refuse_shared_files(&mut self, sink: &SinkStep) -> Result<()> {
        let has_commit_markers = sink.connector == "file" && sink.delivery == Delivery::ExactlyOnce;
        let path = sink.target.identity().filter(|_| has_commit_markers);
        match path.and_then(|path| self.file_sinks.insert(path, sink.table.clone())) {
            Some(other) => Err(Error::invalid(format!(
                "table '{other}' has the same 'path', and with checkpoints only one table can write there"
            ))
            .help("let both INSERTs write one table, or give each table a path of its own")),
            None => Ok(()),
        }
    }

    /// Adds a step that nets the changes of each epoch before they are emitted by `route`, if an insertion and a retraction may be of equal
    /// rows: columns that told them apart may be gone. Returns the route to use after that step.
    fn consolidate(&mut self, stream: &mut Stream, route: Route) -> Route {
        if stream.emit != Emit::Updating || !self.may_cancel(stream.base) {
            return route;
        }
        let by = match route {
            Route::Forward => Route::Key((0..stream.rows.fields().len()).collect()),
            given => given,
        };
        let input = Input { from: stream.base, route: by };
        let rows = Arc::clone(&stream.rows);
        stream.base = self.step("consolidate".into(), Action::Consolidate, vec![input], rows, stream.emit);
        Route::Forward
    }

    /// True if step `id` may emit a row and its retraction in one epoch.
    fn may_cancel(&self, id: StepId) -> bool {
        let step = &self.steps[id];
        match &step.action {
            Action::Union => true,
            Action::DropClosed(_) => self.may_cancel(step.inputs[0].from),
            // the columns of GROUP BY, which tell its results apart, are still there
            Action::Transform(_) if self.steps.properties(id).keys.has_group_key => false,
            Action::Transform(_) => true,
            _ => false,
        }
    }

    /// The delivery guarantee of `sink`, which writes `table`.
    fn delivery(&self, table: &connector::Table, sink: &dyn Sink) -> Result<Delivery> {
        let options = &table.options;
        let stored = self.env.settings.checkpoint_store.is_some();
        match options.if_given(&DELIVERY, Options::choice)? {
            Some("exactly-once") if sink.staging().is_none() => {
                let wrong = options.wrong(&DELIVERY, "this connector writes rows as they come");
                Err(wrong
                    .help("write to Kafka, files, PostgreSQL, MySQL, Iceberg or Delta Lake, or leave the option out"))
            }
            Some("exactly-once") if let Some(staging) = sink.staging().filter(|staging| staging.repeats()) => {
                let wrong = options.wrong(&DELIVERY, "this connector may write a record again after a restart");
                Err(wrong.help(format!("leave the option out; with checkpoints {}", staging.how())))
            }
            Some("exactly-once") if !stored => {
                let wrong =
                    options.wrong(&DELIVERY, "exactly-once delivery needs checkpoints, and the pipeline has none");
                Err(wrong.with_cause(Cause::NoCheckpointStore).help(
                    "SET 'checkpoint_store' to a directory; a server has its own, so check a definition for it with \
                     `highwater submit --dry-run`, or add --set checkpoint_store=checkpoints",
                ))
            }
            Some("exactly-once") => Ok(Delivery::ExactlyOnce),
            None if stored && sink.staging().is_some() => Ok(Delivery::ExactlyOnce),
            _ if stored && sink.staging().is_some_and(|staging| staging.is_required()) => Ok(Delivery::ExactlyOnce),
            _ => Ok(Delivery::AtLeastOnce),
        }
    }
}

fn digest_of_option(name: &str, value: &str) -> String {
    blake3::hash(connector::passwords::mask_passwords(&format!("'{name}' = '{value}'")).as_bytes()).to_string()
}
