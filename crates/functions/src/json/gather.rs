//! `JSON_OBJECTAGG` and `JSON_ARRAYAGG`.
//!
//! They get values that are JSON already. The state of a group is a text: its elements or members with commas between them. Results do not
//! depend on the order of rows, so elements are sorted: numbers by value, before them `null` and booleans, then everything else as text.

use crate::json_text::path::{elements, members};
use crate::json_text::{canonical, quoted};
use arrow::array::{Array, ArrayRef, AsArray, StringArray};
use arrow::datatypes::DataType;
use highwater_core::error::{Error, Result};
use highwater_plan::expr::{Accumulate, AggregateFunction};
use std::cmp::Ordering;
use std::sync::Arc;

/// The aggregate functions, whose last argument is what the hidden function `json_item` returns.
pub(crate) fn all_aggregates() -> Vec<AggregateFunction> {
    let made = |name, arguments: usize, make: fn() -> Box<dyn Accumulate>| {
        AggregateFunction::new(name, vec![DataType::Utf8; arguments], [DataType::Utf8], DataType::Utf8, make)
    };
    vec![
        made("json_objectagg", 2, || Box::new(Gathered { groups: Vec::new(), object: true })),
        made("json_arrayagg", 1, || Box::new(Gathered { groups: Vec::new(), object: false })),
    ]
}

struct Gathered {
    groups: Vec<String>,
    object: bool,
}

impl Gathered {
    fn add(&mut self, group: usize, text: &str) {
        let group = &mut self.groups[group];
        if !group.is_empty() {
            group.push(',');
        }
        group.push_str(text);
    }
}

impl Accumulate for Gathered {
    fn accumulate(&mut self, arguments: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.groups.resize_with(count, String::new);
        let values = arguments[arguments.len() - 1].as_string::<i32>();
        for (row, group) in groups.iter().enumerate().filter(|(row, _)| values.is_valid(*row)) {
            if !self.object {
                self.add(*group, values.value(row));
                continue;
            }
            let keys = arguments[0].as_string::<i32>();
            if keys.is_null(row) {
                return Err(Error::data("JSON_OBJECTAGG: a key is NULL")
                    .help("leave such rows out with FILTER (WHERE key IS NOT NULL)"));
            }
            self.add(*group, &format!("{}:{}", quoted(keys.value(row)), values.value(row)));
        }
        Ok(())
    }

    fn merge(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.groups.resize_with(count, String::new);
        for (state, group) in states[0].as_string::<i32>().iter().zip(groups) {
            if let Some(state) = state.filter(|state| !state.is_empty()) {
                self.add(*group, state);
            }
        }
        Ok(())
    }

    fn states(&mut self) -> Result<Vec<ArrayRef>> {
        Ok(vec![Arc::new(StringArray::from(std::mem::take(&mut self.groups)))])
    }

    fn results(&mut self) -> Result<ArrayRef> {
        let result = if self.object { object } else { array };
        let results = std::mem::take(&mut self.groups).iter().map(|group| result(group)).collect::<Result<Vec<_>>>()?;
        Ok(Arc::new(StringArray::from(results)))
    }

    fn bytes(&self) -> usize {
        self.groups.iter().map(|group| group.capacity() + size_of::<String>()).sum()
    }
}

fn array(group: &str) -> Result<String> {
    let text = format!("[{group}]");
    let mut elements = elements(&text).unwrap_or_default();
    elements.sort_unstable_by(|one, other| order(one, other));
    Ok(format!("[{}]", elements.join(",")))
}

fn object(group: &str) -> Result<String> {
    let text = format!("{{{group}}}");
    let mut names: Vec<_> = members(&text).unwrap_or_default().into_iter().map(|(name, _)| name).collect();
    names.sort_unstable();
    if let Some(twice) = names.windows(2).find(|names| names[0] == names[1]) {
        return Err(Error::data(format!("JSON_OBJECTAGG: the key '{}' comes twice in a group", twice[0]))
            .help("also group by the key in a subquery in FROM, and choose one value there"));
    }
    Ok(canonical(&text).unwrap_or(text))
}

/// The order of elements in an array.
fn order(one: &str, other: &str) -> Ordering {
    let kind = |text: &str| match text.as_bytes().first() {
        Some(b'n') => 0,
        Some(b't' | b'f') => 1,
        Some(b'-' | b'0'..=b'9') => 2,
        _ => 3,
    };
    let number = |text: &str| text.parse::<f64>().unwrap_or_default();
    let numbers = || if kind(one) == 2 { number(one).total_cmp(&number(other)) } else { Ordering::Equal };
    kind(one).cmp(&kind(other)).then_with(numbers).then_with(|| one.cmp(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The result of `function` for one group whose rows come in two parts, and in the other order.
    fn check(function: usize, rows: &[[Option<&str>; 2]], expected: &str) {
        let function = &all_aggregates()[function];
        let arguments = function.arguments().len();
        for reversed in [false, true] {
            let mut rows = rows.to_vec();
            if reversed {
                rows.reverse();
            }
            let states: Vec<ArrayRef> = rows
                .chunks(2)
                .map(|rows| {
                    let column =
                        |place: usize| Arc::new(rows.iter().map(|row| row[place]).collect::<StringArray>()) as ArrayRef;
                    let mut part = made(function);
                    part.accumulate(&[column(0), column(1)][2 - arguments..], &vec![0; rows.len()], 1).unwrap();
                    part.states().unwrap().remove(0)
                })
                .collect();
            let mut whole = made(function);
            for state in states {
                whole.merge(&[state], &[0], 1).unwrap();
            }
            let result =
                whole.results().map_or_else(|error| error.to_string(), |r| r.as_string::<i32>().value(0).into());
            assert_eq!(result, expected);
        }
    }

    fn made(function: &AggregateFunction) -> Gathered {
        Gathered { groups: Vec::new(), object: function.arguments().len() == 2 }
    }

    #[test]
    fn results_do_not_depend_on_the_order_of_rows() {
        let values = ["10", "9", "\"b\"", "null", "{\"a\":1}", "true", "\"a,b\"", "-1.5"];
        let mut rows = values.map(|value| [None, Some(value)]).to_vec();
        rows.push([None, None]);
        check(1, &rows, "[null,true,-1.5,9,10,\"a,b\",\"b\",{\"a\":1}]");
        check(0, &[[Some("b"), Some("1")], [Some("c"), None], [Some("a\""), Some("[1]")]], "{\"a\\\"\":[1],\"b\":1}");
        check(
            0,
            &[[Some("b"), Some("1")], [Some("b"), Some("1")]],
            "JSON_OBJECTAGG: the key 'b' comes twice in a group",
        );
        check(0, &[[Some("b"), None]], "{}");
    }
}
