//! `highwater show rows`: a SELECT over the materialized views of a server's pipeline.

use super::client::Output;
use super::pipelines::PipelineArguments;
use crate::cli::local::tables::table;
use crate::cli::{print_data, print_styled};
use clap::Args;
use highwater_core::error::{Error, Result};
use highwater_server::model::rows::Column;
use reqwest::Method;
use serde::Deserialize;
use serde_json::json;
use std::io::Write;

/// Arguments of `show rows`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    pipeline: PipelineArguments,
    /// The SELECT statement to run
    #[arg(value_name = "SQL")]
    sql: String,
    /// Write the rows in Arrow's IPC format, for the Python module
    #[arg(long, hide = true)]
    arrow: bool,
    /// Write the lines of a subscription in that format
    #[arg(long, hide = true, conflicts_with = "arrow")]
    changes: bool,
}

#[derive(Deserialize)]
struct Answer {
    columns: Vec<Column>,
}

/// Prints the rows of the query.
pub fn run(arguments: &Arguments) -> Result<()> {
    let PipelineArguments { name, server } = &arguments.pipeline;
    let client = server.client()?;
    let body = json!({ "sql": arguments.sql }).to_string();
    if arguments.changes {
        let query = [("sql", arguments.sql.clone()), ("arrow", true.to_string())];
        return client.copy(&["pipelines", name, "subscribe"], &query);
    }
    if arguments.arrow {
        let rows = client.post_for_arrow(&["pipelines", name, "query"], body)?;
        let written = std::io::stdout().write_all(&rows).and_then(|()| std::io::stdout().flush());
        return written.map_err(|error| Error::unavailable(format!("standard output: {error}")));
    }
    let text = client.request_text(Method::POST, &["pipelines", name, "query"], &[], Some(body))?;
    if server.output == Output::Json {
        return print_data(text);
    }
    let answer: Answer = serde_json::from_str(&text).map_err(|error| client.invalid_response(&error.to_string()))?;
    let mut table = table(answer.columns.iter().map(|column| &column.name));
    // the values are taken as they are written: a decimal would not survive a parser
    for row in items(&text).into_iter().filter_map(|field| field.strip_prefix("\"rows\":")).flat_map(items) {
        table.add_row(items(row).into_iter().map(cell));
    }
    print_styled(table.trim_fmt())
}

/// The texts of the elements of a JSON list, or of the fields of an object. `json` must be valid.
fn items(json: &str) -> Vec<&str> {
    let (mut items, mut start, mut depth) = (Vec::new(), 0, 0);
    let (mut in_string, mut is_escaped) = (false, false);
    for (at, byte) in json.bytes().enumerate() {
        match byte {
            b'"' if !is_escaped => in_string = !in_string,
            _ if in_string => {}
            b'[' | b'{' => {
                depth += 1;
                start = if depth == 1 { at + 1 } else { start };
            }
            b',' | b']' | b'}' if depth == 1 => {
                items.extend(Some(json[start..at].trim()).filter(|item| !item.is_empty()));
                start = at + 1;
            }
            b']' | b'}' => depth -= 1,
            _ => {}
        }
        is_escaped = byte == b'\\' && !is_escaped;
    }
    items
}

fn cell(json: &str) -> String {
    match json {
        "null" => "NULL".to_owned(),
        _ => serde_json::from_str(json).unwrap_or_else(|_| json.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_keep_their_digits_and_their_commas() {
        let row = r#"[123456789012345678901.23, "a\\", "\",]", [1,{"b":2}], null]"#;
        let cells: Vec<String> = items(row).into_iter().map(cell).collect();
        assert_eq!(cells, ["123456789012345678901.23", "a\\", "\",]", r#"[1,{"b":2}]"#, "NULL"]);
        assert!(items("[]").is_empty());
    }
}
