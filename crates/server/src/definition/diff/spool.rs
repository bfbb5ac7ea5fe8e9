//! Replays the two definitions of a diff. The results of the old one wait in a file, as a line of JSON for each epoch.

use super::compare::{Changes, Comparer, Shape, Side, names_among};
use super::coverage::{covered_outputs, row_digests};
use super::epochs::Epochs;
use super::{Diff, TableDiff};
use crate::definition::project::calls_python;
use crate::model::outputs::OutdatedOutput;
use crate::model::rows::columns_of;
use arrow::array::Array;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use highwater_checkpoint::history::ReplayStart;
use highwater_checkpoint::store::Store;
use highwater_connector::Context;
use highwater_core::batch::changes::weights;
use highwater_core::batch::variant::variants_as_json;
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::bundle::project_folder;
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use highwater_plan::{Action, Plan};
use highwater_runtime::backfill::{BackfillOptions, describe_step};
use highwater_runtime::replay::changed::{Change, ChangedReplay};
use highwater_runtime::replay::scans::{ReadColumns, ScanReason, Scans};
use highwater_runtime::replay::{EpochResults, RunningReplay, Written};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::Path;

/// The files in the folder of a diff, beside those of its scans.
const SPOOL: &str = "old.jsonl";
const EXTRA_INPUT: &str = "input.json";

/// The first line of a spool.
#[derive(Serialize, Deserialize)]
struct Header {
    epochs: Epochs,
    columns: ReadColumns,
    tables: Vec<Shape>,
    row_digests: Vec<String>,
    /// The sinks whose targets have other rows than their state shows.
    outdated_sinks: Vec<String>,
}

/// The input that the new definition turns out to need. Each field is set only once, so a diff takes at most three rounds.
#[derive(Default, Serialize, Deserialize)]
struct ExtraInput {
    /// None until the new definition has read its tables.
    scans: Option<Scans>,
    /// The diff at the newest checkpoint, if it left queries untested for which records can be replayed.
    without_records: Option<Diff>,
}

impl ExtraInput {
    fn load(folder: &Path) -> Result<Self> {
        match File::open(folder.join(EXTRA_INPUT)) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(ExtraInput::default()),
            file => Ok(read_line(&mut BufReader::new(file.map_err(cannot_spool)?))?.unwrap_or_default()),
        }
    }

    fn save(&self, folder: &Path) -> Result<()> {
        write_line(&mut File::create(folder.join(EXTRA_INPUT)).map_err(cannot_spool)?, self)
    }
}

/// The changes of an epoch, by the index of their table.
#[derive(Serialize, Deserialize)]
struct Line {
    /// Counted from the first recorded epoch; `None` before that.
    epoch: Option<Epoch>,
    tables: Vec<Changes>,
}

/// Replays `plan`, the pipeline in `store`, over a `range` of its epochs, and writes the results to `folder`.
///
/// # Errors
/// As [`ChangedReplay::new`], and those of the replay.
pub fn write_spool(
    plan: Plan,
    store: &Store,
    range: (Option<ReplayStart>, Option<Epoch>),
    folder: &Path,
    context: &Context,
) -> Result<()> {
    let ExtraInput { scans, without_records } = ExtraInput::load(folder)?;
    let epochs = Epochs::choose(&plan, store, range, without_records.is_some())?;
    let replay = ChangedReplay::new(plan.clone(), store, epochs.recorded.clone(), Change::Before, context)?;
    if let Some((table, _)) = replay.needed_scans.iter().find(|(_, reason)| **reason == ScanReason::NewInput) {
        return Err(Error::invalid(format!(
            "the old definition has not read the input of table \"{table}\" in these epochs"
        ))
        .help("compare with the definition that has run, or wait for the first checkpoint of this one"));
    }
    let outdated_sinks =
        replay.decision.inexact.iter().filter(|output| !output.is_view).map(|output| output.name.clone()).collect();
    let replaying = replay.start(&scans.unwrap_or_default(), context)?;
    let mut file = BufWriter::new(File::create(folder.join(SPOOL)).map_err(cannot_spool)?);
    write_line(
        &mut file,
        &Header {
            epochs,
            columns: ReadColumns::of(&plan)?,
            tables: shapes(&plan, &replaying),
            row_digests: row_digests(&plan),
            outdated_sinks,
        },
    )?;
    each_epoch(replaying, |line| write_line(&mut file, &line))?;
    file.flush().map_err(cannot_spool)
}

/// Replays `plan` over the epochs of the spool in `folder`, as if it had been submitted with `options` before them, and compares the
/// results. Returns `None` if both definitions need more input: then [`write_spool`] and this function have to be called again.
///
/// # Errors
/// As [`write_spool`].
pub fn compare_with_spool(
    plan: Plan,
    store: &Store,
    options: BackfillOptions,
    folder: &Path,
    examples: usize,
    context: &Context,
) -> Result<Option<Diff>> {
    let mut file = BufReader::new(File::open(folder.join(SPOOL)).map_err(cannot_spool)?);
    let header: Header = read_line(&mut file)?.ok_or_else(|| Error::internal("the spool of a diff is empty"))?;
    let recorded = &header.epochs.recorded;
    let replay = ChangedReplay::new(plan.clone(), store, recorded.clone(), Change::After(options), context)?;
    let ExtraInput { scans, without_records } = ExtraInput::load(folder)?;
    let scans = match scans {
        Some(scans) => scans,
        None => {
            let scans = Scans::read(&plan, &replay.needed_scans, &header.columns, folder, context)?;
            if scans.has_shared_snapshot() {
                return ExtraInput { scans: Some(scans), without_records }.save(folder).map(|()| None);
            }
            scans
        }
    };
    let mut notes = [input_notes(&header.epochs, &scans, options), submission_notes(&plan, &replay)].concat();
    let outdated: Vec<String> = replay.decision.inexact.iter().map(|output| output.name.clone()).collect();
    let covered = covered_outputs(&plan, &header.row_digests, recorded, &scans, &replay.decision);
    let replaying = replay.start(&scans, context)?;
    let outputs = replaying.tables.clone();
    let new_tables = shapes(&plan, &replaying);
    let mut comparer = Comparer::new(&header.tables, &new_tables);
    compare_epochs(&mut file, replaying, &mut comparer)?;
    notes.extend(comparer.notes());
    let is_from_start = recorded.checkpoint.is_none();
    let is_covered = |name: &str| outputs.iter().any(|output| output.table == name && covered.contains(&output.step));
    let is_recomputed = |name: &str| is_from_start || outdated.iter().all(|outdated| outdated != name);
    let tables = comparer.finish(examples, is_covered, is_recomputed, is_from_start);
    if !is_from_start {
        notes.extend(sink_notes(&header, &new_tables, &tables));
    }
    let diff = Diff { first: recorded.first(), last: recorded.last(), records: recorded.records(), notes, tables };
    if let Some(without_records) = without_records {
        return Ok(Some(fill_in_untested(without_records, diff)));
    }

    let could_have_records = |output: &Written| {
        let read = plan.sources_of(output.step);
        plan.sources().any(|(id, step)| {
            read.contains(&id) && !header.epochs.unrepeatable.contains(&step.table) && !scans.contains(&step.table)
        })
    };
    let is_untested = |output: &&Written| diff.tables.iter().any(|table| table.name == output.table && table.untested);
    if header.epochs.is_present && outputs.iter().filter(is_untested).any(could_have_records) {
        return ExtraInput { scans: Some(scans), without_records: Some(diff) }.save(folder).map(|()| None);
    }
    Ok(Some(diff))
}

/// Takes the tables that `latest` left untested from `replayed`. The others stay, since the replay began with older state.
fn fill_in_untested(mut latest: Diff, replayed: Diff) -> Diff {
    for (table, with_records) in latest.tables.iter_mut().zip(replayed.tables) {
        if table.untested && !with_records.untested {
            latest.notes.push(format!(
                "\"{}\" was compared over the recorded epochs of the other tables, starting from the state before them",
                table.name
            ));
            *table = with_records;
        }
    }
    Diff { first: replayed.first, last: replayed.last, records: replayed.records, ..latest }
}

/// Gives `comparer` the results in `spool` and those of the new definition. They advance together, so equal rows cancel out early.
fn compare_epochs(spool: &mut impl BufRead, replaying: RunningReplay, comparer: &mut Comparer) -> Result<()> {
    let mut next: Option<Line> = read_line(spool)?;
    let mut catch_up = |comparer: &mut Comparer, epoch: Option<Epoch>| -> Result<()> {
        while let Some(line) = next.take_if(|line| line.epoch <= epoch) {
            comparer.add(if line.epoch.is_some() { Side::Old } else { Side::Before }, line.tables);
            next = read_line(spool)?;
        }
        Ok(())
    };
    each_epoch(replaying, |line| {
        catch_up(comparer, line.epoch)?;
        comparer.add(if line.epoch.is_some() { Side::New } else { Side::NewPast }, line.tables);
        Ok(())
    })?;
    catch_up(comparer, Some(Epoch::MAX))
}

/// Notes on the input that was compared.
fn input_notes(epochs: &Epochs, scans: &Scans, options: BackfillOptions) -> Vec<String> {
    let mut notes = Vec::from_iter(epochs.note.clone());
    let from_state: Vec<String> =
        epochs.unrepeatable.iter().filter(|table| !scans.contains(table)).map(|table| format!("\"{table}\"")).collect();
    match &epochs.recorded.checkpoint {
        Some(checkpoint) if !from_state.is_empty() => notes.push(format!(
            "the changes of {} {} cannot be replayed, so the rows and results in checkpoint {} were compared",
            if from_state.len() == 1 { "table" } else { "tables" },
            from_state.join(", "),
            checkpoint.epoch
        )),
        None if options.from_now => notes.push(
            "these are the pipeline's first epochs, so all results are computed from scratch, unlike with --from-now"
                .to_owned(),
        ),
        _ => {}
    }
    notes.extend_from_slice(&scans.notes);
    notes
}

/// Notes on the flags that a submission needs, and on the results that it leaves as they are.
fn submission_notes(plan: &Plan, replay: &ChangedReplay) -> Vec<String> {
    let decision = &replay.decision;
    let mut notes = replay.notes.clone();
    for OutdatedOutput { text, help, .. } in decision.inexact.iter().map(OutdatedOutput::from) {
        notes.push(format!("after a submission, {text}; {help}"));
    }
    for (id, _) in plan.sinks().filter(|(_, sink)| decision.inexact.iter().all(|output| output.name != sink.table)) {
        notes.extend(decision.caveats.get(&id).map(|text| format!("{} {text}", describe_step(plan, id))));
    }
    notes
}

/// Notes on the keyed sinks whose present rows are not known, since targets are not read.
fn sink_notes(header: &Header, new_tables: &[Shape], diffs: &[TableDiff]) -> Vec<String> {
    let mut notes = Vec::new();
    for (old, name) in header.tables.iter().zip(names_among(&header.tables, new_tables)).filter(|(old, _)| old.replaces)
    {
        let Some(diff) = diffs.iter().find(|diff| diff.name == name && diff.in_new) else { continue };
        if !old.has_past && diff.appear + diff.vanish > 0 {
            notes.push(format!(
                "no state has the earlier rows of table \"{name}\", so a row that appears or vanishes may replace one"
            ));
        } else if header.outdated_sinks.contains(&old.name) {
            notes.push(format!("table \"{name}\" is outdated already: its rows in state were compared, and those in its target may differ"));
        }
    }
    notes
}

fn shapes(plan: &Plan, replaying: &RunningReplay) -> Vec<Shape> {
    let lineages = plan.lineages(|_| String::new());
    // A new model is in no plan, but changes the queries that call Python. The folder of a project is named by its content.
    let project = project_folder(Path::new("")).unwrap_or_default().display().to_string();
    let shape = |table: &Written| {
        let code = if calls_python(plan, table.step) { project.as_str() } else { "" };
        let step = &plan.steps[table.step];
        let sink = if let Action::Sink(sink) = &step.action { Some(sink) } else { None };
        let primary_key = sink.map(|sink| sink.key.clone()).unwrap_or_default();
        Shape {
            name: table.table.clone(),
            target: sink.and_then(|sink| sink.target.identity()),
            columns: columns_of(&table.schema),
            key: Some(primary_key.clone())
                .filter(|key| !key.is_empty())
                .or_else(|| plan.steps.properties(step.inputs[0].from).keys.first_unique()),
            primary_key,
            options: sink.map(|sink| sink.options.clone()).unwrap_or_default(),
            lineage: format!("{}{code}", lineages[&table.step].rows),
            replaces: sink.is_some_and(|sink| sink.replaces_by_key()),
            has_past: replaying.with_past.contains(&table.step),
            is_view: sink.is_none(),
        }
    };
    replaying.tables.iter().map(shape).collect()
}

/// Gives `take` the results of each epoch, and ends the replay.
fn each_epoch(mut replaying: RunningReplay, mut take: impl FnMut(Line) -> Result<()>) -> Result<()> {
    let mut taken = Ok(());
    while taken.is_ok()
        && let Some(results) = replaying.next_epoch()
    {
        taken = line_of(results, &replaying).and_then(&mut take);
    }
    taken.and(replaying.finish().1)
}

fn line_of(EpochResults { epoch, rows }: EpochResults, replaying: &RunningReplay) -> Result<Line> {
    let mut tables = vec![Changes::new(); replaying.tables.len()];
    for (table, rows) in rows {
        tables[table].extend(changes_of(&rows, replaying.tables[table].schema.fields().len())?);
    }
    Ok(Line { epoch: epoch.checked_sub(replaying.first), tables })
}

/// The first `width` columns of `rows` as texts, with their weights.
fn changes_of(rows: &Batch, width: usize) -> Result<Changes> {
    let weight = |row: usize| if rows.num_columns() > width { weights(rows)[row] } else { 1 };
    let mut changes: Changes = (0..rows.num_rows()).map(|row| (Vec::with_capacity(width), weight(row))).collect();
    for column in &rows.columns()[..width] {
        let column = &variants_as_json(column);
        // without quotes, ['a, b'] would equal ['a', 'b']
        let options = FormatOptions::new().with_null("NULL").with_quoted_strings(column.data_type().is_nested());
        let (formatter, nulls) =
            (ArrayFormatter::try_new(column, &options).map_err(from_arrow)?, column.logical_nulls());
        for (row, (values, _)) in changes.iter_mut().enumerate() {
            values
                .push(nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row)).then(|| formatter.value(row).to_string()));
        }
    }
    Ok(changes)
}

fn write_line(file: &mut impl Write, line: &impl Serialize) -> Result<()> {
    serde_json::to_writer(&mut *file, line).map_err(|error| cannot_spool(error.into()))?;
    file.write_all(b"\n").map_err(cannot_spool)
}

fn read_line<T: DeserializeOwned>(file: &mut impl BufRead) -> Result<Option<T>> {
    let line = file.lines().next().transpose().map_err(cannot_spool)?;
    line.map(|line| serde_json::from_str(&line)).transpose().map_err(|error| cannot_spool(error.into()))
}

fn cannot_spool(error: std::io::Error) -> Error {
    Error::unavailable(format!("the results of the old definition cannot be kept in a temporary file: {error}"))
        .help("make room in the directory TMPDIR, or compare fewer epochs")
}
