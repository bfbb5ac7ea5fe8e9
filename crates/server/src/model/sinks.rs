//! The newest rows of sinks: as processes report them, and as the API shows them.

use super::rows::{Column, columns_of, diff_of, row_texts};
use super::time;
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use highwater_runtime::metrics::Metrics;
use highwater_runtime::metrics::newest_rows::{NEWEST_ROWS_MAX, SinkRows};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The newest rows of all sinks, in the plan's order.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Sinks(Vec<Sink>);

#[derive(Debug, Serialize, Deserialize)]
struct Sink {
    table: String,
    columns: Vec<Column>,
    /// The oldest first.
    rows: Vec<Row>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Row {
    at: Micros,
    diff: i64,
    /// The text of a JSON list: see [`row_texts`].
    values: String,
}

impl Sink {
    fn of(SinkRows { table, schema, batches }: SinkRows) -> Result<Sink> {
        let mut sink = Sink { table, columns: columns_of(&schema), rows: Vec::new() };
        for (at, batch) in batches {
            let has_weights = batch.num_columns() > sink.columns.len();
            let diffs = if has_weights { diff_of(&batch) } else { vec![1; batch.num_rows()] };
            let rows = row_texts(&batch, has_weights)?.into_iter().zip(diffs);
            sink.add(rows.map(|(values, diff)| Row { at, diff, values }));
        }
        Ok(sink)
    }

    fn add(&mut self, rows: impl IntoIterator<Item = Row>) {
        self.rows.extend(rows);
        self.rows.sort_by_key(|row| row.at);
        self.rows.drain(..self.rows.len().saturating_sub(NEWEST_ROWS_MAX));
    }

    fn to_json(&self) -> String {
        let newest_first = || self.rows.iter().rev();
        let rows = newest_first().map(|row| row.values.as_str()).collect::<Vec<_>>().join(",");
        let diff = json!(newest_first().map(|row| row.diff).collect::<Vec<_>>());
        let at = json!(newest_first().map(|row| time(row.at)).collect::<Vec<_>>());
        let (table, columns) = (json!(self.table), json!(self.columns));
        format!("{{\"table\":{table},\"columns\":{columns},\"rows\":[{rows}],\"diff\":{diff},\"at\":{at}}}")
    }
}

impl Sinks {
    /// The rows of the process that has `metrics`.
    pub fn of(metrics: &Metrics) -> Result<Sinks> {
        let sink = |rows: SinkRows| {
            let place = format!("table \"{}\"", rows.table);
            Sink::of(rows).map_err(|error: Error| error.within(place))
        };
        metrics.newest_rows().into_iter().map(sink).collect::<Result<_>>().map(Sinks)
    }

    /// Adds the rows of another process of the same run, and keeps the newest.
    pub fn merge(mut self, other: Sinks) -> Sinks {
        self.0.iter_mut().zip(other.0).for_each(|(own, more)| own.add(more.rows));
        self
    }

    /// The API's answer: a list of `{table, columns, rows, diff, at}`.
    pub fn to_json(&self) -> String {
        format!("[{}]", self.0.iter().map(Sink::to_json).collect::<Vec<_>>().join(","))
    }
}
