//! Writes recorded epochs as a test: their records, the watermarks that they had, and what the pipeline makes of them.

use crate::cli::local::definition::Definition;
use crate::testing::{self, Options};
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{DataType, Field, Schema};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use highwater_connector::Gives;
use highwater_core::batch::changes::weights;
use highwater_core::batch::variant::{is_variant, json_texts};
use highwater_core::batch::{Batch, from_arrow, with_weight};
use highwater_core::error::{Error, Result};
use highwater_core::time::{Watermark, format_micros};
use highwater_format::change::to_weighted_rows;
use highwater_plan::{Action, Connectors, Plan, SourceStep, StepId};
use highwater_runtime::replay::{EpochInput, RunningReplay, Written};
use highwater_sql::Text;
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Limit for the records of a test, which is a file that people read and edit.
pub(super) const RECORDS_MAX: u64 = 10_000;

/// The statements by which the test in `file` names `definition`.
pub(super) fn head(definition: &Definition, file: &Path) -> Result<String> {
    let resolved =
        |path: &Path| path.canonicalize().map_err(|error| Error::invalid(format!("{}: {error}", path.display())));
    let folder = resolved(file.parent().filter(|folder| *folder != Path::new("")).unwrap_or(Path::new(".")))?;
    let pipeline = resolved(&definition.file)?;
    let shared = folder.components().zip(pipeline.components()).take_while(|(one, other)| one == other).count();
    let up = folder.components().skip(shared).map(|_| Path::new("..").as_os_str());
    let path: PathBuf = up.chain(pipeline.iter().skip(shared)).collect();
    let settings = definition.set.iter().map(|(key, value)| format!("SET {} = {};\n", quoted(key), quoted(value)));
    Ok(format!("USE PIPELINE {};\n{}", quoted(&path.to_string_lossy()), settings.collect::<String>()))
}

/// The statements of a test of `plan`, which is `replaying`: all but those that name the pipeline.
pub(super) fn statements(plan: &Plan, mut replaying: RunningReplay) -> Result<String> {
    let mut tables: Vec<Content> = replaying.tables.iter().map(|table| Content::new(plan, table)).collect();
    while let Some(results) = replaying.next_epoch() {
        for (index, table) in tables.iter_mut().enumerate() {
            table.add(results.rows.iter().filter(|(of, _)| *of == index).map(|(_, rows)| rows))?;
        }
    }
    let inputs = replaying.take_inputs();
    replaying.finish().1?;
    let mut text = String::new();
    if plan.sources().any(|(_, source)| source.time.is_some()) {
        text.push_str("HOLD WATERMARK;\n");
    }
    let mut marks = BTreeMap::new();
    for of_epoch in inputs.chunk_by(|one, other| one.epoch == other.epoch) {
        let statements = epoch_statements(plan, of_epoch, &mut marks)?;
        if !statements.is_empty() {
            text.push_str(&format!("\n-- epoch {}\n{statements}", of_epoch[0].epoch));
        }
    }
    // a test has no bad records
    tables.retain(|content| !plan.is_behind_dead_letters(content.table.step));
    Ok(tables.iter().fold(text, |text, table| format!("{text}\n{}", table.assertion())))
}

/// The reason why the test in `text` does not pass, if there is one.
pub(super) fn failure(text: Text, connectors: &dyn Connectors) -> Option<String> {
    match testing::run(text, &Options { seed: 1, workers: NonZeroUsize::MIN, variants: false }, connectors) {
        Ok(outcome) => (!outcome.holds())
            .then(|| "an assertion does not hold, as when results depend on the clock or on an idle table".to_owned()),
        Err(error) => Some(error.to_string()),
    }
}

/// The rows of an epoch, and the statements that end it. `marks` are the watermarks before it, by source.
fn epoch_statements(plan: &Plan, inputs: &[EpochInput], marks: &mut BTreeMap<StepId, Watermark>) -> Result<String> {
    let (mut rows, mut ends) = (String::new(), String::new());
    for EpochInput { source, batches, watermark, .. } in inputs {
        let Action::Source(step) = &plan.steps[*source].action else { continue };
        batches.iter().try_for_each(|batch| records(step, batch).map(|records| rows.push_str(&records)))?;
        let table = name(&step.table);
        match *watermark {
            mark if mark <= marks.insert(*source, mark).unwrap_or(Watermark::NONE) => {}
            Watermark::END => ends.push_str(&format!("END OF {table};\n")),
            mark if step.time.is_some() => {
                ends.push_str(&format!(
                    "ADVANCE WATERMARK OF {table} TO TIMESTAMP '{}';\n",
                    format_micros(mark.micros())
                ));
            }
            _ => {}
        }
    }
    Ok(if ends.is_empty() && !rows.is_empty() { rows + "TICK;\n" } else { rows + &ends })
}

/// The INSERTs and DELETEs for a batch that `step` has read, in its order.
fn records(step: &SourceStep, batch: &Batch) -> Result<String> {
    let schema = step.source.schema();
    let nullable: Vec<Field> = schema.fields().iter().map(|field| field.as_ref().clone().with_nullable(true)).collect();
    let batch = match step.source.gives() {
        Gives::Changes => to_weighted_rows(batch, &with_weight(&Arc::new(Schema::new(nullable))))?.0,
        Gives::Rows | Gives::Upserts => batch.clone(),
    };
    if schema.fields().is_empty() {
        let error = Error::invalid(format!(
            "no column of table \"{}\" is read, so its rows cannot be written down",
            step.table
        ));
        return Err(error.help("write the test by hand: any rows will do"));
    }
    let columns: Vec<String> = schema.fields().iter().map(|field| name(field.name())).collect();
    let statement = |rows: &[(Vec<String>, i64)]| {
        let verb = if rows[0].1 > 0 { "INSERT INTO" } else { "DELETE FROM" };
        format!("{verb} {} ({}) {};\n", name(&step.table), columns.join(", "), values(rows.iter().map(|(row, _)| row)))
    };
    Ok(literals(&batch, columns.len())?.chunk_by(|one, other| one.1 == other.1).map(statement).collect())
}

/// The rows that a table or view holds.
struct Content {
    table: Written,
    is_view: bool,
    /// The columns by which rows replace each other; all of them where they do not.
    key: Option<Vec<usize>>,
    /// Each row and its number, by its key.
    rows: BTreeMap<Vec<String>, (Vec<String>, i64)>,
}

impl Content {
    fn new(plan: &Plan, table: &Written) -> Content {
        let sink = plan.sinks().find(|(id, _)| *id == table.step).map(|(_, sink)| sink);
        let key = sink.map(|sink| sink.key.clone()).filter(|key| !key.is_empty());
        Content { table: table.clone(), is_view: sink.is_none(), key, rows: BTreeMap::new() }
    }

    /// Adds the changes of one epoch.
    fn add<'a>(&mut self, batches: impl Iterator<Item = &'a Batch>) -> Result<()> {
        let changes = batches.map(|batch| literals(batch, self.table.schema.fields().len()));
        let mut changes = changes.collect::<Result<Vec<_>>>()?.concat();
        changes.sort_by_key(|(_, weight)| *weight > 0);
        for (row, weight) in changes {
            match &self.key {
                Some(key) => {
                    _ = self.rows.insert(key.iter().map(|column| row[*column].clone()).collect(), (row, weight))
                }
                None => self.rows.entry(row.clone()).or_insert((row, 0)).1 += weight,
            }
        }
        Ok(())
    }

    fn assertion(&self) -> String {
        let rows =
            self.rows.values().flat_map(|(row, count)| std::iter::repeat_n(row, usize::try_from(*count).unwrap_or(0)));
        let rows: Vec<&Vec<String>> = rows.collect();
        let rows = if rows.is_empty() { "EMPTY".to_owned() } else { values(rows.into_iter()) };
        format!("ASSERT {} {} IS {rows};\n", if self.is_view { "VIEW" } else { "TABLE" }, name(&self.table.table))
    }
}

fn values<'a>(rows: impl Iterator<Item = &'a Vec<String>>) -> String {
    format!("VALUES\n{}", rows.map(|row| format!("  ({})", row.join(", "))).collect::<Vec<_>>().join(",\n"))
}

/// A name in quotes, which keep its case and let it be a keyword.
fn name(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// The first `width` columns of each row in SQL, with its weight.
fn literals(batch: &Batch, width: usize) -> Result<Vec<(Vec<String>, i64)>> {
    let row = |row: usize| {
        let values = batch.columns()[..width].iter().map(|column| literal(column, row)).collect::<Result<_>>()?;
        Ok((values, if batch.num_columns() > width { weights(batch)[row] } else { 1 }))
    };
    (0..batch.num_rows()).map(row).collect()
}

/// A value in SQL. A test reads a text as what its column is.
fn literal(column: &ArrayRef, row: usize) -> Result<String> {
    if column.logical_nulls().is_some_and(|nulls| nulls.is_null(row)) {
        return Ok("NULL".to_owned());
    }
    let text =
        || Ok(ArrayFormatter::try_new(column, &FormatOptions::new()).map_err(from_arrow)?.value(row).to_string());
    let array = |values: &ArrayRef| -> Result<String> {
        Ok(format!(
            "ARRAY[{}]",
            (0..values.len()).map(|row| literal(values, row)).collect::<Result<Vec<_>>>()?.join(", ")
        ))
    };
    match column.data_type() {
        kind if is_variant(kind) => Ok(format!("CAST({} AS VARIANT)", quoted(json_texts(column).value(row)))),
        DataType::List(_) => array(&column.as_list::<i32>().value(row)),
        DataType::Map(..) => {
            let entries = column.as_map().value(row);
            Ok(format!("map({}, {})", array(entries.column(0))?, array(entries.column(1))?))
        }
        DataType::Struct(fields) => {
            let field = |(field, values): (&Arc<Field>, &ArrayRef)| {
                Ok(format!("{}, {}", quoted(field.name()), literal(values, row)?))
            };
            let fields = fields.iter().zip(column.as_struct().columns()).map(field).collect::<Result<Vec<_>>>()?;
            Ok(format!("named_struct({})", fields.join(", ")))
        }
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView => text().map(|hex| format!("X'{hex}'")),
        exact if exact.is_integer() || *exact == DataType::Boolean => text(),
        _ => text().map(|text: String| quoted(&text)),
    }
}
