//! `highwater state replay`: replays recorded epochs and prints their results. The pipeline's sinks are not written, its checkpoint store is only
//! read.

mod as_test;

use super::definition::{Definition, Planned};
use crate::cli::print_note;
use crate::cli::remote::client::ServerChoice;
use arrow::array::{ArrayRef, Int64Array, StringArray};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use clap::{Args, ValueEnum};
use highwater_builtin::print::{FORMAT, PrintSink};
use highwater_checkpoint::history::{RecordedEpochs, ReplayStart};
use highwater_checkpoint::log::SourceBinding;
use highwater_checkpoint::store::Store;
use highwater_checkpoint::unnamed::name_from_file;
use highwater_connector::{self as connector, Context, Options, Shard, Sink, SinkInput};
use highwater_core::batch::WEIGHT;
use highwater_core::batch::{Batch, batch_of};
use highwater_core::error::{Error, ErrorKind, Result, nearest};
use highwater_core::time::{Clock, Epoch, SystemClock};
use highwater_plan::expr::Expr;
use highwater_plan::{Connectors, Plan};
use highwater_runtime::replay::{self, EpochResults, Written};
use highwater_server::model::view::Details;
use highwater_sql::{self as sql, Text};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tracing::info;

/// Pause before retrying a write to a blocked terminal.
const FLUSH_PAUSE: Duration = Duration::from_millis(1);

/// Arguments of `state replay`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    definition: Definition,
    /// Start after this checkpoint, or at the pipeline's first epoch with `start` [default: the earliest recorded epoch]
    #[arg(long, value_name = "EPOCH", value_parser = begin)]
    from: Option<ReplayStart>,
    /// Last epoch to replay, or a condition on the columns of a sink, such as "n > 100", which stops the replay after the first epoch with a
    /// matching row [default: the latest checkpoint]
    #[arg(long, value_name = "EPOCH|CONDITION")]
    until: Option<String>,
    /// Show only the rows of this table
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    /// Format of the rows [default: a table, or a changelog if rows are retracted]
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// Write the epochs to this new file, as a test for `highwater test`
    #[arg(long, value_name = "FILE", conflicts_with_all = ["table", "format", "workers"])]
    as_test: Option<PathBuf>,
    /// Worker threads
    #[arg(long, short, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    workers: u16,
    #[command(flatten)]
    server: ServerChoice,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Format {
    /// Aligned columns
    Table,
    /// One JSON object per line
    Json,
    /// One change per line: +I[…] inserted, -U[…] and +U[…] updated, -D[…] deleted
    Changelog,
}

pub(super) fn begin(text: &str) -> Result<ReplayStart, String> {
    match text {
        "start" => Ok(ReplayStart::Start),
        epoch => epoch
            .parse()
            .map(ReplayStart::Checkpoint)
            .map_err(|_| "expected the epoch of a checkpoint, or `start`".into()),
    }
}

/// End of the replay.
enum Until {
    Newest,
    Epoch(Epoch),
    /// The epoch of the first row of this table, by its index, that satisfies the condition.
    Row(usize, Expr),
}

/// Replays recorded epochs and prints the rows that they write.
pub fn run(arguments: &Arguments, connectors: &dyn Connectors) -> Result<()> {
    let planned = planned_with_store(arguments, connectors)?;
    planned.plan.check()?;
    let (store, _) = arguments.definition.stored(&planned)?;
    let plan = planned.plan;
    refuse_embedded_broker(&plan)?;
    if let Some(file) = &arguments.as_test {
        return write_test(arguments, plan, &store, file, connectors);
    }
    let tables = replay::written(&plan);
    let selected_tables = selected_tables(&tables, arguments.table.as_deref())?;
    let until = until(arguments.until.as_deref(), &tables, &selected_tables, connectors)?;
    let last = match until {
        Until::Epoch(epoch) => Some(epoch),
        Until::Newest | Until::Row(..) => None,
    };
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
    let context = Context { embedded_broker: None, clock: Arc::clone(&clock), workers: 1 };
    let format = arguments.format;
    let mut printers: BTreeMap<usize, Printer> = BTreeMap::new();
    for table in &selected_tables {
        printers.insert(*table, Printer::new(&tables[*table], selected_tables.len() > 1, format, &context)?);
    }
    let recorded = RecordedEpochs::read(&store, arguments.from.unwrap_or_default(), last)?;
    refuse_rows_of_databases(&plan, &recorded)?;
    let (first, last) = (recorded.first(), recorded.last());
    let mut replaying = replay::start(plan, &store, recorded, arguments.workers.into(), None, clock)?;
    let mut found = None;
    let mut show = || -> Result<()> {
        while let Some(results) = replaying.next_epoch() {
            if let Until::Row(table, condition) = &until
                && satisfied(&results, *table, &tables[*table].schema, condition)?
            {
                found = Some(results.epoch);
            }
            print(&mut printers, results)?;
            if found.is_some() {
                break;
            }
        }
        printers.values_mut().try_for_each(|printer| printer.shard.finish())
    };
    let show_result = show();
    let (_, result) = replaying.finish();
    match show_result {
        Err(error) if closed_by_reader(&error) => return Ok(()),
        show_result => show_result?,
    }
    result?;
    match (&until, found) {
        (Until::Row(..), Some(epoch)) => info!(epoch, "a row of this epoch matches the condition"),
        (Until::Row(..), None) => info!(first, last, "no row of these epochs matches the condition"),
        _ => info!(first, last, "these epochs were replayed"),
    }
    Ok(())
}

/// Plans the definition. If it names no checkpoint store, and a server has its pipeline, it gets the store and the settings that it has there.
fn planned_with_store(arguments: &Arguments, connectors: &dyn Connectors) -> Result<Planned> {
    let definition = &arguments.definition;
    let server = arguments.server.for_text();
    if let Some((client, name)) = server.pipeline_named(&definition.file, &[])? {
        let details: Details = client.get(&["pipelines", &name])?;
        let file = details.present_version().map_or("FILE", |version| &version.file);
        return Err(Error::invalid(format!(
            "a replay runs on this machine, so it needs the file of pipeline '{name}'"
        ))
        .help(format!(
            "`highwater state replay {file} --set pipeline.name={name}` asks the server for its checkpoint store"
        )));
    }
    let planned = definition.planned(connectors)?;
    if planned.plan.settings.checkpoint_store.is_some() {
        return Ok(planned);
    }
    let name =
        if planned.origin.named { planned.plan.settings.name.clone() } else { name_from_file(&planned.origin.file) };
    let Some(client) = server.client_if_any()? else { return Ok(planned) };
    let details: Details = match client.get(&["pipelines", &name]) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(planned),
        answer => answer?,
    };
    let mut set: Vec<_> = details.present_version().iter().flat_map(|version| version.settings.clone()).collect();
    set.extend_from_slice(&definition.set);
    set.push(("pipeline.name".to_owned(), details.stored_as.unwrap_or(name)));
    set.push(("checkpoint_store".to_owned(), details.store));
    Definition { set, ..definition.clone() }.planned(connectors)
}

/// Refuses a plan that reads the broker of a run, for commands that read its input again.
pub(super) fn refuse_embedded_broker(plan: &Plan) -> Result<()> {
    let Some((_, source)) = plan.sources().find(|(_, source)| source.source.embedded()) else { return Ok(()) };
    Err(Error::invalid("the records of the broker 'embedded' were lost when its run ended")
        .within(format!("table \"{}\"", source.table))
        .help("only a pipeline that reads an external broker can be replayed"))
}

/// Refuses epochs with rows of a database. Its log gives them once, and a new snapshot would show rows that the run never had.
fn refuse_rows_of_databases(plan: &Plan, recorded: &RecordedEpochs) -> Result<()> {
    for (_, step) in plan.sources().filter(|(_, step)| step.source.log().is_some()) {
        let has_rows = |bound: &SourceBinding| bound.source == step.table && bound.splits.iter().any(|it| it.rows > 0);
        if let Some(binding) = recorded.bindings.iter().rfind(|binding| binding.sources.iter().any(has_rows)) {
            return Err(Error::invalid(format!(
                "epoch {} cannot be replayed, because a database gives its changes only once",
                binding.epoch
            ))
            .within(format!("table \"{}\"", step.table))
            .help("pass --from with a checkpoint after that epoch, or compare queries with `highwater show diff`"));
        }
    }
    Ok(())
}

/// Writes the chosen epochs of `plan` to `file` as a test, and runs that.
fn write_test(
    arguments: &Arguments,
    plan: Plan,
    store: &Store,
    file: &Path,
    connectors: &dyn Connectors,
) -> Result<()> {
    let not_an_epoch =
        |_| Error::invalid("with --as-test, --until is an epoch").help("a replay with the condition says which");
    let until = arguments.until.as_deref().map(str::parse).transpose().map_err(not_an_epoch)?;
    let recorded = RecordedEpochs::read(store, arguments.from.unwrap_or_default(), until)?;
    refuse_rows_of_databases(&plan, &recorded)?;
    let (first, last, records) = (recorded.first(), recorded.last(), recorded.records());
    if records > as_test::RECORDS_MAX {
        let error =
            format!("epochs {first} to {last} have {records} records, and a test takes {}", as_test::RECORDS_MAX);
        return Err(Error::invalid(error).help("choose fewer with --from and --until"));
    }
    let note = match &recorded.checkpoint {
        Some(manifest) => format!("-- It begins without the state of checkpoint {}.\n", manifest.epoch),
        None => String::new(),
    };
    let context = Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 };
    let replaying = replay::stateless::start_stateless(plan.clone(), store, recorded, &context)?;
    let (name, head) = (file.display().to_string(), as_test::head(&arguments.definition, file)?);
    let statements = as_test::statements(&plan, replaying)?;
    let text = format!(
        "-- Epochs {first} to {last} of a run. The assertions are what the pipeline made of them.\n{note}{head}\n{statements}"
    );
    let written =
        std::fs::File::create_new(file).and_then(|mut file| std::io::Write::write_all(&mut file, text.as_bytes()));
    written.map_err(|error| Error::invalid(format!("{name}: {error}")))?;
    if let Some(reason) = as_test::failure(Text { name: &name, sql: &text }, connectors) {
        print_note(format!("note: the test does not pass as it is written: {reason}"));
    }
    info!(first, last, records, "these epochs were written to {name}");
    Ok(())
}

/// Indexes of the tables whose rows are printed.
fn selected_tables(tables: &[Written], only: Option<&str>) -> Result<Vec<usize>> {
    let Some(only) = only else { return Ok((0..tables.len()).collect()) };
    let found: Vec<usize> = (0..tables.len()).filter(|at| tables[*at].table == only).collect();
    if !found.is_empty() {
        return Ok(found);
    }
    let names = || tables.iter().map(|table| table.table.as_str());
    let error = Error::invalid(format!("the pipeline does not write a table '{only}'"));
    Err(match nearest(only, names()) {
        Some(near) => error.help(format!("did you mean --table {near}?")),
        None => error.help(format!("it writes {}", names().collect::<Vec<_>>().join(", "))),
    })
}

fn until(
    text: Option<&str>,
    tables: &[Written],
    selected_tables: &[usize],
    connectors: &dyn Connectors,
) -> Result<Until> {
    let Some(text) = text else { return Ok(Until::Newest) };
    if let Ok(epoch) = text.parse() {
        return Ok(Until::Epoch(epoch));
    }
    let [table] = *selected_tables else {
        let names: Vec<&str> = selected_tables.iter().map(|table| tables[*table].table.as_str()).collect();
        return Err(Error::invalid("the pipeline writes several tables, so a condition needs --table")
            .help(format!("--table is one of {}", names.join(", "))));
    };
    let condition = sql::condition(Text { name: "--until", sql: text }, &tables[table].schema, connectors)?;
    Ok(Until::Row(table, condition))
}

/// True if a row of `table` satisfies `condition`.
fn satisfied(results: &EpochResults, table: usize, schema: &SchemaRef, condition: &Expr) -> Result<bool> {
    for (_, rows) in results.rows.iter().filter(|(of, _)| *of == table) {
        let columns = rows.columns()[..schema.fields().len()].to_vec();
        let rows = batch_of(Arc::clone(schema), columns, rows.num_rows())?;
        if condition.filter(&rows)?.num_rows() > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

fn print(printers: &mut BTreeMap<usize, Printer>, results: EpochResults) -> Result<()> {
    let epoch = results.epoch;
    for (table, rows) in results.rows {
        if let Some(printer) = printers.get_mut(&table) {
            printer.write(epoch, &rows)?;
        }
    }
    for printer in printers.values_mut() {
        while !printer.shard.flush()? {
            std::thread::sleep(FLUSH_PAUSE);
        }
    }
    Ok(())
}

/// Prints the rows of one table, with their epoch as the first column. If several tables are printed, the second column is the table's
/// name.
struct Printer {
    schema: SchemaRef,
    table: Option<String>,
    shard: Box<dyn Shard>,
}

impl Printer {
    fn new(table: &Written, several: bool, format: Option<Format>, context: &Context) -> Result<Self> {
        let free = |name: &str| match table.schema.index_of(name) {
            Ok(_) => format!("__{name}"),
            Err(_) => name.to_owned(),
        };
        let mut fields = vec![Arc::new(Field::new(free("epoch"), DataType::Int64, false))];
        fields.extend(several.then(|| Arc::new(Field::new(free("table"), DataType::Utf8, false))));
        let added = fields.len();
        fields.extend(table.schema.fields().iter().cloned());
        let given = format.map(|format| {
            let name = match format {
                Format::Table => "table",
                Format::Json => "json",
                Format::Changelog => "changelog",
            };
            (FORMAT.name.to_owned(), name.into())
        });
        let printed = connector::Table {
            primary_key: table.key.iter().map(|column| column + added).collect(),
            key_trusted: true,
            ..connector::Table::new(&table.table, Arc::new(Schema::new(fields.clone())), Options::new(given))
        };
        let input = SinkInput::new(Arc::clone(&printed.schema), table.updating);
        let shard = PrintSink::new(&printed, &input)?.open(0, 1, context)?;
        fields.extend(table.updating.then(|| Arc::new(Field::new(WEIGHT, DataType::Int64, false))));
        let schema = Arc::new(Schema::new(fields));
        Ok(Printer { schema, table: several.then(|| table.table.clone()), shard })
    }

    fn write(&mut self, epoch: Epoch, rows: &Batch) -> Result<()> {
        let count = rows.num_rows();
        let epoch = i64::try_from(epoch).unwrap_or(i64::MAX);
        let mut columns: Vec<ArrayRef> = vec![Arc::new(Int64Array::from(vec![epoch; count]))];
        if let Some(table) = &self.table {
            columns.push(Arc::new(StringArray::from_iter_values(std::iter::repeat_n(table, count))));
        }
        columns.extend(rows.columns().iter().cloned());
        self.shard.write(batch_of(Arc::clone(&self.schema), columns, count)?)
    }
}

/// True if the reader of standard output has closed the pipe.
fn closed_by_reader(error: &Error) -> bool {
    let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<std::io::Error>());
    cause.is_some_and(|cause| cause.kind() == std::io::ErrorKind::BrokenPipe)
}
