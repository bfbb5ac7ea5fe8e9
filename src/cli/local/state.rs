//! `highwater state`: lists and shows the contents of a checkpoint store.

mod on_server;

use super::definition::{Definition, key_value};
use super::tables::table;
use crate::cli::remote::client::{Output, ServerArguments};
use crate::cli::{print_data, print_line};
use clap::{ArgGroup, Args, Subcommand};
use highwater_checkpoint::log::{Committed, Log, Record};
use highwater_checkpoint::manifest::{Manifest, SourceState};
use highwater_checkpoint::object::{ObjectRef, SectionKind};
use highwater_checkpoint::savepoint::{self, open_savepoint, savepoint_at};
use highwater_checkpoint::store::{Store, pipelines};
use highwater_checkpoint::sweep::is_state;
use highwater_core::batch::{format_bytes, type_name};
use highwater_core::error::{Error, Result, nearest};
use highwater_core::time::{Epoch, format_micros};
use highwater_plan::Connectors;
use highwater_plan::state::StateDescriptor;
use highwater_runtime::process::spawn::start_ticks;
use highwater_runtime::release_all;
use highwater_server::child::host;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The subcommands of `state` that work on a store.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// List a pipeline's checkpoints, savepoints and generations
    Ls(LsArguments),
    /// Show the operators, positions and watermarks in a checkpoint
    Show(ShowArguments),
    /// Remove a savepoint, or all state of a pipeline
    Rm(RmArguments),
}

/// Location of a pipeline's state.
#[derive(Debug, Args)]
struct Place {
    /// A checkpoint store (directory or URL), a pipeline file that sets `checkpoint_store`, or the name of a pipeline on a server
    #[arg(value_name = "STORE|FILE|NAME")]
    place: String,
    /// The pipeline, if the store has several
    #[arg(long, value_name = "NAME")]
    pipeline: Option<String>,
    /// Override a setting of FILE, like `SET 'KEY' = 'VALUE'`
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = key_value)]
    set: Vec<(String, String)>,
    #[command(flatten)]
    server: ServerArguments,
}

#[derive(Debug, Args)]
pub struct LsArguments {
    #[command(flatten)]
    place: Place,
}

#[derive(Debug, Args)]
pub struct ShowArguments {
    #[command(flatten)]
    place: Place,
    /// The checkpoint to show [default: the newest]
    #[arg(long, value_name = "EPOCH")]
    checkpoint: Option<Epoch>,
    /// Show a savepoint instead, given by its name or by the directory or URL to which it was moved
    #[arg(long, value_name = "NAME", conflicts_with = "checkpoint")]
    savepoint: Option<String>,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("removed").args(["savepoint", "all"]).required(true)))]
pub struct RmArguments {
    #[command(flatten)]
    place: Place,
    /// The savepoint's name
    #[arg(long, value_name = "NAME")]
    savepoint: Option<String>,
    /// Remove all checkpoints and savepoints of the pipeline of FILE or NAME, and drop its replication slots and publications
    #[arg(long, conflicts_with_all = ["savepoint", "pipeline"])]
    all: bool,
    /// The server that runs this command has seen its attempts end. One that has failed leaves no record of that in the store
    #[arg(long, hide = true, requires = "all")]
    attempts_ended: bool,
}

/// Runs the subcommand.
pub fn run(command: &Command, connectors: &dyn Connectors) -> Result<()> {
    let (Command::Ls(LsArguments { place })
    | Command::Show(ShowArguments { place, .. })
    | Command::Rm(RmArguments { place, .. })) = command;
    let path = Path::new(&place.place);
    if place.pipeline.is_none()
        && !has_state(path)
        && let Some((client, name)) = place.server.pipeline_named(path, &place.set)?
    {
        return on_server::run(command, &client, &name, place.wants_json());
    }
    match command {
        Command::Ls(arguments) => ls(&arguments.place, connectors),
        Command::Show(arguments) => show(arguments, connectors),
        Command::Rm(arguments) => rm(arguments, connectors),
    }
}

/// True if `path` is a checkpoint store or a savepoint. Another directory may well be called like a pipeline.
fn has_state(path: &Path) -> bool {
    let place = path.to_string_lossy();
    path.is_dir() && (pipelines(&place).is_ok_and(|all| !all.is_empty()) || !matches!(savepoint_at(&place), Ok(None)))
}

impl Place {
    fn wants_json(&self) -> bool {
        self.server.output == Output::Json
    }

    /// Opens the store of the pipeline.
    fn open(&self, connectors: &dyn Connectors) -> Result<Store> {
        let file = Path::new(&self.place);
        if self.place == "-" || file.is_file() {
            let definition = Definition { file: PathBuf::from(&self.place), set: self.set.clone() };
            let planned = definition.planned_to_manage(connectors)?;
            let settings = &planned.plan.settings;
            if let Some(location) = &settings.checkpoint_store {
                // if the pipeline is not there, the error lists those that are
                let store = self.store(location, Some(&settings.name))?;
                if self.pipeline.is_some() {
                    return Ok(store);
                }
            }
            return definition.stored(&planned).map(|(store, _)| store);
        }
        if !self.set.is_empty() {
            return Err(Error::invalid(format!(
                "'{}' is not a pipeline, and --set changes settings of one",
                self.place
            )));
        }
        self.store(&self.place, None)
    }

    fn store(&self, location: &str, pipeline: Option<&str>) -> Result<Store> {
        let names = pipelines(location)?;
        let wanted = match (self.pipeline.as_deref().or(pipeline), names.as_slice()) {
            (Some(name), _) => name,
            (None, [only]) => only,
            (None, []) => return Err(Error::invalid(format!("checkpoint store '{location}': it has no pipelines"))),
            (None, several) => {
                return Err(Error::invalid(format!("checkpoint store '{location}': it has several pipelines"))
                    .help(format!("--pipeline is one of {}", several.join(", "))));
            }
        };
        if names.iter().any(|name| name == wanted) {
            return Store::existing(location, wanted);
        }
        let error = Error::invalid(format!("checkpoint store '{location}': it has nothing of pipeline '{wanted}'"));
        Err(match nearest(wanted, names.iter().map(String::as_str)) {
            Some(near) => error.help(format!("did you mean --pipeline {near}?")),
            None if names.is_empty() => error,
            None => error.help(format!("--pipeline is one of {}", names.join(", "))),
        })
    }
}

/// A checkpoint in the output of `ls`.
struct Line<'a> {
    committed: Committed<'a>,
    manifest: Result<Manifest>,
    newest: bool,
}

impl Line<'_> {
    fn notes(&self) -> String {
        let mut notes: Vec<String> = Vec::new();
        notes.extend(self.newest.then(|| "restarts begin here".to_owned()));
        notes.extend(self.committed.ended.then(|| "the input has ended".to_owned()));
        notes.extend(self.committed.stopped.then(|| "stopped".to_owned()));
        notes.extend(self.manifest.as_ref().err().map(|error| format!("damaged: {error}")));
        notes.join(", ")
    }
}

fn ls(place: &Place, connectors: &dyn Connectors) -> Result<()> {
    let store = place.open(connectors)?;
    let log = Log::read(&store)?;
    let newest = log.latest_checkpoint().map(|committed| committed.number);
    let line = |committed: Committed<'_>| (committed.number, Manifest::read(&store, &committed.manifest_ref()));
    let mut manifests: BTreeMap<u64, Result<Manifest>> = log.checkpoints().map(line).collect();
    let lines: Vec<Line> = log
        .checkpoints()
        .filter_map(|committed| {
            let manifest = manifests.remove(&committed.number)?;
            Some(Line { committed, manifest, newest: newest == Some(committed.number) })
        })
        .collect();
    if place.wants_json() {
        return print_data(format!("{:#}", ls_json(&store, &log, &lines)));
    }
    let mut parts = vec![format!("{} · generation {}", store.location(), log.generation())];
    let mut generations = table(["generation", "workers", "began with", "program", "plan", "record"]);
    let mut savepoints = table(["savepoint", "epoch", "record"]);
    for (number, record) in log.records() {
        let Record::Start { generation, workers, fingerprint, restores, version, .. } = record else { continue };
        let restored = restores.map_or("nothing".to_owned(), |epoch| format!("checkpoint {epoch}"));
        generations.add_row([
            &generation.to_string(),
            &workers.to_string(),
            &restored,
            version,
            shortened(fingerprint),
            &number.to_string(),
        ]);
    }
    for (number, name, epoch, _) in log.savepoints() {
        savepoints.add_row([name, &epoch.to_string(), &number.to_string()]);
    }
    let mut checkpoints = table(["checkpoint", "taken", "generation", "objects", "state", "record", ""]);
    for line in &lines {
        let (taken, objects, bytes) = match &line.manifest {
            Ok(manifest) => {
                let bytes = format_bytes(state_bytes(manifest));
                (format_micros(manifest.created), manifest.state_objects().count().to_string(), bytes)
            }
            Err(_) => ("?".into(), "?".into(), "?".into()),
        };
        let committed = line.committed;
        checkpoints.add_row([
            committed.epoch.to_string(),
            taken,
            committed.generation.to_string(),
            objects,
            bytes,
            committed.number.to_string(),
            line.notes(),
        ]);
    }
    for table in [checkpoints, savepoints, generations].into_iter().filter(|table| table.row_count() > 0) {
        parts.push(table.trim_fmt());
    }
    if lines.is_empty() {
        parts.push("there are no checkpoints".to_owned());
    }
    print_line(parts.join("\n\n"))
}

fn ls_json(store: &Store, log: &Log, lines: &[Line]) -> Value {
    let checkpoint = |line: &Line| {
        let manifest = line.manifest.as_ref().ok();
        json!({
            "epoch": line.committed.epoch,
            "generation": line.committed.generation,
            "record": line.committed.number,
            "created_us": manifest.map(|manifest| manifest.created),
            "objects": manifest.map(|manifest| manifest.state_objects().count()),
            "state_bytes": manifest.map(state_bytes),
            "ended": line.committed.ended,
            "stopped": line.committed.stopped,
            "newest": line.newest,
            "damage": line.manifest.as_ref().err().map(ToString::to_string),
        })
    };
    let mut generations = Vec::new();
    let savepoint = |(number, name, epoch, path)| json!({"name": name, "epoch": epoch, "path": path, "record": number});
    let savepoints: Vec<Value> = log.savepoints().map(savepoint).collect();
    for (number, record) in log.records() {
        let Record::Start { generation, workers, fingerprint, restores, version, .. } = record else { continue };
        generations.push(json!({
            "generation": generation,
            "workers": workers,
            "restores": restores,
            "version": version,
            "fingerprint": fingerprint,
            "record": number,
        }));
    }
    json!({
        "location": store.location(),
        "incarnation": log.incarnation(),
        "generation": log.generation(),
        "checkpoints": lines.iter().map(checkpoint).collect::<Vec<_>>(),
        "savepoints": savepoints,
        "generations": generations,
    })
}

fn rm(arguments: &RmArguments, connectors: &dyn Connectors) -> Result<()> {
    let Some(name) = &arguments.savepoint else { return rm_all(arguments, connectors) };
    let store = arguments.place.open(connectors)?;
    savepoint::remove(&store, &mut Log::read(&store)?, name)?;
    match arguments.place.wants_json() {
        true => print_data(json!({"removed": name})),
        false => print_line(format!("savepoint {name} is removed")),
    }
}

fn rm_all(RmArguments { place, attempts_ended, .. }: &RmArguments, connectors: &dyn Connectors) -> Result<()> {
    if !Path::new(&place.place).is_file() {
        return Err(Error::invalid(format!("'{}' is not a pipeline", place.place))
            .help("--all needs the pipeline's file, which says how to reach its sources"));
    }
    let definition = Definition { file: PathBuf::from(&place.place), set: place.set.clone() };
    let planned = definition.planned_to_manage(connectors)?;
    let (store, log) = definition.stored(&planned)?;
    let has_ended = *attempts_ended && matches!(log.newest_start(), Some(Record::Start { attempt: Some(_), .. }));
    if !has_ended
        && let Some(run) =
            log.running().filter(|run| run.host != host() || start_ticks(run.process) == Some(run.start_ticks))
    {
        return Err(Error::invalid(format!("the pipeline has not stopped: process {} on {}", run.process, run.host))
            .help("stop it with `highwater stop FILE`; if it died on another host, remove its state from there"));
    }
    // sources first: only the state records what the pipeline has reserved
    let mut removed = release_all(&planned.plan, &store, &connectors.releasers())?;
    let paths = store.list("")?.into_iter().map(|entry| entry.path).filter(|path| is_state(path));
    let (records, objects): (Vec<String>, Vec<String>) = paths.partition(|path| path.starts_with("log/"));
    store.concurrently(&objects, |path| store.delete(path))?;
    // The log goes last and in order, so that an interrupted removal leaves no hole in it.
    records.iter().try_for_each(|path| store.delete(path))?;
    removed.push(format!("the state in {}", store.location()));
    match place.wants_json() {
        true => print_data(json!({"removed": removed})),
        false => removed.iter().try_for_each(|what| print_line(format!("{what} is removed"))),
    }
}

fn show(arguments: &ShowArguments, connectors: &dyn Connectors) -> Result<()> {
    let place = &arguments.place;
    // the argument may be the folder of a savepoint that was moved elsewhere
    let whole = arguments.checkpoint.is_none() && arguments.savepoint.is_none() && place.pipeline.is_none();
    let found = match whole && !Path::new(&place.place).is_file() && place.place != "-" {
        true => savepoint_at(&place.place)?,
        false => None,
    };
    let (store, manifest) = match found {
        Some(found) => found,
        None => {
            let store = place.open(connectors)?;
            match &arguments.savepoint {
                Some(name) => open_savepoint(name, &store)?,
                None => {
                    let manifest = checkpoint(&store, arguments.checkpoint)?;
                    (store, manifest)
                }
            }
        }
    };
    match place.wants_json() {
        true => print_data(format!("{:#}", show_json(&store, &manifest))),
        false => print_line(show_text(&store, &manifest)),
    }
}

fn checkpoint(store: &Store, epoch: Option<Epoch>) -> Result<Manifest> {
    let log = Log::read(store)?;
    let committed = match epoch {
        Some(epoch) => log.checkpoint(epoch),
        None => log.latest_checkpoint(),
    };
    let committed = committed.ok_or_else(|| {
        let known: Vec<String> = log.checkpoints().map(|committed| committed.epoch.to_string()).collect();
        let what = epoch.map_or("no checkpoint".to_owned(), |epoch| format!("no checkpoint {epoch}"));
        let error = Error::invalid(format!("{}: there is {what}", store.location()));
        match known.as_slice() {
            [] => error,
            known => error.help(format!("the checkpoints are {}", known.join(", "))),
        }
    })?;
    Manifest::read(store, &committed.manifest_ref())
}

/// Totals of one table's sections in all objects.
#[derive(Default)]
struct Sum {
    rows: u64,
    bytes: u64,
    objects: u64,
    groups: Vec<(usize, usize)>,
}

/// Totals of the sections of this kind, by step and table.
fn sums<'a>(objects: impl IntoIterator<Item = &'a ObjectRef>, kind: SectionKind) -> BTreeMap<(String, String), Sum> {
    let mut sums: BTreeMap<(String, String), Sum> = BTreeMap::new();
    for object in objects {
        for section in object.sections.iter().filter(|section| section.kind == kind) {
            let sum = sums.entry((section.step.clone(), section.table.clone())).or_default();
            sum.rows = sum.rows.saturating_add(section.rows);
            sum.bytes = sum.bytes.saturating_add(section.bytes);
            sum.objects += 1;
            sum.groups.push(object.groups);
        }
    }
    for sum in sums.values_mut() {
        sum.groups.sort_unstable();
        sum.groups.dedup();
    }
    sums
}

/// Formats key groups: `0..2048, 2048..4096`.
fn ranges(groups: &[(usize, usize)]) -> String {
    groups.iter().map(|(start, end)| format!("{start}..{end}")).collect::<Vec<_>>().join(", ")
}

fn show_text(store: &Store, manifest: &Manifest) -> String {
    let mut parts = vec![format!(
        "{} · checkpoint {} · {} · generation {} · {} · plan {}",
        store.location(),
        manifest.epoch,
        format_micros(manifest.created),
        manifest.generation,
        match manifest.workers {
            1 => "1 worker".to_owned(),
            workers => format!("{workers} workers"),
        },
        shortened(&manifest.fingerprint),
    )];
    let mut steps = table(["step", "watermark", "table", "rows", "bytes", "objects", "key groups"]);
    let state = sums(manifest.state_objects(), SectionKind::State);
    for step in &manifest.steps {
        let mut own = state.iter().filter(|((name, _), _)| *name == step.name).peekable();
        if let Some(projection) = &step.projection {
            steps.add_row([&step.name, &step.watermark.to_string(), &format!("(in {})", projection.state)]);
        } else if own.peek().is_none() {
            steps.add_row([step.name.as_str(), &step.watermark.to_string()]);
        }
        for ((_, table), sum) in own {
            steps.add_row([
                &step.name,
                &step.watermark.to_string(),
                table,
                &sum.rows.to_string(),
                &format_bytes(sum.bytes),
                &sum.objects.to_string(),
                &ranges(&sum.groups),
            ]);
        }
    }
    for ((name, table), sum) in
        state.iter().filter(|((name, _), _)| manifest.indexes().any(|index| index.step == *name))
    {
        // the records of an index need not be rows
        steps.add_row([
            name.as_str(),
            "",
            table,
            "",
            &format_bytes(sum.bytes),
            &sum.objects.to_string(),
            &ranges(&sum.groups),
        ]);
    }
    let mut layouts = table(["step", "operator", "columns"]);
    for step in manifest.steps.iter().filter(|step| !step.descriptor.columns.is_empty()) {
        let operator = format!("{} v{}", step.descriptor.kind, step.descriptor.version);
        layouts.add_row([&step.name, &operator, &describe_columns(&step.descriptor)]);
    }
    let mut sources = table(["source", "split", "position", "watermark", ""]);
    for SourceState { table, splits, .. } in &manifest.sources {
        for split in splits {
            // the rest of a cursor is the connector's record of the table's definition
            let cursor = split.start.cursor().and_then(|cursor| cursor.split(' ').next());
            sources.add_row([
                table,
                &cursor.map_or(split.start.name.clone(), |cursor| format!("{} {cursor}", split.start.id())),
                &split.start.position.map_or("its start".to_owned(), |position| position.to_string()),
                &split.watermark.to_string(),
                &if split.idle { "idle".to_owned() } else { String::new() },
            ]);
        }
    }
    let mut sinks = table(["sink", "shard", "published up to", "records to publish", "bytes"]);
    let outputs = sums(&manifest.outputs, SectionKind::Output);
    for sink in &manifest.sinks {
        for (shard, published) in sink.shards.iter().enumerate() {
            let waiting = outputs.get(&(sink.step.clone(), shard.to_string()));
            sinks.add_row([
                &sink.table,
                &shard.to_string(),
                &published.map_or("nothing yet".to_owned(), |epoch| format!("checkpoint {epoch}")),
                &waiting.map_or(0, |sum| sum.rows).to_string(),
                &format_bytes(waiting.map_or(0, |sum| sum.bytes)),
            ]);
        }
    }
    for table in [steps, layouts, sources, sinks].into_iter().filter(|table| table.row_count() > 0) {
        parts.push(table.trim_fmt());
    }
    parts.join("\n\n")
}

/// Formats the columns of a state: `word STRING (key), count(*) BIGINT`.
fn describe_columns(descriptor: &StateDescriptor) -> String {
    let columns = descriptor.columns.iter().enumerate().map(|(n, column)| {
        let role = if descriptor.key.contains(&n) { " (key)" } else { "" };
        format!("{} {}{role}", column.name, type_name(&column.data_type))
    });
    columns.collect::<Vec<_>>().join(", ")
}

/// The descriptor for `state show --format json`. Null if the checkpoint has none.
fn descriptor_json(descriptor: &StateDescriptor) -> Value {
    if descriptor.is_unknown() {
        return Value::Null;
    }
    let columns = descriptor.columns.iter().enumerate().map(|(n, column)| {
        json!({
            "name": column.name,
            "type": type_name(&column.data_type),
            "nullable": column.nullable,
            "key": descriptor.key.contains(&n),
            "lineage": column.lineage(),
        })
    });
    json!({"operator": descriptor.kind, "version": descriptor.version, "columns": columns.collect::<Vec<_>>()})
}

fn show_json(store: &Store, manifest: &Manifest) -> Value {
    let groups = |groups: &[(usize, usize)]| groups.iter().map(|(start, end)| json!([start, end])).collect::<Vec<_>>();
    let state = sums(manifest.state_objects(), SectionKind::State);
    let tables = |name: &str| {
        let own = state.iter().filter(|((step, _), _)| step == name);
        let table = |((_, table), sum): (&(String, String), &Sum)| {
            json!({
                "table": table,
                "rows": sum.rows,
                "bytes": sum.bytes,
                "objects": sum.objects,
                "key_groups": groups(&sum.groups),
            })
        };
        own.map(table).collect::<Vec<_>>()
    };
    let steps = manifest.steps.iter().map(|step| {
        json!({
            "step": step.name,
            "descriptor": descriptor_json(&step.descriptor),
            "watermark": step.watermark.to_string(),
            "tables": tables(&step.name),
        })
    });
    let sources = manifest.sources.iter().map(|source| {
        let splits = source.splits.iter().map(|split| {
            json!({
                "number": split.number,
                "split": split.start.name,
                "position": split.start.position,
                "watermark": split.watermark.to_string(),
                "idle": split.idle,
            })
        });
        json!({"table": source.table, "splits": splits.collect::<Vec<_>>()})
    });
    let outputs = sums(&manifest.outputs, SectionKind::Output);
    let sinks = manifest.sinks.iter().map(|sink| {
        let shards = sink.shards.iter().enumerate().map(|(shard, published)| {
            let waiting = outputs.get(&(sink.step.clone(), shard.to_string()));
            json!({
                "shard": shard,
                "published": published,
                "waiting_rows": waiting.map_or(0, |sum| sum.rows),
                "waiting_bytes": waiting.map_or(0, |sum| sum.bytes),
            })
        });
        json!({"table": sink.table, "step": sink.step, "shards": shards.collect::<Vec<_>>()})
    });
    json!({
        "location": store.location(),
        "epoch": manifest.epoch,
        "generation": manifest.generation,
        "workers": manifest.workers,
        "fingerprint": manifest.fingerprint,
        "created_us": manifest.created,
        "steps": steps.collect::<Vec<_>>(),
        "sources": sources.collect::<Vec<_>>(),
        "sinks": sinks.collect::<Vec<_>>(),
        "objects": manifest.state_objects().collect::<Vec<_>>(),
        "outputs": manifest.outputs,
    })
}

/// Total size of the objects that a restore of the checkpoint reads.
fn state_bytes(manifest: &Manifest) -> u64 {
    manifest.state_objects().fold(0, |sum, object| sum.saturating_add(object.bytes))
}

/// The first digits of a fingerprint, enough to tell plans apart.
fn shortened(fingerprint: &str) -> &str {
    fingerprint.get(..12).unwrap_or(fingerprint)
}
