//! Comparison of a run's result with the assertions of the test.

use super::execute::RunResult;
use super::rows::Row;
use super::script::{Check, Claim, Kinds, Script, View};
use super::subject::{Subject, Written};
use highwater_connector::column_lists::fills;
use highwater_core::error::{Error, Excerpt};
use highwater_plan::Step;
use std::collections::BTreeMap;

/// An assertion that does not hold.
#[derive(Debug, Clone)]
pub struct Failure {
    /// Place of the assertion.
    pub place: Excerpt,
    /// Description of the failure.
    pub what: String,
    /// Advice on its cause.
    pub help: Option<String>,
    /// The rows that differ, if the assertion is about rows.
    pub difference: Option<Difference>,
    /// The variant in which it failed; None for the plain run.
    pub variant: Option<String>,
}

/// Difference between asserted and actual rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// Names of the columns.
    pub columns: Vec<String>,
    /// Asserted rows that are missing.
    pub missing: Vec<Row>,
    /// Actual rows that are not asserted.
    pub unexpected: Vec<Row>,
    /// Number of rows that are as asserted.
    pub same: usize,
}

/// The assertions of `script` that do not hold in `result`.
pub fn check_assertions(subject: &Subject, script: &Script, result: &RunResult) -> Vec<Failure> {
    let complete = result.epochs.len();
    let mut failures = Vec::new();
    let (reached, others): (Vec<&Check>, Vec<&Check>) = script.checks.iter().partition(|check| check.after <= complete);
    for check in reached {
        failures.extend(hold(subject, result, check));
    }
    let Some(error) = &result.failed else { return failures };
    let failure = |place: &Excerpt, what: String| Failure {
        place: place.clone(),
        what,
        help: error.advice().map(str::to_owned),
        difference: None,
        variant: None,
    };
    match others.first() {
        Some(Check { place, claim: Claim::Failed(like), .. }) => match like {
            Some(pattern) if !is_like(&error.to_string(), pattern) => {
                failures.push(failure(place, format!("the pipeline has failed in another way: {error}")));
            }
            _ => {}
        },
        _ => {
            let ended_by = script.epochs.get(complete).and_then(|stage| stage.place.as_ref());
            let place = ended_by.or(others.first().map(|check| &check.place));
            failures.extend(place.map(|place| failure(place, format!("the pipeline fails here: {error}"))));
        }
    }
    failures
}

fn hold(subject: &Subject, result: &RunResult, check: &Check) -> Option<Failure> {
    let failure = |what: String, help: Option<&str>, difference| Failure {
        place: check.place.clone(),
        what,
        help: help.map(str::to_owned),
        difference,
        variant: None,
    };
    let (view, expected, found, what) = match &check.claim {
        Claim::Failed(_) => return Some(failure("the pipeline has not failed".into(), None, None)),
        Claim::Changelog { view, since, kinds, expected } => {
            let written = subject.sinks.get(&view.table)?;
            let epochs = &result.epochs[*since..check.after];
            let changes = epochs.iter().filter_map(|epoch| epoch.get(&view.table));
            let found = changes.flat_map(|changes| changes_of(changes, written, view, *kinds)).collect();
            (view, expected, found, "has other changes than asserted")
        }
        Claim::Content { view, expected } => {
            let written = subject.sinks.get(&view.table)?;
            let changes = result.epochs[..check.after].iter().filter_map(|epoch| epoch.get(&view.table));
            let replaces_rows = !written.key.is_empty() && subject.plan.steps.iter().any(Step::forgets);
            let content = if replaces_rows && written.updating {
                Ok(newest_rows(changes, written))
            } else {
                content(changes.flatten(), written)
            };
            match content {
                Ok(rows) => {
                    let found = rows.into_iter().map(|row| project(&row, view)).collect();
                    (view, expected, found, "holds other rows than asserted")
                }
                Err(row) => {
                    let what =
                        format!("table '{}' retracts a row that it does not hold: {}", view.table, row.0.join(", "));
                    let help = if subject.plan.steps.iter().any(Step::forgets) {
                        "a join infers the results of a row that it has forgotten: raise 'table.exec.state.ttl', or give the table a PRIMARY KEY"
                    } else {
                        "this is a bug in Highwater"
                    };
                    return Some(failure(what, Some(help), None));
                }
            }
        }
    };
    let mut columns = view.names.clone();
    if matches!(&check.claim, Claim::Changelog { kinds: Kinds::Weights | Kinds::Symbols, .. }) {
        columns.insert(0, "change".into());
    }
    let difference = differences(expected, found, columns)?;
    Some(failure(format!("table '{}' {what}", view.table), None, Some(difference)))
}

fn project(row: &Row, view: &View) -> Row {
    Row(view.columns.iter().map(|column| row.0[*column].clone()).collect())
}

/// The changes of one epoch in the notation of the assertion. Changes that cancel out are left out.
fn changes_of(changes: &[(Row, i64)], written: &Written, view: &View, kinds: Kinds) -> Vec<Row> {
    let mut net: BTreeMap<&Row, i64> = BTreeMap::new();
    for (row, weight) in changes {
        *net.entry(row).or_default() += weight;
    }
    let each = |row: &Row, weight: i64, kind: Option<&str>| {
        let mut displayed = project(row, view);
        kind.into_iter().for_each(|kind| displayed.0.insert(0, kind.to_owned()));
        std::iter::repeat_n(displayed, usize::try_from(weight.unsigned_abs()).unwrap_or(usize::MAX))
    };
    match kinds {
        Kinds::None => net.into_iter().flat_map(|(row, weight)| each(row, weight, None)).collect(),
        Kinds::Weights => {
            let sign = |weight: i64| Some(if weight > 0 { "+1" } else { "-1" });
            net.into_iter().flat_map(|(row, weight)| each(row, weight, sign(weight))).collect()
        }
        Kinds::Symbols => {
            let mut keys: BTreeMap<Vec<&str>, Vec<(&Row, i64)>> = BTreeMap::new();
            for (row, weight) in net.into_iter().filter(|(_, weight)| *weight != 0) {
                keys.entry(written.key.iter().map(|column| row.0[*column].as_str()).collect())
                    .or_default()
                    .push((row, weight));
            }
            let of_key = |rows: Vec<(&Row, i64)>| {
                let replaced = rows.iter().any(|(_, weight)| *weight < 0) && rows.iter().any(|(_, weight)| *weight > 0);
                let kind = move |weight: i64| match (weight > 0, replaced) {
                    (true, true) => "+U",
                    (true, false) => "+I",
                    (false, true) => "-U",
                    (false, false) => "-D",
                };
                let displayed = |(row, weight): (&Row, i64)| each(row, weight, Some(kind(weight))).collect::<Vec<_>>();
                rows.into_iter().flat_map(displayed).collect::<Vec<_>>()
            };
            keys.into_values().flat_map(of_key).collect()
        }
    }
}

/// Content of a table with a key after the changes of some `epochs`, where a row may replace another without retracting it: a step has
/// forgotten that one.
fn newest_rows<'a>(epochs: impl Iterator<Item = &'a Vec<(Row, i64)>>, written: &Written) -> Vec<Row> {
    let key_of = |row: &'a Row| written.key.iter().map(|column| row.0[*column].as_str()).collect::<Vec<_>>();
    let mut newest = BTreeMap::new();
    for changes in epochs {
        let last: BTreeMap<&Row, i64> = changes.iter().map(|(row, weight)| (row, *weight)).collect();
        for (row, _) in last.iter().filter(|(_, weight)| **weight < 0) {
            newest.remove(&key_of(row));
        }
        newest.extend(last.into_iter().filter(|(_, weight)| *weight > 0).map(|(row, _)| (key_of(row), row)));
    }
    newest.into_values().cloned().collect()
}

/// Content of a table after `changes`; the error is a row that was retracted more often than it was there.
fn content<'a>(changes: impl Iterator<Item = &'a (Row, i64)>, written: &Written) -> Result<Vec<Row>, Row> {
    if !written.updating && !written.key.is_empty() {
        // the newest row of each key counts
        let mut newest: BTreeMap<Vec<&str>, Row> = BTreeMap::new();
        for (row, _) in changes {
            let key = written.key.iter().map(|column| row.0[*column].as_str()).collect();
            let held = newest.entry(key).or_insert_with(|| row.clone());
            let list = row.0.last().filter(|_| written.has_column_lists).map_or("", |list| list.trim_matches('\''));
            for column in (0..row.0.len()).filter(|column| fills(list, *column)) {
                held.0[column].clone_from(&row.0[column]);
            }
        }
        return Ok(newest.into_values().collect());
    }
    let mut held: BTreeMap<&Row, i64> = BTreeMap::new();
    for (row, weight) in changes {
        *held.entry(row).or_default() += weight;
    }
    if let Some((row, _)) = held.iter().find(|(_, weight)| **weight < 0) {
        return Err((*row).clone());
    }
    let times = |(row, weight): (&Row, i64)| std::iter::repeat_n(row.clone(), usize::try_from(weight).unwrap_or(0));
    Ok(held.into_iter().flat_map(times).collect())
}

/// Difference between the rows, in whatever order they are; None if there is none.
fn differences(expected: &[Row], found: Vec<Row>, columns: Vec<String>) -> Option<Difference> {
    let mut counts: BTreeMap<&Row, i64> = BTreeMap::new();
    expected.iter().for_each(|row| *counts.entry(row).or_default() += 1);
    found.iter().for_each(|row| *counts.entry(row).or_default() -= 1);
    let side = |of: fn(i64) -> i64| -> Vec<Row> {
        let rows = counts.iter().map(|(row, count)| (*row, usize::try_from(of(*count)).unwrap_or(0)));
        rows.flat_map(|(row, count)| std::iter::repeat_n(row.clone(), count)).collect()
    };
    let (missing, unexpected) = (side(|count| count), side(|count| -count));
    let same = expected.len() - missing.len();
    (!missing.is_empty() || !unexpected.is_empty()).then_some(Difference { columns, missing, unexpected, same })
}

/// SQL's LIKE: `%` stands for any text, `_` for a character.
fn is_like(text: &str, pattern: &str) -> bool {
    let part = |c: char| match c {
        '%' => ".*".to_owned(),
        '_' => ".".to_owned(),
        c => regex::escape(c.encode_utf8(&mut [0; 4])),
    };
    let pattern: String = pattern.chars().map(part).collect();
    regex::Regex::new(&format!("(?s)^{pattern}$")).is_ok_and(|pattern| pattern.is_match(text))
}

impl Failure {
    /// The failure as an error at its place in the test.
    pub fn error(&self) -> Error {
        let what = match &self.variant {
            Some(variant) => format!("{}, {variant}", self.what),
            None => self.what.clone(),
        };
        let error = Error::data(what).at(self.place.clone());
        match &self.help {
            Some(help) => error.help(help.clone()),
            None => error,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_follow_like() {
        assert!(is_like("table \"t\": NULL (really)", "%NULL (_eally)"));
        assert!(!is_like("NULL here", "NULL"));
        assert!(is_like("two\nlines", "two%"));
    }

    #[test]
    fn rows_are_compared_as_multisets() {
        let row = |text: &str| Row(vec![text.to_owned()]);
        let found = differences(&[row("a"), row("a"), row("b")], vec![row("b"), row("a"), row("c")], vec!["x".into()]);
        let expected =
            Difference { columns: vec!["x".into()], missing: vec![row("a")], unexpected: vec![row("c")], same: 2 };
        assert_eq!(found, Some(expected));
        assert_eq!(differences(&[row("a")], vec![row("a")], Vec::new()), None);
    }
}
