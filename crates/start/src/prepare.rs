//! The one function that decides a start, for every purpose in the same order.
//!
//! ```text
//! translate the checkpoint ─ compare mirrored schemas ─ decide states and backfills ─ refuse ─ restore ─ find leftovers
//! ```

use crate::backfill::{
    BackfillOptions, Change, Decision, GoingBack, Refills, Requests, Undo, cannot_refill, decide_reprocess,
};
use crate::beginning::{Beginning, migrations};
use crate::captions::{describe_output, describe_step};
use crate::changed_schemas::ChangedSchemas;
use crate::changed_sinks::{SinkChanges, drop_outputs, forget_delivery, targets_of};
use crate::custom_state;
use crate::lowered_watermarks::{Lowering, describe_effects, lower_steps};
use crate::obstacles::{follower_role, missing_columns, obstacle};
use crate::options::{StartFrom, StartOptions};
use crate::renamed_sources::rename_sources;
use crate::stored::Stored;
use crate::unpublished::{Reason, Unpublished};
use crate::versions::Version;
use highwater_checkpoint::decide::match_states;
use highwater_checkpoint::feed::{Base, FollowerId};
use highwater_checkpoint::legacy::translate;
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::store::Store;
use highwater_connector::Context;
use highwater_core::error::{Error, Result};
use highwater_plan::{Plan, SinkStep, StepId, is_comparable_fingerprint};
use std::collections::{BTreeMap, BTreeSet};
use tracing::{info, warn};

/// What a start is prepared for. That decides whom [`prepare`] asks.
#[derive(Clone, Copy)]
pub enum Purpose<'a> {
    /// The planner scores one of several candidate plans. Only states are matched, and nobody is asked.
    Fit,
    /// The old side of `diff`. Keyed sinks get the rows that they have once more, so that the comparison has those.
    Baseline,
    /// The new side of `diff`. Sources are asked for the past, but no target is asked.
    Diff,
    /// A preview, which also asks the targets that are to be filled. Every run makes one before it fences the running generation.
    DryRun,
    /// The generation with this number in its store. It has fenced the one before it, so that its checkpoint is final.
    Run(&'a Store, u64),
    /// A follower, which begins beside the running generation at the checkpoint of this base.
    Follow(&'a Store, FollowerId, &'a Base),
    /// A follower that has its state already, and goes on from its primary's last checkpoint.
    TakeOver,
}

/// Everything that a start will do, and the reasons why it may not.
#[derive(Default)]
pub struct Start {
    /// The checkpoint as it was compared with the plan, before anything is dropped from it.
    pub checkpoint: Option<Manifest>,
    /// The states that are kept and lost, the backfills and the corrections of sinks, each explained in words.
    pub decision: Decision,
    /// What the workers restore. The run adds what its sources say about their positions.
    pub beginning: Beginning,
    /// True if a user changes the pipeline or its results, so that there has to be a savepoint to go back to.
    pub is_change: bool,
    /// For each renamed source, its present name by its former one.
    pub renamed_sources: BTreeMap<String, String>,
    /// The copies of mirrored tables that are altered first.
    pub schemas: ChangedSchemas,
    /// The records that are published first.
    pub unpublished: Option<Unpublished>,
    /// The reason why the plan may not start. Nothing is changed then.
    pub refusal: Option<Error>,
    /// The same for a pipeline that has finished, whose committed records are published nevertheless.
    pub late_refusal: Option<Error>,
    /// The reason why the plan cannot take over from the running generation, and needs a restart.
    pub obstacle: Option<String>,
    /// For each sink that is filled although its target has rows, that in words.
    pub target_warnings: BTreeMap<StepId, String>,
    /// The records that are skipped and the watermarks that are lowered, each in a sentence. A repair that comes too late is an error, which
    /// a preview refuses. A run only warns of it, because the previous one may have read the record since that preview.
    pub repairs: Vec<Result<String>>,
    /// For each view and sink whose rows depend on such a watermark, the effect in words.
    pub repair_effects: BTreeMap<StepId, String>,
    /// The questions that a run asks, and that were not asked for this purpose.
    pub unchecked: Vec<&'static str>,
}

/// Decides how `plan` starts from what is `stored`.
///
/// # Errors
/// If the store or a source does not answer, or the checkpoint is of a newer release. A plan that may not start is no error, but has a
/// [refusal](Start::refusal).
pub fn prepare(
    plan: &Plan,
    mut stored: Stored,
    options: &StartOptions,
    purpose: Purpose,
    context: &Context,
) -> Result<Start> {
    let checkpoint = stored.checkpoint.take();
    let mut preparation = Preparation { plan, stored, options, purpose, context, start: Start::default() };
    match (checkpoint, purpose) {
        (Some(manifest), Purpose::Fit) => preparation.fit(manifest),
        (Some(manifest), Purpose::TakeOver) => preparation.take_over(manifest),
        (checkpoint, _) => preparation.begin(checkpoint)?,
    }
    Ok(preparation.start)
}

struct Preparation<'a> {
    plan: &'a Plan,
    stored: Stored,
    options: &'a StartOptions,
    purpose: Purpose<'a>,
    context: &'a Context,
    start: Start,
}

impl Preparation<'_> {
    fn begin(&mut self, mut checkpoint: Option<Manifest>) -> Result<()> {
        let plan = self.plan;
        self.start.beginning = Beginning {
            incarnation: self.stored.incarnation.clone(),
            fingerprint: plan.stored_fingerprint(),
            first: self.stored.next_epoch,
            wall: self.stored.wall,
            skips: self.stored.skips.clone(),
            skip_refused: self.options.skip_refused,
            targets: targets_of(plan),
            ..Beginning::default()
        };
        if matches!(self.purpose, Purpose::DryRun | Purpose::Follow(..)) {
            self.start.refusal = custom_state::check_plan(plan).err();
            self.expect_planned_for(checkpoint.as_ref())?;
        }
        if let Some(manifest) = &mut checkpoint {
            translate(manifest, plan);
            self.follow_renames(manifest);
        }

        if let Purpose::Run(store, generation) | Purpose::Follow(store, FollowerId { generation, .. }, _) = self.purpose
        {
            self.start.beginning.generation = generation;
            self.start.schemas =
                ChangedSchemas::find(plan, store, generation, checkpoint.as_mut(), self.options.accept_gap)?;
        }
        let lowering = checkpoint.as_ref().map(|manifest| self.lowering(manifest)).unwrap_or_default();
        checkpoint.iter_mut().for_each(|manifest| manifest.lower_splits(&lowering.tables));
        match checkpoint {
            Some(manifest) => self.resume(manifest)?,
            None => self.begin_without_state()?,
        }
        self.repair(lowering);
        self.note_unchecked();
        Ok(())
    }

    /// Gives the positions and the skipped records of renamed sources to their new names.
    fn follow_renames(&mut self, manifest: &mut Manifest) {
        let renamed = rename_sources(manifest, self.plan);
        for skip in &mut self.start.beginning.skips {
            renamed.get(&skip.table).into_iter().for_each(|name| skip.table.clone_from(name));
        }
        self.start.renamed_sources = renamed;
    }

    fn lowering(&self, checkpoint: &Manifest) -> Lowering {
        Lowering::new(self.plan, checkpoint, self.stored.wall, &self.options.repairs.resets)
    }

    /// Lowers the watermarks of the steps, and checks and describes all repairs.
    fn repair(&mut self, lowering: Lowering) {
        let (plan, repairs, start) = (self.plan, &self.options.repairs, &mut self.start);
        start.obstacle = start.obstacle.take().or(lowering.obstacle());
        lower_steps(plan, &mut start.beginning, lowering.tables);
        start.repair_effects = describe_effects(plan, &start.beginning);

        let reread = start.beginning.backfill.rereads.keys().copied().collect();
        let skips = repairs.add_skips(plan, start.checkpoint.as_ref(), &mut start.beginning.skips, &reread);
        start.repairs = skips.into_iter().chain(lowering.notes.into_iter().map(Ok)).collect();
        self.refuse(repairs.check(plan));
    }

    /// Fails if the planner has guessed its choices, and they are not those of the checkpoint.
    fn expect_planned_for(&self, checkpoint: Option<&Manifest>) -> Result<()> {
        if self.plan.choices.is_guess && checkpoint.is_some_and(|manifest| !manifest.is_of_plan(self.plan)) {
            return Err(Error::unavailable("it could not be read while the pipeline was planned")
                .help("start the pipeline again once the checkpoint store is reachable")
                .within(format!("checkpoint store {}", self.stored.location)));
        }
        Ok(())
    }

    /// A first start, or one that reads its input again into the same targets.
    fn begin_without_state(&mut self) -> Result<()> {
        self.refuse_refills("the pipeline has no checkpoint yet", "start it without this option first");
        let StartFrom::Input(rewind) = self.options.from else { return Ok(()) };
        self.start.beginning.rewind = Some(rewind);
        let Some(mut abandoned) = self.stored.abandoned.take() else { return Ok(()) };

        let decision = decide_reprocess(&abandoned, self.plan, rewind, self.stored.history.as_ref(), self.context)?;
        self.start.beginning.backfill = decision.backfill.clone();
        self.start.beginning.first += decision.backfill.epochs();
        self.start.decision = decision;

        self.start.is_change = true;
        self.start.beginning.earlier_versions = Version::of(self.plan, &abandoned).earlier;
        let sinks = SinkChanges::new(&abandoned, self.plan);
        if matches!(self.purpose, Purpose::DryRun) && !self.options.drop_state {
            self.refuse(sinks.expect_published(&abandoned, self.plan));
        }
        sinks.apply(&mut abandoned, self.plan);
        self.drop_published_records(&mut abandoned);
        self.start.beginning.targets = abandoned.targets.clone();
        self.start.unpublished = Some(Unpublished { manifest: abandoned, reason: Reason::Rewound });
        Ok(())
    }

    fn resume(&mut self, mut manifest: Manifest) -> Result<()> {
        let plan = self.plan;
        if let Purpose::Follow(..) = self.purpose {
            // The primary publishes these, or leaves them at the takeover.
            manifest.outputs.clear();
            if !self.start.schemas.are_none() {
                self.start.obstacle = Some("the copies of its mirror have to be altered".to_owned());
                return Ok(());
            }
        }

        // A pipeline that has finished reads no source again.
        let is_finished = self.stored.has_ended && matches!(self.purpose, Purpose::DryRun);
        let options = BackfillOptions { from_now: self.options.from_now || is_finished, ..self.options.backfill() };
        let version = Version::of(plan, &manifest);
        let change = self.cause_of_change(&manifest, &version);
        let newest_sources = manifest.sources.clone();
        let mut decision = self.decide(&mut manifest, options, change, &version, is_finished)?;
        let is_other_plan = version.differs || !decision.comparison.is_same_plan || !decision.edited.is_empty();
        self.start.is_change =
            (change != Change::Unedited && is_other_plan) || options.recompute || !self.options.refill.is_empty();
        self.start.beginning.earlier_versions =
            if change == Change::Unedited { manifest.earlier_versions.clone() } else { version.earlier };

        let schemas = &self.start.schemas;
        let rewritten_later = plan.sources().filter(|(_, step)| schemas.rewritten_later.contains(&step.table));
        decision.backfill.rewritten_later = rewritten_later.map(|(id, _)| id).collect();
        self.start.decision = decision;
        self.start.checkpoint = Some(manifest.clone());

        self.start.obstacle = match self.purpose {
            Purpose::DryRun => obstacle(plan, &manifest, &self.start.decision),
            Purpose::Follow(.., base) => {
                obstacle(plan, &manifest, &self.start.decision).or_else(|| missing_columns(plan, base))
            }
            _ => None,
        };
        if let Some(table) = self.start.renamed_sources.values().next() {
            self.start.obstacle = Some(format!("table \"{table}\" is renamed"));
        }
        // A follower goes on from the positions of the running version, which does not have these.
        if let Some(returned) = manifest.sources.iter().find(|source| !newest_sources.contains(source)) {
            self.start.obstacle = Some(format!("table \"{}\" goes back to an earlier position", returned.table));
        }
        if is_finished {
            self.finish(manifest, change == Change::Edit && version.differs && !self.options.from_now);
        } else {
            self.refuse(self.start.decision.expect_possible());
            self.ask_targets();
            self.restore(manifest);
        }
        Ok(())
    }

    /// Tells why the plan may differ from `manifest`.
    fn cause_of_change(&self, manifest: &Manifest, version: &Version) -> Change {
        let choices = &self.plan.choices;
        let stored_mirrors = manifest.choices.as_ref().and_then(|stored| stored.mirror_definition.as_ref());
        let has_same_mirrors = stored_mirrors.is_some() && stored_mirrors == choices.mirror_definition.as_ref();
        let is_comparable = manifest.fingerprint.is_empty() || is_comparable_fingerprint(&manifest.fingerprint);
        if has_same_mirrors {
            Change::Unedited
        } else if choices.is_unedited && !version.is_return {
            if self.stored.is_of_other_release || !is_comparable { Change::Upgrade } else { Change::Unedited }
        } else if is_comparable {
            Change::Edit
        } else {
            Change::EditOrUpgrade
        }
    }

    /// Decides for the states and sinks. An undo enters the states that it takes from a savepoint into `manifest`.
    fn decide(
        &self,
        manifest: &mut Manifest,
        options: BackfillOptions,
        change: Change,
        version: &Version,
        is_finished: bool,
    ) -> Result<Decision> {
        let shows_keyed_sinks = matches!(self.purpose, Purpose::Baseline);
        let make = |manifest: &Manifest, going_back: GoingBack| {
            let schemas = &self.start.schemas;
            let refills = Refills { asked: self.options.refill.clone(), copies: schemas.replaced.clone() };
            let restores_savepoint = matches!(self.options.from, StartFrom::Savepoint(_));
            let requests = Requests { change, refills, shows_keyed_sinks, going_back, restores_savepoint };
            Decision::make(manifest, self.plan, options, self.context, &schemas.resyncs, &requests)
        };
        let history = self.stored.history.as_ref().filter(|_| !is_finished && !manifest.predates_lineages());
        let Some(history) = history else { return make(manifest, GoingBack::No) };

        if self.options.undo || (version.is_return && self.may_undo_unasked()) {
            // Each round leaves out at least one further source.
            let mut excluded = BTreeSet::new();
            let (checkpoint, decision) = loop {
                let undo = Undo::new(manifest, self.plan, history, &excluded, self.context)?;
                let has_stopped = self.stored.left_at_stop.is_some();
                let decision = make(&undo.checkpoint, GoingBack::Undo { undo: &undo, newest: manifest, has_stopped })?;
                if decision.conflicts.is_empty() {
                    break (undo.checkpoint, decision);
                }
                excluded.extend(decision.conflicts);
            };
            // A return that cannot be undone exactly from its savepoint is an edit like any other.
            let is_exact =
                decision.savepoint.is_some() && decision.stay_wrong.is_empty() && decision.expect_possible().is_ok();
            if self.options.undo || is_exact {
                *manifest = checkpoint;
                return Ok(decision);
            }
        }

        // The checkpoint of a follower or a diff need not be the newest one, although nothing is abandoned.
        let is_start = matches!(self.purpose, Purpose::DryRun | Purpose::Run(..));
        let abandoned = if is_start { history.abandoned_for(manifest)? } else { None };
        let going_back = abandoned.as_ref().map(|abandoned| GoingBack::Restore { abandoned, history });
        make(manifest, going_back.unwrap_or_default())
    }

    /// False if the user has chosen another way to start, and for a diff, which replays from an earlier checkpoint.
    fn may_undo_unasked(&self) -> bool {
        let StartOptions { from, from_now, recompute, .. } = self.options;
        *from == StartFrom::Latest
            && !from_now
            && !recompute
            && matches!(self.purpose, Purpose::DryRun | Purpose::Run(..) | Purpose::Follow(..))
    }

    /// Nothing is left to do for a pipeline whose input has ended, except to publish what it has committed.
    fn finish(&mut self, manifest: Manifest, is_edited: bool) {
        self.refuse_refills("the pipeline has finished", "write all tables again with --reprocess beginning");
        self.refuse(self.start.decision.comparison.expect_same_inputs());
        self.refuse(self.start.decision.expect_nothing_lost());

        let mut outputs = self.plan.outputs().map(|id| &self.plan.steps[id].name);
        let new = outputs.find(|name| !manifest.predates_lineages() && !manifest.lineages.contains_key(*name));
        self.start.late_refusal = new.map(|new| {
            Error::invalid(format!("the pipeline has finished, so the new {} would get no rows", describe_output(new)))
                .help("run it as a pipeline of its own, or rewrite all tables with --reprocess beginning")
        });
        if is_edited && !self.start.decision.edited.is_empty() {
            self.start.late_refusal.get_or_insert_with(|| {
                Error::invalid("the pipeline has finished, so its changed queries would get no rows")
                    .help("change them back, or rewrite all tables with --reprocess beginning")
            });
        }
        self.start.beginning.finished = true;
        self.start.unpublished = Some(Unpublished { manifest, reason: Reason::Ended });
    }

    /// Refuses to fill a target that may have its past already. A run has asked in its dry run.
    fn ask_targets(&mut self) {
        let is_repeated = match self.purpose {
            _ if self.start.refusal.is_some() => return,
            Purpose::DryRun => self.stored.plan_without_checkpoint.as_ref() == Some(&self.start.beginning.fingerprint),
            Purpose::Follow(..) if self.start.obstacle.is_none() => false,
            _ => return,
        };
        match self.start.decision.check_targets(is_repeated, self.context) {
            Ok(warnings) => self.start.target_warnings = warnings,
            Err(error) => self.start.refusal = Some(error),
        }
    }

    /// Leaves `manifest` the states, positions and records that the run goes on with, and gives it to the workers.
    fn restore(&mut self, mut manifest: Manifest) {
        let plan = self.plan;
        let Start { decision, beginning, .. } = &mut self.start;
        decision.comparison.sinks.apply(&mut manifest, plan);
        drop_outputs(&mut manifest, &decision.superseded.iter().map(|id| plan.steps[*id].name.clone()).collect());
        for (id, _) in plan.sinks().filter(|(id, _)| decision.backfill.replaces(*id)) {
            forget_delivery(&mut manifest, &plan.steps[id].name);
        }
        beginning.targets = manifest.targets.clone();
        beginning.states = decision.restore(&mut manifest);
        beginning.migrations = migrations(&decision.matches);
        beginning.backfill = decision.backfill.clone();
        beginning.first = beginning.first.max(manifest.epoch + 1) + decision.backfill.epochs();
        if let Purpose::Follow(_, FollowerId { number, .. }, base) = self.purpose {
            beginning.follower = Some(follower_role(plan, decision, &beginning.states, number, base));
        }

        if self.options.from == StartFrom::Latest {
            self.drop_published_records(&mut manifest);
        }
        if matches!(self.purpose, Purpose::Run(..)) {
            self.start.unpublished = Unpublished::take_rescaled(&mut manifest, plan, self.context.workers);
        }
        self.start.beginning.manifest = Some(manifest);
    }

    /// Removes the records that a sink would [repeat](highwater_connector::Staging::repeats), although a stop has published them.
    fn drop_published_records(&self, manifest: &mut Manifest) {
        let repeats = |sink: &SinkStep| sink.sink.staging().is_some_and(|staging| staging.repeats());
        let Some(left) = &self.stored.left_at_stop else { return };
        let steps = self.plan.sinks().filter(|(_, sink)| repeats(sink)).map(|(id, _)| self.plan.steps[id].name.clone());
        drop_outputs(manifest, &steps.filter(|step| !left.contains(step)).collect());
    }

    /// Only the sinks are left to decide, because the follower has its state.
    fn take_over(&mut self, mut last: Manifest) {
        translate(&mut last, self.plan);
        if let Some(obstacle) = self.lowering(&last).obstacle() {
            self.start.obstacle = Some(obstacle);
            return;
        }
        self.stored.left_at_stop.iter().for_each(|left| last.mark_published(left));
        let sinks = SinkChanges::new(&last, self.plan);
        if let Some(step) = sinks.unpublished(&last, self.plan).first() {
            let former = describe_output(step);
            self.start.obstacle = Some(format!("the former {former} has records that may not be published"));
            return;
        }
        self.start.checkpoint = Some(last.clone());

        sinks.apply(&mut last, self.plan);
        self.drop_published_records(&mut last);
        self.start.unpublished = Unpublished::take_rescaled(&mut last, self.plan, self.context.workers);
        self.start.beginning.manifest = Some(last);
    }

    fn fit(&mut self, mut manifest: Manifest) {
        translate(&mut manifest, self.plan);
        // State from a newer release fits no plan, which the run reports.
        self.start.decision.matches = match_states(&manifest, self.plan).unwrap_or_default();
        self.start.checkpoint = Some(manifest);
    }

    fn note_unchecked(&mut self) {
        let is_diff = matches!(self.purpose, Purpose::Diff);
        let is_dry_run = matches!(self.purpose, Purpose::DryRun);
        let resumes = self.start.beginning.manifest.is_some();
        let questions = [
            (is_dry_run, "whether the sources still have their unread input"),
            (is_dry_run && self.plan.sinks().next().is_some(), "whether the sinks' targets exist and take their rows"),
            ((is_dry_run || is_diff) && !self.plan.mirrors.is_empty(), "whether mirrored tables have been altered"),
            (is_diff && self.start.decision.fills_targets(), "whether the targets that get earlier rows are empty"),
        ];
        self.start.unchecked.extend(questions.iter().filter(|(applies, _)| resumes && *applies).map(|(_, text)| text));
    }

    /// Refuses `--refill` at a start that backfills nothing.
    fn refuse_refills(&mut self, reason: &str, advice: &str) {
        if let Some(table) = self.options.refill.first() {
            self.refuse(Err(cannot_refill(table, reason).help(advice)));
        }
    }

    /// Keeps the first refusal.
    fn refuse(&mut self, check: Result<()>) {
        self.start.refusal = self.start.refusal.take().or(check.err());
    }
}

impl Start {
    /// The checkpoint that a reprocess abandons.
    pub fn abandoned(&self) -> Option<&Manifest> {
        self.unpublished.as_ref().filter(|records| records.reason == Reason::Rewound).map(|records| &records.manifest)
    }

    /// Fails with the [refusal](Start::refusal), and otherwise logs the warnings about targets.
    pub fn accept(&self, plan: &Plan) -> Result<()> {
        self.refusal.clone().map_or(Ok(()), Err)?;
        for (id, warning) in &self.target_warnings {
            warn!(step = plan.steps[*id].name, "{} {warning}", describe_step(plan, *id));
        }
        Ok(())
    }

    /// Logs what happens to the state.
    pub fn report(&self, plan: &Plan) {
        self.repairs.iter().for_each(|repair| warn!("{}", repair.as_deref().unwrap_or_else(|error| error.message())));
        self.repair_effects.iter().for_each(|(id, effect)| warn!("{} {effect}", describe_step(plan, *id)));
        let Some(checkpoint) = &self.checkpoint else {
            self.decision.pasts.iter().for_each(|(id, past)| info!("{} {past}", describe_step(plan, *id)));
            return self
                .decision
                .caveats
                .iter()
                .for_each(|(id, caveat)| warn!("{} {caveat}", describe_step(plan, *id)));
        };
        if !self.beginning.finished {
            return self.decision.report(plan, checkpoint);
        }
        if !self.decision.edited.is_empty() || !self.decision.pasts.is_empty() && !checkpoint.predates_lineages() {
            warn!("the pipeline has finished, so its changed queries have no effect without --reprocess beginning");
        }
        info!(epoch = checkpoint.epoch, "the input had ended: nothing is left to do");
    }
}
