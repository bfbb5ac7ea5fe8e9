//! Steps over collections: joins, reductions and recursions of rows that may be retracted.
//!
//! Rows enter collections by CollectionInput, one for each step whose rows are needed. Counts and sums of integers need no collection, as
//! they follow from the weights of changes alone. They stay ordinary aggregates, over sums of weights and of values that count negative
//! when they are retracted.

use super::aggregates::aggregate::aggregate_name;
use super::stream::{Place, ProjectBuilder, Role, Stream, called};
use super::{Planner, unaliased};
use crate::names::values::compile::{compile, compile_call};
use crate::text::settings::Dialect;
use arrow::datatypes::{DataType, FieldRef, Fields, Metadata, Schema};
use datafusion_common::{Column, DFSchema, TableReference};
use datafusion_expr::expr::AggregateFunction;
use datafusion_expr::logical_plan::{Aggregate, FetchType, RecursiveQuery, TableScan};
use datafusion_expr::{Expr as Logical, ExprSchemable, cast, lit, when};
use datafusion_functions_aggregate::expr_fn::sum;
use highwater_core::batch::{WEIGHT, with_weight};
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use highwater_plan::expr::from_datafusion;
use highwater_plan::{
    Action, Aggregation, CollectionInputStep, Emit, Grouping, Input, Old, OutputColumn, PresentEpochs, ReduceStep,
    Reduction, Route, SourceStep, StepId, TopStep, stateless_inputs, upstream,
};
use std::sync::Arc;

impl Planner<'_> {
    /// The edge by which the rows of `stream` enter a step over collections that reads them by `keys`. The stream must have no pending
    /// stages. `what` names that step in the error about state without bound.
    pub(super) fn collection_edge(&mut self, stream: &Stream, keys: &[usize], what: &str) -> Result<Input> {
        self.collection_edge_with(stream, keys, what, None)
    }

    /// As `collection_edge`, but rows are kept as `input_spec` specifies, by a watermark that lags that of the sources by so many
    /// microseconds.
    pub(crate) fn collection_edge_with(
        &mut self,
        stream: &Stream,
        keys: &[usize],
        what: &str,
        input_spec: Option<(CollectionInputStep, Micros)>,
    ) -> Result<Input> {
        let route = Route::by_key(keys.to_vec());
        if input_spec.is_none() && self.steps.properties(stream.base).recovery.is_fully_recomputed {
            return Ok(Input { from: stream.base, route });
        }
        let from = self.collection_input(stream, route.clone(), what, input_spec)?;
        // the CollectionInput step may route its input by these keys already
        let route = if self.steps[from].inputs[0].route == route { Route::Forward } else { route };
        Ok(Input { from, route })
    }

    /// `WITH RECURSIVE`: the first query gives the rows to begin with, the second one is applied to the rows of each round.
    pub(super) fn recurse(&mut self, query: &RecursiveQuery, emit_final: bool) -> Result<Stream> {
        let fields = query.schema.fields().clone();
        let mut seed = self.lower(&query.static_term, emit_final)?;
        if self.forgets_after(&seed).is_some() {
            return Err(Error::invalid(
                "WITH RECURSIVE cannot forget rows and keep their results, as Flink's time to live would",
            )
            .help("SET 'state_ttl' instead: rows then leave the answer when their time is over"));
        }
        self.expire_before_projection(&mut seed)?;
        self.project_to(&mut seed, &fields)?;
        let all: Vec<usize> = (0..fields.len()).collect();
        let compared = if query.is_distinct { all.as_slice() } else { &[] };
        self.replace_by_keys(&mut seed, compared)?;
        self.materialize(&mut seed)?;
        let from = self.collection_edge(&seed, &all, "WITH RECURSIVE")?.from;
        // a column may be NULL in a later round though not in the first
        let rows = Arc::new(Schema::new(
            fields
                .iter()
                .zip(self.steps[from].schema.fields())
                .map(|(field, other)| {
                    Arc::new(field.as_ref().clone().with_nullable(field.is_nullable() || other.is_nullable()))
                })
                .collect::<Fields>(),
        ));
        let begin = Input { from, route: Route::Forward };
        let round = self.step(
            format!("round of {}", query.name),
            Action::Round,
            vec![begin.clone()],
            Arc::clone(&rows),
            Emit::Updating,
        );
        let mut of_round = Stream::of_step(round, Arc::clone(&rows), Emit::Updating);
        of_round.exclusive = false;
        self.query.rounds.push((query.name.clone(), of_round));
        // steps inside a recursion are not shared with equal ones outside, or in another recursion
        let outside = std::mem::take(&mut self.shared.lowered);
        let body = self.lower(&query.recursive_term, emit_final);
        self.shared.lowered = outside;
        self.query.rounds.pop();
        let mut body = body?;
        self.project_to(&mut body, rows.fields())?;
        self.replace_by_keys(&mut body, compared)?;
        self.materialize(&mut body)?;
        if !self.steps.properties(body.base).recovery.is_in_recursion {
            return Err(Error::invalid(format!(
                "the recursive term of '{}' does not refer to it, so the query is not recursive",
                query.name
            ))
            .help("leave RECURSIVE out, or refer to it in the query after UNION"));
        }
        if let Some(step) = self.unsupported_in_recursion(body.base) {
            return Err(Error::invalid(format!("step \"{}\" cannot be part of a recursion", self.steps[step].name))
                .help("a recursion can contain filters, projections, joins without windows, UNION and aggregates"));
        }
        let again = Input { from: body.base, route: Route::Forward };
        let action = Action::Recurse { round, distinct: query.is_distinct };
        let name = format!("recursion {}", query.name);
        let base = self.step(name, action, vec![begin, again], Arc::clone(&rows), Emit::Updating);
        Ok(Stream::of_step(base, rows, Emit::Updating))
    }

    /// A step inside the recursion, at or before `id`, that a recursion cannot contain.
    fn unsupported_in_recursion(&self, id: StepId) -> Option<StepId> {
        if !self.steps.properties(id).recovery.is_in_recursion {
            return None;
        }
        let step = &self.steps[id];
        match &step.action {
            Action::Round => None,
            _ if step.forgets() => Some(id),
            Action::Transform(_) | Action::Union | Action::Join(_) | Action::Reduce(_) => {
                step.inputs.iter().find_map(|input| self.unsupported_in_recursion(input.from))
            }
            _ => Some(id),
        }
    }

    /// The rows of the previous round of recursion `name`.
    pub(super) fn scan_round(&mut self, name: &str, scan: &TableScan) -> Result<Stream> {
        let round = self.query.rounds.iter().rev().find(|(of, _)| of == name);
        let mut stream = round.ok_or_else(|| Error::internal(format!("no recursion {name}")))?.1.clone();
        if let Some(columns) = &scan.projection {
            stream.columns = columns.iter().map(|column| stream.columns[*column]).collect();
        }
        for filter in &scan.filters {
            self.filter(&mut stream, filter, &scan.projected_schema)?;
        }
        Ok(stream)
    }

    /// The CollectionInput step for the rows of `stream`; adds it if there is none yet.
    pub(super) fn collection_input(
        &mut self,
        stream: &Stream,
        route: Route,
        what: &str,
        input_spec: Option<(CollectionInputStep, Micros)>,
    ) -> Result<StepId> {
        let (input_spec, behind) = match input_spec {
            Some(input_spec) => input_spec,
            None => (
                CollectionInputStep { ttl: self.required_ttl(stream, what)?, ..CollectionInputStep::default() },
                self.watermark_lag(stream.base),
            ),
        };
        let known = (stream.base, input_spec, behind, self.rules);
        if let Some(input_step) = self.shared.collection_inputs.get(&known) {
            return Ok(*input_step);
        }
        let input_spec = known.1.clone();
        let kept_for_ever = match input_spec.ttl {
            None => vec![stream.base],
            Some(_) if input_spec.presence == PresentEpochs::Before => self.parts_without_ttl(stream.base),
            Some(_) => Vec::new(),
        };
        for id in kept_for_ever {
            self.refuse_unbounded(id, what)?;
            self.warn_of_repeated_keys(id, what);
        }
        let emit = if input_spec.ttl.is_some() { Emit::Updating } else { stream.emit };
        let verb = if input_spec.presence == PresentEpochs::Last { "wait with" } else { "keep" };
        let name = format!("{verb} {}", self.steps[stream.base].name);
        let state_ttl = input_spec.ttl.filter(|_| input_spec.presence == PresentEpochs::Before);
        let input = Input { from: state_ttl.map_or(stream.base, |ttl| self.matched_within_ttl(stream, ttl)), route };
        let input_step =
            self.step(name, Action::CollectionInput(input_spec), vec![input], Arc::clone(&stream.rows), emit);
        self.steps[input_step].lateness = behind;
        self.shared.collection_inputs.insert(known, input_step);
        Ok(input_step)
    }

    /// Refuses to keep all rows of step `id` if they have no end, unless the settings allow it. `what` names the step that would.
    pub(super) fn refuse_unbounded(&self, id: StepId, what: &str) -> Result<()> {
        let windows = "give the query windows, as in JOIN … ON a.window_start = b.window_start AND a.window_end = b.window_end AND …";
        self.refuse_unbounded_with(id, what, "all rows", windows)
    }

    /// As [`Planner::refuse_unbounded`]. `kept` names the rows. The advice begins with `rewrite`, another form of the query.
    pub(super) fn refuse_unbounded_with(&self, id: StepId, what: &str, kept: &str, rewrite: &str) -> Result<()> {
        // the inputs of collections have been checked already
        let unbounded = upstream(&self.steps, id, stateless_inputs)
            .filter(|part| {
                stateless_inputs(&self.steps[*part]).is_empty()
                    && !self.steps.properties(*part).recovery.is_fully_recomputed
            })
            .find_map(|part| self.steps.properties(part).retention.grows_with);
        let Some(source) = unbounded.filter(|_| !self.env.settings.unbounded_state) else { return Ok(()) };
        let table = match &self.steps[source].action {
            _ if let Some(reason) = self.missing_ttl_in_union(id) => format!(": {reason}"),
            Action::Source(source) => format!(" of table '{}', which is unbounded", source.table),
            _ => String::new(),
        };
        let ttl = match &self.steps[source].action {
            Action::Source(source) => format!("; or {}", self.ttl_advice(source)),
            _ => String::new(),
        };
        Err(Error::invalid(format!("{what} has to keep {kept}{table}"))
            .help(format!("{rewrite}{ttl}; or allow it: SET 'unbounded_state' = 'true'")))
    }

    /// Says how to give the rows of `source` a time to live. Only for a view may that be one which retracts results.
    fn ttl_advice(&self, source: &SourceStep) -> String {
        let table = &source.table;
        let hint = format!("SELECT /*+ STATE_TTL('{table}' = '1 day') */ …, with the table's alias if it has one");
        // in Flink's dialect the hint goes by processing time
        let is_flink = self.env.dialect == Dialect::Flink;
        match (source.time.is_none(), self.state_ttl()) {
            (true, Some(_)) => format!("declare a WATERMARK for table '{table}', since 'state_ttl' goes by event time"),
            (false, Some(_)) => format!("keep only recent rows: {hint}"),
            _ if is_flink => format!("keep only recent rows: {hint}"),
            (true, None) if self.query.serves => {
                format!("declare a WATERMARK for table '{table}', and keep only its recent rows: {hint}")
            }
            (false, None) if self.query.serves => format!("keep only recent rows: {hint}"),
            (_, None) => "forget the state that has not changed for a day, in all queries: SET 'table.exec.state.ttl' = '1 day', \
                          which deletes no written row"
                .to_owned(),
        }
    }

    /// Sends the inputs of a UNION through collections, if one of them is part of a recursion: a recursion can read nothing else.
    pub(super) fn collect_union_inputs(&mut self, streams: &mut [Stream]) -> Result<()> {
        if !streams.iter().any(|stream| self.steps.properties(stream.base).recovery.is_in_recursion) {
            return Ok(());
        }
        for stream in streams {
            if !self.steps.properties(stream.base).recovery.is_fully_recomputed {
                let all = Route::Key((0..stream.rows.fields().len()).collect());
                stream.base = self.collection_input(stream, all, "a UNION in a recursion", None)?;
                stream.emit = self.steps[stream.base].emit;
                stream.exclusive = false;
            }
        }
        Ok(())
    }

    /// Adds a reduction: a step that computes its results from all rows of a key. `what` names it in the error about state without bound.
    pub(super) fn reduce(
        &mut self,
        stream: &Stream,
        reduce_spec: ReduceStep,
        name: String,
        what: &str,
        schema: &Arc<Schema>,
    ) -> Result<Stream> {
        let (input, action) = match self.top_step(stream, &reduce_spec)? {
            Some(top) => {
                let route = Route::by_key(top.keys.clone());
                (Input { from: stream.base, route }, Action::Top(Arc::new(top)))
            }
            None if self.forgets_after(stream).is_some() => {
                return Ok(self.forgetting_reduce(stream, reduce_spec, name, schema));
            }
            None => (self.collection_edge(stream, &reduce_spec.keys, what)?, Action::Reduce(Arc::new(reduce_spec))),
        };
        let base = self.step(name, action, vec![input], Arc::clone(schema), Emit::Updating);
        self.set_forgetting(base, stream);
        Ok(Stream::of_step(base, Arc::clone(schema), Emit::Updating))
    }

    /// `reduce_spec` as a step that keeps only the first rows of each key. None unless rows are never retracted: only then are the others
    /// not needed again.
    fn top_step(&self, stream: &Stream, reduce_spec: &ReduceStep) -> Result<Option<TopStep>> {
        let Some(top) = reduce_spec.as_top() else { return Ok(None) };
        let append_only = stream.emit != Emit::Updating
            && self.required_ttl(stream, "a ranking")?.is_none()
            && !self.steps.properties(stream.base).recovery.is_in_recursion;
        Ok(append_only.then_some(top))
    }

    /// An aggregate over a changelog.
    pub(super) fn updating_aggregate(&mut self, mut stream: Stream, aggregate: &Aggregate) -> Result<Stream> {
        let schema = aggregate.input.schema();
        for call in &aggregate.aggr_expr {
            if let Logical::AggregateFunction(AggregateFunction { func, .. }) = unaliased(call)
                && highwater_plan::expr::AggregateFunction::is_external(func)
            {
                let (name, changing) = (func.name(), self.changing(stream.base));
                return Err(Error::unsupported(format!(
                    "{name}() over {changing} is not supported: an aggregate in Python cannot retract rows"
                ))
                .help("declare a scalar function that takes an ARRAY, and call it as f(array_agg(x))"));
            }
        }
        if let Some(split) = self.over_distinct(&mut stream, aggregate)? {
            return Ok(split);
        }
        if let Some(split) = self.over_extremes(&mut stream, aggregate)? {
            return Ok(split);
        }
        let linear = aggregate.aggr_expr.iter().map(|call| Linear::of(call, schema));
        match linear.collect::<Result<Option<Vec<_>>>>()? {
            Some(linear) if !self.steps.properties(stream.base).recovery.is_in_recursion => {
                self.linear_aggregate(stream, aggregate, linear)
            }
            _ if self.needs_empty_result(&stream, aggregate) => self.with_empty_result(stream, aggregate),
            _ => self.group_aggregate(stream, aggregate),
        }
    }

    /// An aggregate over a changelog all of whose calls are sums over the weights of changes.
    fn linear_aggregate(&mut self, mut stream: Stream, aggregate: &Aggregate, linear: Vec<Linear>) -> Result<Stream> {
        let schema = aggregate.input.schema();
        let forgets = self.forgets_after(&stream).is_some()
            || !self.steps.properties(stream.base).retention.forgetting_joins.is_empty();
        if forgets {
            // such a step gets rows instead of partial results, and they are routed by the same columns
            stream.compact();
            stream.bind(schema)?;
            let keys = self.with_keys(&mut stream, &aggregate.group_expr.iter().collect::<Vec<_>>(), schema)?;
            stream.put_first(&keys);
        }
        let bound = stream.bind(schema)?;
        let rows = with_weight(&stream.rows);
        let weighted: Vec<(Option<TableReference>, FieldRef)> = bound
            .iter()
            .map(|(qualifier, field)| (qualifier.cloned(), Arc::clone(field)))
            .chain([(None, Arc::clone(&rows.fields()[stream.rows.fields().len()]))])
            .collect();
        let weighted = DFSchema::new_with_metadata(weighted, bound.metadata().clone()).map_err(from_datafusion)?;
        let mut keys = Vec::new();
        for (expr, (_, field)) in aggregate.group_expr.iter().zip(aggregate.schema.iter()) {
            let value = compile(&self.as_key(expr, schema), &bound, &stream.rows)?;
            let field = called(&value, field);
            keys.push((value, field));
        }
        let mut sums = Sums { exprs: vec![sum(weight())], labels: vec!["rows".into()] };
        let text = |expr: &Logical| compile(expr, &bound, &stream.rows).map(|expr| expr.to_string());
        let mut results = Vec::new();
        for (call, (_, field)) in linear.iter().zip(aggregate.schema.iter().skip(keys.len())) {
            results.push(sums.result(call, field, &text)?);
        }
        let calls = sums.exprs.iter().zip(&sums.labels);
        let calls = calls.map(|(expr, label)| Ok(compile_call(expr, &weighted)?.with_label(label)));
        let calls = calls.collect::<Result<Vec<_>>>()?;
        self.materialize(&mut stream)?;
        let output: Vec<OutputColumn> =
            (0..keys.len()).map(OutputColumn::Key).chain((0..calls.len()).map(OutputColumn::Call)).collect();
        let grouping = Grouping::Updating;
        let name = aggregate_name(aggregate, &keys, &grouping);
        // without keys there is always one result row, unless it can be forgotten
        let present = (forgets || !keys.is_empty()).then_some(0);
        let aggregation = Arc::new(Aggregation { input: rows, keys, calls: calls.into(), grouping, output, present });
        let raw: Fields = aggregation
            .keys
            .iter()
            .map(|(_, field)| Arc::clone(field))
            .chain(
                aggregation
                    .calls
                    .iter()
                    .map(|call| Arc::new(call.field().as_ref().clone().with_name(call.to_string()))),
            )
            .collect();
        let raw = Arc::new(Schema::new(raw));
        let base = self.aggregate_with_retention(&name, &aggregation, &stream, Arc::clone(&raw), Emit::Updating)?;
        let mut stream = Stream::of_step(base, Arc::clone(&raw), Emit::Updating);
        // the results are computed over columns with numbered names
        let numbered = raw.fields().iter().enumerate();
        let numbered: Vec<(Option<TableReference>, FieldRef)> =
            numbered.map(|(n, field)| (None, Arc::new(field.as_ref().clone().with_name(format!("c{n}"))))).collect();
        let numbered = DFSchema::new_with_metadata(numbered, Metadata::new()).map_err(from_datafusion)?;
        let mut builder = ProjectBuilder::default();
        let width = aggregation.keys.len();
        for key in 0..width {
            builder.copy(&stream, key, raw.field(key).name());
        }
        for (result, (_, field)) in results.iter().zip(aggregate.schema.iter().skip(width)) {
            let value = compile(&result(width), &numbered, &raw)?;
            builder.add(value, Arc::clone(field), Role::None);
        }
        builder.apply(&mut stream);
        stream.columns = (0..stream.rows.fields().len()).map(Place::Row).collect();
        Ok(stream)
    }

    /// An aggregate over a changelog that keeps all its rows.
    pub(super) fn group_aggregate(&mut self, mut stream: Stream, aggregate: &Aggregate) -> Result<Stream> {
        let schema = aggregate.input.schema();
        stream.compact();
        let values: Vec<&Logical> = aggregate.group_expr.iter().collect();
        let keys = self.with_keys(&mut stream, &values, schema)?;
        let bound = stream.bind(schema)?;
        // `bind` may have moved the columns
        let keys = if stream.rows.fields().len() > bound.fields().len() {
            self.with_keys(&mut stream, &values, schema)?
        } else {
            keys
        };
        let mut calls = Vec::new();
        let is_exact =
            !self.rules.has(Old::InexactAggregates) && !self.steps.properties(stream.base).recovery.is_in_recursion;
        for expr in &aggregate.aggr_expr {
            let call = compile_call(&self.ordered(expr, schema)?, &bound)?;
            calls.push(if is_exact { call.with_exact_result(&stream.rows) } else { call });
        }
        self.materialize(&mut stream)?;
        let key = |key: &usize| {
            let field = &stream.rows.fields()[*key];
            (highwater_plan::expr::Expr::column(field.name(), *key), Arc::clone(field))
        };
        let output: Vec<OutputColumn> =
            (0..keys.len()).map(OutputColumn::Key).chain((0..calls.len()).map(OutputColumn::Call)).collect();
        let grouping = Grouping::Updating;
        let key_fields: Vec<_> = keys.iter().map(key).collect();
        let name = aggregate_name(aggregate, &key_fields, &grouping);
        let fields = key_fields.iter().map(|(_, field)| Arc::clone(field)).chain(
            calls
                .iter()
                .zip(aggregate.schema.fields().iter().skip(keys.len()))
                .map(|(call, field)| Arc::new(field.as_ref().clone().with_name(call.to_string()))),
        );
        let rows = Arc::new(Schema::new(fields.collect::<Fields>()));
        let input = Arc::clone(&stream.rows);
        let spec = Aggregation { input, keys: key_fields, calls: calls.into(), grouping, output, present: None };
        let reduce_spec = ReduceStep { keys, reduction: Reduction::Aggregate(Arc::new(spec)) };
        self.reduce(&stream, reduce_spec, name, "this aggregate of rows that may be retracted", &rows)
    }

    /// Adds the partial and the final half of an aggregate over the rows of step `from`.
    pub(super) fn two_phase_aggregate(
        &mut self,
        name: &str,
        aggregation: &Arc<Aggregation>,
        from: StepId,
        rows: Arc<Schema>,
        emit: Emit,
    ) -> Result<StepId> {
        let partial = aggregation.partial_schema()?;
        let forward = Input { from, route: Route::Forward };
        let action = Action::PreAggregate(Arc::clone(aggregation));
        let first = self.step(format!("{name}, partial"), action, vec![forward], partial, Emit::Append);
        let keys = aggregation.partial_keys();
        let route = Route::by_key(keys);
        let input = Input { from: first, route };
        Ok(self.step(name.to_owned(), Action::Aggregate(Arc::clone(aggregation)), vec![input], rows, emit))
    }
}

fn weight() -> Logical {
    Logical::Column(Column::from_name(WEIGHT))
}

/// An aggregate call whose result follows from sums over the weights of changes.
pub(super) enum Linear {
    /// The number of rows for which the condition is true; of all rows if there is none.
    Count(Option<Logical>),
    /// The sum of `value` over the rows for which `over` is true. It is not NULL in them.
    Sum { value: Logical, over: Option<Logical> },
    /// The mean of `value` over such rows.
    Mean { value: Logical, over: Option<Logical> },
}

impl Linear {
    /// Reads `call` as one of these, if it is one.
    pub(super) fn of(call: &Logical, schema: &DFSchema) -> Result<Option<Linear>> {
        let Logical::AggregateFunction(AggregateFunction { func, params }) = unaliased(call) else { return Ok(None) };
        if params.distinct || !params.order_by.is_empty() || params.null_treatment.is_some() {
            return Ok(None);
        }
        let [value] = params.args.as_slice() else { return Ok(None) };
        let filter = params.filter.as_deref().cloned();
        // `avg` casts its argument to DOUBLE, which changes nothing about where it is NULL
        let value = match value {
            Logical::Cast(cast) if func.name() == "avg" && cast.expr.get_type(schema).is_ok_and(|t| t.is_integer()) => {
                &cast.expr
            }
            value => value,
        };
        let not_null = match value {
            Logical::Literal(literal, _) if !literal.is_null() => None,
            value if !value.nullable(schema).map_err(from_datafusion)? => None,
            value => Some(value.clone().is_not_null()),
        };
        let over = match (filter, not_null) {
            (Some(filter), Some(not_null)) => Some(filter.and(not_null)),
            (filter, not_null) => filter.or(not_null),
        };
        let whole = |value: &Logical| -> Result<Option<Logical>> {
            let data_type = value.get_type(schema).map_err(from_datafusion)?;
            Ok(match data_type {
                DataType::Int64 | DataType::Decimal128(..) => Some(value.clone()),
                DataType::UInt64 => Some(cast(value.clone(), DataType::Decimal128(20, 0))),
                other if other.is_integer() => Some(cast(value.clone(), DataType::Int64)),
                _ => None,
            })
        };
        Ok(match func.name() {
            "count" => Some(Linear::Count(over)),
            "sum" => whole(value)?.map(|value| Linear::Sum { value, over }),
            "avg" if value.get_type(schema).map_err(from_datafusion)?.is_integer() => {
                whole(value)?.map(|value| Linear::Mean { value, over })
            }
            _ => None,
        })
    }
}

/// The sums that the calls need, each once. The first one counts the rows.
struct Sums {
    exprs: Vec<Logical>,
    /// The readable name of each sum.
    labels: Vec<String>,
}

/// Prints an expression for people.
type Text<'a> = &'a dyn Fn(&Logical) -> Result<String>;

/// Makes the expression of a result, given the number of columns in front of the sums.
type ResultExpr = Box<dyn Fn(usize) -> Logical>;

impl Sums {
    fn place(&mut self, expr: Logical, label: String) -> usize {
        self.exprs.iter().position(|other| *other == expr).unwrap_or_else(|| {
            self.exprs.push(expr);
            self.labels.push(label);
            self.exprs.len() - 1
        })
    }

    fn count(&mut self, over: &Option<Logical>, text: Text) -> Result<usize> {
        Ok(match over {
            None => 0,
            Some(over) => {
                let counted = when(over.clone(), weight()).otherwise(lit(0_i64)).map_err(from_datafusion)?;
                self.place(sum(counted), format!("rows where {}", text(over)?))
            }
        })
    }

    fn sum(&mut self, value: &Logical, over: &Option<Logical>, text: Text) -> Result<usize> {
        let mut label = format!("sum({})", text(value)?);
        if let Some(over) = over {
            label.push_str(&format!(" where {}", text(over)?));
        }
        let negative = Logical::Negative(Box::new(value.clone()));
        let signed = when(weight().gt(lit(0_i64)), value.clone()).otherwise(negative).map_err(from_datafusion)?;
        let signed = match over {
            None => signed,
            Some(over) => when(over.clone(), signed).end().map_err(from_datafusion)?,
        };
        Ok(self.place(sum(signed), label))
    }

    fn result(&mut self, call: &Linear, field: &FieldRef, text: Text) -> Result<ResultExpr> {
        let column = |first: usize, place: usize| Logical::Column(Column::from_name(format!("c{}", first + place)));
        let data_type = field.data_type().clone();
        Ok(match call {
            Linear::Count(over) => {
                let count = self.count(over, text)?;
                Box::new(move |first| column(first, count))
            }
            Linear::Sum { value, over } => {
                let (count, sum) = (self.count(over, text)?, self.sum(value, over, text)?);
                Box::new(move |first| some_of(column(first, count), cast(column(first, sum), data_type.clone())))
            }
            Linear::Mean { value, over } => {
                let (count, sum) = (self.count(over, text)?, self.sum(value, over, text)?);
                Box::new(move |first| {
                    if data_type.is_integer() {
                        // Flink's mean of integers is truncated
                        let rows = some_of(column(first, count), column(first, count));
                        return cast(column(first, sum) / rows, data_type.clone());
                    }
                    let double = |place| cast(column(first, place), DataType::Float64);
                    some_of(column(first, count), double(sum) / double(count))
                })
            }
        })
    }
}

/// `value`, or NULL where `count` is 0.
fn some_of(count: Logical, value: Logical) -> Logical {
    when(count.gt(lit(0_i64)), value).end().expect("a CASE with a condition is whole")
}

/// True for a query that has at most one row: an aggregate without keys, or the first row of others.
pub(super) fn one_row(plan: &datafusion_expr::LogicalPlan) -> bool {
    use datafusion_expr::LogicalPlan as P;
    match plan {
        P::Limit(limit) => matches!(limit.get_fetch_type(), Ok(FetchType::Literal(Some(0 | 1)))),
        P::EmptyRelation(_) => true,
        P::Aggregate(aggregate) => aggregate.group_expr.is_empty(),
        P::Projection(_) | P::SubqueryAlias(_) | P::Filter(_) => plan.inputs().into_iter().all(one_row),
        _ => false,
    }
}
