//! Says what a change does to views and sinks. Notes and warnings go to standard error, because scripts parse standard output.

use crate::cli::print_note;
use crate::cli::wrapping::{fit_to_stderr, fit_to_stdout};
use highwater_core::terminal::visible;
use highwater_server::definition::upgrade::DryRun;
use highwater_server::model::outputs::{Effect, OutdatedOutput, OutputEffect, OutputKind};
use std::collections::BTreeSet;

fn label(output: &OutputEffect) -> String {
    let kind = if output.kind == OutputKind::View { "view" } else { "table" };
    format!("{kind} \"{}\"", output.name)
}

pub(super) fn print_wrapped(text: &str) {
    fit_to_stderr(&visible(text)).lines().for_each(print_note);
}

/// Names the views and sinks that a submission recomputes, and prints the warnings about those that it fills.
pub(super) fn note_recomputed(effects: &[OutputEffect]) {
    let recomputed: Vec<String> =
        effects.iter().filter(|output| output.effect == Effect::Recomputed).map(label).collect();
    if !recomputed.is_empty() {
        print_wrapped(&format!("note: this change recomputes {}", recomputed.join(", ")));
    }
    for output in effects {
        if let Some(warning) = &output.warning {
            print_wrapped(&format!("warning: {} {warning}", label(output)));
        }
    }
}

/// Says what a start that goes back does to each view and sink.
pub(super) fn note_effects(effects: &[OutputEffect]) {
    table_of(rows_by_output(effects)).lines().skip(1).for_each(print_wrapped);
}

/// Says so if a submission with `--recompute` has had no effect on pipeline `name`. That flag does not look at the targets.
pub(super) fn note_idle_recompute(name: &str, effects: &[OutputEffect]) {
    if !effects.is_empty() && effects.iter().all(|output| output.effect == Effect::Kept) {
        print_wrapped("note: --recompute has corrected nothing, because no query has outdated results");
        print_wrapped(&format!(
            "help: to write all rows of a keyed sink again, run `highwater repair {name} --refill TABLE`"
        ));
    }
}

/// Warns of the outdated outputs of some pipelines, which are given with their names, and says once what to do.
pub(super) fn warn_of_outdated<'a>(pipelines: impl IntoIterator<Item = (&'a String, &'a Vec<OutdatedOutput>)>) {
    let mut advice = BTreeSet::new();
    for (pipeline, outputs) in pipelines {
        for OutdatedOutput { text, help, .. } in outputs {
            print_wrapped(&format!("warning: {pipeline}: {text}"));
            advice.insert(help);
        }
    }
    advice.iter().for_each(|help| print_wrapped(&format!("help: {help}")));
}

/// A dry run as a list of verdicts, each with its notes below it.
pub(super) fn dry_run_text(dry_run: &DryRun) -> String {
    let DryRun { name, checkpoint, effects, new, dropped, .. } = dry_run;
    let Some(epoch) = checkpoint else { return format!("{name} has no checkpoint: it would begin without state") };
    let mut rows = rows_by_output(effects);
    // only with --reprocess is a step both dropped and new
    if dropped.iter().any(|state| new.contains(state)) {
        rows.push(("dropped", "all state".to_owned(), Vec::new()));
    } else {
        rows.extend(dropped.iter().map(|state| ("dropped", state.clone(), Vec::new())));
    }
    let mut text = format!("{name}, compared with checkpoint {epoch}:{}", table_of(rows));
    if dry_run.refusal.is_none() {
        text.extend(dry_run.repairs.iter().map(|repair| format!("\n{repair}")));
        text.extend(dry_run.unchecked.iter().map(|question| format!("\nnot checked: {question}")));
    }
    match &dry_run.restart_reason {
        _ if dry_run.refusal.is_some() => {}
        Some(reason) => text += &format!("\nthe output would pause for a restart: {reason}"),
        None if dry_run.handover => text += "\nthe pipeline would keep running until this version takes over",
        None => {}
    }
    fit_to_stdout(&text)
}

/// A verdict, its subject, and notes.
type Row = (&'static str, String, Vec<String>);

fn rows_by_output(effects: &[OutputEffect]) -> Vec<Row> {
    let verdict = |effect| match effect {
        Effect::Kept => "kept",
        Effect::New => "new",
        Effect::Recomputed => "recomputed",
        Effect::Outdated => "outdated",
        Effect::Removed => "removed",
    };
    effects.iter().map(|output| (verdict(output.effect), label(output), output.notes.clone())).collect()
}

/// The `rows` with aligned subjects. Each line begins with a line break.
fn table_of(rows: Vec<Row>) -> String {
    let width = rows.iter().map(|(verdict, ..)| verdict.len()).fold(8, usize::max);
    let mut text = String::new();
    for (verdict, subject, notes) in rows {
        text += &format!("\n  {verdict:width$} {subject}");
        text.extend(notes.iter().map(|note| format!("\n  {:width$}   {note}", "")));
    }
    text
}
