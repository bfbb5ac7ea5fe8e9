//! The descriptions that a step had before its failing expressions were guarded: by `TRY_CAST`, by `NULLIF`, or by `expression_errors` = `null`.
//!
//! A row that gives NULL now ended the run then, so the rows in that state count the same. The search goes over text, because expressions
//! are also part of the names of columns and steps, and window functions are known by their text alone.

use std::collections::{HashSet, VecDeque};
use std::ops::Range;

/// Limit of the descriptions that are tried for each state.
const ATTEMPTS_MAX: usize = 5_000;

/// A part of a description, and the text that it may have been before.
type Edit = (Range<usize>, String);

/// True if `is_wanted` accepts a form of `text` with fewer guards. The lines of `read_columns` describe columns that no guard has made
/// nullable. Forms with few edits are tried first.
pub(crate) fn any_unguarded(text: &str, read_columns: &str, is_wanted: impl Fn(&str) -> bool) -> bool {
    let mut seen = HashSet::from([text.to_owned()]);
    let mut open = VecDeque::from([text.to_owned()]);
    while let Some(text) = open.pop_front().filter(|_| seen.len() < ATTEMPTS_MAX) {
        let edits = [try_casts(&text), nullifs(&text), wide_divisions(&text), nullable_columns(&text, read_columns)];
        for (range, before) in edits.into_iter().flatten() {
            let everywhere = text.replace(&text[range.clone()], &before);
            let once = [&text[..range.start], &before, &text[range.end..]].concat();
            for form in [everywhere, once].into_iter().filter(|form| seen.insert(form.clone())) {
                if is_wanted(&form) {
                    return true;
                }
                open.push_back(form);
            }
        }
    }
    false
}

fn try_casts(text: &str) -> Vec<Edit> {
    calls(text, "TRY_CAST(").map(|(range, inner)| (range, format!("CAST({inner})"))).collect()
}

fn nullifs(text: &str) -> Vec<Edit> {
    let operand_of = |(range, inner): (Range<usize>, &str)| {
        let forms = as_operand(&inner[..find_outside_parentheses(inner, ", ")?]);
        Some(forms.into_iter().map(move |form| (range.clone(), form)))
    };
    calls(text, "nullif(").filter_map(operand_of).flatten().collect()
}

/// Removes the casts that come of `NULLIF(y, 0)`, which is a BIGINT where `y` is an INT.
fn wide_divisions(text: &str) -> Vec<Edit> {
    let mut edits = Vec::new();
    for (range, inner) in calls(text, "CAST(") {
        if let Some((_, integer)) = inner.strip_suffix(" AS Decimal128(20, 0)").and_then(leading_bigint_cast) {
            edits.push((range.clone(), format!("CAST({integer} AS Decimal128(10, 0))")));
        }
        for operator in [" / ", " % "] {
            let divisor = text[range.end..].strip_prefix(operator).and_then(leading_bigint_cast);
            let Some((dividend, (length, divisor))) = inner.strip_suffix(" AS Int64").zip(divisor) else { continue };
            let whole = range.start..range.end + operator.len() + length;
            for dividend in as_operand(dividend) {
                let narrow = |divisor| (whole.clone(), format!("CAST({dividend}{operator}{divisor} AS Int64)"));
                edits.extend(as_operand(divisor).into_iter().map(narrow));
            }
        }
    }
    edits
}

fn nullable_columns(text: &str, read_columns: &str) -> Vec<Edit> {
    let column_at = |(start, _): (usize, &str)| {
        let line = text[start..].lines().next().filter(|line| !read_columns.contains(line))?;
        Some((start..start + line.len(), format!("{} false", line.strip_suffix(" true")?)))
    };
    text.match_indices("  column ").filter_map(column_at).collect()
}

/// The calls in `text` that begin with `opening`: the range of each, and the text between its parentheses.
fn calls<'a>(text: &'a str, opening: &'a str) -> impl Iterator<Item = (Range<usize>, &'a str)> {
    text.match_indices(opening).filter(|(start, _)| !text[..*start].ends_with('_')).filter_map(|(start, _)| {
        let rest = &text[start + opening.len()..];
        let inner = &rest[..find_outside_parentheses(rest, ")")?];
        Some((start..start + opening.len() + inner.len() + 1, inner))
    })
}

/// The length and the operand of a cast to BIGINT with which `text` begins.
fn leading_bigint_cast(text: &str) -> Option<(usize, &str)> {
    let (range, inner) = calls(text, "CAST(").next().filter(|(range, _)| range.start == 0)?;
    Some((range.end, inner.strip_suffix(" AS Int64")?))
}

/// The ways in which `value` may be printed beside an operator.
fn as_operand(value: &str) -> Vec<String> {
    let parenthesized = find_outside_parentheses(value, " ").map(|_| format!("({value})"));
    [value.to_owned()].into_iter().chain(parenthesized).collect()
}

fn find_outside_parentheses(text: &str, pattern: &str) -> Option<usize> {
    let mut depth = 0;
    for (at, character) in text.char_indices() {
        if depth == 0 && text[at..].starts_with(pattern) {
            return Some(at);
        }
        depth += i32::from(character == '(') - i32::from(character == ')');
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guards_are_removed_and_nothing_else() {
        let was = |now: &str, before: &str| any_unguarded(now, "  column \"r\" Int64 true\n", |form| form == before);
        assert!(was("TRY_CAST(s AS Int32) + TRY_CAST(s AS Int32)", "TRY_CAST(s AS Int32) + CAST(s AS Int32)"));
        assert!(was("x / nullif(f(a, b) - c, 0)", "x / (f(a, b) - c)"));
        assert!(was("CAST(x AS Int64) / nullif(CAST(y AS Int64), 0)", "CAST(x / y AS Int64)"));
        assert!(was("  column \"q\" Int64 true\n", "  column \"q\" Int64 false\n"));
        assert!(!was("  column \"r\" Int64 true\n", "  column \"r\" Int64 false\n"));
        assert!(!was("CAST(s AS Int32)", "TRY_CAST(s AS Int32)") && !was("x / nullif(y, 0)", "x / z"));
    }
}
