//! Keeps the names of columns that the planner has generated, such as `__common_expr_1`, out of messages.
//!
//! The names themselves must stay: the formulas in stored descriptors refer to columns by name.

use crate::{Action, Step, StepId, Transform};
use highwater_core::error::Error;
use std::collections::BTreeSet;

/// The beginnings of generated names that end with a number.
const NUMBERED: [&str; 10] = [
    "__a",
    "__c",
    "__common_expr_",
    "__correlated_sq_",
    "__datafusion_extracted_",
    "__e",
    "__k",
    "__r",
    "__scalar_sq_",
    "__v",
];

/// The other generated names, and what a message says instead.
const FIXED: [(&str, &str); 6] = [
    ("__is_match", "the join condition"),
    ("__result", "the result"),
    ("__row_number", "row_number()"),
    ("__rows", "count(*)"),
    ("__set", "grouping set"),
    ("__version_time", "the time of the version"),
];

/// Limit of definitions within definitions that a message spells out.
const DEPTH_MAX: usize = 4;

/// True if `name` is one that the planner generates.
pub fn is_generated(name: &str) -> bool {
    let is_numbered = |start: &&str| {
        let number =
            name.strip_prefix(*start).filter(|number| number.starts_with(|first: char| first.is_ascii_digit()));
        // the keys of extremes have two numbers: `__e1k0`
        number.is_some_and(|number| number.chars().all(|digit| digit.is_ascii_digit() || digit == 'k'))
    };
    NUMBERED.iter().any(is_numbered) || FIXED.iter().any(|(known, _)| *known == name)
}

/// `text` with an ellipsis for each generated name.
pub fn hide(text: &str) -> String {
    replace(text, &|_| None)
}

/// `error`, which is about step `id`, with the expression that each generated name stands for.
pub fn spell_out(error: Error, steps: &[Step], id: StepId) -> Error {
    error.with_texts(|text| with_definitions(text, steps, id, DEPTH_MAX))
}

fn with_definitions(text: &str, steps: &[Step], id: StepId, depth: usize) -> String {
    replace(text, &|name| {
        let depth = depth.checked_sub(1)?;
        let value = with_definitions(&definition(name, steps, id)?, steps, id, depth);
        Some(if value.contains(' ') { format!("({value})") } else { value })
    })
}

/// The expression of column `name`, if step `id` and those upstream of it have exactly one.
fn definition(name: &str, steps: &[Step], id: StepId) -> Option<String> {
    let mut found = BTreeSet::new();
    let mut open = BTreeSet::from([id]);
    while let Some(id) = open.pop_last() {
        open.extend(steps[id].inputs.iter().map(|input| input.from).filter(|from| *from < id));
        match &steps[id].action {
            Action::Transform(stages) => {
                for stage in stages {
                    if let Transform::Project(values) = &stage.transform {
                        let named = values.iter().zip(stage.schema.fields()).filter(|(_, field)| field.name() == name);
                        found.extend(named.map(|(value, _)| value.to_string()));
                    }
                }
            }
            Action::Aggregate(spec) => {
                let named = spec.keys.iter().filter(|(_, field)| field.name() == name);
                found.extend(named.map(|(value, _)| value.to_string()));
            }
            _ => {}
        }
    }
    found.remove(name);
    found.pop_first().filter(|_| found.is_empty())
}

fn replace(text: &str, meaning: &dyn Fn(&str) -> Option<String>) -> String {
    let is_separator = |letter: char| !letter.is_alphanumeric() && letter != '_';
    let mut replaced = String::with_capacity(text.len());
    for part in text.split_inclusive(is_separator) {
        let word = part.trim_end_matches(is_separator);
        match FIXED.iter().find(|(known, _)| *known == word) {
            Some((_, fixed)) => replaced.push_str(fixed),
            None if is_generated(word) => replaced.push_str(meaning(word).as_deref().unwrap_or("…")),
            None => replaced.push_str(word),
        }
        replaced.push_str(&part[word.len()..]);
    }
    replaced
}
