//! Diagnoses dropped rows: late rows and bad records.

use super::{Analyzer, Cause, Detail, Reason, is_partial, sum};
use highwater_core::time::{Micros, format_micros};
use highwater_runtime::metrics::Role;
use highwater_runtime::metrics::facts::{StepFacts, WorkerFacts};
use highwater_start::repairs::shell_word;

/// Number of dropped rows that say nothing about a step which has taken most others.
const FEW_ROWS: u64 = 10;

/// The lead of a watermark over the clock from which it is more than the skew between two machines.
const AHEAD: Micros = 10_000_000;

const BAD_HELP: &str = "the pipeline's page in the web console shows such records, and why they were refused";

impl Analyzer<'_> {
    /// Sources that have bad records, and steps that have late rows, in pipeline `name`.
    pub(super) fn dropped(&self, name: &str) -> Vec<Cause> {
        let cause = |(id, step)| {
            let cause = self.drops_most(id, step).or_else(|| self.drops_some(id, step))?.step(id);
            let reset = self.advise_reset(id, step, name).filter(|_| cause.cause == Reason::LateRows);
            Some(reset.into_iter().fold(cause, Cause::help))
        };
        self.steps().filter_map(cause).collect()
    }

    /// The repair for step `id`, if its watermark is ahead of the clock. It names each table that has put it there.
    fn advise_reset(&self, id: usize, step: &StepFacts, name: &str) -> Option<String> {
        let is_ahead = |mark: Option<Micros>| {
            mark.is_some_and(|mark| mark > self.0.at.saturating_add(AHEAD) && mark != Micros::MAX)
        };
        let mark = step.workers.iter().map(|worker| worker.watermark).find(|mark| is_ahead(*mark))??;
        let has_split_ahead =
            |source: usize| self.0.splits.iter().any(|split| split.source == source && is_ahead(split.watermark));
        let sources = self.steps().filter(|(source, other)| {
            other.role == Role::Source
                && self.reads(id, *source)
                && (has_split_ahead(*source) || other.workers.iter().any(|worker| is_ahead(worker.watermark)))
        });
        let flags: String =
            sources.map(|(source, _)| format!(" --reset-watermark {}", shell_word(self.0.table(source)))).collect();
        (!flags.is_empty()).then(|| {
            format!(
                "a row from the future has moved the watermark to {}; 'scan.watermark.max-future' refuses such rows; \
                 `highwater repair {name}{flags}` takes it back, so that windows open again, but the dropped rows stay lost",
                format_micros(mark)
            )
        })
    }

    /// A step that has dropped most of its latest rows, however long ago those came.
    fn drops_most(&self, id: usize, step: &StepFacts) -> Option<Cause> {
        let dropped = sum(step, |worker| worker.recent.dropped);
        // the rows of an aggregate come to its partial half, which may pass on fewer
        let partial = step.inputs.iter().map(|input| &self.0.steps[*input]).find(|input| is_partial(input));
        let count = |of: fn(&WorkerFacts) -> u64| sum(step, of).max(partial.map_or(0, |partial| sum(partial, of)));
        let all = count(|worker| worker.recent.all);
        let ever_dropped = sum(step, |worker| worker.late_rows + worker.refused_rows);
        let ever = count(|worker| worker.rows_in.max(worker.rows_out + worker.refused_rows));
        let is_small = dropped < FEW_ROWS && 2 * ever_dropped < ever;
        let is_most = (2 * dropped >= all && !is_small) || self.drops_a_table(id);
        if dropped == 0 || !is_most {
            return None;
        }
        if step.role == Role::Source {
            let text = format!("{dropped} of the last {all} records of table \"{}\" were bad", self.0.table(id));
            return Some(Cause::new(Reason::BadRecords, text).help(BAD_HELP));
        }
        if step.role == Role::Lookup {
            return Some(bad_answers(step, dropped));
        }
        Some(late_rows(step, dropped).help(
            "did one row with a time far ahead move the watermark? 'scan.watermark.max-future' refuses such rows; a longer \
             watermark delay waits for late ones",
        ))
    }

    /// A step that has dropped a row within the last seconds.
    fn drops_some(&self, id: usize, step: &StepFacts) -> Option<Cause> {
        let dropped = Some(sum(step, |worker| worker.dropping)).filter(|dropped| *dropped > 0)?;
        let cause = if step.role == Role::Source {
            let records = if dropped == 1 { "record" } else { "records" };
            let text = format!("table \"{}\" has just had {dropped} bad {records}", self.0.table(id));
            Cause::new(Reason::BadRecords, text).help(BAD_HELP)
        } else if step.role == Role::Lookup {
            bad_answers(step, dropped)
        } else {
            late_rows(step, dropped)
                .help("a longer watermark delay waits for such rows; the web console shows where they come from")
        };
        Some(cause.detail(Detail::SomeRows))
    }

    /// True if join `id` has more late rows than results, and they are as many as most rows of one of its tables.
    fn drops_a_table(&self, id: usize) -> bool {
        let step = &self.0.steps[id];
        let late = sum(step, |worker| worker.late_rows);
        let mut tables = self.steps().filter(|(source, other)| other.role == Role::Source && self.reads(id, *source));
        step.inputs.len() > 1
            && late > sum(step, |worker| worker.rows_out)
            && tables.any(|(_, table)| (late..=2 * late).contains(&sum(table, |worker| worker.rows_out)))
    }
}

fn bad_answers(step: &StepFacts, count: u64) -> Cause {
    let records = if count == 1 { "record" } else { "records" };
    Cause::new(Reason::BadRecords, format!("the answers to {} have had {count} bad {records}", step.name))
        .help(BAD_HELP)
}

fn late_rows(step: &StepFacts, count: u64) -> Cause {
    let (rows, were) = if count == 1 { ("row", "was") } else { ("rows", "were") };
    let text = format!("{count} {rows} came to {} behind the watermark, and {were} dropped as late", step.name);
    Cause::new(Reason::LateRows, text)
}
