//! Compares a plan with a checkpoint, and words the refusal to lose state. [`Decision`](crate::backfill::Decision) decides what is lost.

use crate::captions::{describe_output, describe_step, describe_table};
use crate::changed_inputs::ChangedInput;
use crate::changed_sinks::{SinkChanges, is_sink_of_mirror};
use highwater_checkpoint::decide::{Match, match_states};
use highwater_checkpoint::manifest::{FailingRows, Manifest, SourceState};
use highwater_connector::Context;
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use highwater_plan::{Plan, SourceStep, StepId};
use tracing::{info, warn};

/// A plan, compared with the checkpoint that it is to restore.
#[derive(Default)]
pub struct Comparison {
    /// The steps with state, of both.
    pub matches: Vec<Match>,
    /// The losses of unpublished records, and of the record of failing rows.
    losses: Vec<Loss>,
    changed_inputs: Vec<ChangedInput>,
    pub(crate) sinks: SinkChanges,
    pub(crate) is_same_plan: bool,
    epoch: Epoch,
}

/// Something that a plan gives up. Unless it is [accepted](Advice::Accepted), that needs `--allow-dropped-state`.
#[derive(Clone)]
pub(crate) struct Loss {
    what: String,
    reasons: Vec<String>,
    advice: Advice,
}

impl Loss {
    pub(crate) fn new(what: String, advice: Advice) -> Loss {
        Loss { what, reasons: Vec::new(), advice }
    }

    pub(crate) fn because(self, reasons: impl IntoIterator<Item = String>) -> Loss {
        Loss { reasons: reasons.into_iter().collect(), ..self }
    }
}

/// The way past a loss. Of several losses, the one that comes last here gives the advice: the others tend to follow from it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Advice {
    /// The loss needs no consent.
    Accepted,
    MatchRetractions,
    StopFirst,
    Allow,
    DeclareNullable,
    DeclareClock,
    WidenSinks,
    Reprocess,
    KeepName,
}

impl Advice {
    fn text(self) -> &'static str {
        match self {
            Advice::MatchRetractions => {
                "change the definition back, or read the input again with --reprocess beginning; --allow-dropped-state accepts wrong results"
            }
            Advice::StopFirst => {
                "stop the pipeline under its old definition first, which publishes them; --allow-dropped-state gives them up"
            }
            Advice::Accepted | Advice::Allow => {
                "change the definition back, or pass --allow-dropped-state, which loses that state"
            }
            Advice::DeclareNullable => {
                "declare columns that no query has read before without NOT NULL, or pass --allow-dropped-state, which loses the stored rows"
            }
            Advice::DeclareClock => {
                "in place of now(), read a column of the table: read_at AS PROCTIME(); or read the input again with --reprocess beginning"
            }
            Advice::WidenSinks => {
                "alter the columns of the sinks that are too narrow for the new type, both in their databases and in the definition, \
                 then start with --allow-dropped-state: a new snapshot of the table replaces its changes since the checkpoint, \
                 and corrects views and keyed sinks"
            }
            Advice::Reprocess => {
                "keep the former definition and column types, or empty the sinks and start with --reprocess beginning; \
                 with --allow-dropped-state the results may differ from the database"
            }
            Advice::KeepName => {
                "read positions are stored by table name: keep the old name, and add the new one with CREATE VIEW; \
                 with --allow-dropped-state the renamed table reads its input again, and those rows are counted and written twice"
            }
        }
    }
}

impl Comparison {
    /// Compares `plan` with `manifest`.
    ///
    /// # Errors
    /// Those of [`match_states`], and of a source that is asked whether its input was only renamed.
    pub fn new(manifest: &Manifest, plan: &Plan, context: &Context) -> Result<Comparison> {
        let sinks = SinkChanges::new(manifest, plan);
        let mut unpublished = sinks.unpublished(manifest, plan);
        // The copy of a table that has left its mirror is filled again if the table returns.
        unpublished.retain(|step| !is_sink_of_mirror(plan, step) || plan.steps.iter().any(|own| own.name == *step));
        let unpublished = unpublished.into_iter().map(|step| {
            let waits_for_end = manifest.targets.present.get(&step).is_some_and(|old| old.waits_for_end);
            let what = format!("{} (records not yet published)", describe_output(&step));
            Loss::new(what, if waits_for_end { Advice::Allow } else { Advice::StopFirst })
        });
        let unmatched = unmatched_retractions(&manifest.failing_rows, plan).into_iter();
        Ok(Comparison {
            matches: match_states(manifest, plan)?,
            losses: unpublished.chain(unmatched.map(|what| Loss::new(what, Advice::MatchRetractions))).collect(),
            changed_inputs: ChangedInput::find_all(manifest, plan, context)?,
            is_same_plan: sinks.are_none() && manifest.is_of_plan(plan),
            sinks,
            epoch: manifest.epoch,
        })
    }

    /// Refuses a table that names another input, for a pipeline that has finished and so reads nothing any more.
    pub fn expect_same_inputs(&self) -> Result<()> {
        let advice =
            "the pipeline has finished: change the table back, or read what it names now with --reprocess beginning";
        self.changed_inputs.first().map_or(Ok(()), |changed| Err(changed.refusal(self.epoch).help(advice)))
    }

    /// True if the plan gives up neither positions in an input nor unpublished records.
    pub(crate) fn loses_only_state(&self) -> bool {
        self.changed_inputs.is_empty() && self.losses.iter().all(|loss| loss.advice == Advice::MatchRetractions)
    }

    /// True if step `id` of `plan` depends on a table that names another input than before.
    pub(crate) fn reads_other_input(&self, plan: &Plan, id: StepId) -> bool {
        self.changed_inputs.iter().any(|changed| {
            plan.sources().any(|(source, step)| step.table == changed.table && plan.sources_of(id).contains(&source))
        })
    }

    /// Removes the positions in former inputs from `manifest`.
    pub(crate) fn drop_former_inputs(&self, manifest: &mut Manifest) {
        self.changed_inputs.iter().for_each(|changed| changed.drop_positions(manifest));
    }

    /// Describes the `losses` of operator state together with all others, and returns the error that refuses them. If the start
    /// `is_upgrade`, there is no edit to take back.
    pub(crate) fn describe_losses(&self, mut losses: Vec<Loss>, is_upgrade: bool) -> (Vec<String>, Option<Error>) {
        losses.extend_from_slice(&self.losses);
        let mut dropped = without_repetitions(losses.iter().map(|loss| &loss.what));
        losses.retain(|loss| loss.advice != Advice::Accepted);
        let refusal = losses.iter().map(|loss| loss.advice).max().map(|advice| {
            let what = without_repetitions(losses.iter().map(|loss| &loss.what)).join(", ");
            let mut effect = match advice {
                Advice::MatchRetractions => format!("retractions would not match the rows that they retract in {what}"),
                _ => format!("the state of {what} would be dropped"),
            };
            let reasons = without_repetitions(losses.iter().flat_map(|loss| &loss.reasons));
            if !reasons.is_empty() {
                effect = format!("{effect} ({})", reasons.join("; "));
            }
            if is_upgrade && advice == Advice::Allow {
                return Error::invalid(format!("this release plans the definition differently: {effect}"))
                    .help("go on with the release that has run it so far, or pass --allow-dropped-state, which loses that state");
            }
            // a type can change in the database alone
            let subject = if advice == Advice::WidenSinks { "a column's type" } else { "the definition" };
            Error::invalid(format!("{subject} has changed since checkpoint {}: {effect}", self.epoch))
                .help(advice.text())
        });
        dropped.extend(self.changed_inputs.iter().map(ChangedInput::to_string));
        (dropped, refusal)
    }

    /// The errors that ask for a choice about each table that names another input.
    pub(crate) fn refusals_of_other_inputs(&self) -> impl Iterator<Item = Error> {
        self.changed_inputs.iter().map(|changed| changed.refusal(self.epoch))
    }

    /// The names of these tables.
    pub(crate) fn tables_with_other_input(&self) -> impl Iterator<Item = &String> {
        self.changed_inputs.iter().map(|changed| &changed.table)
    }

    /// Logs the consequences of giving up what is `dropped`.
    pub(crate) fn report(&self, manifest: &Manifest, plan: &Plan, dropped: &[String]) {
        for Loss { what, .. } in self.losses.iter().filter(|loss| loss.advice == Advice::MatchRetractions) {
            warn!("results may be wrong from now on: retractions will not match the rows that they retract in {what}");
        }
        for removed in removed_sources(manifest, plan) {
            let former = describe_table(&removed.table);
            match successor_of(removed, manifest, plan).filter(|_| dropped.contains(&former)) {
                Some(SourceStep { table, .. }) => warn!(
                    "table \"{table}\" has the input of the removed {former}, but not its positions: rows that are read again are counted and written twice"
                ),
                None => info!("{former} is no longer read"),
            }
        }
        for changed in &self.changed_inputs {
            info!("state dropped: {changed}");
        }
    }
}

fn without_repetitions<'a>(texts: impl Iterator<Item = &'a String>) -> Vec<String> {
    let mut seen = std::collections::BTreeSet::new();
    texts.filter(|text| seen.insert(*text)).cloned().collect()
}

/// The tables of `manifest` that `plan` does not read.
pub(crate) fn removed_sources<'a>(manifest: &'a Manifest, plan: &Plan) -> impl Iterator<Item = &'a SourceState> {
    manifest.sources.iter().filter(|stored| plan.sources().all(|(_, source)| source.table != stored.table))
}

/// The new table of `plan` that names the input of the `removed` one.
pub(crate) fn successor_of<'a>(removed: &SourceState, manifest: &Manifest, plan: &'a Plan) -> Option<&'a SourceStep> {
    let is_new = |source: &&SourceStep| manifest.sources.iter().all(|stored| stored.table != source.table);
    plan.sources().map(|(_, source)| source).filter(is_new).find(|new| match &removed.input {
        Some(_) => new.source.input() == removed.input,
        // earlier releases stored only the names of the splits
        None => removed.splits.iter().any(|split| new.source.is_of_input(&split.start.name) == Some(true)),
    })
}

/// Describes the steps in which `plan` would treat the retraction of a failing row otherwise than the row was treated.
fn unmatched_retractions(stored: &FailingRows, plan: &Plan) -> Vec<String> {
    let left_out = stored.no_longer_left_out(plan).into_iter();
    let left_out = left_out.map(|rows| format!("{} (it has left out {} as bad records)", rows.step, rows.count));
    let made_null = stored.newly_leaving_out(plan).into_iter().map(|id| {
        format!("{} (its failing rows have passed with NULL, and would now be left out)", describe_step(plan, id))
    });
    left_out.chain(made_null).collect()
}
