//! Rephrases DataFusion's errors: with SQL names of types, and with advice.

use super::error_texts::cause_of;
use super::from::windows::WINDOW_COLUMNS;
use crate::text::place::{Text, lower_first};
use arrow::datatypes::DataType;
use datafusion_common::{DataFusionError, SchemaError};
use highwater_core::error::{Cause, Error, nearest};
use highwater_plan::{generated_names, type_name};
use regex::{Captures, Regex};
use sqlparser::tokenizer::{Location, Span};
use std::collections::HashSet;
use std::sync::LazyLock;

impl Text<'_> {
    /// Rephrases DataFusion's error about a statement and puts it at the place that it names, else at `otherwise`.
    pub(crate) fn datafusion_error(&self, error: DataFusionError, otherwise: Span) -> Error {
        let span = known_span(&error).unwrap_or(otherwise);
        let own_error = find_error(&error).unwrap_or_else(|| {
            let own = rephrase(&error);
            match self.excerpt(Span::new(span.start, span.start)).quoted() {
                Some(text) if own.advice().is_some() && nearest_column(&error).is_none() => {
                    own.help(format!("a string needs single quotes: '{text}'; double quotes are for identifiers"))
                }
                _ if own.cause() == Some(Cause::UnknownColumn) && self.is_before_lambda_arrow(span) => own.help(
                    "if this is a lambda: only transform, filter, reduce, any_match, all_match and array_first take one, after the array",
                ),
                _ => own,
            }
        });
        self.error_over(own_error.with_texts(generated_names::hide), span)
    }

    /// True if `->` follows `span`, and no constant key or position of JSON follows that.
    fn is_before_lambda_arrow(&self, span: Span) -> bool {
        let excerpt = self.excerpt(span);
        let rest: String = excerpt.text.chars().skip((excerpt.column + excerpt.length).saturating_sub(1)).collect();
        let body = rest.trim_start().strip_prefix("->").unwrap_or_default();
        body.trim_start().starts_with(|first: char| first.is_alphabetic() || first == '(')
    }
}

/// The place that DataFusion's error names, if there is one.
pub(crate) fn known_span(error: &DataFusionError) -> Option<Span> {
    let span = error.diagnostic().and_then(|diagnostic| diagnostic.span)?;
    let location = |place: datafusion_common::Location| Location::new(place.line, place.column);
    Some(Span::new(location(span.start), location(span.end))).filter(|span| span.start.line > 0)
}

fn find_error(error: &DataFusionError) -> Option<Error> {
    match error.find_root() {
        DataFusionError::External(inner) => inner.downcast_ref::<Error>().cloned(),
        _ => None,
    }
}

/// Prefix of the column aliases that the rewrite of a row-valued IN generates. Help texts do not show them.
pub(crate) const ROW_VALUE: &str = "row value";

/// A message, and advice if there is any.
type Rephrased = (String, Option<String>);

/// A regular expression for a message of DataFusion, and the function that makes our message and advice (may be empty) from its match.
type Rule = (&'static str, fn(&Captures) -> (String, &'static str));

const RULES: &[Rule] = &[
    (r"Cannot coerce arithmetic expression (.+) ([-+*/%]) (.+) to valid types", |c| {
        let time = [&c[1], &c[3]].iter().any(|side| side.starts_with("Timestamp") || side.starts_with("Date"));
        let help = match time {
            true => "add an interval to a time: … + INTERVAL '5' SECOND",
            false => "both sides must be numbers; CAST(… AS BIGINT) converts a string",
        };
        (format!("{} {} {} cannot be computed", sql(&c[1]), &c[2], sql(&c[3])), help)
    }),
    (r"Cannot infer common type for bitwise operation .+ BIT_XOR ", |_| {
        ("^ is the exclusive or of integers".into(), "for a power write power(x, 2)")
    }),
    (r"Cannot infer common argument type for comparison operation (.+) (?:=|!=|<=|>=|<|>|IS .*) (.+)$", |c| {
        let time = [&c[1], &c[2]].iter().any(|side| side.starts_with("Timestamp"));
        let help = match time {
            true => "a time is compared with a time: TIMESTAMP '2026-01-01 00:00:00', or to_timestamp_millis(number)",
            false => "convert one side to the type of the other with CAST(… AS type)",
        };
        (format!("{} cannot be compared with {}", sql(&c[1]), sql(&c[2])), help)
    }),
    (r#"column "(?:[^".]*\.)?([^".]+)" must appear in the GROUP BY"#, |c| {
        let help = "add it to GROUP BY, or aggregate it: max(…), first_value(…)";
        (format!("column '{}' must appear in GROUP BY or in an aggregate", &c[1]), help)
    }),
    (r"Failed to coerce (?:then|case) \((.+)\) and (?:else|when) \((.+)\) to common types", |c| {
        let help = "give both branches the same type with CAST(… AS type)";
        (format!("a CASE gives {} in one branch and {} in another", sql(&c[1]), sql(&c[2])), help)
    }),
    (r"Cannot cast string '(.*)' to value of (.+) type", |c| {
        (format!("'{}' is not a value of type {}", &c[1], sql(&c[2])), "")
    }),
    (r"Error parsing timestamp from '(.*)':", |c| {
        (format!("'{}' is not a time", &c[1]), "write one such as '2026-01-01 00:00:00'")
    }),
    (r#"Invalid input syntax for type interval: "(.*)""#, |c| {
        (format!("'{}' is not an interval", &c[1]), "write one such as INTERVAL '5' MINUTE")
    }),
    (r"Unary operator '(.+)' requires a boolean expression, got (.+)$", |c| {
        (format!("{} takes a BOOLEAN, but this is {}", &c[1], sql(&c[2])), "compare it with something")
    }),
    (r"Cannot create filter with non-boolean predicate '.*' returning (.+)$", |c| {
        (format!("a condition is a BOOLEAN, but this is {}", sql(&c[1])), "compare it with something")
    }),
    (r"Aggregate functions are not allowed in the WHERE clause", |_| {
        ("aggregate functions are not allowed in WHERE".into(), "filter on aggregates with HAVING, after GROUP BY")
    }),
    (r"Aggregate function calls cannot be nested: '(\w+)\(.* is nested inside '(\w+)\(", |c| {
        let help = "aggregate first in a subquery in FROM, with a window in its GROUP BY";
        (format!("aggregate functions cannot be nested: {} in {}", &c[1], &c[2]), help)
    }),
    (r"unnest\(\) can only be applied to array", |_| {
        ("unnest takes a list".into(), "split_words(text) and string_to_array(text, ',') turn a string into a list")
    }),
    (r"Too many columns! The subquery", |_| {
        let help = "to compare several columns, write (a, b) IN (SELECT x, y FROM …)";
        ("a subquery that is compared with a value must return one column".into(), help)
    }),
    (r"annot access field at argument \d+: type (.+) is not Struct", |c| {
        (
            format!("{} has no fields", sql(&c[1])),
            "only the fields of a ROW and the keys of a MAP can be accessed this way",
        )
    }),
    (r"Unsupported Interval Expression", |_| {
        (
            "this interval cannot be read".into(),
            "write one such as INTERVAL '1:30' HOUR TO MINUTE, or INTERVAL '90' MINUTE",
        )
    }),
    (r"Unsupported ast node in sqltorel: (\w+)", |c| {
        (format!("an expression of this kind ({}) is not supported", &c[1]), "")
    }),
    (r"not supported for non-string expr: \w+", |_| {
        ("this access to a field is not supported".into(), "write value['field']")
    }),
    (r"Invalid qualifier (\S+\.\S+)", |c| {
        (format!("'{}' is no table", &c[1]), "the fields of a ROW are selected one by one")
    }),
    (r"Invalid qualifier (\S+)", |c| {
        (format!("the FROM of this SELECT has no table '{}'", &c[1]), "list the columns of an outer query one by one")
    }),
    (r"Placeholder '(\S+)' was not provided a value", |c| {
        (
            format!("parameter {} has no value", &c[1]),
            "write the value in its place; only the PostgreSQL port binds parameters",
        )
    }),
    (r"Field (\S+) not found in struct", |c| (format!("unknown field '{}'", &c[1]), "")),
    (r"'(\w+)' does not support zero arguments", |c| (format!("function '{}' needs arguments", &c[1]), "")),
    (r"Function '(\w+)' expects (\d+) arguments? but received (\d+)", |c| {
        let plural = if &c[2] == "1" { "" } else { "s" };
        (format!("function '{}' takes {} argument{plural}, but {} are given", &c[1], &c[2], &c[3]), "")
    }),
    // errors of a program's own functions about their arguments
    (r"(\w+\(\) takes \d+ arguments?, not \d+)", |c| (c[1].to_owned(), "")),
    (r"(argument \d+ of \w+\(\)) is (.+?), not (.+?)\.? No function matches", |c| {
        (format!("{} is {}, not {}", &c[1], sql(&c[2]), sql(&c[3])), "")
    }),
    (r"argument types '(?:try_)?to_uuid\((.*?)\)'\. You might", |c| {
        (format!("{} cannot be cast to UUID", sql(&c[1])), "a UUID is made from a STRING or from BYTES")
    }),
    (r"argument types '(\w+)\((.*?)\)'\. You might", |c| {
        let types: Vec<String> = split_types(&c[2]).into_iter().map(sql).collect();
        let has_variant = types.iter().any(|name| name.split([' ', ',']).any(|word| word.starts_with("VARIANT")));
        let help = if has_variant { "cast the VARIANT first: CAST(payload.price AS DOUBLE)" } else { "" };
        (format!("function '{}' does not take {}", &c[1], types.join(", ")), help)
    }),
];

static COMPILED: LazyLock<Vec<Regex>> =
    LazyLock::new(|| RULES.iter().map(|(rule, _)| Regex::new(rule).expect("the rules are tested")).collect());

/// Rephrases DataFusion's error, with advice if there is any.
pub(crate) fn rephrase(error: &DataFusionError) -> Error {
    let (message, help) = match error.find_root() {
        DataFusionError::SchemaError(schema_error, _) => match schema_error.as_ref() {
            SchemaError::FieldNotFound { field, valid_fields } => {
                let names: Vec<&str> = valid_fields.iter().map(|field| field.name()).collect();
                let help = match nearest_column(error) {
                    Some(near) => format!("did you mean '{near}'?"),
                    None if WINDOW_COLUMNS.contains(&field.name()) => {
                        "this column comes from a window function: FROM tumble(table, time, INTERVAL '1' MINUTE)".into()
                    }
                    None if names.iter().any(|name| name.starts_with(ROW_VALUE)) => {
                        "check its spelling, or put the table's name or alias before it".into()
                    }
                    None if names.is_empty() => "no columns are in scope here".into(),
                    None => list_columns(&names),
                };
                (format!("unknown column '{}'", field.flat_name()), Some(help))
            }
            SchemaError::AmbiguousReference { field } => (
                format!("column '{}' is ambiguous", field.name()),
                Some("put the table's name or alias before it".into()),
            ),
            other => (lower_first(&other.to_string()), None),
        },
        root => in_our_words(&root.strip_backtrace()),
    };
    let rephrased = help.into_iter().fold(Error::invalid(message), Error::help);
    cause_of(error).into_iter().fold(rephrased, Error::with_cause)
}

/// The column that was probably meant, if `error` is about an unknown one.
fn nearest_column(error: &DataFusionError) -> Option<&str> {
    let DataFusionError::SchemaError(error, _) = error.find_root() else { return None };
    let SchemaError::FieldNotFound { field, valid_fields } = error.as_ref() else { return None };
    nearest(field.name(), valid_fields.iter().map(|field| field.name()))
}

/// Advice that lists the columns `names`. A computed column without an alias has DataFusion's text of it as its name, and is left out.
fn list_columns(names: &[&str]) -> String {
    let mut seen = HashSet::new();
    let is_written = |name: &&str| !name.contains(['(', '\0']) && !generated_names::is_generated(name);
    let written: Vec<&str> = names.iter().copied().filter(is_written).filter(|name| seen.insert(*name)).collect();
    if written.is_empty() {
        return "the columns here have no names; give them one with AS".to_owned();
    }
    format!("the columns here are {}", written.join(", "))
}

/// `text` from its list of argument types on, if a candidate takes that many. Before the list DataFusion reports the mismatch with only one
/// of the candidates, which may be about the number of arguments.
fn without_wrong_count(text: &str) -> Option<&str> {
    let (before, _) = text.split_once("argument types '")?;
    let (_, count) = before.split_once(" arguments but received ")?;
    let count: usize = count.split(|digit: char| !digit.is_ascii_digit()).next()?.parse().ok()?;
    let mut signatures = text.split_once("Candidate functions:")?.1.trim().lines().map(|line| candidate(line.trim()));
    signatures.any(|signature| signature.split(", ").count() == count).then(|| &text[before.len()..])
}

fn in_our_words(text: &str) -> Rephrased {
    let text = without_wrong_count(text).unwrap_or(text);
    // Some messages list all candidates below the first line.
    let candidates = text.split_once("Candidate functions:").map(|(_, list)| {
        let mut list: Vec<String> =
            list.lines().map(str::trim).filter(|line| !line.is_empty()).map(candidate).collect();
        list.dedup();
        format!("possible: {}", list.join(", "))
    });
    let candidates = candidates.filter(|list| !list.contains("UserDefined"));
    for ((_, rewrite), rule) in RULES.iter().zip(COMPILED.iter()) {
        if let Some(found) = rule.captures(text) {
            let (message, help) = rewrite(&found);
            return (message, if help.is_empty() { candidates } else { Some(help.to_owned()) });
        }
    }
    let text = text.split_once(": ").filter(|(kind, _)| kind.contains("rror")).map_or(text, |(_, rest)| rest);
    let text = text.trim().trim_end_matches('.');
    let (first, rest) = text.split_once('\n').map_or((text, ""), |(first, rest)| (first.trim(), rest.trim()));
    let rest = candidates.unwrap_or_else(|| rest.to_owned());
    (lower_first(first.trim_end_matches('.')), (!rest.is_empty()).then_some(rest))
}

/// The SQL name of a type that is given by its Arrow name.
fn sql(arrow: &str) -> String {
    match arrow.trim() {
        "Timestamp(µs)" => "TIMESTAMP".into(),
        text => match text.parse::<DataType>() {
            Ok(DataType::Decimal256(..)) => "NUMERIC".into(),
            Ok(data_type) => type_name(&data_type),
            Err(_) => text.replace("Utf8", "STRING").replace("Int64", "BIGINT").replace("Int32", "INT"),
        },
    }
}

/// Splits `list` at the commas outside of parentheses.
fn split_types(list: &str) -> Vec<&str> {
    let (mut parts, mut depth, mut start) = (Vec::new(), 0, 0);
    for (at, c) in list.char_indices() {
        match c {
            '(' => depth += 1,
            ')' => depth -= 1,
            ',' if depth == 0 => {
                parts.push(&list[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    parts.push(&list[start..]);
    parts
}

/// Rewrites a signature such as `avg(Float64)` with SQL names of types.
fn candidate(signature: &str) -> String {
    let Some((name, arguments)) = signature.split_once('(') else { return signature.to_owned() };
    let word = |argument: &str| -> String {
        let (kind, times) = match argument.trim().split_once('(') {
            Some((kind, times)) => (kind, times.trim_end_matches(')').parse().unwrap_or(0)),
            None => (argument.trim(), 1),
        };
        let name = match kind {
            "Decimal" => "DECIMAL",
            "Duration" | "Interval" => "INTERVAL",
            "String" => "STRING",
            "Numeric" => "a number",
            "Any" => "anything",
            _ if times == 0 => return sql(argument),
            _ => return sql(kind),
        };
        vec![name; times.max(1)].join(", ")
    };
    let arguments = arguments.strip_suffix(')').unwrap_or(arguments);
    format!("{name}({})", split_types(arguments).into_iter().map(word).collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_have_their_names_in_sql() {
        assert_eq!(sql("Timestamp(µs)"), "TIMESTAMP");
        assert_eq!(sql("Int32"), "INT");
        assert_eq!(candidate("substr(String, Int64)"), "substr(STRING, BIGINT)");
        assert_eq!(candidate("abs(Numeric(1))"), "abs(a number)");
        assert_eq!(split_types("Decimal128(10, 2), Utf8"), ["Decimal128(10, 2)", " Utf8"]);
    }
}
