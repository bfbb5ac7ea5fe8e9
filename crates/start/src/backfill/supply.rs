//! Finds where the rows come from that a step's inputs have given up to a checkpoint.

use super::catch_up::Positions;
use super::dropped_tables::{DroppedTable, Recovery};
use super::open_input::splits_since;
use super::resyncs::Resyncs;
use super::roles::{PastSplit, back_to_state, holds_rows};
use crate::tables::AWAITED_SNAPSHOT;
use highwater_checkpoint::manifest::{Manifest, SourceState, SplitState};
use highwater_connector::schema_change::Resync;
use highwater_connector::{Context, Gives, Source, SplitStart};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::{Micros, Watermark};
use highwater_plan::copies::source_of;
use highwater_plan::{
    Action, Emit, Grouping, JoinScope, Plan, Position, PresentEpochs, SourceStep, Step, StepId, Transform,
    stateless_inputs, upstream,
};
use std::collections::{BTreeMap, BTreeSet};

/// What the user has allowed or asked for.
#[derive(Debug, Clone, Copy, Default)]
pub struct BackfillOptions {
    /// No source is read again, no changed query is recomputed, and new steps may begin without their past.
    pub from_now: bool,
    /// All steps that hold rows of a former query are computed again, also those that cannot be repeated exactly.
    pub recompute: bool,
    /// The part of the past that sources still have is enough, and a snapshot may take the place of changes.
    pub accept_gap: bool,
    /// State may be lost, and steps that take the place of dropped ones may begin without their past.
    pub drop_state: bool,
}

/// The way in which a step gives its earlier output once more.
#[derive(Debug, Clone)]
pub(super) enum Supply {
    /// It has had none.
    Nothing,
    /// It makes it of what its inputs give: it has no state, or is filled itself.
    Passed,
    /// Its state has the rows.
    State,
    /// Its state has the rows but for some columns, which a new snapshot of this table adds.
    StateAndSnapshot(String),
    /// Its state has the rows but for some columns, which its input adds.
    StateAndInput,
    /// Its state has only some of the rows, or of their columns.
    PartOfState(Gone),
    /// The state of this other step has the rows, but not their order.
    KeptBy(StepId),
    /// A second operator computes it from what its inputs give.
    Repeated,
    /// Its state has the open windows, and a second operator computes the closed ones from what its inputs give.
    StateAndRepeated,
    /// It is a source, and reads these splits again.
    Reread { splits: Vec<PastSplit>, loss: Option<Loss> },
    /// It is a source, and reads only the rows of the open windows again.
    RereadRecent(Vec<PastSplit>),
    /// It is the source of a table that has lost its state, and takes a new snapshot.
    Snapshot(Box<DroppedTable>),
    /// It cannot.
    Gone(Gone),
}

/// The reason why a source that is read again gives only some of its earlier rows.
#[derive(Debug, Clone, Copy)]
pub(super) enum Loss {
    /// Rows are gone, which the user has accepted.
    Gap,
    /// Rows may have been replaced by later ones with their key.
    Compaction,
}

/// The reason why earlier rows cannot be given again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gone {
    pub reason: String,
    /// True if some are left, which `--accept-gap` would give.
    pub is_gap: bool,
}

impl Supply {
    pub(super) fn gone(reason: String) -> Supply {
        Supply::Gone(Gone { reason, is_gap: false })
    }

    /// The reason why the step cannot give all of its earlier rows.
    pub(super) fn missing(&self) -> Option<&Gone> {
        match self {
            Supply::Gone(gone) | Supply::PartOfState(gone) => Some(gone),
            _ => None,
        }
    }

    /// True if the step itself replays rows, from state or from its source.
    fn is_origin(&self) -> bool {
        !matches!(self, Supply::Nothing | Supply::Passed | Supply::Repeated | Supply::Gone(_))
    }

    /// True if the step needs what its inputs give.
    pub(super) fn reads_inputs(&self) -> bool {
        matches!(self, Supply::Passed | Supply::StateAndInput | Supply::Repeated | Supply::StateAndRepeated)
    }
}

/// All steps that have a part in the past of one step, each with its part.
#[derive(Default)]
pub(super) struct Supplies {
    pub by_step: BTreeMap<StepId, Supply>,
    /// A step that gives a temporal join only the newest version of each row, although older rows are joined.
    newest_versions: Option<StepId>,
    /// The missing versions as a reason to refuse the start. None under `--accept-gap`.
    gap: Option<Gone>,
}

impl Supplies {
    /// The supplies of step `id`, which is to get no past for `reason`.
    pub(super) fn none(id: StepId, reason: &str) -> Supplies {
        Supplies { by_step: [(id, Supply::gone(reason.to_owned()))].into(), ..Supplies::default() }
    }

    /// The first part of the past that is gone.
    pub(super) fn gone(&self) -> Option<&Gone> {
        self.by_step.values().find_map(Supply::missing).or(self.gap.as_ref())
    }

    /// True if a source gives only some of its earlier rows.
    pub(super) fn has_loss(&self) -> bool {
        let is_lossy = |supply: &Supply| match supply {
            Supply::Reread { loss, .. } => loss.is_some(),
            Supply::Snapshot(dropped) => dropped.recovery == Recovery::SnapshotOnly,
            _ => false,
        };
        self.newest_versions.is_some() || self.by_step.values().any(is_lossy)
    }

    /// True if a source is read again from its beginning.
    pub(super) fn reads_sources(&self) -> bool {
        self.by_step.values().any(|supply| matches!(supply, Supply::Reread { .. }))
    }

    /// True if no earlier row is missing.
    pub(super) fn is_complete(&self) -> bool {
        self.gone().is_none() && !self.has_loss()
    }

    /// The places from which rows come, in words. `captions` names each step.
    pub(super) fn origins(&self, captions: &[String]) -> Vec<String> {
        let origin = |(id, supply): (&StepId, &Supply)| {
            let caption = &captions[*id];
            Some(match supply {
                Supply::State | Supply::Passed if self.newest_versions == Some(*id) && self.gap.is_none() => {
                    format!("only the newest versions in {caption}")
                }
                Supply::State | Supply::StateAndInput | Supply::PartOfState(_) => format!("the state of {caption}"),
                Supply::StateAndRepeated => format!("the open windows of {caption}"),
                Supply::KeptBy(state) => format!("the state of {}, in no order", captions[*state]),
                Supply::Snapshot(dropped) if dropped.recovery == Recovery::SnapshotOnly => {
                    format!(
                        "a new snapshot of {caption} (sinks may keep the rows that were deleted since the checkpoint)"
                    )
                }
                Supply::StateAndSnapshot(_) | Supply::Snapshot(_) => format!("a new snapshot of {caption}"),
                Supply::Reread { loss: Some(Loss::Gap), .. } => format!("what is left of {caption}, read again"),
                Supply::Reread { loss: Some(Loss::Compaction), .. } => {
                    format!("what compaction has left of {caption}, read again")
                }
                Supply::Reread { loss: None, .. } => format!("{caption}, read again"),
                Supply::RereadRecent(_) => format!("the input of the open windows in {caption}, read again"),
                Supply::Nothing | Supply::Passed | Supply::Repeated | Supply::Gone(_) => return None,
            })
        };
        let mut origins: Vec<String> = self.by_step.iter().filter_map(origin).collect();
        origins.dedup();
        origins
    }
}

/// Works out the supply of each step once. Sources are asked only if a step needs them.
#[derive(Clone)]
pub(super) struct Suppliers<'a> {
    pub plan: &'a Plan,
    /// The name of each step in messages.
    pub captions: &'a [String],
    pub manifest: &'a Manifest,
    pub options: BackfillOptions,
    pub context: &'a Context,
    /// For the steps that keep the newest rows of a table: the columns that their state lacks.
    pub null_columns: BTreeMap<StepId, BTreeSet<String>>,
    /// Those of them whose rows a query holds as they are. Filling in columns would alter the rows that they retract from it.
    pub held: BTreeSet<StepId>,
    /// The steps that begin without state. All of those before a step have to be known when its supplies are asked for.
    pub empty: BTreeSet<StepId>,
    /// Maps a step to the restored step whose state holds its complete output.
    pub kept_by: BTreeMap<StepId, StepId>,
    /// The database tables that lose their state, by source step.
    pub dropped_tables: BTreeMap<StepId, DroppedTable>,
    pub resyncs: &'a Resyncs,
    /// The sources of which no step needs the rows before this event time.
    pub needed_since: BTreeMap<StepId, Micros>,
    /// The tables that have lost the splits of an input which they no longer name.
    pub with_other_input: BTreeSet<String>,
    pub known: BTreeMap<StepId, Supply>,
}

impl<'a> Suppliers<'a> {
    /// For the steps of `plan` at the checkpoint `manifest`, before anything is known of them.
    pub(super) fn new(
        plan: &'a Plan,
        captions: &'a [String],
        manifest: &'a Manifest,
        resyncs: &'a Resyncs,
        options: BackfillOptions,
        context: &'a Context,
    ) -> Self {
        Suppliers {
            plan,
            captions,
            manifest,
            options,
            context,
            resyncs,
            dropped_tables: BTreeMap::new(),
            null_columns: BTreeMap::new(),
            held: BTreeSet::new(),
            empty: BTreeSet::new(),
            kept_by: BTreeMap::new(),
            needed_since: BTreeMap::new(),
            with_other_input: BTreeSet::new(),
            known: BTreeMap::new(),
        }
    }

    /// The supplies of the inputs of step `id`.
    pub(super) fn of_inputs(&mut self, id: StepId) -> Result<Supplies> {
        let (mut supplies, mut readers) = (BTreeMap::new(), vec![id]);
        while let Some(reader) = readers.pop() {
            for from in self.plan.steps[reader].inputs.iter().map(|input| input.from) {
                let needs_columns = !self.lacking_columns(reader, from).is_empty();
                // another reader may have been content with fewer columns
                if needs_columns || !supplies.contains_key(&from) {
                    let supply = if needs_columns { self.with_all_columns(from)? } else { self.supply(from)? };
                    readers.extend(supply.reads_inputs().then_some(from));
                    supplies.insert(from, supply);
                }
            }
        }
        let readers = supplies.iter().filter(|(_, supply)| supply.reads_inputs()).map(|(reader, _)| *reader);
        let lacking = readers.chain([id]).find_map(|reader| self.table_without_versions(reader, &supplies));
        let gap = lacking.filter(|_| !self.options.accept_gap).map(|(_, table)| Gone {
            reason: format!("table \"{table}\" has only the newest version of each row"),
            is_gap: true,
        });
        Ok(Supplies { newest_versions: lacking.map(|(newest, _)| newest), gap, by_step: supplies })
    }

    /// If `reader` is a temporal join with a database's table, and either side has a past: the step with the newest rows of that table, and
    /// its name. Neither the state nor a snapshot has the versions that earlier rows met.
    fn table_without_versions(&self, reader: StepId, supplies: &BTreeMap<StepId, Supply>) -> Option<(StepId, &str)> {
        let steps = &self.plan.steps;
        let is_temporal =
            matches!(&steps[reader].action, Action::Join(join) if matches!(join.scope, JoinScope::AsOf(_)));
        let gives_rows = |id: StepId| supplies.get(&id).is_some_and(Supply::is_origin);
        if !is_temporal || !upstream(steps, reader, |step| &step.inputs).any(gives_rows) {
            return None;
        }
        upstream(steps, steps[reader].inputs[1].from, stateless_inputs).find_map(|id| {
            let SourceStep { table, source, .. } = source_of(self.plan, id)?;
            source.log().map(|_| (id, table.as_str()))
        })
    }

    /// True if a temporal join reads all versions of the upserts in `table`.
    fn is_versioned(&self, table: &str) -> bool {
        self.plan.steps.iter().enumerate().any(|(id, step)| {
            matches!(step.action, Action::Upsert { every: true, .. })
                && source_of(self.plan, id).is_some_and(|source| source.table == table)
        })
    }

    /// The columns that step `reader` reads of step `from`, and that the state of that lacks.
    pub(super) fn lacking_columns(&self, reader: StepId, from: StepId) -> Vec<usize> {
        let mut lacking = self.columns_lacking_in(from);
        lacking.retain(|column| reads_column(&self.plan.steps[reader], *column));
        lacking
    }

    /// Notes the tables of which `holder`, a step that keeps its old rows, reads lacking columns.
    pub(super) fn note_held_columns(&mut self, holder: StepId) {
        for reader in upstream(&self.plan.steps, holder, |step| &step.inputs) {
            let tables = self.plan.steps[reader].inputs.iter().map(|input| input.from);
            let held: Vec<StepId> = tables.filter(|table| !self.lacking_columns(reader, *table).is_empty()).collect();
            self.held.extend(held);
        }
    }

    /// True if `output` depends on the order in which the rows of `table` have come, on their times, or on each of their versions.
    pub(super) fn reads_arrival(&self, output: StepId, table: StepId) -> bool {
        let Some(source) = source_of(self.plan, table) else { return false };
        let others = [source.value_columns(), self.columns_lacking_in(table)].concat();
        let arrival = (0..self.plan.steps[table].schema.fields().len()).filter(|column| !others.contains(column));
        let steps = &self.plan.steps;
        upstream(steps, output, |step| &step.inputs).map(|id| &steps[id]).any(|reader| match &reader.action {
            Action::Join(join) if matches!(join.scope, JoinScope::AsOf(_)) => {
                upstream(steps, reader.inputs[1].from, stateless_inputs).any(|before| before == table)
            }
            _ => {
                reader.inputs.iter().any(|input| input.from == table)
                    && arrival.clone().any(|column| reads_column(reader, column))
            }
        })
    }

    /// True if the checkpoint has positions of `table`.
    pub(super) fn has_read(&self, table: &str) -> bool {
        self.manifest.sources.iter().any(|saved| saved.table == table)
    }

    /// False if the source of `step` cannot give its earlier rows a second time.
    pub(super) fn can_reread(&self, step: &SourceStep) -> bool {
        let saved = self.manifest.sources.iter().filter(|saved| saved.table == step.table);
        saved.flat_map(|saved| &saved.splits).all(|split| step.source.can_reread(split.start.id()))
    }

    /// True if step `id` keeps the rows of a table that asks for a new snapshot by itself, as that of a mirror does for a new column.
    pub(super) fn takes_snapshot_anyway(&self, id: StepId) -> bool {
        let Some(step) = source_of(self.plan, id) else { return false };
        let saved = self.manifest.sources.iter().filter(|saved| saved.table == step.table);
        let open = saved.flat_map(|saved| &saved.splits).filter(|split| split.watermark != Watermark::END);
        self.resyncs.get(&step.table).is_some_and(|resync| *resync != Resync::None)
            || open.clone().any(|split| split.start.name == AWAITED_SNAPSHOT)
            || step.source.wants_new_snapshot(&open.map(|split| split.start.clone()).collect::<Vec<_>>())
    }

    /// True if `supplies` lack columns of a table whose rows a query holds as they are.
    pub(super) fn is_held(&self, supplies: &Supplies) -> bool {
        supplies.by_step.iter().any(|(id, supply)| self.held.contains(id) && matches!(supply, Supply::PartOfState(_)))
    }

    /// The columns that the state of step `id` lacks.
    pub(super) fn columns_lacking_in(&self, id: StepId) -> Vec<usize> {
        let names = self.null_columns.get(&id).filter(|_| !self.empty.contains(&id));
        names.into_iter().flatten().filter_map(|name| self.plan.steps[id].schema.index_of(name).ok()).collect()
    }

    fn supply(&mut self, id: StepId) -> Result<Supply> {
        if let Some(known) = self.known.get(&id) {
            return Ok(known.clone());
        }
        let step = &self.plan.steps[id];
        let caption = &self.captions[id];
        let supply = match &step.action {
            Action::Source(_) if let Some(dropped) = self.table_to_snapshot(id) => {
                Supply::Snapshot(Box::new(dropped.clone()))
            }
            Action::Source(source) if let Some(splits) = self.recent_splits(id, source)? => {
                if splits.is_empty() {
                    Supply::Nothing
                } else {
                    Supply::RereadRecent(splits)
                }
            }
            Action::Source(source) => {
                self.reread(source).map_err(|error| error.within(format!("table \"{}\"", source.table)))?
            }
            // these rows tell what has happened to a run, not what its input was
            Action::DeadLetters | Action::LateRows { .. } => Supply::Nothing,
            // the state before it no longer has the rows of the results that it has left alone
            Action::OfTouchedKeys if !self.is_behind_empty_state(step.inputs[0].from) => {
                Supply::gone(forgets_rows(caption))
            }
            _ if !holds_rows(step) || self.empty.contains(&id) => Supply::Passed,
            Action::DropClosed(_) => Supply::Passed,
            _ if step.updates_open_windows() => self.of_open_windows(id)?,
            _ if step.keeps_only_open_windows() => only_open_windows(caption),
            Action::Upsert { .. } | Action::Aggregate(_) | Action::Top(_) | Action::MatchRetractions(_)
                if step.forgets() && has_results_in_state(step) =>
            {
                Supply::PartOfState(Gone { reason: forgets_rows(caption), is_gap: false })
            }
            Action::Upsert { every, .. } => self.of_newest_rows(id, *every)?,
            _ if has_results_in_state(step) && is_within_open_windows(self.plan, id) => only_open_windows(caption),
            _ if has_results_in_state(step) => Supply::State,
            Action::TemporalFilter(_) => Supply::gone(format!("{caption} does not keep the rows that stay for good")),
            // later retractions would have to match the repeated rows
            _ if step.emit == Emit::Updating => Supply::gone(format!("{caption} keeps no results")),
            _ if let Some(source) = self.source_by_processing_time(id) => {
                Supply::gone(format!("{caption} depends on the time at which table \"{}\" was read", source.table))
            }
            _ => self.if_inputs_are_whole(id, Supply::Repeated)?,
        };
        let supply = self.or_kept_rows(id, supply)?;
        self.known.insert(id, supply.clone());
        Ok(supply)
    }

    /// The supply of step `id`, a GROUP BY that has only its open windows. Later retractions have to match those, so they come from state.
    fn of_open_windows(&mut self, id: StepId) -> Result<Supply> {
        let caption = &self.captions[id];
        if self.source_by_processing_time(id).is_some() {
            return Ok(only_open_windows(caption));
        }
        Ok(match self.of_inputs(id)?.gone() {
            None => Supply::StateAndRepeated,
            Some(Gone { reason, is_gap }) => Supply::PartOfState(Gone {
                reason: format!("{caption} has only the open windows, and {reason}"),
                is_gap: *is_gap,
            }),
        })
    }

    /// The table of source step `id`, if it has lost its state and a new snapshot is to replace that.
    fn table_to_snapshot(&self, id: StepId) -> Option<&DroppedTable> {
        let dropped = self.dropped_tables.get(&id)?;
        // without positions the table is read as at a first start
        (self.has_read(&dropped.table) && dropped.recovery != Recovery::Impossible && !self.options.from_now)
            .then_some(dropped)
    }

    /// Falls back to restored state if the `supply` of step `id` is incomplete. Rereading is preferred, as it preserves row order.
    fn or_kept_rows(&mut self, id: StepId, supply: Supply) -> Result<Supply> {
        let Some(&state) = self.kept_by.get(&id) else { return Ok(supply) };
        let mut all = self.of_inputs(id)?;
        all.by_step.insert(id, supply.clone());
        Ok(if all.is_complete() { supply } else { Supply::KeptBy(state) })
    }

    fn is_behind_empty_state(&self, id: StepId) -> bool {
        back_to_state(self.plan, id).all(|before| self.empty.contains(&before))
    }

    fn if_inputs_are_whole(&mut self, id: StepId, supply: Supply) -> Result<Supply> {
        Ok(self.of_inputs(id)?.gone().cloned().map_or(supply, Supply::Gone))
    }

    fn source_by_processing_time(&self, id: StepId) -> Option<&SourceStep> {
        let read = self.plan.sources_of(id);
        self.plan.sources().find(|(id, source)| read.contains(id) && source.by_processing_time()).map(|(_, step)| step)
    }

    /// The supply of step `id`, which keeps the newest row of each key. Its readers may need `every` earlier row, too.
    fn of_newest_rows(&mut self, id: StepId, every: bool) -> Result<Supply> {
        let Some(step @ SourceStep { table, source, .. }) = source_of(self.plan, id) else { return Ok(Supply::State) };
        Ok(match every {
            _ if source.keeps_only_keys() => Supply::gone(format!("table \"{table}\" has 'scan.keep' = 'keys'")),
            // a database's snapshot has no earlier rows either
            _ if !every || source.log().is_some() => Supply::State,
            // later steps would hold other positions and times than the table retracts
            _ if step.has_only_values() => self.if_inputs_are_whole(id, Supply::Repeated)?,
            _ => Supply::gone(format!("the state of table \"{table}\" has only the newest row of each key")),
        })
    }

    /// The supply of step `id`, which keeps the newest row of each key, for a reader of a column that its state lacks.
    fn with_all_columns(&mut self, id: StepId) -> Result<Supply> {
        let (Some(SourceStep { table, source, .. }), Supply::State) = (source_of(self.plan, id), self.supply(id)?)
        else {
            return Ok(Supply::gone(format!("the state of {} lacks columns", self.captions[id])));
        };
        if source.log().is_some() && !source.skips_earlier_rows() && !self.options.from_now {
            return Ok(Supply::StateAndSnapshot(table.clone()));
        }
        if source.log().is_none() && !self.held.contains(&id) && self.of_inputs(id)?.gone().is_none() {
            return Ok(Supply::StateAndInput);
        }
        let mut columns = self.null_columns[&id].clone();
        columns.retain(|name| !Position::is_column(name));
        let lacking = match columns.is_empty() {
            true => "their order of arrival".to_owned(),
            false => format!("columns ({})", Vec::from_iter(columns).join(", ")),
        };
        Ok(Supply::PartOfState(Gone {
            reason: format!("the state of table \"{table}\" lacks {lacking}"),
            is_gap: false,
        }))
    }

    /// The splits with all rows that are needed of source step `id`, if these are only its recent ones.
    fn recent_splits(&self, id: StepId, step: &SourceStep) -> Result<Option<Vec<PastSplit>>> {
        match self.needed_since.get(&id) {
            Some(since) if !self.options.from_now => splits_since(step, *since, self.manifest, self.context),
            _ => Ok(None),
        }
    }

    /// The supply of the source `step` if it is read again from its beginning.
    pub(super) fn reread(&self, step @ SourceStep { table, source, .. }: &SourceStep) -> Result<Supply> {
        let saved = self.manifest.sources.iter().find(|saved| saved.table == *table);
        let splits = saved.map_or(&[][..], |saved| &saved.splits);
        // splits are numbered from 0, and a checkpoint forgets those that the source no longer has
        let has_forgotten = splits.last().is_some_and(|last| last.number as usize >= splits.len())
            && !(self.options.recompute && self.with_other_input.contains(table));
        let read: Vec<&SplitState> = splits.iter().filter(|split| end_of(split) > 0).collect();
        let lacks_rows = format!("table \"{table}\" no longer has all of them");
        let gap = Supply::Gone(Gone { reason: lacks_rows.clone(), is_gap: true });
        if read.is_empty() && !has_forgotten {
            return Ok(Supply::Nothing);
        }
        if self.options.from_now {
            return Ok(Supply::gone(format!("table \"{table}\" is not read again")));
        }
        if !self.can_reread(step) {
            return Ok(Supply::gone(format!("table \"{table}\" cannot be read again")));
        }
        if has_forgotten && let Some(splits) = saved.and_then(|saved| summarized_past(source.as_ref(), saved)) {
            return Ok(Supply::Reread { splits, loss: None });
        }
        if has_forgotten && !self.options.accept_gap {
            return Ok(gap);
        }
        let resume = |accept_gap| {
            let whole = read.iter().map(|split| SplitStart::whole(split.start.id())).collect();
            source.resume(whole, accept_gap, self.context)
        };
        // a file that is gone counts as unavailable, since its disk may come back
        let is_gap = |error: &Error| {
            error.kind() == ErrorKind::Invalid || (source.has_consecutive_splits() && resume(true).is_ok())
        };
        let (starts, has_gap) = match resume(false) {
            Ok(starts) => (starts, has_forgotten),
            Err(_) if self.options.accept_gap => (resume(true)?, true),
            Err(error) if is_gap(&error) => {
                return Ok(Supply::Gone(Gone { reason: format!("{lacks_rows} ({error})"), is_gap: true }));
            }
            Err(error) => return Err(error),
        };
        let needs_all_rows = source.gives() != Gives::Upserts || self.is_versioned(table);
        let loses_rows = needs_all_rows && source.is_compacted(&starts, self.context)?;
        // a split of another name has taken the place of the one that was read
        let (same, replaced): (Vec<_>, Vec<_>) =
            read.into_iter().zip(starts).partition(|(split, start)| split.start.id() == start.id());
        if !replaced.is_empty() && !self.options.accept_gap {
            return Ok(gap);
        }
        let positions = Positions::of(self.manifest, table);
        let past = |(split, start): (&SplitState, SplitStart)| PastSplit {
            number: split.number,
            start,
            end: end_of(split),
            watermark: positions.stop_of(split.start.id()).watermark,
            stops: Vec::new(),
        };
        let loss = (has_gap || !replaced.is_empty()).then_some(Loss::Gap).or(loses_rows.then_some(Loss::Compaction));
        Ok(Supply::Reread { splits: same.into_iter().map(past).collect(), loss })
    }
}

/// The past of a source that can [summarize](Source::summary_until) the splits that have ended in `saved`.
fn summarized_past(source: &dyn Source, saved: &SourceState) -> Option<Vec<PastSplit>> {
    let last_ended = saved.splits.iter().rposition(|split| split.watermark == Watermark::END)?;
    let past = |split: &SplitState, name: &str, end| PastSplit {
        number: split.number,
        start: SplitStart::whole(name),
        end,
        watermark: saved.reached,
        stops: Vec::new(),
    };
    let ended = &saved.splits[last_ended];
    let summary = past(ended, &source.summary_until(ended.start.id())?, u64::MAX);
    let begun = saved.splits[last_ended + 1..].iter().filter(|split| end_of(split) > 0);
    Some([summary].into_iter().chain(begun.map(|split| past(split, split.start.id(), end_of(split)))).collect())
}

fn only_open_windows(caption: &str) -> Supply {
    Supply::PartOfState(Gone { reason: format!("{caption} has only the open windows"), is_gap: false })
}

/// True if step `id` loses the rows of closed windows, which a later [`Action::DropClosed`] hides.
pub(super) fn is_within_open_windows(plan: &Plan, id: StepId) -> bool {
    let mut before =
        upstream(&plan.steps, id, |step| if matches!(step.action, Action::DropClosed(_)) { &[] } else { &step.inputs });
    before.any(|id| matches!(&plan.steps[id].action, Action::CollectionInput(spec) if spec.presence == PresentEpochs::WhileOpen))
}

fn forgets_rows(caption: &str) -> String {
    format!("{caption} forgets rows, under 'table.exec.state.ttl'")
}

/// True if `step` may read `column` of its input.
fn reads_column(step: &Step, column: usize) -> bool {
    let Action::Transform(stages) = &step.action else { return true };
    let mut read = Vec::new();
    for stage in stages {
        match &stage.transform {
            Transform::Filter(keep) => keep.collect_columns(&mut read),
            Transform::Project(values) => {
                values.iter().for_each(|value| value.collect_columns(&mut read));
                return read.contains(&column);
            }
            Transform::Unnest { .. } | Transform::AssignWindows { .. } => break,
        }
    }
    true
}

fn end_of(split: &SplitState) -> u64 {
    split.start.position.unwrap_or(0)
}

/// True if `step` can emit all rows that it has emitted and not retracted.
pub(super) fn has_results_in_state(step: &Step) -> bool {
    match &step.action {
        Action::Upsert { .. } | Action::Top(_) | Action::MatchRetractions(_) => step.has_state(),
        // the state has no results of calls; and as it only appends, forgotten keys can be computed again
        Action::Aggregate(spec) if step.keeps_distinct_keys() => spec.calls.is_empty() && !step.forgets(),
        Action::Aggregate(spec) => {
            spec.grouping == Grouping::Updating && step.emit == Emit::Updating && step.row_ttl().is_none()
        }
        Action::TemporalFilter(spec) => spec.keeps_results,
        Action::CollectionInput(spec) => spec.presence == PresentEpochs::Before,
        _ => false,
    }
}
