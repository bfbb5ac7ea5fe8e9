//! The identities by which 0.3.0 and earlier match stored state with steps.
//!
//! A checkpoint stores two digests beside each state. The first describes the state: a step restores only a state with the same digest.
//! The second describes the rows that the state is made of: their tables, filters and computed columns. It finds the state of a step
//! whose name has changed, because names are numbered where several steps would have the same. Where that leaves a choice,
//! [lineages](crate::Lineage) decide.
//!
//! The newest rows of a table ([`Action::Upsert`]) have the columns that some query reads. Their state is stored with the names of its
//! columns, so that one column more or less does not make it another state: a column that no query read before is NULL in the older rows.
//!
//! No digest contains the index of a column in the rows of its table: that depends on which other columns other queries read.

mod descriptors;
mod first_release;
pub(crate) mod unguarded;

use super::text::{action, aggregation, fields, zone};
use super::versions::inputs_of_inexact_calls;
use crate::expr::Expr;
use crate::{Action, Aggregation, Expiry, Grouping, Old, Plan, RetractionMatching, Step, StepId, Transform};
use arrow::datatypes::{FieldRef, Schema};
use first_release::FirstReleaseState;
use highwater_core::error::Result;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Write;
use std::sync::Arc;
use unguarded::any_unguarded;

/// Prefixes of the names of steps that retain rows. The name of the step that they read follows.
const NAME_PREFIXES: [&str; 2] = ["keep ", "wait with "];

/// Marks the rows from which inexact window functions were computed by the rules of revision 3.
const EXACT_FRAMES: &str = "for exact frames";

/// A step's state as 0.3.0 and earlier identify it. Newer checkpoints are matched by [descriptors](crate::state::StateDescriptor).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The step.
    pub step: StepId,
    /// Name of the step in the plan.
    pub name: String,
    /// The name that it would have if it read its table directly.
    direct_name: Option<String>,
    /// The digest of the state.
    state: String,
    /// The text that was hashed for it, without its form.
    description: String,
    /// The forms in which the step can restore its state.
    forms: &'static [&'static str],
    /// Description of the columns of all tables that the plan reads.
    read_columns: Arc<str>,
    /// True if results are computed again from this state whose values depend on its form.
    feeds_inexact_calls: bool,
    rows: String,
    /// Columns of a state that is restored column by column; empty for others.
    columns: Vec<StateColumn>,
    /// The first release's description of the same state.
    first_release: FirstReleaseState,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct StateColumn {
    name: String,
    data_type: String,
    nullable: bool,
}

impl Plan {
    /// The identities of the steps that have state, in order.
    pub fn identities(&self) -> Vec<Identity> {
        let rows = self.rows_of_steps();
        let mut read_columns = String::new();
        self.sources().for_each(|(_, source)| written(fields(&source.source.schema(), &mut read_columns)));
        let read_columns: Arc<str> = read_columns.into();
        let inexact = inputs_of_inexact_calls(self);
        let kept = self.steps.iter().enumerate().filter(|(_, step)| step.has_state());
        let identity = |(id, step): (StepId, &Step)| {
            let column = |field: &FieldRef| StateColumn {
                name: field.name().clone(),
                data_type: field.data_type().to_string(),
                nullable: field.is_nullable(),
            };
            let columns = match &step.action {
                Action::Upsert { .. } => step.schema.fields().iter().map(column).collect(),
                _ => Vec::new(),
            };
            let known = "columns that were planned can be called by other numbers";
            let first_release = match step.expiry_identity() {
                Some(_) => FirstReleaseState::Same,
                None => self.first_release_state(id, step).expect(known),
            };
            let positions = self.sink_of_stable_positions(id).map(|table| format!("  with positions for {table:?}\n"));
            let description = self.state_of(step).expect(known) + &positions.unwrap_or_default();
            let feeds_inexact_calls = inexact.contains(&id);
            let forms = self.forms_of(step, feeds_inexact_calls);
            Identity {
                step: id,
                name: step.name.clone(),
                direct_name: self.direct_name(step),
                state: digest(&format!("{description}{}", forms.last().expect("a state has a form"))),
                description,
                forms,
                read_columns: Arc::clone(&read_columns),
                feeds_inexact_calls,
                rows: rows[id].digest()[..16].to_owned(),
                columns,
                first_release,
            }
        };
        kept.map(identity).collect()
    }

    /// The forms in which `step` can restore its state. It stores the last one.
    fn forms_of(&self, step: &Step, feeds_inexact_calls: bool) -> &'static [&'static str] {
        match &step.action {
            Action::CollectionInput(_) if feeds_inexact_calls && !step.rules.has(Old::InexactFrames) => {
                &["", EXACT_FRAMES]
            }
            Action::CollectionInput(_) => &[EXACT_FRAMES, ""],
            // the first revision ignores a time to live here, so it must not look like a fit when one is added to a later one
            Action::OverTime(over) if over.keeps_totals(step.row_ttl().is_some()) => {
                match step.rules.has(Old::FewerTtls) {
                    true => &["", "totals of revision 1"],
                    false => &["", "totals of revision 1", "totals"],
                }
            }
            _ => &[""],
        }
    }

    /// Description of the state of `step`, as text to be hashed.
    fn state_of(&self, step: &Step) -> Result<String> {
        let mut text = step.expiry_identity().unwrap_or_default();
        match &step.action {
            // partial results: neither the order nor the names of the results are in them
            Action::Aggregate(spec) => {
                let read = read_by(spec)?;
                let dense = |place: usize| read.iter().position(|other| *other == place).unwrap_or(place);
                let moved = Aggregation { output: Vec::new(), ..moved(spec, &dense)? };
                written(aggregation("results", &moved, &mut text));
                if step.updates_open_windows() {
                    text.push_str("  emits changes\n");
                }
            }
            Action::LateRows { lateness, .. } => {
                written(writeln!(text, "  late rows {lateness:?}"));
                self.columns_around(step, &mut text);
            }
            Action::Upsert { key, .. } => {
                for column in key.iter().map(|column| step.schema.field(*column)) {
                    written(writeln!(text, "  newest by {:?} {}", column.name(), column.data_type()));
                }
                if let Action::Source(source) = &self.steps[step.inputs[0].from].action
                    && key.iter().any(|column| source.columns[*column].as_normalized().is_some())
                {
                    text.push_str("  normalized\n");
                }
            }
            // new code goes on with the results and the states of the old
            Action::KeptResults(spec) => {
                let columns = spec.arguments.iter().copied().chain([step.schema.fields().len() - 1]);
                let types: Vec<String> =
                    columns.map(|column| step.schema.field(column).data_type().to_string()).collect();
                written(writeln!(text, "  kept results of {} {types:?}", spec.call));
            }
            Action::Keyed(spec) => {
                written(writeln!(text, "  keyed {:?} by {}", spec.function.name, spec.keys));
                written(fields(&Schema::new(spec.function.state.clone()), &mut text));
                written(fields(&self.steps[step.inputs[0].from].schema, &mut text));
            }
            // other steps, and the watermarks that this one follows because of them, do not affect its identity
            Action::CollectionInput(input_spec) => {
                written(writeln!(text, "  keep {:?} {:?}", input_spec.ttl, input_spec.presence));
                self.columns_around(step, &mut text);
            }
            _ => {
                written(action(step, &mut text));
                self.columns_around(step, &mut text);
            }
        }
        if self.ends_versions_at_tombstones(step) {
            text.push_str("  versions with ends\n");
        }
        written(zone(step, &mut text));
        Ok(text)
    }

    /// Appends the columns of `step` and of its inputs.
    fn columns_around(&self, step: &Step, text: &mut String) {
        written(fields(&step.schema, text));
        step.inputs.iter().for_each(|input| written(fields(&self.steps[input.from].schema, text)));
    }

    /// The lineage of each step's rows.
    fn rows_of_steps(&self) -> Vec<Lineage> {
        let mut all: Vec<Lineage> = Vec::with_capacity(self.steps.len());
        for step in &self.steps {
            let inputs: Vec<&Lineage> = step.inputs.iter().map(|input| &all[input.from]).collect();
            let lineage = match (&step.action, inputs.as_slice()) {
                (Action::Transform(stages), [input]) => {
                    let mut lineage = (*input).clone();
                    stages.iter().for_each(|stage| lineage.0.push_str(&computed(&stage.transform)));
                    lineage
                }
                (
                    Action::CollectionInput(_)
                    | Action::PreAggregate(_)
                    | Action::MatchRetractions(RetractionMatching::WithinEpoch | RetractionMatching::Deferred),
                    [input],
                ) => (*input).clone(),
                (action, inputs) => {
                    let mut text = match action {
                        Action::Source(source) => format!("source {}", source.table),
                        _ => without_suffix(&step.name).to_owned(),
                    };
                    inputs.iter().for_each(|input| text.push_str(&format!(" {}", input.digest())));
                    Lineage(text)
                }
            };
            all.push(lineage);
        }
        all
    }
}

impl Step {
    /// The part of its identity that is due to its expiry, if that changes the form of its state. The length of Flink's time to live is
    /// left out, so that it can be changed.
    fn expiry_identity(&self) -> Option<String> {
        match (self.expiry?, &self.action) {
            // the rows of a key expire together
            (Expiry::Forget(_), Action::CollectionInput(_)) => {
                Some(format!("  forgets by {:?}\n", self.inputs[0].route.key()))
            }
            (Expiry::Forget(_), _) => Some("  forgets\n".to_owned()),
            (Expiry::Rows(keep), Action::Aggregate(_)) => Some(format!("  in panes for {keep}\n")),
            (Expiry::Rows(_), _) => None,
        }
    }
}

/// Description of the rows of a step: their tables, filters and computed columns.
#[derive(Clone)]
struct Lineage(String);

impl Lineage {
    fn digest(&self) -> String {
        digest(&self.0)
    }
}

/// Description of what `transform` does to rows, except for the choice of columns.
fn computed(transform: &Transform) -> String {
    match transform {
        Transform::Filter(keep) => format!(" filter {keep}"),
        Transform::Project(columns) => {
            let computed = columns.iter().filter(|column| column.as_column().is_none());
            computed.map(|column| format!(" compute {column}")).collect()
        }
        Transform::Unnest { .. } => " unnest".into(),
        Transform::AssignWindows { windows, .. } => format!(" {windows:?}"),
    }
}

/// Columns of the input that `spec` reads.
fn read_by(spec: &Aggregation) -> Result<BTreeSet<usize>> {
    let read = RefCell::new(BTreeSet::new());
    moved(spec, &|place| {
        read.borrow_mut().insert(place);
        place
    })?;
    Ok(read.into_inner())
}

/// `spec` for an input whose column `n` is at index `to(n)`.
fn moved(spec: &Aggregation, to: &dyn Fn(usize) -> usize) -> Result<Aggregation> {
    let column = |place: usize, name: &str| Expr::column(name, to(place));
    let keys = spec.keys.iter().map(|(key, field)| Ok((key.replace_columns(column)?, Arc::clone(field))));
    let calls = spec.calls.iter().map(|call| call.with_display_columns(column));
    let grouping = match spec.grouping {
        Grouping::Windowed { time, windows } => Grouping::Windowed { time: to(time), windows },
        Grouping::Attached { start, end } => Grouping::Attached { start: to(start), end: to(end) },
        Grouping::Session { time, gap } => Grouping::Session { time: to(time), gap },
        other => other,
    };
    let (keys, calls) = (keys.collect::<Result<_>>()?, calls.collect::<Result<Vec<_>>>()?);
    Ok(Aggregation { keys, calls: calls.into(), grouping, ..spec.clone() })
}

fn written(result: std::fmt::Result) {
    result.expect("a String takes all, and aggregates that were planned know their states");
}

fn digest(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex().to_string()
}

/// `count by word` for `count by word #2`.
fn without_suffix(name: &str) -> &str {
    match name.rsplit_once(" #") {
        Some((name, number)) if number.bytes().all(|digit| digit.is_ascii_digit()) => name,
        _ => name,
    }
}

impl Identity {
    /// The identity of a step called `name` for which a checkpoint stores `stored`; see [`Identity::stored`].
    pub fn of(name: &str, stored: &str) -> Self {
        let (state, rows) = stored.split_once('-').unwrap_or((stored, ""));
        Identity {
            step: 0,
            name: name.to_owned(),
            direct_name: None,
            state: state.to_owned(),
            description: String::new(),
            forms: &[],
            read_columns: "".into(),
            feeds_inexact_calls: false,
            rows: rows.to_owned(),
            columns: Vec::new(),
            first_release: FirstReleaseState::Same,
        }
    }

    /// The text that a checkpoint stores: both digests, and the columns of a state that is restored column by column.
    pub fn stored(&self) -> String {
        let mut stored = format!("{}-{}", self.state, self.rows);
        if !self.columns.is_empty() {
            let columns: Vec<(&str, &str)> =
                self.columns.iter().map(|column| (column.name.as_str(), column.data_type.as_str())).collect();
            stored.push_str(&format!("-{}", serde_json::to_string(&columns).unwrap_or_default()));
        }
        stored
    }

    /// True if the state stored with `identity` is of the same kind, and made of the same rows.
    pub fn continues(&self, identity: &str) -> bool {
        identity.split('-').nth(1) == Some(self.rows.as_str()) && self.takes(identity)
    }

    /// True if the step can restore the state stored with `identity`.
    pub fn takes(&self, identity: &str) -> bool {
        self.absent(identity).is_some_and(|absent| absent.iter().all(|column| column.nullable))
    }

    /// The step's columns that are missing in the state stored with `identity`; None if that is the state of something else.
    fn absent(&self, identity: &str) -> Option<Vec<&StateColumn>> {
        let mut parts = identity.splitn(3, '-');
        let (state, rows, columns) = (parts.next(), parts.next(), parts.next());
        // the first release stored nothing about rows
        if rows.is_none() && self.first_release != FirstReleaseState::Same {
            let absent = self.first_release.absent(identity)?;
            return Some(absent.into_iter().map(|column| &self.columns[column]).collect());
        }
        let stored: Vec<(String, String)> =
            columns.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        let find_stored = |column: &StateColumn| stored.iter().find(|(name, _)| *name == column.name);
        let same =
            |column: &StateColumn| find_stored(column).is_none_or(|(_, data_type)| *data_type == column.data_type);
        let takes = state.is_some_and(|state| self.can_restore(state)) && self.columns.iter().all(same);
        takes.then(|| self.columns.iter().filter(|column| find_stored(column).is_none()).collect())
    }

    /// True if `state` is the digest of this state in one of its forms, perhaps before expressions were guarded.
    fn can_restore(&self, state: &str) -> bool {
        let matches = |text: &str| self.forms.iter().any(|form| digest(&format!("{text}{form}")) == state);
        state == self.state
            || matches(&self.description)
            || any_unguarded(&self.description, &self.read_columns, matches)
    }

    /// True if results that were emitted from the state stored with `identity` may now be computed otherwise. Their retractions would
    /// not match them.
    pub fn alters_results(&self, identity: &str) -> bool {
        self.feeds_inexact_calls && !identity.starts_with(&self.state)
    }

    /// True if a step that was called `name` may be this one, judging by names alone.
    pub fn may_be(&self, name: &str) -> bool {
        let name = without_suffix(name);
        let is_name = |own: &str| without_suffix(own) == name;
        self.direct_name.iter().chain([&self.name]).any(|own| is_name(own)) || any_unguarded(&self.name, "", is_name)
    }

    /// True if both this step and the one called `name` retain rows: such steps are named after the one that they read.
    pub fn keeps_like(&self, name: &str) -> bool {
        NAME_PREFIXES.iter().any(|verb| self.name.starts_with(verb) && name.starts_with(verb))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_suffixes_are_ignored() {
        assert_eq!(without_suffix("count by word #12"), "count by word");
        assert_eq!(without_suffix("count by #word"), "count by #word");
    }

    #[test]
    fn previously_unused_column_is_new() {
        let column = |name: &str, nullable| StateColumn { name: name.into(), data_type: "Int64".into(), nullable };
        let identity = |columns: Vec<StateColumn>| Identity { columns, ..Identity::of("newest rows of t", "1-x") };
        let stored = identity(vec![column("id", false), column("a", true)]).stored();
        let more = identity(vec![column("id", false), column("a", true), column("b", true)]);
        assert!(more.takes(&stored) && more.continues(&stored));
        let strict = identity(vec![column("id", false), column("b", true), column("c", false)]);
        assert!(!strict.takes(&stored));
        assert!(identity(vec![column("id", false)]).takes(&stored), "one less");
        let text = StateColumn { data_type: "Utf8".into(), ..column("a", true) };
        assert!(!identity(vec![column("id", false), text]).takes(&stored));
    }
}
