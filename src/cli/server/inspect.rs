//! The hidden commands `inspect`, `load-python`, `try-connections`, `compare`, `preview` and `retained-logs`, which a server runs on definitions. They print their result as JSON.

use super::footprint::Recorder;
use crate::cli::local::default_store;
use crate::cli::local::definition::{Definition, Planned, read};
use crate::cli::local::plan_format::Format;
use crate::cli::print_data;
use crate::project::digest::digest_of;
use crate::project::variables::expand;
use crate::resume::Purpose;
use clap::Args;
use highwater_checkpoint::log::Log;
use highwater_checkpoint::store::Store;
use highwater_connector::Context;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, SystemClock};
use highwater_core::{access, bundle};
use highwater_functions::python::preload;
use highwater_plan::{Choices, Connectors, Plan};
use highwater_server::child::{BROKER_ENV, watch_supervisor};
use highwater_server::definition::connections::try_all;
use highwater_server::definition::files::encoded;
use highwater_server::definition::inspect::Inspection;
use highwater_server::definition::ordered_start::OrderedStart;
use highwater_server::definition::preview::{self, PreviewLimits};
use highwater_server::definition::project::calls_python;
use highwater_server::definition::upgrade::DryRun;
use highwater_server::model::retained_logs::RetainedLog;
use highwater_sql::Text;
use highwater_start::inheritance::sink_digests;
use highwater_start::{StartFrom, Stored, prepare};
use serde::Serialize;
use std::sync::Arc;

/// Arguments of `inspect`.
#[derive(Debug, Args)]
pub struct InspectArguments {
    #[command(flatten)]
    inspected: Arguments,
    /// Format of the plan
    #[arg(long, value_enum, default_value_t = Format::Text)]
    format: Format,
}

/// The definition of all these commands.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    definition: Definition,
    /// Checkpoint store of a definition that names none
    #[arg(long, value_name = "STORE")]
    default_store: String,
}

/// Arguments of `compare`.
#[derive(Debug, Args)]
pub struct CompareArguments {
    #[command(flatten)]
    inspected: Arguments,
    /// As for `run`
    #[arg(long)]
    ordered_start: OrderedStart,
    /// The pipeline is running, and will be stopped before the change
    #[arg(long)]
    stops_first: bool,
}

/// Arguments of `preview`.
#[derive(Debug, Args)]
pub struct PreviewArguments {
    #[command(flatten)]
    inspected: Arguments,
    /// Longest time to read
    #[arg(long, value_name = "N")]
    seconds: u64,
    /// Rows to show of each table
    #[arg(long, value_name = "N")]
    rows: usize,
}

impl Arguments {
    /// The plan as the server runs it: always with checkpoints.
    fn planned(&self, purpose: Purpose, from: &StartFrom, connectors: &dyn Connectors) -> Result<Planned> {
        watch_supervisor()?;
        let planned = match self.definition.planned_to(purpose, from, connectors) {
            Ok(planned) if planned.plan.settings.checkpoint_store.is_some() => planned,
            Err(error) if !default_store::is_missed_by(&error) => return Err(error),
            _ => self.definition.with_store(&self.default_store).planned_to(purpose, from, connectors)?,
        };
        planned.plan.check()?;
        Ok(planned)
    }
}

/// Plans a definition and prints the metadata that a server needs.
pub fn inspect(arguments: &InspectArguments, connectors: &dyn Connectors) -> Result<()> {
    let recorder = Recorder::new(connectors);
    let (planned, parts) =
        bundle::record(|| arguments.inspected.planned(Purpose::Inspect, &StartFrom::Latest, &recorder));
    let Planned { plan, origin } = planned?;
    let file = &arguments.inspected.definition.file;
    let name = file.display().to_string();
    let (whole, includes) = expand(Text { name: &name, sql: &read(file)? }, connectors.folder())?;
    let digest = digest_of(Text { name: &name, sql: &whole }, &includes, &parts.found);
    let uses_python = preload::has_code() || plan.settings.python_requirements.is_some();
    let tolerant = plan.sources().filter(|(_, source)| source.bad.on_bad.is_tolerant());
    print_json(&Inspection {
        name: origin.named.then(|| plan.settings.name.clone()),
        store: plan.settings.checkpoint_store.clone(),
        tolerant: tolerant.map(|(_, source)| source.table.clone()).collect(),
        embedded_broker: plan.needs_embedded_broker(),
        portable: !access::has_checked_files(),
        memory_limit: plan.settings.memory_limit,
        explain: arguments.format.explain(&plan),
        files: encoded(&parts.found),
        uses_python,
        footprint: recorder.footprint(&plan, digest, uses_python),
        keeps_python_results: keeps_python_results(&plan),
        views: plan.view_shapes(),
        view_reads: plan.view_reads.clone(),
        sinks: sink_digests(&plan).map(|(_, digest)| digest).collect(),
    })
}

fn keeps_python_results(plan: &Plan) -> bool {
    let mut stateful = (0..plan.steps.len()).filter(|id| plan.steps[*id].has_state());
    stateful.any(|id| calls_python(plan, id))
}

/// Prints how much log the replication slots of a pipeline hold.
pub fn retained_logs(definition: &Definition, connectors: &dyn Connectors) -> Result<()> {
    watch_supervisor()?;
    // This runs every minute and needs only connection options, so planning skips the catalog scan for a mirror's tables.
    let without_tables = Choices { omits_mirrored_tables: true, ..Choices::default() };
    let with_stored_choices = |_| definition.planned_to_manage(connectors).map(|planned| planned.plan);
    let plan = definition.plan_with(&without_tables, connectors).or_else(with_stored_choices)?;
    let location =
        plan.settings.checkpoint_store.as_ref().ok_or_else(|| Error::invalid("the pipeline has no checkpoints"))?;
    let logs = highwater_runtime::retained_logs(&plan, &Store::existing(location, &plan.settings.name)?)?;
    print_json(&Vec::from_iter(logs.into_iter().map(|(slot, bytes)| RetainedLog { slot: slot.description, bytes })))
}

/// Checks the requirements of a definition, and loads its Python.
pub fn load_python(arguments: &Arguments, connectors: &dyn Connectors) -> Result<()> {
    let planned = arguments.planned(Purpose::Inspect, &StartFrom::Latest, connectors)?;
    arguments.definition.check_requirements(&planned.plan)?;
    preload::load_all()?;
    print_json(&())
}

/// Tries what a definition needs of other systems, and prints the findings.
pub fn try_connections(arguments: &Arguments, connectors: &dyn Connectors) -> Result<()> {
    let plan = arguments.planned(Purpose::Check, &StartFrom::Latest, connectors)?.plan;
    print_json(&try_all(&plan, &Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 }))
}

/// Compares a definition with the state that it would restore, and prints the result.
pub fn compare(arguments: &CompareArguments, connectors: &dyn Connectors) -> Result<()> {
    let options = arguments.ordered_start.options()?;
    let from = &options.from;
    let plan = arguments.inspected.planned(Purpose::of_start(options.recompute), from, connectors)?.plan;
    let store = Store::open(
        plan.settings.checkpoint_store.as_ref().unwrap_or(&arguments.inspected.default_store),
        &plan.settings.name,
    )?;
    let mut stored = Stored::read(&store, &Log::read(&store)?, from)?;
    // if the stop fails to publish, the start refuses the change, and the server goes back
    if arguments.stops_first && matches!(from, StartFrom::Latest | StartFrom::Input(_)) {
        stored.assume_published();
    }
    let context = Context {
        embedded_broker: std::env::var(BROKER_ENV).ok(),
        clock: Arc::new(SystemClock::default()),
        // An undo tells the shards of a sink apart if it has as many workers as the checkpoint, which a rollback has.
        workers: stored.checkpoint.as_ref().map_or(1, |manifest| manifest.workers as usize),
    };
    let start = prepare(&plan, stored, &options, highwater_start::Purpose::DryRun, &context)?;
    print_json(&DryRun::new(&plan, start))
}

/// Previews a definition and prints the results.
pub fn preview(arguments: &PreviewArguments, connectors: &dyn Connectors) -> Result<()> {
    let plan = arguments.inspected.planned(Purpose::Inspect, &StartFrom::Latest, connectors)?.plan;
    let limits = PreviewLimits { seconds: arguments.seconds, rows: arguments.rows };
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
    print_json(&preview::run(plan, limits, std::env::var(BROKER_ENV).ok(), &clock)?)
}

fn print_json(result: &impl Serialize) -> Result<()> {
    print_data(serde_json::to_string(result).map_err(|error| Error::internal(error.to_string()))?)
}
