//! Lowers `GROUP BY` over append-only rows.

use crate::names::values::compile::{compile, compile_call};
use crate::planner::stream::{Bound, Pending, PendingWindows, Place, Role, Stream, called};
use crate::planner::windows::{WindowTraits, assign_windows};
use crate::planner::{Planner, bare, unaliased};
use arrow::datatypes::{Field, FieldRef, Fields, Schema};
use datafusion_common::DFSchema;
use datafusion_expr::logical_plan::Aggregate;
use datafusion_expr::{Expr as Logical, lit};
use highwater_core::error::{Error, Result};
use highwater_plan::expr::{AggregateCall, Expr};
use highwater_plan::{
    Action, Aggregation, Emit, Grouping, Old, OutputColumn, Stage, StepId, Transform, event_time_type,
};
use std::collections::BTreeSet;
use std::sync::Arc;

impl Planner<'_> {
    pub(in crate::planner) fn aggregate(
        &mut self,
        mut stream: Stream,
        aggregate: &Aggregate,
        emit_final: bool,
    ) -> Result<Stream> {
        let schema = aggregate.input.schema();
        // an aggregate of changes has no result for an input that stays empty
        if emit_final && aggregate.group_expr.is_empty() && !self.rules.has(Old::NoEmptyResults) {
            self.emit_at_end(&mut stream)?;
        }
        if stream.emit == Emit::Updating {
            if let Some(results) = self.aggregate_open_windows(&stream, aggregate)? {
                return Ok(results);
            }
            return self.updating_aggregate(stream, aggregate);
        }
        if !self.groups_by_pending_windows(&stream, aggregate) {
            assign_windows(self, &mut stream)?;
            self.forget_partly_keyed_windows(&mut stream, &aggregate.group_expr, schema);
        }
        if !emit_final
            && !groups_by_windows(&stream, aggregate)
            && let Some(split) = self.over_distinct(&mut stream, aggregate)?
        {
            return Ok(split);
        }
        let bound = stream.bind(schema)?;
        let Keys { keys, mut output, attached } = group_keys(self, &stream, aggregate, &bound)?;
        let mut calls = Vec::new();
        for expr in &aggregate.aggr_expr {
            output.push(OutputColumn::Call(calls.len()));
            calls.push(compile_call(&self.ordered(expr, schema)?, &bound)?);
        }
        let traits = stream.pending.as_ref().map(WindowTraits::of).or(attached.map(|id| self.windows[id]));
        let retention = self.inherited_retention(&stream);
        let is_distinct = aggregate.aggr_expr.is_empty() && traits.is_none();
        if is_distinct && retention.is_some() && self.query.context.append_only && !emit_final {
            return self.distinct_within_ttl(stream, aggregate);
        }
        // rows that expire are retracted from the results, which a later step holds until the end
        let grouping = grouping(&mut stream, attached, emit_final && retention.is_none())?;
        let windowed = grouping.windowed();
        let has_end = output.contains(&OutputColumn::WindowEnd) || output.contains(&OutputColumn::WindowTime);
        // the time to live of a window's results counts from its end, which has to be an instant
        if retention.is_some() && traits.is_some_and(|traits| traits.local) {
            output.push(OutputColumn::WindowTime);
        } else if windowed && retention.is_some() && !has_end {
            output.push(OutputColumn::WindowEnd);
        }
        // with a count a DISTINCT emits updates, without which a join would forget a key that keeps coming
        let must_renew = calls.is_empty() && grouping == Grouping::Updating && self.renews_joined_rows(&stream);
        // Late rows are counted by the aggregate's count of rows. If the query has none, a hidden one is added.
        if (windowed || retention.is_some() || must_renew) && !calls.iter().any(AggregateCall::counts_rows) {
            calls.push(compile_call(&datafusion_functions_aggregate::expr_fn::count(lit(1_i64)), &bound)?);
        }
        self.materialize(&mut stream)?;
        if windowed {
            self.add_branches(std::slice::from_mut(&mut stream));
        }
        let name = aggregate_name(aggregate, &keys, &grouping);
        let (input, calls) = (Arc::clone(&stream.rows), calls.into());
        let aggregation = Arc::new(Aggregation { input, keys, calls, grouping, output, present: None });
        self.aggregation(&name, &aggregation, &stream, &aggregate.schema, traits)
    }

    /// True if `aggregate` groups by pending windows and does not compute with their bounds: then its step can assign rows to them.
    fn groups_by_pending_windows(&self, stream: &Stream, aggregate: &Aggregate) -> bool {
        let Some(pending) = &stream.pending else { return false };
        let schema = aggregate.input.schema();
        let places: Vec<_> = aggregate.group_expr.iter().map(|expr| stream.column_place(expr, schema)).collect();
        let is_key = |bound: Bound| places.contains(&Some(Place::Window(bound)));
        let computed = aggregate.group_expr.iter().filter(|expr| bare(expr).is_none());
        if !Bound::ALL.into_iter().any(is_key)
            || computed.chain(&aggregate.aggr_expr).any(|expr| stream.reads_windows(expr, schema))
        {
            return false;
        }
        match &pending.windows {
            Pending::Fixed(_) => self.are_window_keys(WindowTraits::of(pending), is_key),
            Pending::Sessions { partition: None, .. } => true,
            Pending::Sessions { partition: Some(partition), .. } => {
                let in_partition = |place: &Option<Place>| match place {
                    Some(Place::Row(row)) => partition.contains(row),
                    other => other.is_some(),
                };
                places.iter().all(in_partition) && partition.iter().all(|row| places.contains(&Some(Place::Row(*row))))
            }
        }
    }

    /// Adds the steps of `aggregation` over the rows of `input`. `schema` has the query's names for its results.
    /// `traits` are those of its windows, if it has any.
    fn aggregation(
        &mut self,
        name: &str,
        aggregation: &Arc<Aggregation>,
        input: &Stream,
        schema: &DFSchema,
        traits: Option<WindowTraits>,
    ) -> Result<Stream> {
        let emit = match aggregation.grouping {
            Grouping::Final => Emit::Final,
            // without calls, a group never changes once it is there
            Grouping::Updating if aggregation.calls.is_empty() => Emit::Append,
            Grouping::Updating => Emit::Updating,
            _ if traits.is_some_and(|traits| traits.emits_changes) => Emit::Updating,
            Grouping::Windowed { .. } | Grouping::Attached { .. } | Grouping::Session { .. } => Emit::Append,
        };
        let hidden_end = Arc::new(Field::new("window_end", event_time_type(), false));
        let fields =
            schema.fields().iter().chain([&hidden_end]).zip(&aggregation.output).map(|(field, column)| match column {
                OutputColumn::Key(key) => Arc::clone(&aggregation.keys[*key].1),
                OutputColumn::Call(call) => {
                    Arc::new(field.as_ref().clone().with_name(aggregation.calls[*call].to_string()))
                }
                _ => Arc::clone(field),
            });
        let rows = Arc::new(Schema::new(fields.collect::<Fields>()));
        let base = self.aggregate_with_retention(name, aggregation, input, Arc::clone(&rows), emit)?;
        let mut stream = Stream::of_step(base, rows, emit);
        stream.columns.truncate(schema.fields().len());
        if let Some(traits) = traits {
            stream.retention = self.inherited_retention(input);
            self.windows.add(traits);
            self.close_windows(base, self.windows.newest());
            for (role, column) in stream.roles.iter_mut().zip(&aggregation.output) {
                let bound = Bound::ALL.into_iter().find(|bound| bound.output() == *column);
                *role = bound.map_or(Role::None, |bound| Role::Window(self.windows.newest(), bound));
            }
            self.set_window_times(&mut stream, matches!(aggregation.grouping, Grouping::Session { .. }))?;
            if traits.local && stream.retention.is_some() {
                stream.roles[schema.fields().len()] = Role::Expiry;
            }
        }
        Ok(stream)
    }

    /// The aggregation of step `id`, if it is an aggregate whose halves have the same definition.
    fn narrowable(&self, id: StepId) -> Option<Arc<Aggregation>> {
        match &self.steps[id].action {
            Action::Aggregate(aggregation) if self.steps[id].row_ttl().is_none() => Some(Arc::clone(aggregation)),
            _ => None,
        }
    }

    /// Reduces the output of aggregate `base`, which only `stages` read, to the columns that they read, in the order in which they read
    /// them.
    pub(in crate::planner) fn narrow(&mut self, base: StepId, stages: &mut [Stage]) -> Result<()> {
        let project = stages.iter().position(|stage| !matches!(stage.transform, Transform::Filter(_)));
        let (Some(project), Some(aggregation)) = (project, self.narrowable(base)) else {
            return Ok(());
        };
        let mut used = Vec::new();
        for stage in &stages[..=project] {
            match &stage.transform {
                Transform::Filter(keep) => keep.collect_columns(&mut used),
                Transform::Project(columns) => columns.iter().for_each(|column| column.collect_columns(&mut used)),
                _ => return Ok(()),
            }
        }
        let mut seen = BTreeSet::new();
        used.retain(|column| seen.insert(*column));
        if used.is_empty() || used.iter().copied().eq(0..aggregation.output.len()) {
            return Ok(());
        }
        let schema = Arc::new(self.steps[base].schema.project(&used).map_err(|e| Error::internal(e.to_string()))?);
        let place = |column: usize, name: &str| {
            Expr::column(name, used.iter().position(|other| *other == column).expect("every column was noted"))
        };
        for stage in &mut stages[..=project] {
            match &mut stage.transform {
                Transform::Filter(keep) => (*keep, stage.schema) = (keep.replace_columns(place)?, Arc::clone(&schema)),
                Transform::Project(columns) => {
                    *columns = columns.iter().map(|column| column.replace_columns(place)).collect::<Result<_>>()?;
                }
                _ => {}
            }
        }
        let output = used.iter().map(|column| aggregation.output[*column]).collect();
        let aggregation = Arc::new(Aggregation { output, ..aggregation.as_ref().clone() });
        self.steps[base].schema = schema;
        // The partial half is the step before it and has the same definition.
        self.steps[base - 1].action = Action::PreAggregate(Arc::clone(&aggregation));
        self.steps[base].action = Action::Aggregate(aggregation);
        Ok(())
    }

    /// Reorders and renames the results of an aggregate in its own step, if the rows come straight from one. Returns false if they do
    /// not.
    pub(in crate::planner) fn project_aggregate(
        &mut self,
        stream: &mut Stream,
        rows: &[usize],
        fields: &Fields,
    ) -> bool {
        let last = self.steps.len() - 1;
        if !stream.exclusive || !stream.stages.is_empty() || stream.base != last {
            return false;
        }
        let Some(aggregation) = self.narrowable(last) else { return false };
        let output = rows.iter().map(|row| aggregation.output[*row]).collect();
        let aggregation = Arc::new(Aggregation { output, ..aggregation.as_ref().clone() });
        let named = rows.iter().zip(fields).map(|(row, field)| stream.rows.field(*row).clone().with_name(field.name()));
        stream.rows = Arc::new(Schema::new(named.collect::<Vec<_>>()));
        stream.roles = rows.iter().map(|row| stream.roles[*row]).collect();
        stream.columns = (0..rows.len()).map(Place::Row).collect();
        self.steps[last].schema = Arc::clone(&stream.rows);
        // The partial half is the step before it and has the same definition.
        self.steps[last - 1].action = Action::PreAggregate(Arc::clone(&aggregation));
        self.steps[last].action = Action::Aggregate(aggregation);
        true
    }
}

/// True if `aggregate` groups by a bound of windows, pending or not.
fn groups_by_windows(stream: &Stream, aggregate: &Aggregate) -> bool {
    aggregate.group_expr.iter().any(|expr| match stream.column_place(expr, aggregate.input.schema()) {
        Some(Place::Window(_)) => true,
        Some(Place::Row(row)) => matches!(stream.roles[row], Role::Window(..)),
        None => false,
    })
}

/// The keys of a GROUP BY.
struct Keys {
    /// The expressions that are no bounds of windows, and their columns.
    keys: Vec<(Expr, FieldRef)>,
    /// For each expression of GROUP BY: the column of the result.
    output: Vec<OutputColumn>,
    /// The number of the windows that rows are assigned to already, if one of their bounds is a key.
    attached: Option<usize>,
}

/// Compiles the keys of `aggregate`. `bound` has the columns of the rows under the query's names.
fn group_keys(planner: &Planner, stream: &Stream, aggregate: &Aggregate, bound: &DFSchema) -> Result<Keys> {
    let (mut keys, mut output) = (Vec::new(), Vec::new());
    let mut attached: Option<usize> = None;
    for (expr, (_, field)) in aggregate.group_expr.iter().zip(aggregate.schema.iter()) {
        let window = match stream.column_place(expr, aggregate.input.schema()) {
            Some(Place::Window(window)) => Some(window),
            Some(Place::Row(row)) => match stream.roles[row] {
                Role::Window(id, window) if attached.is_none_or(|other| other == id) => {
                    attached = Some(id);
                    Some(window)
                }
                _ => None,
            },
            None => None,
        };
        output.push(match window {
            Some(window) => window.output(),
            None => {
                let value = compile(&planner.as_key(expr, aggregate.input.schema()), bound, &stream.rows)?;
                let field = called(&value, field);
                keys.push((value, field));
                OutputColumn::Key(keys.len() - 1)
            }
        });
    }
    Ok(Keys { keys, output, attached })
}

/// The grouping of the rows: by their pending windows, by windows that they are assigned to already, or by keys alone.
fn grouping(stream: &mut Stream, attached: Option<usize>, emit_final: bool) -> Result<Grouping> {
    Ok(match (stream.pending.take(), attached) {
        (Some(PendingWindows { time, windows: Pending::Fixed(windows), .. }), _) => {
            Grouping::Windowed { time, windows }
        }
        (Some(PendingWindows { time, windows: Pending::Sessions { gap, .. }, .. }), _) => {
            Grouping::Session { time, gap }
        }
        (None, Some(id)) => match stream.bounds_of(id) {
            [Some(start), Some(end)] => Grouping::Attached { start, end },
            _ => {
                return Err(Error::invalid(
                    "this GROUP BY uses one of window_start and window_end, and the other is not in its input",
                )
                .help("GROUP BY window_start, window_end in the inner query and select both"));
            }
        },
        (None, None) if emit_final => Grouping::Final,
        (None, None) => Grouping::Updating,
    })
}

/// The readable name of an aggregate's step: `count, sum by word in windows of 1m`.
pub(in crate::planner) fn aggregate_name(
    aggregate: &Aggregate,
    keys: &[(Expr, FieldRef)],
    grouping: &Grouping,
) -> String {
    let mut functions: Vec<String> = Vec::new();
    for expr in &aggregate.aggr_expr {
        if let Logical::AggregateFunction(call) = unaliased(expr)
            && !functions.iter().any(|name| name == call.func.name())
        {
            functions.push(call.func.name().to_owned());
        }
    }
    let mut name = match functions.is_empty() {
        true => "distinct".to_owned(),
        false => functions.join(", "),
    };
    if !keys.is_empty() {
        let keys: Vec<&str> = keys.iter().map(|(_, field)| field.name().as_str()).collect();
        name.push_str(&format!(" by {}", keys.join(", ")));
    }
    match grouping {
        Grouping::Windowed { windows, .. } => name.push_str(&format!(" {}", highwater_plan::describe_windows(windows))),
        Grouping::Session { gap, .. } => name.push_str(&format!(" {}", highwater_plan::describe_sessions(*gap))),
        Grouping::Attached { .. } => name.push_str(" in windows of its input"),
        Grouping::Final | Grouping::Updating => {}
    }
    name
}
