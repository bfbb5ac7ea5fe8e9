//! Conditions in JSON paths: `[?(@.price > 10 && @.name != 'x')]`.

use super::{Reader, Step, follow};
use crate::json_text::scalar;
use std::cmp::Ordering;

/// A condition on a value. It is true if all terms of one of these lists are.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Condition(Vec<Vec<Term>>);

#[derive(Debug, Clone, PartialEq)]
enum Term {
    /// The value has this part.
    Has(Vec<Step>),
    Compared(Side, &'static str, Side),
    Nested(Condition),
    Not(Box<Term>),
}

#[derive(Debug, Clone, PartialEq)]
enum Side {
    Part(Vec<Step>),
    /// The JSON text of a constant.
    Constant(String),
}

/// Operators, longer ones first.
const OPERATORS: [&str; 6] = ["==", "!=", "<=", ">=", "<", ">"];

impl Condition {
    /// Reads a condition in parentheses.
    pub fn read(reader: &mut Reader) -> Option<Condition> {
        Self::nested(reader, 0)
    }

    fn nested(reader: &mut Reader, depth: usize) -> Option<Condition> {
        const NESTED_MAX: usize = 64;
        reader.skip_space();
        if depth > NESTED_MAX || !reader.take("(") {
            return None;
        }
        let mut either = vec![vec![Term::read(reader, depth)?]];
        loop {
            reader.skip_space();
            if reader.take("&&") {
                either.last_mut()?.push(Term::read(reader, depth)?);
            } else if reader.take("||") {
                either.push(vec![Term::read(reader, depth)?]);
            } else {
                return reader.take(")").then_some(Condition(either));
            }
        }
    }

    pub fn holds(&self, value: &str) -> bool {
        self.0.iter().any(|terms| terms.iter().all(|term| term.holds(value)))
    }
}

impl Term {
    fn read(reader: &mut Reader, depth: usize) -> Option<Term> {
        reader.skip_space();
        if reader.take("!") {
            reader.skip_space();
            return Some(Term::Not(Box::new(Term::Nested(Condition::nested(reader, depth + 1)?))));
        }
        if reader.rest.starts_with('(') {
            return Condition::nested(reader, depth + 1).map(Term::Nested);
        }
        let left = Side::read(reader)?;
        reader.skip_space();
        match OPERATORS.into_iter().find(|operator| reader.take(operator)) {
            Some(operator) => {
                reader.skip_space();
                Some(Term::Compared(left, operator, Side::read(reader)?))
            }
            None => match left {
                Side::Part(steps) => Some(Term::Has(steps)),
                Side::Constant(_) => None,
            },
        }
    }

    fn holds(&self, value: &str) -> bool {
        match self {
            Term::Has(steps) => follow(value, steps).is_some(),
            Term::Nested(condition) => condition.holds(value),
            Term::Not(term) => !term.holds(value),
            Term::Compared(left, operator, right) => {
                let (Some(left), Some(right)) = (left.of(value), right.of(value)) else { return *operator == "!=" };
                let order = compared(left, right);
                match *operator {
                    "==" => order == Some(Ordering::Equal),
                    "!=" => order != Some(Ordering::Equal),
                    "<" => order == Some(Ordering::Less),
                    ">" => order == Some(Ordering::Greater),
                    "<=" => order.is_some_and(Ordering::is_le),
                    _ => order.is_some_and(Ordering::is_ge),
                }
            }
        }
    }
}

impl Side {
    fn read(reader: &mut Reader) -> Option<Side> {
        if reader.take("@") {
            let steps = reader.steps()?;
            let single = |step: &Step| matches!(step, Step::Member(_) | Step::Element(_));
            return steps.iter().all(single).then_some(Side::Part(steps));
        }
        if reader.rest.starts_with(['"', '\'']) {
            return serde_json::to_string(&reader.quoted()?).ok().map(Side::Constant);
        }
        let end = reader.rest.find(|c: char| !(c.is_ascii_alphanumeric() || matches!(c, '-' | '+' | '.')))?;
        let (constant, rest) = reader.rest.split_at(end);
        reader.rest = rest;
        serde_json::from_str::<serde_json::Value>(constant).ok().map(|_| Side::Constant(constant.to_owned()))
    }

    fn of<'a>(&'a self, value: &'a str) -> Option<&'a str> {
        match self {
            Side::Part(steps) => follow(value, steps),
            Side::Constant(constant) => Some(constant),
        }
    }
}

/// The order of two JSON values of the same kind.
fn compared(left: &str, right: &str) -> Option<Ordering> {
    match (left.as_bytes().first()?, right.as_bytes().first()?) {
        (b'"', b'"') => Some(scalar(left)?.cmp(&scalar(right)?)),
        (b'-' | b'0'..=b'9', b'-' | b'0'..=b'9') => match (left.parse::<i64>(), right.parse::<i64>()) {
            (Ok(left), Ok(right)) => Some(left.cmp(&right)),
            _ => left.parse::<f64>().ok()?.partial_cmp(&right.parse().ok()?),
        },
        _ => (left == right).then_some(Ordering::Equal),
    }
}
