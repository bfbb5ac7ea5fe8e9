//! Digests that the first release, commit 7cd9b95, stored beside a state.
//!
//! There was one digest for each state. It contained the indexes of columns in the rows of their table, which depended on the columns that
//! all queries of the pipeline read. The current plan does not determine them, so all possible indexes are tried.

use super::{NAME_PREFIXES, computed, digest, moved, read_by, without_suffix, written};
use crate::expr::Expr;
use crate::legacy::text::{Hasher, aggregation, fields};
use crate::{Action, Aggregation, OutputColumn, Plan, Step, StepId, Transform};
use arrow::datatypes::SchemaRef;
use highwater_core::error::Result;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Write;
use std::sync::Arc;

/// Limit of the combinations of indexes that are tried for each state.
const ATTEMPTS_MAX: usize = 20_000;

/// Numbers from here on are placeholders for unknown column indexes.
const OPEN: usize = 4_000_000_000;

/// The text that the first release hashed for the state of a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FirstReleaseState {
    /// Identical to today's text.
    Same,
    /// One of these texts, in which some column indexes are unknown. They are in ascending order.
    Numbers(Vec<Template>),
    /// The newest rows of each key, with some of these columns. `rows` is the schema of the step, `changes` that of its input.
    Columns { key: Vec<usize>, rows: SchemaRef, changes: SchemaRef },
}

/// A text with unknown numbers, which are in ascending order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Template {
    /// Fragments of the text. Each but the last is followed by the unknown that `numbers` has at the same index.
    texts: Vec<String>,
    numbers: Vec<usize>,
    /// Number of different unknowns.
    count: usize,
}

impl Plan {
    /// The text that the first release hashed for `step`, whose index is `id`.
    pub(super) fn first_release_state(&self, id: StepId, step: &Step) -> Result<FirstReleaseState> {
        let mut text = String::new();
        let count = match &step.action {
            Action::Aggregate(spec) => {
                let read = read_by(spec)?;
                let open = |place: usize| OPEN + read.iter().position(|other| *other == place).unwrap_or_default();
                let partials = spec.with_null_for_overflow(false).partial_schema()?;
                let spec = moved(spec, &open)?;
                let text = |(output, schema): (Vec<OutputColumn>, SchemaRef)| {
                    let mut text = String::new();
                    written(aggregation("results", &Aggregation { output, ..spec.clone() }, &mut text));
                    [&schema, &partials].into_iter().for_each(|columns| written(fields(columns, &mut text)));
                    Template::of(&text, read.len())
                };
                let own = (spec.output.clone(), Arc::clone(&step.schema));
                return Ok(FirstReleaseState::Numbers(
                    [own].into_iter().chain(self.single_reader_outputs(id, &spec)).map(text).collect(),
                ));
            }
            Action::LateRows { lateness, sources } => {
                let open: Vec<usize> = (0..sources.len()).map(|source| OPEN + source).collect();
                written(writeln!(text, "  late rows {lateness:?} of {open:?}"));
                sources.len()
            }
            Action::Upsert { key, .. } => {
                let changes = Arc::clone(&self.steps[step.inputs[0].from].schema);
                return Ok(FirstReleaseState::Columns { key: key.clone(), rows: Arc::clone(&step.schema), changes });
            }
            _ => return Ok(FirstReleaseState::Same),
        };
        self.columns_around(step, &mut text);
        Ok(FirstReleaseState::Numbers(vec![Template::of(&text, count)]))
    }

    /// For each step that reads aggregate `id`, the aggregate's output if that step were its only reader: the columns that the step reads,
    /// with or without its names for them.
    fn single_reader_outputs(&self, id: StepId, spec: &Aggregation) -> Vec<(Vec<OutputColumn>, SchemaRef)> {
        let schema = &self.steps[id].schema;
        let mut given = Vec::new();
        for reader in self.steps.iter().filter(|reader| reader.inputs.iter().any(|input| input.from == id)) {
            let Action::Transform(stages) = &reader.action else { continue };
            let mut read = Vec::new();
            for stage in stages {
                match &stage.transform {
                    Transform::Filter(keep) => keep.collect_columns(&mut read),
                    Transform::Project(columns) => {
                        columns.iter().for_each(|column| column.collect_columns(&mut read));
                        let chosen: Option<Vec<usize>> = columns.iter().map(Expr::as_column).collect();
                        if let Some(chosen) = chosen.filter(|_| stages.len() == 1) {
                            let output = chosen.iter().map(|column| spec.output[*column]).collect();
                            given.push((output, Arc::clone(&stage.schema)));
                        }
                        break;
                    }
                    Transform::Unnest { .. } | Transform::AssignWindows { .. } => break,
                }
            }
            let mut seen = BTreeSet::new();
            read.retain(|column| seen.insert(*column));
            if let Ok(schema) = schema.project(&read) {
                given.push((read.iter().map(|column| spec.output[*column]).collect(), Arc::new(schema)));
            }
        }
        given
    }

    /// Name that the first release gave a step that retains rows, if no other query read more columns of their table.
    pub(super) fn direct_name(&self, step: &Step) -> Option<String> {
        let (Action::CollectionInput(_), [input]) = (&step.action, step.inputs.as_slice()) else { return None };
        let below = &self.steps[input.from];
        let (Action::Transform(stages), [table]) = (&below.action, below.inputs.as_slice()) else { return None };
        let first = stages.first().filter(|stage| computed(&stage.transform).is_empty());
        let verb = NAME_PREFIXES.into_iter().find(|verb| first.is_some() && step.name.starts_with(verb))?;
        match without_suffix(&below.name).strip_prefix("project, ") {
            Some(rest) => Some(format!("{verb}{rest}")),
            None => Some(format!("{verb}{}", self.steps[table.from].name)),
        }
    }
}

impl FirstReleaseState {
    /// Indexes of the columns that are missing in the state stored with `identity`; None if that is the state of something else.
    pub(super) fn absent(&self, identity: &str) -> Option<Vec<usize>> {
        match self {
            FirstReleaseState::Same => None,
            FirstReleaseState::Numbers(texts) => texts.iter().any(|text| text.matches_digest(identity)).then(Vec::new),
            FirstReleaseState::Columns { key, rows, changes } => {
                let free: Vec<usize> = (0..rows.fields().len()).filter(|column| !key.contains(column)).collect();
                let found = RefCell::new(None);
                let matches_digest = |absent: &[usize]| {
                    let absent: Vec<usize> = absent.iter().map(|place| free[*place]).collect();
                    let left: Vec<usize> = (0..rows.fields().len()).filter(|column| !absent.contains(column)).collect();
                    let key: Vec<usize> =
                        key.iter().filter_map(|column| left.iter().position(|of| of == column)).collect();
                    let mut text = format!("  upsert {key:?}\n");
                    for schema in [rows, changes] {
                        let schema = schema.project(&left).expect("they are columns of both");
                        written(fields(&schema, &mut text));
                    }
                    let same = digest(&text) == identity;
                    if same {
                        *found.borrow_mut() = Some(absent);
                    }
                    same
                };
                // few new columns are more likely than many
                let mut attempts = 0_usize;
                for absent in 0..=free.len() {
                    attempts = attempts.saturating_add(rows_of(free.len(), absent));
                    if attempts > ATTEMPTS_MAX || any_ascending(&mut Vec::new(), absent, free.len(), &matches_digest) {
                        break;
                    }
                }
                found.into_inner()
            }
        }
    }
}

impl Template {
    /// Makes a template of a text with `count` different placeholders, which are numbers from [`OPEN`] on.
    fn of(text: &str, count: usize) -> Self {
        let (mut texts, mut numbers, mut rest) = (Vec::new(), Vec::new(), text);
        let next = |rest: &str| {
            let places = (0..count).filter_map(|number| Some((rest.find(&(OPEN + number).to_string())?, number)));
            places.min()
        };
        while let Some((at, number)) = next(rest) {
            texts.push(rest[..at].to_owned());
            numbers.push(number);
            rest = &rest[at + OPEN.to_string().len()..];
        }
        texts.push(rest.to_owned());
        Template { texts, numbers, count }
    }

    /// True if some ascending numbers complete the template to the text whose digest is `identity`.
    fn matches_digest(&self, identity: &str) -> bool {
        let mut least = self.count;
        while least < 64 && rows_of(least + 1, self.count) <= ATTEMPTS_MAX {
            least += 1;
        }
        any_ascending(&mut Vec::new(), self.count, least, &|numbers| self.digest(numbers) == identity)
    }

    fn digest(&self, numbers: &[usize]) -> String {
        let mut hasher = Hasher(blake3::Hasher::new());
        for (text, number) in self.texts.iter().zip(&self.numbers) {
            written(write!(hasher, "{text}{}", numbers[*number]));
        }
        written(hasher.write_str(self.texts.last().map_or("", String::as_str)));
        hasher.0.finalize().to_hex().to_string()
    }
}

/// Number of ascending sequences of `count` numbers below `below`; [`usize::MAX`] if there are too many.
fn rows_of(below: usize, count: usize) -> usize {
    let step = |rows: usize, n: usize| Some(rows.checked_mul(below - n)? / (n + 1));
    (0..count).try_fold(1, step).unwrap_or(usize::MAX)
}

/// True if `right` accepts a ascending sequence of `count` numbers below `below` that begins with `first`.
fn any_ascending(first: &mut Vec<usize>, count: usize, below: usize, right: &dyn Fn(&[usize]) -> bool) -> bool {
    if first.len() == count {
        return right(first);
    }
    let left = count - first.len();
    let next = first.last().map_or(0, |last| last + 1);
    (next..=below.saturating_sub(left)).any(|number| {
        first.push(number);
        let found = any_ascending(first, count, below, right);
        first.pop();
        found
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_column_indexes_are_found() {
        let template = Template::of(&format!("a@{} b@{} a@{}", OPEN, OPEN + 1, OPEN), 2);
        assert!(template.matches_digest(&digest("a@3 b@7 a@3")));
        assert!(!template.matches_digest(&digest("a@7 b@3 a@7")), "they rise");
        assert!(!template.matches_digest(&digest("a@3 b@7 a@4")), "one column has one place");
        assert_eq!((rows_of(5, 2), rows_of(200, 100)), (10, usize::MAX));
        assert!(Template::of("nothing", 0).matches_digest(&digest("nothing")));
    }
}
