//! The rows of a key on their way into a table with a PRIMARY KEY, which ends up with the row that is written last.
//!
//! Append-only rows are written in their order of arrival; after a step that does not keep it, they are sorted again. Of a changelog whose
//! key is not proven unique all rows of a key are kept, and the table has the last of them: the retraction of one row must not delete a key
//! that has another.

use crate::names::values::compile::compile;
use crate::planner::Planner;
use crate::planner::analytic::over::with_row_number;
use crate::planner::requirements::{Carry, Requirement};
use crate::planner::stream::Stream;
use crate::queries::single_values::check_row_numbers;
use crate::text::OnConflict;
use crate::text::settings::Dialect;
use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, Field, Schema};
use datafusion_common::{Column, DFSchema};
use datafusion_expr::{Expr as Logical, lit};
use datafusion_functions::expr_fn::concat_ws;
use highwater_connector::{self as connector, Changes, Sink};
use highwater_core::error::{Error, Result};
use highwater_plan::expr::{IS_ONLY_ROW, ScalarFunction, from_datafusion};
use highwater_plan::{
    Action, CollectionInputStep, EarliestStep, Emit, Input, KeyFit, Old, ReduceStep, Reduction, Route, SortColumn,
    Stage, StepId, Transform, has_positions_of_changes, stateless_inputs, upstream,
};
use std::sync::Arc;

impl Planner<'_> {
    /// Adds the steps that leave `table`, which `sink` writes, with the right row of each key. `stream` has no pending stages.
    /// True if its rows are partitioned by the key afterwards, and in order.
    pub(super) fn order_rows_of_keys(
        &mut self,
        stream: &mut Stream,
        table: &connector::Table,
        sink: &dyn Sink,
        on_conflict: Option<OnConflict>,
    ) -> Result<bool> {
        let (key, changes) = (&table.primary_key, sink.changes());
        if changes != Changes::AppendOnly || on_conflict.is_some() {
            self.replace_by_keys(stream, key)?;
            self.materialize(stream)?;
        }
        let is_keyed = !key.is_empty()
            && match changes {
                Changes::Upsert | Changes::Keyed | Changes::Paired => true,
                // in the default dialect `print` shows all changes, also of conflicting rows, and `blackhole` needs no order
                Changes::All => {
                    (self.env.dialect == Dialect::Flink || (sink.single() && stream.emit != Emit::Updating))
                        && !self.rules.has(Old::PartialArrivalOrder)
                }
                Changes::AppendOnly => false,
            };
        if on_conflict.is_none() && (!is_keyed || self.rules.has(Old::NoPositions)) {
            return Ok(false);
        }
        if stream.emit == Emit::Updating {
            let can_delete = changes != Changes::Upsert;
            let fit = self.steps.properties(stream.base).keys.fit(key);
            let keeps_rows = match fit {
                KeyFit::Unique => false,
                _ if on_conflict.is_some() => true,
                _ if self.env.settings.trusts_sink_keys => false,
                KeyFit::Unknown => table.key_trusted && can_delete,
                // in the default dialect this is refused as a likely mistake
                KeyFit::Other => table.key_trusted && can_delete && self.env.dialect == Dialect::Flink,
            };
            if keeps_rows {
                // where a key is merely not proven unique, conflicts are too unlikely to keep the rows of groups for them
                let expects_conflicts = fit == KeyFit::Other || on_conflict.is_some_and(|on| on != OnConflict::Error);
                let carry = if expects_conflicts { Carry::All } else { Carry::RowsAndWindows };
                self.require(Requirement::OrderedSink(table.name.clone(), carry));
                if on_conflict == Some(OnConflict::Nothing) {
                    self.fill_stable_positions(stream, table)?;
                }
                self.keep_rows_of_keys(stream, table, on_conflict.unwrap_or(OnConflict::Deduplicate))?;
            }
            return Ok(false);
        }
        self.read_in_sequence(stream.base);
        let limit = match on_conflict {
            Some(OnConflict::Nothing) => 1,
            Some(OnConflict::Error) => 2,
            Some(OnConflict::Deduplicate) | None => return Ok(self.sort_by_arrival(stream, table)),
        };
        self.require(Requirement::OrderedSink(table.name.clone(), Carry::RowsAndWindows));
        if on_conflict == Some(OnConflict::Nothing) && !self.steps.properties(stream.base).keys.is_unique(key) {
            // final rows count from their first version, too
            let were_changing = has_positions_of_changes(&self.steps, stream.base);
            if were_changing || stream.emit == Emit::Final {
                self.require(Requirement::OrderedSink(table.name.clone(), Carry::All));
            }
            if were_changing {
                self.fill_stable_positions(stream, table)?;
            }
        }
        let name = format!("first row of each key of {}", table.name);
        let order = stream.by_position(false);
        *stream = self.deduplicate(stream.clone(), name, EarliestStep::new(key.clone(), order, limit))?;
        if on_conflict == Some(OnConflict::Error) {
            refuse_second_rows(stream, table)?;
        }
        stream.columns.pop();
        Ok(false)
    }

    /// Has the sources whose rows reach step `id` read their files one after the other.
    fn read_in_sequence(&mut self, id: StepId) {
        let before = upstream(&self.steps, id, |step| match step.action {
            // their results have no order of arrival
            Action::Aggregate(_) | Action::Match(_) | Action::Keyed(_) | Action::Rank(_) => &[],
            _ => &step.inputs,
        });
        for id in before.collect::<Vec<_>>() {
            if let Action::Source(source) = &mut self.steps[id].action {
                source.in_sequence = true;
            }
        }
    }

    /// Sorts append-only rows by their positions, if a step has not kept their order. True if it does.
    fn sort_by_arrival(&mut self, stream: &mut Stream, table: &connector::Table) -> bool {
        let requirement = Requirement::OrderedSink(table.name.clone(), Carry::RowsAndWindows);
        // without positions, window functions emit rows with equal times in the order of their values
        let sorts_peers = !self.rules.has(Old::PartialArrivalOrder)
            && upstream(&self.steps, stream.base, stateless_inputs)
                .any(|id| matches!(self.steps[id].action, Action::OverTime(_)));
        // positions may hide that the order is kept, so a known requirement decides
        if !self.is_required(&requirement)
            && !sorts_peers
            && self.steps.properties(stream.base).order.is_kept_within(&table.primary_key)
        {
            return false;
        }
        self.require(requirement);
        let order = stream.by_position(false);
        if order.is_empty() {
            return false;
        }
        let input = Input { from: stream.base, route: Route::Key(table.primary_key.clone()) };
        let name = format!("in order of arrival for {}", table.name);
        stream.base = self.step(name, Action::Sort(order), vec![input], Arc::clone(&stream.rows), stream.emit);
        true
    }

    /// Keeps all rows of each key of a changelog, and passes on the one that `on_conflict` chooses.
    fn keep_rows_of_keys(
        &mut self,
        stream: &mut Stream,
        table: &connector::Table,
        on_conflict: OnConflict,
    ) -> Result<()> {
        let key = &table.primary_key;
        if let Some(window) = self.open_window_in(stream, key) {
            let columns = Vec::from_iter((0..stream.columns.len()).map(Some));
            *stream = self.while_open(
                Stream { retention: None, ..stream.clone() },
                window,
                key,
                &columns,
                |planner, mut rows| planner.keep_rows_of_keys(&mut rows, table, on_conflict).map(|()| rows),
            )?;
            return Ok(());
        }
        if !self.steps.properties(stream.base).recovery.is_fully_recomputed && self.forgets_after(stream).is_none() {
            if self.grows_with_closed_windows(stream.base) && !self.env.settings.unbounded_state {
                return Err(Error::invalid("the PRIMARY KEY has no bound of the windows, so EMIT CHANGES would have to keep the results of closed ones")
                    .help("write window_start or window_end as it is, and add it to the PRIMARY KEY; or free these results with SET 'table.exec.state.ttl'"));
            }
            // the table has these rows as well, so they need no bound that it has not
            let input = Input { from: stream.base, route: Route::Key(key.clone()) };
            let name = format!("keep rows for {}", table.name);
            let action = Action::CollectionInput(CollectionInputStep::default());
            stream.base = self.step(name, action, vec![input], Arc::clone(&stream.rows), Emit::Updating);
        }
        if on_conflict == OnConflict::Error {
            let rows = Arc::new(Schema::new(with_row_number(&stream.rows)));
            let name = format!("conflicts in {}", table.name);
            *stream = self.first_rows_of_keys(stream, name, key, Vec::new(), 2, &rows)?;
            refuse_second_rows(stream, table)?;
            self.materialize(stream)?;
        }
        let (order, rows) = (stream.by_position(on_conflict == OnConflict::Deduplicate), Arc::clone(&stream.rows));
        *stream =
            self.first_rows_of_keys(stream, format!("row of each key of {}", table.name), key, order, 1, &rows)?;
        Ok(())
    }

    /// The first `limit` rows of each `key` of the collection `stream`. They are numbered if `rows` has a column for it.
    fn first_rows_of_keys(
        &mut self,
        stream: &Stream,
        name: String,
        key: &[usize],
        order: Vec<SortColumn>,
        limit: usize,
        rows: &Arc<Schema>,
    ) -> Result<Stream> {
        let numbered = rows.fields().len() > stream.rows.fields().len();
        let reduction = Reduction::First { order, skip: 0, limit: Some(limit), numbered };
        let first = self.reduce(stream, ReduceStep { keys: key.to_vec(), reduction }, name, "a PRIMARY KEY", rows)?;
        Ok(Stream { columns: stream.columns.clone(), ..first })
    }
}

/// True if `on_conflict` is lowered to an append-only deduplication, which needs the event time of `stream` for its time to live.
pub(in crate::planner) fn keeps_first_rows(on_conflict: Option<OnConflict>, stream: &Stream) -> bool {
    stream.emit != Emit::Updating && matches!(on_conflict, Some(OnConflict::Nothing | OnConflict::Error))
}

/// Adds a stage that fails at a row whose number, its last column, is above 1.
fn refuse_second_rows(stream: &mut Stream, table: &connector::Table) -> Result<()> {
    let name = table.name.clone();
    let check = move |arguments: &[ArrayRef]| {
        check_row_numbers(&arguments[0], |row| {
            let key = arguments[1].as_string::<i32>().value(row);
            Error::data(format!("two rows for table \"{name}\" have the PRIMARY KEY ({key})"))
                .help("write ON CONFLICT DO DEDUPLICATE to keep the last of them, or DO NOTHING to keep the first")
        })
    };
    let check = ScalarFunction::new(IS_ONLY_ROW, [DataType::UInt64, DataType::Utf8], DataType::Boolean, check);
    let numbered =
        stream.rows.fields().iter().enumerate().map(|(n, field)| Field::clone(field).with_name(n.to_string()));
    let numbered = DFSchema::try_from(Schema::new(numbered.collect::<Vec<_>>())).map_err(from_datafusion)?;
    let column = |n: usize| Logical::Column(Column::from_name(n.to_string()));
    let text = |n: &usize| datafusion_expr::try_cast(column(*n), DataType::Utf8);
    let key = concat_ws(lit(", "), table.primary_key.iter().map(text).collect());
    let keep = check.planned().call(vec![column(numbered.fields().len() - 1), key]);
    let transform = Transform::Filter(compile(&keep, &numbered, &stream.rows)?);
    stream.stages.push(Stage { transform, schema: Arc::clone(&stream.rows) });
    Ok(())
}
