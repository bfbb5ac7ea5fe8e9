//! `highwater show diff`: the rows that appear, vanish and change if a pipeline gets another definition. Nothing is written.

pub(in crate::cli) mod text;

use super::definition::Definition;
use super::replay::{begin, refuse_embedded_broker};
use crate::cli::remote::client::{Output, ServerArguments};
use crate::cli::remote::submit;
use crate::cli::{exit_code, print_data, print_error, print_line};
use crate::resume::Purpose;
use clap::Args;
use highwater_checkpoint::history::ReplayStart;
use highwater_checkpoint::store::Store;
use highwater_connector::Context;
use highwater_core::access;
use highwater_core::error::{Error, Result};
use highwater_core::private;
use highwater_core::time::{Epoch, SystemClock};
use highwater_plan::{Connectors, Plan};
use highwater_runtime::StartFrom;
use highwater_runtime::backfill::BackfillOptions;
use highwater_server::child::{BROKER_ENV, watch_supervisor};
use highwater_server::definition::diff::{Diff, DiffQuery, compare_with_spool, write_spool};
use highwater_server::definition::ordered_start::OrderedStart;
use highwater_server::definition::start_options::StartOptions;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

/// Arguments of `show diff`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// The current pipeline: its file, or its name on a server
    #[arg(value_name = "OLD")]
    old: PathBuf,
    /// The changed definition
    #[arg(value_name = "NEW")]
    new: PathBuf,
    /// Override a setting of both files, like `SET 'KEY' = 'VALUE'`
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = super::definition::key_value)]
    set: Vec<(String, String)>,
    #[command(flatten)]
    epochs: Epochs,
    #[command(flatten)]
    change: ChangeArguments,
    #[command(flatten)]
    server: ServerArguments,
}

/// The recorded epochs to compare.
#[derive(Debug, Args)]
struct Epochs {
    /// Start after this checkpoint, or at `start` [default: the latest epochs, with up to a million records]
    #[arg(long, value_name = "EPOCH", value_parser = begin)]
    from: Option<ReplayStart>,
    /// Last epoch to compare [default: the latest checkpoint]
    #[arg(long, value_name = "EPOCH")]
    until: Option<Epoch>,
}

/// The options with which the new definition would be started.
#[derive(Debug, Args)]
struct ChangeArguments {
    /// Number of example rows for each kind of difference in each table
    #[arg(long, value_name = "N", default_value_t = 5)]
    examples: usize,
    /// Compare as if NEW were started with --recompute
    #[arg(long, conflicts_with = "from_now")]
    recompute: bool,
    /// Compare as if NEW were started with --from-now
    #[arg(long)]
    from_now: bool,
    /// Compare as if NEW were started with --accept-gap
    #[arg(long)]
    accept_gap: bool,
    /// Compare as if NEW were started with --allow-dropped-state
    #[arg(long)]
    allow_dropped_state: bool,
}

/// Arguments of `diff-old`, which a server runs.
#[derive(Debug, Args)]
pub struct OldArguments {
    #[command(flatten)]
    side: Side,
    #[command(flatten)]
    epochs: Epochs,
}

/// Arguments of `diff-new`, which a server runs.
#[derive(Debug, Args)]
pub struct NewArguments {
    #[command(flatten)]
    side: Side,
    /// Number of example rows
    #[arg(long, value_name = "N")]
    examples: usize,
    /// As for `run`
    #[arg(long)]
    ordered_start: OrderedStart,
}

/// One of the two definitions, whose settings name the pipeline and its store.
#[derive(Debug, Args)]
struct Side {
    #[command(flatten)]
    definition: Definition,
    /// The folder with the results of the old definition, and with the input that both share
    #[arg(long, value_name = "FOLDER")]
    spool: PathBuf,
}

/// Prints the difference. Exit code 0 if there is none, 1 if there is.
pub fn run(arguments: &Arguments, connectors: &dyn Connectors) -> ExitCode {
    let show = |diff: &Diff| match arguments.server.output {
        Output::Text => print_line(text::text(diff)),
        Output::Json => print_data(format!("{:#}", serde_json::json!(diff))),
    };
    match diff(arguments, connectors).and_then(|diff| show(&diff).map(|()| diff.differs())) {
        Ok(differs) => ExitCode::from(u8::from(differs)),
        Err(error) => {
            print_error(&error);
            exit_code(&error)
        }
    }
}

fn diff(arguments: &Arguments, connectors: &dyn Connectors) -> Result<Diff> {
    let Arguments { set, epochs, change, server, .. } = arguments;
    let mut new = Definition { file: arguments.new.clone(), set: set.clone() };
    if let Some((client, name)) = server.pipeline_named(&arguments.old, &[])? {
        let ChangeArguments { examples, recompute, from_now, accept_gap, allow_dropped_state } = *change;
        let options = StartOptions { recompute, from_now, accept_gap, allow_dropped_state, ..StartOptions::default() };
        let query = DiffQuery { from: epochs.from.map(name_of), until: epochs.until, examples };
        return submit::diff(&client, &name, &new, options, query);
    }
    access::set_read_only();
    let old = Definition { file: arguments.old.clone(), set: set.clone() };
    let planned = old.planned(connectors)?;
    let (store, _) = old.stored(&planned)?;
    refuse_embedded_broker(&planned.plan)?;
    let settings = &planned.plan.settings;
    new.set.push(("pipeline.name".to_owned(), settings.name.clone()));
    new.set.extend(settings.checkpoint_store.clone().map(|store| ("checkpoint_store".to_owned(), store)));
    let new = checked(&new, Purpose::of_start(change.recompute), connectors)?;
    let spool =
        private::temporary_folder().map_err(|error| Error::unavailable(format!("no temporary folder: {error}")))?;
    let within = |file: &Path| {
        let file = file.display().to_string();
        move |error: Error| error.within(file)
    };
    loop {
        write_spool(planned.plan.clone(), &store, (epochs.from, epochs.until), spool.path(), &context())
            .map_err(within(&arguments.old))?;
        if let Some(diff) = change.compare(new.clone(), &store, spool.path()).map_err(within(&arguments.new))? {
            return Ok(diff);
        }
    }
}

/// Replays the old definition for a server.
pub fn replay_old(OldArguments { side, epochs }: &OldArguments, connectors: &dyn Connectors) -> Result<()> {
    let (plan, store) = side.open(Purpose::Restore, connectors)?;
    write_spool(plan, &store, (epochs.from, epochs.until), &side.spool, &context())?;
    print_data(serde_json::Value::Null)
}

/// Replays the new definition for a server, and prints the difference, or null if both have to be replayed again.
pub fn replay_new(
    NewArguments { side, examples, ordered_start }: &NewArguments,
    connectors: &dyn Connectors,
) -> Result<()> {
    let options = ordered_start.options()?.backfill();
    let (plan, store) = side.open(Purpose::of_start(options.recompute), connectors)?;
    print_data(serde_json::json!(compare_with_spool(plan, &store, options, &side.spool, *examples, &context())?))
}

impl Side {
    fn open(&self, purpose: Purpose, connectors: &dyn Connectors) -> Result<(Plan, Store)> {
        watch_supervisor()?;
        let plan = checked(&self.definition, purpose, connectors)?;
        let store =
            Store::existing(plan.settings.checkpoint_store.as_deref().unwrap_or_default(), &plan.settings.name)?;
        Ok((plan, store))
    }
}

impl ChangeArguments {
    fn compare(&self, plan: Plan, store: &Store, spool: &Path) -> Result<Option<Diff>> {
        let ChangeArguments { examples, recompute, from_now, accept_gap, allow_dropped_state: drop_state } = *self;
        let options = BackfillOptions { recompute, from_now, accept_gap, drop_state };
        compare_with_spool(plan, store, options, spool, examples, &context())
    }
}

/// `from` as a user writes it.
fn name_of(from: ReplayStart) -> String {
    if let ReplayStart::Checkpoint(epoch) = from { epoch.to_string() } else { "start".to_owned() }
}

fn checked(definition: &Definition, purpose: Purpose, connectors: &dyn Connectors) -> Result<Plan> {
    let plan = definition.planned_to(purpose, &StartFrom::Latest, connectors)?.plan;
    plan.check().map(|()| plan)
}

fn context() -> Context {
    Context { embedded_broker: std::env::var(BROKER_ENV).ok(), clock: Arc::new(SystemClock::default()), workers: 1 }
}
