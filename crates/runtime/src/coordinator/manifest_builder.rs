//! Gathers the reports and acknowledgements of epochs into the manifest of the next checkpoint.

use crate::checkpointing::writer::Ack;
use crate::epochs::watermarks::{Watermarks, are_waking};
use crate::handover::feeder::FeedObject;
use crate::legacy::partition_keys::partition_key;
use crate::state::projections::choose_projection;
use highwater_checkpoint::decide::{expired, superseded};
use highwater_checkpoint::log::{Binding, SourceBinding};
use highwater_checkpoint::manifest::{
    AppendedRows, FailingRows, Manifest, SinkState, SourceState, SplitState, StepState, StoredLineage, Targets,
    VERSION, WaitingRows,
};
use highwater_checkpoint::markers::MarkerCheck;
use highwater_checkpoint::object::{ObjectRef, SectionKind};
use highwater_checkpoint::sink_keys::{LAST_RECENT_KEYS, RecentKeys, SinkKeys};
use highwater_checkpoint::spilled::SpilledState;
use highwater_connector::SplitStart;
use highwater_core::time::{Epoch, Report, Watermark};
use highwater_plan::{Emit, LeavingOut, Plan, Step, StepId};
use highwater_start::backfill::open_input::PositionHistory;
use highwater_start::beginning::{Beginning, describe_sink_keys};
use highwater_start::captions::describe_steps;
use highwater_start::inheritance::Inheritance;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// Everything to write for the commit of a checkpoint.
pub(super) struct Job {
    pub manifest: Manifest,
    pub ended: bool,
    pub stopped: bool,
    pub bindings: Vec<Binding>,
    /// The paths of the objects that workers are reading.
    pub pinned: Vec<String>,
    pub feed: Option<FeedObject>,
    /// Size of the objects that were written for the checkpoint.
    pub bytes: u64,
    /// The sinks that have got rows since the last checkpoint.
    pub with_rows: BTreeSet<StepId>,
}

/// The state of the run as manifests record it: positions of splits, objects, and how far each shard has published.
pub(super) struct ManifestBuilder {
    generation: u64,
    fingerprint: String,
    steps: Vec<(StepId, StepState)>,
    sources: BTreeMap<u32, (String, BTreeMap<u32, SplitState>)>,
    inputs: BTreeMap<u32, Option<String>>,
    /// For each source, the highest watermark of the splits that have ended.
    reached: BTreeMap<u32, Watermark>,
    /// The earlier positions of the sources that keep some.
    histories: BTreeMap<u32, PositionHistory>,
    earlier_versions: Vec<String>,
    /// The tables whose watermarks the start has lowered, until their first epoch records that.
    lowered: BTreeMap<String, Watermark>,
    names: SplitNames,
    sinks: BTreeMap<(StepId, u32), Option<Epoch>>,
    sink_names: BTreeMap<StepId, (String, String)>,
    sink_ids: BTreeMap<String, StepId>,
    state: Vec<ObjectRef>,
    spilled: Vec<SpilledState>,
    outputs: Vec<ObjectRef>,
    waiting: Vec<WaitingRows>,
    /// The comparisons of markers that the workers have reported as due for the next checkpoint.
    unchecked: Vec<MarkerCheck>,
    failing_rows: FailingRows,
    lineages: BTreeMap<String, StoredLineage>,
    targets: Targets,
    sink_keys: BTreeMap<String, SinkKeys>,
    recent_keys: BTreeMap<String, RecentKeys>,
    appended: BTreeMap<String, AppendedRows>,
    /// The names of the steps of the append-only sinks.
    append_only: Vec<String>,
    /// The rows that each sink has got since the last checkpoint.
    new_rows: BTreeMap<StepId, u64>,
    choices: highwater_plan::Choices,
    /// For each step that leaves out changes: its name and its expressions.
    leaving_out: BTreeMap<StepId, (String, LeavingOut)>,
    watermarks: Watermarks,
    pub bindings: Vec<Binding>,
    workers: u32,
    /// The last manifest of this generation that was given to the store.
    pub last: Option<Manifest>,
}

impl ManifestBuilder {
    pub fn new(plan: &Plan, workers: usize, beginning: &Beginning, names: SplitNames) -> Self {
        let sources: Vec<u32> = plan.sources().map(|(id, _)| id as u32).collect();
        let state_name = |step: &Step| beginning.state_name(&step.name).to_owned();
        let states = plan.state_descriptors().into_iter().map(|(id, descriptor)| {
            let step = &plan.steps[id];
            let state = StepState {
                name: state_name(step),
                descriptor,
                watermark: beginning.mark_of(&step.name),
                partition_key: partition_key(step),
                projection: choose_projection(plan, id, beginning),
                ..StepState::default()
            };
            (id, state)
        });
        let lineages = beginning.backfill.lineages(plan, state_name);
        let failing_rows = beginning.manifest.as_ref().map(|old| old.failing_rows.clone()).unwrap_or_default();
        let captions = describe_steps(plan);
        let (sink_keys, recent_keys) = describe_sink_keys(plan, beginning);
        let append_only =
            plan.sinks().filter(|(id, sink)| !sink.replaces_by_key() && plan.steps[*id].emit != Emit::Updating);

        let mut builder = ManifestBuilder {
            generation: beginning.generation,
            fingerprint: beginning.fingerprint.clone(),
            steps: states.collect(),
            sources: plan.sources().map(|(id, source)| (id as u32, (source.table.clone(), BTreeMap::new()))).collect(),
            inputs: plan.sources().map(|(id, step)| (id as u32, step.source.input())).collect(),
            reached: plan.sources().map(|(id, source)| (id as u32, beginning.reached(&source.table))).collect(),
            histories: plan
                .sources()
                .filter_map(|(id, _)| Some((id as u32, PositionHistory::new(plan, id)?)))
                .collect(),
            earlier_versions: beginning.earlier_versions.clone(),
            lowered: beginning.lowered_tables.clone(),
            names,
            sinks: BTreeMap::new(),
            sink_names: plan
                .sinks()
                .map(|(id, sink)| (id, (plan.steps[id].name.clone(), sink.table.clone())))
                .collect(),
            sink_ids: plan.sinks().map(|(id, _)| (plan.steps[id].name.clone(), id)).collect(),
            state: beginning.state(),
            spilled: beginning.spilled().to_vec(),
            outputs: Vec::new(),
            waiting: Vec::new(),
            unchecked: Vec::new(),
            failing_rows: failing_rows.continued_by(plan),
            lineages,
            targets: beginning.targets.clone(),
            sink_keys,
            recent_keys,
            appended: BTreeMap::new(),
            append_only: append_only.map(|(id, _)| plan.steps[id].name.clone()).collect(),
            new_rows: BTreeMap::new(),
            choices: plan.choices.clone(),
            leaving_out: plan
                .steps_leaving_out_changes()
                .into_iter()
                .map(|step| (step.step, (captions[step.step].clone(), step)))
                .collect(),
            watermarks: Watermarks::new(&sources, workers, 0),
            bindings: Vec::new(),
            workers: workers as u32,
            last: None,
        };
        builder.resume(beginning);
        builder
    }

    /// Goes on from the positions and the unpublished records of `beginning`.
    pub fn resume(&mut self, beginning: &Beginning) {
        let inheritance = Inheritance::new(beginning.manifest.as_ref(), beginning.first, self.workers as usize);
        self.outputs = inheritance.outputs;
        self.waiting = inheritance.waiting;
        self.bindings.clear();
        // a sink that a follower removes has its final keys in the primary's last checkpoint
        if let Some(manifest) = &beginning.manifest {
            self.targets.former.clone_from(&manifest.targets.former);
        }
        for (table, splits) in self.sources.values_mut() {
            *splits = beginning.splits_of(table).iter().map(|split| (split.number, split.clone())).collect();
        }
        for (id, history) in &mut self.histories {
            let mut saved = beginning.manifest.iter().flat_map(|manifest| &manifest.sources);
            let saved = saved.find(|saved| saved.table == self.sources[id].0);
            history.earlier = saved.map(|saved| saved.earlier.clone()).unwrap_or_default();
        }

        // Rows are counted from a change of the query or of its input on.
        let count = |step: &String| {
            let old = beginning.manifest.as_ref()?;
            let StoredLineage { rows: query, has_gap, .. } = self.lineages.get(step)?;
            let is_changed = |stored: &StoredLineage| !stored.is_of_query(query) || (*has_gap && !stored.has_gap);
            let rows = if old.lineages.get(step).is_some_and(is_changed) {
                AppendedRows { query: query.clone(), ..AppendedRows::default() }
            } else {
                old.appended.get(step).filter(|rows| rows.query == *query)?.clone()
            };
            Some((step.clone(), rows))
        };
        self.appended = self.append_only.iter().filter_map(count).collect();
    }

    /// Adds the reports and acknowledgements of a complete epoch. If the epoch ends with a checkpoint, returns what to commit.
    pub fn complete(&mut self, epoch: Epoch, mut reports: Vec<Report>, acks: Vec<Ack>, wall: i64) -> Option<Job> {
        reports.sort_by_key(|report| report.source);
        self.bind(epoch, &reports);
        self.watermarks.complete(reports);

        let mut pinned = Vec::new();
        for ack in acks {
            pinned.extend(ack.pinned);
            self.state.retain(|object| !ack.replaced.contains(&object.path));
            for object in ack.objects {
                for last in object.sections.iter().filter(|section| section.table == LAST_RECENT_KEYS) {
                    self.recent_keys.retain(|_, recent| recent.keys.state != last.step);
                }
                let holds = |kind| object.sections.iter().any(|section| section.kind == kind);
                if holds(SectionKind::Output) {
                    self.outputs.push(object.clone());
                }
                if holds(SectionKind::State) || object.base {
                    self.state.push(object);
                }
            }
            ack.spilled.into_iter().for_each(|state| state.replace_in(&mut self.spilled));
            for (step, mark) in ack.marks {
                if let Some((_, state)) = self.steps.iter_mut().find(|(id, _)| *id == step) {
                    state.watermark = mark;
                }
            }
            for (step, weight) in ack.left_out {
                if let Some((name, leaving_out)) = self.leaving_out.get(&step) {
                    self.failing_rows.add(leaving_out, name, weight);
                }
            }
            self.unchecked.extend(ack.unchecked);
            let staged = ack.staged.iter().filter_map(|rows| Some((*self.sink_ids.get(&rows.step)?, rows.rows)));
            staged.chain(ack.written).for_each(|(id, rows)| *self.new_rows.entry(id).or_default() += rows);
            self.waiting.extend(ack.staged);
            self.sinks.extend(ack.published.into_iter().map(|(step, shard, epoch)| ((step, shard), epoch)));
        }
        if !self.watermarks.checkpoint() {
            return None;
        }

        for (id, history) in &mut self.histories {
            history.record(self.sources[id].1.values(), self.reached[id]);
        }
        self.forget_splits();
        self.prune();
        let with_rows = self.count_new_rows(wall);
        self.targets.drop_kept_keys(|kept| kept.have_expired(wall));
        let manifest = self.manifest(epoch, wall);
        self.unchecked.clear();
        // the result of a compaction belongs to an earlier epoch
        let written = manifest.objects().filter(|object| object.epoch == epoch);
        let bytes = written.map(|object| object.bytes).sum();
        let over = self.watermarks.has_ended();
        let ended = over && self.watermarks.reports().all(|report| report.ended);
        Some(Job {
            manifest,
            ended,
            stopped: over && !ended,
            bindings: std::mem::take(&mut self.bindings),
            pinned,
            feed: None,
            bytes,
            with_rows,
        })
    }

    /// Adds the rows since the last checkpoint to the counts of the one at the time `wall`. Returns the sinks that have got any.
    fn count_new_rows(&mut self, wall: i64) -> BTreeSet<StepId> {
        let new_rows = std::mem::take(&mut self.new_rows);
        for (id, rows) in &new_rows {
            if let Some(appended) = self.appended.get_mut(&self.sink_names[id].0) {
                appended.rows += rows;
                appended.times = Some((appended.times.map_or(wall, |(first, _)| first), wall));
            }
        }
        new_rows.into_keys().collect()
    }

    /// True if a restore of the last checkpoint gives the same as one of `job`, and no publisher needs a commit. One that holds records back
    /// does, but not those of the `slow` sinks, which are at work.
    pub fn is_unchanged(&self, job: &Job, slow: &BTreeSet<StepId>) -> bool {
        let Some(last) = &self.last else { return false };
        let now = &job.manifest;
        let read = job.bindings.iter().flat_map(|binding| &binding.sources).any(|source| !source.splits.is_empty());
        let same_state = now.steps == last.steps
            && now.sources == last.sources
            && now.state == last.state
            && now.spilled == last.spilled
            && now.follower == last.follower;
        let slow = BTreeSet::from_iter(slow.iter().map(|id| &self.sink_names[id].0));
        let only_slow_sinks_wait = !now.waiting.is_empty() && now.waiting.iter().all(|rows| slow.contains(&rows.step));
        let same_records = now.outputs == last.outputs && now.waiting == last.waiting;
        !job.ended
            && !job.stopped
            && !read
            && job.with_rows.is_empty()
            && same_state
            && same_records
            && (now.outputs.is_empty() || only_slow_sinks_wait)
    }

    /// Records the position of every split at the end of `epoch`. `reports` are sorted by their sources.
    fn bind(&mut self, epoch: Epoch, reports: &[Report]) {
        let mut bound: BTreeMap<u32, SourceBinding> = BTreeMap::new();
        for report in reports {
            let Some((table, splits)) = self.sources.get_mut(&report.source) else { continue };
            let first = reports.partition_point(|other| other.source < report.source);
            let shares = reports[first..].iter().take_while(|other| other.source == report.source);
            let binding = bound.entry(report.source).or_insert_with(|| SourceBinding {
                source: table.clone(),
                lowered_to: self.lowered.remove(table.as_str()),
                waits: true,
                waking: are_waking(shares.clone()),
                ceiling: shares.clone().find_map(|share| share.ceiling),
                floor: shares.filter_map(|share| share.floor).min().unwrap_or_default(),
                ..SourceBinding::default()
            });
            let reached = self.reached.entry(report.source).or_default();
            *reached = report.reached.max(*reached);
            binding.reached = *reached;
            binding.waits &= report.waits;
            binding.when_all_idle = binding.when_all_idle.max(report.when_all_idle);

            for split in &report.splits {
                let known = splits.entry(split.split).or_insert_with(|| SplitState {
                    number: split.split,
                    start: SplitStart::whole(self.names.name(report.source, split.split)),
                    watermark: Watermark::NONE,
                    idle: false,
                });
                let same = known.start.position == Some(split.position)
                    && known.watermark == split.watermark
                    && known.idle == split.idle;
                if same && split.rows == 0 {
                    continue;
                }
                known.start.position = Some(split.position);
                (known.watermark, known.idle) = (split.watermark, split.idle);
                binding.splits.push(split.clone());
            }
            for (number, cursor) in &report.cursors {
                splits.entry(*number).and_modify(|known| {
                    // a restored split may have been renamed at the start
                    known.start.name = self.names.name(report.source, *number);
                    known.start.set_cursor(cursor);
                });
            }
        }
        let wall = reports.iter().map(|report| report.wall).max().unwrap_or_default();
        self.bindings.push(Binding { epoch, wall, sources: bound.into_values().collect() });
    }

    /// Removes the ended splits that their workers do not report any more.
    fn forget_splits(&mut self) {
        for (source, (_, splits)) in &mut self.sources {
            let reports = self.watermarks.reports_of(*source);
            let reported: BTreeSet<u32> = reports.flat_map(|report| &report.splits).map(|split| split.split).collect();
            let forgotten =
                splits.extract_if(.., |number, split| split.watermark == Watermark::END && !reported.contains(number));
            forgotten.for_each(|(number, _)| self.names.forget(*source, number));
        }
    }

    /// Removes objects that are not needed any more: state that is folded or expired, and records that are published.
    fn prune(&mut self) {
        self.state.sort_by_key(|object| (object.epoch, !object.base));
        let obsolete = superseded(&self.state);
        let mut obsolete = obsolete.into_iter();
        self.state.retain(|_| !obsolete.next().unwrap_or(false));
        let marks = BTreeMap::from_iter(self.steps.iter().map(|(_, step)| (step.name.as_str(), step.watermark)));
        let mark_of = |name: &str| marks.get(name).copied();
        self.state.retain(|object| !expired(object, mark_of));
        self.spilled.retain(|spilled| !spilled.is_obsolete(&self.state));

        let mut outputs = std::mem::take(&mut self.outputs);
        outputs.retain(|object| self.unpublished_shards(std::slice::from_ref(object)).next().is_some());
        self.outputs = outputs;
        let mut waiting = std::mem::take(&mut self.waiting);
        waiting.retain(|rows| !self.is_published(&rows.step, rows.shard, rows.epoch));
        self.waiting = waiting;
    }

    fn is_published(&self, step: &str, shard: u32, epoch: Epoch) -> bool {
        self.sink_ids.get(step).and_then(|id| *self.sinks.get(&(*id, shard))?) >= Some(epoch)
    }

    /// The numbers of the shards for which `objects` have unpublished records.
    fn unpublished_shards(&self, objects: &[ObjectRef]) -> impl Iterator<Item = u32> {
        objects.iter().flat_map(move |object| {
            let outputs = object.sections.iter().filter(|section| section.kind == SectionKind::Output);
            outputs.filter_map(move |section| {
                section.table.parse().ok().filter(|shard| !self.is_published(&section.step, *shard, object.epoch))
            })
        })
    }

    fn manifest(&self, epoch: Epoch, wall: i64) -> Manifest {
        let mut sinks: BTreeMap<StepId, SinkState> = BTreeMap::new();
        for (&(step, shard), published) in &self.sinks {
            let Some((name, table)) = self.sink_names.get(&step) else { continue };
            let state = sinks.entry(step).or_insert_with(|| SinkState {
                step: name.clone(),
                table: table.clone(),
                ..SinkState::default()
            });
            state.shards.resize(state.shards.len().max(shard as usize + 1), None);
            state.shards[shard as usize] = *published;
        }
        let mut by_step = BTreeMap::from_iter(sinks.values_mut().map(|state| (state.step.clone(), state)));
        for MarkerCheck { step, shard, first } in &self.unchecked {
            by_step.get_mut(step).into_iter().for_each(|state| _ = state.unchecked.insert(*shard, *first));
        }
        let sources = self.sources.iter().map(|(id, (table, splits))| SourceState {
            table: table.clone(),
            input: self.inputs[id].clone(),
            splits: splits.values().cloned().collect(),
            reached: self.reached[id],
            earlier: self.histories.get(id).map(|history| history.earlier.clone()).unwrap_or_default(),
        });
        let steps: Vec<StepState> = self.steps.iter().map(|(_, state)| state.clone()).collect();
        Manifest {
            version: VERSION,
            generation: self.generation,
            epoch,
            workers: self.unpublished_shards(&self.outputs).map(|shard| shard + 1).fold(self.workers, u32::max),
            fingerprint: self.fingerprint.clone(),
            has_descriptors: true,
            steps,
            sources: sources.collect(),
            sinks: sinks.into_values().collect(),
            state: self.state.clone(),
            spilled: self.spilled.clone(),
            outputs: self.outputs.clone(),
            waiting: self.waiting.clone(),
            failing_rows: self.failing_rows.clone(),
            lineages: self.lineages.clone(),
            targets: self.targets.clone(),
            sink_keys: self.sink_keys.clone(),
            recent_keys: self.recent_keys.clone(),
            appended: self.appended.clone(),
            earlier_versions: self.earlier_versions.clone(),
            choices: Some(self.choices.clone()),
            revision: None,
            follower: None,
            created: wall,
        }
    }
}

/// Maps a source and a split's number to the split's name. The sources' progress reports carry only the number.
#[derive(Clone, Default)]
pub struct SplitNames(Rc<RefCell<BTreeMap<(u32, u32), String>>>);

impl SplitNames {
    /// The name of split `number` of `source`; empty if it was never assigned.
    pub fn name(&self, source: u32, number: u32) -> String {
        self.0.borrow().get(&(source, number)).cloned().unwrap_or_default()
    }

    /// Records the name of split `number` of `source`.
    pub fn note(&self, source: StepId, number: u32, name: &str) {
        self.0.borrow_mut().insert((source as u32, number), name.to_owned());
    }

    /// Removes the name of split `number` of `source`.
    pub fn forget(&self, source: u32, number: u32) {
        self.0.borrow_mut().remove(&(source, number));
    }
}
