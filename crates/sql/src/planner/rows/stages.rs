//! Stateless stages: filters, projections and lists that become rows.

use super::temporal_filter::{follows_clock, has_mark};
use crate::names::time::clock::{self, reads_step_clock};
use crate::names::values::compile::compile_with_random;
use crate::planner::stream::{PendingWindows, Place, ProjectBuilder, Role, Stream};
use crate::planner::windows::assign_windows;
use crate::planner::{Planner, bare, unaliased};
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema};
use datafusion_common::{DFSchema, ScalarValue};
use datafusion_expr::Expr as Logical;
use datafusion_expr::logical_plan::Unnest;
use highwater_core::error::{Error, Result};
use highwater_functions::volatile::reads_watermark;
use highwater_plan::expr::Expr;
use highwater_plan::{Action, Input, Position, Route, Stage, Transform, type_name};
use sqlparser::tokenizer::Location;
use std::slice;
use std::sync::Arc;

/// Prefix of DataFusion's names for lists that are unnested.
const UNNEST_PLACEHOLDER: &str = "__unnest_placeholder";

/// The time that `expr` rounds to milliseconds or less, as `CAST(time AS TIMESTAMP(3))` does.
fn rounded_time(expr: &Logical) -> Option<&Logical> {
    let Logical::ScalarFunction(call) = unaliased(expr) else { return None };
    let is_fine = |unit: &Logical| matches!(unit.as_literal(), Some(ScalarValue::Int64(Some(..=1000))));
    call.args.first().filter(|_| call.name() == "round_time" && call.args.get(1).is_some_and(is_fine))
}

impl Planner<'_> {
    /// Turns the pending stages of the stream into a step.
    pub(crate) fn materialize(&mut self, stream: &mut Stream) -> Result<()> {
        let mut stages = std::mem::take(&mut stream.stages);
        if stages.is_empty() {
            return Ok(());
        }
        merge_projects(&mut stages)?;
        if stream.exclusive {
            self.narrow(stream.base, &mut stages)?;
        }
        let mut words: Vec<&str> = stages.iter().map(stage_word).collect();
        words.dedup();
        let name = words.join(", ");
        let input = Input { from: stream.base, route: Route::Forward };
        stream.base = self.step(name, Action::Transform(stages), vec![input], Arc::clone(&stream.rows), stream.emit);
        stream.exclusive = true;
        Ok(())
    }

    pub(in crate::planner) fn filter(
        &mut self,
        stream: &mut Stream,
        predicate: &Logical,
        schema: &DFSchema,
    ) -> Result<()> {
        if follows_clock(predicate) {
            return self.filter_by_clock(stream, predicate, schema);
        }
        let predicates = slice::from_ref(predicate);
        let width = stream.columns.len();
        // some calls are computed by steps of their own, whose columns are dropped after the filter
        let rewritten = if reads_watermark(predicate) {
            Some(self.with_watermark(stream, predicates, schema)?)
        } else if reads_step_clock(predicate) {
            Some(self.with_processing_time(stream, predicates, schema)?)
        } else if has_mark(predicate) {
            Some(self.with_marks(stream, predicates, schema)?)
        } else if self.needs_call_steps(stream, predicates) {
            Some(self.with_call_steps(stream, predicates, schema, true)?)
        } else {
            None
        };
        if let Some((predicates, schema)) = rewritten {
            self.filter(stream, &predicates[0], &schema)?;
            stream.columns.truncate(width);
            return Ok(());
        }
        self.prepare_random(stream, predicates)?;
        if stream.reads_windows(predicate, schema) || stream.has_partitioned_sessions() {
            assign_windows(self, stream)?;
        }
        if stream.pending.as_ref().is_some_and(PendingWindows::sessions) {
            let column = predicate.column_refs().into_iter().find_map(|column| column.spans.first());
            self.query.error_location = column.map(|span| Location::new(span.start.line, span.start.column));
            return Err(Error::invalid("the output of SESSION without PARTITION BY cannot be filtered before it is aggregated: a session depends on all rows of its key")
                .help("name the key, SESSION(TABLE t PARTITION BY key, DESCRIPTOR(ts), gap), or filter its input: SESSION((SELECT … WHERE …), DESCRIPTOR(ts), gap)"));
        }
        stream.compact();
        let bound = stream.bind(schema)?;
        let keep = compile_with_random(predicate, &bound, &stream.rows)?;
        let rows = Arc::clone(&stream.rows);
        stream.stages.push(Stage { transform: Transform::Filter(keep), schema: rows });
        Ok(())
    }

    pub(in crate::planner) fn project(
        &mut self,
        stream: &mut Stream,
        exprs: &[Logical],
        schema: &DFSchema,
        output: &DFSchema,
    ) -> Result<()> {
        if exprs.iter().any(reads_watermark) {
            let (exprs, schema) = self.with_watermark(stream, exprs, schema)?;
            return self.project(stream, &exprs, &schema, output);
        }
        if exprs.iter().any(reads_step_clock) {
            let (exprs, schema) = self.with_processing_time(stream, exprs, schema)?;
            return self.project(stream, &exprs, &schema, output);
        }
        if exprs.iter().any(has_mark) {
            let (exprs, schema) = self.with_marks(stream, exprs, schema)?;
            return self.project(stream, &exprs, &schema, output);
        }
        if self.needs_call_steps(stream, exprs) {
            let (exprs, schema) = self.with_call_steps(stream, exprs, schema, false)?;
            return self.project(stream, &exprs, &schema, output);
        }
        self.refuse_forgotten_domain(stream, exprs)?;
        self.prepare_random(stream, exprs)?;
        let computed = |expr: &&Logical| bare(expr).is_none();
        if exprs.iter().filter(computed).any(|expr| stream.reads_windows(expr, schema)) {
            assign_windows(self, stream)?;
        }
        let places: Vec<Option<Place>> = exprs.iter().map(|expr| stream.column_place(expr, schema)).collect();
        if let Some(places) = places.iter().copied().collect::<Option<Vec<_>>>() {
            stream.columns = places;
            stream.rename(output.fields());
            return Ok(());
        }
        let bound = stream.bind(schema)?;
        // `bind` may have moved the columns.
        let mut builder = ProjectBuilder::default();
        let mut columns = Vec::with_capacity(exprs.len());
        for (expr, field) in exprs.iter().zip(output.fields()) {
            columns.push(match stream.column_place(expr, schema) {
                Some(Place::Row(row)) => Place::Row(builder.copy(stream, row, field.name())),
                Some(window) => window,
                None => Place::Row(builder.add(
                    compile_with_random(expr, &bound, &stream.rows)?,
                    Arc::clone(field),
                    match rounded_time(expr).and_then(|time| stream.column_place(time, schema)) {
                        // Rounding moves no time back across the end of a window.
                        Some(Place::Row(row)) if stream.roles[row] == Role::Time => Role::Time,
                        _ if clock::left_time(expr).is_some() => Role::Clock,
                        _ => Role::None,
                    },
                )),
            });
        }
        builder.copy_hidden_columns(stream);
        builder.apply(stream);
        stream.columns = columns;
        Ok(())
    }

    pub(in crate::planner) fn unnest(&mut self, mut stream: Stream, unnest: &Unnest) -> Result<Stream> {
        let [(column, list)] = unnest.list_type_columns.as_slice() else {
            return Err(match unnest.struct_type_columns.is_empty() {
                false => {
                    Error::unsupported("unnest of a ROW is not yet supported").help("select its fields: value['name']")
                }
                true => Error::unsupported("two unnests in one SELECT are not yet supported")
                    .help("put one of them into a subquery in FROM"),
            });
        };
        if !unnest.struct_type_columns.is_empty() || unnest.options.preserve_nulls() {
            return Err(
                Error::unsupported("this form of unnest is not yet supported").help("unnest one list in each SELECT")
            );
        }
        if stream.has_partitioned_sessions() {
            assign_windows(self, &mut stream)?;
        }
        if stream.pending.as_ref().is_some_and(PendingWindows::sessions) {
            return Err(Error::invalid("the output of SESSION without PARTITION BY cannot be unnested before it is aggregated: a session depends on all rows of its key")
                .help("name the key: SESSION(TABLE t PARTITION BY key, DESCRIPTOR(ts), gap)"));
        }
        stream.compact();
        // a list that is also selected as it is needs a copy
        if stream.columns.iter().filter(|place| **place == stream.columns[*column]).count() > 1 {
            stream.widen(unnest.input.schema());
        }
        let Place::Row(row) = stream.columns[*column] else {
            return Err(Error::internal("a window's bound is not a list"));
        };
        // DataFusion names the list by its whole expression.
        let called = |name: &str| Arc::new(stream.rows.field(row).clone().with_name(name));
        if let Some(stage) = stream.stages.last_mut()
            && stream.rows.field(row).name().starts_with(UNNEST_PLACEHOLDER)
        {
            let mut fields: Vec<FieldRef> = stream.rows.fields().to_vec();
            fields[row] = called("list");
            stream.rows = Arc::new(Schema::new(fields));
            stage.schema = Arc::clone(&stream.rows);
        }
        for _ in 0..list.depth {
            let element = match stream.rows.field(row).data_type() {
                DataType::List(element) | DataType::LargeList(element) | DataType::FixedSizeList(element, _) => {
                    element.data_type().clone()
                }
                other => return Err(Error::invalid(format!("unnest takes a list, not {}", type_name(other)))),
            };
            let mut fields: Vec<FieldRef> = stream.rows.fields().to_vec();
            fields[row] = Arc::new(Field::new("element", element, true));
            stream.roles[row] = Role::None;
            // the index of an element is compared after all positions of its row
            let index = stream.positions().last().map(|last| stream.roles[*last]);
            fields.extend(index.map(|_| Position::field()));
            stream.roles.extend(index);
            stream.rows = Arc::new(Schema::new(fields));
            let schema = Arc::clone(&stream.rows);
            stream
                .stages
                .push(Stage { transform: Transform::Unnest { column: row, numbered: index.is_some() }, schema });
        }
        stream.columns = unnest.dependency_indices.iter().map(|index| stream.columns[*index]).collect();
        Ok(stream)
    }

    /// Gives the rows exactly the query's columns, in its order and under its names.
    pub(in crate::planner) fn project_to(&mut self, stream: &mut Stream, fields: &Fields) -> Result<()> {
        self.project_with_positions(stream, fields, 0)
    }

    /// As `project_to`, and so many `positions` follow the query's columns.
    pub(in crate::planner) fn project_with_positions(
        &mut self,
        stream: &mut Stream,
        fields: &Fields,
        positions: usize,
    ) -> Result<()> {
        assign_windows(self, stream)?;
        let rows: Vec<usize> = stream.row_places();
        let named = |(row, field): (&usize, &FieldRef)| stream.rows.field(*row).name() == field.name();
        let is_projected = rows.iter().copied().eq(0..stream.rows.fields().len()) && rows.iter().zip(fields).all(named);
        if positions == 0 && is_projected {
            return Ok(());
        }
        if positions == 0 && self.project_aggregate(stream, &rows, fields) {
            return Ok(());
        }
        let mut builder = ProjectBuilder::default();
        for (row, field) in rows.iter().zip(fields) {
            builder.add(
                Expr::column(stream.rows.field(*row).name(), *row),
                Arc::new(stream.rows.field(*row).clone().with_name(field.name())),
                stream.roles[*row],
            );
        }
        builder.pad_positions(stream, positions)?;
        builder.apply(stream);
        stream.columns = (0..fields.len()).map(Place::Row).collect();
        Ok(())
    }
}

/// Merges neighbouring Project stages, unless an expression would then be computed twice.
fn merge_projects(stages: &mut Vec<Stage>) -> Result<()> {
    let mut at = 1;
    while at < stages.len() {
        let (Transform::Project(first), Transform::Project(second)) =
            (&stages[at - 1].transform, &stages[at].transform)
        else {
            at += 1;
            continue;
        };
        let mut reads = Vec::new();
        second.iter().for_each(|column| column.collect_columns(&mut reads));
        let once = |(place, value): (usize, &Expr)| {
            value.as_column().is_some() || reads.iter().filter(|read| **read == place).count() <= 1
        };
        if !first.iter().enumerate().all(once) {
            at += 1;
            continue;
        }
        let merged = second
            .iter()
            .map(|column| column.replace_columns(|place, _| first[place].clone()))
            .collect::<Result<_>>()?;
        stages[at].transform = Transform::Project(merged);
        stages.remove(at - 1);
    }
    Ok(())
}

fn stage_word(stage: &Stage) -> &'static str {
    match stage.transform {
        Transform::Filter(_) => "filter",
        Transform::Project(_) => "project",
        Transform::Unnest { .. } => "unnest",
        Transform::AssignWindows { .. } => "assign windows",
    }
}
