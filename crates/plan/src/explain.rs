//! EXPLAIN: a plan as a tree from each sink down to its sources, as JSON, and as a Mermaid diagram.

use crate::expr::AggregateCall;
use crate::{
    Action, Aggregation, AsOf, ChangeMode, CollectionInputStep, Emit, Expiry, FirstPhase, Grouping, Input,
    JoinAlgorithm, JoinScope, JoinStep, KeptRows, Lateness, LookupStep, NetChangesStep, OverTimeStep, Past, Plan,
    Position, PresentEpochs, Ranking, ReduceStep, Reduction, RetractionMatching, Route, SinkStep, SortColumn, Stage,
    Step, StepId, Tick, TimeBounds, Transform, Ttl, describe_sessions, describe_windows,
};
use arrow::datatypes::Schema;
use highwater_connector::{Asking, Delivery, Gives};
use highwater_core::batch::{format_bytes, type_name};
use highwater_core::terminal::visible;
use highwater_core::time::Micros;
use serde_json::{Value, json};
use std::fmt::Write;
use std::time::Duration;

impl Plan {
    /// The plan as a tree, drawn from the sinks and then the served views down. A step that several others read is drawn once. Notes are at the end.
    pub fn explain_text(&self) -> String {
        let mut shown = self.with_parentheses();
        shown.notes.extend(self.notes_on_fused_joins());
        for (id, step) in self.steps.iter().enumerate() {
            if self.grouping_sets(id).is_some() {
                shown.notes.push(format!("step \"{}\" computes its grouping sets from the finest one", step.name));
            }
            if let Some(calls) = self.incremental_calls_text(id) {
                shown.notes.push(format!("step \"{}\" updates {calls} incrementally", step.name));
            }
            if self.is_many_to_many(id) {
                let reason = "its key is not known to be unique on either side";
                shown.notes.push(format!("step \"{}\" is a many-to-many join: {reason}", step.name));
            }
            if self.emits_at_checkpoints(id) {
                shown.notes.push(format!("step \"{}\" emits its changes once for each checkpoint", step.name));
            }
            if let Some(phase) = self.first_phase_text(id) {
                shown.notes.push(format!("step \"{}\" {phase}", step.name));
            }
            if self.is_serial(id) {
                shown.notes.push(format!("step \"{}\" has no key, so one worker processes all its rows", step.name));
            }
        }
        shown.draw_tree()
    }

    /// The work that all workers do in the first phase of step `id`, if it has one.
    fn first_phase_text(&self, id: StepId) -> Option<String> {
        let step = &self.steps[id];
        let has_key = self.runs_on(id) != RunsOn::OneWorker;
        let condition = if has_key { " while it has few keys" } else { "" };
        Some(match self.first_phase(id)? {
            FirstPhase::Leaders(_) => format!("has two phases{condition}: each worker first ranks a share of the rows"),
            // The note on its ranking stands for both.
            FirstPhase::Consolidation => return None,
            FirstPhase::DistinctValues => {
                format!("has two phases{condition}: each worker first counts a share of the distinct values")
            }
            FirstPhase::Broadcast if step.has_broadcast_hint => "broadcasts its versions to all workers".into(),
            FirstPhase::Broadcast => "broadcasts its versions to all workers while there are few".into(),
        })
    }

    /// True if the rows of all workers meet in step `id`, and nothing before it has reduced them to a few for each worker.
    fn is_serial(&self, id: StepId) -> bool {
        let step = &self.steps[id];
        let gathers = |input: &Input| {
            let from = &self.steps[input.from];
            let is_kept = input.route == Route::Forward && matches!(from.action, Action::CollectionInput(_));
            let input = if is_kept { &from.inputs[0] } else { input };
            input.route == Route::Single && self.runs_on(input.from) != RunsOn::OneWorker
        };
        let works_on_rows = match &step.action {
            Action::Aggregate(spec) => !spec.calls.iter().all(AggregateCall::has_small_state),
            Action::CollectionInput(_) | Action::EmitAtEnd | Action::Sort(_) => false,
            action => step.has_state() || action.over_collections(),
        };
        works_on_rows && step.inputs.iter().any(gathers) && self.first_phase(id).is_none()
    }

    /// The calls of reduction `id` for which a change does not read its whole group, if there are any.
    fn incremental_calls_text(&self, id: StepId) -> Option<String> {
        let Action::Reduce(reduce) = &self.steps[id].action else { return None };
        let Reduction::Aggregate(spec) = &reduce.reduction else { return None };
        let calls = spec.calls.iter().zip(self.incremental_calls(id)?).filter(|(_, form)| !form.reads_all_values());
        let calls: Vec<String> = calls.map(|(call, _)| call.to_string()).collect();
        (!calls.is_empty()).then(|| calls.join(", "))
    }

    /// True for a regular join, or one with a bounded table, in which a row of either side may have several partners.
    fn is_many_to_many(&self, id: StepId) -> bool {
        let step = &self.steps[id];
        let Action::Join(join) = &step.action else { return false };
        let has_key =
            |side: usize| self.steps.properties(step.inputs[side].from).keys.is_presumed(&join.sides[side].keys);
        matches!(join.scope, JoinScope::Always | JoinScope::Remembered | JoinScope::WithTable { .. })
            && join.kind.gives_pairs()
            && !(0..2).any(has_key)
    }

    /// A copy whose expressions print all the parentheses that they need.
    fn with_parentheses(&self) -> Plan {
        let mut shown = self.clone();
        for expr in shown.steps.iter_mut().flat_map(|step| step.action.expressions_mut()) {
            if let Some(enclosed) = expr.with_parentheses() {
                *expr = enclosed;
            }
        }
        shown
    }

    fn draw_tree(&self) -> String {
        let tick = match self.settings.tick {
            Tick::Every(every) => humantime::format_duration(every).to_string(),
            Tick::Rows(rows) => format!("{rows} rows"),
        };
        let limits = [("memory limit", self.settings.memory_limit), ("state memory", self.settings.state_memory)];
        let limits: String =
            limits.iter().filter_map(|(name, bytes)| Some(format!(", {name} {}", format_bytes((*bytes)?)))).collect();
        let mut text = format!("pipeline {}, tick {tick}{limits}\n", self.settings.name);
        let mut drawn = vec![false; self.steps.len()];
        for id in self.sinks().map(|(id, _)| id).chain(self.views().map(|(id, _)| id)) {
            text.push('\n');
            self.draw(id, None, "", "", &mut drawn, &mut text);
        }
        for (number, note) in self.notes.iter().enumerate() {
            writeln!(text, "{}note: {}", if number == 0 { "\n" } else { "" }, visible(note)).expect(INFALLIBLE);
        }
        text
    }

    /// Draws step `id`: its first line after `first`, the others and its inputs after `rest`.
    fn draw(&self, id: StepId, route: Option<&Input>, first: &str, rest: &str, drawn: &mut [bool], text: &mut String) {
        let step = &self.steps[id];
        let by = route.map(|input| format!("{}: ", visible(&self.route_text(input)))).unwrap_or_default();
        let seen = std::mem::replace(&mut drawn[id], true);
        writeln!(text, "{first}{by}{}{}", visible(&step.name), if seen { " (see above)" } else { "" })
            .expect(INFALLIBLE);
        if seen {
            return;
        }
        let indent = if step.inputs.is_empty() { "   " } else { "│  " };
        for line in self.details(id) {
            writeln!(text, "{rest}{indent}  {}", visible(&line)).expect(INFALLIBLE);
        }
        for (position, input) in step.inputs.iter().enumerate() {
            let last = position + 1 == step.inputs.len();
            let (branch, below) = if last { ("└─ ", "   ") } else { ("├─ ", "│  ") };
            self.draw(input.from, Some(input), &format!("{rest}{branch}"), &format!("{rest}{below}"), drawn, text);
        }
    }

    /// The workers on which a step has rows.
    fn runs_on(&self, id: StepId) -> RunsOn {
        // in the order of the steps, because views that share views make exponentially many paths
        let mut known = Vec::with_capacity(id + 1);
        for step in &self.steps[..=id] {
            known.push(Self::step_runs_on(step, &known));
        }
        known[id]
    }

    /// As [`Self::runs_on`], given the answers for the steps `before`.
    fn step_runs_on(step: &Step, before: &[RunsOn]) -> RunsOn {
        let on = |input: &Input| match input.route {
            Route::Single => RunsOn::OneWorker,
            Route::Key(_) => RunsOn::AllByKey,
            Route::Forward => before[input.from],
        };
        match &step.action {
            Action::Source(_) => RunsOn::AllBySplit,
            Action::View(_) => RunsOn::FirstProcess,
            // Forward edges of a union may come from anywhere.
            Action::Union if step.inputs.iter().any(|input| on(input) != RunsOn::OneWorker) => RunsOn::All,
            _ => match step.inputs.first().map(on) {
                Some(RunsOn::AllByKey) if step.inputs[0].route == Route::Forward => RunsOn::All,
                Some(RunsOn::AllBySplit) | None => RunsOn::All,
                Some(on) => on,
            },
        }
    }

    /// Columns by which the step's input is partitioned.
    fn key_names(&self, id: StepId) -> Vec<&str> {
        let key = self.steps[id].inputs.first().map(|input| (&input.route, &self.steps[input.from].schema));
        match key {
            Some((Route::Key(keys), schema)) => keys.iter().map(|key| schema.field(*key).name().as_str()).collect(),
            _ => Vec::new(),
        }
    }

    /// The lines below a step's name.
    fn details(&self, id: StepId) -> Vec<String> {
        let step = &self.steps[id];
        let mut lines = self.operator_lines(id);
        if let Action::Sink(sink) = &step.action {
            let (promise, why) = self.delivery(sink);
            lines.push(format!("delivery {promise}: {why}"));
        }
        lines.push(format!("columns {}", columns_text(&step.schema)));
        let mut about = vec![format!("emits {}", emit_text(step.emit))];
        if let Some(watermark) = self.watermark_text(id) {
            about.push(watermark);
        }
        about.push(format!("state {}", self.state_text(id)));
        if let on @ (RunsOn::OneWorker | RunsOn::FirstProcess) = self.runs_on(id) {
            about.push(format!("on {}", on.text()));
        }
        lines.push(about.join(", "));
        lines
    }

    /// Description of a step's operator, with one line for each stage.
    fn operator_lines(&self, id: StepId) -> Vec<String> {
        let step = &self.steps[id];
        match &step.action {
            Action::Source(source) => {
                let bounded = if source.source.bounded() { ", bounded" } else { "" };
                let gives = match source.source.gives() {
                    Gives::Rows => "",
                    Gives::Changes => ", changes",
                    Gives::Upserts => ", newest rows",
                };
                let mut lines = vec![format!("connector {}{bounded}{gives}", source.connector)];
                lines.extend(
                    source.positions.then(|| "gives each row its position, for a step that goes by arrival".into()),
                );
                lines.extend(source.source.guarantee(self.settings.checkpoint_store.is_some()));
                let computed =
                    source.columns.iter().zip(step.schema.fields()).filter(|(value, _)| value.as_column().is_none());
                lines.extend(computed.map(|(value, field)| format!("computes {} = {value}", field.name())));
                lines
            }
            Action::Transform(stages) => {
                let inputs = step
                    .inputs
                    .iter()
                    .map(|input| &self.steps[input.from].schema)
                    .chain(stages.iter().map(|stage| &stage.schema));
                inputs.zip(stages).map(|(before, stage)| stage_text(before, stage)).collect()
            }
            Action::PreAggregate(aggregation) => aggregation_text(aggregation),
            Action::LateRows { lateness, .. } => lateness_text(lateness, &self.steps[step.inputs[0].from].schema),
            Action::Aggregate(_) | Action::Union | Action::Custom(_) | Action::DeadLetters => Vec::new(),
            Action::KeptResults(spec) if spec.keeps_versions() => {
                vec!["rows with the same join key and time get the same version".into()]
            }
            Action::KeptResults(spec) => vec![format!("calls {}, once for equal arguments", spec.call)],
            Action::Keyed(spec) => {
                let input = &self.steps[step.inputs[0].from].schema;
                vec![format!(
                    "calls {}({}) by {}",
                    spec.function.name,
                    names(input, &spec.arguments),
                    input.field(spec.keys).name()
                )]
            }
            Action::Match(spec) => vec![spec.to_string()],
            Action::AssignSessions(sessions) => {
                vec![format!("rows {} by {}", describe_sessions(sessions.gap), step.schema.field(sessions.time).name())]
            }
            Action::Rank(ranking) => ranking_text(ranking, &step.schema),
            Action::Top(top) | Action::TopWithinTtl(top, _) => {
                first_text(&top.keys, &top.order, top.skip, Some(top.limit), &step.schema)
            }
            Action::Earliest(earliest) => {
                first_text(&earliest.keys, &earliest.order, 0, Some(earliest.limit), &step.schema)
            }
            Action::OverTime(over) => over_time_text(over, &step.schema),
            Action::Sort(order) => vec![format!("order by {}", sorts_text(order, &step.schema))],
            Action::CurrentWatermark => vec!["adds the watermark of the previous epoch as a column".into()],
            Action::ProcessingTime => vec!["adds the processing time of the epoch as a column".into()],
            Action::TemporalFilter(spec) if spec.marks => vec![format!("mark rows while {}", spec.condition)],
            Action::TemporalFilter(spec) => vec![format!("while {}", spec.condition)],
            Action::CollectionInput(input_spec) => retention_text(input_spec, &step.schema),
            Action::EmitAtEnd | Action::Consolidate => Vec::new(),
            Action::DropClosed(_) => vec!["changes of open windows; the results of closed ones stay".into()],
            Action::EmitOnClose(_) => vec!["rows that are there when their window closes".into()],
            Action::OfTouchedKeys => vec!["changes of keys that had input in the epoch, not of forgotten ones".into()],
            Action::MatchRetractions(RetractionMatching::Deferred) => {
                vec!["left to the steps that keep the rows".into()]
            }
            Action::MatchRetractions(_) => vec!["a retraction takes the oldest row with its values".into()],
            Action::Round => vec!["the rows of the round before".into()],
            Action::Recurse { distinct: true, .. } => {
                vec!["each row once, round by round until there are no new ones".into()]
            }
            Action::Recurse { .. } => vec!["round by round until there are no new rows".into()],
            Action::OverWithinTtl(spec) => reduce_text(&spec.reduce, &step.schema),
            Action::Reduce(reduce_spec) => reduce_text(reduce_spec, &self.steps[step.inputs[0].from].schema),
            Action::Upsert { key, every, .. } => {
                let rows = if *every { "every new row" } else { "newest row" };
                let kept =
                    if crate::copies::keeps_only_keys(self, id) { ", of which only the key is kept" } else { "" };
                vec![format!("{rows} of each {}{kept}", names(&step.schema, key))]
            }
            Action::NetChanges(NetChangesStep { key, mode }) => {
                let key = names(&step.schema, key);
                vec![match mode {
                    ChangeMode::Changes => format!("changes of an epoch by {key}, without those that cancel out"),
                    ChangeMode::Newest => format!("what an epoch leaves of each {key}: its row, or that it has none"),
                }]
            }
            Action::Join(join) => {
                let schemas: Vec<&Schema> =
                    step.inputs.iter().map(|input| self.steps[input.from].schema.as_ref()).collect();
                join_text(join, &schemas, self.join_algorithm(step))
            }
            Action::Lookup(lookup) => lookup_text(lookup, &self.steps[step.inputs[0].from].schema),
            Action::Sink(sink) => vec![format!("connector {}", sink.connector)],
            Action::View(_) => vec!["served: SELECT and SUBSCRIBE see the rows of one epoch".into()],
        }
    }

    /// Delivery guarantee of a sink over restarts, and the reason for it.
    fn delivery(&self, sink: &SinkStep) -> (&'static str, &'static str) {
        match (sink.delivery, sink.sink.staging()) {
            (Delivery::ExactlyOnce, Some(staging)) if staging.repeats() && staging.shared_commits().is_some() => {
                ("at least once", "the table's option delivery says so")
            }
            (Delivery::ExactlyOnce, Some(staging)) if staging.repeats() => ("idempotent", staging.how()),
            (Delivery::ExactlyOnce, Some(staging)) => ("exactly once", staging.how()),
            // unreachable: the planner requires staging for exactly once
            (Delivery::ExactlyOnce, None) => ("exactly once", "the connector does not say how"),
            (Delivery::AtLeastOnce, None) => ("at least once", "the connector writes rows as they come"),
            (Delivery::AtLeastOnce, Some(_)) if self.settings.checkpoint_store.is_none() => {
                ("at least once", "the pipeline has no checkpoint_store")
            }
            (Delivery::AtLeastOnce, Some(_)) => ("at least once", "the table's option delivery says so"),
        }
    }

    /// The watermark that a step follows.
    fn watermark_text(&self, id: StepId) -> Option<String> {
        let tables = self.watermark_tables(id);
        match &self.steps[id].action {
            Action::Source(source) => {
                let time = source.time.as_ref()?;
                Some(format!("watermark of {} is {}", self.steps[id].schema.field(time.column).name(), time.watermark))
            }
            _ if tables.is_empty() => None,
            _ => {
                let lateness = Duration::from_micros(self.steps[id].lateness.unsigned_abs());
                let behind = format!(" and {} behind", humantime::format_duration(lateness));
                let behind = if lateness.is_zero() { "" } else { &behind };
                let zone = self.steps[id].zone.map(|zone| format!(" in the local time of {}", zone.0));
                Some(format!("watermark of {}{behind}{}", tables.join(", "), zone.unwrap_or_default()))
            }
        }
    }

    /// The tables with event time that a step depends on.
    fn watermark_tables(&self, id: StepId) -> Vec<String> {
        let tables = self.sources_of(id).into_iter().filter_map(|source| match &self.steps[source].action {
            Action::Source(source) if source.time.is_some() => Some(source.table.clone()),
            _ => None,
        });
        tables.collect()
    }

    /// Bound on the state of windows. If no table has event time, the rows are those of the definition itself.
    fn window_bound(&self, id: StepId) -> String {
        match self.watermark_tables(id).as_slice() {
            [] => "by windows until the input ends".into(),
            tables => format!("by watermark of {}", tables.join(", ")),
        }
    }

    /// Bound on a step's state.
    fn state_text(&self, id: StepId) -> String {
        let span = |micros: Micros| humantime::format_duration(Duration::from_micros(micros.unsigned_abs()));
        let forgotten = |ttl: Option<Micros>| match ttl {
            Some(ttl) => format!("forgotten after {} of processing time", span(ttl)),
            None => "never forgotten".to_owned(),
        };
        let state = self.state_without_expiry(id);
        match self.steps[id].expiry {
            None => state,
            Some(Expiry::Rows(keep)) if matches!(self.steps[id].action, Action::Aggregate(_)) => {
                format!("{state} and panes of {}, for a time to live of {}", span(Expiry::panes(keep).size), span(keep))
            }
            Some(Expiry::Rows(keep)) => format!("{state}, within a time to live of {}", span(keep)),
            Some(Expiry::Forget([first, second])) if first != second => {
                format!("{state}, of the first {}, of the second {}", forgotten(first), forgotten(second))
            }
            Some(Expiry::Forget([ttl, _])) => format!("{state}, {}", forgotten(ttl)),
        }
    }

    /// Bound on a step's state, apart from its [`Expiry`].
    fn state_without_expiry(&self, id: StepId) -> String {
        match &self.steps[id].action {
            Action::Aggregate(aggregation) => match aggregation.grouping {
                Grouping::Windowed { .. } | Grouping::Attached { .. } | Grouping::Session { .. } => {
                    self.window_bound(id)
                }
                Grouping::Final => "by keys until the input ends".into(),
                Grouping::Updating => "by keys".into(),
            },
            Action::TemporalFilter(spec) if spec.condition.expires_all_rows() => {
                "rows until their time has passed".into()
            }
            Action::TemporalFilter(spec) if spec.keeps_results => "rows that pass or will pass".into(),
            Action::TemporalFilter(_) => "rows that have yet to enter or to leave".into(),
            Action::Custom(_) => "its own".into(),
            Action::KeptResults(spec) if spec.keeps_versions() => {
                "by join keys and times of rows that are not retracted".into()
            }
            Action::KeptResults(_) => "by arguments of rows that are not retracted".into(),
            Action::Keyed(_) => format!("by keys with state or timers, and rows {}", self.window_bound(id)),
            Action::CollectionInput(input_spec) => self.kept_text(id, input_spec),
            Action::Reduce(_) => self.index_text(id),
            Action::Recurse { .. } => "indexes of its input and of all rows that it finds".into(),
            Action::EmitAtEnd => "by rows of its input until the input ends".into(),
            Action::View(_) => self.held_text(id),
            Action::EmitOnClose(_) | Action::AssignSessions(_) => self.window_bound(id),
            Action::Upsert { .. } => "by keys".into(),
            Action::MatchRetractions(_) if self.steps[id].has_state() => "rows that are not retracted".into(),
            Action::Top(top) => match (top.keys.is_empty(), top.kept()) {
                (true, 1) => "1 row".into(),
                (true, kept) => format!("{kept} rows"),
                (false, 1) => "by keys, 1 row of each".into(),
                (false, kept) => format!("by keys, {kept} rows of each"),
            },
            Action::OverWithinTtl(_) => "all rows that the results of a new one may depend on".into(),
            Action::TopWithinTtl(..) => "all rows that may compete with a new one".into(),
            Action::Earliest(earliest) if earliest.time.is_some() => format!("by keys, and {}", self.window_bound(id)),
            Action::Earliest(earliest) if earliest.keys.is_empty() => "a count of rows".into(),
            Action::Earliest(_) => "by keys, a count of rows for each".into(),
            Action::OverTime(over) => self.frames_text(id, over),
            Action::Join(join) => match join.scope {
                JoinScope::InWindows(_) => format!("by watermark of {}", self.watermark_tables(id).join(", ")),
                JoinScope::AsOf(_) => {
                    let tables = self.watermark_tables(id).join(", ");
                    match (self.version_history(&self.steps[id]), join.sides[1].keys.is_empty()) {
                        (0, true) => format!("by watermark of {tables}, and the newest row before it"),
                        (0, false) => format!("by watermark of {tables}, and of each key the newest row before it"),
                        _ => format!("by watermark of {tables}, and all versions before it"),
                    }
                }
                JoinScope::Interval(bounds) => {
                    let keep = |side: usize| {
                        let micros = bounds.retention(side, join.kind).keep - 1;
                        humantime::format_duration(Duration::from_micros(micros.unsigned_abs()))
                    };
                    let tables = self.watermark_tables(id).join(", ");
                    format!("by watermark of {tables}, and {} of the first input, {} of the second", keep(0), keep(1))
                }
                JoinScope::Always => self.index_text(id),
                JoinScope::Remembered => "by rows of its inputs".into(),
                JoinScope::WithTable { table } => {
                    let tables = self.sources_of(self.steps[id].inputs[table].from).into_iter();
                    let tables = tables.filter_map(|source| match &self.steps[source].action {
                        Action::Source(source) => Some(source.table.as_str()),
                        _ => None,
                    });
                    let tables = tables.collect::<Vec<_>>().join(", ");
                    format!("by rows of {tables}, and those that wait for its end")
                }
            },
            Action::Match(spec) => match spec.within {
                Some(within) => {
                    let is_below = within % 1000 == 999;
                    let within = Duration::from_micros(within.unsigned_abs() + u64::from(is_below));
                    let below = if is_below { "less than " } else { "" };
                    format!("rows of open matches, for {below}{}", humantime::format_duration(within))
                }
                None => "rows of open matches".into(),
            },
            Action::Rank(ranking) => {
                let by = self.window_bound(id);
                match ranking.limit {
                    Some(1) => format!("{by}, 1 row of a key in a window"),
                    Some(limit) => format!("{by}, {limit} rows of a key in a window"),
                    None => by,
                }
            }
            _ => "none".into(),
        }
    }

    /// Bound on the rows that window functions over event time keep: those that wait for the watermark, and those in frames.
    fn frames_text(&self, id: StepId, over: &OverTimeStep) -> String {
        let waiting = self.window_bound(id);
        let span = |micros: Micros| humantime::format_duration(Duration::from_micros(micros.unsigned_abs()));
        let past = match over.past {
            Past::Rows(0) => return waiting,
            Past::Rows(1) => "the last row".to_owned(),
            Past::Rows(rows) => format!("the last {rows} rows"),
            // the planner adds a microsecond to the frame's interval
            Past::Time(micros) => format!("the rows of the last {}", span(micros - 1)),
            Past::Ttl(micros) => format!("the rows within a time to live of {}", span(micros)),
            Past::All
                if let kept = over.kept_rows(self.steps[id].row_ttl().is_some())
                    && kept != KeptRows::ALL =>
            {
                let rows = (kept.rows > 0).then(|| format!(", {} rows", kept.rows));
                let time = kept.span.map(|micros| format!(", the rows of the last {}", span(micros)));
                format!("running totals{}{}", rows.unwrap_or_default(), time.unwrap_or_default())
            }
            Past::All if self.steps[id].expiry.is_some() => "all past rows".to_owned(),
            Past::All if self.steps.properties(id).retention.grows_with.is_some() => {
                return "unbounded: all rows of its input".into();
            }
            Past::All => return "by rows of its input".into(),
        };
        let of_keys = if over.keys.is_empty() { "" } else { " of each key" };
        format!("{waiting}, and{of_keys} {past}")
    }

    /// Bound on the rows that are retained for collections.
    fn kept_text(&self, id: StepId, input_spec: &CollectionInputStep) -> String {
        match input_spec.ttl {
            _ if input_spec.presence == PresentEpochs::WhileOpen => self.window_bound(id),
            None if input_spec.presence == PresentEpochs::Own => "rows of one epoch".into(),
            Some(ttl) => {
                let keep = Duration::from_micros(ttl.keep.unsigned_abs());
                let tables = self.watermark_tables(id).join(", ");
                format!("rows of the last {} by watermark of {tables}", humantime::format_duration(keep))
            }
            None if self.steps.properties(id).retention.grows_with.is_some() && !self.steps[id].forgets() => {
                "unbounded: all rows of its input".into()
            }
            None => "by rows of its input".into(),
        }
    }

    /// Bound on the rows of a served view.
    fn held_text(&self, id: StepId) -> String {
        let from = self.steps[id].inputs[0].from;
        let bound = match &self.steps[from].action {
            Action::CollectionInput(CollectionInputStep { ttl: Some(ttl), .. }) => {
                let keep = Duration::from_micros(ttl.keep.unsigned_abs());
                format!("the rows of the last {} by event time", humantime::format_duration(keep))
            }
            _ if self.steps[from].forgets() => "the rows of its query that are not forgotten".into(),
            _ if self.steps.properties(from).retention.grows_with.is_some() && !self.expires_upstream(from) => {
                "unbounded: all rows of its query".into()
            }
            _ => "the rows of its query".into(),
        };
        format!("{bound}, in memory or on disk")
    }

    /// True if the rows of step `id` are computed from single rows with a time to live.
    fn expires_upstream(&self, id: StepId) -> bool {
        match &self.steps[id].action {
            Action::Transform(_) => self.expires_upstream(self.steps[id].inputs[0].from),
            action => matches!(action, Action::CollectionInput(CollectionInputStep { ttl: Some(_), .. })),
        }
    }

    /// The indexes of a step over collections. They hold no more than the rows that enter the collections.
    fn index_text(&self, id: StepId) -> String {
        let key = |input: &Input| match &input.route {
            Route::Single => "without a key".to_owned(),
            Route::Key(keys) => format!("by {}", self.names(input.from, keys)),
            // the step that retains the rows has them partitioned by key already
            Route::Forward => match self.steps[input.from].inputs.first() {
                Some(Input { from, route: Route::Key(keys) }) => format!("by {}", self.names(*from, keys)),
                _ => "without a key".to_owned(),
            },
        };
        let inputs: Vec<String> = self.steps[id].inputs.iter().map(key).collect();
        format!("indexes of its input {}", inputs.join(" and "))
    }

    fn names(&self, id: StepId, columns: &[usize]) -> String {
        let names: Vec<&str> = columns.iter().map(|key| self.steps[id].schema.field(*key).name().as_str()).collect();
        names.join(", ")
    }

    fn route_text(&self, input: &Input) -> String {
        match &input.route {
            Route::Forward => "forward".into(),
            Route::Single => "single".into(),
            Route::Key(keys) => {
                let schema = &self.steps[input.from].schema;
                let names: Vec<&str> = keys.iter().map(|key| schema.field(*key).name().as_str()).collect();
                format!("by key {}", names.join(", "))
            }
        }
    }

    /// The plan as JSON: the pipeline's name, its fingerprint, and its steps with their inputs, columns and bounds.
    pub fn explain_json(&self) -> Value {
        let shown = self.with_parentheses();
        let steps: Vec<Value> = shown.steps.iter().enumerate().map(|(id, step)| shown.step_json(id, step)).collect();
        let fingerprint = self.stored_fingerprint();
        let mut description = json!({ "pipeline": self.settings.name, "fingerprint": fingerprint, "steps": steps });
        if !self.notes.is_empty() {
            description["notes"] = json!(self.notes);
        }
        description
    }

    fn step_json(&self, id: StepId, step: &Step) -> Value {
        let inputs = step.inputs.iter().map(|input| match &input.route {
            Route::Forward => json!({ "from": input.from, "route": "forward" }),
            Route::Single => json!({ "from": input.from, "route": "single" }),
            Route::Key(keys) => {
                let schema = &self.steps[input.from].schema;
                let names: Vec<&String> = keys.iter().map(|key| schema.field(*key).name()).collect();
                json!({ "from": input.from, "route": "key", "key": names })
            }
        });
        let columns = step.schema.fields().iter().map(|field| {
            json!({ "name": field.name(), "type": type_name(field.data_type()), "nullable": field.is_nullable() })
        });
        let mut description = json!({
            "id": id,
            "name": step.name,
            "kind": kind(&step.action),
            "does": self.operator_lines(id),
            "inputs": inputs.collect::<Vec<_>>(),
            "columns": columns.collect::<Vec<_>>(),
            "key": self.key_names(id),
            "parallelism": self.runs_on(id).text(),
            "emit": emit_text(step.emit),
            "watermark": self.watermark_tables(id),
            "state": self.state_text(id),
        });
        if let Action::Sink(sink) = &step.action {
            let (promise, why) = self.delivery(sink);
            description["delivery"] = json!({ "promise": promise, "why": why });
        }
        if self.is_many_to_many(id) {
            description["many_to_many"] = json!(true);
        }
        if let Some(phase) = self.first_phase_text(id) {
            description["phases"] = json!(phase);
        }
        if let Some(join) = self.fused_into(id) {
            description["fused_into"] = json!(join);
        }
        description
    }

    /// The plan as a Mermaid flowchart, rows flowing down.
    pub fn explain_mermaid(&self) -> String {
        let escape =
            |text: &str| text.replace('&', "&amp;").replace('"', "&quot;").replace('<', "&lt;").replace('>', "&gt;");
        let mut text = String::from("flowchart TD\n");
        for (id, step) in self.steps.iter().enumerate() {
            let (open, close) = match step.action {
                Action::Source(_) => ("([", "])"),
                Action::Sink(_) | Action::View(_) => ("[[", "]]"),
                _ => ("[", "]"),
            };
            // short lines, because long ones are broken anywhere
            let mut lines = vec![format!("<b>{}</b>", escape(&step.name))];
            if !matches!(step.action, Action::Transform(_) | Action::Union) {
                lines.extend([emit_text(step.emit), self.runs_on(id).text()].map(escape));
                lines.extend(
                    Some(self.state_text(id))
                        .filter(|state| state != "none")
                        .map(|state| escape(&format!("state {state}"))),
                );
            }
            if let Action::Sink(sink) = &step.action {
                let (promise, why) = self.delivery(sink);
                lines.extend([format!("{promise}:"), why.to_owned()].iter().map(|line| escape(line)));
            }
            let label = lines.join("<br/>");
            writeln!(text, "    s{id}{open}\"{label}\"{close}").expect(INFALLIBLE);
        }
        for (id, step) in self.steps.iter().enumerate() {
            for input in &step.inputs {
                let label = match input.route {
                    Route::Forward => String::new(),
                    _ => format!("|\"{}\"|", escape(&self.route_text(input))),
                };
                writeln!(text, "    s{} -->{label} s{id}", input.from).expect(INFALLIBLE);
            }
        }
        text
    }
}

/// The workers on which a step has rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RunsOn {
    /// All rows are on worker 0.
    OneWorker,
    /// Every worker of process 0 has a shard.
    FirstProcess,
    /// Every worker has rows.
    All,
    /// Every worker reads its splits.
    AllBySplit,
    /// Every worker has its keys.
    AllByKey,
}

impl RunsOn {
    fn text(self) -> &'static str {
        match self {
            RunsOn::OneWorker => "one worker",
            RunsOn::FirstProcess => "the workers of process 0",
            RunsOn::All => "all workers",
            RunsOn::AllBySplit => "all workers, by split",
            RunsOn::AllByKey => "all workers, by key",
        }
    }
}

const INFALLIBLE: &str = "writing to a string does not fail";

fn kind(action: &Action) -> &'static str {
    match action {
        Action::Source(_) => "source",
        Action::Transform(_) => "transform",
        Action::PreAggregate(_) => "pre-aggregate",
        Action::Aggregate(_) => "aggregate",
        Action::Custom(_) => "operator",
        Action::KeptResults(_) => "kept results",
        Action::Keyed(_) => "keyed function",
        Action::Match(_) => "match",
        Action::AssignSessions(_) => "sessions",
        Action::Rank(_) => "rank",
        Action::Top(_) | Action::TopWithinTtl(..) => "top",
        Action::Earliest(_) => "earliest",
        Action::OverTime(_) | Action::OverWithinTtl(_) => "over",
        Action::Sort(_) => "sort",
        Action::CurrentWatermark => "current watermark",
        Action::ProcessingTime => "processing time",
        Action::TemporalFilter(_) => "temporal filter",
        Action::CollectionInput(_) => "keep",
        Action::Reduce(_) => "reduce",
        Action::EmitAtEnd | Action::EmitOnClose(_) => "settle",
        Action::Consolidate => "consolidate",
        Action::DropClosed(_) => "open windows",
        Action::OfTouchedKeys => "touched keys",
        Action::Round => "round",
        Action::Recurse { .. } => "recurse",
        Action::Upsert { .. } => "upsert",
        Action::MatchRetractions(_) => "match retractions",
        Action::NetChanges(_) => "settle",
        Action::Join(_) => "join",
        Action::Lookup(_) => "lookup",
        Action::LateRows { .. } => "late rows",
        Action::Union => "union",
        Action::DeadLetters => "dead letters",
        Action::Sink(_) => "sink",
        Action::View(_) => "view",
    }
}

/// `a, b`
pub(crate) fn names(schema: &Schema, columns: &[usize]) -> String {
    columns.iter().map(|column| schema.field(*column).name().as_str()).collect::<Vec<_>>().join(", ")
}

fn emit_text(emit: Emit) -> &'static str {
    match emit {
        Emit::Append => "append",
        Emit::Final => "final",
        Emit::Updating => "updating",
    }
}

fn stage_text(before: &Schema, stage: &Stage) -> String {
    match &stage.transform {
        Transform::Filter(keep) => format!("filter {keep}"),
        Transform::Project(values) => {
            let values = values.iter().zip(stage.schema.fields()).map(|(value, field)| {
                let value = value.to_string();
                if value == *field.name() { value } else { format!("{value} AS {}", field.name()) }
            });
            format!("project {}", values.collect::<Vec<_>>().join(", "))
        }
        Transform::Unnest { column, .. } => {
            let (list, element) = (before.field(*column).name(), stage.schema.field(*column).name());
            if list == element { format!("unnest {list}") } else { format!("unnest {list} AS {element}") }
        }
        Transform::AssignWindows { time, windows } => {
            format!(
                "assign to {} by {}",
                describe_windows(windows).trim_start_matches("in "),
                stage.schema.field(*time).name()
            )
        }
    }
}

fn aggregation_text(aggregation: &Aggregation) -> Vec<String> {
    let mut lines = Vec::new();
    if !aggregation.keys.is_empty() {
        let keys: Vec<String> = aggregation.keys.iter().map(|(key, _)| key.to_string()).collect();
        lines.push(format!("keys {}", keys.join(", ")));
    }
    if !aggregation.calls.is_empty() {
        let calls: Vec<String> = aggregation.calls.iter().map(ToString::to_string).collect();
        lines.push(format!("calls {}", calls.join(", ")));
    }
    match &aggregation.grouping {
        Grouping::Windowed { time, windows } => {
            lines.push(format!("{} by {}", describe_windows(windows), aggregation.input.field(*time).name()));
        }
        Grouping::Session { time, gap } => {
            lines.push(format!("{} by {}", describe_sessions(*gap), aggregation.input.field(*time).name()));
        }
        Grouping::Attached { start, end } => {
            let name = |column: &usize| aggregation.input.field(*column).name();
            lines.push(format!("in the windows of {}, {}", name(start), name(end)));
        }
        Grouping::Final | Grouping::Updating => {}
    }
    lines
}

pub(crate) fn sorts_text(order: &[SortColumn], schema: &Schema) -> String {
    let sorts = order.iter().map(|sort| {
        let name = schema.field(sort.column).name();
        let nulls = match (sort.descending, sort.nulls_first) {
            _ if name.ends_with(Position::field().name()) => "",
            (false, true) => " NULLS FIRST",
            (true, false) => " NULLS LAST",
            _ => "",
        };
        format!("{name}{}{nulls}", if sort.descending { " DESC" } else { "" })
    });
    sorts.collect::<Vec<_>>().join(", ")
}

fn retention_text(input_spec: &CollectionInputStep, schema: &Schema) -> Vec<String> {
    let Some(Ttl { time, keep, admit }) = input_spec.ttl else { return Vec::new() };
    let span = |micros: Micros| humantime::format_duration(Duration::from_micros(micros.unsigned_abs())).to_string();
    let (of, keep) = (schema.field(time).name(), span(keep));
    let mut text = match input_spec.presence {
        PresentEpochs::Before | PresentEpochs::Through => format!("rows of the last {keep} by {of}"),
        PresentEpochs::WhileOpen => format!("rows of open windows by {of}"),
        PresentEpochs::Last => format!("rows whose {of} is {keep} behind"),
        PresentEpochs::Own => "rows of one epoch".into(),
    };
    if input_spec.ttl.is_some_and(|ttl| admit < ttl.keep) {
        text.push_str(&format!(", but for those that come {} late", span(admit)));
    }
    vec![text]
}

fn reduce_text(reduce_spec: &ReduceStep, schema: &Schema) -> Vec<String> {
    let mut lines: Vec<String> = keys_text(&reduce_spec.keys, schema).into_iter().collect();
    match &reduce_spec.reduction {
        Reduction::Aggregate(spec) => {
            let calls: Vec<String> = spec.calls.iter().map(ToString::to_string).collect();
            lines.push(format!("calls {}, over all rows of a key", calls.join(", ")));
        }
        Reduction::First { order, skip, limit, .. } => {
            return first_text(&reduce_spec.keys, order, *skip, *limit, schema);
        }
        Reduction::Over { calls, .. } => lines.extend(calls.iter().map(ToString::to_string)),
    }
    lines
}

fn keys_text(keys: &[usize], schema: &Schema) -> Option<String> {
    let names: Vec<&str> = keys.iter().map(|key| schema.field(*key).name().as_str()).collect();
    (!names.is_empty()).then(|| format!("keys {}", names.join(", ")))
}

fn first_text(keys: &[usize], order: &[SortColumn], skip: usize, limit: Option<usize>, schema: &Schema) -> Vec<String> {
    let skip = if skip > 0 { format!(" after {skip}") } else { String::new() };
    let many = match limit {
        Some(1) => format!("first row{skip}"),
        Some(limit) => format!("first {limit} rows{skip}"),
        None => format!("all rows{skip}, numbered"),
    };
    let sorts = (!order.is_empty()).then(|| format!("order by {}", sorts_text(order, schema)));
    keys_text(keys, schema).into_iter().chain(sorts).chain([many]).collect()
}

fn over_time_text(over: &OverTimeStep, schema: &Schema) -> Vec<String> {
    let mut lines: Vec<String> = keys_text(&over.keys, schema).into_iter().collect();
    lines.push(format!("order by {}", sorts_text(&over.order, schema)));
    lines.extend(over.calls.iter().map(ToString::to_string));
    lines
}

fn ranking_text(ranking: &Ranking, schema: &Schema) -> Vec<String> {
    let name = |column: usize| schema.field(column).name().as_str();
    let sorts = sorts_text(&ranking.order, schema);
    let mut lines = Vec::new();
    lines.extend(keys_text(&ranking.keys, schema));
    if !sorts.is_empty() {
        lines.push(format!("order by {sorts}"));
    }
    lines.push(format!("in the windows of {}, {}", name(ranking.start), name(ranking.end)));
    lines
}

fn join_text(join: &JoinStep, schemas: &[&Schema], algorithm: Option<JoinAlgorithm>) -> Vec<String> {
    let name = |side: usize, column: usize| schemas[side].field(column).name().as_str();
    let [left, right] = &join.sides;
    let keys: Vec<String> = left
        .keys
        .iter()
        .zip(&right.keys)
        .map(|(left, right)| format!("{} = {}", name(0, *left), name(1, *right)))
        .collect();
    let mut lines = Vec::new();
    if !keys.is_empty() {
        lines.push(format!("on {}", keys.join(" AND ")));
    }
    lines.extend(join.condition.iter().map(|condition| format!("where {}", condition.expr)));
    if join.nulls_equal {
        lines.push("NULL equals NULL".into());
    }
    match join.scope {
        JoinScope::Always if algorithm == Some(JoinAlgorithm::Range) => {
            lines.push("ordered index: reads only the rows between the old and the new bound".into())
        }
        JoinScope::Always | JoinScope::Remembered if keys.is_empty() => {
            lines.push("compares each row with all rows of the other input".into())
        }
        JoinScope::Always | JoinScope::Remembered => {}
        JoinScope::Interval(TimeBounds { times: [left, right], .. }) => {
            lines.push(format!("searches by range of {} and {}", name(0, left), name(1, right)));
        }
        JoinScope::InWindows(bounds) => {
            let windows = |side: usize| format!("{}, {}", name(side, bounds[side].start), name(side, bounds[side].end));
            let (left, right) = (windows(0), windows(1));
            lines.push(format!("in the windows of {left}"));
            if left != right {
                lines.push(format!("which are those of {right}"));
            }
        }
        JoinScope::AsOf(AsOf { times: [left, right], before, .. }) => {
            let relation = if before { "before" } else { "at" };
            lines.push(format!("the newest row by {} {relation} {}", name(1, right), name(0, left)));
        }
        JoinScope::WithTable { table } => {
            let which = if table == 0 { "first" } else { "second" };
            lines.push(format!("after all rows of its {which} input"));
        }
    }
    lines
}

fn lookup_text(step: &LookupStep, input: &Schema) -> Vec<String> {
    let given = step.lookup.schema();
    let key = |(key, own): (&usize, &usize)| format!("{} = {}", input.field(*own).name(), given.field(*key).name());
    let keys: Vec<String> = step.lookup.key().iter().zip(&step.keys).map(key).collect();
    let mut lines =
        vec![format!("connector {}", step.connector), format!("{} on {}", step.kind.name(), keys.join(" AND "))];
    lines.extend(step.condition.iter().map(|condition| format!("where {}", condition.expr)));
    let Asking { parallelism, cache_rows, cache_ttl, .. } = step.lookup.asking();
    let ttl = match cache_ttl {
        Some(ttl) => format!(" for {}", humantime::format_duration(ttl)),
        None => String::new(),
    };
    let cache = if cache_rows == 0 { "remembers nothing".into() } else { format!("remembers {cache_rows} keys{ttl}") };
    lines.push(format!("asks {parallelism} at once, {cache}, on each worker"));
    lines.extend(step.retry.map(|retry| {
        format!("retries a miss {} times, every {}", retry.attempts, humantime::format_duration(retry.delay))
    }));
    lines
}

/// Description of the rows of `input` that are late.
fn lateness_text(lateness: &Lateness, input: &Schema) -> Vec<String> {
    let (windows, time) = match lateness {
        Lateness::Windows { time, windows } => (describe_windows(windows), time),
        Lateness::Sessions { time, gap, .. } => (describe_sessions(*gap), time),
    };
    vec![format!("rows that come too late {windows} by {}", input.field(*time).name())]
}

fn columns_text(schema: &Schema) -> String {
    let column = |field: &arrow::datatypes::FieldRef| {
        let not_null = if field.is_nullable() { "" } else { " NOT NULL" };
        format!("{} {}{not_null}", field.name(), type_name(field.data_type()))
    };
    schema.fields().iter().map(column).collect::<Vec<_>>().join(", ")
}
